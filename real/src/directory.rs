//! Private temporary directories, and cleanup of directories that are left incomplete.

use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

/// Creates a temporary directory that only the current user can access and whose path is short
/// enough to hold a Unix socket. It is removed on drop.
pub(crate) fn private_directory(kind: &str) -> io::Result<TempDir> {
    let mut parent = std::env::temp_dir();
    // Unix socket paths are limited to about 100 bytes.
    if parent.as_os_str().len() > 50 {
        parent = PathBuf::from("/tmp");
    }
    tempfile::Builder::new()
        .prefix(&format!("rowlock-{kind}-"))
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
}

/// Guards a directory while it is being populated. The directory is removed unless
/// [`keep`](Self::keep) is called, even if this process is killed.
#[derive(Debug)]
pub(crate) struct CleanupGuard(Child);

/// A shell script that removes `$1` if standard input closes before a line is read. It runs in its
/// own process group, so that Ctrl-C in a terminal does not reach it.
const CLEANUP_SCRIPT: &str = r#"
trap '' INT HUP TERM
read -r _ || rm -rf "$1"
"#;

impl CleanupGuard {
    /// Starts guarding `directory`.
    pub(crate) fn new(directory: &Path) -> io::Result<CleanupGuard> {
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", CLEANUP_SCRIPT, "rowlock-cleanup"])
            .arg(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0);
        shell.spawn().map(CleanupGuard)
    }

    /// Disarms the guard and keeps the directory.
    pub(crate) fn keep(mut self) -> io::Result<()> {
        self.0
            .stdin
            .take()
            .map_or(Ok(()), |mut pipe| pipe.write_all(b"\n"))
    }
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_directory_is_private_and_temporary() -> io::Result<()> {
        let directory = private_directory("mode")?;
        let path = directory.path().to_owned();
        assert_eq!(path.metadata()?.permissions().mode() & 0o777, 0o700);
        drop(directory);
        assert!(!path.exists());
        Ok(())
    }

    #[test]
    fn incomplete_directory_is_removed() -> io::Result<()> {
        let private = private_directory("watched")?;
        let (abandoned, retained) = (private.path().join("left"), private.path().join("kept"));
        for directory in [&abandoned, &retained] {
            std::fs::create_dir(directory)?;
            std::fs::write(directory.join("file"), "text")?;
        }
        drop(CleanupGuard::new(&abandoned)?);
        CleanupGuard::new(&retained)?.keep()?;
        assert!(!abandoned.exists());
        assert!(retained.join("file").exists());
        Ok(())
    }
}
