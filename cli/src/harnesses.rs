//! Creates the harnesses that run schedules, on the simulator or on a live server.

use rowlock::internals::scenarios::harness::Harness;
use rowlock::internals::sim::harness::SimHarness;
use rowlock::live::LiveHarness;
use rowlock::servers::MySql;
use rowlock::{DbError, Dialect};

use crate::config::Target;
use crate::exit::Failure;

/// Returns an empty simulated MySQL 9.7 or MariaDB 10.11 database with default settings.
pub(crate) fn simulated_mysql(dialect: Dialect) -> MySql {
    match dialect {
        Dialect::MariaDb => rowlock::mariadb(),
        _ => rowlock::mysql(),
    }
}

/// Returns a harness for the simulator of `dialect`.
pub(crate) fn simulated(dialect: Dialect) -> Box<dyn Harness> {
    Box::new(match dialect {
        // The pool size is set later, by a schedule that uses a pooler.
        Dialect::Postgres => {
            SimHarness::new("simulated PostgreSQL 15", || rowlock::pooled_postgres(0))
        }
        Dialect::MySql => SimHarness::new("simulated MySQL 9.7", rowlock::mysql),
        Dialect::MariaDb => SimHarness::new("simulated MariaDB 10.11", rowlock::mariadb),
        Dialect::Sqlite => SimHarness::new("simulated SQLite 3.51", rowlock::sqlite),
    })
}

/// Returns a harness for a simulated MySQL or MariaDB server started with `options`.
///
/// # Errors
/// Fails if an option affects behavior and is not supported.
pub(crate) fn simulated_with(
    dialect: Dialect,
    options: &[String],
) -> Result<Box<dyn Harness>, DbError> {
    simulated_mysql(dialect).started_with(options)?;
    let options = options.to_vec();
    let version = format!("simulated {dialect}");
    let fresh = move || {
        let server = simulated_mysql(dialect).started_with(&options);
        server.expect("the options were validated above")
    };
    Ok(Box::new(SimHarness::new(version, fresh)))
}

/// The harnesses of one command. Each is opened on first use and reused for all schedules of its
/// database.
pub(crate) struct HarnessCache<'a> {
    target: &'a Target,
    open: Vec<(Dialect, Box<dyn Harness>)>,
}

impl HarnessCache<'_> {
    /// Creates an empty cache.
    pub(crate) fn new(target: &Target) -> HarnessCache<'_> {
        HarnessCache {
            target,
            open: Vec::new(),
        }
    }

    /// Returns the harness for `dialect`, opening it if necessary.
    ///
    /// # Errors
    /// Fails if the server does not start, is unreachable or must not be used.
    pub(crate) fn get_or_open(&mut self, dialect: Dialect) -> Result<&mut dyn Harness, Failure> {
        let at = match self.open.iter().position(|(open, _)| *open == dialect) {
            Some(at) => at,
            None => {
                let harness = self.start(dialect)?;
                self.open.push((dialect, harness));
                self.open.len() - 1
            }
        };
        Ok(&mut *self.open[at].1)
    }

    fn start(&self, dialect: Dialect) -> Result<Box<dyn Harness>, Failure> {
        match self.target {
            Target::Simulator => Ok(simulated(dialect)),
            Target::Live(target) => match LiveHarness::open(target) {
                Ok(harness) => Ok(Box::new(harness)),
                Err(error) => Err(Failure::Environment(error.message)),
            },
        }
    }
}
