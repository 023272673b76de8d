//! Binds `INHERITS`, `PARTITION BY`, `PARTITION OF`, `ATTACH PARTITION` and `DETACH PARTITION`.

use std::sync::Arc;

use rowlock_model::{DbError, Value};
use sqlparser::ast;

use super::access::NoHost;
use super::from::name_offset;
use super::inherit::column_map;
use super::names::{ExprContext, Level};
use super::table::NewTable;
use super::{Binder, error, ident, reject_if, start_offset, unsupported};
use crate::plan::catalog::{Index, RelationId, TEMPORARY, Table};
use crate::plan::ddl::{AlterTable, NewForeignKey};
use crate::plan::expr::{Expr, Scope, eval};
use crate::plan::partition::{Bound, PartitionKey, Partitioning, RangeDatum, Strategy};
use crate::plan::types::coerce::Context;
use crate::plan::types::key::{is_indexed_in_order, normalize};
use crate::plan::types::{DeclaredType, Type};

impl Binder<'_> {
    /// Copies the columns and constraints that a new table inherits.
    pub(super) fn inherit(
        &mut self,
        new: &mut NewTable,
        parents: &[ast::ObjectName],
    ) -> Result<(), DbError> {
        for name in parents {
            let at = name_offset(name, self.begin);
            let parent = self.existing_table(name)?;
            reject_if(parent.is_unmodeled(), "a child of an unmodeled table", at)?;
            if parent.schema.starts_with(TEMPORARY) {
                let message = format!("cannot inherit from temporary relation \"{}\"", parent.name);
                return Err(DbError::postgres("42809", message));
            }
            if parent.partitioned.is_some() {
                return Err(DbError::postgres(
                    "42809",
                    format!("cannot inherit from partitioned table \"{}\"", parent.name),
                ));
            }
            if parent.partition.is_some() {
                return Err(DbError::postgres(
                    "42809",
                    format!("cannot inherit from partition \"{}\"", parent.name),
                ));
            }
            if new.table.parents.contains(&parent.id) {
                return error(
                    "42P07",
                    format!(
                        "relation \"{}\" would be inherited from more than once",
                        parent.name
                    ),
                    at,
                );
            }
            for column in parent.columns.iter().filter(|c| !c.dropped) {
                if new.table.column(&column.name).is_some() {
                    return unsupported("columns of the same name from several parents", at);
                }
                let mut column = column.clone();
                if column.identity.take().is_some() {
                    column.default = None;
                    column.sequence = None;
                }
                new.table.columns.push(column);
            }
            let map: Vec<usize> = parent
                .columns
                .iter()
                .map(|c| new.table.column(&c.name).unwrap_or(usize::MAX))
                .collect();
            for check in &parent.checks {
                let mut check = check.clone();
                remap_columns(&mut check.expr, &map);
                new.table.checks.push(check);
            }
            new.table.parents.push(parent.id);
        }
        Ok(())
    }

    /// Binds `PARTITION BY`.
    pub(super) fn partitioning(
        &mut self,
        table: &Table,
        tree: &ast::Expr,
    ) -> Result<Partitioning, DbError> {
        let at = start_offset(tree, self.begin);
        let ast::Expr::Function(function) = tree else {
            return unsupported("this form of PARTITION BY", at);
        };
        let strategy = match function.name.to_string().to_ascii_lowercase().as_str() {
            "list" => Strategy::List,
            "range" => Strategy::Range,
            "hash" => Strategy::Hash,
            other => {
                return error(
                    "42601",
                    format!("unrecognized partitioning strategy \"{other}\""),
                    at,
                );
            }
        };
        let ast::FunctionArguments::List(list) = &function.args else {
            return unsupported("this form of PARTITION BY", at);
        };
        let mut keys = Vec::new();
        for arg in &list.args {
            let ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(tree)) = arg else {
                return unsupported("this form of PARTITION BY", at);
            };
            if let ast::Expr::Identifier(name) = tree
                && table.column(&ident(name)).is_none()
            {
                return error(
                    "42703",
                    format!(
                        "column \"{}\" named in partition key does not exist",
                        ident(name)
                    ),
                    start_offset(tree, at),
                );
            }
            let typed = self.row_expr(table, "partition key expressions", tree)?;
            let column = match typed.expr {
                Expr::Column {
                    level: 0,
                    entry: 0,
                    column,
                } => Some(column as usize),
                _ => None,
            };
            super::carried::reject("a partition key", [typed.ty], at)?;
            let is_opaque = column.is_some_and(|c| table.columns[c].unmodeled.is_some());
            let is_caseless = crate::plan::types::citext::is_caseless(typed.ty);
            let is_unordered = strategy == Strategy::Range
                && (matches!(typed.ty, Type::Enum(_)) || !is_indexed_in_order(typed.ty));
            reject_if(
                is_opaque || is_caseless || is_unordered,
                "a partition key of this type",
                at,
            )?;
            let read = super::version::columns_read(&typed.expr);
            let mut read = read.into_iter().map(|column| &table.columns[column]);
            if let Some(column) = read.find(|column| column.generated.is_some()) {
                let detail = format!("Column \"{}\" is a generated column.", column.name);
                let error =
                    DbError::postgres("42P17", "cannot use generated column in partition key");
                return Err(error.with_detail(detail).at(at));
            }
            keys.push(PartitionKey {
                ty: typed.ty,
                modifier: typed.modifier,
                expr: typed.expr,
                column,
                text: match tree {
                    ast::Expr::Identifier(name) => ident(name).into(),
                    other => other.to_string().into(),
                },
            });
        }
        if strategy == Strategy::List && keys.len() != 1 {
            return error(
                "42P17",
                "cannot use \"list\" partition strategy with more than one column",
                at,
            );
        }
        if strategy == Strategy::Hash {
            let several = keys.len() != 1;
            reject_if(several, "PARTITION BY HASH with multiple keys", at)?;
            let is_supported = matches!(
                keys[0].ty,
                Type::Int2 | Type::Int4 | Type::Int8 | Type::Text | Type::Varchar | Type::Uuid
            );
            reject_if(!is_supported, "PARTITION BY HASH on this type", at)?;
        }
        Ok(Partitioning { strategy, keys })
    }

    /// Returns 0A000 if a unique key of a partitioned table omits a column of the partition key.
    pub(super) fn check_partitioned_keys(&self, table: &Table) -> Result<(), DbError> {
        let Some(partitioning) = &table.partitioned else {
            return Ok(());
        };
        for index in table.indexes.iter().filter(|i| i.unique) {
            for key in &partitioning.keys {
                let Some(column) = key.column else {
                    return unsupported(
                        "a unique key on a table that is partitioned by an expression",
                        self.begin,
                    );
                };
                if index.keys.iter().all(|k| k.column != Some(column)) {
                    let kind = if index.primary {
                        "PRIMARY KEY"
                    } else {
                        "UNIQUE"
                    };
                    return Err(DbError::postgres(
                        "0A000",
                        "unique constraint on partitioned table must include all partitioning columns",
                    )
                    .with_detail(format!(
                        "{kind} constraint on table \"{}\" lacks column \"{}\" which is part of the partition key.",
                        table.name, table.columns[column].name
                    )));
                }
            }
        }
        Ok(())
    }

    /// Binds `PARTITION OF`. The partition gets the parent's columns, constraints and indexes.
    pub(super) fn partition_of(
        &mut self,
        new: &mut NewTable,
        parent: &ast::ObjectName,
        bound: Option<&ast::ForValues>,
        if_not_exists: bool,
    ) -> Result<(), DbError> {
        let at = name_offset(parent, self.begin);
        let parent = self.existing_table(parent)?;
        let name = &new.table.name;
        let schema = Some(&*new.table.schema);
        let exists = self.catalog.relation(schema, name).is_some();
        if exists && !if_not_exists {
            return Err(DbError::postgres(
                "42P07",
                format!("relation \"{name}\" already exists"),
            ));
        }
        let bound = if exists {
            // No table is created, so the server does not examine the bound.
            Bound::Default
        } else {
            self.partition_bound(&parent, &new.table.name.clone(), bound, at)?
        };
        for column in parent.columns.iter().filter(|c| !c.dropped) {
            new.table.columns.push(column.clone());
        }
        check_persistence(&parent, &new.table, at)?;
        let map: Vec<usize> = parent
            .columns
            .iter()
            .map(|c| new.table.column(&c.name).unwrap_or(usize::MAX))
            .collect();
        for check in &parent.checks {
            let mut check = check.clone();
            remap_columns(&mut check.expr, &map);
            new.table.checks.push(check);
        }
        new.table.parents = vec![parent.id];
        new.table.partition = Some(bound);
        for index in &parent.indexes {
            let index = self.partition_index(new, index, &map);
            new.table.indexes.push(index);
        }
        for key in &parent.foreign_keys {
            let key = self.partition_foreign_key(key, &map, at)?;
            new.foreign_keys.push(key);
        }
        if parent.triggers.iter().any(|t| t.each_row) {
            return unsupported("row triggers on partitioned tables", at);
        }
        Ok(())
    }

    /// Derives a partition's index from an index of the partitioned table.
    pub(super) fn partition_index(
        &self,
        new: &mut NewTable,
        parent_def: &Index,
        map: &[usize],
    ) -> Index {
        let mut index = parent_def.clone();
        index.parent = Some(parent_def.id);
        index.id = RelationId(0);
        for key in &mut index.keys {
            remap_columns(&mut key.expr, map);
            key.column = key.column.map(|c| map[c]);
        }
        for column in &mut index.include {
            *column = map[*column];
        }
        if let Some(predicate) = &mut index.predicate {
            remap_columns(predicate, map);
        }
        let names: Vec<&str> = index
            .keys
            .iter()
            .map(|k| k.column.map_or("expr", |c| &*new.table.columns[c].name))
            .collect();
        let (columns, label) = match (index.primary, index.constraint) {
            (true, _) => (String::new(), "pkey"),
            (false, true) => (names.join("_"), "key"),
            (false, false) => (names.join("_"), "idx"),
        };
        index.name = self.choose_name(new, &columns, label).into();
        index
    }

    /// Derives a partition's foreign key from one of the partitioned table.
    pub(super) fn partition_foreign_key(
        &self,
        key: &crate::plan::catalog::ForeignKey,
        map: &[usize],
        at: usize,
    ) -> Result<NewForeignKey, DbError> {
        let Some(parent) = self.catalog.table(key.parent) else {
            return unsupported("this foreign key of a partitioned table", at);
        };
        let Some(parent_index) = parent.indexes.iter().position(|i| i.id == key.parent_index)
        else {
            return unsupported("this foreign key of a partitioned table", at);
        };
        Ok(NewForeignKey {
            name: Arc::clone(&key.name),
            columns: key.columns.iter().map(|c| map[*c]).collect(),
            parent: Some(parent),
            parent_columns: key.parent_columns.clone(),
            parent_index,
            on_delete: key.on_delete,
            on_update: key.on_update,
            deferrable: key.deferrable,
            deferred: key.deferred,
            delete_set: key.delete_set.clone(),
            match_full: key.match_full,
            validated: key.validated,
            inherited: true,
        })
    }

    /// Binds `FOR VALUES ..` and checks that it does not overlap another partition.
    fn partition_bound(
        &mut self,
        parent: &Table,
        partition: &str,
        bound: Option<&ast::ForValues>,
        at: usize,
    ) -> Result<Bound, DbError> {
        let Some(partitioning) = &parent.partitioned else {
            if parent.is_unmodeled() {
                return unsupported("a partition of an unmodeled table", at);
            }
            return Err(DbError::postgres(
                "42P17",
                format!("\"{}\" is not partitioned", parent.name),
            ));
        };
        let bound = match (bound, partitioning.strategy) {
            (None | Some(ast::ForValues::Default), Strategy::Hash) => {
                let message = "a hash-partitioned table may not have a default partition";
                return Err(DbError::postgres("42P16", message));
            }
            (None | Some(ast::ForValues::Default), _) => Bound::Default,
            (Some(ast::ForValues::With { modulus, remainder }), Strategy::Hash) => {
                if *modulus == 0 {
                    let message =
                        "modulus for hash partition must be an integer value greater than zero";
                    return Err(DbError::postgres("42P16", message));
                }
                if remainder >= modulus {
                    let message = "remainder for hash partition must be less than modulus";
                    return Err(DbError::postgres("42P16", message));
                }
                Bound::Hash {
                    modulus: *modulus,
                    remainder: *remainder,
                    ty: partitioning.keys[0].ty,
                }
            }
            (Some(ast::ForValues::In(list)), Strategy::List) => {
                let mut values = Vec::with_capacity(list.len());
                for tree in list {
                    values.push(self.bound_value(&partitioning.keys[0], tree)?);
                }
                Bound::List(values)
            }
            (Some(ast::ForValues::From { from, to }), Strategy::Range) => {
                let from = self.range_bounds(partitioning, from, "FROM", at)?;
                let to = self.range_bounds(partitioning, to, "TO", at)?;
                Bound::Range { from, to }
            }
            (Some(_), strategy) => {
                let name = match strategy {
                    Strategy::List => "list",
                    Strategy::Range => "range",
                    Strategy::Hash => "hash",
                };
                return error(
                    "42P16",
                    format!("invalid bound specification for a {name} partition"),
                    at,
                );
            }
        };
        if let Bound::Range { .. } = &bound
            && !bound.overlaps(&bound)
        {
            return error(
                "42P17",
                format!("empty range bound specified for partition \"{partition}\""),
                at,
            );
        }
        for other in self.catalog.children(parent.id) {
            let Some(taken) = &other.partition else {
                continue;
            };
            if let (Bound::Hash { modulus: a, .. }, Bound::Hash { modulus: b, .. }) =
                (&bound, taken)
                && a.max(b) % a.min(b) != 0
            {
                let message =
                    "every hash partition modulus must be a factor of the next larger modulus";
                return Err(DbError::postgres("42P17", message));
            }
            if bound.overlaps(taken) {
                let message = match bound {
                    Bound::Default => format!(
                        "partition \"{partition}\" conflicts with existing default partition \"{}\"",
                        other.name
                    ),
                    _ => format!(
                        "partition \"{partition}\" would overlap partition \"{}\"",
                        other.name
                    ),
                };
                return error("42P17", message, at);
            }
        }
        Ok(bound)
    }

    fn range_bounds(
        &mut self,
        partitioning: &Partitioning,
        list: &[ast::PartitionBoundValue],
        which: &str,
        at: usize,
    ) -> Result<Vec<RangeDatum>, DbError> {
        if list.len() != partitioning.keys.len() {
            return error(
                "42P16",
                format!("{which} must specify exactly one value per partitioning column"),
                at,
            );
        }
        let mut edges = Vec::with_capacity(list.len());
        for (value, key) in list.iter().zip(&partitioning.keys) {
            edges.push(match value {
                ast::PartitionBoundValue::MinValue => RangeDatum::Min,
                ast::PartitionBoundValue::MaxValue => RangeDatum::Max,
                ast::PartitionBoundValue::Expr(tree) => {
                    let value = self.bound_value(key, tree)?;
                    if value.is_null() {
                        return error("42P17", "cannot specify NULL in range bound", at);
                    }
                    RangeDatum::Value(value)
                }
            });
        }
        for pair in edges.windows(2).filter(|pair| pair[0] != pair[1]) {
            let name = match pair[0] {
                RangeDatum::Min => "MINVALUE",
                RangeDatum::Max => "MAXVALUE",
                RangeDatum::Value(_) => continue,
            };
            return error(
                "42804",
                format!("every bound following {name} must also be {name}"),
                at,
            );
        }
        Ok(edges)
    }

    fn bound_value(&mut self, key: &PartitionKey, tree: &ast::Expr) -> Result<Value, DbError> {
        let at = start_offset(tree, self.begin);
        let typed = self.in_level(Level::new(ExprContext::Clause("partition bound")), |this| {
            this.expr(tree)
        })?;
        let ty = key.ty;
        let modifier = key.modifier;
        let Some(typed) = self.coerce(typed, DeclaredType { ty, modifier }, Context::Assignment)?
        else {
            return error(
                "42804",
                format!(
                    "specified value cannot be cast to type {} for column \"{}\"",
                    self.type_name(key.ty),
                    key.text
                ),
                at,
            );
        };
        let value = eval(&typed.expr, &Scope::empty(&[]), &mut NoHost)?.into_owned();
        Ok(normalize(value, ty))
    }

    /// Binds `ATTACH PARTITION`.
    pub(super) fn attach(
        &mut self,
        parent: &Arc<Table>,
        partition: &ast::ObjectName,
        bound: &ast::ForValues,
    ) -> Result<AlterTable, DbError> {
        let at = name_offset(partition, self.begin);
        let table = self.existing_table(partition)?;
        if parent.partitioned.is_none() {
            return Err(DbError::postgres(
                "42P17",
                format!("table \"{}\" is not partitioned", parent.name),
            ));
        }
        if table.partition.is_some() {
            return Err(DbError::postgres(
                "42809",
                format!("\"{}\" is already a partition", table.name),
            ));
        }
        if !table.parents.is_empty() {
            return Err(DbError::postgres(
                "42809",
                "cannot attach inheritance child as partition",
            ));
        }
        if table.partitioned.is_none() && !self.catalog.children(table.id).is_empty() {
            let message = "cannot attach inheritance parent as partition";
            return Err(DbError::postgres("42809", message));
        }
        if super::descendants(self.catalog, &table)
            .iter()
            .any(|member| member.id == parent.id)
        {
            let detail = format!(
                "\"{}\" is already a child of \"{}\".",
                parent.name, table.name
            );
            return Err(
                DbError::postgres("42P07", "circular inheritance not allowed").with_detail(detail),
            );
        }
        let live = |table: &Table| table.columns.iter().filter(|c| !c.dropped).count();
        if live(&table) > live(parent) {
            let extra = table
                .columns
                .iter()
                .find(|c| !c.dropped && parent.column(&c.name).is_none());
            return Err(DbError::postgres(
                "42804",
                format!(
                    "table \"{}\" contains column \"{}\" not found in parent \"{}\"",
                    table.name,
                    extra.map_or("", |c| &*c.name),
                    parent.name
                ),
            )
            .with_detail("The new partition may contain only the columns present in parent."));
        }
        for column in parent.columns.iter().filter(|c| !c.dropped) {
            let Some(own_position) = table.column(&column.name) else {
                return Err(DbError::postgres(
                    "42804",
                    format!("child table is missing column \"{}\"", column.name),
                ));
            };
            let own_column = &table.columns[own_position];
            if own_column.declared != column.declared {
                return Err(DbError::postgres(
                    "42804",
                    format!(
                        "child table \"{}\" has different type for column \"{}\"",
                        table.name, column.name
                    ),
                ));
            }
            if column.not_null && !own_column.not_null {
                return Err(DbError::postgres(
                    "42804",
                    format!(
                        "column \"{}\" in child table must be marked NOT NULL",
                        column.name
                    ),
                ));
            }
        }
        let has_check = |name: &str| table.checks.iter().any(|c| *c.name == *name);
        if let Some(check) = parent.checks.iter().find(|c| !has_check(&c.name)) {
            return Err(DbError::postgres(
                "42804",
                format!("child table is missing constraint \"{}\"", check.name),
            ));
        }
        if parent.triggers.iter().any(|t| t.each_row) {
            return unsupported("row triggers on partitioned tables", at);
        }
        self.check_attachable(parent, &table, at)?;
        let bound = self.partition_bound(parent, &table.name, Some(bound), at)?;
        let map = match column_map(parent, &table) {
            Some(map) => map.to_vec(),
            None => (0..parent.columns.len()).collect(),
        };
        let mut new = NewTable::new(Table::clone(&table));
        // Each index of the parent needs a counterpart. An equivalent existing index is reused.
        let mut taken: Vec<RelationId> = Vec::new();
        let mut indexes = Vec::new();
        for index in &parent.indexes {
            let same = table.indexes.iter().find(|candidate| {
                candidate.parent.is_none()
                    && !taken.contains(&candidate.id)
                    && super::hierarchy::is_equivalent(parent, index, &table, candidate)
            });
            match same {
                Some(existing) => {
                    taken.push(existing.id);
                    let mut attached = existing.clone();
                    attached.parent = Some(index.id);
                    indexes.push(attached);
                }
                None => indexes.push(self.partition_index(&mut new, index, &map)),
            }
        }
        let mut foreign_keys = Vec::new();
        for key in &parent.foreign_keys {
            foreign_keys.push(self.partition_foreign_key(key, &map, at)?);
        }
        Ok(AlterTable::Attach {
            partition: table,
            bound,
            indexes,
            foreign_keys,
        })
    }

    /// Checks that the constraints and triggers of a table allow it to become a partition.
    fn check_attachable(
        &self,
        parent: &Table,
        table: &Arc<Table>,
        at: usize,
    ) -> Result<(), DbError> {
        check_persistence(parent, table, at)?;
        for check in &parent.checks {
            let mut expr = check.expr.clone();
            if let Some(map) = column_map(parent, table) {
                remap_columns(&mut expr, &map);
            }
            if table
                .checks
                .iter()
                .any(|existing| existing.name == check.name && existing.expr != expr)
            {
                let message = format!(
                    "child table \"{}\" has different definition for check constraint \"{}\"",
                    table.name, check.name
                );
                return Err(DbError::postgres("42804", message));
            }
        }
        let members = super::descendants(self.catalog, table);
        let mut keys = parent.foreign_keys.iter();
        let is_referenced = keys.any(|key| members.iter().any(|member| member.id == key.parent));
        reject_if(
            is_referenced,
            "attaching a table that its new parent references",
            at,
        )?;
        for trigger in &table.triggers {
            if trigger.each_row && (trigger.old_table.is_some() || trigger.new_table.is_some()) {
                let message = format!(
                    "trigger \"{}\" prevents table \"{}\" from becoming a partition",
                    trigger.name, table.name
                );
                return Err(DbError::postgres("0A000", message));
            }
            if parent
                .unmodeled
                .iter()
                .any(|o| o.is_row_trigger && o.name == trigger.name)
            {
                return Err(super::trigger::duplicate_trigger(
                    &trigger.name,
                    table,
                    "already exists",
                ));
            }
        }
        Ok(())
    }

    /// Binds `DETACH PARTITION`.
    pub(super) fn detach(
        &mut self,
        parent: &Arc<Table>,
        partition: &ast::ObjectName,
        mode: Option<&ast::DetachPartitionMode>,
    ) -> Result<AlterTable, DbError> {
        if mode.is_some() {
            return unsupported("DETACH PARTITION .. CONCURRENTLY", self.begin);
        }
        let table = self.existing_table(partition)?;
        if parent.partitioned.is_none() {
            return Err(DbError::postgres(
                "42P17",
                format!("table \"{}\" is not partitioned", parent.name),
            ));
        }
        if table.partition.is_none() || table.parents.first() != Some(&parent.id) {
            return Err(DbError::postgres(
                "42P01",
                format!(
                    "relation \"{}\" is not a partition of relation \"{}\"",
                    table.name, parent.name
                ),
            ));
        }
        Ok(AlterTable::Detach { partition: table })
    }
}

/// Rejects a temporary partition of a permanent table, and the reverse.
fn check_persistence(parent: &Table, partition: &Table, at: usize) -> Result<(), DbError> {
    let is_temporary = |table: &Table| table.schema.starts_with(TEMPORARY);
    let differs = is_temporary(parent) != is_temporary(partition);
    reject_if(
        differs,
        "temporary and permanent tables in one partition tree",
        at,
    )
}

/// Renumbers the column references of an expression over a table's row according to `map`.
pub(super) fn remap_columns(expr: &mut Expr, map: &[usize]) {
    crate::plan::walk::expr(expr, 0, &mut |e, depth| {
        if let Expr::Column { level, column, .. } = e
            && *level == depth
        {
            let at = map.get(*column as usize).copied().unwrap_or(usize::MAX);
            *column = u32::try_from(at).unwrap_or(u32::MAX);
        }
        true
    });
}
