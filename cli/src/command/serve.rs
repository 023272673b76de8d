//! `rowlock serve`: runs a simulated database that ordinary clients can connect to.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process;

use rowlock_pipeline::input::default_versions;
use rowlock_pipeline::run::Failure;
use rowlock_pipeline::serve::{self, ServeOptions};
use rowlock_pipeline::{DatabaseName, ServerVersion};

use crate::config::{parse_max_memory, parse_time_ms};
use crate::exit::Exit;
use crate::interrupt;
use crate::output::Output;

/// Run a simulated PostgreSQL, MySQL or MariaDB that any client can connect to
///
/// The server runs on the real clock and keeps its data in memory. It accepts any user and database
/// name without a password, and only from this machine. Without a command, it prints its URL and
/// runs until Ctrl-C. With a command, it sets DATABASE_URL and the PG* or MYSQL_* variables, runs
/// the command, and exits with the command's status.
///
/// Use it to find out whether the simulator supports your driver, your migrations and your queries.
/// It executes statements as they arrive, and tries no other orders. A statement that it does not
/// support fails with a message that starts with `rowlock: not modeled`, and is also printed once on
/// standard error. `rowlock run` can still check such a program, if a real server is installed.
///
/// `CREATE DATABASE` creates a separate, empty database, as Django's test runner requires. Any other
/// name leads to the database that --setup has filled.
///
/// On Linux, only you and root can connect to the port. On macOS, every user of the machine can, unless
/// you pass --socket.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  rowlock serve --setup schema.sql -- npm test
  rowlock serve --on sim:mysql --port 3307")]
pub(crate) struct Args {
    /// TCP port on 127.0.0.1 [default: a free port]
    #[arg(long, value_name = "N")]
    port: Option<u16>,
    /// Listen on a Unix socket in this directory instead
    #[arg(long, value_name = "DIR", conflicts_with = "port")]
    socket: Option<PathBuf>,
    /// SQL that creates the initial state, as text or as the path of a file or a migrations directory
    /// (repeatable)
    #[arg(long, value_name = "PATH|SQL")]
    setup: Vec<PathBuf>,
    /// Statement that inserts initial rows, after --setup (repeatable)
    #[arg(long, value_name = "SQL")]
    rows: Vec<String>,
    /// Database to simulate: sim:postgres, sim:mysql or sim:mariadb, optionally with a version
    #[arg(long, value_name = "DATABASE", default_value = "sim:postgres")]
    on: String,
    /// Let the command connect to any network address, including those of your own databases. By
    /// default, it can reach only the simulated database. A debugger needs this option too
    #[arg(long, requires = "command")]
    allow_network: bool,
    /// Command to run, with its arguments
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<std::ffi::OsString>,
    /// Maximum memory use of one statement, such as 512M or 8G
    #[arg(
        long,
        value_name = "BYTES",
        env = "ROWLOCK_MAX_MEMORY",
        help_heading = "Limits"
    )]
    max_memory: Option<String>,
    /// Cancel a statement that computes for longer than this, such as 500ms, 30s or 5min
    #[arg(long, value_name = "DURATION", help_heading = "Limits")]
    statement_timeout: Option<String>,
}

/// Serves until Ctrl-C. With a command, serves until it ends and exits with its status.
pub(crate) fn run(args: Args, output: &Output) -> Result<Exit, Failure> {
    let mut limits = parse_max_memory(args.max_memory.as_deref())?;
    if let Some(time) = &args.statement_timeout {
        limits.time_ms = parse_time_ms("--statement-timeout", time)?;
    }
    let options = ServeOptions {
        limits,
        version: parse_version(&args.on)?,
        port: args.port,
        socket: args.socket,
        setup: args.setup,
        rows: args.rows,
        command: args.command,
        allow_network: args.allow_network,
    };
    let on_ready = |url: &str| {
        // The terminal also sends Ctrl-C to the command, which may need the server to shut down.
        interrupt::install_handler();
        if options.command.is_empty() {
            output.line(url)
        } else {
            Ok(())
        }
    };
    let served = serve::run(&options, on_ready, &|failure| {
        output.report_failure(failure)
    })?;
    match served.status {
        _ if served.has_panicked => Ok(Exit::Internal),
        Some(status) => process::exit(status.code().unwrap_or(128 + status.signal().unwrap_or(0))),
        None => Ok(Exit::Passed),
    }
}

fn parse_version(on: &str) -> Result<ServerVersion, Failure> {
    let usage = |message: &str| Failure::Usage(format!("--on: {message}"));
    let expected = "expected sim:postgres, sim:mysql or sim:mariadb, optionally with a version";
    // Anything else may be a URL with a password, which must not be printed.
    let name = on.strip_prefix("sim:").filter(|name| !name.contains('@'));
    let name = name.ok_or_else(|| usage(expected))?.parse::<DatabaseName>();
    match default_versions()?.resolve(name.map_err(|error| usage(&error.to_string()))?) {
        ServerVersion::Sqlite => Err(usage(expected)),
        version => Ok(version),
    }
}
