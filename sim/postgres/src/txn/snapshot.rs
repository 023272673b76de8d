//! Snapshots: which commits a statement sees.

use std::hash::Hash;

use crate::{Object, Store};
use rowlock_engine::world::{Digest, World};
use rowlock_model::schedule::SessionId;

/// What a statement sees: everything committed up to `csn`, and what its own transaction wrote in
/// commands before `cid`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The last commit that is seen. Commits are numbered in their order.
    pub csn: u64,
    /// The command of the own transaction that runs under this snapshot; what it writes is stamped
    /// with this number and not seen by itself.
    pub cid: u32,
}

impl Snapshot {
    /// Adds the snapshot to a digest. Which commits it misses is told by the versions that carry
    /// them, so only the command counts.
    pub fn digest(&self, _world: &World<Object>, digest: &mut Digest) {
        self.cid.hash(digest);
    }
}

impl Store {
    /// Takes a snapshot of now for `session` and keeps what it sees alive until
    /// [`drop_snapshot`](Self::drop_snapshot) or the end of the transaction.
    pub fn take_snapshot(&mut self, session: SessionId) -> Snapshot {
        let counters = self.world.counters_mut();
        counters.snapshot_count += 1;
        let csn = counters.csn;
        self.record_xmin(session);
        let xact = self.xact_mut(session);
        xact.snapshots.push(csn);
        Snapshot {
            csn,
            cid: xact.command,
        }
    }

    /// The same view with the transaction's present command id: a later statement of a REPEATABLE
    /// READ transaction sees what earlier ones wrote. Not registered again.
    pub fn renew_snapshot(&self, session: SessionId, snapshot: Snapshot) -> Snapshot {
        Snapshot {
            csn: snapshot.csn,
            cid: self.xact(session).command,
        }
    }

    /// Lets go of a snapshot taken by [`take_snapshot`](Self::take_snapshot); versions that only it
    /// could see are removed.
    pub fn drop_snapshot(&mut self, session: SessionId, snapshot: Snapshot) {
        let snapshots = &mut self.xact_mut(session).snapshots;
        if let Some(at) = snapshots.iter().rposition(|csn| *csn == snapshot.csn) {
            snapshots.remove(at);
            self.world.counters_mut().snapshot_count -= 1;
            self.clear_xmin(session);
            self.settle_commits();
        }
    }

    /// A statement is analysed under a snapshot of its own already: while it waits for the lock of
    /// its table, views show an `xmin`.
    #[inline]
    pub(crate) fn record_xmin(&mut self, session: SessionId) {
        if self.tracks_views() && self.xact(session).snapshots.is_empty() {
            self.xact_mut(session).xmin = Some(self.xid_bounds().0);
        }
    }

    /// Once no snapshot is kept, no transaction is kept in mind either.
    pub(crate) fn clear_xmin(&mut self, session: SessionId) {
        let xact = self.xact(session);
        if xact.xmin.is_some() && xact.snapshots.is_empty() {
            self.xact_mut(session).xmin = None;
        }
    }

    /// Lets go of all snapshots of a session; whether there were any. The caller settles commits.
    #[inline]
    pub(crate) fn release_snapshots(&mut self, session: SessionId) -> bool {
        let xact = self.xact_mut(session);
        xact.xmin = None;
        let forgotten = xact.snapshots.len();
        xact.snapshots.clear();
        if forgotten > 0 {
            self.world.counters_mut().snapshot_count -= forgotten as u32;
        }
        forgotten > 0
    }

    /// To be called when a snapshot outlives the step that took it (REPEATABLE READ, or a statement
    /// that waits): from then on it depends on the order of commits.
    pub fn record_long_lived_snapshot(&mut self) {
        self.world
            .footprint
            .read(crate::storage::object::name::COMMITS);
    }

    /// The oldest commit number up to which every kept snapshot sees everything, and whether any
    /// snapshot is kept at all.
    #[inline]
    pub(crate) fn horizon(&self) -> Option<u64> {
        if self.world.counters().snapshot_count == 0 {
            return None;
        }
        let kept = self
            .sessions()
            .flat_map(|session| &self.xact(session).snapshots);
        kept.min().copied()
    }
}
