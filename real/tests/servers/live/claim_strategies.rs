//! Runs the same workloads with every claim strategy on every database, and checks the same
//! invariants.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rowlock_claims::claim::{
    Advisory, AdvisoryOptions, ClaimError, ClaimStrategy, FifoGuard, KeyTable, Lease,
    LeaseDelivery, LeaseDuration, LeaseOptions, Pool, Recovery, RoundStats, RowLock,
    RowLockOptions, Settlement, Table, TokenRule, advisory_round, check_server, lease_round,
    row_lock_round,
};
use rowlock_model::{Dialect, Host, Value};
use rowlock_real::server::Flavor;
use rowlock_real::{LiveHost, LiveSession, SqliteTarget};
use tempfile::TempDir;

use super::clock::ManualClock;
use super::{NO_TIMEOUT, POLL_INTERVAL, TestResult, block_on, mariadb, run, shared_server};

/// A named test that runs on a test database.
type Test = (&'static str, fn(&TestDatabase) -> TestResult);

pub(crate) const TESTS: &[Test] = &[
    ("claims_rows_are_settled_once", settled_once),
    ("claims_dead_letters_move", dead_letters),
    ("claims_a_late_holder_is_refused", late_holder),
    (
        "claims_a_batch_reports_its_lost_leases",
        batch_with_lost_leases,
    ),
    ("claims_retries_count", retries),
    ("claims_a_fifo_queue_has_one_in_work", fifo),
    ("claims_rows_of_one_key_exclude_each_other", keys),
    ("claims_the_server_is_new_enough", versions),
];

const WORKERS: usize = 3;
const ROWS: i64 = 30;

/// The database in which a test runs.
pub(crate) struct TestDatabase {
    dialect: Dialect,
    host: Box<dyn Fn(&str) -> LiveHost + Send + Sync>,
    /// For SQLite, the advisory keys that this process holds.
    keys: KeyTable,
    /// For SQLite, the directory of the database file, which is removed on drop.
    _directory: Option<TempDir>,
}

/// Creates the database for a test on a server of this dialect.
pub(crate) fn test_database(dialect: Dialect, test: &str) -> TestDatabase {
    let mut directory = None;
    let host: Box<dyn Fn(&str) -> LiveHost + Send + Sync> = match dialect {
        Dialect::Postgres => {
            let target = shared_server().target("postgres");
            Box::new(move |name| LiveHost::new(name, target.clone()))
        }
        Dialect::MySql | Dialect::MariaDb => {
            let flavor = match dialect {
                Dialect::MySql => Flavor::MySql,
                _ => Flavor::MariaDb,
            };
            block_on(mariadb::recreate_database(flavor, test));
            let target = mariadb::target(flavor, test);
            Box::new(move |name| LiveHost::new(name, target.clone()))
        }
        Dialect::Sqlite => {
            let scratch = tempfile::tempdir().expect("a temporary directory");
            let path = scratch.path().join("test.db");
            let target = SqliteTarget::file(&path)
                .throwaway()
                .with_busy_timeout(NO_TIMEOUT);
            directory = Some(scratch);
            Box::new(move |name| LiveHost::new(name, target.clone()))
        }
    };
    TestDatabase {
        dialect,
        host,
        keys: KeyTable::new(),
        _directory: directory,
    }
}

impl TestDatabase {
    fn strategies(&self) -> &'static [ClaimStrategy] {
        match self.dialect {
            Dialect::Sqlite => &[ClaimStrategy::Lease, ClaimStrategy::Advisory],
            _ => &[
                ClaimStrategy::RowLock,
                ClaimStrategy::Lease,
                ClaimStrategy::Advisory,
            ],
        }
    }

    async fn admin(&self) -> LiveSession {
        (self.host)("admin").connect().await.expect("a session")
    }

    fn pool(&self, name: &str) -> Pool<LiveHost> {
        Pool::new((self.host)(name), 3)
    }

    /// Creates a table `name` with `rows` jobs, and its dead-letter table.
    async fn table(&self, name: &str, rows: i64, strategy: ClaimStrategy) -> Table {
        let mut admin = self.admin().await;
        let timestamp_type = match self.dialect {
            Dialect::Postgres => "timestamptz",
            Dialect::MySql | Dialect::MariaDb => "DATETIME",
            Dialect::Sqlite => "INTEGER",
        };
        for sql in [
            format!("DROP TABLE IF EXISTS {name}"),
            format!("DROP TABLE IF EXISTS {name}_dead"),
            format!(
                "CREATE TABLE {name} (id BIGINT PRIMARY KEY, attempt INT NOT NULL DEFAULT 1, \
                 locked_until {timestamp_type} NULL, done_at {timestamp_type} NULL, due {timestamp_type} NULL, \
                 tenant VARCHAR(100), body VARCHAR(20))"
            ),
            format!("CREATE TABLE {name}_dead (id BIGINT, body VARCHAR(20))"),
        ] {
            run(&mut admin, &sql).await;
        }
        for id in 1..=rows {
            let sql = format!(
                "INSERT INTO {name} (id, tenant, body) VALUES ({id}, 'tenant {id}', 'job {id}')"
            );
            run(&mut admin, &sql).await;
        }
        let table = Table::new(name, "id").attempt("attempt").payload(["body"]);
        match strategy {
            ClaimStrategy::RowLock => table,
            ClaimStrategy::Lease => table.locked_until("locked_until"),
            ClaimStrategy::Advisory => table.advisory_lock(format!("{name}-{{tenant}}")),
        }
    }

    /// Creates a worker that uses the given claim strategy.
    fn worker(
        &self,
        strategy: ClaimStrategy,
        table: Table,
        name: &str,
    ) -> Result<Worker, ClaimError> {
        let pool = self.pool(name);
        let dialect = self.dialect;
        Ok(match strategy {
            ClaimStrategy::RowLock => {
                let options = RowLockOptions::default();
                Worker::RowLock(RowLock::open(pool, dialect, table, options)?)
            }
            ClaimStrategy::Lease => {
                let options = LeaseOptions::default();
                Worker::Lease(Lease::open(pool, dialect, table, options)?)
            }
            ClaimStrategy::Advisory => {
                let options = AdvisoryOptions {
                    keys: self.keys.clone(),
                    ..AdvisoryOptions::default()
                };
                Worker::Advisory(Advisory::open(pool, dialect, table, options)?)
            }
        })
    }
}

enum Worker {
    RowLock(RowLock<LiveHost>),
    Lease(Lease<LiveHost>),
    Advisory(Advisory<LiveHost>),
}

impl Worker {
    async fn round(&self, limit: u32, settlement: Settlement) -> Result<RoundStats, ClaimError> {
        match self {
            Worker::RowLock(queue) => row_lock_round(queue, limit, &settlement).await,
            Worker::Lease(queue) => lease_round(queue, limit, &settlement).await,
            Worker::Advisory(queue) => advisory_round(queue, limit, &settlement).await,
        }
    }
}

async fn query_int(admin: &mut LiveSession, sql: &str) -> i64 {
    let result = run(admin, sql).await;
    result.scalar().and_then(Value::as_int).expect("a number")
}

fn settled_once(db: &TestDatabase) -> TestResult {
    block_on(async {
        for strategy in db.strategies() {
            let table = db.table("once_job", ROWS, *strategy).await;
            let table = table.processed_at("done_at");
            let settled = Arc::new(AtomicU32::new(0));
            let mut workers = tokio::task::JoinSet::new();
            for i in 0..WORKERS {
                let worker = db.worker(*strategy, table.clone(), &format!("w{i}"))?;
                let settled = Arc::clone(&settled);
                workers.spawn(async move {
                    // Other workers' keys or locks may make a claim come back empty temporarily.
                    while i64::from(settled.load(Ordering::Relaxed)) < ROWS {
                        match worker.round(2, Settlement::Ack).await {
                            Ok(round) if round.claimed == 0 => {
                                tokio::time::sleep(POLL_INTERVAL).await
                            }
                            Ok(round) => {
                                settled.fetch_add(round.settled, Ordering::Relaxed);
                            }
                            Err(error) if error.recovery() == Recovery::TryAgain => {}
                            Err(error) => panic!("{error}"),
                        }
                    }
                });
            }
            workers.join_all().await;
            let last = db.worker(*strategy, table, "last")?;
            let round = last.round(2, Settlement::Ack).await?;
            assert_eq!(round.claimed, 0, "{strategy:?}: a settled row was claimed");
            let mut admin = db.admin().await;
            let left = "SELECT count(*) FROM once_job WHERE done_at IS NULL";
            assert_eq!(
                query_int(&mut admin, left).await,
                0,
                "{strategy:?}: unprocessed rows remain"
            );
            assert_eq!(
                i64::from(settled.load(Ordering::Relaxed)),
                ROWS,
                "{strategy:?}: each row is settled by exactly one worker"
            );
        }
        Ok(())
    })
}

fn dead_letters(db: &TestDatabase) -> TestResult {
    block_on(async {
        for strategy in db.strategies() {
            let table = db.table("grave_job", 2, *strategy).await;
            let worker = db.worker(*strategy, table.dead_letter_table("grave_job_dead"), "w")?;
            let round = worker.round(1, Settlement::DeadLetter).await?;
            assert_eq!((round.claimed, round.settled), (1, 1), "{strategy:?}");
            let mut admin = db.admin().await;
            let dead = "SELECT count(*) FROM grave_job_dead WHERE body = 'job 1'";
            assert_eq!(query_int(&mut admin, dead).await, 1, "{strategy:?}");
            assert_eq!(
                query_int(&mut admin, "SELECT count(*) FROM grave_job").await,
                1
            );
        }
        Ok(())
    })
}

fn late_holder(db: &TestDatabase) -> TestResult {
    block_on(async {
        for token in [TokenRule::Fenced, TokenRule::Expiry] {
            let table = db.table("late_job", 1, ClaimStrategy::Lease).await;
            let options = LeaseOptions {
                lease: LeaseDuration::new(Duration::from_secs(1)),
                without_heartbeat: true,
                token,
                ..LeaseOptions::default()
            };
            let clock = ManualClock::new();
            let open = |name| {
                let table = table.clone().retry_after("due");
                let pool = Pool::new(clock.host((db.host)(name)), 3);
                Lease::open(pool, db.dialect, table, options.clone())
            };
            let a = open("a")?;
            let b = open("b")?;
            let mut late = a.claim(1).await?.pop().expect("a row");
            assert_eq!(late.job().attempt(), Some(1));
            assert!(b.claim(1).await?.is_empty(), "the lease has not expired");
            clock.advance(Duration::from_secs(2));
            let mut taken = b.claim(1).await?.pop().expect("the lease has expired");
            assert_eq!(taken.job().attempt(), Some(2));
            assert_eq!(late.ack().await, Err(ClaimError::LeaseLost));
            let later = Settlement::RetryAfter(Duration::from_secs(60));
            taken.settle(later).await?;
            assert!(b.claim(1).await?.is_empty(), "not due");
        }
        Ok(())
    })
}

/// Of five jobs in a batch, one has been taken over and one has been released.
fn batch_with_lost_leases(db: &TestDatabase) -> TestResult {
    block_on(async {
        let mut admin = db.admin().await;
        for (token, keeps_rows) in [
            (TokenRule::Fenced, false),
            (TokenRule::Fenced, true),
            (TokenRule::Expiry, false),
        ] {
            let mut table = db.table("batch_job", 8, ClaimStrategy::Lease).await;
            if keeps_rows {
                table = table.processed_at("done_at");
            }
            let open = |name, seconds| {
                let options = LeaseOptions {
                    lease: LeaseDuration::new(Duration::from_secs(seconds)),
                    token,
                    ..LeaseOptions::default()
                };
                Lease::open(db.pool(name), db.dialect, table.clone(), options)
            };
            let a = open("a", 600)?;
            let b = open("b", 6_000)?;
            let results = LeaseDelivery::ack_batch(&mut a.claim(3).await?).await;
            assert_eq!(results, [Ok(()), Ok(()), Ok(())]);
            let mut batch = a.claim(5).await?;
            let release = "UPDATE batch_job SET locked_until = NULL WHERE id IN (5, 7)";
            run(&mut admin, release).await;
            let mut taken = b.claim(1).await?.pop().expect("a released row");
            let lost = || Err(ClaimError::LeaseLost);
            let results = LeaseDelivery::ack_batch(&mut batch).await;
            assert_eq!(results, [Ok(()), lost(), Ok(()), lost(), Ok(())]);
            taken.ack().await?;
            let left = "SELECT id FROM batch_job WHERE done_at IS NULL";
            let left = run(&mut admin, left).await;
            assert_eq!(left.rows.concat(), [Value::Int(7)], "{token:?}");
        }
        Ok(())
    })
}

fn retries(db: &TestDatabase) -> TestResult {
    block_on(async {
        for strategy in db.strategies() {
            let table = db.table("again_job", 1, *strategy).await;
            let worker = db.worker(*strategy, table, "w")?;
            for _ in 0..2 {
                worker.round(1, Settlement::Retry).await?;
            }
            let mut admin = db.admin().await;
            let attempt = query_int(&mut admin, "SELECT attempt FROM again_job").await;
            assert_eq!(attempt, 3, "{strategy:?}");
        }
        Ok(())
    })
}

/// While the head of the queue is in flight, no worker can claim another row, even one inserted
/// ahead of it.
fn fifo(db: &TestDatabase) -> TestResult {
    block_on(async {
        let mut admin = db.admin().await;
        let schema = (db.dialect == Dialect::Postgres).then_some("public");
        let qualified = |table: Table| match schema {
            Some(schema) => table.schema(schema),
            None => table,
        };
        let table = qualified(db.table("line_job", 2, ClaimStrategy::Lease).await);
        let options = LeaseOptions {
            fifo: Some(FifoGuard::Lock),
            without_heartbeat: true,
            ..LeaseOptions::default()
        };
        let open = |name| {
            let pool = db.pool(name);
            let table = table.clone();
            Lease::open(pool, db.dialect, table, options.clone())
        };
        let a = open("a")?;
        let b = open("b")?;
        let mut head = a.claim(5).await?.pop().expect("the head");
        assert_eq!(head.job().id(), &Value::Int(1));
        run(&mut admin, "INSERT INTO line_job (id) VALUES (0)").await;
        assert!(
            b.claim(5).await?.is_empty(),
            "only one row may be in flight"
        );
        head.ack().await?;
        let mut next = b.claim(5).await?.pop().expect("the next head");
        assert_eq!(next.job().id(), &Value::Int(0));
        next.ack().await?;
        if db.dialect == Dialect::Sqlite {
            return Ok(());
        }
        let mut guards = vec![FifoGuard::Lock];
        if schema.is_none() {
            guards.push(FifoGuard::Counts);
        }
        for guard in guards {
            let table = qualified(db.table("line_job", 2, ClaimStrategy::RowLock).await);
            let options = RowLockOptions {
                fifo: Some(guard),
                ..RowLockOptions::default()
            };
            let open = |name| {
                let pool = db.pool(name);
                let table = table.clone();
                RowLock::open(pool, db.dialect, table, options.clone())
            };
            let a = open("a")?;
            let b = open("b")?;
            let batch = a.claim(5).await?.expect("the head");
            assert_eq!(batch.jobs().len(), 1);
            assert!(
                b.claim(5).await?.is_none(),
                "{guard:?}: only one row may be in flight"
            );
            batch.settle_all(Settlement::Ack).await?;
            let next = b.claim(5).await?.expect("the next head");
            assert_eq!(next.jobs()[0].id(), &Value::Int(2));
            next.release().await;
            assert!(a.claim(1).await?.is_some(), "{guard:?}: free again");
        }
        Ok(())
    })
}

fn versions(db: &TestDatabase) -> TestResult {
    block_on(async {
        for strategy in db.strategies() {
            check_server(&db.pool("w"), db.dialect, *strategy).await?;
        }
        Ok(())
    })
}

/// Two rows with the same key are never in flight together, and closing a queue releases its keys.
fn keys(db: &TestDatabase) -> TestResult {
    block_on(async {
        let table = db.table("key_job", 2, ClaimStrategy::RowLock).await;
        let table = table.advisory_lock("one key for all");
        let open = |name| {
            let options = AdvisoryOptions {
                keys: db.keys.clone(),
                ..AdvisoryOptions::default()
            };
            Advisory::open(db.pool(name), db.dialect, table.clone(), options)
        };
        let a = open("a")?;
        let b = open("b")?;
        let mut first = a.claim(2).await?;
        assert_eq!(first.len(), 1, "one row per key");
        assert!(b.claim(2).await?.is_empty(), "the key is held");
        first[0].settle(Settlement::Ack).await?;
        let second = b.claim(2).await?;
        assert_eq!(second.len(), 1);
        b.close();
        // The server may take a moment to detect the closed connection.
        while a.claim(2).await?.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        drop(second);
        Ok(())
    })
}
