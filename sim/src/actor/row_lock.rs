//! The `row-lock-worker` actor, which runs rounds of a worker that uses the row-lock claim
//! strategy.
//!
//! It has these parameters in addition to those in [`super::worker`]:
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `transaction` | `"read committed"` | or `"default"`, `"repeatable read"`, `"serializable"` |
//! | `fifo` | none | `"lock"` or `"counts"`: claim only the head of the queue, protected by this guard |
//! | `undo` | `false` | roll back the handler's writes unless it acknowledges |

use rowlock_claims::claim::{RowLock, RowLockOptions, Table};
use rowlock_explorer::{ProcessSpec, Worker};
use rowlock_model::Session;

use super::ActorError;
use super::params::Params;
use super::worker::{Next, Rounds};

/// The parsed parameters of the actor.
#[derive(Clone)]
struct Config {
    table: Table,
    options: RowLockOptions,
    rounds: Rounds,
}

pub(super) fn process(label: &str, params: &mut Params<'_>) -> Result<ProcessSpec, ActorError> {
    let config = Config {
        table: params.table()?,
        options: RowLockOptions {
            isolation: params.isolation()?,
            clock: params.clock()?,
            fifo: params.fifo()?,
            undo_unless_acked: params.flag("undo", false)?,
            mutation: params.mutation()?,
            ..RowLockOptions::default()
        },
        rounds: Rounds::from_params(params)?,
    };
    let rounds = params.rounds()?;
    Ok(ProcessSpec::steps(
        label,
        rounds,
        move |worker, remaining| step(worker, remaining, config.clone()),
    ))
}

/// Runs the rounds up to the worker's next pause. The local state is the number of remaining rounds.
async fn step(worker: Worker, remaining: Option<u32>, config: Config) -> Next {
    let dialect = worker.sessions[0].dialect();
    let pool = config.rounds.pool(worker);
    let queue = RowLock::open(pool, dialect, config.table, config.options)?;
    config.rounds.run(&queue, queue.pool(), remaining).await
}
