//! Writing SQL texts: identifiers quoted, arguments numbered.

use std::borrow::Cow;
use std::sync::Arc;

use super::settle::Settlement;
use super::table::TimestampType;
use super::token::Token;
use rowlock_model::{Dialect, Value};

/// What is put in place of a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Arg {
    /// The host's clock.
    Now,
    /// The end of the lease that is being taken or extended.
    Expiry,
    /// The length of the lease, an interval.
    Lease,
    /// The length of the lease in microseconds, a number.
    LeaseMicros,
    /// The group of the claimer.
    Group,
    /// How many rows at most.
    Limit,
    /// The row's id.
    Id,
    /// The end of the lease that is held.
    HeldExpiry,
    /// The fencing number that is held.
    Fence,
    /// When the row is due again.
    RetryAt,
    /// How long until the row is due again, an interval.
    RetryIn,
    /// How long until the row is due again in microseconds, a number.
    RetryMicros,
    /// The group of dead letters.
    DeadGroup,
    /// The text of an advisory key.
    Key,
    /// The text that a FIFO queue locks.
    QueueKey,
}

/// A statement text with what its placeholders stand for, in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Statement {
    sql: Arc<str>,
    args: Vec<Arg>,
    /// Where the number of rows belongs, for texts that have it in them; see [`Writer::limit`].
    limit_at: Option<usize>,
}

/// The values for one execution. What a statement does not use may be left at its default.
#[derive(Clone, Debug, Default)]
pub(super) struct Params {
    pub(super) timestamp_type: TimestampType,
    pub(super) now_micros: i64,
    pub(super) expiry_micros: i64,
    pub(super) lease_micros: i64,
    pub(super) retry_in_micros: i64,
    pub(super) group: Option<Value>,
    pub(super) limit: i64,
    pub(super) id: Option<Value>,
    pub(super) token: Option<Token>,
    pub(super) dead_group: Option<Value>,
    pub(super) key: Option<Arc<str>>,
    pub(super) queue_key: Option<Arc<str>>,
}

impl Params {
    fn timestamp(&self, micros: i64) -> Value {
        match self.timestamp_type {
            TimestampType::WithTimeZone => Value::TimestampTz(micros),
            TimestampType::WithoutTimeZone => Value::Timestamp(micros),
            TimestampType::Microseconds => Value::Int(micros),
        }
    }

    /// Sets what depends on the kind of a settlement.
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
            Arg::Lease => interval(self.lease_micros),
            Arg::LeaseMicros => Value::Int(self.lease_micros),
            Arg::Group => self.group.clone().unwrap_or(Value::Null),
            Arg::Limit => Value::Int(self.limit),
            Arg::Id => self.id.clone().unwrap_or(Value::Null),
            Arg::HeldExpiry => self
                .token
                .map_or(Value::Null, |t| self.timestamp(t.expiry_micros)),
            Arg::Fence => self
                .token
                .and_then(|t| t.fence)
                .map_or(Value::Null, Value::Int),
            Arg::RetryAt => self.timestamp(self.now_micros.saturating_add(self.retry_in_micros)),
            Arg::RetryIn => interval(self.retry_in_micros),
            Arg::RetryMicros => Value::Int(self.retry_in_micros),
            Arg::DeadGroup => self.dead_group.clone().unwrap_or(Value::Null),
            Arg::Key => self.key.clone().map_or(Value::Null, Value::Text),
            Arg::QueueKey => self.queue_key.clone().map_or(Value::Null, Value::Text),
        }
    }
}

impl Statement {
    /// The text for these values.
    pub(super) fn text(&self, values: &Params) -> Cow<'_, str> {
        match self.limit_at {
            None => Cow::Borrowed(&self.sql),
            Some(at) => {
                let (before, after) = self.sql.split_at(at);
                Cow::Owned(format!("{before}{}{after}", values.limit))
            }
        }
    }

    /// The arguments in the order of the placeholders.
    pub(super) fn bind(&self, values: &Params) -> Vec<Value> {
        self.args.iter().map(|arg| values.get(*arg)).collect()
    }
}

/// A statement for so many rows, named by their ids. For MySQL, MariaDB and SQLite, whose placeholders have no
/// numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IdListStatement {
    /// The text up to the id column of a condition, that included.
    pub(super) before: Statement,
    /// The rest of the conditions.
    pub(super) after: Statement,
}

impl IdListStatement {
    /// The text for so many rows.
    pub(super) fn sql(&self, rows: usize) -> String {
        let (before, after) = (&self.before.sql, &self.after.sql);
        match rows {
            1 => format!("{before} = ?{after}"),
            _ => format!("{before} IN ({}){after}", vec!["?"; rows].join(", ")),
        }
    }

    /// The arguments for these rows.
    pub(super) fn bind(&self, values: &Params, ids: impl Iterator<Item = Value>) -> Vec<Value> {
        let mut args = self.before.bind(values);
        args.extend(ids);
        args.extend(self.after.bind(values));
        args
    }
}

/// A text in the making.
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

    /// Words of SQL, as they are.
    pub(super) fn raw(&mut self, words: &str) -> &mut SqlWriter {
        self.sql.push_str(words);
        self
    }

    /// A quoted identifier.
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

    /// A text as a literal. The caller makes sure that it has no backslash on MySQL and MariaDB,
    /// where that is an escape.
    pub(super) fn literal(&mut self, text: &str) -> &mut SqlWriter {
        self.raw("'").raw(&text.replace('\'', "''")).raw("'")
    }

    /// A column of the alias `alias`.
    pub(super) fn column(&mut self, alias: &str, name: &str) -> &mut SqlWriter {
        if !alias.is_empty() {
            self.raw(alias).raw(".");
        }
        self.ident(name)
    }

    /// A placeholder. PostgreSQL numbers them: the same argument is sent once.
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

    /// `LIMIT` and how many rows. On PostgreSQL the number is part of the text: with a placeholder the
    /// server expects a tenth of the table, finds such a plan dear, and plans every claim anew, which
    /// takes longer than the claim.
    pub(super) fn limit(&mut self) -> &mut SqlWriter {
        self.raw(" LIMIT ");
        if self.dialect != Dialect::Postgres {
            return self.arg(Arg::Limit);
        }
        self.limit_at = Some(self.sql.len());
        self
    }

    /// Items with `separator` between them.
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

    /// The finished statement.
    pub(super) fn finish(self) -> Statement {
        Statement {
            sql: self.sql.into(),
            args: self.args,
            limit_at: self.limit_at,
        }
    }
}
