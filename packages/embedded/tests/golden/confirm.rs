//! Confirms the counterexamples of Rust tests and of scenarios on real servers.

use std::panic::{AssertUnwindSafe, catch_unwind};

use libtest_mimic::Trial;
use rowlock_embedded::{
    BoxedEngine, CheckEffects, Confirm, DbError, Dialect, Effect, Explorer, Session, Worker,
};
use rowlock_pipeline::report::{Confirmation, Evidence, Status};
use rowlock_pipeline::run::{CheckOptions, RealServer, check};
use rowlock_pipeline::run::{Scenario, Source};
use rowlock_real::server::Installed;
use rowlock_testing::needs::needs;

use crate::{Result, test};

const SETUP: &str = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0);
    CREATE TABLE IF NOT EXISTS expected (n int)";
const NOT_LOST: &str = "no increment is lost";
const LOST: &str = "SELECT n FROM counter WHERE n <> 2";

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trial = |name: &str, dialect: Dialect, run: fn() -> Result<()>| {
        needs(test(format!("confirm::{name}"), run), dialect, installed)
    };
    vec![
        trial("process", Dialect::Sqlite, a_process_is_confirmed),
        trial("process_refuted", Dialect::Sqlite, a_process_is_refuted),
        trial("monitor", Dialect::Sqlite, a_monitor_is_not_confirmed),
        trial(
            "scenario",
            Dialect::Sqlite,
            a_scenario_is_checked_and_confirmed,
        ),
    ]
}

async fn increment(mut worker: Worker) -> std::result::Result<(), DbError> {
    let mut session = worker.session();
    let read = session.execute("SELECT n + 1 FROM counter", &[]).await?;
    let write = format!("UPDATE counter SET n = {}", read.rows[0][0]);
    session.execute(&write, &[]).await?;
    Effect::record(&worker.host, "counted", &read.rows[0]).await;
    Ok(())
}

fn counters(explorer: Explorer) -> Explorer {
    explorer.setup(SETUP).process("worker", increment).count(2)
}

/// Returns an explorer whose property depends on a row that only the simulator has. Every statement
/// of a process then has the same result on the real server, but the property holds there.
fn with_false_alarm(mut db: BoxedEngine) -> Result<Explorer> {
    let sql = "CREATE TABLE expected (n int); INSERT INTO expected VALUES (2)";
    rowlock_engine::setup::run(&mut db, sql, &[sql.to_owned()])?;
    let query = "SELECT counter.n FROM counter, expected WHERE counter.n <> expected.n";
    Ok(Explorer::from_boxed(db).at_end(NOT_LOST, query))
}

fn confirmation(explorer: Explorer) -> Result<Confirmation> {
    let (exploration, report) = explorer.confirm()?;
    Ok(report.ok_or_else(|| exploration.to_string())?.confirmation)
}

fn a_process_is_confirmed() -> Result<()> {
    let explorer = || counters(Explorer::new(rowlock_embedded::sqlite()));
    let found = confirmation(explorer().at_end(NOT_LOST, LOST))?;
    assert_eq!(found, Confirmation::Confirmed(Evidence::Property));
    // An asynchronous test has a runtime on its thread.
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(async { explorer().at_end(NOT_LOST, LOST).assert_confirmed(NOT_LOST) });
    let holds = explorer().never("at most two", "SELECT n FROM counter WHERE n > 2");
    assert_eq!(holds.confirm()?.1, None);
    Ok(())
}

fn a_process_is_refuted() -> Result<()> {
    let explorer = || with_false_alarm(Box::new(rowlock_embedded::sqlite())).map(counters);
    let found = confirmation(explorer()?)?;
    assert!(matches!(found, Confirmation::Refuted(_)), "{found:?}");
    let explorer = explorer()?;
    let panic = catch_unwind(AssertUnwindSafe(|| explorer.assert_confirmed(NOT_LOST))).unwrap_err();
    let message = panic.downcast_ref::<String>().ok_or("no message")?;
    assert!(message.contains("not confirmed on SQLite"), "{message}");
    Ok(())
}

fn a_monitor_is_not_confirmed() -> Result<()> {
    let explorer = counters(Explorer::new(rowlock_embedded::sqlite()));
    let found = confirmation(explorer.check_effects("one effect", |all| all.len() < 2))?;
    assert!(matches!(found, Confirmation::Inconclusive(_)), "{found:?}");
    Ok(())
}

fn a_scenario_is_checked_and_confirmed() -> Result<()> {
    let text = format!(
        r#"
        title = "A lost update"
        databases = ["sqlite"]
        setup = """{SETUP}"""
        at_end = [{{ name = "{NOT_LOST}", sql = "{LOST}" }}]
        expect = {{ sqlite = "violated: {NOT_LOST}" }}

        [[process]]
        name = "worker"
        count = 2
        step = [
            {{ name = "read", sql = "SELECT n FROM counter" }},
            {{ name = "write", sql = "UPDATE counter SET n = :read.n + 1" }},
        ]
        "#
    );
    let scenario = Scenario::parse(Source::new("counter.toml", text))?;
    let options = CheckOptions {
        confirm: true,
        real_server: RealServer::Never,
        ..CheckOptions::default()
    };
    let report = check(&scenario, &scenario.cases[0], &options);
    assert_eq!(report.status(), Status::Known, "{report:?}");
    assert_eq!(report.confirmation.map(|c| c.verdict()), Some("confirmed"));
    Ok(())
}
