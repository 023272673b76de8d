//! Tests the command's output and exit codes.
//!
//! `TRYCMD=overwrite cargo test -p rowlock-cli --test cli` rewrites the expected output. Review the
//! diff afterward, and restore the `[..]` wildcards in the lines that changed.

use std::path::Path;
use std::process::Output;

#[test]
fn commands() {
    trycmd::TestCases::new()
        .env("NO_COLOR", "1")
        .env("ROWLOCK_REAL_SERVER", "never")
        .env("ROWLOCK_FIXES", "never")
        .env("ROWLOCK_TEST_NO_PROGRESS_LINES", "1")
        .case("tests/cmd/*.md");
}

fn rowlock(arguments: &[&str]) -> Output {
    crate::rowlock_command()
        .args(arguments)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cmd/check.in"))
        .output()
        .expect("the command runs")
}

#[test]
fn output_is_deterministic() {
    let explore = || rowlock(&["check", ".", "--format", "json", "--steps"]);
    let first = explore();
    assert!(first.stdout.len() > 1_000, "{first:?}");
    assert_eq!(first.stdout, explore().stdout);
    let random = |seed| {
        let arguments = [
            "check",
            "race.toml",
            "--random",
            "200",
            "--format",
            "json",
            "--seed",
        ];
        rowlock(&[&arguments[..], &[seed]].concat()).stdout
    };
    assert_eq!(random("7"), random("7"));
}

#[test]
fn a_written_schedule_can_be_replayed_and_shown() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let directory = scratch.path().to_str().expect("a path in UTF-8");
    let checked = rowlock(&["check", "race.toml", "--write-schedules", directory]);
    assert!(checked.status.success(), "{checked:?}");
    let file = format!("{directory}/race-postgres-read-committed.schedule");
    let replayed = rowlock(&["replay", &file, "--on", "sim"]);
    assert!(replayed.status.success(), "{replayed:?}");
    let output = rowlock(&["show", &file]);
    let timeline = String::from_utf8(output.stdout).expect("text");
    assert!(
        timeline.contains("worker-1") && timeline.contains("worker-2"),
        "{timeline}"
    );
}

#[test]
fn isolation_spec_counterexample_can_be_replayed() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let directory = scratch.path().to_str().expect("a path in UTF-8");
    let spec = "../spec.in/deadlock.spec";
    let checked = rowlock(&["check", spec, "--write-schedules", directory]);
    assert_eq!(checked.status.code(), Some(1), "{checked:?}");
    let file = format!("{directory}/deadlock-postgres-read-committed.schedule");
    let replayed = rowlock(&["replay", &file, "--on", "sim"]);
    assert!(replayed.status.success(), "{replayed:?}");
}

/// Returns the exit code of a command whose standard output is a closed pipe.
fn exit_code_with_closed_stdout(command: &str) -> Option<i32> {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    crate::rowlock_command()
        .args([command, "."])
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cmd/check.in"))
        .stdout(writer)
        .status()
        .expect("the command runs")
        .code()
}

#[test]
fn closed_stdout_is_neither_an_error_nor_a_pass() {
    assert_eq!(exit_code_with_closed_stdout("list"), Some(0));
    assert_eq!(
        exit_code_with_closed_stdout("check"),
        Some(3),
        "not everything was checked"
    );
}
