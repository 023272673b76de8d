//! Lease tokens, clocks and durations.
//!
//! A counter in the row tells the claims of that row apart, but starts afresh in a new row with the
//! same id. A fencing token therefore also has the expiry that the row has while the claim lasts.
//! [`Expiries`] makes that value differ from the one that a claim of a new row writes.
//!
//! If other code replaces a row whose lease is running, both rows can be claimed in one second, and only
//! the fractions of their expiries differ. The lease column may drop those, so a claim also records the
//! fraction [in the `fence` column](first_fence), if the table has one.

use std::time::Duration;

/// Microseconds per second.
const SECOND: i64 = 1_000_000;

/// The number of steps into which an ordered expiry and a first fence divide a second.
const STEPS_PER_SECOND: i64 = 5_i64.pow(6);

/// The limit on the signature in [`Expiries::Signed`], in microseconds.
const MAX_SIGNATURE: i64 = 997;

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
    /// Whether the row is known to have the highest value, apart from digits that its column drops.
    pub(super) has_latest: bool,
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
            has_latest: true,
        }
    }

    /// Returns the token for a row that the server has reported to have the expiry `stored_micros`.
    #[must_use]
    pub(super) fn stored(self, stored_micros: i64) -> Token {
        Token {
            earliest_micros: stored_micros,
            latest_micros: stored_micros,
            has_latest: true,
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
            has_latest: self.has_latest || new.latest_micros >= self.latest_micros,
            ..new
        }
    }

    /// Returns whether more than half of the lease is left at `now_micros`. If that is so while a new
    /// claim has its row locked, then no lease with the same expiry has expired on any worker's clock.
    /// The row therefore cannot be the successor of one that was taken over from such a lease.
    pub(super) fn is_timely(self, lease: LeaseDuration, now_micros: i64) -> bool {
        self.earliest_micros.saturating_sub(now_micros) > lease.0 / 2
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

/// How a queue chooses the expiries of its leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiries {
    /// Whole seconds, for [`TokenRule::Expiry`].
    WholeSeconds,
    /// The server computes each expiry while it holds the row's lock, and the worker reads it back. A
    /// later claim writes a later expiry.
    ByServer,
    /// The worker reads its clock after it has locked the row, so a later claim writes a later expiry.
    /// It does not learn how many digits the column has kept, so its token is a range. A worker whose
    /// clock is behind can write into that range, so the row's expiry, as text without trailing zeros,
    /// must also be a prefix of the written one. For example, `.12` matches `.123400`, but `.1233` does
    /// not. Two claims are told apart if the first lease had expired, or if they are 64 microseconds
    /// apart in a column with six digits.
    Ordered,
    /// The worker claims with a single statement, which can arrive long after it has read its clock.
    /// Time then does not order the claims, so each expiry has a fraction of its own instead. That
    /// comes from the clock and from the process's signature, and renewals keep it. The token is the
    /// exact value that the column has stored, or two such values during a renewal.
    ///
    /// The fraction is an odd number of microseconds, so a column with fewer than six digits always
    /// rounds it, and loses the signature. The single statement then fails, and the worker claims in a
    /// transaction, which it commits only if the claim [is timely](Token::is_timely).
    Signed { signature_micros: i64 },
}

impl Expiries {
    /// Returns the signed expiries of the process with this name.
    pub(super) fn signed(process: &str) -> Expiries {
        // This is a prime, and the count of the odd numbers up to the limit.
        const SIGNATURES: i64 = MAX_SIGNATURE / 2 + 1;
        let mix = |sum, byte| (sum * 31 + i64::from(byte)) % SIGNATURES;
        Expiries::Signed {
            signature_micros: process.bytes().fold(0, mix) * 2 + 1,
        }
    }

    /// Returns the expiry of a lease that is claimed at `now_micros`.
    pub(super) fn of_claim(self, lease: LeaseDuration, now_micros: i64) -> i64 {
        match self {
            Expiries::WholeSeconds | Expiries::ByServer => lease.expiry(now_micros),
            Expiries::Ordered => lease.fenced_expiry(now_micros),
            // A column of whole seconds rounds this to the same second as the other kinds have.
            Expiries::Signed { signature_micros } => {
                let fraction = now_micros.rem_euclid(SECOND) / 4 * 2 - signature_micros;
                lease.expiry(now_micros).saturating_add(fraction)
            }
        }
    }

    /// Returns the token for a row into which the expiry of `token` was written.
    pub(super) fn narrow(self, token: Token) -> Token {
        match self {
            Expiries::Signed { .. } => token.stored(token.expiry_micros),
            _ => token,
        }
    }

    /// Returns whether the next renewal of `held` only repeats one whose outcome is unknown.
    pub(super) fn repeats_renewal(self, held: Token) -> bool {
        matches!(self, Expiries::Signed { .. }) && held.earliest_micros != held.latest_micros
    }

    /// Returns the expiry that a renewal of `held` writes at `now_micros`.
    pub(super) fn of_renewal(self, lease: LeaseDuration, held: Token, now_micros: i64) -> i64 {
        match self {
            // A third possible value would not fit into the token.
            _ if self.repeats_renewal(held) => held.latest_micros,
            Expiries::Signed { .. } => {
                let end = now_micros.saturating_add(lease.0 - MAX_SIGNATURE);
                let missing = end.saturating_sub(held.latest_micros).max(0);
                held.latest_micros.saturating_add(round_up(missing))
            }
            _ => self.of_claim(lease, now_micros),
        }
    }

    /// Returns the token for as long as it is unknown whether a renewal of `held` that was sent at
    /// `now_micros` has taken effect.
    ///
    /// The token gains only expiries that no claim writes after this lease has expired. So if a renewal
    /// comes too late and its reply is lost, the lease counts as lost. There is one exception with a
    /// host's clock. After a renewal in the last second of the lease, the token can include the expiry of
    /// a claim that is made in exactly the microsecond with which that whole second ends.
    pub(super) fn while_renewing(
        self,
        lease: LeaseDuration,
        held: Token,
        now_micros: i64,
    ) -> Token {
        let latest_micros = match self {
            Expiries::ByServer => held.earliest_micros.saturating_add(lease.0 - 1),
            Expiries::Ordered | Expiries::Signed { .. } if now_micros < held.earliest_micros => {
                self.of_renewal(lease, held, now_micros)
            }
            _ => held.latest_micros,
        };
        Token {
            latest_micros: held.latest_micros.max(latest_micros),
            has_latest: held.has_latest && latest_micros <= held.latest_micros,
            ..held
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

    /// Like [`expiry`](Self::expiry), but with a fraction of a second that grows with the fraction of
    /// `now_micros`, so that a later claim writes a later expiry. The exception is a claim at exactly a
    /// whole second, whose expiry is the lowest among those of the second that has just ended.
    ///
    /// The fraction has only the digits 0 to 4. A column with less precision therefore never rounds
    /// it up, and the lease still ends within a second of its duration.
    pub(super) fn fenced_expiry(self, now_micros: i64) -> i64 {
        let step = step_in_second(now_micros);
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

/// Returns the value to which a claim at `now_micros` raises a lower `fence` column, such as that of a
/// new row, before it increments the column. The value is less than half of the limit of a `smallint`.
pub(super) fn first_fence(now_micros: i64) -> i64 {
    step_in_second(now_micros)
}

fn step_in_second(micros: i64) -> i64 {
    micros.rem_euclid(SECOND) / (SECOND / STEPS_PER_SECOND)
}

/// Rounds a time in microseconds up to a whole second.
fn round_up(micros: i64) -> i64 {
    match micros.rem_euclid(SECOND) {
        0 => micros,
        rest => micros.saturating_add(SECOND - rest),
    }
}

/// Rounds a time in microseconds down to a whole second.
pub(super) fn round_down(micros: i64) -> i64 {
    micros.saturating_sub(micros.rem_euclid(SECOND))
}
