//! Follows the sleep of a program from timer to timer.
//!
//! Most timers are *silent*: they belong to a runtime, a pool or a monitor, and the program does
//! nothing visible when they expire. No number of silent timers shows that the next one is silent too,
//! so the driver follows a sleep up to a stated time. Expiring every tick of a periodic timer would
//! take too long for that. The clock therefore moves in growing *jumps*, and the timers that are due
//! during a jump expire at its end, as they do on a machine that was suspended.

use std::time::Duration;

use rowlock_model::program::TIME_GRID;

use super::{Backend, Input, patience, settle};
use crate::Instance;

/// The lengths of the jumps. A jump ends at a multiple of its length, counted from the start of the
/// sleep. A timer with a round duration, such as two minutes, therefore expires on time, and runs
/// whose runtimes have slightly different timers jump to the same times.
const JUMPS: [Duration; 9] = [
    Duration::from_millis(100),
    Duration::from_secs(1),
    Duration::from_secs(5),
    Duration::from_secs(15),
    Duration::from_secs(60),
    Duration::from_secs(300),
    Duration::from_secs(900),
    Duration::from_secs(3_600),
    Duration::from_secs(86_400),
];

/// The least time for which the timers of a program are followed in search of one that makes it act.
const SHORTEST_HORIZON: Duration = Duration::from_secs(3_600);

/// The microseconds that are added to the length of a sleep before it is rounded down. A sleep that
/// is slightly shorter than a round duration, such as 999.99 ms, then gives the same result as one
/// that is slightly longer.
const ROUNDING_MARGIN: i64 = 3_000;

/// Rounds the length of a sleep to a multiple of `TIME_GRID`, in microseconds.
pub fn coarse_duration(duration: Duration) -> i64 {
    (duration.as_micros() as i64 + ROUNDING_MARGIN) / TIME_GRID * TIME_GRID
}

/// Returns the longest sleep that [`coarse_duration`] rounds to `micros`, a multiple of `TIME_GRID`.
pub fn longest_duration(micros: i64) -> Duration {
    let longest = micros.max(0) + TIME_GRID - ROUNDING_MARGIN - 1;
    Duration::from_micros(longest.unsigned_abs())
}

/// Determines how soon the jumps of the clock grow, which trades the punctuality of timers for speed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The number of consecutive timers, each within half of the shortest jump after the previous one,
    /// after which the clock moves in such jumps. The lag monitor of an event loop ticks that fast.
    fast_ticks: usize,
    /// The number of timers that expire before the jumps grow.
    punctual_timers: usize,
    /// The time that passes before the jumps grow.
    punctual_time: Duration,
    /// A jump is at most this fraction of the time that the program has slept: 12 means a twelfth.
    divisor: u32,
}

impl Pace {
    /// The pace for a sleep whose length becomes part of a run. It begins slowly, because some
    /// programs sleep for a minute by counting 600 sleeps of 100 ms, which jumps would stretch.
    pub const FINE: Pace = Pace {
        fast_ticks: 10,
        punctual_timers: 200,
        punctual_time: Duration::from_secs(60),
        divisor: 12,
    };

    /// The pace for an experiment that only asks whether some timer has an effect.
    pub const COARSE: Pace = Pace {
        punctual_timers: 10,
        punctual_time: Duration::ZERO,
        divisor: 2,
        ..Pace::FINE
    };

    /// The pace for a program that measures a timeout by counting its short sleeps, as SQLite's busy
    /// handler does. Thousands of timers expire on time before the first jump.
    pub const EXACT: Pace = Pace {
        fast_ticks: usize::MAX,
        punctual_timers: 20_000,
        ..Pace::FINE
    };
}

/// How far a sleep is followed if no timer makes the program act.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SleepLimit {
    /// Only the timers that are due by this time on the program's [clock](super::Clock) expire.
    Until(Duration),
    /// The sleep is followed for at least this long; see [`horizon`]. A program with few timers is followed further,
    /// since even a sleep of a week then takes only a few steps.
    Horizon(Duration),
}

impl SleepLimit {
    /// Returns whether a timer that is due at this time on the program's clock must not expire.
    pub fn excludes(self, due: Duration) -> bool {
        matches!(self, SleepLimit::Until(end) if due > end)
    }
}

/// Returns how long the sleeps of a program are followed in a check whose longest pause is `max_delay`:
/// an hour, or `max_delay` if that is longer. A user who only rules out long pauses does not mean to
/// rule out later work.
pub fn horizon(max_delay: Duration) -> Duration {
    max_delay.max(SHORTEST_HORIZON)
}

/// The reason why the driver has stopped following a sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SleepEnd {
    /// A timer has made the program act.
    Acted,
    /// The program has no timer left, so no amount of time wakes it.
    NoTimer,
    /// The [`SleepLimit`] has been reached. The program still has a timer, and may act later.
    Limit,
}

/// The part of a program's sleep that the driver has followed. All times count from its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sleep {
    /// Why the driver has stopped.
    pub end: SleepEnd,
    /// The time at which the last timer has expired.
    pub length: Duration,
    /// The times at which timers have expired without making the program act, in ascending order.
    pub silent_timers: Vec<Duration>,
    /// Whether a jump has made a timer more than 100 ms late.
    pub has_late_timer: bool,
}

impl Sleep {
    /// Returns the length of the next jump, or `None` if the next timer expires when it is due.
    fn jump(&self, pace: Pace, fast_ticks: usize) -> Option<Duration> {
        if self.silent_timers.len() < pace.punctual_timers || self.length < pace.punctual_time {
            return (fast_ticks > pace.fast_ticks).then_some(JUMPS[0]);
        }
        let is_short_enough = |jump: &Duration| *jump * pace.divisor <= self.length;
        Some(JUMPS.into_iter().rfind(is_short_enough).unwrap_or(JUMPS[0]))
    }
}

/// Returns the first multiple of `jump` after `slept`. A time just before a multiple counts as that
/// multiple, because a program's timers start a moment before its sleep does.
fn end_of_jump(slept: Duration, jump: Duration) -> Duration {
    let completed = (slept + JUMPS[0] / 10).as_micros() / jump.as_micros();
    jump.saturating_mul(u32::try_from(completed + 1).unwrap_or(u32::MAX))
}

/// Expires the timers of an idle program until it [acts](Backend::has_acted), has no timer left, or
/// `limit` is reached.
///
/// # Errors
///
/// As for [`settle`].
pub fn sleep<B: Backend>(
    backend: &mut B,
    limit: SleepLimit,
    pace: Pace,
) -> Result<Sleep, B::Error> {
    let start = backend.program().clock().elapsed;
    let mut sleep = Sleep {
        end: SleepEnd::Limit,
        length: Duration::ZERO,
        silent_timers: Vec::new(),
        has_late_timer: false,
    };
    let real_start = backend.program().instance().map(Instance::quiet_since);
    let mut fast_ticks = 0;
    loop {
        let clock = backend.program().clock();
        let Some(deadline) = clock.next_timer else {
            sleep.end = SleepEnd::NoTimer;
            return Ok(sleep);
        };
        let due = deadline.saturating_sub(start);
        let slept = clock.elapsed - start;
        let is_fast = due <= slept + JUMPS[0] / 2;
        fast_ticks = if is_fast { fast_ticks + 1 } else { 0 };
        let mut expiry = match sleep.jump(pace, fast_ticks) {
            // The timers that the previous jump has passed expire without another one.
            Some(jump) if due > sleep.length => due.max(end_of_jump(slept, jump)),
            _ => due.max(sleep.length),
        };
        match limit {
            _ if limit.excludes(deadline) => return Ok(sleep),
            SleepLimit::Until(end) => expiry = expiry.min(end.saturating_sub(start)),
            SleepLimit::Horizon(horizon) => {
                let has_many_timers = sleep.silent_timers.len() >= pace.punctual_timers;
                if has_many_timers && due > horizon {
                    return Ok(sleep);
                }
            }
        }
        if let Some(real_start) = real_start {
            patience::before_timer(backend, start..start + expiry, real_start)?;
            // A program may drop the timer of an idle connection that a service has closed in the meantime.
            if backend.program().clock().next_timer != clock.next_timer {
                continue;
            }
        }
        sleep.length = expiry;
        sleep.has_late_timer |= expiry > due + JUMPS[0];
        backend.before_timer(expiry)?;
        if expiry > due {
            backend.program().set_elapsed(start + expiry);
        }
        backend.program().give(Input::Timer);
        settle(backend)?;
        if backend.has_acted()? {
            sleep.end = SleepEnd::Acted;
            return Ok(sleep);
        }
        sleep.silent_timers.push(expiry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearly_round_sleeps_are_rounded_alike() {
        let rounded = [999_990, 1_000_000, 1_001_001].map(Duration::from_micros);
        assert_eq!(rounded.map(coarse_duration), [1_000_000; 3]);
    }
}
