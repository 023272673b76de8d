//! Support code shared by the tests of the simulated and the live databases. Other crates use it
//! only as a dev-dependency.

pub mod anomaly;
pub mod mysqltest;
#[cfg(feature = "servers")]
pub mod needs;
pub mod portable;

use std::fmt::Display;
use std::time::Duration;

use libtest_mimic::Trial;
use rowlock_model::{DatabaseName, DefaultVersions, ServerVersion};

/// Returns whether `ROWLOCK_REQUIRE_LIVE` is set, which turns a missing server into a failure.
pub fn is_live_required() -> bool {
    std::env::var_os("ROWLOCK_REQUIRE_LIVE").is_some_and(|value| value != "0")
}

/// Returns whether the long tests run, and whether tests with many inputs use all of them instead
/// of a sample. That is so in an optimized build, and if `ROWLOCK_FULL_TESTS` is set, as it is by
/// `./test --all`.
pub fn is_full_run() -> bool {
    let is_requested = std::env::var_os("ROWLOCK_FULL_TESTS").is_some_and(|value| value != "0");
    is_requested || !cfg!(debug_assertions)
}

/// Blocks until `condition` returns true.
///
/// There is no deadline, because any deadline is too short on some machine. If the condition never
/// holds, `./test` ends the test and reports its name.
pub fn wait_until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Marks a test as long, so that it is ignored except in a [full run](is_full_run). This is the
/// counterpart of `#[ignore = "long"]` in the standard harness.
pub fn long(trial: Trial) -> Trial {
    if is_full_run() {
        return trial;
    }
    trial.with_kind("long").with_ignored_flag(true)
}

/// Marks a test as [`long`] if `is_long` is true.
pub fn long_if(is_long: bool, trial: Trial) -> Trial {
    if is_long { long(trial) } else { trial }
}

/// Marks a test that takes minutes. Only `.ci/deep` runs it, by passing `--ignored`.
pub fn deep(trial: Trial) -> Trial {
    trial.with_kind("run by .ci/deep").with_ignored_flag(true)
}

/// Marks a test as ignored, with the reason, if `program` is not installed. With
/// `ROWLOCK_REQUIRE_LIVE=1` the test runs anyway and fails.
pub fn needs_program(trial: Trial, program: impl Display, is_installed: bool) -> Trial {
    if is_installed {
        return trial;
    }
    let is_ignored = trial.has_ignored_flag() || !is_live_required();
    trial
        .with_kind(format!("{program} is not installed: see ./provision"))
        .with_ignored_flag(is_ignored)
}

/// Marks a test that needs one particular version of a server, as [`needs_program`] does.
///
/// Plain `./test` fetches only the default version of each server. A test of another version, such
/// as PostgreSQL 15, is therefore [`long`], even on a machine that has that version.
pub fn needs_version(trial: Trial, version: ServerVersion, is_installed: bool) -> Trial {
    let default = DefaultVersions::default().resolve(DatabaseName::Product(version.dialect()));
    let trial = needs_program(trial, version, is_installed);
    long_if(version != default, trial)
}
