//! Tests the servers that a scan keeps running. The application and its traffic are this test binary,
//! which [plays a role](play_role) if it is asked to.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs, process, thread};

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::long;
use rowlock_testing::needs::{needs, needs_supervisor};
use tokio_postgres::{Client, NoTls, Statement};

const SCHEMA: &str = "CREATE TABLE account (id int PRIMARY KEY, balance bigint); \
                      INSERT INTO account VALUES (1, 100), (2, 0)";

const TIMER_PERIOD: Duration = Duration::from_millis(20);

/// How long a late deposit waits. The timer of the server becomes due meanwhile.
const PAUSE: Duration = Duration::from_millis(30);

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trials = [
        Trial::test("warm::five_starts_suffice", five_starts_suffice),
        Trial::test("warm::a_cache_hides_no_race", a_cache_hides_no_race),
        Trial::test("warm::a_limiter_hides_no_race", a_limiter_hides_no_race),
        Trial::test("warm::a_timer_hides_no_race", a_timer_hides_no_race),
        Trial::test("warm::noise_is_no_symptom", noise_is_no_symptom),
        Trial::test("warm::a_slow_race_waits", a_slow_race_waits),
    ];
    let mark = |trial| long(needs_supervisor(needs(trial, Dialect::Postgres, installed)));
    trials.map(mark).into()
}

/// Runs the application or its traffic and exits, if the first argument names one.
pub(crate) fn play_role() {
    let arguments = Vec::from_iter(env::args().skip(1));
    let address = format!("127.0.0.1:{}", env::var("PORT").unwrap_or_default());
    match arguments.first().map(String::as_str) {
        Some("--warm-application") => serve(&address),
        Some("--warm-traffic") => {
            let login = send(&address, "/login", "");
            let mut lines = login.lines();
            let cookie = lines.find_map(|line| line.strip_prefix("Set-Cookie: "));
            for path in &arguments[1..] {
                send(&address, path, cookie.unwrap());
            }
            process::exit(0);
        }
        _ => {}
    }
}

fn send(address: &str, path: &str, cookie: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "POST {path} HTTP/1.1\r\nCookie: {cookie}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Keeps changing a second account, with statements that differ from that of a deposit only in their
/// constants.
#[tokio::main(flavor = "current_thread")]
async fn run_timer() {
    let client = connect().await;
    for tick in 1..u32::MAX {
        tokio::time::sleep(TIMER_PERIOD).await;
        let update = format!("UPDATE account SET balance = {tick} WHERE id = 2");
        client.batch_execute(&update).await.unwrap();
    }
}

async fn connect() -> Client {
    let url = env::var("DATABASE_URL").unwrap();
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// One instance of the application. Like one with a mutex, it handles one request at a time.
struct Bank {
    client: Client,
    /// It is prepared once, so a fix has to change it afterward.
    read: Statement,
    /// The only valid one, which differs between instances.
    cookie: String,
    cached_balance: Option<i64>,
    deposits: u32,
    /// A statement to send after the response.
    deferred: Option<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn serve(address: &str) {
    thread::spawn(run_timer);
    let client = connect().await;
    let read = client.prepare("SELECT balance FROM account WHERE id = 1");
    let mut bank = Bank {
        read: read.await.unwrap(),
        client,
        cookie: format!("session=issued-by-{}", process::id()),
        cached_balance: None,
        deposits: 0,
        deferred: None,
    };
    for stream in TcpListener::bind(address).unwrap().incoming() {
        let mut stream = stream.unwrap();
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        if let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) {
            let status = bank.handle(path, &head).await;
            write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").unwrap();
        }
        if let Some(sql) = bank.deferred.take() {
            bank.client.batch_execute(&sql).await.unwrap();
        }
    }
}

impl Bank {
    /// Returns the status of the response, and its headers if it has any.
    async fn handle(&mut self, path: &str, head: &[String]) -> String {
        if path == "/login" {
            return format!("200 OK\r\nSet-Cookie: {}", self.cookie);
        }
        if !head.iter().any(|line| line.ends_with(&self.cookie)) {
            return "401 Unauthorized".to_owned();
        }
        self.deposits += 1;
        if path == "/late" {
            tokio::time::sleep(PAUSE).await;
        }
        if path == "/noisy" {
            let noise = UNIX_EPOCH.elapsed().unwrap().subsec_nanos();
            let update = format!("UPDATE account SET balance = {noise} WHERE id = 2");
            self.client.batch_execute(&update).await.unwrap();
        }
        if path == "/limited" && self.deposits > 1 {
            return "429 Too Many Requests".to_owned();
        }
        if path == "/receipted" {
            let receipt = fs::File::create_new(format!("receipt-{}", process::id()));
            if receipt.is_err_and(|error| error.kind() == std::io::ErrorKind::AlreadyExists) {
                return "409 Conflict".to_owned();
            }
        }
        let balance = match self.cached_balance.filter(|_| path == "/cached") {
            Some(balance) => balance,
            None => self.client.query_one(&self.read, &[]).await.unwrap().get(0),
        };
        self.cached_balance = Some(balance + 10);
        let update = format!("UPDATE account SET balance = {} WHERE id = 1", balance + 10);
        if path == "/late" {
            self.deferred = Some(update);
        } else {
            self.client.batch_execute(&update).await.unwrap();
        }
        "200 OK".to_owned()
    }
}

/// Scans a login and a deposit at `path`, and checks that the report has each of the `expected` texts.
fn scan(path: &str, fixes: &str, expected: &[&str]) -> Result<(), Failed> {
    let words = scan_all(&[path], &[], fixes)?;
    assert!(expected.iter().all(|part| words.contains(part)), "{words}");
    Ok(())
}

/// Scans a login and deposits with further options, and checks that an update is lost. Returns the words
/// of the report and then those of the progress, separated by single spaces.
fn scan_all(paths: &[&str], options: &[&str], fixes: &str) -> Result<String, Failed> {
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("schema.sql"), SCHEMA)?;
    let program = env::current_exe()?;
    let server = format!("exec '{}' --warm-application", program.display());
    let output = crate::rowlock_command()
        .args(["scan", "-v", "--jobs", "1", "--on", "postgres"])
        .args(options)
        .args(["--setup", "schema.sql", "--server", &server, "--"])
        .arg(&program)
        .arg("--warm-traffic")
        .args(paths)
        .env("ROWLOCK_FIXES", fixes)
        .env_remove("ROWLOCK_POSTGRES_URL")
        .current_dir(&directory)
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(words.contains("is 110 instead of 120"), "{text}");
    fs::remove_dir_all(directory.path().join(".rowlock"))?;
    assert_eq!(fs::read_dir(&directory)?.count(), 1);
    Ok(words)
}

/// The request needs a login, leaves a file that refuses its repetition, and gets a fix.
fn five_starts_suffice() -> Result<(), Failed> {
    let expected = ["5 starts of the server", "fix: add FOR UPDATE"];
    scan("/receipted", "auto", &expected)
}

fn a_cache_hides_no_race() -> Result<(), Failed> {
    let expected = ["started again for every run", "no longer used the table"];
    scan("/cached", "never", &expected)
}

fn a_limiter_hides_no_race() -> Result<(), Failed> {
    scan("/limited", "never", &["started again for every run"])
}

/// The request waits for a timer of its own, and writes after its response, with a statement that the
/// server's timer sends too.
fn a_timer_hides_no_race() -> Result<(), Failed> {
    scan("/late", "never", &["5 starts of the server"])
}

/// The request stores a number that varies on new processes too, which takes four starts to show.
fn noise_is_no_symptom() -> Result<(), Failed> {
    scan("/noisy", "never", &["9 starts of the server"])
}

/// With a budget, the first request makes way for the second when it turns out to need new processes.
fn a_slow_race_waits() -> Result<(), Failed> {
    let words = scan_all(&["/cached", "/plain"], &["--max-time", "10min"], "never")?;
    let (report, announced) = words.split_once("Found: ").unwrap();
    assert!(announced.starts_with("POST /plain "), "{words}");
    assert!(report.contains("every run of `POST /cached`"), "{words}");
    Ok(())
}
