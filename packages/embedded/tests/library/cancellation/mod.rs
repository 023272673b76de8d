//! Drops each public future of the claim library at every `await`, as a timeout or a `select!` does,
//! while the caller keeps using its session, queue or pool.
//!
//! A unit of work inserts two rows into the table `entry`, as the parts 1 and 2. No test may commit
//! only one of them, or leave a transaction or a lock on a connection that is still open.
//!
//! The tests open their connections with `Host::connect`, because dropping one of the sessions in
//! `Worker::sessions` would not close it.

mod claim;
mod guard;
mod transaction;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use rowlock_embedded::{
    Bounds, CheckEffects, DbError, Dialect, Explorer, Granularity, Guarantee, Host, PlanMode,
    Session, SimHost, Verify, Worker,
};

const BOTH_OR_NEITHER: &str = "both parts or neither";

/// More `await`s than any of the futures has.
const AWAITS_MAX: u32 = 100;

/// The place at which a test drops its future, and what the caller does afterward.
#[derive(Clone)]
struct Cancellation {
    /// The number of times that the future is polled. Each poll ends at the next `await` that waits.
    polls: u32,
    /// Whether the caller goes on to other work. That can commit what the future has left behind,
    /// but it can also end a transaction that would otherwise stay open.
    goes_on: bool,
    /// Whether the future was dropped in any run, instead of finishing.
    has_happened: Arc<AtomicBool>,
}

impl Cancellation {
    /// Returns the output of `future`, or `None` if it was dropped.
    async fn run<F: Future>(&self, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        let mut polls = 0;
        poll_fn(|context| {
            if polls < self.polls {
                polls += 1;
                if let Poll::Ready(output) = future.as_mut().poll(context) {
                    return Poll::Ready(Some(output));
                }
            }
            if polls < self.polls {
                return Poll::Pending;
            }
            self.has_happened.store(true, Ordering::Relaxed);
            Poll::Ready(None)
        })
        .await
    }
}

/// Calls `check` for each place at which its future can be dropped, starting before the first poll.
fn for_each_await(name: &str, mut check: impl FnMut(Cancellation)) {
    for polls in 0..AWAITS_MAX {
        let has_happened = Arc::new(AtomicBool::new(false));
        for goes_on in [false, true] {
            println!("{name}: dropped after {polls} polls; the caller goes on: {goes_on}");
            check(Cancellation {
                polls,
                goes_on,
                has_happened: Arc::clone(&has_happened),
            });
        }
        if !has_happened.load(Ordering::Relaxed) {
            assert!(polls > 1, "{name}: the future never waits");
            return;
        }
    }
    panic!("{name}: the future never finishes");
}

/// Asserts that the properties of `explorer` hold wherever the process `main` drops its future.
fn assert_safe<F>(
    name: &str,
    explorer: impl Fn() -> Explorer,
    main: impl Fn(SimHost, Cancellation) -> F + Copy + 'static,
) where
    F: Future<Output = ()> + 'static,
{
    for_each_await(name, |cancellation| {
        let exploration = with_caller(explorer(), cancellation, main).assert_holds();
        let summary = exploration.to_string();
        assert!(!summary.contains("cut off"), "{summary}");
    });
}

fn with_caller<F>(
    explorer: Explorer,
    cancellation: Cancellation,
    main: impl Fn(SimHost, Cancellation) -> F + 'static,
) -> Explorer
where
    F: Future<Output = ()> + 'static,
{
    let caller = move |worker: Worker| {
        let work = main(worker.host.clone(), cancellation.clone());
        async move {
            work.await;
            worker.host.emit("finished", &[]);
        }
    };
    explorer
        .process("caller", caller)
        .check_effects_at_end("the caller finishes", |effects| {
            effects.iter().any(|effect| effect.name == "finished")
        })
}

/// Returns an explorer with the table `entry`, and with the properties that all tests share.
fn database(dialect: Dialect) -> Explorer {
    let explorer = match dialect {
        Dialect::Postgres => Explorer::new(rowlock_embedded::postgres()),
        Dialect::MySql => Explorer::new(rowlock_embedded::mysql()),
        Dialect::MariaDb => Explorer::new(rowlock_embedded::mariadb()),
        Dialect::Sqlite => Explorer::new(rowlock_embedded::sqlite()),
    };
    explorer
        .setup("CREATE TABLE entry (work int NOT NULL, part int NOT NULL)")
        .bounds(Bounds {
            sleeps: 10,
            ..Bounds::default()
        })
        .granularity(Granularity::Statement)
        .plans(PlanMode::Default)
        .allow_no_contention()
        .guarantee(Guarantee::NoLeak)
        .never(
            BOTH_OR_NEITHER,
            "SELECT work FROM entry WHERE part > 0 GROUP BY work
             HAVING count(*) <> 2 OR sum(part) <> 3",
        )
}

/// Adds a transaction with which [`write_around_a_lock`] can deadlock. It writes more rows, so InnoDB
/// rolls back the other transaction.
fn with_rival(explorer: Explorer) -> Explorer {
    let rival = |mut worker: Worker| async move {
        let mut session = worker.session();
        let first = "BEGIN; UPDATE account SET n = n + 1 WHERE id > 1";
        session.batch_execute(first).await?;
        let second = "UPDATE account SET n = n + 1 WHERE id = 1; COMMIT";
        session.batch_execute(second).await?;
        session.close().await
    };
    explorer
        .setup(
            "CREATE TABLE account (id int PRIMARY KEY, n int NOT NULL DEFAULT 0);
             INSERT INTO account (id) VALUES (1), (2), (3), (4), (5), (6), (7), (8), (9)",
        )
        .process("rival", rival)
}

async fn write_part(session: &mut impl Session, work: i64, part: u8) -> Result<(), DbError> {
    let insert = format!("INSERT INTO entry VALUES ({work}, {part})");
    session.execute(&insert, &[]).await.map(drop)
}

async fn write_both(session: &mut impl Session, work: i64) -> Result<(), DbError> {
    write_part(session, work, 1).await?;
    write_part(session, work, 2).await
}

/// Writes both parts, and in between drops a statement that can deadlock. Nobody then sees the error
/// which says that the server has rolled the transaction back.
async fn write_around_a_lock(
    session: &mut impl Session,
    work: i64,
    cancellation: &Cancellation,
    is_batch: bool,
) -> Result<(), DbError> {
    write_part(session, work, 1).await?;
    let first = "UPDATE account SET n = n + 1 WHERE id = 1";
    session.execute(first, &[]).await?;
    let second = "UPDATE account SET n = n + 1 WHERE id = 2";
    if is_batch {
        cancellation.run(session.batch_execute(second)).await;
    } else {
        cancellation.run(session.execute(second, &[])).await;
    }
    write_part(session, work, 2).await
}

/// Waits until the server and the other tasks and processes have nothing left to do. Such a timer
/// does not expire before that.
async fn wait_until_quiet(host: &SimHost) {
    host.background_sleep(Duration::from_millis(1)).await;
}

/// Keeps the connections in `owner` open when the process ends, so that the explorer looks for their
/// transactions and locks.
fn leave_open<T>(owner: T) {
    std::mem::forget(owner);
}
