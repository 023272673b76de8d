//! The lease strategy: a claim writes an expiry timestamp into the row and commits.
//!
//! No connection is held while a handler runs. The row of a crashed process becomes claimable when
//! its lease expires. As long as host clocks differ by less than half a lease:
//!
//! * At most one worker has an unexpired lease on a row.
//! * Only the lease holder can settle the row, for example acknowledge it ([`TokenRule`]). A new row
//!   with the id of an old one counts as another row.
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
mod delivery;
mod distinct;
mod rounds;

use std::sync::Arc;

use rowlock_model::{DbError, Dialect, Host, Isolation, QueryResult, Session, Task, Value};
use tracing::warn;

use super::Mutation;
use super::advisory::is_true;
use super::error::{ClaimError, Phase};
use super::keys::KeyGuard;
use super::pool::{Pool, Pooled};
use super::queue_key;
use super::settle::{Job, begin, commit, roll_back, sort_in_claim_order};
use super::slot::Slots;
use super::sql::{IdListStatement, Params, Statement};
use super::statements::{
    FifoGuard, LeaseClaim, LeaseStatements, SqlBuilder, SqlOptions, fence_column,
    has_refused_rounding,
};
use super::table::{ClaimStrategy, Table};
use super::token::{Clock, Expiries, LeaseDuration, Token, TokenRule, first_fence};
use super::trace::{self, claim_span, traced};
use super::version::Version;
use crate::sync::Lock;

pub use delivery::LeaseDelivery;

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
    pub(super) expiries: Expiries,
    table: Table,
    sql_options: SqlOptions,
    fence: Option<Arc<str>>,
    /// The `fence` column, if claims raise it to their [first fence](first_fence).
    started_fence: Option<Arc<str>>,
    closed: Lock<bool>,
    /// Whether the lease column has been found to round [signed](Expiries::Signed) expiries.
    rounds_expiries: Lock<bool>,
    /// The version of the server, once it has been asked.
    version: Lock<Option<Version>>,
}

impl<H: Host> Shared<H> {
    /// Returns the statement parameters that do not depend on a row.
    pub(super) fn params(&self, now_micros: i64) -> Params {
        Params {
            expiry_micros: self.expiries.of_claim(self.options.lease, now_micros),
            first_fence: match self.expiries {
                // A single statement succeeds only if the lease column keeps the signature, which
                // already tells the claims apart.
                Expiries::Signed { .. } => 0,
                _ => first_fence(now_micros),
            },
            lease_micros: self.options.lease.as_micros(),
            queue_key: self.sql_options.fifo.map(|_| queue_key(&self.table)),
            ..Params::new(&self.table, self.dialect, now_micros)
        }
    }

    /// Returns the jobs in the result of a claim with `params`, each with the token of its lease.
    fn leased_jobs(
        &self,
        result: &QueryResult,
        params: &Params,
    ) -> Result<Vec<Leased>, ClaimError> {
        let mut jobs = Job::from_result(result, &self.table, self.fence.as_ref())?;
        if self.dialect == Dialect::Sqlite {
            jobs = sort_in_claim_order(jobs, &self.table);
        }
        let column = self.table.locked_until.as_ref();
        let leased = |mut job: Job| {
            if let Some(fence) = &self.started_fence {
                job.start_fence(fence, params.first_fence);
            }
            let mut token = self.expiries.narrow(job.token(params.expiry_micros));
            if let Some(value) = column.and_then(|column| job.get(column)) {
                token = token.stored(stored_expiry(value)?);
            }
            Ok(Leased {
                job,
                token,
                registration: None,
            })
        };
        jobs.into_iter().map(leased).collect()
    }

    /// Runs a statement that claims rows and commits on its own. Returns `None` if it has had no effect,
    /// and the claim must be repeated in a transaction because the lease column may round.
    async fn claim_in_statement(
        &self,
        session: &mut Pooled<H>,
        step: &str,
        statement: &Statement,
        params: &Params,
    ) -> Result<Option<QueryResult>, ClaimError> {
        match session.exec(step, statement, params).await {
            Ok(result) => Ok(Some(result)),
            Err(error) if has_refused_rounding(&error) => Ok(None),
            Err(error) => Err(ClaimError::from_db_error(Phase::Claim, error)),
        }
    }

    /// Returns whether the lease column has rounded the signed expiry of `token`.
    fn has_lost_signature(&self, token: Token) -> bool {
        matches!(self.expiries, Expiries::Signed { .. })
            && token.earliest_micros != token.expiry_micros
    }
}

/// A claimed job, and the token of its lease.
struct Leased {
    job: Job,
    token: Token,
    /// Keeps the other claims of this process from using the same id and counter; see [`distinct`].
    registration: Option<KeyGuard>,
}

/// Returns the time in a value of the lease column, in microseconds.
pub(super) fn stored_expiry(value: &Value) -> Result<i64, ClaimError> {
    match value {
        Value::Timestamp(micros) | Value::TimestampTz(micros) | Value::Int(micros) => Ok(*micros),
        _ => Err(ClaimError::InvalidData(
            "the column for the lease's expiry does not contain a time; check \
             `Table::timestamp_type`"
                .into(),
        )),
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
        let table = table.in_group(options.group.clone());
        let sql_options = SqlOptions {
            token: options.token,
            clock: options.clock,
            fifo: FifoGuard::select(options.fifo, &table),
            mutation: options.mutation,
            ..SqlOptions::new(ClaimStrategy::Lease)
        };
        let statements = LeaseStatements::new(dialect, &table, sql_options)?;
        let fence = fence_column(&table, options.token)?.cloned();
        let builder = SqlBuilder::new(dialect, &table, sql_options)?;
        let started_fence = builder.started_fence().cloned();
        let expiries = match (options.token, options.clock) {
            (TokenRule::Expiry, _) => Expiries::WholeSeconds,
            (_, Clock::Database) => Expiries::ByServer,
            _ if builder.signs_expiries() => Expiries::signed(&pool.host().process_name()),
            _ => Expiries::Ordered,
        };
        let shared = Arc::new(Shared {
            expiries,
            pool,
            statements,
            slots: Slots::default(),
            options,
            dialect,
            table,
            sql_options,
            fence,
            started_fence,
            closed: Lock::new(false),
            rounds_expiries: Lock::new(false),
            version: Lock::default(),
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
    fn deliver(&self, jobs: Vec<Leased>, params: &Params) -> Vec<LeaseDelivery<H>> {
        let shared = &self.shared;
        let host = shared.pool.host();
        let now = params.now_micros;
        let deliver = |leased: Leased| {
            let Leased { job, token, .. } = leased;
            let slot = shared.slots.insert(job.id().clone(), token);
            let attempt = job.attempt().map_or(Value::Null, Value::Int);
            let until = Value::Int(token.expiry_micros);
            let params = [job.id().clone(), attempt, until, Value::Int(now)];
            trace::emit(host, "claimed", &params);
            LeaseDelivery {
                shared: Arc::clone(shared),
                job,
                slot,
                registration: leased.registration,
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
        statements.guard.is_none()
            && matches!(statements.claim, LeaseClaim::Single(_))
            && !self.shared.rounds_expiries.with(|rounds| *rounds)
    }

    /// Leases rows and returns them as jobs, with a single statement if possible. Otherwise the
    /// claim runs in a READ COMMITTED transaction. For a FIFO queue, that transaction first takes
    /// the guard, the lock that lets only one worker at a time claim from the queue.
    async fn run_claim(
        &self,
        session: &mut Pooled<H>,
        params: &Params,
    ) -> Result<Vec<Leased>, ClaimError> {
        let shared = &self.shared;
        if let (true, LeaseClaim::Single(claim)) =
            (self.is_single_statement(), self.claim_statements(params))
            && let Some(result) = shared
                .claim_in_statement(session, "claim", claim, params)
                .await?
        {
            return shared.leased_jobs(&result, params);
        }
        begin(session, Some(Isolation::ReadCommitted)).await?;
        self.claim_and_commit(session, params).await
    }

    /// Leases rows in the transaction that is open on `session`, and commits it.
    async fn claim_and_commit(
        &self,
        session: &mut Pooled<H>,
        params: &Params,
    ) -> Result<Vec<Leased>, ClaimError> {
        let shared = &self.shared;
        let mut params = Params {
            may_round: true,
            first_fence: first_fence(params.now_micros),
            ..params.clone()
        };
        let selected = self.select_rows(session, &params).await;
        let selected = selected.map_err(ClaimError::Database)?.unwrap_or_default();
        // The rows are locked, so they are older than this reading of the clock. A claim that has been
        // delayed therefore cannot write the expiry of an earlier row with the same id.
        if shared.expiries == Expiries::Ordered
            && !selected.rows.is_empty()
            && !mutated!(shared.options.mutation, Mutation::ClockBeforeConnection)
        {
            let now_micros = shared.pool.host().now_micros();
            params.expiry_micros = shared.expiries.of_claim(shared.options.lease, now_micros);
            params.first_fence = first_fence(now_micros);
        }
        if shared.has_tiny_fence(&selected) {
            params.first_fence = 0;
        }
        let params = &params;
        let mut jobs = shared.leased_jobs(&selected, params)?;
        if let Some(&Leased { token, .. }) = jobs.first()
            && shared.has_lost_signature(token)
        {
            shared.rounds_expiries.with(|rounds| *rounds = true);
            if !token.is_timely(shared.options.lease, shared.pool.host().now_micros()) {
                warn!("a claim was undone, because it took more than half of its lease");
                roll_back(session).await.map_err(ClaimError::Database)?;
                return Ok(Vec::new());
            }
        }
        if let LeaseClaim::Stamped { stamp, .. } = self.claim_statements(params)
            && !jobs.is_empty()
        {
            if self.write_lease(session, stamp, params, &jobs).await? == 0 {
                jobs.clear();
            }
            self.read_expiry(session, &mut jobs).await?;
        }
        shared.register(session, &mut jobs).await?;
        match commit(session).await {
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
            let released = session.exec("unguard", release, params).await;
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
        jobs: &[Leased],
    ) -> Result<u64, ClaimError> {
        self.shared.pool.host().name_step("stamp");
        let args = stamp.bind(params, jobs.iter().map(|leased| leased.job.id().clone()));
        let result = session.own().execute(&stamp.sql(jobs.len()), &args).await;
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

    /// Completes the tokens of `jobs` if the server has computed their expiry. One statement has
    /// written all their leases, so they have the same expiry.
    async fn read_expiry(
        &self,
        session: &mut Pooled<H>,
        jobs: &mut [Leased],
    ) -> Result<(), ClaimError> {
        let (Some(read), Some(Leased { job, .. })) =
            (&self.shared.statements.renewal.read_expiry, jobs.first())
        else {
            return Ok(());
        };
        let params = Params {
            id: Some(job.id().clone()),
            ..Params::default()
        };
        let result = session.exec("read-lease", read, &params).await;
        let result = result.map_err(ClaimError::Database)?;
        let expiry_micros = stored_expiry(result.scalar().unwrap_or(&Value::Null))?;
        for Leased { token, .. } in jobs {
            *token = token.stored(expiry_micros);
        }
        Ok(())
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
            let result = session.exec("guard", &guard.acquire, params).await?;
            if !is_true(&result) {
                return Ok(None);
            }
        }
        let result = match self.claim_statements(params) {
            LeaseClaim::Single(claim) => session.exec("claim", claim, params).await,
            LeaseClaim::Stamped { lock, .. } => lock.run(session, "claim", params).await,
        };
        result.map(Some)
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
