//! Soak tests of the claim library on `SqlxHost`, its production host.
//!
//! Each worker is a separate process that serves [one queue for each kind of handler](queue). While
//! the workers run, a test [injects faults](faults): it kills the workers, terminates their
//! sessions, kills and restarts the server, and makes the server read-only for a while. SQLite has
//! no server, so only its workers are killed. A worker must survive every fault but its own death.
//! Afterward, an [audit] checks that no job was lost and that no handler has committed twice.
//!
//! A test waits until every job is finished, so a job that can never be claimed makes it hang.

mod audit;
mod config;
mod database;
mod event;
mod faults;
mod fleet;
mod handlers;
mod queue;
pub(super) mod worker;

use std::time::{Duration, Instant};

use libtest_mimic::Trial;
use rowlock_claims::claim::{ClaimStrategy, Mutation};
use rowlock_model::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::needs::needs;
use rowlock_testing::{deep, long_if};

use super::TestResult;
use audit::{Defect, audit};
use config::WorkerConfig;
use database::Database;
use faults::{Faults, Plan};
use fleet::{Fleet, Phase};
use queue::Queue;

/// The number of jobs that the deep tests on servers must handle together.
const DEEP_JOBS: usize = 100_000;

/// The number of times that the deep tests must restart a server together.
const DEEP_RESTARTS: usize = 20;

const SERVERS: [Dialect; 3] = [Dialect::Postgres, Dialect::MySql, Dialect::MariaDb];

const STRATEGIES: [(&str, ClaimStrategy); 3] = [
    ("row_lock", ClaimStrategy::RowLock),
    ("lease", ClaimStrategy::Lease),
    ("advisory", ClaimStrategy::Advisory),
];

/// The subject of a soak test.
#[derive(Clone, Copy)]
struct Soak {
    name: &'static str,
    dialect: Dialect,
    strategy: ClaimStrategy,
    /// Whether SQLite uses a write-ahead log instead of a rollback journal.
    wal: bool,
}

/// Returns a short and a deep test for each claim strategy on each database that supports it, and
/// the other tests that use worker processes.
pub(super) fn trials(found: &[Installed]) -> Vec<Trial> {
    let mut trials = Vec::new();
    for soak in Soak::all() {
        let trial = |prefix: &str, plan: Plan| {
            let name = format!("live::{}::{prefix}_{}", soak.dialect.name(), soak.name);
            let trial = Trial::test(name.clone(), move || soak.run(&name, plan));
            needs(trial, soak.dialect, found)
        };
        // MySQL and MariaDB take seconds to start and to recover, and one test covers most of SQLite.
        let is_long = soak.dialect != Dialect::Postgres && !soak.wal;
        trials.push(long_if(is_long, trial("soak", Plan::SHORT)));
        trials.push(deep(trial("deep_soak", soak.deep_plan())));
    }
    let name = "live::postgres::soak_notices_a_mistake";
    let trial = Trial::test(name, detects_injected_bugs);
    trials.push(needs(trial, Dialect::Postgres, found));
    let name = "live::sqlite::two_processes_on_one_file";
    trials.push(Trial::test(name, two_processes_on_one_file));
    trials
}

impl Soak {
    fn all() -> Vec<Soak> {
        let mut soaks = Vec::new();
        for dialect in SERVERS {
            soaks.extend(STRATEGIES.map(|(name, strategy)| Soak {
                name,
                dialect,
                strategy,
                wal: false,
            }));
        }
        let on_sqlite = [
            ("lease", ClaimStrategy::Lease, false),
            ("lease_wal", ClaimStrategy::Lease, true),
            ("advisory", ClaimStrategy::Advisory, false),
        ];
        soaks.extend(on_sqlite.map(|(name, strategy, wal)| Soak {
            name,
            dialect: Dialect::Sqlite,
            strategy,
            wal,
        }));
        soaks
    }

    /// Returns the plan of the deep test. The tests on servers have equal shares of [`DEEP_JOBS`]
    /// and [`DEEP_RESTARTS`].
    fn deep_plan(self) -> Plan {
        let shares = SERVERS.len() * STRATEGIES.len();
        Plan {
            rounds: DEEP_RESTARTS.div_ceil(shares),
            kills: 6,
            jobs: match self.dialect {
                Dialect::Sqlite => 2_000,
                _ => DEEP_JOBS.div_ceil(shares),
            },
            jobs_between_kills: 100,
        }
    }

    fn run(self, name: &str, plan: Plan) -> TestResult {
        let started = Instant::now();
        let mut database = Database::create(self.dialect)?;
        if self.wal {
            database.run("PRAGMA journal_mode = WAL");
        }
        let mut config = WorkerConfig::new(&database, self.strategy);
        let mut processes = 2;
        // Advisory locks on SQLite are local to a process, so the rivals must be tasks of one worker.
        if self.dialect == Dialect::Sqlite && self.strategy == ClaimStrategy::Advisory {
            config.tasks *= processes;
            processes = 1;
        }
        let mut fleet = Fleet::start(database, config, processes);
        let faults = Faults::inject(&mut fleet, plan)?;
        fleet.finish()?;
        let findings = audit(&mut fleet);
        if !findings.is_empty() {
            return Err(format!("the audit has failed: {findings:?}").into());
        }
        assert!(fleet.total_jobs() >= plan.jobs);
        if fleet.database.has_server() {
            assert_eq!(faults.restarts, plan.rounds);
        }
        let seconds = started.elapsed().as_secs_f64();
        println!("{name}: {fleet}; {faults}; {seconds:.1} s");
        Ok(())
    }
}

/// The audit reports the duplicates that claims without a lock cause. It also reports a job that was
/// finished without its handler, or with only one of the handler's writes.
fn detects_injected_bugs() -> TestResult {
    let database = Database::create(Dialect::Postgres)?;
    let mut config = WorkerConfig::new(&database, ClaimStrategy::RowLock);
    config.mutation = Some(Mutation::ClaimWithoutLock);
    let mut fleet = Fleet::start(database, config, 2);
    let has = |fleet: &mut Fleet, queue, defect| {
        let mut findings = audit(fleet).into_iter();
        findings.any(|finding| finding.queue == queue && finding.defect == defect)
    };
    while !has(&mut fleet, Queue::Plain, Defect::SettledTwice)
        || !has(&mut fleet, Queue::Session, Defect::CommittedTwice)
    {
        fleet.wait_for_jobs(50)?;
    }
    fleet.finish()?;
    for queue in Queue::ALL {
        assert!(!has(&mut fleet, queue, Defect::Lost), "{queue:?}");
        let table = queue.table_name();
        let damage = if queue.is_transactional() {
            format!("DELETE FROM {table}_effect WHERE id = 1 AND part = 2")
        } else if queue.deletes_jobs() {
            fleet.add_jobs(queue, 1);
            format!("DELETE FROM {table}")
        } else {
            fleet.add_jobs(queue, 1);
            format!("UPDATE {table} SET done_at = now() WHERE done_at IS NULL")
        };
        fleet.database.run(&damage);
        assert!(has(&mut fleet, queue, Defect::Lost), "{queue:?}");
    }
    Ok(())
}

/// With two processes on one SQLite file, the lease strategy provides mutual exclusion and the
/// advisory strategy does not.
fn two_processes_on_one_file() -> TestResult {
    for (strategy, expected) in [(ClaimStrategy::Lease, 1), (ClaimStrategy::Advisory, 2)] {
        let database = Database::create(Dialect::Sqlite)?;
        let mut config = WorkerConfig::new(&database, strategy);
        // Neither the handler nor the lease ends during the test.
        config.handler_duration = Duration::from_hours(24);
        config.lease = Duration::from_hours(24);
        config.tasks = 1;
        let mut fleet = Fleet::start(database, config, 2);
        fleet.add_jobs(Queue::of_task(0), 1);
        let handling = |fleet: &Fleet| {
            let tasks = fleet.tasks();
            tasks.filter(|task| task.phase == Phase::Handling).count()
        };
        let claims = |fleet: &Fleet| fleet.tasks().map(|task| task.claims).sum::<usize>();
        while handling(&fleet) < expected {
            fleet.read_events()?;
        }
        // A worker that has not got the row keeps trying to claim it.
        let enough = claims(&fleet) + 20;
        while handling(&fleet) < 2 && claims(&fleet) < enough {
            fleet.read_events()?;
        }
        assert_eq!(handling(&fleet), expected, "{strategy:?}");
    }
    Ok(())
}
