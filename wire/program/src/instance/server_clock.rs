//! Moves the clock of a server that has [virtual timers](crate::Program::with_virtual_timers).
//!
//! The statements of a timer cannot be told from those of a request by their text or their connection.
//! So the clock stands still during a request, unless the server has nothing else to wait for. Timers
//! fire between requests instead. For any other program, the methods here do nothing.

use std::time::{Duration, Instant};

use rowlock_supervisor::Supervisor;

use super::{Instance, SHORT_TIMERS};

/// The times of one server. The durations are on its virtual clock.
#[derive(Debug)]
pub(super) struct ServerClock {
    start: Instant,
    /// When it got the request that it has handled last, until it is given new ones.
    request_start: Option<Duration>,
    /// The most time that has passed during one request.
    longest_request: Duration,
}

impl ServerClock {
    pub(super) fn start() -> ServerClock {
        ServerClock {
            start: Instant::now(),
            request_start: None,
            longest_request: Duration::ZERO,
        }
    }
}

impl Instance {
    /// Moves the clock of a server with virtual timers forward, and fires the timers that are then due.
    pub fn pass_time(&mut self, duration: Duration) {
        let Some(supervisor) = self.supervisor().filter(|_| self.server_clock.is_some()) else {
            return;
        };
        let now = supervisor.elapsed() + duration;
        supervisor.set_elapsed(now);
        while supervisor.next_deadline().is_some_and(|due| due <= now) {
            supervisor.expire_next();
        }
        self.is_settled = false;
    }

    /// Lets [time pass](Self::pass_time) until as much has passed as on a real clock since the start.
    pub fn catch_up_with_real_time(&mut self) {
        if let (Some(clock), Some(supervisor)) = (&self.server_clock, self.supervisor()) {
            self.pass_time(clock.start.elapsed().saturating_sub(supervisor.elapsed()));
        }
    }

    /// Fires the first timer of an idle server if it could otherwise fire during the next request, to
    /// judge by the time that earlier ones have taken. Returns whether it has.
    pub fn expire_imminent_timer(&mut self) -> bool {
        let (Some(clock), Some(supervisor)) = (&self.server_clock, self.supervisor()) else {
            return false;
        };
        let request_end = supervisor.elapsed() + clock.longest_request + SHORT_TIMERS;
        let is_imminent = supervisor
            .next_deadline()
            .is_some_and(|due| due <= request_end);
        is_imminent && self.expire_timer()
    }

    pub(super) fn note_request_start(&mut self) {
        let now = self.supervisor().map(Supervisor::elapsed);
        if let Some(clock) = &mut self.server_clock {
            clock.request_start = now;
        }
    }

    pub(super) fn note_request_end(&mut self) {
        let now = self.supervisor().map(Supervisor::elapsed);
        if let Some(clock) = &mut self.server_clock
            && let Some((start, now)) = clock.request_start.take().zip(now)
        {
            clock.longest_request = clock.longest_request.max(now - start);
        }
    }
}
