//! What becomes of a delivery, and what a delivery carries.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use super::error::{ClaimError, Phase};
use super::table::Table;
use super::text::{Params, Statement};
use crate::retry::Begin;
use rowlock_model::{Column, DbError, ErrorClass, Host, QueryResult, Row, Session, Value};

/// What becomes of a claimed row.
///
/// | | row-lock form | lease and advisory form |
/// | --- | --- | --- |
/// | ack, drop | deleted, or marked as processed | the same |
/// | retry | free at once, attempt + 1 | free at once; the claim has counted |
/// | retry after | due later, attempt + 1 | due later; the claim has counted |
/// | dead letter | another group or table | the same |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Settlement {
    /// The work is done.
    Ack,
    /// The work shall not be done.
    Drop,
    /// Deliver it again at once.
    Retry,
    /// Deliver it again after this time.
    RetryAfter(Duration),
    /// Nobody can do this: put it aside.
    DeadLetter,
}

impl Settlement {
    /// The name of the step that carries it out, for schedules and reports.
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
    /// The fencing number before the claim.
    pub(super) fence: Option<i64>,
    columns: Arc<[Column]>,
    row: Row,
}

impl Job {
    /// The value of the id column.
    pub fn id(&self) -> &Value {
        &self.id
    }

    /// Which delivery of the row this is, from 1; `None` if the table does not count.
    pub fn attempt(&self) -> Option<i64> {
        self.attempt
    }

    /// The value of a payload column (also: priority, due instant), by its name in the table.
    pub fn get(&self, column: &str) -> Option<&Value> {
        let index = self.columns.iter().position(|c| &*c.name == column)?;
        self.row.get(index)
    }

    /// The jobs in a reply, in its order.
    pub(super) fn from_result(
        reply: &QueryResult,
        table: &Table,
        fence: Option<&Arc<str>>,
    ) -> Result<Vec<Job>, ClaimError> {
        let index = |name: &str| reply.columns.iter().position(|c| &*c.name == name);
        let missing = |name: &str| ClaimError::InvalidData(format!("no column `{name}`").into());
        let id = index(&table.id).ok_or_else(|| missing(&table.id))?;
        let number = |row: &Row, column: Option<&Arc<str>>| {
            let Some(name) = column else { return Ok(None) };
            let value = index(name).and_then(|i| row.get(i));
            match value.ok_or_else(|| missing(name))?.as_int() {
                Some(number) => Ok(Some(number)),
                None => Err(ClaimError::InvalidData(
                    format!("column `{name}` has a value that is no integer").into(),
                )),
            }
        };
        let job = |row: &Row| {
            Ok(Job {
                id: row.get(id).cloned().ok_or_else(|| missing(&table.id))?,
                attempt: number(row, table.attempt.as_ref())?,
                fence: number(row, fence)?,
                columns: Arc::clone(&reply.columns),
                row: Arc::clone(row),
            })
        };
        reply.rows.iter().map(job).collect()
    }
}

/// Puts jobs in claim order as SQLite has it, whose `UPDATE .. RETURNING` answers in any order.
pub(super) fn sort_in_claim_order(mut jobs: Vec<Job>, table: &Table) -> Vec<Job> {
    let null = Value::Null;
    jobs.sort_by(|a, b| {
        let columns = table.order_columns();
        let value = |job: &'_ Job, column: &str| job.get(column).unwrap_or(&null).clone();
        let orders = columns.map(|c| sqlite_order(&value(a, c), &value(b, c)));
        orders.fold(Ordering::Equal, Ordering::then)
    });
    jobs
}

/// `NULL`, then numbers, texts by their bytes, and blobs.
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

/// Runs the statements of a settlement in a session as it is; how many rows the last one hit, or
/// `None` if there is nothing to write.
pub(super) async fn run_settlement<H: Host, S: Session>(
    host: &H,
    session: &mut S,
    statements: &[Statement],
    values: &Params,
    settlement: Settlement,
) -> Result<Option<u64>, DbError> {
    let mut rows = None;
    for statement in statements {
        host.name_step(settlement.name());
        let reply = session
            .execute(&statement.text(values), &statement.bind(values))
            .await?;
        rows = Some(reply.affected);
    }
    Ok(rows)
}

/// Settles in a session of our own and stores that; how many rows were hit, or `None` if there was
/// nothing to write.
///
/// Where a transaction is open (`in_transaction`), an ack ends it, and any other settlement rolls
/// it back first. More than one statement, or one in a transaction, is stored only if it hit
/// exactly one row.
pub(super) async fn send_settlement<H: Host, S: Session>(
    host: &H,
    session: &mut S,
    statements: &[Statement],
    values: &Params,
    settlement: Settlement,
    in_transaction: bool,
) -> Result<Option<u64>, ClaimError> {
    let mut open = in_transaction;
    if open && settlement != Settlement::Ack {
        host.name_step("undo");
        let undone = session.execute("ROLLBACK", &[]).await;
        undone.map_err(ClaimError::Database)?;
        open = false;
    }
    if !open && statements.len() > 1 {
        host.name_step("begin");
        let begun = Begin::new(session.dialect(), None).send(session).await;
        begun.map_err(ClaimError::Database)?;
        open = true;
    }
    let result = run_settlement(host, session, statements, values, settlement).await;
    if !open {
        return result.map_err(|error| ClaimError::from_db_error(Phase::Settle, error));
    }
    match result {
        Ok(rows @ (None | Some(1))) => {
            commit(host, session).await?;
            Ok(rows)
        }
        Ok(rows) => {
            host.name_step("rollback");
            let undone = session.execute("ROLLBACK", &[]).await;
            undone.map_err(ClaimError::Database)?;
            Ok(rows)
        }
        Err(error) => {
            if error.class != ErrorClass::ConnectionLost {
                host.name_step("rollback");
                // If that fails as well, the caller closes the connection.
                let _ = session.execute("ROLLBACK", &[]).await;
            }
            Err(ClaimError::Database(error))
        }
    }
}

/// Commits; an answer of `ROLLBACK` is a failure.
pub(super) async fn commit<H: Host, S: Session>(
    host: &H,
    session: &mut S,
) -> Result<(), ClaimError> {
    host.name_step("commit");
    match session.execute("COMMIT", &[]).await {
        Ok(reply) if &*reply.tag == "ROLLBACK" => Err(ClaimError::RolledBack),
        Ok(_) => Ok(()),
        Err(error) => {
            let lost = error.class == ErrorClass::ConnectionLost;
            if !lost {
                host.name_step("rollback");
                let _ = session.execute("ROLLBACK", &[]).await;
            }
            Err(ClaimError::from_db_error(Phase::Commit, error))
        }
    }
}
