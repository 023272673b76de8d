//! Tests that throwaway servers are cleaned up and that other servers are left untouched.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rowlock_model::{Dialect, Host, Session};
use rowlock_real::server::{self, PostgresServer};
use rowlock_real::{LiveHarness, LiveHost, PostgresTarget, Target};
use rowlock_scenarios::harness::Harness;

use super::{POLL_INTERVAL, Test, TestResult, block_on, run, session, shared_server};

pub(crate) const TESTS: &[Test] = &[
    ("a_server_is_never_root_s", never_root),
    ("a_dropped_server_is_gone", dropped),
    ("the_server_of_a_killed_process_is_gone", killed),
    ("the_server_of_a_panicking_process_is_gone", panicked),
    ("installed_servers_are_found", installed),
    ("only_disposable_databases_are_used", only_disposable),
    ("passwords_work_and_are_never_shown", passwords),
    ("unreachable_servers_are_told", unreachable),
];

/// The environment variable that makes a child process start a server, print its directory and end
/// as the value specifies.
pub(crate) const HOLD_SERVER: &str = "ROWLOCK_TEST_HOLD_SERVER";

/// The main function of that child process.
pub(crate) fn hold_server(end: &str) {
    let server = PostgresServer::start().expect("a throwaway server starts");
    println!("{}", server.directory().display());
    match end {
        "panic" => panic!("panicking as requested"),
        // The input ends only if the parent dies before it has killed this process.
        _ => drop(std::io::stdin().read_to_end(&mut Vec::new())),
    }
}

/// Returns the process ID of a running server.
fn server_pid(directory: &Path) -> String {
    let file = directory.join("data/postmaster.pid");
    let text = std::fs::read_to_string(file).expect("the server runs");
    text.lines().next().expect("its process id").to_owned()
}

fn is_running(pid: &str) -> bool {
    // The process belongs to this user, or this user is root, so signaling it is permitted.
    Command::new("kill")
        .args(["-0", pid])
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

fn never_root() -> TestResult {
    let server = shared_server();
    for file in ["data", "data/postmaster.pid"] {
        let metadata = std::fs::metadata(server.directory().join(file))?;
        assert_ne!(metadata.uid(), 0, "{file}");
    }
    // Other users cannot access the socket.
    let mode = std::fs::metadata(server.directory())?.mode();
    assert_eq!(mode & 0o077, 0);
    Ok(())
}

fn dropped() -> TestResult {
    let server = PostgresServer::start()?;
    let directory = server.directory().to_owned();
    let pid = server_pid(server.directory());
    let session = block_on(LiveHost::new("test", server.target("postgres")).connect())?;
    drop(server);
    assert!(!directory.exists());
    assert!(!is_running(&pid));
    drop(session);
    Ok(())
}

/// Spawns a child process that starts its own server.
fn spawn_server_process(end: &str) -> Result<(std::process::Child, PathBuf), std::io::Error> {
    let mut child = Command::new(std::env::current_exe()?)
        .env(HOLD_SERVER, end)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let mut line = String::new();
    let output = child.stdout.take().expect("piped");
    BufReader::new(output).read_line(&mut line)?;
    Ok((child, PathBuf::from(line.trim())))
}

fn killed() -> TestResult {
    let (mut child, directory) = spawn_server_process("wait")?;
    let pid = server_pid(&directory);
    child.kill()?;
    child.wait()?;
    rowlock_testing::wait_until(|| !is_running(&pid) && !directory.exists());
    Ok(())
}

fn panicked() -> TestResult {
    let (mut child, directory) = spawn_server_process("panic")?;
    child.wait()?;
    assert!(!directory.exists());
    Ok(())
}

fn installed() -> TestResult {
    let found = server::installed();
    let postgres = found.iter().find(|f| f.dialect == Dialect::Postgres);
    let postgres = postgres.expect("these tests run only if PostgreSQL is installed");
    let version = postgres.version.strip_prefix("PostgreSQL ");
    assert!(version.is_some_and(|v| v.starts_with(|c: char| c.is_ascii_digit())));
    assert!(found.iter().any(|f| f.dialect == Dialect::Sqlite));
    let mut harness = super::new_harness("");
    assert_eq!(harness.version()?, postgres.version);
    Ok(())
}

/// Returns the URL of a database on the shared server.
fn url(user: &str, database: &str) -> String {
    let directory = shared_server().directory().display().to_string();
    format!(
        "postgres://{user}@{}:5432/{database}",
        directory.replace('/', "%2F")
    )
}

fn only_disposable() -> TestResult {
    block_on(async {
        let mut session = session().await;
        run(&mut session, "CREATE DATABASE precious").await;
        run(&mut session, "CREATE DATABASE scratch_rowlock").await;
    });
    let target: Target = url("postgres", "precious").parse()?;
    let precious = shared_server().target("precious");
    block_on(async {
        let mut session = LiveHost::new("owner", precious.clone()).connect().await?;
        run(&mut session, "CREATE TABLE kept (id int)").await;
        Ok::<_, rowlock_model::DbError>(())
    })?;
    let error = LiveHarness::open(&target).expect_err("not marked");
    assert!(
        error.message.contains("not marked as disposable"),
        "{error}"
    );
    assert!(error.message.contains("COMMENT ON DATABASE \"precious\""));
    block_on(async {
        let mut session = LiveHost::new("owner", precious.clone()).connect().await?;
        run(&mut session, "SELECT * FROM kept").await;
        Ok::<_, rowlock_model::DbError>(())
    })?;
    let mark = |comment: &str| {
        let sql = format!("COMMENT ON DATABASE precious IS '{comment}'");
        block_on(async { run(&mut session().await, &sql).await });
    };
    for comment in super::sandbox::INEXACT_MARKERS {
        mark(comment);
        let error = LiveHarness::open(&target).expect_err(comment);
        assert!(error.message.contains("not marked"), "{error}");
    }
    mark(Target::DISPOSABLE);
    for database in ["precious", "scratch_rowlock"] {
        let mut harness = LiveHarness::open(&url("postgres", database).parse()?)?;
        for _ in 0..2 {
            harness
                .reset(&["CREATE SCHEMA s; CREATE TABLE s.t (id int); CREATE TABLE u ()".into()])?;
            let tables = "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class \
                WHERE relkind = 'r' AND relnamespace::regnamespace::text !~ '^(pg_|information)'";
            let result = harness.query(tables)??;
            assert_eq!(result.scalar(), Some(&rowlock_model::Value::from("t u")));
        }
    }
    Ok(())
}

/// Tests a user that the server authenticates by password.
fn passwords() -> TestResult {
    let server = PostgresServer::start()?;
    let hba = server.directory().join("data/pg_hba.conf");
    let rules = std::fs::read_to_string(&hba)?;
    std::fs::write(&hba, format!("local all visitor scram-sha-256\n{rules}"))?;
    let directory = server.directory().display().to_string().replace('/', "%2F");
    block_on(async {
        let mut admin = LiveHost::new("admin", server.target("postgres"))
            .connect()
            .await?;
        run(&mut admin, "CREATE ROLE visitor LOGIN PASSWORD 's3cret'").await;
        run(&mut admin, "SELECT pg_reload_conf()").await;
        let connect = |password: &str| {
            let url = format!("postgres://visitor:{password}@{directory}:5432/postgres");
            PostgresTarget::from_url(&url).expect("a URL")
        };
        let error = loop {
            let target = connect("s3cret-wrong");
            assert!(!format!("{target:?}").contains("s3cret"));
            match LiveHost::new("visitor", target).connect().await {
                Err(error) => break error,
                // The server has not reloaded `pg_hba.conf` yet.
                Ok(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        assert_eq!(&*error.code, "28P01");
        assert!(!format!("{error} {error:?}").contains("s3cret"));
        let mut session = LiveHost::new("visitor", connect("s3cret"))
            .connect()
            .await?;
        run(&mut session, "SELECT 1").await;
        session.close().await
    })?;
    Ok(())
}

fn unreachable() -> TestResult {
    for url in [
        "postgres://u:s3cret@127.0.0.1:1/db",
        "postgres://u:s3cret@%2Fno%2Fsuch%2Fdirectory/db",
        "postgres://u:s3cret@no-such-host.invalid/db",
    ] {
        let error = LiveHarness::open(&url.parse()?).expect_err("no server is listening");
        assert!(error.message.starts_with("cannot connect"), "{error}");
        assert!(!format!("{error} {error:?}").contains("s3cret"));
    }
    Ok(())
}
