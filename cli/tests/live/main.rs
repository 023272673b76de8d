//! Tests that need a database server or files downloaded by `./provision`.
//!
//! The tests for a server that is not installed are listed as ignored. With
//! `ROWLOCK_REQUIRE_LIVE=1` they fail instead.

#![expect(
    clippy::disallowed_methods,
    reason = "tests write their own input files"
)]

mod closures;
mod commands;
mod cross_check;
mod differential;
mod fallback;
mod findings;
mod isolation;
mod language;
mod mysql_proxy;
mod mysqltest;
mod prepared;
mod proxy;
mod races;
mod sandbox;
mod server_evidence;
mod traffic;
mod unforced;
mod warm;

use libtest_mimic::Arguments;
use rowlock_real::server;

/// Returns the `rowlock` command. It uses a real server only if its arguments ask for one.
fn rowlock_command() -> std::process::Command {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_rowlock"));
    command.env("ROWLOCK_REAL_SERVER", "never");
    command.env("ROWLOCK_FIXES", "never");
    command.env("ROWLOCK_TEST_NO_PROGRESS_LINES", "1");
    if !cfg!(target_os = "linux") {
        command.env("ROWLOCK_UNCONFINED", "1");
    }
    command
}

fn main() {
    isolation::play_role();
    traffic::play_role();
    prepared::play_role();
    races::play_role();
    warm::play_role();
    let arguments = Arguments::from_args();
    let installed = server::installed();
    // The slowest tests come first, so that the short ones fill the remaining threads.
    let mut trials = commands::trials(&installed);
    trials.extend(differential::trials(&installed));
    trials.extend(unforced::trials(&installed));
    trials.extend(language::trials(&installed));
    trials.extend(sandbox::trials(&installed));
    trials.extend(cross_check::trials(&installed));
    trials.extend(proxy::trials(&installed));
    trials.extend(prepared::trials(&installed));
    trials.extend(fallback::trials(&installed));
    trials.extend(server_evidence::trials(&installed));
    trials.extend(isolation::trials(&installed));
    trials.extend(traffic::trials(&installed));
    trials.extend(races::trials(&installed));
    trials.extend(warm::trials(&installed));
    trials.extend(findings::trials(&installed));
    trials.extend(closures::trials(&installed));
    trials.extend(mysql_proxy::trials(&installed));
    trials.extend(mysqltest::trials());
    libtest_mimic::run(&arguments, trials).exit();
}
