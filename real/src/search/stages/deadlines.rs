//! Finds out by experiment whether programs on SQLite compare a stored time with the clock.
//!
//! A search with a delay has several times as many runs as one without, so it should be made only if
//! something can expire. The SQL does not show that: times are plain numbers or strings in SQLite,
//! a program may compare them itself, and Rowlock sees the statements of only some languages.
//!
//! Each experiment pauses a process after one of its commits, and lets the others run. It makes that
//! run twice, once with a delay during the pause. If a lease expires, another process takes over and
//! so makes other steps. A program that only stores a time such as `created_at` makes the same steps.
//! A deadline that changes only a written value, such as a status, shows in the final rows.

use std::collections::BTreeSet;
use std::time::Duration;

use rowlock_model::Value;

use crate::halt::{Discarded, Halt};
use crate::search::options::SearchOptions;
use crate::search::run::{
    Footprint, Move, Order, Path, Prefix, Processes, RunPlan, RunRecord, Runner, possible_work,
    retry,
};

/// The experiments also try a delay that is this many times `Bounds::max_delay_ms`, to notice a lease
/// that is too long for the search. By default that is just over a day. A login that lasts for weeks
/// is thus not taken for a lease.
const LONG_DELAY_FACTOR: u64 = 25;

/// The multiples of `Bounds::max_delay_ms` that are tried for a lease which only the long delay outlasts.
/// The search gets the first that suffices, so that as little else as possible expires.
const LEASE_FACTORS: [u64; 3] = [3, 7, 13];

/// Whether the passing of time changes what the programs of a case do, as when a lease expires. If several
/// variants apply, the last one decides about the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Expiry {
    /// The programs did the same with and without a delay.
    NotSeen,
    /// Only a delay that is longer than `Bounds::max_delay_ms` changes their steps.
    BeyondMaxDelay,
    /// A delay of `Bounds::max_delay_ms` changes their steps or the values that they write.
    WithinMaxDelay,
    /// That bound is only a default, and one process writes a later deadline that another one notices,
    /// or a later deadline changes the values that are written.
    LongLease {
        /// The length of a delay that outlasts this lease.
        delay_ms: u64,
    },
}

impl Expiry {
    /// Returns the longest delay with which the experiments look for a deadline.
    pub fn longest_trial_ms(max_delay_ms: u64) -> u64 {
        max_delay_ms.saturating_mul(LONG_DELAY_FACTOR)
    }
}

/// Runs the experiments. The `runner` must stop each program before it first reads the clock.
pub(crate) fn find_expiry(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
) -> Result<Expiry, Halt> {
    let processes = &options.case.processes;
    let max_delay_ms = options.case.bounds.max_delay_ms;
    let long_delay_ms = Expiry::longest_trial_ms(max_delay_ms);
    let mut expiry = Expiry::NotSeen;
    // Without a prefix, the processes would alternate. Any first move makes them run one by one.
    let mut starts = vec![vec![(0, Move::Proceed(0, 0))]];
    let mut groups = BTreeSet::from([&processes[0].group]);
    while let Some(start) = starts.pop() {
        let serial = run(runner, options, &start)?;
        let mut affected = BTreeSet::new();
        let first_moves = possible_work(&serial.path.start).into_iter();
        let of_new_groups = first_moves.filter(|(at, _)| groups.insert(&processes[*at].group));
        starts.extend(of_new_groups.map(|first| vec![first]));
        for (length, order) in pauses(&serial.path) {
            let is_serial = serial.path.order().starts_with(&order);
            let paused = (!is_serial)
                .then(|| run(runner, options, &order))
                .transpose()?;
            let usual = paused.as_ref().unwrap_or(&serial);
            let after = |runner: &mut dyn Runner, ms| delayed(runner, options, usual, length, ms);
            let long = after(runner, long_delay_ms)?;
            if are_alike(usual, &long) && usual.final_values == long.final_values {
                continue;
            }
            let short = after(runner, max_delay_ms)?;
            let switches = |again: &RunRecord| {
                has_switched_value([usual, &long, &short, again].map(|it| &*it.final_values))
            };
            if !are_alike(usual, &short)
                || (switches(usual) && switches(&run(runner, options, &usual.path.order())?))
            {
                if !options.case.has_default_max_delay {
                    return Ok(Expiry::WithinMaxDelay);
                }
                expiry = expiry.max(Expiry::WithinMaxDelay);
            }
            if are_alike(&short, &long) {
                let found = Expiry::LongLease {
                    delay_ms: long_delay_ms,
                };
                if options.case.has_default_max_delay
                    && expiry < found
                    && short.final_values != long.final_values
                {
                    // A deadline between the two delays may have changed only a value.
                    let longer = after(runner, long_delay_ms.saturating_mul(2))?;
                    let switches = |again: &RunRecord| {
                        has_switched_value(
                            [&short, &longer, &long, again].map(|it| &*it.final_values),
                        )
                    };
                    if switches(&short) && switches(&after(runner, max_delay_ms)?) {
                        expiry = found;
                    }
                }
                continue;
            }
            expiry = expiry.max(Expiry::BeyondMaxDelay);
            // A process that has noticed a deadline at an earlier point does not owe it to this commit.
            let writer = order[..length].last().map(|(process, _)| *process);
            let mut has_rival = false;
            for at in 0..processes.len() {
                if work(&short, |it| it == at) != work(&long, |it| it == at) {
                    has_rival |= affected.insert(at) && writer.is_some_and(|writer| writer != at);
                }
            }
            if has_rival && options.case.has_default_max_delay {
                let mut delay_ms = long_delay_ms;
                for shorter_ms in LEASE_FACTORS.map(|factor| factor * max_delay_ms) {
                    if are_alike(&after(runner, shorter_ms)?, &long) {
                        delay_ms = shorter_ms;
                        break;
                    }
                }
                expiry = expiry.max(Expiry::LongLease { delay_ms });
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

/// Repeats the run `usual` with a delay of `delay_ms` after `length` steps.
fn delayed(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
    usual: &RunRecord,
    length: usize,
    delay_ms: u64,
) -> Result<RunRecord, Halt> {
    // A run can only be delayed by the maximum of its case.
    let case = &mut options.case.clone();
    case.bounds.max_delay_ms = delay_ms;
    let mut order = usual.path.order();
    order.insert(length, (0, Move::Delay(Duration::from_millis(delay_ms))));
    run(runner, &SearchOptions { case, ..*options }, &order)
}

/// Returns the steps of a run that belong to the processes which `is_selected` accepts, without faults
/// and without the values that they write.
fn work(
    record: &RunRecord,
    is_selected: impl Fn(usize) -> bool,
) -> Vec<((usize, Move), u64, &Footprint)> {
    let steps = record.path.steps.iter();
    let work = steps.filter(|step| is_selected(step.choice.0) && !step.choice.1.is_fault());
    Vec::from_iter(work.map(|step| (step.choice, step.signature, &step.footprint)))
}

/// Returns whether the programs have behaved alike in two runs, apart from the values that they write.
fn are_alike(a: &RunRecord, b: &RunRecord) -> bool {
    work(a, |_| true) == work(b, |_| true)
        && a.answers == b.answers
        && a.breaches.len() == b.breaches.len()
}

/// Returns whether the `short` delay has changed a final value in the way in which the `long` one has.
/// Such a value shows that a deadline has passed, whereas a timestamp differs after the two delays.
///
/// The runs without a delay, `usual` and `again`, precede and follow the others, and must agree. A
/// timestamp from before the delay can otherwise differ merely because a real second has passed.
fn has_switched_value([usual, long, short, again]: [&[Value]; 4]) -> bool {
    let has_switched = |(at, value): (usize, &Value)| {
        again.get(at) == Some(value) && short[at] != *value && long.get(at) == short.get(at)
    };
    usual.len() != short.len() || usual.iter().enumerate().any(has_switched)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn switches(values: [i64; 4]) -> bool {
        let rows = values.map(|value| [Value::Int(value)]);
        has_switched_value(rows.each_ref().map(|row| row.as_slice()))
    }

    #[test]
    fn a_timestamp_shows_no_deadline_but_a_flag_does() {
        assert!(!switches([100, 90_100, 3_700, 100]));
        assert!(!switches([100, 101, 101, 101]));
        assert!(switches([0, 1, 1, 0]));
    }
}
