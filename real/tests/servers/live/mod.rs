//! Tests of the drivers, the harnesses and the claim library on live servers.

mod blocking;
mod builtins;
mod claim_strategies;
mod claims;
mod clock;
mod errors;
mod guard;
mod mariadb;
mod mysql_harness;
mod pooler;
mod production;
mod reduction;
mod sandbox;
mod server_clock;
mod servers;
mod session_traits;
mod soak;
mod specs;
mod sqlite;
mod trials;
mod values;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use libtest_mimic::{Failed, Trial};
use rowlock_model::{Dialect, Host, PostgresVersion, QueryResult, ServerVersion, Session, Value};
use rowlock_real::server::{Flavor, Installed, PostgresServer};
use rowlock_real::{DeadlockTimeouts, LiveHarness, LiveHost, LiveSession};
use rowlock_testing::long_if;
use rowlock_testing::needs::{needs, needs_pooler, needs_version};

/// The result of a test.
type TestResult = Result<(), Failed>;

/// A named test.
type Test = (&'static str, fn() -> TestResult);

/// The version from which the simulator's lists of built-in names and the expected output of its own
/// specs were recorded.
const RECORDED_POSTGRES: ServerVersion = ServerVersion::Postgres(PostgresVersion::V15);

/// How often a test checks a condition that it waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The value of a timeout that must not expire on any machine, such as SQLite's busy timeout.
const NO_TIMEOUT: Duration = Duration::from_hours(1);

/// Some tests start this binary as a child process, with a role in an environment variable. Runs
/// that role, if there is one, and returns whether there was.
pub(crate) fn run_as_child() -> bool {
    if let Ok(end) = std::env::var(servers::HOLD_SERVER) {
        servers::hold_server(&end);
    } else if let Ok(order) = std::env::var(soak::worker::WORKER) {
        soak::worker::run(&order);
    } else {
        return false;
    }
    true
}

pub(crate) fn trials(found: &[Installed]) -> Vec<Trial> {
    let on_postgres = [
        values::TESTS,
        errors::TESTS,
        session_traits::TESTS,
        blocking::TESTS,
        servers::TESTS,
        claims::TESTS,
        guard::TESTS,
    ];
    let mut trials = sandbox::trials(found);
    trials.extend(production::trials(found));
    trials.extend(reduction::trials(found));
    trials.extend(server_clock::trials(found));
    trials.extend(trials::trials(found));
    trials.extend(specs::trials(found));
    for (name, test) in on_postgres.concat() {
        let trial = Trial::test(format!("live::postgres::{name}"), test);
        trials.push(needs(trial, Dialect::Postgres, found));
    }
    for (name, test) in builtins::TESTS {
        let trial = Trial::test(format!("live::postgres::{name}"), test);
        trials.push(needs_version(trial, RECORDED_POSTGRES, found));
    }
    for (name, test) in pooler::TESTS {
        let trial = Trial::test(format!("live::postgres::{name}"), test);
        let trial = needs(trial, Dialect::Postgres, found);
        trials.push(needs_pooler(trial, true));
    }
    for (name, test) in sqlite::TESTS {
        trials.push(Trial::test(format!("live::sqlite::{name}"), test));
    }
    for flavor in [Flavor::MariaDb, Flavor::MySql] {
        let (dialect, directory) = match flavor {
            Flavor::MariaDb => (Dialect::MariaDb, "mariadb"),
            Flavor::MySql => (Dialect::MySql, "mysql"),
        };
        for (name, test) in [mariadb::TESTS, mysql_harness::TESTS].concat() {
            let trial = Trial::test(format!("live::{directory}::{name}"), move || test(flavor));
            trials.push(on_server(trial, dialect, found));
        }
    }
    for (dialect, directory) in [
        (Dialect::Postgres, "postgres"),
        (Dialect::MySql, "mysql"),
        (Dialect::MariaDb, "mariadb"),
        (Dialect::Sqlite, "sqlite"),
    ] {
        for (name, test) in claim_strategies::TESTS {
            let run = move || test(&claim_strategies::test_database(dialect, name));
            let trial = Trial::test(format!("live::{directory}::{name}"), run);
            trials.push(on_server(trial, dialect, found));
        }
    }
    trials.extend(soak::trials(found));
    trials
}

/// Marks one of several trials that run the same test on each kind of server. The one on MariaDB is
/// long, because the one on MySQL covers nearly the same code.
fn on_server(trial: Trial, dialect: Dialect, found: &[Installed]) -> Trial {
    long_if(dialect == Dialect::MariaDb, needs(trial, dialect, found))
}

/// Stops the servers that these tests share.
pub(crate) fn stop_servers() {
    *SHARED.lock().unwrap_or_else(PoisonError::into_inner) = None;
    mariadb::stop_servers();
    mysql_harness::stop();
}

static SHARED: Mutex<Option<Arc<PostgresServer>>> = Mutex::new(None);

/// Returns the server that these tests share, starting it if necessary.
fn shared_server() -> Arc<PostgresServer> {
    let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
    let server = shared.get_or_insert_with(|| {
        let server = PostgresServer::start().expect("a throwaway server starts");
        Arc::new(server)
    });
    Arc::clone(server)
}

/// Runs a future on a new Tokio runtime.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Runtime::new()
        .expect("threads can be started")
        .block_on(future)
}

/// Opens a session in the `postgres` database of the shared server. Tests use temporary tables
/// there.
async fn session() -> LiveSession {
    LiveHost::new("test", shared_server().target("postgres"))
        .connect()
        .await
        .expect("the shared server accepts sessions")
}

/// Runs a statement that must succeed.
async fn run(session: &mut LiveSession, sql: &str) -> QueryResult {
    match session.execute(sql, &[]).await {
        Ok(result) => result,
        Err(error) => panic!("{sql}: {error}"),
    }
}

/// Waits until a query returns a row.
async fn wait_for_row(session: &mut LiveSession, sql: &str) {
    while run(session, sql).await.rows.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Creates a harness with its own database and runs `setup` in it.
fn new_harness(setup: &str) -> LiveHarness {
    use rowlock_scenarios::harness::Harness;
    let mut stage =
        LiveHarness::on_server(shared_server(), DeadlockTimeouts::default()).expect("a stage");
    stage.reset(&[setup.to_owned()]).expect("an empty database");
    stage
}

/// Runs more statements than a session keeps prepared, and one that is larger than a socket's buffer.
async fn run_many_statements(session: &mut LiveSession, placeholder: &str) -> TestResult {
    for n in (0..120).chain(0..120) {
        let sql = format!("SELECT {n} + {placeholder}");
        let sum = session.execute(&sql, &[Value::Int(1)]).await?;
        assert_eq!(sum.scalar(), Some(&Value::Int(n + 1)));
    }
    let large = [Value::text("x".repeat(1 << 20))];
    let sql = format!("SELECT {placeholder}");
    assert!(session.execute(&sql, &large).await?.scalar() == Some(&large[0]));
    Ok(())
}
