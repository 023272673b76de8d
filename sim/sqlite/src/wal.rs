//! Models the write-ahead log as `PRAGMA wal_checkpoint` reports it: the number of frames, how many
//! of them are checkpointed, and which connections block a checkpoint.
//!
//! Nothing else that a connection can observe depends on the WAL. The model assumes small tables:
//! each table and each index is one page, and page 1 holds the schema. If that does not hold,
//! asking for the counts is unsupported.

use rowlock_model::schedule::SessionId;
use rowlock_model::{Column, DbError, QueryResult, Row, Value};
use rowlock_sql_mysql_sqlite::errors;

use crate::Sqlite;
use crate::image::Image;
use crate::session::{Lock, LockRequest};
use crate::statement::Interrupt;

/// The number of bytes of values that fit in a page besides its header.
const PAGE_FILL: usize = 3_500;

/// The state of the write-ahead log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Wal {
    /// The number of frames (pages) in the WAL.
    frames: u32,
    /// The number of frames that have been checkpointed into the database file.
    checkpointed: u32,
    /// Whether a commit wrote pages that could not be counted.
    is_inexact: bool,
}

/// The mode of `PRAGMA wal_checkpoint` (see "Checkpoint a database", `sqlite3_wal_checkpoint_v2`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum CheckpointMode {
    /// Checkpoints as many frames as possible without waiting.
    Passive,
    /// Checkpoints all frames, waiting for the writer and for readers of older snapshots.
    Full,
    /// Like `Full`, and also waits until no connection reads from the WAL, so that the next writer
    /// restarts it.
    Restart,
    /// Like `Restart`, and also truncates the WAL.
    Truncate,
}

impl CheckpointMode {
    /// Parses a mode name. Any unknown word means `PASSIVE`.
    pub(super) fn from_name(word: &str) -> CheckpointMode {
        match word.to_ascii_lowercase().as_str() {
            "full" => CheckpointMode::Full,
            "restart" => CheckpointMode::Restart,
            "truncate" => CheckpointMode::Truncate,
            _ => CheckpointMode::Passive,
        }
    }
}

fn value_size(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len() + 2,
        Value::Bytes(bytes) => bytes.len() + 2,
        _ => 9,
    }
}

/// Returns the number of pages that a commit writes, or `None` if it cannot be determined.
fn pages_written(before: &Image, after: &Image) -> Option<u32> {
    let mut pages = u32::from(before.header_fields != after.header_fields);
    let names = |image: &Image| -> Vec<_> { image.schema.tables.values().map(|t| t.id).collect() };
    let has_schema_changed = !std::rc::Rc::ptr_eq(&before.schema, &after.schema);
    if has_schema_changed {
        if names(before).iter().any(|id| !names(after).contains(id)) {
            // Dropped tables leave free pages, which are reused.
            return None;
        }
        pages = 1;
    }
    for table in after.schema.tables.values() {
        let old = before.schema.tables.values().find(|old| old.id == table.id);
        let rows = after.data(table.id).rows();
        let bytes = rows.values().flat_map(|row| row.iter().map(value_size));
        let room = PAGE_FILL.checked_sub(rows.size() * 8)?;
        if bytes.sum::<usize>() > room {
            return None;
        }
        let Some(old) = old else {
            pages += 1 + u32::try_from(table.indexes.len()).ok()?;
            continue;
        };
        if old.indexes.len() > table.indexes.len() {
            return None;
        }
        pages += u32::try_from(table.indexes.len() - old.indexes.len()).ok()?;
        let old_rows = before.data(table.id).rows();
        if std::ptr::eq(old_rows, rows) {
            continue;
        }
        pages += u32::from(!table.without_rowid);
        for index in &old.indexes {
            if index.filter.is_some() {
                return None;
            }
            let columns: Option<Vec<usize>> = index.keys.iter().map(|key| key.column()).collect();
            let columns = columns?;
            let keys = |row: &Row| columns.iter().map(|c| row[*c].clone()).collect::<Vec<_>>();
            let touched = table.without_rowid
                || old_rows.size() != rows.size()
                || old_rows
                    .iter()
                    .any(|(rowid, row)| rows.get(rowid).is_none_or(|new| keys(new) != keys(row)));
            pages += u32::from(touched);
        }
    }
    Some(pages)
}

impl Sqlite {
    /// Returns the WAL read mark for a reader that starts now, or 0 if it needs only the database
    /// file.
    pub(super) fn current_read_mark(&self) -> u32 {
        let log = self.file().log;
        if log.checkpointed == log.frames {
            0
        } else {
            log.frames
        }
    }

    /// Appends the pages of a commit to the WAL. The WAL restarts first if it is fully checkpointed
    /// and has no other readers.
    pub(super) fn append_to_wal(&mut self, session: SessionId, after: &Image) {
        if !self.file().wal {
            return;
        }
        if self.world.is_exact() {
            // Whether the WAL restarts depends on its readers.
            self.record_exclusive(session);
        }
        let written = if self.session(session).writes_all {
            pages_written(&Image::default(), after)
        } else {
            pages_written(&self.file().image, after)
        };
        let is_read = self.has_other_wal_reader(session);
        let log = &mut self.file_mut().log;
        if log.checkpointed == log.frames && !is_read {
            log.frames = 0;
            log.checkpointed = 0;
        }
        log.frames += written.unwrap_or(0);
        log.is_inexact |= written.is_none();
    }

    /// Checkpoints and removes the WAL when the last connection has closed.
    pub(super) fn close_wal_if_unused(&mut self) {
        if self
            .sessions()
            .all(|session| self.session(session).gone.is_some())
        {
            self.file_mut().log = Wal::default();
        }
    }

    fn has_other_wal_reader(&self, except: SessionId) -> bool {
        self.sessions()
            .any(|other| other != except && self.session(other).read_mark > 0)
    }

    /// Returns the connections that keep a checkpoint from completing.
    pub(super) fn checkpoint_blockers(
        &self,
        session: SessionId,
        mode: CheckpointMode,
    ) -> Vec<SessionId> {
        if mode == CheckpointMode::Passive || !self.file().wal {
            return Vec::new();
        }
        let writers = self.blockers(session, LockRequest::Write);
        if !writers.is_empty() {
            return writers;
        }
        let frames = self.file().log.frames;
        let blocks_checkpoint = |other: &SessionId| {
            let state = self.session(*other);
            let reads_file = state.lock != Lock::None && state.read_mark == 0;
            let is_old = state.read_mark > 0 && state.read_mark < frames;
            let reads_wal = state.read_mark > 0 && mode >= CheckpointMode::Restart;
            *other != session
                && ((reads_file && self.current_read_mark() > 0) || is_old || reads_wal)
        };
        self.sessions().filter(blocks_checkpoint).collect()
    }

    /// Runs `PRAGMA wal_checkpoint`. The result row holds whether it was blocked, the number of
    /// frames in the WAL, and the number checkpointed.
    pub(super) fn checkpoint(
        &mut self,
        session: SessionId,
        mode: CheckpointMode,
    ) -> Result<QueryResult, Interrupt> {
        if self.session(session).lock != Lock::None {
            return Err(Interrupt::error(errors::sqlite(
                6,
                "database table is locked",
            )));
        }
        self.record_exclusive(session);
        self.record_writer();
        self.record_commit();
        if !self.file().wal {
            return Ok(checkpoint_result([0, -1, -1]));
        }
        let is_busy = !self.checkpoint_blockers(session, mode).is_empty();
        let state = self.session_mut(session);
        let may_wait = state.settings.busy_timeout_ms > 0 && !state.checkpoint_timed_out;
        state.checkpoint_timed_out = false;
        if is_busy && may_wait {
            return Err(Interrupt::Wait(LockRequest::Checkpoint(mode)));
        }
        let marks = self
            .sessions()
            .filter(|other| *other != session)
            .map(|other| self.session(other))
            .filter(|state| state.lock != Lock::None && state.snapshot.is_some());
        let oldest = marks.map(|state| state.read_mark).min();
        let log = &mut self.file_mut().log;
        if log.is_inexact {
            let feature = "the WAL frame count after writing large tables or dropping tables";
            return Err(Interrupt::error(DbError::unsupported(feature, None)));
        }
        log.checkpointed = log
            .checkpointed
            .max(oldest.unwrap_or(u32::MAX).min(log.frames));
        if mode == CheckpointMode::Truncate && !is_busy {
            log.frames = 0;
            log.checkpointed = 0;
        }
        let numbers = [
            i64::from(is_busy),
            log.frames.into(),
            log.checkpointed.into(),
        ];
        Ok(checkpoint_result(numbers))
    }
}

fn checkpoint_result(numbers: [i64; 3]) -> QueryResult {
    let columns = ["busy", "log", "checkpointed"].map(|name| Column {
        name: name.into(),
        type_name: "null".into(),
    });
    QueryResult {
        columns: columns.into(),
        rows: [Row::from(numbers.map(Value::Int))].into(),
        ..QueryResult::tag("PRAGMA")
    }
}
