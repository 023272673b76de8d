//! Tests of the length of a lease, of its expiry, and of the range of expiries in a token.

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::claim::token::Expiries;
use crate::claim::{LeaseDuration, Token};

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

#[test]
fn a_claim_is_timely_while_more_than_half_of_its_lease_is_left() {
    let token = Token::written(NOON + 30 * SECOND, Some(2));
    let is_timely = |micros| token.is_timely(LeaseDuration::default(), NOON + micros);
    assert!(is_timely(0) && is_timely(15 * SECOND - 1));
    assert!(!is_timely(15 * SECOND) && !is_timely(31 * SECOND));
}

#[test]
fn a_column_with_fewer_than_six_digits_rounds_every_signed_expiry() {
    for number in 0..1_000 {
        let expiries = Expiries::signed(&format!("worker-{number}"));
        let expiry = expiries.of_claim(LeaseDuration::default(), NOON + number * 1_009);
        assert_ne!(expiry % 10, 0, "{expiries:?}");
    }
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
    expiries: Expiries,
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
    fn is_signed(self) -> bool {
        matches!(self.expiries, Expiries::Signed { .. })
    }

    /// Returns what the column stores if the worker sends `expiry_micros` at the time `now`.
    fn store(self, expiry_micros: i64, now: i64) -> i64 {
        self.column.store(match self.expiries {
            Expiries::ByServer => now + self.lease.as_micros(),
            _ => expiry_micros,
        })
    }

    fn stores_at(self, now: i64) -> i64 {
        self.claim(now).stored_micros
    }

    fn claim(self, now: i64) -> Claim {
        let expiry_micros = self.expiries.of_claim(self.lease, now);
        let stored_micros = self.store(expiry_micros, now);
        let mut token = Token::written(expiry_micros, Some(2));
        if self.expiries != Expiries::Ordered {
            token = token.stored(stored_micros);
        }
        Claim {
            token,
            stored_micros,
        }
    }

    fn renew(self, claim: Claim, now: i64, renewal: Renewal) -> Claim {
        let held = claim.token;
        let expiry_micros = self.expiries.of_renewal(self.lease, held, now);
        let stored_micros = match renewal {
            Renewal::RequestLost => claim.stored_micros,
            _ => claim.stored_micros.max(self.store(expiry_micros, now)),
        };
        let renewed = self.expiries.narrow(held.renewed(expiry_micros));
        let token = match (renewal, self.expiries) {
            (Renewal::Confirmed, Expiries::ByServer) => renewed.stored(stored_micros),
            (Renewal::Confirmed, _) => renewed,
            _ => self.expiries.while_renewing(self.lease, held, now),
        };
        Claim {
            token,
            stored_micros,
        }
    }

    /// Evaluates the predicate with which a statement requires `token`.
    fn matches(self, token: Token, stored_micros: i64) -> bool {
        if self.is_signed() {
            [token.earliest_micros, token.latest_micros].contains(&stored_micros)
        } else {
            let stored = stored_micros.to_string();
            let latest = token.latest_micros.to_string();
            let has_digits = self.expiries == Expiries::ByServer
                || !token.has_latest
                || latest.starts_with(stored.trim_end_matches('0'));
            (token.earliest_micros..=token.latest_micros).contains(&stored_micros) && has_digits
        }
    }
}

fn queues() -> impl Strategy<Value = Queue> {
    let signed = any::<u16>().prop_map(|process| Expiries::signed(&process.to_string()));
    let expiries = prop_oneof![Just(Expiries::Ordered), Just(Expiries::ByServer), signed];
    let seconds = prop_oneof![1..4_u64, Just(30)];
    let settings = (0..=6_u32, any::<bool>(), seconds, expiries);
    settings.prop_map(|(digits, rounds, seconds, expiries)| Queue {
        column: Column {
            unit_micros: 10_i64.pow(6 - digits),
            // No server that gets signed expiries truncates them.
            rounds: rounds || matches!(expiries, Expiries::Signed { .. }),
        },
        lease: LeaseDuration::new(Duration::from_secs(seconds)),
        expiries,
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
        max_global_rejects: 2_000,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_fenced_lease_ends_within_a_second_of_its_duration(queue in queues(), now in spans(1)) {
        prop_assume!(queue.expiries != Expiries::ByServer);
        let excess = queue.stores_at(NOON + now) - (NOON + now + queue.lease.as_micros());
        // A signature takes less than a millisecond off the lease.
        let least = if queue.is_signed() { -1_000 } else { 0 };
        prop_assert!((least..SECOND).contains(&excess), "{excess}");
    }

    /// The renewals come in any order of time, as they do if the clock jumps backward.
    #[test]
    fn a_token_matches_its_own_row_after_timely_renewals(
        queue in queues(),
        start in spans(1),
        renewals in renewals(),
    ) {
        let mut claim = queue.claim(NOON + start);
        prop_assert!(queue.matches(claim.token, claim.stored_micros), "{claim:?}");
        // The server's expiry is rounded, so a renewal must be early by one unit of the column.
        let margin = match queue.expiries {
            Expiries::ByServer => queue.column.unit_micros,
            _ => 1,
        };
        for (left, renewal) in renewals {
            claim = queue.renew(claim, claim.token.earliest_micros - margin - left, renewal);
            prop_assert!(queue.matches(claim.token, claim.stored_micros), "{claim:?}");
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
        // This is the exception that `Expiries::while_renewing` describes.
        let token = claim.token;
        let is_exception = queue.expiries != Expiries::ByServer
            && now % SECOND == 0
            && now - token.earliest_micros <= 1_000
            && token.latest_micros - token.earliest_micros >= SECOND;
        prop_assert!(is_exception || !queue.matches(claim.token, later), "{claim:?} {later}");
    }

    /// The clock shows in an ordered expiry in steps of 64 microseconds, and each digit that the column
    /// lacks makes those steps five times as long.
    #[test]
    fn a_column_with_fractions_tells_apart_claims_that_are_one_step_apart(
        queue in queues().prop_filter("fractions", |queue| queue.column.unit_micros < SECOND),
        start in spans(1),
        wait in spans(2),
    ) {
        let step = match queue.expiries {
            Expiries::Ordered => 64 * 5_i64.pow(queue.column.unit_micros.ilog10()),
            Expiries::Signed { .. } => 4.max(2 * queue.column.unit_micros),
            _ => queue.column.unit_micros,
        };
        let claim = queue.claim(NOON + start);
        let now = NOON + start + step + wait;
        let later = queue.stores_at(now);
        // This is the exception that `LeaseDuration::fenced_expiry` describes.
        let is_exception =
            queue.expiries != Expiries::ByServer && now == NOON + SECOND && start > 0;
        prop_assert!(is_exception || !queue.matches(claim.token, later), "{claim:?} {later}");
    }

    #[test]
    fn a_resent_token_matches_only_a_fraction_that_the_claim_has_stored(
        queue in queues(),
        start in spans(1),
        wait in spans(2),
    ) {
        let claim = queue.claim(NOON + start);
        let resent = claim.token.for_resending();
        let is_match = |stored| resent.is_some_and(|token| queue.matches(token, stored));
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
    for expiries in [
        Expiries::Ordered,
        Expiries::ByServer,
        Expiries::signed("worker"),
    ] {
        let widened = expiries.while_renewing(lease, expiries.narrow(token), now + 15 * SECOND);
        assert_eq!(widened.for_resending(), None);
    }
}

/// The few readings that remain are those whose expiry is the first one with its last digits zeroed.
#[test]
fn an_ordered_token_matches_almost_no_claim_by_a_clock_that_is_behind() {
    let queue = Queue {
        column: Column {
            unit_micros: 1,
            rounds: true,
        },
        lease: LeaseDuration::default(),
        expiries: Expiries::Ordered,
    };
    let token = queue.claim(NOON + SECOND - 1).token;
    let behind = (NOON + 1..NOON + SECOND).step_by(64);
    let matches = behind.filter(|now| queue.matches(token, queue.stores_at(*now)));
    assert_eq!(matches.count(), 7);
}

#[test]
fn two_processes_sign_the_same_moment_differently() {
    let expiry = |process| Expiries::signed(process).of_claim(LeaseDuration::default(), NOON);
    assert_ne!(expiry("worker-1"), expiry("worker-2"));
}
