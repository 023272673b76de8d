//! Tests the live mode, which checks workers that never exit.

use crate::programs::{assert_reports, directory, run, shell_command};

const JOBS: [&str; 4] = [
    "--rows=DELETE FROM counter",
    "--enqueue=INSERT INTO counter VALUES ({n})",
    "--at-least-once=job {n} handled",
    "--threads=1",
];

/// Returns a worker that leases a job for this long, handles it, and deletes it.
fn leasing_worker(lease: &str) -> String {
    shell_command(&format!(
        "UPDATE counter SET due = now() + interval '{lease}' WHERE n = (SELECT n FROM counter \
         WHERE due IS NULL OR due < now() LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING n; poll 30; \
         report job :last handled; DELETE FROM counter WHERE n = :last; again"
    ))
}

fn check(options: &[&str], worker: &str) -> (i32, String) {
    run(directory().path(), &[&JOBS, options].concat(), worker)
}

#[test]
fn a_job_that_is_deleted_before_its_work_is_lost_in_a_crash() {
    let worker = shell_command(
        "DELETE FROM counter WHERE n = (SELECT n FROM counter LIMIT 1 FOR UPDATE SKIP LOCKED) \
         RETURNING n; poll 3000; report job :last handled; again",
    );
    let found = check(&["--crashes=1"], &worker);
    let expected = ["never happened for job", "crashes in step", "--series=1"];
    assert_reports(&found, 1, &expected);
    assert!(found.1.lines().count() <= 40, "{}", found.1);
}

#[test]
fn a_lease_of_hours_is_not_a_lost_job() {
    let checked = check(
        &["--crashes=1", "--episodes=12"],
        &leasing_worker("8 hours"),
    );
    assert_reports(&checked, 0, &["no violation in 12 episodes (seed 1)"]);
}

#[test]
fn a_handler_that_never_runs_does_not_pass() {
    let idle = shell_command("SELECT n FROM counter WHERE n < 0; poll 600; report job 0 handled");
    let options = ["--at-most-once=job * handled", "--episodes=2"];
    let checked = run(directory().path(), &options, &idle);
    assert_reports(&checked, 3, &["vacuous: no worker reported an event"]);
}

#[test]
fn a_program_that_keeps_polling_is_run_in_episodes() {
    let options = ["--at-most-once=job * handled", "--threads=1"];
    let found = run(directory().path(), &options, &leasing_worker("1 minute"));
    assert_reports(
        &found,
        1,
        &["does not exit", "pauses for", "happened twice"],
    );
}

#[test]
fn a_finding_does_not_depend_on_the_number_of_threads() {
    let report = |threads| {
        let options = [&JOBS[..3], &["--at-most-once=job * handled", threads]].concat();
        let (code, text) = run(directory().path(), &options, &leasing_worker("1 minute"));
        assert_eq!(code, 1, "{text}");
        text.replace(threads, "")
    };
    assert_eq!(report("--threads=1"), report("--threads=2"));
}
