//! What the user of `cargo test` sees. Each test runs `two_workers` in a process of its own, whose harness
//! captures the output as usual.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::{RUNS_ONCE, RUNS_TWICE, jobs, script};

const TEST: &str = "suites::two_workers";

/// Passes, unless the variable `WORKERS` or `RUNS` changes it.
#[test]
fn two_workers() {
    let variable = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let update = format!("UPDATE job SET runs = {}", variable("RUNS", "1"));
    let count = variable("WORKERS", "2").parse().unwrap();
    script(jobs(), "worker", &[&update])
        .count(count)
        .never(RUNS_ONCE, RUNS_TWICE)
        .options(["--max-states=100000"])
        .assert_holds();
}

/// Returns whether `two_workers` passes with these variables, and its output in the order of writing.
fn run(directory: &Path, variables: &[(&str, &str)]) -> (bool, String) {
    let output = Command::new("sh")
        .args(["-c", r#"exec "$@" 2>&1"#, "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", TEST])
        .env_remove("RUST_TEST_NOCAPTURE")
        .env("ROWLOCK_REGRESSIONS", directory.join("regressions"))
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.success(), text)
}

const BUG: (&str, &str) = ("RUNS", "runs + 1");

#[test]
fn a_variable_adds_options_to_a_check() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (_, brief) = run(directory, &[BUG]);
    let advice = format!("ROWLOCK_OPTIONS=-v cargo test -- --exact {TEST} ");
    assert!(brief.contains(&advice), "{brief}");

    let page = directory.join("my report.html");
    let options = format!("--steps --html '{}'", page.display());
    let (_, full) = run(directory, &[BUG, ("ROWLOCK_OPTIONS", &options)]);
    assert!(full.contains("expected holds, found violated"), "{full}");
    let mut lines = full.lines();
    let own = lines.find_map(|line| line.strip_prefix("HTML report: "));
    let failure = fs::read_to_string(own.unwrap()).unwrap();
    assert_eq!(fs::read_to_string(&page).unwrap(), failure);
    assert!(failure.contains("runs + 1"));

    // The report of a pass is not captured, and does not take the place of a failure.
    let (passes, text) = run(directory, &[("ROWLOCK_OPTIONS", &options)]);
    assert!(passes && text.contains("HTML report: "), "{text}");
    assert_eq!(fs::read_to_string(&page).unwrap(), failure);
}

#[test]
fn the_variable_overrides_the_test_and_is_named_in_errors() {
    let directory = tempfile::tempdir().unwrap();
    for (options, expected) in [
        ("--max-states 1", "expected holds, found incomplete"),
        ("--confrim", "ROWLOCK_OPTIONS: unexpected argument"),
        ("--html 'a.html", "ROWLOCK_OPTIONS: a quote is not closed"),
        ("--fail-on violated", "--fail-on is not allowed"),
        ("--max-time 5", "also has the options in ROWLOCK_OPTIONS"),
        ("postgres://me:hunter2@db/x", "ROWLOCK_OPTIONS: unexpected"),
    ] {
        let (passes, text) = run(directory.path(), &[("ROWLOCK_OPTIONS", options)]);
        assert!(!passes && text.contains(expected), "{text}");
        assert!(!text.contains("hunter2"), "{text}");
    }
}

#[test]
fn an_altered_search_is_reported_after_the_summary_of_a_pass() {
    let directory = tempfile::tempdir().unwrap();
    for (options, is_altered) in [("--seed 2", true), ("-v", false)] {
        let (passes, text) = run(directory.path(), &[("ROWLOCK_OPTIONS", options)]);
        let (_, end) = text.split_once("\ntest result: ").unwrap();
        let has_warning = end.contains("ROWLOCK_OPTIONS has changed the search");
        assert!(passes && has_warning == is_altered, "{text}");
    }
}

#[test]
fn a_regression_that_no_longer_applies_is_reported_after_the_summary() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let after_summary = |variables: &[(&str, &str)]| {
        let (_, text) = run(directory, variables);
        text.split_once("\ntest result: ").unwrap().1.to_owned()
    };
    after_summary(&[BUG]);
    let fixed = after_summary(&[]);
    assert!(!fixed.contains("no longer applies"), "{fixed}");

    let stale = after_summary(&[("WORKERS", "3")]);
    assert!(stale.starts_with("ok."), "{stale}");
    assert!(stale.contains("no longer applies"), "{stale}");
    let renewal = format!("cargo test -- --exact {TEST} ");
    assert!(stale.contains(&renewal), "{stale}");

    let renewed = after_summary(&[("WORKERS", "3"), BUG]);
    assert!(!renewed.contains("no longer applies"), "{renewed}");

    let stale = after_summary(&[]);
    let (_, deletion) = stale.split_once("to delete it: ").unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", deletion.lines().next().unwrap()]);
    assert!(shell.status().unwrap().success());
    let files = fs::read_dir(directory.join("regressions")).unwrap();
    assert_eq!(files.count(), 0);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test edits its input file")]
fn a_regression_of_a_later_version_is_an_error_and_stays_untouched() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    run(directory, &[BUG]);
    let mut files = fs::read_dir(directory.join("regressions")).unwrap();
    let file = files.next().unwrap().unwrap().path();
    let saved = fs::read_to_string(&file).unwrap();
    for version in ["rowlock schedule ", "with version: "] {
        let later = saved.replacen(version, &format!("{version}9"), 1);
        fs::write(&file, &later).unwrap();
        for variables in [&[][..], &[BUG]] {
            let (passes, text) = run(directory, variables);
            assert!(!passes, "{text}");
            assert!(text.contains("from a later version of Rowlock"), "{text}");
            assert_eq!(fs::read_to_string(&file).unwrap(), later);
        }
    }
}
