//! The advisory strategy: a row is claimed by taking a session-level advisory lock on its key.
//!
//! While the connection that claimed a job is alive, no other worker processes a row with the same
//! key. This does not depend on any clock, and no transaction stays open. A crash frees the key as
//! soon as the server detects the disconnect, and uses up one attempt. Each job being processed
//! occupies one connection. The strategy does not work through a transaction-mode pooler, because
//! the lock and the unlock can run on different server connections.
//!
//! SQLite has no advisory locks, so keys are locked within the process ([`KeyTable`]). Two
//! processes that share a database file do not exclude each other.
//!
//! Storing a job's outcome (its settlement) runs on the connection that holds the lock, and the lock
//! is released afterward. The lock does not keep other code from replacing the row with a new one of
//! the same id, so the settlement also requires the attempt number that the claim has written.
//!
//! The strategy emits these events ([`Host::emit`]): `claimed` (id, attempt, null, host clock in
//! microseconds), followed by `settled` (id, settlement), or by `left` if the worker gave the job
//! up without a confirmed settlement.

mod delivery;
mod rounds;

use std::sync::Arc;

use rowlock_model::{Dialect, Host, QueryResult, Value};

use super::Mutation;
use super::error::{ClaimError, Phase};
use super::keys::{KeyGuard, KeyTable};
use super::pool::{Pool, Pooled};
use super::settle::{Job, Settlement};
use super::sql::Params;
use super::statements::{AdvisoryStatements, FifoGuard, SqlOptions};
use super::table::{ClaimStrategy, Table};
use super::token::Clock;
use super::trace::{self, claim_span, traced};
use crate::sync::Lock;

pub use delivery::AdvisoryDelivery;

/// Options for an advisory queue.
#[derive(Clone, Debug, Default)]
pub struct AdvisoryOptions {
    /// The clock that decides when a row is due and timestamps its completion.
    pub clock: Clock,
    /// The value that a row must have in the table's group column to be claimed by this queue.
    /// Ignored if the table has no group column.
    pub group: Option<Value>,
    /// By default, the query that looks for jobs tests (probes) each row's advisory lock, and skips
    /// the rows whose key is locked. If this is set, it does not, and instead fetches one extra row
    /// for each job that this queue is already processing.
    ///
    /// On PostgreSQL the test briefly takes a shared lock, which can make another worker's attempt
    /// to lock that key fail. This option avoids that.
    pub without_probe: bool,
    /// SQLite only: a further in-memory set in which the queue locks its keys. The queues on one
    /// database file exclude each other without it; see [`KeyTable`].
    pub keys: KeyTable,
    /// A deliberate bug to inject, for testing that the model checker finds it. This is always
    /// `None` unless the `mutations` feature is enabled.
    pub mutation: Option<Mutation>,
}

/// A job queue that claims rows with advisory locks.
///
/// [`run_worker`](super::run_worker) holds the keys of all its jobs, at most 100, on one connection.
/// This requires a key that contains the id column, a database other than SQLite, and that
/// [`AdvisoryOptions::without_probe`] is not set. Otherwise each job has its own connection, as it
/// always has with [`claim`](Self::claim) and in a single round.
pub struct Advisory<H: Host> {
    shared: Arc<Shared<H>>,
}

struct Shared<H: Host> {
    pool: Pool<H>,
    dialect: Dialect,
    statements: AdvisoryStatements,
    options: AdvisoryOptions,
    table: Table,
    sql_options: SqlOptions,
    state: Lock<State<H>>,
}

/// Mutable state shared by an advisory queue and its claimed jobs.
struct State<H: Host> {
    closed: bool,
    /// The connections that hold the locks of claimed jobs, each with the `number` of the
    /// `AdvisoryDelivery` that it belongs to.
    held: Vec<(u64, HeldLock<H>)>,
    /// The connections that hold all keys of a worker, while a handler of that worker runs.
    parked: Vec<(u64, Pooled<H>)>,
    next: u64,
    /// The number of jobs that are claimed and not yet finished. This can exceed the length of
    /// `held`, because a job whose handler has begun a transaction keeps its connection itself.
    in_flight: usize,
}

impl<H: Host> Default for State<H> {
    fn default() -> State<H> {
        State {
            closed: false,
            held: Vec::new(),
            parked: Vec::new(),
            next: 0,
            in_flight: 0,
        }
    }
}

/// A connection whose session holds the lock on a key. Dropping it closes the connection, which
/// releases the lock.
struct HeldLock<H: Host> {
    session: Pooled<H>,
    key: LockedKey,
}

/// What must be known to unlock a key.
struct LockedKey {
    name: Arc<str>,
    /// SQLite only: the locks in the memory of the process.
    local: Option<[KeyGuard; 2]>,
    /// Whether a handler was given the connection, and so may have taken locks of its own.
    was_lent: bool,
}

impl<H: Host> Shared<H> {
    fn params(&self) -> Params {
        Params::new(&self.table, self.dialect, self.pool.host().now_micros())
    }

    /// Returns the parameters of the statements that store `settlement` as the outcome of `job`.
    fn settlement_params(&self, job: &Job, settlement: Settlement) -> Params {
        let mut params = self.params();
        params.id = Some(job.id().clone());
        params.token = Some(job.token(0));
        params.set_retry_delay(settlement);
        params
    }

    fn jobs(&self, result: &QueryResult) -> Result<Vec<Job>, ClaimError> {
        Job::from_result(result, &self.table, self.table.attempt.as_ref())
    }

    /// SQLite only: locks a key in the memory of the process.
    fn try_lock_locally(&self, key: &Arc<str>) -> Option<[KeyGuard; 2]> {
        Some([
            self.pool.keys().try_lock(key)?,
            self.options.keys.try_lock(key)?,
        ])
    }

    /// Unlocks a key and returns the connection for reuse. If the server does not confirm that the
    /// lock was held, closes the connection and returns `None`.
    async fn unlock(&self, mut held: HeldLock<H>) -> Option<Pooled<H>> {
        let confirmed = match &self.statements.unlock {
            None => true,
            Some(statement) => {
                let params = Params {
                    key: Some(Arc::clone(&held.key.name)),
                    ..Params::default()
                };
                let result = held.session.exec("unlock", statement, &params).await;
                result.is_ok_and(|result| is_true(&result))
            }
        };
        if confirmed && !held.key.was_lent {
            held.session.record_unlocked();
        }
        let HeldLock { session, key } = held;
        // Release the key before the connection: the connection's next user may try to lock it.
        drop(key.local);
        (confirmed || mutated!(self.options.mutation, Mutation::IgnoreUnlock)).then_some(session)
    }

    /// Unlocks a key and returns the connection to the pool.
    async fn release(&self, held: HeldLock<H>) {
        if let Some(session) = self.unlock(held).await {
            session.put_back();
        }
    }
}

/// Returns whether a result is a single true value. `NULL` counts as false.
pub(super) fn is_true(result: &QueryResult) -> bool {
    result.scalar().is_some_and(is_true_value)
}

fn is_true_value(value: &Value) -> bool {
    match value {
        Value::Bool(yes) => *yes,
        value => value.as_int() == Some(1),
    }
}

/// The id of a row, and the key of its advisory lock.
type Candidate = (Value, Arc<str>);

/// Reads the result of the query for claimable rows.
fn read_candidates(result: &QueryResult) -> Result<Vec<Candidate>, ClaimError> {
    let candidate = |row: &rowlock_model::Row| {
        let key = row.get(1).and_then(Value::as_str);
        match (row.first(), key) {
            (Some(id), Some(key)) => Ok((id.clone(), Arc::from(key))),
            _ => Err(ClaimError::InvalidData(
                "the query for claimable jobs returned a row without an id, or with an \
                 advisory lock key that is not text; check the columns in \
                 `Table::advisory_lock`"
                    .into(),
            )),
        }
    };
    result.rows.iter().map(candidate).collect()
}

/// The outcome of trying to claim one candidate row.
enum TakeOutcome<H: Host> {
    Claimed(Job, HeldLock<H>),
    /// The row was not claimed, because another session has locked its key, or because it is no
    /// longer claimable, for example after another worker has finished it. Holds the connection if
    /// that is reusable.
    Skipped(Option<Pooled<H>>),
}

impl<H: Host> Advisory<H> {
    /// Opens a queue on `table`. Each claimed job occupies one connection from `pool` until it is
    /// finished.
    ///
    /// # Errors
    /// Returns [`ClaimError::Declaration`] if the table lacks something that the strategy or an
    /// option requires.
    pub fn open(
        pool: Pool<H>,
        dialect: Dialect,
        table: Table,
        options: AdvisoryOptions,
    ) -> Result<Advisory<H>, ClaimError> {
        let table = table.in_group(options.group.clone());
        let sql_options = SqlOptions {
            clock: options.clock,
            // All rows of a FIFO queue have the same key, which is the guard of the queue.
            fifo: FifoGuard::select(None, &table),
            mutation: options.mutation,
            ..SqlOptions::new(ClaimStrategy::Advisory)
        };
        let statements =
            AdvisoryStatements::new(dialect, &table, sql_options, !options.without_probe)?;
        Ok(Advisory {
            shared: Arc::new(Shared {
                pool,
                dialect,
                statements,
                options,
                table,
                sql_options,
                state: Lock::default(),
            }),
        })
    }

    /// Returns the pool that the queue takes its connections from.
    pub fn pool(&self) -> &Pool<H> {
        &self.shared.pool
    }

    /// Claims up to `limit` rows with distinct lock keys, ordered by priority, then due time, then
    /// id. Each row needs its own connection. This waits only for the first connection, and claims
    /// further rows only while the pool has spare connections. If a further connection cannot be
    /// opened, it returns the rows claimed so far.
    ///
    /// # Errors
    /// On any error, the rows already claimed by this call are released, but their attempt counters
    /// stay incremented. After [`ClaimError::Ambiguous`], the counter of one more row may have been
    /// incremented.
    pub async fn claim(&self, limit: u32) -> Result<Vec<AdvisoryDelivery<H>>, ClaimError> {
        let span = claim_span(ClaimStrategy::Advisory, &self.shared.table, limit);
        traced(span, self.claim_jobs(limit)).await
    }

    async fn claim_jobs(&self, limit: u32) -> Result<Vec<AdvisoryDelivery<H>>, ClaimError> {
        let shared = &self.shared;
        if shared.state.with(|state| state.closed) {
            return Err(ClaimError::Closed);
        }
        let first = shared.pool.acquire().await.map_err(ClaimError::Connect)?;
        let mut session = Some(first);
        let candidates = self.candidates(&mut session, limit).await?;
        let mut keys: Vec<Arc<str>> = Vec::new();
        let mut deliveries = Vec::new();
        for (id, key) in candidates {
            if deliveries.len() >= limit as usize {
                break;
            }
            // Skip a row whose key this call has already locked. The connection of the earlier row
            // holds that lock, and jobs with the same key must not be processed together.
            if keys.contains(&key) {
                continue;
            }
            let connection = match session.take() {
                Some(connection) => connection,
                // Waiting for a connection while holding others could self-deadlock.
                None => match shared.pool.try_acquire().await.map_err(ClaimError::Connect) {
                    Ok(Some(connection)) => connection,
                    Ok(None) => break,
                    Err(error) if deliveries.is_empty() => return Err(error),
                    Err(error) => {
                        tracing::warn!(
                            error = %trace::Redacted(&error),
                            "claimed fewer jobs than requested"
                        );
                        break;
                    }
                },
            };
            match self.try_claim(connection, id, &key).await? {
                TakeOutcome::Claimed(job, held) => {
                    keys.push(key);
                    deliveries.push(self.deliver(job, held));
                }
                TakeOutcome::Skipped(connection) => session = connection,
            }
        }
        if let Some(session) = session {
            session.put_back();
        }
        Ok(deliveries)
    }

    /// Returns the ids and keys of claimable rows.
    async fn candidates(
        &self,
        session: &mut Option<Pooled<H>>,
        limit: u32,
    ) -> Result<Vec<Candidate>, ClaimError> {
        let shared = &self.shared;
        let Some(connection) = session else {
            return Ok(Vec::new());
        };
        let mut params = shared.params();
        params.limit = i64::from(limit);
        if !shared.statements.probes {
            // The query does not skip locked keys, so it also returns the rows that this process is
            // already working on. Fetch that many extra rows.
            let in_flight = shared.state.with(|state| state.in_flight);
            let in_flight = in_flight.max(shared.options.keys.held_count());
            let in_flight = in_flight.max(shared.pool.keys().held_count());
            params.limit = params.limit.saturating_add(in_flight as i64);
        }
        let result = shared
            .statements
            .candidates
            .run(connection, "choose", &params)
            .await;
        let result = match result {
            Ok(result) => result,
            Err(error) => {
                if let Some(connection) = session.take() {
                    connection.put_back();
                }
                // Nothing was written, so even a lost connection is not ambiguous.
                return Err(ClaimError::Database(error));
            }
        };
        read_candidates(&result)
    }

    /// Tries to lock a candidate's key without blocking, then claims the row if it is still
    /// claimable.
    async fn try_claim(
        &self,
        mut session: Pooled<H>,
        id: Value,
        key: &Arc<str>,
    ) -> Result<TakeOutcome<H>, ClaimError> {
        let shared = &self.shared;
        let mut local = None;
        // From here on the session may hold the lock, so an early return closes the connection.
        match &shared.statements.lock {
            None => match shared.try_lock_locally(key) {
                Some(hold) => local = Some(hold),
                None => return Ok(TakeOutcome::Skipped(Some(session))),
            },
            Some(statement) => {
                let mut params = shared.params();
                params.key = Some(Arc::clone(key));
                let result = session.exec("lock", statement, &params).await;
                match result {
                    Ok(result) if is_true(&result) => {}
                    Ok(_) => return Ok(TakeOutcome::Skipped(Some(session))),
                    Err(error) => return Err(ClaimError::Database(error)),
                }
            }
        }
        let mut held = HeldLock {
            session,
            key: LockedKey {
                name: Arc::clone(key),
                local,
                was_lent: false,
            },
        };
        let mut params = shared.params();
        params.id = Some(id);
        let take = &shared.statements.take;
        let counted = match &take.increment {
            None => Ok(true),
            Some(count) => held
                .session
                .exec("take", count, &params)
                .await
                .map(|result| result.affected > 0),
        };
        let row = match counted {
            Ok(false) => Ok(None),
            Ok(true) => held
                .session
                .exec("take", &take.read, &params)
                .await
                .map(Some),
            Err(error) => Err(error),
        };
        let jobs = match row {
            Ok(None) => Vec::new(),
            Ok(Some(result)) => shared.jobs(&result)?,
            Err(error) => {
                let error = ClaimError::from_db_error(Phase::Claim, error);
                if !matches!(error, ClaimError::Ambiguous { .. }) {
                    shared.release(held).await;
                }
                return Err(error);
            }
        };
        match jobs.into_iter().next() {
            Some(job) => Ok(TakeOutcome::Claimed(job, held)),
            None => Ok(TakeOutcome::Skipped(shared.unlock(held).await)),
        }
    }

    fn deliver(&self, job: Job, held: HeldLock<H>) -> AdvisoryDelivery<H> {
        let shared = &self.shared;
        let attempt = job.attempt().map_or(Value::Null, Value::Int);
        let now = shared.pool.host().now_micros().into();
        let fields = [job.id().clone(), attempt, Value::Null, now];
        trace::emit(shared.pool.host(), "claimed", &fields);
        let number = shared.state.with(|state| {
            state.next += 1;
            state.in_flight += 1;
            state.held.push((state.next, held));
            state.next
        });
        AdvisoryDelivery {
            shared: Arc::clone(shared),
            job,
            number,
            transaction: None,
            unsettled: true,
        }
    }

    /// Closes the queue, and releases the locks of its claimed jobs by closing their connections. A
    /// job whose handler has or may begin a transaction keeps its connection, so only such jobs can still
    /// be acknowledged or retried.
    pub fn close(&self) {
        let held = self.shared.state.with(|state| {
            state.closed = true;
            (
                std::mem::take(&mut state.held),
                std::mem::take(&mut state.parked),
            )
        });
        drop(held);
    }
}

impl<H: Host> std::fmt::Debug for Advisory<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Advisory")
            .field("table", &self.shared.table.name)
            .finish_non_exhaustive()
    }
}
