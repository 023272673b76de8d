//! MySQL's protocol, with raw packets. The expected values come from MySQL 9.7.

use std::io::{Read, Write};
use std::net::TcpStream;

use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_program::WireProtocol;

use crate::support::TestServer;

const FOUND_ROWS: u32 = 0x2;
const MULTI_STATEMENTS: u32 = 0x1_0000;

fn server() -> TestServer {
    TestServer::serving(WireProtocol::MySql, || Box::new(MySql::new(Flavor::MYSQL)))
}

struct Client(TcpStream);

impl Client {
    fn connect(server: &TestServer, capabilities: u32) -> Client {
        let mut client = Client(TcpStream::connect(("127.0.0.1", server.port)).unwrap());
        assert!(client.receive().starts_with(b"\x0a9.7."));
        let flags = (capabilities | 0x2_8209).to_le_bytes();
        let login = [&flags[..], b"\0\0\0\x01\xff", &[0; 23], b"ann\0\0shop\0"];
        client.send(1, &login.concat());
        assert_eq!(client.receive(), b"\0\0\0\x02\0\0\0");
        client
    }

    fn send(&mut self, sequence: u8, body: &[u8]) {
        let mut header = (body.len() as u32).to_le_bytes();
        header[3] = sequence;
        self.0.write_all(&[&header, body].concat()).unwrap();
    }

    fn receive(&mut self) -> Vec<u8> {
        let mut header = [0; 4];
        self.0.read_exact(&mut header).unwrap();
        header[3] = 0;
        let mut body = vec![0; u32::from_le_bytes(header) as usize];
        self.0.read_exact(&mut body).unwrap();
        body
    }

    /// Sends a command, and returns the first `count` packets of the reply.
    fn command(&mut self, body: &[u8], count: usize) -> Vec<Vec<u8>> {
        self.send(0, body);
        (0..count).map(|_| self.receive()).collect()
    }

    /// Runs a statement without a result set, and returns its OK or ERR packet.
    fn run(&mut self, sql: &str) -> Vec<u8> {
        self.command(&[b"\x03", sql.as_bytes()].concat(), 1)
            .remove(0)
    }

    /// Returns the only value of a query.
    fn value(&mut self, sql: &str) -> String {
        let packets = self.command(&[b"\x03", sql.as_bytes()].concat(), 5);
        String::from_utf8_lossy(&packets[3][1..]).into_owned()
    }
}

fn error_number(packet: &[u8]) -> Option<u16> {
    (packet[0] == 0xff).then(|| u16::from_le_bytes([packet[1], packet[2]]))
}

#[test]
fn each_statement_of_a_query_has_its_own_counts_and_status() {
    let server = server();
    let mut client = Client::connect(&server, MULTI_STATEMENTS);
    client.run("CREATE TABLE t (id int PRIMARY KEY AUTO_INCREMENT, n int)");
    let sql =
        b"\x03BEGIN; INSERT INTO t (n) VALUES (1), (1); COMMIT; INSERT INTO t VALUES (1, 1); DO 1";
    let replies = client.command(sql, 4);
    assert_eq!(replies[0], b"\0\0\0\x0b\0\0\0");
    assert_eq!(
        replies[1],
        b"\0\x02\x01\x0b\0\0\0&Records: 2  Duplicates: 0  Warnings: 0"
    );
    assert_eq!(replies[2], b"\0\0\0\x0a\0\0\0");
    assert_eq!(error_number(&replies[3]), Some(1062));

    let mut other = Client::connect(&server, FOUND_ROWS);
    assert_eq!(error_number(&other.run("DO 1; DO 2")), Some(1064));
    let update = "UPDATE t SET n = 1 WHERE id = 1";
    assert_eq!([client.run(update)[1], other.run(update)[1]], [0, 1]);
}

#[test]
fn a_prepared_statement_has_definitions_and_binary_rows() {
    let server = server();
    let mut client = Client::connect(&server, 0);
    client.run("CREATE TABLE t (b bool, d decimal(5, 2), at datetime(3))");
    client.run("INSERT INTO t VALUES (1, 1.5, '2020-01-02 03:04:05')");
    let prepared = client.command(b"\x16SELECT b AS c, d, NULL, at FROM t x WHERE b = ?", 8);
    assert_eq!(prepared[0], b"\0\x01\0\0\0\x04\0\x01\0\0\0\0");
    assert_eq!(
        prepared[3],
        b"\x03def\x04test\x01x\x01t\x01c\x01b\x0c\x3f\0\x01\0\0\0\x01\0\0\0\0\0"
    );
    let execute = b"\x17\x01\0\0\0\0\x01\0\0\0\0\x01\x01\0\x01";
    let row = &client.command(execute, 8)[6];
    assert_eq!(row, b"\0\x10\x01\x041.50\x07\xe4\x07\x01\x02\x03\x04\x05");
    assert_eq!(client.value("SELECT at FROM t"), "2020-01-02 03:04:05.000");
    client.send(0, b"\x19\x01\0\0\0");
    assert_eq!(error_number(&client.command(execute, 1)[0]), Some(1243));
}

#[test]
fn a_reset_ends_the_transaction_and_releases_locks() {
    let server = server();
    let [mut holder, mut waiter] = [(); 2].map(|()| Client::connect(&server, 0));
    holder.run("CREATE TABLE t (id int PRIMARY KEY)");
    holder.run("SET autocommit = 0, @x = GET_LOCK('a', 0)");
    holder.run("INSERT INTO t VALUES (1)");
    assert_eq!(holder.command(b"\x0e", 1), [b"\0\0\0\x01\0\0\0"]);
    waiter.send(0, b"\x03INSERT INTO t VALUES (1)");
    assert_eq!(holder.command(b"\x1f", 1), [b"\0\0\0\x02\0\0\0"]);
    assert_eq!(waiter.receive(), b"\0\x01\0\x02\0\0\0");
    assert_eq!(holder.value("SELECT @x IS NULL AND IS_FREE_LOCK('a')"), "1");
}

#[test]
fn the_handshake_selects_a_created_database() {
    let server = server();
    let mut first = Client::connect(&server, 0);
    assert_eq!(first.value("SELECT database()"), "test");
    assert_eq!(error_number(&first.run("CREATE DATABASE shop")), None);
    assert_eq!(
        Client::connect(&server, 0).value("SELECT database()"),
        "shop"
    );
}

#[test]
fn a_database_that_is_created_after_the_greeting_is_selected() {
    let server = server();
    let [mut first, mut second] = [(); 2].map(|()| Client::connect(&server, 0));
    assert_eq!(error_number(&first.run("CREATE DATABASE shop")), None);
    assert_eq!(error_number(&second.command(b"\x02shop", 1)[0]), None);
    assert_eq!(second.value("SELECT database()"), "shop");
}

#[test]
fn a_prepared_statement_is_unsupported_in_another_database() {
    let server = server();
    let mut client = Client::connect(&server, 0);
    client.run("CREATE DATABASE other");
    assert_eq!(error_number(&client.command(b"\x16DO 1", 1)[0]), None);
    let execute = b"\x17\x01\0\0\0\0\x01\0\0\0";
    client.run("USE other");
    assert!(String::from_utf8_lossy(&client.command(execute, 1)[0]).contains("not modeled"));
    client.run("USE test");
    assert_eq!(error_number(&client.command(execute, 1)[0]), None);
}

#[test]
fn a_bad_command_leaves_the_connection_usable() {
    let server = server();
    let mut client = Client::connect(&server, 0);
    let cases: [(&[u8], u16); 6] = [
        (b"\x63", 1047),
        (b"\x03;", 1065),
        (b"\x02other", 1049),
        (b"\x16BEGIN", 1295),
        (b"\x16SELECT * FROM missing", 1146),
        (b"\x17\x01", 1835),
    ];
    for (command, number) in cases {
        assert_eq!(error_number(&client.command(command, 1)[0]), Some(number));
    }
    assert_eq!(client.command(b"\x02shop", 1)[0][0], 0);
}

/// Django reads the defaults of a table before it changes it, and mysql2 sends numbers as `DOUBLE`.
#[test]
fn what_frameworks_send_has_the_servers_result() {
    let server = server();
    let mut client = Client::connect(&server, 0);
    client.run("CREATE TABLE t (n int, j json DEFAULT ('[]'))");
    let listed = "SELECT CONCAT(column_default, ' ', extra) FROM information_schema.columns \
        WHERE table_schema = DATABASE() AND column_name = 'j'";
    assert_eq!(client.value(listed), r"_utf8mb4\'[]\' DEFAULT_GENERATED");
    client.run("INSERT INTO t (n) VALUES (2.5e0), (3.5e0), (2.5)");
    assert_eq!(client.value("SELECT GROUP_CONCAT(n) FROM t"), "2,4,3");
}

#[test]
fn a_connection_id_survives_a_reset_and_is_not_used_again() {
    const COM_RESET_CONNECTION: &[u8] = b"\x1f";
    const COM_QUIT: &[u8] = b"\x01";
    let server = server();
    let mut earlier_ids = Vec::new();
    for _ in 0..4 {
        let mut client = Client::connect(&server, 0);
        let id = client.value("SELECT CONNECTION_ID()");
        client.command(COM_RESET_CONNECTION, 1);
        assert_eq!(client.value("SELECT CONNECTION_ID()"), id);
        for earlier in &earlier_ids {
            assert_ne!(id, *earlier);
            let reply = client.run(&format!("KILL {earlier}"));
            assert_eq!(error_number(&reply), Some(1094));
        }
        earlier_ids.push(id);
        client.send(0, COM_QUIT);
        client.0.read_to_end(&mut Vec::new()).unwrap();
    }
}
