//! Asking for record locks.

use rowlock_engine::uncommitted;
use rowlock_model::schedule::SessionId;

use super::{LockKind, Mode, RecordLock, RowWait, TableMode, must_wait};
use crate::storage::key::Pos;
use crate::storage::layout::{IndexLayout, TableLayout};
use crate::storage::object::name;
use crate::storage::records::Record;
use crate::storage::store::Store;
use rowlock_sql_mysql_sqlite::catalog::TableId;

/// What to do when a lock is not to be had at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockWaitPolicy {
    /// Wait for it.
    Wait,
    /// Give up with an error (`NOWAIT`).
    Fail,
    /// Give up (`SKIP LOCKED`, semi-consistent reads).
    Skip,
}

/// A request was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockGrant {
    /// What the transaction held already is enough.
    AlreadyHeld,
    /// A lock was added: READ COMMITTED may give it back.
    New,
}

/// A request was not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockError {
    /// It is queued, and the transaction waits.
    Wait,
    /// The lock is not to be had, and the caller did not want to wait.
    Busy,
    /// Waiting would have closed a cycle, and this transaction was chosen; it is rolled back.
    Deadlock,
}

impl Store {
    /// Locks a table for row locks of that mode.
    pub fn lock_table(&mut self, session: SessionId, table: TableId, mode: TableMode) {
        // Nobody else sees a temporary table.
        if self.layout(table).table.temporary {
            return;
        }
        let held = &self.trx(session).tables;
        let covers = |(t, m): &(TableId, TableMode)| *t == table && m.covers(mode);
        if !held.iter().any(covers) {
            self.trx_mut(session).tables.push((table, mode));
        }
    }

    /// Asks for a lock on a place of an index. A record written by a transaction that is not over is
    /// locked by that one first.
    ///
    /// # Errors
    /// See [`Refused`].
    #[expect(clippy::too_many_arguments, reason = "a request is all of this")]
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
        // Also for who asks for the gap before it only.
        let own = self.flavor.own_record_becomes_explicit();
        self.make_explicit(session, layout, index, pos, own);
        if kind == LockKind::Record && self.holds_implicitly(session, index, pos) && !own {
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

    /// Whether an insert before `pos` may go on: it waits for the gap locks of others. No lock is left
    /// if it need not wait.
    ///
    /// # Errors
    /// See [`Refused`].
    pub fn lock_gap_for_insert(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index: &IndexLayout,
        pos: &Pos,
    ) -> Result<(), LockError> {
        if self.has_lock_conflict(session, index, pos, Mode::X, LockKind::InsertIntention) {
            let (mode, kind) = (Mode::X, LockKind::InsertIntention);
            let table = layout.table.id;
            self.enqueue(session, table, index, pos, mode, kind, LockWaitPolicy::Wait)?;
        }
        Ok(())
    }

    /// Locks a record that is about to be changed: implicitly, by changing it, unless somebody is in
    /// the way.
    ///
    /// # Errors
    /// See [`Refused`].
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
            let (mode, kind) = (Mode::X, LockKind::Record);
            let table = layout.table.id;
            self.enqueue(session, table, index, pos, mode, kind, LockWaitPolicy::Wait)?;
        }
        Ok(())
    }

    /// Whether the session's transaction wrote the record and thereby holds it.
    fn holds_implicitly(&mut self, session: SessionId, index: &IndexLayout, pos: &Pos) -> bool {
        let Pos::Record(key) = pos else { return false };
        let record = self.record(index.id, key);
        record.is_some_and(|r| r.holder() == Some(session))
    }

    /// The transaction that wrote the record, if it is not over, gets the lock that it implies; `own`:
    /// also if it is the session's.
    fn make_explicit(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index: &IndexLayout,
        pos: &Pos,
        own: bool,
    ) {
        let Pos::Record(key) = pos else { return };
        let Some(holder) = self.record(index.id, key).and_then(Record::holder) else {
            return;
        };
        if holder == session && !own {
            return;
        }
        self.hold_explicitly(holder, layout.table.id, index, pos);
    }

    /// Gives a transaction an exclusive lock on a record that it holds implicitly.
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

    /// Whether a request conflicts with somebody's lock, or with a request that came before.
    fn has_lock_conflict(
        &mut self,
        session: SessionId,
        index: &IndexLayout,
        pos: &Pos,
        mode: Mode,
        kind: LockKind,
    ) -> bool {
        let passes = self.flavor.upgrade_passes_waiters();
        let queue = self.locks(index.id, pos);
        let supremum = pos.is_supremum();
        let blocks = |other: &RecordLock| {
            other.owner != session
                && must_wait(mode, kind, supremum, other)
                && !(passes
                    && kind != LockKind::InsertIntention
                    && waits_for(other, session, queue, supremum))
        };
        queue.iter().any(blocks)
    }

    #[expect(clippy::too_many_arguments, reason = "a request is all of this")]
    fn enqueue(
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
        if wait_policy != LockWaitPolicy::Wait {
            return Err(LockError::Busy);
        }
        self.add_lock(session, table, index, pos, mode, kind, true);
        self.world.footprint.write(name::row_wait(session));
        self.trx_mut(session).wait = Some(RowWait {
            table,
            index: index.id,
            pos: pos.clone(),
            granted: false,
        });
        Err(self.resolve_deadlocks(session))
    }

    /// Adds a lock to the end of a queue.
    #[expect(clippy::too_many_arguments, reason = "a lock is all of this")]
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
        // The end has a gap only; all that covers it is written as next-key.
        let kind = match kind {
            LockKind::Record | LockKind::Gap if pos.is_supremum() => LockKind::NextKey,
            kind => kind,
        };
        self.queue_mut(index.id, pos).push(RecordLock {
            owner,
            mode,
            kind,
            waiting,
        });
        self.world.footprint.write(name::held_locks(owner));
        let locked_position = (table, index.id, pos.clone());
        if !self.trx(owner).locks.contains(&locked_position) {
            self.trx_mut(owner).locks.push(locked_position);
        }
    }
}

/// Whether `waiting` waits for a lock that `session` holds on the same place.
pub(super) fn waits_for(
    waiting: &RecordLock,
    session: SessionId,
    queue: &[RecordLock],
    supremum: bool,
) -> bool {
    waiting.waiting
        && queue.iter().any(|held| {
            held.owner == session
                && !held.waiting
                && must_wait(waiting.mode, waiting.kind, supremum, held)
        })
}
