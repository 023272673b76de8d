//! Tests which steps of a worker count as progress, and which differences between runs are ignored.

use crate::programs::{assert_reports, directory, run, shell_command};

/// Checks one instance, which must not report a line of this form.
fn check(statements: &str, forbidden: &str) -> (i32, String) {
    let options = ["--count=1", "--never-reports", forbidden];
    run(directory().path(), &options, &shell_command(statements))
}

#[test]
fn the_age_of_a_row_is_not_progress() {
    for age in ["now() - due", "extract(epoch FROM now() - due)::int"] {
        let worker = format!(
            "UPDATE counter SET due = now() WHERE due IS NULL; SELECT {age} FROM counter; \
             sleep 30; again"
        );
        assert_reports(&check(&worker, "end"), 0, &["polling ends after 60 s idle"]);
    }
}

#[test]
fn a_duration_loses_the_ticks_of_the_clock() {
    let worker = "UPDATE counter SET due = now(); SELECT now(); SELECT now(); sleep 30; \
                  SELECT extract(epoch FROM now() - due) FROM counter; report age :last";
    assert_reports(&check(worker, "age *"), 1, &["(report age 30.000001)"]);
}

#[test]
fn a_stored_number_is_progress_beside_a_duration() {
    let round = "UPDATE counter SET n = n + 1 RETURNING n, extract(epoch FROM now()); sleep 30; ";
    let worker = round.repeat(6) + "report end";
    assert_reports(&check(&worker, "end"), 1, &["(report end)"]);
}

#[test]
fn another_order_of_known_statements_is_not_progress() {
    let a = "SELECT n FROM counter";
    let b = "SELECT count(*) FROM counter";
    let rounds = [[a, b], [a, b], [a, b], [b, a], [a, a], [b, b]];
    let rounds = rounds.map(|round| round.join("; ")).join("; sleep 30; ");
    // Only a program that is idle before this sleep is not followed through it.
    let checked = check(&(rounds + "; sleep 7200; report end"), "end");
    assert_reports(&checked, 0, &["polling ends after 60 s idle"]);
}

#[test]
fn a_job_that_only_repeats_a_statement_is_followed_to_its_end() {
    let job = "SELECT n FROM counter; sleep 20; ".repeat(8) + "report end";
    assert_reports(&check(&job, "end"), 1, &["(report end)"]);
    let options = ["--count=1", "--never-reports=end", "--idle-after=30s"];
    let shortened = run(directory().path(), &options, &shell_command(&job));
    assert_reports(&shortened, 0, &["it will report `end` within 2 min"]);
}

#[test]
fn the_end_of_a_job_that_is_too_far_away_is_named() {
    let job = "SELECT n FROM counter; sleep 60; ".repeat(15) + "report end";
    let expected = ["it will report `end` within 14 min", "`--idle-after`"];
    assert_reports(&check(&job, "end"), 0, &expected);
}

#[test]
fn a_measurement_keeps_its_first_value() {
    let checked = check("measure; measure", "end");
    let expected = [" holds ", "`UPDATE counter SET ...`"];
    assert_reports(&checked, 0, &expected);
}
