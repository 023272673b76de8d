//! The statement journal, which records the effects of a statement so that it can be resumed by
//! rerunning it.
//!
//! A statement that must wait returns [`Stop::Wait`]. When the wait ends, the executor calls
//! [`StatementJournal::rewind`] and reruns the statement from the start under the same snapshot.
//! Every operation that a rerun could not reproduce (taking a row lock, writing a row, computing a
//! volatile value) consults the journal first. While entries remain, the operation returns the
//! recorded result and has no effect. After the last entry, execution is live again.
//!
//! A primitive that blocks partway saves its state in [`StatementJournal::suspended`]. It has
//! recorded no entry, so it is the first primitive to execute live in the rerun, and it takes that
//! state back.

use std::hash::Hash;
use std::rc::Rc;

use rowlock_engine::world::{Digest, World};
use rowlock_model::preemption::{PointKind, PreemptionPoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Value};

use super::write::{UniqueCheck, UniqueState, WriteOutcome, WriteState};
use crate::exec::FrameEnd;
use crate::lock::row::{LockOutcome, RowLockState};
use crate::lock::{LockMode, Tag};
use crate::{Object, Snapshot, Store, VersionId};

/// The reason why a statement stopped before completing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The session must wait for a lock. Its request is already queued.
    Wait,
    /// The statement failed.
    Error(Box<DbError>),
}

impl From<DbError> for Stop {
    fn from(error: DbError) -> Stop {
        Stop::Error(Box::new(error))
    }
}

/// A recorded outcome that a rerun could not reproduce.
#[derive(Clone, Debug, PartialEq)]
pub enum Entry {
    /// The outcome of a row lock request.
    Lock(LockOutcome),
    /// The outcome of an update or delete.
    Write(WriteOutcome),
    /// A row version was inserted.
    Insert(VersionId),
    /// The outcome of a unique index check.
    Unique(UniqueCheck),
    /// Whether a heavyweight lock was granted. `false` means that it was not immediately available.
    Granted(bool),
    /// An arbitrary executor value, such as the result of a volatile function, a sequence or a
    /// nested query.
    Value(Value),
    /// A list of values.
    Values(Vec<Value>),
    /// The snapshot of a nested statement (function, trigger, foreign-key check).
    Snapshot(Snapshot),
    /// An operation without a result was completed.
    Done,
    /// A function call or an exception block was entered.
    Call,
    /// A function call or an exception block completed. This entry replaces all of its entries.
    Frame(Rc<FrameEnd>),
    /// A row version was inserted speculatively and removed again, so its ID is no longer valid.
    Retracted(VersionId),
}

/// The saved state of a primitive that blocked partway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Suspended {
    /// In [`Store::lock`].
    Lock(Tag, LockMode),
    /// In [`Store::lock_row`].
    RowLock(RowLockState),
    /// In [`Store::update`] or [`Store::delete`].
    Write(WriteState),
    /// In [`Store::index_insert`] or [`Store::probe_unique`].
    Unique(UniqueState),
    /// Preempted at this point, which may be before this row.
    Pause(PreemptionPoint, Option<VersionId>),
}

/// What an index build sees of a statement that waits for a table lock (`WaitForOlderSnapshots`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitingSnapshot {
    /// The snapshot under which it is analyzed.
    Statement,
    /// Only the catalog snapshot that it takes if the name of the table is not cached: `LOCK TABLE`.
    Catalog,
    /// Nothing, because the build ignores it: `VACUUM` without `FULL`.
    Ignored,
}

/// The journal of a statement and the replay position of the current execution.
#[derive(Clone, Debug, PartialEq)]
pub struct StatementJournal {
    /// The session that runs the statement.
    pub session: SessionId,
    /// Follows from the text of the statement, so it is not part of the digest.
    pub(crate) waiting_snapshot: WaitingSnapshot,
    /// The `statement_timeout` with which the statement began, once it has changed a setting.
    pub(crate) statement_timeout_ms: Option<i64>,
    /// Whether the statement has read the size of a table.
    pub(crate) has_read_size: bool,
    /// Whether a function that it calls has done so.
    pub(crate) has_function_read_size: bool,
    entries: Vec<Entry>,
    cursor: usize,
    suspended: Option<Suspended>,
    /// The number of SERIALIZABLE scans reported to SSI across all executions. The next field
    /// counts those of the current execution.
    scans: usize,
    scan: usize,
    /// The number of open exception blocks.
    exception_depth: usize,
    /// The error that ended the wait, which an exception block may catch.
    failed: Option<Box<DbError>>,
}

impl StatementJournal {
    /// Creates an empty journal for a new statement.
    #[inline]
    pub fn new(session: SessionId) -> StatementJournal {
        StatementJournal {
            session,
            waiting_snapshot: WaitingSnapshot::Statement,
            statement_timeout_ms: None,
            has_read_size: false,
            has_function_read_size: false,
            entries: Vec::new(),
            cursor: 0,
            suspended: None,
            scans: 0,
            scan: 0,
            exception_depth: 0,
            failed: None,
        }
    }

    /// Clears the journal for a new statement, keeping its allocation.
    #[inline]
    pub(crate) fn reset(&mut self, session: SessionId) {
        let StatementJournal {
            session: owner,
            waiting_snapshot,
            statement_timeout_ms,
            has_read_size,
            has_function_read_size,
            entries,
            cursor,
            suspended,
            scans,
            scan,
            exception_depth: blocks,
            failed,
        } = self;
        entries.clear();
        *owner = session;
        *waiting_snapshot = WaitingSnapshot::Statement;
        *statement_timeout_ms = None;
        *has_read_size = false;
        *has_function_read_size = false;
        *cursor = 0;
        *scans = 0;
        *scan = 0;
        *blocks = 0;
        *suspended = None;
        *failed = None;
    }

    /// Returns the new version of the statement's last update, if no other row was written since.
    pub(crate) fn last_update(&self) -> Option<VersionId> {
        self.entries.iter().rev().find_map(|entry| match entry {
            Entry::Write(WriteOutcome::Done(version)) => Some(*version),
            Entry::Insert(_) => Some(None),
            _ => None,
        })?
    }

    /// Returns the number of entries replayed or recorded in the current execution.
    pub(crate) fn entries_consumed(&self) -> usize {
        self.cursor
    }

    /// Returns the number of scans started in the current execution.
    pub(crate) fn scans_started(&self) -> usize {
        self.scan
    }

    /// Skips the scans of a completed frame, which is not rerun.
    pub(crate) fn skip_scans(&mut self, scans: usize) {
        self.scan += scans;
        self.scans = self.scans.max(self.scan);
    }

    /// Replaces all entries from index `from` onward with a single entry.
    ///
    /// # Panics
    /// Panics if the journal is still replaying.
    pub(crate) fn fold(&mut self, from: usize, entry: Entry) {
        assert!(
            !self.is_replaying() && self.suspended.is_none(),
            "a frame ended before its journal was fully replayed"
        );
        self.entries.truncate(from);
        self.entries.push(entry);
        self.cursor = self.entries.len();
    }

    /// Returns whether the statement is waiting or paused before a table lock, and has done nothing
    /// but acquire locks so far.
    pub(crate) fn waits_for_table(&self) -> bool {
        self.waits_for_table_since(0)
    }

    /// Like [`waits_for_table`](Self::waits_for_table), but ignores the entries before `from`.
    pub(crate) fn waits_for_table_since(&self, from: usize) -> bool {
        let granted = |entry: &Entry| matches!(entry, Entry::Granted(_));
        let is_waiting = matches!(self.suspended, Some(Suspended::Lock(Tag::Relation(_), _)));
        (is_waiting || self.is_paused_before(PointKind::TableLock))
            && self.failed.is_none()
            && self.entries[from.min(self.entries.len())..]
                .iter()
                .all(granted)
    }

    /// Records that a version that the statement inserted has been removed.
    pub(crate) fn mark_retracted(&mut self, version: VersionId) {
        let mut entries = self.entries.iter_mut().rev();
        if let Some(entry) = entries.find(|entry| **entry == Entry::Insert(version)) {
            *entry = Entry::Retracted(version);
        }
    }

    /// Discards the entries that have not been replayed, and the suspended state.
    pub(crate) fn discard_unreplayed(&mut self) {
        self.entries.truncate(self.cursor);
        self.suspended = None;
    }

    /// Enters an exception block and returns its depth.
    pub(crate) fn enter_block(&mut self) -> usize {
        self.exception_depth += 1;
        self.exception_depth - 1
    }

    /// Leaves the exception block at `depth`. Not called when the block is left because of a wait.
    pub(crate) fn leave_block(&mut self, depth: usize) {
        self.exception_depth = depth;
    }

    /// Returns whether an error that ends the current wait could be caught.
    pub(crate) fn may_catch(&self) -> bool {
        self.exception_depth > 0 && self.suspended.is_some()
    }

    /// Ends the wait with an error, which the suspended primitive raises when it resumes.
    pub(crate) fn fail_wait(&mut self, error: DbError) {
        self.failed = Some(Box::new(error));
    }

    /// Clears the suspended state after the waiting primitive has failed.
    pub(crate) fn clear_wait(&mut self) {
        self.suspended = None;
        self.failed = None;
    }

    /// Returns the entries recorded so far.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Resets the replay position before the statement is rerun.
    pub fn rewind(&mut self) {
        self.cursor = 0;
        self.scan = 0;
        self.exception_depth = 0;
    }

    /// Returns whether the next primitive takes its result from the journal.
    #[inline]
    pub fn is_replaying(&self) -> bool {
        self.cursor < self.entries.len()
    }

    /// Returns the recorded outcome of the current primitive, or `None` if it has not run before.
    #[inline(always)]
    pub fn replay(&mut self) -> Option<Entry> {
        let entry = self.entries.get(self.cursor)?;
        self.cursor += 1;
        Some(entry.clone())
    }

    /// Records the outcome of the primitive that just ran.
    ///
    /// # Panics
    /// Panics if the journal is still replaying, which means that the rerun diverged from the first
    /// execution.
    #[inline(always)]
    pub fn record(&mut self, entry: Entry) {
        assert!(
            !self.is_replaying() && self.suspended.is_none(),
            "the statement diverged from its journal: {self:?}"
        );
        self.entries.push(entry);
        self.cursor += 1;
    }

    /// Runs `live` exactly once, no matter how often the statement is rerun. `live` must not wait.
    /// If it fails, the statement fails.
    ///
    /// # Errors
    /// Returns the error from `live`.
    pub fn once(&mut self, live: impl FnOnce() -> Result<Entry, Stop>) -> Result<Entry, Stop> {
        if let Some(entry) = self.replay() {
            return Ok(entry);
        }
        let entry = live()?;
        self.record(entry.clone());
        Ok(entry)
    }

    /// Like [`once`](Self::once), but for a single value.
    ///
    /// # Errors
    /// Returns the error from `live`.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn once_value(
        &mut self,
        live: impl FnOnce() -> Result<Value, Stop>,
    ) -> Result<Value, Stop> {
        match self.once(|| live().map(Entry::Value))? {
            Entry::Value(value) => Ok(value),
            other => panic!("expected a value in the journal, found {other:?}"),
        }
    }

    /// Counts the start of a scan. Returns whether no earlier execution started it.
    pub(crate) fn scan_is_new(&mut self) -> bool {
        self.scan += 1;
        let is_new = self.scan > self.scans;
        self.scans = self.scans.max(self.scan);
        is_new
    }

    /// Saves the state of a primitive that must wait.
    pub(crate) fn suspend(&mut self, position: Suspended) -> Stop {
        debug_assert!(!self.is_replaying() && self.suspended.is_none());
        self.suspended = Some(position);
        Stop::Wait
    }

    /// Returns the state of the suspended primitive, if any.
    pub(crate) fn suspended_state(&self) -> Option<&Suspended> {
        self.suspended.as_ref()
    }

    /// Returns whether the statement was preempted at a point of this kind.
    pub(crate) fn is_paused_before(&self, kind: PointKind) -> bool {
        matches!(&self.suspended, Some(Suspended::Pause(point, _)) if point.kind == kind)
    }

    /// Takes the saved state if the current primitive is the one that was suspended. Returns the
    /// error if the wait failed.
    #[inline(always)]
    pub(crate) fn take_suspended(&mut self) -> Result<Option<Suspended>, Stop> {
        if self.is_replaying() || (self.suspended.is_none() && self.failed.is_none()) {
            return Ok(None);
        }
        let suspended = self.suspended.take();
        match self.failed.take() {
            Some(error) => Err(Stop::Error(error)),
            None => Ok(suspended),
        }
    }

    /// Adds the journal to the digest of a session with a blocked statement.
    pub fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        digest.word(self.entries.len() as u64);
        if self.scans != 0 {
            digest.word(self.scans as u64);
        }
        if let Some(limit_ms) = self.statement_timeout_ms {
            limit_ms.hash(digest);
        }
        let rank = |version: VersionId| Store::rank(world, version);
        for entry in &self.entries {
            std::mem::discriminant(entry).hash(digest);
            match entry {
                Entry::Lock(outcome) => outcome.digest(rank, digest),
                Entry::Write(outcome) => outcome.digest(rank, digest),
                Entry::Insert(version) => digest.word(rank(*version)),
                Entry::Unique(check) => check.digest(rank, digest),
                Entry::Granted(granted) => granted.hash(digest),
                Entry::Value(value) => value.hash(digest),
                Entry::Values(values) => values.hash(digest),
                Entry::Snapshot(snapshot) => snapshot.digest(world, digest),
                Entry::Done | Entry::Call | Entry::Retracted(_) => {}
                Entry::Frame(end) => {
                    format!("{end:?}").hash(digest);
                    digest.word(Digest::origin() as u64);
                }
            }
        }
        match &self.suspended {
            None => digest.word(0),
            Some(Suspended::Lock(tag, mode)) => {
                digest.word(1);
                tag.digest(world, digest);
                mode.hash(digest);
            }
            Some(Suspended::RowLock(state)) => {
                digest.word(2);
                state.digest(world, digest);
            }
            Some(Suspended::Write(state)) => {
                digest.word(3);
                state.digest(world, digest);
            }
            Some(Suspended::Unique(state)) => {
                digest.word(4);
                state.digest(world, digest);
            }
            Some(Suspended::Pause(point, version)) => {
                digest.word(5);
                point.kind.hash(digest);
                digest.word(version.map_or(u64::MAX, rank));
            }
        }
    }
}
