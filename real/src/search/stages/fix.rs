//! Stage 5: decides whether a change removes a finding.
//!
//! The runner applies the change to the statements, so this is an ordinary search. It ends at the
//! first counterexample, which needs neither to be reproduced nor to be located.

use rowlock_model::finding::Finding;
use rowlock_model::verdict::Verdict;

use super::counterexample::Counterexample;
use super::reproduce::is_artifact;
use super::results::StageResults;
use super::search::Search;
use super::serial::SerialRuns;
use crate::halt::{Discarded, Halt};
use crate::search::run::{Order, Prefix, Processes, Runner, retry};

/// Searches a case with a candidate fix, which the runner applies. The `tolerated` findings may
/// remain, and so may those that one of them covers (the same kind, on some of its tables and
/// columns). Any other finding becomes the verdict, even one that is only for review.
///
/// `original` has the serial runs of the case without the fix, and the order that led to the
/// finding. Most fixes that do not work fail in that order, so it is run first, before time is
/// spent on serial runs with the fix.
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
    // The original serial runs can reject a fix, but are not enough to accept it, because comparing
    // with old runs is too lenient. If they were made a minute ago, for example, timestamps may
    // differ by a minute.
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
        // Run the order of the finding explicitly, since the search may not reach it. For example,
        // an order that alternates after every statement exceeds a bound on preemptions.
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
        // Any fix would hold if the requests were refused, because their token has expired.
        serial.run_control(runner, Processes::Exchanged)?;
        serial.check_known_turns(runner)?;
        Ok(search.verdict())
    })
}
