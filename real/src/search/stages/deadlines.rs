//! Finds out by experiment whether programs on SQLite compare a stored time with the clock.
//!
//! A search with a delay has several times as many runs as one without, so it should be made only if
//! something can expire. The SQL does not show that: times are plain numbers or strings in SQLite,
//! a program may compare them itself, and Rowlock sees the statements of only some languages.
//!
//! Each experiment pauses a process after one of its commits, and lets the others run. It makes that
//! run twice, once with a delay during the pause. If a lease expires, another process takes over and
//! so makes other steps. A program that only stores a time such as `created_at` makes the same steps.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::halt::{Discarded, Halt};
use crate::search::options::SearchOptions;
use crate::search::run::{
    Move, Order, Path, Prefix, Processes, RunPlan, RunRecord, Runner, possible_work, retry,
};

/// The experiments also try a delay that is this many times `Bounds::max_delay_ms`, to notice a lease
/// that is too long for the search. By default that is just over a day. A login that lasts for weeks
/// is thus not taken for a lease.
const LONG_DELAY_FACTOR: u64 = 25;

/// Whether the passing of time changes what the programs of a case do, as when a lease expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The programs made the same steps with and without a delay.
    NotSeen,
    /// A delay of `Bounds::max_delay_ms` changes their steps.
    WithinMaxDelay,
    /// Only a longer delay changes their steps.
    BeyondMaxDelay,
}

/// Runs the experiments. The `runner` must stop each program before it first reads the clock.
pub(crate) fn find_expiry(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
) -> Result<Expiry, Halt> {
    let processes = &options.case.processes;
    let max_delay_ms = options.case.bounds.max_delay_ms;
    let long_delay_ms = max_delay_ms.saturating_mul(LONG_DELAY_FACTOR);
    let mut expiry = Expiry::NotSeen;
    // Without a prefix, the processes would alternate. Any first move makes them run one by one.
    let mut starts = vec![vec![(0, Move::Proceed(0, 0))]];
    let mut groups = BTreeSet::from([&processes[0].group]);
    while let Some(start) = starts.pop() {
        let serial = run(runner, options, &start)?;
        let first_moves = possible_work(&serial.path.start).into_iter();
        let of_new_groups = first_moves.filter(|(at, _)| groups.insert(&processes[*at].group));
        starts.extend(of_new_groups.map(|first| vec![first]));
        for (length, order) in pauses(&serial.path) {
            let is_serial = serial.path.order().starts_with(&order);
            let paused = (!is_serial)
                .then(|| run(runner, options, &order))
                .transpose()?;
            let usual = paused.as_ref().unwrap_or(&serial);
            if is_changed_by_delay(runner, options, usual, length, long_delay_ms)? {
                if is_changed_by_delay(runner, options, usual, length, max_delay_ms)? {
                    return Ok(Expiry::WithinMaxDelay);
                }
                expiry = Expiry::BeyondMaxDelay;
            }
        }
    }
    Ok(expiry)
}

fn run(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
    order: &[(usize, Move)],
) -> Result<RunRecord, Halt> {
    let plan = RunPlan {
        options,
        oracle: None,
        prefix: Prefix::Exact(order),
        processes: Processes::Unrecorded,
        is_traced: false,
    };
    retry(runner, Discarded::Run, |runner| runner.run(&plan))
}

/// Returns the points of a run at which to try a delay: its start, since the setup may have stored a
/// deadline, and the end of each step that commits. Each point is the number of steps before it. It
/// comes with an order that has those steps, and then switches to another process if there is one.
fn pauses(path: &Path) -> Vec<(usize, Order)> {
    let mut pauses = vec![(0, Order::new())];
    let mut enabled = path.start.clone();
    let mut order = Order::new();
    for step in &path.steps {
        order.push(step.choice);
        for (process, moves) in &step.enabled {
            enabled[*process] = moves.clone();
        }
        let work = possible_work(&enabled);
        if step.footprint.may_commit() && !work.is_empty() {
            let other = work.into_iter().find(|(at, _)| *at != step.choice.0);
            pauses.push((order.len(), order.iter().copied().chain(other).collect()));
        }
    }
    pauses
}

/// Repeats the run `usual` with a delay of `delay_ms` after `length` steps, and returns whether the
/// programs behave differently. The values that they write are not compared.
fn is_changed_by_delay(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
    usual: &RunRecord,
    length: usize,
    delay_ms: u64,
) -> Result<bool, Halt> {
    // A run can only be delayed by the maximum of its case.
    let case = &mut options.case.clone();
    case.bounds.max_delay_ms = delay_ms;
    let mut order = usual.path.order();
    order.insert(length, (0, Move::Delay(Duration::from_millis(delay_ms))));
    let delayed = run(runner, &SearchOptions { case, ..*options }, &order)?;
    let behavior = |record: &RunRecord| {
        let steps = record.path.steps.iter();
        let work = steps.filter(|step| !step.choice.1.is_fault());
        let steps = work.map(|step| (step.choice, step.signature, step.footprint.clone()));
        (
            Vec::from_iter(steps),
            record.answers.clone(),
            record.breaches.len(),
        )
    };
    Ok(behavior(&delayed) != behavior(usual))
}
