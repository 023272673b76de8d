//! Judges the runs in which the clock has jumped.
//!
//! Such a run may differ from the serial ones only because a lease or a code has expired, so it is also
//! compared with the serial runs that have the same jumps between their turns. Those start from the initial
//! state, and for programs they are costly. So a run that needs them passes for now, and makes the search
//! start again, as an observation of the server does. Its next start runs them.

use rowlock_model::finding::FindingKind;
use rowlock_oracle::{Judgment, Oracle};

use super::serial::{Jump, SerialRuns};
use crate::error::ExploreError;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::outcome::serial_results::{JumpRuns, SerialResults};

impl SerialResults {
    /// Judges a run by calling `judge_with` for the oracle of each series of `jumps`. Returns the
    /// mildest judgment, or `None` if the run holds or serial runs are missing.
    pub(super) fn judge(
        &mut self,
        jumps: &[Vec<i64>],
        judge_with: impl Fn(&Oracle) -> Option<Judgment>,
    ) -> Option<Judgment> {
        if jumps.is_empty() {
            return judge_with(self.oracle.as_ref()?);
        }
        let first = judge_with(self.after_jump.as_ref()?)?;
        // An overwritten value is found only in a run that has a serial outcome.
        if first.finding.kind == FindingKind::Overwrite || self.omits_jumps {
            return Some(first);
        }
        let mut judgments = Vec::new();
        for series in jumps {
            let runs = self.jumps.entry(series.clone()).or_insert_with(|| {
                self.jump_requests += 1;
                JumpRuns::Wanted
            });
            match runs {
                JumpRuns::Known(oracle) => judgments.push(judge_with(oracle)?),
                JumpRuns::Wanted | JumpRuns::Refused => return None,
            }
        }
        judgments.into_iter().max_by_key(|j| j.finding.kind)
    }
}

/// Returns every way to place jumps of these lengths, in order, in a serial run with this number of turns.
/// Any jump but the first may also follow the last turn, where it has no effect.
fn placements(series: &[i64], turns: usize) -> Vec<Vec<Jump>> {
    let Some((&micros, earlier)) = series.split_last() else {
        return vec![Vec::new()];
    };
    let mut all = Vec::new();
    for placed in placements(earlier, turns) {
        let (start, end) = placed
            .last()
            .map_or((0, turns), |last| (last.turn, turns + 1));
        for turn in start..end {
            let mut jumps = placed.clone();
            jumps.push(Jump { turn, micros });
            all.push(jumps);
        }
    }
    all
}

impl GlobalState {
    /// Returns the series of jumps to consider for the current run, as lengths in microseconds: the sum of
    /// its jumps, and then each one alone. Sleeps and timeouts count as one if no serial run takes that long.
    ///
    /// The last series has all of its jumps in order. That is left out for programs, which would have to
    /// run again for each way to place them.
    pub(super) fn jumps(&self) -> Vec<Vec<i64>> {
        let (Some(race), false) = (&self.race, self.state.processes.is_empty()) else {
            return Vec::new();
        };
        let elapsed = self.tally(0).elapsed;
        let mut each = elapsed.jumps.clone();
        let mut serial = race.serial_results.complete_runs.iter();
        if serial.all(|run| run.end_micros - run.start_micros < elapsed.waits) {
            each.push(elapsed.waits);
        }
        if each.len() > 1 {
            each.insert(0, each.iter().sum());
        }
        let mut series = Vec::from_iter(each.into_iter().map(|micros| vec![micros]));
        if elapsed.jumps.len() > 1 && !self.config.has_programs {
            series.push(elapsed.jumps);
        }
        series
    }

    /// Returns the series of jumps for which a run has lacked the serial runs, if there is one.
    pub(crate) fn wanted_jump(&self) -> Option<Vec<i64>> {
        let mut jumps = self.race.as_ref()?.serial_results.jumps.iter();
        let (series, _) = jumps.find(|(_, runs)| matches!(runs, JumpRuns::Wanted))?;
        Some(series.clone())
    }

    /// Runs the serial runs that earlier runs have lacked. The current state must be the initial one.
    pub(crate) fn learn_wanted_jumps(&mut self) -> Result<(), ExploreError> {
        while let Some(series) = self.wanted_jump() {
            let tracks_footprints = std::mem::take(&mut self.config.tracks_footprints);
            let is_hashed = std::mem::replace(&mut self.config.is_hashed, true);
            let runs = self.run_with_jumps(&series);
            self.config.tracks_footprints = tracks_footprints;
            self.config.is_hashed = is_hashed;
            self.race().serial_results.jumps.insert(series, runs?);
        }
        Ok(())
    }

    fn run_with_jumps(&mut self, series: &[i64]) -> Result<JumpRuns, ExploreError> {
        let refusals = |global: &mut GlobalState| -> u64 {
            let specs = global.race().specs.iter();
            let programs = specs.filter_map(|spec| spec.external.as_ref());
            programs.map(|program| program.refusals()).sum()
        };
        let before = refusals(self);
        let results = &self.race().serial_results;
        let mut oracle = results.after_jump.clone().expect("a run has had a jump");
        for jumps in placements(series, results.turns) {
            match SerialRuns::collect(self, &jumps) {
                Ok(found) => oracle = oracle.with_serial_runs(&found.into_runs()),
                Err(PathAbort::Error(error)) => return Err(error),
                // Fewer serial runs let no other run pass.
                Err(PathAbort::Violation { .. } | PathAbort::Unsupported(_)) => {}
            }
        }
        Ok(if refusals(self) > before {
            JumpRuns::Refused
        } else {
            JumpRuns::Known(Box::new(oracle))
        })
    }

    /// Lets a later search ask again for the serial runs that a limit on program runs has prevented.
    pub(crate) fn forget_refused_jumps(&mut self) {
        if let Some(race) = &mut self.race {
            let jumps = &mut race.serial_results.jumps;
            jumps.retain(|_, runs| matches!(runs, JumpRuns::Known(_)));
        }
    }
}
