//! Lets the longest episode of a sweep end with a [horizon](crate::history::Horizon), and notes if the budget was too small for it.

use rowlock_model::fault::RowNote;

use super::state::SeriesRun;
use crate::history::{Ending, Record};
use crate::plan::Plan;
use crate::time::{FINAL_SETTLING, simulated_time};

impl SeriesRun<'_> {
    /// Returns whether the result `once` in the row of the series rests on the episode of `plan`.
    pub(super) fn shows_late_repetitions(&self, plan: &Plan) -> bool {
        plan.settling.micros == FINAL_SETTLING
            && self.series.is_sweep()
            && self.judge.roster().has_contract
    }

    /// Returns the [limit](crate::plan::Settling::horizon_steps_max) on the horizon of the next
    /// episode, which [shows late repetitions](Self::shows_late_repetitions).
    ///
    /// The row without a fault cannot pass without its horizon. Another row can say `at least once` instead, so
    /// it gets only its own share of the steps.
    pub(super) fn horizon_steps_max(&self) -> Option<u64> {
        let series = self.series;
        if series.fault.is_none() {
            return Some(u64::MAX);
        }
        let progress = &self.judge.summary().progress;
        let is_known =
            !progress.unacknowledged_states().is_empty() && !self.judge.may_still_repeat();
        (!is_known).then_some(series.steps.max(series.core_steps))
    }

    /// Adds a note to the row of the series if the latest episode, which [shows late
    /// repetitions](Self::shows_late_repetitions), has ended before that was decided.
    pub(super) fn note_unacknowledged_jobs(&mut self) {
        let (end, summary) = self.judge.history().latest();
        let horizon = summary.episode.horizon;
        let has_no_timer = matches!(
            end.record,
            Record::Ended(Ending::Settled { idle: None, .. })
        );
        if has_no_timer || !self.judge.may_still_repeat() {
            self.gaps.horizon = horizon.filter(|horizon| horizon.is_complete());
            return;
        }
        let horizon = horizon.unwrap_or_default();
        let text = format!(
            "a handled job stays in the database unchanged, so a worker may take it again; none did \
             within {}, but the budget sufficed to follow every poll only for {}",
            simulated_time(end.micros - summary.episode.since),
            horizon.text()
        );
        let row = self.judge.tally.faults.row(self.series.fault);
        if row.repetition.is_none() {
            row.add_note(RowNote::UnacknowledgedJob, text);
        }
        if self.series.fault.is_none() {
            self.profile.note_missing_horizon(horizon);
        }
    }
}
