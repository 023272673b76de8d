//! Names of what steps read and write, for the explorer.

use rowlock_model::schedule::SessionId;

use crate::Sqlite;
use crate::session::Lock;
use rowlock_sql_mysql_sqlite::catalog::TableId;

/// The order of commits: read by whoever takes a snapshot.
const COMMITS: u64 = 1;
/// The right to write.
const WRITER: u64 = 2;
/// That readers are shut out (rollback journal).
const EXCLUSIVE: u64 = 3;
/// The clock.
const CLOCK: u64 = 4;
/// The committed schema.
const SCHEMA: u64 = 5;
/// Whether each connection reads (rollback journal): readers do not conflict with each other, but
/// with who wants to be alone.
const READER: u64 = 1 << 40;
/// The rows of each table.
const TABLE: u64 = 1 << 41;

impl Sqlite {
    /// Whether readers are in somebody's way: of commits in a rollback journal; of a log, where a program
    /// asks for its pages.
    fn readers_can_block(&self) -> bool {
        !self.file().wal || self.world.is_exact()
    }

    /// A connection begins to read.
    pub(super) fn record_shared(&mut self, session: SessionId) {
        self.world.footprint.read(COMMITS);
        if self.readers_can_block() {
            self.world.footprint.read(EXCLUSIVE);
            self.world.footprint.write(READER + u64::from(session.0));
        }
    }

    /// A connection ends to read or write.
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

    /// A connection gives back the lock that it has kept, and does not keep the log open any more.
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

    /// A connection wants to be alone.
    pub(super) fn record_exclusive(&mut self, session: SessionId) {
        self.world.footprint.write(EXCLUSIVE);
        let others: Vec<SessionId> = self.sessions().filter(|other| *other != session).collect();
        for other in others {
            self.world.footprint.read(READER + u64::from(other.0));
        }
    }

    /// What is committed now is read from outside of every connection.
    pub(super) fn record_query(&mut self) {
        self.world.footprint.read(COMMITS);
        self.record_clock(false);
    }

    /// A connection plans a statement: by its snapshot, or by what is committed.
    pub(super) fn record_schema_read(&mut self, session: SessionId) {
        if self.session(session).snapshot.is_none() {
            self.world.footprint.read(SCHEMA);
        }
    }

    /// A connection looks at the journal mode, which a commit changes.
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
        match advanced {
            true => self.world.footprint.write(CLOCK),
            false => self.world.footprint.read(CLOCK),
        }
    }

    pub(super) fn record_table(&mut self, table: TableId, written: bool) {
        let name = TABLE + u64::from(table.0);
        match written {
            true => self.world.footprint.write(name),
            false => self.world.footprint.read(name),
        }
    }
}
