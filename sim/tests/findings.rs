//! Tests the facts that the explorer passes to the judge, and how it goes on after a finding.

use std::ops::ControlFlow;

use rowlock_explorer::{Explorer, Random, Worker};
use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::verdict::{Bounds, Exploration, Remainder, Verdict};
use rowlock_model::{DbError, Guarantee, Session as _};
use rowlock_postgres::Postgres;

const SETUP: &str = "CREATE TABLE job (id int PRIMARY KEY, n int, until timestamptz);
    INSERT INTO job VALUES (1, 0, now() + interval '1 minute');
    CREATE TABLE log (n int);
    CREATE TABLE payout (job int)";

/// Two workers that run `statements`, and stop after a `SELECT` or an `UPDATE` that finds no row.
fn workers(statements: &'static [&'static str]) -> Explorer {
    Explorer::new(Postgres::new(0))
        .setup(SETUP)
        .process("worker", move |mut worker: Worker| async move {
            let mut session = worker.session();
            for sql in statements {
                let result = session.execute(sql, &[]).await?;
                if matches!(&*result.tag, "SELECT" | "UPDATE") && result.affected == 0 {
                    break;
                }
            }
            Ok::<(), DbError>(())
        })
        .count(2)
        .guarantee(Guarantee::NoRace)
}

fn run(explorer: Explorer) -> Exploration {
    explorer.run().expect("the exploration runs")
}

fn kinds(found: &Exploration) -> Vec<FindingKind> {
    let findings = found.violations().filter_map(|v| v.finding.as_ref());
    findings.map(|finding| finding.kind).collect()
}

/// Both can log the same number, which is for review.
const NUMBERING: &[&str] = &[
    "UPDATE job SET n = n + 1",
    "INSERT INTO log SELECT n FROM job",
];

/// They can also both pay.
const NUMBERING_AND_PAYING: &[&str] = &[
    "UPDATE job SET n = n + 1",
    "INSERT INTO log SELECT n FROM job",
    "SELECT 1 WHERE NOT EXISTS (SELECT FROM payout)",
    "INSERT INTO payout VALUES (1)",
];

#[test]
fn the_search_goes_on_to_its_end_after_a_review() {
    let found = run(workers(NUMBERING).record_traces());
    assert_eq!(found.verdict.to_string(), "review: differs");
    assert_eq!(found.remainder, Remainder::Holds);
    assert!(found.violations().all(|v| v.trace.is_some()));

    let findings = found.violations().filter_map(|v| v.finding.clone());
    let tolerant = workers(NUMBERING).tolerate(findings);
    assert_eq!(run(tolerant).verdict, Verdict::Holds);
}

#[test]
fn a_review_hides_no_violation() {
    let found = run(workers(NUMBERING_AND_PAYING));
    assert_eq!(kinds(&found)[0], FindingKind::Twice);
    assert_eq!(found.remainder, Remainder::Unknown);

    let all = run(workers(NUMBERING_AND_PAYING).keep_going().record_traces());
    assert_eq!(kinds(&all)[0], FindingKind::Twice);
    assert!(kinds(&all).contains(&FindingKind::Differs));
    assert_eq!(all.remainder, Remainder::Holds);
    assert!(all.violations().all(|v| v.trace.is_some()));

    let keep_going = &mut |_: &_| ControlFlow::Continue(());
    let sampled = workers(NUMBERING_AND_PAYING).random(Random::default(), keep_going);
    assert_eq!(kinds(&sampled.expect("it runs"))[0], FindingKind::Twice);
}

#[test]
fn no_run_is_compared_if_a_serial_order_was_cut_off_while_it_wrote() {
    let has_outcomes = |work: &'static str| {
        let repeat = move |mut worker: Worker| async move {
            let mut session = worker.session();
            while session.execute(work, &[]).await?.affected > 0 {}
            Ok::<(), DbError>(())
        };
        let stop = |mut worker: Worker| async move {
            let mut session = worker.session();
            session.execute("DELETE FROM job", &[]).await.map(drop)
        };
        let explorer = Explorer::new(Postgres::new(0)).setup(SETUP);
        let explorer = explorer.process("repeat", repeat).process("stop", stop);
        let outcomes = explorer.serial_outcomes().expect("the processes start");
        outcomes.runs.is_some()
    };
    assert!(has_outcomes("SELECT n FROM job"));
    assert!(!has_outcomes("UPDATE job SET n = n + 1"));
}

#[test]
fn a_process_that_drops_its_write_in_silence_is_for_review() {
    let guarded = |mut worker: Worker| async move {
        let mut session = worker.session();
        let read = session.execute("SELECT n FROM job", &[]).await?;
        let update = "UPDATE job SET n = n + 1 WHERE n = $1";
        session.execute(update, &read.rows[0]).await.map(drop)
    };
    let explorer = Explorer::new(Postgres::new(0)).setup(SETUP);
    let explorer = explorer.process("worker", guarded).count(2);
    let found = run(explorer.guarantee(Guarantee::NoRace));
    assert_eq!(kinds(&found), [FindingKind::Differs]);
}

#[test]
fn a_leak_has_a_finding_and_can_be_passed() {
    let lockers = workers(&["SELECT pg_advisory_lock(1)"]).guarantee(Guarantee::NoLeak);
    let found = run(lockers.keep_going());
    let findings = Vec::from_iter(found.violations().filter_map(|v| v.finding.clone()));
    let expected = [FindingKind::Stuck, FindingKind::Leak].map(Finding::of);
    assert_eq!(findings, expected);
}

#[test]
fn a_crashed_process_must_have_run_fully_or_not_at_all() {
    let with_crash = |statements| {
        let bounds = Bounds {
            crashes: 1,
            ..Bounds::default()
        };
        run(workers(statements).bounds(bounds)).verdict
    };
    let separate = &["UPDATE job SET n = n + 1", "INSERT INTO payout VALUES (1)"];
    assert_eq!(run(workers(separate)).verdict, Verdict::Holds);
    assert_eq!(with_crash(separate).to_string(), "review: differs");
    let atomic = &[
        "BEGIN",
        "UPDATE job SET n = n + 1",
        "INSERT INTO payout VALUES (1)",
        "COMMIT",
    ];
    assert_eq!(with_crash(atomic), Verdict::Holds);
}

#[test]
fn a_jump_of_the_clock_is_compared_with_serial_runs_that_have_it() {
    let with_jump = |statements| {
        let bounds = Bounds {
            clock: 1,
            ..Bounds::default()
        };
        run(workers(statements).bounds(bounds))
    };
    // Whoever comes after the deadline does nothing, also in a serial run.
    let expiring = &["UPDATE job SET n = n + 1 WHERE until > now()"];
    assert_eq!(with_jump(expiring).verdict, Verdict::Holds);

    let leasing = &[
        "UPDATE job SET until = now() + interval '1 hour' \
         WHERE n = 0 AND (until < now() OR until < '1970-01-01 00:02Z')",
        "INSERT INTO payout VALUES (1)",
        "UPDATE job SET n = 1",
    ];
    assert_eq!(run(workers(leasing)).verdict, Verdict::Holds);
    assert_eq!(kinds(&with_jump(leasing)), [FindingKind::Twice]);
}
