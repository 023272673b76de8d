//! Stage 5: trying a candidate fix. In these tests, the runner is simply given the fixed program.

use super::*;
use crate::search::run::Order;
use crate::search::stages::{SerialRuns, try_fix};

impl ModelRunner {
    /// Tries the programs as a fix for a finding. `original` comes from [`search_original`].
    pub(super) fn try_fix(
        &mut self,
        original: Option<&(SerialRuns, Order)>,
        tolerated: &[Finding],
    ) -> Verdict {
        self.with_options(|runner, mut options| {
            keep_going(&mut options);
            let mut results = StageResults::new(&options);
            let original = original.map(|(serial, order)| (serial, order));
            let result = try_fix(runner, &mut results, original, tolerated);
            results
                .conclude(runner, result, Scope::default())
                .unwrap()
                .verdict
        })
    }
}

/// Returns the serial runs of a program, and the order of its worst finding.
fn search_original(program: &[Operation]) -> (SerialRuns, Order) {
    twice(program).with_options(|runner, mut options| {
        keep_going(&mut options);
        let mut results = StageResults::new(&options);
        find_violations(runner, &mut results).unwrap();
        let worst = results.findings.violations().next().unwrap();
        let order = results.findings.order_of(worst.finding.as_ref().unwrap());
        (results.serial, order.unwrap().clone())
    })
}

fn refutation(verdict: &Verdict) -> Option<String> {
    verdict.violation().map(describe)
}

#[test]
fn a_good_fix_holds_after_its_own_serial_runs_and_a_whole_search() {
    let original = search_original(LOST_UPDATE);
    let mut runner = twice(LOCKED_UPDATE).scanning(RecordedTest::default());
    assert_eq!(runner.try_fix(Some(&original), &[]), Verdict::Holds);
    assert_eq!(
        runner.log[..5],
        [OriginalOrder, Serial, Perturbed, OriginalOrder, Ordered]
    );
}

#[test]
fn a_bad_fix_is_refuted_by_one_run() {
    let original = search_original(LOST_UPDATE);
    let mut runner = twice(&[Read("x"), Lock, Write("x"), Unlock]);
    assert_eq!(
        refutation(&runner.try_fix(Some(&original), &[])).unwrap(),
        "lost x"
    );
    assert_eq!(runner.log, [OriginalOrder]);
}

#[test]
fn another_finding_refutes_a_fix_unless_a_tolerated_one_covers_it() {
    use FindingKind::{Lost, Twice};
    let original = search_original(TWO_LOST_UPDATES);
    for (tolerated, holds) in [
        (vec![], false),
        (vec![finding(Lost, &["x"]), finding(Twice, &["y"])], false),
        (vec![finding(Twice, &["y"]), finding(Lost, &["y"])], true),
        (vec![finding(Lost, &["y", "z"])], true),
    ] {
        let mut runner = twice(&[Read("x"), Increment("x"), Read("y"), Write("y")]);
        let verdict = runner.try_fix(Some(&original), &tolerated);
        assert_eq!(verdict == Verdict::Holds, holds, "{tolerated:?}");
        assert_eq!(
            refutation(&verdict).as_deref(),
            (!holds).then_some("lost y")
        );
        assert_eq!(runner.count(Traced(Logging)), 0);
    }
}

#[test]
fn a_search_continues_after_a_tolerated_finding() {
    let mut runner = twice(TWO_LOST_UPDATES).substituting(
        every(Lockstep),
        &[Read("x"), Increment("x"), Read("y"), Write("y")],
    );
    let verdict = runner.try_fix(None, &[finding(FindingKind::Lost, &["y"])]);
    assert_eq!(refutation(&verdict).unwrap(), "lost x");
}

#[test]
fn a_violation_at_which_the_search_stops_is_never_tolerated() {
    let verdict = twice(LOST_UPDATE).with_options(|runner, options| {
        try_fix(
            runner,
            &mut StageResults::new(&options),
            None,
            &[finding(FindingKind::Lost, &["x"])],
        )
    });
    assert_eq!(refutation(&verdict.unwrap()).unwrap(), "lost x");
}

#[test]
fn a_finding_for_review_or_a_stated_property_refutes_a_fix() {
    assert_eq!(
        refutation(&twice(TAKE_NUMBER).try_fix(None, &[])).unwrap(),
        "answer"
    );
    assert_eq!(
        refutation(&twice(&[Read("x"), ViolateIf(0)]).try_fix(None, &[])).unwrap(),
        "invariant"
    );
}

#[test]
fn the_original_serial_runs_cannot_accept_a_fix() {
    let original = search_original(LOST_UPDATE);
    // Every concurrent run ends at 2, as the original serial runs do, but the new ones end at 4.
    let is_serial = |log: &[Call]| matches!(log, [.., Serial | Perturbed]);
    let mut runner = twice(ATOMIC_UPDATE).substituting(Box::new(is_serial), &[Increment("x"); 2]);
    assert!(runner.try_fix(Some(&original), &[]).violation().is_some());
    assert_eq!(
        runner.log[..5],
        [OriginalOrder, Serial, Serial, Perturbed, OriginalOrder]
    );
    assert_eq!(runner.count(Ordered), 0);
}

#[test]
fn the_order_of_the_finding_refutes_a_fix_even_beyond_the_bound_on_preemptions() {
    let (serial, order) = search_original(LOST_UPDATE);
    // Make the first run pass. That can really happen if the original serial runs are old, because
    // timestamps are then compared with a large tolerance.
    let mut runner = twice(LOST_UPDATE).substituting(nth(1, OriginalOrder), ATOMIC_UPDATE);
    let verdict = runner.with_options(|runner, mut options| {
        options.orders = Orders::Preemptions(0);
        let mut results = StageResults::new(&options);
        try_fix(runner, &mut results, Some((&serial, &order)), &[]).unwrap()
    });
    assert_eq!(refutation(&verdict).as_deref(), Some("lost x"));
}

#[test]
fn a_trial_survives_a_retry_but_does_not_hold_after_a_limit_or_a_gap() {
    let original = search_original(LOST_UPDATE);
    for call in [OriginalOrder, Serial, Ordered] {
        let mut runner =
            twice(LOCKED_UPDATE).halting(until_remedied(call), Halt::Retry(Retry::LockedTable));
        assert_eq!(runner.try_fix(Some(&original), &[]), Verdict::Holds);
        assert_eq!(runner.remedies, [Retry::LockedTable]);

        let mut runner = twice(LOCKED_UPDATE).halting(every(call), time_limit());
        assert_eq!(
            why_incomplete(&runner.try_fix(Some(&original), &[])),
            "time limit"
        );
    }
    let mut runner = twice(LOCKED_UPDATE);
    runner.edit = |run, _| {
        run.activity
            .add_gap(LeftoverKind::Uncontrolled, "a timer fired")
    };
    assert_eq!(why_incomplete(&runner.try_fix(None, &[])), "a timer fired");
}

#[test]
fn a_trial_does_not_hold_if_a_token_expires_after_its_serial_runs() {
    let mut runner = twice(LOCKED_UPDATE)
        .scanning(test_with_turns(&[(0, TurnPosition::AsListed)]))
        .halting(nth(2, Checked), Halt::departed("expired".to_owned()));
    let result = runner.with_options(|runner, options| {
        try_fix(runner, &mut StageResults::new(&options), None, &[])
    });
    assert!(matches!(result, Err(Halt::Error(ProxyError::Departed(_)))));
}

#[test]
fn a_trial_on_servers_that_keep_running_holds_only_after_a_control_run() {
    let warm = || twice(LOCKED_UPDATE).warm();
    assert_eq!(warm().try_fix(None, &[]), Verdict::Holds);
    let expired = Halt::departed("expired".to_owned());
    let mut runner = warm().halting(every(Control(Exchanged)), expired);
    let result = runner.with_options(|runner, options| {
        try_fix(runner, &mut StageResults::new(&options), None, &[])
    });
    assert!(matches!(result, Err(Halt::Error(ProxyError::Departed(_)))));
}
