//! What becomes of a finding after its control.

use super::*;

/// Returns what the control without faults shows about `original`, if its own run has the history `control`.
#[track_caller]
fn without_fault(original: Script, control: Script) -> ControlResult {
    let finding = original.finding_for(Control::WithoutFaults);
    conclude_without_faults(finding, control.judge.judgment())
}

#[test]
fn a_worker_is_stalled_if_both_a_restart_and_the_absence_of_the_fault_help() {
    let overdue = || {
        after_lost_connection()
            .solo()
            .crash(1)
            .give_up(Record::Overdue)
    };
    let rescued = || overdue().crash(0).handle(0).settle();
    let faultless = || first_job().handle(1).solo();

    let ControlResult::Confirmed(finding) =
        without_fault(rescued(), faultless().handle(0).settle())
    else {
        panic!("the worker is stalled");
    };
    assert!(finding.needs_fault);
    let mut tally = Tally::default();
    tally.add_violation(&finding);
    assert_eq!(tally.faults.rows, violated(Some(Kill), Property::Stalled));

    for failing in [faultless().crash(1).lose(), first_job().lose()] {
        assert!(matches!(
            without_fault(rescued(), failing),
            ControlResult::Replaced(Judgment::Unknown(Unknown::FailsAlone(_)))
        ));
    }
    assert!(matches!(
        without_fault(rescued(), faultless().end(Ending::OutOfBudget)),
        ControlResult::Replaced(Judgment::Unknown(Unknown::Uncontrolled(_)))
    ));
    let unrescued = overdue().crash(0).lose();
    let conclusion = without_fault(unrescued, faultless().handle(0).settle());
    assert!(matches!(
        conclusion,
        ControlResult::Replaced(Judgment::Unknown(Unknown::LostAlone(_)))
    ));
}

#[test]
fn a_stall_after_a_skip_needs_a_witness_before_its_control() {
    let solo = after_lost_connection().solo().crash(1).skip();
    let rescued = solo.give_up(Record::Overdue).crash(0).handle(0).settle();
    assert_matches!(rescued.witnessed_by(passing()), ControlResult::Refuted(_));
}

/// Returns the results for the finding of `history` after each testimony: the witnesses have passed, they have done so
/// although the original had gathered its workers, only the gathered one has failed, and one is unfinished.
fn conclusions(history: Script) -> [&'static str; 4] {
    let finding = history.finding_for(Control::WithoutSkips);
    let testimonies = [
        Testimony::Passed {
            has_gathered: false,
        },
        Testimony::Passed { has_gathered: true },
        Testimony::NeedsGathering,
        Testimony::Unfinished(Unknown::TooLong),
    ];
    testimonies.map(|testimony| match testimony.conclude(finding.clone()) {
        ControlResult::Moved(_, false) => "moved",
        ControlResult::Moved(_, true) => "moved, open",
        ControlResult::Delayed => "tolerated",
        ControlResult::Refuted(_) => "refuted",
        other => {
            let reason = undecided(other);
            assert!([Unknown::TooLong, Unknown::NeedsGathering(finding.fault)].contains(&reason));
            assert!(reason.is_unfinished());
            "unknown"
        }
    })
}

#[test]
fn only_witnesses_that_pass_clear_the_row_of_a_finding() {
    let violate = |history: Script| conclusions(history.end(Ending::Violated(stated("limit"))));
    assert_eq!(
        violate(first_job().skip()),
        ["moved", "moved", "moved, open", "moved, open"]
    );
    assert_eq!(
        violate(first_job().skip_day()),
        ["refuted", "unknown", "unknown", "unknown"]
    );
    assert_eq!(
        violate(first_job().suffer(Crash).skip()),
        ["refuted", "refuted", "unknown", "unknown"]
    );
    assert_eq!(
        conclusions(first_job().claim().skip().handle(0).repeat(1)),
        ["tolerated", "tolerated", "unknown", "unknown"]
    );
}

#[test]
fn a_witness_that_does_not_finish_is_no_pass() {
    for ending in [
        Ending::OutOfBudget,
        Ending::Blocked,
        Ending::CutOff,
        Ending::TooLong,
    ] {
        for witness in [exact_job(), exact_job().handle(0)] {
            assert_matches!(
                Testimony::of(witness.end(ending.clone()).judge.judgment()),
                Ok(Some(Testimony::Unfinished(reason))) if reason.is_unfinished()
            );
        }
    }
}

#[test]
fn the_second_attempt_interrupts_the_handler_of_a_single_job() {
    let crash = |trigger: Trigger| trigger.then(Action::Inject(fault(Crash)));
    let at_claim = crash(Trigger::at(CLAIM, Moment::After));
    let job = Trigger::WithPreviousJob.then(Action::AddJob);
    let original = plan(vec![job, at_claim.clone(), at_claim.clone()]);
    let expected = plan(vec![at_claim, crash(Trigger::at(HANDLER, Moment::Before))]);
    assert_eq!(second_attempt(&original, HANDLER), expected);
}

/// Returns the history up to a second crash. Between the two, statements with the digests `sites` have changed the job.
fn two_crashes(sites: &[u64]) -> Script {
    let mut history = exact_job().claim().suffer(Crash);
    history.judge.handler = Some(HANDLER);
    let update = |history: Script, site: &u64| history.update(0, *site);
    sites.iter().fold(history, update).suffer(Crash)
}

/// Returns what `control` shows about a job that is lost after it was released between two crashes.
fn after_second_attempt(control: Script) -> ControlResult {
    let original = two_crashes(&[RELEASE]).lose();
    let finding = original.finding_for(Control::SecondAttempt(HANDLER));
    let summaries = (original.judge.summary(), control.judge.summary());
    conclude_second_attempt(
        finding,
        control.judge.judgment(),
        summaries,
        &[CLAIM, HANDLER],
    )
}

#[test]
fn a_limit_on_attempts_explains_a_loss_only_if_the_control_loses_its_job_in_the_same_way() {
    // Every job reaches the claim, so that is no further step of the recovery.
    for sites in [&[RELEASE][..], &[RELEASE, CLAIM.site]] {
        let result = after_second_attempt(two_crashes(sites).lose());
        assert_eq!(undecided(result), Unknown::LimitedAttempts);
    }
    let further = two_crashes(&[RELEASE, RELEASE + 1]).lose();
    let third_attempt = two_crashes(&[RELEASE]).handle(1).settle();
    for control in [further, third_attempt] {
        assert_matches!(after_second_attempt(control), ControlResult::Confirmed(_));
    }
}

#[test]
fn a_second_attempt_that_misses_or_does_not_finish_confirms_nothing() {
    let lost = stated(NO_JOB_IS_LOST);
    let crash = Trigger::at(CLAIM, Moment::After).then(Action::Inject(fault(Crash)));
    let missed = begin(plan(vec![crash; 2])).job().suffer(Crash).handle(1);
    assert_eq!(
        undecided(after_second_attempt(missed.settle())),
        Unknown::Discarded(lost.clone())
    );
    for ending in [Ending::OutOfBudget, Ending::TooLong] {
        let result = after_second_attempt(two_crashes(&[RELEASE]).end(ending));
        assert_eq!(undecided(result), Unknown::Unfinished(lost.clone()));
    }
    let one_crash = exact_job().suffer(Crash).lose();
    assert_violates(&after_second_attempt(one_crash), Some(Crash));
}
