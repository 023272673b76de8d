//! The reasons to repeat runs.

use rowlock_program::sqlite::StopLevel;

use super::*;
use crate::search::run::optional;

/// Lists each reason for a retry, with the first call that the search makes after the cause is
/// removed, and whether the findings are kept.
fn reasons() -> [(Retry, Call, bool); 10] {
    [
        (Retry::ExhaustedReactions("a-1".into()), Ordered, true),
        (Retry::WarmUp, Lockstep, true),
        (Retry::VaryingReaction, Lockstep, false),
        (Retry::ReorderedDeadlines, Lockstep, false),
        (Retry::ChangedOracle, Lockstep, false),
        (Retry::RefusedLock(StopLevel::WriteLocks), Lockstep, false),
        (Retry::ChangedFile, Serial, false),
        (Retry::LockedTable, Serial, false),
        (Retry::MissingTable, Serial, false),
        (Retry::Memory(MemorySymptom::Effects), Serial, false),
    ]
}

#[test]
fn each_reason_is_remedied_once_and_discards_only_the_invalid_results() {
    for (reason, next_call, keeps_findings) in reasons() {
        // The race shows only before the remedy, so a finding can only have survived it.
        let mut runner = twice(LOST_UPDATE)
            .halting(until_remedied(Ordered), Halt::Retry(reason.clone()))
            .substituting(since(Remedy), ATOMIC_UPDATE);
        let result = runner.check_all();
        assert_eq!(runner.calls_after(Remedy)[0], next_call, "{reason:?}");
        assert_eq!(
            reported(&result),
            keeps_findings.then_some("lost x").as_slice(),
            "{reason:?}"
        );
        assert_eq!(result.verdict_without_violations(), Verdict::Holds);
        assert_eq!(runner.remedies, [reason]);
    }
}

#[test]
fn discarded_runs_are_not_counted() {
    let undisturbed = twice(ATOMIC_UPDATE).check();
    for (reason, ..) in reasons() {
        let mut runner = twice(ATOMIC_UPDATE).halting(nth(2, Ordered), Halt::Retry(reason));
        assert_eq!(runner.check(), undisturbed);
        assert_eq!(runner.count(Remedy), 1);
    }
}

#[test]
fn a_retry_in_any_run_leaves_the_findings_unchanged() {
    let reasons = [Retry::ExhaustedReactions("a-1".into()), Retry::MissingTable];
    for keeps_going in [false, true] {
        let mut undisturbed = twice(LOST_UPDATE);
        undisturbed.check_with(|options| options.keeps_going = keeps_going);
        for number in 1..=undisturbed.log.len() {
            for reason in &reasons {
                let halt = Halt::Retry(reason.clone());
                let mut runner =
                    twice(LOST_UPDATE).halting(Box::new(move |log| log.len() == number), halt);
                let result = runner.check_with(|options| options.keeps_going = keeps_going);
                assert_eq!(
                    reported(&result),
                    ["lost x, line 1"],
                    "{reason:?}: {:?}",
                    runner.log
                );
                assert_eq!(runner.count(Remedy), 1);
            }
        }
    }
}

#[test]
fn a_perturbed_run_that_a_retry_has_stopped_is_made_again() {
    let mut runner = ModelRunner::new(&[LOST_UPDATE, ATOMIC_UPDATE])
        .halting(nth(2, Perturbed), Halt::Retry(Retry::VaryingReaction));
    runner.check();
    assert_eq!(count(runner.calls_after(Remedy), Perturbed), 1);
}

#[test]
fn warm_servers_may_behave_differently_at_first() {
    let mut runner = twice(ATOMIC_UPDATE).warm();
    runner.edit = |run, log| run.path.steps[0].signature = u64::from(!log.contains(&Ordered));
    assert_eq!(runner.check().verdict, Verdict::Holds);
    assert_eq!(runner.remedies, [Retry::WarmUp]);
}

#[test]
fn only_warm_servers_get_warm_ups_and_at_most_three() {
    for (is_warm, warm_ups) in [(true, 3), (false, 0)] {
        let mut runner = twice(ATOMIC_UPDATE);
        runner.is_warm = is_warm;
        runner.edit =
            |run, log| run.path.steps[0].signature = u64::from(log.ends_with(&[Lockstep]));
        assert_eq!(
            why_incomplete(&runner.check().verdict),
            "the same order of statements had different results in two runs, so the search \
             may have missed a race (the code may depend on random values, timing or threads)"
        );
        assert_eq!(runner.remedies, vec![Retry::WarmUp; warm_ups]);
    }
}

#[test]
fn a_remedy_that_fails_ends_the_search_without_the_invalid_findings() {
    let failing = |halt| {
        twice(LOST_UPDATE)
            .halting(every(Ordered), MemorySymptom::Effects.into())
            .halting(every(Remedy), halt)
    };
    let mut runner = failing(time_limit());
    assert_eq!(why_incomplete(&runner.check_all().verdict), "time limit");
    assert_eq!(runner.calls_after(Remedy), []);
    assert_eq!(
        failing(lost_server()).try_check(keep_going),
        Err(lost_server().into_error())
    );
}

#[test]
fn optional_work_passes_on_nothing_but_a_retry() {
    assert_eq!(optional(Ok(1)).unwrap(), Some(1));
    assert_eq!(optional::<()>(Err(time_limit())).unwrap(), None);
    assert_eq!(optional::<()>(Err(lost_server())).unwrap(), None);
    for (reason, ..) in reasons() {
        let result = optional::<()>(Err(Halt::Retry(reason.clone())));
        assert!(matches!(result, Err(Halt::Retry(passed)) if passed == reason));
    }
}
