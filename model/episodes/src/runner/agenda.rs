//! The rules of an episode that have not fired yet, and the decisions about their triggers.

use crate::history::Summary;
use crate::plan::{Action, Plan, Rule, Trigger};
use crate::time::{HOUR, LOST_AFTER, SECOND, SETTLING};

/// The time after which a worker that has ended, or a producer that has failed, starts again, as
/// under a process manager.
pub(crate) const RESTART_DELAY: i64 = SECOND;

/// The longest time for which a rule waits for a [statement](Trigger::DuringStatement), in microseconds.
const STATEMENT_PATIENCE: i64 = 10 * SECOND;

/// The longest time for which a rule waits for a [poll](Trigger::Poll), in microseconds.
const POLL_PATIENCE: i64 = HOUR;

/// The rules that have not fired yet. A method that takes `can_add_job` must be told whether the producer
/// is ready for a job.
#[derive(Debug)]
pub(crate) struct Agenda {
    rules: Vec<Rule>,
}

impl Agenda {
    pub(crate) fn new(plan: &Plan) -> Agenda {
        Agenda {
            rules: plan.rules.clone(),
        }
    }

    pub(crate) fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Returns the number of jobs that have yet to be added.
    pub(crate) fn jobs(&self) -> usize {
        self.rules.iter().filter(|rule| rule.adds_job()).count()
    }

    /// Returns the rule that adds the next job.
    pub(crate) fn next_job(&self) -> Option<&Rule> {
        self.rules.iter().find(|rule| rule.adds_job())
    }

    /// Returns whether the next job arrives at a [meeting](Trigger::Meeting).
    pub(crate) fn awaits_meeting(&self) -> bool {
        self.next_job()
            .is_some_and(|rule| matches!(rule.trigger, Trigger::Meeting(_)))
    }

    /// Lets the producer try again to add the job at which it has failed, before any other job.
    pub(crate) fn retry_job(&mut self) {
        let rule = Trigger::AfterPreviousJob(RESTART_DELAY).then(Action::AddJob);
        self.rules.insert(0, rule);
    }

    /// Iterates over the rules whose actions can be performed now, each with its position. Of those that
    /// add a job, that is at most the first, and likewise for those that inject a fault.
    pub(crate) fn armed(&self, can_add_job: bool) -> impl Iterator<Item = (usize, &Rule)> {
        let next_job = self.rules.iter().position(Rule::adds_job);
        let next_job = next_job.filter(|_| can_add_job);
        let next_fault = self.rules.iter().position(|rule| rule.fault().is_some());
        let rules = self.rules.iter().enumerate();
        rules.filter(move |(at, rule)| match rule.action {
            Action::AddJob => Some(*at) == next_job,
            Action::Inject(_) => Some(*at) == next_fault,
            _ => true,
        })
    }

    /// Returns the position of the first [armed](Self::armed) rule that `is_wanted` accepts.
    pub(crate) fn find(
        &self,
        can_add_job: bool,
        is_wanted: impl Fn(&Rule) -> bool,
    ) -> Option<usize> {
        let (at, _) = self.armed(can_add_job).find(|(_, rule)| is_wanted(rule))?;
        Some(at)
    }

    /// Removes and returns the rule at this position, unless its trigger must let one more occurrence pass.
    pub(crate) fn take(&mut self, at: usize) -> Option<Rule> {
        match self.rules[at].trigger.passes_mut() {
            Some(passes @ 1..) => {
                *passes -= 1;
                None
            }
            _ => Some(self.rules.remove(at)),
        }
    }

    /// Returns the time from which `trigger` fires when the workers wait, if that is known.
    pub(crate) fn due(
        &self,
        trigger: Trigger,
        summary: &Summary,
        can_add_job: bool,
    ) -> Option<i64> {
        let episode = &summary.episode;
        let has_added_jobs = can_add_job && self.jobs() == 0;
        match trigger {
            Trigger::Now | Trigger::Idle { .. } => Some(episode.since),
            Trigger::WithPreviousJob => Some(episode.last_arrival),
            Trigger::AfterPreviousJob(micros) => Some(episode.last_arrival + micros),
            Trigger::DuringStatement(_) => Some(episode.last_arrival + STATEMENT_PATIENCE),
            // A worker that a fault has struck may never poll again.
            Trigger::Poll { .. } if summary.plan().fault().is_none() => {
                Some(episode.since + SETTLING)
            }
            Trigger::Poll { .. } => Some(episode.since + POLL_PATIENCE),
            Trigger::Meeting(_) => Some(episode.since + LOST_AFTER),
            Trigger::JobsAdded => has_added_jobs.then_some(episode.last_arrival),
            Trigger::JobWaiting(micros) => {
                (episode.unmet.is_some() || !has_added_jobs).then_some(episode.since + micros)
            }
            Trigger::LateInFault { lead_max, onset } => {
                let length = summary.plan().fault()?.length;
                let wait = length - lead_max.min(length / 4);
                let expected = episode.since + onset.unwrap_or(0);
                let struck = summary.own_faults().first().map(|injected| injected.since);
                let struck = struck.filter(|at| onset.is_some() && *at < expected + wait);
                Some(struck.unwrap_or(expected) + wait)
            }
            Trigger::Statement { .. }
            | Trigger::At { .. }
            | Trigger::JobHandled
            | Trigger::JobLost { .. } => None,
        }
    }

    /// Returns the first time at which an armed rule is [due](Self::due).
    pub(crate) fn next_due(&self, summary: &Summary, can_add_job: bool) -> Option<i64> {
        let armed = self.armed(can_add_job);
        let times = armed.filter_map(|(_, rule)| self.due(rule.trigger, summary, can_add_job));
        times.min()
    }

    /// Removes and returns the first armed rule that `is_wanted` accepts, and that is [due](Self::due) at the
    /// time `now`.
    pub(crate) fn take_due(
        &mut self,
        now: i64,
        summary: &Summary,
        can_add_job: bool,
        is_wanted: impl Fn(&Rule) -> bool,
    ) -> Option<Rule> {
        let at = self.find(can_add_job, |rule| {
            let due = self.due(rule.trigger, summary, can_add_job);
            is_wanted(rule) && due.is_some_and(|due| due <= now)
        })?;
        Some(self.rules.remove(at))
    }
}
