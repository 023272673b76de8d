//! The write guard on a sqlx pool and on a standby.

use futures_util::future::join_all;
use rowlock_claims::guard::{Guard, GuardError, GuardOptions};
use rowlock_model::{Host, Session, Value};
use rowlock_real::server::PostgresServer;
use sqlx::Postgres;

use super::Suite;
use super::database::{Database, POSTGRES_SOCKET, host_on, pool_options};
use super::forwarder::Forwarder;
use crate::live::TestResult;
use crate::live::guard::patient;

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, writers_leave_the_pool_free, [Postgres]);
    add!(suite, checks_without_a_reply, [Postgres], Long);
    add!(suite, a_standby_is_refused, [Postgres]);
}

/// The holder of the guard needs all connections of the pool while two other writers wait.
async fn writers_leave_the_pool_free(db: Database<Postgres>) -> TestResult {
    let pool = db.new_pool(3);
    let host = host_on(&pool).await;
    let mut holder = Guard::acquire(&host, "settings", patient()).await?;
    let waiters = (0..2).map(async |_| {
        let mut guard = Guard::acquire(&host, "settings", patient()).await?;
        guard.release(&host).await
    });
    let write = async {
        db.wait_for_row(
            "SELECT count(*) FROM pg_stat_activity \
             WHERE datname = current_database() AND wait_event = 'advisory' HAVING count(*) = 2",
        )
        .await;
        let _others = [pool.acquire().await?, pool.acquire().await?];
        let mut session = host.connect().await?;
        let timeout = session.execute("SHOW lock_timeout", &[]).await?;
        assert_eq!(timeout.scalar(), Some(&Value::from("0")));
        session.release();
        holder.require_ownership(&host).await?;
        TestResult::Ok(holder.release(&host).await?)
    };
    let (results, written) = tokio::join!(join_all(waiters), write);
    assert_eq!(results, [Ok(()), Ok(())]);
    written
}

/// A connection goes silent at each statement of a guard, which must then fail instead of waiting.
async fn checks_without_a_reply(db: Database<Postgres>) -> TestResult {
    let texts = [
        "set_config",
        "pg_advisory_lock",
        "pg_locks",
        "pg_advisory_unlock",
    ];
    let cases = texts.map(async |text| {
        let forwarder = Forwarder::start(&db)?;
        forwarder.go_silent_after(text);
        let pool = pool_options::<Postgres>(1).connect_lazy_with(forwarder.options(&db));
        let host = host_on(&pool).await;
        let write = async {
            let mut guard = Guard::acquire(&host, text, GuardOptions::default()).await?;
            guard.require_ownership(&host).await?;
            guard.release(&host).await
        };
        assert!(write.await.is_err(), "{text}");
        forwarder.went_silent().await;
        Ok(())
    });
    join_all(cases).await.into_iter().collect()
}

/// A lock on a standby excludes no writer on the primary.
async fn a_standby_is_refused(_shared: Database<Postgres>) -> TestResult {
    let mut server = PostgresServer::start()?;
    std::fs::write(server.directory().join("data/standby.signal"), "")?;
    server.kill_and_restart()?;
    let db = Database::<Postgres>::open(server.directory().join(POSTGRES_SOCKET), "postgres").await;
    let refused = Guard::acquire(&db.host, "settings", patient()).await;
    let Err(GuardError::Unavailable(cause)) = refused else {
        return Err(format!("the standby was not refused: {refused:?}").into());
    };
    assert!(cause.to_string().contains("standby"), "{cause}");

    db.run("SELECT pg_promote()").await;
    let mut guard = Guard::acquire(&db.host, "settings", patient()).await?;
    Ok(guard.release(&db.host).await?)
}
