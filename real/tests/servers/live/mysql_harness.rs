//! Tests how the MySQL and MariaDB harness detects blocked sessions and their blockers, and how
//! waits end.

use std::sync::Mutex;

use rowlock_model::schedule::SessionId;
use rowlock_model::{ErrorClass, Isolation, Value};
use rowlock_real::server::Flavor;
use rowlock_real::{LiveHarness, Target};
use rowlock_scenarios::harness::{Harness, HarnessError};

use super::TestResult;
use super::blocking::{run, session_result, step, step_until_done, waits};

/// A named test that runs on either server flavor.
type Test = (&'static str, fn(Flavor) -> TestResult);

pub(crate) const TESTS: &[Test] = &[
    ("stage_names_the_blocker_of_a_row", row_locks),
    (
        "stage_names_the_owner_of_a_row_just_inserted",
        implicit_locks,
    ),
    ("stage_names_no_later_waiter", queued_waiters),
    ("stage_sees_user_locks", user_locks),
    ("stage_sees_metadata_locks", metadata_locks),
    ("stage_waits_for_what_only_runs", running_statement),
    ("stage_lets_the_server_break_deadlocks", deadlock),
    ("stage_ends_sessions", terminated_sessions),
    ("stage_leaves_lost_clients_open", lost_client),
    ("stage_waits_for_lock_timeouts", lock_timeout),
    ("stage_resets_everything", reset),
    ("dumps_load", dumps_load),
];

/// The idle harnesses.
static IDLE: Mutex<Vec<(Flavor, LiveHarness)>> = Mutex::new(Vec::new());

/// Stops the servers.
pub(crate) fn stop() {
    IDLE.lock().unwrap_or_else(|e| e.into_inner()).clear();
}

const ACCOUNTS: &str = "CREATE TABLE account (id INT PRIMARY KEY, n INT); \
    INSERT INTO account VALUES (1, 0), (2, 0), (3, 0)";

/// Runs a test on a harness with `n` sessions named `a`, `b` and so on.
fn with_harness(
    flavor: Flavor,
    n: usize,
    test: impl FnOnce(&mut LiveHarness, &[SessionId]) -> TestResult,
) -> TestResult {
    let idle = {
        let mut idle = IDLE.lock().unwrap_or_else(|e| e.into_inner());
        let at = idle.iter().position(|(f, _)| *f == flavor);
        at.map(|at| idle.remove(at).1)
    };
    let mut harness = match idle {
        Some(harness) => harness,
        None => LiveHarness::open(&Target::MySql(flavor, None))?,
    };
    harness.reset(&[ACCOUNTS.to_owned()])?;
    let sessions = connect(&mut harness, n)?;
    test(&mut harness, &sessions)?;
    let mut idle = IDLE.lock().unwrap_or_else(|e| e.into_inner());
    idle.push((flavor, harness));
    Ok(())
}

fn connect(harness: &mut LiveHarness, n: usize) -> Result<Vec<SessionId>, HarnessError> {
    let labels = ["a", "b", "c", "d"].into_iter().take(n);
    labels.map(|label| harness.connect(label, None)).collect()
}

/// Returns the edges of the wait-for graph.
fn edges(harness: &mut LiveHarness) -> Result<Vec<(u8, Vec<u8>)>, HarnessError> {
    Ok(waits(harness)?
        .into_iter()
        .map(|(s, b, _)| (s, b))
        .collect())
}

fn row_locks(flavor: Flavor) -> TestResult {
    with_harness(flavor, 2, |harness, s| {
        run(
            harness,
            s[0],
            &["BEGIN", "UPDATE account SET n = 1 WHERE id = 1"],
        )?;
        assert!(step(harness, s[1], "UPDATE account SET n = 2 WHERE id = 1")?.is_empty());
        let waiting = waits(harness)?;
        assert_eq!((waiting[0].0, &*waiting[0].1), (1, &[0][..]));
        assert!(waiting[0].2.contains("account"), "{}", waiting[0].2);
        let done = step(harness, s[0], "COMMIT")?;
        assert!(session_result(&done, s[0]).is_ok());
        assert_eq!(
            session_result(&done, s[1]).as_ref().map(|r| r.affected),
            Ok(1)
        );
        assert_eq!(edges(harness)?, []);
        Ok(())
    })
}

fn implicit_locks(flavor: Flavor) -> TestResult {
    with_harness(flavor, 2, |harness, s| {
        run(
            harness,
            s[0],
            &["BEGIN", "INSERT INTO account VALUES (7, 0)"],
        )?;
        assert!(step(harness, s[1], "INSERT INTO account VALUES (7, 1)")?.is_empty());
        assert_eq!(edges(harness)?, [(1, vec![0])]);
        let done = step(harness, s[0], "COMMIT")?;
        assert_eq!(
            session_result(&done, s[1])
                .as_ref()
                .map_err(|e| &*e.code)
                .err(),
            Some("1062")
        );
        Ok(())
    })
}

fn queued_waiters(flavor: Flavor) -> TestResult {
    with_harness(flavor, 3, |harness, s| {
        run(
            harness,
            s[0],
            &["BEGIN", "UPDATE account SET n = 1 WHERE id = 1"],
        )?;
        for session in [s[1], s[2]] {
            let sql = "UPDATE account SET n = n + 1 WHERE id = 1";
            assert!(step(harness, session, sql)?.is_empty());
        }
        assert_eq!(edges(harness)?, [(1, vec![0]), (2, vec![0, 1])]);
        let done = step(harness, s[0], "COMMIT")?;
        assert_eq!(done.len(), 3);
        Ok(())
    })
}

fn user_locks(flavor: Flavor) -> TestResult {
    with_harness(flavor, 3, |harness, s| {
        run(harness, s[0], &["SELECT GET_LOCK('it', 0)"])?;
        for session in [s[1], s[2]] {
            assert!(step(harness, session, "SELECT GET_LOCK('it', 86400)")?.is_empty());
        }
        assert_eq!(edges(harness)?, [(1, vec![0]), (2, vec![0, 1])]);
        let done = step(harness, s[0], "SELECT RELEASE_LOCK('it')")?;
        let got = session_result(&done, s[1])
            .as_ref()
            .map(|r| r.scalar().cloned());
        assert_eq!(got, Ok(Some(Value::Int(1))));
        assert_eq!(edges(harness)?, [(2, vec![1])]);
        Ok(())
    })
}

fn metadata_locks(flavor: Flavor) -> TestResult {
    with_harness(flavor, 3, |harness, s| {
        run(harness, s[0], &["BEGIN", "SELECT * FROM account"])?;
        assert!(step(harness, s[1], "ALTER TABLE account ADD COLUMN z INT")?.is_empty());
        assert!(step(harness, s[2], "SELECT * FROM account")?.is_empty());
        assert_eq!(edges(harness)?, [(1, vec![0]), (2, vec![1])]);
        let done = step(harness, s[0], "COMMIT")?;
        assert_eq!(done.len(), 3);
        Ok(())
    })
}

fn running_statement(flavor: Flavor) -> TestResult {
    with_harness(flavor, 2, |harness, s| {
        let done = step(harness, s[0], "SELECT SLEEP(1)")?;
        let slept = session_result(&done, s[0]).clone()?;
        // An interrupted sleep would return 1.
        assert_eq!(slept.scalar(), Some(&Value::Int(0)));
        Ok(())
    })
}

fn deadlock(flavor: Flavor) -> TestResult {
    with_harness(flavor, 2, |harness, s| {
        for (session, id) in [(s[0], 1), (s[1], 2)] {
            let update = format!("UPDATE account SET n = 1 WHERE id = {id}");
            run(harness, session, &["BEGIN", &update])?;
        }
        assert!(step(harness, s[0], "UPDATE account SET n = 2 WHERE id = 2")?.is_empty());
        // With equal transaction weights, the session that closes the cycle is the victim. The
        // other one resumes in the same step.
        let done = step(harness, s[1], "UPDATE account SET n = 2 WHERE id = 1")?;
        let error = session_result(&done, s[1])
            .as_ref()
            .expect_err("the victim");
        assert_eq!((&*error.code, error.class), ("1213", ErrorClass::Deadlock));
        assert_eq!(
            session_result(&done, s[0]).as_ref().map(|r| r.affected),
            Ok(1)
        );
        assert_eq!(edges(harness)?, []);
        Ok(())
    })
}

fn terminated_sessions(flavor: Flavor) -> TestResult {
    with_harness(flavor, 3, |harness, s| {
        run(
            harness,
            s[0],
            &["BEGIN", "UPDATE account SET n = 1 WHERE id = 1"],
        )?;
        run(harness, s[0], &["SELECT GET_LOCK('it', 0)"])?;
        assert!(step(harness, s[1], "UPDATE account SET n = 2 WHERE id = 1")?.is_empty());
        assert!(step(harness, s[2], "SELECT GET_LOCK('it', 86400)")?.is_empty());
        harness.terminate(s[0])?;
        assert_eq!(harness.settle(None)?.len(), 2);
        let result = harness.query("SELECT n FROM account WHERE id = 1")??;
        assert_eq!(result.scalar(), Some(&Value::Int(2)));
        let done = step(harness, s[0], "SELECT 1")?;
        let error = session_result(&done, s[0]).as_ref().expect_err("killed");
        assert_eq!(error.class, ErrorClass::ConnectionLost);
        // A blocked session receives the error immediately.
        run(
            harness,
            s[1],
            &["BEGIN", "UPDATE account SET n = 3 WHERE id = 2"],
        )?;
        assert!(step(harness, s[2], "UPDATE account SET n = 4 WHERE id = 2")?.is_empty());
        harness.terminate(s[2])?;
        let done = harness.settle(None)?;
        let error = session_result(&done, s[2]).as_ref().expect_err("killed");
        assert_eq!(error.class, ErrorClass::ConnectionLost);
        Ok(())
    })
}

fn lost_client(flavor: Flavor) -> TestResult {
    with_harness(flavor, 2, |harness, s| {
        run(
            harness,
            s[0],
            &["BEGIN", "UPDATE account SET n = 1 WHERE id = 1"],
        )?;
        harness.drop_client(s[0])?;
        assert!(step(harness, s[1], "UPDATE account SET n = 2 WHERE id = 1")?.is_empty());
        assert_eq!(edges(harness)?, [(1, vec![0])]);
        harness.terminate(s[0])?;
        assert_eq!(harness.settle(None)?.len(), 1);
        Ok(())
    })
}

fn lock_timeout(flavor: Flavor) -> TestResult {
    with_harness(flavor, 2, |harness, s| {
        run(
            harness,
            s[0],
            &["BEGIN", "UPDATE account SET n = 1 WHERE id = 1"],
        )?;
        run(
            harness,
            s[1],
            &["SET SESSION innodb_lock_wait_timeout = 1", "BEGIN"],
        )?;
        let done = step_until_done(harness, s[1], "UPDATE account SET n = 2 WHERE id = 1")?;
        let error = session_result(&done, s[1]).as_ref().expect_err("timed out");
        assert_eq!(
            (&*error.code, error.class),
            ("1205", ErrorClass::Contention)
        );
        Ok(())
    })
}

fn reset(flavor: Flavor) -> TestResult {
    with_harness(flavor, 2, |harness, s| {
        run(
            harness,
            s[0],
            &[
                "BEGIN",
                "UPDATE account SET n = 1",
                "SELECT GET_LOCK('it', 0)",
            ],
        )?;
        assert!(step(harness, s[1], "ALTER TABLE account ADD COLUMN z INT")?.is_empty());
        harness.reset(&["CREATE TABLE other (id INT PRIMARY KEY)".to_owned()])?;
        let session = harness.connect("a", Some(Isolation::ReadCommitted))?;
        let done = step(harness, session, "SELECT GET_LOCK('it', 0)")?;
        let got = session_result(&done, session)
            .as_ref()
            .map(|r| r.scalar().cloned());
        assert_eq!(got, Ok(Some(Value::Int(1))));
        let tables = harness.query("SHOW TABLES")??;
        assert_eq!(tables.scalar(), Some(&Value::from("other")));
        let level = match flavor {
            Flavor::MySql => "SELECT @@transaction_isolation",
            Flavor::MariaDb => "SELECT @@tx_isolation",
        };
        let done = step(harness, session, level)?;
        let got = session_result(&done, session)
            .as_ref()
            .map(|r| r.scalar().cloned());
        assert_eq!(got, Ok(Some(Value::from("READ-COMMITTED"))));
        let error = harness
            .reset(&["CREATE TABLE t (".to_owned()])
            .expect_err("invalid SQL");
        assert!(
            error.message.starts_with("setup failed: error 1064"),
            "{error}"
        );
        Ok(())
    })
}

/// Runs the cases of the simulator's test of dumps. The server supports all of their statements.
fn dumps_load(flavor: Flavor) -> TestResult {
    let dump = match flavor {
        Flavor::MySql => include_str!("../../../../sim/tests/dumps/mysql.sql"),
        Flavor::MariaDb => include_str!("../../../../sim/tests/dumps/mariadb.sql"),
    };
    with_harness(flavor, 0, |harness, _| {
        harness.reset(&[dump.to_owned()])?;
        for line in include_str!("../../../../sim/tests/dumps/cases.txt").lines() {
            let (sql, expected) = line.split_once(" =>").expect("an arrow");
            let result = harness.query(sql)??;
            let values = result.rows.iter().flat_map(|row| row.iter());
            let values: Vec<String> = values.map(ToString::to_string).collect();
            assert!(
                expected.contains("unsupported") || values.join("|") == expected.trim(),
                "{line}: {values:?}"
            );
        }
        Ok(())
    })
}
