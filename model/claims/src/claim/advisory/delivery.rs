//! A job whose key is locked on a connection of its own, and the ways to store its outcome.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{DbError, Host, Isolation};

use super::{HeldLock, LockedKey, Shared};
use crate::claim::Mutation;
use crate::claim::error::ClaimError;
use crate::claim::handler::{
    AnyHandler, Handled, handle, handle_and_commit, is_transactional, isolation,
};
use crate::claim::job_transaction::JobTransaction;
use crate::claim::pool::Pooled;
use crate::claim::settle::{Job, Settlement, send_settlement};
use crate::claim::sql::{Params, Statement};
use crate::claim::trace::{self, settle_span, traced};

/// How long the background task may take to unlock the key of a job that was dropped without an
/// outcome. After that, the job's connection is closed instead, which also releases the lock.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

impl<H: Host> Shared<H> {
    /// Returns a transaction that begins on `session` with its first statement.
    fn transaction(
        &self,
        session: Option<Pooled<H>>,
        isolation: Option<Isolation>,
    ) -> JobTransaction<H> {
        JobTransaction::deferred(
            &self.pool,
            self.dialect,
            session,
            isolation,
            self.options.mutation,
        )
    }

    /// Runs a handler that has no transaction, and so needs no connection.
    pub(super) async fn handle_plainly<K>(
        &self,
        handler: &impl AnyHandler<H, K>,
        job: &Job,
    ) -> Settlement {
        handle(handler, &self.table, job, &mut self.transaction(None, None)).await
    }

    /// Runs a transactional handler on the connection that holds the key of `job`. Returns that
    /// connection without a transaction, or `None` if it was lost.
    pub(super) async fn handle_on<K>(
        &self,
        session: Pooled<H>,
        handler: &impl AnyHandler<H, K>,
        job: &Job,
    ) -> (Handled<u64>, Option<Pooled<H>>) {
        let mut tx = self.transaction(Some(session), isolation(handler));
        let claim = || Some(self.settlement_params(job, Settlement::Ack));
        let statements = &self.statements.settle;
        let handled =
            handle_and_commit(handler, &self.table, job, &mut tx, statements, claim).await;
        (handled, tx.end().await)
    }
}

/// Returns the error for a job whose lock has gone with its connection.
pub(super) fn lock_lost() -> ClaimError {
    let message = "the session no longer holds the advisory lock of a job";
    ClaimError::Database(DbError::connection_lost(message))
}

/// A claimed job and the advisory lock on its key. Finish it by *settling* it, which stores an
/// outcome such as an acknowledgment or a retry. If it is dropped without that, the key is released
/// in the background and the job is delivered again.
pub struct AdvisoryDelivery<H: Host> {
    pub(super) shared: Arc<Shared<H>>,
    pub(super) job: Job,
    pub(super) number: u64,
    /// The connection that holds the lock, while the handler has a transaction open on it.
    pub(super) transaction: Option<(JobTransaction<H>, LockedKey)>,
    /// Whether the job still needs an outcome. False once `settle` has begun to store one, even if
    /// that then fails.
    pub(super) unsettled: bool,
}

impl<H: Host> AdvisoryDelivery<H> {
    /// Returns the claimed row.
    pub fn job(&self) -> &Job {
        &self.job
    }

    /// Takes ownership of the connection that holds the lock. Returns `None` if the queue was
    /// closed.
    fn take_lock(&mut self) -> Option<HeldLock<H>> {
        self.shared.state.with(|state| {
            let number = self.number;
            let index = state.held.iter().position(|(other, _)| *other == number)?;
            Some(state.held.remove(index).1)
        })
    }

    /// Begins a transaction on the connection that holds the lock, and returns it for
    /// the handler's own writes. Settling the job with an [`ack`](Settlement::Ack) commits those
    /// writes together with the acknowledgment. Any other outcome rolls them back first.
    ///
    /// # Errors
    /// Returns [`ClaimError::Closed`] if the queue is closed. After a database error, the
    /// connection is closed, which releases the lock, and the job will be delivered again.
    pub async fn transaction(
        &mut self,
        isolation: Option<Isolation>,
    ) -> Result<&mut JobTransaction<H>, ClaimError> {
        let open = match self.transaction.take() {
            Some(open) => open,
            None => {
                let HeldLock { session, mut key } = self.take_lock().ok_or(ClaimError::Closed)?;
                key.was_lent = true;
                let mut tx = self.shared.transaction(Some(session), isolation);
                tx.begin().await.map_err(ClaimError::Database)?;
                (tx, key)
            }
        };
        Ok(&mut self.transaction.insert(open).0)
    }

    /// Runs `handler` on the job, and stores the outcome.
    pub(super) async fn process<K>(
        mut self,
        handler: &impl AnyHandler<H, K>,
    ) -> Result<(), ClaimError> {
        let shared = Arc::clone(&self.shared);
        if !is_transactional(handler) {
            let settlement = shared.handle_plainly(handler, &self.job).await;
            return self.settle(settlement).await;
        }
        let HeldLock { session, mut key } = self.take_lock().ok_or(ClaimError::Closed)?;
        key.was_lent = true;
        let (handled, session) = shared.handle_on(session, handler, &self.job).await;
        self.begin_settle();
        let held = session.map(|session| HeldLock { session, key });
        match handled {
            Handled::Decided(settlement) => {
                traced(
                    settle_span(&self.job, settlement),
                    self.store(held, settlement),
                )
                .await
            }
            Handled::Acknowledged(rows) => self.finish(held, rows.map(Some), Settlement::Ack).await,
        }
    }

    /// Stores the job's outcome, such as an acknowledgment or a retry, on the connection that holds
    /// the lock. Then commits, and releases the lock.
    ///
    /// # Errors
    /// * [`ClaimError::Closed`]: the queue is closed, or the delivery is already settled.
    /// * [`ClaimError::RowGone`]: the row was deleted or replaced by a session that ignores the lock.
    /// * [`ClaimError::RolledBack`]: the server has rolled the handler's transaction back, so the job
    ///   cannot be acknowledged.
    /// * [`ClaimError::Ambiguous`]: the outcome is unknown.
    ///
    /// After any of these errors the key is released, and the job is delivered again if its outcome
    /// was not stored. After [`ClaimError::Declaration`], the job is still held.
    pub async fn settle(&mut self, settlement: Settlement) -> Result<(), ClaimError> {
        let span = settle_span(&self.job, settlement);
        traced(span, self.settle_job(settlement)).await
    }

    async fn settle_job(&mut self, settlement: Settlement) -> Result<(), ClaimError> {
        if !self.unsettled {
            return Err(ClaimError::Closed);
        }
        let shared = Arc::clone(&self.shared);
        let statements = shared.statements.settle.statements(settlement)?;
        let Some((mut tx, key)) = self.transaction.take() else {
            let held = self.take_lock().ok_or(ClaimError::Closed)?;
            self.begin_settle();
            return self.store(Some(held), settlement).await;
        };
        self.begin_settle();
        let mut acknowledged = None;
        if settlement == Settlement::Ack {
            let params = shared.settlement_params(&self.job, settlement);
            acknowledged = Some(tx.acknowledge(statements, &params).await);
        }
        let held = tx.end().await.map(|session| HeldLock { session, key });
        match acknowledged {
            Some(rows) => self.finish(held, rows.map(Some), settlement).await,
            None => self.store(held, settlement).await,
        }
    }

    fn begin_settle(&mut self) {
        self.unsettled = false;
        self.shared.state.with(|state| state.in_flight -= 1);
    }

    /// Stores the outcome on the connection that holds the lock, if that still exists, and unlocks.
    async fn store(
        &mut self,
        held: Option<HeldLock<H>>,
        settlement: Settlement,
    ) -> Result<(), ClaimError> {
        let shared = Arc::clone(&self.shared);
        let Some(mut held) = held else {
            return self.finish_settlement(Err(lock_lost()), settlement);
        };
        let statements = shared.statements.settle.statements(settlement)?;
        let params = shared.settlement_params(&self.job, settlement);
        if mutated!(shared.options.mutation, Mutation::UnlockBeforeSettle) {
            return self
                .settle_unlocked(held, statements, &params, settlement)
                .await;
        }
        let result =
            send_settlement(&mut held.session, statements, &params, settlement, false).await;
        self.finish(Some(held), result, settlement).await
    }

    /// Reports the result of storing the outcome, and then unlocks.
    async fn finish(
        &mut self,
        held: Option<HeldLock<H>>,
        result: Result<Option<u64>, ClaimError>,
        settlement: Settlement,
    ) -> Result<(), ClaimError> {
        let result = self.finish_settlement(result, settlement);
        if let Some(held) = held
            && !matches!(result, Err(ClaimError::Ambiguous { .. }))
        {
            self.shared.release(held).await;
        }
        result
    }

    /// Implements the deliberate bug `UnlockBeforeSettle`: releases the lock first, and then stores
    /// the job's outcome on a connection from the pool.
    async fn settle_unlocked(
        &mut self,
        held: HeldLock<H>,
        statements: &[Statement],
        params: &Params,
        settlement: Settlement,
    ) -> Result<(), ClaimError> {
        let shared = Arc::clone(&self.shared);
        shared.release(held).await;
        let mut session = shared.pool.acquire().await.map_err(ClaimError::Connect)?;
        let result = send_settlement(&mut session, statements, params, settlement, false).await;
        session.put_back();
        self.finish_settlement(result, settlement)
    }

    /// Interprets `result`, the number of rows affected by storing the job's outcome. It is a
    /// success if one row was affected or there was nothing to write (`None`). Emits the event
    /// `settled` for a success, and `left` otherwise.
    fn finish_settlement(
        &self,
        result: Result<Option<u64>, ClaimError>,
        settlement: Settlement,
    ) -> Result<(), ClaimError> {
        let emit = |name| {
            let values = [self.job.id().clone(), settlement.name().into()];
            trace::emit(self.shared.pool.host(), name, &values);
        };
        match result {
            Ok(None | Some(1)) => {
                emit("settled");
                Ok(())
            }
            Ok(Some(rows)) => {
                emit("left");
                Err(ClaimError::unexpected_row_count(rows))
            }
            Err(error) => {
                emit("left");
                Err(error)
            }
        }
    }
}

impl<H: Host> Drop for AdvisoryDelivery<H> {
    fn drop(&mut self) {
        if !self.unsettled {
            return;
        }
        let host = self.shared.pool.host().clone();
        trace::emit(&host, "left", &[self.job.id().clone(), "release".into()]);
        self.shared.state.with(|state| state.in_flight -= 1);
        // If a transaction is open, closing the connection rolls it back and releases the lock.
        drop(self.transaction.take());
        if let Some(held) = self.take_lock() {
            let shared = Arc::clone(&self.shared);
            let release = host.clone();
            host.spawn(async move {
                // On timeout the future is dropped, which closes the connection.
                let _ = release.timeout(RELEASE_TIMEOUT, shared.release(held)).await;
            });
        }
    }
}

impl<H: Host> std::fmt::Debug for AdvisoryDelivery<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdvisoryDelivery")
            .field("job", &self.job)
            .finish_non_exhaustive()
    }
}
