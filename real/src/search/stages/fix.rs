//! Stage 5: decides whether a change removes a finding.
//!
//! The runner applies the change to the statements, so this is an ordinary search. It ends at the first
//! counterexample, which needs neither to be reproduced nor to be located.

use rowlock_model::finding::Finding;
use rowlock_model::verdict::Verdict;

use super::counterexample::Counterexample;
use super::reproduce::is_artifact;
use super::results::StageResults;
use super::search::Search;
use super::serial::SerialRuns;
use crate::halt::{Discarded, Halt};
use crate::search::run::{Order, Prefix, Runner, retry};

/// Searches a changed case. The `tolerated` findings may remain, with those that they cover. Any other
/// becomes the verdict, even if it is for review.
///
/// `original` has the serial runs of the unchanged case, and the order of the finding to remove. That one
/// order refutes most changes, so it is run first, before the change gets serial runs of its own.
pub(crate) fn try_fix(
    runner: &mut dyn Runner,
    results: &mut StageResults<'_>,
    original: Option<(&SerialRuns, &Order)>,
    tolerated: &[Finding],
) -> Result<Verdict, Halt> {
    let options = results.options;
    let refute = |runner: &mut dyn Runner, serial: &SerialRuns, all: Vec<Counterexample>| {
        for found in all {
            let is_tolerated = |finding| tolerated.iter().any(|other| other.covers(finding));
            if options.stops_at(found.finding())
                || !(found.finding().is_some_and(is_tolerated)
                    || is_artifact(runner, options, serial, &found)?)
            {
                return Ok(Some(Verdict::from(found.violation)));
            }
        }
        Ok::<_, Halt>(None)
    };
    // The original serial runs can only refute a change. If they were made a minute ago, for example, the
    // judge lets timestamps differ by a minute.
    if let Some((serial, order)) = original {
        let mut serial = serial.clone();
        let refuted = retry(runner, Discarded::Everything, |runner| {
            let prefix = Prefix::BeforeRewriting(order);
            let found = Search::new(options).run(runner, &mut serial, prefix)?;
            refute(runner, &serial, found)
        })?;
        if let Some(verdict) = refuted {
            return Ok(verdict);
        }
    }
    results.run_serial_then(runner, |runner, StageResults { serial, search, .. }| {
        serial.perturb(runner, options.case)?;
        // The search may not reach that order by itself: the lockstep exceeds a bound on preemptions.
        if let Some((_, order)) = original {
            let found = search.run(runner, serial, Prefix::BeforeRewriting(order))?;
            if let Some(verdict) = refute(runner, serial, found)? {
                return Ok(verdict);
            }
        }
        while let Some(found) = search.next_counterexamples(runner, serial)? {
            if let Some(verdict) = refute(runner, serial, found)? {
                return Ok(verdict);
            }
        }
        Ok(search.verdict())
    })
}
