//! Tests of the length of a lease and of its expiry.

use std::time::Duration;

use crate::claim::LeaseDuration;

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
