//! Tests the claim library and the guard through a real PgBouncer in transaction mode, where
//! session state stays with the server connection and passes to its next client.

use rowlock_claims::claim::{
    Advisory, AdvisoryOptions, Lease, LeaseOptions, Pool, RowLock, RowLockOptions, Settlement,
    Table,
};
use rowlock_claims::guard::{Deadline, Guard, GuardError, GuardOptions};
use rowlock_model::{Dialect, Host, Value};
use rowlock_real::server::PgBouncer;
use rowlock_real::{DeadlockTimeouts, LiveHarness, LiveHost};
use rowlock_scenarios::replay::{Conclusion, ReplaySource, replay};
use rowlock_scenarios::scenario::Scenario;
use rowlock_scenarios::schedule::ScheduleFile;
use rowlock_scenarios::source::Source;

use super::{Test, TestResult, block_on, run, session, shared_server};

pub(crate) const TESTS: &[Test] = &[
    ("pooler_shares_advisory_claims", advisory),
    ("pooler_leaves_row_locks_and_leases_alone", other_strategies),
    ("pooler_shares_the_guard", shared_guard),
    ("pooler_makes_the_guard_fail_closed", guard_fails_closed),
    ("pooler_takes_schedules", schedules),
    ("pooler_keeps_sessions_out_of_its_console", console),
];

fn pooler(size: u8) -> PgBouncer {
    PgBouncer::start(shared_server(), size, "").expect("a throwaway pooler starts")
}

fn console() -> TestResult {
    let pooler = pooler(1);
    assert_eq!(super::sandbox::refusal(pooler.target("pgbouncer")), "08P01");
    Ok(())
}

fn host(pooler: &PgBouncer, name: &str) -> LiveHost {
    LiveHost::new(name, pooler.target("postgres"))
}

async fn table(name: &str) -> Table {
    let mut admin = session().await;
    for sql in [
        format!("DROP TABLE IF EXISTS {name}"),
        format!(
            "CREATE TABLE {name} (id bigint PRIMARY KEY, attempt int NOT NULL DEFAULT 1, \
             locked_until timestamptz)"
        ),
        format!("INSERT INTO {name} (id) VALUES (1)"),
    ] {
        run(&mut admin, &sql).await;
    }
    Table::new(name, "id").attempt("attempt")
}

/// Two workers that share one server connection can both hold the same key. With separate
/// connections, the second claim finds nothing.
fn advisory() -> TestResult {
    block_on(async {
        let pooler = pooler(1);
        for both in [false, true] {
            let host = |name: &str| {
                if both {
                    host(&pooler, name)
                } else {
                    LiveHost::new(name, shared_server().target("postgres"))
                }
            };
            let table = table("pooled_job").await.advisory_lock("pooled-{id}");
            let open = |name| {
                let pool = Pool::new(host(name), 2);
                let options = AdvisoryOptions {
                    // Test the lock itself, not the probe for held keys.
                    without_probe: true,
                    ..AdvisoryOptions::default()
                };
                Advisory::open(pool, Dialect::Postgres, table.clone(), options)
            };
            let a = open("pool-a")?;
            let b = open("pool-b")?;
            let first = a.claim(1).await?;
            let second = b.claim(1).await?;
            assert_eq!(first.len(), 1);
            assert_eq!(second.len(), usize::from(both), "through a pooler: {both}");
            a.close();
            b.close();
        }
        // Closing the client connections released nothing, because the server connection holds the
        // lock.
        let mut admin = session().await;
        let held = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1 \
                    AND pid IN (SELECT pid FROM pg_stat_activity WHERE application_name LIKE 'pool-%')";
        let result = run(&mut admin, held).await;
        assert_eq!(
            result.scalar(),
            Some(&Value::Int(1)),
            "the lock remains on the server connection"
        );
        Ok(())
    })
}

/// The other claim strategies keep no session state between transactions.
fn other_strategies() -> TestResult {
    block_on(async {
        let pooler = pooler(2);
        let table = table("pooled_other").await;
        let locks = |name| {
            let pool = Pool::new(host(&pooler, name), 1);
            RowLock::open(
                pool,
                Dialect::Postgres,
                table.clone(),
                RowLockOptions::default(),
            )
        };
        let a = locks("a")?;
        let b = locks("b")?;
        let batch = a.claim(1).await?.expect("a row");
        assert!(b.claim(1).await?.is_none(), "it is locked");
        batch.settle_all(Settlement::Retry).await?;
        let lease = |name| {
            let pool = Pool::new(host(&pooler, name), 1);
            let table = table.clone().locked_until("locked_until");
            Lease::open(pool, Dialect::Postgres, table, LeaseOptions::default())
        };
        let a = lease("a")?;
        let b = lease("b")?;
        let mut delivery = a.claim(1).await?.pop().expect("a row");
        assert_eq!(delivery.job().attempt(), Some(2));
        assert!(b.claim(1).await?.is_empty(), "it is leased");
        delivery.ack().await?;
        Ok(())
    })
}

fn options() -> GuardOptions {
    GuardOptions {
        deadline: Deadline::from_seconds(Deadline::MAX_SECONDS).expect("in range"),
        ..GuardOptions::default()
    }
}

/// With a single server connection, a second writer acquires the guard and both ownership checks
/// pass.
fn shared_guard() -> TestResult {
    block_on(async {
        let pooler = pooler(1);
        let a = host(&pooler, "guard-a");
        let b = host(&pooler, "guard-b");
        let mut first = Guard::acquire(&a, "pooled", options()).await?;
        let mut second = Guard::acquire(&b, "pooled", options()).await?;
        first.require_ownership(&a).await?;
        second.require_ownership(&b).await?;
        first.release(&a).await?;
        // The lock was acquired twice and released once, so the second guard's check still passes.
        second.require_ownership(&b).await?;
        second.release(&b).await?;
        Ok(())
    })
}

/// An ownership check or a release that runs on another server connection fails.
fn guard_fails_closed() -> TestResult {
    block_on(async {
        for checks_ownership in [true, false] {
            // A new pooler has no connection that the previous client is still returning.
            let pooler = pooler(2);
            let host = host(&pooler, "guard");
            let mut guard = Guard::acquire(&host, "moved", options()).await?;
            // The pooler reuses the most recently idle connection, which is the one that holds the
            // lock.
            let mut other = host.connect().await?;
            run(&mut other, "BEGIN").await;
            let sql = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' \
                       AND pid = pg_backend_pid()";
            let has_it = run(&mut other, sql).await.scalar().and_then(Value::as_int);
            assert!(
                has_it >= Some(1),
                "the other client got the guard's connection"
            );
            if checks_ownership {
                let proof = guard.require_ownership(&host).await;
                assert!(matches!(proof, Err(GuardError::Ownership(_))), "{proof:?}");
            }
            let release = guard.release(&host).await;
            assert!(
                matches!(release, Err(GuardError::Release(_))),
                "{release:?}"
            );
            // The other client now has the server connection with the lock, so it can release the
            // lock.
            run(&mut other, "SELECT pg_advisory_unlock_all()").await;
            run(&mut other, "ROLLBACK").await;
        }
        Ok(())
    })
}

/// The harness makes the pooler assign the server connections that the schedule specifies.
fn schedules() -> TestResult {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../scenarios/bugs/pgbouncer-session-lock.toml"
    );
    let scenario = Scenario::parse(Source::new(file, std::fs::read_to_string(file)?))
        .map_err(|error| error.to_string())?;
    let mut harness = LiveHarness::on_server(shared_server(), DeadlockTimeouts::default())?;
    for case in scenario.cases.iter().filter(|case| case.pooler > 0) {
        for pinned in &case.pinned {
            let run = replay(&mut harness, ReplaySource::Pinned(case, pinned))?;
            assert_eq!(run.conclusion, Conclusion::Confirmed, "{run:?}");
        }
    }
    for name in ["advisory-worker", "guarded-writer"] {
        let file = format!(
            "{}/tests/servers/live/pooler/{name}.schedule",
            env!("CARGO_MANIFEST_DIR")
        );
        let text = std::fs::read_to_string(&file)?;
        let file =
            ScheduleFile::parse(Source::new(file, text)).map_err(|error| error.to_string())?;
        let run = replay(&mut harness, ReplaySource::File(&file))?;
        assert_eq!(run.conclusion, Conclusion::Confirmed, "{name}: {run:?}");
    }
    Ok(())
}
