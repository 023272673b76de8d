//! Tests how PostgreSQL's errors are converted to `DbError`.

use rowlock_model::{DbError, ErrorClass, Session, Value};

use super::{Test, TestResult, block_on, run, session, wait_for_row};

pub(crate) const TESTS: &[Test] = &[
    (
        "unique_violation_names_constraint_and_row",
        unique_violation,
    ),
    ("constraints_of_other_kinds", constraints),
    ("nowait_and_lock_timeout_are_contention", contention),
    ("serialization_failure", serialization_failure),
    (
        "failed_transactions_refuse_until_their_end",
        failed_transaction,
    ),
    ("cancelled_statements", canceled),
    ("killed_sessions_are_lost", killed),
    ("positions_are_byte_offsets", positions),
    ("several_statements_in_one_are_refused", several_statements),
    ("copy_ends_the_session", copy),
    ("prepared_statements_are_bounded", many_statements),
];

async fn expect_error(session: &mut impl Session, sql: &str) -> DbError {
    match session.execute(sql, &[]).await {
        Ok(result) => panic!("{sql} succeeded: {result:?}"),
        Err(error) => error,
    }
}

fn unique_violation() -> TestResult {
    block_on(async {
        let mut session = session().await;
        run(&mut session, "CREATE TEMP TABLE t (id int PRIMARY KEY)").await;
        run(&mut session, "INSERT INTO t VALUES (1)").await;
        let by_text = expect_error(&mut session, "INSERT INTO t VALUES (1)").await;
        assert_eq!(by_text.class, ErrorClass::Unique);
        assert_eq!(&*by_text.code, "23505");
        assert_eq!(
            &*by_text.message,
            "duplicate key value violates unique constraint \"t_pkey\""
        );
        assert_eq!(
            by_text.detail.as_deref(),
            Some("Key (id)=(1) already exists.")
        );
        assert_eq!(by_text.constraint.as_deref(), Some("t_pkey"));
        let prepared = session
            .execute("INSERT INTO t VALUES ($1)", &[Value::Int(1)])
            .await
            .expect_err("the key exists");
        assert_eq!(prepared, by_text);
        Ok(())
    })
}

fn constraints() -> TestResult {
    block_on(async {
        let mut session = session().await;
        run(
            &mut session,
            "CREATE TEMP TABLE t (id int PRIMARY KEY, n int NOT NULL CHECK (n > 0), \
             parent int REFERENCES t)",
        )
        .await;
        for (sql, code, constraint) in [
            ("INSERT INTO t VALUES (1, NULL)", "23502", None),
            ("INSERT INTO t VALUES (1, 0)", "23514", Some("t_n_check")),
            (
                "INSERT INTO t VALUES (1, 1, 7)",
                "23503",
                Some("t_parent_fkey"),
            ),
        ] {
            let error = expect_error(&mut session, sql).await;
            assert_eq!(error.class, ErrorClass::Constraint, "{sql}");
            assert_eq!(&*error.code, code, "{sql}");
            assert_eq!(error.constraint.as_deref(), constraint, "{sql}");
        }
        Ok(())
    })
}

fn contention() -> TestResult {
    block_on(async {
        let mut a = session().await;
        let mut b = session().await;
        run(&mut a, "BEGIN").await;
        run(&mut a, "SELECT pg_advisory_xact_lock(1001)").await;
        run(&mut b, "SET lock_timeout = '20ms'").await;
        let error = expect_error(&mut b, "SELECT pg_advisory_lock(1001)").await;
        assert_eq!(
            (&*error.code, error.class),
            ("55P03", ErrorClass::Contention)
        );
        assert_eq!(&*error.message, "canceling statement due to lock timeout");
        run(&mut a, "CREATE TABLE contended (id int)").await;
        run(&mut a, "COMMIT").await;
        run(&mut a, "BEGIN").await;
        run(&mut a, "LOCK TABLE contended").await;
        let error = expect_error(&mut b, "SELECT * FROM contended FOR UPDATE NOWAIT").await;
        assert_eq!(
            (&*error.code, error.class),
            ("55P03", ErrorClass::Contention)
        );
        run(&mut a, "DROP TABLE contended").await;
        run(&mut a, "COMMIT").await;
        Ok(())
    })
}

fn serialization_failure() -> TestResult {
    block_on(async {
        let mut a = session().await;
        let mut b = session().await;
        run(&mut a, "CREATE TABLE counted (n int)").await;
        run(&mut a, "INSERT INTO counted VALUES (0)").await;
        run(&mut b, "BEGIN ISOLATION LEVEL REPEATABLE READ").await;
        run(&mut b, "SELECT n FROM counted").await;
        run(&mut a, "UPDATE counted SET n = 1").await;
        let error = expect_error(&mut b, "UPDATE counted SET n = 2").await;
        assert_eq!(
            (&*error.code, error.class),
            ("40001", ErrorClass::Serialization)
        );
        run(&mut b, "ROLLBACK").await;
        run(&mut a, "DROP TABLE counted").await;
        Ok(())
    })
}

fn failed_transaction() -> TestResult {
    block_on(async {
        let mut session = session().await;
        run(&mut session, "BEGIN").await;
        expect_error(&mut session, "SELECT * FROM no_such_table").await;
        for args in [&[][..], &[Value::Int(1)]] {
            let error = session
                .execute("SELECT $1::int8", args)
                .await
                .expect_err("the transaction is aborted");
            assert_eq!(&*error.code, "25P02");
            assert_eq!(error.class, ErrorClass::TransactionAborted);
        }
        run(&mut session, "ROLLBACK").await;
        run(&mut session, "SELECT 1").await;
        Ok(())
    })
}

fn canceled() -> TestResult {
    block_on(async {
        let mut session = session().await;
        run(&mut session, "SET statement_timeout = '20ms'").await;
        let error = expect_error(&mut session, "SELECT pg_sleep(86400)").await;
        assert_eq!(
            (&*error.code, error.class),
            ("57014", ErrorClass::Cancelled)
        );
        Ok(())
    })
}

fn killed() -> TestResult {
    block_on(async {
        let mut killer = session().await;
        let mut idle = session().await;
        let mut busy = session().await;
        run(&mut idle, "BEGIN").await;
        let idle_pid = idle.backend();
        let busy_pid = busy.backend();
        let sleeping = tokio::spawn(async move {
            let error = expect_error(&mut busy, "SELECT pg_sleep(86400)").await;
            (busy, error)
        });
        let asleep = format!(
            "SELECT 1 FROM pg_stat_activity WHERE pid = {busy_pid} AND wait_event = 'PgSleep'"
        );
        wait_for_row(&mut killer, &asleep).await;
        for pid in [idle_pid, busy_pid] {
            run(&mut killer, &format!("SELECT pg_terminate_backend({pid})")).await;
            let gone =
                format!("SELECT 1 FROM pg_stat_activity WHERE pid = {pid} HAVING count(*) = 0");
            wait_for_row(&mut killer, &gone).await;
        }
        let (mut busy, while_busy) = sleeping.await?;
        let while_idle = expect_error(&mut idle, "SELECT 1").await;
        for error in [while_busy, while_idle] {
            assert_eq!(
                (&*error.code, error.class),
                ("57P01", ErrorClass::ConnectionLost)
            );
        }
        for session in [&mut idle, &mut busy] {
            let error = expect_error(session, "SELECT 1").await;
            assert_eq!(error.class, ErrorClass::ConnectionLost);
            assert_eq!(
                session.batch_execute("SELECT 1").await.map_err(|e| e.class),
                Err(error.class)
            );
        }
        Ok(())
    })
}

fn several_statements() -> TestResult {
    block_on(async {
        let mut session = session().await;
        let error = expect_error(&mut session, "CREATE TEMP TABLE t (); SELECT 1").await;
        assert_eq!(&*error.code, "42601");
        expect_error(&mut session, "SELECT * FROM t").await;
        run(&mut session, "SELECT 1;").await;
        let function =
            "CREATE FUNCTION pg_temp.two() RETURNS int BEGIN ATOMIC SELECT 1; SELECT 2; END";
        run(&mut session, function).await;
        Ok(())
    })
}

fn positions() -> TestResult {
    block_on(async {
        let mut session = session().await;
        let sql = "SELECT 'ä', no_such_column";
        let error = expect_error(&mut session, sql).await;
        let position = error.position.expect("the error has a position");
        assert!(sql[position..].starts_with("no_such_column"));
        assert_eq!(error.class, ErrorClass::Invalid);
        Ok(())
    })
}

fn copy() -> TestResult {
    block_on(async {
        for sql in ["COPY t FROM STDIN", "COPY t TO STDOUT"] {
            let mut session = session().await;
            run(&mut session, "CREATE TEMP TABLE t AS SELECT 1").await;
            assert_eq!(&*expect_error(&mut session, sql).await.code, "08P01");
            let error = expect_error(&mut session, "SELECT 1").await;
            assert_eq!(error.class, ErrorClass::ConnectionLost);
        }
        Ok(())
    })
}

fn many_statements() -> TestResult {
    block_on(async {
        let mut session = session().await;
        super::run_many_statements(&mut session, "$1").await?;
        let count = run(&mut session, "SELECT count(*) FROM pg_prepared_statements").await;
        assert_eq!(count.scalar(), Some(&Value::Int(100)));
        Ok(())
    })
}
