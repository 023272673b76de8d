//! Skips tests whose server is not installed.

use libtest_mimic::Trial;
use rowlock_model::{Dialect, ServerVersion};
use rowlock_real::server::{Installed, pgbouncer_installed};
use rowlock_testing::needs_program;

/// Ignores a test if its server is not installed; see [`needs_program`].
pub(crate) fn needs(trial: Trial, dialect: Dialect, found: &[Installed]) -> Trial {
    let is_installed = found.iter().any(|server| server.dialect == dialect);
    needs_program(trial, dialect, is_installed)
}

/// Marks a test that needs one version of its server; see [`rowlock_testing::needs_version`].
pub(crate) fn needs_version(trial: Trial, version: ServerVersion, found: &[Installed]) -> Trial {
    let is_installed = found
        .iter()
        .any(|server| server.server_version() == Some(version));
    rowlock_testing::needs_version(trial, version, is_installed)
}

/// Ignores a test if it needs a pooler and none is installed; see [`needs_program`].
pub(crate) fn needs_pooler(trial: Trial, is_needed: bool) -> Trial {
    needs_program(trial, "PgBouncer", !is_needed || pgbouncer_installed())
}
