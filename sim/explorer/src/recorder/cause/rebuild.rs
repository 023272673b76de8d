//! Explains a statement that InnoDB failed because its table or index is newer than the snapshot of
//! its transaction (MySQL manual, "Consistent Nonlocking Reads").

use rowlock_model::Outcome;
use rowlock_model::cause::{Fact, Pattern};
use rowlock_model::inspection::{ServerState, TableState};

use super::results::{Found, Run};

/// The error `ER_TABLE_DEF_CHANGED`.
const TABLE_DEFINITION_CHANGED: &str = "1412";

/// Returns whether a table has an index that the commit with the number `created` has built.
fn has_index(state: &ServerState, table: &str, created: u64) -> bool {
    let tables = state.tables.iter().filter(|other| other.name == table);
    let mut indexes = tables.flat_map(|table| &table.indexes);
    indexes.any(|index| index.created == created)
}

impl Run<'_> {
    /// Explains the failure in step `failed` if it is MySQL's error "Table definition has changed".
    /// The explanation names the step that took the transaction's snapshot, and the later schema
    /// change that rebuilt the table or added an index.
    pub(super) fn outdated_snapshot(&self, failed: usize) -> Found {
        let outcome = &self.log.events[failed].outcome;
        if !matches!(outcome, Some(Outcome::Failed(e)) if &*e.code == TABLE_DEFINITION_CHANGED) {
            return None;
        }
        let session = self.session(failed)?;
        let snapshot_in = |state: &ServerState| {
            let mut transactions = state.transactions.iter();
            transactions
                .find(|transaction| transaction.session == session)?
                .snapshot
        };
        let earlier = self.trace.states.get(..=failed)?;
        let before = earlier.last()?;
        let number = snapshot_in(before)?;
        // The statement can reach the table through a view or a trigger, but locks it all the same.
        let after = self.trace.states.get(failed + 1)?;
        let is_locked = |table: &&TableState| {
            let mut locks = after.locks.iter();
            locks.any(|lock| lock.session == Some(session) && lock.object == table.name)
        };
        let is_named = |table: &&TableState| self.log.names(failed, &table.name);
        let tables = before.tables.iter();
        let used = tables.filter(|table| is_named(table) || is_locked(table));
        let changes = used.filter_map(|table| {
            let created = table.indexes.iter().map(|index| index.created);
            let created = created.filter(|created| *created > number).min()?;
            let lacks = |state: &ServerState| !has_index(state, &table.name, created);
            Some((earlier.iter().rposition(lacks)?, table))
        });
        let (change, table) = changes.min_by_key(|(step, table)| (!is_named(table), *step))?;
        let lacks_snapshot = |state: &ServerState| snapshot_in(state) != Some(number);
        let fact = Fact::Rebuilt {
            snapshot: earlier.iter().rposition(lacks_snapshot)?,
            change,
            table: table.name.clone(),
        };
        Some((Pattern::TableChanged, vec![fact, Fact::Failed(failed)]))
    }
}
