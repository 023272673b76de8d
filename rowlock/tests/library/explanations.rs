//! Tests the explanations of counterexamples, and the short report that shows them.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;

use rowlock::internals::model::call_stack::StackFrame;
use rowlock::internals::model::inspection::wait_cycle_through;
use rowlock::internals::model::sql_text::{statements_verbatim, words};
use rowlock::internals::reports::explain::{Explanation, Piece};
use rowlock::report::detail::{self, Drawing};
use rowlock::report::{CaseReport, Finding, Palette, RenderOptions, json};
use rowlock::run::{
    Case, CaseOutcome, CheckOptions, ExploreOptions, Scenario, Source, check, check_case,
};
use rowlock::{Verdict, Violation};

const SETUP: &str = "
CREATE TABLE wallet (owner varchar(9), id int PRIMARY KEY, balance int);
CREATE TABLE booking (who varchar(9));
CREATE TABLE seat (id int PRIMARY KEY);
CREATE TABLE decoy (id int PRIMARY KEY, n int);
INSERT INTO wallet VALUES ('x', 1, 100), ('y', 2, 100);
INSERT INTO seat VALUES (1), (20);
INSERT INTO decoy VALUES (1, 0);
";

/// Returns a scenario in which `ann` and `bob` run `steps`, with `ME` and `OTHER` replaced by 1 and 2
/// or the reverse.
fn scenario(database: &str, property: &str, steps: &str) -> Scenario {
    let process = |name: &str, me: &str, other: &str| {
        let steps = steps.replace("ME", me).replace("OTHER", other);
        format!("[[process]]\nname = '{name}'\nstep = [{steps}]\n")
    };
    let (ann, bob) = (process("ann", "1", "2"), process("bob", "2", "1"));
    let text = format!(
        "title = 't'\ndatabases = ['{database}']\nsetup = '''{SETUP}'''\n{property}\n{ann}{bob}"
    );
    Scenario::parse(Source::new("test.toml", text)).expect("the scenario is valid")
}

fn explore(scenario: &Scenario, case: &Case) -> Option<Violation> {
    let options = ExploreOptions {
        record_traces: true,
        ..ExploreOptions::default()
    };
    let mut keep_going = |_: &_| ControlFlow::Continue(());
    match check_case(scenario, case, &options, &mut keep_going) {
        CaseOutcome::Done(exploration, _) => match exploration.verdict {
            Verdict::Violated(violation) => Some(*violation),
            _ => None,
        },
        _ => None,
    }
}

fn violation(database: &str, property: &str, steps: &str) -> Violation {
    let scenario = scenario(database, property, steps);
    explore(&scenario, &scenario.cases[0]).expect("the property is violated")
}

fn text(violation: &Violation) -> String {
    let explanation = Explanation::from_violation(violation);
    let all = explanation.headline.iter().chain(&explanation.sentences);
    all.map(|sentence| format!("{sentence}\n")).collect()
}

fn pattern(violation: &Violation) -> Option<&'static str> {
    Some(violation.trace.as_ref()?.cause.pattern?.name())
}

const BALANCE: &str =
    "at_end = [{ name = 'p', sql = 'SELECT id FROM wallet WHERE id = 1 AND balance <> 40' }]";
const ONE_BOOKING: &str =
    "never = [{ name = 'p', sql = 'SELECT count(*) FROM booking HAVING count(*) > 1' }]";
const WITHDRAW: &str = "{ name = 'r', sql = 'SELECT balance FROM wallet WHERE id = 1' },
    { sql = 'UPDATE wallet SET balance = :r.balance - 30 WHERE id = 1' }";

/// Surrounds steps with a lost update on which no property depends.
fn with_decoy(steps: &str) -> String {
    format!(
        "{{ name = 'd', sql = 'SELECT n FROM decoy' }}, {steps},
         {{ sql = 'UPDATE decoy SET n = :d.n + 1' }}"
    )
}

#[test]
fn races_get_their_patterns_and_an_unrelated_race_is_not_blamed() {
    let races = [
        ("lost update", BALANCE, WITHDRAW),
        (
            "check then act",
            "never = [{ name = 'p', sql = 'SELECT id FROM wallet WHERE balance < 0' }]",
            "{ name = 'r', sql = 'SELECT balance FROM wallet WHERE id = 1' },
             { when = 'r.balance >= 70', sql = 'UPDATE wallet SET balance = balance - 70 WHERE id = 1' }",
        ),
        (
            "check then insert",
            ONE_BOOKING,
            "{ name = 'r', sql = 'SELECT who FROM booking' },
             { when = 'r.rows == 0', sql = 'INSERT INTO booking VALUES (NULL)' }",
        ),
        (
            "write skew",
            "never = [{ name = 'p', sql = 'SELECT count(*) FROM wallet HAVING sum(balance) = 0' }]",
            "{ name = 'r', sql = 'SELECT balance FROM wallet WHERE id = OTHER' },
             { when = 'r.balance > 0', sql = 'UPDATE wallet SET balance = 0 WHERE id = ME' }",
        ),
    ];
    for database in ["postgres", "mysql", "sqlite"] {
        for (expected, property, steps) in races {
            let found = violation(database, property, &with_decoy(steps));
            let text = text(&found);
            assert_eq!(pattern(&found), Some(expected), "{database}: {text}");
            assert!(!text.contains("decoy"), "{database}: {text}");
            let relevant = found.relevant_events.iter();
            let sent = relevant.filter_map(|at| found.schedule.events[*at].statement.as_ref());
            let sent: Vec<&str> = sent.map(|statement| &*statement.sql).collect();
            assert_eq!(sent.len(), 4, "{database}: {sent:?}");
            assert!(!sent.concat().contains("decoy"), "{database}: {sent:?}");
        }
    }
}

#[test]
fn a_guard_on_another_table_is_named_only_if_it_is_the_only_stale_read() {
    let guarded = "{ name = 'r', sql = 'SELECT balance FROM wallet WHERE id = 1' },
        { when = 'r.balance > 0', sql = 'UPDATE wallet SET balance = 0 WHERE id = 1' },
        { when = 'r.balance > 0', sql = 'INSERT INTO booking VALUES (NULL)' }";
    let found = violation("postgres", ONE_BOOKING, guarded);
    assert_eq!(pattern(&found), Some("lost update"));
    assert!(text(&found).contains("the `wallet` row with `id = 1`"));

    let ambiguous =
        "{ name = 'r', sql = 'SELECT balance, n FROM wallet, decoy WHERE wallet.id = 1' },
        { when = 'r.balance > 0', sql = 'UPDATE wallet SET balance = 0 WHERE id = 1' },
        { sql = 'UPDATE decoy SET n = :r.n + 1' },
        { when = 'r.balance > 0', sql = 'INSERT INTO booking VALUES (NULL)' }";
    let found = violation("postgres", ONE_BOOKING, ambiguous);
    assert_eq!(pattern(&found), None);
    assert!(!text(&found).contains("decoy"));
}

#[test]
fn deadlocks_have_their_whole_cycle_and_the_steps_that_took_the_locks() {
    let property = "guarantees = ['no deadlock']";
    let gap = "{ sql = 'BEGIN' }, { sql = 'SELECT id FROM seat WHERE id = 1ME FOR UPDATE' },
        { sql = 'INSERT INTO seat VALUES (1ME)' }, { sql = 'COMMIT' }";
    let order = "{ sql = 'BEGIN' }, { sql = 'UPDATE wallet SET balance = 0 WHERE id = ME' },
        { sql = 'UPDATE wallet SET balance = 1 WHERE id = OTHER' }, { sql = 'COMMIT' }";
    let upgrade = "{ sql = 'BEGIN' }, { sql = 'SELECT id FROM wallet WHERE id = 1 FOR SHARE' },
        { sql = 'UPDATE wallet SET balance = 1 WHERE id = 1' }, { sql = 'COMMIT' }";
    let mut all = String::new();
    let cases = [
        ("mysql", gap),
        ("mysql", order),
        ("postgres", order),
        ("postgres", upgrade),
    ];
    for (database, steps) in cases {
        let found = violation(database, property, steps);
        let trace = found.trace.as_ref().unwrap();
        let mut cycles =
            (trace.states.iter()).map(|s| wait_cycle_through(&s.waits, trace.sessions[0].0));
        assert!(cycles.any(|cycle| cycle.len() == 2), "{database}");
        all.push_str(&text(&found));
    }
    let expected = "\
Gap lock: an insert deadlocks on a locked gap between rows
bob waited in step 5 to insert into the gap between `1` and `20` in `seat.PRIMARY`, which ann had locked in step 2 with a query that matched no row.
ann waited in step 6 to insert into the gap between `1` and `20` in `seat.PRIMARY`, which bob had locked in step 4 with a query that matched no row.
ann was chosen as the deadlock victim in step 6.
Lock order: each one holds a lock that another waits for
bob waited in step 5 for the record `1` in `wallet.PRIMARY`, which ann had locked in step 2.
ann waited in step 6 for the record `2` in `wallet.PRIMARY`, which bob had locked in step 4.
ann was chosen as the deadlock victim in step 6.
Lock order: each one holds a lock that another waits for
bob waited in step 5 for the `wallet` row with `id = 1`, which ann had locked in step 2.
ann waited in step 6 for the `wallet` row with `id = 2`, which bob had locked in step 4.
ann was chosen as the deadlock victim in step 7.
Lock upgrade: a lock that is already held cannot be made stronger
bob waited in step 5 for the `wallet` row with `id = 1`, which ann had locked in step 2.
ann waited in step 6 for the `wallet` row with `id = 1`, which bob had locked in step 4.
ann was chosen as the deadlock victim in step 7.
";
    assert_eq!(all, expected);
}

#[test]
fn faults_and_deadlines_are_named() {
    let payout = |bounds: &str| {
        let text = format!(
            "title = 't'
             databases = ['postgres']
             bounds = {{ {bounds} }}
             setup = '''
             CREATE TABLE payout (id int PRIMARY KEY, done bool DEFAULT false, until timestamptz);
             CREATE TABLE sent (payout int);
             INSERT INTO payout (id) VALUES (1);'''
             never = [{{ name = 'p', sql = 'SELECT 1 FROM sent HAVING count(*) > 1' }}]
             [[process]]
             name = 'worker'
             count = 2
             step = [
               {{ name = 'claim', sql = '''UPDATE payout SET until = now() + interval '30 s'
                   WHERE NOT done AND (until IS NULL OR until < now()) RETURNING id''' }},
               {{ when = 'claim.rows > 0', sql = 'INSERT INTO sent VALUES (1)' }},
               {{ when = 'claim.rows > 0', sql = 'UPDATE payout SET done = true' }},
             ]"
        );
        let text = match bounds.contains("crashes") {
            true => text
                .replace(
                    "step = [",
                    "step = [{ sql = 'SELECT pg_advisory_lock(1)' },",
                )
                .replace(
                    "true' },",
                    "true' }, { sql = 'SELECT pg_advisory_unlock(1)' },",
                ),
            false => text,
        };
        let scenario = Scenario::parse(Source::new("test.toml", text)).unwrap();
        explore(&scenario, &scenario.cases[0]).unwrap()
    };
    let all = text(&payout("clock = 1")) + &text(&payout("clock = 1, crashes = 1"));
    let expected = "\
Expired lease: worker-1 lost its claim when the time ran out
worker-1 updated the `payout` row with `id = 1` in step 1. Its deadline passed when the clock advanced by 30.000999s in step 3, and worker-2 took over the row in step 4.
The check failed after worker-1 inserted a row of `sent` in step 2 and worker-2 inserted a row of `sent` in step 5.
Crash between two effects: worker-1 did only a part of its work
worker-1 updated the `payout` row with `id = 1` in step 2. Its deadline passed when the clock advanced by 30.000999s in step 7, and worker-2 took over the row in step 8.
The check failed after worker-1 inserted a row of `sent` in step 3 and worker-2 inserted a row of `sent` in step 9.
In this run, worker-1 crashed in step 4.
";
    assert_eq!(all, expected);
}

fn render(report: &CaseReport, verbose: bool) -> String {
    let options = RenderOptions {
        width: 100,
        palette: Palette::plain(),
        verbose,
    };
    detail::case(report, 0, Drawing::Counterexample, &options)
}

fn report(property: &str, steps: &str) -> CaseReport {
    let scenario = scenario("postgres", property, steps);
    let mut report = check(&scenario, &scenario.cases[0], &CheckOptions::default());
    report.replay_hint = None;
    report
}

#[test]
fn the_short_report_shows_the_relevant_steps_with_their_source_lines() {
    let long = r#"{ name = 'r', sql = '''SELECT "wallet"."id", "wallet"."owner", "wallet"."balance"
            FROM "wallet" WHERE "wallet"."id" = 1 LIMIT 21''' },
        { sql = 'UPDATE "wallet" SET "balance" = :r.balance - 30 WHERE "wallet"."id" = 1' }"#;
    let mut report = report(BALANCE, &with_decoy(long));
    let Some(Finding::Verdict(result)) = &mut report.finding else {
        panic!("no verdict");
    };
    assert!(json::case(result).contains(r#""pattern":"lost update","headline":"Lost update: "#));
    let Verdict::Violated(violation) = &mut result.exploration.as_mut().unwrap().verdict else {
        panic!("no violation");
    };
    for (at, event) in violation.schedule.events.iter().enumerate() {
        let frame = StackFrame {
            path: "wallet/service.py".into(),
            line: if event.step.as_deref() == Some("r") {
                20
            } else {
                23
            },
            function: None,
            excerpt: Vec::new(),
        };
        violation.stacks.insert(at, vec![frame]);
    }
    let expected = "\
FAIL   postgres/read committed  violated: p
       1 row: (1)

Lost update: ann overwrote a change that it had not seen
  ann read `wallet` in step 2, before bob updated the `wallet` row with `id = 1` in step 5.
  ann updated the `wallet` row with `id = 1` in step 7, overwriting the `balance` that bob set in
    step 5.

   2  wallet/service.py:20  ann  SELECT id, owner, balance FROM wallet WHERE id = 1 LIMIT 21
                                 → 1 row (1, x, 100)
   4  wallet/service.py:20  bob  SELECT id, owner, balance FROM wallet WHERE id = 1 LIMIT 21
                                 → 1 row (1, x, 100)
   5  wallet/service.py:23  bob  UPDATE wallet SET balance = $1 - 30 WHERE id = 1 [100] → 1 affected
   7  wallet/service.py:23  ann  UPDATE wallet SET balance = $1 - 30 WHERE id = 1 [100] → 1 affected

  4 other steps are not shown; -v shows all

";
    assert_eq!(render(&report, false), expected);
    assert!(render(&report, true).contains("SELECT n FROM decoy"));
}

#[test]
fn a_long_run_without_a_pattern_fits_on_a_screen() {
    let insert = "{ sql = 'INSERT INTO booking VALUES (NULL)' },".repeat(45);
    let property = "never = [{ name = 'p', sql = 'SELECT 1 FROM booking HAVING count(*) > 44' }]";
    let text = render(&report(property, &insert), false);
    assert!(text.lines().count() <= 32, "{text}");
    assert!(text.contains("other steps are not shown"), "{text}");
}

/// Returns whether a violation can depend on a table, judging only by the text of the SQL: either the
/// property names it, or two sessions use it and one of them does more than read it.
fn can_depend_on(table: &str, scenario: &Scenario, case: &Case, violation: &Violation) -> bool {
    let has =
        |sql: &str, word: &str| words(sql, case.database).any(|w| w.eq_ignore_ascii_case(word));
    let table = table.rsplit('.').next().unwrap_or(table);
    // A routine, a view, a partition or a foreign key uses a table that the statement does not name.
    let setup = case.setup.as_ref().map_or("", |setup| &*setup.text);
    let indirect = [
        "FUNCTION",
        "PROCEDURE",
        "TRIGGER",
        "VIEW",
        "PARTITION",
        "REFERENCES",
    ];
    let is_indirect = (statements_verbatim(setup, case.database).iter())
        .any(|sql| has(sql, table) && indirect.iter().any(|word| has(sql, word)));
    let query = rowlock::run::schedule_file(scenario, case, violation).check;
    let is_checked = query.is_some_and(|sql| has(&sql, table)) || has(&violation.detail, table);
    let uses = violation.schedule.events.iter().filter_map(|event| {
        let sql = &event.statement.as_ref()?.sql;
        has(sql, table).then_some((&event.actor, sql))
    });
    let sessions = BTreeSet::from_iter(uses.clone().map(|(actor, _)| actor));
    let is_plain_read = |sql: &str| {
        has(sql, "SELECT")
            && !["FOR", "LOCK", "INSERT", "UPDATE", "DELETE"]
                .iter()
                .any(|w| has(sql, w))
    };
    let is_written = uses.clone().any(|(_, sql)| !is_plain_read(sql));
    is_indirect || is_checked || (sessions.len() > 1 && is_written)
}

#[test]
#[ignore = "explores every violated case of the corpus"]
fn no_explanation_in_the_corpus_mentions_an_unrelated_table() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let entries = |path: &Path| std::fs::read_dir(path).into_iter().flatten().flatten();
    let files = entries(&corpus).flat_map(|folder| entries(&folder.path()));
    let files = files.map(|file| file.path()).filter(|path| {
        path.extension().is_some_and(|e| e == "toml") && !path.ends_with("Cargo.toml")
    });
    let (mut violated, mut named, mut wrong) = (0, 0, Vec::new());
    for path in BTreeSet::from_iter(files) {
        let source = std::fs::read_to_string(&path).unwrap();
        let scenario = Scenario::parse(Source::new(path.display().to_string(), source)).unwrap();
        let cases = scenario.cases.iter();
        for case in cases.filter(|case| case.expect.to_string().starts_with("violated")) {
            let Some(violation) = explore(&scenario, case) else {
                continue;
            };
            violated += 1;
            named += usize::from(pattern(&violation).is_some());
            let sentences = Explanation::from_violation(&violation).sentences;
            let pieces = sentences.iter().flat_map(|sentence| &sentence.0);
            let states = violation.trace.iter().flat_map(|trace| &trace.states);
            let tables = BTreeSet::from_iter(states.flat_map(|s| &s.tables).map(|t| &*t.name));
            for table in tables {
                let index = format!("{table}.");
                let is_named = |piece: &Piece| matches!(piece, Piece::Code(name) if name == table || name.starts_with(&index));
                if pieces.clone().any(is_named)
                    && !can_depend_on(table, &scenario, case, &violation)
                {
                    wrong.push(format!("{} {}: {table}", path.display(), case.key()));
                }
            }
        }
    }
    println!("{named} of {violated} violations have a pattern");
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(named * 2 > violated, "{named} of {violated}");
}
