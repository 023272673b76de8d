//! Tests the search modes other than the default exhaustive search, and liveness checks.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::pooler::Pooler;
use rowlock_explorer::toy::{self, Toy};
use rowlock_explorer::{Control, Explorer, Random, Reductions, Worker};
use rowlock_model::verdict::{Bounds, Interleavings, Limits, Verdict, Violation};
use rowlock_model::{
    DbError, ErrorClass, Guarantee, Host as _, Isolation, ServerVersion, Session as _,
};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_scenarios::{Case, Scenario, Source};
use rowlock_sim::scenario;
use rowlock_sqlite::Sqlite;

fn queue(workers: usize, jobs: u8, crashes: u32) -> Explorer {
    Explorer::new(Toy::new(jobs))
        .steps("worker", (), toy::worker)
        .count(workers)
        .bounds(Bounds {
            crashes,
            ..Bounds::default()
        })
        .detect_crashes_immediately()
}

fn violation(verdict: Verdict) -> Box<Violation> {
    match verdict {
        Verdict::Violated(violation) => violation,
        other => panic!("{other}"),
    }
}

/// The count matches a path count over the same workload (see `explore_toy.rs`).
#[test]
fn exhaustive_search_reports_the_interleaving_count() {
    let explorer = queue(3, 2, 0).reductions(Reductions::NONE);
    let found = explorer
        .run_detailed(&mut |_| ControlFlow::Continue(()))
        .expect("explored");
    assert_eq!(
        found.exploration.counts.interleavings,
        Some(Interleavings::Exactly(6_360))
    );
    // With reductions, the count is not reported.
    assert_eq!(
        queue(3, 2, 0).run().expect("explored").counts.interleavings,
        None
    );
}

const COUNTER: &str =
    "CREATE TABLE t (id INT PRIMARY KEY, v INT NOT NULL); INSERT INTO t VALUES (1, 0)";

/// Three workers that lose an update whenever two of them overlap.
fn lost_update() -> Explorer {
    let work = |mut worker: Worker| async move {
        let mut session = worker.session();
        let found = session.execute("SELECT v FROM t WHERE id = 1", &[]).await?;
        let v = found
            .scalar()
            .and_then(rowlock_model::Value::as_int)
            .unwrap_or(0);
        let new = [rowlock_model::Value::Int(v + 1)];
        session
            .execute("UPDATE t SET v = $1 WHERE id = 1", &new)
            .await
            .map(|_| ())
    };
    Explorer::new(Postgres::default())
        .setup(COUNTER)
        .process("worker", work)
        .count(3)
        .at_end("all are counted", "SELECT v FROM t WHERE v < 3")
}

#[test]
fn random_failures_shrink_to_the_minimal_schedule() {
    let expected = violation(lost_update().run().expect("explored").verdict);
    for seed in 1..=5 {
        let random = Random {
            seed,
            ..Random::default()
        };
        let found = lost_update().random(random, &mut |_| ControlFlow::Continue(()));
        let found = violation(found.expect("run").verdict);
        assert_eq!(
            found.schedule.events, expected.schedule.events,
            "seed {seed}"
        );
    }
}

/// Crashes are spread over the whole run, so the states after a late crash are reached too.
#[test]
fn random_runs_include_late_crashes() {
    let all = queue(3, 2, 1)
        .reductions(Reductions::NONE)
        .run()
        .expect("explored");
    let random = Random {
        executions: 20_000,
        ..Random::default()
    };
    let sampled = queue(3, 2, 1).random(random, &mut |_| ControlFlow::Continue(()));
    let sampled = sampled.expect("run");
    let visited = sampled.counts.states;
    let states = all.counts.states;
    assert!(visited * 10 >= states * 9, "{visited} of {states} states");
    let coverage = sampled.verdict.to_string();
    assert!(sampled.verdict.is_clean_sample(), "{coverage}");
    for part in [
        "distinct states",
        "Chao1",
        "Good-Turing",
        "there may be many more rare states",
    ] {
        assert!(coverage.contains(part), "{coverage}");
    }
}

/// Retries a `NOWAIT` row lock until it succeeds.
async fn lock_with_retry(mut worker: Worker, locked: bool) -> Result<Control<bool>, DbError> {
    let mut session = worker.session();
    if locked {
        session.execute("SELECT pg_advisory_unlock(1)", &[]).await?;
        return Ok(Control::Again(false));
    }
    let got = session
        .execute("SELECT v FROM t WHERE id = 1 FOR UPDATE NOWAIT", &[])
        .await;
    match got {
        Err(error) if error.class == ErrorClass::Contention => Ok(Control::Again(false)),
        Err(error) => Err(error),
        Ok(_) => Ok(Control::Done),
    }
}

/// Locks the row, updates it and commits, forever.
async fn toggle(mut worker: Worker, (): ()) -> Result<Control<()>, DbError> {
    let mut session = worker.session();
    session.execute("BEGIN", &[]).await?;
    session
        .execute("UPDATE t SET v = 1 - v WHERE id = 1", &[])
        .await?;
    session.execute("COMMIT", &[]).await?;
    Ok(Control::Again(()))
}

#[test]
fn process_that_always_fails_while_others_commit_starves() {
    let starves = Explorer::new(Postgres::default())
        .setup(COUNTER)
        .steps("toggle", (), toggle)
        .steps("poor", false, lock_with_retry)
        .guarantee(Guarantee::NoStarvation);
    let found = violation(starves.run().expect("explored").verdict);
    assert_eq!(found.property, "no starvation");
    assert!(found.detail.contains("poor is aborted"), "{}", found.detail);
    // A process that runs alone gets the lock.
    let alone = Explorer::new(Postgres::default())
        .setup(COUNTER)
        .steps("poor", false, lock_with_retry)
        .allow_no_contention()
        .guarantee(Guarantee::NoStarvation)
        .guarantee(Guarantee::CanFinish);
    assert_eq!(alone.run().expect("explored").verdict, Verdict::Holds);
}

/// Updates the row after a delay, or immediately on a new connection if its own is lost.
async fn change_later(mut worker: Worker) {
    let change = "UPDATE t SET v = 2 WHERE id = 1";
    let mut session = worker.session();
    if session.execute("SELECT v FROM t", &[]).await.is_ok() {
        worker.host.sleep(Duration::from_secs(1)).await;
        let _ = session.execute(change, &[]).await;
    } else if let Ok(mut other) = worker.host.connect().await {
        let _ = other.execute(change, &[]).await;
    }
}

#[test]
fn counterexample_is_independent_of_irrelevant_faults() {
    let explorer = || {
        Explorer::new(Postgres::default())
            .setup(COUNTER)
            .process("worker", change_later)
            .count(2)
            .bounds(Bounds {
                kills: 1,
                drops: 1,
                clock: 1,
                ..Bounds::default()
            })
            .never("nobody changes it", "SELECT 1 FROM t WHERE v = 2")
    };
    let expected = violation(explorer().run().expect("explored").verdict).schedule;
    // No fault is needed: the worker reads, the clock advances, and the worker resumes and writes.
    assert_eq!(expected.events.len(), 4, "{expected:#?}");
    let on_progress = &mut |_: &_| ControlFlow::Continue(());
    let same = |found: Verdict| assert_eq!(violation(found).schedule.events, expected.events);
    same(explorer().run_dpor(on_progress).expect("explored").verdict);
    for seed in 1..=10 {
        let random = Random {
            seed,
            ..Random::default()
        };
        same(explorer().random(random, on_progress).expect("run").verdict);
    }
}

/// Like [`toggle`], but skips the update if another session has locked the row.
async fn toggle_if_free(mut worker: Worker, (): ()) -> Result<Control<()>, DbError> {
    let mut session = worker.session();
    session.execute("BEGIN", &[]).await?;
    let sql = "SELECT v FROM t WHERE id = 1 FOR UPDATE NOWAIT";
    if session.execute(sql, &[]).await.is_ok() {
        let sql = "UPDATE t SET v = 1 - v WHERE id = 1";
        session.execute(sql, &[]).await?;
    }
    session.execute("COMMIT", &[]).await?;
    Ok(Control::Again(()))
}

/// Tries to lock the row with `NOWAIT`, then locks it again with a blocking request.
async fn lock_eventually(mut worker: Worker, (): ()) -> Result<Control<()>, DbError> {
    let mut session = worker.session();
    let sql = "SELECT v FROM t WHERE id = 1 FOR UPDATE NOWAIT";
    let _ = session.execute(sql, &[]).await;
    session.execute("BEGIN", &[]).await?;
    let sql = "SELECT v FROM t WHERE id = 1 FOR UPDATE";
    session.execute(sql, &[]).await?;
    session.execute("COMMIT", &[]).await?;
    Ok(Control::Again(()))
}

#[test]
fn looping_process_starves_only_without_progress() {
    let beside_toggle = |explorer: Explorer| {
        let explorer = explorer.steps("toggle", (), toggle);
        explorer.guarantee(Guarantee::NoStarvation).run()
    };
    let explorer = || Explorer::new(Postgres::default()).setup(COUNTER);
    // In some cycles the process gets the row, and in others it never does.
    let starved = beside_toggle(explorer().steps("poor", (), toggle_if_free));
    let found = violation(starved.expect("explored").verdict);
    assert!(
        found
            .detail
            .ends_with("poor is aborted while toggle commits"),
        "{}",
        found.detail
    );
    // The schedule contains the cycle, including the failing statement, and little else.
    assert!(found.schedule.events.len() <= 10, "{:#?}", found.schedule);
    // This process fails occasionally but completes every round.
    let patient = beside_toggle(explorer().steps("patient", (), lock_eventually));
    assert_eq!(patient.expect("explored").verdict, Verdict::Holds);
}

#[test]
fn state_that_cannot_finish_is_found() {
    // One process takes the lock and keeps it while looping forever, so the other one blocks
    // forever.
    let keep = |mut worker: Worker, has: bool| async move {
        let mut session = worker.session();
        let sql = if has {
            "SELECT 1"
        } else {
            "SELECT pg_advisory_lock(1)"
        };
        session
            .execute(sql, &[])
            .await
            .map(|_| Control::Again(true))
    };
    let once = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.execute("SELECT pg_advisory_lock(1)", &[]).await?;
        session
            .execute("SELECT pg_advisory_unlock(1)", &[])
            .await
            .map(|_| ())
    };
    let trapped = Explorer::new(Postgres::default())
        .steps("keep", false, keep)
        .process("once", once)
        .guarantee(Guarantee::CanFinish);
    let found = violation(trapped.run().expect("explored").verdict);
    assert_eq!(found.property, "can finish");
    let fine = Explorer::new(Postgres::default())
        .process("a", once)
        .process("b", once)
        .isolation(Isolation::ReadCommitted)
        .guarantee(Guarantee::CanFinish);
    assert_eq!(fine.run().expect("explored").verdict, Verdict::Holds);
}

/// Source-DPOR with sleep sets needs one execution per Mazurkiewicz trace. The expected number was
/// counted by brute force for the same workload.
#[test]
fn dpor_runs_one_execution_per_trace() {
    for (workers, jobs) in [(2, 1), (2, 2), (3, 1), (3, 2)] {
        let all = queue(workers, jobs, 0).reductions(Reductions::NONE);
        let all = all.outcomes().expect("explored");
        let traces = queue(workers, jobs, 0)
            .dpor_outcomes(1_000_000)
            .expect("explored");
        let traces = traces.expect("the number of traces is within the limit");
        assert_eq!(traces.missing_in(&all), None);
        assert_eq!(all.missing_in(&traces), None);
        if (workers, jobs) == (3, 2) {
            assert_eq!(traces.states, 393);
        }
    }
}

#[test]
fn dpor_matches_the_stateful_search() {
    let on = |explorer: Explorer| {
        explorer
            .run_dpor(&mut |_| ControlFlow::Continue(()))
            .expect("explored")
    };
    let all = violation(lost_update().run().expect("explored").verdict);
    let found = on(lost_update());
    assert!(found.counts.executions > 0 && found.counts.states == 0);
    let found = violation(found.verdict);
    assert_eq!(found.property, all.property);
    assert_eq!(found.schedule.events, all.schedule.events);
    let holds = queue(3, 2, 1).run_dpor(&mut |_| ControlFlow::Continue(()));
    assert_eq!(holds.expect("explored").verdict, Verdict::Holds);
}

/// Returns an empty server of the kind that a case names.
fn server(case: &Case) -> BoxedEngine {
    match case.version {
        ServerVersion::Postgres(version) => match case.pooler {
            0 => Box::new(Postgres::with_version(version)),
            size => Box::new(Pooler::new(Postgres::with_version(version), size)),
        },
        ServerVersion::MySql(version) => Box::new(MySql::new(Flavor::mysql(version))),
        ServerVersion::MariaDb(version) => Box::new(MySql::new(Flavor::mariadb(version))),
        ServerVersion::Sqlite => Box::new(Sqlite::default()),
    }
}

/// Each of these cases had a wrong verdict in some search mode, or is a close variant of such a
/// case.
#[test]
#[ignore = "long"]
fn dpor_agrees_on_the_regression_scenarios() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli/tests/search_modes");
    let mut compared = 0;
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        let name = path.display().to_string();
        let file = Scenario::parse(Source::new(&*name, text)).unwrap();
        for case in file.cases.iter().filter(|case| !case.processes.is_empty()) {
            let explorer = || scenario::explorer(case, server(case), &|_| None).unwrap();
            let stateless = explorer().run_dpor(&mut |_| ControlFlow::Continue(()));
            assert_eq!(
                stateless.unwrap().verdict,
                explorer().run().unwrap().verdict,
                "{name}: {} on {}",
                case.variant,
                case.key()
            );
            compared += 1;
        }
    }
    assert!(compared > 30);
}

#[test]
fn dpor_stops_at_its_limits() {
    let limited = |limits: Limits| {
        let explorer = queue(3, 2, 0).limits(limits);
        let found = explorer.run_dpor(&mut |_| ControlFlow::Break("time".to_owned()));
        found.expect("explored").verdict
    };
    let runs = Limits {
        states: 5,
        ..Limits::default()
    };
    let depth = Limits {
        depth: 4,
        ..Limits::default()
    };
    assert_eq!(limited(runs), Verdict::stopped("5 runs"));
    let long = "an execution of 4 events";
    assert_eq!(limited(depth), Verdict::stopped(long));
    let time = limited(Limits::default());
    assert_eq!(time, Verdict::stopped("time"));
}

/// An invariant can observe locks in the middle of otherwise independent transactions.
#[test]
fn dpor_tries_every_order_if_an_invariant_reads_locks() {
    let holds = |lock: &'static str| {
        move |mut worker: Worker| async move {
            let mut session = worker.session();
            for sql in ["BEGIN", lock, "ROLLBACK"] {
                session.execute(sql, &[]).await?;
            }
            Ok::<(), DbError>(())
        }
    };
    let both = Explorer::new(Postgres::default())
        .setup("CREATE TABLE a (n int); CREATE TABLE b (n int)")
        .process("a", holds("LOCK TABLE a IN SHARE MODE"))
        .process("b", holds("LOCK TABLE b IN SHARE MODE"))
        .allow_no_contention()
        .never(
            "one lock",
            "SELECT 1 FROM pg_locks WHERE mode = 'ShareLock' AND locktype = 'relation' HAVING count(*) > 1",
        );
    let found = both.run_dpor(&mut |_| ControlFlow::Continue(()));
    let found = violation(found.expect("explored").verdict);
    assert_eq!(found.property, "one lock");
}

#[test]
fn lasso_is_independent_of_reductions() {
    let explorer = || {
        Explorer::new(Postgres::default())
            .setup(COUNTER)
            .setup("INSERT INTO t VALUES (2, 0)")
            .steps("poor", (), toggle_if_free)
            .steps("toggle", (), toggle)
            .guarantee(Guarantee::NoStarvation)
    };
    let all = explorer().reductions(Reductions::NONE).run();
    let expected = violation(all.expect("explored").verdict);
    let reduced = explorer().run().expect("explored");
    assert_eq!(violation(reduced.verdict), expected);
}
