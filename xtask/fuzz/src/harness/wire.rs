//! Sends messages to the simulated PostgreSQL on two connections. Each line of the input is a
//! message: its type, then its body, in which the byte 0x1e stands for a newline. The harness
//! supplies the length, and knows three more types:
//!
//! | type | meaning |
//! | --- | --- |
//! | `^` | a packet without a type, such as the startup packet |
//! | `!` | bytes that are sent as they are |
//! | `=` | switches to the other connection |
//!
//! A connection whose first line has another type starts with a valid startup packet.

use rowlock_embedded::{PostgresVersion, ServerVersion, SessionId};
use rowlock_engine::database::{BoxedEngine, Progress, ServerEvent};
use rowlock_engine::interrupt;
use rowlock_engine::protocol::{ClientReply, Protocol};
use rowlock_wire::{Connection, Demand, Greeting, Pings};

use super::sql::{POSTGRES_SCHEMA, create_sample, next_event};
use super::{limit_work, simulator};

struct Client {
    session: SessionId,
    connection: Connection,
    has_started: bool,
}

/// Sends the messages in `input` to PostgreSQL.
pub fn wire(input: &[u8]) {
    let mut db = simulator(ServerVersion::Postgres(PostgresVersion::default()));
    create_sample(&mut db, &String::from_utf8_lossy(input), POSTGRES_SCHEMA);
    let mut clients = [(); 2].map(|()| Client::connect(&mut db));
    let _guard = limit_work();
    for line in input.split(|byte| *byte == b'\n') {
        match line {
            [] => {}
            [b'=', ..] => clients.reverse(),
            [kind, body @ ..] => clients[0].receive(*kind, body),
        }
        while interrupt::reason().is_none() && step(&mut db, &mut clients) {}
    }
}

/// Applies one server event, or meets one demand of a connection. Returns whether there was one.
fn step(db: &mut BoxedEngine, clients: &mut [Client]) -> bool {
    let Some(event) = next_event(db) else {
        return clients.iter_mut().any(|client| client.step(db));
    };
    let (ServerEvent::Resume(session)
    | ServerEvent::Continue(session)
    | ServerEvent::Route(session, _)
    | ServerEvent::Deadlock(session)
    | ServerEvent::Expire(session)) = event;
    let progress = db.apply_event(event);
    if let Some(client) = clients.iter_mut().find(|client| client.session == session) {
        client.record(db, progress);
    }
    true
}

fn protocol(db: &mut BoxedEngine) -> &mut dyn Protocol {
    db.protocol().expect("PostgreSQL has the protocol")
}

fn packet(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

impl Client {
    fn connect(db: &mut BoxedEngine) -> Client {
        let server = protocol(db);
        let session = server.accept(None).expect("there is room for a session");
        server.attach(session);
        let connection = Connection::new(Greeting {
            dialect: rowlock_embedded::Dialect::Postgres,
            settings: server.startup_settings(),
            pid: server.backend_pid(session),
            is_pooled: false,
            pings: Pings::default(),
            secret: 0,
        });
        Client {
            session,
            connection,
            has_started: false,
        }
    }

    fn receive(&mut self, kind: u8, body: &[u8]) {
        let body = Vec::from_iter(body.iter().map(|&b| if b == 0x1e { b'\n' } else { b }));
        let bytes = match kind {
            b'^' => packet(&body),
            b'!' => body,
            _ => {
                if !self.has_started {
                    self.receive(b'^', b"\0\x03\0\0user\0postgres\0\0");
                }
                [vec![kind], packet(&body)].concat()
            }
        };
        self.has_started = true;
        self.connection.receive(&bytes);
    }

    fn step(&mut self, db: &mut BoxedEngine) -> bool {
        let demand = self.connection.poll();
        self.connection.take_output();
        match demand {
            Some(Demand::Request(request)) => {
                let request = request.prepare(protocol(db));
                let progress = db.submit(self.session, &request);
                self.record(db, progress);
            }
            Some(Demand::Close | Demand::Cancel { .. }) => db.terminate(self.session),
            Some(Demand::Unsupported(..)) => {}
            None => return false,
        }
        true
    }

    fn record(&mut self, db: &mut BoxedEngine, progress: Progress) {
        if let Progress::Done(response) = progress {
            let report = protocol(db).take_report(self.session);
            self.connection.complete(&ClientReply { response, report });
        }
    }
}
