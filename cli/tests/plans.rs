//! Tests how the command reports alternative query plans.

use std::fs;

use serde_json::Value;
use tempfile::TempDir;

const SWEEP: &str = "UPDATE item SET n = n + 1 WHERE due >= 10";

const SCENARIO: &str = include_str!("../../packages/embedded/tests/library/sweep.toml");

/// The results of PostgreSQL 15 when it scans the table for both updates, as it does after
/// `ANALYZE`. If either update uses the index, both transactions commit.
const PINNED: &str = "
title = 'updates of different rows'
databases = ['postgres']
isolation = ['serializable']
setup = '''
CREATE TABLE wallet (id int PRIMARY KEY, coins int NOT NULL);
INSERT INTO wallet VALUES (1, 5), (2, 5), (3, 5);
'''

[[pinned]]
name = 'two sequential scans'
schedule = 'A1 B1 A2 B2 A3 B3'
outcome = { postgres = ['ok', 'ok', '1 affected', '1 affected', 'ok', 'error 40001'] }
step = [
  { process = 'A', sql = 'BEGIN' },
  { process = 'B', sql = 'BEGIN' },
  { process = 'A', sql = 'UPDATE wallet SET coins = 6 WHERE id = 1' },
  { process = 'B', sql = 'UPDATE wallet SET coins = 6 WHERE id = 3' },
  { process = 'A', sql = 'COMMIT' },
  { process = 'B', sql = 'COMMIT' },
]
";

/// A directory that contains a scenario as `s.toml`.
struct Workspace(TempDir);

impl Workspace {
    fn new(scenario: &str) -> Workspace {
        let directory = TempDir::new().expect("a temporary directory");
        fs::write(directory.path().join("s.toml"), scenario).expect("written");
        Workspace(directory)
    }

    /// Runs the command with `ROWLOCK_PLANS` set to `mode`. Returns its output and exit code.
    fn run(&self, mode: &str, arguments: &str) -> (String, i32) {
        let output = crate::rowlock_command()
            .args(arguments.split(' '))
            .current_dir(self.0.path())
            .env("ROWLOCK_PLANS", mode)
            .output()
            .expect("the command runs");
        let text = String::from_utf8(output.stdout).expect("text");
        (text, output.status.code().expect("an exit code"))
    }

    /// Like [`run`](Self::run), but returns the JSON object of the first case or replay.
    fn json(&self, mode: &str, arguments: &str) -> (Value, i32) {
        let (text, code) = self.run(mode, &format!("{arguments} --format json"));
        let mut objects = text
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        let found = objects.find(|object| object["type"] != "start");
        (found.expect("a result"), code)
    }
}

#[test]
fn a_warning_passes_and_its_schedule_replays() {
    let workspace = Workspace::new(SCENARIO);
    let (text, code) = workspace.run("", "check s.toml");
    assert_eq!(code, 0, "{text}");
    assert!(
        text.contains("plan-dependent warning: `no deadlock`"),
        "{text}"
    );
    assert!(text.contains(&format!("statement: {SWEEP}")), "{text}");

    let (case, _) = workspace.json("", "check s.toml --write-schedules out");
    assert_eq!(case["verdict"], "holds");
    assert_eq!(case["warnings"].as_array().map(Vec::len), Some(1));
    let warning = &case["warnings"][0];
    assert_eq!(warning["statement"], SWEEP);
    let file = warning["schedule_file"].as_str().expect("a path");
    let (replay, code) = workspace.json("", &format!("replay {file} --on sim"));
    assert_eq!((&replay["verdict"], code), (&"confirmed".into(), 0));
    assert_eq!(replay["plans"][0]["plan"], warning["plan"]);
}

#[test]
fn notes_describe_only_the_default_plans() {
    let unchecked = SCENARIO.replace("guarantees = ['no deadlock']", "");
    let (text, _) = Workspace::new(&unchecked).run("", "check s.toml");
    assert!(
        text.contains("holds") && !text.contains("deadlock"),
        "{text}"
    );
}

#[test]
fn the_option_overrides_the_file_and_the_file_overrides_the_environment() {
    let plain = Workspace::new(SCENARIO);
    let (case, code) = plain.json("all", "check s.toml");
    assert_eq!((&case["verdict"], code), (&"violated".into(), 1));
    assert_eq!(case["plans"][0]["statement"], SWEEP);
    assert_eq!(plain.run("every", "check s.toml").1, 2);

    let with_key = Workspace::new(&format!("plans = 'default'\n{SCENARIO}"));
    let (case, code) = with_key.json("all", "check s.toml");
    assert_eq!((&case["plan_search"], code), (&Value::Null, 0));
    assert_eq!(with_key.run("", "check s.toml --plans all").1, 1);
}

#[test]
fn a_pinned_schedule_may_need_other_plans_for_several_statements() {
    let workspace = Workspace::new(PINNED);
    for command in ["check s.toml", "replay s.toml --on sim"] {
        let (replay, code) = workspace.json("", command);
        assert_eq!((&replay["verdict"], code), (&"confirmed".into(), 0));
        assert_eq!(replay["plans"].as_array().map(Vec::len), Some(2));
    }
    assert_eq!(workspace.run("", "check s.toml --plans default").1, 1);

    // No plan makes an update of one row report two.
    let impossible = Workspace::new(&PINNED.replacen("1 affected", "2 affected", 1));
    let (replay, code) = impossible.json("", "replay s.toml --on sim");
    assert_eq!((&replay["verdict"], code), (&"differs".into(), 1));
}
