//! Moves the clocks of a supervised run, and expires its timers.
//!
//! Most timers belong to a language runtime or a driver and have no visible effect. The explorer
//! therefore sees one sleep that lasts until the first timer after which the program does
//! something.

use std::time::{Duration, Instant};

use rowlock_model::program::TIME_GRID;

use super::{Behavior, Run};
use crate::explore::virtual_clock::coarse_duration;
use crate::explore::{ProgramLimits, Stop};

/// Two limits on consecutive timers without a visible effect. After the first number, the program
/// is assumed to be idle, provided that `SILENCE` has passed too. After the second, it is assumed
/// to hang.
const SILENT_TIMERS: (u32, u32) = (200, 20_000);

/// The least simulated time for which a program's timers must have had no visible effect before it
/// is assumed to be idle.
const SILENCE: Duration = Duration::from_secs(60);

/// The amount by which the clock jumps while a timer without a visible effect ticks at least twice
/// as often, as the lag monitors of event loops do. That saves firing every tick, but other timers
/// can fire up to this much too late.
const COARSE_STEP: Duration = Duration::from_millis(100);

/// The number of consecutive timers without a visible effect after which the clock advances in
/// larger jumps, so that a fast periodic timer need not fire for every tick.
const FAST_TICKS: u32 = 10;

/// The real time that a program gets for a response from the network, before its timers fire.
const NETWORK_PATIENCE: Duration = Duration::from_secs(1);

/// How a sleep of a program ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::explore) enum Waking {
    /// The step does not follow a sleep.
    #[default]
    None,
    /// The program acts after this many microseconds.
    After(i64),
    /// The program has no timer, so no amount of time wakes it.
    Never,
    /// The program has timers, but so many have expired without a visible effect, for so long, that
    /// it is assumed to stay idle.
    NotSoon,
}

impl Waking {
    pub(in crate::explore) fn micros(self) -> i64 {
        match self {
            Waking::After(micros) => micros,
            _ => 0,
        }
    }
}

impl Run {
    /// Sets the program's wall clock and monotonic clock for the next input. `time` is the
    /// simulated server's time in microseconds since 1970, rounded down to `TIME_GRID`.
    pub(in crate::explore) fn set_time(&mut self, time: i64) {
        self.set_wall_clock(time);
        if let (Some(clock), Some(supervisor)) = (&self.clock, self.instance.supervisor()) {
            let elapsed = (time - clock.start).max(0).unsigned_abs();
            supervisor.set_elapsed(Duration::from_micros(elapsed));
        }
    }

    /// Returns whether the run can be given an input at `time` without its clocks going backward.
    pub(in crate::explore) fn is_not_after(&self, time: i64) -> bool {
        self.deferred.ahead.is_some() || self.clock.as_ref().is_none_or(|clock| clock.time <= time)
    }

    /// Returns the microseconds until the first timer of the idle program is due, rounded to
    /// `TIME_GRID`.
    pub(super) fn next_timer(&self) -> Option<i64> {
        let supervisor = self.clock.as_ref().and(self.instance.supervisor())?;
        let wait = supervisor
            .next_deadline()?
            .saturating_sub(supervisor.elapsed());
        Some(coarse_duration(wait))
    }

    /// Returns whether the program has read its monotonic clock since the last call.
    pub(super) fn take_monotonic_reading(&self) -> bool {
        self.instance
            .supervisor()
            .is_some_and(|s| s.take_monotonic_clock_read())
    }

    fn set_wall_clock(&mut self, time: i64) {
        if let (Some(clock), Some(supervisor)) = (&mut self.clock, self.instance.supervisor()) {
            clock.set(time);
            supervisor.set_wall_clock(clock.shown());
        }
    }

    /// Records whether the idle program has read its wall clock.
    pub(super) fn note_clock_reading(&mut self) {
        if let (Some(clock), Some(supervisor)) = (&mut self.clock, self.instance.supervisor())
            && supervisor.take_wall_clock_read()
        {
            clock.note_reading();
            self.has_read_clock = true;
        }
    }

    /// Returns how long to wait in real time for the idle program to continue on its own, before it
    /// counts as sleeping. That is zero unless it may be waiting for a response from the network.
    /// Returns `None` if the program has the real clocks, or has no timer, notification or standard
    /// input that Rowlock could wake it with.
    pub(super) fn patience(&self) -> Option<Duration> {
        let supervisor = self.clock.as_ref().and(self.instance.supervisor())?;
        match supervisor.next_deadline() {
            None if !self.listens && !self.instance.has_stdin() => None,
            _ if !self.instance.has_peers() => Some(Duration::ZERO),
            deadline => {
                let gap = deadline.map(|at| at.saturating_sub(supervisor.elapsed()));
                Some(NETWORK_PATIENCE.min(gap.unwrap_or(Duration::MAX)))
            }
        }
    }

    /// Ends the program's sleep, and returns its reaction.
    pub(in crate::explore) fn wake(&mut self, limits: &ProgramLimits) -> Result<Behavior, Stop> {
        let behavior = match self.deferred.ahead.take() {
            Some((behavior, periods)) => {
                self.active = periods;
                behavior
            }
            None => self.expire_timers(limits)?,
        };
        self.look_ahead(behavior, limits)
    }

    /// Expires the timers that are due until the time `end`, each at its own time, and passes each
    /// reaction of the program to `matters`. Stops and returns `true` as soon as `matters` returns
    /// `true`.
    ///
    /// Once many timers have had no effect, the clock moves by at least a quarter of the time so
    /// far, so that a periodic timer does not have to fire thousands of times.
    pub(in crate::explore) fn expire_until(
        &mut self,
        end: i64,
        limits: &ProgramLimits,
        mut matters: impl FnMut(&mut Run, Behavior) -> Result<bool, Stop>,
    ) -> Result<bool, Stop> {
        let Some(start) = self.clock.as_ref().map(|clock| clock.time) else {
            return Ok(false);
        };
        let mut now = start;
        for expired in 0..SILENT_TIMERS.0 {
            let is_due = |wait: &i64| self.exit.is_none() && *wait <= end - now;
            let Some(mut wait) = self.next_timer().filter(is_due) else {
                break;
            };
            if wait > 0 && expired >= FAST_TICKS {
                wait = wait.max((now - start) / 4 / TIME_GRID * TIME_GRID);
            }
            now = end.min(now + wait);
            self.set_time(now);
            self.instance.expire_timer();
            self.wait_until_idle(limits)?;
            let reaction = Behavior {
                // `take_behavior` omits an exit while requests are outstanding, but the caller
                // needs to see it.
                exit: self.exit.clone(),
                ..self.take_behavior(Duration::ZERO, limits)
            };
            if matters(self, reaction)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Expires timers until the program does something.
    pub(super) fn expire_timers(&mut self, limits: &ProgramLimits) -> Result<Behavior, Stop> {
        let (Some(clock), Some(supervisor)) = (&self.clock, self.instance.supervisor()) else {
            unreachable!("only a supervised program sleeps");
        };
        let start = supervisor.elapsed();
        let start_time = clock.time;
        let mut previous_delay = 0;
        let mut fast_ticks = 0;
        let server = self.instance.server_state();
        let real_start = Instant::now();
        for expired in 0..SILENT_TIMERS.1 {
            // The program may be polling an external service, such as Redis, for a lock that
            // another run holds. No amount of virtual time would end that wait.
            if real_start.elapsed() > limits.timeout
                && !self.instance.unscheduled_services().is_empty()
            {
                return Err(Stop::Hangs);
            }
            let supervisor = self.instance.supervisor().expect("it had one before");
            let mut delay = supervisor
                .next_deadline()
                .map(|at| at.saturating_sub(start));
            let slept = supervisor.elapsed() - start;
            let is_fast = delay.is_some_and(|delay| delay <= slept + COARSE_STEP / 2);
            fast_ticks = if is_fast { fast_ticks + 1 } else { 0 };
            if fast_ticks > FAST_TICKS {
                // Expiring a timer moves the clock slightly beyond it, so allow for a small error
                // when rounding.
                let steps = (slept + COARSE_STEP / 10).as_micros() / COARSE_STEP.as_micros();
                let coarse = delay.map(|delay| delay.max(COARSE_STEP * (steps as u32 + 1)));
                supervisor.set_elapsed(start + coarse.unwrap_or_default());
                delay = coarse;
            }
            let waking = match delay {
                None => Waking::Never,
                Some(delay) if delay > SILENCE && expired >= SILENT_TIMERS.0 => Waking::NotSoon,
                Some(delay) => Waking::After(coarse_duration(delay)),
            };
            if let Waking::After(delay) = waking {
                if std::mem::replace(&mut previous_delay, delay) != delay {
                    self.set_wall_clock(start_time + delay);
                }
                self.instance.expire_timer();
                self.wait_until_idle(limits)?;
                if !self.has_acted() && self.instance.server_state() == server {
                    continue;
                }
            } else if let Some(state) = &server
                && !state.has_responded()
                && !self.awaits_reply()
                && self.arrivals().is_empty()
            {
                // Unlike a worker, a server is not finished just because it is idle.
                return Err(Stop::ServerHangs(state.clone()));
            }
            let behavior = self.take_behavior(Duration::ZERO, limits);
            return Ok(Behavior {
                waking,
                silent_timers: expired,
                ..behavior
            });
        }
        Err(Stop::Hangs)
    }

    pub(super) fn has_acted(&self) -> bool {
        self.exit.is_some()
            || !self.closed.is_empty()
            || !self.events.is_empty()
            || !self.new_calls.is_empty()
            || !self.responses.is_empty()
            || self.links.values().any(|link| link.new_request.is_some())
    }
}
