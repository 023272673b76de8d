//! Pauses a thread that busy-waits, so that it does not freeze the sleeping threads of its process.
//!
//! A timer expires only while all threads wait. A thread that polls for a sleeping one, as an event loop
//! does with `setImmediate`, would therefore poll forever. So once a thread has made many [polls](Activity::Poll)
//! in a row, the supervisor precedes some of them with a *pause*, which is a wait on the virtual clock:
//!
//! 1. The first pause takes no time. Like any wait, it ends only once the other threads wait too. They
//!    thus finish their work before the busy wait [speeds up](super::monotonic::MonotonicClock::tick) the clock.
//! 2. Whenever a timer is then near, the thread pauses until just after that timer.
//!
//! A busy wait is recognized by its number of polls, and never by real time. A thread that only computes
//! for a long time is therefore not paused, however slow the machine is. The price is that a loop without
//! polls goes unnoticed. A distant timer comes near only if the loop speeds up the clock.

use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::libc;

use super::monotonic::BUSY_STREAK;
use super::time::{Wait, reads_wall_clock};
use super::tracer::{Answer, Call, OnExit, State};

/// How long before a timer the thread pauses. The timer may be the timeout of a statement, so it should be
/// too far away to fire by itself. The program then becomes idle, and gets its reply first.
const LOOKAHEAD: Duration = Duration::from_millis(10);

/// The least number of polls between two pauses, in which the thread can notice that its wait is over.
const POLLS_BETWEEN_PAUSES: u32 = 16;

/// The most pauses in one busy wait. An endless loop beside a periodic timer must still be reported as
/// a program that keeps computing, and not as one that sleeps.
const PAUSES_MAX: u32 = 100;

/// What an intercepted system call says about a busy wait of its thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    /// The thread reads the monotonic clock, or the eventfd through which its event loop gets tasks.
    Poll,
    /// The call occurs both in busy waits and in ordinary work. For example, Node.js writes to its
    /// eventfd and calls `getpid` for each task of the garbage collector.
    Neutral,
    /// The thread does something else, which ends its busy wait.
    Work,
}

impl Activity {
    fn of(call: &Call) -> Activity {
        let is_on_eventfd = || {
            fs::read_link(call.file_link())
                .is_ok_and(|name| name == Path::new("anon_inode:[eventfd]"))
        };
        match call.number {
            _ if reads_wall_clock(call) => Activity::Neutral,
            libc::SYS_clock_gettime => Activity::Poll,
            libc::SYS_read if is_on_eventfd() => Activity::Poll,
            // Only eight bytes can be written to an eventfd.
            libc::SYS_write if call.args[2] == 8 && is_on_eventfd() => Activity::Neutral,
            libc::SYS_getpid => Activity::Neutral,
            _ => Activity::Work,
        }
    }
}

/// The polls and the pauses of a thread since its last [work](Activity::Work).
#[derive(Clone, Copy, Debug)]
pub(super) struct BusyWait {
    /// The number of polls that the thread can still make before it may be paused.
    free_polls: u32,
    pauses: u32,
}

impl Default for BusyWait {
    fn default() -> BusyWait {
        BusyWait {
            free_polls: BUSY_STREAK,
            pauses: 0,
        }
    }
}

impl BusyWait {
    /// Counts a poll, and returns whether the thread may be paused before it.
    fn note_poll(&mut self) -> bool {
        let may_pause = self.free_polls == 0 && self.pauses < PAUSES_MAX;
        self.free_polls = self.free_polls.saturating_sub(1);
        may_pause
    }

    /// Begins a pause and returns its end, unless there is nothing to wait for. `next_timer` is the
    /// deadline of the program's first timer. All times count from the start of the program.
    fn pause(&mut self, now: Duration, next_timer: Option<Duration>) -> Option<Duration> {
        let awaited = if self.pauses == 0 {
            now
        } else {
            next_timer.filter(|due| *due <= now + LOOKAHEAD)?.max(now)
        };
        self.pauses += 1;
        self.free_polls = POLLS_BETWEEN_PAUSES;
        // A tie would go to the older thread, which can be the one that polls.
        Some(awaited + Duration::from_nanos(1))
    }
}

impl State {
    /// Notes what `call` means for a busy wait of its thread. If the thread must pause, returns the
    /// answer that makes it do so, and then repeat the call.
    pub(super) fn watch_busy_wait(&mut self, call: &Call) -> Option<Answer> {
        if !self.config.has_virtual_monotonic_clock() {
            return None;
        }
        let thread = self.thread(call.tid);
        let process = thread.process;
        match Activity::of(call) {
            Activity::Poll => {}
            Activity::Neutral => return None,
            Activity::Work => {
                thread.busy_wait = BusyWait::default();
                return None;
            }
        }
        if !thread.busy_wait.note_poll() {
            return None;
        }
        let threads = self.threads.values();
        if threads.filter(|thread| thread.process == process).count() == 1 {
            return None;
        }
        let now = self.clock.elapsed();
        let next_timer = self.next_timer().map(|(deadline, _)| deadline);
        let end = self.thread(call.tid).busy_wait.pause(now, next_timer)?;
        let on_exit = OnExit::EndWait(Wait::pause_until(end));
        Some(Answer::Change(Call::pause(call.tid), on_exit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1);

    fn just_after(time: Duration) -> Option<Duration> {
        Some(time + Duration::from_nanos(1))
    }

    #[test]
    fn a_thread_pauses_once_for_the_other_threads_and_then_for_each_near_timer() {
        let mut wait = BusyWait::default();
        let near = NOW + LOOKAHEAD;
        assert_eq!(wait.pause(NOW, Some(near)), just_after(NOW));
        assert_eq!(wait.pause(NOW, None), None);
        assert_eq!(wait.pause(NOW, Some(near + LOOKAHEAD)), None);
        assert_eq!(wait.pause(NOW, Some(near)), just_after(near));
        assert_eq!(wait.pause(NOW, Some(NOW / 2)), just_after(NOW));
    }

    #[test]
    fn an_endless_loop_is_paused_late_and_not_forever() {
        let mut wait = BusyWait::default();
        let is_paused = |_: &u32| wait.note_poll() && wait.pause(NOW, Some(NOW)).is_some();
        let pauses = Vec::from_iter((0..2 * BUSY_STREAK).filter(is_paused));
        let second = BUSY_STREAK + POLLS_BETWEEN_PAUSES + 1;
        assert_eq!(pauses[..2], [BUSY_STREAK, second]);
        assert_eq!(pauses.len(), PAUSES_MAX as usize);
    }
}
