//! Keeps the account of the [steps](work) that one check of programs has used.
//!
//! A check may overdraw its budget by a quarter, in order to finish an episode or to refine a
//! violation. It may also use up to `EXTENSION` times a default budget, in order to inject each
//! fault at the core points. The long waits with exact timers have a reserve of their own.

use std::cell::RefCell;

use rowlock_episodes::RESERVE_FACTOR;
use rowlock_model::work::{self, Allowance, Budget, StageCost};
use rowlock_program::gauge::{Attachment, Gauge};

/// More steps than any check can use.
const ENDLESS: u64 = u64::MAX / 4;

/// How many times its budget an [extended](Meter::is_extended) check may use.
const EXTENSION: u64 = 5;

/// The account of one check. Its methods must not be called while another [`Allowance`] is in force.
#[derive(Debug)]
pub(crate) struct Meter {
    pub(crate) budget: Budget,
    /// Whether the check continues beyond its budget until every row of its table has its core points.
    pub(crate) is_extended: bool,
    stages: RefCell<Vec<StageCost>>,
    /// An allowance that never runs out. What is missing from it is what the check has used.
    _all: (Allowance, Attachment),
    /// The steps that this thread has used, for the display of progress.
    pub(crate) gauge: Gauge,
    /// The same for the second thread of the episodes.
    pub(crate) second_gauge: Gauge,
}

impl Meter {
    pub(crate) fn start(budget: Budget) -> Meter {
        let gauge = Gauge::default();
        Meter {
            budget,
            is_extended: false,
            stages: RefCell::default(),
            _all: (Allowance::extra(ENDLESS), gauge.attach()),
            gauge,
            second_gauge: Gauge::default(),
        }
    }

    pub(crate) fn used(&self) -> u64 {
        ENDLESS - work::left()
    }

    /// Adds `steps` that the second thread has used, and that its gauge has already counted.
    pub(crate) fn charge_second_thread(&self, steps: u64) {
        let _uncounted = Gauge::default().attach();
        work::charge(steps);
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

    /// Returns the steps that remain for the core points of the table.
    pub(crate) fn left_for_core_points(&self) -> u64 {
        self.core_limit().saturating_sub(self.used())
    }

    /// Returns the number of steps after which no further episode at a core point begins.
    pub(crate) fn core_limit(&self) -> u64 {
        self.total() * if self.is_extended { EXTENSION } else { 1 }
    }

    /// Returns the steps that remain of the reserve.
    pub(crate) fn reserve_left(&self) -> u64 {
        let used = self.stages.borrow().iter().map(|it| it.reserve_steps).sum();
        let all = self.total().saturating_mul(RESERVE_FACTOR).min(ENDLESS);
        all.saturating_sub(used)
    }

    /// Returns the number of steps for repeating saved episodes, which may have overdrawn the budget of their check.
    pub(crate) fn replay_limit(&self) -> u64 {
        self.core_limit() + 2 * self.overdraft()
    }

    /// Returns the number of steps by which the check may overdraw its budget.
    pub(crate) fn overdraft(&self) -> u64 {
        with_overdraft(self.budget) - self.total()
    }

    /// Adds `cost` to the stage with the same activity, or else appends it.
    pub(crate) fn add_stage(&self, cost: StageCost) {
        let mut stages = self.stages.borrow_mut();
        match stages.iter_mut().find(|it| it.activity == cost.activity) {
            Some(stage) => {
                stage.steps += cost.steps;
                stage.rounds += cost.rounds;
                stage.starts += cost.starts;
                stage.reserve_steps += cost.reserve_steps;
            }
            None if cost.steps + cost.reserve_steps > 0 => stages.push(cost),
            None => {}
        }
    }

    /// Returns the stages so far, whose steps add up to those that the check has [used](Self::used).
    pub(crate) fn stages(&self) -> Vec<StageCost> {
        let named: u64 = self.stages.borrow().iter().map(|stage| stage.steps).sum();
        self.add_stage(StageCost {
            activity: "comparing runs of the programs".to_owned(),
            steps: self.used().saturating_sub(named),
            ..StageCost::default()
        });
        self.stages.borrow().clone()
    }

    /// Returns the number of steps in the budget.
    pub(crate) fn total(&self) -> u64 {
        self.budget.steps().unwrap_or(ENDLESS).min(ENDLESS)
    }
}

/// Returns the steps of `budget` with its overdraft.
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
