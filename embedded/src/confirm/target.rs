//! Resolves the names of real servers.

use rowlock_scenarios::harness::Harness;

use crate::Dialect;
use crate::live::{LiveHarness, Target as LiveTarget};
use crate::run::Failure;

/// Resolves the name or URL of a real server, such as `mysql` or `postgres:18`. The name `postgres`
/// stands for `postgres_url`, if there is one.
///
/// # Errors
/// Fails if the name or the URL is invalid. The message never includes a URL, because it may contain
/// a password.
pub fn parse_target(name: &str, postgres_url: Option<&str>) -> Result<LiveTarget, Failure> {
    let url = postgres_url.filter(|_| name == "postgres");
    let live = url.unwrap_or(name).parse::<LiveTarget>();
    if let (Some(_), Ok(live)) = (url, &live)
        && live.dialect() != Dialect::Postgres
    {
        let message = format!(
            "ROWLOCK_POSTGRES_URL: expected a PostgreSQL URL, found a {} URL",
            live.dialect()
        );
        return Err(Failure::Usage(message));
    }
    let origin = url.map_or("--on", |_| "ROWLOCK_POSTGRES_URL");
    live.map_err(|e| Failure::Usage(format!("{origin}: {e}")))
}

/// Like [`parse_target`], with the URL in the environment variable `ROWLOCK_POSTGRES_URL`.
///
/// # Errors
/// Fails as [`parse_target`] does.
pub fn resolve_target(name: &str) -> Result<LiveTarget, Failure> {
    let url = std::env::var("ROWLOCK_POSTGRES_URL").ok();
    parse_target(name, url.as_deref().filter(|url| !url.is_empty()))
}

/// Starts or connects to a server, and returns its name and version, such as `PostgreSQL 18.1`.
///
/// # Errors
/// Fails if the server does not start, is unreachable or is not marked as disposable.
pub fn server_version(target: &LiveTarget) -> Result<String, Failure> {
    let version = LiveHarness::open(target).and_then(|mut harness| harness.version());
    version.map_err(|error| Failure::Environment(error.to_string()))
}
