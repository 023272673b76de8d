//! Tests the claim library on a live server, with workers on several threads whose backends are
//! terminated at random.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use rowlock_claims::claim::{
    ClaimError, Handler, Job, Lease, LeaseDuration, LeaseOptions, Mutation, Pool, Recovery,
    RoundStats, RowLock, RowLockOptions, Settlement, Table, TokenRule, lease_round, row_lock_round,
};
use rowlock_model::{Dialect, Host, Value};
use rowlock_real::{LiveHost, LiveSession};

use super::clock::ManualClock;
use super::{Test, TestResult, block_on, run, session, shared_server};

pub(crate) const TESTS: &[Test] = &[
    ("row_lock_workers_survive_kills", row_locks_and_kills),
    ("lease_workers_survive_kills", leases_and_kills),
    ("an_overrun_lease_is_lost", expired_lease),
    ("a_token_may_repeat_within_a_second", repeated_token),
    ("dead_letters_move", dead_letters),
    ("a_kept_lease_outlives_its_length", renewed_lease),
];

const WORKERS: usize = 4;
const ROWS: i64 = 80;
const KILLS: u32 = 30;

/// Creates a job table with a trigger that logs every completion of a row.
async fn create_job_table(admin: &mut LiveSession, name: &str, rows: i64) -> Table {
    for sql in [
        format!("DROP TABLE IF EXISTS {name}, {name}_finished"),
        format!(
            "CREATE TABLE {name} (id bigint PRIMARY KEY, attempt int NOT NULL DEFAULT 1, \
             locked_until timestamptz, done_at timestamptz, body text)"
        ),
        format!("CREATE TABLE {name}_finished (id bigint, attempt int)"),
        format!(
            "CREATE OR REPLACE FUNCTION {name}_note() RETURNS trigger LANGUAGE plpgsql AS $$ \
             BEGIN INSERT INTO {name}_finished VALUES (NEW.id, NEW.attempt); RETURN NEW; END $$"
        ),
        format!(
            "CREATE TRIGGER note AFTER UPDATE OF done_at ON {name} FOR EACH ROW \
             EXECUTE FUNCTION {name}_note()"
        ),
        format!(
            "INSERT INTO {name} (id, body) SELECT g, 'job ' || g FROM generate_series(1, {rows}) g"
        ),
    ] {
        run(admin, &sql).await;
    }
    Table::new(name, "id")
        .attempt("attempt")
        .processed_at("done_at")
        .payload(["body"])
}

async fn query_int(admin: &mut LiveSession, sql: &str) -> i64 {
    let result = run(admin, sql).await;
    result.scalar().and_then(Value::as_int).expect("a number")
}

fn host(name: &str) -> LiveHost {
    LiveHost::new(name, shared_server().target("postgres"))
}

fn open<H: Host>(host: H, table: &Table, options: LeaseOptions) -> Lease<H> {
    let table = table.clone().locked_until("locked_until");
    Lease::open(Pool::new(host, 2), Dialect::Postgres, table, options)
        .expect("the table description is valid")
}

fn one_second() -> LeaseOptions {
    LeaseOptions {
        lease: LeaseDuration::new(Duration::from_secs(1)),
        ..LeaseOptions::default()
    }
}

/// A handler that sleeps for a short random time.
struct Work(LiveHost);

impl Handler for Work {
    async fn handle(&self, _job: &Job) -> Settlement {
        let micros = self.0.random() % 4_000;
        self.0.sleep(Duration::from_micros(micros)).await;
        Settlement::Ack
    }
}

/// Repeatedly terminates a random backend of the workers.
async fn kill_backends(prefix: &'static str) -> u32 {
    let mut admin = session().await;
    let sql = format!(
        "SELECT count(pg_terminate_backend(pid)) FROM (SELECT pid FROM pg_stat_activity \
         WHERE application_name LIKE '{prefix}-%' ORDER BY random() LIMIT 1) victim"
    );
    let mut killed = 0;
    while killed < KILLS {
        killed += query_int(&mut admin, &sql).await as u32;
        tokio::time::sleep(Duration::from_millis(7)).await;
    }
    killed
}

/// Totals over the rounds of all workers.
#[derive(Default)]
struct Totals {
    settled: AtomicU32,
    redelivered: AtomicU32,
    failed_claims: AtomicU32,
}

impl Totals {
    /// Adds a round. Returns whether it claimed a row or may have done so.
    fn add(&self, round: Result<RoundStats, ClaimError>) -> bool {
        match round {
            Ok(round) => {
                self.settled.fetch_add(round.settled, Ordering::Relaxed);
                self.redelivered
                    .fetch_add(round.redelivered, Ordering::Relaxed);
                round.claimed > 0
            }
            Err(error) => {
                assert_ne!(error.recovery(), Recovery::GiveUp, "{error}");
                self.failed_claims.fetch_add(1, Ordering::Relaxed);
                true
            }
        }
    }
}

/// Checks that every row was completed exactly once.
async fn assert_each_row_settled_once(admin: &mut LiveSession, name: &str, totals: &Totals) {
    let twice = format!(
        "SELECT count(*) FROM (SELECT id FROM {name}_finished GROUP BY id HAVING count(*) > 1) t"
    );
    assert_eq!(query_int(admin, &twice).await, 0, "settled twice");
    let finished = query_int(admin, &format!("SELECT count(*) FROM {name}_finished")).await;
    let rows = query_int(admin, &format!("SELECT count(*) FROM {name}")).await;
    assert_eq!(finished, rows, "lost");
    let settled = totals.settled.load(Ordering::Relaxed);
    assert!(
        i64::from(settled) <= rows,
        "workers reported more settlements than there are rows"
    );
    let unsure = totals.redelivered.load(Ordering::Relaxed);
    assert!(
        i64::from(settled + unsure) >= rows,
        "a row was settled without any worker reporting it"
    );
    let failed = totals.failed_claims.load(Ordering::Relaxed);
    println!("{name}: {rows} rows, {settled} settled, {unsure} uncertain, {failed} claims failed");
}

async fn remaining_rows(admin: &mut LiveSession, name: &str) -> i64 {
    let sql = format!("SELECT count(*) FROM {name} WHERE done_at IS NULL");
    query_int(admin, &sql).await
}

fn row_locks_and_kills() -> TestResult {
    block_on(async {
        let mut admin = session().await;
        let table = create_job_table(&mut admin, "locked_job", ROWS).await;
        let totals = Arc::new(Totals::default());
        let stop = Arc::new(AtomicBool::new(false));
        let killer = tokio::spawn(kill_backends("locker"));
        let workers = (0..WORKERS).map(|i| {
            let table = table.clone();
            let totals = Arc::clone(&totals);
            let stop = Arc::clone(&stop);
            tokio::spawn(async move {
                let host = host(&format!("locker-{i}"));
                let pool = Pool::new(host.clone(), 1);
                let options = RowLockOptions::default();
                let queue = RowLock::open(pool, Dialect::Postgres, table, options)
                    .expect("the table description is valid");
                let work = Work(host);
                while !stop.load(Ordering::Relaxed) {
                    totals.add(row_lock_round(&queue, 2, &work).await);
                }
            })
        });
        let workers: Vec<_> = workers.collect();
        let killed = drain(&mut admin, "locked_job", killer, &stop).await;
        for worker in workers {
            worker.await?;
        }
        assert_each_row_settled_once(&mut admin, "locked_job", &totals).await;
        // A crash does not consume an attempt.
        let attempts = "SELECT max(attempt) FROM locked_job";
        assert_eq!(query_int(&mut admin, attempts).await, 1);
        assert_eq!(killed, KILLS);
        Ok(())
    })
}

/// Adds rows until the kills are done, so that kills hit claims, handlers and settlements. Then
/// waits until every row is completed and stops the workers. Returns the number of backends killed.
async fn drain(
    admin: &mut LiveSession,
    name: &str,
    killer: tokio::task::JoinHandle<u32>,
    stop: &AtomicBool,
) -> u32 {
    while !killer.is_finished() {
        if remaining_rows(admin, name).await < ROWS / 2 {
            let more = format!(
                "INSERT INTO {name} (id, body) SELECT (SELECT max(id) FROM {name}) + g, 'more' \
                 FROM generate_series(1, {ROWS}) g"
            );
            run(admin, &more).await;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let killed = killer.await.expect("the killer does not fail");
    while remaining_rows(admin, name).await > 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    stop.store(true, Ordering::Relaxed);
    killed
}

fn leases_and_kills() -> TestResult {
    block_on(async {
        let mut admin = session().await;
        let table = create_job_table(&mut admin, "leased_job", ROWS).await;
        let totals = Arc::new(Totals::default());
        let stop = Arc::new(AtomicBool::new(false));
        let killer = tokio::spawn(kill_backends("leaser"));
        let workers = (0..WORKERS).map(|i| {
            let table = table.clone();
            let totals = Arc::clone(&totals);
            let stop = Arc::clone(&stop);
            tokio::spawn(async move {
                let name = format!("leaser-{i}");
                let queue = open(host(&name), &table, one_second());
                let work = Work(host(&name));
                while !stop.load(Ordering::Relaxed) {
                    if !totals.add(lease_round(&queue, 3, &work).await) {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                }
            })
        });
        let workers: Vec<_> = workers.collect();
        let killed = drain(&mut admin, "leased_job", killer, &stop).await;
        for worker in workers {
            worker.await?;
        }
        assert_each_row_settled_once(&mut admin, "leased_job", &totals).await;
        assert_eq!(killed, KILLS);
        Ok(())
    })
}

/// A lease expires and a second worker claims the row. With a token, the first worker's late
/// settlement is rejected; without one, it takes effect.
fn expired_lease() -> TestResult {
    block_on(async {
        let mut admin = session().await;
        for (mutation, first, finished) in [
            (None, Err(ClaimError::LeaseLost), 1),
            (Some(Mutation::SettleWithoutToken), Ok(()), 2),
        ] {
            for token in [TokenRule::Fenced, TokenRule::Expiry] {
                let table = create_job_table(&mut admin, "late_job", 1).await;
                let options = LeaseOptions {
                    without_heartbeat: true,
                    mutation,
                    token,
                    ..one_second()
                };
                let clock = ManualClock::new();
                let a = open(clock.host(host("a")), &table, options.clone());
                let b = open(clock.host(host("b")), &table, options);
                let mut late = a.claim(1).await?.pop().expect("a row");
                assert!(b.claim(1).await?.is_empty(), "the lease has not expired");
                clock.advance(Duration::from_secs(2));
                let mut taken = b.claim(1).await?.pop().expect("the lease has expired");
                assert_eq!(taken.job().attempt(), Some(2));
                assert_eq!(late.ack().await, first);
                taken.ack().await?;
                let sql = "SELECT count(*) FROM late_job_finished";
                assert_eq!(query_int(&mut admin, sql).await, finished);
            }
        }
        Ok(())
    })
}

/// A row that is released and claimed again within one second gets the same lease expiry. If the
/// expiry is the token, the first worker can settle a row that the second one holds.
fn repeated_token() -> TestResult {
    block_on(async {
        let mut admin = session().await;
        for (token, late) in [
            (TokenRule::Expiry, Ok(())),
            (TokenRule::Fenced, Err(ClaimError::LeaseLost)),
        ] {
            let table = create_job_table(&mut admin, "repeated_job", 1).await;
            let options = LeaseOptions {
                token,
                ..LeaseOptions::default()
            };
            let clock = ManualClock::new();
            let a = open(clock.host(host("a")), &table, options.clone());
            let b = open(clock.host(host("b")), &table, options);
            let mut first = a.claim(1).await?.pop().expect("a row");
            run(&mut admin, "UPDATE repeated_job SET locked_until = NULL").await;
            clock.advance(Duration::from_millis(500));
            let mut second = b.claim(1).await?.pop().expect("the row was released");
            assert_eq!(first.ack().await, late);
            // The current holder's ack fails exactly if the stale one succeeded.
            assert_eq!(second.ack().await.is_ok(), late.is_err());
        }
        Ok(())
    })
}

fn dead_letters() -> TestResult {
    block_on(async {
        let mut admin = session().await;
        run(&mut admin, "DROP TABLE IF EXISTS buried_job").await;
        run(&mut admin, "CREATE TABLE buried_job (id bigint, body text)").await;
        let table = create_job_table(&mut admin, "hopeless_job", 2).await;
        let table = table.dead_letter_table("buried_job");
        let pool = Pool::new(host("locker"), 1);
        let options = RowLockOptions::default();
        let locks = RowLock::open(pool, Dialect::Postgres, table.clone(), options)?;
        let batch = locks.claim(1).await?.expect("a row");
        batch.settle_all(Settlement::DeadLetter).await?;
        let queue = open(host("leaser"), &table, LeaseOptions::default());
        let mut delivery = queue.claim(1).await?.pop().expect("a row");
        delivery.settle(Settlement::DeadLetter).await?;
        let sql = "SELECT count(*) FROM buried_job WHERE body LIKE 'job %'";
        assert_eq!(query_int(&mut admin, sql).await, 2);
        assert_eq!(
            query_int(&mut admin, "SELECT count(*) FROM hopeless_job").await,
            0
        );
        Ok(())
    })
}

fn renewed_lease() -> TestResult {
    block_on(async {
        let mut admin = session().await;
        for token in [TokenRule::Fenced, TokenRule::Expiry] {
            let table = create_job_table(&mut admin, "kept_job", 1).await;
            let options = LeaseOptions {
                token,
                ..one_second()
            };
            let clock = ManualClock::new();
            let a = open(clock.host(host("a")), &table, options.clone());
            // The only task that sleeps is then the heartbeat of `a`.
            let options = LeaseOptions {
                without_heartbeat: true,
                ..options
            };
            let b = open(clock.host(host("b")), &table, options);
            let mut delivery = a.claim(1).await?.pop().expect("a row");
            clock.wait_for_sleeper().await;
            for _ in 0..30 {
                clock.advance(Duration::from_millis(100));
                clock.wait_for_sleeper().await;
                assert!(
                    b.claim(1).await?.is_empty(),
                    "the row was taken from a live holder"
                );
            }
            delivery.ack().await?;
        }
        Ok(())
    })
}
