//! SQL fragments shared by all claim strategies.

use std::sync::Arc;

use rowlock_model::{Dialect, Value};

use super::order::Part;
use super::{SqlOptions, fence_column};
use crate::claim::Mutation;
use crate::claim::sql::{Arg, SqlWriter, Statement, TokenPart};
use crate::claim::table::{ClaimStrategy, DeclarationError, Table, TimestampType};
use crate::claim::token::{Clock, Token, TokenRule};

/// Generates the SQL statements for one table.
#[derive(Clone, Copy)]
pub(in crate::claim) struct SqlBuilder<'t> {
    pub(super) dialect: Dialect,
    pub(super) table: &'t Table,
    pub(super) options: SqlOptions,
    /// The column with the counter that identifies a claim. The advisory strategy uses the attempt
    /// column for this, to recognize a row that was replaced while its key was locked.
    pub(super) fence: Option<&'t Arc<str>>,
    timestamp_type: TimestampType,
    /// The operator with which a claim compares the id with [`Arg::After`], if it does.
    id_comparison: Option<&'static str>,
    pub(super) part: Part,
    /// The number of finished jobs that are acknowledged together with a claim. Their ids are the
    /// first ones of the batch.
    pub(super) finished: usize,
    /// Whether all rows of a batch have the same token, so that one comparison serves them all.
    pub(super) shares_token: bool,
}

impl<'t> SqlBuilder<'t> {
    pub(in crate::claim) fn new(
        dialect: Dialect,
        table: &'t Table,
        options: SqlOptions,
    ) -> Result<SqlBuilder<'t>, DeclarationError> {
        table.validate(dialect)?;
        let is_lease = options.strategy == ClaimStrategy::Lease;
        if is_lease && options.token == TokenRule::Expiry && options.clock == Clock::Database {
            return Err(DeclarationError::Invalid(
                "a lease on the database clock requires a fencing token, because the client does \
                 not know its expiry; use `TokenRule::Fenced` or `Clock::Host`"
                    .into(),
            ));
        }
        let fence = match options.strategy {
            ClaimStrategy::Lease => fence_column(table, options.token)?,
            ClaimStrategy::Advisory => table.attempt.as_ref(),
            ClaimStrategy::RowLock => None,
        };
        Ok(SqlBuilder {
            dialect,
            table,
            options,
            fence,
            timestamp_type: table.timestamp_type_on(dialect),
            id_comparison: None,
            part: Part::All,
            finished: 0,
            shares_token: false,
        })
    }

    /// Sets whether the claims of this builder resume after an id.
    pub(in crate::claim) fn resuming(self, resumes: bool) -> Self {
        SqlBuilder {
            id_comparison: resumes.then_some(" > "),
            ..self
        }
    }

    /// Restricts the claims of this builder to the row with one id.
    pub(super) fn for_one_id(self) -> Self {
        SqlBuilder {
            id_comparison: Some(" = "),
            ..self
        }
    }

    pub(super) fn is_innodb(&self) -> bool {
        matches!(self.dialect, Dialect::MySql | Dialect::MariaDb)
    }

    /// Returns the lease column if the server computes the expiry.
    pub(super) fn server_expiry(&self) -> Option<&'t Arc<str>> {
        let column = self.table.locked_until.as_ref();
        column.filter(|_| self.is_lease() && self.options.clock == Clock::Database)
    }

    /// Sets the tokens of the finished jobs that still await their acknowledgment.
    pub(in crate::claim) fn with_finished(self, tokens: &[Token]) -> Self {
        SqlBuilder {
            finished: tokens.len(),
            ..self.with_tokens(tokens)
        }
    }

    /// Sets the tokens of a batch. Those of one claim are usually equal.
    pub(super) fn with_tokens(self, tokens: &[Token]) -> Self {
        SqlBuilder {
            shares_token: tokens.iter().all(|token| *token == tokens[0]),
            ..self
        }
    }

    /// Returns whether the worker signs its expiries; see `Expiries::Signed`.
    pub(in crate::claim) fn signs_expiries(&self) -> bool {
        self.is_lease()
            && self.options.token == TokenRule::Fenced
            && self.options.clock == Clock::Host
            && !self.is_innodb()
    }

    /// Returns whether the lease column is a timestamp, which may have fewer than six digits.
    pub(super) fn has_timestamps(&self) -> bool {
        self.timestamp_type != TimestampType::Microseconds
    }

    /// Returns the `fence` column if claims raise it to [`Arg::FirstFence`].
    pub(in crate::claim) fn started_fence(&self) -> Option<&'t Arc<str>> {
        self.fence
            .filter(|fence| self.table.fence.as_ref() == Some(fence) && self.has_timestamps())
    }

    /// Returns the lease column if it may round a signed expiry, as a timestamp of PostgreSQL may.
    pub(super) fn roundable_expiry(&self) -> Option<&'t Arc<str>> {
        let column = self.table.locked_until.as_ref();
        column.filter(|_| self.signs_expiries() && self.has_timestamps())
    }

    /// Returns the lease column if a claim returns its new value, because the worker does not know it.
    pub(super) fn returned_expiry(&self) -> Option<&'t Arc<str>> {
        let by_server = self.server_expiry().filter(|_| !self.is_innodb());
        self.roundable_expiry().or(by_server)
    }

    pub(super) fn lease_column(&self) -> Result<&'t Arc<str>, DeclarationError> {
        self.table
            .locked_until
            .as_ref()
            .ok_or(DeclarationError::Missing {
                needs: "the lease strategy",
                role: "locked_until",
            })
    }

    pub(super) fn writer(&self) -> SqlWriter {
        SqlWriter::new(self.dialect)
    }

    /// Returns the statement that `write` writes.
    pub(super) fn build(&self, write: impl FnOnce(&mut SqlWriter)) -> Statement {
        let mut w = self.writer();
        write(&mut w);
        w.finish()
    }

    /// Writes the name of the table's database on MySQL and MariaDB. Named locks are server-wide, so
    /// their names begin with it. A table with a schema does not depend on the connection's database.
    pub(super) fn database_name(&self, w: &mut SqlWriter) {
        match self.table.schema {
            Some(_) => w.arg(Arg::Schema),
            None => w.raw("DATABASE()"),
        };
    }

    /// Returns the cast to append to the placeholder of an id, if it needs one. A UUID is sent as
    /// text, which PostgreSQL must cast to `uuid`.
    pub(super) fn id_cast(&self) -> &'static str {
        if self.table.has_uuid_id && self.dialect == Dialect::Postgres {
            "::uuid"
        } else {
            ""
        }
    }

    pub(super) fn table_name(&self, w: &mut SqlWriter) {
        if let Some(schema) = &self.table.schema {
            w.ident(schema).raw(".");
        }
        w.ident(&self.table.name);
    }

    /// Writes the database's current time in the type of the timestamp columns. This is the start
    /// of the statement or, with `live`, the moment of evaluation (PostgreSQL only; the other
    /// databases freeze the time per statement).
    fn server_clock(&self, w: &mut SqlWriter, live: bool) {
        // `now()` would be the start of the transaction, and a handler may run for a long time.
        let postgres = if live {
            "clock_timestamp()"
        } else {
            "statement_timestamp()"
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
            // SQLite's clock has millisecond resolution.
            (Dialect::Sqlite, _) => {
                w.raw("(CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER) * 1000)")
            }
        };
    }

    /// Writes the current time of the configured clock, in the type of the timestamp columns.
    pub(super) fn now(&self, w: &mut SqlWriter) {
        match self.options.clock {
            Clock::Host => {
                w.arg(Arg::Now);
            }
            Clock::Database => self.server_clock(w, false),
        }
    }

    /// Writes the database's current time plus a duration, given as an interval or in microseconds.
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

    /// Writes the expiry of a lease that starts now.
    pub(super) fn expiry(&self, w: &mut SqlWriter) {
        match self.options.clock {
            Clock::Host => {
                w.arg(Arg::Expiry);
            }
            // Read the clock when the row is written, so that a wait within the statement does not
            // shorten the lease.
            Clock::Database => self.server_clock_plus(w, true, Arg::Lease, Arg::LeaseMicros),
        }
    }

    /// Returns the columns of a claimed row: id, ordering columns, counters, payload, and the new
    /// expiry if a claim returns it.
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
        columns.extend(self.returned_expiry());
        columns
    }

    /// Returns the columns that each claim increments.
    pub(super) fn counter_columns(&self) -> Vec<&'t Arc<str>> {
        let attempt = self.table.attempt.as_ref();
        let fence = self.fence.filter(|fence| Some(*fence) != attempt);
        attempt.into_iter().chain(fence).collect()
    }

    /// Writes the column list of a claimed row, for a statement that sees the row after the claim's
    /// update. It subtracts 1 from the attempt and fencing counters, to return their values from
    /// before the claim.
    pub(super) fn columns_before_claim(&self, w: &mut SqlWriter, alias: &str) {
        let counted = self.counter_columns();
        w.list(", ", self.columns(), |w, column| {
            w.column(alias, column);
            if counted.contains(&column) {
                w.raw(" - 1 AS ").ident(column);
            }
        });
    }

    /// Writes a value of the group column, which is `text` if that is given.
    ///
    /// PostgreSQL gets text as a literal, which takes the type of the column. An argument would have
    /// the type `text`, which cannot be compared with an enum.
    pub(super) fn group_value(&self, w: &mut SqlWriter, arg: Arg, text: Option<&str>) {
        match text {
            Some(text) if self.dialect == Dialect::Postgres && !text.contains('\0') => {
                w.literal(text)
            }
            _ => w.arg(arg),
        };
    }

    /// Writes the predicates that a row belongs to this queue's group and has not been processed,
    /// as far as the table has those columns. The first is prefixed with `keyword`, such as
    /// `WHERE`. Returns the prefix for the next predicate.
    pub(super) fn unfinished(&self, w: &mut SqlWriter, mut keyword: &'static str) -> &'static str {
        if let Some(group) = &self.table.group {
            w.raw(keyword).ident(group).raw(" = ");
            let text = self.table.group_value.as_ref().and_then(Value::as_str);
            self.group_value(w, Arg::Group, text);
            keyword = " AND ";
        }
        if let Some(processed_at) = &self.table.processed_at {
            w.raw(keyword).ident(processed_at).raw(" IS NULL");
            keyword = " AND ";
        }
        keyword
    }

    /// Writes the predicates that a row can be claimed: it belongs to this queue's group, is
    /// unprocessed, is due, and has no unexpired lease. The first is prefixed with `keyword`, such
    /// as `WHERE`. Returns the prefix for the next predicate.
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
        // A table with leases may also be claimed with row locks, so every strategy must respect
        // leases.
        if let Some(lease) = &table.locked_until
            && !mutated!(self.options.mutation, Mutation::ClaimWithoutLease)
        {
            self.lease_free(w, keyword, lease);
            keyword = " AND ";
        }
        keyword
    }

    /// Like [`claimable`](Self::claimable), but also excludes the rows up to the id after which the
    /// claim resumes, and the worker's own finished jobs. Those jobs look claimable if their lease
    /// has expired, and a session always gets an advisory lock that it already holds.
    pub(super) fn next_claimable(&self, w: &mut SqlWriter, keyword: &'static str) -> &'static str {
        let mut keyword = self.claimable(w, keyword);
        keyword = self.in_part(w, keyword);
        if let Some(operator) = self.id_comparison {
            w.raw(keyword).ident(&self.table.id).raw(operator);
            w.arg(Arg::After).raw(self.id_cast());
            keyword = " AND ";
        }
        if self.finished > 0 && !mutated!(self.options.mutation, Mutation::ClaimFinished) {
            w.raw(keyword).ident(&self.table.id).raw(" NOT IN ");
            self.id_list(w, 0..self.finished);
            keyword = " AND ";
        }
        keyword
    }

    /// Writes the predicate that the row has no unexpired lease.
    pub(super) fn lease_free(&self, w: &mut SqlWriter, keyword: &str, lease: &str) {
        w.raw(keyword).raw("(").ident(lease).raw(" IS NULL OR ");
        w.ident(lease).raw(" <= ");
        self.now(w);
        w.raw(")");
    }

    /// Writes a `WHERE` clause that matches the claimed row by its id. The row must also still have
    /// this claim's token, if there is one, unless `by_id_only` is set to inject a deliberate bug.
    pub(super) fn where_held(&self, w: &mut SqlWriter, by_id_only: bool) {
        w.raw(" WHERE ")
            .ident(&self.table.id)
            .raw(" = ")
            .arg(Arg::Id)
            .raw(self.id_cast());
        if self.has_token() && !by_id_only {
            self.token_matches(w.raw(" AND "), Arg::Held);
        }
    }

    /// Returns whether a claim is identified by values in its row.
    pub(super) fn has_token(&self) -> bool {
        self.is_lease() || self.fence.is_some()
    }

    /// Writes the predicate that the row has the token whose parts `held` names.
    pub(super) fn token_matches(&self, w: &mut SqlWriter, held: impl Fn(TokenPart) -> Arg) {
        if let Some(fence) = self.fence {
            w.ident(fence).raw(" = ").arg(held(TokenPart::Fence));
        }
        let Some(lease) = &self.table.locked_until else {
            return;
        };
        if self.fence.is_none() {
            w.ident(lease).raw(" = ").arg(held(TokenPart::Latest));
        } else if mutated!(self.options.mutation, Mutation::TokenWithoutExpiry) {
            w.raw(" AND ").ident(lease).raw(" IS NOT NULL");
        } else if self.signs_expiries() {
            w.raw(" AND ")
                .ident(lease)
                .raw(" IN (")
                .arg(held(TokenPart::Earliest));
            w.raw(", ").arg(held(TokenPart::Latest)).raw(")");
        } else {
            w.raw(" AND ").ident(lease).raw(" BETWEEN ");
            w.arg(held(TokenPart::Earliest))
                .raw(" AND ")
                .arg(held(TokenPart::Latest));
            // This is the test for a prefix of `Expiries::Ordered`. Null digits match every row.
            if self.options.clock == Clock::Host {
                w.raw(" AND COALESCE(LOCATE(TRIM(TRAILING '0' FROM ");
                w.ident(lease).raw("), ").arg(held(TokenPart::Digits));
                w.raw("), 1) = 1");
            }
        }
    }
}
