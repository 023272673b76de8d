//! Updates, deletes and uniqueness checks in the storage layer, including the waits that they
//! require.

use std::hash::Hash;

use rowlock_engine::world::{Digest, World};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, ErrorClass, Row, Value};
use smallvec::SmallVec;

use super::catalog::{CatalogRow, NewName};
use super::index::{Key, mark_key_observed};
use super::object::name;
use super::version::{Creation, Hold};
use crate::difference::{LOCKS_AFTER_ERROR, SPACE_REUSE};
use crate::lock::row::TupleStatus;
use crate::lock::{LockRequestResult, LockScope, Tag, WaitPolicy, deadlock_error};
use crate::{
    Entry, Object, RelId, RowLock, Snapshot, StatementJournal, Stop, Store, Suspended, VersionId,
    Xid, errors,
};

/// The result of an update or delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The write succeeded. For an update, holds the new version, whose index entries the caller
    /// must add next.
    Done(Option<VersionId>),
    /// A concurrent transaction updated the version and committed. At READ COMMITTED, the caller
    /// locks the newest version with [`Store::lock_row`], rechecks the predicate and writes that
    /// version. Otherwise it raises 40001.
    Updated,
    /// A concurrent transaction deleted the version and committed.
    Deleted,
    /// The current transaction modified the version in the given command.
    SelfModified(u32),
    /// The version is invisible to the current command.
    Invisible,
}

impl WriteOutcome {
    pub(crate) fn digest(&self, rank: impl Fn(VersionId) -> u64, digest: &mut Digest) {
        std::mem::discriminant(self).hash(digest);
        match self {
            WriteOutcome::Done(version) => digest.word(version.map_or(u64::MAX, rank)),
            WriteOutcome::SelfModified(cid) => cid.hash(digest),
            _ => {}
        }
    }
}

/// The result of a uniqueness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UniqueCheck {
    /// The entry was added or, for a probe, no other row has the key.
    Unique,
    /// This version already has the key. The caller raises 23505 or runs the `ON CONFLICT` action.
    Conflict(VersionId),
}

impl UniqueCheck {
    pub(crate) fn digest(&self, rank: impl Fn(VersionId) -> u64, digest: &mut Digest) {
        match self {
            UniqueCheck::Unique => digest.word(0),
            UniqueCheck::Conflict(version) => {
                digest.word(1);
                digest.word(rank(*version));
            }
        }
    }
}

/// The saved state of [`Store::update`] or [`Store::delete`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteState {
    /// Whether the tuple lock on the version is held.
    queued: bool,
    /// The holders that remain to be waited for.
    holders: SmallVec<Xid, 2>,
}

impl WriteState {
    pub(crate) fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        self.queued.hash(digest);
        for xid in &self.holders {
            Store::xid_owner_in(world, *xid).hash(digest);
        }
    }
}

/// The saved state of a uniqueness check. It is empty because the check restarts from the
/// beginning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UniqueState;

impl UniqueState {
    pub(crate) fn digest(&self, _world: &World<Object>, digest: &mut Digest) {
        digest.word(0);
    }
}

/// The result of looking up a key.
enum KeyStatus {
    Free,
    Taken(VersionId),
    /// The result depends on the outcome of this transaction, which created or deleted this
    /// version.
    Depends(Xid, VersionId),
}

/// The version whose key is being checked.
#[derive(Clone, Copy)]
enum CheckedVersion {
    /// No version. The key is only probed.
    Probe,
    /// No version. The probe ends after one wait, without a result.
    WaitOnce,
    /// A version whose entry is added if the key is free.
    Insert(VersionId),
    /// A version whose entry was added earlier, or `None` if it is not live anymore.
    Recheck(Option<VersionId>),
}

/// The operation that a write performs on a version.
enum Change {
    Update(Row, RowLock),
    Delete(bool),
}

impl Change {
    fn strength(&self) -> RowLock {
        match self {
            Change::Update(_, strength) => *strength,
            Change::Delete(_) => RowLock::Update,
        }
    }
}

impl Store {
    /// Replaces a version with a new one that contains `row`. `strength` is [`RowLock::Update`] if
    /// a key column changes, otherwise [`RowLock::NoKeyUpdate`].
    ///
    /// # Errors
    /// Returns [`Stop::Wait`] if another transaction holds a conflicting lock, or 40P01 if the
    /// tuple lock queue already shows a deadlock.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn update(
        &mut self,
        run: &mut StatementJournal,
        snapshot: &Snapshot,
        version: VersionId,
        row: Row,
        strength: RowLock,
    ) -> Result<WriteOutcome, Stop> {
        self.change(run, snapshot, version, Change::Update(row, strength))
    }

    /// Deletes a version. `moving` is true if the row is moving to another partition.
    ///
    /// # Errors
    /// See [`update`](Self::update).
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn delete(
        &mut self,
        run: &mut StatementJournal,
        snapshot: &Snapshot,
        version: VersionId,
        moving: bool,
    ) -> Result<WriteOutcome, Stop> {
        self.change(run, snapshot, version, Change::Delete(moving))
    }

    fn change(
        &mut self,
        run: &mut StatementJournal,
        snapshot: &Snapshot,
        version: VersionId,
        change: Change,
    ) -> Result<WriteOutcome, Stop> {
        if let Some(entry) = run.replay() {
            let Entry::Write(outcome) = entry else {
                panic!("expected a row write in the journal, found {entry:?}")
            };
            return Ok(outcome);
        }
        let mut state = match run.take_suspended()? {
            None => {
                self.pause_before_row(run, snapshot, version)?;
                // The transaction ID is assigned before any wait, regardless of the outcome.
                self.ensure_xid(run.session);
                WriteState::default()
            }
            Some(Suspended::Pause(..)) => {
                self.ensure_xid(run.session);
                WriteState::default()
            }
            Some(Suspended::Write(state)) => {
                self.finish_wait(run.session);
                state
            }
            Some(other) => panic!("expected a suspended row write, found {other:?}"),
        };
        let strength = change.strength();
        let session = run.session;
        let outcome = loop {
            if !state.holders.is_empty() {
                let xid = state.holders.remove(0);
                if !self.wait_for_xid(session, xid, [Some(version), None]) {
                    return Err(run.suspend(Suspended::Write(state)));
                }
                continue;
            }
            self.read_row_lock(version);
            match self.tuple_status(session, snapshot.cid, version) {
                TupleStatus::Free => {
                    self.ssi_change(session, version)?;
                    break self.apply(session, snapshot.cid, version, change);
                }
                TupleStatus::Invisible => break WriteOutcome::Invisible,
                TupleStatus::SelfModified(cid) => break WriteOutcome::SelfModified(cid),
                TupleStatus::Updated => break WriteOutcome::Updated,
                TupleStatus::Deleted => break WriteOutcome::Deleted,
                TupleStatus::Held => {}
            }
            let holders = self.conflicting_xids(version, session, strength);
            if holders.is_empty() {
                break match self.version(version).deletion {
                    None => {
                        self.ssi_change(session, version)?;
                        self.apply(session, snapshot.cid, version, change)
                    }
                    Some(deletion) if deletion.updated => WriteOutcome::Updated,
                    Some(_) => WriteOutcome::Deleted,
                };
            }
            if !state.queued && !self.is_row_holder(session, version) {
                state.queued = true;
                match self.request_tuple_lock(session, version, strength) {
                    LockRequestResult::Granted => {}
                    LockRequestResult::Queued => return Err(run.suspend(Suspended::Write(state))),
                    LockRequestResult::Deadlock | LockRequestResult::NotAvailable => {
                        return Err(deadlock_error().into());
                    }
                }
            }
            state.holders = holders;
        };
        if state.queued {
            let tag = Tag::Tuple(self.version(version).table, version);
            self.release_early(session, tag, strength.queue_mode());
        }
        run.record(Entry::Write(outcome));
        Ok(outcome)
    }

    /// Records that a statement has failed with `error`, if it did so on the key of a row that it had
    /// just updated. No other session could meet its lock on that row.
    #[cold]
    pub(crate) fn record_failed_update(&mut self, run: &StatementJournal, error: &DbError) {
        if error.class == ErrorClass::Unique
            && let Some(version) = run.last_update()
            && self.world.is_present(version)
        {
            let table = self.version(version).table.0.into();
            self.differences.record_cause(&LOCKS_AFTER_ERROR, table);
        }
    }

    fn request_tuple_lock(
        &mut self,
        session: SessionId,
        id: VersionId,
        strength: RowLock,
    ) -> LockRequestResult {
        let tag = Tag::Tuple(self.version(id).table, id);
        self.request(
            session,
            tag,
            strength.queue_mode(),
            LockScope::Transaction,
            WaitPolicy::Block,
            [Some(id), None],
        )
    }

    fn is_row_holder(&self, session: SessionId, id: VersionId) -> bool {
        let holders = &self.version(id).holders;
        holders.iter().any(|holder| holder.owner.session == session)
    }

    /// Performs a write. Non-conflicting locks of other transactions carry over to the new version.
    fn apply(
        &mut self,
        session: SessionId,
        cid: u32,
        id: VersionId,
        change: Change,
    ) -> WriteOutcome {
        let table = self.version(id).table;
        self.differences.record_cause(&SPACE_REUSE, table.0.into());
        let (row, strength) = match change {
            Change::Delete(moving) => {
                let hold = if moving {
                    Hold::Move(cid)
                } else {
                    Hold::Delete(cid)
                };
                self.trace_delete(session, id);
                self.add_row_holder(session, id, hold);
                return WriteOutcome::Done(None);
            }
            Change::Update(row, strength) => (row, strength),
        };
        let version = self.version(id);
        let rel = version.table;
        let is_lock = |holder: &&crate::Holder| matches!(holder.hold, Hold::Lock(_));
        let locks = version.holders.iter().filter(is_lock).copied();
        let carried: SmallVec<crate::Holder, 1> = locks.collect();
        let new = self.append(session, cid, rel, row, Some(id));
        self.add_row_holder(session, id, Hold::Update(strength, cid))
            .next = Some(new);
        if !carried.is_empty() {
            self.version_mut(new).holders = carried;
        }
        WriteOutcome::Done(Some(new))
    }

    /// Adds the index entry of a new version. If the index is unique and the key's availability
    /// depends on a transaction in progress, waits for that transaction and checks again. On a
    /// conflict, no entry is added but the version remains until the statement has failed.
    ///
    /// # Errors
    /// Returns [`Stop::Wait`] if the session must block.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn index_insert(
        &mut self,
        run: &mut StatementJournal,
        index: RelId,
        key: &Key,
        version: VersionId,
    ) -> Result<UniqueCheck, Stop> {
        if !self.index(index).enforces_unique(key) {
            // No uniqueness check is needed, so just add the entry unless an earlier execution did.
            if !run.is_replaying() {
                self.ssi_index_insert(run.session, index, key, version)?;
                self.index_build(index, Key::clone(key), version);
                run.record(Entry::Unique(UniqueCheck::Unique));
            } else {
                run.replay();
            }
            return Ok(UniqueCheck::Unique);
        }
        let check = self.check_unique(run, index, key, CheckedVersion::Insert(version))?;
        Ok(check)
    }

    /// Returns whether an index has an entry with this key, committed or not.
    pub(crate) fn has_entry(&mut self, index: RelId, key: &Key) -> bool {
        mark_key_observed(key);
        self.read_key(index, key);
        !self.index(index).matching_entries(key).is_empty()
    }

    /// Returns the version that currently has a key, committed or not, and whether this depends on
    /// the outcome of another transaction. Does not wait.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn peek_unique(
        &mut self,
        run: &mut StatementJournal,
        index: RelId,
        key: &Key,
    ) -> Option<(VersionId, bool)> {
        if !self.index(index).enforces_unique(key) {
            return None;
        }
        let session = run.session;
        let mut depends = false;
        let entry = run.once(|| {
            self.read_key(index, key);
            let found = self.find_key(session, index, key, None);
            Ok(match found {
                KeyStatus::Free => Entry::Unique(UniqueCheck::Unique),
                KeyStatus::Taken(version) => Entry::Unique(UniqueCheck::Conflict(version)),
                KeyStatus::Depends(_, version) => {
                    depends = true;
                    Entry::Unique(UniqueCheck::Conflict(version))
                }
            })
        });
        match entry {
            Ok(Entry::Unique(UniqueCheck::Conflict(version))) => {
                let depends = run.once(|| Ok(Entry::Granted(depends)));
                Some((version, depends == Ok(Entry::Granted(true))))
            }
            Ok(Entry::Unique(UniqueCheck::Unique)) => None,
            other => panic!("expected a key lookup in the journal, found {other:?}"),
        }
    }

    /// Looks for a live row with the key without adding an entry, as the first step of
    /// `ON CONFLICT`. Waits for transactions in progress like [`index_insert`](Self::index_insert).
    ///
    /// # Errors
    /// See [`index_insert`](Self::index_insert).
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn probe_unique(
        &mut self,
        run: &mut StatementJournal,
        index: RelId,
        key: &Key,
    ) -> Result<UniqueCheck, Stop> {
        if !self.index(index).enforces_unique(key) {
            return Ok(UniqueCheck::Unique);
        }
        self.check_unique(run, index, key, CheckedVersion::Probe)
    }

    /// Waits for the first transaction or speculative insertion on which a key depends, if any.
    ///
    /// # Errors
    /// See [`index_insert`](Self::index_insert).
    pub(crate) fn await_key(
        &mut self,
        run: &mut StatementJournal,
        index: RelId,
        key: &Key,
    ) -> Result<(), Stop> {
        self.check_unique(run, index, key, CheckedVersion::WaitOnce)?;
        Ok(())
    }

    /// Adds an entry without waiting or rejecting duplicates, as for a deferrable constraint or the
    /// arbiter of a speculative insertion. Returns whether another row has the key, or may have it
    /// depending on a transaction in progress. If so, the caller must check it later with
    /// [`recheck_unique`](Self::recheck_unique), or [`retract`](Self::retract) the version.
    ///
    /// # Errors
    /// Returns 40001 on a serialization failure.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn index_insert_unchecked(
        &mut self,
        run: &mut StatementJournal,
        index: RelId,
        key: &Key,
        version: VersionId,
    ) -> Result<bool, Stop> {
        if let Some(entry) = run.replay() {
            let Entry::Value(Value::Bool(is_duplicate)) = entry else {
                panic!("expected an index insertion in the journal, found {entry:?}")
            };
            return Ok(is_duplicate);
        }
        let is_unique = self.index(index).enforces_unique(key);
        if is_unique && self.world.footprint.is_on() {
            self.read_key(index, key);
            self.world.footprint.write(name::key(index, key));
        }
        let is_duplicate = is_unique
            && !matches!(
                self.find_key(run.session, index, key, Some(version)),
                KeyStatus::Free
            );
        self.ssi_index_insert(run.session, index, key, version)?;
        self.index_build(index, Key::clone(key), version);
        run.record(Entry::Value(Value::Bool(is_duplicate)));
        Ok(is_duplicate)
    }

    /// Runs the deferred check of a key of a deferrable unique constraint. There is no conflict if
    /// the transaction has no live row with the key.
    ///
    /// # Errors
    /// See [`index_insert`](Self::index_insert).
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn recheck_unique(
        &mut self,
        run: &mut StatementJournal,
        index: RelId,
        key: &Key,
    ) -> Result<UniqueCheck, Stop> {
        let session = run.session;
        let own_entry = self.index(index).matching_entries(key).iter().find(|entry| {
            let version = self.version(entry.version);
            let mine =
                matches!(version.creation, Creation::InProgress { owner, .. } if owner.session == session);
            mine && version.deletion.is_none() && version.pending_modifier().is_none()
        });
        let own_version = own_entry.map(|entry| entry.version);
        self.check_unique(run, index, key, CheckedVersion::Recheck(own_version))
    }

    /// Completes the wait of a check that restarts after its blocking transaction has ended.
    /// `context` describes the check in the panic message if a different primitive was suspended.
    pub(crate) fn resume_check(
        &mut self,
        run: &mut StatementJournal,
        context: &str,
    ) -> Result<(), Stop> {
        match run.take_suspended()? {
            None => {}
            Some(Suspended::Unique(_)) => {
                self.finish_wait(run.session);
            }
            Some(other) => panic!("unexpected suspended state {other:?} (operation: {context})"),
        }
        Ok(())
    }

    fn check_unique(
        &mut self,
        run: &mut StatementJournal,
        index: RelId,
        key: &Key,
        added: CheckedVersion,
    ) -> Result<UniqueCheck, Stop> {
        if let Some(entry) = run.replay() {
            let Entry::Unique(check) = entry else {
                panic!("expected a uniqueness check in the journal, found {entry:?}")
            };
            return Ok(check);
        }
        let has_waited = run.suspended_state().is_some();
        self.resume_check(run, "checking a key")?;
        let (add, except) = match added {
            CheckedVersion::Probe => (None, None),
            CheckedVersion::WaitOnce if !has_waited => (None, None),
            CheckedVersion::Insert(version) => (Some(version), Some(version)),
            CheckedVersion::Recheck(Some(version)) => (None, Some(version)),
            CheckedVersion::Recheck(None) | CheckedVersion::WaitOnce => {
                run.record(Entry::Unique(UniqueCheck::Unique));
                return Ok(UniqueCheck::Unique);
            }
        };
        if self.world.footprint.is_on() {
            self.read_key(index, key);
            if add.is_some() {
                self.world.footprint.write(name::key(index, key));
            }
        }
        let check = loop {
            match self.find_key(run.session, index, key, except) {
                KeyStatus::Free => break UniqueCheck::Unique,
                KeyStatus::Taken(version) => break UniqueCheck::Conflict(version),
                KeyStatus::Depends(xid, other) => {
                    if !self.wait_for_writer(run.session, xid, other, add) {
                        return Err(run.suspend(Suspended::Unique(UniqueState)));
                    }
                }
            }
        };
        if let Some(version) = add {
            self.ssi_index_insert(run.session, index, key, version)?;
        }
        if let (UniqueCheck::Unique, Some(version)) = (check, add) {
            self.index_build(index, Key::clone(key), version);
        }
        run.record(Entry::Unique(check));
        Ok(check)
    }

    /// Checks the latest state of every row with the key, committed or not.
    fn find_key(
        &self,
        session: SessionId,
        index: RelId,
        key: &Key,
        except: Option<VersionId>,
    ) -> KeyStatus {
        mark_key_observed(key);
        let entries = self.index(index).matching_entries(key).iter();
        let others = entries.filter(|entry| Some(entry.version) != except);
        let found = others.map(|entry| self.dirty_status(session, entry.version));
        let mut found = found.skip_while(|found| matches!(found, KeyStatus::Free));
        found.next().unwrap_or(KeyStatus::Free)
    }

    /// Returns whether a version is live in the latest state, or which transaction decides that.
    fn dirty_status(&self, session: SessionId, id: VersionId) -> KeyStatus {
        let version = self.version(id);
        if let Creation::InProgress { owner, .. } = version.creation
            && owner.session != session
        {
            return KeyStatus::Depends(version.xmin, id);
        }
        if version.deletion.is_some() {
            return KeyStatus::Free;
        }
        match version.pending_modifier() {
            None => KeyStatus::Taken(id),
            Some(modifier) if modifier.owner.session == session => KeyStatus::Free,
            Some(modifier) => KeyStatus::Depends(modifier.xid, id),
        }
    }

    /// Returns the first live version in `candidates`, waiting for the transactions that decide
    /// this. The candidates conflict with a new row under an exclusion constraint. `added` is its
    /// version, if it has been stored.
    ///
    /// # Errors
    /// See [`index_insert`](Self::index_insert).
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub(crate) fn await_exclusion_conflict(
        &mut self,
        run: &mut StatementJournal,
        added: Option<VersionId>,
        candidates: &[VersionId],
    ) -> Result<Option<VersionId>, Stop> {
        if let Some(entry) = run.replay() {
            return match entry {
                Entry::Unique(UniqueCheck::Unique) => Ok(None),
                Entry::Unique(UniqueCheck::Conflict(candidate)) => Ok(Some(candidate)),
                other => panic!("expected an exclusion check in the journal, found {other:?}"),
            };
        }
        self.resume_check(run, "checking an exclusion constraint")?;
        let mut check = UniqueCheck::Unique;
        for &candidate in candidates {
            self.read_row_lock(candidate);
            let found = loop {
                match self.dirty_status(run.session, candidate) {
                    KeyStatus::Free => break None,
                    KeyStatus::Taken(candidate) => break Some(candidate),
                    KeyStatus::Depends(xid, _) => {
                        if !self.wait_for_writer(run.session, xid, candidate, added) {
                            return Err(run.suspend(Suspended::Unique(UniqueState)));
                        }
                    }
                }
            };
            if let Some(candidate) = found {
                check = UniqueCheck::Conflict(candidate);
                break;
            }
        }
        run.record(Entry::Unique(check));
        Ok(match check {
            UniqueCheck::Unique => None,
            UniqueCheck::Conflict(candidate) => Some(candidate),
        })
    }

    /// Returns whether one of `candidates` is live, or may be depending on a transaction in
    /// progress. Does not wait.
    pub(crate) fn has_possibly_live(
        &mut self,
        session: SessionId,
        candidates: &[VersionId],
    ) -> bool {
        candidates.iter().any(|&candidate| {
            self.read_row_lock(candidate);
            !matches!(self.dirty_status(session, candidate), KeyStatus::Free)
        })
    }

    /// Adds the inputs of [`find_key`](Self::find_key) to the footprint: the rows with the key and
    /// any updates or deletes of them in progress.
    fn read_key(&mut self, index: RelId, key: &Key) {
        if !self.world.footprint.is_on() {
            return;
        }
        self.world.footprint.read(name::key(index, key));
        let entries = self.index(index).matching_entries(key).iter();
        let versions: Vec<VersionId> = entries.map(|entry| entry.version).collect();
        for version in versions {
            self.read_row_lock(version);
        }
    }

    /// Waits for other transactions that have created an object with this name. Returns whether the
    /// name is taken afterward.
    ///
    /// # Errors
    /// See [`index_insert`](Self::index_insert).
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub(crate) fn await_name(
        &mut self,
        run: &mut StatementJournal,
        name: &NewName<'_>,
    ) -> Result<bool, Stop> {
        if let Some(entry) = run.replay() {
            let Entry::Value(Value::Bool(taken)) = entry else {
                panic!("expected a name check in the journal, found {entry:?}")
            };
            return Ok(taken);
        }
        self.resume_check(run, "checking an object name")?;
        while let Some(creator) = self.catalog().concurrent_creator(name, run.session) {
            let Some(xid) = self.xact(creator).levels[0].xids.first().copied() else {
                break;
            };
            if !self.wait_for_xid(run.session, xid, [None, None]) {
                return Err(run.suspend(Suspended::Unique(UniqueState)));
            }
        }
        let (schema, _) = self.catalog().view(Some(run.session));
        let taken = schema.existing_object(name).is_some();
        run.record(Entry::Value(Value::Bool(taken)));
        Ok(taken)
    }

    /// Waits for open transactions that have changed a catalog row that no lock protects, before
    /// the caller changes it.
    ///
    /// # Errors
    /// Returns XX000 if such a change was committed.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub(crate) fn await_catalog_row(
        &mut self,
        run: &mut StatementJournal,
        row: CatalogRow,
    ) -> Result<(), Stop> {
        let count = |store: &mut Store| Value::Int(i64::from(store.catalog().change_count(row)));
        let before = run.once_value(|| Ok(count(self)))?;
        if let Some(entry) = run.replay() {
            assert_eq!(
                entry,
                Entry::Done,
                "expected a catalog row update in the journal"
            );
            return Ok(());
        }
        self.resume_check(run, "updating a catalog row")?;
        while let Some(updater) = self.catalog().concurrent_updater(row, run.session) {
            let Some(xid) = self.xact(updater).levels[0].xids.first().copied() else {
                break;
            };
            if !self.wait_for_xid(run.session, xid, [None, None]) {
                return Err(run.suspend(Suspended::Unique(UniqueState)));
            }
        }
        if count(self) != before {
            let (schema, _) = self.catalog().view(None);
            let still_exists = match row {
                CatalogRow::Routine(id) => schema.routines.contains_key(&id),
                CatalogRow::Privileges(table) => schema.tables.contains_key(&table),
            };
            return Err(errors::concurrent_change(still_exists).into());
        }
        run.record(Entry::Done);
        Ok(())
    }
}
