//! The wall clock of a supervised program.
//!
//! The server's clock ticks at every reading, so its exact value differs in nearly every
//! interleaving. A program gets it rounded down to the *grid*, a multiple of `TIME_GRID` (10 ms),
//! so that it need not run again for each interleaving. The timestamps that it sends are replaced
//! by exact ones (see `symbols`).

use std::ops::RangeInclusive;

use super::tokens::SECOND;

/// The least amount by which the clock advances after a reading, so that successive readings differ
/// even if the program truncates them to milliseconds.
const MILLISECOND: i64 = 1_000;

/// How far the clock of each of two compared runs is ahead of the server's time rounded down to
/// `TIME_GRID`, in microseconds. Both exceed the grid, so that no program is behind the server's
/// exact time. They differ by more than a millisecond, so that readings can be distinguished from
/// constants. And no round time lies between them, so that a deadline has passed for both runs or
/// for neither.
pub(super) const LEADS: [i64; 2] = [13_100, 14_137];

/// The wall clock of one run.
#[derive(Debug)]
pub(super) struct VirtualClock {
    /// The server's time at the start of the run, rounded down to `TIME_GRID`.
    pub(super) start: i64,
    /// The server's current time, rounded down to `TIME_GRID`.
    pub(super) time: i64,
    lead: i64,
    /// The microseconds that are added to `time` and `lead` so that the clock shows a later time
    /// than at its last reading, even if the server's rounded time has not advanced.
    drift: i64,
    largest_drift: i64,
    /// The values of `time` and `drift` when the program last read this clock. They are used to
    /// make the next reading later than that one.
    last_reading: Option<(i64, i64)>,
}

impl VirtualClock {
    pub(super) fn new(time: i64, lead: i64) -> VirtualClock {
        VirtualClock {
            start: time,
            time,
            lead,
            drift: 0,
            largest_drift: 0,
            last_reading: None,
        }
    }

    /// Returns what the clock shows, in microseconds since 1970.
    pub(super) fn shown(&self) -> i64 {
        self.time + self.lead + self.drift
    }

    pub(super) fn set(&mut self, time: i64) {
        self.time = time;
        self.drift = match self.last_reading {
            None => 0,
            Some((then, drift)) => (then + drift + MILLISECOND - time).max(0),
        };
        self.largest_drift = self.largest_drift.max(self.drift);
    }

    pub(super) fn note_reading(&mut self) {
        self.last_reading = Some((self.time, self.drift));
    }

    /// Returns whether the last reading was in the second that begins at `micros`.
    pub(super) fn was_read_in_second(&self, micros: i64) -> bool {
        let reading = self
            .last_reading
            .map(|(time, drift)| time + self.lead + drift);
        reading.is_some_and(|reading| (micros..micros.saturating_add(SECOND)).contains(&reading))
    }

    /// Returns two ranges in which a clock reading that the program sends can lie. The second is
    /// that of a reading made now. The first covers any reading so far, as if it had been made at
    /// the server's current time. A timestamp from an earlier reading is thus explained as the
    /// current time minus an offset.
    pub(super) fn periods(&self) -> Vec<RangeInclusive<i64>> {
        let base = self.time + self.lead;
        let width = MILLISECOND - 250;
        vec![
            base..=base + self.largest_drift + width,
            self.shown()..=self.shown() + width,
        ]
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::program::TIME_GRID;

    use super::*;

    #[test]
    fn readings_ascend_and_return_to_the_grid() {
        let mut clock = VirtualClock::new(0, 100);
        let mut read_at = |time| {
            clock.set(time);
            clock.note_reading();
            clock.shown()
        };
        let readings = [0, 0, 0, TIME_GRID].map(&mut read_at);
        assert_eq!(readings, [100, 1_100, 2_100, TIME_GRID + 100]);
    }
}
