//! The referenced side of a foreign key: `NO ACTION`, `RESTRICT`, `CASCADE`, `SET NULL` and `SET
//! DEFAULT`. See [`super::foreign_key`] for the order of execution and the snapshots used.

use std::sync::Arc;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, PostgresVersion, Row, Value};
use rowlock_sql_postgres::plan::catalog::{ForeignKey, ReferentialAction, Table, Timing};
use rowlock_sql_postgres::plan::descendants;
use rowlock_sql_postgres::plan::types::convert::{Conversion, convert};
use rowlock_sql_postgres::plan::types::key::normalize;
use rowlock_sql_postgres::plan::write::Assignment;

use super::bound::OuterScope;
use super::foreign_key::{QueuedEvent, RowEvent, format_columns, format_values, search_key};
use super::partition::Leaf;
use super::trigger::TriggerOp;
use super::write::RowWriteResult;
use super::{Exec, Stop};
use crate::{LockMode, RelId, RowLock, VersionId, errors};

impl Exec<'_> {
    /// Runs the referential action for a parent row that was deleted or whose key may have changed.
    pub(super) fn parent_changed(
        &mut self,
        queued: &QueuedEvent,
        child: &Arc<Table>,
        key: &ForeignKey,
    ) -> Result<(), Stop> {
        let (old, new) = match &queued.event {
            RowEvent::Delete(old) => (old, None),
            RowEvent::Update(old, new) => (old, Some(new)),
            RowEvent::Insert(_) | RowEvent::Key(_) => return Ok(()),
        };
        let parent_leaf = self.store.version(queued.version).table;
        let old_values: Vec<Value> = key.parent_columns.iter().map(|c| old[*c].clone()).collect();
        if old_values.iter().any(Value::is_null) {
            return Ok(());
        }
        let action = match new {
            // A key that is equal but looks different, such as 1.0 and 1.00, has changed.
            Some(new) if key.parent_columns.iter().all(|c| old[*c] == new[*c]) => return Ok(()),
            Some(_) => key.on_update,
            None => key.on_delete,
        };
        let parent = self.table(key.parent);
        let sought = search_key(&parent, &key.parent_columns, &old_values);
        let assigned = || match new {
            None if !key.delete_set.is_empty() => key.delete_columns(),
            _ => key.columns.clone(),
        };
        match action {
            ReferentialAction::NoAction
                if self.is_deferred(&key.name, key.deferrable, key.deferred) =>
            {
                // If the table references itself, an update would be taken for that of a child.
                let mut removal = queued.clone();
                removal.event = RowEvent::Delete(Row::clone(old));
                self.defer(child, &key.name, &removal)
            }
            ReferentialAction::NoAction => self.no_action(child, key, old, parent_leaf),
            ReferentialAction::Restrict => {
                self.restrict(child, key, &old_values, parent_leaf, action)
            }
            ReferentialAction::Cascade => match new {
                None => self.cascade_delete(child, key, &sought),
                Some(new) => {
                    let mut set = Vec::with_capacity(key.columns.len());
                    for (c, p) in key.columns.iter().zip(&key.parent_columns) {
                        let to = child.columns[*c].declared;
                        let conversion = Conversion {
                            from: parent.columns[*p].declared.ty,
                            to: to.ty,
                            modifier: to.modifier,
                            explicit: false,
                            labels: None,
                        };
                        // The server converts the value only if there is a child to store it in.
                        let value = convert(&new[*p], conversion).map_err(|_| {
                            let feature =
                                "a cascading key that does not fit the referencing column";
                            DbError::unsupported(feature, None)
                        })?;
                        set.push((*c, value));
                    }
                    self.set_children(child, key, &sought, set)
                }
            },
            ReferentialAction::SetNull => {
                let set = assigned().iter().map(|c| (*c, Value::Null)).collect();
                self.set_children(child, key, &sought, set)
            }
            ReferentialAction::SetDefault => {
                let outer = OuterScope {
                    params: &[],
                    outer: None,
                };
                let mut set = Vec::new();
                for c in &assigned() {
                    let value = match &child.columns[*c].default {
                        Some(default) => self.evaluate(default, &[], outer)?,
                        None => Value::Null,
                    };
                    set.push((*c, value));
                }
                self.set_children(child, key, &sought, set)?;
                self.no_action(child, key, old, parent_leaf)
            }
        }
    }

    /// NO ACTION: fails if children remain, unless another parent row now has the key.
    /// `parent_leaf` is the table that stored the row.
    pub(super) fn no_action(
        &mut self,
        child: &Arc<Table>,
        key: &ForeignKey,
        old: &Row,
        parent_leaf: RelId,
    ) -> Result<(), Stop> {
        let values: Vec<Value> = key.parent_columns.iter().map(|c| old[*c].clone()).collect();
        let parent = self.table(key.parent);
        if self.lock_parent(&parent, key, &values)? {
            return Ok(());
        }
        self.restrict(
            child,
            key,
            &values,
            parent_leaf,
            ReferentialAction::NoAction,
        )
    }

    /// Fails with a foreign key violation (23503) if a child row has these values. Since
    /// PostgreSQL 18, `RESTRICT` has its own error (23001).
    fn restrict(
        &mut self,
        child: &Arc<Table>,
        key: &ForeignKey,
        values: &[Value],
        parent_leaf: RelId,
        action: ReferentialAction,
    ) -> Result<(), Stop> {
        let parent = self.table(key.parent);
        let sought = &search_key(&parent, &key.parent_columns, values);
        let leaves = self.lock_child_leaves(child, key, sought, LockMode::RowShare)?;
        let found = self.nested(true, |exec| {
            for (leaf, columns) in &leaves {
                let candidates = exec.candidate_children(&leaf.table, columns, sought)?;
                if exec.lock_matching(&candidates, columns, sought)? {
                    return Ok(true);
                }
            }
            Ok(false)
        })?;
        if !found {
            return Ok(());
        }
        let columns = format_columns(&parent, &key.parent_columns);
        let formatted = format_values(&parent, &key.parent_columns, values);
        let table = Arc::clone(&self.table(parent_leaf).name);
        let name = self.key_name_for(key, parent_leaf);
        let error = match (action, self.store.server_version >= PostgresVersion::V18) {
            (ReferentialAction::Restrict, true) => errors::restrict_violation,
            _ => errors::foreign_key_still_referenced,
        };
        Err(error(&table, &name, &columns, &formatted, &child.name).into())
    }

    /// Returns the name of the constraint that implements `key` for a table on its referenced side. A
    /// key that references a partitioned table has one constraint per partition.
    pub(super) fn key_name_for(&self, key: &ForeignKey, referenced: RelId) -> Arc<str> {
        let partitions = descendants(&*self.schema, &self.table(key.parent));
        let separator = if self.store.server_version >= PostgresVersion::V18 {
            "_"
        } else {
            ""
        };
        match partitions.iter().position(|t| t.id == referenced) {
            Some(n) if n > 0 => format!("{}{separator}{n}", key.name).into(),
            _ => Arc::clone(&key.name),
        }
    }

    /// Locks and returns the tables that can hold child rows.
    fn lock_child_leaves(
        &mut self,
        child: &Arc<Table>,
        key: &ForeignKey,
        values: &[Value],
        mode: LockMode,
    ) -> Result<Vec<(Leaf, Vec<usize>)>, Stop> {
        self.lock_with_indexes(child, mode)?;
        let leaves = self.candidate_leaves(child, &key.columns, values)?;
        self.lock_partitions(child, &leaves, mode)?;
        Ok(leaves)
    }

    /// Returns the row versions that may be children with these values.
    fn candidate_children(
        &mut self,
        child: &Table,
        columns: &[usize],
        values: &[Value],
    ) -> Result<Vec<VersionId>, Stop> {
        let index = child.indexes.iter().find(|index| {
            index.predicate.is_none()
                && index.is_valid
                && !matches!(
                    index.method,
                    rowlock_sql_postgres::plan::catalog::IndexMethod::Unsearched(_)
                )
                && index
                    .keys
                    .first()
                    .and_then(|k| k.column)
                    .is_some_and(|c| columns.contains(&c))
        });
        let Some(index) = index.filter(|_| !self.avoids_indexes(child)) else {
            let was_order_independent = self.store.begin_order_sensitive();
            let items = self.store.scan(child.id);
            self.store.is_order_independent = was_order_independent;
            self.record_seq_scan(child.id, &items)?;
            return Ok(items.to_vec());
        };
        let prefix: Vec<Value> = index
            .keys
            .iter()
            .map_while(|k| {
                let at = columns.iter().position(|c| Some(*c) == k.column)?;
                Some(normalize(values[at].clone(), k.ty))
            })
            .collect();
        let was_order_independent = self.store.begin_order_sensitive();
        let found = self.store.index_lookup(index.id, &prefix, false);
        self.store.is_order_independent = was_order_independent;
        self.record_index_lookup(index.id, &prefix, &found)?;
        Ok(found)
    }

    fn cascade_delete(
        &mut self,
        child: &Arc<Table>,
        key: &ForeignKey,
        values: &[Value],
    ) -> Result<(), Stop> {
        reject_transition_tables(child)?;
        let leaves = self.lock_child_leaves(child, key, values, LockMode::RowExclusive)?;
        self.nested(true, |exec| {
            exec.before_statement(child, TriggerOp::Delete, &[])?;
            for (leaf, columns) in &leaves {
                for version in exec.candidate_children(&leaf.table, columns, values)? {
                    exec.delete_child(&leaf.table, key, columns, values, version)?;
                }
            }
            exec.after_statement(child, TriggerOp::Delete, &[]);
            Ok(())
        })
    }

    fn delete_child(
        &mut self,
        child: &Table,
        key: &ForeignKey,
        columns: &[usize],
        values: &[Value],
        mut version: VersionId,
    ) -> Result<(), Stop> {
        if !self.is_child(version, columns, values)? {
            return Ok(());
        }
        self.trace_cascade(key.parent, version, true);
        if child.has_triggers(Timing::Before, true, TriggerOp::Delete) {
            match self.lock_for_trigger(version, RowLock::Update)? {
                RowWriteResult::Done(_) => {}
                RowWriteResult::Newer(newer) if self.row_has_values(newer, columns, values) => {
                    version = newer
                }
                _ => return Ok(()),
            }
            let old = Row::clone(self.store.row(version));
            if !self.before_delete(child, &old)? {
                return Ok(());
            }
        }
        while let RowWriteResult::Newer(newer) = self.remove(child, version)? {
            if !self.row_has_values(newer, columns, values) {
                break;
            }
            version = newer;
        }
        Ok(())
    }

    fn set_children(
        &mut self,
        child: &Arc<Table>,
        key: &ForeignKey,
        values: &[Value],
        set: Vec<(usize, Value)>,
    ) -> Result<(), Stop> {
        let keys = child.partitioned.iter().flat_map(|p| &p.keys);
        let mut keys = keys.filter_map(|k| k.column);
        if keys.any(|k| set.iter().any(|(column, _)| *column == k)) {
            return Err(DbError::unsupported(
                "a foreign key action that sets a partition key",
                None,
            )
            .into());
        }
        let assignments: Vec<Assignment> = set
            .iter()
            .map(|(column, value)| Assignment {
                column: *column,
                value: rowlock_sql_postgres::plan::expr::Expr::Const(value.clone()),
            })
            .collect();
        let columns_set = super::trigger::assigned_columns(&assignments);
        reject_transition_tables(child)?;
        let leaves = self.lock_child_leaves(child, key, values, LockMode::RowExclusive)?;
        self.nested(true, |exec| {
            exec.before_statement(child, TriggerOp::Update, &columns_set)?;
            for (leaf, columns) in &leaves {
                let set = leaf.to_leaf_assignments(&assignments);
                for version in exec.candidate_children(&leaf.table, columns, values)? {
                    exec.set_child(&leaf.table, key, columns, values, &set, version)?;
                }
            }
            exec.after_statement(child, TriggerOp::Update, &columns_set);
            Ok(())
        })
    }

    fn set_child(
        &mut self,
        child: &Table,
        key: &ForeignKey,
        columns: &[usize],
        values: &[Value],
        set: &[Assignment],
        mut version: VersionId,
    ) -> Result<(), Stop> {
        let outer = OuterScope {
            params: &[],
            outer: None,
        };
        if !self.is_child(version, columns, values)? {
            return Ok(());
        }
        self.trace_cascade(key.parent, version, false);
        let assigned = super::trigger::assigned_columns(set);
        if child.has_triggers(Timing::Before, true, TriggerOp::Update) {
            let strength = super::write::lock_mode_for_assignments(child, set);
            match self.lock_for_trigger(version, strength)? {
                RowWriteResult::Done(_) => {}
                RowWriteResult::Newer(newer) if self.row_has_values(newer, columns, values) => {
                    version = newer
                }
                _ => return Ok(()),
            }
        }
        loop {
            let old = Row::clone(self.store.row(version));
            let row = self.apply_assignments(set, old.to_vec(), &[], outer)?;
            let op = TriggerOp::Update;
            let Some(row) = self.before_row(child, op, &assigned, Some(&old), row)? else {
                return Ok(());
            };
            let row = self.finish_row(child, row, outer)?;
            match self.replace(child, set, version, row, outer)? {
                RowWriteResult::Newer(newer) if self.row_has_values(newer, columns, values) => {
                    version = newer
                }
                _ => return Ok(()),
            }
        }
    }

    /// Returns whether a row version is a child that a referential action applies to.
    fn is_child(
        &mut self,
        version: VersionId,
        columns: &[usize],
        values: &[Value],
    ) -> Result<bool, Stop> {
        interrupt::check()?;
        if !self.row_has_values(version, columns, values)
            || !self.store.visible(self.session, &self.snapshot, version)
        {
            return Ok(false);
        }
        if self.uses_transaction_snapshot()
            && let Some(snapshot) = self.transaction_snapshot()
            && !self.store.visible(self.session, &snapshot, version)
        {
            return Err(errors::concurrent_update().into());
        }
        Ok(true)
    }
}

/// Rejects cascading into a table with transition tables. Each cascade would be a separate
/// statement with its own transition tables, which is not modeled.
fn reject_transition_tables(child: &Table) -> Result<(), Stop> {
    if !child.has_transition_tables() {
        return Ok(());
    }
    let subject = "transition tables for rows that a foreign key action changes";
    Err(DbError::unsupported(subject, None).into())
}
