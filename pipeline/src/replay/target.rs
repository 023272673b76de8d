//! Selects the server that schedules run on.

use crate::input::default_versions;
use crate::live::Target as LiveTarget;
use crate::run::Failure;
use crate::{DatabaseName, DefaultVersions, Dialect, ServerVersion};

/// The backend that schedules run on.
#[derive(Clone, Debug)]
pub enum Target {
    /// The simulator for the database that each schedule targets, or for the one named here.
    Simulator(Option<DatabaseName>),
    /// A live server.
    Live(LiveTarget),
}

impl Target {
    /// Returns the simulated version that the target names, if any.
    pub fn version(&self) -> Option<ServerVersion> {
        match self {
            Target::Simulator(name) => name.and_then(DatabaseName::version),
            Target::Live(LiveTarget::PostgresVersion(number)) => {
                ServerVersion::from_release(Dialect::Postgres, number)
            }
            Target::Live(LiveTarget::MySql(flavor, Some(number))) => {
                ServerVersion::from_release(flavor.dialect(), number)
            }
            Target::Live(_) => None,
        }
    }

    /// Returns the versions of the databases that name none: the target's own version, then those
    /// from the environment, then the newest.
    ///
    /// # Errors
    /// Fails if the environment names a version that is not simulated.
    pub fn default_versions(&self) -> Result<DefaultVersions, Failure> {
        let defaults = default_versions()?;
        Ok(self
            .version()
            .map_or(defaults, |version| defaults.with(version)))
    }
}
