//! The state of one run, and the steps that are possible in it.
//!
//! A program gets an input only in a step of its own, so that a paused worker really stands still. Between two steps,
//! the proxy therefore withholds the replies on all established connections.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use rowlock_model::client_action::Release;
use rowlock_model::schedule::{Choice, SessionId};
use rowlock_model::{BatchResult, TransactionStatus};
use rowlock_program::driver::{Driven, RESPONSE_PATIENCE};
use rowlock_program::sqlite::StopRules;
use rowlock_program::{EventWrite, seed};
use rowlock_scenarios::report::Report;
use rowlock_testbed::SeriesId;
use rowlock_testbed::programs::{Excuse, MissedPolls, Transaction};
use rowlock_testbed::{Command, Effects, RequestText, Session, StepKind};

use super::EpisodeOptions;
use super::commits::{Completion, UnreadCommit};
use super::log::RunLog;
use super::producer::Jobs;
use super::sqlite::OnFile;
use super::steps::Step;
use super::tables::{FirstCopy, Tables};
use crate::halt::Halt;
use crate::proxy::connection::{Connection, Running, Unscheduled};
use crate::proxy::database::Database;
use crate::proxy::execution::{Execution, Policy};
use crate::proxy::listener::Listener;
use crate::proxy::process::Phase;
use crate::search::run::initial_seeds;
use crate::search::server::checks::Checks;
use crate::search::server::stale_functions::StaleFunctions;

/// Collects the requests that have completed since they were last taken.
#[derive(Debug, Default)]
pub(super) struct Completions(pub(super) Vec<Completion>);

impl Listener for Completions {
    fn on_completions(&mut self, run: &mut Execution<'_>, completed: &[(usize, Running)]) {
        for (at, running) in completed.iter().filter(|(_, it)| !it.is_skipped) {
            self.0
                .push(Completion::new(*at, &run.connections[*at], running));
        }
    }
}

/// The state of a connection that the testbed keeps in addition to that of the proxy.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// When the program sent the request whose reply it has not got.
    pub(super) sent_at: Option<i64>,
    /// The results that the program has not got. They come from several requests if it sends those without waiting.
    pub(super) result: Option<BatchResult>,
    /// Whether a [command](Command::HoldReply) has held back those results.
    pub(super) is_held: bool,
    /// Whether a statement of the open transaction has reported changed rows.
    pub(super) has_written: bool,
    /// The open transaction, if the connection belongs to the producer.
    pub(super) transaction: Transaction,
}

impl Link {
    /// Adds the result of a further request to those that the program has not got.
    pub(super) fn add_result(&mut self, later: BatchResult) {
        let result = self.result.get_or_insert_default();
        result.replies.extend(later.replies);
        result.error = result.error.take().or(later.error);
        result.status = later.status;
    }
}

/// The state of the running instance of a program.
#[derive(Debug, Default)]
pub(super) struct Instance {
    /// Whether the program has been started, and its end has not been reported to the runner.
    pub(super) is_running: bool,
    pub(super) excuse: Excuse,
    pub(super) missed_polls: MissedPolls,
    /// Whether its next reply is [held back](Command::HoldReply).
    pub(super) holds_next_reply: bool,
    /// The number of its refused connections that have been reported.
    pub(super) refusals: u64,
    /// Whether its program was known to exit when its work is done, at the time of its start.
    pub(super) ends_by_itself: bool,
}

/// The facts that the runs of one series have found out about the programs.
#[derive(Debug, Default)]
pub(super) struct Traits {
    /// The names of the programs that have exited successfully without a fault.
    pub(super) ending: BTreeSet<Arc<str>>,
    /// Whether a child process of some worker has reported an event.
    pub(super) has_child_event: bool,
    /// Whether some worker has called a service.
    pub(super) has_call: bool,
    /// Whether some worker has written to a SQLite file without logging its statement.
    pub(super) has_unlogged_write: bool,
    /// Whether some worker has waited in SQLite's busy handler, whose timeout is examined only when the wait has doubled.
    pub(super) has_busy_wait: bool,
}

/// One run of the workers, from the state after the setup.
pub(super) struct Run<'a> {
    pub(super) execution: Execution<'a>,
    pub(super) options: &'a EpisodeOptions<'a>,
    pub(super) checks: Checks<'a>,
    /// The copy of a server's committed rows. It is in a cell because its session also answers questions about locks.
    pub(super) tables: Option<RefCell<Tables>>,
    /// The state that takes the place of `tables` and `links` on SQLite.
    pub(super) file: Option<OnFile>,
    pub(super) instances: Vec<Instance>,
    /// The links by the indexes of their connections.
    pub(super) links: BTreeMap<usize, Link>,
    pub(super) jobs: Option<Jobs>,
    /// The effects of the requests that have completed in the step of another connection, after a wait for a lock.
    pub(super) resumed: VecDeque<(usize, Effects)>,
    /// The request that has been executed ahead of its step, in order to foresee its effects.
    pub(super) foreseen: Option<(RequestText, Effects)>,
    pub(super) traits: Traits,
    pub(super) log: RunLog,
    pub(super) unread_commit: UnreadCommit,
    /// The time at which the run began.
    pub(super) since: i64,
    /// The time after the latest advance of the clock, which the readings of the programs do not change.
    pub(super) round_time: i64,
    /// Whether rows have been committed or time has passed since the invariants were last checked.
    pub(super) needs_check: bool,
    series: SeriesId,
}

impl<'a> Run<'a> {
    /// Restores the database, and prepares a run that begins at the time `since`. No program starts yet.
    pub(super) fn begin(
        database: &'a Database,
        options: &'a EpisodeOptions<'a>,
        series: SeriesId,
        since: i64,
        first_copy: &mut FirstCopy,
    ) -> Result<Run<'a>, Halt> {
        let case = options.case;
        database
            .dbms
            .clock()
            .map_or(Ok(()), |clock| clock.freeze_at(since))?;
        database.restore_template(case, options.interrupt)?;
        let policy = Policy {
            // A fault can strike at any request, even at a ping.
            unscheduled: Unscheduled {
                pings: false,
                ..Unscheduled::default()
            },
            patience: RESPONSE_PATIENCE,
            busy_timeout: Some(options.limits.busy_timeout),
            controls_timers: true,
            withholds_idle_signal: true,
            late_starts: (0..case.processes.len()).collect(),
            seeds: initial_seeds(case, series.seed),
            rewriter: options.rewriter.clone(),
            stop_rules: StopRules::EPISODES,
            // Only the logger shows the statements of a program on SQLite.
            logs_stacks: database.dbms.file().is_some(),
            ..Policy::default()
        };
        let mut execution = Execution::new(database, policy, options.interrupt)?;
        execution.virtual_time = Some(since);
        execution.holds_reports = true;
        execution.listeners.attach(Completions::default());
        StaleFunctions::attach(&mut execution);
        let mut checks = Checks::new(case, None, None, &mut execution)?;
        // The judge decides whether a repeated job is a violation.
        checks.has_fault = true;
        checks.awaits_tables = true;
        execution.start_processes(case)?;
        for member in &mut execution.members {
            // An exit is judged by its excuse instead.
            member.may_fail = true;
            if let Some(driver) = member.driver_mut() {
                driver.program = driver
                    .program
                    .clone()
                    .with_watched_events(case.has_contract());
            }
        }
        let jobs = Jobs::add_producer(&mut execution, options);
        let mut file = OnFile::attach(&mut execution);
        let (tables, rows) = if let Some(file) = &mut file {
            (None, file.rows(&mut execution)?)
        } else {
            let tables = Tables::read(database, first_copy)?;
            let rows = tables.rows().collect();
            (Some(RefCell::new(tables)), rows)
        };
        Ok(Run {
            instances: execution
                .members
                .iter()
                .map(|_| Instance::default())
                .collect(),
            log: RunLog::new(rows),
            tables,
            file,
            execution,
            options,
            checks,
            links: BTreeMap::new(),
            jobs,
            resumed: VecDeque::new(),
            foreseen: None,
            unread_commit: UnreadCommit::default(),
            traits: Traits::default(),
            since,
            round_time: since,
            needs_check: true,
            series,
        })
    }

    pub(super) fn now(&self) -> i64 {
        self.execution.virtual_time.unwrap_or(self.since)
    }

    /// Advances the clock by one microsecond, so that no two requests run at the same instant.
    pub(super) fn tick(&mut self) -> Result<(), Halt> {
        self.execution.virtual_time = Some(self.now() + 1);
        self.execution.synchronize_server_clock()
    }

    /// Returns the random seed for a start of `process` at the current time. Two instances with one seed would generate the
    /// same UUIDs.
    pub(super) fn seed(&self, process: usize) -> u64 {
        let first = seed::nth(self.series.seed, process, self.series.number.into());
        seed::in_later_check(first, self.now().abs_diff(self.since))
    }

    pub(super) fn is_producer(&self, process: usize) -> bool {
        process == self.options.case.processes.len()
    }

    pub(super) fn has_started(&self, process: usize) -> bool {
        self.execution.members[process]
            .driver()
            .is_some_and(|driver| !driver.is_late)
    }

    pub(super) fn is_alive(&self, process: usize) -> bool {
        self.instances[process].is_running
            || !self.has_started(process)
            || self.is_producer(process)
    }

    /// Returns the first event that a program has written, and that the properties have not seen.
    pub(super) fn next_report(&self, process: usize) -> Option<&Report> {
        self.execution.members[process]
            .reports
            .held
            .iter()
            .flatten()
            .next()
    }

    /// Returns the event before which a program has stopped, unless earlier events have yet to take effect.
    pub(super) fn stopped_event(&self, process: usize) -> Option<EventWrite> {
        let write = self.execution.stopped_event(process);
        write.filter(|_| self.next_report(process).is_none())
    }

    /// Returns whether a running program can be given an input.
    pub(super) fn awaits_input(&self, process: usize) -> bool {
        self.instances[process].is_running
            && self.execution.members[process].phase != Phase::Ended
            && self.next_report(process).is_none()
            && self.execution.stopped_event(process).is_none()
    }

    /// Iterates over the connections of `process` that it has not closed, each with its index.
    pub(super) fn connections(&self, process: usize) -> impl Iterator<Item = (usize, &Connection)> {
        let all = self.execution.connections.iter().enumerate();
        all.filter(move |(_, connection)| connection.process == process && !connection.is_orphan())
    }

    fn has_request(&self, at: usize) -> bool {
        let connection = &self.execution.connections[at];
        let is_foreseen = self
            .foreseen
            .as_ref()
            .is_some_and(|(_, effects)| effects.connection == Some(at));
        connection.held.is_some() || connection.running.is_some() || is_foreseen
    }

    pub(super) fn is_active(&self, process: usize) -> bool {
        self.next_report(process).is_some()
            || self.execution.stopped_event(process).is_some()
            || self
                .connections(process)
                .any(|(at, _)| self.has_request(at))
            || !self.file_sessions(process).is_empty()
            || self
                .resumed
                .iter()
                .any(|(at, _)| self.execution.connections[*at].process == process)
    }

    pub(super) fn is_open(&self, at: usize) -> bool {
        let connection = &self.execution.connections[at];
        !connection.is_orphan()
            && !connection.withholds_termination()
            && connection
                .backend
                .as_ref()
                .is_some_and(|backend| !backend.is_closed)
    }

    pub(super) fn sessions(&self, process: usize) -> Vec<Session> {
        if self.file.is_some() {
            return self.file_sessions(process);
        }
        Vec::from_iter(self.connections(process).map(|(at, connection)| Session {
            connection: at,
            is_open: self.is_open(at),
            has_request: self.has_request(at),
            listens: connection.listens() && !self.has_request(at),
        }))
    }

    pub(super) fn has_transaction(&self, at: usize) -> bool {
        if self.file.is_some() {
            return self.has_file_transaction(at);
        }
        let connection = &self.execution.connections[at];
        connection.backend.is_some() && connection.status != TransactionStatus::Idle
    }

    pub(super) fn has_advisory_lock(&self, at: usize) -> bool {
        self.tables.as_ref().is_some_and(|tables| {
            tables
                .borrow_mut()
                .has_advisory_lock(self.execution.connections[at].pid())
        })
    }

    /// Returns the time at which the first timer of a program that awaits an input is due.
    pub(super) fn timer(&self, process: usize) -> Option<i64> {
        let driver = self.execution.members[process]
            .driver()
            .filter(|_| self.awaits_input(process))?;
        let deadline = driver.instance.as_ref()?.clock().next_timer?;
        let micros = i64::try_from(deadline.as_nanos().div_ceil(1_000)).ok()?;
        driver.start_micros()?.checked_add(micros)
    }

    /// Returns whether the server has sent something on a connection, or has closed it, and its program is to see that.
    pub(super) fn has_input(connection: &Connection) -> bool {
        if connection.withholds_termination() {
            // As on the simulator, only a client that reads from an idle session notices its end at once.
            return connection.listens() || !connection.output.is_empty();
        }
        let is_closed = connection
            .backend
            .as_ref()
            .is_some_and(|backend| backend.is_closed);
        connection.running.is_none()
            && !connection.withholds_output()
            && (is_closed || !connection.output.is_empty())
    }

    /// Returns the steps that need no command, no fault and no advance of the clock.
    pub(super) fn work(&self) -> Vec<Choice> {
        // The server has already finished these requests, so nothing can precede them.
        if let Some((at, _)) = self.resumed.front() {
            return vec![Choice::Resume(SessionId(*at as u8))];
        }
        let mut steps = Vec::new();
        for (process, member) in self.execution.members.iter().enumerate() {
            if self.next_report(process).is_some() {
                steps.push(Step::Report.of(process));
                continue;
            }
            if self.stopped_event(process).is_some() {
                steps.push(Step::Command(Command::Release(Release::Proceed)).of(process));
                continue;
            }
            for at in self.execution.connections_of(process) {
                let connection = &self.execution.connections[at];
                // A `SessionId` can hold every index, because a server allows 100 connections, and indexes are reused.
                let session = SessionId(at as u8);
                if connection.held.is_some() {
                    steps.push(if connection.is_orphan() {
                        Choice::RunLate(session)
                    } else {
                        Step::Send(at).of(process)
                    });
                } else if connection.awaits_close() && connection.running.is_none() {
                    steps.push(Choice::DetectDisconnect(session));
                }
                if member.is_program() && !connection.is_orphan() && Run::has_input(connection) {
                    steps.push(Step::Deliver(at).of(process));
                }
            }
            steps.extend(self.file_work(process));
            if self.timer(process).is_some_and(|due| due <= self.now()) {
                steps.push(Step::Timer.of(process));
            }
        }
        steps
    }

    pub(super) fn can_follow(&self, process: usize, command: Command) -> bool {
        if self.is_producer(process) {
            return self
                .jobs
                .as_ref()
                .is_some_and(|jobs| jobs.can_follow(command));
        }
        match command {
            Command::Start | Command::StartInOutage => {
                let mut connections = self.execution.connections_of(process);
                !self.instances[process].is_running
                    && connections.all(|at| self.execution.connections[at].is_vacant())
            }
            Command::HoldReply => {
                self.awaits_input(process)
                    && !self.instances[process].holds_next_reply
                    && (self.is_before_commit(process)
                        || self
                            .connections(process)
                            .any(|(at, _)| self.has_request(at)))
            }
            Command::Disrupt(_) => self.awaits_input(process),
            Command::Release(release) => {
                self.stopped_event(process)
                    .is_some_and(|write| match release {
                        Release::Proceed => true,
                        Release::Fail => write.can_fail,
                        Release::Kill => write.is_in_child,
                    })
            }
            Command::AddJob | Command::HoldCommit | Command::ReleaseCommit => false,
        }
    }

    pub(super) fn process_of(&self, choice: Choice) -> Option<usize> {
        match choice {
            Choice::Step(process, _)
            | Choice::LoseConnection(process, ..)
            | Choice::Crash(process) => Some(process.0.into()),
            Choice::Resume(at)
            | Choice::RunLate(at)
            | Choice::DetectDisconnect(at)
            | Choice::Kill(at) => Some(self.execution.connections[usize::from(at.0)].process),
            _ => None,
        }
    }

    pub(super) fn kind_of(&self, choice: Choice) -> StepKind {
        let (Choice::Step(process, _), Some(step)) = (choice, Step::in_choice(choice)) else {
            return StepKind::Other;
        };
        let process = usize::from(process.0);
        match step {
            Step::Send(at) => StepKind::Request(at),
            Step::Deliver(at) if self.links.get(&at).is_some_and(|link| link.is_held) => {
                StepKind::HeldReply
            }
            Step::Deliver(at) if self.is_after_commit(at) => StepKind::HeldReply,
            // A call has been answered already, so it is like an event that has been written.
            Step::Report => self.next_report(process).map_or(StepKind::Other, |report| {
                let (Report::Line(text) | Report::Call(text, _)) = report;
                StepKind::Report(Arc::clone(text))
            }),
            Step::Command(Command::Start) => StepKind::Start {
                is_in_outage: false,
            },
            Step::Command(Command::StartInOutage) => StepKind::Start { is_in_outage: true },
            Step::Command(Command::Release(_)) => self
                .stopped_event(process)
                .map_or(StepKind::Other, |write| StepKind::Release(write.line)),
            _ => StepKind::Other,
        }
    }

    /// Returns the text of the request that is about to be taken on the connection `at`.
    pub(super) fn text_of(&self, at: usize) -> Option<RequestText> {
        if self.file.is_some() {
            return self.file_text(at).map(|sql| RequestText {
                sql,
                only_prepares: false,
            });
        }
        if let Some((text, _)) = self
            .foreseen
            .as_ref()
            .filter(|(_, effects)| effects.connection == Some(at))
        {
            return Some(text.clone());
        }
        let request = self.execution.connections[at].held.as_ref()?;
        let only_prepares = request.statement.is_none() && request.analyzes.is_some();
        Some(RequestText {
            sql: request.step().sql,
            only_prepares,
        })
    }
}
