//! Tests the handling of schedules whose order a server cannot be made to follow.

use std::process::Output;

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::{DefaultVersions, Dialect, ServerVersion};
use rowlock_model::preemption::PauseAt;
use rowlock_model::schedule::Statement;
use rowlock_pipeline::run::{Scenario, ScheduleFile, Source};
use rowlock_real::LiveHarness;
use rowlock_real::server::Installed;
use rowlock_scenarios::harness::{Harness as _, Pauses as _, Plans as _};
use rowlock_scenarios::replay::ReplaySource;
use rowlock_scenarios::replay::free::{Evidence, FreeHarness as _, reproduce};
use rowlock_testing::long;
use rowlock_testing::needs::{needs, needs_version};
use serde_json::Value;
use tempfile::TempDir;

use crate::commands::{expect_exit, rowlock_with};

/// The versions on which the scenarios of these tests run.
const VERSIONS: DefaultVersions = DefaultVersions::RECORDED;
const POSTGRES: ServerVersion = ServerVersion::Postgres(VERSIONS.postgres);
const MARIADB: ServerVersion = ServerVersion::MariaDb(VERSIONS.mariadb);

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let late_waiter = Trial::test("unforced::late_waiter", late_waiter_is_not_a_disagreement);
    let rounds = Trial::test("unforced::rounds", rounds_reproduce_only_possible_results);
    let replace = Trial::test("unforced::replace", triggers_leave_replace_unchanged);
    let slow = Trial::test(
        "unforced::slow_statement",
        a_gate_outlasts_a_lock_timeout_or_says_so,
    );
    vec![
        long(needs_version(late_waiter, MARIADB, installed)),
        long(needs_version(rounds, MARIADB, installed)),
        needs(replace, Dialect::MariaDb, installed),
        long(needs_version(slow, POSTGRES, installed)),
    ]
}

fn rowlock(arguments: &[&str]) -> Output {
    rowlock_with(VERSIONS, arguments)
}

fn a_gate_outlasts_a_lock_timeout_or_says_so() -> Result<(), Failed> {
    let scenario = "cli/tests/live/unforced/slow-statement.toml";
    let output = rowlock(&["check", scenario, "--confirm", "--format", "json"]);
    expect_exit(&output, 0)?;
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text.lines().flat_map(serde_json::from_str::<Value>);
    let confirmations = lines.filter(|line| line["type"] == "confirmation");
    let verdicts = Vec::from_iter(confirmations.map(|line| line["verdict"].clone()));
    assert_eq!(verdicts, ["confirmed", "unconfirmable"], "{text}");
    Ok(())
}

/// Returns the schedule that `check` writes for a scenario on MariaDB.
fn counterexample(name: &str) -> Result<String, Failed> {
    let directory = TempDir::new()?;
    let out = directory.path().display().to_string();
    let scenario = format!("cli/tests/live/unforced/{name}.toml");
    expect_exit(
        &rowlock(&["check", &scenario, "--write-schedules", &out]),
        0,
    )?;
    let file = format!("{out}/{name}-mariadb-repeatable-read.schedule");
    Ok(std::fs::read_to_string(file)?)
}

fn late_waiter_is_not_a_disagreement() -> Result<(), Failed> {
    let schedule = counterexample("late-waiter")?;
    let directory = TempDir::new()?;
    let out = directory.path().display().to_string();
    std::fs::write(directory.path().join("1.schedule"), &schedule)?;
    // This result differs before the late waiter matters.
    let wrong = schedule.replacen("-> 1 affected", "-> 2 affected", 1);
    std::fs::write(directory.path().join("2.schedule"), wrong)?;
    for (command, key, forced) in [
        ("replay", "verdict", "confirmed"),
        ("mirror", "agreement", "same"),
    ] {
        let path = match command {
            "replay" => out.clone(),
            _ => format!("{out}/1.schedule"),
        };
        let options = ["--on", "mariadb", "--format", "json", "--tries", "3"];
        let output = rowlock(&[&[command, &path], &options[..]].concat());
        let text = String::from_utf8_lossy(&output.stdout);
        let lines: Vec<Value> = text.lines().flat_map(serde_json::from_str).collect();
        // Whether the server shows the deadlock depends on its scheduler.
        let code = match lines.first().and_then(|line| line[key].as_str()) {
            Some("not reproduced") => 3,
            Some(result) if result == "reproduced" || result == forced => 0,
            _ => return Err(format!("{command}: {text}").into()),
        };
        if command == "replay" {
            assert_eq!(
                lines[0]["evidence"].as_str().unwrap_or("property"),
                "property"
            );
            assert_eq!(lines[1]["verdict"], "differs", "{text}");
        }
        expect_exit(&output, if command == "replay" { 1 } else { code })?;
    }
    Ok(())
}

fn rounds_reproduce_only_possible_results() -> Result<(), Failed> {
    let source = Source::new("preempted.toml", include_str!("unforced/preempted.toml"));
    let scenario = Scenario::parse(source)?;
    let case = scenario.cases.last();
    let schedule = counterexample("preempted")?;
    let mut harness = LiveHarness::open(&MARIADB.into())?;
    let mut run = |text: &str, case, rounds| -> Result<_, Failed> {
        let file = ScheduleFile::parse(Source::new("preempted.schedule", text))?;
        let result = reproduce(&mut harness, ReplaySource::File(&file), case, rounds)?;
        Ok((result.reproduced > 0, result.evidence))
    };
    assert_eq!(run(&schedule, case, 200)?, (true, Evidence::Property));
    assert_eq!(run(&schedule, None, 200)?, (true, Evidence::Outcomes));
    // A statement with one key cannot deadlock, and it is not the scenario's statement.
    let impossible = schedule.replace("(1), (2)\n", "(1)\n");
    assert_eq!(run(&impossible, case, 4)?, (false, Evidence::Outcomes));
    Ok(())
}

/// The first `DELETE` trigger of a table would make `REPLACE` take shared locks.
fn triggers_leave_replace_unchanged() -> Result<(), Failed> {
    const TABLES: &str = "CREATE TABLE plain (id int PRIMARY KEY);
        CREATE TABLE audited (id int PRIMARY KEY);
        CREATE TRIGGER audit AFTER DELETE ON audited FOR EACH ROW DO 0;";
    const ROUTINE: &str = "CREATE PROCEDURE save() REPLACE INTO plain VALUES (1)";
    const ADDED: &str = "SELECT count(*) FROM information_schema.triggers
        WHERE trigger_schema = DATABASE() AND event_manipulation = 'DELETE' AND trigger_name <> 'audit'";
    let mut harness = LiveHarness::open(&"mariadb".parse()?)?;
    let pause = PauseAt::from_point(Some(&"changing plain".parse()?)).ok_or("no pause")?;
    // Each table can get a delay, and `plain` also a gate.
    for (routine, sql, expected) in [
        ("", "DELETE FROM plain", 3),
        ("", "REPLACE INTO plain VALUES (1)", 1),
        (ROUTINE, "CALL save()", 1),
    ] {
        harness.set_plans(&[]);
        harness.announce(&Statement::batch(sql));
        harness.reset_free(&[format!("{TABLES}{routine}")], true)?;
        harness.prepare_pauses(std::slice::from_ref(&pause))?;
        let added = harness.query(ADDED)??;
        assert_eq!(added.rows[0][0].as_int(), Some(expected), "{sql}");
    }
    Ok(())
}
