//! Small accessors and helpers on the store that the executor needs.

use rowlock_engine::discovery;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Row, Value};

use super::journal::WaitingSnapshot;
use super::object::{Key, Object, name};
use super::write::UniqueState;
use crate::exec::CacheKey;
use crate::{
    Entry, LockMode, RelId, Snapshot, StatementJournal, Stop, Store, Suspended, Tag, Xid, conflicts,
};

/// The transactions that one phase of a concurrent index command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// Those that are writing to the table.
    Writers,
    /// Those that hold any lock on the table.
    Users,
    /// Those that hold a snapshot, regardless of the tables they read.
    Snapshots,
}

impl Store {
    /// Returns whether the session's open transaction has changed the schema.
    pub(crate) fn has_catalog_edits(&self, session: SessionId) -> bool {
        self.catalog_unrecorded().has_edits(session)
    }

    /// Returns the rows of all tuple versions in a table without adding a read to the footprint.
    pub(crate) fn rows_unrecorded(&self, rel: RelId) -> impl Iterator<Item = &Row> {
        let items = match self.world.find(Key::Heap(rel)).map(|s| self.world.read(s)) {
            Some(Object::Heap(heap)) => &heap.items[..],
            _ => &[],
        };
        items.iter().map(|version| self.row(*version))
    }

    /// Releases all but the first `n` snapshots of the session's transaction.
    pub(crate) fn keep_snapshots(&mut self, session: SessionId, n: usize) {
        while let Some(&csn) = self.xact(session).snapshots.get(n) {
            let last = *self.xact(session).snapshots.last().unwrap_or(&csn);
            self.drop_snapshot(session, Snapshot { csn: last, cid: 0 });
        }
    }

    /// Performs one wait phase of `CREATE INDEX CONCURRENTLY` or `DROP INDEX CONCURRENTLY`. Waits for
    /// the transactions that are `awaited` when the phase starts.
    ///
    /// # Errors
    /// Returns [`Stop::Wait`] if the session must block, or the error that ended the wait.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub(crate) fn wait_for_older_transactions(
        &mut self,
        run: &mut StatementJournal,
        table: RelId,
        awaited: Awaited,
    ) -> Result<(), Stop> {
        let must_wait_for = |store: &Self, other: SessionId| {
            let modes = store.held_modes(other, Tag::Relation(table));
            let xact = store.xact(other);
            xact.is_open()
                && match xact.wait.as_ref().map(|wait| wait.tag) {
                    _ if awaited == Awaited::Writers => {
                        conflicts(LockMode::Share).intersects(modes)
                    }
                    _ if awaited == Awaited::Users => !modes.is_empty(),
                    // The server does not wait for other concurrent index builds.
                    Some(Tag::Virtual(_)) => false,
                    Some(tag @ Tag::Relation(_)) => store.waits_with_snapshot(other, tag),
                    _ => !xact.snapshots.is_empty(),
                }
        };
        let own_session = run.session;
        self.observe_activity()?;
        self.record_view_read();
        let listed = run.once_value(|| {
            let others = self.sessions().filter(|other| *other != own_session);
            let listed = others.filter(|other| must_wait_for(self, *other));
            Ok(Value::text(
                listed.map(|other| char::from(other.0)).collect::<String>(),
            ))
        })?;
        if run.replay().is_some() {
            return Ok(());
        }
        self.resume_check(run, "waiting for other transactions during an index build")?;
        let Value::Text(listed) = listed else {
            panic!("expected a session list in the journal, found {listed:?}")
        };
        let listed = listed.chars().filter_map(|c| u8::try_from(c).ok());
        for other in listed.map(SessionId) {
            if must_wait_for(self, other) {
                if awaited == Awaited::Snapshots {
                    self.check_catalog_snapshot(other)?;
                }
                self.wait_for_transaction(run.session, other);
                return Err(run.suspend(Suspended::Unique(UniqueState)));
            }
        }
        run.record(Entry::Done);
        Ok(())
    }

    /// Fails if it is unknown whether a blocked `LOCK TABLE` holds a snapshot. It takes one to look up
    /// its table. A connection that has used the table needs none, until any `ANALYZE` of it.
    fn check_catalog_snapshot(&mut self, session: SessionId) -> Result<(), DbError> {
        let xact = self.xact(session);
        let state = self.session(session);
        let Some(Tag::Relation(table)) = xact.wait.as_ref().map(|wait| wait.tag) else {
            return Ok(());
        };
        let snapshot = state.pending.as_ref().map(|p| p.journal.waiting_snapshot);
        if !matches!(snapshot, Some(WaitingSnapshot::Catalog)) || !xact.snapshots.is_empty() {
            return Ok(());
        }
        if state.cache.contains_key(&CacheKey::TableName(table)) {
            let feature = "CREATE INDEX CONCURRENTLY while LOCK TABLE waits on a connection that \
                           has used the table before";
            return Err(DbError::unsupported(feature, None));
        }
        if self.tracks_only_observed && !self.tracks_table_names {
            self.tracks_table_names = true;
            discovery::record();
        }
        Ok(())
    }

    /// Returns whether a session that waits for the table `tag` holds a snapshot that an index build
    /// waits for.
    fn waits_with_snapshot(&self, session: SessionId, tag: Tag) -> bool {
        let pending = self.session(session).pending.as_ref();
        match pending.map(|pending| pending.journal.waiting_snapshot) {
            Some(WaitingSnapshot::Statement) | None => true,
            // `check_catalog_snapshot` handles a name that an earlier transaction has cached.
            Some(WaitingSnapshot::Catalog) => {
                self.held_modes(session, tag).is_empty() || !self.xact(session).snapshots.is_empty()
            }
            Some(WaitingSnapshot::Ignored) => false,
        }
    }

    /// Returns whether a blocked statement has already written rows and may write to this table.
    /// Its journal has no entries for an index that is created now.
    pub(crate) fn has_blocked_writer(&self, table: RelId) -> bool {
        (0..self.session_count()).map(SessionId).any(|session| {
            let mut entries = self
                .session(session)
                .pending
                .iter()
                .flat_map(|pending| pending.journal.entries());
            self.held_modes(session, Tag::Relation(table))
                .contains(LockMode::RowExclusive)
                && entries.any(|entry| {
                    matches!(
                        entry,
                        Entry::Insert(_) | Entry::Retracted(_) | Entry::Write(_)
                    )
                })
        })
    }

    /// Returns whether a session other than `own` is in the middle of a statement that may have used
    /// this table. Such a statement is rerun when it continues, and must then get the same plan.
    ///
    /// # Errors
    /// See [`observe_activity`](Self::observe_activity).
    pub(crate) fn has_suspended_user(
        &mut self,
        table: RelId,
        own: SessionId,
    ) -> Result<bool, Stop> {
        self.observe_activity()?;
        self.record_view_read();
        let mut others = self.sessions().filter(|other| *other != own);
        Ok(others.any(|other| {
            let pending = self.session(other).pending.as_ref();
            pending.is_some_and(|pending| !pending.journal.waits_for_table())
                && !self.held_modes(other, Tag::Relation(table)).is_empty()
        }))
    }

    /// Returns the oldest transaction ID in progress and the next one to be assigned. These are
    /// `pg_snapshot_xmin` and `pg_snapshot_xmax` of a snapshot taken now.
    pub(crate) fn xid_bounds(&mut self) -> (Xid, Xid) {
        self.world.footprint.read(name::XIDS);
        let next = Xid(self.world.counters().xid + 1);
        let oldest = self
            .sessions()
            .map(|session| self.xact(session))
            .flat_map(|xact| &xact.levels)
            .flat_map(|level| &level.xids)
            .min()
            .copied();
        (oldest.unwrap_or(next), next)
    }
}
