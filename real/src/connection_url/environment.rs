//! The sources of the values that a PostgreSQL URL omits.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::unistd::{Uid, User};

/// Everything that the meaning of a URL depends on, apart from its text.
pub(crate) trait Environment {
    /// Returns the value of an environment variable, unless it is unset or empty.
    fn variable(&self, name: &str) -> Option<String>;

    /// Returns the name of the operating system user.
    fn user_name(&self) -> Option<String>;

    fn home_directory(&self) -> Option<PathBuf>;

    fn exists(&self, path: &Path) -> bool;

    /// Returns the contents of a file, unless other users have access to it.
    fn read_private_file(&self, path: &Path) -> Option<String>;
}

/// The environment of this process.
pub(crate) struct ProcessEnvironment;

impl Environment for ProcessEnvironment {
    fn variable(&self, name: &str) -> Option<String> {
        let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
        Some(value.to_string_lossy().into_owned())
    }

    fn user_name(&self) -> Option<String> {
        Some(User::from_uid(Uid::effective()).ok()??.name)
    }

    fn home_directory(&self) -> Option<PathBuf> {
        std::env::home_dir()
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn read_private_file(&self, path: &Path) -> Option<String> {
        let metadata = std::fs::metadata(path).ok()?;
        if !metadata.is_file() || metadata.permissions().mode() & 0o077 != 0 {
            return None;
        }
        Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned())
    }
}
