//! A worker that runs the claim library in a separate process, for tests that kill it.
//!
//! Before each action it prints one line to standard output, so the parent knows which phase it was
//! in when it was killed: `connected BACKEND`, `claiming`, `handling ID`, `settling ID`, then
//! `settled ID`. It exits when its standard input is closed.

use std::collections::BTreeMap;
use std::future::Future;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rowlock_claims::claim::{
    Advisory, AdvisoryOptions, ClaimError, ClaimStrategy, Handler, Job, JobQueue, Lease,
    LeaseDuration, LeaseOptions, Mutation, Pool, RowLock, RowLockOptions, Settlement, Shutdown,
    Table, WorkerOptions, run_worker,
};
use rowlock_model::{DbError, Dialect, Elapsed, Host, Value};
use rowlock_real::{
    Connector, LiveHost, LiveSession, LiveTask, MySqlTarget, PostgresTarget, SqliteTarget,
};

use super::{NO_TIMEOUT, block_on};

/// The environment variable that makes a child process run as a worker. It holds a serialized
/// [`WorkerConfig`].
pub(crate) const WORKER: &str = "ROWLOCK_TEST_WORKER";

/// The configuration of a worker process.
#[derive(Clone, Debug)]
pub(crate) struct WorkerConfig {
    pub(crate) dialect: Dialect,
    /// The socket (MySQL), the socket directory (PostgreSQL) or the database file (SQLite).
    pub(crate) path: String,
    pub(crate) database: String,
    pub(crate) table: String,
    pub(crate) strategy: ClaimStrategy,
    /// Whether the rows of a claim are acknowledged together.
    pub(crate) batch_ack: bool,
    pub(crate) name: String,
    /// The number of claiming tasks in the process.
    pub(crate) tasks: usize,
    /// The maximum duration of a handler. The minimum is half of it.
    pub(crate) handler_duration: Duration,
    /// The length of a lease, in whole seconds.
    pub(crate) lease: Duration,
    pub(crate) mutation: Option<Mutation>,
}

const STRATEGIES: [(&str, ClaimStrategy); 3] = [
    ("row-lock", ClaimStrategy::RowLock),
    ("lease", ClaimStrategy::Lease),
    ("advisory", ClaimStrategy::Advisory),
];

const DIALECTS: [Dialect; 4] = [
    Dialect::Postgres,
    Dialect::MySql,
    Dialect::MariaDb,
    Dialect::Sqlite,
];

impl WorkerConfig {
    /// Serializes the configuration as the value of [`WORKER`].
    pub(crate) fn serialize(&self) -> String {
        let strategy = STRATEGIES
            .iter()
            .find(|(_, strategy)| *strategy == self.strategy);
        [
            ("dialect", self.dialect.name().to_owned()),
            ("place", self.path.clone()),
            ("database", self.database.clone()),
            ("table", self.table.clone()),
            (
                "form",
                strategy
                    .map(|(name, _)| *name)
                    .unwrap_or_default()
                    .to_owned(),
            ),
            ("batch_ack", self.batch_ack.to_string()),
            ("name", self.name.clone()),
            ("tasks", self.tasks.to_string()),
            ("handler", self.handler_duration.as_micros().to_string()),
            ("lease", self.lease.as_secs().to_string()),
            (
                "mutation",
                self.mutation
                    .map(Mutation::name)
                    .unwrap_or_default()
                    .to_owned(),
            ),
        ]
        .map(|(key, value)| format!("{key}={value}"))
        .join("\n")
    }

    fn parse(text: &str) -> Option<WorkerConfig> {
        let arguments: BTreeMap<&str, &str> = text
            .lines()
            .filter_map(|line| line.split_once('='))
            .collect();
        let text = |key: &str| arguments.get(key).map(|value| (*value).to_owned());
        let strategy = text("form")?;
        let dialect = text("dialect")?;
        Some(WorkerConfig {
            dialect: DIALECTS.into_iter().find(|d| d.name() == dialect)?,
            path: text("place")?,
            database: text("database")?,
            table: text("table")?,
            strategy: STRATEGIES.iter().find(|(name, _)| *name == strategy)?.1,
            batch_ack: text("batch_ack")?.parse().ok()?,
            name: text("name")?,
            tasks: text("tasks")?.parse().ok()?,
            handler_duration: Duration::from_micros(text("handler")?.parse().ok()?),
            lease: Duration::from_secs(text("lease")?.parse().ok()?),
            mutation: Mutation::NAMED
                .into_iter()
                .find(|(name, _)| arguments.get("mutation") == Some(name))
                .map(|(_, mutation)| mutation),
        })
    }

    /// Returns the connector used by the worker and its supervisor.
    pub(crate) fn connector(&self) -> Connector {
        match self.dialect {
            Dialect::Postgres => {
                PostgresTarget::on_socket(Path::new(&self.path), "postgres", &self.database).into()
            }
            Dialect::MySql | Dialect::MariaDb => MySqlTarget::on_socket(&self.path, "root")
                .with_database(&self.database)
                .into(),
            Dialect::Sqlite => SqliteTarget::file(&self.path)
                .throwaway()
                .with_busy_timeout(NO_TIMEOUT)
                .into(),
        }
    }

    /// Returns the table description for the claim library.
    fn table(&self) -> Table {
        let table = Table::new(self.table.as_str(), "id");
        let table = table.attempt("attempt").processed_at("done_at");
        match self.strategy {
            ClaimStrategy::RowLock => table,
            ClaimStrategy::Lease => table.locked_until("locked_until"),
            ClaimStrategy::Advisory => table.advisory_lock("job-{id}"),
        }
    }
}

fn report(line: &str) {
    // Standard output is line-buffered. If the reader is gone, this process will exit soon too.
    println!("{line}");
}

/// A live host that reports each new connection, each claim and each settled job.
#[derive(Clone)]
struct ReportingHost(LiveHost);

impl Host for ReportingHost {
    type Session = LiveSession;
    type Task<T: Send + 'static> = LiveTask<T>;

    async fn connect(&self) -> Result<LiveSession, DbError> {
        let session = self.0.connect().await?;
        report(&format!("connected {}", session.backend()));
        Ok(session)
    }

    fn now_micros(&self) -> i64 {
        self.0.now_micros()
    }

    async fn sleep(&self, duration: Duration) {
        self.0.sleep(duration).await;
    }

    async fn timeout<F: Future + Send>(
        &self,
        duration: Duration,
        future: F,
    ) -> Result<F::Output, Elapsed>
    where
        F::Output: Send,
    {
        self.0.timeout(duration, future).await
    }

    fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> LiveTask<T> {
        self.0.spawn(future)
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn process_name(&self) -> Arc<str> {
        self.0.process_name()
    }

    fn name_step(&self, name: &str) {
        // A claim that also acknowledges belongs to both phases, so it counts for either of them.
        let also_acknowledges = matches!(name, "ack-claim" | "choose");
        if name == "claim" || (also_acknowledges && self.random().is_multiple_of(2)) {
            report("claiming");
        }
    }

    fn emit(&self, name: &str, values: &[Value]) {
        if name == "settled" && values[1].as_str() == Some("ack") {
            report(&format!("settled {}", values[0]));
        }
    }
}

/// The main function of the child process.
pub(crate) fn run(config: &str) {
    let config = WorkerConfig::parse(config).expect("the worker configuration is valid");
    block_on(open_and_serve(&config)).expect("the worker can recover from every error");
}

/// The maximum number of rows per claim.
const LIMIT: u32 = 2;

async fn open_and_serve(config: &WorkerConfig) -> Result<(), ClaimError> {
    let host = ReportingHost(LiveHost::new(config.name.as_str(), config.connector()));
    let pool = Pool::new(host, config.tasks * LIMIT as usize);
    let dialect = config.dialect;
    let table = config.table();
    let mutation = config.mutation;
    match config.strategy {
        ClaimStrategy::RowLock => {
            let options = RowLockOptions {
                mutation,
                ..RowLockOptions::default()
            };
            serve(RowLock::open(pool, dialect, table, options)?, config).await
        }
        ClaimStrategy::Lease => {
            let options = LeaseOptions {
                lease: LeaseDuration::new(config.lease),
                mutation,
                ..LeaseOptions::default()
            };
            serve(Lease::open(pool, dialect, table, options)?, config).await
        }
        ClaimStrategy::Advisory => {
            let options = AdvisoryOptions {
                mutation,
                ..AdvisoryOptions::default()
            };
            serve(Advisory::open(pool, dialect, table, options)?, config).await
        }
    }
}

/// Runs the tasks of the process on `queue` until standard input is closed.
async fn serve(
    queue: impl JobQueue<Host = ReportingHost>,
    config: &WorkerConfig,
) -> Result<(), ClaimError> {
    let shutdown = Shutdown::new();
    let signal = shutdown.clone();
    std::thread::spawn(move || {
        // Returns when the parent closes the pipe or dies.
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        signal.request();
    });
    let work = Work {
        host: queue.host().clone(),
        handler: config.handler_duration,
    };
    let options = WorkerOptions {
        limit: LIMIT,
        batch_ack: config.batch_ack,
        // Long enough for several rounds, so that some claims resume and others do not.
        poll_interval: Duration::from_millis(30),
    };
    let tasks = (0..config.tasks).map(|_| run_worker(&queue, &work, &options, &shutdown));
    futures_util::future::try_join_all(tasks).await.map(drop)
}

/// A job handler that only sleeps.
struct Work {
    host: ReportingHost,
    handler: Duration,
}

impl Handler for Work {
    async fn handle(&self, job: &Job) -> Settlement {
        report(&format!("handling {}", job.id()));
        let half = self.handler / 2;
        let random = self.host.random() % (half.as_micros() as u64 + 1);
        self.host.sleep(half + Duration::from_micros(random)).await;
        report(&format!("settling {}", job.id()));
        Settlement::Ack
    }
}
