//! Heap storage. A table is a list of tuple versions in insertion order.

use std::cell::{Cell, OnceCell};
use std::ops::Deref;
use std::rc::Rc;

use rowlock_engine::trace::TraceEvent;
use rowlock_engine::world::{Digest, Slot, World};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Row, Value};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use super::object::{Key, name};
use super::version::{Creation, Deletion, Hold};
use crate::txn::ssi::{PageFill, row_size};
use crate::txn::xact::RelationChanges;
use crate::{
    Entry, Holder, Object, RelId, Snapshot, StatementJournal, Store, Tag, Version, VersionId, Xid,
};

/// The tuple versions of a table, in physical order.
#[derive(Clone, Debug)]
pub struct Heap {
    /// The table's OID.
    pub rel: RelId,
    /// The tuple versions.
    pub items: Vec<VersionId>,
    /// The table's indexes.
    pub indexes: SmallVec<RelId, 4>,
    /// The fill level of the table's pages.
    pub filled: PageFill,
}

impl Heap {
    pub(crate) fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        digest.word(u64::from(self.rel.0));
        digest.word(self.items.len() as u64);
        for index in &self.indexes {
            // An index that never had an entry has no root page. The rest of its state follows from
            // the rows.
            if let Some(Object::Index(index)) =
                world.find(Key::Index(*index)).map(|slot| world.read(slot))
            {
                digest.word(u64::from(index.has_root));
            }
        }
        if world.hides_order_of(self.rel.0) {
            digest.wide(self.unordered_digest(world));
            return;
        }
        for item in &self.items {
            if let Object::Version(version) = world.read(*item) {
                version.digest(world, digest);
            }
        }
        // HOT chains keep their position in index scans, so hash that order too if it differs from
        // the physical one.
        let root = |item: &VersionId| match world.read(*item) {
            Object::Version(version) => version.root,
            _ => 0,
        };
        if !self.items.is_sorted_by_key(root) {
            let items = self.items.iter().enumerate();
            let mut order: SmallVec<(u64, usize), 8> =
                items.map(|(at, item)| (root(item), at)).collect();
            order.sort_unstable();
            for (_, at) in order {
                digest.word(at as u64);
            }
        }
    }

    /// Returns an order-independent digest of all versions. Each version refers to its successor by
    /// name rather than by position.
    fn unordered_digest(&self, world: &World<Object>) -> u128 {
        let versions = || {
            self.items
                .iter()
                .filter_map(|item| version_in(world, *item))
        };
        let mut equals: FxHashMap<u128, u64> = FxHashMap::default();
        let is_long = self.items.len() > 16;
        let mut sum = 0u128;
        for (at, version) in versions().enumerate() {
            let ordinal = if is_long {
                let count = equals.entry(version.row_digest()).or_default();
                *count += 1;
                *count - 1
            } else {
                count_equal_rows(versions().take(at), version.row_digest())
            };
            let mut digest = Digest::new(202);
            digest.word(ordinal);
            version.digest(world, &mut digest);
            sum = sum.wrapping_add(digest.finish128());
        }
        sum
    }

    /// Returns a name for a version that does not depend on row order: its row value and the number
    /// of earlier versions with an equal value. The versions of one row appear in the order in
    /// which they replace each other.
    fn canonical_name(&self, world: &World<Object>, id: VersionId, version: &Version) -> u64 {
        let before = self.items.iter().take_while(|item| **item != id);
        let before = before.filter_map(|item| version_in(world, *item));
        let mut digest = Digest::new(204);
        let name = version.row_name(world);
        digest.wide(name);
        digest.word(before.filter(|v| v.row_name(world) == name).count() as u64);
        digest.finish128() as u64
    }

    /// Returns whether any version is being created, locked or deleted by a session, or is still
    /// invisible to some snapshot.
    pub(crate) fn references_sessions(&self, world: &World<Object>) -> bool {
        let mut items = self.items.iter();
        items.any(|item| matches!(world.read(*item), Object::Version(v) if !v.is_settled()))
    }

    /// Returns whether any row contains a timestamp.
    pub(crate) fn has_timestamps(&self, world: &World<Object>) -> bool {
        let mut versions = self
            .items
            .iter()
            .filter_map(|item| version_in(world, *item));
        versions.any(|version| version.has_timestamps())
    }

    /// Returns the rank of the version at `position`.
    fn rank(&self, world: &World<Object>, position: u64) -> usize {
        self.items.partition_point(
            |item| matches!(world.read(*item), Object::Version(v) if v.position < position),
        )
    }
}

fn version_in(world: &World<Object>, id: VersionId) -> Option<&Version> {
    match world.read(id) {
        Object::Version(version) => Some(version),
        _ => None,
    }
}

fn count_equal_rows<'a>(versions: impl Iterator<Item = &'a Version>, row_digest: u128) -> u64 {
    versions.filter(|v| v.row_digest() == row_digest).count() as u64
}

/// The versions of a table at the start of a scan. Later changes are not reflected.
#[derive(Clone, Debug)]
pub struct Items(Rc<Object>);

impl Deref for Items {
    type Target = [VersionId];

    fn deref(&self) -> &[VersionId] {
        match &*self.0 {
            Object::Heap(heap) => &heap.items,
            _ => &[],
        }
    }
}

impl Store {
    /// Creates an empty table, which is removed again if the transaction of `session` rolls back.
    ///
    /// # Panics
    /// Panics if the OID is in use or no transaction is open.
    pub fn create_heap(&mut self, session: SessionId, rel: RelId) {
        self.world.footprint.write(name::CATALOG);
        self.world.create(
            Some(Key::Heap(rel)),
            Object::Heap(Heap {
                rel,
                items: Vec::new(),
                indexes: SmallVec::new(),
                filled: PageFill::default(),
            }),
        );
        self.relation_changes_mut(session).created.push(rel);
    }

    /// Drops a table with its indexes, an index or a sequence. Takes effect when the transaction of
    /// `session` commits.
    ///
    /// # Panics
    /// Panics if no transaction is open.
    pub fn drop_relation(&mut self, session: SessionId, rel: RelId) {
        self.world.footprint.write(name::CATALOG);
        self.relation_changes_mut(session).dropped.push(rel);
    }

    /// Returns the mutable record of relation-level changes at the transaction's innermost nesting
    /// level.
    pub(crate) fn relation_changes_mut(&mut self, session: SessionId) -> &mut RelationChanges {
        match self.xact_mut(session).levels.last_mut() {
            Some(level) => level.relations_mut(),
            None => panic!("{session:?} has no transaction"),
        }
    }

    /// Removes a relation with its rows and indexes.
    pub(crate) fn remove_relation(&mut self, rel: RelId) {
        self.world.footprint.write(name::CATALOG);
        if let Some(slot) = self.world.find(Key::Heap(rel)) {
            let Object::Heap(heap) = self.world.read(slot) else {
                panic!("{rel:?} is not a table")
            };
            let items = heap.items.clone();
            let indexes = heap.indexes.clone();
            for item in items {
                self.world.remove(item);
            }
            for index in indexes {
                self.remove_index(index);
            }
            self.world.remove(slot);
        }
        self.remove_index(rel);
        if let Some(slot) = self.world.find(Key::Sequence(rel)) {
            self.world.remove(slot);
        }
    }

    #[inline(always)]
    pub(crate) fn heap_slot(&self, rel: RelId) -> Slot {
        match self.world.find(Key::Heap(rel)) {
            Some(slot) => slot,
            None => Key::Heap(rel).panic_missing(),
        }
    }

    #[inline(always)]
    pub(crate) fn heap(&self, rel: RelId) -> &Heap {
        match self.world.read(self.heap_slot(rel)) {
            Object::Heap(heap) => heap,
            other => other.panic_wrong_kind("a table"),
        }
    }

    pub(crate) fn heap_mut(&mut self, rel: RelId) -> &mut Heap {
        let slot = self.heap_slot(rel);
        match self.world.write(slot) {
            Object::Heap(heap) => heap,
            other => other.panic_wrong_kind("a table"),
        }
    }

    /// Returns all versions of a table in physical order, for a sequential scan. The step becomes
    /// dependent on every commit that writes the table.
    ///
    /// # Panics
    /// Panics if the table does not exist.
    pub fn scan(&mut self, rel: RelId) -> Items {
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::table(rel));
        }
        self.mark_order_observed(rel);
        self.scan_unrecorded(rel)
    }

    /// Like [`scan`](Self::scan), for a read that no statement makes.
    pub(crate) fn scan_unrecorded(&mut self, rel: RelId) -> Items {
        Items(self.world.share(self.heap_slot(rel)))
    }

    /// Returns a canonical name for a version, which its ID is not: its rank in the heap, or a
    /// digest of its row if row order is abstracted away.
    pub fn rank(world: &World<Object>, version: VersionId) -> u64 {
        if world.is_present(version)
            && let Object::Version(found) = world.read(version)
            && world.hides_order_of(found.table.0)
            && let Some(heap) = world.find(Key::Heap(found.table))
            && let Object::Heap(heap) = world.read(heap)
        {
            return heap.canonical_name(world, version, found);
        }
        Store::heap_rank(world, version)
    }

    /// Returns the rank of a version in its heap.
    pub(crate) fn heap_rank(world: &World<Object>, version: VersionId) -> u64 {
        if !world.is_present(version) {
            return u64::MAX;
        }
        let Object::Version(version) = world.read(version) else {
            return u64::MAX;
        };
        match world.find(Key::Heap(version.table)).map(|h| world.read(h)) {
            Some(Object::Heap(heap)) => heap.rank(world, version.position) as u64,
            _ => u64::MAX,
        }
    }

    /// Returns the `ctid` of a version as page and item number.
    pub fn ctid(&self, version: VersionId) -> (u32, u32) {
        self.version(version).ctid
    }

    /// Allocates the `ctid` of the next row, on the table's last page if it has room. The slots of
    /// removed rows are not reused, as on a server that is never vacuumed.
    fn allocate_ctid(&mut self, rel: RelId, size: usize) -> (u32, u32) {
        let filled = &mut self.heap_mut(rel).filled;
        *filled = filled.with_row(size);
        (filled.page, filled.items)
    }

    /// Returns whether a version is visible to `session` under `snapshot`.
    #[inline]
    pub fn visible(&self, session: SessionId, snapshot: &Snapshot, version: VersionId) -> bool {
        let version = self.version(version);
        let created = match version.creation {
            Creation::Settled => true,
            Creation::Committed(csn) => csn <= snapshot.csn,
            Creation::InProgress { owner, cid } => owner.session == session && cid < snapshot.cid,
        };
        if !created
            || version
                .deletion
                .is_some_and(|death| death.csn <= snapshot.csn)
        {
            return false;
        }
        let deleted_by_self = |holder: &Holder| {
            holder.owner.session == session
                && holder.hold.command().is_some_and(|cid| cid < snapshot.cid)
        };
        !version.holders.iter().any(deleted_by_self)
    }

    /// Returns whether a version is visible in the latest state: created by a committed transaction
    /// or by `session`, and deleted by neither. Used for invariants (with `session` set to `None`)
    /// and for foreign key checks, which look past a REPEATABLE READ snapshot.
    pub fn live(&self, session: Option<SessionId>, version: VersionId) -> bool {
        let version = self.version(version);
        let created = match version.creation {
            Creation::Settled | Creation::Committed(_) => true,
            Creation::InProgress { owner, .. } => Some(owner.session) == session,
        };
        let ended = |holder: &Holder| {
            Some(holder.owner.session) == session && holder.hold.command().is_some()
        };
        created && version.deletion.is_none() && !version.holders.iter().any(ended)
    }

    /// Inserts a row under the command ID of `snapshot`. The caller must then call
    /// [`index_insert`](Self::index_insert) for every index.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position or no transaction is open.
    pub fn insert(
        &mut self,
        run: &mut StatementJournal,
        snapshot: &Snapshot,
        rel: RelId,
        row: Row,
    ) -> VersionId {
        if let Some(entry) = run.replay() {
            let (Entry::Insert(version) | Entry::Retracted(version)) = entry else {
                panic!("expected an insert in the journal, found {entry:?}")
            };
            return version;
        }
        let version = self.append(run.session, snapshot.cid, rel, row, None);
        run.record(Entry::Insert(version));
        version
    }

    /// Appends a version, as the successor of `prev` if given.
    pub(crate) fn append(
        &mut self,
        session: SessionId,
        cid: u32,
        rel: RelId,
        row: Row,
        prev: Option<VersionId>,
    ) -> VersionId {
        let xmin = self.ensure_xid(session);
        let owner = self.owner(session);
        let birth = Creation::InProgress { owner, cid };
        self.append_as(rel, row, birth, xmin, prev, session)
    }

    /// Marks an update that changed no indexed column. The new version joins the HOT chain of `old`
    /// if it fits on the same page.
    pub fn link_hot_chain(&mut self, old: VersionId, new: VersionId) {
        let root = self.version(old).root;
        if self.version(new).root != root && self.is_on_same_page(old, new) {
            self.version_mut(new).root = root;
        }
    }

    /// Recomputes the table's fill level from its rows after a `TRUNCATE` is rolled back.
    pub(crate) fn recompute_fill(&mut self, rel: RelId) {
        let items = self.heap(rel).items.iter();
        let mut rows: Vec<_> = items
            .map(|item| (self.version(*item).ctid, Row::clone(self.row(*item))))
            .collect();
        rows.sort_by_key(|(ctid, _)| *ctid);
        self.heap_mut(rel).filled = PageFill::from_rows(&rows);
    }

    fn append_as(
        &mut self,
        rel: RelId,
        row: Row,
        birth: Creation,
        xmin: Xid,
        prev: Option<VersionId>,
        session: SessionId,
    ) -> VersionId {
        let counters = self.world.counters_mut();
        counters.position += 1;
        let position = counters.position;
        self.record_id_change();
        self.mark_order_observed(rel);
        if self.world.footprint.is_on() && !self.world.hides_order_of(rel.0) {
            self.world.footprint.write(name::tail(rel));
            self.world.footprint.write(name::row_lock(rel, position));
        }
        if self.traces_writes() {
            let old = prev.map(|old| Row::clone(self.row(old)));
            let new = Some(Row::clone(&row));
            self.world.trace.push(
                session,
                TraceEvent::Write {
                    table: rel.0,
                    old,
                    new,
                },
            );
        }
        let size = row_size(&row);
        let ctid = self.allocate_ctid(rel, size);
        let version = Version {
            table: rel,
            heap: self.heap_slot(rel),
            position,
            root: position,
            origin: prev.map_or(position, |old| self.version(old).origin),
            row_digest: OnceCell::new(),
            projected_digest: Cell::default(),
            size,
            row,
            creation: birth,
            xmin,
            holders: SmallVec::new(),
            deletion: None,
            speculative: false,
            missing_exclusions: 0,
            next: None,
            prev,
            ctid,
            xmax: prev.and_then(|old| self.carried_xmax(old)),
        };
        let id = self.world.create(None, Object::Version(version));
        let heap = self.heap_mut(rel);
        heap.items.push(id);
        self.record_touched(session, id);
        id
    }

    /// Removes a version that no snapshot can see, along with its index entries. Its predecessor is
    /// relinked to its successor.
    pub(crate) fn remove_version(&mut self, id: VersionId) {
        let version = self.version(id);
        let rel = version.table;
        let prev = version.prev;
        let next = version.next;
        let death = version.deletion;
        let holders = version.holders.len();
        let speculative = version.speculative;
        let xmin = version.xmin;
        if speculative {
            self.release_awaited(Tag::Speculative(xmin));
        }
        // Other sessions may hold locks on a version that its creator rolled back or replaced.
        for at in 0..holders {
            self.forget_touched(self.version(id).holders[at].owner.session, id);
        }
        if let Some(next) = next {
            self.version_mut(next).prev = prev;
        }
        if let Some(prev) = prev {
            let prev = self.version_mut(prev);
            prev.next = next;
            if let Some(death) = death {
                prev.absorb(death);
            }
        }
        self.remove_version_from_waits(id);
        let heap = self.heap_mut(rel);
        let rank = heap.items.iter().rposition(|item| *item == id);
        heap.items.remove(rank.expect("a version is in its heap"));
        for at in 0..heap.indexes.len() {
            let index = self.heap(rel).indexes[at];
            self.remove_entry(index, id);
        }
        self.world.remove(id);
    }

    /// Rewrites the stored columns of every version of a table, for `ALTER TABLE`. If `change`
    /// returns `None`, the row is left unchanged. The rewrite is undone on rollback. The caller
    /// must hold `ACCESS EXCLUSIVE`.
    pub fn rewrite(
        &mut self,
        session: SessionId,
        rel: RelId,
        mut change: impl FnMut(&[Value]) -> Option<Row>,
    ) {
        for item in self.scan(rel).iter() {
            let old = self.row(*item).clone();
            if let Some(row) = change(&old) {
                self.world
                    .trace
                    .push(session, TraceEvent::Untraced("ALTER TABLE"));
                self.set_row(*item, row);
                self.relation_changes_mut(session)
                    .rewritten
                    .push((*item, old));
            }
        }
    }

    /// Removes all rows of a table (`TRUNCATE`). The session's own transaction sees this
    /// immediately. All others see it at commit, regardless of their snapshots. The caller must
    /// hold `ACCESS EXCLUSIVE`.
    pub fn truncate(&mut self, session: SessionId, snapshot: &Snapshot, rel: RelId) {
        let xid = self.ensure_xid(session);
        let owner = self.owner(session);
        self.world
            .trace
            .push(session, TraceEvent::Untraced("TRUNCATE"));
        self.heap_mut(rel).filled = PageFill::default();
        for item in self.scan(rel).iter() {
            let version = self.version_mut(*item);
            if version.pending_modifier().is_none() {
                version.add_holder(Holder {
                    owner,
                    xid,
                    hold: Hold::Delete(snapshot.cid),
                });
                self.record_touched(session, *item);
            }
            self.relation_changes_mut(session).truncated.push(*item);
        }
    }
}

impl Version {
    /// Merges the deletion of this version's successor into its own when the successor is removed
    /// from the update chain.
    fn absorb(&mut self, end: Deletion) {
        let strength = end.strength;
        if let Some(death) = &mut self.deletion {
            death.strength = death.strength.max(strength);
            death.moved |= end.moved;
            return;
        }
        for holder in &mut self.holders {
            if let Hold::Update(held, command) = holder.hold {
                holder.hold = if end.moved {
                    Hold::Move(command)
                } else {
                    Hold::Update(held.max(strength), command)
                };
            }
        }
    }
}
