//! The timeout for acquiring the write guard's advisory lock.

use super::error::GuardError;

/// How long a writer waits for the write guard's advisory lock, rounded up to whole milliseconds.
/// Never 0, which the server treats as no timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Deadline(u32);

impl Default for Deadline {
    /// Returns a lock timeout of 30 seconds.
    fn default() -> Deadline {
        Deadline(30_000)
    }
}

impl Deadline {
    /// The shortest lock timeout that is accepted, in seconds.
    pub const MIN_SECONDS: f64 = 0.001;
    /// The longest lock timeout that is accepted, in seconds.
    pub const MAX_SECONDS: f64 = 300.0;

    /// Creates a deadline from `seconds`, which must be between 0.001 and 300 inclusive.
    ///
    /// # Errors
    /// Returns [`GuardError::Deadline`] if the value is out of range or NaN. No connection is
    /// opened.
    pub fn from_seconds(seconds: f64) -> Result<Deadline, GuardError> {
        // This also rejects NaN, which no range contains.
        if !(Self::MIN_SECONDS..=Self::MAX_SECONDS).contains(&seconds) {
            return Err(GuardError::Deadline);
        }
        let exact = seconds * 1000.0;
        let rounded = exact.round();
        // Do not round up if the excess is only a floating-point error. A whole number of
        // milliseconds in decimal can be slightly larger in binary.
        let millis = if (exact - rounded).abs() < 1e-9 * rounded.max(1.0) {
            rounded
        } else {
            exact.ceil()
        };
        Ok(Deadline(millis as u32))
    }

    /// Returns the deadline in milliseconds.
    pub fn millis(self) -> u32 {
        self.0
    }

    /// Creates a deadline by rounding down, so that less than a millisecond becomes 0, which the
    /// server treats as no timeout. Used only to inject the deliberate bug `FloorDeadline`.
    pub(super) fn floored(seconds: f64) -> Deadline {
        Deadline((seconds * 1000.0).floor() as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn milliseconds_are_rounded_up_and_never_zero() {
        for (seconds, millis) in [
            (0.001, 1),
            (0.001_000_1, 2),
            (0.029, 29),
            (1.000_1, 1001),
            (29.999_9, 30_000),
            (300.0, 300_000),
            (30.0, 30_000),
        ] {
            assert_eq!(Deadline::from_seconds(seconds).unwrap().millis(), millis);
        }
        assert_eq!(Deadline::default().millis(), 30_000);
    }

    #[test]
    fn out_of_range_values_are_rejected() {
        for seconds in [
            0.0,
            -1.0,
            0.000_999,
            300.000_1,
            f64::NAN,
            f64::INFINITY,
            f64::NEG_INFINITY,
        ] {
            assert_eq!(Deadline::from_seconds(seconds), Err(GuardError::Deadline));
        }
        assert_eq!(Deadline::floored(0.0005).millis(), 0, "the injected bug");
    }
}
