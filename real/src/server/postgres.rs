//! Temporary PostgreSQL servers.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rowlock_model::{Dialect, Value};

use super::clock::{ProcessState, ServerClock};
use super::process::START_TIMEOUT;
use super::untested::{prefer_tested, warn_if_too_new};
use super::user::User;
use super::{
    Installed, ServerError, SupervisedProcess, check_selection, create_sandbox, from_template,
    run_tool, template_name, version_matches,
};
use crate::client::DbSession;
use crate::directory::private_directory;
use crate::postgres::PostgresTarget;
use crate::sandbox::{self, Sandbox, Secret};

/// The environment variable that names the first directory to search for `postgres` and `initdb`.
pub(super) const DIRECTORY_VARIABLE: &str = "ROWLOCK_POSTGRES_BIN";

/// The role that sessions connect as. It is the superuser unless the server is sandboxed.
const ROLE: &str = "postgres";

/// The directories in which packages install one subdirectory per version, with the binaries in its
/// `bin`.
const VERSIONED_ROOTS: &[&str] = &[
    "/usr/lib/postgresql",
    "/usr/local/lib/postgresql",
    "/opt/homebrew/opt",
    "/usr/local/opt",
    "/usr",
];

/// The values of `LC_CTYPE` to try, in order, when a data directory is initialized. To match the
/// simulator, the server must sort by code point but convert case by Unicode rules. The name of a
/// suitable locale depends on the operating system.
const CHARACTER_TYPES: [&str; 3] = ["C.UTF-8", "en_US.UTF-8", "C"];

/// The settings of every temporary server.
const SETTINGS: &[&str] = &[
    "listen_addresses=",
    // This turns off JIT compilation in effect. The setting `jit` keeps its default value, because
    // some drivers read it.
    "jit_above_cost=-1",
    "max_connections=100",
    "max_prepared_transactions=10",
    "shared_buffers=32MB",
    "TimeZone=UTC",
    "log_timezone=UTC",
    "logging_collector=off",
    // Keeps the dynamic shared memory segments in the data directory, which is removed even if the
    // server is killed.
    "dynamic_shared_memory_type=mmap",
];

/// Additional settings for tests, which disable durability and autovacuum. They are passed on the
/// command line, so they cannot be changed in the running server.
const TEST_SETTINGS: &[&str] = &["fsync=off", "full_page_writes=off", "autovacuum=off"];

/// A private, running PostgreSQL server. It is stopped and removed on drop.
#[derive(Debug)]
pub struct PostgresServer {
    process: SupervisedProcess,
    binaries: PathBuf,
    databases: AtomicU32,
    sandbox: Sandbox,
    /// The password of the superuser. Only a sandboxed server asks for it.
    password: Secret,
    clock: Option<ServerClock>,
}

impl PostgresServer {
    /// Starts the preferred installed version, without a sandbox.
    ///
    /// # Errors
    /// Fails if PostgreSQL is not installed or does not start.
    pub fn start() -> Result<PostgresServer, ServerError> {
        PostgresServer::start_with(None, Sandbox::Off)
    }

    /// Starts an installed version that matches `requested`, or the preferred one. For example, `18`
    /// matches any release of PostgreSQL 18.
    ///
    /// # Errors
    /// Fails if no such version is installed or it does not start.
    ///
    /// # Panics
    /// Panics if it creates a sandbox from within an async runtime.
    pub fn start_with(
        requested: Option<&str>,
        sandbox: Sandbox,
    ) -> Result<PostgresServer, ServerError> {
        PostgresServer::launch(&find(requested)?, TEST_SETTINGS, sandbox, false)
    }

    /// Like [`start_with`](Self::start_with), with a [clock](Self::clock) that can be set. The inner
    /// error tells the user that the server has started, but does not follow that clock.
    pub(crate) fn start_with_clock(
        requested: Option<&str>,
        sandbox: Sandbox,
    ) -> Result<Result<PostgresServer, String>, ServerError> {
        let server = PostgresServer::start_preferring_clock(requested, sandbox)?;
        if server.clock.is_some() {
            return Ok(Ok(server));
        }
        Ok(Err(format!(
            "the PostgreSQL server in {} ignores the clock that Rowlock sets; the server must be \
             linked dynamically, and the temporary directory (TMPDIR) must allow programs to run \
             and have no space or colon in its path",
            server.binaries.display()
        )))
    }

    /// Like [`start_with`](Self::start_with), with a [clock](Self::clock) if this system allows one.
    pub(crate) fn start_preferring_clock(
        requested: Option<&str>,
        sandbox: Sandbox,
    ) -> Result<PostgresServer, ServerError> {
        let has_library = ServerClock::obstacle().is_none();
        let mut server =
            PostgresServer::launch(&find(requested)?, TEST_SETTINGS, sandbox, has_library)?;
        if server.follows_clock() != Some(true) {
            server.clock = None;
        }
        Ok(server)
    }

    /// Returns whether the server reports the time that its clock is set to, and shows the timers of
    /// its sessions. Returns `None` if that could not be tested.
    fn follows_clock(&self) -> Option<bool> {
        const TIME: i64 = 2_000_000_000_123_456;
        let clock = self.clock.as_ref()?;
        let mut session = DbSession::connect(&self.admin_target("postgres"), "admin").ok()?;
        clock.freeze_at(TIME).ok()?;
        let sql = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8";
        let result = session.query(sql, &[]).ok()?;
        clock.reset().ok()?;
        if result.scalar().and_then(Value::as_int) != Some(TIME) {
            return Some(false);
        }
        let started = Instant::now();
        while !matches!(clock.state(session.pid).ok()?, ProcessState::Waiting(_)) {
            if started.elapsed() > START_TIMEOUT {
                return Some(false);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        session.close(Duration::from_secs(1));
        Some(true)
    }

    /// Returns the server's clock, if it was started with one that can be set.
    pub(crate) fn clock(&self) -> Option<&ServerClock> {
        self.clock.as_ref()
    }

    /// Starts an installed version that matches `requested`, or the preferred one, with durable commits
    /// and autovacuum, as in production. Intended for benchmarks.
    ///
    /// # Errors
    /// Fails if PostgreSQL is not installed or does not start.
    pub fn start_durable(requested: Option<&str>) -> Result<PostgresServer, ServerError> {
        PostgresServer::launch(&find(requested)?, &[], Sandbox::Off, false)
    }

    /// Like [`start`](Self::start), with `settings` that override the usual ones.
    pub(super) fn start_with_settings(settings: &[&str]) -> Result<PostgresServer, ServerError> {
        let settings = [TEST_SETTINGS, settings].concat();
        PostgresServer::launch(&find(None)?, &settings, Sandbox::Off, false)
    }

    fn launch(
        binaries: &Path,
        settings: &[&str],
        sandbox: Sandbox,
        has_clock: bool,
    ) -> Result<PostgresServer, ServerError> {
        let directory =
            private_directory("pg").map_err(ServerError::system("create a temporary directory"))?;
        let user = User::for_server(directory.path(), &["postgres"])
            .map_err(ServerError::system("find an unprivileged user"))?;
        user.chown(directory.path())
            .map_err(ServerError::system("change the owner of a directory"))?;
        let data = directory.path().join("data");
        let superuser = superuser(sandbox);
        let version = version(binaries);
        warn_if_too_new(Dialect::Postgres, &describe(version.as_deref()));
        let name = template_name("postgres", &(binaries, version, superuser, CHARACTER_TYPES));
        from_template(&name, &data, &user, || {
            initdb(binaries, directory.path(), superuser, &user)
        })?;
        let socket_setting = format!("unix_socket_directories={}", directory.path().display());
        let mut arguments = vec![OsStr::new("-D"), data.as_os_str()];
        let settings = SETTINGS.iter().chain(settings).copied();
        for setting in settings.chain([socket_setting.as_str()]) {
            arguments.extend([OsStr::new("-c"), OsStr::new(setting)]);
        }
        let program = binaries.join("postgres");
        let clock = has_clock.then(|| ServerClock::create(directory.path(), &user));
        let clock = clock
            .transpose()
            .map_err(ServerError::system("create the clock of a server"))?;
        let environment = clock.as_ref().map(ServerClock::environment);
        // SIGQUIT requests an immediate shutdown, which is fine because the data is disposable.
        let process = SupervisedProcess::start(
            &program,
            &arguments,
            environment.unwrap_or_default(),
            "QUIT",
            &user,
            directory,
            sandbox,
        )?;
        let server = PostgresServer {
            process,
            binaries: binaries.to_owned(),
            databases: AtomicU32::new(0),
            sandbox,
            password: Secret::generate().map_err(ServerError::system("generate a password"))?,
            clock,
        };
        server.wait_until_ready("FATAL")?;
        if sandbox == Sandbox::On {
            server.enter_sandbox()?;
        }
        Ok(server)
    }

    /// Sets up the sandbox for untrusted SQL: creates the restricted role that sessions connect as,
    /// and makes the server require a password from the superuser.
    fn enter_sandbox(&self) -> Result<(), ServerError> {
        let failed = || ServerError::system("require the password of the superuser");
        // The running server keeps its old rules until it is told to reload them.
        let rules = self.directory().join("data/pg_hba.conf");
        std::fs::write(rules, sandbox::postgres::AUTHENTICATION).map_err(failed())?;
        let scripts = [
            sandbox::postgres::script(&self.password),
            "SELECT pg_reload_conf()".to_owned(),
        ];
        create_sandbox(self.admin_target("template1").connect(), &scripts)?;
        let intruder = PostgresTarget::on_socket(self.directory(), superuser(self.sandbox), ROLE);
        let started = Instant::now();
        // The reload is asynchronous.
        while DbSession::connect(&intruder, "intruder").is_ok() {
            if started.elapsed() > START_TIMEOUT {
                return Err(failed()(std::io::ErrorKind::TimedOut.into()));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Kills all processes of the server with `SIGKILL`, starts it again with the same socket and
    /// data, and waits until it has recovered. Every commit survives even without `fsync`, because
    /// the operating system keeps running.
    ///
    /// # Errors
    /// Fails if the server does not recover, and on every system but Linux.
    pub fn kill_and_restart(&mut self) -> Result<(), ServerError> {
        self.process.kill_and_restart(&self.pid_file())?;
        // The server logs `FATAL` for each client that connects during the recovery.
        self.wait_until_ready("PANIC")
    }

    fn pid_file(&self) -> PathBuf {
        self.directory().join("data/postmaster.pid")
    }

    /// Waits until the server accepts connections, which the postmaster signals by writing `ready`
    /// on the last line of its PID file. Fails if the log contains `fatal_marker`.
    fn wait_until_ready(&self, fatal_marker: &str) -> Result<(), ServerError> {
        let pid_file = self.pid_file();
        self.process.wait_until("postgres", fatal_marker, || {
            let text = std::fs::read_to_string(&pid_file).unwrap_or_default();
            text.lines().last().is_some_and(|l| l.trim() == "ready")
        })
    }

    /// Returns a target that connects to `database` as the role `postgres`.
    pub fn target(&self, database: &str) -> PostgresTarget {
        self.target_at(self.directory(), database)
    }

    /// Like [`target`](Self::target), through the socket in `directory`.
    pub(super) fn target_at(&self, directory: &Path, database: &str) -> PostgresTarget {
        let mut target = PostgresTarget::on_socket(directory, ROLE, database);
        target.sandbox = self.sandbox;
        target
    }

    /// Returns a target that connects to `database` as the superuser. Untrusted SQL must never run
    /// on it. Its `search_path` overrides one that the owner of the database has set.
    pub(crate) fn admin_target(&self, database: &str) -> PostgresTarget {
        PostgresTarget::on_socket(self.directory(), superuser(self.sandbox), database)
            .with_password(self.password.expose())
            .with_setting("search_path", "pg_catalog")
            .with_setting("role", "none")
            .with_application_name("rowlock admin")
    }

    /// Returns a database name that no other harness on this server uses: `rowlock`, `rowlock_2`,
    /// and so on.
    pub(crate) fn fresh_database_name(&self) -> String {
        match self.databases.fetch_add(1, Ordering::Relaxed) {
            0 => "rowlock".to_owned(),
            n => format!("rowlock_{}", n + 1),
        }
    }

    /// Returns the path of a program that is installed beside the server, such as `pg_dump`.
    pub(crate) fn program(&self, name: &str) -> PathBuf {
        // A directory in `PATH` may have links to only some of the programs.
        let server = self.binaries.join("postgres").canonicalize().ok();
        let linked = server.map(|server| server.with_file_name(name));
        let path = self.binaries.join(name);
        let path = linked.filter(|_| !path.is_file()).unwrap_or(path);
        std::path::absolute(&path).unwrap_or(path)
    }

    /// Returns the directory that holds the server's socket and log. It is removed with the server.
    pub fn directory(&self) -> &Path {
        self.process.directory.path()
    }
}

fn superuser(sandbox: Sandbox) -> &'static str {
    match sandbox {
        Sandbox::On => sandbox::postgres::ADMIN,
        Sandbox::Off => ROLE,
    }
}

/// Returns the directory of the binaries whose version matches `requested`, or the preferred one.
fn find(requested: Option<&str>) -> Result<PathBuf, ServerError> {
    let found = directories();
    let wanted = "a directory with `postgres` and `initdb`";
    check_selection(DIRECTORY_VARIABLE, wanted, |path| {
        found.first().is_some_and(|first| first == path)
    })?;
    let Some(requested) = requested else {
        let preferred = installed().into_iter().find_map(|server| server.directory);
        return preferred.ok_or_else(not_installed);
    };
    let matches = |binaries: &PathBuf| {
        version(binaries).is_some_and(|found| version_matches(&found, requested))
    };
    found.into_iter().find(matches).ok_or_else(|| {
        ServerError::NotInstalled(format!(
            "PostgreSQL {requested} is not installed: no matching `postgres` found on the PATH, \
             under /usr/lib/postgresql, in ${DIRECTORY_VARIABLE} or in the download directory; {}",
            super::installation_advice(Dialect::Postgres, Some(requested))
        ))
    })
}

fn not_installed() -> ServerError {
    ServerError::NotInstalled(format!(
        "PostgreSQL is not installed: `postgres` and `initdb` not found on the PATH, under \
         /usr/lib/postgresql or in ${DIRECTORY_VARIABLE}; {}",
        super::installation_advice(Dialect::Postgres, None)
    ))
}

/// Initializes the data directory of the server in `directory`. Connections need no password
/// at first, because other users cannot access the socket.
fn initdb(
    binaries: &Path,
    directory: &Path,
    superuser: &str,
    user: &User,
) -> Result<(), ServerError> {
    let run = |character_type: &str| {
        let mut initdb = Command::new(binaries.join("initdb"));
        initdb
            .args(["-D", "data", "-A", "trust", "-U", superuser])
            .args([
                "-N",
                "-E",
                "UTF8",
                "--locale=C",
                "--lc-ctype",
                character_type,
            ]);
        run_tool(&initdb, user, directory)
    };
    let [first, others @ ..] = CHARACTER_TYPES;
    others
        .iter()
        .fold(run(first), |result, other| result.or_else(|_| run(other)))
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

/// Returns the name of the server with this version number, such as `PostgreSQL 15.18`.
fn describe(version: Option<&str>) -> String {
    format!("PostgreSQL {}", version.unwrap_or("(version unknown)"))
}

/// Returns the directories that contain server binaries, in the order of the search: the environment
/// variable, `PATH`, packaged versions from newest to oldest, then downloaded ones.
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
        .chain(super::provisioned().flat_map(|tree| [tree.join("pgbin"), tree.join("bin")]))
        .for_each(add);
    found
}

/// Returns every installed PostgreSQL server, the preferred one first.
pub(super) fn installed() -> Vec<Installed> {
    let mut found: Vec<Installed> = directories()
        .into_iter()
        .map(|directory| Installed {
            dialect: Dialect::Postgres,
            version: describe(version(&directory).as_deref()),
            directory: Some(directory),
        })
        .collect();
    let selected = super::is_selected_by_variable(Dialect::Postgres);
    prefer_tested(&mut found, selected, Installed::server_version);
    found
}
