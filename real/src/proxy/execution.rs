//! One run of all processes. The caller decides which held request is released next.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::rewrite::Rewriter;
use rowlock_model::schedule::{Choice, Event, Loss, ProcessId, RequestId, SessionId, Statement};
use rowlock_model::{DbError, Dialect, ErrorClass, Outcome, QueryResult, Value, sql_text};
use rowlock_program::ConnectionId;
use rowlock_program::Ending;
use rowlock_program::sqlite::StopRules;
use rowlock_scenarios::replay::deadlines::{Timeouts, can_scale};
use rowlock_scenarios::script::PropertyEvent;

use super::connection::{Connection, Pooled, Running, Unscheduled};
use super::database::Database;
use super::driver::{Histories, Input};
use super::listener::Listeners;
use super::process::{Member, Phase};
use super::request::RequestEnd;
use super::restore::SavedRows;
use super::sqlite::FileRun;
use super::swap::Swap;
use super::{Halt, Interrupt, Totals, check_interrupt};
use crate::activity::Activity;
use crate::client::{self, DbSession, STATEMENT_TIMEOUT, slow_statement};
use crate::harness::pooled::PoolController;
use crate::harness::suspend::SuspendedBackends;
use crate::server::clock::ServerClock;

/// The maximum time that the server may take to break a deadlock.
const DEADLOCK_WAIT: Duration = Duration::from_secs(10);

/// The interval at which the proxy polls programs that may act without an input, for example on a
/// timer.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The command tags of the statements that neither change the schema nor lock a whole table.
const PLAIN_COMMANDS: &[&str] = &[
    "",
    "BEGIN",
    "CLOSE",
    "COMMIT",
    "COPY",
    "DEALLOCATE",
    "DECLARE",
    "DELETE",
    "DISCARD",
    "FETCH",
    "INSERT",
    "LISTEN",
    "MERGE",
    "NOTIFY",
    "PREPARE",
    "RELEASE",
    "REPLACE",
    "RESET",
    "ROLLBACK",
    "SAVEPOINT",
    "SELECT",
    "SET",
    "SHOW",
    "START",
    "UNLISTEN",
    "UPDATE",
];

/// Something that has happened in a run, and that the checks of the properties need to know. Each
/// `usize` is the index of a process.
#[derive(Debug)]
pub(crate) enum Observation {
    Emitted(usize, PropertyEvent),
    Ended(usize),
    /// The program of this process has exited unsuccessfully, or has sent an HTTP response that
    /// shows an unhandled error. The string describes the failure.
    Failed(usize, String),
    /// The statement of the session with this label was aborted to break a deadlock.
    Deadlock(Arc<str>),
    /// A process has finished, but still holds a lock or an open transaction. The string is a
    /// message that names the process and the resource.
    Leak(usize, String),
    /// A program has exited with a lock in a session that it [may have closed](Ending::Unclear) itself.
    PossibleLeak(usize),
    /// The server has rejected a step of this process's script as invalid SQL, and the step does
    /// not handle that error. The other fields are the error and a message for the user.
    InvalidSql(usize, DbError, String),
}

/// The purpose of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The run follows an order that the caller already knows. Examples are the replay of a
    /// counterexample, and the run of a setup command.
    #[default]
    Replay,
    /// The run's requests are recorded, in order to send them to a simulator too and compare the
    /// results. Such a run skips the sleeps of scripts, and does not wait long for a process that
    /// is idle.
    Transcript {
        /// Whether to turn off PostgreSQL's hash joins, merge joins and hash aggregation. It then
        /// uses nested loops and sorts, which return rows in a predictable order.
        avoids_hashing: bool,
    },
    /// The run is one of many in which a search tries different orders of statements. If sessions
    /// deadlock, the run waits until the server has broken the deadlock, instead of treating them
    /// as blocked.
    Search,
}

/// When the HTTP servers of a run start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Startup {
    /// The servers start during the run, so the statements that they send while starting are part
    /// of it.
    #[default]
    InRun,
    /// The servers start one after another before the run, so the statements that they send while
    /// starting are not part of it.
    Beforehand,
    /// The servers that an earlier run has [left running](super::warm) are reused. Any that is
    /// missing starts before the run, as with `Beforehand`.
    Kept {
        /// Whether the two running instances of the server trade places, so that each gets the
        /// request that usually goes to the other. This can reveal state that a request leaves in
        /// an instance's memory.
        is_exchanged: bool,
    },
}

/// The options of a run, which its caller chooses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policy {
    pub(crate) purpose: Purpose,
    pub(crate) startup: Startup,
    /// Whether the programs may use connection pools. A pool hands out different connections in
    /// each run, so connections are then [numbered for each transaction](Execution::assign_number),
    /// and not in the order in which they were opened.
    pub(crate) has_pools: bool,
    /// Whether the caller runs the processes one after another.
    pub(crate) is_serial: bool,
    pub(crate) unscheduled: Unscheduled,
    /// How long to wait for a program that is idle without having a request outstanding.
    pub(crate) patience: Duration,
    /// How long to wait for an idle process in a run in which the processes run one after another.
    /// `None` selects the default.
    pub(crate) idle_timeout: Option<Duration>,
    /// How long a program may compute without becoming idle. `None` selects the default.
    pub(crate) busy_timeout: Option<Duration>,
    /// The `deadlock_timeout` to set for each process, by its index. It is not set if the database
    /// user lacks the privilege, or if it [could change](Policy::keeps_deadlines) whether a
    /// deadlock check or one of the `timeouts` ends a lock wait first.
    pub(crate) deadlock_timeouts: Vec<Duration>,
    /// The timeouts that can end the lock waits of each process, such as `lock_timeout`, as far as
    /// they are known before the run.
    pub(crate) timeouts: Vec<Timeouts>,
    /// Whether the programs have virtual timers, which fire only when the caller wakes the program.
    pub(crate) controls_timers: bool,
    /// Whether an [advance](Execution::advance) moves the running clock of the server, instead of
    /// waiting in real time. The programs then get their time of day from that clock.
    pub(crate) skips_waits: bool,
    /// How many sleeps of each program are skipped before it is left to [rest](Execution::is_resting).
    /// With `None`, all sleeps are skipped on SQLite, and take real time on a server.
    pub(crate) wakeups: Option<u32>,
    /// Whether Rowlock never signals to a program that it is idle, even if the program has asked
    /// for that signal. A worker then keeps running, as it does in the check of workers that never
    /// exit.
    pub(crate) withholds_idle_signal: bool,
    /// The indexes of the processes whose programs do not start with the run, but only when the
    /// caller calls `Execution::start_late`.
    pub(crate) late_starts: Vec<usize>,
    /// The seed for the random numbers of each process, by its index. A program without a seed has
    /// real randomness and real timers.
    pub(crate) seeds: Vec<u64>,
    /// Whether an HTTP server that still holds a session-level lock after its last response gets time to release it.
    pub(crate) awaits_late_close: bool,
    /// Whether a run on SQLite proves nothing unless each transaction that writes has ended in a step of its own.
    pub(crate) needs_each_commit: bool,
    /// Whether the programs run with a logger that reports the call stack of each statement.
    pub(crate) logs_stacks: bool,
    /// The candidate fix for a race that this run tries, if any. It rewrites statements on their
    /// way to the server, for example by adding `FOR UPDATE`.
    pub(crate) rewriter: Option<Arc<dyn Rewriter>>,
    /// The values that the proxy substitutes in the traffic of each process, by its index. For
    /// example, the database may see another email address than the one that the process sends. A
    /// process without an entry has no substitutions.
    pub(crate) swaps: Vec<Swap>,
    /// The rules for the lock operations at which programs are stopped, if their database is a
    /// SQLite file.
    pub(crate) stop_rules: StopRules,
}

impl Policy {
    /// Returns the substitutions that the proxy applies to the traffic of `process`, such as
    /// replacing one email address with another. They are empty if none are configured.
    pub(super) fn swap(&self, process: usize) -> Swap {
        self.swaps.get(process).cloned().unwrap_or_default()
    }

    /// Returns whether the sessions must keep their own `deadlock_timeout`, instead of getting the
    /// values in `deadlock_timeouts`. That is so if those values could change whether a deadlock
    /// check or a timeout, such as `lock_timeout`, ends a wait first.
    pub(crate) fn keeps_deadlines(&self) -> bool {
        !can_scale(&self.timeouts, &self.deadlock_timeouts)
    }

    /// Adds the timeouts that the processes have set in `run`, such as `lock_timeout`, to this
    /// policy.
    ///
    /// Returns whether the run must be repeated. That is so if the run has overridden
    /// `deadlock_timeout`, and the new timeouts show that this may have changed whether a deadlock
    /// check or a timeout ended a wait first.
    pub(crate) fn learn_timeouts(&mut self, run: &Execution<'_>) -> bool {
        let defaults = run.database.dbms.default_timeouts();
        let Some(defaults) = defaults.filter(|_| run.waits > 0) else {
            return false;
        };
        self.timeouts.resize(run.members.len(), defaults);
        for connection in &run.connections {
            if let Some(timeouts) = self.timeouts.get_mut(connection.process) {
                timeouts.merge(connection.settings.timeouts);
            }
        }
        self.keeps_deadlines() && !run.policy.keeps_deadlines()
    }

    /// Returns whether the run is part of a search.
    pub(crate) fn is_search(&self) -> bool {
        self.purpose == Purpose::Search
    }

    /// Returns whether the run belongs to a search, and runs its processes concurrently instead of
    /// one after another. In such a run, the behavior of programs is recorded and reused, and an
    /// HTTP server that has only one request to handle gets that request as soon as it listens.
    pub(super) fn tries_order(&self) -> bool {
        self.is_search() && !self.is_serial
    }
}

/// The database session in which the proxy runs its own queries during a run. When the run ends,
/// the session may be taken out and kept for the next run. A run on SQLite has no such session.
pub(crate) struct Observer(Option<DbSession>);

impl Deref for Observer {
    type Target = DbSession;

    fn deref(&self) -> &DbSession {
        self.0
            .as_ref()
            .expect("the run is on a server, and has not ended")
    }
}

impl DerefMut for Observer {
    fn deref_mut(&mut self) -> &mut DbSession {
        self.0
            .as_mut()
            .expect("the run is on a server, and has not ended")
    }
}

/// One run in progress: its processes, their connections through the proxy, and the events so far.
pub(crate) struct Execution<'a> {
    /// The server processes that have been suspended with a signal. This field is declared first,
    /// so that dropping the run resumes them before anything waits for them.
    pub(crate) suspended: SuspendedBackends,
    pub(crate) members: Vec<Member>,
    pub(crate) connections: Vec<Connection>,
    /// The [pooler](super::pooler) through which the processes connect, if the case has one.
    pub(super) pooler: Option<PoolController>,
    pub(crate) observer: Observer,
    /// The state of the database file, if the database is SQLite.
    pub(crate) file: Option<FileRun<'a>>,
    pub(crate) database: &'a Database,
    pub(crate) policy: Policy,
    pub(crate) histories: Histories,
    pub(crate) interrupt: Interrupt<'a>,
    pub(crate) events: Vec<Event>,
    /// The time of day of the programs and of the server in microseconds since 1970, if the caller controls it.
    pub(crate) virtual_time: Option<i64>,
    /// Whether the events that programs report, such as calls to services, are held back from the
    /// checks of the properties until the caller releases them.
    pub(crate) holds_reports: bool,
    /// Whether the cancel requests of programs have no effect until the caller releases them.
    pub(crate) holds_cancellations: bool,
    /// Whether HTTP servers get no request unless the caller sends it.
    pub(crate) holds_requests: bool,
    /// For each event that is a statement of a program, the information needed to find the call
    /// stack from which the program sent it.
    pub(crate) origins: Vec<super::stacks::Origin>,
    /// The things that have happened in the run, such as a deadlock or the end of a process, and
    /// that the caller has not yet checked against the properties.
    pub(crate) observations: Vec<Observation>,
    /// The process IDs of Rowlock's own sessions that hold locks in order to pause the statements
    /// of the processes midway.
    pub(crate) gate_keepers: Vec<i32>,
    /// The number of times that a statement has blocked.
    pub(crate) waits: u64,
    /// Whether sessions have deadlocked in a run of a search while they had their own timeouts.
    /// Real time has then decided whether a timeout or a deadlock check ended a wait first, and the
    /// search does not try the other possibilities.
    pub(crate) has_timed_cycle: bool,
    /// MariaDB's counter of deadlocks at the start of the run, plus the victims that the run has had.
    pub(super) known_deadlocks: Option<u64>,
    /// Whether a statement may have changed the schema or locked a whole table.
    pub(crate) has_locked_table: bool,
    /// A copy of the initial rows, with the list of the tables that the run may have written. It is
    /// present only while restoring those tables is enough to undo the run. Code that sets this
    /// field must keep the list up to date.
    pub(crate) saved: Option<SavedRows>,
    pub(crate) activity: Activity,
    pub(crate) listeners: Listeners,
}

impl<'a> Execution<'a> {
    /// Creates a run without processes.
    pub(crate) fn new(
        database: &'a Database,
        policy: Policy,
        interrupt: Interrupt<'a>,
    ) -> Result<Execution<'a>, Halt> {
        let file = database
            .dbms
            .file()
            .map(|dbms| FileRun::new(dbms, policy.stop_rules));
        let observer = match database.observer.take() {
            None if file.is_none() => Some(database.connect_observer()?),
            kept => kept,
        };
        Ok(Execution {
            suspended: SuspendedBackends::default(),
            members: Vec::new(),
            connections: Vec::new(),
            pooler: None,
            observer: Observer(observer),
            file: file.transpose()?,
            database,
            policy,
            histories: Histories::default(),
            interrupt,
            events: Vec::new(),
            virtual_time: None,
            origins: Vec::new(),
            holds_reports: false,
            holds_cancellations: false,
            holds_requests: false,
            observations: Vec::new(),
            gate_keepers: Vec::new(),
            waits: 0,
            has_timed_cycle: false,
            known_deadlocks: None,
            has_locked_table: false,
            saved: None,
            activity: Activity::default(),
            listeners: Listeners::default(),
        })
    }

    /// Returns the label of a connection, such as `worker-1/2`, assigning it if necessary.
    pub(crate) fn label(&mut self, at: usize) -> Arc<str> {
        let number = self.policy.has_pools.then(|| self.assign_number(at));
        if let (Some(label), None) = (&self.connections[at].label, number) {
            return Arc::clone(label);
        }
        let Connection { process, peer, .. } = self.connections[at];
        let member = &self.members[process];
        let earlier = if let Some(number) = number {
            number
        } else if member.is_program() {
            let others = self
                .connections_of(process)
                .map(|other| &self.connections[other]);
            let labels = Vec::from_iter(
                others
                    .filter(|other| !other.is_vacant)
                    .filter_map(|other| other.label.as_ref()),
            );
            let is_unused = |number: &usize| !labels.contains(&&member.connection_label(*number));
            (0..labels.len()).find(is_unused).unwrap_or(labels.len())
        } else {
            peer.0 as usize
        };
        let label = member.connection_label(earlier);
        self.connections[at].label = Some(Arc::clone(&label));
        label
    }

    /// Returns the indexes of a process's connections.
    pub(crate) fn connections_of(&self, process: usize) -> impl Iterator<Item = usize> + use<> {
        let all = self.connections.iter().enumerate();
        let indexes =
            all.filter_map(|(at, connection)| (connection.process == process).then_some(at));
        indexes.collect::<Vec<usize>>().into_iter()
    }

    /// Appends an event without an outcome, and returns its index.
    pub(crate) fn record(
        &mut self,
        choice: Choice,
        actor: Arc<str>,
        statement: Option<Statement>,
    ) -> usize {
        let step = match choice {
            Choice::Step(process, _) | Choice::LoseConnection(process, ..) => {
                self.members[usize::from(process.0)].step_name()
            }
            _ => None,
        };
        self.events.push(Event {
            choice,
            actor,
            step,
            statement,
            outcome: None,
        });
        self.events.len() - 1
    }

    /// Appends an event for a step of `process` that sends no request, and returns its index.
    pub(crate) fn record_step_of(&mut self, process: usize, statement: Option<Statement>) -> usize {
        let (id, number) = self.next_request(process);
        let actor = Arc::clone(&self.members[process].label);
        self.record(Choice::Step(id, number), actor, statement)
    }

    /// Allocates the IDs for the next event of a process: the ID of the process, and the next
    /// number in its sequence of requests.
    pub(crate) fn next_request(&mut self, process: usize) -> (ProcessId, RequestId) {
        let member = &mut self.members[process];
        member.requests += 1;
        (ProcessId(process as u8), RequestId(member.requests - 1))
    }

    /// Sends the request that the proxy has held back on the connection `at` to the server. Then
    /// waits until every process is idle or blocked.
    pub(crate) fn release(&mut self, at: usize) -> Result<(), Halt> {
        self.connections[at].was_released = true;
        self.start(at, true);
        self.settle()
    }

    fn start(&mut self, at: usize, is_recorded: bool) {
        let Some(mut request) = self.connections[at].held.take() else {
            return;
        };
        request.event = is_recorded.then(|| {
            let actor = self.label(at);
            if self.connections[at].is_late {
                return self.record(Choice::RunLate(SessionId(at as u8)), actor, None);
            }
            let (process, number) = self.next_request(self.connections[at].process);
            let event = self.record(Choice::Step(process, number), actor, Some(request.step()));
            self.note_origin(event, at);
            event
        });
        self.start_counting_deadlocks();
        self.notify(|listener, run| listener.on_request(run, at, &request));
        self.connections[at].start(request);
    }

    /// Breaks the connection `at` as an injected fault, and gives its client a connection error.
    /// `loss` selects whether the client's pending request never runs, runs now, or runs later.
    /// Does nothing if the proxy holds no request of this connection.
    pub(crate) fn lose(&mut self, at: usize, loss: Loss) -> Result<(), Halt> {
        let Some(mut request) = self.connections[at].held.take() else {
            return Ok(());
        };
        let (process, number) = self.next_request(self.connections[at].process);
        let actor = self.label(at);
        let choice = Choice::LoseConnection(process, number, loss);
        let event = self.record(choice, actor, Some(request.step()));
        self.note_origin(event, at);
        let error = DbError::connection_lost("the connection is lost");
        self.events[event].outcome = Some(Outcome::Failed(error.clone()));
        let connection = &mut self.connections[at];
        connection.abandon();
        match loss {
            Loss::NotArrived => {}
            Loss::ReplyLost => {
                request.event = Some(event);
                self.notify(|listener, run| listener.on_request(run, at, &request));
                // The outcome of the event is the loss, whatever the server replies.
                request.event = None;
                self.connections[at].start(request);
            }
            Loss::StillRunning => {
                connection.held = Some(request);
                connection.is_late = true;
            }
        }
        self.await_server()?;
        self.report_loss(at, error)?;
        self.settle()
    }

    /// Kills a process, as an injected fault. Its connections lose their client, but a session that
    /// holds a transaction or a lock stays open until the caller disconnects it.
    pub(crate) fn crash(&mut self, process: usize) -> Result<(), Halt> {
        let actor = Arc::clone(&self.members[process].label);
        self.record(Choice::Crash(ProcessId(process as u8)), actor, None);
        self.members[process].kill();
        self.attribute_file_step(process);
        self.observations.push(Observation::Ended(process));
        for at in self.connections_of(process) {
            self.connections[at].abandon();
        }
        self.settle()
    }

    /// Sends the request that is held on the connection `at`, and kills its process before the reply is
    /// delivered.
    pub(crate) fn crash_before_reply(&mut self, at: usize) -> Result<(), Halt> {
        self.start(at, true);
        self.await_server()?;
        self.crash(self.connections[at].process)
    }

    /// Terminates the server session of a connection, as an injected fault.
    ///
    /// As on the simulator, a client that is not waiting for a reply does not find out at once. It
    /// gets the error when it sends its next request, or when the schedule ends its wait for a
    /// notification.
    pub(crate) fn kill_session(&mut self, at: usize) -> Result<(), Halt> {
        let connection = &mut self.connections[at];
        self.members[connection.process].allow_failure();
        connection.withholds_termination = connection.running.is_none();
        if !connection.needs_server_connection() {
            let pid = connection.pid();
            self.database.dbms.terminate(self, pid)?;
        } else if let Some(backend) = &mut connection.backend {
            backend.close(STATEMENT_TIMEOUT);
        }
        let connection = &mut self.connections[at];
        if connection.pooled.is_some() {
            connection.pooled = Some(Pooled::Terminated);
        }
        self.settle()
    }

    /// Closes the session of a connection whose client is gone, as when the server detects the
    /// disconnect. If the program has exited without closing the connection, the server is first asked
    /// for the session's locks, and a session-level lock is recorded as a leak.
    pub(crate) fn disconnect(&mut self, at: usize) -> Result<(), Halt> {
        let actor = self.label(at);
        let choice = Choice::DetectDisconnect(SessionId(at as u8));
        self.record(choice, Arc::clone(&actor), None);
        // The locks that survive a rollback are the session-level ones.
        let connection = &mut self.connections[at];
        let ending = Ending::new(connection.closer, connection.has_goodbye);
        if connection.ends_at_exit
            && ending != Ending::Closed
            && connection.is_ready()
            && connection.roll_back()
            && let Some(resource) = self.database.dbms.held_resource(self, at)?
        {
            let detail = format!("{actor} has finished but still holds {resource}");
            let process = self.connections[at].process;
            self.observations.push(match ending {
                Ending::Unclear => Observation::PossibleLeak(process),
                _ => Observation::Leak(process, detail),
            });
        }
        self.close_backend(at)?;
        self.settle()
    }

    pub(crate) fn close_backend(&mut self, at: usize) -> Result<(), Halt> {
        self.connections[at].awaits_close = false;
        self.transcribe_close(at);
        if let Some(backend) = self.connections[at].backend.take() {
            self.notify(|listener, run| listener.on_close(run, at));
            self.database.dbms.close(self, at, backend)?;
        }
        Ok(())
    }

    /// Adds a connection of a process, and returns its index.
    pub(crate) fn add_connection(&mut self, process: usize, peer: ConnectionId) -> usize {
        let mut connection = Connection::new(process, peer);
        if let Some(instance) = self.members.get_mut(process).and_then(Member::instance_mut) {
            connection.admission = instance.admit();
        }
        self.database.dbms.greet(&mut connection);
        let vacant = self.connections.iter().position(|other| other.is_vacant);
        let at = vacant.unwrap_or(self.connections.len());
        self.connections
            .splice(at..at + usize::from(vacant.is_some()), [connection]);
        at
    }

    /// Sets the server's clock to the [virtual time](Self::virtual_time), if the run has one.
    pub(crate) fn synchronize_server_clock(&self) -> Result<(), Halt> {
        match self.database.dbms.clock().zip(self.virtual_time) {
            Some((clock, now)) if clock.frozen_time() != Some(now) => clock.freeze_at(now),
            _ => Ok(()),
        }
    }

    /// Runs the query of a property on the committed rows.
    ///
    /// # Errors
    /// A server rejects a query that calls a function which writes, unless the query [locks rows](locks_rows).
    pub(crate) fn observe(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        if let Some(file) = &mut self.file {
            return file.query_at_virtual_time(sql, args);
        }
        let dbms = &self.database.dbms;
        if locks_rows(sql, dbms.dialect()) {
            return self.observer.query(sql, args);
        }
        // The session cannot stay read-only, because it also adds the jobs of a confirmation. An explicit
        // transaction would make a plain query lock its rows on MySQL at SERIALIZABLE.
        let set_mode = dbms.info().set_access_mode;
        self.observer.query(&format!("{set_mode} READ ONLY"), &[])?;
        let result = self.observer.query(sql, args);
        self.observer
            .query(&format!("{set_mode} READ WRITE"), &[])?;
        result
    }

    /// Runs a query of the proxy itself.
    pub(crate) fn query(&mut self, sql: &str) -> Result<QueryResult, Halt> {
        self.try_query(sql)
            .map_err(Halt::server("cannot query the server"))
    }

    /// Like [`query`](Self::query), but returns the error of the database.
    pub(super) fn try_query(&mut self, sql: &str) -> Result<QueryResult, DbError> {
        match &mut self.file {
            Some(file) => file.query(sql),
            None => self.observer.query(sql, &[]),
        }
    }

    /// Runs the server and the processes until each process is waiting for the scheduler, is
    /// blocked, is asleep or has ended.
    pub(crate) fn settle(&mut self) -> Result<(), Halt> {
        loop {
            self.await_server()?;
            let mut has_progressed = self.deliver()?;
            for at in 0..self.connections.len() {
                has_progressed |= self.serve(at)?;
            }
            for process in 0..self.members.len() {
                has_progressed =
                    has_progressed || self.await_request(process)? || self.drive_server(process)?;
            }
            if !has_progressed {
                if self.policy.has_pools {
                    self.assign_numbers();
                }
                return self.complete_file_step();
            }
        }
    }

    /// Does the work on a connection that needs no decision of the scheduler. It reads the client's
    /// next request, forwards a request that need not be scheduled, and closes a session that has
    /// lost its client and holds no lock. Returns whether it has read or forwarded anything.
    fn serve(&mut self, at: usize) -> Result<bool, Halt> {
        if self.connections[at].running.is_some() {
            return Ok(false);
        }
        let Connection { held, queued, .. } = &self.connections[at];
        let has_read = held.is_none() && queued.is_empty() && self.read_request(at)?;
        if has_read {
            let connection = &mut self.connections[at];
            connection.number = connection.number.filter(|_| !connection.is_idle());
        }
        self.rewrite_held(at)?;
        let connection = &self.connections[at];
        if let Some(request) = &connection.held {
            let is_program = self.members[connection.process].is_program();
            if !is_program || !connection.holds_unscheduled(self.policy.unscheduled) {
                return Ok(has_read);
            }
            self.start(
                at,
                request.statement.is_some() && !request.is_ping() && !connection.skips,
            );
            return Ok(true);
        }
        let is_unused = connection.is_orphan && connection.frontend.buffer.is_empty();
        if is_unused && connection.backend.is_some() && !connection.awaits_close {
            match self.database.dbms.held_resource(self, at)? {
                Some(_) => self.connections[at].awaits_close = true,
                None => self.close_backend(at)?,
            }
        }
        Ok(has_read)
    }

    /// Waits until every request on the server has completed or is blocked.
    fn await_server(&mut self) -> Result<(), Halt> {
        self.await_sent_requests()?;
        while self.serve_pooler()? {
            self.await_sent_requests()?;
        }
        Ok(())
    }

    /// Waits until every request that has been sent to the server has completed or is blocked.
    /// Unlike [`await_server`](Self::await_server), it does not send the requests that are queued
    /// for a server connection of the pooler.
    pub(super) fn await_sent_requests(&mut self) -> Result<(), Halt> {
        let mut since = Instant::now();
        let mut timeout = Duration::from_micros(500);
        let mut previous = Vec::new();
        loop {
            check_interrupt(self.interrupt)?;
            if !self.connections.iter().any(|c| self.is_awaited(c)) {
                self.pump();
                return Ok(());
            }
            let readable = self.connections.iter().filter(|c| !c.withholds_termination);
            let backends = readable.filter_map(|c| c.backend.as_ref());
            client::wait(backends, timeout);
            if self.pump() {
                since = Instant::now();
                timeout = Duration::from_micros(500);
                previous.clear();
                continue;
            }
            let waits = self.database.dbms.find_blockers(self)?;
            let running = waits.iter().find(|(_, blockers)| blockers.is_empty());
            // With a frozen clock, the deadlock check is a timer that the caller fires.
            let is_deadlocked =
                self.policy.is_search() && self.frozen_clock().is_none() && has_cycle(&waits);
            self.has_timed_cycle |= is_deadlocked && self.policy.keeps_deadlines();
            // A query does not read all locks atomically, so its result is trusted only if the
            // previous query had the same result.
            if running.is_none() && !is_deadlocked && waits == previous {
                return Ok(());
            }
            if is_deadlocked && since.elapsed() > DEADLOCK_WAIT {
                return Err(Halt::Limit(format!(
                    "the statements deadlocked, and the database server did not abort any of them \
                     within {} s; check whether its deadlock detection is turned off or delayed",
                    DEADLOCK_WAIT.as_secs()
                )));
            }
            if running.is_some() && since.elapsed() > STATEMENT_TIMEOUT {
                return Err(slow_statement());
            }
            previous = waits;
            timeout = (timeout * 2).min(Duration::from_millis(10));
        }
    }

    pub(super) fn is_awaited(&self, connection: &Connection) -> bool {
        let is_suspended = self.suspended.contains(connection.pid().into());
        connection.is_busy() && !connection.is_queued() && !connection.is_racing && !is_suspended
    }

    /// Reads from all backends. Returns whether a request completed.
    pub(crate) fn pump(&mut self) -> bool {
        let connections = self.connections.iter_mut();
        connections.fold(false, |any, connection| connection.pump() | any)
    }

    /// Returns the labels of the sessions that block a connection.
    pub(crate) fn blocker_labels(&mut self, at: usize) -> Vec<String> {
        let running = self.connections[at].running.iter();
        let pids = running.flat_map(|running| &running.blockers);
        let position = |pid: &i32| self.connections.iter().position(|c| c.pid() == *pid);
        let blockers: Vec<usize> = pids.filter(|pid| **pid != 0).filter_map(position).collect();
        let mut labels: Vec<String> = blockers
            .into_iter()
            .map(|blocker| self.label(blocker).to_string())
            .collect();
        labels.sort();
        labels
    }

    /// Records which requests have completed or become blocked, and passes the server's replies to
    /// the clients. Returns whether there were any replies.
    pub(crate) fn deliver(&mut self) -> Result<bool, Halt> {
        let mut completed: Vec<(usize, Running)> = Vec::new();
        for at in 0..self.connections.len() {
            let connection = &mut self.connections[at];
            let is_paused = connection.defers_commit;
            let slot = &mut connection.running;
            if let Some(running) = slot.take_if(|r| r.is_complete && !is_paused) {
                completed.push((at, running));
            } else if let Some(running) = slot.as_mut().filter(|r| !r.has_waited) {
                running.has_waited = true;
                self.waits += 1;
                let Some(event) = running.request.event.take() else {
                    continue;
                };
                self.events[event].outcome = Some(Outcome::Waits(self.blocker_labels(at)));
            }
        }
        for (at, running) in &mut completed {
            self.recognize_auto_increment_timeout(*at, running);
        }
        // Record the victims of deadlocks first, because their abort is what has let the other
        // statements complete.
        completed.sort_by_key(|(_, running)| !is_deadlock_victim(running));
        for (at, running) in &completed {
            self.record_completion(*at, running);
            self.note_activity(*at, running);
            self.complete_rewritten(*at, running)?;
        }
        self.transcribe(&completed);
        self.notify(|listener, run| listener.on_completions(run, &completed));
        let mut has_delivered = !completed.is_empty();
        if has_delivered {
            self.connections
                .iter_mut()
                .for_each(Connection::fetch_notifications);
        }
        completed.retain(|(_, running)| !running.request.is_added);
        for (at, running) in completed {
            let connection = &mut self.connections[at];
            connection.withholds_output =
                running.request.end == RequestEnd::Pipeline && connection.frontend.copy.is_none();
            self.report_result(at, running)?;
        }
        for at in 0..self.connections.len() {
            has_delivered |= self.flush(at)?;
        }
        Ok(has_delivered)
    }

    fn record_completion(&mut self, at: usize, running: &Running) {
        let is_plain = |reply: &QueryResult| {
            PLAIN_COMMANDS.contains(&reply.tag.split(' ').next().unwrap_or(""))
        };
        self.has_locked_table |= !running.result.replies.iter().all(is_plain);
        let mut errors = running.result.error.iter();
        self.members[self.connections[at].process].has_lost_connection |=
            errors.any(|error| error.class == ErrorClass::ConnectionLost);
        let session = SessionId(at as u8);
        let is_victim = is_deadlock_victim(running);
        let event = match running.request.event {
            Some(event) => Some(event),
            None if !running.has_waited => None,
            None => {
                let choice = if is_victim {
                    Choice::Deadlock(session)
                } else {
                    Choice::Resume(session)
                };
                let actor = self.label(at);
                Some(self.record(choice, actor, None))
            }
        };
        if is_victim {
            let victim = self.label(at);
            self.observations.push(Observation::Deadlock(victim));
        }
        if let Some(event) = event {
            self.events[event].outcome = Some(running.outcome());
        }
        if event.is_some() || running.request.continues {
            let connection = &mut self.connections[at];
            connection.outcome = Some(running.outcome());
            connection.earlier_results = running.result.replies.clone();
            if running.result.error.is_none() {
                connection.earlier_results.pop();
            }
        }
    }

    /// Returns whether the server is executing a statement whose wait a timeout may end.
    pub(crate) fn may_time_out(&self) -> bool {
        let mut connections = self.connections.iter();
        connections.any(|c| c.is_busy() && c.settings.may_time_out)
    }

    /// Returns whether every process has ended.
    pub(crate) fn is_finished(&self) -> bool {
        let mut members = self.members.iter();
        members.all(|member| member.phase == Phase::Ended)
            && !self.connections.iter().any(Connection::is_busy)
    }

    /// Waits up to `timeout` until a blocked statement completes or a program acts on its own.
    /// Returns whether that happened.
    pub(crate) fn await_activity(&mut self, timeout: Duration) -> Result<bool, Halt> {
        let start = Instant::now();
        while start.elapsed() < timeout {
            check_interrupt(self.interrupt)?;
            let mut is_active = self.pump();
            for process in 0..self.members.len() {
                is_active |= self.feed(process, Input::Wait, false)?;
            }
            if is_active {
                return self.settle().map(|()| true);
            }
            std::thread::sleep(POLL_INTERVAL);
            self.pass_time_of_occupied_servers(POLL_INTERVAL);
        }
        Ok(false)
    }
}

/// Returns whether a query or one of its subqueries has a locking clause, which a read-only session rejects. A
/// property can use `FOR UPDATE SKIP LOCKED` to find out which rows the processes have locked.
fn locks_rows(sql: &str, dialect: Dialect) -> bool {
    sql_text::Statement::parse(sql, dialect).is_some_and(|query| {
        let strengths = ["update", "share", "no", "key"];
        strengths
            .iter()
            .any(|word| query.has_phrase(&["for", word]))
    })
}

fn is_deadlock_victim(running: &Running) -> bool {
    let error = running.result.error.as_ref();
    error.is_some_and(|error| error.class == ErrorClass::Deadlock)
}

/// Returns whether a graph of waiters and their blockers has a cycle.
fn has_cycle(waits: &[(i32, Vec<i32>)]) -> bool {
    let mut remaining: Vec<&(i32, Vec<i32>)> = waits.iter().collect();
    loop {
        let waiters: Vec<i32> = remaining.iter().map(|(waiter, _)| *waiter).collect();
        remaining.retain(|(_, blockers)| blockers.iter().any(|pid| waiters.contains(pid)));
        if remaining.len() == waiters.len() {
            return !remaining.is_empty();
        }
    }
}

/// Closes the server sessions in an orderly way. If any were left, PostgreSQL would poll for their
/// exit in steps of 100 ms when the database is dropped, which is slow.
impl Drop for Execution<'_> {
    fn drop(&mut self) {
        self.suspended.resume(|_| true);
        // The other runs on this server have the real time. If it cannot be set, they fail too.
        let _ = self.skipping_clock().map(ServerClock::reset);
        let drivers = self.members.iter().filter_map(Member::driver);
        let starts = drivers.filter(|driver| driver.has_started).count() as u64;
        self.database.totals.update(|totals| Totals {
            runs: totals.runs + 1,
            starts: totals.starts + starts,
        });
        if self.keeps_servers() && !std::thread::panicking() {
            self.return_servers();
        }
        let close = |run: &mut Self, at: usize| {
            if run.connections[at].is_busy() && run.database.dbms.info().close_waits {
                run.database
                    .dbms
                    .terminate(run, run.connections[at].pid())?;
            }
            run.close_backend(at)
        };
        if let Some(saved) = self.saved.take()
            && !std::thread::panicking()
            && (0..self.connections.len()).all(|at| close(self, at).is_ok())
        {
            self.database.saved.replace(Some(saved));
            self.database.observer.replace(self.observer.0.take());
        }
        self.members.clear();
        self.connections.sort_by_key(Connection::is_busy);
        let backends = self.connections.iter_mut().flat_map(|c| &mut c.backend);
        for backend in backends.chain(&mut self.observer.0) {
            backend.close(Duration::from_millis(50));
        }
    }
}
