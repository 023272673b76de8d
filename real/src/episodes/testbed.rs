//! Presents the runs on the proxy to the runner of the episodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::episodes::{ENQUEUE, LiveCounts};
use rowlock_model::fault::RowRun;
use rowlock_model::leftover::Leftover;
use rowlock_model::note::Note;
use rowlock_model::schedule::{Choice, Event};
use rowlock_model::scope::Scope;
use rowlock_model::verdict::{Bounds, Counts, Violation};
use rowlock_model::{Dialect, Property};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{self, Enqueue, When};
use rowlock_testbed::SeriesId;
use rowlock_testbed::{
    Abort, Command, Effects, Error, FailedRun, PlaceKind, Process, RecordedTable, Reporting,
    RequestText, Role, Session, ShownJob, StepKind, Testbed, Topic,
};

use super::EpisodeOptions;
use super::log::RunLog;
use super::producer::can_commit_late;
use super::run::{Run, Traits};
use super::sqlite::examine_file;
use super::steps::Step;
use super::tables::FirstCopy;
use crate::halt::{Halt, ProxyError, check_interrupt};
use crate::proxy::database::{Database, EpisodeStart};
use crate::proxy::execution::Execution;
use crate::search::scope::scope_on;
use crate::search::server::coverage::InitialState;

/// The testbed for one series of episodes on a real database.
pub(super) struct ProxyTestbed<'a> {
    database: &'a Database,
    options: &'a EpisodeOptions<'a>,
    series: SeriesId,
    start: EpisodeStart,
    run: Option<Run<'a>>,
    /// The runs that have ended since the last call of `forget`.
    logs: Vec<RunLog>,
    traits: Traits,
    first_copy: FirstCopy,
    /// The catalog and the initial results of the properties' queries, if the case has such a query.
    initial_state: Option<InitialState>,
    /// The names of the `sometimes` properties that have occurred in the runs that have ended.
    occurred: BTreeSet<String>,
    counts: Counts,
    leftover: Option<Leftover>,
    /// A failure of the server in a method that cannot return it. The next step returns it.
    postponed: Option<Halt>,
}

/// Returns the first reason why a run does not cover all that it should, such as a property that a lock has blocked.
fn leftover_of(execution: &Execution<'_>) -> Option<Leftover> {
    let of_programs = execution.histories.leftovers().into_iter().next();
    of_programs.or_else(|| execution.activity.gap.clone())
}

/// Iterates over the workers of `case`, each with the number of its program.
fn workers(case: &Case) -> impl Iterator<Item = (usize, &scenario::Process)> {
    let groups = case.processes.chunk_by(|a, b| a.group == b.group);
    groups
        .enumerate()
        .flat_map(|(program, group)| group.iter().map(move |worker| (program, worker)))
}

impl<'a> ProxyTestbed<'a> {
    pub(super) fn new(
        database: &'a Database,
        options: &'a EpisodeOptions<'a>,
        series: SeriesId,
    ) -> ProxyTestbed<'a> {
        ProxyTestbed {
            database,
            options,
            series,
            start: database.episode_start.expect("the setup has run"),
            run: None,
            logs: Vec::new(),
            traits: Traits::default(),
            first_copy: FirstCopy::default(),
            initial_state: None,
            occurred: BTreeSet::new(),
            counts: Counts::default(),
            leftover: None,
            postponed: None,
        }
    }

    fn run(&self) -> &Run<'a> {
        self.run.as_ref().expect("a run has begun")
    }

    fn run_mut(&mut self) -> &mut Run<'a> {
        self.run.as_mut().expect("a run has begun")
    }

    fn traits(&self) -> &Traits {
        self.run.as_ref().map_or(&self.traits, |run| &run.traits)
    }

    /// Ends the current run, if there is one, and keeps its log.
    fn end_run(&mut self) {
        let Some(mut run) = self.run.take() else {
            return;
        };
        let execution = &mut run.execution;
        self.leftover = self.leftover.take().or_else(|| leftover_of(execution));
        self.occurred.append(&mut execution.activity.occurred);
        self.counts.waits += execution.waits;
        self.counts.statements += execution
            .events
            .iter()
            .filter(|event| event.outcome.is_some())
            .count() as u64;
        if let Some(initial_state) = self.initial_state.as_mut().filter(|_| run.file.is_some()) {
            initial_state.add_run_on_file(execution);
        }
        let on_server = run
            .tables
            .as_mut()
            .map(|tables| std::mem::take(&mut tables.get_mut().contents.known));
        let tables = on_server.or(run.file.map(|file| file.tables));
        let log = run.log.close(execution, tables.unwrap_or_default());
        self.counts.program_runs += log.starts();
        self.logs.push(log);
        self.traits = run.traits;
    }

    fn error(halt: Halt) -> Error {
        match halt {
            Halt::Limit(reason) => Error::Interrupted(reason),
            other => Error::Testbed {
                error: Box::new(other.into_error()),
                is_internal: false,
            },
        }
    }

    /// Returns the abort for a step that has failed. A limit that is not one of the whole check concerns a program.
    fn abort(&mut self, halt: Halt) -> Abort {
        match halt {
            Halt::Limit(reason) if check_interrupt(self.options.interrupt).is_ok() => {
                self.leftover.get_or_insert(Leftover::stop(&reason));
                Abort::CutOff
            }
            other => Abort::Error(ProxyTestbed::error(other)),
        }
    }

    /// Calls `work` on the current run, unless the server has failed before.
    fn attempt<T>(
        &mut self,
        work: impl FnOnce(&mut Run<'a>) -> Result<T, Halt>,
    ) -> Result<T, Abort> {
        let result = self
            .postponed
            .take()
            .map_or_else(|| work(self.run_mut()), Err);
        result.map_err(|halt| self.abort(halt))
    }

    /// Like [`attempt`](Self::attempt), but leaves a failure to the next call of that.
    fn attempt_quietly<T>(
        &mut self,
        work: impl FnOnce(&mut Run<'a>) -> Result<T, Halt>,
    ) -> Option<T> {
        work(self.run_mut())
            .map_err(|halt| self.postponed = Some(halt))
            .ok()
    }
}

impl Testbed for ProxyTestbed<'_> {
    fn processes(&self) -> Vec<Process> {
        let case = self.options.case;
        let workers = workers(case).map(|(program, process)| Process {
            name: Arc::clone(&process.label),
            role: Role::Worker {
                program,
                may_crash: case.may_crash(process),
            },
        });
        let producer = case.live.enqueue.iter().map(|enqueue| Process {
            name: ENQUEUE.into(),
            role: Role::Producer {
                is_program: matches!(enqueue, Enqueue::Command(_)),
            },
        });
        workers.chain(producer).collect()
    }

    fn dialect(&self) -> Dialect {
        self.options.case.database
    }

    fn is_serial(&self, table: u32, column: usize) -> bool {
        let has = |tables: &[RecordedTable]| {
            let table = &tables[table as usize];
            table
                .columns
                .get(column)
                .is_some_and(|it| table.serials.contains(it))
        };
        let run = self.run();
        let on_server = run
            .tables
            .as_ref()
            .map(|it| has(&it.borrow().contents.known));
        on_server.unwrap_or_else(|| run.file.as_ref().is_some_and(|it| has(&it.tables)))
    }

    fn has_contract(&self) -> bool {
        self.options.case.has_contract()
    }

    fn restart(&mut self) -> Result<(), Error> {
        self.end_run();
        self.options.claims.borrow_mut().begin_run();
        let begun = self.postponed.take().map_or(Ok(()), Err).and_then(|()| {
            check_interrupt(self.options.interrupt)?;
            examine_file(self.database, self.options, self.series, self.start.micros)?;
            Run::begin(
                self.database,
                self.options,
                self.series,
                self.start.micros,
                &mut self.first_copy,
            )
        });
        let mut run = begun.map_err(ProxyTestbed::error)?;
        run.traits = std::mem::take(&mut self.traits);
        if self.initial_state.is_none() {
            self.initial_state = InitialState::read(&mut run.execution, self.options.case);
        }
        self.run = Some(run);
        Ok(())
    }

    fn forget(&mut self) {
        self.end_run();
        self.logs.clear();
    }

    fn steps(&self) -> &[Choice] {
        self.run.as_ref().map_or(&[], |run| &run.log.steps)
    }

    fn now(&self) -> i64 {
        self.run.as_ref().map_or(self.start.micros, Run::now)
    }

    fn is_alive(&self, process: usize) -> bool {
        self.run.as_ref().is_none_or(|run| run.is_alive(process))
    }

    fn is_active(&self, process: usize) -> bool {
        self.run().is_active(process)
    }

    fn is_catching_up(&self, process: usize) -> bool {
        let instance = &self.run().instances[process];
        instance.is_running && instance.missed_polls.is_between_polls()
    }

    fn sessions(&self, process: usize) -> Vec<Session> {
        self.run().sessions(process)
    }

    fn has_transaction(&self, connection: usize) -> bool {
        self.run().has_transaction(connection)
    }

    fn holds_resource(&self, connection: usize) -> bool {
        self.has_transaction(connection) || self.run().has_advisory_lock(connection)
    }

    fn timers(&self) -> Vec<(usize, i64)> {
        let run = self.run();
        Vec::from_iter(
            (0..run.instances.len()).filter_map(|process| Some((process, run.timer(process)?))),
        )
    }

    fn server_timer(
        &mut self,
        limit: i64,
        is_ignored: &dyn Fn(Option<usize>) -> bool,
    ) -> Option<(i64, Option<usize>)> {
        let timers = self
            .attempt_quietly(|run| run.execution.server_timers())?
            .into_iter()
            .chain(self.run().lock_timers());
        let timers = timers.map(|(connection, due)| (due, Some(connection)));
        timers
            .filter(|(due, connection)| *due <= limit && !is_ignored(*connection))
            .min()
    }

    fn work(&mut self) -> Vec<Choice> {
        self.run().work()
    }

    fn command(&self, process: usize, command: Command) -> Option<Choice> {
        let is_possible = match &self.run {
            Some(run) => run.can_follow(process, command),
            None => command == Command::HoldCommit && can_commit_late(self.options.case),
        };
        is_possible.then(|| Step::Command(command).of(process))
    }

    fn process_of(&self, step: Choice) -> Option<usize> {
        self.run().process_of(step)
    }

    fn kind_of(&self, step: Choice) -> StepKind {
        self.run().kind_of(step)
    }

    fn text_of(&self, request: Choice) -> Option<RequestText> {
        let Step::Send(at) = Step::in_choice(request)? else {
            return None;
        };
        self.run().text_of(at)
    }

    fn foresee(&mut self, request: Choice, is_decided: bool) -> Option<PlaceKind> {
        let Step::Send(at) = Step::in_choice(request)? else {
            return None;
        };
        let run = self.run();
        if let Some((_, effects)) = &run.foreseen {
            return Some(effects.kind.unwrap_or(PlaceKind::Other));
        }
        let evident = run.evident_kind(at);
        if evident.is_some() || !is_decided {
            return evident;
        }
        let text = run.text_of(at)?;
        let effects = self.attempt_quietly(|run| run.execute(at))?;
        // A statement that waits for a lock has no effect yet.
        let kind = effects.kind.unwrap_or(PlaceKind::Other);
        self.run_mut().foreseen = Some((text, effects));
        Some(kind)
    }

    fn stop_at_events(&mut self, is_stopping: &dyn Fn(usize) -> bool) {
        let programs = workers(self.options.case).map(|(program, _)| program);
        for (member, program) in self.run_mut().execution.members.iter_mut().zip(programs) {
            if let Some(driver) = member.driver_mut() {
                driver.stops_at_events = is_stopping(program);
            }
        }
    }

    fn has_child_event(&self) -> bool {
        self.traits().has_child_event
    }

    fn apply(&mut self, step: Choice) -> Effects {
        self.attempt(|run| run.apply(step))
            .unwrap_or_else(|abort| Effects {
                abort: Some(abort),
                ..Effects::default()
            })
    }

    fn check_invariants(&mut self) -> Result<(), Abort> {
        if !std::mem::take(&mut self.run_mut().needs_check) {
            return Ok(());
        }
        let breach = self.attempt(|run| run.checks.check_rows(&mut run.execution))?;
        breach.map_or(Ok(()), |breach| Err(self.run_mut().violate(breach)))
    }

    /// A program that reaches a limit aborts its own step.
    fn check_programs(&self) -> Result<(), Abort> {
        Ok(())
    }

    fn unmet_condition(&mut self) -> Result<Option<(Property, String)>, Abort> {
        self.attempt(|run| {
            run.execution.synchronize_server_clock()?;
            let Some(breach) = run.checks.at_end(&mut run.execution)? else {
                return Ok(None);
            };
            let unmet = (breach.property.clone(), breach.detail.clone());
            run.log_breach(breach);
            Ok(Some(unmet))
        })
    }

    fn exempt_job(&mut self, worker: usize, line: &Arc<str>) {
        self.attempt_quietly(|run| run.checks.exempt_job(&run.execution, worker, line));
    }
}

impl Reporting for ProxyTestbed<'_> {
    fn violation(&mut self, run: &FailedRun<'_>) -> Result<Violation, Error> {
        self.end_run();
        let steps = [run.steps, run.later_steps].concat();
        let mut logs = self
            .logs
            .iter()
            .rev()
            .filter(|log| log.steps.starts_with(&steps));
        logs.find_map(|log| log.violation(run, self.options)).ok_or_else(|| Error::Testbed {
            error: Box::new(ProxyError::Server(format!(
                "the run that violates `{}` was not kept; please report this as a bug in Rowlock",
                run.property
            ))),
            is_internal: true,
        })
    }

    fn events(&mut self) -> Result<Vec<Event>, Error> {
        self.end_run();
        Ok(self
            .logs
            .last()
            .map(|log| log.events.clone())
            .unwrap_or_default())
    }

    fn example(&mut self, shown: &ShownJob<'_>) -> Result<Option<RowRun>, Error> {
        let events = self.events()?;
        let story = self.logs.last().and_then(|log| {
            log.story(
                events.len(),
                shown.lasting_faults,
                Topic::Job(shown),
                self.options,
            )
        });
        // The tables only serve to find secrets, which the derivation of the story has registered.
        Ok(story.map(|story| RowRun {
            story,
            detail: String::new(),
            events,
            tables: Vec::new(),
        }))
    }

    /// The proxy warns about a program's denied operations as they occur.
    fn program_notes(&mut self, _has_violation: bool) -> Vec<Note> {
        Vec::new()
    }

    fn database_notes(&mut self, _has_violation: bool) -> Vec<Note> {
        let text = "the setup ran on the real clock, so repeating the check with the same seed may give a different result";
        Vec::from_iter((!self.start.is_repeatable).then(|| Note::assumption(text).in_background()))
    }

    fn leftover(&self) -> Option<Leftover> {
        let current = || leftover_of(&self.run.as_ref()?.execution);
        self.leftover.clone().or_else(current)
    }

    fn counts(&mut self) -> Counts {
        self.counts.clone()
    }

    fn scope(&self) -> Scope {
        let mut scope = scope_on(self.database, self.options.case);
        if self.traits().has_call {
            scope
                .omissions
                .insert("no fault between a call to a service and its response".to_owned());
        }
        if self.traits().has_busy_wait {
            let clause = "busy timeouts may expire late";
            scope.omissions.insert(clause.to_owned());
        }
        if self.traits().has_unlogged_write {
            let clause =
                "writes told apart only by their order, since the driver does not show its SQL";
            scope.omissions.insert(clause.to_owned());
        }
        scope
    }

    fn bounds(&self) -> Bounds {
        Bounds {
            preemptions: 0,
            ..self.options.case.bounds.clone()
        }
    }

    fn add_coverage(
        &mut self,
        counts: &mut LiveCounts,
        sent: &BTreeSet<Arc<str>>,
        committed: &BTreeSet<Arc<str>>,
    ) {
        self.end_run();
        counts.occurred.append(&mut self.occurred);
        let case = self.options.case;
        let Some(initial_state) = &self.initial_state else {
            return;
        };
        counts.queries = initial_state.coverage_by(case, sent);
        let mut checked = case
            .queries()
            .zip(initial_state.coverage_by(case, committed));
        counts.has_checked_commit = checked.any(|((property, _), query)| {
            property.when == When::Never && !query.tables.is_empty() && query.may_be_written
        });
    }
}
