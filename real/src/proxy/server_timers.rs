//! Advances the time of a run, and fires the timers of the sessions on a server whose
//! [clock](ServerClock) can be set: their timeouts, their deadlock checks, and the ends of their sleeps.

use std::time::Duration;

use super::Halt;
use super::execution::Execution;
use super::process::Member;
use super::recording::now_micros;
use crate::server::clock::{ServerClock, Timers};
use crate::server::timers::Backend;

impl<'a> Execution<'a> {
    /// Moves the clocks of the server and of the programs that have started, and fires the server's
    /// timers that become due. Waits in real time unless the run has a [virtual
    /// time](Self::virtual_time) or [skips its waits](super::execution::Policy::skips_waits).
    pub(crate) fn advance(&mut self, duration: Duration) -> Result<(), Halt> {
        if let Some(now) = &mut self.virtual_time {
            *now += duration.as_micros() as i64;
            self.synchronize_server_clock()?;
            self.expire_server_timers()?;
            return self.settle();
        }
        match self.skipping_clock() {
            Some(clock) => self.skip(clock, duration)?,
            None => self.sleep(duration)?,
        }
        let drivers = self.members.iter_mut().filter_map(Member::driver_mut);
        for driver in drivers.filter(|driver| !driver.is_late) {
            driver.elapsed += duration;
        }
        self.settle()
    }

    /// Moves the server's running `clock` forward for all sessions, including the suspended ones.
    fn skip(&self, clock: &ServerClock, duration: Duration) -> Result<(), Halt> {
        let mut backends = self.backends();
        backends.extend(self.suspended.pids().iter().map(|pid| Backend {
            pid: *pid as i32,
            is_busy: true,
        }));
        clock.skip(duration, &backends, self.interrupt)
    }

    /// Returns the real time of day plus the waits that the run has skipped, in microseconds since 1970.
    pub(crate) fn now_micros(&self) -> i64 {
        self.skipping_clock()
            .map_or_else(now_micros, ServerClock::now)
    }

    /// Returns the index of each connection whose session has a timer on the server, with the time at
    /// which its next timer is due, in microseconds since 1970. That time is always after the current
    /// one. The list is empty unless the server's clock is frozen.
    ///
    /// A timer may turn out to have no effect. For example, every lock wait has a deadlock check, and
    /// the timeout of a statement that has completed may still be listed. The session's next timer is
    /// listed once that one has [expired](Self::expire_server_timers).
    pub(crate) fn server_timers(&mut self) -> Result<Vec<(usize, i64)>, Halt> {
        let Some((clock, now)) = self.frozen_clock() else {
            return Ok(Vec::new());
        };
        let mut timers = Vec::new();
        for at in self.reachable_sessions() {
            let connection = &self.connections[at];
            let is_idle = !connection.is_busy() && connection.is_idle();
            let of_session = clock.await_timers(connection.pid(), self.interrupt)?;
            // Without `idle_session_timeout`, the timer of an idle session only flushes its statistics.
            let relevant = of_session.filter(|it| !is_idle || it.has_idle_timeout);
            if let Some(time) = relevant.and_then(Timers::next) {
                timers.push((at, time.max(now + 1)));
            }
        }
        Ok(timers)
    }

    /// Fires the server's timers that are due at the time of its frozen clock, the earliest first.
    ///
    /// When this returns, each of those sessions is waiting again or has ended, and its messages can
    /// be read. The caller must then [`settle`](Self::settle) the run, which passes them on, and waits
    /// for the statements that have been unblocked.
    fn expire_server_timers(&self) -> Result<(), Halt> {
        match self.frozen_clock() {
            Some((clock, _)) => clock.expire_timers(&self.backends(), self.interrupt),
            None => Ok(()),
        }
    }

    /// Returns the server's clock, if the run skips its waits.
    pub(super) fn skipping_clock(&self) -> Option<&'a ServerClock> {
        let database = self.database;
        database.dbms.clock().filter(|_| self.policy.skips_waits)
    }

    /// Returns the server's clock and its time, if it is frozen.
    pub(super) fn frozen_clock(&self) -> Option<(&'a ServerClock, i64)> {
        let database = self.database;
        let clock = database.dbms.clock()?;
        Some((clock, clock.frozen_time()?))
    }

    /// Returns the index of each connection whose backend can react.
    fn reachable_sessions(&self) -> Vec<usize> {
        let can_react = |at: &usize| {
            let c = &self.connections[*at];
            let is_open = c.backend.as_ref().is_some_and(|backend| !backend.is_closed);
            let is_suspended = self.suspended.contains(c.pid().into());
            is_open && c.pid() != 0 && !c.withholds_termination && !is_suspended
        };
        (0..self.connections.len()).filter(can_react).collect()
    }

    fn backends(&self) -> Vec<Backend> {
        let backend = |at: usize| Backend {
            pid: self.connections[at].pid(),
            is_busy: self.connections[at].is_busy(),
        };
        self.reachable_sessions().into_iter().map(backend).collect()
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests;
