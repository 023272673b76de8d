//! A temporary PgBouncer in front of a temporary PostgreSQL server.

use std::ffi::OsStr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use super::user::User;
use super::{PostgresServer, ServerError, SupervisedProcess, check_selection, provisioned};
use crate::directory::private_directory;
use crate::postgres::PostgresTarget;
use crate::sandbox::Sandbox;

/// The environment variable that names the binary to try first.
const PROGRAM_VARIABLE: &str = "ROWLOCK_PGBOUNCER";

/// The users that may connect. None of them may use the administration console, which
/// `auth_type = any` would open to every client.
const USERS: &str = "\"postgres\" \"\"\n";

/// A PgBouncer in transaction pooling mode. It is stopped and removed on drop.
#[derive(Debug)]
pub struct PgBouncer {
    // Declared first, so that the pooler is dropped before its server.
    process: SupervisedProcess,
    server: Arc<PostgresServer>,
}

impl PgBouncer {
    /// Starts a pooler in front of `server` with `size` server connections per database.
    /// `connect_query`, unless empty, is SQL to run on each server connection when it is opened.
    ///
    /// # Errors
    /// Fails if PgBouncer is not installed or does not start.
    pub fn start(
        server: Arc<PostgresServer>,
        size: u8,
        connect_query: &str,
    ) -> Result<PgBouncer, ServerError> {
        PgBouncer::start_with(server, size, connect_query, "")
    }

    /// Like [`start`](Self::start). `settings` are lines for the section `[pgbouncer]` of the
    /// configuration file, which override the usual ones.
    ///
    /// # Errors
    /// Same as [`start`](Self::start).
    pub fn start_with(
        server: Arc<PostgresServer>,
        size: u8,
        connect_query: &str,
        settings: &str,
    ) -> Result<PgBouncer, ServerError> {
        let program = program();
        check_selection(PROGRAM_VARIABLE, "PgBouncer 1.21 or newer", |path| {
            program.as_deref() == Some(path)
        })?;
        let program = program.ok_or_else(not_installed)?;
        let directory = private_directory("pgb")
            .map_err(ServerError::system("create a temporary directory"))?;
        // Run as PostgreSQL's user, the only one that can access the server's socket directory.
        let user = User::for_server(directory.path(), &["postgres"])
            .map_err(ServerError::system("find an unprivileged user"))?;
        user.chown(directory.path())
            .map_err(ServerError::system("change the owner of a directory"))?;
        let file = directory.path().join("pgbouncer.ini");
        let text = configuration(directory.path(), server.directory(), size, connect_query);
        let text = text + settings;
        let users = (directory.path().join("users"), USERS);
        for (path, text) in [(file.clone(), text.as_str()), users] {
            let written = std::fs::write(&path, text).and_then(|()| user.chown(&path));
            written.map_err(ServerError::system("write the configuration files"))?;
        }
        let arguments: [&OsStr; 1] = [file.as_os_str()];
        // Any other signal makes PgBouncer wait for its clients.
        let process = SupervisedProcess::start(
            &program,
            &arguments,
            Vec::new(),
            "KILL",
            &user,
            directory,
            Sandbox::On,
        )?;
        let pooler = PgBouncer { process, server };
        pooler.wait_until_ready()?;
        Ok(pooler)
    }

    fn wait_until_ready(&self) -> Result<(), ServerError> {
        let socket = self.process.directory.path().join(".s.PGSQL.5432");
        let is_ready = || UnixStream::connect(&socket).is_ok();
        self.process.wait_until("pgbouncer", "FATAL", is_ready)
    }

    /// Returns a target that connects to `database` through the pooler, as the role `postgres`.
    pub fn target(&self, database: &str) -> PostgresTarget {
        self.server.target_at(self.directory(), database)
    }

    /// Returns the directory that holds the pooler's socket. It is removed with the pooler.
    pub fn directory(&self) -> &Path {
        self.process.directory.path()
    }

    /// Returns the server behind the pooler.
    pub fn server(&self) -> &Arc<PostgresServer> {
        &self.server
    }
}

/// Returns whether a suitable PgBouncer is installed.
pub fn pgbouncer_installed() -> bool {
    program().is_some()
}

fn not_installed() -> ServerError {
    ServerError::NotInstalled(format!(
        "PgBouncer 1.21 or newer is not installed: `pgbouncer` not found in \
         ${PROGRAM_VARIABLE}, on the PATH, in /usr/sbin or in the download directory; install \
         the package pgbouncer with your package manager"
    ))
}

/// Finds the first binary that tracks prepared statements per client (1.21 or newer). Older
/// versions cannot run statements with arguments.
fn program() -> Option<PathBuf> {
    let from_env = std::env::var_os(PROGRAM_VARIABLE).map(PathBuf::from);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let installed = std::env::split_paths(&path)
        .chain([PathBuf::from("/usr/sbin")])
        .map(|directory| directory.join("pgbouncer"));
    let downloaded = provisioned().map(|tree| tree.join("usr/sbin/pgbouncer"));
    let mut candidates = from_env.into_iter().chain(installed).chain(downloaded);
    candidates.find(|program| program.is_file() && is_new_enough(program))
}

fn is_new_enough(program: &Path) -> bool {
    let Ok(output) = Command::new(program).arg("--version").output() else {
        return false;
    };
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let number = text.split_whitespace().nth(1).unwrap_or_default();
    let mut parts = number
        .split('.')
        .map(|part| part.parse::<u32>().unwrap_or(0));
    (parts.next(), parts.next()) >= (Some(1), Some(21))
}

fn configuration(directory: &Path, server: &Path, size: u8, connect_query: &str) -> String {
    let connect = if connect_query.is_empty() {
        String::new()
    } else {
        format!(" connect_query='{}'", connect_query.replace('\'', "''"))
    };
    format!(
        "[databases]\n\
         * = host={server} port=5432 user=postgres{connect}\n\
         [pgbouncer]\n\
         listen_addr =\n\
         listen_port = 5432\n\
         unix_socket_dir = {directory}\n\
         auth_type = trust\n\
         auth_file = {directory}/users\n\
         pool_mode = transaction\n\
         default_pool_size = {size}\n\
         max_client_conn = 200\n\
         max_prepared_statements = 100\n\
         ignore_startup_parameters = extra_float_digits\n\
         server_lifetime = 86400\n\
         server_idle_timeout = 0\n\
         server_check_delay = 86400\n\
         query_wait_timeout = 60\n",
        server = server.display(),
        directory = directory.display(),
    )
}
