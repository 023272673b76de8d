//! The byte ranges that SQLite locks, and the locks that one connection holds.
//!
//! See "File Locking And Concurrency In SQLite Version 3", and the section "WAL Locks" of "WAL-mode File
//! Format", in the SQLite manual.

use std::ops::Range;
use std::time::Duration;

/// The offset of the first byte that SQLite locks in a database file.
pub(crate) const PENDING_BYTE: u64 = 0x4000_0000;

/// The offset of the first byte that SQLite locks in a `-shm` file.
const WAL_WRITE_BYTE: u64 = 120;

/// A set of SQLite's locks, with one bit for each.
pub(super) type LockSet = u16;

/// SQLite's `PENDING` lock. A reader holds it while it acquires [`SHARED`]. A writer holds it to
/// keep new readers out.
pub(super) const PENDING: LockSet = 1;
/// The write lock of a database with a rollback journal.
pub(super) const RESERVED: LockSet = 1 << 1;
/// SQLite's `SHARED` lock. Readers share it, and a commit needs it exclusively. In WAL mode, a
/// connection shares it until it closes.
pub(super) const SHARED: LockSet = 1 << 2;
/// The write lock in WAL mode.
pub(super) const WAL_WRITE: LockSet = 1 << 3;
pub(super) const CHECKPOINT: LockSet = 1 << 4;
/// The five read-mark locks of WAL mode. Each transaction holds one of them in shared mode.
pub(super) const READ_MARKS: LockSet = 0b11111 << 6;
/// The locks that keep other connections from writing, if they are held exclusively.
pub(super) const WRITE_LOCKS: LockSet = PENDING | RESERVED | SHARED | WAL_WRITE;

/// The positions of the bits in a [`LockSet`] for the locks of the database file, and for those of
/// the `-shm` file. Two locks of the `-shm` file have no constant here: the one for recovery, and
/// the last one, which every connection holds in shared mode for as long as it has the file open.
const DATABASE_BITS: Range<u64> = 0..3;
const INDEX_BITS: Range<u64> = 3..12;

/// One of the files of which a database consists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Database,
    /// The write-ahead log, whose name ends in `-wal`.
    Log,
    /// The index of the write-ahead log, whose name ends in `-shm`.
    Index,
    /// The rollback journal, whose name ends in `-journal`.
    Journal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Shared,
    Exclusive,
    Unlocked,
}

/// A request to set the mode of some locks, as `fcntl` gets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LockRequest {
    pub(super) locks: LockSet,
    pub(super) mode: Mode,
}

impl LockRequest {
    /// Describes a request for `length` bytes from `start`. A length of 0 reaches to the end of the file.
    pub(crate) fn new(part: Part, mode: Mode, start: u64, length: u64) -> LockRequest {
        let (first_byte, bits) = match part {
            Part::Database => (PENDING_BYTE, DATABASE_BITS),
            Part::Index => (WAL_WRITE_BYTE, INDEX_BITS),
            Part::Log | Part::Journal => (0, 0..0),
        };
        let is_covered = |byte: u64| byte >= start && (length == 0 || byte - start < length);
        let covered = bits.zip(first_byte..).filter(|(_, byte)| is_covered(*byte));
        LockRequest {
            locks: covered.map(|(bit, _)| 1 << bit).sum(),
            mode,
        }
    }

    /// Returns whether the request asks for `mode` on at least one of `locks`.
    pub(super) fn is(self, mode: Mode, locks: LockSet) -> bool {
        self.mode == mode && self.locks & locks != 0
    }
}

/// The locks of one connection.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldLocks {
    pub(super) shared: LockSet,
    pub(super) exclusive: LockSet,
    /// For each lock, the virtual time for which the connection's program has slept since the
    /// connection acquired that lock in its present mode.
    ages: [Duration; INDEX_BITS.end as usize],
}

impl HeldLocks {
    /// Returns whether one of `locks` is held in either mode.
    pub(super) fn has(&self, locks: LockSet) -> bool {
        (self.shared | self.exclusive) & locks != 0
    }

    /// Returns the locks that are in the way of another connection's request.
    pub(super) fn conflicts(&self, request: LockRequest) -> LockSet {
        match request.mode {
            Mode::Shared => self.exclusive & request.locks,
            Mode::Exclusive => (self.shared | self.exclusive) & request.locks,
            Mode::Unlocked => 0,
        }
    }

    pub(super) fn set(&mut self, LockRequest { locks, mode }: LockRequest) {
        self.shared &= !locks;
        self.exclusive &= !locks;
        match mode {
            Mode::Shared => self.shared |= locks,
            Mode::Exclusive => self.exclusive |= locks,
            Mode::Unlocked => {}
        }
        positions(locks).for_each(|at| self.ages[at] = Duration::ZERO);
    }

    pub(super) fn add_sleep(&mut self, duration: Duration) {
        self.ages.iter_mut().for_each(|age| *age += duration);
    }

    /// Returns the longest virtual time for which this connection's program has slept while holding
    /// a lock that conflicts with another connection's `request`.
    pub(super) fn age(&self, request: LockRequest) -> Duration {
        let ages = positions(self.conflicts(request)).map(|at| self.ages[at]);
        ages.max().unwrap_or_default()
    }
}

fn positions(locks: LockSet) -> impl Iterator<Item = usize> {
    (0..LockSet::BITS as usize).filter(move |at| locks & (1 << at) != 0)
}
