//! One run of all processes. The caller decides which held request is released next.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::rewrite::Rewriter;
use rowlock_model::schedule::{Choice, Event, Loss, ProcessId, RequestId, SessionId, Statement};
use rowlock_model::{DbError, ErrorClass, Outcome, QueryResult, TransactionStatus, Value};
use rowlock_program::ConnectionId;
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
use crate::client::{self, DbSession};
use crate::harness::pooled::PoolController;
use crate::harness::suspend::SuspendedBackends;

/// The maximum time that a statement may run without completing or blocking.
pub(super) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum time that the server may take to break a deadlock.
const DEADLOCK_WAIT: Duration = Duration::from_secs(10);

/// The time between two looks at programs that may act on their own.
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

/// Something that has happened and that a property may concern. The numbers are process indexes.
#[derive(Debug)]
pub(crate) enum Observation {
    Emitted(usize, PropertyEvent),
    Ended(usize),
    /// A program exited unsuccessfully or responded with an unhandled error, for this reason.
    Failed(usize, String),
    /// The statement of the session with this label was aborted to break a deadlock.
    Deadlock(Arc<str>),
    /// A finished process holds a resource. Describes both.
    Leak(String),
    /// The server rejected the SQL of a step that does not expect it, with this error and as described.
    InvalidSql(usize, DbError, String),
}

/// The purpose of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It takes a course that the caller knows, such as that of a counterexample or a setup command.
    #[default]
    Replay,
    /// Its requests will be sent to a simulator too. It omits the sleeps of scripts, and gives up
    /// early on a process that waits.
    Transcript {
        /// Whether PostgreSQL prefers nested loops and sorts, whose rows come in a predictable order.
        avoids_hashing: bool,
    },
    /// It is one of many that try the orders of a case. A cycle of waits counts as running until the
    /// server has broken it.
    Search,
}

/// When the HTTP servers of a run start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Startup {
    /// As a part of the run.
    #[default]
    InRun,
    /// One after another before it, which leaves no trace in the run.
    Beforehand,
    /// Like that, unless an earlier run has [left them running](super::warm).
    Kept {
        /// Whether each process gets the instance that usually serves the other.
        is_exchanged: bool,
    },
}

/// The behavior of a run that its caller chooses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policy {
    pub(crate) purpose: Purpose,
    pub(crate) startup: Startup,
    /// Whether connections are [numbered by their transactions](Execution::assign_number), and not in
    /// the order in which they were opened.
    pub(crate) has_pools: bool,
    /// Whether the caller runs the processes one after another.
    pub(crate) is_serial: bool,
    pub(crate) unscheduled: Unscheduled,
    /// How long to wait for a program that is idle without having a request outstanding.
    pub(crate) patience: Duration,
    /// How long a process may be idle in a serial run, if not for the default time.
    pub(crate) idle_timeout: Option<Duration>,
    /// The `deadlock_timeout` of each process. It applies only if the user may set it, and if the
    /// `timeouts` [allow](Policy::keeps_deadlines) it.
    pub(crate) deadlock_timeouts: Vec<Duration>,
    /// The timeouts of each process, as far as they are known before the run.
    pub(crate) timeouts: Vec<Timeouts>,
    /// Whether the timers of programs expire only on demand.
    pub(crate) controls_timers: bool,
    /// Whether a program that asks to be told when it is idle is never told, as in the live mode.
    pub(crate) withholds_idle_signal: bool,
    /// The programs that start only when they are told to.
    pub(crate) late_starts: Vec<usize>,
    /// The seed of each process. Without one, a program has real randomness and real timers.
    pub(crate) seeds: Vec<u64>,
    /// Whether the programs have a stack logger, which reports their call stacks.
    pub(crate) logs_stacks: bool,
    /// The fix that is being tried.
    pub(crate) rewriter: Option<Arc<dyn Rewriter>>,
    /// The swap of each process, as far as they have one.
    pub(crate) swaps: Vec<Swap>,
    /// Where the programs stop, if their database is a SQLite file.
    pub(crate) stop_rules: StopRules,
}

impl Policy {
    /// Returns the values that the database sees in place of those of a process.
    pub(super) fn swap(&self, process: usize) -> Swap {
        self.swaps.get(process).cloned().unwrap_or_default()
    }

    /// Returns whether the sessions keep their own `deadlock_timeout`, because another one would
    /// reorder their deadlines.
    pub(crate) fn keeps_deadlines(&self) -> bool {
        !can_scale(&self.timeouts, &self.deadlock_timeouts)
    }

    /// Adds the timeouts that the processes have set in a run. Returns whether the run must be
    /// repeated, because it may have reordered their deadlines.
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

    /// Returns whether the run tries one of the concurrent orders of a search. The reactions of its
    /// programs are recorded and reused, and an HTTP server with only one request gets it as soon as
    /// it listens.
    pub(super) fn tries_order(&self) -> bool {
        self.is_search() && !self.is_serial
    }
}

/// The session for the queries of a run, which may pass it on when it ends. A run on SQLite has none.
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

pub(crate) struct Execution<'a> {
    /// Declared first, so that the backends resume before anything waits for them.
    pub(crate) suspended: SuspendedBackends,
    pub(crate) members: Vec<Member>,
    pub(crate) connections: Vec<Connection>,
    /// The [pooler](super::pooler) through which the processes connect, if the case has one.
    pub(super) pooler: Option<PoolController>,
    pub(crate) observer: Observer,
    /// Present if the database is a SQLite file.
    pub(crate) file: Option<FileRun<'a>>,
    pub(crate) database: &'a Database,
    pub(crate) policy: Policy,
    pub(crate) histories: Histories,
    pub(crate) interrupt: Interrupt<'a>,
    pub(crate) events: Vec<Event>,
    /// Whether the events that programs report are held until the caller releases them.
    pub(crate) holds_reports: bool,
    /// Whether HTTP servers get no request unless the caller sends it.
    pub(crate) holds_requests: bool,
    /// The origin of each event that is a statement of a program.
    pub(crate) origins: Vec<super::stacks::Origin>,
    /// The observations that the caller has not consumed.
    pub(crate) observations: Vec<Observation>,
    /// The process IDs of the sessions that hold statements at gates.
    pub(crate) gate_keepers: Vec<i32>,
    /// The number of times that a statement has blocked.
    pub(crate) waits: u64,
    /// Whether a search has left a cycle of waits to whichever deadline came first.
    pub(crate) has_timed_cycle: bool,
    /// Whether a statement may have changed the schema or locked a whole table.
    pub(crate) has_locked_table: bool,
    /// The initial rows with the tables that may have been written since, as long as restoring those
    /// tables undoes the run. Whoever sets this must keep it up to date.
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
            origins: Vec::new(),
            holds_reports: false,
            holds_requests: false,
            observations: Vec::new(),
            gate_keepers: Vec::new(),
            waits: 0,
            has_timed_cycle: false,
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
            self.connections_of(process)
                .filter(|other| self.connections[*other].label.is_some())
                .count()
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

    /// Returns the identifiers of a process's next request.
    pub(crate) fn next_request(&mut self, process: usize) -> (ProcessId, RequestId) {
        let member = &mut self.members[process];
        member.requests += 1;
        (ProcessId(process as u8), RequestId(member.requests - 1))
    }

    /// Sends the held request of a connection to the server, and waits until everything is idle.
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
        self.notify(|listener, run| listener.on_request(run, at, &request));
        self.connections[at].start(request);
    }

    /// Breaks a connection while its held request is in flight.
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

    /// Kills a process. Its connections become orphans.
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

    /// Terminates the session of a connection. As on the simulator, a client that is not waiting for a reply
    /// learns of that only when it sends its next request, or when the schedule ends its wait for a notification.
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

    /// Lets the server detect that the client of an orphan is gone.
    pub(crate) fn disconnect(&mut self, at: usize) -> Result<(), Halt> {
        let actor = self.label(at);
        let choice = Choice::DetectDisconnect(SessionId(at as u8));
        self.record(choice, Arc::clone(&actor), None);
        // The locks that survive a rollback are the session-level ones.
        let connection = &mut self.connections[at];
        if connection.is_left_open
            && connection.is_ready()
            && let Some(backend) = &mut connection.backend
            && backend.query("ROLLBACK", &[]).is_ok()
        {
            connection.status = TransactionStatus::Idle;
            if let Some(resource) = self.database.dbms.held_resource(self, at)? {
                let detail = format!("{actor} has finished but still holds {resource}");
                self.observations.push(Observation::Leak(detail));
            }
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
        self.database.dbms.greet(&mut connection);
        self.connections.push(connection);
        self.connections.len() - 1
    }

    /// Runs the query of a property on the committed rows.
    pub(crate) fn observe(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        match &mut self.file {
            Some(file) => file.query_at_virtual_time(sql, args),
            None => self.observer.query(sql, args),
        }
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

    /// Does what a connection needs that is not a choice. Returns whether there was anything.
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
            self.start(at, request.statement.is_some() && !request.is_ping());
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

    /// Like [`await_server`](Self::await_server), but leaves the queue of the pooler as it is.
    fn await_sent_requests(&mut self) -> Result<(), Halt> {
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
            let is_deadlocked = self.policy.is_search() && has_cycle(&waits);
            self.has_timed_cycle |= is_deadlocked && self.policy.keeps_deadlines();
            // One query does not read all locks at once, so the answer must be repeated.
            if running.is_none() && !is_deadlocked && waits == previous {
                return Ok(());
            }
            if is_deadlocked && since.elapsed() > DEADLOCK_WAIT {
                return Err(Halt::Limit("the server did not break a deadlock".into()));
            }
            if running.is_some() && since.elapsed() > STATEMENT_TIMEOUT {
                return Err(Halt::Limit(format!(
                    "a statement ran for {} s without completing or blocking",
                    STATEMENT_TIMEOUT.as_secs()
                )));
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

    /// Records outcomes and passes replies to the clients. Returns whether there were any replies.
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
        // A deadlock victim's abort is what lets the others resume.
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

/// Ends the backends in an orderly way, because dropping a database waits 100 ms at a time for them.
impl Drop for Execution<'_> {
    fn drop(&mut self) {
        self.suspended.resume(|_| true);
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
