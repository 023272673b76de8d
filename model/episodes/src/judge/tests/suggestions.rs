//! The results of a passing run that need a witness.

use super::*;

fn questions(history: Script) -> Vec<(Question, Option<FaultKind>)> {
    let suggestions = history.suggestions();
    Vec::from_iter(suggestions.iter().map(|it| (it.question, it.kind)))
}

/// Returns the last plan of the first witness.
fn witness_of(suggestion: &Suggestion) -> Plan {
    let mut runs = suggestion.witnesses(&Roster::of_queue(&[0, 0]), HOUR);
    runs[0].pop().unwrap()
}

#[test]
fn a_recovery_after_a_skip_needs_a_witness_outside_the_row_delay() {
    for kind in FaultKind::ALL {
        let expected = Vec::from_iter((kind != Delay).then_some((Question::Recovery, Some(kind))));
        assert_eq!(questions(recovered(kind, 30 * SECOND)), expected);
    }
    let faultless = first_job().skip().handle(0).settle();
    assert_eq!(questions(faultless), [(Question::Recovery, None)]);
}

#[test]
fn a_recovery_needs_no_witness_unless_a_skip_falls_between_its_fault_and_its_handler() {
    let crashed = || first_job().claim().suffer(Crash);
    let exact = crashed().wait(HOUR, LEAST_LATENESS).handle(1).delete(1);
    let skipped_later = crashed().handle(1).delete(1).skip();
    let skipped_earlier = first_job().skip().claim().suffer(Crash).handle(1).delete(1);
    for history in [exact, skipped_later, skipped_earlier] {
        assert_eq!(questions(history.rest()), []);
    }
}

#[test]
fn a_job_after_the_fault_needs_a_witness_if_it_outlasts_a_horizon() {
    let first = exact_job().claim().suffer(Crash).handle(1).delete(1);
    let second = first.next_job(Vec::new()).horizon().skip_day();
    let questions = questions(second.handle(1).delete(1).settle());
    assert_eq!(questions, [(Question::Recovery, Some(Crash))]);
}

#[test]
fn a_state_that_a_witness_expects_counts_only_after_its_fault() {
    let crash = Action::Inject(Fault::new(Injection::Crash, 0));
    let witness = Plan {
        expected_states: vec![crate::plan::JobState::default()],
        ..plan(vec![Trigger::Now.then(crash)]).exact(Some(HOUR), 0)
    };
    let before = begin(witness).job().wait(SECOND, 0);
    assert!(!before.judge.has_met_expected_state());
    let after = before.suffer(Crash).wait(SECOND, 0);
    assert!(after.judge.has_met_expected_state());
}

#[test]
fn a_job_that_is_not_handled_suggests_no_recovery() {
    let waiting = || first_job().claim().suffer(Crash).skip();
    assert_eq!(questions(waiting().suspect()), []);
    assert_eq!(questions(waiting().end(Ending::OutOfBudget)), []);
}

#[test]
fn the_witness_of_a_recovery_waits_for_a_horizon_or_as_long_as_the_job_has() {
    let patience = |history: Script| witness_of(&history.suggestion()).timers.patience.unwrap();
    assert_eq!(patience(recovered(Crash, 30 * SECOND)), HOUR);
    let witness = exact_job().claim().suffer(Crash).horizon().skip_day();
    assert!(patience(witness.handle(1).delete(1).settle()) >= 25 * HOUR);
}

#[test]
fn the_witness_of_a_retry_must_handle_the_failed_job() {
    let exemption = Trigger::Now.then(Action::ExemptFailedJob);
    let failed = begin(plan(vec![exemption]))
        .job()
        .claim()
        .suffer(FaultKind::Error);
    let retried = failed.skip().handle(1).delete(1).settle();
    assert_eq!(
        witness_of(&retried.suggestion()).rules,
        plan(Vec::new()).rules
    );
}

#[test]
fn a_repetition_after_a_skip_needs_one_witness_that_lasts_until_then() {
    let history = |late| {
        unacknowledged(Crash)
            .wait(3 * HOUR, late)
            .repeat(1)
            .repeat(1)
            .rest()
    };
    assert_eq!(questions(history(0)), []);
    assert_eq!(
        questions(history(SKIP)),
        [(Question::Repetition, Some(Crash))]
    );
    let settling = witness_of(&history(SKIP).suggestion()).settling;
    assert!(settling.micros >= 3 * HOUR && settling.ends_at_repetition);
}

#[test]
fn a_repetition_is_attributed_to_the_fault_that_has_met_its_job() {
    let second = unacknowledged(Crash).next_job(Vec::new()).handle(1);
    let third = second.next_job(Vec::new()).handle(1);
    let suggestion = third.skip().repeat(1).settle().suggestion();
    assert_eq!(
        (suggestion.kind, suggestion.excerpt.faults),
        (Some(Crash), 1)
    );
    assert_eq!(witness_of(&suggestion).seed, 0);
}

#[test]
fn a_handled_job_that_keeps_its_row_needs_a_horizon_while_the_workers_poll() {
    let resting = || unacknowledged(Crash).skip_day().rest();
    assert_eq!(questions(resting()), [(Question::Rest, Some(Crash))]);
    assert!(witness_of(&resting().suggestion()).settling.micros >= HOUR);
    assert_eq!(questions(unacknowledged(Crash).skip_day().settle()), []);
    assert_eq!(
        questions(unacknowledged(Crash).skip_day().delete(1).rest()),
        []
    );
    // Without a fault, the acknowledgment of a recent job may still come.
    let handled = || first_job().claim().handle(0);
    assert_eq!(questions(handled().rest()), []);
    assert_eq!(
        questions(handled().skip_day().rest()),
        [(Question::Rest, None)]
    );
}

#[test]
fn a_repetition_shows_a_recovery_only_if_no_worker_remembers_the_fault() {
    let implies = |kind, other| {
        let repetition = unacknowledged(kind).skip().repeat(1).settle().suggestion();
        let recovery = recovered(other, 0).suggestion();
        assert!(!recovery.implies(&repetition));
        repetition.implies(&recovery)
    };
    assert!(implies(Crash, Crash));
    assert!(!implies(Crash, Shutdown));
    assert!(!implies(Drop, Drop));
}

#[test]
fn the_last_witness_repeats_the_earlier_faults_that_may_lead_to_its_place() {
    let crash = || vec![Trigger::Now.then(Action::Inject(fault(Crash)))];
    let first = begin(plan(crash())).job().suffer(Crash).handle(1);
    let second = first.next_job(crash()).suffer(Crash).skip();
    let suggestion = second.handle(1).settle().suggestion();
    let runs = suggestion.witnesses(&Roster::of_queue(&[0, 0]), HOUR);
    let faults = |plans: &[Plan]| plans.iter().filter_map(Plan::fault).count();
    assert_eq!((faults(&runs[0]), faults(runs.last().unwrap())), (1, 2));
}

#[test]
fn a_witness_whose_fault_strikes_an_idle_worker_stands_for_none_that_has_met_a_job() {
    let excerpt = recovered(Shutdown, SECOND).suggestion().excerpt;
    let has_struck = |witness: Script| excerpt.has_struck_in(witness.judge.summary());
    assert!(has_struck(exact_job().claim().strike(Shutdown)));
    assert!(!has_struck(exact_job().claim().shut_down_idle(1)));
    let unacknowledged = exact_job().claim().handle(0).next_job(Vec::new());
    assert!(!has_struck(unacknowledged.strike(Shutdown)));
    assert!(!has_struck(
        exact_job().claim().handle(0).delete(0).strike(Shutdown)
    ));
}

#[test]
fn only_the_recovery_from_a_fault_beside_the_path_of_a_job_can_leave_its_place_untested() {
    let recovery = recovered(Shutdown, SECOND).suggestion();
    assert_eq!(recovery.place_beside(&[HANDLER]), Some(CLAIM));
    assert_eq!(recovery.place_beside(&[CLAIM, HANDLER]), None);
    assert_eq!(recovery.place_beside(&[]), None);
    let repeated = unacknowledged(Crash).skip().repeat(1).settle();
    let faultless = first_job().skip().handle(0).settle();
    for history in [repeated, faultless] {
        assert_eq!(history.suggestion().place_beside(&[HANDLER]), None);
    }
}

#[test]
fn the_later_states_of_a_recovery_need_no_witness_unless_a_worker_remembers_the_fault() {
    let subjects = |kind| {
        let waiting = first_job().claim().suffer(kind).skip();
        let released = waiting.update(1, RELEASE).skip().handle(1).delete(1);
        released.settle().suggestion().subjects.len()
    };
    assert_eq!((subjects(Crash), subjects(Drop)), (1, 2));
}
