//! SQL for acknowledging several rows in one statement.

use std::ops::Range;

use rowlock_model::Dialect;

use super::SqlOptions;
use super::builder::SqlBuilder;
use crate::claim::Mutation;
use crate::claim::sql::{Arg, Params, SqlWriter, Statement, TokenPart};
use crate::claim::table::{ClaimStrategy, DeclarationError, Table};

/// The maximum number of rows per statement. It bounds the number of parameters, and the number of
/// distinct statements that a connection prepares.
pub(in crate::claim) const MAX_BATCH_ROWS: usize = 100;

/// The maximum number of rows in the statement of [`ack_locked_rows`](SqlBuilder::ack_locked_rows).
/// A join may have 61 tables, but the server's time per table grows with their number.
pub(in crate::claim) const MAX_JOINED_ROWS: usize = 20;

/// The name of the CTE with the ids that a statement acknowledges while it also claims. The prefix
/// keeps the name from hiding the user's table.
pub(super) const DONE: &str = "rowlock_done";

/// Builds the statement that acknowledges the batch in `params`. It affects only the rows whose token
/// matches. With the lease strategy, it returns their ids on PostgreSQL and SQLite.
pub(in crate::claim) fn ack_batch(
    dialect: Dialect,
    table: &Table,
    options: SqlOptions,
    params: &Params,
) -> Result<Statement, DeclarationError> {
    let builder = SqlBuilder::new(dialect, table, options)?.with_tokens(&params.batch_tokens);
    let rows = params.batch_ids.len();
    let mut w = builder.writer();
    if options.strategy == ClaimStrategy::Lease {
        builder.ack_leases(&mut w, rows);
    } else if options.strategy == ClaimStrategy::RowLock && builder.is_innodb() {
        builder.ack_locked_rows(&mut w, rows);
    } else {
        builder.finish_rows(&mut w);
        builder.where_all_held(&mut w, rows);
    }
    Ok(w.finish())
}

impl SqlBuilder<'_> {
    /// Writes the statement that acknowledges a batch of leased rows. Two batches can contain the
    /// same rows, after a lease has expired or a batch is sent again. To avoid a deadlock between
    /// them, every batch locks its rows in id order.
    fn ack_leases(&self, w: &mut SqlWriter, rows: usize) {
        let id = &self.table.id;
        match self.dialect {
            // UPDATE and DELETE have no ORDER BY, so a SELECT locks the rows first. If it has to
            // wait for a row, FOR UPDATE evaluates the token condition again on the new version.
            Dialect::Postgres => {
                w.raw("WITH held AS (SELECT ").ident(id).raw(" FROM ");
                self.table_name(w);
                self.where_all_held(w, rows);
                w.raw(" ORDER BY ").ident(id).raw(" FOR UPDATE), done AS (");
                self.finish_rows(w);
                w.raw(" WHERE ").ident(id).raw(" IN (SELECT ").ident(id);
                w.raw(" FROM held) RETURNING ").ident(id);
                // Sort the ids. The order of RETURNING depends on the query plan, and a replay of a
                // simulated run on a real server must return the same result.
                w.raw(") SELECT ").ident(id);
                w.raw(" FROM done ORDER BY ").ident(id);
            }
            Dialect::MySql | Dialect::MariaDb => {
                self.finish_rows(w);
                self.where_all_held(w, rows);
                w.raw(" ORDER BY ").ident(id);
            }
            Dialect::Sqlite => {
                self.finish_rows(w);
                self.where_all_held(w, rows);
                w.raw(" RETURNING ").ident(id);
            }
        }
    }

    /// Writes the statement that acknowledges a batch of locked rows on MySQL and MariaDB. It must not
    /// read any other row, because another claim may have locked that row until its handlers end.
    ///
    /// For a list of ids, or a join with a derived table of ids, the optimizer may prefer to scan a
    /// small table, and `FORCE INDEX` would need the name of the index. The statement therefore joins
    /// the table with itself, once for each row. A table whose unique key equals a constant is read
    /// through that key before the optimizer compares any costs.
    fn ack_locked_rows(&self, w: &mut SqlWriter, rows: usize) {
        let aliases = Vec::from_iter((0..rows).map(|row| format!("job_{row}")));
        let tables = |w: &mut SqlWriter| {
            // If the id's index is not unique, this spares the optimizer the search for a join order.
            w.list(" STRAIGHT_JOIN ", &aliases, |w, alias| {
                self.table_name(w);
                w.raw(" AS ").raw(alias);
            });
        };
        if let Some(processed_at) = &self.table.processed_at {
            tables(w.raw("UPDATE "));
            w.raw(" SET ").list(", ", &aliases, |w, alias| {
                self.now(w.column(alias, processed_at).raw(" = "));
            });
        } else {
            tables(w.raw("DELETE ").raw(&aliases.join(", ")).raw(" FROM "));
        }
        w.raw(" WHERE ").list(" AND ", 0..rows, |w, row| {
            w.column(&aliases[row], &self.table.id);
            w.raw(" = ").arg(Arg::BatchId(row));
        });
    }

    /// Writes the CTE [`DONE`], which acknowledges the finished jobs on PostgreSQL, and a comma.
    ///
    /// A leased row that another session has locked is skipped, and is acknowledged separately
    /// afterward. Waiting for it here would use up the new leases, whose expiry is already computed,
    /// and which the heartbeat can renew only after this statement has committed.
    pub(super) fn done_cte(&self, w: &mut SqlWriter) {
        let id = &self.table.id;
        w.raw(DONE).raw(" AS (");
        self.finish_rows(w);
        if self.is_lease() {
            self.where_selected(w, self.finished == 1, |w| {
                w.raw("SELECT ").ident(id).raw(" FROM ");
                self.table_name(w);
                self.where_all_held(w, self.finished);
                w.raw(" FOR UPDATE");
                if !mutated!(self.options.mutation, Mutation::ClaimBeforeAck) {
                    w.raw(" SKIP LOCKED");
                }
            });
        } else {
            self.where_all_held(w, self.finished);
        }
        w.raw(" RETURNING ").ident(id).raw("), ");
    }

    /// Writes a `WHERE` clause for PostgreSQL that matches the ids from the query `select`. Unlike
    /// with `IN`, that query runs exactly once. The planner expects ten rows from an array, and then
    /// prefers to scan a small table, so a query for a single row is compared directly.
    pub(super) fn where_selected(
        &self,
        w: &mut SqlWriter,
        is_single_row: bool,
        select: impl FnOnce(&mut SqlWriter),
    ) {
        w.raw(" WHERE ").ident(&self.table.id);
        w.raw(if is_single_row {
            " = ("
        } else {
            " = ANY (ARRAY("
        });
        select(w);
        w.raw(if is_single_row { ")" } else { "))" });
    }

    /// Writes the main query of a statement that acknowledges and claims. It returns the rows of
    /// the CTE `claimed` and the ids of [`DONE`]. An additional last column is true for the latter.
    pub(super) fn select_claimed_and_done(&self, w: &mut SqlWriter) {
        self.refuse_rounding(w.raw(" SELECT *, FALSE FROM claimed"));
        w.raw(" UNION ALL SELECT ").ident(&self.table.id);
        w.raw(&", NULL".repeat(self.columns().len() - 1));
        w.raw(", TRUE FROM ").raw(DONE);
        self.order_by(w, "");
    }

    /// Writes a `WHERE` clause that matches the ids at the indexes `rows` of a batch.
    pub(super) fn where_listed(&self, w: &mut SqlWriter, rows: Range<usize>) {
        w.raw(" WHERE ").ident(&self.table.id).raw(" IN ");
        self.id_list(w, rows);
    }

    /// Writes the ids at the indexes `rows` of a batch, in parentheses.
    pub(super) fn id_list(&self, w: &mut SqlWriter, rows: Range<usize>) {
        w.raw("(").list(", ", rows, |w, row| {
            w.arg(Arg::BatchId(row)).raw(self.id_cast());
        });
        w.raw(")");
    }

    /// Writes a `WHERE` clause that matches each row of a batch only if the row still has the
    /// token with which this worker claimed it, if claims have a token.
    ///
    /// The tokens are compared in a `CASE`. Unlike a chain of `OR`, it does not make the expression
    /// deeply nested, and it leaves the id as the only column for which the planner can choose an
    /// index. That matters because InnoDB locks rows in the order of the chosen index, and all
    /// batches must lock in id order.
    fn where_all_held(&self, w: &mut SqlWriter, rows: usize) {
        self.where_listed(w, 0..rows);
        self.require_intent(w);
        if !self.has_token() || mutated!(self.options.mutation, Mutation::SettleWithoutToken) {
            return;
        }
        if mutated!(self.options.mutation, Mutation::BatchMixesTokens)
            && let Some(column) = self.fence.or(self.table.locked_until.as_ref())
        {
            let part = self.fence.map_or(TokenPart::Latest, |_| TokenPart::Fence);
            w.raw(" AND ").ident(column).raw(" IN (");
            w.list(", ", 0..rows, |w, row| {
                w.arg(Arg::BatchHeld(row, part));
            });
            w.raw(")");
            return;
        }
        if self.shares_token {
            self.token_matches(w.raw(" AND CASE WHEN "), |part| Arg::BatchHeld(0, part));
            w.raw(" THEN TRUE END");
            return;
        }
        w.raw(" AND CASE");
        for row in 0..rows {
            w.raw(" WHEN ").ident(&self.table.id).raw(" = ");
            w.arg(Arg::BatchId(row)).raw(self.id_cast()).raw(" THEN ");
            self.token_matches(w, |part| Arg::BatchHeld(row, part));
        }
        w.raw(" END");
    }
}
