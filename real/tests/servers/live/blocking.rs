//! Tests how the PostgreSQL harness detects blocked sessions and their blockers, and how waits end.

use std::time::{Duration, Instant};

use libtest_mimic::Failed;
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{DbError, ErrorClass, Isolation, QueryResult, Value};
use rowlock_real::{DeadlockTimeouts, LiveHarness};
use rowlock_scenarios::harness::{Completion, Harness, HarnessError, StatementResult};
use rowlock_scenarios::replay::free::FreeHarness;

use super::{POLL_INTERVAL, Test, TestResult, new_harness, shared_server};

pub(crate) const TESTS: &[Test] = &[
    ("row_locks_block", row_locks),
    ("advisory_locks_block", advisory_locks),
    ("table_locks_block", table_locks),
    ("queued_waiters_block_each_other", queued_waiters),
    ("a_running_statement_is_awaited", running_statement),
    ("the_planned_victim_dies", planned_victim),
    ("unplanned_deadlocks_stay", unplanned_deadlock),
    ("terminated_sessions_release", terminated_session),
    ("lost_clients_are_noticed_later", lost_client),
    ("a_reset_leaves_nothing", reset),
    ("restored_rows_are_not_computed_again", generated_column),
    ("isolation_of_a_session", isolation),
    ("time_passes", time_passes),
    ("setup_errors_are_told", setup_errors),
];

const ACCOUNTS: &str = "CREATE TABLE account (id int PRIMARY KEY, n int); \
    INSERT INTO account VALUES (1, 0), (2, 0)";

/// Creates a harness with `n` sessions named `a`, `b` and so on.
fn with_sessions(setup: &str, n: usize) -> Result<(LiveHarness, Vec<SessionId>), HarnessError> {
    let mut harness = new_harness(setup);
    let sessions = ["a", "b", "c", "d"]
        .into_iter()
        .take(n)
        .map(|label| harness.connect(label, None))
        .collect::<Result<_, _>>()?;
    Ok((harness, sessions))
}

pub(crate) fn send(
    harness: &mut LiveHarness,
    session: SessionId,
    sql: &str,
) -> Result<(), HarnessError> {
    let statement = Statement::new(sql, Vec::new());
    harness.send(session, &statement)
}

/// Sends a statement and waits until every session is idle or blocked.
pub(crate) fn step(
    harness: &mut LiveHarness,
    session: SessionId,
    sql: &str,
) -> Result<Vec<Completion>, HarnessError> {
    send(harness, session, sql)?;
    harness.settle(None)
}

/// Sends a statement, and lets time pass until a statement completes.
pub(crate) fn step_until_done(
    harness: &mut LiveHarness,
    session: SessionId,
    sql: &str,
) -> Result<Vec<Completion>, HarnessError> {
    let mut completions = step(harness, session, sql)?;
    while completions.is_empty() {
        harness.advance(POLL_INTERVAL)?;
        completions = harness.settle(None)?;
    }
    Ok(completions)
}

/// Returns the result of a session. Panics if it is not in `completions`.
pub(crate) fn session_result(
    completions: &[Completion],
    session: SessionId,
) -> &Result<QueryResult, DbError> {
    let found = completions.iter().find(|c| c.session == session);
    match found.map(|c| &c.result) {
        Some(StatementResult::Exec(result)) => result,
        other => panic!("unexpected response from session {}: {other:?}", session.0),
    }
}

/// Runs statements that must succeed without blocking.
pub(crate) fn run(
    harness: &mut LiveHarness,
    session: SessionId,
    statements: &[&str],
) -> TestResult {
    for sql in statements {
        let completions = step(harness, session, sql)?;
        session_result(&completions, session)
            .as_ref()
            .map_err(DbError::clone)?;
    }
    Ok(())
}

/// Returns each blocked session with its blockers and the requested lock.
pub(crate) fn waits(harness: &mut LiveHarness) -> Result<Vec<(u8, Vec<u8>, String)>, HarnessError> {
    let blocked = harness.blocked()?;
    Ok(blocked
        .into_iter()
        .map(|b| {
            let blockers = b.blockers.iter().map(|s| s.0).collect();
            (b.session.0, blockers, b.object)
        })
        .collect())
}

fn row_locks() -> TestResult {
    let (mut harness, s) = with_sessions(ACCOUNTS, 2)?;
    run(
        &mut harness,
        s[0],
        &["BEGIN", "UPDATE account SET n = 1 WHERE id = 1"],
    )?;
    assert!(
        step(
            &mut harness,
            s[1],
            "UPDATE account SET n = n + 10 WHERE id = 1"
        )?
        .is_empty()
    );
    let object = "the end of the transaction of a".to_owned();
    assert_eq!(waits(&mut harness)?, [(1, vec![0], object)]);
    // The session stays blocked, however often it is polled.
    assert!(harness.settle(None)?.is_empty());
    let completions = step(&mut harness, s[0], "COMMIT")?;
    assert_eq!(completions.len(), 2);
    assert_eq!(
        session_result(&completions, s[1])
            .as_ref()
            .map(|r| r.affected),
        Ok(1)
    );
    assert!(waits(&mut harness)?.is_empty());
    let result = harness.query("SELECT n FROM account WHERE id = 1")??;
    assert_eq!(result.scalar(), Some(&Value::Int(11)));
    Ok(())
}

fn advisory_locks() -> TestResult {
    let (mut harness, s) = with_sessions("", 2)?;
    run(&mut harness, s[0], &["SELECT pg_advisory_lock(5000000000)"])?;
    assert!(
        step(
            &mut harness,
            s[1],
            "SELECT pg_advisory_lock_shared(5000000000)"
        )?
        .is_empty()
    );
    let object = "advisory lock 5000000000".to_owned();
    assert_eq!(waits(&mut harness)?, [(1, vec![0], object)]);
    let completions = step(&mut harness, s[0], "SELECT pg_advisory_unlock(5000000000)")?;
    assert_eq!(completions.len(), 2);
    Ok(())
}

fn table_locks() -> TestResult {
    let (mut harness, s) = with_sessions(ACCOUNTS, 2)?;
    run(
        &mut harness,
        s[0],
        &["BEGIN", "LOCK TABLE account IN ACCESS EXCLUSIVE MODE"],
    )?;
    assert!(step(&mut harness, s[1], "SELECT * FROM account")?.is_empty());
    let object = "table account (AccessShareLock)".to_owned();
    assert_eq!(waits(&mut harness)?, [(1, vec![0], object)]);
    // The observer times out instead of waiting forever.
    let error = harness.query("SELECT * FROM account")?.expect_err("locked");
    assert_eq!(error.class, ErrorClass::Contention);
    assert_eq!(step(&mut harness, s[0], "COMMIT")?.len(), 2);
    Ok(())
}

fn queued_waiters() -> TestResult {
    let (mut harness, s) = with_sessions(ACCOUNTS, 3)?;
    let update = "UPDATE account SET n = n + 1 WHERE id = 1";
    run(&mut harness, s[0], &["BEGIN", update])?;
    for session in &s[1..] {
        run(&mut harness, *session, &["BEGIN"])?;
        assert!(step(&mut harness, *session, update)?.is_empty());
    }
    let waits = waits(&mut harness)?;
    assert_eq!(waits[0].1, [0]);
    assert_eq!(
        waits[1].1,
        [1],
        "the second waiter is queued for the tuple lock"
    );
    assert_eq!(waits[1].2, "row (0,1) of account");
    let completions = step(&mut harness, s[0], "COMMIT")?;
    assert_eq!(completions.len(), 2, "one of the two got the row");
    Ok(())
}

fn running_statement() -> TestResult {
    let (mut harness, s) = with_sessions("", 1)?;
    let completions = step(&mut harness, s[0], "SELECT pg_sleep(0.2)")?;
    session_result(&completions, s[0])
        .as_ref()
        .map_err(DbError::clone)?;
    Ok(())
}

/// Makes two sessions lock two rows in opposite order. Returns the statements that have completed
/// instead of waiting.
fn close_cycle(harness: &mut LiveHarness, s: &[SessionId]) -> Result<Vec<Completion>, Failed> {
    run(
        harness,
        s[0],
        &["BEGIN", "UPDATE account SET n = 1 WHERE id = 1"],
    )?;
    run(
        harness,
        s[1],
        &["BEGIN", "UPDATE account SET n = 1 WHERE id = 2"],
    )?;
    let mut completions = step(harness, s[0], "UPDATE account SET n = 1 WHERE id = 2")?;
    completions.extend(step(
        harness,
        s[1],
        "UPDATE account SET n = 1 WHERE id = 1",
    )?);
    Ok(completions)
}

/// Returns a harness whose two sessions wait for each other, before the planned victim has checked
/// for a deadlock.
///
/// Nothing can stop the server's timer. If the machine was too slow to close the cycle before the
/// timer expired, this starts again with a longer one.
fn deadlock_with_victim(victim: usize) -> Result<(LiveHarness, [SessionId; 2]), Failed> {
    let mut timeouts = DeadlockTimeouts::default();
    loop {
        let mut harness = LiveHarness::on_server(shared_server(), timeouts)?;
        harness.reset(&[ACCOUNTS.to_owned()])?;
        let s = [harness.connect("a", None)?, harness.connect("b", None)?];
        harness.plan_victims(&[s[victim]])?;
        let started = Instant::now();
        let completions = close_cycle(&mut harness, &s)?;
        let waiting = waits(&mut harness)?;
        if started.elapsed() < timeouts.victim {
            assert!(completions.is_empty());
            assert_eq!(waiting.len(), 2);
            return Ok((harness, s));
        }
        timeouts.victim *= 2;
    }
}

fn planned_victim() -> TestResult {
    for victim in [0, 1] {
        let (mut harness, s) = deadlock_with_victim(victim)?;
        let completions = harness.deadlock(s[victim])?;
        let error = session_result(&completions, s[victim])
            .as_ref()
            .expect_err("a deadlock");
        assert_eq!((&*error.code, error.class), ("40P01", ErrorClass::Deadlock));
        assert!(
            error
                .detail
                .as_ref()
                .is_some_and(|d| d.contains("waits for"))
        );
        // The other session acquired its row lock.
        session_result(&completions, s[1 - victim])
            .as_ref()
            .map_err(DbError::clone)?;
    }
    Ok(())
}

fn unplanned_deadlock() -> TestResult {
    let (mut harness, s) = with_sessions(ACCOUNTS, 2)?;
    assert!(close_cycle(&mut harness, &s)?.is_empty());
    harness.advance(Duration::from_millis(1_500))?;
    assert!(harness.settle(None)?.is_empty());
    assert_eq!(waits(&mut harness)?.len(), 2);
    Ok(())
}

fn terminated_session() -> TestResult {
    let (mut harness, s) = with_sessions(ACCOUNTS, 3)?;
    let update = "UPDATE account SET n = n + 1 WHERE id = 1";
    run(&mut harness, s[0], &["BEGIN", update])?;
    assert!(step(&mut harness, s[1], update)?.is_empty());
    harness.terminate(s[1])?;
    let completions = harness.settle(None)?;
    let error = session_result(&completions, s[1])
        .as_ref()
        .expect_err("killed");
    assert_eq!(
        (&*error.code, error.class),
        ("57P01", ErrorClass::ConnectionLost)
    );
    assert!(step(&mut harness, s[2], update)?.is_empty());
    harness.terminate(s[0])?;
    let completions = harness.settle(None)?;
    assert_eq!(
        session_result(&completions, s[2])
            .as_ref()
            .map(|r| r.affected),
        Ok(1)
    );
    let completions = step(&mut harness, s[0], "SELECT 1")?;
    let error = session_result(&completions, s[0])
        .as_ref()
        .expect_err("killed");
    assert_eq!(&*error.code, "57P01");
    Ok(())
}

fn lost_client() -> TestResult {
    let (mut harness, s) = with_sessions(ACCOUNTS, 2)?;
    run(
        &mut harness,
        s[0],
        &["BEGIN", "UPDATE account SET n = 1 WHERE id = 1"],
    )?;
    harness.drop_client(s[0])?;
    assert!(
        step(
            &mut harness,
            s[1],
            "UPDATE account SET n = n + 10 WHERE id = 1"
        )?
        .is_empty()
    );
    harness.terminate(s[0])?;
    let completions = harness.settle(None)?;
    assert_eq!(
        session_result(&completions, s[1])
            .as_ref()
            .map(|r| r.affected),
        Ok(1)
    );
    let result = harness.query("SELECT n FROM account WHERE id = 1")??;
    assert_eq!(result.scalar(), Some(&Value::Int(10)));
    Ok(())
}

fn reset() -> TestResult {
    let (mut harness, s) = with_sessions(ACCOUNTS, 2)?;
    run(
        &mut harness,
        s[0],
        &["SELECT pg_advisory_lock(1)", "BEGIN", "LOCK TABLE account"],
    )?;
    assert!(step(&mut harness, s[1], "SELECT * FROM account")?.is_empty());
    harness.reset(&["CREATE TABLE fresh (id int)".to_owned()])?;
    let session = harness.connect("a", None)?;
    assert_eq!(session, SessionId(0));
    let sql = "SELECT (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' \
         AND database = (SELECT oid FROM pg_database WHERE datname = current_database())), \
        (SELECT count(*) FROM pg_tables WHERE schemaname = 'public'), \
        (SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
         AND application_name NOT LIKE 'rowlock %')";
    let completions = step(&mut harness, session, sql)?;
    let result = session_result(&completions, session).clone()?;
    assert_eq!(&*result.rows[0], [0, 1, 1].map(Value::from));
    Ok(())
}

fn isolation() -> TestResult {
    let mut harness = new_harness("");
    for (i, level) in Isolation::ALL.into_iter().enumerate() {
        let session = harness.connect(&format!("s{i}"), Some(level))?;
        let completions = step(&mut harness, session, "SHOW transaction_isolation")?;
        let result = session_result(&completions, session).clone()?;
        assert_eq!(result.scalar(), Some(&Value::text(level.name())));
        let completions = step(&mut harness, session, "SHOW application_name")?;
        let result = session_result(&completions, session).clone()?;
        assert_eq!(result.scalar(), Some(&Value::from(format!("s{i}"))));
    }
    Ok(())
}

fn time_passes() -> TestResult {
    let (mut harness, s) = with_sessions(ACCOUNTS, 2)?;
    run(
        &mut harness,
        s[0],
        &["BEGIN", "UPDATE account SET n = 1 WHERE id = 1"],
    )?;
    run(&mut harness, s[1], &["SET lock_timeout = '300ms'"])?;
    let update = "UPDATE account SET n = 2 WHERE id = 1";
    let completions = step_until_done(&mut harness, s[1], update)?;
    let error = session_result(&completions, s[1])
        .as_ref()
        .expect_err("a timeout");
    assert_eq!(&*error.code, "55P03");
    Ok(())
}

fn setup_errors() -> TestResult {
    let mut harness = new_harness("");
    let error = harness
        .reset(&["CREATE TABLE t (id int);\nCREATE TABEL u (id int)".to_owned()])
        .expect_err("a syntax error");
    assert_eq!(
        error.message,
        "setup failed: error 42601: syntax error at or near \"TABEL\", at `TABEL u (id int)`"
    );
    // The harness is still usable.
    harness.reset(&[])?;
    Ok(())
}

fn generated_column() -> TestResult {
    let stale = "CREATE FUNCTION f() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
        ALTER TABLE account ADD cap int GENERATED ALWAYS AS (f()) STORED;
        CREATE OR REPLACE FUNCTION f() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2'";
    let mut harness = new_harness(&format!("{ACCOUNTS}; {stale}"));
    harness.save_rows();
    assert!(!harness.restore_rows());
    Ok(())
}
