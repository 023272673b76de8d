//! The `lease-worker` actor: runs rounds of a worker that uses the lease claim strategy.
//!
//! It has these parameters in addition to those in [`super::worker`]:
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `locked_until`, `fence` | `locked_until`, none | the columns with the expiry and the fencing token |
//! | `lease` | `"30s"` | the lease duration |
//! | `token` | `"fenced"` | or `"expiry"`: the token that a settlement must match |
//! | `keeper` | `true` | whether a heartbeat task renews leases |
//! | `fifo` | none | `"lock"` or `"counts"`: claim only the head of the queue, using this guard |
//!
//! Its steps are `poll` (which sends no statement), `claim`, then `ack` or the configured
//! settlement. The library's background tasks add `extend` and `release`. On PostgreSQL, the step
//! `ack-claim` ends one round and begins the next.

use std::time::Duration;

use rowlock_claims::claim::{
    Handler, Job, JobQueue, Lease, LeaseDuration, LeaseOptions, Settlement, Table, TokenRule,
};
use rowlock_explorer::{ProcessSpec, Worker};
use rowlock_model::{Host, Session};

use super::ActorError;
use super::params::Params;
use super::worker::{Next, Rounds};

/// The configuration of the actor.
#[derive(Clone)]
struct Config {
    table: Table,
    options: LeaseOptions,
    rounds: Rounds,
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
    // Yield first, so that the round can start at any time and reads the clock then, not when the
    // previous round ended.
    worker.host.name_step("poll");
    worker.host.sleep(Duration::ZERO).await;
    let pool = config.rounds.pool(worker);
    let queue = Lease::open(pool, dialect, config.table, config.options)?;
    if left == Some(1) || config.rounds.work.is_some() {
        return config.rounds.run(&queue, queue.pool(), left).await;
    }
    let handler = SlowHandler {
        host: queue.host().clone(),
        settlement: config.rounds.settlement,
    };
    config.rounds.run_loop(&queue, &handler, left).await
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
