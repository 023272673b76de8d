//! Tests of long searches: resuming after a kill gives the same result, parallel cases give
//! identical output, limits are respected, and all search modes agree on the verdict.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

fn rowlock(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rowlock"));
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

/// Kills the child process, like `kill -9`.
fn kill(child: &mut Child) {
    child.kill().expect("the child can be killed");
    child.wait().expect("the child exits");
}

#[test]
fn killed_search_resumes_with_the_same_result() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let scenario = scratch.path().join("pass.toml");
    fs::write(&scenario, SCENARIO).expect("written");
    let scenario = scenario.to_str().expect("text");
    let (whole, interrupted) = (
        scratch.path().join("whole"),
        scratch.path().join("interrupted"),
    );
    let arguments = |file: &Path| -> Vec<String> {
        let file = file.to_str().expect("text");
        [
            "check",
            scenario,
            "--format",
            "json",
            "--reduce",
            "none",
            "--checkpoint",
            file,
        ]
        .iter()
        .chain(&["--checkpoint-every", "0ms"])
        .map(ToString::to_string)
        .collect()
    };
    let of = |file: &Path| -> Vec<String> { arguments(file) };
    let strings = of(&whole);
    let plain: Vec<&str> = strings.iter().map(String::as_str).collect();
    let expected = run(&plain);
    assert_eq!(expected.1, Some(0), "{}", expected.0);
    assert!(!whole.exists(), "a completed search left a checkpoint");

    let strings = of(&interrupted);
    let plain: Vec<&str> = strings.iter().map(String::as_str).collect();
    let mut kills = 0;
    let mut last = 0;
    for _ in 0..3 {
        let mut child = rowlock(&plain)
            .stdout(Stdio::null())
            .spawn()
            .expect("the command runs");
        let since = Instant::now();
        // Wait until the checkpoint has grown.
        let length = || fs::metadata(&interrupted).map_or(0, |m| m.len());
        while length() <= last && child.try_wait().expect("a child").is_none() {
            assert!(since.elapsed() < Duration::from_secs(120), "no checkpoint");
            std::thread::sleep(Duration::from_millis(2));
        }
        if child.try_wait().expect("a child").is_some() {
            break;
        }
        kill(&mut child);
        kills += 1;
        last = length();
    }
    assert!(kills > 0, "the search finished before it could be killed");
    let bytes = fs::read(&interrupted).expect("a checkpoint is left");
    assert_eq!(run(&plain), expected);
    assert!(!interrupted.exists());

    // A checkpoint of a different check and a truncated checkpoint are both rejected.
    fs::write(&interrupted, &bytes).expect("written");
    let mut others = plain.clone();
    others.extend(["--guarantee", "no leak"]);
    assert_eq!(run(&others).1, Some(2));
    fs::write(&interrupted, &bytes[..bytes.len() / 2]).expect("written");
    assert_eq!(run(&plain).1, Some(2));
}

#[test]
fn search_at_memory_limit_is_incomplete_and_resumable() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let scenario = scratch.path().join("pass.toml");
    fs::write(&scenario, SCENARIO).expect("written");
    let scenario = scenario.to_str().expect("text");
    let file = scratch.path().join("checkpoint");
    let file = file.to_str().expect("text");
    let common = ["check", scenario, "--reduce", "none", "--checkpoint", file];
    let few = [&common[..], &["--max-memory", "16K"]].concat();
    let (text, code) = run(&few);
    assert_eq!(code, Some(3), "{text}");
    assert!(text.contains("incomplete: 16384 bytes of memory"), "{text}");
    let (text, code) = run(&common);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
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
    let together = cases(&["--seed", "5", "--seeds", "3", "--jobs", "2"]);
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
fn every_search_mode_gives_the_expected_verdict() {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/search_modes");
    let check = ["check", files.to_str().expect("text")];
    let all = cases(&check);
    assert!(all.len() > 30);
    for mode in ["--reduce=none", "--iterative", "--dpor", "--random=300"] {
        let found = cases(&[&check[..], &[mode]].concat());
        assert_eq!(found.len(), all.len());
        for (found, case) in found.iter().zip(&all) {
            assert_eq!(found["events"], case["events"], "{mode}: {case}");
        }
    }
    // Also stop after a few states and resume from the checkpoint.
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let checkpoint = scratch.path().join("checkpoint");
    for case in &all {
        let of = |key: &str| case[key].as_str().expect("text");
        let on = format!("sim:{}", of("database"));
        let one = [
            "check",
            of("file"),
            "--variant",
            of("variant"),
            "--on",
            &on,
            "--checkpoint",
            checkpoint.to_str().expect("text"),
        ];
        run(&[&one[..], &["--max-states=2"]].concat());
        assert_eq!(cases(&one)[0]["events"], case["events"], "{case}");
        let _ = fs::remove_file(&checkpoint);
    }
}

#[test]
fn loops_give_the_expected_verdict() {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/loops");
    for mode in ["--reduce=all", "--reduce=none", "--iterative"] {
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
    for mode in ["--reduce=none", "--iterative", "--dpor", "--random=1000000"] {
        let (text, _) = run(&["check", scenario, mode, "--max-memory=4K"]);
        assert!(
            text.contains("incomplete: 4096 bytes of memory"),
            "{mode}: {text}"
        );
    }
    let (text, code) = run(&["check", scenario, "--random=1", "--max-depth=2"]);
    assert_eq!(code, Some(3), "{text}");
    let (text, _) = run(&["check", scenario, "--random=3", "--max-states=10"]);
    assert!(
        text.contains("no coverage estimate") && !text.contains("Chao1"),
        "{text}"
    );
}
