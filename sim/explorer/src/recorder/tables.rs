//! Relates the table IDs in a server's trace events to the names in its states.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::database::{BoxedEngine, Progress, Request, Response};
use rowlock_engine::trace::{TraceEvent, TraceLevel};
use rowlock_model::Row;
use rowlock_model::inspection::{ServerState, TableState};
use rowlock_model::schedule::SessionId;

/// The largest number of tables that a trace includes whether or not the run touches them.
const SMALL_SCHEMA_TABLES: usize = 4;

/// The committed tables of a server, by their IDs.
pub(super) struct Tables(BTreeMap<u32, Table>);

struct Table {
    name: String,
    columns: Vec<String>,
}

impl Tables {
    /// Learns the ID of each table by tracing a query on a copy of `db`.
    pub(super) fn identify(db: &BoxedEngine, sessions: impl Iterator<Item = SessionId>) -> Tables {
        let mut db = db.clone();
        // Their locks could block the queries.
        for session in sessions {
            if !db.is_terminated(session) {
                db.terminate(session);
            }
        }
        let names = db.tables();
        let tables = names.iter().filter_map(|name| identify(&mut db, name));
        Tables(tables.collect())
    }

    /// Describes a row by its table and its first column, such as `account (id = 1)`.
    pub(super) fn describe_row(&self, table: u32, row: Option<&Row>) -> String {
        let Some(Table { name, columns }) = self.0.get(&table) else {
            return "a row".to_owned();
        };
        // A stored row also has the columns that were dropped.
        let row = row.filter(|row| row.len() == columns.len());
        match columns.first().zip(row.and_then(|row| row.first())) {
            Some((column, value)) => format!("{name} ({column} = {value})"),
            None => name.clone(),
        }
    }

    /// Removes the tables that a run neither accesses, changes nor locks, unless there are only a
    /// few tables.
    pub(super) fn remove_untouched(&self, states: &mut [ServerState], accessed: &BTreeSet<u32>) {
        let Some(first) = (states.first()).filter(|s| s.tables.len() > SMALL_SCHEMA_TABLES) else {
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
    let query = db.prepare(&format!("SELECT * FROM {name} LIMIT 1"));
    db.tracer()?.begin(TraceLevel::Rows);
    let mark = db.mark();
    let session = db.connect(None);
    let progress = db.submit(session, &Request::Exec(query, [].into()));
    db.undo_to(mark);
    let events = db.tracer()?.end();
    let Progress::Done(Response::Exec(Ok(result))) = progress else {
        return None;
    };
    let id = events.iter().find_map(|(_, event)| match event {
        TraceEvent::Scan(scan) => Some(scan.table),
        TraceEvent::Read { table, .. } => Some(*table),
        _ => None,
    })?;
    let table = Table {
        name: name.trim_start_matches("ONLY ").replace(['"', '`'], ""),
        columns: result.columns.iter().map(|c| c.name.to_string()).collect(),
    };
    Some((id, table))
}
