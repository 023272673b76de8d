//! The heartbeat renews leases while handlers hold locks and snapshots.
//!
//! These tests count renewals instead of measuring time. No rival claims the jobs, so a lease that
//! expires on a slow machine is still renewed.

use futures_util::future::join_all;
use rowlock_claims::claim::{
    ClaimStrategy, Clock, LeaseDelivery, LeaseOptions, Settlement, Table, TimestampType, TokenRule,
};
use rowlock_claims::sqlx::TransactionSession;
use rowlock_model::{Dialect, Session};
use sqlx::Sqlite;

use super::Suite;
use super::database::{Database, TestDriver, effect, host_on};
use super::queue::{Queue, Route, SHORT_LEASE, TestHandler, leases_of, open_lease};
use crate::live::{POLL_INTERVAL, TestResult};

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, locked_rows_delay_no_other, [Postgres, MySql]);
    add!(
        suite,
        any_column_keeps_its_token,
        [Postgres, MySql],
        Everywhere
    );
    add!(suite, ack_in_after_renewals, [Postgres, MySql], Everywhere);
    add!(
        suite,
        a_handler_spans_renewals,
        [Postgres, MySql],
        Everywhere
    );
    add!(suite, a_transaction_outlasts_its_lease, [Sqlite]);
}

/// Waits until the value of a query changes.
pub(super) async fn changed<DB: TestDriver>(db: &Database<DB>, sql: &str) {
    let before = db.value(sql).await;
    while db.value(sql).await == before {
        tokio::time::sleep(10 * POLL_INTERVAL).await;
    }
}

/// Waits until the lease of a job has been extended.
async fn renewed<DB: TestDriver>(db: &Database<DB>, id: i64) {
    changed(db, &format!("SELECT locked_until FROM job WHERE id = {id}")).await;
}

/// The rows of the first four jobs are locked in different ways.
async fn locked_rows_delay_no_other<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    db.run("CREATE TABLE receipt (job bigint, FOREIGN KEY (job) REFERENCES job (id))")
        .await;
    for (token, clock) in [
        (TokenRule::Fenced, Clock::Host),
        (TokenRule::Fenced, Clock::Database),
        (TokenRule::Expiry, Clock::Host),
    ] {
        db.reset(&[1, 2, 3, 4, 5]).await;
        let options = LeaseOptions {
            token,
            clock,
            ..leases_of(SHORT_LEASE)
        };
        let queue = open_lease(&db.host, db.table(ClaimStrategy::Lease), options);
        let mut deliveries = queue.claim(5).await?;
        let mut tx = db.pool.begin().await?;
        for sql in [
            "SELECT * FROM job WHERE id = 1 FOR UPDATE",
            "INSERT INTO receipt VALUES (2)",
            "DELETE FROM job WHERE id = 3",
        ] {
            DB::run_raw(&mut tx, sql).await?;
        }
        // With the expiry as its token, this would race with a renewal.
        if token == TokenRule::Fenced {
            let mut session = TransactionSession::new(&mut tx, db.dialect);
            deliveries[3].verify_in(&mut session).await?;
        }
        renewed(&db, 5).await;
        renewed(&db, 5).await;
        deliveries[4].ack().await?;
        tokio::join!(renewed(&db, 1), tx.rollback()).1?;
        for delivery in &mut deliveries[..4] {
            assert_eq!(delivery.ack().await, Ok(()), "{token:?}, {clock:?}");
        }
    }
    Ok(())
}

/// The expiry is a part of the token, so the holder must recognize it however the column rounds it.
async fn any_column_keeps_its_token<DB: TestDriver>(db: Database<DB>) -> TestResult {
    use TimestampType::{Microseconds, WithTimeZone, WithoutTimeZone};
    let columns: &[_] = match db.dialect {
        Dialect::Postgres => &[
            ("timestamptz(0)", WithTimeZone),
            ("timestamptz(3)", WithTimeZone),
            ("timestamp(1)", WithoutTimeZone),
            ("bigint", Microseconds),
        ],
        _ => &[
            ("datetime", WithoutTimeZone),
            ("datetime(3)", WithoutTimeZone),
            ("timestamp(1) NULL", WithoutTimeZone),
            ("bigint", Microseconds),
        ],
    };
    let clocks = [Clock::Host, Clock::Database];
    let cases = columns
        .iter()
        .flat_map(|column| clocks.map(|clock| (column, clock)));
    let cases = (1..)
        .zip(cases)
        .map(async |(number, (&(column, kind), clock))| {
            let name = format!("job_{number}");
            db.run(&format!(
            "CREATE TABLE {name} (id int PRIMARY KEY, attempt int DEFAULT 1, locked_until {column});
             INSERT INTO {name} (id) VALUES (1), (2), (3), (4), (5), (6)"
        ))
            .await;
            let table = Table::new(&*name, "id").attempt("attempt");
            let table = table.locked_until("locked_until").timestamp_type(kind);
            let options = LeaseOptions {
                clock,
                ..leases_of(2 * SHORT_LEASE)
            };
            let queue = open_lease(&host_on(&db.new_pool(2)).await, table, options);
            let mut deliveries = queue.claim(6).await?;
            let (fresh, renewed) = deliveries.split_at_mut(3);
            let mut results = vec![fresh[0].ack().await];
            results.extend(LeaseDelivery::ack_batch(&mut fresh[1..]).await);
            changed(
                &db,
                &format!("SELECT locked_until FROM {name} WHERE id = 6"),
            )
            .await;
            results.push(renewed[0].ack().await);
            results.extend(LeaseDelivery::ack_batch(&mut renewed[1..]).await);
            assert_eq!(results, vec![Ok(()); 6], "{column}, {clock:?}");
            Ok(())
        });
    join_all(cases).await.into_iter().collect()
}

/// Each transaction takes its snapshot at the server's default level before the renewals.
async fn ack_in_after_renewals<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    db.reset(&[1, 2, 3, 4]).await;
    let table = db.table(ClaimStrategy::Lease);
    let queue = open_lease(&db.host, table, leases_of(SHORT_LEASE));
    let mut open = Vec::new();
    for delivery in queue.claim(4).await? {
        let mut tx = db.pool.begin().await?;
        DB::run_raw(&mut tx, "SELECT * FROM job").await?;
        open.push((delivery, tx));
    }
    renewed(&db, 4).await;
    renewed(&db, 4).await;
    for (id, (mut delivery, mut tx)) in (1..).zip(open) {
        DB::run_raw(&mut tx, &effect(id)).await?;
        if id == 1 {
            delivery.ack_in(&mut tx).await?;
        } else {
            let session = &mut TransactionSession::new(&mut tx, db.dialect);
            match id {
                2 => delivery.settle_in(session, Settlement::DeadLetter).await?,
                3 => delivery.settle_in(session, Settlement::Retry).await?,
                _ => {
                    delivery.verify_in(session).await?;
                    session.execute("DELETE FROM job WHERE id = 4", &[]).await?;
                }
            }
        }
        tx.commit().await?;
        delivery.forget();
    }
    assert_eq!(db.effects().await, [1, 2, 3, 4]);
    assert_eq!(db.jobs().await, [3]);
    assert_eq!(db.dead_letters().await, [2]);
    Ok(())
}

async fn a_handler_spans_renewals<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for (route, has_default_level) in [(Route::Statement, false), (Route::Connection, true)] {
        db.reset(&[1]).await;
        let mut handler = TestHandler::new(&db, move |call| {
            Box::pin(async move {
                route.run(call.tx, "SELECT * FROM job").await?;
                renewed(call.db, call.id).await;
                route.run(call.tx, &effect(call.id)).await
            })
        });
        if has_default_level {
            handler.policy.isolation = None;
        }
        let table = db.table(ClaimStrategy::Lease);
        let queue = Queue::open_with(&db.host, table, SHORT_LEASE, None);
        queue.round(&handler, 1).await?;
        assert_eq!(handler.failures(), [""; 0], "{route:?}");
        assert_eq!(db.effects().await, [1], "{route:?}");
        assert_eq!(db.jobs().await, [0; 0], "{route:?}");
    }
    Ok(())
}

/// A write transaction on SQLite keeps the heartbeat from writing, but it also keeps rivals from
/// claiming. A deferred transaction would fail after any other write, such as a renewal.
async fn a_transaction_outlasts_its_lease(db: Database<Sqlite>) -> TestResult {
    db.create_tables().await;
    db.reset(&[1, 2]).await;
    let table = db.table(ClaimStrategy::Lease);
    let queue = open_lease(&db.host, table, leases_of(SHORT_LEASE));
    let mut delivery = queue.claim(1).await?.pop().ok_or("no job")?;
    let mut tx = db.pool.begin_with("BEGIN IMMEDIATE").await?;
    Sqlite::run_raw(&mut tx, "SELECT * FROM job").await?;
    tokio::time::sleep(SHORT_LEASE).await;
    delivery.ack_in(&mut tx).await?;
    tx.commit().await?;

    let handler = TestHandler::new(&db, |mut call| {
        Box::pin(async move {
            call.tx.execute("SELECT * FROM job", &[]).await?;
            tokio::time::sleep(2 * SHORT_LEASE).await;
            call.write(call.id).await
        })
    });
    Queue::Lease(queue).round(&handler, 1).await?;
    assert_eq!(db.effects().await, [2]);
    assert_eq!(db.jobs().await, [0; 0]);
    Ok(())
}
