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

/// How often a test refusal is repeated. Three sleeps tell the busy handler from an application that handles the
/// error itself, and tries again after 1, 2 and 4 milliseconds.
const TEST_REFUSAL_ATTEMPTS: u32 = 3;

/// The first 48 bytes of a `-shm` file, which change with every commit.
pub(crate) type IndexHeader = [u8; 48];

/// The meaning of a lock request within a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It is the first request of a transaction.
    Begin,
    /// It asks for the write lock.
    Write,
    /// It asks for the write lock on behalf of a checkpoint that waits for readers, such as `TRUNCATE`.
    Checkpoint,
    /// It keeps readers out, so that the database file can be written.
    Commit,
    /// It gives up a lock for which others may wait.
    Release,
    /// Anything else, such as a step of a recovery.
    Other,
}

/// A connection's unsuccessful attempts to get a lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempts {
    pub(super) request: LockRequest,
    pub(super) role: Role,
    /// The error that the program gets unless the busy handler tries again. SQLite does without some locks,
    /// such as that for the checkpoint of a connection that closes.
    pub(super) refusal: Option<Refusal>,
    pub(super) count: u32,
    /// Whether the lock is free, and has been refused only to find out whether the connection waits.
    pub(super) is_test_refusal: bool,
    /// Whether the busy handler has slept since the last attempt.
    pub(super) has_slept: bool,
    /// How much longer the holders have slept with the lock than the busy handler has waited for it.
    pub(super) lag: Duration,
    /// Whether the busy timeout is allowed to expire, because no other step was enabled.
    pub(super) is_expiring: bool,
}

#[derive(Debug, Default)]
pub(super) struct Connection {
    pub(super) program: usize,
    /// Its position among the connections of its program, in the order of their first lock requests.
    pub(super) number: usize,
    pub(super) locks: HeldLocks,
    pub(super) is_in_wal_mode: bool,
    /// The header that it has read for its current transaction in WAL mode.
    pub(super) snapshot: Option<IndexHeader>,
    /// The number of read marks that it is going to take for a transaction at whose start it has stopped.
    expected_marks: u32,
    /// Whether it stops before it next commits or releases a lock, so that others can meet that lock.
    pub(super) stops_before_end: bool,
    pub(super) attempts: Option<Attempts>,
    /// See [`Accesses::pages`](super::Accesses::pages).
    pub(super) pages: BTreeSet<u32>,
    /// The index in [`BUSY_DELAYS`] of its busy handler's next sleep, unless a new statement has begun.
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

    /// Returns whether it holds a lock that keeps another connection from committing.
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

    /// Returns whether it stops before a request.
    pub(super) fn stops_before(&self, request: LockRequest, level: StopLevel) -> bool {
        // A busy handler gives up the read lock while it waits for the write lock, and then takes both again.
        // Its sleep has been the stop for all of that.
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

    /// Returns the level that a search needs if a connection does not wait for this request.
    pub(super) fn level_without_waiting(request: LockRequest, role: Role) -> Option<StopLevel> {
        match role {
            Role::Begin if request.locks == PENDING => Some(StopLevel::AllLocks),
            Role::Write => Some(StopLevel::WriteLocks),
            _ => None,
        }
    }

    /// Returns whether a request that could be granted is to get a test refusal.
    pub(super) fn needs_test_refusal(&self, request: LockRequest, level: StopLevel) -> bool {
        let is_unfinished = |attempts: Attempts| {
            attempts.is_test_refusal
                && attempts.request == request
                && attempts.count < TEST_REFUSAL_ATTEMPTS
        };
        Connection::level_without_waiting(request, self.role_of(request)) > Some(level)
            && self.attempts.is_none_or(is_unfinished)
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
        if role == Role::Write {
            self.expected_marks = 0;
            self.is_in_wal_mode = request.locks == WAL_WRITE;
        }
        self.stops_before_end |= match role {
            Role::Write => level >= StopLevel::WriteLocks,
            Role::Release => false,
            _ => level == StopLevel::AllLocks && request.locks == SHARED,
        };
        self.stops_before_end &= self.blocks_commits();
    }

    /// Returns whether a sleep is that of its busy handler, and records it if so.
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
        // The last sleep is the remainder of the timeout.
        let may_be_last = attempts.count > 1 && !attempts.is_test_refusal;
        let expected = delay(self.next_delay);
        attempts.has_slept = duration == expected || (may_be_last && duration < expected);
        self.next_delay += usize::from(attempts.has_slept);
        attempts.has_slept
    }
}
