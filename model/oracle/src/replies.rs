//! Records what the database has replied to a process, so that the judge can tell whether a race has
//! changed anything for that process apart from its conflicts.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::sql_text::{Statement, TableName, Verb, names_clock, shape};
use rowlock_model::{DbError, QueryResult};

use crate::form::hash;
use crate::table_accesses::read_tables;

/// The number of replies that are kept for one process. The simulator stores them again after each step.
const REPLIES_MAX: usize = 256;

/// The functions that return a generated key.
const KEY_FUNCTIONS: [&str; 5] = [
    "currval",
    "last_insert_id",
    "last_insert_rowid",
    "lastval",
    "nextval",
];

/// What one statement has told its process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Reply {
    /// The statement has met a [conflict](crate::summary::Conflict).
    Conflict,
    /// The hash of the rows that it has found, of their number, or of its error.
    Found(u64),
    /// It has only done what it was told, like `SET`, or an `INSERT` that updates no row.
    Done(Arc<Insertion>),
    /// It has returned rows that the backend cannot see.
    Unseen(Arc<Read>),
}

/// For each table that other processes have changed, a hash that identifies their commits to it.
pub(crate) type Snapshot = Arc<BTreeMap<Arc<str>, u64>>;

/// What determines the rows of a query.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Read {
    /// The tables and views that it reads, or `None` if its SQL is unknown.
    names: Option<Vec<TableName>>,
    snapshot: Snapshot,
}

impl Read {
    /// Returns whether the same query has found the same rows in `other`. A view may depend on any table.
    fn is_like(&self, other: &Read, is_table: impl Fn(&TableName) -> bool) -> bool {
        let names = self.names.as_ref().filter(|all| all.iter().all(is_table));
        let is_read = |table: &str| names.is_none_or(|all| all.iter().any(|n| n.matches(table)));
        let [ours, theirs] = [self, other].map(|read| read.snapshot.iter());
        let ours = ours.filter(|(table, _)| is_read(table));
        ours.eq(theirs.filter(|(table, _)| is_read(table)))
    }
}

/// The rows that a statement has inserted, if any.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Insertion {
    table: Option<TableName>,
    count: u64,
    /// The name of each column that it has returned, with the hash of its values.
    columns: Vec<(Arc<str>, u64)>,
}

impl Insertion {
    fn new(statement: &Statement<'_>, result: &QueryResult) -> Insertion {
        let values = |at: usize| hash(Vec::from_iter(result.rows.iter().map(|row| row.get(at))));
        let columns = result.columns.iter().enumerate();
        Insertion {
            table: statement.table(),
            count: result.affected,
            columns: Vec::from_iter(columns.map(|(at, c)| (Arc::clone(&c.name), values(at)))),
        }
    }

    /// Returns whether two insertions differ at most in the columns for which `is_generated` is true.
    fn is_like(&self, other: &Insertion, is_generated: impl Fn(&TableName, &str) -> bool) -> bool {
        let is_exempt = |name: &str| self.table.as_ref().is_some_and(|t| is_generated(t, name));
        let mut columns = self.columns.iter();
        self.count == other.count
            && columns.all(|column| other.columns.contains(column) || is_exempt(&column.0))
    }
}

/// The replies that a process has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Replies {
    /// Each reply in order, with the hash of the [`shape`] of its statement.
    list: Vec<(u64, Reply)>,
    /// Whether `list` lacks later replies.
    is_cut_off: bool,
    /// What the current transaction can see, if the backend cannot see the rows of its results. See
    /// [`StatementSummary::record_snapshot`](crate::StatementSummary::record_snapshot).
    snapshot: Option<Snapshot>,
}

/// Returns whether a statement only asks for the time or a generated key, which may differ in any run.
fn only_generates(statement: &Statement<'_>) -> bool {
    let mut calls = statement.functions().peekable();
    statement.verb() == Verb::Select
        && calls.peek().is_some()
        && calls.all(|(name, _)| {
            names_clock(name)
                || KEY_FUNCTIONS
                    .iter()
                    .any(|key| name.eq_ignore_ascii_case(key))
        })
        && read_tables(statement).is_empty()
}

impl Replies {
    fn push(&mut self, statement: Option<&Statement<'_>>, reply: Reply) {
        if self.list.len() < REPLIES_MAX {
            let shape = statement.map(|statement| shape(statement.source(), statement.dialect()));
            self.list.push((hash(shape), reply));
        } else {
            self.is_cut_off = true;
        }
    }

    /// Records the result of a statement that has met no conflict.
    pub(crate) fn record(&mut self, statement: &Statement<'_>, result: &QueryResult) {
        if only_generates(statement) {
            return;
        }
        let verb = statement.verb();
        let has_rows = verb == Verb::Select
            || !result.columns.is_empty()
            || statement.has_phrase(&["returning"]);
        let is_insertion = verb == Verb::Insert && !statement.has_phrase(&["update"]);
        let reply = if is_insertion || !(has_rows || verb.is_write()) {
            Reply::Done(Arc::new(Insertion::new(statement, result)))
        } else if let Some(snapshot) = self.snapshot.clone().filter(|_| has_rows) {
            let names = read_tables(statement).into_iter().chain(statement.table());
            let names = Some(names.collect());
            Reply::Unseen(Arc::new(Read { names, snapshot }))
        } else {
            Reply::Found(hash((result.affected, &result.rows)))
        };
        self.push(Some(statement), reply);
    }

    pub(crate) fn record_conflict(&mut self, statement: Option<&Statement<'_>>) {
        self.push(statement, Reply::Conflict);
    }

    /// Records an error that is no conflict.
    pub(crate) fn record_error(&mut self, statement: Option<&Statement<'_>>, error: &DbError) {
        self.push(statement, Reply::Found(hash(&error.code)));
    }

    pub(crate) fn record_snapshot(&mut self, snapshot: Snapshot, is_sql_known: bool) {
        self.snapshot = Some(Arc::clone(&snapshot));
        if !is_sql_known {
            let names = None;
            self.push(None, Reply::Unseen(Arc::new(Read { names, snapshot })));
        }
    }

    fn with_shape(&self, shape: u64) -> impl Iterator<Item = &Reply> {
        let own = self.list.iter().filter(move |(other, _)| *other == shape);
        own.map(|(_, reply)| reply)
    }

    /// Returns the reply to the statement with this shape that has the index `at` among those statements. A
    /// process that tries again sends more of them, so the last reply stands for all further ones.
    fn counterpart(&self, shape: u64, at: usize) -> Option<&Reply> {
        let last = || self.with_shape(shape).last().filter(|_| !self.is_cut_off);
        self.with_shape(shape).nth(at).or_else(last)
    }

    /// Returns whether the process has learned nothing, apart from its conflicts, that it does not learn in
    /// the run with the replies `serial`. It may have stopped earlier. `is_generated` tells whether a column
    /// of a table holds generated values, which are not compared in the rows that the process has inserted.
    /// `is_table` tells a table from a view.
    pub(crate) fn agree_with(
        &self,
        serial: &Replies,
        is_generated: impl Fn(&TableName, &str) -> bool,
        is_table: impl Fn(&TableName) -> bool,
    ) -> bool {
        let agrees = |(at, (shape, reply)): (usize, &(u64, Reply))| {
            let earlier = self.list[..at].iter().filter(|(other, _)| other == shape);
            match (reply, serial.counterpart(*shape, earlier.count())) {
                (Reply::Conflict, _) | (Reply::Done(_), None) => true,
                (Reply::Done(ours), Some(Reply::Done(theirs))) => {
                    ours.is_like(theirs, &is_generated)
                }
                (Reply::Unseen(ours), Some(Reply::Unseen(theirs))) => {
                    ours.is_like(theirs, &is_table)
                }
                (ours, theirs) => Some(ours) == theirs,
            }
        };
        !self.is_cut_off && self.list.iter().enumerate().all(agrees)
    }
}
