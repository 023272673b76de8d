//! Tests that the limits of an [`Explorer`] reach into statements, and that an interrupt at any
//! point leaves a true verdict.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::rc::Rc;

use rowlock::internals::engine::interrupt::{self, Watcher};
use rowlock::internals::explorer::Checkpoints;
use rowlock::{
    DbError, Exploration, ExploreError, Explorer, Guarantee, Limits, Progress, Random, Session,
    Verdict,
};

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

/// Runs a checkpointed search, and returns its result and its last checkpoint.
fn checkpointed(
    explorer: Explorer,
    from: Option<&[u8]>,
) -> (Result<Exploration, ExploreError>, Option<Vec<u8>>) {
    let mut saved = None;
    let mut checkpoints = Checkpoints {
        due: &mut || false,
        save: &mut |bytes| {
            saved = Some(bytes.to_vec());
            Ok(())
        },
    };
    let result = explorer.run_checkpointed(from, &mut checkpoints, &mut keep_going);
    (result, saved)
}

const MODES: [fn(Explorer) -> Result<Exploration, ExploreError>; 5] = [
    Explorer::run,
    |explorer| explorer.run_dpor(&mut keep_going),
    |explorer| explorer.run_delay_bounded(&mut keep_going),
    |explorer| checkpointed(explorer, None).0,
    |explorer| {
        let random = Random {
            executions: 10,
            ..Random::default()
        };
        explorer.random(random, &mut keep_going)
    },
];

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
        format!("500000000 bytes of memory, in process `greedy`: {sql}")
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

#[test]
fn an_interrupted_search_resumes_with_the_same_result() {
    for explorer in [fixed, || fixed().guarantee(Guarantee::CanFinish)] {
        let whole = checkpointed(explorer(), None).0.unwrap();
        let mut resumed = 0;
        with_interrupts(
            || checkpointed(explorer(), None).1,
            |saved| {
                let mut found = checkpointed(explorer(), saved.as_deref()).0.unwrap();
                found.counts.polls = whole.counts.polls;
                assert_eq!(found, whole);
                resumed += usize::from(saved.is_some());
            },
        );
        assert!(resumed > 0);
    }
}

#[test]
fn a_damaged_checkpoint_is_rejected() {
    let few = Limits {
        states: 5,
        ..Limits::default()
    };
    let saved = checkpointed(fixed().limits(few), None).1.unwrap();
    let resume = |bytes: &[u8]| checkpointed(fixed(), Some(bytes)).0;
    for at in (0..saved.len()).step_by(13) {
        let mut changed = saved.clone();
        changed[at] ^= 1;
        for damaged in [&changed, &saved[..at]] {
            assert!(matches!(resume(damaged), Err(ExploreError::Checkpoint(_))));
        }
    }
    // With a correct checksum, a wrong length or choice must still not cause a panic.
    let content = &saved[..saved.len() - 16];
    for at in (0..content.len()).step_by(23) {
        let mut changed = content.to_vec();
        changed[at] ^= 0x81;
        match resume(&Checkpoints::with_checksum(changed)) {
            Ok(found) => assert!(!matches!(found.verdict, Verdict::Violated(_))),
            Err(error) => assert!(matches!(error, ExploreError::Checkpoint(_)), "{error}"),
        }
    }
}
