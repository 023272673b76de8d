//! Temporary MySQL and MariaDB servers.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use rowlock_model::{Dialect, ServerVersion};
use tempfile::TempDir;

use super::untested::{prefer_tested, warn_if_too_new};
use super::user::User;
use super::{
    Installed, ServerError, SupervisedProcess, check_selection, create_sandbox, from_template,
    run_tool, template_name, time_zones, version_matches,
};
use crate::directory::private_directory;
use crate::mysql::MySqlTarget;
use crate::sandbox::{self, Sandbox, Secret};

/// The directories to search for servers in addition to `PATH`.
const DIRECTORIES: &[&str] = &[
    "/usr/sbin",
    "/usr/libexec",
    "/usr/local/sbin",
    "/usr/local/mysql/bin",
    "/opt/homebrew/bin",
];

/// Distinguishes MySQL from MariaDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavor {
    /// Oracle MySQL.
    MySql,
    /// MariaDB.
    MariaDb,
}

impl Flavor {
    /// Returns the corresponding dialect.
    pub fn dialect(self) -> Dialect {
        match self {
            Flavor::MySql => Dialect::MySql,
            Flavor::MariaDb => Dialect::MariaDb,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Flavor::MySql => "MySQL",
            Flavor::MariaDb => "MariaDB",
        }
    }

    /// Returns the names of the server binary. MariaDB is also installed under the old name
    /// `mysqld`.
    fn programs(self) -> &'static [&'static str] {
        match self {
            Flavor::MySql => &["mysqld"],
            Flavor::MariaDb => &["mariadbd", "mysqld"],
        }
    }

    /// Returns the environment variable that names the directory to search first.
    pub(super) fn directory_variable(self) -> &'static str {
        match self {
            Flavor::MySql => "ROWLOCK_MYSQL_BIN",
            Flavor::MariaDb => "ROWLOCK_MARIADB_BIN",
        }
    }

    fn not_installed(self, version: Option<&str>) -> ServerError {
        let advice = super::installation_advice(self.dialect(), version);
        let version = version.map_or(String::new(), |v| format!(" {v}"));
        ServerError::NotInstalled(format!(
            "{}{version} is not installed: no matching `{}` found on the PATH, in \
             /usr/sbin, in ${} or in the download directory; {advice}",
            self.name(),
            self.programs()[0],
            self.directory_variable()
        ))
    }
}

/// A private, running MySQL or MariaDB server. It is stopped and removed on drop.
#[derive(Debug)]
pub struct MySqlServer {
    process: SupervisedProcess,
    flavor: Flavor,
    sandbox: Sandbox,
}

impl MySqlServer {
    /// Starts the preferred installed version, without a sandbox.
    ///
    /// # Errors
    /// Fails if the server is not installed or does not start.
    pub fn start(flavor: Flavor) -> Result<MySqlServer, ServerError> {
        MySqlServer::start_with(flavor, None, &[], Sandbox::Off)
    }

    /// Starts an installed version that matches `version`, or the preferred one. For example, `11.8`
    /// matches any 11.8 release. `options` are passed to the server, such as
    /// `--innodb-lock-wait-timeout=1`.
    ///
    /// # Errors
    /// Fails if no such version is installed, it does not start, or the sandbox forbids an option.
    ///
    /// # Panics
    /// Panics if it creates a sandbox from within an async runtime.
    pub fn start_with(
        flavor: Flavor,
        version: Option<&str>,
        options: &[String],
        sandbox: Sandbox,
    ) -> Result<MySqlServer, ServerError> {
        let forbidden = options.iter().find(|o| !sandbox::mysql::allows_option(o));
        if let (Sandbox::On, Some(option)) = (sandbox, forbidden) {
            return Err(ServerError::ForbiddenOption(option.clone()));
        }
        let all = programs(flavor);
        let wanted = format!(
            "a directory with {}'s `{}`",
            flavor.name(),
            flavor.programs()[0]
        );
        check_selection(flavor.directory_variable(), &wanted, |path| {
            all.iter()
                .any(|(program, _)| program.parent() == Some(path))
        })?;
        let found = all
            .into_iter()
            .find(|(_, found)| version.is_none_or(|requested| version_matches(found, requested)));
        let (program, version) = found.ok_or_else(|| flavor.not_installed(version))?;
        warn_if_too_new(flavor.dialect(), &format!("{} {version}", flavor.name()));
        let directory =
            private_directory("my").map_err(ServerError::system("create a temporary directory"))?;
        let user = User::for_server(directory.path(), &["mysql"])
            .map_err(ServerError::system("find an unprivileged user"))?;
        user.chown(directory.path())
            .map_err(ServerError::system("change the owner of a directory"))?;
        let data = directory.path().join("data");
        let name = template_name(
            flavor.dialect().name(),
            &(&program, version, time_zones::SECONDS),
        );
        from_template(&name, &data, &user, || {
            initialize(flavor, &program, &data, &directory, &user)
        })?;
        let option = |name: &str, value: &Path| {
            let mut option = OsString::from(format!("--{name}="));
            option.push(value);
            option
        };
        let mut arguments: Vec<OsString> = vec!["--no-defaults".into()];
        arguments.extend([
            option("datadir", &data),
            option("socket", &directory.path().join("s")),
            option("pid-file", &directory.path().join("pid")),
            option("tmpdir", directory.path()),
        ]);
        match sandbox {
            Sandbox::On => arguments.extend([
                option("secure-file-priv", directory.path()),
                "--local-infile=0".into(),
                // Makes MariaDB ignore `DATA DIRECTORY`.
                "--loose-skip-symbolic-links".into(),
            ]),
            Sandbox::Off => arguments.push("--secure-file-priv=".into()),
        }
        for fixed in [
            "--skip-networking",
            "--skip-log-bin",
            "--skip-name-resolve",
            "--innodb-flush-log-at-trx-commit=0",
            "--innodb-buffer-pool-size=64M",
            "--default-time-zone=+00:00",
            // Needed to observe metadata locks and user locks. MariaDB disables it by default.
            "--performance-schema=ON",
            "--performance-schema-instrument=wait/lock/metadata/sql/mdl=ON",
        ] {
            arguments.push(fixed.into());
        }
        if flavor == Flavor::MySql {
            arguments.push("--mysqlx=OFF".into());
            // This is the documented default, but conda-forge compiles MySQL 8 with utf8mb3.
            arguments.push("--character-set-server=utf8mb4".into());
        }
        arguments.extend(options.iter().map(OsString::from));
        let arguments: Vec<_> = arguments.iter().map(OsString::as_os_str).collect();
        // Use SIGKILL, because a clean shutdown takes seconds and the data is disposable.
        let process = SupervisedProcess::start(
            &program,
            &arguments,
            Vec::new(),
            "KILL",
            &user,
            directory,
            sandbox,
        )?;
        let server = MySqlServer {
            process,
            flavor,
            sandbox,
        };
        server.wait_until_ready("[ERROR]")?;
        if sandbox == Sandbox::On {
            let root = MySqlTarget::on_socket(server.socket(), "root");
            let secret = Secret::generate().map_err(ServerError::system("generate a password"))?;
            create_sandbox(root.connect(), &sandbox::mysql::statements(flavor, &secret))?;
        }
        Ok(server)
    }

    /// Kills the server with `SIGKILL`, starts it again with the same socket and data, and waits
    /// until it has recovered. The commits of the last second are lost, unless the server was started
    /// with `--innodb-flush-log-at-trx-commit` set to 1 or 2.
    ///
    /// # Errors
    /// Fails if the server does not recover, and on every system but Linux.
    pub fn kill_and_restart(&mut self) -> Result<(), ServerError> {
        self.process.kill_and_restart(&self.pid_file())?;
        // The server logs `[ERROR]` for damage that it then repairs, such as a table left open.
        self.wait_until_ready("Aborting")
    }

    fn pid_file(&self) -> PathBuf {
        self.directory().join("pid")
    }

    /// Waits until the server accepts connections. Fails if the log contains `fatal_marker`.
    fn wait_until_ready(&self, fatal_marker: &str) -> Result<(), ServerError> {
        // The server listens shortly before it is ready, and writes its PID file once it is.
        let pid_file = self.pid_file();
        let is_ready = || pid_file.exists() && UnixStream::connect(self.socket()).is_ok();
        self.process
            .wait_until(self.flavor.programs()[0], fatal_marker, is_ready)
    }

    /// Returns the path of the Unix socket on which the server listens.
    pub fn socket(&self) -> PathBuf {
        self.process.directory.path().join("s")
    }

    /// Returns a target that connects as `root`, with no default database.
    pub fn target(&self) -> MySqlTarget {
        let mut target = MySqlTarget::on_socket(self.socket(), "root");
        target.sandbox = self.sandbox;
        target
    }

    /// Returns the directory that holds the server's socket and log. It is removed with the server.
    pub fn directory(&self) -> &Path {
        self.process.directory.path()
    }
}

/// Initializes a data directory that has named time zones, and whose superuser is `root` with no
/// password. Other users cannot access its socket.
fn initialize(
    flavor: Flavor,
    program: &Path,
    data: &Path,
    directory: &TempDir,
    user: &User,
) -> Result<(), ServerError> {
    let zones = directory.path().join("time-zones.sql");
    let written = std::fs::write(&zones, time_zones::script()).and_then(|()| user.chown(&zones));
    written.map_err(ServerError::system("write the time zones"))?;
    let mut command = match flavor {
        Flavor::MySql => {
            let mut command = Command::new(program);
            command.args(["--no-defaults", "--initialize-insecure"]);
            command.arg(format!("--init-file={}", zones.display()));
            command
        }
        Flavor::MariaDb => {
            let script = install_script(program);
            let mut command = Command::new(&script);
            command.args([
                "--no-defaults",
                "--auth-root-authentication-method=normal",
                "--skip-test-db",
            ]);
            // The script finds its support files relative to the base directory.
            if let Some(base) = script.parent().and_then(Path::parent)
                && script.is_absolute()
            {
                command.arg(format!("--basedir={}", base.display()));
            }
            command
        }
    };
    let data = format!("--datadir={}", data.display());
    run_tool(command.arg(&data), user, directory.path())?;
    if flavor == Flavor::MariaDb {
        // MariaDB's initialization has no `--init-file`, so load the time zones in a separate step,
        // from standard input.
        let mut load = Command::new("sh");
        load.args(["-c", r#"exec "$@" <"$0""#]).arg(&zones);
        load.arg(program)
            .args(["--no-defaults", "--bootstrap", &data]);
        run_tool(&load, user, directory.path())?;
    }
    Ok(())
}

/// Finds `mariadb-install-db` near the server binary, or falls back to `PATH`.
fn install_script(program: &Path) -> PathBuf {
    let directory = program.parent().unwrap_or(Path::new(""));
    let path = std::env::var_os("PATH").unwrap_or_default();
    ["", "../bin", "../scripts"]
        .iter()
        .map(|relative| directory.join(relative))
        .chain(std::env::split_paths(&path))
        .map(|directory| directory.join("mariadb-install-db"))
        .find(|script| script.is_file())
        .and_then(|script| script.canonicalize().ok())
        .unwrap_or_else(|| PathBuf::from("mariadb-install-db"))
}

/// Returns the server binaries found, each with its version. The preferred one comes first.
fn programs(flavor: Flavor) -> Vec<(PathBuf, String)> {
    let mut directories: Vec<PathBuf> = Vec::new();
    directories.extend(std::env::var_os(flavor.directory_variable()).map(PathBuf::from));
    if let Some(path) = std::env::var_os("PATH") {
        directories.extend(std::env::split_paths(&path));
    }
    directories.extend(DIRECTORIES.iter().map(PathBuf::from));
    directories
        .extend(super::provisioned().flat_map(|tree| [tree.join("usr/sbin"), tree.join("bin")]));
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for directory in directories {
        for name in flavor.programs() {
            let program = directory.join(name);
            if !program.is_file() {
                continue;
            }
            let real = program.canonicalize().unwrap_or_else(|_| program.clone());
            if !seen.insert(real) {
                continue;
            }
            if let Some(version) = version(&program, flavor) {
                found.push((program, version));
            }
        }
    }
    let selected = super::is_selected_by_variable(flavor.dialect());
    prefer_tested(&mut found, selected, |(_, version)| {
        ServerVersion::from_release(flavor.dialect(), version)
    });
    found
}

/// Extracts a version such as `10.11.14` from `mariadbd  Ver 10.11.14-MariaDB-0+deb12u2 for
/// debian-linux-gnu on x86_64 (...)`. Returns `None` if the program is of the other flavor.
fn version(program: &Path, flavor: Flavor) -> Option<String> {
    let output = Command::new(program)
        .args(["--no-defaults", "--version"])
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    if text.contains("MariaDB") != (flavor == Flavor::MariaDb) {
        return None;
    }
    let mut words = text.split_whitespace().skip_while(|word| *word != "Ver");
    let number = words.nth(1)?.split('-').next()?;
    Some(number.to_owned())
}

/// Returns every installed MySQL and MariaDB server.
pub(super) fn installed() -> Vec<Installed> {
    [Flavor::MySql, Flavor::MariaDb]
        .into_iter()
        .flat_map(|flavor| {
            programs(flavor)
                .into_iter()
                .map(move |(program, version)| Installed {
                    dialect: flavor.dialect(),
                    version: format!("{} {version}", flavor.name()),
                    directory: program.parent().map(Path::to_owned),
                })
        })
        .collect()
}
