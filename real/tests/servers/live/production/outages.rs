//! A worker meets a switchover, a migration, a silent server or a closed pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use futures_util::future::{join_all, pending};
use rowlock_claims::claim::{ClaimError, ClaimStrategy, Settlement, Table};
use rowlock_model::{Dialect, Host};
use rowlock_real::LiveHost;
use rowlock_real::server::MySqlServer;
use sqlx::MySql;

use super::Suite;
use super::database::{
    AMPLE_CONNECTIONS, Database, TestDriver, flavor, host_on, pool_options, wait_until,
};
use super::forwarder::Forwarder;
use super::queue::{Queue, SHORT_LEASE, TestHandler, claiming, leases_of, open_lease};
use super::renewals::changed;
use crate::live::{POLL_INTERVAL, TestResult, run};

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, read_only_connections, [Postgres, MySql]);
    add!(suite, a_read_only_server, [MySql], Long);
    add!(suite, a_migration, [Postgres, MySql]);
    add!(suite, a_missing_table, [Postgres, MySql, Sqlite]);
    add!(suite, a_closed_pool, [Postgres, MySql, Sqlite]);
    add!(suite, a_server_that_is_too_old, [Postgres, MySql]);
    add!(suite, a_renewal_without_a_reply, [Postgres, MySql]);
    add!(suite, statements_without_a_reply, [Postgres, MySql], Long);
}

/// Gives a worker that polls the time for several claims. A slow machine makes fewer of them.
async fn let_the_worker_poll() {
    tokio::time::sleep(20 * POLL_INTERVAL).await;
}

/// A connection that was opened during the switchover leads to the old primary for good, so the
/// worker recovers only if it closes that connection.
async fn read_only_connections<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let demote = match db.dialect {
        Dialect::Postgres => "SET default_transaction_read_only = on",
        _ => "SET SESSION TRANSACTION READ ONLY",
    };
    for &strategy in db.strategies() {
        db.reset(&[1, 2]).await;
        let demoted = Arc::new(AtomicU32::new(0));
        let options = pool_options::<DB>(1).after_connect(move |connection, _| {
            let is_demoted = demoted.fetch_add(1, Ordering::Relaxed) < 3;
            DB::run_raw(connection, if is_demoted { demote } else { "SELECT 1" })
        });
        let host = host_on(&options.connect_lazy_with(db.options())).await;
        let handler = TestHandler::writing_ids(&db);
        let queue = Queue::open(&host, db.table(strategy));
        let result = queue.work_until(&handler, claiming(2), db.drained()).await;
        assert!(result.is_ok(), "{strategy:?}: {result:?}");
        assert_eq!(db.effects().await, [1, 2], "{strategy:?}");
    }
    Ok(())
}

/// The server becomes read-only while a handler runs, so first an acknowledgment fails, and then the
/// claims do.
async fn a_read_only_server(shared: Database<MySql>) -> TestResult {
    let server = MySqlServer::start(flavor(shared.dialect))?;
    let mut root = LiveHost::new("root", server.target()).connect().await?;
    for sql in [
        "CREATE DATABASE shop",
        "CREATE USER worker@localhost",
        "GRANT ALL ON shop.* TO worker@localhost",
    ] {
        run(&mut root, sql).await;
    }
    let db = Database::<MySql>::open(server.socket(), "shop").await;
    db.create_tables().await;
    let options = db.options().username("worker");
    let host = host_on::<MySql>(&pool_options(AMPLE_CONNECTIONS).connect_lazy_with(options)).await;
    for &strategy in db.strategies() {
        db.reset(&[1, 2, 3]).await;
        let is_read_only = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_read_only);
        let handler = TestHandler::new(&db, move |mut call| {
            let flag = Arc::clone(&flag);
            Box::pin(async move {
                call.write(call.id).await?;
                if call.number == 2 {
                    call.db.run("SET GLOBAL read_only = ON").await;
                    flag.store(true, Ordering::Relaxed);
                }
                Ok(())
            })
        });
        let operator = async {
            wait_until(async || is_read_only.load(Ordering::Relaxed)).await;
            tokio::time::sleep(SHORT_LEASE).await;
            db.run("SET GLOBAL read_only = OFF").await;
            db.drained().await;
        };
        let queue = Queue::open_with(&host, db.table(strategy), SHORT_LEASE, None);
        let result = queue.work_until(&handler, claiming(3), operator).await;
        assert!(result.is_ok(), "{strategy:?}: {result:?}");
        assert_eq!(db.effects().await, [1, 2, 3], "{strategy:?}");
    }
    Ok(())
}

/// After each migration, the same worker must finish another job.
async fn a_migration<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let change = match db.dialect {
        Dialect::Postgres => "ALTER TABLE job ALTER body TYPE text, ALTER attempt TYPE bigint",
        _ => "ALTER TABLE job MODIFY body text, MODIFY attempt bigint NOT NULL DEFAULT 1",
    };
    let migrations: [&[&str]; 3] = [
        &[change],
        &[
            "ALTER TABLE job RENAME TO old_job",
            "ALTER TABLE old_job RENAME TO job",
        ],
        &[
            "ALTER TABLE job DROP body",
            "ALTER TABLE job ADD body varchar(30)",
        ],
    ];
    for &strategy in db.strategies() {
        db.create_tables().await;
        db.reset(&[1]).await;
        let operator = async {
            db.drained().await;
            for (id, statements) in (2..).zip(migrations) {
                for sql in statements {
                    db.run(sql).await;
                    let_the_worker_poll().await;
                }
                db.run(&format!("INSERT INTO job (id) VALUES ({id})")).await;
                db.drained().await;
            }
        };
        let handler = TestHandler::writing_ids(&db);
        let queue = Queue::open(&db.host, db.table(strategy));
        let result = queue.work_until(&handler, claiming(1), operator).await;
        assert!(result.is_ok(), "{strategy:?}: {result:?}");
        assert_eq!(db.effects().await, [1, 2, 3, 4], "{strategy:?}");
        db.run("DROP TABLE job, dead_job, effect, account").await;
    }
    Ok(())
}

/// A declaration that has never worked is a mistake and not a migration.
async fn a_missing_table<DB: TestDriver>(db: Database<DB>) -> TestResult {
    for &strategy in db.strategies() {
        let queue = Queue::open(&db.host, db.table(strategy));
        let result = queue
            .work_until(&Settlement::Ack, claiming(1), pending())
            .await;
        let is_reported =
            matches!(&result, Err(ClaimError::Database(error)) if error.message.contains("job"));
        assert!(is_reported, "{strategy:?}: {result:?}");
    }
    Ok(())
}

async fn a_closed_pool<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for &strategy in db.strategies() {
        db.reset(&[1]).await;
        let pool = db.new_pool(AMPLE_CONNECTIONS);
        let queue = Queue::open(&host_on(&pool).await, db.table(strategy));
        let worker = queue.work_until(&Settlement::Ack, claiming(1), pending());
        let close = async {
            db.drained().await;
            pool.close().await;
        };
        let (result, ()) = tokio::join!(worker, close);
        assert!(result.is_err(), "{strategy:?}: {result:?}");
    }
    Ok(())
}

/// The forwarder lowers the version that the server reports.
async fn a_server_that_is_too_old<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    db.reset(&[1]).await;
    let sql = match db.dialect {
        Dialect::Postgres => "SHOW server_version",
        _ => "SELECT VERSION()",
    };
    let version = db.value(sql).await.to_string();
    let (major, rest) = version.split_once('.').ok_or("no minor version")?;
    let forwarder = Forwarder::start(&db)?;
    let old = format!("{:0width$}.{rest}", 5, width = major.len());
    forwarder.replace(version, old);
    let host = host_on::<DB>(&pool_options(2).connect_lazy_with(forwarder.options(&db))).await;
    for &strategy in db.strategies() {
        let queue = Queue::open(&host, db.table(strategy));
        let result = queue
            .work_until(&Settlement::Ack, claiming(1), db.drained())
            .await;
        let is_refused = matches!(result, Err(ClaimError::ServerTooOld { .. }));
        assert!(is_refused, "{strategy:?}: {result:?}");
    }
    Ok(())
}

/// The heartbeat must give up on the silent connection, and renew both leases on another one.
async fn a_renewal_without_a_reply<DB: TestDriver>(db: Database<DB>) -> TestResult {
    let time = db.time_type();
    db.run(&format!(
        "CREATE TABLE job (id varchar(20) PRIMARY KEY, attempt int DEFAULT 1, locked_until {time});
         INSERT INTO job (id) VALUES ('first job'), ('second job')"
    ))
    .await;
    let forwarder = Forwarder::start(&db)?;
    let host = host_on::<DB>(&pool_options(1).connect_lazy_with(forwarder.options(&db))).await;
    let table = Table::new("job", "id").attempt("attempt");
    let table = table.locked_until("locked_until");
    let queue = open_lease(&host, table, leases_of(SHORT_LEASE));
    let mut deliveries = queue.claim(2).await?;
    forwarder.go_silent_after("first job");
    forwarder.went_silent().await;
    let expiry = "SELECT locked_until FROM job WHERE id = 'second job'";
    changed(&db, expiry).await;
    for delivery in &mut deliveries {
        assert_eq!(delivery.ack().await, Ok(()));
    }
    Ok(())
}

/// A connection goes silent at each kind of statement that a worker sends. The cases run together,
/// because each takes as long as the library waits for a reply.
async fn statements_without_a_reply<DB: TestDriver>(shared: Database<DB>) -> TestResult {
    let [begin, lock, unlock] = match shared.dialect {
        Dialect::Postgres => ["BEGIN", "pg_try_advisory", "pg_advisory_unlock"],
        _ => ["START TRANSACTION", "GET_LOCK", "RELEASE_"],
    };
    let mut cases = vec![
        (ClaimStrategy::RowLock, "SKIP LOCKED"),
        (ClaimStrategy::Lease, "SKIP LOCKED"),
        (ClaimStrategy::Advisory, lock),
        (ClaimStrategy::Advisory, unlock),
    ];
    for &strategy in shared.strategies() {
        cases.extend([begin, "DELETE", "COMMIT", "ROLLBACK"].map(|text| (strategy, text)));
    }
    let cases = cases.into_iter().map(async |(strategy, text)| {
        let db = Database::<DB>::create(shared.dialect).await;
        db.create_tables().await;
        db.reset(&[1, 2]).await;
        let forwarder = Forwarder::start(&db)?;
        forwarder.go_silent_after(text);
        let pool = pool_options::<DB>(1).connect_lazy_with(forwarder.options(&db));
        let host = host_on(&pool).await;
        let handler = TestHandler::new(&db, |mut call| {
            Box::pin(async move {
                call.write(call.id).await?;
                match call.number {
                    1 => Err("the first call fails".into()),
                    _ => Ok(()),
                }
            })
        });
        let recovered = async {
            forwarder.went_silent().await;
            db.run("INSERT INTO job (id) VALUES (3)").await;
            while !db.jobs().await.is_empty() {
                host.sleep(SHORT_LEASE).await;
            }
        };
        let queue = Queue::open_with(&host, db.table(strategy), SHORT_LEASE, None);
        let result = queue.work_until(&handler, claiming(1), recovered).await;
        assert!(result.is_ok(), "{strategy:?}, {text}: {result:?}");
        assert_eq!(db.effects().await, [1, 2, 3], "{strategy:?}, {text}");
        Ok(())
    });
    join_all(cases).await.into_iter().collect()
}
