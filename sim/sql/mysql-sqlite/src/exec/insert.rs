//! Executes `INSERT`: builds the rows, checks their constraints and handles duplicates.

use rowlock_model::{Dialect, Row, Value};

use super::join::to_tuple;
use super::write::RowUpdate;
use super::{Executor, Outcome};
use crate::catalog::ConflictAction;
use crate::errors;
use crate::exec::eval::{Frame, Tuple, eval};
use crate::exec::storage::{InsertOutcome, NewRow, Stop, Storage, StoredRow};
use crate::plan::expr::Expr;
use crate::plan::program::{Event, TriggerTiming};
use crate::plan::query::Cte;
use crate::plan::{Assignment, Insert, InsertSource, Upsert};
use crate::types::DeclaredType;
use crate::value::truth;

impl<'e, S: Storage> Executor<'e, S> {
    pub(super) fn insert(&mut self, insert: &Insert) -> Result<Outcome, Stop> {
        let mut outcome = Outcome::default();
        let mut number = 0;
        if let InsertSource::Values(rows) = &insert.source {
            self.storage.begin_insert(rows.len());
        }
        if let InsertSource::Query(query) = &insert.source
            && self.dialect != Dialect::Sqlite
            && !insert.reads_target
        {
            // Each row is inserted as soon as it is read.
            let frame = Frame {
                with: &insert.with,
                ..Frame::empty(None)
            };
            self.read_context.in_write = true;
            self.for_each_row(query, Some(&frame), &mut |executor, row| {
                number += 1;
                let source: Vec<Expr> = row.iter().cloned().map(Expr::Const).collect();
                executor.insert_row(insert, &source, number, &mut outcome)?;
                executor.read_context.in_write = true;
                Ok(())
            })?;
            self.read_context.in_write = false;
            return Ok(outcome);
        }
        for source in self.source_rows(insert)? {
            number += 1;
            self.insert_row(insert, &source, number, &mut outcome)?;
        }
        Ok(outcome)
    }

    fn insert_row(
        &mut self,
        insert: &Insert,
        source: &[Expr],
        number: usize,
        outcome: &mut Outcome,
    ) -> Result<(), Stop> {
        let Some(new) = self.new_row(insert, source, number)? else {
            return Ok(());
        };
        let tuple = Tuple {
            values: new.values.clone().into(),
            rowid: new.rowid.unwrap_or(0),
        };
        let inserted = self
            .storage
            .insert(&insert.table, new, insert.or, &insert.upserts)?;
        let row = match inserted {
            InsertOutcome::Skipped => None,
            InsertOutcome::Done(row) => {
                outcome.changed += 1;
                outcome.matched += 1;
                Some(row)
            }
            InsertOutcome::Replaced(row, deleted) => {
                let counted = match self.dialect {
                    Dialect::Sqlite => 1,
                    _ => 1 + deleted,
                };
                outcome.changed += counted;
                outcome.matched += counted;
                Some(row)
            }
            InsertOutcome::Conflict(clause, existing) => {
                let upsert = &insert.upserts[clause];
                let row = self.upsert(insert, upsert, existing, tuple, number, outcome)?;
                if let Some(row) = row {
                    self.append_returning(insert.returning.as_deref(), &to_tuple(&row), outcome)?;
                }
                return Ok(());
            }
        };
        if let Some(row) = row {
            self.fire_after(&insert.table, Event::Insert, None, Some(&row.values))?;
            self.append_returning(insert.returning.as_deref(), &to_tuple(&row), outcome)?;
        }
        Ok(())
    }

    /// Returns the source rows, with one value per target column.
    fn source_rows(&mut self, insert: &Insert) -> Result<Vec<Vec<Expr>>, Stop> {
        Ok(match &insert.source {
            InsertSource::Values(rows) => rows.clone(),
            InsertSource::Defaults => vec![vec![Expr::Default; insert.columns.len()]],
            InsertSource::Query(query) => {
                let frame = Frame {
                    with: &insert.with,
                    ..Frame::empty(None)
                };
                self.read_context.in_write = true;
                let rows = self.query(query, Some(&frame), None);
                self.read_context.in_write = false;
                let constants = |row: &Row| row.iter().cloned().map(Expr::Const).collect();
                rows?.iter().map(constants).collect()
            }
        })
    }

    /// Builds the row to insert from a source row. Returns `None` if it violates a constraint and
    /// is skipped.
    fn new_row(
        &mut self,
        insert: &Insert,
        source: &[Expr],
        number: usize,
    ) -> Result<Option<NewRow>, Stop> {
        let table = &insert.table;
        let strict = self.storage.is_strict() && insert.or != Some(ConflictAction::Ignore);
        let mut values = vec![Value::Null; table.columns.len()];
        for (c, column) in table.columns.iter().enumerate() {
            if (!insert.columns.contains(&c) || insert.referenced_columns.contains(&c))
                && let Some(default) = &column.default
            {
                let value = self.default_value(column, default, &Frame::empty(None))?;
                values[c] = self.coerce_to_column(table, c, value, strict, number)?;
            }
        }
        // Until it is assigned, a `NOT NULL` column without a default reads as its type's default.
        let mut implicit = insert.referenced_columns.clone();
        implicit.retain(|c| values[*c].is_null() && table.columns[*c].not_null.is_some());
        for &c in &implicit {
            values[c] = implicit_default(&table.columns[c].ty);
        }
        let mut rowid = None;
        let mut assigned = vec![false; table.columns.len()];
        let mut columns = insert.columns.iter();
        for (position, expr) in source.iter().enumerate() {
            if insert.rowid == Some(position) {
                let value = self.insert_value(expr, &insert.with, &values)?;
                rowid = self.to_rowid(&value)?;
                continue;
            }
            let Some(&c) = columns.next() else {
                continue;
            };
            if table.columns[c].generated.is_some() && !matches!(expr, Expr::Default) {
                let name = &table.columns[c].name;
                let error = errors::generated_column_value(self.dialect, &table.name, name);
                // `mariadb-dump` relies on the value being ignored outside strict mode.
                if strict || self.dialect != Dialect::MariaDb {
                    return Err(error.into());
                }
                self.storage.warn(1906, error.message.to_string());
                continue;
            }
            let value = match (expr, &table.columns[c].default) {
                (Expr::Default, Some(default)) => {
                    self.default_value(&table.columns[c], default, &Frame::empty(None))?
                }
                (Expr::Default, None) => Value::Null,
                (expr, _) => {
                    assigned[c] = true;
                    self.insert_value(expr, &insert.with, &values)?
                }
            };
            values[c] = self.coerce_to_column(table, c, value, strict, number)?;
        }
        for c in implicit.into_iter().filter(|c| !assigned[*c]) {
            values[c] = Value::Null;
        }
        if let Some(alias) = table.rowid_alias {
            if let Some(rowid) = rowid {
                values[alias] = Value::Int(rowid);
            }
            rowid = self.to_rowid(&values[alias])?;
            if let Some(rowid) = rowid {
                values[alias] = Value::Int(rowid);
            }
        }
        if self.dialect != Dialect::Sqlite {
            let timing = TriggerTiming {
                before: true,
                event: Event::Insert,
            };
            if let Some(new) = self
                .storage
                .fire_triggers(table, timing, None, Some(&values))?
            {
                values = new;
            }
        }
        let or = insert.or;
        if self.check_constraints(table, &mut values, &assigned, or, strict, number)? {
            Ok(Some(NewRow { values, rowid }))
        } else {
            Ok(None)
        }
    }

    fn insert_value(&mut self, expr: &Expr, with: &[Cte], values: &[Value]) -> Result<Value, Stop> {
        let rows = [Some(Tuple {
            values: values.into(),
            rowid: 0,
        })];
        let frame = Frame {
            with,
            ..Frame::from_rows(&rows, None)
        };
        self.read_context.in_write = true;
        let value = eval(expr, &frame, self);
        self.read_context.in_write = false;
        value
    }

    /// Converts a value to a SQLite rowid: an integer, or `None` for NULL, which requests a new
    /// rowid.
    pub(super) fn to_rowid(&self, value: &Value) -> Result<Option<i64>, Stop> {
        match value {
            Value::Null => Ok(None),
            Value::Int(i) => Ok(Some(*i)),
            _ => Err(errors::sqlite(20, "datatype mismatch").into()),
        }
    }

    /// Applies `ON CONFLICT DO ..` or `ON DUPLICATE KEY UPDATE`. Returns the resulting row, if it
    /// was updated.
    fn upsert(
        &mut self,
        insert: &Insert,
        upsert: &Upsert,
        existing: StoredRow<S::RowId>,
        new: Tuple,
        number: usize,
        outcome: &mut Outcome,
    ) -> Result<Option<StoredRow<S::RowId>>, Stop> {
        let Some(set) = &upsert.set else {
            return Ok(None);
        };
        if let Some(filter) = &upsert.filter {
            let rows = [Some(to_tuple(&existing)), Some(new.clone())];
            let frame = Frame {
                with: &insert.with,
                ..Frame::from_rows(&rows, None)
            };
            if truth(&eval(filter, &frame, self)?) != Some(true) {
                return Ok(None);
            }
        }
        let assignments: Vec<&Assignment> = set.iter().collect();
        let mut tuples = vec![Some(to_tuple(&existing)), Some(new)];
        let change = RowUpdate {
            table: &insert.table,
            entry: 0,
            set: &assignments,
            or: None,
            with: &insert.with,
            row_number: number,
        };
        let Some((new, changed)) = self.apply_assignments(&change, &mut tuples)? else {
            return Ok(None);
        };
        let mysql = self.dialect != Dialect::Sqlite;
        if mysql && new.values[..] == existing.values[..] {
            outcome.matched += 1;
            self.fire_after(
                &insert.table,
                Event::Update,
                Some(&existing.values),
                Some(&new.values),
            )?;
            return Ok(Some(existing));
        }
        let updated = self
            .storage
            .update(&insert.table, &existing, new, &changed, None)?;
        if let Some(updated) = &updated {
            self.fire_after(
                &insert.table,
                Event::Update,
                Some(&existing.values),
                Some(&updated.values),
            )?;
            let counted = if mysql { 2 } else { 1 };
            outcome.changed += counted;
            outcome.matched += counted;
        }
        Ok(updated)
    }
}

/// Returns the implicit default that MySQL stores for NULL in a `NOT NULL` column when this is not
/// an error.
pub(super) fn implicit_default(ty: &DeclaredType) -> Value {
    match ty {
        DeclaredType::Int { .. } | DeclaredType::Year | DeclaredType::Bit(_) => Value::Int(0),
        DeclaredType::Decimal { scale, .. } => Value::Decimal(rust_decimal::Decimal::new(
            0,
            u32::from(*scale).min(rust_decimal::Decimal::MAX_SCALE),
        )),
        DeclaredType::Float | DeclaredType::Double => Value::Float(0.0),
        DeclaredType::Enum(labels) => labels
            .first()
            .map_or(Value::Null, |label| Value::Text(label.clone())),
        DeclaredType::Binary(_) | DeclaredType::Varbinary(_) | DeclaredType::Blob(_) => {
            Value::Bytes([].into())
        }
        _ => Value::text(""),
    }
}
