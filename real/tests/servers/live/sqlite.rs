//! Tests live sessions on SQLite. It is built in, so these tests run everywhere.

use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{DbError, ErrorClass, QueryResult, TransactionStatus, Value};
use rowlock_real::{Journal, LiveHarness, Target};
use rowlock_scenarios::harness::{Harness, HarnessError, StatementResult};

use super::{Test, TestResult};

pub(crate) const TESTS: &[Test] = &[
    ("values_tags_and_counts", values),
    ("errors", errors),
    ("rollback_journal_conflicts", rollback_journal),
    ("wal_conflicts", wal),
    ("scripts_and_their_transactions", scripts),
    ("a_killed_session_releases_its_locks", killed),
];

const TABLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT NOT NULL); \
    INSERT INTO t VALUES (1, 0), (2, 0);";

fn open(journal: Journal) -> Result<LiveHarness, HarnessError> {
    let mut harness = LiveHarness::open(&Target::Sqlite(journal))?;
    harness.reset(&[TABLE.to_owned()])?;
    Ok(harness)
}

fn exec(harness: &mut LiveHarness, session: SessionId, sql: &str) -> Result<QueryResult, DbError> {
    exec_with(harness, session, sql, &[])
}

fn exec_with(
    harness: &mut LiveHarness,
    session: SessionId,
    sql: &str,
    args: &[Value],
) -> Result<QueryResult, DbError> {
    match send_and_wait(harness, session, sql, args, false) {
        StatementResult::Exec(result) => result,
        other => panic!("{other:?}"),
    }
}

fn send_and_wait(
    harness: &mut LiveHarness,
    session: SessionId,
    sql: &str,
    args: &[Value],
    batch: bool,
) -> StatementResult {
    let statement = Statement {
        batch,
        ..Statement::new(sql, args.to_vec())
    };
    harness
        .send(session, &statement)
        .expect("the session is idle");
    let mut completions = harness.settle(None).expect("nothing blocks");
    assert_eq!(completions.len(), 1);
    completions.remove(0).result
}

fn values() -> TestResult {
    let mut harness = open(Journal::Rollback)?;
    let s = harness.connect("a", None)?;
    let result = exec_with(
        &mut harness,
        s,
        "SELECT ?, ?, ?, x'00ff' AS b, NULL",
        &[Value::Int(1), Value::text("ä"), Value::Float(0.5)],
    )?;
    let expected = [
        Value::Int(1),
        Value::text("ä"),
        Value::Float(0.5),
        Value::Bytes([0, 255].into()),
        Value::Null,
    ];
    assert_eq!(*result.rows[0], expected);
    let result = exec(&mut harness, s, "SELECT id, n FROM t WHERE 0")?;
    assert_eq!(&*result.columns[1].name, "n");
    let result = exec(&mut harness, s, "UPDATE t SET n = 1")?;
    assert_eq!((&*result.tag, result.affected), ("UPDATE", 2));
    let result = exec(&mut harness, s, "BEGIN")?;
    assert_eq!((&*result.tag, result.affected), ("BEGIN", 0));
    let result = exec(&mut harness, s, "DELETE FROM t RETURNING id")?;
    assert_eq!((result.rows.len(), result.affected), (2, 2));
    Ok(())
}

fn errors() -> TestResult {
    let mut harness = open(Journal::Rollback)?;
    let s = harness.connect("a", None)?;
    for (sql, code, class) in [
        ("INSERT INTO t VALUES (1, 1)", "1555", ErrorClass::Unique),
        (
            "INSERT INTO t VALUES (3, NULL)",
            "1299",
            ErrorClass::Constraint,
        ),
        ("SELECT * FROM nothing", "1", ErrorClass::Invalid),
        ("SELEC", "1", ErrorClass::Invalid),
    ] {
        let error = exec(&mut harness, s, sql).expect_err(sql);
        assert_eq!((&*error.code, error.class), (code, class), "{sql}");
    }
    let error = harness
        .connect("b", Some(rowlock_model::Isolation::ReadCommitted))
        .expect_err("no such level");
    assert!(error.message.contains("read committed"));
    Ok(())
}

fn rollback_journal() -> TestResult {
    let mut harness = open(Journal::Rollback)?;
    let a = harness.connect("a", None)?;
    let b = harness.connect("b", None)?;
    exec(&mut harness, a, "BEGIN IMMEDIATE")?;
    let error = exec(&mut harness, b, "BEGIN IMMEDIATE").expect_err("one writer");
    assert_eq!((&*error.code, error.class), ("5", ErrorClass::Contention));
    exec(&mut harness, a, "UPDATE t SET n = 1 WHERE id = 1")?;
    // A reader blocks the commit, which can be retried.
    exec(&mut harness, b, "BEGIN")?;
    exec(&mut harness, b, "SELECT * FROM t")?;
    let error = exec(&mut harness, a, "COMMIT").expect_err("there is a reader");
    assert_eq!(&*error.code, "5");
    exec(&mut harness, b, "COMMIT")?;
    exec(&mut harness, a, "COMMIT")?;
    let result = harness.query("SELECT n FROM t WHERE id = 1")??;
    assert_eq!(result.scalar(), Some(&Value::Int(1)));
    Ok(())
}

fn wal() -> TestResult {
    let mut harness = open(Journal::Wal)?;
    let a = harness.connect("a", None)?;
    let b = harness.connect("b", None)?;
    exec(&mut harness, b, "BEGIN")?;
    exec(&mut harness, b, "SELECT * FROM t")?;
    exec(&mut harness, a, "UPDATE t SET n = 1 WHERE id = 1")?;
    let error = exec(&mut harness, b, "UPDATE t SET n = 2").expect_err("a stale snapshot");
    assert_eq!(
        (&*error.code, error.class),
        ("517", ErrorClass::Serialization)
    );
    Ok(())
}

fn scripts() -> TestResult {
    let mut harness = open(Journal::Rollback)?;
    let s = harness.connect("a", None)?;
    let script = "BEGIN; INSERT INTO t VALUES (3, 3); INSERT INTO t VALUES (1, 1); SELECT 1";
    let StatementResult::Batch(Ok(batch)) = send_and_wait(&mut harness, s, script, &[], true)
    else {
        panic!("expected a batch result");
    };
    assert_eq!(batch.replies.len(), 2);
    assert_eq!(batch.error.map(|e| e.class), Some(ErrorClass::Unique));
    // The error rolled back only the failing statement.
    assert_eq!(batch.status, TransactionStatus::InTransaction);
    let script = "INSERT OR ROLLBACK INTO t VALUES (1, 1)";
    let StatementResult::Batch(Ok(batch)) = send_and_wait(&mut harness, s, script, &[], true)
    else {
        panic!("expected a batch result");
    };
    assert_eq!(batch.status, TransactionStatus::Idle);
    Ok(())
}

fn killed() -> TestResult {
    let mut harness = open(Journal::Rollback)?;
    let a = harness.connect("a", None)?;
    let b = harness.connect("b", None)?;
    exec(&mut harness, a, "BEGIN IMMEDIATE")?;
    exec(&mut harness, a, "UPDATE t SET n = 1")?;
    harness.terminate(a)?;
    exec(&mut harness, b, "UPDATE t SET n = n + 10")?;
    let error = exec(&mut harness, a, "COMMIT").expect_err("gone");
    assert_eq!(error.class, ErrorClass::ConnectionLost);
    let result = harness.query("SELECT n FROM t WHERE id = 1")??;
    assert_eq!(result.scalar(), Some(&Value::Int(10)));
    Ok(())
}
