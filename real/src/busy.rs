//! A replacement for SQLite's busy handler that lets a harness see and control waits.
//!
//! SQLite does not report that a connection is waiting, and its own handler retries on a timer. A
//! connection of a harness therefore runs with a busy timeout of 0. If a statement fails with
//! `SQLITE_BUSY` where SQLite would have called the handler, the connection *parks* it until the
//! harness orders another attempt or lets the timeout expire. Such a failure has no effect on the
//! database, so the statement can be repeated.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::mpsc;

/// The state that all connections to one SQLite file share with the harness, which decides when a
/// statement that waits for a lock tries again or times out.
#[derive(Debug, Default)]
pub(crate) struct FileState {
    /// Incremented whenever a lock on the file may have been released.
    releases: AtomicU64,
    /// The number of lock waits that have begun on this file. It is used to number them.
    waits: AtomicU64,
    /// The time by which the schedule has advanced the clock. Only this time counts toward a
    /// busy timeout.
    clock: Mutex<Duration>,
}

impl FileState {
    /// Records that a lock may have been released.
    pub(crate) fn record_release(&self) {
        self.releases.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn advance(&self, by: Duration) {
        *lock(&self.clock) += by;
    }
}

/// One statement's wait for a SQLite lock. It remains the same wait, with the same deadline,
/// however often the statement is retried.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// The position among all waits on the file, in the order in which they began.
    pub(crate) number: u64,
    deadline: Duration,
}

/// A statement that has failed with `SQLITE_BUSY`, and is waiting until the harness lets it try
/// again or time out.
#[derive(Clone, Copy, Debug)]
struct Parked {
    wait: Wait,
    /// The file's count of possible lock releases (`FileState::releases`) when the statement last
    /// failed. Another attempt is useful only once that count has changed.
    releases: u64,
}

/// What the harness tells a statement that is waiting for a SQLite lock: to try again, or to fail
/// because its busy timeout has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    Retry,
    Expire,
}

/// Rowlock's replacement for SQLite's busy handler. A connection uses it after `SQLITE_BUSY` to
/// wait until the harness wakes the statement through the matching `BusyControl`.
#[derive(Debug)]
pub(crate) struct BusyHandler {
    /// The timeout that the client set with `PRAGMA busy_timeout`.
    pub(crate) timeout: Duration,
    pub(crate) file: Arc<FileState>,
    parked: Arc<Mutex<Option<Parked>>>,
    wakes: mpsc::UnboundedReceiver<Wake>,
}

/// The handle with which the harness sees whether a connection is waiting for a SQLite lock, and
/// wakes it. Dropping the handle aborts a waiting statement.
#[derive(Debug)]
pub(crate) struct BusyControl {
    file: Arc<FileState>,
    parked: Arc<Mutex<Option<Parked>>>,
    wakes: mpsc::UnboundedSender<Wake>,
}

/// Creates the `BusyHandler` with which one connection waits for SQLite's locks, and the
/// `BusyControl` with which the harness ends those waits.
pub(crate) fn handler(file: &Arc<FileState>) -> (BusyHandler, BusyControl) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let parked = Arc::default();
    let handler = BusyHandler {
        timeout: Duration::ZERO,
        file: Arc::clone(file),
        parked: Arc::clone(&parked),
        wakes: receiver,
    };
    let control = BusyControl {
        file: Arc::clone(file),
        parked,
        wakes: sender,
    };
    (handler, control)
}

impl BusyHandler {
    pub(crate) fn begin_wait(&self) -> Wait {
        Wait {
            number: self.file.waits.fetch_add(1, Ordering::SeqCst),
            deadline: *lock(&self.file.clock) + self.timeout,
        }
    }

    /// Waits, after a statement has failed with `SQLITE_BUSY`, until the harness tells it to try
    /// again or to time out. Returns `None` if the session is terminated.
    pub(crate) async fn park(&mut self, wait: Wait) -> Option<Wake> {
        let releases = self.file.releases.load(Ordering::SeqCst);
        *lock(&self.parked) = Some(Parked { wait, releases });
        self.wakes.recv().await
    }
}

impl BusyControl {
    /// Returns the connection's current wait for a lock, or `None` if it is not waiting.
    pub(crate) fn wait(&self) -> Option<Wait> {
        lock(&self.parked).map(|parked| parked.wait)
    }

    /// Wakes the statement that is waiting for a lock, if a lock may have been released since its
    /// last attempt, or if its busy timeout has expired. Returns whether a statement was woken.
    pub(crate) fn wake_if_due(&self) -> bool {
        let mut parked = lock(&self.parked);
        let wake = match *parked {
            Some(p) if p.releases != self.file.releases.load(Ordering::SeqCst) => Wake::Retry,
            Some(p) if p.wait.deadline <= *lock(&self.file.clock) => Wake::Expire,
            _ => return false,
        };
        *parked = None;
        self.wakes.send(wake).is_ok()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}
