//! The sessions of `SqlxHost`, and the connections that they return to the sqlx pool.

use std::time::Duration;

use futures_util::FutureExt;
use rowlock_claims::claim::{
    ClaimError, JobQueue, Lease, LeaseDelivery, LeaseOptions, Progress, Settlement, Shutdown,
    Table, WorkerOptions, advisory_round, row_lock_round,
};
use rowlock_claims::query::query;
use rowlock_claims::sqlx::{Driver, SqlxHost, SqlxSession, TransactionSession};
use rowlock_model::{Dialect, ErrorClass, Host, Session, Value};
use rowlock_testing::portable;

use super::Suite;
use super::database::{AMPLE_CONNECTIONS, Database, TestDriver, host_on};
use super::queue::{open_advisory, open_lease, open_row_lock};
use crate::live::{NO_TIMEOUT, TestResult};

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, portable_checks, [Postgres, MySql, Sqlite]);
    add!(suite, ack_in_a_transaction, [Postgres, MySql, Sqlite]);
    add!(suite, clean_connections_only, [Postgres, MySql]);
    add!(suite, cancellation, [Postgres, MySql, Sqlite]);
    add!(suite, lock_strategies, [Postgres, MySql]);
    add!(suite, batch_ack, [Postgres, MySql, Sqlite]);
    add!(suite, worker_loop, [Postgres, MySql]);
}

/// Creates the tables, and returns a pool of `size` connections with its host. If the pool has one
/// connection, its next user gets whatever the previous one returned.
///
/// Each test ends by closing the pool, which would hang if the library had kept a connection.
async fn prepare<DB: TestDriver>(db: &Database<DB>, size: u32) -> (sqlx::Pool<DB>, SqlxHost<DB>) {
    db.run(&portable::schema(db.dialect)).await;
    let pool = db.new_pool(size);
    let host = host_on(&pool).await;
    (pool, host)
}

async fn portable_checks<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let (pool, host) = prepare(&db, 1).await;
    portable::transactions(&mut host.connect().await?).await?;
    portable::typed_rows(host.claim_pool()).await?;
    pool.close().await;
    Ok(())
}

async fn ack_in_a_transaction<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let (pool, host) = prepare(&db, 1).await;
    // The task is spawned to show that the futures are `Send`.
    tokio::spawn(ack_in(host, pool.clone())).await??;
    pool.close().await;
    Ok(())
}

/// Runs a statement on the pool's connection, and returns its first value.
async fn scalar<DB: Driver>(host: &SqlxHost<DB>, sql: &str) -> Option<Value> {
    let mut session = host.connect().await.expect("a connection");
    let result = session.execute(sql, &[]).await.expect(sql);
    session.release();
    result.scalar().cloned()
}

const COUNT: &str = "SELECT count(*) FROM entry";
const NEW_JOB: &str = "INSERT INTO typed (id) VALUES ('00000000-0000-4000-8000-000000000001')";

async fn ack_in<DB: Driver>(host: SqlxHost<DB>, pool: sqlx::Pool<DB>) -> TestResult {
    scalar(&host, NEW_JOB).await;
    let table = Table::new("typed", "id").uuid_id().attempt("attempt");
    let table = table.locked_until("lease");
    let options = LeaseOptions::default();
    let queue = Lease::open(host.claim_pool(), host.dialect(), table, options)?;
    let stale = queue.claim(1).await?.remove(0);
    scalar(&host, "UPDATE typed SET lease = NULL").await;
    let current = queue.claim(1).await?.remove(0);

    for (mut delivery, is_current) in [(stale, false), (current, true)] {
        let mut tx = pool.begin().await?;
        let mut session = TransactionSession::new(&mut tx, host.dialect());
        session.execute("INSERT INTO entry VALUES (1)", &[]).await?;
        assert!(session.execute("COMMIT", &[]).await.is_err());
        match delivery.ack_in(&mut tx).await {
            Ok(()) => tx.commit().await?,
            Err(error) => {
                assert_eq!(error, ClaimError::LeaseLost);
                drop(tx);
            }
        }
        let jobs = scalar(&host, "SELECT count(*) FROM typed").await;
        assert_eq!(jobs, Some(Value::Int((!is_current).into())));
        let entries = scalar(&host, COUNT).await;
        assert_eq!(entries, Some(Value::Int(is_current.into())));
    }
    Ok(())
}

async fn batch_ack<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let (pool, host) = &prepare(&db, 1).await;
    for last_digit in ["1", "2", "3"] {
        scalar(host, &NEW_JOB.replace('1', last_digit)).await;
    }
    let table = Table::new("typed", "id").uuid_id().attempt("attempt");
    let table = table.locked_until("lease");
    let options = LeaseOptions::default();
    let queue = Lease::open(host.claim_pool(), host.dialect(), table, options)?;
    let mut deliveries = queue.claim(3).await?;
    let results = LeaseDelivery::ack_batch(&mut deliveries).await;
    assert_eq!(results, [Ok(()), Ok(()), Ok(())]);
    let jobs = scalar(host, "SELECT count(*) FROM typed").await;
    assert_eq!(jobs, Some(Value::Int(0)));
    pool.close().await;
    Ok(())
}

async fn clean_connections_only<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let (pool, host) = &prepare(&db, 1).await;
    let [id, set, lock, unlock] = match host.dialect() {
        Dialect::Postgres => [
            "SELECT pg_backend_pid()",
            "SELECT set_config('lock_timeout', '1s', false)",
            "SELECT pg_advisory_lock(7001)",
            "SELECT pg_advisory_unlock(7001)",
        ],
        _ => [
            "SELECT CONNECTION_ID()",
            "SET innodb_lock_wait_timeout = 1",
            "SELECT GET_LOCK('sqlx', 0)",
            "SELECT RELEASE_LOCK('sqlx') IS NOT NULL",
        ],
    };
    for (script, is_reused) in [
        ("BEGIN; INSERT INTO entry VALUES (1); COMMIT", true),
        ("INSERT INTO entry VALUES (1)", true),
        ("BEGIN; INSERT INTO entry VALUES (2)", false),
        ("BEGIN; INSERT INTO entry VALUES (1); COMMIT", false),
        (set, false),
        (lock, true),
    ] {
        let before = scalar(host, id).await;
        let mut session = host.connect().await?;
        session.batch_execute(script).await?;
        session.release();
        assert_eq!(scalar(host, id).await == before, is_reused, "{script}");
    }
    let (was_held,): (bool,) = query(unlock).fetch_one(&mut host.connect().await?).await?;
    assert!(!was_held);

    // The rival holds the lock until the test ends, so the abandoned statements cannot complete.
    let wait_for_lock = match host.dialect() {
        Dialect::Postgres => "SELECT pg_advisory_lock(7002)",
        _ => "SELECT GET_LOCK('sqlx rival', 86400)",
    };
    let mut holder = db.host.connect().await?;
    holder.execute(wait_for_lock, &[]).await?;
    for end in [drop, SqlxSession::release] {
        let before = scalar(host, id).await;
        let mut session = host.connect().await?;
        let blocked = session.execute(wait_for_lock, &[]);
        let abandoned = host.timeout(Duration::from_millis(20), blocked);
        assert!(abandoned.await.is_err());
        end(session);
        assert_ne!(scalar(host, id).await, before);
    }
    pool.close().await;
    Ok(())
}

async fn cancellation<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let (pool, host) = &prepare(&db, 1).await;
    // Statements whose futures are dropped still run, in order.
    let mut session = host.connect().await?;
    for sql in ["INSERT INTO entry VALUES (1)", "UPDATE entry SET id = 2"] {
        session.execute(sql, &[]).now_or_never();
    }
    let stored = session.execute("SELECT id FROM entry", &[]).await?;
    assert_eq!(stored.scalar(), Some(&Value::Int(2)));

    // An error that nobody saw still decides what `COMMIT` does on PostgreSQL.
    session.execute("BEGIN", &[]).await?;
    let duplicate = "INSERT INTO entry VALUES (2)";
    session.execute(duplicate, &[]).now_or_never();
    let tag = session.execute("COMMIT", &[]).await?.tag;
    assert_eq!(&*tag == "ROLLBACK", host.dialect() == Dialect::Postgres);
    let error = session.execute(duplicate, &[]).await.unwrap_err();
    assert_eq!(error.class, ErrorClass::Unique);
    session.close().await?;
    pool.close().await;
    Ok(())
}

async fn lock_strategies<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let (pool, host) = &prepare(&db, 1).await;
    let table = Table::new("typed", "id").uuid_id().attempt("attempt");
    let dialect = host.dialect();
    let by_row = open_row_lock(host, table.clone());
    let table = table.advisory_lock("sqlx-{id}");
    let by_key = open_advisory(host, table);
    scalar(host, NEW_JOB).await;
    for settled in [1, 0] {
        let round = row_lock_round(&by_row, 1, &Settlement::Ack).await?;
        assert_eq!(round.settled, settled);
    }
    scalar(host, NEW_JOB).await;
    for settled in [1, 0] {
        let round = advisory_round(&by_key, 1, &Settlement::Ack).await?;
        assert_eq!(round.settled, settled);
    }
    if dialect == Dialect::Postgres {
        let prepared = "SELECT count(*) FROM pg_prepared_statements WHERE statement ~ 'LOCKED'";
        assert_eq!(scalar(host, prepared).await, Some(Value::Int(1)));

        // Unlocking the job's key does not prove that its handler has left no other lock.
        scalar(host, NEW_JOB).await;
        let mut delivery = by_key.claim(1).await?.remove(0);
        let session = delivery.transaction(None).await?;
        session
            .execute("SELECT pg_advisory_lock(7003)", &[])
            .await?;
        delivery.settle(Settlement::Ack).await?;
        let was_held = scalar(host, "SELECT pg_advisory_unlock(7003)").await;
        assert_eq!(was_held, Some(Value::Bool(false)));
    }
    pool.close().await;
    Ok(())
}

/// Runs consecutive rounds of each strategy on a table whose IDs are UUIDs.
async fn worker_loop<DB: TestDriver>(db: Database<DB>) -> TestResult {
    // A worker keeps its connection only if the pool has another one.
    let (pool, host) = &prepare(&db, AMPLE_CONNECTIONS).await;
    let table = Table::new("typed", "id").uuid_id().attempt("attempt");
    let leased = table.clone().locked_until("lease");
    let keyed = table.clone().advisory_lock("loop-{id}");
    drain(open_row_lock(host, table)).await?;
    drain(open_lease(host, leased, LeaseOptions::default())).await?;
    drain(open_advisory(host, keyed)).await?;
    pool.close().await;
    Ok(())
}

async fn drain<DB: Driver>(queue: impl JobQueue<Host = SqlxHost<DB>>) -> TestResult {
    for (limit, batch_ack) in [(1, false), (2, false), (2, true)] {
        for last_digit in ["1", "2", "3", "4", "5"] {
            scalar(queue.host(), &NEW_JOB.replace('1', last_digit)).await;
        }
        let options = WorkerOptions {
            limit,
            batch_ack,
            poll_interval: NO_TIMEOUT,
        };
        let mut progress = Progress::default();
        queue
            .rounds(&Settlement::Ack, &options, &Shutdown::new(), &mut progress)
            .await?;
        assert_eq!((progress.stats.claimed, progress.stats.settled), (5, 5));
        let jobs = scalar(queue.host(), "SELECT count(*) FROM typed").await;
        assert_eq!(jobs, Some(Value::Int(0)));
    }
    Ok(())
}
