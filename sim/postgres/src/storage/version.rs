//! Row versions.

use std::cell::OnceCell;
use std::hash::{Hash, Hasher};
use std::rc::Rc;

use rowlock_model::{Row, Value};
use smallvec::SmallVec;

use super::object::Key;
use crate::txn::ssi::row_size;
use crate::{Object, Owner, RelId, RowLock, Store, Xid, Xmax};
use rowlock_engine::world::{Digest, Renaming, Slot, World};

/// A row version. Valid while the version exists; see [`Store::row`].
pub type VersionId = Slot;

/// Who made a version, and whether that is settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Creation {
    /// Committed, and every snapshot sees it.
    Settled,
    /// Committed as number `csn`, and some snapshot may not see it.
    Committed(u64),
    /// By a transaction in progress, in its command `cid`.
    InProgress {
        /// Which one.
        owner: Owner,
        /// In which of its commands.
        cid: u32,
    },
}

/// What a holder does to a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Hold {
    /// Holds a row lock.
    Lock(RowLock),
    /// Has updated it, in its command of this number; [`RowLock::Update`] if a key column changed,
    /// else [`RowLock::NoKeyUpdate`].
    Update(RowLock, u32),
    /// Has deleted it, in its command of this number.
    Delete(u32),
    /// Has taken the row into another partition, in its command of this number.
    Move(u32),
}

impl Hold {
    /// The lock that this amounts to.
    pub fn strength(self) -> RowLock {
        match self {
            Hold::Lock(strength) | Hold::Update(strength, _) => strength,
            Hold::Delete(_) | Hold::Move(_) => RowLock::Update,
        }
    }

    /// The command that updated or deleted.
    pub fn command(self) -> Option<u32> {
        match self {
            Hold::Lock(_) => None,
            Hold::Update(_, cid) | Hold::Delete(cid) | Hold::Move(cid) => Some(cid),
        }
    }
}

/// A transaction in progress that holds a lock on a version, or has updated or deleted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Holder {
    /// Which one.
    pub owner: Owner,
    /// Its transaction id at that level when it did so.
    pub xid: Xid,
    /// What it did.
    pub hold: Hold,
}

/// The committed end of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Deletion {
    /// The commit that ended it.
    pub csn: u64,
    /// The lock that the update or delete took: whoever wants a lock that conflicts with it has to
    /// look at the newer version.
    pub strength: RowLock,
    /// Updated, not deleted (also if the newer version is gone since).
    pub updated: bool,
    /// Updated in that the row is in another partition now.
    pub moved: bool,
}

/// One version of a row. Its locks and its end are kept in it, as in PostgreSQL's tuple header; a
/// multixact is simply more than one holder.
#[derive(Clone, Debug)]
pub struct Version {
    /// The table.
    pub table: RelId,
    /// Where its heap is.
    pub(crate) heap: Slot,
    /// Its place: versions of a table lie in ascending order. Not canonical; ranks are.
    pub position: u64,
    /// The place of the first version of its chain of updates that changed no indexed column (a HOT
    /// chain): what an index finds of the row is found in this place.
    pub root: u64,
    /// The stored columns.
    pub row: Row,
    /// The digest of `row` and what its times add to it, once somebody has asked for it: many versions are gone
    /// before.
    pub(crate) row_digest: OnceCell<(u128, TimestampTerm)>,
    /// Who made it.
    pub creation: Creation,
    /// The transaction id that made it.
    pub xmin: Xid,
    /// Transactions in progress that hold it, in the order in which they took hold, which is also
    /// that in which one waits for them (the server's is that of transaction ids); at most one update
    /// or delete.
    pub holders: SmallVec<[Holder; 1]>,
    /// Its committed end, if it has one that some snapshot does not see yet, or that somebody's lock
    /// keeps.
    pub deletion: Option<Deletion>,
    /// `ON CONFLICT` has inserted it and not yet made sure of its keys.
    pub speculative: bool,
    /// The version that replaced it, if it was updated (by a transaction committed or in progress).
    pub next: Option<VersionId>,
    /// The version that it replaced, while that exists.
    pub prev: Option<VersionId>,
    /// Page and item: its `ctid`. Not canonical.
    pub ctid: (u32, u32),
    /// What stands in its `xmax`, if that is kept.
    pub xmax: Option<Rc<Xmax>>,
    /// Bytes that it takes on a page.
    pub size: usize,
}

impl Version {
    /// The digest of its row.
    pub(crate) fn row_digest(&self) -> u128 {
        self.cached_digest().0
    }

    /// Whether there is a time in its row.
    pub(crate) fn has_timestamps(&self) -> bool {
        self.cached_digest().1.factors != 0
    }

    /// The digest of its row, and what its times have in it.
    fn cached_digest(&self) -> (u128, TimestampTerm) {
        debug_assert!(
            self.row_digest.get().is_some() || !Renaming::is_active(),
            "rows are digested under their own names before they are under others"
        );
        *self.row_digest.get_or_init(|| row_digest(&self.row))
    }

    /// Whether it follows another version of its HOT chain, so that no index has an entry for it.
    pub fn is_hot(&self) -> bool {
        self.root != self.position
    }

    /// The update or delete in progress, if any.
    #[inline]
    pub fn pending_modifier(&self) -> Option<&Holder> {
        let ends = |holder: &&Holder| holder.hold.command().is_some();
        self.holders.iter().find(ends)
    }

    /// Adds a holder. Each transaction level is there once: a lock gives way to a stronger one, and
    /// to an update or delete.
    pub(crate) fn add_holder(&mut self, mut holder: Holder) {
        let same = |h: &&mut Holder| h.owner == holder.owner;
        let Some(existing) = self.holders.iter_mut().find(same) else {
            self.holders.push(holder);
            return;
        };
        let is_stronger = holder.hold.strength() > existing.hold.strength();
        let was_lock = existing.hold.command().is_none();
        if let Hold::Update(strength, _) = &mut holder.hold {
            // Who holds FOR UPDATE and changes no key has changed a key, for all others.
            *strength = (*strength).max(existing.hold.strength());
        }
        if holder.hold.command().is_some() || (is_stronger && was_lock) {
            *existing = holder;
        }
    }

    /// Gives what one level of a transaction holds to its parent.
    pub(crate) fn transfer_to_parent(&mut self, from: Owner, to: Owner) {
        if let Creation::InProgress { owner, .. } = &mut self.creation
            && *owner == from
        {
            *owner = to;
        }
        let Some(at) = self.holders.iter().position(|h| h.owner == from) else {
            return;
        };
        if self.holders.iter().any(|h| h.owner == to) {
            let mut moved = self.holders.remove(at);
            moved.owner = to;
            self.add_holder(moved);
        } else {
            self.holders[at].owner = to;
        }
    }

    /// Whether nothing about it is in motion: committed, seen by all, held by nobody.
    pub(crate) fn is_settled(&self) -> bool {
        self.creation == Creation::Settled && self.holders.is_empty() && self.deletion.is_none()
    }

    /// The digest of its row, with times relative to now if digests are.
    fn relative_digest(&self) -> u128 {
        let (whole, times) = self.cached_digest();
        match times.factors {
            0 => whole,
            factors => whole.wrapping_sub(factors.wrapping_mul(Digest::origin() as u128)),
        }
    }

    /// The digest of its row for names of objects, which stay as they are when time goes on: where it does
    /// not matter what time it is, times are left out.
    pub(crate) fn row_name(&self, world: &World<Object>) -> u128 {
        let (whole, times) = self.cached_digest();
        match world.uses_relative_time() {
            true => whole.wrapping_sub(times.sum),
            false => whole,
        }
    }

    /// Adds its canonical content to the digest of its heap.
    pub(crate) fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        digest.wide(self.relative_digest());
        if world.is_exact() {
            (self.xmin, self.position, self.ctid).hash(digest);
            self.xmax.hash(digest);
            for holder in &self.holders {
                holder.xid.hash(digest);
            }
        }
        if self.is_settled() {
            return;
        }
        self.speculative.hash(digest);
        match self.creation {
            Creation::Settled => digest.word(0),
            Creation::Committed(csn) => digest_commit(world, csn, digest),
            Creation::InProgress { owner, cid } => {
                (1u8, owner).hash(digest);
                digest.word(command_age(world, owner, cid));
            }
        }
        digest.word(self.holders.len() as u64);
        for holder in &self.holders {
            holder.owner.hash(digest);
            holder.hold.strength().hash(digest);
            std::mem::discriminant(&holder.hold).hash(digest);
            if let Some(cid) = holder.hold.command() {
                digest.word(command_age(world, holder.owner, cid));
            }
        }
        if let Some(deletion) = self.deletion {
            digest_commit(world, deletion.csn, digest);
            (deletion.strength, deletion.updated).hash(digest);
        }
        if let Some(next) = self.next {
            digest.word(Store::rank(world, next));
        }
        if self.is_hot() && self.prev.is_some() {
            digest.word(1);
        }
    }
}

/// A commit is known by which of the kept snapshots do not see it.
fn digest_commit(world: &World<Object>, csn: u64, digest: &mut Digest) {
    // Summed up: the order of sessions does not count.
    let mut unseen_by = 0u128;
    for session in Store::sessions_in(world) {
        let xact = Store::xact_in(world, session);
        for (i, snapshot) in xact.snapshots.iter().enumerate() {
            if *snapshot < csn {
                let mut one = Digest::new(201);
                (session, i).hash(&mut one);
                unseen_by = unseen_by.wrapping_add(one.finish128());
            }
        }
    }
    digest.wide(unseen_by);
}

/// How many commands ago something was done. Between statements all of them are equally past.
fn command_age(world: &World<Object>, owner: Owner, cid: u32) -> u64 {
    let xact = Store::xact_in(world, owner.session);
    match xact.wait {
        None => 0,
        Some(_) => 1 + u64::from(xact.command.wrapping_sub(cid)),
    }
}

/// What the times of a row add to its digest: the sum of each one times a factor of its place. If all of
/// them are shifted, it changes by the sum of the factors times the shift.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TimestampTerm {
    sum: u128,
    factors: u128,
}

impl TimestampTerm {
    /// Adds a value to the digest of a row; its times are taken apart.
    fn add_value(&mut self, value: &Value, digest: &mut Digest) {
        match value {
            Value::Timestamp(t) | Value::TimestampTz(t) if value.has_finite_timestamp() => {
                std::mem::discriminant(value).hash(digest);
                let mut factor = Digest::new(203);
                factor.wide(self.factors);
                let factor = factor.finish128() | 1;
                self.factors = self.factors.wrapping_add(factor);
                self.sum = self.sum.wrapping_add(factor.wrapping_mul(*t as u128));
            }
            Value::Array(items) => {
                digest.word(items.len() as u64);
                for item in items.iter() {
                    self.add_value(item, digest);
                }
            }
            value => value.hash(digest),
        }
    }
}

/// The digest of a row, and the part that its times have in it.
fn row_digest(row: &[Value]) -> (u128, TimestampTerm) {
    let mut digest = Digest::new(200);
    let mut times = TimestampTerm::default();
    digest.write_usize(row.len());
    for value in row {
        times.add_value(value, &mut digest);
    }
    (digest.finish128().wrapping_add(times.sum), times)
}

impl Store {
    /// A version with all that belongs to it.
    ///
    /// # Panics
    /// If it is gone.
    #[inline(always)]
    pub fn version(&self, version: VersionId) -> &Version {
        match self.world.read(version) {
            Object::Version(version) => version,
            other => other.panic_wrong_kind("a version"),
        }
    }

    /// The stored columns of a version.
    #[inline]
    pub fn row(&self, version: VersionId) -> &Row {
        &self.version(version).row
    }

    pub(crate) fn version_mut(&mut self, id: VersionId) -> &mut Version {
        self.touch_version(id);
        match self.world.write(id) {
            Object::Version(version) => version,
            other => other.panic_wrong_kind("a version"),
        }
    }

    /// Says that the digest of a version, and with it its heap's, has changed.
    #[inline]
    pub(crate) fn touch_version(&mut self, id: VersionId) {
        let heap = self.version(id).heap;
        self.world.touch(heap);
    }

    pub(crate) fn touch_heap(&mut self, rel: RelId) {
        if let Some(slot) = self.world.find(Key::Heap(rel)) {
            self.world.touch(slot);
        }
    }

    pub(crate) fn set_row(&mut self, id: VersionId, row: Row) {
        let version = self.version_mut(id);
        version.size = row_size(&row);
        version.row = row;
        version.row_digest = OnceCell::new();
    }
}
