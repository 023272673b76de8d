//! Divides the alternative query plans of one exploration among several machines.
//!
//! Only the search with the default plans reveals the alternatives, so every share repeats that
//! search and then explores its own alternatives. [`PlanShare::combine`] rebuilds the result of an
//! undivided exploration from the results of all shares.

use std::sync::{Arc, Mutex, PoisonError};

use rowlock_model::plan::{PlanChoice, PlanCoverage, PlanMode};
use rowlock_model::verdict::{Exploration, Remainder, Verdict};

use super::plans::has_warning;
use crate::explorer::Explorer;

/// The part of an exploration's alternative query plans that one machine explores: every `count`th
/// plan, starting at `index`. Clones write to the same log.
#[derive(Clone, Debug)]
pub struct PlanShare {
    index: usize,
    count: usize,
    log: Arc<Mutex<PlanLog>>,
}

/// The alternative query plans that one machine has started to explore. Each entry has the position
/// of the plan among all alternatives, the plan, and the machine's totals just before the search
/// with that plan.
pub type PlanLog = Vec<(usize, PlanChoice, PlanCoverage)>;

impl Explorer {
    /// Restricts the alternative query plans that are explored to one machine's share of them. The
    /// result is not a valid verdict until [`PlanShare::combine`] has joined it with the results of
    /// the other shares.
    #[doc(hidden)]
    #[must_use]
    pub fn plan_share(mut self, share: Option<PlanShare>) -> Explorer {
        self.plan_share = share;
        self
    }
}

impl PlanShare {
    /// Returns the share with the zero-based `index`, which must be less than `count`.
    pub fn new(index: usize, count: usize) -> PlanShare {
        assert!(index < count, "there is no share {index} of {count}");
        PlanShare {
            index,
            count,
            log: Arc::default(),
        }
    }

    /// Returns whether this machine is responsible for the alternative query plan at `position`
    /// among all alternatives. If so, logs the plan together with `before`, the machine's totals
    /// before it searches with that plan.
    pub(super) fn claim(&self, position: usize, plan: &PlanChoice, before: &PlanCoverage) -> bool {
        let is_own = position % self.count == self.index;
        if is_own {
            let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
            log.push((position, plan.clone(), before.clone()));
        }
        is_own
    }

    /// Clears the log of the plans that were explored. The exploration starts over after each
    /// finding, and then explores them again.
    pub(super) fn clear_log(&self) {
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        log.clear();
    }

    /// Returns the log of the alternative plans that this share has started to explore.
    pub fn log(&self) -> PlanLog {
        let log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        log.clone()
    }

    /// Combines the results of the machines among which the alternative query plans were divided
    /// into one result. `shares` must not be empty.
    pub fn combine(shares: &[(Exploration, PlanLog)]) -> Exploration {
        let mut shares = shares.to_vec();
        let mut passed = Vec::new();
        for (result, _) in &mut shares {
            if result.remainder != Remainder::Unknown {
                passed.append(&mut result.take_violations());
            }
        }
        let mut combined = PlanShare::combine_last_searches(&shares);
        for (result, _) in &shares {
            combined.scope.add_search(&result.scope);
        }
        combined.add_violations(passed);
        combined
    }

    /// Combines the results of the machines among which the alternative query plans were divided,
    /// into the result that a single machine would have had. The caller has removed the violations
    /// that a search continued past, so each result has at most the one at which it stopped.
    fn combine_last_searches(shares: &[(Exploration, PlanLog)]) -> Exploration {
        let results = || shares.iter().map(|(result, _)| result);
        // A result that still has the default mode ended in the search with the default plans. All
        // shares run that same search, so they can differ only in whether they ran out of
        // resources.
        let early = results().filter(|result| result.plans.mode == PlanMode::Default);
        let is_violated = |result: &&Exploration| result.verdict.violation().is_some();
        if let Some(result) = early.max_by_key(is_violated) {
            let violation = std::iter::once(result).chain(results()).find(is_violated);
            return violation.unwrap_or(result).clone();
        }
        let mut searches = Vec::new();
        for (result, log) in shares {
            for (at, (position, plan, before)) in log.iter().enumerate() {
                let next = log.get(at + 1).map(|(_, _, coverage)| coverage);
                // An exploration sets the number of plans in its scope only if it gets through all.
                let is_final = next.is_none() && result.scope.plans.is_none();
                let after = next.unwrap_or(&result.plans);
                searches.push((*position, plan, before, after, is_final, result));
            }
        }
        searches.sort_by_key(|(position, ..)| *position);

        let mut plans = PlanCoverage {
            mode: shares[0].0.plans.mode,
            ..PlanCoverage::default()
        };
        let mut first_unexplored = None;
        for (_, plan, before, after, is_final, result) in searches {
            // An undivided exploration would have skipped this plan, because its statement already
            // has a warning. This share did not know that, since another share found the warning.
            if has_warning(&plans.warnings, plan) && !is_final {
                continue;
            }
            add_difference(&mut plans, before, after);
            if is_final {
                return Exploration {
                    plans,
                    ..result.clone()
                };
            }
            if !plans.unexplored.is_empty() {
                first_unexplored.get_or_insert(result);
            }
        }
        let has_passed =
            |result: &&Exploration| matches!(result.verdict, Verdict::Holds | Verdict::Vacuous(_));
        let failed = first_unexplored
            .into_iter()
            .chain(results())
            .find(|r| !has_passed(r));
        let mut combined = failed.unwrap_or(&shares[0].0).clone();
        combined.scope.plans = Some(plans.explored);
        combined.scope.delayed_purge = plans.delayed_purge;
        combined.plans = plans;
        combined
    }
}

/// Adds the counts and warnings of the search with one alternative query plan to `total`. They are
/// the difference between one machine's totals `before` and `after` that search.
fn add_difference(total: &mut PlanCoverage, before: &PlanCoverage, after: &PlanCoverage) {
    total.explored += after.explored - before.explored;
    total.states += after.states - before.states;
    total.delayed_purge |= after.delayed_purge;
    total
        .warnings
        .extend_from_slice(&after.warnings[before.warnings.len()..]);
    total
        .unexplored
        .extend_from_slice(&after.unexplored[before.unexplored.len()..]);
}
