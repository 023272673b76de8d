//! Acknowledgment of several leased jobs in one statement.

use std::sync::Arc;

use rowlock_model::{Dialect, Host, Isolation};
use tracing::debug_span;

use super::{LeaseDelivery, Shared};
use crate::claim::Mutation;
use crate::claim::error::{ClaimError, Phase};
use crate::claim::pool::Pooled;
use crate::claim::settle::{Settlement, begin, commit, roll_back};
use crate::claim::slot::Settling;
use crate::claim::sql::{Params, Statement};
use crate::claim::statements::{MAX_BATCH_ROWS, ack_batch};
use crate::claim::token::Token;
use crate::claim::trace::traced;

/// The label of the batch statement in the model checker's schedules and reports.
pub(super) const STEP: &str = "ack-batch";

/// The result of a statement that acknowledges a batch of jobs, when that result is known.
enum BatchOutcome {
    /// The number of rows that were acknowledged for each job.
    Affected(Vec<u64>),
    /// The statement matched only some of the rows, because the leases of the others were lost.
    /// MySQL and MariaDB do not report which rows matched, so it was rolled back and nothing was
    /// acknowledged.
    RolledBack,
}

impl<H: Host> LeaseDelivery<H> {
    /// Marks several jobs as done with one statement and one commit, and returns the result for
    /// each job, in order. Each job is checked against its own token, so a lost lease does not
    /// affect the other jobs. The results mean the same as those of [`settle`](Self::settle), and a
    /// lost connection is handled in the same way.
    ///
    /// MySQL and MariaDB report only how many rows matched, so there the statement runs in a
    /// transaction. If only some rows match, it is rolled back and the jobs are acknowledged one by
    /// one.
    ///
    /// A statement covers at most 100 jobs, all of the same queue. A longer or mixed slice takes
    /// several statements.
    #[must_use = "a job may have lost its lease"]
    pub async fn ack_batch(mut deliveries: &mut [LeaseDelivery<H>]) -> Vec<Result<(), ClaimError>> {
        let mut results = Vec::with_capacity(deliveries.len());
        while !deliveries.is_empty() {
            let (batch, rest) = deliveries.split_at_mut(batch_len(deliveries));
            match batch {
                [only] => results.push(only.ack().await),
                _ => results.extend(ack_together(batch, None).await),
            }
            deliveries = rest;
        }
        results
    }
}

/// Returns how many jobs at the start of `deliveries` one statement can acknowledge. They must
/// belong to the same queue and to distinct rows. A row appears twice if this process claimed it
/// again after its lease expired. Those two claims have different tokens, so they need separate
/// statements.
fn batch_len<H: Host>(deliveries: &[LeaseDelivery<H>]) -> usize {
    let fits = |(index, delivery): &(usize, &LeaseDelivery<H>)| {
        let is_same_row = |other: &LeaseDelivery<H>| other.job.id() == delivery.job.id();
        Arc::ptr_eq(&delivery.shared, &deliveries[0].shared)
            && !deliveries[..*index].iter().any(is_same_row)
    };
    let candidates = deliveries.iter().enumerate().take(MAX_BATCH_ROWS);
    candidates.take_while(fits).count()
}

/// Acknowledges several leased jobs with one statement, and returns the result for each. The jobs
/// must be distinct rows of one queue. `failed` is the error of an attempt that was already made.
pub(super) async fn ack_together<H: Host>(
    batch: &mut [LeaseDelivery<H>],
    failed: Option<ClaimError>,
) -> Vec<Result<(), ClaimError>> {
    let shared = Arc::clone(&batch[0].shared);
    let mut results = vec![Err(ClaimError::LeaseLost); batch.len()];
    let mut indexes = Vec::new();
    let mut held = Vec::new();
    for (index, delivery) in batch.iter().enumerate() {
        if delivery.unsettled
            && let Ok(settling) = shared.slots.begin_settle(delivery.slot).await
        {
            indexes.push(index);
            held.push(settling);
        }
    }
    if held.is_empty() {
        return results;
    }
    let span = debug_span!("ack_batch", jobs = held.len());
    let affected = match traced(span, send_with_retry(&shared, &held, failed)).await {
        Ok(BatchOutcome::Affected(rows)) => rows.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error); held.len()],
        Ok(BatchOutcome::RolledBack) => {
            drop(held);
            for index in indexes {
                results[index] = batch[index].ack().await;
            }
            return results;
        }
    };
    for ((index, settling), affected) in indexes.into_iter().zip(held).zip(affected) {
        results[index] = batch[index].finish_settlement(settling, Settlement::Ack, affected);
    }
    results
}

/// Sends the statement that acknowledges the jobs, and sends it once more if the connection is
/// lost. If the first attempt may have taken effect, it is repeated only with tokens that cannot
/// match a later claim of the same id. If `failed` is given, it stands for
/// the result of the first attempt.
async fn send_with_retry<H: Host>(
    shared: &Shared<H>,
    held: &[Settling<'_>],
    failed: Option<ClaimError>,
) -> Result<BatchOutcome, ClaimError> {
    let tokens = || held.iter().map(|job| job.token);
    let first = match failed {
        Some(error) => Err(error),
        None => send(shared, held, tokens().collect()).await,
    };
    match first {
        Err(ambiguous @ ClaimError::Ambiguous { .. }) => {
            let Some(tokens) = tokens().map(Token::for_resending).collect() else {
                return Err(ambiguous);
            };
            // The first attempt was atomic. If any row still matches, it had no effect, and the
            // rows that do not match have lost their lease.
            match send(shared, held, tokens).await {
                Ok(BatchOutcome::Affected(rows)) if rows.iter().all(|rows| *rows == 0) => {
                    Err(ambiguous)
                }
                Ok(outcome) => Ok(outcome),
                Err(_) => Err(ambiguous),
            }
        }
        // The connection was lost before the commit, so nothing was stored.
        Err(error) if error.is_connection_lost() => send(shared, held, tokens().collect()).await,
        first => first,
    }
}

/// Sends the batch on a pooled connection.
async fn send<H: Host>(
    shared: &Shared<H>,
    held: &[Settling<'_>],
    tokens: Vec<Token>,
) -> Result<BatchOutcome, ClaimError> {
    let mut session = shared.pool.acquire().await.map_err(ClaimError::Connect)?;
    let mut params = shared.params(shared.pool.host().now_micros());
    params.batch_ids = held.iter().map(|job| job.id.clone()).collect();
    params.batch_tokens = tokens;
    let statement = ack_batch(shared.dialect, &shared.table, shared.sql_options, &params)?;
    if matches!(shared.dialect, Dialect::MySql | Dialect::MariaDb) {
        return send_counting(shared, session, &statement, &params).await;
    }
    let result = session.exec(STEP, &statement, &params).await;
    let result = result.map_err(|error| ClaimError::from_db_error(Phase::Settle, error));
    session.put_back();
    let returned = result?.rows;
    let affected = |id| {
        if mutated!(shared.options.mutation, Mutation::BatchIgnoresResult) {
            1
        } else {
            returned
                .iter()
                .filter(|row| row.first() == Some(id))
                .count() as u64
        }
    };
    let affected = params.batch_ids.iter().map(affected).collect();
    Ok(BatchOutcome::Affected(affected))
}

/// Runs the statement on a server without `RETURNING`, and commits only if every row matched. After
/// an error the connection is closed, which rolls back.
async fn send_counting<H: Host>(
    shared: &Shared<H>,
    mut session: Pooled<H>,
    statement: &Statement,
    params: &Params,
) -> Result<BatchOutcome, ClaimError> {
    let jobs = params.batch_ids.len();
    // Use READ COMMITTED. At REPEATABLE READ, the statement would also take gap locks, and would
    // keep its locks on the rows that do not match.
    begin(&mut session, Some(Isolation::ReadCommitted)).await?;
    let result = session.exec(STEP, statement, params).await;
    let affected = result.map_err(ClaimError::Database)?.affected;
    if affected == jobs as u64 || mutated!(shared.options.mutation, Mutation::BatchIgnoresResult) {
        commit(&mut session).await?;
        session.put_back();
        return Ok(BatchOutcome::Affected(vec![1; jobs]));
    }
    if roll_back(&mut session).await.is_ok() {
        session.put_back();
    }
    Ok(match affected {
        0 => BatchOutcome::Affected(vec![0; jobs]),
        _ => BatchOutcome::RolledBack,
    })
}
