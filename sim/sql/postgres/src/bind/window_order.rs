//! Chooses the order in which the window functions of a query are computed.
//!
//! Each window sorts the output of the previous one, so this order decides how ties are numbered.

use std::cmp::Reverse;

use crate::plan::expr::{Expr, Window};
use crate::plan::walk;

/// Sorts `windows` as the server does (`select_active_windows`), and renumbers their references in
/// `targets`. `sort_keys` are the expressions of the query's `ORDER BY`.
pub(super) fn sort_windows(windows: &mut Vec<Window>, targets: &mut [Expr], sort_keys: Vec<Expr>) {
    // The server numbers the expressions by their first use as a key, and starts with the highest.
    let mut known = sort_keys;
    for window in &*windows {
        known.extend(window.order.iter().cloned());
        known.extend(window.partition.iter().map(|(key, _)| key.clone()));
    }
    let number = |key: &Expr| known.iter().position(|other| other == key);
    let mut numbered: Vec<(usize, Window)> = windows.drain(..).enumerate().collect();
    numbered.sort_by_cached_key(|(_, window)| {
        let partition = window
            .partition
            .iter()
            .map(|(key, _)| (number(key), false, false));
        let order = window.sort.iter();
        let order = order.map(|key| {
            (
                number(&window.order[key.target]),
                key.descending,
                key.nulls_first,
            )
        });
        Reverse(partition.chain(order).collect::<Vec<_>>())
    });
    for target in targets {
        walk::expr(target, 0, &mut |e, depth| {
            if let (Expr::Window(index), 0) = (e, depth)
                && let Some(at) = numbered.iter().position(|(old, _)| *old == *index as usize)
            {
                *index = at as u32;
            }
            true
        });
    }
    windows.extend(numbered.into_iter().map(|(_, window)| window));
}
