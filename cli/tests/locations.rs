//! Tests the source locations of counterexamples in the formats for other tools. The stack loggers for
//! Python and Node.js need drivers, and are tested in `packages/python/tests/test_locations.py`.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::programs::{assert_reports, directory, rowlock, run, shell_command};

const STEPS: &str = r#"title = "t"
databases = ["postgres"]
setup = "CREATE TABLE job (runs int); INSERT INTO job VALUES (0)"
never = [{ name = "twice", sql = "SELECT runs FROM job WHERE runs > 1" }]

[[process]]
name = "worker"
count = 2
step = [
    { sql = "SELECT runs FROM job" },
    { sql = "UPDATE job SET runs = runs + 1" },
]
"#;

fn objects(output: &str) -> Vec<Value> {
    let lines = output.lines();
    lines.filter_map(|l| serde_json::from_str(l).ok()).collect()
}

#[test]
fn sarif_points_at_the_steps_of_a_scenario() {
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("a b.toml"), STEPS).unwrap();
    let mut command = crate::rowlock_command();
    command
        .current_dir(&directory)
        .env_remove("GITHUB_WORKSPACE");
    let output = command.args(["check", ".", "--format", "sarif"]).output();
    let output = output.unwrap();
    assert_eq!(output.status.code(), Some(1));
    let log: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(log["version"], "2.1.0");
    let run = &log["runs"][0];
    assert_eq!(
        run["tool"]["driver"]["rules"],
        json!([{ "id": "violation/twice" }])
    );
    let place =
        json!({ "artifactLocation": { "uri": "a%20b.toml" }, "region": { "startLine": 11 } });
    let result = &run["results"][0];
    assert_eq!(result["locations"], json!([{ "physicalLocation": place }]));
    let flow = result["codeFlows"][0]["threadFlows"][0]["locations"].as_array();
    let last = &flow.unwrap().last().unwrap()["location"];
    assert_eq!(last["physicalLocation"], place);
    assert_eq!(
        last["message"]["text"],
        "worker-2: UPDATE job SET runs = runs + 1"
    );
}

#[test]
fn every_sarif_result_has_a_location() {
    let directory = TempDir::new().unwrap();
    let script = shell_command("UPDATE counter SET n = 1");
    let result = |program: &[&str]| {
        let mut command = crate::rowlock_command();
        command
            .current_dir(&directory)
            .env_remove("GITHUB_WORKSPACE");
        command.args(["run", "--format", "sarif", "--setup"]);
        command.arg("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)");
        command.args(["--at-end", "SELECT '{0}' FROM counter WHERE n <> 2", "--"]);
        let output = command.args(program).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let log: Value = serde_json::from_slice(&output.stdout).unwrap();
        log["runs"][0]["results"][0].clone()
    };
    let uri = |program: &[&str]| {
        result(program)["locations"][0]["physicalLocation"]["artifactLocation"]["uri"].clone()
    };
    assert_eq!(uri(&["sh", "-c", &script]), "sh");
    fs::write(directory.path().join("rowlock.toml"), "").unwrap();
    assert_eq!(uri(&["sh", "-c", &script]), "rowlock.toml");
    fs::write(directory.path().join("worker.sh"), &script).unwrap();
    assert_eq!(uri(&["sh", "worker.sh"]), "worker.sh");
    let message = result(&["sh", "worker.sh"])["message"].to_string();
    assert!(message.contains("{{0}}"), "{message}");
}

#[test]
fn json_has_the_line_of_each_step() {
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("a.toml"), STEPS).unwrap();
    let args = ["check", "a.toml", "--format", "json", "--steps"];
    let objects = objects(&rowlock(directory.path(), &args).1);
    assert_eq!(
        objects[1]["location"],
        json!({ "file": "a.toml", "line": 11 })
    );
    let steps = objects.iter().filter(|object| object["type"] == "step");
    let mut lines = Vec::from_iter(steps.map(|step| step["stack"][0]["line"].as_u64()));
    lines.sort_unstable();
    assert_eq!(lines, [10, 10, 11, 11].map(Some));
}

#[test]
fn a_comment_gives_the_location_if_that_exists() {
    let directory = directory();
    fs::write(directory.path().join("main.go"), "one\ntwo\n").unwrap();
    let check = |ending: &str, format| {
        let command = shell_command(&format!("UPDATE counter SET n = n + 1 {ending}"));
        let never = "SELECT n FROM counter WHERE n = 2";
        run(
            directory.path(),
            &["--never", never, "--format", format],
            &command,
        )
    };
    let comment = "/*action='x',file='.%2Fmain.go%3A2'*/";
    assert_reports(&check(comment, "github"), 1, &["main.go,line=2,"]);
    assert_reports(&check(comment, "junit"), 1, &[r#"line="2" file="main.go""#]);
    fs::write(directory.path().join(".env"), "TOKEN=1\n").unwrap();
    for ending in [
        "/*file='.env%3A1'*/",
        "/*file='%2Fetc%2Fpasswd%3A1'*/",
        "/*file='main.go%3A3'*/",
        "/*file='other.go%3A1'*/",
        "-- /*file='main.go%3A1'*/",
    ] {
        let case = &objects(&check(ending, "json").1)[1];
        assert_eq!(case["verdict"], "violated");
        assert_eq!(case["location"], Value::Null, "{ending}");
    }
}
