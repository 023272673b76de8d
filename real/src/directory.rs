//! Private temporary directories, and cleanup of directories that are left incomplete.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

/// A temporary directory that only the current user can access. It is removed on drop.
#[derive(Debug)]
pub(crate) struct PrivateDirectory(PathBuf);

impl PrivateDirectory {
    /// Creates a directory whose path is short enough to hold a Unix socket.
    pub(crate) fn create(kind: &str) -> io::Result<PrivateDirectory> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let mut parent = std::env::temp_dir();
        // Unix socket paths are limited to about 100 bytes.
        if parent.as_os_str().len() > 50 {
            parent = PathBuf::from("/tmp");
        }
        loop {
            let number = NEXT.fetch_add(1, Ordering::Relaxed);
            let path = parent.join(format!("rowlock-{kind}-{}-{number}", std::process::id()));
            let mut builder = std::fs::DirBuilder::new();
            std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
            match builder.create(&path) {
                Ok(()) => return Ok(PrivateDirectory(path)),
                // Never reuse a directory: it is left over from an earlier process with this PID,
                // or belongs to another user.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the path of the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for PrivateDirectory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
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
            .args(["-c", CLEANUP_SCRIPT, "rowlock-watcher"])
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
    fn incomplete_directory_is_removed() -> io::Result<()> {
        let private = PrivateDirectory::create("watched")?;
        let (left, kept) = (private.path().join("left"), private.path().join("kept"));
        for directory in [&left, &kept] {
            std::fs::create_dir(directory)?;
            std::fs::write(directory.join("file"), "text")?;
        }
        drop(CleanupGuard::new(&left)?);
        CleanupGuard::new(&kept)?.keep()?;
        assert!(!left.exists());
        assert!(kept.join("file").exists());
        Ok(())
    }
}
