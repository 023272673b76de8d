//! Finds the bounds that cannot have affected a search, so that its scope need not state them.
//!
//! A bound is unused if the event that it limits was never possible, as with `sleeps` if no process
//! sleeps. The search would then have been the same with any higher value.

use std::collections::BTreeSet;

use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::scope::BoundKind;
use rowlock_model::verdict::Verdict;

use crate::explorer::ActiveExploration;

impl ActiveExploration {
    /// Returns the bounds that cannot have affected the search that has just ended with `verdict`,
    /// because the events that they limit were never possible. A report need not mention them.
    pub(crate) fn unused_bounds(&self, verdict: &Verdict) -> BTreeSet<BoundKind> {
        let has_finished = match verdict {
            Verdict::Holds
            | Verdict::Vacuous(_)
            | Verdict::Incomplete(IncompleteReason::Sampled { .. }) => true,
            Verdict::Violated(_) | Verdict::Review(_) | Verdict::Unsupported(_) => false,
            // If a limit stops a parallel search, the flags of the other threads are not merged, so
            // no bound is known to be unused.
            Verdict::Incomplete(_) => return BTreeSet::new(),
        };
        let global = &self.global;
        let met = &global.findings;
        // The absence of possible advances or preemptions is meaningful only if the search has
        // looked for them. It does so only while their bound is above 0, and a violation can end it
        // before it has looked.
        let has_sought = |budget: u32| has_finished && budget > 0;
        let budget = global.state.budget;
        // The scope allows no preemptions on a server that cannot interrupt a statement, such as
        // SQLite. Finding no preemption point there is a limit of the simulator, and does not show
        // that the bound is irrelevant.
        let preemptions = budget.preemptions.min(self.scope.bounds.preemptions);
        let has_cancellable = self.specs.iter().any(|spec| spec.cancellable);
        let kinds = [
            (BoundKind::Cancels, has_cancellable),
            (BoundKind::Sleeps, met.has_sleep),
            (BoundKind::Rounds, met.has_further_round),
            (
                BoundKind::Clock,
                met.has_clock_advance || !has_sought(budget.clock),
            ),
            (
                BoundKind::Preemptions,
                met.has_preemption_point || !has_sought(preemptions),
            ),
        ];
        let unused = kinds.into_iter().filter(|(_, is_used)| !is_used);
        unused.map(|(kind, _)| kind).collect()
    }
}
