//! Moves the clock of a server that has [virtual timers](crate::Program::with_virtual_timers).
//!
//! The statements that a background timer sends cannot be distinguished from those of a request by
//! their text or their connection. So the server's clock does not advance during a request, unless
//! the server has nothing else to wait for. Even then, a thread that was already asleep when the
//! request arrived is left asleep. Timers fire between requests instead. For a program without
//! virtual timers, the methods here do nothing.

use std::time::{Duration, Instant};

use rowlock_supervisor::Supervisor;

use super::{Instance, SHORT_TIMERS};

/// How much virtual time may pass during a request before the timed waits that began before the
/// request can expire again. The request may depend on one of them, such as the sleep of a thread
/// that writes in batches.
const LONGEST_HOLD: Duration = Duration::from_secs(1);

/// The timing of the requests of one application server that has virtual timers. The durations are
/// on its virtual clock.
#[derive(Debug)]
pub(super) struct ServerClock {
    start: Instant,
    /// The virtual time at which the server got its current request, or `None` between requests.
    request_start: Option<Duration>,
    /// The longest virtual time that a request has taken in the earlier runs on this server.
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
    /// The maximum number of [timers to fire early](Self::expire_imminent_timer) before one
    /// request. A limit is needed because a periodic timer whose period is shorter than a request
    /// is always about to fire again.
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

    /// [Advances](Self::pass_time) the virtual clock of a server until it has caught up with the
    /// real time that has passed since the server started.
    pub fn catch_up_with_real_time(&mut self) {
        if let Some((clock, supervisor)) = self.clock_and_supervisor() {
            let lag = clock.start.elapsed().saturating_sub(supervisor.elapsed());
            self.pass_time(lag);
        }
    }

    /// Fires the next timer of an idle server now, if it could otherwise fire during the next
    /// request and mix its statements with those of that request. The length of the request is
    /// estimated from the longest one in earlier runs. Returns whether a timer was fired.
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

    /// Marks the start of a request to an idle server with virtual timers. The timeouts of the
    /// waits that are now in progress are suspended, so that background threads do not wake up
    /// during the request. Sending a [request](crate::driver::Input::Request) calls this.
    pub fn begin_request(&mut self) {
        if let Some((clock, supervisor)) = self.clock_and_supervisor() {
            clock.request_start = Some(supervisor.elapsed());
            supervisor.hold_waits(true);
        }
    }

    /// Marks the end of a request, so that the timeouts that [`begin_request`](Self::begin_request)
    /// has suspended can expire again. [`serve_next`](Self::serve_next) calls this.
    pub fn end_request(&mut self) {
        if let Some((clock, supervisor)) = self.clock_and_supervisor() {
            clock.request_start = None;
            supervisor.hold_waits(false);
        }
    }

    /// Marks the end of a request that later runs will send again. Its duration is recorded, in
    /// order to predict which timers could fire during those later requests.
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
