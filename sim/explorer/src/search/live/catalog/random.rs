//! Draws the plan of an episode at random: when its jobs arrive, which fault is injected where, and for
//! how long the workers keep running afterward.

use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::Loss;

use super::{AimedFault, Catalog, RACE_GATHERING, needs_statement};
use crate::search::live::plan::{
    Action, Fault, Injection, Moment, Order, OutageForm, Place, PlaceKind, Plan, Trigger, Victim,
    Wakener,
};
use crate::search::live::sampler::Sampler;
use crate::search::live::time::{
    LONG_SETTLING, MILLISECOND, SECOND, SETTLING, SHORT_SETTLING, max_length,
};

/// When a random fault strikes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timing {
    /// At one of the first statements of a worker.
    Starting,
    Idle,
    /// Just before or just after the step at a place.
    Adjacent,
    At(Moment),
}

impl Timing {
    /// Draws the timing of an outage or a shutdown.
    fn draw(sampler: &mut Sampler) -> Timing {
        match sampler.below(12) {
            0 => Timing::Starting,
            1..3 => Timing::Idle,
            3..5 => Timing::At(Moment::Before),
            5..8 => Timing::At(Moment::InFlight),
            8..10 => Timing::At(Moment::After),
            _ => Timing::At(Moment::NextWait),
        }
    }
}

impl Catalog {
    /// Draws the random plan of an episode. `places` are the statements and events at which a fault
    /// of `kind` can be injected, so the plan has no fault if there are none.
    pub(crate) fn random(&mut self, kind: Option<FaultKind>, places: &[Place]) -> Plan {
        let has_producer = self.roster.has_producer();
        let sampler = &mut self.sampler;
        let jobs = if has_producer {
            1 + sampler.below(3)
        } else {
            0
        };
        let arrivals = (0..jobs).map(|_| match sampler.below(3) {
            0 => Trigger::WithPreviousJob,
            1 => Trigger::AfterPreviousJob(sampler.log_uniform(10 * MILLISECOND, 5 * SECOND)),
            _ => Trigger::DuringStatement(sampler.below(8)),
        });
        let rules = Vec::from_iter(arrivals.map(|trigger| trigger.then(Action::AddJob)));
        // One episode in six has no fault. Those episodes discover the places for later faults, and
        // find the races that a fault would prevent.
        let kind = kind.filter(|_| sampler.chance(5, 6));
        let aimed = kind.and_then(|kind| {
            draw_fault(sampler, kind, max_length(kind, &self.bounds), places, jobs)
        });
        let abandons_work = aimed.is_some_and(|aimed| !aimed.fault.is_delay());
        // A long wait is the most expensive part of an episode, so it is chosen mainly after a
        // fault that can leave a lease to expire.
        let settling = if sampler.chance(1, if abandons_work { 4 } else { 32 }) {
            LONG_SETTLING
        } else if has_producer && sampler.chance(1, 2) {
            // No wait is needed, because the same workers keep running in the next episode.
            0
        } else {
            sampler.log_uniform(SECOND, SETTLING)
        };
        let settling = settling.max(SHORT_SETTLING * i64::from(abandons_work));
        let mut plan = self.settling_for(0, settling);
        plan.rules = rules;
        if self.sampler.chance(2, 3) {
            plan.order = Order::Disorderly;
        }
        if self.sampler.chance(1, 3) {
            plan.timers.gathering = RACE_GATHERING;
        }
        if let Some(aimed) = aimed {
            self.add_fault(&mut plan, aimed);
        }
        plan
    }
}

/// Draws a fault of `kind` that lasts for at most `longest` microseconds, in an episode with `jobs` jobs.
fn draw_fault(
    sampler: &mut Sampler,
    kind: FaultKind,
    longest: i64,
    places: &[Place],
    jobs: usize,
) -> Option<AimedFault> {
    let loss = sampler.pick(&[Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning])?;
    let (timing, mut injection) = match kind {
        FaultKind::Delay if longest == 0 => return None,
        FaultKind::Delay if sampler.chance(1, 4) => {
            (Timing::At(Moment::InFlight), Injection::SlowReply)
        }
        FaultKind::Delay => (Timing::Adjacent, Injection::Pause),
        FaultKind::Crash => (Timing::Adjacent, Injection::Crash),
        FaultKind::Drop => (Timing::At(Moment::Before), Injection::Drop(loss)),
        FaultKind::Kill => (Timing::At(Moment::Before), Injection::Kill(Victim::Sender)),
        FaultKind::Outage => (
            Timing::draw(sampler),
            Injection::Outage(OutageForm::nth(sampler.below(4))),
        ),
        FaultKind::Shutdown => (Timing::draw(sampler), Injection::Shutdown),
        // Only the sweep can judge a failed job, because that takes further runs.
        FaultKind::Error => return None,
    };
    let needs_statement =
        matches!(timing, Timing::At(moment) if needs_statement(injection, moment));
    let of_kind = |wanted| Vec::from_iter(places.iter().copied().filter(|p| p.kind == wanted));
    let weights = [
        (PlaceKind::Event, if needs_statement { 0 } else { 8 }),
        (PlaceKind::Write, 5),
        (PlaceKind::Read, 2),
        (PlaceKind::Other, 1),
    ];
    let known = weights.into_iter().filter(|(k, _)| !of_kind(*k).is_empty());
    let kinds = known.flat_map(|(kind, weight)| std::iter::repeat_n(kind, weight));
    let place_kind = sampler.pick(&Vec::from_iter(kinds))?;
    let has_late_rival = kind == FaultKind::Delay && jobs == 0 && sampler.chance(1, 2);
    let place = sampler.pick(&of_kind(place_kind))?;
    // If no process adds jobs, they come from the setup and their number is unknown.
    let passes = match jobs {
        _ if timing == Timing::Starting => sampler.below(4),
        0 => usize::from(sampler.chance(1, 8)),
        _ => sampler.below(jobs) * sampler.below(2),
    };
    let is_after = sampler.chance(1, 2);
    if is_after && let Injection::Kill(victim) = &mut injection {
        *victim = Victim::Random;
    }
    // The maximum delay is meant to outlast any lease. A random shorter one can end after
    // one timeout has fired but before the next.
    let length = if sampler.chance(2, 5) {
        longest
    } else {
        sampler.log_uniform(SECOND, longest.max(1))
    };
    let wakener = sampler.pick(&[
        Wakener::Event,
        Wakener::Event,
        Wakener::Write,
        Wakener::SamePlace,
        Wakener::Nothing,
    ])?;
    let program = place.program;
    let at = |moment| Trigger::At {
        place,
        moment,
        passes,
    };
    Some(AimedFault {
        trigger: match timing {
            Timing::Starting => Trigger::Statement { program, passes },
            Timing::Idle => Trigger::Idle { program },
            Timing::Adjacent if is_after => at(Moment::After),
            Timing::Adjacent => at(Moment::Before),
            Timing::At(moment) => at(moment),
        },
        fault: Fault {
            injection,
            length,
            wakener,
        },
        has_late_rival,
        is_retried: false,
    })
}

#[cfg(test)]
mod tests {
    use rowlock_model::verdict::Bounds;

    use super::*;
    use crate::search::live::roster::Roster;
    use crate::search::live::time::max_delay;

    fn plans(kind: FaultKind, bounds: &Bounds) -> Vec<Plan> {
        let place = |kind| Place {
            program: 0,
            site: u64::MAX,
            previous: None,
            kind,
        };
        let places = [PlaceKind::Event, PlaceKind::Write].map(place);
        let roster = Roster::of_queue(&[0, 0]);
        let mut catalog = Catalog::new(roster, bounds.clone(), Sampler::new(1, 1));
        Vec::from_iter((0..200).map(|_| catalog.random(Some(kind), &places)))
    }

    #[test]
    fn only_faults_of_the_requested_kind_are_drawn() {
        for kind in FaultKind::ALL {
            let drawn = Vec::from_iter(
                plans(kind, &Bounds::default())
                    .iter()
                    .filter_map(Plan::fault),
            );
            assert!(!drawn.is_empty());
            assert!(drawn.iter().all(|fault| fault.kind() == kind));
        }
    }

    #[test]
    fn pauses_stay_within_the_longest_delay_and_slow_replies_follow_statements() {
        for max_delay_ms in [1, 2_000, 3_600_000] {
            let bounds = Bounds {
                max_delay_ms,
                ..Bounds::default()
            };
            let plans = plans(FaultKind::Delay, &bounds);
            for rule in plans.iter().flat_map(|plan| &plan.rules) {
                if let Some((fault, place)) = rule.fault().zip(rule.trigger.place()) {
                    assert!((1..=max_delay(&bounds)).contains(&fault.length));
                    assert!(fault.injection == Injection::Pause || place.kind == PlaceKind::Write);
                }
            }
        }
    }

    #[test]
    fn every_plan_is_valid_and_is_read_back_as_it_was_written() {
        for kind in FaultKind::ALL {
            for plan in plans(kind, &Bounds::default()) {
                assert_eq!(plan.validate(), Ok(()));
                let text = serde_json::to_string(&plan).unwrap();
                assert_eq!(serde_json::from_str::<Plan>(&text).unwrap(), plan);
            }
        }
    }
}
