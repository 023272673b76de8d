//! Tests the search of alternative query plans on the toy database.

use std::ops::ControlFlow;

use rowlock_explorer::toy::{self, Mutant, Toy};
use rowlock_explorer::{Explorer, Progress, Random, Reductions};
use rowlock_model::plan::{PlanChoice, PlanCoverage, PlanForcing, PlanMode, StatementPlan};
use rowlock_model::verdict::{Exploration, Limits, Verdict};

use crate::explore_toy::OneHolder;

fn plan_with(name: &str, forcing: Option<PlanForcing>) -> PlanChoice {
    PlanChoice::Statement(StatementPlan {
        sql: "claim".into(),
        name: name.to_owned(),
        forcing,
    })
}

fn plan(name: &str) -> PlanChoice {
    plan_with(name, Some(PlanForcing::default()))
}

/// A queue that is correct under its default plan and under the plan `harmless`.
fn queue() -> Toy {
    Toy::new(2)
        .with_plan(plan_with("unforcible", None), Mutant::ClaimIgnoresLocks)
        .with_plan(plan("harmless"), Mutant::None)
        .with_plan(plan("broken"), Mutant::ClaimIgnoresLocks)
        .with_plan(plan("also broken"), Mutant::ClaimIgnoresLocks)
}

fn workers(toy: Toy) -> Explorer {
    Explorer::new(toy)
        .steps("worker", (), toy::worker)
        .count(2)
        .monitor(OneHolder)
}

fn keep_going(_: &Progress) -> ControlFlow<String> {
    ControlFlow::Continue(())
}

/// Runs every exhaustive search mode.
fn in_every_mode(explorer: impl Fn() -> Explorer) -> Vec<Exploration> {
    let unreduced = explorer().reductions(Reductions::NONE);
    let results = [
        explorer().run(),
        unreduced
            .run_detailed(&mut keep_going)
            .map(|found| found.exploration),
        explorer().run_dpor(&mut keep_going),
    ];
    results.map(|found| found.expect("explored")).to_vec()
}

#[test]
fn a_statement_gets_one_warning_with_a_plan_that_can_be_forced() {
    for found in in_every_mode(|| workers(queue())) {
        assert_eq!(found.verdict, Verdict::Holds);
        assert_eq!(
            (found.plans.mode, found.plans.explored),
            (PlanMode::Warn, 2)
        );
        let [warning] = &found.plans.warnings[..] else {
            panic!("{:?}", found.plans);
        };
        assert_eq!(warning.property, "one holder");
        assert_eq!(warning.schedule.plans, [plan("broken")]);
    }
}

#[test]
fn with_all_plans_a_warning_is_a_violation_that_replays() {
    for found in in_every_mode(|| workers(queue()).plans(PlanMode::All)) {
        let Verdict::Violated(mut violation) = found.verdict else {
            panic!("{}", found.verdict);
        };
        assert_eq!(violation.schedule.plans, [plan("broken")]);
        let replayed = workers(queue()).replay(&violation.schedule).unwrap();
        assert_eq!(replayed.schedule, violation.schedule);
        assert!(replayed.violation.is_some());
        violation.schedule.plans.clear();
        let replayed = workers(queue()).replay(&violation.schedule).unwrap();
        assert_eq!(replayed.violation, None);
    }
}

#[test]
fn default_mode_and_random_search_record_that_no_plan_was_explored() {
    let found = workers(queue()).plans(PlanMode::Default).run().unwrap();
    assert_eq!(found.verdict, Verdict::Holds);
    assert_eq!(found.plans, PlanCoverage::default());
    let random = Random {
        executions: 10,
        ..Random::default()
    };
    let found = workers(queue()).random(random, &mut keep_going).unwrap();
    assert_eq!(found.plans.mode, PlanMode::Default);
}

#[test]
fn a_limit_under_another_plan_is_never_silent() {
    // Waiting adds states, so a limit just above the default search stops the other one.
    let toy = || Toy::new(2).with_plan(plan("waits"), Mutant::ClaimWaits);
    let explorer = || workers(toy()).count(3).reductions(Reductions::NONE);
    let whole = explorer().run().unwrap();
    assert!(whole.plans.states > whole.counts.states + 1, "{whole:?}");
    let states = whole.counts.states + 1;
    let limited = || {
        explorer().limits(Limits {
            states,
            ..Limits::default()
        })
    };
    let found = limited().run().unwrap();
    assert_eq!((found.verdict, found.plans.explored), (Verdict::Holds, 0));
    assert_eq!(
        found.plans.unexplored[0].reason,
        format!("limit of {states} states")
    );
    let found = limited().plans(PlanMode::All).run().unwrap();
    let reason = format!("incomplete: limit of {states} states, with the plan `waits`");
    assert_eq!(found.verdict.to_string(), reason);
}
