//! Tests workers that stop when they are told that they are idle.

use crate::programs::{assert_reports, directory, run, shell_command};

const CLAIM: &str = "UPDATE counter SET n = 1 WHERE n = 0 RETURNING n";

/// Checks two workers without delays, and returns the exit code with the output on one line.
fn check(property: &str, worker: &str) -> (i32, String) {
    check_with(&[property], worker)
}

fn check_with(options: &[&str], worker: &str) -> (i32, String) {
    let options = [options, &["--faults=none", "--budget=4000"]].concat();
    let (code, text) = run(directory().path(), &options, &shell_command(worker));
    (code, Vec::from_iter(text.split_whitespace()).join(" "))
}

/// Asserts that a random run, and not the search of all orders, finds a violation of `property`.
fn assert_fails_in_a_random_run(property: &str, worker: &str) {
    let checked = check_with(&[property, "-v"], worker);
    assert_reports(&checked, 1, &["found in random run"]);
}

/// Asserts that a true property does not get `holds`, because the search never saw `statement`.
fn assert_stops_before(worker: &str, statement: &str) {
    let (_, text) = check("--never=SELECT n FROM counter WHERE n < 0", worker);
    assert!(
        text.contains(&format!("before it had sent: {statement}")),
        "{text}"
    );
    assert!(!text.contains(" holds "), "{text}");
}

#[test]
fn a_worker_that_polls_is_searched_until_it_is_idle() {
    let worker = format!("stop-when-idle; {CLAIM}; sleep 5; again");
    let checked = check("--never=SELECT n FROM counter WHERE n > 1", &worker);
    assert_reports(&checked, 0, &[" holds ", "workers stop when idle"]);
    let undone = check("--at-end=SELECT n FROM counter WHERE n < 2", &worker);
    assert_reports(&undone, 1, &["only a later poll would do"]);
}

#[test]
fn a_program_can_wait_for_the_signal_more_than_once() {
    let worker = format!("{CLAIM}; idle; SELECT 1; idle; report done");
    assert_reports(
        &check("--at-most-once=done", &worker),
        1,
        &["(report done)"],
    );
}

#[test]
fn a_worker_that_stops_before_its_first_poll_does_not_pass() {
    let register = "UPDATE counter SET due = now()";
    let worker =
        format!("stop-when-idle; {register}; sleep 5; {register}; {CLAIM}; report claimed");
    assert_fails_in_a_random_run("--never=SELECT n FROM counter WHERE n = 1", &worker);
    assert_stops_before(&worker, CLAIM);
}

#[test]
fn a_heartbeat_before_the_first_poll_does_not_let_a_worker_pass() {
    let beat = "UPDATE counter SET due = now()";
    let worker = format!("stop-when-idle; {beat}; after 12 {CLAIM}; sleep 5; again");
    assert_fails_in_a_random_run("--never=SELECT n FROM counter WHERE n = 1", &worker);
    assert_stops_before(&worker, CLAIM);
}

#[test]
fn a_worker_that_abandons_a_batch_of_jobs_does_not_pass() {
    let finish = "UPDATE counter SET n = n + 1";
    let job = format!("sleep 1; {finish}");
    let worker = format!("stop-when-idle; {CLAIM}; poll 5; {job}; {job}; again");
    assert_fails_in_a_random_run("--never=SELECT n FROM counter WHERE n > 1", &worker);
    assert_stops_before(&worker, finish);
}

#[test]
fn maintenance_before_the_next_poll_is_only_noted() {
    let sweep = "DELETE FROM counter WHERE n < 0";
    let worker = format!("stop-when-idle; {CLAIM}; sleep 1; {sweep}; sleep 4; again");
    let checked = check("--never=SELECT n FROM counter WHERE n > 1", &worker);
    assert_reports(
        &checked,
        0,
        &[" holds ", &format!("before it had sent: {sweep}")],
    );
}

#[test]
fn a_worker_that_stops_before_its_first_notification_does_not_pass() {
    let worker = format!("stop-when-idle; LISTEN job; await; {CLAIM}");
    let checked = check("--never=SELECT n FROM counter WHERE n = 1", &worker);
    assert_reports(&checked, 3, &["before it had received a notification"]);
}

#[test]
fn a_pause_is_explored_if_a_worker_then_does_more_than_poll() {
    // The late statement differs from the poll only in a value.
    let late = CLAIM.replace("n = 1", "n = 2").replace("n = 0", "n = 1");
    let worker = format!("stop-when-idle; {CLAIM}; after 600 {late}; sleep 5; again");
    let options = ["--never=SELECT n FROM counter WHERE n > 1"];
    let checked = run(directory().path(), &options, &shell_command(&worker));
    assert_reports(&checked, 1, &["violated"]);
}

#[test]
fn a_loop_with_equal_replies_is_stopped_only_with_a_note_and_at_the_users_limit() {
    let work = ["UPDATE counter SET n = n + 1"; 15].join("; ");
    let worker = shell_command(&format!("{CLAIM}; sleep 1; stop-when-idle; {work}"));
    let with = |repeats: &str, most: u32| {
        let never = format!("--never=SELECT n FROM counter WHERE n > {most}");
        let options = [&never, "--count=1", "--faults=none", "-v", repeats];
        run(directory().path(), &options, &worker)
    };
    assert_reports(
        &with("--program-repeats=10", 16),
        0,
        &["`--program-repeats`"],
    );
    assert_reports(
        &with("--program-repeats=10", 15),
        1,
        &["found in random run"],
    );
    let searched = with("--program-repeats=20", 15);
    assert_reports(&searched, 1, &["violated"]);
    assert!(
        !searched.1.contains("found in random run"),
        "{}",
        searched.1
    );
}

#[test]
#[ignore = "long"]
fn workers_that_can_keep_each_other_busy_are_run_in_episodes() {
    // A worker starts over if the other one has set the counter to 1 just before the query.
    let contend = "UPDATE counter SET n = 0; SELECT n FROM counter; UPDATE counter SET n = 1; \
                   above 0 again";
    let lease = "UPDATE counter SET due = now() + interval '1 minute' \
                 WHERE due IS NULL OR due < now() RETURNING n";
    let finish = "UPDATE counter SET due = now() + interval '1 year'";
    let worker =
        format!("stop-when-idle; {contend}; {lease}; poll 30; report handled; {finish}; again");
    let options = ["--at-most-once=handled", "--program-repeats=3", "-v"];
    let (code, text) = run(directory().path(), &options, &shell_command(&worker));
    let checked = (code, Vec::from_iter(text.split_whitespace()).join(" "));
    assert_reports(&checked, 1, &["happened twice", "found in random run"]);
}

#[test]
fn a_loop_that_is_never_idle_is_incomplete_and_names_its_limit() {
    let worker = "stop-when-idle; SELECT n FROM counter; again";
    let checked = check("--never=SELECT n FROM counter WHERE n > 1", worker);
    assert_reports(&checked, 3, &["10 times in one run", "`--program-repeats`"]);
}
