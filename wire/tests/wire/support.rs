//! A server on a thread of its own, and a client that sends raw messages.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Buf;
use rowlock_engine::database::BoxedEngine;
use rowlock_model::PostgresVersion;
use rowlock_postgres::Postgres;
use rowlock_program::WireProtocol;
use rowlock_wire::serve::{Listener, Server};

pub(crate) fn engine() -> BoxedEngine {
    Box::new(Postgres::with_version(PostgresVersion::default()))
}

pub(crate) struct TestServer {
    pub(crate) port: u16,
    pub(crate) database: String,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl TestServer {
    /// Starts a simulated server, or creates a database on the reference server if there is one.
    pub(crate) fn start() -> TestServer {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let Ok(port) = std::env::var("ROWLOCK_WIRE_REFERENCE_PORT") else {
            return TestServer::simulated();
        };
        let mut server = TestServer {
            port: port.parse().unwrap(),
            database: "postgres".to_owned(),
            stop: Arc::default(),
            thread: None,
        };
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let database = format!("wire_{}_{number}", std::process::id());
        server.connect().run(&format!("CREATE DATABASE {database}"));
        server.database = database;
        server
    }

    /// Starts a simulated server, for a test of behavior that a real one does not have.
    pub(crate) fn simulated() -> TestServer {
        TestServer::serving(WireProtocol::Postgres, engine)
    }

    pub(crate) fn serving(protocol: WireProtocol, engine: fn() -> BoxedEngine) -> TestServer {
        let listener = Listener::tcp(protocol, 0).unwrap();
        let port = listener.port();
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&stop);
        let thread = thread::Builder::new().stack_size(8 << 20).spawn(move || {
            let mut first = engine();
            let mut server = Server::new(&mut first, listener, |_, _| {}).unwrap();
            server.allow_databases(engine);
            server.run(|| is_stopped.load(Ordering::Relaxed)).unwrap();
        });
        TestServer {
            port,
            database: "postgres".to_owned(),
            stop,
            thread: Some(thread.unwrap()),
        }
    }

    /// Opens a socket without sending the startup packet.
    pub(crate) fn socket(&self) -> Raw {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_nodelay(true).unwrap();
        Raw {
            stream,
            key: Vec::new(),
        }
    }

    pub(crate) fn connect(&self) -> Raw {
        self.connect_with(&[])
    }

    pub(crate) fn connect_with(&self, parameters: &[&str]) -> Raw {
        let mut client = self.socket();
        let parameters = [&["database", &self.database], parameters].concat();
        let greeting = client.exchange(&[startup(0, &parameters)]);
        assert!(greeting.ends_with("K Z(I)"), "{greeting}");
        client
    }

    pub(crate) async fn driver(&self) -> tokio_postgres::Client {
        let mut config = tokio_postgres::Config::new();
        config
            .host("127.0.0.1")
            .port(self.port)
            .user("postgres")
            .dbname(&self.database);
        let (client, connection) = config.connect(tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            assert!(thread.join().is_ok() || thread::panicking());
        } else {
            let database = std::mem::replace(&mut self.database, "postgres".to_owned());
            self.connect()
                .query(&format!("DROP DATABASE {database} (FORCE)"));
        }
    }
}

pub(crate) struct Raw {
    pub(crate) stream: TcpStream,
    /// The process ID and the secret, as the server sent them.
    pub(crate) key: Vec<u8>,
}

impl Raw {
    pub(crate) fn send(&mut self, messages: &[Vec<u8>]) {
        self.stream.write_all(&messages.concat()).unwrap();
    }

    /// Reads one message. Returns `None` if the server has closed the connection.
    pub(crate) fn message(&mut self) -> Option<(u8, Vec<u8>)> {
        let mut header = [0; 5];
        if let Err(error) = self.stream.read_exact(&mut header) {
            assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "no response");
            return None;
        }
        let mut body = vec![0; (&header[1..]).get_u32() as usize - 4];
        self.stream.read_exact(&mut body).unwrap();
        if header[0] == b'K' {
            self.key.clone_from(&body);
        }
        Some((header[0], body))
    }

    /// Reads and summarizes the messages through the first of type `last`.
    pub(crate) fn read_through(&mut self, last: u8) -> String {
        let mut summaries = Vec::new();
        loop {
            let Some((kind, body)) = self.message() else {
                summaries.push("closed".to_owned());
                break;
            };
            summaries.push(summary(kind, &body));
            if kind == last {
                break;
            }
        }
        summaries.join(" ")
    }

    pub(crate) fn exchange(&mut self, messages: &[Vec<u8>]) -> String {
        self.send(messages);
        self.read_through(b'Z')
    }

    pub(crate) fn query(&mut self, sql: &str) -> String {
        self.exchange(&[query(sql)])
    }

    /// Runs a query that must succeed.
    #[track_caller]
    pub(crate) fn run(&mut self, sql: &str) {
        let response = self.query(sql);
        assert!(!response.contains("E("), "{sql}: {response}");
    }

    /// Waits until `count` other sessions are blocked by a lock.
    pub(crate) fn await_waiters(&mut self, count: usize) {
        let sql = "SELECT count(*) FROM pg_stat_activity \
                   WHERE wait_event_type = 'Lock' AND datname = current_database()";
        while !self.query(sql).contains(&format!("D({count})")) {
            thread::sleep(Duration::from_millis(2));
        }
    }
}

fn take_string(body: &mut &[u8]) -> String {
    let end = body.iter().position(|byte| *byte == 0).unwrap();
    let text = String::from_utf8(body[..end].to_vec()).unwrap();
    body.advance(end + 1);
    text
}

/// Returns the fields of an error or notice.
pub(crate) fn fields(mut body: &[u8]) -> Vec<(char, String)> {
    let mut fields = Vec::new();
    while body[0] != 0 {
        fields.push((char::from(body.get_u8()), take_string(&mut body)));
    }
    fields
}

/// Returns the values of a `DataRow`.
pub(crate) fn values(mut body: &[u8]) -> Vec<Option<Vec<u8>>> {
    let values = (0..body.get_u16()).map(|_| {
        let length = usize::try_from(body.get_i32()).ok()?;
        Some(body.copy_to_bytes(length).to_vec())
    });
    values.collect()
}

fn printable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => text.to_owned(),
        _ => format!("0x{}", hex::encode(bytes)),
    }
}

/// Summarizes a message as its type and its most important contents.
fn summary(kind: u8, mut body: &[u8]) -> String {
    let body = &mut body;
    let contents: Vec<String> = match kind {
        b'C' => vec![take_string(body)],
        b'S' => vec![take_string(body), take_string(body)],
        b'Z' | b'd' => vec![printable(body)],
        b'A' => {
            body.advance(4);
            vec![take_string(body), take_string(body)]
        }
        b'E' | b'N' => {
            let shown =
                |(code, text): &(char, String)| *code == 'C' || (*code == 'S' && text != "ERROR");
            fields(body)
                .into_iter()
                .filter(shown)
                .map(|(_, text)| text)
                .collect()
        }
        b'D' => {
            let show = |value: Option<Vec<u8>>| value.map_or("NULL".to_owned(), |v| printable(&v));
            values(body).into_iter().map(show).collect()
        }
        b't' => (0..body.get_u16())
            .map(|_| body.get_u32().to_string())
            .collect(),
        b'T' => (0..body.get_u16())
            .map(|_| {
                let name = take_string(body);
                let oid = (&body[6..]).get_u32();
                body.advance(18);
                format!("{name}:{oid}")
            })
            .collect(),
        b'G' | b'H' => vec![body.get_u8().to_string(), body.get_u16().to_string()],
        b'v' => vec![
            format!("{}.{}", body.get_u16(), body.get_u16()),
            body.get_u32().to_string(),
        ],
        _ => return char::from(kind).to_string(),
    };
    format!("{}({})", char::from(kind), contents.join(","))
}

pub(crate) fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind][..], &packet(body)].concat()
}

/// Returns a message without a type, as the first one of a connection is.
pub(crate) fn packet(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

fn strings(texts: &[&str]) -> Vec<u8> {
    texts
        .iter()
        .flat_map(|text| text.bytes().chain([0]))
        .collect()
}

pub(crate) fn startup(minor: u8, parameters: &[&str]) -> Vec<u8> {
    let parameters = strings(&[&["user", "postgres"], parameters, &[""]].concat());
    packet(&[&[0, 3, 0, minor][..], &parameters].concat())
}

pub(crate) fn query(sql: &str) -> Vec<u8> {
    message(b'Q', &strings(&[sql]))
}

pub(crate) fn parse(name: &str, sql: &str, types: &[u32]) -> Vec<u8> {
    let mut body = strings(&[name, sql]);
    body.extend((types.len() as u16).to_be_bytes());
    body.extend(types.iter().flat_map(|oid| oid.to_be_bytes()));
    message(b'P', &body)
}

/// Returns a `Bind` message with the format codes of the parameters and of the results.
pub(crate) fn bind_as(portal: &str, statement: &str, args: &[&[u8]], formats: [u8; 2]) -> Vec<u8> {
    let mut body = strings(&[portal, statement]);
    body.extend([0, 1, 0, formats[0]]);
    body.extend((args.len() as u16).to_be_bytes());
    for arg in args {
        body.extend((arg.len() as u32).to_be_bytes());
        body.extend(*arg);
    }
    body.extend([0, 1, 0, formats[1]]);
    message(b'B', &body)
}

pub(crate) fn bind(portal: &str, statement: &str, args: &[&str]) -> Vec<u8> {
    let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
    bind_as(portal, statement, &args, [0, 0])
}

/// `target` is `S` or `P`, followed by the name of the statement or portal.
pub(crate) fn describe(target: &str) -> Vec<u8> {
    message(b'D', &strings(&[target]))
}

pub(crate) fn close(target: &str) -> Vec<u8> {
    message(b'C', &strings(&[target]))
}

pub(crate) fn execute(portal: &str, limit: u32) -> Vec<u8> {
    message(
        b'E',
        &[&strings(&[portal])[..], &limit.to_be_bytes()].concat(),
    )
}

/// Returns the messages that parse, bind and execute an unnamed statement.
pub(crate) fn statement(sql: &str, args: &[&str]) -> Vec<u8> {
    [parse("", sql, &[]), bind("", "", args), execute("", 0)].concat()
}

pub(crate) fn sync() -> Vec<u8> {
    message(b'S', &[])
}

pub(crate) fn flush() -> Vec<u8> {
    message(b'H', &[])
}
