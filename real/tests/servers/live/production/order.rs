//! The order in which jobs are claimed, which must be the same on every server.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use rowlock_claims::claim::{ClaimStrategy, Settlement, Table};
use rowlock_model::Dialect;
use tokio::sync::Notify;

use super::Suite;
use super::database::{Database, TestDriver};
use super::queue::{Queue, TestHandler, claiming};
use crate::live::{NO_TIMEOUT, TestResult};

pub(super) fn add_tests(suite: &mut Suite) {
    add!(
        suite,
        a_due_retry_precedes_new_jobs,
        [Postgres, MySql, Sqlite]
    );
    add!(
        suite,
        a_priority_precedes_a_due_time,
        [Postgres, MySql, Sqlite]
    );
    add!(suite, a_delayed_job_stays_first, [Postgres, MySql, Sqlite]);
    add!(
        suite,
        fifo_workers_keep_the_order,
        [Postgres, MySql, Sqlite]
    );
    add!(
        suite,
        fifo_groups_are_independent,
        [Postgres, MySql, Sqlite]
    );
}

/// A time that has passed, in a form that a column of every server accepts.
fn past<DB: TestDriver>(db: &Database<DB>, year: u32) -> String {
    match db.dialect {
        Dialect::Sqlite => year.to_string(),
        _ => format!("'{year}-01-01 00:00:00'"),
    }
}

fn fifo_table<DB: TestDriver>(db: &Database<DB>, strategy: ClaimStrategy) -> Table {
    match strategy {
        ClaimStrategy::Advisory => db.table(strategy).advisory_lock("line").fifo(),
        _ => db.table(strategy).fifo(),
    }
}

/// Returns a handler whose effects, in ascending order, end with the IDs in the order of its calls.
fn numbering<DB: TestDriver>(db: &Database<DB>) -> TestHandler<DB> {
    TestHandler::new(db, |mut call| {
        Box::pin(async move { call.write(call.number * 10 + call.id).await })
    })
}

/// Otherwise a steady stream of jobs without a due time would starve the retries.
async fn a_due_retry_precedes_new_jobs<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for &strategy in db.strategies() {
        for limit in [1, 4] {
            db.reset(&[1, 2, 3, 4]).await;
            for (id, year) in [(2, 2002), (4, 2001)] {
                let due = past(&db, year);
                db.run(&format!("UPDATE job SET due = {due} WHERE id = {id}"))
                    .await;
            }
            let queue = Queue::open(&db.host, db.table(strategy));
            queue
                .work_until(&numbering(&db), claiming(limit), db.drained())
                .await?;
            let case = format!("{strategy:?}, a limit of {limit}");
            assert_eq!(db.effects().await, [14, 22, 31, 43], "{case}");
        }
    }
    Ok(())
}

async fn a_priority_precedes_a_due_time<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    db.run("ALTER TABLE job ADD priority int").await;
    let due = past(&db, 2001);
    for &strategy in db.strategies() {
        for limit in [1, 4] {
            db.reset(&[]).await;
            db.run(&format!(
                "INSERT INTO job (id, priority, due) \
                 VALUES (1, 2, NULL), (2, 2, {due}), (3, 1, NULL), (4, 1, {due})"
            ))
            .await;
            let queue = Queue::open(&db.host, db.table(strategy).priority("priority"));
            queue
                .work_until(&numbering(&db), claiming(limit), db.drained())
                .await?;
            let case = format!("{strategy:?}, a limit of {limit}");
            assert_eq!(db.effects().await, [14, 23, 32, 41], "{case}");
        }
    }
    Ok(())
}

async fn a_delayed_job_stays_first<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for &strategy in db.strategies() {
        // A producer may leave the due time null, or may set it to the time of the insertion.
        for due in ["NULL".to_owned(), past(&db, 2001)] {
            let case = format!("{strategy:?}, due at {due}");
            db.reset(&[1, 2, 3]).await;
            db.run(&format!("UPDATE job SET due = {due}")).await;
            let queue = Queue::open(&db.host, fifo_table(&db, strategy));
            let delay = Settlement::RetryAfter(NO_TIMEOUT);
            assert_eq!(queue.round(&delay, 3).await?.claimed, 1, "{case}");
            assert_eq!(queue.round(&delay, 3).await?.claimed, 0, "{case}");
            let later = past(&db, 2002);
            db.run(&format!("UPDATE job SET due = {later} WHERE id = 1"))
                .await;
            queue
                .work_until(&numbering(&db), claiming(3), db.drained())
                .await?;
            assert_eq!(db.effects().await, [11, 22, 33], "{case}");
        }
    }
    Ok(())
}

/// Three workers share a queue in which every other job fails once and is delayed.
async fn fifo_workers_keep_the_order<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for &strategy in db.strategies() {
        db.reset(&[1, 2, 3, 4, 5]).await;
        let calls = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&calls);
        let mut handler = TestHandler::new(&db, move |mut call| {
            log.lock().expect("no panic holds it").push(call.id);
            Box::pin(async move {
                call.write(call.id).await?;
                if call.id % 2 == 1 && call.attempt == 1 {
                    return Err("the first attempt fails".into());
                }
                Ok(())
            })
        });
        handler.policy.initial_backoff = Duration::from_millis(20);
        let workers = (0..3).map(async |_| {
            let queue = Queue::open(&db.host, fifo_table(&db, strategy));
            queue.work_until(&handler, claiming(3), db.drained()).await
        });
        for result in join_all(workers).await {
            result?;
        }
        let calls = calls.lock().expect("no panic holds it");
        assert_eq!(*calls, [1, 1, 2, 3, 3, 4, 5, 5], "{strategy:?}");
    }
    Ok(())
}

/// While a job is in progress, a job that is inserted ahead of it waits, but another group does not.
async fn fifo_groups_are_independent<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for &strategy in db.strategies() {
        db.reset(&[]).await;
        db.run("INSERT INTO job (id, kind) VALUES (2, 'mail'), (3, 'sms')")
            .await;
        let mut table = fifo_table(&db, strategy).group("kind");
        if strategy == ClaimStrategy::Advisory {
            table = table.advisory_lock("line-{kind}");
        }
        let open = |group| Queue::open_with(&db.host, table.clone(), NO_TIMEOUT, Some(group));
        let has_started = Arc::new(Notify::new());
        let signal = Arc::clone(&has_started);
        let slow = TestHandler::new(&db, move |call| {
            signal.notify_one();
            Box::pin(async move {
                call.db.wait_for_row("SELECT 1 FROM effect").await;
                Ok(())
            })
        });
        let meanwhile = async {
            has_started.notified().await;
            db.run("INSERT INTO job (id, kind) VALUES (1, 'mail')")
                .await;
            let handler = TestHandler::writing_ids(&db);
            open("mail").round(&handler, 2).await?;
            open("sms").round(&handler, 2).await
        };
        let mail = open("mail");
        tokio::try_join!(mail.round(&slow, 2), meanwhile)?;
        assert_eq!(db.effects().await, [3], "{strategy:?}");
        assert_eq!(db.jobs().await, [1], "{strategy:?}");
    }
    Ok(())
}
