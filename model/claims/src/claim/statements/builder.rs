//! What the texts of all forms have in common.

use std::sync::Arc;

use super::{SqlOptions, fence_column};
use crate::claim::mutation::Mutation;
use crate::claim::table::{ClaimStrategy, DeclarationError, Table, TimestampType};
use crate::claim::text::{Arg, SqlWriter};
use crate::claim::token::{Clock, TokenRule};
use rowlock_model::Dialect;

/// Writes the texts for one table.
pub(super) struct SqlBuilder<'t> {
    pub(super) dialect: Dialect,
    pub(super) table: &'t Table,
    pub(super) options: SqlOptions,
    /// Lease form: the column that proves which claim this is.
    pub(super) fence: Option<&'t Arc<str>>,
    timestamp_type: TimestampType,
}

impl<'t> SqlBuilder<'t> {
    pub(super) fn new(
        dialect: Dialect,
        table: &'t Table,
        options: SqlOptions,
    ) -> Result<SqlBuilder<'t>, DeclarationError> {
        table.validate(dialect)?;
        let is_lease = options.strategy == ClaimStrategy::Lease;
        if is_lease && options.token == TokenRule::Expiry && options.clock == Clock::Database {
            return Err(DeclarationError::Invalid(
                "a lease on the database's clock needs a fenced token: its end is not known to \
                 the client"
                    .into(),
            ));
        }
        let fence = match options.strategy {
            ClaimStrategy::Lease => fence_column(table, options.token)?,
            ClaimStrategy::RowLock | ClaimStrategy::Advisory => None,
        };
        Ok(SqlBuilder {
            dialect,
            table,
            options,
            fence,
            timestamp_type: table.timestamp_type_on(dialect),
        })
    }

    pub(super) fn lease_column(&self) -> Result<&'t Arc<str>, DeclarationError> {
        self.table
            .locked_until
            .as_ref()
            .ok_or(DeclarationError::Missing {
                needs: "the lease form",
                role: "locked_until",
            })
    }

    pub(super) fn writer(&self) -> SqlWriter {
        SqlWriter::new(self.dialect)
    }

    pub(super) fn mutated(&self, mutation: Mutation) -> bool {
        self.options.mutation == Some(mutation)
    }

    pub(super) fn table_name(&self, w: &mut SqlWriter) {
        if let Some(schema) = &self.table.schema {
            w.ident(schema).raw(".");
        }
        w.ident(&self.table.name);
    }

    /// The database's clock, as a value of the instant columns: as the statement began, or `live`,
    /// when the row is written (PostgreSQL only; the others freeze it).
    fn server_clock(&self, w: &mut SqlWriter, live: bool) {
        // Not `now()`: that is the start of the transaction, and a handler may run for long.
        let postgres = match live {
            true => "clock_timestamp()",
            false => "statement_timestamp()",
        };
        match (self.dialect, self.timestamp_type) {
            (Dialect::Postgres, TimestampType::WithTimeZone) => w.raw(postgres),
            (Dialect::Postgres, TimestampType::WithoutTimeZone) => {
                w.raw("(").raw(postgres).raw(" AT TIME ZONE 'UTC')")
            }
            (Dialect::Postgres, TimestampType::Microseconds) => w
                .raw("(extract(epoch FROM ")
                .raw(postgres)
                .raw(") * 1000000)::bigint"),
            (Dialect::MySql | Dialect::MariaDb, TimestampType::Microseconds) => {
                w.raw("TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))")
            }
            (Dialect::MySql | Dialect::MariaDb, _) => w.raw("UTC_TIMESTAMP(6)"),
            // Milliseconds: what SQLite's clock has.
            (Dialect::Sqlite, _) => {
                w.raw("(CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER) * 1000)")
            }
        };
    }

    /// The present instant, as a value of the instant columns.
    pub(super) fn now(&self, w: &mut SqlWriter) {
        match self.options.clock {
            Clock::Host => {
                w.arg(Arg::Now);
            }
            Clock::Database => self.server_clock(w, false),
        }
    }

    /// The database's clock and a length of time, given as an interval or in microseconds.
    pub(super) fn server_clock_plus(
        &self,
        w: &mut SqlWriter,
        live: bool,
        interval: Arg,
        micros: Arg,
    ) {
        self.server_clock(w, live);
        match (self.dialect, self.timestamp_type) {
            (Dialect::Postgres, TimestampType::WithTimeZone | TimestampType::WithoutTimeZone) => {
                w.raw(" + ").arg(interval)
            }
            (Dialect::MySql | Dialect::MariaDb, TimestampType::WithoutTimeZone) => {
                w.raw(" + INTERVAL ").arg(micros).raw(" MICROSECOND")
            }
            _ => w.raw(" + ").arg(micros),
        };
    }

    /// The end of a lease that begins now.
    pub(super) fn expiry(&self, w: &mut SqlWriter) {
        match self.options.clock {
            Clock::Host => {
                w.arg(Arg::Expiry);
            }
            // Read when the row is written, so that a wait inside the statement costs nothing.
            Clock::Database => self.server_clock_plus(w, true, Arg::Lease, Arg::LeaseMicros),
        }
    }

    /// The columns of a claimed row: id, those of the order, counters, payload.
    pub(super) fn columns(&self) -> Vec<&'t Arc<str>> {
        let table = self.table;
        let roles = [&table.priority, &table.retry_after, &table.attempt];
        let mut columns = vec![&table.id];
        columns.extend(roles.into_iter().flatten());
        columns.extend(
            self.fence
                .filter(|fence| table.fence.as_ref() == Some(fence)),
        );
        columns.extend(&table.payload);
        columns
    }

    /// The columns that count claims.
    pub(super) fn counter_columns(&self) -> Vec<&'t Arc<str>> {
        let attempt = self.table.attempt.as_ref();
        let fence = self.fence.filter(|fence| Some(*fence) != attempt);
        attempt.into_iter().chain(fence).collect()
    }

    /// The columns of a claimed row after the claim has counted, as they were before it.
    pub(super) fn columns_before_claim(&self, w: &mut SqlWriter, alias: &str) {
        let counted = self.counter_columns();
        w.list(", ", self.columns(), |w, column| {
            w.column(alias, column);
            if counted.contains(&column) {
                w.raw(" - 1 AS ").ident(column);
            }
        });
    }

    /// Conditions on the group and on being unfinished; the first one begins with `word`. Returns
    /// the word of the next one.
    pub(super) fn unfinished(&self, w: &mut SqlWriter, mut keyword: &'static str) -> &'static str {
        if let Some(group) = &self.table.group {
            w.raw(keyword).ident(group).raw(" = ").arg(Arg::Group);
            keyword = " AND ";
        }
        if let Some(processed_at) = &self.table.processed_at {
            w.raw(keyword).ident(processed_at).raw(" IS NULL");
            keyword = " AND ";
        }
        keyword
    }

    /// Conditions that the row is claimable; the first one begins with `word`. Returns the word of
    /// the next one.
    pub(super) fn claimable(&self, w: &mut SqlWriter, keyword: &'static str) -> &'static str {
        let table = self.table;
        let mut keyword = self.unfinished(w, keyword);
        if let Some(due) = &table.retry_after {
            w.raw(keyword).raw("(").ident(due).raw(" IS NULL OR ");
            w.ident(due).raw(" <= ");
            self.now(w);
            w.raw(")");
            keyword = " AND ";
        }
        // A table may have leases and be claimed by row locks as well; then both must be respected.
        if let Some(lease) = &table.locked_until
            && !self.mutated(Mutation::ClaimWithoutLease)
        {
            self.lease_free(w, keyword, lease);
            keyword = " AND ";
        }
        keyword
    }

    /// The condition that no lease runs.
    pub(super) fn lease_free(&self, w: &mut SqlWriter, keyword: &str, lease: &str) {
        w.raw(keyword).raw("(").ident(lease).raw(" IS NULL OR ");
        w.ident(lease).raw(" <= ");
        self.now(w);
        w.raw(")");
    }

    /// ` ORDER BY` the claim order, on columns of `alias`.
    pub(super) fn order_by(&self, w: &mut SqlWriter, alias: &str) {
        w.raw(" ORDER BY ");
        w.list(", ", self.table.order_columns(), |w, column| {
            w.column(alias, column);
        });
    }

    /// ` WHERE` the row is the one that is held.
    pub(super) fn where_held(&self, w: &mut SqlWriter, by_id_only: bool) {
        w.raw(" WHERE ")
            .ident(&self.table.id)
            .raw(" = ")
            .arg(Arg::Id);
        let Some(locked_until) = &self.table.locked_until else {
            return;
        };
        if by_id_only || self.options.strategy != ClaimStrategy::Lease {
            return;
        }
        match self.fence {
            Some(fence) => {
                w.raw(" AND ").ident(fence).raw(" = ").arg(Arg::Fence);
                // Given back and not claimed again: the number is still the last holder's.
                w.raw(" AND ").ident(locked_until).raw(" IS NOT NULL");
            }
            None => {
                w.raw(" AND ").ident(locked_until);
                w.raw(" = ").arg(Arg::HeldExpiry);
            }
        }
    }
}
