//! Records the HTTP requests that any command sends to an application, for `rowlock scan --server`.

mod login;
mod session;
mod tracker;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rowlock_program::{HttpProxy, Program, shell_word};
use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_reports::scan::ScanReport;

use self::session::{Recording, Session};
use self::tracker::Tracker;
use super::diff::{BaseCopy, Change, FileKind};
use super::{Edits, Event, Receiver, Remarks, Suite, TestRun};
use crate::live::Target;
use crate::run::real::{interruption, target_for, temporary_target};
use crate::run::{Case, Failure, ProgramScenario, RealServer, Services};
use crate::scan::options::{RecordingStage, ScanObserver, ScanOptions, program};
use crate::scan::request::capture::{Origin, Test};
use crate::scan::rows::state::States;
use crate::{Dialect, input, supervise};

/// An application, and the command that sends requests to it.
#[derive(Clone, Debug, Default)]
pub struct Traffic {
    /// The shell command that starts the application. It must listen on 127.0.0.1, at a fixed port
    /// or at the one that it gets in the variable `PORT` and in place of `{port}`.
    pub server: String,
    /// The program that sends the requests, followed by its arguments. It gets their address in the
    /// variables `BASE_URL` and `PORT`, and in place of `{url}` and `{port}`.
    pub command: Vec<String>,
    /// The SQL files and directories of migrations that run before the application starts.
    pub setup: Vec<PathBuf>,
    /// A shell command, such as the application's migrations, that runs before the files in
    /// `setup`.
    pub setup_command: Option<String>,
    /// The port to which the requests are sent, if it is fixed. It also selects among the fixed
    /// ports of the application.
    pub port: Option<u16>,
}

/// Calls `scan` with a suite whose requests are those of `traffic`.
pub(crate) fn with_suite(
    traffic: &Traffic,
    options: &ScanOptions,
    observer: &dyn ScanObserver,
    change: Option<&Change>,
    scan: impl FnOnce(&mut dyn Suite) -> Result<ScanReport, Failure>,
) -> Result<ScanReport, Failure> {
    let (before, after) = command_line(traffic, options);
    let mut recorder = Recorder {
        traffic,
        options,
        observer,
        command: before,
        change,
        recordings: BTreeMap::new(),
    };
    let mut report = supervise::catch(|| scan(&mut recorder))??;
    // Each recording has started the server once.
    report.cost.server_starts += recorder.recordings.len() as u64;
    for raced in &mut report.races {
        raced.race.command += &after;
    }
    Ok(report)
}

impl Traffic {
    /// Returns the same commands with their paths redirected to the copy of the project that has
    /// the base commit of a pull request.
    fn relocated(&self, base: &BaseCopy<'_>) -> Traffic {
        let setup = self
            .setup
            .iter()
            .filter_map(|value| match input::setup_sql(value) {
                Some(_) => Some(value.clone()),
                // The pull request may have added the file, which then does not exist on the base.
                None => Some(base.path(value)).filter(|path| path.exists()),
            });
        let exports = base.search_paths();
        let script = |text: &String| exports.clone() + &base.relocate(text);
        let mut command = shell(&format!("{exports}exec \"$0\" \"$@\""));
        command.extend(self.command.iter().map(|word| base.relocate(word)));
        Traffic {
            server: script(&self.server),
            command,
            setup: setup.collect(),
            setup_command: self.setup_command.as_ref().map(script),
            port: self.port,
        }
    }
}

/// Presents the user's command that sends HTTP requests as a test suite. The command runs only once
/// for each version of the code, and later runs of the "tests" are served from that recording.
struct Recorder<'a> {
    traffic: &'a Traffic,
    options: &'a ScanOptions,
    observer: &'a dyn ScanObserver,
    /// The command line of the scan, up to the traffic command.
    command: String,
    change: Option<&'a Change>,
    /// The recording of each version of the code. The key is `None` for the working directory. For
    /// the base commit of a pull request, it is `Some(true)` with the base's own test files, and
    /// `Some(false)` with those of the pull request.
    recordings: BTreeMap<Option<bool>, Recording>,
}

impl Suite for Recorder<'_> {
    fn has_named_tests(&self) -> bool {
        false
    }

    fn run(&mut self, run: &TestRun<'_>, receive: &Receiver<'_>) -> Result<Remarks, Failure> {
        let base = run.version.base;
        let record_with =
            |traffic: &Traffic| record(traffic, self.options, run.version.states, self.observer);
        // All traffic is recorded before any race starts, because the instances of the application
        // that a race starts could disturb the traffic.
        let recording =
            match (
                self.recordings.entry(base.map(|base| base.has_own_tests)),
                base,
            ) {
                (Entry::Occupied(known), _) => known.into_mut(),
                (Entry::Vacant(entry), None) => entry.insert(record_with(self.traffic)?),
                (Entry::Vacant(entry), Some(base)) => {
                    self.observer
                        .repeating("Running the traffic command on the base commit");
                    // A failure on the base does not end the scan, because the pull request may be what
                    // makes the application start.
                    entry.insert(record_with(&self.traffic.relocated(base)).unwrap_or_else(
                        |failure| Recording {
                            problem: Some(failure.to_string()),
                            ..Recording::default()
                        },
                    ))
                }
            };
        let problem = recording.problem.clone();
        if recording.tests.is_empty() && base.is_none() {
            return Err(Failure::Usage(problem.unwrap_or_default()));
        }
        let mut tests = tests_of(recording, &self.command);
        if let Some(names) = &run.tests {
            tests.retain(|test| names.contains(&&*test.origin.name));
        }
        for test in tests {
            receive(Event::Test(test));
        }
        Ok(Remarks {
            problem,
            ..Remarks::default()
        })
    }

    fn edits(&self) -> Edits {
        let mut changed = self
            .change
            .iter()
            .flat_map(|change| change.files_of(FileKind::Application));
        Edits {
            has_others: changed.next().is_some(),
            ..Edits::default()
        }
    }
}

/// Turns each part of a recording into a test. The real tests are unknown, so each is named after
/// the numbers of its requests, as in `requests 4 to 7`.
fn tests_of(recording: &Recording, command: &str) -> Vec<Test> {
    let mut tests = Vec::new();
    let mut last = 0;
    for (position, requests) in recording.tests.iter().enumerate() {
        let first = last + 1;
        last += requests.len();
        let origin = Origin {
            name: if first == last {
                format!("request {first}")
            } else {
                format!("requests {first} to {last}")
            },
            command: command.to_owned(),
            selector: None,
            route_option: "--only",
        };
        tests.push(Test {
            origin,
            position,
            has_passed: true,
            has_failed: false,
            total: recording.tests.len(),
            shared_file: None,
            waits: false,
            requests: requests.clone(),
        });
    }
    tests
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

/// Returns the database server on which the traffic is recorded. It is always a temporary one. If
/// the user has chosen a kind or version of temporary server for the races, it is the same.
fn target(options: &ScanOptions, case: &Case) -> Result<Target, Failure> {
    match &options.check.real {
        Some(target @ (Target::Postgres | Target::PostgresVersion(_) | Target::MySql(..))) => {
            target_for(case, Some(target))
        }
        None if options.check.real_server == RealServer::Never => Err(Failure::Usage(
            "--server records the application's requests on a temporary database server, which \
             `--real-server never` rules out; use `--real-server auto`"
                .into(),
        )),
        _ => temporary_target(case),
    }
}

/// Returns a `Case` that is never checked. It only carries the user's setup command and files,
/// which prepare the database on which the requests are recorded.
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

fn record(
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
    services.trusted.push(http.service());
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

/// Returns the command line that repeats this scan, in two parts: the options, and ` -- ` with the
/// traffic command. Further options, such as `--only`, can be inserted between them.
fn command_line(traffic: &Traffic, options: &ScanOptions) -> (String, String) {
    let rowlock = program();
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
    for address in &options.services.trusted {
        add("trust-service", address);
    }
    if options.is_thorough {
        line += " --thorough";
    }
    let words = Vec::from_iter(traffic.command.iter().map(|word| shell_word(word)));
    (line, format!(" -- {}", words.join(" ")))
}
