//! Checks foreign key constraints (see "SQLite Foreign Key Support").
//!
//! SQLite counts violations. An immediate constraint fails if a statement ends with more violations
//! than it started with, and a deferred constraint fails if a transaction does. Both checks are
//! therefore implemented by counting.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{DbError, Row, Value, comparisons};
use rowlock_sql_mysql_sqlite::catalog::{ForeignKey, Table, TableId};
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::limits;
use rowlock_sql_mysql_sqlite::plan::expr::Comparison;
use rowlock_sql_mysql_sqlite::types::Affinity;
use rowlock_sql_mysql_sqlite::value::compare;

use crate::image::Image;
use crate::rows::{KeyDefinition, RowKey, TableData, key_hash};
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
fn child_values(key: &ForeignKey, row: &Row) -> Option<Vec<Value>> {
    let values: Vec<Value> = key.columns.iter().map(|c| row[*c].clone()).collect();
    (!values.iter().any(Value::is_null)).then_some(values)
}

/// Returns whether a parent row has these key values, using the affinity and collation of the
/// parent's columns.
fn matches_parent(parent: &Table, columns: &[usize], values: &[Value], row: &Row) -> bool {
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

/// Returns the rows of `data` whose `own` columns may equal `values`, if both are compared like the
/// `columns` of `parent`.
fn candidates(
    data: &TableData,
    own: &[usize],
    (parent, columns): (&Table, &[usize]),
    values: &[Value],
) -> Result<Vec<(i64, Row)>, DbError> {
    let affinities = columns
        .iter()
        .map(|column| parent.columns[*column].affinity());
    let parts: Vec<(usize, Affinity)> = own.iter().copied().zip(affinities.clone()).collect();
    let key_of = |_, row: &Row| {
        let key = parts
            .iter()
            .map(|(column, affinity)| (&row[*column], *affinity));
        Ok(RowKey::Hash(key_hash(key)))
    };
    let wanted = key_hash(values.iter().zip(affinities));
    data.candidates(&KeyDefinition::Columns(parts.clone()), wanted, key_of)
}

/// Returns the rowids of the `children` that reference `row` through the `columns` of `parent`.
pub(super) fn child_rowids(
    children: &TableData,
    key: &ForeignKey,
    (parent, columns): (&Table, &[usize]),
    row: &Row,
) -> Result<Vec<i64>, DbError> {
    let values = Vec::from_iter(columns.iter().map(|column| row[*column].clone()));
    let references = |child: &Row| {
        child_values(key, child).is_some_and(|theirs| matches_parent(parent, columns, &theirs, row))
    };
    let found = candidates(children, &key.columns, (parent, columns), &values)?.into_iter();
    Ok(found
        .filter(|(_, child)| references(child))
        .map(|(rowid, _)| rowid)
        .collect())
}

/// Returns whether a child row references a parent that does not exist.
fn is_orphan(image: &Image, key: &ForeignKey, row: &Row) -> Result<bool, DbError> {
    let Some(values) = child_values(key, row) else {
        return Ok(false);
    };
    let Some(parent) = image.schema.table(&key.parent) else {
        return Ok(true);
    };
    let Some(columns) = parent_columns(key, parent) else {
        return Ok(true);
    };
    let found = candidates(image.data(parent.id), &columns, (parent, &columns), &values)?;
    Ok(!found
        .iter()
        .any(|(_, row)| matches_parent(parent, &columns, &values, row)))
}

/// Returns the rowids of the child rows that have no parent for one foreign key.
fn orphan_rowids(image: &Image, child: &Table, key: &ForeignKey) -> Result<Vec<i64>, DbError> {
    let mut rowids = Vec::new();
    for (rowid, row) in image.data(child.id).rows() {
        limits::work(0)?;
        if is_orphan(image, key, row)? {
            rowids.push(*rowid);
        }
    }
    Ok(rowids)
}

/// Iterates over the foreign keys that are checked at `timing`, each with its child table.
fn keys_checked(
    image: &Image,
    timing: CheckTiming,
    settings: Settings,
) -> impl Iterator<Item = (&Table, &ForeignKey)> {
    let tables = image.schema.tables.values();
    let keys = tables.flat_map(|child| child.foreign_keys.iter().map(move |key| (&**child, key)));
    keys.filter(move |(_, key)| {
        (key.deferred || settings.defer_foreign_keys) == (timing == CheckTiming::Deferred)
    })
}

/// Counts the child rows that have no parent.
fn count_violations(
    image: &Image,
    timing: CheckTiming,
    settings: Settings,
) -> Result<usize, DbError> {
    keys_checked(image, timing, settings)
        .map(|(child, key)| Ok(orphan_rowids(image, child, key)?.len()))
        .sum()
}

/// Returns whether `after` violates more constraints of the given timing than `before`.
pub(super) fn adds_violations(
    before: &Image,
    after: &Image,
    timing: CheckTiming,
    settings: Settings,
) -> Result<bool, DbError> {
    Ok(count_violations(after, timing, settings)? > count_violations(before, timing, settings)?)
}

/// The rows that a statement has written. If it has removed no parent and stored no orphan, it has
/// added no violation, and the violations need not be counted.
#[derive(Debug, Default)]
pub(super) struct RowWrites {
    /// The rowids of the rows that it has stored in tables with foreign keys.
    stored: BTreeMap<TableId, Vec<i64>>,
    /// The tables in which it has deleted or replaced a row.
    shrunk: BTreeSet<TableId>,
}

impl RowWrites {
    /// Records a write to `table`. `removes` is whether it has deleted or replaced a row, and `stored`
    /// is the rowid of the row that it has stored, if any.
    pub(super) fn record(&mut self, table: &Table, removes: bool, stored: Option<i64>) {
        if removes {
            self.shrunk.insert(table.id);
        }
        if !table.foreign_keys.is_empty() {
            self.stored.entry(table.id).or_default().extend(stored);
        }
    }

    /// Returns whether the statement, which has turned `before` into `after`, has added a violation of
    /// an immediate constraint.
    pub(super) fn adds_violations(
        &self,
        before: &Image,
        after: &Image,
        settings: Settings,
    ) -> Result<bool, DbError> {
        // The search for deadlines must see the comparisons of the count.
        let must_count = !Rc::ptr_eq(&before.schema, &after.schema)
            || comparisons::is_recording()
            || self.may_leave_orphan(after, settings)?;
        Ok(must_count && adds_violations(before, after, CheckTiming::Immediate, settings)?)
    }

    fn may_leave_orphan(&self, image: &Image, settings: Settings) -> Result<bool, DbError> {
        for (child, key) in keys_checked(image, CheckTiming::Immediate, settings) {
            let parent = image.schema.table(&key.parent);
            if parent.is_some_and(|parent| self.shrunk.contains(&parent.id)) {
                return Ok(true);
            }
            let stored = self.stored.get(&child.id).into_iter().flatten();
            for row in stored.filter_map(|rowid| image.row(child.id, *rowid)) {
                if is_orphan(image, key, row)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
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
            for rowid in orphan_rowids(image, child, key)? {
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
