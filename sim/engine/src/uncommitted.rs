//! Who sees more than what is committed.
//!
//! The query of a property need not be asked again until something is committed or the clock moves, unless it
//! looks at something else: a lock, a session, a sequence, a row in the making. An engine says so with [`see`]
//! where that happens, so it does not matter through which view or function. A query that did not get there
//! does not get there either as long as the same is committed.

use std::cell::Cell;

thread_local! {
    /// Here and not in a server, so that nothing which stands in front of one can forget to hand it on.
    static SEEN: Cell<bool> = const { Cell::new(false) };
}

/// What happens now may go otherwise although nothing is committed and no time passes.
#[inline]
pub fn mark_observed() {
    SEEN.set(true);
}

/// What `ask` gives, and whether it has called [`see`].
pub fn track<T>(ask: impl FnOnce() -> T) -> (T, bool) {
    SEEN.set(false);
    (ask(), SEEN.get())
}

/// Does something that is no part of what is being asked.
pub fn untracked<T>(work: impl FnOnce() -> T) -> T {
    let seen = SEEN.get();
    let done = work();
    SEEN.set(seen);
    done
}
