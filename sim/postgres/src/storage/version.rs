//! Row versions (tuples), with their creation, deletion and lock state and their digests.

use std::cell::{Cell, OnceCell};
use std::hash::{Hash, Hasher};
use std::rc::Rc;

use rowlock_engine::dataflow::{project_row, view_stamp};
use rowlock_engine::world::{Digest, Renaming, Slot, World};
use rowlock_model::{Row, Value};
use smallvec::SmallVec;

use super::object::Key;
use crate::txn::ssi::row_size;
use crate::{Object, Owner, RelId, RowLock, Store, Xid, Xmax};

/// The size up to which an abstract fingerprint ignores the size of a row. Like any fingerprint, it
/// ignores how full the pages are, which is harmless only while a run cannot fill one.
const NARROW_ROW_BYTES: usize = 160;

/// A handle to a row version. It is valid while the version exists; see [`Store::row`].
pub type VersionId = Slot;

/// The creator of a version and its commit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Creation {
    /// Committed and visible to every snapshot.
    Settled,
    /// Committed with this commit sequence number. Some snapshots may not see it.
    Committed(u64),
    /// Created by a transaction in progress.
    InProgress {
        /// The creating transaction.
        owner: Owner,
        /// The creating command.
        cid: u32,
    },
}

/// The lock or modification that a transaction holds on a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Hold {
    /// A row lock.
    Lock(RowLock),
    /// An update in the given command. The strength is [`RowLock::Update`] if a key column changed,
    /// otherwise [`RowLock::NoKeyUpdate`].
    Update(RowLock, u32),
    /// A delete in the given command.
    Delete(u32),
    /// A move to another partition in the given command.
    Move(u32),
}

impl Hold {
    /// Returns the equivalent row lock strength.
    pub fn strength(self) -> RowLock {
        match self {
            Hold::Lock(strength) | Hold::Update(strength, _) => strength,
            Hold::Delete(_) | Hold::Move(_) => RowLock::Update,
        }
    }

    /// Returns the ID of the modifying command, or `None` for a plain lock.
    pub fn command(self) -> Option<u32> {
        match self {
            Hold::Lock(_) => None,
            Hold::Update(_, cid) | Hold::Delete(cid) | Hold::Move(cid) => Some(cid),
        }
    }
}

/// A transaction in progress that has locked, updated or deleted a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Holder {
    /// The transaction and its nesting level.
    pub owner: Owner,
    /// The transaction ID of that level at the time of the operation.
    pub xid: Xid,
    /// The lock or modification.
    pub hold: Hold,
}

/// The committed update or deletion of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Deletion {
    /// The commit sequence number.
    pub csn: u64,
    /// The lock strength that the update or delete took. A conflicting lock request must follow the
    /// update chain.
    pub strength: RowLock,
    /// Whether the version was updated rather than deleted, even if the newer version has since
    /// been removed.
    pub updated: bool,
    /// Whether the update moved the row to another partition.
    pub moved: bool,
}

/// One version of a row. As in PostgreSQL's tuple header, its locks and deletion are stored in the
/// version itself. A multixact is represented as multiple holders.
#[derive(Clone, Debug)]
pub struct Version {
    /// The table.
    pub table: RelId,
    /// The slot of the version's heap.
    pub(crate) heap: Slot,
    /// The physical position. Versions of a table are stored in ascending position order. Unlike
    /// ranks, positions are not canonical.
    pub position: u64,
    /// The position of the first version of its HOT chain, a chain of updates that changed no
    /// indexed column. Index scans find the row at this position.
    pub root: u64,
    /// The position of the row's first version, which identifies the row in reports. Not canonical.
    pub origin: u64,
    /// The stored columns.
    pub row: Row,
    /// The digest of `row` and the contribution of its timestamps. Computed lazily, because many
    /// versions are removed before they are hashed.
    pub(crate) row_digest: OnceCell<(u128, TimestampTerm)>,
    /// The digest of `row` under a view, with the stamp of that view.
    pub(crate) projected_digest: Cell<(u64, u128)>,
    /// The creator and its commit status.
    pub creation: Creation,
    /// The ID of the creating transaction.
    pub xmin: Xid,
    /// The transactions in progress that hold the version, with at most one update or delete. They
    /// are in acquisition order, which is also the order in which a waiter waits for them. The
    /// server uses transaction ID order.
    pub holders: SmallVec<Holder, 1>,
    /// The committed update or deletion. Such a version is retained while some snapshot does not
    /// see that commit or a transaction still locks it.
    pub deletion: Option<Deletion>,
    /// Whether `ON CONFLICT` inserted it speculatively and has not yet confirmed its keys.
    pub speculative: bool,
    /// The number of its table's exclusion constraints, counted from the newest, in which it has no
    /// entry yet. It follows from the journal of the creating statement, so it is not hashed.
    pub missing_exclusions: u16,
    /// The version that replaced it in a committed or in-progress update.
    pub next: Option<VersionId>,
    /// The version that it replaced, while that version exists.
    pub prev: Option<VersionId>,
    /// The page and item number. Not canonical.
    pub ctid: (u32, u32),
    /// The stored `xmax`, if it is tracked.
    pub xmax: Option<Rc<Xmax>>,
    /// The number of bytes that it occupies on a page.
    pub size: usize,
}

impl Version {
    /// Returns the digest of the row.
    pub(crate) fn row_digest(&self) -> u128 {
        self.projected().unwrap_or_else(|| self.cached_digest().0)
    }

    /// Returns the digest of the row under the view that is being applied, if there is one.
    #[inline]
    fn projected(&self) -> Option<u128> {
        let stamp = view_stamp()?;
        if self.projected_digest.get().0 != stamp {
            let mut digest = project_row(self.table.0, &self.row)?;
            // Even a value that nothing reads takes space on a page.
            if self.size > NARROW_ROW_BYTES {
                digest = digest.wrapping_add(self.size as u128);
            }
            self.projected_digest.set((stamp, digest));
        }
        Some(self.projected_digest.get().1)
    }

    /// Returns whether the row contains a timestamp.
    pub(crate) fn has_timestamps(&self) -> bool {
        self.cached_digest().1.factors != 0
    }

    /// Returns the cached digest of the row and the contribution of its timestamps.
    fn cached_digest(&self) -> (u128, TimestampTerm) {
        debug_assert!(
            self.row_digest.get().is_some() || !Renaming::is_active(),
            "row digests must be cached before a renaming is active"
        );
        *self.row_digest.get_or_init(|| row_digest(&self.row))
    }

    /// Returns whether this is a heap-only tuple: a non-root member of a HOT chain, which has no
    /// index entries on the server.
    pub fn is_hot(&self) -> bool {
        self.root != self.position
    }

    /// Returns the update or delete in progress, if any.
    #[inline]
    pub fn pending_modifier(&self) -> Option<&Holder> {
        let ends = |holder: &&Holder| holder.hold.command().is_some();
        self.holders.iter().find(ends)
    }

    /// Adds a holder. Each transaction level appears once: an existing lock is replaced by a
    /// stronger lock or by an update or delete.
    pub(crate) fn add_holder(&mut self, mut holder: Holder) {
        let same = |h: &&mut Holder| h.owner == holder.owner;
        let Some(existing) = self.holders.iter_mut().find(same) else {
            self.holders.push(holder);
            return;
        };
        let is_stronger = holder.hold.strength() > existing.hold.strength();
        let was_lock = existing.hold.command().is_none();
        if let Hold::Update(strength, _) = &mut holder.hold {
            // A non-key update by a holder of FOR UPDATE looks like a key update to other
            // transactions.
            *strength = (*strength).max(existing.hold.strength());
        }
        if holder.hold.command().is_some() || (is_stronger && was_lock) {
            *existing = holder;
        }
    }

    /// Transfers the holds of one transaction level to its parent.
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

    /// Returns whether the version is committed, visible to all snapshots, and neither locked nor
    /// deleted.
    pub(crate) fn is_settled(&self) -> bool {
        self.creation == Creation::Settled && self.holders.is_empty() && self.deletion.is_none()
    }

    /// Returns the digest of the row, with timestamps relative to now if digests use relative time.
    fn relative_digest(&self) -> u128 {
        if let Some(projected) = self.projected() {
            return projected;
        }
        let (whole, times) = self.cached_digest();
        match times.factors {
            0 => whole,
            factors => whole.wrapping_sub(factors.wrapping_mul(Digest::origin() as u128)),
        }
    }

    /// Returns a digest of the row for naming objects. Names must not change as time advances, so
    /// timestamps are excluded when absolute time is abstracted away.
    pub(crate) fn row_name(&self, world: &World<Object>) -> u128 {
        if let Some(projected) = self.projected() {
            return projected;
        }
        let (whole, times) = self.cached_digest();
        if world.uses_relative_time() {
            whole.wrapping_sub(times.sum)
        } else {
            whole
        }
    }

    /// Adds the version's canonical content to the digest of its heap.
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
            (deletion.strength, deletion.updated, deletion.moved).hash(digest);
        }
        if let Some(next) = self.next {
            digest.word(Store::rank(world, next));
        }
        if self.is_hot() && self.prev.is_some() {
            digest.word(1);
        }
    }
}

/// Digests a commit as the set of registered snapshots that do not see it.
fn digest_commit(world: &World<Object>, csn: u64, digest: &mut Digest) {
    // Use a sum, so that the order of sessions does not matter.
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

/// Returns the age of command `cid` in commands. Between statements all past commands are
/// equivalent, so the age is 0.
fn command_age(world: &World<Object>, owner: Owner, cid: u32) -> u64 {
    let xact = Store::xact_in(world, owner.session);
    match xact.wait {
        None => 0,
        Some(_) => 1 + u64::from(xact.command.wrapping_sub(cid)),
    }
}

/// The contribution of a row's timestamps to its digest: the sum of each timestamp multiplied by a
/// position-dependent factor. Shifting all timestamps changes it by the shift multiplied by the sum
/// of the factors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TimestampTerm {
    sum: u128,
    factors: u128,
}

impl TimestampTerm {
    /// Adds a value to a row's digest, accumulating its timestamps separately.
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

/// Computes the digest of a row and the contribution of its timestamps.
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
    /// Returns the version with this ID.
    ///
    /// # Panics
    /// Panics if the version has been removed.
    #[inline(always)]
    pub fn version(&self, version: VersionId) -> &Version {
        match self.world.read(version) {
            Object::Version(version) => version,
            other => other.panic_wrong_kind("a version"),
        }
    }

    /// Returns a version of `table` that a lock refers to, unless it has been removed since.
    pub(crate) fn existing_version(&self, table: RelId, id: VersionId) -> Option<&Version> {
        match self.world.is_present(id).then(|| self.world.read(id)) {
            Some(Object::Version(version)) if version.table == table => Some(version),
            _ => None,
        }
    }

    /// Returns the stored columns of a version.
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

    /// Invalidates the digest of a version's heap after the version has changed.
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
