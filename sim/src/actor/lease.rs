//! The `lease-worker` actor: runs rounds of a worker that uses the lease claim strategy.
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `table`, `schema`, `id`, `attempt`, `locked_until`, `fence`, `priority`, `retry_after`, `processed_at` | `job`, none, `id`, `attempt`, `locked_until` | the table and its columns |
//! | `lease` | `"30s"` | the lease duration |
//! | `token` | `"fenced"` | or `"expiry"`: the token that a settlement must match |
//! | `clock` | `"host"` | or `"database"` |
//! | `keeper` | `true` | whether a heartbeat task renews leases |
//! | `fifo` | none | `"lock"` or `"counts"`: claim only the head of the queue, using this guard |
//! | `limit` | 1 | rows per claim |
//! | `batch_ack` | `false` | whether the rows of a claim are acknowledged together, in the step `ack-batch` |
//! | `rounds` | 1 | claims per process; 0 repeats until a claim finds nothing |
//! | `settle` | `"ack"` | or `"drop"`, `"retry"`, `"retry after 5s"` |
//! | `except` | | invariants that are not checked: `"one live holder, settled once"` |
//! | `mutation` | | a deliberate bug; see [`rowlock_claims::claim::Mutation`] |
//!
//! Its steps are `poll` (which sends no statement), `claim`, then `ack` or the configured
//! settlement. The library's background tasks add `extend` and `release`. On PostgreSQL, the step
//! `ack-claim` ends one round and begins the next.

use std::time::Duration;

use rowlock_claims::claim::{
    ClaimError, Handler, Job, JobQueue, Lease, LeaseDuration, LeaseOptions, Pool, Progress,
    Recovery, Settlement, Shutdown, Table, TokenRule, WorkerOptions,
};
use rowlock_explorer::{Control, ProcessSpec, Worker};
use rowlock_model::{Host, Session};

use super::ActorError;
use super::params::Params;

/// The configuration of the actor.
#[derive(Clone)]
struct Config {
    table: Table,
    options: LeaseOptions,
    round: WorkerOptions,
    settlement: Settlement,
}

pub(super) fn process(label: &str, params: &mut Params<'_>) -> Result<ProcessSpec, ActorError> {
    let mut table = params.table()?;
    if params.text("locked_until")?.is_none() {
        table = table.locked_until("locked_until");
    }
    let tokens = [("fenced", TokenRule::Fenced), ("expiry", TokenRule::Expiry)];
    let options = LeaseOptions {
        lease: params
            .duration("lease")?
            .map(LeaseDuration::new)
            .unwrap_or_default(),
        token: params.keyword("token", &tokens)?.unwrap_or_default(),
        clock: params.clock()?,
        fifo: params.fifo()?,
        without_heartbeat: !params.flag("keeper", true)?,
        mutation: params.mutation()?,
        ..LeaseOptions::default()
    };
    let config = Config {
        table,
        options,
        round: params.worker_options()?,
        settlement: params.settlement()?,
    };
    let rounds = params.rounds()?;
    Ok(ProcessSpec::steps(label, rounds, move |worker, left| {
        step(worker, left, config.clone())
    }))
}

/// Runs the rounds up to the worker's next pause. The local state is the number of rounds left.
async fn step(
    worker: Worker,
    left: Option<u32>,
    config: Config,
) -> Result<Control<Option<u32>>, ClaimError> {
    let dialect = worker.sessions[0].dialect();
    // Yield first, so that the round can start at any time and reads the clock then, not when the
    // previous round ended.
    worker.host.name_step("poll");
    worker.host.sleep(Duration::ZERO).await;
    let pool = Pool::with_sessions(worker.host, worker.sessions);
    let queue = Lease::open(pool, dialect, config.table, config.options)?;
    if left == Some(1) {
        return run_rounds(&queue, config.settlement, &config.round, left).await;
    }
    let handler = SlowHandler {
        host: queue.host().clone(),
        settlement: config.settlement,
    };
    run_rounds(&queue, handler, &config.round, left).await
}

/// A handler during which any time can pass. Without it, the next claim would always use the time
/// at which the previous claim returned.
struct SlowHandler<H> {
    host: H,
    settlement: Settlement,
}

impl<H: Host> Handler for SlowHandler<H> {
    async fn handle(&self, _job: &Job) -> Settlement {
        self.host.name_step("handle");
        self.host.sleep(Duration::ZERO).await;
        self.settlement
    }
}

/// Runs up to `left` rounds as `run_worker` does, until that function would pause. Then decides
/// whether the process continues.
pub(super) async fn run_rounds(
    queue: &impl JobQueue,
    handler: impl Handler,
    options: &WorkerOptions,
    left: Option<u32>,
) -> Result<Control<Option<u32>>, ClaimError> {
    let shutdown = Shutdown::new();
    let mut progress = Progress {
        rounds_left: left,
        ..Progress::default()
    };
    // A single advisory round has other statements than the loop, and they must be checked too.
    let result = if left == Some(1) {
        progress.rounds_left = Some(0);
        queue.round(&handler, options, &shutdown).await.map(drop)
    } else {
        queue
            .rounds(&handler, options, &shutdown, &mut progress)
            .await
    };
    match (result, progress.rounds_left) {
        (Err(error), _) if error.recovery() == Recovery::GiveUp => Err(error),
        (Ok(()), None) | (_, Some(0)) => Ok(Control::Done),
        (_, left) => Ok(Control::Again(left)),
    }
}
