//! The locks as `pg_locks` lists them.
//!
//! A server lists first, session by session, what it keeps in the session itself (its *fast path*: weak
//! locks of up to 16 relations, and the lock on its virtual transaction id), then everything in the
//! common table, which has no order that means anything.
//!
//! Locks that nobody could tell apart from others in any way but by looking at the view are noted
//! only if somebody does ([`Store::show_views`]): those of indexes, and which locks were moved to the
//! common table.

use rowlock_model::schedule::SessionId;

use super::{LockMode, LockModeSet, LockScope, Tag, WaitRecord};
use crate::storage::object::{Key, name};
use crate::txn::two_phase::is_dummy_session;
use crate::{Object, RelId, Store, Xid};

/// How many relations a session can lock by its fast path.
const FAST_PATH_SLOTS: usize = 16;

/// The modes that the fast path takes.
const FAST_PATH_MODES: [LockMode; 3] = [
    LockMode::AccessShare,
    LockMode::RowShare,
    LockMode::RowExclusive,
];

/// Tables and indexes of the whole server that `pg_stat_activity` reads.
pub(crate) const SHARED_RELATIONS: [(&str, u32); 6] = [
    ("pg_database", 1_262),
    ("pg_authid", 1_260),
    ("pg_database_datname_index", 2_671),
    ("pg_database_oid_index", 2_672),
    ("pg_authid_rolname_index", 2_676),
    ("pg_authid_oid_index", 2_677),
];

/// Whether a relation belongs to the whole server, not to the database.
pub(crate) fn is_shared(relation: RelId) -> bool {
    SHARED_RELATIONS.iter().any(|(_, id)| *id == relation.0)
}

/// A row of `pg_locks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldLock {
    /// On what.
    pub tag: Tag,
    /// Whose it is.
    pub session: SessionId,
    /// The mode.
    pub mode: LockMode,
    /// Held, or waited for.
    pub granted: bool,
    /// Held by the fast path.
    pub fast_path: bool,
}

impl Store {
    /// Some program looks at the server's views: from now on the store keeps what only they show, and
    /// it counts in the fingerprint. Not undone.
    pub fn track_views(&mut self) {
        if !self.tracks_views {
            self.track_exact_ids();
            self.tracks_views = true;
        }
    }

    /// 0: fingerprints know roles only; 1: transaction ids and places of rows count; 2: what the views
    /// show counts as well.
    pub(crate) fn fingerprint_detail(&self) -> u64 {
        u64::from(self.world.is_exact()) + u64::from(self.tracks_views)
    }

    /// Whether anybody looks at the server's views.
    #[inline]
    pub(crate) fn tracks_views(&self) -> bool {
        self.tracks_views
    }

    /// A step begins that may change what the views show, if anybody looks at them.
    pub(crate) fn record_view_write(&mut self) {
        if self.tracks_views {
            self.world.footprint.write(name::VIEWS);
        }
    }

    /// A step reads a view, or what a view would show.
    pub(crate) fn record_view_read(&mut self) {
        self.world.footprint.read(name::VIEWS);
    }

    /// Lists a lock that is granted in any case, for the views.
    #[inline]
    pub(crate) fn record_lock_for_views(&mut self, session: SessionId, tag: Tag, mode: LockMode) {
        if self.tracks_views && !self.holds(session, tag, mode) {
            self.record_held_lock(session, tag, mode, LockScope::Transaction);
        }
    }

    /// Weak locks on a relation are in the common table from now on, because somebody has or wants a
    /// strong one; they stay there.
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

    /// Every lock held and waited for, each once, as `pg_locks` lists them. SIREAD locks are in
    /// [`read_locks`](Self::read_locks).
    pub fn locks(&self) -> Vec<HeldLock> {
        let mut fast = Vec::new();
        let mut main_table = Vec::new();
        // A session that connects later has an earlier place.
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
        // The places of the fast path are filled from the last to the first.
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

    /// The locks that a session holds, with those of indexes one by one.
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
            // The id of a released savepoint is locked no longer.
            if level.has_own_xid {
                let own = level.xids.first();
                all.extend(own.map(|xid| (Tag::Transaction(*xid), LockMode::Exclusive)));
            }
        }
        if !is_dummy_session(session)
            && let Some(flight) = &self.session(session).pending
        {
            // An INSERT locks indexes for itself only.
            for table in &flight.insert_targets {
                let indexes = self.indexes_of(*table).into_iter();
                all.extend(indexes.map(|index| (Tag::Relation(index), LockMode::RowExclusive)));
            }
        }
        all.extend(&xact.session_locks);
        all
    }

    /// What a session waits for, as a row of `pg_locks`.
    pub(crate) fn awaited_lock(&self, session: SessionId) -> Option<HeldLock> {
        let WaitRecord {
            tag, mode, granted, ..
        } = self.xact(session).wait?;
        let tag = match tag {
            // Who waited for a savepoint that was released waits for its parent.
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

    /// The transaction id under which a transaction, or the parent of a released savepoint, is locked.
    fn locked_xid(&self, xid: Xid) -> Xid {
        let owner = self.xid_owner(xid);
        let level = owner.and_then(|o| self.xact(o.session).levels.get(usize::from(o.level)));
        match level {
            Some(level) if level.has_own_xid => level.xids[0],
            _ => xid,
        }
    }

    /// The indexes of a table that everybody knows, in the order in which they are locked.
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
