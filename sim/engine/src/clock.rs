//! Tracks whether a statement depends on absolute time.
//!
//! Most programs only compare timestamps with each other and with the current time. For them,
//! states that differ only by a shift of all timestamps are equivalent. Any other use of a
//! timestamp must call [`mark_observed`]: parsing it, printing it, extracting its day or hour, or
//! adding months to it. The server checks the flag afterwards. Every new engine function of this
//! kind must therefore call [`mark_observed`]. Functions that only compare or store timestamps, or
//! add and subtract fixed-length intervals, need not.

use std::cell::Cell;

thread_local! {
    /// Thread-local because scalar functions have no reference to the server.
    static SEEN: Cell<bool> = const { Cell::new(false) };
}

/// Marks the current statement as dependent on absolute time.
#[inline]
pub fn mark_observed() {
    SEEN.set(true);
}

/// Returns whether [`mark_observed`] was called since the last check, and clears the flag.
#[inline]
pub fn take_observed() -> bool {
    SEEN.replace(false)
}
