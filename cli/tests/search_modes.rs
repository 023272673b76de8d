//! Tests of long searches: parallel cases give identical output, limits are respected, and all
//! search modes agree on the verdict.

use std::fs;
use std::path::Path;
use std::process::Command;

fn rowlock(arguments: &[&str]) -> Command {
    let mut command = crate::rowlock_command();
    command.args(arguments).env_remove("ROWLOCK_SEED");
    command
}

/// Runs the command and returns its standard output and exit code.
fn run(arguments: &[&str]) -> (String, Option<i32>) {
    let output = rowlock(arguments).output().expect("the command runs");
    let text = String::from_utf8(output.stdout).expect("text");
    (text, output.status.code())
}

/// Returns the JSON record of each case. Every case must have the verdict that its file expects.
fn cases(arguments: &[&str]) -> Vec<serde_json::Value> {
    let (text, code) = run(&[arguments, &["--format", "json"]].concat());
    assert_eq!(code, Some(0), "{arguments:?}\n{text}");
    let lines = text
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"));
    lines
        .filter(|line: &serde_json::Value| line["type"] == "case")
        .collect()
}

/// Four workers that contend at every statement, which gives a few thousand states.
const SCENARIO: &str = "
title = 'workers that count'
databases = ['postgres']
bounds = { preemptions = 1 }
setup = '''
CREATE TABLE job (id INT PRIMARY KEY, runs INT NOT NULL);
INSERT INTO job VALUES (1, 0);
'''

[[process]]
name = 'worker'
count = 4
step = [
  { sql = '''UPDATE job SET runs = runs + 1 WHERE id = 1''' },
  { sql = '''SELECT 1 FROM job WHERE id = 1''' },
  { sql = '''SELECT 2 FROM job WHERE id = 1''' },
  { sql = '''UPDATE job SET runs = runs + 1 WHERE id = 1''' },
  { sql = '''SELECT 3 FROM job WHERE id = 1''' },
]

[[at_end]]
name = 'all ran'
sql = '''SELECT 1 FROM job WHERE runs <> 8'''
";

#[test]
#[ignore = "long"]
fn parallel_cases_give_identical_output() {
    let scenarios = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios/bugs");
    let scenarios = scenarios.to_str().expect("text");
    let one = run(&[
        "check",
        scenarios,
        "--format",
        "json",
        "--steps",
        "--max-states",
        "300",
        "--on",
        "sim:mysql",
    ]);
    let four = run(&[
        "check",
        scenarios,
        "--format",
        "json",
        "--steps",
        "--max-states",
        "300",
        "--on",
        "sim:mysql",
        "--jobs",
        "4",
    ]);
    assert!(one.0.lines().count() > 20, "{}", one.0);
    assert_eq!(one, four);
}

#[test]
fn parallel_seeds_match_individual_runs() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let scenario = scratch.path().join("pass.toml");
    fs::write(&scenario, SCENARIO).expect("written");
    let common = ["check", scenario.to_str().expect("text"), "--random", "20"];
    let cases = |more: &[&str]| cases(&[&common, more].concat());
    let together = cases(&["--seed", "5-7", "--jobs", "2"]);
    assert_eq!(together.len(), 3);
    for (case, seed) in together.iter().zip(5..) {
        let mut alone = cases(&["--seed", &format!("{seed}")]).remove(0);
        alone["seed"] = serde_json::json!(seed);
        assert_eq!(*case, alone);
    }
    assert_ne!(together[0]["found"], together[1]["found"]);
}

/// Regression cases: each one had a wrong verdict in some search mode, or is a close variant of
/// such a case.
#[test]
#[ignore = "long"]
fn every_search_mode_gives_the_expected_verdict() {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/search_modes");
    let check = ["check", files.to_str().expect("text")];
    let all = cases(&check);
    assert!(all.len() > 30);
    for mode in ["--reduce=none", "--random=400"] {
        let found = cases(&[&check[..], &[mode]].concat());
        assert_eq!(found.len(), all.len());
        for (found, case) in found.iter().zip(&all) {
            assert_eq!(found["events"], case["events"], "{mode}: {case}");
        }
    }
}

#[test]
fn loops_give_the_expected_verdict() {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/loops");
    for mode in ["--reduce=all", "--reduce=none"] {
        let found = cases(&["check", files.to_str().expect("text"), mode]);
        assert!(found.len() > 10);
    }
}

#[test]
fn every_search_mode_respects_its_limits() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let scenario = scratch.path().join("pass.toml");
    let many = SCENARIO
        .replace("count = 4", "count = 12")
        .replace("<> 8", "<> 24");
    fs::write(&scenario, many).expect("written");
    let scenario = scenario.to_str().expect("text");
    for mode in ["--reduce=none", "--random=1000000"] {
        let (text, code) = run(&["check", scenario, mode, "--max-memory=4K"]);
        assert_eq!(code, Some(3), "{mode}: {text}");
        assert!(
            text.contains("incomplete: memory limit of 4096 bytes"),
            "{mode}: {text}"
        );
    }
    let (text, code) = run(&["check", scenario, "--random=1", "--max-depth=2"]);
    assert_eq!(code, Some(3), "{text}");
    assert!(text.contains("`bounds.rounds`"), "{text}");
    let (text, _) = run(&["check", scenario, "--random=3", "--max-states=10"]);
    assert!(
        text.contains("no coverage estimate") && !text.contains("Chao1"),
        "{text}"
    );
}
