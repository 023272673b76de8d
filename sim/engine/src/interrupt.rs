//! Stops a running statement at a time limit, at a memory limit, or on Ctrl-C.
//!
//! A server calls [`check`] in every loop whose length depends on the input, like PostgreSQL's
//! `CHECK_FOR_INTERRUPTS`, and [`reserve`] before it allocates an amount that depends on a value.
//! The simulators have no clock, so the driver of a search supplies a [`Watcher`] that decides
//! when to stop.
//!
//! An interrupt is sticky: every later call fails too, and [`reason`] reports it. A statement
//! therefore cannot hide an interrupt by handling the error, and a search that was interrupted
//! never ends with `holds`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use rowlock_model::{DbError, ErrorClass};

/// The [`DbError::code`] of an interrupted statement.
pub const CODE: &str = "interrupted";

/// The number of calls to [`check`] between two polls of the watcher.
const POLL_EVERY: usize = 1024;

/// The number of reserved bytes that count as one call to [`check`].
const BYTES_PER_CHECK: usize = 256;

/// The largest single reservation that succeeds on a thread without a watcher.
const UNWATCHED_BYTES: usize = 1 << 30;

/// Decides when the work on a thread must stop.
pub trait Watcher {
    /// Returns the limit that has been reached, such as `2 s`, or that would be reached by
    /// allocating `additional_bytes`.
    fn poll(&self, additional_bytes: usize) -> Option<String>;
}

// Thread-local because scalar functions and parsers have no reference to the server.
thread_local! {
    static FUEL: Cell<usize> = const { Cell::new(POLL_EVERY) };
    static WATCHER: RefCell<Option<Rc<dyn Watcher>>> = const { RefCell::new(None) };
    static REASON: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Restores the previous watcher of the thread, and its interrupt, when it is dropped.
#[must_use = "the watcher is removed when the guard is dropped"]
pub struct WatchGuard {
    watcher: Option<Rc<dyn Watcher>>,
    reason: Option<String>,
}

impl std::fmt::Debug for WatchGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchGuard").finish_non_exhaustive()
    }
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        WATCHER.set(self.watcher.take());
        REASON.set(self.reason.take());
        FUEL.set(0);
    }
}

/// Installs `watcher` on this thread, with no interrupt pending, until the guard is dropped.
pub fn watch(watcher: Rc<dyn Watcher>) -> WatchGuard {
    WatchGuard {
        watcher: WATCHER.replace(Some(watcher)),
        reason: REASON.take(),
    }
}

/// Returns the limit that interrupted this thread, if any.
pub fn reason() -> Option<String> {
    REASON.with_borrow(Clone::clone)
}

/// Accounts for one iteration of a loop, or about a microsecond of work.
///
/// # Errors
///
/// Fails with [`CODE`] and [`ErrorClass::Unsupported`] once a limit has been reached.
#[inline]
pub fn check() -> Result<(), DbError> {
    reserve(0)
}

/// Accounts for `bytes` of memory that the caller is about to allocate or to process.
///
/// # Errors
///
/// Fails like [`check`], and also if the allocation would exceed the memory limit.
#[inline]
pub fn reserve(bytes: usize) -> Result<(), DbError> {
    match FUEL.get().checked_sub(1 + bytes / BYTES_PER_CHECK) {
        Some(fuel) => {
            FUEL.set(fuel);
            Ok(())
        }
        None => poll(bytes),
    }
}

#[cold]
fn poll(bytes: usize) -> Result<(), DbError> {
    let limit = match WATCHER.with_borrow(Clone::clone) {
        Some(watcher) => {
            let limit = reason().or_else(|| watcher.poll(bytes));
            REASON.set(limit.clone());
            limit
        }
        None => (bytes > UNWATCHED_BYTES).then(|| format!("{UNWATCHED_BYTES} bytes of memory")),
    };
    FUEL.set(if limit.is_some() { 0 } else { POLL_EVERY });
    match limit {
        Some(limit) => Err(DbError::new(
            ErrorClass::Unsupported,
            CODE,
            format!("stopped at the limit: {limit}"),
        )),
        None => Ok(()),
    }
}
