//! The requests that a connection makes, without a socket.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use rowlock_engine::database::{Engine, Progress};
use rowlock_engine::protocol::{ClientReply, ClientRequest};
use rowlock_model::schedule::SessionId;
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_wire::{ClientConnection, Connection, Demand, Greeting, Pings};

use crate::support::*;

/// Feeds the chunks to a connection, and returns its demands and its output.
fn drive<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Demand>, Vec<u8>) {
    drive_with(false, chunks)
}

/// Like [`drive`], for a connection that may go through a pooler.
fn drive_with<'a>(
    is_pooled: bool,
    chunks: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<Demand>, Vec<u8>) {
    let mut engine = engine();
    let session = engine.connect(None);
    let protocol = engine.protocol().unwrap();
    protocol.attach(session);
    let mut connection = Connection::new(Greeting {
        dialect: rowlock_model::Dialect::Postgres,
        settings: protocol.startup_settings(),
        pid: protocol.backend_pid(session),
        is_pooled,
        secret: 0,
        pings: Pings::default(),
    });
    exchange(&mut *engine, session, &mut connection, chunks)
}

/// Feeds the chunks to a connection whose requests run in `session`, and returns its demands and its
/// output.
fn exchange<'a>(
    engine: &mut dyn Engine,
    session: SessionId,
    connection: &mut dyn ClientConnection,
    chunks: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<Demand>, Vec<u8>) {
    let mut demands = Vec::new();
    for chunk in chunks {
        connection.receive(chunk);
        while let Some(demand) = connection.poll() {
            if let Demand::Request(request) = &demand {
                let request = request.prepare(engine.protocol().unwrap());
                let Progress::Done(response) = engine.submit(session, &request) else {
                    panic!("a single session is blocked");
                };
                let report = engine.protocol().unwrap().take_report(session);
                connection.complete(&ClientReply { response, report });
            }
            demands.push(demand);
        }
    }
    (demands, connection.take_output())
}

fn requests(parameters: &[&str], messages: &[Vec<u8>]) -> Vec<String> {
    let (demands, _) = drive([&startup(0, parameters)[..], &messages.concat()]);
    let summaries = demands.into_iter().map(|demand| match demand {
        Demand::Request(ClientRequest::Query(sql)) => sql.to_string(),
        Demand::Request(ClientRequest::Extended(step, _)) => {
            format!("{:?}{}", step.action, if step.syncs { "!" } else { "" })
        }
        other => format!("{other:?}"),
    });
    summaries.collect()
}

#[test]
fn handshakes_and_pings_need_no_request() {
    let defaults = [
        "client_encoding",
        "'utf-8'",
        "DateStyle",
        "ISO",
        "TimeZone",
        "Etc/UTC",
    ];
    let pings = [
        query(""),
        query("/* ping */"),
        statement("-- ping", &[]),
        close("Sx"),
        sync(),
    ];
    assert_eq!(requests(&defaults, &pings), [""; 0]);
    assert_eq!(requests(&defaults, &[query("BEGIN")]), ["BEGIN"]);
    let chosen = ["options", "-c search_path=a,B --lock-timeout=1s"];
    assert_eq!(requests(&chosen, &pings), [""; 0]);
    assert_eq!(
        requests(&chosen, &[query("BEGIN"), query("END")]),
        [
            "SET lock_timeout = '1s'; SET search_path = 'a', 'b'",
            "BEGIN",
            "END"
        ]
    );
}

/// Checks a `ping` that follows the messages in `before`, on a connection whose pings are requests.
/// It must get the usual reply on a live session, and nothing of that reply on a terminated one.
#[track_caller]
fn assert_can_fail(new_engine: fn() -> Box<dyn Engine>, before: &[u8], ping: &[u8]) {
    let send = |are_requests, is_terminated| {
        let mut engine = new_engine();
        let session = engine.connect(None);
        let protocol = engine.protocol().unwrap();
        protocol.attach(session);
        let greeting = Greeting {
            pings: Pings::new(are_requests),
            ..Greeting::new(protocol, 1, 0)
        };
        let mut connection = greeting.accept();
        exchange(&mut *engine, session, &mut *connection, [before]);
        if is_terminated {
            engine.terminate(session);
        }
        exchange(&mut *engine, session, &mut *connection, [ping])
    };
    let (demands, usual) = send(false, false);
    assert_eq!(demands, []);
    assert_eq!(send(true, false).1, usual);
    let (demands, output) = send(true, true);
    assert_eq!(demands.last(), Some(&Demand::Close));
    assert!(!output.starts_with(&usual[..5]), "{output:?}");
}

#[test]
fn every_message_to_postgres_fails_on_a_terminated_session() {
    let prepare = [parse("s", "SELECT 1", &[]), sync()].concat();
    let open_portal = [bind_as("p", "s", &[], [0, 0]), execute("p", 1), flush()];
    let failed = [query("BEGIN"), query("SELECT 1 / 0")].concat();
    for (before, ping) in [
        (vec![], vec![query("-- ping")]),
        (vec![], vec![sync()]),
        (failed, vec![sync()]),
        (vec![], vec![statement("", &[]), sync()]),
        (vec![], vec![close("Ss"), sync()]),
        (vec![], vec![describe("Ss"), flush()]),
        (vec![], vec![query("DEALLOCATE s")]),
        (open_portal.concat(), vec![execute("p", 1), flush()]),
    ] {
        let before = [startup(0, &[]), prepare.clone(), before].concat();
        assert_can_fail(engine, &before, &ping.concat());
    }
}

#[test]
fn every_command_of_mysql_fails_on_a_terminated_session() {
    let packet = |sequence, body: &[u8]| [&[body.len() as u8, 0, 0, sequence], body].concat();
    let login = [
        &b"\x09\x82\x02\0\0\0\0\x01\xff"[..],
        &[0; 23],
        b"ann\0\0shop\0",
    ]
    .concat();
    let before = [packet(1, &login), packet(0, b"\x16SELECT 1")].concat();
    // `COM_PING`, `COM_STMT_RESET`, `COM_SET_OPTION` and an empty `COM_QUERY`.
    for ping in [&b"\x0e"[..], b"\x1a\x01\0\0\0", b"\x1b\0\0", b"\x03;"] {
        assert_can_fail(
            || Box::new(MySql::new(Flavor::MYSQL)),
            &before,
            &packet(0, ping),
        );
    }
}

/// The expected messages are those of PgBouncer 1.24.
#[test]
fn a_pooler_has_its_own_rules_for_settings_and_prepared_statements() {
    let answers = |parameters: &[&str], messages: &[Vec<u8>], expected: &str| {
        let (_, output) = drive_with(true, [&startup(0, parameters)[..], &messages.concat()]);
        let output = String::from_utf8_lossy(&output);
        assert!(output.contains(expected), "{output:?}");
    };
    answers(
        &["search_path", "a"],
        &[],
        "unsupported startup parameter: search_path",
    );
    answers(
        &["options", "-c lock_timeout=5"],
        &[],
        "unsupported startup parameter in options: lock_timeout",
    );
    let zone = || query("SELECT 'in ' || current_setting('TimeZone')");
    let tokyo = ["TimeZone", "Asia/Tokyo"];
    answers(&tokyo, &[zone()], "in Asia/Tokyo");
    answers(&tokyo, &[query("RESET ALL"), zone()], "in UTC");

    let prepare = |name| [parse(name, "SELECT 1", &[]), sync()].concat();
    let run = |name| [bind_as("", name, &[], [0, 0]), execute("", 0), sync()].concat();
    answers(&[], &[prepare("s"), run("s")], "SELECT 1");
    answers(&[], &[run("s")], "prepared statement did not exist");
    answers(&[], &[prepare("s"), prepare("s")], "name is already in use");
    answers(
        &[],
        &[prepare("s"), query("DEALLOCATE s")],
        "\"s\" does not exist",
    );
    answers(&[], &[query("BEGIN"), prepare(""), run("")], "SELECT 1");
    // The result would depend on the other clients, which is not modeled.
    let (demands, _) = drive_with(true, [&startup(0, &[])[..], &prepare(""), &run("")]);
    assert!(matches!(demands.last(), Some(Demand::Unsupported(..))));
}

#[test]
fn a_group_of_messages_is_one_request() {
    let group = |types: &[u32]| {
        let bind = bind_as("p", "s", &[&[0, 0, 0, 1]], [1, 1]);
        let prepare = parse("s", "SELECT $1::int", types);
        [
            prepare,
            bind,
            describe("Pp"),
            execute("p", 0),
            close("Pp"),
            sync(),
        ]
    };
    assert_eq!(requests(&[], &group(&[23])), ["Execute!"]);
    assert_eq!(requests(&[], &group(&[])), ["Describe", "Execute!"]);
    let prepare = [parse("s", "SELECT 1", &[]), describe("Ss"), sync()];
    assert_eq!(requests(&[], &prepare), ["Describe!"]);
    let select = statement("SELECT 1", &[]);
    assert_eq!(requests(&[], std::slice::from_ref(&select)), [""; 0]);
    let flushed = [select, flush(), sync()];
    assert_eq!(requests(&[], &flushed), ["Execute", "Sync!"]);
    assert_eq!(
        requests(&[], &[query("BEGIN"), flushed.concat()]),
        ["BEGIN", "Execute"]
    );
}

/// Generates the bytes of a client that sends valid messages in any order.
fn conversation() -> impl Strategy<Value = Vec<u8>> {
    let messages = vec![
        query("BEGIN"),
        query("ROLLBACK"),
        query("COPY t FROM STDIN CSV; DEALLOCATE s"),
        statement("COPY t FROM STDIN", &[]),
        message(b'd', b"1\n"),
        message(b'c', b""),
        statement("INSERT INTO t VALUES ($1)", &["1"]),
        statement("SELECT * FROM missing", &[]),
        // The number of rows must not depend on the parameter, which may be damaged.
        parse("s", "SELECT unnest(ARRAY[1, 2, $1::int])", &[]),
        bind_as("p", "s", &[&[0, 0, 0, 3]], [1, 1]),
        describe("Ss"),
        describe("Pp"),
        execute("p", 2),
        close("Ss"),
        close("Pp"),
        flush(),
        sync(),
        sync(),
    ];
    vec(proptest::sample::select(messages), 0..30).prop_map(|messages| {
        [
            startup(0, &[]),
            query("CREATE TABLE t (id int)"),
            messages.concat(),
            sync(),
        ]
        .concat()
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn requests_and_output_do_not_depend_on_reads(bytes in conversation(), size in 1..40_usize) {
        prop_assert_eq!(drive(bytes.chunks(size)), drive([&bytes[..]]));
    }

    #[test]
    fn damaged_input_is_handled_deterministically(
        mut bytes in conversation(),
        damage in vec((any::<Index>(), any::<u8>()), 1..4),
    ) {
        for (index, byte) in damage {
            *index.get_mut(&mut bytes) = byte;
        }
        let whole = drive([&bytes[..]]);
        prop_assert!(!whole.0.iter().rev().skip(1).any(|demand| *demand == Demand::Close));
        prop_assert_eq!(drive(bytes.chunks(1)), whole);
    }
}
