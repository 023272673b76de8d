//! Decides when an episode is over.
//!
//! After the last progress, an episode *settles*: the workers keep running for a while, in case they still have something
//! to do. If a job is unfinished instead, they run until the judge has evidence of its loss, or needs a witness for that.

use super::{Pace, QUIET_STEPS_MAX, Situation, is_long_quiet, punctual_steps};
use crate::history::{Ending, LossEvidence, LostJob, Position};
use crate::judge::Judge;
use crate::time::{LONG_SETTLING, SETTLING, SHORT_SETTLING};

/// The number of steps after which a long wait at the end of an episode is cut down to the usual
/// `SETTLING`. If the bounds allow timers to be only slightly late, waiting for hours would take
/// too many steps. This does not apply to the one episode of a series that waits for a day.
const LONG_SETTLING_STEPS_MAX: usize = 800;

impl Pace {
    /// Returns `target`, the time of the next timer, if the episode goes on until then. `quiet_from` is the
    /// point since which nothing has happened.
    ///
    /// # Errors
    /// Returns the ending if the episode is over instead.
    pub(super) fn continue_until(
        &mut self,
        judge: &Judge,
        situation: &Situation,
        target: Option<i64>,
        quiet_from: Position,
    ) -> Result<i64, Ending> {
        let summary = judge.summary();
        let has_waited = self.has_waited(situation.now);
        if situation.is_adding {
            return target.filter(|_| !has_waited).ok_or(Ending::Blocked);
        }
        let plan = summary.plan();
        if let Some(property) = summary.unmet_condition() {
            let lost = LostJob {
                property: property.clone(),
                since: self.lost_since(quiet_from),
                evidence: match target {
                    Some(_) => judge.evidence_of_loss(self.episode.horizon),
                    None => Some(LossEvidence::NoTimer),
                },
            };
            // A worker may have taken the job just before the end of the wait.
            let may_end = !self.episode.is_in_horizon
                && !self.episode.is_in_tail
                && !self.awaits_handler(summary);
            let is_overdue = may_end && (has_waited || !judge.needs_day());
            let Some(target) = target.filter(|_| !is_overdue) else {
                return Err(Ending::Lost(lost));
            };
            self.episode.suspect = Some(lost);
            return Ok(target);
        }
        let awaits_listener = plan.settling.awaits_listeners && summary.doubts.awaits_listener();
        let settling = self.settling(judge, situation, awaits_listener);
        let is_cut_short =
            !plan.is_exact() && is_long_quiet(plan, situation.steps - quiet_from.steps);
        let since = self.episode.settling_since;
        let idle = target.map(|at| at - since);
        let target = target.filter(|at| !is_cut_short && *at <= since + settling);
        target.ok_or_else(|| Ending::Settled {
            idle,
            listener_wait: awaits_listener.then(|| idle.unwrap_or(settling).min(LONG_SETTLING)),
        })
    }

    /// Returns the point after which nothing has concerned an unfinished job.
    pub(super) fn lost_since(&self, quiet_from: Position) -> Position {
        let change = self.episode.last_change;
        let change = change.filter(|at| at.steps > quiet_from.steps);
        change.unwrap_or(quiet_from)
    }

    /// Returns for how long the workers keep running once the end conditions are met.
    fn settling(&mut self, judge: &Judge, situation: &Situation, awaits_listener: bool) -> i64 {
        let summary = judge.summary();
        let plan = summary.plan();
        let has_no_job = judge.roster().has_producer() && plan.jobs() == 0;
        let least = match (summary.episode.has_completed, self.episode.has_worked) {
            _ if plan.runs_once || awaits_listener => LONG_SETTLING,
            _ if has_no_job => 0,
            (true, _) if !situation.awaits_fault => 0,
            (true, _) | (false, true) => SETTLING,
            (false, false) => LONG_SETTLING,
        };
        let settling = plan.settling.micros.max(least);
        let is_shown = plan.settling.ends_at_repetition && judge.has_repetition();
        if plan.is_exact() {
            return if is_shown { SHORT_SETTLING } else { settling };
        }
        let steps_max = if settling > LONG_SETTLING {
            QUIET_STEPS_MAX
        } else {
            LONG_SETTLING_STEPS_MAX
        };
        let from = &mut self.episode.settling_from;
        let (steps, spent) = *from.get_or_insert((situation.steps, situation.spent));
        let is_too_long = situation.steps - steps > steps_max + punctual_steps(plan);
        let limit = plan.settling.steps_max;
        let is_too_costly = limit
            .is_some_and(|limit| situation.spent - spent > limit + punctual_steps(plan) as u64);
        if is_too_long || is_too_costly || is_shown {
            settling.min(SETTLING)
        } else {
            settling
        }
    }
}
