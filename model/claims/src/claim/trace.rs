//! Spans and events for `tracing`.
//!
//! They identify a job by its id and never contain other column values. The message of a database
//! error can quote such values, so only its class and code are recorded.

use std::fmt;
use std::future::Future;

use rowlock_model::{DbError, Elapsed, Host, Value};
use tracing::{Instrument, Span, debug, debug_span, warn};

use super::error::ClaimError;
use super::handler::Panicked;
use super::policy::JobError;
use super::settle::{Job, Settlement};
use super::table::{ClaimStrategy, Table};

/// A `tracing` span, and the id of the job that it concerns, if any. The id is kept separately so
/// that a warning can include it even if the span is disabled, as a debug span usually is.
pub(super) struct JobSpan {
    span: Span,
    job: Option<Value>,
}

impl From<Span> for JobSpan {
    fn from(span: Span) -> JobSpan {
        JobSpan { span, job: None }
    }
}

/// Returns the `tracing` span for claiming up to `limit` rows of `table`.
pub(super) fn claim_span(strategy: ClaimStrategy, table: &Table, limit: u32) -> Span {
    debug_span!(
        "claim",
        strategy = strategy.name(),
        table = &*table.name,
        limit
    )
}

/// Returns the `tracing` span for storing the outcome of one job.
pub(super) fn settle_span(job: &Job, settlement: Settlement) -> JobSpan {
    JobSpan {
        span: debug_span!("settle", job = %job.id(), settlement = settlement.name()),
        job: Some(job.id().clone()),
    }
}

/// Runs `operation` in `span`, and records its failure.
pub(super) async fn traced<T>(
    span: impl Into<JobSpan>,
    operation: impl Future<Output = Result<T, ClaimError>>,
) -> Result<T, ClaimError> {
    let JobSpan { span, job } = span.into();
    let result = operation.instrument(span.clone()).await;
    if let Err(error) = &result {
        let operation = span.metadata().map_or("operation", |span| span.name());
        let job = job.as_ref().map(tracing::field::display);
        span.in_scope(|| warn!(job, error = %Redacted(error), "{operation} failed"));
    }
    result
}

/// Reports an event in the life of a claimed job, such as `claimed`, `extended` or `lost`, to
/// `tracing` and to the host, through which the model checker observes it. The first value is the
/// job's id.
pub(super) fn emit(host: &impl Host, event: &str, values: &[Value]) {
    host.emit(event, values);
    match (event, values) {
        ("lost", [id, ..]) => warn!(job = %id, "lease lost"),
        ("settled" | "left", [id, how]) => debug!(job = %id, %how, "{event}"),
        (_, [id, ..]) => debug!(job = %id, "{event}"),
        (_, []) => {}
    }
}

/// Displays an error without any text from the server.
pub(super) struct Redacted<'a>(pub(super) &'a ClaimError);

impl fmt::Display for Redacted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, error) = match self.0 {
            ClaimError::Connect(error) => ("could not connect", error),
            ClaimError::Database(error) => ("database error", error),
            ClaimError::Ambiguous { error, .. } => ("the outcome is unknown", error),
            other => return other.fmt(f),
        };
        write!(f, "{what}: {:?} ({})", error.class, error.code)
    }
}

/// Displays the failure of a handler without any text from the server or from the handler.
pub(super) struct RedactedFailure<'a>(pub(super) &'a JobError);

impl fmt::Display for RedactedFailure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = self.0.source();
        if let Some(error) = source.downcast_ref::<ClaimError>() {
            Redacted(error).fmt(f)
        } else if let Some(error) = source.downcast_ref::<DbError>() {
            Redacted(&ClaimError::Database(error.clone())).fmt(f)
        } else if source.is::<Panicked>() || source.is::<Elapsed>() {
            write!(f, "{source}")
        } else {
            f.write_str("see `TransactionalHandler::on_failure` for the reason")
        }
    }
}
