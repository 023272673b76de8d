//! Tests the library as a user would use it: the README example, its failure message, and the
//! replay of the schedule that the failure writes.

use std::panic::catch_unwind;
use std::path::Path;

use rowlock::{DbError, Explorer, Session, Verify};

const README: &str = include_str!("../../README.md");

/// The example from the README.
async fn claim(session: &mut impl Session) -> Result<(), DbError> {
    let found = session
        .execute("SELECT id FROM job WHERE state = 'ready' LIMIT 1", &[])
        .await?;
    let Some(id) = found.first("id").cloned() else {
        return Ok(());
    };
    session
        .execute(
            "UPDATE job SET state = 'running', runs = runs + 1 WHERE id = $1",
            &[id],
        )
        .await?;
    Ok(())
}

/// The fixed version: selects and locks the row in one statement, inside a transaction.
async fn claim_locked(session: &mut impl Session) -> Result<(), DbError> {
    session.execute("BEGIN", &[]).await?;
    let look = "SELECT id FROM job WHERE state = 'ready' LIMIT 1 FOR UPDATE SKIP LOCKED";
    let found = session.execute(look, &[]).await?;
    if let Some(id) = found.first("id").cloned() {
        let take = "UPDATE job SET state = 'running', runs = runs + 1 WHERE id = $1";
        session.execute(take, &[id]).await?;
    }
    session.execute("COMMIT", &[]).await?;
    Ok(())
}

fn queue() -> Explorer {
    Explorer::new(rowlock::postgres())
        .setup(
            "CREATE TABLE job (id int PRIMARY KEY, state text, runs int);
             INSERT INTO job VALUES (1, 'ready', 0)",
        )
        .never("a job runs once", "SELECT id FROM job WHERE runs > 1")
}

fn broken() -> Explorer {
    queue()
        .process("worker", |mut worker| async move {
            claim(&mut worker.session()).await
        })
        .count(2)
}

/// Returns the message of the panic that `run` raises.
fn panic_text(run: impl FnOnce() + std::panic::UnwindSafe) -> String {
    let panic = catch_unwind(run).expect_err("the closure should panic");
    let text = panic
        .downcast::<String>()
        .expect("the panic payload is a string");
    *text
}

/// The failure message matches the one in the README.
#[test]
fn no_job_runs_twice() {
    let text = panic_text(|| {
        broken().assert_holds();
    });
    let documented = README
        .split("```text\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next())
        .expect("the README shows a failure");
    // The path of the schedule file depends on the machine.
    let timeline = text.split("replay it:").next().unwrap_or_default().trim();
    let readme_timeline = documented
        .split("replay it:")
        .next()
        .unwrap_or_default()
        .trim();
    assert_eq!(timeline, readme_timeline, "the failure is:\n{text}");
    let file = text
        .split("ROWLOCK_REPLAY=")
        .nth(1)
        .and_then(|rest| rest.split_whitespace().next())
        .expect("the failure names the schedule");
    assert!(Path::new(file).exists(), "{text}");
    assert!(text.contains("cargo test no_job_runs_twice"), "{text}");
}

#[test]
fn fixed_version_holds() {
    let repaired = queue().process("worker", |mut worker| async move {
        claim_locked(&mut worker.session()).await
    });
    let exploration = repaired.count(2).assert_holds();
    assert!(exploration.counts.states > 10, "{exploration:?}");
}

#[test]
fn assert_violated_checks_the_invariant_name() {
    let violation = broken().assert_violated("a job runs once");
    assert_eq!(violation.schedule.events.len(), 4);
    let text = panic_text(|| {
        broken().assert_violated("something else");
    });
    assert!(
        text.contains("expected `violated: something else`"),
        "{text}"
    );
}

/// A claim that relies on the physical order of the rows, which an index scan does not follow.
fn first_job() -> Explorer {
    Explorer::new(rowlock::postgres())
        .setup(
            "CREATE TABLE job (id int PRIMARY KEY, due int, runs int);
             CREATE INDEX ON job (due);
             INSERT INTO job VALUES (1, 20, 0), (2, 10, 0)",
        )
        .process("worker", |mut worker| async move {
            let mut session = worker.session();
            let look = "SELECT id FROM job WHERE due > 0 LIMIT 1";
            let found = session.execute(look, &[]).await?;
            let take = "UPDATE job SET runs = runs + 1 WHERE id = $1";
            session.execute(take, &found.rows[0]).await?;
            Ok::<(), DbError>(())
        })
        .allow_no_contention()
        .never(
            "job 2 waits",
            "SELECT id FROM job WHERE id = 2 AND runs > 0",
        )
}

#[test]
fn a_plan_dependent_warning_passes_unless_all_plans_count() {
    let exploration = first_job().plans(rowlock::PlanMode::Warn).assert_holds();
    assert_eq!(exploration.plans.warnings.len(), 1, "{exploration:?}");
    let text = panic_text(|| {
        first_job().plans(rowlock::PlanMode::All).assert_holds();
    });
    assert!(text.contains("statement: SELECT id FROM job"), "{text}");
}

/// Runs the ignored test `only_when_called` in a child process twice: first to write a schedule,
/// then to replay it.
#[test]
fn written_schedule_is_replayed() {
    const NAME: &str = "only_when_called";
    let run = |replay: Option<&Path>| {
        let program = std::env::current_exe().expect("the test executable has a path");
        let mut command = std::process::Command::new(program);
        command.args([NAME, "--exact", "--ignored", "--nocapture"]);
        if let Some(file) = replay {
            command.env("ROWLOCK_REPLAY", file);
        }
        let output = command.output().expect("the test executable runs");
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.success(), text)
    };
    let (passed, text) = run(None);
    assert!(!passed, "{text}");
    let file = text
        .split("ROWLOCK_REPLAY=")
        .nth(1)
        .and_then(|rest| rest.split_whitespace().next())
        .expect("the failure names the schedule");
    let (passed, text) = run(Some(Path::new(file)));
    assert!(!passed, "{text}");
    assert!(text.contains("violated: a job runs once"), "{text}");
    assert!(
        !text.contains("ROWLOCK_REPLAY="),
        "explored again instead of replayed: {text}"
    );
}

#[test]
#[ignore = "fails on purpose; run in a child process by another test"]
fn only_when_called() {
    broken().assert_holds();
}

/// A lock implemented as a flag column, acquired by the client that changes the row. It is correct
/// only if the client counts changed rows, not matched rows.
fn flag(db: impl rowlock::Engine) -> Explorer {
    Explorer::new(db)
        .setup(
            "CREATE TABLE guard (id int PRIMARY KEY, taken int, holders int);
             INSERT INTO guard VALUES (1, 0, 0)",
        )
        .process("worker", |mut worker| async move {
            let mut session = worker.session();
            let take = "UPDATE guard SET taken = 1 WHERE id = 1";
            if session.execute(take, &[]).await?.affected == 1 {
                let work = "UPDATE guard SET holders = holders + 1 WHERE id = 1";
                session.execute(work, &[]).await?;
            }
            Ok::<(), DbError>(())
        })
        .count(2)
        .never("one holder", "SELECT id FROM guard WHERE holders > 1")
}

#[test]
fn clients_of_mysql_and_mariadb_can_count_matched_rows() {
    for db in [rowlock::mysql(), rowlock::mariadb()] {
        flag(db.clone()).assert_holds();
        flag(db.with_found_rows()).assert_violated("one holder");
    }
}
