//! Tests of how the command chooses the simulated server version.

use std::path::Path;
use std::process::Output;

use rowlock_embedded::{DatabaseName, ServerVersion};

const DIRECTORY: &str = "scenarios/regressions/versions";
const RESTRICT: &str = "scenarios/regressions/versions/restrict-violation.toml";

/// Runs the command with `ROWLOCK_POSTGRES_VERSION` set to `variable`.
fn rowlock(arguments: &[&str], variable: &str) -> Output {
    crate::rowlock_command()
        .args(arguments)
        .env("ROWLOCK_POSTGRES_VERSION", variable)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .output()
        .expect("the command runs")
}

/// Returns the standard output of a command that must succeed.
fn stdout(arguments: &[&str], variable: &str) -> String {
    let output = rowlock(arguments, variable);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn every_version_has_its_expected_results() {
    let options = ServerVersion::ALL.map(|v| format!("--on=sim:{}", DatabaseName::Version(v)));
    let mut arguments = vec!["check", DIRECTORY, "--verbose"];
    arguments.extend(options.iter().map(String::as_str));
    let text = stdout(&arguments, "");
    for name in [
        "postgres:15/",
        "postgres:18/",
        "mysql:8.4/",
        "mariadb:10.11/",
        "mariadb:11.8/",
    ] {
        assert!(text.contains(name), "{text}");
    }
}

#[test]
fn the_option_overrides_the_variable_which_overrides_the_default() {
    let is_18 = |options: &[&str], variable| {
        let text = stdout(&[&["check", RESTRICT], options].concat(), variable);
        text.contains("violated: no restrict violation")
    };
    assert!(is_18(&[], ""));
    assert!(!is_18(&[], "17"));
    assert!(is_18(&["--on", "sim:postgres:18"], "17"));
}

#[test]
fn sql_that_only_mysql_8_accepts_is_checked_there_unless_a_version_is_named() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let path = scratch.path().join("hash.toml");
    let scenario = r#"
        title = "Two sessions store one hash"
        databases = ["mysql"]
        setup = "CREATE TABLE link (digest char(32))"
        never = [{ name = "one link", sql = "SELECT 1 FROM link LIMIT 1 OFFSET 1" }]
        process = [{ name = "p", count = 2, step = [{ sql = "INSERT INTO link VALUES (MD5('/'))" }] }]
        expect = { mysql = "violated: one link" }
    "#;
    std::fs::write(&path, scenario).expect("the file is written");
    let path = path.to_str().expect("a path in UTF-8");
    let text = stdout(&["check", path], "");
    assert!(text.contains("checked on MySQL 8.4, because"), "{text}");
    let output = rowlock(&["check", path, "--on", "sim:mysql:9.7"], "");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        errors.contains("the simulated server is MySQL 9.7"),
        "{errors}"
    );
}

#[test]
fn an_unknown_version_is_a_usage_error() {
    for (on, variable) in [("sim:postgres:14", ""), ("sim:postgres", "14")] {
        let output = rowlock(&["check", RESTRICT, "--on", on], variable);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        let message = "unknown PostgreSQL version `14`; expected one of: 15, 16, 17, 18";
        assert!(String::from_utf8_lossy(&output.stderr).contains(message));
    }
}

#[test]
fn a_schedule_is_replayed_on_the_version_that_it_records() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let directory = scratch.path().to_str().expect("a path in UTF-8");
    stdout(&["check", RESTRICT, "--write-schedules", directory], "");
    let text = stdout(&["replay", directory, "--on", "sim"], "15");
    assert!(text.contains("simulated PostgreSQL 18"), "{text}");
    let other = rowlock(&["replay", directory, "--on", "sim:postgres:15"], "");
    let warning = "replaying schedules for PostgreSQL 18 on simulated PostgreSQL 15";
    assert!(String::from_utf8_lossy(&other.stderr).contains(warning));
    assert!(!other.status.success(), "{other:?}");
}
