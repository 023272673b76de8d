//! Runs the `mariadb` client as an unmodified program on a real MariaDB, with `--confirm` and
//! `--on`. `examples/test` does the same with other drivers on MySQL.

use std::path::{Path, PathBuf};

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::{long, needs_program};
use serde_json::Value;

const RUNS_ONCE: [&str; 2] = ["--never", "SELECT id FROM job WHERE runs > 1"];

const CLAIM: &str = "BEGIN; SELECT id INTO @id FROM job WHERE runs = 0 LIMIT 1; \
    UPDATE job SET runs = runs + 1 WHERE id = @id; COMMIT";

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let servers = installed.iter().filter(|s| s.dialect == Dialect::MariaDb);
    let mut clients = servers.filter_map(|s| Some(s.directory.as_ref()?.join("../bin/mariadb")));
    let client: Option<PathBuf> = clients.find(|client| client.is_file());
    let trial = |name: &str, test: fn(&Path) -> Result<(), Failed>| {
        let client = client.clone();
        let is_installed = client.is_some();
        let run = move || test(&client.ok_or("the mariadb client is not installed")?);
        let trial = Trial::test(format!("mysql_proxy::{name}"), run);
        needs_program(trial, "the mariadb client", is_installed)
    };
    vec![
        trial("confirms_a_race", confirms_a_race),
        long(trial("passes_a_fix_that_blocks", passes_a_fix_that_blocks)),
        long(trial("quitting_releases_a_lock", quitting_releases_a_lock)),
    ]
}

/// Checks two clients that run `sql`, and returns the JSON objects after the header.
fn run(client: &Path, options: &[&[&str]], sql: &str, code: i32) -> Result<Vec<Value>, Failed> {
    let output = crate::rowlock_command()
        .args(["run", "--format", "json", "--setup", "mysql-jobs.sql"])
        .args(options.concat())
        .arg("--")
        .arg(client)
        .args(["--no-defaults", "--skip-ssl", "test", "-e", sql])
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/live/proxy"))
        .output()?;
    crate::commands::json_results(&output, code)
}

fn confirms_a_race(client: &Path) -> Result<(), Failed> {
    // At REPEATABLE READ, MariaDB 11.8 ends the race with an error instead.
    let claim = format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {CLAIM}");
    let options = ["--on", "sim:mariadb", "--confirm"];
    let lines = run(client, &[&RUNS_ONCE, &options], &claim, 1)?;
    assert_eq!(lines[1]["verdict"], "confirmed", "{lines:?}");
    Ok(())
}

fn passes_a_fix_that_blocks(client: &Path) -> Result<(), Failed> {
    let locking = CLAIM.replace("LIMIT 1", "LIMIT 1 FOR UPDATE");
    let lines = run(client, &[&RUNS_ONCE, &["--on", "mariadb"]], &locking, 0)?;
    // The second SELECT comes before the first UPDATE, before the first COMMIT, or after it.
    // Either copy can be the first.
    assert_eq!(lines[0]["verdict"], "holds", "{lines:?}");
    assert_eq!(lines[0]["orders"], 6);
    Ok(())
}

fn quitting_releases_a_lock(client: &Path) -> Result<(), Failed> {
    let sql = "DO GET_LOCK('a', 0); UPDATE job SET runs = runs + 1";
    let lines = run(client, &[&["--on", "mariadb"]], sql, 0)?;
    assert_eq!(lines[0]["verdict"], "holds", "{lines:?}");
    Ok(())
}
