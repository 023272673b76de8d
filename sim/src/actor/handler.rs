//! The statements that a worker actor runs for each job, and the two handlers that run them in the
//! library's worker loop. [`super::manual`] runs them without that loop.

use std::sync::Arc;
use std::time::Duration;

use rowlock_claims::claim::{
    ClaimIsolation, Handler, Job, JobError, JobPolicy, JobTransaction, Pool, Settlement,
    TransactionalHandler,
};
use rowlock_model::{DbError, Dialect, ErrorClass, Host, Isolation, Session, Value, sql_text};

use super::ActorError;
use super::params::{Params, invalid_param};
use super::worker::Rounds;

/// The part of the library through which a worker runs its statements.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Api {
    /// A [`TransactionalHandler`] in the worker loop.
    #[default]
    Transactional,
    /// A [`Handler`] in the worker loop, with a connection of the pool in autocommit mode.
    Plain,
    /// The methods of a batch or a delivery.
    Manual,
}

/// What a worker does for each job.
#[derive(Clone)]
pub(super) struct Work {
    pub(super) api: Api,
    /// The level of the transaction, or `None` for the session's default.
    pub(super) isolation: Option<Isolation>,
    sql: Arc<str>,
    best_effort: bool,
    duration: Option<Duration>,
    max_attempts: Option<u32>,
    backoff: Duration,
    timeout: Option<Duration>,
}

impl Work {
    /// Reads the parameters of the handler. Returns `None` if there is no parameter `sql`, without
    /// which the others are unknown.
    pub(super) fn from_params(params: &mut Params<'_>) -> Result<Option<Work>, ActorError> {
        let Some(sql) = params.text("sql")? else {
            return Ok(None);
        };
        let apis = [
            ("transactional", Api::Transactional),
            ("plain", Api::Plain),
            ("manual", Api::Manual),
        ];
        let mut work = Work {
            api: params.keyword("handler", &apis)?.unwrap_or_default(),
            isolation: match params.isolation()? {
                ClaimIsolation::ReadCommitted => Some(Isolation::ReadCommitted),
                ClaimIsolation::DatabaseDefault => None,
                ClaimIsolation::At(level) => Some(level),
            },
            sql: sql.into(),
            best_effort: params.flag("best_effort", false)?,
            duration: params.duration("duration")?,
            max_attempts: None,
            backoff: Duration::ZERO,
            timeout: None,
        };
        if work.api == Api::Transactional {
            if params.settlement()? != Settlement::Ack {
                return Err(invalid_param("settle", "`ack` for a transactional handler"));
            }
            work.max_attempts = Some(params.number("attempts", 0)?).filter(|max| *max != 0);
            work.backoff = params.duration("backoff")?.unwrap_or_default();
            work.timeout = params.duration("timeout")?;
        }
        Ok(Some(work))
    }

    /// Sends the statements for `job`, each as a step named `write`, and then lets the rest of the
    /// work take its time.
    pub(super) async fn run(
        &self,
        host: &impl Host,
        session: &mut impl Session,
        job: &Job,
    ) -> Result<(), DbError> {
        let dialect = session.dialect();
        for range in sql_text::statements(&self.sql, dialect) {
            let (sql, args) = bind(&self.sql[range], dialect, |column| job.get(column));
            host.name_step("write");
            let result = session.execute(&sql, &args).await;
            if !self.best_effort {
                result?;
            }
        }
        if let Some(duration) = self.duration {
            pass_time(host, duration).await;
        }
        Ok(())
    }
}

/// Lets `duration` pass in two halves, before each of which the other tasks catch up with the clock.
///
/// An ordinary sleep could end while a renewal is under way, and a single sleep could end before the
/// timer of the heartbeat. Either would let the lease of a healthy worker expire.
async fn pass_time(host: &impl Host, duration: Duration) {
    for _ in 0..2 {
        host.name_step("handle");
        host.background_sleep(duration / 2).await;
    }
}

/// Replaces each `{column}` in `statement` with a placeholder, and returns the result with its
/// arguments. Braces remain if `value_of` does not know the text between them.
pub(super) fn bind<'a>(
    statement: &str,
    dialect: Dialect,
    value_of: impl Fn(&str) -> Option<&'a Value>,
) -> (String, Vec<Value>) {
    let mut parts = statement.split('{');
    let mut sql = parts.next().unwrap_or_default().to_owned();
    let mut args = Vec::new();
    for part in parts {
        let binding = part.split_once('}');
        let binding = binding.and_then(|(column, rest)| Some((value_of(column)?, rest)));
        let Some((value, rest)) = binding else {
            sql.extend(["{", part]);
            continue;
        };
        args.push(value.clone());
        match dialect {
            Dialect::Postgres => sql.push_str(&format!("${}", args.len())),
            _ => sql.push('?'),
        }
        sql.push_str(rest);
    }
    (sql, args)
}

/// A handler whose statements commit together with the acknowledgment.
pub(super) struct InTransaction<'a, H> {
    pub(super) host: &'a H,
    pub(super) work: &'a Work,
}

impl<H: Host> TransactionalHandler<H> for InTransaction<'_, H> {
    async fn handle(&self, job: &Job, tx: &mut JobTransaction<H>) -> Result<(), JobError> {
        Ok(self.work.run(self.host, tx, job).await?)
    }

    fn policy(&self) -> JobPolicy {
        JobPolicy {
            max_attempts: self.work.max_attempts,
            initial_backoff: self.work.backoff,
            max_backoff: self.work.backoff,
            timeout: self.work.timeout,
            isolation: self.work.isolation,
        }
    }
}

/// A handler whose statements commit one by one. It retries the job if one of them fails.
pub(super) struct InAutocommit<'a, H: Host> {
    pub(super) pool: &'a Pool<H>,
    pub(super) work: &'a Work,
    pub(super) rounds: &'a Rounds,
}

impl<H: Host> Handler for InAutocommit<'_, H> {
    async fn handle(&self, job: &Job) -> Settlement {
        let Ok(mut session) = self.pool.acquire().await else {
            return Settlement::Retry;
        };
        let result = self.work.run(self.pool.host(), &mut *session, job).await;
        if !matches!(&result, Err(error) if error.class == ErrorClass::ConnectionLost) {
            session.put_back();
        }
        self.rounds.outcome(result)
    }
}
