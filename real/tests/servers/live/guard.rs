//! Tests the write guard on a live server, including terminated backends.

use rowlock_claims::guard::{Deadline, Guard, GuardError, GuardOptions, Key};
use rowlock_model::Value;
use rowlock_real::{LiveHost, LiveSession};

use super::{POLL_INTERVAL, Test, TestResult, block_on, run, session, shared_server, wait_for_row};

pub(crate) const TESTS: &[Test] = &[
    ("guard_excludes_and_times_out", mutual_exclusion),
    ("guard_proofs_count_nothing", ownership_checks),
    ("guard_notices_an_ended_backend", terminated_backend),
    ("guard_keeps_nothing_when_cancelled", canceled),
];

fn host() -> LiveHost {
    LiveHost::new("guard", shared_server().target("postgres"))
}

fn options(seconds: f64) -> GuardOptions {
    GuardOptions {
        deadline: Deadline::from_seconds(seconds).expect("in range"),
        ..GuardOptions::default()
    }
}

/// Returns the options for a guard whose deadline is not meant to pass.
pub(super) fn patient() -> GuardOptions {
    options(Deadline::MAX_SECONDS)
}

async fn holders(admin: &mut LiveSession, id: &str) -> i64 {
    let (high, low) = Key::from_id(id).halves();
    let sql = format!(
        "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND granted \
         AND classid = {high} AND objid = {low} AND objsubid = 1"
    );
    let result = run(admin, &sql).await;
    result.scalar().and_then(Value::as_int).expect("a number")
}

/// Terminates the backend that holds the guard.
async fn terminate_holder(admin: &mut LiveSession, id: &str) {
    let (high, low) = Key::from_id(id).halves();
    let sql = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND granted \
         AND classid = {high} AND objid = {low} AND objsubid = 1"
    );
    assert_eq!(run(admin, &sql).await.rows.len(), 1);
}

fn mutual_exclusion() -> TestResult {
    block_on(async {
        let host = host();
        let mut first = Guard::acquire(&host, "excludes", patient()).await?;
        let before = std::time::Instant::now();
        let second = Guard::acquire(&host, "excludes", options(0.3)).await;
        assert!(
            matches!(second, Err(GuardError::Contention(_))),
            "{second:?}"
        );
        // A slow machine can only lengthen the wait.
        assert!(before.elapsed().as_millis() >= 300, "gave up too early");
        let mut other = Guard::acquire(&host, "another", options(0.3)).await?;
        first.release(&host).await?;
        other.release(&host).await?;
        let mut second = Guard::acquire(&host, "excludes", options(0.3)).await?;
        second.release(&host).await?;
        Ok(())
    })
}

fn ownership_checks() -> TestResult {
    block_on(async {
        let host = host();
        let mut admin = session().await;
        let mut guard = Guard::acquire(&host, "proofs", patient()).await?;
        for _ in 0..5 {
            guard.require_ownership(&host).await?;
        }
        let idle = "SELECT state FROM pg_stat_activity WHERE application_name = 'guard' \
                    AND pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND granted)";
        for row in run(&mut admin, idle).await.rows.iter() {
            assert_eq!(row[0].as_str(), Some("idle"), "not in a transaction");
        }
        assert_eq!(holders(&mut admin, "proofs").await, 1);
        guard.release(&host).await?;
        assert_eq!(
            holders(&mut admin, "proofs").await,
            0,
            "one unlock is enough"
        );
        Ok(())
    })
}

fn terminated_backend() -> TestResult {
    block_on(async {
        let host = host();
        let mut admin = session().await;
        let mut guard = Guard::acquire(&host, "ended", patient()).await?;
        terminate_holder(&mut admin, "ended").await;
        let proof = guard.require_ownership(&host).await;
        assert!(matches!(proof, Err(GuardError::Ownership(_))), "{proof:?}");
        let release = guard.release(&host).await;
        assert!(
            matches!(release, Err(GuardError::Release(_))),
            "{release:?}"
        );
        let mut guard = Guard::acquire(&host, "ended", patient()).await?;
        terminate_holder(&mut admin, "ended").await;
        let release = guard.release(&host).await;
        assert!(
            matches!(release, Err(GuardError::Release(_))),
            "{release:?}"
        );
        // The next writer can acquire the guard.
        Guard::acquire(&host, "ended", patient())
            .await?
            .retire()
            .await;
        Ok(())
    })
}

fn canceled() -> TestResult {
    block_on(async {
        let host = host();
        let mut admin = session().await;
        let mut holder = Guard::acquire(&host, "cancelled", patient()).await?;
        let waiter = {
            let host = host.clone();
            tokio::spawn(async move {
                Guard::acquire(&host, "cancelled", patient())
                    .await
                    .map(drop)
            })
        };
        let (high, low) = Key::from_id("cancelled").halves();
        let waiting = format!(
            "SELECT 1 FROM pg_locks WHERE NOT granted AND classid = {high} AND objid = {low}"
        );
        wait_for_row(&mut admin, &waiting).await;
        waiter.abort();
        let _ = waiter.await;
        holder.release(&host).await?;
        // A canceled waiter may hold the lock until the server detects the disconnect.
        while holders(&mut admin, "cancelled").await > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mut next = Guard::acquire(&host, "cancelled", patient()).await?;
        next.release(&host).await?;
        Ok(())
    })
}
