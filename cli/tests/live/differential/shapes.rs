//! Differential test of single-session queries and writes: joins, subqueries, grouping and the
//! other constructs in `shapes/rules.txt`, over small tables with random keys, indexes and
//! partitions. A statement whose results differ is shrunk before it is reported.
//!
//! Deeply nested statements also trigger optimizer bugs in SQLite, MySQL and MariaDB, which are not
//! simulated. Check by hand which side is correct.

mod rules;

use std::panic::{AssertUnwindSafe, catch_unwind};

use libtest_mimic::Failed;
use rowlock_model::{Dialect, ErrorClass};

use super::Server;
use super::pair::{Pair, Side};
use super::report::{Difference, Report};
use super::rng::Rng;
use rules::{Rules, Shape};

/// The number of statements run against each set of tables.
const STATEMENTS_PER_SCHEMA: u64 = 50;
/// The maximum statement size, in productions. Larger statements are slow and find nothing new.
const MAX_SIZE: usize = 120;
/// Shrinking is slow, so only this many differences are shrunk.
const MAX_SHRUNK: usize = 12;

const CONTENTS: &str =
    "SELECT 1, a.* FROM a UNION ALL SELECT 2, b.* FROM b UNION ALL SELECT 3, c.* FROM c";

/// Runs `count` random statements on both sides and compares the results.
pub(super) fn compare(server: Server, seed: u64, count: u64) -> Result<Report, Failed> {
    let mut pair = server.pair("")?;
    let dialect = server.dialect();
    let rules = Rules::for_product(match dialect {
        Dialect::Postgres => 'p',
        Dialect::MySql => 'm',
        Dialect::MariaDb => 'a',
        Dialect::Sqlite => 's',
    });
    let mut rng = Rng::new(seed);
    let mut setup = Vec::new();
    let mut report = Report::default();
    let mut done = 0;
    let mut rejected = 0;
    while done < count {
        let rule = rng.pick(&["query", "query", "sorted", "write"]);
        let shape = rules.generate(rule, 0, &mut rng);
        if shape.size() > MAX_SIZE {
            continue;
        }
        if done % STATEMENTS_PER_SCHEMA == 0 {
            setup = generate_tables(&rules, &mut rng);
            pair.real.reset(&setup)?;
            if matches!(dialect, Dialect::MySql | Dialect::MariaDb) {
                // When a derived table is merged into an outer join, both servers return rows whose
                // `WHERE` clause is NULL.
                pair.real
                    .execute_to_line("SET optimizer_switch = 'derived_merge=off'")?;
            }
            pair.simulated.reset(&setup)?;
        }
        done += 1;
        let Some(mut results) = run_on_both(&mut pair, &setup, &shape)? else {
            report.unsupported.push(shape.text());
            continue;
        };
        if results.server == results.simulator {
            report.equal += 1;
            rejected += u64::from(results.server.starts_with("error"));
            continue;
        }
        if report.differences.len() < MAX_SHRUNK {
            results.reduced = shrink(&mut pair, &rules, &setup, shape, done)?.map(Box::new);
        }
        results.input = format!("{}; {}", setup.join("; "), results.input);
        report.differences.push(results);
    }
    report.note = Some(format!("{rejected} of the equal results are errors"));
    Ok(report)
}

/// Returns the results of the smallest variant of `shape` on which the two sides still differ.
fn shrink(
    pair: &mut Pair,
    rules: &Rules,
    setup: &[String],
    mut shape: Shape,
    seed: u64,
) -> Result<Option<Difference>, Failed> {
    let mut smallest = None;
    'simpler: loop {
        for other in rules.shrink(&shape, &mut Rng::new(seed)) {
            let found = run_on_both(pair, setup, &other)?;
            if let Some(found) = found.filter(|found| found.server != found.simulator) {
                shape = other;
                smallest = Some(found);
                continue 'simpler;
            }
        }
        return Ok(smallest);
    }
}

/// Returns the statements that create the tables `a`, `b` and `c` and the view `w`.
fn generate_tables(rules: &Rules, rng: &mut Rng) -> Vec<String> {
    let mut table_rng = Rng::new(rng.seed());
    let mut text = |rule| rules.generate(rule, 0, rng).text();
    let mut setup = Vec::new();
    for (table, rule) in [("a", "keyed"), ("b", "create"), ("c", "create")] {
        let mut statements: Vec<_> = text(rule).split("; ").map(str::to_owned).collect();
        let stored: &[&str] = match statements.len() {
            1 => &["%"],
            _ => &["%1", "%2", "%3"],
        };
        for index in 0..table_rng.below(4) {
            let on = table_rng.pick(stored);
            let keys = text("indexed");
            statements.push(format!("CREATE INDEX %_{index} ON {on} {keys}"));
        }
        let mut ids = vec![1, 2, 3, 4, 5, 6];
        let mut rows = Vec::new();
        for _ in 0..[0, 1, 3, 4, 4, 5, 5, 5, 6, 6][table_rng.below(10)] {
            let id = ids.remove(table_rng.below(ids.len()));
            let k = text("value");
            let v = text("value");
            let s = text("word");
            rows.push(format!("({id}, {k}, {v}, {s})"));
        }
        if let Some(first) = rows.first() {
            let has_no_key = statements[0].contains("(id int,");
            rows.extend(has_no_key.then(|| first.clone()));
            statements.push(format!("INSERT INTO % VALUES {}", rows.join(", ")));
        }
        if stored.len() == 1 && table_rng.below(4) == 0 {
            statements.push(text("analyse"));
        }
        setup.extend(statements.iter().map(|sql| sql.replace('%', table)));
    }
    setup.push(format!("CREATE VIEW w AS {}", text("viewed")));
    setup
}

/// Returns the results of both sides, equal or not, or `None` if the simulator does not support the
/// statement.
fn run_on_both(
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
    Ok(Some(Difference::new(&shape.text(), &real, &simulated)))
}

/// Returns the result of a statement. For a write, it includes the table contents before the
/// rollback.
fn outcome(side: &mut Side, shape: &Shape) -> Result<Option<String>, Failed> {
    if shape.rule != "write" {
        return result_line(side, &shape.text(), shape.rule == "sorted");
    }
    side.execute_to_line("BEGIN")?;
    let result = result_line(side, &shape.text(), false)?;
    let contents = result_line(side, CONTENTS, false)?.ok_or("the tables cannot be read")?;
    side.execute_to_line("ROLLBACK")?;
    Ok(result.map(|result| format!("{result}, then {contents}")))
}

/// Formats the result of a statement as one line, or returns `None` if it is unsupported. Types are
/// omitted; the `expressions` test covers them.
fn result_line(side: &mut Side, sql: &str, is_sorted: bool) -> Result<Option<String>, Failed> {
    let result = match side.execute(sql)? {
        Ok(result) => result,
        Err(error) if error.class == ErrorClass::Unsupported => return Ok(None),
        Err(error) => return Ok(Some(format!("error {}", error.code))),
    };
    let rows = result.rows.iter().map(|row| {
        let values: Vec<_> = row.iter().map(ToString::to_string).collect();
        format!(" ({})", values.join(","))
    });
    let mut rows: Vec<_> = rows.collect();
    if !is_sorted {
        rows.sort();
    }
    Ok(Some(format!(
        "{} affected{}",
        result.affected,
        rows.concat()
    )))
}
