//! Tests of events that a program reports without a line break.

use crate::programs::{assert_reports, directory, run, shell_command};

/// Checks a program that runs `writes` after a query, with the options that state its `properties`.
#[track_caller]
fn assert_check(writes: &str, properties: &[&str], code: i32, expected: &str) {
    let command = format!("({}) && {writes}", shell_command("SELECT 1"));
    let options = [&["--count=1"], properties].concat();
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
        "echo job a startedjob a lost >&3",
        "echo startedjob 3 lost >&3",
        "echo started job 3 lost >&3",
    ] {
        assert_check(
            writes,
            &["--never-reports=job * lost"],
            3,
            "end each event with a line break",
        );
    }
}

#[test]
fn a_line_of_one_write_is_doubted_only_if_the_result_depends_on_it() {
    let both = "echo took 1 >&3 && echo took 12ms in all >&3";
    assert_check(both, &["--at-least-once=took *"], 0, "  holds");
    assert_check(both, &["--at-most-once=took *"], 3, "reword it");
    let joined = "echo startedjob 3 done >&3";
    assert_check(joined, &["--at-least-once=job * done"], 3, "reword it");
    let described = ["--never-reports=acked *", "--at-most-once=nacked *"];
    assert_check("echo nacked 2 >&3", &described, 0, "  holds");
}

#[test]
fn a_line_that_matches_a_pattern_is_one_event_unless_it_is_a_series_of_matches() {
    let line = "echo sent 3done >&3";
    assert_check(line, &["--at-most-once=sent *"], 0, "  holds");
    let both = ["--at-most-once=sent *", "--at-least-once=done"];
    let line = "echo done >&3 && echo sent 3 >&3 && echo sent 3done >&3";
    assert_check(line, &both, 3, "several events");
    let wider = ["--never-reports=job * lost", "--at-most-once=no job * lost"];
    assert_check("echo no job was lost >&3", &wider, 0, "  holds");
}

#[test]
fn a_program_that_omits_a_line_break_can_join_events_in_a_line_that_matches() {
    let query = shell_command("SELECT 2");
    let line = "printf 'sent 3' >&3 && echo done >&3";
    let property = ["--at-most-once=sent *"];
    let with_break = format!("echo started >&3 && ({query}) && {line}");
    assert_check(&with_break, &property, 0, "  holds");
    let without_break = format!("printf 'started ' >&3 && ({query}) && {line}");
    let advice = "end each event with a line break";
    assert_check(&without_break, &property, 3, advice);
}
