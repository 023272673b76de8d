//! The pipe to which a program writes its events, one per line.
//!
//! Unlike a file, a pipe needs no disk space and cannot be truncated, so no event is lost. It has a
//! path, by which a descendant that has not inherited the descriptor can open it.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use nix::libc::O_NONBLOCK;
use nix::sys::stat::Mode;
use rustix::event::{PollFd, PollFlags};
use tempfile::TempDir;

use crate::sockets::read_available;
use crate::{ProgramError, procfs};

/// The environment variable that gives a program the path of the pipe to which it reports events,
/// such as `job 1 handled`.
pub(crate) const PATH_VARIABLE: &str = "ROWLOCK_EVENT_FILE";

/// The name of the environment variable that tells a program the descriptor of the event pipe, and
/// the number of that descriptor.
pub(crate) const DESCRIPTOR: (&str, i32) = ("ROWLOCK_EVENT_FD", 3);

/// The maximum number of bytes of events that a program may write to the pipe in one run.
pub(crate) const TOTAL_BYTES_MAX: usize = 1 << 20;

/// The start of a line that is not an event. Rowlock's [script for Python](crate::python) writes one
/// for each connection that is open at the program's exit, and ends it with the connection's local port.
const OPEN_AT_EXIT: &[u8] = b"\0open at exit ";

/// A clone has the events so far, and reads from the same pipe.
#[derive(Clone, Debug)]
pub(crate) struct Events {
    reader: Arc<File>,
    writer: Arc<OwnedFd>,
    pub(crate) path: PathBuf,
    /// The temporary directory that contains the pipe, if it is a named pipe.
    _directory: Option<Arc<TempDir>>,
    /// `bytes` has everything that has been read from the pipe. `taken` is the number of those
    /// bytes that `take` has already consumed.
    bytes: Vec<u8>,
    taken: usize,
}

impl Events {
    /// Creates the pipe. For a confined program, `shares` is a directory that both the program and
    /// this process can access, and a named pipe is created there. Such a program cannot open an
    /// anonymous pipe through this process's descriptors in `/proc`.
    pub(crate) fn create(shares: Option<&Path>) -> io::Result<Events> {
        // A pipe without a name is not left behind if this process is killed.
        let (reader, writer, path, directory) = if shares.is_none() && procfs::is_available() {
            let (reader, writer) = io::pipe()?;
            rustix::io::ioctl_fionbio(&reader, true)?;
            let path = format!("/proc/{}/fd/{}", std::process::id(), writer.as_raw_fd());
            let reader = File::from(OwnedFd::from(reader));
            (reader, OwnedFd::from(writer), PathBuf::from(path), None)
        } else {
            let parent = shares.map_or_else(std::env::temp_dir, Path::to_owned);
            let directory = TempDir::with_prefix_in("rowlock-events-", parent)?;
            let path = directory.path().join("events");
            nix::unistd::mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR)?;
            let reader = File::options()
                .read(true)
                .custom_flags(O_NONBLOCK)
                .open(&path)?;
            let writer = File::options().write(true).open(&path)?;
            (reader, OwnedFd::from(writer), path, Some(directory))
        };
        Ok(Events {
            reader: Arc::new(reader),
            writer: Arc::new(writer),
            path,
            _directory: directory.map(Arc::new),
            bytes: Vec::new(),
            taken: 0,
        })
    }

    /// Passes the pipe to a command.
    pub(crate) fn configure(&self, command: &mut Command) -> io::Result<()> {
        let (variable, number) = DESCRIPTOR;
        rowlock_supervisor::inherit_descriptor(command, self.writer.try_clone()?, number);
        command.env(variable, number.to_string());
        command.env(PATH_VARIABLE, &self.path);
        Ok(())
    }

    pub(crate) fn interest(&self) -> PollFd<'_> {
        PollFd::new(&self.reader, PollFlags::IN)
    }

    /// Empties the pipe. Returns whether it held anything, which may have unblocked the program.
    pub(crate) fn read(&mut self) -> Result<bool, ProgramError> {
        let known = self.bytes.len();
        while self.bytes.len() <= TOTAL_BYTES_MAX {
            let length = self.bytes.len();
            read_available(&*self.reader, &mut self.bytes);
            if self.bytes.len() == length {
                return Ok(length > known);
            }
        }
        Err(ProgramError::TooManyEvents)
    }

    /// Empties the pipe without keeping what it held.
    pub(crate) fn discard_pending(&self) {
        read_available(&*self.reader, &mut Vec::new());
    }

    /// Returns whether the bytes that [`take`](Self::take) has yet to consume end in the middle of a line.
    pub(crate) fn has_unfinished_line(&self) -> bool {
        self.bytes[self.taken..]
            .last()
            .is_some_and(|byte| *byte != b'\n')
    }

    /// Returns the lines that have been read since the last call and are not blank, without a byte order mark.
    /// A line can arrive in several writes, so a last one without a line break counts only if the program `is_waiting`.
    pub(crate) fn take(&mut self, is_waiting: bool) -> Vec<String> {
        let mut new = &self.bytes[self.taken..];
        if !is_waiting {
            let last_break = new.iter().rposition(|byte| *byte == b'\n');
            new = &new[..last_break.map_or(0, |at| at + 1)];
        }
        self.taken += new.len();
        new.split(|byte| *byte == b'\n')
            .filter(|line| !line.starts_with(OPEN_AT_EXIT))
            .map(|line| {
                String::from_utf8_lossy(line)
                    .replace('\u{feff}', "")
                    .trim()
                    .to_owned()
            })
            .filter(|line| !line.is_empty())
            .collect()
    }

    /// Returns the local ports of the connections that have been reported as open at the program's exit.
    pub(crate) fn ports_open_at_exit(&self) -> impl Iterator<Item = u16> {
        let lines = self.bytes.split(|byte| *byte == b'\n');
        lines.filter_map(|line| {
            let port = line.strip_prefix(OPEN_AT_EXIT)?;
            str::from_utf8(port).ok()?.parse().ok()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_ends_at_a_line_break_or_at_a_wait() {
        let mut events = Events::create(None).unwrap();
        events.bytes.extend("\u{feff}job 1 handled\njob".as_bytes());
        assert_eq!(events.take(false), ["job 1 handled"]);
        assert!(events.has_unfinished_line());
        events.bytes.extend(b" 2 handled");
        assert!(events.take(false).is_empty());
        assert_eq!(events.take(true), ["job 2 handled"]);
        assert!(!events.has_unfinished_line());
    }
}
