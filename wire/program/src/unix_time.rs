//! Recognizes the numbers that a program computes from its wall clock.

/// A value counts as a reading of the current time if it is within this many microseconds of the
/// clock. The distance is one day, so that it also covers a local time that was stored without its
/// time zone.
pub const MAX_DISTANCE_MICROS: u64 = 86_400_000_000;

/// A number that counts seconds, milliseconds, microseconds or nanoseconds since 1970-01-01 UTC.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct UnixTime {
    /// The time in microseconds since 1970-01-01 UTC.
    pub micros: f64,
    /// The unit of the original number, as units per second. For example, this is 1,000 if the
    /// number counted milliseconds.
    pub units_per_second: i64,
}

impl UnixTime {
    /// Reads a number in the unit that puts it within [`MAX_DISTANCE_MICROS`] of `now_micros`, if any does.
    pub fn near(number: f64, now_micros: i64) -> Option<UnixTime> {
        let units = [1, 1_000, 1_000_000, 1_000_000_000].into_iter();
        let mut readings = units.map(|units_per_second| UnixTime {
            micros: number * (1e6 / units_per_second as f64),
            units_per_second,
        });
        readings.find(|time| (time.micros - now_micros as f64).abs() < MAX_DISTANCE_MICROS as f64)
    }
}
