//! Tests the episodes, which check workers that never exit, with real processes.
//!
//! `pipeline/tests/workers` tests the decisions of the episodes, with workers in memory.

use crate::programs::{assert_reports, directory, rowlock, run, shell_command};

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
#[ignore = "long"]
fn a_job_that_is_deleted_before_its_work_is_lost_in_a_crash() {
    let worker = shell_command(
        "DELETE FROM counter WHERE n = (SELECT n FROM counter LIMIT 1 FOR UPDATE SKIP LOCKED) \
         RETURNING n; poll 3000; report job :last handled; again",
    );
    let verbose = check(&["--faults=delay,crash", "-v"], &worker);
    assert_reports(&verbose, 1, &["crashes in step", "of series 3"]);
    let found = check(&["--faults=delay,crash"], &worker);
    assert_reports(&found, 1, &["handled` was never reported"]);
    let lines = found.1.lines();
    let story = lines.skip_while(|line| !line.starts_with("What happened to job 1"));
    let story = story.take_while(|line| !line.starts_with("-v shows"));
    assert!((1..=40).contains(&story.count()), "{}", found.1);
}

#[test]
fn a_finding_shows_the_write_that_came_too_late() {
    let worker = shell_command(
        "SELECT n FROM counter ORDER BY n LIMIT 1; poll 30; DELETE FROM counter WHERE n = :last; \
         report job :last handled; again",
    );
    let found = check(&["--at-most-once=job * handled"], &worker);
    assert_reports(&found, 1, &["deletes a row of counter", "changes no row"]);
    assert_reports(&found, 1, &["Check then act", "affected no row"]);
    assert_eq!(
        found.1.matches("and gets (n = 1)").count(),
        2,
        "{}",
        found.1
    );
}

#[test]
fn a_poll_after_the_claim_does_not_hide_the_stale_read() {
    let poll = "SELECT n FROM counter WHERE due IS NULL";
    let worker = shell_command(&format!(
        "{poll}; poll 3000; UPDATE counter SET due = now() WHERE n = :last; {poll}; \
         sleep 1; report job 1 handled; again"
    ));
    let found = check(&["--at-most-once=job * handled"], &worker);
    assert_reports(&found, 1, &["Check then act"]);
}

#[test]
fn a_poll_on_a_second_connection_is_the_check_of_a_repeated_event() {
    let worker = shell_command(
        "SELECT 'unrelated'; reconnect; SELECT n FROM counter ORDER BY n LIMIT 1; poll 3000; \
         report job :last handled; DELETE FROM counter WHERE n = :last; again",
    );
    let found = check(&["--at-most-once=job * handled", "--faults=none"], &worker);
    assert_reports(&found, 1, &["Check then act"]);
}

#[test]
fn advice_names_no_statement_of_an_unrelated_connection() {
    let worker = shell_command(
        "SELECT 'unrelated'; reconnect; UPDATE counter SET due = now() \
         WHERE n = (SELECT min(n) FROM counter WHERE due IS NULL) RETURNING n; poll 3000; \
         report job :last handled; again",
    );
    let (_, text) = check(
        &[
            "--at-most-once=job * handled",
            "--faults=none",
            "--fixes=auto",
        ],
        &worker,
    );
    let (_, advice) = text.split_once("\nadvice: ").expect(&text);
    let advice = advice.split("replay it").next().unwrap();
    assert!(
        advice.contains("counter") && !advice.contains("unrelated"),
        "{text}"
    );
}

#[test]
fn the_writes_of_workers_are_noticed_behind_a_pooler() {
    let options = ["--pooler=2", "--budget=3000", "--faults=none"];
    let checked = check(&options, &leasing_worker("1 hour"));
    assert_reports(&checked, 0, &["no violation in "]);
}

/// The statements of a producer that adds a job, but waits only briefly for the lock on the table.
const IMPATIENT_INSERT: &str = "SET lock_timeout = '2 s'; INSERT INTO counter VALUES ({n})";

/// Checks that each job of a producer is handled exactly once, by a worker that locks the whole table
/// and then executes `work`.
fn check_producer(producer: &str, work: &str, options: &[&str]) -> (i32, String) {
    let worker = shell_command(&format!(
        "SELECT n FROM counter WHERE n > 0; poll 1; BEGIN; LOCK counter; {work}\
         DELETE FROM counter WHERE n = :last; report job :last handled; COMMIT; again"
    ));
    let once = "--at-most-once=job {n} handled";
    let common = [
        JOBS[2],
        JOBS[3],
        producer,
        once,
        "--count=1",
        "--budget=4000",
    ];
    let (code, text) = run(directory().path(), &[&common, options].concat(), &worker);
    (code, Vec::from_iter(text.split_whitespace()).join(" "))
}

#[test]
#[ignore = "long"]
fn a_job_is_added_again_if_a_pause_has_made_its_command_fail() {
    let directory = directory();
    let script = directory.path().join("producer.sh");
    let statements = IMPATIENT_INSERT.replace("{n}", "$1");
    std::fs::write(&script, shell_command(&statements)).unwrap();
    let producer = format!("--enqueue-command=sh {} {{n}}", script.display());
    let checked = check_producer(&producer, "", &[]);
    assert_reports(&checked, 0, &["no violation in "]);
}

#[test]
fn a_producer_that_times_out_without_a_fault_ends_the_check() {
    let producer = format!("--enqueue={IMPATIENT_INSERT}");
    let checked = check_producer(&producer, "sleep 60; ", &["--faults=none"]);
    assert_reports(&checked, 2, &["a job could not be added", "lock timeout"]);
}

#[test]
fn a_handler_that_never_runs_does_not_pass() {
    let idle = shell_command("SELECT n FROM counter WHERE n < 0; poll 600; report job 0 handled");
    let options = ["--at-most-once=job * handled", "--budget=3000"];
    let checked = run(directory().path(), &options, &idle);
    assert_reports(
        &checked,
        3,
        &["vacuous (nothing was tested): no worker reported an event"],
    );
}

#[test]
fn a_poll_before_the_arrival_of_a_job_is_no_stale_read() {
    let worker = shell_command(
        "UPDATE counter SET due = now() WHERE due IS NULL RETURNING n; poll 3000; again",
    );
    let found = check(
        &["--never=SELECT n FROM counter WHERE due IS NOT NULL"],
        &worker,
    );
    assert_reports(&found, 1, &["UPDATE counter SET due"]);
    assert!(!found.1.contains("out of date"), "{}", found.1);
}

#[test]
fn a_lock_is_a_fix_only_if_it_lasts_until_the_claim() {
    let options = [
        "--at-most-once=job * handled",
        "--faults=none",
        "--fixes=auto",
    ];
    let [claim, handler] = [
        "DELETE FROM counter WHERE n = :last",
        "report job :last handled",
    ];
    for (first, second, is_fixed) in [(claim, handler, true), (handler, claim, false)] {
        let worker = shell_command(&format!(
            "SELECT n FROM counter LIMIT 1; poll 3000; {first}; {second}; again"
        ));
        let (code, text) = check(&options, &worker);
        let text = Vec::from_iter(text.split_whitespace()).join(" ");
        assert_eq!(code, 1, "{text}");
        for part in ["fix: add FOR UPDATE", "is gone without a fault (all orders"] {
            assert_eq!(text.contains(part), is_fixed, "{text}");
        }
    }
}

#[test]
#[ignore = "long"]
fn a_program_that_keeps_polling_is_run_in_episodes() {
    let options = ["--at-most-once=job * handled", "--threads=1", "-v"];
    let found = run(directory().path(), &options, &leasing_worker("1 minute"));
    assert_reports(
        &found,
        1,
        &["found in random run", "pauses for", "happened twice"],
    );
}

#[test]
#[ignore = "long"]
fn a_finding_does_not_depend_on_the_number_of_threads() {
    let report = |threads| {
        let options = [&JOBS[..3], &["--at-most-once=job * handled", threads]].concat();
        let (code, text) = run(directory().path(), &options, &leasing_worker("1 minute"));
        assert_eq!(code, 1, "{text}");
        text.replace(threads, "")
    };
    assert_eq!(report("--threads=1"), report("--threads=2"));
}

#[test]
#[ignore = "long"]
fn a_worker_that_is_nondeterministic_is_run_in_episodes() {
    // This file has the real ID of the process, which differs each time.
    let varying = "sleep 1; SELECT 1 AS t$(cut -d' ' -f1 /proc/self/stat); UPDATE";
    let worker = leasing_worker("1 minute").replacen("UPDATE", varying, 1);
    let options = ["--at-most-once=job * handled", "--threads=1", "-v"];
    let found = run(directory().path(), &options, &worker);
    let expected = ["found in random run", "happened twice"];
    assert_reports(&found, 1, &expected);
}

#[test]
fn the_seed_of_the_command_line_replaces_that_of_the_file() {
    let directory = directory();
    let scenario = "title = 'seed'\ndatabases = ['postgres']\nbudget = 3000\nseed = 5\nenqueue = 'SELECT 1'\n\
                    [[process]]\nname = 'worker'\ncommand = ['true']\n";
    std::fs::write(directory.path().join("seed.toml"), scenario).unwrap();
    let check = |options: &[&str]| {
        let command = ["check", "seed.toml", "--allow-programs", "--format=json"];
        rowlock(directory.path(), &[&command, options].concat()).1
    };
    for (options, seed) in [(&[][..], 5), (&["--seed=1"], 1)] {
        let text = check(options);
        assert!(
            text.contains(&format!("\"live\":{{\"seed\":{seed},")),
            "{text}"
        );
    }
}

/// Checks the contract of a queue, and returns the exit code with the output on one line.
fn check_contract(options: &[&str], worker: &str) -> (i32, String) {
    let contract = [JOBS[0], JOBS[1], "--handled=job {n} handled"];
    let (code, text) = run(directory().path(), &[&contract, options].concat(), worker);
    (code, Vec::from_iter(text.split_whitespace()).join(" "))
}

#[test]
fn a_lease_repeats_a_job_only_after_a_fault() {
    let options = ["--faults=delay,crash", "--budget=6000"];
    let expected = [
        "no job is lost, and only a fault repeats one",
        "none once all orders of the first 2 polls",
        "delay twice after a delay of",
        "crash twice",
        "at 3 of 3 places",
    ];
    assert_reports(
        &check_contract(&options, &leasing_worker("5 minutes")),
        0,
        &expected,
    );
}

#[test]
fn a_producer_can_read_a_system_column() {
    let producer = "--enqueue=INSERT INTO counter VALUES ({n}) RETURNING xmax = 0";
    let options = [JOBS[0], producer, JOBS[2], "--budget=2000"];
    let checked = run(directory().path(), &options, &leasing_worker("1 hour"));
    assert_reports(&checked, 0, &["no violation in "]);
}
