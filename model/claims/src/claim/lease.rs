//! The lease strategy: a claim writes an expiry timestamp into the row and commits.
//!
//! No connection is held while a handler runs. The row of a crashed process becomes claimable when
//! its lease expires. As long as host clocks differ by less than half a lease:
//!
//! * At most one worker has an unexpired lease on a row.
//! * Only the lease holder can settle the row, for example acknowledge it ([`TokenRule`]).
//! * A crash uses up one attempt, and the row is free again after the lease duration, rounded up to
//!   a second, plus the clock skew.
//!
//! The strategy emits these events for logs and for the model checker's properties
//! ([`Host::emit`]):
//!
//! * `claimed` (id, attempt, lease expiry and host clock, both in microseconds)
//! * `extended` (id, new expiry), after a renewal
//! * `settled` (id, settlement), when the job's outcome was stored
//! * `lost` (id, operation), when a statement found that the lease is no longer held
//! * `left` (id, operation), when the worker gave the job up without a confirmed settlement

mod batch;
mod rounds;

use std::sync::Arc;

use rowlock_model::{
    DbError, Dialect, ErrorClass, Host, Isolation, QueryResult, Session, Task, Value,
};

use super::Mutation;
use super::advisory::is_true;
use super::error::{ClaimError, Phase};
use super::pool::{Pool, Pooled};
use super::queue_key;
use super::settle::{
    Job, Settlement, commit, run_settlement, send_settlement, sort_in_claim_order,
};
use super::slot::{Settling, SlotKey, Slots};
use super::sql::{IdListStatement, Params, Statement};
use super::statements::{FifoGuard, LeaseClaim, LeaseStatements, SqlOptions, fence_column};
use super::table::{ClaimStrategy, Table};
use super::token::{Clock, LeaseDuration, Token, TokenRule};
use super::trace::{self, claim_span, settle_span, traced};
use crate::retry::Begin;
use crate::sync::Lock;

/// Options for a lease queue.
#[derive(Clone, Debug, Default)]
pub struct LeaseOptions {
    /// How long a claim lasts without renewal. Defaults to 30 seconds.
    pub lease: LeaseDuration,
    /// How the holder of a lease is identified. Acknowledging, retrying or renewing a job takes
    /// effect only if its row still has the token from the worker's claim.
    pub token: TokenRule,
    /// The clock that decides when leases expire and rows are due.
    pub clock: Clock,
    /// The value that a row must have in the table's group column to be claimed by this queue.
    /// Ignored if the table has no group column.
    pub group: Option<Value>,
    /// Makes the queue FIFO: only its first unfinished row is claimed, and only while none of its
    /// rows has an unexpired lease. The queue consists of the rows of one group, or of the whole
    /// table if it has no group column. The value selects how concurrent claims exclude each other.
    pub fifo: Option<FifoGuard>,
    /// Disables lease renewal. A handler that does not finish within one lease loses it.
    pub without_heartbeat: bool,
    /// A deliberate bug to inject, for testing that the model checker finds it. This is always
    /// `None` unless the `mutations` feature is enabled.
    pub mutation: Option<Mutation>,
}

/// A job queue that claims rows with leases.
///
/// Dropping the queue stops lease renewal. Jobs that are already claimed can still be acknowledged
/// or retried.
pub struct Lease<H: Host> {
    shared: Arc<Shared<H>>,
    /// The task that renews the leases, if it is running. It is behind a lock so that the queue is
    /// `Sync` even if the task handle is not.
    heartbeat: Lock<Option<H::Task<()>>>,
}

/// State shared by a lease queue, the heartbeat task that renews its leases, and its claimed jobs.
pub(super) struct Shared<H: Host> {
    pub(super) pool: Pool<H>,
    pub(super) statements: LeaseStatements,
    pub(super) slots: Slots,
    pub(super) options: LeaseOptions,
    pub(super) dialect: Dialect,
    table: Table,
    sql_options: SqlOptions,
    fence: Option<Arc<str>>,
    closed: Lock<bool>,
}

impl<H: Host> Shared<H> {
    /// Returns the statement parameters that do not depend on a row.
    pub(super) fn params(&self, now_micros: i64) -> Params {
        Params {
            timestamp_type: self.table.timestamp_type_on(self.dialect),
            now_micros,
            expiry_micros: self.options.lease.expiry(now_micros),
            lease_micros: self.options.lease.as_micros(),
            group: self.options.group.clone(),
            dead_group: self
                .table
                .dead_letter_group_name()
                .cloned()
                .map(Value::Text),
            queue_key: Some(queue_key(&self.table, self.options.group.as_ref())),
            ..Params::default()
        }
    }

    /// Executes a statement. `step` is a label that identifies it in the model checker's reports,
    /// and does not affect the execution.
    pub(super) async fn exec(
        &self,
        session: &mut Pooled<H>,
        step: &str,
        statement: &Statement,
        params: &Params,
    ) -> Result<QueryResult, DbError> {
        self.pool.host().name_step(step);
        session
            .execute(&statement.text(params), &statement.bind(params))
            .await
    }

    /// Returns the token that identifies a new claim of a job: the lease expiry, and the value of
    /// the row's fencing counter after the claim.
    fn token(&self, job: &Job, expiry_micros: i64) -> Token {
        Token {
            expiry_micros,
            // The claim returns the fence value from before its increment.
            fence: job.fence.map(|before| before.saturating_add(1)),
        }
    }
}

impl<H: Host> Lease<H> {
    /// Opens a queue on `table` that uses connections from `pool`, and starts the heartbeat task.
    ///
    /// # Errors
    /// Returns [`ClaimError::Declaration`] if the table lacks something that the strategy or an
    /// option requires.
    pub fn open(
        pool: Pool<H>,
        dialect: Dialect,
        table: Table,
        options: LeaseOptions,
    ) -> Result<Lease<H>, ClaimError> {
        let sql_options = SqlOptions {
            token: options.token,
            clock: options.clock,
            fifo: options.fifo,
            mutation: options.mutation,
            ..SqlOptions::new(ClaimStrategy::Lease)
        };
        let statements = LeaseStatements::new(dialect, &table, sql_options)?;
        let fence = fence_column(&table, options.token)?.cloned();
        let shared = Arc::new(Shared {
            pool,
            statements,
            slots: Slots::default(),
            options,
            dialect,
            table,
            sql_options,
            fence,
            closed: Lock::new(false),
        });
        let heartbeat = (!shared.options.without_heartbeat).then(|| {
            let host = shared.pool.host().clone();
            host.spawn(super::heartbeat::run_heartbeat(Arc::clone(&shared)))
        });
        let heartbeat = Lock::new(heartbeat);
        Ok(Lease { shared, heartbeat })
    }

    /// Returns the pool that the queue takes its connections from.
    pub fn pool(&self) -> &Pool<H> {
        &self.shared.pool
    }

    /// Claims up to `limit` rows, ordered by priority, then due time, then id.
    ///
    /// # Errors
    /// Returns [`ClaimError::Ambiguous`] if the connection was lost and the claim may have taken
    /// effect. If it did, its rows become claimable again when their leases expire.
    pub async fn claim(&self, limit: u32) -> Result<Vec<LeaseDelivery<H>>, ClaimError> {
        let span = claim_span(ClaimStrategy::Lease, &self.shared.table, limit);
        traced(span, self.claim_jobs(limit, None)).await
    }

    /// Claims up to `limit` rows, and only those with an id above `after` if that is given.
    async fn claim_jobs(
        &self,
        limit: u32,
        after: Option<Value>,
    ) -> Result<Vec<LeaseDelivery<H>>, ClaimError> {
        let shared = &self.shared;
        if shared.closed.with(|closed| *closed) {
            return Err(ClaimError::Closed);
        }
        let host = shared.pool.host();
        let early = host.now_micros();
        let mut session = shared.pool.acquire().await.map_err(ClaimError::Connect)?;
        // Read the clock after acquiring the connection, so that waiting for one does not shorten
        // the lease.
        let now = if mutated!(shared.options.mutation, Mutation::ClockBeforeConnection) {
            early
        } else {
            host.now_micros()
        };
        let mut params = shared.params(now);
        params.limit = i64::from(limit);
        params.after = after;
        let claimed = self.run_claim(&mut session, &params).await;
        let jobs = match claimed {
            Ok(jobs) => {
                session.put_back();
                jobs
            }
            Err(error) => {
                // After an error, reuse the connection only if the claim is a single statement.
                // Otherwise it might still hold the lock of a FIFO queue or have an open
                // transaction, so it is dropped, which closes it.
                if matches!(&error, ClaimError::Database(_)) && self.is_single_statement() {
                    session.put_back();
                }
                return Err(error);
            }
        };
        Ok(self.deliver(jobs, &params))
    }

    /// Starts to track the leases that a claim with `params` has committed.
    fn deliver(&self, jobs: Vec<Job>, params: &Params) -> Vec<LeaseDelivery<H>> {
        let shared = &self.shared;
        let host = shared.pool.host();
        let now = params.now_micros;
        let deliver = |job: Job| {
            let token = shared.token(&job, params.expiry_micros);
            let slot = shared.slots.insert(job.id().clone(), token);
            let attempt = job.attempt().map_or(Value::Null, Value::Int);
            let until = Value::Int(token.expiry_micros);
            let params = [job.id().clone(), attempt, until, Value::Int(now)];
            trace::emit(host, "claimed", &params);
            LeaseDelivery {
                shared: Arc::clone(shared),
                job,
                slot,
                unsettled: true,
            }
        };
        jobs.into_iter().map(deliver).collect()
    }

    fn claim_statements(&self, params: &Params) -> &LeaseClaim {
        match params.after {
            None => &self.shared.statements.claim,
            Some(_) => &self.shared.statements.resumed_claim,
        }
    }

    fn is_single_statement(&self) -> bool {
        let statements = &self.shared.statements;
        statements.guard.is_none() && matches!(statements.claim, LeaseClaim::Single(_))
    }

    /// Leases rows and returns them as jobs, with a single statement if possible. Otherwise the
    /// claim runs in a READ COMMITTED transaction. For a FIFO queue, that transaction first takes
    /// the guard, the lock that lets only one worker at a time claim from the queue.
    async fn run_claim(
        &self,
        session: &mut Pooled<H>,
        params: &Params,
    ) -> Result<Vec<Job>, ClaimError> {
        let shared = &self.shared;
        if let (true, LeaseClaim::Single(claim)) =
            (self.is_single_statement(), self.claim_statements(params))
        {
            let result = shared.exec(session, "claim", claim, params).await;
            let result = result.map_err(|error| ClaimError::from_db_error(Phase::Claim, error))?;
            let jobs = Job::from_result(&result, &shared.table, shared.fence.as_ref())?;
            return Ok(match shared.dialect {
                Dialect::Sqlite => sort_in_claim_order(jobs, &shared.table),
                _ => jobs,
            });
        }
        shared.pool.host().name_step("begin");
        let begin = Begin::new(shared.dialect, Some(Isolation::ReadCommitted));
        let begun = begin.send(&mut **session).await;
        begun.map_err(ClaimError::Database)?;
        self.claim_and_commit(session, params).await
    }

    /// Leases rows in the transaction that is open on `session`, and commits it.
    async fn claim_and_commit(
        &self,
        session: &mut Pooled<H>,
        params: &Params,
    ) -> Result<Vec<Job>, ClaimError> {
        let shared = &self.shared;
        let jobs = match self.select_rows(session, params).await {
            Ok(jobs) => jobs,
            Err(error) => return Err(ClaimError::Database(error)),
        };
        let jobs = jobs.map_or_else(
            || Ok(Vec::new()),
            |result| Job::from_result(&result, &shared.table, shared.fence.as_ref()),
        )?;
        let jobs = match self.claim_statements(params) {
            LeaseClaim::Single(_) => jobs,
            LeaseClaim::Stamped { stamp, .. } => {
                let stamped = if jobs.is_empty() {
                    0
                } else {
                    self.write_lease(session, stamp, params, &jobs).await?
                };
                match stamped {
                    0 => Vec::new(),
                    _ => jobs,
                }
            }
        };
        match commit(shared.pool.host(), &mut **session).await {
            Ok(()) => {}
            Err(ClaimError::Ambiguous { error, .. }) => {
                return Err(ClaimError::from_db_error(Phase::Claim, error));
            }
            Err(error) => return Err(error),
        }
        let release = shared.statements.guard.as_ref();
        if let Some(release) = release.and_then(|guard| guard.release.as_ref()) {
            // The result is not checked, because it is 0 if this claim did not get the FIFO queue's
            // lock. After an error, close the connection, which also releases the lock.
            let released = shared.exec(session, "unguard", release, params).await;
            if released.is_err() {
                session.close_when_dropped();
            }
        }
        Ok(jobs)
    }

    /// Writes the lease into the rows that this transaction has locked, in one statement, and
    /// returns the number of rows updated. No other session can have changed the locked rows, so
    /// the statement updates either all of them or none. Any other count is an error.
    async fn write_lease(
        &self,
        session: &mut Pooled<H>,
        stamp: &IdListStatement,
        params: &Params,
        jobs: &[Job],
    ) -> Result<u64, ClaimError> {
        self.shared.pool.host().name_step("stamp");
        let args = stamp.bind(params, jobs.iter().map(|job| job.id().clone()));
        let result = session.execute(&stamp.sql(jobs.len()), &args).await;
        let affected = result.map_err(ClaimError::Database)?.affected;
        let rows = jobs.len() as u64;
        if affected == 0 || affected == rows {
            return Ok(affected);
        }
        let message = format!(
            "writing the leases of {rows} locked rows affected {affected} rows; check that the id \
             column is unique"
        );
        Err(ClaimError::InvalidData(message.into()))
    }

    /// Runs the query that selects the rows to claim, in the open transaction. For a FIFO queue,
    /// first tries to take the guard, the lock that lets only one worker at a time claim from the
    /// queue. Returns `None` if another worker holds that lock.
    async fn select_rows(
        &self,
        session: &mut Pooled<H>,
        params: &Params,
    ) -> Result<Option<QueryResult>, DbError> {
        let shared = &self.shared;
        if let Some(guard) = &shared.statements.guard {
            let result = shared
                .exec(session, "guard", &guard.acquire, params)
                .await?;
            if !is_true(&result) {
                return Ok(None);
            }
        }
        let statement = match self.claim_statements(params) {
            LeaseClaim::Single(claim) => claim,
            LeaseClaim::Stamped { lock, .. } => lock,
        };
        shared
            .exec(session, "claim", statement, params)
            .await
            .map(Some)
    }

    /// Stops claiming and lease renewal. Jobs that are already claimed can still be acknowledged or
    /// retried while their leases last.
    pub fn close(&self) {
        self.shared.closed.with(|closed| *closed = true);
        if let Some(heartbeat) = self.heartbeat.with(Option::take) {
            heartbeat.abort();
        }
    }
}

impl<H: Host> Drop for Lease<H> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<H: Host> std::fmt::Debug for Lease<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lease")
            .field("table", &self.shared.table.name)
            .finish_non_exhaustive()
    }
}

/// A claimed job and its lease. Finish it by *settling* it, which stores an outcome such as an
/// acknowledgment or a retry. If it is dropped without that, a background task releases the lease,
/// so that the job can be claimed again.
pub struct LeaseDelivery<H: Host> {
    shared: Arc<Shared<H>>,
    job: Job,
    slot: SlotKey,
    /// Whether the job still needs an outcome. False once one was stored, or may have been stored
    /// before the connection was lost, and after `forget`.
    unsettled: bool,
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
    /// If the connection is lost and the queue uses fencing tokens, the statement is sent once
    /// more. The second attempt takes effect only if the first did not.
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
        let first = self.send_pooled(&settling, settlement).await;
        let result = match (first, shared.options.token) {
            (Err(ClaimError::Ambiguous { phase, error }), TokenRule::Fenced) => {
                match self.send_pooled(&settling, settlement).await {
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
    /// Same as [`settle`](Self::settle).
    pub async fn settle_in<S: Session>(
        &mut self,
        session: &mut S,
        settlement: Settlement,
    ) -> Result<(), ClaimError> {
        if !self.unsettled {
            return Err(ClaimError::LeaseLost);
        }
        let shared = Arc::clone(&self.shared);
        let lost = |_| ClaimError::LeaseLost;
        let settling = shared.slots.begin_settle_nowait(self.slot).map_err(lost)?;
        let span = settle_span(&self.job, settlement);
        let result = traced(span, self.send(session, &settling, settlement)).await;
        self.finish_settlement(settling, settlement, result)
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
        if !self.unsettled {
            return Err(ClaimError::LeaseLost);
        }
        let shared = Arc::clone(&self.shared);
        let lost = |_| ClaimError::LeaseLost;
        let settling = shared.slots.begin_settle_nowait(self.slot).map_err(lost)?;
        let params = self.params(&settling, Settlement::Ack);
        let statement = &shared.statements.verify;
        shared.pool.host().name_step("prove");
        match session
            .execute(&statement.text(&params), &statement.bind(&params))
            .await
        {
            Ok(result) if result.rows.is_empty() => {
                settling.lost();
                Err(ClaimError::LeaseLost)
            }
            Ok(_) => Ok(()),
            Err(error) => Err(ClaimError::from_db_error(Phase::Settle, error)),
        }
    }

    /// Writes the job's outcome on a pooled connection. Returns the number of affected rows, which
    /// is 0 if the lease was lost.
    async fn send_pooled(
        &self,
        settling: &Settling<'_>,
        settlement: Settlement,
    ) -> Result<u64, ClaimError> {
        let shared = &self.shared;
        let statements = shared.statements.settle.statements(settlement)?;
        let mut session = shared.pool.acquire().await.map_err(ClaimError::Connect)?;
        let params = self.params(settling, settlement);
        let host = shared.pool.host();
        let result =
            send_settlement(host, &mut *session, statements, &params, settlement, false).await;
        if !matches!(&result, Err(error) if error.is_connection_lost()) {
            session.put_back();
        }
        Ok(result?.unwrap_or(1))
    }

    /// Writes the job's outcome in the caller's transaction. Returns the number of affected rows,
    /// which is 0 if the lease was lost.
    async fn send<S: Session>(
        &self,
        session: &mut S,
        settling: &Settling<'_>,
        settlement: Settlement,
    ) -> Result<u64, ClaimError> {
        let shared = &self.shared;
        let statements = shared.statements.settle.statements(settlement)?;
        let params = self.params(settling, settlement);
        let host = shared.pool.host();
        match run_settlement(host, session, statements, &params, settlement).await {
            Ok(rows) => Ok(rows.unwrap_or(1)),
            Err(error) => Err(ClaimError::from_db_error(Phase::Settle, error)),
        }
    }

    /// Returns the parameters of the statement that stores the job's outcome.
    fn params(&self, settling: &Settling<'_>, settlement: Settlement) -> Params {
        let shared = &self.shared;
        let mut params = shared.params(shared.pool.host().now_micros());
        params.id = Some(settling.id.clone());
        params.token = Some(settling.token);
        params.set_retry_delay(settlement);
        params
    }

    /// Interprets `result`, the number of rows affected by storing the job's outcome, and emits the
    /// matching event. Zero rows mean that the lease was lost. After a success or an unknown
    /// outcome, the lease is no longer tracked or renewed. After any other error, the job stays
    /// held.
    fn finish_settlement(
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
        host.spawn(release(shared, slot));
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
async fn release<H: Host>(shared: Arc<Shared<H>>, slot: SlotKey) {
    let Ok(settling) = shared.slots.begin_settle(slot).await else {
        return shared.slots.free(slot);
    };
    if let Ok(mut session) = shared.pool.acquire().await
        && let Ok([statement, ..]) = shared.statements.settle.statements(Settlement::Retry)
    {
        let mut params = shared.params(shared.pool.host().now_micros());
        params.id = Some(settling.id.clone());
        params.token = Some(settling.token);
        shared.pool.host().name_step("release");
        let result = session
            .execute(&statement.text(&params), &statement.bind(&params))
            .await;
        if !matches!(result, Err(error) if error.class == ErrorClass::ConnectionLost) {
            session.put_back();
        }
    }
    settling.done();
}
