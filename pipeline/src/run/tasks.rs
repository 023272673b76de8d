//! Divides a check into tasks, which are searches that can run on any machine and in any order,
//! and joins their results into one result per case.

use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rowlock_explorer::{PlanLog, PlanShare};

use super::slow_services::search_with_control;
use super::suite::{SelectedCase, jobs, mode};
use super::{
    Attempt, CaseOutcome, CheckOptions, ExploreOptions, Observer, Outlines, Rejected, attempt,
};
use crate::saved_order::Conditions;
use crate::supervise;

/// One search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Task {
    /// The position of the case among the selected ones.
    pub(crate) case: usize,
    /// The position of the task among those of its case. Each of these tasks searches a share of
    /// the case's alternative query plans.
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
    pub(crate) conditions: Conditions,
    /// The steps of the budget that the task has used.
    pub(crate) steps: u64,
    /// The alternative plans that were searched, if the task had only a share of them.
    pub(crate) plans: PlanLog,
    pub(crate) elapsed: Duration,
}

/// Returns the tasks of `cases`, in order.
///
/// A case can be split into several tasks, each with a share of its alternative query plans. Every
/// such task repeats the search with the default plans, so cases are split only if some of the
/// `shards` would otherwise have nothing to do.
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
        // A case with programs is not split. Its searches share one recording of the programs, and
        // report the total number of program runs.
        let parts = if config.random().is_some() || selected.case.has_programs() {
            1
        } else {
            (shards / count + usize::from(nth < shards % count)).max(1)
        };
        tasks.extend((0..parts).map(|part| Task { case, part, parts }));
    }
    tasks
}

/// Runs `tasks` on the threads of this machine, and returns the results in their order. It omits the
/// tasks that were not started before an interrupt.
pub(crate) fn run(
    tasks: &[Task],
    cases: &[&SelectedCase<'_>],
    config: &CheckOptions,
    bar: &dyn Observer,
) -> Vec<(Task, Finished)> {
    let next = AtomicUsize::new(0);
    let work = || {
        let _core = config.explore.threads.occupy();
        let mut results = Vec::new();
        while !supervise::is_interrupted()
            && let Some(&task) = tasks.get(next.fetch_add(1, Ordering::Relaxed))
        {
            results.push((task, run_one(task, cases[task.case], config, bar)));
            bar.advance();
        }
        results
    };
    let mut results: Vec<_> = thread::scope(|scope| {
        let count = jobs(cases, config).min(tasks.len());
        let threads: Vec<_> = (0..count).map(|_| scope.spawn(work)).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined
            .flat_map(|result| result.unwrap_or_else(|p| std::panic::resume_unwind(p)))
            .collect()
    });
    results.sort_by_key(|(task, _)| (task.case, task.part));
    results
}

fn run_one(
    task: Task,
    selected: &SelectedCase<'_>,
    config: &CheckOptions,
    bar: &dyn Observer,
) -> Finished {
    let options = ExploreOptions {
        plan_share: (task.parts > 1).then(|| PlanShare::new(task.part, task.parts)),
        // Whether a cross-check follows depends on the options of `rowlock merge`, which are not
        // known here. So always collect the data that it would need.
        may_cross_check: true,
        limits: config.remaining_limits(),
        ..mode(config, selected)
    };
    let start = Instant::now();
    let _ctrl_c = supervise::watch_ctrl_c();
    let search = || {
        Ok::<_, Infallible>(attempt(
            selected.scenario,
            selected.case,
            selected.is_imported,
            &options,
            None,
            &(),
            &mut |progress| {
                bar.update(&selected.named, progress, start.elapsed());
                ControlFlow::Continue(())
            },
        ))
    };
    let Ok(Attempt {
        outcome,
        rejected,
        outlines,
        conditions,
        steps,
    }) = search_with_control(selected.case, search);
    Finished {
        outcome,
        rejected,
        outlines,
        steps,
        conditions,
        plans: options
            .plan_share
            .as_ref()
            .map(PlanShare::log)
            .unwrap_or_default(),
        elapsed: start.elapsed(),
    }
}

/// Joins the results of the tasks of one case, which must be in order and have no gaps. Returns the
/// outcome of the case and the sum of the durations.
pub(crate) fn join(results: Vec<Finished>) -> (Attempt, Duration) {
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
    let steps = results.iter().map(|result| result.steps).sum();
    // A case with programs has only one task.
    let conditions = results
        .iter()
        .flat_map(|result| result.conditions.clone())
        .collect();
    let attempt = rejected.with(join_outcomes(results));
    (
        Attempt {
            outlines,
            steps,
            conditions,
            ..attempt
        },
        elapsed,
    )
}

fn join_outcomes(mut results: Vec<Finished>) -> CaseOutcome {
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
        // A violation that one task found is still valid if another task of the case failed.
        shares.retain(|(found, _)| found.verdict.violation().is_some());
        if shares.is_empty() {
            return failure;
        }
    }
    let exploration = PlanShare::combine(&shares);
    let notes = exploration.notes.clone();
    CaseOutcome::Done(exploration, notes)
}
