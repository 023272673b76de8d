//! Tests what `--confirm` decides without a server process.

use std::fs;

use crate::programs::{assert_reports, directory, rowlock};

/// Rowlock cannot set the clock of MySQL, so a confirmation of this scenario would have to wait.
const EXPIRES: &str = r#"
title = "A lease expires before it is used"
databases = ["mysql"]
setup = "CREATE TABLE lease (due datetime)"
bounds = { clock = 1 }

[[process]]
name = "holder"
step = [
    { sql = "INSERT INTO lease VALUES (now() + INTERVAL 50 SECOND)" },
    { name = "use", sql = "SELECT 1 FROM lease WHERE due < now()" },
]

[[never]]
name = "the lease lasts"
event = "use.rows > 0"
"#;

#[test]
fn a_confirmation_does_not_wait_beyond_the_time_limit() {
    let directory = directory();
    fs::write(directory.path().join("lease.toml"), EXPIRES).unwrap();
    let args = ["check", "lease.toml", "--confirm", "--max-time", "30s"];
    let (code, text) = rowlock(directory.path(), &args);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    let expected = [
        "violated: the lease lasts",
        "not checked",
        "time limit of 30s",
    ];
    assert_reports(&(code, text), 1, &expected);

    // A server could show it, given more time.
    let keys = "expect.mysql = 'violated: the lease lasts'\nunconfirmable.mysql = 'no way'";
    let excused = format!("{keys}{EXPIRES}");
    fs::write(directory.path().join("lease.toml"), excused).unwrap();
    assert_reports(&rowlock(directory.path(), &args), 3, &["not checked"]);
}

#[test]
fn a_confirmation_refuses_to_wait_for_more_than_two_minutes() {
    let expected = ["violated: the lease lasts", "waits for at most 120 s"];
    let checked = confirm(&EXPIRES.replace("50 SECOND", "5 MINUTE"));
    assert_reports(&checked, 1, &expected);
}

const LATE_WRITE: &str = r#"
title = "A write comes after the deadline"
databases = ["sqlite"]
setup = "CREATE TABLE lease (id int PRIMARY KEY, is_over int); INSERT INTO lease VALUES (1, 0)"
process = [
    { name = "holder", step = [{ name = "use", sql = "SELECT 'VALUE' FROM lease" }] },
    { name = "timer", step = [{ sql = "UPDATE lease SET is_over = 1" }] },
]
never = [{ name = "in time", event = "use.rows > 0", sql = "SELECT 1 FROM lease WHERE is_over" }]
expect = { sqlite = "violated: in time" }
"#;

/// Confirms a scenario, and returns the exit code and the output on one line.
fn confirm(scenario: &str) -> (i32, String) {
    let directory = directory();
    fs::write(directory.path().join("a.toml"), scenario).unwrap();
    let (code, text) = rowlock(directory.path(), &["check", "a.toml", "--confirm"]);
    (code, Vec::from_iter(text.split_whitespace()).join(" "))
}

#[test]
fn the_query_of_an_event_is_run_on_sqlite() {
    assert_reports(&confirm(LATE_WRITE), 0, &["confirmed on SQLite"]);
}

#[test]
fn a_pragma_that_describes_the_schema_has_the_result_of_sqlite() {
    let scenario = LATE_WRITE.replace("SELECT 'VALUE' FROM lease", "PRAGMA table_info(lease)");
    assert_reports(&confirm(&scenario), 0, &["confirmed on SQLite"]);
}

#[test]
fn a_scenario_can_excuse_only_a_missing_answer() {
    let excused = |scenario: &str| format!("{scenario}unconfirmable = {{ sqlite = 'no way' }}");
    // A replay does not run a query that has a binding.
    let unanswered = LATE_WRITE.replace("WHERE is_over", "WHERE is_over AND :process <> ''");
    assert_reports(&confirm(&unanswered), 3, &["not checked on SQLite"]);
    let expected = ["(expected: no way)", "0 of 1 counterexample confirmed"];
    assert_reports(&confirm(&excused(&unanswered)), 0, &expected);

    let refuted = LATE_WRITE.replace("'VALUE'", "random()");
    assert_reports(
        &confirm(&excused(&refuted)),
        1,
        &["not confirmed on SQLite"],
    );

    let holding = LATE_WRITE.replace("violated: in time", "holds");
    assert_reports(
        &confirm(&excused(&holding)),
        2,
        &["requires an expected violation"],
    );
}

#[test]
fn a_schedule_that_needs_the_end_of_a_window_is_not_refuted() {
    // The window lasts for decades, and ends two seconds after the start of the simulated clock.
    let scenario = r#"
        title = "A key changes with the time"
        databases = ["sqlite"]
        setup = "CREATE TABLE t (k int PRIMARY KEY)"
        bounds = { clock = 1 }
        never = [{ name = "once", sql = "SELECT 1 FROM t a, t b WHERE a.k < b.k" }]
        [[process]]
        name = "a"
        count = 2
        step = [{ sql = "INSERT OR IGNORE INTO t VALUES (unixepoch() / 1893456002)" }]"#;
    let expected = ["not checked on SQLite", "must start at a particular time"];
    assert_reports(&confirm(scenario), 1, &expected);
}
