//! Receives the requests of tests from a plugin of a test runner, such as `pytest --rowlock-scan`.
//!
//! The plugin connects to a Unix socket, once for each process that runs tests, and both sides send one
//! JSON object per line. Rowlock begins with a [`Greeting`]. Each
//! [`Message`] then gets one [`Reply`]. Before that, Rowlock may send [`Question`]s, each of which gets
//! a reply too.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use rowlock_model::redact::{self, Secrets};
use rowlock_program::{Supervisor, is_confined, is_supervision_available};
use rowlock_reports::scan::{Reason, ScanReport};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::capture::{Captured, Handler, Origin, PausedFork, Replay, Test};
use super::nesting::Nesting;
use super::queue::Wait;
use super::state::{Additions, Models, Source, State};
use super::workers::{Scan, require_confinement, run};
use super::{ScanObserver, ScanOptions, dump, lock};
use crate::run::Failure;
use crate::{Dialect, sanitize, supervise};

/// The interval at which Rowlock looks for a connection, and for the death of the test runner.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Serialize)]
struct Greeting {
    /// The value of `--on`.
    database: Option<&'static str>,
    /// The seccomp filter that a [`PausedFork`] installs, if its children can be supervised.
    filter: Option<Vec<u8>>,
    /// Whether its children get a private view of the files.
    confined: bool,
}

impl Greeting {
    fn new(database: Option<Dialect>) -> io::Result<Greeting> {
        let confined = is_confined().map_err(io::Error::other)?;
        let filter =
            is_supervision_available().then(|| Supervisor::filter(&Default::default(), confined));
        Ok(Greeting {
            database: database.map(Dialect::name),
            filter: filter.transpose()?,
            confined,
        })
    }
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Message {
    /// Precedes a request. The reply is a number that names the state until the next `Test`.
    State {
        /// The kind of the tests' database.
        database: String,
        /// The addresses of the tests' database servers, as `HOST:PORT` or the path of a Unix socket.
        #[serde(default)]
        addresses: Vec<String>,
        #[serde(flatten)]
        additions: Additions,
    },
    /// Follows a test that has passed. The reply comes when the tests may go on, and tells whether the
    /// time budget is spent, so that no more of them are to be recorded.
    Test {
        name: String,
        /// The command line that scans this test.
        command: String,
        /// The arguments of the test runner, whose secrets are masked.
        #[serde(default)]
        arguments: Vec<String>,
        /// The argument in it that selects this test.
        selector: Option<String>,
        /// Whether its races must be over before the tests go on.
        waits: bool,
        /// The share of all tests that has now run, from 0 to 1, if it is known.
        share: Option<f64>,
        requests: Vec<Request>,
        /// Remarks for the summary.
        #[serde(default)]
        notes: Vec<String>,
    },
    /// Gives the number of tests that a process has run after it stopped recording.
    Unrecorded { tests: usize },
    /// Follows the last test of a process.
    Nesting(Nesting),
    /// Asks for a version of each line that is safe to print.
    Sanitize { lines: Vec<String> },
    /// Follows the last test of all processes.
    End {
        /// Why requests may be missing, such as an error in the plugin.
        problem: Option<String>,
    },
}

#[derive(Deserialize)]
struct Request {
    method: String,
    path: String,
    route: String,
    status: u16,
    statements: Vec<String>,
    #[serde(default)]
    environment: String,
    state: Option<usize>,
    /// The socket of its [`PausedFork`].
    socket: Option<PathBuf>,
    /// The reason for which it cannot be raced.
    skip: Option<String>,
    /// The advice that the user gets for that.
    remedy: Option<String>,
    #[serde(default)]
    contents: Contents,
}

/// The parts of a request and of its surroundings in which secrets are looked for.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Contents {
    query: String,
    /// The body, in each form in which the framework has it.
    bodies: Vec<String>,
    /// The headers of the request and of its response.
    headers: Vec<(String, String)>,
    /// The parameters of its route.
    parameters: BTreeMap<String, String>,
    /// The environment variables of the test, and the settings of the application.
    variables: Vec<(String, String)>,
    /// See [`Captured::choices`].
    choices: BTreeSet<String>,
}

impl Contents {
    fn add_to(&self, secrets: &mut Secrets) {
        secrets.add_request(&format!("?{}", self.query), "");
        for body in &self.bodies {
            secrets.add_request("", body);
        }
        for (name, value) in &self.headers {
            secrets.add_header(name, value);
        }
        for (name, value) in &self.parameters {
            secrets.add_field(name, value);
        }
        for (name, value) in &self.variables {
            secrets.add_variable(name, value);
        }
    }
}

#[derive(Serialize)]
#[serde(tag = "ask", rename_all = "lowercase")]
enum Question<'a> {
    /// Asks for the rows of a query on the test's own connection, as strings or nulls.
    Query { sql: &'a str },
    /// Asks for the URL of the tests' database.
    Url,
    /// Asks for the [`Models`] in a database of this kind.
    Schema { database: &'a str },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Reply<T> {
    Ok(T),
    Error(String),
}

struct Client(BufReader<UnixStream>);

impl Client {
    fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let line = serde_json::to_string(message)? + "\n";
        self.0.get_mut().write_all(line.as_bytes())
    }

    /// Returns `None` if the connection has been closed.
    fn receive<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        if line.ends_with('\n') {
            Ok(Some(serde_json::from_str(&line)?))
        } else {
            Ok(None)
        }
    }

    fn ask<T: DeserializeOwned>(&mut self, question: &Question<'_>) -> Result<T, String> {
        match self.send(question).and_then(|()| self.receive()) {
            Ok(Some(Reply::Ok(value))) => Ok(value),
            Ok(Some(Reply::Error(message))) => Err(message),
            Ok(None) => Err("the test process has ended".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Serves the connection until it is closed. Returns whether the tests have ended.
    fn serve(&mut self, scan: &Scan<'_>) -> io::Result<bool> {
        self.send(&Greeting::new(scan.states.target)?)?;
        let mut states = Vec::new();
        while let Some(message) = self.receive()? {
            match message {
                Message::State {
                    database,
                    addresses,
                    additions,
                } => {
                    let dialect = database.parse().map_err(io::Error::other)?;
                    let state = scan
                        .protect(&addresses)
                        .map_err(|failure| failure.to_string())
                        .and_then(|()| scan.states.read(dialect, self, additions));
                    let reply = match state {
                        Ok(state) => {
                            states.push(state);
                            Reply::Ok(states.len() - 1)
                        }
                        Err(reason) => Reply::Error(reason),
                    };
                    self.send(&reply)?;
                }
                Message::Test {
                    name,
                    command,
                    arguments,
                    selector,
                    waits,
                    share,
                    requests,
                    notes,
                } => {
                    redact::remember(|secrets| secrets.add_arguments(&arguments));
                    lock(&scan.results).notes.extend(notes);
                    if let Some(share) = share {
                        scan.set_share_of_tests(share);
                    }
                    let states = std::mem::take(&mut states);
                    let test = Test {
                        origin: Origin {
                            name,
                            command,
                            selector,
                            route_option: "--rowlock-only",
                        },
                        requests: requests.into_iter().map(|r| r.capture(&states)).collect(),
                    };
                    let wait = if waits { Wait::ForEnd } else { Wait::ForStart };
                    scan.add(test, wait);
                    self.send(&Reply::Ok(scan.is_spent()))?;
                }
                Message::Unrecorded { tests } => {
                    lock(&scan.results).unrecorded += tests;
                    self.send(&Reply::Ok(()))?;
                }
                Message::Nesting(nesting) => {
                    lock(&scan.results).nestings.push(nesting);
                    self.send(&Reply::Ok(()))?;
                }
                Message::Sanitize { lines } => {
                    let lines = lines.iter().map(|line| sanitize::text(line, false));
                    self.send(&Reply::Ok(Vec::from_iter(lines)))?;
                }
                Message::End { problem } => {
                    lock(&scan.results).problem = problem;
                    return self.send(&Reply::Ok(())).map(|()| true);
                }
            }
        }
        Ok(false)
    }
}

impl Source for Client {
    fn query(&mut self, sql: &str) -> Result<Vec<Vec<String>>, String> {
        let rows: Vec<Vec<Option<String>>> = self.ask(&Question::Query { sql })?;
        let text = |value: Option<String>| value.unwrap_or_else(|| "NULL".to_owned());
        let rows = rows.into_iter();
        Ok(Vec::from_iter(
            rows.map(|row| row.into_iter().map(text).collect()),
        ))
    }

    fn dump_schema(&mut self) -> Result<String, String> {
        let url: String = self.ask(&Question::Url)?;
        dump::schema(&url)
    }

    fn model_schema(&mut self, target: Dialect) -> Result<Models, String> {
        let database = target.name();
        self.ask(&Question::Schema { database })
    }
}

impl Request {
    fn capture(self, states: &[Arc<State>]) -> Captured {
        redact::remember(|secrets| self.contents.add_to(secrets));
        let fork = self.socket.map(|socket| PausedFork { socket });
        let state = self.state.and_then(|at| states.get(at)).cloned();
        let mut input = vec![self.path.clone(), self.contents.query];
        input.extend(self.contents.bodies);
        Captured {
            input: input.join("\n"),
            headers: Captured::hash_headers(&self.contents.headers),
            method: self.method,
            path: self.path,
            route: self.route,
            status: self.status,
            statements: self.statements,
            was_denied: false,
            choices: self.contents.choices,
            environment: self.environment,
            replay: match (self.skip, state.zip(fork.map(Handler::Fork))) {
                (None, Some((state, handler))) => Ok(Replay { state, handler }),
                (reason, _) => Err(Reason::Obstacle {
                    cause: reason.unwrap_or_else(|| "it was not recorded".to_owned()),
                    remedy: self.remedy,
                }),
            },
        }
    }
}

/// Races the requests that the plugin of a test runner reports on a Unix socket, which this creates.
/// The test runner must be the parent of this process. Its death interrupts the scan.
///
/// # Errors
/// Fails if a service is a database server, if the socket cannot be created, if the plugin violates the
/// protocol, or if no race can run.
pub fn capture(
    socket: &Path,
    options: &ScanOptions,
    progress: &dyn ScanObserver,
) -> Result<ScanReport, Failure> {
    // The test runner waits for the socket, so it stops before its first test.
    require_confinement()?;
    let failed = |error| Failure::Environment(format!("{}: {error}", socket.display()));
    let parent = parent_id();
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                if parent_id() != parent {
                    return supervise::interrupt();
                }
                thread::sleep(POLL_INTERVAL);
            }
        });
        // The tests wait for the socket, so they do not start if the scan refuses its services.
        let recorder = |scan: &Scan<'_>| {
            let listener = UnixListener::bind(socket).map_err(failed)?;
            listener.set_nonblocking(true).map_err(failed)?;
            accept(&listener, scan).map_err(failed)
        };
        let report = supervise::catch(|| run(options, progress, recorder));
        is_done.store(true, Relaxed);
        Ok(ScanReport {
            option_prefix: "rowlock-",
            ..report??
        })
    })
}

/// Serves each connection on a thread, until the tests have ended.
fn accept(listener: &UnixListener, scan: &Scan<'_>) -> io::Result<()> {
    thread::scope(|scope| {
        let mut clients = Vec::new();
        let mut streams = Vec::new();
        let mut has_ended = || -> io::Result<bool> {
            match listener.accept() {
                Ok((stream, _)) => {
                    stream.set_nonblocking(false)?;
                    streams.push(stream.try_clone()?);
                    let mut client = Client(BufReader::new(stream));
                    clients.push(scope.spawn(move || client.serve(scan)));
                }
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) => thread::sleep(POLL_INTERVAL),
            }
            let mut has_ended = supervise::is_interrupted();
            for client in clients.extract_if(.., |client| client.is_finished()) {
                has_ended |= match client.join() {
                    // A process that has crashed leaves the others running.
                    Ok(Err(error)) if is_disconnection(&error) => false,
                    Ok(result) => result?,
                    Err(_) => return Err(io::Error::other("a thread of Rowlock has panicked")),
                };
            }
            Ok(has_ended)
        };
        let result = loop {
            match has_ended() {
                Ok(false) => {}
                other => break other.map(drop),
            }
        };
        for stream in streams {
            // It fails if the client has left.
            let _ = stream.shutdown(Shutdown::Both);
        }
        result
    })
}

fn is_disconnection(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset};
    matches!(error.kind(), BrokenPipe | ConnectionReset)
}
