//! Stops a thread before it writes an event, such as `job 7 handled`, so that a fault can strike a job's handler.
//!
//! The thread is stopped as for a virtual sleep: its system call is replaced with a pause, and is repeated
//! when the supervisor interrupts that pause. The other threads of the program can run meanwhile.
//!
//! A program normally runs on after an event, until its next wait. It stops before each event only
//! while an episode aims a fault at a handler. A later step *releases* the thread: it lets the
//! write proceed, makes the write fail, or kills the process if that is a child of the worker. A
//! pause before the release falls inside the handler.
//!
//! The module also records the data of each write, because the pipe does not show where a write ends.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::redirect::{add_filter, map_scratch};
use super::tracer::{Answer, Call, OnExit, State};
use super::{Supervisor, lock};
use crate::{EventWrite, sys};

/// The system calls with which a program writes to a pipe or a socket.
pub(super) const WRITES: [i64; 2] = [libc::SYS_write, libc::SYS_writev];

/// The number of bytes of a write that are searched for its first line.
const LINE_BYTES_MAX: u64 = 4_096;

/// The number of times that a failed line fails again. A program that retries its handler without a wait, on a
/// descriptor that it keeps open, would otherwise never become idle.
const REPEATED_FAILURES_MAX: u32 = 16;

/// The result that a stopped thread gets when it repeats its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Proceed,
    Fail,
}

/// A line that keeps failing until its descriptor is closed, or the program gets its next input. A buffered file
/// would otherwise raise the error, and still deliver the line when it is closed, as in Python.
#[derive(Debug)]
struct Failure {
    process: Pid,
    descriptor: u64,
    line: Arc<str>,
    repetitions: u32,
}

/// The state of a program's writes to its event pipe.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// Whether the program has the seccomp filter for [`WRITES`].
    has_filter: bool,
    is_stopping: bool,
    /// The write of each stopped thread, and the decision about it once there is one.
    stops: BTreeMap<Pid, (EventWrite, Option<Decision>)>,
    failure: Option<Failure>,
    /// The result of the next [`Supervisor::take_event_writes`].
    writes: Vec<Vec<u8>>,
    /// The thread whose latest intercepted call is one of the recorded writes.
    writer: Option<Pid>,
}

impl Supervisor {
    /// Returns the data of each write to the event pipe since the last call, if those are
    /// [recorded](crate::Config::records_event_writes). A long write is cut off, and one that the kernel or the
    /// supervisor makes the program repeat can appear twice.
    pub fn take_event_writes(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut lock(&self.state).events.writes)
    }

    /// Returns whether a thread of the idle program is about to write to the event pipe, and waits only because
    /// it has been [stopped](Self::stopped_event) or the scheduler for SQLite has paused it.
    pub fn holds_event_write(&self) -> bool {
        let state = lock(&self.state);
        let is_paused = |writer: Pid| {
            let files = state.config.sqlite.iter();
            let mut stops = files.flat_map(|(file, program)| file.scheduler().stops(*program));
            stops.any(|stop| stop.thread_id == writer.as_raw())
        };
        state.events.first_stop().is_some() || state.events.writer.is_some_and(is_paused)
    }
}

impl Events {
    pub(super) fn prepare_input(&mut self, is_stopping: bool) {
        self.is_stopping = is_stopping;
        self.failure = None;
    }

    /// Returns the undecided write whose line sorts first, with its thread. The order in which the threads
    /// have stopped may differ between runs.
    pub(super) fn first_stop(&self) -> Option<(Pid, &EventWrite)> {
        let undecided = self.stops.iter().filter(|(_, stop)| stop.1.is_none());
        let writes = undecided.map(|(tid, (write, _))| (*tid, write));
        writes.min_by_key(|(_, write)| *write)
    }

    /// Forgets a thread that has ended.
    pub(super) fn forget(&mut self, tid: Pid) {
        self.stops.remove(&tid);
    }
}

/// Returns the first line in `bytes` that is not blank, and whether its write [can fail](EventWrite::can_fail).
fn first_line(bytes: &[u8]) -> Option<(Arc<str>, bool)> {
    let text = String::from_utf8_lossy(bytes);
    let line = text.lines().find(|line| !line.trim().is_empty())?;
    Some((line.trim().into(), !line.ends_with('\x0c')))
}

/// Reads the beginning of the data of a `write`, or of the buffer of a `writev` with this `index`.
fn written_bytes(call: &Call, index: u64) -> nix::Result<Vec<u8>> {
    let memory = call.memory();
    let [_, mut address, mut length, ..] = call.args;
    if call.number == libc::SYS_writev {
        address = address.wrapping_add(index * size_of::<libc::iovec>() as u64);
        length = memory.read_word(address.wrapping_add(8))?;
        address = memory.read_word(address)?;
    }
    let mut bytes = vec![0; length.min(LINE_BYTES_MAX) as usize];
    memory.read_into(address, &mut bytes).map(|()| bytes)
}

impl State {
    /// Returns whether the descriptor of a call belongs to the event pipe.
    pub(super) fn writes_event(&self, call: &Call) -> bool {
        let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let pipe = self.config.event_pipe.as_deref().and_then(identity);
        pipe.is_some() && pipe == identity(call.file_link().as_ref())
    }

    /// Answers a call that concerns the event pipe, or returns `None` if the call is to be handled as usual.
    ///
    /// The filter for writes is added at the program's first intercepted call. It cannot be a part of the initial
    /// filter, because a child reports a failed `exec` with a write before it is supervised.
    pub(super) fn watch_events(&mut self, call: &Call) -> nix::Result<Option<Answer>> {
        if !self.config.watches_events && !self.config.records_event_writes {
            return Ok(None);
        }
        self.events.writer.take_if(|tid| *tid == call.tid);
        let process = self.thread(call.tid).process;
        if !self.events.has_filter {
            let Some(scratch) = self.thread(call.tid).scratch else {
                return Ok(Some(map_scratch(call)));
            };
            self.events.has_filter = true;
            return add_filter(call, scratch, &WRITES).map(Some);
        }
        if call.number == libc::SYS_close {
            let is_closed =
                |it: &mut Failure| it.process == process && it.descriptor == call.args[0];
            self.events.failure.take_if(is_closed);
        }
        if !WRITES.contains(&call.number) {
            return Ok(None);
        }
        if self.config.watches_events
            && let Some(answer) = self.answer_write(call, process)?
        {
            return Ok(Some(answer));
        }
        if self.config.records_event_writes {
            self.record_write(call);
        }
        Ok(None)
    }

    fn record_write(&mut self, call: &Call) {
        // The messages of a database protocol have null bytes, and reading them costs less than identifying the file.
        let is_text = |bytes: Vec<u8>| !bytes.contains(&0);
        if !written_bytes(call, 0).is_ok_and(is_text) || !self.writes_event(call) {
            return;
        }
        let count = if call.number == libc::SYS_writev {
            call.args[2].min(libc::UIO_MAXIOV as u64)
        } else {
            1
        };
        let buffers = (0..count).map_while(|index| written_bytes(call, index).ok());
        self.events.writes.extend(buffers);
        self.events.writer = Some(call.tid);
    }

    fn answer_write(&mut self, call: &Call, process: Pid) -> nix::Result<Option<Answer>> {
        let is_in_child = self.processes.first() != Some(&process);
        let events = &self.events;
        // Most writes go to sockets, and finding that out takes two system calls.
        let matters = events.is_stopping
            || events.stops.contains_key(&call.tid)
            || events.failure.is_some()
            || (is_in_child && !self.usage.has_child_event);
        if !matters || !self.writes_event(call) {
            return Ok(None);
        }
        let Some((line, can_fail)) = first_line(&written_bytes(call, 0)?) else {
            return Ok(None);
        };
        self.usage.has_child_event |= is_in_child;
        let events = &mut self.events;
        match events.stops.get(&call.tid).map(|(_, decision)| *decision) {
            Some(Some(Decision::Proceed)) => {
                events.forget(call.tid);
                return Ok(None);
            }
            Some(Some(Decision::Fail)) => return self.begin_failure(call, process, line).map(Some),
            // A signal has interrupted the pause.
            Some(None) => {}
            None => {
                if let Some(failure) = &mut events.failure
                    && failure.process == process
                    && failure.line == line
                    && failure.repetitions < REPEATED_FAILURES_MAX
                {
                    failure.repetitions += 1;
                    return Err(Errno::EIO);
                }
                if !events.is_stopping {
                    return Ok(None);
                }
                let write = EventWrite {
                    line,
                    can_fail,
                    is_in_child,
                };
                events.stops.insert(call.tid, (write, None));
            }
        }
        Ok(Some(Answer::Change(Call::pause(call.tid), OnExit::Repeat)))
    }

    /// Makes a process stop at `close`, and then repeat its write of `line`, which fails from now on.
    fn begin_failure(&mut self, call: &Call, process: Pid, line: Arc<str>) -> nix::Result<Answer> {
        let Some(scratch) = self.thread(call.tid).scratch else {
            return Ok(map_scratch(call));
        };
        self.events.forget(call.tid);
        self.events.failure = Some(Failure {
            process,
            descriptor: call.args[0],
            line,
            repetitions: 0,
        });
        add_filter(call, scratch, &[libc::SYS_close])
    }

    /// Wakes the thread of the [first stop](Events::first_stop), which then repeats its write.
    pub(super) fn release_event(&mut self, decision: Decision) {
        if let Some((tid, write)) = self.events.first_stop() {
            let stop = (write.clone(), Some(decision));
            self.events.stops.insert(tid, stop);
            sys::interrupt(self.threads[&tid].process, tid);
        }
    }

    /// Kills the process of the [first stop](Events::first_stop).
    pub(super) fn kill_at_event(&mut self) {
        if let Some((tid, _)) = self.events.first_stop() {
            self.events.forget(tid);
            self.turn.sleepers.note_disturbance(tid);
            let _ = kill(self.threads[&tid].process, Signal::SIGKILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_named_after_its_first_line() {
        let named = |line: &str, can_fail| Some((line.into(), can_fail));
        assert_eq!(first_line(b"job 1 handled"), named("job 1 handled", true));
        assert_eq!(first_line(b"\n first \nsecond\n"), named("first", true));
        assert_eq!(first_line(b"sent\x0c\n"), named("sent", false));
        assert_eq!(first_line(b"\n"), None);
    }
}
