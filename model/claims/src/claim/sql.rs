//! A small SQL writer that quotes identifiers and tracks placeholders.

use std::borrow::Cow;
use std::sync::Arc;

use rowlock_model::{DbError, Dialect, QueryResult, Session, Value};

use super::settle::Settlement;
use super::table::{Table, TimestampType};
use super::token::{Token, round_down};
use crate::REPLY_LIMIT;

/// The meaning of a statement parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Arg {
    /// The current time on the clock of the worker's machine.
    Now,
    /// The new expiry time that a claim or a renewal writes into the row.
    Expiry,
    /// Whether a claim accepts that the lease column rounds its expiry.
    MayRound,
    /// The value to which a claim raises a lower `fence` column before it increments that.
    FirstFence,
    /// The lease duration, as an interval.
    Lease,
    /// The lease duration, in microseconds.
    LeaseMicros,
    /// The value of the group column that selects the rows of this queue.
    Group,
    /// The maximum number of rows.
    Limit,
    /// The row's id.
    Id,
    /// A part of the token of this worker's claim.
    Held(TokenPart),
    /// The time at which the row is due again.
    RetryAt,
    /// The retry delay, as an interval.
    RetryIn,
    /// The retry delay, in microseconds.
    RetryMicros,
    /// The value to store in the group column of a job that cannot be processed (a dead letter).
    DeadGroup,
    /// The key of the advisory lock that protects the row.
    Key,
    /// The lock key of a FIFO queue.
    QueueKey,
    /// The id of the row at this index in a batch.
    BatchId(usize),
    /// A part of the token of this worker's claim of the row at this index in a batch.
    BatchHeld(usize, TokenPart),
    /// The advisory key at this index in a batch.
    BatchKey(usize),
    /// The id after which a claim resumes, or of the only row that it may claim.
    After,
    /// The schema in the table's declaration.
    Schema,
    /// This number.
    Constant(i64),
}

/// A value of a [`Token`] that a statement compares with a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum TokenPart {
    /// The value of the row's counter after the claim.
    Fence,
    /// The lowest expiry that the row can have.
    Earliest,
    /// The highest expiry that the row can have. It identifies the claim if there is no counter.
    Latest,
    /// The text of the highest expiry with all its digits, or null unless the row is known to have it.
    Digits,
}

/// A SQL statement and the meaning of each of its placeholders, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Statement {
    sql: Arc<str>,
    args: Vec<Arg>,
    /// The byte offset at which to insert the row limit, if it is part of the text; see
    /// [`SqlWriter::limit`].
    limit_at: Option<usize>,
}

/// The parameter values for one execution. Fields that a statement does not use can keep their
/// defaults.
#[derive(Clone, Debug, Default)]
pub(super) struct Params {
    pub(super) timestamp_type: TimestampType,
    pub(super) now_micros: i64,
    pub(super) expiry_micros: i64,
    pub(super) may_round: bool,
    pub(super) first_fence: i64,
    pub(super) lease_micros: i64,
    pub(super) retry_in_micros: i64,
    pub(super) group: Option<Value>,
    pub(super) limit: i64,
    pub(super) id: Option<Value>,
    pub(super) token: Option<Token>,
    pub(super) dead_group: Option<Value>,
    pub(super) key: Option<Arc<str>>,
    pub(super) queue_key: Option<Arc<str>>,
    pub(super) batch_ids: Vec<Value>,
    pub(super) batch_tokens: Vec<Token>,
    pub(super) batch_keys: Vec<Arc<str>>,
    pub(super) after: Option<Value>,
    pub(super) schema: Option<Arc<str>>,
    /// Text to put before the statement.
    pub(super) prefix: &'static str,
}

impl Params {
    /// Returns the values that are the same for every statement on `table` at this time.
    pub(super) fn new(table: &Table, dialect: Dialect, now_micros: i64) -> Params {
        Params {
            timestamp_type: table.timestamp_type_on(dialect),
            now_micros,
            group: table.group_value.clone(),
            dead_group: table.dead_letter_group_name().cloned().map(Value::Text),
            schema: table.schema.clone(),
            ..Params::default()
        }
    }

    fn token_part(&self, token: Token, part: TokenPart) -> Value {
        match part {
            TokenPart::Fence => token.fence.map_or(Value::Null, Value::Int),
            TokenPart::Earliest => self.timestamp(token.earliest_micros),
            TokenPart::Latest => self.timestamp(token.latest_micros),
            TokenPart::Digits if token.has_latest => {
                let second = round_down(token.latest_micros);
                let fraction = token.latest_micros - second;
                Value::text(match self.timestamp_type {
                    TimestampType::Microseconds => token.latest_micros.to_string(),
                    _ => format!("{}.{fraction:06}", Value::Timestamp(second)),
                })
            }
            TokenPart::Digits => Value::Null,
        }
    }

    fn timestamp(&self, micros: i64) -> Value {
        match self.timestamp_type {
            TimestampType::WithTimeZone => Value::TimestampTz(micros),
            TimestampType::WithoutTimeZone => Value::Timestamp(micros),
            TimestampType::Microseconds => Value::Int(micros),
        }
    }

    /// Sets the retry delay if the job's outcome, `settlement`, is `RetryAfter`. Otherwise does
    /// nothing.
    pub(super) fn set_retry_delay(&mut self, settlement: Settlement) {
        if let Settlement::RetryAfter(delay) = settlement {
            self.retry_in_micros = i64::try_from(delay.as_micros()).unwrap_or(i64::MAX / 2);
        }
    }

    fn get(&self, arg: Arg) -> Value {
        let interval = |micros| Value::Interval {
            months: 0,
            days: 0,
            micros,
        };
        match arg {
            Arg::Now => self.timestamp(self.now_micros),
            Arg::Expiry => self.timestamp(self.expiry_micros),
            Arg::MayRound => Value::Bool(self.may_round),
            Arg::FirstFence => Value::Int(self.first_fence),
            Arg::Lease => interval(self.lease_micros),
            Arg::LeaseMicros => Value::Int(self.lease_micros),
            Arg::Group => self.group.clone().unwrap_or(Value::Null),
            Arg::Limit => Value::Int(self.limit),
            Arg::Id => self.id.clone().unwrap_or(Value::Null),
            Arg::Held(part) => self
                .token
                .map_or(Value::Null, |token| self.token_part(token, part)),
            Arg::RetryAt => self.timestamp(self.now_micros.saturating_add(self.retry_in_micros)),
            Arg::RetryIn => interval(self.retry_in_micros),
            Arg::RetryMicros => Value::Int(self.retry_in_micros),
            Arg::DeadGroup => self.dead_group.clone().unwrap_or(Value::Null),
            Arg::Key => self.key.clone().map_or(Value::Null, Value::Text),
            Arg::QueueKey => self.queue_key.clone().map_or(Value::Null, Value::Text),
            Arg::After => self.after.clone().unwrap_or(Value::Null),
            Arg::BatchKey(row) => Value::Text(Arc::clone(&self.batch_keys[row])),
            Arg::BatchId(row) => self.batch_ids[row].clone(),
            Arg::BatchHeld(row, part) => self.token_part(self.batch_tokens[row], part),
            Arg::Constant(number) => Value::Int(number),
            Arg::Schema => self.schema.clone().map_or(Value::Null, Value::Text),
        }
    }
}

impl Statement {
    /// Returns the SQL text for these values.
    pub(super) fn text(&self, params: &Params) -> Cow<'_, str> {
        match self.limit_at {
            None if params.prefix.is_empty() => Cow::Borrowed(&self.sql),
            None => Cow::Owned(format!("{}{}", params.prefix, self.sql)),
            Some(at) => {
                let (before, after) = self.sql.split_at(at);
                Cow::Owned(format!("{before}{}{after}", params.limit))
            }
        }
    }

    /// Returns the arguments in placeholder order.
    pub(super) fn bind(&self, params: &Params) -> Vec<Value> {
        self.args.iter().map(|arg| params.get(*arg)).collect()
    }

    /// Executes the statement with these values, and waits for a limited time.
    pub(super) async fn run(
        &self,
        session: &mut impl Session,
        params: &Params,
    ) -> Result<QueryResult, DbError> {
        session.limit_next_request(REPLY_LIMIT);
        session
            .execute(&self.text(params), &self.bind(params))
            .await
    }
}

/// A statement on a variable number of rows, identified by id. Only for MySQL, MariaDB and SQLite,
/// whose placeholders are not numbered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IdListStatement {
    /// The first part of the statement, which ends with the id column in the `WHERE` clause. The
    /// list of ids, such as `IN (?, ?)`, is inserted after it.
    pub(super) before: Statement,
    /// The rest of the `WHERE` clause, which follows the list of ids.
    pub(super) after: Statement,
}

impl IdListStatement {
    /// Returns the SQL text for `rows` ids.
    pub(super) fn sql(&self, rows: usize) -> String {
        let before = &self.before.sql;
        let after = &self.after.sql;
        match rows {
            1 => format!("{before} = ?{after}"),
            _ => format!("{before} IN ({}){after}", vec!["?"; rows].join(", ")),
        }
    }

    /// Returns the arguments for the given ids.
    pub(super) fn bind(&self, params: &Params, ids: impl Iterator<Item = Value>) -> Vec<Value> {
        let mut args = self.before.bind(params);
        args.extend(ids);
        args.extend(self.after.bind(params));
        args
    }
}

/// Builds the text of a statement incrementally.
#[derive(Debug)]
pub(super) struct SqlWriter {
    dialect: Dialect,
    sql: String,
    args: Vec<Arg>,
    limit_at: Option<usize>,
}

impl SqlWriter {
    pub(super) fn new(dialect: Dialect) -> SqlWriter {
        SqlWriter {
            dialect,
            sql: String::new(),
            args: Vec::new(),
            limit_at: None,
        }
    }

    /// Appends SQL text verbatim.
    pub(super) fn raw(&mut self, words: &str) -> &mut SqlWriter {
        self.sql.push_str(words);
        self
    }

    /// Appends a quoted identifier.
    pub(super) fn ident(&mut self, name: &str) -> &mut SqlWriter {
        let quote = match self.dialect {
            Dialect::Postgres | Dialect::Sqlite => '"',
            Dialect::MySql | Dialect::MariaDb => '`',
        };
        self.sql.push(quote);
        for c in name.chars() {
            self.sql.push(c);
            if c == quote {
                self.sql.push(quote);
            }
        }
        self.sql.push(quote);
        self
    }

    /// Appends a string literal. On MySQL and MariaDB the caller must ensure that it contains no
    /// backslash, whose meaning depends on the SQL mode.
    pub(super) fn literal(&mut self, text: &str) -> &mut SqlWriter {
        let text = text.replace('\'', "''");
        // This form does not depend on the setting `standard_conforming_strings`.
        if self.dialect == Dialect::Postgres && text.contains('\\') {
            return self.raw("E'").raw(&text.replace('\\', "\\\\")).raw("'");
        }
        self.raw("'").raw(&text).raw("'")
    }

    /// Appends a column name, qualified with `alias` unless that is empty.
    pub(super) fn column(&mut self, alias: &str, name: &str) -> &mut SqlWriter {
        if !alias.is_empty() {
            self.raw(alias).raw(".");
        }
        self.ident(name)
    }

    /// Appends a placeholder. PostgreSQL's placeholders are numbered, so a repeated argument is
    /// sent only once.
    pub(super) fn arg(&mut self, arg: Arg) -> &mut SqlWriter {
        if self.dialect != Dialect::Postgres {
            self.args.push(arg);
            return self.raw("?");
        }
        let index = self.args.iter().position(|a| *a == arg);
        let index = index.unwrap_or_else(|| {
            self.args.push(arg);
            self.args.len() - 1
        });
        self.sql.push_str(&format!("${}", index + 1));
        self
    }

    /// Appends the `LIMIT` clause. On PostgreSQL the limit is inlined. With a placeholder, the
    /// planner assumes a tenth of the table, finds the generic plan too expensive, and re-plans
    /// every claim, which takes longer than the claim itself.
    pub(super) fn limit(&mut self) -> &mut SqlWriter {
        self.raw(" LIMIT ");
        if self.dialect != Dialect::Postgres {
            return self.arg(Arg::Limit);
        }
        self.limit_at = Some(self.sql.len());
        self
    }

    /// Appends `items`, separated by `separator`.
    pub(super) fn list<T>(
        &mut self,
        separator: &str,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut SqlWriter, T),
    ) -> &mut SqlWriter {
        for (i, item) in items.into_iter().enumerate() {
            if i > 0 {
                self.raw(separator);
            }
            write(self, item);
        }
        self
    }

    /// Returns the finished statement.
    pub(super) fn finish(self) -> Statement {
        Statement {
            sql: self.sql.into(),
            args: self.args,
            limit_at: self.limit_at,
        }
    }
}
