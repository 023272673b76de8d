//! Skips pooler tests if PgBouncer is not installed.

use libtest_mimic::Trial;
use rowlock_real::server::pgbouncer_installed;

/// Like [`needs`](crate::needs::needs), but ignores the test if it needs a pooler and none is
/// installed.
pub(crate) fn needs_pooler(trial: Trial, is_needed: bool) -> Trial {
    if !is_needed || pgbouncer_installed() {
        return trial;
    }
    let required = std::env::var_os("ROWLOCK_REQUIRE_LIVE").is_some_and(|v| v != "0");
    trial
        .with_kind("PgBouncer is not installed: see ./provision")
        .with_ignored_flag(!required)
}
