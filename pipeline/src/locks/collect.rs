//! Runs statements on a simulated server and collects their locks.

use std::collections::BTreeMap;

use rowlock_engine::database::{Progress, Request};
use rowlock_engine::interrupt;
use rowlock_engine::trace::Tracer;
use rowlock_model::inspection::{IndexRange, LockEntry, ServerState, TableState};
use rowlock_model::sql_text;

use super::blocks;
use crate::{BoxedEngine, DbError, Dialect, ErrorClass, Isolation, SessionId};

/// The locks of some statements.
#[derive(Debug)]
pub struct Findings {
    /// The isolation level that the statements ran at.
    pub isolation: Isolation,
    /// The locks, in the order in which they were first taken.
    pub locks: Vec<Lock>,
    /// Sentences that qualify the list.
    pub notes: Vec<String>,
}

/// A lock that the statements took.
#[derive(Debug)]
pub struct Lock {
    /// The lock as the server lists it.
    pub entry: LockEntry,
    /// The interval that an InnoDB record lock covers, or the first column of a PostgreSQL row.
    pub covers: Option<String>,
    /// Whether the lock was released before the last statement returned.
    pub is_released: bool,
}

impl Lock {
    /// Describes the operations of other sessions that wait for this lock on a server of `dialect`.
    pub fn blocks(&self, dialect: Dialect) -> &'static str {
        blocks::describe(dialect, &self.entry)
    }
}

/// Runs `sql` in a transaction on a copy of `db`. A single statement that the server rejects in a
/// transaction runs without one.
///
/// # Errors
/// Returns the error of the first statement that fails, with its position in `sql`, or
/// `unsupported` if the simulator cannot tell the locks.
pub(super) fn run(db: &BoxedEngine, sql: &str, isolation: Isolation) -> Result<Findings, DbError> {
    let statements = sql_text::statements(sql, db.dialect());
    let Some(first) = statements.first() else {
        return Err(DbError::postgres("42601", "there is no statement to run"));
    };
    let keyword = sql[first.clone()].split_whitespace().next();
    let keyword = keyword.unwrap_or_default().to_ascii_uppercase();
    let needs_begin = !matches!(&*keyword, "BEGIN" | "START");
    let rejection = match collect(db.clone(), sql, isolation, needs_begin) {
        Err(error) if statements.len() == 1 && error.class != ErrorClass::Unsupported => error,
        result => return result,
    };
    let mut found = collect(db.clone(), sql, isolation, false)?;
    let reason = &rejection.message;
    let note = format!("The statement ran outside a transaction to avoid the error \"{reason}\".");
    found.notes.insert(0, note);
    Ok(found)
}

fn collect(
    mut db: BoxedEngine,
    sql: &str,
    isolation: Isolation,
    needs_begin: bool,
) -> Result<Findings, DbError> {
    let session = db.connect(Some(isolation));
    if needs_begin {
        execute(&mut db, session, "BEGIN")?;
    }
    let mut locks = LockList::default();
    let mut notes = Vec::new();
    let mut state = db.inspect();
    let mut has_ended = false;
    let empty: Vec<String> = state
        .tables
        .iter()
        .filter(|table| table.versions.is_empty())
        .map(|table| table.name.clone())
        .collect();
    for range in sql_text::statements(sql, db.dialect()) {
        let was_open = db.has_transaction(session);
        if let Some(tracer) = db.tracer() {
            tracer.begin_locks();
        }
        let start = range.start;
        execute(&mut db, session, &sql[range]).map_err(|error| {
            let at = start + error.position.unwrap_or(0);
            error.at(at)
        })?;
        let before = std::mem::replace(&mut state, db.inspect());
        let committed = db.tracer().map(Tracer::end_locks).unwrap_or_default();
        locks.update(committed, &before, &state);
        has_ended |= was_open && !db.has_transaction(session);
    }
    let locks = locks.locks;
    if locks.is_empty() && !db.has_transaction(session) {
        let feature = "the locks of this statement, which runs outside a transaction";
        return Err(DbError::unsupported(feature, Some(0)));
    }
    if has_ended {
        notes.push(match db.dialect() {
            Dialect::MySql | Dialect::MariaDb => "A statement ended the transaction. DDL and LOCK \
                TABLES commit implicitly."
                .to_owned(),
            Dialect::Postgres | Dialect::Sqlite => "A statement ended the transaction.".to_owned(),
        });
    }
    notes.extend(caveats(db.dialect(), &locks, &empty));
    Ok(Findings {
        isolation,
        locks,
        notes,
    })
}

fn execute(db: &mut BoxedEngine, session: SessionId, sql: &str) -> Result<(), DbError> {
    let activity = || interrupt::describe_statement("the statement", sql);
    match interrupt::during(activity, || db.submit(session, &Request::Batch(sql.into()))) {
        Progress::Done(response) => response.error().cloned().map_or(Ok(()), Err),
        Progress::Blocked | Progress::Paused => Err(DbError::unsupported(
            "the locks of a statement that sleeps or waits",
            None,
        )),
    }
}

/// The locks seen so far, in the order of their first appearance.
#[derive(Default)]
struct LockList {
    locks: Vec<Lock>,
    /// The position of each lock by kind, object and mode.
    positions: BTreeMap<[String; 3], usize>,
}

impl LockList {
    /// Updates the list after one statement. `committed` has the locks that were released by a
    /// commit during the statement. `before` and `after` are the server's states around the
    /// statement, and `after` has the locks that are still held.
    fn update(&mut self, committed: Vec<LockEntry>, before: &ServerState, after: &ServerState) {
        for lock in &mut self.locks {
            lock.is_released = true;
        }
        for entry in committed {
            // These locks refer to index records by their positions at the commit, which neither
            // state shows. Their intervals therefore cannot be described.
            let covers = first_column(&entry, before);
            self.insert(entry, covers, true);
        }
        for entry in &after.locks {
            let covers = match &entry.range {
                Some(range) => interval(range, after),
                None => first_column(entry, after),
            };
            self.insert(entry.clone(), covers, false);
        }
    }

    fn insert(&mut self, mut entry: LockEntry, covers: Option<String>, is_released: bool) {
        // A lock without a session belongs to a prepared transaction that the setup left behind.
        if entry.session.is_none() {
            return;
        }
        if entry.kind == "transactionid" {
            "this transaction".clone_into(&mut entry.object);
        }
        let key = [&entry.kind, &entry.object, &entry.mode].map(String::clone);
        let at = *self.positions.entry(key).or_insert(self.locks.len());
        match self.locks.get_mut(at) {
            Some(known) => {
                known.covers = covers.or(known.covers.take());
                known.is_released = is_released;
            }
            None => self.locks.push(Lock {
                entry,
                covers,
                is_released,
            }),
        }
    }
}

/// Formats the part of an index that a lock covers, such as `(10, 20]`.
fn interval(range: &IndexRange, state: &ServerState) -> Option<String> {
    let table = state.tables.iter().find(|t| t.name == range.table)?;
    let index = table.indexes.iter().find(|i| i.name == range.index)?;
    let key = |at: usize| {
        let (key, _) = index.records.get(at)?;
        Some(if key.contains(", ") {
            format!("({key})")
        } else {
            key.clone()
        })
    };
    let low = range.record.checked_sub(1).and_then(key);
    let low = low.unwrap_or_else(|| "-∞".to_owned());
    let high = key(range.record).unwrap_or_else(|| "+∞".to_owned());
    Some(match (range.covers_gap, range.covers_record) {
        (true, true) => format!("record and gap ({low}, {high}]"),
        (true, false) => format!("gap ({low}, {high})"),
        (false, _) => format!("record {high}"),
    })
}

/// Identifies the row of a lock on `table (page,item)` by its first column, such as `id = 1`.
fn first_column(entry: &LockEntry, state: &ServerState) -> Option<String> {
    let (name, location) = entry.object.rsplit_once(' ')?;
    let table: &TableState = state.tables.iter().find(|table| table.name == name)?;
    let mut versions = table.versions.iter();
    let version = versions.find(|version| version.location.as_deref() == Some(location))?;
    let value = version.values.first()?.as_deref().unwrap_or("NULL");
    Some(format!("{} = {value}", table.columns.first()?))
}

/// Explains what a real server can lock beyond the list. `empty` names the tables without rows.
fn caveats(dialect: Dialect, locks: &[Lock], empty: &[String]) -> Vec<String> {
    let has = |object: Option<&str>, modes: &[&str]| {
        let mut entries = locks.iter().map(|lock| &lock.entry);
        entries.any(|e| modes.contains(&&*e.mode) && object.is_none_or(|name| e.object == name))
    };
    let mut notes = Vec::new();
    let locks_rows = ["RowShareLock", "RowExclusiveLock", "IS", "IX"];
    for table in empty
        .iter()
        .filter(|table| has(Some(table.as_str()), &locks_rows))
    {
        notes.push(format!(
            "The table {table} is empty. Insert rows in the setup to see their locks."
        ));
    }
    let is_on_relation = |lock: &Lock| lock.entry.kind == "relation";
    match dialect {
        Dialect::Postgres if !locks.iter().any(is_on_relation) => notes.push(
            "Locks on system catalogs, schemas, types and functions are not listed.".to_owned(),
        ),
        Dialect::MySql | Dialect::MariaDb if has(None, &["SHARED_UPGRADABLE"]) => notes.push(
            "While it builds an index or copies the table, ALTER TABLE holds SHARED_UPGRADABLE \
             or SHARED_NO_WRITE. It needs EXCLUSIVE only briefly, but waits for it until every \
             transaction that has used the table ends."
                .to_owned(),
        ),
        Dialect::Sqlite if has(None, &["RESERVED"]) && !has(None, &["EXCLUSIVE"]) => notes.push(
            "COMMIT also takes EXCLUSIVE, which waits for all readers and blocks new ones."
                .to_owned(),
        ),
        _ => {}
    }
    notes
}
