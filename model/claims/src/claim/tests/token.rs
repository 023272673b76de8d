//! Tests of the length of a lease, of its expiry, and of the range of expiries in a token.

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::claim::{Clock, LeaseDuration, Token};

/// One second, in microseconds.
const SECOND: i64 = 1_000_000;

/// 2026-11-30 12:00:00 UTC.
const NOON: i64 = 1_796_040_000 * SECOND;

#[test]
fn the_end_of_a_lease_is_rounded_up_to_a_whole_second() {
    let lease = LeaseDuration::default();
    assert_eq!(lease.expiry(NOON + 250_000), NOON + 31 * SECOND);
    assert_eq!(lease.expiry(NOON), NOON + 30 * SECOND);
    assert_eq!(lease.expiry(NOON + 1), NOON + 31 * SECOND);
    assert_eq!(lease.expiry(NOON - 1), NOON + 30 * SECOND);
    assert_eq!(lease.expiry(-1), 30 * SECOND);
}

#[test]
fn lease_duration_is_a_positive_number_of_seconds() {
    assert_eq!(LeaseDuration::new(Duration::ZERO).as_micros(), SECOND);
    assert_eq!(
        LeaseDuration::new(Duration::from_millis(1)).as_micros(),
        SECOND
    );
    assert_eq!(
        LeaseDuration::new(Duration::from_millis(1_001)).as_micros(),
        2 * SECOND
    );
    assert_eq!(
        LeaseDuration::new(Duration::from_secs(30)).half(),
        Duration::from_secs(15)
    );
}

/// A timestamp column that keeps multiples of `unit_micros`. PostgreSQL and MySQL round the other
/// digits, and MariaDB truncates them.
#[derive(Clone, Copy, Debug)]
struct Column {
    unit_micros: i64,
    rounds: bool,
}

impl Column {
    fn store(self, micros: i64) -> i64 {
        let half = if self.rounds { self.unit_micros / 2 } else { 0 };
        (micros + half) / self.unit_micros * self.unit_micros
    }
}

/// The settings of a queue, which decide what a claim or a renewal stores.
#[derive(Clone, Copy, Debug)]
struct Queue {
    column: Column,
    lease: LeaseDuration,
    clock: Clock,
}

/// The token of a claim, and the expiry in its row.
#[derive(Clone, Copy, Debug)]
struct Claim {
    token: Token,
    stored_micros: i64,
}

/// What becomes of a renewal.
#[derive(Clone, Copy, Debug)]
enum Renewal {
    Confirmed,
    ReplyLost,
    RequestLost,
}

impl Queue {
    fn stores_at(self, now: i64) -> i64 {
        self.column.store(match self.clock {
            Clock::Host => self.lease.fenced_expiry(now),
            Clock::Database => now + self.lease.as_micros(),
        })
    }

    /// Returns the claim after the server has confirmed a write.
    fn confirmed(self, token: Token, stored_micros: i64) -> Claim {
        let token = match self.clock {
            Clock::Host => token,
            Clock::Database => token.stored(stored_micros),
        };
        Claim {
            token,
            stored_micros,
        }
    }

    fn claim(self, now: i64) -> Claim {
        let token = Token::written(self.lease.fenced_expiry(now), Some(2));
        self.confirmed(token, self.stores_at(now))
    }

    fn renew(self, claim: Claim, now: i64, renewal: Renewal) -> Claim {
        let stored_micros = match renewal {
            Renewal::RequestLost => claim.stored_micros,
            _ => claim.stored_micros.max(self.stores_at(now)),
        };
        if let Renewal::Confirmed = renewal {
            let token = claim.token.renewed(self.lease.fenced_expiry(now));
            return self.confirmed(token, stored_micros);
        }
        let token = claim.token.while_renewing(self.lease, self.clock, now);
        Claim {
            token,
            stored_micros,
        }
    }
}

fn matches(token: Token, stored_micros: i64) -> bool {
    (token.earliest_micros..=token.latest_micros).contains(&stored_micros)
}

fn queues() -> impl Strategy<Value = Queue> {
    let clocks = prop_oneof![Just(Clock::Host), Just(Clock::Database)];
    let seconds = prop_oneof![1..4_u64, Just(30)];
    (0..=6_u32, any::<bool>(), seconds, clocks).prop_map(|(digits, rounds, seconds, clock)| Queue {
        column: Column {
            unit_micros: 10_i64.pow(6 - digits),
            rounds,
        },
        lease: LeaseDuration::new(Duration::from_secs(seconds)),
        clock,
    })
}

/// Generates spans of less than `seconds` seconds, often at the edge of a second.
fn spans(seconds: i64) -> impl Strategy<Value = i64> {
    let fractions = prop_oneof![Just(0), Just(1), Just(SECOND - 1), 0..SECOND, 0..SECOND];
    (0..seconds, fractions).prop_map(|(seconds, fraction)| seconds * SECOND + fraction)
}

/// Generates renewals, each with the time that it has left before the lease expires.
fn renewals() -> impl Strategy<Value = Vec<(i64, Renewal)>> {
    let renewal = prop_oneof![
        Just(Renewal::Confirmed),
        Just(Renewal::ReplyLost),
        Just(Renewal::RequestLost)
    ];
    prop::collection::vec((prop_oneof![spans(2), spans(40)], renewal), 0..5)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_fenced_lease_ends_within_a_second_of_its_duration(queue in queues(), now in spans(1)) {
        let queue = Queue { clock: Clock::Host, ..queue };
        let excess = queue.stores_at(NOON + now) - (NOON + now + queue.lease.as_micros());
        prop_assert!((0..SECOND).contains(&excess), "{excess}");
    }

    /// The renewals come in any order of time, as they do if the clock jumps backward.
    #[test]
    fn a_token_matches_its_own_row_after_timely_renewals(
        queue in queues(),
        start in spans(1),
        renewals in renewals(),
    ) {
        let mut claim = queue.claim(NOON + start);
        prop_assert!(matches(claim.token, claim.stored_micros), "{claim:?}");
        // The server's expiry is rounded, so a renewal must be early by one unit of the column.
        let margin = match queue.clock {
            Clock::Host => 1,
            Clock::Database => queue.column.unit_micros,
        };
        for (left, renewal) in renewals {
            claim = queue.renew(claim, claim.token.earliest_micros - margin - left, renewal);
            prop_assert!(matches(claim.token, claim.stored_micros), "{claim:?}");
        }
    }

    /// The renewals may be up to a second late.
    #[test]
    fn a_token_matches_no_claim_that_was_made_after_its_lease_expired(
        queue in queues(),
        start in spans(1),
        renewals in renewals(),
        wait in spans(2),
    ) {
        let mut claim = queue.claim(NOON + start);
        for (left, renewal) in renewals {
            claim = queue.renew(claim, claim.stored_micros + SECOND - left, renewal);
        }
        let now = claim.stored_micros + wait;
        let later = queue.stores_at(now);
        // This is the exception that `Token::while_renewing` describes.
        let is_exception = queue.clock == Clock::Host
            && now == claim.token.earliest_micros
            && claim.token.latest_micros > claim.token.expiry_micros;
        prop_assert!(is_exception || !matches(claim.token, later), "{claim:?} {later}");
    }

    /// A host's clock shows in the expiry in steps of 64 microseconds, and each digit that the column
    /// lacks makes those steps five times as long.
    #[test]
    fn a_column_with_fractions_tells_apart_claims_that_are_one_step_apart(
        queue in queues().prop_filter("fractions", |queue| queue.column.unit_micros < SECOND),
        start in spans(1),
        wait in spans(2),
    ) {
        let step = match queue.clock {
            Clock::Host => 64 * 5_i64.pow(queue.column.unit_micros.ilog10()),
            Clock::Database => queue.column.unit_micros,
        };
        let claim = queue.claim(NOON + start);
        let now = NOON + start + step + wait;
        let later = queue.stores_at(now);
        // This is the exception that `LeaseDuration::fenced_expiry` describes.
        let is_exception = queue.clock == Clock::Host && now == NOON + SECOND && start > 0;
        prop_assert!(is_exception || !matches(claim.token, later), "{claim:?} {later}");
    }

    #[test]
    fn a_resent_token_matches_only_a_fraction_that_the_claim_has_stored(
        queue in queues(),
        start in spans(1),
        wait in spans(2),
    ) {
        let claim = queue.claim(NOON + start);
        let resent = claim.token.for_resending();
        let is_match = |stored| resent.is_some_and(|token| matches(token, stored));
        prop_assert_eq!(is_match(claim.stored_micros), claim.stored_micros % SECOND != 0);
        let later = queue.stores_at(NOON + start + wait);
        prop_assert!(!is_match(later) || later == claim.stored_micros, "{claim:?} {later}");
    }
}

#[test]
fn nothing_is_resent_without_a_counter_or_after_a_renewal_with_an_unknown_outcome() {
    let lease = LeaseDuration::default();
    let now = NOON + 250_000;
    let token = Token::written(lease.fenced_expiry(now), Some(2));
    assert!(token.for_resending().is_some());
    assert_eq!(
        Token {
            fence: None,
            ..token
        }
        .for_resending(),
        None
    );
    for clock in [Clock::Host, Clock::Database] {
        let widened = token.while_renewing(lease, clock, now + 15 * SECOND);
        assert_eq!(widened.for_resending(), None);
    }
}
