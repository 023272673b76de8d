//! Makes the plans of a *witness*, which repeats some episodes of a run from a new start, without a skip.

use std::collections::BTreeSet;

use rowlock_model::fault::FaultKind;

use super::judgment::Finding;
use crate::history::{InjectedFault, Summary};
use crate::plan::{Action, Order, Plan, Trigger};
use crate::roster::Roster;
use crate::time::{FINAL_SETTLING, LEAST_LATENESS, SECOND, SHORT_SETTLING};

/// The number of other random orders with which a witness tries to repeat a race, or to reach the place of its fault.
pub(super) const OTHER_ORDERS: u64 = 4;

/// The number of earlier faults that a witness tries alone, before it repeats the whole run.
const SINGLE_FAULTS: usize = 3;

/// For how long the workers may recover from a fault, before a witness gives them a job that they must handle only once.
const AFTERMATH: i64 = 600 * SECOND;

/// Some episodes of a run.
#[derive(Clone, Debug)]
pub(crate) struct Excerpt {
    /// The plans, each with the microseconds that its episode has taken.
    episodes: Vec<(Plan, i64)>,
    /// The number of faults that have struck in them.
    pub(super) faults: usize,
    pub(super) last_fault: Option<InjectedFault>,
    /// The episodes of the run that precede the first of them.
    earlier: Vec<(Plan, i64)>,
    /// The number of the run, if its last episode was that of a witness.
    pub(crate) exact_run: Option<u32>,
}

impl Excerpt {
    /// Returns the `episodes` with these indexes, of a run that has lasted until the time `now`.
    pub(super) fn of(
        summary: &Summary,
        episodes: impl IntoIterator<Item = usize>,
        now: i64,
    ) -> Excerpt {
        let episodes = BTreeSet::from_iter(episodes);
        let own = || {
            summary
                .faults
                .iter()
                .filter(|it| episodes.contains(&it.episode))
        };
        let episode = |at: &usize| {
            let mut plan = summary.plans[*at].clone();
            // An ordinary episode may have ended its outage early.
            let outage = summary
                .faults_of(*at)
                .find(|it| it.fault.kind() == FaultKind::Outage);
            for rule in &mut plan.rules {
                if let (Action::Inject(fault), Some(outage)) = (&mut rule.action, outage)
                    && *fault == outage.fault
                    && outage.until.is_some()
                {
                    fault.length = fault.length.min(outage.micros(now));
                }
            }
            let end = summary.beginnings.get(at + 1).unwrap_or(&now);
            (plan, end - summary.beginnings[*at])
        };
        Excerpt {
            episodes: episodes.iter().map(episode).collect(),
            earlier: Vec::from_iter(
                (0..episodes.first().map_or(0, |at| *at)).map(|at| episode(&at)),
            ),
            faults: own().count(),
            last_fault: own().next_back().cloned(),
            exact_run: episodes
                .last()
                .filter(|at| summary.plans[**at].is_exact())
                .map(|_| summary.number),
        }
    }

    /// Returns whether the last episodes of the run with this `summary` have had all faults of the excerpt. A fault at a
    /// place such as a heartbeat can strike an idle worker, and then stands for none that has interrupted a job.
    pub(crate) fn has_struck_in(&self, summary: &Summary) -> bool {
        let first = summary.plans.len().saturating_sub(self.episodes.len());
        let struck = summary.faults.iter().filter(|it| it.episode >= first);
        let has_met_job = |fault: Option<&InjectedFault>| fault.is_some_and(|it| it.has_met_job);
        struck.count() >= self.faults
            && (has_met_job(summary.faults.last()) || !has_met_job(self.last_fault.as_ref()))
    }

    /// Returns the excerpt with one episode that has a fault.
    pub(super) fn of_plan(plan: Plan) -> Excerpt {
        Excerpt {
            episodes: vec![(plan, 0)],
            faults: 1,
            last_fault: None,
            exact_run: None,
            earlier: Vec::new(),
        }
    }

    /// Returns the microseconds that the episodes have taken.
    pub(crate) fn micros(&self) -> i64 {
        self.episodes.iter().map(|(_, micros)| micros).sum()
    }

    /// Returns the excerpt together with all earlier episodes, if any of those has a fault.
    pub(super) fn with_earlier_faults(&self) -> Option<Excerpt> {
        let faults = self
            .earlier
            .iter()
            .filter_map(|(plan, _)| plan.fault())
            .count();
        (faults > 0).then(|| Excerpt {
            episodes: [&self.earlier[..], &self.episodes].concat(),
            faults: self.faults + faults,
            last_fault: self.last_fault.clone(),
            exact_run: self.exact_run,
            earlier: Vec::new(),
        })
    }

    /// Returns the exact plans. Each waits for a job for twice as long as its episode has taken, and at least for the
    /// `horizon`. The workers keep running for `settling` microseconds after the last job of all.
    pub(super) fn plans(&self, horizon: i64, settling: i64) -> Vec<Plan> {
        let exact = |(at, (plan, micros)): (usize, &(Plan, i64))| {
            let is_last = at + 1 == self.episodes.len();
            let settling = SHORT_SETTLING.max(i64::from(is_last) * settling);
            let mut plan = plan.exact(Some(horizon.max(2 * micros).max(settling)), settling);
            for rule in plan
                .rules
                .iter_mut()
                .filter(|it| !is_last && it.action == Action::ExemptFailedJob)
            {
                if let Trigger::JobWaiting(wait) = &mut rule.trigger {
                    *wait = horizon.min(*wait);
                }
            }
            plan
        };
        self.episodes.iter().enumerate().map(exact).collect()
    }
}

/// Returns the run of `plans` after the workers have started, and then one in which they have also handled a job.
pub(super) fn with_starts(plans: Vec<Plan>, roster: &Roster) -> Vec<Vec<Plan>> {
    let Some(first) = plans
        .first()
        .filter(|it| roster.has_producer() && !it.begins_run())
    else {
        return vec![plans];
    };
    let after_start = |jobs: usize| {
        let mut start = first.exact(first.timers.patience, 0);
        start.rules = vec![Trigger::AfterPreviousJob(0).then(Action::AddJob); jobs];
        [&[start], &plans[..]].concat()
    };
    vec![after_start(0), after_start(1)]
}

/// The runs that decide whether a finding stands without a skip.
#[derive(Debug)]
pub(crate) struct Witnesses {
    /// The runs in the order in which they are tried, until one has a violation.
    pub(crate) exact: Vec<Vec<Plan>>,
    /// If the last episode has postponed timers so that its workers wake up together, a run whose only skips are those.
    pub(crate) gathered: Option<Vec<Plan>>,
}

impl Witnesses {
    /// Returns the witnesses for `finding`, whose run has this `summary` and has ended at the time `now`.
    pub(crate) fn of(
        finding: &Finding,
        summary: &Summary,
        now: i64,
        roster: &Roster,
        horizon: i64,
    ) -> Witnesses {
        let last = summary.plans.len() - 1;
        let first = finding
            .repeated_job
            .map_or(last, |job| summary.episode_of(job));
        let plans = |episodes: Vec<usize>, since: i64| {
            let excerpt = Excerpt::of(summary, episodes, now);
            let is_loss = finding.wait_micros.is_some();
            let settling = i64::from(!is_loss) * FINAL_SETTLING.min(2 * (now - since));
            let mut plans = excerpt.plans(horizon, settling);
            let (own, earlier) = plans.split_last_mut().expect("a finding has an episode");
            if is_loss {
                // Another run may recover the job later than any horizon, which only a skipped day can suggest. If the
                // original was a witness, its day has already suggested how long to wait.
                let waited = finding.end.micros - summary.beginnings[last];
                let is_witness = summary.plan().is_exact();
                own.timers.patience = is_witness.then_some(horizon.max(2 * waited));
                own.expected_states = summary.episode.horizon_states.clone();
                own.expected_states.extend(summary.unfinished_states());
            }
            if let Some(faulty) = earlier.iter_mut().rfind(|it| it.fault().is_some()) {
                faulty.settling.micros += i64::from(finding.repeated_job.is_some()) * AFTERMATH;
            }
            with_starts(plans, roster).swap_remove(0)
        };
        let since = summary.beginnings[first];
        let mut faulty = Vec::from_iter(summary.faults.iter().rev().map(|it| it.episode));
        faulty.dedup();
        faulty.truncate(if faulty.first() == Some(&last) {
            1
        } else {
            SINGLE_FAULTS
        });
        if faulty.is_empty() {
            faulty.push(last);
        }
        let mut exact = Vec::from_iter(
            faulty
                .into_iter()
                .map(|at| plans(vec![at, first, last], since)),
        );
        // A race shows soon, so the further orders need not wait as long as a skip may have suggested.
        let shortest = with_last(&exact[0], |plan| {
            plan.settling.micros = plan.settling.micros.min(horizon)
        });
        let gathering = summary.plan().timers.gathering;
        let has_gathered = gathering > LEAST_LATENESS;
        if has_gathered && !summary.plan().begins_run() {
            exact.extend((0..OTHER_ORDERS).map(|nth| at_meeting(&shortest, nth)));
        }
        if has_gathered || summary.plan().order != Order::Orderly {
            exact.extend((1..=OTHER_ORDERS).map(|nth| in_other_order(&shortest, nth, roster)));
        }
        let since = finding.repeated_job.map_or(summary.since, |_| since);
        let whole = plans(Vec::from_iter(0..=last), since);
        // If late timers explain a repetition, the earlier episodes have nothing to add.
        exact.extend((!exact.contains(&whole) && !finding.is_tolerable_delay).then_some(whole));
        let gathered =
            has_gathered.then(|| with_last(&shortest, |plan| plan.timers.gathering = gathering));
        Witnesses { exact, gathered }
    }
}

pub(super) fn with_last(plans: &[Plan], change: impl FnOnce(&mut Plan)) -> Vec<Plan> {
    let mut plans = plans.to_vec();
    if let Some(last) = plans.last_mut() {
        change(last);
    }
    plans
}

/// Returns `plans` with the `nth` random order in their last episode, whose jobs arrive when two workers wake up together.
fn at_meeting(plans: &[Plan], nth: u64) -> Vec<Plan> {
    with_last(plans, |plan| {
        plan.seed = plan.seed.wrapping_add(nth);
        if let Some(first) = plan.rules.iter_mut().find(|rule| rule.adds_job()) {
            first.trigger = Trigger::Meeting(nth as usize);
        }
    })
}

/// Returns `plans` with the `nth` other random order in their last episode.
///
/// Workers that have started together poll together, unless they wait for random times. In every other run without a
/// fault, the jobs are therefore there before the workers start, and meet their first polls.
fn in_other_order(plans: &[Plan], nth: u64, roster: &Roster) -> Vec<Plan> {
    let mut plans = with_last(plans, |plan| plan.seed = plan.seed.wrapping_add(nth));
    if let [start, plan] = &mut plans[..]
        && start.rules.is_empty()
        && plan.fault().is_none()
        && nth.is_multiple_of(2)
    {
        for rule in plan.rules.iter_mut().filter(|rule| rule.adds_job()) {
            rule.trigger = Trigger::WithPreviousJob;
        }
        plan.rules
            .push(Trigger::JobsAdded.then(Action::Start(roster.indexes().collect())));
        plans.remove(0);
    }
    plans
}
