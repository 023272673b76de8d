//! Serializable Snapshot Isolation (SSI): tracks predicate locks and rw-conflicts, and aborts
//! transactions that form a dangerous structure.
//!
//! | file | contents |
//! | --- | --- |
//! | `mod.rs` | per-transaction state and its digest |
//! | `begin.rs` | safe snapshots for read-only transactions |
//! | `lock.rs` | SIREAD lock granularity and promotion |
//! | `read.rs`, `write.rs` | conflict checks for reads and writes |
//! | `conflict.rs` | dangerous structures and victim selection |
//! | `end.rs` | commit, rollback and cleanup |
//! | `page.rs` | page placement of rows and index entries |
//! | `method.rs` | page placement in hash and GIN indexes |
//!
//! The rules are described in the crate's README.
//!
//! In footprints, a transaction's reads of a table write a per-session, per-table name that writers
//! of the table read. Its writes are handled symmetrically. Two reads therefore commute, and so do
//! two writes. A step that adds or removes a conflict or ends a transaction writes a single name
//! for all conflicts, which every step of a SERIALIZABLE transaction reads.

mod begin;
mod conflict;
mod end;
mod lock;
mod method;
mod page;
mod read;
mod write;

use std::hash::Hash;

pub use self::page::PageFill;
pub(crate) use self::page::row_size;
use rowlock_engine::world::{Digest, Renaming, Slot, World};
use rowlock_model::schedule::SessionId;

use super::two_phase::is_dummy_session;
use crate::storage::object::name;
use crate::{Object, RelId, Store, VersionId, Xid};

/// Identifies a SERIALIZABLE transaction, even after it has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SxactId(u64);

pub(crate) use self::method::{IndexSearch, initial_bucket_count};

/// The target of a SIREAD lock. A page is a heap page or an index leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Target {
    /// A whole table or index, including future rows.
    Relation(RelId),
    /// One page of a table or index.
    Page(RelId, u32),
    /// A row version.
    Tuple(RelId, VersionId),
}

impl Target {
    /// Returns the table or index of the target.
    pub(crate) fn relation(self) -> RelId {
        match self {
            Target::Relation(rel) | Target::Page(rel, _) | Target::Tuple(rel, _) => rel,
        }
    }
}

/// The lifecycle phase of a SERIALIZABLE transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    /// In progress.
    Active,
    /// Passed the pre-commit check, or prepared with `PREPARE TRANSACTION`.
    Prepared,
    /// Committed. Retained while any overlapping transaction is in progress.
    Committed,
}

/// A SERIALIZABLE transaction that has taken its snapshot, like the server's `SERIALIZABLEXACT`.
///
/// The `*_at` fields are logical times from a counter that advances at each prepare and each
/// commit. Only their order matters.
#[derive(Clone, Debug)]
pub(crate) struct Sxact {
    id: SxactId,
    session: SessionId,
    /// The session that started the transaction. Differs from `session` once the transaction is
    /// prepared.
    origin_session: SessionId,
    phase: Phase,
    /// Whether it was declared READ ONLY before its snapshot, or committed without writing.
    read_only: bool,
    /// Whether it was declared READ ONLY before its snapshot.
    declared_read_only: bool,
    /// Whether it has attempted a write, successful or not.
    wrote: bool,
    /// Whether it must be aborted at the next opportunity.
    doomed: bool,
    /// For READ ONLY: whether the commit of a concurrent writer made its snapshot unsafe.
    is_unsafe: bool,
    /// For READ ONLY: whether all concurrent writers ended without making its snapshot unsafe.
    is_safe: bool,
    /// Whether it is waiting to learn if its snapshot is safe (`DEFERRABLE`).
    waits_for_safe_snapshot: bool,
    /// Whether it had a conflict out to a transaction that committed before it.
    conflict_out: bool,
    /// The logical time of the earliest such commit.
    earliest_out: u64,
    /// The commit sequence number of its snapshot.
    csn: u64,
    /// The logical time of the last commit before its snapshot.
    snapshot_at: u64,
    /// The logical time at which it was prepared.
    prepared_at: u64,
    /// The logical time at which it committed.
    committed_at: u64,
    /// The oldest transaction ID in progress when it took its snapshot.
    xmin: Xid,
    /// The next transaction ID at the time it ended.
    finished_before: Xid,
    /// Its commit sequence number, if it wrote anything. Used to find the writer of a committed
    /// version.
    commit_csn: Option<u64>,
    /// Its transaction ID, for messages.
    xid: Option<Xid>,
    /// Its SIREAD locks, sorted.
    locks: Vec<Target>,
}

/// The complete SSI state of a server.
#[derive(Clone, Debug, Default)]
pub struct Ssi {
    /// The transactions in progress, ordered by session, followed by the committed ones in commit
    /// order.
    xacts: Vec<Sxact>,
    /// The rw-conflicts, as pairs of a reader and the writer that overwrote its read.
    conflicts: Vec<(SxactId, SxactId)>,
    /// Pairs of a READ ONLY transaction in progress and a concurrent writer that may still make its
    /// snapshot unsafe.
    possibly_unsafe: Vec<(SxactId, SxactId)>,
}

/// A SIREAD lock, for `pg_locks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLock {
    /// The session whose transaction holds the lock. The transaction may have committed.
    pub session: SessionId,
    /// Whether the transaction was prepared and is therefore detached from the session.
    pub is_prepared: bool,
    /// The table or index.
    pub relation: RelId,
    /// The page, or `None` if the whole relation is locked.
    pub page: Option<u32>,
    /// The item on the page, or `None` if the whole page is locked.
    pub item: Option<u32>,
}

impl Ssi {
    fn find(&self, id: SxactId) -> &Sxact {
        match self.xacts.iter().find(|x| x.id == id) {
            Some(xact) => xact,
            None => panic!("{id:?} is not tracked"),
        }
    }

    fn find_mut(&mut self, id: SxactId) -> &mut Sxact {
        match self.xacts.iter_mut().find(|x| x.id == id) {
            Some(xact) => xact,
            None => panic!("{id:?} is not tracked"),
        }
    }

    /// Returns the session's transaction in progress.
    fn active_xact(&self, session: SessionId) -> Option<&Sxact> {
        self.xacts
            .iter()
            .find(|x| x.session == session && x.phase != Phase::Committed)
    }

    fn has_conflict(&self, reader: SxactId, writer: SxactId) -> bool {
        self.conflicts.contains(&(reader, writer))
    }

    /// Returns the transactions with a conflict out to `writer`.
    fn readers_of(&self, writer: SxactId) -> impl Iterator<Item = &Sxact> {
        let conflicts = self.conflicts.iter().filter(move |(_, w)| *w == writer);
        conflicts.map(|(r, _)| self.find(*r))
    }

    /// Returns the transactions with a conflict in from `reader`.
    fn writers_of(&self, reader: SxactId) -> impl Iterator<Item = &Sxact> {
        let conflicts = self.conflicts.iter().filter(move |(r, _)| *r == reader);
        conflicts.map(|(_, w)| self.find(*w))
    }

    /// Removes a transaction with its locks and conflicts.
    fn remove(&mut self, id: SxactId) {
        self.xacts.retain(|x| x.id != id);
        self.conflicts.retain(|(r, w)| *r != id && *w != id);
        self.possibly_unsafe.retain(|(r, w)| *r != id && *w != id);
    }

    /// Returns a canonical digest. Transactions are identified by position, and logical times and
    /// transaction IDs by their relative order.
    pub(crate) fn digest(&self, world: &World<Object>) -> Option<u128> {
        if self.xacts.is_empty() {
            return None;
        }
        let mut digest = Digest::new(8);
        let mut times: Vec<u64> = Vec::new();
        for xact in &self.xacts {
            times.extend([xact.snapshot_at, xact.prepared_at, xact.committed_at]);
            times.push(xact.earliest_out);
        }
        // Include the current time, because future transactions are compared with the retained
        // ones.
        let counters = world.counters();
        times.push(counters.logical_time);
        times.sort_unstable();
        times.dedup();
        times.retain(|at| *at != 0);
        // 0 means that the event has not happened yet.
        let time_rank = |at: u64| (at != 0).then(|| times.partition_point(|i| *i < at));
        // Only the relative order of transaction IDs matters.
        let mut xids: Vec<Xid> = Vec::new();
        for xact in &self.xacts {
            xids.push(if xact.is_committed() {
                xact.finished_before
            } else {
                xact.xmin
            });
        }
        xids.sort_unstable();
        xids.dedup();
        let xid_index = |xid: Xid| {
            let less = xids.partition_point(|x| *x < xid);
            (less, xids.get(less) == Some(&xid))
        };
        time_rank(counters.logical_time).hash(&mut digest);
        xid_index(Xid(counters.xid + 1)).hash(&mut digest);
        let own_digest = |xact: &Sxact| {
            let mut own = Digest::new(205);
            xact.digest(world, time_rank, &mut own);
            let (position, xid) = if xact.is_committed() {
                (None, xact.finished_before)
            } else {
                (Some(Renaming::active_number(xact.session)), xact.xmin)
            };
            xid_index(xid).hash(&mut own);
            (position, own.finish128(), xact.id)
        };
        // Under a renaming, the transactions in progress follow their new session numbers.
        let mut ordered: Vec<_> = self.xacts.iter().map(own_digest).collect();
        let active = ordered.partition_point(|(position, ..)| position.is_some());
        ordered[..active].sort_unstable();
        let xact_index = |id: SxactId| ordered.iter().position(|(.., other)| *other == id);
        ordered.iter().for_each(|(_, hash, _)| digest.wide(*hash));
        let mut xid_holders = 0u128;
        for session in Store::sessions_in(world) {
            if let Some(xid) = top_xid(world, session) {
                let mut one = Digest::new(206);
                (session, xid_index(xid)).hash(&mut one);
                xid_holders = xid_holders.wrapping_add(one.finish128());
            }
        }
        digest.wide(xid_holders);
        let mut pairs: Vec<_> = self
            .conflicts
            .iter()
            .map(|(r, w)| (0, xact_index(*r), xact_index(*w)))
            .collect();
        let unsafes = self.possibly_unsafe.iter();
        pairs.extend(unsafes.map(|(r, w)| (1, xact_index(*r), xact_index(*w))));
        pairs.sort_unstable();
        pairs.hash(&mut digest);
        Some(digest.finish128())
    }
}

impl Sxact {
    fn is_committed(&self) -> bool {
        self.phase == Phase::Committed
    }

    /// Returns whether the transaction is prepared or committed.
    fn is_prepared(&self) -> bool {
        self.phase != Phase::Active
    }

    fn digest(
        &self,
        world: &World<Object>,
        time_rank: impl Fn(u64) -> Option<usize>,
        digest: &mut Digest,
    ) {
        // Only `pg_locks` shows the session of a committed transaction.
        if !self.is_committed() || world.is_exact() {
            (self.session, self.origin_session).hash(digest);
        }
        (self.phase, self.read_only, self.declared_read_only).hash(digest);
        (self.wrote, self.doomed, self.is_unsafe, self.is_safe).hash(digest);
        (self.waits_for_safe_snapshot, self.conflict_out).hash(digest);
        let times = [
            time_rank(self.snapshot_at),
            time_rank(self.prepared_at),
            time_rank(self.committed_at),
            time_rank(self.earliest_out),
        ];
        times.hash(digest);
        if let Some(csn) = self.commit_csn {
            let recent = &Store::server_in(world).recent;
            for (_, versions) in recent.iter().filter(|(at, _)| *at == csn) {
                // The versions are stored in slot order, which is not canonical.
                let named = versions.iter().map(|id| match world.read(*id) {
                    Object::Version(version) => (Store::rank(world, *id), version.table.0),
                    _ => (Store::rank(world, *id), 0),
                });
                let mut named: Vec<(u64, u32)> = named.collect();
                named.sort_unstable();
                named.hash(digest);
            }
        }
        let mut locks: Vec<(RelId, u8, u64)> = self
            .locks
            .iter()
            .map(|target| match target {
                Target::Relation(rel) => (*rel, 0, 0),
                Target::Page(rel, page) => (*rel, 1, u64::from(*page)),
                Target::Tuple(rel, version) => (*rel, 2, Store::rank(world, *version)),
            })
            .collect();
        locks.sort_unstable();
        locks.hash(digest);
    }
}

/// Returns the top-level transaction ID of a session, if it has one.
fn top_xid(world: &World<Object>, session: SessionId) -> Option<Xid> {
    let level = Store::xact_in(world, session).levels.first()?;
    if level.has_own_xid {
        level.xids.first().copied()
    } else {
        None
    }
}

/// The slot of the SSI object, which is the third that a store creates.
pub(crate) const SLOT: Slot = Slot(2);

impl Store {
    #[inline]
    pub(crate) fn ssi(&self) -> &Ssi {
        match self.world.read(SLOT) {
            Object::Ssi(ssi) => ssi,
            other => other.panic_wrong_kind("the SSI state"),
        }
    }

    fn ssi_mut(&mut self) -> &mut Ssi {
        match self.world.write(SLOT) {
            Object::Ssi(ssi) => ssi,
            other => other.panic_wrong_kind("the SSI state"),
        }
    }

    /// Returns whether any SERIALIZABLE transaction has taken its snapshot and is still in progress
    /// or retained.
    #[inline]
    pub(crate) fn ssi_in_use(&self) -> bool {
        !self.ssi().xacts.is_empty()
    }

    /// Returns the session's SERIALIZABLE transaction in progress, if it is still subject to
    /// checks.
    #[inline]
    fn sxact(&self, session: SessionId) -> Option<SxactId> {
        self.ssi().active_xact(session).map(|x| x.id)
    }

    /// Invalidates the SSI digest before a fingerprint. It refers to row versions and transaction
    /// IDs, which can change without a write to the SSI state.
    pub(crate) fn ssi_touch(&mut self) {
        if self.ssi_in_use() {
            self.world.touch(SLOT);
        }
    }

    fn ssi_record_conflicts(&mut self, write: bool) {
        if write {
            self.world.footprint.write(name::CONFLICTS);
        } else {
            self.world.footprint.read(name::CONFLICTS);
        }
    }

    /// Returns all SIREAD locks for `pg_locks`, ordered by session and then by target.
    pub fn read_locks(&self) -> Vec<ReadLock> {
        let mut locks = Vec::new();
        for xact in &self.ssi().xacts {
            for target in &xact.locks {
                let (page, item) = match target {
                    Target::Relation(_) => (None, None),
                    Target::Page(rel, page) => (Some(self.page_number(*rel, *page)), None),
                    Target::Tuple(table, id) => match self.existing_version(*table, *id) {
                        Some(version) => (Some(version.ctid.0), Some(version.ctid.1)),
                        None => continue,
                    },
                };
                locks.push(ReadLock {
                    session: xact.origin_session,
                    is_prepared: is_dummy_session(xact.session),
                    relation: target.relation(),
                    page,
                    item,
                });
            }
        }
        locks.sort_by_key(|l| (l.session, l.relation, l.page, l.item));
        locks
    }
}
