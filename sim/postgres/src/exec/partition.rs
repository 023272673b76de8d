//! Row routing for tables with descendants, and the mapping of rows between a descendant's columns
//! and its ancestor's.

use std::borrow::Cow;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;

use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{Catalog as _, Table};
use rowlock_sql_postgres::plan::partition::Bound as PartitionBound;
use rowlock_sql_postgres::plan::query::RangeEntry;
use rowlock_sql_postgres::plan::types::key::normalize;
use rowlock_sql_postgres::plan::write::Assignment;
use rowlock_sql_postgres::plan::{column_map, descendants};

use super::bound::{BoundRow, OuterScope};
use super::constraint::{failing_row, output_text};
use super::{Exec, Stop};
use crate::{LockMode, RelId, VersionId};

/// The scope for expressions that have no parameters and no outer levels.
const EMPTY_SCOPE: OuterScope<'static> = OuterScope {
    params: &[],
    outer: None,
};

/// What the running statement has learned from routing rows.
#[derive(Debug, Default)]
pub(super) struct Routing {
    /// The partitions whose constraints the statement has built.
    pub(super) constraints: Vec<RelId>,
    /// The partitions that it has locked.
    locked: Vec<RelId>,
    /// For each partitioned table, the OIDs of its partitions when the first row arrived.
    directory: BTreeMap<RelId, Value>,
}

/// A table that stores rows of an ancestor, with the positions of the ancestor's columns in it.
#[derive(Clone, Debug)]
pub(super) struct Leaf {
    /// The table.
    pub(super) table: Arc<Table>,
    /// The column mapping, or `None` if it is the identity.
    pub(super) map: Option<Arc<[usize]>>,
}

impl Leaf {
    /// Creates a leaf for a table that stores its own rows.
    pub(super) fn identity(table: &Arc<Table>) -> Leaf {
        Leaf {
            table: Arc::clone(table),
            map: None,
        }
    }

    /// Converts a row of the ancestor to this table's columns.
    pub(super) fn to_leaf_row(&self, row: Vec<Value>) -> Vec<Value> {
        let Some(map) = &self.map else { return row };
        let mut leaf_row = vec![Value::Null; self.table.columns.len()];
        for (value, at) in row.into_iter().zip(map.iter()) {
            if let Some(slot) = leaf_row.get_mut(*at) {
                *slot = value;
            }
        }
        leaf_row
    }

    /// Converts a row of this table to the ancestor's columns.
    pub(super) fn to_ancestor_row(&self, row: &Row) -> Row {
        to_ancestor_row(self.map.as_deref(), row)
    }

    /// Converts assignments to the ancestor's columns into assignments to this table's.
    pub(super) fn to_leaf_assignments<'s>(&self, set: &'s [Assignment]) -> Cow<'s, [Assignment]> {
        let Some(map) = &self.map else {
            return Cow::Borrowed(set);
        };
        let moved = set.iter().map(|assignment| Assignment {
            column: map[assignment.column],
            value: assignment.value.clone(),
        });
        Cow::Owned(moved.collect())
    }

    /// Converts column positions of the ancestor to those of this table.
    pub(super) fn to_leaf_columns(&self, columns: &[usize]) -> Vec<usize> {
        match &self.map {
            None => columns.to_vec(),
            Some(map) => columns.iter().map(|c| map[*c]).collect(),
        }
    }
}

/// Converts a row of a descendant to its ancestor's columns.
pub(super) fn to_ancestor_row(map: Option<&[usize]>, row: &Row) -> Row {
    match map {
        None => Row::clone(row),
        Some(map) => map
            .iter()
            .map(|at| row.get(*at).cloned().unwrap_or(Value::Null))
            .collect(),
    }
}

impl Exec<'_> {
    /// Returns the stored tables among a table and its descendants.
    pub(super) fn leaves(&self, table: &Arc<Table>) -> Vec<Leaf> {
        let all = descendants(&*self.schema, table);
        all.into_iter()
            .filter(|leaf| leaf.partitioned.is_none())
            .map(|leaf| Leaf {
                map: column_map(table, &leaf),
                table: leaf,
            })
            .collect()
    }

    /// Returns the table that stores a row version found by scanning `entry`.
    pub(super) fn leaf_of(
        &self,
        table: &Arc<Table>,
        entry: &RangeEntry,
        version: VersionId,
    ) -> Leaf {
        let Some(members) = &entry.members else {
            return Leaf::identity(table);
        };
        let stored = self.store.version(version).table;
        match members.iter().find(|m| m.table.id == stored) {
            Some(member) => Leaf {
                table: Arc::clone(&member.table),
                map: member.columns.clone(),
            },
            None => Leaf::identity(&self.table(stored)),
        }
    }

    /// Returns a stored row as the current row of a range-table entry.
    pub(super) fn bind_for_entry(&self, entry: &RangeEntry, version: VersionId) -> BoundRow {
        let Some(members) = &entry.members else {
            return self.bind(version);
        };
        let stored = self.store.version(version).table;
        let member = members.iter().find(|m| m.table.id == stored);
        let map = member.and_then(|m| m.columns.as_deref());
        BoundRow::stored(to_ancestor_row(map, self.store.row(version)), version)
    }

    /// Returns a stored row of a leaf, with its ancestor's columns.
    pub(super) fn bind_for_leaf(&self, leaf: &Leaf, version: VersionId) -> BoundRow {
        BoundRow::stored(leaf.to_ancestor_row(self.store.row(version)), version)
    }

    /// Finds and locks the partition that a new row belongs to. Also returns the row, converted to
    /// that partition's columns.
    pub(super) fn route(
        &mut self,
        root: &Arc<Table>,
        row: Vec<Value>,
    ) -> Result<(Leaf, Vec<Value>), Stop> {
        if root.partitioned.is_none() {
            return Ok((Leaf::identity(root), row));
        }
        if root.partition.is_some() {
            self.check_partition_constraint(root, &row.clone().into())?;
        }
        let mut table = Arc::clone(root);
        let mut routed_row = row;
        while table.partitioned.is_some() {
            let as_row: Row = routed_row.clone().into();
            let keys = self.partition_keys(&table, &as_row)?;
            let children = self.known_partitions(table.id)?;
            let admits = |child: &&Arc<Table>| {
                let bound = child.partition.as_ref();
                bound.is_some_and(|bound| bound.accepts(&keys))
            };
            let is_default = |child: &&Arc<Table>| child.partition == Some(PartitionBound::Default);
            let found = children.iter().find(admits);
            let Some(child) = found.or_else(|| children.iter().find(is_default)) else {
                return Err(no_partition(&table, &keys).into());
            };
            if !self.routed.locked.contains(&child.id) {
                self.lock_relation(child.id, LockMode::RowExclusive)?;
                self.routed.locked.push(child.id);
            }
            let leaf = Leaf {
                table: Arc::clone(child),
                map: column_map(&table, child),
            };
            routed_row = leaf.to_leaf_row(routed_row);
            // A partition that was attached in the meantime has narrowed the default partition.
            if found.is_none() && self.schema.children(table.id).len() != children.len() {
                self.check_partition_constraint(child, &routed_row.clone().into())?;
            }
            table = Arc::clone(child);
        }
        let leaf = Leaf {
            map: column_map(root, &table),
            table,
        };
        Ok((leaf, routed_row))
    }

    /// Returns the partitions that the statement routes rows to. Like the server's partition
    /// directory, they do not include one that is attached while the statement waits.
    fn known_partitions(&mut self, table: RelId) -> Result<Vec<Arc<Table>>, Stop> {
        let mut children = self.schema.children(table);
        let oid = |child: &Arc<Table>| Value::Int(child.id.0.into());
        if let Entry::Vacant(entry) = self.routed.directory.entry(table) {
            let current = || Ok(Value::Array(children.iter().map(oid).collect()));
            entry.insert(self.run.once_value(current)?);
        }
        if let Value::Array(known) = &self.routed.directory[&table]
            && known.len() != children.len()
        {
            children.retain(|child| known.contains(&oid(child)));
        }
        Ok(children)
    }

    fn partition_keys(&mut self, table: &Table, row: &Row) -> Result<Vec<Value>, Stop> {
        let Some(partitioning) = &table.partitioned else {
            return Ok(Vec::new());
        };
        let mut keys = Vec::with_capacity(partitioning.keys.len());
        for key in &partitioning.keys {
            keys.push(normalize(
                self.eval_on_row(&key.expr, row, EMPTY_SCOPE)?,
                key.ty,
            ));
        }
        Ok(keys)
    }

    /// Returns whether a row satisfies the bounds of a partition and of its ancestors.
    pub(super) fn satisfies_partition(&mut self, table: &Table, row: &Row) -> Result<bool, Stop> {
        let (Some(bound), Some(parent)) = (&table.partition, table.parents.first()) else {
            return Ok(true);
        };
        let parent = self.table(*parent);
        let row = to_ancestor_row(column_map(&parent, table).as_deref(), row);
        let keys = self.partition_keys(&parent, &row)?;
        let admitted = match bound {
            PartitionBound::Default => {
                let children = self.schema.children(parent.id);
                let mut others = children.iter().filter(|c| c.id != table.id);
                !others.any(|c| c.partition.as_ref().is_some_and(|b| b.accepts(&keys)))
            }
            bound => bound.accepts(&keys),
        };
        Ok(admitted && self.satisfies_partition(&parent, &row)?)
    }

    /// Returns 23514 if a row violates the partition constraint of the table that would store it.
    pub(super) fn check_partition_constraint(
        &mut self,
        table: &Table,
        row: &Row,
    ) -> Result<(), Stop> {
        self.lock_for_partition_constraint(table)?;
        if self.satisfies_partition(table, row)? {
            return Ok(());
        }
        Err(DbError::postgres(
            "23514",
            format!(
                "new row for relation \"{}\" violates partition constraint",
                table.name
            ),
        )
        .with_detail(format!(
            "Failing row contains ({}).",
            failing_row(table, row)
        ))
        .into())
    }

    /// Returns the ancestors of a partition, nearest first.
    pub(super) fn ancestors(&self, table: RelId) -> Vec<Arc<Table>> {
        let mut found = Vec::new();
        let mut at = self.schema.tables.get(&table);
        while let Some(table) = at
            && table.partition.is_some()
            && let Some(parent) = table.parents.first()
        {
            at = self.schema.tables.get(parent);
            found.extend(at.map(Arc::clone));
        }
        found
    }
}

fn no_partition(table: &Table, keys: &[Value]) -> DbError {
    let partitioning = table.partitioned.as_ref();
    let named = partitioning.map_or(&[][..], |p| &p.keys[..]);
    let texts: Vec<&str> = named.iter().map(|key| &*key.text).collect();
    let values: Vec<String> = named
        .iter()
        .zip(keys)
        .map(|(key, value)| output_text(value, key.ty))
        .collect();
    DbError::postgres(
        "23514",
        format!("no partition of relation \"{}\" found for row", table.name),
    )
    .with_detail(format!(
        "Partition key of the failing row contains ({}) = ({}).",
        texts.join(", "),
        values.join(", ")
    ))
}
