//! The object types that make up the `World` of a PostgreSQL server, and the names that footprints
//! use for them.

use std::hash::Hash;

use rowlock_engine::world::{self, Digest, World};
use rowlock_model::schedule::SessionId;

use super::catalog::FIRST_ID;
use super::store::{Server, Store};
use crate::lock::{LockQueue, Tag};
use crate::{Catalog, Heap, Index, RelId, SessionState, Ssi, Version, Xact};

/// An object in the server's state.
#[derive(Clone, Debug)]
// Every access reads the discriminant, and an explicit one takes a single instruction.
#[repr(u8)]
pub enum Object {
    /// Server-wide state, such as the clock and recent commits.
    Server(Server),
    /// The schema.
    Catalog(Catalog),
    /// The executor's state of a session.
    Session(SessionId, SessionState),
    /// A session's transaction.
    Xact(Xact),
    /// The ordered list of a table's versions.
    Heap(Heap),
    /// A row version. It is hashed as part of its heap.
    Version(Version),
    /// An index. It is derived from its heap and not hashed.
    Index(Index),
    /// A heavyweight lock that has holders or waiters.
    Lock(LockQueue),
    /// The last value and `is_called` flag of a sequence. Not transactional.
    Sequence(RelId, i64, bool),
    /// The predicate locks and rw-conflicts of SERIALIZABLE transactions.
    Ssi(Ssi),
}

impl Object {
    /// Panics because another kind of object was expected.
    #[cold]
    #[inline(never)]
    pub(crate) fn panic_wrong_kind(&self, expected: &str) -> ! {
        panic!("expected {expected}, found {self:?}")
    }
}

impl Key {
    /// Panics because the object with this key does not exist.
    #[cold]
    #[inline(never)]
    pub(crate) fn panic_missing(self) -> ! {
        panic!("{self:?} does not exist")
    }
}

/// The lookup key of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    /// An [`Object::Session`].
    Session(SessionId),
    /// An [`Object::Xact`].
    Xact(SessionId),
    /// An [`Object::Heap`].
    Heap(RelId),
    /// An [`Object::Index`].
    Index(RelId),
    /// An [`Object::Lock`].
    Lock(Tag),
    /// An [`Object::Sequence`].
    Sequence(RelId),
}

/// Sequence numbers and counts. They are not part of the fingerprint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The last assigned transaction ID.
    pub xid: u32,
    /// The last assigned commit sequence number.
    pub csn: u64,
    /// The last assigned version position.
    pub position: u64,
    /// The last assigned wait number. Waits are numbered in starting order.
    pub wait: u64,
    /// The number of sessions that are waiting, or have been granted their lock but not resumed.
    pub waiting: u32,
    /// The number of sessions with a request in flight.
    pub busy: u32,
    /// The number of snapshots registered by all sessions.
    pub snapshot_count: u32,
    /// Increases with every commit that wrote data and with every clock change.
    pub committed: u64,
    /// The last assigned SERIALIZABLE transaction number.
    pub sxact: u64,
    /// The last assigned multixact ID.
    pub multi: u32,
    /// The end of the notification queue, in bytes since the server started.
    pub notified: u64,
    /// The logical time of the last prepare or commit of a SERIALIZABLE transaction.
    pub logical_time: u64,
}

impl world::Object for Object {
    type Key = Key;
    type Counters = Counters;

    #[inline(always)]
    fn dense_index(key: &Key) -> Option<usize> {
        /// The number of relations with a direct slot. Further relations are looked up by hash.
        const MAX_DIRECT_RELATIONS: usize = 1 << 12;
        const RELATIONS_FROM: usize = 2 << 8;
        let (rel, kind) = match key {
            Key::Session(session) => return Some(2 * usize::from(session.0)),
            Key::Xact(session) => return Some(2 * usize::from(session.0) + 1),
            Key::Heap(rel) => (rel, 0),
            Key::Index(rel) => (rel, 1),
            Key::Sequence(rel) => (rel, 2),
            Key::Lock(_) => return None,
        };
        let ordinal = rel.0.checked_sub(FIRST_ID)? as usize;
        (ordinal < MAX_DIRECT_RELATIONS).then_some(RELATIONS_FROM + 3 * ordinal + kind)
    }

    fn digest(&self, world: &World<Object>) -> Option<u128> {
        let mut digest;
        match self {
            Object::Server(server) => {
                digest = Digest::new(1);
                server.digest(&mut digest);
                if world.is_exact() {
                    let counters = world.counters();
                    digest.word(u64::from(counters.xid));
                    digest.word(counters.position);
                    digest.word(u64::from(counters.multi));
                }
            }
            Object::Catalog(catalog) => {
                digest = Digest::new(2);
                catalog.digest(world, &mut digest);
            }
            Object::Session(id, session) => {
                digest = Digest::new(3);
                id.hash(&mut digest);
                session.digest(world, &mut digest);
            }
            Object::Xact(xact) => {
                digest = Digest::new(4);
                xact.digest(world, &mut digest);
            }
            Object::Heap(heap) => {
                digest = Digest::new(5);
                heap.digest(world, &mut digest);
            }
            Object::Version(_) | Object::Index(_) => return None,
            Object::Ssi(ssi) => return ssi.digest(world),
            Object::Lock(queue) => {
                digest = Digest::new(6);
                queue.digest(world, &mut digest);
            }
            Object::Sequence(rel, last, called) => {
                digest = Digest::new(7);
                digest.word(u64::from(rel.0));
                digest.word(*last as u64);
                digest.word(u64::from(*called));
            }
        }
        Some(digest.finish128())
    }

    fn references_sessions(&self, world: &World<Object>) -> bool {
        match self {
            Object::Server(_) | Object::Version(_) | Object::Index(_) | Object::Sequence(..) => {
                false
            }
            Object::Catalog(catalog) => catalog.references_sessions(),
            Object::Heap(heap) => heap.references_sessions(world),
            Object::Session(..) | Object::Xact(_) | Object::Lock(_) | Object::Ssi(_) => true,
        }
    }

    fn now_micros(world: &World<Object>) -> i64 {
        Store::server_in(world).now_micros
    }

    fn has_timestamps(&self, world: &World<Object>) -> bool {
        match self {
            Object::Server(server) => !server.prepared.is_empty(),
            Object::Session(_, session) => session.has_timestamps(),
            Object::Xact(xact) => xact.levels.iter().any(|level| level.relations().is_some()),
            Object::Heap(heap) => heap.has_timestamps(world),
            Object::Version(_)
            | Object::Index(_)
            | Object::Catalog(_)
            | Object::Lock(_)
            | Object::Sequence(..)
            | Object::Ssi(_) => false,
        }
    }
}

/// The resource names that footprints use.
pub(crate) mod name {
    use std::hash::{Hash, Hasher};

    use rowlock_engine::world::Digest;

    fn of(kind: u64, key: impl Hash) -> u64 {
        let mut digest = Digest::new(kind);
        key.hash(&mut digest);
        digest.finish()
    }

    /// The commit order. Written by every commit and read by snapshots that outlive their step.
    pub(crate) const COMMITS: u64 = 1;
    /// The server's clock.
    pub(crate) const CLOCK: u64 = 2;
    /// The schema.
    pub(crate) const CATALOG: u64 = 3;
    /// The transaction ID and version counters, for programs that can observe them.
    pub(crate) const XIDS: u64 = 4;
    /// The waits-for graph. Read by deadlock checks and written when a wait starts or ends.
    pub(crate) const WAITS: u64 = 5;
    /// The contents of the system views. If any program reads them, every step writes this.
    pub(crate) const VIEWS: u64 = 10;
    /// The conflicts of SERIALIZABLE transactions.
    pub(crate) const CONFLICTS: u64 = 6;
    /// The list of prepared transactions.
    pub(crate) const PREPARED: u64 = 7;
    /// The notification queue and the set of listeners.
    pub(crate) const NOTIFICATIONS: u64 = 8;
    /// Whether a session was canceled or terminated by another. Every step depends on this.
    pub(crate) const SIGNALS: u64 = 9;

    /// The result of a table scan. Written by commits that modified the table.
    pub(crate) fn table(rel: super::RelId) -> u64 {
        of(11, rel)
    }

    /// The physical end of a table: the order in which versions are appended.
    pub(crate) fn tail(rel: super::RelId) -> u64 {
        of(12, rel)
    }

    /// The committed state of a version, as snapshots see it.
    pub(crate) fn version(rel: super::RelId, position: u64) -> u64 {
        of(13, (rel, position))
    }

    /// The row lock holders of a version.
    pub(crate) fn row_lock(rel: super::RelId, position: u64) -> u64 {
        of(14, (rel, position))
    }

    /// A key of a unique index, committed or not.
    pub(crate) fn key(index: super::RelId, key: &[rowlock_model::Value]) -> u64 {
        use rowlock_model::Value;
        let is_unique = |value: &Value| matches!(value, Value::Int(_) | Value::Text(_));
        if key.iter().all(is_unique) {
            return of(15, (index, key));
        }
        let key: Vec<Value> = key
            .iter()
            .map(crate::storage::order::representative)
            .collect();
        of(15, (index, &key[..]))
    }

    /// The entries of a table's exclusion constraints, committed or not.
    pub(crate) fn exclusions(rel: super::RelId) -> u64 {
        of(23, rel)
    }

    /// A heavyweight lock: its holders and its queue.
    pub(crate) fn lock(tag: super::Tag) -> u64 {
        of(16, tag)
    }

    /// One session's weak lock on a relation. Weak locks do not conflict with each other.
    pub(crate) fn weak_lock(session: super::SessionId, tag: super::Tag) -> u64 {
        of(17, (session, tag))
    }

    /// The state of a session that other sessions can observe.
    pub(crate) fn session(session: super::SessionId) -> u64 {
        of(18, session)
    }

    /// The reads of a table by a session's SERIALIZABLE transaction.
    pub(crate) fn reads_of(session: super::SessionId, table: super::RelId) -> u64 {
        of(20, (session, table))
    }

    /// The writes to a table by a session's SERIALIZABLE transaction, committed or not.
    pub(crate) fn writes_of(session: super::SessionId, table: super::RelId) -> u64 {
        of(21, (session, table))
    }

    /// Whether a session's transaction has a transaction ID.
    pub(crate) fn xid(session: super::SessionId) -> u64 {
        of(22, session)
    }

    /// A sequence.
    pub(crate) fn sequence(rel: super::RelId) -> u64 {
        of(19, rel)
    }
}
