//! Executes `UPDATE` and `DELETE` row by row, and the constraint checks that they share with
//! `INSERT` and `REPLACE`.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, Dialect, Value};
use rustc_hash::FxHashSet;

use super::insert::implicit_default;
use super::join::{CurrentRows, ReadRequest, Sink, set_current_row, to_tuple};
use super::select::compare_key;
use super::{Executor, Outcome, filesort};
use crate::catalog::{ConflictAction, Table, split_name, unqualified};
use crate::errors;
use crate::exec::assign::{coerce_for_storage, coerce_temporal, is_temporal};
use crate::exec::eval::{Frame, Tuple, eval};
use crate::exec::storage::{NewRow, Purpose, Stop, Storage};
use crate::limits;
use crate::plan::expr::Expr;
use crate::plan::program::{Event, TriggerTiming};
use crate::plan::query::{Cte, RangeKind, SortBy, SortKey};
use crate::plan::{Assignment, Delete, Update};
use crate::value::{as_int_truncated, truth};

impl<'e, S: Storage> Executor<'e, S> {
    /// Converts a value to the type of a column.
    pub(super) fn coerce_to_column(
        &mut self,
        table: &Table,
        column: usize,
        mut value: Value,
        strict: bool,
        row: usize,
    ) -> Result<Value, Stop> {
        limits::unshare(&mut value)?;
        let definition = &table.columns[column];
        let has_zero_part = |text: &str| text.starts_with("0000-") || text.contains("-00");
        let may_be_zero_date = value.as_str().is_some_and(has_zero_part);
        let stored = if is_temporal(&definition.ty) {
            let settings = self.storage.eval_settings();
            coerce_temporal(definition, value, strict, row, self.dialect, settings)
        } else {
            coerce_for_storage(definition, value, strict, row, self.dialect)
        };
        Ok(stored.map_err(|error| {
            if may_be_zero_date
                && &*error.code == "1292"
                && !self.storage.eval_settings().rejects_zero_dates
            {
                return DbError::unsupported("storing a zero date in strict mode", None);
            }
            let (database, name) = split_name(&table.name, self.storage.database_name());
            errors::with_full_name(error, self.dialect, (database, name, &*definition.name))
        })?)
    }

    /// Computes generated columns and checks `NOT NULL` and `CHECK` constraints. Returns `false` if
    /// the row must be skipped.
    pub(super) fn check_constraints(
        &mut self,
        table: &Table,
        values: &mut [Value],
        assigned: &[bool],
        or: Option<ConflictAction>,
        strict: bool,
        number: usize,
    ) -> Result<bool, Stop> {
        limits::work(16 + values.len())?;
        self.compute_generated_columns(table, values)?;
        if self.dialect == Dialect::Sqlite {
            check_types(table, values)?;
        }
        for (c, column) in table.columns.iter().enumerate() {
            let Some(declared) = column.not_null else {
                continue;
            };
            if !values[c].is_null() || table.rowid_alias == Some(c) || column.auto_increment {
                continue;
            }
            if self.dialect != Dialect::Sqlite {
                if strict && !assigned[c] && column.default.is_none() {
                    let message = format!("Field '{}' doesn't have a default value", column.name);
                    return Err(errors::mysql(1364, "HY000", message).into());
                }
                if strict || (assigned[c] && number == 1 && or != Some(ConflictAction::Ignore)) {
                    let message = format!("Column '{}' cannot be null", column.name);
                    return Err(errors::mysql(1048, "23000", message).into());
                }
                values[c] = implicit_default(&column.ty);
                continue;
            }
            match or.unwrap_or(declared) {
                ConflictAction::Ignore => return Ok(false),
                ConflictAction::Replace if column.default.is_some() => {
                    let default = column.default.as_ref().map_or(&Expr::Default, |d| d);
                    let value = eval(default, &Frame::empty(None), self)?;
                    values[c] = self.coerce_to_column(table, c, value, strict, number)?;
                }
                action => {
                    let message =
                        format!("NOT NULL constraint failed: {}.{}", table.name, column.name);
                    return Err(self
                        .storage
                        .on_constraint_violation(action, errors::sqlite(1299, message)));
                }
            }
        }
        let tuple = Tuple {
            values: (&*values).into(),
            rowid: 0,
        };
        for (column, value) in table.columns.iter().zip(&*values) {
            if !column.is_json
                || value.is_null()
                || crate::functions::json::is_valid(&crate::value::mysql_text(value), self.dialect)?
            {
                continue;
            }
            let name = format!("{}.{}", table.name, column.name);
            let error = self.check_failed(table, &name);
            return self.handle_violation(or, error);
        }
        for check in &table.checks {
            let value = self.value_for_row(&check.expr, tuple.clone())?;
            if truth(&value) != Some(false) {
                continue;
            }
            let error = self.check_failed(table, check.name.as_ref().unwrap_or(&check.text));
            if self.dialect != Dialect::Sqlite || or == Some(ConflictAction::Ignore) {
                return self.handle_violation(or, error);
            }
            let action = match or {
                // REPLACE works as ABORT for CHECK.
                None | Some(ConflictAction::Replace) => ConflictAction::Abort,
                Some(action) => action,
            };
            return Err(self.storage.on_constraint_violation(action, error));
        }
        Ok(true)
    }

    /// Computes the generated columns of a stored row, and checks it against the `NOT NULL` and
    /// `CHECK` constraints of a table. `number` is the 1-based row number for error messages.
    ///
    /// # Errors
    /// Returns the error for the first constraint that the row violates.
    pub fn validate_row(
        &mut self,
        table: &Table,
        values: &mut [Value],
        number: usize,
    ) -> Result<(), Stop> {
        let assigned = vec![true; values.len()];
        self.check_constraints(table, values, &assigned, None, true, number)?;
        Ok(())
    }

    /// Handles a constraint violation: skips the row under `IGNORE`, and fails otherwise.
    fn handle_violation(
        &mut self,
        or: Option<ConflictAction>,
        error: DbError,
    ) -> Result<bool, Stop> {
        if or != Some(ConflictAction::Ignore) {
            return Err(self
                .storage
                .on_constraint_violation(ConflictAction::Abort, error));
        }
        if self.dialect != Dialect::Sqlite {
            let code = error.code.parse().unwrap_or(0);
            self.storage.warn(code, error.message.to_string());
        }
        Ok(false)
    }

    /// Computes the generated columns. One may depend on another, in any declaration order.
    fn compute_generated_columns(
        &mut self,
        table: &Table,
        values: &mut [Value],
    ) -> Result<(), Stop> {
        let generated = table
            .columns
            .iter()
            .filter(|c| c.generated.is_some())
            .count();
        for _ in 0..generated {
            for (c, column) in table.columns.iter().enumerate() {
                if let Some(expr) = &column.generated {
                    limits::work(values.len() / 16)?;
                    let tuple = Tuple {
                        values: (&*values).into(),
                        rowid: 0,
                    };
                    let value = self.value_for_row(expr, tuple)?;
                    values[c] = self.coerce_to_column(table, c, value, true, 1)?;
                }
            }
        }
        Ok(())
    }

    fn check_failed(&self, table: &Table, name: &str) -> DbError {
        match self.dialect {
            Dialect::Sqlite => errors::sqlite(275, format!("CHECK constraint failed: {name}")),
            Dialect::MariaDb => errors::mysql(
                4025,
                "23000",
                format!(
                    "CONSTRAINT `{name}` failed for `{}`.`{}`",
                    split_name(&table.name, self.storage.database_name()).0,
                    unqualified(&table.name)
                ),
            ),
            _ => errors::mysql(
                3819,
                "HY000",
                format!("Check constraint '{name}' is violated."),
            ),
        }
    }

    pub(super) fn append_returning(
        &mut self,
        returning: Option<&[Expr]>,
        row: &Tuple,
        outcome: &mut Outcome,
    ) -> Result<(), Stop> {
        if let Some(returning) = returning {
            let rows = [Some(row.clone())];
            let values = self.values(returning, &Frame::from_rows(&rows, None))?;
            outcome.rows.push(values.into());
        }
        Ok(())
    }

    /// Computes the new values of a row and the list of assigned columns. MySQL evaluates
    /// assignments in order on the changing row; SQLite evaluates all of them on the old row.
    /// Returns `None` if the row is skipped.
    pub(super) fn apply_assignments(
        &mut self,
        change: &RowUpdate<'_>,
        tuples: &mut [Option<Tuple>],
    ) -> Result<Option<(NewRow, Vec<usize>)>, Stop> {
        let table = change.table;
        let mysql = self.dialect != Dialect::Sqlite;
        let strict = self.storage.is_strict() && change.or != Some(ConflictAction::Ignore);
        let Some(old) = tuples[change.entry].clone() else {
            return Ok(None);
        };
        let mut values = old.values.to_vec();
        let mut rowid = old.rowid;
        let mut changed = Vec::new();
        let mut assigned = vec![false; values.len()];
        for assignment in change.set {
            let value = {
                let frame = Frame {
                    with: change.with,
                    ..Frame::from_rows(tuples, None)
                };
                let default = assignment
                    .column
                    .map(|column| &table.columns[column])
                    .and_then(|column| Some((column, column.default.as_ref()?)));
                match (&assignment.value, default) {
                    (Expr::Default, Some((column, default))) => {
                        self.default_value(column, default, &frame)?
                    }
                    (Expr::Default, None) => Value::Null,
                    (expr, _) => {
                        self.read_context.in_write = true;
                        let value = eval(expr, &frame, self);
                        self.read_context.in_write = false;
                        value?
                    }
                }
            };
            let Some(column) = assignment.column else {
                rowid = new_rowid(&value)?;
                continue;
            };
            values[column] =
                self.coerce_to_column(table, column, value, strict, change.row_number)?;
            assigned[column] = true;
            changed.push(column);
            if table.rowid_alias == Some(column) {
                rowid = new_rowid(&values[column])?;
            }
            if mysql {
                tuples[change.entry] = Some(Tuple {
                    values: values.as_slice().into(),
                    rowid,
                });
            }
        }
        if let Some(alias) = table.rowid_alias {
            values[alias] = Value::Int(rowid);
        }
        if mysql && values[..] != old.values[..] {
            for (c, column) in table.columns.iter().enumerate() {
                if !assigned[c]
                    && let Some(now) = &column.on_update
                {
                    let value = eval(now, &Frame::empty(None), self)?;
                    values[c] =
                        self.coerce_to_column(table, c, value, strict, change.row_number)?;
                    changed.push(c);
                }
            }
        }
        let timing = TriggerTiming {
            before: true,
            event: Event::Update,
        };
        let fired = self
            .storage
            .fire_triggers(table, timing, Some(&old.values), Some(&values))?;
        if let Some(new) = fired {
            changed.extend((0..new.len()).filter(|c| new[*c] != values[*c]));
            values = new;
        }
        if !self.check_constraints(
            table,
            &mut values,
            &assigned,
            change.or,
            strict,
            change.row_number,
        )? {
            return Ok(None);
        }
        let generated = |c: &usize| {
            table.columns[*c].generated.is_some() && (!mysql || values[*c] != old.values[*c])
        };
        changed.extend((0..values.len()).filter(generated));
        let rowid = Some(rowid);
        Ok(Some((NewRow { values, rowid }, changed)))
    }

    pub(super) fn update(&mut self, update: &Update) -> Result<Outcome, Stop> {
        let mut purposes = vec![Purpose::Read; update.source.range.len()];
        for target in &update.targets {
            purposes[*target] = Purpose::Update;
        }
        let limit = self.write_limit(update.limit.as_ref())?;
        if limit == Some(0) {
            return Ok(Outcome::default());
        }
        let request = ReadRequest {
            source: &update.source,
            purposes: &purposes,
            order: &update.sort,
            limit,
            with: &update.with,
            exposes_row_order: limit.is_some(),
        };
        self.read_context.in_write = true;
        let choice = self.choose(&request, None)?;
        let sort = if choice.sorted {
            &[][..]
        } else {
            &update.sort[..]
        };
        let mut outcome = Outcome::default();
        let single = update.targets.len() == 1 && update.source.range.len() == 1;
        let target = update.targets.first().copied().unwrap_or(0);
        let changed: Vec<usize> = update.set.iter().filter_map(|a| a.column).collect();
        let collect = !single
            // With ORDER BY, all rows are collected first, even if an index provides the order.
            || !update.sort.is_empty()
            || self.storage.must_collect_first(
                stored_table(&update.source.range[target].kind),
                &choice.access[target],
                &changed,
            );
        if !collect {
            let mut found = 0;
            self.join(&request, &choice, None, &mut |executor, current| {
                found += 1;
                executor.update_row(update, target, current, &mut outcome)?;
                Ok(limit.is_none_or(|limit| found < limit))
            })?;
            self.read_context.in_write = false;
            return Ok(outcome);
        }
        let immediate = self.immediately_updated(update, &choice);
        let is_shared = immediate.is_some_and(|it| update.readers_of(it).next().is_some());
        let mut done = FxHashSet::default();
        let found =
            self.collect_rows(&request, &choice, sort, limit, &mut |executor, current| {
                if let Some(target) = immediate
                    && let Some(row) = &current.stored[target]
                {
                    if done.insert((target, row.id.clone())) {
                        executor.update_row(update, target, &mut current.clone(), &mut outcome)?;
                        executor.read_context.in_write = true;
                    } else if is_shared {
                        // On the server, only the first match of the row reads its old values.
                        return Err(DbError::unsupported(Update::UNORDERED_READ, None).into());
                    }
                }
                Ok(true)
            })?;
        self.read_context.in_write = false;
        for mut current in found {
            for target in &update.targets {
                let Some(row) = current.stored[*target].clone() else {
                    continue;
                };
                interrupt::check()?;
                let is_pending = done.insert((*target, row.id.clone()));
                // The assignments to later targets see the new values of a row that was updated during the join.
                if !is_pending && immediate != Some(*target) {
                    continue;
                }
                let table = Arc::clone(stored_table(&update.source.range[*target].kind));
                let Some(newest) = self.storage.reread(&table, &row) else {
                    continue;
                };
                set_current_row(&mut current, *target, newest);
                if is_pending {
                    self.update_row(update, *target, &mut current, &mut outcome)?;
                }
            }
        }
        Ok(outcome)
    }

    fn update_row(
        &mut self,
        update: &Update,
        target: usize,
        current: &mut CurrentRows<S::RowId>,
        outcome: &mut Outcome,
    ) -> Result<(), Stop> {
        let Some(row) = current.stored[target].clone() else {
            return Ok(());
        };
        let table = stored_table(&update.source.range[target].kind);
        let set: Vec<&Assignment> = update.set.iter().filter(|a| a.entry == target).collect();
        let change = RowUpdate {
            table,
            entry: target,
            set: &set,
            or: update.or,
            with: &update.with,
            row_number: 1,
        };
        let new = self.apply_assignments(&change, &mut current.tuples)?;
        let Some((new, changed)) = new else {
            return Ok(());
        };
        outcome.matched += 1;
        if self.dialect != Dialect::Sqlite && new.values[..] == row.values[..] {
            return self.fire_after(table, Event::Update, Some(&row.values), Some(&new.values));
        }
        // MariaDB fires the update triggers even for a row that `IGNORE` skips.
        let skipped =
            (update.or.is_some() && self.dialect == Dialect::MariaDb).then(|| new.values.clone());
        let updated = self.storage.update(table, &row, new, &changed, update.or)?;
        match updated {
            Some(updated) => {
                outcome.changed += 1;
                let new = Some(&updated.values[..]);
                self.fire_after(table, Event::Update, Some(&row.values), new)?;
                self.append_returning(update.returning.as_deref(), &to_tuple(&updated), outcome)
            }
            None => {
                outcome.matched -= 1;
                if let Some(new) = skipped {
                    self.fire_after(table, Event::Update, Some(&row.values), Some(&new))?;
                }
                Ok(())
            }
        }
    }

    pub(super) fn delete(&mut self, delete: &Delete) -> Result<Outcome, Stop> {
        let mut purposes = vec![Purpose::Read; delete.source.range.len()];
        for target in &delete.targets {
            purposes[*target] = Purpose::Delete;
        }
        let limit = self.write_limit(delete.limit.as_ref())?;
        if limit == Some(0) {
            return Ok(Outcome::default());
        }
        let request = ReadRequest {
            source: &delete.source,
            purposes: &purposes,
            order: &delete.sort,
            limit,
            with: &delete.with,
            exposes_row_order: limit.is_some(),
        };
        self.read_context.in_write = true;
        let choice = self.choose(&request, None)?;
        let sort = if choice.sorted {
            &[][..]
        } else {
            &delete.sort[..]
        };
        let mut outcome = Outcome::default();
        let single = delete.source.range.len() == 1;
        let collect = !single
            || !sort.is_empty()
            || self.storage.must_collect_first(
                stored_table(&delete.source.range[delete.targets[0]].kind),
                &choice.access[delete.targets[0]],
                &[],
            );
        if !collect {
            let mut found = 0;
            let target = delete.targets[0];
            self.join(&request, &choice, None, &mut |executor, current| {
                found += 1;
                executor.delete_row(delete, target, current, &mut outcome)?;
                Ok(limit.is_none_or(|limit| found < limit))
            })?;
            self.read_context.in_write = false;
            return Ok(outcome);
        }
        let immediate = self.immediately_deleted(delete, &choice);
        let found =
            self.collect_rows(&request, &choice, sort, limit, &mut |executor, current| {
                for target in &immediate {
                    executor.delete_row(delete, *target, current, &mut outcome)?;
                }
                Ok(true)
            })?;
        self.read_context.in_write = false;
        for mut current in found {
            for target in delete.targets.iter().filter(|it| !immediate.contains(it)) {
                self.delete_row(delete, *target, &mut current, &mut outcome)?;
            }
        }
        Ok(outcome)
    }

    fn delete_row(
        &mut self,
        delete: &Delete,
        target: usize,
        current: &mut CurrentRows<S::RowId>,
        outcome: &mut Outcome,
    ) -> Result<(), Stop> {
        let Some(row) = current.stored[target].clone() else {
            return Ok(());
        };
        let table = stored_table(&delete.source.range[target].kind);
        // A row that is found twice, or was already deleted along with another row, is deleted only
        // once.
        let Some(row) = self.storage.reread(table, &row) else {
            return Ok(());
        };
        limits::work(16)?;
        let timing = TriggerTiming {
            before: true,
            event: Event::Delete,
        };
        self.storage
            .fire_triggers(table, timing, Some(&row.values), None)?;
        if self.storage.delete(table, &row, delete.ignore)? {
            self.fire_after(table, Event::Delete, Some(&row.values), None)?;
            outcome.changed += 1;
            outcome.matched += 1;
            self.append_returning(delete.returning.as_deref(), &to_tuple(&row), outcome)?;
        }
        Ok(())
    }

    /// Runs the `AFTER` triggers of a row.
    pub(super) fn fire_after(
        &mut self,
        table: &Arc<Table>,
        event: Event,
        old: Option<&[Value]>,
        new: Option<&[Value]>,
    ) -> Result<(), Stop> {
        let timing = TriggerTiming {
            before: false,
            event,
        };
        self.storage.fire_triggers(table, timing, old, new)?;
        Ok(())
    }

    fn write_limit(&mut self, limit: Option<&Expr>) -> Result<Option<u64>, Stop> {
        match limit {
            Some(limit) => self.eval_limit(limit, &Frame::empty(None)),
            None => Ok(None),
        }
    }

    /// Collects up to `limit` rows of a source, in sort order. `on_found` is called for each as the join finds it.
    fn collect_rows(
        &mut self,
        request: &ReadRequest<'_>,
        choice: &crate::exec::storage::AccessPlan,
        sort: &[SortKey],
        limit: Option<u64>,
        on_found: &mut Sink<'_, 'e, S>,
    ) -> Result<Vec<CurrentRows<S::RowId>>, Stop> {
        let by_position = limit.is_some() && self.storage.breaks_write_ties_by_position();
        let mut rows: Vec<CollectedRow<S::RowId>> = Vec::new();
        let stop_at = limit.filter(|_| sort.is_empty());
        self.join(request, choice, None, &mut |executor, current| {
            let mut keys = Vec::new();
            for key in sort {
                if let SortBy::Expr(by) = &key.by {
                    let frame = Frame {
                        with: request.with,
                        ..Frame::from_rows(&current.tuples, None)
                    };
                    keys.push(eval(by, &frame, executor)?);
                }
            }
            let position = match (&request.source.range[..], &current.stored[..]) {
                ([entry], [Some(row)]) if by_position => {
                    executor.storage.position(stored_table(&entry.kind), row)
                }
                _ => Vec::new(),
            };
            limits::work(current.tuples.len())?;
            rows.push(CollectedRow {
                keys,
                position,
                current: current.clone(),
            });
            Ok(on_found(executor, current)?
                && stop_at.is_none_or(|stop| (rows.len() as u64) < stop))
        })?;
        if !sort.is_empty() {
            let by_key = |a: &usize, b: &usize| {
                let keys = sort.iter().zip(rows[*a].keys.iter().zip(&rows[*b].keys));
                keys.map(|(key, (a, b))| compare_key(key, a, b))
                    .find(|ordering| ordering.is_ne())
                    .unwrap_or_else(|| rows[*a].position.cmp(&rows[*b].position))
            };
            let mut order: Vec<usize> = (0..rows.len()).collect();
            interrupt::sort_by(&mut order, &by_key)?;
            let modified = |order: &[usize]| -> BTreeSet<usize> {
                order.iter().copied().take(filesort::kept(limit)).collect()
            };
            let order = self.vary_ties(order, rows.len(), limit, by_key, modified)?;
            rows = filesort::permute(rows, &order);
        }
        if let Some(limit) = limit {
            rows.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
        }
        Ok(rows.into_iter().map(|found| found.current).collect())
    }
}

/// A collected row with its sort keys.
struct CollectedRow<R> {
    keys: Vec<Value>,
    position: Vec<u8>,
    current: CurrentRows<R>,
}

/// The update to apply to one row.
pub(super) struct RowUpdate<'p> {
    pub(super) table: &'p Arc<Table>,
    pub(super) entry: usize,
    pub(super) set: &'p [&'p Assignment],
    pub(super) or: Option<ConflictAction>,
    pub(super) with: &'p [Cte],
    pub(super) row_number: usize,
}

pub(super) fn stored_table(kind: &RangeKind) -> &Arc<Table> {
    match kind {
        RangeKind::Table(table) => table,
        _ => panic!("only stored tables can be modified"),
    }
}

/// Checks the value types of a row in a `STRICT` table ("STRICT Tables", section 2).
fn check_types(table: &Table, values: &[Value]) -> Result<(), Stop> {
    if !table.strict {
        return Ok(());
    }
    for (c, (column, value)) in table.columns.iter().zip(values).enumerate() {
        let name = column.ty.name().to_ascii_uppercase();
        let fits = match (name.as_str(), value) {
            (_, Value::Null) | ("ANY", _) => true,
            ("INT" | "INTEGER", Value::Int(_)) => true,
            ("REAL", Value::Float(_)) => true,
            ("TEXT", Value::Text(_)) => true,
            ("BLOB", Value::Bytes(_)) => true,
            _ => table.rowid_alias == Some(c),
        };
        if !fits {
            let class = match value {
                Value::Int(_) => "INT",
                Value::Float(_) => "REAL",
                Value::Bytes(_) => "BLOB",
                _ => "TEXT",
            };
            let message = format!(
                "cannot store {class} value in {name} column {}.{}",
                table.name, column.name
            );
            return Err(errors::sqlite(3091, message).into());
        }
    }
    Ok(())
}

/// Converts an assigned value to a SQLite rowid.
fn new_rowid(value: &Value) -> Result<i64, Stop> {
    match value {
        Value::Int(i) => Ok(*i),
        Value::Float(x) if x.fract() == 0.0 => Ok(as_int_truncated(value)),
        _ => Err(errors::sqlite(20, "datatype mismatch").into()),
    }
}
