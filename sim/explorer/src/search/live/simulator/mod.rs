//! The [runner](super::runner) for a simulated database. No other part of the live mode changes the
//! state of the explorer.
//!
//! * `state` has what the other parts share.
//! * `episode` picks the steps of an episode, and lets time pass between them.
//! * `rules` fires the rules of the plan.
//! * `faults` injects a fault, and `disruption` carries out the stages of an outage or a shutdown.
//! * `victims` chooses the victim of a deadlock on MySQL and MariaDB.
//! * `recording` takes a step, and records its effects in the history.
//! * `sites` finds the place of a step, and `statements` collects the SQL that the workers send.

mod disruption;
mod episode;
mod faults;
mod recording;
mod rules;
mod sites;
mod state;
mod statements;
mod victims;

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_engine::interrupt;
use rowlock_engine::trace::TraceLevel;
use rowlock_model::schedule::{Choice, Event};
use rowlock_model::verdict::Violation;
use rowlock_model::work;

use self::episode::Grace;
use self::state::{Episode, Run, Stop, entry, job_step, late_job_step};
pub(crate) use self::statements::Statements;
use crate::error::ExploreError;
use crate::explorer::ActiveExploration;
use crate::program::LiveProgram;
use crate::search::live::history::{Ending, Record};
use crate::search::live::judge::Judge;
use crate::search::live::plan::Plan;
use crate::search::live::roster::{Roster, Worker};
use crate::search::live::runner::Runner;
use crate::search::live::time::MILLISECOND;
use crate::state::global::{GlobalMark, PathAbort, Phase};

/// How much later the simulated clock begins each time that the workers start again from the setup,
/// in microseconds. A different start time gives the programs different random seeds, and keeps
/// their new runs apart from the recordings of earlier ones.
const START_OFFSET: i64 = 100 * MILLISECOND;

/// Runs episodes on the state of an exploration.
pub(crate) struct Simulator<'a> {
    pub(crate) exploration: &'a mut ActiveExploration,
    /// The SQL that the workers have sent in all runs.
    pub(crate) statements: Statements,
    /// The greatest number of steps in one episode.
    steps_max: usize,
    grace: Grace,
    /// The undo mark of the state before any program has started.
    initial: GlobalMark,
    /// The number of nodes that each trie of recorded behavior had then.
    trie_sizes: Vec<usize>,
    /// The process that adds the jobs.
    producer: Option<usize>,
    run: Run,
}

impl<'a> Simulator<'a> {
    /// Prepares an exploration in which no program has started. The episodes may use the steps of the thread's
    /// current allowance, and [`grace_steps`](crate::Series::grace_steps) or
    /// [`horizon_steps`](crate::Series::horizon_steps) more.
    pub(crate) fn new(
        exploration: &'a mut ActiveExploration,
        steps_max: usize,
        grace_steps: u64,
        horizon_steps: u64,
    ) -> Simulator<'a> {
        let end = work::spent().saturating_add(work::left());
        let global = &mut exploration.global;
        // The history lists the rows that each transaction has changed.
        global.config.trace_level = TraceLevel::Rows;
        victims::offer(global);
        Simulator {
            statements: Statements::default(),
            steps_max,
            grace: Grace {
                for_job: end..end.saturating_add(grace_steps),
                for_horizon: end..end.saturating_add(horizon_steps),
            },
            initial: global.mark(),
            trie_sizes: global.tries.iter().map(|trie| trie.len()).collect(),
            producer: (0..global.state.processes.len()).find(|at| job_step(global, *at).is_some()),
            run: Run::default(),
            exploration,
        }
    }

    pub(crate) fn roster(&self) -> Roster {
        let global = &self.exploration.global;
        let actors = &global.config.actors;
        let mut workers = BTreeMap::new();
        for (at, actor) in actors.iter().enumerate() {
            if actor.is_external && self.producer != Some(at) {
                let name = Arc::clone(&actor.name);
                let program = actor.trie;
                workers.insert(at, Worker { name, program });
            }
        }
        Roster {
            workers,
            producer: self.producer.map(|at| Arc::clone(&actors[at].name)),
            can_commit_late: self
                .producer
                .is_some_and(|at| late_job_step(global, at).is_some()),
            has_contract: global.has_contract(),
        }
    }

    pub(crate) fn programs(&self) -> impl Iterator<Item = &dyn LiveProgram> {
        let specs = self.exploration.specs.iter();
        specs.filter_map(|spec| spec.live.as_deref())
    }

    /// Restores the state after the setup, which ends the current run.
    pub(crate) fn restore(&mut self) {
        self.exploration.global.undo_to(self.initial);
    }

    /// Returns the events of the current run, which has passed, and ends that run.
    pub(crate) fn events(&mut self) -> Result<Vec<Event>, ExploreError> {
        let steps = self.steps().to_vec();
        self.restore();
        let ActiveExploration { global, checks, .. } = &mut *self.exploration;
        Ok(global.replay(checks, &steps)?.schedule.events)
    }

    /// Records why an episode has ended, and returns the error if that is the reason.
    fn end(&self, stop: Stop, judge: &mut Judge) -> Result<(), ExploreError> {
        let (ending, error) = match stop {
            Stop::End(Ending::CutOff) => (
                Ending::CutOff,
                interrupt::description().map(ExploreError::Interrupted),
            ),
            Stop::End(ending) => (ending, None),
            Stop::Abort(PathAbort::Violation { property, .. }) => {
                (Ending::Violated(property), None)
            }
            Stop::Abort(PathAbort::Unsupported(what)) => {
                (Ending::CutOff, Some(ExploreError::Unsupported(what)))
            }
            Stop::Abort(PathAbort::Error(error)) => (Ending::CutOff, Some(error)),
        };
        judge.record(entry(&self.exploration.global, Record::Ended(ending)));
        error.map_or(Ok(()), Err)
    }
}

impl Runner for Simulator<'_> {
    fn restart(&mut self, number: u32, judge: &mut Judge) -> Result<(), ExploreError> {
        // The time may have run out while a program was running.
        if interrupt::poll_now().is_err() {
            let limit = interrupt::description().unwrap_or_default();
            return Err(ExploreError::Interrupted(limit));
        }
        self.restore();
        judge.record(entry(&self.exploration.global, Record::Restored(number)));
        self.statements.retain_open(|_| false);
        let ActiveExploration { global, checks, .. } = &mut *self.exploration;
        // A replay switches this off.
        global.config.recording = true;
        // The monitor of the contract only reports a repetition, and the judge decides about it.
        global.config.excused_jobs = u32::MAX;
        global.config.exempt_events.clear();
        self.run = Run::new(global, self.producer);
        let mut started = checks.check_state(global);
        if number > 0 {
            let offset = Choice::Advance(i64::from(number) * START_OFFSET);
            started = started.and_then(|()| global.apply(offset));
        }
        started.or_else(|abort| self.end(abort.into(), judge))
    }

    fn run_episode(&mut self, plan: &Plan, judge: &mut Judge) -> Result<(), ExploreError> {
        let ActiveExploration { global, checks, .. } = &mut *self.exploration;
        let lasting = (&mut self.run, &mut self.statements);
        let Err(stop) =
            Episode::new((global, checks), lasting, judge, plan).run(self.steps_max, &self.grace);
        self.end(stop, judge)
    }

    fn forget(&mut self) {
        self.restore();
        self.exploration.global.findings.stopped_path = None;
        let tries = self.exploration.global.tries.iter_mut();
        for (trie, size) in tries.zip(&self.trie_sizes) {
            trie.truncate(*size);
        }
        self.programs().for_each(LiveProgram::forget);
    }

    fn is_alive(&self, process: usize) -> bool {
        self.exploration.global.state.processes[process].phase == Phase::Running
    }

    fn have_all_exited(&self) -> bool {
        !(0..self.exploration.global.state.processes.len()).any(|process| self.is_alive(process))
    }

    fn has_child_event(&self) -> bool {
        self.programs().any(LiveProgram::has_child_event)
    }

    fn steps(&self) -> &[Choice] {
        &self.exploration.global.state.path
    }

    fn replay(&mut self, steps: &[Choice], excused_jobs: u32) -> Result<Violation, ExploreError> {
        self.restore();
        self.exploration.global.config.excused_jobs = excused_jobs;
        let plan = victims::plan_of(&mut self.exploration.global, steps);
        let mut violation = self.exploration.counterexample(steps)?;
        violation.schedule.plans.extend(plan);
        Ok(violation)
    }
}
