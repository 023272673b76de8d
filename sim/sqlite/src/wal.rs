//! The write-ahead log as `PRAGMA wal_checkpoint` tells of it: how many pages are in it, how many of them are
//! in the file, and who keeps the others from getting there.
//!
//! Nothing else that a connection can see depends on it. The tables of scenarios are small: a table is one
//! page, so is an index, and page 1 holds the schema. Where that is not so, the numbers are refused.

use rowlock_model::schedule::SessionId;
use rowlock_model::{Column, DbError, Reply, Row, Value};

use crate::Sqlite;
use crate::image::Image;
use crate::session::{Lock, Need};
use crate::statement::Halt;
use rowlock_sql_mysql_sqlite::errors;

/// What fits into a page besides its header, in bytes of values.
const PAGE_FILL: usize = 3_500;

/// The log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Log {
    /// Pages in it.
    frames: u32,
    /// Those that are in the file as well.
    copied: u32,
    /// A commit wrote pages that are not counted here.
    is_vague: bool,
}

/// How much `PRAGMA wal_checkpoint` does ("Checkpoint a database", `sqlite3_wal_checkpoint_v2`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Checkpoint {
    /// What can be done without waiting.
    Passive,
    /// Everything; waits for the writer, and for readers of old pages.
    Full,
    /// And waits until nobody reads the log, so that it begins anew.
    Restart,
    /// And empties it.
    Truncate,
}

impl Checkpoint {
    /// The one called so; any other word is `PASSIVE`.
    pub(super) fn named(word: &str) -> Checkpoint {
        match word.to_ascii_lowercase().as_str() {
            "full" => Checkpoint::Full,
            "restart" => Checkpoint::Restart,
            "truncate" => Checkpoint::Truncate,
            _ => Checkpoint::Passive,
        }
    }
}

fn size_of(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len() + 2,
        Value::Bytes(bytes) => bytes.len() + 2,
        _ => 9,
    }
}

/// How many pages a commit writes; `None` if it cannot be told.
fn pages(before: &Image, after: &Image) -> Option<u32> {
    let mut pages = u32::from(before.numbers != after.numbers);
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
        let rows = &after.data(table.id).rows;
        let bytes = rows.values().flat_map(|row| row.iter().map(size_of));
        if bytes.sum::<usize>() + rows.len() * 8 > PAGE_FILL {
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
        let old_rows = &before.data(table.id).rows;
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
                || old_rows.len() != rows.len()
                || old_rows
                    .iter()
                    .any(|(rowid, row)| rows.get(rowid).is_none_or(|new| keys(new) != keys(row)));
            pages += u32::from(touched);
        }
    }
    Some(pages)
}

impl Sqlite {
    /// Where in the log a connection that begins to read now stands; 0 if it needs the file only.
    pub(super) fn log_mark(&self) -> u32 {
        let log = self.file().log;
        match log.copied == log.frames {
            true => 0,
            false => log.frames,
        }
    }

    /// A commit adds its pages. The log begins anew if all of it is in the file and nobody reads it.
    pub(super) fn log_commit(&mut self, session: SessionId, after: &Image) {
        if !self.file().wal {
            return;
        }
        if self.world.is_exact() {
            // Whether the log begins anew depends on its readers.
            self.note_exclusive(session);
        }
        let written = match self.session(session).writes_all {
            true => pages(&Image::default(), after),
            false => pages(&self.file().image, after),
        };
        let is_read = self.reads_log(session);
        let log = &mut self.file_mut().log;
        if log.copied == log.frames && !is_read {
            log.frames = 0;
            log.copied = 0;
        }
        log.frames += written.unwrap_or(0);
        log.is_vague |= written.is_none();
    }

    /// The last connection copies the log into the file, and removes it.
    pub(super) fn log_closed(&mut self) {
        if self
            .sessions()
            .all(|session| self.session(session).gone.is_some())
        {
            self.file_mut().log = Log::default();
        }
    }

    fn reads_log(&self, but: SessionId) -> bool {
        self.sessions()
            .any(|other| other != but && self.session(other).log_mark > 0)
    }

    /// Who keeps a checkpoint from ending.
    pub(super) fn in_the_way_of(&self, session: SessionId, how: Checkpoint) -> Vec<SessionId> {
        if how == Checkpoint::Passive || !self.file().wal {
            return Vec::new();
        }
        let writers = self.in_the_way(session, Need::Write);
        if !writers.is_empty() {
            return writers;
        }
        let frames = self.file().log.frames;
        let is_behind = |other: &SessionId| {
            let state = self.session(*other);
            let reads_file = state.lock != Lock::None && state.log_mark == 0;
            let is_old = state.log_mark > 0 && state.log_mark < frames;
            let reads_log = state.log_mark > 0 && how >= Checkpoint::Restart;
            *other != session && ((reads_file && self.log_mark() > 0) || is_old || reads_log)
        };
        self.sessions().filter(is_behind).collect()
    }

    /// `PRAGMA wal_checkpoint`: whether somebody was in the way, the pages in the log, and those that are in
    /// the file as well.
    pub(super) fn checkpoint(
        &mut self,
        session: SessionId,
        how: Checkpoint,
    ) -> Result<Reply, Halt> {
        if self.session(session).lock != Lock::None {
            return Err(Halt::error(errors::sqlite(6, "database table is locked")));
        }
        self.note_exclusive(session);
        self.note_writer();
        self.note_commit();
        if !self.file().wal {
            return Ok(told([0, -1, -1]));
        }
        let is_busy = !self.in_the_way_of(session, how).is_empty();
        let state = self.session_mut(session);
        let is_patient = state.settings.busy_timeout_ms > 0 && !state.gives_up;
        state.gives_up = false;
        if is_busy && is_patient {
            return Err(Halt::Wait(Need::Checkpoint(how)));
        }
        let marks = self
            .sessions()
            .filter(|other| *other != session)
            .map(|other| self.session(other))
            .filter(|state| state.lock != Lock::None && state.snapshot.is_some());
        let oldest = marks.map(|state| state.log_mark).min();
        let log = &mut self.file_mut().log;
        if log.is_vague {
            let what = "the number of pages in the log, after larger or dropped tables";
            return Err(Halt::error(DbError::unsupported(what, None)));
        }
        log.copied = log.copied.max(oldest.unwrap_or(u32::MAX).min(log.frames));
        if how == Checkpoint::Truncate && !is_busy {
            log.frames = 0;
            log.copied = 0;
        }
        let numbers = [i64::from(is_busy), log.frames.into(), log.copied.into()];
        Ok(told(numbers))
    }
}

fn told(numbers: [i64; 3]) -> Reply {
    let columns = ["busy", "log", "checkpointed"].map(|name| Column {
        name: name.into(),
        type_name: "null".into(),
    });
    Reply {
        columns: columns.into(),
        rows: [Row::from(numbers.map(Value::Int))].into(),
        ..Reply::tag("PRAGMA")
    }
}
