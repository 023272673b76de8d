//! The rounds of the three worker actors. In each round, a worker claims rows and settles them.
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `table`, `schema`, `id`, `attempt`, `priority`, `retry_after`, `processed_at` | `job`, none, `id`, `attempt` | the table and its columns |
//! | `payload` | | further columns that a claim reads, separated by `, ` |
//! | `dead_letter_table` | | the table for jobs that have used all their attempts |
//! | `clock` | `"host"` | or `"database"` |
//! | `limit` | 1 | rows per claim |
//! | `batch_ack` | `false` | whether the rows of a claim are acknowledged together, in the step `ack-batch` |
//! | `rounds` | 1 | claims per process; 0 repeats until a claim finds nothing |
//! | `settle` | `"ack"` | or `"drop"`, `"retry"`, `"retry after 5s"` |
//! | `sql` | | the handler's statements, separated by `;`, in which `{column}` is the job's ID or payload |
//! | `except` | | invariants that are not checked: `"one live holder, settled once"` |
//! | `mutation` | | a deliberate bug; see [`rowlock_claims::claim::Mutation`] |
//!
//! The following parameters need `sql`, and the last three also need a transactional handler:
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `handler` | `"transactional"` | or `"plain"`, whose statements commit one by one on a free session, or `"manual"`; see [`super::manual`] |
//! | `transaction` | `"read committed"` | or `"default"`, `"repeatable read"`, `"serializable"`; a manual round with leases uses the session's level |
//! | `best_effort` | `false` | whether the handler ignores the errors of its statements |
//! | `duration` | | how long the handler goes on after its last statement, as two sleeps |
//! | `attempts` | no limit | the number of attempts after which a job is dead-lettered |
//! | `backoff` | none | the delay before a failed job is due again |
//! | `timeout` | none | how long the handler may take |

use rowlock_claims::claim::{
    AnyHandler, ClaimError, JobQueue, Pool, Progress, Recovery, Settlement, Shutdown, WorkerOptions,
};
use rowlock_explorer::runtime::SimHost;
use rowlock_explorer::{Control, Worker};
use rowlock_model::DbError;

use super::ActorError;
use super::handler::{Api, InAutocommit, InTransaction, Work};
use super::manual::ManualRound;
use super::params::Params;

/// Whether a worker continues, and with how many rounds. `None` means no limit.
pub(super) type Next = Result<Control<Option<u32>>, ClaimError>;

/// What a worker does in each round.
#[derive(Clone)]
pub(super) struct Rounds {
    pub(super) options: WorkerOptions,
    /// The outcome of a job whose handler succeeds.
    pub(super) settlement: Settlement,
    pub(super) work: Option<Work>,
}

impl Rounds {
    pub(super) fn from_params(params: &mut Params<'_>) -> Result<Rounds, ActorError> {
        Ok(Rounds {
            options: params.worker_options()?,
            settlement: params.settlement()?,
            work: Work::from_params(params)?,
        })
    }

    /// Returns a pool with as many connections as the process has sessions.
    pub(super) fn pool(&self, worker: Worker) -> Pool<SimHost> {
        match self.work.as_ref().map(|work| work.api) {
            None | Some(Api::Plain) => Pool::with_sessions(worker.host, worker.sessions),
            // The library may end a handler's transaction by dropping its connection. That would
            // not close a session that the explorer has opened.
            Some(Api::Transactional | Api::Manual) => Pool::new(worker.host, worker.sessions.len()),
        }
    }

    /// Returns the outcome of a job whose statements had this result.
    pub(super) fn outcome(&self, result: Result<(), DbError>) -> Settlement {
        result.map_or(Settlement::Retry, |()| self.settlement)
    }

    /// Runs up to `left` rounds, until the worker would pause.
    pub(super) async fn run<Q: ManualRound>(
        &self,
        queue: &Q,
        pool: &Pool<Q::Host>,
        left: Option<u32>,
    ) -> Next {
        let Some(work) = &self.work else {
            return self.run_loop(queue, &self.settlement, left).await;
        };
        let host = queue.host();
        match work.api {
            Api::Transactional => {
                let handler = InTransaction { host, work };
                self.run_loop(queue, &handler, left).await
            }
            Api::Plain => {
                let handler = InAutocommit {
                    pool,
                    work,
                    rounds: self,
                };
                self.run_loop(queue, &handler, left).await
            }
            Api::Manual => {
                let left = left.map(|left| left - 1);
                match queue.manual_round(self, work).await {
                    Ok(true) if left.is_none() => Ok(Control::Again(None)),
                    result => next(result.map(drop), left),
                }
            }
        }
    }

    /// Runs up to `left` rounds as `run_worker` does, until that function would pause.
    pub(super) async fn run_loop<Q: JobQueue, M>(
        &self,
        queue: &Q,
        handler: &impl AnyHandler<Q::Host, M>,
        left: Option<u32>,
    ) -> Next {
        let options = &self.options;
        let shutdown = Shutdown::new();
        let mut progress = Progress {
            rounds_left: left,
            ..Progress::default()
        };
        // A single advisory round has other statements than the loop, and they must be checked too.
        let result = if left == Some(1) {
            progress.rounds_left = Some(0);
            queue.round(handler, options, &shutdown).await.map(drop)
        } else {
            queue
                .rounds(handler, options, &shutdown, &mut progress)
                .await
        };
        next(result, progress.rounds_left)
    }
}

/// Decides whether a worker continues after it has paused with `result` and `left` more rounds.
fn next(result: Result<(), ClaimError>, left: Option<u32>) -> Next {
    match (result, left) {
        (Err(error), _) if error.recovery() == Recovery::GiveUp => Err(error),
        (Ok(()), None) | (_, Some(0)) => Ok(Control::Done),
        (_, left) => Ok(Control::Again(left)),
    }
}
