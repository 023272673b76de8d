//! Makes the threads of an interpreter take turns, so that they run in the same order every time.
//!
//! Otherwise the operating system decides which thread connects first, gets a pooled connection or
//! takes a task from a queue. Only the thread whose turn it is runs. Any other one is held when its
//! system call returns. Once the program is idle apart from those, the caller passes the turn on,
//! in the order in which the threads were created.
//!
//! This is limited to Python and Ruby, whose threads are those of the application and share a global
//! lock anyway. The runtimes of Node.js, Go and Java switch between threads of their own so often
//! that each run would take much longer.

use std::fs;

use nix::libc;
use nix::sys::ptrace;
use nix::unistd::Pid;

use super::tracer::State;
use crate::sys;

/// The beginnings of the names of the interpreters' executables, in lowercase.
const INTERPRETERS: [&str; 3] = ["python", "pypy", "ruby"];

/// How a thread is scheduled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scheduling {
    /// By the operating system alone.
    #[default]
    Free,
    /// It takes turns, and is running or in a system call.
    Resumed,
    /// It is stopped until its turn, and then gets this signal unless that is 0.
    Held(i32),
}

/// Whose turn it is.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// The number of the thread that had the turn last, or 0.
    number: usize,
    /// Whether that thread has given it up.
    is_vacant: bool,
    /// Whether the tracer is to pass it on.
    pub(super) is_over: bool,
}

fn is_interpreter(process: Pid) -> bool {
    let path = fs::read_link(format!("/proc/{process}/exe")).unwrap_or_default();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = name.to_lowercase();
    INTERPRETERS.iter().any(|start| name.starts_with(start))
}

impl State {
    /// Decides how a new thread and its creator are scheduled.
    pub(super) fn schedule_new_thread(&mut self, creator: Pid, child: Pid) {
        let takes_turns = self.threads[&creator].scheduling != Scheduling::Free
            || (self.config.environment.is_some() && is_interpreter(creator));
        if takes_turns {
            self.thread(creator).scheduling = Scheduling::Resumed;
            self.thread(child).scheduling = Scheduling::Resumed;
        }
    }

    /// Resumes a stopped thread with a signal or 0, or holds it if it must wait for its turn.
    pub(super) fn resume(&mut self, tid: Pid, signal: i32) {
        let thread = &self.threads[&tid];
        if thread.scheduling == Scheduling::Free {
            return sys::resume(tid, thread.pending.is_some(), signal);
        }
        let is_own_turn = thread.number == self.turn.number;
        // A thread that yields in a loop may be waiting for one that is held.
        let yields =
            || ptrace::getregs(tid).is_ok_and(|r| r.orig_rax as i64 == libc::SYS_sched_yield);
        self.turn.is_vacant |= is_own_turn && yields();
        if is_own_turn && !self.turn.is_vacant {
            sys::resume(tid, true, signal);
        } else {
            self.thread(tid).scheduling = Scheduling::Held(signal);
        }
    }

    /// Returns the threads that wait for their turn, each with its number and its signal.
    pub(super) fn held(&self) -> impl Iterator<Item = (usize, Pid, i32)> {
        self.threads
            .iter()
            .filter_map(|(tid, thread)| match thread.scheduling {
                Scheduling::Held(signal) => Some((thread.number, *tid, signal)),
                Scheduling::Free | Scheduling::Resumed => None,
            })
    }

    /// Resumes the next thread that is held, if the turn is over.
    pub(super) fn pass_turn(&mut self) {
        if !std::mem::take(&mut self.turn.is_over) {
            return;
        }
        let last = self.turn.number;
        let next = self
            .held()
            .min_by_key(|(number, ..)| (*number <= last, *number));
        if let Some((number, tid, signal)) = next {
            self.turn.number = number;
            self.turn.is_vacant = false;
            self.thread(tid).scheduling = Scheduling::Resumed;
            sys::resume(tid, true, signal);
        }
    }
}
