//! Reads the scheduler state of one thread.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use rowlock_supervisor::{Cost, can_spare_descriptor};

use super::has_wait_channels;

/// Where a thread whose state is "sleeping" waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The thread waits for another thread or for input, possibly with a timeout.
    Event,
    /// The thread waits only for time to pass, as in `nanosleep`.
    Timer,
    /// The thread waits for a file lock. It is in `flock`, or in `fcntl`, which sleeps only for a
    /// lock.
    FileLock,
    /// Unknown. The kernel marks a thread as sleeping before it checks the wake-up condition for
    /// the last time, so the thread may have been preempted there and still be runnable.
    Unconfirmed,
}

/// A value that changes whenever a thread runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The thread's processor time and the number of its time slices, as text.
    Usage([u8; 64]),
    /// The thread's number of context switches, which is slower to read but always available.
    Switches(u64),
}

/// A file in `/proc` that is opened when it is first read. It then stays open if descriptors are
/// plentiful, because opening it costs several times as much as reading it.
#[derive(Debug)]
struct ProcFile {
    path: String,
    file: Option<File>,
}

impl ProcFile {
    /// Reads the start of the file into `buffer`, and returns the bytes that were read.
    fn read<'a>(&mut self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        Cost::ThreadFile.count();
        let length = match &self.file {
            Some(file) => file.read_at(buffer, 0)?,
            None => {
                let file = File::open(&self.path)?;
                let length = file.read_at(buffer, 0)?;
                self.file = Some(file).filter(can_spare_descriptor);
                length
            }
        };
        Ok(&buffer[..length])
    }

    fn read_text(&mut self) -> io::Result<String> {
        let mut buffer = vec![0; 4096];
        loop {
            let length = self.read(&mut buffer)?.len();
            if length < buffer.len() {
                return Ok(String::from_utf8_lossy(&buffer[..length]).into_owned());
            }
            buffer.resize(length * 2, 0);
        }
    }
}

/// The length of a start of `stat` that includes the ID, the name in parentheses and the state.
const STAT_START_BYTES: usize = 32;

/// Returns the letter for the state of a thread, such as `S`, from the start of its `stat`. Only numbers
/// follow the state, so the last `)` ends the name.
fn parse_state(mut start: &[u8]) -> Option<u8> {
    loop {
        match start {
            [.., b')', b' ', state] => return Some(*state),
            [earlier @ .., _] => start = earlier,
            [] => return None,
        }
    }
}

/// Returns the value of a field in the text of a `status` file. `label` includes the line break before
/// the name of the field, and the separator after it.
fn status_field<'a>(status: &'a str, label: &str) -> Option<&'a str> {
    status.split_once(label)?.1.lines().next()
}

/// The files of one thread.
#[derive(Debug)]
pub(crate) struct ThreadFiles {
    is_main: bool,
    /// Whether this is a main thread that was found to have exited before the others.
    pub(crate) is_zombie: bool,
    stat: ProcFile,
    schedstat: ProcFile,
    status: ProcFile,
    #[cfg(target_os = "linux")]
    syscall: ProcFile,
    wchan: ProcFile,
}

impl ThreadFiles {
    pub(crate) fn new(pid: i32, tid: i32) -> ThreadFiles {
        let file = |name| ProcFile {
            path: format!("/proc/{pid}/task/{tid}/{name}"),
            file: None,
        };
        ThreadFiles {
            is_main: tid == pid,
            is_zombie: false,
            stat: file("stat"),
            schedstat: file("schedstat"),
            status: file("status"),
            #[cfg(target_os = "linux")]
            syscall: file("syscall"),
            wchan: file("wchan"),
        }
    }

    /// Returns the progress of the thread, or `None` unless it is asleep. Fails if it has exited.
    pub(crate) fn progress_if_asleep(&mut self) -> io::Result<Option<Progress>> {
        match parse_state(self.stat.read(&mut [0; STAT_START_BYTES])?) {
            Some(b'S') => {
                let mut usage = [0; 64];
                // A kernel without these statistics lacks the file, or reports zeros.
                if let Ok([b'1'..=b'9', ..]) = self.schedstat.read(&mut usage) {
                    return Ok(Some(Progress::Usage(usage)));
                }
            }
            Some(b'Z' | b'X') | None => {}
            Some(_) => return Ok(None),
        }
        Ok(self.switches_if_asleep()?.map(Progress::Switches))
    }

    /// Returns the number of context switches so far, or `None` unless the thread is asleep. Fails
    /// if it has exited.
    pub(crate) fn switches_if_asleep(&mut self) -> io::Result<Option<u64>> {
        let status = self.status.read_text()?;
        let field = |label| status_field(&status, label);
        match field("\nState:\t").and_then(|state| state.chars().next()) {
            Some('S') => {}
            // A main thread that has exited stays a zombie until the other threads have exited.
            Some('Z') if self.is_main && field("\nThreads:\t") != Some("1") => {
                self.is_zombie = true
            }
            Some('Z' | 'X') | None => return Err(ErrorKind::NotFound.into()),
            Some(_) => return Ok(None),
        }
        let count = |label| field(label)?.parse::<u64>().ok();
        let voluntary = count("\nvoluntary_ctxt_switches:\t");
        let forced = count("\nnonvoluntary_ctxt_switches:\t");
        Ok(voluntary.zip(forced).map(|(first, second)| first + second))
    }

    /// Returns whether a signal is pending for the thread's process, or that cannot be ruled out.
    pub(crate) fn may_have_process_signal(&mut self) -> bool {
        let status = self.status.read_text().unwrap_or_default();
        status_field(&status, "\nShdPnd:\t") != Some("0000000000000000")
    }

    /// Returns where the thread waits according to its system call, if that can be read. The kernel
    /// gives the call only once the thread has left its run queue. Unlike `wchan`, this also works
    /// for a thread that a busy processor keeps in the queue for a while after it has blocked.
    #[cfg(target_os = "linux")]
    fn wait_in_call(&mut self) -> Option<Wait> {
        use nix::libc;
        let mut buffer = [0; 16];
        let start = str::from_utf8(self.syscall.read(&mut buffer).ok()?).ok()?;
        match start.split_whitespace().next()?.parse() {
            Ok(libc::SYS_flock | libc::SYS_fcntl) => Some(Wait::FileLock),
            Ok(libc::SYS_nanosleep | libc::SYS_clock_nanosleep) => Some(Wait::Timer),
            Ok(libc::SYS_restart_syscall) => None,
            Ok(_) => Some(Wait::Event),
            Err(_) => Some(Wait::Unconfirmed),
        }
    }

    pub(crate) fn wait(&mut self) -> Wait {
        #[cfg(target_os = "linux")]
        if let Some(wait) = self.wait_in_call() {
            return wait;
        }
        if !has_wait_channels() {
            return Wait::Event;
        }
        match self.wchan.read_text().as_deref() {
            Err(_) | Ok("0") => Wait::Unconfirmed,
            Ok(function) if function.contains("nanosleep") => Wait::Timer,
            Ok(_) => Wait::Event,
        }
    }
}
