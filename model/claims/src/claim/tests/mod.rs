//! Tests of the claim strategies against a scripted host, injecting each failure at each call.

mod advisory;
mod batch;
mod cancel;
mod distinct;
mod error;
mod fifo;
mod handler;
mod heartbeat;
mod lease;
mod order;
mod rounds;
mod row_lock;
mod slots;
mod sql;
mod token;
mod worker;

use rowlock_model::{DbError, Dialect, Host, QueryResult, Value};

use super::*;
use crate::fake::{FakeHost, affected, mysql_error, rows};

/// Microseconds per second.
const SECOND: i64 = 1_000_000;

/// 2026-11-30 12:00:00.25 UTC.
const NOW: i64 = 1_796_040_000 * SECOND + 250_000;

/// Returns a table with every kind of column that is not specific to one claim strategy.
fn full_table() -> Table {
    Table::new("job", "id")
        .group("kind")
        .priority("priority")
        .retry_after("due")
        .processed_at("done_at")
        .attempt("attempt")
        .payload(["body"])
}

/// Returns a table with id, attempt and payload columns.
fn small_table() -> Table {
    Table::new("job", "id").attempt("attempt").payload(["body"])
}

fn connection_lost() -> DbError {
    DbError::connection_lost("reset by peer")
}

fn lock_timeout() -> DbError {
    DbError::postgres("55P03", "canceling statement due to lock timeout")
}
