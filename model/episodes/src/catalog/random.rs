//! Draws the plans of the episodes in a [generated](super::generator) run: when their jobs arrive, which fault
//! is injected where, and for how long the workers keep running afterward.

use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::Loss;

use super::generator::{Burst, GeneratedRun, Workload, batch_strikes};
use super::job_path::{CorePoint, JobPath};
use super::{AimedFault, Catalog, RACE_GATHERING, burst, needs_statement, prompt_job};
use crate::plan::{
    Action, Fault, Injection, Moment, Order, OutageForm, Place, PlaceKind, Plan, Rule, Trigger,
    Victim, Wakener,
};
use crate::time::{LONG_SETTLING, MILLISECOND, SECOND, SETTLING, SHORT_SETTLING, max_length};
use rowlock_testbed::sampler::Sampler;

/// How far a generated run has come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The number of episodes that it has had.
    pub(crate) episodes: u32,
    /// The number of steps of the budget that remain for it.
    pub(crate) steps_left: u64,
}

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
    /// Draws the plan of the next episode of `run`. `places` are the statements and events at which a fault
    /// can be injected, so the plan has no fault if there are none.
    pub(crate) fn generated(
        &mut self,
        run: &GeneratedRun,
        progress: Progress,
        workload: &Workload,
        places: &[Place],
    ) -> Plan {
        let parameters = run.parameters;
        let mut plan = self.settling_for(0, 0);
        plan.order = parameters.order;
        if self.roster.has_producer() {
            plan.rules = self.arrivals(run, progress, workload);
        }
        if parameters.order == Order::Racing {
            // Only a repeated job counts once timers were later than the bounds allow, so the first half
            // of the episodes stays within them.
            let is_late =
                2 * progress.episodes >= run.episodes || 2 * progress.steps_left <= run.steps;
            plan.timers.gathering = if is_late && self.roster.has_contract {
                RACE_GATHERING
            } else {
                self.strict_gathering()
            };
        } else if !run.is_aimed && self.sampler.chance(1, 3) {
            plan.timers.gathering = RACE_GATHERING;
        }
        if matches!(parameters.burst, Burst::Full | Burst::Many) {
            // The lateness of each timer in a handler would add up over the jobs of a batch.
            plan.timers.tolerance = 0;
        }
        if parameters.has_overlap {
            self.overlap_commits(&mut plan, &workload.polls, progress.episodes as usize);
            return plan;
        }
        let aimed = parameters.fault.and_then(|kind| {
            let longest = max_length(kind, &self.bounds);
            if run.is_aimed {
                let turn = progress.episodes as usize;
                return fault_at_first_job(kind, turn, longest, &workload.path);
            }
            // One episode in six has no fault. Those episodes discover the places for later faults, and
            // find the races that a fault would prevent.
            let has_fault = self.sampler.chance(5, 6);
            let sampler = &mut self.sampler;
            has_fault.then(|| draw_fault(sampler, kind, longest, places, plan.jobs()))?
        });
        let abandons_work = aimed.is_some_and(|aimed| !aimed.fault.is_delay());
        let is_race = parameters.order == Order::Racing && aimed.is_none();
        if !run.is_aimed && !is_race {
            plan.settling.micros = self.draw_settling(abandons_work);
        }
        if abandons_work {
            plan.settling.micros = plan.settling.micros.max(SHORT_SETTLING);
        }
        if let Some(aimed) = aimed {
            self.add_fault(&mut plan, aimed);
        }
        plan
    }

    /// Draws the number of jobs in a burst of this size, for which `steps` steps of the budget remain.
    pub(crate) fn draw_jobs(&mut self, size: Burst, steps: u64, workload: &Workload) -> usize {
        match size {
            Burst::One => 1,
            Burst::Few => 1 + self.sampler.below(self.roster.workers.len().max(2) + 1),
            Burst::Full => workload.load.map_or(1, |load| load.jobs),
            Burst::Many => {
                let most = workload.affordable_jobs(steps).max(1);
                most - self.sampler.below(most.div_ceil(2))
            }
        }
    }

    /// Draws the rules that add the jobs of the next episode of `run`.
    fn arrivals(
        &mut self,
        run: &GeneratedRun,
        progress: Progress,
        workload: &Workload,
    ) -> Vec<Rule> {
        let size = run.parameters.burst;
        let jobs = self.draw_jobs(size, progress.steps_left, workload);
        match size {
            Burst::One => vec![prompt_job()],
            Burst::Many if run.is_aimed => {
                burst(jobs.max(workload.lasting_jobs(self.roster.workers.len())))
            }
            Burst::Full | Burst::Many => burst(jobs),
            // All workers can claim at the same moment only if each of them finds a job.
            Burst::Few
                if run.parameters.order == Order::Racing && progress.episodes.is_multiple_of(2) =>
            {
                burst(jobs.max(self.roster.workers.len()))
            }
            Burst::Few => {
                let sampler = &mut self.sampler;
                let triggers = (0..jobs).map(|_| match sampler.below(3) {
                    0 => Trigger::WithPreviousJob,
                    1 => {
                        Trigger::AfterPreviousJob(sampler.log_uniform(10 * MILLISECOND, 5 * SECOND))
                    }
                    _ => Trigger::DuringStatement(sampler.below(8)),
                });
                Vec::from_iter(triggers.map(|trigger| trigger.then(Action::AddJob)))
            }
        }
    }

    /// Draws for how long the workers keep running after the last job. A long wait is the most expensive part
    /// of an episode, so it is chosen mainly after a fault that `abandons_work`, whose lease must expire.
    fn draw_settling(&mut self, abandons_work: bool) -> i64 {
        if self.sampler.chance(1, if abandons_work { 4 } else { 32 }) {
            LONG_SETTLING
        } else if self.roster.has_producer() && self.sampler.chance(1, 2) {
            // No wait is needed, because the same workers keep running in the next episode.
            0
        } else {
            self.sampler.log_uniform(SECOND, SETTLING)
        }
    }

    /// Lets the first job of `plan` [commit late](Injection::LateCommit), after a second one. Both are added just
    /// before one of the `polls`, with which the episodes take `turn`s, so that a worker sees only the second.
    fn overlap_commits(&self, plan: &mut Plan, polls: &[u64], turn: usize) {
        let (fault, job) = if let Some(at) = turn.checked_rem(polls.len()) {
            let poll = Trigger::Poll { site: polls[at] };
            (poll, poll)
        } else {
            // The notification of the second job wakes these workers.
            let mut workers = self.roster.workers.values();
            let program = workers.next().map_or(0, |worker| worker.program);
            (Trigger::Idle { program }, Trigger::AfterPreviousJob(0))
        };
        let later_jobs = burst(plan.jobs().max(2) - 1);
        plan.rules = vec![
            fault.then(Action::Inject(Fault::new(Injection::LateCommit, 0))),
            job.then(Action::AddJob),
        ];
        plan.rules.extend(later_jobs);
    }

    /// Returns the plans of the episodes in which one worker starts only when another has claimed the job, as when a
    /// deployment adds a worker. Each [claim](JobPath::claims) of `path` has one, unless the program has only one instance.
    pub(crate) fn late_workers(&self, path: &JobPath) -> Vec<Plan> {
        let plans = path
            .claims()
            .filter_map(|claim| self.late_worker(path, claim));
        plans.collect()
    }

    fn late_worker(&self, path: &JobPath, claim: Place) -> Option<Plan> {
        let handler = path.place_of(CorePoint::Handler)?;
        let start = Action::Start(vec![self.rival(handler.program)?]);
        let mut plan = self.fixed(1);
        plan.rules.extend([
            Trigger::at(claim, Moment::After).then(start.clone()),
            // A handler that takes no time would otherwise be over before the new worker has connected.
            Trigger::at(handler, Moment::Before).then(Action::Hold),
            // The workers may need each other in order to claim a job.
            Trigger::JobWaiting(SETTLING).then(start),
        ]);
        Some(plan)
    }
}

/// Returns the fault of `kind` for the [strike at a batch](batch_strikes) with the index `turn`. A pause or an outage
/// lasts for `longest` microseconds.
fn fault_at_first_job(
    kind: FaultKind,
    turn: usize,
    longest: i64,
    path: &JobPath,
) -> Option<AimedFault> {
    if kind == FaultKind::Delay && longest == 0 {
        return None;
    }
    let &(injection, trigger) = batch_strikes(kind, path).get(turn)?;
    Some(AimedFault::new(trigger, Fault::new(injection, longest)))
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
        is_twin: false,
        is_second: false,
    })
}

#[cfg(test)]
mod tests {
    use rowlock_model::verdict::Bounds;

    use super::*;
    use crate::roster::Roster;
    use crate::time::max_delay;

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
        let run = GeneratedRun::with_random_faults(kind);
        let progress = Progress {
            episodes: 0,
            steps_left: run.steps,
        };
        let workload = Workload::default();
        Vec::from_iter((0..200).map(|_| catalog.generated(&run, progress, &workload, &places)))
    }

    #[test]
    fn only_faults_of_the_requested_kind_are_drawn() {
        for kind in FaultKind::ALL {
            let drawn = Vec::from_iter(
                plans(kind, &Bounds::default())
                    .iter()
                    .filter_map(Plan::fault),
            );
            assert_eq!(drawn.is_empty(), kind == FaultKind::Error);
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
