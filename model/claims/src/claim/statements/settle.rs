//! SQL for storing a job's outcome (settling it), such as an acknowledgment or a retry. Each
//! statement checks the token of the claim, except with the row-lock strategy, which needs none.

use std::sync::Arc;

use rowlock_model::Dialect;

use super::SettlementStatements;
use super::builder::SqlBuilder;
use crate::claim::Mutation;
use crate::claim::sql::{Arg, SqlWriter, Statement};
use crate::claim::table::{ClaimStrategy, DeadLetter};
use crate::claim::token::Clock;

impl SqlBuilder<'_> {
    pub(super) fn settlements(&self) -> SettlementStatements {
        SettlementStatements {
            done: vec![self.done()],
            retry: self.retry().into_iter().collect(),
            retry_after: self.retry_after().map(|statement| vec![statement]),
            dead_letter: self.dead_letter(),
        }
    }

    /// Returns whether the queue uses the lease strategy, in which storing a job's outcome must
    /// also clear its lease.
    pub(super) fn is_lease(&self) -> bool {
        self.options.strategy == ClaimStrategy::Lease
    }

    /// Returns the attempt column if a retry must increment it, which is the case with the row-lock
    /// strategy. With the other strategies, the claim has already incremented it.
    fn settlement_counter(&self) -> Option<&Arc<str>> {
        let attempt = self.table.attempt.as_ref();
        attempt.filter(|_| self.options.strategy == ClaimStrategy::RowLock)
    }

    fn where_settled(&self, w: &mut SqlWriter) {
        self.where_held(
            w,
            mutated!(self.options.mutation, Mutation::SettleWithoutToken),
        );
    }

    /// Builds an `UPDATE` that stores an outcome in the claimed row. `first` writes the first
    /// assignment, if any. With the lease strategy, the statement also clears the lease. With the
    /// row-lock strategy, it increments the attempt column if `count` is set.
    fn settle_update(&self, first: Option<&dyn Fn(&mut SqlWriter)>, count: bool) -> Statement {
        let mut w = self.writer();
        w.raw("UPDATE ");
        self.table_name(&mut w);
        w.raw(" SET ");
        let mut separator = "";
        if let Some(first) = first {
            first(&mut w);
            separator = ", ";
        }
        if let (true, Some(lease)) = (self.is_lease(), &self.table.locked_until) {
            w.raw(separator).ident(lease).raw(" = NULL");
        }
        if let (true, Some(attempt)) = (count, self.settlement_counter()) {
            w.raw(separator).ident(attempt).raw(" = ");
            w.ident(attempt).raw(" + 1");
        }
        self.where_settled(&mut w);
        w.finish()
    }

    /// Writes the `UPDATE` or `DELETE` that finishes rows, up to its `WHERE` clause.
    pub(super) fn finish_rows(&self, w: &mut SqlWriter) {
        let Some(processed_at) = &self.table.processed_at else {
            w.raw("DELETE FROM ");
            return self.table_name(w);
        };
        w.raw("UPDATE ");
        self.table_name(w);
        w.raw(" SET ").ident(processed_at).raw(" = ");
        self.now(w);
        if let (true, Some(lease)) = (self.is_lease(), &self.table.locked_until) {
            w.raw(", ").ident(lease).raw(" = NULL");
        }
    }

    /// Writes a predicate that holds only for the arguments of an acknowledgment on this table.
    ///
    /// Behind a pooler that does not track prepared statements, PostgreSQL can run another client's
    /// statement of the same name. Without this predicate, a retry could then finish its job. Advisory
    /// locks need a direct connection anyway.
    pub(super) fn require_intent(&self, w: &mut SqlWriter) {
        if self.dialect == Dialect::Postgres && self.options.strategy != ClaimStrategy::Advisory {
            let schema = self.table.schema.as_deref().unwrap_or_default();
            let name = schema.bytes().chain(self.table.name.bytes());
            let sum = name.fold(0_u32, |sum, byte| {
                sum.wrapping_mul(31).wrapping_add(byte.into())
            });
            // It is negative, so that it is unlikely to be an id, a counter or a time.
            let number = -i64::from(sum >> 1);
            w.raw(" AND ")
                .arg(Arg::Constant(number))
                .raw(&format!(" = {number}"));
        }
    }

    fn done(&self) -> Statement {
        let mut w = self.writer();
        self.finish_rows(&mut w);
        self.where_settled(&mut w);
        self.require_intent(&mut w);
        w.finish()
    }

    fn delete(&self) -> Statement {
        let mut w = self.writer();
        w.raw("DELETE FROM ");
        self.table_name(&mut w);
        self.where_settled(&mut w);
        w.finish()
    }

    fn retry(&self) -> Option<Statement> {
        (self.is_lease() || self.settlement_counter().is_some())
            .then(|| self.settle_update(None, true))
    }

    fn retry_after(&self) -> Option<Statement> {
        let due = self.table.retry_after.as_ref()?;
        let set = |w: &mut SqlWriter| {
            w.ident(due).raw(" = ");
            match self.options.clock {
                Clock::Host => {
                    w.arg(Arg::RetryAt);
                }
                Clock::Database => self.server_clock_plus(w, false, Arg::RetryIn, Arg::RetryMicros),
            };
        };
        Some(self.settle_update(Some(&set), true))
    }

    fn dead_letter(&self) -> Option<Vec<Statement>> {
        match self.table.dead_letter.as_ref()? {
            DeadLetter::Group(name) => {
                let group = self.table.group.as_ref()?;
                let set = |w: &mut SqlWriter| {
                    self.group_value(w.ident(group).raw(" = "), Arg::DeadGroup, Some(name));
                };
                Some(vec![self.settle_update(Some(&set), false)])
            }
            DeadLetter::Table(table) if self.dialect == Dialect::Postgres => {
                Some(vec![self.move_to(table)])
            }
            DeadLetter::Table(table) => Some(vec![self.copy_to(table), self.delete()]),
        }
    }

    /// Writes the list of columns that are copied to the dead-letter table.
    fn dead_letter_columns(&self, w: &mut SqlWriter) {
        let columns = std::iter::once(&self.table.id).chain(&self.table.payload);
        w.list(", ", columns, |w, column| {
            w.ident(column);
        });
    }

    /// Writes `INSERT INTO dead (columns) SELECT columns FROM `.
    fn insert_into(&self, w: &mut SqlWriter, dead: &str) {
        w.raw("INSERT INTO ");
        if let Some(schema) = &self.table.schema {
            w.ident(schema).raw(".");
        }
        w.ident(dead).raw(" (");
        self.dead_letter_columns(w);
        w.raw(") SELECT ");
        self.dead_letter_columns(w);
        w.raw(" FROM ");
    }

    /// Builds a single statement that moves the row to the dead-letter table (PostgreSQL).
    fn move_to(&self, dead: &str) -> Statement {
        let mut w = self.writer();
        w.raw("WITH gone AS (DELETE FROM ");
        self.table_name(&mut w);
        self.where_settled(&mut w);
        w.raw(" RETURNING ");
        self.dead_letter_columns(&mut w);
        w.raw(") ");
        self.insert_into(&mut w, dead);
        w.raw("gone");
        w.finish()
    }

    /// Builds a statement that copies the row to the dead-letter table. A separate `DELETE`
    /// follows.
    fn copy_to(&self, dead: &str) -> Statement {
        let mut w = self.writer();
        self.insert_into(&mut w, dead);
        self.table_name(&mut w);
        self.where_settled(&mut w);
        w.finish()
    }
}
