//! Tests the answers to typical mistakes on the command line and in keys.

use std::fs;
use std::path::Path;

use crate::programs::{assert_reports, directory, rowlock, run, shell_command};

const SCENARIO: &str = "title = 't'
databases = ['postgres']
setup_file = 'schema.sql'
process = [{ name = 'p', step = [{ sql = 'UPDATE counter SET n = n + 1' }] }]
";

/// Checks [`SCENARIO`] with more lines.
fn check(directory: &Path, lines: &str) -> (i32, String) {
    fs::write(directory.join("s.toml"), format!("{SCENARIO}{lines}")).unwrap();
    rowlock(directory, &["check", "s.toml"])
}

#[test]
fn an_empty_variable_is_like_an_unset_one() {
    let directory = directory();
    let (expected, _) = check(directory.path(), "");
    assert_ne!(expected, 2);
    let mut command = crate::rowlock_command();
    command.current_dir(directory.path());
    for name in ["MAX_TIME", "MAX_MEMORY", "MAX_STATES", "SEED", "FIXES"] {
        command.env(format!("ROWLOCK_{name}"), "");
    }
    let output = command.args(["check", "s.toml"]).output().unwrap();
    assert_eq!(output.status.code(), Some(expected), "{output:?}");
}

#[test]
fn an_error_in_the_value_of_an_option_is_placed_there() {
    let directory = directory();
    let command = shell_command("SELECT 1");
    for (option, value, place) in [
        ("--never", "SELECT n FROM counters", "--> --never:1:15"),
        ("--at-end", "SELECT\n m FROM counter", "--> --at-end:2:2"),
        (
            "--rows",
            "INSERT INTO nothing VALUES (1)",
            "--> --rows:1:13",
        ),
        ("--at-most-once", " ", "--> --at-most-once:1:1"),
        ("--request", "GET orders", "--> --request:1:1"),
    ] {
        let options = ["--never", "SELECT 1 WHERE false", option, value];
        assert_reports(&run(directory.path(), &options, &command), 2, &[place]);
    }
}

#[test]
fn a_program_that_fails_alone_is_an_error_and_one_that_fails_in_a_race_is_a_violation() {
    let directory = directory();
    let command = shell_command("UPDATE counter SET n = 1");
    let alone = "fails even without concurrency";
    let advice = "create them with `--setup FILE`";
    for options in [&[][..], &["--never", "SELECT 1 WHERE false"]] {
        let arguments = [&["run"], options, &["--", "sh", "-c", &command]].concat();
        assert_reports(&rowlock(directory.path(), &arguments), 2, &[alone, advice]);
    }
    let wrong = run(directory.path(), &[], &shell_command("SELECT * FROM job"));
    assert_reports(&wrong, 2, &[alone]);
    assert!(!wrong.1.contains(advice), "{}", wrong.1);

    let racy = "UPDATE counter SET n = n + 1; SELECT 1 / (2 - n) FROM counter; \
                UPDATE counter SET n = n - 1";
    let command = shell_command(racy);
    assert_reports(
        &run(directory.path(), &[], &command),
        1,
        &["violated: failed"],
    );
    let options = ["--may-fail", "--never", "SELECT FROM counter WHERE n > 2"];
    assert_reports(&run(directory.path(), &options, &command), 0, &["  holds"]);
    let file = format!(
        "title = 't'\ndatabases = ['postgres']\nsetup_file = 'schema.sql'\n\
         expect = {{ postgres = 'violated: failed' }}\n\
         process = [{{ name = 'p', count = 2, command = ['sh', '-c', '{command}'] }}]"
    );
    fs::write(directory.path().join("s.toml"), file).unwrap();
    let expected = rowlock(directory.path(), &["check", "s.toml", "--allow-programs"]);
    assert_reports(&expected, 0, &["violated: failed"]);
}

#[test]
fn a_benchmark_must_outlast_its_handler() {
    let directory = directory();
    let checked = rowlock(directory.path(), &["bench", "claims", "--handler=200ms"]);
    assert_reports(&checked, 2, &["--duration 150ms is too short"]);
}

#[test]
fn a_command_that_cannot_be_executed_is_a_usage_error() {
    let directory = directory();
    for command in ["run", "serve"] {
        for program in ["pyton", "./schema.sql"] {
            let ended = rowlock(directory.path(), &[command, "--", program]);
            assert_reports(&ended, 2, &[&format!("cannot run `{program}`")]);
        }
    }
}

#[test]
fn the_dashes_before_a_program_are_optional() {
    let directory = directory();
    // The options after the name of the program are its own.
    let program = ["sh", "-c", "echo got $0 $1; exit 7", "--count", "-h"];
    for (command, code) in [("run", 2), ("serve", 7)] {
        let arguments = [&[command, "--setup", "schema.sql"], &program[..]].concat();
        assert_reports(
            &rowlock(directory.path(), &arguments),
            code,
            &["got --count -h"],
        );
    }
}

#[test]
fn rows_follow_the_setup() {
    let directory = directory();
    let insert = "INSERT INTO counter VALUES (41)";
    let command = shell_command("UPDATE counter SET n = n + 1");
    let options = [
        "--rows",
        insert,
        "--never",
        "SELECT FROM counter WHERE n = 43",
    ];
    assert_reports(
        &run(directory.path(), &options, &command),
        1,
        &["violated: never"],
    );
    for (command, last) in [("run", "true"), ("serve", "true"), ("locks", "SELECT 1")] {
        let as_setup = rowlock(directory.path(), &[command, "--setup", insert, last]);
        assert_reports(&as_setup, 2, &["--> --setup:1:13"]);
        let alone = rowlock(directory.path(), &[command, "--rows", insert, last]);
        assert_reports(&alone, 2, &["--> --rows:1:13"]);
    }
}

#[test]
fn a_file_that_is_not_a_scenario_gets_one_line() {
    let directory = directory();
    let write = |name, bytes: &[u8]| fs::write(directory.path().join(name), bytes).unwrap();
    write("worker.py", b"import os\ndatabases = {'default'}\n");
    write("worker", b"\x7fELF\xff");
    for (file, advice) in [
        ("worker.py", "use `rowlock run`"),
        ("worker", "use `rowlock run`"),
        ("schema.sql", "`setup_file`"),
    ] {
        for command in ["check", "show"] {
            let ended = rowlock(directory.path(), &[command, file]);
            assert_reports(&ended, 2, &[advice]);
            assert_eq!(ended.1.lines().count(), 1, "{}", ended.1);
        }
    }
    write("scenario.txt", format!("{SCENARIO}oops").as_bytes());
    let misspelled = rowlock(directory.path(), &["check", "scenario.txt"]);
    assert_reports(&misspelled, 2, &["scenario.txt:5:"]);
}

#[test]
fn check_names_the_key_for_every_option_of_run() {
    let check = |option: &str| rowlock(Path::new("."), &["check", "job.toml", option, "1"]);
    assert_reports(&check("--faults"), 2, &["`bounds = { faults = ... }`"]);
    let of_run = crate::help::options("run");
    let of_check = crate::help::options("check");
    assert!(of_run.contains("--may-fail") && !of_check.contains("--may-fail"));
    for option in of_run.difference(&of_check) {
        assert_reports(&check(option), 2, &["belongs in the scenario file"]);
    }
    let unknown = check("--zzz");
    assert!(
        unknown.0 == 2 && !unknown.1.contains("-- --zzz"),
        "{}",
        unknown.1
    );
}

#[test]
fn locks_reads_a_file_or_standard_input() {
    let directory = directory();
    let migration = directory.path().join("next.sql");
    fs::write(&migration, "ALTER TABLE counter ADD note text;\n").unwrap();
    let locks = |sql| rowlock(directory.path(), &["locks", "--setup", "schema.sql", sql]);
    let from_file = locks("next.sql");
    assert_reports(&from_file, 0, &["AccessExclusiveLock"]);
    let mut piped = crate::rowlock_command();
    piped
        .current_dir(&directory)
        .args(["locks", "--setup", "schema.sql", "-"]);
    let piped = piped
        .stdin(fs::File::open(&migration).unwrap())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8(piped.stdout).unwrap(), from_file.1);
    assert_reports(&locks("absent.sql"), 2, &["absent.sql: No such file"]);
    fs::write(&migration, "-- Wrong.\nDELETE FROM nothing;\n").unwrap();
    assert_reports(&locks("next.sql"), 2, &["--> next.sql:2:13"]);
}

#[test]
fn migrations_that_are_programs_need_a_dump_or_a_setup_command() {
    let directory = directory();
    let versions = directory.path().join("alembic/versions");
    fs::create_dir_all(&versions).unwrap();
    fs::write(versions.join("1975ea83b712_create.py"), "").unwrap();
    for path in ["alembic", "alembic/versions"] {
        let ended = rowlock(directory.path(), &["locks", "--setup", path, "SELECT 1"]);
        assert_reports(&ended, 2, &["a dump", "--setup-command"]);
    }
}

#[test]
fn a_guessed_key_gets_the_one_that_is_meant() {
    let directory = directory();
    for (lines, advice) in [
        ("[[invariant]]", "did you mean `never`?"),
        ("[[invariants]]", "did you mean `never`?"),
        ("[[varient]]", "did you mean `variant`?"),
        ("rows = 'x'", "did you mean `setup`?"),
        ("crashes = 1", "`bounds = { crashes = ... }`"),
        ("bounds = { loses = 1 }", "did you mean `drops`?"),
    ] {
        assert_reports(&check(directory.path(), lines), 2, &[advice]);
    }
}

#[test]
fn a_former_key_is_an_error_that_names_the_current_one() {
    let directory = directory();
    let directory = directory.path();
    let property = "[{ name = 'n', sql = 'SELECT FROM counter WHERE n > 1' }]";
    let current =
        format!("allow_no_contention = true\nbounds = {{ drops = 1 }}\nnever = {property}");
    assert_reports(&check(directory, &current), 0, &["1 lost connection"]);
    for (line, advice) in [
        (format!("always = {property}"), "now called `never`"),
        (
            "contention = 'none'".to_owned(),
            "now called `allow_no_contention`; set it to `true`",
        ),
    ] {
        assert_reports(&check(directory, &line), 2, &[advice]);
        let variant = format!("variant = [{{ name = 'v', {line} }}]");
        assert_reports(&check(directory, &variant), 2, &[advice]);
    }
}

#[test]
fn a_variant_can_require_contention_again() {
    let lines =
        "allow_no_contention = true\nvariant = [{ name = 'v', allow_no_contention = false }]";
    let checked = check(directory().path(), lines);
    assert_reports(&checked, 3, &["no two processes conflicted"]);
}
