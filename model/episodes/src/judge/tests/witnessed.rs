//! Which suggestions an earlier witness has decided.

use super::*;

const MINUTE: i64 = 60 * SECOND;

/// The steps of a witness that each kind of fault can afford to repeat, and of one that it cannot.
const CHEAP: u64 = 100;
const COSTLY: u64 = 100_000;

fn recovery(kind: FaultKind, waited: i64) -> Suggestion {
    recovered(kind, waited).suggestion()
}

fn repetition(kind: FaultKind) -> Suggestion {
    let waiting = unacknowledged(kind).wait(MINUTE, 0);
    waiting.skip().repeat(1).settle().suggestion()
}

fn rest(kind: FaultKind) -> Suggestion {
    unacknowledged(kind).skip_day().rest().suggestion()
}

fn after(suggestion: &Suggestion, steps: u64) -> Witnessed {
    let mut witnessed = Witnessed::default();
    witnessed.add(suggestion, steps);
    witnessed
}

#[test]
fn a_witness_answers_only_its_own_question() {
    let all = [recovery(Crash, MINUTE), repetition(Crash), rest(Crash)];
    for asked in &all {
        assert!(!Witnessed::default().covers(asked));
        for answered in &all {
            let is_same = asked.question == answered.question;
            assert_eq!(after(answered, COSTLY).covers(asked), is_same);
        }
    }
}

#[test]
fn a_recovery_covers_the_same_state_for_up_to_twice_its_time() {
    let witnessed = after(&recovery(Crash, MINUTE), CHEAP);
    let covers = |waited| witnessed.covers(&recovery(Crash, waited));
    assert_eq!(
        [0, 2 * MINUTE, 2 * MINUTE + 1].map(covers),
        [true, true, false]
    );
    let released = first_job().claim().update(0, RELEASE).suffer(Crash);
    let other_state = released.skip().handle(1).settle().suggestion();
    assert!(!witnessed.covers(&other_state));
}

#[test]
fn only_a_costly_recovery_serves_other_faults_and_only_if_no_worker_remembers_them() {
    let serves =
        |kind, steps, other| after(&recovery(kind, MINUTE), steps).covers(&recovery(other, MINUTE));
    assert!(serves(Crash, COSTLY, Shutdown));
    assert!(!serves(Crash, CHEAP, Shutdown));
    assert!(!serves(Crash, COSTLY, Drop));
    assert!(!serves(Drop, COSTLY, Kill));
    assert!(serves(Drop, CHEAP, Drop));
}

#[test]
fn a_recovery_serves_no_job_whose_faults_may_have_changed_other_rows() {
    let exit = Record::Exited {
        worker: 0,
        exit: Exit::Normal,
        will_restart: true,
    };
    let signaled = first_job().claim().strike(Shutdown);
    let deregistered = signaled.and(Record::Changed {
        writer: Writer::Stopping(0),
        changes: vec![RowChange {
            table: 2,
            old: Some(Row::from([Value::Int(0)])),
            new: None,
        }],
    });
    let stopped = deregistered.and(exit).and(Record::FaultEnded(0));
    let crashed_twice = first_job().claim().suffer(Crash).suffer(Crash);
    let plain = recovery(Crash, MINUTE);
    for history in [stopped, crashed_twice] {
        let other = history
            .wait(MINUTE, 0)
            .skip()
            .handle(1)
            .delete(1)
            .settle()
            .suggestion();
        assert!(!other.is_remembered());
        assert!(!after(&plain, COSTLY).covers(&other));
        assert!(!after(&other, COSTLY).covers(&plain));
    }
}

#[test]
fn an_undecided_suggestion_is_not_asked_again_and_serves_no_other_row() {
    let pairs = [
        (recovery(Crash, MINUTE), recovery(Shutdown, MINUTE)),
        (rest(Crash), rest(Shutdown)),
    ];
    for (own, other) in pairs {
        let mut witnessed = Witnessed::default();
        witnessed.give_up(&own);
        assert!(witnessed.covers(&own) && !witnessed.covers(&other));
        assert!(!Witnessed::default().lacks_shared_result_of(&witnessed));
    }
}

#[test]
fn an_exact_repetition_settles_the_repetitions_of_its_row_but_no_recovery() {
    let exact = unacknowledged(Crash).wait(MINUTE, 0).repeat(1).settle();
    let mut witnessed = exact.judge.witnessed;
    assert!(witnessed.covers(&repetition(Crash)) && witnessed.covers(&rest(Crash)));
    assert!(!witnessed.covers(&repetition(Shutdown)));
    assert!(!witnessed.covers(&recovery(Crash, MINUTE)));
    // As the witness of a job in the same state, it has shown that recovery too.
    witnessed.add(&repetition(Crash), CHEAP);
    assert!(witnessed.covers(&recovery(Crash, MINUTE)));
}

#[test]
fn a_run_does_not_suggest_what_has_been_witnessed() {
    let mut history = recovered(Crash, MINUTE);
    history.judge.witnessed = after(&recovery(Crash, MINUTE), CHEAP);
    assert!(history.suggestions().is_empty());
}

#[test]
fn a_merge_covers_what_either_part_does_in_any_order() {
    let kinds = [Crash, Shutdown, Drop].into_iter();
    let all = Vec::from_iter(kinds.flat_map(|kind| {
        [
            recovery(kind, MINUTE),
            recovery(kind, HOUR),
            repetition(kind),
            rest(kind),
        ]
    }));
    let mut parts = Vec::from_iter(
        all.iter()
            .flat_map(|it| [after(it, CHEAP), after(it, COSTLY)]),
    );
    let histories = [
        unacknowledged(Crash).repeat(1),
        first_job().lose(),
        first_job().lose_after_skips(),
    ];
    parts.extend(histories.map(|history| history.judge.witnessed));
    let merged = |first: &Witnessed, second: &Witnessed| {
        let mut both = first.clone();
        both.merge(second.clone());
        both
    };
    for first in &parts {
        for second in &parts {
            let both = merged(first, second);
            assert_eq!(format!("{both:?}"), format!("{:?}", merged(second, first)));
            assert!(!both.lacks_shared_result_of(second));
            for it in &all {
                assert_eq!(both.covers(it), first.covers(it) || second.covers(it));
            }
        }
    }
}
