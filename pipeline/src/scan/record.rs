//! Records the HTTP requests that any command sends to an application, for `rowlock scan --server`.

mod login;
mod session;
mod tracker;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rowlock_program::{HttpProxy, Program, shell_word};
use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_reports::scan::ScanReport;

use self::session::{Recording, Session};
use self::tracker::Tracker;
use super::capture::{Origin, Test};
use super::queue::Wait;
use super::state::States;
use super::{RecordingStage, ScanObserver, ScanOptions, lock, workers};
use crate::live::Target;
use crate::run::real::{interruption, target_for, temporary_target};
use crate::run::{Case, Failure, ProgramScenario, RealServer, Services};
use crate::{Dialect, input};

/// An application, and the command that sends requests to it.
#[derive(Clone, Debug, Default)]
pub struct Traffic {
    /// The shell command that starts the application. It must listen on 127.0.0.1, at a fixed port or
    /// at the one that it gets in the variable `PORT` and in place of `{port}`.
    pub server: String,
    /// The program that sends the requests, followed by its arguments. It gets their address in the
    /// variables `BASE_URL` and `PORT`, and in place of `{url}` and `{port}`.
    pub command: Vec<String>,
    /// The SQL files and directories of migrations that run before the application starts.
    pub setup: Vec<PathBuf>,
    /// A shell command that runs before those.
    pub setup_command: Option<String>,
    /// The port to which the requests are sent, if it is fixed. It also selects among the fixed ports of
    /// the application.
    pub port: Option<u16>,
}

/// Runs an application and its traffic on a temporary server, and then races the requests.
///
/// # Errors
/// Fails if the database server or the application does not start, if the setup fails, if no request
/// arrives, if a service is a database server, or if the application uses only SQLite. A failure of the traffic command is otherwise part of the report.
pub fn record(
    traffic: &Traffic,
    options: &ScanOptions,
    progress: &dyn ScanObserver,
) -> Result<ScanReport, Failure> {
    workers::require_confinement()?;
    let (before, after) = command_line(traffic, options);
    let mut report = workers::run(options, progress, |scan| {
        let database_url = std::env::var("DATABASE_URL").ok();
        scan.protect(database_url.as_slice())?;
        // The races come later, because other instances of the application could disturb the traffic.
        let recording = run(traffic, options, &scan.states, progress)?;
        if recording.tests.is_empty() {
            return Err(Failure::Usage(recording.problem.unwrap_or_default()));
        }
        lock(&scan.results).problem = recording.problem;
        let mut last = 0;
        for requests in recording.tests {
            let first = last + 1;
            last += requests.len();
            let origin = Origin {
                name: if first == last {
                    format!("request {first}")
                } else {
                    format!("requests {first} to {last}")
                },
                command: before.clone(),
                selector: None,
                route_option: "--only",
            };
            scan.add(Test { origin, requests }, Wait::Never);
        }
        Ok(())
    })?;
    // The recording has started the server once.
    report.cost.server_starts += 1;
    for raced in &mut report.races {
        raced.race.command += &after;
    }
    Ok(report)
}

fn failure(error: ProxyError) -> Failure {
    match error {
        ProxyError::Server(message) => Failure::Environment(message),
        ProxyError::Invalid(message) | ProxyError::Departed(message) => Failure::Usage(message),
        ProxyError::Unsupported(message) => Failure::Incomplete(message),
    }
}

fn shell(command: &str) -> Vec<String> {
    ["sh", "-c", command].map(str::to_owned).into()
}

/// Returns the server to record on: that of the races, unless that is an existing one.
fn target(options: &ScanOptions, case: &Case) -> Result<Target, Failure> {
    match &options.check.real {
        Some(target @ (Target::Postgres | Target::PostgresVersion(_) | Target::MySql(..))) => {
            target_for(case, Some(target))
        }
        None if options.check.real_server == RealServer::Never => Err(Failure::Usage(
            "--server records on a temporary server, which `--real-server never` rules out".into(),
        )),
        _ => temporary_target(case),
    }
}

/// Returns a case that has the setup.
fn setup_case(traffic: &Traffic, options: &ScanOptions) -> Result<Case, Failure> {
    let dialect = options.database.unwrap_or(Dialect::Postgres);
    let scenario = ProgramScenario {
        databases: vec![(dialect, input::read_setup(&traffic.setup, &[], dialect)?)],
        setup_command: traffic.setup_command.as_deref().map_or(Vec::new(), shell),
        process: "server".to_owned(),
        command: shell(&traffic.server),
        count: 1,
        services: options.services.clone(),
        ..ProgramScenario::default()
    };
    let named = &options.check.filter.databases;
    let defaults = input::default_versions()?;
    let scenario = input::on_versions(named, defaults, |versions| scenario.build(versions));
    let mut scenario = scenario.map_err(|error| Failure::Files(input::diagnostics(&error)))?;
    Ok(scenario.cases.remove(0))
}

fn run(
    traffic: &Traffic,
    options: &ScanOptions,
    states: &States,
    progress: &dyn ScanObserver,
) -> Result<Recording, Failure> {
    progress.recording(RecordingStage::Setup);
    let case = setup_case(traffic, options)?;
    let target = target(options, &case)?;
    let http = HttpProxy::listen(traffic.port.unwrap_or(0)).map_err(|error| {
        let port = traffic
            .port
            .map_or(String::new(), |n| format!(" on port {n}"));
        Failure::Environment(format!("cannot listen for requests{port}: {error}"))
    })?;
    let program = |argv: &[String], port: u16, services: &Services| {
        let argv = argv.iter().map(|w| w.replace("{port}", &port.to_string()));
        Program::command(argv.collect(), None)
            .using(services)
            .with_variable("PORT", port.to_string())
    };
    let mut services = case.setup_services();
    let command: Arc<[String]> = shell(&traffic.server).into();
    let server = program(&command, http.server_port(), &services)
        .listening_at(http.server_port())
        .with_virtual_timers();
    services.ignored.push(http.service());
    let url = format!("http://{}", http.service());
    let argv = Vec::from_iter(traffic.command.iter().map(|w| w.replace("{url}", &url)));
    let client = program(&argv, http.port(), &services).with_variable("BASE_URL", &url);

    let mut proxy = Proxy::open(&target, options.check.sandbox).map_err(failure)?;
    let recorded = proxy.host(&case, &interruption(Duration::ZERO), |live| {
        let tracker = Tracker::new(&http, states, target.dialect(), command);
        Session::start(live, &http, tracker, http.server(server), progress)?
            .record(http.client(client))
    });
    recorded.map_err(failure)?
}

/// Returns the command line of the scan, divided where further options can be added.
fn command_line(traffic: &Traffic, options: &ScanOptions) -> (String, String) {
    let rowlock = super::program();
    let mut line = format!("{rowlock} scan --server {}", shell_word(&traffic.server));
    let mut add = |option: &str, value: &dyn std::fmt::Display| {
        line += &format!(" --{option} {}", shell_word(&value.to_string()));
    };
    if let Some(command) = &traffic.setup_command {
        add("setup-command", command);
    }
    for path in &traffic.setup {
        add("setup", &path.display());
    }
    traffic.port.iter().for_each(|port| add("port", port));
    if let Some(database) = options.database {
        let prefix = if options.is_simulated { "sim:" } else { "" };
        let named = &options.check.filter.databases;
        let version = named.iter().find_map(|name| name.version());
        let version = version.map_or(String::new(), |version| format!(":{}", version.number()));
        add("on", &format!("{prefix}{}{version}", database.name()));
    }
    options.ignore.iter().for_each(|name| add("ignore", name));
    for address in &options.services.allowed {
        add("allow-service", address);
    }
    for address in &options.services.ignored {
        add("ignore-service", address);
    }
    if options.is_thorough {
        line += " --thorough";
    }
    let words = Vec::from_iter(traffic.command.iter().map(|word| shell_word(word)));
    (line, format!(" -- {}", words.join(" ")))
}
