//! Tests the library as a user would use it: the documented example, its failure message, the
//! replay of the schedule that the failure writes, and the reports of code that never ran.

mod cancellation;
mod clock;
mod effects;
mod explanations;
mod fixes;
mod fuzz;
mod language;
mod limits;
mod production;
mod shutdown;
mod threads;
mod traces;

use std::ops::ControlFlow;
use std::panic::catch_unwind;
use std::path::Path;
use std::time::Duration;

use rowlock_embedded::{Bounds, DbError, Explorer, Host, Session, Verify};
use rowlock_pipeline::run::{CaseOutcome, ExploreOptions, Scenario, Source, check_case};

const FRONT_PAGE: &str = include_str!("../../src/lib.rs");
const BEFORE_CLAIM: u32 = line!();

/// The example from the crate's documentation.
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
    Explorer::new(rowlock_embedded::postgres())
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

/// The failure message matches the one in the crate's documentation.
#[test]
fn no_job_runs_twice() {
    let text = panic_text(|| {
        broken().assert_holds();
    });
    let documented: Vec<_> = FRONT_PAGE
        .lines()
        .map(|line| line.strip_prefix("//! ").unwrap_or_default())
        .skip_while(|line| *line != "```text")
        .skip(1)
        .take_while(|line| *line != "```")
        .collect();
    // The paths that follow the timeline depend on the machine.
    let timeline = text.split("replay it:").next().unwrap_or_default().trim();
    let mut timeline = timeline.replace(
        &format!("tests/library/main.rs:{}", BEFORE_CLAIM + 11),
        "src/workers/claims.rs:21",
    );
    for offset in [5, 6, 11, 12, 13, 14] {
        let [actual, shown] = [BEFORE_CLAIM, 10].map(|start| format!("\n{} |", start + offset));
        timeline = timeline.replace(&actual, &shown);
    }
    assert_eq!(timeline, documented.join("\n"), "the failure is:\n{text}");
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
fn a_review_fails_a_test_until_it_is_expected() {
    let numbering = || {
        Explorer::new(rowlock_embedded::postgres())
            .setup("CREATE TABLE t (n int); INSERT INTO t VALUES (0); CREATE TABLE log (n int)")
            .process("worker", |mut worker| async move {
                let mut session = worker.session();
                session.execute("UPDATE t SET n = n + 1", &[]).await?;
                let log = "INSERT INTO log SELECT n FROM t";
                session.execute(log, &[]).await.map(drop)
            })
            .count(2)
    };
    let text = panic_text(|| drop(numbering().assert_holds()));
    assert!(
        text.contains("assert_review(FindingKind::Differs)"),
        "{text}"
    );
    let text = panic_text(|| drop(numbering().assert_violated("no race")));
    assert!(text.contains("found `review: differs`"), "{text}");
    numbering().assert_review(rowlock_embedded::FindingKind::Differs);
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
    Explorer::new(rowlock_embedded::postgres())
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
    let exploration = first_job()
        .plans(rowlock_embedded::PlanMode::Warn)
        .assert_holds();
    assert_eq!(exploration.plans.warnings.len(), 1, "{exploration:?}");
    let text = panic_text(|| {
        first_job()
            .plans(rowlock_embedded::PlanMode::All)
            .assert_holds();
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
fn a_variable_adds_options_to_an_assertion() {
    let run = |test: &str, options: &str| {
        let program = std::env::current_exe().expect("the test executable has a path");
        let mut command = std::process::Command::new(program);
        command.args([test, "--exact", "--include-ignored"]);
        let output = command.env("ROWLOCK_OPTIONS", options).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let brief = run("only_when_called", "");
    assert!(brief.contains("shows all 4 steps"), "{brief}");
    assert!(brief.contains("ROWLOCK_OPTIONS=-v cargo test"), "{brief}");

    let directory = tempfile::tempdir().unwrap();
    let page = directory.path().join("run.html");
    let options = format!("-v --html '{}'", page.display());
    let full = run("only_when_called", &options);
    assert!(!full.contains("shows all 4 steps"), "{full}");
    assert!(full.contains("/run-only_when_called.html\n"), "{full}");
    let failure = std::fs::read(&page).unwrap();

    // This test expects its violations, and passes.
    let expected = run("code_after_two_sleeps_runs_by_default", &options);
    assert!(expected.contains("HTML report: "), "{expected}");
    assert!(std::fs::read(&page).unwrap() == failure);

    let refused = run("fixed_version_holds", "--seed 2");
    assert!(refused.contains("ROWLOCK_OPTIONS: unexpected"), "{refused}");
}

#[test]
#[ignore = "fails on purpose; run in a child process by another test"]
fn only_when_called() {
    broken().assert_holds();
}

/// A lock implemented as a flag column, acquired by the client that changes the row. It is correct
/// only if the client counts changed rows, not matched rows.
fn flag(db: impl rowlock_embedded::Engine) -> Explorer {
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
    for db in [rowlock_embedded::mysql(), rowlock_embedded::mariadb()] {
        flag(db.clone()).assert_holds();
        flag(db.with_found_rows()).assert_violated("one holder");
    }
}

/// A counter, and a process that increments it.
fn counter() -> Explorer {
    Explorer::new(rowlock_embedded::postgres())
        .setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
        .process("adder", |mut worker| async move {
            let add = "UPDATE counter SET n = n + 1";
            worker.session().execute(add, &[]).await
        })
}

/// Adds a process that sleeps `sleeps` times in a loop and then corrupts the counter.
fn late_writer(sleeps: u32) -> Explorer {
    counter()
        .process("late", move |mut worker| async move {
            for _ in 0..sleeps {
                worker.host.sleep(Duration::from_millis(20)).await;
            }
            let corrupt = "UPDATE counter SET n = -1";
            worker.session().execute(corrupt, &[]).await
        })
        .never("not negative", "SELECT n FROM counter WHERE n < 0")
}

#[test]
fn code_after_two_sleeps_runs_by_default() {
    let violation = late_writer(2).assert_violated("not negative");
    let replayed = late_writer(2)
        .replay(&violation.schedule)
        .expect("it replays");
    assert_eq!(replayed.schedule, violation.schedule);
    assert!(replayed.violation.is_some());
}

#[test]
fn sleep_that_never_ends_fails_the_assertion() {
    let with_sleeps = |sleeps| Bounds {
        sleeps,
        ..Bounds::default()
    };
    let text = panic_text(|| {
        late_writer(1).bounds(with_sleeps(0)).assert_holds();
    });
    let expected = format!(
        "vacuous (nothing was tested): `late` never wakes up from the sleep at {}:",
        file!()
    );
    assert!(text.contains(&expected), "{text}");
    let text = panic_text(|| {
        late_writer(3).assert_holds();
    });
    assert!(
        text.contains("vacuous (nothing was tested): `late` never finishes"),
        "{text}"
    );
    late_writer(3)
        .bounds(with_sleeps(3))
        .assert_violated("not negative");
}

#[test]
fn canceled_timers_are_notes() {
    let exploration = counter()
        .process("reader", |mut worker| async move {
            let host = worker.host.clone();
            let _heartbeat = worker.host.spawn(async move {
                host.background_sleep(Duration::from_secs(5)).await;
            });
            let mut session = worker.session();
            let read = session.execute("SELECT n FROM counter", &[]);
            worker.host.timeout(Duration::from_secs(1), read).await
        })
        .assert_holds();
    let is_expected = |note: &rowlock_embedded::Note| {
        note.to_string()
            .starts_with("`reader` always cancels the timer at ")
    };
    assert_eq!(exploration.notes.len(), 2, "{exploration}");
    assert!(exploration.notes.iter().all(is_expected), "{exploration}");
}

#[test]
fn timeout_expires_if_nothing_else_can_happen() {
    Explorer::new(rowlock_embedded::postgres())
        .process("locker", |mut worker| async move {
            let mut session = worker.session();
            let lock = session.execute("SELECT pg_advisory_lock(1)", &[]);
            worker.host.timeout(Duration::from_secs(1), lock).await
        })
        .count(2)
        .no_deadlock()
        .assert_violated("failed");
}

/// Adds a process that runs `sql` only after the increment, and ignores its error.
fn careless(sql: &'static str) -> Explorer {
    counter().process("careless", move |mut worker| async move {
        let mut session = worker.session();
        let found = session.execute("SELECT n FROM counter WHERE n > 0", &[]);
        if !found.await?.rows.is_empty() {
            worker.host.name_step("report");
            let _ = session.execute(sql, &[]).await;
        }
        Ok::<(), DbError>(())
    })
}

#[test]
fn sql_that_the_simulator_cannot_parse_never_holds() {
    let text = panic_text(|| {
        careless("SELECT n FRM counter")
            .allow_invalid_sql()
            .assert_holds();
    });
    assert!(text.contains("the SQL is invalid or unsupported"), "{text}");
}

#[test]
fn ignored_invalid_sql_fails_the_assertion() {
    const INVALID: &str = "SELECT n, count(*) FROM counter";
    let text = panic_text(|| {
        careless(INVALID).assert_holds();
    });
    assert!(
        text.contains("`report` of `careless` is invalid SQL: 42803"),
        "{text}"
    );
    let allowed = careless(INVALID).allow_invalid_sql().assert_holds();
    assert!(
        allowed.notes[0]
            .to_string()
            .contains("never succeeds: 42803"),
        "{allowed}"
    );
}

#[test]
fn holds_is_displayed_with_its_scope_and_notes() {
    let exploration = careless("SELECT 1 / (n - 1) FROM counter")
        .expect_steps(&["report", "repair"])
        .assert_holds();
    assert_eq!(
        exploration.to_string(),
        format!(
            "holds\n\
             scope: {}\n\
             note: `report` of `careless` never succeeds: 22012: division by zero\n\
             note: `repair` of `careless` never runs",
            exploration.scope
        )
    );
    let scope = exploration.scope.to_string();
    assert!(
        scope.contains(
            "; 1 copy of adder, 1 copy of careless; no faults; statements interrupted up to twice"
        ),
        "{scope}"
    );
}

/// Checks a scenario in which the step `use` runs before or after a job is added.
fn check_step(database: &str, step: &str) -> CaseOutcome {
    let text = format!(
        "title = 'a step races with an insert'
         databases = ['{database}']
         setup = 'CREATE TABLE job (id varchar(9)); INSERT INTO job VALUES (NULL)'
         guarantees = ['no deadlock']
         [[process]]
         name = 'producer'
         step = [{{ sql = \"INSERT INTO job VALUES ('a')\" }}]
         [[process]]
         name = 'consumer'
         step = [
           {{ name = 'pick', sql = 'SELECT id FROM job WHERE id IS NOT NULL' }},
           {{ name = 'use', {step} }},
         ]"
    );
    let scenario = Scenario::parse(Source::new("race.toml", text)).expect("a valid file");
    let case = &scenario.cases[0];
    let options = ExploreOptions::default();
    check_case(
        &scenario,
        case,
        &options,
        &mut |_| ControlFlow::Continue(()),
    )
}

#[test]
fn step_with_invalid_sql_on_some_path_is_an_error_in_the_file() {
    let cases = [
        (
            "postgres",
            "sql = 'SELECT 1 FROM job WHERE id = ANY(:pick.id)'",
            "42809",
        ),
        (
            "mysql",
            "when = 'pick.rows > 0', sql = 'INSERT INTO job VALUES (1, 2)'",
            "1136",
        ),
        (
            "sqlite",
            "when = 'pick.rows > 0', sql = 'INSERT INTO job VALUES (1, 2)'",
            "1",
        ),
    ];
    for (database, step, code) in cases {
        match check_step(database, step) {
            CaseOutcome::Invalid(error) => assert_eq!(error.label, format!("{code} in step `use`")),
            other => panic!("{database}: {other:?}"),
        }
    }
}

#[test]
fn handled_errors_data_errors_and_untaken_branches_are_notes() {
    let handled = "on_error = 'continue', sql = 'SELECT 1 FROM job WHERE id = ANY(:pick.id)'";
    let several_rows = "sql = 'SELECT (SELECT id FROM job)'";
    let cases = [
        ("postgres", handled, "can fail: 42809"),
        ("postgres", several_rows, "can fail: 21000"),
        ("mysql", several_rows, "can fail: 1242"),
        (
            "postgres",
            "when = 'pick.rows > 1', sleep = '1s'",
            "never runs: pick.rows > 1 is never true",
        ),
    ];
    for (database, step, note) in cases {
        let CaseOutcome::Done(exploration, _) = check_step(database, step) else {
            panic!("{database}: no verdict for {step}");
        };
        let expected = format!("\nnote: `use` of `consumer` {note}");
        let text = exploration.to_string();
        assert!(
            text.starts_with("holds\n") && text.contains(&expected),
            "{text}"
        );
    }
}

/// PostgreSQL can return either of two rows for a `LIMIT` without `ORDER BY`, and the simulator tries only one.
#[test]
fn a_known_difference_from_the_server_withholds_the_proof() {
    let two_jobs = || {
        queue()
            .setup("INSERT INTO job VALUES (2, 'ready', 0)")
            .process("worker", |mut worker| async move {
                claim_locked(&mut worker.session()).await
            })
            .count(2)
    };
    let text = panic_text(|| drop(two_jobs().assert_holds()));
    assert!(
        text.contains("a real server has runs that were not tried"),
        "{text}"
    );
    two_jobs()
        .plans(rowlock_embedded::PlanMode::Warn)
        .assert_holds();
}
