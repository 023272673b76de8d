//! The simulated servers.

pub(crate) use rowlock_embedded::internals::harness;
use rowlock_embedded::servers::Pooler;
use rowlock_embedded::{mariadb_version, mysql, postgres_version, sqlite};
use rowlock_scenarios::Case;

use crate::{BoxedEngine, ServerVersion};

/// Returns an empty simulated server without a pooler.
pub(crate) fn direct(version: ServerVersion) -> BoxedEngine {
    match version {
        ServerVersion::Postgres(version) => Box::new(postgres_version(version)),
        ServerVersion::MySql => Box::new(mysql()),
        ServerVersion::MariaDb(version) => Box::new(mariadb_version(version)),
        ServerVersion::Sqlite => Box::new(sqlite()),
    }
}

/// Returns an empty simulated server for a case, behind its pooler if it has one.
pub(crate) fn simulator(case: &Case) -> BoxedEngine {
    match case.version {
        ServerVersion::Postgres(version) if case.pooler > 0 => {
            Box::new(Pooler::new(postgres_version(version), case.pooler))
        }
        version => direct(version),
    }
}
