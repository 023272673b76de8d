//! The *catalog*, which makes the plans of all episodes. Each scenario is a function that returns a
//! [`Plan`], so neither a runner nor the judge knows which scenario it deals with.
//!
//! * This file has the plans with a few jobs and one fault, the [hold](Catalog::hold) and the [solo](Catalog::solo).
//! * `sweep` aims a fault at each point of the workers in turn.
//! * `job_path` finds the core points, with which a sweep begins, and `recovery` the points that only a fault reveals.
//! * `generator` chooses the parameters of the other runs, and `random` draws the plans of their episodes.
//! * `polls` finds the statements with which the workers look for jobs.
//! * `backlog` lets jobs age before the workers start, and adds enough of them to keep the workers busy.
//! * `rare_statements` times a batch so that it ends just after a periodic task, such as a reaper.
//! * `failure` makes the handler of a job fail.
//! * `simpler` proposes simpler plans for a run that violates a property.

pub(crate) mod backlog;
pub(crate) mod failure;
pub(crate) mod generator;
pub(crate) mod job_path;
pub(crate) mod polls;
pub(crate) mod random;
pub(crate) mod rare_statements;
pub(crate) mod recovery;
pub(crate) mod simpler;
pub(crate) mod sweep;

use std::collections::BTreeSet;

use rowlock_model::verdict::Bounds;

use crate::judge::Places;
use crate::plan::{
    Action, Fault, Injection, Moment, Order, Place, Plan, Punctuality, Rule, Settling, Timers,
    Trigger,
};
use crate::roster::Roster;
use crate::time::{
    LEAST_LATENESS, LONG_SETTLING, MILLISECOND, SECOND, SETTLING, SHORT_SETTLING, YEAR,
    allowed_lateness, max_delay,
};
use rowlock_testbed::sampler::Sampler;

/// The [gathering](Timers::gathering) of most episodes, in microseconds.
const GATHERING: i64 = 50 * MILLISECOND;

/// The [gathering](Timers::gathering) with which workers whose polls have drifted apart claim together
/// again, in microseconds.
const RACE_GATHERING: i64 = 2 * SECOND;

/// The product of the workers' points and the steps of their idle round above which timers are
/// [hurried](Timers::is_hurried). A sweep of all kinds has about ten episodes for each point, and a wait of an hour
/// takes about thirty rounds at the usual pace. A larger product therefore exceeds the default budget.
const COSTLY_SWEEP: usize = 100;

/// A fault with the point at which it strikes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AimedFault {
    pub(crate) trigger: Trigger,
    pub(crate) fault: Fault,
    /// Whether another worker starts only near the end of the fault's length, even if the fault takes no
    /// time. A program that exits when it finds a lease taken would otherwise never see that lease expire.
    /// The same applies to a worker that looks for abandoned jobs only when it starts.
    has_late_rival: bool,
    /// Whether an episode has already failed to reach the place of this fault.
    is_retried: bool,
    /// Whether this is the [brief twin](sweep::Sweep::add_brief_faults) of a longer fault.
    pub(crate) is_twin: bool,
    /// Whether it strikes during the recovery from [another fault](sweep::Sweep::cause_of).
    is_second: bool,
}

impl AimedFault {
    fn new(trigger: Trigger, fault: Fault) -> AimedFault {
        AimedFault {
            trigger,
            fault,
            has_late_rival: false,
            is_retried: false,
            is_twin: false,
            is_second: false,
        }
    }
}

/// Makes the plans of one series.
pub(crate) struct Catalog {
    roster: Roster,
    bounds: Bounds,
    sampler: Sampler,
    /// See [`Plan::runs_once`].
    pub(crate) runs_once: bool,
    /// See [`Timers::is_hurried`].
    is_hurried: bool,
}

impl Catalog {
    pub(crate) fn new(roster: Roster, bounds: Bounds, sampler: Sampler) -> Catalog {
        Catalog {
            // The first episode shows whether this is so.
            runs_once: !roster.has_producer(),
            is_hurried: false,
            roster,
            bounds,
            sampler,
        }
    }

    /// Chooses the pace of later plans, for workers that have these `places`, and take `idle_round` steps when
    /// all their timers fire.
    pub(crate) fn adapt_pace(&mut self, places: &Places, idle_round: usize) {
        let points = places.all().iter().filter(|place| place.is_work()).count();
        self.is_hurried = points * idle_round > COSTLY_SWEEP;
    }

    /// Returns the plan of an episode without a fault, in which `jobs` jobs arrive whenever the workers
    /// wait. If no process adds jobs, there are none.
    pub(crate) fn orderly(&mut self, jobs: usize) -> Plan {
        let seed = self.sampler.seed();
        self.seeded(seed, jobs)
    }

    /// Like [`orderly`](Self::orderly), but the plan is the same in every series, and draws no random number.
    pub(crate) fn fixed(&self, jobs: usize) -> Plan {
        let mut plan = self.seeded(Sampler::new(0, 0).seed(), jobs);
        plan.settling.awaits_listeners = false;
        plan
    }

    fn seeded(&self, seed: u64, jobs: usize) -> Plan {
        let jobs = if self.roster.has_producer() { jobs } else { 0 };
        Plan {
            seed,
            order: Order::Orderly,
            timers: Timers {
                punctuality: Punctuality::Usual,
                tolerance: LEAST_LATENESS,
                gathering: GATHERING,
                is_hurried: self.is_hurried,
                patience: None,
            },
            settling: Settling {
                // Without a producer, no later episode continues this run.
                micros: if jobs == 0 {
                    LONG_SETTLING
                } else {
                    SHORT_SETTLING
                },
                awaits_listeners: true,
                ..Settling::default()
            },
            cost_max: None,
            runs_once: self.runs_once,
            expected_states: Vec::new(),
            has_busier_table: false,
            rules: vec![prompt_job(); jobs],
        }
    }

    /// Like [`orderly`](Self::orderly), and the workers keep running for `settling` microseconds after
    /// the last job.
    pub(crate) fn settling_for(&mut self, jobs: usize, settling: i64) -> Plan {
        let mut plan = self.orderly(jobs);
        plan.settling.micros = settling;
        plan
    }

    /// Returns the plan in which a batch of jobs arrives before any worker reacts. A worker that listens
    /// for notifications finds only one job at a time otherwise.
    pub(crate) fn batch(&mut self) -> Plan {
        let mut plan = self.settling_for(0, 0);
        plan.rules = burst(sweep::BATCH_JOBS);
        plan
    }

    /// Like [`orderly`](Self::orderly), with a fault. Several jobs arrive before any worker reacts.
    pub(crate) fn faulty(&mut self, jobs: usize, aimed: AimedFault) -> Plan {
        let mut plan = self.orderly(jobs);
        if plan.jobs() > 1 {
            plan.rules = burst(jobs);
        }
        self.add_fault(&mut plan, aimed);
        if plan.has_late_start() {
            plan.settling.micros = SETTLING;
        }
        plan
    }

    /// Returns the plan in which a worker pauses for the maximum delay, just after it has reported its job at `handler`.
    pub(crate) fn longest_pause(&self, handler: Place) -> Plan {
        let pause = Fault::new(Injection::Pause, max_delay(&self.bounds));
        let mut plan = self.fixed(1);
        self.add_fault(
            &mut plan,
            AimedFault::new(Trigger::at(handler, Moment::After), pause),
        );
        plan
    }

    fn add_fault(&self, plan: &mut Plan, aimed: AimedFault) {
        plan.rules
            .push(aimed.trigger.then(Action::Inject(aimed.fault)));
        let place = aimed.trigger.place().filter(|_| aimed.has_late_rival);
        if let Some(rival) = place.and_then(|place| self.rival(place.program)) {
            let trigger = Trigger::LateInFault {
                // A worker that keeps running may take a job over only in its periodic maintenance.
                lead_max: if self.runs_once { SETTLING } else { YEAR },
                // An enqueued job takes time to reach the fault.
                onset: (plan.jobs() > 0).then_some(SETTLING),
            };
            plan.rules.push(trigger.then(Action::Start(vec![rival])));
        }
    }

    /// Returns the worker that starts late if a fault strikes `program`, whose first instance starts as usual.
    fn rival(&self, program: usize) -> Option<usize> {
        let struck = self.roster.instances(program).next()?;
        // An enqueued job may need the other programs, such as a scheduler, to reach the fault.
        let may_be_late =
            |worker| !self.roster.has_producer() || self.roster.program(worker) == program;
        let mut workers = self.roster.indexes();
        workers.rfind(|worker| *worker != struck && may_be_late(*worker))
    }

    /// Returns the longest [gathering](Timers::gathering) that stays within the bounds.
    fn strict_gathering(&self) -> i64 {
        RACE_GATHERING.min(allowed_lateness(&self.bounds))
    }

    /// Returns the plan of a *hold*: two jobs arrive together, and the first worker that is about to take the
    /// step at `place` waits until the other has nothing left to do. No time passes, so this is no fault.
    ///
    /// The search has only one job, and random orders rarely let a whole job overtake another. For example, a
    /// relay with a cursor skips a row only if a later row is inserted, committed and relayed before it commits.
    ///
    /// If the workers' polls `are_apart`, their timers are late enough to fire together, as far as the bounds allow.
    pub(crate) fn hold(&mut self, place: Place, are_apart: bool) -> Plan {
        let mut plan = self.batch();
        plan.timers.gathering = if are_apart {
            SETTLING.min(allowed_lateness(&self.bounds))
        } else {
            self.strict_gathering()
        };
        plan.rules
            .push(Trigger::at(place, Moment::Before).then(Action::Hold));
        plan
    }

    /// Returns the plans that follow a fault whose worker is still running. That worker gets a fresh job while its rival is
    /// idle, and the two then race for another. A fault may have ended the thread that renews its leases, or the session that
    /// kept its rival out. `poll` is the digest of a poll, and `place` is the first on the path of a job.
    pub(crate) fn aftermath(&mut self, poll: Option<u64>, place: Place) -> [Plan; 2] {
        let mut fresh = self.orderly(1);
        if let Some(site) = poll {
            fresh.rules[0].trigger = Trigger::Poll { site };
        }
        fresh.rules.push(Trigger::Now.then(Action::PreferStruck));
        let mut race = self.orderly(1);
        race.order = Order::Racing;
        race.timers.gathering = self.strict_gathering();
        race.rules
            .push(Trigger::at(place, Moment::Before).then(Action::Hold));
        [fresh, race].map(|mut plan| {
            plan.settling = Settling::default();
            plan
        })
    }

    /// Returns the plan of a *solo*, which tests whether a worker that is [in doubt](super::history::Doubt)
    /// still takes jobs. As long as another worker does the work, no property shows that it has stopped.
    ///
    /// A solo suspends the other workers and adds a job. If the job is still waiting after `patience`
    /// microseconds, the others crash, which frees the lock of a leader. If the job is then lost, `worker`
    /// is restarted. It is *stalled* if it takes the job after that, and also in the same run without the faults.
    ///
    /// `handlers` are the programs that are known to finish jobs. Any other, such as a scheduler, keeps
    /// running, since the tested worker may depend on it.
    pub(crate) fn solo(&self, worker: usize, patience: i64, handlers: &BTreeSet<usize>) -> Plan {
        let is_other =
            |other: &usize| *other != worker && handlers.contains(&self.roster.program(*other));
        let others = Vec::from_iter(self.roster.indexes().filter(is_other));
        let mut plan = self.fixed(1);
        plan.rules.extend([
            Trigger::Now.then(Action::Suspend(others.clone())),
            Trigger::JobWaiting(patience).then(Action::Crash(others)),
            Trigger::JobLost { suspect: worker }.then(Action::Crash(vec![worker])),
        ]);
        plan
    }
}

/// Returns the rule that adds a job as soon as the workers wait.
fn prompt_job() -> Rule {
    Trigger::AfterPreviousJob(0).then(Action::AddJob)
}

/// Returns the rules that add `jobs` jobs before any worker reacts.
fn burst(jobs: usize) -> Vec<Rule> {
    vec![Trigger::WithPreviousJob.then(Action::AddJob); jobs]
}

/// Returns whether a fault is aimed only at statements, and not at events, if it strikes at this moment.
fn needs_statement(injection: Injection, moment: Moment) -> bool {
    match injection {
        Injection::SlowReply | Injection::SlowStatement | Injection::Drop(_) => true,
        Injection::Outage(_) | Injection::Shutdown => {
            matches!(moment, Moment::Before | Moment::InFlight)
        }
        Injection::Crash
        | Injection::Pause
        | Injection::Kill(_)
        | Injection::Error
        | Injection::HandlerCrash
        | Injection::LateCommit => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::PlaceKind;

    #[test]
    fn a_late_rival_runs_the_struck_program_unless_the_jobs_come_from_the_setup() {
        let late_workers = |programs: &[usize], has_producer: bool| {
            let mut roster = Roster::of_queue(programs);
            roster.producer.take_if(|_| !has_producer);
            let place = Place {
                program: 0,
                site: 1,
                previous: None,
                kind: PlaceKind::Write,
            };
            let pause = Fault::new(Injection::Pause, SECOND);
            let aimed = AimedFault {
                has_late_rival: true,
                ..AimedFault::new(Trigger::at(place, Moment::After), pause)
            };
            let plan = Catalog::new(roster, Bounds::default(), Sampler::new(1, 1)).faulty(1, aimed);
            assert_eq!(plan.validate(), Ok(()));
            Vec::from_iter(plan.workers())
        };
        assert_eq!(late_workers(&[0, 0, 1], true), [1]);
        assert_eq!(late_workers(&[0, 1], true), [0; 0]);
        assert_eq!(late_workers(&[0, 1], false), [1]);
        assert_eq!(late_workers(&[1, 0], false), [0]);
    }
}
