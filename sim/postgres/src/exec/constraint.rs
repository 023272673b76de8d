//! Checks the constraints that a new row must satisfy, and computes its index keys.

use rowlock_engine::clock;
use rowlock_engine::interrupt;
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{Column, Exclusion, Index, IndexKey, Table};
use rowlock_sql_postgres::plan::expr;
use rowlock_sql_postgres::plan::types::extension::is_unchecked;
use rowlock_sql_postgres::plan::types::key::normalize;
use rowlock_sql_postgres::plan::types::{Type, output, zone};

use super::WRITE_COST_BYTES;
use super::bound::{BoundRow, OuterScope};
use super::view::key_text;
use super::{Exec, Stop, walk};
use crate::difference::UNCHECKED_VALUES;
use crate::storage::catalog::Schema;
use crate::{IndexKeyValues, RowLock, errors};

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
        let mut values = table.columns.iter().zip(&row);
        if values.any(|(column, value)| is_unchecked(column.declared.ty) && !value.is_null()) {
            self.store
                .differences
                .record_including_setup(&UNCHECKED_VALUES);
        }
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
    table
        .exclusions
        .iter()
        .any(|exclusion| changes_exclusion(exclusion, old, new))
        || table
            .indexes
            .iter()
            .any(|index| changes_entry(index, old, new))
}

/// Returns whether an update changes a column that an exclusion constraint reads.
pub(super) fn changes_exclusion(exclusion: &Exclusion, old: &[Value], new: &[Value]) -> bool {
    let columns = walk::columns_of_row(&exclusion.conflict);
    columns.into_iter().any(|column| old[column] != new[column])
}

/// Returns whether an update changes a column that an index reads in its keys or its predicate.
pub(super) fn changes_entry(index: &Index, old: &[Value], new: &[Value]) -> bool {
    let changed = |column: usize| old[column] != new[column];
    let reads = |e: &expr::Expr| walk::columns_of_row(e).into_iter().any(changed);
    index
        .keys
        .iter()
        .any(|key| key.column.map_or_else(|| reads(&key.expr), changed))
        || index.include.iter().any(|column| changed(*column))
        || index.predicate.as_ref().is_some_and(reads)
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
pub(super) fn format_key(
    schema: &Schema,
    table: &Table,
    index: &Index,
    key: &[Value],
) -> (String, String) {
    // The violation must be reported even if the text of an expression is not modeled.
    let columns: Vec<String> = index
        .keys
        .iter()
        .map(|k| key_text(schema, table, k, true).unwrap_or_else(|_| "expression".to_owned()))
        .collect();
    let values: Vec<String> = index
        .keys
        .iter()
        .zip(key)
        .map(|(k, v)| match k.ty {
            // The operator class is that of `inet`.
            Type::Cidr => output_text(&normalize(v.clone(), k.ty), Type::Inet),
            ty => output_text(v, ty),
        })
        .collect();
    (columns.join(", "), values.join(", "))
}

/// Formats a value as the server prints it.
pub(super) fn output_text(value: &Value, ty: Type) -> String {
    match (value, ty) {
        (Value::Null, _) => "null".to_owned(),
        (Value::Bool(b), _) => if *b { "t" } else { "f" }.to_owned(),
        _ if !zone::current().is_utc() && output::depends_on_zone(ty) => output::text(value, ty),
        _ => {
            if value.has_finite_timestamp() {
                clock::mark_observed();
            }
            value.to_string()
        }
    }
}
