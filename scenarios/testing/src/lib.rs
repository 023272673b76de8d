//! Support code shared by the tests of the simulated and the live databases. Other crates use it
//! only as a dev-dependency.

pub mod anomaly;
pub mod mysqltest;
pub mod portable;

use std::fmt::Display;

use libtest_mimic::Trial;

/// Returns whether `ROWLOCK_REQUIRE_LIVE` is set, which turns a missing server into a failure.
pub fn is_live_required() -> bool {
    std::env::var_os("ROWLOCK_REQUIRE_LIVE").is_some_and(|value| value != "0")
}

/// Returns whether tests should use their full input sizes, which need optimized engines. `./test`
/// builds those with debug assertions, and therefore sets `ROWLOCK_FULL_TESTS`.
pub fn is_full_run() -> bool {
    let is_requested = std::env::var_os("ROWLOCK_FULL_TESTS").is_some_and(|value| value != "0");
    is_requested || !cfg!(debug_assertions)
}

/// Marks a test as ignored, with the reason, if `program` is not installed. With
/// `ROWLOCK_REQUIRE_LIVE=1` the test runs anyway and fails.
pub fn needs_program(trial: Trial, program: impl Display, is_installed: bool) -> Trial {
    if is_installed {
        return trial;
    }
    trial
        .with_kind(format!("{program} is not installed: see ./provision"))
        .with_ignored_flag(!is_live_required())
}
