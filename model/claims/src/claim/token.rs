//! Lease tokens, clocks and durations.
//!
//! A counter in the row tells the claims of that row apart, but starts afresh in a new row with the
//! same id. A fenced token therefore also has the range of values in which the row's expiry lies
//! while the claim lasts. A claim of a new row writes an expiry above that range if the old lease
//! had expired. If the column stores fractions of a second, it does so even before that, unless it
//! follows the old claim too closely for the column's precision. With a host's clock, the two claims
//! must be 64 microseconds apart for six digits, and 8 milliseconds apart for three.

use std::time::Duration;

/// Microseconds per second.
const SECOND: i64 = 1_000_000;

/// How the lease strategy identifies the current holder of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TokenRule {
    /// A fencing token: a counter that every claim increments (the `fence` column, or else the
    /// attempt column). A worker holds a row while the counter still has the value from its claim,
    /// and the row has an expiry that this worker has written.
    ///
    /// No two claims of a row have the same counter, and a renewal does not change it. The holder is
    /// therefore identified correctly even after two claims in the same second, a clock that jumps
    /// backward, or a lost response to a renewal. The expiry tells the row from a new one that has
    /// the same id.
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
    /// The lowest and the highest value that the row's expiry can have while the claim lasts.
    pub(super) earliest_micros: i64,
    pub(super) latest_micros: i64,
}

impl Token {
    /// Returns the token of a claim that has written `expiry_micros`. The column may have dropped
    /// some or all digits of the fraction.
    pub(super) fn written(expiry_micros: i64, fence: Option<i64>) -> Token {
        Token {
            expiry_micros,
            fence,
            earliest_micros: round_down(expiry_micros),
            latest_micros: expiry_micros,
        }
    }

    /// Returns the token for a row that the server has reported to have the expiry `stored_micros`.
    #[must_use]
    pub(super) fn stored(self, stored_micros: i64) -> Token {
        Token {
            earliest_micros: stored_micros,
            latest_micros: stored_micros,
            ..self
        }
    }

    /// Returns the token after a renewal until `expiry_micros`. With a counter, a renewal never
    /// shortens the lease.
    #[must_use]
    pub(super) fn renewed(self, expiry_micros: i64) -> Token {
        let new = Token::written(expiry_micros, self.fence);
        if self.fence.is_none() {
            return new;
        }
        Token {
            earliest_micros: self.earliest_micros.max(new.earliest_micros),
            latest_micros: self.latest_micros.max(new.latest_micros),
            ..new
        }
    }

    /// Returns the token for as long as it is unknown whether a renewal that was sent at `now_micros`
    /// has taken effect.
    ///
    /// The range grows only to expiries that nobody can write after this lease has expired. So if a
    /// renewal comes too late and its reply is lost, the lease counts as lost. There is one exception
    /// with [`Clock::Host`]: after a renewal in the last second before `earliest_micros`, the range
    /// includes the expiry of a claim that is made in exactly that microsecond.
    #[must_use]
    pub(super) fn while_renewing(
        self,
        lease: LeaseDuration,
        clock: Clock,
        now_micros: i64,
    ) -> Token {
        let latest_micros = match clock {
            Clock::Host if now_micros < self.earliest_micros => lease.fenced_expiry(now_micros),
            Clock::Host => self.latest_micros,
            Clock::Database => self.earliest_micros.saturating_add(lease.0 - 1),
        };
        Token {
            latest_micros: self.latest_micros.max(latest_micros),
            ..self
        }
    }

    /// Returns the token with which an outcome may be sent again if it is unknown whether it was
    /// stored, or `None` if there is none.
    ///
    /// If the outcome was stored, the row may be gone, and a new one with its id may have been
    /// claimed within the same second. Only the fraction of the expiry tells those two apart.
    pub(super) fn for_resending(self) -> Option<Token> {
        let has_fraction = self.latest_micros != round_down(self.latest_micros);
        let is_one_second = round_down(self.earliest_micros) == round_down(self.latest_micros);
        (self.fence.is_some() && has_fraction && is_one_second).then(|| Token {
            earliest_micros: self.earliest_micros.max(round_down(self.latest_micros) + 1),
            ..self
        })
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

    /// Like [`expiry`](Self::expiry), but with a fraction of a second that grows with the fraction of
    /// `now_micros`, so that a later claim writes a later expiry. The exception is a claim at exactly a
    /// whole second, whose expiry is the lowest among those of the second that has just ended.
    ///
    /// The fraction has only the digits 0 to 4. A column with less precision therefore never rounds
    /// it up, and the lease still ends within a second of its duration.
    pub(super) fn fenced_expiry(self, now_micros: i64) -> i64 {
        const STEPS_PER_SECOND: i64 = 5_i64.pow(6);
        let step = now_micros.rem_euclid(SECOND) / (SECOND / STEPS_PER_SECOND);
        let digit = |place| step / 5_i64.pow(place) % 5 * 10_i64.pow(place);
        self.expiry(now_micros)
            .saturating_add((0..6).map(digit).sum())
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

/// Rounds a time in microseconds down to a whole second.
fn round_down(micros: i64) -> i64 {
    micros.saturating_sub(micros.rem_euclid(SECOND))
}
