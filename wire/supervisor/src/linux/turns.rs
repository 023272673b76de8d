//! Makes the threads of a program take turns, so that they run in the same order every time.
//!
//! Otherwise the operating system decides which thread connects first, gets a pooled connection or
//! takes a task from a queue. Only the thread whose turn it is runs. Any other thread is *held*,
//! which means that it is kept stopped when its system call returns. Once all threads that are not
//! held sleep, the caller passes the turn to the next held thread, in the order in which the
//! threads were created. A [parked](super::parking) thread that wakes up alone gets the turn at once.
//!
//! That suits a program whose threads are those of the application, as in Rust, C, Python or Ruby:
//! they switch rarely, and one that waits for another sleeps in the kernel. It does not suit a
//! *managed runtime*, such as the JVM or that of Go or Node.js. Its compilers, garbage collectors
//! and scheduler are threads that wake each other all the time, and each switch requires a check
//! that the program is idle. They also wait for each other by spinning, which never ends while the
//! other thread is held. So the threads of a process take turns unless it has loaded such a
//! runtime.
//!
//! A thread that takes turns stops twice at every system call. It therefore [ceases to take
//! turns](Scheduling::Alone) once no other thread is left with which it could take them.

use nix::libc;
use nix::unistd::Pid;

use super::arch::Registers;
use super::ipc::sends_signal;
use super::parking::Entry;
use super::runtimes::{has_managed_runtime, has_node_interface};
use super::sleepers::Sleepers;
use super::time::Timer;
use super::tracer::{OnExit, State, Thread};
use super::wakeups::Futexes;
use crate::{Threads, sys};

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
    /// The thread has outlived all others that took turns with it, so the operating system alone
    /// schedules it. Unlike a `Free` thread, it takes turns again without a new search for a managed
    /// runtime, which would be slow in a program that creates a thread for each job.
    Alone,
}

/// Records which thread may run, among the threads that the supervisor runs one at a time.
#[derive(Clone, Debug, Default)]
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
    pub(super) sleepers: Sleepers,
    /// Whether a thread that `sleepers` took to be asleep has been woken by another, which is a bug.
    has_missed_wakeup: bool,
}

impl Thread {
    pub(super) fn takes_turns(&self) -> bool {
        matches!(self.scheduling, Scheduling::Resumed | Scheduling::Held(_))
    }

    pub(super) fn is_in_virtual_sleep(&self) -> bool {
        matches!(self.pending, Some((call, OnExit::EndWait(_)))
            if matches!(call.number, libc::SYS_nanosleep | libc::SYS_clock_nanosleep))
    }
}

impl State {
    /// Decides whether a new thread and its creator run one at a time, or are left to the operating
    /// system because the process has a managed runtime. The runtime is looked for only when a
    /// process first creates a thread, and later threads inherit the decision.
    pub(super) fn schedule_new_thread(&mut self, creator: Pid, child: Pid) {
        if self.config.environment.is_none() {
            return;
        }
        let scheduling = match self.threads[&creator].scheduling {
            Scheduling::Free if has_managed_runtime(creator) => {
                let is_node = has_node_interface(creator);
                self.thread(creator).needs_open_filter = is_node;
                if is_node && self.futexes == Futexes::Unseen {
                    self.futexes = Futexes::Wanted(self.threads[&creator].process);
                }
                Scheduling::Managed
            }
            Scheduling::Managed => Scheduling::Managed,
            Scheduling::Free | Scheduling::Resumed | Scheduling::Held(_) | Scheduling::Alone => {
                Scheduling::Resumed
            }
        };
        self.thread(creator).scheduling = scheduling;
        self.thread(child).scheduling = scheduling;
    }

    /// Resumes a thread from a ptrace stop, and delivers `signal` to it unless that is 0. If
    /// threads run one at a time and this thread is not the selected one, it stays stopped until it
    /// is selected.
    pub(super) fn resume(&mut self, tid: Pid, signal: i32) {
        self.resume_from(tid, signal, None);
    }

    /// Like [`resume`](Self::resume), but a thread at the `entry` of a wait may be [parked](super::parking).
    pub(super) fn resume_from(&mut self, tid: Pid, signal: i32, mut entry: Option<Entry>) {
        // The kernel would not choose a parked thread to take the signal.
        if entry.is_some_and(|entry| sends_signal(entry.changed.call().number)) {
            self.turn.sleepers.note_signal();
            self.release_all();
        }
        if self.threads[&tid].takes_turns() {
            entry.iter_mut().for_each(Entry::apply);
        }
        let run = |state: &mut State, mut entry: Option<Entry>, stops_at_exit| {
            if !entry.is_some_and(|entry| state.park(entry)) {
                entry.iter_mut().for_each(Entry::apply);
                sys::resume(tid, stops_at_exit, signal);
            }
        };
        let thread = &self.threads[&tid];
        if !thread.takes_turns() {
            let is_pending = thread.pending.is_some();
            let is_tracked = self.note_free_stop(tid, signal, entry);
            return run(self, entry, is_pending || is_tracked);
        }
        let is_own_turn = thread.number == self.turn.number;
        let registers = self.note_call(tid, signal);
        // A thread that calls `sched_yield` in a loop may be waiting for a thread that the
        // supervisor keeps stopped, so let the others run.
        let yields = registers.is_some_and(|it| it.call().number == libc::SYS_sched_yield);
        self.turn.is_vacant |= is_own_turn && yields;
        if is_own_turn && !self.turn.is_vacant {
            let entry = entry.or_else(|| Entry::of_receive(registers.filter(|_| signal == 0)?));
            run(self, entry, true);
        } else {
            self.thread(tid).scheduling = Scheduling::Held(signal);
        }
    }

    /// Tells the [`Sleepers`] about the system call at which a thread is stopped, and about the signal
    /// that it will get. Returns its registers, or `None` if the thread has been killed.
    fn note_call(&mut self, tid: Pid, signal: i32) -> Option<Registers> {
        let registers = Registers::read(tid).ok();
        let call = registers.map(|registers| registers.call());
        let sleepers = &mut self.turn.sleepers;
        // A futex wait returns 0 only if another thread has ended it.
        self.turn.has_missed_wakeup |=
            sleepers.is_asleep(tid) && registers.is_some_and(|r| r.result() == 0);
        match &call {
            Some(call) if signal == 0 => {
                sleepers.note_call(call, self.threads[&tid].is_in_virtual_sleep());
            }
            _ => sleepers.note_disturbance(tid),
        }
        call.inspect(|call| self.release_before(call));
        registers
    }

    pub(super) fn list_threads(&self) -> Threads {
        let mut threads = Threads {
            generation: self.turn.sleepers.generation(),
            sees_signals: self.sees_all_wakeups(),
            ..Threads::default()
        };
        for (tid, thread) in &self.threads {
            let list = if thread.is_held() {
                &mut threads.held
            } else if self.parking.contains(*tid) {
                &mut threads.parked
            } else if self.turn.sleepers.is_asleep(*tid) {
                &mut threads.asleep
            } else {
                &mut threads.uncertain
            };
            list.push((thread.process.as_raw(), tid.as_raw()));
        }
        threads
    }

    /// See [`Supervisor::is_current`](super::Supervisor::is_current).
    pub(super) fn is_current(&self, generation: u64) -> bool {
        generation == self.turn.sleepers.generation() && self.are_parked_threads_blocked()
    }

    /// See [`Supervisor::confirm_asleep`](super::Supervisor::confirm_asleep).
    pub(super) fn confirm_asleep(&mut self, generation: u64) -> bool {
        debug_assert!(!self.turn.has_missed_wakeup, "a thread has woken unnoticed");
        if !self.is_current(generation) {
            return false;
        }
        // With real clocks, a program can wake its threads through POSIX timers and io_uring.
        let has_virtual_time = self.has_virtual_time();
        // The futex calls that go unseen can reach the process of their thread, and the parent
        // process if the two share their memory.
        let unseen = self.threads.values().filter(|it| !self.sees_futexes_of(it));
        let reachable = unseen.flat_map(|thread| [Some(thread.process), thread.parent]);
        let reachable: Vec<Pid> = reachable.flatten().collect();
        let is_trackable = |thread: &Thread| {
            has_virtual_time && !thread.is_held() && !reachable.contains(&thread.process)
        };
        self.turn
            .sleepers
            .confirm(|tid| self.threads.get(&tid).is_some_and(is_trackable));
        true
    }

    /// Returns the threads that are stopped until they are selected to run. Each comes with its
    /// number in order of creation, its ID, and the signal to deliver to it, or 0.
    pub(super) fn held(&self) -> impl Iterator<Item = (usize, Pid, i32)> {
        self.threads
            .iter()
            .filter_map(|(tid, thread)| match thread.scheduling {
                Scheduling::Held(signal) => Some((thread.number, *tid, signal)),
                Scheduling::Free
                | Scheduling::Managed
                | Scheduling::Resumed
                | Scheduling::Alone => None,
            })
    }

    /// Gives the turn to the thread whose timed wait expires next, if no other thread is waiting for
    /// it. In an idle program, [`pass_turn`](Self::pass_turn) would select that thread anyway.
    pub(super) fn give_turn_to_next_timer(&mut self) {
        if let Some((_, Timer::Wait(tid))) = self.next_timer()
            && self.threads[&tid].takes_turns()
            && self.held().next().is_none()
        {
            self.give_turn(tid);
        }
    }

    /// Gives the turn to a parked thread whose wait is over while all others are known to sleep. It would otherwise be held
    /// until the caller had found the same, and had [passed](Self::pass_turn) the turn to it.
    pub(super) fn give_turn_to_only_woken(&mut self, tid: Pid) {
        let thread = &self.threads[&tid];
        if thread.takes_turns() && (thread.number != self.turn.number || self.turn.is_vacant) {
            self.give_turn(tid);
        }
    }

    /// Selects the thread that may run, and ends its turns if no other thread of the program takes any.
    ///
    /// The turns do not end as soon as the last other thread exits, because the report of that exit
    /// races with the stops of the survivor. A turn is given only while the program is idle, and so at
    /// the same point of every run.
    fn give_turn(&mut self, tid: Pid) {
        self.turn.number = self.threads[&tid].number;
        self.turn.is_vacant = false;
        let mut others = self.threads.iter().filter(|(other, _)| **other != tid);
        if others.any(|(_, thread)| thread.takes_turns()) {
            self.thread(tid).scheduling = Scheduling::Resumed;
        } else {
            self.thread(tid).scheduling = Scheduling::Alone;
            self.turn.sleepers.remove(tid);
        }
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
        let Some((_, tid, signal)) = next else {
            return;
        };
        self.give_turn(tid);
        if self.threads[&tid].takes_turns() {
            // A thread that was held at the entry of a call makes that call only now.
            self.note_call(tid, signal);
            sys::resume(tid, true, signal);
        } else {
            self.resume(tid, signal);
        }
    }
}
