//! The job handlers of a worker.

use std::time::Duration;

use rowlock_claims::claim::{
    Handler, Job, JobError, JobPolicy, JobTransaction, Settlement, TransactionalHandler,
};
use rowlock_claims::sqlx::{Driver, SqlxHost};
use rowlock_model::{Dialect, Host, Session, Value};
use sqlx::{AssertSqlSafe, MySql, Postgres, Sqlite};

use super::event::Event;
use super::queue::{Failure, Queue};

/// A database on which a handler can use sqlx.
pub(super) trait SqlxDatabase: Driver {
    /// Executes a statement that has one argument.
    fn execute_with(
        connection: &mut Self::Connection,
        sql: String,
        argument: i64,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;
}

macro_rules! sqlx_databases {
    ($($database:ty),+) => {$(
        impl SqlxDatabase for $database {
            async fn execute_with(
                connection: &mut Self::Connection,
                sql: String,
                argument: i64,
            ) -> sqlx::Result<()> {
                let query = sqlx::query(AssertSqlSafe(sql)).bind(argument);
                query.execute(connection).await.map(drop)
            }
        }
    )+};
}

sqlx_databases!(Postgres, MySql, Sqlite);

/// What both kinds of handlers do.
pub(super) struct Work<DB: Driver> {
    pub(super) host: SqlxHost<DB>,
    pub(super) queue: Queue,
    /// The maximum duration of a handler. The minimum is half of it.
    pub(super) duration: Duration,
}

impl<DB: Driver> Work<DB> {
    /// Reports that a handler begins, and returns the ID of its job.
    fn begin(job: &Job) -> i64 {
        let id = job.id().as_int().expect("the ID is an integer");
        Event::Handling(id).report();
        id
    }

    /// Sleeps, and then reports and returns how the handler must end.
    async fn finish(&self, job: &Job, id: i64) -> Option<Failure> {
        let half = self.duration / 2;
        let random = self.host.random() % (half.as_micros() as u64 + 1);
        self.host.sleep(half + Duration::from_micros(random)).await;
        let is_first = job.attempt() == Some(1);
        let failure = self.queue.first_failure(id).filter(|_| is_first);
        failure.map_or(Event::Handled(id), Event::Failing).report();
        failure
    }
}

/// A handler whose only effect is the event [`Event::Handled`].
pub(super) struct Plain<DB: Driver>(pub(super) Work<DB>);

impl<DB: Driver> Handler for Plain<DB> {
    async fn handle(&self, job: &Job) -> Settlement {
        let id = Work::<DB>::begin(job);
        match self.0.finish(job, id).await {
            None => Settlement::Ack,
            Some(_) => Settlement::Retry,
        }
    }
}

/// A handler that writes two rows, one at its beginning and one at its end. A transaction that has
/// committed only in part therefore leaves a different number of each.
pub(super) struct Transactional<DB: Driver>(pub(super) Work<DB>);

impl<DB: SqlxDatabase> Transactional<DB> {
    /// Inserts a row into the queue's table of effects. `part` is an SQL expression.
    async fn write(
        &self,
        tx: &mut JobTransaction<SqlxHost<DB>>,
        id: i64,
        part: &str,
    ) -> Result<(), JobError> {
        let table = self.0.queue.table_name();
        let placeholder = match tx.dialect() {
            Dialect::Postgres => "$1",
            _ => "?",
        };
        let sql = format!("INSERT INTO {table}_effect (id, part) VALUES ({placeholder}, {part})");
        if self.0.queue == Queue::Sqlx {
            DB::execute_with(tx.connection().await?, sql, id).await?;
        } else {
            tx.execute(&sql, &[Value::Int(id)]).await?;
        }
        Ok(())
    }
}

impl<DB: SqlxDatabase> TransactionalHandler<SqlxHost<DB>> for Transactional<DB> {
    async fn handle(
        &self,
        job: &Job,
        tx: &mut JobTransaction<SqlxHost<DB>>,
    ) -> Result<(), JobError> {
        let id = Work::<DB>::begin(job);
        self.write(tx, id, "1").await?;
        match self.0.finish(job, id).await {
            None => self.write(tx, id, "2").await,
            Some(Failure::Error) => Err("the handler fails on purpose".into()),
            // Unlike `panic!`, this prints nothing.
            Some(Failure::Panic) => std::panic::resume_unwind(Box::new("a panic on purpose")),
            Some(Failure::Statement) => self.write(tx, id, "NULL").await,
        }
    }

    fn policy(&self) -> JobPolicy {
        JobPolicy {
            // The faults can use up any number of attempts, and the audit expects every job to succeed.
            max_attempts: None,
            initial_backoff: Duration::from_millis(20),
            max_backoff: Duration::from_millis(200),
            ..JobPolicy::default()
        }
    }
}
