//! Forwards the requests of the user's traffic command to each instance of the application one at a
//! time, and waits for all the work that each request causes.
//!
//! Between requests, the timers of the application server follow real time. During a request, they
//! fire only while the server has nothing else to wait for, so that the statements of a background
//! job are not attributed to that request.

use std::time::{Duration, Instant};

use rowlock_program::{Exchange, Files, HttpProxy, Program, Reply, SqliteFile, Worker};
use rowlock_real::proxy::{Live, ProgramId};

use super::failure;
use super::tracker::{Ending, Instance, Key, Tracker};
use crate::run::Failure;
use crate::scan::options::{ScanObserver, reason_for};
use crate::scan::request::capture::Captured;
use crate::scan::suite::with_output;

/// The shortest and the longest pause between two polls of the running programs. The pause doubles
/// while nothing happens.
const PAUSES: (Duration, Duration) = (Duration::from_micros(50), Duration::from_millis(3));

/// How long to wait for the application server to listen on its port. The first limit counts only
/// the time in which the server is idle, and the second counts all time.
const START: Patience = Patience::seconds(10, 300);

/// How long to keep waiting, in idle time and in total, if the application server listens only on a
/// fixed port of its own instead of the assigned one. That port may be for metrics or a debugger,
/// so the assigned port may still follow.
const OWN_PORT: Patience = Patience::seconds(2, 300);

/// How long to wait for a response, in idle time and in total, while later requests are being held
/// back. The response may depend on one of those requests, as with long polling.
const RESPONSE: Patience = Patience::seconds(2, 30);

/// How long to wait, in idle time and in total, for the work that follows a response, such as a
/// late commit, and for the work of timers.
const AFTERMATH: Patience = Patience::seconds(0, 2);

/// How long a request may wait for the database before the server's timers run again. A background
/// job may be asleep in a transaction that blocks it.
const LOCK_PATIENCE: Duration = Duration::from_secs(1);

const NOT_LISTENING: &str = "the server did not listen on 127.0.0.1. It gets a port for that in the \
    variable `PORT`, and in place of `{port}` in --server";

const NO_REQUEST: &str = "the traffic command sent no HTTP request to the address that it gets in \
    the variable `BASE_URL`, and in place of `{url}`; if it has a fixed address, pass its port in \
    --port. Tests that call the application in their own process are recorded only if they use \
    supertest, Fastify's `inject` or a Fetch `Request`, or run under `pytest --rowlock-scan`. For others, \
    as with hapi, Rails, PHP, Go, Java or .NET, pass a command that sends HTTP requests instead, such as \
    end-to-end tests or a script of `curl` calls";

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

/// Measures how long the recorder has been waiting for a program.
struct Timer {
    start: Instant,
    /// The part of the waiting time during which the program was idle.
    idle: Duration,
}

impl Timer {
    fn start() -> Timer {
        Timer {
            start: Instant::now(),
            idle: Duration::ZERO,
        }
    }

    fn exceeds(&self, patience: Patience) -> bool {
        self.start.elapsed() >= patience.total || self.idle > patience.idle
    }
}

/// A request that has been forwarded.
struct Handling {
    exchange: Exchange,
    /// The program that handles the request. That is the application server, or the traffic command
    /// if the tests run the application in their own process.
    program: ProgramId,
    /// The number of operations that the sandbox had denied the application server before this
    /// request. Later denials are attributed to this request.
    earlier_denials: usize,
    /// The response, or why there is none. It is `None` while the request is in progress. Once it
    /// is set, `timer` restarts and measures the work that follows the response.
    ending: Option<Result<Reply, String>>,
    timer: Timer,
    /// How long the request has waited for the database.
    database_time: Duration,
    /// If a Node.js test process handles the request itself, this is its number of context switches
    /// at the last check ([`Worker::switches_if_asleep`]). Two equal numbers in a row show that it
    /// has been idle in between. It is `None` if the process was running or waiting for the
    /// database.
    switches: Option<u64>,
}

fn key_of(exchange: &Exchange) -> Key {
    let worker = exchange.worker.clone();
    Key {
        instance: worker.map_or(Instance::Server, Instance::InProcess),
        call: None,
    }
}

/// The traffic that has been recorded.
#[derive(Default)]
pub(super) struct Recording {
    /// The requests, grouped into presumed tests. A new group begins wherever the traffic command
    /// has changed rows directly in the database, as a test's setup does.
    pub(super) tests: Vec<Vec<Captured>>,
    /// Why requests may be missing, with the output of the program that is to blame.
    pub(super) problem: Option<String>,
}

pub(super) struct Session<'a, 'b> {
    live: &'a mut Live<'b>,
    http: &'a HttpProxy,
    tracker: Tracker<'a>,
    progress: &'a dyn ScanObserver,
    server: ProgramId,
    /// The files that the server sees.
    files: Files,
    /// The requests that have not been forwarded, in order of arrival.
    waiting: Vec<Exchange>,
    /// Whether the application server is handling a request, or is about to get one. Its timers
    /// then do not follow real time.
    is_serving: bool,
    pause: Duration,
}

impl<'a, 'b> Session<'a, 'b> {
    /// Starts the application, and waits until it listens.
    pub(super) fn start(
        live: &'a mut Live<'b>,
        http: &'a HttpProxy,
        tracker: Tracker<'a>,
        server: Program,
        progress: &'a dyn ScanObserver,
    ) -> Result<Session<'a, 'b>, Failure> {
        let files = Files::for_recording();
        let server = live.add("the server", server, files.clone());
        let mut session = Session {
            files,
            server,
            live,
            http,
            tracker,
            progress,
            waiting: Vec::new(),
            is_serving: false,
            pause: PAUSES.0,
        };
        let problem = session.await_server()?;
        let problem = problem.map(|message| session.with_output(&message, server));
        if let Some(problem) = session.server_problem("before it listened").or(problem) {
            return Err(Failure::Usage(problem));
        }
        session.wait_for(AFTERMATH, |_| false)?;
        session.live.begin_work(server);
        session.live.allow_new_databases().map_err(failure)?;
        session.tracker.read_setup(session.live);
        Ok(session)
    }

    /// Waits until the application server listens or has exited, and then returns `None`. Returns a
    /// message for the user if it does not listen in time, or if it is unclear which of its ports
    /// is for HTTP.
    fn await_server(&mut self) -> Result<Option<String>, Failure> {
        let is_over =
            |s: &mut Self| s.live.exit(s.server).is_some() || s.http.is_server_listening();
        let fixed = |s: &mut Self| s.live.moved_ports(s.server);
        let named = |s: &mut Self| {
            fixed(s)
                .into_iter()
                .find(|(port, _)| *port == s.http.port())
        };
        self.wait_for(START, |s| is_over(s) || !fixed(s).is_empty())?;
        if !fixed(self).is_empty() {
            self.wait_for(OWN_PORT, |s| is_over(s) || named(s).is_some())?;
        }
        if is_over(self) {
            return Ok(None);
        }
        match (named(self), &fixed(self)[..]) {
            (Some(port), _) | (None, &[port]) => self.http.follow(port),
            (None, []) => return Ok(Some(NOT_LISTENING.to_owned())),
            (None, all) => {
                let ports = Vec::from_iter(all.iter().map(|(port, _)| port.to_string())).join(", ");
                return Ok(Some(format!(
                    "the server listens at the ports {ports}; pass the one for HTTP requests in --port"
                )));
            }
        }
        let has_started = self.wait_for(START, is_over)?;
        Ok((!has_started).then(|| NOT_LISTENING.to_owned()))
    }

    /// Runs the traffic command to its end.
    pub(super) fn record(mut self, traffic: Program) -> Result<Recording, Failure> {
        let traffic = self.live.add("the traffic command", traffic, Files::real());
        self.tracker.traffic = Some(traffic);
        let mut handled: Vec<Handling> = Vec::new();
        loop {
            let has_returned = self.live.has_returned(traffic);
            self.waiting
                .extend(std::iter::from_fn(|| self.http.next_exchange()));
            if has_returned && self.waiting.is_empty() && handled.is_empty() {
                break;
            }
            // Each instance of the application gets one request at a time. The instances in
            // parallel test processes do not wait for each other, or their tests could time out.
            for exchange in std::mem::take(&mut self.waiting) {
                if handled.iter().any(|h| h.exchange.worker == exchange.worker) {
                    self.waiting.push(exchange);
                } else {
                    handled.push(self.forward(exchange, traffic)?);
                }
            }
            let pause = self.step()?;
            for mut handling in std::mem::take(&mut handled) {
                let idle = self.idle_part(pause, handling.program);
                handling.timer.idle += idle;
                self.pass_time(&mut handling, pause.unwrap_or_default(), !idle.is_zero());
                let is_over = self.is_over(&mut handling, has_returned);
                match handling.ending.take_if(|_| is_over) {
                    Some(ending) => self.finish(handling, ending),
                    None => handled.push(handling),
                }
            }
        }
        self.tracker.read_journal(self.live);
        let mut recording = Recording {
            tests: std::mem::take(&mut self.tracker.tests),
            ..Recording::default()
        };
        let mut database = self.live.database_use(self.server);
        if self.tracker.has_worker() {
            database = database.max(self.live.database_use(traffic));
        }
        if let Some(file) = database.sqlite_file() {
            let message = format!("the application {file}; {}", SqliteFile::ADVICE);
            return Err(Failure::Incomplete(message));
        }
        let failure = self.live.exit(traffic).and_then(|exit| exit.failure());
        let hook_errors = std::mem::take(&mut self.tracker.hook_errors);
        // If Rowlock's hooks in the test processes have failed, a lack of requests is not a mistake
        // of the user.
        let has_missed_all = recording.tests.is_empty() && !hook_errors.is_empty();
        let message = match failure {
            Some(reason) => Some(format!("the traffic command failed ({reason})")),
            None if recording.tests.is_empty() && !has_missed_all => Some(NO_REQUEST.to_owned()),
            None => None,
        };
        let problem = self
            .server_problem("while the traffic command ran")
            .or_else(|| Some(self.with_output(&message?, traffic)));
        let problems = Vec::from_iter(hook_errors.into_iter().chain(problem));
        if has_missed_all {
            return Err(Failure::Incomplete(problems.join("\n")));
        }
        recording.problem = (!problems.is_empty()).then(|| problems.join("\n"));
        Ok(recording)
    }

    fn forward(&mut self, exchange: Exchange, traffic: ProgramId) -> Result<Handling, Failure> {
        let program = match exchange.worker {
            Some(_) => traffic,
            None => self.server,
        };
        if program == self.server {
            self.stop_timers()?;
        }
        self.tracker.read_journal(self.live);
        self.tracker.begin(self.live, key_of(&exchange));
        let earlier_denials = self.live.denials(self.server).len();
        // The traffic command may have written a file for this request.
        self.files
            .refresh()
            .map_err(|error| Failure::Environment(error.to_string()))?;
        exchange.forward();
        self.pause = PAUSES.0;
        Ok(Handling {
            exchange,
            program,
            earlier_denials,
            ending: None,
            timer: Timer::start(),
            database_time: Duration::ZERO,
            switches: None,
        })
    }

    /// Returns whether a request and the work that follows its response have ended, or have taken
    /// too long to wait for. It also stores the response in `handling` when that arrives.
    fn is_over(&mut self, handling: &mut Handling, has_traffic_returned: bool) -> bool {
        let worker = &handling.exchange.worker;
        if handling.ending.is_some() {
            // Only the test process that handles this request is examined. The traffic command as a
            // whole is not idle while its other processes run their tests.
            let switches = worker
                .as_ref()
                .and_then(|worker| self.switches_if_idle(worker, handling.program));
            let earlier = std::mem::replace(&mut handling.switches, switches);
            return (switches.is_some() && switches == earlier)
                || handling.timer.exceeds(AFTERMATH);
        }
        let is_in_the_way =
            has_traffic_returned || self.waiting.iter().any(|w| w.worker == *worker);
        let is_given_up = is_in_the_way && handling.timer.exceeds(RESPONSE);
        let no_response = || is_given_up.then(|| Err("its response did not end".to_owned()));
        handling.ending = handling.exchange.ending().or_else(no_response);
        if handling.ending.is_some() {
            handling.timer = Timer::start();
            self.pause = PAUSES.0;
        }
        false
    }

    /// Returns the number of context switches of a Node.js test process or thread, if it is asleep
    /// and is not waiting for the database. Two equal results show that it has not run in between.
    fn switches_if_idle(&mut self, worker: &Worker, traffic: ProgramId) -> Option<u64> {
        let mut ports = self.live.awaiting_ports(traffic).into_iter();
        let awaits_reply = ports.any(|port| self.tracker.may_own(worker, port));
        worker.switches_if_asleep().filter(|_| !awaits_reply)
    }

    /// Records a request, and lets its client have the end of the response.
    fn finish(&mut self, handling: Handling, ending: Result<Reply, String>) {
        let exchange = handling.exchange;
        let obstacle = exchange.obstacle.clone().or(ending.as_ref().err().cloned());
        let mut denials = self
            .live
            .denials(self.server)
            .into_iter()
            .skip(handling.earlier_denials);
        let denial = denials.find(|denial| exchange.worker.is_none() && denial.ends_run());
        let denial = denial.as_ref().map(reason_for);
        let ending = Ending {
            request: &exchange.request,
            reply: ending.unwrap_or_default(),
            obstacle,
            denial,
        };
        self.tracker.read_journal(self.live);
        self.tracker.end(self.live, &key_of(&exchange), ending);
        if handling.program == self.server {
            self.resume_timers();
        }
    }

    /// Advances the virtual clock of the program that handles a request by `pause`, if the response
    /// may be waiting for a timer. That is assumed if the program is idle, or has been waiting for
    /// the database for a long time.
    fn pass_time(&mut self, handling: &mut Handling, pause: Duration, is_idle: bool) {
        let awaits_database = self.live.awaits_server(handling.program);
        if awaits_database {
            handling.database_time += pause;
        }
        let may_be_blocked = awaits_database && handling.database_time > LOCK_PATIENCE;
        if handling.ending.is_none()
            && (is_idle || may_be_blocked)
            && let Some(instance) = self.live.instance(handling.program)
        {
            instance.pass_time(pause);
        }
    }

    /// Stops the application server's timers before it gets a request. Timers that have fired, or
    /// are about to, finish their work first, so that their statements are not attributed to the
    /// request.
    fn stop_timers(&mut self) -> Result<(), Failure> {
        self.is_serving = true;
        self.pause = PAUSES.0;
        self.wait_for(AFTERMATH, |_| false)?;
        for _ in 0..rowlock_program::Instance::IMMINENT_TIMERS_MAX {
            let server = self.live.instance(self.server);
            if !server.is_some_and(rowlock_program::Instance::expire_imminent_timer) {
                break;
            }
            self.wait_for(AFTERMATH, |_| false)?;
        }
        if let Some(server) = self.live.instance(self.server) {
            server.begin_request();
        }
        Ok(())
    }

    /// Fires the timers that have become due, even if the next request is already waiting.
    fn resume_timers(&mut self) {
        self.is_serving = false;
        if let Some(server) = self.live.instance(self.server) {
            server.end_request();
            server.catch_up_with_real_time();
        }
    }

    /// Lets the programs and their database connections make progress. If nothing has happened, it
    /// sleeps briefly and returns the elapsed time. Otherwise it returns `None`.
    fn step(&mut self) -> Result<Option<Duration>, Failure> {
        self.progress.recording(self.tracker.stage());
        let start = Instant::now();
        if !self.is_serving
            && let Some(server) = self.live.instance(self.server)
        {
            server.catch_up_with_real_time();
        }
        let is_active = self
            .live
            .advance(&mut |live, sent| self.tracker.inspect(live, sent));
        let is_active = is_active.map_err(failure)?;
        if is_active {
            self.pause = PAUSES.0;
        } else {
            self.live.wait(self.pause);
            self.pause = PAUSES.1.min(self.pause * 2);
        }
        Ok((!is_active).then(|| start.elapsed()))
    }

    /// Returns how much of `pause`, the time for which [`step`](Self::step) has slept, counts as
    /// idle time of `program`. That is all of it if the program is now idle and is not waiting for
    /// the database, and otherwise zero.
    fn idle_part(&mut self, pause: Option<Duration>, program: ProgramId) -> Duration {
        let pause =
            pause.filter(|_| !self.live.awaits_server(program) && self.live.is_idle(program));
        pause.unwrap_or_default()
    }

    /// Lets the application server run until `condition` is true, or until one of the time limits
    /// in `patience` is exceeded. Returns whether the condition became true.
    fn wait_for(
        &mut self,
        patience: Patience,
        mut condition: impl FnMut(&mut Self) -> bool,
    ) -> Result<bool, Failure> {
        let mut timer = Timer::start();
        while !timer.exceeds(patience) {
            if condition(self) {
                return Ok(true);
            }
            let pause = self.step()?;
            timer.idle += self.idle_part(pause, self.server);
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
        with_output(message, &self.live.output(program))
    }
}
