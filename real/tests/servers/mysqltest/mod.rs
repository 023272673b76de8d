//! Runs tests from the MySQL and MariaDB test suites on live servers and compares the output with
//! the upstream result files.
//!
//! The test trees are not part of this project. `./test --all` fetches them with
//! `./provision mysql-tests mariadb-tests`. If a tree or a server is missing, its tests are listed
//! as ignored, with the reason. With `ROWLOCK_REQUIRE_LIVE=1` they fail instead.

use std::path::Path;
use std::sync::{Arc, Mutex};

use libtest_mimic::{Failed, Trial};
use rowlock_model::{MariaDbVersion, ServerVersion};
use rowlock_real::server::{self, Flavor, Installed, MySqlServer};
use rowlock_real::{LiveHarness, Sandbox};
use rowlock_testing::needs::{needs, needs_version};
use rowlock_testing::{long, mysqltest, needs_program};

const EQUAL: &str = include_str!("equal.txt");

/// The version whose test tree `./provision` fetches.
const MARIADB: ServerVersion = ServerVersion::MariaDb(MariaDbVersion::V10_11);

/// The idle harnesses whose servers have no special options.
type HarnessPool = Arc<Mutex<Vec<(Flavor, LiveHarness)>>>;

pub(crate) fn trials(found: &[Installed]) -> Vec<Trial> {
    let harnesses = HarnessPool::default();
    let mut trials = Vec::new();
    for line in EQUAL.lines().filter(|line| !line.starts_with('#')) {
        let (tree, file) = line.split_once(' ').expect("tree and file");
        let flavor = match tree {
            "mysql" => Flavor::MySql,
            _ => Flavor::MariaDb,
        };
        let title = format!("mysqltest::{tree}/{file}");
        let suite = format!("{tree}-tests");
        let root = server::test_suite_root(&suite);
        let is_installed = root.is_some();
        let harnesses = Arc::clone(&harnesses);
        let name = file.to_owned();
        let trial = Trial::test(title, move || {
            let root = root.ok_or("the test tree is missing: see ./provision")?;
            run_test_file(&harnesses, flavor, &root, &name)
        });
        let trial = needs_program(trial, suite, is_installed);
        trials.push(long(match flavor {
            Flavor::MySql => needs(trial, flavor.dialect(), found),
            Flavor::MariaDb => needs_version(trial, MARIADB, found),
        }));
    }
    trials
}

fn run_test_file(
    harnesses: &HarnessPool,
    flavor: Flavor,
    root: &Path,
    file: &str,
) -> Result<(), Failed> {
    let script = root.join(file);
    let options = mysqltest::server_options(&script);
    let version = (flavor == Flavor::MariaDb).then_some(MARIADB.number());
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
