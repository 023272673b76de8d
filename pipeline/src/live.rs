//! The real servers: their names, and which of them are installed.

use rowlock_embedded::internals::confirm;
pub use rowlock_real::server::{Installed, installation_advice, installed};
pub use rowlock_real::{LiveHarness, Sandbox, Target, sandbox_has_denied};
use rowlock_scenarios::harness::Harness;

use crate::run::Failure;

/// Resolves the name or URL of a real server, such as `mysql` or `postgres:18`. The name `postgres`
/// stands for `postgres_url`, if there is one.
///
/// # Errors
/// Fails if the name or the URL is invalid. The message never includes a URL.
pub fn parse_target(name: &str, postgres_url: Option<&str>) -> Result<Target, Failure> {
    confirm::parse_target(name, postgres_url).map_err(Failure::Usage)
}

/// Like [`parse_target`], with the URL in the environment variable `ROWLOCK_POSTGRES_URL`.
///
/// # Errors
/// Fails as [`parse_target`] does.
pub fn resolve_target(name: &str) -> Result<Target, Failure> {
    parse_target(name, confirm::postgres_url().as_deref())
}

/// Starts or connects to a server, and returns its name and version, such as `PostgreSQL 18.1`.
///
/// # Errors
/// Fails if the server does not start, is unreachable or is not marked as disposable.
pub fn server_version(target: &Target) -> Result<String, Failure> {
    let version = LiveHarness::open(target).and_then(|mut harness| harness.version());
    version.map_err(|error| Failure::Environment(error.to_string()))
}
