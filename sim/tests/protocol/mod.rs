//! Tests the simulated PostgreSQL's side of the wire protocol, without a socket.

use std::sync::Arc;

use rowlock_engine::database::{Audit, Backtrack, Database, Progress, Response, ServerEvent};
use rowlock_engine::protocol::{
    ClientReply, ClientRequest, Description, ExtendedAction, ExtendedStatement, Protocol, TypeInfo,
};
use rowlock_model::schedule::SessionId;
use rowlock_model::{QueryResult, TransactionStatus, Value};
use rowlock_postgres::Postgres;
use rowlock_sql_postgres::plan::oid;

fn query(sql: &str) -> ClientRequest {
    ClientRequest::Query(sql.into())
}

fn step(action: ExtendedAction, sql: &str, args: &[Value], syncs: bool) -> ClientRequest {
    let statement = ExtendedStatement {
        sql: sql.into(),
        parameter_types: Arc::default(),
        action,
        syncs,
        prepared: None,
    };
    ClientRequest::Extended(statement, args.into())
}

fn execute(sql: &str, args: &[&str], syncs: bool) -> ClientRequest {
    let args: Vec<Value> = args.iter().map(|arg| Value::text(*arg)).collect();
    step(ExtendedAction::Execute, sql, &args, syncs)
}

fn describe(sql: &str) -> ClientRequest {
    step(ExtendedAction::Describe, sql, &[], true)
}

fn sync() -> ClientRequest {
    step(ExtendedAction::Sync, "", &[], true)
}

/// A server with the tables of `schema.sql`.
struct Server(Postgres);

impl Server {
    fn with_sessions<const N: usize>() -> (Server, [SessionId; N]) {
        let mut server = Server(Postgres::default());
        let sessions = [(); N].map(|()| server.0.connect(None));
        server.ok(sessions[0], &query(include_str!("schema.sql")));
        (server, sessions)
    }

    fn submit(&mut self, session: SessionId, request: &ClientRequest) -> Progress {
        self.0.attach(session);
        let request = request.prepare(&mut self.0);
        self.0.submit(session, &request)
    }

    fn finish(&mut self, session: SessionId, progress: Progress) -> ClientReply {
        let Progress::Done(response) = progress else {
            panic!("the request has not completed: {progress:?}")
        };
        let report = self.0.take_report(session);
        ClientReply { response, report }
    }

    fn send(&mut self, session: SessionId, request: &ClientRequest) -> ClientReply {
        let progress = self.submit(session, request);
        self.finish(session, progress)
    }

    /// Returns the result of the request's last statement.
    fn ok(&mut self, session: SessionId, request: &ClientRequest) -> QueryResult {
        match self.send(session, request).response {
            Response::Exec(Ok(result)) => result,
            Response::Batch(Ok(mut batch)) if batch.error.is_none() => batch.replies.pop().unwrap(),
            other => panic!("{request:?} has failed: {:?}", other.error()),
        }
    }

    /// Describes a statement without parameters, and returns the request that executes it.
    fn prepare(&mut self, session: SessionId, sql: &str) -> ClientRequest {
        let report = self.send(session, &describe(sql)).report;
        let mut request = execute(sql, &[], true);
        if let ClientRequest::Extended(statement, _) = &mut request {
            statement.prepared = Some(report.descriptions[0].result_type());
        }
        request
    }

    fn error_code(&mut self, session: SessionId, request: &ClientRequest) -> String {
        let reply = self.send(session, request);
        reply.response.error().expect("an error").code.to_string()
    }

    /// Returns the first value of a query, as text.
    fn value(&mut self, session: SessionId, sql: &str) -> String {
        self.ok(session, &query(sql)).rows[0][0].to_string()
    }
}

/// Formats a description as in `descriptions.txt`.
fn format_description(description: &Description) -> String {
    let name = |ty: &TypeInfo| oid::builtin(ty.oid).map_or("user", |ty| ty.name);
    let parameters: Vec<&str> = description.parameters.iter().map(name).collect();
    let mut text = format!("({})", parameters.join(", "));
    if let Some(columns) = &description.columns {
        let mut list = Vec::new();
        for column in columns {
            let mut item = format!("{} {}", column.name, name(&column.type_info));
            if column.type_modifier != -1 {
                item += &format!("({})", column.type_modifier);
            }
            if let Some((_, number)) = column.origin {
                item += &format!(" #{number}");
            }
            list.push(item);
        }
        text += &format!(" -> ({})", list.join(", "));
    }
    text
}

#[test]
fn descriptions_match_the_server() {
    let (mut server, [a]) = Server::with_sessions();
    let mut differences = Vec::new();
    for case in include_str!("descriptions.txt").split("\n\n").skip(1) {
        let (sql, expected) = case.trim_end().split_once('\n').unwrap();
        let reply = server.send(a, &describe(sql));
        let error = reply.response.error();
        let actual = match error {
            Some(error) => format!("error {}", error.code),
            None => format_description(&reply.report.descriptions[0]),
        };
        if actual != expected {
            let message = error.map_or("", |error| &error.message);
            differences.push(format!("{sql}\n- {expected}\n+ {actual} {message}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[test]
fn text_arguments_go_through_input_functions() {
    let (mut server, [a]) = Server::with_sessions();
    let insert = "INSERT INTO job (runs, state, tags, args) VALUES ($1, $2, $3, $4) \
        RETURNING runs + 1, tags[2], args";
    let result = server.ok(
        a,
        &execute(insert, &["7", "done", "{a,b}", "{\"n\":1}"], true),
    );
    let expected = [Value::Int(8), Value::text("b"), Value::text("{\"n\": 1}")];
    assert_eq!(*result.rows[0], expected);
    let invalid = execute(insert, &["7", "lost", "{}", "1"], true);
    assert_eq!(server.error_code(a, &invalid), "22P02");
    assert_eq!(
        server.error_code(a, &execute(insert, &["7"], true)),
        "08P01"
    );
}

#[test]
fn declared_types_are_honored() {
    let (mut server, [a]) = Server::with_sessions();
    let statement = ExtendedStatement {
        sql: "SELECT $1 + $1, $2".into(),
        parameter_types: [21].into(),
        action: ExtendedAction::Execute,
        syncs: true,
        prepared: None,
    };
    let with = |n| ClientRequest::Extended(statement.clone(), [Value::Int(n), Value::Null].into());
    let reply = server.send(a, &with(2));
    assert_eq!(
        format_description(&reply.report.descriptions[0]),
        "(int2, text) -> (?column? int2, ?column? text)"
    );
    assert_eq!(server.error_code(a, &with(20_000)), "22003");
}

#[test]
fn a_pipeline_is_one_transaction() {
    let (mut server, [a, b]) = Server::with_sessions();
    let insert = |id| execute("INSERT INTO job (id) VALUES ($1)", &[id], false);
    let count = "SELECT count(*) FROM job";
    server.ok(a, &insert("1"));
    server.ok(a, &insert("2"));
    assert_eq!(server.value(b, count), "0");
    server.ok(a, &sync());
    assert_eq!(server.value(b, count), "2");
    server.ok(a, &insert("3"));
    assert_eq!(server.error_code(a, &insert("1")), "23505");
    assert_eq!(
        server.send(a, &sync()).report.status,
        TransactionStatus::Idle
    );
    assert_eq!(server.value(b, count), "2");
    server.ok(a, &execute("VACUUM job", &[], false));
}

#[test]
fn only_a_concurrent_index_build_commits_before_sync() {
    let (mut server, [a, b]) = Server::with_sessions();
    let count = "SELECT count(*) FROM pg_indexes WHERE indexname IN ('early', 'late')";
    let concurrent = "CREATE /* in the background */ INDEX CONCURRENTLY early ON job (runs)";
    server.ok(a, &execute(concurrent, &[], false));
    assert_eq!(server.value(b, count), "1");
    server.ok(a, &sync());
    let plain = "CREATE /* not concurrently */ INDEX late ON job (priority)";
    server.ok(a, &execute(plain, &[], false));
    assert_eq!(server.value(b, count), "1");
    server.ok(a, &sync());
    assert_eq!(server.value(b, count), "2");
}

#[test]
fn describe_takes_the_snapshot_and_table_locks() {
    let (mut server, [a, b]) = Server::with_sessions();
    server.ok(a, &query("BEGIN ISOLATION LEVEL REPEATABLE READ"));
    server.ok(a, &describe("SELECT id FROM job"));
    server.ok(b, &query("INSERT INTO job DEFAULT VALUES"));
    assert_eq!(server.value(a, "SELECT count(*) FROM job"), "0");
    server.ok(b, &query("BEGIN; ALTER TABLE attempt ADD note text"));
    let request = describe("SELECT note FROM attempt");
    assert_eq!(server.submit(a, &request), Progress::Blocked);
    server.ok(b, &query("COMMIT"));
    let progress = server.0.apply_event(ServerEvent::Resume(a));
    let reply = server.finish(a, progress);
    let description = format_description(&reply.report.descriptions[0]);
    assert_eq!(description, "() -> (note text #3)");
}

#[test]
fn a_batch_has_one_description_per_statement() {
    let (mut server, [a]) = Server::with_sessions();
    let batch = "BEGIN; SET application_name = 'x'; DECLARE c CURSOR FOR SELECT runs FROM job; \
        FETCH c; PREPARE p AS SELECT $1 + 1; EXECUTE p('1'); SELECT missing";
    let report = server.send(a, &query(batch)).report;
    let descriptions: Vec<String> = report.descriptions.iter().map(format_description).collect();
    let fetched = "() -> (runs int4 #5)";
    let executed = "() -> (?column? int4)";
    assert_eq!(descriptions, ["()", "()", "()", fetched, "()", executed]);
    assert_eq!(report.status, TransactionStatus::Failed);
    assert_eq!(report.changed_settings, []);
    let request = query("ROLLBACK; SET application_name = 'x'");
    let changed = server.send(a, &request).report.changed_settings;
    assert_eq!(changed, [("application_name".into(), "x".into())]);
}

#[test]
fn notifications_wait_in_the_state_until_they_are_taken() {
    let (mut server, [a, b]) = Server::with_sessions();
    server.ok(a, &query("LISTEN jobs"));
    server.ok(b, &query("NOTIFY other; NOTIFY jobs, 'new'"));
    let mark = server.0.mark();
    let pending = server.0.fingerprint();
    for _ in 0..2 {
        assert!(Protocol::has_notifications(&server.0, a));
        let notifications = server.0.take_report(a).notifications;
        assert_eq!(notifications.len(), 1);
        assert_eq!(notifications[0].pid, server.0.backend_pid(b));
        assert_eq!(&*notifications[0].payload, "new");
        assert!(!Protocol::has_notifications(&server.0, a));
        assert_ne!(server.0.fingerprint(), pending);
        server.0.undo_to(mark);
    }
}

#[test]
fn cancel_fails_only_a_blocked_request() {
    let (mut server, [a]) = Server::with_sessions();
    assert_eq!(server.0.cancel(a), None);
    let sleep = execute("SELECT pg_sleep($1)", &["5"], true);
    assert_eq!(server.submit(a, &sleep), Progress::Blocked);
    let progress = server.0.cancel(a).unwrap();
    let reply = server.finish(a, progress);
    assert_eq!(&*reply.response.error().unwrap().code, "57014");
    assert_eq!(server.value(a, "SELECT 1"), "1");
}

#[test]
fn copy_applies_defaults_and_constraints() {
    let (mut server, [a]) = Server::with_sessions();
    let copy = "COPY job (id, state) FROM STDIN WITH (FORMAT csv, HEADER)";
    let reply = server.send(a, &describe(copy));
    assert_eq!(
        format_description(&reply.report.descriptions[0]),
        "(int8, user)"
    );
    let result = server.ok(a, &execute(copy, &["1", "ready", "2", "done"], true));
    assert_eq!((&*result.tag, result.affected), ("COPY", 2));
    assert_eq!(server.ok(a, &execute(copy, &[], true)).affected, 0);
    let duplicate = execute(copy, &["3", "ready", "1", "done"], true);
    assert_eq!(server.error_code(a, &duplicate), "23505");
    let result = server.ok(a, &execute("COPY job (queue, id) TO STDOUT", &[], true));
    assert_eq!((&*result.tag, result.affected), ("COPY", 2));
    assert_eq!(*result.rows[1], [Value::text("main"), Value::Int(2)]);
}

#[test]
fn a_deadlock_is_found_among_many_waiters() {
    let (mut server, sessions) = Server::with_sessions::<12>();
    let [a, b, others @ ..] = sessions;
    let lock = |key: u8| query(&format!("SELECT pg_advisory_lock({key})"));
    server.ok(a, &lock(1));
    server.ok(b, &lock(2));
    for session in [b].into_iter().chain(others) {
        assert_eq!(server.submit(session, &lock(1)), Progress::Blocked);
    }
    let mut events = Vec::new();
    server.0.pending(&mut events);
    assert_eq!(events, []);
    assert_eq!(server.submit(a, &lock(2)), Progress::Blocked);
    server.0.pending(&mut events);
    assert_eq!(events, [a, b].map(ServerEvent::Deadlock));
}

#[test]
fn a_started_clock_never_stops() {
    let (mut server, [a]) = Server::with_sessions();
    server.0.start_clock(1_000_000);
    for _ in 0..20 {
        server.ok(a, &query("INSERT INTO job (run_at) VALUES (now())"));
    }
    let count = "SELECT count(*) FROM job WHERE run_at < now()";
    assert_eq!(server.value(a, count), "20");
    assert_eq!(server.0.now_micros(), 1_000_020);
    server.ok(a, &query("SELECT now()::text"));
    assert_eq!(server.0.now_micros(), 1_000_021);
    assert_eq!(server.0.applied_differences(), []);
}

#[test]
fn reused_sessions_start_fresh_and_draw_new_uuids() {
    let (mut server, [_]) = Server::with_sessions();
    let mut closed = None;
    for _ in 0..300 {
        let session = server.0.accept(closed).unwrap();
        assert_eq!(server.value(session, "SHOW lock_timeout"), "0");
        let insert = query("INSERT INTO job (token) VALUES (gen_random_uuid())");
        server.ok(session, &insert);
        server.ok(session, &query("DISCARD ALL"));
        server.ok(session, &query("SET lock_timeout = 5"));
        server.0.terminate(session);
        server.0.discard_history();
        closed = Some(session);
    }
    let session = server.0.accept(closed).unwrap();
    assert_eq!(
        server.value(session, "SELECT count(DISTINCT token) FROM job"),
        "300"
    );
    let refused = (0..256).find_map(|_| server.0.accept(None).err());
    assert_eq!(&*refused.unwrap().code, "53300");
}

/// The orders are those of the golden script `locks/cached_plans`.
#[test]
fn a_prepared_statement_locks_the_tables_of_with_last() {
    let sql = "WITH w AS (SELECT id FROM early) SELECT 1 FROM w, late";
    for is_prepared in [false, true] {
        let (mut server, [a, b]) = Server::with_sessions();
        let tables = "CREATE TABLE early (id int); CREATE TABLE late (id int)";
        server.ok(a, &query(tables));
        let prepared = server.prepare(a, sql);
        server.ok(b, &query("BEGIN; LOCK TABLE early"));
        let request = if is_prepared {
            prepared
        } else {
            execute(sql, &[], true)
        };
        assert!(matches!(server.submit(a, &request), Progress::Blocked));
        let reply = server.send(b, &query("LOCK TABLE late NOWAIT"));
        assert_eq!(reply.response.error().is_some(), is_prepared);
    }
}

/// The errors are those of `EXECUTE` in the golden script `sessions/prepared`.
#[test]
fn a_prepared_statement_whose_result_type_has_changed_fails_without_effect() {
    let (mut server, [a, b]) = Server::with_sessions();
    server.ok(a, &query("CREATE TABLE widened (id int)"));
    let insert = server.prepare(a, "INSERT INTO widened VALUES (1) RETURNING *");
    let select = server.prepare(a, "SELECT id FROM widened");
    server.ok(b, &query("ALTER TABLE widened ADD note text"));
    assert_eq!(server.error_code(a, &insert), "0A000");
    assert!(server.ok(a, &select).rows.is_empty());
}

#[test]
fn a_connection_that_takes_over_a_session_has_a_new_process_id() {
    let (mut server, [a, b]) = Server::with_sessions();
    let mut pids = vec![server.value(b, "SELECT pg_backend_pid()")];
    for _ in 0..3 {
        server.0.terminate(b);
        assert_eq!(server.0.accept(Some(b)), Ok(b));
        let pid = server.value(b, "SELECT pg_backend_pid()");
        assert_eq!(pid, server.0.backend_pid(b).to_string());
        for earlier in &pids {
            let sql = format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {earlier}");
            assert_eq!(server.value(a, &sql), "0");
            let sql = format!("SELECT pg_terminate_backend({earlier})");
            assert_eq!(server.value(a, &sql), "false");
        }
        pids.push(pid);
    }
    let sql = format!("SELECT pg_terminate_backend({})", pids[3]);
    assert_eq!(server.value(a, &sql), "true");
}
