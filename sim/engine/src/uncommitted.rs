//! Tracks whether a query observes anything other than committed data.
//!
//! An invariant query need not be repeated until a commit or a clock advance, unless it reads
//! something else, such as a lock, a session, a sequence or an uncommitted row. An engine calls
//! [`mark_observed`] at the point of such a read, so it does not matter which view or function
//! leads there. A query that did not reach such a point will not reach one while the committed
//! state stays the same.

use std::cell::Cell;

thread_local! {
    /// Thread-local rather than part of the server, so that a wrapper cannot forget to forward it.
    static SEEN: Cell<bool> = const { Cell::new(false) };
}

/// Marks the current query as one whose result may change without a commit or a clock advance.
#[inline]
pub fn mark_observed() {
    SEEN.set(true);
}

/// Runs `ask` and returns its result and whether it called [`mark_observed`].
pub fn track<T>(ask: impl FnOnce() -> T) -> (T, bool) {
    SEEN.set(false);
    (ask(), SEEN.get())
}

/// Runs `work` without affecting the flag of the current query.
pub fn untracked<T>(work: impl FnOnce() -> T) -> T {
    let seen = SEEN.get();
    let done = work();
    SEEN.set(seen);
    done
}
