//! Top-N sorting (filesort with a priority queue), including the order in which it returns ties.
//!
//! MariaDB keeps the first rows in a max-heap that holds one row more than the limit. When the heap
//! is full, each new row replaces the row at the top, so the earliest of several equal rows are not
//! necessarily kept. The remaining rows are then sorted, starting from the order of their buffer
//! slots.

use std::cmp::Ordering;
use std::ops::Range;

use rowlock_engine::interrupt;
use rowlock_model::DbError;

use super::Executor;
use super::storage::{Storage, TieOverride};
use crate::limits;

impl<S: Storage> Executor<'_, S> {
    /// Returns the order of `count` sorted rows, as their positions in the scan. That is `usual`
    /// unless the engine overrides the order of ties. Tells the engine which other orders of ties
    /// would change the `effect` of the sort, of which `limit` rows are kept.
    pub(super) fn vary_ties<T: PartialEq>(
        &mut self,
        usual: Vec<usize>,
        count: usize,
        limit: Option<u64>,
        compare: impl Fn(&usize, &usize) -> Ordering,
        effect: impl Fn(&[usize]) -> T,
    ) -> Result<Vec<usize>, DbError> {
        let is_tie =
            |pair: &[usize]| limits::work(0).is_err() || compare(&pair[0], &pair[1]).is_eq();
        if !usual.windows(2).any(is_tie) {
            return Ok(usual);
        }
        let sorted = |ties: TieOverride| {
            let mut order: Vec<usize> = (0..count).collect();
            if ties == TieOverride::Reversed {
                order.reverse();
            }
            interrupt::sort_by(&mut order, &compare)?;
            if let TieOverride::Rotated(turn) = ties
                && kept(limit) < count
            {
                let group = tie_across(&order, kept(limit), &compare);
                let turn = turn.checked_rem(group.len()).unwrap_or(0);
                order[group].rotate_left(turn);
            }
            Ok::<_, DbError>(order)
        };
        if let Some(ties) = self.storage.tie_override() {
            return sorted(ties);
        }
        let mut effects = vec![effect(&usual)];
        for ties in [TieOverride::ScanOrder, TieOverride::Reversed] {
            let other = effect(&sorted(ties)?);
            if other != effects[0] {
                self.storage.note_tie_dependence(ties);
                effects.push(other);
            }
        }
        if kept(limit) < count {
            let order = sorted(TieOverride::ScanOrder)?;
            let group = tie_across(&order, kept(limit), &compare);
            let ties = &order[group.clone()];
            // Rotate the ties. Only the rows that are kept have an effect, so the others need not move.
            let mut first = order[..kept(limit)].to_vec();
            for turn in 1..ties.len() {
                limits::work(first.len())?;
                for (at, row) in first[group.start..].iter_mut().enumerate() {
                    *row = ties[(turn + at) % ties.len()];
                }
                let other = effect(&first);
                if ties.len() <= 2 || effects.contains(&other) {
                    continue;
                }
                if turn <= TieOverride::ROTATION_MAX {
                    self.storage.note_tie_dependence(TieOverride::Rotated(turn));
                    effects.push(other);
                }
                // The rotations cover every choice only if the limit keeps one of the ties.
                if turn > TieOverride::ROTATION_MAX || first.len() > group.start + 1 {
                    self.storage.note_unexplored_ties();
                    break;
                }
            }
        }
        Ok(usual)
    }
}

/// Returns the positions of the sorted rows that tie with the row at `cut`, or none if that row is the
/// first of them.
fn tie_across(
    order: &[usize],
    cut: usize,
    compare: impl Fn(&usize, &usize) -> Ordering,
) -> Range<usize> {
    let start = order.partition_point(|row| compare(row, &order[cut]).is_lt());
    let end = order.partition_point(|row| compare(row, &order[cut]).is_le());
    if start < cut { start..end } else { 0..0 }
}

/// Returns the number of rows that a limit keeps.
pub(super) fn kept(limit: Option<u64>) -> usize {
    limit.map_or(usize::MAX, |limit| {
        usize::try_from(limit).unwrap_or(usize::MAX)
    })
}

/// Returns the rows at the given positions, which must be distinct.
pub(super) fn permute<T>(rows: Vec<T>, order: &[usize]) -> Vec<T> {
    let mut rows: Vec<Option<T>> = rows.into_iter().map(Some).collect();
    order.iter().filter_map(|at| rows[*at].take()).collect()
}

/// Returns the first `limit` rows plus the one extra row that the queue holds, unsorted, in slot
/// order.
pub(super) fn top_n<T>(
    rows: Vec<T>,
    limit: u64,
    compare: impl Fn(&T, &T) -> Ordering,
) -> Result<Vec<T>, DbError> {
    let size = usize::try_from(limit.saturating_add(1)).unwrap_or(usize::MAX);
    if rows.len() <= size {
        return Ok(rows);
    }
    let mut slots: Vec<T> = Vec::with_capacity(size);
    // A heap of slot indexes.
    let mut heap: Vec<usize> = Vec::with_capacity(size);
    for row in rows {
        limits::work(0)?;
        if slots.len() < size {
            slots.push(row);
            heap.push(slots.len() - 1);
            sift_up(&mut heap, |a, b| compare(&slots[a], &slots[b]));
        } else {
            slots[heap[0]] = row;
            sift_down(&mut heap, |a, b| compare(&slots[a], &slots[b]));
        }
    }
    Ok(slots)
}

/// Moves the last element of the heap up while it is larger than its parent.
fn sift_up(heap: &mut [usize], compare: impl Fn(usize, usize) -> Ordering) {
    let mut at = heap.len() - 1;
    while at > 0 {
        let parent = (at - 1) / 2;
        if compare(heap[at], heap[parent]).is_le() {
            break;
        }
        heap.swap(at, parent);
        at = parent;
    }
}

/// Moves the root down while one of its children is larger.
fn sift_down(heap: &mut [usize], compare: impl Fn(usize, usize) -> Ordering) {
    let mut at = 0;
    loop {
        let left = 2 * at + 1;
        let right = 2 * at + 2;
        let Some(child) = heap.get(left) else { return };
        let larger = match heap.get(right) {
            Some(other) if compare(*other, *child).is_gt() => right,
            _ => left,
        };
        if compare(heap[larger], heap[at]).is_le() {
            return;
        }
        heap.swap(at, larger);
        at = larger;
    }
}

#[cfg(test)]
mod tests {
    use super::top_n;

    /// Each case has rows `(id, v)` and MariaDB 10.11's result for
    /// `SELECT id .. ORDER BY v LIMIT n`.
    #[test]
    fn tie_order_matches_server() {
        let cases: [(&[i32], u64, &[usize]); 6] = [
            (&[0, 0], 1, &[1]),
            (&[0, 0, 0], 1, &[3]),
            (&[0, 0, 0], 2, &[1, 2]),
            (&[0, 0, 0, 0, 0, 0, 0], 3, &[7, 2, 3]),
            (&[2, 0, 3, 1, 0], 1, &[5]),
            (&[2, 0, 3, 1, 0], 2, &[5, 2]),
        ];
        for (values, limit, expected) in cases {
            let rows: Vec<(usize, i32)> = (1..).zip(values.iter().copied()).collect();
            let mut top = top_n(rows, limit, |a, b| a.1.cmp(&b.1)).unwrap();
            top.sort_by_key(|row| row.1);
            top.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
            let ids: Vec<usize> = top.iter().map(|row| row.0).collect();
            assert_eq!(ids, expected, "{values:?} limit {limit}");
        }
    }
}
