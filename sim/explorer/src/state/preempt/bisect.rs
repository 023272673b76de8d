//! Examines the preemption points of a long statement without trying each of them.
//!
//! Trying a point repeats the statement up to that point, so trying all of them takes quadratic
//! time. Within a single statement, a prefix that matters is followed only by others that do:
//!
//! * A footprint only grows. It keeps an access whose effect has been undone, such as the lock on a
//!   row that has turned out not to match. It is compared with the whole steps of other sessions,
//!   which are the same for every point, and never with the rest of the statement.
//! * A commit and a move of the clock cannot be taken back.
//! * A session that has been woken stays ready. A lock that is released in the middle of a
//!   statement is handed to its waiter, so the statement cannot take it back.
//!
//! The last reason does not hold between statements. The waiters for SQLite's file locks and for
//! MySQL's global read lock are ready only while the lock is free, and the next statement can take
//! it again. Each point is therefore tried if a step goes on to another statement, whether of a
//! script, a function or a trigger.

/// Returns the last point below `end` for which `holds` is true. It must be true for the point
/// `known`, and stay false once it has become false.
pub(super) fn last_point(mut known: u16, mut end: u16, mut holds: impl FnMut(u16) -> bool) -> u16 {
    while end - known > 1 {
        // An early point is cheaper to try, and most statements have far fewer points than `end`.
        let point = known + known.clamp(1, (end - known) / 2);
        if holds(point) {
            known = point;
        } else {
            end = point;
        }
    }
    known
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_point_is_found_with_few_tries() {
        let end = 1 << 15;
        for count in (3..300).chain([3_000, end - 2, end - 1]) {
            let mut tries = 0;
            let exists = |point| {
                tries += 1;
                assert!(point < end);
                point <= count
            };
            assert_eq!(last_point(3, end, exists), count);
            assert!(tries <= 2 * count.ilog2() + 1, "{tries} for {count}");
        }
    }
}
