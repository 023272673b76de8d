//! Lists locks in the form and order of `pg_locks`.
//!
//! The server first lists each session's *fast-path* locks: weak locks on up to 16 relations and
//! the lock on its virtual transaction ID. It then lists the main lock table, whose order is
//! arbitrary.
//!
//! Details that are observable only through the view are index locks and which locks were moved to
//! the main lock table. A search tracks them only if a program reads the view (see
//! [`Store::track_views`]).

use rowlock_model::schedule::SessionId;

use super::{LockMode, LockModeSet, LockScope, Tag, WaitRecord};
use crate::storage::object::{Key, name};
use crate::txn::two_phase::is_dummy_session;
use crate::{Object, RelId, Store, Xid};

/// The number of relations that a session can lock through the fast path
/// (`FP_LOCK_SLOTS_PER_BACKEND`).
const FAST_PATH_SLOTS: usize = 16;

/// The modes that are eligible for the fast path.
const FAST_PATH_MODES: [LockMode; 3] = [
    LockMode::AccessShare,
    LockMode::RowShare,
    LockMode::RowExclusive,
];

/// The shared catalogs and indexes that `pg_stat_activity` reads.
pub(crate) const SHARED_RELATIONS: [(&str, u32); 6] = [
    ("pg_database", 1_262),
    ("pg_authid", 1_260),
    ("pg_database_datname_index", 2_671),
    ("pg_database_oid_index", 2_672),
    ("pg_authid_rolname_index", 2_676),
    ("pg_authid_oid_index", 2_677),
];

/// Returns whether a relation is shared by all databases.
pub(crate) fn is_shared(relation: RelId) -> bool {
    SHARED_RELATIONS.iter().any(|(_, id)| *id == relation.0)
}

/// A row of `pg_locks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldLock {
    /// The locked object.
    pub tag: Tag,
    /// The session that holds or awaits the lock.
    pub session: SessionId,
    /// The mode.
    pub mode: LockMode,
    /// Whether the lock is held rather than awaited.
    pub granted: bool,
    /// Whether the lock is held through the fast path.
    pub fast_path: bool,
}

impl Store {
    /// Declares that a program reads system views. From now on, the store tracks the state that
    /// only these views expose and includes it in the fingerprint. Undo does not revert this.
    pub fn track_views(&mut self) {
        self.track_exact_ids();
        self.tracks_views = true;
    }

    /// Returns the fingerprint's level of detail. At 0, identifiers count only by their role. At 1,
    /// transaction IDs and tuple locations count too. At 2, so does the state that system views
    /// expose.
    pub(crate) fn fingerprint_detail(&self) -> u64 {
        u64::from(self.world.is_exact()) + u64::from(self.tracks_views)
    }

    /// Returns whether the data of the system views is maintained.
    #[inline]
    pub(crate) fn tracks_views(&self) -> bool {
        self.tracks_views
    }

    /// Records in the footprint that the step may change the system views, if any program reads
    /// them.
    pub(crate) fn record_view_write(&mut self) {
        if self.tracks_views {
            self.world.footprint.write(name::VIEWS);
        }
    }

    /// Records in the footprint that the step reads a system view or equivalent state.
    pub(crate) fn record_view_read(&mut self) {
        self.world.footprint.read(name::VIEWS);
    }

    /// Records a lock that is always granted, so that it appears in the system views.
    #[inline]
    pub(crate) fn record_lock_for_views(&mut self, session: SessionId, tag: Tag, mode: LockMode) {
        if self.tracks_views && !self.holds(session, tag, mode) {
            self.record_held_lock(session, tag, mode, LockScope::Transaction);
        }
    }

    /// Moves weak relation locks to the main lock table because a session holds or requests a
    /// strong lock. They never move back.
    pub(super) fn leave_fast_path(&mut self, session: SessionId, tag: Tag, modes: LockModeSet) {
        if !self.tracks_views {
            return;
        }
        for mode in FAST_PATH_MODES {
            let lock = (tag, mode);
            if modes.contains(mode)
                && tag.is_weak(mode)
                && !self.xact(session).main_table_locks.contains(&lock)
            {
                self.xact_mut(session).main_table_locks.push(lock);
            }
        }
    }

    /// Returns every held and awaited lock once, as `pg_locks` lists them. SIREAD locks are
    /// returned by [`read_locks`](Self::read_locks).
    pub fn locks(&self) -> Vec<HeldLock> {
        let mut fast = Vec::new();
        let mut main_table = Vec::new();
        // Sessions that connected later are listed first.
        let mut sessions: Vec<SessionId> = self.sessions().collect();
        sessions.reverse();
        for session in sessions {
            self.list_session(session, &mut fast, &mut main_table);
        }
        main_table.sort_unstable();
        main_table.dedup();
        fast.append(&mut main_table);
        fast
    }

    fn list_session(
        &self,
        session: SessionId,
        fast: &mut Vec<HeldLock>,
        main_table: &mut Vec<HeldLock>,
    ) {
        let xact = self.xact(session);
        let row = |tag, mode, fast| HeldLock {
            tag,
            session,
            mode,
            granted: true,
            fast_path: fast,
        };
        // Fast-path slots are filled from last to first.
        let mut slots: Vec<(RelId, Vec<LockMode>)> = Vec::new();
        for (tag, mode) in self.expanded_locks(session) {
            let fast_slot = match tag {
                Tag::Relation(rel)
                    if !is_dummy_session(session)
                        && tag.is_weak(mode)
                        && !is_shared(rel)
                        && !xact.main_table_locks.contains(&(tag, mode)) =>
                {
                    match slots.iter().position(|(held, _)| *held == rel) {
                        None if slots.len() < FAST_PATH_SLOTS => {
                            slots.push((rel, Vec::new()));
                            Some(slots.len() - 1)
                        }
                        fast_slot => fast_slot,
                    }
                }
                _ => None,
            };
            match fast_slot {
                Some(at) => slots[at].1.push(mode),
                None => main_table.push(row(tag, mode, false)),
            }
        }
        for (rel, mut modes) in slots.into_iter().rev() {
            modes.sort_unstable();
            modes.dedup();
            let rows = modes.into_iter();
            fast.extend(rows.map(|mode| row(Tag::Relation(rel), mode, true)));
        }
        main_table.extend(self.awaited_lock(session));
        if xact.is_open() && !is_dummy_session(session) {
            let tag = Tag::Virtual(session);
            let is_awaited = self.world.find(tag.key()).is_some();
            let to = if is_awaited { main_table } else { &mut *fast };
            to.push(row(tag, LockMode::Exclusive, !is_awaited));
        }
    }

    /// Returns the locks that a session holds, with one entry per index lock.
    fn expanded_locks(&self, session: SessionId) -> Vec<(Tag, LockMode)> {
        let xact = self.xact(session);
        let mut all = Vec::new();
        for level in &xact.levels {
            for (tag, mode) in &level.locks {
                match tag {
                    Tag::Indexes(table) => {
                        let indexes = self.indexes_of(*table).into_iter();
                        all.extend(indexes.map(|index| (Tag::Relation(index), *mode)));
                    }
                    tag => all.push((*tag, *mode)),
                }
            }
            let touched = level.touched.iter().map(|version| self.version(*version));
            let speculative = touched.filter(|version| version.speculative);
            all.extend(speculative.map(|row| (Tag::Speculative(row.xmin), LockMode::Exclusive)));
            // A released subtransaction does not keep the lock on its ID.
            if level.has_own_xid {
                let first_xid = level.xids.first();
                all.extend(first_xid.map(|xid| (Tag::Transaction(*xid), LockMode::Exclusive)));
            }
        }
        if !is_dummy_session(session)
            && let Some(pending) = &self.session(session).pending
        {
            // An INSERT holds its index locks only until the statement ends.
            for table in &pending.insert_targets {
                let indexes = self.indexes_of(*table).into_iter();
                all.extend(indexes.map(|index| (Tag::Relation(index), LockMode::RowExclusive)));
            }
        }
        all.extend(&xact.session_locks);
        all
    }

    /// Returns the lock that a session is waiting for, as a row of `pg_locks`.
    pub(crate) fn awaited_lock(&self, session: SessionId) -> Option<HeldLock> {
        let WaitRecord {
            tag, mode, granted, ..
        } = self.xact(session).wait?;
        let tag = match tag {
            // A session that waited for a released subtransaction now waits for its parent.
            Tag::Transaction(xid) => Tag::Transaction(self.locked_xid(xid)),
            tag => tag,
        };
        (!granted).then_some(HeldLock {
            tag,
            session,
            mode,
            granted: false,
            fast_path: false,
        })
    }

    /// Returns the ID under which `xid` is currently locked: its own, or its parent's if the
    /// subtransaction was released.
    fn locked_xid(&self, xid: Xid) -> Xid {
        let owner = self.xid_owner(xid);
        let level = owner.and_then(|o| self.xact(o.session).levels.get(usize::from(o.level)));
        match level {
            Some(level) if level.has_own_xid => level.xids[0],
            _ => xid,
        }
    }

    /// Returns the committed indexes of a table in locking order.
    fn indexes_of(&self, table: RelId) -> Vec<RelId> {
        let slot = self.world.find(Key::Heap(table));
        let Some(Object::Heap(heap)) = slot.map(|slot| self.world.read(slot)) else {
            return Vec::new();
        };
        let is_new = |index: &RelId| {
            let levels = |s: SessionId| self.xact(s).levels.iter();
            self.sessions().any(|s| {
                levels(s).any(|level| level.relations().is_some_and(|r| r.created.contains(index)))
            })
        };
        let mut indexes: Vec<RelId> = heap.indexes.to_vec();
        indexes.retain(|index| !is_new(index));
        indexes.sort_unstable();
        indexes
    }
}
