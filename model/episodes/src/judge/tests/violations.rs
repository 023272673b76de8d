//! Violated properties, other than a lost or a repeated job.

use super::*;

fn violate(history: Script) -> Script {
    history.end(Ending::Violated(stated("limit")))
}

#[test]
fn a_violation_without_a_skip_needs_no_witness() {
    for fault in [None].into_iter().chain(FaultKind::ALL.map(Some)) {
        let history = fault.into_iter().fold(first_job(), Script::strike);
        let rows = violate(history.wait(HOUR, LEAST_LATENESS)).rows();
        assert_eq!(rows, violated(fault, stated("limit")));
    }
}

#[test]
fn a_violation_that_needs_its_skip_moves_to_the_row_delay() {
    for late in [SKIP, SECOND, HOUR] {
        let history = || violate(first_job().wait(late, late));
        assert_matches!(
            history().witnessed_by(passing()),
            ControlResult::Moved(_, false)
        );
        assert_violates(&history().witnessed_by(violate(exact_job())), None);
    }
}

#[test]
fn a_skip_is_a_second_fault_outside_the_row_delay() {
    for kind in FaultKind::ALL {
        let history = || violate(first_job().strike(kind).wait(HOUR, HOUR));
        if kind == Delay {
            assert_eq!(history().rows(), violated(Some(Delay), stated("limit")));
            continue;
        }
        assert_matches!(history().witnessed_by(passing()), ControlResult::Refuted(_));
        let witness = violate(exact_job().strike(kind));
        assert_violates(&history().witnessed_by(witness), Some(kind));
    }
}

#[test]
fn no_row_accepts_more_lateness_than_the_bounds_allow() {
    for start in [first_job, || first_job().strike(Delay)] {
        let skipped = || start().wait(HOUR + 1, HOUR + 1);
        for history in [violate(skipped()), skipped().lose()] {
            assert_matches!(history.witnessed_by(passing()), ControlResult::Refuted(_));
        }
    }
    let reason = violate(backlog(TOO_LATE)).unknown();
    assert_eq!(reason, Unknown::Discarded(stated("limit")));
}

#[test]
fn no_violation_moves_to_the_row_delay_if_delays_are_not_allowed() {
    let mut history = first_job();
    history.judge.bounds = Bounds::default().with_faults("crash").unwrap();
    let result = violate(history.skip()).witnessed_by(passing());
    assert_matches!(result, ControlResult::Refuted(_));
}
