//! SQL for claiming rows under the row-lock and lease strategies.

use std::sync::Arc;

use rowlock_model::{DbError, Dialect};

use super::LeaseClaim;
use super::batch::DONE;
use super::builder::SqlBuilder;
use super::order::OrderedQuery;
use crate::claim::Mutation;
use crate::claim::sql::{Arg, IdListStatement, SqlWriter, Statement};
use crate::claim::table::DeclarationError;

/// Returns whether `error` is the one that [`SqlBuilder::refuse_rounding`] raises.
pub(in crate::claim) fn has_refused_rounding(error: &DbError) -> bool {
    // This is `invalid_text_representation`.
    &*error.code == "22P02"
}

impl SqlBuilder<'_> {
    /// Writes a `WHERE` clause for the CTE `claimed` that makes the statement fail, and so undoes it, if
    /// the lease column has rounded a signed expiry without [`Arg::MayRound`]. Plain SQL cannot raise an
    /// error, so this casts a text to a number. The text appears in the server's log.
    pub(super) fn refuse_rounding(&self, w: &mut SqlWriter) {
        if let Some(expiry) = self.roundable_expiry() {
            w.raw(" WHERE CAST(CASE WHEN ").column("claimed", expiry);
            w.raw(" = ").arg(Arg::Expiry).raw(" OR ").arg(Arg::MayRound);
            w.raw(" THEN '1' ELSE 'the lease column rounds, so Rowlock claims in transactions'");
            w.raw(" END AS int) = 1");
        }
    }

    /// Writes a `SELECT` of the first claimable rows by priority, due time and id, optionally
    /// locking them. In a FIFO queue it can select only the first unfinished row.
    fn select_claimable(&self, w: &mut SqlWriter, columns: &[&Arc<str>], lock: bool) {
        w.raw("SELECT ").list(", ", columns, |w, column| {
            w.ident(column);
        });
        w.raw(" FROM ");
        self.table_name(w);
        let keyword = self.head(w, " WHERE ");
        let keyword = self.next_claimable(w, keyword);
        if self.finished > 0 && !mutated!(self.options.mutation, Mutation::ClaimBeforeAck) {
            // This condition is always true, but makes the acknowledgment run first. If that had to
            // wait while the statement already held newly claimed rows, workers could deadlock.
            w.raw(keyword)
                .raw("(SELECT count(*) FROM ")
                .raw(DONE)
                .raw(") >= 0");
        }
        self.order_by(w, "");
        w.limit();
        if lock {
            w.raw(" FOR UPDATE SKIP LOCKED");
        }
    }

    /// Builds the claim of the row-lock strategy.
    pub(super) fn lock_rows(&self) -> OrderedQuery {
        self.select_rows(!mutated!(self.options.mutation, Mutation::ClaimWithoutLock))
    }

    fn select_rows(&self, lock: bool) -> OrderedQuery {
        self.ordered(|part| part.build(|w| part.select_claimable(w, &self.columns(), lock)))
    }

    /// Builds the claim of the lease strategy, which locks the rows, writes the lease, and returns
    /// the rows' previous values.
    pub(super) fn claim_lease(&self, locked_until: &str) -> Result<LeaseClaim, DeclarationError> {
        let subquery = match self.options.mutation {
            _ if mutated!(self.options.mutation, Mutation::LimitInSubquery) => Some(("IN", true)),
            _ if mutated!(self.options.mutation, Mutation::PredicateOnlyInSubquery) => {
                Some(("=", false))
            }
            _ => None,
        };
        match (self.dialect, subquery) {
            (Dialect::Postgres, None) => Ok(LeaseClaim::Single(self.claim_with_cte(locked_until))),
            (Dialect::Postgres, Some((operator, lock))) => Ok(LeaseClaim::Single(
                self.claim_by_subquery(locked_until, operator, lock),
            )),
            (_, Some(_)) => Err(DeclarationError::Invalid(
                "the selected mutation (a deliberate bug) is only available on postgres; remove \
                 it, or use postgres"
                    .into(),
            )),
            // SQLite has one writer at a time, so nothing can change between the subquery and the
            // update.
            (Dialect::Sqlite, None) => Ok(LeaseClaim::Single(self.claim_by_subquery(
                locked_until,
                "IN",
                false,
            ))),
            (Dialect::MySql | Dialect::MariaDb, None) => Ok(self.claim_stamped(locked_until)),
        }
    }

    /// Builds the claim for PostgreSQL. The locking `SELECT` is in a CTE, which runs once. As an
    /// `IN` subquery it could be re-run for each row, applying the limit each time.
    fn claim_with_cte(&self, locked_until: &str) -> Statement {
        let id = &self.table.id;
        let columns = self.columns();
        let mut w = self.writer();
        w.raw("WITH candidate AS (");
        self.select_claimable(&mut w, &columns, true);
        w.raw("), claimed AS (");
        self.stamp(&mut w, locked_until);
        w.raw(" FROM candidate WHERE ").column("target", id);
        w.raw(" = ").column("candidate", id);
        w.raw(" RETURNING ").column("target", id);
        if let Some(expiry) = self.returned_expiry() {
            w.raw(", ").column("target", expiry);
        }
        w.raw(") SELECT ").list(", ", &columns, |w, column| {
            let is_new = Some(*column) == self.returned_expiry();
            w.column(if is_new { "claimed" } else { "candidate" }, column);
        });
        w.raw(" FROM candidate JOIN claimed ON ");
        w.column("claimed", id).raw(" = ").column("candidate", id);
        self.refuse_rounding(&mut w);
        self.order_by(&mut w, "candidate");
        w.finish()
    }

    /// Builds the statement that acknowledges the finished jobs and leases the next ones on
    /// PostgreSQL. It must be executed with this `limit`.
    pub(in crate::claim) fn ack_and_lease(
        &self,
        limit: i64,
    ) -> Result<Statement, DeclarationError> {
        let id = &self.table.id;
        let mut w = self.writer();
        w.raw("WITH ");
        self.done_cte(&mut w);
        w.raw("claimed AS (");
        self.stamp(&mut w, self.lease_column()?);
        self.where_selected(&mut w, limit == 1, |w| {
            self.select_claimable(w, &[id], true)
        });
        w.raw(" RETURNING ");
        self.columns_before_claim(&mut w, "target");
        w.raw(")");
        self.select_claimed_and_done(&mut w);
        Ok(w.finish())
    }

    /// Builds the claim for MySQL and MariaDB: a locking `SELECT`, then an `UPDATE` of the locked
    /// rows.
    fn claim_stamped(&self, locked_until: &str) -> LeaseClaim {
        let mut before = self.writer();
        self.stamp(&mut before, locked_until);
        before.raw(" WHERE ").column("target", &self.table.id);
        let mut after = self.writer();
        if !mutated!(self.options.mutation, Mutation::ClaimWithoutLease) {
            self.lease_free(&mut after, " AND ", locked_until);
        }
        LeaseClaim::Stamped {
            lock: self.select_rows(true),
            stamp: IdListStatement {
                before: before.finish(),
                after: after.finish(),
            },
        }
    }

    /// Writes an `UPDATE`, without its `WHERE` clause, that sets a new lease expiry and increments
    /// the attempt and fencing counters.
    fn stamp(&self, w: &mut SqlWriter, locked_until: &str) {
        w.raw("UPDATE ");
        self.table_name(w);
        w.raw(" AS target SET ").ident(locked_until).raw(" = ");
        self.expiry(w);
        for column in self.counter_columns() {
            w.raw(", ").ident(column).raw(" = ");
            if Some(column) == self.started_fence() {
                w.raw("greatest(").column("target", column).raw(", ");
                w.arg(Arg::FirstFence).raw(") + 1");
            } else {
                w.column("target", column).raw(" + 1");
            }
        }
    }

    /// Builds the statement that increments the counter of a row that a claim has just leased, if the
    /// lease column can lack digits. On MySQL and MariaDB, it affects no row if the column has them all.
    pub(super) fn recount(&self, locked_until: &str) -> Option<Statement> {
        let counter = self.fence.filter(|_| self.has_timestamps())?;
        Some(self.build(|w| {
            self.table_name(w.raw("UPDATE "));
            w.raw(" SET ").ident(counter).raw(" = ").ident(counter);
            self.where_held(w.raw(" + 1"), true);
            if self.is_innodb() {
                // This is the length of `2026-11-30 12:00:00.000000`.
                w.raw(" AND CHAR_LENGTH(").ident(locked_until).raw(") < 26");
            }
        }))
    }

    /// Builds a claim that is a single `UPDATE`, which selects its rows in a subquery. This is
    /// correct on SQLite, which has one writer at a time. On PostgreSQL it is used only to inject
    /// deliberate bugs, because it can claim more rows than the limit, or a row that another worker
    /// has just claimed.
    fn claim_by_subquery(&self, locked_until: &str, operator: &str, lock: bool) -> Statement {
        let id = &self.table.id;
        let mut w = self.writer();
        self.stamp(&mut w, locked_until);
        w.raw(" WHERE ").column("target", id);
        w.raw(" ").raw(operator).raw(" (");
        self.select_claimable(&mut w, &[id], lock);
        w.raw(") RETURNING ");
        // SQLite's RETURNING cannot refer to the alias of the updated table.
        let alias = match self.dialect {
            Dialect::Sqlite => "",
            _ => "target",
        };
        self.columns_before_claim(&mut w, alias);
        w.finish()
    }
}
