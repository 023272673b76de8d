//! The two libraries that work on the table `job`, and the pool that every library gets.

use std::time::Duration;

use rowlock_claims::Dialect;
use rowlock_claims::claim::KeyTable;
use rowlock_claims::sqlx::SqlxHost;
use rowlock_throughput::{BenchDatabase, Handler, Library, Load, claim_jobs};
use sqlx::pool::{Pool, PoolOptions};

use crate::ruststream_peer::Database;

#[derive(Clone, Copy)]
pub enum OnJobTable {
    Rowlock,
    Ruststream,
}

impl Library for OnJobTable {
    fn fastest_settings(&self, load: Load) -> Load {
        match self {
            OnJobTable::Rowlock => load,
            // This library also sleeps after a claim that returns less than a full batch.
            OnJobTable::Ruststream => Load {
                poll_interval: Duration::from_millis(1),
                ..load
            },
        }
    }

    fn work(
        &self,
        database: &BenchDatabase,
        load: Load,
        handler: Handler,
    ) -> impl Future<Output = Result<(), String>> + Send + 'static {
        let library = *self;
        let dialect = database.dialect;
        let url = database.url();
        async move {
            let url = url?;
            match dialect {
                Dialect::Postgres => work::<sqlx::Postgres>(library, &url, load, handler).await,
                _ => work::<sqlx::MySql>(library, &url, load, handler).await,
            }
        }
    }
}

async fn work<DB: Database>(
    library: OnJobTable,
    url: &str,
    load: Load,
    handler: Handler,
) -> Result<(), String> {
    let pool = open_pool::<DB>(url, load.batch).await?;
    match library {
        OnJobTable::Rowlock => {
            let host = SqlxHost::new("bench", pool.clone()).await;
            let host = host.map_err(|error| error.to_string())?;
            let keys = KeyTable::new();
            claim_jobs(host.claim_pool(), host.dialect(), load, keys, handler).await?;
        }
        OnJobTable::Ruststream => DB::run_peer(pool.clone(), load, handler).await?,
    }
    pool.close().await;
    Ok(())
}

/// Opens the pool of one worker that claims `batch` rows at once. Each worker has its own pool, as
/// if it were a process.
pub async fn open_pool<DB: sqlx::Database>(url: &str, batch: u32) -> Result<Pool<DB>, String> {
    // The ping before each use would penalize the libraries that borrow a connection more often.
    let options = PoolOptions::<DB>::new().test_before_acquire(false);
    // An advisory claim may hold a connection for each job, so sqlx's default size can be too small.
    let size = options.get_max_connections().max(batch + 1);
    let pool = options.max_connections(size).connect(url).await;
    pool.map_err(|error| error.to_string())
}
