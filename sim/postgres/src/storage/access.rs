//! Small looks at the store that the executor needs.

use rowlock_model::schedule::SessionId;
use rowlock_model::{Row, Value};

use super::object::{Key, Object, name};
use super::write::UniqueState;
use crate::{
    Entry, LockMode, RelId, Snapshot, StatementJournal, Stop, Store, Suspended, Tag, Xid, conflicts,
};

impl Store {
    /// Whether the open transaction of a session has changed the schema.
    pub(crate) fn has_catalog_edits(&self, session: SessionId) -> bool {
        self.catalog_unrecorded().has_edits(session)
    }

    /// The rows of all versions of a table; not recorded as a read.
    pub(crate) fn rows_unrecorded(&self, rel: RelId) -> impl Iterator<Item = &Row> {
        let items = match self.world.find(Key::Heap(rel)).map(|s| self.world.read(s)) {
            Some(Object::Heap(heap)) => &heap.items[..],
            _ => &[],
        };
        items.iter().map(|version| self.row(*version))
    }

    /// Keeps only the first `n` snapshots of a session's transaction.
    pub(crate) fn keep_snapshots(&mut self, session: SessionId, n: usize) {
        while let Some(&csn) = self.xact(session).snapshots.get(n) {
            let last = *self.xact(session).snapshots.last().unwrap_or(&csn);
            self.drop_snapshot(session, Snapshot { csn: last, cid: 0 });
        }
    }

    /// One wait of `CREATE INDEX CONCURRENTLY`: for the transactions that write to the table when it begins to, or,
    /// with `reads`, for those that have a snapshot then, whatever they read.
    ///
    /// # Errors
    /// [`Stop::Wait`], and those of the wait.
    ///
    /// # Panics
    /// If the journal has something else here.
    pub(crate) fn wait_for_older_transactions(
        &mut self,
        run: &mut StatementJournal,
        table: RelId,
        reads: bool,
    ) -> Result<(), Stop> {
        let must_wait_for = |store: &Self, other: SessionId| {
            let modes = store.held_modes(other, Tag::Relation(table));
            let xact = store.xact(other);
            xact.is_open()
                && match xact.wait.as_ref().map(|wait| wait.tag) {
                    _ if !reads => conflicts(LockMode::Share).intersects(modes),
                    // The server knows its own kind, and does not wait for that.
                    Some(Tag::Virtual(_)) => false,
                    // A statement is analysed, and waits for its tables, under a snapshot.
                    Some(Tag::Relation(_)) => true,
                    _ => !xact.snapshots.is_empty(),
                }
        };
        let own = run.session;
        self.record_view_read();
        let listed = run.once_value(|| {
            let others = self.sessions().filter(|other| *other != own);
            let listed = others.filter(|other| must_wait_for(self, *other));
            Ok(Value::text(
                listed.map(|other| char::from(other.0)).collect::<String>(),
            ))
        })?;
        if run.replay().is_some() {
            return Ok(());
        }
        self.resume_check(run, "an index waits for others")?;
        let Value::Text(listed) = listed else {
            panic!("the journal has {listed:?} where sessions are listed")
        };
        let listed = listed.chars().filter_map(|c| u8::try_from(c).ok());
        for other in listed.map(SessionId) {
            if must_wait_for(self, other) {
                self.wait_for_transaction(run.session, other);
                return Err(run.suspend(Suspended::Unique(UniqueState)));
            }
        }
        run.record(Entry::Done);
        Ok(())
    }

    /// Whether a statement that waits has written rows and may write to this table. Its journal has no entries for an
    /// index that comes now.
    pub(crate) fn has_blocked_writer(&self, table: RelId) -> bool {
        (0..self.session_count()).map(SessionId).any(|session| {
            let mut entries = self
                .session(session)
                .pending
                .iter()
                .flat_map(|flight| flight.journal.entries());
            self.held_modes(session, Tag::Relation(table))
                .contains(LockMode::RowExclusive)
                && entries.any(|entry| matches!(entry, Entry::Insert(_) | Entry::Write(_)))
        })
    }

    /// The oldest transaction id in progress, and the next one to be handed out: what
    /// `pg_snapshot_xmin` and `pg_snapshot_xmax` give for a snapshot taken now.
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

impl StatementJournal {
    /// Whether the statement waits for a table's lock, and has only been granted such so far.
    pub(crate) fn waits_for_table(&self) -> bool {
        let is_lock = matches!(self.suspended_state(), Some(Suspended::Lock(..)));
        let granted = |entry: &Entry| matches!(entry, Entry::Granted(_));
        is_lock && self.entries().iter().all(granted)
    }
}
