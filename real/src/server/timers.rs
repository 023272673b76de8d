//! Fires the timers of a server's processes after its [clock](ServerClock) has jumped.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::clock::{ProcessState, ServerClock, Timers, Wakeup};
use crate::client::{STATEMENT_TIMEOUT, slow_statement};
use crate::halt::{Halt, Interrupt, check_interrupt};

/// The interval at which a server process is checked until it waits.
const POLL_INTERVAL: Duration = Duration::from_micros(50);

/// The server process of a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backend {
    pub(crate) pid: i32,
    /// Whether it has a statement to finish, which the timer of another session may unblock.
    pub(crate) is_busy: bool,
}

impl ServerClock {
    /// Moves the running clock forward, with the effects that waiting for `duration` would have on
    /// `backends`. The clock stops at each of their timers on the way, so that a statement which a
    /// timeout has unblocked runs at that time, and not at the end of the jump. A suspended backend
    /// handles its timers when it is resumed.
    pub(crate) fn skip(
        &self,
        duration: Duration,
        backends: &[Backend],
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        // The clock stores twice its offset.
        let micros = i64::try_from(duration.as_micros()).ok();
        let end = micros.and_then(|micros| micros.checked_add(self.now()));
        let Some(end) = end.filter(|end| *end < i64::MAX / 4) else {
            let reason = "the schedule advances the clock beyond the dates that Rowlock can set";
            return Err(Halt::Limit(reason.to_owned()));
        };
        let (suspended, backends): (Vec<Backend>, Vec<Backend>) =
            backends.iter().partition(|it| is_suspended(it.pid));
        loop {
            check_interrupt(interrupt)?;
            let mut next = end;
            for backend in &backends {
                let timers = self.await_timers(backend.pid, interrupt)?;
                next = next.min(timers.and_then(Timers::next).unwrap_or(end));
            }
            let time = next.max(self.now());
            self.run_from(time)?;
            self.expire_timers(&backends, interrupt)?;
            self.await_unblocked(&backends, interrupt)?;
            if time >= end {
                break;
            }
        }
        // The later timers are still set for their old distances. An early alarm sets them anew.
        for backend in &backends {
            let timers = self.await_timers(backend.pid, interrupt)?;
            if timers.and_then(Timers::next).is_some() {
                self.wake_and_await(backend.pid, Wakeup::Alarm, interrupt)?;
            }
        }
        // As after a real wait, the alarm stays pending until the backend is resumed. Its handler then
        // fires the timeouts that are due, even if the lock has been granted, and sets the others anew.
        for pid in suspended.iter().filter_map(|it| Pid::from_raw(it.pid)) {
            // The backend may have exited.
            let _ = kill_process(pid, Signal::ALARM);
        }
        Ok(())
    }

    /// Fires the timers of `backends` that are due, the earliest first. When this returns, each of
    /// those processes is waiting again or has exited.
    pub(crate) fn expire_timers(
        &self,
        backends: &[Backend],
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        let now = self.now();
        let mut due = Vec::new();
        for backend in backends {
            let timers = self.await_timers(backend.pid, interrupt)?;
            let time = timers.and_then(Timers::next).filter(|time| *time <= now);
            due.extend(time.map(|time| (time, backend.pid)));
        }
        due.sort_by_key(|(time, _)| *time);
        for (position, (_, pid)) in due.into_iter().enumerate() {
            if position > 0 {
                self.await_unblocked(backends, interrupt)?;
            }
            self.wake_and_await(pid, Wakeup::Alarm, interrupt)?;
        }
        Ok(())
    }

    /// Waits until a backend is waiting or has exited, and returns its timers unless it has exited.
    pub(crate) fn await_timers(
        &self,
        pid: i32,
        interrupt: Interrupt<'_>,
    ) -> Result<Option<Timers>, Halt> {
        let start = Instant::now();
        loop {
            match self.state(pid)? {
                ProcessState::Waiting(timers) => return Ok(Some(timers)),
                ProcessState::Exited => return Ok(None),
                ProcessState::Running => check_interrupt(interrupt)?,
            }
            if start.elapsed() > STATEMENT_TIMEOUT {
                return Err(slow_statement());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Lets the statements that an expired timer has unblocked run as far as they can. Otherwise the
    /// operating system would decide whether such a statement completes before its own timer fires.
    fn await_unblocked(&self, backends: &[Backend], interrupt: Interrupt<'_>) -> Result<(), Halt> {
        let busy = Vec::from_iter(backends.iter().filter(|backend| backend.is_busy));
        // Each of them can unblock another one, which this pass may have checked already.
        for _ in 0..busy.len() {
            for backend in &busy {
                self.wake_and_await(backend.pid, Wakeup::Check, interrupt)?;
            }
        }
        Ok(())
    }

    /// Wakes a backend, and waits until it has reacted.
    fn wake_and_await(
        &self,
        pid: i32,
        wakeup: Wakeup,
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        if self.state(pid)? != ProcessState::Exited {
            self.wake(pid, wakeup)?;
            self.await_timers(pid, interrupt)?;
        }
        Ok(())
    }
}

/// Returns whether a process has been sent `SIGSTOP`, so that it cannot react to a timer. Several
/// parts of a run suspend backends, so this asks the operating system.
fn is_suspended(pid: i32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let stop = 1 << (Signal::STOP.as_raw() - 1);
    status.lines().any(|line| match line.split_once(":\t") {
        Some(("State", state)) => state.starts_with('T'),
        // The process may not have run since the signal was sent.
        Some(("ShdPnd", mask)) => u64::from_str_radix(mask, 16).is_ok_and(|mask| mask & stop != 0),
        _ => false,
    })
}
