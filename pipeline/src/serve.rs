//! Runs a simulated database that ordinary clients can connect to, as `rowlock serve` does.

use std::cell::Cell;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use rowlock_model::{psql_script, sql_text};
use rowlock_scenarios::setup::Setup;
use rowlock_wire::protocol_of;
use rowlock_wire::serve::{Listener, ServeError, Server};

use crate::report::Diagnostic;
use crate::run::Failure;
use crate::{DbError, Dialect, Limits, ServerVersion, database, input, supervise};

/// The server to run.
#[derive(Clone, Debug)]
pub struct ServeOptions {
    /// The simulated server, which must not be SQLite.
    pub version: ServerVersion,
    /// The TCP port on 127.0.0.1, or `None` for a free one.
    pub port: Option<u16>,
    /// The directory of a Unix socket to listen on instead.
    pub socket: Option<PathBuf>,
    /// The SQL files or migrations directories to execute before clients connect.
    pub setup: Vec<PathBuf>,
    /// The statements that run after the setup.
    pub rows: Vec<String>,
    /// The program to run against the server, followed by its arguments, or nothing.
    pub command: Vec<OsString>,
    /// Whether the command may connect to addresses other than the server's.
    pub allow_network: bool,
    /// The limits for each statement.
    pub limits: Limits,
}

/// How the server ended.
#[derive(Clone, Copy, Debug)]
pub struct Served {
    /// The exit status of the command, if there was one.
    pub status: Option<ExitStatus>,
    /// Whether a statement hit a bug in Rowlock.
    pub has_panicked: bool,
}

/// Serves until the command ends, or without one until [`supervise::interrupt`] is called.
/// `on_ready` receives the URL once the setup has run. `on_failure` receives each statement that is
/// not supported or hits a bug; the server then keeps running.
///
/// # Errors
/// Fails if the socket cannot be opened, the setup fails or the command cannot be run.
pub fn run(
    args: &ServeOptions,
    on_ready: impl FnOnce(&str) -> Result<(), Failure>,
    on_failure: &dyn Fn(&Failure),
) -> Result<Served, Failure> {
    let limits = args.limits.clone();
    let mut engine = database::direct(args.version);
    let has_panicked = Cell::new(false);
    let dialect = engine.dialect();
    let listener = match &args.socket {
        Some(directory) => Listener::unix(protocol_of(dialect), directory),
        None => Listener::tcp(protocol_of(dialect), args.port.unwrap_or(0)),
    };
    let listener = listener.map_err(|error| failure(ServeError::Socket(error)))?;
    let url = listener.url();
    let server = Server::new(&mut engine, listener, |sql, error| {
        let problem = diagnostic("statement", sql, error.position.unwrap_or(0), error);
        on_failure(&Failure::Files(vec![problem]));
    });
    let mut server = server.map_err(failure)?;
    server.allow_databases(|| database::direct(args.version));
    if let Some(setup) = input::load_setup(&args.setup, &args.rows, dialect, &limits)? {
        supervise::run(&limits, || set_up(&mut server, &setup, dialect))??;
    }
    server.isolate_statements(limits, |panic| {
        on_failure(&supervise::internal_error(panic));
        has_panicked.set(true);
    });
    on_ready(&url)?;
    let status = match args.command.split_first() {
        Some((program, arguments)) => {
            let mut command = Command::new(program);
            command.args(arguments);
            let status = server.run_command(command, args.allow_network);
            Some(status.map_err(failure)?)
        }
        None => {
            let _ctrl_c = supervise::watch_ctrl_c();
            server.run(supervise::is_interrupted).map_err(failure)?;
            None
        }
    };
    let has_panicked = has_panicked.get();
    Ok(Served {
        status,
        has_panicked,
    })
}

fn failure(error: ServeError) -> Failure {
    match error {
        ServeError::Panic(panic) => supervise::internal_error(&panic),
        ServeError::Command(error) if error.is_invalid_command() => {
            Failure::Usage(error.to_string())
        }
        error => Failure::Environment(error.to_string()),
    }
}

fn set_up(server: &mut Server<'_>, setup: &Setup, dialect: Dialect) -> Result<(), Failure> {
    if dialect != Dialect::Postgres {
        return server.load(&setup.text).map_err(|error| {
            Failure::Files(vec![input::setup_diagnostic(setup, error.position, &error)])
        });
    }
    let script = psql_script::translate(&setup.text, &[setup.text.to_string()]);
    let problem = |error: &DbError, at: usize| input::setup_diagnostic(setup, Some(at), error);
    if !script.problems.is_empty() {
        let problems = script.problems.iter();
        let problems = problems.map(|error| problem(error, error.position.unwrap_or(0)));
        return Err(Failure::Files(problems.collect()));
    }
    let ranges = sql_text::statements(&script.sql, Dialect::Postgres);
    let statements: Vec<&str> = ranges
        .iter()
        .map(|range| &script.sql[range.clone()])
        .collect();
    server.set_up(&statements).map_err(|errors| {
        let problems = errors.iter().map(|(index, error)| {
            let at = ranges[*index].start + error.position.unwrap_or(0);
            problem(error, script.source_offset(at))
        });
        Failure::Files(problems.collect())
    })
}

/// Describes an error at byte `at` of `text`.
fn diagnostic(path: &str, text: &str, at: usize, error: &DbError) -> Diagnostic {
    Diagnostic {
        source: text.to_owned(),
        span: Some(at..at + 1),
        ..Diagnostic::file(path, error.full_message())
    }
}
