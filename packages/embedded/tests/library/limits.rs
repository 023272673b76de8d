//! Tests that the limits of an [`Explorer`] reach into statements, and that an interrupt at any
//! point leaves a true verdict.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::rc::Rc;

use rowlock_embedded::{
    DbError, Exploration, ExploreError, Explorer, Limits, Progress, Random, Session, Verdict,
};
use rowlock_engine::interrupt::{self, Watcher};

use super::{broken, claim_locked, queue};

const ENDLESS: &str = "DO $$ BEGIN LOOP NULL; END LOOP; END $$";

fn fixed() -> Explorer {
    queue()
        .process("worker", |mut worker| async move {
            claim_locked(&mut worker.session()).await
        })
        .count(2)
}

fn keep_going(_: &Progress) -> ControlFlow<String> {
    ControlFlow::Continue(())
}

const MODES: [fn(Explorer) -> Result<Exploration, ExploreError>; 2] = [Explorer::run, |explorer| {
    let random = Random {
        executions: 10,
        ..Random::default()
    };
    explorer.random(random, &mut keep_going)
}];

/// Interrupts at one of the polls.
struct Countdown(Cell<u32>);

impl Watcher for Countdown {
    fn poll(&self, _: usize) -> Option<String> {
        self.0.set(self.0.get().saturating_sub(1));
        (self.0.get() == 0).then(|| "the countdown".to_owned())
    }
}

/// Runs `search` with an interrupt at later and later polls, until it ends before the interrupt.
fn with_interrupts<T>(search: impl Fn() -> T, mut check: impl FnMut(T)) {
    for polls in (1..).map(|n: u32| n + n * n / 16) {
        let countdown = Rc::new(Countdown(Cell::new(polls)));
        let guard = interrupt::watch(countdown.clone());
        let result = search();
        drop(guard);
        if countdown.0.get() > 0 {
            return assert!(polls > 5, "the search polled only {polls} times");
        }
        check(result);
    }
}

#[track_caller]
fn reason(exploration: Exploration) -> String {
    match exploration.verdict {
        Verdict::Incomplete(reason) => reason.to_string(),
        other => panic!("expected `incomplete`, found `{other}`"),
    }
}

#[test]
fn the_time_limit_stops_a_statement_whose_error_is_ignored() {
    for mode in MODES {
        let explorer = queue()
            .process("stubborn", |mut worker| async move {
                while worker.session().execute(ENDLESS, &[]).await.is_err() {}
                Ok::<(), DbError>(())
            })
            .limits(Limits {
                time_ms: 300,
                ..Limits::default()
            });
        let reason = reason(mode(explorer).unwrap());
        assert!(reason.starts_with("time limit of 300ms"), "{reason}");
    }
}

#[test]
fn the_memory_limit_stops_a_statement() {
    let sql = "SELECT repeat('x', 900000000)";
    let explorer = queue()
        .process("greedy", move |mut worker| async move {
            worker.session().execute(sql, &[]).await.map(drop)
        })
        .limits(Limits {
            memory_bytes: 500_000_000,
            ..Limits::default()
        });
    assert_eq!(
        reason(explorer.run().unwrap()),
        format!("memory limit of 500000000 bytes, in process `greedy`: {sql}")
    );
}

#[test]
fn an_interrupted_search_of_correct_code_is_incomplete() {
    for mode in MODES {
        with_interrupts(
            || mode(fixed()).unwrap(),
            |found| assert!(reason(found).starts_with("the countdown")),
        );
    }
}

#[test]
fn a_violation_that_was_found_survives_an_interrupt() {
    for mode in MODES {
        let mut was_found = false;
        with_interrupts(
            || mode(broken()).unwrap(),
            |found| match found.verdict {
                Verdict::Violated(violation) => {
                    assert_eq!(violation.property, "a job runs once");
                    was_found = true;
                }
                _ => assert!(!was_found && reason(found).starts_with("the countdown")),
            },
        );
    }
}
