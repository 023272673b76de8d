//! The `guarded-writer` actor: performs one sequence of writes while it holds a guard, the
//! advisory-lock mutex of `rowlock_claims::guard`.
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `configuration` | `"alpha"` | the configuration whose guard is acquired |
//! | `deadline` | `"30s"` | how long to wait for the guard |
//! | `operations` | 1 | the number of writes |
//! | `write` | `"UPDATE object SET writer = $1 WHERE id = 1"` | the write statement; `$1` is the process name |
//! | `stray` | | a statement that unrelated code sends on the guard's connection after the first write |
//! | `except` | | invariants that are not checked |
//! | `mutation` | | a deliberate bug; see [`rowlock_claims::guard::Mutation`] |
//!
//! The actor needs two sessions: the first for the guard and the second for the destination. Its
//! steps are `deadline`, `lock`, `prove`, `write`, `unlock` and `stray`.

use std::sync::Arc;

use rowlock_claims::guard::{Deadline, Guard, GuardError, GuardOptions, Mutation, Ownership};
use rowlock_explorer::runtime::{SimHost, SimSession};
use rowlock_explorer::{ProcessSpec, Worker};
use rowlock_model::{BatchResult, DbError, Dialect, Host, QueryResult, Session, Value};

use super::ActorError;
use super::params::{Params, invalid_param};

/// The configuration of the actor.
#[derive(Clone)]
struct Config {
    configuration: Arc<str>,
    deadline: Deadline,
    operations: u32,
    write: Arc<str>,
    stray: Option<Arc<str>>,
    mutation: Option<Mutation>,
}

/// The error for a process with fewer sessions than the actor needs.
#[derive(Debug, thiserror::Error)]
#[error("a guarded writer needs `sessions = 2`: one for the guard and one for the destination")]
struct TooFewSessions;

pub(super) fn process(label: &str, params: &mut Params<'_>) -> Result<ProcessSpec, ActorError> {
    let deadline = match params.duration("deadline")? {
        None => Deadline::default(),
        Some(duration) => Deadline::from_seconds(duration.as_secs_f64())
            .map_err(|_| invalid_param("deadline", "between 0.001 and 300 seconds"))?,
    };
    // This mutation does not apply, because the actor reads no schema.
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

/// Runs the actor once. Emits `guarded`, then `success` or `failed`, then `unguarded`.
async fn run(worker: Worker, config: Config) -> Result<(), TooFewSessions> {
    let Worker { host, sessions, .. } = worker;
    let mut sessions = sessions.into_iter();
    let (Some(first_session), Some(mut destination)) = (sessions.next(), sessions.next()) else {
        return Err(TooFewSessions);
    };
    let options = GuardOptions {
        deadline: config.deadline,
        mutation: config.mutation,
        ..GuardOptions::default()
    };
    let guard_session = SharedSession {
        session: first_session,
        host: host.clone(),
        stray: config.stray.clone(),
        uses: 0,
    };
    let Ok(mut guard) =
        Guard::acquire_on(&host, guard_session, &config.configuration, options).await
    else {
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

/// The number of statements that the guard sends before the first write: the deadline, the lock and
/// two ownership checks.
const USES_BEFORE_THE_FIRST_WRITE: u8 = 4;

/// The guard's connection, on which unrelated code may also send a statement.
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

/// The writes did not complete because the guard or the destination returned an error. The details
/// are irrelevant here.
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
