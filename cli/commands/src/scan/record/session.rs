//! Passes the requests of the traffic command to the application one at a time, and observes what
//! each does to the database.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_program::{DatabaseUse, Denial, Exchange, Files, HttpProxy, Program, SqliteFile};
use rowlock_real::proxy::{Live, ProgramId};

use super::super::capture::{Captured, Handler, Replay};
use super::super::state::{Additions, Source, State, States};
use super::failure;
use crate::Dialect;
use crate::route::{route, without_tokens};
use crate::run::Failure;

/// The range of the pauses between two looks at the programs.
const PAUSES: (Duration, Duration) = (Duration::from_micros(50), Duration::from_millis(3));

/// How long the server may be idle, and how long it may take in all, before it listens.
const START: Patience = Patience::seconds(10, 300);

/// The same for a response while other requests wait, which may be what it is waiting for.
const RESPONSE: Patience = Patience::seconds(2, 30);

/// The same for the work that follows a response, such as a late commit.
const AFTERMATH: Patience = Patience::seconds(0, 2);

/// The number of lines of a program's output that a message shows.
const LINES_SHOWN: usize = 100;

const NO_REQUEST: &str = "the traffic command sent no HTTP request to the address that it gets in \
    the variable `BASE_URL`, and in place of `{url}`; if it has a fixed address, pass its port in \
    --port. A client that calls the application without a connection, as Hono's `request` and \
    MockMvc do, cannot be recorded";

#[derive(Clone, Copy)]
struct Patience {
    idle: Duration,
    total: Duration,
}

impl Patience {
    const fn seconds(idle: u64, total: u64) -> Patience {
        Patience {
            idle: Duration::from_secs(idle),
            total: Duration::from_secs(total),
        }
    }
}

/// The traffic that has been recorded.
#[derive(Default)]
pub(super) struct Recording {
    /// The requests, divided wherever the traffic command has changed the rows itself.
    pub(super) tests: Vec<Vec<Captured>>,
    /// Why requests may be missing, with the output of the program that is to blame.
    pub(super) problem: Option<String>,
}

pub(super) struct Session<'a, 'b> {
    live: &'a mut Live<'b>,
    http: &'a HttpProxy,
    states: &'a States,
    dialect: Dialect,
    /// The command that starts the application, with `{port}` in it.
    command: Arc<[String]>,
    server: ProgramId,
    /// The files that the server sees.
    files: Files,
    /// The program that handles the latest request. That may be the traffic command itself.
    handler: ProgramId,
    /// The statements since the state was read.
    statements: Vec<(ProgramId, Arc<str>)>,
    state: Result<Arc<State>, String>,
    /// The request that is next.
    waiting: Option<Exchange>,
    pause: Duration,
}

impl Source for Live<'_> {
    fn query(&mut self, sql: &str) -> Result<Vec<Vec<String>>, String> {
        Live::query(self, sql)
    }

    fn dump_schema(&mut self) -> Result<String, String> {
        self.postgres_schema()
    }
}

impl<'a, 'b> Session<'a, 'b> {
    /// Starts the application, and waits until it listens.
    pub(super) fn start(
        live: &'a mut Live<'b>,
        http: &'a HttpProxy,
        states: &'a States,
        dialect: Dialect,
        (server, command): (Program, Arc<[String]>),
    ) -> Result<Session<'a, 'b>, Failure> {
        let files = Files::for_recording();
        let server = live.add("the server", server, files.clone());
        let mut session = Session {
            files,
            server,
            handler: server,
            live,
            http,
            states,
            dialect,
            command,
            statements: Vec::new(),
            state: Err(String::new()),
            waiting: None,
            pause: PAUSES.0,
        };
        let has_started = |s: &mut Session<'_, '_>| {
            s.live.exit(s.server).is_some() || s.http.is_server_listening()
        };
        let has_started = session.wait_for(START, has_started)?;
        let problem = session.server_problem("before it listened").or_else(|| {
            let message = "the server did not listen on 127.0.0.1 at the port that it gets in the \
                           variable `PORT`, and in place of `{port}` in --server";
            (!has_started).then(|| session.with_output(message, session.server))
        });
        if let Some(problem) = problem {
            return Err(Failure::Usage(problem));
        }
        session.wait_for(AFTERMATH, |_| false)?;
        session.live.begin_work(server);
        // No lock of the traffic command can be in the way of this first dump of the schema.
        session.read_state();
        Ok(session)
    }

    /// Runs the traffic command to its end.
    pub(super) fn record(mut self, traffic: Program) -> Result<Recording, Failure> {
        let traffic = self.live.add("the traffic command", traffic, Files::real());
        let mut recording = Recording::default();
        let mut database = DatabaseUse::Unknown;
        loop {
            let has_returned = self.live.has_returned(traffic);
            if !self.has_waiting() {
                if has_returned {
                    break;
                }
                self.step()?;
            }
            if let Some(exchange) = self.waiting.take() {
                let is_seeded = self.refresh_state(traffic);
                let request = self.handle(exchange, traffic)?;
                database = database.max(self.live.database_use(self.handler));
                match recording.tests.last_mut() {
                    Some(test) if !is_seeded => test.push(request),
                    _ => recording.tests.push(vec![request]),
                }
            }
        }
        if let DatabaseUse::OnlySqlite(file) = database.max(self.live.database_use(self.server)) {
            let message = format!("the application {file}; {}", SqliteFile::ADVICE);
            return Err(Failure::Incomplete(message));
        }
        let failure = self.live.exit(traffic).and_then(|exit| exit.failure());
        let message = match failure {
            Some(reason) => Some(format!("the traffic command failed ({reason})")),
            None if recording.tests.is_empty() => Some(NO_REQUEST.to_owned()),
            None => None,
        };
        recording.problem = self
            .server_problem("while the traffic command ran")
            .or_else(|| Some(self.with_output(&message?, traffic)));
        Ok(recording)
    }

    fn has_waiting(&mut self) -> bool {
        self.waiting = self.waiting.take().or_else(|| self.http.next_exchange());
        self.waiting.is_some()
    }

    /// Forwards a request, and waits for all that it causes.
    fn handle(&mut self, exchange: Exchange, traffic: ProgramId) -> Result<Captured, Failure> {
        let state = self.state.clone();
        self.handler = if exchange.is_detour {
            traffic
        } else {
            self.server
        };
        let earlier_denials = self.live.denials(self.server).len();
        // The traffic command may have written a file for this request.
        self.files
            .refresh()
            .map_err(|error| Failure::Environment(error.to_string()))?;
        exchange.forward();
        self.pause = PAUSES.0;
        let mut ending = None;
        let ending = loop {
            self.wait_for(RESPONSE, |_| {
                ending = exchange.ending();
                ending.is_some()
            })?;
            if let Some(ending) = ending.take() {
                break ending;
            }
            if self.has_waiting() || self.live.has_returned(traffic) {
                break Err("its response did not end".to_owned());
            }
        };
        self.wait_for(AFTERMATH, |_| false)?;
        let own = self.statements.iter().filter(|s| s.0 == self.handler);
        let statements = own.map(|(_, sql)| sql.to_string()).collect();
        // The client cannot seed rows for its next request yet, because it lacks the response.
        self.refresh_state(traffic);
        let request = &exchange.request;
        let path = request.path.split('?').next().unwrap_or_default();
        let status = *ending.as_ref().unwrap_or(&0);
        let mut denials = self
            .live
            .denials(self.server)
            .into_iter()
            .skip(earlier_denials);
        let denial = denials.find(Denial::ends_run);
        let denial = denial.map(|denial| format!("the server {denial}; {}", denial.advice()));
        let was_denied = denial.is_some();
        let obstacle = denial.or_else(|| exchange.obstacle.clone());
        let replay = obstacle.map_or(ending, Err).and_then(|_| {
            let handler = Handler::Command(Arc::clone(&self.command), request.clone());
            state.map(|state| Replay { state, handler })
        });
        Ok(Captured {
            method: request.method.clone(),
            path: without_tokens(path),
            route: route(path),
            status,
            statements,
            was_denied,
            environment: String::new(),
            replay,
        })
    }

    /// Reads the state if it may have changed. Returns whether the traffic command has changed it.
    fn refresh_state(&mut self, traffic: ProgramId) -> bool {
        if self.statements.is_empty() && self.state.is_ok() {
            return false;
        }
        let has_traffic = self.statements.iter().any(|s| s.0 == traffic);
        self.read_state() && has_traffic
    }

    /// Returns whether the state differs from the previous one.
    fn read_state(&mut self) -> bool {
        self.statements.clear();
        let state = self
            .states
            .read(self.dialect, self.live, Additions::default());
        let is_same = matches!((&self.state, &state), (Ok(old), Ok(new))
            if (&old.schema, &old.rows) == (&new.schema, &new.rows));
        if !is_same {
            self.state = state;
        }
        !is_same
    }

    /// Lets the programs proceed. Returns whether they have, after a pause if they have not.
    fn step(&mut self) -> Result<bool, Failure> {
        let is_active = self.live.advance(&mut self.statements).map_err(failure)?;
        if is_active {
            self.pause = PAUSES.0;
        } else {
            self.live.wait(self.pause);
            self.pause = PAUSES.1.min(self.pause * 2);
        }
        Ok(is_active)
    }

    /// Lets the programs proceed until a condition holds or the patience ends. Returns whether it holds.
    fn wait_for(
        &mut self,
        patience: Patience,
        mut condition: impl FnMut(&mut Self) -> bool,
    ) -> Result<bool, Failure> {
        let start = Instant::now();
        let mut idle = Duration::ZERO;
        while start.elapsed() < patience.total && idle <= patience.idle {
            if condition(self) {
                return Ok(true);
            }
            let before = Instant::now();
            if !self.step()?
                && !self.live.awaits_server(self.handler)
                && self.live.is_idle(self.handler)
            {
                idle += before.elapsed();
            }
        }
        Ok(false)
    }

    /// Describes the exit of the server, if it has exited.
    fn server_problem(&mut self, when: &str) -> Option<String> {
        let reason = self.live.exit(self.server)?.failure();
        let reason = reason.unwrap_or_else(|| "exit status 0".to_owned());
        let message = format!("the server exited {when} ({reason})");
        Some(self.with_output(&message, self.server))
    }

    fn with_output(&mut self, message: &str, program: ProgramId) -> String {
        let output = self.live.output(program);
        let lines = output.trim_end().lines();
        let skipped = lines.clone().count().saturating_sub(LINES_SHOWN);
        let tail = lines.skip(skipped).flat_map(|line| ["\n  ", line]);
        message.to_owned() + &String::from_iter(tail)
    }
}
