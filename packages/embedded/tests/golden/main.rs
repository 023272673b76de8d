//! Runs the golden scripts in `sim/tests/scripts` on the simulated and the real servers.
//!
//! | test | check |
//! | --- | --- |
//! | `simulated::SERVER/SCRIPT` | the simulator prints the script's expected output |
//! | `live::SERVER/SCRIPT` | so does the real server, except for `pinned/SERVER.txt` |
//! | `confirm::NAME` | the library confirms or refutes a counterexample on a real server |
//! | `versions::SERVER-N` | another version of PostgreSQL or MySQL agrees with its simulator (run by `.ci/deep`) |
//! | `omissions::SERVER` | `pinned/SERVER-omitted.txt` lists all that `live` leaves out |
//!
//! The tests for a server that is not installed are listed as ignored, with the reason. With
//! `ROWLOCK_REQUIRE_LIVE=1` they fail instead. With `UPDATE_GOLDENFILES=1`, each test rewrites the
//! file that it compares with. The script language is described in [`script`].

mod confirm;
mod live;
mod omissions;
mod output;
mod pins;
mod script;
mod simulated;

use std::sync::Arc;

use libtest_mimic::{Arguments, Trial};
use rowlock_embedded::{DatabaseName, DefaultVersions, Dialect, ServerVersion};
use rowlock_real::server::installed;
use rowlock_testing::{deep, long_if, needs_version};

use live::LiveSuite;
use script::Script;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const DIALECTS: [Dialect; 4] = [
    Dialect::Postgres,
    Dialect::MySql,
    Dialect::MariaDb,
    Dialect::Sqlite,
];

fn main() -> Result<()> {
    let arguments = Arguments::from_args();
    let found = installed();
    let mut trials = confirm::trials(&found);
    let mut suites = Vec::new();
    for dialect in DIALECTS {
        let scripts = Script::load_all(dialect)?;
        let suite = Arc::new(LiveSuite::new(dialect));
        let recorded = recorded_version(dialect);
        let is_installed = found.iter().any(|server| match dialect {
            Dialect::Sqlite => server.dialect == dialect,
            _ => server.server_version() == Some(recorded),
        });
        for script in &scripts {
            let name = format!("{}/{}", dialect.name(), script.name);
            let simulated = script.clone();
            trials.push(test(format!("simulated::{name}"), move || {
                simulated::check(&simulated)
            }));
            let suite = Arc::clone(&suite);
            let script = script.clone();
            let live = test(format!("live::{name}"), move || suite.check(&script));
            let live = needs_version(live, recorded, is_installed);
            trials.push(long_if(dialect != Dialect::Sqlite, live));
        }
        trials.push(test(format!("omissions::{}", dialect.name()), move || {
            pins::check_scripts_exist(dialect, &scripts)?;
            omissions::check(dialect, &scripts)
        }));
        suites.push(suite);
    }
    for dialect in [Dialect::Postgres, Dialect::MySql] {
        for version in ServerVersion::all_of(dialect).filter(|v| *v != recorded_version(dialect)) {
            let name = format!("versions::{dialect}-{}", version.number());
            trials.push(deep(test(name, move || check_other_version(version))));
        }
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    // Dropping a suite stops its servers.
    for suite in suites {
        suite.print_totals();
    }
    conclusion.exit()
}

/// Returns the version on which the scripts of a dialect were recorded.
fn recorded_version(dialect: Dialect) -> ServerVersion {
    DefaultVersions::RECORDED.resolve(DatabaseName::Product(dialect))
}

/// Compares a real server of another version with its simulator, on all scripts of its dialect.
fn check_other_version(version: ServerVersion) -> Result<()> {
    let suite = LiveSuite::new(version.dialect());
    let mut failures = Vec::new();
    for mut script in Script::load_all(version.dialect())? {
        script.other = Some(version);
        if let Err(error) = suite.check(&script) {
            failures.push(format!("{}: {error}", script.name));
        }
    }
    suite.print_totals();
    if failures.is_empty() {
        Ok(())
    } else {
        Err(failures.join("\n").into())
    }
}

fn test(name: String, run: impl FnOnce() -> Result<()> + Send + 'static) -> Trial {
    Trial::test(name, || Ok(run()?))
}

/// Returns whether the tests should rewrite their expected results.
fn is_updating() -> bool {
    std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1")
}
