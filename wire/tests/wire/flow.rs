//! The order and contents of messages in the simple and extended query protocols.

use std::io::Read;

use crate::support::*;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)";

fn with_table() -> (TestServer, Raw) {
    let server = TestServer::start();
    let mut client = server.connect();
    client.run(TABLE);
    (server, client)
}

#[test]
fn startup_negotiates_encryption_and_the_version() {
    let server = TestServer::simulated();
    let ask = |client: &mut Raw, code: u32| {
        client.send(&[packet(&code.to_be_bytes())]);
        let mut answer = [0];
        client.stream.read_exact(&mut answer).unwrap();
        answer[0]
    };
    let gssapi = 80_877_104;
    let tls = 80_877_103;
    let mut encrypted = server.socket();
    assert_eq!([gssapi, tls].map(|code| ask(&mut encrypted, code)), *b"NS");
    let mut client = server.socket();
    assert_eq!(ask(&mut client, gssapi), b'N');
    let greeting = client.exchange(&[startup(0, &["_pq_.x", "1", "application_name", "app"])]);
    assert!(greeting.starts_with("v(3.0,1) R "), "{greeting}");
    assert!(greeting.contains("S(application_name,app)"), "{greeting}");
    let greeting = server.socket().exchange(&[startup(9, &[])]);
    let is_recent = greeting.contains("S(server_version,18");
    assert!(
        greeting.starts_with(if is_recent { "v(3.2,0)" } else { "v(3.0,0)" }),
        "{greeting}"
    );
}

#[test]
fn startup_parameters_survive_a_reset() {
    let server = TestServer::start();
    let mut client = server.connect_with(&["options", "-c lock_timeout=5s", "search_path", "a, b"]);
    for reset in ["", "RESET ALL", "RESET lock_timeout", "DISCARD ALL"] {
        client.run(reset);
        assert!(
            client.query("SHOW lock_timeout").contains("D(5s)"),
            "{reset}"
        );
        assert!(
            client.query("SHOW search_path").contains("D(a, b)"),
            "{reset}"
        );
    }
    assert_eq!(
        client.query("SET application_name = 'x'"),
        "C(SET) S(application_name,x) Z(I)"
    );
}

#[test]
fn simple_queries_report_tags_notices_and_status() {
    let (_server, mut client) = with_table();
    assert_eq!(client.query(" ; -- ping"), "I Z(I)");
    assert_eq!(
        client.query("INSERT INTO t VALUES (4); UPDATE t SET id = id; DELETE FROM t WHERE id = 4 RETURNING id"),
        "C(INSERT 0 1) C(UPDATE 4) T(id:23) D(4) C(DELETE 1) Z(I)"
    );
    assert_eq!(
        client.query("SELECT id FROM t WHERE false"),
        "T(id:23) C(SELECT 0) Z(I)"
    );
    assert_eq!(
        client.query("DROP TABLE IF EXISTS u"),
        "N(NOTICE,00000) C(DROP TABLE) Z(I)"
    );
    assert_eq!(
        client.query("BEGIN; SELECT * FROM u; SELECT 1"),
        "C(BEGIN) E(42P01) Z(E)"
    );
    assert_eq!(client.query("COMMIT"), "C(ROLLBACK) Z(I)");
}

#[test]
fn errors_have_detail_constraint_and_position() {
    let (_server, mut client) = with_table();
    let mut error = |sql: &str, codes: &str| {
        client.send(&[query(sql)]);
        let found = fields(&client.message().unwrap().1);
        client.read_through(b'Z');
        let found = found.into_iter().filter(|(code, _)| codes.contains(*code));
        found.map(|(_, text)| text).collect::<Vec<_>>()
    };
    let duplicate = error("INSERT INTO t VALUES (1)", "CDn");
    assert_eq!(
        duplicate,
        ["23505", "Key (id)=(1) already exists.", "t_pkey"]
    );
    assert_eq!(error("SELECT 'é', missing FROM t", "CP"), ["42703", "13"]);
}

#[test]
fn named_statements_are_described_executed_and_closed() {
    let (_server, mut client) = with_table();
    let prepare = parse("s", "SELECT id FROM t WHERE id = $1", &[]);
    assert_eq!(
        client.exchange(&[prepare.clone(), describe("Ss"), sync()]),
        "1 t(23) T(id:23) Z(I)"
    );
    let run = [bind("", "s", &["2"]), describe("P"), execute("", 0), sync()];
    assert_eq!(client.exchange(&run), "2 T(id:23) D(2) C(SELECT 1) Z(I)");
    assert_eq!(client.exchange(&[prepare.clone(), sync()]), "E(42P05) Z(I)");
    assert_eq!(
        client.exchange(&[bind("", "s", &[]), sync()]),
        "E(08P01) Z(I)"
    );
    for (removal, response) in [
        ([close("Ss"), sync()].concat(), "3 Z(I)"),
        (query("DEALLOCATE s"), "C(DEALLOCATE) Z(I)"),
        (
            [statement("deallocate prepare \"s\"", &[]), sync()].concat(),
            "1 2 C(DEALLOCATE) Z(I)",
        ),
        (query("DEALLOCATE ALL"), "C(DEALLOCATE ALL) Z(I)"),
        (query("DISCARD ALL"), "C(DISCARD ALL) Z(I)"),
    ] {
        assert_eq!(client.exchange(&[removal]), response);
        assert_eq!(client.exchange(&run), "E(26000) Z(I)");
        assert_eq!(client.exchange(&[prepare.clone(), sync()]), "1 Z(I)");
    }
    assert_eq!(client.exchange(&[statement("", &[]), sync()]), "1 2 I Z(I)");
}

#[test]
fn a_statement_exists_only_if_its_analysis_succeeded() {
    let (_server, mut client) = with_table();
    let mut run = |sql| {
        client.exchange(&[
            parse("s", sql, &[]),
            bind("", "s", &[]),
            execute("", 0),
            sync(),
        ])
    };
    assert_eq!(run("SELECT * FROM missing"), "E(42P01) Z(I)");
    assert_eq!(run("INSERT INTO t VALUES (1)"), "1 2 E(23505) Z(I)");
    assert_eq!(run("SELECT 1"), "E(42P05) Z(I)");
}

#[test]
fn a_changed_result_type_is_an_error() {
    let (_server, mut client) = with_table();
    client.exchange(&[parse("s", "SELECT * FROM t", &[]), sync()]);
    client.run("ALTER TABLE t ADD COLUMN note text");
    let response = client.exchange(&[bind("", "s", &[]), execute("", 0), sync()]);
    assert!(response.ends_with("E(0A000) Z(I)"), "{response}");
}

#[test]
fn a_pipeline_is_one_transaction_and_stops_at_an_error() {
    let (_server, mut client) = with_table();
    let insert = |id| statement("INSERT INTO t VALUES ($1)", &[id]);
    assert_eq!(
        client.exchange(&[insert("4"), insert("1"), insert("5"), sync()]),
        "1 2 C(INSERT 0 1) 1 2 E(23505) Z(I)"
    );
    assert_eq!(
        client.exchange(&[insert("6"), execute("missing", 0), insert("7"), sync()]),
        "1 2 C(INSERT 0 1) E(34000) Z(I)"
    );
    client.send(&[insert("8"), flush()]);
    assert_eq!(client.read_through(b'C'), "1 2 C(INSERT 0 1)");
    assert_eq!(client.exchange(&[sync()]), "Z(I)");
    assert_eq!(
        client.query("SELECT id FROM t WHERE id > 3"),
        "T(id:23) D(8) C(SELECT 1) Z(I)"
    );
}

#[test]
fn a_protocol_level_error_aborts_the_transaction() {
    let (_server, mut client) = with_table();
    client.run("BEGIN; DELETE FROM t");
    assert_eq!(
        client.exchange(&[bind("", "missing", &[]), sync()]),
        "E(26000) Z(E)"
    );
    assert_eq!(client.query("COMMIT"), "C(ROLLBACK) Z(I)");
    assert!(client.query("SELECT count(*) FROM t").contains("D(3)"));
}

#[test]
fn portals_suspend_and_end_with_their_transaction() {
    let (_server, mut client) = with_table();
    client.exchange(&[parse("s", "SELECT id FROM t ORDER BY id", &[]), sync()]);
    let open = [bind("p", "s", &[]), execute("p", 2), sync()];
    let resume = [execute("p", 1), execute("p", 1), sync()];
    assert_eq!(client.exchange(&open), "2 D(1) D(2) s Z(I)");
    assert_eq!(client.exchange(&resume), "E(34000) Z(I)");
    client.run("BEGIN");
    assert_eq!(client.exchange(&open), "2 D(1) D(2) s Z(T)");
    assert_eq!(client.exchange(&resume), "D(3) s C(SELECT 0) Z(T)");
    client.run("COMMIT");
    assert_eq!(client.exchange(&resume), "E(34000) Z(I)");
}

#[test]
fn a_declared_cursor_can_be_described() {
    let (_server, mut client) = with_table();
    client.run("BEGIN; DECLARE c CURSOR FOR SELECT id FROM t ORDER BY id");
    assert_eq!(client.exchange(&[describe("Pc"), sync()]), "T(id:23) Z(T)");
    assert_eq!(
        client.query("FETCH 1 FROM c"),
        "T(id:23) D(1) C(FETCH 1) Z(T)"
    );
    assert_eq!(client.exchange(&[describe("Pd"), sync()]), "E(34000) Z(E)");
}

#[test]
fn a_declared_cursor_can_be_executed() {
    let (_server, mut client) = with_table();
    client.run("BEGIN; DECLARE c CURSOR FOR SELECT id FROM t ORDER BY id");
    assert_eq!(
        client.exchange(&[execute("c", 1), execute("c", 0), sync()]),
        "D(1) s D(2) D(3) C(SELECT 2) Z(T)"
    );
    assert_eq!(client.exchange(&[execute("d", 0), sync()]), "E(34000) Z(E)");
}

#[test]
fn a_portal_ends_with_the_rollback_of_its_savepoint() {
    let (_server, mut client) = with_table();
    client.exchange(&[parse("s", "SELECT id FROM t ORDER BY id", &[]), sync()]);
    for (before, after, response) in [
        ("SAVEPOINT a", "ROLLBACK TO a", "E(34000) Z(E)"),
        (
            "SAVEPOINT a; SAVEPOINT b",
            "RELEASE b; ROLLBACK TO SAVEPOINT A",
            "E(34000) Z(E)",
        ),
        ("", "SAVEPOINT a; ROLLBACK TO a", "D(2) s Z(T)"),
        (
            "SAVEPOINT a",
            "RELEASE a; SAVEPOINT a; ROLLBACK TO a",
            "D(2) s Z(T)",
        ),
        (
            "",
            "SAVEPOINT a; ROLLBACK TO a; ROLLBACK; BEGIN",
            "E(34000) Z(E)",
        ),
    ] {
        client.run(&format!("ROLLBACK; BEGIN; {before}"));
        client.exchange(&[bind("p", "s", &[]), execute("p", 1), sync()]);
        client.run(after);
        assert_eq!(
            client.exchange(&[execute("p", 1), sync()]),
            response,
            "{after}"
        );
    }
}

#[test]
fn a_failed_transaction_binds_only_a_statement_that_ends_it() {
    let (_server, mut client) = with_table();
    client.exchange(&[
        parse("s", "SELECT id FROM t", &[]),
        parse("d", "DELETE FROM t", &[]),
        parse("r", "ROLLBACK", &[]),
        sync(),
    ]);
    client.query("BEGIN; SELECT 1/0");
    for message in [bind("", "s", &[]), bind("", "d", &[]), describe("Ss")] {
        assert_eq!(client.exchange(&[message, sync()]), "E(25P02) Z(E)");
    }
    assert_eq!(client.exchange(&[describe("Sd"), sync()]), "t() n Z(E)");
    assert_eq!(
        client.exchange(&[bind("", "r", &[]), execute("", 0), sync()]),
        "2 C(ROLLBACK) Z(I)"
    );
}

#[test]
fn fetching_part_of_a_locking_query_is_unsupported() {
    let server = TestServer::simulated();
    let mut client = server.connect();
    client.run(TABLE);
    let fetch_one = |sql| {
        [
            parse("", sql, &[]),
            bind("", "", &[]),
            execute("", 1),
            sync(),
        ]
    };
    let limited = fetch_one("SELECT id FROM t ORDER BY id LIMIT 1 FOR UPDATE");
    assert_eq!(client.exchange(&limited), "1 2 D(1) s Z(I)");
    client.send(&fetch_one("SELECT id FROM t FOR UPDATE"));
    assert_eq!(client.read_through(b'2'), "1 2");
    let error = fields(&client.message().unwrap().1);
    assert_eq!(error[2], ('C', "0A000".to_owned()));
    assert!(error[3].1.starts_with("rowlock: not modeled"), "{error:?}");
}

#[test]
fn portal_uses_that_would_differ_from_the_server_are_unsupported() {
    let server = TestServer::simulated();
    let mut client = server.connect();
    client.run(TABLE);
    client.exchange(&[parse("s", "SELECT id FROM t", &[]), sync()]);
    for (statement, messages) in [
        ("", query("MOVE FORWARD 1 p")),
        ("", query("EXECUTE s")),
        ("DELETE FROM t", [execute("p", 0), sync()].concat()),
    ] {
        client.run("ROLLBACK; BEGIN");
        assert_eq!(client.exchange(&[bind("p", "s", &[]), sync()]), "2 Z(T)");
        client.run(statement);
        assert_eq!(client.exchange(&[messages]), "E(0A000) Z(E)");
    }
}

#[test]
fn invalid_text_is_an_ordinary_error() {
    let (_server, mut client) = with_table();
    assert_eq!(
        client.exchange(&[message(b'Q', b"SELECT '\xff'\0")]),
        "E(22021) Z(I)"
    );
    let invalid = bind_as("", "", &[b"a\0"], [0, 0]);
    let response = client.exchange(&[parse("", "SELECT $1::text", &[]), invalid, sync()]);
    assert_eq!(response, "1 E(22021) Z(I)");
}

#[test]
fn a_malformed_message_closes_only_its_connection() {
    let server = TestServer::simulated();
    let mut bystander = server.connect();
    for malformed in [
        message(b'?', b""),
        b"Q\0\0\0\x03".to_vec(),
        b"Q\x7f\xff\xff\xff".to_vec(),
        message(b'Q', b"no terminator"),
        message(b'Q', b"SELECT 1\0trailing"),
        message(b'P', b"\0SELECT 1\0\xff\xff"),
        message(b'B', b"\0\0\0\0\0\x01\x7f\xff\xff\xff"),
        message(b'D', b""),
        describe("X"),
        message(b'S', b"x"),
    ] {
        assert_eq!(
            server.connect().exchange(&[malformed]),
            "E(FATAL,08P01) closed"
        );
    }
    for malformed in [b"GET / HTTP/1.1\r\n".to_vec(), packet(b"\0\x03\0\0user\0x")] {
        assert_eq!(
            server.socket().exchange(&[malformed]),
            "E(FATAL,08P01) closed"
        );
    }
    bystander.run("SELECT 1");
}
