//! Where schedules are run: opens stages on the simulator and on live servers.

use rowlock::internals::engine::pooler::Pooler;
use rowlock::internals::model::{DbError, Dialect};
use rowlock::internals::mysql::MySql;
use rowlock::internals::postgres::Postgres;
use rowlock::internals::real::LiveHarness;
use rowlock::internals::scenarios::harness::Harness;
use rowlock::internals::sim::harness::SimHarness;
use rowlock::internals::sqlite::Sqlite;

use crate::config::{CaseFilter, Target};
use crate::exit::Failure;
use crate::output::Output;

/// The databases that are simulated.
const SIMULATED: &[Dialect] = &Dialect::ALL;

/// An empty database of MySQL 9.7 or MariaDB 10.11, with their usual settings.
pub(crate) fn simulated_mysql(dialect: Dialect) -> MySql {
    match dialect {
        Dialect::MariaDb => rowlock::mariadb(),
        _ => rowlock::mysql(),
    }
}

/// Leaves out what is not simulated, and says so; a database that was asked for by name stays.
pub(crate) fn restrict_to_simulated(
    filter: &mut CaseFilter,
    databases: impl Iterator<Item = Dialect>,
    output: &Output,
) {
    if !filter.databases.is_empty() {
        return;
    }
    filter.databases = SIMULATED.to_vec();
    let mut skipped: Vec<&str> = databases
        .filter(|database| !SIMULATED.contains(database))
        .map(Dialect::name)
        .collect();
    skipped.sort_unstable();
    skipped.dedup();
    if !skipped.is_empty() {
        output.error_line(&format!("left out, not simulated: {}", skipped.join(", ")));
    }
}

/// A stage on the simulator; `None` for a database that is not simulated.
pub(crate) fn simulated(dialect: Dialect) -> Option<Box<dyn Harness>> {
    match dialect {
        Dialect::Postgres => Some(Box::new(SimHarness::new("simulated PostgreSQL 15", || {
            Pooler::new(Postgres::default(), 0)
        }))),
        Dialect::Sqlite => Some(Box::new(SimHarness::new(
            "simulated SQLite 3.51",
            Sqlite::default,
        ))),
        Dialect::MySql => Some(Box::new(SimHarness::new("simulated MySQL 9.7", || {
            simulated_mysql(Dialect::MySql)
        }))),
        Dialect::MariaDb => Some(Box::new(SimHarness::new("simulated MariaDB 10.11", || {
            simulated_mysql(Dialect::MariaDb)
        }))),
    }
}

/// A stage on a simulated MySQL or MariaDB that was started with these options.
///
/// # Errors
/// An option that would matter and is not modelled.
pub(crate) fn simulated_with(
    dialect: Dialect,
    options: &[String],
) -> Result<Box<dyn Harness>, DbError> {
    simulated_mysql(dialect).started_with(options)?;
    let options = options.to_vec();
    let version = format!("simulated {dialect}");
    let fresh = move || {
        let server = simulated_mysql(dialect).started_with(&options);
        server.expect("the options were tried")
    };
    Ok(Box::new(SimHarness::new(version, fresh)))
}

/// The stage of a run, opened when it is first needed and used for all of its schedules.
pub(crate) struct HarnessCache<'a> {
    target: &'a Target,
    open: Vec<(Dialect, Box<dyn Harness>)>,
}

impl HarnessCache<'_> {
    /// No stage is open yet.
    pub(crate) fn new(target: &Target) -> HarnessCache<'_> {
        HarnessCache {
            target,
            open: Vec::new(),
        }
    }

    /// The stage for schedules of a database.
    ///
    /// # Errors
    /// The server does not start, cannot be reached or may not be used, or the database is not
    /// simulated.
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
            Target::Simulator => simulated(dialect)
                .ok_or_else(|| Failure::Environment(format!("{dialect} is not simulated"))),
            Target::Live(target) => match LiveHarness::open(target) {
                Ok(harness) => Ok(Box::new(harness)),
                Err(error) => Err(Failure::Environment(error.message)),
            },
        }
    }
}
