//! Private temporary directories, which are removed however this process ends.

use std::fs::Permissions;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, PipeWriter, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use tempfile::TempDir;

/// Creates a temporary directory that only the current user can access and whose path is short
/// enough to hold a Unix socket. It is removed on drop, or else when this process has ended.
///
/// # Errors
/// Fails if the directory cannot be created.
pub fn private_directory(kind: &str) -> io::Result<TempDir> {
    tempfile::Builder::new()
        .prefix(&format!("rowlock-{kind}-{}", SWEEPER.token))
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(&SWEEPER.parent)
}

/// Returns a copy of the pipe to the shell that removes leftover private directories, for a child
/// process that uses such a directory. The shell waits until every copy is closed. Otherwise a
/// child that outlives this process could create a directory again after its removal.
pub(crate) fn delay_sweep() -> io::Result<Stdio> {
    match &SWEEPER.pipe {
        Some(pipe) => pipe.try_clone().map(Stdio::from),
        None => Ok(Stdio::null()),
    }
}

/// A shell that removes the private directories of this process when the pipe to it closes.
struct Sweeper {
    parent: PathBuf,
    /// The part of a directory's name that identifies this process.
    token: String,
    /// The write end of the pipe to the shell, or `None` if the shell could not be started. That is
    /// no error, because database sessions must also work on a system without a shell.
    pipe: Option<PipeWriter>,
}

const SWEEP_SCRIPT: &str = r#"
trap '' INT HUP TERM
read -r _
rm -rf "$1"/rowlock-*-"$2"??????
"#;

static SWEEPER: LazyLock<Sweeper> = LazyLock::new(|| {
    // Unix socket paths are limited to about 100 bytes.
    let parent = std::path::absolute(std::env::temp_dir()).ok();
    let parent = parent.filter(|parent| parent.as_os_str().len() <= 50);
    let parent = parent.unwrap_or_else(|| PathBuf::from("/tmp"));
    let token = format!("{:010x}", RandomState::new().hash_one(0) >> 24);
    let pipe = io::pipe().and_then(|(reader, writer)| {
        let mut sweeper = shell(SWEEP_SCRIPT, "rowlock-sweeper");
        sweeper.arg(&parent).arg(&token).stdin(reader).spawn()?;
        Ok(writer)
    });
    Sweeper {
        parent,
        token,
        pipe: pipe.ok(),
    }
});

/// Returns a command that runs `script` under the name `name`, with its input from a pipe. It runs
/// in its own process group, so that Ctrl-C in a terminal does not reach it.
pub(crate) fn shell(script: &str, name: &str) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", script, name])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0);
    shell
}

/// Guards a directory while it is being populated. The directory is removed unless
/// [`keep`](Self::keep) is called, even if this process is killed.
#[derive(Debug)]
pub(crate) struct CleanupGuard(Child);

/// A shell script that removes `$1` if standard input closes before a line is read.
const CLEANUP_SCRIPT: &str = r#"
trap '' INT HUP TERM
read -r _ || rm -rf "$1"
"#;

impl CleanupGuard {
    /// Starts guarding `directory`.
    pub(crate) fn new(directory: &Path) -> io::Result<CleanupGuard> {
        let mut shell = shell(CLEANUP_SCRIPT, "rowlock-cleanup");
        shell.arg(directory).spawn().map(CleanupGuard)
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
        let abandoned = private.path().join("left");
        let retained = private.path().join("kept");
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
