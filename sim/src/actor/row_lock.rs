//! The `row-lock-worker` actor, which runs rounds of a worker that uses the row-lock claim
//! strategy.
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `table`, `schema`, `id`, `attempt`, `priority`, `retry_after`, `processed_at` | `job`, none, `id`, `attempt` | the table and its columns |
//! | `transaction` | `"read committed"` | or `"default"`, `"repeatable read"`, `"serializable"` |
//! | `clock` | `"host"` | or `"database"` |
//! | `fifo` | none | `"lock"` or `"counts"`: claim only the head of the queue, protected by this guard |
//! | `limit` | 1 | rows per claim |
//! | `batch_ack` | `false` | whether the rows of a claim are acknowledged together, in the step `ack-batch` |
//! | `rounds` | 1 | claims per process; 0 repeats until a claim finds no rows |
//! | `settle` | `"ack"` | or `"drop"`, `"retry"`, `"retry after 5s"` |
//! | `undo` | `false` | roll back the handler's writes unless it acknowledges |
//! | `except` | | invariants that are not checked, such as `"one live holder, settled once"` |
//! | `mutation` | | an injected bug, see [`rowlock_claims::claim::Mutation`] |

use rowlock_claims::claim::{
    ClaimError, ClaimIsolation, Pool, RowLock, RowLockOptions, Settlement, Table, WorkerOptions,
};
use rowlock_explorer::{Control, ProcessSpec, Worker};
use rowlock_model::{Isolation, Session};

use super::ActorError;
use super::lease::run_rounds;
use super::params::Params;

/// The parsed parameters of the actor.
#[derive(Clone)]
struct Config {
    table: Table,
    options: RowLockOptions,
    round: WorkerOptions,
    settlement: Settlement,
}

pub(super) fn process(label: &str, params: &mut Params<'_>) -> Result<ProcessSpec, ActorError> {
    let transactions = [
        ("read committed", ClaimIsolation::ReadCommitted),
        ("default", ClaimIsolation::DatabaseDefault),
        (
            "repeatable read",
            ClaimIsolation::At(Isolation::RepeatableRead),
        ),
        ("serializable", ClaimIsolation::At(Isolation::Serializable)),
    ];
    let config = Config {
        table: params.table()?,
        options: RowLockOptions {
            isolation: params
                .keyword("transaction", &transactions)?
                .unwrap_or_default(),
            clock: params.clock()?,
            fifo: params.fifo()?,
            undo_unless_acked: params.flag("undo", false)?,
            mutation: params.mutation()?,
            ..RowLockOptions::default()
        },
        round: params.worker_options()?,
        settlement: params.settlement()?,
    };
    let rounds = params.rounds()?;
    Ok(ProcessSpec::steps(
        label,
        rounds,
        move |worker, remaining| step(worker, remaining, config.clone()),
    ))
}

/// Runs the rounds up to the worker's next pause. The local state is the number of remaining rounds.
async fn step(
    worker: Worker,
    remaining: Option<u32>,
    config: Config,
) -> Result<Control<Option<u32>>, ClaimError> {
    let dialect = worker.sessions[0].dialect();
    let pool = Pool::with_sessions(worker.host, worker.sessions);
    let queue = RowLock::open(pool, dialect, config.table, config.options)?;
    run_rounds(&queue, config.settlement, &config.round, remaining).await
}
