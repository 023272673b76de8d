//! Fires triggers (PostgreSQL manual, "Overview of Trigger Behavior").
//!
//! `BEFORE` row triggers see the row that is about to be written and may modify or skip it. For an
//! update or delete, the newest version of the old row is locked before they are called, and the
//! statement's predicate is rechecked if the row has changed. `AFTER` triggers are queued with the
//! foreign key checks and run at the end of the statement. Triggers of the same kind fire in name
//! order.

use std::sync::Arc;

use rowlock_model::{Row, Value};
use rowlock_sql_postgres::plan::catalog::{Table, Timing, Trigger};
use rowlock_sql_postgres::plan::expr;
pub(super) use rowlock_sql_postgres::plan::trigger::TriggerOp;
use rowlock_sql_postgres::plan::trigger::is_of_kind;
use smallvec::SmallVec;

use super::bound::{BoundRow, OuterScope};
use super::write::RowWriteResult;
use super::{Exec, Stop};
use crate::{Follow, LockOutcome, RelId, RowLock, VersionId, WaitPolicy, errors};

/// The context of one trigger invocation.
#[derive(Clone, Copy)]
pub(super) struct TriggerContext<'f> {
    /// The trigger.
    pub(super) trigger: &'f Trigger,
    /// The table that the trigger is defined on.
    pub(super) table: &'f Table,
    /// The operation that fired the trigger.
    pub(super) action: TriggerOp,
    /// `OLD`.
    pub(super) old: Option<&'f Row>,
    /// `NEW`.
    pub(super) new: Option<&'f Row>,
}

/// Returns the triggers of one kind in firing order. `set` lists the columns that an update
/// assigns.
pub(super) fn matching_triggers<'t>(
    table: &'t Table,
    timing: Timing,
    each_row: bool,
    action: TriggerOp,
    set: &[usize],
) -> Vec<&'t Trigger> {
    let applies = |t: &&Trigger| {
        is_of_kind(t, timing, each_row, action)
            && (action != TriggerOp::Update
                || t.columns.is_empty()
                || t.columns.iter().any(|c| set.contains(c)))
    };
    let mut found: Vec<&Trigger> = table.triggers.iter().filter(applies).collect();
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found
}

impl Exec<'_> {
    /// Fires statement-level `BEFORE` triggers.
    pub(super) fn before_statement(
        &mut self,
        table: &Table,
        action: TriggerOp,
        set: &[usize],
    ) -> Result<(), Stop> {
        if table.triggers.is_empty() {
            return Ok(());
        }
        let found = matching_triggers(table, Timing::Before, false, action, set);
        if found.is_empty() || self.statement_fired.contains(&(table.id, action)) {
            return Ok(());
        }
        self.statement_fired.push((table.id, action));
        for trigger in found {
            self.fire_for_statement(table, trigger, action)?;
        }
        Ok(())
    }

    /// Queues statement-level `AFTER` triggers. Pending entries for the same triggers are removed
    /// first, so each fires once, after all other work of the statement.
    pub(super) fn after_statement(&mut self, table: &Table, action: TriggerOp, set: &[usize]) {
        if table.triggers.is_empty() {
            return;
        }
        for trigger in matching_triggers(table, Timing::After, false, action, set) {
            self.unqueue_trigger(table, trigger, action);
            self.queue_trigger(table, trigger, action, None, None);
        }
    }

    pub(super) fn fire_for_statement(
        &mut self,
        table: &Table,
        trigger: &Trigger,
        action: TriggerOp,
    ) -> Result<(), Stop> {
        let firing = TriggerContext {
            trigger,
            table,
            action,
            old: None,
            new: None,
        };
        if self.trigger_applies(firing)? {
            self.call_trigger(firing)?;
        }
        Ok(())
    }

    /// Returns whether the trigger's `WHEN` condition is true.
    fn trigger_applies(&mut self, firing: TriggerContext<'_>) -> Result<bool, Stop> {
        let Some(when) = &firing.trigger.when else {
            return Ok(true);
        };
        let bind = |row: Option<&Row>| match row {
            Some(row) => BoundRow::computed(Row::clone(row)),
            None => BoundRow::default(),
        };
        let bound = [bind(firing.old), bind(firing.new)];
        let outer = OuterScope {
            params: &[],
            outer: None,
        };
        outer.with_scope(&bound, |scope| {
            Ok(expr::test(when, scope, self)? == Some(true))
        })
    }

    /// Fires row-level `BEFORE` triggers for an insert or update. Returns the row to write, or
    /// `None` if a trigger skips it.
    pub(super) fn before_row(
        &mut self,
        table: &Table,
        action: TriggerOp,
        set: &[usize],
        old: Option<&Row>,
        new: Vec<Value>,
    ) -> Result<Option<Vec<Value>>, Stop> {
        if table.triggers.is_empty() {
            return Ok(Some(new));
        }
        // The server checks a domain when it computes the value, before any trigger.
        self.check_domains(table, &new, false)?;
        let mut new: Row = new.into();
        for trigger in matching_triggers(table, Timing::Before, true, action, set) {
            let firing = TriggerContext {
                trigger,
                table,
                action,
                old,
                new: Some(&new),
            };
            if !self.trigger_applies(firing)? {
                continue;
            }
            match self.call_trigger(firing)? {
                Some(row) => new = row,
                None => return Ok(None),
            }
        }
        Ok(Some(new.to_vec()))
    }

    /// Fires row-level `BEFORE DELETE` triggers. Returns whether the row should be deleted.
    pub(super) fn before_delete(&mut self, table: &Table, old: &Row) -> Result<bool, Stop> {
        for trigger in matching_triggers(table, Timing::Before, true, TriggerOp::Delete, &[]) {
            let firing = TriggerContext {
                trigger,
                table,
                action: TriggerOp::Delete,
                old: Some(old),
                new: None,
            };
            if self.trigger_applies(firing)? && self.call_trigger(firing)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Queues `AFTER` triggers for a row that was written.
    pub(super) fn after_row(
        &mut self,
        table: &Table,
        action: TriggerOp,
        set: &[usize],
        old: Option<&Row>,
        new: Option<&Row>,
    ) -> Result<(), Stop> {
        if table.triggers.is_empty() {
            return Ok(());
        }
        if table.has_transition_tables() {
            self.capture_transition_rows(table, action, old, new);
        }
        for trigger in matching_triggers(table, Timing::After, true, action, set) {
            let firing = TriggerContext {
                trigger,
                table,
                action,
                old,
                new,
            };
            if self.trigger_applies(firing)? {
                self.queue_trigger(table, trigger, action, old, new);
            }
        }
        Ok(())
    }

    fn capture_transition_rows(
        &mut self,
        table: &Table,
        action: TriggerOp,
        old: Option<&Row>,
        new: Option<&Row>,
    ) {
        let key = (table.id, action);
        let at = self.changed.iter().position(|changed| changed.key == key);
        let at = at.unwrap_or_else(|| {
            let old = Vec::new();
            let new = Vec::new();
            self.changed.push(TransitionRows { key, old, new });
            self.changed.len() - 1
        });
        let row = |row: &Row| Value::Array(Exec::live_values(table, row).to_vec().into());
        self.changed[at].old.extend(old.map(row));
        self.changed[at].new.extend(new.map(row));
    }

    /// Locks the newest version of a row before its `BEFORE` update or delete triggers fire.
    /// Returns `Done` if `version` itself was locked, or `Newer` if the caller must recheck a newer
    /// version.
    pub(super) fn lock_for_trigger(
        &mut self,
        version: VersionId,
        strength: RowLock,
    ) -> Result<RowWriteResult, Stop> {
        let follow = Follow {
            to_newest: !self.uses_transaction_snapshot(),
            lock_newer_versions: false,
        };
        let outcome = self.store.lock_row(
            self.run,
            &self.snapshot,
            version,
            strength,
            WaitPolicy::Block,
            follow,
        )?;
        Ok(match outcome {
            LockOutcome::Locked => RowWriteResult::Done(version),
            LockOutcome::LockedNewer(newer) => RowWriteResult::Newer(newer),
            LockOutcome::Updated => return Err(errors::concurrent_update().into()),
            LockOutcome::Deleted if self.uses_transaction_snapshot() => {
                return Err(errors::concurrent_delete().into());
            }
            LockOutcome::SelfModified(cid) if cid != self.snapshot.cid => {
                return Err(errors::modified_by_current_command("updated").into());
            }
            LockOutcome::Deleted => RowWriteResult::Deleted,
            LockOutcome::SelfModified(_) => RowWriteResult::SelfModified,
            LockOutcome::Invisible => RowWriteResult::Skip,
            LockOutcome::WouldBlock => {
                unreachable!("a blocking lock request never returns WouldBlock")
            }
        })
    }

    /// Returns a row without the values of dropped columns.
    pub(super) fn live_values(table: &Table, row: &Row) -> Row {
        let live = table.columns.iter().zip(row.iter());
        live.filter(|(c, _)| !c.dropped)
            .map(|(_, value)| value.clone())
            .collect()
    }

    /// Returns a row with NULL placeholders for dropped columns.
    pub(super) fn stored_values(table: &Table, row: &Row) -> Row {
        let mut values = row.iter().cloned();
        let stored = table.columns.iter().map(|c| {
            if c.dropped {
                Value::Null
            } else {
                values.next().unwrap_or(Value::Null)
            }
        });
        stored.collect()
    }
}

/// The rows that a statement changed in one table, collected for transition tables.
#[derive(Clone, Debug)]
pub(super) struct TransitionRows {
    /// The table and the operation.
    pub(super) key: (RelId, TriggerOp),
    /// The old rows, each encoded as an array.
    pub(super) old: Vec<Value>,
    /// The new rows, each encoded as an array.
    pub(super) new: Vec<Value>,
}

/// Returns the target columns of the assignments.
pub(super) fn assigned_columns(
    set: &[rowlock_sql_postgres::plan::write::Assignment],
) -> SmallVec<usize, 4> {
    set.iter().map(|a| a.column).collect()
}

/// A trigger invocation queued until the end of the statement.
#[derive(Clone, Debug)]
pub(super) struct QueuedTrigger {
    /// The trigger.
    pub(super) trigger: Arc<Trigger>,
    /// The operation that fired the trigger.
    pub(super) action: TriggerOp,
    /// `OLD`.
    pub(super) old: Option<Row>,
    /// `NEW`.
    pub(super) new: Option<Row>,
}
