//! Jobs that are handled twice.

use rowlock_model::DbError;

use super::*;

#[test]
fn a_fault_excuses_a_repetition_in_its_own_row() {
    for kind in FaultKind::ALL {
        let history = first_job().strike(kind).wait(40 * SECOND, 0).handle(1);
        let pause_ms = (kind == Delay).then_some(40_000);
        assert_eq!(history.repeat(1).settle().rows(), repeated(kind, pause_ms));
    }
}

#[test]
fn a_repetition_without_a_fault_violates_the_first_row() {
    let rows = first_job().handle(0).repeat(1).rows();
    assert_eq!(rows, violated(None, stated(ONLY_A_FAULT_REPEATS)));
}

#[test]
fn the_fault_of_an_earlier_episode_excuses_only_the_earlier_jobs() {
    for kind in FaultKind::ALL {
        let second_job = || first_job().strike(kind).handle(1).next_job(Vec::new());
        // The length of the pause says nothing about the job of another episode.
        let rows = second_job().handle(0).repeat(1).settle().rows();
        assert_eq!(rows, repeated(kind, None));
        let rows = second_job().handle(0).repeat(2).rows();
        assert_eq!(rows, violated(Some(kind), stated(ONLY_A_FAULT_REPEATS)));
    }
}

#[test]
fn a_lost_connection_excuses_a_later_job_only_if_a_fault_has_caused_it() {
    let repeat_after_error = |history: Script| {
        let error = Record::Error {
            worker: 0,
            connection: Some(0),
            error: Box::new(DbError::connection_lost("closed")),
        };
        history.next_job(Vec::new()).handle(0).and(error).repeat(2)
    };
    let rows = repeat_after_error(after_lost_connection()).settle().rows();
    assert_eq!(rows, repeated(Kill, None));
    let rows = repeat_after_error(first_job().handle(0)).rows();
    assert_eq!(rows, violated(None, stated(ONLY_A_FAULT_REPEATS)));
}

#[test]
fn the_age_of_a_backlog_counts_as_a_delay_but_excuses_no_repetition() {
    let rows = backlog(HOUR).end(Ending::Violated(stated("limit"))).rows();
    assert_eq!(rows, violated(Some(Delay), stated("limit")));
    let rows = backlog(HOUR).handle(0).repeat(1).rows();
    assert_eq!(rows, violated(None, stated(ONLY_A_FAULT_REPEATS)));
    // Running workers cannot renew their leases while a rule advances the clock.
    let paused = first_job()
        .commit()
        .and(Record::Acted(Action::Advance(HOUR)));
    assert_eq!(paused.handle(0).repeat(1).settle().rows(), []);
}

#[test]
fn a_late_start_leaves_the_length_of_the_necessary_delay_unknown() {
    let late = Trigger::LateInFault {
        lead_max: 0,
        onset: None,
    };
    let history = begin(plan(vec![late.then(Action::Start(vec![1]))])).job();
    let history = history.strike(Delay).wait(HOUR, 0).handle(1).repeat(1);
    assert_eq!(history.settle().rows(), repeated(Delay, None));
}

#[test]
fn the_slight_lateness_of_many_timers_needs_a_control() {
    let after_waits = |count| {
        let wait = |history: Script, _| history.wait(SECOND, LEAST_LATENESS);
        let history = (0..count).fold(first_job().commit(), wait);
        history.handle(0).repeat(1).judge.judgment()
    };
    assert!(matches!(after_waits(1), Judgment::Violated(_)));
    assert_matches!(
        after_waits(2),
        Judgment::NeedsControl(Control::WithoutSkips, finding) if finding.is_tolerable_delay
    );
}

#[test]
fn a_repetition_after_late_timers_has_no_row_if_delays_are_not_allowed() {
    let bounds = Bounds::default().with_faults("crash").unwrap();
    let mut judge = Judge::new(Roster::of_queue(&[0, 0]), bounds);
    judge.add_late_repetition();
    assert!(judge.tally.has_late_repetition);
    assert_eq!(judge.tally.faults.rows, []);
}

#[test]
fn a_repetition_after_late_timers_is_decided_with_exact_ones() {
    let after = |history: Script, late| history.commit().wait(HOUR, late).handle(0).repeat(1);
    let late = || after(first_job(), HOUR);
    assert_matches!(late().witnessed_by(passing()), ControlResult::Delayed);
    let mut witness = passing();
    witness.judge.add_late_repetition();
    assert_eq!(witness.rows(), repeated(Delay, None));

    assert_violates(&late().witnessed_by(after(exact_job(), 0)), None);
    for unfinished in [exact_job(), exact_job().handle(0)] {
        let result = late().witnessed_by(unfinished.end(Ending::OutOfBudget));
        assert_eq!(
            undecided(result),
            Unknown::Uncontrolled(Control::WithoutSkips)
        );
    }
    // A witness that has skipped time after its horizon decides nothing either.
    assert_matches!(
        late().witnessed_by(after(exact_job().horizon(), HOUR)),
        ControlResult::Replaced(Judgment::NeedsControl(Control::WithoutSkips, _))
    );
}

#[test]
fn a_skip_before_the_acknowledgment_may_have_caused_the_repetition() {
    let handled = || exact_job().claim().handle(0);
    let polling = handled().and(Record::Statement {
        worker: 0,
        connection: 0,
        sql: "SELECT 1".into(),
    });
    for history in [handled(), polling] {
        let late = history.wait(HOUR, HOUR).repeat(1);
        assert_matches!(late.witnessed_by(passing()), ControlResult::Delayed);
    }
    let rows = handled().wait(HOUR, 0).repeat(1).rows();
    assert_eq!(rows, violated(None, stated(ONLY_A_FAULT_REPEATS)));
}

#[test]
fn a_skip_in_which_no_worker_had_the_job_excuses_no_repetition() {
    let after = |late| first_job().wait(late, late).handle(0).repeat(1);
    assert_matches!(
        after(HOUR).witnessed_by(passing()),
        ControlResult::Moved(_, false)
    );
    assert_matches!(
        after(TOO_LATE).witnessed_by(passing()),
        ControlResult::Refuted(_)
    );
    let exact = exact_job().handle(0).repeat(1);
    assert_violates(&after(TOO_LATE).witnessed_by(exact), None);
}

#[test]
fn an_excused_repetition_after_a_skip_counts_only_in_the_row_delay() {
    for kind in FaultKind::ALL {
        let history = unacknowledged(kind).skip().repeat(1).settle();
        assert!(history.judge.has_repetition());
        assert_eq!(history.judge.first_repetition().is_some(), kind == Delay);
        assert_eq!(history.judge.witnessed.repeats(Some(kind)), kind == Delay);
        let expected = Vec::from_iter(repeated(kind, None).into_iter().filter(|_| kind == Delay));
        assert_eq!(history.rows(), expected);
    }
    let beyond_bounds = unacknowledged(Delay).skip_day().repeat(1);
    assert_eq!(beyond_bounds.settle().rows(), []);
}
