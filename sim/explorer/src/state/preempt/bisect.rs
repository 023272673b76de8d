//! Examines the preemption points of a long statement without trying each of them.
//!
//! Trying a point repeats the statement up to that point, so trying all of them takes quadratic
//! time. But the work before a point includes the work before every earlier point. Once that work
//! conflicts with something, it also does at all later points, so a bisection can find the change.

/// Returns the last point below `end` that `exists`, given that the point `known` does.
pub(super) fn last_point(mut known: u16, mut end: u16, mut exists: impl FnMut(u16) -> bool) -> u16 {
    while end - known > 1 {
        // An early point is cheaper to try, and most statements have far fewer points than `end`.
        let point = known + known.clamp(1, (end - known) / 2);
        if exists(point) {
            known = point;
        } else {
            end = point;
        }
    }
    known
}

/// Appends the points after `from`, up to and including `to`, for which `matters` is true. Both
/// ends come with their own answers. The points between two equal answers get that answer too.
pub(super) fn select(
    from: (u16, bool),
    to: (u16, bool),
    matters: &mut impl FnMut(u16) -> bool,
    out: &mut Vec<u16>,
) {
    if from.1 != to.1 && to.0 - from.0 > 1 {
        let point = from.0.midpoint(to.0);
        let middle = (point, matters(point));
        select(from, middle, matters, out);
        select(middle, to, matters, out);
    } else if to.1 {
        out.extend(from.0 + 1..=to.0);
    }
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

    #[test]
    fn selection_agrees_with_trying_each_point() {
        for change in 0..=301 {
            for rises in [true, false] {
                let answer = |point| (point >= change) == rises;
                let mut tries = 0;
                let mut matters = |point| {
                    tries += 1;
                    answer(point)
                };
                let mut found = Vec::new();
                select((3, answer(3)), (300, answer(300)), &mut matters, &mut found);
                assert_eq!(found, Vec::from_iter((4..=300).filter(|it| answer(*it))));
                assert!(tries <= 9, "{tries}");
            }
        }
    }
}
