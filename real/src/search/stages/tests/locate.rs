//! Stage 4: the pauses that find the start of each race.
//!
//! An order lists the process of each statement. In `011100`, process 0 is paused after its first
//! statement. `runner.orders[2..]` omits the first run, in which the processes alternate, and the
//! traced repetition of that run. What remains is a run without a pause, then the runs with pauses,
//! and finally the traced run of the pause that is reported.

use rowlock_model::observed::WindowStart;

use super::*;
use crate::search::run::Breach;

#[test]
fn a_window_starts_at_the_read_that_matters_and_not_at_a_harmless_stale_read() {
    let program = &[
        Read("visits"),
        Increment("visits"),
        Read("x"),
        Read("x"),
        Write("x"),
    ];
    assert_eq!(reported(&twice(program).check()), ["lost x, line 4"]);
    assert_eq!(reported(&twice(program).check_all()), ["lost x, line 4"]);
}

#[test]
fn two_races_in_one_order_give_two_findings() {
    for result in [
        twice(TWO_LOST_UPDATES).check(),
        twice(TWO_LOST_UPDATES).check_all(),
    ] {
        assert_eq!(reported(&result), ["lost x, line 1", "lost y, line 3"]);
    }
}

#[test]
fn a_race_is_located_in_whichever_process_has_it() {
    let racy = &[Read("y"), Read("x"), Write("x")];
    let mut runner = ModelRunner::new(&[&[Increment("x")], racy]);
    assert_eq!(reported(&runner.check()), ["lost x, line 2"]);
}

#[test]
fn only_the_pauses_that_can_tell_something_are_run() {
    // Nobody writes the settings, and the pause after the read of `x` explains the finding.
    let mut runner = twice(&[Read("settings"), Read("x"), Write("x"), Increment("y")]);
    assert_eq!(reported(&runner.check()), ["lost x, line 2"]);
    assert_eq!(runner.orders[2..], ["00001111", "00111100", "00111100"]);
}

#[test]
fn the_pause_before_the_start_of_a_window_is_run_even_after_a_write() {
    let mut runner = twice(&[Increment("y"), Read("x"), Write("x")]);
    assert_eq!(reported(&runner.check()), ["lost x, line 2"]);
    assert_eq!(runner.orders[2..], ["000111", "001110", "011100", "001110"]);
}

#[test]
fn a_race_without_a_stale_read_is_located_by_pauses_after_writes() {
    let program = &[Increment("y"), Increment("x"), Read("x"), Print];
    let result = twice(program).check_with(|options| options.orders = Orders::Promising);
    assert_eq!(reported(&result), ["answer, line 2"]);
}

#[test]
fn the_explanation_is_told_the_statements_that_follow_a_fresh_check() {
    for before in [&[][..], &[Increment("y")]] {
        let program = [before, CHECK_THEN_INSERT].concat();
        let result = twice(&program).check_with(|options| {
            options.explain = |violation, observed| {
                blame_window_start(violation, observed);
                violation.detail = format!("{:?}", observed.window_start);
            };
        });
        let sent = program[..=before.len()]
            .iter()
            .map(|operation| operation.sql().map(Into::into));
        let start = WindowStart {
            step: before.len(),
            enclosing: Vec::new(),
            if_fresh: sent.collect(),
        };
        assert_eq!(
            result.verdict.violation().unwrap().detail,
            format!("{:?}", Some(start))
        );
    }
}

#[test]
fn a_limit_ctrl_c_or_a_lost_server_during_the_pauses_keeps_the_finding() {
    for (halt, is_interrupted, reason) in [
        (time_limit(), false, "time limit"),
        (lost_server(), false, "lost server"),
        (Halt::invalid("killed by SIGINT"), true, "killed by SIGINT"),
    ] {
        let mut runner = twice(LOST_UPDATE).halting(nth(2, Ordered), halt);
        if is_interrupted {
            runner.interrupts = nth(2, Ordered);
        }
        let result = runner.check_all();
        assert_eq!(reported(&result), ["lost x"]);
        assert_eq!(why_incomplete(&result.verdict_without_violations()), reason);
        assert_eq!(runner.count(Ordered), 2);
    }
}

#[test]
fn a_limit_keeps_the_findings_of_the_pauses_before_it() {
    let mut runner = twice(TWO_LOST_UPDATES)
        .substituting(
            Box::new(|log| !log.contains(&Ordered)),
            &[Read("x"), Increment("x"), Read("y"), Write("y")],
        )
        .halting(nth(3, Ordered), time_limit());
    assert_eq!(reported(&runner.check_all()), ["lost x", "lost y"]);
}

#[test]
fn any_other_error_and_a_lost_server_without_a_finding_fail_the_search() {
    for (program, error) in [
        (LOST_UPDATE, ProxyError::Invalid("a wrong query".to_owned())),
        (ATOMIC_UPDATE, lost_server().into_error()),
    ] {
        let mut runner = twice(program).halting(every(Ordered), Halt::Error(error.clone()));
        assert_eq!(runner.try_check(keep_going), Err(error));
    }
}

#[test]
fn a_stated_property_that_a_pause_violates_ends_the_search() {
    // The first run, in which the processes alternate, loses an update. So only another order lets
    // the counter reach 2.
    let program = &[Read("x"), Write("x"), Read("x"), ViolateIf(2)];
    for (keeps_going, findings) in [
        (false, vec!["invariant"]),
        (true, vec!["invariant", "lost x"]),
    ] {
        let mut runner = twice(program);
        let result = runner.check_with(|options| options.keeps_going = keeps_going);
        assert_eq!(reported(&result), findings);
        assert_eq!(runner.calls_after(Ordered), [Traced(Logging)]);
    }
}

#[test]
fn a_commit_is_worth_a_pause_only_if_it_follows_a_write() {
    let mut runner = twice(&[Increment("y"), Commit, Commit, Read("x"), Write("x")]);
    assert_eq!(reported(&runner.check()), ["lost x, line 4"]);
    assert_eq!(runner.orders[3..5], ["0000111110", "0011111000"]);
}

#[test]
fn there_is_no_pause_after_the_last_statement() {
    let mut runner = twice(&[Read("x"), Write("x"), Read("x")]);
    runner.check();
    assert_eq!(runner.orders[2..], ["000111", "011100", "011100"]);
}

#[test]
fn a_window_that_the_search_has_hit_in_the_middle_is_followed_back_to_its_start() {
    let mut runner = twice(&[Increment("x"), Increment("y"), Read("x"), Print]);
    let result = runner.check_with(|options| options.orders = Orders::Preemptions(1));
    assert_eq!(reported(&result), ["answer, line 1"]);
}

#[test]
fn a_read_gets_a_pause_even_if_only_the_racing_processes_write_its_table() {
    let unless_alone = [Increment("z"), Read("z"), RespondIf(1, 200), Set("y", 1)];
    let mut runner = twice(&[&[Read("y")], LOST_UPDATE, &unless_alone].concat());
    runner.check();
    assert!(runner.orders.iter().any(|order| order.starts_with("011")));
}

#[test]
fn a_violation_that_a_new_schema_causes_needs_no_pause() {
    let mut runner = twice(ATOMIC_UPDATE);
    runner.edit = |run, _| {
        run.breaches.push(Breach {
            property: Property::Failed,
            detail: String::new(),
            finding: Some(Finding::of(FindingKind::Broken)),
        })
    };
    assert_eq!(reported(&runner.check()), ["broken"]);
    assert_eq!(runner.count(Ordered), 0);
}
