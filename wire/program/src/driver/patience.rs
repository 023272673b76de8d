//! Finds out whether a timer has fired only because a service is slow in real time.
//!
//! A program that waits for a service with a timeout looks like one that sleeps with an idle connection, so
//! [`settle`](super::settle) waits only briefly. A timer is *early* if it then fires before its length has passed in
//! real time, while the program is connected to a service. An extra timeout takes nothing from a pass, so a search
//! only [counts](early_timers) such timers.
//!
//! A search that has found a failure is repeated under a [`Control`], which waits in real time before an early timer.
//! If input from a service wakes the program in that time, the run ends with [`ProgramError::SlowService`], and the
//! result is `incomplete`. Otherwise the timer fires as before, and the failure recurs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::Backend;
use crate::{Instance, ProgramError, Supervisor};

/// The longest wait before one timer. A service that is silent for so long is taken never to respond.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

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
}

impl Drop for Control {
    fn drop(&mut self) {
        *evidence() = None;
    }
}

/// The properties by which a control recognizes a timer in later runs, in order to wait for it only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    /// Its length, rounded to seconds.
    seconds: u64,
    /// Whether the program is known to have sent data last on one of its connections.
    follows_request: bool,
}

#[derive(Debug, Default)]
struct Evidence {
    /// For each timer, the longest sleep up to it during which the services have been silent.
    silences: BTreeMap<Timer, Duration>,
    waited: Duration,
    /// Whether a service has woken a program during a wait.
    has_late_input: bool,
}

impl Evidence {
    /// Returns whether it is still unknown that the services stay silent during a `sleep` that ends with `timer`.
    /// Fails if no further wait can justify that timer.
    fn needs_wait(&self, timer: Timer, sleep: Duration) -> Result<bool, ProgramError> {
        // The lengths of sleeps differ by microseconds between runs.
        let is_enough = |silence: &Duration| *silence + POLL_INTERVAL >= sleep;
        if self.silences.get(&timer).is_some_and(is_enough) {
            Ok(false)
        } else if self.has_late_input {
            Err(ProgramError::SlowService)
        } else if self.waited >= TOTAL_WAIT {
            Err(ProgramError::UnsettledTimeouts)
        } else {
            Ok(true)
        }
    }
}

/// Counts the next timer of the idle program if it is early, or waits before it under a control. The timer
/// has this `length`, and ends a `sleep` that has begun at the real time `start`.
pub(super) fn before_timer<B: Backend>(
    backend: &mut B,
    length: Duration,
    sleep: Duration,
    start: Instant,
) -> Result<(), B::Error> {
    let Some(instance) = backend.program().instance() else {
        return Ok(());
    };
    let sleep = sleep.min(LONGEST_WAIT);
    let timer_end = instance.quiet_since() + length.min(LONGEST_WAIT);
    let end = timer_end.max(start + sleep);
    if end <= Instant::now() + POLL_INTERVAL || !instance.may_await_service() {
        return Ok(());
    }
    let timer = Timer {
        seconds: length.as_secs_f64().round() as u64,
        follows_request: instance.unanswered_for().is_some(),
    };
    let needs_wait = evidence().as_ref().map(|it| it.needs_wait(timer, sleep));
    if needs_wait.is_none() {
        EARLY_TIMERS.fetch_add(1, Relaxed);
    }
    if needs_wait.transpose()? != Some(true) {
        return Ok(());
    }
    let began = Instant::now();
    let has_woken = wakes_before(backend, end)?;
    if let Some(evidence) = evidence().as_mut() {
        evidence.waited += began.elapsed();
        evidence.has_late_input |= has_woken;
        evidence
            .silences
            .extend((!has_woken).then_some((timer, sleep)));
    }
    if has_woken {
        return Err(ProgramError::SlowService.into());
    }
    Ok(())
}

/// Returns whether the idle program continues by itself before `end`. Its clocks stand still, so only a
/// service can have caused that.
fn wakes_before<B: Backend>(backend: &mut B, end: Instant) -> Result<bool, B::Error> {
    let stops = |backend: &mut B| {
        let supervisor = backend.program().instance().and_then(Instance::supervisor);
        supervisor.map(Supervisor::stop_count)
    };
    let before = stops(backend);
    while Instant::now() < end {
        std::thread::sleep(POLL_INTERVAL);
        backend.keep_waiting()?;
        if stops(backend) != before {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLEEP: Duration = Duration::from_secs(5);

    const TIMER: Timer = Timer {
        seconds: 5,
        follows_request: false,
    };

    fn after_silence() -> Evidence {
        Evidence {
            silences: [(TIMER, SLEEP)].into(),
            ..Evidence::default()
        }
    }

    #[test]
    fn a_silence_justifies_only_the_same_timer_in_a_sleep_that_is_no_longer() {
        let evidence = after_silence();
        assert!(!evidence.needs_wait(TIMER, SLEEP).unwrap());
        assert!(evidence.needs_wait(TIMER, 2 * SLEEP).unwrap());
        let timeout = Timer {
            follows_request: true,
            ..TIMER
        };
        assert!(evidence.needs_wait(timeout, SLEEP).unwrap());
    }

    #[test]
    fn an_unjustified_timer_ends_its_run_after_late_input_or_too_many_waits() {
        let slow = Evidence {
            has_late_input: true,
            ..after_silence()
        };
        let spent = Evidence {
            waited: TOTAL_WAIT,
            ..after_silence()
        };
        for evidence in [slow, spent] {
            assert!(!evidence.needs_wait(TIMER, SLEEP).unwrap());
            assert!(evidence.needs_wait(TIMER, 2 * SLEEP).is_err());
        }
    }
}
