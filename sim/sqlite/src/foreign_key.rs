//! Foreign keys ("SQLite Foreign Key Support").
//!
//! SQLite counts violations: an immediate constraint fails if a statement ends with more than it began
//! with, a deferred one if a transaction does. So both are answered by counting.

use std::sync::Arc;

use rowlock_model::{DbError, Row, Value};

use crate::image::Image;
use crate::session::Settings;
use rowlock_sql_mysql_sqlite::catalog::{ForeignKey, Table};
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::plan::expr::Comparison;
use rowlock_sql_mysql_sqlite::value::compare;

/// `SQLITE_CONSTRAINT_FOREIGNKEY`.
pub(super) fn violation_error() -> DbError {
    errors::sqlite(787, "FOREIGN KEY constraint failed")
}

/// `RESTRICT` is a trigger that refuses: `SQLITE_CONSTRAINT_TRIGGER`.
pub(super) fn restrict_error() -> DbError {
    errors::sqlite(1811, "FOREIGN KEY constraint failed")
}

/// Which constraints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckTiming {
    Immediate,
    Deferred,
}

/// The columns of the parent that a key refers to; `None` if there is no such table or key.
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

/// The error of a key without a parent key to refer to.
pub(super) fn mismatch_error(child: &Table, key: &ForeignKey) -> DbError {
    errors::sqlite(
        1,
        format!(
            "foreign key mismatch - \"{}\" referencing \"{}\"",
            child.name, key.parent
        ),
    )
}

/// The values of a key in a child row; `None` if one is NULL: such a row refers to nothing.
pub(super) fn child_values(key: &ForeignKey, row: &Row) -> Option<Vec<Value>> {
    let values: Vec<Value> = key.columns.iter().map(|c| row[*c].clone()).collect();
    (!values.iter().any(Value::is_null)).then_some(values)
}

/// Whether a row of the parent has these values, compared as the parent's columns are.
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

/// How many child rows refer to no parent.
pub(super) fn count_violations(image: &Image, timing: CheckTiming, settings: Settings) -> usize {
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

/// The rows of a child that refer to no parent.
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
    rows.filter(move |(_, row)| dangling(row))
        .map(|(rowid, _)| *rowid)
}

/// `PRAGMA foreign_key_check`: the rows that refer to nothing, of one table or of all.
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
        // The newest key is number 0.
        for (number, key) in child.foreign_keys.iter().rev().enumerate() {
            for rowid in orphan_rowids(image, child, key) {
                let rowid = match child.without_rowid {
                    true => Value::Null,
                    false => Value::Int(rowid),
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
    Ok(rows)
}
