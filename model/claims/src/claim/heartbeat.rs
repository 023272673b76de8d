//! The heartbeat task of a lease queue, which renews all held leases every half lease period.
//!
//! One connection renews the leases one after another, so a renewal must never wait for a row. A row
//! that another session has locked is skipped, and is tried again soon. Until then, that lock also
//! keeps other workers from claiming it.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{Host, Isolation, QueryResult};
use tracing::{Instrument, debug_span, warn};

use super::error::ClaimError;
use super::lease::{Shared, stored_expiry};
use super::pool::Pooled;
use super::settle::{begin, commit, roll_back};
use super::slot::SlotKey;
use super::sql::{Params, Statement};
use super::token::Token;
use super::trace::{self, Redacted};
use crate::REPLY_LIMIT;

/// The longest pause before a lease that could not be renewed is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Renews the leases of all jobs that the queue has claimed and still holds, every half lease
/// period, until the task is aborted. In between, it tries again those that it could not renew.
///
/// The period is counted from when the queue was opened, not from each claim. If a round of
/// renewals takes longer than the period, the next round starts as soon as it ends, and no extra
/// rounds are run to catch up.
pub(super) async fn run_heartbeat<H: Host>(shared: Arc<Shared<H>>) {
    let host = shared.pool.host().clone();
    let period = shared.options.lease.half();
    let mut until_round = period;
    let mut due = Vec::new();
    loop {
        let pause = if due.is_empty() {
            until_round
        } else {
            until_round.min(RETRY_PAUSE).min(period / 4)
        };
        host.background_sleep(pause).await;
        until_round -= pause;
        if until_round.is_zero() {
            until_round = period;
            due = shared.slots.held_keys();
        }
        let started = host.now_micros();
        if !due.is_empty() {
            let span = debug_span!("heartbeat", leases = due.len());
            due = renew_leases(&shared, due).instrument(span).await;
        }
        // The clock may have jumped, so clamp the pause between zero and one period.
        let spent = host.now_micros().saturating_sub(started).max(0);
        until_round = until_round.saturating_sub(Duration::from_micros(spent.unsigned_abs()));
    }
}

/// The result of one renewal.
enum Renewal {
    /// The lease was renewed, and this token now identifies it.
    Renewed(Token),
    /// The lease is held, but its row is locked.
    Skipped,
    Lost,
}

/// Renews the leases in `due` on one connection, and returns those that must be tried again.
///
/// Each job is marked as being renewed only while its own statements run. A worker that acknowledges
/// a job therefore waits for at most the renewal of that job.
async fn renew_leases<H: Host>(shared: &Shared<H>, due: Vec<SlotKey>) -> Vec<SlotKey> {
    let host = shared.pool.host();
    let mut session = match shared.pool.acquire().await.map_err(ClaimError::Connect) {
        Ok(session) => session,
        Err(error) => {
            warn!(error = %Redacted(&error), "lease renewal failed");
            return due;
        }
    };
    // If the server has vanished, leave time for another attempt on a new connection.
    session.reply_limit = REPLY_LIMIT.min(shared.options.lease.half() / 2);
    let expiries = shared.expiries;
    let lease = shared.options.lease;
    let mut again = Vec::new();
    let mut due = due.into_iter();
    while let Some(slot) = due.next() {
        let mut params = shared.params(host.now_micros());
        let meanwhile = |token| expiries.while_renewing(lease, token, params.now_micros);
        let Some(extension) = shared.slots.begin_extend(slot, meanwhile) else {
            continue;
        };
        let id = extension.id.clone();
        let held = extension.held;
        params.id = Some(id.clone());
        params.token = Some(held);
        params.expiry_micros = expiries.of_renewal(lease, held, params.now_micros);
        match renew(shared, &mut session, &params, held).await {
            Ok(Renewal::Renewed(token)) => {
                trace::emit(host, "extended", &[id, params.expiry_micros.into()]);
                extension.held_with(token);
                again.extend(expiries.repeats_renewal(held).then_some(slot));
            }
            Ok(Renewal::Skipped) => {
                extension.held_with(held);
                again.push(slot);
            }
            Ok(Renewal::Lost) => {
                trace::emit(host, "lost", &[id, "extend".into()]);
                extension.lost();
            }
            Err(error) => {
                warn!(job = %id, error = %Redacted(&error), "lease renewal failed");
                drop(extension);
                again.push(slot);
                if error.is_connection_lost() {
                    // The lease that failed comes last, in case its row is the reason.
                    return due.chain(again).collect();
                }
            }
        }
    }
    session.put_back();
    again
}

/// Renews the lease that `held` identifies, unless its row is locked.
async fn renew<H: Host>(
    shared: &Shared<H>,
    session: &mut Pooled<H>,
    params: &Params,
    held: Token,
) -> Result<Renewal, ClaimError> {
    let statements = &shared.statements.renewal;
    let renewed = if let Some(try_lock) = &statements.try_lock {
        renew_in_transaction(shared, session, try_lock, params).await?
    } else {
        let result = session.exec("extend", &statements.extend, params).await;
        Some(result.map_err(ClaimError::Database)?).filter(|result| result.affected > 0)
    };
    let Some(result) = renewed else {
        let found = session.exec("prove", &statements.find, params).await;
        let is_held = !found.map_err(ClaimError::Database)?.rows.is_empty();
        return Ok(if is_held {
            Renewal::Skipped
        } else {
            Renewal::Lost
        });
    };
    let token = shared.expiries.narrow(held.renewed(params.expiry_micros));
    Ok(Renewal::Renewed(match result.scalar() {
        Some(value) => token.stored(stored_expiry(value)?),
        None => token,
    }))
}

/// Locks the row and renews its lease. Returns `None` if the row cannot be locked, and otherwise a
/// result that has the new expiry if the server has computed it.
async fn renew_in_transaction<H: Host>(
    shared: &Shared<H>,
    session: &mut Pooled<H>,
    try_lock: &Statement,
    params: &Params,
) -> Result<Option<QueryResult>, ClaimError> {
    let statements = &shared.statements.renewal;
    begin(session, Some(Isolation::ReadCommitted)).await?;
    let written = async {
        let locked = session.exec("lock-lease", try_lock, params).await?;
        if locked.rows.is_empty() {
            return Ok(None);
        }
        let mut result = session.exec("extend", &statements.extend, params).await?;
        if let Some(read) = &statements.read_expiry {
            result = session.exec("read-lease", read, params).await?;
        }
        Ok(Some(result))
    };
    let written = written.await.map_err(ClaimError::Database);
    match &written {
        Ok(Some(_)) => commit(session).await?,
        Err(error) if error.is_connection_lost() => {}
        _ => roll_back(session).await.map_err(ClaimError::Database)?,
    }
    written
}
