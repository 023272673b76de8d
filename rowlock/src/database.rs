//! Constructors for the simulated databases.

use rowlock_engine::database::BoxedEngine;
#[cfg(feature = "postgres")]
use rowlock_engine::pooler::Pooler;
use rowlock_model::Dialect;
#[cfg(feature = "mysql")]
use rowlock_mysql::MySql;
#[cfg(feature = "mysql")]
use rowlock_mysql::flavor::Flavor;
#[cfg(feature = "postgres")]
use rowlock_postgres::Postgres;
#[cfg(feature = "sqlite")]
use rowlock_sqlite::Sqlite;

/// Returns an empty database on a simulated PostgreSQL server.
#[cfg(feature = "postgres")]
pub fn postgres() -> Postgres {
    Postgres::default()
}

/// Returns a simulated PostgreSQL database behind a transaction-mode pooler, such as PgBouncer,
/// with `connections` server connections. The connection that a transaction receives is
/// nondeterministic.
#[cfg(feature = "postgres")]
pub fn pooled_postgres(connections: u8) -> Pooler<Postgres> {
    Pooler::new(Postgres::default(), connections)
}

/// Returns an empty database on a simulated MySQL 9.7 server. Use [`MySql::with_found_rows`] to
/// report matched rather than changed rows, as many drivers do.
#[cfg(feature = "mysql")]
pub fn mysql() -> MySql {
    MySql::new(Flavor::MYSQL)
}

/// Returns an empty database on a simulated MariaDB 10.11 server.
#[cfg(feature = "mysql")]
pub fn mariadb() -> MySql {
    MySql::new(Flavor::MARIADB_10_11)
}

/// Returns an empty simulated SQLite database that uses a rollback journal. Run
/// `PRAGMA journal_mode = wal` in the setup to use a write-ahead log instead.
#[cfg(feature = "sqlite")]
pub fn sqlite() -> Sqlite {
    Sqlite::default()
}

/// Returns an empty simulated server, or `None` if the dialect's Cargo feature is disabled.
///
/// `pool_size` is the number of server connections of a PostgreSQL pooler, or `None` for no pooler.
#[cfg_attr(not(feature = "postgres"), expect(unused_variables))]
pub(crate) fn simulator(dialect: Dialect, pool_size: Option<u8>) -> Option<BoxedEngine> {
    match dialect {
        #[cfg(feature = "postgres")]
        Dialect::Postgres => Some(match pool_size {
            Some(size) => Box::new(pooled_postgres(size)),
            None => Box::new(postgres()),
        }),
        #[cfg(feature = "mysql")]
        Dialect::MySql => Some(Box::new(mysql())),
        #[cfg(feature = "mysql")]
        Dialect::MariaDb => Some(Box::new(mariadb())),
        #[cfg(feature = "sqlite")]
        Dialect::Sqlite => Some(Box::new(sqlite())),
        #[cfg(not(all(feature = "postgres", feature = "mysql", feature = "sqlite")))]
        _ => None,
    }
}
