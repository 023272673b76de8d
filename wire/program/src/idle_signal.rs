//! The named pipe through which a program is told that it is idle.
//!
//! A program asks for the signal by opening the pipe for reading. The kernel refuses to open a pipe for
//! writing while it has no reader, so one system call shows whether the program has asked. The signal is
//! a line, followed by the end of the file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::libc::O_NONBLOCK;
use nix::sys::stat::Mode;

use crate::files::OwnDirectory;

/// The variable that holds the path of the pipe.
pub(crate) const PATH_VARIABLE: &str = "ROWLOCK_IDLE_FILE";

/// The advice for a program that is told that it is idle while it sleeps before its work.
pub const START_UP_ADVICE: &str = "a worker counts as idle in any sleep, also at its start or in a \
    handler; let it wait for the idle signal only after that sleep, or let it finish its work when \
    it is told to stop";

/// Explains why a check shows nothing about `sql`, which the program `name` sends only after a sleep in
/// which it was told that it is idle.
pub fn describe_early_stop(name: &str, sql: &str) -> String {
    let statement = Vec::from_iter(sql.split_whitespace()).join(" ");
    format!("`{name}` always stopped as idle before it had sent: {statement}")
}

#[derive(Debug)]
pub(crate) struct IdleSignal {
    pub(crate) path: PathBuf,
    /// Our end, once the pipe has had a reader. Closing it would send the end of the file.
    writer: Option<File>,
    /// Holds the pipe. Confined programs see it too.
    _directory: Arc<OwnDirectory>,
}

fn create_pipe(path: &Path) -> io::Result<()> {
    Ok(nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR)?)
}

impl IdleSignal {
    pub(crate) fn create() -> io::Result<IdleSignal> {
        static CREATED: AtomicU64 = AtomicU64::new(0);
        let directory = OwnDirectory::get()?;
        // The length of a variable affects the addresses in a program, so it is the same in every run.
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let path = directory.path().join(format!("idle-{number:010}"));
        create_pipe(&path)?;
        Ok(IdleSignal {
            path,
            writer: None,
            _directory: directory,
        })
    }

    /// Returns whether the program waits for the signal.
    pub(crate) fn is_awaited(&mut self) -> bool {
        let mut options = File::options();
        options.write(true).custom_flags(O_NONBLOCK);
        self.writer = options.open(&self.path).ok();
        self.writer.is_some()
    }

    /// Sends the signal to the readers that [`is_awaited`](Self::is_awaited) has found.
    pub(crate) fn send(&mut self) -> io::Result<()> {
        // A reader that keeps the old pipe open has had its signal, and must not count as asking again.
        fs::remove_file(&self.path)?;
        create_pipe(&self.path)?;
        if let Some(mut writer) = self.writer.take() {
            // A program with real clocks may have stopped waiting in the meantime.
            let _ = writer.write_all(b"idle\n");
        }
        Ok(())
    }
}

impl Drop for IdleSignal {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
