//! The server rolls a transaction back while a handler is using it. The library must not report
//! success for that work, and must not let the rest of it commit.

use rowlock_claims::claim::{ClaimError, ClaimStrategy, JobTransaction, Settlement};
use rowlock_claims::sqlx::{SqlxHost, TransactionSession};
use rowlock_model::{Dialect, Host, Session};
use rowlock_real::server::MySqlServer;
use rowlock_real::{LiveHost, Sandbox};
use sqlx::{Connection, MySql};

use super::Suite;
use super::database::{Database, TestDriver, effect, flavor, host_on};
use super::queue::{
    Queue, Route, TestHandler, claiming, leases_of, open_advisory, open_lease, open_row_lock,
};
use crate::live::{NO_TIMEOUT, TestResult, run};

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, a_row_lock_batch_stores_nothing, [Postgres, MySql]);
    add!(suite, an_advisory_ack_fails, [Postgres, MySql, Sqlite]);
    add!(suite, a_worker_repeats_the_job, [Postgres, MySql, Sqlite]);
    add!(suite, ack_in_fails, [Postgres, MySql, Sqlite]);
    add!(suite, a_handler_survives_a_duplicate, [MySql, Sqlite]);
    add!(
        suite,
        a_savepoint_undoes_an_error,
        [Postgres, MySql, Sqlite]
    );
    add!(
        suite,
        a_savepoint_around_the_connection,
        [Postgres, MySql, Sqlite]
    );
    add!(suite, a_commit_fails_on_a_constraint, [Postgres, Sqlite]);
    add!(suite, a_handler_cannot_commit, [Postgres, MySql, Sqlite]);
    add!(suite, a_snapshot_conflict, [MySql], Everywhere);
    add!(suite, a_lock_timeout_that_rolls_back, [MySql], Long);
}

const CREDIT_FIRST: &str = "UPDATE account SET balance = balance + 1 WHERE id = 1";
const CREDIT_SECOND: &str = "UPDATE account SET balance = balance + 1 WHERE id = 2";
const DUPLICATE: &str = "INSERT INTO account VALUES (1, 0)";

/// Creates the tables, and makes PostgreSQL look for a deadlock as soon as a session waits.
pub(super) async fn prepare<DB: TestDriver>(db: &Database<DB>) {
    db.create_tables().await;
    if db.dialect == Dialect::Postgres {
        let name = &db.name;
        db.run(&format!("ALTER DATABASE {name} SET deadlock_timeout = 1"))
            .await;
    }
}

/// Returns a statement at which the server will abort the transaction that has run [`CREDIT_FIRST`].
/// That transaction is the victim of a deadlock, except on SQLite, which has none.
pub(super) async fn fatal_statement<DB: TestDriver>(db: &Database<DB>) -> &'static str {
    // PostgreSQL aborts the session that finds the deadlock, and InnoDB the smaller transaction.
    let advantage = match db.dialect {
        Dialect::Postgres => "SET LOCAL deadlock_timeout = '1h'".to_owned(),
        Dialect::MySql | Dialect::MariaDb => effect(0) + &", (0)".repeat(100),
        Dialect::Sqlite => return "INSERT OR ROLLBACK INTO account VALUES (1, 0)",
    };
    let host = host_on(&db.new_pool(1)).await;
    let mut rival = host.connect().await.expect("a connection");
    let first = format!("BEGIN; {advantage}; {CREDIT_SECOND}");
    assert_eq!(
        rival.batch_execute(&first).await.expect("a reply").error,
        None
    );
    tokio::spawn(async move {
        let second = format!("{CREDIT_FIRST}; ROLLBACK");
        rival.batch_execute(&second).await
    });
    if db.dialect == Dialect::Postgres {
        let blocked = "SELECT 1 FROM pg_stat_activity \
                       WHERE datname = current_database() AND wait_event_type = 'Lock'";
        db.wait_for_row(blocked).await;
    }
    CREDIT_SECOND
}

/// Writes, ignores an error that aborts the transaction, and tries to write again.
async fn ignore_a_rollback<DB: TestDriver>(
    db: &Database<DB>,
    tx: &mut JobTransaction<SqlxHost<DB>>,
    route: Route,
) {
    route.run(tx, CREDIT_FIRST).await.expect("the first write");
    let fatal = fatal_statement(db).await;
    route.run(tx, fatal).await.expect_err(fatal);
    let _ = route.run(tx, &effect(-1)).await;
}

/// Checks that the jobs are unfinished, and that none of their writes is stored.
async fn assert_untouched<DB: TestDriver>(db: &Database<DB>, jobs: &[i64], case: &str) {
    assert_eq!(db.jobs().await, jobs, "{case}");
    assert_eq!(db.effects().await, [0; 0], "{case}");
    assert_eq!(db.balances().await, [0, 0], "{case}");
}

async fn a_row_lock_batch_stores_nothing<DB: TestDriver>(db: Database<DB>) -> TestResult {
    prepare(&db).await;
    let queue = open_row_lock(&db.host, db.table(ClaimStrategy::RowLock));
    for route in Route::ALL {
        for ending in ["retry", "ack_batch", "commit"] {
            let case = format!("{route:?}, {ending}");
            db.reset(&[1, 2, 3]).await;
            let mut batch = queue.claim(3).await?.ok_or("no job")?;
            let tx = batch.session().ok_or("no transaction")?;
            route.run(tx, &effect(1)).await?;
            batch.settle(0, Settlement::Ack).await?;
            ignore_a_rollback(&db, batch.session().ok_or("no transaction")?, route).await;
            let settled = match ending {
                "retry" => Some(batch.settle(1, Settlement::Retry).await),
                "ack_batch" => Some(batch.ack_batch(&[1, 2]).await),
                _ => None,
            };
            if let Some(settled) = settled {
                assert_eq!(settled, Err(ClaimError::RolledBack), "{case}");
            }
            assert_eq!(batch.commit().await, Err(ClaimError::RolledBack), "{case}");
            assert_untouched(&db, &[1, 2, 3], &case).await;
        }
    }
    Ok(())
}

async fn an_advisory_ack_fails<DB: TestDriver>(db: Database<DB>) -> TestResult {
    prepare(&db).await;
    let queue = open_advisory(&db.host, db.table(ClaimStrategy::Advisory));
    for (id, route) in (1..).zip(Route::ALL) {
        db.reset(&[id]).await;
        let mut delivery = queue.claim(1).await?.pop().ok_or("no job")?;
        ignore_a_rollback(&db, delivery.transaction(None).await?, route).await;
        let acknowledged = delivery.settle(Settlement::Ack).await;
        assert_eq!(acknowledged, Err(ClaimError::RolledBack), "{route:?}");
        assert_untouched(&db, &[id], &format!("{route:?}")).await;
    }
    Ok(())
}

async fn a_worker_repeats_the_job<DB: TestDriver>(db: Database<DB>) -> TestResult {
    prepare(&db).await;
    for &strategy in db.strategies() {
        for route in Route::ALL {
            let case = format!("{strategy:?}, {route:?}");
            db.reset(&[1, 2, 3]).await;
            let handler = TestHandler::new(&db, move |mut call| {
                Box::pin(async move {
                    call.write(call.id * 10 + call.attempt).await?;
                    if call.number == 2 {
                        ignore_a_rollback(call.db, call.tx, route).await;
                    }
                    Ok(())
                })
            });
            let queue = Queue::open(&db.host, db.table(strategy));
            queue
                .work_until(&handler, claiming(3), db.drained())
                .await?;
            assert_eq!(db.effects().await, [11, 22, 31], "{case}");
            assert_eq!(db.balances().await, [0, 0], "{case}");
            assert_eq!(handler.failures().len(), 1, "{case}");
        }
    }
    Ok(())
}

/// The library has seen none of the statements in the caller's own transaction.
async fn ack_in_fails<DB: TestDriver>(db: Database<DB>) -> TestResult {
    prepare(&db).await;
    let table = db.table(ClaimStrategy::Lease);
    let queue = open_lease(&db.host, table, leases_of(NO_TIMEOUT));
    for (id, method) in (1..).zip(["ack_in", "settle_in", "verify_in"]) {
        db.reset(&[id]).await;
        let mut delivery = queue.claim(1).await?.pop().ok_or("no job")?;
        // On SQLite, sqlx cannot reuse a connection whose transaction has ended behind its back.
        let mut tx = db.new_pool(1).begin().await?;
        DB::run_raw(&mut tx, CREDIT_FIRST).await?;
        let fatal = fatal_statement(&db).await;
        DB::run_raw(&mut tx, fatal).await.expect_err(fatal);
        let result = if method == "ack_in" {
            delivery.ack_in(&mut tx).await
        } else {
            let session = &mut TransactionSession::new(&mut tx, db.dialect);
            match method {
                "settle_in" => delivery.settle_in(session, Settlement::DeadLetter).await,
                _ => delivery.verify_in(session).await,
            }
        };
        assert_eq!(result, Err(ClaimError::RolledBack), "{method}");
        drop(tx);
        assert_untouched(&db, &[id], method).await;
        assert_eq!(db.dead_letters().await, [0; 0], "{method}");
        // The job is still held.
        delivery.ack().await?;
    }
    Ok(())
}

/// Runs `handler` on the job 1 with each strategy, and checks the effects and the number of failures.
async fn check_each_strategy<DB: TestDriver>(
    db: &Database<DB>,
    handler: impl Fn() -> TestHandler<DB>,
    effects: &[i64],
    failures: usize,
) -> TestResult {
    for &strategy in db.strategies() {
        db.reset(&[1]).await;
        let handler = handler();
        let queue = Queue::open(&db.host, db.table(strategy));
        queue
            .work_until(&handler, claiming(1), db.drained())
            .await?;
        let reported = handler.failures();
        assert_eq!(db.effects().await, effects, "{strategy:?}: {reported:?}");
        assert_eq!(reported.len(), failures, "{strategy:?}: {reported:?}");
    }
    Ok(())
}

/// Outside PostgreSQL, a duplicate key undoes only its statement.
async fn a_handler_survives_a_duplicate<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for route in Route::ALL {
        let handler = || {
            TestHandler::new(&db, move |call| {
                Box::pin(async move {
                    route.run(call.tx, &effect(1)).await?;
                    route.run(call.tx, DUPLICATE).await.expect_err(DUPLICATE);
                    route.run(call.tx, &effect(2)).await
                })
            })
        };
        check_each_strategy(&db, handler, &[1, 2], 0).await?;
    }
    Ok(())
}

/// On the lent connection, sqlx's `begin` must set a savepoint instead of starting a transaction.
async fn a_savepoint_undoes_an_error<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let handler = || {
        TestHandler::new(&db, |mut call| {
            Box::pin(async move {
                let base = call.attempt * 10;
                call.write(base + 1).await?;
                call.tx.execute("SAVEPOINT mine", &[]).await?;
                call.write(-1).await?;
                call.tx.execute(DUPLICATE, &[]).await.expect_err(DUPLICATE);
                call.tx.execute("ROLLBACK TO SAVEPOINT mine", &[]).await?;

                let mut kept = call.tx.connection().await?.begin().await?;
                DB::run_raw(&mut kept, &effect(base + 2)).await?;
                kept.commit().await?;
                let mut undone = call.tx.connection().await?.begin().await?;
                DB::run_raw(&mut undone, &effect(-2)).await?;
                let duplicate = DB::run_raw(&mut undone, DUPLICATE).await;
                duplicate.expect_err(DUPLICATE);
                drop(undone);

                call.write(base + 3).await?;
                match call.attempt {
                    1 => Err("the first attempt fails".into()),
                    _ => Ok(()),
                }
            })
        })
    };
    check_each_strategy(&db, handler, &[21, 22, 23], 1).await
}

/// The handler first asks for the connection while a savepoint of its own is set.
async fn a_savepoint_around_the_connection<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for (end, effects) in [("RELEASE", &[1, 2][..]), ("ROLLBACK TO", &[1])] {
        let handler = || {
            TestHandler::new(&db, move |mut call| {
                Box::pin(async move {
                    call.write(1).await?;
                    call.tx.execute("SAVEPOINT mine", &[]).await?;
                    Route::Connection.run(call.tx, &effect(2)).await?;
                    let end = format!("{end} SAVEPOINT mine");
                    Route::Statement.run(call.tx, &end).await
                })
            })
        };
        check_each_strategy(&db, handler, effects, 0).await?;
    }
    Ok(())
}

async fn a_commit_fails_on_a_constraint<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    db.run("CREATE TABLE entry (account int REFERENCES account DEFERRABLE INITIALLY DEFERRED)")
        .await;
    for route in [Route::Statement, Route::Connection] {
        let handler = || {
            TestHandler::new(&db, move |mut call| {
                Box::pin(async move {
                    call.write(call.attempt).await?;
                    // Only the accounts 1 and 2 exist.
                    let entry = format!("INSERT INTO entry VALUES ({})", 5 - call.attempt);
                    route.run(call.tx, &entry).await
                })
            })
        };
        check_each_strategy(&db, handler, &[3], 2).await?;
    }
    Ok(())
}

async fn a_handler_cannot_commit<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let mut statements = vec!["COMMIT", "BEGIN", "SELECT 1; COMMIT"];
    if db.is_mysql() {
        statements.push("TRUNCATE dead_job");
    }
    for sql in statements {
        let handler = || {
            TestHandler::new(&db, move |mut call| {
                Box::pin(async move {
                    call.write(call.attempt).await?;
                    match call.attempt {
                        1 => Route::Script.run(call.tx, sql).await,
                        _ => Ok(()),
                    }
                })
            })
        };
        check_each_strategy(&db, handler, &[2], 1).await?;
    }
    Ok(())
}

/// At REPEATABLE READ, MariaDB 11.6 and later roll back a transaction that writes a row which has
/// changed since its snapshot. MySQL lets the write succeed.
async fn a_snapshot_conflict(db: Database<MySql>) -> TestResult {
    db.create_tables().await;
    let setting =
        "SHOW VARIABLES WHERE Variable_name = 'innodb_snapshot_isolation' AND Value = 'ON'";
    let conflicts = !db.run(setting).await.rows.is_empty();
    for route in Route::ALL {
        for strategy in [ClaimStrategy::Lease, ClaimStrategy::Advisory] {
            db.reset(&[1]).await;
            let mut handler = TestHandler::new(&db, move |mut call| {
                Box::pin(async move {
                    call.write(call.attempt).await?;
                    if call.attempt == 1 {
                        route.run(call.tx, "SELECT * FROM account").await?;
                        call.db.run(CREDIT_FIRST).await;
                        let _ = route.run(call.tx, CREDIT_FIRST).await;
                    }
                    Ok(())
                })
            });
            handler.policy.isolation = None;
            let queue = Queue::open(&db.host, db.table(strategy));
            queue
                .work_until(&handler, claiming(1), db.drained())
                .await?;
            let attempt = if conflicts { 2 } else { 1 };
            assert_eq!(db.effects().await, [attempt], "{strategy:?}, {route:?}");
        }
    }
    Ok(())
}

/// With `innodb_rollback_on_timeout`, the error 1205 undoes the transaction and not only the
/// statement.
async fn a_lock_timeout_that_rolls_back(shared: Database<MySql>) -> TestResult {
    let options = ["--innodb-rollback-on-timeout=ON".to_owned()];
    let server = MySqlServer::start_with(flavor(shared.dialect), None, &options, Sandbox::Off)?;
    let mut rival = LiveHost::new("rival", server.target()).connect().await?;
    run(&mut rival, "CREATE DATABASE shop").await;
    let db = Database::<MySql>::open(server.socket(), "shop").await;
    db.create_tables().await;
    db.run("CREATE TABLE busy (id int PRIMARY KEY); INSERT INTO busy VALUES (1)")
        .await;
    run(&mut rival, "BEGIN").await;
    run(&mut rival, "SELECT * FROM shop.busy FOR UPDATE").await;
    for route in Route::ALL {
        let handler = || {
            TestHandler::new(&db, move |mut call| {
                Box::pin(async move {
                    call.write(call.attempt).await?;
                    if call.attempt == 1 {
                        let shorten = "SET innodb_lock_wait_timeout = 1";
                        route.run(call.tx, shorten).await?;
                        let _ = route.run(call.tx, "DELETE FROM busy").await;
                        let _ = route.run(call.tx, &effect(-1)).await;
                    }
                    Ok(())
                })
            })
        };
        check_each_strategy(&db, handler, &[2], 1).await?;
    }
    Ok(())
}
