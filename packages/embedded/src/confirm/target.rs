//! Resolves the names of real servers.

use rowlock_model::Dialect;
use rowlock_real::{Target as LiveTarget, server};
use rowlock_scenarios::Case;

/// Resolves the name or URL of a real server, such as `mysql` or `postgres:18`. For the name
/// `postgres`, `postgres_url` is used instead, if there is one.
///
/// # Errors
/// Fails if the name or the URL is invalid. The message never includes a URL, because it may contain
/// a password.
pub fn parse_target(name: &str, postgres_url: Option<&str>) -> Result<LiveTarget, String> {
    let url = postgres_url.filter(|_| name == "postgres");
    let live = url.unwrap_or(name).parse::<LiveTarget>();
    if let (Some(_), Ok(live)) = (url, &live)
        && live.dialect() != Dialect::Postgres
    {
        let message = format!(
            "ROWLOCK_POSTGRES_URL: expected a PostgreSQL URL, found a {} URL",
            live.dialect()
        );
        return Err(message);
    }
    let origin = url.map_or("--on", |_| "ROWLOCK_POSTGRES_URL");
    live.map_err(|e| format!("{origin}: {e}"))
}

/// Returns the URL in the environment variable `ROWLOCK_POSTGRES_URL`, unless that is unset or empty.
pub fn postgres_url() -> Option<String> {
    let url = std::env::var("ROWLOCK_POSTGRES_URL").ok();
    url.filter(|url| !url.is_empty())
}

/// Chooses the real server for a case, as `rowlock replay` does: `requested`, or else the case's
/// kind of database. If that specifies no version, the case's version is used, provided that the
/// case names it explicitly, or that it is installed and no environment variable selects another
/// server.
///
/// # Errors
/// Fails as [`parse_target`] does.
pub fn target_for(case: &Case, requested: Option<&LiveTarget>) -> Result<LiveTarget, String> {
    let target = match requested {
        Some(target) => target.clone(),
        None => parse_target(case.database.name(), postgres_url().as_deref())?,
    };
    let is_open = matches!(target, LiveTarget::Postgres | LiveTarget::MySql(_, None));
    let is_available =
        || !server::is_selected_by_variable(case.database) && server::is_installed(case.version);
    Ok(if is_open && (case.names_version || is_available()) {
        case.version.into()
    } else {
        target
    })
}
