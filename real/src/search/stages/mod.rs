//! The decisions of a search. They see runs only as the records of a [`Runner`], so their tests need no server.
//!
//! | Stage | Function | Result |
//! | --- | --- | --- |
//! | 1 | [`run_serial_orders`] | The outcomes that are correct |
//! | 2 | [`search::Search::next_counterexamples`] | An order with another outcome, or with a breach |
//! | 3 | [`reproduce()`] | Its violation in a second run, with call stacks and a cause |
//! | 4 | [`locate()`] | One order for each race, which is reproduced in turn |
//! | 5 | [`try_fix`] | The verdict on a changed case |
//!
//! [`find_violations`] calls the first four. The caller then derives a change from each cause, and tries it.

mod copies;
mod counterexample;
mod findings;
mod fix;
mod locate;
mod pauses;
mod reproduce;
mod results;
mod search;
mod serial;
#[cfg(test)]
mod tests;
mod unfolding;
mod variation;

use std::ops::ControlFlow;
use std::panic::{self, AssertUnwindSafe};

use rowlock_model::verdict::{Verdict, Violation};

use self::counterexample::Counterexample;
pub(super) use self::counterexample::{breach_of, is_judged};
pub(super) use self::findings::Findings;
pub(super) use self::fix::try_fix;
use self::locate::locate;
use self::reproduce::{is_artifact, reproduce};
pub(super) use self::results::StageResults;
pub(super) use self::serial::{SerialRuns, find_serial_failures, run_serial_orders};
use super::run::{Processes, Runner, optional};
use crate::halt::Halt;

/// Searches a case. Returns its verdict apart from the findings, which are left in `results`.
///
/// A panic is passed on only if nothing has been found. Otherwise it ends the search, and a note reports it.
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
    results.run_serial_then(runner, |runner, results| {
        // Most races of a scan never differ from their serial runs, and so can do without this run.
        if options.test.is_none() {
            results.serial.perturb(runner, options.case)?;
        }
        while let Some(mut found) = results
            .search
            .next_counterexamples(runner, &mut results.serial)?
        {
            let mut last = found.pop_if(|last| options.stops_at(last.finding()));
            let has_new = add_findings(runner, results, found)?;
            if has_new && last.is_none() {
                last = locate_findings(runner, results, None)?;
            }
            if let Some(last) = last {
                return explain_last(runner, results, last).map(Verdict::from);
            }
        }
        // Each warm server gets the request of the other. Otherwise the state that only the second request
        // leaves in memory might never show.
        results.serial.run_control(runner, Processes::Exchanged)?;
        Ok(results.search.verdict())
    })
}

/// Reproduces the counterexamples that are new, and adds them to the findings. Returns whether any was new.
///
/// A counterexample is added before it is located, so that no limit can lose it.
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
            findings.add(found, violation);
        }
    }
    Ok(has_new)
}

/// Adds a finding for each race window. `last` is the violation that ends the search, if it has no blame.
/// Returns a counterexample without a finding, such as that of a stated property, if a pause has one.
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

/// Explains the counterexample at which the search stops. Its violation stands even if that fails.
fn explain_last(
    runner: &mut dyn Runner,
    results: &mut StageResults<'_>,
    last: Counterexample,
) -> Result<Violation, Halt> {
    results.unexplained = Some(last.violation.clone());
    // The violation would have no cause if the time limit stopped this run.
    let is_interrupted = results.options.limits.is_interrupted;
    let interrupt = || {
        if is_interrupted() {
            ControlFlow::Break("interrupted".to_owned())
        } else {
            ControlFlow::Continue(())
        }
    };
    let mut options = *results.options;
    // The limit does stop the control runs of warm servers, which must not pass for a symptom of memory.
    if !runner.is_warm() {
        options.interrupt = &interrupt;
    }
    let repeated = reproduce(runner, &options, &mut results.serial, &last);
    let is_same = |second: &Violation| {
        second.property == last.violation.property && last.is_reproduced_by(second)
    };
    let repeated = optional(repeated)?.flatten().filter(is_same);
    let violation = repeated.unwrap_or(last.violation);
    if !is_judged(&violation) || !violation.blame.is_empty() || violation.is_due_to_new_schema() {
        return Ok(violation);
    }
    if let Some(stated) = optional(locate_findings(runner, results, Some(&violation)))?.flatten() {
        return explain_last(runner, results, stated);
    }
    let replacement = results.findings.replacement_for(&violation);
    Ok(replacement.cloned().unwrap_or(violation))
}
