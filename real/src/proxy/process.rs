//! The processes of a run, and the traffic between them and their connections.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::schedule::Statement;
use rowlock_model::{DbError, ErrorClass, Guarantee, Isolation};
use rowlock_mysql_packets::Login;
use rowlock_program::driver::{Driven, Pace, RESPONSE_PATIENCE, horizon};
use rowlock_program::{
    Admission, ConnectionId, Environment, EventWrite, Exit, Files, Instance, Program,
};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{Body, Event, Step, StepAction, default_isolation};
use rowlock_scenarios::script::{Action, ActionResult, NextAction, Script, ScriptState};
use rowlock_testbed::programs::READING_MICROS;

use super::connection::{Connection, Running};
use super::database::Database;
use super::disruption::fatal_message;
use super::driver::{Input, ProgramDriver, Reaction, Reuse, WhenIdle};
use super::execution::{Execution, Observation, Startup};
use super::http::Server;
use super::mysql::script_request;
use super::reports::Reports;
use super::request::Incoming;
use super::{Halt, ProxyError, check_interrupt};
use crate::postgres::frontend::{PROTOCOL_3_0, encode, frame};
use crate::postgres::message::{self, Reader};

/// The maximum time to wait for a request from an idle program that has run `LISTEN`. It is short,
/// because the program may be waiting for a notification from another process.
const LISTENER_PATIENCE: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Running,
    /// The process is a program that is not waiting for a reply of the database, and has not sent a
    /// new request within the time allowed. It may be sleeping, or waiting for something else.
    Asleep,
    /// The process has finished or crashed.
    Ended,
}

#[derive(Debug)]
struct Scripted {
    script: Script,
    state: ScriptState,
    /// The action that the script is currently performing, such as a statement or a sleep.
    current: Option<NextAction>,
    skew_micros: i64,
    counts_found_rows: bool,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one per process")]
enum Client {
    Program(ProgramDriver),
    Script(Scripted),
    /// The caller of the run [submits](Execution::submit) the statements itself.
    Caller,
}

/// The state of one client process during a run. The process is either a program or a script of SQL
/// steps.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) label: Arc<str>,
    /// The name of the process's group, which it shares with all identical processes, such as
    /// `worker` for `worker-1` and `worker-2`.
    pub(crate) group: Arc<str>,
    pub(crate) phase: Phase,
    /// The number of requests that have been recorded as events.
    pub(crate) requests: u32,
    /// The exit status of the process's program, or `None` if it has not exited.
    pub(crate) exit: Option<Exit>,
    /// Everything that the program has printed to standard output. It is empty until the program
    /// has exited.
    pub(crate) stdout: Arc<str>,
    /// The messages of the errors that the database has sent to this process. They are collected
    /// only in runs that record their committed transactions.
    pub(crate) errors: Vec<Arc<str>>,
    /// Whether the case accepts an unsuccessful exit of this process.
    pub(crate) may_fail: bool,
    /// Whether Rowlock has killed the process as an injected fault.
    pub(crate) has_crashed: bool,
    /// Whether Rowlock itself has caused an error in this process, for example by breaking its
    /// connection. An unsuccessful exit is then not a violation. See
    /// [`allow_failure`](Self::allow_failure).
    pub(crate) is_excused: bool,
    /// Whether the process has been told that one of its connections is lost.
    pub(crate) has_lost_connection: bool,
    /// The error that has stopped the process's script, because the failed step is configured
    /// neither to continue nor to retry after that error.
    pub(crate) unhandled_error: Option<DbError>,
    /// The definitions of the application events that the properties count for this process. They
    /// are matched against each line that the process reports to Rowlock, and each of its HTTP
    /// responses.
    pub(super) events: Arc<[Event]>,
    pub(crate) server: Server,
    pub(crate) reports: Reports,
    client: Client,
    pub(crate) isolation: Isolation,
    pub(crate) connect: Option<Arc<str>>,
}

impl Member {
    fn new(label: Arc<str>, client: Client, isolation: Isolation) -> Member {
        Member {
            group: Arc::clone(&label),
            label,
            phase: Phase::Running,
            requests: 0,
            exit: None,
            stdout: Arc::default(),
            errors: Vec::new(),
            may_fail: false,
            has_crashed: false,
            is_excused: false,
            has_lost_connection: false,
            unhandled_error: None,
            events: Arc::default(),
            server: Server::default(),
            reports: Reports::default(),
            client,
            isolation,
            connect: None,
        }
    }

    /// Creates the process of a program that is not under test.
    pub(crate) fn unchecked(label: Arc<str>, driver: ProgramDriver, database: &Database) -> Member {
        let isolation = default_isolation(database.dbms.dialect());
        Member::new(label, Client::Program(driver), isolation)
    }

    /// Creates a process whose statements the caller of the run [submits](Execution::submit).
    pub(crate) fn of_caller(label: Arc<str>, database: &Database) -> Member {
        Member::new(
            label,
            Client::Caller,
            default_isolation(database.dbms.dialect()),
        )
    }

    /// Returns the label of one of this process's connections. `earlier` is the number of its
    /// connections before that one. For example, the first is `worker-1`, and the second is
    /// `worker-1/2`.
    pub(super) fn connection_label(&self, earlier: usize) -> Arc<str> {
        match earlier {
            0 => Arc::clone(&self.label),
            _ => format!("{}/{}", self.label, earlier + 1).into(),
        }
    }

    pub(crate) fn driver_mut(&mut self) -> Option<&mut ProgramDriver> {
        match &mut self.client {
            Client::Program(driver) => Some(driver),
            Client::Script(_) | Client::Caller => None,
        }
    }

    pub(crate) fn is_program(&self) -> bool {
        matches!(self.client, Client::Program(_))
    }

    pub(crate) fn driver(&self) -> Option<&ProgramDriver> {
        match &self.client {
            Client::Program(driver) => Some(driver),
            Client::Script(_) | Client::Caller => None,
        }
    }

    /// Returns the running instance of the process's program, if the program has been started.
    pub(crate) fn instance(&self) -> Option<&Instance> {
        self.driver()?.instance.as_ref()
    }

    pub(crate) fn instance_mut(&mut self) -> Option<&mut Instance> {
        self.driver_mut()?.instance.as_mut()
    }

    /// Returns whether the process is a program that has not ended and that uses the real clock, so
    /// that Rowlock cannot make its timers fire early.
    pub(crate) fn has_real_timers(&self) -> bool {
        self.phase != Phase::Ended
            && matches!(&self.client, Client::Program(driver) if !driver.has_virtual_time())
    }

    fn current(&self) -> Option<&NextAction> {
        match &self.client {
            Client::Script(scripted) if self.phase != Phase::Ended => scripted.current.as_ref(),
            _ => None,
        }
    }

    pub(crate) fn step_name(&self) -> Option<Arc<str>> {
        self.current().map(|next| Arc::clone(&next.step))
    }

    /// Returns the step that a script is running.
    pub(crate) fn current_step(&self) -> Option<&Step> {
        let Client::Script(scripted) = &self.client else {
            return None;
        };
        let name = self.step_name()?;
        let mut steps = scripted.script.program().steps.iter();
        steps.find(|step| step.name == name)
    }

    /// Returns the current step of the process's script, unless that step is configured to continue
    /// or to retry after `error`.
    fn step_stopped_by(&self, error: &DbError) -> Option<&Step> {
        let step = self.current_step()?;
        let is_expected = step.continue_on_error
            || step.retry.contains(&error.class)
            || step.retry_statement.contains(&error.class);
        (!is_expected).then_some(step)
    }

    /// Describes the error of the current step if it shows a mistake in the step's SQL.
    fn invalid_sql(&self, error: &DbError) -> Option<String> {
        let step = self.step_stopped_by(error)?;
        error.is_invalid_sql().then(|| match &step.origin {
            Some((file, line)) => format!("{}:{line}: {error}", file.path),
            None => format!("the step `{}`: {error}", step.name),
        })
    }

    /// Returns whether the process is a script whose next step does not involve the server, such as
    /// a sleep.
    pub(crate) fn has_local_step(&self) -> bool {
        let action = self.current().map(|next| &next.action);
        matches!(action, Some(Action::Sleep(_) | Action::App(_)))
    }

    /// Declares that an unsuccessful exit of this process is treated like an injected crash, and
    /// not as a violation.
    ///
    /// This is called when Rowlock itself has caused an error. Either it has broken a connection,
    /// or it is trying a fix that raises an error which the program has not been written to handle.
    pub(crate) fn allow_failure(&mut self) {
        self.is_excused = true;
    }

    pub(crate) fn kill(&mut self) {
        self.phase = Phase::Ended;
        self.has_crashed = true;
        self.reports.held.clear();
        if let Client::Program(driver) = &mut self.client {
            driver.kill();
        }
    }
}

impl Execution<'_> {
    /// Starts the processes of a case unless they have been started, and waits until each has made its
    /// first request.
    pub(crate) fn start_processes(&mut self, case: &Case) -> Result<(), Halt> {
        if !self.members.is_empty() {
            return self.settle();
        }
        self.start_pooler(case)?;
        let files = self
            .file
            .as_ref()
            .map_or_else(Files::default, |file| file.dbms.setup_files().successor());
        for process in &case.processes {
            let label = Arc::clone(&process.label);
            let is_client_action =
                |step: &&Step| matches!(step.action, StepAction::Client(_) | StepAction::Choose(_));
            if let Some(step) = process.steps().iter().find(is_client_action) {
                return Err(Halt::Error(ProxyError::Unsupported(format!(
                    "the step `{}` of `{label}` uses `signal`, `wait_for` or `choose`, which \
                     the search on a real server does not support; such steps need the simulator",
                    step.name
                ))));
            }
            let client = match (&process.body, Script::for_process(process, case.database)) {
                (Body::External(external), _) => {
                    let mut program = Program::from(&external.launch);
                    if self.policy.startup != Startup::InRun {
                        program = program.with_virtual_timers();
                    }
                    program = program
                        .for_process(Arc::clone(&label))
                        .serving(&external.requests)
                        .noting_unclear_lines(process.unclear_lines())
                        .using(&external.services)
                        .with_idle_signal()
                        .speaking(self.database.dbms.info().protocol);
                    if let Some(file) = &mut self.file {
                        program = file.attach(program, self.members.len(), &files)?;
                    }
                    let is_on_sqlite = self.file.is_some();
                    // On SQLite, no statement passes through the proxy. The check for races needs
                    // to know which statements have matched a row, and a property's query needs an
                    // attempt to write its tables. A search needs to know which statements examine
                    // the whole file. Only the logger of call stacks reports those.
                    let needs_statements = case.guarantees.contains(&Guarantee::NoRace)
                        || case.queries().next().is_some()
                        || self.policy.is_search();
                    if self.policy.logs_stacks || (is_on_sqlite && needs_statements) {
                        program = program.with_stack_logger();
                    }
                    let group = match self.histories.reuse {
                        // Record nothing for a server that keeps running, because its statements
                        // also depend on what it has done in earlier runs.
                        _ if self.keeps_servers() => None,
                        // Record nothing on SQLite, because replaying a recording would not change
                        // the database file.
                        _ if is_on_sqlite => None,
                        // Each copy repeats the random numbers of its own seed, which another
                        // copy must not be given.
                        Reuse::Agreed if self.policy.wakeups.is_some() => {
                            self.policy.tries_order().then_some(&label)
                        }
                        Reuse::Agreed => self.policy.tries_order().then_some(&process.group),
                        Reuse::Never | Reuse::Always => Some(&label),
                    };
                    let is_virtual = rowlock_program::is_supervision_available();
                    let root = group.map(|group| self.histories.root(group));
                    let mut driver = ProgramDriver::new(Arc::clone(&label), program, root);
                    driver.allows_network = external.supervision.allow_network;
                    driver.files = files.clone();
                    driver.horizon = horizon(Duration::from_millis(case.bounds.max_delay_ms));
                    driver.busy_timeout = self.policy.busy_timeout.unwrap_or(driver.busy_timeout);
                    driver.wakeups_left = self.policy.wakeups;
                    if is_on_sqlite {
                        driver.pace = Pace::EXACT;
                    }
                    driver.is_late = self.policy.late_starts.contains(&self.members.len());
                    // The wall clock is real unless the run sets the server's.
                    let seed = self.policy.seeds.get(self.members.len());
                    driver.environment = seed.filter(|_| is_virtual).map(|&seed| Environment {
                        seed,
                        has_virtual_time: self.policy.controls_timers
                            || is_on_sqlite
                            || self.policy.wakeups.is_some(),
                        wall_micros: None,
                    });
                    Client::Program(driver)
                }
                (_, Some(script)) => Client::Script(Scripted {
                    state: script.start_within(&case.bounds),
                    script,
                    current: None,
                    skew_micros: process.skew_micros,
                    counts_found_rows: case.found_rows,
                }),
                (_, None) => {
                    return Err(Halt::Error(ProxyError::Unsupported(format!(
                        "the process `{label}` runs library code (an `actor`), which the search on \
                         a real server does not support; it needs the simulator"
                    ))));
                }
            };
            self.members.push(Member {
                group: Arc::clone(&process.group),
                server: Server::new(process),
                events: Arc::clone(&process.events),
                may_fail: matches!(&process.body, Body::External(external) if external.may_fail),
                connect: process.connect.as_ref().map(|script| script.text.clone()),
                ..Member::new(label, client, process.isolation)
            });
        }
        if self.keeps_servers() {
            self.borrow_servers(case)?;
        }
        for process in 0..self.members.len() {
            self.advance_script(process)?;
        }
        self.settle()
    }

    /// Returns the label of each program that has printed something, with its output.
    pub(crate) fn outputs(&mut self) -> Result<Vec<(String, String)>, Halt> {
        let mut outputs = Vec::new();
        for process in 0..self.members.len() {
            let text = self.members[process].server.transcript() + &self.log(process)?;
            let label = &self.members[process].label;
            outputs.extend((!text.is_empty()).then(|| (label.to_string(), text)));
        }
        Ok(outputs)
    }

    /// Returns what a process has printed.
    pub(crate) fn log(&mut self, process: usize) -> Result<String, Halt> {
        match &mut self.members[process].client {
            Client::Program(driver) => driver.output(&mut self.histories, self.interrupt),
            Client::Script(_) | Client::Caller => Ok(String::new()),
        }
    }

    /// Returns whether a process is waiting for a reply, or [has stopped](Self::has_stopped).
    pub(crate) fn has_outstanding(&self, process: usize) -> bool {
        self.awaits_server(process) || self.has_stopped(process)
    }

    /// Returns whether a process has stopped at the lock of a SQLite file, or before an event.
    fn has_stopped(&self, process: usize) -> bool {
        !self.stops(process).is_empty() || self.stopped_event(process).is_some()
    }

    /// Returns the event before which the program of a process has [stopped](ProgramDriver::stops_at_events).
    pub(crate) fn stopped_event(&self, process: usize) -> Option<EventWrite> {
        let member = &self.members[process];
        member
            .instance()
            .filter(|_| member.phase != Phase::Ended)?
            .stopped_event()
    }

    fn awaits_server(&self, process: usize) -> bool {
        let mut connections = self.connections_of(process).map(|at| &self.connections[at]);
        connections.any(|c| {
            let has_request = c.held.is_some()
                || !c.queued.is_empty()
                || c.running.is_some()
                || c.withholds_output;
            let has_traffic = has_request || !c.output.is_empty() || !c.frontend.buffer.is_empty();
            has_traffic && !c.is_orphan
        })
    }

    /// Passes an input to the program of a process, and waits until the program is idle. Then
    /// applies whatever the program has done to the run: the data that it has sent, the connections
    /// that it has closed, its responses and its exit. Returns whether it has done anything.
    ///
    /// `is_patient` is whether to wait a while longer for an idle program that has sent no request.
    pub(crate) fn feed(
        &mut self,
        process: usize,
        input: Input,
        is_patient: bool,
    ) -> Result<bool, Halt> {
        let driver = self.members[process].driver_mut();
        if input != Input::Wait
            && let Some(timers) = driver.and_then(|driver| driver.due_timers.take())
            && input != Input::Wake
        {
            self.feed(process, Input::DueTimers(timers), false)?;
        }
        let has_outstanding = self.awaits_server(process);
        let was_stopped = self.has_stopped(process);
        let listens = self
            .connections_of(process)
            .any(|at| self.connections[at].listens && !self.connections[at].is_orphan);
        let patience = match self.policy.patience {
            _ if has_outstanding || !is_patient => Duration::ZERO,
            patience if listens => patience.min(LISTENER_PATIENCE),
            patience => patience,
        };
        let clock = self.skipping_clock();
        let member = &mut self.members[process];
        let Client::Program(driver) = &mut member.client else {
            return Ok(false);
        };
        if member.phase == Phase::Ended {
            return Ok(false);
        }
        if driver.is_late {
            member.phase = Phase::Asleep;
            return Ok(false);
        }
        if let Some(clock) = clock {
            driver.set_time_of_day(clock.now());
        }
        let mut may_await_peer = driver.may_use_network();
        if let Some((now, start)) = self.virtual_time.zip(driver.start_micros()) {
            driver.elapsed = Duration::from_micros(now.abs_diff(start));
            // A worker sleeps thousands of times in its episodes, so it gets real time only once it has needed it.
            may_await_peer &= driver.instance.as_ref().is_some_and(Instance::has_peers);
        }
        let is_self_contained = driver.has_virtual_time() && !may_await_peer;
        let patience = if is_self_contained {
            Duration::ZERO
        } else if driver.wakeups_left.is_some() {
            patience.min(RESPONSE_PATIENCE)
        } else {
            patience
        };
        if !is_patient {
            // Stop using recordings. The program may now act on a timer, which its earlier inputs
            // do not determine.
            driver.leave_trie(&mut self.histories, self.interrupt)?;
        }
        let may_wake = driver
            .wakeups_left
            .map_or(self.file.is_some(), |left| left > 0);
        let when_idle = WhenIdle {
            // The timers that are due precede a reply that is already on its way.
            is_told: !has_outstanding
                && !self.policy.withholds_idle_signal
                && !matches!(input, Input::DueTimers(_)),
            skips_sleeps: may_wake
                && !has_outstanding
                && is_patient
                && !self.policy.controls_timers,
            patience,
        };
        let mut reaction = driver.feed(input, when_idle, &mut self.histories, self.interrupt)?;
        if let Some((now, instance)) = self.virtual_time.as_mut().zip(driver.instance.as_mut())
            && instance.take_wall_clock_read()
        {
            *now += i64::from(READING_MICROS);
        }
        let may_call = driver.allows_network || !reaction.events.is_empty();
        self.notify(|listener, _| listener.on_reaction(process, may_call));
        let member = &mut self.members[process];
        let has_new_state = member.server.state != reaction.server;
        member.server.state = reaction.server.take();
        let bad_response = member.server.record(&reaction.responses);
        for row in reaction.responses.iter().filter_map(|r| r.to_row()) {
            for event in member.events.iter() {
                let emitted = event.eval_for_response(&member.label, &row);
                if let Some(emitted) = emitted.map_err(Halt::invalid)? {
                    self.observations
                        .push(Observation::Emitted(process, emitted));
                }
            }
        }
        member.reports.held.extend(reaction.events.iter().cloned());
        let may_fail = member.may_fail || member.is_excused;
        member.exit.clone_from(&reaction.exit);
        member.stdout = Arc::clone(&reaction.stdout);
        if !self.holds_reports {
            self.release_reports(process, usize::MAX)?;
        }
        let bad_exit = reaction.exit.as_ref().and_then(|exit| exit.failure());
        let has_lost = self.members[process].has_lost_connection;
        let has_crashed = reaction.exit.iter().any(|e| e.is_like_crash(has_lost));
        if let Some(reason) = bad_exit.or(bad_response).filter(|_| !may_fail) {
            self.observations.push(Observation::Failed(process, reason));
        }
        self.members[process].phase = match &reaction.exit {
            Some(_) => {
                // Ctrl-C may have been what ended the program.
                check_interrupt(self.interrupt)?;
                self.observations.push(Observation::Ended(process));
                Phase::Ended
            }
            None if has_outstanding || reaction.awaits_reply() => Phase::Running,
            None => Phase::Asleep,
        };
        reaction.is_stopped &= !was_stopped;
        let has_reacted = has_new_state || reaction != Reaction::default();
        for (peer, data) in reaction.data {
            let is_peer = |c: &Connection| c.process == process && c.peer == peer;
            let known = self.connections.iter().position(is_peer);
            let at = known.unwrap_or_else(|| self.add_connection(process, peer));
            if !self.connections[at].is_orphan {
                self.connections[at].frontend.buffer.extend(data);
            }
        }
        for at in self.connections_of(process) {
            let connection = &mut self.connections[at];
            connection.has_finished |= !reaction.responses.is_empty();
            // The bytes that came with the exit may still turn out to close the connection.
            connection.ends_at_exit |=
                reaction.exit.is_some() && !has_crashed && !connection.is_orphan;
            if let Some(closer) = reaction.closers.get(&connection.peer) {
                connection.closer = *closer;
            }
            connection.is_orphan |=
                reaction.exit.is_some() || reaction.closed.contains(&connection.peer);
        }
        Ok(has_reacted)
    }

    /// Waits for the next request of a program that has none outstanding. Returns whether it waited.
    pub(crate) fn await_request(&mut self, process: usize) -> Result<bool, Halt> {
        let member = &self.members[process];
        if !member.is_program() || member.phase != Phase::Running || self.has_outstanding(process) {
            return Ok(false);
        }
        self.feed(process, Input::Wait, true)?;
        Ok(true)
    }

    /// Ends the sleep of a program whose timers are virtual. Returns whether it acted.
    pub(crate) fn wake(&mut self, process: usize) -> Result<bool, Halt> {
        let mut has_acted = self.feed(process, Input::Wake, false)?;
        if !has_acted && self.has_responded(process) {
            has_acted = self.feed(process, Input::Stop, false)?;
        }
        self.settle().map(|()| has_acted)
    }

    /// Starts the program of a process whose start has been postponed (see `Policy::late_starts`).
    /// Does nothing if it has already started.
    pub(crate) fn start_late(&mut self, process: usize) -> Result<(), Halt> {
        let member = &mut self.members[process];
        if let Client::Program(driver) = &mut member.client
            && std::mem::take(&mut driver.is_late)
            && member.phase != Phase::Ended
        {
            member.phase = Phase::Running;
            return self.settle();
        }
        Ok(())
    }

    /// Processes the next thing that a client has sent. Returns whether there was one.
    pub(crate) fn read_request(&mut self, at: usize) -> Result<bool, Halt> {
        let connection = &mut self.connections[at];
        let process = connection.process;
        let peer = connection.peer;
        if connection.admission == Admission::Postpone {
            return Ok(false);
        }
        // Set the substituted values on every read. The connection of a server that keeps running
        // may have belonged to another process in the previous run.
        connection.frontend.swap = self.policy.swap(process);
        let incoming = match &mut connection.mysql {
            Some(session) => session.next(&mut connection.frontend),
            None => connection.frontend.next(),
        };
        let Some(incoming) = incoming else {
            if connection.is_orphan {
                connection.frontend.buffer.clear();
            }
            return Ok(false);
        };
        match incoming {
            Incoming::Request(request) => connection.held = Some(request),
            Incoming::Login(login) => {
                let opened = self.open_mysql_backend(at, login);
                opened.map_err(Halt::server("a process cannot connect to the database"))?;
            }
            Incoming::Unsupported(feature) => {
                let label = &self.members[process].label;
                let message = format!(
                    "{label} uses {feature}, which Rowlock does not support; change the program or \
                     the settings of its database driver to avoid that"
                );
                return Err(Halt::Error(ProxyError::Unsupported(message)));
            }
            Incoming::Encryption => connection.output.push(b'N'),
            Incoming::Startup(version, parameters) => {
                if let Err(error) = self.open_backend(at, version, &parameters) {
                    let bytes = fatal_message(&error);
                    self.connections[at].abandon();
                    self.feed(process, Input::Send(peer, bytes.into()), true)?;
                    self.feed(process, Input::Close(peer), true)?;
                }
            }
            Incoming::Cancel(key) => {
                connection.abandon();
                let mut own = self.connections_of(process);
                if let Some(target) = own.find(|at| backend_key(&self.connections[*at]) == key) {
                    let canceled = &mut self.connections[target];
                    canceled.has_held_cancellation = canceled.held.is_some() || canceled.is_busy();
                    if !self.holds_cancellations {
                        self.release_cancellation(target)?;
                    }
                }
                self.feed(process, Input::Close(peer), true)?;
            }
            Incoming::End => {
                let is_open = !connection.is_orphan;
                connection.has_goodbye = true;
                connection.abandon();
                if is_open {
                    self.feed(process, Input::Close(peer), true)?;
                }
            }
        }
        Ok(true)
    }

    /// Passes on the cancel request that the client has sent for the connection `at`, if there is one. It
    /// has no effect unless a statement is running there.
    pub(crate) fn release_cancellation(&mut self, at: usize) -> Result<(), Halt> {
        let connection = &mut self.connections[at];
        if std::mem::take(&mut connection.has_held_cancellation) && connection.is_busy() {
            let pid = connection.pid();
            self.query(&format!("SELECT pg_cancel_backend({pid})"))?;
        }
        Ok(())
    }

    /// Connects a client to the server, and queues the server's greeting for it.
    fn open_backend(
        &mut self,
        at: usize,
        version: u32,
        parameters: &[(String, String)],
    ) -> Result<(), DbError> {
        if let Admission::Reject(error) = &self.connections[at].admission {
            return Err(error.clone());
        }
        self.connections[at].version = version;
        self.connections[at].parameters = parameters.to_vec();
        let backend = self.database.dbms.connect(self, at, &[])?;
        let connection = &mut self.connections[at];
        for received in &backend.greeting {
            let key = [backend_key(connection).to_be_bytes(), [0; 4]].concat();
            connection.output.extend(match received.kind {
                message::BACKEND_KEY_DATA => frame(received.kind, &key),
                kind => frame(kind, &received.body),
            });
        }
        connection.backend = Some(backend);
        Ok(())
    }

    /// Connects a client of MySQL's protocol to the server with the options of its handshake.
    fn open_mysql_backend(&mut self, at: usize, login: Login) -> Result<(), DbError> {
        if let Some(session) = &mut self.connections[at].mysql {
            session.login = Some(login);
        }
        self.connections[at].backend = Some(self.database.dbms.connect(self, at, &[])?);
        Ok(())
    }

    /// Sends a connection's pending replies to its program. Returns whether there were any.
    pub(crate) fn flush(&mut self, at: usize) -> Result<bool, Halt> {
        let connection = &mut self.connections[at];
        if connection.running.is_some()
            || connection.withholds_output
            || connection.withholds_termination
            || connection.withholds_reply
        {
            return Ok(false);
        }
        let process = connection.process;
        let peer = connection.peer;
        let mut output = std::mem::take(&mut connection.output);
        let is_closed = connection.backend.take_if(|b| b.is_closed).is_some();
        connection.awaits_close &= !is_closed;
        if connection.is_orphan || !self.members[process].is_program() {
            return Ok(false);
        }
        if is_closed {
            connection.abandon();
        }
        let has_output = !output.is_empty();
        if has_output {
            if connection.listens {
                self.translate_senders(process, &mut output);
            }
            self.feed(process, Input::Send(peer, output.into()), true)?;
        }
        if is_closed {
            self.feed(process, Input::Close(peer), true)?;
        }
        Ok(has_output || is_closed)
    }

    /// Replaces the sender's process ID in each notification in `messages`. Programs never see the
    /// real IDs, which differ between runs. A sender that is one of the process's own connections
    /// gets the ID that the program was given for it, and any other sender gets `i32::MAX`.
    fn translate_senders(&self, process: usize, mut messages: &mut [u8]) {
        while messages.len() >= 9 {
            let length = Reader(&messages[1..]).u32() as usize + 1;
            if messages[0] == message::NOTIFICATION {
                let pid = Reader(&messages[5..]).u32() as i32;
                let mut connections = self.connections_of(process).map(|at| &self.connections[at]);
                let key = connections
                    .find(|c| c.pid() == pid)
                    .map_or(i32::MAX, backend_key);
                messages[5..9].copy_from_slice(&key.to_be_bytes());
            }
            messages = messages.get_mut(length..).unwrap_or_default();
        }
    }

    /// Passes the result of a completed request to the script that has sent it, and advances that
    /// script. Does nothing for a program, which gets the server's raw replies instead.
    pub(crate) fn report_result(&mut self, at: usize, running: Running) -> Result<(), Halt> {
        let connection = &mut self.connections[at];
        let process = connection.process;
        if connection.is_orphan || self.members[process].is_program() {
            return Ok(());
        }
        let mut batch = running.result;
        let is_batch = running.request.statement.is_some_and(|s| s.batch);
        let error = batch.error.clone();
        let result = match error.clone() {
            Some(error) if error.class == ErrorClass::ConnectionLost => {
                connection.abandon();
                ActionResult::Exec(Err(error))
            }
            _ if is_batch => ActionResult::Batch(Ok(batch)),
            Some(error) => ActionResult::Exec(Err(error)),
            None => ActionResult::Exec(Ok(batch.replies.pop().unwrap_or_default())),
        };
        if let Some(step) = self.members[process].step_name() {
            self.activity.steps.record(process, step, error.as_ref());
        }
        let member = &mut self.members[process];
        if let Some(error) = &error
            && let Some(message) = member.invalid_sql(error)
        {
            let invalid = Observation::InvalidSql(process, error.clone(), message);
            self.observations.push(invalid);
        }
        member.unhandled_error = error.filter(|error| member.step_stopped_by(error).is_some());
        self.complete_step(process, &result)?;
        self.advance_script(process)
    }

    /// Tells a client that its connection is lost.
    pub(crate) fn report_loss(&mut self, at: usize, error: DbError) -> Result<(), Halt> {
        let Connection { process, peer, .. } = self.connections[at];
        self.members[process].allow_failure();
        self.members[process].has_lost_connection = true;
        if self.members[process].is_program() {
            return self.feed(process, Input::Close(peer), true).map(drop);
        }
        self.complete_step(process, &ActionResult::Exec(Err(error)))?;
        self.advance_script(process)
    }

    /// Performs the current step of a script, which must be one that does not involve the database:
    /// a sleep, or a step that represents the application's own work. If `sleeps` is false, a sleep
    /// takes no time.
    pub(crate) fn run_local_step(&mut self, process: usize, sleeps: bool) -> Result<(), Halt> {
        let action = self.members[process].current().map(|next| &next.action);
        if let (Some(&Action::Sleep(duration)), true) = (action, sleeps) {
            self.sleep(duration)?;
        }
        self.record_step_of(process, None);
        self.complete_step(process, &ActionResult::Done)?;
        self.advance_script(process)?;
        self.settle()
    }

    /// Lets real time pass.
    pub(crate) fn sleep(&self, duration: Duration) -> Result<(), Halt> {
        let start = Instant::now();
        while let Some(remaining) = duration.checked_sub(start.elapsed()) {
            check_interrupt(self.interrupt)?;
            std::thread::sleep(remaining.min(Duration::from_millis(50)));
        }
        Ok(())
    }

    fn complete_step(&mut self, process: usize, result: &ActionResult) -> Result<(), Halt> {
        let now = self.now_micros();
        if let Client::Script(scripted) = &mut self.members[process].client {
            let now = || now + scripted.skew_micros;
            let events = scripted.script.complete(&mut scripted.state, result, &now);
            let events = events.map_err(Halt::invalid)?.into_iter();
            self.observations
                .extend(events.map(|event| Observation::Emitted(process, event)));
        }
        Ok(())
    }

    /// Runs a script up to its next step that needs the scheduler.
    fn advance_script(&mut self, process: usize) -> Result<(), Halt> {
        let now = self.now_micros();
        while let Client::Script(scripted) = &mut self.members[process].client {
            check_interrupt(self.interrupt)?;
            let now = || now + scripted.skew_micros;
            let next = scripted.script.next(&mut scripted.state, &now);
            let next = next.map_err(Halt::invalid)?;
            scripted.current = Some(next.clone());
            let peer = ConnectionId(next.session.into());
            let open = self.open_connection(process, peer);
            match next.action {
                Action::Sleep(_) | Action::App(_) => break,
                Action::Send(statement) => return self.submit(process, peer, statement),
                // The next statement opens a new connection.
                Action::Connect | Action::Close => {
                    if let Some(at) = open {
                        self.connections[at].abandon();
                    }
                    let result = match next.action {
                        Action::Connect => ActionResult::Connected(Ok(())),
                        _ => ActionResult::Done,
                    };
                    self.complete_step(process, &result)?;
                }
                Action::Local(_) => unreachable!("rejected when the processes were started"),
                Action::End => return self.finish_script(process, false),
                Action::Stop => return self.finish_script(process, true),
            }
        }
        Ok(())
    }

    fn open_connection(&self, process: usize, peer: ConnectionId) -> Option<usize> {
        let is_open = |c: &Connection| c.process == process && c.peer == peer && !c.is_orphan;
        self.connections.iter().position(is_open)
    }

    /// Lets a process that is not a program send `statement` in its session `peer`, which is opened if necessary.
    pub(crate) fn submit(
        &mut self,
        process: usize,
        peer: ConnectionId,
        statement: Statement,
    ) -> Result<(), Halt> {
        let at = match self.open_connection(process, peer) {
            Some(at) => at,
            None => self.open_session(process, peer)?,
        };
        let connection = &mut self.connections[at];
        match &mut connection.mysql {
            Some(session) => {
                connection.held = Some(script_request(session, statement).map_err(Halt::invalid)?)
            }
            None => connection.frontend.buffer = encode(&statement).map_err(Halt::invalid)?,
        }
        Ok(())
    }

    fn open_session(&mut self, process: usize, peer: ConnectionId) -> Result<usize, Halt> {
        let at = self.add_connection(process, peer);
        self.connections[at].frontend.has_started = true;
        let name = ("application_name".to_owned(), self.label(at).to_string());
        let opened = match (&self.connections[at].mysql, &self.members[process].client) {
            (Some(_), Client::Script(scripted)) => {
                let login =
                    Login::internal(self.database.dbms.dialect(), scripted.counts_found_rows);
                self.open_mysql_backend(at, login)
            }
            _ => self.open_backend(at, PROTOCOL_3_0, &[name]),
        };
        opened.map_err(Halt::server("a process cannot connect to the database"))?;
        Ok(at)
    }

    fn finish_script(&mut self, process: usize, closes_sessions: bool) -> Result<(), Halt> {
        self.members[process].phase = Phase::Ended;
        self.observations.push(Observation::Ended(process));
        for at in self.connections_of(process) {
            if closes_sessions {
                self.connections[at].abandon();
            } else if self.connections[at].transaction.is_added() {
                self.connections[at].has_finished = true;
            } else if !self.connections[at].is_orphan
                && let Some(resource) = self.database.dbms.held_resource(self, at)?
            {
                let detail = format!("{} has finished but still holds {resource}", self.label(at));
                self.observations.push(Observation::Leak(process, detail));
            }
        }
        Ok(())
    }
}

/// Returns the backend process ID that the proxy reports to a program for a connection. Unlike the
/// real process ID, it is the same in every run.
fn backend_key(connection: &Connection) -> i32 {
    connection.peer.0 as i32 + 1
}
