//! Tests a scan of an application with fixed addresses, whose tests isolate themselves. The application
//! and the tests are this test binary, which [plays a role](play_role) if it is asked to.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::{env, fs, process};

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::long;
use rowlock_testing::needs::{needs, needs_supervisor};
use tokio::runtime::Runtime;
use tokio_postgres::{Client, NoTls};

const SCHEMA: &str = "CREATE TABLE account (id serial PRIMARY KEY, balance int)";

const SEED: &str = "INSERT INTO account (balance) VALUES (100)";

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trial = Trial::test("isolation::every_race_is_found", every_race_is_found);
    let trial = needs(trial, Dialect::Postgres, installed);
    vec![long(needs_supervisor(trial))]
}

/// Runs the application or its tests and exits, if the first argument names one. The next two are the
/// fixed ports of the application and of its database.
pub(crate) fn play_role() {
    let arguments = Vec::from_iter(env::args().skip(1));
    let [role, port, database_port] = &arguments[..] else {
        return;
    };
    let address = format!("127.0.0.1:{port}");
    match role.as_str() {
        "--fixed-application" => {
            let session = Session::open(database_port, "bank");
            for stream in TcpListener::bind(address).unwrap().incoming() {
                session.deposit(&stream.unwrap());
            }
        }
        "--isolated-tests" => {
            run_tests(&address, database_port);
            process::exit(0);
        }
        _ => {}
    }
}

struct Session {
    runtime: Runtime,
    client: Client,
}

impl Session {
    fn open(port: &str, database: &str) -> Session {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().unwrap();
        let url = format!("postgresql://bank:bank@127.0.0.1:{port}/{database}");
        let connected = runtime.block_on(tokio_postgres::connect(&url, NoTls));
        let (client, connection) = connected.unwrap();
        runtime.spawn(connection);
        Session { runtime, client }
    }

    fn execute(&self, sql: &str) {
        let executed = self.runtime.block_on(self.client.batch_execute(sql));
        executed.unwrap();
    }

    /// Handles a request, which can lose an update.
    fn deposit(&self, mut stream: &TcpStream) {
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        if lines.take_while(|line| !line.is_empty()).count() == 0 {
            return;
        }
        let query = self.client.query_opt("SELECT balance FROM account", &[]);
        let status = match self.runtime.block_on(query).unwrap() {
            Some(row) => {
                let balance = row.get::<_, i32>(0) + 10;
                self.execute(&format!("UPDATE account SET balance = {balance}"));
                200
            }
            None => 404,
        };
        write!(stream, "HTTP/1.1 {status} \r\nContent-Length: 0\r\n\r\n").unwrap();
    }
}

fn run_tests(address: &str, database_port: &str) {
    let send = |preamble: &str, path: &str| {
        let mut stream = TcpStream::connect(address).unwrap();
        write!(stream, "{preamble}POST {path} HTTP/1.1\r\n\r\n").unwrap();
        stream
    };
    let expect_success = |mut stream: TcpStream| {
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    };
    // Like the tests of Node.js, this one handles its request itself, after a detour.
    let test = |path: &str, database: &str, isolation: &str| {
        let session = Session::open(database_port, database);
        session.execute(&format!("{isolation}; {SEED}"));
        let own = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = send(&format!("\0{} test\n", own.local_addr().unwrap()), path);
        session.deposit(&own.accept().unwrap().0);
        expect_success(client);
    };
    test("/transaction", "bank", "BEGIN");
    test("/altered", "bank", "BEGIN; ALTER TABLE account ADD n int");
    let in_schema = format!(r#"CREATE SCHEMA "Worker"; SET search_path = "Worker"; {SCHEMA}"#);
    test("/schema", "bank", &in_schema);
    let session = Session::open(database_port, "bank");
    session.execute(r#"DROP SCHEMA "Worker" CASCADE"#);
    session.execute("CREATE DATABASE worker");
    test("/database", "worker", SCHEMA);
    // This waits for the recorder unless that has left the database.
    session.execute("DROP DATABASE worker");
    session.execute(SEED);
    expect_success(send("", "/server"));
}

fn every_race_is_found() -> Result<(), Failed> {
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("schema.sql"), SCHEMA)?;
    // These stand for the user's own instance of the application, and for their database.
    let own_server = TcpListener::bind("127.0.0.1:0")?;
    let own_database = TcpListener::bind("127.0.0.1:0")?;
    let port = own_server.local_addr()?.port();
    let database_port = own_database.local_addr()?.port();
    let executable = env::current_exe()?;
    let role = |name| {
        let executable = executable.display();
        format!("exec '{executable}' --{name} {port} {database_port}")
    };
    let output = crate::rowlock_command()
        .args(["scan", "--on", "postgres", "--setup", "schema.sql"])
        .args(["--fixes", "never", "--jobs", "1", "--verbose"])
        .args(["--server", &role("fixed-application")])
        .args(["--", "sh", "-c", &role("isolated-tests")])
        .env(
            "DATABASE_URL",
            format!("postgres://localhost:{database_port}"),
        )
        .env_remove("ROWLOCK_POSTGRES_URL")
        .current_dir(&directory)
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    assert_eq!(output.status.code(), Some(1), "{text}");
    // The application has no source lines, so each route has a finding of its own.
    for path in ["/transaction", "/schema", "/database", "/server"] {
        let row = format!("POST {path} check-then-update account.");
        assert!(words.contains(&row), "{path}: {text}");
    }
    assert!(words.contains(" 4 errors."), "{text}");
    // A dump would have waited for the lock until the test timed out.
    assert!(words.contains("has altered or locked `account`"), "{text}");
    for listener in [own_server, own_database] {
        listener.set_nonblocking(true)?;
        let error = listener.accept().expect_err("nothing has connected");
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
    }
    Ok(())
}
