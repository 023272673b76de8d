//! Follows one connection through its transactions, and decides where it stops.

use std::collections::BTreeSet;
use std::time::Duration;

use super::locks::{
    CHECKPOINT, HeldLocks, LockRequest, Mode, PENDING, READ_MARKS, RESERVED, SHARED, WAL_WRITE,
    WRITE_LOCKS,
};
use super::{Refusal, StopLevel};

/// The sleeps of SQLite's busy handler between its attempts, in milliseconds. The last one is repeated. The
/// sequence starts again with each statement. See `sqliteDefaultBusyCallback` in SQLite's `main.c`.
const BUSY_DELAYS: [u64; 12] = [1, 2, 5, 10, 15, 20, 25, 25, 25, 50, 50, 100];

/// How many times in a row the scheduler denies a free lock, in order to test whether a connection
/// has a busy timeout.
///
/// SQLite's busy handler sleeps for 1, 2 and 5 milliseconds. It takes three sleeps to distinguish
/// that from an application that catches the error and retries after 1, 2 and 4 milliseconds.
const TEST_REFUSAL_ATTEMPTS: u32 = 3;

/// The first 48 bytes of a `-shm` file, which change with every commit.
pub(crate) type IndexHeader = [u8; 48];

/// The meaning of a lock request within a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The request is the first one of a transaction.
    Begin,
    /// The request is for the write lock.
    Write,
    /// The request is for the write lock, on behalf of a checkpoint that waits for readers, such as
    /// `TRUNCATE`.
    Checkpoint,
    /// The request locks out readers, so that a commit with a rollback journal can write the
    /// database file.
    Commit,
    /// The request releases a lock for which other connections may be waiting.
    Release,
    /// Anything else, such as a step of a recovery.
    Other,
}

/// A connection's unsuccessful attempts to get a lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempts {
    pub(super) request: LockRequest,
    pub(super) role: Role,
    /// The error that the program gets unless SQLite's busy handler tries again. It is `None` for
    /// an optional lock, whose denial SQLite does not report. An example is the lock for the
    /// checkpoint that a connection attempts when it closes.
    pub(super) refusal: Option<Refusal>,
    pub(super) count: u32,
    /// Whether the lock was free, and the scheduler denied it only to test whether the connection
    /// waits for locks or fails with "database is locked".
    pub(super) is_test_refusal: bool,
    /// Whether the busy handler has slept since the last attempt.
    pub(super) has_slept: bool,
    /// The virtual time for which the holders of the lock have slept while holding it, minus the
    /// time that this connection's busy handler has waited so far. The handler's sleeps return at
    /// once until they have used up this time. So the busy timeout expires if a holder sleeps for
    /// longer than that timeout.
    ///
    /// In episodes, the time for which the thread has been blocked takes the place of those sleeps.
    pub(super) lag: Duration,
    /// In episodes, the total length of the busy handler's sleeps so far.
    pub(super) slept: Duration,
    /// Whether the scheduler lets the busy handler keep sleeping until its timeout expires, because
    /// no other thread could run and release the lock.
    pub(super) is_expiring: bool,
}

#[derive(Debug, Default)]
pub(super) struct Connection {
    pub(super) program: usize,
    /// The position of this connection among the connections of its program, in the order of their
    /// first lock requests.
    pub(super) number: usize,
    pub(super) locks: HeldLocks,
    pub(super) is_in_wal_mode: bool,
    /// In WAL mode, the header of the `-shm` file as the connection read it at the start of its
    /// current transaction. If the current header differs, another connection has committed since
    /// then.
    pub(super) snapshot: Option<IndexHeader>,
    /// In WAL mode, the number of read-mark locks that the connection has yet to take in order to
    /// begin its transaction. It has already been stopped for that transaction, so these requests
    /// must not stop it again.
    expected_marks: u32,
    /// Whether the connection is to be stopped before it next commits or releases a lock, so that
    /// other connections get to run while it still holds that lock.
    pub(super) stops_before_end: bool,
    /// Whether the connection has written pages since it last got the write lock.
    pub(super) has_written: bool,
    /// Whether the connection has written under the exclusive lock of the database file, and has not changed that
    /// lock back to a shared one. In the normal locking mode, every commit and rollback ends with that change.
    pub(super) is_committing: bool,
    /// Whether the connection has flushed the database file while it `is_committing`, which ends its transaction.
    pub(super) has_flushed: bool,
    /// Whether the connection has begun a rollback journal on the disk since it last got the write lock.
    pub(super) has_journal: bool,
    /// Whether the connection is to be stopped as soon as it no longer [blocks commits](Self::blocks_commits).
    pub(super) stops_after_end: bool,
    pub(super) attempts: Option<Attempts>,
    /// The numbers of all database pages that the connection may have read or written so far. A
    /// later transaction may depend on any of them, because SQLite reads a cached page without a
    /// system call.
    pub(super) pages: BTreeSet<u32>,
    /// The index in [`BUSY_DELAYS`] of the sleep that SQLite's busy handler is expected to make
    /// next for this connection. A new statement begins with the first delay instead.
    next_delay: usize,
}

impl Connection {
    pub(super) fn new(program: usize, number: usize) -> Connection {
        Connection {
            program,
            number,
            ..Connection::default()
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.locks.exclusive & WRITE_LOCKS != 0
    }

    /// Returns whether this connection holds a lock that keeps another connection from committing.
    pub(super) fn blocks_commits(&self) -> bool {
        self.is_writing() || (self.locks.has(SHARED) && !self.is_in_wal_mode)
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.blocks_commits() || self.locks.has(READ_MARKS)
    }

    pub(super) fn role_of(&self, request: LockRequest) -> Role {
        let held = &self.locks;
        let is_between_transactions = !held.has(READ_MARKS | WAL_WRITE | CHECKPOINT);
        match request.mode {
            Mode::Unlocked if held.has(request.locks & (SHARED | WAL_WRITE)) => Role::Release,
            Mode::Unlocked => Role::Other,
            Mode::Shared if request.locks == PENDING => Role::Begin,
            Mode::Shared if request.locks == SHARED && self.is_writing() => Role::Release,
            _ if request.locks & READ_MARKS != 0 && is_between_transactions => Role::Begin,
            Mode::Shared => Role::Other,
            Mode::Exclusive => match request.locks {
                RESERVED => Role::Write,
                WAL_WRITE if held.has(CHECKPOINT) => Role::Checkpoint,
                WAL_WRITE if held.has(READ_MARKS) => Role::Write,
                PENDING | SHARED if !self.is_in_wal_mode => Role::Commit,
                _ => Role::Other,
            },
        }
    }

    /// Returns whether the scheduler is to pause this connection before a lock request, so that
    /// other programs can run first.
    pub(super) fn stops_before(&self, request: LockRequest, level: StopLevel) -> bool {
        // Do not stop a connection that is retrying. SQLite releases the read lock while it waits
        // for the write lock, and then takes both again. The busy handler's sleep is the only stop
        // for that whole sequence.
        if self.attempts.is_some() {
            return false;
        }
        match self.role_of(request) {
            Role::Begin => request.locks == PENDING || self.expected_marks == 0,
            Role::Write => level >= StopLevel::WriteLocks,
            Role::Checkpoint => true,
            Role::Commit | Role::Release => self.stops_before_end,
            Role::Other => false,
        }
    }

    /// Records that the connection resumes to begin a transaction. `header` is the current header of the WAL index.
    pub(super) fn begin_transaction(&mut self, header: Option<IndexHeader>) {
        // SQLite reads the header before it takes a read mark, and takes another one if it has changed.
        self.expected_marks = 1 + u32::from(self.snapshot != header);
    }

    /// Returns where the scheduler must pause connections if a connection that is denied this lock
    /// fails with "database is locked" instead of waiting. Returns `None` if the request needs no
    /// additional pauses.
    pub(super) fn level_without_waiting(request: LockRequest, role: Role) -> Option<StopLevel> {
        match role {
            Role::Begin if request.locks == PENDING => Some(StopLevel::AllLocks),
            Role::Write => Some(StopLevel::WriteLocks),
            _ => None,
        }
    }

    /// Returns whether to deny a request although the lock is free, in order to test whether the
    /// connection waits for locks. The test is needed only if a connection that does not wait would
    /// require pausing connections at more places than `level` does. It is repeated up to
    /// `TEST_REFUSAL_ATTEMPTS` times in a row.
    pub(super) fn needs_test_refusal(&self, request: LockRequest, level: StopLevel) -> bool {
        let is_unfinished = |attempts: Attempts| {
            attempts.is_test_refusal
                && attempts.request == request
                && attempts.count < TEST_REFUSAL_ATTEMPTS
        };
        Connection::level_without_waiting(request, self.role_of(request)) > Some(level)
            && self.attempts.is_none_or(is_unfinished)
    }

    /// Returns whether `request` ends writes that had neither a journal on the disk nor a flush. Without
    /// those, no system call shows whether the writes belong to one transaction or to several.
    pub(super) fn ends_unmarked_writes(&self, request: LockRequest) -> bool {
        // The recovery after a crash writes without the reserved lock.
        request.is(Mode::Shared, SHARED)
            && self.is_committing
            && self.locks.has(RESERVED)
            && !self.has_journal
            && !self.has_flushed
    }

    /// Records a request that succeeds.
    pub(super) fn grant(
        &mut self,
        request: LockRequest,
        header: Option<IndexHeader>,
        level: StopLevel,
    ) {
        let role = self.role_of(request);
        self.locks.set(request);
        self.attempts
            .take_if(|attempts| attempts.request == request);
        if request.is(Mode::Shared, READ_MARKS) {
            self.expected_marks = self.expected_marks.saturating_sub(1);
            self.snapshot = header;
        }
        self.is_committing &= !request.is(Mode::Shared, SHARED);
        self.has_flushed &= self.is_committing;
        if role == Role::Write {
            self.expected_marks = 0;
            self.has_written = false;
            self.has_journal = false;
            self.is_in_wal_mode = request.locks == WAL_WRITE;
        }
        self.stops_before_end |= match role {
            Role::Write => level >= StopLevel::WriteLocks,
            Role::Release => false,
            _ => level == StopLevel::AllLocks && request.locks == SHARED,
        };
        self.stops_before_end &= self.blocks_commits();
    }

    /// Returns whether a sleep of this length comes from SQLite's busy handler for this connection,
    /// and records it if so. Such a sleep follows a denied lock, and has the next length in
    /// [`BUSY_DELAYS`].
    pub(super) fn recognize_busy_sleep(&mut self, duration: Duration) -> bool {
        let Some(attempts) = self
            .attempts
            .as_mut()
            .filter(|attempts| !attempts.has_slept)
        else {
            return false;
        };
        let delay = |at: usize| Duration::from_millis(BUSY_DELAYS[at.min(BUSY_DELAYS.len() - 1)]);
        if attempts.count == 1 && duration == delay(0) {
            self.next_delay = 0;
        }
        // The busy handler's last sleep can be shorter, because it lasts only for the remainder of
        // the timeout.
        let may_be_last = attempts.count > 1 && !attempts.is_test_refusal;
        let expected = delay(self.next_delay);
        attempts.has_slept = duration == expected || (may_be_last && duration < expected);
        self.next_delay += usize::from(attempts.has_slept);
        attempts.has_slept
    }
}
