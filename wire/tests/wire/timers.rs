//! Searches of scripted programs whose timers have no visible effect.

use std::time::Duration;

use rowlock_engine::database::BoxedEngine;
use rowlock_explorer::Explorer;
use rowlock_model::program::Supervision;
use rowlock_model::verdict::{Bounds, Exploration, Verdict};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_program::driver::Driven;
use rowlock_program::{Exit, Program};
use rowlock_wire::explore::{Client, ProgramLimits, Seeds, StartTime};

use crate::event_loop::{Event, EventLoop, in_memory, server};
use crate::support::engine;

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Searches the runs of some programs, and requires that none leaves the value 1 in the table `log`.
fn search(programs: &[Program], bounds: Bounds) -> Exploration {
    search_after("CREATE TABLE log (n int)", programs, bounds)
}

/// Like [`search`], but with another `setup`, which must create the table `log`.
pub(crate) fn search_after(setup: &str, programs: &[Program], bounds: Bounds) -> Exploration {
    search_on(engine(), setup, programs, bounds)
}

/// Like [`search`], but for one program on MySQL.
pub(crate) fn search_on_mysql(start: fn() -> Box<dyn Driven>) -> Exploration {
    let db = Box::new(MySql::new(Flavor::MYSQL));
    let programs = [in_memory(start)];
    search_on(db, "CREATE TABLE log (n int)", &programs, Bounds::default())
}

fn search_on(db: BoxedEngine, setup: &str, programs: &[Program], bounds: Bounds) -> Exploration {
    explorer(db, programs)
        .setup(setup)
        .bounds(bounds)
        .at_end("no bad row", "SELECT n FROM log WHERE n = 1")
        .run()
        .unwrap()
}

/// Returns an explorer with one instance of each program, and without a property.
pub(crate) fn explorer(mut db: BoxedEngine, programs: &[Program]) -> Explorer {
    let server = db.protocol().unwrap();
    server.start_clock(StartTime::now().micros());
    let mut seeds = Seeds::default();
    let specs = programs.iter().enumerate().map(|(position, program)| {
        let client = Client {
            name: format!("program{position}"),
            position,
            count: 1,
            program: program.clone(),
            may_fail: false,
            may_lose_sessions: false,
            limits: ProgramLimits::default(),
            supervision: Supervision::default(),
        };
        client.into_process(server, &mut seeds)
    });
    let specs = Vec::from_iter(specs);
    let explorer = Explorer::from_boxed(db).allow_no_contention();
    specs.into_iter().fold(explorer, Explorer::add)
}

fn verdict_of(start: fn() -> Box<dyn Driven>) -> Verdict {
    search(&[in_memory(start)], Bounds::default()).verdict
}

#[track_caller]
pub(crate) fn assert_violated(verdict: &Verdict) {
    assert!(matches!(verdict, Verdict::Violated(_)), "{verdict:?}");
}

/// Searches an HTTP server that has a silent timer of 100 ms, and writes the bad row `DELAY_S` seconds
/// after its response.
fn search_server<const DELAY_S: u64>() -> Exploration {
    let start = || {
        EventLoop::start(|program, event| match event {
            Event::Start => {
                program.set_interval("monitor", Duration::from_millis(100));
                program.listen();
            }
            Event::Request => program.connect(),
            Event::Connected => program.send("view", "INSERT INTO log VALUES (0)"),
            Event::Reply("view") => {
                program.set_timeout("later", seconds(DELAY_S));
                program.respond();
            }
            Event::Timer("later") => program.send("later", "INSERT INTO log VALUES (1)"),
            _ => {}
        })
    };
    search(&[server(start)], Bounds::default())
}

#[test]
fn a_silent_timer_does_not_hide_the_work_that_a_server_does_later() {
    assert_violated(&search_server::<120>().verdict);
    assert_violated(&search_server::<3_600>().verdict);
}

#[test]
fn the_scope_states_how_long_the_timers_of_a_server_were_followed() {
    let exploration = search_server::<7_200>();
    assert_eq!(exploration.verdict, Verdict::Holds);
    let scope = exploration.scope.to_string();
    assert!(scope.contains("idle timers followed for 1 h"), "{scope}");
    assert!(scope.contains("periodic timers skip ticks"), "{scope}");
}

/// Returns a program that sends a query with a timeout of 5 s, which only sets a flag. If the flag is
/// set when the reply arrives, the program sends `after_timeout`. `add_timers` gives it further timers:
/// `other` makes it report an event and clear the flag, and `fatal` makes it fail.
fn impatient(after_timeout: &'static str, add_timers: fn(&mut EventLoop)) -> Box<dyn Driven> {
    let mut has_timed_out = false;
    let mut is_finishing = false;
    EventLoop::start(move |program, event| match event {
        Event::Start => program.connect(),
        Event::Connected => {
            program.set_timeout("timeout", seconds(5));
            add_timers(program);
            program.send("query", "SELECT n FROM log");
        }
        Event::Timer("timeout") => has_timed_out = true,
        Event::Timer("other") if !is_finishing => {
            has_timed_out = false;
            program.report("gave up waiting");
        }
        Event::Timer("fatal") if !is_finishing => program.exit(Exit::Status(1)),
        Event::Reply("query") => {
            is_finishing = true;
            let sql = if has_timed_out {
                after_timeout
            } else {
                "INSERT INTO log VALUES (0)"
            };
            program.send("write", sql);
        }
        Event::Reply(_) => program.exit(Exit::Success),
        Event::Timer(_) | Event::Request => {}
    })
}

const BAD_WRITE: &str = "INSERT INTO log SELECT 1";

#[test]
fn a_slow_reply_arrives_between_a_silent_timeout_and_a_visible_timer() {
    let start = || {
        impatient(BAD_WRITE, |program| {
            program.set_timeout("other", seconds(6))
        })
    };
    assert_violated(&verdict_of(start));
}

#[test]
fn a_slow_reply_follows_a_silent_timeout_among_the_ticks_of_another_timer() {
    let start = || {
        impatient(BAD_WRITE, |program| {
            program.set_interval("monitor", Duration::from_millis(100));
            program.set_timeout("other", seconds(6));
        })
    };
    assert_violated(&verdict_of(start));
}

#[test]
fn a_slow_reply_follows_a_silent_timeout_that_is_the_only_timer() {
    assert_violated(&verdict_of(|| impatient(BAD_WRITE, |_| {})));
}

#[test]
fn a_slow_reply_follows_a_silent_timeout_that_changes_only_a_value() {
    let start = || impatient("INSERT INTO log VALUES (1)", |_| {});
    assert_violated(&verdict_of(start));
}

#[test]
fn a_slow_reply_arrives_between_a_silent_timeout_and_a_fatal_one() {
    let start = || {
        impatient(BAD_WRITE, |program| {
            program.set_timeout("fatal", seconds(30))
        })
    };
    assert_violated(&verdict_of(start));
}

#[test]
fn a_slow_reply_follows_a_silent_timeout_when_the_sleep_of_another_program_ends() {
    // The bad row is written only between the two statements of this program.
    let sleeper = || {
        EventLoop::start(|program, event| match event {
            Event::Start => program.connect(),
            Event::Connected => program.send("ping", "SELECT 1"),
            Event::Reply("ping") => program.set_timeout("sleep", seconds(7)),
            Event::Timer(_) => program.send("open", "INSERT INTO log VALUES (7)"),
            Event::Reply("open") => program.send("close", "DELETE FROM log WHERE n = 7"),
            _ => program.exit(Exit::Success),
        })
    };
    let waiter = || {
        impatient("INSERT INTO log SELECT 1 FROM log WHERE n = 7", |program| {
            program.set_timeout("pool", seconds(1_800));
        })
    };
    let bounds = Bounds {
        delays: Some(1),
        ..Bounds::default()
    };
    assert_violated(&search(&[sleeper, waiter].map(in_memory), bounds).verdict);
}

#[test]
fn the_scope_states_that_no_reply_has_arrived_between_two_silent_timers() {
    let scope_of = |start| {
        search(&[in_memory(start)], Bounds::default())
            .scope
            .to_string()
    };
    const HARMLESS: &str = "INSERT INTO log VALUES (0)";
    let one = scope_of(|| impatient(HARMLESS, |_| {}));
    assert!(
        !one.contains("idle timers") && !one.contains("ticks"),
        "{one}"
    );
    let two = scope_of(|| impatient(HARMLESS, |program| program.set_timeout("pool", seconds(8))));
    assert!(two.contains("no slow replies between idle timers"), "{two}");
    assert!(!two.contains("ticks"), "{two}");
    let ticks = scope_of(|| {
        impatient(HARMLESS, |program| {
            program.set_interval("watchdog", seconds(1))
        })
    });
    assert!(ticks.contains("periodic timers skip ticks"), "{ticks}");
}

#[test]
fn a_program_that_survives_its_silent_timeout_holds() {
    let start = || {
        impatient("INSERT INTO log SELECT 2", |program| {
            program.set_timeout("other", seconds(6));
        })
    };
    assert_eq!(verdict_of(start), Verdict::Holds);
}

#[test]
fn a_silent_timeout_expires_without_a_delay_while_a_statement_waits_for_a_lock() {
    let holder = || {
        EventLoop::start(|program, event| match event {
            Event::Start => program.connect(),
            Event::Connected => program.send("lock", "BEGIN; LOCK TABLE log"),
            Event::Reply("lock") => program.set_timeout("work", seconds(10)),
            Event::Timer(_) => program.send("commit", "COMMIT"),
            _ => program.exit(Exit::Success),
        })
    };
    let programs = [holder, || impatient(BAD_WRITE, |_| {})].map(in_memory);
    let bounds = Bounds {
        delays: Some(0),
        ..Bounds::default()
    };
    assert_violated(&search(&programs, bounds).verdict);
}

/// Returns a worker that reads its settings with a fatal timeout of 30 s, claims a job, and extends its
/// lease every 15 s while it works. Only the work has a timer that matters. The claim depends on the
/// fraction of the current second, as a lease does that is rounded to seconds.
fn worker_with_heartbeat() -> Box<dyn Driven> {
    let mut has_settings = false;
    let mut job_start = None;
    EventLoop::start(move |program, event| match event {
        Event::Start => program.connect(),
        Event::Connected => {
            program.set_timeout("pool", Duration::from_millis(5_500));
            program.set_timeout("fatal", seconds(30));
            program.send("settings", "SELECT n FROM log");
        }
        Event::Timer("fatal") if !has_settings => program.exit(Exit::Status(1)),
        Event::Reply("settings") => {
            has_settings = true;
            program.set_timeout("idle", seconds(10));
            program.set_interval("heartbeat", seconds(15));
            program.set_timeout("monitor", seconds(60));
            let lease = 1_000 + program.read_monotonic_clock().subsec_millis();
            program.send("claim", &format!("INSERT INTO log VALUES ({lease})"));
        }
        Event::Reply("claim") => program.send("load", "SELECT max(n) FROM log"),
        Event::Reply("load") => {
            job_start = Some(program.read_monotonic_clock());
            program.send("work", "UPDATE log SET n = 2");
        }
        Event::Timer("heartbeat") => {
            let now = program.read_monotonic_clock();
            if job_start.is_some_and(|start| start < now) {
                program.report("lease extended");
            }
        }
        // This timer is silent during slow replies, but acts if two pauses have made it overdue.
        Event::Timer("monitor") if job_start.is_some() => program.report("busy"),
        Event::Reply("work") => {
            job_start = None;
            program.send("finish", "DELETE FROM log");
        }
        Event::Reply(_) => program.exit(Exit::Success),
        Event::Timer(_) | Event::Request => {}
    })
}

/// Each idle timer that is mistaken for a timeout adds runs in which a reply is slow enough for it.
#[test]
fn a_rounded_lease_and_a_heartbeat_do_not_turn_idle_timers_into_timeouts() {
    let bounds = Bounds {
        delays: Some(1),
        max_delay_ms: 35_000,
        ..Bounds::default()
    };
    let exploration = search(&[in_memory(worker_with_heartbeat)], bounds);
    assert_eq!(exploration.verdict, Verdict::Holds);
    assert_eq!(exploration.counts.program_runs, 28);
}

#[test]
fn a_silent_timeout_before_a_fatal_one_changes_a_value_of_a_program_that_measures_time() {
    let start = || {
        let mut has_timed_out = false;
        let mut has_reply = false;
        EventLoop::start(move |program, event| match event {
            Event::Start => program.connect(),
            Event::Connected => program.send("count", "SELECT count(*) FROM log"),
            Event::Reply("count") => {
                let now = program.read_monotonic_clock().as_secs();
                program.set_timeout("timeout", seconds(5));
                program.set_timeout("fatal", seconds(30));
                program.send("query", &format!("SELECT n FROM log WHERE n > {now}"));
            }
            Event::Timer("timeout") => has_timed_out = true,
            Event::Timer("fatal") if !has_reply => program.exit(Exit::Status(1)),
            Event::Reply("query") => {
                has_reply = true;
                let value = u8::from(has_timed_out);
                program.send("write", &format!("INSERT INTO log VALUES ({value})"));
            }
            Event::Reply(_) => program.exit(Exit::Success),
            Event::Timer(_) | Event::Request => {}
        })
    };
    assert_violated(&verdict_of(start));
}

#[test]
fn a_deadline_after_a_silent_timeout_counts_from_the_start_of_the_wait() {
    let start = || {
        let mut has_timed_out = false;
        EventLoop::start(move |program, event| match event {
            Event::Start => program.connect(),
            Event::Connected => {
                program.set_timeout("timeout", seconds(10));
                program.send("query", "SELECT n FROM log");
            }
            Event::Timer(_) => has_timed_out = true,
            Event::Reply("query") => {
                let sql = match (has_timed_out, program.read_monotonic_clock().as_secs()) {
                    (true, 20..25) => BAD_WRITE,
                    (true, 25..) => "DELETE FROM log",
                    _ => "INSERT INTO log VALUES (0)",
                };
                program.send("write", sql);
            }
            Event::Reply(_) | Event::Request => program.exit(Exit::Success),
        })
    };
    assert_violated(&verdict_of(start));
}
