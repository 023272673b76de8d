//! Job queues on top of a database table. The same code runs in production and under the model
//! checker.
//!
//! A worker *claims* a row, which gives it the exclusive right to process that job. One claim of
//! one row is a *delivery*. The worker runs a *handler* on the job and then *settles* it: it
//! acknowledges the job as done, drops it, releases it for a retry, or dead-letters it
//! ([`Settlement`]). A job that has been claimed but not yet settled is *in flight*. Rows are
//! claimed in *claim order*: by priority, then by due time, then by id.
//!
//! There are three claim strategies:
//!
//! | Strategy | Protects a row while its handler runs | Frees the row after a crash |
//! | --- | --- | --- |
//! | [`RowLock`] | a row lock held by an open transaction | the connection closes |
//! | [`Lease`] | an expiry timestamp stored in the row | the lease expires |
//! | [`Advisory`] | a session-level advisory lock on the row's key | the connection closes |
//!
//! A [`Table`] describes the columns, and each strategy generates its SQL from that description
//! once. The code is generic over `Host` and `Session` and does not depend on an
//! async runtime. [`run_worker`] processes a queue until a [`Shutdown`] is requested, with a
//! [`TransactionalHandler`] or a plain [`Handler`].
//!
//! Delivery is *at least once*: no row is lost and each row is settled once, but a handler may run
//! more than once for the same row, repeating any side effects outside the database.
//!
//! Each strategy has its worker loop in a module `rounds`. Both `run_worker` and the workers of
//! Rowlock's own scenarios call that loop.

mod advisory;
mod cancel;
mod error;
mod handler;
mod heartbeat;
mod job_transaction;
mod keys;
mod lease;
#[cfg(any(test, feature = "mutations"))]
mod mutation;
mod pass;
mod policy;
mod pool;
mod row_lock;
mod settle;
mod shutdown;
mod slot;
mod sql;
mod statements;
mod table;
mod token;
mod trace;
mod version;
mod worker;

pub use advisory::{Advisory, AdvisoryDelivery, AdvisoryOptions};
pub use error::{ClaimError, Phase, Recovery};
#[cfg(feature = "_sqlx")]
pub(crate) use error::{POOL_CLOSED, spoils_connection};
pub use handler::{AnyHandler, Handler, TransactionalHandler};
pub use job_transaction::JobTransaction;
#[cfg(feature = "_sqlx")]
pub(crate) use job_transaction::SET_MARK;
pub use keys::{KeyGuard, KeyTable};
pub use lease::{Lease, LeaseDelivery, LeaseOptions};
#[cfg(any(test, feature = "mutations"))]
pub use mutation::Mutation;
pub use policy::{JobError, JobPolicy};
#[cfg(any(test, feature = "_sqlx"))]
pub(crate) use pool::HostPool;
pub use pool::{Pool, Pooled};
pub use row_lock::{ClaimIsolation, RowLock, RowLockBatch, RowLockOptions};
pub use settle::{Job, Settlement};
pub use shutdown::Shutdown;
pub use statements::FifoGuard;
pub use table::{ClaimStrategy, DeclarationError, Table, TimestampType};
pub use token::{Clock, LeaseDuration, Token, TokenRule};
pub use version::{Version, check_server};
pub use worker::{
    JobQueue, Progress, RoundStats, WorkerOptions, WorkerStats, advisory_round, lease_round,
    row_lock_round, run_worker,
};

#[cfg(not(any(test, feature = "mutations")))]
use std::convert::Infallible as Mutation;
use std::sync::Arc;

use rowlock_model::Value;

/// Returns the key that the workers of a FIFO queue lock to exclude each other, as
/// `schema.table:group`. It uses the names from this service's `Table`, so services that spell the
/// table differently get different keys.
fn queue_key(table: &Table) -> Arc<str> {
    let schema = table.schema.as_deref().unwrap_or_default();
    let dot = if schema.is_empty() { "" } else { "." };
    let group = table
        .group_value
        .as_ref()
        .map(Value::to_string)
        .unwrap_or_default();
    format!("{schema}{dot}{}:{group}", table.name).into()
}

#[cfg(test)]
mod tests;
