//! Tests how a scan races its requests. The application and the traffic command are this test binary,
//! which [plays a role](play_role) if it is asked to.

use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, fs, process};

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::long;
use rowlock_testing::needs::needs;
use tokio_postgres::{NoTls, SimpleQueryMessage};

/// In the order of their names, a row would precede the one that it refers to.
const SETUP: &str = "
CREATE TABLE team (id int PRIMARY KEY);
CREATE TABLE counter (id int PRIMARY KEY, team int REFERENCES team, n int);
CREATE TABLE member (id int PRIMARY KEY);
CREATE TABLE token (id serial, value text, nonce text);
CREATE TABLE visit ();
CREATE TABLE audit (id serial, what text);
CREATE TABLE payment (id serial, state text);
CREATE TABLE invoice (id serial, state text);
CREATE TABLE stock (n int);
CREATE TABLE quota (n int);
INSERT INTO stock VALUES (0);
INSERT INTO quota VALUES (0);
CREATE TABLE comment (content_type_id int);
CREATE TABLE django_content_type (id int PRIMARY KEY);
INSERT INTO django_content_type VALUES (1);
INSERT INTO team VALUES (1);
INSERT INTO counter VALUES (1, 1, 0);";

const STARTUP: &str = "CREATE TABLE IF NOT EXISTS team (id int); UPDATE counter SET n = n + 100";

/// The statements of each path. `:last` is the last value received, and `stop` ends a request if that
/// is 1. `claim TABLE` checks a version and receives 1 or 0. `refuse` answers 409 after a 0.
const HANDLERS: [(&str, &str); 15] = [
    (
        "/sign",
        "SELECT count(*) FROM token; \
         INSERT INTO token (value, nonce) VALUES (':signature', ':token')",
    ),
    (
        "/invite",
        "INSERT INTO member VALUES (2) ON CONFLICT DO NOTHING; UPDATE stock SET n = 5",
    ),
    (
        "/accept",
        "SELECT count(*) FROM member WHERE id = 2; refuse; UPDATE stock SET n = 7; \
         INSERT INTO visit DEFAULT VALUES",
    ),
    (
        "/audit",
        "SELECT n FROM counter; claim counter; INSERT INTO audit (what) VALUES ('won :last'); refuse",
    ),
    (
        "/pay",
        "SELECT n FROM stock; claim stock; INSERT INTO payment (state) VALUES ('paid'); refuse",
    ),
    (
        "/bill",
        "INSERT INTO invoice (state) VALUES ('open'); SELECT n FROM quota; claim quota; refuse; \
         UPDATE invoice SET state = 'sent' WHERE id = lastval()",
    ),
    (
        "/busy",
        "BEGIN; SELECT n FROM counter FOR UPDATE NOWAIT; UPDATE counter SET n = :last + 1; COMMIT",
    ),
    (
        "/comment",
        "SELECT id FROM django_content_type WHERE id = 1; \
         SELECT count(*) FROM comment WHERE content_type_id = 1; stop; \
         INSERT INTO comment VALUES (1)",
    ),
    (
        "/join",
        "SELECT n FROM counter WHERE id = 1; UPDATE counter SET n = :last + 1 WHERE id = 1; \
         SELECT count(*) FROM member; stop; INSERT INTO member VALUES (1)",
    ),
    (
        "/count",
        "SELECT n FROM counter WHERE id = 1; UPDATE counter SET n = :last + 1 WHERE id = 1",
    ),
    (
        "/token",
        "INSERT INTO token (value) VALUES (':token'); SELECT count(*) FROM token; \
         DECLARE c CURSOR WITH HOLD FOR TABLE team; FETCH c; CLOSE c; \
         UPDATE token SET value = 'used' WHERE value = ':token'; \
         INSERT INTO token (value) VALUES (':token')",
    ),
    ("/broken", "DELETE FROM team WHERE id = 0; SELECT 1 / 0"),
    ("/warm", "INSERT INTO visit DEFAULT VALUES"),
    ("/away", "INSERT INTO token DEFAULT VALUES"),
    ("/login", "INSERT INTO visit DEFAULT VALUES"),
];

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trials = [
        Trial::test("races::on_a_server", on_a_server),
        Trial::test("races::on_the_simulator", on_the_simulator),
        long(Trial::test("races::refusals", refusals)),
        long(Trial::test("races::cached_reads", cached_reads)),
        long(Trial::test("races::signed_times", signed_times)),
        long(Trial::test(
            "races::signed_times_in_run",
            signed_times_in_run,
        )),
        long(Trial::test("races::dependent_requests", dependent_requests)),
    ];
    trials
        .map(|trial| needs(trial, Dialect::Postgres, installed))
        .into()
}

/// Runs the application or the traffic command and exits, if the first argument names one.
pub(crate) fn play_role() {
    let arguments = Vec::from_iter(env::args().skip(1));
    let address = format!("127.0.0.1:{}", env::var("PORT").unwrap_or_default());
    match arguments.first().map(String::as_str) {
        Some("--racing-application") => {
            arguments[1..]
                .iter()
                .for_each(|sql| assert_eq!(execute(sql), 200));
            let starts = fs::File::options().append(true).create(true).open("starts");
            starts.unwrap().write_all(b".").unwrap();
            let is_recorded = fs::metadata("starts").unwrap().len() == 1;
            for stream in TcpListener::bind(address).unwrap().incoming() {
                handle(stream.unwrap(), is_recorded);
            }
        }
        Some("--racing-traffic") => {
            for path in &arguments[1..] {
                let mut stream = TcpStream::connect(&address).unwrap();
                write!(stream, "POST {path} HTTP/1.1\r\nConnection: close\r\n\r\n").unwrap();
                stream.read_to_end(&mut Vec::new()).unwrap();
            }
            process::exit(0);
        }
        _ => {}
    }
}

/// Like a signed time, it stays the same until the perturbed run is over. An instance that keeps running
/// has then served a serial run, a concurrent one whose nonces call for the perturbed run, and that.
fn signature() -> &'static str {
    static SIGNED: AtomicU32 = AtomicU32::new(0);
    let is_early = match env::var("EARLY_STARTS") {
        Ok(count) => fs::metadata("starts").unwrap().len() <= count.parse().unwrap(),
        Err(_) => SIGNED.fetch_add(1, Ordering::Relaxed) < 3,
    };
    if is_early { "a1b2c3" } else { "d4e5f6" }
}

/// Returns the status of the response.
#[tokio::main(flavor = "current_thread")]
async fn execute(script: &str) -> u16 {
    let url = env::var("DATABASE_URL").unwrap();
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
    tokio::spawn(connection);
    let token = format!("t{:x}", RandomState::new().hash_one(0));
    let mut last = String::new();
    for sql in script.split("; ") {
        let sql = match (sql, &*last) {
            ("stop", "1") => break,
            ("refuse", "0") => return 409,
            ("stop" | "refuse", _) => continue,
            _ => match sql.strip_prefix("claim ") {
                Some(table) => &format!(
                    "WITH won AS (UPDATE {table} SET n = n + 1 WHERE n = :last RETURNING 1) \
                     SELECT count(*) FROM won"
                ),
                None => sql,
            },
        };
        let sql = sql.replace(":last", &last).replace(":token", &token);
        let sql = if sql.contains(":signature") {
            sql.replace(":signature", signature())
        } else {
            sql
        };
        let Ok(messages) = client.simple_query(&sql).await else {
            return if sql.ends_with("NOWAIT") { 503 } else { 500 };
        };
        for message in messages {
            if let SimpleQueryMessage::Row(row) = message {
                last = row.get(0).unwrap().to_owned();
            }
        }
    }
    200
}

/// Unless this is the instance of the recording, `/warm` is refused, `/away` redirects and `/login`
/// only reads.
fn handle(mut stream: TcpStream, is_recorded: bool) -> Option<()> {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let path = head.first()?.split(' ').nth(1)?;
    let (_, script) = HANDLERS.iter().find(|(route, _)| *route == path)?;
    let status = match path {
        "/warm" if !is_recorded => 401,
        "/away" if !is_recorded => {
            execute("SELECT id FROM team");
            302
        }
        "/login" if !is_recorded => execute("SELECT n FROM counter"),
        _ => execute(script),
    };
    write!(
        stream,
        "HTTP/1.1 {status} X\r\nContent-Length: 4\r\n\r\ncold"
    )
    .ok()
}

/// Scans some paths, and checks that there is a finding and that the output has the `expected` texts.
/// It must lack those that follow a `!`.
fn scan(options: &[&str], startup: &str, paths: &[&str], expected: &[&str]) -> Result<(), Failed> {
    scan_with_status(1, options, startup, paths, expected)
}

/// Like [`scan`], but expects this exit `status`.
fn scan_with_status(
    status: i32,
    options: &[&str],
    startup: &str,
    paths: &[&str],
    expected: &[&str],
) -> Result<(), Failed> {
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("setup.sql"), SETUP)?;
    let binary = env::current_exe()?;
    let server = format!(
        "exec '{}' --racing-application '{startup}'",
        binary.display()
    );
    let output = crate::rowlock_command()
        .args(["scan", "-v", "--setup", "setup.sql", "--server", &server])
        .args(options)
        .arg("--")
        .arg(binary)
        .arg("--racing-traffic")
        .args(paths)
        .env_remove("ROWLOCK_POSTGRES_URL")
        .env_remove("ROWLOCK_REAL_SERVER")
        .current_dir(&directory)
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    assert_eq!(output.status.code(), Some(status), "{text}");
    assert!(!words.contains("when that order was repeated"), "{text}");
    for part in expected {
        let is_met = match part.strip_prefix('!') {
            Some(unwanted) => !words.contains(unwanted),
            None => words.contains(part),
        };
        assert!(is_met, "{part}\n{text}");
    }
    Ok(())
}

fn on_a_server() -> Result<(), Failed> {
    let expected = [
        "Raced 2 of 4 requests",
        "fails even without concurrency (POST /broken: status 500)",
        // The start of the servers has not changed the rows.
        "counter.n is 101 instead of 102",
        "violates unique constraint \"member_pkey\"",
        "2 errors.",
        "confirmed on PostgreSQL",
        "this race is gone in every order that interrupts one request once",
        "POST /warm got status 200 in the test, but status 401 when it was sent again: cold",
    ];
    let options = ["--fixes", "auto", "--ignore", "no_such_table"];
    scan(
        &options,
        STARTUP,
        &["/join", "/broken", "/token", "/warm"],
        &expected,
    )
}

/// A refused request that leaves a row has not given way, even if that row is in an audit log. No serial
/// run has fewer rows, and the winner's write is not lost, so the author must decide.
fn refusals() -> Result<(), Failed> {
    let expected = [
        "Raced 4 of 4 requests",
        "in POST /audit",
        "in POST /pay",
        "in POST /bill",
        "3 errors.",
    ];
    let paths = ["/audit", "/pay", "/bill", "/busy"];
    scan_with_status(6, &[], "SELECT 1", &paths, &expected)
}

/// Nobody can accept an invitation that is still being made.
fn dependent_requests() -> Result<(), Failed> {
    let paths = ["/invite", "/accept", "/count"];
    let pair = "POST /invite with POST /accept";
    scan(&["--thorough"], "SELECT 1", &paths, &[pair])?;
    scan(&[], "SELECT 1", &paths, &[&format!("!{pair}")])
}

fn signed_times() -> Result<(), Failed> {
    let expected = ["1 error.", "in POST /count", "!Cut short"];
    scan(
        &["--jobs", "1"],
        "SELECT 1",
        &["/sign", "/count"],
        &expected,
    )
}

fn signed_times_in_run() -> Result<(), Failed> {
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("setup.sql"), SETUP)?;
    let output = crate::rowlock_command()
        .args([
            "run",
            "--on=postgres",
            "--setup=setup.sql",
            "--request=POST /sign",
            "--",
        ])
        .arg(env::current_exe()?)
        .arg("--racing-application")
        // Two servers start for each of two orders, and for the perturbed run.
        .env("EARLY_STARTS", "6")
        .env_remove("ROWLOCK_POSTGRES_URL")
        .current_dir(&directory)
        .output()?;
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    Ok(())
}

fn cached_reads() -> Result<(), Failed> {
    let expected = ["comment has 1 row too many", "!FOR UPDATE"];
    scan(&["--fixes", "auto"], "SELECT 1", &["/comment"], &expected)
}

fn on_the_simulator() -> Result<(), Failed> {
    let expected = [
        "counter.n is 1 instead of 2",
        "simulated PostgreSQL",
        "POST /login sent a write in the test, but changed no row on the simulator",
        "POST /away got status 200 in the test, but not on the simulator",
    ];
    scan(
        &["--on", "sim:postgres"],
        "SELECT 1",
        &["/count", "/login", "/away"],
        &expected,
    )
}
