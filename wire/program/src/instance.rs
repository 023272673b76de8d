//! A running program together with its connections.

mod backoff;
mod disruption;
mod driven;
mod server_clock;
mod templates;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::call_stack::CallStack;
use rowlock_model::http::Request;
use rowlock_supervisor::{Closer, Config, Environment, FileChange, Supervisor};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;

use self::backoff::Backoff;
pub use self::disruption::{Admission, Availability, closing_error};
use self::server_clock::ServerClock;
use self::templates::Origin;
pub use self::templates::Templates;
use crate::database_use::{DatabaseUse, START_UP_MAX, SqliteFile, is_cache, is_sqlite};
use crate::driver::RESPONSE_PATIENCE;
use crate::endpoint::sqlite_variables;
use crate::files::PrivateView;
use crate::http::{Client, ServerState};
use crate::idle::{Change, Detector, QUIET_PERIOD, SHORT_GRACE};
use crate::idle_signal::{self, IdleSignal};
use crate::output::Log;
use crate::process::{Addresses, Process};
use crate::procfs::{self, Wait};
use crate::ready::Ready;
use crate::service::Relay;
use crate::sockets::{Backlog, Sockets};
use crate::stack_logger::{GoWrite, SqliteStatement, StackLogger};
use crate::{
    Activity, ConnectionId, Credential, Denial, Endpoint, Exit, Files, Kind, Program, ProgramError,
    Scanning, StackLogging, network,
};

/// How long to wait for further traffic on connections that are still open after a program has
/// ended. A connection stays open only if a descendant process has escaped being tracked and
/// killed.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// After each input to a program, its virtual timers that are due within this time fire
/// automatically. Runtimes back off with short sleeps, and could not otherwise finish handling the
/// input.
///
/// The value is deliberately not a whole number of milliseconds. If it were, tiny differences
/// between runs would decide whether a timer of exactly that length fires.
const SHORT_TIMERS: Duration = Duration::from_micros(6_500);

/// A timer that is due sooner than this is taken for the backoff of a runtime, or is overdue. Firing it at once
/// leaves out no run.
const NEGLIGIBLE_TIMER: Duration = Duration::from_micros(500);

/// How long one thread may run without blocking before the other threads of a supervised program
/// get to run. Such threads run one at a time, so the running one may be spinning on a lock that a
/// stopped one holds.
const LONGEST_TURN: Duration = Duration::from_secs(5);

/// One run of a [`Program`].
///
/// Dropping it kills the program with all its descendants, and reaps it.
#[derive(Debug)]
pub struct Instance {
    // Dropped before the sockets, so that the program cannot react to losing its connections.
    process: Process,
    sockets: Sockets,
    relay: Relay,
    stack_logger: Option<StackLogger>,
    idle_signal: Option<IdleSignal>,
    /// Since when the program has been waiting, without any traffic, for the signal that tells it
    /// that it is idle.
    awaits_idle_signal_since: Option<Instant>,
    /// Whether the program has been told that it is idle since
    /// [`take_idle_signal`](Self::take_idle_signal) was last called.
    has_got_idle_signal: bool,
    /// The client of the program, if it is an HTTP server.
    http: Option<Client>,
    detector: Detector,
    backoff: Backoff,
    availability: Availability,
    /// What the program has done that has not been reported to the caller yet. The next `poll`
    /// returns it.
    activities: Vec<Activity>,
    last_traffic: Instant,
    /// What the driver has last seen of the traffic with services.
    pub(crate) conversation: crate::driver::patience::Conversation,
    /// The virtual time up to which timers fire without the caller asking for it. It is
    /// `SHORT_TIMERS` after the program's last input.
    short_timers_end: Duration,
    has_short_timer: bool,
    has_virtual_time: bool,
    /// The timing of the program's requests, if it is a server with [virtual
    /// timers](Program::with_virtual_timers).
    server_clock: Option<ServerClock>,
    /// Whether the program is known to be still idle, so that its threads need not be read again.
    /// This is set when a program with virtual time is found idle, since no timer can then wake it.
    /// It is cleared by any traffic, and whenever the caller waits for the program.
    is_settled: bool,
    /// How much of the log, and of the rest of the output, [has been taken](Self::take_new_output).
    taken_log_bytes: usize,
    taken_other_bytes: usize,
    has_exited: bool,
    has_failed: bool,
    /// What is known about the program's database apart from its connections to Rowlock, such as
    /// that it has opened a SQLite file.
    database: DatabaseUse,
    // Dropped last, because a template must outlive the process of its copy.
    origin: Origin,
}

impl Instance {
    /// Starts a program. With `Some(false)` for `allows_network`, it may connect only to Rowlock
    /// and to its allowed services. With `Some(true)`, it may connect anywhere, and its connections
    /// are recorded. With `None`, they are neither restricted nor recorded.
    pub(crate) fn start(
        program: &Program,
        environment: Option<Environment>,
        allows_network: Option<bool>,
        files: &Files,
    ) -> Result<Instance, ProgramError> {
        Instance::start_as(Origin::Started, program, environment, allows_network, files)
    }

    fn start_as(
        origin: Origin,
        program: &Program,
        environment: Option<Environment>,
        allows_network: Option<bool>,
        files: &Files,
    ) -> Result<Instance, ProgramError> {
        let Program {
            kind,
            process_name: _,
            protocol,
            services,
            stack_logging,
            has_idle_signal,
            watches_events,
            unclear_lines,
            is_server_down,
            sqlite,
            in_memory: _,
            language: _,
        } = program;
        if let Some(scanning) = Scanning::current().filter(|_| !services.is_empty()) {
            scanning.examine(services);
            if let Some(refusal) = scanning.refusal() {
                return Err(ProgramError::DatabaseService(refusal));
            }
        }
        let sockets = Sockets::listen(*protocol)?;
        let endpoint = sockets.endpoint();
        let (kind, http) = match kind {
            Kind::Server(kind, requests) => (&**kind, Some(Client::new(requests)?)),
            kind => (kind, None),
        };
        let view = files.view(program.directory())?;
        let (mut relay, routes) = Relay::listen(services)?;
        let shared = view.as_deref().map(PrivateView::directory);
        let stack_logger = (*stack_logging == StackLogging::On)
            .then(|| StackLogger::create(shared, program.dialect()))
            .transpose()?;
        let mut variables = stack_logger
            .as_ref()
            .map_or(Vec::new(), |p| p.variables(endpoint));
        variables.extend(program.process_variable());
        if let Some((file, _)) = sqlite {
            // A forked function always gets a plain `sqlite:` URL, which is what the code that
            // redirects its connections expects.
            let inherited = match kind {
                Kind::Forked { .. } => String::new(),
                _ => std::env::var("DATABASE_URL").unwrap_or_default(),
            };
            variables.extend(sqlite_variables(&file.path, &inherited));
            let logged = ("ROWLOCK_STACK_LOGGER_SQLITE", file.path.clone().into());
            variables.extend(stack_logger.as_ref().map(|_| logged));
        }
        let idle_signal = (*has_idle_signal && http.is_none())
            .then(IdleSignal::create)
            .transpose()?;
        if let Some(signal) = &idle_signal {
            variables.push((idle_signal::PATH_VARIABLE, signal.path.clone().into()));
        }
        let has_virtual_timers = matches!(
            kind,
            Kind::Command {
                has_virtual_timers: true,
                ..
            }
        );
        let mut network = allows_network
            .and_then(|all| network::restriction(endpoint.address(), services, routes, all));
        if let (Some(network), Kind::Command { ports, .. }) = (&mut network, kind) {
            ports.apply(network, endpoint, http.as_ref().map(Client::port));
        }
        if network.is_none() {
            // Without a supervisor, the program's connections cannot be observed. So assume that it
            // uses all of its services that are not trusted.
            let relevant = services.iter().filter(|service| !service.is_trusted);
            relay.unscheduled = relevant.map(|s| s.name.to_string()).collect();
        }
        let addresses = Addresses {
            database: endpoint,
            http_port: http.as_ref().map(Client::port),
        };
        let config = Config {
            environment,
            has_virtual_timers,
            network,
            sqlite: sqlite.clone(),
            is_server_down: *is_server_down,
            watches_events: *watches_events,
            records_event_writes: unclear_lines.is_some(),
            may_freeze: matches!(origin, Origin::Candidate(_)),
            records_go_stacks: environment.is_some() || stack_logger.is_some(),
            watches_closes: http.is_none(),
            ..Config::default()
        };
        let has_virtual_time = config.has_virtual_monotonic_clock();
        let fork = crate::forks::Start::plan(program, &config);
        rowlock_model::work::charge(match fork {
            Some(_) => crate::price::PRELUDE_STEPS,
            None => crate::price::of(program),
        });
        let fork = fork.and_then(|start| start.fork(endpoint, &config, view.as_ref(), &variables));
        let mut process = match fork {
            Some(fork) => fork,
            None => Process::start(kind, addresses, config, view, &variables)?,
        };
        process.events.unclear_lines.clone_from(unclear_lines);
        Ok(Instance {
            stack_logger,
            idle_signal,
            http,
            has_virtual_time,
            availability: Availability::new(*is_server_down),
            server_clock: has_virtual_timers.then(ServerClock::start),
            database: sqlite
                .as_ref()
                .map_or(DatabaseUse::Unknown, |_| DatabaseUse::Connected),
            origin,
            ..Instance::new(process, sockets, relay)
        })
    }

    /// Returns the instance for a new process, without any of the optional features.
    fn new(process: Process, sockets: Sockets, relay: Relay) -> Instance {
        Instance {
            process,
            sockets,
            relay,
            stack_logger: None,
            idle_signal: None,
            awaits_idle_signal_since: None,
            has_got_idle_signal: false,
            http: None,
            detector: Detector::default(),
            backoff: Backoff::default(),
            availability: Availability::default(),
            activities: Vec::new(),
            last_traffic: Instant::now(),
            conversation: Default::default(),
            short_timers_end: SHORT_TIMERS,
            has_short_timer: false,
            has_virtual_time: false,
            server_clock: None,
            is_settled: false,
            taken_log_bytes: 0,
            taken_other_bytes: 0,
            has_exited: false,
            has_failed: false,
            database: DatabaseUse::Unknown,
            origin: Origin::Started,
        }
    }

    /// Returns the address that the program was given.
    pub fn endpoint(&self) -> Endpoint {
        let prelude = self.process.prelude.as_ref();
        prelude.map_or_else(|| self.sockets.endpoint(), |it| it.endpoint())
    }

    /// Returns the port of the program's end of an open connection.
    pub fn client_port(&self, connection: ConnectionId) -> Option<u16> {
        self.sockets.client_port(connection)
    }

    /// Returns the hard-coded TCP ports that the application's server has tried to bind during a
    /// scan, in ascending order. Each is paired with the free port that the server got instead.
    pub fn moved_ports(&self) -> Vec<(u16, u16)> {
        let supervisor = self.supervisor().into_iter();
        supervisor.flat_map(|s| s.usage().moved_ports).collect()
    }

    /// Returns the call stack from which the program sent `sql` on a connection. The program must
    /// be idle, and still be waiting for the reply. The result is empty unless the program has a
    /// [stack logger](Program::with_stack_logger) and the stack can be determined with certainty.
    ///
    /// `is_last` says whether the program has sent no later request on the connection. For a Rust
    /// or Go program, only the stack of that last request is known.
    pub fn stack(&mut self, connection: ConnectionId, sql: &str, is_last: bool) -> CallStack {
        let port = self.sockets.client_port(connection);
        let go_write = self
            .stack_logger
            .as_ref()
            .and_then(|_| self.go_write(connection));
        match &mut self.stack_logger {
            Some(stack_logger) => stack_logger.stack(port, go_write, sql, is_last),
            None => CallStack::new(),
        }
    }

    /// Returns the latest write to a connection, if the program is written in Go and runs in a virtual
    /// environment or with a [stack logger](Program::with_stack_logger). The program must be idle.
    pub fn go_write(&self, connection: ConnectionId) -> Option<GoWrite> {
        let find_inode = || self.sockets.client_inode(connection);
        GoWrite::new(self.supervisor()?.go_stack(find_inode)?)
    }

    /// Returns the statements on SQLite that have ended since the last call, in order, followed by those
    /// in progress. The program must be idle or have exited. The result is empty unless the program has
    /// a [stack logger](Program::with_stack_logger) that knows its driver.
    ///
    /// A call to the driver that only prepares a statement, or that fetches further rows of a write
    /// with `RETURNING`, can wait for a lock too. Such a call is listed as a separate statement
    /// while it is in progress. It is listed as ended only if it fails. If it succeeds, it is
    /// dropped from the list, so that no statement seems to have run twice.
    pub fn sqlite_statements(&mut self) -> Vec<SqliteStatement> {
        let stack_logger = self.stack_logger.as_mut();
        stack_logger.map_or_else(Vec::new, StackLogger::sqlite_statements)
    }

    /// Returns the program's supervisor, if it has one.
    pub fn supervisor(&self) -> Option<&Supervisor> {
        self.process.supervisor()
    }

    /// Returns whether the first process of a command has exited with status 0. Its background
    /// processes may still run.
    pub fn has_succeeded(&mut self) -> bool {
        matches!(self.process.leader_exit(), Ok(Some(status)) if status.success())
    }

    /// Returns the distinct actions of the program that Rowlock has blocked, such as connections to
    /// other servers, in order.
    pub fn denials(&self) -> Vec<Denial> {
        let denials = self.process.denials();
        for denial in denials.iter().filter(|denial| denial.ends_run()) {
            if let Some(scanning) = crate::Scanning::current() {
                scanning.add_denial(denial);
            }
        }
        denials
    }

    /// Returns the database that the program has used so far.
    pub fn database_use(&self) -> DatabaseUse {
        if self.sockets.has_accepted() {
            return DatabaseUse::Connected;
        }
        let elapsed = self.supervisor().map(Supervisor::elapsed);
        let is_starting = !self.has_exited && elapsed.is_some_and(|time| time < START_UP_MAX);
        match self.database.clone() {
            DatabaseUse::OnlySqlite(file) if is_starting => DatabaseUse::SqliteAtStart(file),
            other => other,
        }
    }

    /// Looks for a SQLite database among the files of a command that has not connected. This happens
    /// whenever it is idle, and when it ends.
    fn look_for_sqlite(&mut self) {
        if self.database_use() != DatabaseUse::Unknown {
            return;
        }
        // Skip forked functions. Their test suite may well use SQLite, but the function's ORM is
        // redirected to Rowlock's server.
        if !self.process.is_function()
            && let Some(path) = self
                .process
                .find_written_file(|path, file| !is_cache(path) && is_sqlite(file))
        {
            self.database = DatabaseUse::OnlySqlite(SqliteFile(path));
        }
    }

    /// Returns the addresses of the services that the program has used in a way that Rowlock cannot
    /// schedule, which is anything but a plain HTTP [`Call`](crate::Call). Services that the user has asked to
    /// ignore are not included.
    pub fn unscheduled_services(&self) -> Vec<String> {
        let direct = self.supervisor().into_iter();
        let direct = direct.flat_map(|supervisor| supervisor.usage().services);
        let relayed = self.relay.unscheduled.iter().cloned();
        relayed.chain(direct.map(|to| to.to_string())).collect()
    }

    /// Returns whether the program can get network input that the caller does not control, such as
    /// a response from an external service.
    pub fn has_peers(&self) -> bool {
        self.relay.may_be_awaited() || self.supervisor().is_some_and(|s| s.usage().has_peers)
    }

    /// Returns the real time since the program has sent the latest request that an external service
    /// has not answered yet, if there is one.
    pub(crate) fn unanswered_for(&self) -> Option<Duration> {
        self.supervisor()?.unanswered_for()
    }

    /// Returns whether a service may owe the program bytes that the caller does not control.
    pub(crate) fn may_await_service(&self) -> bool {
        self.has_peers() || self.relay.silent_services().next().is_some()
    }

    /// See [`Relay::probe_greetings`].
    pub(crate) fn probe_greetings(&self) -> Vec<std::net::TcpStream> {
        self.relay.probe_greetings()
    }

    /// Returns the real time of the program's latest input or traffic.
    pub(crate) fn quiet_since(&self) -> Instant {
        self.last_traffic
    }

    /// Returns whether a timer of a few milliseconds has fired automatically since the program first
    /// connected. The caller has had no chance to let a reply arrive before that timer.
    pub fn has_short_timer(&self) -> bool {
        self.has_short_timer
    }

    /// Returns whether a thread of the idle program waits for a file lock.
    pub fn awaits_file_lock(&self) -> bool {
        self.detector.has_wait(Wait::FileLock)
    }

    /// Returns whether the program holds an exclusive lock on a file in its private view of the
    /// file system. Such a lock does not exclude a program with another view, although it would in
    /// production.
    pub fn holds_private_file_lock(&self) -> bool {
        self.view().is_some() && self.supervisor().is_some_and(Supervisor::holds_file_lock)
    }

    /// Returns whether the program has changed or locked a file since its work began, which another
    /// program that shares its view of the file system could notice. Appending to a file does not
    /// count.
    pub fn shares_files(&self) -> bool {
        let usage = self.supervisor().map(Supervisor::usage);
        usage.is_some_and(|usage| !usage.changed_files.is_empty() || usage.has_locked_file)
    }

    /// Returns the files that the program has changed in its view after its start, other than by
    /// appending to them.
    pub fn changed_files(&self) -> BTreeMap<PathBuf, FileChange> {
        let usage = self.supervisor().map(Supervisor::usage);
        usage.map(|usage| usage.changed_files).unwrap_or_default()
    }

    fn view(&self) -> Option<&PrivateView> {
        self.process.view.as_deref()
    }

    /// Declares that the program has finished starting. From now on, a denied change, such as to a
    /// file, [invalidates the run](Denial::ends_run).
    ///
    /// This happens automatically when an HTTP server is sent its first request, or when any other
    /// program is sent its first reply.
    pub fn begin_work(&mut self) {
        self.process.begin_work();
    }

    /// Expires the first virtual timer of the idle program. Returns whether it has one.
    fn expire_timer(&mut self) -> bool {
        self.availability.note_timer();
        let supervisor = self.supervisor().filter(|s| s.next_deadline().is_some());
        let has_timer = supervisor.is_some();
        match supervisor {
            Some(supervisor) if self.is_settled => supervisor.expire_next_while_idle(),
            Some(supervisor) => supervisor.expire_next(),
            None => {}
        }
        self.note_input();
        has_timer
    }

    /// Returns the events that the idle program has reported since the last call.
    pub fn take_events(&mut self) -> Vec<String> {
        // A thread that Rowlock has stopped before a write may be in the middle of a line.
        let is_stopped = !self.has_exited
            && self.process.events.has_unfinished_line()
            && self.supervisor().is_some_and(Supervisor::holds_event_write);
        self.process.take_events(!is_stopped)
    }

    /// Returns what has happened, waiting up to `timeout` for the first activity.
    ///
    /// The result is empty on timeout, and at once after [`Activity::Exited`] has been returned.
    ///
    /// # Errors
    ///
    /// Fails if a connection cannot be accepted, if the fork server has gone, if the program has
    /// reported too many events, or after [`kill_all`](crate::kill_all).
    pub fn poll(&mut self, timeout: Duration) -> Result<Vec<Activity>, ProgramError> {
        let start = Instant::now();
        loop {
            self.advance()?;
            let remaining = timeout.saturating_sub(start.elapsed());
            if !self.activities.is_empty() || self.has_exited || remaining.is_zero() {
                return Ok(std::mem::take(&mut self.activities));
            }
            self.wait(remaining, false)?;
        }
    }

    /// Returns the events after which [`advance`](Self::advance) has work to do, and the longest time
    /// for which to wait for them.
    fn interests(&self) -> (Vec<PollFd<'_>>, Duration) {
        let mut interests = self.sockets.interests();
        interests.extend(self.relay.interests());
        let limit = self.process.interests(&mut interests);
        (interests, limit)
    }

    /// Waits up to `timeout` for a reason to call [`Instance::is_idle`] again: the program has sent
    /// something, or its supervisor has seen a thread begin to wait. Returns whether it was the
    /// latter. Not every wait is seen, and the thread may take a moment to fall asleep. With
    /// `ignores_traffic`, only the latter ends the wait.
    fn wait(&mut self, timeout: Duration, ignores_traffic: bool) -> Result<bool, ProgramError> {
        self.is_settled = false;
        self.supervisor().inspect(|supervisor| supervisor.attend());
        let (mut interests, limit) = if ignores_traffic {
            (Vec::new(), timeout)
        } else {
            self.interests()
        };
        let bell_index = interests.len();
        let bell = self.supervisor().map(Supervisor::bell);
        interests.extend(bell.map(|bell| PollFd::from_borrowed_fd(bell, PollFlags::IN)));
        wait_for(&mut interests, timeout.min(limit))?;
        let is_ready = |descriptor: &PollFd<'_>| !descriptor.revents().is_empty();
        let has_rung = interests.get(bell_index).is_some_and(is_ready);
        let supervisor = self.supervisor().filter(|_| has_rung);
        Ok(supervisor.inspect(|s| s.reset_bell()).is_some())
    }

    /// Returns whether the program can continue only on input or on a timer: every thread of it
    /// and its descendants is asleep, no bytes are in transit, and [`Instance::poll`] has nothing
    /// to return. A program whose exit has been returned is idle.
    ///
    /// Does not wait. After `false`, call `poll` with a short timeout and ask
    /// again. Without virtual time, a program that is in a plain sleep or has left bytes unread is
    /// idle only after 10 ms without change.
    ///
    /// # Errors
    ///
    /// As for [`Instance::poll`].
    pub fn is_idle(&mut self) -> Result<bool, ProgramError> {
        let is_still = self.is_still();
        let was_settled = std::mem::take(&mut self.is_settled);
        if !is_still && self.advance()? || !self.activities.is_empty() {
            return Ok(false);
        }
        if self.has_exited {
            return Ok(true);
        }
        let is_asleep = if procfs::is_available() {
            was_settled || self.is_asleep()
        } else {
            self.is_quiet()
        };
        // The program may have written something just before it fell asleep.
        if is_asleep && !was_settled && self.advance()? {
            return Ok(false);
        }
        if (is_asleep || self.last_traffic.elapsed() > LONGEST_TURN) && self.pass_turn() {
            return Ok(false);
        }
        if is_asleep && self.http.as_mut().is_some_and(Client::try_connect) {
            self.note_traffic();
            return Ok(false);
        }
        if !is_asleep {
            // A thread that computes for so long may be spinning until another one's timer fires.
            if self.last_traffic.elapsed() > LONGEST_TURN {
                self.pass_time(SHORT_TIMERS);
            }
            return Ok(false);
        }
        if !was_settled {
            self.look_for_sqlite();
        }
        let is_short = |deadline: Duration| deadline <= self.short_timers_end;
        let due = self
            .supervisor()
            .filter(|s| s.next_deadline().is_some_and(is_short));
        let is_early =
            due.is_some_and(|s| s.next_deadline() > Some(s.elapsed() + NEGLIGIBLE_TIMER));
        let is_idle = due.inspect(|s| s.expire_next_while_idle()).is_none();
        self.has_short_timer |= is_early && self.sockets.has_accepted();
        if !is_idle {
            // A new turn has begun.
            self.last_traffic = Instant::now();
        }
        self.is_settled = is_idle && self.has_virtual_time;
        // Whatever the program does next depends on the caller, and is not the same in every run.
        if is_idle && let Some(supervisor) = self.supervisor() {
            supervisor.cancel_freezing();
        }
        Ok(is_idle)
    }

    /// Sends the idle signal, which tells a worker that it may shut down, if the program is
    /// [waiting for it](Program::with_idle_signal). The program must be [idle](Self::is_idle) and
    /// have no request outstanding. Returns whether it was waiting for the signal. If so, the
    /// caller must wait until it is idle again, and repeat the call.
    ///
    /// The signal is delayed while the program might still continue by itself: for a few
    /// milliseconds if its clocks are real, and for a second if it [may be waiting for an external
    /// service](Self::has_peers).
    ///
    /// # Errors
    ///
    /// Fails if the system is out of resources.
    pub(crate) fn offer_idle_signal(&mut self) -> Result<bool, ProgramError> {
        if self.idle_signal.as_ref().is_some_and(IdleSignal::is_posted) {
            return self.end_posting();
        }
        if self.has_exited
            || self.awaits_file_lock()
            || !self
                .idle_signal
                .as_mut()
                .is_some_and(IdleSignal::is_awaited)
        {
            return Ok(false);
        }
        let patience = if self.has_peers() {
            RESPONSE_PATIENCE
        } else if self.has_virtual_time {
            Duration::ZERO
        } else {
            SHORT_TIMERS
        };
        let since = self
            .awaits_idle_signal_since
            .get_or_insert_with(Instant::now);
        let remaining = patience.saturating_sub(since.elapsed());
        if !remaining.is_zero() {
            self.wait(remaining, false)?;
        } else if let Some(signal) = &mut self.idle_signal {
            self.process.output.end_section();
            signal.send()?;
            self.has_got_idle_signal = true;
            self.note_traffic();
        }
        Ok(true)
    }

    /// Sends the idle signal, which tells a worker that it may shut down, even though the
    /// [idle](Self::is_idle) program has requests outstanding. This is for a worker that catches up
    /// on missed polls without ever sleeping. If the program is not waiting for the signal now, the
    /// signal stays in the pipe until the program reads it.
    ///
    /// Returns whether the caller must wait until the program is idle again, and repeat the call.
    ///
    /// # Errors
    ///
    /// Fails if the system is out of resources.
    pub fn post_idle_signal(&mut self) -> Result<bool, ProgramError> {
        let Some(signal) = &mut self.idle_signal else {
            return Ok(false);
        };
        if signal.is_collected() {
            return self.end_posting();
        }
        if signal.is_posted() || self.has_got_idle_signal {
            return Ok(false);
        }
        if signal.is_awaited() {
            return self.offer_idle_signal();
        }
        signal.post()?;
        Ok(false)
    }

    /// Closes and replaces the pipe in which `post_idle_signal` has left the idle signal, and notes
    /// whether the program has read it. Always returns `true`, because closing the pipe may wake a
    /// reader, so the caller must wait until the program is idle again.
    fn end_posting(&mut self) -> Result<bool, ProgramError> {
        if let Some(signal) = &mut self.idle_signal {
            self.has_got_idle_signal |= signal.is_collected();
            signal.replace_pipe()?;
            self.note_traffic();
        }
        Ok(true)
    }

    /// Returns whether the program has been told that it is idle since the last call.
    pub fn take_idle_signal(&mut self) -> bool {
        std::mem::take(&mut self.has_got_idle_signal)
    }

    /// Sends bytes, buffering what the socket does not accept. Does nothing if either side has
    /// closed the connection.
    pub fn send(&mut self, connection: ConnectionId, bytes: &[u8]) {
        if self.http.is_none() {
            self.begin_work();
        }
        self.sockets.send(connection, bytes);
        self.note_input();
    }

    /// Resumes a thread that the scheduler for SQLite has [stopped](Program::stops), as before a
    /// transaction. The program must be idle.
    fn proceed(&mut self, thread: usize) {
        if self.http.is_none() {
            self.begin_work();
        }
        self.note_input();
        self.supervisor()
            .inspect(|supervisor| supervisor.proceed(thread));
    }

    /// Returns whether the standard input of the program [is a pipe](Program::with_stdin).
    pub fn has_stdin(&self) -> bool {
        self.process.stdin.is_some()
    }

    /// Writes a short line to the standard input of the program, if that is a pipe.
    ///
    /// # Errors
    ///
    /// Fails if the system is out of resources.
    pub fn write_line(&mut self, line: &str) -> Result<(), ProgramError> {
        if let Some((_, writer)) = &mut self.process.stdin {
            writer.write_all(format!("{line}\n").as_bytes())?;
            self.note_input();
        }
        Ok(())
    }

    /// Returns whether the program has yet to read something that was [written](Self::write_line) to it.
    pub fn has_unread_line(&self) -> bool {
        let stdin = self.process.stdin.as_ref();
        stdin.is_some_and(|(reader, _)| rustix::io::ioctl_fionread(reader) != Ok(0))
    }

    /// Closes a connection after the bytes already sent. Later input on it is discarded.
    pub fn close(&mut self, connection: ConnectionId) {
        self.sockets.close(connection);
        self.note_input();
    }

    /// Returns the last 64 KiB of the program's standard output and standard error. Of what it
    /// printed between two inputs or calls of this method, the standard output comes first.
    ///
    /// The output of an HTTP server is empty until it has responded with a server error or ended
    /// with a failure, and numbers in it are replaced with `#`. Rowlock adds a line for each
    /// [`Denial`], and another line if the program has failed after using its own [`SqliteFile`].
    pub fn output(&mut self) -> String {
        let output = self.raw_output();
        let sqlite = self.line_on_sqlite();
        // Callers take whatever follows the text that they have already seen for new output, so the
        // position of each added line must not shift that text.
        match &self.http {
            Some(client) => {
                let denials: String = self.denials().iter().map(Denial::output_line).collect();
                denials + &sqlite + &client.visible_output(&output)
            }
            None => output + &sqlite,
        }
    }

    /// Returns what has been added to the [`output`](Self::output) since the last call. The cost does not depend on
    /// the earlier output, unless the program is an HTTP server.
    pub fn take_new_output(&mut self) -> String {
        let mut new = String::new();
        let whole = if self.http.is_some() {
            self.output()
        } else {
            // The pipes were emptied after the program had fallen asleep.
            if !self.is_settled {
                self.process.output.read();
            }
            let log = self.process.explained_log();
            new = log.text_after(&mut self.taken_log_bytes);
            self.line_on_sqlite()
        };
        let taken = std::mem::replace(&mut self.taken_other_bytes, whole.len());
        new + whole.get(taken..).unwrap_or_default()
    }

    /// Returns the line that is added to the output if the program has failed after using its own [`SqliteFile`].
    fn line_on_sqlite(&self) -> String {
        let has_failed = self.has_failed || self.http.as_ref().is_some_and(Client::has_failure);
        match self.database_use().sqlite_file() {
            Some(file) if has_failed => file.output_line(),
            _ => String::new(),
        }
    }

    /// Returns everything that the program has printed to standard output, with no secret masked.
    /// If that is longer than 256 KiB or is not UTF-8, returns its hash instead.
    ///
    /// It is empty for an HTTP server, which answers with its responses.
    pub fn stdout(&mut self) -> Arc<str> {
        match self.http {
            None => self.process.output.stdout(),
            Some(_) => Arc::default(),
        }
    }

    /// Returns who has closed the connections of an exited program to its database. A connection that is
    /// missing was left to the [kernel](Closer::Kernel), as are all those of an HTTP server.
    pub fn closers(&self) -> BTreeMap<ConnectionId, Closer> {
        if self.http.is_some() {
            return BTreeMap::new();
        }
        let seen = self.supervisor().and_then(Supervisor::closers);
        let closer = |port| match &seen {
            Some(seen) => seen.get(&port).copied(),
            // Without a supervisor, nothing shows that a socket was still open at the exit.
            None => Some(Closer::Process),
        };
        let connections = self.sockets.by_port();
        BTreeMap::from_iter(connections.filter_map(|(port, id)| Some((id, closer(port)?))))
    }

    /// Returns whether an HTTP server is listening, and which of its requests are unsent or in
    /// progress. Returns `None` for any other program.
    ///
    /// [`Instance::is_idle`] detects when the server begins to listen. The caller then sends the
    /// requests and ends the server with the [inputs](crate::driver::Input) for that.
    pub fn server_state(&self) -> Option<ServerState> {
        self.http.as_ref().map(Client::state)
    }

    /// Sends the next HTTP request with this title, on a connection of its own.
    fn send_request(&mut self, title: &str) {
        self.begin_work();
        self.begin_request();
        let output = self.raw_output();
        if let Some(client) = &mut self.http {
            self.activities
                .extend(client.send(title, &mut self.sockets, &output));
        }
        self.note_traffic();
    }

    /// Prepares a running HTTP server for another run, as if it had just started: `requests` become
    /// its unsent requests, and its log is cleared. It must have no request in progress.
    pub fn serve_next(&mut self, requests: &[Request]) {
        self.end_repeated_request();
        if let Some(client) = &mut self.http {
            client.begin(requests);
            self.process.output.read();
            *self.process.output.log() = Log::default();
        }
    }

    /// Returns the cookies and JSON strings in the last response of an HTTP server that a client
    /// might send back in later requests, such as a session ID or a token.
    pub fn credentials(&self) -> Vec<Credential> {
        self.http.as_ref().map_or(Vec::new(), Client::credentials)
    }

    /// Returns whether the program has yet to exit. Does not wait.
    pub fn is_running(&mut self) -> bool {
        self.advance().is_ok() && !self.has_exited
    }

    /// Kills an HTTP server that has responded to its requests. The next activity is its
    /// successful exit. Its connections are not reported as closed.
    fn stop_server(&mut self) {
        if let Some(client) = &mut self.http
            && !self.has_exited
        {
            self.process.kill();
            let exit = client.end(Exit::Success);
            self.note_exit(exit);
        }
    }

    fn note_exit(&mut self, exit: Exit) {
        self.look_for_sqlite();
        self.has_exited = true;
        self.has_failed = exit != Exit::Success;
        self.activities.push(Activity::Exited(exit));
    }

    fn raw_output(&mut self) -> String {
        match self.http {
            None if self.is_still() => self.process.explained_log().text(),
            None => self.process.explained_output(),
            Some(_) => {
                self.process.output.read();
                self.process.output.log().text()
            }
        }
    }

    /// Switches to the next thread that the supervisor keeps stopped, in a program whose threads
    /// run one at a time. Returns `false` if no thread is waiting.
    fn pass_turn(&mut self) -> bool {
        let has_passed = self.supervisor().is_some_and(Supervisor::pass_turn);
        if has_passed {
            self.last_traffic = Instant::now();
            self.detector.reset();
        }
        has_passed
    }

    fn note_input(&mut self) {
        self.process.output.end_section();
        self.note_traffic();
    }

    fn note_traffic(&mut self) {
        self.is_settled = false;
        self.awaits_idle_signal_since = None;
        self.last_traffic = Instant::now();
        self.detector.reset();
        if let Some(supervisor) = self.supervisor() {
            self.short_timers_end = supervisor.elapsed() + SHORT_TIMERS;
        }
    }

    /// Does all I/O that is possible without waiting. Returns whether there was any.
    fn advance(&mut self) -> Result<bool, ProgramError> {
        if self.has_exited {
            return Ok(false);
        }
        self.replace_if_frozen()?;
        self.supervisor().inspect(|supervisor| supervisor.attend());
        // The pipes are read last, so that they are empty once the program has ended.
        let exit = self.process.try_wait()?;
        let ready = Ready::among(self.interests().0);
        let has_output = !ready.is_empty() && self.read_pipes(&ready)?;
        let has_traffic = !ready.is_empty() && self.serve_sockets(&ready)?;
        self.relay
            .intercept(&mut self.activities, &mut self.sockets);
        if has_traffic {
            self.note_traffic();
            if let Some(client) = &mut self.http {
                client.intercept(&mut self.activities);
            }
        }
        if let Some(exit) = exit {
            self.finish(exit)?;
        }
        self.is_settled &= !has_output;
        Ok(has_output || has_traffic || self.has_exited)
    }

    /// Reads the program's output and events if they are `ready`. Returns whether there were any.
    fn read_pipes(&mut self, ready: &Ready) -> Result<bool, ProgramError> {
        let Process { output, events, .. } = &mut self.process;
        let has_printed = output.is_ready(ready) && output.read();
        let has_reported = ready.contains(events.interest()) && events.read()?;
        Ok(has_printed || has_reported)
    }

    /// Serves the sockets that are `ready`. Returns whether there was any traffic.
    fn serve_sockets(&mut self, ready: &Ready) -> io::Result<bool> {
        let is_called = self
            .relay
            .interests()
            .any(|listener| ready.contains(listener));
        let has_accepted = is_called && self.relay.accept(&mut self.sockets)?;
        Ok(self.sockets.transfer_ready(ready, &mut self.activities)? || has_accepted)
    }

    /// Collects the last bytes of a program that has ended.
    fn finish(&mut self, mut exit: Exit) -> io::Result<()> {
        let mut deadline = Instant::now() + DRAIN_TIMEOUT;
        while self.sockets.has_connections() && Instant::now() < deadline {
            wait_for(&mut self.sockets.interests(), DRAIN_TIMEOUT)?;
            if self.sockets.transfer(&mut self.activities)? {
                deadline = Instant::now() + DRAIN_TIMEOUT;
            }
        }
        self.sockets.disconnect(&mut self.activities);
        self.relay
            .intercept(&mut self.activities, &mut self.sockets);
        if let Some(client) = &mut self.http {
            client.intercept(&mut self.activities);
            exit = client.end(exit);
        }
        self.note_exit(exit);
        Ok(())
    }

    /// Returns whether the program has not run since it was found idle, so that nothing is left to read.
    fn is_still(&self) -> bool {
        self.is_settled && self.supervisor().is_some_and(Supervisor::is_still)
    }

    fn is_asleep(&mut self) -> bool {
        // If a thread has run since its previous reading, another reading is needed to show that it
        // has stayed asleep. So try up to three times.
        for _ in 0..3 {
            let mut listed = match self.supervisor().map(Supervisor::threads) {
                Some(None) => return false,
                listed => listed.flatten(),
            };
            let is_known = listed.as_ref().is_some_and(|it| it.uncertain.is_empty());
            if !is_known && !self.detector.read_active(listed.take().as_ref()) {
                return false;
            }
            // The following checks lie between two readings of the threads. If those show that no
            // thread has run, the results of the checks are still valid.
            let Some(threads) = listed.or_else(|| self.process.threads()) else {
                return false;
            };
            let grace = match self.sockets.backlog() {
                Backlog::InTransit => return false,
                // A thread may be about to wake up and read the bytes. That cannot happen by itself
                // if the supervisor keeps it stopped, or if its timers are virtual.
                Backlog::Unread if !self.has_virtual_time && threads.held.is_empty() => SHORT_GRACE,
                _ => Duration::ZERO,
            };
            match self.detector.read_all(&threads, self.process.supervisor()) {
                Change::None => {
                    self.backoff.note_sleep(is_known);
                    return self.detector.confirm(grace);
                }
                Change::Ran if !is_known => {}
                // If no thread had to be read, the tracer has yet to resume a parked one.
                Change::Ran | Change::Awake => return false,
            }
        }
        false
    }

    fn is_quiet(&self) -> bool {
        self.sockets.backlog() != Backlog::InTransit && self.last_traffic.elapsed() >= QUIET_PERIOD
    }
}

/// Waits for one of the events, the timeout or a signal.
pub(crate) fn wait_for(interests: &mut [PollFd<'_>], timeout: Duration) -> io::Result<()> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    match rustix::event::poll(interests, Some(&timeout)) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
