//! Constructors for the simulated databases.

#[cfg(feature = "live")]
use rowlock_engine::database::BoxedEngine;
#[cfg(feature = "postgres")]
use rowlock_engine::pooler::Pooler;
#[cfg(any(feature = "postgres", feature = "mysql"))]
use rowlock_model::DefaultVersions;
#[cfg(feature = "mysql")]
use rowlock_model::MariaDbVersion;
#[cfg(feature = "mysql")]
use rowlock_model::MySqlVersion;
#[cfg(feature = "postgres")]
use rowlock_model::PostgresVersion;
#[cfg(feature = "live")]
use rowlock_model::ServerVersion;
#[cfg(feature = "mysql")]
use rowlock_mysql::MySql;
#[cfg(feature = "mysql")]
use rowlock_mysql::flavor::Flavor;
#[cfg(feature = "postgres")]
use rowlock_postgres::Postgres;
#[cfg(feature = "live")]
use rowlock_sim::harness::SimHarness;
#[cfg(feature = "sqlite")]
use rowlock_sqlite::Sqlite;

#[cfg(any(feature = "postgres", feature = "mysql"))]
fn default_versions() -> DefaultVersions {
    rowlock_scenarios::versions::default_versions().unwrap_or_else(|error| panic!("{error}"))
}

/// Returns an empty database on a simulated PostgreSQL server. Its version is the newest, or the
/// one that `ROWLOCK_POSTGRES_VERSION` names.
///
/// # Panics
/// Panics if the environment names a version that is not simulated.
#[cfg(feature = "postgres")]
pub fn postgres() -> Postgres {
    postgres_version(default_versions().postgres)
}

/// Like [`postgres`], for a specific version.
#[cfg(feature = "postgres")]
pub fn postgres_version(version: PostgresVersion) -> Postgres {
    Postgres::with_version(version)
}

/// Returns a simulated PostgreSQL database behind a transaction-mode pooler, such as PgBouncer,
/// with `connections` server connections. The connection that a transaction receives is
/// nondeterministic. For a specific version, pass [`postgres_version`] to [`Pooler::new`].
///
/// # Panics
/// See [`postgres`].
#[cfg(feature = "postgres")]
pub fn pooled_postgres(connections: u8) -> Pooler<Postgres> {
    Pooler::new(postgres(), connections)
}

/// Returns an empty database on a simulated MySQL server. Its version is the newest, or the one that
/// `ROWLOCK_MYSQL_VERSION` names. Use [`MySql::with_found_rows`] to report matched rather than
/// changed rows, as many drivers do.
///
/// # Panics
/// Panics if the environment names a version that is not simulated.
#[cfg(feature = "mysql")]
pub fn mysql() -> MySql {
    mysql_version(default_versions().mysql)
}

/// Like [`mysql`], for a specific version.
#[cfg(feature = "mysql")]
pub fn mysql_version(version: MySqlVersion) -> MySql {
    MySql::new(Flavor::mysql(version))
}

/// Returns an empty database on a simulated MariaDB server. Its version is the newest, or the one
/// that `ROWLOCK_MARIADB_VERSION` names.
///
/// # Panics
/// Panics if the environment names a version that is not simulated.
#[cfg(feature = "mysql")]
pub fn mariadb() -> MySql {
    mariadb_version(default_versions().mariadb)
}

/// Like [`mariadb`], for a specific version.
#[cfg(feature = "mysql")]
pub fn mariadb_version(version: MariaDbVersion) -> MySql {
    MySql::new(Flavor::mariadb(version))
}

/// Returns an empty simulated SQLite database that uses a rollback journal. Run
/// `PRAGMA journal_mode = wal` in the setup to use a write-ahead log instead.
#[cfg(feature = "sqlite")]
pub fn sqlite() -> Sqlite {
    Sqlite::default()
}

/// Returns an empty simulated server of `version`. With a `pool_size`, PostgreSQL is behind a pooler.
///
/// # Panics
/// Panics if the product's Cargo feature is disabled.
#[cfg(feature = "live")]
#[cfg_attr(not(feature = "postgres"), allow(unused_variables))]
pub fn simulator(version: ServerVersion, pool_size: Option<u8>) -> BoxedEngine {
    match version {
        #[cfg(feature = "postgres")]
        ServerVersion::Postgres(version) => match pool_size {
            Some(size) => Box::new(Pooler::new(postgres_version(version), size)),
            None => Box::new(postgres_version(version)),
        },
        #[cfg(feature = "mysql")]
        ServerVersion::MySql(version) => Box::new(mysql_version(version)),
        #[cfg(feature = "mysql")]
        ServerVersion::MariaDb(version) => Box::new(mariadb_version(version)),
        #[cfg(feature = "sqlite")]
        ServerVersion::Sqlite => Box::new(sqlite()),
        #[cfg(not(all(feature = "postgres", feature = "mysql", feature = "sqlite")))]
        _ => panic!(
            "the simulated {version} is not enabled in the Cargo features of `rowlock-embedded`"
        ),
    }
}

/// Returns a harness that runs schedules on the [`simulator`] of `version`.
#[cfg(feature = "live")]
pub fn harness(version: ServerVersion) -> Box<dyn rowlock_scenarios::harness::Harness> {
    harness_ahead(version, 0)
}

/// Like [`harness`], but the clock of the server starts `micros` microseconds later.
#[cfg(feature = "live")]
pub(crate) fn harness_ahead(
    version: ServerVersion,
    micros: i64,
) -> Box<dyn rowlock_scenarios::harness::Harness> {
    let create = move || {
        // The pool size is set later, by a schedule that uses a pooler.
        let mut db = simulator(version, Some(0));
        if micros != 0 {
            let start = db.now_micros().saturating_add(micros);
            db.set_now_micros(start);
        }
        db
    };
    Box::new(SimHarness::boxed(format!("simulated {version}"), create))
}
