//! Decides which targets of a write with a join are changed while the join is still running.
//!
//! The rows of the other targets are changed after the join. The difference shows if the join waits for a lock, since
//! the changes so far have locked their index records, and count toward the weight of the transaction in a deadlock.
//! The rules are those of `safe_update_on_fly` in the servers' `sql_update.cc`, and of the immediate deletion
//! in `sql_delete.cc`.

use rowlock_model::Dialect;

use super::Executor;
use super::storage::{AccessPlan, Storage};
use super::write::stored_table;
use crate::plan::query::KeyOp;
use crate::plan::{Delete, Update};

impl<S: Storage> Executor<'_, S> {
    /// Returns the first table of the join, if it is a target of which no change can affect the rest of the scan.
    pub(super) fn immediately_updated(
        &self,
        update: &Update,
        choice: &AccessPlan,
    ) -> Option<usize> {
        let [first, _, ..] = choice.order[..] else {
            return None;
        };
        if self.dialect == Dialect::Sqlite
            || !update.targets.contains(&first)
            || update.targets_read_elsewhere.contains(&first)
        {
            return None;
        }
        let entry = &update.source.range[first];
        if entry.has_constant_unique_key() {
            return Some(first);
        }
        let access = &choice.access[first];
        let mut own = update.set.clone();
        own.retain(|assignment| assignment.entry == first);
        let changed = Vec::from_iter(own.iter().filter_map(|assignment| assignment.column));
        let mut operators = access.conditions.iter().map(|at| entry.conditions[*at].op);
        let is_lookup = !access.conditions.is_empty()
            && operators.all(|op| matches!(op, KeyOp::Eq | KeyOp::Is | KeyOp::IsNull));
        let waits_for_old_values = self.dialect == Dialect::MariaDb
            && !is_lookup
            && update.set.iter().any(|it| it.reads_column_of(&own));
        let table = stored_table(&entry.kind);
        let moves_rows = self.storage.must_collect_first(table, access, &changed);
        (!waits_for_old_values && !moves_rows).then_some(first)
    }

    /// Returns the targets that only tables with a constant key precede in the join. MariaDB takes only the first.
    pub(super) fn immediately_deleted(&self, delete: &Delete, choice: &AccessPlan) -> Vec<usize> {
        let mut targets = Vec::new();
        if choice.order.len() < 2 || !delete.targets_read_elsewhere.is_empty() {
            return targets;
        }
        for entry in &choice.order {
            if delete.targets.contains(entry) {
                targets.push(*entry);
            }
            if !delete.source.range[*entry].has_constant_unique_key() {
                break;
            }
        }
        if self.dialect == Dialect::MariaDb {
            targets.truncate(1);
        }
        targets
    }
}
