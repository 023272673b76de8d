//! Defines the footprint objects of the SQLite simulator and records accesses to them for the
//! explorer.

use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::TableId;

use crate::Sqlite;
use crate::session::Lock;

/// The commit order. Every connection that takes a snapshot reads it.
const COMMITS: u64 = 1;
/// The write lock.
const WRITER: u64 = 2;
/// The lock that keeps readers out, with a rollback journal.
const EXCLUSIVE: u64 = 3;
/// The clock.
const CLOCK: u64 = 4;
/// The committed schema.
const SCHEMA: u64 = 5;
/// The base id of each connection's read lock, with a rollback journal. Readers conflict only with
/// a connection that wants an exclusive lock, not with each other.
const READER: u64 = 1 << 40;
/// The base id of each table's rows.
const TABLE: u64 = 1 << 41;

impl Sqlite {
    /// Returns whether readers can block other connections. They block commits with a rollback
    /// journal, and checkpoints in WAL mode if a program observes the WAL's pages.
    fn readers_can_block(&self) -> bool {
        !self.file().wal || self.world.is_exact()
    }

    /// Records that a connection starts reading.
    pub(super) fn record_shared(&mut self, session: SessionId) {
        self.world.footprint.read(COMMITS);
        if self.readers_can_block() {
            self.world.footprint.read(EXCLUSIVE);
            self.world.footprint.write(READER + u64::from(session.0));
        }
    }

    /// Records that a connection stops reading or writing.
    pub(super) fn record_release(&mut self, session: SessionId, wrote: bool) {
        if wrote {
            self.world.footprint.write(WRITER);
        }
        if self.readers_can_block() {
            self.world.footprint.write(READER + u64::from(session.0));
            if wrote {
                self.world.footprint.write(EXCLUSIVE);
            }
        }
    }

    /// Records that a connection releases its retained lock and stops holding the WAL open.
    pub(super) fn record_close(&mut self, session: SessionId) {
        self.world.footprint.write(READER + u64::from(session.0));
        self.record_release(
            session,
            self.session(session).retained_lock >= Lock::Reserved,
        );
    }

    pub(super) fn record_writer(&mut self) {
        self.world.footprint.write(WRITER);
    }

    /// Records that a connection requests an exclusive lock.
    pub(super) fn record_exclusive(&mut self, session: SessionId) {
        self.world.footprint.write(EXCLUSIVE);
        let others: Vec<SessionId> = self.sessions().filter(|other| *other != session).collect();
        for other in others {
            self.world.footprint.read(READER + u64::from(other.0));
        }
    }

    /// Records a read of the committed state from outside any connection.
    pub(super) fn record_query(&mut self) {
        self.world.footprint.read(COMMITS);
        self.record_clock(false);
    }

    /// Records that a connection plans a statement, against its snapshot or else the committed
    /// schema.
    pub(super) fn record_schema_read(&mut self, session: SessionId) {
        if self.session(session).snapshot.is_none() {
            self.world.footprint.read(SCHEMA);
        }
    }

    /// Records that a connection reads the journal mode, which a commit can change.
    pub(super) fn record_mode_read(&mut self) {
        self.world.footprint.read(COMMITS);
    }

    pub(super) fn record_schema_write(&mut self) {
        self.world.footprint.write(SCHEMA);
    }

    pub(super) fn record_commit(&mut self) {
        self.world.footprint.write(COMMITS);
    }

    pub(super) fn record_clock(&mut self, advanced: bool) {
        if advanced {
            self.world.footprint.write(CLOCK);
        } else {
            self.world.footprint.read(CLOCK);
        }
    }

    pub(super) fn record_table(&mut self, table: TableId, written: bool) {
        let name = TABLE + u64::from(table.0);
        if written {
            self.world.footprint.write(name);
        } else {
            self.world.footprint.read(name);
        }
    }
}
