//! A leased job, and the ways to store its outcome.

use std::sync::Arc;

use rowlock_model::{Dialect, Host, Session, Value};

use super::Shared;
use crate::claim::Mutation;
use crate::claim::error::{ClaimError, Phase};
use crate::claim::handler::{AnyHandler, Handled, handle_and_commit, isolation};
use crate::claim::job_transaction::JobTransaction;
use crate::claim::keys::KeyGuard;
use crate::claim::settle::{Job, Settlement, run_settlement, send_settlement};
use crate::claim::slot::{Settling, SlotKey};
use crate::claim::sql::Params;
use crate::claim::token::Token;
use crate::claim::trace::{self, settle_span, traced};
use crate::claim::version::{Version, server_version};
use crate::watch::Watch;

/// Makes one statement work on the latest version of a row. MariaDB otherwise rejects a write to a row
/// that has changed since the transaction's snapshot, as each renewal changes the job's row. The token
/// already protects that write. The comment hides the clause from code that classifies statements.
const WITHOUT_SNAPSHOT: &str = "/*M! SET STATEMENT innodb_snapshot_isolation = OFF FOR */ ";

/// Every MariaDB from this version on has the variable of [`WITHOUT_SNAPSHOT`]. It is on by default
/// from 11.6.2.
const HAS_SNAPSHOT_ISOLATION: Version = Version::new(11, 4, 2);

impl<H: Host> Shared<H> {
    /// Returns the parameters of a statement that stores an outcome in the row with this id and token.
    fn settlement_params(&self, id: &Value, token: Token, settlement: Settlement) -> Params {
        let mut params = self.params(self.pool.host().now_micros());
        params.id = Some(id.clone());
        params.token = Some(token);
        params.set_retry_delay(settlement);
        params
    }

    /// Like [`settlement_params`](Self::settlement_params), for a statement in a handler's transaction.
    fn params_in_transaction(&self, settling: &Settling<'_>, settlement: Settlement) -> Params {
        let mut params = self.settlement_params(&settling.id, settling.token, settlement);
        if self.dialect == Dialect::MariaDb
            && self.version.with(|version| *version) >= Some(HAS_SNAPSHOT_ISOLATION)
            && !mutated!(self.options.mutation, Mutation::SettleInSnapshot)
        {
            params.prefix = WITHOUT_SNAPSHOT;
        }
        params
    }

    /// Asks for the server's version, if [`params_in_transaction`](Self::params_in_transaction) needs it.
    async fn learn_version(&self, session: &mut impl Session) -> Result<(), ClaimError> {
        if self.dialect == Dialect::MariaDb && self.version.with(|version| version.is_none()) {
            self.pool.host().name_step("version");
            // The release series suffices, and is the same on the simulator and in a replay.
            let series = "SELECT SUBSTRING_INDEX(VERSION(), '.', 2) AS version";
            let found = server_version(session, series).await?;
            self.version.with(|version| *version = Some(found));
        }
        Ok(())
    }
}

/// A claimed job and its lease. Finish it by *settling* it, which stores an outcome such as an
/// acknowledgment or a retry. If it is dropped without that, a background task releases the lease,
/// so that the job can be claimed again.
pub struct LeaseDelivery<H: Host> {
    pub(super) shared: Arc<Shared<H>>,
    pub(super) job: Job,
    pub(super) slot: SlotKey,
    /// Reserves the id and the counter of this claim in the process, for as long as a statement may be
    /// sent with its token.
    pub(super) registration: Option<KeyGuard>,
    /// Whether the job still needs an outcome. False once one was stored, or may have been stored
    /// before the connection was lost, and after `forget`.
    pub(super) unsettled: bool,
}

impl<H: Host> LeaseDelivery<H> {
    /// Returns the claimed row.
    pub fn job(&self) -> &Job {
        &self.job
    }

    /// Returns whether the lease is known to be lost, typically because a renewal in the background
    /// found that another worker has taken the job over. A handler can use this to stop early.
    pub fn is_lost(&self) -> bool {
        self.unsettled && self.shared.slots.is_lost(self.slot)
    }

    /// Marks the job as done. See [`settle`](Self::settle).
    ///
    /// # Errors
    /// Same as [`settle`](Self::settle).
    pub async fn ack(&mut self) -> Result<(), ClaimError> {
        self.settle(Settlement::Ack).await
    }

    /// Releases the job for immediate redelivery. See [`settle`](Self::settle).
    ///
    /// # Errors
    /// Same as [`settle`](Self::settle).
    pub async fn retry(&mut self) -> Result<(), ClaimError> {
        self.settle(Settlement::Retry).await
    }

    /// Stores the job's outcome, such as an acknowledgment or a retry, and ends the lease. This
    /// uses a connection from the pool. If the lease is being renewed, it waits for the renewal
    /// first.
    ///
    /// If the connection is lost, the queue uses fencing tokens, and the lease column stores
    /// fractions of a second, the statement is sent once more. The second attempt takes effect only
    /// if the first did not.
    ///
    /// # Errors
    /// * [`ClaimError::LeaseLost`]: this delivery no longer holds the row.
    /// * [`ClaimError::Ambiguous`]: it is unknown whether the outcome was stored. The lease is no
    ///   longer renewed, and this delivery cannot be settled again.
    ///
    /// After any other error the delivery is still held: settle it again or drop it.
    pub async fn settle(&mut self, settlement: Settlement) -> Result<(), ClaimError> {
        let span = settle_span(&self.job, settlement);
        traced(span, self.settle_job(settlement)).await
    }

    async fn settle_job(&mut self, settlement: Settlement) -> Result<(), ClaimError> {
        if !self.unsettled {
            return Err(ClaimError::LeaseLost);
        }
        let shared = Arc::clone(&self.shared);
        let lost = |_| ClaimError::LeaseLost;
        let settling = shared.slots.begin_settle(self.slot).await.map_err(lost)?;
        let first = self.send_pooled(settling.token, settlement).await;
        let result = match (first, settling.token.for_resending()) {
            (Err(ClaimError::Ambiguous { phase, error }), Some(token)) => {
                match self.send_pooled(token, settlement).await {
                    Ok(affected @ 1..) => Ok(affected),
                    // No row matched, possibly because the first attempt took effect.
                    Ok(0) | Err(_) => Err(ClaimError::Ambiguous { phase, error }),
                }
            }
            (first, _) => first,
        };
        self.finish_settlement(settling, settlement, result)
    }

    /// Stores the job's outcome, such as an acknowledgment, in the transaction that the caller has
    /// open on `session`. The handler's writes in that transaction are then committed only if the
    /// lease was still held. The caller must roll back on any error.
    ///
    /// This does not wait for a lease renewal that is in progress, because the renewal may be
    /// blocked by this transaction. The job counts as settled, and its lease is no longer renewed,
    /// even before the commit. If the transaction is rolled back, the row becomes claimable when
    /// its lease expires.
    ///
    /// # Errors
    /// Same as [`settle`](Self::settle). The error is [`ClaimError::RolledBack`] if the server has
    /// already rolled the transaction back, as MySQL does after a deadlock.
    pub async fn settle_in<S: Session>(
        &mut self,
        session: &mut S,
        settlement: Settlement,
    ) -> Result<(), ClaimError> {
        let shared = Arc::clone(&self.shared);
        let statements = shared.statements.settle.statements(settlement)?;
        let settling = self.begin_settle_in(&shared, session).await?;
        let params = shared.params_in_transaction(&settling, settlement);
        let write = async {
            let host = shared.pool.host();
            match run_settlement(host, session, statements, &params, settlement).await {
                Ok(rows) => Ok(rows.unwrap_or(1)),
                Err(error) => Err(ClaimError::from_db_error(Phase::Settle, error)),
            }
        };
        let result = traced(settle_span(&self.job, settlement), write).await;
        self.finish_settlement(settling, settlement, result)
    }

    /// Marks the job as being settled in the caller's transaction, if the server still has that.
    async fn begin_settle_in<'s>(
        &self,
        shared: &'s Shared<H>,
        session: &mut impl Session,
    ) -> Result<Settling<'s>, ClaimError> {
        if !self.unsettled || self.is_lost() {
            return Err(ClaimError::LeaseLost);
        }
        // The library has not seen the caller's statements.
        let confirmed = Watch::InDoubt(None).confirm(session).await;
        confirmed.map_err(ClaimError::from_lost_transaction)?;
        shared.learn_version(session).await?;
        let settling = shared.slots.begin_settle_nowait(self.slot);
        settling.map_err(|_| ClaimError::LeaseLost)
    }

    /// Verifies that the lease is still held, and locks the row so that no other worker can claim
    /// it until the transaction that the caller has open on `session` ends.
    ///
    /// Use this to finish a job with your own SQL that does not check who holds the lease: call
    /// this method, run your SQL, commit, and then call [`forget`](Self::forget).
    ///
    /// # Errors
    /// Returns [`ClaimError::LeaseLost`] if the lease is not held, or the database error.
    pub async fn verify_in<S: Session>(&mut self, session: &mut S) -> Result<(), ClaimError> {
        let shared = Arc::clone(&self.shared);
        let settling = self.begin_settle_in(&shared, session).await?;
        let params = shared.params_in_transaction(&settling, Settlement::Ack);
        let statements = &shared.statements.renewal;
        let failed = |error| ClaimError::from_db_error(Phase::Settle, error);
        shared.pool.host().name_step("prove");
        let locked = statements.verify.run(session, &params).await;
        if locked.map_err(failed)?.rows.is_empty() {
            settling.lost();
            return Err(ClaimError::LeaseLost);
        }
        // The caller's SQL runs under snapshot isolation, which accepts a row that its own
        // transaction has changed.
        if !params.prefix.is_empty() {
            for statement in &statements.touch {
                statement.run(session, &params).await.map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Runs `handler` on the job, in a transaction of its own if it uses one.
    pub(super) async fn handle<K>(&mut self, handler: &impl AnyHandler<H, K>) -> Handled<()> {
        let shared = Arc::clone(&self.shared);
        let mut tx = JobTransaction::deferred(
            &shared.pool,
            shared.dialect,
            None,
            isolation(handler),
            shared.options.mutation,
        );
        let mut settling = None;
        let claim = || {
            let held = settling.insert(shared.slots.begin_settle_nowait(self.slot).ok()?);
            Some(shared.params_in_transaction(held, Settlement::Ack))
        };
        let statements = &shared.statements.settle;
        let handled = handle_and_commit(
            handler,
            &shared.table,
            &self.job,
            &mut tx,
            statements,
            claim,
        );
        let handled = match (handled.await, settling) {
            (Handled::Acknowledged(rows), Some(settling)) => {
                let result = self.finish_settlement(settling, Settlement::Ack, rows);
                Handled::Acknowledged(result)
            }
            (Handled::Acknowledged(_), None) => Handled::Acknowledged(Err(ClaimError::LeaseLost)),
            (Handled::Decided(settlement), _) => Handled::Decided(settlement),
        };
        if let Some(connection) = tx.end().await {
            connection.put_back();
        }
        handled
    }

    /// Writes the job's outcome on a pooled connection. Returns the number of affected rows, which
    /// is 0 if the lease was lost.
    async fn send_pooled(&self, token: Token, settlement: Settlement) -> Result<u64, ClaimError> {
        let shared = &self.shared;
        let statements = shared.statements.settle.statements(settlement)?;
        let mut session = shared.pool.acquire().await.map_err(ClaimError::Connect)?;
        let params = shared.settlement_params(self.job.id(), token, settlement);
        let result = send_settlement(&mut session, statements, &params, settlement, false).await;
        session.put_back();
        Ok(result?.unwrap_or(1))
    }

    /// Interprets `result`, the number of rows affected by storing the job's outcome, and emits the
    /// matching event. Zero rows mean that the lease was lost. After a success or an unknown
    /// outcome, the lease is no longer tracked or renewed. After any other error, the job stays
    /// held.
    pub(super) fn finish_settlement(
        &mut self,
        settling: Settling<'_>,
        settlement: Settlement,
        result: Result<u64, ClaimError>,
    ) -> Result<(), ClaimError> {
        let emit = |name| {
            let kind = Value::from(settlement.name());
            let values = [self.job.id().clone(), kind];
            trace::emit(self.shared.pool.host(), name, &values);
        };
        match result {
            Ok(0) => {
                emit("lost");
                settling.lost();
                return Err(ClaimError::LeaseLost);
            }
            Ok(_) => emit("settled"),
            Err(ClaimError::Ambiguous { .. }) => emit("left"),
            Err(error) => return Err(error),
        }
        settling.done();
        self.unsettled = false;
        self.registration = None;
        match result {
            Ok(rows @ 2..) => Err(ClaimError::unexpected_row_count(rows)),
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Stops renewing the job's lease without releasing it, so the row stays leased until the lease
    /// expires. Has no effect if the job's outcome has already been stored.
    pub fn forget(mut self) {
        // The entry in `slots` that tracked a settled job was freed, and may already belong to
        // another job.
        if !self.unsettled {
            return;
        }
        self.unsettled = false;
        let values = [self.job.id().clone(), Value::from("forget")];
        trace::emit(self.shared.pool.host(), "left", &values);
        self.shared.slots.free(self.slot);
    }
}

impl<H: Host> Drop for LeaseDelivery<H> {
    fn drop(&mut self) {
        if !self.unsettled {
            return;
        }
        if self.shared.slots.is_lost(self.slot) {
            return self.shared.slots.free(self.slot);
        }
        let shared = Arc::clone(&self.shared);
        let slot = self.slot;
        let host = shared.pool.host().clone();
        trace::emit(
            &host,
            "left",
            &[self.job.id().clone(), Value::from("release")],
        );
        host.spawn(release(shared, slot, self.registration.take()));
    }
}

impl<H: Host> std::fmt::Debug for LeaseDelivery<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LeaseDelivery")
            .field("job", &self.job)
            .finish_non_exhaustive()
    }
}

/// Releases the lease of a claimed job that was dropped without an outcome, so that the job can be
/// claimed again at once. If this fails, the row becomes claimable when its lease expires.
async fn release<H: Host>(shared: Arc<Shared<H>>, slot: SlotKey, _registration: Option<KeyGuard>) {
    let Ok(settling) = shared.slots.begin_settle(slot).await else {
        return shared.slots.free(slot);
    };
    if let Ok(mut session) = shared.pool.acquire().await
        && let Ok([statement, ..]) = shared.statements.settle.statements(Settlement::Retry)
    {
        let params = shared.settlement_params(&settling.id, settling.token, Settlement::Retry);
        let _ = session.exec("release", statement, &params).await;
        session.put_back();
    }
    settling.done();
}
