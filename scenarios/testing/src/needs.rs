//! Skips tests whose server is not installed.

use libtest_mimic::Trial;
use rowlock_model::{Dialect, ServerVersion};
use rowlock_real::server::{Installed, pgbouncer_installed};

use crate::needs_program;

/// Ignores a test if no version of its server is installed; see [`needs_program`].
pub fn needs(trial: Trial, dialect: Dialect, installed: &[Installed]) -> Trial {
    let is_installed = installed.iter().any(|server| server.dialect == dialect);
    needs_program(trial, dialect, is_installed)
}

/// Marks a test that needs one version of its server; see [`crate::needs_version`].
pub fn needs_version(trial: Trial, version: ServerVersion, installed: &[Installed]) -> Trial {
    match version {
        // SQLite is built in, and its description has no version number.
        ServerVersion::Sqlite => needs(trial, version.dialect(), installed),
        _ => {
            let mut versions = installed.iter().map(Installed::server_version);
            let is_installed = versions.any(|found| found == Some(version));
            crate::needs_version(trial, version, is_installed)
        }
    }
}

/// Ignores a test if it needs a pooler and none is installed; see [`needs_program`].
pub fn needs_pooler(trial: Trial, is_needed: bool) -> Trial {
    needs_program(trial, "PgBouncer", !is_needed || pgbouncer_installed())
}

/// Ignores a test on the platforms where Rowlock cannot confine a program or redirect its connections.
pub fn needs_supervisor(trial: Trial) -> Trial {
    if cfg!(target_os = "linux") {
        return trial;
    }
    let trial = trial.with_kind("needs Linux");
    trial.with_ignored_flag(true)
}
