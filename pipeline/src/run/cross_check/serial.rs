//! Runs the serial orders of a case on a temporary server, and decides whether the simulator differs.

use std::time::Duration;

use rowlock_model::ServerVersion;
use rowlock_real::confirm::{RecordingOptions, Transcript};
use rowlock_reports::terminal::CrossCheck;
use rowlock_scenarios::Case;

use super::twins::{self, Stop, Summary};
use crate::run::Outlines;
use crate::run::check::Checker;
use crate::run::real::interruption;
use crate::{Limits, supervise};

impl Checker<'_> {
    /// Compares the simulator with the temporary server of a case.
    ///
    /// # Errors
    /// Returns a description of the difference, if there is one.
    pub(super) fn cross_check(
        &mut self,
        case: &Case,
        outlines: &Outlines,
    ) -> Result<CrossCheck, String> {
        self.progress.announce("cross-checking on a real server");
        let mut attempt = self.compare_serial_runs(case, outlines, false);
        // A difference counts only if the server gives the same reply again, after a new setup and
        // with other query plans. That excludes differences due to its object IDs, its timing, a
        // rare random value, or the order of a hash table.
        if let Ok((_, summary)) = &mut attempt
            && let Some(Stop::Differs(first)) =
                summary.stop.take_if(|s| matches!(s, Stop::Differs(_)))
        {
            attempt = self.compare_serial_runs(case, outlines, true);
            if let Ok((_, summary)) = &mut attempt {
                summary.stop = summary.stop.take().map(|stop| stop.if_recurring(&first));
            }
        }
        let (server, summary) = match attempt {
            Ok(compared) => compared,
            Err(reason) => {
                let first_line = reason.lines().next().unwrap_or_default();
                return Ok(CrossCheck::Skipped(first_line.to_owned()));
            }
        };
        let gap = match summary.stop {
            Some(Stop::Differs(difference)) => {
                return Err(format!("the cross-check found a difference: {difference}"));
            }
            Some(Stop::Doubt(reason)) => Some(reason),
            None => None,
        };
        Ok(match (summary.statements, gap) {
            (0, Some(gap)) => CrossCheck::Skipped(gap),
            (0, None) => CrossCheck::Skipped("no statement used a table".to_owned()),
            (_, gap) => CrossCheck::Agrees { server, gap },
        })
    }

    /// Runs the processes one after another on the temporary server, and compares the replies with
    /// the simulator's. If `avoids_hashing` is set, the server is asked to use other query plans.
    /// Returns the server's version and the result, or the reason why nothing can be compared.
    fn compare_serial_runs(
        &mut self,
        case: &Case,
        outlines: &Outlines,
        avoids_hashing: bool,
    ) -> Result<(String, Summary), String> {
        let explore = &self.config.explore;
        let options = RecordingOptions {
            seed: explore.program_seed,
            program_timeout: explore.programs.timeout,
            avoids_hashing,
        };
        // The time limit applies only to the search, not to this comparison.
        let untimed = Limits {
            time_ms: 0,
            ..explore.limits
        };
        let proxy = self.temporary_proxy(case).map_err(|e| e.to_string())?;
        let server = proxy.version();
        // The differences between two versions are not errors of the simulator.
        let version = ServerVersion::from_release(case.database, &server);
        let version = version.ok_or_else(|| format!("{server} is not simulated"))?;
        let runs = proxy.record_serial_runs(case, options, &interruption(Duration::ZERO));
        let runs = runs.map_err(|error| error.to_string())?;
        // If the server has another version than the search simulated, a program may rightly send
        // different statements. They are then not compared with those of the search.
        let outlines = (version == case.version).then_some(outlines);
        let summary = supervise::run(&untimed, || twins::compare(case, version, &runs, outlines));
        let mut summary = summary.map_err(|failure| failure.to_string())?;
        summary.stop = summary.stop.or_else(|| endless_process(&runs));
        Ok((server, summary))
    }
}

/// Returns the reason for an incomplete comparison if every run stopped at a process that did not
/// end, for example because it waits for a process that was to run after it.
fn endless_process(runs: &[Transcript]) -> Option<Stop> {
    let labels: Option<Vec<_>> = runs.iter().map(|run| run.unfinished.as_ref()).collect();
    let label = *labels?.first()?;
    Some(Stop::Doubt(format!(
        "{label} does not end when it runs alone"
    )))
}
