//! The `advisory-worker` actor: runs rounds of a worker that uses the advisory-lock claim strategy.
//!
//! It has these parameters in addition to those in [`super::worker`]:
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `key` | `"{id}"` | the lock key template; `{column}` is replaced by the row's value |
//! | `fifo` | none | `"lock"`: claim only the head of the queue; the default key is then `"queue"` |
//! | `probe` | `true` | whether to skip candidates whose key is locked |
//!
//! Its steps are `choose`, `lock`, `take`, then `ack` or the configured settlement, and `unlock`.
//! In a single round, each row of a claim needs its own session.

use rowlock_claims::claim::{Advisory, AdvisoryOptions, Table};
use rowlock_explorer::{ProcessSpec, Worker};
use rowlock_model::Session;

use super::ActorError;
use super::params::Params;
use super::worker::{Next, Rounds};

/// The configuration of the actor.
#[derive(Clone)]
struct Config {
    table: Table,
    options: Options,
    rounds: Rounds,
}

/// The queue options, excluding those that each process creates for itself.
#[derive(Clone, Copy)]
struct Options {
    clock: rowlock_claims::claim::Clock,
    without_probe: bool,
    mutation: Option<rowlock_claims::claim::Mutation>,
}

pub(super) fn process(label: &str, params: &mut Params<'_>) -> Result<ProcessSpec, ActorError> {
    let (table, default_key) = match params.keyword("fifo", &[("lock", ())])? {
        Some(()) => (params.table()?.fifo(), "queue"),
        None => (params.table()?, "{id}"),
    };
    let key = params.text("key")?.unwrap_or(default_key);
    let config = Config {
        table: table.advisory_lock(key),
        options: Options {
            clock: params.clock()?,
            without_probe: !params.flag("probe", true)?,
            mutation: params.mutation()?,
        },
        rounds: Rounds::from_params(params)?,
    };
    let rounds = params.rounds()?;
    Ok(ProcessSpec::steps(label, rounds, move |worker, left| {
        step(worker, left, config.clone())
    }))
}

/// Runs the rounds up to the worker's next pause. The local state is the number of rounds left.
async fn step(worker: Worker, left: Option<u32>, config: Config) -> Next {
    let dialect = worker.sessions[0].dialect();
    let pool = config.rounds.pool(worker);
    // The set of keys that this process holds can start empty in each round, because a round
    // acknowledges or releases every row that it claims.
    let options = AdvisoryOptions {
        clock: config.options.clock,
        without_probe: config.options.without_probe,
        mutation: config.options.mutation,
        ..AdvisoryOptions::default()
    };
    let queue = Advisory::open(pool, dialect, config.table, options)?;
    config.rounds.run(&queue, queue.pool(), left).await
}
