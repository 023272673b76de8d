//! Lease tokens, clocks and durations.

use std::time::Duration;

/// Microseconds per second.
const SECOND: i64 = 1_000_000;

/// How the lease strategy identifies the current holder of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TokenRule {
    /// A fencing token: a counter that every claim increments (the `fence` column, or else the
    /// attempt column). A worker holds a row while the counter still has the value from its claim
    /// and the lease has not been released.
    ///
    /// No two claims of a row have the same token, and a renewal does not change it. The holder is
    /// therefore identified correctly even after two claims in the same second, a clock that jumps
    /// backward, or a lost response to a renewal.
    #[default]
    Fenced,
    /// The lease expiry itself, in whole seconds, identifies the holder. This needs no extra
    /// column, but two claims of a row can get the same expiry: within one second if the row was
    /// released between them, or when a worker's clock jumps backward. The earlier holder can then
    /// acknowledge or renew the later holder's claim.
    Expiry,
}

/// The clock that decides when a row is due, when it was completed, and when a lease expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Clock {
    /// The clock of the machine that the worker runs on, read after acquiring the connection. If a
    /// worker's clock is ahead by more than half the lease duration, it considers other workers'
    /// leases expired and claims their rows.
    #[default]
    Host,
    /// The database server's clock, which all workers share. Leases require [`TokenRule::Fenced`]
    /// with this clock, because the server computes the expiry, and the worker cannot identify its
    /// claim by a value that it does not know.
    Database,
}

/// The values that identify one claim of a leased row. A statement that renews the lease or stores
/// the job's outcome takes effect only if the row still has the claim's token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Token {
    /// The lease expiry from the claim or the last successful renewal, in microseconds since
    /// 1970-01-01 00:00:00 UTC. With [`Clock::Database`], it is only the worker's own estimate.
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
