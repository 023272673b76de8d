//! Relates the table IDs in a server's trace events to the names in its states.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_engine::database::{BoxedEngine, Progress, Request, Response};
use rowlock_engine::protocol::{ClientRequest, ExtendedAction, ExtendedStatement};
use rowlock_engine::trace::{TraceEvent, TraceLevel};
use rowlock_model::inspection::{ServerState, TableState};
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{QueryResult, Row, Value};
use rowlock_testbed::RecordedTable;

/// The number of tables up to which a trace shows all of them. With more, it shows only the tables
/// that the run uses.
const SMALL_SCHEMA_TABLES: usize = 4;

/// The committed tables of a server, by their IDs.
pub(super) struct Tables(BTreeMap<u32, Table>);

struct Table {
    name: String,
    /// The name of each column of a stored row. That of a dropped column is empty.
    columns: Vec<String>,
    /// The names of the columns of the primary key.
    key: Vec<String>,
}

impl Tables {
    /// Learns the ID of each table by tracing a query on `db`, which has no sessions. `last` is the
    /// last state of the run.
    pub(super) fn identify(db: &mut BoxedEngine, last: Option<&ServerState>) -> Tables {
        let names = db.tables();
        let mut tables: BTreeMap<_, _> = names.iter().filter_map(|n| identify(db, n)).collect();
        for table in tables.values_mut() {
            let mut states = last.iter().flat_map(|state| &state.tables);
            let state = states.find(|state| state.name == table.name);
            table.key = state.map(|state| state.key.clone()).unwrap_or_default();
            for &at in state.iter().flat_map(|state| &state.dropped) {
                table
                    .columns
                    .insert(at.min(table.columns.len()), String::new());
            }
        }
        Tables(tables)
    }

    /// Creates the mapping for a run on a real server, in which the ID of a table is its index in
    /// `tables`.
    pub(super) fn numbered(tables: &[TableState]) -> Tables {
        let table = |state: &TableState| Table {
            name: state.name.clone(),
            columns: state.columns.clone(),
            key: state.key.clone(),
        };
        Tables((0..).zip(tables.iter().map(table)).collect())
    }

    /// Like [`numbered`](Self::numbered), for the tables of an episode.
    pub(super) fn recorded(tables: &[RecordedTable]) -> Tables {
        let names = |names: &[Arc<str>]| names.iter().map(ToString::to_string).collect();
        let table = |table: &RecordedTable| Table {
            name: table.name.to_string(),
            columns: names(&table.columns),
            key: names(&table.key),
        };
        Tables((0..).zip(tables.iter().map(table)).collect())
    }

    pub(super) fn name(&self, table: u32) -> Option<&str> {
        Some(&self.0.get(&table)?.name)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.values().map(|table| &*table.name)
    }

    /// Returns the names of the columns of a table, or none if it is unknown.
    pub(super) fn columns(&self, table: u32) -> &[String] {
        self.0.get(&table).map_or(&[], |table| &table.columns)
    }

    /// Returns the positions of the columns of a table's primary key, or none if they are unknown.
    pub(super) fn key_positions(&self, table: u32) -> Vec<usize> {
        let Some(Table { columns, key, .. }) = self.0.get(&table) else {
            return Vec::new();
        };
        (0..columns.len())
            .filter(|at| key.contains(&columns[*at]))
            .collect()
    }

    /// Returns the table with this ID if `row` has as many columns as the table has now. A row that
    /// was stored before an `ALTER TABLE` may not, and its values then cannot be matched with the
    /// column names.
    fn with_layout_of(&self, table: u32, row: &Row) -> Option<&Table> {
        self.0
            .get(&table)
            .filter(|table| table.columns.len() == row.len())
    }

    /// Returns the names of the columns at some positions of a row, or none if they are unknown.
    pub(super) fn column_names(&self, table: u32, row: Option<&Row>, at: &[usize]) -> Vec<String> {
        let table = row.and_then(|row| self.with_layout_of(table, row));
        let names = at.iter().filter_map(|at| table?.columns.get(*at));
        names.filter(|name| !name.is_empty()).cloned().collect()
    }

    /// Returns the columns and values of a row's primary key, or none if they are unknown.
    pub(super) fn key(&self, table: u32, row: &Row) -> Vec<(String, String)> {
        let Some(table) = self.with_layout_of(table, row) else {
            return Vec::new();
        };
        let cells = table.columns.iter().zip(row.iter());
        let key = cells.filter(|(column, _)| table.key.contains(column));
        key.map(|(column, value)| (column.clone(), value.to_string()))
            .collect()
    }

    /// Describes a row by its table and its key, such as `account (id = 1)`.
    pub(super) fn describe_row(&self, table: u32, row: Option<&Row>) -> String {
        let Some(name) = self.name(table) else {
            return "a row".to_owned();
        };
        let key = row.into_iter().flat_map(|row| self.key(table, row));
        let key = Vec::from_iter(key.map(|(column, value)| format!("{column} = {value}")));
        if key.is_empty() {
            name.to_owned()
        } else {
            format!("{name} ({})", key.join(", "))
        }
    }

    /// Removes the tables that a run neither accesses, changes nor locks, unless there are only a
    /// few tables.
    pub(super) fn remove_untouched(&self, states: &mut [ServerState], accessed: &BTreeSet<u32>) {
        let Some(first) = states
            .first()
            .filter(|s| s.tables.len() > SMALL_SCHEMA_TABLES)
        else {
            return;
        };
        let accessed = accessed.iter().filter_map(|id| self.0.get(id));
        let mut used: BTreeSet<&str> = accessed.flat_map(|table| words(&table.name)).collect();
        let locks = states.iter().flat_map(|state| &state.locks);
        used.extend(locks.flat_map(|lock| words(&lock.object)));
        let is_untouched = |table: &&TableState| {
            let is_used = words(&table.name).all(|word| used.contains(word));
            !is_used && states.iter().all(|state| state.tables.contains(table))
        };
        let untouched = first.tables.iter().filter(is_untouched);
        let untouched: BTreeSet<String> = untouched.map(|table| table.name.clone()).collect();
        for state in states {
            state.tables.retain(|t| !untouched.contains(&t.name));
        }
    }
}

/// Splits a name into the parts that do not depend on how it is quoted.
fn words(name: &str) -> impl Iterator<Item = &str> {
    let words = name.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty())
}

/// Returns the ID and the description of a table that `Audit::tables` lists as `name`.
fn identify(db: &mut BoxedEngine, name: &str) -> Option<(u32, Table)> {
    let (result, events) = trace_statement(db, &format!("SELECT * FROM {name} LIMIT 1"), &[])?;
    let id = events.iter().find_map(|event| match event {
        TraceEvent::Scan(scan) => Some(scan.table),
        TraceEvent::Read { table, .. } => Some(*table),
        _ => None,
    })?;
    let table = Table {
        name: name.trim_start_matches("ONLY ").replace(['"', '`'], ""),
        columns: result.columns.iter().map(|c| c.name.to_string()).collect(),
        key: Vec::new(),
    };
    Some((id, table))
}

/// Returns a copy of `db` on which `sessions` have ended, because their locks could block a query.
pub(super) fn without_sessions(db: &BoxedEngine, sessions: &[(SessionId, String)]) -> BoxedEngine {
    let mut db = db.clone();
    for &(session, _) in sessions {
        if !db.is_terminated(session) {
            db.terminate(session);
        }
    }
    db
}

/// Runs a statement in a new session and undoes it. Returns its result and its reads and writes, or
/// `None` if it does not succeed.
pub(super) fn trace_statement(
    db: &mut BoxedEngine,
    sql: &str,
    args: &[Value],
) -> Option<(QueryResult, Vec<TraceEvent>)> {
    let statement = db.prepare(sql);
    let mark = db.mark();
    let session = db.connect(None);
    let traced = trace_request(db, session, &Request::Exec(statement, args.into()));
    db.undo_to(mark);
    traced
}

/// Like [`trace_statement`], but keeps the effects. If the statement fails, it is tried again with
/// its text arguments converted as the wire protocol does.
pub(super) fn trace_and_commit(
    db: &mut BoxedEngine,
    statement: &Statement,
) -> Option<(QueryResult, Vec<TraceEvent>)> {
    let session = db.connect(None);
    trace_in_session(db, session, statement)
}

fn trace_in_session(
    db: &mut BoxedEngine,
    session: SessionId,
    statement: &Statement,
) -> Option<(QueryResult, Vec<TraceEvent>)> {
    let sql = &*statement.sql;
    let args = &statement.args[..];
    let prepared = db.prepare(sql);
    let mark = db.mark();
    if let Some(traced) = trace_request(db, session, &Request::Exec(prepared, args.into())) {
        return Some(traced);
    }
    db.undo_to(mark);
    let request = extended_request(db, statement)?;
    trace_request(db, session, &request)
}

/// Like [`trace_and_commit`], for a statement or a batch, which follows `settings` in its session. Returns the
/// result of each of its statements.
pub(super) fn trace_as_sent(
    db: &mut BoxedEngine,
    settings: &[Statement],
    statement: &Statement,
) -> Option<(Vec<QueryResult>, Vec<TraceEvent>)> {
    let session = db.connect(None);
    for setting in settings {
        trace_in_session(db, session, setting)?;
    }
    if !statement.batch {
        let (result, events) = trace_in_session(db, session, statement)?;
        return Some((vec![result], events));
    }
    db.tracer()?.begin(TraceLevel::Rows);
    let progress = db.submit(session, &Request::Batch(statement.sql.clone()));
    let events = db.tracer()?.end().into_iter().map(|(_, event)| event);
    match progress {
        Progress::Done(response) if response.error().is_none() => {
            Some((response.replies().to_vec(), events.collect()))
        }
        _ => None,
    }
}

/// Returns a request that converts the text arguments of a statement as the wire protocol does.
pub(super) fn extended_request(db: &mut BoxedEngine, statement: &Statement) -> Option<Request> {
    let extended = ExtendedStatement {
        sql: (*statement.sql).into(),
        parameter_types: [].into(),
        action: ExtendedAction::Execute,
        syncs: true,
        prepared: None,
    };
    Some(ClientRequest::Extended(extended, statement.args[..].into()).prepare(db.protocol()?))
}

fn trace_request(
    db: &mut BoxedEngine,
    session: SessionId,
    request: &Request,
) -> Option<(QueryResult, Vec<TraceEvent>)> {
    db.tracer()?.begin(TraceLevel::Rows);
    let progress = db.submit(session, request);
    let events = join_updates(&db.tracer()?.end());
    let Progress::Done(Response::Exec(Ok(result))) = progress else {
        return None;
    };
    Some((result, events.into_iter().map(|(_, event)| event).collect()))
}

/// Joins each deletion with the insertion of the same row that follows it, which is how a `REPLACE`
/// is traced.
pub(super) fn join_updates(events: &[(SessionId, TraceEvent)]) -> Vec<(SessionId, TraceEvent)> {
    let mut joined: Vec<(SessionId, TraceEvent)> = Vec::with_capacity(events.len());
    for (session, event) in events {
        if let TraceEvent::Write {
            table,
            old: None,
            new: Some(row),
        } = event
            && let Some((
                by,
                TraceEvent::Write {
                    table: from,
                    old: Some(old),
                    new,
                },
            )) = joined.last_mut()
            && new.is_none()
            && (*by, *from, old.first()) == (*session, *table, row.first())
        {
            *new = Some(Row::clone(row));
        } else {
            joined.push((*session, event.clone()));
        }
    }
    joined
}
