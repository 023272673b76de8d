//! What a program prints.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::event::{PollFd, PollFlags};

use crate::content::Content;
use crate::ready::Ready;
use crate::sockets::read_available;

/// How much of a program's log is kept.
const LOG_LIMIT_BYTES: usize = 64 << 10;

/// The end of a program's log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    tail: VecDeque<u8>,
    is_truncated: bool,
    /// The number of bytes that have been appended.
    length: usize,
}

impl Log {
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.tail.extend(bytes);
        self.length += bytes.len();
        let excess = self.tail.len().saturating_sub(LOG_LIMIT_BYTES);
        self.tail.drain(..excess);
        self.is_truncated |= excess > 0;
    }

    fn append_log(&mut self, mut later: Log) {
        self.append(later.tail.make_contiguous());
        self.is_truncated |= later.is_truncated;
    }

    /// Returns the text after `position`, and moves that to the end of the log.
    pub(crate) fn text_after(&self, position: &mut usize) -> String {
        let new = self.length.saturating_sub(*position);
        *position = self.length;
        if new >= self.tail.len() {
            return self.text();
        }
        let bytes = Vec::from_iter(self.tail.range(self.tail.len() - new..).copied());
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(crate) fn text(&self) -> String {
        let (front, back) = self.tail.as_slices();
        let text = String::from_utf8_lossy(&[front, back].concat()).into_owned();
        if !self.is_truncated {
            return text;
        }
        // Drop the first word. It may be the tail of a truncated password, which the masking of
        // secrets would not recognize.
        let (_, rest) = text.split_once(char::is_whitespace).unwrap_or_default();
        format!("[earlier output omitted]\n{rest}")
    }
}

/// The ends from which Rowlock reads a program's standard output and standard error.
#[derive(Debug)]
pub(crate) struct Pipes {
    pub(crate) stdout: OwnedFd,
    pub(crate) stderr: OwnedFd,
}

#[derive(Clone, Debug, Default)]
struct Stream {
    /// The reading end of the pipe, or `None` once the program has closed the stream.
    pipe: Option<Arc<File>>,
    /// What has been read, and is not in the common log yet.
    recent: Log,
}

impl Stream {
    fn new(pipe: OwnedFd) -> io::Result<Stream> {
        rustix::io::ioctl_fionbio(&pipe, true)?;
        Ok(Stream {
            pipe: Some(Arc::new(pipe.into())),
            recent: Log::default(),
        })
    }

    fn read(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.pipe
            .take_if(|pipe| read_available(&**pipe, &mut bytes));
        self.recent.append(&bytes);
        bytes
    }
}

/// Collects the standard output of a process, and a log of both its streams.
///
/// The order in which two pipes become readable depends on timing, but a report must be the same in
/// every run. So the log is divided into sections, typically one for each input to the program.
/// Each section has the standard output of that period, followed by its standard error.
///
/// A clone has the output so far, and reads from the same pipes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Output {
    stdout: Stream,
    stderr: Stream,
    log: Log,
    all_stdout: Content,
}

impl Output {
    pub(crate) fn new(pipes: Pipes) -> io::Result<Output> {
        Ok(Output {
            stdout: Stream::new(pipes.stdout)?,
            stderr: Stream::new(pipes.stderr)?,
            ..Output::default()
        })
    }

    /// Returns the output of a fork, which has printed the same so far, but continues in other pipes.
    pub(crate) fn continued_in(&self, pipes: Pipes) -> io::Result<Output> {
        let mut output = self.clone();
        output.stdout.pipe = Stream::new(pipes.stdout)?.pipe;
        output.stderr.pipe = Stream::new(pipes.stderr)?.pipe;
        Ok(output)
    }

    /// Reads what is available. Returns whether there was any, which may have unblocked the program.
    pub(crate) fn read(&mut self) -> bool {
        let printed = self.stdout.read();
        self.all_stdout.append(&printed);
        let errors = self.stderr.read();
        !printed.is_empty() || !errors.is_empty()
    }

    /// Empties the pipes without keeping what they held.
    pub(crate) fn discard_pending(&self) {
        for pipe in self.stdout.pipe.iter().chain(&self.stderr.pipe) {
            read_available(&**pipe, &mut Vec::new());
        }
    }

    /// Appends the standard output and then the standard error that have been read so far to the
    /// log, so that both precede all later output.
    pub(crate) fn end_section(&mut self) {
        for stream in [&mut self.stdout, &mut self.stderr] {
            self.log.append_log(std::mem::take(&mut stream.recent));
        }
    }

    /// Returns the log with everything that has been [read](Self::read).
    pub(crate) fn log(&mut self) -> &mut Log {
        self.end_section();
        &mut self.log
    }

    /// Returns everything that has been printed to standard output, or its digest.
    pub(crate) fn stdout(&mut self) -> Arc<str> {
        self.read();
        self.all_stdout.text()
    }

    /// Adds an event to wait for on each stream that is still open.
    pub(crate) fn interests<'a>(&'a self, interests: &mut Vec<PollFd<'a>>) {
        for stream in [&self.stdout, &self.stderr] {
            if let Some(pipe) = &stream.pipe {
                interests.push(PollFd::new(pipe, PollFlags::IN));
            }
        }
    }

    /// Returns whether one of the streams is `ready`.
    pub(crate) fn is_ready(&self, ready: &Ready) -> bool {
        let mut pipes = self.stdout.pipe.iter().chain(&self.stderr.pipe);
        pipes.any(|pipe| ready.contains(pipe))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_text_is_found_even_if_the_log_is_full() {
        let mut log = Log::default();
        let mut position = 0;
        for poll in 0..LOG_LIMIT_BYTES / 4 {
            let line = format!("poll {poll}\n");
            log.append(line.as_bytes());
            assert_eq!(log.text_after(&mut position), line);
        }
        assert_eq!(log.text_after(&mut position), "");
        log.append(&[b'x'; LOG_LIMIT_BYTES]);
        log.append(b" end");
        assert_eq!(
            log.text_after(&mut position),
            "[earlier output omitted]\nend"
        );
    }
}
