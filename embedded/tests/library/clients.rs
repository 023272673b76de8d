//! Checks code that reaches the simulator through a real driver.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rowlock_embedded::internals::model::value::civil;
use rowlock_embedded::{Bounds, Clients, Exploration, Explorer, Guarantee, Verdict, Verify};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, Connection, PgConnection};

const JOBS: &str = "CREATE TABLE job (id int PRIMARY KEY, owner uuid, until timestamptz, runs int);
    INSERT INTO job VALUES (1, NULL, NULL, 0), (2, NULL, NULL, 0), (3, NULL, NULL, 0)";

fn jobs() -> Explorer {
    Explorer::new(rowlock_embedded::postgres()).setup(JOBS)
}

/// Sends each statement as a simple query on one connection.
async fn send_all(url: String, statements: Vec<String>) -> sqlx::Result<()> {
    let mut connection = PgConnection::connect(&url).await?;
    for statement in statements {
        sqlx::raw_sql(AssertSqlSafe(statement))
            .execute(&mut connection)
            .await?;
    }
    Ok(())
}

fn script(explorer: Explorer, name: &str, statements: &'static [&str]) -> Explorer {
    explorer.client(name, |url| {
        send_all(url, statements.iter().map(|s| s.to_string()).collect())
    })
}

/// Returns a number that differs in every call.
fn unique_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn new_uuid() -> String {
    format!("00000000-0000-4000-8000-{:012x}", unique_number())
}

/// Returns the real time plus an offset, as a timestamp literal.
fn timestamp(offset: Duration) -> String {
    let since = (SystemTime::now() + offset)
        .duration_since(UNIX_EPOCH)
        .unwrap();
    format!("{}+00", civil::timestamp(since.as_micros() as i64))
}

#[track_caller]
fn assert_incomplete(exploration: &Exploration, expected: &str) {
    match &exploration.verdict {
        Verdict::Incomplete(reason) if reason.to_string().contains(expected) => {}
        _ => panic!("expected `incomplete` with `{expected}`, found: {exploration}"),
    }
}

#[test]
fn a_program_runs_once_per_history() {
    let exploration = jobs()
        .client("worker", |url| async move {
            let mut connection = PgConnection::connect(&url).await?;
            let claim = "UPDATE job SET runs = runs + 1 WHERE id = (
                SELECT id FROM job WHERE runs = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED
                ) RETURNING id";
            while !sqlx::raw_sql(claim)
                .fetch_all(&mut connection)
                .await?
                .is_empty()
            {}
            Ok::<_, sqlx::Error>(())
        })
        .count(3)
        .never("a job runs once", "SELECT id FROM job WHERE runs > 1")
        .at_end("all jobs run", "SELECT id FROM job WHERE runs = 0")
        .assert_holds();
    // A worker claims one of the 8 subsets of the jobs, and each history is run twice.
    assert_eq!(exploration.counts.program_runs, 16);
}

/// Takes job 1 for 30 seconds under a new token, and runs it if the token is still there.
async fn lease(url: String, condition: &str) -> sqlx::Result<()> {
    let mut connection = PgConnection::connect(&url).await?;
    let token = new_uuid();
    let now = timestamp(Duration::ZERO);
    let take = format!(
        "UPDATE job SET owner = '{token}', until = '{}' WHERE id = 1 AND {} RETURNING owner::text",
        timestamp(Duration::from_secs(30)),
        condition.replace(":now", &format!("'{now}'")),
    );
    let taken = sqlx::query_scalar::<_, String>(AssertSqlSafe(take));
    if let Some(owner) = taken.fetch_optional(&mut connection).await? {
        assert_eq!(owner, token, "the program should get its own value back");
        let run = format!("UPDATE job SET runs = runs + 1 WHERE owner = '{token}'");
        sqlx::raw_sql(AssertSqlSafe(run))
            .execute(&mut connection)
            .await?;
    }
    Ok(())
}

#[test]
fn instances_get_distinct_uuids() {
    // With equal tokens, an instance whose lease was taken over would still run the job.
    jobs()
        .client("worker", |url| lease(url, "runs = 0"))
        .count(2)
        .never("a job runs once", "SELECT id FROM job WHERE runs > 1")
        .assert_holds();
}

#[test]
fn timestamps_keep_their_offsets() {
    let leases = |delays| {
        jobs()
            .client("worker", |url| {
                lease(url, "(until IS NULL OR until < now())")
            })
            .count(2)
            .bounds(Bounds {
                delays: Some(delays),
                ..Bounds::default()
            })
            .never("a job runs once", "SELECT id FROM job WHERE runs > 1")
    };
    let wrong_length = "SELECT id FROM job
        WHERE until NOT BETWEEN now() + interval '29.9 s' AND now() + interval '30 s'";
    leases(0)
        .never("a lease lasts 30 seconds", wrong_length)
        .assert_holds();
    leases(1).assert_violated("a job runs once");
}

#[test]
fn timestamps_keep_their_order() {
    jobs()
        .client("worker", |url| async move {
            let mut connection = PgConnection::connect(&url).await?;
            for _ in 0..2 {
                let now = timestamp(Duration::ZERO);
                let stamp = format!("UPDATE job SET until = '{now}' WHERE id = 1");
                let check = "UPDATE job SET runs = 1 WHERE until >= now()".to_owned();
                for sql in [stamp, check] {
                    sqlx::raw_sql(AssertSqlSafe(sql))
                        .execute(&mut connection)
                        .await?;
                }
            }
            Ok::<_, sqlx::Error>(())
        })
        .allow_no_contention()
        .never(
            "a stored reading is in the past",
            "SELECT id FROM job WHERE runs = 1",
        )
        .assert_holds();
}

#[test]
fn timestamps_in_whole_seconds_may_be_equal_or_different() {
    let visits = || {
        Explorer::new(rowlock_embedded::postgres())
            .setup("CREATE TABLE visit (at timestamptz)")
            .client("visitor", |url| {
                let seconds = SystemTime::now()
                    .duration_since(UNIX_EPOCH)
                    .unwrap()
                    .as_secs();
                let at = civil::timestamp(seconds as i64 * 1_000_000);
                send_all(url, vec![format!("INSERT INTO visit VALUES ('{at}+00')")])
            })
            .count(2)
    };
    let equal = "SELECT at FROM visit GROUP BY at HAVING count(*) > 1";
    visits().never("equal", equal).assert_violated("equal");
    let apart = "SELECT 1 FROM visit a, visit b WHERE a.at + interval '1 s' = b.at";
    visits().never("apart", apart).assert_violated("apart");
    let fraction =
        "SELECT 1 FROM visit a, visit b WHERE a.at < b.at AND a.at + interval '1 s' > b.at";
    let visits = visits()
        .never("fraction", fraction)
        .sometimes("equal", equal);
    visits.assert_holds();
}

#[test]
fn a_random_token_is_nondeterminism() {
    let exploration = jobs()
        .client("worker", |url| {
            send_all(
                url,
                vec![format!("UPDATE job SET runs = {}", unique_number())],
            )
        })
        .count(2)
        .run()
        .unwrap();
    assert_incomplete(&exploration, "`worker` is nondeterministic");
    let shown = exploration
        .notes
        .iter()
        .filter(|note| note.to_string().contains("UPDATE job SET runs = "));
    assert_eq!(shown.count(), 2, "{exploration}");
}

#[test]
fn generated_savepoint_names_are_not_nondeterminism() {
    jobs()
        .client("worker", |url| {
            let name = format!("\"s{}_x1\"", 140_000_000 + unique_number());
            let undo = format!("ROLLBACK TO SAVEPOINT {name}");
            let update = "UPDATE job SET runs = 1".to_owned();
            send_all(
                url,
                vec![
                    "BEGIN".into(),
                    format!("SAVEPOINT {name}"),
                    update,
                    undo,
                    "COMMIT".into(),
                ],
            )
        })
        .count(2)
        .never("the update is undone", "SELECT id FROM job WHERE runs > 0")
        .assert_holds();
}

#[test]
fn serializability_is_checked_beside_a_column_that_is_not_modeled() {
    let counter = |steps| {
        let setup = "CREATE TABLE page (views int, words tsvector);
            INSERT INTO page (views) VALUES (0)";
        let explorer = Explorer::new(rowlock_embedded::postgres()).setup(setup);
        script(explorer, "reader", steps)
            .count(2)
            .guarantee(Guarantee::Serializable)
    };
    counter(&["UPDATE page SET views = views + 1"]).assert_holds();
    let read_then_write = &[
        "BEGIN",
        "SELECT views FROM page",
        "UPDATE page SET views = 1",
        "COMMIT",
    ];
    counter(read_then_write).assert_violated(Guarantee::Serializable.name());
}

#[test]
fn every_use_of_a_generated_name_is_renamed() {
    const STEPS: &[&str] = &[
        "BEGIN; SAVEPOINT sp_123456",
        "RELEASE SP_123456",
        "DECLARE c_123456 CURSOR FOR SELECT 1",
        "FETCH c_123456",
        "UPDATE job SET runs = runs + 1",
        "COMMIT",
    ];
    script(jobs(), "worker", STEPS)
        .count(2)
        .never("a job runs once", "SELECT id FROM job WHERE runs > 1")
        .assert_violated("a job runs once");
}

#[test]
fn endless_polling_is_incomplete_but_hides_no_violation() {
    let poller = || {
        jobs().client("poller", |url| {
            send_all(url, vec!["SELECT runs FROM job WHERE id = 1".into(); 500])
        })
    };
    assert_incomplete(&poller().run().unwrap(), "`poller` keeps polling");
    script(
        poller(),
        "writer",
        &["UPDATE job SET runs = 2 WHERE id = 1"],
    )
    .never("a job runs once", "SELECT id FROM job WHERE runs > 1")
    .assert_violated("a job runs once");
}

#[test]
fn a_pool_of_32_connections_works() {
    jobs()
        .client("worker", |url| async move {
            let options = PgPoolOptions::new().min_connections(32).max_connections(32);
            let pool = options.connect(&url).await?;
            for _ in 0..2 {
                sqlx::raw_sql("UPDATE job SET runs = runs + 1 WHERE id = 1")
                    .execute(&pool)
                    .await?;
            }
            Ok::<_, sqlx::Error>(())
        })
        .count(2)
        .at_end(
            "no update is lost",
            "SELECT id FROM job WHERE id = 1 AND runs <> 4",
        )
        .assert_holds();
}

#[test]
fn faults_apply_to_programs() {
    const STEPS: &[&str] = &[
        "UPDATE job SET runs = 1 WHERE id = 1",
        "UPDATE job SET runs = 1 WHERE id = 2",
    ];
    let with = |bounds| {
        let both = "SELECT sum(runs) FROM job HAVING sum(runs) = 1";
        let explorer = script(jobs(), "worker", STEPS).allow_no_contention();
        explorer.bounds(bounds).at_end("both or neither", both)
    };
    let none = Bounds::default();
    with(none.clone()).assert_holds();
    with(Bounds {
        crashes: 1,
        ..none.clone()
    })
    .assert_violated("both or neither");
    with(Bounds { drops: 1, ..none }).assert_violated("both or neither");
}

#[test]
fn a_lost_reply_makes_a_retry_apply_twice() {
    jobs()
        .client("worker", |url| async move {
            let add = || send_all(url.clone(), vec!["UPDATE job SET runs = runs + 1".into()]);
            match add().await {
                Ok(()) => Ok(()),
                Err(_) => add().await,
            }
        })
        .bounds(Bounds {
            drops: 1,
            ..Bounds::default()
        })
        .never("a job runs once", "SELECT id FROM job WHERE runs > 1")
        .assert_violated("a job runs once");
}

#[test]
fn exiting_releases_locks_but_counts_as_a_leak() {
    let lockers = || script(jobs(), "worker", &["SELECT pg_advisory_lock(7)"]).count(2);
    lockers().no_deadlock().assert_holds();
    lockers()
        .guarantee(Guarantee::NoLeak)
        .assert_violated("no leak");
}

#[test]
fn an_error_of_the_program_is_a_violation() {
    let inserters = || script(jobs(), "worker", &["INSERT INTO job (id) VALUES (4)"]).count(2);
    let violation = inserters().no_deadlock().assert_violated("failed");
    assert!(violation.detail.contains("23505"), "{}", violation.detail);
    // The second worker also fails when it runs after the first, so this is not a race.
    inserters().assert_holds();
}
