//! Runs tests from the MySQL and MariaDB test suites on live servers and compares the output with
//! the upstream result files.
//!
//! The test trees are not part of this project. They are fetched when the tests run
//! (`./provision mysql-tests mariadb-tests`). If that fails or the server is not installed, the
//! tests are listed as ignored, with the reason. With `ROWLOCK_REQUIRE_LIVE=1` they fail instead.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use libtest_mimic::{Arguments, Failed, Trial};
use rowlock_real::server::{self, Flavor, Installed, MySqlServer};
use rowlock_real::{LiveHarness, Sandbox};
use rowlock_testing::{is_live_required, mysqltest};

use crate::needs::needs;

const EQUAL: &str = include_str!("equal.txt");

/// The idle harnesses whose servers have no special options.
type HarnessPool = Arc<Mutex<Vec<(Flavor, LiveHarness)>>>;

pub(crate) fn trials(arguments: &Arguments, found: &[Installed]) -> Vec<Trial> {
    let harnesses = HarnessPool::default();
    let mut roots: Vec<(&str, Option<PathBuf>)> = Vec::new();
    let mut trials = Vec::new();
    for line in EQUAL.lines().filter(|line| !line.starts_with('#')) {
        let (tree, file) = line.split_once(' ').expect("tree and file");
        let flavor = match tree {
            "mysql" => Flavor::MySql,
            _ => Flavor::MariaDb,
        };
        let title = format!("mysqltest::{tree}/{file}");
        // Fetch a tree only if one of its tests is selected.
        let is_selected = !arguments.is_filtered_out(&Trial::test(&title, || Ok(())));
        if is_selected && !roots.iter().any(|(candidate, _)| *candidate == tree) {
            let root = if arguments.list { None } else { fetch(tree) };
            roots.push((tree, root));
        }
        let root = roots.iter().find(|(candidate, _)| *candidate == tree);
        let root = root.and_then(|(_, root)| root.clone());
        let is_missing = root.is_none();
        let harnesses = Arc::clone(&harnesses);
        let name = file.to_owned();
        let trial = Trial::test(title, move || {
            let root = root.ok_or("the test tree cannot be fetched: see ./provision")?;
            run_test_file(&harnesses, flavor, &root, &name)
        });
        trials.push(if is_missing && !is_live_required() {
            trial
                .with_kind("the test tree cannot be fetched: see ./provision")
                .with_ignored_flag(true)
        } else {
            needs(trial, flavor.dialect(), found)
        });
    }
    trials
}

/// Returns the root of a test tree, fetching the tree if necessary.
fn fetch(tree: &str) -> Option<PathBuf> {
    let name = format!("{tree}-tests");
    if server::test_suite_root(&name).is_none() {
        let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let status = Command::new(project.join("provision")).arg(&name).status();
        if !status.is_ok_and(|status| status.success()) {
            return None;
        }
    }
    server::test_suite_root(&name)
}

fn run_test_file(
    harnesses: &HarnessPool,
    flavor: Flavor,
    root: &Path,
    file: &str,
) -> Result<(), Failed> {
    let script = root.join(file);
    let options = mysqltest::server_options(&script);
    let version = (flavor == Flavor::MariaDb).then_some("10.11");
    let idle = {
        let mut harnesses = harnesses.lock().expect("the mutex is not poisoned");
        let at = harnesses
            .iter()
            .position(|(f, _)| *f == flavor && options.is_empty());
        at.map(|at| harnesses.remove(at).1)
    };
    let mut harness = match idle {
        Some(harness) => harness,
        None => {
            let server = MySqlServer::start_with(flavor, version, &options, Sandbox::On)?;
            LiveHarness::on_mysql_server(Arc::new(server))?
        }
    };
    let run = mysqltest::run(&mut harness, &script, root);
    if options.is_empty() && run.error.is_none() {
        let mut harnesses = harnesses.lock().expect("the mutex is not poisoned");
        harnesses.push((flavor, harness));
    }
    let result = mysqltest::result_file(&script).ok_or("the result file is missing")?;
    let expected = std::fs::read(result)?;
    let expected = String::from_utf8_lossy(&expected);
    if let Some(error) = run.error {
        let last: Vec<&str> = run.output.lines().rev().take(3).collect();
        return Err(format!("{error}\nafter: {last:?}").into());
    }
    match mysqltest::first_difference(&expected, &run.output) {
        None => Ok(()),
        Some((line, expected, got)) => {
            Err(format!("line {line}:\n  - {expected}\n  + {got}").into())
        }
    }
}
