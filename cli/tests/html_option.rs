//! Tests which results `--html` puts into the report.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

const CLAIM: &str = "
title = 'two workers claim one job'
databases = ['sqlite']
setup = 'CREATE TABLE job (id INT PRIMARY KEY, runs INT); INSERT INTO job VALUES (1, 0)'
never = [{ name = 'a job runs once', sql = 'SELECT id FROM job WHERE runs > 1' }]

[[process]]
name = 'worker'
count = 2
step = [
  { name = 'find', sql = 'SELECT id FROM job WHERE runs = 0' },
  { sql = 'UPDATE job SET runs = runs + 1 WHERE id = :find.id' },
]
";

const PINNED: &str = "
title = 'a second writer waits'
description = 'The row lock lasts until the commit.'
databases = ['postgres']
setup = 'CREATE TABLE wallet (id int PRIMARY KEY, coins int); INSERT INTO wallet VALUES (1, 5)'

[[pinned]]
name = 'one row'
schedule = 'A1 A2 B1 A3'
outcome = { postgres = ['ok', '1 affected', 'waits (A)', 'ok; B:B1 1 affected'] }
step = [
  { process = 'A', sql = 'BEGIN' },
  { process = 'A', sql = 'UPDATE wallet SET coins = coins * 1000' },
  { process = 'B', sql = 'UPDATE wallet SET coins = coins + 77' },
  { process = 'A', sql = 'COMMIT' },
]
";

/// Present in a run that has no states.
const NO_STATES: &str = "was not recorded";

/// Marks an event whose outcome on the real server is the simulator's.
const AGREES: &str = "The real server agrees";

fn workspace(files: &[(&str, &str)]) -> TempDir {
    let directory = TempDir::new().unwrap();
    for (name, text) in files {
        fs::write(directory.path().join(name), text).unwrap();
    }
    directory
}

fn command(directory: &Path, arguments: &str) -> Command {
    let mut command = crate::rowlock_command();
    command.args(arguments.split(' ')).current_dir(directory);
    command
}

/// Runs the command with `--html`, checks its exit code and its last line, and returns the page.
#[track_caller]
fn page(directory: &TempDir, arguments: &str, code: i32) -> String {
    let arguments = format!("{arguments} --html out/report.html");
    let output = command(directory.path(), &arguments).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.ends_with("HTML report: out/report.html\n"), "{text}");
    fs::read_to_string(directory.path().join("out/report.html")).unwrap()
}

#[track_caller]
fn assert_contains(page: &str, parts: &[&str]) {
    for part in parts {
        assert!(page.contains(part), "`{part}` is missing");
    }
}

#[test]
fn a_confirmed_counterexample_and_its_replay_have_states_and_real_outcomes() {
    let directory = workspace(&[("claim.toml", CLAIM)]);
    let checked = page(
        &directory,
        "check claim.toml --confirm --write-schedules s",
        1,
    );
    let replayed = page(&directory, "replay s --on sqlite", 0);
    for page in [checked, replayed] {
        let parts = [
            "a job runs once",
            "runs &gt; 1",
            "job (id = 1)",
            ": confirmed",
            "<caption>job<",
        ];
        assert_contains(&page, &parts);
        assert_eq!(page.matches(AGREES).count(), 4);
    }
    assert!(!page(&directory, "replay s --on sim", 0).contains(AGREES));
}

#[test]
fn a_pinned_schedule_has_states() {
    let directory = workspace(&[("wait.toml", PINNED)]);
    for arguments in ["check wait.toml", "replay wait.toml --on sim"] {
        let page = page(&directory, arguments, 0);
        let parts = [
            "one row",
            "5077",
            "Wait-for graph",
            "lasts until the commit",
        ];
        assert_contains(&page, &parts);
        assert!(!page.contains(NO_STATES));
    }
}

#[test]
fn a_real_outcome_that_differs_is_shown_beside_the_simulated_one() {
    // Only the real library has this function.
    let scenario = "
title = 'versions'
databases = ['sqlite']

[[pinned]]
name = 'source'
schedule = 'A1'
outcome = { sqlite = ['1 row (1)'] }
step = [{ process = 'A', sql = 'SELECT length(sqlite_source_id()) > 0' }]
";
    let directory = workspace(&[("source.toml", scenario)]);
    let page = page(&directory, "replay source.toml --on sqlite", 0);
    assert_contains(&page, &["Real server: ", "1 row (1)"]);
    assert!(!page.contains(AGREES));
}

#[test]
fn errors_are_listed_without_passwords() {
    let broken = "title = 'postgres://me:hunter2@db/app' oops";
    let unknown_column = CLAIM.replace("runs + 1", "absent + 1");
    let files = [
        ("a.toml", broken),
        ("b.toml", &unknown_column),
        ("c.toml", CLAIM),
    ];
    let directory = workspace(&files);
    let all = page(&directory, "check .", 2);
    assert_contains(
        &all,
        &[
            "a.toml",
            "me:***@db",
            "absent",
            "2 could not be checked",
            "1 failed",
        ],
    );
    assert!(!all.contains("hunter2"));
    let missing = page(&directory, "replay missing.schedule --on sim", 2);
    assert_contains(&missing, &["missing.schedule", "1 could not be checked"]);
}

#[test]
fn json_output_is_unchanged() {
    let directory = workspace(&[("claim.toml", CLAIM), ("wait.toml", PINNED)]);
    let run = |arguments| command(directory.path(), arguments).output().unwrap();
    let plain = run("check . --format json --steps");
    let recorded = run("check . --format json --steps --html r.html");
    assert_eq!(recorded.stdout, plain.stdout);
    assert!(recorded.stderr.ends_with(b"HTML report: r.html\n"));
}

#[test]
fn a_path_that_cannot_be_written_fails_before_the_search() {
    let directory = workspace(&[("claim.toml", CLAIM)]);
    let mut check = command(
        directory.path(),
        "check claim.toml --html claim.toml/r.html",
    );
    let output = check.output().unwrap();
    assert_eq!((output.status.code(), &*output.stdout), (Some(4), &[][..]));
}

#[test]
fn a_scenario_is_not_overwritten() {
    let directory = workspace(&[("a.toml", CLAIM), ("b.toml", CLAIM)]);
    let mut check = command(directory.path(), "check --html a.toml b.toml");
    assert_eq!(check.output().unwrap().status.code(), Some(2));
    let text = fs::read_to_string(directory.path().join("a.toml")).unwrap();
    assert_eq!(text, CLAIM);
}

#[test]
fn an_interrupted_check_writes_the_results_that_it_has() {
    // The setup command of the second file presses Ctrl-C. With one job, the first file is done by then.
    let interrupts = "
title = 'interrupts'
databases = ['postgres']
setup_command = ['sh', '-c', 'kill -INT $PPID; exec tail -f /dev/null']
process = [{ name = 'idle', command = ['true'] }]
";
    let directory = workspace(&[
        ("a.toml", PINNED),
        ("b.toml", interrupts),
        ("c.toml", CLAIM),
    ]);
    let page = page(&directory, "check . --allow-programs --jobs 1", 3);
    assert_contains(&page, &["one row", "cases were not checked"]);
    assert!(!page.contains("a job runs once"));
}
