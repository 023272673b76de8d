//! Drops the futures of the module `claim`, and keeps using the delivery, the queue and the pool.
//!
//! Each job is one unit of work. It must not be lost, and a worker that goes on must finish it.

use std::future::Future;
use std::time::Duration;

use rowlock_claims::claim::{
    Advisory, AdvisoryOptions, AnyHandler, ClaimError, ClaimStrategy, Handler, Job, JobError,
    JobPolicy, JobQueue, JobTransaction, Lease, LeaseDelivery, LeaseOptions, Pool, Pooled,
    Progress, RowLock, RowLockOptions, Settlement, Shutdown, Table, TransactionalHandler,
    WorkerOptions, check_server, run_worker,
};
use rowlock_claims::transaction::Transaction;
use rowlock_embedded::{CheckEffects, Dialect, Explorer, Host, Session, SimHost};

use super::{
    Cancellation, assert_safe, database, leave_open, wait_until_quiet, with_rival,
    write_around_a_lock, write_both, write_part,
};

const SERVERS: [Dialect; 3] = [Dialect::Postgres, Dialect::MySql, Dialect::MariaDb];

/// The number of connections in the pool.
const CONNECTIONS: usize = 3;

/// Returns an explorer whose queue has the jobs 1 and 2.
fn jobs(dialect: Dialect) -> Explorer {
    let timestamp = match dialect {
        Dialect::Postgres => "timestamptz",
        Dialect::MySql | Dialect::MariaDb => "DATETIME",
        Dialect::Sqlite => "INTEGER",
    };
    database(dialect)
        .setup(format!(
            "CREATE TABLE job (id int PRIMARY KEY, attempt int DEFAULT 1, locked_until {timestamp});
             CREATE TABLE dead (id int PRIMARY KEY);
             INSERT INTO job (id) VALUES (1), (2)"
        ))
        // The clock advances only after the caller has given up all its jobs.
        .check_effects("no abandoned lease is renewed", |effects| {
            effects.iter().all(|effect| effect.name != "extended")
        })
        .never(
            "no job is lost",
            "SELECT id FROM (SELECT 1 AS id UNION ALL SELECT 2) AS enqueued
             WHERE id NOT IN (SELECT id FROM job) AND id NOT IN (SELECT id FROM dead)
             AND id NOT IN (SELECT work FROM entry)",
        )
        .never(
            "a job commits with its outcome",
            "SELECT id FROM job
             WHERE id IN (SELECT id FROM dead) OR id IN (SELECT work FROM entry WHERE part > 0)",
        )
}

fn id(job: &Job) -> i64 {
    job.id().as_int().expect("the ID is an integer")
}

/// The state of the process whose future is dropped.
#[derive(Clone)]
struct Caller {
    dialect: Dialect,
    is_fifo: bool,
    pool: Pool<SimHost>,
    cancellation: Cancellation,
}

impl Caller {
    fn table(&self) -> Table {
        let table = Table::new("job", "id").attempt("attempt");
        let table = table.dead_letter_table("dead");
        match (self.is_fifo, self.dialect) {
            (false, _) => table,
            (true, Dialect::Postgres) => table.schema("public").fifo(),
            (true, _) => table.fifo(),
        }
    }

    fn lease(&self) -> Lease<SimHost> {
        let table = self.table().locked_until("locked_until");
        let options = LeaseOptions {
            // Its timer multiplies the runs, so it is combined only with the shorter ending.
            without_heartbeat: self.cancellation.goes_on,
            ..LeaseOptions::default()
        };
        Lease::open(self.pool.clone(), self.dialect, table, options).unwrap()
    }

    fn row_lock(&self) -> RowLock<SimHost> {
        let options = RowLockOptions::default();
        RowLock::open(self.pool.clone(), self.dialect, self.table(), options).unwrap()
    }

    fn advisory(&self) -> Advisory<SimHost> {
        let key = if self.is_fifo { "queue" } else { "{id}" };
        let table = self.table().advisory_lock(key);
        let options = AdvisoryOptions::default();
        Advisory::open(self.pool.clone(), self.dialect, table, options).unwrap()
    }

    /// Takes all connections of the pool. If one is never returned, the explorer reports the wait.
    async fn all_connections(&self) -> Vec<Pooled<SimHost>> {
        let mut sessions = Vec::new();
        for _ in 0..CONNECTIONS {
            sessions.push(self.pool.acquire().await.unwrap());
        }
        sessions
    }

    /// Does the work of a job outside its transaction, as the part 0, which may be repeated.
    async fn write_separately(&self, job: &Job) -> Settlement {
        let mut session = self.pool.acquire().await.unwrap();
        let written = write_part(&mut *session, id(job), 0).await;
        session.put_back();
        written.map_or(Settlement::Retry, |()| Settlement::Ack)
    }

    /// If the caller goes on, commits on a connection of the pool at once, and finishes the jobs when
    /// the leases have expired. In any case, checks that the pool has all its connections.
    async fn finish(self, queue: impl JobQueue<Host = SimHost>) {
        if self.cancellation.goes_on {
            let mut session = self.pool.acquire().await.unwrap();
            session.batch_execute("BEGIN; COMMIT").await.unwrap();
            session.put_back();
        }
        wait_until_quiet(queue.host()).await;
        queue.host().background_sleep(Duration::from_secs(32)).await;
        wait_until_quiet(queue.host()).await;
        if self.cancellation.goes_on {
            let options = WorkerOptions::default();
            run_rounds(&queue, &Atomic, &options).await.unwrap();
        }
        drop(queue);
        let mut sessions = self.all_connections().await;
        if self.cancellation.goes_on {
            let left = sessions[0].execute("SELECT id FROM job", &[]).await;
            assert_eq!(*left.unwrap().rows, [], "every job is finished");
        }
        leave_open(sessions);
    }
}

impl Handler for Caller {
    async fn handle(&self, job: &Job) -> Settlement {
        self.write_separately(job).await
    }
}

/// A handler that writes both parts of a job in its transaction.
struct Atomic;

/// Like [`Atomic`], but requests a shutdown during the last job.
struct Stopping<'a>(&'a Shutdown);

/// A handler that fails after it has written, so that job 1 is retried and job 2 is dead-lettered.
struct Failing;

/// A handler that drops one of its statements, and reports success in any case.
struct Impatient<'a>(&'a Cancellation);

fn without_timers() -> JobPolicy {
    JobPolicy {
        initial_backoff: Duration::ZERO,
        timeout: None,
        ..JobPolicy::default()
    }
}

impl<H: Host> TransactionalHandler<H> for Atomic {
    async fn handle(&self, job: &Job, tx: &mut JobTransaction<H>) -> Result<(), JobError> {
        Ok(write_both(tx, id(job)).await?)
    }

    fn policy(&self) -> JobPolicy {
        without_timers()
    }
}

impl<H: Host> TransactionalHandler<H> for Stopping<'_> {
    async fn handle(&self, job: &Job, tx: &mut JobTransaction<H>) -> Result<(), JobError> {
        if id(job) == 2 {
            self.0.request();
        }
        Atomic.handle(job, tx).await
    }

    fn policy(&self) -> JobPolicy {
        without_timers()
    }
}

impl<H: Host> TransactionalHandler<H> for Failing {
    async fn handle(&self, job: &Job, tx: &mut JobTransaction<H>) -> Result<(), JobError> {
        write_part(tx, id(job), 1).await?;
        match id(job) {
            1 => Err("the service is unavailable".into()),
            _ => Err(JobError::permanent("the job is malformed")),
        }
    }

    fn policy(&self) -> JobPolicy {
        without_timers()
    }
}

impl<H: Host> TransactionalHandler<H> for Impatient<'_> {
    async fn handle(&self, job: &Job, tx: &mut JobTransaction<H>) -> Result<(), JobError> {
        let _ = write_around_a_lock(tx, id(job), self.0, false).await;
        Ok(())
    }

    fn policy(&self) -> JobPolicy {
        without_timers()
    }
}

/// Runs at most two rounds, which suffice for both jobs.
async fn run_rounds<Q: JobQueue, M>(
    queue: &Q,
    handler: &impl AnyHandler<Q::Host, M>,
    options: &WorkerOptions,
) -> Result<(), ClaimError> {
    let mut progress = Progress {
        rounds_left: Some(2),
        ..Progress::default()
    };
    queue
        .rounds(handler, options, &Shutdown::new(), &mut progress)
        .await
}

/// The future that a test drops, under any of the strategies.
#[derive(Clone, Copy, Debug)]
enum WorkerCall {
    /// `JobQueue::round`, which is also all that `lease_round` and its two siblings do.
    Round,
    Rounds,
    RoundsWithBatchAck,
    RoundsThatFail,
    /// `run_worker` with a transactional handler, until that has seen both jobs.
    RunWorker,
    /// A statement of a transactional handler.
    Statement,
}

async fn drop_worker(caller: Caller, queue: impl JobQueue<Host = SimHost>, call: WorkerCall) {
    let cancellation = &caller.cancellation;
    let shutdown = Shutdown::new();
    let single = WorkerOptions::default();
    let pair = WorkerOptions { limit: 2, ..single };
    let batch = WorkerOptions {
        batch_ack: true,
        ..pair
    };
    let work = async {
        match call {
            WorkerCall::Round => queue.round(&caller, &pair, &shutdown).await.map(drop),
            WorkerCall::Rounds => run_rounds(&queue, &caller, &single).await,
            WorkerCall::RoundsWithBatchAck => run_rounds(&queue, &caller, &batch).await,
            WorkerCall::RoundsThatFail => run_rounds(&queue, &Failing, &single).await,
            WorkerCall::RunWorker => {
                let handler = Stopping(&shutdown);
                run_worker(&queue, &handler, &single, &shutdown)
                    .await
                    .map(drop)
            }
            WorkerCall::Statement => {
                let handler = Impatient(cancellation);
                queue.round(&handler, &single, &shutdown).await.map(drop)
            }
        }
    };
    let result = match call {
        WorkerCall::Statement => {
            let result = work.await;
            wait_until_quiet(queue.host()).await;
            Some(result)
        }
        _ => cancellation.run(work).await,
    };
    result.transpose().unwrap();
    caller.finish(queue).await;
}

/// Asserts that the properties hold on each of the databases, wherever `main` drops its future.
fn check<F>(
    name: &str,
    dialects: &[Dialect],
    explorer: fn(Dialect) -> Explorer,
    main: impl Fn(Caller) -> F + Copy + 'static,
) where
    F: Future<Output = ()> + 'static,
{
    for &dialect in dialects {
        let main = move |host, cancellation| async move {
            let caller = Caller {
                dialect,
                is_fifo: false,
                pool: Pool::new(host, CONNECTIONS),
                cancellation,
            };
            for session in caller.all_connections().await {
                session.put_back();
            }
            main(caller).await;
        };
        assert_safe(&format!("{dialect}, {name}"), || explorer(dialect), main);
    }
}

fn check_worker(strategy: ClaimStrategy, dialects: &[Dialect]) {
    let main = move |caller: Caller, call| async move {
        match strategy {
            ClaimStrategy::Lease => drop_worker(caller.clone(), caller.lease(), call).await,
            ClaimStrategy::RowLock => drop_worker(caller.clone(), caller.row_lock(), call).await,
            ClaimStrategy::Advisory => drop_worker(caller.clone(), caller.advisory(), call).await,
        }
    };
    for call in [
        WorkerCall::Round,
        WorkerCall::Rounds,
        WorkerCall::RoundsWithBatchAck,
        WorkerCall::RoundsThatFail,
        WorkerCall::RunWorker,
    ] {
        check(&format!("{call:?}"), dialects, jobs, move |caller| {
            main(caller, call)
        });
    }
    check("FIFO", dialects, jobs, move |mut caller| {
        caller.is_fifo = true;
        main(caller, WorkerCall::Rounds)
    });
    let contended = |dialect| with_rival(jobs(dialect));
    let mut servers = dialects.to_vec();
    servers.retain(|dialect| SERVERS.contains(dialect));
    check("Statement", &servers, contended, move |caller| {
        main(caller, WorkerCall::Statement)
    });
}

#[test]
fn a_dropped_lease_worker_loses_no_job() {
    check_worker(ClaimStrategy::Lease, &[Dialect::Postgres, Dialect::MySql]);
}

#[test]
fn a_dropped_row_lock_worker_loses_no_job() {
    check_worker(ClaimStrategy::RowLock, &[Dialect::Postgres, Dialect::MySql]);
}

#[test]
fn a_dropped_advisory_worker_loses_no_job() {
    check_worker(
        ClaimStrategy::Advisory,
        &[Dialect::Postgres, Dialect::MySql],
    );
}

#[test]
#[ignore = "long"]
fn a_dropped_worker_loses_no_job_on_mariadb_or_sqlite() {
    check_worker(ClaimStrategy::Lease, &[Dialect::MariaDb, Dialect::Sqlite]);
    check_worker(ClaimStrategy::RowLock, &[Dialect::MariaDb]);
    check_worker(
        ClaimStrategy::Advisory,
        &[Dialect::MariaDb, Dialect::Sqlite],
    );
}

/// The method of a lease queue, or of one of its deliveries, whose future a test drops.
#[derive(Clone, Copy, Debug)]
enum LeaseCall {
    Claim,
    Ack,
    Retry,
    DeadLetter,
    AckBatch,
    SettleIn(Settlement),
    VerifyIn,
}

async fn drop_lease_call(caller: Caller, call: LeaseCall) {
    let cancellation = &caller.cancellation;
    let queue = caller.lease();
    if let LeaseCall::Claim = call {
        cancellation.run(queue.claim(2)).await;
        return caller.finish(queue).await;
    }
    let mut deliveries = queue.claim(2).await.unwrap();
    let first = &mut deliveries[0];
    match call {
        LeaseCall::Claim => {}
        LeaseCall::Ack => {
            caller.write_separately(first.job()).await;
            cancellation.run(first.ack()).await;
        }
        LeaseCall::Retry => {
            cancellation.run(first.retry()).await;
        }
        LeaseCall::DeadLetter => {
            cancellation.run(first.settle(Settlement::DeadLetter)).await;
        }
        LeaseCall::AckBatch => {
            for delivery in &deliveries {
                caller.write_separately(delivery.job()).await;
            }
            let acknowledged = LeaseDelivery::ack_batch(&mut deliveries);
            cancellation.run(acknowledged).await;
        }
        LeaseCall::SettleIn(_) | LeaseCall::VerifyIn => {
            let mut session = caller.pool.acquire().await.unwrap();
            let mut tx = Transaction::begin(&mut *session).await.unwrap();
            if let LeaseCall::SettleIn(settlement) = call {
                if settlement == Settlement::Ack {
                    write_both(&mut tx, id(first.job())).await.unwrap();
                }
                // The caller tries again, and must be told if that is not enough.
                let settled = match cancellation.run(first.settle_in(&mut tx, settlement)).await {
                    Some(result) => result,
                    None => first.settle_in(&mut tx, settlement).await,
                };
                if settled.is_ok() {
                    tx.commit().await.unwrap();
                } else {
                    tx.rollback().await.unwrap();
                }
            } else {
                cancellation.run(first.verify_in(&mut tx)).await;
                tx.rollback().await.unwrap();
            }
            session.put_back();
        }
    }
    if cancellation.goes_on {
        // This fails if the dropped future has settled the job.
        let _ = deliveries[0].retry().await;
    }
    drop(deliveries);
    caller.finish(queue).await;
}

#[test]
fn a_dropped_call_on_a_lease_loses_no_job() {
    for call in [
        LeaseCall::Claim,
        LeaseCall::Ack,
        LeaseCall::Retry,
        LeaseCall::DeadLetter,
        LeaseCall::AckBatch,
        LeaseCall::SettleIn(Settlement::Ack),
        LeaseCall::SettleIn(Settlement::DeadLetter),
        LeaseCall::VerifyIn,
    ] {
        let main = move |caller| drop_lease_call(caller, call);
        check(&format!("{call:?}"), &Dialect::ALL, jobs, main);
    }
}

/// The method of a row-lock queue, or of one of its batches, whose future a test drops.
#[derive(Clone, Copy, Debug)]
enum BatchCall {
    Claim,
    Settle(Settlement),
    AckBatch,
    SettleAll,
    Commit,
    Release,
}

async fn drop_batch_call(caller: &Caller, queue: &RowLock<SimHost>, call: BatchCall) {
    let cancellation = &caller.cancellation;
    if let BatchCall::Claim = call {
        cancellation.run(queue.claim(2)).await;
        return;
    }
    let mut batch = queue.claim(2).await.unwrap().expect("there are jobs");
    let written = match call {
        BatchCall::Settle(Settlement::DeadLetter) => &[][..],
        BatchCall::Settle(_) => &[1],
        _ => &[1, 2],
    };
    for job in written {
        write_both(batch.session().unwrap(), *job).await.unwrap();
    }
    match call {
        BatchCall::Claim => {}
        // After a dropped settlement, the caller tries again and commits, whatever the result is.
        BatchCall::Settle(settlement) => {
            if cancellation
                .run(batch.settle(0, settlement))
                .await
                .is_none()
            {
                let _ = batch.settle(0, settlement).await;
            }
            let _ = batch.commit().await;
        }
        BatchCall::AckBatch => {
            cancellation.run(batch.ack_batch(&[0, 1])).await;
            let _ = batch.settle_all(Settlement::Ack).await;
        }
        BatchCall::SettleAll => {
            cancellation.run(batch.settle_all(Settlement::Ack)).await;
        }
        BatchCall::Commit => {
            batch.ack_batch(&[0, 1]).await.unwrap();
            cancellation.run(batch.commit()).await;
        }
        BatchCall::Release => {
            cancellation.run(batch.release()).await;
        }
    }
}

#[test]
fn a_dropped_call_on_a_batch_loses_no_job() {
    for call in [
        BatchCall::Claim,
        BatchCall::Settle(Settlement::Ack),
        BatchCall::Settle(Settlement::DeadLetter),
        BatchCall::AckBatch,
        BatchCall::SettleAll,
        BatchCall::Commit,
        BatchCall::Release,
    ] {
        check(
            &format!("{call:?}"),
            &SERVERS,
            jobs,
            move |caller| async move {
                let queue = caller.row_lock();
                drop_batch_call(&caller, &queue, call).await;
                caller.finish(queue).await;
            },
        );
    }
}

/// The method of an advisory queue, or of one of its deliveries, whose future a test drops.
#[derive(Clone, Copy, Debug)]
enum AdvisoryCall {
    Claim,
    Transaction,
    Settle(Settlement),
}

async fn drop_advisory_call(caller: &Caller, queue: &Advisory<SimHost>, call: AdvisoryCall) {
    let cancellation = &caller.cancellation;
    if let AdvisoryCall::Claim = call {
        cancellation.run(queue.claim(2)).await;
        return;
    }
    let mut delivery = queue.claim(1).await.unwrap().pop().expect("there are jobs");
    let job = id(delivery.job());
    let AdvisoryCall::Settle(settlement) = call else {
        cancellation.run(delivery.transaction(None)).await;
        if let Ok(tx) = delivery.transaction(None).await
            && write_both(tx, job).await.is_ok()
        {
            delivery.settle(Settlement::Ack).await.unwrap();
        }
        return;
    };
    let tx = delivery.transaction(None).await.unwrap();
    write_both(tx, job).await.unwrap();
    if cancellation
        .run(delivery.settle(settlement))
        .await
        .is_none()
    {
        let _ = delivery.settle(settlement).await;
    }
}

#[test]
fn a_dropped_call_on_an_advisory_lock_loses_no_job() {
    for call in [
        AdvisoryCall::Claim,
        AdvisoryCall::Transaction,
        AdvisoryCall::Settle(Settlement::Ack),
        AdvisoryCall::Settle(Settlement::Retry),
        AdvisoryCall::Settle(Settlement::DeadLetter),
    ] {
        check(
            &format!("{call:?}"),
            &Dialect::ALL,
            jobs,
            move |caller| async move {
                let queue = caller.advisory();
                drop_advisory_call(&caller, &queue, call).await;
                caller.finish(queue).await;
            },
        );
    }
}

#[test]
fn a_dropped_wait_for_a_connection_frees_its_place_in_the_pool() {
    check("the pool", &Dialect::ALL, jobs, |caller| async move {
        let pool = &caller.pool;
        // Close the idle connections, so that the pool must open new ones.
        drop(caller.all_connections().await);
        let work = async {
            let version = check_server(pool, caller.dialect, ClaimStrategy::Lease).await;
            version.unwrap();
            Shutdown::new().sleep(pool.host(), Duration::ZERO).await;
            let first = pool.acquire().await.unwrap();
            let _second = pool.acquire().await.unwrap();
            let _third = pool.try_acquire().await.unwrap();
            let host = pool.host().clone();
            pool.host().spawn(async move {
                host.sleep(Duration::ZERO).await;
                first.put_back();
            });
            // The pool is exhausted, so this waits for the other task.
            pool.acquire().await.unwrap().put_back();
        };
        caller.cancellation.run(work).await;
        let queue = caller.lease();
        caller.finish(queue).await;
    });
}
