//! Checks the constraints that a new row must satisfy, and inserts its index entries.

use rowlock_engine::clock;
use rowlock_engine::interrupt;
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{Column, Exclusion, Index, IndexKey, Table};
use rowlock_sql_postgres::plan::expr;
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::types::key::normalize;

use super::WRITE_COST_BYTES;
use super::bound::{BoundRow, OuterScope};
use super::{Exec, Stop, walk};
use crate::{IndexKeyValues, RowLock, UniqueCheck, VersionId, errors};

impl Exec<'_> {
    /// Computes generated columns and checks `NOT NULL` and `CHECK`.
    pub(super) fn finish_row(
        &mut self,
        table: &Table,
        mut row: Vec<Value>,
        outer: OuterScope<'_>,
    ) -> Result<Row, Stop> {
        self.compute_generated(table, &mut row, outer)?;
        self.check_domains(table, &row, true)?;
        interrupt::charge(WRITE_COST_BYTES);
        self.output.add(interrupt::size_of_row(&row))?;
        let row: Row = row.into();
        if table.partition.is_some() {
            self.check_partition_constraint(table, &row)?;
        }
        self.check_row(table, &row, outer)?;
        Ok(row)
    }

    /// Computes generated columns.
    pub(super) fn compute_generated(
        &mut self,
        table: &Table,
        row: &mut [Value],
        outer: OuterScope<'_>,
    ) -> Result<(), Stop> {
        if table.columns.iter().all(|c| c.generated.is_none()) {
            return Ok(());
        }
        let old: Row = row.to_vec().into();
        for (i, column) in table.columns.iter().enumerate() {
            if let Some(generated) = &column.generated {
                row[i] = self.generated_value(column, generated, &old, outer)?;
            }
        }
        Ok(())
    }

    /// Computes one generated column. The server computes a virtual one only when it is read, so an
    /// error would be raised by a different statement.
    pub(super) fn generated_value(
        &mut self,
        column: &Column,
        generated: &expr::Expr,
        row: &Row,
        outer: OuterScope<'_>,
    ) -> Result<Value, Stop> {
        let value = self.eval_on_row(generated, row, outer);
        if column.is_virtual && value.is_err() {
            let feature = "a virtual generated column that cannot be computed";
            return Err(DbError::unsupported(feature, None).into());
        }
        value
    }

    /// Checks `NOT NULL` constraints in column order, then `CHECK` constraints in name order.
    fn check_row(&mut self, table: &Table, row: &Row, outer: OuterScope<'_>) -> Result<(), Stop> {
        for (i, (column, value)) in table.columns.iter().zip(row.iter()).enumerate() {
            let has_constraint = || table.checks.iter().any(|c| c.not_null_column() == Some(i));
            if value.is_null() && !column.dropped && (column.not_null || has_constraint()) {
                let row_text = failing_row(table, row);
                return Err(errors::not_null(&table.name, &column.name, &row_text).into());
            }
        }
        for check in &table.checks {
            let scope_row = [BoundRow::computed(Row::clone(row))];
            let holds =
                outer.with_scope(&scope_row, |scope| expr::test(&check.expr, scope, self))?;
            if holds == Some(false) {
                let row_text = failing_row(table, row);
                return Err(errors::check(&table.name, &check.name, &row_text).into());
            }
        }
        Ok(())
    }

    /// Evaluates an expression over one row at entry 0.
    pub(super) fn eval_on_row(
        &mut self,
        e: &expr::Expr,
        row: &Row,
        outer: OuterScope<'_>,
    ) -> Result<Value, Stop> {
        if let expr::Expr::Column {
            level: 0,
            entry: 0,
            column,
        } = e
        {
            return Ok(row[*column as usize].clone());
        }
        let bound = [BoundRow::computed(Row::clone(row))];
        outer.with_scope(&bound, |scope| Ok(expr::eval(e, scope, self)?.into_owned()))
    }

    /// Computes one column of an index key, in the form that the index stores.
    pub(super) fn key_value(
        &mut self,
        key: &IndexKey,
        row: &Row,
        outer: OuterScope<'_>,
    ) -> Result<Value, Stop> {
        Ok(normalize(self.eval_on_row(&key.expr, row, outer)?, key.ty))
    }

    /// Computes the key of a row in an index. Returns `None` if a partial index excludes the row.
    pub(super) fn index_key(
        &mut self,
        index: &Index,
        row: &Row,
        outer: OuterScope<'_>,
    ) -> Result<Option<IndexKeyValues>, Stop> {
        if let Some(predicate) = &index.predicate {
            let bound = [BoundRow::computed(Row::clone(row))];
            let holds = outer.with_scope(&bound, |scope| expr::test(predicate, scope, self))?;
            if holds != Some(true) {
                return Ok(None);
            }
        }
        if let [key] = &index.keys[..] {
            return Ok(Some([self.key_value(key, row, outer)?].into()));
        }
        let mut values = Vec::with_capacity(index.keys.len());
        for key in &index.keys {
            values.push(self.key_value(key, row, outer)?);
        }
        Ok(Some(values.into()))
    }

    /// Adds a new version to every index of its table. `chain` is the previous version if no
    /// indexed column changed (a HOT update).
    ///
    /// Returns the position of the first index in `lenient` that already contains the key. A
    /// duplicate key in any other index is an error.
    pub(super) fn insert_index_entries(
        &mut self,
        table: &Table,
        row: &Row,
        version: VersionId,
        chain: Option<VersionId>,
        lenient: &[usize],
        outer: OuterScope<'_>,
    ) -> Result<Option<usize>, Stop> {
        for (i, index) in table.indexes.iter().enumerate() {
            let calls = || index.keys.iter().any(|k| walk::calls_routine(&k.expr));
            // The server computes no index keys for a HOT update.
            let key = match chain.and_then(|old| self.store.key_of(index.id, old)) {
                Some(key) => Some(key),
                None if chain.is_some() && calls() => None,
                None => self.index_key(index, row, outer)?,
            };
            let Some(key) = key else {
                continue;
            };
            if index.deferrable {
                if self
                    .store
                    .index_insert_deferrable(self.run, index.id, &key, version)
                {
                    self.rechecks.push((index.name.clone(), key));
                }
                continue;
            }
            let check = if lenient.contains(&i) {
                self.store
                    .index_try_insert(self.run, index.id, &key, version)?
            } else {
                self.store.index_insert(self.run, index.id, &key, version)?
            };
            if let UniqueCheck::Conflict(_) = check {
                if lenient.contains(&i) {
                    return Ok(Some(i));
                }
                let (columns, values) = format_key(table, index, &written_key(index, &key, row));
                return Err(errors::unique(&index.name, &columns, &values).into());
            }
        }
        Ok(None)
    }
}

/// Returns the row lock that an update takes: `FOR UPDATE` if a key column changes, and
/// `FOR NO KEY UPDATE` otherwise.
pub(super) fn update_strength(table: &Table, old: &[Value], new: &[Value]) -> RowLock {
    let key_changes = old
        .iter()
        .zip(new)
        .enumerate()
        .any(|(i, (a, b))| a != b && table.is_key_column(i));
    if key_changes {
        RowLock::Update
    } else {
        RowLock::NoKeyUpdate
    }
}

/// Returns whether an update changes a column that any index reads in its keys or its predicate.
pub(super) fn changes_index(table: &Table, old: &[Value], new: &[Value]) -> bool {
    let changed = |column: usize| old[column] != new[column];
    let excludes = |exclusion: &Exclusion| {
        let columns = walk::columns_of_row(&exclusion.conflict);
        columns.into_iter().any(changed)
    };
    if table.exclusions.iter().any(excludes) {
        return true;
    }
    table.indexes.iter().any(|index| {
        let mut reads = false;
        for key in &index.keys {
            reads |= match key.column {
                Some(column) => changed(column),
                None => walk::columns_of_row(&key.expr).into_iter().any(changed),
            };
        }
        reads |= index.include.iter().any(|c| changed(*c));
        if let Some(predicate) = &index.predicate {
            reads |= walk::columns_of_row(predicate).into_iter().any(changed);
        }
        reads
    })
}

/// Formats a failing row for an error's DETAIL. Values longer than 64 bytes are truncated.
pub(super) fn failing_row(table: &Table, row: &[Value]) -> String {
    let mut row_text = Vec::with_capacity(row.len());
    for (column, value) in table.columns.iter().zip(row) {
        if column.dropped {
            continue;
        }
        let mut text = match value {
            _ if column.is_virtual => "virtual".to_owned(),
            Value::Null => "null".to_owned(),
            other => output_text(other, column.declared.ty),
        };
        if text.len() > 64 {
            let mut end = 64;
            while !text.is_char_boundary(end) {
                end -= 1;
            }
            text.truncate(end);
            text.push_str("...");
        }
        row_text.push(text);
    }
    row_text.join(", ")
}

/// Returns the key of a row as messages show it: its columns are not normalized.
pub(super) fn written_key(index: &Index, key: &[Value], row: &[Value]) -> Vec<Value> {
    let parts = index.keys.iter().zip(key);
    let written = parts.map(|(part, value)| part.column.map_or(value, |at| &row[at]));
    written.cloned().collect()
}

/// Formats the columns and values of a key for the DETAIL of 23505.
pub(super) fn format_key(table: &Table, index: &Index, key: &[Value]) -> (String, String) {
    let columns: Vec<String> = index
        .keys
        .iter()
        .map(|k| match k.column {
            Some(column) => table.columns[column].name.to_string(),
            None => "expression".to_owned(),
        })
        .collect();
    let values: Vec<String> = index
        .keys
        .iter()
        .zip(key)
        .map(|(k, v)| output_text(v, k.ty))
        .collect();
    (columns.join(", "), values.join(", "))
}

/// Formats a value as the server prints it.
pub(super) fn output_text(value: &Value, ty: Type) -> String {
    match (value, ty) {
        (Value::Null, _) => "null".to_owned(),
        (Value::Bool(b), _) => if *b { "t" } else { "f" }.to_owned(),
        _ => {
            if value.has_finite_timestamp() {
                clock::mark_observed();
            }
            value.to_string()
        }
    }
}
