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

use rowlock_model::{DbError, Reply, Row, Value};

use super::key::Key;
use super::scan::{Cursor, Found, Plan};
use super::write::Progress;
use crate::exec::auto_increment::Numbers;
use crate::exec::program::{Activation, Within};
use rowlock_engine::world::Digest;
use rowlock_sql_mysql_sqlite::exec::storage::{Choice, Stop};
use rowlock_sql_mysql_sqlite::plan::program::{Locals, ProgramKind};

/// One answer that the executor was given.
#[derive(Clone, Debug, PartialEq)]
pub enum Entry {
    /// How a source is read.
    Choice(Choice),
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
pub struct Scanning {
    /// How it is done.
    pub plan: Plan,
    /// Where it stands.
    pub cursor: Cursor,
    /// Scans of other indexes that find the rows of this one first (`merge.rs`).
    pub parts: Vec<Scanning>,
    /// The keys that those have found.
    pub found: Vec<Key>,
    /// How it stood when it was traced last; between two steps, as it stands now.
    pub traced: Option<Rc<Scanning>>,
    /// If it is traced: the rows that it has given, hidden keys included.
    pub given: Vec<Found>,
}

impl Scanning {
    /// A scan that begins.
    pub fn new(plan: Plan) -> Scanning {
        Scanning {
            plan,
            cursor: Cursor::default(),
            parts: Vec::new(),
            found: Vec::new(),
            traced: None,
            given: Vec::new(),
        }
    }

    fn digest(&self, digest: &mut Digest) {
        self.cursor.digest(digest);
        self.found.hash(digest);
        for part in &self.parts {
            part.digest(digest);
        }
    }
}

/// The journal of a statement, and how far the present run has got in it.
#[derive(Clone, Debug)]
pub struct Run {
    entries: Vec<Entry>,
    at: usize,
    /// The scans that were begun.
    pub scans: Vec<Scanning>,
    /// How far the write that waits has got.
    pub progress: Progress,
    /// When the statement began: microseconds since 1970.
    pub start_micros: i64,
    /// The transaction's changes when it began; an error undoes those after.
    pub changes: Option<usize>,
    /// It has the metadata locks of its tables.
    pub has_tables: bool,
    /// It is a `LOCK TABLES`, which keeps none of its locks if it fails.
    pub locks_tables: bool,
    /// `LAST_INSERT_ID` as the statement has set it.
    pub insert_id: Option<i64>,
    /// That is the automatic number of a row that it has inserted, which counts before any `LAST_INSERT_ID(n)`.
    pub has_drawn_id: bool,
    /// The automatic numbers that it has reserved.
    pub numbers: Numbers,
    /// The automatic column of the row written last. It follows from the journal.
    pub written_number: Option<i64>,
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
    pub let_insert: bool,
    /// How many rows the present row of a `REPLACE` has deleted; it may wait after each.
    pub replaced: u64,
    /// The end of the wait that begins now, if it is not the usual one.
    pub until_micros: Option<i64>,
    /// A statement that ends the transaction before it has done so.
    pub begun: bool,
    /// It uses tables at present.
    pub reads_tables: bool,
    /// It changes them, or locks rows exclusively.
    pub changes_tables: bool,
    /// The program that it runs: of a `CALL`, or one that it cannot go on without.
    pub inner: Option<Box<Activation>>,
    /// What such a program gave: the value of a function, the new row of a trigger.
    pub returned: Option<Vec<Value>>,
    /// It belongs to a trigger or function: the statement around that.
    pub within: Option<Rc<Within>>,
    /// It belongs to a program: the types of what it sees besides tables.
    pub locals: Option<Rc<Locals>>,
    /// The programs around it.
    pub callers: Vec<(ProgramKind, Arc<str>)>,
    /// It belongs to a handler: the error that this has.
    pub handled: Option<DbError>,
    /// Rows that its triggers and functions affected.
    pub affected_inside: u64,
    /// Through which programs its error came (MariaDB).
    pub traces: Vec<String>,
    /// What a `CALL` answered before its own reply.
    pub results: Vec<Reply>,
    /// Variables of the program around that it gives a value.
    pub assigned: Vec<(usize, Value)>,
    /// It is an `EXECUTE`: the text that runs, and the values of its parameters.
    pub dynamic: Option<(Arc<str>, Rc<[Value]>)>,
}

/// The text of a statement that was not looked at yet. One for all: runs are made often.
fn no_text() -> Arc<str> {
    thread_local! {
        static EMPTY: Arc<str> = "".into();
    }
    EMPTY.with(Arc::clone)
}

impl Run {
    /// It has its tables; if it was granted something, it was one of them.
    pub(crate) fn opened(&mut self) {
        self.has_tables = true;
        self.granted = false;
    }

    /// The journal of a statement that begins.
    pub fn new(start_micros: i64) -> Run {
        Run {
            entries: Vec::new(),
            at: 0,
            scans: Vec::new(),
            progress: Progress::default(),
            start_micros,
            changes: None,
            has_tables: false,
            locks_tables: false,
            insert_id: None,
            has_drawn_id: false,
            numbers: Numbers::default(),
            written_number: None,
            warnings: Vec::new(),
            resumed: false,
            timed_out: false,
            granted: false,
            waits_for_lock: false,
            waits_for_row: false,
            uses_tables: false,
            text: no_text(),
            user_deadlock: false,
            let_insert: false,
            replaced: 0,
            interrupted: false,
            until_micros: None,
            begun: false,
            reads_tables: false,
            changes_tables: false,
            inner: None,
            returned: None,
            within: None,
            locals: None,
            callers: Vec::new(),
            handled: None,
            affected_inside: 0,
            traces: Vec::new(),
            results: Vec::new(),
            assigned: Vec::new(),
            dynamic: None,
        }
    }

    /// The statement that waits: of the innermost program.
    pub fn innermost(&mut self) -> &mut Run {
        // Twice, because the borrow checker does not see that the first is over.
        if self.inner.is_none() {
            return self;
        }
        match &mut self.inner {
            Some(program) => program.run.innermost(),
            None => unreachable!("it was looked at"),
        }
    }

    /// Before the statement is run again because a program that it needs has run.
    pub fn again(&mut self) {
        self.at = 0;
        self.resumed = true;
        self.granted = false;
    }

    /// Before the statement is run again because its wait is over.
    pub fn rewind(&mut self) {
        self.resumed = true;
        if let Some(program) = &mut self.inner {
            program.run.rewind();
            return;
        }
        self.at = 0;
        self.granted = true;
        self.until_micros = None;
    }

    /// The recorded answer to the present call, if it was made before.
    pub fn replay(&mut self) -> Option<Entry> {
        let entry = self.entries.get(self.at)?;
        self.at += 1;
        Some(entry.clone())
    }

    /// Whether the next call will be answered from the journal.
    pub fn is_replaying(&self) -> bool {
        self.at < self.entries.len()
    }

    /// Records the answer to the present call.
    pub fn record(&mut self, entry: Entry) {
        assert!(
            !self.is_replaying(),
            "the run differs from its journal: {entry:?} at {}",
            self.at
        );
        self.entries.push(entry);
        self.at += 1;
        self.granted = false;
        self.let_insert = false;
        self.replaced = 0;
        self.progress = Progress::default();
    }

    /// Answers from the journal, or asks `live` and records its answer.
    ///
    /// # Errors
    /// Those of `live`.
    pub fn once(
        &mut self,
        live: impl FnOnce(&mut Run) -> Result<Entry, Stop>,
    ) -> Result<Entry, Stop> {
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
                Entry::Choice(choice) => {
                    choice.order.hash(digest);
                    choice.sorted.hash(digest);
                    choice.impossible.hash(digest);
                    for access in &choice.access {
                        access.index.hash(digest);
                        access.conditions.hash(digest);
                        access.reverse.hash(digest);
                        access.lookup.hash(digest);
                        access.behind.hash(digest);
                        access.merged.hash(digest);
                    }
                }
                Entry::Opened(number) => number.hash(digest),
                Entry::Row(row) => row.hash(digest),
                Entry::Flag(flag) => flag.hash(digest),
                Entry::Inserted(kind, count, row) => (kind, count, row).hash(digest),
                Entry::Value(value) => value.hash(digest),
                Entry::Rows(rows) => rows.hash(digest),
            }
        }
        for scan in &self.scans {
            scan.digest(digest);
        }
        self.progress.hash(digest);
        self.let_insert.hash(digest);
        self.replaced.hash(digest);
        self.start_micros.hash(digest);
        self.changes.hash(digest);
        self.has_tables.hash(digest);
        (self.insert_id, self.has_drawn_id).hash(digest);
        self.numbers.hash(digest);
        if let Some(dynamic) = &self.dynamic {
            dynamic.hash(digest);
        }
        digest.word(self.warnings.len() as u64);
        if let Some(program) = &self.inner {
            program.digest(digest);
        }
    }
}
