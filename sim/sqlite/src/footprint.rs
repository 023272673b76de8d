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
const SHUT: u64 = 3;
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
    fn readers_matter(&self) -> bool {
        !self.file().wal || self.world.is_exact()
    }

    /// A connection begins to read.
    pub(super) fn note_shared(&mut self, session: SessionId) {
        self.world.footprint.read(COMMITS);
        if self.readers_matter() {
            self.world.footprint.read(SHUT);
            self.world.footprint.write(READER + u64::from(session.0));
        }
    }

    /// A connection ends to read or write.
    pub(super) fn note_release(&mut self, session: SessionId, wrote: bool) {
        if wrote {
            self.world.footprint.write(WRITER);
        }
        if self.readers_matter() {
            self.world.footprint.write(READER + u64::from(session.0));
            if wrote {
                self.world.footprint.write(SHUT);
            }
        }
    }

    /// A connection gives back the lock that it has kept, and does not keep the log open any more.
    pub(super) fn note_closed(&mut self, session: SessionId) {
        self.world.footprint.write(READER + u64::from(session.0));
        self.note_release(session, self.session(session).kept >= Lock::Reserved);
    }

    pub(super) fn note_writer(&mut self) {
        self.world.footprint.write(WRITER);
    }

    /// A connection wants to be alone.
    pub(super) fn note_exclusive(&mut self, session: SessionId) {
        self.world.footprint.write(SHUT);
        let others: Vec<SessionId> = self.sessions().filter(|other| *other != session).collect();
        for other in others {
            self.world.footprint.read(READER + u64::from(other.0));
        }
    }

    /// What is committed now is read from outside of every connection.
    pub(super) fn note_query(&mut self) {
        self.world.footprint.read(COMMITS);
        self.note_clock(false);
    }

    /// A connection plans a statement: by its snapshot, or by what is committed.
    pub(super) fn note_schema(&mut self, session: SessionId) {
        if self.session(session).snapshot.is_none() {
            self.world.footprint.read(SCHEMA);
        }
    }

    /// A connection looks at the journal mode, which a commit changes.
    pub(super) fn note_mode(&mut self) {
        self.world.footprint.read(COMMITS);
    }

    pub(super) fn note_new_schema(&mut self) {
        self.world.footprint.write(SCHEMA);
    }

    pub(super) fn note_commit(&mut self) {
        self.world.footprint.write(COMMITS);
    }

    pub(super) fn note_clock(&mut self, moved: bool) {
        match moved {
            true => self.world.footprint.write(CLOCK),
            false => self.world.footprint.read(CLOCK),
        }
    }

    pub(super) fn note_table(&mut self, table: TableId, written: bool) {
        let name = TABLE + u64::from(table.0);
        match written {
            true => self.world.footprint.write(name),
            false => self.world.footprint.read(name),
        }
    }
}
