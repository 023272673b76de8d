//! Determines the locks that a DDL statement acquires before it makes any change, in the server's
//! order.
//!
//! The server reaches foreign keys in the order of their OIDs, which is that of their creation. It
//! drops those that depend on one object from the newest to the oldest.

use std::sync::Arc;

use rowlock_engine::stack;
use rowlock_model::PostgresVersion;
use rowlock_sql_postgres::plan::catalog::{Catalog as _, ForeignKey, Index, Table};
use rowlock_sql_postgres::plan::ddl::{AlterTable, Ddl, NewForeignKey};
use rowlock_sql_postgres::plan::descendants;
use rowlock_sql_postgres::plan::partition::Bound as PartitionBound;
use rowlock_sql_postgres::plan::unmodeled::ObjectKind;

use super::alter::requires_rewrite;
use super::column::views_left_by_drops;
use super::index::dropped_in_phases;
use super::object::is_initial_owner;
use crate::LockMode::{
    AccessExclusive, AccessShare, Exclusive, RowExclusive, RowShare, Share, ShareRowExclusive,
    ShareUpdateExclusive,
};
use crate::exec::{Exec, Stop};
use crate::storage::catalog::Schema;
use crate::utility::control::lock_mode;
use crate::{LockMode, RelId, Tag};

impl Exec<'_> {
    /// Takes the locks of a DDL statement.
    pub(in crate::exec) fn lock_for_ddl(&mut self, ddl: &Ddl) -> Result<(), Stop> {
        let mut locks = Locks {
            schema: &self.schema,
            list: Vec::new(),
            has_failed: false,
        };
        locks.statement(ddl);
        let list = locks.list;
        for (tag, mode) in list {
            match tag {
                Tag::Relation(relation) => self.lock_relation(relation, mode)?,
                other => self.store.record_lock_for_views(self.session, other, mode),
            }
        }
        Ok(())
    }
}

/// The locks of a statement so far.
struct Locks<'s> {
    schema: &'s Schema,
    list: Vec<(Tag, LockMode)>,
    /// Whether a dependent view makes the statement fail before it takes further locks.
    has_failed: bool,
}

/// Returns the mode in which an action locks its table (manual, `ALTER TABLE`).
fn required_mode(action: &AlterTable) -> LockMode {
    match action {
        AlterTable::Validate { .. } | AlterTable::Attach { .. } | AlterTable::SetOptions { .. } => {
            ShareUpdateExclusive
        }
        AlterTable::AddForeignKey(_)
        | AlterTable::AddTrigger(_)
        | AlterTable::SetTrigger { .. } => ShareRowExclusive,
        AlterTable::AddUnmodeled(object) => match object.kind {
            ObjectKind::Index => Share,
            ObjectKind::Trigger => ShareRowExclusive,
            ObjectKind::Constraint if !object.references.is_empty() => ShareRowExclusive,
            _ => AccessExclusive,
        },
        _ => AccessExclusive,
    }
}

/// Returns the rank of the pass in which `ALTER TABLE` performs an action, whatever its position.
fn pass(action: &AlterTable) -> u8 {
    match action {
        AlterTable::DropConstraint { .. } | AlterTable::DropColumn { .. } => 0,
        AlterTable::SetType { .. } => 1,
        _ => 2,
    }
}

fn has_key_column(index: &Index, column: usize) -> bool {
    index.keys.iter().any(|key| key.column == Some(column))
}

impl Locks<'_> {
    fn lock(&mut self, relation: RelId, mode: LockMode) {
        let lock = (Tag::Relation(relation), mode);
        if !self.list.contains(&lock) {
            self.list.push(lock);
        }
    }

    fn lock_all(&mut self, tables: &[Arc<Table>], mode: LockMode) {
        tables.iter().for_each(|table| self.lock(table.id, mode));
    }

    fn lock_indexes<'i>(&mut self, indexes: impl IntoIterator<Item = &'i Index>, mode: LockMode) {
        for index in indexes {
            self.lock(index.id, mode);
        }
    }

    fn is_at_least(&self, version: PostgresVersion) -> bool {
        self.schema.server_version >= version
    }

    /// Returns a table and its partitions, to which its foreign keys apply on either side.
    fn partitions(&self, table: RelId) -> Vec<Arc<Table>> {
        match self.schema.tables.get(&table) {
            Some(table) if table.partitioned.is_some() => descendants(self.schema, table),
            table => table.into_iter().cloned().collect(),
        }
    }

    /// Like [`partitions`](Self::partitions), but in the order in which they got their keys if they
    /// were created after them.
    fn in_creation_order(&self, table: RelId) -> Vec<Arc<Table>> {
        let mut all = Vec::new();
        let mut pending = Vec::from_iter(self.schema.table(table));
        while let Some(table) = pending.pop() {
            if table.partitioned.is_some() {
                let tables = self.schema.tables.values().rev();
                pending.extend(tables.filter(|t| t.parents.contains(&table.id)).cloned());
            }
            all.push(table);
        }
        all
    }

    fn statement(&mut self, ddl: &Ddl) {
        match ddl {
            Ddl::CreateTable {
                table,
                foreign_keys,
                ..
            } => self.create_table(table, foreign_keys),
            Ddl::CreateIndex {
                table,
                concurrently,
                ..
            } => {
                if *concurrently {
                    self.lock(table.id, ShareUpdateExclusive);
                } else {
                    self.lock(table.id, Share);
                }
            }
            Ddl::AlterTable { table, actions } => self.alter_table(table, actions),
            Ddl::DropTables {
                tables, cascade, ..
            } => self.drop_tables(tables, *cascade),
            Ddl::DropIndexes {
                indexes,
                concurrently,
                ..
            } => match dropped_in_phases(indexes, *concurrently) {
                Some((table, _)) => self.lock(table.id, ShareUpdateExclusive),
                None => self.drop_indexes(indexes),
            },
            Ddl::Truncate {
                tables,
                restart_identity,
                cascaded,
            } => self.truncate(tables, *restart_identity, *cascaded),
            Ddl::CreateView { view, replace } => {
                let old = self.schema.id(Some(&view.schema), &view.name);
                if let Some(old) = old.filter(|_| *replace) {
                    self.lock(old, AccessExclusive);
                }
            }
            Ddl::Comment { table, .. } => self.lock(table.id, ShareUpdateExclusive),
            Ddl::DropSchemas { names, .. } => {
                for (relation, mode) in super::schema::locks(names, self.schema) {
                    self.lock(relation, mode);
                }
            }
            Ddl::Group(steps) => self.group(steps),
            Ddl::Lock { relation, mode } => self.lock(*relation, lock_mode(*mode)),
            Ddl::RenameIndex { table, from, .. } => {
                let named = table.indexes.iter().filter(|index| index.name == *from);
                self.lock_indexes(named, ShareUpdateExclusive);
            }
            Ddl::AttachIndex { table, .. } => self.lock(table.id, Share),
            Ddl::ReplaceSequence(sequence) => {
                self.lock(sequence.id, ShareRowExclusive);
                self.lock(sequence.id, RowExclusive);
                if let Some((table, _)) = sequence.owner {
                    self.lock(table, AccessShare);
                }
            }
            Ddl::SetOwner {
                table: Some(table),
                role,
                ..
            } if !is_initial_owner(role) => {
                self.lock_indexes(&table.indexes, AccessExclusive);
                self.lock_sequences(table.id, None, AccessExclusive);
            }
            Ddl::RenameSequence { sequence, tables } => {
                self.lock(sequence.id, AccessExclusive);
                self.lock_all(tables, ShareUpdateExclusive);
            }
            Ddl::Refresh { table, fill } => {
                self.lock(table.id, Exclusive);
                if fill.is_some() && !self.is_at_least(PostgresVersion::V16) {
                    self.lock(table.id, AccessShare);
                }
                self.rebuild_indexes(table.id);
            }
            Ddl::DropSequences { sequences, .. } => {
                sequences
                    .iter()
                    .for_each(|sequence| self.lock(sequence.id, AccessExclusive));
            }
            Ddl::CommentOn(..)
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
            | Ddl::AlterRoutine(_)
            | Ddl::DropRoutines { .. }
            | Ddl::DropEnums { .. } => {}
        }
    }

    /// Locks for several steps. A command that recurses to partitions first locks all of them. Until
    /// version 18, those that add a foreign key or a unique constraint lock each as they reach it.
    fn group(&mut self, steps: &[Ddl]) {
        // `DROP .. CASCADE` removes the named objects last, but locks them before their dependents.
        if let [
            ..,
            named @ (Ddl::DropSequences { .. } | Ddl::DropIndexes { .. }),
        ] = steps
        {
            self.statement(named);
        }
        let is_lazy = |action: &AlterTable| match action {
            _ if self.is_at_least(PostgresVersion::V18) => false,
            AlterTable::AddIndex(index) => !index.primary,
            other => matches!(other, AlterTable::AddForeignKey(_)),
        };
        let root = match steps {
            // The other partitions are not involved in attaching one.
            [Ddl::AlterTable { actions, .. }, ..]
                if matches!(actions[..], [AlterTable::Attach { .. }]) =>
            {
                None
            }
            [Ddl::AlterTable { table, actions }, _, ..] if !actions.iter().all(is_lazy) => actions
                .iter()
                .map(required_mode)
                .max()
                .map(|mode| (table, mode)),
            [Ddl::CreateIndex { table, .. }, _, ..] => Some((table, Share)),
            _ => None,
        };
        if let Some((table, mode)) = root.filter(|(table, _)| table.partitioned.is_some()) {
            self.lock_all(&self.schema.inheritors(table), mode);
        }
        for step in steps {
            if !self.has_failed {
                self.statement(step);
            }
        }
    }

    fn create_table(&mut self, table: &Table, keys: &[NewForeignKey]) {
        let parents = table.parents.iter();
        let parents: Vec<_> = parents.filter_map(|id| self.schema.table(*id)).collect();
        let (inherited, own): (Vec<_>, Vec<_>) = keys.iter().partition(|key| key.inherited);
        if let (Some(_), [parent]) = (&table.partition, &parents[..]) {
            self.lock(parent.id, AccessExclusive);
            if let Some(default) = self.default_partition(parent.id) {
                self.lock_all(&self.schema.inheritors(&default), AccessExclusive);
            }
            self.lock_indexes(&parent.indexes, ShareUpdateExclusive);
            inherited.into_iter().for_each(|key| self.add_key(key));
            self.extend_incoming_keys(parent.id);
        } else {
            self.lock_all(&parents, ShareUpdateExclusive);
        }
        own.into_iter().for_each(|key| self.add_key(key));
    }

    /// Returns a table's default partition, whose constraint changes whenever another partition is
    /// added or removed.
    fn default_partition(&self, parent: RelId) -> Option<Arc<Table>> {
        let mut partitions = self.schema.children(parent).into_iter();
        partitions.find(|table| table.partition == Some(PartitionBound::Default))
    }

    /// Locks the table that a new foreign key references.
    fn add_key(&mut self, key: &NewForeignKey) {
        if let Some(referenced) = &key.parent {
            self.create_triggers(referenced.id, referenced.indexes[key.parent_index].id);
            self.lock(referenced.id, AccessShare);
        }
    }

    /// Locks a referenced table and its partitions, which get the triggers of a key on `index`.
    fn create_triggers(&mut self, referenced: RelId, index: RelId) {
        self.lock_all(&self.partitions(referenced), ShareRowExclusive);
        if self.is_at_least(PostgresVersion::V17) {
            self.lock(index, AccessShare);
        }
    }

    /// Locks the tables whose foreign keys also apply to a new partition of `parent`.
    fn extend_incoming_keys(&mut self, parent: RelId) {
        for (referencing, _) in self.schema.references_to_partition(parent) {
            self.lock(referencing.id, ShareRowExclusive);
            self.lock(referencing.id, AccessShare);
        }
    }

    /// Locks for the query that checks the rows of `table` against `referenced`.
    fn validate_key(&mut self, table: RelId, referenced: RelId) {
        self.lock(referenced, RowShare);
        let mut scanned = self.partitions(table);
        scanned.retain(|leaf| leaf.partitioned.is_none());
        scanned.extend(self.partitions(referenced));
        self.scan(&scanned);
    }

    /// Locks for a query that reads the tables.
    fn scan(&mut self, tables: &[Arc<Table>]) {
        for table in tables {
            self.lock(table.id, AccessShare);
            if table.partitioned.is_none() || self.is_at_least(PostgresVersion::V16) {
                self.list.push((Tag::Indexes(table.id), AccessShare));
            }
        }
    }

    /// Locks a table that loses the triggers of a foreign key, after its partitions.
    fn drop_triggers(&mut self, table: RelId) {
        for table in self.in_creation_order(table).iter().rev() {
            self.lock(table.id, AccessExclusive);
        }
    }

    /// Locks both sides of the foreign keys of `table` that `is_own_dropped` selects, and of those
    /// that reference it and that `is_incoming_dropped` selects. An inherited key has no triggers of
    /// its own on the referenced side.
    fn drop_keys(
        &mut self,
        table: &Table,
        is_own_dropped: impl Fn(&ForeignKey) -> bool,
        is_incoming_dropped: impl Fn(&ForeignKey) -> bool,
    ) {
        let own = table.foreign_keys.iter();
        let own = own.filter(|key| !key.inherited && is_own_dropped(key));
        let incoming = self.schema.references_to_partition(table.id).into_iter();
        let incoming = incoming.filter(|(_, key)| is_incoming_dropped(key));
        let mut keys: Vec<(Option<RelId>, &ForeignKey)> = own
            .map(|key| (None, key))
            .chain(incoming.map(|(referencing, key)| (Some(referencing.id), key)))
            .collect();
        keys.sort_by_key(|(_, key)| key.creation_order);
        for (referencing, key) in keys.into_iter().rev() {
            if let Some(referencing) = referencing {
                self.drop_triggers(referencing);
            }
            self.drop_triggers(key.parent);
        }
    }

    /// Locks views that depend on something that is dropped.
    fn lock_views(&mut self, views: &[Arc<Table>]) {
        for view in views {
            self.lock(view.id, AccessExclusive);
            self.lock_indexes(&view.indexes, AccessExclusive);
        }
    }

    fn rebuild_indexes(&mut self, table: RelId) {
        if let Some(table) = self.schema.table(table).filter(|t| t.partitioned.is_none()) {
            self.lock(table.id, Share);
            self.lock_indexes(&table.indexes, AccessExclusive);
        }
    }

    /// Locks the sequences that a table owns, or one of its columns.
    fn lock_sequences(&mut self, table: RelId, column: Option<usize>, mode: LockMode) {
        for sequence in self.schema.sequences.values() {
            if let Some((owner, at)) = sequence.owner
                && owner == table
                && column.is_none_or(|column| column == at)
            {
                self.lock(sequence.id, mode);
            }
        }
    }

    /// Locks for `ALTER TABLE`: the table itself, then the other tables that its actions involve.
    fn alter_table(&mut self, table: &Table, actions: &[AlterTable]) {
        if let [AlterTable::DropTrigger { .. }] = actions {
            self.lock(table.id, AccessShare);
        }
        let mode = actions.iter().map(required_mode).max();
        self.lock(table.id, mode.unwrap_or(AccessExclusive));
        self.lock_retyped_identities(table, actions);
        let rewrites = actions.iter().any(requires_rewrite);
        let has_default = |action: &AlterTable| matches!(action, AlterTable::AddColumn { column, .. } if column.default.is_some());
        let mut in_passes: Vec<&AlterTable> = actions.iter().collect();
        in_passes.sort_by_key(|action| pass(action));
        for action in in_passes {
            match action {
                AlterTable::AddForeignKey(key) => {
                    self.lock(table.id, ShareRowExclusive);
                    if !key.inherited {
                        self.lock(table.id, AccessShare);
                    }
                    self.add_key(key);
                    // A new column without a default has only NULLs.
                    let is_null = key.columns.iter().all(|c| *c >= table.columns.len())
                        && !actions.iter().any(has_default);
                    if key.validated && !is_null && table.partitioned.is_none() {
                        let referenced = key.parent.as_ref().map_or(table.id, |parent| parent.id);
                        self.validate_key(table.id, referenced);
                    }
                }
                AlterTable::AddUnmodeled(object) => {
                    if object.is_row_trigger {
                        self.lock_all(&self.in_creation_order(table.id), ShareRowExclusive);
                    }
                    object
                        .references
                        .iter()
                        .for_each(|id| self.lock(*id, ShareRowExclusive));
                }
                AlterTable::AddIndex(_) | AlterTable::AddExclusion(_) => self.lock(table.id, Share),
                AlterTable::AddColumn {
                    sequence: Some(_), ..
                }
                | AlterTable::AddIdentity { .. } => self.lock(table.id, AccessShare),
                AlterTable::SetType { column, .. } => {
                    if !views_left_by_drops(self.schema, table, *column, actions).is_empty() {
                        self.has_failed = true;
                        return;
                    }
                    self.lock_referencing_tables(table, actions);
                    self.set_type(table, *column, rewrites);
                }
                AlterTable::DropConstraint { name, cascade } => {
                    self.drop_constraint(table, name, *cascade);
                }
                AlterTable::DropColumn { column, cascade } => {
                    self.lock_sequences(table.id, Some(*column), AccessExclusive);
                    let indexes = table.indexes.iter().filter(|i| has_key_column(i, *column));
                    self.lock_indexes(indexes, AccessExclusive);
                    let views = self.schema.dependent_views(table.id, Some(*column));
                    let views = self.schema.with_dependent_views(views);
                    self.lock_views(&views);
                    if !cascade && !views.is_empty() {
                        self.has_failed = true;
                        return;
                    }
                    let is_incoming = |key: &ForeignKey| {
                        *cascade && key.parent == table.id && key.parent_columns.contains(column)
                    };
                    self.drop_keys(table, |key| key.columns.contains(column), is_incoming);
                }
                AlterTable::Validate { name, .. } => {
                    let mut keys = table.foreign_keys.iter();
                    if let Some(key) = keys.find(|key| key.name == *name && !key.validated) {
                        self.validate_key(table.id, key.parent);
                    }
                }
                AlterTable::RenameTrigger { .. } => {
                    self.lock_all(&self.partitions(table.id), AccessExclusive);
                }
                AlterTable::RenameConstraint { from, .. } => {
                    let named = table.indexes.iter().filter(|index| index.name == *from);
                    self.lock_indexes(named, ShareUpdateExclusive);
                }
                AlterTable::Attach {
                    partition,
                    indexes,
                    foreign_keys,
                    ..
                } => self.attach(table, partition, indexes, foreign_keys),
                AlterTable::Detach { partition } => self.detach(table, partition),
                _ => {}
            }
        }
        if rewrites {
            self.rebuild_indexes(table.id);
        }
    }

    /// Locks the sequences of the identity columns whose types the actions change. The server runs
    /// `ALTER SEQUENCE .. AS` on each before it performs any action.
    fn lock_retyped_identities(&mut self, table: &Table, actions: &[AlterTable]) {
        for action in actions {
            if let AlterTable::SetType { column, .. } = action
                && let Some(definition) = table.columns.get(*column)
                && definition.identity.is_some()
            {
                self.lock_sequences(table.id, Some(*column), ShareRowExclusive);
                self.lock_sequences(table.id, Some(*column), RowExclusive);
            }
        }
    }

    /// Locks the tables that reference a column whose type an action changes. The server does so
    /// before it drops any of the keys.
    fn lock_referencing_tables(&mut self, table: &Table, actions: &[AlterTable]) {
        for action in actions {
            if let AlterTable::SetType { column, .. } = action {
                let mut incoming: Vec<_> = self.schema.references(table.id).collect();
                incoming.retain(|(_, key)| key.parent_columns.contains(column));
                incoming.sort_by_key(|(_, key)| key.creation_order);
                for (referencing, _) in incoming {
                    self.lock(referencing.id, AccessExclusive);
                }
            }
        }
    }

    /// Locks for a change of type. The server drops and recreates the indexes and the foreign keys
    /// that use the column.
    fn set_type(&mut self, table: &Table, column: usize, rewrites: bool) {
        let own = table.foreign_keys.iter();
        let own = own.filter(|key| key.columns.contains(&column));
        let incoming = self.schema.references(table.id);
        let incoming = incoming.filter(|(_, key)| key.parent_columns.contains(&column));
        let keys: Vec<(RelId, &ForeignKey)> = own
            .map(|key| (table.id, key))
            .chain(incoming.map(|(referencing, key)| (referencing.id, key)))
            .collect();
        for (referencing, key) in &keys {
            self.drop_triggers(*referencing);
            self.drop_triggers(key.parent);
        }
        for index in table.indexes.iter().filter(|i| has_key_column(i, column)) {
            if !rewrites {
                self.lock(index.id, AccessShare);
            }
            self.lock(index.id, AccessExclusive);
            self.lock(table.id, Share);
        }
        for (referencing, key) in keys {
            self.lock(referencing, ShareRowExclusive);
            if !key.inherited {
                self.lock(referencing, AccessShare);
            }
            self.create_triggers(key.parent, key.parent_index);
            self.lock(key.parent, AccessShare);
            if rewrites && key.validated {
                self.validate_key(referencing, key.parent);
                // The query reads the new indexes on the column, not the old ones.
                self.list.retain(|(tag, _)| *tag != Tag::Indexes(table.id));
                if table.partitioned.is_none() {
                    let others = table.indexes.iter().filter(|i| !has_key_column(i, column));
                    self.lock_indexes(others, AccessShare);
                }
            }
        }
    }

    fn drop_constraint(&mut self, table: &Table, name: &str, cascade: bool) {
        if let Some(key) = table.foreign_keys.iter().find(|key| &*key.name == name) {
            self.lock(key.parent, AccessExclusive);
            self.drop_triggers(key.parent);
        } else if let Some(index) = table.indexes.iter().find(|index| &*index.name == name) {
            self.lock(index.id, AccessExclusive);
            let is_incoming = |key: &ForeignKey| cascade && key.parent_index == index.id;
            self.drop_keys(table, |_| false, is_incoming);
        }
    }

    fn attach(
        &mut self,
        parent: &Table,
        partition: &Arc<Table>,
        indexes: &[Index],
        keys: &[NewForeignKey],
    ) {
        let default = self.default_partition(parent.id);
        self.lock_all(default.as_slice(), AccessExclusive);
        let attached = self.schema.inheritors(partition);
        self.lock_all(&attached, AccessExclusive);
        if indexes.iter().any(|index| {
            partition
                .indexes
                .iter()
                .all(|attached| attached.id != index.id)
        }) {
            self.lock_all(&attached, Share);
        }
        self.lock_indexes(&parent.indexes, ShareUpdateExclusive);
        for referenced in keys.iter().filter_map(|key| key.parent.as_ref()) {
            self.lock_all(&self.schema.inheritors(referenced), ShareRowExclusive);
        }
        let mut added = Vec::new();
        for key in keys {
            let referenced = key.parent.as_ref().map_or(parent.id, |table| table.id);
            if partition
                .foreign_keys
                .iter()
                .any(|inherited| key.is_like(inherited))
            {
                // The partition's own key becomes part of the parent's, and loses its triggers.
                let mut tables = self.partitions(referenced);
                if self.is_at_least(PostgresVersion::V18) {
                    tables.rotate_left(1);
                }
                self.lock_all(&tables, AccessExclusive);
            } else {
                self.add_key(key);
                self.lock_all(&attached, ShareRowExclusive);
                added.push(referenced);
            }
        }
        if !self.schema.references_to_partition(parent.id).is_empty() {
            self.lock_all(&attached, ShareRowExclusive);
            self.extend_incoming_keys(parent.id);
        }
        self.lock_ancestors(parent);
        if let Some(default) = default {
            self.lock_all(&self.partitions(default.id), AccessExclusive);
        }
        for referenced in added {
            self.validate_key(partition.id, referenced);
        }
    }

    /// Locks the ancestors of a table, whose partition keys are part of its partition constraint.
    fn lock_ancestors(&mut self, table: &Table) {
        let parent = table.parents.first().filter(|_| table.partition.is_some());
        if let Some(parent) = parent.and_then(|id| self.schema.table(*id)) {
            self.lock(parent.id, AccessShare);
            stack::grow(|| self.lock_ancestors(&parent));
        }
    }

    fn detach(&mut self, parent: &Table, partition: &Arc<Table>) {
        self.lock_all(
            self.default_partition(parent.id).as_slice(),
            AccessExclusive,
        );
        self.lock(partition.id, AccessExclusive);
        let incoming = self.schema.references_to_partition(parent.id);
        for (referencing, _) in &incoming {
            // No row may reference the partition, and none may be added.
            self.lock(referencing.id, Share);
            self.lock_ancestors(partition);
            self.scan(&self.partitions(partition.id));
            self.scan(&self.partitions(referencing.id));
        }
        for key in partition.foreign_keys.iter().filter(|key| key.inherited) {
            self.lock_all(&self.partitions(key.parent), ShareRowExclusive);
            self.lock(partition.id, AccessShare);
        }
        if !incoming.is_empty() {
            self.drop_triggers(partition.id);
        }
        for (referencing, _) in &incoming {
            self.lock(referencing.id, AccessExclusive);
        }
        let attached = partition.indexes.iter().filter(|i| i.parent.is_some());
        self.lock_indexes(attached, AccessExclusive);
        self.lock_all(&self.schema.inheritors(partition), AccessExclusive);
    }

    /// Locks for `DROP INDEX`. The indexes of partitions are locked after all partitions.
    fn drop_indexes(&mut self, indexes: &[(Arc<Table>, Arc<str>)]) {
        let mut attached = Vec::new();
        for (table, name) in indexes {
            for index in table.indexes.iter().filter(|index| index.name == *name) {
                if index.parent.is_some() {
                    attached.push(index);
                    continue;
                }
                self.lock(table.id, AccessExclusive);
                self.lock(index.id, AccessExclusive);
                if table.partitioned.is_some() {
                    self.lock_all(&self.schema.inheritors(table), AccessExclusive);
                }
            }
            // An index whose concurrent build failed has only a name.
            self.lock(table.id, AccessExclusive);
        }
        self.lock_indexes(attached, AccessExclusive);
    }

    fn drop_tables(&mut self, tables: &[Arc<Table>], cascade: bool) {
        let parent_of =
            |table: &Table| table.partition.as_ref().and(table.parents.first().copied());
        for table in tables {
            if let Some(parent) = parent_of(table) {
                self.lock(parent, AccessExclusive);
            }
            self.lock(table.id, AccessExclusive);
        }
        let dropped = tables
            .iter()
            .flat_map(|table| self.schema.inheritors(table));
        let dropped: Vec<Arc<Table>> = dropped.collect();
        for table in &dropped {
            self.lock(table.id, AccessExclusive);
            self.lock_sequences(table.id, None, AccessExclusive);
            self.lock_indexes(&table.indexes, AccessExclusive);
        }
        let views = self.schema.views_dropped_with(&dropped);
        self.lock_views(&views);
        let is_referenced = |table: &Arc<Table>| {
            let mut incoming = self.schema.references_to_partition(table.id).into_iter();
            incoming.any(|(referencing, _)| dropped.iter().all(|t| t.id != referencing.id))
        };
        // The statement fails after it has found the dependents, and before it drops a key.
        if !cascade && (!views.is_empty() || dropped.iter().any(is_referenced)) {
            return;
        }
        for table in tables {
            for dropped in self.schema.inheritors(table).iter().rev() {
                self.drop_keys(dropped, |_| true, |_| true);
            }
            let default = parent_of(table).and_then(|parent| self.default_partition(parent));
            self.lock_all(default.as_slice(), AccessExclusive);
        }
    }

    /// Locks for `TRUNCATE`. The last `cascaded` tables reference the others.
    fn truncate(&mut self, tables: &[Arc<Table>], restart_identity: bool, cascaded: usize) {
        let (named, referencing) = tables.split_at(tables.len() - cascaded);
        let named = named.iter().flat_map(|table| self.schema.inheritors(table));
        let referencing = referencing
            .iter()
            .flat_map(|table| self.in_creation_order(table.id));
        let all: Vec<Arc<Table>> = named.chain(referencing).collect();
        self.lock_all(&all, AccessExclusive);
        for table in &all {
            if restart_identity {
                self.lock_sequences(table.id, None, AccessExclusive);
                self.lock_sequences(table.id, None, RowExclusive);
            }
            self.rebuild_indexes(table.id);
        }
    }
}
