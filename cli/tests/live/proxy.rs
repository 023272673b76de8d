//! Runs `psql` scripts as unmodified programs on a real server, with `--confirm` and `--on`.

use std::path::{Path, PathBuf};
use std::process::Command;

use libtest_mimic::{Failed, Trial};
use rowlock_real::server::{Installed, PostgresServer};
use rowlock_testing::{long, needs_program};
use serde_json::Value;

type TestResult = Result<(), Failed>;

const RUNS_ONCE: [&str; 2] = ["--never", "SELECT id FROM job WHERE runs > 1"];
const REAL: [&str; 2] = ["--on", "postgres"];

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let mut directories = installed
        .iter()
        .filter_map(|server| server.directory.clone());
    let directory = directories.find(|directory| directory.join("psql").is_file());
    let trial = |name: &str, test: fn(&Client) -> TestResult| {
        let directory = directory.clone();
        let is_installed = directory.is_some();
        let run = move || test(&Client(directory.ok_or("psql is not installed")?));
        needs_program(
            Trial::test(format!("proxy::{name}"), run),
            "psql",
            is_installed,
        )
    };
    vec![
        trial("confirms_a_race", confirms_a_race),
        long(trial("confirms_faults", confirms_faults)),
        long(trial("confirms_a_preemption", confirms_a_preemption)),
        long(trial("forces_a_cached_plan", forces_a_cached_plan)),
        long(trial(
            "confirms_on_a_warm_session",
            confirms_on_a_warm_session,
        )),
        long(trial(
            "parses_in_the_serial_order",
            parses_in_the_serial_order,
        )),
        trial("refutes_a_false_finding", refutes_a_false_finding),
        long(trial("refutes_a_wrong_rule", refutes_a_wrong_rule)),
        long(trial("runs_the_serial_orders", runs_the_serial_orders)),
        long(trial("accepts_generated_values", accepts_generated_values)),
        long(trial("compares_every_result", compares_every_result)),
        long(trial("lists_ignored_results", lists_ignored_results)),
        trial(
            "finds_a_race_and_passes_its_fix",
            finds_a_race_and_passes_its_fix,
        ),
        long(trial("mixes_programs_and_steps", mixes_programs_and_steps)),
        trial(
            "never_passes_what_it_cannot_check",
            never_passes_what_it_cannot_check,
        ),
        trial("logs_in_with_a_password", logs_in_with_a_password),
    ]
}

/// The directory that holds `psql`.
struct Client(PathBuf);

impl Client {
    /// Runs the command, checks its exit code, and returns its JSON objects after the header.
    fn rowlock(&self, args: &[&str], code: i32) -> Result<Vec<Value>, Failed> {
        let path = format!("{}:{}", self.0.display(), std::env::var("PATH")?);
        let output = crate::rowlock_command()
            .args([args[0], "--format", "json"])
            .args(&args[1..])
            .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/live/proxy"))
            .env("PATH", path)
            .env_remove("ROWLOCK_POSTGRES_URL")
            .output()?;
        crate::commands::json_results(&output, code)
    }

    /// Checks instances of `psql` on the table `job`.
    fn run(&self, options: &[&[&str]], psql: &[&str], code: i32) -> Result<Vec<Value>, Failed> {
        let head = ["run", "--setup", "jobs.sql"];
        let program = ["--", "psql", "-XqAt", "-v", "ON_ERROR_STOP=1"];
        self.rowlock(
            &[&head[..], &options.concat(), &program, psql].concat(),
            code,
        )
    }
}

fn confirms_a_race(client: &Client) -> TestResult {
    let report = tempfile::NamedTempFile::new()?;
    let html = format!("--html={}", report.path().display());
    let lines = client.run(&[&RUNS_ONCE, &["--confirm", &html]], &["-f", "racy.sql"], 1)?;
    let page = std::fs::read_to_string(report.path())?;
    assert!(page.contains("The real server agrees") && !page.contains("Real server: "));
    let server = lines[1]["server"].as_str().ok_or("no server")?;
    let expected = format!("confirmed on {server} with the real programs");
    assert_eq!(lines[1]["message"], expected);
    Ok(())
}

fn confirms_faults(client: &Client) -> TestResult {
    let torn = [
        "--at-end",
        "SELECT FROM job HAVING sum(runs) = 1",
        "--count",
        "1",
    ];
    let first = ["-c", "UPDATE job SET runs = 1 WHERE id = 1"];
    let program = [first, ["-c", "UPDATE job SET runs = 1 WHERE id = 2"]].concat();
    for fault in ["delay,crash", "delay,drop"] {
        let lines = client.run(&[&torn, &["--faults", fault, "--confirm"]], &program, 1)?;
        assert_eq!(lines[1]["verdict"], "confirmed", "{lines:?}");
        let lines = client.run(&[&torn, &["--faults", fault], &REAL], &program, 1)?;
        assert_eq!(lines[0]["verdict"], "violated", "{lines:?}");
    }
    Ok(())
}

fn confirms_a_preemption(client: &Client) -> TestResult {
    let once = [
        "--never",
        "SELECT FROM job WHERE runs = 7 HAVING count(*) > 1",
        "--confirm",
    ];
    let insert =
        "INSERT INTO job (runs) SELECT 7 WHERE NOT EXISTS (SELECT FROM job WHERE runs = 7)";
    let lines = client.run(&[&once], &["-c", insert], 1)?;
    assert_eq!(lines[1]["verdict"], "confirmed", "{lines:?}");
    Ok(())
}

fn forces_a_cached_plan(client: &Client) -> TestResult {
    let lines = client.rowlock(
        &["check", "--allow-programs", "cached.toml", "--confirm"],
        0,
    )?;
    assert_eq!(lines[1]["verdict"], "confirmed", "{lines:?}");
    Ok(())
}

fn confirms_on_a_warm_session(client: &Client) -> TestResult {
    let lines = client.rowlock(&["check", "compiled.toml", "--confirm"], 0)?;
    assert_eq!(lines[1]["verdict"], "confirmed", "{lines:?}");
    Ok(())
}

/// The program would also fail in a serial run if it prepared its statement before its turn.
fn parses_in_the_serial_order(client: &Client) -> TestResult {
    let check = ["check", "--allow-programs", "prepared.toml"];
    let lines = client.rowlock(&[&check[..], &REAL].concat(), 6)?;
    assert_eq!(lines[0]["kind"], "error", "{lines:?}");
    Ok(())
}

fn refutes_a_false_finding(client: &Client) -> TestResult {
    // The second run of this setup command, on the real server, creates a different state.
    let directory = tempfile::TempDir::new()?;
    let runs = format!(
        "$(mkdir {}/seen 2>/dev/null && echo 5 || echo 0)",
        directory.path().display()
    );
    let setup = format!("psql -Xq -c \"CREATE TABLE start AS SELECT {runs} AS runs\"");
    let options = ["--setup-command", &setup, "--confirm"];
    let update = "UPDATE job SET runs = start.runs FROM start WHERE start.runs > 0";
    let lines = client.run(&[&RUNS_ONCE, &options], &["-c", update], 1)?;
    assert_eq!(lines[1]["verdict"], "refuted", "{lines:?}");
    let message = lines[1]["message"].as_str().ok_or("no message")?;
    assert!(
        message.ends_with("got `0 affected`, but `2 affected` on the simulator"),
        "{message}"
    );
    Ok(())
}

fn refutes_a_wrong_rule(client: &Client) -> TestResult {
    let lines = client.rowlock(&["check", "--allow-programs", "--confirm", "wrong-rule"], 1)?;
    let of_type = |name: &'static str| lines.iter().filter(move |line| line["type"] == name);
    for case in of_type("case") {
        let property = case["property"].as_str().ok_or("no violation")?;
        assert_eq!(case["title"], format!("A false violation of `{property}`"));
    }
    assert_eq!(of_type("confirmation").count(), 9, "{lines:?}");
    for line in of_type("confirmation") {
        // A function hides its write, so that lost update is only for review.
        let is_review = line["file"] == "wrong-rule/race.toml";
        let verdict = if is_review {
            "different result"
        } else {
            "refuted"
        };
        assert_eq!(line["verdict"], verdict, "{line}");
    }
    Ok(())
}

fn runs_the_serial_orders(client: &Client) -> TestResult {
    for guarantee in ["no race", "serializable"] {
        let options = ["--guarantee", guarantee, "--confirm"];
        let lines = client.run(&[&options], &["-f", "booking.sql"], 1)?;
        assert_eq!(lines[0]["property"], guarantee);
        assert_eq!(lines[1]["verdict"], "confirmed", "{lines:?}");
    }
    let lines = client.run(&[&REAL], &["-f", "booking.sql"], 1)?;
    assert_eq!(lines[0]["property"], "no race");
    // The keys depend on the order, but they are generated.
    let insert = "INSERT INTO job (runs) SELECT count(*) FROM job WHERE id = 0 RETURNING id";
    let program = ["-c", insert, "-c", "INSERT INTO job (runs) VALUES (7)"];
    let lines = client.run(&[&REAL], &program, 0)?;
    assert_eq!(lines[0]["verdict"], "holds", "{lines:?}");
    Ok(())
}

fn accepts_generated_values(client: &Client) -> TestResult {
    let script = "SELECT md5(random()::text), current_date FROM job WHERE id = 1;\n\
        UPDATE job SET runs = :runs + 1 WHERE id = 1";
    let (verdict, message) = confirm_lost_update(client, script)?;
    assert_eq!(verdict, "confirmed", "{message}");
    Ok(())
}

/// A condition that holds only on the simulator, whose transaction IDs are large.
const IS_SIMULATED: &str = "txid_current() > 1000000";

/// Confirms a lost update of two programs, which read `runs` into a variable and then execute
/// `script`. Returns the verdict and the message.
fn confirm_lost_update(client: &Client, script: &str) -> Result<(String, String), Failed> {
    let file = tempfile::NamedTempFile::new()?;
    let read = "BEGIN;\nSELECT runs FROM job WHERE id = 1 \\gset";
    std::fs::write(file.path(), format!("{read}\n{script};\nCOMMIT;\n"))?;
    let options = ["--guarantee", "anomalies", "--confirm"];
    let lines = client.run(&[&options], &["-f", &file.path().to_string_lossy()], 1)?;
    let text = |key: &str| lines[1][key].as_str().unwrap_or_default().to_owned();
    Ok((text("verdict"), text("message")))
}

fn compares_every_result(client: &Client) -> TestResult {
    let write = "UPDATE job SET runs = :runs + 1 WHERE id = 1";
    let cases = [
        (
            format!("{write} AND {IS_SIMULATED} /* current_ pg_ */"),
            "got `0 affected`",
        ),
        // A lock matters like a table, and so does a table of which no row is read.
        (
            format!("SELECT pg_try_advisory_xact_lock_shared(1), {IS_SIMULATED};\n{write}"),
            "got `",
        ),
        (
            format!("SELECT id FROM job WHERE NOT {IS_SIMULATED};\n{write}"),
            "got `",
        ),
        // The first result is ignored, but it changes what the program writes.
        (
            format!(
                "SELECT ({IS_SIMULATED})::int AS step \\gset\n{}",
                write.replace("+ 1", "+ :step")
            ),
            "sent `",
        ),
    ];
    for (script, difference) in cases {
        let (verdict, message) = confirm_lost_update(client, &script)?;
        assert_eq!(verdict, "refuted", "{script}: {message}");
        assert!(message.contains(difference), "{script}: {message}");
    }
    let batch = format!("{write} AND {IS_SIMULATED} \\; SELECT 1");
    let (verdict, message) = confirm_lost_update(client, &batch)?;
    assert_eq!(verdict, "inconclusive", "{message}");
    Ok(())
}

fn lists_ignored_results(client: &Client) -> TestResult {
    let script = "SELECT version();\nSELECT pg_backend_pid(), now();\n\
        UPDATE job SET runs = :runs + 1 WHERE id = 1";
    let (verdict, message) = confirm_lost_update(client, script)?;
    assert_eq!(verdict, "confirmed", "{message}");
    let ignored = "ignoring the results of `SELECT version();` (no table or lock is involved)";
    assert!(message.ends_with(ignored), "{message}");
    Ok(())
}

fn finds_a_race_and_passes_its_fix(client: &Client) -> TestResult {
    let lines = client.run(&[&RUNS_ONCE, &REAL], &["-f", "racy.sql"], 1)?;
    assert_eq!(lines[0]["detail"], "its query returned 1 row: (1)");
    assert_eq!(lines[0]["output"]["racy-2"], "claimed 1\n");
    let lines = client.run(&[&RUNS_ONCE, &REAL], &["-f", "locking.sql"], 0)?;
    // Three statements each have C(6, 3) = 20 orders. Those that only exchange the two
    // copies are run too, since a copy may behave differently when it goes first.
    assert_eq!(
        (&lines[0]["verdict"], &lines[0]["orders"]),
        (&"holds".into(), &20.into())
    );
    Ok(())
}

fn mixes_programs_and_steps(client: &Client) -> TestResult {
    let lines = client.rowlock(&["check", "--allow-programs", "mixed.toml", "--confirm"], 0)?;
    assert_eq!(lines[1]["verdict"], "confirmed", "{lines:?}");
    let lines = client.rowlock(
        &[
            "check",
            "--allow-programs",
            "mixed.toml",
            "--on",
            "postgres",
        ],
        0,
    )?;
    assert_eq!(lines[0]["property"], "no deadlock");
    Ok(())
}

fn never_passes_what_it_cannot_check(client: &Client) -> TestResult {
    let brief = ["--program-timeout", "300ms", "--count", "1"];
    // The program that polls never writes the table of the property.
    for (program, verdict) in [
        (["-c", "\\! sleep 100000"], "incomplete"),
        (["-f", "polling.sql"], "vacuous"),
    ] {
        let lines = client.run(&[&RUNS_ONCE, &REAL, &brief], &program, 3)?;
        assert_eq!(lines[0]["verdict"], verdict, "{lines:?}");
    }
    let lines = client.run(
        &[&REAL, &["--guarantee", "serializable"]],
        &["-f", "racy.sql"],
        3,
    )?;
    assert_eq!(lines[0]["verdict"], "unsupported", "{lines:?}");
    Ok(())
}

fn logs_in_with_a_password(client: &Client) -> TestResult {
    let server = PostgresServer::start()?;
    let rules = "local all app scram-sha-256\nlocal all all trust\n";
    std::fs::write(server.directory().join("data/pg_hba.conf"), rules)?;
    let output = Command::new(client.0.join("psql"))
        .args([
            "-Xq",
            "-U",
            "postgres",
            "-p",
            "5432",
            "-c",
            "SELECT pg_reload_conf()",
        ])
        .args(["-c", "CREATE ROLE app LOGIN PASSWORD 's3cret/%'"])
        .args(["-c", "CREATE DATABASE app_rowlock OWNER app", "-h"])
        .arg(server.directory())
        .output()?;
    crate::commands::expect_exit(&output, 0)?;
    let directory = server.directory().display();
    let url = format!("postgres://app:s3cret%2F%25@localhost/app_rowlock?host={directory}");
    // Every run must start with the same sequence, or the IDs exceed 6.
    let ids = ["--never", "SELECT id FROM job WHERE id > 6", "--on", &url];
    let program = [
        "-c",
        "INSERT INTO job DEFAULT VALUES",
        "-c",
        "\\copy job (runs) FROM PROGRAM 'echo 0'",
    ];
    let report = tempfile::NamedTempFile::new()?;
    let html = format!("--html={}", report.path().display());
    let lines = client.run(&[&ids, &[&html]], &program, 0)?;
    let page = std::fs::read_to_string(report.path())?;
    assert!(
        page.contains("the real server chose which waiting session got a lock")
            && !page.contains("s3cret")
    );
    // Two statements each have C(4, 2) = 6 orders.
    assert_eq!(lines[0]["orders"], 6);
    assert!(!format!("{lines:?}").contains("s3cret"));
    Ok(())
}
