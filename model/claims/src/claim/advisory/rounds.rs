//! The rounds of an advisory worker. A worker runs one handler at a time, so one connection can hold
//! all its keys, and each step needs one statement for the whole batch.
//!
//! On PostgreSQL, a round has three statements. The first chooses rows and locks their keys. The
//! second acknowledges the jobs of the previous round, and claims the chosen rows that are still
//! claimable. The third unlocks the keys of the acknowledged jobs, which must not happen before the
//! acknowledgment has committed. MySQL and MariaDB acknowledge first, and can unlock those keys in the
//! statement that locks the next ones.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use rowlock_model::{DbError, Dialect, Host, QueryResult, Value};
use tracing::debug_span;

use super::delivery::lock_lost;
use super::{Advisory, Candidate, Shared, is_true_value, read_candidates};
use crate::claim::Mutation;
use crate::claim::error::{ClaimError, Phase, Recovery};
use crate::claim::handler::{AnyHandler, Handled, claim_limit, is_transactional, starts_job};
use crate::claim::pass::Pass;
use crate::claim::pool::Pooled;
use crate::claim::settle::{Job, Settlement, send_settlement, split_acknowledged};
use crate::claim::shutdown::Shutdown;
use crate::claim::sql::{Params, Statement};
use crate::claim::statements::{MAX_BATCH_ROWS, SqlBuilder, ack_batch};
use crate::claim::table::{ClaimStrategy, DeclarationError};
use crate::claim::token::Token;
use crate::claim::trace::{self, claim_span, settle_span, traced};
use crate::claim::version::check_server;
use crate::claim::worker::{JobQueue, Progress, RoundStats, WorkerOptions, separate_rounds};

impl<H: Host> JobQueue for Advisory<H> {
    type Host = H;

    fn host(&self) -> &H {
        self.pool().host()
    }

    async fn check_server(&self) -> Result<(), ClaimError> {
        let checked = check_server(self.pool(), self.shared.dialect, ClaimStrategy::Advisory);
        checked.await.map(drop)
    }

    async fn round<K>(
        &self,
        handler: &impl AnyHandler<H, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
    ) -> Result<RoundStats, ClaimError> {
        let limit = claim_limit(handler, &self.shared.table, options)?;
        let mut progress = Progress::single_round();
        let stats = &mut progress.stats;
        let deliveries = self.claim(limit).await?;
        stats.claimed = deliveries.len() as u64;
        for mut delivery in deliveries {
            if !starts_job(handler, shutdown) {
                stats.record(0, 1, delivery.settle(Settlement::Retry).await)?;
            } else {
                stats.record(1, 0, delivery.process(handler).await)?;
            }
        }
        Ok(progress.round_stats())
    }

    async fn rounds<K>(
        &self,
        handler: &impl AnyHandler<H, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
        progress: &mut Progress,
    ) -> Result<(), ClaimError> {
        let shared = &*self.shared;
        // If jobs share a key, such as a tenant, a worker that locked the next job before unlocking
        // the previous one could keep that key forever. A resumed claim would also overtake the
        // jobs of that key that an earlier claim has skipped.
        if !shared.statements.probes || !shared.table.has_key_per_row()? {
            return separate_rounds(self, handler, options, shutdown, progress).await;
        }
        let mut worker = Worker {
            shared,
            progress,
            session: None,
            waiting: VecDeque::new(),
            finished: Vec::new(),
            spent_keys: Vec::new(),
        };
        let result = worker.run(handler, options, shutdown).await;
        // A statement that failed may have locked keys without reporting them.
        if result.is_err()
            && let Some(session) = &mut worker.session
        {
            session.close_when_dropped();
        }
        let returned = worker.return_connection().await;
        match result {
            Err(error) if error.recovery() == Recovery::GiveUp => Err(error),
            result => returned.and(result),
        }
    }
}

/// A claimed job and its locked key.
struct Held {
    job: Job,
    key: Arc<str>,
}

/// The connection and the jobs of one worker. Dropping it closes the connection, which releases all
/// its keys.
struct Worker<'a, H: Host> {
    shared: &'a Shared<H>,
    progress: &'a mut Progress,
    session: Option<Pooled<H>>,
    /// The claimed jobs that have no outcome yet, in claim order.
    waiting: VecDeque<Held>,
    /// The jobs that are handled and await their acknowledgment.
    finished: Vec<Held>,
    /// The keys that are still locked, but no longer protect a job.
    spent_keys: Vec<Arc<str>>,
}

impl<'a, H: Host> Worker<'a, H> {
    async fn run<K>(
        &mut self,
        handler: &impl AnyHandler<H, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
    ) -> Result<(), ClaimError> {
        let shared = self.shared;
        let host = shared.pool.host();
        let limit = claim_limit(handler, &shared.table, options)?.min(MAX_BATCH_ROWS as u32);
        let mut pass = Pass::new(
            &shared.table,
            false,
            options.poll_interval,
            shared.options.mutation,
        );
        while self.progress.start_round(shutdown) {
            let span = claim_span(ClaimStrategy::Advisory, &shared.table, limit);
            match traced(span, self.claim(limit, pass.after())).await? {
                Some(last) if !self.waiting.is_empty() => {
                    pass.record_jobs(&last, host.now_micros())
                }
                Some(last) if pass.record_lost_race(&last, host.now_micros()) => {}
                None if pass.record_empty() => {}
                _ => break,
            }
            self.process(handler, options, shutdown).await?;
            // Return the connection after each poll interval, so that the pool can retire or close it.
            if pass.end_if_due(host.now_micros()) || shared.pool.is_in_demand() {
                self.return_connection().await?;
            }
        }
        Ok(())
    }

    /// Acknowledges the finished jobs, and claims up to `limit` rows with an id above `after`.
    /// Returns the id of the last row that it tried to claim, if there was any.
    async fn claim(
        &mut self,
        limit: u32,
        after: Option<Value>,
    ) -> Result<Option<Value>, ClaimError> {
        let shared = self.shared;
        if shared.state.with(|state| state.closed) {
            return Err(ClaimError::Closed);
        }
        if self.session.is_none() {
            self.session = Some(shared.pool.acquire().await.map_err(ClaimError::Connect)?);
        }
        if shared.dialect != Dialect::Postgres {
            self.acknowledge().await?;
        }
        let choose = self.builder()?.resuming(after.is_some()).choose_batch()?;
        let params = Params {
            limit: i64::from(limit),
            after,
            ..self.params()
        };
        let chosen = choose.run(self.session()?, "choose", &params).await;
        let mut candidates = read_candidates(&self.claim_result(chosen)?)?;
        let last = candidates.last().map(|(id, _)| id.clone());
        if shared.dialect != Dialect::Postgres {
            // Each pair of counts has its own SQL text, and all pairs would overflow the driver's
            // cache of prepared statements.
            if self.spent_keys.len() != candidates.len() {
                self.unlock().await?;
            }
            // No key is both unlocked and locked, because `choose` has skipped the locked keys.
            self.exchange_keys(&mut candidates).await?;
        }
        if candidates.is_empty() {
            self.acknowledge().await?;
        } else {
            self.take(candidates).await?;
        }
        self.unlock().await?;
        Ok(last)
    }

    /// Claims those of the `locked` rows that are still claimable. The same statement acknowledges
    /// the finished jobs.
    async fn take(&mut self, mut locked: Vec<Candidate>) -> Result<(), ClaimError> {
        let take = self.builder()?.take_batch(locked.len());
        let mut params = self.params();
        params
            .batch_ids
            .extend(locked.iter().map(|(id, _)| id.clone()));
        let counted = match &take.increment {
            Some(increment) => Some(self.exec("take", increment, &params).await?.affected),
            None => None,
        };
        let mut result = self.exec("take", &take.read, &params).await?;
        if !self.finished.is_empty() {
            let rows = split_acknowledged(&mut result).len();
            self.record_acknowledged(rows as u64)?;
        }
        let mut jobs = self.shared.jobs(&result)?;
        // A row has become due between the two statements, so its attempt was not counted. It is
        // not known which row that is, so leave all of them to a later claim.
        if counted.is_some_and(|counted| counted < jobs.len() as u64) {
            for job in jobs.drain(..) {
                tracing::warn!(job = %job.id(), "left to a later claim, which may cost an attempt");
            }
        }
        let host = self.shared.pool.host();
        for job in jobs {
            let Some(index) = locked.iter().position(|(id, _)| id == job.id()) else {
                let message =
                    "a claim returned more rows than it had locked; make the id column unique";
                return Err(ClaimError::InvalidData(message.into()));
            };
            let (id, key) = locked.remove(index);
            let attempt = job.attempt().map_or(Value::Null, Value::Int);
            trace::emit(
                host,
                "claimed",
                &[id, attempt, Value::Null, host.now_micros().into()],
            );
            self.progress.stats.claimed += 1;
            self.waiting.push_back(Held { job, key });
        }
        self.spent_keys
            .extend(locked.into_iter().map(|(_, key)| key));
        Ok(())
    }

    /// Runs the handler on the waiting jobs, or releases them once shutdown is requested. It leaves
    /// all acknowledgments to the next claim with `batch_ack`, and otherwise that of the last job.
    async fn process<K>(
        &mut self,
        handler: &impl AnyHandler<H, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
    ) -> Result<(), ClaimError> {
        // A job stays in `waiting` until it has an outcome, so that `drop` accounts for it.
        while starts_job(handler, shutdown)
            && let Some(held) = self.waiting.front()
        {
            let settlement = if is_transactional(handler) {
                let session = self.session.take().ok_or(ClaimError::Closed)?;
                let (handled, session) = self.shared.handle_on(session, handler, &held.job).await;
                self.session = session;
                match handled {
                    Handled::Decided(settlement) if self.session.is_some() => settlement,
                    Handled::Decided(_) => return Err(lock_lost()),
                    Handled::Acknowledged(rows) => {
                        self.end_first(Settlement::Ack, rows).await?;
                        continue;
                    }
                }
            } else {
                let parked = Parked::new(self.shared, self.session.take())?;
                let settlement = self.shared.handle_plainly(handler, &held.job).await;
                self.session = Some(parked.take().ok_or(ClaimError::Closed)?);
                settlement
            };
            if mutated!(self.shared.options.mutation, Mutation::UnlockBeforeSettle) {
                self.spent_keys.push(Arc::clone(&held.key));
                self.unlock().await?;
            }
            if settlement == Settlement::Ack && (options.batch_ack || self.waiting.len() == 1) {
                self.finished.extend(self.waiting.pop_front());
            } else {
                let span = settle_span(&self.waiting[0].job, settlement);
                traced(span, self.settle_first(settlement)).await?;
            }
        }
        while let Some(held) = self.waiting.pop_front() {
            self.progress.stats.released += 1;
            self.end_job(held, "settled", Settlement::Retry.name());
        }
        Ok(())
    }

    /// Stores the outcome of the first waiting job, and unlocks its key.
    async fn settle_first(&mut self, settlement: Settlement) -> Result<(), ClaimError> {
        let shared = self.shared;
        let statements = shared.statements.settle.statements(settlement)?;
        let params = shared.settlement_params(&self.waiting[0].job, settlement);
        let result = send_settlement(self.session()?, statements, &params, settlement, false).await;
        self.end_first(settlement, result.map(|rows| rows.unwrap_or(1)))
            .await
    }

    /// Records that the outcome of the first waiting job has affected `rows` rows, and unlocks its key.
    /// A recoverable error, such as a lock timeout, ends only that job, because the other jobs have
    /// already used an attempt.
    async fn end_first(
        &mut self,
        settlement: Settlement,
        rows: Result<u64, ClaimError>,
    ) -> Result<(), ClaimError> {
        let rows = match self.forget_lost_connection(rows) {
            Err(error) if error.is_connection_lost() || error.recovery() == Recovery::GiveUp => {
                return Err(error);
            }
            rows => rows,
        };
        let job = Vec::from_iter(self.waiting.pop_front());
        self.record_settled(job, settlement, rows)?;
        self.unlock().await
    }

    /// Acknowledges the finished jobs without claiming any.
    async fn acknowledge(&mut self) -> Result<(), ClaimError> {
        let shared = self.shared;
        let jobs = self.finished.len();
        if jobs == 0 {
            return Ok(());
        }
        let params = self.params();
        let ack = ack_batch(shared.dialect, &shared.table, shared.sql_options, &params)?;
        let span = debug_span!("ack_batch", jobs);
        let result = traced(span, self.exec("ack-batch", &ack, &params)).await?;
        self.record_acknowledged(result.affected)
    }

    fn record_acknowledged(&mut self, rows: u64) -> Result<(), ClaimError> {
        let jobs = std::mem::take(&mut self.finished);
        self.record_settled(jobs, Settlement::Ack, Ok(rows))
    }

    /// Records that the statement for the outcome of `jobs` has affected `rows` rows, or has failed.
    /// If a session that ignores the locks has deleted one of the rows, none of the jobs counts as
    /// settled, because the count does not say which one it was.
    fn record_settled(
        &mut self,
        jobs: Vec<Held>,
        settlement: Settlement,
        rows: Result<u64, ClaimError>,
    ) -> Result<(), ClaimError> {
        let expected = jobs.len() as u64;
        let result = rows.and_then(|rows| match rows.cmp(&expected) {
            Ordering::Equal => Ok(()),
            Ordering::Less => Err(ClaimError::RowGone),
            Ordering::Greater => Err(ClaimError::unexpected_row_count(rows)),
        });
        let event = if result.is_ok() { "settled" } else { "left" };
        for held in jobs {
            if let Err(error) = &result {
                let job = held.job.id();
                tracing::warn!(%job, error = %trace::Redacted(error), "settle failed");
            }
            self.end_job(held, event, settlement.name());
        }
        self.progress.stats.record(expected, 0, result)
    }

    fn end_job(&mut self, held: Held, event: &str, how: &str) {
        trace::emit(
            self.shared.pool.host(),
            event,
            &[held.job.id().clone(), how.into()],
        );
        self.spent_keys.push(held.key);
    }

    /// Unlocks the spent keys.
    async fn unlock(&mut self) -> Result<(), ClaimError> {
        self.exchange_keys(&mut Vec::new()).await
    }

    /// Unlocks the spent keys, tries to lock those of `candidates`, and removes the candidates whose
    /// key another session holds. If the server did not hold a spent key, it may not hold the
    /// worker's other keys either, so that counts as a lost connection.
    async fn exchange_keys(&mut self, candidates: &mut Vec<Candidate>) -> Result<(), ClaimError> {
        let mut batch_keys = std::mem::take(&mut self.spent_keys);
        let spent = batch_keys.len();
        batch_keys.extend(candidates.iter().map(|(_, key)| Arc::clone(key)));
        if batch_keys.is_empty() {
            return Ok(());
        }
        let statement = self.builder()?.exchange_keys(spent, batch_keys.len());
        let params = Params {
            batch_keys,
            ..Params::default()
        };
        let step = if candidates.is_empty() {
            "unlock"
        } else {
            "lock"
        };
        let result = self.exec(step, &statement, &params).await?;
        let mut columns = result.rows.iter().flat_map(|row| row.iter());
        let mut has_succeeded = || columns.next().is_some_and(is_true_value);
        if (0..spent).all(|_| has_succeeded()) {
            candidates.retain(|_| has_succeeded());
            return Ok(());
        }
        self.session = None;
        Err(lock_lost())
    }

    /// Acknowledges the finished jobs, unlocks their keys, and returns the connection to the pool.
    /// Without a connection the keys are lost, so the jobs must not be acknowledged anymore.
    async fn return_connection(&mut self) -> Result<(), ClaimError> {
        if self.session.is_some() {
            self.acknowledge().await?;
            self.unlock().await?;
        }
        if let Some(session) = self.session.take() {
            session.put_back();
        }
        Ok(())
    }

    fn builder(&self) -> Result<SqlBuilder<'a>, DeclarationError> {
        let shared = self.shared;
        let builder = SqlBuilder::new(shared.dialect, &shared.table, shared.sql_options)?;
        Ok(builder.with_finished(&self.finished_tokens()))
    }

    fn finished_tokens(&self) -> Vec<Token> {
        self.finished.iter().map(|held| held.job.token(0)).collect()
    }

    /// Returns statement parameters whose batch consists of the finished jobs.
    fn params(&self) -> Params {
        Params {
            batch_ids: self
                .finished
                .iter()
                .map(|held| held.job.id().clone())
                .collect(),
            batch_tokens: self.finished_tokens(),
            ..self.shared.params()
        }
    }

    async fn exec(
        &mut self,
        step: &str,
        statement: &Statement,
        params: &Params,
    ) -> Result<QueryResult, ClaimError> {
        let result = self.session()?.exec(step, statement, params).await;
        self.claim_result(result)
    }

    fn session(&mut self) -> Result<&mut Pooled<H>, ClaimError> {
        self.session.as_mut().ok_or_else(lock_lost)
    }

    fn claim_result(
        &mut self,
        result: Result<QueryResult, DbError>,
    ) -> Result<QueryResult, ClaimError> {
        let result = result.map_err(|error| ClaimError::from_db_error(Phase::Claim, error));
        self.forget_lost_connection(result)
    }

    fn forget_lost_connection<T>(
        &mut self,
        result: Result<T, ClaimError>,
    ) -> Result<T, ClaimError> {
        if result.as_ref().is_err_and(ClaimError::is_connection_lost) {
            self.session = None;
        }
        result
    }
}

impl<H: Host> Drop for Worker<'_, H> {
    fn drop(&mut self) {
        while let Some(held) = self.finished.pop().or_else(|| self.waiting.pop_front()) {
            self.progress.stats.redelivered += 1;
            self.end_job(held, "left", "release");
        }
    }
}

/// A connection that is stored in the queue while a handler runs, so that [`Advisory::close`] can
/// close it. Dropping this closes the connection too, unless it was taken back.
struct Parked<'a, H: Host> {
    shared: &'a Shared<H>,
    number: u64,
}

impl<'a, H: Host> Parked<'a, H> {
    fn new(shared: &'a Shared<H>, mut session: Option<Pooled<H>>) -> Result<Self, ClaimError> {
        shared.state.with(|state| {
            let session = session
                .take_if(|_| !state.closed)
                .ok_or(ClaimError::Closed)?;
            state.next += 1;
            state.parked.push((state.next, session));
            Ok(Parked {
                shared,
                number: state.next,
            })
        })
    }

    /// Takes the connection back. Returns `None` if the queue was closed.
    fn take(&self) -> Option<Pooled<H>> {
        self.shared.state.with(|state| {
            let index = state
                .parked
                .iter()
                .position(|(number, _)| *number == self.number)?;
            Some(state.parked.remove(index).1)
        })
    }
}

impl<H: Host> Drop for Parked<'_, H> {
    fn drop(&mut self) {
        drop(self.take());
    }
}
