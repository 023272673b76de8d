//! Takes a step of a [`Run`], and finds out what it has done.

use std::cell::RefCell;
use std::hash::BuildHasher;
use std::sync::Arc;

use rowlock_model::client_action::{ClientAction, Disruption, Release};
use rowlock_model::program::{START_STEP, WAKE_STEP};
use rowlock_model::schedule::{Choice, Loss, SessionId};
use rowlock_model::sql_text;
use rowlock_model::{DbError, Outcome, Property, Value};
use rowlock_program::driver::Driven;
use rowlock_program::{Environment, Exit, has_rows};
use rowlock_scenarios::report::Report;
use rowlock_scenarios::scenario::Body;
use rowlock_testbed::programs::{MissedPolls, Reply};
use rowlock_testbed::{Abort, Command, Commit, Effects, PlaceKind};

use super::commits::{Attribution, Ending};
use super::run::{Completions, Instance, Run};
use super::sqlite;
use super::steps::Step;
use crate::halt::{Halt, ProxyError};
use crate::proxy::driver::Input;
use crate::proxy::execution::Observation;
use crate::proxy::process::Phase;
use crate::search::run::Breach;

/// Hashes a statement or its results without their timestamps, which differ between two polls.
pub(super) fn timeless_hash<'a>(text: &str, values: impl Iterator<Item = &'a Value>) -> u64 {
    let values = Vec::from_iter(values.filter(|value| !matches!(value, Value::Timestamp(_))));
    std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::default().hash_one((text, values))
}

impl Run<'_> {
    /// Takes a step that [`work`](Self::work) or [`can_follow`](Self::can_follow) allows, or injects a fault.
    pub(super) fn apply(&mut self, choice: Choice) -> Result<Effects, Halt> {
        let process = self.process_of(choice);
        self.execution.synchronize_server_clock()?;
        let mut effects = match (choice, Step::in_choice(choice), process) {
            (Choice::LoseConnection(_, _, loss), Some(Step::Send(at)), _) => self.lose(at, loss)?,
            // A foreseen request is already in the list of events, and must remain the next step.
            (_, Some(Step::Command(Command::HoldReply)), Some(process))
                if self.foreseen.is_some() =>
            {
                self.instances[process].holds_next_reply = true;
                return Ok(Effects::default());
            }
            (_, Some(step), Some(process)) => self.take(process, step)?,
            _ => self.take_on_server(choice)?,
        };
        if let Some(process) = process {
            self.follow_file(process, &mut effects)?;
            self.follow_process(process, &mut effects)?;
        }
        self.name_stops(choice, &mut effects);
        self.reject_other_databases()?;
        // A request may also complete because a session has ended, or a timeout has fired.
        self.collect(None)?;
        self.withhold_inputs();
        self.observe_events(&mut effects)?;
        self.log_step(process, &effects);
        if let Some(worker) = process.filter(|it| !self.is_producer(*it)) {
            let case = self.options.case;
            let program = &self.execution.members[worker].group;
            let mut claims = self.options.claims.borrow_mut();
            claims.record(
                (worker, program),
                &effects,
                case.has_contract(),
                case.database,
            );
        }
        for commit in &effects.commits {
            let mut claims = self.options.claims.borrow_mut();
            claims.record_commit(commit, self.is_producer(commit.process));
        }
        Ok(effects)
    }

    /// Fails if a program uses a database that it has created, because only that of the setup is compared and restored.
    fn reject_other_databases(&self) -> Result<(), Halt> {
        let mut connections = self.execution.connections.iter();
        match connections.find_map(|it| it.database.as_ref()) {
            None => Ok(()),
            Some(name) => Err(Halt::Error(ProxyError::Unsupported(format!(
                "a program has connected to the database `{name}`; on a real server, workers must use the database of `DATABASE_URL`"
            )))),
        }
    }

    fn take(&mut self, process: usize, step: Step) -> Result<Effects, Halt> {
        let mut effects = Effects::default();
        self.note_wait(process);
        self.execution.attribute_file_step(process);
        match step {
            Step::Send(at) | Step::Deliver(at) if self.file.is_some() => {
                return self.proceed(process, at);
            }
            Step::Send(at) => return self.send(process, at),
            Step::Deliver(at) => {
                let link = self.links.entry(at).or_default();
                if std::mem::take(&mut link.is_held) {
                    self.record_action(process, &ClientAction::DeliverReply);
                } else if link.result.is_none() {
                    self.record_action(process, &ClientAction::WaitForNotification);
                }
                self.deliver(process, at)?;
            }
            Step::Report => {
                let held = &mut self.execution.members[process].reports.held;
                // A call that only reads is no event.
                held.retain(Option::is_some);
                self.traits.has_call |= matches!(held.front(), Some(Some(Report::Call(..))));
                self.execution.release_reports(process, 1)?;
            }
            Step::Timer => {
                self.record_named(process, WAKE_STEP);
                effects.is_silent_timer = !self.feed(process, Input::Timers)?;
            }
            Step::Command(command) if self.is_producer(process) => {
                self.command_producer(command)?
            }
            Step::Command(command) => self.command_worker(process, command, &mut effects)?,
        }
        Ok(effects)
    }

    fn command_worker(
        &mut self,
        worker: usize,
        command: Command,
        effects: &mut Effects,
    ) -> Result<(), Halt> {
        match command {
            Command::Start => {
                self.record_named(worker, START_STEP);
                self.start(worker, false)
            }
            Command::StartInOutage if self.file.is_some() => {
                self.record_named(worker, START_STEP);
                self.start(worker, true)
            }
            Command::StartInOutage => {
                self.record_action(
                    worker,
                    &ClientAction::Disrupt(Disruption::StartWithoutServer),
                );
                self.start(worker, true)
            }
            Command::HoldReply => {
                self.record_action(worker, &ClientAction::HoldReply);
                self.instances[worker].holds_next_reply = true;
                Ok(())
            }
            Command::Disrupt(disruption) => self.disrupt(worker, disruption, effects),
            Command::Release(release) => {
                if let Some(write) = self.stopped_event(worker) {
                    self.record_action(worker, &ClientAction::Release(release, write.line));
                }
                if release != Release::Proceed {
                    self.instances[worker].excuse.note_fault();
                }
                self.feed(worker, Input::Release(release)).map(drop)
            }
            Command::AddJob | Command::HoldCommit | Command::ReleaseCommit => {
                unreachable!("a worker adds no job")
            }
        }
    }

    /// Takes a step that no program takes.
    fn take_on_server(&mut self, choice: Choice) -> Result<Effects, Halt> {
        match choice {
            Choice::Resume(_) => {
                let (at, effects) = self.resumed.pop_front().expect("the step is possible");
                let process = self.execution.connections[at].process;
                if !self.execution.connections[at].is_orphan() {
                    self.links.entry(at).or_default().is_held |=
                        std::mem::take(&mut self.instances[process].holds_next_reply);
                }
                return Ok(effects);
            }
            Choice::RunLate(SessionId(at)) => {
                self.execution.mark_late(at.into());
                return self.execute(at.into());
            }
            Choice::DetectDisconnect(SessionId(at)) => self.execution.disconnect(at.into())?,
            // An outage may have ended the session already.
            Choice::Kill(SessionId(at)) if self.is_open(at.into()) => {
                let actor = self.execution.label(at.into());
                self.execution.record(choice, actor, None);
                self.execution.kill_session(at.into())?;
            }
            Choice::Kill(_) => {}
            Choice::Crash(process) => {
                let process = usize::from(process.0);
                self.log.keep_output(&mut self.execution.members[process]);
                self.instances[process].is_running = false;
                self.execution.crash(process)?;
            }
            Choice::Advance(micros) => {
                self.execution.record(choice, "".into(), None);
                self.note_locked_time(micros);
                self.round_time = self.now() + micros;
                self.needs_check = true;
                self.execution.advance(choice.clock_advance())?;
            }
            _ => unreachable!("the testbed does not offer {choice:?}"),
        }
        Ok(Effects::default())
    }

    /// Starts the program of `process`, in place of any earlier instance.
    pub(super) fn start(&mut self, process: usize, is_in_outage: bool) -> Result<(), Halt> {
        let environment = Environment {
            seed: self.seed(process),
            has_virtual_time: true,
            wall_micros: Some(self.now()),
        };
        self.log.retire(&mut self.execution, process);
        let mut instance = Instance {
            is_running: true,
            ends_by_itself: self
                .traits
                .ending
                .contains(&self.execution.members[process].group),
            ..Instance::default()
        };
        if is_in_outage {
            instance.excuse.note_fault();
        }
        self.instances[process] = instance;
        self.forget_places(process);
        self.execution
            .start_anew(process, environment, is_in_outage)
    }

    fn disrupt(
        &mut self,
        worker: usize,
        disruption: Disruption,
        effects: &mut Effects,
    ) -> Result<(), Halt> {
        let on_file = sqlite::describe(disruption).filter(|_| self.file.is_some());
        self.record_action(
            worker,
            &on_file.unwrap_or(ClientAction::Disrupt(disruption)),
        );
        let instance = &mut self.instances[worker];
        instance.excuse.note_disruption(disruption);
        if disruption.ends_connections() {
            instance.holds_next_reply = false;
            instance.missed_polls = MissedPolls::default();
        }
        self.execution.disrupt(worker, disruption)?;
        let member = &self.execution.members[worker];
        let last = member.driver().and_then(|driver| driver.history.last());
        effects.is_unhandled_signal = member.exit.as_ref().is_some_and(Exit::is_by_sigterm)
            && last.is_some_and(|it| it.reaction.events.is_empty() && it.reaction.data.is_empty());
        if effects.is_unhandled_signal {
            // A real signal could have ended the program just before it sent its outstanding requests.
            for at in self.execution.connections_of(worker) {
                self.execution.connections[at].abandon();
            }
            self.execution.settle()?;
        }
        Ok(())
    }

    /// Gives a program an input, and returns whether it has done anything.
    pub(super) fn feed(&mut self, process: usize, input: Input) -> Result<bool, Halt> {
        let has_acted = self.execution.feed(process, input, true)?;
        self.execution.settle().map(|()| has_acted)
    }

    /// Lets the server execute the request that the proxy holds on the connection `at`. Its program gets no reply yet.
    pub(super) fn execute(&mut self, at: usize) -> Result<Effects, Halt> {
        self.tick()?;
        let request = self.execution.connections[at].held.as_ref();
        let sql = request.and_then(|request| Some(Arc::clone(&request.statement.as_ref()?.sql)));
        self.execution.release(at)?;
        if let Some(effects) = self.collect(Some(at))? {
            return Ok(effects);
        }
        // A procedure may have committed before it has begun to wait.
        let found = self.read_commit(at, Ending::MayHaveWritten)?;
        Ok(Effects {
            connection: Some(at),
            sql,
            commits: Vec::from_iter(found.commit),
            has_written: found.is_author,
            ..Effects::default()
        })
    }

    fn send(&mut self, process: usize, at: usize) -> Result<Effects, Halt> {
        let effects = match self.foreseen.take() {
            Some((_, effects)) => effects,
            None => self.execute(at)?,
        };
        if self.execution.members[process].is_program()
            && Run::has_input(&self.execution.connections[at])
        {
            // A reply cannot overtake one that is held back.
            let link = self.links.entry(at).or_default();
            link.is_held |= std::mem::take(&mut self.instances[process].holds_next_reply);
            if !link.is_held {
                self.deliver(process, at)?;
            }
        }
        Ok(effects)
    }

    /// Gives a program what the server has sent on its connection `at`.
    fn deliver(&mut self, process: usize, at: usize) -> Result<(), Halt> {
        let now = self.now();
        let link = self.links.entry(at).or_default();
        let instance = &mut self.instances[process];
        let sent_at = link.sent_at.take().unwrap_or(now);
        if let Some(result) = link.result.take() {
            instance.excuse.note_reply(
                sent_at,
                result.error.as_ref().map(|error| error.class),
                now,
            );
            if let Some((rewriter, error)) =
                self.options.rewriter.as_ref().zip(result.error.as_ref())
                && rewriter.excuses(error)
            {
                instance.excuse.note_fault();
            }
            let replies = || result.replies.iter();
            let tags = String::from_iter(
                replies().map(|reply| format!("{} {} ", reply.tag, reply.affected)),
            );
            let reply = Reply {
                hash: timeless_hash(
                    &tags,
                    replies().flat_map(|reply| reply.rows.iter().flat_map(|row| row.iter())),
                ),
                has_rows: replies().any(has_rows),
                status: result.status,
            };
            instance.missed_polls.note_reply(at, reply, self.round_time);
        }
        if self.execution.release_arrived_replies(at)? {
            instance.excuse.note_fault();
        }
        Ok(())
    }

    /// Breaks the connection `at` at its request.
    fn lose(&mut self, at: usize, loss: Loss) -> Result<Effects, Halt> {
        let error = DbError::connection_lost("the connection is lost");
        let process = self.execution.connections[at].process;
        self.instances[process].excuse.note_fault();
        let effects = match self.foreseen.take() {
            Some((_, effects)) => {
                let event = &mut self.execution.events[self.log.steps.len()];
                if let Choice::Step(process, request) = event.choice {
                    event.choice = Choice::LoseConnection(process, request, loss);
                    event.outcome = Some(Outcome::Failed(error.clone()));
                }
                self.execution.connections[at].abandon();
                self.execution.report_loss(at, error.clone())?;
                self.execution.settle()?;
                effects
            }
            None => {
                self.execution.lose(at, loss)?;
                self.collect(Some(at))?.unwrap_or_default()
            }
        };
        Ok(Effects {
            connection: Some(at),
            error: Some(error),
            rows: 0,
            ..effects
        })
    }

    /// Finds the effects of the requests that have completed. Returns that of the request on the connection `mover`, and
    /// queues the others as steps of their own.
    fn collect(&mut self, mover: Option<usize>) -> Result<Option<Effects>, Halt> {
        let listener = self.execution.listeners.get_mut::<Completions>();
        let mut completions = listener
            .map(|it| std::mem::take(&mut it.0))
            .unwrap_or_default();
        completions.sort_by_key(|it| Some(it.connection) != mover);
        let endings = Vec::from_iter(completions.iter().map(|completion| {
            let link = self.links.entry(completion.connection).or_default();
            completion.ending(&mut link.has_written)
        }));
        // A commit can unblock a statement that commits too, and the tables show only the result of both. That result
        // is attributed to the first request with the strongest evidence of a write.
        let mut unattributed = endings.iter().copied().max();
        let mut moved = None;
        for (completion, ending) in completions.into_iter().zip(endings) {
            let at = completion.connection;
            if self.is_producer(self.execution.connections[at].process) {
                self.note_producer_request(&completion);
            }
            let Attribution { commit, is_author } = match unattributed.take_if(|it| *it == ending) {
                None | Some(Ending::Uncommitted) => Attribution::default(),
                Some(_) => self.read_commit(at, ending)?,
            };
            let has_written = is_author || ending == Ending::Written;
            let replies = &completion.result.replies;
            let last = replies.last().filter(|_| completion.result.error.is_none());
            let effects = Effects {
                commits: Vec::from_iter(commit),
                has_written,
                connection: Some(at),
                sql: completion.sql.clone(),
                only_prepares: completion.only_prepares,
                kind: Some(if has_written {
                    PlaceKind::Write
                } else {
                    last.map_or(PlaceKind::Other, PlaceKind::of_result)
                }),
                error: completion.result.error.clone(),
                rows: replies
                    .iter()
                    .map(|it| it.rows.len().max(it.affected as usize))
                    .max()
                    .unwrap_or(0),
                ..Effects::default()
            };
            self.links
                .entry(at)
                .or_default()
                .add_result(completion.result);
            if Some(at) == mover && moved.is_none() {
                moved = Some(effects);
            } else {
                self.resumed.push_back((at, effects));
            }
        }
        Ok(moved)
    }

    /// Reads the changes that have been committed by now, after a request with this `ending` on the connection `at`.
    fn read_commit(&mut self, at: usize, ending: Ending) -> Result<Attribution, Halt> {
        let Some(tables) = self.tables.as_mut().map(RefCell::get_mut) else {
            return Ok(Attribution::default());
        };
        let comparison = tables.compare()?;
        let connection = &self.execution.connections[at];
        let found = self.unread_commit.attribute(comparison, ending, || Commit {
            process: connection.process,
            is_on_later_connection: connection.peer.0 > 0,
            holds_lock: tables.has_advisory_lock(connection.pid()),
            changes: Vec::new(),
        });
        self.needs_check |= found.commit.is_some();
        Ok(found)
    }

    /// Returns the kind of a request if that is evident before it is executed. For example, `BEGIN` can neither change
    /// nor return rows.
    pub(super) fn evident_kind(&self, at: usize) -> Option<PlaceKind> {
        if self.file.is_some() {
            return Some(self.file_kind(at));
        }
        let connection = &self.execution.connections[at];
        let request = connection.held.as_ref()?;
        let Some(statement) = &request.statement else {
            return (!connection.is_in_pipeline() && !request.continues)
                .then_some(PlaceKind::Other);
        };
        let mut statements = sql_text::Statement::batch(&statement.sql, self.options.case.database);
        let is_inert = |it: sql_text::Statement<'_>| {
            it.is(
                0,
                &["begin", "start", "set", "reset", "savepoint", "rollback"],
            )
        };
        statements.all(is_inert).then_some(PlaceKind::Other)
    }

    /// Notes that a program gets an input while it still awaits a reply, after which it may time out.
    fn note_wait(&mut self, process: usize) {
        let links = self
            .connections(process)
            .filter_map(|(at, _)| self.links.get(&at)?.sent_at);
        if let Some(oldest) = links.min() {
            let timer = self.timer(process);
            let now = self.now();
            self.instances[process].excuse.note_wait(oldest, timer, now);
        }
    }

    /// Adds to `effects` what has become of the program of `process` in its step.
    fn follow_process(&mut self, process: usize, effects: &mut Effects) -> Result<(), Halt> {
        if self.is_producer(process) {
            return self.follow_producer(effects);
        }
        let member = &self.execution.members[process];
        let instance = &mut self.instances[process];
        if let Some(program) = member.instance() {
            let refusals = program.refusals();
            effects.refusals =
                (refusals - std::mem::replace(&mut instance.refusals, refusals)) as usize;
            self.traits.has_child_event |= program.has_child_event();
        }
        let Some(exit) = self.take_exit(process) else {
            return Ok(());
        };
        let member = &self.execution.members[process];
        let Instance {
            excuse,
            ends_by_itself,
            ..
        } = &self.instances[process];
        effects.has_exited = true;
        effects.needs_restart = excuse.needs_restart(exit != Exit::Success, *ends_by_itself);
        let may_fail =
            matches!(&self.options.case.processes[process].body, Body::External(it) if it.may_fail);
        effects.exit_doubt = excuse
            .doubt()
            .filter(|_| exit != Exit::Success && !may_fail);
        match exit.failure() {
            _ if excuse.applies() => {}
            None => drop(self.traits.ending.insert(Arc::clone(&member.group))),
            Some(_) if may_fail => {}
            Some(reason) => {
                let detail = format!("{}: {reason}", member.label);
                let breach = Breach {
                    property: Property::Failed,
                    detail,
                    finding: None,
                };
                effects.abort = Some(self.violate(breach));
            }
        }
        Ok(())
    }

    /// Returns how the program of `process` has ended, once all its events have taken effect. It is returned only once.
    pub(super) fn take_exit(&mut self, process: usize) -> Option<Exit> {
        let has_ended = self.instances[process].is_running
            && self.execution.members[process].phase == Phase::Ended
            && self.next_report(process).is_none();
        let exit = self.execution.members[process]
            .exit
            .clone()
            .filter(|_| has_ended)?;
        self.instances[process].is_running = false;
        self.execution
            .observations
            .push(Observation::Ended(process));
        Some(exit)
    }

    /// Keeps the programs from getting any input before their next steps, and notes their new requests.
    fn withhold_inputs(&mut self) {
        let now = self.now();
        let Run {
            execution,
            links,
            instances,
            resumed,
            ..
        } = self;
        execution.hold_replies_of_programs();
        for at in 0..execution.connections.len() {
            let connection = &execution.connections[at];
            if connection.is_orphan() {
                if resumed.iter().all(|(other, _)| *other != at) && execution.vacate(at) {
                    links.remove(&at);
                }
            } else if let Some(request) = &connection.held
                && let unsent @ None = &mut links.entry(at).or_default().sent_at
            {
                *unsent = Some(now);
                if let Some(statement) = request.statement.as_ref().filter(|it| !it.is_ping()) {
                    let hash = timeless_hash(&statement.sql, statement.args.iter());
                    let instance = &mut instances[connection.process];
                    instance.missed_polls.note_request(at, hash);
                }
            }
        }
        for (process, instance) in instances.iter_mut().enumerate() {
            if !execution.has_outstanding(process) {
                instance.missed_polls.note_sleep();
            }
        }
    }

    /// Passes the events of the last step to the properties, and adds their results to `effects`.
    fn observe_events(&mut self, effects: &mut Effects) -> Result<(), Halt> {
        let instances = &self.instances;
        // A program that has exited stays in its critical section until its last event has taken effect.
        let is_early = |it: &Observation| matches!(it, Observation::Ended(process) if instances[*process].is_running);
        self.execution.observations.retain(|it| !is_early(it));
        let breach = self.checks.check_events(&mut self.execution)?;
        effects.counted = std::mem::take(&mut self.checks.counted);
        effects.handled_job = self.checks.handled_job.take();
        if let Some((job, breach)) = self.checks.repetition.take() {
            effects.repeated_job = Some(job);
            self.log_breach(breach);
        }
        if let Some(breach) = breach {
            effects.abort = Some(self.violate(breach));
        }
        Ok(())
    }

    /// Records a violation in the last step, and returns the abort for it.
    pub(super) fn violate(&mut self, breach: Breach) -> Abort {
        let abort = Abort::Violation(breach.property.clone());
        self.log_breach(breach);
        abort
    }

    /// Adds an event for a step of `process` that has this name, and no statement.
    fn record_named(&mut self, process: usize, name: &str) {
        let event = self.execution.record_step_of(process, None);
        self.execution.events[event].step = Some(name.into());
    }

    pub(super) fn record_action(&mut self, process: usize, action: &ClientAction) {
        self.execution
            .record_step_of(process, Some(action.to_statement()));
    }
}
