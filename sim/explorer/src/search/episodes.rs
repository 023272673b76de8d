//! Runs episodes on the simulator. The state of an exploration serves as their [testbed](rowlock_testbed), so a
//! step of an episode is a [`Choice`] of the explorer, and a counterexample can be replayed like any other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_engine::database::ServerEvent;
use rowlock_engine::interrupt;
use rowlock_engine::trace::{TraceEvent, TraceLevel};
use rowlock_model::client_action::ClientAction;
use rowlock_model::episodes::LiveCounts;
use rowlock_model::fault::RowRun;
use rowlock_model::leftover::Leftover;
use rowlock_model::note::Note;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::{Choice, Event, ProcessId, RequestId};
use rowlock_model::scope::Scope;
use rowlock_model::verdict::{Bounds, Counts, Exploration, Violation};
use rowlock_model::{Dialect, Outcome, Property};
use rowlock_testbed::programs::ExitDoubt;
use rowlock_testbed::{
    Abort, Command, Commit, Effects, Error, FailedRun, PlaceKind, Process, Reporting, RequestText,
    Role, RowChange, RunEpisodes, Session, ShownJob, StepKind, Testbed,
};

use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};
use crate::program::LiveProgram;
use crate::property::check::PropertyKind;
use crate::recorder::story::{Steps, Subject};
use crate::runtime::{
    EmittedEvent, HostRequest, PRODUCER_FAILURE_EVENT, REFUSALS_EVENT, RESTART_EVENT,
    UNHANDLED_SIGNAL_EVENT, doubtful_exit_event, response_outcome,
};
use crate::state::choices::is_work;
use crate::state::episodes::OUTAGE_START_REQUEST;
use crate::state::global::{GlobalMark, GlobalState, PathAbort, Phase};
use crate::state::programs::START_REQUEST;
use crate::state::trie::Action;

/// The precision with which the time of a server's timer is searched for, in microseconds.
const TIMER_PRECISION: i64 = 1_000;

impl Explorer {
    /// Tests workers that never exit with the episodes that `run` performs. Some processes must be
    /// [live](crate::ProcessSpec::live). A process that calls [`await_job`](crate::runtime::SimHost::await_job) adds the jobs.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    #[doc(hidden)]
    pub fn episodes(self, run: &mut RunEpisodes<'_>) -> Result<Exploration, ExploreError> {
        self.run_limited(|exploration, limits| {
            Ok(run(
                &mut Simulator::new(exploration),
                limits.depth as usize,
            )?)
        })
    }
}

impl From<ExploreError> for Error {
    fn from(error: ExploreError) -> Error {
        match error {
            ExploreError::Unsupported(what) => Error::Unsupported(what),
            ExploreError::Interrupted(limit) => Error::Interrupted(limit),
            error => Error::Testbed {
                is_internal: matches!(error, ExploreError::Internal(_)),
                error: Box::new(error),
            },
        }
    }
}

impl From<Error> for ExploreError {
    fn from(error: Error) -> ExploreError {
        match error {
            Error::Unsupported(what) => ExploreError::Unsupported(what),
            Error::Interrupted(limit) => ExploreError::Interrupted(limit),
            Error::BrokenProducer(message) => ExploreError::Setup(message),
            Error::Testbed { error, .. } => {
                *error.downcast().expect("the testbed is the simulator")
            }
        }
    }
}

impl From<PathAbort> for Abort {
    fn from(abort: PathAbort) -> Abort {
        match abort {
            PathAbort::Violation { property, .. } => Abort::Violation(property),
            PathAbort::Unsupported(what) => Abort::Error(Error::Unsupported(what)),
            PathAbort::Error(error) => Abort::Error(error.into()),
        }
    }
}

/// The state of an exploration, as a testbed.
struct Simulator<'a> {
    exploration: &'a mut ActiveExploration,
    /// The undo mark of the state before any program has started.
    initial: GlobalMark,
    /// The number of nodes that each trie of recorded behavior had then.
    trie_sizes: Vec<usize>,
    processes: Vec<Process>,
    /// The history of the episodes lists the rows that each transaction has changed. Only the checks for anomalies
    /// also need the scans, which cost more to trace than to run.
    trace_level: TraceLevel,
    /// The changes of each connection's open transaction.
    uncommitted: BTreeMap<usize, Vec<RowChange>>,
    /// The version of the committed rows before the last step, or `None` if the run has had no step.
    version_before_step: Option<u64>,
}

fn has_innodb(global: &GlobalState) -> bool {
    matches!(global.db.dialect(), Dialect::MySql | Dialect::MariaDb)
}

fn needs_busier_table(global: &GlobalState, step: Choice) -> bool {
    matches!(step, Choice::Deadlock(victim)
        if global.db.needs_busier_table(global.server_id(victim.0.into())))
}

/// Returns the plan with which a server can repeat the deadlocks in `steps`, if they need one. The state must be the one
/// before those steps, and is the same afterward.
fn plan_of(global: &mut GlobalState, steps: &[Choice]) -> Option<PlanChoice> {
    let last = steps
        .iter()
        .rposition(|step| matches!(step, Choice::Deadlock(_)));
    let last = last.filter(|_| has_innodb(global))?;
    let start = global.mark();
    let mut plan = PlanChoice::SeparateDetection;
    for step in &steps[..=last] {
        if needs_busier_table(global, *step) {
            plan = PlanChoice::OtherVictim;
            break;
        }
        if global.apply(*step).is_err() {
            break;
        }
    }
    global.undo_to(start);
    Some(plan)
}

/// Returns the event with this name, if `process` has emitted one in the last step.
fn emitted<'a>(global: &'a GlobalState, process: usize, name: &str) -> Option<&'a EmittedEvent> {
    let trie = &global.tries[global.config.actors[process].trie];
    let entered = global.effects.entered.iter();
    let mut events = entered.flat_map(|(_, node)| &trie.node(*node).emitted);
    events.find(|event| &*event.name == name)
}

impl<'a> Simulator<'a> {
    /// Prepares an exploration in which no program has started.
    fn new(exploration: &'a mut ActiveExploration) -> Simulator<'a> {
        let global = &mut exploration.global;
        if has_innodb(global) {
            // The server then leaves the victim of a deadlock to the episodes, as PostgreSQL always does.
            global.use_plans(&[PlanChoice::OtherVictim]);
        }
        let adds_job = |action: &ClientAction| matches!(action, ClientAction::Enqueue(_));
        let processes = global
            .config
            .actors
            .iter()
            .enumerate()
            .map(|(at, actor)| Process {
                name: Arc::clone(&actor.name),
                role: if global.local_step(at, adds_job).is_some() {
                    Role::Producer {
                        is_program: actor.is_external,
                    }
                } else if actor.is_external {
                    Role::Worker {
                        program: actor.trie,
                        may_crash: actor.may_crash,
                    }
                } else {
                    Role::Other
                },
            });
        let processes = processes.collect();
        global.config.trace_level = global.config.trace_level.max(TraceLevel::Transactions);
        Simulator {
            processes,
            trace_level: global.config.trace_level,
            initial: global.mark(),
            trie_sizes: global.tries.iter().map(|trie| trie.len()).collect(),
            uncommitted: BTreeMap::new(),
            version_before_step: None,
            exploration,
        }
    }

    fn programs(&self) -> impl Iterator<Item = &dyn LiveProgram> {
        let specs = self.exploration.specs.iter();
        specs.filter_map(|spec| spec.live.as_deref())
    }

    /// Restores the state after the setup, which ends the current run.
    fn restore(&mut self) {
        self.exploration.global.undo_to(self.initial);
    }

    /// Returns the transactions that the last step has committed.
    fn take_commits(&mut self) -> Vec<Commit> {
        let global = &self.exploration.global;
        let mut commits = Vec::new();
        for (session, event) in &global.traces {
            let mut connections = 0..global.state.connections.len();
            let Some(connection) = connections.find(|at| global.server_id(*at) == *session) else {
                continue;
            };
            let changes = self.uncommitted.entry(connection).or_default();
            match event {
                TraceEvent::Write { table, old, new } => changes.push(RowChange {
                    table: *table,
                    old: old.clone(),
                    new: new.clone(),
                }),
                TraceEvent::RolledBack => changes.clear(),
                TraceEvent::Committed(_) if !changes.is_empty() => {
                    let owner = &global.state.connections[connection];
                    let resources = global.db.held_resources(*session).len();
                    commits.push(Commit {
                        process: owner.process.into(),
                        is_on_later_connection: owner.local > 0,
                        holds_lock: resources > global.db.has_transaction(*session).into(),
                        changes: std::mem::take(changes),
                    });
                }
                _ => {}
            }
        }
        commits
    }

    /// Returns the effects of the last step that concern `process`, which has taken it.
    fn effects_on(&self, process: usize) -> Effects {
        let global = &self.exploration.global;
        let trie = &global.tries[global.config.actors[process].trie];
        let request = global
            .effects
            .request
            .filter(|_| global.effects.session.is_some())
            .map(|(node, at)| trie.node(node).host_request(at));
        let response = global.effects.response.as_ref();
        let results = response.iter().flat_map(|response| response.replies());
        let value_of = |name| emitted(global, process, name).and_then(|event| event.values.first());
        Effects {
            connection: global.effects.session.map(usize::from),
            sql: request.and_then(HostRequest::sql).cloned(),
            only_prepares: request.is_some_and(HostRequest::only_prepares),
            error: response.and_then(|response| response.error()).cloned(),
            rows: results
                .map(|it| it.rows.len().max(it.affected as usize))
                .max()
                .unwrap_or(0),
            is_silent_timer: global.was_silent_timer(),
            refusals: value_of(REFUSALS_EVENT)
                .and_then(|count| count.as_int())
                .unwrap_or(0) as usize,
            is_unhandled_signal: emitted(global, process, UNHANDLED_SIGNAL_EVENT).is_some(),
            has_exited: global.effects.finished,
            needs_restart: emitted(global, process, RESTART_EVENT).is_some(),
            exit_doubt: [ExitDoubt::Timeout, ExitDoubt::TimeoutOrError]
                .into_iter()
                .find(|it| emitted(global, process, doubtful_exit_event(*it)).is_some()),
            producer_failure: value_of(PRODUCER_FAILURE_EVENT).map(ToString::to_string),
            ..Effects::default()
        }
    }
}

impl Testbed for Simulator<'_> {
    fn processes(&self) -> Vec<Process> {
        self.processes.clone()
    }

    fn dialect(&self) -> Dialect {
        self.exploration.global.db.dialect()
    }

    fn has_contract(&self) -> bool {
        self.exploration.global.has_contract()
    }

    fn restart(&mut self) -> Result<(), Error> {
        // The time may have run out while a program was running.
        if interrupt::poll_now().is_err() {
            return Err(Error::Interrupted(
                interrupt::description().unwrap_or_default(),
            ));
        }
        self.restore();
        self.uncommitted.clear();
        self.version_before_step = None;
        let config = &mut self.exploration.global.config;
        // A replay switches this off.
        config.recording = true;
        config.trace_level = self.trace_level;
        // The monitor of the contract only reports a repetition, and the judge decides about it.
        config.excused_jobs = u32::MAX;
        config.exempt_events.clear();
        Ok(())
    }

    fn forget(&mut self) {
        self.restore();
        self.exploration.global.findings.stopped_path = None;
        self.exploration.global.empty_replies.clear();
        let tries = self.exploration.global.tries.iter_mut();
        for (trie, size) in tries.zip(&self.trie_sizes) {
            trie.truncate(*size);
        }
        self.programs().for_each(LiveProgram::forget);
    }

    fn steps(&self) -> &[Choice] {
        &self.exploration.global.state.path
    }

    fn now(&self) -> i64 {
        self.exploration.global.db.now_micros()
    }

    fn is_alive(&self, process: usize) -> bool {
        self.exploration.global.state.processes[process].phase == Phase::Running
    }

    fn is_active(&self, process: usize) -> bool {
        self.exploration.global.is_active(process)
    }

    fn is_catching_up(&self, process: usize) -> bool {
        self.is_alive(process) && self.exploration.global.node(process).is_repeating()
    }

    fn sessions(&self, process: usize) -> Vec<Session> {
        let global = &self.exploration.global;
        let connections = global.state.connections.iter().enumerate();
        let connections = connections.filter(|(_, it)| usize::from(it.process) == process);
        Vec::from_iter(connections.map(|(connection, _)| {
            let is_this = |local: u16| global.find_connection(process, local) == connection;
            let running = self.is_alive(process).then(|| global.node(process));
            let pending = || running.iter().flat_map(|node| &node.pending);
            Session {
                connection,
                is_open: global.is_connected(connection),
                has_request: pending()
                    .any(|it| matches!(it.action, Action::Run(local, _) if is_this(local))),
                listens: pending()
                    .any(|it| matches!(it.action, Action::Notified(local) if is_this(local))),
            }
        }))
    }

    fn has_transaction(&self, connection: usize) -> bool {
        let global = &self.exploration.global;
        global.db.has_transaction(global.server_id(connection))
    }

    fn holds_resource(&self, connection: usize) -> bool {
        let global = &self.exploration.global;
        !global
            .db
            .held_resources(global.server_id(connection))
            .is_empty()
    }

    fn timers(&self) -> Vec<(usize, i64)> {
        let timers = self.exploration.global.state.timers.iter();
        Vec::from_iter(timers.map(|timer| (usize::from(timer.process), timer.due)))
    }

    fn server_timer(
        &mut self,
        limit: i64,
        is_ignored: &dyn Fn(Option<usize>) -> bool,
    ) -> Option<(i64, Option<usize>)> {
        let global = &mut self.exploration.global;
        let now = global.db.now_micros();
        let current = global.server_events_at(now);
        // Returns the connection of a session that has a new event at this time.
        let mut event_at = |at: i64| {
            let events = global.server_events_at(at);
            let new = events.into_iter().filter(|event| !current.contains(event));
            let mut connections = new.map(|event| {
                let (ServerEvent::Resume(session)
                | ServerEvent::Continue(session)
                | ServerEvent::Route(session, _)
                | ServerEvent::Deadlock(session)
                | ServerEvent::Expire(session)) = event;
                (0..global.state.connections.len()).find(|at| global.server_id(*at) == session)
            });
            connections.find(|connection| !is_ignored(*connection))
        };
        let mut first = (limit, event_at(limit)?);
        let mut before = now;
        while first.0 - before > TIMER_PRECISION {
            let middle = before.midpoint(first.0);
            match event_at(middle) {
                Some(connection) => first = (middle, connection),
                None => before = middle,
            }
        }
        Some(first)
    }

    fn work(&mut self) -> Vec<Choice> {
        let mut enabled = Vec::new();
        self.exploration.global.work_choices(&mut enabled);
        enabled.retain(|choice| is_work(*choice));
        enabled
    }

    fn command(&self, process: usize, command: Command) -> Option<Choice> {
        let global = &self.exploration.global;
        let in_outage = Choice::Step(ProcessId(process as u8), RequestId(OUTAGE_START_REQUEST));
        match command {
            Command::Start => global.worker_start(process),
            Command::StartInOutage => global.worker_start(process).map(|_| in_outage),
            _ => global.local_step(process, |action| match (command, action) {
                (Command::AddJob, ClientAction::Enqueue(_))
                | (Command::HoldCommit, ClientAction::HoldCommit(_))
                | (Command::ReleaseCommit, ClientAction::ReleaseCommit(_))
                | (Command::HoldReply, ClientAction::HoldReply) => true,
                (Command::Disrupt(wanted), ClientAction::Disrupt(offered)) => wanted == *offered,
                (Command::Release(wanted), ClientAction::Release(offered, _)) => wanted == *offered,
                _ => false,
            }),
        }
    }

    fn process_of(&self, step: Choice) -> Option<usize> {
        self.exploration.global.process_of(step)
    }

    fn kind_of(&self, step: Choice) -> StepKind {
        let global = &self.exploration.global;
        let Choice::Step(ProcessId(process), RequestId(request)) = step else {
            return StepKind::Other;
        };
        match global.action_of(step) {
            _ if request == START_REQUEST || request == OUTAGE_START_REQUEST => StepKind::Start {
                is_in_outage: request == OUTAGE_START_REQUEST,
            },
            Some(Action::Connect) => StepKind::Connect,
            Some(Action::Run(local, _)) => {
                StepKind::Request(global.find_connection(process.into(), *local))
            }
            Some(Action::Local(ClientAction::Report(line))) => StepKind::Report(Arc::clone(line)),
            Some(Action::Local(ClientAction::Call(text))) => StepKind::Call(Arc::clone(text)),
            Some(Action::Local(ClientAction::Release(_, line))) => {
                StepKind::Release(Arc::clone(line))
            }
            Some(Action::Local(ClientAction::DeliverReply)) => StepKind::HeldReply,
            _ => StepKind::Other,
        }
    }

    fn text_of(&self, request: Choice) -> Option<RequestText> {
        let global = &self.exploration.global;
        let (program, node, request) = global.request_site(request)?;
        let node = global.tries[program].node(node);
        let request = node.host_request(node.find(request)?.0);
        Some(RequestText {
            sql: request.statement()?.sql,
            only_prepares: request.only_prepares(),
        })
    }

    /// Executes the request, and undoes it.
    fn foresee(&mut self, request: Choice, _is_decided: bool) -> Option<PlaceKind> {
        let global = &mut self.exploration.global;
        let commits = global.write_count();
        let outcome = global.preview(request).as_ref().map(response_outcome);
        Some(match outcome {
            _ if global.write_count() > commits => PlaceKind::Write,
            Some(Outcome::Done(result)) => PlaceKind::of_result(&result),
            _ => PlaceKind::Other,
        })
    }

    fn preemption(&mut self, step: Choice, point: u16) -> Option<Choice> {
        let run = step.as_run()?;
        let has_point = self.exploration.global.has_preemption_point(run, point);
        has_point.then_some(Choice::Preempt(run, point))
    }

    fn victims(&mut self) -> Vec<(Choice, bool)> {
        if !has_innodb(&self.exploration.global) {
            return Vec::new();
        }
        let steps = self.work().into_iter();
        let victims = steps.filter(|step| matches!(step, Choice::Deadlock(_)));
        Vec::from_iter(
            victims.map(|step| (step, needs_busier_table(&self.exploration.global, step))),
        )
    }

    fn stop_at_events(&mut self, is_stopping: &dyn Fn(usize) -> bool) {
        for (at, trie) in self.exploration.global.tries.iter().enumerate() {
            if let Some(program) = &trie.live {
                program.stop_at_events(is_stopping(at));
            }
        }
    }

    fn is_serial(&self, table: u32, column: usize) -> bool {
        self.exploration.global.db.is_serial(table, column)
    }

    fn has_child_event(&self) -> bool {
        self.programs().any(LiveProgram::has_child_event)
    }

    fn apply(&mut self, step: Choice) -> Effects {
        let global = &mut self.exploration.global;
        let process = global.process_of(step);
        let monitor_states = global.state.monitor_states.clone();
        let writes = global.write_count();
        self.version_before_step = Some(global.db.committed_version());
        global.findings.handled_job = None;
        global.findings.repeated_job = None;
        let abort = global.apply(step).err().map(Abort::from);
        let repeated_job = global.findings.repeated_job;
        if abort.is_some() {
            return Effects {
                abort,
                repeated_job,
                ..Effects::default()
            };
        }
        let has_written = global.write_count() > writes;
        let states = monitor_states.iter().zip(&global.state.monitor_states);
        let monitors = global.monitors.iter().zip(states);
        let counting = monitors.filter(|(_, (before, after))| before != after);
        Effects {
            handled_job: global.findings.handled_job,
            repeated_job,
            has_written,
            counted: counting
                .map(|(monitor, _)| monitor.name().to_owned())
                .collect(),
            commits: self.take_commits(),
            ..process.map_or_else(Effects::default, |process| self.effects_on(process))
        }
    }

    fn check_invariants(&mut self) -> Result<(), Abort> {
        let ActiveExploration { global, checks, .. } = &mut *self.exploration;
        Ok(match self.version_before_step {
            None => checks.check_state(global),
            version => checks.check_after_step(global, version),
        }?)
    }

    fn check_programs(&self) -> Result<(), Abort> {
        if !self.exploration.global.has_lost_worker() {
            return Ok(());
        }
        let interruption = interrupt::description().map(Error::Interrupted);
        Err(interruption.map_or(Abort::CutOff, Abort::Error))
    }

    fn unmet_condition(&mut self) -> Result<Option<(Property, String)>, Abort> {
        let ActiveExploration { global, checks, .. } = &mut *self.exploration;
        match checks.check_terminal(global) {
            Ok(_) => Ok(None),
            Err(PathAbort::Violation {
                property, detail, ..
            }) => Ok(Some((property, detail))),
            Err(abort) => Err(abort.into()),
        }
    }

    fn exempt_job(&mut self, worker: usize, line: &Arc<str>) {
        let global = &mut self.exploration.global;
        global.config.exempt_events.push(Arc::clone(line));
        global.exempt_job(worker, Arc::clone(line));
    }
}

impl Reporting for Simulator<'_> {
    fn violation(&mut self, run: &FailedRun<'_>) -> Result<Violation, Error> {
        self.restore();
        let exploration = &mut *self.exploration;
        let config = &mut exploration.global.config;
        config.exempt_events = run
            .exempt
            .iter()
            .map(|(_, line)| Arc::clone(line))
            .collect();
        config.excused_jobs = run.excused_jobs;
        let plan = plan_of(&mut exploration.global, run.steps);
        let mut violation = exploration.counterexample(run.steps)?;
        violation.schedule.plans.extend(plan);
        if let Some(faults) = run.lasting_faults.filter(|_| exploration.records_traces) {
            let steps = [run.steps, run.later_steps].concat();
            exploration.add_story(&mut violation, Steps::Choices(&steps), faults);
        }
        Ok(violation)
    }

    fn events(&mut self) -> Result<Vec<Event>, Error> {
        let steps = self.steps().to_vec();
        self.restore();
        let ActiveExploration { global, checks, .. } = &mut *self.exploration;
        Ok(global.replay(checks, &steps)?.schedule.events)
    }

    fn example(&mut self, shown: &ShownJob<'_>) -> Result<Option<RowRun>, Error> {
        let steps = self.steps().to_vec();
        let subject = Subject::shown(shown, steps.len());
        let mut tables = self.exploration.global.db.inspect().tables;
        let events = self.events()?;
        self.restore();
        let exploration = &mut *self.exploration;
        tables.extend(exploration.global.db.inspect().tables);
        let told = exploration.job_story(Steps::Choices(&steps), shown.lasting_faults, &subject);
        Ok(told.map(|told| RowRun {
            story: told.story,
            detail: String::new(),
            events,
            tables,
        }))
    }

    fn program_notes(&mut self, has_violation: bool) -> Vec<Note> {
        Vec::from_iter(
            self.programs()
                .flat_map(|program| program.notes(has_violation)),
        )
    }

    fn database_notes(&mut self, has_violation: bool) -> Vec<Note> {
        let exploration = &mut *self.exploration;
        let mut notes = Vec::new();
        if has_violation {
            notes.extend(exploration.false_alarm_notes());
        } else {
            notes.extend(exploration.deadlock_notes());
            notes.extend(exploration.pool_note());
            notes.extend(exploration.difference_notes());
        }
        notes
    }

    fn leftover(&self) -> Option<Leftover> {
        // An interrupt also ends the programs, which is not their fault.
        let leftover = self.programs().find_map(LiveProgram::leftover);
        let leftover = leftover.or_else(|| self.exploration.simulator_leftover());
        leftover.filter(|_| !interrupt::is_pending())
    }

    fn counts(&mut self) -> Counts {
        Counts {
            program_runs: self.programs().map(LiveProgram::runs).sum(),
            ..self.exploration.counts()
        }
    }

    fn scope(&self) -> Scope {
        self.exploration.bounded_scope()
    }

    fn bounds(&self) -> Bounds {
        self.exploration.bounds.clone()
    }

    fn add_coverage(
        &mut self,
        counts: &mut LiveCounts,
        sent: &BTreeSet<Arc<str>>,
        committed: &BTreeSet<Arc<str>>,
    ) {
        self.restore();
        counts.queries = self.exploration.property_facts(sent).queries;
        let committed = self.exploration.query_coverage(committed);
        let ActiveExploration { checks, global, .. } = &*self.exploration;
        for (at, property) in checks.properties.iter().enumerate() {
            counts.has_checked_commit |= property.kind == PropertyKind::Never
                && !committed[at].tables.is_empty()
                && committed[at].may_be_written;
            if property.kind == PropertyKind::Sometimes && checks.occurred[at] {
                counts.occurred.insert(property.name.clone());
            }
        }
        let monitors = global.monitors.iter().zip(&global.findings.occurred);
        let occurred = monitors.filter(|(_, occurred)| **occurred);
        counts
            .occurred
            .extend(occurred.map(|(monitor, _)| monitor.name().to_owned()));
    }
}
