//! MVCC snapshots, which determine the commits that a statement sees.

use std::hash::Hash;

use rowlock_engine::world::{Digest, World};
use rowlock_model::schedule::SessionId;

use crate::{Object, Store};

/// An MVCC snapshot. It sees everything committed up to `csn` and its own transaction's writes from
/// commands before `cid`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The commit sequence number of the last visible commit.
    pub csn: u64,
    /// The ID of the command that runs under this snapshot. Its writes are stamped with this ID and
    /// are invisible to the command itself.
    pub cid: u32,
}

impl Snapshot {
    /// Adds the snapshot to a digest. Only the command ID is hashed, because the digests of the
    /// versions already record which commits the snapshot misses.
    pub fn digest(&self, _world: &World<Object>, digest: &mut Digest) {
        self.cid.hash(digest);
    }
}

impl Store {
    /// Takes a current snapshot for `session`. The versions that it sees are retained until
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

    /// Returns `snapshot` with the transaction's current command ID, so that a later statement of a
    /// REPEATABLE READ transaction sees the writes of earlier ones. The result is not registered
    /// again.
    pub fn renew_snapshot(&self, session: SessionId, snapshot: Snapshot) -> Snapshot {
        Snapshot {
            csn: snapshot.csn,
            cid: self.xact(session).command,
        }
    }

    /// Releases a snapshot from [`take_snapshot`](Self::take_snapshot) and removes the versions
    /// that only it could see.
    pub fn drop_snapshot(&mut self, session: SessionId, snapshot: Snapshot) {
        let snapshots = &mut self.xact_mut(session).snapshots;
        if let Some(at) = snapshots.iter().rposition(|csn| *csn == snapshot.csn) {
            snapshots.remove(at);
            self.world.counters_mut().snapshot_count -= 1;
            self.clear_xmin(session);
            self.settle_commits();
        }
    }

    /// Sets the session's `xmin` for the system views. Parse analysis already runs under a
    /// snapshot, so the views show an `xmin` while a statement waits for its table locks.
    #[inline]
    pub(crate) fn record_xmin(&mut self, session: SessionId) {
        if self.tracks_views() && self.xact(session).snapshots.is_empty() {
            self.xact_mut(session).xmin = Some(self.xid_bounds().0);
        }
    }

    /// Clears the session's `xmin` once it holds no snapshot.
    pub(crate) fn clear_xmin(&mut self, session: SessionId) {
        let xact = self.xact(session);
        if xact.xmin.is_some() && xact.snapshots.is_empty() {
            self.xact_mut(session).xmin = None;
        }
    }

    /// Releases all snapshots of a session and returns whether it had any. The caller must then
    /// settle commits.
    #[inline]
    pub(crate) fn release_snapshots(&mut self, session: SessionId) -> bool {
        let xact = self.xact_mut(session);
        xact.xmin = None;
        xact.snapshot_schema = None;
        let forgotten = xact.snapshots.len();
        xact.snapshots.clear();
        if forgotten > 0 {
            self.world.counters_mut().snapshot_count -= forgotten as u32;
        }
        forgotten > 0
    }

    /// Records that a snapshot outlives the step that took it, as at REPEATABLE READ or when a
    /// statement waits. The step then depends on the commit order.
    pub fn record_long_lived_snapshot(&mut self) {
        self.world
            .footprint
            .read(crate::storage::object::name::COMMITS);
    }

    /// Records the schema that the session's transaction snapshot sees.
    pub(crate) fn record_snapshot_schema(&mut self, session: SessionId) {
        let schema = self.catalog().content_hash();
        self.xact_mut(session).snapshot_schema = Some(schema);
    }

    /// Returns whether the schema may have changed since the session took its transaction snapshot.
    /// Old versions of the schema are not kept, so the system catalogs cannot be read then.
    pub(crate) fn has_stale_catalog(&mut self, session: SessionId) -> bool {
        Some(self.catalog().content_hash()) != self.xact(session).snapshot_schema
    }

    /// Returns the commit sequence number of the oldest registered snapshot, or `None` if no
    /// snapshot is registered.
    #[inline]
    pub(crate) fn horizon(&self) -> Option<u64> {
        if self.world.counters().snapshot_count == 0 {
            return None;
        }
        let retained = self
            .sessions()
            .flat_map(|session| &self.xact(session).snapshots);
        retained.min().copied()
    }
}
