//! Searches of scripted programs whose deadlines lie beyond the default of the longest delay.

use rowlock_explorer::Explorer;
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_program::Exit;
use rowlock_program::driver::Driven;

use crate::event_loop::{Event, EventLoop, in_memory};
use crate::support::engine;
use crate::timers::{assert_violated, explorer};

const SETUP: &str = "CREATE TABLE job (until timestamptz, done bool); INSERT INTO job VALUES (NULL, false); \
                     CREATE TABLE login (owner int, until timestamptz); CREATE TABLE log (n int)";

/// Returns a search of two programs, in which a second row in `log` is a violation.
fn search(starts: [fn() -> Box<dyn Driven>; 2]) -> Explorer {
    explorer(engine(), &starts.map(in_memory))
        .setup(SETUP)
        .at_end("one row", "SELECT 1 FROM log HAVING count(*) > 1")
}

fn by_default(starts: [fn() -> Box<dyn Driven>; 2]) -> Exploration {
    search(starts).default_max_delay().run().unwrap()
}

/// Returns a worker that takes a lease of `HOURS`, and does the job without checking that lease again.
fn worker<const HOURS: u32>() -> Box<dyn Driven> {
    let claim = format!(
        "UPDATE job SET until = now() + interval '{HOURS} hours' \
         WHERE NOT done AND (until IS NULL OR until < now()) RETURNING 'claimed'"
    );
    EventLoop::start(move |program, event| match event {
        Event::Start => program.connect(),
        Event::Connected => program.send("claim", &claim),
        Event::Reply("claim") if program.reply_contains("claimed") => {
            program.send(
                "work",
                "UPDATE job SET done = true; INSERT INTO log VALUES (1)",
            );
        }
        _ => program.exit(Exit::Success),
    })
}

/// Returns a worker like [`worker`], whose statements return one row whether or not it gets the lease.
fn worker_with_one_row() -> Box<dyn Driven> {
    let claim = "WITH taken AS (UPDATE job SET until = now() + interval '8 hours' \
                 WHERE NOT done AND (until IS NULL OR until < now()) RETURNING 1) \
                 SELECT (SELECT 'claimed' FROM taken)";
    EventLoop::start(move |program, event| match event {
        Event::Start => program.connect(),
        Event::Connected => program.send("claim", claim),
        Event::Reply("claim") => {
            let is_mine = program.reply_contains("claimed");
            let work = format!(
                "WITH finished AS (UPDATE job SET done = true WHERE {is_mine}), \
                 logged AS (INSERT INTO log SELECT 1 WHERE {is_mine}) SELECT 1"
            );
            program.send("work", &work);
        }
        _ => program.exit(Exit::Success),
    })
}

/// Returns a worker like [`worker`], whose claim returns a number or a text, and never NULL.
fn worker_with_code<const IS_TEXT: bool>() -> Box<dyn Driven> {
    let (won, lost) = if IS_TEXT {
        ("'mine until ' || until", "'refused'")
    } else {
        ("7007", "1001")
    };
    let claim = format!(
        "WITH taken AS (UPDATE job SET until = now() + interval '8 hours' \
         WHERE NOT done AND (until IS NULL OR until < now()) RETURNING until) \
         SELECT coalesce((SELECT {won} FROM taken), {lost})"
    );
    EventLoop::start(move |program, event| match event {
        Event::Start => program.connect(),
        Event::Connected => program.send("claim", &claim),
        Event::Reply("claim") => {
            let is_mine = program.reply_contains("7007") || program.reply_contains("mine");
            let work = format!(
                "WITH finished AS (UPDATE job SET done = true WHERE {is_mine}), \
                 logged AS (INSERT INTO log SELECT 1 WHERE {is_mine}) SELECT 1"
            );
            program.send("work", &work);
        }
        _ => program.exit(Exit::Success),
    })
}

/// Returns a worker that gets the same replies whether or not it has the lease, which only the rows show.
fn silent_worker<const OWNER: u32>() -> Box<dyn Driven> {
    let is_free = "runs = 0 AND (until IS NULL OR until < now())";
    let claim = format!(
        "UPDATE task SET until = CASE WHEN {is_free} THEN now() + interval '8 hours' ELSE until END, \
         claims = claims + CASE WHEN {is_free} THEN {OWNER} ELSE 0 END"
    );
    EventLoop::start(move |program, event| match event {
        Event::Start => program.connect(),
        Event::Connected => program.send("claim", &claim),
        Event::Reply("claim") => program.send("work", "UPDATE task SET runs = runs + 1"),
        _ => program.exit(Exit::Success),
    })
}

/// Returns a program that logs in for two hours, and fails if its session is not valid afterward.
fn user<const OWNER: u32>() -> Box<dyn Driven> {
    let login = format!("INSERT INTO login VALUES ({OWNER}, now() + interval '2 hours')");
    let check = format!(
        "INSERT INTO log SELECT 1 WHERE {OWNER} = 1; \
         SELECT 'valid' FROM login WHERE until > now() AND owner = {OWNER}"
    );
    EventLoop::start(move |program, event| match event {
        Event::Start => program.connect(),
        Event::Connected => program.send("login", &login),
        Event::Reply("login") => program.send("check", &check),
        _ if program.reply_contains("valid") => program.exit(Exit::Success),
        _ => program.exit(Exit::Status(1)),
    })
}

#[test]
fn a_pause_outlasts_a_lease_of_up_to_a_day() {
    assert_violated(&by_default([worker::<2>; 2]).verdict);
    assert_violated(&by_default([worker::<24>; 2]).verdict);
    assert_eq!(by_default([worker::<48>; 2]).verdict, Verdict::Holds);
}

#[test]
fn a_lease_is_found_if_only_a_returned_value_shows_it() {
    assert_violated(&by_default([worker_with_one_row; 2]).verdict);
}

#[test]
fn a_lease_is_found_if_only_a_number_or_a_text_shows_it() {
    assert_violated(&by_default([worker_with_code::<false>; 2]).verdict);
    assert_violated(&by_default([worker_with_code::<true>; 2]).verdict);
}

#[test]
fn a_lease_is_found_if_only_a_stored_value_shows_it() {
    let starts: [fn() -> Box<dyn Driven>; 2] = [silent_worker::<1>, silent_worker::<2>];
    let found = explorer(engine(), &starts.map(in_memory))
        .setup(
            "CREATE TABLE task (until timestamptz, claims int, runs int); \
             INSERT INTO task VALUES (NULL, 0, 0)",
        )
        .at_end("one claim", "SELECT 1 FROM task WHERE claims = 3")
        .default_max_delay();
    assert_violated(&found.run().unwrap().verdict);
}

#[test]
fn a_longest_delay_that_the_user_has_chosen_is_kept() {
    let found = search([worker::<2>; 2]).run().unwrap();
    assert_eq!(found.verdict, Verdict::Holds);
}

#[test]
fn a_login_session_is_no_lease() {
    assert_eq!(by_default([user::<1>, user::<2>]).verdict, Verdict::Holds);
}

#[test]
fn the_readings_of_the_clock_make_no_lease_of_a_login_session() {
    fn reader() -> Box<dyn Driven> {
        let readings = "SELECT now()::text, extract(epoch FROM now()), date_trunc('hour', now()), \
                        (SELECT count(*) FROM login)";
        EventLoop::start(move |program, event| match event {
            Event::Start => program.connect(),
            Event::Connected => program.send("read", readings),
            _ => program.exit(Exit::Success),
        })
    }
    assert_eq!(by_default([user::<1>, reader]).verdict, Verdict::Holds);
}
