//! Schedules the SQLite connections of several programs at their file locks.
//!
//! SQLite runs inside a program, so no proxy can hold back its statements. But it locks bytes of
//! its file for every transaction. The supervisors of a run pass those system calls to one
//! [`LockScheduler`], which keeps the locks in place of the kernel, and *stops* a thread before
//! some of the calls. The caller then chooses which stopped thread proceeds. This module makes no
//! system call itself, so it can be tested without running a program.
//!
//! # Where a thread stops
//!
//! SQLite is serializable, so a whole transaction can be one step as long as every connection waits
//! for its locks. Stops inside transactions matter only if a connection can get "database is
//! locked". To find that out, the scheduler makes a *test refusal*: it denies a lock that is free,
//! and looks for the sleeps of SQLite's busy handler. If they do not follow, the connection has not
//! waited. The run is then discarded, and the search [needs](Accesses::needed_level) a higher
//! [`StopLevel`].
//!
//! A thread also stops before an effect that others can notice, such as a reported line. If that effect or a
//! sleep lies within a transaction, the thread stops once more before the commit.
//!
//! # Time
//!
//! The time of day is virtual, so that a slow machine expires no lease. It advances by a fixed amount
//! whenever a thread proceeds, and by a microsecond with each reading. The files that the programs change
//! get their times from the same clock.
//!
//! The caller ends each sleep of a program at once, by advancing only that program's clock. So a
//! sleep never prevents an order of transactions from being explored. A busy timeout expires if the
//! holder of the lock has slept for that long while holding it, or if no other thread can run.
//!
//! A program that polls could always run next, and the others would never finish. So after a few
//! sleeps without a write, its stop is [postponed](Stop::postponement) until no other program can
//! run. The last of those sleeps represents all the polls that are skipped, so it advances the
//! program's wall clock to that of the program that has slept longest.
//!
//! # Episodes
//!
//! The rules above are those of a search. [`StopRules::EPISODES`] has simpler ones, because the caller then
//! keeps one clock for all programs and fires their timers itself.

// Only the supervisor for Linux passes calls to the scheduler.
#![cfg_attr(
    not(all(
        target_os = "linux",
        any(target_arch = "x86_64", target_arch = "aarch64"),
        not(feature = "disabled")
    )),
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
pub(crate) use self::scheduler::{Caller, Decision, FileEvent, Operation};

/// The SQLite database that the programs of one run share, and whose file locks Rowlock schedules.
/// Clones of this value share one scheduler.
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

    /// Locks and returns the scheduler of this database's file locks. Drop the guard before calling
    /// a supervisor, which may be waiting for the same mutex.
    pub fn scheduler(&self) -> MutexGuard<'_, LockScheduler> {
        self.scheduler
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// The places at which the scheduler pauses a connection, so that other programs can run first.
/// Each level includes the stops of the levels before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopLevel {
    /// Connections are never paused. This suits a setup command, which runs alone.
    #[default]
    None,
    /// Connections are paused before each transaction.
    Transactions,
    /// Connections are also paused before they take the write lock, and while they hold it. This is
    /// needed for a transaction that reads first and then writes. If another connection has the
    /// write lock, SQLite fails such a transaction at once, regardless of the busy timeout.
    WriteLocks,
    /// Connections are also paused while they hold the read lock or the exclusive lock of the
    /// database file. This is needed if a connection has no busy timeout, because any of these
    /// locks can make it fail with "database is locked".
    AllLocks,
}

/// The settings of a [`LockScheduler`], which determine where it pauses the programs that share a
/// SQLite database, and how their virtual time passes.
#[derive(Clone, Copy, Debug, Default)]
pub struct StopRules {
    /// The places at which connections are paused, so that other programs can run first.
    pub level: StopLevel,
    /// Whether the scheduler tests that `level` pauses connections at enough places. It does so by
    /// denying locks that are free, and checking that each connection waits and retries instead of
    /// failing with "database is locked".
    pub has_test_refusals: bool,
    /// How many times in a row a program may sleep, or fail to get a lock, before it counts as
    /// polling. A polling program runs only when no other program can. Its count restarts when it
    /// writes to the database.
    pub sleeps: u32,
    /// Whether a program is also paused before it first reads the time of day, unless it has been
    /// paused earlier. The search can then [advance the clock](LockScheduler::delay) before the
    /// program begins its work, as if it had started late.
    pub may_start_late: bool,
    /// How far the virtual time of day advances each time that a stopped thread is resumed.
    pub step_time: Duration,
    /// Whether the programs run [episodes](Self::EPISODES).
    pub has_episodes: bool,
}

/// A connection: the index of its program, and its position among that program's connections.
pub type ConnectionName = (usize, usize);

/// A thread that the scheduler has paused, for example before a transaction. It waits until the
/// caller lets it [proceed](crate::Supervisor::proceed).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stop {
    /// The position of the thread's connection among the connections of its program. It is `None`
    /// if the thread was paused before an action outside the database, such as reporting an event.
    pub connection: Option<usize>,
    /// The thread's position in the order in which the program has created its threads.
    pub thread: usize,
    /// The ID that the kernel has given to the thread.
    pub thread_id: i32,
    /// What the thread does when it proceeds.
    pub place: StopPlace,
    /// The connections for whose locks the thread waits.
    pub blockers: Vec<ConnectionName>,
    /// Set if the thread waits for a lock or is polling, so that resuming it is unlikely to make
    /// progress. The caller should resume it only if all other stopped threads have a postponement
    /// too, and none has a lower number. The number is `u32::MAX` for a wait in SQLite's busy
    /// handler, and otherwise counts the program's recent sleeps and failed attempts.
    pub postponement: Option<u32>,
}

/// What a [stopped](Stop) thread is about to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopPlace {
    /// It begins a transaction.
    Begin,
    /// It writes the pages that its transaction has changed, which is normally the commit.
    Write,
    /// It returns from a commit that was [held](LockScheduler::hold_after_commit).
    Return,
    /// It asks again for a lock that it was refused.
    Retry,
    /// It does something else, such as releasing a lock or reporting an event.
    Other,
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
    /// Whether a connection has committed with neither a journal on the disk nor a flush. With
    /// `locking_mode = EXCLUSIVE`, several such transactions look like one.
    pub has_unmarked_writes: bool,
    /// Whether the order of these operations relative to another connection's read-only transaction
    /// can matter. That is so if the holder of the write lock has changed, if a connection has
    /// tried to lock out readers, or if a program has slept while it held a lock that blocks
    /// commits.
    pub conflicts_with_readers: bool,
    /// The numbers of the database pages on which these operations may depend. These are all pages
    /// that the connections involved have ever read or written, because a connection reads a cached
    /// page without a system call.
    ///
    /// It is `None` if those pages are unknown, or if the operations include only a part of a
    /// transaction.
    pub pages: Option<BTreeSet<u32>>,
    /// Whether a program has read the time of day.
    pub has_read_clock: bool,
    /// Whether time that one program has slept may have advanced the wall clock of another program.
    /// That happens when a program writes after sleeping, since no clock may be behind the
    /// timestamps in the database. It also happens when a program polls, since its clock then
    /// catches up with the others.
    pub has_synchronized_clocks: bool,
    /// Whether a program has used a lock on another file.
    pub has_locked_other_file: bool,
    /// The error of the last statement that did not get its lock.
    pub refusal: Option<Refusal>,
    /// Set if the scheduler denied a free lock to test whether a connection waits for locks, and
    /// the test showed that connections must be paused at more places. The run must then be
    /// discarded, and repeated with this level.
    pub needed_level: Option<StopLevel>,
}

/// The files that the programs of a run have used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileUse {
    /// Whether a connection has locked the SQLite database that Rowlock schedules.
    pub is_locked: bool,
    /// Whether the scheduled database has been written without SQLite's usual locks, or has been
    /// locked in another way, such as with `flock`.
    pub has_unknown_locking: bool,
    /// Whether a connection has kept the exclusive lock of the database file after a write, as it does with
    /// `locking_mode = EXCLUSIVE`. No lock operation then shows where its transactions end.
    pub has_kept_write_lock: bool,
    /// The other SQLite databases that have been locked. Their transactions are not scheduled.
    pub other_databases: BTreeSet<PathBuf>,
}
