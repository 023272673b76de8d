//! The named pipe through which a program is told that it is idle, so that a polling worker can
//! shut down instead of running forever.
//!
//! A program asks for the signal by opening the pipe for reading. The kernel refuses to open a pipe for
//! writing while it has no reader, so one system call shows whether the program has asked. The signal is
//! a line, followed by the end of the file.
//!
//! A worker that catches up on missed polls may have the pipe open only for a moment between two of them.
//! For such a worker, the line is *posted*: it stays in the pipe until the worker reads it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::libc::O_NONBLOCK;
use nix::sys::stat::Mode;

use crate::files::OwnDirectory;

/// The environment variable with the path of the named pipe through which Rowlock tells a worker
/// that it is idle and may shut down.
pub(crate) const PATH_VARIABLE: &str = "ROWLOCK_IDLE_FILE";

const LINE: &[u8] = b"idle\n";

/// The advice to show if a worker got the idle signal, and shut down, during a sleep that came
/// before or in the middle of its work.
pub const START_UP_ADVICE: &str = "Rowlock tells a worker that it is idle during any sleep, even \
    one before its first poll or in the middle of a job; make the worker wait for the idle signal \
    (`db.idle()` in Rust, or the pipe in ROWLOCK_IDLE_FILE) only after that sleep, or make it \
    finish its current job before it stops";

#[derive(Debug)]
pub(crate) struct IdleSignal {
    pub(crate) path: PathBuf,
    /// The path that the pipe has instead while it is [hidden](Self::hide).
    hidden_path: Option<PathBuf>,
    /// Rowlock's end of the pipe, once the program has opened the pipe or a signal has been left in
    /// it. It is kept open, because closing it would give the program the end of the file, which it
    /// would take for the signal.
    writer: Option<File>,
    is_posted: bool,
    /// Keeps alive the directory that contains the pipe, which confined programs can access too.
    directory: Arc<OwnDirectory>,
}

fn create_pipe(path: &Path) -> io::Result<()> {
    Ok(nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR)?)
}

/// Returns a path in `directory` that no pipe has had.
fn new_path(directory: &OwnDirectory) -> PathBuf {
    static CREATED: AtomicU64 = AtomicU64::new(0);
    // The number is padded so that the path has the same length in every run. The length of an
    // environment variable affects the memory addresses in a program.
    let number = CREATED.fetch_add(1, Ordering::Relaxed);
    directory.path().join(format!("idle-{number:010}"))
}

impl IdleSignal {
    pub(crate) fn create() -> io::Result<IdleSignal> {
        let directory = OwnDirectory::get()?;
        IdleSignal::create_at(new_path(&directory), directory)
    }

    /// Creates the signal for a copy of the program, which expects its pipe at the same path. All
    /// other pipes for that path must be [hidden](Self::hide).
    pub(crate) fn create_in_place(&self) -> io::Result<IdleSignal> {
        IdleSignal::create_at(self.path.clone(), Arc::clone(&self.directory))
    }

    fn create_at(path: PathBuf, directory: Arc<OwnDirectory>) -> io::Result<IdleSignal> {
        create_pipe(&path)?;
        Ok(IdleSignal {
            path,
            hidden_path: None,
            writer: None,
            is_posted: false,
            directory,
        })
    }

    /// Moves the pipe away from its path, so that another copy of the program can have its own pipe
    /// there. A program that has opened the pipe, or is waiting to do so, is not affected.
    pub(crate) fn hide(&mut self) -> io::Result<()> {
        if self.hidden_path.is_none() {
            let hidden_path = new_path(&self.directory);
            fs::rename(&self.path, &hidden_path)?;
            self.hidden_path = Some(hidden_path);
        }
        Ok(())
    }

    /// Moves a [hidden](Self::hide) pipe back to its path.
    pub(crate) fn show(&mut self) -> io::Result<()> {
        self.hidden_path
            .take()
            .map_or(Ok(()), |hidden_path| fs::rename(hidden_path, &self.path))
    }

    /// Returns whether the program has the pipe open for reading, which is how it asks to be told
    /// when it is idle.
    pub(crate) fn is_awaited(&mut self) -> bool {
        let mut options = File::options();
        options.write(true).custom_flags(O_NONBLOCK);
        self.writer = options.open(&self.path).ok();
        self.writer.is_some()
    }

    /// Tells the program that it is idle, by writing a line to the pipe. Nothing is written unless
    /// [`is_awaited`](Self::is_awaited) has found a reader.
    pub(crate) fn send(&mut self) -> io::Result<()> {
        if let Some(mut writer) = self.replace_pipe()? {
            // A program with real clocks may have stopped waiting in the meantime.
            let _ = writer.write_all(LINE);
        }
        Ok(())
    }

    /// Writes the line that tells the program that it is idle, even if the program does not have
    /// the pipe open. The line stays in the pipe for the next reader.
    pub(crate) fn post(&mut self) -> io::Result<()> {
        let mut options = File::options();
        // Linux keeps the content of a pipe for as long as one end is open for both directions.
        options.read(true).write(true).custom_flags(O_NONBLOCK);
        self.writer
            .insert(options.open(&self.path)?)
            .write_all(LINE)?;
        self.is_posted = true;
        Ok(())
    }

    pub(crate) fn is_posted(&self) -> bool {
        self.is_posted
    }

    /// Returns whether the program has read the signal that [`post`](Self::post) left in the pipe.
    pub(crate) fn is_collected(&self) -> bool {
        let is_empty = |pipe: &File| rustix::io::ioctl_fionread(pipe) == Ok(0);
        self.is_posted && self.writer.as_ref().is_some_and(is_empty)
    }

    /// Replaces the named pipe with a new one at the same path, and returns Rowlock's end of the
    /// old one. A program asks for the signal by having the pipe open. Without the replacement, a
    /// reader that keeps it open after its signal would seem to be asking again.
    pub(crate) fn replace_pipe(&mut self) -> io::Result<Option<File>> {
        fs::remove_file(&self.path)?;
        create_pipe(&self.path)?;
        self.is_posted = false;
        Ok(self.writer.take())
    }
}

impl Drop for IdleSignal {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.hidden_path.as_ref().unwrap_or(&self.path));
    }
}
