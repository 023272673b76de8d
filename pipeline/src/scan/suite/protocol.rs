//! Receives the requests of tests from a plugin of a test runner, such as `pytest --rowlock-scan`.
//!
//! The plugin connects to a Unix socket, once for each process that runs tests, and both sides send
//! one JSON object per line. Rowlock begins with a [`Greeting`]. Each [`Message`] then gets one
//! [`Reply`]. Before that, Rowlock may send [`Question`]s, each of which gets a reply too.

mod runner;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use rowlock_model::redact::{self, Secrets};
use rowlock_program::{Supervisor, is_confined, is_supervision_available, shell_word};
use rowlock_reports::scan::Reason;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::runner::Invocation;
pub(crate) use self::runner::with_suite;
use super::diff::{Change, FileKind};
use super::{Edits, Event, Forked, Receiver, TestRun};
use crate::scan::options::{Protection, hash, lock};
use crate::scan::request::caller::{Caller, Locks};
use crate::scan::request::capture::{
    Captured, Handler, NoReplay, Origin, PausedFork, Replay, Role, Test,
};
use crate::scan::rows::dump;
use crate::scan::rows::state::{Additions, Models, Source, State};
use crate::{Dialect, sanitize};

/// The state that all connections from the test runner's processes share during one run of the
/// tests.
struct Host<'a> {
    run: &'a TestRun<'a>,
    /// The pull request whose changed functions the plugin is to trace. It is set only for the
    /// first run of the tests.
    change: Option<&'a Change>,
    protection: &'a Protection,
    receive: &'a Receiver<'a>,
    /// The remarks for the summary.
    notes: Mutex<BTreeSet<String>>,
    /// Since when Rowlock has been waiting for the next test, which is used to detect a test that
    /// hangs. It is `None` while a test is waiting for Rowlock instead.
    silent_since: Mutex<Option<Instant>>,
}

#[derive(Serialize)]
struct Greeting<'a> {
    /// The kind of database on which the races run, if the user has named one with `--on`.
    database: Option<&'static str>,
    /// The seccomp filter that a [`PausedFork`] installs, so that Rowlock can intercept the system
    /// calls of its children. It is `None` if this system does not support that.
    filter: Option<Vec<u8>>,
    /// Whether the processes that run the races get a private view of the file system, so that they
    /// cannot change the user's files.
    confined: bool,
    /// The names of the tests to run, in order, or `None` for all; see [`TestRun::tests`].
    tests: &'a Option<Vec<&'a str>>,
    forked: &'a Forked<'a>,
    /// Whether the tests run on the base commit of a pull request. New tests often fail there, so
    /// the plugin then reports the requests of failing tests too.
    is_base: bool,
    /// The path of each application file that the pull request changes. With it comes the path of a
    /// temporary file that has its content in the base commit, unless the file is new.
    changed: Option<Vec<(String, Option<String>)>>,
}

impl<'a> Greeting<'a> {
    fn new(Host { run, change, .. }: &Host<'a>) -> io::Result<Greeting<'a>> {
        let changed_files = |change: &Change| {
            let text = |path: &PathBuf| change.root.join(path).display().to_string();
            let files = change.files_of(FileKind::Application);
            Vec::from_iter(files.map(|file| (text(&file.path), file.original.as_ref().map(text))))
        };
        let confined = is_confined().map_err(io::Error::other)?;
        let filter =
            is_supervision_available().then(|| Supervisor::filter(&Default::default(), confined));
        Ok(Greeting {
            database: run.version.states.target.map(Dialect::name),
            filter: filter.transpose()?,
            confined,
            tests: &run.tests,
            forked: &run.forked,
            is_base: run.version.base.is_some(),
            changed: change.map(changed_files),
        })
    }
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Message {
    /// Sent before a request of a test writes, so that Rowlock reads the database. The reply has a
    /// number by which the next `Test` message refers to those rows, and whether the database has
    /// routines, through which even a `SELECT` may write.
    State {
        /// The kind of the tests' database.
        database: String,
        /// The addresses of the tests' database servers, as `HOST:PORT` or the path of a Unix
        /// socket.
        #[serde(default)]
        addresses: Vec<String>,
        #[serde(flatten)]
        additions: Additions,
    },
    /// Sent after each test, with its requests. The test's teardown waits for the reply.
    Test {
        name: String,
        /// The command line that scans this test.
        command: String,
        /// The arguments of the test runner, whose secrets are masked.
        #[serde(default)]
        arguments: Vec<String>,
        /// The argument in `command` that selects this test.
        selector: Option<String>,
        /// Whether the races of this test must end before the test runner continues. The plugin
        /// sets this if the test has changed files.
        waits: bool,
        position: usize,
        total: usize,
        /// See [`Test::shared_file`].
        shared_file: Option<String>,
        has_passed: bool,
        #[serde(default)]
        has_failed: bool,
        requests: Vec<Request>,
        /// Remarks for the summary.
        #[serde(default)]
        notes: Vec<String>,
    },
    /// See [`Event::Crowded`]. The reply may wait for races.
    Crowded,
    /// Sent before the teardown of the last test of a process. The reply waits for all races.
    Last,
    /// Asks for a version of each line that is safe to print.
    Sanitize { lines: Vec<String> },
    /// Sent once, after all processes of the test runner have finished their tests.
    End(End),
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct End {
    /// Why requests may be missing, such as an error in the plugin.
    problem: Option<String>,
    /// A file of the user's working directory that the tests have imported, although they were
    /// meant to run in the copy with the base commit. Their results would then not be those of the
    /// base.
    foreign_import: Option<String>,
    /// How to run the tests again. The plugin sends this field and `edits` only after the first run
    /// of the tests.
    invocation: Invocation,
    edits: Edits,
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
    #[serde(default)]
    clock_and_caches: String,
    state: Option<usize>,
    /// The socket of the paused copy of the test process that can execute this request again (a
    /// [`PausedFork`]).
    socket: Option<PathBuf>,
    /// Whether that copy was made after the request.
    #[serde(default)]
    is_late: bool,
    /// Why the request cannot be raced, if it cannot.
    skip: Option<String>,
    /// What the user can do about the reason in `skip`.
    advice: Option<String>,
    #[serde(default)]
    contents: Contents,
    /// The functions changed by the pull request that this request has run; see
    /// [`Captured::functions`].
    functions: BTreeSet<String>,
    #[serde(default)]
    caller: Caller,
    #[serde(default)]
    locks: Locks,
    redis_lock: Option<RedisLock>,
}

/// A key of Redis that a request seems to use as a lock.
#[derive(Deserialize)]
struct RedisLock {
    key: String,
    /// Whether the key is in a fake in the memory of the test process, and not on a server.
    is_fake: bool,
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
    /// The strings that the application's models list as the only valid values of some column; see
    /// [`Captured::choices`].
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
    /// Asks for the SQL that creates the tables of the application's ORM models in a database of
    /// this kind. The reply is a [`Models`].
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

    /// Reads the next message from the test runner's plugin, which is one line of JSON. Returns
    /// `None` if the connection has been closed.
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

    /// Passes an event to the scan, and then lets the test runner continue.
    fn deliver(&mut self, host: &Host<'_>, event: Event) -> io::Result<()> {
        *lock(&host.silent_since) = None;
        (host.receive)(event);
        *lock(&host.silent_since) = Some(Instant::now());
        self.send(&Reply::Ok(()))
    }

    /// Serves the connection until it is closed. Returns the `End` message if the plugin has sent
    /// one, which ends this run of the tests.
    fn serve(&mut self, host: &Host<'_>) -> io::Result<Option<End>> {
        self.send(&Greeting::new(host)?)?;
        let reader = host.run.version.states;
        let mut states = Vec::new();
        while let Some(message) = self.receive()? {
            match message {
                Message::State {
                    database,
                    addresses,
                    additions,
                } => {
                    let dialect = database.parse().map_err(io::Error::other)?;
                    let protected = host.protection.add_databases(&addresses);
                    let read = protected
                        .map_err(|failure| failure.to_string())
                        .and_then(|()| reader.read(dialect, self, additions));
                    let reply = match read {
                        Ok(state) => {
                            let reply = (states.len(), state.vocabulary.has_routines());
                            states.push(state);
                            Reply::Ok(reply)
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
                    total,
                    shared_file,
                    position,
                    has_passed,
                    has_failed,
                    requests,
                    notes,
                } => {
                    redact::remember(|secrets| secrets.add_arguments(&arguments));
                    lock(&host.notes).extend(notes);
                    let states = std::mem::take(&mut states);
                    let test = Test {
                        origin: Origin {
                            name,
                            command,
                            selector,
                            route_option: "--rowlock-only",
                        },
                        position,
                        has_passed,
                        has_failed,
                        total,
                        shared_file,
                        waits,
                        requests: requests.into_iter().map(|r| r.capture(&states)).collect(),
                    };
                    self.deliver(host, Event::Test(test))?;
                }
                Message::Crowded => self.deliver(host, Event::Crowded)?,
                Message::Last => self.deliver(host, Event::LastTest)?,
                Message::Sanitize { lines } => {
                    let lines = lines.iter().map(|line| sanitize::text(line, false));
                    self.send(&Reply::Ok(Vec::from_iter(lines)))?;
                }
                Message::End(end) => return self.send(&Reply::Ok(())).map(|()| Some(end)),
            }
        }
        Ok(None)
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
    /// Returns why the request cannot be raced, if it cannot.
    fn obstacle(&self) -> Option<Reason> {
        if let Some(cause) = self.skip.clone() {
            let advice = self.advice.clone();
            return Some(Reason::Obstacle { cause, advice });
        }
        // A request that waits for such a lock never lets the other one continue, and a run that is
        // stopped leaves its key behind for the next run.
        let is_on_server = self.redis_lock.as_ref().is_some_and(|lock| !lock.is_fake);
        is_on_server.then(|| Reason::Obstacle {
            cause: "the application takes a lock on a Redis server, which a scan cannot control"
                .to_owned(),
            advice: Some(format!(
                "use fakeredis in the tests, or pass --rowlock-exclude {}",
                shell_word(&format!("{} {}", self.method, self.route))
            )),
        })
    }

    fn capture(self, states: &[Arc<State>]) -> Captured {
        redact::remember(|secrets| self.contents.add_to(secrets));
        let obstacle = self.obstacle();
        let fork = self.socket.map(|socket| {
            Arc::new(PausedFork {
                socket,
                is_late: self.is_late,
                replayed: OnceLock::new(),
            })
        });
        let state = self.state.and_then(|at| states.get(at)).cloned();
        let mut input = vec![self.path.clone(), self.contents.query];
        input.extend(self.contents.bodies);
        Captured {
            input: input.join("\n"),
            headers: hash(&self.contents.headers),
            method: self.method,
            path: self.path,
            route: self.route,
            status: self.status,
            statements: self.statements,
            outside_transaction: Vec::new(),
            was_denied: false,
            caller: self.caller,
            locks: self.locks,
            redis_lock: self.redis_lock.map(|lock| lock.key),
            choices: self.contents.choices,
            environment: self.environment,
            clock_and_caches: self.clock_and_caches,
            functions: self.functions,
            role: Role::default(),
            replay: match (obstacle, state.zip(fork.map(Handler::Fork))) {
                (None, Some((state, handler))) => Ok(Replay { state, handler }),
                (None, None) => Err(NoReplay::NoFork),
                (Some(reason), _) => Err(NoReplay::Obstacle(reason)),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_in_redis_is_an_obstacle_only_on_a_server() {
        let advice = |is_fake: bool| {
            let message = serde_json::json!({
                "method": "POST", "path": "/pay/1", "route": "/pay/{id}", "status": 200,
                "statements": [], "functions": [], "redis_lock": {"key": "a", "is_fake": is_fake},
            });
            let request = Request::deserialize(message).unwrap().capture(&[]);
            request.obstacle().map(|reason| reason.advice(""))
        };
        assert_eq!(advice(true), None);
        assert!(
            advice(false)
                .unwrap()
                .ends_with("--rowlock-exclude 'POST /pay/{id}'")
        );
    }
}
