//! SQL for acknowledging several rows in one statement.

use rowlock_model::Dialect;

use super::SqlOptions;
use super::builder::SqlBuilder;
use crate::claim::Mutation;
use crate::claim::sql::{Arg, SqlWriter, Statement};
use crate::claim::table::{ClaimStrategy, DeclarationError, Table};

/// The maximum number of rows per statement. It bounds the number of parameters, and the number of
/// distinct statements that a connection prepares.
pub(in crate::claim) const MAX_BATCH_ROWS: usize = 100;

/// Builds the statement that acknowledges `rows` rows. With the lease strategy, it affects only the
/// rows whose token matches, and returns their ids on PostgreSQL and SQLite.
pub(in crate::claim) fn ack_batch(
    dialect: Dialect,
    table: &Table,
    options: SqlOptions,
    rows: usize,
) -> Result<Statement, DeclarationError> {
    let builder = SqlBuilder::new(dialect, table, options)?;
    let mut w = builder.writer();
    if options.strategy == ClaimStrategy::Lease {
        builder.ack_leases(&mut w, builder.lease_column()?, rows);
    } else {
        builder.finish_rows(&mut w);
        builder.where_listed(&mut w, rows);
    }
    Ok(w.finish())
}

impl SqlBuilder<'_> {
    /// Writes the statement that acknowledges a batch of leased rows. Two batches can contain the
    /// same rows, after a lease has expired or a batch is sent again. To avoid a deadlock between
    /// them, every batch locks its rows in id order.
    fn ack_leases(&self, w: &mut SqlWriter, locked_until: &str, rows: usize) {
        let id = &self.table.id;
        match self.dialect {
            // UPDATE and DELETE have no ORDER BY, so a SELECT locks the rows first. If it has to
            // wait for a row, FOR UPDATE evaluates the token condition again on the new version.
            Dialect::Postgres => {
                w.raw("WITH held AS (SELECT ").ident(id).raw(" FROM ");
                self.table_name(w);
                self.where_all_held(w, locked_until, rows);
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
                self.where_all_held(w, locked_until, rows);
                w.raw(" ORDER BY ").ident(id);
            }
            Dialect::Sqlite => {
                self.finish_rows(w);
                self.where_all_held(w, locked_until, rows);
                w.raw(" RETURNING ").ident(id);
            }
        }
    }

    fn where_listed(&self, w: &mut SqlWriter, rows: usize) {
        w.raw(" WHERE ").ident(&self.table.id).raw(" IN (");
        w.list(", ", 0..rows, |w, row| {
            w.arg(Arg::BatchId(row)).raw(self.id_cast());
        });
        w.raw(")");
    }

    /// Writes a `WHERE` clause that matches each row of a batch only if the row still has the lease
    /// token with which this worker claimed it.
    ///
    /// The tokens are compared in a `CASE`. Unlike a chain of `OR`, it does not make the expression
    /// deeply nested, and it leaves the id as the only column for which the planner can choose an
    /// index. That matters because InnoDB locks rows in the order of the chosen index, and all
    /// batches must lock in id order.
    fn where_all_held(&self, w: &mut SqlWriter, locked_until: &str, rows: usize) {
        self.where_listed(w, rows);
        if mutated!(self.options.mutation, Mutation::SettleWithoutToken) {
            return;
        }
        let (token, held): (&str, fn(usize) -> Arg) = match self.fence {
            Some(fence) => (fence, Arg::BatchFence),
            None => (locked_until, Arg::BatchExpiry),
        };
        if mutated!(self.options.mutation, Mutation::BatchMixesTokens) {
            w.raw(" AND ").ident(token).raw(" IN (");
            w.list(", ", 0..rows, |w, row| {
                w.arg(held(row));
            });
            w.raw(")");
            return;
        }
        // A released row keeps the last holder's fencing token until it is claimed again, so also
        // require that the row is leased.
        w.raw(" AND CASE WHEN ").ident(locked_until);
        w.raw(" IS NULL THEN FALSE");
        for row in 0..rows {
            w.raw(" WHEN ").ident(&self.table.id).raw(" = ");
            w.arg(Arg::BatchId(row)).raw(self.id_cast()).raw(" THEN ");
            w.ident(token).raw(" = ").arg(held(row));
        }
        w.raw(" END");
    }
}
