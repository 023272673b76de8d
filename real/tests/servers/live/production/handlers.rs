//! The worker loop with a transactional handler: its commits, failures, backoff and dead letters.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, pending};
use rowlock_claims::claim::{
    ClaimError, ClaimStrategy, Handler, Job, JobError, Settlement, Shutdown, Table, WorkerOptions,
};
use rowlock_model::{Host, Isolation, Value};
use rowlock_real::server::PgBouncer;
use sqlx::{Pool, Postgres};
use tokio::sync::Notify;

use super::Suite;
use super::database::{Database, POSTGRES_SOCKET, TestDriver, effect, host_on, pool_options};
use super::queue::{Queue, Route, SHORT_LEASE, TestHandler, claiming};
use crate::live::{NO_TIMEOUT, TestResult, shared_server};

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, each_job_commits_once, [Postgres, MySql, Sqlite]);
    add!(suite, a_failure_stays_in_its_job, [Postgres, MySql, Sqlite]);
    add!(suite, a_plain_handler_panics, [Postgres, MySql, Sqlite]);
    add!(suite, a_shutdown_gives_up_no_job, [Postgres, MySql, Sqlite]);
    add!(suite, a_poison_job_spares_its_batch, [Postgres, MySql]);
    add!(suite, the_backoff_grows, [Postgres, MySql, Sqlite]);
    add!(
        suite,
        a_timeout_undoes_the_writes,
        [Postgres, MySql, Sqlite]
    );
    add!(suite, a_timeout_cancels_a_statement, [Postgres, MySql]);
    add!(suite, a_timeout_cancels_behind_a_pooler, [Postgres], Pooler);
    add!(suite, a_killed_handler_commits_nothing, [Postgres, MySql]);
    add!(suite, a_late_handler_commits_nothing, [Postgres, MySql]);
    add!(
        suite,
        a_dropped_worker_commits_nothing,
        [Postgres, MySql, Sqlite]
    );
    add!(suite, a_policy_needs_its_columns, [Postgres]);
}

/// Three workers compete for jobs, of which every third fails once after it has written.
async fn each_job_commits_once<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let ids = Vec::from_iter(1..=12);
    for &strategy in db.strategies() {
        for (limit, batch_ack, keeps_rows) in [(1, false, false), (4, true, true)] {
            let case = format!("{strategy:?}, a limit of {limit}");
            db.reset(&ids).await;
            let mut table = db.table(strategy);
            if keeps_rows {
                table = table.processed_at("done");
            }
            let handler = TestHandler::new(&db, |call| {
                Box::pin(async move {
                    let route = Route::ALL[call.number as usize % Route::ALL.len()];
                    route.run(call.tx, &effect(call.id)).await?;
                    if call.id % 3 == 0 && call.attempt == 1 {
                        return Err("the first attempt fails".into());
                    }
                    Ok(())
                })
            });
            let options = WorkerOptions {
                batch_ack,
                ..claiming(limit)
            };
            let workers = (0..3).map(async |_| {
                let host = host_on(&db.new_pool(limit + 1)).await;
                let queue = Queue::open(&host, table.clone());
                queue.work_until(&handler, options, db.drained()).await
            });
            for result in join_all(workers).await {
                result?;
            }
            assert_eq!(db.effects().await, ids, "{case}");
            assert_eq!(handler.calls(), 16, "{case}: {:?}", handler.failures());
        }
    }
    Ok(())
}

/// Panics without printing a message, which would look like the failure of the test.
fn panic_quietly() -> ! {
    std::panic::resume_unwind(Box::new("the handler has a bug"))
}

/// The jobs of one claim fail in different ways, on a pool with a single connection.
async fn a_failure_stays_in_its_job<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let pool = db.new_pool(1);
    let host = host_on(&pool).await;
    for &strategy in db.strategies() {
        for route in [Route::Statement, Route::Connection] {
            let case = format!("{strategy:?}, {route:?}");
            db.reset(&[1, 2, 3, 4, 5, 6, 7]).await;
            let mut handler = TestHandler::new(&db, move |call| {
                Box::pin(async move {
                    route.run(call.tx, &effect(call.id)).await?;
                    match call.id {
                        2 => Err("the mail server is down".into()),
                        3 => Err(JobError::permanent("the address is invalid")),
                        4 => panic_quietly(),
                        5 => route.run(call.tx, "SELECT * FROM missing").await,
                        6 if call.attempt < 3 => Err("not yet".into()),
                        _ => Ok(()),
                    }
                })
            });
            handler.policy.max_attempts = Some(3);
            let queue = Queue::open(&host, db.table(strategy));
            queue
                .work_until(&handler, claiming(7), db.drained())
                .await?;
            assert_eq!(db.effects().await, [1, 6, 7], "{case}");
            assert_eq!(db.dead_letters().await, [2, 3, 4, 5], "{case}");
            let failures = handler.failures();
            for (text, count) in [
                ("the mail server is down", 3),
                ("the address is invalid", 1),
                ("panicked", 3),
                ("missing", 3),
                ("not yet", 2),
            ] {
                let found = failures.iter().filter(|failure| failure.contains(text));
                assert_eq!(found.count(), count, "{case}: {text} in {failures:?}");
            }
        }
    }
    // This would hang if the library had kept the connection.
    pool.close().await;
    Ok(())
}

/// A `Handler` chooses every outcome itself, so its panic ends the worker. No job may be lost.
async fn a_plain_handler_panics<DB: TestDriver>(db: Database<DB>) -> TestResult {
    struct Panics;

    impl Handler for Panics {
        async fn handle(&self, _job: &Job) -> Settlement {
            panic_quietly()
        }
    }

    db.create_tables().await;
    for &strategy in db.strategies() {
        db.reset(&[1, 2]).await;
        let queue = Queue::open(&db.host, db.table(strategy));
        let worker = AssertUnwindSafe(queue.work_until(&Panics, claiming(2), pending()));
        assert!(worker.catch_unwind().await.is_err(), "{strategy:?}");
        queue
            .work_until(&TestHandler::writing_ids(&db), claiming(2), db.drained())
            .await?;
        assert_eq!(db.effects().await, [1, 2], "{strategy:?}");
    }
    Ok(())
}

/// A worker is shut down after the first job of its claim. The others have never been attempted.
async fn a_shutdown_gives_up_no_job<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for &strategy in db.strategies() {
        db.reset(&[1, 2, 3]).await;
        let shutdown = Arc::new(Shutdown::new());
        let signal = Arc::clone(&shutdown);
        let mut handler = TestHandler::new(&db, move |mut call| {
            signal.request();
            Box::pin(async move { call.write(call.id).await })
        });
        handler.policy.max_attempts = Some(1);
        let queue = Queue::open(&db.host, db.table(strategy));
        queue.worker(&handler, &claiming(3), &shutdown).await?;
        assert_eq!(db.jobs().await, [2, 3], "{strategy:?}");
        queue
            .work_until(&handler, claiming(3), db.drained())
            .await?;
        assert_eq!(db.dead_letters().await, [0; 0], "{strategy:?}");
        assert_eq!(db.effects().await, [1, 2, 3], "{strategy:?}");
    }
    Ok(())
}

/// The first job of each claim loses its connection, as it would if it crashed the worker.
async fn a_poison_job_spares_its_batch<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for &strategy in db.strategies() {
        db.reset(&[1, 2, 3]).await;
        let mut handler = TestHandler::new(&db, |mut call| {
            Box::pin(async move {
                if call.id == 1 {
                    call.db.kill(call.tx).await;
                }
                call.write(call.id).await
            })
        });
        handler.policy.max_attempts = Some(3);
        let queue = Queue::open(&db.host, db.table(strategy));
        queue
            .work_until(&handler, claiming(3), db.drained())
            .await?;
        assert_eq!(db.dead_letters().await, [1], "{strategy:?}");
        assert_eq!(db.effects().await, [2, 3], "{strategy:?}");
    }
    Ok(())
}

async fn the_backoff_grows<DB: TestDriver>(db: Database<DB>) -> TestResult {
    const HOUR: Duration = Duration::from_hours(1);
    db.create_tables().await;
    for &strategy in db.strategies() {
        db.reset(&[1]).await;
        let mut handler = TestHandler::new(&db, |_| async { Err("it fails".into()) }.boxed());
        handler.policy.initial_backoff = HOUR;
        handler.policy.max_backoff = 5 * HOUR;
        handler.policy.max_attempts = Some(6);
        let queue = Queue::open(&db.host, db.table(strategy));
        for hours in [1, 2, 4, 5, 5] {
            let before = db.host.now_micros();
            assert_eq!(queue.round(&handler, 1).await?.claimed, 1, "{strategy:?}");
            let after = db.host.now_micros();
            let (Value::Int(due) | Value::Timestamp(due) | Value::TimestampTz(due)) =
                db.value("SELECT due FROM job").await
            else {
                return Err("the job has no due time".into());
            };
            // The delay is random, within the upper half of the backoff.
            let longest = i64::try_from((hours * HOUR).as_micros())?;
            let expected = before + longest / 2..=after + longest;
            assert!(expected.contains(&due), "{strategy:?}: {due}, {expected:?}");
            assert_eq!(queue.round(&handler, 1).await?.claimed, 0, "{strategy:?}");
            db.run("UPDATE job SET due = NULL").await;
        }
        queue.round(&handler, 1).await?;
        assert_eq!(db.dead_letters().await, [1], "{strategy:?}");
        assert_eq!(db.jobs().await, [0; 0], "{strategy:?}");
    }
    Ok(())
}

async fn a_timeout_undoes_the_writes<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for &strategy in db.strategies() {
        for route in [Route::Statement, Route::Connection] {
            db.reset(&[1]).await;
            let mut handler = TestHandler::new(&db, move |call| {
                Box::pin(async move {
                    route.run(call.tx, &effect(1)).await?;
                    pending().await
                })
            });
            handler.policy.timeout = Some(Duration::from_millis(100));
            handler.policy.max_attempts = Some(1);
            let queue = Queue::open(&db.host, db.table(strategy));
            queue
                .work_until(&handler, claiming(1), db.drained())
                .await?;
            assert_eq!(db.dead_letters().await, [1], "{strategy:?}, {route:?}");
            assert_eq!(db.effects().await, [0; 0], "{strategy:?}, {route:?}");
        }
    }
    Ok(())
}

async fn a_timeout_cancels_a_statement<DB: TestDriver>(shared: Database<DB>) -> TestResult {
    let routes = [Route::Statement, Route::Connection];
    let strategies = shared.strategies().iter();
    let cases = strategies.flat_map(|&strategy| routes.map(|route| (strategy, route)));
    let cases = cases.map(async |(strategy, route)| {
        let db = Database::<DB>::create(shared.dialect).await;
        check_cancellation(&db, &db.new_pool(1), strategy, route).await
    });
    join_all(cases).await.into_iter().collect()
}

async fn a_timeout_cancels_behind_a_pooler(db: Database<Postgres>) -> TestResult {
    let pooler = PgBouncer::start_with(shared_server(), 2, "", "max_prepared_statements = 0\n")?;
    let options = Postgres::options(&pooler.directory().join(POSTGRES_SOCKET), &db.name);
    let pool = pool_options(1).connect_lazy_with(options.statement_cache_capacity(0));
    check_cancellation(&db, &pool, ClaimStrategy::RowLock, Route::Connection).await
}

/// A statement of the first job waits for a lock that is never released. That job must get its backoff,
/// and leave nothing behind on the server. The worker's `pool` has no connection to spare.
async fn check_cancellation<DB: TestDriver>(
    db: &Database<DB>,
    pool: &Pool<DB>,
    strategy: ClaimStrategy,
    route: Route,
) -> TestResult {
    let case = format!("{strategy:?}, {route:?}");
    db.create_tables().await;
    db.reset(&[1, 2]).await;
    let mut rival = db.pool.begin().await?;
    DB::run_raw(&mut rival, "UPDATE account SET balance = 1 WHERE id = 2").await?;
    let mut handler = TestHandler::new(db, move |mut call| {
        Box::pin(async move {
            call.write(call.id).await?;
            if call.id == 1 {
                route
                    .run(call.tx, "UPDATE account SET balance = 2 WHERE id = 1")
                    .await?;
                route
                    .run(call.tx, "UPDATE account SET balance = 2 WHERE id = 2")
                    .await?;
            }
            Ok(())
        })
    });
    handler.policy.timeout = Some(Duration::from_secs(2));
    handler.policy.initial_backoff = Duration::from_hours(1);
    if route == Route::Statement {
        handler.policy.isolation = Some(Isolation::RepeatableRead);
    }
    let queue = Queue::open(&host_on(pool).await, db.table(strategy));
    assert_eq!(queue.round(&handler, 1).await?.claimed, 1, "{case}");
    let delayed = db.ints("SELECT id, attempt FROM job WHERE due IS NOT NULL FOR UPDATE NOWAIT");
    assert_eq!(delayed.await, [1, 2], "{case}");
    let balance = db.ints("SELECT balance FROM account WHERE id = 1 FOR UPDATE NOWAIT");
    assert_eq!(balance.await, [0], "{case}");
    handler.policy.timeout = Some(NO_TIMEOUT);
    queue.round(&handler, 1).await?;
    assert_eq!(db.effects().await, [2], "{case}");
    Ok(())
}

/// The handler ignores the loss of its connection, which must not be replaced behind its back.
async fn a_killed_handler_commits_nothing<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for &strategy in db.strategies() {
        for route in [None, Some(Route::Statement), Some(Route::Connection)] {
            db.reset(&[1]).await;
            let handler = TestHandler::new(&db, move |mut call| {
                Box::pin(async move {
                    call.write(call.number).await?;
                    if call.number == 1 {
                        call.db.kill(call.tx).await;
                        for route in [route; 2].into_iter().flatten() {
                            let _ = route.run(call.tx, &effect(-1)).await;
                        }
                    }
                    Ok(())
                })
            });
            let queue = Queue::open_with(&db.host, db.table(strategy), SHORT_LEASE, None);
            queue
                .work_until(&handler, claiming(1), db.drained())
                .await?;
            assert_eq!(db.effects().await, [2], "{strategy:?}, {route:?}");
        }
    }
    Ok(())
}

/// Another worker takes the job over and finishes it while the first handler is running.
async fn a_late_handler_commits_nothing<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for outcome in [Ok(()), Err("it fails")] {
        db.reset(&[1]).await;
        let has_written = Arc::new(Notify::new());
        let signal = Arc::clone(&has_written);
        let mut late = TestHandler::new(&db, move |mut call| {
            let signal = Arc::clone(&signal);
            Box::pin(async move {
                call.write(-1).await?;
                signal.notify_one();
                let finished = "SELECT 1 FROM job WHERE done IS NOT NULL";
                call.db.wait_for_row(finished).await;
                Ok(outcome?)
            })
        });
        late.policy.max_attempts = Some(1);
        let table = db.table(ClaimStrategy::Lease).processed_at("done");
        let first = Queue::open(&db.host, table.clone());
        let second = Queue::open(&db.host, table);
        let take_over = async {
            has_written.notified().await;
            db.run("UPDATE job SET locked_until = NULL").await;
            second.round(&TestHandler::writing_ids(&db), 1).await
        };
        let (stats, _) = tokio::try_join!(first.round(&late, 1), take_over)?;
        assert_eq!((stats.settled, stats.redelivered), (0, 1), "{outcome:?}");
        assert_eq!(db.effects().await, [1], "{outcome:?}");
        assert_eq!(db.dead_letters().await, [0; 0], "{outcome:?}");
    }
    Ok(())
}

/// The pool has one connection, so the next worker would inherit a transaction that was left open.
async fn a_dropped_worker_commits_nothing<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let host = host_on(&db.new_pool(1)).await;
    for &strategy in db.strategies() {
        for route in [Route::Statement, Route::Connection] {
            db.reset(&[1, 2]).await;
            let has_written = Arc::new(Notify::new());
            let signal = Arc::clone(&has_written);
            let stuck = TestHandler::new(&db, move |call| {
                let signal = Arc::clone(&signal);
                Box::pin(async move {
                    route.run(call.tx, &effect(-1)).await?;
                    signal.notify_one();
                    pending().await
                })
            });
            let queue = Queue::open(&host, db.table(strategy));
            let options = claiming(2);
            let shutdown = Shutdown::new();
            tokio::select! {
                result = queue.worker(&stuck, &options, &shutdown) => {
                    return Err(format!("the worker has ended with {result:?}").into());
                }
                () = has_written.notified() => {}
            }
            let handler = TestHandler::writing_ids(&db);
            queue.work_until(&handler, options, db.drained()).await?;
            assert_eq!(db.effects().await, [1, 2], "{strategy:?}, {route:?}");
        }
    }
    Ok(())
}

/// A worker must refuse a policy that it could not apply before it runs the first handler.
async fn a_policy_needs_its_columns<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    db.reset(&[1]).await;
    let bare = || Table::new("job", "id");
    for table in [
        bare().attempt("attempt").retry_after("due"),
        bare().attempt("attempt").dead_letter_table("dead_job"),
        bare().retry_after("due").dead_letter_table("dead_job"),
    ] {
        let mut handler = TestHandler::writing_ids(&db);
        handler.policy = Default::default();
        let queue = Queue::open(&db.host, table);
        let result = queue.work_until(&handler, claiming(1), db.drained()).await;
        let is_refused = matches!(result, Err(ClaimError::Declaration(_)));
        assert!(is_refused, "{result:?}");
        assert_eq!(handler.calls(), 0);
    }
    Ok(())
}
