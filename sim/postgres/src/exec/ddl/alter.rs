//! Executes the actions of `ALTER TABLE`.

use std::sync::Arc;

use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{Check, Column, ForeignKey, IndexKey, Sequence, Table};
use rowlock_sql_postgres::plan::ddl::AlterTable;
use rowlock_sql_postgres::plan::expr;
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;

use super::column::{check_new_constraint, check_nullable};
use super::{EMPTY_SCOPE, resolve_foreign_key};
use crate::exec::bound::BoundRow;
use crate::exec::constraint::output_text;
use crate::exec::foreign_key::search_key;
use crate::exec::{Exec, Stop};
use crate::storage::catalog::{Edit, NewName};
use crate::{RelId, errors};

/// Returns whether an action makes the server rewrite the whole table (manual, `ALTER TABLE`,
/// "Notes").
pub(super) fn requires_rewrite(action: &AlterTable) -> bool {
    match action {
        AlterTable::SetType { rewrites, .. } => *rewrites,
        AlterTable::AddColumn { column, .. } => has_per_row_value(column),
        _ => false,
    }
}

/// Returns whether a new column's value must be computed separately for each row.
fn has_per_row_value(column: &Column) -> bool {
    (column.generated.is_some() && !column.is_virtual)
        || column
            .default
            .as_ref()
            .is_some_and(crate::exec::walk::is_volatile)
}

fn rename_column(table: &mut Table, column: usize, name: &Arc<str>) {
    table.keep_not_null_names();
    let old = std::mem::replace(&mut table.columns[column].name, Arc::clone(name));
    for object in table.unmodeled.iter_mut().map(Arc::make_mut) {
        let names = object.columns.iter_mut().chain(&mut object.leading);
        names
            .filter(|n| **n == old)
            .for_each(|n| *n = Arc::clone(name));
    }
}

impl Exec<'_> {
    /// Makes a column `NOT NULL`.
    pub(super) fn set_not_null(&mut self, table: &mut Table, column: usize) -> Result<(), Stop> {
        let name = Arc::clone(&table.columns[column].name);
        let mut rows = self.live_rows(table.id).into_iter();
        if rows.any(|(_, row)| row.get(column).is_none_or(Value::is_null)) {
            return Err(DbError::postgres(
                "23502",
                format!(
                    "column \"{name}\" of relation \"{}\" contains null values",
                    table.name
                ),
            )
            .into());
        }
        table.columns[column].not_null = true;
        Ok(())
    }

    /// Executes `ALTER TABLE`.
    pub(super) fn alter_table(&mut self, id: RelId, actions: &[AlterTable]) -> Result<(), Stop> {
        for action in actions {
            let table = Table::clone(&self.table(id));
            check_new_constraint(&table, action)?;
            if let AlterTable::SetType { column, .. } = action {
                self.check_unused_by_views(&table, *column, actions)?;
            }
            self.alter(table, action)?;
        }
        if actions.iter().any(requires_rewrite) {
            let table = self.table(id);
            for index in &table.indexes {
                self.check_unique(&table, index)?;
            }
            self.rewrite_table(id)?;
        }
        Ok(())
    }

    fn alter(&mut self, mut table: Table, action: &AlterTable) -> Result<(), Stop> {
        match action {
            AlterTable::AddColumn {
                column,
                sequence,
                if_not_exists,
            } => return self.add_column(table, column, sequence.as_ref(), *if_not_exists),
            AlterTable::DropColumn { column, cascade } => {
                self.drop_column(&mut table, *column, *cascade)?
            }
            AlterTable::AddIndex(index) => {
                self.check_relation_exists(&table.schema, &index.name, false)?;
                self.add_index(&mut table, index)?;
            }
            AlterTable::AddExclusion(exclusion) => {
                self.check_relation_exists(&table.schema, &exclusion.name, false)?;
                self.check_existing_exclusion(&table, exclusion, EMPTY_SCOPE)?;
                let mut exclusion = exclusion.clone();
                exclusion.older_indexes = table.indexes.len();
                table.exclusions.push(exclusion);
            }
            AlterTable::AddCheck(check) => self.add_check(&mut table, check)?,
            AlterTable::AddForeignKey(key) => {
                let key = resolve_foreign_key(&self.schema, &table, key);
                if key.validated {
                    self.validate_foreign_key(&table, &key)?;
                }
                table.foreign_keys.push(key);
            }
            AlterTable::AddTrigger(trigger) => {
                table.triggers.retain(|t| t.name != trigger.name);
                table.triggers.push(trigger.clone());
            }
            AlterTable::Attach {
                partition,
                bound,
                indexes,
                foreign_keys,
            } => return self.attach(&table, partition.id, bound, indexes, foreign_keys),
            AlterTable::Detach { partition } => return self.detach(partition.id),
            AlterTable::DropTrigger { name } => table.triggers.retain(|t| t.name != *name),
            AlterTable::RenameTrigger { from, to } => rename_trigger(&mut table, from, to),
            AlterTable::SetTrigger {
                name,
                includes_keys,
                enabled,
            } => {
                if *includes_keys {
                    table.skips_foreign_keys = !enabled;
                }
                for trigger in &mut table.triggers {
                    if name.as_ref().is_none_or(|name| *name == trigger.name) {
                        trigger.enabled = *enabled;
                    }
                }
            }
            AlterTable::Validate { name, .. } => self.validate_constraint(&mut table, name)?,
            AlterTable::DropConstraint { name, cascade } => {
                self.drop_constraint(&mut table, name, *cascade)?;
            }
            AlterTable::SetDefault {
                column,
                default,
                deparsed,
            } => {
                table.columns[*column].deparsed = deparsed.clone();
                table.columns[*column].default = default.clone();
            }
            AlterTable::SetNotNull { column, not_null } => {
                if *not_null {
                    self.set_not_null(&mut table, *column)?;
                } else {
                    check_nullable(&table, *column)?;
                    table.columns[*column].not_null = false;
                    table.columns[*column].not_null_name = None;
                    table
                        .checks
                        .retain(|check| check.not_null_column() != Some(*column));
                }
            }
            AlterTable::SetType {
                column,
                declared,
                collation,
                value,
                rewrites,
                is_constrained,
                default,
            } => {
                self.set_type(&mut table, *column, value, *rewrites, *is_constrained)?;
                self.retype_keys(&mut table, *column, declared.ty)?;
                self.retype_identity(&table, *column, declared.ty);
                table.columns[*column].declared = *declared;
                table.columns[*column].collation.clone_from(collation);
                table.columns[*column].default = default.clone();
            }
            AlterTable::RenameConstraint { from, to } => {
                for index in table.indexes.iter().filter(|index| index.name == *from) {
                    self.edit(Edit::IndexName(table.id, index.id, Arc::clone(to)));
                }
                rename_constraint(&mut table, from, to);
            }
            AlterTable::SetOptions {
                fillfactor,
                options,
            } => {
                table.fillfactor = Some(*fillfactor);
                set_options(&mut table.options, options);
            }
            AlterTable::RenameColumn { column, name } => rename_column(&mut table, *column, name),
            AlterTable::AddIdentity {
                column,
                identity,
                sequence,
                default,
            } => {
                self.check_relation_exists(&sequence.schema, &sequence.name, false)?;
                self.create_sequence(sequence, Some((table.id, *column)));
                let column = &mut table.columns[*column];
                column.identity = Some(*identity);
                column.sequence = Some(Arc::clone(&sequence.name));
                column.default.clone_from(default);
            }
            AlterTable::AddUnmodeled(object) => self.add_unmodeled(&mut table, object)?,
            AlterTable::DropUnmodeled(object) => table.unmodeled.retain(|o| o != object),
            AlterTable::RenameTable { name } => {
                self.check_relation_exists(&table.schema, name, false)?;
                self.reserve_name(NewName::Relation(&table.schema, name))?;
                table.keep_not_null_names();
                table.name = Arc::clone(name);
            }
        }
        self.edit(Edit::Table(Arc::new(table)));
        Ok(())
    }

    /// Gives the index keys on a column its new type.
    fn retype_keys(&mut self, table: &mut Table, column: usize, ty: Type) -> Result<(), Stop> {
        let keys = table.indexes.iter_mut().flat_map(|index| &mut index.keys);
        for key in keys.filter(|key| key.column == Some(column)) {
            key.ty = ty;
            key.expr = IndexKey::column_expr(column, ty);
        }
        // Values that were distinct can be equal in the new type.
        for index in &table.indexes {
            if index.keys.iter().any(|key| key.column == Some(column)) {
                self.check_unique(table, index)?;
            }
        }
        Ok(())
    }

    fn validate_constraint(&mut self, table: &mut Table, name: &Arc<str>) -> Result<(), Stop> {
        let at = table.foreign_keys.iter().position(|key| key.name == *name);
        if let Some(at) = at.filter(|at| !table.foreign_keys[*at].validated) {
            self.validate_foreign_key(table, &table.foreign_keys[at])?;
            table.foreign_keys[at].validated = true;
        }
        let at = table.checks.iter().position(|check| check.name == *name);
        if let Some(at) = at.filter(|at| !table.checks[*at].validated) {
            self.validate_check(table, &table.checks[at])?;
            table.checks[at].validated = true;
        }
        Ok(())
    }

    fn add_column(
        &mut self,
        mut table: Table,
        column: &Column,
        sequence: Option<&Sequence>,
        if_not_exists: bool,
    ) -> Result<(), Stop> {
        if table.column(&column.name).is_some() {
            if !if_not_exists {
                return Err(DbError::postgres(
                    "42701",
                    format!(
                        "column \"{}\" of relation \"{}\" already exists",
                        column.name, table.name
                    ),
                )
                .into());
            }
            self.notice(
                "NOTICE",
                format!(
                    "column \"{}\" of relation \"{}\" already exists, skipping",
                    column.name, table.name
                ),
            );
            return Ok(());
        }
        let at = table.columns.len();
        if let Some(sequence) = sequence {
            self.create_sequence(sequence, Some((table.id, at)));
        }
        table.columns.push(column.clone());
        let table = Arc::new(table);
        self.edit(Edit::Table(Arc::clone(&table)));
        // Compute one value per existing row version, in physical order.
        let items = self.store.scan(table.id);
        let mut values = Vec::with_capacity(items.len());
        for &version in items.iter() {
            let row = Row::clone(self.store.row(version));
            let value = match (&column.generated, &column.default) {
                // The table rewrite discards this dead version.
                _ if has_per_row_value(column) && !self.store.live(Some(self.session), version) => {
                    Value::Null
                }
                (Some(generated), _) => {
                    self.generated_value(column, generated, &row, EMPTY_SCOPE)?
                }
                (None, Some(default)) => self.evaluate(default, &[], EMPTY_SCOPE)?,
                (None, None) => Value::Null,
            };
            if value.is_null() && column.not_null && self.store.live(Some(self.session), version) {
                return Err(DbError::postgres(
                    "23502",
                    format!(
                        "column \"{}\" of relation \"{}\" contains null values",
                        column.name, table.name
                    ),
                )
                .into());
            }
            if column.domain.is_some() && self.store.live(Some(self.session), version) {
                self.check_domains(
                    &table,
                    &[&row[..], std::slice::from_ref(&value)].concat(),
                    true,
                )?;
            }
            values.push(value);
        }
        let mut values = values.into_iter();
        self.store.rewrite(self.session, table.id, |row| {
            let mut row = row.to_vec();
            row.push(values.next().unwrap_or(Value::Null));
            Some(row.into())
        });
        Ok(())
    }

    /// Replaces the value of a column in every row.
    fn set_type(
        &mut self,
        table: &mut Table,
        column: usize,
        value: &expr::Expr,
        rewrites: bool,
        is_constrained: bool,
    ) -> Result<(), Stop> {
        let items = self.store.scan(table.id);
        let mut rows = Vec::with_capacity(items.len());
        for &version in items.iter() {
            let row = Row::clone(self.store.row(version));
            let mut new = row.to_vec();
            new[column] = if !rewrites || self.store.live(Some(self.session), version) {
                self.eval_on_row(value, &row, EMPTY_SCOPE)?
            } else {
                // The rewrite discards this version, so it is never read again.
                Value::Null
            };
            if self.store.live(Some(self.session), version) && new[column] != row[column] {
                let is_required = table.columns[column].not_null && new[column].is_null();
                if is_constrained || is_required {
                    let feature = "a change of type that alters the values of a constrained column";
                    return Err(DbError::unsupported(feature, None).into());
                }
            }
            rows.push(new.into());
        }
        let mut rows = rows.into_iter();
        self.store.rewrite(self.session, table.id, |_| rows.next());
        Ok(())
    }

    /// Rewrites a table. Its rows become rows of this transaction, so the table appears empty to
    /// older snapshots (manual, MVCC "Caveats").
    pub(super) fn rewrite_table(&mut self, table: RelId) -> Result<(), Stop> {
        let table = self.table(table);
        let rows = self.live_rows(table.id);
        self.store.ssi_table_rewritten(&table);
        self.store.truncate(self.session, &self.snapshot, table.id);
        for (_, row) in rows {
            let version = self
                .store
                .insert(self.run, &self.snapshot, table.id, Row::clone(&row));
            for index in &table.indexes {
                if let Some(key) = self.index_key(index, &row, EMPTY_SCOPE)? {
                    self.store.index_build(index.id, key, version);
                }
            }
        }
        Ok(())
    }

    fn add_check(&mut self, table: &mut Table, check: &Check) -> Result<(), Stop> {
        if check.validated {
            self.validate_check(table, check)?;
        }
        table.checks.push(check.clone());
        table.checks.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    /// Checks that every existing row satisfies a check constraint.
    fn validate_check(&mut self, table: &Table, check: &Check) -> Result<(), Stop> {
        if let Some(column) = check.not_null_column() {
            return self.set_not_null(&mut table.clone(), column);
        }
        for (_, row) in self.live_rows(table.id) {
            let bound = [BoundRow::computed(row)];
            let holds =
                EMPTY_SCOPE.with_scope(&bound, |scope| expr::test(&check.expr, scope, self))?;
            if holds == Some(false) {
                return Err(DbError::postgres(
                    "23514",
                    format!(
                        "check constraint \"{}\" of relation \"{}\" is violated by some row",
                        check.name, table.name
                    ),
                )
                .with_constraint(Arc::clone(&check.name))
                .into());
            }
        }
        Ok(())
    }

    /// Checks that every existing row satisfies a foreign key.
    pub(super) fn validate_foreign_key(
        &mut self,
        table: &Table,
        key: &ForeignKey,
    ) -> Result<(), Stop> {
        let mut parents = Vec::new();
        for leaf in self.leaves(&self.table(key.parent)) {
            for (_, row) in self.live_rows(leaf.table.id) {
                let columns = leaf.to_leaf_columns(&key.parent_columns);
                let values: Vec<Value> = columns.iter().map(|c| row[*c].clone()).collect();
                parents.push(search_key(&leaf.table, &columns, &values));
            }
        }
        for (_, row) in self.live_rows(table.id) {
            let values: Vec<Value> = key.columns.iter().map(|c| row[*c].clone()).collect();
            let nulls = values.iter().filter(|v| v.is_null()).count();
            if key.match_full && nulls > 0 && nulls < values.len() {
                return Err(errors::foreign_key_mixed_nulls(&table.name, &key.name).into());
            }
            if nulls > 0 {
                continue;
            }
            let sought = search_key(table, &key.columns, &values);
            let found = parents.iter().any(|parent| {
                let mut pairs = parent.iter().zip(&sought);
                pairs.all(|(a, b)| crate::exec::order::equal(a, b))
            });
            if !found {
                let columns: Vec<&str> = key
                    .columns
                    .iter()
                    .map(|c| &*table.columns[*c].name)
                    .collect();
                let formatted: Vec<String> = key
                    .columns
                    .iter()
                    .map(|c| output_text(&row[*c], table.columns[*c].declared.ty))
                    .collect();
                let parent = self.table(key.parent);
                return Err(errors::foreign_key_missing(
                    &table.name,
                    &key.name,
                    &columns.join(", "),
                    &formatted.join(", "),
                    &parent.name,
                )
                .into());
            }
        }
        Ok(())
    }

    fn drop_constraint(
        &mut self,
        table: &mut Table,
        name: &Arc<str>,
        cascade: bool,
    ) -> Result<(), Stop> {
        if let Some(at) = table.checks.iter().position(|c| c.name == *name) {
            if let Some(column) = table.checks.remove(at).not_null_column() {
                // `SET NOT NULL` only validates a constraint that the column already has.
                table.columns[column].not_null = false;
            }
        } else if let Some(at) = table.exclusions.iter().position(|e| e.name == *name) {
            table.exclusions.remove(at);
        } else if let Some(at) = table.foreign_keys.iter().position(|k| k.name == *name) {
            table.foreign_keys.remove(at);
        } else if let Some(index) = table
            .indexes
            .iter()
            .find(|i| i.constraint && i.name == *name)
        {
            if index.primary {
                self.check_key_unused_by_views(table.id, cascade)?;
            }
            let id = index.id;
            let dependents = self.referencing_keys(table.id, |key| key.parent_index == id, &[]);
            if !cascade && let Some((child, key)) = dependents.first() {
                let object = format!("constraint {name} on table {}", table.name);
                return Err(errors::dependent_objects(&object)
                    .with_detail(format!(
                        "constraint {key} on table {} depends on index {name}",
                        child.name
                    ))
                    .into());
            }
            self.drop_foreign_keys(&dependents);
            self.drop_index(table, name)?;
        } else {
            return Err(DbError::postgres(
                "42704",
                format!(
                    "constraint \"{name}\" of relation \"{}\" does not exist",
                    table.name
                ),
            )
            .into());
        }
        Ok(())
    }
}

/// Adds storage parameters of the form `name=value`, replacing those with the same names.
fn set_options(options: &mut Vec<Arc<str>>, new: &[Arc<str>]) {
    let is_same = |a: &str, b: &str| a.split('=').next() == b.split('=').next();
    options.retain(|old| !new.iter().any(|option| is_same(old, option)));
    options.extend_from_slice(new);
}

fn rename_constraint(table: &mut Table, from: &Arc<str>, to: &Arc<str>) {
    let names = table.checks.iter_mut().map(|check| &mut check.name);
    let names = names.chain(table.foreign_keys.iter_mut().map(|key| &mut key.name));
    for name in names.filter(|name| *name == from) {
        *name = Arc::clone(to);
    }
    table.checks.sort_by(|a, b| a.name.cmp(&b.name));
}

fn rename_trigger(table: &mut Table, from: &Arc<str>, to: &Arc<str>) {
    for trigger in table.triggers.iter_mut().filter(|t| t.name == *from) {
        trigger.name = Arc::clone(to);
    }
    for object in &mut table.unmodeled {
        if object.kind == ObjectKind::Trigger && object.name == *from {
            let object = Arc::make_mut(object);
            object.name = Arc::clone(to);
            object.description = format!("trigger {to} on {}", table.name).into();
        }
    }
}
