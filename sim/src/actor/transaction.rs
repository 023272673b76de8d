//! The `transaction` actor, which runs statements in a transaction under the library's retry loop.
//! See [`rowlock_claims::retry`].
//!
//! | parameter | default | meaning |
//! | --- | --- | --- |
//! | `sql` | | the statements, separated by `;` |
//! | `best_effort` | `false` | ignore statement errors and continue the transaction |
//! | `attempts` | 10 | maximum number of attempts |
//! | `stored` | | a query that returns a row once the transaction has committed |
//! | `except` | | invariants that are not checked |
//! | `mutation` | | an injected bug, see [`rowlock_claims::retry::Mutation`] |
//!
//! There is no backoff between attempts, because the explorer decides which process runs first.

use std::sync::Arc;
use std::time::Duration;

use rowlock_claims::retry::{
    BodyError, Mutation, RetryPolicy, TrackedSession, TransactionBody, transaction,
};
use rowlock_explorer::{ProcessSpec, Worker};
use rowlock_model::sql_text;
use rowlock_model::{DbError, Host, Session, Value};

use super::ActorError;
use super::params::{Params, invalid_param};

/// The parsed parameters of the actor.
#[derive(Clone)]
struct Config {
    sql: Arc<str>,
    best_effort: bool,
    attempts: u32,
    mutation: Option<Mutation>,
    stored: Option<Arc<str>>,
}

/// The process has no session.
#[derive(Debug, thiserror::Error)]
#[error("the `transaction` actor needs a session; set `sessions = 1`")]
struct NoSession;

pub(super) fn process(label: &str, params: &mut Params<'_>) -> Result<ProcessSpec, ActorError> {
    let sql = params.text("sql")?.unwrap_or_default();
    if sql.trim().is_empty() {
        return Err(invalid_param("sql", "statements, with `;` between them"));
    }
    let config = Config {
        sql: sql.into(),
        best_effort: params.flag("best_effort", false)?,
        attempts: params.number("attempts", 10)?,
        mutation: params.keyword("mutation", &Mutation::NAMED)?,
        stored: params.text("stored")?.map(Arc::from),
    };
    Ok(ProcessSpec::new(label, move |worker| {
        run(worker, config.clone())
    }))
}

/// A transaction body that runs each configured statement once.
struct Statements<'a>(&'a Config);

impl<S: Session> TransactionBody<S> for Statements<'_> {
    type Output = ();
    type Error = ();

    fn reset(&mut self) {}

    async fn run(&mut self, session: &mut TrackedSession<'_, S>) -> Result<(), BodyError<()>> {
        let Config { sql, .. } = self.0;
        for range in sql_text::statements(sql, session.dialect()) {
            let result: Result<_, DbError> = session.execute(&sql[range], &[]).await;
            if !self.0.best_effort {
                result?;
            }
        }
        Ok(())
    }
}

/// Runs the transaction. On success, emits `committed` with the `stored` query.
async fn run(worker: Worker, config: Config) -> Result<(), NoSession> {
    let Worker { host, sessions, .. } = worker;
    let mut session = sessions.into_iter().next().ok_or(NoSession)?;
    let policy = RetryPolicy {
        attempts: config.attempts,
        initial_backoff: Duration::ZERO,
        max_backoff: Duration::ZERO,
        mutation: config.mutation,
        ..RetryPolicy::for_dialect(session.dialect())
    };
    let mut work = Statements(&config);
    let result = transaction(&host, &mut session, &policy, None, &mut work).await;
    if let (Ok(()), Some(stored)) = (result, &config.stored) {
        host.emit("committed", &[Value::Text(Arc::clone(stored))]);
    }
    Ok(())
}
