//! Fires triggers and applies their effects to the triggering statement.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::stack;
use rowlock_model::{Dialect, Row, Value};
use rowlock_sql_mysql_sqlite::bind_in_trigger;
use rowlock_sql_mysql_sqlite::catalog::{ConflictAction, Table};
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::exec::storage::{NewRow, Stop, StoredRow};
use rowlock_sql_mysql_sqlite::exec::{Executor, Outcome};
use rowlock_sql_mysql_sqlite::limits;
use rowlock_sql_mysql_sqlite::parse::Parsed;
use rowlock_sql_mysql_sqlite::plan::trigger::{Event, Time, Trigger};
use rowlock_sql_mysql_sqlite::plan::{Plan, PlanKind};
use rowlock_sql_mysql_sqlite::value::truth;

use crate::exec::Exec;

/// The row change for which triggers are fired.
pub(super) struct TriggerContext<'r> {
    pub(super) time: Time,
    pub(super) event: Event,
    /// The new values and rowid.
    pub(super) new: Option<(&'r [Value], i64)>,
    pub(super) old: Option<(&'r [Value], i64)>,
    /// The assigned columns.
    pub(super) changed: &'r [usize],
    /// The statement's conflict resolution, which its triggers inherit.
    pub(super) or: Option<ConflictAction>,
}

impl Exec<'_> {
    /// Checks that another trigger can start. SQLite runs a foreign key action as a trigger.
    pub(super) fn check_trigger_depth(&self) -> Result<(), Stop> {
        /// `SQLITE_MAX_TRIGGER_DEPTH`.
        const MAX_DEPTH: usize = 1_000;
        if self.depth as usize + self.firing.len() >= MAX_DEPTH {
            return Err(errors::sqlite(1, "too many levels of trigger recursion").into());
        }
        Ok(limits::work(self.image.schema.triggers.len())?)
    }

    /// Fires the matching triggers of a table. Returns `false` if one skips the row with
    /// `RAISE(IGNORE)`.
    pub(super) fn fire(
        &mut self,
        table: &Arc<Table>,
        firing: &TriggerContext<'_>,
    ) -> Result<bool, Stop> {
        let schema = Rc::clone(&self.image.schema);
        // The newest trigger fires first.
        for trigger in schema.triggers.iter().rev() {
            let assigned = |name: &Arc<str>| {
                let column = table.column(name);
                column.is_some_and(|column| firing.changed.contains(&column))
            };
            let fires = trigger.table.eq_ignore_ascii_case(&table.name)
                && trigger.time == firing.time
                && trigger.event == firing.event
                && (trigger.columns.is_empty() || trigger.columns.iter().any(assigned));
            // Without `PRAGMA recursive_triggers`, a trigger does not fire recursively.
            if fires
                && !self.firing.contains(&trigger.name)
                && !self.run_trigger(table, trigger, firing)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn run_trigger(
        &mut self,
        table: &Arc<Table>,
        trigger: &Trigger,
        firing: &TriggerContext<'_>,
    ) -> Result<bool, Stop> {
        self.check_trigger_depth()?;
        let mut rows = Vec::new();
        for side in [firing.new, firing.old] {
            match side {
                Some((values, rowid)) => {
                    rows.extend_from_slice(values);
                    rows.push(Value::Int(rowid));
                }
                None => rows.extend(vec![Value::Null; table.columns.len() + 1]),
            }
        }
        let args = std::mem::replace(&mut self.args, Cow::Owned(rows));
        let counts = self.counts;
        self.firing.push(Arc::clone(&trigger.name));
        let result = stack::grow(|| self.run_body(table, trigger, firing.or));
        self.firing.pop();
        self.args = args;
        let total_changes = self.counts.total_changes;
        // A trigger's changes count only towards `total_changes()`.
        self.counts = counts;
        self.counts.total_changes = total_changes;
        match result {
            Ok(()) => Ok(true),
            Err(_) if std::mem::take(&mut self.ignored) => Ok(false),
            Err(stop) => Err(stop),
        }
    }

    fn run_body(
        &mut self,
        table: &Arc<Table>,
        trigger: &Trigger,
        or: Option<ConflictAction>,
    ) -> Result<(), Stop> {
        if let Some(when) = &trigger.when {
            let found = self.run_trigger_statement(table, when, None)?;
            let value = found.rows.first().and_then(|row| row.first());
            if value.and_then(truth) != Some(true) {
                return Ok(());
            }
        }
        for part in &trigger.body {
            let outcome = self.run_trigger_statement(table, part, or)?;
            if !matches!(
                part.tree,
                rowlock_sql_mysql_sqlite::parse::ast::Statement::Query(_)
            ) {
                let changed = i64::try_from(outcome.changed).unwrap_or(i64::MAX);
                self.counts.changes = changed;
                self.counts.total_changes += changed;
            }
        }
        Ok(())
    }

    fn run_trigger_statement(
        &mut self,
        table: &Arc<Table>,
        part: &Parsed,
        or: Option<ConflictAction>,
    ) -> Result<Outcome, Stop> {
        let mut plan: Plan = bind_in_trigger(part, &self.image, table)?;
        match &mut plan.kind {
            PlanKind::Insert(insert) => insert.or = or.or(insert.or),
            PlanKind::Update(update) => update.or = or.or(update.or),
            _ => {}
        }
        Executor::new(self, Dialect::Sqlite).run(&plan)
    }

    /// Fires the `BEFORE UPDATE` triggers and returns the new row, in which they may have changed
    /// unassigned columns. Returns `None` if the row was deleted or must be skipped.
    pub(super) fn before_update(
        &mut self,
        table: &Arc<Table>,
        row: &StoredRow<i64>,
        new: NewRow,
        changed: &[usize],
        or: Option<ConflictAction>,
    ) -> Result<Option<NewRow>, Stop> {
        if self.image.schema.triggers.is_empty() {
            return Ok(Some(new));
        }
        let proceeds = self.fire(
            table,
            &TriggerContext {
                time: Time::Before,
                event: Event::Update,
                new: Some((&new.values, new.rowid.unwrap_or(row.id))),
                old: Some((&row.values, row.id)),
                changed,
                or,
            },
        )?;
        let Some(now) = self.image.row(table.id, row.id).filter(|_| proceeds) else {
            return Ok(None);
        };
        let mut new = new;
        for (column, value) in now.iter().enumerate() {
            if !changed.contains(&column) && table.rowid_alias != Some(column) {
                new.values[column] = value.clone();
            }
        }
        Ok(Some(new))
    }

    /// Deletes a row and fires its triggers. Returns `false` if the row is gone or a trigger skips
    /// it.
    pub(super) fn delete_with_triggers(
        &mut self,
        table: &Arc<Table>,
        rowid: i64,
    ) -> Result<bool, Stop> {
        let Some(old) = self.image.row(table.id, rowid).cloned() else {
            return Ok(false);
        };
        let firing = |time| TriggerContext {
            time,
            event: Event::Delete,
            new: None,
            old: Some((&old, rowid)),
            changed: &[],
            or: None,
        };
        if !self.fire(table, &firing(Time::Before))? {
            return Ok(false);
        }
        self.delete_row(table, rowid)?;
        self.fire(table, &firing(Time::After))
    }

    /// Fires the `AFTER INSERT` or `AFTER UPDATE` triggers of a row.
    pub(super) fn after_write(
        &mut self,
        table: &Arc<Table>,
        (new, rowid): (&Row, i64),
        old: Option<(&Row, i64)>,
        changed: &[usize],
        or: Option<ConflictAction>,
    ) -> Result<(), Stop> {
        let firing = TriggerContext {
            time: Time::After,
            event: if old.is_some() {
                Event::Update
            } else {
                Event::Insert
            },
            new: Some((new, rowid)),
            old: old.map(|(old, rowid)| (&old[..], rowid)),
            changed,
            or,
        };
        self.fire(table, &firing).map(|_| ())
    }
}
