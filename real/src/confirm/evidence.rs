//! Decides what a run on a real server must show to confirm a violation, and makes the serial runs with
//! which its outcome is compared.

use rowlock_model::verdict::Violation;
use rowlock_model::{Guarantee, Property};
use rowlock_oracle::Oracle;
use rowlock_scenarios::replay::free::Evidence;

use super::events::has_clock_jump;
use crate::halt::{Halt, check_interrupt};
use crate::search::server::ServerRunner;
use crate::search::server::checks::OBSERVABLE;
use crate::search::stages::{SerialRuns, find_serial_failures, is_judged, run_serial_orders};

/// Returns whether the server can show `violation` itself, or only the results that lead to it.
pub(super) fn evidence(violation: &Violation) -> Evidence {
    match violation.property.guarantee() {
        Some(Guarantee::Serializable) => Evidence::Property,
        Some(guarantee) if !OBSERVABLE.contains(&guarantee) => Evidence::Outcomes,
        _ => Evidence::Property,
    }
}

/// Runs the processes one after another, to learn which outcomes and failures occur without
/// concurrency. Returns an empty result if `violation` can be confirmed without that comparison.
pub(super) fn serial_runs(
    runner: &mut ServerRunner<'_>,
    violation: &Violation,
) -> Result<SerialRuns, Halt> {
    let case = runner.case;
    if is_judged(violation) {
        let mut serial = run_serial_orders(runner, case, None)?;
        if let Some(label) = serial.endless() {
            let reason = format!(
                "{label} does not finish when the processes run one after another, so there \
                 is no correct outcome to compare with"
            );
            return Err(Halt::Limit(reason));
        }
        serial.perturb(runner, case)?;
        if has_clock_jump(violation) {
            serial.oracle = serial.oracle.as_ref().map(Oracle::after_clock_jump);
        }
        return Ok(serial);
    }
    if violation.property != Property::Failed {
        return Ok(SerialRuns::default());
    }
    match find_serial_failures(runner, case) {
        // Workers that never exit have no serial run in which they could fail.
        Err(Halt::Limit(_)) => check_interrupt(runner.interrupt).map(|()| SerialRuns::default()),
        result => result,
    }
}

/// Returns the message for a run on the server whose outcome matches a serial run, so that it shows
/// no race. Real runs take time, so timestamps are compared with a tolerance. The message then
/// gives that tolerance, because it can hide a difference that the simulator sees.
pub(super) fn describe_acceptance(oracle: Option<&Oracle>) -> String {
    let reason = "the processes can have the same outcome when they run one after another";
    match oracle.and_then(Oracle::time_tolerance_seconds) {
        Some(seconds) => format!(
            "{reason}, but on a real server, timestamps count as equal if they differ by less \
             than about {seconds:.0} s"
        ),
        None => reason.to_owned(),
    }
}
