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
//! settlement. The library's background tasks add `extend` and `release`.

use std::time::Duration;

use rowlock_claims::claim::{
    ClaimError, JobQueue, Lease, LeaseDuration, LeaseOptions, Pool, Recovery, RoundStats,
    Settlement, Shutdown, Table, TokenRule, WorkerOptions,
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

/// Runs one round. The local state is the number of rounds left.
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
    next_round(
        left,
        queue
            .round(&config.settlement, &config.round, &Shutdown::new())
            .await,
    )
}

/// Decides whether to run another round.
pub(super) fn next_round(
    left: Option<u32>,
    round: Result<RoundStats, ClaimError>,
) -> Result<Control<Option<u32>>, ClaimError> {
    let found = match round {
        Ok(round) => round.claimed > 0,
        Err(error) if error.recovery() == Recovery::GiveUp => return Err(error),
        Err(_) => true,
    };
    Ok(match left {
        None if found => Control::Again(None),
        Some(left @ 2..) => Control::Again(Some(left - 1)),
        _ => Control::Done,
    })
}
