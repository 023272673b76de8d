//! Tests of events that a program reports without a line break.

use crate::programs::{assert_reports, directory, run, shell_command};

/// Checks that a program which runs `writes` after a query never reports `forbidden`.
#[track_caller]
fn assert_check(writes: &str, forbidden: &str, code: i32, expected: &str) {
    let command = format!("({}) && {writes}", shell_command("SELECT 1"));
    let options = ["--count=1", "--never-reports", forbidden];
    assert_reports(
        &run(directory().path(), &options, &command),
        code,
        &[expected],
    );
}

#[test]
fn a_forbidden_event_that_is_joined_to_another_does_not_pass() {
    for writes in [
        "printf started >$ROWLOCK_EVENT_FILE && echo job 3 lost >$ROWLOCK_EVENT_FILE",
        "echo 'job 3 lostdone' | tr -d '\\n' >&3",
    ] {
        assert_check(writes, "job * lost", 3, "end each event with a line break");
    }
}

#[test]
fn a_line_of_one_write_is_one_event() {
    assert_check("echo took 12ms in all >&3", "took *", 0, "  holds");
    assert_check("echo worker 1 nacked 2 >&3", "acked *", 0, "  holds");
}
