//! Stage 2: the orders that are run, and the conditions for `holds`.

use std::cell::RefCell;

use rowlock_model::{ErrorClass, Guarantee};
use rowlock_scenarios::{Scenario, Source};

use super::*;
use crate::search::run::{Breach, Footprint, Object, RunRecord};

/// A correct program in which all statements conflict, so that no two orders of them are
/// equivalent.
const THREE_INCREMENTS: &[Operation] = &[Increment("x"); 3];

/// Returns the number of preemptions that a search has covered before a limit stopped it.
fn completed_bound(verdict: &Verdict) -> Option<u32> {
    match verdict {
        Verdict::Incomplete(IncompleteReason::At {
            stage: SearchStage::AfterPreemptions(bound),
            ..
        }) => Some(*bound),
        _ => None,
    }
}

#[test]
fn races_are_found_and_correct_code_holds() {
    let leaking = &[Lock, Read("x"), RespondIf(1, 400), Write("x"), Unlock];
    let table: [(&[Operation], &str, &[&str]); 6] = [
        (LOST_UPDATE, "violated: no race", &["lost x, line 1"]),
        (CHECK_THEN_INSERT, "violated: no race", &["twice x, line 1"]),
        (TAKE_NUMBER, "review: answer", &["answer, line 1"]),
        (leaking, "violated: no leak", &["leak"]),
        (ATOMIC_UPDATE, "holds", &[]),
        (LOCKED_UPDATE, "holds", &[]),
    ];
    for (program, verdict, findings) in table {
        let result = twice(program).check();
        assert_eq!(result.verdict.to_string(), verdict, "{program:?}");
        assert_eq!(reported(&result), findings);
    }
}

#[test]
fn only_a_violation_stops_a_search_and_a_stated_one_always_does() {
    let stopped = Verdict::Incomplete(IncompleteReason::AtViolation);
    let stated = &[Increment("x"), Read("x"), ViolateIf(2)];
    for (result, remainder, counts_orders) in [
        (twice(LOST_UPDATE).check(), &stopped, false),
        (twice(LOST_UPDATE).check_all(), &Verdict::Holds, false),
        (twice(TAKE_NUMBER).check(), &Verdict::Holds, true),
        (twice(stated).check_all(), &stopped, false),
    ] {
        assert_eq!(result.verdict_without_violations(), *remainder);
        assert_eq!(result.counts.orders.is_some(), counts_orders);
    }
}

#[test]
fn each_class_of_equivalent_orders_is_run_once() {
    // Six statements have 20 orders, half of which only exchange the two processes.
    let counts = twice(THREE_INCREMENTS).check().counts;
    assert_eq!((counts.executions, counts.orders), (10, Some(10)));
    assert_eq!((counts.statements, counts.transitions), (60, 60));

    let mut independent = ModelRunner::new(&[LOST_UPDATE, &[Read("y"), Write("y")]]);
    independent.check();
    assert_eq!(independent.orders, ["0101"]);
}

#[test]
fn the_caller_is_told_of_each_order() {
    let seen = RefCell::new(Vec::new());
    twice(&[Increment("x"); 2]).with_options(|runner, options| {
        let options = SearchOptions {
            on_run: &|counts| seen.borrow_mut().push(counts.executions),
            ..options
        };
        find_violations(runner, &mut StageResults::new(&options)).unwrap();
    });
    assert_eq!(seen.take(), [1, 2, 3]);
}

#[test]
fn a_bounded_search_runs_exactly_the_orders_within_its_bound() {
    for (bound, orders) in [(0, vec!["000111"]), (1, vec!["000111", "001110", "011100"])] {
        let mut runner = twice(THREE_INCREMENTS);
        let result = runner.check_with(|options| options.orders = Orders::Preemptions(bound));
        assert_eq!(result.verdict, Verdict::Holds);
        runner.orders.sort();
        assert_eq!(runner.orders, orders);
    }
}

#[test]
fn a_bounded_search_gives_up_after_200_orders() {
    let mut runner = ModelRunner::new(&[&[Increment("x"); 5], &[Write("x"); 5]]);
    runner.case_mut().guarantees.clear();
    let result = runner.check_with(|options| options.orders = Orders::Preemptions(9));
    assert_eq!(
        why_incomplete(&result.verdict),
        "the statements can run in more than 200 orders, and the remaining ones were not \
         tried"
    );
    assert_eq!(runner.orders.len(), 200);
}

#[test]
fn promising_orders_pause_before_the_first_and_the_last_write_and_prove_nothing() {
    let program = [
        &[Read("x"), Read("x")],
        THREE_INCREMENTS,
        &[Increment("cache")],
    ]
    .concat();
    let mut runner = twice(&program).scanning(RecordedTest {
        cache: "cache",
        ..RecordedTest::default()
    });
    let result = runner.check_with(|options| options.orders = Orders::Promising);
    assert_eq!(
        runner.orders,
        ["010101010101", "001111110000", "000011111100"]
    );
    assert_eq!(
        why_incomplete(&result.verdict),
        "only the few orders of statements that expose most races were tried"
    );
}

#[test]
fn promising_orders_do_not_show_that_a_case_is_vacuous() {
    let edits: [Edit; 2] = [
        |run, _| run.activity.may_have_contention = false,
        |run, _| run.activity.has_sent_write = true,
    ];
    for edit in edits {
        let mut runner = twice(ATOMIC_UPDATE);
        runner.edit = edit;
        let result = runner.check_with(|options| options.orders = Orders::Promising);
        assert_eq!(
            why_incomplete(&result.verdict),
            "only the few orders of statements that expose most races were tried"
        );
    }
}

#[test]
fn a_process_is_interrupted_between_its_read_of_the_cache_and_its_write() {
    let test = RecordedTest {
        cache: "cache",
        ..RecordedTest::default()
    };
    let flag = [Read("cache"), RespondIf(1, 400), Set("cache", 1)];
    let mut runner = twice(&[&flag[..], &[Insert("x", 1)]].concat()).scanning(test);
    let result = runner.check_with(|options| options.orders = Orders::Preemptions(1));
    assert_eq!(result.verdict.to_string(), "violated: no race");
}

#[test]
fn a_bounded_search_finds_a_race_behind_a_flag_that_is_tested_and_set() {
    let flag = [Read("flag"), RespondIf(1, 400), Set("flag", 1)];
    let program = [&flag, CHECK_THEN_INSERT, &[Set("flag", 0)]].concat();
    let result = twice(&program).check_with(|options| options.orders = Orders::Preemptions(1));
    assert_eq!(result.verdict.to_string(), "violated: no race");
}

#[test]
fn a_limit_reports_the_bound_that_has_been_completed() {
    // Three orders have at most one preemption, and four more have two.
    for (completed_runs, bound) in [(2, None), (3, Some(1)), (6, Some(1)), (7, Some(2))] {
        let stopping =
            || twice(THREE_INCREMENTS).halting(nth(completed_runs + 1, Ordered), time_limit());
        let verdict = stopping().check().verdict;
        assert_eq!(why_incomplete(&verdict), "time limit");
        assert_eq!(completed_bound(&verdict), bound, "{completed_runs}");

        let mut with_gap = stopping();
        with_gap.edit = |run, _| {
            run.activity
                .add_gap(LeftoverKind::Uncontrolled, "a timer fired")
        };
        assert_eq!(completed_bound(&with_gap.check().verdict), None);
    }
}

#[test]
fn a_limit_reports_no_bound_after_a_finding_that_was_not_reproduced() {
    let mut runner = twice(THREE_INCREMENTS).halting(nth(7, Ordered), time_limit());
    runner.edit = |run, log| {
        if log.ends_with(&[Lockstep]) {
            run.breaches.push(Breach {
                property: Guarantee::NoLeak.into(),
                detail: String::new(),
                finding: Some(Finding::of(FindingKind::Leak)),
            });
        }
    };
    let verdict = runner.check_all().verdict;
    assert_eq!(why_incomplete(&verdict), "time limit");
    assert_eq!(completed_bound(&verdict), None);
}

#[test]
fn the_limit_on_states_ctrl_c_and_the_time_slice_stop_a_search() {
    for orders in [Orders::All, Orders::Promising] {
        let result = twice(THREE_INCREMENTS).check_with(|options| {
            options.orders = orders;
            options.limits.states = 5;
        });
        assert_eq!(why_incomplete(&result.verdict), "limit of 5 states");
        assert_eq!(result.counts.executions, 1);
    }

    let mut runner = twice(THREE_INCREMENTS);
    runner.interrupts = every(Lockstep);
    assert_eq!(why_incomplete(&runner.check().verdict), "interrupted");

    let mut runner = twice(THREE_INCREMENTS);
    runner.yields = since(Lockstep);
    assert_eq!(
        why_incomplete(&runner.check().verdict),
        "other races are waiting"
    );
    assert_eq!(runner.calls_after(Lockstep), []);
}

#[test]
fn a_search_gives_up_on_an_order_that_never_adds_anything() {
    let mut runner = twice(ATOMIC_UPDATE);
    runner.edit = |run, _| run.is_cut = true;
    assert_eq!(
        why_incomplete(&runner.check().verdict),
        "the same order of statements keeps having different results, so the search cannot \
         make progress (the code may depend on random values, timing or threads)"
    );
}

#[test]
fn a_leftover_of_one_run_or_of_the_programs_rules_out_holds() {
    fn leftover() -> Leftover {
        Leftover::new(LeftoverKind::Uncontrolled, "the reason")
    }
    let edits: [Edit; 2] = [
        |run, _| run.activity.gap = run.path.is_lockstep.then(leftover),
        |run, _| run.leftovers = vec![leftover()],
    ];
    for edit in edits {
        let mut runner = twice(ATOMIC_UPDATE);
        runner.edit = edit;
        assert_eq!(why_incomplete(&runner.check().verdict), "the reason");
    }
}

#[test]
fn a_gap_shows_the_run_that_has_caused_it() {
    let mut runner = twice(LOCKED_UPDATE);
    runner.edit = |run, _| {
        if run.path.is_lockstep {
            run.activity
                .add_gap(LeftoverKind::Uncontrolled, "the reason");
            run.events[0].actor = "marked".into();
        }
    };
    let found = runner.check();
    let run = found.stopped_run().unwrap();
    assert_eq!(&*run.schedule.events[0].actor, "marked");
}

#[test]
fn a_leftover_that_restricts_the_scope_permits_holds() {
    let mut runner = twice(ATOMIC_UPDATE);
    runner.edit = |run, _| run.leftovers = vec![Leftover::idle_stop()];
    let found = runner.check();
    assert_eq!(found.verdict, Verdict::Holds);
    assert!(found.scope.to_string().contains("workers stop when idle"));
}

#[test]
fn runs_that_exercise_nothing_are_vacuous() {
    let table: [(Edit, VacuousReason); 4] = [
        (
            |run, _| run.activity.may_have_contention = false,
            VacuousReason::NoContention,
        ),
        (
            |run, _| run.activity.active = [0].into(),
            VacuousReason::TooFewActive,
        ),
        (
            |run, _| run.activity.has_sent_write = true,
            VacuousReason::NoRowWritten,
        ),
        (
            |run, _| run.activity.invalid_sql = Some("a typo".into()),
            VacuousReason::NotExercised("a typo".into()),
        ),
    ];
    for (edit, reason) in table {
        let mut runner = twice(ATOMIC_UPDATE);
        runner.edit = edit;
        assert_eq!(runner.check().verdict, Verdict::Vacuous(reason));
    }
}

#[test]
fn a_sometimes_property_must_be_satisfied_in_one_run() {
    let condition = "sometimes = [{ name = 'sold out', sql = 'SELECT 1' }]";
    let mut runner = with_properties(twice(ATOMIC_UPDATE), condition);
    assert_eq!(
        runner.check().verdict,
        Verdict::Vacuous(VacuousReason::NeverHappened("sold out".into()))
    );
    runner.edit = |run, _| {
        run.activity
            .occurred
            .extend(run.path.is_lockstep.then(|| "sold out".into()))
    };
    assert_eq!(runner.check().verdict, Verdict::Holds);
}

#[test]
fn a_request_must_be_accepted_once_unless_it_is_recorded_or_may_fail() {
    use rowlock_scenarios::scenario::Body;
    let rejecting = || ModelRunner::new(&[ATOMIC_UPDATE, &[Read("y"), RespondIf(0, 404)]]);
    for mut runner in [rejecting(), rejecting().scanning(RecordedTest::default())] {
        // It does not help that another group accepts a request with the same title.
        runner.edit = |run, _| run.activity.accepted.extend([(0, "POST /b".into())]);
        assert_eq!(
            why_incomplete(&runner.check().verdict),
            "`b` rejected POST /b in every run (check the path, the headers and the body of \
             the request)"
        );
    }

    let test = test_with_turns(&[(0, TurnPosition::AsListed)]);
    assert_eq!(rejecting().scanning(test).check().verdict, Verdict::Holds);

    let mut runner = rejecting();
    if let Body::External(external) = &mut runner.case_mut().processes[1].body {
        external.may_fail = true;
    }
    assert_eq!(runner.check().verdict, Verdict::Holds);
}

#[test]
fn new_invalid_sql_on_another_database_is_neither_a_finding_nor_holds() {
    let search = |is_translated, serial_code: &str| {
        let mut runner = twice(LOST_UPDATE).scanning(RecordedTest {
            is_translated,
            ..RecordedTest::default()
        });
        runner
            .serial_errors
            .insert(serial_code.into(), ErrorClass::Invalid);
        runner.edit = |run, _| {
            run.activity.invalid_sql = Some("a function is missing".to_owned());
            run.activity
                .errors
                .insert("42883".into(), ErrorClass::Invalid);
            run.activity
                .errors
                .insert("23505".into(), ErrorClass::Unique);
        };
        runner.check_all()
    };
    assert_eq!(
        why_incomplete(&search(true, "42601").verdict),
        "the requests were raced on a different kind of database than the tests use, and there \
         a function is missing"
    );
    assert_eq!(reported(&search(true, "42883")), ["lost x, line 1"]);
    assert_eq!(reported(&search(false, "42601")), ["lost x, line 1"]);
}

#[test]
fn a_handled_deadlock_is_noted_if_nothing_is_reported() {
    for (program, is_noted) in [(ATOMIC_UPDATE, true), (TAKE_NUMBER, false)] {
        let mut runner = twice(program);
        assert!(!runner.check().to_string().contains("a deadlock can occur"));
        runner.edit =
            |run, _| run.activity.errors = [("40P01".into(), ErrorClass::Deadlock)].into();
        assert_eq!(
            runner.check().to_string().contains("a deadlock can occur"),
            is_noted
        );
    }
}

#[test]
fn warm_servers_hold_only_after_a_control_run_with_exchanged_requests() {
    let mut runner = twice(ATOMIC_UPDATE).warm().halting(
        until_remedied(Control(Exchanged)),
        MemorySymptom::Effects.into(),
    );
    assert_eq!(runner.check().verdict, Verdict::Holds);
    assert_eq!(runner.calls_after(Remedy).last(), Some(&Control(Exchanged)));

    let mut runner = twice(ATOMIC_UPDATE)
        .warm()
        .halting(every(Control(Exchanged)), time_limit());
    assert_eq!(why_incomplete(&runner.check().verdict), "time limit");
}

#[test]
fn a_process_crashes_before_each_statement_as_far_as_the_bound_allows() {
    // One process has two places to crash, and the other has one.
    for (crashes, ends) in [(0, 1), (1, 1 + 2 + 1), (2, 3 * 2)] {
        let mut runner = ModelRunner::new(&[LOST_UPDATE, &[Increment("y")]]);
        runner.case_mut().guarantees.clear();
        runner.case_mut().bounds.crashes = crashes;
        assert_eq!(runner.check().verdict, Verdict::Holds);
        assert_eq!(runner.final_states.len(), ends);
    }
}

#[test]
fn an_access_that_only_a_later_run_shows_is_added_to_the_known_step() {
    let programs: [&[Operation]; 2] = [&[Read("x"), Increment("y")], &[Increment("x"), Read("y")]];
    let mut runner = ModelRunner::new(&programs);
    runner.case_mut().guarantees.clear();
    runner.edit = |run, _| {
        if run.path.is_lockstep {
            run.path.steps[0].footprint = Footprint::default();
        }
    };
    runner.check();
    // Each of the two reads can precede or follow the write of its table.
    assert_eq!(runner.final_states.len(), 4);
}

#[test]
fn promising_orders_report_a_stated_property() {
    let result =
        twice(&[Read("x"), ViolateIf(0)]).check_with(|options| options.orders = Orders::Promising);
    assert_eq!(reported(&result), ["invariant"]);
}

#[test]
fn every_combination_of_two_independent_races_is_run() {
    let mut runner = ModelRunner::new(&[
        &[Set("x", 1)],
        &[Set("x", 2)],
        &[Set("y", 1)],
        &[Set("y", 2)],
    ]);
    runner.case_mut().guarantees.clear();
    runner.check();
    assert_eq!((runner.orders.len(), runner.final_states.len()), (4, 4));
}

#[test]
fn a_program_that_ends_earlier_after_the_same_results_rules_out_holds() {
    let mut runner = twice(&[Set("x", 1)]).substituting(every(Lockstep), &[Set("x", 1); 2]);
    assert_eq!(
        why_incomplete(&runner.check().verdict),
        "the same order of statements had different results in two runs, so the search may \
         have missed a race (the code may depend on random values, timing or threads)"
    );
}

/// Makes each step write only one row, whose key is `prefix` followed by the index of its process.
fn separate_rows(run: &mut RunRecord, prefix: &str) {
    for step in &mut run.path.steps {
        let key = format!("{prefix}{}", step.choice.0);
        step.footprint = Footprint::default();
        step.footprint.add(
            Object::Data("x".into()),
            true,
            [("id".into(), key.into())].into(),
        );
    }
}

#[test]
fn a_key_separates_rows_only_if_it_is_a_small_number_or_the_same_in_two_runs() {
    let table: [(Edit, u64); 4] = [
        (|run, _| separate_rows(run, "1"), 1),
        (|run, _| separate_rows(run, "user-"), 2),
        (|run, log| separate_rows(run, &format!("k{}", log.len())), 6),
        (
            |run, log| separate_rows(run, &format!("100{}", log.len())),
            6,
        ),
    ];
    for (edit, runs) in table {
        let mut runner = ModelRunner::new(&[&[Set("x", 1); 2], &[Set("x", 2); 2]]);
        runner.edit = edit;
        assert_eq!(runner.check().counts.executions, runs);
    }
}

#[test]
fn predicted_orders_count_against_the_limit_unless_their_steps_can_conflict_with_nothing() {
    // One run has all eight events, but their interleavings pass through many more states.
    let search = |mut runner: ModelRunner| {
        runner
            .check_with(|options| options.limits.states = 9)
            .verdict
    };
    let independent = ModelRunner::new(&[&[Increment("x"); 4], &[Increment("y"); 4]]);
    assert_eq!(search(independent), Verdict::Holds);

    let mut identical = twice(&[Increment("x"); 4]);
    identical.edit = |run, _| separate_rows(run, "1");
    assert_eq!(why_incomplete(&search(identical)), "limit of 9 states");
}

/// Gives a runner's case the properties of a line of a scenario file.
fn with_properties(mut runner: ModelRunner, line: &str) -> ModelRunner {
    let text = format!(
        "title = 't'\ndatabases = ['postgres']\nprocess = [{{ name = 'a', command = ['a'] }}]\n{line}"
    );
    let mut scenario = Scenario::parse(Source::new("properties.toml", text)).unwrap();
    runner.case_mut().properties = scenario.cases.remove(0).properties;
    runner
}

#[test]
fn a_property_whose_event_never_occurs_makes_the_search_vacuous() {
    let once = "never = [{ name = 'once', report = 'sent', at_most = 1 }]";
    let mut runner = with_properties(twice(ATOMIC_UPDATE), once);
    assert!(matches!(
        runner.check().verdict,
        Verdict::Vacuous(VacuousReason::NoEvent(_))
    ));
    runner.edit = |run, _| run.activity.exercised.extend([0]);
    assert_eq!(runner.check().verdict, Verdict::Holds);
    let forbidden = "never = [{ name = 'silent', report = 'sent' }]";
    assert_eq!(
        with_properties(twice(ATOMIC_UPDATE), forbidden)
            .check()
            .verdict,
        Verdict::Holds
    );
}

#[test]
fn each_copy_goes_first_if_a_property_can_see_the_values_in_which_the_copies_differ() {
    let send_own_name: Edit = |run, _| {
        for event in &mut run.events {
            if let Some(statement) = &mut event.statement {
                statement.args = vec![rowlock_model::Value::text(&*event.actor)];
            }
        }
    };
    let orders = |properties: &str, edit: Edit| {
        let mut runner = with_properties(ModelRunner::new(&[&[Increment("x")][..]; 3]), properties);
        runner.edit = edit;
        runner.check().counts.orders
    };
    let property = "never = [{ name = 'order', sql = 'SELECT 1' }]";
    assert_eq!(orders(property, send_own_name), Some(6));
    assert_eq!(orders(property, |_, _| {}), Some(1));
    assert_eq!(orders("", send_own_name), Some(1));
}

fn test_assumptions(options: &mut SearchOptions<'_>) {
    options.tests_assumptions = true;
}

#[test]
fn copies_that_seem_alike_are_exchanged_before_a_pass() {
    let result = ModelRunner::new(&[&[Increment("x")][..]; 3]).check_with(test_assumptions);
    assert_eq!(result.verdict, Verdict::Holds);
    assert_eq!(result.counts.orders, Some(6));
    assert!(result.scope.omissions.is_empty());
}

#[test]
fn the_scope_says_if_the_budget_has_not_sufficed_to_exchange_the_copies() {
    let mut runner = ModelRunner::new(&[&[Increment("x")][..]; 3]);
    runner.edit = |_, _| rowlock_model::work::charge(100);
    let _allowance = rowlock_model::work::Allowance::part(500);
    let result = runner.check_with(test_assumptions);
    assert_eq!(result.verdict, Verdict::Holds);
    let omissions = Vec::from_iter(result.scope.omissions);
    assert_eq!(omissions, ["copies exchanged in only some orders"]);
}

#[test]
fn programs_whose_reactions_were_reused_run_once_more_before_a_pass() {
    let check = |edit: Edit| {
        let mut runner = twice(ATOMIC_UPDATE).substituting(nth(2, Lockstep), LOST_UPDATE);
        runner.edit = edit;
        runner.check_with(test_assumptions).verdict
    };
    assert_eq!(check(|_, _| {}), Verdict::Holds);
    assert_ne!(check(|run, _| run.has_reused = true), Verdict::Holds);
}
