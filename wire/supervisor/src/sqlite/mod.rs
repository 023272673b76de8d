//! Schedules the SQLite connections of several programs at their file locks.
//!
//! SQLite runs inside a program, so no proxy can hold back its statements. But it locks bytes of its file for
//! every transaction. The supervisors of a run pass those system calls to one [`LockScheduler`], which keeps
//! the locks in place of the kernel, and *stops* a thread before some of the calls. The caller then chooses
//! which stopped thread proceeds. This module makes no system call itself, so it is tested on data.
//!
//! # Where a thread stops
//!
//! SQLite is serializable, so a whole transaction can be one step as long as every connection waits for its
//! locks. Stops inside transactions matter only if a connection can get "database is locked". A *test refusal* finds
//! that out: it refuses a free lock, and looks for the sleeps of SQLite's busy handler. If they do not follow,
//! the run is void, and the search [needs](Accesses::needed_level) a higher [`StopLevel`].
//!
//! A thread also stops before an effect that others can notice, such as a reported line. If that effect or a
//! sleep lies within a transaction, the thread stops once more before the commit.
//!
//! # Time
//!
//! The time of day is virtual, so that a slow machine expires no lease. It advances by a fixed amount
//! whenever a thread proceeds, and by a microsecond with each reading.
//!
//! The caller ends each sleep of a program at once, by moving only that program's clock. So a sleep rules out
//! no order. A busy timeout expires if the holder of the lock has slept for as long while it held it, or if
//! nothing else can move. A program that polls would never let the others finish, so after a few sleeps
//! without a write, its stop is [postponed](Stop::postponement). The last of those sleeps stands for all the polls
//! that are left out, so it brings the program's wall clock up to that of the program that has slept longest.

// Only the supervisor for Linux passes calls to the scheduler.
#![cfg_attr(
    not(all(target_os = "linux", target_arch = "x86_64", not(feature = "disabled"))),
    allow(dead_code, unused_imports)
)]

mod connection;
mod locks;
mod scheduler;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub(crate) use self::connection::IndexHeader;
pub(crate) use self::locks::{LockRequest, Mode, PENDING_BYTE, Part};
pub use self::scheduler::LockScheduler;
pub(crate) use self::scheduler::{Caller, Decision, Operation};

/// The SQLite database of a run. Its clones share one scheduler.
#[derive(Clone, Debug)]
pub struct ScheduledFile {
    /// The absolute path of the database file as the programs see it, without symbolic links.
    pub path: PathBuf,
    scheduler: Arc<Mutex<LockScheduler>>,
}

impl ScheduledFile {
    /// Describes a file that has no locks yet. `start` is the time of day at which the run begins, since the Unix epoch.
    pub fn new(path: PathBuf, rules: StopRules, start: Duration) -> ScheduledFile {
        let scheduler = Arc::new(Mutex::new(LockScheduler::new(rules, start)));
        ScheduledFile { path, scheduler }
    }

    /// Returns its scheduler. Drop the guard before calling a supervisor, which may be waiting for it.
    pub fn scheduler(&self) -> MutexGuard<'_, LockScheduler> {
        self.scheduler
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// The places at which connections stop. Each level includes the stops of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopLevel {
    /// Nowhere, which suits a setup command.
    #[default]
    None,
    /// Before each transaction.
    Transactions,
    /// Before a transaction takes the write lock, and while it holds that. A transaction that reads first and
    /// then writes needs this, because SQLite does not let it wait.
    WriteLocks,
    /// Also while a connection holds the read lock or the exclusive lock of the database file. A connection
    /// without a busy timeout needs this.
    AllLocks,
}

/// The settings of a [`LockScheduler`].
#[derive(Clone, Copy, Debug, Default)]
pub struct StopRules {
    /// Where connections stop.
    pub level: StopLevel,
    /// Whether test refusals check that this level suffices.
    pub has_test_refusals: bool,
    /// How many times in a row a program may sleep, or be refused a lock, before it counts as polling. A write
    /// to the database starts the count again.
    pub sleeps: u32,
    /// Whether a program also stops before it first reads the time of day, unless it has stopped earlier. It can
    /// then begin its work after a [delay](LockScheduler::delay).
    pub may_start_late: bool,
    /// How far the time of day advances whenever a thread proceeds.
    pub step_time: Duration,
}

/// A connection: the index of its program, and its position among that program's connections.
pub type ConnectionName = (usize, usize);

/// A thread that waits until it is told to [proceed](crate::Supervisor::proceed).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stop {
    /// The position of its connection, or `None` if it has stopped before an effect outside the database.
    pub connection: Option<usize>,
    /// The thread's position in the order in which the program has created its threads.
    pub thread: usize,
    /// The connections for whose locks it waits.
    pub blockers: Vec<ConnectionName>,
    /// Set if it waits for a lock or is polling. It should then proceed only if every other stop is postponed
    /// too, and none has a lower number here.
    pub postponement: Option<u32>,
}

/// The reason that a statement has failed with "database is locked".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// `SQLITE_BUSY`: another connection holds the lock.
    Busy,
    /// `SQLITE_BUSY_SNAPSHOT`: another connection has committed since the transaction began to read.
    StaleSnapshot,
}

/// The operations of the programs since the last call of [`LockScheduler::take_accesses`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accesses {
    /// Whether a connection has taken or released a lock, or has tried to.
    pub has_used_locks: bool,
    /// Whether a transaction has begun.
    pub has_begun: bool,
    /// Whether a transaction has got the write lock.
    pub has_write_locked: bool,
    /// Whether pages of the database have been written, or a transaction that has written some has ended.
    pub has_written: bool,
    /// Whether the operations can affect a transaction that only reads, or be affected by one. That is so if
    /// the write lock has changed hands, or if a connection has tried to keep readers out.
    pub conflicts_with_readers: bool,
    /// The numbers of the pages that the connections in use have ever read or written, any of which may be in
    /// their caches. It is `None` if those pages are unknown, or if the operations were anything but whole
    /// transactions.
    pub pages: Option<BTreeSet<u32>>,
    /// Whether a program has read the time of day.
    pub has_read_clock: bool,
    /// Whether the sleeps of one program have reached the clock of another, because the first has written after
    /// them, or because the second is polling.
    pub has_synchronized_clocks: bool,
    /// Whether a program has used a lock on another file.
    pub has_locked_other_file: bool,
    /// The error of the last statement that did not get its lock.
    pub refusal: Option<Refusal>,
    /// Set if a test refusal has made a statement fail. The run must then be repeated at this level.
    pub needed_level: Option<StopLevel>,
}

/// The files that the programs of a run have used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileUse {
    /// Whether a connection has locked the scheduled file.
    pub is_locked: bool,
    /// Whether that file has been written without SQLite's usual locks, or has been locked in another way.
    pub has_unknown_locking: bool,
    /// The other SQLite databases that have been locked. Their transactions are not scheduled.
    pub other_databases: BTreeSet<PathBuf>,
}
