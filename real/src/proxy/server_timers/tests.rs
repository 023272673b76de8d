//! Tests of the timers on a temporary PostgreSQL server. They are not in `tests/servers`, because they
//! need a private interface. The expected errors are those of the manual ("PostgreSQL Error Codes").

use std::ops::ControlFlow;
use std::time::Duration;

use rowlock_model::{Dialect, Isolation, Value};
use rowlock_program::ConnectionId;

use crate::postgres::frontend::{c_string, frame};
use crate::proxy::database::Database;
use crate::proxy::dbms::Handshake;
use crate::proxy::execution::{Execution, Policy};
use crate::proxy::request::{Request, RequestEnd};
use crate::server::clock::ServerClock;
use crate::{Sandbox, Target, server};

const START: i64 = 1_900_000_000_123_456;
const SECOND: i64 = 1_000_000;
const HOUR: Duration = Duration::from_hours(1);

#[test]
fn the_timers_of_postgres_follow_its_frozen_clock() {
    let cases = [
        sleep_ends,
        lock_wait_times_out,
        idle_transaction_is_terminated,
        idle_timeout_from_a_function_fires,
        first_waiter_of_a_deadlock_is_aborted,
        observer_does_not_wait,
    ];
    run_cases(&cases, |clock| clock.freeze_at(START).unwrap());
}

#[test]
fn a_skip_of_the_running_clock_has_the_effects_of_a_wait() {
    let cases = [
        timeouts_fire_in_order,
        later_timeout_fires_by_itself,
        suspended_backend_times_out_when_resumed,
    ];
    run_cases(&cases, |clock| clock.run_from(START).unwrap());
}

/// Runs the cases on one server, since starting it takes longer than all of them.
fn run_cases(cases: &[fn(&mut Execution<'_>)], start_clock: fn(&ServerClock)) {
    let installed = server::installed();
    if installed.iter().all(|s| s.dialect != Dialect::Postgres) {
        // The tests in `tests/servers` list the missing server, or fail if it is required.
        return;
    }
    let opened = Database::open_with_clock(&Target::Postgres, Sandbox::On);
    let database = opened.unwrap().unwrap();
    let schema = "CREATE TABLE jobs AS SELECT 1 AS id UNION SELECT 2";
    let interrupt = || ControlFlow::Continue(());
    for case in cases {
        // From the second case on, this moves the clock backward.
        start_clock(database.dbms.clock().unwrap());
        let setup = || database.dbms.run_script(&database.runtime, schema);
        database.dbms.reset(&database, &setup, true).unwrap();
        case(&mut Execution::new(&database, Policy::default(), &interrupt).unwrap());
    }
}

/// Returns a connection that waits for a lock, with a `lock_timeout` of an hour. It holds row 2.
fn wait_for_an_hour(run: &mut Execution<'_>) -> usize {
    let holder = connect(run);
    let waiter = connect(run);
    send(run, holder, "BEGIN; DELETE FROM jobs WHERE id = 1");
    send(run, waiter, "BEGIN; DELETE FROM jobs WHERE id = 2");
    let sql = "SET lock_timeout = '1h'; DELETE FROM jobs WHERE id = 1";
    send(run, waiter, sql);
    waiter
}

/// The first timeout releases the lock for which the second session waits.
fn timeouts_fire_in_order(run: &mut Execution<'_>) {
    let first = wait_for_an_hour(run);
    let second = connect(run);
    let sql = "SET lock_timeout = '2h'; DELETE FROM jobs WHERE id = 2";
    send(run, second, sql);
    skip(run, 3 * HOUR);
    assert_eq!(error_code(run, first), Some("55P03"));
    assert!(!run.connections[second].is_busy());
    assert_eq!(error_code(run, second), None);
}

fn later_timeout_fires_by_itself(run: &mut Execution<'_>) {
    let waiter = wait_for_an_hour(run);
    skip(run, HOUR - Duration::from_millis(300));
    expect_lock_timeout(run, waiter);
}

fn suspended_backend_times_out_when_resumed(run: &mut Execution<'_>) {
    let waiter = wait_for_an_hour(run);
    // This fires the deadlock check, whose alarm would otherwise reveal the timeout within a second.
    skip(run, HOUR / 2);
    let pid = run.connections[waiter].pid();
    run.suspended.set(&[pid.into()]).unwrap();
    skip(run, HOUR);
    assert!(run.connections[waiter].is_busy());
    run.suspended.resume(|_| true);
    expect_lock_timeout(run, waiter);
}

fn expect_lock_timeout(run: &mut Execution<'_>, waiter: usize) {
    while run.connections[waiter].is_busy() {
        run.await_sent_requests().unwrap();
    }
    assert_eq!(error_code(run, waiter), Some("55P03"));
}

fn skip(run: &mut Execution<'_>, duration: Duration) {
    let clock = run.database.dbms.clock().unwrap();
    run.skip(clock, duration).unwrap();
    run.await_sent_requests().unwrap();
}

fn sleep_ends(run: &mut Execution<'_>) {
    let at = connect(run);
    assert!(run.server_timers().unwrap().is_empty());
    send(run, at, "SELECT pg_sleep(1500)");
    let elapsed = advance_until(run, |run| !run.connections[at].is_busy());
    // The server rounds a sleep up to whole milliseconds.
    assert!((1500 * SECOND..=1500 * SECOND + 1000).contains(&elapsed));
    assert_eq!(error_code(run, at), None);
}

fn lock_wait_times_out(run: &mut Execution<'_>) {
    let holder = connect(run);
    let waiter = connect(run);
    send(run, holder, "BEGIN; DELETE FROM jobs");
    let sql = "SELECT set_config('lock_timeout', '1h', true); DELETE FROM jobs";
    send(run, waiter, sql);
    let elapsed = advance_until(run, |run| !run.connections[waiter].is_busy());
    assert_eq!(elapsed, 3600 * SECOND);
    assert_eq!(error_code(run, waiter), Some("55P03"));
}

fn idle_transaction_is_terminated(run: &mut Execution<'_>) {
    let at = connect(run);
    let sql = "BEGIN; SET LOCAL idle_in_transaction_session_timeout = '90s'";
    send(run, at, sql);
    let is_closed = |run: &Execution<'_>| run.connections[at].backend.as_ref().unwrap().is_closed;
    assert_eq!(advance_until(run, is_closed), 90 * SECOND);
}

fn idle_timeout_from_a_function_fires(run: &mut Execution<'_>) {
    let at = connect(run);
    let function = "CREATE FUNCTION hurry() RETURNS void LANGUAGE plpgsql \
                    AS 'BEGIN SET idle_session_timeout = 5000; END'";
    send(run, at, function);
    assert!(run.server_timers().unwrap().is_empty());
    send(run, at, "SELECT hurry()");
    let is_closed = |run: &Execution<'_>| run.connections[at].backend.as_ref().unwrap().is_closed;
    assert_eq!(advance_until(run, is_closed), 5 * SECOND);
}

/// Both deadlock checks are due after the jump, so their order must decide the victim.
fn first_waiter_of_a_deadlock_is_aborted(run: &mut Execution<'_>) {
    let second = connect(run);
    let first = connect(run);
    send(run, first, "BEGIN; DELETE FROM jobs WHERE id = 1");
    send(run, second, "BEGIN; DELETE FROM jobs WHERE id = 2");
    send(run, first, "DELETE FROM jobs WHERE id = 2");
    assert!(
        run.server_timers()
            .unwrap()
            .contains(&(first, START + SECOND))
    );
    jump(run, START + 1);
    send(run, second, "DELETE FROM jobs WHERE id = 1");
    jump(run, START + 5 * SECOND);
    assert_eq!(error_code(run, first), Some("40P01"));
    assert!(!run.connections[second].is_busy());
    assert_eq!(error_code(run, second), None);
}

fn observer_does_not_wait(run: &mut Execution<'_>) {
    let at = connect(run);
    send(run, at, "BEGIN; LOCK TABLE jobs");
    let error = run.observe("SELECT FROM jobs", &[]).unwrap_err();
    assert_eq!(&*error.code, "55P03");
    let sql = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8";
    let time = run.observe(sql, &[]).unwrap();
    assert_eq!(time.scalar(), Some(&Value::Int(START)));
}

/// Adds a connection without timeouts, and returns its index.
fn connect(run: &mut Execution<'_>) -> usize {
    let handshake = Handshake {
        parameters: vec![("lock_timeout".to_owned(), "0".to_owned())],
        login: None,
    };
    let backend = run
        .database
        .dbms
        .reconnect(&handshake, Isolation::ReadCommitted);
    let at = run.add_connection(0, ConnectionId::default());
    run.connections[at].backend = Some(backend.unwrap());
    at
}

fn send(run: &mut Execution<'_>, at: usize, sql: &str) {
    run.connections[at].start(Request {
        bytes: frame(b'Q', &c_string(sql)),
        end: RequestEnd::Query,
        ..Request::default()
    });
    run.await_sent_requests().unwrap();
    // A backend is listed as blocked shortly before it sets its timers. This call waits for them.
    run.server_timers().unwrap();
}

fn jump(run: &mut Execution<'_>, time: i64) {
    run.database.dbms.clock().unwrap().freeze_at(time).unwrap();
    run.expire_server_timers().unwrap();
    run.await_sent_requests().unwrap();
}

/// Jumps from timer to timer until `is_done`, and returns the microseconds since [`START`].
fn advance_until(run: &mut Execution<'_>, is_done: impl Fn(&Execution<'_>) -> bool) -> i64 {
    let mut now = START;
    while !is_done(run) {
        let timers = run.server_timers().unwrap();
        now = timers.iter().map(|(_, time)| *time).min().unwrap();
        jump(run, now);
    }
    now - START
}

fn error_code<'r>(run: &'r Execution<'_>, at: usize) -> Option<&'r str> {
    let running = run.connections[at].running.as_ref()?;
    running.result.error.as_ref().map(|error| &*error.code)
}
