//! Decides whether a violation on SQLite needs a [stall](Stall), and so a delay.
//!
//! The search lets a program sleep while another could run, because most races do not depend on the
//! lengths of sleeps. But the time that passes meanwhile can also end a lease of the stalled process. The
//! run is therefore repeated in the same order, once for each such process, with a clock on which that
//! process has started late instead of standing still. If these runs take the same course, the violation
//! needs no delay.

use rowlock_model::Property;
use rowlock_model::scope::duration_text;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Test;

use super::deadlines::are_alike;
use super::serial::SerialRuns;
use crate::halt::{Discarded, Halt};
use crate::search::options::SearchOptions;
use crate::search::run::{
    Completion, Order, Prefix, Processes, RunPlan, RunRecord, Runner, Stall, Timing, retry,
};

/// Makes the runs of a search, and withdraws the violations that need a delay which is not allowed.
#[derive(Default)]
pub(super) struct StallFilter {
    /// The orders that lead to such a violation. No run that begins with one of them is checked.
    excluded: Vec<Order>,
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
        let mut run_with = |prefix: Prefix<'_>| {
            let plan = RunPlan {
                options,
                oracle: serial.oracle.as_ref(),
                prefix,
                processes: Processes::Usual,
                is_traced: false,
            };
            retry(runner, Discarded::Run, |runner| runner.run(&plan))
        };
        if self.excluded.iter().any(|order| moves.starts_with(order)) {
            return run_with(Prefix::Unchecked(moves)).map(without_verdict);
        }
        let mut run = run_with(prefix)?;
        let is_rejected = |run: &RunRecord| {
            let mut outcomes = run.outcome.iter();
            outcomes.any(|(it, accesses)| serial.judge(case, it, accesses, run.timing()).is_some())
        };
        if run.stalls.is_empty()
            || run.timing() == Timing::Delayed
            || (run.breaches.is_empty() && !is_rejected(&run))
        {
            return Ok(run);
        }
        let order = run.path.order();
        for stall in run.stalls.clone() {
            let control = run_with(Prefix::WithoutStall(&order, stall))?;
            if !are_alike(&run, &control)
                || run.changed_rows != control.changed_rows
                || is_rejected(&run) != is_rejected(&control)
            {
                run.needed_stall = Some(stall);
                break;
            }
        }
        let mut breaches = run.breaches.iter();
        let is_repetition = breaches.any(|breach| allows_faults(case, &breach.property));
        if run.needed_stall.is_none() || (case.bounds.delays != Some(0) && !is_repetition) {
            return Ok(run);
        }
        if run.is_cut {
            // The search chooses its further orders from complete runs.
            self.excluded.push(order);
            run = run_with(Prefix::Unchecked(moves))?;
        }
        run.has_repetition |= is_repetition;
        Ok(without_verdict(run))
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
    format!(
        "; this needs a delay, in which {} stands still for {} while another process sleeps",
        case.processes[stall.process].label,
        duration_text((stall.length.as_secs_f64() * 100.0).round() as u64 * 10)
    )
}
