//! Executes `INSERT`, `UPDATE` and `DELETE` on a view through its `INSTEAD OF` triggers.
//!
//! The view's rows are read without locks and are not rechecked after a concurrent update. Only the
//! statements of the triggers write and lock rows.

use rowlock_model::Row;
use rowlock_sql_postgres::plan::catalog::{Table, Timing};
use rowlock_sql_postgres::plan::write::{Delete, Insert, Update};

use super::bound::{BoundRow, BoundRows, OuterScope};
use super::select::RowSink;
use super::trigger::{TriggerContext, TriggerOp, assigned_columns, matching_triggers};
use super::write::RowChange;
use super::{Exec, Flow, Stop};

impl Exec<'_> {
    /// Inserts one row. Returns the number of affected rows, which is 0 if a trigger skips it.
    pub(super) fn insert_into_view(
        &mut self,
        insert: &Insert,
        row: Row,
        outer: OuterScope<'_>,
        sink: RowSink<'_>,
    ) -> Result<u64, Stop> {
        let Some(row) = self.instead_of(&insert.table, TriggerOp::Insert, None, row)? else {
            return Ok(0);
        };
        let bound = [BoundRow::computed(row)];
        self.returning(&insert.returning, &bound, RowChange::Insert, outer, sink)?;
        Ok(1)
    }

    pub(super) fn update_view(
        &mut self,
        update: &Update,
        outer: OuterScope<'_>,
        sink: RowSink<'_>,
    ) -> Result<u64, Stop> {
        self.open_ctes(&update.with, outer);
        let columns = assigned_columns(&update.set);
        self.before_statement(&update.table, TriggerOp::Update, &columns)?;
        let mut affected = 0;
        self.source(&update.source, outer, None, &mut |exec, bound| {
            let mut bound = BoundRows::from(&*bound);
            let old = bound[0]
                .row
                .clone()
                .expect("the target of an update is bound");
            exec.bind_assigned_rows(update, &mut bound, outer)?;
            let new = exec.apply_assignments(&update.set, old.to_vec(), &bound, outer)?;
            if let Some(new) =
                exec.instead_of(&update.table, TriggerOp::Update, Some(&old), new.into())?
            {
                affected += 1;
                let old = std::mem::replace(&mut bound[0], BoundRow::computed(new));
                exec.returning(
                    &update.returning,
                    &bound,
                    RowChange::Update(old),
                    outer,
                    sink,
                )?;
            }
            Ok(Flow::Continue)
        })?;
        self.after_statement(&update.table, TriggerOp::Update, &columns);
        Ok(affected)
    }

    pub(super) fn delete_from_view(
        &mut self,
        delete: &Delete,
        outer: OuterScope<'_>,
        sink: RowSink<'_>,
    ) -> Result<u64, Stop> {
        self.open_ctes(&delete.with, outer);
        self.before_statement(&delete.table, TriggerOp::Delete, &[])?;
        let mut affected = 0;
        self.source(&delete.source, outer, None, &mut |exec, bound| {
            let old = bound[0]
                .row
                .clone()
                .expect("the target of a delete is bound");
            if exec
                .instead_of(&delete.table, TriggerOp::Delete, Some(&old), old.clone())?
                .is_some()
            {
                affected += 1;
                exec.returning(&delete.returning, bound, RowChange::Delete, outer, sink)?;
            }
            Ok(Flow::Continue)
        })?;
        self.after_statement(&delete.table, TriggerOp::Delete, &[]);
        Ok(affected)
    }

    /// Fires the triggers for one row. Each gets the result of the previous one as `NEW`. Returns
    /// the last result, or `None` as soon as a trigger returns NULL.
    fn instead_of(
        &mut self,
        view: &Table,
        action: TriggerOp,
        old: Option<&Row>,
        mut row: Row,
    ) -> Result<Option<Row>, Stop> {
        for trigger in matching_triggers(view, Timing::InsteadOf, true, action, &[]) {
            let firing = TriggerContext {
                trigger,
                table: view,
                action,
                old,
                new: (action != TriggerOp::Delete).then_some(&row),
            };
            match self.call_trigger(firing)? {
                Some(returned) => row = returned,
                None => return Ok(None),
            }
        }
        Ok(Some(row))
    }
}
