//! Tests `ROWLOCK_DEBUG`, which serves one process of a counterexample to a debugger.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use crate::programs::{assert_reports, directory, shell_command};

/// A lost update. Each run of it generates another UUID and another time.
const WORKER: &str = "UPDATE counter SET owner = :uuid, due = :now RETURNING owner; \
    SELECT n FROM counter WHERE ':last' IS NOT NULL; UPDATE counter SET n = :last + 1 RETURNING n; \
    idle; report wrote :last";

/// Checks the worker with `ROWLOCK_DEBUG` set to `label`, and runs the command line that is printed,
/// without the debugger and after `edit`. Returns the exit code of the check, with its standard error and
/// that of the program.
fn debug(label: &str, edit: impl Fn(&str) -> String) -> (i32, String) {
    let directory = directory();
    let mut check = crate::rowlock_command()
        .args([
            "run",
            "--setup=schema.sql",
            "--faults=none",
            "--at-most-once=wrote *",
        ])
        .args(["--", "sh", "-c", &shell_command(WORKER)])
        .current_dir(directory.path())
        .env("ROWLOCK_DEBUG", label)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut text = String::new();
    for line in BufReader::new(check.stderr.take().unwrap()).lines() {
        let line = line.unwrap();
        if line.trim_start().starts_with("cd ") {
            let command = edit(&line.replace("gdb --args ", ""));
            let program = Command::new("sh").args(["-c", &command]).output().unwrap();
            text += &String::from_utf8_lossy(&program.stderr);
        } else {
            text += &(line + "\n");
        }
    }
    (check.wait().unwrap().code().unwrap(), text)
}

#[test]
fn a_process_of_a_counterexample_gets_its_replies_until_it_departs() {
    let served = debug("sh-2", str::to_owned);
    let expected = [
        "wrote 1",
        "sh-2 was told that it is idle",
        "sh-2 has got all its replies",
    ];
    assert_reports(&served, 1, &expected);
    let edited = debug("sh-2", |line| {
        line.replace("SELECT n FROM", "SELECT 7 FROM")
    });
    let expected = [
        "sh-2 departed",
        "sent:     SELECT 7 FROM",
        "recorded: SELECT n FROM",
    ];
    assert_reports(&edited, 1, &expected);
    let unknown = debug("worker", str::to_owned);
    assert_reports(
        &unknown,
        2,
        &["ROWLOCK_DEBUG=worker", "its clients are sh-1, sh-2"],
    );
}
