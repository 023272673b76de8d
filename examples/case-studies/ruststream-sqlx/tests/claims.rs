//! Checks each way in which ruststream-sqlx claims a job, and a control for it that must be violated.

use std::time::Duration;

use rowlock::{Database, Explorer, Outcome};
use ruststream_sqlx_case_study::{Service, mysql, postgres, sqlite};

/// A little longer than the crate's default lease of 30 seconds.
const LONGEST_PAUSE: Duration = Duration::from_secs(35);

const DELIVERED_ONCE: &str = "delivered once";
const HANDLED_AT_MOST_ONCE: &str = "handled at most once";

#[derive(Clone, Copy, serde::Deserialize, serde::Serialize)]
enum Server {
    Postgres,
    MySql,
    Sqlite,
}

/// Runs a service until it finds no more jobs, and then shuts it down gracefully.
async fn worker(db: Database, (server, kind): (Server, Service)) -> Result<(), String> {
    let service = match server {
        Server::Postgres => postgres::service(db.url(), kind),
        Server::MySql => mysql::service(db.url(), kind),
        Server::Sqlite => sqlite::service(db.url(), kind),
    };
    let result = service.run_until(db.idle()).await;
    result.map_err(|error| error.to_string())
}

/// Returns a check of a queue with the jobs 1 to `jobs`. At every moment, each job must be either in
/// the queue or delivered once. Some run must deliver them all, so doing nothing does not pass.
fn queue(server: Server, jobs: u32) -> Explorer {
    let (explorer, timestamp) = match server {
        Server::Postgres => (rowlock::postgres(), "timestamptz"),
        Server::MySql => (rowlock::mysql(), "DATETIME"),
        Server::Sqlite => (rowlock::sqlite(), "DATETIME"),
    };
    let rows: Vec<String> = (1..=jobs).map(|id| format!("({id})")).collect();
    explorer
        .setup(format!(
            "CREATE TABLE job (id BIGINT PRIMARY KEY, locked_until {timestamp})"
        ))
        .setup("CREATE TABLE delivery (job_id BIGINT NOT NULL)")
        .setup(format!("INSERT INTO job (id) VALUES {}", rows.join(", ")))
        .never(
            DELIVERED_ONCE,
            "SELECT job_id FROM delivery GROUP BY job_id HAVING count(*) > 1",
        )
        .never(
            "no job is lost",
            format!(
                "SELECT count(*) FROM (SELECT id FROM job UNION SELECT job_id FROM delivery) AS known \
                 HAVING count(*) < {jobs}"
            ),
        )
        .sometimes(
            "all jobs are delivered",
            format!("SELECT count(*) FROM delivery HAVING count(*) = {jobs}"),
        )
}

/// Returns a check of two workers of the same kind.
fn two_workers(server: Server, kind: Service, jobs: u32) -> Explorer {
    let queue = queue(server, jobs);
    queue.client_with("worker", (server, kind), worker).count(2)
}

/// The queue need not be drained: the other worker may have stopped before the crash released a row.
fn row_lock(server: Server) -> Outcome {
    two_workers(server, Service::RowLock, 2)
        .faults("delay,crash")
        .assert_holds()
}

/// A crash after the delivery has committed releases the row, so the other worker delivers it again.
fn row_lock_control(server: Server) -> Outcome {
    two_workers(server, Service::RowLockWithoutTransaction, 1)
        .faults("delay,crash")
        .confirm()
        .assert_violated(DELIVERED_ONCE)
}

fn lease(server: Server) -> Outcome {
    two_workers(server, Service::Lease, 1)
        .max_delay(LONGEST_PAUSE)
        .assert_holds()
}

/// A worker that pauses for longer than its lease runs its handler although another has taken the job.
fn lease_control(server: Server) -> Outcome {
    two_workers(server, Service::Lease, 1)
        .max_delay(LONGEST_PAUSE)
        .at_most_once(HANDLED_AT_MOST_ONCE, "job * handled")
        .confirm()
        .assert_violated(HANDLED_AT_MOST_ONCE)
}

fn advisory_lock(server: Server) -> Outcome {
    two_workers(server, Service::AdvisoryLock, 2)
        .at_most_once(HANDLED_AT_MOST_ONCE, "job * handled")
        .at_end("the queue is drained", "SELECT id FROM job")
        .assert_holds()
}

/// Two releases that name the lock differently do not exclude each other.
fn advisory_lock_control(server: Server) -> Outcome {
    queue(server, 1)
        .client_with("old", (server, Service::AdvisoryLock), worker)
        .client_with("new", (server, Service::RenamedAdvisoryLock), worker)
        .confirm()
        .assert_violated(DELIVERED_ONCE)
}

/// An advisory lock belongs to a session, so it needs a direct connection. Behind a transaction
/// pooler, both workers can take the lock on the same server connection.
#[test]
fn advisory_lock_behind_a_pooler() {
    let outcome = two_workers(Server::Postgres, Service::AdvisoryLock, 1)
        .pooler(2)
        .confirm()
        .assert_violated(DELIVERED_ONCE);
    print_cost(&outcome);
}

/// A row lock ends with its transaction, so a pooler does not affect it.
#[test]
fn row_lock_behind_a_pooler() {
    let outcome = two_workers(Server::Postgres, Service::RowLock, 2)
        .pooler(2)
        .assert_holds();
    print_cost(&outcome);
}

/// SQLite has no advisory locks, so the crate keeps them in the memory of each process.
#[test]
fn advisory_lock_on_sqlite() {
    print_cost(
        &two_workers(Server::Sqlite, Service::AdvisoryLock, 1).assert_violated(DELIVERED_ONCE),
    );
}

#[test]
fn lease_on_sqlite() {
    let outcome = two_workers(Server::Sqlite, Service::Lease, 1)
        .faults("none")
        .at_most_once(HANDLED_AT_MOST_ONCE, "job * handled")
        .at_end("the queue is drained", "SELECT id FROM job")
        .assert_holds();
    print_cost(&outcome);
}

/// As on a server, a worker runs its handler although another has taken over its expired lease.
#[test]
fn expired_lease_on_sqlite() {
    let outcome = two_workers(Server::Sqlite, Service::Lease, 1)
        .faults("delay=1")
        .at_most_once(HANDLED_AT_MOST_ONCE, "job * handled")
        .assert_violated(HANDLED_AT_MOST_ONCE);
    print_cost(&outcome);
}

/// Makes a module of each check, with a test for each server. `--nocapture` shows what it cost.
macro_rules! on_both_servers {
    ($($check:ident),+) => {$(
        mod $check {
            #[test]
            fn postgres() {
                super::print_cost(&super::$check(super::Server::Postgres));
            }

            #[test]
            fn mysql() {
                super::print_cost(&super::$check(super::Server::MySql));
            }
        }
    )+};
}

fn print_cost(outcome: &Outcome) {
    println!(
        "{} program runs, {} states",
        outcome.program_runs, outcome.states
    );
}

on_both_servers!(
    row_lock,
    row_lock_control,
    lease,
    lease_control,
    advisory_lock,
    advisory_lock_control
);

/// Prints how often a service that never exits handles a leased job under each kind of fault.
#[test]
fn contract() {
    rowlock::postgres()
        .setup("CREATE TABLE job (id BIGINT PRIMARY KEY, locked_until timestamptz)")
        .setup("CREATE TABLE delivery (job_id BIGINT NOT NULL)")
        .client("worker", |db| async move {
            let service = postgres::service(db.url(), Service::Lease);
            service.run().await.map_err(|error| error.to_string())
        })
        .count(2)
        .enqueue("INSERT INTO job (id) VALUES ({n})")
        .handled("job {n} handled")
        .assert_no_violation();
}
