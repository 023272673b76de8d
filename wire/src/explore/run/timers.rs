//! Moves the clocks of a supervised run, and expires its timers.
//!
//! Most timers belong to a language runtime or a driver and have no visible effect. The explorer
//! therefore sees one sleep that lasts until the first timer after which the program does
//! something. The [driver](rowlock_program::driver::sleep) decides when each timer expires.

use std::time::Duration;

use rowlock_program::Instance;
use rowlock_program::driver::{
    Pace, RESPONSE_PATIENCE, Sleep, SleepEnd, SleepLimit, coarse_duration, horizon,
    longest_duration,
};

use super::{Behavior, Run};
use crate::explore::stop::{ProgramLimits, Stop};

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
    /// The program has not acted for as long as Rowlock has followed it, but still has a timer. It
    /// may act later.
    Unknown,
}

impl Waking {
    pub(in crate::explore) fn micros(self) -> i64 {
        match self {
            Waking::After(micros) => micros,
            _ => 0,
        }
    }
}

/// Returns when the last timer of a sleep expired that had no visible effect and came before the
/// one that ended the sleep. The time is in microseconds since the start of the sleep, rounded to
/// `TIME_GRID`, and is less than `limit`.
pub(in crate::explore) fn last_silent_timer(sleep: &Sleep, limit: Duration) -> Option<i64> {
    let end = match sleep.end {
        SleepEnd::Acted => sleep.length.min(limit),
        SleepEnd::NoTimer | SleepEnd::Limit => limit,
    };
    let mut times = sleep.silent_timers.iter().map(|at| coarse_duration(*at));
    times.rfind(|at| (1..coarse_duration(end)).contains(at))
}

impl Run {
    /// Sets the program's wall clock and monotonic clock for the next input. `time` is the
    /// simulated server's time in microseconds since 1970, rounded down to `TIME_GRID`.
    pub(in crate::explore) fn set_time(&mut self, time: i64) {
        self.set_wall_clock(time);
        let elapsed = self.elapsed_at(time);
        self.program.set_elapsed(elapsed);
    }

    /// Returns what the program's monotonic clock shows at `time`, which is in microseconds since
    /// 1970. That is zero for a program with the real clocks.
    pub(super) fn elapsed_at(&self, time: i64) -> Duration {
        let micros = self.clock.as_ref().map_or(0, |clock| time - clock.start);
        Duration::from_micros(micros.max(0).unsigned_abs())
    }

    /// Returns whether the run can be given an input at `time` without its clocks going backward.
    pub(in crate::explore) fn is_not_after(&self, time: i64) -> bool {
        self.deferred.ahead.is_some() || self.clock.as_ref().is_none_or(|clock| clock.time <= time)
    }

    /// Returns the microseconds until the first timer of the idle program is due, rounded to
    /// `TIME_GRID`.
    pub(super) fn next_timer(&self) -> Option<i64> {
        self.time_to_next_timer().map(coarse_duration)
    }

    fn time_to_next_timer(&self) -> Option<Duration> {
        let clock = self.program.clock();
        Some(clock.next_timer?.saturating_sub(clock.elapsed))
    }

    pub(super) fn set_wall_clock(&mut self, time: i64) {
        let Some(clock) = &mut self.clock else {
            return;
        };
        clock.set(time);
        self.program.set_wall_clock(clock.shown());
    }

    /// Records whether the idle program has read its wall clock.
    pub(super) fn note_clock_reading(&mut self) {
        let has_read = self.program.take_wall_clock_read();
        if let Some(clock) = self.clock.as_mut().filter(|_| has_read) {
            clock.note_reading();
            self.has_read_clock = true;
        }
    }

    /// Returns how long to wait in real time for the idle program to continue on its own, before it
    /// counts as sleeping. That is zero unless it may be waiting for a response from the network.
    /// Returns `None` if the program has the real clocks, or has no timer, notification or standard
    /// input that Rowlock could wake it with.
    pub(super) fn patience(&self) -> Option<Duration> {
        self.clock.as_ref()?;
        match self.time_to_next_timer() {
            None if !self.listens && !self.may_be_stalled && !self.program.has_stdin() => None,
            _ if !self.instance().is_some_and(Instance::has_peers) => Some(Duration::ZERO),
            wait => Some(RESPONSE_PATIENCE.min(wait.unwrap_or(Duration::MAX))),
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

    /// Expires the timers that are due within `micros`, which are known to have no visible effect.
    /// Returns the program's reaction, which is empty unless one of them has an effect after all.
    pub(in crate::explore) fn expire_silent_timers(
        &mut self,
        micros: i64,
        limits: &ProgramLimits,
    ) -> Result<Behavior, Stop> {
        let limit = self.limit_after(micros);
        let sleep = self.sleep_until_action(limit, limits)?;
        let slept = match sleep.end {
            SleepEnd::Acted => coarse_duration(sleep.length),
            SleepEnd::NoTimer | SleepEnd::Limit => micros,
        };
        let behavior = Behavior {
            waking: Waking::After(slept),
            ..self.take_behavior(Duration::ZERO, limits)
        };
        self.look_ahead(behavior, limits)
    }

    /// Returns the limit for a sleep that ends after the timers that are due within `micros`, when
    /// their times are rounded to `TIME_GRID`.
    fn limit_after(&self, micros: i64) -> SleepLimit {
        SleepLimit::Until(self.program.clock().elapsed + longest_duration(micros))
    }

    /// Expires the timers that are due until the time `end`, at a coarse pace, and passes each
    /// reaction of the program to `matters`. The sleep ends as soon as `matters` returns `true`.
    pub(in crate::explore) fn expire_until(
        &mut self,
        end: i64,
        limits: &ProgramLimits,
        mut matters: impl FnMut(&mut Run, Behavior) -> Result<bool, Stop>,
    ) -> Result<Sleep, Stop> {
        let now = self.clock.as_ref().map_or(end, |clock| clock.time);
        self.follow_sleep(self.limit_after(end - now), Pace::COARSE, limits, |run| {
            let reaction = Behavior {
                // `take_behavior` omits an exit while requests are outstanding, but the caller
                // needs to see it.
                exit: run.exit.clone(),
                ..run.take_behavior(Duration::ZERO, limits)
            };
            matters(run, reaction)
        })
    }

    fn sleep_until_action(
        &mut self,
        limit: SleepLimit,
        limits: &ProgramLimits,
    ) -> Result<Sleep, Stop> {
        let server = self.program.server_state();
        self.follow_sleep(limit, Pace::FINE, limits, |run| {
            Ok(run.has_acted() || run.program.server_state() != server)
        })
    }

    /// Expires timers until the program does something.
    pub(super) fn expire_timers(&mut self, limits: &ProgramLimits) -> Result<Behavior, Stop> {
        let limit = SleepLimit::Horizon(horizon(limits.max_delay));
        let sleep = self.sleep_until_action(limit, limits)?;
        // Unlike a worker, a server is not finished just because it is idle.
        if let Some(state) = self.program.server_state()
            && sleep.end != SleepEnd::Acted
            && !state.has_responded()
            && !self.awaits_reply()
            && self.arrivals().is_empty()
        {
            return Err(Stop::ServerHangs(state));
        }
        Ok(Behavior {
            waking: match sleep.end {
                SleepEnd::Acted => Waking::After(coarse_duration(sleep.length)),
                SleepEnd::NoTimer => Waking::Never,
                SleepEnd::Limit => Waking::Unknown,
            },
            leaves_timer: sleep.end == SleepEnd::Limit,
            has_late_timer: sleep.has_late_timer,
            silent_timers: sleep.silent_timers.len() as u32,
            last_silent_timer: last_silent_timer(&sleep, limits.max_delay),
            ..self.take_behavior(Duration::ZERO, limits)
        })
    }

    pub(super) fn has_acted(&self) -> bool {
        self.exit.is_some()
            || !self.closed.is_empty()
            || !self.events.is_empty()
            || self.stopped_event().is_some()
            || !self.new_calls.is_empty()
            || !self.responses.is_empty()
            || self
                .links
                .values()
                .any(|link| link.new_request.is_some() || link.is_canceled)
    }
}
