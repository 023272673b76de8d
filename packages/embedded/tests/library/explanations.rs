//! Tests the explanations of counterexamples, and the short report that shows them.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;

use rowlock_embedded::{Verdict, Violation};
use rowlock_model::call_stack::{Mention, StackFrame};
use rowlock_model::inspection::wait_cycle_through;
use rowlock_model::sql_text::statements_verbatim;
use rowlock_pipeline::report::detail::{self, Drawing};
use rowlock_pipeline::report::fixes::Orm;
use rowlock_pipeline::report::{CaseReport, Palette, RenderOptions, json};
use rowlock_pipeline::run::{Case, CaseOutcome, ExploreOptions, Scenario, Source, check_case};
use rowlock_pipeline::run::{CheckOptions, RealServer, TryFixes, check};
use rowlock_reports::explain::{Explanation, Piece};
use rowlock_scenarios::scenario::{Body, StepAction};
use rowlock_scenarios::source::source_frame;

const SETUP: &str = "
CREATE TABLE wallet (owner varchar(9), id int PRIMARY KEY, balance int);
CREATE TABLE booking (who varchar(9));
CREATE TABLE seat (id int PRIMARY KEY);
CREATE TABLE decoy (id int PRIMARY KEY, n int);
INSERT INTO wallet VALUES ('x', 1, 100), ('y', 2, 100);
INSERT INTO seat VALUES (1), (20);
INSERT INTO decoy VALUES (1, 0);
CREATE TABLE slot (id int PRIMARY KEY, day date, room varchar(9));
CREATE INDEX place ON slot (room, day);
INSERT INTO slot VALUES (1, '2030-01-01', 'a'), (2, '2030-01-01', 'z'), (3, '2030-01-01', 'z');
";

/// Returns a scenario in which `ann` and `bob` run `steps`, with `ME` and `OTHER` replaced by 1 and 2
/// or the reverse.
fn scenario(database: &str, property: &str, steps: &str) -> Scenario {
    let process = |name: &str, me: &str, other: &str| {
        let steps = steps.replace("ME", me).replace("OTHER", other);
        format!("[[process]]\nname = '{name}'\nstep = [{steps}]\n")
    };
    let ann = process("ann", "1", "2");
    let bob = process("bob", "2", "1");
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
        CaseOutcome::Done(exploration, _) => exploration.verdict.violation().cloned(),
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

fn relevant_sql(violation: &Violation) -> Vec<&str> {
    let relevant = violation.relevant_events.iter();
    let sent = relevant.filter_map(|at| violation.schedule.events[*at].statement.as_ref());
    sent.map(|statement| &*statement.sql).collect()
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
            let sent = relevant_sql(&found);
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
fn a_lost_update_shows_every_read_of_the_overwritten_column() {
    let steps = "{ sql = 'SELECT owner, balance FROM wallet WHERE id = 1' },
        { name = 'r', sql = 'SELECT balance AS b FROM wallet WHERE id = 1' },
        { sql = 'SELECT owner FROM wallet WHERE id = 1' },
        { sql = 'UPDATE wallet SET balance = :r.b - 30 WHERE id = 1' }";
    let transaction = format!("{{ sql = 'BEGIN' }}, {steps}, {{ sql = 'COMMIT' }}");
    for (database, property, steps) in [
        ("postgres", BALANCE, steps),
        ("postgres", BALANCE, &transaction),
        ("mysql", BALANCE, &transaction),
        ("postgres", "guarantees = ['anomalies']", &transaction),
    ] {
        let found = violation(database, property, steps);
        assert_eq!(pattern(&found), Some("lost update"), "{}", text(&found));
        let mut queries = relevant_sql(&found);
        queries.retain(|sql| sql.starts_with("SELECT"));
        let expected = [
            "SELECT owner, balance FROM wallet WHERE id = 1",
            "SELECT balance AS b FROM wallet WHERE id = 1",
        ];
        assert_eq!(queries, expected.repeat(2), "{database} {property}");
        assert!(text(&found).contains(" and in step "), "{}", text(&found));
    }
}

#[test]
fn saving_a_row_does_not_refresh_what_was_read_from_it() {
    let source = format!(
        "title = 't'
         databases = ['postgres']
         setup = '''{SETUP} ALTER TABLE wallet ADD gone int; ALTER TABLE wallet DROP gone;'''
         at_end = [{{ name = 'p', sql = 'SELECT id FROM wallet WHERE owner = $$b$$ AND balance = 100' }}]
         [[process]]
         name = 'ann'
         step = [{{ name = 'r', sql = 'SELECT balance FROM wallet WHERE id = 1' }},
           {{ sql = 'UPDATE wallet SET owner = NULL WHERE id = 1' }},
           {{ sql = 'UPDATE wallet SET balance = :r.balance WHERE id = 1' }}]
         [[process]]
         name = 'bob'
         step = [{{ name = 'r', sql = 'SELECT id FROM wallet WHERE owner IS NULL' }},
           {{ when = 'r.rows > 0', sql = 'UPDATE wallet SET balance = 7 WHERE id = 1' }},
           {{ when = 'r.rows > 0', sql = 'UPDATE wallet SET owner = $$b$$ WHERE id = 1' }}]"
    );
    let scenario = Scenario::parse(Source::new("test.toml", source)).unwrap();
    let found = explore(&scenario, &scenario.cases[0]).unwrap();
    let text = text(&found);
    assert_eq!(pattern(&found), Some("lost update"), "{text}");
    // A dropped column does not hide the names of the others.
    assert!(text.contains("overwriting the `balance`"), "{text}");
}

#[test]
fn a_row_that_is_used_twice_before_it_is_consumed_is_named() {
    let redeem = |consume: &str| {
        format!(
            "{{ name = 'r', sql = 'SELECT id FROM wallet WHERE id = 1 AND balance > 0' }},
             {{ sql = 'SELECT n, balance FROM decoy, wallet' }},
             {{ when = 'r.rows > 0', sql = 'INSERT INTO booking VALUES (NULL)' }},
             {{ sql = '{consume} WHERE id = 1' }}"
        )
    };
    for database in ["postgres", "mysql", "sqlite"] {
        for consume in ["DELETE FROM wallet", "UPDATE wallet SET balance = 0"] {
            let found = violation(database, ONE_BOOKING, &with_decoy(&redeem(consume)));
            let text = text(&found);
            assert_eq!(
                pattern(&found),
                Some("check then act"),
                "{database}: {text}"
            );
            assert!(
                text.contains("both read the `wallet` row with `id = 1` without keeping it locked")
                    && text.contains("the violation does not occur"),
                "{database}: {text}"
            );
            let sent = relevant_sql(&found);
            assert_eq!(sent.len(), 4, "{database}: {sent:?}");
            assert!(
                !(sent.concat() + &text).contains("decoy"),
                "{database}: {text}"
            );
        }
    }
    let unguarded = redeem("DELETE FROM wallet").replace("when = 'r.rows > 0',", "");
    assert_eq!(
        pattern(&violation("postgres", ONE_BOOKING, &unguarded)),
        None
    );
}

#[test]
fn a_step_of_a_script_is_not_taken_for_a_greeting() {
    let source =
        include_str!("../../../../scenarios/bugs/sqlite-table-made-anew-loses-children.toml");
    let scenario = Scenario::parse(Source::new("test.toml", source)).unwrap();
    let report = check(&scenario, &scenario.cases[0], &CheckOptions::default());
    let text = render(&report, false);
    assert!(text.contains("PRAGMA foreign_keys"), "{text}");
}

#[test]
fn a_conditional_write_is_not_called_a_check() {
    let source = include_str!("../../../../scenarios/claims/a01-same-second-token.toml");
    let scenario = Scenario::parse(Source::new("test.toml", source)).unwrap();
    let text = text(&explore(&scenario, &scenario.cases[0]).unwrap());
    assert!(!text.contains("only later"), "{text}");
}

#[test]
fn a_read_of_other_columns_can_cause_a_serialization_failure() {
    let source = include_str!("../../../../scenarios/bugs/savepoint-retry-keeps-snapshot.toml");
    let scenario = Scenario::parse(Source::new("test.toml", source)).unwrap();
    let mut cases = scenario.cases.iter();
    let found = cases.find_map(|case| explore(&scenario, case)).unwrap();
    assert_eq!(
        pattern(&found),
        Some("serialization failure"),
        "{}",
        text(&found)
    );
}

#[test]
fn a_gap_is_given_by_the_columns_of_its_index() {
    let steps = r#"{ sql = 'BEGIN' },
        { sql = "SELECT id FROM slot WHERE room = 'mME' FOR UPDATE" },
        { sql = "INSERT INTO slot VALUES (1ME, NULL, 'mME')" }, { sql = 'COMMIT' }"#;
    let text = text(&violation("mysql", "guarantees = ['no deadlock']", steps));
    let gap = "between `(room, day) = ('a', '2030-01-01')` and \
               `(room, day, id) = ('z', '2030-01-01', 2)` in `slot.place`";
    assert!(text.contains(gap), "{text}");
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
        let mut cycles = trace
            .states
            .iter()
            .map(|s| wait_cycle_through(&s.waits, trace.sessions[0].0));
        assert!(cycles.any(|cycle| cycle.len() == 2), "{database}");
        all.push_str(&text(&found));
    }
    let expected = "\
Gap lock: an insert deadlocks on a locked gap between rows
bob waited in step 5 to insert into the gap between `id = 1` and `id = 20` in `seat.PRIMARY`, which ann had locked in step 2 with a query that matched no row.
ann waited in step 6 to insert into the gap between `id = 1` and `id = 20` in `seat.PRIMARY`, which bob had locked in step 4 with a query that matched no row.
ann was chosen as the deadlock victim in step 6.
Lock order: each session holds a lock that another waits for
bob waited in step 5 for the record `id = 1` in `wallet.PRIMARY`, which ann had locked in step 2.
ann waited in step 6 for the record `id = 2` in `wallet.PRIMARY`, which bob had locked in step 4.
ann was chosen as the deadlock victim in step 6.
Lock order: each session holds a lock that another waits for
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
fn a_weaker_lock_that_blocks_nobody_is_not_blamed() {
    let steps = "{ sql = 'BEGIN' }, { sql = 'SELECT id FROM wallet WHERE id = ME FOR KEY SHARE' },
        { sql = 'UPDATE wallet SET balance = 0 WHERE id = ME' },
        { sql = 'UPDATE wallet SET balance = 1 WHERE id = OTHER' }, { sql = 'COMMIT' }";
    let found = violation("postgres", "guarantees = ['no deadlock']", steps);
    let sent = relevant_sql(&found);
    assert_eq!(sent.len(), 4, "{sent:?}");
    assert!(sent.iter().all(|sql| sql.starts_with("UPDATE")), "{sent:?}");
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
        let text = if bounds.contains("crashes") {
            text.replace(
                "step = [",
                "step = [{ sql = 'SELECT pg_advisory_lock(1)' },",
            )
            .replace(
                "true' },",
                "true' }, { sql = 'SELECT pg_advisory_unlock(1)' },",
            )
        } else {
            text
        };
        let scenario = Scenario::parse(Source::new("test.toml", text)).unwrap();
        explore(&scenario, &scenario.cases[0]).unwrap()
    };
    let all = text(&payout("clock = 1")) + &text(&payout("clock = 1, crashes = 1"));
    let expected = "\
Expired lease: worker-1 lost its claim when the time ran out
worker-1 updated the `payout` row with `id = 1` in step 1. Its deadline passed when the clock advanced by 30.000999s in step 3, and worker-2 took over the row in step 4.
The violation occurred after worker-1 inserted a row of `sent` in step 2 and worker-2 inserted a row of `sent` in step 5.
Crash between two effects: worker-1 did only a part of its work
worker-1 updated the `payout` row with `id = 1` in step 2. Its deadline passed when the clock advanced by 30.000999s in step 7, and worker-2 took over the row in step 8.
The violation occurred after worker-1 inserted a row of `sent` in step 3 and worker-2 inserted a row of `sent` in step 9.
In this run, worker-1 crashed in step 4.
";
    assert_eq!(all, expected);
}

#[test]
fn a_lease_without_a_stored_deadline_expires_in_a_claim_with_a_limit() {
    let text = "title = 't'
        databases = ['postgres']
        bounds = { clock = 1 }
        setup = '''
        CREATE TABLE job (id int PRIMARY KEY, since timestamptz, runs int);
        INSERT INTO job VALUES (1, NULL, 0);'''
        never = [{ name = 'p', sql = 'SELECT id FROM job WHERE runs > 1' }]
        [[process]]
        name = 'worker'
        count = 2
        [[process.step]]
        sql = '''UPDATE job SET since = now(), runs = runs + 1 WHERE id = (SELECT id FROM job
          WHERE since IS NULL OR since < now() - interval '30 s' ORDER BY id LIMIT 1 FOR UPDATE)'''";
    let scenario = Scenario::parse(Source::new("test.toml", text)).unwrap();
    let found = explore(&scenario, &scenario.cases[0]).unwrap();
    assert_eq!(pattern(&found), Some("expired lease"));
}

#[test]
fn a_worker_can_lose_its_lease_to_itself() {
    let twice = |search: &str| {
        let round = |name: &str| {
            format!(
                "{{ sql = 'BEGIN' }},
                 {{ name = '{name}', sql = 'SELECT id FROM job WHERE {search} FOR UPDATE' }},
                 {{ when = '{name}.rows > 0', sql = \"UPDATE job SET until = now() + interval '30 s'\" }},
                 {{ when = '{name}.rows > 0', sql = 'INSERT INTO sent VALUES (now())' }},
                 {{ sql = 'COMMIT' }},
                 {{ sql = 'SELECT id FROM job WHERE until < now()' }},"
            )
        };
        let steps = round("first") + &round("second");
        let text = format!(
            "title = 't'
             databases = ['postgres']
             bounds = {{ clock = 1 }}
             setup = '''
             CREATE TABLE job (id int PRIMARY KEY, until timestamptz);
             CREATE TABLE sent (at timestamptz);
             INSERT INTO job VALUES (1, '2000-01-01');'''
             never = [{{ name = 'p', sql = \"SELECT 1 FROM sent HAVING max(at) - min(at) > '30 s'\" }}]
             [[process]]
             name = 'worker'
             step = [{steps}]"
        );
        let scenario = Scenario::parse(Source::new("test.toml", text)).unwrap();
        explore(&scenario, &scenario.cases[0]).unwrap()
    };
    for search in ["until < now()", "until < now() ORDER BY until LIMIT 1"] {
        let claimed = twice(search);
        assert_eq!(pattern(&claimed), Some("expired lease"));
        assert!(text(&claimed).contains("and worker claimed the row again in step"));
    }
    let renewed_late = twice("id = 1");
    assert_ne!(pattern(&renewed_late), Some("expired lease"));
}

const LOCK: &str = "{ sql = 'SELECT pg_advisory_lock(7)' }";
const UNLOCK: &str = "{ sql = 'SELECT pg_advisory_unlock(7)' }";

#[test]
fn a_lock_that_stays_on_a_server_connection_explains_an_endless_wait() {
    let property = format!("pooler = 2\n{ONE_BOOKING}");
    let found = violation("postgres", &property, &format!("{LOCK}, {UNLOCK}"));
    let text = text(&found);
    assert!(
        text.contains("in step 1. The lock stayed on that server connection"),
        "{text}"
    );
    assert!(found.relevant_events.contains(&0));
    assert!(relevant_sql(&found).contains(&"SELECT pg_advisory_unlock(7)"));
}

#[test]
fn a_pooler_is_blamed_only_for_a_race_that_the_shared_lock_should_have_prevented() {
    let property = format!("pooler = 1\n{BALANCE}");
    let found = violation(
        "postgres",
        &property,
        &format!("{LOCK}, {WITHDRAW}, {UNLOCK}"),
    );
    assert_eq!(pattern(&found), Some("lock taken twice"));
    assert!(text(&found).contains("The pooler gave the same server connection to"));
    assert_eq!(
        relevant_sql(&found)
            .concat()
            .matches("pg_advisory_lock")
            .count(),
        2
    );

    let (read, write) = WITHDRAW.split_once(",\n").unwrap();
    for unprotected in [
        format!("{read}, {LOCK}, {write}, {UNLOCK}"),
        format!("{LOCK}, {read}, {UNLOCK}, {write}"),
        format!("{{ sql = 'SELECT pg_advisory_lock(ME)' }}, {WITHDRAW}"),
        format!("{{ sql = 'SELECT pg_advisory_lock_shared(7)' }}, {WITHDRAW}"),
    ] {
        let found = violation("postgres", &property, &unprotected);
        assert_eq!(pattern(&found), Some("lost update"), "{unprotected}");
    }
}

#[test]
fn a_pooler_that_keeps_transactions_from_overlapping_gets_a_note() {
    let steps = "{ sql = 'BEGIN' },
        { sql = 'UPDATE wallet SET balance = balance - 30 WHERE id = 1' }, { sql = 'COMMIT' }";
    for (size, is_limited) in [(1, true), (2, false)] {
        let scenario = scenario("postgres", &format!("pooler = {size}\n{BALANCE}"), steps);
        let options = ExploreOptions::default();
        let mut keep_going = |_: &_| ControlFlow::Continue(());
        let outcome = check_case(&scenario, &scenario.cases[0], &options, &mut keep_going);
        let CaseOutcome::Done(_, notes) = outcome else {
            panic!("the case is valid");
        };
        let has_note = notes
            .iter()
            .any(|note| note.to_string().contains("transactions overlapped"));
        assert_eq!(has_note, is_limited, "{notes:?}");
    }
}

/// Returns the first counterexample of a file in the corpus.
fn corpus_violation(name: &str) -> Violation {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../scenarios/{name}.toml"));
    let source = Source::new(name, std::fs::read_to_string(path).unwrap());
    let scenario = Scenario::parse(source).unwrap();
    let mut cases = scenario.cases.iter();
    let case = cases.find(|case| case.expect.to_string().starts_with("violated"));
    explore(&scenario, case.unwrap()).unwrap()
}

#[test]
fn the_result_of_the_decisive_statement_is_explained() {
    // The file, its pattern, and a part of its explanation.
    let cases = "\
bugs/lock-leak-after-client-timeout | lost reply | key `9` in step 2, and never released it
claims/a03-lost-reply-of-an-extension | lost reply | no longer matched after its own change
bugs/sqlite-number-given-again | reused ID | a new row with the same key in step 3
bugs/sqlite-busy-snapshot | lock upgrade | `BEGIN IMMEDIATE` takes the write lock first
bugs/sqlite-log-switched-on-while-somebody-writes | journal mode switch | writer had taken the write lock in step 1
regressions/atomicity/sqlite-journal-switch | journal mode switch | does not let a reader wait
bugs/sqlite-table-made-anew-loses-children | foreign key cascade | step 5 also deleted the `token` row
bugs/replace-parent-cascades | foreign key cascade | of its foreign key to `worker`
bugs/index-concurrently-deadlock | lock order | statement that migrator-2 had begun in step 3
bugs/migration-behind-an-idle-reader | lock queue | metadata lock `SHARED_READ` on `quote`. It was queued behind
bugs/migration-queue-blocks-readers | lock queue | had asked for `AccessExclusiveLock` but did not hold it
bugs/foreign-key-added-under-traffic | lock order | on `customer`, where request held `RowExclusiveLock`
bugs/truncate-after-insert | lock upgrade | asked in step 6 for a stronger lock on `pending`
claims/a30-foreign-key-hides-the-row | lock not available | that producer had locked in step 2
claims/a25-probe-interference | lock not available | so claimer did not get it in step 3
bugs/sqlite-reader-keeps-writer-from-committing | lock not available | script locked the database
claims/a21-reentrant-through-a-pool | lock taken twice | in step 1 and again in step 3
claims/a23-session-dies | lost lock | in step 4, and worker-2 took it in step 6
claims/a18-guard-snapshot | stale read | committed in step 8, but the query used an older
claims/a17-id-order-is-not-commit-order | stale read | was not yet committed
claims/a17-id-order-is-not-commit-order | stale read | Keys are assigned before commit
locks/victim-keeps-advisory-locks | lock taken twice | still held after the release in step 17
bugs/leader-lock-stacks | lock taken twice | still held after the release in step 3
claims/row-lock | check then act | both read the `job` row with `id = 1` without keeping it locked
bugs/heartbeat-bumps-version | unmatched write | after H updated the `job` row
bugs/heartbeat-in-the-same-second | unchanged row | step 2 matched a row
bugs/stale-owner-completes | blind write | overwriting the `state` that B set
bugs/mysql-lock-timeout-keeps-transaction | partial commit | committed the earlier ones in step 8
bugs/row-moved-to-another-partition | serialization failure | got `error 40001";
    for case in cases.lines() {
        let parts = Vec::from_iter(case.split(" | "));
        let found = corpus_violation(parts[0]);
        let text = text(&found);
        assert_eq!(pattern(&found), Some(parts[1]), "{case}: {text}");
        assert!(text.contains(parts[2]), "{case}: {text}");
    }
}

#[test]
fn an_update_on_sqlite_is_no_deletion_if_it_changes_the_first_column() {
    let property = "at_end = [{ name = 'p', sql = \"SELECT 1 FROM wallet WHERE owner = 'xa'\" }]";
    let steps = r#"{ name = 'r', sql = 'SELECT owner FROM wallet WHERE id = 1' },
        { sql = "UPDATE wallet SET owner = :r.owner || 'a' WHERE id = 1" }"#;
    let found = violation("sqlite", property, steps);
    let text = text(&found);
    assert_eq!(pattern(&found), Some("lost update"), "{text}");
    assert!(!text.contains("deleted"), "{text}");
}

#[test]
fn a_changed_table_definition_names_the_snapshot_and_the_change_that_rebuilt_the_table() {
    let property = r#"never = [{ name = 'p', event = "step.error != ''" }]"#;
    let steps = "{ when = 'ME == 1', sql = 'BEGIN' },
        { when = 'ME == 1', sql = 'SELECT id FROM seat' },
        { when = 'ME == 1', sql = 'SELECT id FROM decoy' },
        { when = 'ME == 2', sql = 'ALTER TABLE decoy ALTER n SET DEFAULT 1' },
        { when = 'ME == 2', sql = 'ALTER TABLE decoy MODIFY n bigint' }";
    for database in ["mysql", "mariadb"] {
        let found = violation(database, property, steps);
        assert_eq!(pattern(&found), Some("table definition changed"));
        let expected = [
            "SELECT id FROM seat",
            "ALTER TABLE decoy MODIFY n bigint",
            "SELECT id FROM decoy",
        ];
        assert_eq!(relevant_sql(&found), expected, "{}", text(&found));
        assert!(text(&found).contains("before bob built a new copy or index of `decoy`"));
    }
}

#[test]
fn a_write_that_was_rolled_back_and_retried_is_not_a_stale_read() {
    // On MySQL, the counted query also reads the row that the deadlock victim had updated.
    let source = include_str!("../../../../scenarios/locks/victim-keeps-advisory-locks.toml");
    let scenario = Scenario::parse(Source::new("test.toml", source)).unwrap();
    let found = explore(&scenario, &scenario.cases[1]).unwrap();
    assert_eq!(
        pattern(&found),
        Some("lock taken twice"),
        "{}",
        text(&found)
    );
}

#[test]
fn rows_are_not_blamed_for_a_query_that_reads_none() {
    let source = format!(
        "title = 't'
         databases = ['postgres']
         setup = '''{SETUP}'''
         never = [{{ name = 'p', event = 'left.n > 0' }}]
         [[process]]
         name = 'ann'
         step = [{{ sql = 'SELECT balance FROM wallet WHERE id = 1' }},
           {{ name = 'left', sql = 'SELECT count(*) AS n FROM pg_locks WHERE objid = 7' }}]
         [[process]]
         name = 'bob'
         step = [{{ sql = 'BEGIN' }}, {{ sql = 'UPDATE wallet SET balance = 0' }},
           {{ sql = 'SELECT pg_advisory_xact_lock(7)' }}, {{ sql = 'COMMIT' }}]"
    );
    let scenario = Scenario::parse(Source::new("test.toml", source)).unwrap();
    assert_eq!(text(&explore(&scenario, &scenario.cases[0]).unwrap()), "");
}

#[test]
fn a_key_that_the_statement_gives_is_not_called_assigned() {
    let source = include_str!("../../../../scenarios/claims/a17-id-order-is-not-commit-order.toml");
    let given = source.replace(
        "{ name = \"add\", sql = '''INSERT INTO job (body) VALUES ('x')''' },",
        "{ sql = 'SELECT pg_advisory_lock(1)' },
         { name = 'n', sql = \"SELECT nextval('job_id_seq') AS id\" },
         { name = 'add', sql = 'INSERT INTO job (id) VALUES (:n.id)' },
         { sql = 'SELECT pg_advisory_unlock(1)' },",
    );
    let scenario = Scenario::parse(Source::new("test.toml", given)).unwrap();
    let text = text(&explore(&scenario, &scenario.cases[0]).unwrap());
    assert!(text.contains("not yet committed"), "{text}");
    assert!(!text.contains("Keys are assigned"), "{text}");
}

#[test]
fn a_write_of_several_rows_is_not_told_as_one_of_them() {
    let property = "never = [{ name = 'p', sql = 'SELECT 1 FROM wallet WHERE balance = 0' }]";
    let steps = "{ sql = 'UPDATE wallet SET balance = 0 WHERE balance > 0' }";
    let text = text(&violation("postgres", property, steps));
    assert!(text.contains("updated 2 rows of `wallet`"), "{text}");
}

#[test]
fn only_a_cascade_that_the_property_looks_at_is_named() {
    let steps = "{ sql = 'DELETE FROM team' }, { sql = 'INSERT INTO booking VALUES (NULL)' }";
    let explain = |query: &str| {
        let text = format!(
            "title = 't'
             databases = ['postgres']
             setup = '''{SETUP} CREATE TABLE team (id int PRIMARY KEY); INSERT INTO team VALUES (1);
             CREATE TABLE member (team int REFERENCES team ON DELETE SET NULL);
             INSERT INTO member VALUES (1);'''
             never = [{{ name = 'p', sql = '{query}' }}]
             process = [{{ name = 'ann', count = 2, step = [{steps}] }}]"
        );
        let scenario = Scenario::parse(Source::new("test.toml", text)).unwrap();
        pattern(&explore(&scenario, &scenario.cases[0]).unwrap())
    };
    let orphans = explain("SELECT 1 FROM member WHERE team IS NULL");
    assert_eq!(orphans, Some("foreign key cascade"));
    assert_eq!(explain("SELECT 1 FROM booking"), None);
}

#[test]
fn the_loser_of_a_conditional_write_is_not_blamed() {
    let steps = "{ sql = 'UPDATE wallet SET balance = 0 WHERE id = 1 AND balance = 100' }";
    assert_eq!(pattern(&violation("postgres", BALANCE, steps)), None);
}

#[test]
fn the_path_of_a_scenario_leaves_room_for_its_statements() {
    let source = include_str!("../../../../scenarios/bugs/stock-written-back.toml");
    let source = Source::new("scenarios/bugs/stock-written-back.toml", source);
    let scenario = Scenario::parse(source).unwrap();
    let options = CheckOptions::default();
    let text = render(&check(&scenario, &scenario.cases[0], &options), false);
    assert!(text.contains("line 19  order-1  SELECT stock - "), "{text}");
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
fn the_short_report_shows_the_snapshot_that_hid_a_committed_row() {
    let steps = "{ sql = 'BEGIN' }, { sql = 'SELECT n FROM decoy' },
        { sql = 'SELECT id FROM seat WHERE id = 1 FOR UPDATE' },
        { name = 'r', sql = 'SELECT who FROM booking' },
        { when = 'r.rows == 0', sql = 'INSERT INTO booking VALUES (NULL)' }, { sql = 'COMMIT' }";
    // A short run would be listed in full.
    let padding = String::from_iter((1..=5).map(|n| format!("{{ sql = 'SELECT {n}' }},")));
    let scenario = scenario("mysql", ONE_BOOKING, &(padding + steps));
    let options = CheckOptions {
        fixes: TryFixes::Never,
        real_server: RealServer::Never,
        ..CheckOptions::default()
    };
    let shown = render(&check(&scenario, &scenario.cases[0], &options), false);
    for part in ["committed in step", "SELECT n FROM decoy", "COMMIT → ok"] {
        assert_eq!(shown.matches(part).count(), 1, "{part}: {shown}");
    }
}

#[test]
fn the_short_report_shows_the_relevant_steps_with_their_source_lines() {
    let long = r#"{ name = 'r', sql = '''SELECT "wallet"."id", "wallet"."owner", "wallet"."balance"
            FROM "wallet" WHERE "wallet"."id" = 1 LIMIT 21''' },
        { sql = 'UPDATE "wallet" SET "balance" = :r.balance - 30 WHERE "wallet"."id" = 1' }"#;
    let greeting = "{ sql = 'SELECT version()' }";
    let mut report = report(BALANCE, &format!("{greeting}, {}", with_decoy(long)));
    let Some(result) = &mut report.result else {
        panic!("no verdict");
    };
    let object = json::case(result, false);
    assert!(object.contains(r#""pattern":"lost update","headline":"Lost update: "#));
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
            orm: None,
            library: None,
            mention: Mention::Statement,
        };
        violation.stacks.insert(at, vec![frame]);
    }
    let expected = "\
FAIL   postgres/read committed  violated: p
       its query returned 1 row: (1)

Lost update: ann overwrote a change that it had not seen
  ann read `wallet` in step 3, before bob updated the `wallet` row with `id = 1` in step 7.
  ann updated the `wallet` row with `id = 1` in step 9, overwriting the `balance` that bob set in
    step 7.

   3  wallet/service.py:20  ann  SELECT id, owner, balance FROM wallet WHERE id = 1 LIMIT 21
                                 → 1 row (1, x, 100)
   6  wallet/service.py:20  bob  SELECT id, owner, balance FROM wallet WHERE id = 1 LIMIT 21
                                 → 1 row (1, x, 100)
   7  wallet/service.py:23  bob  UPDATE wallet SET balance = $1 - 30 WHERE id = 1 [100] → 1 affected
   9  wallet/service.py:23  ann  UPDATE wallet SET balance = $1 - 30 WHERE id = 1 [100] → 1 affected

  6 other steps are not shown; -v shows all

";
    assert_eq!(render(&report, false), expected);
    assert!(render(&report, true).contains("SELECT n FROM decoy"));
}

#[test]
fn a_short_script_is_not_folded_and_a_long_one_keeps_its_settings_and_its_error() {
    let text = render(&report(BALANCE, &with_decoy(WITHDRAW)), false);
    assert!(text.contains("SELECT n FROM decoy"), "{text}");
    assert_eq!(text.matches("\n● ").count(), 4, "{text}");

    let steps = format!(
        "{{ sql = 'SELECT version()' }}, {{ sql = 'BEGIN ISOLATION LEVEL READ COMMITTED' }},
         {{ sql = 'SAVEPOINT s' }}, {{ sql = 'ROLLBACK TO SAVEPOINT s' }}, {WITHDRAW},
         {{ sql = 'COMMIT' }}"
    );
    let text = render(&report(BALANCE, &steps), false);
    assert!(text.contains("other steps are not shown"), "{text}");
    assert!(
        text.contains("BEGIN ISOLATION LEVEL READ COMMITTED"),
        "{text}"
    );
    assert!(text.contains("ROLLBACK TO SAVEPOINT s"), "{text}");

    let source = include_str!("../../../../scenarios/bugs/partial-unique-blocks-retry.toml");
    let scenario =
        Scenario::parse(Source::new("partial-unique-blocks-retry.toml", source)).unwrap();
    let options = CheckOptions::default();
    let text = render(&check(&scenario, &scenario.cases[0], &options), false);
    assert_eq!(text.matches("\"one_todo\"").count(), 2, "{text}");
}

#[test]
fn a_report_with_fixes_has_at_most_40_lines_and_keeps_the_decisive_assignment() {
    let save = r#"{ name = 'r', sql = 'SELECT "wallet"."balance" FROM "wallet" WHERE "wallet"."id" = 1' },
        { sql = """UPDATE "wallet" SET "owner" = coalesce("wallet"."owner", 'nobody at all'),
            "balance" = :r.balance - 30, "id" = 1 WHERE "wallet"."id" = 1""" }"#;
    let scenario = scenario("postgres", BALANCE, save);
    let options = CheckOptions {
        fixes: TryFixes::Always,
        real_server: RealServer::Never,
        ..CheckOptions::default()
    };
    let mut report = check(&scenario, &scenario.cases[0], &options);
    report.replay_hint = Some("rowlock replay test.schedule".into());
    let fixes = report.fixes.as_mut().unwrap();
    fixes.orms = vec![Orm::Sequelize];
    let Some(result) = &mut report.result else {
        panic!("no verdict");
    };
    let Verdict::Violated(violation) = &mut result.exploration.as_mut().unwrap().verdict else {
        panic!("no violation");
    };
    violation.output.push(("ann".into(), "a line\n".repeat(50)));
    let frame = source_frame(
        "src/shop/checkout/services/wallet.js".into(),
        "save()",
        1,
        None,
    );
    let stacks = (0..violation.schedule.events.len()).map(|at| (at, Vec::from_iter(frame.clone())));
    violation.stacks = stacks.collect();
    let text = render(&report, false);
    // The command adds the heading of the file, an empty line and the summary.
    assert!(text.lines().count() + 3 <= 40, "{text}");
    assert!(text.contains("\nfix: "), "{text}");
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    let update = "UPDATE wallet SET …, balance = $1 - 30, … WHERE id = 1 [100] → 1 affected";
    assert_eq!(words.matches(update).count(), 2, "{text}");
}

#[test]
fn an_excerpt_has_no_password_even_if_its_call_begins_earlier() {
    let source = "new Sequelize(\n  'db',\n  'me',\n  'hunter',\n)\n\nsave()";
    let frame = source_frame("a.js".into(), source, 7, None).unwrap();
    assert_eq!(frame.excerpt[0], (4, "  '***',".to_owned()));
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
    // A name may be quoted or qualified.
    let has = |sql: &str, word: &str| {
        sql.split(|c: char| !c.is_alphanumeric() && c != '_')
            .any(|w| w.eq_ignore_ascii_case(word))
    };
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
    let is_indirect = statements_verbatim(setup, case.database)
        .iter()
        .any(|sql| has(sql, table) && indirect.iter().any(|word| has(sql, word)));
    let query = rowlock_pipeline::run::schedule_file(scenario, case, violation).check;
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
    // The run can end before the write that a read should have seen.
    let mut steps = case.processes.iter().flat_map(|process| process.steps());
    // The statements of an actor are not in the file.
    let is_written = uses.clone().any(|(_, sql)| !is_plain_read(sql))
        || case
            .processes
            .iter()
            .any(|process| matches!(process.body, Body::Actor { .. }))
        || steps.any(|step| {
            matches!(&step.action, StepAction::Sql(later)
                if has(&later.sql, table) && !is_plain_read(&later.sql))
        });
    is_indirect || is_checked || (sessions.len() > 1 && is_written)
}

#[test]
#[ignore = "run by .ci/deep"]
fn no_explanation_in_the_corpus_mentions_an_unrelated_table() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios");
    let entries = |path: &Path| std::fs::read_dir(path).into_iter().flatten().flatten();
    let files = entries(&corpus).flat_map(|folder| entries(&folder.path()));
    let files = files.map(|file| file.path()).filter(|path| {
        path.extension().is_some_and(|e| e == "toml") && !path.ends_with("Cargo.toml")
    });
    let mut violated = 0;
    let mut named = 0;
    let mut wrong = Vec::new();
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
