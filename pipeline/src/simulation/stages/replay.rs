//! Runs a saved order on the simulator, in place of the stages of a check.

use rowlock_explorer::OnProgress;
use rowlock_model::scope::BackendKind;
use rowlock_model::work::Allowance;
use rowlock_reports::Diagnostic;

use super::{Attempt, CaseOutcome, Check, Next, PlanMode, Rejected, programs};
use crate::saved_order::{Finder, SavedOrder};

impl Check<'_> {
    /// Returns what a later check needs to repeat a run of the last search.
    pub(super) fn finder(&self) -> Finder {
        let further = self.taken.iter().rev().find_map(|next| match next {
            Next::FurtherDelays(count) => Some(*count),
            _ => None,
        });
        Finder::Search {
            wakeups: self.options.programs.wakeups,
            delays: further.or(self.case.bounds.delays).unwrap_or(1),
            clock: self.case.bounds.clock,
            sends_pings: self.seeds.sends_pings,
            seeds: self.seeds.options(),
        }
    }

    /// Runs the programs in the `saved` order, and returns the result of the check.
    pub(super) fn replay(
        mut self,
        saved: &SavedOrder,
        on_progress: &mut OnProgress<'_>,
    ) -> Attempt {
        if let Some(mismatch) = saved.mismatch(self.original) {
            return mismatch;
        }
        let from_variable = || std::env::var("ROWLOCK_PLANS").ok()?.parse().ok();
        let plans = self
            .options
            .plans
            .or(self.case.plans)
            .or_else(from_variable)
            .unwrap_or(PlanMode::default_for(self.case.database));
        let mut needed = saved.file.schedule.plans.iter();
        if needed.any(|plan| !plan.offers_victims()) && plans != PlanMode::All {
            return saved.inapplicable(
                "it needs another query plan, and this check does not require all plans",
            );
        }
        let allowance = Allowance::part(match saved.finder {
            Finder::Episodes { .. } => self.meter.replay_limit(),
            _ => self.meter.left_with_overdraft(),
        });
        let mut attempt = match &saved.finder {
            Finder::Search {
                wakeups,
                clock,
                sends_pings,
                seeds,
                ..
            } => {
                self.options.programs.wakeups = *wakeups;
                self.case.bounds = saved.narrow(&self.case.bounds);
                if self.case.has_default_clock {
                    self.case.bounds.clock = *clock;
                }
                self.seeds.sends_pings = *sends_pings;
                self.seeds.restore(seeds.clone());
                self.replay_search(on_progress)
            }
            Finder::Episodes {
                backend: BackendKind::Simulator,
                sends_pings,
                episodes,
            } => match self.runner() {
                Ok(runner) => runner.repeat(episodes, *sends_pings, Some(saved)),
                Err(failed) => *failed,
            },
            // The check moves to a real server, as the earlier one has.
            Finder::Server { .. } | Finder::Episodes { .. } => {
                let problem = Diagnostic::file(&*saved.path, "the saved order needs a real server");
                Rejected::Statement.with(CaseOutcome::Unsupported(problem))
            }
        };
        drop(allowance);
        if let Some(found) = attempt.found_mut() {
            found.counts.steps = self.meter.used();
        }
        attempt
    }

    /// Follows the order of a search. Of the later stages, only those run that can withdraw a
    /// violation, because it is due to a shortcut of the recording or to a random choice.
    fn replay_search(&mut self, on_progress: &mut OnProgress<'_>) -> Attempt {
        let mut attempt = self.search_anew(on_progress);
        while let Some(next @ (Next::SendPings | Next::SeparateSeeds(_) | Next::MoreSeeds { .. })) =
            self.next(&attempt)
        {
            self.taken.push(next.clone());
            self.take(&next, &mut attempt, on_progress);
        }
        programs::conclude(&self.case, &self.options, &self.seeds, &mut attempt);
        attempt
    }
}
