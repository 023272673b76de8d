//! Locks, timers, cancellation and notifications across connections.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::panic::resume_unwind;
use std::time::{Duration, Instant, SystemTime};

use rowlock_program::Program;
use rowlock_wire::serve::{Listener, Server};
use rowlock_wire::{ServeError, serve_command};

use crate::support::*;

/// Returns a server and two clients, of which the first has locked row 1.
fn with_locked_row() -> (TestServer, Raw, Raw) {
    let server = TestServer::start();
    let mut holder = server.connect();
    let waiter = server.connect();
    holder.run("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0), (2, 0)");
    holder.run("BEGIN; UPDATE t SET n = n + 1 WHERE id = 1");
    (server, holder, waiter)
}

const INCREMENT: &str = "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n";

fn cancel(server: &TestServer, key: &[u8]) {
    let request = packet(&[&80_877_102_u32.to_be_bytes(), key].concat());
    assert_eq!(server.socket().exchange(&[request]), "closed");
}

#[test]
fn a_blocked_request_resumes_after_a_commit_or_a_disconnect() {
    let (server, mut holder, mut waiter) = with_locked_row();
    waiter.send(&[statement(INCREMENT, &[]), sync()]);
    server.connect().await_waiters(1);
    holder.run("COMMIT; BEGIN");
    assert_eq!(waiter.read_through(b'Z'), "1 2 D(2) C(UPDATE 1) Z(I)");
    holder.run(INCREMENT);
    waiter.send(&[query(INCREMENT)]);
    server.connect().await_waiters(1);
    drop(holder);
    assert_eq!(waiter.read_through(b'Z'), "T(n:23) D(3) C(UPDATE 1) Z(I)");
}

#[test]
fn a_created_database_has_its_own_tables_until_it_is_dropped() {
    let server = TestServer::start();
    let name = format!("{}_copy", server.database);
    let mut admin = server.connect();
    admin.run("CREATE TABLE t (id int); INSERT INTO t VALUES (1)");
    let create = format!("CREATE DATABASE {name}");
    let drop = format!("DROP DATABASE {name}");
    assert_eq!(
        admin.exchange(&[statement(&create, &[]), sync()]),
        "1 2 C(CREATE DATABASE) Z(I)"
    );
    assert!(admin.query(&create).contains("42P04"));

    let mut client = server.socket();
    client.exchange(&[startup(0, &["database", &name])]);
    client.run("CREATE TABLE t (id int)");
    assert!(client.query("SELECT count(*) FROM t").contains("D(0)"));
    assert!(admin.query("SELECT count(*) FROM t").contains("D(1)"));
    assert!(client.query(&drop).contains("55006"));
    assert!(admin.query(&drop).contains("55006"));
    admin.run(&format!("{drop} WITH (FORCE)"));
    assert!(client.read_through(b'Z').contains("57P01"));
    assert!(admin.query(&drop).contains("3D000"));
}

#[test]
fn local_settings_apply_to_the_last_result_of_an_implicit_transaction() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.run("SET TIME ZONE 'America/Chicago'");
    for (zone, time) in [("Asia/Tokyo", "21:00:00+09"), ("UTC", "12:00:00+00")] {
        let sql = format!("SET LOCAL TIME ZONE '{zone}'; SELECT timestamptz '2024-01-01 12:00+00'");
        let reply = client.query(&sql);
        assert!(reply.contains(time), "{reply}");
    }
}

#[test]
fn a_deadlock_has_one_victim() {
    let (_server, mut first, mut second) = with_locked_row();
    second.run("BEGIN; UPDATE t SET n = 1 WHERE id = 2");
    first.send(&[query("UPDATE t SET n = 2 WHERE id = 2")]);
    second.send(&[query("UPDATE t SET n = 2 WHERE id = 1")]);
    let mut responses = [first.read_through(b'Z'), second.read_through(b'Z')];
    responses.sort();
    assert_eq!(responses, ["C(UPDATE 1) Z(T)", "E(40P01) Z(E)"]);
}

#[test]
fn timers_follow_the_real_clock() {
    let (_server, mut holder, mut waiter) = with_locked_row();
    let start = Instant::now();
    waiter.run("SELECT pg_sleep(0.05); SET lock_timeout = 50");
    assert!(waiter.query(INCREMENT).ends_with("E(55P03) Z(I)"));
    waiter.run("SET statement_timeout = 50");
    assert!(
        waiter
            .query("SELECT pg_sleep(30)")
            .ends_with("E(57014) Z(I)")
    );
    // No timer may expire early. How late it is depends on the machine.
    assert!(start.elapsed() >= Duration::from_millis(150));
    holder.run("SET idle_in_transaction_session_timeout = 20");
    assert_eq!(holder.read_through(b'Z'), "E(FATAL,25P03) closed");
}

#[tokio::test]
async fn the_clock_shows_the_current_time() {
    // The server rounds its readings, and advances its clock a little for each statement.
    let precision = Duration::from_secs(1);
    let earliest = SystemTime::now() - precision;
    let server = TestServer::start();
    let client = server.driver().await;
    let now: SystemTime = client.query_one("SELECT now()", &[]).await.unwrap().get(0);
    let expected = earliest..=SystemTime::now() + precision;
    assert!(expected.contains(&now), "{now:?} is not in {expected:?}");
}

#[test]
fn a_cancel_request_needs_the_secret() {
    let (server, _holder, mut waiter) = with_locked_row();
    waiter.send(&[query("DELETE FROM t")]);
    server.connect().await_waiters(1);
    let mut wrong_key = waiter.key.clone();
    wrong_key[7] ^= 1;
    cancel(&server, &wrong_key);
    server.connect().await_waiters(1);
    cancel(&server, &waiter.key);
    assert_eq!(waiter.read_through(b'Z'), "E(57014) Z(I)");
}

#[test]
fn a_terminated_backend_tells_its_client() {
    let (_server, mut holder, mut other) = with_locked_row();
    let pid = i32::from_be_bytes(holder.key[..4].try_into().unwrap());
    other.run(&format!("SELECT pg_terminate_backend({pid})"));
    assert_eq!(holder.read_through(b'Z'), "E(FATAL,57P01) closed");
}

#[test]
fn notifications_reach_an_idle_listener() {
    let server = TestServer::start();
    let mut listener = server.connect();
    let mut sender = server.connect();
    assert_eq!(
        listener.query("LISTEN c; NOTIFY c"),
        "C(LISTEN) C(NOTIFY) A(c,) Z(I)"
    );
    sender.run("NOTIFY c, 'idle'");
    assert_eq!(listener.read_through(b'A'), "A(c,idle)");
    listener.run("BEGIN");
    sender.run("NOTIFY c, 'later'");
    assert_eq!(listener.query("COMMIT"), "C(COMMIT) A(c,later) Z(I)");
}

#[test]
fn sessions_are_reused_without_limit() {
    let server = TestServer::simulated();
    for _ in 0..4 {
        let mut clients: Vec<Raw> = (0..100).map(|_| server.connect()).collect();
        for client in &mut clients {
            assert!(client.query("SHOW lock_timeout").contains("D(0)"));
            client.run("SET lock_timeout = 5000; BEGIN");
        }
    }
}

#[test]
fn a_command_gets_the_url_and_returns_its_status() {
    let serve = |argv: &[&str]| {
        let program = Program::command(argv.iter().map(|&word| word.into()).collect(), None);
        serve_command(&mut engine(), &program, false, || false)
    };
    let script = "case $DATABASE_URL in *127.0.0.1:$PGPORT*) exit 7; esac";
    assert_eq!(serve(&["sh", "-c", script]).unwrap().status.code(), Some(7));
    let missing = serve(&["/nonexistent"]);
    assert!(matches!(missing, Err(ServeError::Command(..))));
}

#[test]
fn a_panic_is_reported_to_the_client_of_a_unix_socket() {
    let directory = tempfile::tempdir().unwrap();
    let listener =
        Listener::unix(rowlock_program::WireProtocol::Postgres, directory.path()).unwrap();
    let file = directory.path().join(".s.PGSQL.5432");
    let mut client = UnixStream::connect(&file).unwrap();
    client
        .write_all(&[startup(0, &[]), query("SELECT pg_switch_wal()")].concat())
        .unwrap();
    let mut engine = engine();
    let server = Server::new(&mut engine, listener, |_, _| {
        resume_unwind(Box::new("injected"))
    });
    let error = server.unwrap().run(|| false).unwrap_err();
    assert!(matches!(error, ServeError::Panic(message) if message == "injected"));
    let mut response = Vec::new();
    client.read_to_end(&mut response).unwrap();
    let response = String::from_utf8_lossy(&response);
    assert!(
        response.contains("CXX000\0") && response.contains("bug in Rowlock"),
        "{response}"
    );
    assert!(!file.exists());
}
