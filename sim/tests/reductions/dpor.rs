//! Checks that DPOR loses no outcome, in any order of choices. A step that never occurs in an
//! execution is in no race there, so these tests use programs in which one step disables another,
//! one program per rule.

use std::ops::Range;

use rowlock_engine::database::{Engine, Response};
use rowlock_explorer::toy::{Mutant, Toy};
use rowlock_explorer::{
    CommittedState, Explorer, InjectedBug, Monitor, MonitorResult, Observation, ObservationKind,
    ProcessSpec, Reductions, Worker,
};
use rowlock_model::schedule::Choice;
use rowlock_model::schedule::Granularity;
use rowlock_model::verdict::Bounds;
use rowlock_model::{DbError, Host as _, Isolation, Session as _, Task as _, Value};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_sqlite::Sqlite;

use super::compare_exactly;

/// The number of choice orders to try.
const ORDERS: u64 = 20;

/// Returns a process that runs `statements`. After an error it rolls back and ends.
fn process_running(name: &str, statements: &'static [&'static str]) -> ProcessSpec {
    ProcessSpec::new(name, move |mut worker: Worker| async move {
        let mut session = worker.session();
        for statement in statements {
            if session.execute(statement, &[]).await.is_err() {
                let _ = session.execute("ROLLBACK", &[]).await;
                break;
            }
        }
        Ok::<(), DbError>(())
    })
}

/// Returns a final state of the stateful search that DPOR loses in some choice order, if there is
/// one.
fn lost_outcome(explorer: impl Fn() -> Explorer, bug: InjectedBug) -> Option<String> {
    lost_outcome_in(0..ORDERS, explorer, bug)
}

/// Like `lost_outcome`, for the given choice orders.
fn lost_outcome_in(
    mut orders: Range<u64>,
    explorer: impl Fn() -> Explorer,
    bug: InjectedBug,
) -> Option<String> {
    let states = explorer().reductions(Reductions::NONE).outcomes();
    let states = states.expect("the exploration runs");
    orders.find_map(|salt| {
        let runs = explorer()
            .injected_bug(bug)
            .shuffled(salt)
            .dpor_outcomes(1_000_000);
        let runs = runs.expect("the exploration runs");
        let runs = runs.expect("the program is small enough");
        compare_exactly(&states, &runs, "DPOR").err()
    })
}

#[test]
#[ignore = "long"]
fn violation_disables_a_timer() {
    let statements = &[
        "BEGIN",
        "SELECT id FROM c WHERE v < 2 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
        "DELETE FROM b WHERE id = 1",
        "SELECT id FROM c WHERE v >= 1 FOR UPDATE",
        "COMMIT",
    ];
    // The final states differ in each session's last row count, which is part of the state once a
    // statement reads it.
    let explorer = || {
        Explorer::new(MySql::new(Flavor::MARIADB_10_11))
            .setup(
                "CREATE TABLE b (id INT PRIMARY KEY, v INT NOT NULL UNIQUE);
                 INSERT INTO b VALUES (1, 0), (2, 10);
                 CREATE TABLE c (id INT AUTO_INCREMENT PRIMARY KEY, v INT NOT NULL, KEY v (v));
                 INSERT INTO c (v) VALUES (0), (10)",
            )
            .never("a valid count", "SELECT 1 FROM DUAL WHERE ROW_COUNT() < -1")
            .add(
                process_running("client", statements)
                    .isolation(Isolation::ReadCommitted)
                    .count(2),
            )
            .no_deadlock()
            .granularity(Granularity::Statement)
            .bounds(Bounds {
                clock: 1,
                ..Bounds::default()
            })
    };
    assert_eq!(lost_outcome(explorer, InjectedBug::Nothing), None);
    assert!(lost_outcome(explorer, InjectedBug::EarlyEnd).is_some());
}

#[test]
#[ignore = "long"]
fn last_process_to_finish_disables_clock_advances() {
    let explorer = || {
        Explorer::new(MySql::new(Flavor::MYSQL))
            .setup(
                "CREATE TABLE lease (until DATETIME);
                 CREATE TABLE log (at DATETIME)",
            )
            .add(process_running("logs", &["INSERT INTO log VALUES (NOW())"]))
            .add(process_running(
                "leases",
                &["INSERT INTO lease VALUES ('2035-01-01 00:00:00')"],
            ))
            .granularity(Granularity::Statement)
            .allow_no_contention()
            .bounds(Bounds {
                clock: 1,
                ..Bounds::default()
            })
    };
    assert_eq!(lost_outcome(explorer, InjectedBug::Nothing), None);
    assert!(lost_outcome(explorer, InjectedBug::Deadlines).is_some());
}

/// A monitor that checks that a running job can still be completed when its completion is
/// requested.
struct DoneInTime;

impl DoneInTime {
    fn is_started(observation: &Observation<'_>) -> bool {
        observation.name == "runs"
            && matches!(observation.choice, Choice::Step(_, request) if request.0 == 2)
    }

    fn is_late(observation: &Observation<'_>) -> bool {
        let ObservationKind::Statement {
            response: Some(Response::Exec(Ok(result))),
            ..
        } = observation.kind
        else {
            return false;
        };
        observation.name == "ends" && result.affected == 0
    }
}

impl Monitor for DoneInTime {
    type State = bool;

    fn name(&self) -> &str {
        "done in time"
    }

    fn initial_state(&self) -> bool {
        false
    }

    fn observe(
        &self,
        running: &mut bool,
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        *running |= DoneInTime::is_started(observation);
        if *running && DoneInTime::is_late(observation) {
            MonitorResult::Violated("its lease had ended".to_owned())
        } else {
            MonitorResult::Ok
        }
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        !DoneInTime::is_started(observation) && !DoneInTime::is_late(observation)
    }
}

/// One session closes while its job is running, and another marks the job as done.
pub(crate) fn lease(mutant: Mutant) -> Explorer {
    let runs = |mut worker: Worker| async move {
        let mut session = worker.session();
        for text in ["claim", "update $1", "commit"] {
            session.execute(text, &[Value::Int(0)]).await?;
        }
        session.close().await
    };
    let ends = |mut worker: Worker| async move {
        let mut session = worker.session();
        session
            .execute("call done($1)", &[Value::Int(0)])
            .await
            .map(|_| ())
    };
    Explorer::new(Toy::new(1).with(mutant))
        .process("runs", runs)
        .process("ends", ends)
}

#[test]
#[ignore = "long"]
fn completing_a_job_disables_its_lease_expiry() {
    // The session that holds the lease is gone and has no step left that could be in a race.
    let explorer = || lease(Mutant::DoneWithoutOwner).monitor(DoneInTime);
    assert_eq!(lost_outcome(explorer, InjectedBug::Nothing), None);
    assert!(lost_outcome(explorer, InjectedBug::DisabledSteps).is_some());
}

#[test]
#[ignore = "long"]
fn session_resumes_before_or_after_a_sibling_sessions_request() {
    // The locked row shows that the first session is blocked. Without it, the session might simply
    // have sent its statement later. A timeout would be another way to the same outcome.
    let both = |mut worker: Worker| async move {
        let host = worker.host.clone();
        let mut first = worker.session();
        let mut second = worker.session();
        let waits = host.spawn(async move {
            let text = "INSERT INTO log SELECT GET_LOCK('x', -1) FROM t";
            first.execute(text, &[]).await.map(|_| ())
        });
        if !second
            .execute("SELECT n FROM log", &[])
            .await?
            .rows
            .is_empty()
        {
            second.execute("INSERT INTO seen VALUES (1)", &[]).await?;
        }
        let _ = waits.join().await;
        Ok::<(), DbError>(())
    };
    let holds = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.execute("SELECT GET_LOCK('x', -1)", &[]).await?;
        let free = "SELECT id FROM t FOR UPDATE SKIP LOCKED";
        if session.execute(free, &[]).await?.rows.is_empty() {
            session.execute("SELECT RELEASE_LOCK('x')", &[]).await?;
        }
        Ok::<(), DbError>(())
    };
    let explorer = || {
        Explorer::new(MySql::new(Flavor::MYSQL))
            .setup(
                "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1);
                 CREATE TABLE log (n INT); CREATE TABLE seen (n INT)",
            )
            .add(ProcessSpec::new("both", both).sessions(2))
            .process("holds", holds)
            // With preemptions, the same outcome can be reached in another way.
            .granularity(Granularity::Statement)
            .allow_blocked_forever()
    };
    assert_eq!(lost_outcome(explorer, InjectedBug::Nothing), None);
    assert!(lost_outcome(explorer, InjectedBug::Sessions).is_some());
}

/// Runs two transactions that lock rows in opposite order, with two kinds of fault. They send a
/// rollback after any error, even on a terminated session.
fn check_faults<D: Engine + Clone>(database: impl Fn() -> D) {
    let up = &[
        "BEGIN",
        "UPDATE t SET v = v + 1 WHERE id = 1",
        "UPDATE t SET v = v + 1 WHERE id = 2",
        "COMMIT",
    ];
    let down = &[
        "BEGIN",
        "UPDATE t SET v = v * 2 WHERE id = 2",
        "UPDATE t SET v = v * 2 WHERE id = 1",
    ];
    let one = 1;
    let none = Bounds::default();
    let bounds = [
        Bounds {
            cancels: one,
            crashes: one,
            ..none.clone()
        },
        Bounds {
            cancels: one,
            kills: one,
            ..none.clone()
        },
        Bounds {
            kills: one,
            clock: one,
            ..none
        },
    ];
    for (salt, bounds) in (0..).zip(bounds) {
        let explorer = || {
            Explorer::new(database())
                .setup("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 3), (2, 3)")
                .add(process_running("up", up).cancellable())
                .add(process_running("down", down).cancellable())
                .allow_blocked_forever()
                .bounds(bounds.clone())
        };
        assert_eq!(
            lost_outcome_in(salt..salt + 1, explorer, InjectedBug::Nothing),
            None,
            "{bounds:?}"
        );
    }
}

#[test]
#[ignore = "long"]
fn faults_of_two_kinds_on_each_server() {
    check_faults(|| MySql::new(Flavor::MYSQL));
    check_faults(|| MySql::new(Flavor::MARIADB_11_8));
    check_faults(Postgres::default);
    check_faults(Sqlite::default);
}
