//! Stage 1: the serial runs, and the values that vary without a race.

use rowlock_oracle::Exemption;

use super::*;
use crate::search::stages::{find_serial_failures, run_serial_orders};

#[test]
fn every_order_is_run_and_the_first_is_perturbed_before_the_search() {
    let mut runner = twice(ATOMIC_UPDATE);
    runner.check();
    assert_eq!(runner.log[..4], [Serial, Serial, Perturbed, Lockstep]);
    let orders = Vec::from_iter(runner.serial_orders.into_iter().map(|(order, _)| order));
    assert_eq!(orders, [[0, 1], [1, 0], [0, 1]]);
}

#[test]
fn a_case_that_does_not_compare_outcomes_has_no_serial_runs() {
    let mut runner = twice(LOST_UPDATE);
    runner.case_mut().guarantees.clear();
    assert_eq!(runner.check().verdict, Verdict::Holds);
    assert_eq!(runner.serial_orders, []);
}

#[test]
fn the_order_of_a_test_comes_first_and_must_repeat_its_results() {
    use TurnPosition::{AsListed, AsListedOrFirst, First};
    for (position, in_test_order, in_other_order) in [
        (AsListed, vec![1, 0], vec![]),
        (AsListedOrFirst, vec![1, 0], vec![0]),
        (First, vec![1], vec![0]),
    ] {
        let test = test_with_turns(&[(1, AsListed), (0, position)]);
        let mut runner = ModelRunner::new(&[ATOMIC_UPDATE, &[Increment("x")]]).scanning(test);
        runner.check();
        let known = [in_test_order.clone(), in_other_order.clone()];
        let mut expected = vec![(vec![1, 0], in_test_order), (vec![0, 1], in_other_order)];
        // The requests with known results are sent once more after the search.
        let repeated = known.into_iter().filter(|turns| !turns.is_empty());
        expected.extend(repeated.map(|turns| (turns.clone(), turns)));
        assert_eq!(runner.serial_orders, expected);
    }
}

#[test]
fn a_token_that_expires_during_a_race_gives_neither_a_false_finding_nor_a_pass() {
    for program in [ATOMIC_UPDATE, LOST_UPDATE] {
        let test = || test_with_turns(&[(0, TurnPosition::AsListed)]);
        let mut undisturbed = twice(program).scanning(test());
        let kinds = |result: &Exploration| {
            Vec::from_iter(result.violations().map(|each| each.finding.clone()))
        };
        let findings = kinds(&undisturbed.check_all());
        for valid_calls in 1..undisturbed.log.len() {
            let has_expired = move |log: &[Call]| log.len() > valid_calls;
            // Only a run with expectations notices that the request is refused.
            let is_checked = move |log: &[Call]| has_expired(log) && log.ends_with(&[Checked]);
            let mut runner = twice(program)
                .scanning(test())
                .substituting(Box::new(has_expired), &[Read("y"), RespondIf(0, 401)])
                .halting(Box::new(is_checked), Halt::departed("expired".to_owned()));
            match runner.try_check(keep_going) {
                Err(error) => assert!(matches!(error, ProxyError::Departed(_)), "{error}"),
                Ok(result) => {
                    assert_eq!(
                        why_incomplete(&result.verdict_without_violations()),
                        "expired"
                    );
                    assert_eq!(kinds(&result), findings, "after {valid_calls} calls");
                }
            }
        }
    }
}

#[test]
fn a_scan_defers_the_perturbed_run_until_the_judge_objects() {
    let mut correct = twice(ATOMIC_UPDATE).scanning(RecordedTest::default());
    assert_eq!(correct.check_all().verdict, Verdict::Holds);
    assert_eq!((correct.count(Serial), correct.count(Perturbed)), (1, 0));

    let mut racy = twice(LOST_UPDATE).scanning(RecordedTest::default());
    assert_eq!(reported(&racy.check_all()), ["lost x, line 1"]);
    assert_eq!(racy.log[..3], [Serial, Lockstep, Perturbed]);
    assert_eq!((racy.count(Perturbed), racy.count(Remedy)), (1, 0));
}

#[test]
fn generated_keys_give_no_finding() {
    for test in [None, Some(RecordedTest::default())] {
        let mut runner = twice(&[Insert("x", 70), Insert("x", 80)]);
        runner.test = test;
        assert_eq!(runner.check().verdict, Verdict::Holds);
        assert_eq!((runner.count(Perturbed), runner.count(Remedy)), (1, 0));
    }
}

#[test]
fn random_tokens_give_a_note_instead_of_a_finding() {
    let result = twice(&[SetToken("x"), Increment("y")]).check();
    assert_eq!(result.verdict, Verdict::Holds);
    assert!(
        result
            .to_string()
            .contains("may miss a lost update of `x.n`, whose values differ"),
        "{result}"
    );
}

#[test]
fn a_scan_starts_again_if_the_judge_turns_out_to_need_the_accesses() {
    let mut runner = twice(&[Read("x"), SetToken("x")]).scanning(RecordedTest::default());
    assert_eq!(reported(&runner.check_all()), ["overwrite x, line 1"]);
    assert_eq!(runner.remedies, [Retry::ChangedOracle]);
    // A random value cannot explain an overwrite, so no order is repeated.
    assert_eq!(runner.count(Serial), 1);
}

#[test]
fn a_random_choice_that_was_equal_in_the_first_runs_gives_no_finding() {
    let mut runner = twice(&[Set("x", 5)])
        .substituting(every(Lockstep), &[Set("x", 7)])
        .substituting(nth(6, Serial), &[Set("x", 7)]);
    assert_eq!(runner.check().verdict, Verdict::Holds);
    assert_eq!(runner.remedies, [Retry::ChangedOracle]);
}

#[test]
fn a_finding_has_the_other_orders_perturbed_and_the_closest_one_repeated() {
    // When the processes alternate after every statement, `y` ends as 5, as it does in the second
    // serial order.
    let mut runner = ModelRunner::new(&[
        &[Read("x"), Write("x"), Read("y"), Set("y", 5)],
        &[Read("x"), Write("x"), Set("y", 7)],
    ]);
    runner.check();
    assert_eq!(
        runner.calls_after(Lockstep)[..6],
        [Perturbed, Serial, Serial, Serial, Serial, Traced(Logging)]
    );
    assert!(
        runner.serial_orders[3..8]
            .iter()
            .all(|(order, _)| *order == [1, 0])
    );
}

#[test]
fn repetitions_are_reused_once_one_is_a_second_later_than_the_serial_runs() {
    // Two runs have a wrong outcome: the one in which the processes alternate, and one with a
    // pause. Checking the first takes four repetitions of a serial order.
    for (micros_per_call, repetitions) in [(1_000_000, 4), (1_000, 5)] {
        let mut runner = twice(LOST_UPDATE);
        runner.micros_per_call = micros_per_call;
        runner.check();
        assert_eq!(count(runner.calls_after(Lockstep), Serial), repetitions);
    }
}

#[test]
fn a_finding_stands_if_the_repetitions_cannot_be_made() {
    let is_repetition = |log: &[Call]| log.contains(&Lockstep) && log.ends_with(&[Serial]);
    let mut runner = twice(LOST_UPDATE).halting(Box::new(is_repetition), time_limit());
    assert_eq!(reported(&runner.check_all()), ["lost x, line 1"]);
}

#[test]
fn serial_runs_that_disagree_give_neither_a_finding_nor_holds() {
    for keeps_going in [false, true] {
        let with_extra_row = &[Insert("x", 1), Insert("x", 1)];
        let mut runner = twice(&[Insert("x", 1)]).substituting(since(Perturbed), with_extra_row);
        let result = runner.check_with(|options| options.keeps_going = keeps_going);
        assert!(why_incomplete(&result.verdict).starts_with(
            "running the processes or requests one after another had different outcomes"
        ));
        assert_eq!(runner.calls_after(Perturbed)[..6], [Serial; 6]);
        assert_eq!(runner.log.contains(&Ordered), keeps_going);
        assert_eq!(result.stopped_run().is_some(), keeps_going);
    }
}

#[test]
fn instability_casts_no_doubt_on_a_failure_or_on_right_data() {
    use FindingKind::*;
    let mut runner = twice(&[Insert("x", 1)]).substituting(since(Perturbed), &[Read("x")]);
    let case = Rc::clone(&runner.case);
    let mut serial = run_serial_orders(&mut runner, &case, None).unwrap();
    serial.perturb(&mut runner, &case).unwrap();
    let is_doubted = |kind| serial.instability(&Finding::of(kind)).is_some();
    assert_eq!([Twice, Lost, Differs, Answer].map(is_doubted), [true; 4]);
    assert_eq!(
        [Failed, Error, Overwrite, Broken, Refused].map(is_doubted),
        [false; 5]
    );
}

#[test]
fn a_perturbed_run_that_does_not_end_is_replaced_with_a_plain_one() {
    let hanging = &[Read("x"), HangIf(0)];
    let mut runner = twice(ATOMIC_UPDATE).substituting(every(Perturbed), hanging);
    assert_eq!(runner.check().verdict, Verdict::Holds);
    assert_eq!(runner.calls_after(Perturbed)[..2], [Serial, Lockstep]);

    let result = twice(ATOMIC_UPDATE)
        .substituting(since(Perturbed), hanging)
        .check();
    assert!(why_incomplete(&result.verdict).ends_with("(only one of the runs finished)"));
}

#[test]
fn a_case_is_vacuous_only_if_no_serial_order_ends() {
    let waiting = &[Read("x"), HangIf(0)];
    let mut runner = ModelRunner::new(&[&[Increment("y")], waiting]);
    assert_eq!(
        runner.check().verdict,
        Verdict::Vacuous(VacuousReason::NoSerialEnd("b".into()))
    );
    assert_eq!(runner.log, [Serial, Serial]);

    let mut runner = ModelRunner::new(&[&[Increment("x")], waiting]);
    assert_eq!(reported(&runner.check()), ["stuck"]);
}

#[test]
fn an_order_that_is_cut_off_weakens_a_finding_but_not_a_pass() {
    let hanging = &[Read("x"), HangIf(0)];
    let with_cutoff = |program| {
        let is_second_order = |log: &[Call]| log == [Serial, Serial];
        let mut runner = twice(program).substituting(Box::new(is_second_order), hanging);
        runner.check()
    };
    assert_eq!(with_cutoff(ATOMIC_UPDATE).verdict, Verdict::Holds);
    let result = with_cutoff(LOST_UPDATE);
    assert_eq!(result.violations().count(), 0);
    assert!(why_incomplete(&result.verdict).contains("takes too long"));
}

#[test]
fn a_process_that_fails_in_every_order_is_an_error_of_the_setup() {
    for compares_outcomes in [true, false] {
        let mut runner = ModelRunner::new(&[&[Increment("y")], &[Read("x"), RespondIf(0, 500)]]);
        runner.case_mut().guarantees.retain(|_| compares_outcomes);
        assert_eq!(
            runner.try_check(|_| {}),
            Err(ProxyError::Invalid("b failed".to_owned()))
        );
    }
}

#[test]
fn a_process_that_fails_in_one_order_is_no_error_of_the_setup() {
    for (fatal_value, needed_runs) in [(0, 1), (1, 2)] {
        let mut runner =
            ModelRunner::new(&[&[Increment("x")], &[Read("x"), RespondIf(fatal_value, 500)]]);
        let case = Rc::clone(&runner.case);
        assert!(
            !find_serial_failures(&mut runner, &case)
                .unwrap()
                .always_fails("b")
        );
        assert_eq!(runner.count(Serial), needed_runs);
        assert_eq!(runner.check().verdict, Verdict::Holds);
        runner.case_mut().guarantees.clear();
        assert_eq!(
            runner.check().verdict.violation().unwrap().property,
            Property::Failed
        );
    }
}

#[test]
fn the_judge_gets_the_exemptions_and_the_ignored_columns() {
    let test = RecordedTest {
        exemptions: &[Exemption::BodiesAlone],
        ..RecordedTest::default()
    };
    assert_eq!(
        twice(TAKE_NUMBER).scanning(test.clone()).check().verdict,
        Verdict::Holds
    );
    assert_eq!(
        reported(&twice(LOST_UPDATE).scanning(test).check()),
        ["lost x, line 1"]
    );

    let mut runner = twice(TWO_LOST_UPDATES);
    runner.case_mut().ignore.push("x.n".to_owned());
    assert_eq!(reported(&runner.check_all()), ["lost y, line 3"]);
}

#[test]
fn the_range_of_a_random_fraction_takes_six_more_runs() {
    let mut runner = twice(&[SetFraction("x")]);
    assert_eq!(runner.check().verdict, Verdict::Holds);
    assert_eq!(runner.calls_after(Perturbed)[..6], [Serial; 6]);
}

#[test]
fn an_error_page_with_right_data_needs_no_further_serial_run() {
    let mut runner = ModelRunner::new(&[&[Increment("x"); 2], &[Read("x"), RespondIf(1, 500)]]);
    assert_eq!(reported(&runner.check()), ["error, line 1"]);
    assert_eq!((runner.count(Serial), runner.count(Perturbed)), (2, 1));
}

#[test]
fn a_search_starts_again_once_a_random_choice_explains_an_instability() {
    let program = |choice| [Read("x"), Write("x"), Set("y", choice)];
    let mut runner = twice(&program(1))
        .substituting(every(Perturbed), &program(0))
        .substituting(nth(3, Serial), &program(0));
    assert_eq!(reported(&runner.check()), ["lost x, line 1"]);
    assert_eq!(runner.remedies, [Retry::ChangedOracle]);
}
