//! Tests programs that use something besides the database.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::thread;
use std::time::Duration;

use crate::programs::{assert_reports, directory, run, shell_command};

/// Starts an HTTP service, and returns its address. The response to a `POST` is a new number, and
/// that to a `GET` is the last one.
fn stub() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        let mut number = 1_000;
        for stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            number += u32::from(head.starts_with("POST"));
            let _ = write!(&stream, "HTTP/1.0 200 OK\r\n\r\n{number}");
        }
    });
    address
}

fn check(service: &str, options: &[&str], statements: &str) -> (i32, String) {
    let options = [&["--allow-service", service], options].concat();
    let statements = statements.replace("call ", &format!("call {service} "));
    run(directory().path(), &options, &shell_command(&statements))
}

#[test]
fn each_instance_gets_a_recorded_response_of_its_own() {
    let duplicates = "--never=SELECT n FROM counter GROUP BY n HAVING count(*) > 1";
    let statements = "call POST /ids; INSERT INTO counter VALUES (:last); SELECT * FROM counter";
    assert_reports(&check(&stub(), &[duplicates], statements), 0, &["  holds"]);
}

#[test]
fn a_call_is_repeated_after_a_crash_unless_it_has_an_idempotency_key() {
    let service = stub();
    let charge = |key: &str, faults: &str| {
        let statements = format!(
            "BEGIN; SELECT n FROM counter WHERE n = 0 FOR UPDATE; exit-unless-row; \
             call POST /charges?api_key=s3cret {key}; UPDATE counter SET n = :last; COMMIT"
        );
        let options = ["--at-most-once=POST * *", faults];
        check(&service, &options, &statements)
    };
    assert_reports(&charge("", "--faults=delay"), 0, &["  holds"]);
    let repeated = charge("", "--faults=delay,crash");
    assert_reports(&repeated, 1, &["happened twice for `POST /charges"]);
    assert!(repeated.1.contains("`POST /charges?api_key=***"));
    assert_reports(
        &charge("invoice-1", "--faults=delay,crash"),
        0,
        &["  holds"],
    );
    assert_reports(
        &charge(":uuid", "--faults=delay,crash"),
        1,
        &["happened twice"],
    );
}

#[test]
fn a_worker_that_stops_as_idle_before_its_call_does_not_pass() {
    let worker = "stop-when-idle; UPDATE counter SET n = 1 WHERE n = 0 RETURNING n; poll 5; \
                  sleep 1; call POST /charges; UPDATE counter SET n = :last; again";
    let options = [
        "--never=SELECT n FROM counter WHERE n > 1",
        "--faults=none",
        "-v",
    ];
    let checked = check(&stub(), &options, worker);
    assert_reports(&checked, 1, &["found in random run", "/charges"]);
}

#[test]
fn a_get_is_no_event_and_must_not_depend_on_other_calls() {
    let service = stub();
    let options = ["--count=1", "--never-reports=GET *"];
    let read = check(&service, &options, "call GET /last; SELECT :last");
    assert_reports(&read, 0, &["  holds"]);
    let both = check(&service, &options, "call GET /last; call POST /a; SELECT 1");
    assert_reports(&both, 3, &["depends on the state of the service"]);
}

#[test]
fn an_allowed_service_opens_nothing_else_and_must_be_running() {
    let allowed = stub();
    let other = stub();
    let denied = check(&allowed, &[], &format!("SELECT 1; connect {other}"));
    assert_reports(&denied, 3, &[&format!("denied access to {other}")]);
    let absent = check("127.0.0.1:1", &[], "SELECT 1; call POST /a");
    assert_reports(&absent, 3, &["no response from the service at 127.0.0.1:1"]);
}

#[test]
#[ignore = "long"]
fn a_timeout_does_not_fire_while_a_slow_service_can_still_respond_in_time() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 64]);
            thread::sleep(Duration::from_millis(1_500));
            let _ = stream.write_all(b"+PONG\n");
        }
    });
    let worker = shell_command("SELECT 1");
    let path = address.replace(':', "/");
    let ping =
        format!("bash -c 'exec 7<>/dev/tcp/{path}; echo \"*1\" >&7; read -t 30 <&7' && {worker}");
    let options = ["--count=1", "--faults=none", "--trust-service", &address];
    assert_reports(&run(directory().path(), &options, &ping), 0, &["  holds"]);
}

#[test]
fn a_service_that_is_not_scheduled_makes_a_pass_inconclusive() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 64]);
            let _ = stream.write_all(b"+PONG\n");
        }
    });
    let directory = directory();
    let worker = shell_command("SELECT 1");
    let path = address.replace(':', "/");
    let ping = format!("bash -c 'exec 7<>/dev/tcp/{path}; echo \"*1\" >&7; read <&7' && {worker}");
    let with = |option: &str| run(directory.path(), &["--count=1", option, &address], &ping);
    let unscheduled = format!("cannot reorder: {address}");
    let expected = [&*unscheduled, "--trust-service"];
    assert_reports(&with("--allow-service"), 3, &expected);
    let ignored = format!("{address} not explored");
    assert_reports(&with("--trust-service"), 0, &["  holds", &ignored]);

    let socket = directory.path().join("cache.sock");
    let _listener = UnixListener::bind(&socket).unwrap();
    let connect = r#"socket($s, 1, 1, 0); connect($s, pack("Sa*", 1, "cache.sock")) or die"#;
    let command = format!("perl -e '{connect}' && {worker}");
    let with = |option: &str| {
        let options = ["--count=1", option, socket.to_str().unwrap()];
        run(directory.path(), &options, &command)
    };
    assert_reports(&with("--allow-service"), 3, &["cannot reorder: cache.sock"]);
    assert_reports(&with("--trust-service"), 0, &["  holds"]);
    let denied = run(directory.path(), &["--count=1"], &command);
    assert_reports(&denied, 3, &["denied access to cache.sock"]);
}

#[test]
fn a_failure_after_a_denied_name_lookup_is_no_violation() {
    let checked = run(
        directory().path(),
        &[],
        "bash -c ': >/dev/udp/127.0.0.9/53'",
    );
    assert_reports(
        &checked,
        3,
        &["denied access to 127.0.0.9:53, a name server"],
    );
}

#[test]
fn a_file_lock_is_named_as_the_cause() {
    let command = format!("exec 9<schema.sql; flock 9; {}", shell_command("SELECT 1"));
    let checked = run(directory().path(), &[], &command);
    assert_reports(&checked, 3, &["uses a file lock"]);
}
