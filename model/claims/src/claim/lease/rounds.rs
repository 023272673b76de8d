//! The rounds of a lease worker. One commit acknowledges the finished jobs of a round and leases the
//! jobs of the next. A job that this commit does not acknowledge is acknowledged separately right
//! afterward. The exception is a commit with an unknown outcome, if a second acknowledgment could
//! match another worker's claim. None is sent then.

use rowlock_model::{Dialect, Host, Isolation, Value};

use super::batch::{STEP, ack_together};
use super::{Lease, LeaseDelivery, Leased};
use crate::claim::error::{ClaimError, Phase};
use crate::claim::handler::{
    AnyHandler, Handled, claim_limit, is_transactional, isolation, starts_job,
};
use crate::claim::pass::Pass;
use crate::claim::pool::Pooled;
use crate::claim::settle::{Settlement, begin, roll_back, split_acknowledged};
use crate::claim::shutdown::Shutdown;
use crate::claim::slot::Settling;
use crate::claim::sql::Params;
use crate::claim::statements::{MAX_BATCH_ROWS, SqlBuilder, ack_batch};
use crate::claim::table::ClaimStrategy;
use crate::claim::trace::{claim_span, traced};
use crate::claim::version::check_server;
use crate::claim::worker::{
    JobQueue, Progress, RoundStats, WorkerOptions, WorkerStats, first_of_rounds,
};

/// The result of a commit that has acknowledged some jobs and leased others.
struct Exchange {
    acknowledged: Vec<Value>,
    claimed: Vec<Leased>,
    /// The parameters of the claim, with the expiry of the new leases.
    params: Params,
}

impl<H: Host> JobQueue for Lease<H> {
    type Host = H;

    fn host(&self) -> &H {
        self.pool().host()
    }

    async fn check_server(&self) -> Result<(), ClaimError> {
        let shared = &self.shared;
        let found = check_server(&shared.pool, shared.dialect, ClaimStrategy::Lease).await?;
        shared.version.with(|version| *version = Some(found));
        Ok(())
    }

    async fn round<K>(
        &self,
        handler: &impl AnyHandler<H, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
    ) -> Result<RoundStats, ClaimError> {
        first_of_rounds(self, handler, options, shutdown).await
    }

    async fn rounds<K>(
        &self,
        handler: &impl AnyHandler<H, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
        progress: &mut Progress,
    ) -> Result<(), ClaimError> {
        let shared = &self.shared;
        let limit = claim_limit(handler, &shared.table, options)?;
        // At READ COMMITTED, a transaction has no snapshot that a renewal could outdate.
        if shared.dialect == Dialect::MariaDb
            && is_transactional(handler)
            && isolation(handler) != Some(Isolation::ReadCommitted)
            && shared.version.with(|version| version.is_none())
        {
            self.check_server().await?;
        }
        let is_fifo = shared.sql_options.fifo.is_some();
        let mut pass = Pass::new(
            &shared.table,
            is_fifo,
            options.poll_interval,
            shared.options.mutation,
        );
        let mut finished = Vec::new();
        while progress.start_round(shutdown) {
            let stats = &mut progress.stats;
            let claimed = self
                .next_claim(finished, limit, pass.after(), stats)
                .await?;
            finished = Vec::new();
            // Each reading of the clock adds states to a model check, so the last round makes none.
            let is_last = progress.rounds_left == Some(0);
            match claimed.last() {
                Some(_) if is_last => {}
                Some(last) => pass.record_jobs(last.job.id(), self.host().now_micros()),
                None if pass.record_empty() => continue,
                None => break,
            }
            finished = process(claimed, handler, options, shutdown, stats).await?;
            if !is_last {
                pass.end_if_due(self.host().now_micros());
            }
        }
        acknowledge(finished, &mut progress.stats).await
    }
}

/// Runs the handler on the jobs of one claim. Returns the finished jobs whose acknowledgment is
/// left to the next claim: all of them with `batch_ack`, and otherwise only the last job.
async fn process<H: Host, K>(
    claimed: Vec<LeaseDelivery<H>>,
    handler: &impl AnyHandler<H, K>,
    options: &WorkerOptions,
    shutdown: &Shutdown,
    stats: &mut WorkerStats,
) -> Result<Vec<LeaseDelivery<H>>, ClaimError> {
    stats.claimed += claimed.len() as u64;
    let mut waiting = claimed.into_iter();
    let mut finished = Vec::new();
    // Do not return at an unrecoverable error, because the jobs in `finished` must still be
    // acknowledged.
    let mut outcome = Ok(());
    while outcome.is_ok()
        && starts_job(handler, shutdown)
        && let Some(mut delivery) = waiting.next()
    {
        if delivery.is_lost() {
            stats.redelivered += 1;
            continue;
        }
        match delivery.handle(handler).await {
            Handled::Acknowledged(result) => outcome = stats.record(1, 0, result),
            Handled::Decided(Settlement::Ack) if options.batch_ack || waiting.len() == 0 => {
                finished.push(delivery);
            }
            Handled::Decided(settlement) => {
                outcome = stats.record(1, 0, delivery.settle(settlement).await);
            }
        }
    }
    if outcome.is_ok() && waiting.len() == 0 {
        return Ok(finished);
    }
    outcome = outcome.and(acknowledge(finished, stats).await);
    for mut delivery in waiting {
        outcome = outcome.and(stats.record(0, 1, delivery.retry().await));
    }
    outcome.map(|()| Vec::new())
}

/// Acknowledges jobs without claiming any.
async fn acknowledge<H: Host>(
    mut finished: Vec<LeaseDelivery<H>>,
    stats: &mut WorkerStats,
) -> Result<(), ClaimError> {
    record_all(LeaseDelivery::ack_batch(&mut finished).await, stats)
}

/// Counts the results of acknowledgments, and returns the first unrecoverable error.
fn record_all(
    results: Vec<Result<(), ClaimError>>,
    stats: &mut WorkerStats,
) -> Result<(), ClaimError> {
    let mut outcome = Ok(());
    for result in results {
        outcome = outcome.and(stats.record(1, 0, result));
    }
    outcome
}

impl<H: Host> Lease<H> {
    /// Acknowledges the jobs in `finished`, and claims up to `limit` rows with an id above `after`.
    async fn next_claim(
        &self,
        mut finished: Vec<LeaseDelivery<H>>,
        limit: u32,
        after: Option<Value>,
        stats: &mut WorkerStats,
    ) -> Result<Vec<LeaseDelivery<H>>, ClaimError> {
        let shared = &self.shared;
        let span = claim_span(ClaimStrategy::Lease, &shared.table, limit);
        // On SQLite, a transaction would keep the whole database locked between its statements.
        let shares_commit = (1..=MAX_BATCH_ROWS).contains(&finished.len())
            && shared.dialect != Dialect::Sqlite
            && shared.sql_options.fifo.is_none()
            && !shared.rounds_expiries.with(|rounds| *rounds)
            && !shared.closed.with(|closed| *closed);
        let claimed = if shares_commit {
            let both = self.ack_and_claim(&mut finished, limit, after.clone(), stats);
            traced(span.clone(), both).await
        } else {
            Ok(None)
        };
        finished.retain(|delivery| delivery.unsettled);
        if let Err(ClaimError::Ambiguous { error, .. }) = &claimed {
            let ambiguous = ClaimError::from_db_error(Phase::Settle, error.clone());
            record_all(ack_together(&mut finished, Some(ambiguous)).await, stats)?;
        } else {
            // This waits if the commit has skipped a locked row. The new leases are already running,
            // and only the heartbeat renews them meanwhile, as it does during a slow handler.
            acknowledge(finished, stats).await?;
        }
        match claimed? {
            Some(claimed) => Ok(claimed),
            None => traced(span, self.claim_jobs(limit, after)).await,
        }
    }

    /// Acknowledges and claims with one commit. Some jobs in `finished` may stay unsettled. Returns
    /// `None` if nothing was committed, because one of those jobs has lost its lease or the claim
    /// needs a transaction of its own.
    async fn ack_and_claim(
        &self,
        finished: &mut [LeaseDelivery<H>],
        limit: u32,
        after: Option<Value>,
        stats: &mut WorkerStats,
    ) -> Result<Option<Vec<LeaseDelivery<H>>>, ClaimError> {
        let shared = &self.shared;
        let mut held: Vec<Settling<'_>> = Vec::new();
        for delivery in finished.iter() {
            match shared.slots.begin_settle(delivery.slot).await {
                Ok(settling) => held.push(settling),
                Err(_) => return Ok(None),
            }
        }
        let session = shared.pool.acquire().await.map_err(ClaimError::Connect)?;
        let params = Params {
            limit: i64::from(limit),
            after,
            batch_ids: held.iter().map(|job| job.id.clone()).collect(),
            batch_tokens: held.iter().map(|job| job.token).collect(),
            ..shared.params(self.host().now_micros())
        };
        let exchange = match shared.dialect {
            Dialect::Postgres => self.exchange_in_statement(session, params).await?,
            _ => self.exchange_in_transaction(session, params).await?,
        };
        let Some(exchange) = exchange else {
            return Ok(None);
        };
        let mut results = Vec::new();
        for (delivery, settling) in finished.iter_mut().zip(held) {
            let ids = exchange.acknowledged.iter();
            let rows = ids.filter(|id| **id == settling.id).count() as u64;
            if rows > 0 {
                results.push(delivery.finish_settlement(settling, Settlement::Ack, Ok(rows)));
            }
        }
        let claimed = self.deliver(exchange.claimed, &exchange.params);
        record_all(results, stats)?;
        Ok(Some(claimed))
    }

    async fn exchange_in_statement(
        &self,
        mut session: Pooled<H>,
        params: Params,
    ) -> Result<Option<Exchange>, ClaimError> {
        let shared = &self.shared;
        let statement = SqlBuilder::new(shared.dialect, &shared.table, shared.sql_options)?
            .resuming(params.after.is_some())
            .with_finished(&params.batch_tokens)
            .ack_and_lease(params.limit)?;
        let result = shared
            .claim_in_statement(&mut session, "ack-claim", &statement, &params)
            .await;
        session.put_back();
        let Some(mut result) = result? else {
            return Ok(None);
        };
        let acknowledged = split_acknowledged(&mut result);
        let claimed = shared.leased_jobs(&result, &params)?;
        Ok(Some(Exchange {
            acknowledged,
            claimed,
            params,
        }))
    }

    /// Rolls back and returns `None` unless every finished job still has its lease, because MySQL
    /// does not report which rows matched. After an error the connection is closed, which rolls back.
    async fn exchange_in_transaction(
        &self,
        mut session: Pooled<H>,
        mut params: Params,
    ) -> Result<Option<Exchange>, ClaimError> {
        let shared = &self.shared;
        let rows = params.batch_ids.len();
        let ack = ack_batch(shared.dialect, &shared.table, shared.sql_options, &params)?;
        begin(&mut session, Some(Isolation::ReadCommitted)).await?;
        let result = session.exec(STEP, &ack, &params).await;
        if result.map_err(ClaimError::Database)?.affected != rows as u64 {
            if roll_back(&mut session).await.is_ok() {
                session.put_back();
            }
            return Ok(None);
        }
        // The acknowledgment may have waited for a lock, which must not shorten the new leases.
        params.now_micros = self.host().now_micros();
        params.expiry_micros = shared
            .expiries
            .of_claim(shared.options.lease, params.now_micros);
        let claimed = self.claim_and_commit(&mut session, &params).await?;
        session.put_back();
        Ok(Some(Exchange {
            acknowledged: std::mem::take(&mut params.batch_ids),
            claimed,
            params,
        }))
    }
}
