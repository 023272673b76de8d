//! Records which tables a process has queried, and whether it did so after a conflict. The result of
//! such a query, and not the conflict, can be the reason why the process has failed.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::QueryResult;
use rowlock_model::sql_text::{Statement, TableName, Verb};

use crate::summary::ConflictKey;
use crate::table_accesses::read_tables;

/// The tables and views whose contents the statements of a process have returned to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Queries {
    /// Each name, with whether more than one statement has read it.
    tables: BTreeMap<TableName, bool>,
    /// The names that have been read since the latest occurrence of each conflict.
    later: BTreeMap<ConflictKey, BTreeSet<TableName>>,
}

/// Returns whether a name belongs to the catalog of the database, which drivers read when they connect.
fn is_in_catalog(table: &TableName) -> bool {
    match table.schema.as_deref() {
        Some(schema) => matches!(schema, "pg_catalog" | "information_schema"),
        // PostgreSQL and SQLite reserve these prefixes.
        None => matches!(table.name.split_once('_'), Some(("pg" | "sqlite", _))),
    }
}

impl Queries {
    /// Records a statement that has succeeded without a conflict.
    pub(crate) fn record(&mut self, statement: &Statement<'_>, reply: &QueryResult) {
        let target = match statement.verb() {
            Verb::Select => None,
            Verb::Update | Verb::Delete if !reply.rows.is_empty() => statement.table(),
            _ => return,
        };
        let tables = BTreeSet::from_iter(read_tables(statement).into_iter().chain(target));
        for table in tables.into_iter().filter(|table| !is_in_catalog(table)) {
            for later in self.later.values_mut() {
                later.insert(table.clone());
            }
            let entry = self.tables.entry(table);
            entry
                .and_modify(|is_repeated| *is_repeated = true)
                .or_insert(false);
        }
    }

    pub(crate) fn record_conflict(&mut self, conflict: ConflictKey) {
        self.later.insert(conflict, BTreeSet::new());
    }

    /// Iterates over all names, each with whether more than one statement has read it.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&TableName, bool)> {
        let tables = self.tables.iter();
        tables.map(|(table, is_repeated)| (table, *is_repeated))
    }

    /// Iterates over the names that have been read since the latest occurrence of `conflict`.
    pub(crate) fn after(&self, conflict: &ConflictKey) -> impl Iterator<Item = &TableName> {
        self.later.get(conflict).into_iter().flatten()
    }
}
