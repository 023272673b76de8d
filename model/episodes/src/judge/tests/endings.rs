//! Episodes that pass, or that end without a verdict.

use super::*;

#[test]
fn a_job_that_is_handled_once_leaves_its_row_clean() {
    for fault in [None].into_iter().chain(FaultKind::ALL.map(Some)) {
        let history = fault.into_iter().fold(first_job(), Script::strike);
        let mut history = history.handle(1).settle();
        history.judge.tally.count_episode(fault);
        let once = FaultRow {
            fault,
            episodes: 1,
            ..FaultRow::default()
        };
        assert_eq!(history.rows(), [once]);
    }
    assert_eq!(first_job().end(Ending::Planned).rows(), []);
}

#[test]
fn nothing_else_is_reported_while_workers_are_suspended() {
    let solo = || after_lost_connection().solo();
    assert_eq!(solo().handle(0).repeat(2).settle().rows(), []);
    let reason = solo().end(Ending::Violated(stated("limit"))).unknown();
    assert_eq!(reason, Unknown::FailsAlone(stated("limit")));
}

#[test]
fn the_end_of_the_budget_is_suspicious_unless_the_job_waits_for_a_stopped_worker() {
    let is_suspicious = |history: Script| match history.end(Ending::OutOfBudget).unknown() {
        Unknown::Unfinished(_) => true,
        Unknown::OutOfBudget => false,
        other => panic!("{other:?}"),
    };
    assert!(is_suspicious(first_job()));
    assert!(!is_suspicious(first_job().handle(0)));
    assert!(!is_suspicious(first_job().strike(FaultKind::Delay)));
    assert!(is_suspicious(first_job().strike(FaultKind::Crash)));

    let late_start = || first_job().and(Record::Postponed(Postponement::Until(HOUR)));
    assert!(!is_suspicious(late_start()));
    assert!(is_suspicious(late_start().wait(HOUR, 0)));

    // The second worker shuts down, so the first is in doubt without having lost a connection.
    let standby = || first_job().shut_down_idle(1).handle(1).solo();
    assert!(!is_suspicious(after_lost_connection().solo()));
    assert!(is_suspicious(after_lost_connection().solo().crash(1)));
    assert!(!is_suspicious(standby().crash(1)));
    assert!(is_suspicious(standby().crash(1).give_up(Record::Overdue)));
}

#[test]
fn an_episode_that_does_not_finish_is_unknown() {
    assert_eq!(first_job().handle(0).unknown(), Unknown::CutOff);
    for (ending, expected) in [
        (Ending::Blocked, Unknown::Blocked),
        (Ending::CutOff, Unknown::CutOff),
        (Ending::TooLong, Unknown::TooLong),
        // The judge has decided nothing.
        (Ending::Decided, Unknown::CutOff),
    ] {
        assert_eq!(first_job().end(ending).unknown(), expected);
    }
}

#[test]
fn a_failure_of_the_producer_is_judged_by_what_it_has_met_and_committed() {
    let fail = |history: Script| history.and(Record::ProducerFailed("timeout".to_owned()));
    let reason = fail(first_job()).end(Ending::Decided).unknown();
    assert_eq!(reason, Unknown::BrokenProducer("timeout".to_owned()));

    let retrying = || fail(first_job().strike(Delay));
    assert!(!retrying().judge.is_decided());
    assert_eq!(retrying().job().judge.summary().jobs, 1);
    let committed = retrying().and(Record::ProducerCommitted);
    let unattended = fail(
        begin(plan(Vec::new()))
            .and(Record::Postponed(Postponement::Total))
            .job(),
    );
    for history in [committed, unattended] {
        assert_eq!(history.end(Ending::Decided).unknown(), Unknown::JobInDoubt);
    }
}

#[test]
fn a_program_that_runs_once_may_time_out_in_a_delay() {
    let is_excused = |kind| {
        let once = Plan {
            runs_once: true,
            ..plan(Vec::new())
        };
        let failure = Record::Exited {
            worker: 1,
            exit: Exit::Failure,
            will_restart: false,
        };
        let history = begin(once).strike(kind).and(failure);
        history.judge.is_decided() && history.end(Ending::Decided).rows().is_empty()
    };
    assert_eq!([Delay, Drop].map(is_excused), [true, false]);
}
