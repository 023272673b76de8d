//! Propagates indexes and `ALTER TABLE` actions from a partitioned table to its partitions.

use std::sync::Arc;

use rowlock_model::{DbError, PostgresVersion};
use sqlparser::ast::{AlterColumnOperation, AlterTableOperation, TableConstraint};

use super::inherit::column_map;
use super::partition::remap_columns;
use super::table::NewTable;
use super::{Binder, ident, reject_if, unsupported};
use crate::parse::control::TableLockMode;
use crate::plan::catalog::{Index, RelationId, Table};
use crate::plan::ddl::{AlterTable, Ddl, NewForeignKey};
use crate::plan::expr::Expr;

const UNSUPPORTED: &str = "this ALTER TABLE action on a table with parents or children";

/// Maps each column of a table to its position in a partition.
fn positions(parent: &Table, child: &Table) -> Vec<usize> {
    match column_map(parent, child) {
        Some(map) => map.to_vec(),
        None => (0..parent.columns.len()).collect(),
    }
}

/// Returns whether the index `candidate` of a partition can be attached to `index` of its parent.
pub(super) fn is_equivalent(
    parent: &Table,
    index: &Index,
    child: &Table,
    candidate: &Index,
) -> bool {
    let map = positions(parent, child);
    let remapped = |expr: &Expr| {
        let mut expr = expr.clone();
        remap_columns(&mut expr, &map);
        expr
    };
    let keys = index.keys.iter().map(|k| (remapped(&k.expr), &k.class));
    candidate.unique == index.unique
        && (candidate.constraint || !index.constraint)
        && candidate.method.name() == index.method.name()
        && candidate.predicate == index.predicate.as_ref().map(remapped)
        && candidate
            .include
            .iter()
            .copied()
            .eq(index.include.iter().map(|c| map[*c]))
        && candidate
            .keys
            .iter()
            .map(|k| (k.expr.clone(), &k.class))
            .eq(keys)
}

impl Binder<'_> {
    /// Appends the steps that give each partition of `table` a counterpart of its new index.
    pub(super) fn index_partitions(
        &self,
        table: &Table,
        index: &Index,
        steps: &mut Vec<Ddl>,
    ) -> Result<(), DbError> {
        for child in self.catalog.children(table.id) {
            let mut free = child.indexes.iter().filter(|c| c.parent.is_none());
            let name = match free.find(|candidate| is_equivalent(table, index, &child, candidate)) {
                Some(existing) => Arc::clone(&existing.name),
                None => {
                    let has_key = index.primary && child.indexes.iter().any(|i| i.primary);
                    reject_if(has_key, "a partition with another primary key", self.begin)?;
                    let mut new = NewTable::new(Table::clone(&child));
                    // Earlier steps of the statement have taken names as well.
                    new.used_names
                        .extend(steps.iter().filter_map(|step| match step {
                            Ddl::CreateIndex { index, .. } => Some(index.name.to_string()),
                            _ => None,
                        }));
                    let mut own = self.partition_index(&mut new, index, &positions(table, &child));
                    own.parent = None;
                    new.table.indexes.push(own.clone());
                    self.check_partitioned_keys(&new.table)?;
                    steps.push(Ddl::CreateIndex {
                        table: Arc::clone(&child),
                        index: Box::new(own.clone()),
                        if_not_exists: false,
                        concurrently: false,
                    });
                    self.index_partitions(&child, &own, steps)?;
                    own.name
                }
            };
            steps.push(Ddl::AttachIndex {
                table: child,
                index: name,
                parent: Arc::clone(&index.name),
            });
        }
        Ok(())
    }

    /// Returns the indexes that are attached to `index`, at any depth.
    pub(super) fn attached_indexes(
        &self,
        table: &Table,
        index: &Index,
    ) -> Vec<(Arc<Table>, Arc<str>)> {
        let mut found = Vec::new();
        for child in self.catalog.children(table.id) {
            for own in child.indexes.iter().filter(|i| i.parent == Some(index.id)) {
                found.push((Arc::clone(&child), Arc::clone(&own.name)));
                found.extend(self.attached_indexes(&child, own));
            }
        }
        found
    }

    /// Returns whether every partition has an index attached to `index`. Until then, an index that
    /// was created with `ONLY` is invalid.
    pub(super) fn is_complete(&self, table: &Table, index: &Index) -> bool {
        table.partitioned.is_none()
            || self.catalog.children(table.id).iter().all(|child| {
                let mut attached = child.indexes.iter().filter(|i| i.parent == Some(index.id));
                attached.any(|child_index| self.is_complete(child, child_index))
            })
    }

    /// Rejects a foreign key on a partitioned table that would not hold for all of its rows.
    pub(super) fn check_partitioned_constraint(
        &mut self,
        table: &Table,
        operation: &AlterTableOperation,
        only: bool,
    ) -> Result<(), DbError> {
        let AlterTableOperation::AddConstraint {
            constraint: TableConstraint::ForeignKey(key),
            not_valid,
        } = operation
        else {
            return Ok(());
        };
        let action = match () {
            () if table.partitioned.is_none() => return Ok(()),
            () if only => "use ONLY for",
            () if *not_valid && !self.is_at_least(PostgresVersion::V18) => "add NOT VALID",
            () => return Ok(()),
        };
        // The server has locked the referenced table by then.
        self.ddl_target(&key.foreign_table, TableLockMode::ShareRowExclusive)?;
        let message = format!(
            "cannot {action} foreign key on partitioned table \"{}\" referencing relation \"{}\"",
            table.name,
            super::table::last_ident(&key.foreign_table)
        );
        Err(DbError::postgres("42809", message))
    }

    /// Rejects an action whose effect on the parents or children of a table is not modeled.
    pub(super) fn check_hierarchy(
        &self,
        table: &Table,
        operation: &AlterTableOperation,
        only: bool,
        at: usize,
    ) -> Result<(), DbError> {
        use AlterTableOperation as Op;
        let has_children = !self.catalog.children(table.id).is_empty();
        let is_root = table.parents.is_empty();
        let recurses = !has_children || (table.partitioned.is_some() && !only);
        let is_supported = match operation {
            _ if is_root && !has_children && table.partitioned.is_none() => true,
            Op::DetachPartitionOf { .. } => table.unmodeled.iter().all(|o| o.is_row_trigger),
            Op::AttachPartitionOf { .. }
            | Op::EnableTrigger { .. }
            | Op::DisableTrigger { .. }
            | Op::RenameTable { .. } => true,
            Op::SetOptionsParens { .. } => table.partitioned.is_none(),
            Op::AddConstraint { constraint, .. } => match constraint {
                TableConstraint::Check(_) => recurses,
                TableConstraint::ForeignKey(_) => recurses || table.partitioned.is_none(),
                TableConstraint::Exclude(_) => table.partitioned.is_none(),
                _ => true,
            },
            Op::ValidateConstraint { .. } => recurses,
            Op::AlterColumn { op, .. } => match op {
                AlterColumnOperation::SetDefault { .. } | AlterColumnOperation::DropDefault => {
                    recurses || only
                }
                AlterColumnOperation::SetNotNull => recurses,
                AlterColumnOperation::DropNotNull => recurses && is_root,
                AlterColumnOperation::AddGenerated { .. } => !has_children && is_root,
                AlterColumnOperation::SetDataType { .. } => {
                    let mut keys = table.partitioned.iter().flat_map(|p| &p.keys);
                    recurses && is_root && keys.all(|key| key.column.is_some())
                }
                _ => false,
            },
            Op::AddColumn { .. } => recurses && table.partition.is_none(),
            Op::DropColumn { column_names, .. } => {
                let mut keys = table.partitioned.iter().flat_map(|p| &p.keys);
                let is_dropped = |c: usize| {
                    column_names
                        .iter()
                        .any(|n| *table.columns[c].name == *ident(n))
                };
                recurses && is_root && !keys.any(|key| key.column.is_none_or(is_dropped))
            }
            Op::RenameColumn { .. } => recurses && is_root,
            Op::DropConstraint { name, .. } => {
                let name = ident(name);
                let mut parents = table
                    .parents
                    .iter()
                    .filter_map(|id| self.catalog.table(*id));
                let is_inherited = parents.any(|p| p.checks.iter().any(|c| *c.name == *name))
                    || table
                        .foreign_keys
                        .iter()
                        .any(|k| *k.name == *name && k.inherited)
                    || table
                        .indexes
                        .iter()
                        .any(|i| *i.name == *name && i.parent.is_some());
                recurses && !is_inherited
            }
            _ => false,
        };
        reject_if(!is_supported, UNSUPPORTED, at)
    }

    /// Returns the plan of `ALTER TABLE`, including its effects on the partitions. `altered` is the
    /// definition of the table after the actions.
    pub(super) fn alter_with_partitions(
        &self,
        table: Arc<Table>,
        altered: &Table,
        actions: Vec<AlterTable>,
        only: bool,
    ) -> Result<Ddl, DbError> {
        let children = self.catalog.children(table.id);
        if table.partitioned.is_some() {
            self.check_partitioned_keys(altered)?;
        }
        if let [
            AlterTable::Attach {
                partition, indexes, ..
            },
        ] = &actions[..]
            && partition.partitioned.is_some()
        {
            let mut attached = Table::clone(partition);
            let mut steps = Vec::new();
            for index in indexes.iter().filter(|index| index.id == RelationId(0)) {
                attached.indexes.push(index.clone());
                self.check_partitioned_keys(&attached)?;
                self.index_partitions(partition, index, &mut steps)?;
            }
            steps.insert(0, Ddl::AlterTable { table, actions });
            return Ok(Ddl::Group(steps));
        }
        if only || table.partitioned.is_none() {
            let sets_not_null = |action: &AlterTable| {
                matches!(action, AlterTable::AddIndex(index) if index.primary && index.keys.iter().any(|key| {
                    key.column.is_some_and(|c| table.columns.get(c).is_none_or(|c| !c.not_null))
                }))
            };
            let recurses = !children.is_empty() && actions.iter().any(sets_not_null);
            reject_if(recurses, UNSUPPORTED, self.begin)?;
            return Ok(Ddl::AlterTable { table, actions });
        }
        let mut steps = Vec::new();
        for action in &actions {
            if let AlterTable::AddIndex(index) = action {
                let is_new = |c: usize| c >= table.columns.len();
                let uses_new = index.keys.iter().any(|key| key.column.is_none_or(is_new));
                reject_if(uses_new && !children.is_empty(), UNSUPPORTED, self.begin)?;
                self.index_partitions(altered, index, &mut steps)?;
            }
        }
        let mut inherited = Vec::new();
        self.alter_partitions(&table, altered, &actions, &mut inherited)?;
        let own = Ddl::AlterTable { table, actions };
        Ok(Ddl::Group([vec![own], inherited, steps].concat()))
    }

    fn alter_partitions(
        &self,
        table: &Arc<Table>,
        altered: &Table,
        actions: &[AlterTable],
        steps: &mut Vec<Ddl>,
    ) -> Result<(), DbError> {
        for child in self.catalog.children(table.id) {
            let mut map = positions(table, &child);
            let added = &altered.columns[table.columns.len()..];
            map.extend((0..added.len()).map(|i| child.columns.len() + i));
            let mut own = Vec::new();
            for action in actions {
                own.extend(self.partition_action(table, &child, action, &map)?);
            }
            if own.is_empty() {
                continue;
            }
            let mut altered = Table::clone(&child);
            altered.columns.extend_from_slice(added);
            steps.push(Ddl::AlterTable {
                table: Arc::clone(&child),
                actions: own.clone(),
            });
            self.alter_partitions(&child, &altered, &own, steps)?;
        }
        Ok(())
    }

    /// Translates an action on `parent` to its partition `child`, if it applies there.
    fn partition_action(
        &self,
        parent: &Arc<Table>,
        child: &Table,
        action: &AlterTable,
        map: &[usize],
    ) -> Result<Option<AlterTable>, DbError> {
        let mut action = action.clone();
        match &mut action {
            AlterTable::AddColumn {
                column,
                sequence: None,
                ..
            } => column
                .generated
                .iter_mut()
                .for_each(|e| remap_columns(e, map)),
            AlterTable::AddCheck(check) if child.checks.iter().all(|c| c.name != check.name) => {
                remap_columns(&mut check.expr, map);
            }
            AlterTable::AddForeignKey(key)
                if child.foreign_keys.iter().all(|k| k.name != key.name) =>
            {
                *key = NewForeignKey {
                    columns: key.columns.iter().map(|c| map[*c]).collect(),
                    parent: key.parent.clone().or_else(|| Some(Arc::clone(parent))),
                    inherited: true,
                    ..key.clone()
                };
            }
            AlterTable::DropColumn { column, .. }
            | AlterTable::SetDefault { column, .. }
            | AlterTable::SetNotNull { column, .. }
            | AlterTable::RenameColumn { column, .. } => *column = map[*column],
            AlterTable::SetType {
                column,
                declared,
                value,
                rewrites,
                is_constrained,
                ..
            } => {
                // The action has only the converted default of the parent.
                let old = parent.columns.get(*column);
                let is_like_parent =
                    old.is_some_and(|old| old.default == child.columns[map[*column]].default);
                let mut keys = child.partitioned.iter().flat_map(|p| &p.keys);
                let is_key = keys.any(|key| key.column.is_none_or(|c| c == map[*column]));
                reject_if(is_key || !is_like_parent, UNSUPPORTED, self.begin)?;
                *column = map[*column];
                remap_columns(value, map);
                *is_constrained |= self.check_retyped_dependents(
                    child,
                    *column,
                    declared.ty,
                    *rewrites,
                    self.begin,
                )?;
            }
            AlterTable::Validate { name, .. } => {
                let is_valid = |table: &Table| {
                    let keys = table.foreign_keys.iter().map(|k| (&k.name, k.validated));
                    let checks = table.checks.iter().map(|c| (&c.name, c.validated));
                    let named = keys
                        .chain(checks)
                        .find(|(constraint, _)| **constraint == *name);
                    named.map(|(_, is_valid)| is_valid)
                };
                if is_valid(parent) == Some(true) {
                    return Ok(None);
                }
                // A partition that was attached may have the constraint under another name.
                reject_if(is_valid(child).is_none(), UNSUPPORTED, self.begin)?;
            }
            AlterTable::DropConstraint { name, .. } => {
                let index = parent.indexes.iter().find(|index| index.name == *name);
                let own = index
                    .and_then(|index| child.indexes.iter().find(|i| i.parent == Some(index.id)));
                match (index, own) {
                    (Some(_), Some(own)) => *name = Arc::clone(&own.name),
                    (Some(_), None) => return Ok(None),
                    (None, _) => {}
                }
            }
            AlterTable::AddColumn { .. }
            | AlterTable::AddCheck(_)
            | AlterTable::AddForeignKey(_) => {
                return unsupported(UNSUPPORTED, self.begin);
            }
            _ => return Ok(None),
        }
        Ok(Some(action))
    }
}
