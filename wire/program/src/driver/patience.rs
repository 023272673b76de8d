//! Finds out whether a timer has fired only because a service is slow in real time.
//!
//! A program that waits for a service with a timeout looks like one that sleeps with an idle connection, so
//! [`settle`] waits only briefly. A timer is *early* if the program's clock then skips more time since its latest traffic
//! with a service than has really passed. An extra timeout takes nothing from a pass, so a search only
//! [counts](early_timers) such timers.
//!
//! A search that has found a failure is repeated under a [`Control`], which waits in real time before an early timer.
//! If input from a service wakes the program in that time, the run ends with [`ProgramError::SlowService`], and the
//! result is `incomplete`. Otherwise the timer fires as before, and the failure recurs.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rowlock_supervisor::ServiceTraffic;

use super::{Backend, coarse_duration, settle};
use crate::{Instance, ProgramError, Supervisor};

/// A service that is silent for so long is taken never to respond.
pub const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// The time for all waits of a control together, after which a failure remains unsettled.
const TOTAL_WAIT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

static EARLY_TIMERS: AtomicU64 = AtomicU64::new(0);

/// What the running control has found out, if there is one.
static EVIDENCE: Mutex<Option<Evidence>> = Mutex::new(None);

fn evidence() -> MutexGuard<'static, Option<Evidence>> {
    EVIDENCE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the number of early timers that have fired in this process without a control.
pub fn early_timers() -> u64 {
    EARLY_TIMERS.load(Relaxed)
}

/// While this value exists, the driver waits before the early timers of all programs of this process.
/// Only one control may exist at a time.
#[derive(Debug)]
pub struct Control(());

impl Control {
    /// Begins a control that knows nothing about the services yet.
    pub fn begin() -> Control {
        *evidence() = Some(Evidence::default());
        Control(())
    }

    /// Returns the real time for which the control has waited so far.
    pub fn waited(&self) -> Duration {
        evidence().as_ref().map_or(Duration::ZERO, |it| it.waited)
    }

    /// Returns whether a timer has fired early because the services had been silent for [`LONGEST_WAIT`].
    pub fn has_given_up(&self) -> bool {
        evidence().as_ref().is_some_and(|it| it.has_given_up)
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        *evidence() = None;
    }
}

/// A point in a program's traffic with its services. A control recognizes it in later runs, in order to wait only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Point {
    /// Every service has sent data last, and this many bytes have arrived since the previous point. The rest of a
    /// response may be missing, but then fewer bytes have arrived than for the whole response.
    Answered(u64),
    /// A request has no response, after this many bytes have been sent on the open connections.
    Unanswered(u64),
    /// The traffic does not show whether a service owes anything, as before a greeting or on a Unix socket. The
    /// fields are the time on the program's clock in microseconds, and the bytes that are known to have been sent.
    Unknown(i64, u64),
}

/// What the driver has last seen of one program's traffic with its services.
#[derive(Debug, Default)]
pub(crate) struct Conversation {
    /// The bytes that have been sent and received on each open socket.
    counts: BTreeMap<u64, (u64, u64)>,
    /// The time on the program's clock since which `counts` have been the same.
    since: Duration,
    /// The number of bytes that arrived with the latest change of `counts`.
    arrived: u64,
}

impl Conversation {
    /// Takes note of the `traffic` at the time `now` on the program's clock, and returns its point.
    fn follow(&mut self, traffic: &[ServiceTraffic], now: Duration) -> Point {
        let counts = traffic.iter().map(|it| (it.socket, (it.sent, it.received)));
        let counts = BTreeMap::from_iter(counts);
        if counts != self.counts {
            let arrived = |it: &ServiceTraffic| {
                let earlier = self.counts.get(&it.socket).map_or(0, |counts| counts.1);
                it.received.saturating_sub(earlier)
            };
            *self = Conversation {
                arrived: traffic.iter().map(arrived).sum(),
                counts,
                since: now,
            };
        }
        let sent = traffic.iter().map(|it| it.sent).sum();
        if traffic.iter().any(|it| it.is_unanswered) {
            Point::Unanswered(sent)
        } else if traffic.iter().any(|it| it.received == 0) {
            Point::Unknown(coarse_duration(self.since), sent)
        } else {
            Point::Answered(self.arrived)
        }
    }
}

/// The silence of the services that the next timer of a program assumes.
struct Silence {
    point: Point,
    /// How long it lasts on the program's clock.
    length: Duration,
    /// How long it has really lasted so far.
    elapsed: Duration,
}

impl Silence {
    /// Returns `None` if the program waits for no service. For the parameters, see [`before_timer`].
    fn assumed(instance: &mut Instance, sleep: Range<Duration>, start: Instant) -> Option<Silence> {
        let connections = awaited_services(instance);
        if connections.is_empty() || !instance.may_await_service() {
            return None;
        }
        let now = instance.supervisor()?.elapsed();
        let traffic = Vec::from_iter(connections.iter().flatten().copied());
        let conversation = &mut instance.conversation;
        let point = conversation.follow(&traffic, now);
        let elapsed = traffic.iter().map(|it| it.silence).min();
        Some(if traffic.len() == connections.len() {
            Silence {
                point,
                length: sleep.end.saturating_sub(conversation.since),
                elapsed: elapsed?,
            }
        } else {
            // The program may have sent a request just before this sleep.
            Silence {
                point: Point::Unknown(
                    coarse_duration(sleep.start),
                    traffic.iter().map(|it| it.sent).sum(),
                ),
                length: sleep.end - sleep.start,
                elapsed: start.elapsed().min(elapsed.unwrap_or(Duration::MAX)),
            }
        })
    }
}

fn awaited_services(instance: &Instance) -> Vec<Option<ServiceTraffic>> {
    let supervisor = instance.supervisor();
    supervisor.map_or(Vec::new(), Supervisor::awaited_services)
}

#[derive(Debug, Default)]
struct Evidence {
    /// For each point, how long the services have been silent after it.
    silences: BTreeMap<Point, Duration>,
    waited: Duration,
    /// Whether a service has woken a program during a wait.
    has_late_input: bool,
    /// See [`Control::has_given_up`].
    has_given_up: bool,
}

impl Evidence {
    /// Returns whether it is still unknown that the services stay silent for `length` after `point`.
    /// Fails if no further wait can show that.
    fn needs_wait(&self, point: Point, length: Duration) -> Result<bool, ProgramError> {
        // The lengths of sleeps differ by microseconds between runs.
        let is_enough = |silence: &Duration| *silence + POLL_INTERVAL >= length;
        if self.silences.get(&point).is_some_and(is_enough) {
            Ok(false)
        } else if self.has_late_input {
            Err(ProgramError::SlowService)
        } else if self.waited >= TOTAL_WAIT {
            Err(ProgramError::UnsettledTimeouts)
        } else {
            Ok(true)
        }
    }

    /// Records that the services have been silent for `length` after `point`. Another request of the same size may
    /// get a response, so a silence after a request counts only if the service is taken never to respond.
    fn add_silence(&mut self, point: Point, length: Duration) {
        if length >= LONGEST_WAIT || !matches!(point, Point::Unanswered(..)) {
            self.silences.insert(point, length);
        }
    }
}

/// Counts the next timer of the idle program if it is early, or waits before it under a control. The timer
/// ends the period `sleep` on the program's clock, which has begun at the real time `start`.
pub(super) fn before_timer<B: Backend>(
    backend: &mut B,
    sleep: Range<Duration>,
    start: Instant,
) -> Result<(), B::Error> {
    let instance = backend.program().instance_mut();
    let Some(silence) = instance.and_then(|it| Silence::assumed(it, sleep, start)) else {
        return Ok(());
    };
    if silence.length <= silence.elapsed + POLL_INTERVAL {
        return Ok(());
    }
    let point = silence.point;
    let length = silence.length.min(LONGEST_WAIT);
    let needs_wait = evidence().as_ref().map(|it| it.needs_wait(point, length));
    if needs_wait.is_none() {
        EARLY_TIMERS.fetch_add(1, Relaxed);
    }
    if needs_wait.transpose()? != Some(true) {
        return Ok(());
    }
    let began = Instant::now();
    let outcome = wait(backend, &silence)?;
    if let Some(evidence) = evidence().as_mut() {
        evidence.waited += began.elapsed();
        match outcome {
            Outcome::Silent => {
                evidence.add_silence(point, length);
                evidence.has_given_up |= length == LONGEST_WAIT;
            }
            Outcome::Ended => evidence.add_silence(point, LONGEST_WAIT),
            Outcome::Changed => {}
            Outcome::Input => evidence.has_late_input = true,
        }
    }
    if outcome == Outcome::Input {
        return Err(ProgramError::SlowService.into());
    }
    Ok(())
}

/// How a wait before a timer has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// Its time has passed.
    Silent,
    /// The services have closed all connections, which were idle, and the program still waits for the same timer.
    Ended,
    /// A service has closed an idle connection, and the program has only dropped or replaced its timer.
    Changed,
    /// A service has made the program continue, or has sent a greeting that would have.
    Input,
}

/// Waits until the `silence` has really passed, unless a service does something before. The clocks of the idle
/// program stand still, so only a service can make it continue.
fn wait<B: Backend>(backend: &mut B, silence: &Silence) -> Result<Outcome, B::Error> {
    let instance = backend.program().instance();
    let probes = instance.map_or(Vec::new(), Instance::probe_greetings);
    // The silence on a probe begins only now.
    let elapsed = silence.elapsed * u32::from(probes.is_empty());
    let end = Instant::now() + silence.length.min(LONGEST_WAIT).saturating_sub(elapsed);
    let has_greeting = |probe: &TcpStream| probe.peek(&mut [0]).is_ok_and(|count| count > 0);
    let look = |backend: &mut B| {
        let instance = backend.program().instance();
        let supervisor = instance.and_then(Instance::supervisor);
        let stops = supervisor.map(Supervisor::stop_count);
        (stops, instance.map_or(0, |it| awaited_services(it).len()))
    };
    let timer = backend.program().clock().next_timer;
    let (mut stops, mut connections) = look(backend);
    while Instant::now() < end {
        std::thread::sleep(POLL_INTERVAL);
        backend.keep_waiting()?;
        let (new_stops, left) = look(backend);
        if left < connections && matches!(silence.point, Point::Answered(_)) {
            settle(backend)?;
            if backend.has_acted()? {
                return Ok(Outcome::Input);
            }
            if backend.program().clock().next_timer != timer {
                return Ok(Outcome::Changed);
            }
            (stops, connections) = look(backend);
            if connections == 0 {
                return Ok(Outcome::Ended);
            }
        } else if new_stops != stops || probes.iter().any(has_greeting) {
            return Ok(Outcome::Input);
        }
    }
    Ok(Outcome::Silent)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLEEP: Duration = Duration::from_secs(5);

    const IDLE: Point = Point::Answered(5);

    fn after_silence(point: Point, length: Duration) -> Evidence {
        let mut evidence = Evidence::default();
        evidence.add_silence(point, length);
        evidence
    }

    #[test]
    fn a_silence_justifies_only_a_sleep_at_the_same_point_that_is_no_longer() {
        let evidence = after_silence(IDLE, SLEEP);
        assert!(!evidence.needs_wait(IDLE, SLEEP).unwrap());
        assert!(evidence.needs_wait(IDLE, 2 * SLEEP).unwrap());
        assert!(evidence.needs_wait(Point::Answered(2), SLEEP).unwrap());
    }

    #[test]
    fn a_silence_after_a_request_counts_only_if_it_has_the_full_length() {
        let point = Point::Unanswered(3);
        let needs_wait = |length| after_silence(point, length).needs_wait(point, SLEEP);
        assert!(needs_wait(SLEEP).unwrap());
        assert!(!needs_wait(LONGEST_WAIT).unwrap());
    }

    #[test]
    fn a_silence_begins_with_the_latest_traffic() {
        let mut conversation = Conversation::default();
        let mut follow = |second, sent, received| {
            let traffic = ServiceTraffic {
                socket: 1,
                sent,
                received,
                is_unanswered: false,
                silence: Duration::ZERO,
            };
            let point = conversation.follow(&[traffic], Duration::from_secs(second));
            (point, conversation.since.as_secs())
        };
        assert_eq!(follow(1, 0, 0), (Point::Unknown(1_000_000, 0), 1));
        assert_eq!(follow(2, 3, 5), (IDLE, 2));
        assert_eq!(follow(3, 3, 5), (IDLE, 2));
        assert_eq!(follow(4, 6, 10), (IDLE, 4));
        assert_eq!(follow(5, 9, 12), (Point::Answered(2), 5));
    }

    #[test]
    fn an_unjustified_timer_ends_its_run_after_late_input_or_too_many_waits() {
        let slow = Evidence {
            has_late_input: true,
            ..after_silence(IDLE, SLEEP)
        };
        let spent = Evidence {
            waited: TOTAL_WAIT,
            ..after_silence(IDLE, SLEEP)
        };
        for evidence in [slow, spent] {
            assert!(!evidence.needs_wait(IDLE, SLEEP).unwrap());
            assert!(evidence.needs_wait(IDLE, 2 * SLEEP).is_err());
        }
    }
}
