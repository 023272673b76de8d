//! Tests fault injection, clock advances and cancellation on the simulated PostgreSQL.

use std::time::Duration;

use rowlock_engine::database::Response;
use rowlock_explorer::{
    CommittedState, Explorer, FnMonitor, Monitor, MonitorResult, Observation, ObservationKind,
    Worker,
};
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::schedule::{Choice, Loss};
use rowlock_model::verdict::{Bounds, Exploration, Verdict, Violation};
use rowlock_model::{DbError, ErrorClass, Host, Session, Value};
use rowlock_postgres::Postgres;

/// 2025-11-30 10:53:20 UTC.
const START_MICROS: i64 = 1_764_500_000_000_000;

const JOB: &str = "CREATE TABLE job (id INT PRIMARY KEY, n INT NOT NULL, until TIMESTAMPTZ);
    INSERT INTO job VALUES (1, 0, '2025-11-30 10:53:30+00')";

fn explorer() -> Explorer {
    Explorer::new(Postgres::new(START_MICROS)).setup(JOB)
}

fn run(explorer: Explorer) -> Exploration {
    explorer.run().unwrap_or_else(|error| panic!("{error}"))
}

fn violation(exploration: Exploration) -> Violation {
    match exploration.verdict {
        Verdict::Violated(violation) => *violation,
        other => panic!(
            "expected a violation, found {other}: {:?}",
            exploration.counts
        ),
    }
}

/// Describes each event of the schedule.
fn events(violation: &Violation) -> Vec<String> {
    let event = |event: &rowlock_model::schedule::Event| {
        let description = match (&event.choice, &event.statement) {
            (Choice::Step(..), Some(statement)) => statement.sql.to_string(),
            (Choice::LoseConnection(_, _, loss), Some(statement)) => {
                format!("{} ({loss})", statement.sql)
            }
            (Choice::Step(..), None) => "goes on".to_owned(),
            (Choice::Advance(micros), _) => format!("+{micros}us"),
            (choice, _) => format!("{choice:?}")
                .split('(')
                .next()
                .unwrap_or("")
                .to_owned(),
        };
        match &event.outcome {
            Some(outcome) => format!("{} {description}: {outcome}", event.actor),
            None => format!("{} {description}", event.actor),
        }
    };
    violation.schedule.events.iter().map(event).collect()
}

fn error_class(observation: &Observation<'_>) -> Option<ErrorClass> {
    match observation.kind {
        ObservationKind::Statement {
            response: Some(response),
            ..
        } => response.error().map(|error| error.class),
        _ => None,
    }
}

async fn holder(mut worker: Worker) -> Result<(), DbError> {
    let mut session = worker.session();
    session.execute("BEGIN", &[]).await?;
    session.execute("UPDATE job SET n = n + 1", &[]).await?;
    session.execute("COMMIT", &[]).await?;
    Ok(())
}

async fn lock_nowait(mut worker: Worker) {
    let mut session = worker.session();
    let sql = "SELECT n FROM job WHERE id = 1 FOR UPDATE NOWAIT";
    let _ = session.execute(sql, &[]).await;
}

/// A monitor that is violated when a lock is unavailable after its holder has crashed.
struct OrphanedLock;

impl Monitor for OrphanedLock {
    type State = bool;

    fn name(&self) -> &str {
        "no lock of the dead"
    }

    fn initial_state(&self) -> bool {
        false
    }

    fn observe(
        &self,
        crashed: &mut bool,
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        *crashed |= matches!(observation.choice, Choice::Crash(_));
        match error_class(observation) {
            Some(ErrorClass::Contention) if *crashed => {
                MonitorResult::Violated("locked".to_owned())
            }
            _ => MonitorResult::Ok,
        }
    }
}

fn crash(mut explorer: Explorer) -> Explorer {
    explorer = explorer
        .process("holder", holder)
        .process("other", lock_nowait);
    explorer.monitor(OrphanedLock).bounds(Bounds {
        crashes: 1,
        ..Bounds::default()
    })
}

#[test]
fn a_crash_leaves_a_half_open_session_until_the_server_notices() {
    let found = violation(run(crash(explorer())));
    assert_eq!(
        events(&found),
        [
            "holder BEGIN: ok",
            "holder UPDATE job SET n = n + 1: 1 affected",
            "holder Crash",
            "other SELECT n FROM job WHERE id = 1 FOR UPDATE NOWAIT: error 55P03",
        ]
    );
    // If the server detects the crash immediately, the lock is released in time.
    let found = run(crash(explorer()).detect_crashes_immediately());
    assert_eq!(found.verdict, Verdict::Holds);
}

async fn increments(mut worker: Worker) -> Result<(), DbError> {
    const SQL: &str = "UPDATE job SET n = n + 1";
    let mut session = worker.session();
    match session.execute(SQL, &[]).await {
        Err(error) if error.class == ErrorClass::ConnectionLost => {
            let mut again = worker.host.connect().await?;
            again.execute(SQL, &[]).await?;
        }
        other => drop(other?),
    }
    Ok(())
}

fn lossy(explorer: Explorer) -> Explorer {
    explorer
        .process("p", increments)
        .allow_no_contention()
        .bounds(Bounds {
            drops: 1,
            ..Bounds::default()
        })
}

#[test]
fn a_statement_whose_reply_is_lost_may_have_taken_effect() {
    let found = violation(run(
        lossy(explorer()).never("once", "SELECT n FROM job WHERE n > 1")
    ));
    assert_eq!(
        events(&found),
        [
            "p UPDATE job SET n = n + 1 (reply-lost): error 08006",
            "p/2 goes on",
            "p/2 UPDATE job SET n = n + 1: 1 affected",
        ]
    );
    assert_eq!(found.detail, "its query returned 1 row: (2)");
}

#[test]
fn a_connection_is_lost_in_three_ways() {
    let mut watched = lossy(explorer());
    for loss in [Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning] {
        let see = move |observation: &Observation<'_>| match observation.choice {
            Choice::LoseConnection(_, _, lost) if lost == loss => MonitorResult::Happened,
            _ => MonitorResult::Ok,
        };
        watched = watched.monitor(FnMonitor::new(loss.to_string(), see).must_happen());
    }
    let late = |observation: &Observation<'_>| match (observation.choice, observation.kind) {
        (
            Choice::RunLate(_),
            ObservationKind::Statement {
                response: Some(Response::Exec(Ok(_))),
                ..
            },
        ) => MonitorResult::Happened,
        _ => MonitorResult::Ok,
    };
    let noticed = |observation: &Observation<'_>| match observation.choice {
        Choice::DetectDisconnect(_) => MonitorResult::Happened,
        _ => MonitorResult::Ok,
    };
    watched = watched
        .monitor(FnMonitor::new("late", late).must_happen())
        .monitor(FnMonitor::new("noticed", noticed).must_happen());
    assert_eq!(run(watched).verdict, Verdict::Holds);
}

#[test]
fn a_killed_session_ends_its_waiting_statement() {
    let killed = |observation: &Observation<'_>| match observation.choice {
        Choice::Kill(_) if error_class(observation) == Some(ErrorClass::ConnectionLost) => {
            MonitorResult::Happened
        }
        _ => MonitorResult::Ok,
    };
    let later = |observation: &Observation<'_>| match observation.choice {
        Choice::Step(..) if error_class(observation) == Some(ErrorClass::ConnectionLost) => {
            MonitorResult::Happened
        }
        _ => MonitorResult::Ok,
    };
    let tolerant = |worker: Worker| async move {
        let _ = holder(worker).await;
    };
    let found = run(explorer()
        .process("p", tolerant)
        .count(2)
        .monitor(FnMonitor::new("killed while it waits", killed).must_happen())
        .monitor(FnMonitor::new("hears of it later", later).must_happen())
        .bounds(Bounds {
            kills: 1,
            ..Bounds::default()
        }));
    assert_eq!(found.verdict, Verdict::Holds);
}

async fn take_if_expired(mut worker: Worker) -> Result<(), DbError> {
    let mut session = worker.session();
    let now = Value::TimestampTz(worker.host.now_micros());
    session
        .execute("UPDATE job SET n = n + 1 WHERE until < $1", &[now])
        .await?;
    Ok(())
}

#[test]
fn clock_advances_to_the_deadline_of_a_skewed_process() {
    let take = |skew: i64| {
        let explorer = explorer()
            .process("p", |worker: Worker| async move {
                worker.host.sleep(Duration::from_micros(1)).await;
                take_if_expired(worker).await
            })
            .skew_micros(skew)
            .allow_no_contention()
            .never("untaken", "SELECT n FROM job WHERE n > 0")
            .bounds(Bounds {
                clock: 1,
                ..Bounds::default()
            });
        events(&violation(run(explorer)))
    };
    // The lease expires 10 s after the start, and `<` requires a slightly later time.
    assert_eq!(
        take(0),
        [
            " +10001000us",
            "p goes on",
            "p UPDATE job SET n = n + 1 WHERE until < $1: 1 affected",
        ]
    );
    assert_eq!(take(4_000_000)[0], " +6001000us");
    // A process whose clock is 20 s ahead sees the lease as already expired.
    assert_eq!(take(20_000_000)[0], " +1us");
}

#[test]
fn canceled_request_leaves_its_transaction_open() {
    let request = |worker: Worker, ()| async move {
        holder(worker)
            .await
            .map(|()| rowlock_explorer::Control::<()>::Done)
    };
    let found = violation(run(explorer()
        .add(rowlock_explorer::ProcessSpec::steps("handler", (), request).cancellable())
        .allow_no_contention()
        .monitor(FnMonitor::new(
            "no transaction in a transaction",
            |observation: &Observation<'_>| match observation.kind {
                ObservationKind::Statement {
                    response: Some(Response::Exec(Ok(result))),
                    ..
                } if result.notices.iter().any(|n| n.message.contains("already")) => {
                    MonitorResult::Violated(result.notices[0].message.to_string())
                }
                _ => MonitorResult::Ok,
            },
        ))
        .bounds(Bounds {
            cancels: 1,
            ..Bounds::default()
        })));
    assert_eq!(
        events(&found),
        ["handler Cancel", "handler BEGIN: ok", "handler BEGIN: ok"]
    );
    assert_eq!(found.detail, "there is already a transaction in progress");
}

#[test]
fn a_bound_of_zero_injects_nothing() {
    let found = run(explorer().process("p", holder).count(2));
    assert_eq!(found.verdict, Verdict::Holds);
    assert!(found.counts.waits > 0);
}

#[test]
fn writers_of_different_tables_do_not_contend() {
    let write = |table: &'static str| {
        move |mut worker: Worker| async move {
            let mut session = worker.session();
            let sql = format!("UPDATE {table} SET n = n + 1");
            session.execute(&sql, &[]).await.map(drop)
        }
    };
    let two = || {
        explorer()
            .setup("CREATE TABLE other (n INT); INSERT INTO other VALUES (0)")
            .process("p", write("job"))
    };
    let found = run(two().process("q", write("other")));
    assert_eq!(found.verdict, Verdict::Vacuous(VacuousReason::NoContention));
    let found = run(two().process("q", write("job")));
    assert_eq!(found.verdict, Verdict::Holds);
}

#[test]
fn canceled_process_ends_and_its_pending_statement_runs() {
    let found = violation(run(explorer()
        .process("p", holder)
        .cancellable()
        .allow_no_contention()
        .at_end("the work is done", "SELECT n FROM job WHERE n = 0")
        .bounds(Bounds {
            cancels: 1,
            ..Bounds::default()
        })));
    assert_eq!(events(&found), ["p Cancel", "p BEGIN: ok"]);
}
