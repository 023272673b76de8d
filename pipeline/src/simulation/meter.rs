//! Keeps the account of the [steps](work) that one check of programs has used.

use rowlock_model::work::{self, Allowance, Budget};
use rowlock_program::gauge::{Attachment, Gauge};

/// More steps than any check can use.
const ENDLESS: u64 = u64::MAX / 4;

/// The account of one check. Its methods must not be called while another [`Allowance`] is in force.
#[derive(Debug)]
pub(crate) struct Meter {
    pub(crate) budget: Budget,
    /// An allowance that never runs out. What is missing from it is what the check has used.
    _all: (Allowance, Attachment),
    /// The steps that the check has used, for the display of progress.
    pub(super) gauge: Gauge,
}

impl Meter {
    pub(crate) fn start(budget: Budget) -> Meter {
        let gauge = Gauge::default();
        Meter {
            budget,
            _all: (Allowance::extra(ENDLESS), gauge.attach()),
            gauge,
        }
    }

    pub(crate) fn used(&self) -> u64 {
        ENDLESS - work::left()
    }

    /// Returns the steps that remain of the budget.
    pub(crate) fn left(&self) -> u64 {
        self.total().saturating_sub(self.used())
    }

    /// Returns the steps that remain if the check overdraws its budget by a quarter, as it may in
    /// order to finish an episode or to refine a violation.
    pub(crate) fn left_with_overdraft(&self) -> u64 {
        with_overdraft(self.budget).saturating_sub(self.used())
    }

    fn total(&self) -> u64 {
        self.budget.steps().unwrap_or(ENDLESS).min(ENDLESS)
    }
}

/// Returns the number of steps that a check with `budget` may use at most.
pub(crate) fn with_overdraft(budget: Budget) -> u64 {
    budget
        .steps()
        .map_or(ENDLESS, |steps| steps.saturating_add(steps / 4))
}

/// Keeps the work that follows out of the account, until the result is dropped. The setup is not
/// counted, because a large one would leave no steps for the check itself.
pub(crate) fn uncounted() -> (Allowance, Attachment) {
    (Allowance::extra(ENDLESS), Gauge::default().attach())
}
