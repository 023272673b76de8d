//! Decides whether a violation on SQLite needs a [stall](Stall), and so a delay.
//!
//! The search lets a program sleep while another could run, because most races do not depend on the
//! lengths of sleeps. But the time that passes meanwhile can also end a lease of the stalled process. A
//! violation therefore needs no delay only if it passes two controls:
//!
//! 1. The run is repeated in the same order, with a time of day at which the stalled process has started late
//!    instead of standing still. If it takes another course, a stored deadline has passed during the stall.
//! 2. A rival can also count its polls or read its monotonic clock. The violation must therefore occur in a
//!    [punctual](Prefix::Punctual) order. Only a few of those are tried, so a failure proves nothing.

use std::collections::BTreeSet;

use rowlock_model::Property;
use rowlock_model::leftover::LeftoverKind;
use rowlock_model::scope::duration_text;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Test;

use super::deadlines::are_alike;
use super::serial::SerialRuns;
use crate::halt::{Discarded, Halt};
use crate::search::options::SearchOptions;
use crate::search::run::{
    Completion, Moment, Order, Prefix, Processes, RunPlan, RunRecord, Runner, Stall, Timeline,
    Timing, optional, retry,
};

/// The most punctual orders that are tried for one violation.
const PUNCTUAL_RUNS_MAX: usize = 6;

/// Makes the runs of a search, and withdraws the violations that need a delay which is not allowed.
#[derive(Default)]
pub(super) struct StallFilter {
    /// The orders that lead to such a violation. No run that begins with one of them is checked.
    excluded: Vec<Order>,
    /// Whether a violation that needs a delay has been reported, so that further ones are withdrawn.
    pub(super) has_reported: bool,
}

impl StallFilter {
    /// Makes a run. If its violations need a stall, they are removed or [marked](RunRecord::needed_stall).
    pub(super) fn run(
        &mut self,
        runner: &mut dyn Runner,
        serial: &SerialRuns,
        options: &SearchOptions<'_>,
        prefix: Prefix<'_>,
    ) -> Result<RunRecord, Halt> {
        let case = options.case;
        let moves = prefix.moves();
        let mut trials = Trials {
            runner,
            serial,
            options,
        };
        if self.excluded.iter().any(|order| moves.starts_with(order)) {
            return trials.run(Prefix::Unchecked(moves)).map(without_verdict);
        }
        let mut run = trials.run(prefix)?;
        if run.moments.is_empty()
            || run.timing() == Timing::Delayed
            || (run.breaches.is_empty() && !trials.is_rejected(&run))
        {
            return Ok(run);
        }
        let proven = trials.stall_past_deadline(&run)?;
        run.needed_stall = match proven {
            Some(stall) => Some(stall),
            None => trials.unavoided_stall(&run)?,
        };
        let Some(stall) = run.needed_stall else {
            return Ok(run);
        };
        let allows_delays = case.bounds.delays != Some(0);
        let mut breaches = run.breaches.iter();
        let is_repetition = breaches.any(|breach| allows_faults(case, &breach.property));
        if allows_delays && !is_repetition && !self.has_reported {
            return Ok(run);
        }
        if run.is_cut {
            // The search chooses its further orders from complete runs.
            self.excluded.push(run.path.order());
            run = trials.run(Prefix::Unchecked(moves))?;
        }
        if !allows_delays && proven.is_none() {
            let reason = format!(
                "a violation was found only with a delay, in which {}, and it may also be possible \
                 without one; add `delay` to --faults to see it",
                stall_text(case, stall)
            );
            run.activity.add_gap(LeftoverKind::Uncontrolled, &reason);
        }
        run.has_repetition |= is_repetition;
        Ok(without_verdict(run))
    }
}

/// Makes a run of the search and its controls.
struct Trials<'a> {
    runner: &'a mut dyn Runner,
    serial: &'a SerialRuns,
    options: &'a SearchOptions<'a>,
}

impl Trials<'_> {
    fn run(&mut self, prefix: Prefix<'_>) -> Result<RunRecord, Halt> {
        let plan = RunPlan {
            options: self.options,
            oracle: self.serial.oracle.as_ref(),
            prefix,
            processes: Processes::Usual,
            is_traced: false,
        };
        retry(&mut *self.runner, Discarded::Run, |runner| {
            runner.run(&plan)
        })
    }

    /// Returns whether no serial run explains the outcome of `run`.
    fn is_rejected(&self, run: &RunRecord) -> bool {
        run.outcome.as_ref().is_some_and(|(outcome, accesses)| {
            let case = self.options.case;
            let judgment = self.serial.judge(case, outcome, accesses, run.timing());
            judgment.is_some()
        })
    }

    /// Makes the first control, and returns the stall without which `run` takes another course.
    fn stall_past_deadline(&mut self, run: &RunRecord) -> Result<Option<Stall>, Halt> {
        let order = run.path.order();
        for stall in &run.stalls {
            let control = self.run(Prefix::WithoutStall(&order, *stall))?;
            if !are_alike(run, &control)
                || run.changed_rows != control.changed_rows
                || self.is_rejected(run) != self.is_rejected(&control)
            {
                return Ok(Some(*stall));
            }
        }
        Ok(None)
    }

    /// Makes the second control, and returns a stall of `run` unless a punctual order has its violations.
    fn unavoided_stall(&mut self, run: &RunRecord) -> Result<Option<Stall>, Halt> {
        let order = run.path.order();
        let mut candidates = Vec::new();
        for starts in BTreeSet::from_iter(run.moments.iter().map(Moment::aligning_starts)) {
            match Timeline::new(&starts).longest_stall(&order, &run.moments) {
                Some(stall) => candidates.push((stall, starts)),
                None => return Ok(None),
            }
        }
        for (_, starts) in candidates.iter().take(PUNCTUAL_RUNS_MAX) {
            let control = optional(self.run(Prefix::Punctual(&order, starts)))?;
            if control.is_some_and(|control| self.has_violations_of(&control, run)) {
                return Ok(None);
            }
        }
        let stalls = candidates.into_iter().map(|(stall, _)| stall);
        Ok(stalls.min_by_key(|stall| stall.length))
    }

    fn has_violations_of(&self, control: &RunRecord, run: &RunRecord) -> bool {
        let recurs =
            |property: &Property| control.breaches.iter().any(|it| it.property == *property);
        run.breaches.iter().all(|breach| recurs(&breach.property))
            && (!self.is_rejected(run) || self.is_rejected(control))
    }
}

/// Removes everything from a run that counts for or against the programs.
fn without_verdict(run: RunRecord) -> RunRecord {
    RunRecord {
        breaches: Vec::new(),
        outcome: None,
        needed_stall: None,
        completion: Completion::Later,
        ..run
    }
}

/// Returns whether a property allows a job to be repeated after a fault.
fn allows_faults(case: &Case, property: &Property) -> bool {
    case.properties.iter().any(|stated| {
        property.is_stated_as(&stated.name)
            && matches!(&stated.test, Test::Event(test) if test.excuses_faults)
    })
}

/// Returns the clause that follows the description of a violation which needs this stall.
pub(super) fn describe(case: &Case, stall: Stall) -> String {
    format!("; this needs a delay, in which {}", stall_text(case, stall))
}

fn stall_text(case: &Case, stall: Stall) -> String {
    format!(
        "{} stands still for {} while another process sleeps",
        case.processes[stall.process].label,
        duration_text((stall.length.as_secs_f64() * 100.0).round() as u64 * 10)
    )
}
