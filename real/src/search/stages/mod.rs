//! The five stages of a search, which make all its decisions. They see runs only as the records
//! that a [`Runner`] returns, so their tests need no server.
//!
//! | Stage | Function | Result |
//! | --- | --- | --- |
//! | 1 | [`run_serial_orders`] | The correct outcomes: those of the processes run one after another |
//! | 2 | [`search::Search::next_counterexamples`] | An order with any other outcome, or one that violates a property |
//! | 3 | [`reproduce()`] | The same violation in a second run, with call stacks and a cause |
//! | 4 | [`locate()`] | One order for each separate race, which stage 3 then reproduces |
//! | 5 | [`try_fix`] | The verdict with a candidate fix applied |
//!
//! [`find_violations`] calls the first four. Its caller then derives candidate fixes from each
//! cause, and tries them. After a pass on SQLite, [`find_expiry`] decides whether the search must be
//! repeated with a delay. An order can also amount to a delay, which [`stalls`] finds out.
//!
//! To derive a cause, stage 3 calls `SearchOptions::explain`. The pipeline sets that to
//! `rowlock_explorer::explain_observed`, so both backends explain a race with the same code.
//!
//! Before a search passes, `variation` checks that repeated serial runs agree. If a program chooses
//! its row at random, for example, one run of each order proves nothing, and the verdict is
//! `incomplete`.

mod copies;
mod counterexample;
mod deadlines;
mod faults;
mod findings;
mod fix;
mod locate;
mod pauses;
mod reproduce;
mod results;
mod search;
mod serial;
mod stalls;
#[cfg(test)]
mod tests;
mod unfolding;
mod variation;

use std::ops::ControlFlow;
use std::panic::{self, AssertUnwindSafe};

use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::verdict::{Verdict, Violation};

use self::counterexample::Counterexample;
pub(crate) use self::counterexample::{breach_of, is_judged};
pub use self::deadlines::Expiry;
pub(super) use self::deadlines::find_expiry;
pub use self::faults::FaultCoverage;
pub(super) use self::findings::Findings;
pub(super) use self::fix::try_fix;
use self::locate::locate;
use self::reproduce::{is_artifact, reproduce};
pub(super) use self::results::StageResults;
pub(crate) use self::serial::{SerialRuns, find_serial_failures, run_serial_orders};
use super::options::Orders;
use super::run::{Prefix, Processes, Runner, optional};
use crate::halt::{Halt, ProxyError};

/// Searches a case. The findings after which the search has continued are stored in `results`. The
/// returned verdict does not include them: it is the violation that has ended the search, or else
/// the verdict on all other runs.
///
/// A panic is passed on only if nothing has been found. Otherwise it ends the search, and a note
/// reports it.
pub(super) fn find_violations(
    runner: &mut dyn Runner,
    results: &mut StageResults<'_>,
) -> Result<Verdict, Halt> {
    let stages = AssertUnwindSafe(|| run_stages(runner, results));
    panic::catch_unwind(stages).unwrap_or_else(|payload| {
        let verdict = results.verdict_after_panic(payload.as_ref());
        Ok(verdict.unwrap_or_else(|| panic::resume_unwind(payload)))
    })
}

fn run_stages(runner: &mut dyn Runner, results: &mut StageResults<'_>) -> Result<Verdict, Halt> {
    let options = results.options;
    let result = results.run_serial_then(runner, |runner, results| {
        // The perturbed run is an extra serial run that shows which values are generated. A scan
        // postpones it until a concurrent run differs from the serial ones, which in most races
        // never happens.
        if options.test.is_none() {
            results.serial.perturb(runner, options.case)?;
        }
        while let Some(mut found) = results
            .search
            .next_without_assumptions(runner, &mut results.serial)?
        {
            let mut last = found.pop_if(|last| options.stops_at(last.finding()));
            let has_new = add_findings(runner, results, found)?;
            if has_new && last.is_none() {
                last = locate_findings(runner, results, None)?;
            }
            if let Some(last) = last {
                let search = &mut results.search;
                let needs_stall = last.needed_delay.is_some();
                // A stall belongs to the row of delays, so the current row still needs its result.
                let continues = if needs_stall {
                    options.orders == Orders::All
                } else {
                    options.case.has_contract() && search.parts.abandon_row(&last.order)
                };
                search.stall_filter.has_reported |= needs_stall;
                // Only one violation is shown, and one without a fault matters most.
                let has_fault =
                    needs_stall || last.order.iter().any(|(_, chosen)| chosen.is_fault());
                let violation = match results.failed_row.take().filter(|_| has_fault) {
                    Some(earlier) => earlier,
                    None => explain_last(runner, results, last)?,
                };
                if !continues {
                    return Ok(violation.into());
                }
                results.failed_row = Some(violation);
            }
        }
        // If the application servers keep running, check once more that they have kept no state.
        // Each gets the request that the other has had so far. Otherwise the state that only the
        // second request leaves in memory might never affect a run.
        results.serial.run_control(runner, Processes::Exchanged)?;
        results.serial.check_known_turns(runner)?;
        Ok(results.search.verdict())
    });
    // The violation stands however the search of the other rows has ended.
    results
        .failed_row
        .take()
        .map_or(result, |violation| Ok(violation.into()))
}

/// Runs the processes in `order`, in place of the search of stage 2, and explains the violation of
/// that run. Without a violation, the verdict is `incomplete`. The events of the run are left in
/// [`Search::last_events`](search::Search::last_events).
pub(super) fn follow_order(
    runner: &mut dyn Runner,
    results: &mut StageResults<'_>,
    order: Prefix<'_>,
) -> Result<Verdict, Halt> {
    results.run_serial_then(runner, |runner, results| {
        results.serial.perturb(runner, results.options.case)?;
        let all = results.search.run(runner, &mut results.serial, order)?;
        let Some(worst) = all.into_iter().min_by_key(Counterexample::kind) else {
            return Ok(Verdict::Incomplete(IncompleteReason::OneSchedule));
        };
        let events = worst.violation.schedule.events.clone();
        let violation = explain_last(runner, results, worst)?;
        // The explanation may have run other orders.
        results.search.last_events = events;
        Ok(violation.into())
    })
}

/// Reproduces those counterexamples in `all` that show something new, and adds them to the
/// findings. Returns whether any was new.
///
/// The caller does this before it looks for the statement at which each race begins. That takes
/// further runs, and the finding must not be lost if a limit stops them.
fn add_findings(
    runner: &mut dyn Runner,
    results: &mut StageResults<'_>,
    all: Vec<Counterexample>,
) -> Result<bool, Halt> {
    let options = results.options;
    let findings = &mut results.findings;
    let mut new = Vec::new();
    for found in all {
        if findings.is_new(&found) && !is_artifact(runner, options, &results.serial, &found)? {
            findings.select(&found);
            new.retain(|earlier| !found.supersedes(earlier));
            new.push(found);
        }
    }
    let has_new = !new.is_empty();
    for found in new {
        let repeated = reproduce(runner, options, &mut results.serial, &found)?;
        findings.has_unreproduced |= !repeated.iter().any(|second| found.is_reproduced_by(second));
        if let Some(violation) = repeated {
            let checked = results.serial.check_known_turns(runner);
            // A reproduced finding must not be lost just because a limit has stopped this check.
            if !matches!(
                checked,
                Err(Halt::Error(ProxyError::Departed(_)) | Halt::Retry(_))
            ) {
                findings.add(found, violation);
            }
            checked?;
        }
    }
    Ok(has_new)
}

/// Pauses the processes after one statement at a time to find where each race begins, and adds a
/// finding for each race. `last` is the violation that ends the search, if the statements that
/// cause it are not known yet. If one of these runs has a violation without a finding, such as that
/// of a property that the user has stated, its counterexample is returned.
fn locate_findings(
    runner: &mut dyn Runner,
    results: &mut StageResults<'_>,
    last: Option<&Violation>,
) -> Result<Option<Counterexample>, Halt> {
    let all = results.findings.violations().chain(last);
    let unexplained = all.filter(|violation| violation.blame.is_empty());
    let unexplained = Vec::from_iter(unexplained.flat_map(|violation| &violation.finding));
    let StageResults { serial, search, .. } = results;
    let mut located = locate(runner, serial, search, &unexplained)?;
    let stated = located.counterexamples.pop_if(|c| c.finding().is_none());
    add_findings(runner, results, located.counterexamples)?;
    located.limit.map(Halt::Limit).map_or(Ok(stated), Err)
}

/// Runs further orders to find the cause of the counterexample at which the search stops, and
/// returns the violation to report. If those runs fail, the original violation is returned without
/// a cause.
fn explain_last(
    runner: &mut dyn Runner,
    results: &mut StageResults<'_>,
    last: Counterexample,
) -> Result<Violation, Halt> {
    results.unexplained = Some(last.violation.clone());
    // Ignore the time limit and stop only for Ctrl-C. Otherwise the violation could be reported
    // without a cause.
    let is_interrupted = results.options.limits.is_interrupted;
    let interrupt = || {
        if is_interrupted() {
            ControlFlow::Break("interrupted".to_owned())
        } else {
            ControlFlow::Continue(())
        }
    };
    let mut options = *results.options;
    // Application servers that keep running need control runs, which always obey the time limit.
    // The limit must then apply here too. Otherwise a control run that it has stopped would be
    // mistaken for a sign of state in the servers' memory.
    if !runner.is_warm() {
        options.interrupt = &interrupt;
    }
    let repeated = reproduce(runner, &options, &mut results.serial, &last);
    let is_same = |second: &Violation| {
        second.property == last.violation.property && last.is_reproduced_by(second)
    };
    let repeated = optional(repeated)?.flatten().filter(is_same);
    let violation = repeated.unwrap_or(last.violation);
    results
        .final_orders
        .push((violation.schedule.clone(), last.order));
    if !is_judged(&violation) || !violation.blame.is_empty() || violation.is_due_to_new_schema() {
        return Ok(violation);
    }
    if let Some(stated) = optional(locate_findings(runner, results, Some(&violation)))?.flatten() {
        return explain_last(runner, results, stated);
    }
    let replacement = results.findings.replacement_for(&violation);
    Ok(replacement.cloned().unwrap_or(violation))
}
