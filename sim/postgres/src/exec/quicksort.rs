//! The server's in-memory sort, for results that depend on the order in which it leaves ties.
//!
//! This is the algorithm of Bentley and McIlroy, "Engineering a Sort Function" (1993). The server
//! differs from the paper in that it does not touch a range that is already sorted.

use std::cmp::Ordering;

use rowlock_engine::{interrupt, stack};
use rowlock_model::DbError;

/// Sorts `items`. Fewer than seven keep the order of their ties.
pub(super) fn quicksort<T>(
    items: &mut [T],
    compare: &impl Fn(&T, &T) -> Ordering,
) -> Result<(), DbError> {
    interrupt::reserve(size_of_val(items))?;
    let count = items.len();
    if count < 7 {
        for end in 1..count {
            let mut at = end;
            while at > 0 && compare(&items[at - 1], &items[at]).is_gt() {
                items.swap(at - 1, at);
                at -= 1;
            }
        }
        return Ok(());
    }
    if items.is_sorted_by(|a, b| compare(a, b).is_le()) {
        return Ok(());
    }
    items.swap(0, pivot(items, compare));
    let (less, greater) = partition(items, compare);
    stack::grow(|| {
        quicksort(&mut items[..less], compare)?;
        quicksort(&mut items[count - greater..], compare)
    })
}

/// Returns the position of the middle item, or of the median of three or nine samples.
fn pivot<T>(items: &[T], compare: &impl Fn(&T, &T) -> Ordering) -> usize {
    let median = |a: usize, b: usize, c: usize| {
        let order = |x: usize, y: usize| compare(&items[x], &items[y]);
        match (order(a, b).is_lt(), order(b, c), order(a, c).is_lt()) {
            (true, Ordering::Less, _) | (false, Ordering::Greater, _) => b,
            (true, _, true) | (false, _, false) => c,
            _ => a,
        }
    };
    let middle = items.len() / 2;
    let last = items.len() - 1;
    let step = items.len() / 8;
    match items.len() {
        ..=7 => middle,
        8..=40 => median(0, middle, last),
        _ => median(
            median(0, step, 2 * step),
            median(middle - step, middle, middle + step),
            median(last - 2 * step, last - step, last),
        ),
    }
}

/// Moves the items that are less than the first to the front, and those that are greater to the
/// back. Returns their numbers.
fn partition<T>(items: &mut [T], compare: &impl Fn(&T, &T) -> Ordering) -> (usize, usize) {
    let count = items.len();
    // Items that equal the pivot collect before `front` and from `back` on. Those from `low` to
    // `high` have not been examined.
    let mut front = 1;
    let mut low = 1;
    let mut high = count;
    let mut back = count;
    loop {
        while low < high {
            match compare(&items[low], &items[0]) {
                Ordering::Greater => break,
                Ordering::Equal => {
                    items.swap(front, low);
                    front += 1;
                }
                Ordering::Less => {}
            }
            low += 1;
        }
        while low < high {
            match compare(&items[high - 1], &items[0]) {
                Ordering::Less => break,
                Ordering::Equal => {
                    back -= 1;
                    items.swap(high - 1, back);
                }
                Ordering::Greater => {}
            }
            high -= 1;
        }
        if low >= high {
            break;
        }
        items.swap(low, high - 1);
        low += 1;
        high -= 1;
    }
    let less = low - front;
    let greater = back - high;
    let moved = front.min(less);
    (0..moved).for_each(|i| items.swap(i, low - moved + i));
    let moved = greater.min(count - back);
    (0..moved).for_each(|i| items.swap(low + i, count - moved + i));
    (less, greater)
}
