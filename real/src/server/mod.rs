//! Starts private, temporary database servers from installed binaries.
//!
//! Each server gets its own directory under the system's temporary directory, and listens only on a
//! Unix socket there, unless it is a [`TlsServer`].
//! It never runs as root: when started by root, it runs as `postgres`, `mysql`
//! or `nobody`. It does not inherit the environment, and it is stopped however this process ends,
//! even by `kill -9`.

pub(crate) mod clock;
mod install;
mod mysql;
mod pgbouncer;
mod postgres;
mod process;
pub(crate) mod template;
mod time_zones;
pub(crate) mod timers;
mod tls;
mod untested;
mod user;

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use rowlock_model::{DbError, Dialect, ServerVersion};

use crate::session::DriverConnection;
use process::{SupervisedProcess, run_tool};
use template::{from_template, template_name};

pub use install::installation_advice;
pub use mysql::{Flavor, MySqlServer};
pub use pgbouncer::{PgBouncer, pgbouncer_installed};
pub use postgres::PostgresServer;
pub use tls::TlsServer;
pub use untested::newest_tested_before;
pub(crate) use untested::warn_if_too_new;

/// An error starting a server.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The server binaries were not found. The message explains how to install them.
    #[error("{0}")]
    NotInstalled(String),
    /// A file system or process operation failed.
    #[error("cannot {action}: {cause}")]
    System {
        /// The operation that was attempted.
        action: String,
        /// The underlying error.
        cause: io::Error,
    },
    /// The server failed to start, or one of its tools failed.
    #[error("{program} failed: {log}")]
    Failed {
        /// The name of the program.
        program: String,
        /// The last lines of its log.
        log: String,
    },
    /// A server option is not allowed in the sandbox.
    #[error(
        "the server option `{0}` is not allowed in the sandbox; if you trust it, use --no-sandbox"
    )]
    ForbiddenOption(String),
}

impl ServerError {
    fn system(action: impl Into<String>) -> impl FnOnce(io::Error) -> ServerError {
        let action = action.into();
        |cause| ServerError::System { action, cause }
    }
}

/// A database server installed on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installed {
    /// The kind of database.
    pub dialect: Dialect,
    /// The name and version, such as `PostgreSQL 15.18`.
    pub version: String,
    /// The directory of its binaries, or `None` if it is built in.
    pub directory: Option<PathBuf>,
}

impl Installed {
    /// Returns the simulated version that this server belongs to, if any.
    pub fn server_version(&self) -> Option<ServerVersion> {
        ServerVersion::from_release(self.dialect, &self.version)
    }
}

/// Returns whether a server of this version is installed.
pub fn is_installed(version: ServerVersion) -> bool {
    let found = match version {
        ServerVersion::Postgres(_) => postgres::installed(),
        ServerVersion::MySql(_) | ServerVersion::MariaDb(_) => mysql::installed(),
        ServerVersion::Sqlite => return true,
    };
    let mut versions = found.iter().map(Installed::server_version);
    versions.any(|found| found == Some(version))
}

/// Returns whether an environment variable such as `ROWLOCK_POSTGRES_BIN` selects the preferred
/// server of a product.
pub fn is_selected_by_variable(dialect: Dialect) -> bool {
    let variable = match dialect {
        Dialect::Postgres => postgres::DIRECTORY_VARIABLE,
        Dialect::MySql => Flavor::MySql.directory_variable(),
        Dialect::MariaDb => Flavor::MariaDb.directory_variable(),
        Dialect::Sqlite => return false,
    };
    selected_path(variable).is_some()
}

fn selected_path(variable: &str) -> Option<PathBuf> {
    let value = std::env::var_os(variable).filter(|value| !value.is_empty());
    value.map(PathBuf::from)
}

/// Fails if the environment variable `variable` is set to a path for which `is_found` returns
/// false. Silently using another installation would hide the mistake. `wanted` describes the
/// expected path, for the error message.
fn check_selection(
    variable: &str,
    wanted: &str,
    is_found: impl FnOnce(&Path) -> bool,
) -> Result<(), ServerError> {
    match selected_path(variable) {
        Some(path) if !is_found(&path) => Err(ServerError::NotInstalled(format!(
            "{variable} is set to {}, which is not {wanted}; correct or unset the variable",
            path.display()
        ))),
        _ => Ok(()),
    }
}

/// Returns every usable server. For each database, the preferred one comes first.
pub fn installed() -> Vec<Installed> {
    let mut found = postgres::installed();
    found.extend(mysql::installed());
    found.push(Installed {
        dialect: Dialect::Sqlite,
        version: "SQLite (built in)".to_owned(),
        directory: None,
    });
    found
}

/// Returns whether a version such as `11.8.9` matches a requested prefix such as `11`, `11.8` or
/// `11.8.9`.
fn version_matches(found: &str, requested: &str) -> bool {
    let rest = found.strip_prefix(requested);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Returns the directories that hold downloaded servers: the user's, then the system's.
fn download_directories() -> Vec<PathBuf> {
    match std::env::var_os("ROWLOCK_SERVERS").map(PathBuf::from) {
        Some(path) => vec![path],
        None => {
            let user_cache = cache_directory().map(|cache| cache.join("servers"));
            let system_cache = PathBuf::from("/var/cache/rowlock/servers");
            user_cache.into_iter().chain([system_cache]).collect()
        }
    }
}

/// Returns the downloaded servers, sorted by path: those that `./provision` unpacked, and conda
/// environments.
fn provisioned() -> impl Iterator<Item = PathBuf> {
    let mut found: Vec<PathBuf> = download_directories()
        .iter()
        .filter_map(|path| std::fs::read_dir(path).ok())
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(|server| server.join("complete").exists() || server.join("conda-meta").exists())
        .collect();
    found.sort();
    found.into_iter()
}

/// Returns the root of a test suite (`mysql-tests` or `mariadb-tests`) that `./provision`
/// downloaded.
pub fn test_suite_root(name: &str) -> Option<PathBuf> {
    let tree = provisioned().find(|path| path.file_name() == Some(OsStr::new(name)))?;
    ["usr/lib/mysql-test", "usr/share/mysql/mysql-test"]
        .iter()
        .map(|top| tree.join(top))
        .find(|top| top.is_dir())
}

/// Creates the sandbox of a new server by running `scripts` on a privileged connection.
fn create_sandbox<C: DriverConnection>(
    connect: impl Future<Output = Result<C, DbError>>,
    scripts: &[String],
) -> Result<(), ServerError> {
    let run = async {
        let mut connection = connect.await?;
        for script in scripts {
            if let Some(error) = connection.batch_execute(script).await?.error {
                return Err(error);
            }
        }
        connection.close().await
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .and_then(|runtime| runtime.block_on(run).map_err(io::Error::other))
        .map_err(ServerError::system(
            "create the sandbox (--no-sandbox runs without it)",
        ))
}

/// Returns the directory that caches data directory templates between runs, if there is one.
fn cache_directory() -> Option<PathBuf> {
    let base = match std::env::var_os("XDG_CACHE_HOME") {
        Some(cache) if !cache.is_empty() => PathBuf::from(cache),
        _ => PathBuf::from(std::env::var_os("HOME")?).join(".cache"),
    };
    base.is_absolute().then(|| base.join("rowlock"))
}
