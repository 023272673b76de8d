//! Skips tests whose server is not installed.

use libtest_mimic::Trial;
use rowlock_model::Dialect;
use rowlock_real::server::Installed;

/// Marks a test as ignored, with the reason, if its server is not installed. With
/// `ROWLOCK_REQUIRE_LIVE=1` the test runs anyway and fails.
pub(crate) fn needs(trial: Trial, dialect: Dialect, found: &[Installed]) -> Trial {
    if found.iter().any(|server| server.dialect == dialect) {
        return trial;
    }
    let required = std::env::var_os("ROWLOCK_REQUIRE_LIVE").is_some_and(|v| v != "0");
    trial
        .with_kind(format!("{dialect} is not installed: see ./provision"))
        .with_ignored_flag(!required)
}
