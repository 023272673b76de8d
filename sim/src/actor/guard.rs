//! The actor `guarded-writer`: one run of writes under the configuration write guard.
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `configuration` | `"alpha"` | whose guard |
//! | `deadline` | `"30s"` | how long the guard is waited for |
//! | `operations` | 1 | writes |
//! | `write` | `"UPDATE object SET writer = $1 WHERE id = 1"` | a write; `$1` is the process |
//! | `stray` | | a statement that somebody else sends on the guard's connection, after the first write |
//! | `except` | | promises that are not watched |
//! | `mutation` | | a deliberate mistake, see [`rowlock_claims::guard::Mutation`] |
//!
//! Needs two sessions: the first one is the guard's, the second one the destination's. Its steps are
//! `deadline`, `lock`, `prove`, `write`, `unlock`, and `stray`.

use std::sync::Arc;

use rowlock_claims::guard::{Deadline, Guard, GuardError, GuardOptions, Mutation, Ownership};
use rowlock_model::{BatchResult, DbError, Dialect, Host, QueryResult, Session, Value};

use super::ActorError;
use super::params::{Params, invalid_param};
use rowlock_explorer::runtime::{SimHost, SimSession};
use rowlock_explorer::{ProcessSpec, Worker};

/// What an actor of this kind was told.
#[derive(Clone)]
struct Config {
    configuration: Arc<str>,
    deadline: Deadline,
    operations: u32,
    write: Arc<str>,
    stray: Option<Arc<str>>,
    mutation: Option<Mutation>,
}

/// The process has fewer sessions than the actor needs.
#[derive(Debug, thiserror::Error)]
#[error("a guarded writer needs `sessions = 2`: the guard's and the destination's")]
struct TooFewSessions;

pub(super) fn process(label: &str, params: &mut Params<'_>) -> Result<ProcessSpec, ActorError> {
    let deadline = match params.duration("deadline")? {
        None => Deadline::default(),
        Some(duration) => Deadline::from_seconds(duration.as_secs_f64())
            .map_err(|error| invalid_param("deadline", &error.to_string()))?,
    };
    // This actor reads no schema.
    let mut mutations = Mutation::NAMED.to_vec();
    mutations.retain(|(_, mutation)| *mutation != Mutation::SchemaBeforeGuard);
    let config = Config {
        configuration: params.text("configuration")?.unwrap_or("alpha").into(),
        deadline,
        operations: params.number("operations", 1)?,
        write: params
            .text("write")?
            .unwrap_or("UPDATE object SET writer = $1 WHERE id = 1")
            .into(),
        stray: params.text("stray")?.map(Arc::from),
        mutation: params.keyword("mutation", &mutations)?,
    };
    Ok(ProcessSpec::new(label, move |worker| {
        run(worker, config.clone())
    }))
}

/// One run; it tells the host `guarded`, then `success` or `failed`, then `unguarded`.
async fn run(worker: Worker, config: Config) -> Result<(), TooFewSessions> {
    let Worker { host, sessions, .. } = worker;
    let mut sessions = sessions.into_iter();
    let (Some(own), Some(mut destination)) = (sessions.next(), sessions.next()) else {
        return Err(TooFewSessions);
    };
    let options = GuardOptions {
        deadline: config.deadline,
        mutation: config.mutation,
        ..GuardOptions::default()
    };
    let own = SharedSession {
        session: own,
        host: host.clone(),
        stray: config.stray.clone(),
        uses: 0,
    };
    let Ok(mut guard) = Guard::acquire_on(&host, own, &config.configuration, options).await else {
        return Ok(());
    };
    host.emit("guarded", &[]);
    let written = write_all(&host, &mut guard, &mut destination, &config).await;
    let ended = match written {
        Ok(()) => guard.release(&host).await.map_err(Failed::from),
        Err(failed) => {
            guard.retire().await;
            Err(failed)
        }
    };
    host.emit(if ended.is_ok() { "success" } else { "failed" }, &[]);
    host.emit("unguarded", &[]);
    Ok(())
}

/// What the guard sends until the first write: its deadline, the lock, and two proofs.
const USES_BEFORE_THE_FIRST_WRITE: u8 = 4;

/// The guard's connection, which is not the guard's alone.
struct SharedSession {
    session: SimSession,
    host: SimHost,
    stray: Option<Arc<str>>,
    uses: u8,
}

impl Session for SharedSession {
    fn dialect(&self) -> Dialect {
        self.session.dialect()
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        if self.uses == USES_BEFORE_THE_FIRST_WRITE
            && let Some(stray) = self.stray.take()
        {
            self.host.name_step("stray");
            self.session.execute(&stray, &[]).await?;
            self.host.name_step("prove");
        }
        self.uses = self.uses.saturating_add(1);
        self.session.execute(sql, args).await
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        self.session.batch_execute(sql).await
    }

    async fn close(self) -> Result<(), DbError> {
        self.session.close().await
    }
}

/// The writes did not come to their end; that the guard or the destination refused is all that the
/// run needs to know.
struct Failed;

impl From<GuardError> for Failed {
    fn from(_: GuardError) -> Failed {
        Failed
    }
}

impl From<DbError> for Failed {
    fn from(_: DbError) -> Failed {
        Failed
    }
}

async fn write_all<H: Host>(
    host: &H,
    guard: &mut Guard<SharedSession>,
    destination: &mut H::Session,
    config: &Config,
) -> Result<(), Failed> {
    let process = [Value::Text(host.process_name())];
    let mut ownership = Ownership::new(guard);
    for _ in 0..config.operations {
        ownership.before_operation(host).await?;
        host.name_step("write");
        destination.execute(&config.write, &process).await?;
    }
    Ok(ownership.after_final_operation(host).await?)
}
