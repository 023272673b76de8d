//! The timers, clocks and random values of closures.

use std::time::Duration;

use chrono::{SubsecRound, Utc};
use rowlock::{Database, Explorer, Verdict};
use sqlx::{AssertSqlSafe, Connection, PgConnection, PgPool};
use tokio::time::{sleep, timeout};

use crate::{RUNS_ONCE, RUNS_TWICE, jobs, send};

fn one_mail() -> Explorer {
    rowlock::postgres()
        .setup(
            "CREATE TABLE outbox (id int PRIMARY KEY, taken boolean); CREATE TABLE sent (id int)",
        )
        .setup("INSERT INTO outbox VALUES (1, false)")
        .never(
            "sent once",
            "SELECT id FROM sent GROUP BY id HAVING count(*) > 1",
        )
}

async fn send_next(pool: &PgPool, work: Duration) -> sqlx::Result<()> {
    let take = "UPDATE outbox SET taken = true WHERE NOT taken RETURNING id";
    for id in sqlx::query_scalar::<_, i32>(take).fetch_all(pool).await? {
        if !work.is_zero() {
            sleep(work).await;
        }
        sqlx::query("INSERT INTO sent VALUES ($1)")
            .bind(id)
            .execute(pool)
            .await?;
        rowlock::report(format!("mail {id} sent"));
    }
    Ok(())
}

/// The timeout can drop the future between its two statements.
#[test]
fn a_timeout_loses_the_mail() {
    one_mail()
        .client("mailer", |db| async move {
            let pool = PgPool::connect(db.url()).await?;
            let attempt = timeout(Duration::from_secs(5), send_next(&pool, Duration::ZERO));
            attempt.await.unwrap_or(Ok(()))
        })
        .count(2)
        .at_end(
            "none lost",
            "SELECT id FROM outbox WHERE id NOT IN (SELECT id FROM sent)",
        )
        .assert_violated("none lost");
}

#[test]
fn a_handler_may_take_a_minute() {
    one_mail()
        .client("mailer", |db| async move {
            send_next(&PgPool::connect(db.url()).await?, Duration::from_secs(60)).await
        })
        .count(2)
        .assert_holds();
}

async fn serve(db: Database) -> sqlx::Result<()> {
    let pool = PgPool::connect(db.url()).await?;
    loop {
        send_next(&pool, Duration::ZERO).await?;
        sleep(Duration::from_secs(1)).await;
    }
}

#[test]
#[ignore = "long"]
fn a_worker_may_poll_forever() {
    // This worker reports nothing, so only its row in `sent` shows that it has worked.
    async fn serve_silently(db: Database) -> sqlx::Result<()> {
        let pool = PgPool::connect(db.url()).await?;
        loop {
            let take = sqlx::query("UPDATE outbox SET taken = true WHERE NOT taken");
            if take.execute(&pool).await?.rows_affected() == 1 {
                sqlx::query("INSERT INTO sent VALUES (1)")
                    .execute(&pool)
                    .await?;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
    one_mail()
        .client("mailer", serve_silently)
        .count(2)
        .assert_no_violation();
}

#[test]
#[ignore = "long"]
fn a_closure_enqueues_the_jobs_of_the_live_mode() {
    let outcome = one_mail()
        .setup("DELETE FROM outbox")
        .enqueue_with(|db, n| send(db, format!("INSERT INTO outbox VALUES ({n}, false)")))
        .budget(5000)
        .client("mailer", serve)
        .count(2)
        .at_least_once("none lost", "mail {n} sent")
        .assert_no_violation();
    assert_eq!(outcome.verdict, Verdict::NoViolation);
}

#[test]
#[ignore = "long"]
fn a_partial_pass_shows_its_table_and_scope_although_the_harness_captures_the_output() {
    let mut test = std::process::Command::new(std::env::current_exe().unwrap());
    test.args([
        "a_closure_enqueues_the_jobs_of_the_live_mode",
        "--include-ignored",
    ]);
    let output = test.env_remove("RUST_TEST_NOCAPTURE").output().unwrap();
    let shown = String::from_utf8_lossy(&output.stderr);
    for part in ["\nnone   no violation", "\nscope: "] {
        assert!(shown.contains(part), "{output:?}");
    }
}

/// The token of this lease is its expiry, in whole seconds of the client's clock.
#[test]
#[ignore = "long"]
fn a_lease_in_whole_seconds_ends_in_the_future() {
    rowlock::postgres()
        .setup(
            "CREATE TABLE job (until timestamptz, settled int); INSERT INTO job VALUES (NULL, 0)",
        )
        .setup("CREATE TABLE log (claimed timestamptz, expiry timestamptz, is_own boolean)")
        .client("worker", |db| async move {
            let pool = PgPool::connect(db.url()).await?;
            let now = Utc::now();
            let expiry = now.trunc_subsecs(0) + Duration::from_secs(30);
            let claim = sqlx::query("UPDATE job SET until = $1 WHERE until IS NULL OR until <= $2");
            if claim
                .bind(expiry)
                .bind(now)
                .execute(&pool)
                .await?
                .rows_affected()
                == 1
            {
                let settle =
                    "UPDATE job SET settled = settled + 1, until = 'infinity' WHERE until = $1";
                let settled = sqlx::query(settle).bind(expiry).execute(&pool).await?;
                let log = sqlx::query("INSERT INTO log VALUES ($1, $2, $3)")
                    .bind(now)
                    .bind(expiry);
                log.bind(settled.rows_affected() == 1)
                    .execute(&pool)
                    .await?;
            }
            Ok(())
        })
        .count(2)
        .never(
            "a lease lasts 29 seconds",
            "SELECT * FROM log WHERE expiry < claimed + interval '28 seconds'",
        )
        .assert_holds();
}

/// Takes job 1 for 30 seconds under a new token, and runs it if the token is still there.
async fn lease(db: Database, condition: &str) -> sqlx::Result<()> {
    let mut connection = PgConnection::connect(db.url()).await?;
    let token = uuid::Uuid::new_v4().to_string();
    let until = (Utc::now() + Duration::from_secs(30))
        .trunc_subsecs(6)
        .to_rfc3339();
    let take = format!(
        "UPDATE job SET owner = '{token}', until = '{until}' WHERE id = 1 AND {condition}
         RETURNING owner::text"
    );
    let taken = sqlx::query_scalar::<_, String>(AssertSqlSafe(take));
    if let Some(owner) = taken.fetch_optional(&mut connection).await? {
        assert_eq!(owner, token, "the client should get its own value back");
        let run = format!("UPDATE job SET runs = runs + 1 WHERE owner = '{token}'");
        sqlx::raw_sql(AssertSqlSafe(run))
            .execute(&mut connection)
            .await?;
    }
    Ok(())
}

#[test]
fn processes_get_distinct_uuids() {
    // With equal tokens, a process whose lease was taken over would still run the job.
    let workers = jobs().client("worker", |db| lease(db, "runs = 0")).count(2);
    workers
        .faults("none")
        .never(RUNS_ONCE, RUNS_TWICE)
        .assert_holds();
}

#[test]
fn a_lease_expires_only_in_a_delay_that_is_long_enough() {
    let leases = jobs()
        .client("worker", |db| lease(db, "(until IS NULL OR until < now())"))
        .count(2)
        .never(RUNS_ONCE, RUNS_TWICE);
    let wrong_length = "SELECT id FROM job
        WHERE until NOT BETWEEN now() + interval '29.9 s' AND now() + interval '30 s'";
    leases
        .clone()
        .faults("none")
        .never("a lease lasts 30 seconds", wrong_length)
        .assert_holds();
    leases
        .clone()
        .faults("delay=1")
        .max_delay(Duration::from_secs(10))
        .assert_holds();
    leases.faults("delay=1").assert_violated(RUNS_ONCE);
}

#[test]
fn a_reading_of_the_clock_is_never_in_the_future_of_the_server() {
    jobs()
        .client("worker", |db| async move {
            for _ in 0..2 {
                let now = Utc::now().trunc_subsecs(6).to_rfc3339();
                send(
                    db.clone(),
                    format!("UPDATE job SET until = '{now}' WHERE id = 1"),
                )
                .await?;
                send(db.clone(), "UPDATE job SET runs = 1 WHERE until >= now()").await?;
            }
            Ok(())
        })
        .allow_no_contention()
        .never(
            "a stored reading is in the past",
            "SELECT id FROM job WHERE runs = 1",
        )
        .assert_holds();
}

#[test]
#[ignore = "long"]
fn timestamps_in_whole_seconds_may_be_equal_or_different() {
    let visits = rowlock::postgres()
        .setup("CREATE TABLE visit (at timestamptz)")
        .client("visitor", |db| async move {
            send(db.clone(), "SELECT count(*) FROM visit").await?;
            let at = Utc::now().trunc_subsecs(0).to_rfc3339();
            send(db, format!("INSERT INTO visit VALUES ('{at}')")).await
        })
        .count(2);
    let equal = "SELECT at FROM visit GROUP BY at HAVING count(*) > 1";
    visits
        .clone()
        .never("equal", equal)
        .assert_violated("equal");
    let apart = "SELECT 1 FROM visit a, visit b WHERE a.at < b.at";
    visits
        .clone()
        .never("apart", apart)
        .assert_violated("apart");
    let fraction = format!("{apart} AND a.at + interval '1 s' > b.at");
    visits
        .never("fraction", fraction)
        .sometimes("equal", equal)
        .assert_holds();
}

/// Looks for a mail at each tick of an interval, until the worker is idle.
async fn send_each_second(db: Database, work: Duration) -> Result<(), sqlx::Error> {
    let pool = PgPool::connect(db.url()).await?;
    let mut interval = tokio::time::interval(Duration::from_secs(1));
    loop {
        tokio::select! {
            // A random order of the branches would be a choice that depends on the seed.
            biased;
            () = db.idle() => return Ok(()),
            _ = interval.tick() => send_next(&pool, work).await?,
        }
    }
}

/// After a pause, `interval` makes up for every tick that it has missed.
#[test]
#[ignore = "long"]
fn a_worker_on_an_interval_stops_when_it_is_idle() {
    one_mail()
        .client("mailer", |db| send_each_second(db, Duration::ZERO))
        .count(2)
        .assert_holds();
}

/// After the handler, `interval` fires 3600 times without a sleep, and `select!` drops the idle signal each time.
#[test]
#[ignore = "long"]
fn a_worker_that_catches_up_on_missed_ticks_is_idle() {
    one_mail()
        .client("mailer", |db| {
            send_each_second(db, Duration::from_secs(3600))
        })
        .count(2)
        .faults("none")
        .assert_holds();
}

/// The worker is behind in every history, and sends the mail only when it shuts down.
#[test]
fn a_timeout_after_missed_ticks_loses_the_mail() {
    one_mail()
        .client("mailer", |db| async move {
            let mut connection = PgConnection::connect(db.url()).await?;
            let mut interval = tokio::time::interval(Duration::from_secs(1));
            sleep(Duration::from_secs(100)).await;
            loop {
                tokio::select! {
                    biased;
                    () = db.idle() => break,
                    _ = interval.tick() => {}
                }
                let poll = sqlx::raw_sql("SELECT id FROM sent");
                poll.execute(&mut connection).await?;
            }
            let pool = PgPool::connect(db.url()).await?;
            let attempt = timeout(Duration::from_secs(5), send_next(&pool, Duration::ZERO));
            attempt.await.unwrap_or(Ok(()))
        })
        .at_end(
            "none lost",
            "SELECT id FROM outbox WHERE id NOT IN (SELECT id FROM sent)",
        )
        .assert_violated("none lost");
}

#[test]
fn a_request_whose_future_is_dropped_by_a_timeout_is_named() {
    let outcome = jobs()
        .client("clerk", |db| async move {
            let pool = PgPool::connect(db.url()).await?;
            let work = async {
                sqlx::query("UPDATE job SET runs = 2")
                    .execute(&pool)
                    .await?;
                sqlx::query("DELETE FROM job")
                    .execute(&pool)
                    .await
                    .map(drop)
            };
            timeout(Duration::from_secs(5), work)
                .await
                .unwrap_or(Ok(()))
        })
        .allow_no_contention()
        .at_end(RUNS_ONCE, RUNS_TWICE)
        .assert_violated(RUNS_ONCE);
    let report = Vec::from_iter(outcome.to_string().split_whitespace()).join(" ");
    assert!(report.contains(") probably timed out"), "{outcome}");
}
