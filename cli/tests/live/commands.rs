//! Runs the command against live servers and checks that they reproduce the simulator's
//! counterexamples.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Output;

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::{
    DatabaseName, DefaultVersions, Dialect, MariaDbVersion, MySqlVersion, PostgresVersion,
    ServerVersion,
};
use rowlock_pipeline::input::expand_paths;
use rowlock_pipeline::run::{ScheduleFile, Source};
use rowlock_real::server::{Installed, PostgresServer};
use rowlock_testing::needs::{needs, needs_supervisor, needs_version};
use rowlock_testing::{deep, is_full_run, long};
use tempfile::TempDir;

type TestResult = Result<(), Failed>;

const POSTGRES_15: ServerVersion = ServerVersion::Postgres(PostgresVersion::V15);
const POSTGRES_18: ServerVersion = ServerVersion::Postgres(PostgresVersion::V18);
const MYSQL_9_7: ServerVersion = ServerVersion::MySql(MySqlVersion::V9_7);
const MARIADB_10_11: ServerVersion = ServerVersion::MariaDb(MariaDbVersion::V10_11);
const MARIADB_11_8: ServerVersion = ServerVersion::MariaDb(MariaDbVersion::V11_8);

/// Except in a full run, the search for a counterexample to replay stops after this many states.
const SAMPLE_STATES: &str = "3000";

/// Except in a full run, the counterexamples of one in this many files are replayed.
const SAMPLE_STRIDE: usize = 5;

/// Returns all tests of the command.
pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let on_version = |version: ServerVersion, name: &str, test: fn(ServerVersion) -> TestResult| {
        let name = format!("commands::{}::{name}", DatabaseName::Version(version));
        let trial = Trial::test(name, move || test(version));
        needs_version(trial, version, installed)
    };
    let replay = |version| {
        on_version(
            version,
            "replay_confirms_violations",
            replay_confirms_violations,
        )
    };
    let mirror = |version| deep(on_version(version, "mirror_agrees", mirror_agrees));
    let differences = |version| {
        on_version(
            version,
            "confirms_version_differences",
            confirms_version_differences,
        )
    };
    let on_postgres = |name: &str, test: fn() -> TestResult| {
        let trial = Trial::test(format!("commands::postgres::{name}"), test);
        needs(trial, Dialect::Postgres, installed)
    };
    vec![
        replay(POSTGRES_18),
        replay(POSTGRES_15),
        replay(MYSQL_9_7),
        replay(MARIADB_10_11),
        replay(ServerVersion::Sqlite),
        mirror(POSTGRES_15),
        mirror(MYSQL_9_7),
        mirror(MARIADB_10_11),
        mirror(ServerVersion::Sqlite),
        long(differences(POSTGRES_18)),
        long(differences(MARIADB_11_8)),
        on_postgres("pauses_for_foreign_keys", pauses_for_foreign_keys),
        on_postgres(
            "rejects_non_disposable_database",
            rejects_non_disposable_database,
        ),
        on_version(
            POSTGRES_18,
            "benchmarks_the_default_version",
            benchmarks_the_default_version,
        ),
        long(on_postgres("starts_servers", starts_servers)),
        on_postgres("confirms_both_lock_orders", confirms_both_lock_orders),
        needs_supervisor(on_postgres("skips_a_wait_of_a_day", skips_a_wait_of_a_day)),
    ]
}

fn root() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest
        .parent()
        .expect("the crate is inside the workspace")
        .to_owned()
}

/// Runs the command in the root of the repository.
pub(crate) fn rowlock(arguments: &[impl AsRef<OsStr>]) -> Output {
    rowlock_with(DefaultVersions::default(), arguments)
}

/// Like [`rowlock`], with other versions for the cases that name none.
pub(crate) fn rowlock_with(defaults: DefaultVersions, arguments: &[impl AsRef<OsStr>]) -> Output {
    let postgres = ServerVersion::Postgres(defaults.postgres);
    let mysql = ServerVersion::MySql(defaults.mysql);
    let mariadb = ServerVersion::MariaDb(defaults.mariadb);
    crate::rowlock_command()
        .args(arguments)
        .env("ROWLOCK_POSTGRES_VERSION", postgres.number())
        .env("ROWLOCK_MYSQL_VERSION", mysql.number())
        .env("ROWLOCK_MARIADB_VERSION", mariadb.number())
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
    let output = rowlock(&["replay", file, "--on", "postgres"]);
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
    let replay = rowlock(&["replay", "cli/tests/cmd/check.in/race.toml", "--on", &url]);
    let benchmark = crate::rowlock_command()
        .args(["bench", "claims"])
        .env("ROWLOCK_POSTGRES_URL", &url)
        .output()?;
    for output in [replay, benchmark] {
        expect_exit(&output, 4)?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        if !stderr.contains("disposable") || stderr.contains("s3cret") {
            return Err(stderr.into());
        }
    }
    Ok(())
}

/// The benchmark starts the server that a confirmation would, even if `PATH` has another version.
fn benchmarks_the_default_version(version: ServerVersion) -> TestResult {
    let words = "bench claims --workers 1 --batch 1 --queue-size 1 --duration 1ms --repeat 1";
    let arguments = Vec::from_iter(words.split(' '));
    let output = rowlock_with(DefaultVersions::default().with(version), &arguments);
    expect_exit(&output, 0)?;
    let stdout = String::from_utf8(output.stdout)?;
    assert!(stdout.starts_with(&format!("{version}.")), "{stdout}");
    let has_warned = String::from_utf8(output.stderr)?.contains("built without optimization");
    assert_eq!(has_warned, !rowlock_real::is_optimized());
    Ok(())
}

/// The violations that `check` finds in the corpus are reproduced on the server, step by step.
fn replay_confirms_violations(version: ServerVersion) -> TestResult {
    let stride = if is_full_run() { 1 } else { SAMPLE_STRIDE };
    let schedules = write_counterexamples(version, stride)?;
    let dialect = version.dialect();
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(&schedules)? {
        let path = entry?.path().display().to_string();
        let file = path.rsplit('/').next().unwrap_or(&path);
        let text = std::fs::read_to_string(&path)?;
        let recorded = ScheduleFile::parse(Source::new(&*path, &*text))?.version;
        // InnoDB has no gate inside a locking read, which the other preempted schedules need.
        let stops = text.contains("\ngranularity: row\n");
        // Some plans cannot be forced, and there is no gate before a function call.
        let is_unforcible = |line: &str| {
            (line.starts_with("plan ") && !line.contains(", forced:"))
                || line.contains("pauses before 'calling ")
        };
        if recorded.is_some_and(|other| other != version) || text.lines().any(is_unforcible) {
            continue;
        }
        if !stops || dialect == Dialect::Postgres || file.contains("-innodb-") {
            paths.push(path);
        }
    }
    if paths.len() < 17_usize.div_ceil(stride) {
        return Err(format!("{} schedules", paths.len()).into());
    }
    paths.sort();
    let mut replay = vec!["replay", "--on", dialect.name()];
    replay.extend(paths.iter().map(String::as_str));
    let defaults = DefaultVersions::default().with(version);
    expect_exit(&rowlock_with(defaults, &replay), 0)
}

/// Returns a directory with the schedules of the violations in every `stride`th file of the corpus.
/// They are those of one product, with `version` for the cases that name none.
///
/// The verdicts are the subject of `pipeline/tests/catalog.rs`, and are ignored here.
fn write_counterexamples(version: ServerVersion, stride: usize) -> Result<TempDir, Failed> {
    let directory = TempDir::new()?;
    let target = directory.path().display().to_string();
    let simulator = format!("sim:{}", version.dialect().name());
    let mut check = vec!["check", "--on", &simulator, "--write-schedules", &target];
    if !is_full_run() {
        check.extend(["--max-states", SAMPLE_STATES]);
    }
    let files = expand_paths(&[root().join("scenarios")], &["toml"])?;
    let files = files.iter().step_by(stride);
    check.extend(files.filter_map(|file| file.to_str()));
    let output = rowlock_with(DefaultVersions::default().with(version), &check);
    // These are the exit codes for an unexpected violation, and for a search that has reached its limit.
    if !matches!(output.status.code(), Some(1 | 3)) {
        expect_exit(&output, 0)?;
    }
    Ok(directory)
}

/// The server has the pinned outcomes of its version, and is chosen for the schedules that record
/// that version.
fn confirms_version_differences(version: ServerVersion) -> TestResult {
    // With these defaults, only the record in a schedule can select the newest server.
    let rowlock = |arguments: &[&str]| rowlock_with(DefaultVersions::RECORDED, arguments);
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

fn mirror_agrees(version: ServerVersion) -> TestResult {
    let database = match version {
        ServerVersion::Sqlite => DatabaseName::Product(version.dialect()),
        _ => DatabaseName::Version(version),
    };
    let mirror = ["mirror", "scenarios", "--on", &database.to_string()];
    expect_exit(&rowlock_with(DefaultVersions::RECORDED, &mirror), 0)
}

fn starts_servers() -> TestResult {
    expect_exit(&rowlock(&["servers", "--start"]), 0)
}

/// A confirmation and a replay both set the clock instead of waiting for a day.
fn skips_a_wait_of_a_day() -> TestResult {
    let directory = TempDir::new()?;
    let out = directory.path().display().to_string();
    let file = "cli/tests/live/long_lease.toml";
    let args = [
        "check",
        file,
        "--confirm",
        "--write-schedules",
        &out,
        "--format=json",
    ];
    let lines = json_results(&rowlock(&args), 0)?;
    assert_eq!(lines[1]["verdict"], "confirmed", "{lines:?}");

    let schedule = format!("{out}/long-lease-postgres-read-committed.schedule");
    let args = ["replay", &schedule, "--on=postgres"];
    let output = rowlock(&args);
    expect_exit(&output, 0)?;
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("1 schedule, 1 confirmed"), "{text}");
    Ok(())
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
