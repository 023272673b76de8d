//! Run by run nothing is lost either, in whichever order choices are tried. What never happens in a run is in
//! no race there: here are programs in which one step keeps another from happening, a program for each rule.

use std::ops::Range;

use rowlock_engine::database::{Answer, Engine};
use rowlock_explorer::toy::{Mutant, Toy};
use rowlock_explorer::{
    Broken, Explorer, Inspect, Monitor, ProcessSpec, Reductions, Remark, Seen, What, Worker,
};
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Bounds;
use rowlock_model::{DbError, Host as _, Isolation, Session as _, Task as _, Value};
use rowlock_mysql::InnoDb;
use rowlock_mysql::flavor::Flavour;
use rowlock_postgres::Postgres;
use rowlock_sqlite::Sqlite;

use super::compare_exactly;

/// Orders in which the choices of each state are tried.
const ORDERS: u64 = 20;

/// A process that sends these statements; after an error it rolls back and is done.
fn sends(name: &str, statements: &'static [&'static str]) -> ProcessSpec {
    ProcessSpec::new(name, move |mut worker: Worker| async move {
        let mut session = worker.session();
        for statement in statements {
            if session.exec(statement, &[]).await.is_err() {
                let _ = session.exec("ROLLBACK", &[]).await;
                break;
            }
        }
        Ok::<(), DbError>(())
    })
}

/// What the runs lose of the ends of all states, if anything, in some of many orders.
fn lost(explorer: impl Fn() -> Explorer, broken: Broken) -> Option<String> {
    lost_in(0..ORDERS, explorer, broken)
}

/// The same in these orders.
fn lost_in(
    mut orders: Range<u64>,
    explorer: impl Fn() -> Explorer,
    broken: Broken,
) -> Option<String> {
    let states = explorer().reductions(Reductions::NONE).survey();
    let states = states.expect("it can be explored");
    orders.find_map(|salt| {
        let runs = explorer().broken(broken).shuffled(salt).traces(1_000_000);
        let runs = runs.expect("it can be explored");
        let runs = runs.expect("it is a small program");
        compare_exactly(&states, &runs, "run by run").err()
    })
}

#[test]
fn a_violation_keeps_a_timer_from_going_off() {
    let statements = &[
        "BEGIN",
        "SELECT id FROM c WHERE v < 2 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
        "DELETE FROM b WHERE id = 1",
        "SELECT id FROM c WHERE v >= 1 FOR UPDATE",
        "COMMIT",
    ];
    // The ends differ in what the sessions were told last, which counts once somebody asks for it.
    let explorer = || {
        Explorer::new(InnoDb::new(Flavour::MARIADB_10_11))
            .setup(
                "CREATE TABLE b (id INT PRIMARY KEY, v INT NOT NULL UNIQUE);
                 INSERT INTO b VALUES (1, 0), (2, 10);
                 CREATE TABLE c (id INT AUTO_INCREMENT PRIMARY KEY, v INT NOT NULL, KEY v (v));
                 INSERT INTO c (v) VALUES (0), (10);
                 SELECT ROW_COUNT()",
            )
            .add(
                sends("client", statements)
                    .isolation(Isolation::ReadCommitted)
                    .count(2),
            )
            .no_deadlock()
            .bounds(Bounds {
                clock: 1,
                ..Bounds::default()
            })
    };
    assert_eq!(lost(explorer, Broken::Nothing), None);
    assert!(lost(explorer, Broken::CutShort).is_some());
}

#[test]
fn the_last_one_to_end_keeps_the_clock_from_moving() {
    let explorer = || {
        Explorer::new(InnoDb::new(Flavour::MYSQL))
            .setup(
                "CREATE TABLE lease (until DATETIME);
                 CREATE TABLE log (at DATETIME)",
            )
            .add(sends("logs", &["INSERT INTO log VALUES (NOW())"]))
            .add(sends(
                "leases",
                &["INSERT INTO lease VALUES ('2035-01-01 00:00:00')"],
            ))
            .without_contention()
            .bounds(Bounds {
                clock: 1,
                ..Bounds::default()
            })
    };
    assert_eq!(lost(explorer, Broken::Nothing), None);
    assert!(lost(explorer, Broken::Instants).is_some());
}

/// A job that was running is done when it is asked to be.
struct DoneInTime;

impl DoneInTime {
    fn runs(seen: &Seen<'_>) -> bool {
        seen.name == "runs" && matches!(seen.choice, Choice::Step(_, request) if request.0 == 2)
    }

    fn comes_late(seen: &Seen<'_>) -> bool {
        let What::Statement {
            answer: Some(Answer::Exec(Ok(reply))),
            ..
        } = seen.what
        else {
            return false;
        };
        seen.name == "ends" && reply.affected == 0
    }
}

impl Monitor for DoneInTime {
    type State = bool;

    fn name(&self) -> &str {
        "done in time"
    }

    fn start(&self) -> bool {
        false
    }

    fn see(&self, running: &mut bool, seen: &Seen<'_>, _: &mut Inspect<'_>) -> Remark {
        *running |= DoneInTime::runs(seen);
        match *running && DoneInTime::comes_late(seen) {
            true => Remark::Violated("its lease had ended".to_owned()),
            false => Remark::Fine,
        }
    }

    fn ignores(&self, seen: &Seen<'_>) -> bool {
        !DoneInTime::runs(seen) && !DoneInTime::comes_late(seen)
    }
}

/// A session that ends while its job runs, and another one that says that the job is done.
pub(crate) fn lease(mutant: Mutant) -> Explorer {
    let runs = |mut worker: Worker| async move {
        let mut session = worker.session();
        for text in ["claim", "update $1", "commit"] {
            session.exec(text, &[Value::Int(0)]).await?;
        }
        session.close().await
    };
    let ends = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.exec("done $1", &[Value::Int(0)]).await.map(|_| ())
    };
    Explorer::new(Toy::new(1).with(mutant))
        .process("runs", runs)
        .process("ends", ends)
}

#[test]
fn whoever_ends_a_job_keeps_its_lease_from_running_out() {
    // The session whose lease it is has gone, and does nothing that could be in a race.
    let explorer = || lease(Mutant::DoneWithoutOwner).monitor(DoneInTime);
    assert_eq!(lost(explorer, Broken::Nothing), None);
    assert!(lost(explorer, Broken::KeptFrom).is_some());
}

#[test]
fn a_session_goes_on_before_or_after_what_its_process_asks_on_another_one() {
    // A row that is locked shows that the first session waits: otherwise it could as well have asked later.
    let both = |mut worker: Worker| async move {
        let host = worker.host.clone();
        let (mut first, mut second) = (worker.session(), worker.session());
        let waits = host.spawn(async move {
            let text = "INSERT INTO log SELECT GET_LOCK('x', 100) FROM t";
            first.exec(text, &[]).await.map(|_| ())
        });
        if !second.exec("SELECT n FROM log", &[]).await?.rows.is_empty() {
            second.exec("INSERT INTO seen VALUES (1)", &[]).await?;
        }
        let _ = waits.join().await;
        Ok::<(), DbError>(())
    };
    let holds = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.exec("SELECT GET_LOCK('x', 100)", &[]).await?;
        let free = "SELECT id FROM t FOR UPDATE SKIP LOCKED";
        if session.exec(free, &[]).await?.rows.is_empty() {
            session.exec("SELECT RELEASE_LOCK('x')", &[]).await?;
        }
        Ok::<(), DbError>(())
    };
    let explorer = || {
        Explorer::new(InnoDb::new(Flavour::MYSQL))
            .setup(
                "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1);
                 CREATE TABLE log (n INT); CREATE TABLE seen (n INT)",
            )
            .add(ProcessSpec::new("both", both).sessions(2))
            .process("holds", holds)
            .may_hang()
    };
    assert_eq!(lost(explorer, Broken::Nothing), None);
    assert!(lost(explorer, Broken::Sessions).is_some());
}

/// Two transactions that meet in the other order, while two kinds of faults may hit them. They go on after any
/// error, also on a session that is gone.
fn faults<D: Engine + Clone>(database: impl Fn() -> D) {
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
    let (one, none) = (1, Bounds::default());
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
                .add(sends("up", up).cancellable())
                .add(sends("down", down).cancellable())
                .may_hang()
                .bounds(bounds.clone())
        };
        assert_eq!(
            lost_in(salt..salt + 1, explorer, Broken::Nothing),
            None,
            "{bounds:?}"
        );
    }
}

#[test]
fn faults_of_two_kinds_on_each_server() {
    faults(|| InnoDb::new(Flavour::MYSQL));
    faults(|| InnoDb::new(Flavour::MARIADB_11_8));
    faults(Postgres::default);
    faults(Sqlite::default);
}
