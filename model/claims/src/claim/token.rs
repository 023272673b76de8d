//! Lease tokens, clocks and durations.

use std::time::Duration;

/// Microseconds per second.
const SECOND: i64 = 1_000_000;

/// How the lease strategy identifies the current holder of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TokenRule {
    /// A fencing token: a counter that every claim increments (the `fence` column, or else the
    /// attempt column), in a row whose lease has not been released. No two claims of a row have the
    /// same token, and a renewal does not change it. Holders therefore cannot be confused by two
    /// claims in the same second, a clock that jumps backward, or a lost renewal response.
    #[default]
    Fenced,
    /// The lease expiry itself, in whole seconds. This needs no extra column, but two claims can
    /// get the same token: within one second if the row was released between them, or when the
    /// host's clock jumps backward. One holder can then settle or renew the other's claim.
    Expiry,
}

/// The clock that decides when a row is due, when it was completed, and when a lease expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Clock {
    /// The host's clock, read after acquiring the connection. Hosts whose clocks differ by more
    /// than half a lease steal rows from each other.
    #[default]
    Host,
    /// The database server's clock, which all hosts share. Leases require [`TokenRule::Fenced`]
    /// with this clock, because the client does not learn the expiry.
    Database,
}

/// The token that identifies one claim of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Token {
    /// The lease expiry as last written, in microseconds since 1970-01-01 00:00:00 UTC.
    pub expiry_micros: i64,
    /// The fencing token, if the table has one.
    pub fence: Option<i64>,
}

impl Token {
    /// Returns the token after a renewal until `expiry_micros`.
    #[must_use]
    pub(super) fn extended(self, expiry_micros: i64) -> Token {
        Token {
            expiry_micros,
            ..self
        }
    }
}

/// The duration of a lease: a whole number of seconds, at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LeaseDuration(i64);

impl Default for LeaseDuration {
    fn default() -> LeaseDuration {
        LeaseDuration(30 * SECOND)
    }
}

impl LeaseDuration {
    /// Creates a lease duration, rounding `length` up to whole seconds and to at least one.
    pub fn new(length: Duration) -> LeaseDuration {
        let micros = i64::try_from(length.as_micros()).unwrap_or(i64::MAX / 2);
        LeaseDuration(round_up(micros).max(SECOND))
    }

    /// Returns the expiry of a lease acquired at `now_micros`, rounded **up** to a whole second.
    /// Every timestamp column type stores whole seconds exactly, so the value reads back as
    /// written.
    pub fn expiry(self, now_micros: i64) -> i64 {
        round_up(now_micros.saturating_add(self.0))
    }

    /// Returns the duration in microseconds.
    pub fn as_micros(self) -> i64 {
        self.0
    }

    /// Returns half the duration, which is the renewal interval.
    pub fn half(self) -> Duration {
        Duration::from_micros(self.0.unsigned_abs() / 2)
    }
}

/// Rounds a time in microseconds up to a whole second.
fn round_up(micros: i64) -> i64 {
    match micros.rem_euclid(SECOND) {
        0 => micros,
        rest => micros.saturating_add(SECOND - rest),
    }
}
