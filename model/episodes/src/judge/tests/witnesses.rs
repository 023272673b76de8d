//! The plans of the witnesses of a finding. The seed of each episode in a history is its index.

use super::*;
use crate::plan::Order;

/// Returns the history of episodes with these faults, up to the job of one more.
fn episodes(faults: &[Option<FaultKind>]) -> Script {
    faults.iter().fold(first_job(), |history, fault| {
        let struck = fault.iter().copied().fold(history, Script::suffer);
        struck.handle(1).next_job(Vec::new())
    })
}

fn violate_after_skip(history: Script) -> Script {
    history.skip().end(Ending::Violated(stated("limit")))
}

/// Returns the indexes of the episodes with jobs that each exact witness repeats.
fn repeated_episodes(history: &Script) -> Vec<Vec<u64>> {
    let seeds = |plans: &Vec<Plan>| {
        let with_jobs = plans.iter().filter(|plan| plan.jobs() > 0);
        Vec::from_iter(with_jobs.map(|plan| plan.seed))
    };
    history.witnesses().exact.iter().map(seeds).collect()
}

fn last_plan(plans: &[Plan]) -> &Plan {
    plans.last().unwrap()
}

#[test]
fn the_last_episode_is_tried_alone_before_the_whole_run() {
    let tried = |history| repeated_episodes(&violate_after_skip(history));
    assert_eq!(tried(first_job()), [[0]]);
    assert_eq!(tried(episodes(&[None; 2])), [vec![2], vec![0, 1, 2]]);
    let own_fault = episodes(&[Some(Crash), None]).suffer(Crash);
    assert_eq!(tried(own_fault), [vec![2], vec![0, 1, 2]]);
}

#[test]
fn an_episode_without_a_fault_is_tried_after_each_recent_fault() {
    let history = violate_after_skip(episodes(&[Some(Crash), None, Some(Crash)]));
    assert_eq!(
        repeated_episodes(&history),
        [vec![2, 3], vec![0, 3], vec![0, 1, 2, 3]]
    );
}

#[test]
fn the_episode_of_a_repeated_job_is_exact_and_lasts_until_the_repetition() {
    let first = episodes(&[None]).handle(0).wait(5 * HOUR, HOUR);
    let history = first.next_job(Vec::new()).handle(0).repeat(2);
    assert_eq!(repeated_episodes(&history)[0], [1, 2]);
    for plans in history.witnesses().exact {
        assert!(plans.iter().all(Plan::is_exact));
        assert!(last_plan(&plans).settling.micros >= 5 * HOUR);
    }
}

#[test]
fn only_the_witness_of_a_loss_ends_with_a_skipped_day() {
    let earlier = || episodes(&[None]).suffer(Crash);
    let may_skip = |history: Script| {
        let whole = history.witnesses().exact.pop().unwrap();
        Vec::from_iter(whole.iter().map(|plan| plan.timers.patience.is_none()))
    };
    // The first plan only starts the workers.
    assert_eq!(may_skip(earlier().suspect()), [false, false, true]);
    assert_eq!(may_skip(violate_after_skip(earlier())), [false; 3]);
}

#[test]
fn no_count_of_steps_ends_a_witness() {
    let mut limited = plan(Vec::new());
    limited.cost_max = Some(10);
    limited.settling.steps_max = Some(10);
    let witnesses = violate_after_skip(begin(limited).job()).witnesses();
    for plan in witnesses.exact.concat() {
        assert_eq!((plan.cost_max, plan.settling.steps_max), (None, None));
    }
}

#[test]
fn a_race_is_tried_in_other_orders_and_gathers_its_workers_only_at_last() {
    let witnesses = |order, gathering| {
        let mut plan = plan(Vec::new());
        plan.order = order;
        plan.timers.gathering = gathering;
        violate_after_skip(begin(plan).job()).witnesses()
    };
    let orderly = witnesses(Order::Orderly, LEAST_LATENESS);
    assert_eq!((orderly.exact.len(), orderly.gathered), (1, None));
    let racing = witnesses(Order::Racing, 0);
    assert!(racing.exact.len() > 1 && racing.gathered.is_none());

    let Witnesses { exact, gathered } = witnesses(Order::Orderly, SECOND);
    for (at, plans) in exact.iter().enumerate() {
        assert!(!exact[..at].contains(plans));
        assert!(plans.iter().all(|it| it.timers.gathering <= LEAST_LATENESS));
        assert_eq!(plans.iter().try_for_each(Plan::validate), Ok(()));
    }
    // The job of such a run meets the first polls of both workers.
    assert!(exact.iter().any(|plans| last_plan(plans).begins_run()));
    let gathered = gathered.unwrap();
    assert!(gathered.iter().all(Plan::is_exact));
    assert_eq!(last_plan(&gathered).timers.gathering, SECOND);
}

#[test]
fn the_outage_of_a_witness_ends_when_that_of_the_original_did() {
    let rule = Trigger::at(CLAIM, Moment::After).then(Action::Inject(fault(Outage)));
    let struck = begin(plan(vec![rule])).job().strike(Outage);
    let over = struck.wait(40 * SECOND, 0).and(Record::FaultEnded(0));
    let witnesses = violate_after_skip(over).witnesses();
    let outage = last_plan(&witnesses.exact[0]).fault().unwrap();
    assert_eq!(outage.length, 40 * SECOND);
}
