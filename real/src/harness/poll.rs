//! Waits for a state of a server that only a query can reveal.

use std::time::{Duration, Instant};

use futures_util::FutureExt;
use rowlock_model::BatchResult;
use rowlock_scenarios::harness::HarnessError;

use crate::session::Pending;

/// The pause between two polling queries, which gives the server time to reach the awaited state.
const INTERVAL: Duration = Duration::from_millis(1);

/// Waits until `is_reached` returns true, or until `limit` has passed.
pub(super) async fn poll_until(
    limit: Duration,
    mut is_reached: impl AsyncFnMut() -> Result<bool, HarnessError>,
) -> Result<(), HarnessError> {
    let deadline = Instant::now() + limit;
    while !is_reached().await? && Instant::now() < deadline {
        tokio::time::sleep(INTERVAL).await;
    }
    Ok(())
}

/// Waits until a statement that requests a lock has either finished or, according to `is_queued`,
/// joined the lock's queue. Waits for at most `limit`. Returns `request` if it is still pending,
/// and `None` if it has finished.
pub(super) async fn await_queued(
    request: Pending<BatchResult>,
    limit: Duration,
    mut is_queued: impl AsyncFnMut() -> Result<bool, HarnessError>,
) -> Result<Option<Pending<BatchResult>>, HarnessError> {
    let mut request = Some(request);
    poll_until(limit, async || {
        request.take_if(|request| request.now_or_never().is_some());
        Ok(request.is_none() || is_queued().await?)
    })
    .await?;
    Ok(request)
}
