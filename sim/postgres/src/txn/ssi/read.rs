//! Takes SIREAD locks and checks for outgoing conflicts when a SERIALIZABLE transaction reads.
//!
//! A sequential scan is processed entirely when it starts. An index search is also processed at
//! once, but its rows are fetched page by page, as in a bitmap scan. A statement that is rerun
//! after a wait must not repeat this, because its own writes may have dropped locks in the
//! meantime. The journal counts the scans for that purpose.

use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;

use super::{IndexSearch, SxactId, Target};
use crate::storage::object::name;
use crate::{Creation, RelId, Snapshot, StatementJournal, Store, VersionId, errors};

impl Store {
    /// Returns the session's transaction if this scan must be tracked: the transaction is
    /// SERIALIZABLE, has not left SSI, and did not perform the scan in an earlier execution of the
    /// statement.
    fn tracked_reader(&mut self, run: &mut StatementJournal) -> Option<SxactId> {
        if !self.ssi_in_use() {
            return None;
        }
        let id = self.sxact(run.session)?;
        if !run.scan_is_new() {
            return None;
        }
        self.ssi_record_conflicts(false);
        if self.ssi().find(id).is_safe {
            self.ssi_leave(run.session);
            return None;
        }
        Some(id)
    }

    /// Locks the table and checks all of its versions for conflicts at the start of a sequential
    /// scan.
    pub(crate) fn ssi_scan(
        &mut self,
        run: &mut StatementJournal,
        snapshot: &Snapshot,
        rel: RelId,
        versions: &[VersionId],
    ) -> Result<(), DbError> {
        let Some(id) = self.tracked_reader(run) else {
            return Ok(());
        };
        self.acquire_predicate_lock(id, Target::Relation(rel));
        self.record_read(run.session, rel);
        for version in versions {
            self.check_conflict_out(id, snapshot, *version)?;
        }
        Ok(())
    }

    /// Locks the index pages that a search reads.
    pub(crate) fn ssi_search(
        &mut self,
        run: &mut StatementJournal,
        index: RelId,
        search: &IndexSearch,
    ) -> Result<(), DbError> {
        let Some(id) = self.tracked_reader(run) else {
            return Ok(());
        };
        self.record_read(run.session, self.table_of(index));
        match self.pages_searched(run.session, index, search)? {
            Some(pages) => {
                for page in pages {
                    self.acquire_predicate_lock(id, Target::Page(index, page));
                }
            }
            // The index has no pages yet, so lock all of it.
            None => self.acquire_predicate_lock(id, Target::Relation(index)),
        }
        Ok(())
    }

    /// Checks and locks the rows that an index search found, either all of them or those of one
    /// page.
    pub(crate) fn ssi_fetch(
        &mut self,
        run: &mut StatementJournal,
        snapshot: &Snapshot,
        versions: &[VersionId],
    ) -> Result<(), DbError> {
        let Some(id) = self.tracked_reader(run) else {
            return Ok(());
        };
        for version in versions {
            if self.follows_visible_hot_version(run.session, snapshot, *version) {
                continue;
            }
            self.check_conflict_out(id, snapshot, *version)?;
            let is_own_version = matches!(self.version(*version).creation,
                Creation::InProgress { owner, .. } if owner.session == run.session);
            if !is_own_version && self.visible(run.session, snapshot, *version) {
                let rel = self.version(*version).table;
                self.acquire_predicate_lock(id, Target::Tuple(rel, *version));
            }
        }
        Ok(())
    }

    /// Records in the footprint that reading a table depends on other sessions' uncommitted writes
    /// to it.
    fn record_read(&mut self, session: SessionId, table: RelId) {
        if !self.world.footprint.is_on() {
            return;
        }
        for other in self.sessions().filter(|s| *s != session) {
            self.world.footprint.read(name::writes_of(other, table));
        }
    }

    /// Returns whether an index scan stops before this version because an earlier version in the
    /// same HOT chain is visible.
    fn follows_visible_hot_version(
        &self,
        session: SessionId,
        snapshot: &Snapshot,
        version: VersionId,
    ) -> bool {
        let mut version = self.version(version);
        while version.is_hot()
            && let Some(prev) = version.prev
        {
            if self.visible(session, snapshot, prev) {
                return true;
            }
            version = self.version(prev);
        }
        false
    }

    /// Checks a version that the reader encounters for a conflict out. If the version is invisible,
    /// or visible but updated or deleted by another transaction, that transaction must be ordered
    /// after the reader.
    fn check_conflict_out(
        &mut self,
        me: SxactId,
        snapshot: &Snapshot,
        version: VersionId,
    ) -> Result<(), DbError> {
        let reader = self.ssi().find(me);
        if reader.doomed {
            return Err(errors::serialization_pivot("conflict out checking"));
        }
        let session = reader.session;
        let csn = reader.csn;
        let visible = self.visible(session, snapshot, version);
        let version = self.version(version);
        let writer = if visible {
            match (version.deletion, version.pending_modifier()) {
                (Some(death), _) => self.concurrent_committer(death.csn, csn),
                (None, Some(ender)) => self.sxact(ender.owner.session),
                (None, None) => None,
            }
        } else {
            match version.creation {
                Creation::Settled => None,
                Creation::Committed(at) => self.concurrent_committer(at, csn),
                Creation::InProgress { owner, .. } => self.sxact(owner.session),
            }
        };
        match writer {
            Some(writer) if writer != me => self.handle_conflict_out(me, writer),
            _ => Ok(()),
        }
    }

    /// Returns the SERIALIZABLE transaction with commit sequence number `at`, if the snapshot does
    /// not see that commit.
    fn concurrent_committer(&self, at: u64, snapshot: u64) -> Option<SxactId> {
        if at <= snapshot {
            return None;
        }
        let mut xacts = self.ssi().xacts.iter();
        xacts.find(|x| x.commit_csn == Some(at)).map(|x| x.id)
    }

    /// Handles a reader that did not see the write of a concurrent transaction.
    fn handle_conflict_out(&mut self, me: SxactId, writer: SxactId) -> Result<(), DbError> {
        let reader_xact = self.ssi().find(me);
        let writer_xact = self.ssi().find(writer);
        if writer_xact.doomed {
            return Ok(());
        }
        // A read-only reader can be ordered first, unless the writer has a conflict out to a
        // transaction that the reader has seen.
        let comes_first = reader_xact.read_only
            && writer_xact.is_committed()
            && (!writer_xact.conflict_out || reader_xact.snapshot_at < writer_xact.earliest_out);
        if comes_first || self.ssi().has_conflict(me, writer) {
            return Ok(());
        }
        self.flag_conflict(me, writer, me)
    }
}
