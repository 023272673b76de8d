//! Implements `no race` for the runs in which the clock has *jumped*, that is, advanced because of
//! a pause or the clock budget.
//!
//! Such a run may differ from the serial runs only because a lease or a one-time code has expired,
//! which is no race. It is therefore also compared with serial runs that have the same jumps
//! between one process or request and the next.
//!
//! Those serial runs must start from the initial state, and are expensive for external programs, so
//! they are made on demand. A run that needs them passes provisionally and makes the search
//! restart. The serial runs are made at that restart, before the run is reached again.

use rowlock_model::finding::FindingKind;
use rowlock_oracle::{Judgment, Oracle};

use super::serial::{Jump, SerialRuns};
use crate::error::ExploreError;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::outcome::serial_results::{JumpRuns, SerialResults};

impl SerialResults {
    /// Compares a run with the serial runs, in which the processes run one after another.
    /// `judge_with` compares it with one set of serial outcomes, and returns the difference if
    /// there is one.
    ///
    /// `jumps` lists the sequences of clock advances that could explain a difference, and the run
    /// is compared with the serial runs that have each of them. Returns the least severe
    /// difference. Returns `None` if any comparison passes, or if the serial runs for a sequence
    /// are missing, in which case they are requested.
    pub(super) fn judge(
        &mut self,
        jumps: &[Vec<i64>],
        judge_with: impl Fn(&Oracle) -> Option<Judgment>,
    ) -> Option<Judgment> {
        if jumps.is_empty() {
            return judge_with(self.oracle.as_ref()?);
        }
        let first = judge_with(self.after_jump.as_ref()?)?;
        // The kind `Overwrite` means that the outcome already matches a serial run, so further
        // serial runs would not change the result.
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

/// Returns every way to insert clock jumps with the lengths in `series`, in that order, into a
/// serial run. The run has `turns` parts, each of which is the work of one process or HTTP request,
/// and a jump comes before one of them. Any jump except the first may also come after the last
/// part, where it has no effect.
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
    /// Returns the sequences of clock jumps that could explain why the current run differs from the
    /// serial runs. The run is also compared with serial runs that contain each sequence. All
    /// lengths are in microseconds.
    ///
    /// The sequences are a single jump by the sum of the run's jumps, each jump alone, and finally
    /// all jumps in order. The last is omitted for external programs, which would have to be
    /// started again for each way to place the jumps. The time that passed in sleeps and timeouts
    /// counts as one more jump if no serial run takes that long.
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

    /// Returns the lengths of a sequence of clock jumps whose serial runs are needed to evaluate
    /// some run, but have not been made yet. Returns `None` if none are missing.
    pub(crate) fn wanted_jump(&self) -> Option<Vec<i64>> {
        let mut jumps = self.race.as_ref()?.serial_results.jumps.iter();
        let (series, _) = jumps.find(|(_, runs)| matches!(runs, JumpRuns::Wanted))?;
        Some(series.clone())
    }

    /// Makes the missing serial runs with clock jumps, which were requested when a run with such
    /// jumps could not be evaluated. The current state must be the initial one.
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
                Ok(found) => {
                    self.race().serial_results.add_missing_order(&found);
                    oracle = oracle.with_serial_runs(&found.into_runs());
                }
                Err(PathAbort::Error(error)) => return Err(error),
                // Omitting a serial run is safe: it can only make the comparison stricter.
                Err(PathAbort::Violation { .. } | PathAbort::Unsupported(_)) => {}
            }
        }
        Ok(if refusals(self) > before {
            JumpRuns::Refused
        } else {
            JumpRuns::Known(Box::new(oracle))
        })
    }

    /// Forgets the requests for serial runs with clock jumps that could not be fulfilled, because
    /// an external program had reached the limit on its starts. A later search can then request
    /// them again.
    pub(crate) fn forget_refused_jumps(&mut self) {
        if let Some(race) = &mut self.race {
            let jumps = &mut race.serial_results.jumps;
            jumps.retain(|_, runs| matches!(runs, JumpRuns::Known(_)));
        }
    }
}
