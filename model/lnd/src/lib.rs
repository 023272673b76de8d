//! A case study of read-modify-write transactions below SERIALIZABLE, each in a buggy and a correct
//! variant.
//!
//! The transactions model the database code of lnd, a Lightning Network node:
//!
//! * [`link_node`]: write skew between opening and closing a channel.
//! * [`graph`]: an edge whose node is pruned concurrently. An in-process mutex prevents this only
//!   within one process.
//! * [`bucket`]: two transactions that insert the same key, which partial unique indexes keep
//!   unique.
//! * [`tower`]: acknowledgments from a watchtower (a backup server) that race with closing a
//!   channel. An index of the acknowledgments is also cached in memory.
//!
//! This is ordinary service code that runs through [`retry::transaction`](rowlock_claims::retry)
//! and is checked by the model checker. The buggy and the correct variants share their code, and an
//! option selects between them.
//!
//! [`Touch`] is the dummy write that makes two transactions conflict when each reads data that the
//! other writes.

pub mod bucket;
pub mod cache;
pub mod graph;
pub mod link_node;
pub mod tower;

use rowlock_claims::claim::Pool;
use rowlock_claims::retry::{RetryPolicy, TransactionBody, TransactionError, transaction};
// The module `cache` takes its lock from here, so that `tests/loom.rs` can substitute loom's.
use rowlock_claims::sync;
use rowlock_model::{DbError, Dialect, ErrorClass, Host, Isolation, QueryResult, Session, Value};

/// The kind of dummy write that a transaction makes to a row on which its decision depends. Two
/// transactions that only read each other's rows can both commit (write skew). If both write
/// (*touch*) the same row, they conflict. This is also known as materializing the conflict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Touch {
    /// Does nothing. Both transactions can commit, each based on its own reads.
    None,
    /// Locks the row (`SELECT .. FOR UPDATE`). This is enough only if the transaction that waits
    /// for the lock then reads the other one's changes. At REPEATABLE READ it continues with its
    /// old snapshot, and the conflict goes undetected.
    Lock,
    /// Writes a column back unchanged. On PostgreSQL this creates a new row version, so the other
    /// transaction fails at REPEATABLE READ. On MySQL and MariaDB an update that changes nothing
    /// writes nothing.
    Rewrite,
    /// Increments a counter column, which creates a new row version on every database.
    #[default]
    Increment,
}

/// The row that a dummy write (`Touch`) applies to: its table, its key column and value, a column
/// to write back unchanged, and a counter column to increment.
struct TouchTarget<'a> {
    table: &'a str,
    key: (&'a str, Value),
    rewrite_column: &'a str,
    counter_column: &'a str,
}

impl Touch {
    /// Makes this kind of dummy write to the row, if it exists, so that concurrent transactions
    /// that write the row conflict with this one.
    async fn apply<S: Session>(self, session: &mut S, row: TouchTarget<'_>) -> Result<(), DbError> {
        let TouchTarget {
            table,
            rewrite_column,
            counter_column,
            ..
        } = row;
        let (key, value) = row.key;
        let sql = match self {
            Touch::None => return Ok(()),
            // SQLite has a single writer and no row locks.
            Touch::Lock if session.dialect() == Dialect::Sqlite => return Ok(()),
            Touch::Lock => {
                format!("SELECT {rewrite_column} FROM {table} WHERE {key} = $1 FOR UPDATE")
            }
            Touch::Rewrite => {
                format!("UPDATE {table} SET {rewrite_column} = {rewrite_column} WHERE {key} = $1")
            }
            Touch::Increment => {
                format!(
                    "UPDATE {table} SET {counter_column} = {counter_column} + 1 WHERE {key} = $1"
                )
            }
        };
        query(session, &sql, &[value]).await.map(|_| ())
    }
}

/// Executes a statement written with PostgreSQL placeholders, converting them for other dialects.
/// Each placeholder must appear once, in order.
async fn query<S: Session>(
    session: &mut S,
    sql: &str,
    args: &[Value],
) -> Result<QueryResult, DbError> {
    if session.dialect() == Dialect::Postgres {
        return session.execute(sql, args).await;
    }
    let mut text = sql.to_owned();
    for number in 1..=args.len() {
        text = text.replacen(&format!("${number}"), "?", 1);
    }
    session.execute(&text, args).await
}

/// Returns the first value of a result as an integer, or 0 if there is none.
fn scalar_int(result: &QueryResult) -> i64 {
    result.scalar().and_then(Value::as_int).unwrap_or(0)
}

/// Runs transactions with a given connection pool, retry policy and isolation level.
#[derive(Debug)]
pub struct Store<H: Host> {
    pool: Pool<H>,
    policy: RetryPolicy,
    isolation: Option<Isolation>,
}

impl<H: Host> Clone for Store<H> {
    fn clone(&self) -> Store<H> {
        Store {
            pool: self.pool.clone(),
            policy: self.policy,
            isolation: self.isolation,
        }
    }
}

impl<H: Host> Store<H> {
    /// Creates a store whose transactions run at `isolation`, or at the session default if that is
    /// `None`.
    pub fn new(pool: Pool<H>, policy: RetryPolicy, isolation: Option<Isolation>) -> Store<H> {
        Store {
            pool,
            policy,
            isolation,
        }
    }

    /// Returns the [`Host`] through which the store opens connections and sleeps between retries.
    pub fn host(&self) -> &H {
        self.pool.host()
    }

    /// Runs a transaction on a pooled connection, retrying it according to the policy.
    ///
    /// # Errors
    /// See [`TransactionError`]. A failure to connect is reported as
    /// [`TransactionError::Database`].
    pub async fn run<W: TransactionBody<H::Session>>(
        &self,
        work: &mut W,
    ) -> Result<W::Output, TransactionError<W::Error>> {
        let session = self.pool.acquire().await;
        let mut session = session.map_err(TransactionError::Database)?;
        let host = self.pool.host().clone();
        let policy = self.policy;
        let result = transaction(&host, &mut *session, &policy, self.isolation, work).await;
        let is_lost = match &result {
            Err(TransactionError::Ambiguous(_)) => true,
            Err(TransactionError::Database(error)) => error.class == ErrorClass::ConnectionLost,
            _ => false,
        };
        if !is_lost {
            session.put_back();
        }
        result
    }
}
