//! Skips tests whose server is not installed.

use libtest_mimic::Trial;
use rowlock_embedded::live::Installed;
use rowlock_embedded::{Dialect, ServerVersion};
use rowlock_testing::needs_program;

/// Ignores a test if no version of its server is installed; see [`needs_program`].
pub(crate) fn needs(trial: Trial, dialect: Dialect, installed: &[Installed]) -> Trial {
    let is_installed = installed.iter().any(|server| server.dialect == dialect);
    needs_program(trial, dialect, is_installed)
}

/// Marks a test that needs one version of its server; see [`rowlock_testing::needs_version`].
pub(crate) fn needs_version(
    trial: Trial,
    version: ServerVersion,
    installed: &[Installed],
) -> Trial {
    match version {
        // Each has only one simulated version, which stands for whatever release is installed.
        ServerVersion::MySql | ServerVersion::Sqlite => needs(trial, version.dialect(), installed),
        _ => {
            let mut versions = installed.iter().map(Installed::server_version);
            let is_installed = versions.any(|found| found == Some(version));
            rowlock_testing::needs_version(trial, version, is_installed)
        }
    }
}

/// Ignores a test on the platforms where Rowlock cannot confine a program or redirect its connections.
pub(crate) fn needs_supervisor(trial: Trial) -> Trial {
    if cfg!(all(target_os = "linux", target_arch = "x86_64")) {
        return trial;
    }
    let trial = trial.with_kind("needs Linux on x86-64");
    trial.with_ignored_flag(true)
}
