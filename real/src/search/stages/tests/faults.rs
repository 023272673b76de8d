//! Tests the division of a search by kind of fault, and the search of workers that keep polling.

use rowlock_model::fault::{self, FaultKind};
use rowlock_model::work::{self, Allowance};

use super::*;
use crate::search::run::{Completion, Move, RunRecord};
use crate::search::stages::FaultCoverage;
use crate::search::stages::faults::FaultParts;

const CRASH: Option<FaultKind> = Some(FaultKind::Crash);

/// Returns two correct workers, of which one may crash.
fn workers(edit: Edit) -> ModelRunner {
    let mut runner = twice(ATOMIC_UPDATE);
    runner.case_mut().bounds.crashes = 1;
    runner.case_mut().guarantees.clear();
    runner.edit = edit;
    runner
}

fn search(runner: &mut ModelRunner) -> (Exploration, FaultCoverage) {
    runner.with_options(|runner, mut options| {
        options.divides_faults = true;
        options.wakeups = Some(2);
        let mut results = StageResults::new(&options);
        let result = find_violations(runner, &mut results);
        let found = results.conclude(runner, result, Scope::default());
        (found.unwrap(), results.coverage())
    })
}

fn has_fault(run: &RunRecord) -> bool {
    run.path.steps.iter().any(|step| step.choice.1.is_fault())
}

#[test]
fn a_divided_search_loses_no_state() {
    let mut whole = workers(|_, _| {});
    let mut divided = workers(|_, _| {});
    whole.check();
    let (_, mut coverage) = search(&mut divided);
    assert!(divided.final_states.is_superset(&whole.final_states));
    assert_eq!(coverage.table.row(CRASH).orders, fault::Orders::All);
}

#[test]
fn a_limit_among_the_faults_keeps_the_result_without_a_fault() {
    let mut faultless = workers(|_, _| {});
    faultless.case_mut().bounds.crashes = 0;
    search(&mut faultless);
    let second_crash = nth(faultless.count(Ordered) + 2, Ordered);
    let (_, mut coverage) = search(&mut workers(|_, _| {}).halting(second_crash, time_limit()));
    assert_eq!(coverage.table.row(None).orders, fault::Orders::All);
    assert_eq!(coverage.table.row(CRASH).orders, fault::Orders::Partial);
}

#[test]
fn the_first_fault_strikes_at_the_first_commit() {
    let (_, coverage) = search(&mut workers(|run, _| {
        if let Some(at) = run
            .path
            .steps
            .iter()
            .position(|step| step.choice.1.is_fault())
        {
            run.completion = Completion::Unfinished(format!("step {at}"));
        }
    }));
    assert_eq!(coverage.unfinished[&vec![FaultKind::Crash]], "step 2");
}

#[test]
fn the_kinds_of_faults_share_the_steps_that_are_left() {
    let mut runner = workers(|_, _| {});
    runner.case_mut().bounds.drops = 1;
    runner.with_options(|_, mut options| {
        options.divides_faults = true;
        let _budget = Allowance::part(100);
        let mut parts = FaultParts::new(&options);
        work::charge(80);
        assert!(!parts.must_yield());
        parts.advance(true);
        work::charge(11);
        assert!(parts.must_yield());
        parts.advance(false);
        assert_eq!(parts.current().unwrap().fault_list(), "drop");
        assert!(!parts.must_yield());
        assert!(
            !parts
                .coverage(fault::Orders::All)
                .table
                .row(CRASH)
                .is_checked()
        );
    });
}

#[test]
fn workers_get_faults_before_their_orders_without_a_fault_are_finished() {
    let _budget = Allowance::part(100);
    let runner = workers(|run, _| {
        run.has_resting_worker = true;
        work::charge(60);
    });
    let (_, mut coverage) = search(&mut runner.halting(nth(3, Ordered), time_limit()));
    assert!(coverage.is_valid_sample);
    assert_eq!(coverage.table.row(None).orders, fault::Orders::Partial);
    assert_eq!(coverage.table.row(CRASH).orders, fault::Orders::Partial);
}

#[test]
fn a_repetition_and_an_unfinished_job_belong_to_the_fault_of_their_run() {
    let (found, mut coverage) = search(&mut workers(|run, _| {
        run.has_resting_worker = true;
        if has_fault(run) {
            run.has_repetition = true;
            run.completion = Completion::Unfinished("no event".to_owned());
        }
    }));
    assert_eq!(found.leftovers, [Leftover::later_wakeups(2)]);
    assert_eq!(
        coverage.table.row(None).orders,
        fault::Orders::UpToWakeups(2)
    );
    assert!(coverage.table.row(None).repetition.is_none());
    assert!(coverage.table.row(CRASH).repetition.is_some());
    assert_eq!(
        Vec::from_iter(coverage.unfinished.into_keys()),
        [[FaultKind::Crash]]
    );
}

#[test]
fn a_job_that_one_order_leaves_unfinished_without_a_fault_rules_out_a_pass() {
    let (found, mut coverage) = search(&mut workers(|run, log| {
        if count(log, Ordered) == 1 {
            run.completion = Completion::Unfinished("no event".to_owned());
        }
    }));
    assert!(why_incomplete(&found.verdict).starts_with("a job may be lost"));
    assert!(!coverage.is_valid_sample);
    assert_eq!(coverage.table.row(None).orders, fault::Orders::Partial);
}

#[test]
fn a_search_that_always_ends_before_the_job_is_vacuous_and_tries_no_fault() {
    let (found, mut coverage) = search(&mut workers(|run, _| {
        run.has_resting_worker = true;
        run.completion = Completion::Later;
    }));
    assert_eq!(found.verdict, Verdict::Vacuous(VacuousReason::NoEnd));
    assert!(!coverage.table.row(CRASH).is_checked());
}

#[test]
fn a_failed_row_leaves_the_other_kinds_of_faults_to_be_searched() {
    let mut runner = workers(|_, _| {});
    runner.case_mut().bounds.drops = 1;
    runner.with_options(|_, mut options| {
        options.divides_faults = true;
        let mut parts = FaultParts::new(&options);
        assert!(!parts.abandon_row(&[(0, Move::Release(0))]));
        parts.advance(true);
        assert!(parts.abandon_row(&[(0, Move::Crash(0))]));
        assert_eq!(parts.current().unwrap().fault_list(), "drop");
        assert!(parts.is_last());
    });
}
