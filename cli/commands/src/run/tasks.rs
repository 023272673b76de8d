//! Divides a check into tasks, which are searches that can run on any machine and in any order,
//! and joins their results into one result per case.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rowlock_explorer::{PlanLog, PlanShare};

use super::suite::{Search, SelectedCase, jobs, mode};
use super::{
    Attempt, CaseOutcome, CheckOptions, ExploreOptions, Observer, Outlines, Rejected, SearchMode,
    attempt, swarm,
};
use crate::supervise;

/// One search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Task {
    /// The position of the case among the selected ones.
    pub(crate) case: usize,
    /// The position of the task among those of its case. Each is a member of a swarm if there is
    /// one, and otherwise has a share of the alternative plans.
    pub(crate) part: usize,
    /// The number of tasks of the case.
    pub(crate) parts: usize,
}

/// The result of a task.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) outcome: CaseOutcome,
    pub(crate) rejected: Rejected,
    pub(crate) outlines: Outlines,
    /// The alternative plans that were searched, if the task had only a share of them.
    pub(crate) plans: PlanLog,
    pub(crate) elapsed: Duration,
}

/// Returns the tasks of `cases`, in order.
///
/// Each share of a case's alternative plans repeats the search with the default plans, so plans are
/// divided only if some of the `shards` would otherwise have nothing to do.
pub(crate) fn divide(
    cases: &[&SelectedCase<'_>],
    config: &CheckOptions,
    shards: usize,
) -> Vec<Task> {
    let explored = cases
        .iter()
        .enumerate()
        .filter(|(_, s)| !s.case.processes.is_empty());
    let count = explored.clone().count();
    let mut tasks = Vec::new();
    for (nth, (case, selected)) in explored.enumerate() {
        let parts = match config.swarm {
            Some(members) => usize::from(members),
            // The searches of a program share its recording, and report the total number of runs.
            None if config.random().is_some() || selected.case.has_programs() => 1,
            None => (shards / count + usize::from(nth < shards % count)).max(1),
        };
        tasks.extend((0..parts).map(|part| Task { case, part, parts }));
    }
    tasks
}

/// Runs tasks on the threads of this machine.
pub(crate) struct Runner<'a> {
    cases: &'a [&'a SelectedCase<'a>],
    config: &'a CheckOptions,
    bar: &'a dyn Observer,
    /// For each case, the first member that is known to end its swarm.
    last_members: Vec<AtomicUsize>,
    is_shard: bool,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(
        cases: &'a [&'a SelectedCase<'a>],
        config: &'a CheckOptions,
        bar: &'a dyn Observer,
    ) -> Runner<'a> {
        Runner {
            cases,
            config,
            bar,
            last_members: cases.iter().map(|_| AtomicUsize::new(usize::MAX)).collect(),
            is_shard: false,
        }
    }

    /// Keeps what a cross-check needs, because the options of the merge decide whether one follows.
    pub(crate) fn for_shard(mut self) -> Runner<'a> {
        self.is_shard = true;
        self
    }

    /// Drops the members after `member` from the swarm of `case`. Earlier ones still run, so that
    /// the reported violation does not depend on which search is faster.
    pub(crate) fn end_swarm(&self, case: usize, member: usize) {
        if let Some(last) = self.last_members.get(case) {
            last.fetch_min(member, Ordering::Relaxed);
        }
    }

    fn is_needed(&self, task: Task) -> bool {
        task.part <= self.last_members[task.case].load(Ordering::Relaxed)
    }

    /// Runs `tasks`, and returns the results in their order. It omits the tasks that were not
    /// started before an interrupt, and those that follow the end of a swarm.
    pub(crate) fn run(&self, tasks: &[Task], on_done: impl Fn() + Sync) -> Vec<(Task, Finished)> {
        let next = AtomicUsize::new(0);
        let work = || {
            let _core = self.config.explore.threads.occupy();
            let mut results = Vec::new();
            while !supervise::is_interrupted()
                && let Some(&task) = tasks.get(next.fetch_add(1, Ordering::Relaxed))
            {
                if self.is_needed(task) {
                    results.push((task, self.run_one(task)));
                }
                on_done();
            }
            results
        };
        let mut results: Vec<_> = thread::scope(|scope| {
            let count = jobs(self.cases, self.config).min(tasks.len());
            let threads: Vec<_> = (0..count).map(|_| scope.spawn(work)).collect();
            let joined = threads.into_iter().map(|thread| thread.join());
            joined
                .flat_map(|result| result.unwrap_or_else(|p| std::panic::resume_unwind(p)))
                .collect()
        });
        results.retain(|(task, _)| self.is_needed(*task));
        results.sort_by_key(|(task, _)| (task.case, task.part));
        results
    }

    fn run_one(&self, task: Task) -> Finished {
        let selected = self.cases[task.case];
        let is_swarm = self.config.swarm.is_some();
        let mut options = ExploreOptions {
            plan_share: (!is_swarm && task.parts > 1)
                .then(|| PlanShare::new(task.part, task.parts)),
            ..mode(self.config, selected)
        };
        options.may_cross_check |= self.is_shard;
        if is_swarm && let SearchMode::Random(random) = &mut options.search {
            (random.seed, random.strategy) = swarm::member(self.config, task.part);
        }
        let start = Instant::now();
        let _ctrl_c = supervise::watch_ctrl_c();
        let Attempt {
            outcome,
            rejected,
            outlines,
        } = attempt(
            selected.scenario,
            selected.case,
            selected.is_imported,
            &options,
            &mut |progress| {
                self.bar.update(&selected.named, progress, start.elapsed());
                if self.is_needed(task) {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break("an earlier search ended the swarm".to_owned())
                }
            },
        );
        if is_swarm && swarm::is_decisive(&outcome) {
            self.end_swarm(task.case, task.part);
        }
        Finished {
            outcome,
            rejected,
            outlines,
            plans: options
                .plan_share
                .as_ref()
                .map(PlanShare::log)
                .unwrap_or_default(),
            elapsed: start.elapsed(),
        }
    }
}

/// Runs the whole swarm of one case on this machine.
pub(crate) fn run_swarm(
    config: &CheckOptions,
    selected: &SelectedCase<'_>,
    bar: &dyn Observer,
) -> Search {
    let cases = [selected];
    let results = Runner::new(&cases, config, bar).run(&divide(&cases, config, 1), || {});
    let results: Vec<_> = results.into_iter().map(|(_, result)| result).collect();
    (!selected.case.processes.is_empty()).then(|| join(results, config))
}

/// Joins the results of the tasks of one case, which must be in order and have no gaps. Returns the
/// outcome of the case and the sum of the durations.
pub(crate) fn join(results: Vec<Finished>, config: &CheckOptions) -> (Attempt, Duration) {
    let elapsed = results.iter().map(|result| result.elapsed).sum();
    let failure = results
        .iter()
        .find(|result| !matches!(result.outcome, CaseOutcome::Done(..)));
    let rejected = failure.map_or(Rejected::Nothing, |result| result.rejected);
    let mut outlines = Outlines::new();
    for (group, own) in results.iter().flat_map(|result| &result.outlines) {
        outlines
            .entry(group.clone())
            .or_default()
            .extend(own.iter().cloned());
    }
    let attempt = rejected.with(join_outcomes(results, config));
    (
        Attempt {
            outlines,
            ..attempt
        },
        elapsed,
    )
}

fn join_outcomes(mut results: Vec<Finished>, config: &CheckOptions) -> CaseOutcome {
    if config.swarm.is_some() {
        let outcomes = results.into_iter().map(|result| result.outcome);
        return swarm::combine(outcomes, config);
    }
    if results.len() == 1 {
        return results.remove(0).outcome;
    }
    let mut shares = Vec::new();
    let mut failures = Vec::new();
    for result in results {
        match result.outcome {
            CaseOutcome::Done(exploration, _) => shares.push((exploration, result.plans)),
            failure => failures.push(failure),
        }
    }
    if let Some(failure) = failures.into_iter().next() {
        // A violation is valid whatever went wrong with the plans of another share.
        shares.retain(|(found, _)| found.verdict.violation().is_some());
        if shares.is_empty() {
            return failure;
        }
    }
    let exploration = PlanShare::combine(&shares);
    let notes = exploration.notes.clone();
    CaseOutcome::Done(exploration, notes)
}
