//! Starts private, temporary database servers from installed binaries.
//!
//! Each server gets its own directory under the system's temporary directory, and listens only on a
//! Unix socket there. It never runs as root: when started by root, it runs as `postgres`, `mysql`
//! or `nobody`. A supervisor shell reads from a pipe that this process holds open. However this
//! process exits, even by `kill -9`, the pipe closes, and the shell stops the server and removes
//! its directory.

mod mysql;
mod pgbouncer;
mod postgres;
mod user;

use std::ffi::OsStr;
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rowlock_model::{Dialect, ServerVersion};
use tempfile::TempDir;

use crate::directory::CleanupGuard;
use user::User;

pub use mysql::{Flavor, MySqlServer};
pub use pgbouncer::{PgBouncer, pgbouncer_installed};
pub use postgres::PostgresServer;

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
        ServerVersion::MySql | ServerVersion::MariaDb(_) => mysql::installed(),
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
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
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

/// Returns the server directories that `./provision` unpacked, sorted by path.
fn provisioned() -> impl Iterator<Item = PathBuf> {
    let variable = std::env::var_os("ROWLOCK_SERVERS").map(PathBuf::from);
    let roots = match variable {
        Some(path) => vec![path],
        None => {
            let user_cache = cache_directory().map(|cache| cache.join("servers"));
            let system_cache = PathBuf::from("/var/cache/rowlock/servers");
            user_cache.into_iter().chain([system_cache]).collect()
        }
    };
    let mut found: Vec<PathBuf> = roots
        .iter()
        .filter_map(|path| std::fs::read_dir(path).ok())
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(|server| server.join("complete").exists())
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

/// A server process managed by a supervisor shell.
#[derive(Debug)]
struct SupervisedProcess {
    /// The supervisor shell. Closing its standard input makes it stop the server.
    shell: Child,
    log: PathBuf,
    directory: TempDir,
}

/// A shell script that starts `$@`, waits for standard input to close, stops the server with
/// `$signal` and removes `$directory`. It runs in its own process group, so that Ctrl-C in a
/// terminal reaches only Rowlock, and the script then shuts the server down.
const SUPERVISOR: &str = r#"
trap '' INT HUP TERM
"$@" </dev/null >>"$log" 2>&1 &
server=$!
read -r _
kill -s "$signal" "$server" 2>/dev/null
wait "$server"
cd / && rm -rf "$directory"
"#;

impl SupervisedProcess {
    /// Starts `program` as `user`, and takes ownership of `directory`.
    fn start(
        program: &Path,
        arguments: &[&OsStr],
        signal: &str,
        user: &User,
        directory: TempDir,
    ) -> Result<SupervisedProcess, ServerError> {
        let log = directory.path().join("log");
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", SUPERVISOR, "rowlock-server"])
            .arg(program)
            .args(arguments)
            .env("log", &log)
            .env("signal", signal)
            .env("directory", directory.path())
            .current_dir(directory.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0);
        user.apply(&mut command);
        let shell = command
            .spawn()
            .map_err(ServerError::system("start a server"))?;
        Ok(SupervisedProcess {
            shell,
            log,
            directory,
        })
    }

    /// Returns the last lines of the server's log.
    fn log_tail(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(8)..].join("\n")
    }
}

impl Drop for SupervisedProcess {
    fn drop(&mut self) {
        drop(self.shell.stdin.take());
        let _ = self.shell.wait();
    }
}

/// Runs a server utility to completion, writing its output to `log`.
fn run_tool(mut command: Command, user: &User, log: &Path) -> Result<(), ServerError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = File::create(log).map_err(ServerError::system("write a log file"))?;
    let errors = output
        .try_clone()
        .map_err(ServerError::system("write a log file"))?;
    command.stdin(Stdio::null()).stdout(output).stderr(errors);
    user.apply(&mut command);
    let status = command
        .status()
        .map_err(ServerError::system(format!("run {program}")))?;
    if status.success() {
        return Ok(());
    }
    let log = std::fs::read_to_string(log).unwrap_or_default();
    Err(ServerError::Failed { program, log })
}

/// Populates a data directory by copying a cached template, or by calling `make` if there is none.
fn from_template(
    name: &str,
    data: &Path,
    user: &User,
    make: impl FnOnce() -> Result<(), ServerError>,
) -> Result<(), ServerError> {
    // The supervisor shell, which would remove the directory, is not running yet.
    let directory = data.parent().unwrap_or(data);
    let guard = CleanupGuard::new(directory).map_err(ServerError::system(
        "set up cleanup of a temporary directory",
    ))?;
    populate(name, data, user, make)?;
    guard
        .keep()
        .map_err(ServerError::system("keep a temporary directory"))
}

fn populate(
    name: &str,
    data: &Path,
    user: &User,
    make: impl FnOnce() -> Result<(), ServerError>,
) -> Result<(), ServerError> {
    let template = cache_directory().map(|cache| cache.join(name));
    if let Some(template) = template.as_ref().filter(|t| t.is_dir()) {
        if copy_tree(template, data, user).is_ok() {
            return Ok(());
        }
        let _ = std::fs::remove_dir_all(data);
    }
    make()?;
    if let Some(template) = template {
        // Failing to cache the template only makes the next start slower.
        let _ = save_template(data, &template);
    }
    Ok(())
}

/// Saves a template by copying to a unique name and renaming, so that other processes never see a
/// partial copy.
fn save_template(data: &Path, template: &Path) -> io::Result<()> {
    let Some(parent) = template.parent() else {
        return Ok(());
    };
    std::fs::create_dir_all(parent)?;
    let partial = template.with_extension(std::process::id().to_string());
    let guard = CleanupGuard::new(&partial)?;
    copy_tree(data, &partial, &User::CURRENT)?;
    std::fs::rename(&partial, template)?;
    guard.keep()
}

/// Returns the name of a template. `key` distinguishes versions and installations, which must not
/// share one.
fn template_name(kind: &str, key: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    format!("{kind}-{:016x}", hasher.finish())
}

/// Copies a directory tree and makes `user` the owner of the copy.
fn copy_tree(from: &Path, to: &Path, user: &User) -> io::Result<()> {
    std::fs::create_dir(to)?;
    std::fs::set_permissions(to, std::fs::metadata(from)?.permissions())?;
    user.chown(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target, user)?;
        } else {
            std::fs::copy(entry.path(), &target)?;
            user.chown(&target)?;
        }
    }
    Ok(())
}

/// Returns the directory that caches data directory templates between runs, if there is one.
fn cache_directory() -> Option<PathBuf> {
    let base = match std::env::var_os("XDG_CACHE_HOME") {
        Some(cache) if !cache.is_empty() => PathBuf::from(cache),
        _ => PathBuf::from(std::env::var_os("HOME")?).join(".cache"),
    };
    base.is_absolute().then(|| base.join("rowlock"))
}
