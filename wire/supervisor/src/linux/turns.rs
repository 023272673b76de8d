//! Makes the threads of a program take turns, so that they run in the same order every time.
//!
//! Otherwise the operating system decides which thread connects first, gets a pooled connection or
//! takes a task from a queue. Only the thread whose turn it is runs. Any other thread is *held*,
//! which means that it is kept stopped when its system call returns. Once all threads that are not
//! held sleep, the caller passes the turn to the next held thread, in the order in which the
//! threads were created.
//!
//! That suits a program whose threads are those of the application, as in Rust, C, Python or Ruby:
//! they switch rarely, and one that waits for another sleeps in the kernel. It does not suit a
//! *managed runtime*, such as the JVM or that of Go or Node.js. Its compilers, garbage collectors
//! and scheduler are threads that wake each other all the time, and each switch requires a check
//! that the program is idle. They also wait for each other by spinning, which never ends while the
//! other thread is held. So the threads of a process take turns unless it has loaded such a
//! runtime.

use nix::libc;
use nix::sys::ptrace;
use nix::unistd::Pid;

use super::runtimes::has_managed_runtime;
use super::tracer::State;
use crate::sys;

/// How a thread is scheduled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scheduling {
    /// The operating system alone schedules the thread. This can change when it creates another
    /// thread.
    #[default]
    Free,
    /// The operating system alone schedules the thread, because its process has a managed runtime
    /// such as the JVM.
    Managed,
    /// The thread is among those that the supervisor runs one at a time, and is currently running
    /// or in a system call.
    Resumed,
    /// The supervisor keeps the thread stopped until it is selected to run. The value is the signal
    /// to deliver to it then, or 0 for none.
    Held(i32),
}

/// Records which thread may run, among the threads that the supervisor runs one at a time.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// The number, in order of creation, of the thread that was last selected to run, or 0 if none
    /// was.
    number: usize,
    /// Whether the selected thread has called `sched_yield`, after which it must wait to be
    /// selected again.
    is_vacant: bool,
    /// Whether the tracer thread has been asked to switch to the next waiting thread, and has not
    /// done so yet.
    pub(super) is_over: bool,
}

impl State {
    /// Decides whether a new thread and its creator run one at a time, or are left to the operating
    /// system because the process has a managed runtime. The runtime is looked for only when a
    /// process creates its second thread, and later threads inherit the decision.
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

    /// Resumes a thread from a ptrace stop, and delivers `signal` to it unless that is 0. If
    /// threads run one at a time and this thread is not the selected one, it stays stopped until it
    /// is selected.
    pub(super) fn resume(&mut self, tid: Pid, signal: i32) {
        let thread = &self.threads[&tid];
        if matches!(thread.scheduling, Scheduling::Free | Scheduling::Managed) {
            return sys::resume(tid, thread.pending.is_some(), signal);
        }
        let is_own_turn = thread.number == self.turn.number;
        // A thread that calls `sched_yield` in a loop may be waiting for a thread that the
        // supervisor keeps stopped, so let the others run.
        let yields =
            || ptrace::getregs(tid).is_ok_and(|r| r.orig_rax as i64 == libc::SYS_sched_yield);
        self.turn.is_vacant |= is_own_turn && yields();
        if is_own_turn && !self.turn.is_vacant {
            sys::resume(tid, true, signal);
        } else {
            self.thread(tid).scheduling = Scheduling::Held(signal);
        }
    }

    /// Returns the threads that are stopped until they are selected to run. Each comes with its
    /// number in order of creation, its ID, and the signal to deliver to it, or 0.
    pub(super) fn held(&self) -> impl Iterator<Item = (usize, Pid, i32)> {
        self.threads
            .iter()
            .filter_map(|(tid, thread)| match thread.scheduling {
                Scheduling::Held(signal) => Some((thread.number, *tid, signal)),
                Scheduling::Free | Scheduling::Managed | Scheduling::Resumed => None,
            })
    }

    /// If a switch of threads has been requested, resumes the next waiting thread, going round in
    /// the order in which the threads were created.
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
