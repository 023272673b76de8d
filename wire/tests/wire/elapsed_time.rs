//! Searches of scripted programs that have no timeout, and read only the monotonic clock.
//!
//! Each program reads that clock in every step, as Python 3.11 does, and ignores most of the readings. A
//! recording must not conclude from some pauses without an effect that the others have none either.
//! "Pauses of programs" in `docs/internals/soundness.md` explains why.

use std::ops::Range;
use std::time::Duration;

use rowlock_model::scope::COARSE_CLOCKS;
use rowlock_model::verdict::{Bounds, Verdict};
use rowlock_program::Exit;
use rowlock_program::driver::Driven;

use crate::event_loop::{Event, EventLoop, in_memory};
use crate::timers::{assert_violated, search_after, search_on_mysql};

/// The lease makes the search try a pause of a minute, whatever it knows about the programs.
const SETUP: &str = "CREATE TABLE log (n int); CREATE TABLE lease (until timestamptz)";

/// The statements that a worker sends before it writes its result.
const STATEMENTS: [&str; 6] = [
    "INSERT INTO lease VALUES (now() + interval '60 seconds')",
    "SELECT 'expired' FROM lease WHERE until < now()",
    "SELECT 'contended' FROM log WHERE n = 2",
    "INSERT INTO log VALUES (3)",
    "INSERT INTO log VALUES (4)",
    "INSERT INTO log VALUES (5)",
];

/// The lengths in seconds that include the pause until the end of the lease, but not the longest pause.
const ABOUT_A_MINUTE: Range<u64> = 50..70;

/// What a worker has seen of its `STATEMENTS`.
#[derive(Default)]
struct Seen {
    /// The reading of the monotonic clock at each reply, in seconds.
    seconds: Vec<u64>,
    has_expired: bool,
    is_contended: bool,
}

impl Seen {
    /// Returns the seconds between the replies to the statements with these indexes.
    fn between(&self, first: usize, last: usize) -> u64 {
        self.seconds[last] - self.seconds[first]
    }
}

/// Returns a program that sends `STATEMENTS`, and then writes the bad row if `is_bad` says so.
fn worker(is_bad: fn(&Seen) -> bool) -> Box<dyn Driven> {
    let mut seen = Seen::default();
    EventLoop::start(move |program, event| {
        let now = program.read_monotonic_clock();
        match event {
            Event::Start => program.connect(),
            Event::Connected => program.send("work", STATEMENTS[0]),
            Event::Reply("work") => {
                seen.seconds.push(now.as_secs());
                seen.has_expired |= program.reply_contains("expired");
                seen.is_contended |= program.reply_contains("contended");
                if let Some(sql) = STATEMENTS.get(seen.seconds.len()) {
                    program.send("work", sql);
                } else {
                    let value = u8::from(is_bad(&seen));
                    program.send("result", &format!("INSERT INTO log VALUES ({value})"));
                }
            }
            Event::Reply(_) => program.exit(Exit::Success),
            Event::Timer(_) | Event::Request => {}
        }
    })
}

fn competitor() -> Box<dyn Driven> {
    EventLoop::start(|program, event| match event {
        Event::Start => program.connect(),
        Event::Connected => program.send("write", "INSERT INTO log VALUES (2)"),
        Event::Reply(_) => program.exit(Exit::Success),
        Event::Timer(_) | Event::Request => {}
    })
}

fn verdict_of(starts: &[fn() -> Box<dyn Driven>]) -> Verdict {
    let programs = Vec::from_iter(starts.iter().copied().map(in_memory));
    search_after(SETUP, &programs, Bounds::default()).verdict
}

#[test]
fn a_deadline_is_checked_only_on_a_path_that_needs_a_competitor() {
    let start = || worker(|seen| seen.is_contended && seen.between(2, 5) > 30);
    assert_eq!(verdict_of(&[start]), Verdict::Holds);
    assert_violated(&verdict_of(&[start, competitor]));
    assert_violated(&verdict_of(&[competitor, start]));
}

#[test]
fn a_program_reacts_to_a_pause_of_a_minute_but_not_to_one_of_an_hour() {
    let start = || worker(|seen| ABOUT_A_MINUTE.contains(&seen.between(4, 5)));
    assert_violated(&verdict_of(&[start]));
}

/// No deadline in the database makes the search try a pause in these ranges.
#[test]
fn a_program_reacts_only_to_a_range_of_pauses() {
    let starts: [fn() -> Box<dyn Driven>; 2] = [
        || worker(|seen| (20..40).contains(&seen.between(4, 5))),
        || worker(|seen| (200..400).contains(&seen.between(2, 5))),
    ];
    for start in starts {
        assert_violated(&verdict_of(&[start]));
    }
}

/// This program polls for its replies with a timer, as psycopg 3 does.
#[test]
fn a_program_with_a_silent_timer_reacts_only_to_a_range_of_pauses() {
    let start = || {
        EventLoop::start(|program, event| match event {
            Event::Start => program.connect(),
            Event::Connected => {
                program.set_interval("poll", Duration::from_millis(100));
                program.send("work", STATEMENTS[3]);
            }
            Event::Reply("work") => {
                let is_bad = (20..40).contains(&program.read_monotonic_clock().as_secs());
                let value = u8::from(is_bad);
                program.send("result", &format!("INSERT INTO log VALUES ({value})"));
            }
            Event::Reply(_) => program.exit(Exit::Success),
            Event::Timer(_) | Event::Request => {}
        })
    };
    assert_violated(&verdict_of(&[start]));
}

#[test]
fn the_scope_bounds_the_times_only_of_a_program_that_reacts_to_them() {
    let stated = |start: fn() -> Box<dyn Driven>| {
        let found = search_after(SETUP, &[in_memory(start)], Bounds::default());
        assert_eq!(found.verdict, Verdict::Holds);
        [COARSE_CLOCKS, "pauses of only some lengths"]
            .map(|clause| found.scope.omissions.contains(clause))
    };
    assert_eq!(stated(|| worker(|_| false)), [false; 2]);
    let reacts = || {
        EventLoop::start(|program, event| match event {
            Event::Start => program.connect(),
            Event::Connected => program.send("work", STATEMENTS[3]),
            Event::Reply("work") if program.read_monotonic_clock().as_secs() >= 30 => {
                program.send("repair", STATEMENTS[4]);
            }
            _ => program.exit(Exit::Success),
        })
    };
    assert_eq!(stated(reacts), [true; 2]);
}

#[test]
fn a_program_reacts_several_steps_after_a_pause() {
    let start = || worker(|seen| seen.between(1, 2) > 30);
    assert_violated(&verdict_of(&[start]));
}

/// A run with a pause of a minute before every reply would not show this reaction.
#[test]
fn a_program_reacts_if_several_steps_together_take_a_minute() {
    let start = || worker(|seen| ABOUT_A_MINUTE.contains(&seen.between(1, 5)));
    assert_violated(&verdict_of(&[start]));
}

/// No run with equal pauses before all replies would show this reaction.
#[test]
fn a_program_reacts_if_one_step_is_much_slower_than_the_one_before() {
    let start = || worker(|seen| seen.between(3, 4) > seen.between(2, 3) + 30);
    assert_violated(&verdict_of(&[start]));
}

#[test]
fn a_program_that_notices_the_end_of_its_lease_gets_no_false_alarm() {
    let start = || worker(|seen| seen.has_expired && seen.between(0, 1) < 30);
    assert_eq!(verdict_of(&[start]), Verdict::Holds);
}

#[test]
fn histories_that_branch_after_a_deadline_share_the_runs_that_stay_below_it() {
    let start: fn() -> Box<dyn Driven> = || {
        EventLoop::start(|program, event| match event {
            Event::Start => program.connect(),
            Event::Connected => program.send("work", STATEMENTS[3]),
            Event::Reply("work") if program.read_monotonic_clock().as_secs() >= 30 => {
                program.send("check", STATEMENTS[2]);
            }
            Event::Reply("check") if program.reply_contains("contended") => {
                program.send("repair", STATEMENTS[4]);
            }
            _ => program.exit(Exit::Success),
        })
    };
    let bounds = Bounds {
        delays: Some(1),
        ..Bounds::default()
    };
    let exploration = search_after(SETUP, &[start, competitor].map(in_memory), bounds);
    assert_eq!(exploration.verdict, Verdict::Holds);
    assert_eq!(exploration.counts.program_runs, 36);
}

/// The worker looks after each reply whether its heartbeat is overdue. A heartbeat writes the bad row
/// only if it is the first statement of the transaction.
#[test]
fn a_program_can_be_paused_at_a_statement_that_no_other_session_can_observe() {
    let found = search_on_mysql(|| {
        let mut last_seconds = 0;
        EventLoop::start(move |program, event| {
            let now = program.read_monotonic_clock().as_secs();
            let is_overdue = now - std::mem::replace(&mut last_seconds, now) > 15;
            match event {
                Event::Start => program.connect_to_mysql(),
                Event::Connected => program.send("claim", "INSERT INTO log VALUES (0)"),
                Event::Reply("claim") => program.send("begin", "START TRANSACTION"),
                Event::Reply("begin") if is_overdue => {
                    program.send("heartbeat", "UPDATE log SET n = 1");
                }
                Event::Reply("begin" | "heartbeat") => program.send("commit", "COMMIT"),
                _ => program.exit(Exit::Success),
            }
        })
    });
    assert_violated(&found.verdict);
}

/// Returns a program that sends `others`, and later a statement whose deadline only a clock experiment finds.
fn late_comparison(others: impl Iterator<Item = String>) -> Box<dyn Driven> {
    let comparison = "SELECT 'expired' FROM lease WHERE extract(epoch FROM now() - until) * 2 > 60";
    let mut statements = Vec::from_iter(others);
    statements.extend([STATEMENTS[0], comparison, STATEMENTS[3]].map(str::to_owned));
    let mut statements = statements.into_iter();
    EventLoop::start(move |program, event| match event {
        Event::Start => program.connect(),
        Event::Connected | Event::Reply(_) => match statements.next() {
            Some(sql) => program.send("work", &sql),
            None => program.exit(Exit::Success),
        },
        Event::Timer(_) | Event::Request => {}
    })
}

#[test]
fn the_scope_says_that_some_statements_were_not_tried_at_later_times() {
    fn variant(number: usize) -> String {
        format!("SELECT {number}")
    }
    fn distinct(number: usize) -> String {
        format!("SELECT '{}'", "x".repeat(number))
    }
    let is_stated = |start: fn() -> Box<dyn Driven>| {
        let bounds = Bounds {
            delays: Some(1),
            ..Bounds::default()
        };
        let found = search_after(SETUP, &[in_memory(start)], bounds);
        assert_eq!(found.verdict, Verdict::Holds);
        let clause = "deadlines found only in a program's latest statements";
        found.scope.omissions.contains(clause)
    };
    assert!(!is_stated(|| late_comparison((0..4).map(variant))));
    assert!(is_stated(|| late_comparison((0..5).map(variant))));
    assert!(is_stated(|| late_comparison((0..70).map(distinct))));
}
