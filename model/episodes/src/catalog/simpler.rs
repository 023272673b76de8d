//! Proposes simpler runs for a counterexample, by removing rules and episodes and by lowering numbers.
//!
//! Each function is one *pass*. It returns its candidates with the simplest first, and the shrinker keeps
//! the first one that violates the same property.

use rowlock_model::fault::FaultKind;

use super::{Catalog, prompt_job};
use crate::history::{InjectedFault, Summary};
use crate::judge::Finding;
use crate::plan::{Action, Order, Plan, Rule, Trigger};
use crate::time::{BRIEF, FINAL_SETTLING, SECOND, SETTLING, SHORT_SETTLING};

/// The lengths to which an outage, a late start or the age of a backlog is shortened in a counterexample
/// if possible, in microseconds. A confirmation can wait that long in real time.
const CONFIRMABLE_WAITS: [i64; 3] = [BRIEF, 40 * SECOND, 115 * SECOND];

/// The number of steps beyond which an exact run is too long to read.
const READABLE_STEPS: usize = 2_000;

/// Returns the plans of the exact run with this `summary` with the usual timers, if that run needs too many `steps` to show
/// its result. Its witness has decided that result, so a run with skips may illustrate it.
pub(crate) fn with_skips(summary: &Summary, steps: usize) -> Option<Vec<Plan>> {
    let mut plans = Vec::from_iter(summary.plans.iter().map(Plan::inexact));
    let last = plans.last_mut()?;
    // Only the longest wait may go beyond the maximum delay.
    last.settling.micros = last.settling.micros.max(FINAL_SETTLING);
    (steps > READABLE_STEPS && summary.plan().is_exact()).then_some(plans)
}

/// A run that violates a property.
#[derive(Clone, Copy)]
pub(crate) struct Original<'a> {
    pub(crate) summary: &'a Summary,
    pub(crate) finding: &'a Finding,
}

/// A simpler run that may violate the same property.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) plans: Vec<Plan>,
    /// Whether a [solo](Catalog::solo) follows the plans. Its worker is known only once they have run.
    pub(crate) ends_with_solo: bool,
    /// The candidate is simpler only if its counterexample has fewer steps than this.
    pub(crate) steps_limit: usize,
}

impl From<Vec<Plan>> for Candidate {
    fn from(plans: Vec<Plan>) -> Candidate {
        Candidate {
            plans,
            ends_with_solo: false,
            steps_limit: usize::MAX,
        }
    }
}

/// A function that proposes candidates for a run.
pub(crate) type Pass = fn(Original<'_>) -> Vec<Candidate>;

/// The passes for a run in which no worker has [stalled](Original::may_have_stall), in their order.
pub(crate) const PASSES: [Pass; 5] = [
    fewer_episodes,
    one_fault,
    shorter_delay,
    confirmable_fault,
    shorter_advance,
];

impl Original<'_> {
    /// Returns whether a worker has stalled, or a job is lost although the only fault was an outage of
    /// idle workers. They have then probably all stalled.
    pub(crate) fn may_have_stall(self) -> bool {
        let is_idle_outage = |only: &InjectedFault| {
            only.fault.kind() == FaultKind::Outage && matches!(only.trigger, Trigger::Idle { .. })
        };
        self.finding.stall.is_some()
            || (self.finding.wait_micros.is_some()
                && matches!(&self.summary.faults[..], [only] if is_idle_outage(only)))
    }

    /// Returns the plans of a run that has only the last episode, without its fault. There is none if
    /// the original has no fault.
    pub(crate) fn without_faults(self) -> Option<Vec<Plan>> {
        self.summary.faults.last()?;
        let last = self.last_episode(self.summary.since)?;
        Some(vec![last.without_faults()])
    }

    /// Returns the plan of the last episode, as it must be to stand alone. The pauses and the earlier
    /// episodes may have mattered only because they let time pass, so it waits twice as long as the
    /// original has taken from the time `since`.
    fn last_episode(self, since: i64) -> Option<Plan> {
        let mut plan = self.summary.plans.last()?.clone();
        plan.settling.outlast(self.finding.end.micros - since);
        plan.settling.steps_max = None;
        if let Some(patience) = &mut plan.timers.patience {
            *patience = plan.settling.micros.max(*patience);
        }
        Some(plan)
    }

    /// Iterates over the rules that belong to an injected fault.
    fn rules_of(self, injected: &InjectedFault) -> impl Iterator<Item = Rule> {
        let rules = self.summary.plans[injected.episode].rules.iter();
        rules.filter(|rule| rule.belongs_to_fault()).cloned()
    }

    /// Returns the run in which the last planned fault has this length.
    fn with_fault_length(self, length: i64) -> Candidate {
        let mut plans = self.summary.plans.clone();
        if let Some(plan) = plans.iter_mut().rfind(|plan| plan.fault().is_some()) {
            set_fault_length(plan, length);
        }
        plans.into()
    }
}

fn set_fault_length(plan: &mut Plan, length: i64) {
    for rule in &mut plan.rules {
        if let Action::Inject(fault) = &mut rule.action {
            fault.length = length;
        }
    }
}

/// Lets each fault of the plan strike at the first opportunity.
fn remove_passes(plan: &mut Plan) {
    let faulty = plan.rules.iter_mut().filter(|rule| rule.fault().is_some());
    for passes in faulty.filter_map(|rule| rule.trigger.passes_mut()) {
        *passes = 0;
    }
}

/// Iterates over the [`CONFIRMABLE_WAITS`] that are less than `length`.
fn waits_below(length: i64) -> impl Iterator<Item = i64> {
    let waits = CONFIRMABLE_WAITS.into_iter();
    waits.filter(move |wait| *wait < length)
}

/// Proposes the last episode with the last fault, first with one job in an orderly run. Then it proposes
/// that episode after the last 1, 2 and 4 episodes before it.
fn fewer_episodes(original: Original<'_>) -> Vec<Candidate> {
    let plans = &original.summary.plans;
    let injected = original.summary.faults.last();
    // The effect of a fault can show in a later episode.
    let since = injected.map_or(original.summary.since, |injected| injected.since);
    let Some(last) = original.last_episode(since) else {
        return Vec::new();
    };
    let mut alone = last.without_faults();
    let fault = Vec::from_iter(injected.into_iter().flat_map(|it| original.rules_of(it)));
    // A place can have only one rule, and a later episode may hold a worker where the fault has struck.
    alone.rules.retain(|rule| {
        let place = rule.trigger.place();
        place.is_none() || fault.iter().all(|it| it.trigger.place() != place)
    });
    alone.rules.extend(fault);
    remove_passes(&mut alone);
    let mut orderly = Plan {
        order: Order::Orderly,
        ..alone.clone()
    };
    orderly.rules.retain(|rule| !rule.adds_job());
    orderly.rules.extend((last.jobs() > 0).then(prompt_job));

    // The first episode of a witness only lets the workers start.
    let earlier = plans.len() - 1 - usize::from(plans.len() > 1 && plans[0].rules.is_empty());
    let mut single = Vec::new();
    if last.order != Order::Orderly || last.jobs() > 1 || earlier > 0 {
        single.push(orderly);
    }
    if earlier > 0 {
        single.push(alone);
    }
    let reseeded = single.iter().flat_map(|plan| {
        [0, 1].map(|nth| {
            let seed = plan.seed.wrapping_add(nth);
            vec![Plan {
                seed,
                ..plan.clone()
            }]
        })
    });
    let counts = [1, 2, 4].into_iter().filter(|count| *count < earlier);
    let suffixes = counts.map(|count| plans[plans.len() - 1 - count..].to_vec());
    let mut candidates = Vec::from_iter(reseeded.chain(suffixes).map(Candidate::from));
    // An episode that waits longer can have more steps than the several that it replaces.
    for candidate in candidates.iter_mut().filter(|_| earlier > 0) {
        candidate.steps_limit = original.finding.end.steps;
    }
    candidates
}

/// Proposes each of the faults alone, if an episode has had two.
fn one_fault(original: Original<'_>) -> Vec<Candidate> {
    let without = |injected: &InjectedFault| {
        let mut plans = original.summary.plans.clone();
        let omitted = injected.trigger.place();
        let rules = &mut plans[injected.episode].rules;
        rules.retain(|rule| rule.fault().is_none() || rule.trigger.place() != omitted);
        Candidate::from(plans)
    };
    let faults = original.summary.double_fault().into_iter().flatten();
    faults.map(without).collect()
}

/// Proposes a delay that lasts until 10 seconds after the last event that a worker has reported during
/// it, or for [`SETTLING`] if there was no such event. That must be less than half of the actual length.
fn shorter_delay(original: Original<'_>) -> Vec<Candidate> {
    let last = original.summary.faults.last();
    let Some(delay) = last.filter(|injected| injected.fault.is_delay()) else {
        return Vec::new();
    };
    let needed = delay
        .last_event
        .map_or(SETTLING, |at| at - delay.since + 10 * SECOND);
    let is_shorter = 2 * needed < delay.micros(original.finding.end.micros);
    Vec::from_iter(is_shorter.then(|| original.with_fault_length(needed)))
}

/// Proposes an outage or a late start that a confirmation can wait for.
fn confirmable_fault(original: Original<'_>) -> Vec<Candidate> {
    let mut plans = original.summary.plans.iter().rev();
    let last = plans.find_map(|plan| Some((plan, plan.fault()?)));
    let waiting =
        last.filter(|(plan, fault)| plan.has_late_start() || fault.kind() == FaultKind::Outage);
    let lengths = waiting
        .into_iter()
        .flat_map(|(_, fault)| waits_below(fault.length));
    Vec::from_iter(lengths.map(|length| original.with_fault_length(length)))
}

/// Proposes that the clock advances less in the first episode, as for a backlog whose jobs are younger.
fn shorter_advance(original: Original<'_>) -> Vec<Candidate> {
    let plans = &original.summary.plans;
    if original.summary.backlog_age() == 0 {
        return Vec::new();
    }
    let with_advance = |micros| {
        let mut plans = plans.clone();
        for rule in &mut plans[0].rules {
            if let Action::Advance(advance) = &mut rule.action {
                *advance = micros;
            }
        }
        Candidate::from(plans)
    };
    Vec::from_iter([0].into_iter().chain(CONFIRMABLE_WAITS).map(with_advance))
}

impl Catalog {
    /// The pass for a run that [may have a stall](Original::may_have_stall). It proposes each fault of the
    /// run alone and followed by a solo, with an outage that is as short as possible.
    pub(crate) fn single_faults(&self, original: Original<'_>) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        for injected in &original.summary.faults {
            let length = injected.fault.length;
            let is_outage = injected.fault.kind() == FaultKind::Outage;
            for length in waits_below(length).filter(|_| is_outage).chain([length]) {
                let with_jobs = |jobs| {
                    let mut plan = self.fixed(jobs);
                    plan.rules.extend(original.rules_of(injected));
                    set_fault_length(&mut plan, length);
                    remove_passes(&mut plan);
                    plan.exact(None, SHORT_SETTLING)
                };
                let plan = with_jobs(injected.trigger.place().is_some().into());
                candidates.push(Candidate {
                    ends_with_solo: true,
                    ..vec![plan].into()
                });
                // The notification of a solo's job can revive a worker, or make it exit. That of a job
                // which arrives during the outage reaches nobody.
                if original.finding.stall.is_none() {
                    candidates.push(vec![with_jobs(1)].into());
                }
            }
        }
        candidates
    }
}
