//! What a check of programs tells its caller while it is still running.

use std::fmt;

use rowlock_episodes::{Extent, Series};
use rowlock_model::fault::FaultKind;
use rowlock_model::number::with_separators;
use rowlock_model::work::Budget;
use rowlock_program::gauge::Gauge;

use super::attempt::Attempt;
use super::meter::{Meter, with_overdraft};
use crate::Bounds;

/// Is told what a check of programs does. `()` ignores it.
pub(crate) trait Listener {
    /// Is called before each search and each series of episodes.
    fn stage(&self, _stage: Stage) {}

    /// Is called with the result of the search before episodes follow it, and with that of each series of
    /// episodes that does not end the check.
    fn interim(&self, _result: &Attempt) {}
}

impl Listener for () {}

/// The running stage of a check of programs. It is displayed with the steps that are left at that
/// moment, as in `searching without a fault (18,200 of 20,000 steps left)`.
#[derive(Clone, Debug)]
pub struct Stage {
    pub(crate) activity: String,
    budget: Budget,
    /// The steps that the threads of the stage have used.
    used: Vec<Gauge>,
    /// The steps that the check had used when `budget` began to count.
    earlier: u64,
    /// The number of used steps at which the stage ends at the latest.
    limit: u64,
    /// Whether the stage may [extend](Meter::is_extended) the check.
    is_extended: bool,
    /// The activity that follows once `budget` is spent, if that is not the end of this one.
    sequel: Option<&'static str>,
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

    /// Describes a series of episodes, which may use `steps` steps at most.
    pub(crate) fn series(series: Series, steps: u64, meter: &Meter) -> Stage {
        let activity = match (series.fault.map(FaultKind::with_article), series.extent) {
            (None, Extent::Profile) => "following a job".to_owned(),
            (None, Extent::FirstRuns) => "trying other workloads".to_owned(),
            (None, _) => "trying orders without a fault".to_owned(),
            (Some(noun), Extent::CorePoints) => {
                format!("trying {noun} at the claim, the handler and the acknowledgment")
            }
            (Some(noun), Extent::AllPoints) => format!("trying {noun} at each place"),
            (Some(noun), Extent::RecoveryPoints) => format!("trying {noun} during a recovery"),
            (Some(noun), Extent::FirstRuns) => format!("trying {noun} with other workloads"),
            (Some(noun), _) => format!("trying {noun} at random"),
        };
        Stage {
            limit: meter.used() + steps,
            is_extended: meter.is_extended && series.is_essential(),
            ..Stage::new(activity, meter)
        }
    }

    /// Describes the shrinking of a counterexample, which has `steps` of its own. It must be called on the
    /// thread that shrinks, whose steps `gauge` counts.
    pub(crate) fn shrinking(gauge: &Gauge, steps: u64) -> Stage {
        rowlock_program::gauge::publish();
        let earlier = gauge.steps();
        Stage {
            activity: "shortening the counterexample".to_owned(),
            budget: Budget::Steps(steps),
            used: vec![gauge.clone()],
            earlier,
            limit: earlier + steps,
            is_extended: false,
            // The explanation runs the programs through the counterexample once more, in order to read their call stacks.
            sequel: Some("explaining the counterexample"),
        }
    }

    /// Describes the repetition of the runs that the HTML report shows, whose steps are not counted.
    pub(crate) fn examples() -> Stage {
        Stage {
            activity: "repeating runs for the HTML report".to_owned(),
            budget: Budget::Unlimited,
            used: Vec::new(),
            earlier: 0,
            limit: 0,
            is_extended: false,
            sequel: None,
        }
    }

    /// Describes a search on a real database, which covers the kinds of faults one after another.
    pub(crate) fn on_server(server: &str, meter: &Meter) -> Stage {
        Stage::new(format!("searching on {server}"), meter)
    }

    fn new(activity: String, meter: &Meter) -> Stage {
        Stage {
            activity,
            budget: meter.budget,
            used: vec![meter.gauge.clone(), meter.second_gauge.clone()],
            earlier: 0,
            limit: with_overdraft(meter.budget),
            is_extended: false,
            sequel: None,
        }
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let activity = &self.activity;
        if self.used.is_empty() {
            return f.write_str(activity);
        }
        let used: u64 = self.used.iter().map(Gauge::steps).sum();
        if let Some(sequel) = self.sequel.filter(|_| used >= self.limit) {
            let steps = with_separators(used - self.limit);
            return write!(f, "{sequel} ({steps} steps so far)");
        }
        let steps = match self.budget.steps() {
            Some(all) if used - self.earlier <= all => format!(
                "{} of {} steps left",
                with_separators(all - (used - self.earlier)),
                with_separators(all)
            ),
            Some(_) if self.is_extended => format!(
                "going on beyond the budget until every row has a result; {} steps so far",
                with_separators(used)
            ),
            Some(_) => format!(
                "finishing beyond the budget; at most {} steps left",
                with_separators(self.limit.saturating_sub(used))
            ),
            None => format!("{} steps so far", with_separators(used)),
        };
        match self.used.iter().map(Gauge::reserve_steps).sum() {
            0 => write!(f, "{activity} ({steps})"),
            reserve => write!(
                f,
                "{activity} ({steps}; long waits have taken {} more)",
                with_separators(reserve)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crashes(extent: Extent, meter: &Meter) -> Stage {
        let series = crate::episodes::series::tests::crashes(extent);
        Stage::series(series, meter.left_with_overdraft(), meter)
    }

    fn text_after(steps: u64, stage: &Stage) -> String {
        rowlock_model::work::charge(steps);
        rowlock_program::gauge::publish();
        stage.to_string()
    }

    #[test]
    fn a_stage_shows_the_steps_that_are_left_when_it_is_displayed() {
        let meter = Meter::start(Budget::Steps(2_000));
        let stage = crashes(Extent::AllPoints, &meter);
        assert_eq!(
            text_after(150, &stage),
            "trying a crash at each place (1,850 of 2,000 steps left)"
        );
        assert_eq!(
            text_after(2_000, &stage),
            "trying a crash at each place (finishing beyond the budget; at most 350 steps left)"
        );
        assert_eq!(
            text_after(100, &Stage::shrinking(&meter.gauge, 300)),
            "shortening the counterexample (200 of 300 steps left)"
        );
        assert_eq!(
            text_after(400, &Stage::shrinking(&meter.gauge, 300)),
            "explaining the counterexample (100 steps so far)"
        );
    }

    #[test]
    fn an_extended_check_says_that_it_goes_on() {
        let mut meter = Meter::start(Budget::Steps(2_000));
        meter.is_extended = true;
        assert_eq!(
            text_after(3_000, &crashes(Extent::CorePoints, &meter)),
            "trying a crash at the claim, the handler and the acknowledgment \
             (going on beyond the budget until every row has a result; 3,000 steps so far)"
        );
    }

    #[test]
    fn the_steps_of_long_waits_do_not_count_against_the_budget() {
        let meter = Meter::start(Budget::Steps(2_000));
        rowlock_model::work::charge(150);
        rowlock_model::work::draw_on_reserve(true);
        let text = text_after(9_000, &crashes(Extent::AllPoints, &meter));
        rowlock_model::work::draw_on_reserve(false);
        assert_eq!(
            text,
            "trying a crash at each place (1,850 of 2,000 steps left; long waits have taken 9,000 more)"
        );
    }

    #[test]
    fn the_runs_for_the_html_report_have_no_estimate() {
        let text = Stage::examples().to_string();
        assert_eq!(text, "repeating runs for the HTML report");
    }
}
