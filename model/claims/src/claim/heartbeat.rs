//! The heartbeat task of a lease queue, which renews all held leases every half lease period.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{Dialect, Host};
use tracing::{Instrument, debug_span, warn};

use super::error::ClaimError;
use super::lease::Shared;
use super::pool::Pooled;
use super::slot::SlotKey;
use super::sql::Params;
use super::trace::{self, Redacted};

/// Renews the leases of all jobs that the queue has claimed and still holds, every half lease
/// period, until the task is aborted.
///
/// The period is counted from when the queue was opened, not from each claim. If a round of
/// renewals takes longer than the period, the next round starts as soon as it ends, and no extra
/// rounds are run to catch up.
pub(super) async fn run_heartbeat<H: Host>(shared: Arc<Shared<H>>) {
    let host = shared.pool.host().clone();
    let period = shared.options.lease.half();
    let mut pause = period;
    loop {
        host.background_sleep(pause).await;
        let started = host.now_micros();
        let held = shared.slots.held_keys();
        if !held.is_empty() {
            let span = debug_span!("heartbeat", leases = held.len());
            renew_leases(&shared, held).instrument(span).await;
        }
        // The clock may have jumped, so clamp the pause between zero and one period.
        let spent = host.now_micros().saturating_sub(started).max(0);
        pause = period.saturating_sub(Duration::from_micros(spent.unsigned_abs()));
    }
}

/// Runs one renewal round on one connection, with one statement per row and the same new expiry for
/// all rows.
///
/// Each job in `held` is marked as being renewed only while its own statement runs. A worker that
/// acknowledges a job therefore waits for at most the renewal of that job. If a statement fails, it
/// is unknown whether the lease was renewed, so the job keeps its old token and the next round
/// tries again.
async fn renew_leases<H: Host>(shared: &Shared<H>, held: Vec<SlotKey>) {
    let mut session = match shared.pool.acquire().await.map_err(ClaimError::Connect) {
        Ok(session) => session,
        Err(error) => return warn!(error = %Redacted(&error), "lease renewal failed"),
    };
    let mut params = shared.params(shared.pool.host().now_micros());
    let statement = &shared.statements.extend;
    for slot in held {
        let Some(extension) = shared.slots.begin_extend(slot, params.expiry_micros) else {
            continue;
        };
        params.id = Some(extension.id.clone());
        params.token = Some(extension.held);
        let host = shared.pool.host();
        match shared
            .exec(&mut session, "extend", statement, &params)
            .await
        {
            Ok(result)
                if result.affected == 0 && !is_still_held(shared, &mut session, &params).await =>
            {
                trace::emit(host, "lost", &[extension.id.clone(), "extend".into()]);
                extension.lost();
            }
            Ok(_) => {
                let until = params.expiry_micros.into();
                trace::emit(host, "extended", &[extension.id.clone(), until]);
                extension.succeeded();
            }
            Err(error) => {
                let error = ClaimError::Database(error);
                warn!(job = %extension.id, error = %Redacted(&error), "lease renewal failed");
                drop(extension);
                if error.is_connection_lost() {
                    return;
                }
            }
        }
    }
    session.put_back();
}

/// Returns whether the lease is still held although its renewal affected no rows. A MySQL or
/// MariaDB client that counts changed rows sees 0 when the new expiry equals the old one.
async fn is_still_held<H: Host>(
    shared: &Shared<H>,
    session: &mut Pooled<H>,
    params: &Params,
) -> bool {
    if !matches!(shared.dialect, Dialect::MySql | Dialect::MariaDb) {
        return false;
    }
    let prove = &shared.statements.verify;
    match shared.exec(session, "prove", prove, params).await {
        Ok(result) => !result.rows.is_empty(),
        // It is unknown whether the lease is held. Assume that it is, and let the next renewal find
        // out.
        Err(_) => true,
    }
}
