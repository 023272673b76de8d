//! Tests the cost of a worker that tries to connect many times between two sleeps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rowlock_model::fault::FaultKind;
use rowlock_model::work;
use rowlock_program::Startup;
use rowlock_program::driver::Input;
use rowlock_scripted::postgres::Connection;
use rowlock_scripted::{Process, Scripted};

use crate::check::{Check, Outcome};

/// The number of attempts to connect between two sleeps.
const BURST: u64 = 50;

const PAUSE: Duration = Duration::from_secs(1);

async fn keep_connecting(process: Process) -> Outcome {
    loop {
        for _ in 0..BURST {
            assert!(process.connect().is_err());
        }
        process.sleep(PAUSE).await;
    }
}

#[test]
fn each_refused_connection_costs_a_step() {
    let startup = Startup {
        is_server_down: true,
        ..Startup::default()
    };
    let mut program = Scripted::start(startup, keep_connecting);
    for _ in 0..2 {
        let before = work::spent();
        assert!(program.react().unwrap().is_idle);
        program.give(Input::Timer);
        assert_eq!(work::spent() - before, BURST + 1);
    }
}

/// Handles jobs until the connection is lost.
async fn handle_jobs(process: &Process, mut db: Connection) -> Outcome {
    loop {
        for row in db.execute("SELECT id FROM job", &[]).await?.rows {
            let job: i64 = row.get(0);
            process.report(format!("job {job} handled"));
            db.execute("DELETE FROM job WHERE id = $1", &[&job]).await?;
        }
        process.sleep(Duration::from_secs(5)).await;
    }
}

/// Raises `longest` to the number of attempts that have failed in a row before a timer was late.
async fn count_punctual_attempts(process: Process, longest: Arc<AtomicU64>) -> Outcome {
    let mut failures = 0;
    let mut is_punctual = true;
    loop {
        if let Ok(db) = Connection::open(&process).await {
            failures = 0;
            is_punctual = true;
            let _ = handle_jobs(&process, db).await;
        }
        failures += 1;
        if failures % BURST == 0 {
            let before = process.monotonic_clock();
            process.sleep(PAUSE).await;
            is_punctual &= process.monotonic_clock() - before < 2 * PAUSE;
            if is_punctual {
                longest.fetch_max(failures, Ordering::Relaxed);
            }
        }
    }
}

/// An outage of idle workers has 1,000 steps with timers on time, which the attempts nearly use up.
#[test]
fn refusals_count_against_the_punctual_steps_of_an_outage() {
    let longest = Arc::new(AtomicU64::new(0));
    let shared = Arc::clone(&longest);
    let worker = move |process| count_punctual_attempts(process, Arc::clone(&shared));
    let setup = "CREATE TABLE job (id int PRIMARY KEY)";
    Check::new(setup, "INSERT INTO job (id) VALUES ({n})")
        .process("worker", 1, worker)
        .sweep(FaultKind::Outage)
        .budget(10_000)
        .run()
        .assert_says("outage");
    let longest = longest.load(Ordering::Relaxed);
    assert!((800..=1_000).contains(&longest), "{longest}");
}
