//! Makes the threads of a program take turns, so that they run in the same order every time.
//!
//! Otherwise the operating system decides which thread connects first, gets a pooled connection or
//! takes a task from a queue. Only the thread whose turn it is runs. Any other one is held when its
//! system call returns. Once the program is idle apart from those, the caller passes the turn on,
//! in the order in which the threads were created.
//!
//! That suits a program whose threads are those of the application, as in Rust, C, Python or Ruby: they
//! switch rarely, and one that waits for another sleeps in the kernel. It does not suit a *managed
//! runtime*, such as the JVM or that of Go or Node.js. Its compilers, garbage collectors and scheduler are
//! threads that wake each other all the time, and each turn costs a test for idleness. They also wait for
//! each other by spinning, which never ends while the other thread is held. So the threads of a process
//! take turns unless it has loaded such a runtime.

use nix::libc;
use nix::sys::ptrace;
use nix::unistd::Pid;

use super::runtimes::has_managed_runtime;
use super::tracer::State;
use crate::sys;

/// How a thread is scheduled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scheduling {
    /// By the operating system alone, at least until it creates a thread.
    #[default]
    Free,
    /// By the operating system alone, because its process has a managed runtime.
    Managed,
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

impl State {
    /// Decides how a new thread and its creator are scheduled. The second thread of a process decides
    /// for all later ones.
    pub(super) fn schedule_new_thread(&mut self, creator: Pid, child: Pid) {
        if self.config.environment.is_none() {
            return;
        }
        let scheduling = match self.threads[&creator].scheduling {
            Scheduling::Free if has_managed_runtime(creator) => Scheduling::Managed,
            Scheduling::Managed => Scheduling::Managed,
            Scheduling::Free | Scheduling::Resumed | Scheduling::Held(_) => Scheduling::Resumed,
        };
        self.thread(creator).scheduling = scheduling;
        self.thread(child).scheduling = scheduling;
    }

    /// Resumes a stopped thread with a signal or 0, or holds it if it must wait for its turn.
    pub(super) fn resume(&mut self, tid: Pid, signal: i32) {
        let thread = &self.threads[&tid];
        if matches!(thread.scheduling, Scheduling::Free | Scheduling::Managed) {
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
                Scheduling::Free | Scheduling::Managed | Scheduling::Resumed => None,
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
