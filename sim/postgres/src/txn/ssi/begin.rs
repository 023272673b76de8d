//! Starts SERIALIZABLE transactions and decides whether a read-only snapshot is safe.
//!
//! A READ ONLY transaction records the writers that are concurrent with it. If all of them end
//! without a conflict out to a transaction that committed before the snapshot, the snapshot is
//! *safe*: the transaction cannot be part of an anomaly and leaves SSI. If any has such a conflict,
//! the snapshot is permanently *unsafe*. `READ ONLY DEFERRABLE` waits for the outcome and takes a
//! new snapshot if it is unsafe.

use rowlock_model::schedule::SessionId;

use super::{Phase, Ssi, Sxact, SxactId, top_xid};
use crate::storage::object::name;
use crate::{Store, Xid};

impl Store {
    /// Registers a transaction that has taken a snapshot of the commits up to `csn`. Nothing is
    /// tracked if the snapshot is safe from the start.
    pub(crate) fn ssi_begin(
        &mut self,
        session: SessionId,
        csn: u64,
        read_only: bool,
        deferrable: bool,
    ) {
        self.ssi_record_conflicts(read_only);
        self.ssi_record_xids();
        let writers = |ssi: &Ssi| {
            let writers = ssi.xacts.iter().filter(|x| {
                !x.is_committed() && !x.declared_read_only && !x.read_only && !x.doomed
            });
            writers.map(|x| x.id).collect::<Vec<SxactId>>()
        };
        let writers = if read_only {
            writers(self.ssi())
        } else {
            Vec::new()
        };
        if read_only && writers.is_empty() {
            return;
        }
        let next = Xid(self.world.counters().xid + 1);
        let oldest = self
            .sessions()
            .filter_map(|s| top_xid(&self.world, s))
            .min();
        let counters = self.world.counters_mut();
        counters.sxact += 1;
        let id = SxactId(counters.sxact);
        let snapshot_at = counters.logical_time;
        let xact = Sxact {
            id,
            session,
            origin_session: session,
            phase: Phase::Active,
            read_only,
            declared_read_only: read_only,
            wrote: false,
            doomed: false,
            is_unsafe: false,
            is_safe: false,
            waits_for_safe_snapshot: read_only && deferrable,
            conflict_out: false,
            earliest_out: 0,
            csn,
            snapshot_at,
            prepared_at: 0,
            committed_at: 0,
            xmin: oldest.unwrap_or(next),
            finished_before: next,
            commit_csn: None,
            xid: None,
            locks: Vec::new(),
        };
        let ssi = self.ssi_mut();
        let at = ssi
            .xacts
            .partition_point(|x| !x.is_committed() && x.session < session);
        ssi.xacts.insert(at, xact);
        let pairs = writers.into_iter().map(|writer| (id, writer));
        ssi.possibly_unsafe.extend(pairs);
    }

    /// Adds the transaction IDs in progress to the footprint, because snapshots and commits compare
    /// them.
    pub(super) fn ssi_record_xids(&mut self) {
        if self.world.footprint.is_on() {
            for session in self.sessions() {
                self.world.footprint.read(name::xid(session));
            }
        }
    }

    /// Returns whether a `DEFERRABLE` session is waiting to learn if its snapshot is safe.
    #[inline]
    pub(crate) fn waits_for_safe_snapshot(&self, session: SessionId) -> bool {
        self.ssi()
            .active_xact(session)
            .is_some_and(|x| x.waits_for_safe_snapshot)
    }

    /// Returns whether the snapshot of a waiting `DEFERRABLE` session is safe, or `None` if that is
    /// undecided.
    pub(crate) fn snapshot_safety(&self, session: SessionId) -> Option<bool> {
        let ssi = self.ssi();
        let Some(xact) = ssi.active_xact(session) else {
            return Some(true);
        };
        if xact.is_unsafe {
            return Some(false);
        }
        let open = ssi
            .possibly_unsafe
            .iter()
            .any(|(reader, _)| *reader == xact.id);
        (!open).then_some(true)
    }

    /// Returns the sessions whose transactions a `DEFERRABLE` session waits for, in ascending
    /// order.
    pub(crate) fn safe_snapshot_blockers(&self, session: SessionId) -> Vec<SessionId> {
        let ssi = self.ssi();
        let Some(xact) = ssi.active_xact(session) else {
            return Vec::new();
        };
        let pairs = ssi.possibly_unsafe.iter().filter(|(r, _)| *r == xact.id);
        let mut blockers: Vec<SessionId> = pairs.map(|(_, w)| ssi.find(*w).session).collect();
        blockers.sort_unstable();
        blockers
    }

    /// Removes the session's transaction from SSI tracking while it continues to run.
    pub(crate) fn ssi_leave(&mut self, session: SessionId) {
        if self.sxact(session).is_some() {
            self.ssi_end(session, None);
        }
    }
}
