//! Two concurrent creators of the same bucket in a key-value store, on PostgreSQL and SQLite.
//!
//! ```sql
//! CREATE TABLE kv (id bigserial PRIMARY KEY, parent_id bigint REFERENCES kv (id) ON DELETE CASCADE,
//!                  key text NOT NULL, value text);   -- a NULL value marks a bucket
//! CREATE UNIQUE INDEX kv_up ON kv (parent_id, key) WHERE parent_id IS NOT NULL;
//! CREATE UNIQUE INDEX kv_unp ON kv (key) WHERE parent_id IS NULL;
//! ```
//!
//! There are two invariants: *a lost race is invisible to callers*, and *there is one creator*. A
//! plain `INSERT` violates the first, because the loser gets a unique violation, which is not
//! retried. A no-op upsert satisfies it. The second holds at REPEATABLE READ and SERIALIZABLE,
//! where the loser is aborted, retries and finds the bucket. At READ COMMITTED both callers believe
//! that they created it.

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

/// A transaction that creates a bucket.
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
    /// Whether this transaction believes that it created the bucket.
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

/// Extracts the bucket from a result. Fails if the row holds a value.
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
