//! Temporary PostgreSQL servers.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rowlock_model::Dialect;
use tempfile::TempDir;

use super::user::User;
use super::{
    Installed, ServerError, SupervisedProcess, from_template, run_tool, template_name,
    version_matches,
};
use crate::directory::private_directory;
use crate::postgres::PostgresTarget;

/// The environment variable that names the first directory to search for `postgres` and `initdb`.
pub(super) const DIRECTORY_VARIABLE: &str = "ROWLOCK_POSTGRES_BIN";

/// The name of the superuser on temporary servers.
const SUPERUSER: &str = "postgres";

/// The maximum time to wait for the server to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The directories in which packages install one subdirectory per version, with the binaries in its
/// `bin`.
const VERSIONED_ROOTS: &[&str] = &[
    "/usr/lib/postgresql",
    "/usr/local/lib/postgresql",
    "/opt/homebrew/opt",
    "/usr/local/opt",
    "/usr",
];

/// The settings of every temporary server.
const SETTINGS: &[&str] = &[
    "listen_addresses=",
    "jit=off",
    "max_connections=100",
    "max_prepared_transactions=10",
    "shared_buffers=32MB",
    "TimeZone=UTC",
    "log_timezone=UTC",
    "logging_collector=off",
];

/// Additional settings for tests, which disable durability and autovacuum. They are passed on the
/// command line, so they cannot be changed in the running server.
const TEST_SETTINGS: &[&str] = &["fsync=off", "full_page_writes=off", "autovacuum=off"];

/// A private, running PostgreSQL server. It is stopped and removed on drop.
#[derive(Debug)]
pub struct PostgresServer {
    process: SupervisedProcess,
    databases: AtomicU32,
}

impl PostgresServer {
    /// Starts the preferred installed version.
    ///
    /// # Errors
    /// Fails if PostgreSQL is not installed or does not start.
    pub fn start() -> Result<PostgresServer, ServerError> {
        let binaries = directories().into_iter().next().ok_or_else(not_installed)?;
        PostgresServer::start_from(&binaries)
    }

    /// Starts an installed version that matches `requested`. For example, `18` matches any release
    /// of PostgreSQL 18.
    ///
    /// # Errors
    /// Fails if no such version is installed or it does not start.
    pub fn start_version(requested: &str) -> Result<PostgresServer, ServerError> {
        let matches = |binaries: &PathBuf| {
            version(binaries).is_some_and(|found| version_matches(&found, requested))
        };
        let binaries = directories().into_iter().find(matches).ok_or_else(|| {
            ServerError::NotInstalled(format!(
                "PostgreSQL {requested} is not installed: no matching `postgres` found on the \
                 PATH, under /usr/lib/postgresql, in ${DIRECTORY_VARIABLE} or in the download \
                 directory; ./provision can download versions 15 to 18"
            ))
        })?;
        PostgresServer::start_from(&binaries)
    }

    /// Starts the preferred installed version with durable commits and autovacuum, as in
    /// production. Intended for benchmarks.
    ///
    /// # Errors
    /// Fails if PostgreSQL is not installed or does not start.
    pub fn start_durable() -> Result<PostgresServer, ServerError> {
        let binaries = directories().into_iter().next().ok_or_else(not_installed)?;
        PostgresServer::start_with(&binaries, &[])
    }

    /// Starts the version whose binaries are in `binaries`.
    ///
    /// # Errors
    /// Fails if the server does not start.
    pub fn start_from(binaries: &Path) -> Result<PostgresServer, ServerError> {
        PostgresServer::start_with(binaries, TEST_SETTINGS)
    }

    fn start_with(binaries: &Path, settings: &[&str]) -> Result<PostgresServer, ServerError> {
        let directory =
            private_directory("pg").map_err(ServerError::system("create a temporary directory"))?;
        let user = User::for_server(directory.path(), &["postgres"])
            .map_err(ServerError::system("find an unprivileged user"))?;
        user.chown(directory.path())
            .map_err(ServerError::system("change the owner of a directory"))?;
        let data = directory.path().join("data");
        let name = template_name("postgres", &(binaries, version(binaries), SUPERUSER));
        from_template(&name, &data, &user, || {
            initdb(binaries, &data, &directory, &user)
        })?;
        let socket_setting = format!("unix_socket_directories={}", directory.path().display());
        let mut arguments = vec![OsStr::new("-D"), data.as_os_str()];
        let settings = SETTINGS.iter().chain(settings).copied();
        for setting in settings.chain([socket_setting.as_str()]) {
            arguments.extend([OsStr::new("-c"), OsStr::new(setting)]);
        }
        let program = binaries.join("postgres");
        // SIGQUIT requests an immediate shutdown, which is fine because the data is disposable.
        let process = SupervisedProcess::start(&program, &arguments, "QUIT", &user, directory)?;
        let server = PostgresServer {
            process,
            databases: AtomicU32::new(0),
        };
        server.wait_until_ready()?;
        Ok(server)
    }

    /// Waits until the server accepts connections, which the postmaster signals by writing `ready`
    /// on the last line of its PID file.
    fn wait_until_ready(&self) -> Result<(), ServerError> {
        let pid_file = self.process.directory.path().join("data/postmaster.pid");
        let started = Instant::now();
        loop {
            let text = std::fs::read_to_string(&pid_file).unwrap_or_default();
            if text.lines().last().is_some_and(|l| l.trim() == "ready") {
                return Ok(());
            }
            let log = self.process.log_tail();
            if log.contains("FATAL") || started.elapsed() > START_TIMEOUT {
                return Err(ServerError::Failed {
                    program: "postgres".to_owned(),
                    log,
                });
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Returns a target that connects to `database` as the superuser.
    pub fn target(&self, database: &str) -> PostgresTarget {
        PostgresTarget::on_socket(self.process.directory.path(), SUPERUSER, database)
    }

    /// Returns a database name that no other harness on this server uses: `rowlock`, `rowlock_2`,
    /// and so on.
    pub(crate) fn fresh_database_name(&self) -> String {
        match self.databases.fetch_add(1, Ordering::Relaxed) {
            0 => "rowlock".to_owned(),
            n => format!("rowlock_{}", n + 1),
        }
    }

    /// Returns the directory that holds the server's socket and log. It is removed with the server.
    pub fn directory(&self) -> &Path {
        self.process.directory.path()
    }
}

fn not_installed() -> ServerError {
    ServerError::NotInstalled(format!(
        "PostgreSQL is not installed: `postgres` and `initdb` not found on the PATH, under \
         /usr/lib/postgresql or in ${DIRECTORY_VARIABLE}; on Debian, run apt-get install \
         postgresql"
    ))
}

/// Initializes a data directory.
fn initdb(
    binaries: &Path,
    data: &Path,
    directory: &TempDir,
    user: &User,
) -> Result<(), ServerError> {
    let mut initdb = Command::new(binaries.join("initdb"));
    initdb
        .arg("-D")
        .arg(data)
        .args(["-A", "trust", "-U", SUPERUSER, "-N", "-E", "UTF8"])
        .arg("--locale=C")
        .current_dir(directory.path());
    run_tool(initdb, user, &directory.path().join("initdb.log"))
}

/// Extracts a version such as `15.18` from `postgres (PostgreSQL) 15.18 (Debian ...)`.
fn version(binaries: &Path) -> Option<String> {
    let output = Command::new(binaries.join("postgres"))
        .arg("--version")
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let number = text.split_whitespace().nth(2)?;
    Some(number.to_owned())
}

/// Returns the directories that contain server binaries, in order of preference: the environment
/// variable, `PATH`, packaged versions from newest to oldest, then those that `./provision`
/// downloaded.
fn directories() -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    let mut add = |directory: PathBuf| {
        let complete = ["postgres", "initdb"]
            .iter()
            .all(|program| directory.join(program).is_file());
        if complete {
            // Count symbolic links to the same installation only once.
            let program = directory.join("postgres");
            let real = program.canonicalize().unwrap_or(program);
            if seen.insert(real) {
                found.push(directory);
            }
        }
    };
    if let Some(directory) = std::env::var_os(DIRECTORY_VARIABLE) {
        add(PathBuf::from(directory));
    }
    if let Some(path) = std::env::var_os("PATH") {
        std::env::split_paths(&path).for_each(&mut add);
    }
    let mut packaged: Vec<(u32, PathBuf)> = VERSIONED_ROOTS
        .iter()
        .filter_map(|parent| std::fs::read_dir(parent).ok())
        .flatten()
        .filter_map(|entry| {
            let entry = entry.ok()?;
            let name = entry.file_name().into_string().ok()?;
            let number = name
                .trim_start_matches("postgresql@")
                .trim_start_matches("pgsql-");
            Some((number.parse().ok()?, entry.path().join("bin")))
        })
        .collect();
    packaged.sort();
    packaged
        .into_iter()
        .rev()
        .map(|(_, directory)| directory)
        .chain([PathBuf::from("/usr/local/pgsql/bin")])
        .chain(super::provisioned().map(|server| server.join("pgbin")))
        .for_each(add);
    found
}

/// Returns every installed PostgreSQL server, the preferred one first.
pub(super) fn installed() -> Vec<Installed> {
    directories()
        .into_iter()
        .map(|directory| Installed {
            dialect: Dialect::Postgres,
            version: match version(&directory) {
                Some(number) => format!("PostgreSQL {number}"),
                None => "PostgreSQL (version unknown)".to_owned(),
            },
            directory: Some(directory),
        })
        .collect()
}
