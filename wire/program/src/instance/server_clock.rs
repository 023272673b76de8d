//! Moves the clock of a server that has [virtual timers](crate::Program::with_virtual_timers).
//!
//! The statements of a timer cannot be told from those of a request by their text or their connection.
//! So the clock stands still during a request, unless the server has nothing else to wait for. Even then,
//! a thread that was already asleep when the request arrived is left asleep. Timers fire between requests
//! instead. For any other program, the methods here do nothing.

use std::time::{Duration, Instant};

use rowlock_supervisor::Supervisor;

use super::{Instance, SHORT_TIMERS};

/// How long a request may wait before the timers that are older than it fire too. It may depend on one,
/// as on a thread that writes in batches.
const LONGEST_HOLD: Duration = Duration::from_secs(1);

/// The times of one server. The durations are on its virtual clock.
#[derive(Debug)]
pub(super) struct ServerClock {
    start: Instant,
    /// When it got its current request.
    request_start: Option<Duration>,
    /// The most time that has passed during one request of a race.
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
    /// How often to [fire an imminent timer](Self::expire_imminent_timer) before one request, at most. There
    /// is always another one if its period is shorter than a request.
    pub const IMMINENT_TIMERS_MAX: u32 = 4;

    /// Moves the clock of a server with virtual timers forward, and fires the timers that are then due.
    pub fn pass_time(&mut self, duration: Duration) {
        let Some((clock, supervisor)) = self.clock_and_supervisor() else {
            return;
        };
        let now = supervisor.elapsed() + duration;
        supervisor.set_elapsed(now);
        if clock
            .request_start
            .is_some_and(|start| now > start + LONGEST_HOLD)
        {
            supervisor.hold_waits(false);
        }
        while supervisor.next_deadline().is_some_and(|due| due <= now) {
            supervisor.expire_next();
        }
        self.is_settled = false;
    }

    /// Lets [time pass](Self::pass_time) until as much has passed as on a real clock since the start.
    pub fn catch_up_with_real_time(&mut self) {
        if let Some((clock, supervisor)) = self.clock_and_supervisor() {
            let lag = clock.start.elapsed().saturating_sub(supervisor.elapsed());
            self.pass_time(lag);
        }
    }

    /// Fires the first timer of an idle server if it could otherwise fire during the next request, to
    /// judge by the time that those of earlier runs have taken. Returns whether it has.
    pub fn expire_imminent_timer(&mut self) -> bool {
        let Some((clock, supervisor)) = self.clock_and_supervisor() else {
            return false;
        };
        let request_end = supervisor.elapsed() + clock.longest_request + SHORT_TIMERS;
        let is_imminent = supervisor
            .next_deadline()
            .is_some_and(|due| due <= request_end);
        is_imminent && self.expire_timer()
    }

    /// Holds the timers that are older than the request which the idle server is about to get.
    /// [`send_request`](Self::send_request) implies this.
    pub fn begin_request(&mut self) {
        if let Some((clock, supervisor)) = self.clock_and_supervisor() {
            clock.request_start = Some(supervisor.elapsed());
            supervisor.hold_waits(true);
        }
    }

    /// Lets those timers fire again. [`serve_next`](Self::serve_next) implies this.
    pub fn end_request(&mut self) {
        if let Some((clock, supervisor)) = self.clock_and_supervisor() {
            clock.request_start = None;
            supervisor.hold_waits(false);
        }
    }

    /// Ends a request that is going to be sent again, and notes how long it has taken.
    pub(super) fn end_repeated_request(&mut self) {
        if let Some((clock, supervisor)) = self.clock_and_supervisor()
            && let Some(start) = clock.request_start
        {
            clock.longest_request = clock.longest_request.max(supervisor.elapsed() - start);
        }
        self.end_request();
    }

    fn clock_and_supervisor(&mut self) -> Option<(&mut ServerClock, &Supervisor)> {
        self.server_clock.as_mut().zip(self.process.supervisor())
    }
}
