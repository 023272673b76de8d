//! Determines the table locks that a DDL statement acquires before it makes any change.

use std::sync::Arc;

use rowlock_sql_postgres::plan::catalog::Table;
use rowlock_sql_postgres::plan::ddl::{AlterTable, Ddl};
use rowlock_sql_postgres::plan::descendants;
use rowlock_sql_postgres::plan::partition::Bound as PartitionBound;
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;

use crate::storage::catalog::Schema;
use crate::utility::control::lock_mode;
use crate::{LockMode, RelId};

/// Returns the tables that a DDL statement locks before it does anything else, with their lock
/// modes.
pub(in crate::exec) fn locks(ddl: &Ddl, schema: &Schema) -> Vec<(RelId, LockMode)> {
    match ddl {
        Ddl::CreateTable {
            table,
            foreign_keys,
            ..
        } => {
            let mut locks = Vec::new();
            let mode = if table.partition.is_some() {
                LockMode::AccessExclusive
            } else {
                LockMode::ShareUpdateExclusive
            };
            for parent in &table.parents {
                locks.push((*parent, mode));
                if table.partition.is_some() {
                    locks.extend(default_partition(schema, *parent));
                }
            }
            let keys = foreign_keys.iter().filter_map(|key| key.parent.as_ref());
            locks.extend(keys.flat_map(|parent| referenced_table_locks(schema, parent)));
            locks
        }
        Ddl::CreateIndex {
            table,
            concurrently,
            ..
        } => vec![(
            table.id,
            if *concurrently {
                LockMode::ShareUpdateExclusive
            } else {
                LockMode::Share
            },
        )],
        Ddl::AlterTable { table, actions } => alter_table_locks(table, actions, schema),
        Ddl::DropTables { tables, .. } => drop_table_locks(tables, schema),
        Ddl::DropIndexes { indexes, .. } => drop_index_locks(indexes),
        Ddl::Truncate { tables, .. } => {
            let all = tables.iter().flat_map(|table| descendants(schema, table));
            all.map(|table| (table.id, LockMode::AccessExclusive))
                .collect()
        }
        Ddl::CreateView { view, replace } => {
            let old = schema
                .id(Some(&view.schema), &view.name)
                .filter(|_| *replace);
            let old = old.map(|id| (id, LockMode::AccessExclusive));
            old.into_iter().collect()
        }
        Ddl::Comment { table, .. } => vec![(table.id, LockMode::ShareUpdateExclusive)],
        Ddl::DropSchemas { names, .. } => super::schema::locks(names, schema),
        Ddl::Group(steps) => steps.iter().flat_map(|step| locks(step, schema)).collect(),
        Ddl::Lock { relation, mode } => vec![(*relation, lock_mode(*mode))],
        // The server locks only the index. This mode excludes other DDL on its table, but no query.
        Ddl::RenameIndex { table, .. } => vec![(table.id, LockMode::ShareUpdateExclusive)],
        Ddl::AttachIndex { table, .. } => vec![(table.id, LockMode::Share)],
        Ddl::ReplaceSequence(sequence) => vec![(sequence.id, LockMode::ShareRowExclusive)],
        Ddl::RenameSequence { sequence, tables } => {
            let tables = tables
                .iter()
                .map(|t| (t.id, LockMode::ShareUpdateExclusive));
            std::iter::once((sequence.id, LockMode::AccessExclusive))
                .chain(tables)
                .collect()
        }
        Ddl::Refresh { .. }
        | Ddl::CommentOn(..)
        | Ddl::SetReplicaIdentity(..)
        | Ddl::SetOwner { .. }
        | Ddl::RenameEnum(_)
        | Ddl::CreateDomain(_)
        | Ddl::AddUnmodeled(_)
        | Ddl::DropUnmodeled(_)
        | Ddl::CreateSequence { .. }
        | Ddl::CreateExtension { .. }
        | Ddl::CreateSchema { .. }
        | Ddl::CreateEnum(_)
        | Ddl::AddLabel { .. }
        | Ddl::CreateComposite(_)
        | Ddl::CreateRoutine { .. }
        | Ddl::DropRoutines { .. }
        | Ddl::DropEnums { .. } => Vec::new(),
        Ddl::DropSequences { sequences, .. } => sequences
            .iter()
            .map(|sequence| (sequence.id, LockMode::AccessExclusive))
            .collect(),
    }
}

/// Returns the locks of `ALTER TABLE`: the table itself, then the other tables that its actions
/// involve.
fn alter_table_locks(
    table: &Table,
    actions: &[AlterTable],
    schema: &Schema,
) -> Vec<(RelId, LockMode)> {
    // Take the strongest mode that any of the actions needs (manual, `ALTER TABLE`).
    let needs = |action: &AlterTable| match action {
        AlterTable::Validate { .. } | AlterTable::Attach { .. } | AlterTable::SetOptions { .. } => {
            LockMode::ShareUpdateExclusive
        }
        AlterTable::AddForeignKey(_)
        | AlterTable::AddTrigger(_)
        | AlterTable::SetTrigger { .. } => LockMode::ShareRowExclusive,
        AlterTable::AddUnmodeled(object) => match object.kind {
            ObjectKind::Index => LockMode::Share,
            ObjectKind::Trigger => LockMode::ShareRowExclusive,
            ObjectKind::Constraint if !object.references.is_empty() => LockMode::ShareRowExclusive,
            _ => LockMode::AccessExclusive,
        },
        _ => LockMode::AccessExclusive,
    };
    let table_mode = actions.iter().map(needs).max();
    let others = actions.iter().flat_map(|action| match action {
        AlterTable::AddForeignKey(key) => match &key.parent {
            Some(parent) => referenced_table_locks(schema, parent),
            None => Vec::new(),
        },
        AlterTable::AddUnmodeled(object) => {
            let parents = object.references.iter();
            parents
                .map(|id| (*id, LockMode::ShareRowExclusive))
                .collect()
        }
        // The server drops and recreates the foreign keys that use the column.
        AlterTable::SetType { column, .. } => {
            let own = table
                .foreign_keys
                .iter()
                .filter(|key| key.columns.contains(column));
            let incoming = schema
                .references(table.id)
                .filter(|(_, key)| key.parent_columns.contains(column));
            let others = own
                .map(|key| key.parent)
                .chain(incoming.map(|(child, _)| child.id));
            others.map(|id| (id, LockMode::AccessExclusive)).collect()
        }
        AlterTable::DropConstraint { .. } | AlterTable::DropColumn { .. } => {
            dropped_key_locks(table, action, schema)
        }
        AlterTable::Validate { parent, .. } => parent
            .iter()
            .map(|parent| (*parent, LockMode::RowShare))
            .collect(),
        AlterTable::Attach {
            partition,
            foreign_keys,
            ..
        } => {
            let mut locks = vec![(partition.id, LockMode::AccessExclusive)];
            locks.extend(default_partition(schema, table.id));
            let keys = foreign_keys.iter().filter_map(|key| key.parent.as_ref());
            locks.extend(keys.flat_map(|parent| referenced_table_locks(schema, parent)));
            locks
        }
        AlterTable::Detach { partition } => {
            let mut locks = vec![(partition.id, LockMode::AccessExclusive)];
            locks.extend(default_partition(schema, table.id));
            locks
        }
        _ => Vec::new(),
    });
    std::iter::once((table.id, table_mode.unwrap_or(LockMode::AccessExclusive)))
        .chain(others)
        .collect()
}

/// Returns the locks on the other tables of the foreign keys that an action drops. Each of them has
/// triggers that implement the key.
fn dropped_key_locks(
    table: &Table,
    action: &AlterTable,
    schema: &Schema,
) -> Vec<(RelId, LockMode)> {
    let mut others = Vec::new();
    let own = table.foreign_keys.iter();
    match action {
        AlterTable::DropConstraint { name, cascade } => {
            others.extend(own.filter(|key| key.name == *name).map(|key| key.parent));
            let index = table.indexes.iter().find(|i| *cascade && i.name == *name);
            let incoming = schema.references(table.id);
            let dependent = incoming.filter(|(_, k)| index.is_some_and(|i| i.id == k.parent_index));
            others.extend(dependent.map(|(child, _)| child.id));
        }
        AlterTable::DropColumn { column, .. } => {
            let dependent = own.filter(|key| key.columns.contains(column));
            others.extend(dependent.map(|key| key.parent));
        }
        _ => {}
    }
    let others = others.into_iter();
    others.map(|id| (id, LockMode::AccessExclusive)).collect()
}

/// Returns the locks of `DROP INDEX`. The indexes of partitions are locked after all partitions.
fn drop_index_locks(indexes: &[(Arc<Table>, Arc<str>)]) -> Vec<(RelId, LockMode)> {
    let (mut named, mut attached) = (Vec::new(), Vec::new());
    for (table, name) in indexes {
        named.push(table.id);
        for index in table.indexes.iter().filter(|index| index.name == *name) {
            match index.parent {
                Some(_) => attached.push(index.id),
                None => named.push(index.id),
            }
        }
    }
    let all = named.into_iter().chain(attached);
    all.map(|id| (id, LockMode::AccessExclusive)).collect()
}

/// Returns the locks of `DROP TABLE`.
fn drop_table_locks(tables: &[Arc<Table>], schema: &Schema) -> Vec<(RelId, LockMode)> {
    let mut locks = Vec::new();
    for table in tables {
        if table.partition.is_some() {
            for parent in &table.parents {
                locks.push((*parent, LockMode::AccessExclusive));
                locks.extend(default_partition(schema, *parent));
            }
        }
        let all = descendants(schema, table);
        locks.extend(all.iter().map(|t| (t.id, LockMode::AccessExclusive)));
    }
    for table in tables {
        // Dropping a foreign key locks both of its tables.
        let parents = table.foreign_keys.iter().map(|key| key.parent);
        let children = schema.references(table.id).map(|(child, _)| child.id);
        locks.extend(
            parents
                .chain(children)
                .map(|id| (id, LockMode::AccessExclusive)),
        );
    }
    locks
}

/// Returns the lock on a table's default partition, whose constraint changes whenever another
/// partition is added or removed.
fn default_partition(schema: &Schema, parent: RelId) -> Option<(RelId, LockMode)> {
    let mut partitions = schema.tables.values();
    let found = partitions.find(|t| {
        t.partition == Some(PartitionBound::Default) && t.parents.first() == Some(&parent)
    })?;
    Some((found.id, LockMode::AccessExclusive))
}

/// Returns the locks on the table that a new foreign key references, and on its partitions.
fn referenced_table_locks(schema: &Schema, parent: &Arc<Table>) -> Vec<(RelId, LockMode)> {
    let all = descendants(schema, parent);
    let retained = all
        .iter()
        .filter(|t| t.id == parent.id || parent.partitioned.is_some());
    retained
        .map(|t| (t.id, LockMode::ShareRowExclusive))
        .collect()
}
