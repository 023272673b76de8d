//! A statement in flight: what it was answered already, so that running it again goes on where it
//! stopped.
//!
//! A statement that has to wait ends with [`Stop::Wait`]. When the wait is over, the executor runs it again
//! from its start; every call of [`Storage`](rowlock_sql_mysql_sqlite::exec::storage::Storage) that was answered before is
//! answered from here, and the first one that was not goes on from its position. There is no snapshot
//! of the statement: what it meets from there on is the newest state.

use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{DbError, QueryResult, Row, Value};

use super::key::Key;
use super::scan::{Cursor, ScanPlan, ScannedRow};
use super::write::WriteProgress;
use crate::exec::auto_increment::AutoIncReservation;
use crate::exec::program::{Activation, CallerContext};
use rowlock_engine::world::Digest;
use rowlock_sql_mysql_sqlite::exec::storage::{AccessPlan, Stop};
use rowlock_sql_mysql_sqlite::plan::program::{Locals, ProgramKind};

/// One answer that the executor was given.
#[derive(Clone, Debug, PartialEq)]
pub enum JournalEntry {
    /// How a source is read.
    Choice(AccessPlan),
    /// A scan was begun: its number.
    Opened(usize),
    /// A row, with its key; `true` if it is tentative. `None`: the scan is over, or the row is gone.
    Row(Option<(Key, Row, bool)>),
    /// Something was done, or not.
    Flag(bool),
    /// A row was inserted: what became of it, and a number that goes with that.
    Inserted(u8, u64, Option<(Key, Row)>),
    /// A value.
    Value(Value),
    /// Rows of a view.
    Rows(Vec<Row>),
}

/// A scan in progress.
#[derive(Clone, Debug)]
pub struct ScanState {
    /// How it is done.
    pub plan: ScanPlan,
    /// Where it stands.
    pub cursor: Cursor,
    /// Scans of other indexes that find the rows of this one first (`merge.rs`).
    pub merge_scans: Vec<ScanState>,
    /// The keys that those have found.
    pub merged_keys: Vec<Key>,
    /// How it stood when it was traced last; between two steps, as it stands now.
    pub traced: Option<Rc<ScanState>>,
    /// If it is traced: the rows that it has given, hidden keys included.
    pub returned_rows: Vec<ScannedRow>,
}

impl ScanState {
    /// A scan that begins.
    pub fn new(plan: ScanPlan) -> ScanState {
        ScanState {
            plan,
            cursor: Cursor::default(),
            merge_scans: Vec::new(),
            merged_keys: Vec::new(),
            traced: None,
            returned_rows: Vec::new(),
        }
    }

    fn digest(&self, digest: &mut Digest) {
        self.cursor.digest(digest);
        self.merged_keys.hash(digest);
        for part in &self.merge_scans {
            part.digest(digest);
        }
    }
}

/// The journal of a statement, and how far the present run has got in it.
#[derive(Clone, Debug)]
pub struct StatementJournal {
    entries: Vec<JournalEntry>,
    replay_position: usize,
    /// The scans that were begun.
    pub scans: Vec<ScanState>,
    /// How far the write that waits has got.
    pub progress: WriteProgress,
    /// When the statement began: microseconds since 1970.
    pub start_micros: i64,
    /// The transaction's changes when it began; an error undoes those after.
    pub undo_start: Option<usize>,
    /// It has the metadata locks of its tables.
    pub has_tables: bool,
    /// It is a `LOCK TABLES`, which keeps none of its locks if it fails.
    pub locks_tables: bool,
    /// `LAST_INSERT_ID` as the statement has set it.
    pub insert_id: Option<i64>,
    /// That is the automatic number of a row that it has inserted, which counts before any `LAST_INSERT_ID(n)`.
    pub has_generated_id: bool,
    /// The automatic numbers that it has reserved.
    pub auto_increment: AutoIncReservation,
    /// The automatic column of the row written last. It follows from the journal.
    pub last_written_id: Option<i64>,
    /// Warnings, code and message.
    pub warnings: Vec<(u16, String)>,
    /// The statement is run again.
    pub resumed: bool,
    /// The timer of its wait went off.
    pub timed_out: bool,
    /// What it waits for is to be had now; set when it goes on.
    pub granted: bool,
    /// What it waited for last was a row or metadata lock: the timer of such a wait ends the
    /// statement.
    pub waits_for_lock: bool,
    /// What it waited for last was a row.
    pub waits_for_row: bool,
    /// The statement is about tables: it forgets the warnings of the one before.
    pub uses_tables: bool,
    /// Its text.
    pub text: Arc<str>,
    /// `KILL QUERY` met it while it waited for a user lock (MariaDB).
    pub interrupted: bool,
    /// It failed because of a deadlock of user locks, which undoes nothing.
    pub user_deadlock: bool,
    /// In row granularity: it was let past the pause before the row that it inserts.
    pub insert_pause_taken: bool,
    /// How many rows the present row of a `REPLACE` has deleted; it may wait after each.
    pub replaced: u64,
    /// The end of the wait that begins now, if it is not the usual one.
    pub deadline_micros: Option<i64>,
    /// A statement that ends the transaction before it has done so.
    pub has_committed_implicitly: bool,
    /// It uses tables at present.
    pub reads_tables: bool,
    /// It changes them, or locks rows exclusively.
    pub changes_tables: bool,
    /// The program that it runs: of a `CALL`, or one that it cannot go on without.
    pub program: Option<Box<Activation>>,
    /// What such a program gave: the value of a function, the new row of a trigger.
    pub returned: Option<Vec<Value>>,
    /// It belongs to a trigger or function: the statement around that.
    pub caller_context: Option<Rc<CallerContext>>,
    /// It belongs to a program: the types of what it sees besides tables.
    pub locals: Option<Rc<Locals>>,
    /// The programs around it.
    pub callers: Vec<(ProgramKind, Arc<str>)>,
    /// It belongs to a handler: the error that this has.
    pub handled_error: Option<DbError>,
    /// Rows that its triggers and functions affected.
    pub affected_by_programs: u64,
    /// Through which programs its error came (MariaDB).
    pub stack_trace: Vec<String>,
    /// What a `CALL` answered before its own reply.
    pub results: Vec<QueryResult>,
    /// Variables of the program around that it gives a value.
    pub assigned: Vec<(usize, Value)>,
    /// It is an `EXECUTE`: the text that runs, and the values of its parameters.
    pub dynamic: Option<(Arc<str>, Rc<[Value]>)>,
}

/// The text of a statement that was not looked at yet. One for all: runs are made often.
fn empty_text() -> Arc<str> {
    thread_local! {
        static EMPTY: Arc<str> = "".into();
    }
    EMPTY.with(Arc::clone)
}

impl StatementJournal {
    /// It has its tables; if it was granted something, it was one of them.
    pub(crate) fn mark_tables_open(&mut self) {
        self.has_tables = true;
        self.granted = false;
    }

    /// The journal of a statement that begins.
    pub fn new(start_micros: i64) -> StatementJournal {
        StatementJournal {
            entries: Vec::new(),
            replay_position: 0,
            scans: Vec::new(),
            progress: WriteProgress::default(),
            start_micros,
            undo_start: None,
            has_tables: false,
            locks_tables: false,
            insert_id: None,
            has_generated_id: false,
            auto_increment: AutoIncReservation::default(),
            last_written_id: None,
            warnings: Vec::new(),
            resumed: false,
            timed_out: false,
            granted: false,
            waits_for_lock: false,
            waits_for_row: false,
            uses_tables: false,
            text: empty_text(),
            user_deadlock: false,
            insert_pause_taken: false,
            replaced: 0,
            interrupted: false,
            deadline_micros: None,
            has_committed_implicitly: false,
            reads_tables: false,
            changes_tables: false,
            program: None,
            returned: None,
            caller_context: None,
            locals: None,
            callers: Vec::new(),
            handled_error: None,
            affected_by_programs: 0,
            stack_trace: Vec::new(),
            results: Vec::new(),
            assigned: Vec::new(),
            dynamic: None,
        }
    }

    /// The statement that waits: of the innermost program.
    pub fn innermost(&mut self) -> &mut StatementJournal {
        // Twice, because the borrow checker does not see that the first is over.
        if self.program.is_none() {
            return self;
        }
        match &mut self.program {
            Some(program) => program.journal.innermost(),
            None => unreachable!("it was looked at"),
        }
    }

    /// Before the statement is run again because a program that it needs has run.
    pub fn rewind_after_program(&mut self) {
        self.replay_position = 0;
        self.resumed = true;
        self.granted = false;
    }

    /// Before the statement is run again because its wait is over.
    pub fn rewind(&mut self) {
        self.resumed = true;
        if let Some(program) = &mut self.program {
            program.journal.rewind();
            return;
        }
        self.replay_position = 0;
        self.granted = true;
        self.deadline_micros = None;
    }

    /// The recorded answer to the present call, if it was made before.
    pub fn replay(&mut self) -> Option<JournalEntry> {
        let entry = self.entries.get(self.replay_position)?;
        self.replay_position += 1;
        Some(entry.clone())
    }

    /// Whether the next call will be answered from the journal.
    pub fn is_replaying(&self) -> bool {
        self.replay_position < self.entries.len()
    }

    /// Records the answer to the present call.
    pub fn record(&mut self, entry: JournalEntry) {
        assert!(
            !self.is_replaying(),
            "the run differs from its journal: {entry:?} at {}",
            self.replay_position
        );
        self.entries.push(entry);
        self.replay_position += 1;
        self.granted = false;
        self.insert_pause_taken = false;
        self.replaced = 0;
        self.progress = WriteProgress::default();
    }

    /// Answers from the journal, or asks `live` and records its answer.
    ///
    /// # Errors
    /// Those of `live`.
    pub fn replay_or_record(
        &mut self,
        live: impl FnOnce(&mut StatementJournal) -> Result<JournalEntry, Stop>,
    ) -> Result<JournalEntry, Stop> {
        if let Some(entry) = self.replay() {
            return Ok(entry);
        }
        let entry = live(self)?;
        self.record(entry.clone());
        Ok(entry)
    }

    /// Adds it to the digest of a session whose statement waits.
    pub fn digest(&self, digest: &mut Digest) {
        digest.word(self.entries.len() as u64);
        for entry in &self.entries {
            std::mem::discriminant(entry).hash(digest);
            match entry {
                JournalEntry::Choice(choice) => {
                    choice.order.hash(digest);
                    choice.sorted.hash(digest);
                    choice.impossible.hash(digest);
                    for access in &choice.access {
                        access.index.hash(digest);
                        access.conditions.hash(digest);
                        access.reverse.hash(digest);
                        access.lookup.hash(digest);
                        access.uses_index_extension.hash(digest);
                        access.merge_indexes.hash(digest);
                    }
                }
                JournalEntry::Opened(number) => number.hash(digest),
                JournalEntry::Row(row) => row.hash(digest),
                JournalEntry::Flag(flag) => flag.hash(digest),
                JournalEntry::Inserted(kind, count, row) => (kind, count, row).hash(digest),
                JournalEntry::Value(value) => value.hash(digest),
                JournalEntry::Rows(rows) => rows.hash(digest),
            }
        }
        for scan in &self.scans {
            scan.digest(digest);
        }
        self.progress.hash(digest);
        self.insert_pause_taken.hash(digest);
        self.replaced.hash(digest);
        self.start_micros.hash(digest);
        self.undo_start.hash(digest);
        self.has_tables.hash(digest);
        (self.insert_id, self.has_generated_id).hash(digest);
        self.auto_increment.hash(digest);
        if let Some(dynamic) = &self.dynamic {
            dynamic.hash(digest);
        }
        digest.word(self.warnings.len() as u64);
        if let Some(program) = &self.program {
            program.digest(digest);
        }
    }
}
