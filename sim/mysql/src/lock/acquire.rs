//! Acquisition of record and table locks, including the conversion of implicit locks to explicit
//! ones.

use rowlock_engine::uncommitted;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::TableId;

use super::victims::Candidacy;
use super::{LockKind, Mode, RecordLock, RowWait, TableMode, must_wait};
use crate::difference::{COVERING_PREFIX, SUBQUERY_FIRST};
use crate::flavor::Flavor;
use crate::storage::key::Pos;
use crate::storage::layout::{IndexId, IndexLayout, TableLayout};
use crate::storage::object::name;
use crate::storage::records::Record;
use crate::storage::store::Store;

/// The action to take when a lock cannot be granted immediately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockWaitPolicy {
    /// Wait for the lock.
    Wait,
    /// Fail with an error (`NOWAIT`).
    Fail,
    /// Skip the record (`SKIP LOCKED` and semi-consistent reads).
    Skip,
}

/// The way in which a lock request was satisfied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockGrant {
    /// The transaction already held a sufficient lock.
    AlreadyHeld,
    /// A new lock was added, which READ COMMITTED may release early.
    New,
}

/// The reason why a lock request was not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockError {
    /// The request is queued and the transaction must wait.
    Wait,
    /// The lock is not available and the caller chose not to wait.
    Busy,
    /// Waiting would deadlock. This transaction was chosen as the victim and has been rolled back.
    Deadlock,
}

impl Store {
    /// Adds a table lock, usually the intention lock that precedes row locks.
    pub fn lock_table(&mut self, session: SessionId, table: TableId, mode: TableMode) {
        // A temporary table is private to its session.
        if self.layout(table).table.temporary {
            return;
        }
        let held = &self.trx(session).tables;
        let covers = |(t, m): &(TableId, TableMode)| *t == table && m.covers(mode);
        if !held.iter().any(covers) {
            self.trx_mut(session).tables.push((table, mode));
            if mode == TableMode::IntentionExclusive {
                for difference in [&SUBQUERY_FIRST, &COVERING_PREFIX] {
                    self.differences
                        .record_cause(difference, u64::from(table.0));
                }
            }
        }
    }

    /// Requests a lock on an index position. If an active transaction wrote the record, its
    /// implicit lock is made explicit first.
    ///
    /// # Errors
    /// See [`LockError`].
    #[expect(
        clippy::too_many_arguments,
        reason = "a lock request needs all of these"
    )]
    pub fn lock_record(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index: &IndexLayout,
        pos: &Pos,
        mode: Mode,
        kind: LockKind,
        wait_policy: LockWaitPolicy,
    ) -> Result<LockGrant, LockError> {
        uncommitted::mark_observed();
        if layout.table.temporary {
            return Ok(LockGrant::AlreadyHeld);
        }
        // The conversion happens even if only the gap is requested.
        let include_own = self.flavor.own_record_becomes_explicit();
        self.make_explicit(session, layout, index, pos, include_own);
        if kind == LockKind::Record && self.holds_implicitly(session, index, pos) && !include_own {
            return Ok(LockGrant::AlreadyHeld);
        }
        let supremum = pos.is_supremum();
        let mut kind = kind;
        let queue = self.locks(index.id, pos);
        let mine = |l: &&RecordLock| l.owner == session;
        if queue
            .iter()
            .filter(mine)
            .any(|l| l.covers(mode, kind, supremum))
        {
            return Ok(LockGrant::AlreadyHeld);
        }
        if kind == LockKind::NextKey && !supremum {
            let queue = self.locks(index.id, pos);
            let record = queue
                .iter()
                .filter(mine)
                .any(|l| l.covers(mode, LockKind::Record, false));
            if record {
                kind = LockKind::Gap;
                let queue = self.locks(index.id, pos);
                if queue
                    .iter()
                    .filter(mine)
                    .any(|l| l.covers(mode, kind, false))
                {
                    return Ok(LockGrant::AlreadyHeld);
                }
            }
        }
        self.enqueue(
            session,
            layout.table.id,
            index,
            pos,
            mode,
            kind,
            wait_policy,
        )
    }

    /// Checks whether an insert before `pos` may proceed, waiting for the gap locks of other
    /// transactions. Leaves no lock if there is no conflict.
    ///
    /// # Errors
    /// See [`LockError`].
    pub fn lock_gap_for_insert(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index: &IndexLayout,
        pos: &Pos,
    ) -> Result<(), LockError> {
        if self.has_lock_conflict(session, index, pos, Mode::X, LockKind::InsertIntention) {
            let mode = Mode::X;
            let kind = LockKind::InsertIntention;
            let table = layout.table.id;
            self.enqueue(session, table, index, pos, mode, kind, LockWaitPolicy::Wait)?;
        }
        Ok(())
    }

    /// Locks a record that is about to be modified. If there is no conflict, the modification
    /// itself acts as an implicit lock.
    ///
    /// # Errors
    /// See [`LockError`].
    pub fn lock_for_change(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index: &IndexLayout,
        pos: &Pos,
    ) -> Result<(), LockError> {
        self.make_explicit(session, layout, index, pos, false);
        let queue = self.locks(index.id, pos);
        let mine = |l: &&RecordLock| l.owner == session;
        if queue
            .iter()
            .filter(mine)
            .any(|l| l.covers(Mode::X, LockKind::Record, false))
        {
            return Ok(());
        }
        if self.has_lock_conflict(session, index, pos, Mode::X, LockKind::Record) {
            let mode = Mode::X;
            let kind = LockKind::Record;
            let table = layout.table.id;
            self.enqueue(session, table, index, pos, mode, kind, LockWaitPolicy::Wait)?;
        }
        Ok(())
    }

    /// Returns whether the session's transaction wrote the record and so holds an implicit lock on
    /// it.
    fn holds_implicitly(&mut self, session: SessionId, index: &IndexLayout, pos: &Pos) -> bool {
        let Pos::Record(key) = pos else { return false };
        let record = self.record(index.id, key);
        record.is_some_and(|r| r.holder() == Some(session))
    }

    /// Converts the implicit lock of the record's active writer to an explicit one. The session's
    /// own implicit lock is converted only if `include_own` is set.
    fn make_explicit(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index: &IndexLayout,
        pos: &Pos,
        include_own: bool,
    ) {
        let Pos::Record(key) = pos else { return };
        let Some(holder) = self.record(index.id, key).and_then(Record::holder) else {
            return;
        };
        if holder == session && !include_own {
            return;
        }
        self.hold_explicitly(holder, layout.table.id, index, pos);
    }

    /// Gives `holder` an explicit exclusive lock on a record that it holds implicitly.
    pub(crate) fn hold_explicitly(
        &mut self,
        holder: SessionId,
        table: TableId,
        index: &IndexLayout,
        pos: &Pos,
    ) {
        let queue = self.locks(index.id, pos);
        let held = |l: &RecordLock| l.owner == holder && l.covers(Mode::X, LockKind::Record, false);
        if !queue.iter().any(held) {
            self.add_lock(holder, table, index, pos, Mode::X, LockKind::Record, false);
        }
    }

    /// Returns whether a request conflicts with another transaction's granted lock or earlier
    /// request.
    fn has_lock_conflict(
        &mut self,
        session: SessionId,
        index: &IndexLayout,
        pos: &Pos,
        mode: Mode,
        kind: LockKind,
    ) -> bool {
        let request = RecordLock {
            owner: session,
            mode,
            kind,
            waiting: true,
        };
        let flavor = self.flavor;
        let queue = self.locks(index.id, pos);
        let blocks = |other| is_blocked_by(flavor, &request, other, queue, pos.is_supremum());
        queue.iter().any(blocks)
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "a lock request needs all of these"
    )]
    pub(super) fn enqueue(
        &mut self,
        session: SessionId,
        table: TableId,
        index: &IndexLayout,
        pos: &Pos,
        mode: Mode,
        kind: LockKind,
        wait_policy: LockWaitPolicy,
    ) -> Result<LockGrant, LockError> {
        if !self.has_lock_conflict(session, index, pos, mode, kind) {
            self.add_lock(session, table, index, pos, mode, kind, false);
            return Ok(LockGrant::New);
        }
        if wait_policy != LockWaitPolicy::Wait || self.session(session).settings.row_timeout_s == 0
        {
            return Err(LockError::Busy);
        }
        self.add_lock(session, table, index, pos, mode, kind, true);
        self.world.footprint.write(name::row_wait(session));
        self.trx_mut(session).wait = Some(RowWait {
            table,
            index: index.id,
            pos: pos.clone(),
            granted: false,
            blocker: None,
            cycle_rank: 0,
            candidacy: Candidacy::Spared,
        });
        Err(self.start_wait(session))
    }

    /// Appends a lock to the queue of a position.
    #[expect(clippy::too_many_arguments, reason = "a lock needs all of these")]
    pub(crate) fn add_lock(
        &mut self,
        owner: SessionId,
        table: TableId,
        index: &IndexLayout,
        pos: &Pos,
        mode: Mode,
        kind: LockKind,
        waiting: bool,
    ) {
        // The supremum has only a gap, and any lock on it is recorded as a next-key lock.
        let kind = match kind {
            LockKind::Record | LockKind::Gap if pos.is_supremum() => LockKind::NextKey,
            kind => kind,
        };
        let separates_waiters = self.flavor.waiters_force_new_lock_struct();
        let queue = self.queue_mut(index.id, pos);
        let is_separate = separates_waiters && queue.iter().any(|lock| lock.waiting);
        let is_first = !queue.iter().any(|lock| lock.owner == owner);
        queue.push(RecordLock {
            owner,
            mode,
            kind,
            waiting,
        });
        self.world.footprint.write(name::held_locks(owner));
        let lock_struct = (index.id, mode, kind);
        if !waiting && (is_separate || !self.trx(owner).lock_structs.contains(&lock_struct)) {
            self.add_lock_struct(owner, lock_struct);
        }
        if is_first {
            self.trx_mut(owner)
                .locks
                .push((table, index.id, pos.clone()));
        }
    }

    /// Adds a lock structure to a transaction.
    pub(super) fn add_lock_struct(&mut self, owner: SessionId, new: (IndexId, Mode, LockKind)) {
        self.world.footprint.write(name::held_locks(owner));
        let structs = &mut self.trx_mut(owner).lock_structs;
        structs.insert(structs.partition_point(|old| *old < new), new);
    }
}

/// Returns whether `request` must wait for `other`, a lock or an earlier request in `queue`.
///
/// Some servers let a request pass a waiter that its own transaction blocks. An insert never does:
/// the waiter has already scanned up to the gap, and would miss the new record.
pub(super) fn is_blocked_by(
    flavor: Flavor,
    request: &RecordLock,
    other: &RecordLock,
    queue: &[RecordLock],
    supremum: bool,
) -> bool {
    let blocks_other = |held: &RecordLock| {
        held.owner == request.owner
            && !held.waiting
            && must_wait(other.mode, other.kind, supremum, held)
    };
    let passes = || {
        other.waiting
            && flavor.upgrade_passes_waiters()
            && request.kind != LockKind::InsertIntention
            && queue.iter().any(blocks_other)
    };
    other.owner != request.owner
        && must_wait(request.mode, request.kind, supremum, other)
        && !passes()
}
