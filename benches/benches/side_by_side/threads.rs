//! The queue workload under shuttle (async tasks, random schedules) and loom (threads, exhaustive
//! search).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::model::{Size, State};

/// Runs random executions of async workers under shuttle and returns the number of statements
/// executed.
pub(crate) fn shuttle_random(size: Size, executions: usize) -> u64 {
    let statements = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&statements);
    let mut config = shuttle::Config::new();
    config.failure_persistence = shuttle::FailurePersistence::None;
    let scheduler = shuttle::scheduler::RandomScheduler::new_from_seed(1, executions);
    shuttle::Runner::new(scheduler, config).run(move || {
        let table = Arc::new(Mutex::new(State::new(size)));
        let workers = (0..size.workers).map(|worker| {
            let table = Arc::clone(&table);
            let counter = Arc::clone(&counter);
            shuttle::future::spawn(async move {
                loop {
                    // Yield to the scheduler before each statement.
                    shuttle::future::yield_now().await;
                    counter.fetch_add(1, Ordering::Relaxed);
                    let mut table = table.lock().expect("the mutex should not be poisoned");
                    let continues = table.step(worker);
                    assert!(table.one_holder());
                    if !continues {
                        break;
                    }
                }
            })
        });
        let workers: Vec<_> = workers.collect();
        shuttle::future::block_on(async move {
            for worker in workers {
                worker.await.expect("the worker should not panic");
            }
        });
        assert!(
            table
                .lock()
                .expect("the mutex should not be poisoned")
                .all_done()
        );
    });
    statements.load(Ordering::Relaxed)
}

/// Explores all interleavings of threads that share one mutex under loom, up to a time limit.
/// Returns the number of executions and whether the search completed.
pub(crate) fn loom_exhaust(size: Size, limit: Duration) -> (u64, bool) {
    let executions = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&executions);
    let mut builder = loom::model::Builder::new();
    builder.max_duration = Some(limit);
    builder.checkpoint_interval = 1_000;
    builder.max_branches = 100_000;
    let start = std::time::Instant::now();
    builder.check(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        let table = loom::sync::Arc::new(loom::sync::Mutex::new(State::new(size)));
        let work = |table: loom::sync::Arc<loom::sync::Mutex<State>>, worker: usize| {
            loop {
                let mut table = table.lock().expect("the mutex should not be poisoned");
                let continues = table.step(worker);
                assert!(table.one_holder());
                if !continues {
                    break;
                }
            }
        };
        let threads = (1..size.workers).map(|worker| {
            let table = table.clone();
            loom::thread::spawn(move || work(table, worker))
        });
        let threads: Vec<_> = threads.collect();
        work(table.clone(), 0);
        for thread in threads {
            thread.join().expect("the worker should not panic");
        }
        assert!(
            table
                .lock()
                .expect("the mutex should not be poisoned")
                .all_done()
        );
    });
    (executions.load(Ordering::Relaxed), start.elapsed() < limit)
}
