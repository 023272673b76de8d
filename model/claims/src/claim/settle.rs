//! Claimed jobs, and how their outcomes, such as acknowledgments and retries, are stored.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{
    Column, DbError, ErrorClass, Host, Isolation, QueryResult, Row, Session, Value,
};

use super::error::{ClaimError, Phase};
use super::pool::Pooled;
use super::sql::{Params, Statement};
use super::table::Table;
use super::token::Token;
use crate::query::{Decode, FromRow, RowRef};

/// The outcome of a claimed job, which decides what happens to its row. To *settle* a job is to
/// store this outcome.
///
/// | Settlement | Row-lock strategy | Lease and advisory strategies |
/// | --- | --- | --- |
/// | ack, drop | deleted, or marked as processed | same |
/// | retry | claimable immediately, attempt + 1 | claimable immediately; the claim counted the attempt |
/// | retry after | due later, attempt + 1 | due later; the claim counted the attempt |
/// | dead letter | moved to another group or table | same |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Settlement {
    /// The job is done.
    Ack,
    /// Discard the job without processing it.
    Drop,
    /// Redeliver the job immediately.
    Retry,
    /// Redeliver the job after this delay.
    RetryAfter(Duration),
    /// The job cannot be processed: move it to the dead-letter group or table.
    DeadLetter,
}

impl Settlement {
    /// Returns the name of this outcome, which labels its statement in logs and in the model
    /// checker's reports.
    pub fn name(self) -> &'static str {
        match self {
            Settlement::Ack => "ack",
            Settlement::Drop => "drop",
            Settlement::Retry => "retry",
            Settlement::RetryAfter(_) => "retry-after",
            Settlement::DeadLetter => "dead-letter",
        }
    }
}

/// A claimed row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    id: Value,
    attempt: Option<i64>,
    /// The value of the row's fencing counter before this claim incremented it. The counter
    /// identifies the current holder of a lease.
    fence: Option<i64>,
    columns: Arc<[Column]>,
    row: Row,
}

impl Job {
    /// Returns the value of the id column.
    pub fn id(&self) -> &Value {
        &self.id
    }

    /// Returns the attempt number of this delivery, starting at 1, or `None` if the table has no
    /// attempt column.
    pub fn attempt(&self) -> Option<i64> {
        self.attempt
    }

    /// Returns the value of a payload, priority or due-time column by name.
    pub fn get(&self, column: &str) -> Option<&Value> {
        let index = self.columns.iter().position(|c| &*c.name == column)?;
        self.row.get(index)
    }

    /// Returns the id, or a payload, priority or due-time column, as a Rust type.
    ///
    /// # Errors
    /// Fails if there is no such column or its value is not a `T`.
    pub fn try_get<T: Decode>(&self, column: &str) -> Result<T, DbError> {
        RowRef::new(&self.columns, &self.row).try_get(column)
    }

    /// Returns the row as a Rust type.
    ///
    /// # Errors
    /// Fails if a column is missing or has the wrong type.
    pub fn decode<T: FromRow>(&self) -> Result<T, DbError> {
        T::from_row(RowRef::new(&self.columns, &self.row))
    }

    /// Returns the token of this claim, which has written the expiry `expiry_micros`.
    pub(super) fn token(&self, expiry_micros: i64) -> Token {
        Token::written(
            expiry_micros,
            self.fence.map(|before| before.saturating_add(1)),
        )
    }

    /// Records that the claim has raised the fencing counter in `column` to `first`, if it was lower.
    pub(super) fn start_fence(&mut self, column: &str, first: i64) {
        if self.fence.is_some_and(|fence| fence < first) {
            self.fence = Some(first);
            let values = self.columns.iter().zip(self.row.iter());
            let values = values.map(|(other, value)| match &*other.name {
                name if name == column => Value::Int(first),
                _ => value.clone(),
            });
            self.row = values.collect();
        }
    }

    /// Builds one job per row of a query result, preserving the order.
    pub(super) fn from_result(
        result: &QueryResult,
        table: &Table,
        fence: Option<&Arc<str>>,
    ) -> Result<Vec<Job>, ClaimError> {
        // sqlx reports no columns for an empty result.
        if result.rows.is_empty() {
            return Ok(Vec::new());
        }
        let index = |name: &str| result.columns.iter().position(|c| &*c.name == name);
        let missing = |name: &str| {
            ClaimError::InvalidData(
                format!("column `{name}` is missing; check its name in the `Table`").into(),
            )
        };
        let id = index(&table.id).ok_or_else(|| missing(&table.id))?;
        let number = |row: &Row, column: Option<&Arc<str>>| {
            let Some(name) = column else { return Ok(None) };
            let value = index(name).and_then(|i| row.get(i));
            match value.ok_or_else(|| missing(name))?.as_int() {
                Some(number) => Ok(Some(number)),
                None => Err(ClaimError::InvalidData(
                    format!(
                        "column `{name}` contains a non-integer value; it must be an integer and \
                         NOT NULL"
                    )
                    .into(),
                )),
            }
        };
        let job = |row: &Row| {
            Ok(Job {
                id: row.get(id).cloned().ok_or_else(|| missing(&table.id))?,
                attempt: number(row, table.attempt.as_ref())?,
                fence: number(row, fence)?,
                columns: Arc::clone(&result.columns),
                row: Arc::clone(row),
            })
        };
        result.rows.iter().map(job).collect()
    }
}

/// Splits the result of a statement that both acknowledges and claims jobs. Returns the
/// acknowledged ids, and leaves the claimed rows in `result`. The last column, which tells the two
/// kinds of rows apart, is removed.
pub(super) fn split_acknowledged(result: &mut QueryResult) -> Vec<Value> {
    let mut acknowledged = Vec::new();
    let mut claimed = Vec::new();
    for row in result.rows.iter() {
        match &row[..] {
            [id, .., Value::Bool(true)] => acknowledged.push(id.clone()),
            [values @ .., _] => claimed.push(Row::from(values)),
            [] => {}
        }
    }
    result.rows = claimed.into();
    if let [columns @ .., _] = &result.columns[..] {
        result.columns = columns.into();
    }
    acknowledged
}

/// Sorts jobs into claim order using SQLite's comparison rules. SQLite's `UPDATE .. RETURNING`
/// returns rows in arbitrary order.
pub(super) fn sort_in_claim_order(mut jobs: Vec<Job>, table: &Table) -> Vec<Job> {
    let null = Value::Null;
    jobs.sort_by(|a, b| {
        let columns = table.order_columns();
        let value = |job: &'_ Job, column: &str| job.get(column).unwrap_or(&null).clone();
        let is_undated =
            |job, column| table.retry_after.as_ref() == Some(column) && value(job, column) == null;
        let orders = columns.map(|c| {
            let by_value = sqlite_order(&value(a, c), &value(b, c));
            is_undated(a, c).cmp(&is_undated(b, c)).then(by_value)
        });
        orders.fold(Ordering::Equal, Ordering::then)
    });
    jobs
}

/// Compares values as SQLite does: `NULL` first, then numbers, text (bytewise) and blobs.
fn sqlite_order(a: &Value, b: &Value) -> Ordering {
    let class = |value: &Value| match value {
        Value::Null => 0,
        Value::Text(_) => 2,
        Value::Bytes(_) => 3,
        _ => 1,
    };
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => a.cmp(b),
        (Value::Float(a), Value::Float(b)) => a.total_cmp(b),
        (Value::Int(a), Value::Float(b)) => (*a as f64).total_cmp(b),
        (Value::Float(a), Value::Int(b)) => a.total_cmp(&(*b as f64)),
        (Value::Text(a), Value::Text(b)) => a.cmp(b),
        (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        _ => class(a).cmp(&class(b)),
    }
}

/// Runs the statements that store a job's outcome, without beginning or ending a transaction.
/// Returns the number of rows that the last statement affected, or `None` if there is nothing to
/// write.
pub(super) async fn run_settlement<H: Host, S: Session>(
    host: &H,
    session: &mut S,
    statements: &[Statement],
    params: &Params,
    settlement: Settlement,
) -> Result<Option<u64>, DbError> {
    let mut rows = None;
    for statement in statements {
        host.name_step(settlement.name());
        rows = Some(statement.run(session, params).await?.affected);
    }
    Ok(rows)
}

/// Stores and commits a job's outcome on a connection owned by the queue. Returns the number of
/// affected rows, or `None` if there is nothing to write.
///
/// If the outcome takes several statements, or is written in a transaction that is already open
/// (`in_transaction`), it is committed only if its last statement affected exactly one row.
pub(super) async fn send_settlement<H: Host>(
    session: &mut Pooled<H>,
    statements: &[Statement],
    params: &Params,
    settlement: Settlement,
    in_transaction: bool,
) -> Result<Option<u64>, ClaimError> {
    let host = session.host().clone();
    let begins = !in_transaction && statements.len() > 1;
    if begins {
        begin(session, None).await?;
    }
    let result = run_settlement(&host, &mut session.own(), statements, params, settlement).await;
    if !in_transaction && !begins {
        return result.map_err(|error| ClaimError::from_db_error(Phase::Settle, error));
    }
    match result {
        Ok(rows @ (None | Some(1))) => {
            commit(session).await?;
            Ok(rows)
        }
        Ok(rows) => {
            roll_back(session).await.map_err(ClaimError::Database)?;
            Ok(rows)
        }
        Err(error) => {
            roll_back_after(session, &error).await;
            Err(ClaimError::before_commit(error))
        }
    }
}

/// Begins a transaction at `isolation`, or at the session's default level.
pub(super) async fn begin<H: Host>(
    session: &mut Pooled<H>,
    isolation: Option<Isolation>,
) -> Result<(), ClaimError> {
    session.begin(isolation).await.map_err(ClaimError::Database)
}

/// Commits, treating a `ROLLBACK` command tag as a failure.
pub(super) async fn commit<H: Host>(session: &mut Pooled<H>) -> Result<(), ClaimError> {
    match session.control("commit", "COMMIT").await {
        Ok(result) if &*result.tag == "ROLLBACK" => Err(ClaimError::RolledBack),
        Ok(_) => Ok(()),
        Err(error) => {
            roll_back_after(session, &error).await;
            Err(ClaimError::from_db_error(Phase::Commit, error))
        }
    }
}

/// Rolls back. If that fails, the connection is not reused, and closing it rolls back.
pub(super) async fn roll_back<H: Host>(session: &mut Pooled<H>) -> Result<(), DbError> {
    let result = session.control("rollback", "ROLLBACK").await;
    if result.is_err() {
        session.close_when_dropped();
    }
    result.map(drop)
}

/// Rolls back, unless `error` shows that the connection was lost. The caller reports `error` even if
/// the rollback fails too.
async fn roll_back_after<H: Host>(session: &mut Pooled<H>, error: &DbError) {
    if error.class != ErrorClass::ConnectionLost {
        let _ = roll_back(session).await;
    }
}
