//! What a check of programs tells its caller while it is still running.

use std::fmt;

use rowlock_model::fault::FaultKind;
use rowlock_model::number::with_separators;
use rowlock_model::work::Budget;
use rowlock_program::gauge::Gauge;

use super::attempt::Attempt;
use super::meter::Meter;
use crate::Bounds;

/// Is told what a check of programs does. `()` ignores it.
pub(crate) trait Listener {
    /// Is called before each search and each series of episodes.
    fn stage(&self, _stage: Stage) {}

    /// Is called with the latest result before episodes continue the check.
    fn interim(&self, _result: &Attempt) {}
}

impl Listener for () {}

/// The running stage of a check of programs. It is displayed with the steps that are left at that
/// moment, as in `searching without a fault (18,200 of 20,000 steps left)`.
#[derive(Clone, Debug)]
pub struct Stage {
    activity: String,
    budget: Budget,
    used: Gauge,
}

impl Stage {
    /// Describes the search of all orders within `bounds`.
    pub(super) fn search(bounds: &Bounds, meter: &Meter) -> Stage {
        let activity = match &*bounds.faults() {
            [] => "searching without a fault".to_owned(),
            _ => format!("searching with the faults `{}`", bounds.fault_list()),
        };
        Stage::new(activity, meter)
    }

    /// Describes a series of episodes with this kind of fault.
    pub(super) fn series(fault: Option<FaultKind>, is_sweep: bool, meter: &Meter) -> Stage {
        let activity = match fault.map(FaultKind::with_article) {
            None => "trying random orders without a fault".to_owned(),
            Some(noun) if is_sweep => format!("trying {noun} at each point"),
            Some(noun) => format!("trying {noun} at random"),
        };
        Stage::new(activity, meter)
    }

    /// Describes a search on a real database, which covers the kinds of faults one after another.
    pub(crate) fn on_server(server: &str, meter: &Meter) -> Stage {
        Stage::new(format!("searching on {server}"), meter)
    }

    fn new(activity: String, meter: &Meter) -> Stage {
        Stage {
            activity,
            budget: meter.budget,
            used: meter.gauge.clone(),
        }
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let activity = &self.activity;
        let used = self.used.steps();
        match self.budget.steps() {
            Some(all) => {
                let left = with_separators(all.saturating_sub(used));
                write!(
                    f,
                    "{activity} ({left} of {} steps left)",
                    with_separators(all)
                )
            }
            None => write!(f, "{activity} ({} steps so far)", with_separators(used)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_shows_the_steps_that_are_left_when_it_is_displayed() {
        let meter = Meter::start(Budget::Steps(2_000));
        let stage = Stage::series(Some(FaultKind::Crash), true, &meter);
        rowlock_model::work::charge(150);
        rowlock_program::gauge::publish();
        assert_eq!(
            stage.to_string(),
            "trying a crash at each point (1,850 of 2,000 steps left)"
        );
    }
}
