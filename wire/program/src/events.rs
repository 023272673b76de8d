//! The pipe to which a program writes its events, one per line.
//!
//! Unlike a file, a pipe needs no disk space and cannot be truncated, so no event is lost. It has a
//! path, by which a descendant that has not inherited the descriptor can open it.
//!
//! A pipe does not show where a write ends. The supervisor sees that, so its record of the writes tells which
//! lines are [unclear](rowlock_scenarios::unclear_lines).

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use nix::libc::O_NONBLOCK;
use nix::sys::stat::Mode;
use rowlock_scenarios::unclear_lines::{UnclearLine, UnclearLines};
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
    /// The data of the writes that `take` has yet to consume, as far as they are known, divided at line breaks.
    writes: VecDeque<Vec<u8>>,
    pub(crate) unclear_lines: Option<UnclearLines>,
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
            writes: VecDeque::new(),
            unclear_lines: None,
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

    /// Returns the end to which a program writes.
    pub(crate) fn writer(&self) -> BorrowedFd<'_> {
        self.writer.as_fd()
    }

    /// Returns whether nothing has been read from the pipe.
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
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

    /// Records the data of further writes to the pipe.
    pub(crate) fn note_writes(&mut self, writes: &[Vec<u8>]) {
        let lines = writes.iter().flat_map(|data| lines_of(data));
        self.writes.extend(lines.map(<[u8]>::to_vec));
    }

    pub(crate) fn has_new_bytes(&self) -> bool {
        self.taken < self.bytes.len()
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
        let mut events = Vec::new();
        for line in lines_of(new) {
            if let Some(unclear_lines) = &self.unclear_lines {
                unclear_lines.note(UnclearLine {
                    parts: parts_of(line, &mut self.writes),
                    has_break: line.ends_with(b"\n"),
                });
            }
            events.push(text_of(line));
        }
        events.retain(|event| !event.is_empty());
        events
    }
}

fn lines_of(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split_inclusive(|byte| *byte == b'\n')
}

fn text_of(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes).replace('\u{feff}', "");
    text.trim().to_owned()
}

/// Returns the [parts](UnclearLine::parts) of a line, and removes its writes from the front of `writes`. A write that
/// does not fit is skipped, because the supervisor also sees attempts that fail or are repeated.
fn parts_of(line: &[u8], writes: &mut VecDeque<Vec<u8>>) -> Vec<String> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut end = 0;
    while end < line.len()
        && let Some(write) = writes.pop_front()
    {
        if !line[end..].starts_with(&write) {
            continue;
        }
        end += write.len();
        let neighbors = line.get(end - 1..=end);
        if neighbors.is_some_and(|bytes| !bytes.iter().any(u8::is_ascii_whitespace)) {
            parts.push(text_of(&line[start..end]));
            start = end;
        }
    }
    parts.push(text_of(&line[start..]));
    parts.retain(|part| !part.is_empty());
    parts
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

    #[test]
    fn a_line_is_unclear_if_its_writes_touch_or_it_lacks_a_break() {
        let unclear_lines = UnclearLines::default();
        let mut events = Events::create(None).unwrap();
        events.unclear_lines = Some(unclear_lines.clone());
        let writes = "subjob 1 lost\n|job| |2 lost|\n|started|job 3| lost\nlast".split('|');
        let writes = Vec::from_iter(writes.map(Vec::from));
        events.bytes = writes.concat();
        events.note_writes(&[Vec::from("a write that failed\n")]);
        events.note_writes(&writes);
        let lines = ["subjob 1 lost", "job 2 lost", "startedjob 3 lost", "last"];
        assert_eq!(events.take(true), lines);
        let found = unclear_lines.to_set().into_iter();
        let found = Vec::from_iter(found.map(|line| (line.parts.join("|"), line.has_break)));
        let expected = [("last", false), ("started|job 3 lost", true)];
        assert_eq!(found, expected.map(|(text, end)| (text.to_owned(), end)));
    }
}
