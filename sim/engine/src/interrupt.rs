//! Stops a running statement at a time limit, at a memory limit, or on Ctrl-C.
//!
//! A server calls [`check`] in every loop whose length depends on the input, like PostgreSQL's
//! `CHECK_FOR_INTERRUPTS`, and [`reserve`] before it allocates an amount that depends on a value.
//! The simulators have no clock, so the driver of a search supplies a [`Watcher`] that decides
//! when to stop, such as the one in [`crate::limits`].
//!
//! An interrupt is sticky: every later call fails too, and [`reason`] reports it. A statement
//! therefore cannot hide an interrupt by handling the error, and a search that was interrupted
//! never ends with `holds`.

use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::rc::Rc;

use rowlock_model::{DbError, ErrorClass, Value};

use crate::panics;

/// The [`DbError::code`] of an interrupted statement.
pub const CODE: &str = "interrupted";

/// The number of calls to [`check`] between two polls of the watcher.
const POLL_EVERY: usize = 1024;

/// The number of calls to [`check`] that a [`step`] counts as.
const CHECKS_PER_STEP: usize = 16;

/// The number of characters of a statement that a message quotes.
const QUOTED_CHARS: usize = 200;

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

/// A limit that has been reached.
struct Interrupt {
    limit: String,
    /// The work that was stopped, or an empty string if no statement was running. `None` until it
    /// is known.
    activity: Option<String>,
}

// Thread-local because scalar functions and parsers have no reference to the server.
thread_local! {
    static FUEL: Cell<usize> = const { Cell::new(POLL_EVERY) };
    static IS_SUSPENDED: Cell<bool> = const { Cell::new(false) };
    static WATCHERS: RefCell<Vec<Rc<dyn Watcher>>> = const { RefCell::new(Vec::new()) };
    static PENDING: RefCell<Option<Interrupt>> = const { RefCell::new(None) };
}

/// Restores the previous watchers of the thread, and their interrupt, when it is dropped.
#[must_use = "the watcher is removed when the guard is dropped"]
pub struct WatchGuard {
    watchers: Vec<Rc<dyn Watcher>>,
    pending: Option<Interrupt>,
}

impl std::fmt::Debug for WatchGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchGuard").finish_non_exhaustive()
    }
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        WATCHERS.set(std::mem::take(&mut self.watchers));
        PENDING.set(self.pending.take());
        FUEL.set(0);
    }
}

/// Adds `watcher` to those of this thread, with no interrupt pending, until the guard is dropped.
pub fn watch(watcher: Rc<dyn Watcher>) -> WatchGuard {
    let mut watchers = WATCHERS.with_borrow(Clone::clone);
    watchers.push(watcher);
    install(watchers)
}

/// Like [`watch`], but disables the other watchers of this thread.
pub fn watch_only(watcher: Rc<dyn Watcher>) -> WatchGuard {
    install(vec![watcher])
}

fn install(watchers: Vec<Rc<dyn Watcher>>) -> WatchGuard {
    FUEL.set(POLL_EVERY);
    WatchGuard {
        watchers: WATCHERS.replace(watchers),
        pending: PENDING.take(),
    }
}

/// Runs `body` without interrupts. It must only repeat work that has already finished once.
pub fn suspended<T>(body: impl FnOnce() -> T) -> T {
    struct Resume(usize, bool);
    impl Drop for Resume {
        fn drop(&mut self) {
            FUEL.set(self.0);
            IS_SUSPENDED.set(self.1);
        }
    }

    let _resume = Resume(FUEL.replace(usize::MAX), IS_SUSPENDED.replace(true));
    body()
}

/// Returns whether this thread has been interrupted. Any result that was computed since then is
/// invalid.
#[inline]
pub fn is_pending() -> bool {
    FUEL.get() == 0 && reason().is_some()
}

/// Returns the limit that interrupted this thread, if any.
pub fn reason() -> Option<String> {
    let limit = PENDING.with_borrow(|pending| Some(pending.as_ref()?.limit.clone()));
    limit.filter(|_| !IS_SUSPENDED.get())
}

/// Like [`reason`], followed by the work that was stopped if it is known.
pub fn description() -> Option<String> {
    let limit = reason()?;
    let activity = PENDING.with_borrow(|pending| pending.as_ref()?.activity.clone());
    Some(match activity.filter(|activity| !activity.is_empty()) {
        Some(activity) => format!("{limit}, in {activity}"),
        None => limit,
    })
}

/// Names the work that a pending interrupt has stopped, unless it has been named before.
pub fn attribute(activity: impl FnOnce() -> String) {
    let is_unnamed = |interrupt: &Interrupt| interrupt.activity.is_none();
    if is_pending() && PENDING.with_borrow(|pending| pending.as_ref().is_some_and(is_unnamed)) {
        let activity = Some(activity());
        PENDING.set(reason().map(|limit| Interrupt { limit, activity }));
    }
}

/// Runs `body`, and calls `activity` to name it if it is interrupted or panics.
#[inline]
pub fn during<T>(activity: impl Fn() -> String, body: impl FnOnce() -> T) -> T {
    let result = panics::with_context(|| format!("in {}", activity()), body);
    attribute(activity);
    result
}

/// Describes a statement for [`during`] or [`attribute`]: its owner, and the start of its text on
/// one line.
pub fn describe_statement(owner: impl std::fmt::Display, sql: &str) -> String {
    let words = sql.split_whitespace();
    let mut chars = words.flat_map(|word| std::iter::once(' ').chain(word.chars()));
    let quoted: String = chars.by_ref().take(QUOTED_CHARS).collect();
    let rest = if chars.next().is_some() { " ..." } else { "" };
    format!("{owner}:{quoted}{rest}")
}

/// Accounts for one step of a driver, between statements.
///
/// It polls earlier than [`check`] does, so that a limit is not attributed to a short statement.
///
/// # Errors
///
/// Fails like [`check`].
#[inline]
pub fn step() -> Result<(), DbError> {
    match FUEL.get() {
        fuel if fuel > POLL_EVERY / 2 => {
            FUEL.set(fuel - CHECKS_PER_STEP);
            Ok(())
        }
        _ => poll_now(),
    }
}

/// Like [`step`], after work that may have taken long.
///
/// # Errors
///
/// Fails like [`check`].
#[cold]
pub fn poll_now() -> Result<(), DbError> {
    let was_pending = is_pending();
    poll(0).inspect_err(|_| {
        if !was_pending {
            attribute(String::new);
        }
    })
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

/// Accounts for `bytes` of memory that were processed where no error can be returned. The next
/// [`check`] polls the watcher if it is due.
#[inline]
pub fn charge(bytes: usize) {
    FUEL.set(FUEL.get().saturating_sub(bytes / BYTES_PER_CHECK));
}

/// Like [`charge`], and returns whether the thread may go on. A caller that stops early returns an
/// arbitrary result, which the server must discard after asking [`pending`].
#[inline]
pub fn may_continue(bytes: usize) -> bool {
    charge(bytes);
    check().is_ok()
}

/// Reports an interrupt that has already happened, without polling the watcher.
///
/// # Errors
///
/// Fails like [`check`].
#[inline]
pub fn pending() -> Result<(), DbError> {
    if is_pending() { poll(0) } else { Ok(()) }
}

/// Returns the approximate size of a copy of `value` that shares nothing with it, in bytes.
#[inline]
pub fn size_of_value(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::Text(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            Value::Array(items) => size_of_row(items),
            _ => 0,
        }
}

/// Returns the sum of [`size_of_value`] over `row`.
pub fn size_of_row(row: &[Value]) -> usize {
    row.iter().map(size_of_value).sum()
}

/// The size of something that grows piece by piece and is copied or hashed as a whole later.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunningTotal {
    bytes: usize,
    reserved_bytes: usize,
}

impl RunningTotal {
    /// Adds a piece, and reserves the total each time that it has grown by a quarter.
    ///
    /// # Errors
    ///
    /// See [`reserve`].
    #[inline]
    pub fn add(&mut self, bytes: usize) -> Result<(), DbError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes - self.reserved_bytes <= self.reserved_bytes / 4 {
            charge(bytes);
            return check();
        }
        self.reserved_bytes = self.bytes;
        reserve(self.bytes)
    }
}

/// Sorts stably. Unlike [`slice::sort_by`], it can be interrupted, and it does not panic if
/// `compare` is not a total order, which comparisons across SQL types are not.
///
/// # Errors
///
/// See [`check`]. `items` is then incomplete.
pub fn sort_by<T>(
    items: &mut Vec<T>,
    compare: &impl Fn(&T, &T) -> Ordering,
) -> Result<(), DbError> {
    if items.len() <= 8 {
        for end in 1..items.len() {
            check()?;
            let mut at = end;
            while at > 0 && compare(&items[at], &items[at - 1]).is_lt() {
                items.swap(at, at - 1);
                at -= 1;
            }
        }
        return Ok(());
    }
    let count = items.len();
    reserve(count * size_of::<T>())?;
    let mut right = items.split_off(count / 2);
    sort_by(items, compare)?;
    sort_by(&mut right, compare)?;
    let left = std::mem::replace(items, Vec::with_capacity(count));
    let mut right = right.into_iter().peekable();
    for item in left {
        loop {
            check()?;
            match right.next_if(|other| compare(other, &item).is_lt()) {
                Some(smaller) => items.push(smaller),
                None => break,
            }
        }
        items.push(item);
    }
    items.extend(right);
    Ok(())
}

#[cold]
fn poll(bytes: usize) -> Result<(), DbError> {
    if IS_SUSPENDED.get() {
        return Ok(());
    }
    let limit = WATCHERS.with_borrow(|watchers| {
        if watchers.is_empty() {
            return (bytes > UNWATCHED_BYTES)
                .then(|| format!("memory limit of {UNWATCHED_BYTES} bytes"));
        }
        reason().or_else(|| {
            let limit = watchers.iter().find_map(|watcher| watcher.poll(bytes))?;
            PENDING.set(Some(Interrupt {
                limit: limit.clone(),
                activity: None,
            }));
            Some(limit)
        })
    });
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
