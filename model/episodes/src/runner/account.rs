//! Decides whether the budget or the [reserve](work) pays for the steps of an episode, and ends one for which neither can.

use std::ops::Range;

use rowlock_model::work;
use rowlock_testbed::{Abort, Error};

use super::state::{Episode, Stop};
use crate::history::{Ending, LostJob};

/// The number of steps with exact timers that the budget pays for in an [essential](Account::is_essential) episode.
const BUDGETED_STEPS: usize = 500;

/// The steps that the episodes may take beyond the thread's allowance.
#[derive(Clone, Debug)]
pub(crate) struct Account {
    /// The counts of [spent steps](work::spent) at which an episode still continues if it awaits a job.
    pub(crate) grace: Range<u64>,
    /// The count of [steps from the reserve](work::reserve_spent) at which that is used up.
    pub(crate) reserve_end: u64,
    /// The time in microseconds that the next episodes must last in order to be of any use. One that the reserve
    /// cannot pay for is given up early.
    pub(crate) least_wait: i64,
    /// Whether the reserve also pays for the long handlers of ordinary episodes, because a row cannot do without them.
    pub(crate) is_essential: bool,
    /// Whether the reserve pays for ordinary episodes in full, as long as it lasts.
    pub(crate) is_extra: bool,
    /// Whether the whole series ends where an ordinary episode would begin a horizon.
    pub(crate) stops_at_suspect: bool,
}

impl Account {
    pub(crate) fn reserve_left(&self) -> u64 {
        self.reserve_end.saturating_sub(work::reserve_spent())
    }
}

/// The steps that count toward the [limit](crate::plan::Plan::cost_max) of an episode.
#[derive(Default)]
pub(super) struct Cost {
    pub(super) steps: u64,
    /// The count of [spent steps](work::spent) at the last update, if the steps since then count.
    since: Option<u64>,
}

impl Cost {
    /// Adds the steps since the last update. `is_counting` says whether those until the next one count.
    pub(super) fn update(&mut self, is_counting: bool) {
        self.steps += self.since.map_or(0, |since| work::spent() - since);
        self.since = is_counting.then(work::spent);
    }
}

impl Episode<'_> {
    /// Chooses what pays for the next step. `awaits_job` says whether the rest of the episode decides about a loss.
    ///
    /// # Errors
    /// Ends the episode if nothing can.
    pub(super) fn pay(&mut self, account: &Account, awaits_job: bool) -> Result<(), Stop> {
        let pace = &self.run.pace;
        if account.stops_at_suspect && pace.suspect().is_some() && !self.plan.is_exact() {
            let reason = "a job may have been lost".to_owned();
            return Err(Abort::Error(Error::Interrupted(reason)).into());
        }
        let horizon = pace.horizon();
        let is_long = pace.is_exact() && pace.exact_steps() > BUDGETED_STEPS;
        let needs_reserve = self.plan.is_exact() || horizon.is_some();
        let remaining = account.least_wait - (self.now() - self.summary().episode.since);
        let missing = horizon.map_or(0, |it| it.steps_for(remaining.max(0)));
        let draws = (needs_reserve || account.is_extra || (account.is_essential && is_long))
            && missing < account.reserve_left();
        work::draw_on_reserve(draws);
        let has_budget =
            !work::is_exhausted() || (awaits_job && account.grace.contains(&work::spent()));
        if draws || (has_budget && !needs_reserve) {
            return Ok(());
        }
        let suspect = pace.suspect().map(|lost| LostJob {
            evidence: None,
            ..lost.clone()
        });
        if horizon.is_some() {
            self.end_horizon();
        }
        Err(Stop::End(suspect.map_or(Ending::OutOfBudget, Ending::Lost)))
    }
}
