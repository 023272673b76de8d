//! Runs the command against live servers and checks that they reproduce the simulator's
//! counterexamples.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::{Arc, OnceLock};

use libtest_mimic::{Failed, Trial};
use rowlock::internals::real::server::{Installed, PostgresServer};
use rowlock::{DatabaseName, Dialect, MariaDbVersion, PostgresVersion, ServerVersion};
use rowlock_testing::is_full_run;
use tempfile::TempDir;

type TestResult = Result<(), Failed>;

/// A named test.
type Test = (&'static str, fn() -> TestResult);

const TESTS: [Test; 4] = [
    ("pauses_for_foreign_keys", pauses_for_foreign_keys),
    (
        "rejects_non_disposable_database",
        rejects_non_disposable_database,
    ),
    ("starts_servers", starts_servers),
    ("confirms_both_lock_orders", confirms_both_lock_orders),
];

/// The databases on which every counterexample is replayed, with their names in commands and file
/// names.
const DATABASES: [(Dialect, &str); 4] = [
    (Dialect::Postgres, "postgres"),
    (Dialect::MySql, "mysql"),
    (Dialect::MariaDb, "mariadb"),
    (Dialect::Sqlite, "sqlite"),
];

/// Except in a full run, the search of each case of the corpus stops after this many states.
const SAMPLE_STATES: &str = "1000";

/// Except in a full run, one in this many counterexamples is replayed.
const SAMPLE_STRIDE: usize = 5;

/// The default versions. All other tests use PostgreSQL 15 and MariaDB 10.11.
const NEWEST: [ServerVersion; 2] = [
    ServerVersion::Postgres(PostgresVersion::V18),
    ServerVersion::MariaDb(MariaDbVersion::V11_8),
];

/// Returns all tests of the command.
pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let is_ignored = |dialect| {
        !crate::is_live_required() && !installed.iter().any(|server| server.dialect == dialect)
    };
    // The first replay test fills this directory, and it is removed after the last one.
    let schedules = Arc::new(OnceLock::new());
    let mut trials = Vec::new();
    for (dialect, name) in DATABASES {
        let schedules = Arc::clone(&schedules);
        let replay = Trial::test(
            format!("commands::{name}::replay_confirms_violations"),
            move || replay_confirms_violations(name, schedules.get_or_init(write_schedules).path()),
        );
        let mirror = Trial::test(format!("commands::{name}::mirror_agrees"), move || {
            mirror_agrees(name)
        });
        trials.extend([replay, mirror].map(|trial| trial.with_ignored_flag(is_ignored(dialect))));
    }
    for (name, test) in TESTS {
        let trial = Trial::test(format!("commands::postgres::{name}"), test);
        trials.push(trial.with_ignored_flag(is_ignored(Dialect::Postgres)));
    }
    for version in NEWEST {
        let name = DatabaseName::Version(version).to_string();
        let is_installed = installed
            .iter()
            .any(|server| server.server_version() == Some(version));
        let trial = Trial::test(
            format!("commands::{name}::confirms_version_differences"),
            move || confirms_version_differences(version),
        );
        trials.push(trial.with_ignored_flag(!is_installed && !crate::is_live_required()));
    }
    trials
}

fn root() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest
        .parent()
        .expect("the crate is inside the workspace")
        .to_owned()
}

pub(crate) fn rowlock(arguments: &[impl AsRef<OsStr>]) -> Output {
    crate::rowlock_command()
        .args(arguments)
        .env("ROWLOCK_POSTGRES_VERSION", "15")
        .env("ROWLOCK_MARIADB_VERSION", "10.11")
        .current_dir(root())
        .output()
        .expect("the command runs")
}

/// Fails with the full output of the command unless it exited with `code`.
pub(crate) fn expect_exit(output: &Output, code: i32) -> TestResult {
    if output.status.code() == Some(code) {
        return Ok(());
    }
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Err(format!(
        "{}, expected {code}\n{}\n{}",
        output.status,
        text(&output.stdout),
        text(&output.stderr)
    )
    .into())
}

/// Checks the exit code of a command with `--format json`, and parses the lines after the header.
pub(crate) fn json_results(
    output: &Output,
    code: i32,
) -> Result<Vec<serde_json::Value>, libtest_mimic::Failed> {
    expect_exit(output, code)?;
    let lines = std::str::from_utf8(&output.stdout)?.lines().skip(1);
    Ok(lines.map(serde_json::from_str).collect::<Result<_, _>>()?)
}

/// Free rounds are no substitute: they would hardly ever give the results of these schedules.
fn pauses_for_foreign_keys() -> TestResult {
    let file = "cli/tests/live/foreign-keys.toml";
    let output = rowlock(&["replay", file, "--on", "postgres", "--rounds", "1"]);
    expect_exit(&output, 0)?;
    let text = String::from_utf8_lossy(&output.stdout);
    if text.contains("3 schedules, 3 confirmed") && !text.contains("reproduced") {
        Ok(())
    } else {
        Err(text.into())
    }
}

fn rejects_non_disposable_database() -> TestResult {
    let server = PostgresServer::start()?;
    let socket = server.directory().display().to_string();
    let url = format!("postgres://postgres:s3cret@localhost/postgres?host={socket}");
    let output = rowlock(&["replay", "cli/tests/cmd/check.in/race.toml", "--on", &url]);
    expect_exit(&output, 4)?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if !stderr.contains("disposable") || stderr.contains("s3cret") {
        return Err(stderr.into());
    }
    Ok(())
}

/// The violations that `check` finds in the corpus are reproduced on the server, step by step.
fn replay_confirms_violations(database: &str, schedules: &Path) -> TestResult {
    let suffix = format!("-{database}-");
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(schedules)? {
        let path = entry?.path().display().to_string();
        let file = path.rsplit('/').next().unwrap_or(&path);
        // InnoDB has no gate inside a locking read, which the other preempted schedules need.
        let stops = std::fs::read_to_string(&path)?.contains("\ngranularity: row\n");
        // Some plans cannot be forced, and there is no gate before a function call.
        let is_unforcible = |line: &str| {
            (line.starts_with("plan ") && !line.contains(", forced:"))
                || line.contains("pauses before 'calling ")
        };
        if names_newest_version(&path)?
            || std::fs::read_to_string(&path)?.lines().any(is_unforcible)
        {
            continue;
        }
        if file.contains(&suffix) && (!stops || database == "postgres" || file.contains("-innodb-"))
        {
            paths.push(path);
        }
    }
    if paths.len() < 17 {
        return Err(format!("{} schedules", paths.len()).into());
    }
    paths.sort();
    let stride = if is_full_run() { 1 } else { SAMPLE_STRIDE };
    let mut replay = vec!["replay", "--on", database];
    replay.extend(paths.iter().step_by(stride).map(String::as_str));
    expect_exit(&rowlock(&replay), 0)
}

/// Returns a directory with the schedules of the violations that `check` finds.
fn write_schedules() -> TempDir {
    let directory = TempDir::new().expect("a temporary directory can be created");
    let target = directory.path().display().to_string();
    let check = ["check", "scenarios", "--write-schedules", &target];
    let checked = if is_full_run() {
        expect_exit(&rowlock(&check), 0)
    } else {
        check_small_cases(&check)
    };
    checked.unwrap_or_else(|error| panic!("{error:?}"));
    directory
}

/// Runs `check` with a limit on states. Every case must have its expected verdict, except for the
/// few that reach the limit.
fn check_small_cases(check: &[&str]) -> TestResult {
    let options = ["--max-states", SAMPLE_STATES, "--format", "json"];
    let mut cases = json_results(&rowlock(&[check, &options].concat()), 3)?;
    cases.retain(|line| line["type"] == "case");
    let unmet: Vec<_> = cases.iter().filter(|case| case["met"] != true).collect();
    for case in &unmet {
        assert_eq!(case["verdict"], "incomplete", "{case}");
    }
    assert!(unmet.len() < cases.len() / 20, "{} incomplete", unmet.len());
    Ok(())
}

fn names_newest_version(schedule: &str) -> std::io::Result<bool> {
    let text = std::fs::read_to_string(schedule)?;
    let header = |version| format!("\ndatabase: {}\n", DatabaseName::Version(version));
    Ok(NEWEST
        .iter()
        .any(|version| text.contains(&header(*version))))
}

/// The server has the pinned outcomes of its version, and is chosen for the schedules that record
/// that version.
fn confirms_version_differences(version: ServerVersion) -> TestResult {
    let files = "scenarios/regressions/versions";
    let name = DatabaseName::Version(version).to_string();
    expect_exit(&rowlock(&["replay", files, "--on", &name]), 0)?;
    let directory = TempDir::new()?;
    let schedules = directory.path().display().to_string();
    let simulator = format!("sim:{name}");
    let check = [
        "check",
        files,
        "--on",
        &simulator,
        "--write-schedules",
        &schedules,
    ];
    expect_exit(&rowlock(&check), 0)?;
    expect_exit(
        &rowlock(&["replay", &schedules, "--on", version.dialect().name()]),
        0,
    )
}

fn mirror_agrees(database: &str) -> TestResult {
    let database = match database {
        "postgres" => "postgres:15",
        "mariadb" => "mariadb:10.11",
        other => other,
    };
    expect_exit(&rowlock(&["mirror", "scenarios", "--on", database]), 0)
}

fn starts_servers() -> TestResult {
    expect_exit(&rowlock(&["servers", "--start"]), 0)
}

fn confirms_both_lock_orders() -> TestResult {
    let file = "cli/tests/live/lock_order.toml";
    let output = rowlock(&["check", file, "--confirm", "--format", "json"]);
    expect_exit(&output, 0)?;
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text
        .lines()
        .flat_map(serde_json::from_str::<serde_json::Value>);
    let confirmations = lines.filter(|line| line["type"] == "confirmation");
    let verdicts: Vec<_> = confirmations.map(|line| line["verdict"].clone()).collect();
    assert_eq!(verdicts, ["confirmed"; 3], "{text}");
    Ok(())
}
