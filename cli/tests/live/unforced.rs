//! Tests what `replay` and `mirror` report for schedules whose order a server cannot be made to
//! follow.

use std::path::Path;

use libtest_mimic::{Failed, Trial};
use rowlock::Dialect;
use rowlock::internals::real::server::Installed;
use serde_json::Value;
use tempfile::TempDir;

use crate::commands::{expect_exit, rowlock};

/// The name of the schedule file that `check` writes for a scenario, after the scenario's name.
const SUFFIX: &str = "-mariadb-repeatable-read.schedule";

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let is_installed = installed.iter().any(|s| s.dialect == Dialect::MariaDb);
    let trials = ["replay", "mirror"].map(|command| {
        let name = format!("unforced::mariadb::{command}");
        let trial = Trial::test(name, move || reports_unforced_orders(command));
        trial.with_ignored_flag(!is_installed && !crate::is_live_required())
    });
    trials.into()
}

fn reports_unforced_orders(command: &str) -> Result<(), Failed> {
    let directory = TempDir::new()?;
    let out = directory.path().display().to_string();
    let scenarios = "cli/tests/live/unforced";
    expect_exit(
        &rowlock(&["check", scenarios, "--write-schedules", &out]),
        0,
    )?;
    let read =
        |name: &str| std::fs::read_to_string(directory.path().join(name.to_owned() + SUFFIX));
    let (late, preempted) = (read("late-waiter")?, read("preempted")?);
    let write = |name: &str, text: String| std::fs::write(directory.path().join(name), text);
    let recorded = preempted.replace("\nscenario: ", "\n# ");
    write("recorded.schedule", recorded.clone())?;
    // With one key, the statements cannot deadlock.
    let impossible = recorded.replace("(1), (2)\n", "(1)\n");
    write("impossible.schedule", impossible)?;
    // This result differs before the late waiter matters.
    write(
        "wrong.schedule",
        late.replacen("-> 1 affected", "-> 2 affected", 1),
    )?;

    let arguments = [command, &out, "--on", "mariadb", "--format", "json"];
    let output = rowlock(&[&arguments[..], &["--rounds", "30"]].concat());
    let text = String::from_utf8_lossy(&output.stdout);
    let lines: Vec<Value> = text.lines().flat_map(serde_json::from_str).collect();
    let field = |name: &str, key: &str| {
        let line = lines.iter().find(|line| {
            let file = Path::new(line["file"].as_str().unwrap_or_default()).file_name();
            file.is_some_and(|file| file.to_string_lossy().starts_with(name))
        });
        line.and_then(|line| line[key].as_str()).unwrap_or_default()
    };
    let (key, forced) = match command {
        "replay" => ("verdict", "confirmed"),
        _ => ("agreement", "same"),
    };
    // Whether the server shows the late waiter depends on its scheduler.
    let late_waiter = field("late-waiter", key);
    assert!(
        [forced, "reproduced", "not reproduced"].contains(&late_waiter),
        "{text}"
    );
    assert_eq!(field("preempted", key), "reproduced", "{text}");
    assert_eq!(field("preempted", "evidence"), "property", "{text}");
    assert_eq!(field("recorded", key), "reproduced", "{text}");
    assert_eq!(field("recorded", "evidence"), "outcomes", "{text}");
    assert_eq!(field("impossible", key), "not reproduced", "{text}");
    if command == "mirror" {
        // A mirror ignores the recorded results, so nothing is a disagreement.
        return expect_exit(&output, 3);
    }
    assert_eq!(field("wrong", key), "differs", "{text}");
    expect_exit(&output, 1)
}
