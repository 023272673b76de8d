//! Makes the supervisor see everything that can wake a thread, for [`sleepers`](super::sleepers) and
//! [`parking`](super::parking).
//!
//! A thread that takes turns stops at all its calls anyway. The threads of Node.js do not, but most of them
//! wait on a futex for the whole run. So once such a process has begun its work, it stops at all futex
//! calls. The other managed runtimes do not. Go makes so many such calls that it would gain nothing.

use nix::libc;
use nix::unistd::Pid;

use super::parking::Entry;
use super::redirect::{add_filter, map_scratch};
use super::sleepers::FUTEX2_CALLS;
use super::time::has_no_timeout;
use super::tracer::{Answer, Call, OnExit, State, Thread};
use crate::sys;

/// The commands of `fcntl` after which the kernel can signal the process because of a descriptor.
pub(super) const OWNER_COMMANDS: [i32; 3] = [libc::F_SETOWN, libc::F_SETLEASE, libc::F_NOTIFY];

/// The requests of `ioctl` that do the same: `FIOSETOWN` and `SIOCSPGRP` in `asm-generic/sockios.h`.
pub(super) const OWNER_REQUESTS: [i32; 2] = [0x8901, 0x8902];

/// Whether a process stops at the futex calls of threads that do not take turns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Futexes {
    #[default]
    Unseen,
    /// The process is to stop at them once it has begun its work.
    Wanted(Pid),
    Seen(Pid),
}

impl Futexes {
    /// Forgets a process that has ended or has loaded another program.
    pub(super) fn forget(&mut self, process: Pid) {
        if [Futexes::Wanted(process), Futexes::Seen(process)].contains(self) {
            *self = Futexes::Unseen;
        }
    }
}

impl State {
    pub(super) fn has_virtual_time(&self) -> bool {
        self.config.environment.is_some_and(|e| e.has_virtual_time)
    }

    /// Returns whether every futex call of a thread is seen.
    pub(super) fn sees_futexes_of(&self, thread: &Thread) -> bool {
        thread.takes_turns() || self.futexes == Futexes::Seen(thread.process)
    }

    /// Returns whether the program is one process, whose signals and futex calls are all seen. Only a
    /// signal from a process outside the check could then wake a thread unnoticed, or a descriptor.
    pub(super) fn sees_all_wakeups(&self) -> bool {
        let Some(first) = self.threads.values().next() else {
            return false;
        };
        let is_seen = |thread| self.sees_futexes_of(thread) && thread.process == first.process;
        self.has_virtual_time()
            && !self.releases_children
            && !self.turn.sleepers.has_kernel_signals()
            && (self.threads.len() == 1 || self.threads.values().all(is_seen))
    }

    /// Notes a call that can lead to a wake-up. Returns whether it is intercepted only to be seen, and
    /// must have no other effect, such as ending a busy wait.
    pub(super) fn observe(&mut self, call: &Call) -> bool {
        let [first, second, _, fourth, ..] = call.args;
        let sets_owner = match call.number {
            libc::SYS_fcntl => OWNER_COMMANDS.contains(&(second as i32)),
            libc::SYS_ioctl => OWNER_REQUESTS.contains(&(second as i32)),
            _ => false,
        };
        let times_processor =
            call.number == libc::SYS_setitimer && first as i32 != libc::ITIMER_REAL;
        if sets_owner || times_processor {
            self.turn.sleepers.note_kernel_signals();
        }
        // A signalfd also delivers the blocked signals that a thread causes itself, such as `SIGPIPE`.
        let reads_signals = call.number == libc::SYS_signalfd4;
        if reads_signals {
            self.turn.sleepers.note_signal();
        }
        sets_owner
            || reads_signals
            || has_no_timeout(call)
            || (call.number == libc::SYS_futex && fourth == 0)
            || FUTEX2_CALLS.contains(&call.number)
    }

    /// Returns the answer that makes a process stop at all futex calls and then repeat `call`, if it is
    /// time for that.
    pub(super) fn watch_futexes(&mut self, call: &Call) -> nix::Result<Option<Answer>> {
        let thread = &self.threads[&call.tid];
        if self.futexes != Futexes::Wanted(thread.process)
            || !self.is_working
            || !self.has_virtual_time()
        {
            return Ok(None);
        }
        let Some(scratch) = thread.scratch else {
            return Ok(Some(map_scratch(call)));
        };
        self.futexes = Futexes::Unseen;
        let numbers = Vec::from_iter(FUTEX2_CALLS.chain([libc::SYS_futex]));
        Ok(Some(match add_filter(call, scratch, &numbers)? {
            Answer::Change(install, _) => Answer::Change(install, OnExit::EndFutexFilter),
            other => other,
        }))
    }

    /// Notes that thread `tid` has installed the filter for futex calls. The other threads may already be
    /// in a wait that was not seen, which they repeat if they are interrupted.
    pub(super) fn begin_seeing_futexes(&mut self, tid: Pid) {
        let process = self.threads[&tid].process;
        self.futexes = Futexes::Seen(process);
        for (other, thread) in &self.threads {
            if *other != tid && thread.process == process && thread.pending.is_none() {
                sys::interrupt(process, *other);
            }
        }
    }

    /// Tells the [sleepers](super::sleepers) about the stop of a thread that does not take turns. Returns
    /// whether it must stop at the exit of its call, because they would take it for asleep afterward.
    pub(super) fn note_free_stop(&mut self, tid: Pid, signal: i32, entry: Option<Entry>) -> bool {
        let thread = &self.threads[&tid];
        let is_seen = self.sees_futexes_of(thread) && signal == 0;
        let is_virtual_sleep = thread.is_in_virtual_sleep();
        let sleepers = &mut self.turn.sleepers;
        match entry {
            _ if !is_seen => sleepers.note_disturbance(tid),
            Some(entry) => sleepers.note_call(&entry.changed.call(), is_virtual_sleep),
            None => sleepers.remove(tid),
        }
        sleepers.contains(tid)
    }
}
