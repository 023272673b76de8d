//! Virtual clocks, timed waits and timers.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::arch::calls;
use super::memory::{TIMESPEC, TIMEVAL};
use super::monotonic::{BOOT, MonotonicClock};
use super::tracer::{Answer, Call, OnExit, State};
use crate::{Cost, sys};

/// An absolute deadline later than this is taken to be a time on the wall clock. The monotonic
/// clock never gets this high.
const EARLIEST_WALL_TIME: Duration = Duration::from_secs(1_000_000_000);

/// A timeout of at least this length, 10 years, is treated as no timeout.
const FOREVER: Duration = Duration::from_secs(10 * 365 * 86_400);

/// The maximum number of microseconds that are added to a thread's readings of the wall clock. Each
/// reading adds one, so that successive readings differ. The count restarts when the clock is set.
const WALL_TICKS_MAX: u64 = 700;

/// When a timer expires, the monotonic clock is rounded up to a multiple of this many microseconds.
///
/// Each reading advances the clock by a few nanoseconds, and the number of readings depends on the
/// real timing of a runtime's threads. Rounding removes that difference between runs.
const EXPIRY_GRID: u64 = 20;

/// When a timeout that was given in milliseconds expires, the monotonic clock is rounded up to a
/// multiple of this many microseconds.
///
/// An event loop truncates the time to whole milliseconds. If the fractions accumulated, they would
/// add up to an extra millisecond at some timer, and which timer that is would vary between runs
/// with the number of clock readings.
const MILLIS_EXPIRY_GRID: u64 = 1_000;

/// The kernel's internal results for a call that it may restart: `ERESTARTSYS` and its relatives.
const RESTARTS: std::ops::RangeInclusive<i64> = -516..=-512;

/// The position and the form of a call's timeout.
#[derive(Clone, Copy, Debug)]
pub(super) enum Timeout {
    Millis(usize),
    Timespec(usize),
    Timeval(usize),
}

/// The calls that wait with a timeout, each with the error number that it gives on expiry, or 0.
pub(super) const WAITS: [(i64, Timeout, i32); 12] = [
    (libc::SYS_nanosleep, Timeout::Timespec(0), 0),
    (libc::SYS_clock_nanosleep, Timeout::Timespec(2), 0),
    (libc::SYS_futex, Timeout::Timespec(3), libc::ETIMEDOUT),
    (calls::SYS_poll, Timeout::Millis(2), 0),
    (libc::SYS_ppoll, Timeout::Timespec(2), 0),
    (calls::SYS_select, Timeout::Timeval(4), 0),
    (libc::SYS_pselect6, Timeout::Timespec(4), 0),
    (calls::SYS_epoll_wait, Timeout::Millis(3), 0),
    (libc::SYS_epoll_pwait, Timeout::Millis(3), 0),
    (libc::SYS_epoll_pwait2, Timeout::Timespec(3), 0),
    (
        libc::SYS_rt_sigtimedwait,
        Timeout::Timespec(2),
        libc::EAGAIN,
    ),
    (libc::SYS_semtimedop, Timeout::Timespec(3), libc::EAGAIN),
];

/// The calls that fail with `ENOSYS`, so that a program falls back to one that is emulated.
pub(super) const UNAVAILABLE: [i64; 2] = [libc::SYS_io_uring_setup, libc::SYS_futex_waitv];

/// The offset of `sigev_signo` in `struct sigevent`.
const SIGEV_SIGNO_OFFSET: u64 = 8;

/// Answers `timer_create`. It normally fails with `ENOSYS`, like the other
/// [unavailable](UNAVAILABLE) calls, so that the program falls back to a timer that the supervisor
/// emulates.
///
/// The exception is a timer for `SIGVTALRM`, with which Ruby repeats wake-ups that may have been
/// lost. Ruby runs without that timer, but prints a warning, so the timer is created and never
/// armed.
pub(super) fn create_timer(call: &Call) -> nix::Result<Answer> {
    let signal = call
        .memory()
        .read(call.args[1].wrapping_add(SIGEV_SIGNO_OFFSET));
    match signal.map(i32::from_ne_bytes) {
        Ok(libc::SIGVTALRM) => Ok(Answer::Proceed),
        _ => Err(Errno::ENOSYS),
    }
}

/// A timed wait in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
    deadline: Duration,
    timeout: Timeout,
    errno: i32,
    is_absolute: bool,
    /// Whether the program gave the timeout in milliseconds; see [`MILLIS_EXPIRY_GRID`].
    is_in_millis: bool,
    /// The time that an interrupted `ppoll` has left, and that it passes if it is restarted. A new call
    /// with another timeout can have the same registers, because they hold only the timeout's address.
    remainder: Option<Duration>,
    pub(super) has_expired: bool,
    /// Whether [`Supervisor::hold_waits`](super::Supervisor::hold_waits) has suspended the timeout
    /// of this wait, so that only an event such as input can end it.
    is_held: bool,
    /// Whether the program has not asked for this wait, and makes its own call afterward.
    pub(super) is_pause: bool,
}

impl Wait {
    /// Returns a [pause](super::busy_wait) in a busy wait.
    pub(super) fn pause_until(deadline: Duration) -> Wait {
        Wait {
            deadline,
            timeout: Timeout::Timespec(2),
            errno: 0,
            is_absolute: true,
            is_in_millis: false,
            remainder: None,
            has_expired: false,
            is_held: false,
            is_pause: true,
        }
    }
}

/// Something that has a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// The timed wait of a thread.
    Wait(Pid),
    /// The `ITIMER_REAL` of a process.
    Alarm(Pid),
    /// A timerfd of a process.
    Descriptor(Pid, i32),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Clock {
    pub(super) monotonic: MonotonicClock,
    /// The virtual time of day since the Unix epoch, or `None` if none has been set.
    wall: Option<Duration>,
    /// The time of day at which `elapsed` was zero. If this is set and `wall` is not, the wall
    /// clock is this plus `elapsed`, so that it advances while the program sleeps. It is used only
    /// for programs on SQLite, because the wall clock of any other program must follow that of the
    /// database server.
    wall_at_start: Option<Duration>,
    /// The number of readings by each thread since the wall clock was set.
    wall_ticks: BTreeMap<Pid, u64>,
    pub(super) is_wall_read: bool,
    /// The deadline and the interval of each armed alarm and timerfd.
    armed: BTreeMap<Timer, (Duration, Duration)>,
}

impl Clock {
    /// Returns the time on the monotonic clock since the start.
    pub(super) fn elapsed(&self) -> Duration {
        self.monotonic.elapsed()
    }

    pub(super) fn set_wall(&mut self, micros: i64) {
        self.wall = Some(Duration::from_micros(micros.max(0).unsigned_abs()));
        self.wall_ticks.clear();
    }

    /// Makes it as if the wall clock had been set to `micros` before the readings so far.
    pub(super) fn replace_wall(&mut self, micros: Option<i64>) {
        self.wall = micros.map(|micros| Duration::from_micros(micros.max(0).unsigned_abs()));
    }

    pub(super) fn wall(&self) -> Duration {
        let real = || {
            SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
        };
        let running = self.wall_at_start.map(|start| start + self.elapsed());
        self.wall.or(running).unwrap_or_else(real)
    }

    pub(super) fn read_wall(&mut self, tid: Pid) -> Duration {
        self.is_wall_read = true;
        let ticks = self.wall_ticks.entry(tid).or_default();
        *ticks = WALL_TICKS_MAX.min(*ticks + 1);
        Duration::from_micros(*ticks) + self.wall()
    }

    /// Returns how long it is until an absolute time on either clock.
    fn until(&mut self, time: Duration) -> Duration {
        let is_wall_time = time > EARLIEST_WALL_TIME;
        // The length of the wait depends on the wall clock, just as a reading does.
        self.is_wall_read |= is_wall_time;
        time.saturating_sub(if is_wall_time {
            self.wall()
        } else {
            BOOT + self.elapsed()
        })
    }

    /// Returns the clocks for `fork`, which takes the place of the program's only thread `original`.
    pub(super) fn for_fork(&self, original: Pid, fork: Pid) -> Clock {
        let ticks = self.wall_ticks.get(&original);
        let alarm = self.armed.get(&Timer::Alarm(original));
        Clock {
            wall_ticks: BTreeMap::from_iter(ticks.map(|ticks| (fork, *ticks))),
            armed: BTreeMap::from_iter(alarm.map(|alarm| (Timer::Alarm(fork), *alarm))),
            ..self.clone()
        }
    }

    /// Disarms the timers of a process that has ended.
    pub(super) fn forget(&mut self, process: Pid) {
        self.armed.retain(|timer, _| {
            !matches!(timer, Timer::Alarm(owner) | Timer::Descriptor(owner, _) if *owner == process)
        });
    }

    /// Arms or disarms a timer.
    fn arm(&mut self, timer: Timer, delay: Option<Duration>, interval: Duration) {
        match delay.filter(|delay| *delay < FOREVER) {
            Some(delay) => self.armed.insert(timer, (self.elapsed() + delay, interval)),
            None => self.armed.remove(&timer),
        };
    }

    fn remaining(&self, timer: Timer) -> (Duration, Duration) {
        let (deadline, interval) = self.armed.get(&timer).copied().unwrap_or_default();
        (deadline.saturating_sub(self.elapsed()), interval)
    }
}

/// Returns whether a system call reads the time of day.
pub(super) fn reads_wall_clock(call: &Call) -> bool {
    let clocks = [
        libc::CLOCK_REALTIME,
        libc::CLOCK_REALTIME_COARSE,
        libc::CLOCK_TAI,
    ];
    matches!(call.number, calls::SYS_time | libc::SYS_gettimeofday)
        || (call.number == libc::SYS_clock_gettime && clocks.contains(&(call.args[0] as i32)))
}

/// Returns whether a call is a `ppoll` with a timeout of zero.
///
/// On x86-64, a `poll` with that timeout is not intercepted, and so does not end a busy wait. On ARM64,
/// the C library calls `ppoll` instead, whose timeout is in memory that the filter cannot read.
pub(super) fn polls_without_waiting(call: &Call) -> bool {
    call.number == libc::SYS_ppoll
        && call.memory().read_time(call.args[2], TIMESPEC) == Ok(Duration::ZERO)
}

/// Returns whether a call is a `poll`, a `ppoll` or an `epoll_wait` that waits without a timeout.
pub(super) fn has_no_timeout(call: &Call) -> bool {
    match call.number {
        calls::SYS_poll => (call.args[2] as i32) < 0,
        libc::SYS_ppoll => call.args[2] == 0,
        calls::SYS_epoll_wait | libc::SYS_epoll_pwait => (call.args[3] as i32) < 0,
        _ => false,
    }
}

impl State {
    /// Answers `clock_gettime`, `gettimeofday` and `time`.
    pub(super) fn read_clock(&mut self, call: &Call, streak: u32) -> nix::Result<Answer> {
        let memory = call.memory();
        let [first, second, ..] = call.args;
        self.thread(call.tid).clock_streak = streak.saturating_add(1);
        if reads_wall_clock(call)
            && let Some(now) = self.read_sqlite_clock(call.tid)
        {
            self.clock.wall_at_start = Some(now - self.clock.elapsed());
            self.clock.wall_ticks.clear();
            self.clock.monotonic.tick(streak);
        }
        match call.number {
            calls::SYS_time => {
                let seconds = self.clock.read_wall(call.tid).as_secs();
                if first != 0 {
                    memory.write(first, &seconds.to_ne_bytes())?;
                }
                return Ok(Answer::Return(seconds as i64));
            }
            libc::SYS_gettimeofday => {
                memory.write_time(first, TIMEVAL, self.clock.read_wall(call.tid))?;
            }
            _ if reads_wall_clock(call) => {
                memory.write_time(second, TIMESPEC, self.clock.read_wall(call.tid))?;
            }
            // The CPU-time clocks get the same value as the monotonic clock.
            _ => memory.write_time(second, TIMESPEC, self.clock.monotonic.read(streak))?,
        }
        Ok(Answer::Return(0))
    }

    /// Removes the timeout from a system call that waits, and records its deadline on the virtual
    /// clock. The supervisor interrupts the call when that deadline expires.
    pub(super) fn begin_wait(&mut self, call: &Call) -> nix::Result<Answer> {
        let Some(&(_, timeout, errno)) = WAITS.iter().find(|wait| wait.0 == call.number) else {
            return Ok(Answer::Proceed);
        };
        let is_absolute = match (call.number, call.args[1] as i32) {
            (libc::SYS_clock_nanosleep, flags) => flags & libc::TIMER_ABSTIME != 0,
            (libc::SYS_futex, operation) => match operation & libc::FUTEX_CMD_MASK {
                libc::FUTEX_WAIT => false,
                libc::FUTEX_WAIT_BITSET => true,
                _ => return Ok(Answer::Proceed),
            },
            _ => false,
        };
        let memory = call.memory();
        let mut endless = *call;
        let mut take = |at: usize, never: u64| std::mem::replace(&mut endless.args[at], never);
        let time = match timeout {
            Timeout::Millis(at) => match u64::try_from(take(at, u64::MAX) as i32) {
                Ok(millis) => Duration::from_millis(millis),
                Err(_) => return Ok(Answer::Proceed),
            },
            Timeout::Timespec(at) => memory.read_time(take(at, 0), TIMESPEC)?,
            Timeout::Timeval(at) => memory.read_time(take(at, 0), TIMEVAL)?,
        };
        let duration = if is_absolute {
            self.clock.until(time)
        } else {
            time
        };
        if duration.is_zero() {
            return Ok(if is_absolute {
                Answer::Return((-errno).into())
            } else {
                Answer::Proceed
            });
        }
        if matches!(call.number, libc::SYS_nanosleep | libc::SYS_clock_nanosleep) {
            endless = Call::pause(call.tid);
            // After a signal, ARM64 restarts a call with a saved first argument, which the supervisor
            // cannot restore. So the pause keeps that argument, which it only requires to be in the range
            // of addresses. The ID of a clock can be negative, and is therefore cut to its 32 bits.
            endless.args[0] = match call.number {
                libc::SYS_clock_nanosleep => (call.args[0] as u32).into(),
                _ => call.args[0],
            };
        }
        let interrupted = self.thread(call.tid).interrupted.take();
        let restarted = interrupted.filter(|(earlier, wait)| {
            earlier == call && !is_absolute && wait.remainder.is_none_or(|left| left == duration)
        });
        let is_in_millis = match restarted {
            Some((_, wait)) => wait.is_in_millis,
            None => {
                matches!(timeout, Timeout::Millis(_))
                    || calls::stands_for_poll(call.number, duration)
            }
        };
        let deadline = match restarted {
            Some((_, wait)) => wait.deadline,
            _ if duration >= FOREVER => Duration::MAX,
            _ => self.clock.elapsed() + duration,
        };
        let wait = Wait {
            deadline,
            timeout,
            errno,
            is_absolute,
            is_in_millis,
            remainder: None,
            has_expired: false,
            is_held: false,
            is_pause: false,
        };
        Ok(Answer::Change(endless, OnExit::EndWait(wait)))
    }

    /// Completes a wait whose timeout `begin_wait` has removed, after the kernel has returned
    /// `result` for it. Returns the result for the program, which is that of a timeout if the
    /// supervisor has interrupted the call at its virtual deadline. Also writes the remaining time
    /// for the calls that report it.
    pub(super) fn end_wait(&mut self, call: &Call, wait: Wait, result: i64) -> i64 {
        let is_interrupted = result == -i64::from(libc::EINTR) || RESTARTS.contains(&result);
        let remaining = wait
            .deadline
            .saturating_sub(self.clock.elapsed())
            .min(FOREVER);
        let memory = call.memory();
        let args = call.args;
        let is_select = matches!(call.number, calls::SYS_select | libc::SYS_pselect6);
        let reports_remainder = is_select || call.number == libc::SYS_ppoll;
        // The kernel also ignores a bad address for the remainder.
        let _ = match (call.number, wait.timeout) {
            (libc::SYS_nanosleep, _) if !wait.has_expired => {
                memory.write_time(args[1], TIMESPEC, remaining)
            }
            (libc::SYS_clock_nanosleep, _) if !wait.has_expired && !wait.is_absolute => {
                memory.write_time(args[3], TIMESPEC, remaining)
            }
            (_, Timeout::Timeval(at)) => memory.write_time(args[at], TIMEVAL, remaining),
            (_, Timeout::Timespec(at)) if reports_remainder => {
                memory.write_time(args[at], TIMESPEC, remaining)
            }
            _ => Ok(()),
        };
        if !(is_interrupted && wait.has_expired) {
            let remainder = (call.number == libc::SYS_ppoll).then_some(remaining);
            let wait = Wait { remainder, ..wait };
            let restart = RESTARTS.contains(&result).then_some((*call, wait));
            self.thread(call.tid).interrupted = restart;
            return result;
        }
        if is_select {
            let empty = vec![0; (args[0] as u32).min(1 << 20).div_ceil(64) as usize * 8];
            for set in args[1..4].iter().filter(|set| **set != 0) {
                let _ = memory.write(*set, &empty);
            }
        }
        (-wait.errno).into()
    }

    /// Answers `alarm`, and the calls that set or get an interval timer or a timerfd.
    pub(super) fn use_timer(&mut self, call: &Call) -> nix::Result<Answer> {
        let memory = call.memory();
        let [first, second, third, fourth, ..] = call.args;
        let process = self.threads[&call.tid].process;
        let alarm = Timer::Alarm(process);
        let descriptor = Timer::Descriptor(process, first as i32);
        let (timer, unit, new, old) = match call.number {
            calls::SYS_alarm => {
                let (remaining, _) = self.clock.remaining(alarm);
                let delay = (first as u32 > 0).then(|| Duration::from_secs((first as u32).into()));
                self.clock.arm(alarm, delay, Duration::ZERO);
                return Ok(Answer::Return(remaining.as_secs_f64().ceil() as i64));
            }
            libc::SYS_timerfd_settime => (descriptor, TIMESPEC, third, fourth),
            libc::SYS_timerfd_gettime => (descriptor, TIMESPEC, 0, second),
            _ if first as i32 != libc::ITIMER_REAL => return Ok(Answer::Proceed),
            libc::SYS_setitimer => (alarm, TIMEVAL, second, third),
            _ => (alarm, TIMEVAL, 0, second),
        };
        let (remaining, old_interval) = self.clock.remaining(timer);
        // Both structures hold the interval, followed by the value.
        if new != 0 {
            let interval = memory.read_time(new, unit)?;
            let value = memory.read_time(new + 16, unit)?;
            let mut delay = value;
            if timer == descriptor {
                self.set_timerfd(process, first as i32, false)?;
                if second as i32 & libc::TFD_TIMER_ABSTIME != 0 {
                    delay = self.clock.until(value);
                }
            }
            self.clock
                .arm(timer, (!value.is_zero()).then_some(delay), interval);
        }
        if old != 0 {
            memory.write_time(old, unit, old_interval)?;
            memory.write_time(old + 16, unit, remaining)?;
        }
        Ok(Answer::Return(0))
    }

    pub(super) fn hold_waits(&mut self, is_held: bool) {
        for thread in self.threads.values_mut() {
            if let Some((_, OnExit::EndWait(wait))) = &mut thread.pending {
                wait.is_held = is_held;
            }
        }
    }

    /// Returns the timer that is due first. Among waits, ties go to the oldest thread.
    pub(super) fn next_timer(&self) -> Option<(Duration, Timer)> {
        let waits = self
            .threads
            .iter()
            .filter_map(|(tid, thread)| match thread.pending {
                Some((_, OnExit::EndWait(wait))) if !wait.has_expired && !wait.is_held => {
                    Some((wait.deadline, thread.number, Timer::Wait(*tid)))
                }
                _ => None,
            });
        let armed = self
            .clock
            .armed
            .iter()
            .map(|(timer, (deadline, _))| (*deadline, 0, *timer));
        let (deadline, _, timer) = waits.chain(armed).min()?;
        (deadline != Duration::MAX).then_some((deadline, timer))
    }

    pub(super) fn expire_next(&mut self) {
        let Some((deadline, timer)) = self.next_timer() else {
            return;
        };
        Cost::Timer.count();
        self.recent_refusals = 0;
        let is_in_millis = |tid: Pid| match self.threads[&tid].pending {
            Some((_, OnExit::EndWait(wait))) => wait.is_in_millis,
            _ => false,
        };
        let grid = match timer {
            Timer::Wait(tid) if is_in_millis(tid) => MILLIS_EXPIRY_GRID,
            _ => EXPIRY_GRID,
        };
        // Move the clock strictly past the deadline. Otherwise an event loop that rounds the time
        // could find that its deadline has not passed yet, and would spin.
        let passed = (deadline.as_micros() as u64 + 1).next_multiple_of(grid);
        self.clock
            .monotonic
            .advance_to(Duration::from_micros(passed));
        let (_, interval) = self.clock.remaining(timer);
        self.clock
            .arm(timer, (!interval.is_zero()).then_some(interval), interval);
        let delivered: Result<(), Errno> = match timer {
            Timer::Wait(tid) => {
                let thread = self.thread(tid);
                if let Some((_, OnExit::EndWait(wait))) = &mut thread.pending {
                    wait.has_expired = true;
                }
                let process = thread.process;
                if !self.parking.contains(tid) {
                    sys::interrupt(process, tid);
                }
                self.turn.sleepers.remove(tid);
                Ok(())
            }
            Timer::Alarm(process) => self.signal_process(process, Signal::SIGALRM),
            Timer::Descriptor(process, descriptor) => self.set_timerfd(process, descriptor, true),
        };
        // The program has closed the descriptor.
        if delivered.is_err() {
            self.clock.armed.remove(&timer);
        }
    }
}
