//! Model-checks the claim library's worker loop, with shutdown requested at every point.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rowlock_claims::claim::{
    Advisory, AdvisoryOptions, ClaimError, ClaimStrategy, Handler, Job, JobQueue, Lease,
    LeaseOptions, Pool, RowLock, RowLockOptions, Settlement, Shutdown, Table, WorkerOptions,
    run_worker,
};
use rowlock_embedded::{
    CheckEffects, Effect, Explorer, Guarantee, Host, Session, Task, Verify, Worker,
};

/// A handler that takes one step, during which shutdown can be requested.
struct Mailer<H> {
    host: H,
    shutdown: Shutdown,
    handled: AtomicU64,
}

impl<H: Host> Handler for Mailer<H> {
    async fn handle(&self, job: &Job) -> Settlement {
        assert!(!self.shutdown.is_requested(), "started after shutdown");
        Effect::record(&self.host, "mail", std::slice::from_ref(job.id())).await;
        self.handled.fetch_add(1, Ordering::Relaxed);
        Settlement::Ack
    }
}

/// Runs a worker, and a task that requests shutdown whenever the explorer schedules it.
async fn serve(queue: impl JobQueue, batch_ack: bool) -> Result<(), ClaimError> {
    let host = queue.host();
    let shutdown = Shutdown::new();
    let signal = host.spawn({
        let host = host.clone();
        let shutdown = shutdown.clone();
        async move {
            host.sleep(Duration::ZERO).await;
            shutdown.request();
        }
    });
    let mailer = Mailer {
        host: host.clone(),
        shutdown: shutdown.clone(),
        handled: AtomicU64::new(0),
    };
    let options = WorkerOptions {
        limit: 3,
        batch_ack,
        ..WorkerOptions::default()
    };
    let stats = run_worker(&queue, &mailer, &options, &shutdown).await?;
    signal.join().await;
    assert_eq!(stats.settled, mailer.handled.into_inner());
    assert_eq!(stats.claimed, stats.settled + stats.released);
    Ok(())
}

async fn work(worker: Worker, strategy: ClaimStrategy, batch_ack: bool) -> Result<(), ClaimError> {
    let dialect = worker.sessions[0].dialect();
    let pool = Pool::with_sessions(worker.host, worker.sessions);
    let table = Table::new("job", "id").attempt("attempt");
    match strategy {
        ClaimStrategy::Lease => {
            let table = table.locked_until("locked_until");
            let queue = Lease::open(pool, dialect, table, LeaseOptions::default())?;
            serve(queue, batch_ack).await
        }
        ClaimStrategy::RowLock => {
            let queue = RowLock::open(pool, dialect, table, RowLockOptions::default())?;
            serve(queue, batch_ack).await
        }
        ClaimStrategy::Advisory => {
            let table = table.advisory_lock("{id}");
            let queue = Advisory::open(pool, dialect, table, AdvisoryOptions::default())?;
            serve(queue, batch_ack).await
        }
    }
}

fn check(database: Explorer, timestamp: &str, strategy: ClaimStrategy, batch_ack: bool) {
    let mailed_once = |mails: &[Effect]| mails.windows(2).all(|m| m[0].values != m[1].values);
    database
        .setup(format!(
            "CREATE TABLE job (id int PRIMARY KEY, attempt int DEFAULT 1, locked_until {timestamp});
             INSERT INTO job (id) VALUES (1), (2), (3), (4);"
        ))
        .process("worker", move |worker| work(worker, strategy, batch_ack))
        .sessions(2)
        .allow_no_contention()
        .guarantee(Guarantee::NoLeak)
        .check_effects("no job is handled twice", mailed_once)
        .at_end(
            "no job stays leased",
            "SELECT id FROM job WHERE locked_until IS NOT NULL",
        )
        .sometimes(
            "the last job of the first claim is left",
            "SELECT min(id) FROM job HAVING min(id) = 3",
        )
        .assert_holds();
}

#[test]
fn shutdown_settles_finished_jobs_and_releases_the_rest() {
    for (strategy, batch_ack) in [
        (ClaimStrategy::Lease, false),
        (ClaimStrategy::Lease, true),
        (ClaimStrategy::RowLock, false),
        (ClaimStrategy::RowLock, true),
        (ClaimStrategy::Advisory, false),
        (ClaimStrategy::Advisory, true),
    ] {
        let postgres = Explorer::new(rowlock_embedded::postgres());
        check(postgres, "timestamptz", strategy, batch_ack);
        check(
            Explorer::new(rowlock_embedded::mysql()),
            "DATETIME",
            strategy,
            batch_ack,
        );
    }
}
