//! Tests the recorder of `rowlock scan --server`. The application and the traffic command are this test
//! binary, which [plays a role](play_role) if it is asked to.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use std::{env, fs, process, thread};

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::needs::needs;
use tokio_postgres::NoTls;

type TestResult = Result<(), Failed>;

/// A named test.
type Test = (&'static str, fn() -> TestResult);

const TESTS: [Test; 7] = [
    ("stops_on_termination", stops_on_termination),
    ("protects_the_own_database", protects_the_own_database),
    ("refuses_any_database", refuses_any_database),
    ("records_awkward_traffic", records_awkward_traffic),
    ("explains_a_sqlite_file", explains_a_sqlite_file),
    ("explains_a_dead_server", explains_a_dead_server),
    ("explains_missing_requests", explains_missing_requests),
];

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trial = |(name, test): Test| {
        let trial = Trial::test(format!("traffic::{name}"), test);
        needs(trial, Dialect::Postgres, installed)
    };
    TESTS.map(trial).into()
}

/// Runs the application or the traffic command and exits, if the first argument names one.
pub(crate) fn play_role() {
    let arguments = Vec::from_iter(env::args().skip(1));
    let address = format!("127.0.0.1:{}", env::var("PORT").unwrap_or_default());
    match arguments.first().map(String::as_str) {
        Some("--application") => {
            execute("CREATE TABLE IF NOT EXISTS item (n int)");
            for stream in TcpListener::bind(address).unwrap().incoming() {
                thread::spawn(move || handle(stream.unwrap()));
            }
        }
        Some("--without-database") => {
            TcpListener::bind(address)
                .unwrap()
                .incoming()
                .for_each(drop);
        }
        Some("--traffic") => {
            assert_eq!(env::var("BASE_URL").unwrap(), arguments[1]);
            send_traffic(&address);
            println!("1 test failed");
            process::exit(7);
        }
        _ => {}
    }
}

#[tokio::main(flavor = "current_thread")]
async fn execute(sql: &str) {
    let url = env::var("DATABASE_URL").unwrap();
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client.batch_execute(sql).await.unwrap();
}

/// Each request writes. `/late` does so after its response, and `/poll` never responds.
fn handle(mut stream: TcpStream) {
    const INSERT: &str = "INSERT INTO item VALUES (1)";
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else {
        return;
    };
    if path != "/late" {
        execute(INSERT);
    }
    if path == "/poll" {
        thread::sleep(Duration::MAX);
    }
    stream
        .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
    if path == "/late" {
        execute(INSERT);
    }
}

fn send_traffic(address: &str) {
    let send = |path: &str| {
        let mut stream = TcpStream::connect(address).unwrap();
        write!(stream, "POST {path} HTTP/1.1\r\nCookie: s3cret\r\n\r\n").unwrap();
        stream
    };
    let receive = |mut stream: TcpStream| {
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
    };
    for stream in ["/items/1", "/items/2", "/items/3"].map(send) {
        receive(stream);
    }
    receive(send("/late"));
    // Reading the rows does not begin another test, but changing them does.
    execute("SELECT * FROM item");
    receive(send("/items/4"));
    execute("TRUNCATE item");
    let _unanswered = send("/poll");
    receive(send("/items/5?token=s3cret"));
    if cfg!(target_os = "linux") {
        assert!(TcpStream::connect(env::var("OWN_DATABASE").unwrap()).is_err());
    }
}

fn role(name: &str) -> String {
    format!("exec '{}' --{name}", env::current_exe().unwrap().display())
}

/// Runs a scan, and checks its exit code and that its output has each of the `expected` texts.
fn scan(server: &str, traffic: &str, code: i32, expected: &[&str]) -> TestResult {
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("setup.sql"), "CREATE TABLE other ()")?;
    let own_database = TcpListener::bind("127.0.0.1:0")?;
    let output = crate::rowlock_command()
        .args(["scan", "-v", "--on", "postgres", "--setup", "setup.sql"])
        .args(["--only", "/poll", "--server", server])
        .args(["--ignore", "other.typo"])
        .args(["--", "sh", "-c", traffic])
        .env("OWN_DATABASE", own_database.local_addr()?.to_string())
        .env_remove("ROWLOCK_POSTGRES_URL")
        .current_dir(&directory)
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(expected.iter().all(|part| words.contains(part)), "{text}");
    assert!(!text.contains("s3cret"), "{text}");
    Ok(())
}

fn records_awkward_traffic() -> TestResult {
    let expected = [
        "the traffic command failed (exit status 7) 1 test failed",
        "7 requests from 2 tests; 7 writing",
        "Not ignored: `other.typo` matches no table or column",
        "its response did not end POST /poll (requests 6 to 7)",
    ];
    let traffic = role("traffic") + " {url}";
    scan(&role("application"), &traffic, 3, &expected)
}

fn protects_the_own_database() -> TestResult {
    let output = crate::rowlock_command()
        .args(["scan", "--allow-service", "127.0.0.1:7001"])
        .args(["--server", "true", "--", "true"])
        .env("DATABASE_URL", "postgres://app@localhost:7001/app")
        .output()?;
    let text = String::from_utf8(output.stderr)?;
    assert_eq!(output.status.code(), Some(2), "{text}");
    assert!(text.contains("is the database server"), "{text}");
    Ok(())
}

fn refuses_any_database() -> TestResult {
    // The simulator listens on a port that says nothing about it.
    let script = r#"env -u DATABASE_URL "$0" scan "$1" "127.0.0.1:${PGPORT:-$MYSQL_PORT}" \
                    --server true -- true"#;
    for (database, option, expected) in [
        ("sim:postgres", "--allow-service", "is a PostgreSQL server"),
        (
            "sim:mysql",
            "--trust-service",
            "is a MySQL or MariaDB server",
        ),
    ] {
        let mut command = crate::rowlock_command();
        let rowlock = command.get_program().to_owned();
        let output = command
            .args(["serve", "--on", database, "--allow-network"])
            .args(["--", "sh", "-c", script])
            .arg(rowlock)
            .arg(option)
            .env_remove("PGPORT")
            .output()?;
        let text = String::from_utf8(output.stderr)?;
        assert_eq!(output.status.code(), Some(2), "{text}");
        assert!(text.contains(expected), "{text}");
    }
    Ok(())
}

fn explains_a_sqlite_file() -> TestResult {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("store");
    fs::write(&file, "SQLite format 3\0")?;
    let expected = format!("uses the SQLite file {}", file.display());
    let server = format!("exec 7<>{}; {}", file.display(), role("without-database"));
    scan(&server, "true", 3, &[&expected])?;

    let output = crate::rowlock_command()
        .args(["run", "--on", "postgres", "--count", "1", "--", "tee", "-a"])
        .arg(&file)
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    assert_eq!(output.status.code(), Some(3), "{text}");
    assert!(words.contains(&expected), "{text}");
    Ok(())
}

fn explains_a_dead_server() -> TestResult {
    let expected = ["the server exited before it listened (exit status 4) no config"];
    scan("echo no config; exit 4", "true", 2, &expected)
}

fn explains_missing_requests() -> TestResult {
    // A background process of the command does not keep the recorder waiting.
    let expected = ["the traffic command sent no HTTP request"];
    scan(&role("application"), "sleep 600 &", 2, &expected)
}

fn stops_on_termination() -> TestResult {
    let traffic = "kill -TERM $PPID; kill -TERM $PPID; sleep 600";
    scan(&role("application"), traffic, 3, &["interrupted"])
}
