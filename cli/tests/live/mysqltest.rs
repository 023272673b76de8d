//! Runs tests from the MySQL and MariaDB test suites on the simulator and compares the output with
//! the upstream result files.
//!
//! The test trees are not part of this project. `./test --all` fetches them with
//! `./provision mysql-tests mariadb-tests`. Without them, the tests are listed as ignored, with
//! the reason; with `ROWLOCK_REQUIRE_LIVE=1` they fail instead. `mysqltest/simulated.txt` lists the
//! files whose output matches, and the reason why each of the others differs. The reasons are
//! checked too.

use std::path::Path;

use libtest_mimic::{Failed, Trial};
use rowlock_model::DbError;
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_real::server;
use rowlock_sim::harness::SimHarness;
use rowlock_testing::{long, mysqltest, needs_program};

const FILES: &str = include_str!("mysqltest/simulated.txt");

/// A test file and its expected outcome.
struct File {
    tree: &'static str,
    path: &'static str,
    /// Why the output differs from the upstream result: substrings of the reported difference,
    /// separated by ` | `.
    reason: Option<&'static str>,
}

fn files() -> Vec<File> {
    let mut files = Vec::new();
    for line in FILES.lines().filter(|line| !line.starts_with('#')) {
        let (file, reason) = match line.split_once(": ") {
            Some((file, reason)) => (file, Some(reason)),
            None => (line, None),
        };
        let (tree, path) = file.split_once(' ').expect("tree and file");
        files.push(File { tree, path, reason });
    }
    files
}

/// Returns one test per file.
pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = vec![Trial::test(
        "mysqltest::invalid_scripts",
        reject_invalid_scripts,
    )];
    for file in files() {
        let name = format!("mysqltest::{}/{}", file.tree, file.path);
        let suite = format!("{}-tests", file.tree);
        let root = server::test_suite_root(&suite);
        let is_installed = root.is_some();
        let trial = Trial::test(name, move || {
            let root = root.ok_or("the test tree is missing: see ./provision")?;
            check(&file, &root)
        });
        trials.push(long(needs_program(trial, suite, is_installed)));
    }
    trials
}

fn reject_invalid_scripts() -> Result<(), Failed> {
    let root = tempfile::tempdir()?;
    let script = root.path().join("input");
    let blocks = "if (1)\n{\n".repeat(10_000) + &"}\n".repeat(10_000);
    let doubling = "let $a = x;\nwhile (1)\n{\nlet $a = $a$a$a$a;\n}\n";
    for (text, message) in [
        ("source input;\n", "nested too deeply"),
        (&blocks, "nested too deeply"),
        (doubling, "the variables are too large"),
        ("sleep -1;\n", "invalid time to sleep"),
    ] {
        std::fs::write(&script, text)?;
        let mut harness = SimHarness::new("simulated mysql", rowlock_embedded::mysql);
        let error = mysqltest::run(&mut harness, &script, root.path()).error;
        let error = error.ok_or("the script has succeeded")?.to_string();
        assert!(error.contains(message), "{error}");
    }
    Ok(())
}

fn check(file: &File, root: &Path) -> Result<(), Failed> {
    match (difference(file, root)?, file.reason) {
        (None, None) => Ok(()),
        (Some(difference), None) => Err(difference.into()),
        (Some(difference), Some(reason)) if matches_reason(&difference, reason) => Ok(()),
        (Some(difference), Some(reason)) => {
            Err(format!("listed because of `{reason}`, but\n{difference}").into())
        }
        (None, Some(reason)) => Err(format!("equal, but listed because of `{reason}`").into()),
    }
}

/// Returns whether `reason` describes `difference`. For a file that stops early, the reason must
/// state how much of the output matches.
fn matches_reason(difference: &str, reason: &str) -> bool {
    reason.split(" | ").all(|part| difference.contains(part))
        && (!difference.starts_with("equal as far as") || reason.starts_with("equal as far as"))
}

/// Returns how the output differs from the upstream result, or why it ends early.
fn difference(file: &File, root: &Path) -> Result<Option<String>, Failed> {
    let script = root.join(file.path);
    if !script.is_file() {
        return Ok(Some("there is no such file in the tree".to_owned()));
    }
    let options = mysqltest::server_options(&script);
    let flavor = match file.tree {
        "mysql" => Flavor::MYSQL,
        _ => Flavor::MARIADB_10_11,
    };
    let fresh = move || -> Result<MySql, DbError> { MySql::new(flavor).started_with(&options) };
    if let Err(error) = fresh() {
        return Ok(Some(error.to_string()));
    }
    // Any random sequence will do, because the output does not depend on it.
    let fresh = move || {
        fresh()
            .expect("the options were validated above")
            .with_random_numbers(1)
    };
    let mut harness = SimHarness::new(format!("simulated {}", flavor.dialect()), fresh);
    let run = mysqltest::run(&mut harness, &script, root);
    let result = mysqltest::result_file(&script).ok_or("the result file is missing")?;
    let expected = std::fs::read(result)?;
    let expected = String::from_utf8_lossy(&expected);
    if let Some(error) = run.error {
        // Compare the output up to the error.
        let printed = run.output.lines().count();
        let begin: Vec<&str> = expected.lines().take(printed).collect();
        let difference = mysqltest::first_difference(&begin.join("\n"), &run.output);
        let equal = difference.map_or(printed, |(line, ..)| line - 1);
        let all = expected.lines().count();
        return Ok(Some(format!(
            "equal as far as line {equal} of {all}: {error}"
        )));
    }
    let difference = mysqltest::first_difference(&expected, &run.output);
    Ok(difference.map(|(line, expected, got)| format!("line {line}:\n  - {expected}\n  + {got}")))
}
