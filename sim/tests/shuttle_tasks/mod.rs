//! Runs sessions that share memory under shuttle. The production write-path code, with its cache,
//! mutex and pool, runs on a simulated PostgreSQL under random and PCT scheduling. A failure is
//! saved as a shuttle schedule and must fail again when replayed.
//!
//! `cargo test --release -p rowlock-sim --test sim -- shuttle --ignored` runs each passing test
//! 20,000 times.

mod host;

use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rowlock_claims::claim::Pool;
use rowlock_claims::retry::RetryPolicy;
use rowlock_lnd::Store;
use rowlock_lnd::cache::CacheRule;
use rowlock_lnd::graph::{Edge, Graph};
use rowlock_lnd::tower::{Ack, MutexOrder, Tower, TowerOptions};
use rowlock_model::{Host as _, Isolation, Task as _};
use shuttle::scheduler::{PctScheduler, RandomScheduler, ReplayScheduler};
use shuttle::{Config, FailurePersistence, Runner};

use host::ShuttleHost;

/// The number of executions per scheduler.
const EXECUTIONS: usize = 300;

/// The number of executions in the deep profile, and the limit when a failure is expected.
const DEEP_EXECUTIONS: usize = 20_000;

/// The PCT bug depth: the number of ordering constraints that a failure may require.
const DEPTH: usize = 3;

const SEED: u64 = 1;

#[derive(Clone, Copy, Debug)]
enum Scheduling {
    Random,
    Pct,
}

const SCHEDULERS: [Scheduling; 2] = [Scheduling::Random, Scheduling::Pct];

/// A failure message and its shuttle schedule.
struct Failure {
    message: String,
    schedule: String,
}

fn message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()))
        .unwrap_or_default()
}

fn config(failures: FailurePersistence) -> Config {
    let mut config = Config::new();
    config.failure_persistence = failures;
    // Statements are parsed and planned on the stack of the sending task.
    config.stack_size = 8 << 20;
    config
}

/// Returns the directory for failing schedules. shuttle uses the first run's directory for all runs
/// in a process. Other processes may run some of these tests at the same time.
fn schedule_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("shuttle-{}", std::process::id()))
}

/// Serializes the tests, so that the schedule in the directory belongs to the current test.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// Runs `test` repeatedly and returns the first failure.
fn explore(scheduling: Scheduling, executions: usize, test: fn()) -> Option<Failure> {
    let _ = std::fs::remove_dir_all(schedule_dir());
    std::fs::create_dir_all(schedule_dir()).expect("the schedule directory can be created");
    let config = config(FailurePersistence::File(Some(schedule_dir())));
    let run = move || match scheduling {
        Scheduling::Random => {
            Runner::new(RandomScheduler::new_from_seed(SEED, executions), config).run(test)
        }
        Scheduling::Pct => {
            Runner::new(PctScheduler::new_from_seed(SEED, DEPTH, executions), config).run(test)
        }
    };
    // Use a new thread, because shuttle does not write a second schedule of the same length on one
    // thread.
    #[expect(
        clippy::disallowed_methods,
        reason = "the test driver is not part of the simulation"
    )]
    let thread = std::thread::spawn(run);
    let failure = match thread.join() {
        Ok(ran) => {
            assert_eq!(ran, executions);
            None
        }
        Err(panic) => {
            let mut files = std::fs::read_dir(schedule_dir()).expect("the directory is readable");
            let file = files.next().expect("a schedule was written");
            let file = file.expect("the directory is readable").path();
            Some(Failure {
                message: message(&*panic),
                schedule: std::fs::read_to_string(file).expect("the schedule can be read"),
            })
        }
    };
    std::fs::remove_dir_all(schedule_dir()).expect("the schedule directory can be removed");
    failure
}

/// Asserts that `test` passes under both schedulers.
fn assert_passes(executions: usize, test: fn()) {
    let _one = ONE_AT_A_TIME.lock();
    for scheduling in SCHEDULERS {
        if let Some(failure) = explore(scheduling, executions, test) {
            panic!("{scheduling:?}: {} ({})", failure.message, failure.schedule);
        }
    }
}

/// Asserts that `test` fails with `expected` under both schedulers, and again when the schedule is
/// replayed.
fn assert_fails(expected: &str, test: fn()) {
    let _one = ONE_AT_A_TIME.lock();
    for scheduling in SCHEDULERS {
        // The search stops at the first failure.
        let failure = explore(scheduling, DEEP_EXECUTIONS, test);
        let failure = failure.unwrap_or_else(|| panic!("{scheduling:?} found no failure"));
        assert!(
            failure.message.contains(expected),
            "{scheduling:?}: {}",
            failure.message
        );
        let again = catch_unwind(|| {
            let schedule = ReplayScheduler::new_from_encoded(&failure.schedule);
            Runner::new(schedule, config(FailurePersistence::None)).run(test)
        });
        let again = again.expect_err("the schedule fails again");
        assert!(message(&*again).contains(expected), "{}", message(&*again));
    }
}

const TOWER: &str = "
    CREATE TABLE tower_channel (id bigint PRIMARY KEY, db_id bigint NOT NULL, closed_height bigint, writes int NOT NULL);
    CREATE TABLE tower_session (id bigint PRIMARY KEY, seq_num bigint NOT NULL, last_applied bigint NOT NULL, writes int NOT NULL);
    CREATE TABLE tower_committed (session bigint, seq bigint, PRIMARY KEY (session, seq));
    CREATE TABLE tower_acked (channel bigint, session bigint, height bigint, PRIMARY KEY (channel, session, height));
    CREATE TABLE tower_evaluated (session bigint, channel bigint, PRIMARY KEY (session, channel));
    CREATE TABLE tower_closable (session bigint PRIMARY KEY, height bigint NOT NULL);
    INSERT INTO tower_channel VALUES (1, 1, NULL, 0);
    INSERT INTO tower_session VALUES (1, 2, 1, 0);
    INSERT INTO tower_committed VALUES (1, 2);
    INSERT INTO tower_acked VALUES (1, 1, 6);
";

/// Creates a store with the given numbers of connections and attempts.
fn store(host: &ShuttleHost, connections: usize, attempts: u32) -> Store<ShuttleHost> {
    let policy = RetryPolicy {
        attempts,
        ..RetryPolicy::default()
    };
    Store::new(Pool::new(host.clone(), connections), policy, None)
}

/// Runs three tasks of one process: one acknowledges an update, one closes its channel and one
/// checks whether the update is acknowledged.
fn tower(rules: TowerOptions, connections: usize, attempts: u32) {
    shuttle::future::block_on(async move {
        let host = ShuttleHost::new(TOWER, Isolation::RepeatableRead);
        let store = store(&host, connections, attempts);
        let tower = Arc::new(Tower::new(rules));
        let ack = Ack {
            session: 1,
            seq: 2,
            last_applied: 2,
            channel: 1,
            height: 7,
        };
        let acks = {
            let tower = Arc::clone(&tower);
            let store = store.clone();
            host.spawn(async move { tower.ack_update(&store, ack).await })
        };
        let closes = {
            let tower = Arc::clone(&tower);
            let store = store.clone();
            host.spawn(async move { tower.mark_channel_closed(&store, 1, 100).await })
        };
        let requester = {
            let tower = Arc::clone(&tower);
            let store = store.clone();
            host.spawn(async move { tower.is_acked(&store, (1, 1), 7).await })
        };
        let acked = acks.join().await.expect("the task is not aborted");
        let _ = closes.join().await;
        let result = requester.join().await.expect("the task is not aborted");
        let stored = host.query_int("SELECT count(*) FROM tower_acked WHERE height = 7") == 1;
        assert!(acked.is_err() || stored, "acknowledged, and not stored");
        assert!(
            !matches!(result, Ok(true)) || stored,
            "told of what is not stored"
        );
        if rules.cache != CacheRule::PublishAfterCommit {
            // Filling the cache concurrently with an acknowledgment may leave the cache stale.
            return;
        }
        let later = tower.is_acked(&store, (1, 1), 7).await;
        assert!(
            later.is_err() || later == Ok(stored),
            "the cache differs from the database"
        );
    });
}

fn rules(cache: CacheRule, mutex: MutexOrder) -> TowerOptions {
    TowerOptions {
        cache,
        mutex,
        ..TowerOptions::default()
    }
}

#[test]
#[ignore = "long"]
fn cache_that_keeps_rolled_back_data_loses_the_ack() {
    assert_fails("acknowledged, and not stored", || {
        tower(rules(CacheRule::Keep, MutexOrder::Never), 3, 10);
    });
}

#[test]
#[ignore = "long"]
fn cache_that_exposes_uncommitted_data_reports_unstored_acks() {
    assert_fails("told of what is not stored", || {
        tower(rules(CacheRule::EvictEachAttempt, MutexOrder::Never), 3, 1);
    });
}

#[test]
#[ignore = "long"]
fn cache_published_after_commit_matches_the_database() {
    assert_passes(EXECUTIONS, || {
        tower(
            rules(CacheRule::PublishAfterCommit, MutexOrder::Never),
            3,
            10,
        );
    });
    assert_passes(EXECUTIONS, || {
        tower(
            rules(CacheRule::PublishAfterCommit, MutexOrder::Never),
            3,
            1,
        );
    });
}

#[test]
fn mutex_inside_a_transaction_deadlocks_with_the_pool() {
    assert_fails("deadlock", || {
        tower(
            rules(CacheRule::PublishAfterCommit, MutexOrder::InsideTransaction),
            1,
            10,
        );
    });
}

#[test]
fn mutex_before_the_connection_does_not_deadlock() {
    assert_passes(EXECUTIONS, || {
        tower(
            rules(CacheRule::PublishAfterCommit, MutexOrder::BeforeConnection),
            1,
            10,
        );
    });
}

#[test]
#[ignore = "run by .ci/deep"]
fn passing_tests_pass_in_many_executions() {
    let executions = crate::sample_size(DEEP_EXECUTIONS as u32) as usize;
    assert_passes(executions, || {
        tower(
            rules(CacheRule::PublishAfterCommit, MutexOrder::Never),
            3,
            10,
        );
    });
    assert_passes(executions, || {
        tower(
            rules(CacheRule::PublishAfterCommit, MutexOrder::Never),
            3,
            1,
        );
    });
    assert_passes(executions, || {
        tower(
            rules(CacheRule::PublishAfterCommit, MutexOrder::BeforeConnection),
            1,
            10,
        );
    });
    assert_passes(executions, || graph(true, 1));
}

/// Adds an edge while nodes without edges are being pruned.
fn graph(is_guarded: bool, processes: usize) {
    shuttle::future::block_on(async move {
        let setup = "
            CREATE TABLE graph_node (id bigint PRIMARY KEY);
            CREATE TABLE graph_edge (id bigint PRIMARY KEY, a bigint NOT NULL, b bigint NOT NULL);
            INSERT INTO graph_node VALUES (1), (2), (3);";
        let host = ShuttleHost::new(setup, Isolation::RepeatableRead);
        let graphs: Vec<_> = (0..2)
            .map(|process| process % processes)
            .map(|_| Arc::new(Graph::new(1, is_guarded)))
            .collect();
        let of = |task: usize| Arc::clone(&graphs[task % processes]);
        let adding = of(0);
        let pruning = of(1);
        let adds = {
            let store = store(&host, 2, 10);
            let edge = Edge { id: 1, a: 2, b: 3 };
            host.spawn(async move { adding.add_edge(&store, edge).await })
        };
        let prunes = {
            let store = store(&host, 2, 10);
            host.spawn(async move { pruning.prune_nodes(&store).await })
        };
        adds.join()
            .await
            .expect("the task is not aborted")
            .expect("the edge is added");
        prunes
            .join()
            .await
            .expect("the task is not aborted")
            .expect("pruning succeeds");
        let nodes = host.query_int("SELECT count(*) FROM graph_node WHERE id IN (2, 3)");
        assert_eq!(nodes, 2, "an edge without its nodes");
    });
}

#[test]
fn concurrent_pruning_leaves_dangling_edges() {
    assert_fails("an edge without its nodes", || graph(false, 1));
}

#[test]
fn graph_mutex_protects_one_process() {
    assert_passes(EXECUTIONS, || graph(true, 1));
}

#[test]
fn graph_mutex_does_not_protect_two_processes() {
    assert_fails("an edge without its nodes", || graph(true, 2));
}
