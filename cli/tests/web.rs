//! Tests HTTP servers as processes, on the simulator.
//!
//! The server under test is this test binary, which runs [`server`] if it is asked to.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, fs, process, thread};

use tokio::sync::Mutex;
use tokio_postgres::{NoTls, SimpleQueryMessage};

use crate::programs::{assert_reports, directory, rowlock, run};

const INCREMENT: &str = "SELECT n FROM counter; UPDATE counter SET n = :last + 1";
const NO_LOST_UPDATE: [&str; 2] = ["--at-end", "SELECT n FROM counter WHERE n <> 2"];

/// Runs the body of each request as a list of instructions, which are SQL statements or these:
/// `lock` takes a mutex, `respond STATUS` responds at once, `header` fails without the header
/// `X-Key: 7`, `close` drops the connection, `sleep` takes a minute, `hang` never returns,
/// `stop-at VALUE` skips the rest if that is the last value received, and `trace` prints a stack
/// trace. The default response is 200, with the last value received and a number that differs
/// between runs.
#[test]
#[ignore = "a helper that the other tests start as a program"]
fn server() {
    let Ok(port) = env::var("LISTEN_ON") else {
        return;
    };
    let listener = TcpListener::bind(format!("127.0.0.1:{port}")).unwrap();
    for stream in listener.incoming() {
        thread::spawn(move || handle(stream.unwrap()));
    }
}

#[tokio::main(flavor = "current_thread")]
async fn handle(mut stream: TcpStream) {
    static MUTEX: Mutex<()> = Mutex::const_new(());
    let mut reader = BufReader::new(&stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(length) = head
        .iter()
        .find_map(|line| line.strip_prefix("Content-Length: "))
    else {
        return;
    };
    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body).unwrap();
    let nanos = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_nanos();
    println!("[{nanos}] process {} got a request", process::id());
    let mut respond = |status: &str, last: &str| {
        let body = format!("last {last} at {nanos}");
        let length = body.len();
        let head = format!("HTTP/1.1 {status} X\r\nDate: {nanos}\r\nContent-Length: {length}");
        // The client has its response if this is the second one.
        let _ = write!(stream, "{head}\r\n\r\n{body}");
    };
    let mut guard = None;
    let mut client = None;
    let mut last = "none".to_owned();
    for instruction in str::from_utf8(&body).unwrap().split("; ") {
        match instruction.split_once(' ').unwrap_or((instruction, "")) {
            ("lock", _) => guard = Some(MUTEX.lock().await),
            ("respond", status) => respond(status, &last),
            ("header", _) => assert!(head.contains(&"X-Key: 7".to_owned())),
            ("close", _) => return,
            ("trace", _) => println!("Traceback (most recent call last):"),
            ("stop-at", value) if value == last => break,
            ("stop-at", _) => {}
            ("sleep", _) => thread::sleep(Duration::from_secs(60)),
            ("hang", _) => std::future::pending().await,
            _ => {
                if client.is_none() {
                    let url = env::var("DATABASE_URL").unwrap();
                    let (new, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
                    tokio::spawn(connection);
                    client = Some(new);
                }
                let sql = instruction.replace(":last", &last);
                for message in client.as_ref().unwrap().simple_query(&sql).await.unwrap() {
                    if let SimpleQueryMessage::Row(row) = message {
                        last = row.get(0).unwrap().to_owned();
                    }
                }
            }
        }
    }
    respond("200", &last);
    drop(guard);
}

/// Returns the shell command that runs [`server`] on the port that `port` expands to.
fn server_command(port: &str) -> String {
    let binary = env::current_exe().unwrap();
    format!(
        "LISTEN_ON={port} exec \"{}\" --ignored --exact web::server --nocapture",
        binary.display()
    )
}

/// Runs `rowlock run` with one request for each of `bodies`.
fn send(bodies: &[&str], options: &[&str]) -> (i32, String) {
    let requests: Vec<String> = bodies
        .iter()
        .map(|b| format!("--request=POST / {b}"))
        .collect();
    let mut all: Vec<&str> = requests.iter().map(String::as_str).collect();
    all.extend(options);
    run(directory().path(), &all, &server_command("$PORT"))
}

fn send_to_single_server(bodies: &[&str], property: [&str; 2]) -> (i32, String) {
    send(bodies, &[property[0], property[1], "--single-server"])
}

#[test]
fn a_counterexample_shows_the_responses_and_is_repeatable() {
    let options = [NO_LOST_UPDATE[0], NO_LOST_UPDATE[1], "--steps"];
    let first = send(&[INCREMENT], &options);
    let response = "POST /: 200 last 0 at ... (varies between runs)";
    assert_reports(&first, 1, &["violated: at end", "receive POST /", response]);
    assert_eq!(send(&[INCREMENT], &options), first);
}

#[test]
fn a_mutex_protects_only_a_single_server() {
    let locked = format!("lock; {INCREMENT}");
    let expected = [
        "violated: at end",
        "found with 2 requests on separate replicas",
    ];
    assert_reports(&send(&[&locked], &NO_LOST_UPDATE), 1, &expected);
    let single = send_to_single_server(&[&locked], NO_LOST_UPDATE);
    assert_reports(&single, 0, &["  holds", "2 requests on a single server"]);
    let unlocked = send_to_single_server(&[INCREMENT], NO_LOST_UPDATE);
    assert_reports(&unlocked, 1, &["violated: at end"]);
}

#[test]
fn requests_arrive_at_a_single_server_in_every_order() {
    let bodies = [
        "lock; UPDATE counter SET n = 1",
        "lock; UPDATE counter SET n = 2",
    ];
    for query in [
        "SELECT FROM counter WHERE n = 1",
        "SELECT FROM counter WHERE n = 2",
    ] {
        let checked = send_to_single_server(&bodies, ["--at-end", query]);
        assert_reports(&checked, 1, &["violated: at end", "POST / #1", "POST / #2"]);
    }
}

#[test]
fn statements_after_the_response_are_explored() {
    let body = "header; BEGIN; UPDATE counter SET n = n + 1; respond 201; COMMIT";
    let options = [&NO_LOST_UPDATE[..], &["--header", "X-Key: 7"]].concat();
    let checked = send(&[body], &options);
    assert_reports(&checked, 0, &["  holds", "2 requests on separate replicas"]);
    assert!(!checked.1.contains("note:"), "{}", checked.1);
}

#[test]
fn a_redirect_is_noted_unless_the_request_changed_rows() {
    let options = ["--never", "SELECT FROM counter WHERE n > 2"];
    let ignored = send(&["SELECT n FROM counter; respond 302"], &options);
    assert_reports(&ignored, 3, &["responded to POST / with 302"]);
    let handled = send(&["UPDATE counter SET n = n + 1; respond 302"], &options);
    assert_reports(&handled, 0, &["  holds"]);
    assert!(!handled.1.contains("note:"), "{}", handled.1);
}

#[test]
#[cfg(target_os = "linux")]
fn a_handler_sleeps_in_virtual_time() {
    let body = "SELECT n FROM counter; sleep; UPDATE counter SET n = :last + 1";
    assert_reports(&send(&[body], &NO_LOST_UPDATE), 1, &["violated: at end"]);
    let body = "BEGIN; UPDATE counter SET n = n + 1; sleep; COMMIT";
    let locked = send_to_single_server(&[body], NO_LOST_UPDATE);
    assert_reports(&locked, 0, &["  holds"]);
    let deaf = run(directory().path(), &["--request=GET /"], "sleep 5");
    assert_reports(&deaf, 2, &["exited before it listened"]);
}

#[test]
#[cfg(target_os = "linux")]
fn timers_fire_after_the_last_response() {
    let options = [NO_LOST_UPDATE[0], NO_LOST_UPDATE[1], "--steps"];
    let check = |work: &str| send(&[&format!("respond 202; sleep; {work}")], &options);
    assert_reports(&check(INCREMENT), 1, &["violated: at end", "wake up"]);
    assert_reports(&check("UPDATE counter SET n = n + 1"), 0, &["  holds"]);
    let periodic = "UPDATE counter SET n = n + 1; sleep; SELECT 1; sleep; SELECT 1";
    assert_reports(&check(periodic), 0, &["was stopped with work pending"]);
}

#[test]
fn a_server_error_or_a_missing_response_is_a_failure() {
    for (ending, reason) in [
        ("respond 500", "POST /: status 500"),
        ("trace; respond 502", "POST /: status 502"),
        ("close", "the connection closed without a complete response"),
    ] {
        let always = format!("UPDATE counter SET n = n + 1; {ending}");
        let expected = ["fails even without concurrency"];
        assert_reports(&send(&[&always], &NO_LOST_UPDATE), 2, &expected);
        let body = format!("UPDATE counter SET n = n + 1 RETURNING n; stop-at 1; {ending}");
        let expected = ["violated: failed", reason, "[#] process # got a request"];
        assert_reports(&send(&[&body], &NO_LOST_UPDATE), 1, &expected);
        let options = [&NO_LOST_UPDATE[..], &["--may-fail"]].concat();
        assert_reports(&send(&[&body], &options), 0, &["  holds"]);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_response_is_judged_although_a_timer_is_pending() {
    // Only the request that has read a stale value gets as far as the ending.
    let check = |ending: &str| {
        let body = format!(
            "SELECT n FROM counter; stop-at 1; \
             UPDATE counter SET n = 1 WHERE n = 0 RETURNING 2; stop-at 2; {ending}"
        );
        send(&[&body], &[])
    };
    let expected = ["review: error", "POST /: status 500", "got a request"];
    assert_reports(&check("respond 500; sleep"), 6, &expected);
    assert_reports(&check("trace; respond 503; sleep"), 0, &["  holds"]);
}

#[test]
fn requests_that_exercise_nothing_do_not_pass() {
    let never = ["--never", "SELECT FROM counter WHERE n > 2"];
    let rejected = send_to_single_server(&["SELECT 1; respond 403"], never);
    assert_reports(
        &rejected,
        3,
        &["rejected POST / in every run", "POST /: 403", "--may-fail"],
    );
    let silent = send_to_single_server(&["respond 200"], never);
    assert_reports(&silent, 3, &["without sending a statement"]);
}

#[test]
fn a_server_that_does_not_serve_is_explained() {
    let directory = directory();
    let options = ["--request=GET /"];
    let exits = run(directory.path(), &options, "echo no such module; exit 4");
    let reason = "the server exited before it listened (exit status 4)";
    assert_reports(&exits, 2, &[reason, "no such module"]);
    // The timeout counts only the time for which a server is idle, so a slow start does not matter.
    let options = ["--request=GET /", "--program-timeout=1s"];
    let deaf = run(directory.path(), &options, "exec tail -f /dev/null");
    assert_reports(&deaf, 3, &["did not listen on 127.0.0.1"]);
    let mute = send(&["hang"], &["--program-timeout=2s"]);
    assert_reports(&mute, 3, &["did not respond to POST /"]);
}

/// Checks a scenario file whose only process ends with `keys`.
fn check(keys: &str) -> (i32, String) {
    let command = server_command("{port}");
    let text = format!(
        "title = 'web'\ndatabases = ['postgres']\n\
         setup = 'CREATE TABLE counter AS SELECT 0 AS n'\n\
         [[process]]\nname = 'app'\ncommand = ['sh', '-c', '{command}']\n{keys}"
    );
    let directory = directory();
    fs::write(directory.path().join("web.toml"), text).unwrap();
    rowlock(directory.path(), &["check", "--allow-programs", "web.toml"])
}

#[test]
fn a_property_counts_responses() {
    let with_limit = |at_most: u32| {
        check(&format!(
            "request = [\n\
             {{ method = 'POST', path = '/a', body = '{INCREMENT}; respond 201' }},\n\
             {{ method = 'POST', path = '/b', body = '{INCREMENT}; respond 201' }}]\n\
             [[never]]\nname = 'created'\nat_most = {at_most}\n\
             event = \"response.status == 201 and response.request == 'POST /a'\""
        ))
    };
    assert_reports(&with_limit(0), 1, &["violated: created", "output of app1"]);
    let passed = with_limit(1);
    assert_reports(&passed, 0, &["2 requests on separate replicas"]);
    assert!(!passed.1.contains("never exercised"), "{}", passed.1);
}

#[test]
fn invalid_requests_are_rejected() {
    let request = |keys: &str| format!("request = [{{ method = 'GET', {keys} }}]");
    for (keys, message) in [
        (request("path = 'a'"), "a path must start with `/`"),
        (
            request("path = '/', headers = { 'a b' = '' }"),
            "not a valid header name",
        ),
        (
            request("path = '/', headers = { a = \"\\n\" }"),
            "a single line",
        ),
        (
            request("path = '/', headers = { connection = '' }"),
            "sets `connection` itself",
        ),
        ("request = []".to_owned(), "from 1 to 16 requests"),
        ("single_server = true".to_owned(), "requires a `request`"),
    ] {
        assert_reports(&check(&keys), 2, &[message]);
    }
}
