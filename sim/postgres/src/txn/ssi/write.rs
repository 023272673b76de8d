//! Checks the writes of a SERIALIZABLE transaction against the SIREAD locks of other transactions.

use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;

use super::{SxactId, Target};
use crate::storage::object::name;
use crate::{RelId, Store, VersionId, errors};

impl Store {
    /// Checks an insert against relation-level locks. Index locks are checked when the index
    /// entries are added.
    pub(crate) fn ssi_insert(&mut self, session: SessionId, table: RelId) -> Result<(), DbError> {
        let Some(id) = self.tracked_writer(session, table)? else {
            return Ok(());
        };
        self.check_conflict_in(id, Target::Relation(table))
    }

    /// Checks an update or delete against the locks on the tuple, its page and its table.
    pub(crate) fn ssi_change(
        &mut self,
        session: SessionId,
        version: VersionId,
    ) -> Result<(), DbError> {
        if !self.ssi_in_use() {
            return Ok(());
        }
        let table = self.version(version).table;
        let Some(id) = self.tracked_writer(session, table)? else {
            return Ok(());
        };
        let page = self.page_of(version);
        self.check_conflict_in(id, Target::Tuple(table, version))?;
        // The write lock now supersedes the transaction's own SIREAD lock. This does not apply in a
        // subtransaction, whose write may be rolled back.
        if self.xact(session).levels.len() == 1 {
            let tuple = Target::Tuple(table, version);
            if self.ssi().find(id).locks.contains(&tuple) {
                self.ssi_mut().find_mut(id).locks.retain(|t| *t != tuple);
            }
        }
        self.check_conflict_in(id, Target::Page(table, page))?;
        self.check_conflict_in(id, Target::Relation(table))
    }

    /// Checks for conflicts when an index entry is about to be added, or was rejected as a
    /// duplicate. A HOT version has no index entries of its own and is skipped.
    pub(crate) fn ssi_index_insert(
        &mut self,
        session: SessionId,
        index: RelId,
        key: &[rowlock_model::Value],
        version: VersionId,
    ) -> Result<(), DbError> {
        if !self.ssi_in_use() || self.version(version).is_hot() {
            return Ok(());
        }
        let table = self.table_of(index);
        let Some(id) = self.tracked_writer(session, table)? else {
            return Ok(());
        };
        for page in self.pages_written(session, index, key)? {
            self.check_conflict_in(id, Target::Page(index, page))?;
        }
        self.check_conflict_in(id, Target::Relation(index))?;
        self.ssi_split_bucket(session, index);
        Ok(())
    }

    /// Checks a truncate or drop against every lock on any part of the table.
    pub(crate) fn ssi_truncate(&mut self, session: SessionId, table: RelId) -> Result<(), DbError> {
        let Some(id) = self.tracked_writer(session, table)? else {
            return Ok(());
        };
        let readers: Vec<SxactId> = self
            .ssi()
            .xacts
            .iter()
            .filter(|x| x.id != id)
            .filter(|x| x.locks.iter().any(|t| self.table_of(t.relation()) == table))
            .map(|x| x.id)
            .collect();
        for reader in readers {
            if !self.ssi().has_conflict(reader, id) {
                self.flag_conflict(reader, id, id)?;
            }
        }
        Ok(())
    }

    /// Registers a write and returns the writing transaction if SSI tracks it. Fails if the
    /// transaction is doomed.
    fn tracked_writer(
        &mut self,
        session: SessionId,
        table: RelId,
    ) -> Result<Option<SxactId>, DbError> {
        let Some(id) = self.sxact(session) else {
            return Ok(None);
        };
        self.ssi_record_conflicts(false);
        if self.ssi().find(id).doomed {
            return Err(errors::serialization_pivot("conflict in checking"));
        }
        if !self.ssi().find(id).wrote {
            self.ssi_mut().find_mut(id).wrote = true;
        }
        if self.world.footprint.is_on() {
            self.world.footprint.write(name::writes_of(session, table));
            for other in self.sessions().filter(|s| *s != session) {
                self.world.footprint.read(name::reads_of(other, table));
            }
        }
        Ok(Some(id))
    }

    /// Flags a conflict with every other transaction that holds a lock on `target`.
    fn check_conflict_in(&mut self, me: SxactId, target: Target) -> Result<(), DbError> {
        let writer_xact = self.ssi().find(me);
        // A committed reader counts if it had not finished before the xmin of this transaction's
        // snapshot.
        let readers: Vec<SxactId> = self
            .ssi()
            .xacts
            .iter()
            .filter(|x| x.id != me && !x.doomed)
            .filter(|x| !x.is_committed() || writer_xact.xmin < x.finished_before)
            .filter(|x| x.locks.binary_search(&target).is_ok())
            .map(|x| x.id)
            .collect();
        for reader in readers {
            if !self.ssi().has_conflict(reader, me) {
                self.flag_conflict(reader, me, me)?;
            }
        }
        Ok(())
    }
}
