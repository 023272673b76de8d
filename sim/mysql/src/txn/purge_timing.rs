//! The timing of the purge, which is an alternative that the explorer searches.
//!
//! A real server removes delete-marked records in the background, and not at all while an older
//! read view is open. Until then, scans and duplicate checks lock them and the gaps around them
//! (MySQL manual, "Purge Configuration"). The simulator offers the two extremes.

use rowlock_model::plan::PlanChoice;

/// When delete-marked records are removed. Not part of the state, and not affected by undo.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PurgeTiming {
    /// As early as possible. No alternative is listed, as during the setup.
    #[default]
    Immediate,
    /// As early as possible, during a search.
    Explored {
        /// Whether any execution has removed a record, so that a delay could change its outcome.
        has_removed: bool,
    },
    /// Never.
    Delayed,
}

impl PurgeTiming {
    /// Returns the timing for a search with these alternatives.
    pub(crate) fn from_plans(plans: &[PlanChoice]) -> PurgeTiming {
        match plans.iter().any(PlanChoice::is_delayed_purge) {
            true => PurgeTiming::Delayed,
            false => PurgeTiming::Explored { has_removed: false },
        }
    }

    /// Returns the other timing, if it could have changed an execution so far.
    pub(crate) fn alternative(self) -> Option<PlanChoice> {
        (self == PurgeTiming::Explored { has_removed: true }).then(PlanChoice::delayed_purge)
    }

    /// Returns whether a record that no read view needs is removed now, and records that it is.
    pub(crate) fn removes_record(&mut self) -> bool {
        if let PurgeTiming::Explored { has_removed } = self {
            *has_removed = true;
        }
        *self != PurgeTiming::Delayed
    }
}
