//! Checks foreign key constraints (see "SQLite Foreign Key Support").
//!
//! SQLite counts violations. An immediate constraint fails if a statement ends with more violations
//! than it started with, and a deferred constraint fails if a transaction does. Both checks are
//! therefore implemented by counting.

use std::sync::Arc;

use rowlock_model::{DbError, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{ForeignKey, Table};
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::limits;
use rowlock_sql_mysql_sqlite::plan::expr::Comparison;
use rowlock_sql_mysql_sqlite::value::compare;

use crate::image::Image;
use crate::session::Settings;

/// Returns the `SQLITE_CONSTRAINT_FOREIGNKEY` error.
pub(super) fn violation_error() -> DbError {
    errors::sqlite(787, "FOREIGN KEY constraint failed")
}

/// Returns the error for `RESTRICT`. SQLite implements it as a trigger, so the code is
/// `SQLITE_CONSTRAINT_TRIGGER`.
pub(super) fn restrict_error() -> DbError {
    errors::sqlite(1811, "FOREIGN KEY constraint failed")
}

/// Selects immediate or deferred constraints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckTiming {
    Immediate,
    Deferred,
}

/// Returns the parent columns that a foreign key references, or `None` if the parent has no such
/// key.
pub(super) fn parent_columns(key: &ForeignKey, parent: &Table) -> Option<Vec<usize>> {
    if key.parent_columns.is_empty() {
        if let Some(alias) = parent.rowid_alias {
            return (key.columns.len() == 1).then(|| vec![alias]);
        }
        let primary = &parent.indexes[parent.primary()?];
        let columns: Option<Vec<usize>> = primary.keys.iter().map(|k| k.column()).collect();
        return columns.filter(|columns| columns.len() == key.columns.len());
    }
    let columns: Option<Vec<usize>> = key
        .parent_columns
        .iter()
        .map(|name| parent.column(name))
        .collect();
    let columns = columns?;
    if columns.len() == 1 && parent.rowid_alias == Some(columns[0]) {
        return Some(columns);
    }
    let covers = |index: &rowlock_sql_mysql_sqlite::catalog::Index| {
        index.unique
            && index.filter.is_none()
            && index.keys.len() == columns.len()
            && index
                .keys
                .iter()
                .all(|k| k.column().is_some_and(|c| columns.contains(&c)))
    };
    parent.indexes.iter().any(covers).then_some(columns)
}

/// Returns the error for a foreign key that has no matching parent key.
pub(super) fn mismatch_error(child: &Table, key: &ForeignKey) -> DbError {
    errors::sqlite(
        1,
        format!(
            "foreign key mismatch - \"{}\" referencing \"{}\"",
            child.name, key.parent
        ),
    )
}

/// Returns the foreign key values of a child row, or `None` if one is NULL, in which case the row
/// references nothing.
pub(super) fn child_values(key: &ForeignKey, row: &Row) -> Option<Vec<Value>> {
    let values: Vec<Value> = key.columns.iter().map(|c| row[*c].clone()).collect();
    (!values.iter().any(Value::is_null)).then_some(values)
}

/// Returns whether a parent row has these key values, using the affinity and collation of the
/// parent's columns.
pub(super) fn matches_parent(
    parent: &Table,
    columns: &[usize],
    values: &[Value],
    row: &Row,
) -> bool {
    columns.iter().zip(values).all(|(column, value)| {
        let definition = &parent.columns[*column];
        let affinity = Some(definition.affinity());
        let by = Comparison::StorageClass {
            left: affinity,
            right: affinity,
            collation: definition.collation,
        };
        !row[*column].is_null() && compare(by, &row[*column], value).is_eq()
    })
}

/// Counts the child rows that have no parent.
fn count_violations(image: &Image, timing: CheckTiming, settings: Settings) -> usize {
    let mut count = 0;
    for child in image.schema.tables.values() {
        for key in &child.foreign_keys {
            let deferred = key.deferred || settings.defer_foreign_keys;
            if deferred != (timing == CheckTiming::Deferred) {
                continue;
            }
            count += orphan_rowids(image, child, key).count();
        }
    }
    count
}

/// Returns whether `after` violates more constraints of the given timing than `before`.
pub(super) fn adds_violations(
    before: &Image,
    after: &Image,
    timing: CheckTiming,
    settings: Settings,
) -> Result<bool, DbError> {
    let adds =
        count_violations(after, timing, settings) > count_violations(before, timing, settings);
    limits::work(0).map(|()| adds)
}

/// Returns the rowids of the child rows that have no parent for one foreign key.
fn orphan_rowids<'i>(
    image: &'i Image,
    child: &Arc<Table>,
    key: &'i ForeignKey,
) -> impl Iterator<Item = i64> + use<'i> {
    let parent = image.schema.table(&key.parent);
    let rows = image.data(child.id).rows.iter();
    let dangling = move |row: &Row| {
        let Some(values) = child_values(key, row) else {
            return false;
        };
        let Some(parent) = parent else {
            return true;
        };
        let Some(columns) = parent_columns(key, parent) else {
            return true;
        };
        let mut parents = image.data(parent.id).rows.values();
        !parents.any(|row| matches_parent(parent, &columns, &values, row))
    };
    let steps = parent.map_or(0, |parent| image.data(parent.id).rows.len());
    rows.take_while(move |_| limits::work(steps).is_ok())
        .filter(move |(_, row)| dangling(row))
        .map(|(rowid, _)| *rowid)
}

/// Implements `PRAGMA foreign_key_check`: returns the rows without a parent, for one table or for
/// all.
pub(super) fn foreign_key_check(image: &Image, table_name: Option<&str>) -> Result<Vec<Row>, Stop> {
    let children: Vec<&Arc<Table>> = match table_name {
        Some(name) => match image.schema.table(name) {
            Some(table) => vec![table],
            None => return Err(errors::sqlite(1, format!("no such table: {name}")).into()),
        },
        None => {
            let tables = image.schema.entries.iter().filter(|e| e.kind == "table");
            tables.filter_map(|e| image.schema.table(&e.name)).collect()
        }
    };
    let mut rows = Vec::new();
    for child in children {
        // The most recently declared key has number 0.
        for (number, key) in child.foreign_keys.iter().rev().enumerate() {
            for rowid in orphan_rowids(image, child, key) {
                let rowid = if child.without_rowid {
                    Value::Null
                } else {
                    Value::Int(rowid)
                };
                rows.push(Row::from([
                    Value::Text(child.name.clone()),
                    rowid,
                    Value::Text(key.parent.clone()),
                    Value::Int(number as i64),
                ]));
            }
        }
    }
    limits::work(0)?;
    Ok(rows)
}
