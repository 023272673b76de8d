//! The `advisory-worker` actor: runs rounds of a worker that uses the advisory-lock claim strategy.
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `table`, `schema`, `id`, `attempt`, `priority`, `retry_after`, `processed_at` | `job`, none, `id`, `attempt` | the table and its columns |
//! | `key` | `"{id}"` | the lock key template; `{column}` is replaced by the row's value |
//! | `probe` | `true` | whether to skip candidates whose key is locked |
//! | `clock` | `"host"` | or `"database"` |
//! | `limit` | 1 | rows per claim; in a single round, each row needs its own session |
//! | `batch_ack` | `false` | whether rows that share a session are acknowledged together |
//! | `rounds` | 1 | claims per process; 0 repeats until a claim finds nothing |
//! | `settle` | `"ack"` | or `"drop"`, `"retry"`, `"retry after 5s"` |
//! | `except` | | invariants that are not checked |
//! | `mutation` | | a deliberate bug; see [`rowlock_claims::claim::Mutation`] |
//!
//! Its steps are `choose`, `lock`, `take`, then `ack` or the configured settlement, and `unlock`.

use rowlock_claims::claim::{
    Advisory, AdvisoryOptions, ClaimError, Pool, Settlement, Table, WorkerOptions,
};
use rowlock_explorer::{Control, ProcessSpec, Worker};
use rowlock_model::Session;

use super::ActorError;
use super::lease::run_rounds;
use super::params::Params;

/// The configuration of the actor.
#[derive(Clone)]
struct Config {
    table: Table,
    options: Options,
    round: WorkerOptions,
    settlement: Settlement,
}

/// The queue options, excluding those that each process creates for itself.
#[derive(Clone, Copy)]
struct Options {
    clock: rowlock_claims::claim::Clock,
    without_probe: bool,
    mutation: Option<rowlock_claims::claim::Mutation>,
}

pub(super) fn process(label: &str, params: &mut Params<'_>) -> Result<ProcessSpec, ActorError> {
    let table = params.table()?;
    let key = params.text("key")?.unwrap_or("{id}");
    let config = Config {
        table: table.advisory_lock(key),
        options: Options {
            clock: params.clock()?,
            without_probe: !params.flag("probe", true)?,
            mutation: params.mutation()?,
        },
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
    let pool = Pool::with_sessions(worker.host, worker.sessions);
    // The set of keys that this process holds can start empty in each round, because a round
    // acknowledges or releases every row that it claims.
    let options = AdvisoryOptions {
        clock: config.options.clock,
        without_probe: config.options.without_probe,
        mutation: config.options.mutation,
        ..AdvisoryOptions::default()
    };
    let queue = Advisory::open(pool, dialect, config.table, options)?;
    run_rounds(&queue, config.settlement, &config.round, left).await
}
