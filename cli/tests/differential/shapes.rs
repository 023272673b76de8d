//! Shapes of queries and writes of one session: joins, sub-selects, groups and what else `shapes/rules.txt`
//! has, over small tables with random keys, indexes and partitions. A statement that is answered
//! differently is made as simple as it can be before it is shown.
//!
//! The deep forms also meet faults of the optimisers of SQLite, MySQL and MariaDB, which are not simulated:
//! work out by hand who is right.

mod rules;

use std::panic::{AssertUnwindSafe, catch_unwind};

use libtest_mimic::Failed;
use rowlock::internals::model::{Dialect, ErrorClass};

use crate::grammar::Numbers;
use crate::pair::{Difference, Pair, Side};
use rules::{Rules, Shape};

/// So many statements are asked of one set of tables.
const ROUND: u64 = 50;
/// Statements of more forms take long, and tell no more.
const LARGEST: usize = 120;
/// After so many differences the test ends.
const SHOWN: usize = 12;

const CONTENTS: &str =
    "SELECT 1, a.* FROM a UNION ALL SELECT 2, b.* FROM b UNION ALL SELECT 3, c.* FROM c";

/// Asks so many statements.
pub(crate) fn compare(
    mut pair: Pair,
    dialect: Dialect,
    seed: u64,
    count: u64,
) -> Result<(), Failed> {
    let rules = Rules::of(match dialect {
        Dialect::Postgres => 'p',
        Dialect::MySql => 'm',
        Dialect::MariaDb => 'a',
        Dialect::Sqlite => 's',
    });
    let mut numbers = Numbers::new(seed);
    let mut setup = Vec::new();
    let mut shown = Vec::new();
    let (mut done, mut rejected) = (0, 0);
    while done < count && shown.len() < SHOWN {
        let rule = numbers.pick(&["query", "query", "sorted", "write"]);
        let mut shape = rules.grow(rule, 0, &mut numbers);
        if shape.size() > LARGEST {
            continue;
        }
        if done % ROUND == 0 {
            setup = tables(&rules, &mut numbers);
            pair.real.reset(&setup)?;
            if matches!(dialect, Dialect::MySql | Dialect::MariaDb) {
                // With a derived table merged into an outer join, both let rows pass whose WHERE is NULL.
                pair.real
                    .ask("SET optimizer_switch = 'derived_merge=off'")?;
            }
            pair.simulated.reset(&setup)?;
        }
        done += 1;
        let Some(mut answers) = ask_both(&mut pair, &setup, &shape)? else {
            pair.refused += 1;
            continue;
        };
        if answers.real == answers.simulated {
            rejected += u64::from(answers.real.starts_with("error"));
            continue;
        }
        'simpler: loop {
            for other in rules.simpler(&shape, &mut Numbers::new(done)) {
                let found = ask_both(&mut pair, &setup, &other)?;
                if let Some(found) = found.filter(|found| found.real != found.simulated) {
                    (shape, answers) = (other, found);
                    continue 'simpler;
                }
            }
            break;
        }
        let Difference {
            sql,
            real,
            simulated,
        } = answers;
        let setup = setup.join("; ");
        shown.push(format!(
            "{sql}\n  real:      {real}\n  simulated: {simulated}\n  after: {setup}\n"
        ));
    }
    println!(
        "{done} statements, {} refused, {rejected} errors on both sides",
        pair.refused
    );
    match shown.len() {
        0 => Ok(()),
        differ => Err(format!("{differ} of {done} differ\n{}", shown.concat()).into()),
    }
}

/// What makes the tables `a`, `b` and `c`, and the view `w`.
fn tables(rules: &Rules, numbers: &mut Numbers) -> Vec<String> {
    let mut dice = Numbers::new(numbers.next(usize::MAX) as u64);
    let mut text = |rule| rules.grow(rule, 0, numbers).text();
    let mut setup = Vec::new();
    for (table, rule) in [("a", "keyed"), ("b", "create"), ("c", "create")] {
        let mut made: Vec<_> = text(rule).split("; ").map(str::to_owned).collect();
        let stored: &[&str] = match made.len() {
            1 => &["%"],
            _ => &["%1", "%2", "%3"],
        };
        for index in 0..dice.next(4) {
            let (on, keys) = (dice.pick(stored), text("indexed"));
            made.push(format!("CREATE INDEX %_{index} ON {on} {keys}"));
        }
        let mut ids = vec![1, 2, 3, 4, 5, 6];
        let mut rows = Vec::new();
        for _ in 0..[0, 1, 3, 4, 4, 5, 5, 5, 6, 6][dice.next(10)] {
            let id = ids.remove(dice.next(ids.len()));
            let (k, v, s) = (text("value"), text("value"), text("word"));
            rows.push(format!("({id}, {k}, {v}, {s})"));
        }
        if let Some(first) = rows.first() {
            let has_no_key = made[0].contains("(id int,");
            rows.extend(has_no_key.then(|| first.clone()));
            made.push(format!("INSERT INTO % VALUES {}", rows.join(", ")));
        }
        if stored.len() == 1 && dice.next(4) == 0 {
            made.push(text("analyse"));
        }
        setup.extend(made.iter().map(|sql| sql.replace('%', table)));
    }
    setup.push(format!("CREATE VIEW w AS {}", text("viewed")));
    setup
}

/// What the two answer, alike or not; `None` if the simulator refuses.
fn ask_both(
    pair: &mut Pair,
    setup: &[String],
    shape: &Shape,
) -> Result<Option<Difference>, Failed> {
    let simulated = match catch_unwind(AssertUnwindSafe(|| outcome(&mut pair.simulated, shape))) {
        Ok(outcome) => outcome?,
        Err(_) => {
            pair.simulated.reset(setup)?;
            Some("a panic".to_owned())
        }
    };
    let Some(simulated) = simulated else {
        return Ok(None);
    };
    let real = outcome(&mut pair.real, shape)?.unwrap_or_default();
    let sql = shape.text();
    Ok(Some(Difference {
        sql,
        real,
        simulated,
    }))
}

/// The answer to a statement, and what a write leaves in the tables before it is rolled back.
fn outcome(side: &mut Side, shape: &Shape) -> Result<Option<String>, Failed> {
    if shape.rule != "write" {
        return line(side, &shape.text(), shape.rule == "sorted");
    }
    side.ask("BEGIN")?;
    let answer = line(side, &shape.text(), false)?;
    let contents = line(side, CONTENTS, false)?.ok_or("the tables cannot be read")?;
    side.ask("ROLLBACK")?;
    Ok(answer.map(|answer| format!("{answer}, then {contents}")))
}

/// An answer as a line, without types, which are the matter of `expressions`; `None` if it is refused.
fn line(side: &mut Side, sql: &str, is_sorted: bool) -> Result<Option<String>, Failed> {
    let reply = match side.answer(sql)? {
        Ok(reply) => reply,
        Err(error) if error.class == ErrorClass::Unsupported => return Ok(None),
        Err(error) => return Ok(Some(format!("error {}", error.code))),
    };
    let rows = reply.rows.iter().map(|row| {
        let values: Vec<_> = row.iter().map(ToString::to_string).collect();
        format!(" ({})", values.join(","))
    });
    let mut rows: Vec<_> = rows.collect();
    if !is_sorted {
        rows.sort();
    }
    Ok(Some(format!(
        "{} affected{}",
        reply.affected,
        rows.concat()
    )))
}
