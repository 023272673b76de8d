//! Processes that behave differently each time, even without concurrency.

use super::*;
use crate::search::run::{Object, Pattern, RunRecord};

const FIRST_ROW: &[Operation] = &[Read("x"), Increment("x")];
const SECOND_ROW: &[Operation] = &[Read("x"), IncrementSecond("x")];
const FAILING: &[Operation] = &[Read("x"), Increment("x"), RespondIf(1, 500)];

/// Returns a runner whose tables start with two rows.
fn with_two_rows() -> ModelRunner {
    let mut runner = twice(FIRST_ROW);
    runner.has_second_rows = true;
    runner
}

/// Makes each of the two processes look up a row by one of these keys in its first step.
fn look_up(run: &mut RunRecord, keys: [String; 2]) {
    for (process, key) in keys.into_iter().enumerate() {
        let step = run.path.steps.iter_mut().find(|s| s.choice.0 == process);
        let row = Pattern::from([("id".into(), key.into())]);
        let footprint = &mut step.unwrap().footprint;
        footprint.add(Object::Data("x".into()), false, row);
    }
}

#[test]
fn a_random_choice_of_a_row_does_not_hold() {
    for first_sign in [nth(2, Serial), every(Perturbed)] {
        let mut runner = with_two_rows()
            .substituting(first_sign, SECOND_ROW)
            .substituting(nth(5, Serial), SECOND_ROW);
        assert!(why_incomplete(&runner.check().verdict).contains("different rows of `x`"));
    }
}

#[test]
fn a_row_that_depends_on_a_generated_key_or_on_the_copy_is_no_random_choice() {
    for condition in [nth(2, Serial), every(Perturbed)] {
        let mut runner = with_two_rows().substituting(condition, SECOND_ROW);
        assert_eq!(runner.check().verdict, Verdict::Holds);
    }
}

#[test]
fn copies_that_look_up_different_rows_get_serial_runs_even_for_a_stated_property() {
    let mut runner = with_two_rows().substituting(nth(3, Serial), SECOND_ROW);
    runner.case_mut().guarantees.clear();
    runner.edit = |run, _| look_up(run, [1, 2].map(|key| key.to_string()));
    assert!(why_incomplete(&runner.check().verdict).contains("different rows of `x`"));
    assert_eq!(runner.count(Serial), 3);
}

#[test]
fn copies_that_look_up_generated_keys_get_no_further_run() {
    let mut runner = with_two_rows();
    runner.edit = |run, log| look_up(run, ["a", "b"].map(|key| format!("{key}{}", log.len())));
    assert_eq!(runner.check().verdict, Verdict::Holds);
    assert_eq!(runner.count(Serial), 2);
}

#[test]
fn a_failure_in_any_one_serial_run_does_not_hold() {
    for condition in [nth(1, Serial), nth(2, Serial), nth(1, Perturbed)] {
        let result = twice(FIRST_ROW).substituting(condition, FAILING).check();
        assert_eq!(
            why_incomplete(&result.verdict),
            "`a` sometimes fails even without concurrency (500), which must be fixed before \
             it can be checked for races"
        );
    }
}

#[test]
fn a_failure_that_other_keys_always_cause_holds() {
    let mut runner = twice(FIRST_ROW).substituting(every(Perturbed), FAILING);
    assert_eq!(runner.check().verdict, Verdict::Holds);
    assert_eq!(runner.count(Perturbed), 2);
}
