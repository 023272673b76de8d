//! Tests the behavior of `Session` and `Host` that generic code may rely on.

use std::time::Duration;

use futures_util::FutureExt;
use rowlock_model::{DbError, Host, Session, Task, Value};
use rowlock_real::LiveHost;

use super::{Test, TestResult, block_on, run, session, shared_server, wait_for_row};

pub(crate) const TESTS: &[Test] = &[
    (
        "dropped_futures_leave_the_statement_running",
        dropped_future,
    ),
    ("generic_workers_can_be_spawned", generic_workers),
    ("tasks_and_time", tasks_and_time),
    ("dropped_sessions_are_closed", dropped_sessions),
    ("statements_are_prepared_once", prepared_once),
    (
        "prepared_statements_may_be_outdated",
        invalidated_statements,
    ),
];

/// A production session caches prepared statements without affecting the results.
fn prepared_once() -> TestResult {
    block_on(async {
        let mut session = session().await;
        run(&mut session, "CREATE TEMP TABLE t (n int)").await;
        let sql = "SELECT n FROM t WHERE n = $1";
        let mut results = Vec::new();
        for _ in 0..3 {
            results.push(session.execute(sql, &[Value::Int(1)]).await?);
        }
        assert_eq!(results[0].columns.len(), 1, "columns of an empty result");
        assert!(results.iter().all(|reply| *reply == results[0]));
        let plans = "SELECT count(*), sum(generic_plans + custom_plans)::int \
                     FROM pg_prepared_statements WHERE statement LIKE 'SELECT n FROM t%'";
        let plans = run(&mut session, plans).await;
        assert_eq!(plans.rows[0][..], [Value::Int(1), Value::Int(3)]);
        // A cached statement is not reused for arguments of a different type.
        for value in [Value::Int(1), "a".into(), Value::Bool(true), Value::Int(2)] {
            let reply = session.execute("SELECT $1 AS v", std::slice::from_ref(&value));
            assert_eq!(reply.await?.scalar(), Some(&value));
        }
        Ok(())
    })
}

fn invalidated_statements() -> TestResult {
    block_on(async {
        let mut session = session().await;
        run(&mut session, "CREATE TEMP TABLE t (n int)").await;
        run(&mut session, "INSERT INTO t VALUES (1)").await;
        let sql = "SELECT n FROM t WHERE $1";
        let args = [Value::Bool(true)];
        let one = session.execute(sql, &args).await?;
        assert_eq!(one.scalar(), Some(&Value::Int(1)));
        for change in [
            "ALTER TABLE t ALTER n TYPE text",
            "DISCARD PLANS",
            "DEALLOCATE ALL",
        ] {
            run(&mut session, change).await;
            let one = session.execute(sql, &args).await?;
            assert_eq!(one.scalar(), Some(&"1".into()), "after {change}");
        }
        // Inside a transaction, the error aborts it. The statement is prepared again on its next
        // use.
        run(&mut session, "ALTER TABLE t ALTER n TYPE int USING n::int").await;
        run(&mut session, "BEGIN").await;
        let error = session
            .execute(sql, &args)
            .await
            .expect_err("the result type has changed");
        assert_eq!(&*error.code, "0A000");
        run(&mut session, "ROLLBACK").await;
        let one = session.execute(sql, &args).await?;
        assert_eq!(one.scalar(), Some(&Value::Int(1)));
        Ok(())
    })
}

fn dropped_future() -> TestResult {
    block_on(async {
        let mut holder = session().await;
        run(&mut holder, "SELECT pg_advisory_lock(1002)").await;
        let mut session = session().await;
        run(&mut session, "CREATE TEMP TABLE t (n int)").await;
        let statement = session.execute(
            "WITH w AS MATERIALIZED (SELECT pg_advisory_xact_lock(1002)) \
             INSERT INTO t SELECT 1 FROM w",
            &[],
        );
        assert!(statement.now_or_never().is_none(), "the lock is held");
        let waiting = "SELECT 1 FROM pg_locks WHERE NOT granted AND objid = 1002";
        wait_for_row(&mut holder, waiting).await;
        // The session stays busy until the statement ends, and the statement takes effect.
        let mut count = Box::pin(run(&mut session, "SELECT count(*) FROM t"));
        assert!(
            count.as_mut().now_or_never().is_none(),
            "the session is busy"
        );
        run(&mut holder, "SELECT pg_advisory_unlock(1002)").await;
        let result = count.await;
        assert_eq!(result.scalar(), Some(&Value::Int(1)));
        Ok(())
    })
}

/// A worker as users would write it, generic over `Host` and nothing else.
async fn claim_all<H: Host>(host: H) -> Result<Vec<i64>, DbError> {
    let mut session = host.connect().await?;
    let mut claimed = Vec::new();
    loop {
        session.execute("BEGIN", &[]).await?;
        let job = session
            .execute(
                "UPDATE claimable SET owner = $1 WHERE id = (SELECT id FROM claimable \
                 WHERE owner IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id",
                &[Value::text(host.process_name())],
            )
            .await?;
        session.execute("COMMIT", &[]).await?;
        match job.scalar().and_then(Value::as_int) {
            Some(id) => claimed.push(id),
            None => break,
        }
        host.sleep(Duration::from_micros(host.random() % 500)).await;
    }
    session.close().await?;
    Ok(claimed)
}

fn generic_workers() -> TestResult {
    block_on(async {
        let mut admin = session().await;
        run(
            &mut admin,
            "CREATE TABLE claimable (id int PRIMARY KEY, owner text)",
        )
        .await;
        run(
            &mut admin,
            "INSERT INTO claimable SELECT generate_series(1, 20)",
        )
        .await;
        let workers: Vec<_> = (0..4)
            .map(|i| {
                let host = LiveHost::new(format!("worker-{i}"), shared_server().target("postgres"));
                tokio::spawn(claim_all(host))
            })
            .collect();
        let mut all = Vec::new();
        for worker in workers {
            all.extend(worker.await??);
        }
        all.sort_unstable();
        assert_eq!(all, (1..=20).collect::<Vec<i64>>());
        run(&mut admin, "DROP TABLE claimable").await;
        Ok(())
    })
}

fn tasks_and_time() -> TestResult {
    block_on(async {
        let host = LiveHost::new("a", shared_server().target("postgres"));
        assert_eq!(host.spawn(async { 7 }).join().await, Some(7));
        let sleeper = host.clone();
        let task = host.spawn(async move { sleeper.sleep(Duration::from_secs(60)).await });
        task.abort();
        assert_eq!(task.join().await, None);
        let never = std::future::pending::<()>();
        assert!(host.timeout(Duration::from_millis(1), never).await.is_err());
        // 2020 to 2200, in microseconds.
        assert!((1_577_836_800_000_000..7_258_118_400_000_000).contains(&host.now_micros()));
        assert_ne!(host.random(), host.random());
        Ok(())
    })
}

fn dropped_sessions() -> TestResult {
    block_on(async {
        let observer = &mut session().await;
        let dropped = session().await;
        let sql = format!(
            "SELECT count(*) FROM pg_stat_activity WHERE pid = {}",
            dropped.backend()
        );
        assert_eq!(run(observer, &sql).await.scalar(), Some(&Value::Int(1)));
        drop(dropped);
        wait_for_row(observer, &format!("{sql} HAVING count(*) = 0")).await;
        Ok(())
    })
}
