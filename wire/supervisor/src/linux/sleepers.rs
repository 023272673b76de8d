//! Knows which threads are still asleep, so that their files in `/proc` need not be read.
//!
//! The supervisor [sees the futex calls](super::wakeups) of most threads. A thread that
//! was found asleep in a virtual sleep, or on a private futex, therefore stays asleep until the
//! supervisor sees a reason for it to wake up: a futex call with that address, a signal, the end of a
//! thread, or its timer. This module makes no system call.
//!
//! All other waits can end unseen, so they are not tracked. These include a wait for a descriptor, a
//! wait with a real timeout, and a wait on a shared futex, as in `pthread_join`. A signal that the kernel
//! sends to a process is not seen either; [`Threads::asleep`](crate::Threads::asleep) explains how to
//! notice it.
//!
//! A build with debug assertions panics if a thread that is tracked here turns out to have been
//! woken unnoticed.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use nix::libc;
use nix::unistd::Pid;

use super::ipc::sends_signal;
use super::tracer::Call;

/// The numbers of `futex_wake`, `futex_wait` and `futex_requeue`, which are the same on all processors.
pub(super) const FUTEX2_CALLS: RangeInclusive<i64> = 454..=456;

/// The command of `fcntl` that can direct the `SIGIO` of a descriptor at one thread.
pub(super) const F_SETOWN_EX: i32 = 15;

/// The effect of a system call on sleeping threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    None,
    /// The caller waits on the private futex at this address, without a real timeout.
    Waits(u64),
    /// The call can wake the threads that wait on the futex at this address.
    Wakes(u64),
    /// The call can wake any thread.
    WakesAny,
    /// The call can wake any thread, or move it to another futex, as `FUTEX_CMP_REQUEUE` does.
    MovesAny,
}

impl Effect {
    fn of(call: &Call) -> Effect {
        let [address, operation, _, timeout, ..] = call.args;
        let operation = operation as i32;
        let is_private = operation & libc::FUTEX_PRIVATE_FLAG != 0;
        match call.number {
            libc::SYS_futex => match operation & libc::FUTEX_CMD_MASK {
                libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET if is_private && timeout == 0 => {
                    Effect::Waits(address)
                }
                libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET => Effect::None,
                libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => Effect::Wakes(address),
                _ => Effect::MovesAny,
            },
            libc::SYS_exit | libc::SYS_exit_group | libc::SYS_execve | libc::SYS_execveat => {
                Effect::WakesAny
            }
            // This call can take away a pending signal that has already woken another thread.
            libc::SYS_rt_sigtimedwait => Effect::WakesAny,
            number if sends_signal(number) => Effect::WakesAny,
            number if FUTEX2_CALLS.contains(&number) => Effect::MovesAny,
            _ => Effect::None,
        }
    }
}

/// A thread in a wait whose end the supervisor can foresee.
#[derive(Clone, Copy, Debug)]
struct Sleeper {
    /// The address of the futex on which the thread waits, or `None` for a virtual sleep.
    futex: Option<u64>,
    /// Whether the thread was found asleep, and nothing can have woken it since. Entering the wait is
    /// not enough, because a futex call returns at once if the futex has changed.
    is_asleep: bool,
}

/// The threads of a program that are in a wait whose end the supervisor can foresee.
#[derive(Clone, Debug, Default)]
pub(super) struct Sleepers {
    threads: BTreeMap<Pid, Sleeper>,
    /// See [`Threads::generation`](crate::Threads::generation).
    generation: u64,
    has_directed_signals: bool,
    has_kernel_signals: bool,
    has_had_signal: bool,
}

impl Sleepers {
    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns whether a thread last stopped at the entry or the exit of a tracked wait.
    pub(super) fn contains(&self, tid: Pid) -> bool {
        self.threads.contains_key(&tid)
    }

    pub(super) fn is_asleep(&self, tid: Pid) -> bool {
        self.threads
            .get(&tid)
            .is_some_and(|thread| thread.is_asleep)
    }

    /// Notes that a thread has left its wait, or is about to be interrupted in it.
    pub(super) fn remove(&mut self, tid: Pid) {
        self.generation += 1;
        self.threads.remove(&tid);
    }

    /// Notes that a thread has done something that can wake any other thread, such as ending.
    pub(super) fn note_disturbance(&mut self, tid: Pid) {
        self.remove(tid);
        for thread in self.threads.values_mut() {
            thread.is_asleep = false;
        }
    }

    /// Notes that a thread is at the entry or the exit of `call`, which has the arguments that the
    /// kernel gets. `is_virtual_sleep` says that the call stands for a sleep on the virtual clock.
    ///
    /// On ARM64, the address of a futex is wrong at the exit. That does no harm: a wake-up was already
    /// noted at the entry, and a thread that leaves a wait stops again before it can sleep.
    pub(super) fn note_call(&mut self, call: &Call, is_virtual_sleep: bool) {
        self.remove(call.tid);
        match Effect::of(call) {
            Effect::None if is_virtual_sleep => self.add(call.tid, None),
            Effect::None => {}
            Effect::Waits(address) => self.add(call.tid, Some(address)),
            Effect::Wakes(address) => {
                for thread in self.threads.values_mut() {
                    thread.is_asleep &= thread.futex != Some(address);
                }
            }
            Effect::WakesAny => self.note_disturbance(call.tid),
            Effect::MovesAny => self.threads.clear(),
        }
    }

    /// Notes a call of `fcntl` with [`F_SETOWN_EX`]. The kernel may then send signals to a single thread
    /// at any time, so no wait is tracked any more.
    pub(super) fn note_directed_signals(&mut self) {
        self.has_directed_signals = true;
        self.threads.clear();
    }

    /// Notes that the kernel may send signals to a process at any time from now on.
    pub(super) fn note_kernel_signals(&mut self) {
        self.has_kernel_signals = true;
    }

    /// Returns whether the program can get a signal that neither it nor the supervisor has sent, apart
    /// from `SIGCHLD`.
    pub(super) fn has_kernel_signals(&self) -> bool {
        self.has_kernel_signals || self.has_directed_signals
    }

    /// Notes that a signal may be pending from now on, even for a thread that is stopped or blocks it.
    pub(super) fn note_signal(&mut self) {
        self.has_had_signal = true;
    }

    pub(super) fn has_had_signal(&self) -> bool {
        self.has_had_signal
    }

    fn add(&mut self, tid: Pid, futex: Option<u64>) {
        if !self.has_directed_signals {
            let is_asleep = false;
            self.threads.insert(tid, Sleeper { futex, is_asleep });
        }
    }

    /// Notes that the threads have been found asleep. Those that `is_trackable` rejects are forgotten.
    pub(super) fn confirm(&mut self, is_trackable: impl Fn(Pid) -> bool) {
        self.threads.retain(|tid, thread| {
            thread.is_asleep = true;
            is_trackable(*tid)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITER: Pid = Pid::from_raw(1);
    const OTHER: Pid = Pid::from_raw(2);
    const ADDRESS: u64 = 0x1000;

    fn call(tid: Pid, number: i64, first: u64, second: i32) -> Call {
        let args = [first, second as u64, 0, 0, 0, 0];
        Call { tid, number, args }
    }

    fn futex(tid: Pid, address: u64, command: i32) -> Call {
        call(
            tid,
            libc::SYS_futex,
            address,
            command | libc::FUTEX_PRIVATE_FLAG,
        )
    }

    /// Returns whether `WAITER` counts as asleep after these calls, if the threads were found asleep
    /// before each call.
    fn sleeps_after(calls: &[Call]) -> bool {
        let mut sleepers = Sleepers::default();
        for call in calls {
            sleepers.confirm(|_| true);
            sleepers.note_call(call, false);
        }
        sleepers.is_asleep(WAITER)
    }

    #[test]
    fn a_thread_sleeps_until_a_call_can_have_woken_it() {
        let wait = futex(WAITER, ADDRESS, libc::FUTEX_WAIT_BITSET);
        assert!(!sleeps_after(&[wait]));
        for (next, is_asleep) in [
            (call(OTHER, libc::SYS_write, 1, 0), true),
            (futex(OTHER, ADDRESS, libc::FUTEX_WAIT), true),
            (futex(OTHER, ADDRESS + 4, libc::FUTEX_WAKE), true),
            (futex(OTHER, ADDRESS, libc::FUTEX_WAKE), false),
            (futex(OTHER, ADDRESS, libc::FUTEX_WAKE_BITSET), false),
            (futex(OTHER, ADDRESS + 4, libc::FUTEX_WAKE_OP), false),
            (call(OTHER, *FUTEX2_CALLS.start(), ADDRESS, 0), false),
            (call(OTHER, libc::SYS_tgkill, 1, 1), false),
            (call(OTHER, libc::SYS_exit, 0, 0), false),
            (call(WAITER, libc::SYS_write, 1, 0), false),
        ] {
            assert_eq!(sleeps_after(&[wait, next]), is_asleep, "{next:?}");
        }
    }

    #[test]
    fn a_wait_that_can_end_unseen_is_not_tracked() {
        let wait = futex(WAITER, ADDRESS, libc::FUTEX_WAIT);
        let mut with_real_timeout = wait;
        with_real_timeout.args[3] = 0x2000;
        for mut calls in [
            vec![with_real_timeout],
            vec![call(WAITER, libc::SYS_futex, ADDRESS, libc::FUTEX_WAIT)],
            vec![call(WAITER, libc::SYS_nanosleep, ADDRESS, 0)],
            vec![call(WAITER, libc::SYS_read, 0, 0)],
            vec![futex(WAITER, ADDRESS, libc::FUTEX_LOCK_PI)],
            vec![wait, futex(OTHER, ADDRESS, libc::FUTEX_CMP_REQUEUE)],
        ] {
            calls.push(call(OTHER, libc::SYS_write, 1, 0));
            assert!(!sleeps_after(&calls), "{calls:?}");
        }
    }
}
