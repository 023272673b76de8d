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
    let mut expiry = Expiry::NotSeen;
    // Without a prefix, the processes would alternate. Any first move makes them run one by one.
    let mut starts = vec![vec![(0, Move::Proceed(0, 0))]];
    let mut groups = BTreeSet::from([&processes[0].group]);
    while let Some(start) = starts.pop() {
        let serial = run(runner, options, Prefix::Exact(&start))?;
        let mut affected = BTreeSet::new();
        let first_moves = possible_work(&serial.path.start).into_iter();
        let of_new_groups = first_moves.filter(|(at, _)| groups.insert(&processes[*at].group));
        starts.extend(of_new_groups.map(|first| vec![first]));
        for (length, order) in pauses(&serial.path) {
            let is_serial = serial.path.order().starts_with(&order);
            let paused = (!is_serial)
                .then(|| run(runner, options, Prefix::Exact(&order)))
                .transpose()?;
            let mut pause = Pause {
                runner,
                options,
                usual: paused.as_ref().unwrap_or(&serial),
                length,
            };
            expiry = pause.examine(expiry, &mut affected)?;
            if expiry == Expiry::WithinMaxDelay && !options.case.has_default_max_delay {
                return Ok(expiry);
            }
        }
    }
    Ok(expiry)
}

/// A point of a run at which delays are tried.
struct Pause<'a> {
    runner: &'a mut dyn Runner,
    options: &'a SearchOptions<'a>,
    /// The run without a delay.
    usual: &'a RunRecord,
    /// The number of its steps that precede the delay.
    length: usize,
}

impl Pause<'_> {
    /// Returns the greater of `known` and the expiry that the delays at this point show. `affected` has the
    /// processes that have noticed a distant deadline at an earlier point of the run.
    fn examine(&mut self, known: Expiry, affected: &mut BTreeSet<usize>) -> Result<Expiry, Halt> {
        let usual = self.usual;
        let case = self.options.case;
        let short_ms = case.bounds.max_delay_ms;
        let long_ms = Expiry::longest_trial_ms(short_ms);
        let mut expiry = known;
        if known < Expiry::WithinMaxDelay && self.expires_in_stall()? {
            expiry = Expiry::WithinMaxDelay;
        }
        let long = self.delayed(long_ms)?;
        if are_alike(usual, &long) && usual.final_values == long.final_values {
            return Ok(expiry);
        }
        let short = self.delayed(short_ms)?;
        if !are_alike(usual, &short) || self.switches_value(0, [usual, &short, &long])? {
            expiry = expiry.max(Expiry::WithinMaxDelay);
        }
        let longest = Expiry::LongLease { delay_ms: long_ms };
        if !are_alike(&short, &long) {
            expiry = expiry.max(Expiry::BeyondMaxDelay);
            if self.has_new_rival(&short, &long, affected) && case.has_default_max_delay {
                let delay_ms = self.shortest_delay_like(&long)?.unwrap_or(long_ms);
                expiry = expiry.max(Expiry::LongLease { delay_ms });
            }
        } else if case.has_default_max_delay
            && expiry < longest
            && short.final_values != long.final_values
        {
            let longer = self.delayed(long_ms.saturating_mul(2))?;
            if self.switches_value(short_ms, [&short, &long, &longer])? {
                expiry = longest;
            }
        }
        Ok(expiry)
    }

    /// Returns whether something expires even in the usual run, because the others sleep during the pause.
    /// A delay then changes nothing more.
    fn expires_in_stall(&mut self) -> Result<bool, Halt> {
        let order = self.usual.path.order();
        for stall in &self.usual.stalls {
            let control = run(
                self.runner,
                self.options,
                Prefix::WithoutStall(&order, *stall),
            )?;
            if !are_alike(self.usual, &control) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a deadline between the delays of the first two `runs` has [switched a
    /// value](has_switched_value). The first run has a delay of `first_ms`, and the third has the longest.
    fn switches_value(&mut self, first_ms: u64, runs: [&RunRecord; 3]) -> Result<bool, Halt> {
        let [before, after, later] = runs.map(|run| &*run.final_values);
        // The first run is repeated only if that can decide.
        Ok(has_switched_value([before, later, after, before])
            && has_switched_value([before, later, after, &self.delayed(first_ms)?.final_values]))
    }

    /// Returns whether a process other than the one that has just committed makes other steps after the
    /// `long` delay than after the `short` one. A process in `affected` does not owe that to this commit.
    fn has_new_rival(
        &self,
        short: &RunRecord,
        long: &RunRecord,
        affected: &mut BTreeSet<usize>,
    ) -> bool {
        let earlier = self.usual.path.steps.iter().take(self.length);
        let writer = earlier.map(|step| step.choice.0).next_back();
        let mut has_rival = false;
        for at in 0..self.options.case.processes.len() {
            if work(short, |it| it == at) != work(long, |it| it == at) {
                has_rival |= affected.insert(at) && writer.is_some_and(|writer| writer != at);
            }
        }
        has_rival
    }

    /// Returns the first delay of the [`LEASE_FACTORS`] after which the programs behave as in the run `long`.
    fn shortest_delay_like(&mut self, long: &RunRecord) -> Result<Option<u64>, Halt> {
        let max_delay_ms = self.options.case.bounds.max_delay_ms;
        for delay_ms in LEASE_FACTORS.map(|factor| factor * max_delay_ms) {
            if are_alike(&self.delayed(delay_ms)?, long) {
                return Ok(Some(delay_ms));
            }
        }
        Ok(None)
    }

    /// Repeats the usual run with a delay of `delay_ms`, or without one if that is 0.
    fn delayed(&mut self, delay_ms: u64) -> Result<RunRecord, Halt> {
        let mut order = self.usual.path.order();
        // A run can only be delayed by the maximum of its case.
        let case = &mut self.options.case.clone();
        if delay_ms > 0 {
            case.bounds.max_delay_ms = delay_ms;
            let delay = Move::Delay(Duration::from_millis(delay_ms));
            order.insert(self.length.min(order.len()), (0, delay));
        }
        run(
            self.runner,
            &SearchOptions {
                case,
                ..*self.options
            },
            Prefix::Exact(&order),
        )
    }
}

fn run(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
    prefix: Prefix<'_>,
) -> Result<RunRecord, Halt> {
    let plan = RunPlan {
        options,
        oracle: None,
        prefix,
        processes: Processes::Unrecorded,
        is_traced: false,
    };
    retry(runner, Discarded::Run, |runner| runner.run(&plan))
}

/// Returns the points of a run at which to try a delay: its start, since the setup may have stored a
/// deadline, and the end of each step that commits or may have taken a lock file. Each point is the number
/// of steps before it. It comes with an order that has those steps, and then switches to another process
/// if there is one.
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
        if (step.footprint.may_commit() || step.footprint.is_global) && !work.is_empty() {
            let other = work.into_iter().find(|(at, _)| *at != step.choice.0);
            pauses.push((order.len(), order.iter().copied().chain(other).collect()));
        }
    }
    pauses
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
pub(super) fn are_alike(a: &RunRecord, b: &RunRecord) -> bool {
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
