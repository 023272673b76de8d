//! Tests the reports and the saved orders of programs that use the extended query protocol. The program
//! is this test binary, which [plays that role](play_role) if it is asked to.

use std::time::SystemTime;
use std::{env, fs, process};

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::needs::{needs, needs_supervisor};
use serde_json::Value;
use tempfile::TempDir;
use tokio_postgres::NoTls;

const ROLE: &str = "--book-a-seat";
const UPGRADE: &str = "--upgrade-a-lock";
const FILE: &str = "out/schema-postgres-read-committed.schedule";
const SCHEMA: &str = "CREATE TYPE class AS ENUM ('economy', 'business'); \
                      CREATE TABLE booking (seat int, class class DEFAULT 'economy', \
                      ticket uuid DEFAULT gen_random_uuid(), booked timestamptz, note jsonb)";
/// The function has no variant for two arguments of type `bigint`.
const LOCK: &str = "SELECT pg_advisory_xact_lock($1, $2)";

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trials = [
        Trial::test("prepared::an_order_of_the_simulator_replays", || {
            an_order_replays("sim:postgres")
        }),
        Trial::test("prepared::an_order_of_a_real_server_replays", || {
            an_order_replays("postgres")
        }),
        Trial::test(
            "prepared::a_refusal_names_its_step",
            a_refusal_names_its_step,
        ),
        Trial::test(
            "prepared::a_query_of_the_catalog_is_compared",
            a_query_of_the_catalog_is_compared,
        ),
        Trial::test(
            "prepared::a_blamed_parse_keeps_its_key",
            a_blamed_parse_keeps_its_key,
        ),
    ];
    let mark = |trial| needs_supervisor(needs(trial, Dialect::Postgres, installed));
    trials.map(mark).into()
}

/// Runs the program and exits, if the first argument asks for it.
pub(crate) fn play_role() {
    match env::args().nth(1).as_deref() {
        Some(ROLE) => book().unwrap(),
        Some(UPGRADE) => upgrade().unwrap(),
        _ => return,
    }
    process::exit(0);
}

async fn connect() -> Result<tokio_postgres::Client, tokio_postgres::Error> {
    let url = env::var("DATABASE_URL").unwrap();
    let (db, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    Ok(db)
}

/// Locks a table on which a `Parse` has taken a weaker lock, so that two copies deadlock.
#[tokio::main(flavor = "current_thread")]
async fn upgrade() -> Result<(), tokio_postgres::Error> {
    let db = connect().await?;
    db.batch_execute("INSERT INTO booking (seat) VALUES (1)")
        .await?;
    db.batch_execute("BEGIN").await?;
    let _query = db
        .prepare("SELECT seat FROM booking WHERE seat = 12")
        .await?;
    db.batch_execute("LOCK TABLE booking").await?;
    db.batch_execute("COMMIT").await
}

/// Books a seat under a lock that comes too late for the snapshot. The driver prepares each statement
/// in a round trip of its own, and looks up the enum in the server's catalog.
#[tokio::main(flavor = "current_thread")]
async fn book() -> Result<(), tokio_postgres::Error> {
    let db = connect().await?;
    // The text only resembles a relative time, so a replay must leave it as it is.
    db.batch_execute("SELECT to_regclass('marker') IS NULL, 'restart+00:00:30'")
        .await?;
    db.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        .await?;
    db.execute(LOCK, &[&1, &12]).await?;
    let taken = db.query("SELECT seat FROM booking WHERE seat = $1", &[&12]);
    if taken.await?.is_empty() {
        let insert =
            "INSERT INTO booking (seat, booked) VALUES ($1, $2) RETURNING class, ticket, booked";
        db.query(insert, &[&12, &SystemTime::now()]).await?;
    }
    db.batch_execute("COMMIT").await
}

/// Runs `rowlock` in `directory`, requires the exit code, and returns the output.
fn rowlock(directory: &TempDir, arguments: &[&str], code: i32) -> Result<String, Failed> {
    let mut command = crate::rowlock_command();
    command.current_dir(directory);
    let output = command.args(arguments).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    assert_eq!(output.status.code(), Some(code), "{text}");
    Ok(text)
}

/// Checks the program with these options, and returns the directory with its saved order and the report.
fn check(options: &[&str]) -> Result<(TempDir, String), Failed> {
    let directory = TempDir::new()?;
    fs::write(directory.path().join("schema.sql"), SCHEMA)?;
    let program = env::current_exe()?.display().to_string();
    let common = [
        "run",
        "--setup=schema.sql",
        "--never=SELECT count(*) FROM booking HAVING count(*) > 1",
        "--write-schedules=out",
    ];
    let arguments = [&common, options, &["--", &program, ROLE]].concat();
    let report = rowlock(&directory, &arguments, 1)?;
    Ok((directory, report))
}

fn an_order_replays(server: &str) -> Result<(), Failed> {
    let (directory, report) = check(&["--on", server, "-v", "--html=report.html"])?;
    let shown = rowlock(&directory, &["show", FILE], 0)?;
    let replayed = rowlock(&directory, &["replay", FILE, "--on=postgres", "--steps"], 0)?;
    for text in [&report, &shown, &replayed] {
        assert!(text.contains(&format!("/* Parse */ {LOCK}")), "{text}");
        assert_eq!(text.matches("→ takes the snapshot").count(), 2, "{text}");
        assert!(!text.contains("/* Parse */ INSERT"), "{text}");
        assert!(!text.contains("/* Parse */ →"), "{text}");
    }
    let is_marked = |line: &str| line.starts_with('●') && line.contains("/* Parse */");
    assert!(shown.lines().any(is_marked), "{shown}");
    let page = fs::read_to_string(directory.path().join("report.html"))?;
    assert!(page.contains("takes the snapshot"));
    Ok(())
}

fn a_refusal_names_its_step() -> Result<(), Failed> {
    let (directory, report) = check(&["--format=json", "--steps"])?;
    let objects = report.lines().flat_map(serde_json::from_str::<Value>);
    let is_parse = |step: &Value| {
        step["sql"]
            .as_str()
            .is_some_and(|sql| sql.starts_with("/* Parse"))
    };
    let steps = Vec::from_iter(objects.filter(|object| object["type"] == "step"));
    for (index, step) in steps.iter().enumerate() {
        assert_eq!(step["index"], index, "{report}");
    }
    let (hidden, parses): (Vec<Value>, Vec<Value>) = steps
        .into_iter()
        .filter(is_parse)
        .partition(|step| step["hidden"] == true);
    assert!(!hidden.is_empty(), "{report}");
    assert_eq!(parses.len(), 2, "{report}");
    for parse in &parses {
        assert_eq!(parse["sql"], format!("/* Parse */ {LOCK}"));
        assert_eq!(parse["effect"], "takes the snapshot");
    }
    // The first query of `booking` now finds a row.
    let path = directory.path().join(FILE);
    let saved = fs::read_to_string(&path)?;
    fs::write(
        path,
        saved.replace("jsonb)", "jsonb); INSERT INTO booking VALUES (12)"),
    )?;
    let refusal = rowlock(&directory, &["replay", FILE, "--on=postgres"], 3)?;
    let reason = "SELECT seat FROM booking WHERE seat = $1) gives `1 row (12)` instead of `0 rows`";
    assert!(
        refusal.contains("without them, step ") && refusal.contains(reason),
        "{refusal}"
    );
    Ok(())
}

fn a_query_of_the_catalog_is_compared() -> Result<(), Failed> {
    for (server, code) in [("--on=sim:postgres", 3), ("--on=postgres", 1)] {
        let (directory, _) = check(&[server])?;
        let path = directory.path().join(FILE);
        let saved = fs::read_to_string(&path)?;
        fs::write(
            path,
            saved.replace("jsonb)", "jsonb); CREATE TABLE marker (n int)"),
        )?;
        let text = rowlock(&directory, &["replay", FILE, "--on=postgres"], code)?;
        assert!(text.contains("to_regclass('marker')"), "{text}");
    }
    Ok(())
}

fn a_blamed_parse_keeps_its_key() -> Result<(), Failed> {
    let directory = TempDir::new()?;
    fs::write(directory.path().join("schema.sql"), SCHEMA)?;
    let program = env::current_exe()?.display().to_string();
    let arguments = [
        "run",
        "--setup=schema.sql",
        "--on=postgres",
        "--baseline=accepted.txt",
        "--update-baseline",
        "--",
        &program,
        UPGRADE,
    ];
    rowlock(&directory, &arguments, 0)?;
    let baseline = fs::read_to_string(directory.path().join("accepted.txt"))?;
    // Rowlock 0.5.0 stores these signatures for the same requests.
    let signatures = "| SELECT@70ab92 > statement@be7110";
    assert!(baseline.contains(signatures), "{baseline}");
    Ok(())
}
