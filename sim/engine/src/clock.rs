//! Who sees what time it is.
//!
//! Most programs only compare times with each other and with now. To them, states that differ in nothing
//! but a shift of all times are one. What does anything else with a time says so with [`see`]: reads one
//! from a text, prints one, takes its day or its hour, adds months to it. The server asks afterwards whether
//! somebody did. So who adds such a function to an engine adds a call of [`see`]; what only compares times,
//! stores them, or adds and subtracts spans of fixed length needs none.

use std::cell::Cell;

thread_local! {
    /// In functions of values there is no server to be told.
    static SEEN: Cell<bool> = const { Cell::new(false) };
}

/// What happens now would go otherwise at another time.
#[inline]
pub fn mark_observed() {
    SEEN.set(true);
}

/// Whether somebody has called [`see`] since this was last asked.
#[inline]
pub fn take_observed() -> bool {
    SEEN.replace(false)
}
