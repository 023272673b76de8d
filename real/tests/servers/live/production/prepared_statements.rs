//! Queues on PostgreSQL where named prepared statements do not work.

use futures_util::future::join_all;
use rowlock_claims::claim::{ClaimStrategy, Settlement};
use rowlock_claims::sqlx::SqlxHost;
use rowlock_model::{Host, Session, Value};
use rowlock_real::server::PgBouncer;
use sqlx::Postgres;

use super::Suite;
use super::database::{Database, POSTGRES_SOCKET, TestDriver, host_on, pool_options};
use super::queue::{Queue, SHORT_LEASE, TestHandler, claiming};
use crate::live::{TestResult, shared_server};

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, none_remain_without_a_cache, [Postgres]);
    add!(suite, the_server_forgets_them, [Postgres]);
    add!(suite, a_pooler_mixes_up_clients, [Postgres], Pooler);
    add!(suite, a_pooler_does_not_track_them, [Postgres], Pooler);
}

/// Returns a handler whose write has an argument, and so is a prepared statement.
fn binding_ids(db: &Database<Postgres>) -> TestHandler<Postgres> {
    TestHandler::new(db, |call| {
        Box::pin(async move {
            let sql = "INSERT INTO effect VALUES ($1)";
            call.tx.execute(sql, &[Value::Int(call.id)]).await?;
            Ok(())
        })
    })
}

async fn run_on(host: &SqlxHost<Postgres>, sql: &str) -> Option<Value> {
    let mut session = host.connect().await.expect("a connection");
    let result = session.execute(sql, &[]).await.expect(sql);
    session.release();
    result.scalar().cloned()
}

async fn none_remain_without_a_cache(db: Database<Postgres>) -> TestResult {
    db.create_tables().await;
    let options = db.options().statement_cache_capacity(0);
    let host = host_on(&pool_options(1).connect_lazy_with(options)).await;
    let backend = run_on(&host, db.session_id_query()).await;
    for &strategy in db.strategies() {
        db.reset(&[1, 2, 3]).await;
        let queue = Queue::open(&host, db.table(strategy));
        queue.round(&binding_ids(&db), 1).await?;
        queue
            .work_until(&Settlement::Ack, claiming(1), db.drained())
            .await?;
        assert_eq!(db.effects().await, [1], "{strategy:?}");
        let count = run_on(&host, "SELECT count(*) FROM pg_prepared_statements").await;
        assert_eq!(count, Some(Value::Int(0)), "{strategy:?}");
    }
    assert_eq!(run_on(&host, db.session_id_query()).await, backend);
    Ok(())
}

/// The statements vanish while sqlx has them in its cache, as they do if a pooler resets a session.
async fn the_server_forgets_them(db: Database<Postgres>) -> TestResult {
    db.create_tables().await;
    for &strategy in db.strategies() {
        let pool = db.new_pool(1);
        let queue = Queue::open(&host_on(&pool).await, db.table(strategy));
        for _ in 0..2 {
            db.reset(&[1, 2]).await;
            queue
                .work_until(&binding_ids(&db), claiming(1), db.drained())
                .await?;
            assert_eq!(db.effects().await, [1, 2], "{strategy:?}");
            Postgres::run_raw(&mut *pool.acquire().await?, "DEALLOCATE ALL").await?;
        }
    }
    Ok(())
}

/// sqlx gives the statements of all its connections the same names. A pooler can therefore send a
/// request to a server connection on which another client has prepared another statement by that name.
async fn a_pooler_mixes_up_clients(db: Database<Postgres>) -> TestResult {
    db.create_tables().await;
    db.reset(&[1, 2]).await;
    let pooler = PgBouncer::start_with(shared_server(), 2, "", "max_prepared_statements = 0\n")?;
    let options = Postgres::options(&pooler.directory().join(POSTGRES_SOCKET), &db.name);
    let new_pool = || pool_options::<Postgres>(1).connect_lazy_with(options.clone());
    let table = db.table(ClaimStrategy::RowLock);
    let retrying = Queue::open(&host_on(&new_pool()).await, table.clone());
    let acknowledging = Queue::open(&host_on(&new_pool()).await, table);
    retrying.round(&Settlement::Retry, 1).await?;

    // The first server connection is busy from here on, so both workers get the second one.
    let _busy = new_pool().begin().await?;
    acknowledging.round(&Settlement::Ack, 1).await?;
    assert_eq!(db.jobs().await, [2]);
    let round = retrying.round(&Settlement::Retry, 1).await;
    assert_eq!(db.jobs().await, [2], "{round:?}");
    Ok(())
}

/// Four workers take turns on two server connections. Advisory locks do not work through a pooler.
async fn a_pooler_does_not_track_them(db: Database<Postgres>) -> TestResult {
    db.create_tables().await;
    let settings = "max_prepared_statements = 0\nserver_round_robin = 1\n";
    let ids = Vec::from_iter(1..=24);
    for cache_capacity in [0, 100] {
        for strategy in [ClaimStrategy::RowLock, ClaimStrategy::Lease] {
            let case = format!("{strategy:?}, a cache of {cache_capacity}");
            db.reset(&ids).await;
            let pooler = PgBouncer::start_with(shared_server(), 2, "", settings)?;
            let options = Postgres::options(&pooler.directory().join(POSTGRES_SOCKET), &db.name);
            let options = options.statement_cache_capacity(cache_capacity);
            let handler = binding_ids(&db);
            let workers = (0..4).map(async |_| {
                let host = host_on(&pool_options(2).connect_lazy_with(options.clone())).await;
                let queue = Queue::open_with(&host, db.table(strategy), SHORT_LEASE, None);
                queue.work_until(&handler, claiming(2), db.drained()).await
            });
            for result in join_all(workers).await {
                assert!(result.is_ok(), "{case}: {result:?}");
            }
            assert_eq!(db.effects().await, ids, "{case}: {:?}", handler.failures());
        }
    }
    Ok(())
}
