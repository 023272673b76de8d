//! The objects that make up the server's `World`, and the names that identify shared state in
//! footprints.

use std::hash::Hash;
use std::rc::Rc;

use rowlock_engine::world::{self, Digest, World};
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::TableId;

use super::catalog::Schema;
use super::key::Key as RecordKey;
use super::layout::IndexId;
use super::records::Records;
use crate::lock::RecordLocks;
use crate::lock::mdl::MdlTable;
use crate::lock::user_lock::UserLocks;
use crate::session::state::{SessionState, Settings};
use crate::txn::trx::Trx;

/// Identifies an index record by table, index and key.
pub(crate) type RecordRef = (TableId, IndexId, RecordKey);

/// Server-wide state.
#[derive(Clone, Debug)]
pub struct Server {
    /// The server clock, in microseconds since the Unix epoch.
    pub now_micros: i64,
    /// Records on which the current step left garbage that a purge may remove.
    pub history: Vec<RecordRef>,
    /// Records whose garbage an earlier purge had to keep. Both lists can be derived from the
    /// records.
    pub garbage: Vec<RecordRef>,
    /// The global variables: defaults for new sessions and server-only settings.
    pub globals: Rc<Settings>,
    /// The state of `RAND()`, if it was seeded.
    pub random: Option<(u64, u64)>,
}

/// An object in the server's `World`.
#[derive(Clone, Debug)]
pub enum Object {
    /// See [`Server`].
    Server(Server),
    /// The schema.
    Schema(Schema),
    /// The SQL-level state of a session.
    Session(SessionId, Box<SessionState>),
    /// A session's transaction.
    Trx(Trx),
    /// The records of an index.
    Records(Records),
    /// The record locks of an index.
    Locks(RecordLocks),
    /// Metadata locks.
    Metadata(MdlTable),
    /// The locks of `GET_LOCK`.
    UserLocks(UserLocks),
    /// The next `AUTO_INCREMENT` value and the next hidden row ID of a table.
    AutoIncrement(TableId, i64, i64),
}

/// The key that identifies an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    /// An [`Object::Session`].
    Session(SessionId),
    /// An [`Object::Trx`].
    Trx(SessionId),
    /// An [`Object::Records`].
    Records(IndexId),
    /// An [`Object::Locks`].
    Locks(IndexId),
    /// An [`Object::AutoIncrement`].
    AutoIncrement(TableId),
}

/// Monotonic counters. They are never part of the fingerprint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The last commit number.
    pub commit: u64,
    /// The last transaction ID assigned.
    pub trx: u32,
    /// The last table ID assigned.
    pub table: u32,
    /// The last index ID assigned.
    pub index: u32,
    /// Increases with every commit that wrote data, every schema change and every clock advance.
    pub committed: u64,
    /// The sequence number of the last wait, which orders waits by their start.
    pub wait: u64,
}

/// Returns a function that counts the read views that do not see the commit with a given number.
fn unseen_view_count(world: &World<Object>) -> impl Fn(u64) -> u64 {
    let slots = (0..=u8::MAX).map_while(|id| world.find(Key::Trx(SessionId(id))));
    let views = Vec::from_iter(slots.filter_map(|slot| match world.read(slot) {
        Object::Trx(trx) => trx.view,
        _ => None,
    }));
    move |number| views.iter().filter(|view| **view < number).count() as u64
}

impl world::Object for Object {
    type Key = Key;
    type Counters = Counters;

    #[inline]
    fn dense_index(key: &Key) -> Option<usize> {
        /// Tables and indexes with IDs from this one up are looked up by hash.
        const MAX_DENSE_ID: u32 = 1 << 12;
        const FIRST_SLOT: usize = 2 << 8;
        let (id, kind) = match key {
            Key::Session(session) => return Some(2 * usize::from(session.0)),
            Key::Trx(session) => return Some(2 * usize::from(session.0) + 1),
            Key::Records(index) => (index.0, 0),
            Key::Locks(index) => (index.0, 1),
            Key::AutoIncrement(table) => (table.0, 2),
        };
        (id < MAX_DENSE_ID).then_some(FIRST_SLOT + 3 * id as usize + kind)
    }

    fn digest(&self, world: &World<Object>) -> Option<u128> {
        let mut digest;
        match self {
            Object::Server(server) => {
                digest = Digest::new(1);
                digest.timestamp(server.now_micros);
                server.globals.hash(&mut digest);
                server.random.hash(&mut digest);
            }
            Object::Schema(schema) => {
                digest = Digest::new(2);
                schema.digest(unseen_view_count(world), &mut digest);
            }
            Object::Session(id, session) => {
                digest = Digest::new(3);
                id.hash(&mut digest);
                session.digest(world.is_exact(), &mut digest);
            }
            Object::Trx(trx) => {
                digest = Digest::new(4);
                trx.digest(unseen_view_count(world), &mut digest);
            }
            Object::Records(records) => {
                digest = Digest::new(5);
                records.digest(unseen_view_count(world), &mut digest);
            }
            Object::Locks(locks) => {
                digest = Digest::new(6);
                locks.digest(&mut digest);
            }
            Object::Metadata(metadata) => {
                digest = Digest::new(7);
                metadata.digest(&mut digest);
            }
            Object::UserLocks(locks) => {
                digest = Digest::new(8);
                locks.digest(&mut digest);
            }
            Object::AutoIncrement(table, next, row) => {
                digest = Digest::new(9);
                digest.word(u64::from(table.0));
                digest.word(*next as u64);
                digest.word(*row as u64);
            }
        }
        Some(digest.finish128())
    }

    fn references_sessions(&self, _: &World<Object>) -> bool {
        match self {
            Object::Server(_) | Object::AutoIncrement(..) => false,
            Object::Schema(schema) => schema.mentions_sessions(),
            Object::Records(records) => records.iter().any(|(_, r)| r.holder().is_some()),
            Object::Session(..)
            | Object::Trx(_)
            | Object::Locks(_)
            | Object::Metadata(_)
            | Object::UserLocks(_) => true,
        }
    }
}

/// The names that identify shared state in footprints.
pub(crate) mod name {
    use std::hash::{Hash, Hasher};

    use super::{IndexId, RecordKey, SessionId, TableId};
    use crate::storage::key::Pos;
    use rowlock_engine::world::Digest;

    /// Hashes a name, storing its kind in the low byte for [`kind`].
    fn of(kind: u64, identity: impl Hash) -> u64 {
        let mut digest = Digest::new(kind);
        identity.hash(&mut digest);
        digest.finish() & !0xff | kind
    }

    /// Returns a human-readable description of the kind of object with this name.
    pub(crate) fn kind(name: u64) -> String {
        let kind = match name & 0xff {
            _ if name == CLOCK => "the clock",
            _ if name == SCHEMA => "the schema",
            _ if name == WAITS => "the wait-for graph",
            _ if name == GLOBALS => "the global variables",
            _ if name == SESSIONS => "the list of sessions",
            _ if name == GARBAGE => "the purge backlog",
            _ if name == READY => "the set of sessions ready to resume",
            _ if name == VIEWS => "the system views",
            _ if (COMMITS..ROW_WAITS).contains(&name) => "the commits of a session",
            _ if (ROW_WAITS..ROW_DISTRIBUTIONS).contains(&name) => "the row lock wait of a session",
            _ if (ROW_DISTRIBUTIONS..0x400).contains(&name) => "the row count of a table",
            11 => "a record",
            12 => "the committed state of a record",
            13 => "a gap",
            14 => "the lock queue of a record",
            15 => "a session",
            16 => "the metadata locks of a table",
            17 => "a session's shared metadata lock",
            18 => "a user lock",
            19 => "the AUTO_INCREMENT counter of a table",
            20 => "the list of a transaction's locks",
            _ => "an object",
        };
        format!("{kind} ({name:#x})")
    }

    /// The server's clock.
    pub(crate) const CLOCK: u64 = 2;
    /// The schema.
    pub(crate) const SCHEMA: u64 = 3;
    /// The wait-for graph of metadata and user locks. Written by steps that start or end such a
    /// wait, and read by deadlock detection.
    pub(crate) const WAITS: u64 = 4;
    /// The global variables.
    pub(crate) const GLOBALS: u64 = 5;
    /// The set of sessions.
    pub(crate) const SESSIONS: u64 = 6;
    /// The garbage that a purge had to keep. Written by steps that leave garbage, and read by steps
    /// that end a reason for keeping it.
    pub(crate) const GARBAGE: u64 = 7;
    /// The set of sessions that are ready to resume. Nothing is purged while it is non-empty.
    pub(crate) const READY: u64 = 8;
    /// The contents of the system views. Once any statement reads them, every step writes this.
    pub(crate) const VIEWS: u64 = 9;

    const COMMITS: u64 = 0x100;
    const ROW_WAITS: u64 = 0x200;
    const ROW_DISTRIBUTIONS: u64 = 0x300;

    /// The commits of a session that changed data. Read by a read view that outlives its step.
    /// Commits of different sessions do not conflict with each other.
    pub(crate) fn commits(session: SessionId) -> u64 {
        COMMITS + u64::from(session.0)
    }

    /// The row lock that a session is waiting for, if any.
    pub(crate) fn row_wait(session: SessionId) -> u64 {
        ROW_WAITS + u64::from(session.0)
    }

    /// The newest state of a record, as writers see it.
    pub(crate) fn record(index: IndexId, key: &RecordKey) -> u64 {
        of(11, (index, key))
    }

    /// The committed state of a record.
    pub(crate) fn committed(index: IndexId, key: &RecordKey) -> u64 {
        of(12, (index, key))
    }

    /// The gap before a record or the supremum.
    pub(crate) fn gap(index: IndexId, pos: &Pos) -> u64 {
        of(13, (index, pos))
    }

    /// The lock queue of a record or the supremum.
    pub(crate) fn locks(index: IndexId, pos: &Pos) -> u64 {
        of(14, (index, pos))
    }

    /// The state of a session that other sessions can observe.
    pub(crate) fn session(session: SessionId) -> u64 {
        of(15, session)
    }

    /// The metadata locks of a table.
    pub(crate) fn metadata(table: &str) -> u64 {
        of(16, table)
    }

    /// One session's shared metadata lock on a table. These do not conflict with each other.
    pub(crate) fn own_metadata(session: SessionId, table: &str) -> u64 {
        of(17, (session, table))
    }

    /// A `GET_LOCK` lock.
    pub(crate) fn user_lock(lock: &str) -> u64 {
        of(18, lock)
    }

    /// The `AUTO_INCREMENT` counter of a table.
    pub(crate) fn auto_increment(table: TableId) -> u64 {
        of(19, table)
    }

    /// The distribution of rows in the indexes of a table, which determines access path costs.
    /// Every insert writes it, but this does not count as contention. Different tables may share a
    /// name.
    pub(crate) fn row_distribution(table: TableId) -> u64 {
        ROW_DISTRIBUTIONS + u64::from(table.0) % 0x100
    }

    /// The ordered list of positions on which a session's transaction has record locks.
    pub(crate) fn held_locks(session: SessionId) -> u64 {
        of(20, session)
    }
}
