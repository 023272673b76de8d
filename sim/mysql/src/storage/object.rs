//! The kinds of objects of which the world of an InnoDB server consists.

use std::hash::Hash;
use std::rc::Rc;

use rowlock_model::schedule::SessionId;

use super::catalog::Schema;
use super::key::Key as RecordKey;
use super::layout::IndexId;
use super::records::Records;
use crate::lock::RecordLocks;
use crate::lock::mdl::MdlTable;
use crate::lock::user_lock::UserLocks;
use crate::session::state::{SessionState, Settings};
use crate::txn::trx::Trx;
use rowlock_engine::world::{self, Digest, World};
use rowlock_sql_mysql_sqlite::catalog::TableId;

/// A record.
pub(crate) type RecordRef = (TableId, IndexId, RecordKey);

/// What belongs to the server as a whole.
#[derive(Clone, Debug)]
pub struct Server {
    /// Its clock: microseconds since 1970.
    pub now_micros: i64,
    /// Records of which the present step has left something behind that a purge may take away.
    pub history: Vec<RecordRef>,
    /// Those that were looked at already: somebody still needs what is left behind. Both follow from
    /// the records.
    pub garbage: Vec<RecordRef>,
    /// What new sessions begin with, and what belongs to the server only.
    pub globals: Rc<Settings>,
    /// Where `RAND()` stands, if it has been given numbers.
    pub random: Option<(u64, u64)>,
}

/// One object.
#[derive(Clone, Debug)]
pub enum Object {
    /// See [`Server`].
    Server(Server),
    /// The schema.
    Schema(Schema),
    /// A session, as the executor sees it.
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
    /// The next automatic number of a table, and its next hidden row number.
    AutoIncrement(TableId, i64, i64),
}

/// What names an object.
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
    /// An [`Object::Numbers`].
    AutoIncrement(TableId),
}

/// Numbers that are handed out in order. They never enter the fingerprint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The last commit number.
    pub commit: u64,
    /// The last table's number.
    pub table: u32,
    /// The last index's number.
    pub index: u32,
    /// Grows with every commit that wrote something, with changes of the schema, and with the clock.
    pub committed: u64,
    /// The last wait's number: waits are ordered by their beginning.
    pub wait: u64,
}

/// How many read views do not see commit number `number`.
fn unseen_view_count(world: &World<Object>, number: u64) -> u64 {
    let views = world.objects().filter_map(|(_, object)| match object {
        Object::Trx(trx) => trx.view,
        _ => None,
    });
    views.filter(|view| *view < number).count() as u64
}

impl world::Object for Object {
    type Key = Key;
    type Counters = Counters;

    #[inline]
    fn dense_index(key: &Key) -> Option<usize> {
        /// Tables and indexes beyond this many are looked up by hash.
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
                server.now_micros.hash(&mut digest);
                server.globals.hash(&mut digest);
                server.random.hash(&mut digest);
            }
            Object::Schema(schema) => {
                digest = Digest::new(2);
                schema.digest(|number| unseen_view_count(world, number), &mut digest);
            }
            Object::Session(id, session) => {
                digest = Digest::new(3);
                id.hash(&mut digest);
                session.digest(world.is_exact(), &mut digest);
            }
            Object::Trx(trx) => {
                digest = Digest::new(4);
                trx.digest(|number| unseen_view_count(world, number), &mut digest);
            }
            Object::Records(records) => {
                digest = Digest::new(5);
                records.digest(|number| unseen_view_count(world, number), &mut digest);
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

/// Names for footprints.
pub(crate) mod name {
    use std::hash::{Hash, Hasher};

    use super::{IndexId, RecordKey, SessionId, TableId};
    use crate::storage::key::Pos;
    use rowlock_engine::world::Digest;

    /// The kind is the last byte, for [`kind`].
    fn of(kind: u64, identity: impl Hash) -> u64 {
        let mut digest = Digest::new(kind);
        identity.hash(&mut digest);
        digest.finish() & !0xff | kind
    }

    /// What kind of object has this name, for a person.
    pub(crate) fn kind(name: u64) -> String {
        let kind = match name & 0xff {
            _ if name == CLOCK => "the clock",
            _ if name == SCHEMA => "the schema",
            _ if name == WAITS => "who waits for whom",
            _ if name == GLOBALS => "the variables of the server",
            _ if name == SESSIONS => "the list of sessions",
            _ if name == GARBAGE => "what a purge has left",
            _ if name == READY => "who is about to go on",
            _ if name == VIEWS => "the server's views",
            _ if (COMMITS..ROW_WAITS).contains(&name) => "the commits of a session",
            _ if (ROW_WAITS..ROW_DISTRIBUTIONS).contains(&name) => "for which row a session waits",
            _ if (ROW_DISTRIBUTIONS..0x400).contains(&name) => "how many rows a table has",
            11 => "a record",
            12 => "the committed state of a record",
            13 => "a gap",
            14 => "the locks on a place",
            15 => "a session",
            16 => "the metadata locks of a table",
            17 => "a metadata lock of its own",
            18 => "a user lock",
            19 => "the automatic numbers of a table",
            20 => "the list of a transaction's locks",
            _ => "an object",
        };
        format!("{kind} ({name:#x})")
    }

    /// The server's clock.
    pub(crate) const CLOCK: u64 = 2;
    /// The schema.
    pub(crate) const SCHEMA: u64 = 3;
    /// Who waits for a metadata or user lock: written by whoever starts or ends such a wait, read by who
    /// looks for a cycle.
    pub(crate) const WAITS: u64 = 4;
    /// The variables of the server.
    pub(crate) const GLOBALS: u64 = 5;
    /// Which sessions there are.
    pub(crate) const SESSIONS: u64 = 6;
    /// What a purge had to leave: written by who leaves something, read by who ends a reason for that.
    pub(crate) const GARBAGE: u64 = 7;
    /// Who is about to go on: nothing is purged meanwhile.
    pub(crate) const READY: u64 = 8;
    /// What the server's views show, once somebody looks at them: written by every step.
    pub(crate) const VIEWS: u64 = 9;

    const COMMITS: u64 = 0x100;
    const ROW_WAITS: u64 = 0x200;
    const ROW_DISTRIBUTIONS: u64 = 0x300;

    /// When a session commits changes: read by a read view that outlives its step. Commits of several
    /// sessions do not conflict with each other.
    pub(crate) fn commits(session: SessionId) -> u64 {
        COMMITS + u64::from(session.0)
    }

    /// For which row a session waits, if for any.
    pub(crate) fn row_wait(session: SessionId) -> u64 {
        ROW_WAITS + u64::from(session.0)
    }

    /// A record as its writers see it.
    pub(crate) fn record(index: IndexId, key: &RecordKey) -> u64 {
        of(11, (index, key))
    }

    /// The committed state of a record.
    pub(crate) fn committed(index: IndexId, key: &RecordKey) -> u64 {
        of(12, (index, key))
    }

    /// What lies between a record (or the end) and the one before it.
    pub(crate) fn gap(index: IndexId, pos: &Pos) -> u64 {
        of(13, (index, pos))
    }

    /// The locks on a record, or on the end.
    pub(crate) fn locks(index: IndexId, pos: &Pos) -> u64 {
        of(14, (index, pos))
    }

    /// A session, as others see it.
    pub(crate) fn session(session: SessionId) -> u64 {
        of(15, session)
    }

    /// The metadata locks of a table.
    pub(crate) fn metadata(table: &str) -> u64 {
        of(16, table)
    }

    /// One session's shared metadata lock of a table: these do not conflict with each other.
    pub(crate) fn own_metadata(session: SessionId, table: &str) -> u64 {
        of(17, (session, table))
    }

    /// A lock of `GET_LOCK`.
    pub(crate) fn user_lock(lock: &str) -> u64 {
        of(18, lock)
    }

    /// The automatic numbers of a table.
    pub(crate) fn auto_increment(table: TableId) -> u64 {
        of(19, table)
    }

    /// How many rows lie where in the indexes of a table: what a way to them costs. Whoever adds a row changes
    /// it; that is no contention. Tables may share a name.
    pub(crate) fn row_distribution(table: TableId) -> u64 {
        ROW_DISTRIBUTIONS + u64::from(table.0) % 0x100
    }

    /// Where a session's transaction has record locks, in which order.
    pub(crate) fn held_locks(session: SessionId) -> u64 {
        of(20, session)
    }
}
