//! Jobs that are never handled.

use super::*;

#[test]
fn a_lost_job_violates_the_row_of_the_latest_fault() {
    let lost = stated(NO_JOB_IS_LOST);
    assert_eq!(first_job().lose().rows(), violated(None, lost.clone()));
    for kind in FaultKind::ALL {
        let rows = first_job().strike(kind).lose().rows();
        assert_eq!(rows, violated(Some(kind), lost.clone()));
    }
}

#[test]
fn a_job_that_has_waited_for_the_start_of_all_workers_may_be_discarded() {
    let lost = stated(NO_JOB_IS_LOST);
    assert_eq!(
        backlog(0).lose().unknown(),
        Unknown::Discarded(lost.clone())
    );
    let attended = first_job().and(Record::Postponed(Postponement::Partial));
    assert_eq!(attended.lose().rows(), violated(None, lost));
}

#[test]
fn the_counterexample_of_a_lost_job_ends_before_the_history() {
    let history = first_job().strike(Crash);
    let steps = history.steps;
    let history = history.lose();
    let Judgment::Violated(finding) = history.judge.judgment() else {
        panic!("the job is lost");
    };
    assert_eq!(
        (finding.end.steps, finding.wait_micros),
        (steps, Some(25 * HOUR))
    );
    assert_eq!(history.judge.history().entries().len(), steps + 4);
}

#[test]
fn a_loss_whose_horizon_follows_a_skip_counts_only_in_the_row_delay() {
    let lost = stated(NO_JOB_IS_LOST);
    let result = first_job().lose_after_skips().witnessed_by(passing());
    assert_matches!(result, ControlResult::Moved(_, false));
    for kind in FaultKind::ALL {
        let history = || first_job().suffer(kind).lose_after_skips();
        if kind == Delay {
            assert_eq!(history().rows(), violated(Some(Delay), lost.clone()));
            continue;
        }
        assert_matches!(history().witnessed_by(passing()), ControlResult::Refuted(_));
        let witness = exact_job().suffer(kind).lose();
        assert_violates(&history().witnessed_by(witness), Some(kind));
    }
}

#[test]
fn the_horizon_of_an_earlier_episode_does_not_make_a_loss_exact() {
    let first = exact_job().horizon().skip().handle(0);
    let history = first.next_job(Vec::new()).suffer(Crash).lose();
    history.finding_for(Control::WithoutSkips);
}

#[test]
fn a_job_that_is_lost_only_after_the_skipped_day_needs_a_witness() {
    // The first job returns after the skipped day, and the wait for the second begins there.
    let two_jobs = plan(vec![Trigger::Now.then(Action::AddJob)]).exact(None, 0);
    let waiting = begin(two_jobs).job().job().suffer(Crash);
    let unmet = Some((stated(NO_JOB_IS_LOST), "only job 2".to_owned()));
    let history = waiting.horizon().skip_day().and(Record::Unmet(unmet));
    history.lose().finding_for(Control::WithoutSkips);
}

#[test]
fn a_loss_without_evidence_is_only_suspected() {
    let suspected = Unknown::SuspectedLoss(stated(NO_JOB_IS_LOST));
    let witness = || exact_job().strike(Crash).suspect();
    assert_eq!(witness().unknown(), suspected);
    let result = first_job().strike(Crash).suspect().witnessed_by(witness());
    assert_eq!(undecided(result), suspected);
    // The row `delay` needs no witness, so its own horizon is what is missing.
    assert_eq!(first_job().suffer(Delay).suspect().unknown(), suspected);
}

#[test]
fn a_loss_without_evidence_in_a_solo_is_suspected_even_if_the_worker_may_be_a_standby() {
    let after_failure = |history: Script| {
        let line = "job 1 handled".into();
        let failure = Record::HandlerFailed { worker: 0, line };
        history.strike(FaultKind::Error).and(failure).handle(1)
    };
    let standby = |history: Script| history.shut_down_idle(1).handle(1);
    for doubt in [Script::lose_connection, after_failure, standby] {
        let solo = |history| doubt(history).solo().crash(1).suspect();
        let result = solo(first_job()).witnessed_by(solo(exact_job()));
        assert_eq!(
            undecided(result),
            Unknown::SuspectedLoss(stated(NO_JOB_IS_LOST))
        );
    }
    let just_begun = after_failure(first_job()).solo().end(Ending::OutOfBudget);
    assert_eq!(just_begun.unknown(), Unknown::OutOfBudget);
}

/// Returns the evidence after too few steps, after too short a time, and after a whole horizon of an hour.
fn evidence(history: &Script) -> [Option<LossEvidence>; 3] {
    [(HOUR, 999), (HOUR - 1, 1_000), (HOUR, 1_000)].map(|(micros, steps)| {
        history.judge.evidence_of_loss(Horizon {
            micros,
            steps,
            ..Horizon::default()
        })
    })
}

const OWN_HORIZON: [Option<LossEvidence>; 3] = [None, None, Some(LossEvidence::Horizon)];

const EARLIER_HORIZON: [Option<LossEvidence>; 3] = [
    None,
    Some(LossEvidence::EarlierHorizon),
    Some(LossEvidence::Horizon),
];

#[test]
fn a_complete_horizon_also_serves_a_later_job_in_the_same_state() {
    assert_eq!(evidence(&first_job()), OWN_HORIZON);
    let later = || exact_job().lose().next_run(plan(Vec::new()));
    assert_eq!(evidence(&later()), EARLIER_HORIZON);
    assert_eq!(evidence(&later().claim()), OWN_HORIZON);
    assert_eq!(evidence(&later().solo()), OWN_HORIZON);
    let suspected = exact_job().suspect().next_run(plan(Vec::new()));
    assert_eq!(evidence(&suspected), OWN_HORIZON);
    let recovered = exact_job().horizon().skip_day().handle(0).settle();
    assert_eq!(evidence(&recovered.next_run(plan(Vec::new()))), OWN_HORIZON);
}

#[test]
fn a_witness_relies_only_on_an_earlier_horizon_that_no_skip_has_preceded() {
    let witness = |patience| plan(Vec::new()).exact(patience, 0);
    let exact = || exact_job().lose();
    let skipped = || first_job().lose_after_skips();
    assert_eq!(evidence(&exact().next_run(witness(None))), EARLIER_HORIZON);
    assert_eq!(evidence(&skipped().next_run(witness(None))), OWN_HORIZON);
    assert_eq!(
        evidence(&skipped().next_run(plan(Vec::new()))),
        EARLIER_HORIZON
    );
    // This witness is to wait for a recovery that a skipped day has suggested.
    assert_eq!(
        evidence(&exact().next_run(witness(Some(2 * HOUR)))),
        [None; 3]
    );
}

#[test]
fn a_horizon_lasts_for_an_hour_or_for_the_maximum_delay() {
    let horizon = |hours: f64| {
        let mut history = first_job();
        history.judge.bounds.max_delay_ms = (hours * 3_600_000.0) as u64;
        history.judge.horizon()
    };
    assert_eq!([0.5, 3.0].map(horizon), [HOUR, 3 * HOUR]);
}
