//! `rowlock serve`: runs a simulated database that ordinary clients can connect to.

use std::cell::Cell;
use std::os::unix::process::ExitStatusExt;
use std::process::{self, Command};

use rowlock::input::default_versions;
use rowlock::internals::engine::database::BoxedEngine;
use rowlock::internals::model::{psql_script, sql_text};
use rowlock::internals::scenarios::setup::Setup;
use rowlock::internals::wire::protocol_of;
use rowlock::internals::wire::serve::{Listener, ServeError, Server};
use rowlock::report::Diagnostic;
use rowlock::run::Failure;
use rowlock::{DatabaseName, DbError, Dialect, ServerVersion, input, supervise};

use crate::config::parse_resources;
use crate::exit::Exit;
use crate::output::Output;
use crate::{args, harnesses, interrupt};

/// Serves until Ctrl-C. With a command, serves until it ends and exits with its status.
pub(crate) fn run(args: &args::Serve, output: &Output) -> Result<Exit, Failure> {
    let limits = parse_resources(&args.resources)?;
    let mut engine = engine(&args.on)?;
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
        output.report_failure(&Failure::Files(vec![problem]));
    });
    let mut server = server.map_err(failure)?;
    if let Some(setup) = input::read_setup(&args.setup, dialect)? {
        supervise::run(&limits, || set_up(&mut server, &setup, dialect))??;
    }
    server.isolate_statements(limits, |panic| {
        output.report_failure(&supervise::internal_error(panic));
        has_panicked.set(true);
    });
    // The terminal also sends Ctrl-C to the command, which may need the server to shut down.
    interrupt::install_handler();
    let Some((program, arguments)) = args.command.split_first() else {
        output.line(&url)?;
        let _ctrl_c = supervise::watch_ctrl_c();
        server.run(supervise::is_interrupted).map_err(failure)?;
        return Ok(match has_panicked.get() {
            true => Exit::Internal,
            false => Exit::Passed,
        });
    };
    let mut command = Command::new(program);
    command.args(arguments);
    let status = server.run_command(command, args.allow_network);
    let status = status.map_err(failure)?;
    if has_panicked.get() {
        return Ok(Exit::Internal);
    }
    process::exit(status.code().unwrap_or(128 + status.signal().unwrap_or(0)))
}

fn failure(error: ServeError) -> Failure {
    match error {
        ServeError::Panic(panic) => supervise::internal_error(&panic),
        error => Failure::Environment(error.to_string()),
    }
}

fn engine(on: &str) -> Result<BoxedEngine, Failure> {
    let usage = |message: &str| Failure::Usage(format!("--on: {message}"));
    let expected = "expected sim:postgres, sim:mysql or sim:mariadb, optionally with a version";
    // Anything else may be a URL with a password, which must not be printed.
    let name = on.strip_prefix("sim:").filter(|name| !name.contains('@'));
    let name = name.ok_or_else(|| usage(expected))?.parse::<DatabaseName>();
    match default_versions()?.resolve(name.map_err(|error| usage(&error.to_string()))?) {
        ServerVersion::Sqlite => Err(usage(expected)),
        version => Ok(harnesses::simulator(version)),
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
