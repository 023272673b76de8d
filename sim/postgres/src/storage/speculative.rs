//! The state of a row version whose index entries are still being written: speculative insertions,
//! and entries in exclusion constraints.

use rowlock_model::schedule::SessionId;

use super::object::name;
use crate::lock::LockRequestResult;
use crate::{
    Entry, LockMode, LockScope, RelId, StatementJournal, Store, Tag, VersionId, WaitPolicy, Xid,
};

/// Returns whether an operation without a result has yet to be performed, and records it.
fn is_first_execution(run: &mut StatementJournal, operation: &str) -> bool {
    match run.replay() {
        Some(Entry::Done) => false,
        Some(other) => panic!("expected {operation} in the journal, found {other:?}"),
        None => {
            run.record(Entry::Done);
            true
        }
    }
}

impl Store {
    /// Marks a version as speculatively inserted, or confirms it and wakes the sessions that wait
    /// for that.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn set_speculative(
        &mut self,
        run: &mut StatementJournal,
        version: VersionId,
        speculative: bool,
    ) {
        if !is_first_execution(run, "a speculative insertion marker") {
            return;
        }
        self.version_mut(version).speculative = speculative;
        if !speculative {
            self.record_entries_changed(version);
            self.release_awaited(Tag::Speculative(self.version(version).xmin));
        }
    }

    /// Removes the version of a failed speculative insertion with its index entries, and wakes the
    /// sessions that wait for it.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn retract(&mut self, run: &mut StatementJournal, version: VersionId) {
        if !is_first_execution(run, "a retraction") {
            return;
        }
        run.mark_retracted(version);
        self.record_entries_changed(version);
        self.trace_undone(run.session, 0, &[version]);
        self.forget_touched(run.session, version);
        self.remove_version(version);
        self.touch_waiters();
    }

    /// Adds to the footprint that the checks of other sessions now see a version differently.
    fn record_entries_changed(&mut self, version: VersionId) {
        if !self.world.footprint.is_on() {
            return;
        }
        for name in self.key_names(version) {
            self.world.footprint.write(name);
        }
        let table = self.version(version).table;
        let position = self.version(version).position;
        // An exclusion check scans the table, so the positions in such a table are not hidden.
        if !self.world.hides_order_of(table.0) {
            self.world.footprint.write(name::row_lock(table, position));
        }
    }

    /// Waits for the transaction `xid` that has created or deleted the version `other`, or only for
    /// the end of its speculative insertion. `own` is the version that the session is writing.
    /// Returns `true` if there is nothing to wait for.
    pub(super) fn wait_for_writer(
        &mut self,
        session: SessionId,
        xid: Xid,
        other: VersionId,
        own: Option<VersionId>,
    ) -> bool {
        if !self.version(other).speculative {
            return self.wait_for_xid(session, xid, [own, None]);
        }
        let request = self.request(
            session,
            Tag::Speculative(xid),
            LockMode::Share,
            LockScope::Transaction,
            WaitPolicy::Block,
            [own, None],
        );
        debug_assert_eq!(request, LockRequestResult::Queued);
        false
    }

    /// Sets the number of exclusion constraints, counted from the newest, in which a new version
    /// has no entry yet.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub(crate) fn set_missing_exclusions(
        &mut self,
        run: &mut StatementJournal,
        version: VersionId,
        missing: usize,
    ) {
        if is_first_execution(run, "an entry of an exclusion constraint") {
            let version = self.version_mut(version);
            version.missing_exclusions = u16::try_from(missing).unwrap_or(u16::MAX);
            let table = version.table;
            self.world.footprint.write(name::exclusions(table));
        }
    }

    /// Returns the versions that have an entry in the exclusion constraint of `table` that has
    /// `newer` constraints after it.
    pub(crate) fn exclusion_entries(&mut self, table: RelId, newer: usize) -> Vec<VersionId> {
        self.world.footprint.read(name::exclusions(table));
        let mut versions = self.scan(table).to_vec();
        versions.retain(|id| usize::from(self.version(*id).missing_exclusions) <= newer);
        versions
    }
}
