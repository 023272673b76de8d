//! Two transactions that concurrently create the same bucket, on PostgreSQL and SQLite. A bucket is
//! a named container of keys in a key-value store, like a directory.
//!
//! ```sql
//! CREATE TABLE kv (id bigserial PRIMARY KEY, parent_id bigint REFERENCES kv (id) ON DELETE CASCADE,
//!                  key text NOT NULL, value text);   -- a NULL value marks a bucket
//! CREATE UNIQUE INDEX kv_up ON kv (parent_id, key) WHERE parent_id IS NOT NULL;
//! CREATE UNIQUE INDEX kv_unp ON kv (key) WHERE parent_id IS NULL;
//! ```
//!
//! There are two invariants:
//!
//! * *A caller that loses the race gets no database error.* A plain `INSERT` violates this, because
//!   the second transaction gets a unique violation, which is not retried. An upsert that changes
//!   nothing on a conflict satisfies it.
//! * *Only one caller is told that it created the bucket.* This is true at REPEATABLE READ and
//!   SERIALIZABLE, where the second transaction is aborted, is retried and finds the bucket. At
//!   READ COMMITTED, the upsert succeeds for both callers, and both report that they created it.

use std::sync::Arc;

use rowlock_claims::retry::{BodyError, TrackedSession, TransactionBody};
use rowlock_model::{Session, Value};

use crate::query;

/// The statement used to create a missing bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum InsertMode {
    /// A plain `INSERT`.
    Plain,
    /// `INSERT .. ON CONFLICT .. DO UPDATE`, naming the partial index that can conflict, including
    /// its predicate.
    #[default]
    Upsert,
}

/// A transaction that creates a bucket, a named container of keys in the key-value table `kv`.
#[derive(Clone, Debug)]
pub struct CreateBucket {
    /// The id of the parent bucket, or `None` for a top-level bucket.
    pub parent: Option<i64>,
    /// The bucket's key.
    pub key: Arc<str>,
    /// Whether to return an existing bucket instead of failing.
    pub if_not_exists: bool,
    /// The statement to create the bucket with.
    pub creation: InsertMode,
}

/// A created or existing bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// The bucket's id.
    pub id: i64,
    /// Whether this transaction found no bucket and therefore ran the insert. With an upsert at
    /// READ COMMITTED, this can be true for two concurrent transactions.
    pub is_new: bool,
}

/// The reason that a bucket was not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The key is empty.
    #[error("a bucket needs a name")]
    NameRequired,
    /// The bucket already exists.
    #[error("the bucket already exists")]
    Exists,
    /// The key holds a value, not a bucket.
    #[error("the key holds a value, not a bucket")]
    IncompatibleValue,
}

impl<S: Session> TransactionBody<S> for CreateBucket {
    type Output = Bucket;
    type Error = BucketError;

    fn reset(&mut self) {}

    async fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> Result<Bucket, BodyError<BucketError>> {
        if self.key.is_empty() {
            return Err(BodyError::Application(BucketError::NameRequired));
        }
        let key = Value::Text(Arc::clone(&self.key));
        let args: Vec<Value> = self
            .parent
            .map(Value::Int)
            .into_iter()
            .chain([key])
            .collect();
        let found = match self.parent {
            None => "SELECT id, value FROM kv WHERE parent_id IS NULL AND key = $1",
            Some(_) => "SELECT id, value FROM kv WHERE parent_id = $1 AND key = $2",
        };
        let found = query(session, found, &args).await?;
        if found.rows.is_empty() {
            let made = query(session, self.insert_sql(), &args).await?;
            return bucket_from_result(&made, true);
        }
        let bucket = bucket_from_result(&found, false)?;
        if self.if_not_exists {
            Ok(bucket)
        } else {
            Err(BodyError::Application(BucketError::Exists))
        }
    }
}

impl CreateBucket {
    fn insert_sql(&self) -> &'static str {
        match (self.creation, self.parent) {
            (InsertMode::Plain, None) => "INSERT INTO kv (key) VALUES ($1) RETURNING id, value",
            (InsertMode::Plain, Some(_)) => {
                "INSERT INTO kv (parent_id, key) VALUES ($1, $2) RETURNING id, value"
            }
            (InsertMode::Upsert, None) => {
                "INSERT INTO kv (key) VALUES ($1) ON CONFLICT (key) WHERE parent_id IS NULL \
                 DO UPDATE SET key = excluded.key RETURNING id, value"
            }
            (InsertMode::Upsert, Some(_)) => {
                "INSERT INTO kv (parent_id, key) VALUES ($1, $2) \
                 ON CONFLICT (parent_id, key) WHERE parent_id IS NOT NULL \
                 DO UPDATE SET key = excluded.key RETURNING id, value"
            }
        }
    }
}

/// Extracts the bucket from the first row of a result. Fails if that row has a non-null `value`,
/// because it is then an ordinary key-value pair and not a bucket.
fn bucket_from_result(
    result: &rowlock_model::QueryResult,
    is_new: bool,
) -> Result<Bucket, BodyError<BucketError>> {
    match result.first("value") {
        Some(Value::Null) | None => Ok(Bucket {
            id: crate::scalar_int(result),
            is_new,
        }),
        Some(_) => Err(BodyError::Application(BucketError::IncompatibleValue)),
    }
}
