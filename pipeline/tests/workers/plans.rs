//! Runs a literal plan, which no function of the catalog makes in this form. A scenario is a value, so the runner
//! needs no change for it.

use std::time::Duration;

use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;
use serde_json::{Value, json};

use crate::check::{Check, Outcome, Report};

const BATCH: usize = 12;

/// Takes a batch of jobs without a lease, and needs four seconds for each. After `SIGTERM`, it either gives
/// back the jobs that it has not begun, or tries to finish them all.
async fn worker(process: Process, gives_back: bool) -> Outcome {
    process.catch_sigterm();
    let db = &mut Connection::open(&process).await?;
    let claim = format!(
        "UPDATE job SET is_taken = true WHERE id IN (SELECT id FROM job WHERE NOT is_taken \
         ORDER BY id LIMIT {BATCH} FOR UPDATE SKIP LOCKED) RETURNING id"
    );
    while !process.has_got_sigterm() {
        for row in db.execute(&claim, &[]).await?.rows {
            let job: i64 = row.get(0);
            let sql = if gives_back && process.has_got_sigterm() {
                "UPDATE job SET is_taken = false WHERE id = $1"
            } else {
                process.sleep(Duration::from_secs(4)).await;
                process.report(format!("job {job} handled"));
                "DELETE FROM job WHERE id = $1"
            };
            db.execute(sql, &[&job]).await?;
        }
        process.sleep(Duration::from_secs(5)).await;
    }
    Ok(())
}

/// Returns the plan in which `jobs` jobs arrive together, and the worker that handles the first one gets
/// `SIGTERM`.
fn batch_then_shutdown(jobs: usize) -> Value {
    let mut rules = vec![json!({ "trigger": "with-previous-job", "action": "add-job" }); jobs];
    rules.push(json!({
        "trigger": "job-handled",
        "action": { "inject": { "injection": "shutdown", "length": 0, "wakener": "nothing" } },
    }));
    json!({
        "seed": 1,
        "order": "orderly",
        "timers": { "punctuality": "usual", "tolerance": 0, "gathering": 0, "is-hurried": false },
        "settling": { "micros": 0, "ends-at-repetition": false, "awaits-listeners": false },
        "runs-once": false,
        "rules": rules,
    })
}

/// Returns the check of two such [workers](worker).
pub(crate) fn batching_queue(gives_back: bool) -> Check {
    let setup = "CREATE TABLE job (id int PRIMARY KEY, is_taken bool DEFAULT false)";
    Check::new(setup, "INSERT INTO job (id) VALUES ({n})")
        .workers(move |process| worker(process, gives_back))
}

fn run(jobs: usize, gives_back: bool) -> Report {
    batching_queue(gives_back).run_plan(batch_then_shutdown(jobs))
}

/// A full batch takes 48 seconds, and the worker is killed 30 seconds after the signal.
#[test]
fn a_full_batch_and_then_a_shutdown_loses_the_last_jobs() {
    run(BATCH, false)
        .assert_says("violated: no job is lost")
        .assert_says("gets SIGTERM");
    for (jobs, gives_back) in [(3, false), (BATCH, true)] {
        run(jobs, gives_back).assert_says("the saved order no longer fails");
    }
}
