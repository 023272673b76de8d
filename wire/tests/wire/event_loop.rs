//! Lets a test write a program in memory as one callback for all events, as in Node.js. The tests of
//! the driver and of the search use that form to state the reaction to each order of replies and timers.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rowlock_model::http::{Request, Response};
use rowlock_program::driver::Driven;
use rowlock_program::{Exit, Program, Startup};
use rowlock_scripted::{Process, Scripted, Socket};

use crate::support::{packet, query, startup};

/// The title of the one request that a scripted HTTP server gets.
pub(crate) const REQUEST: &str = "POST /view";

/// Returns the program that `start` starts.
pub(crate) fn in_memory(start: fn() -> Box<dyn Driven>) -> Program {
    Program::in_memory(move |_| start())
}

/// Returns the HTTP server that `start` starts, which gets the one request [`REQUEST`].
pub(crate) fn server(start: fn() -> Box<dyn Driven>) -> Program {
    let request = Request {
        title: REQUEST.into(),
        method: "POST".to_owned(),
        path: "/view".to_owned(),
        headers: Vec::new(),
        body: String::new(),
    };
    in_memory(start).serving(&[request])
}

/// Returns a packet of MySQL's protocol with this sequence number.
fn mysql_packet(sequence: u8, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_le_bytes()[..3], &[sequence], body].concat()
}

fn mysql_login() -> Vec<u8> {
    let flags = 0x2_8209_u32.to_le_bytes();
    let login = [&flags[..], b"\0\0\0\x01\xff", &[0; 23], b"ann\0\0test\0"];
    mysql_packet(1, &login.concat())
}

fn mysql_query(sql: &str) -> Vec<u8> {
    mysql_packet(0, &[b"\x03", sql.as_bytes()].concat())
}

/// Something that the script of a program handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Start,
    /// The server has greeted the program.
    Connected,
    /// The server has answered the statement that was sent with this name.
    Reply(&'static str),
    /// The timer with this name has expired.
    Timer(&'static str),
    Request,
}

/// What a script can do.
pub(crate) struct EventLoop {
    process: Process,
    speaks_mysql: bool,
    /// The connection on which the script sends its statements.
    connection: Option<Socket>,
    /// The connections on which it has asked to cancel a statement.
    cancellations: Vec<Socket>,
    /// The server's answer to the login.
    greeting: Vec<u8>,
    /// The bytes of the latest message from the server.
    reply: Vec<u8>,
    /// The event that the next message from the server causes.
    awaited: Option<Event>,
    /// The names of the timers that have expired, and that the script has yet to handle.
    expired: Arc<Mutex<VecDeque<&'static str>>>,
}

impl EventLoop {
    /// Starts a program that passes each event to `script`.
    pub(crate) fn start(
        mut script: impl FnMut(&mut EventLoop, Event) + Send + 'static,
    ) -> Box<dyn Driven> {
        Scripted::start::<_, Infallible>(Startup::default(), |process| async move {
            let mut event_loop = EventLoop {
                process: process.clone(),
                speaks_mysql: false,
                connection: None,
                cancellations: Vec::new(),
                greeting: Vec::new(),
                reply: Vec::new(),
                awaited: None,
                expired: Arc::default(),
            };
            let mut event = Event::Start;
            loop {
                script(&mut event_loop, event);
                event = process.wait_for(|| event_loop.next_event()).await;
            }
        })
    }

    fn next_event(&mut self) -> Option<Event> {
        let received = self.connection.as_ref().map(Socket::take_received);
        if let Some(bytes) = received.filter(|bytes| !bytes.is_empty()) {
            if self.greeting.is_empty() {
                self.greeting.clone_from(&bytes);
            }
            self.reply = bytes;
            if let Some(event) = self.awaited.take() {
                return Some(event);
            }
        }
        if self.process.take_request() {
            return Some(Event::Request);
        }
        self.expired.lock().unwrap().pop_front().map(Event::Timer)
    }

    pub(crate) fn connect(&mut self) {
        self.awaited = Some(Event::Connected);
        self.connection = Some(self.open(startup(0, &[])));
    }

    pub(crate) fn connect_to_mysql(&mut self) {
        self.speaks_mysql = true;
        self.awaited = Some(Event::Connected);
        self.connection = Some(self.open(mysql_login()));
    }

    fn open(&self, bytes: Vec<u8>) -> Socket {
        let socket = self.process.connect().unwrap();
        socket.send(bytes);
        socket
    }

    /// Asks the server, on a new connection, to cancel the current statement.
    pub(crate) fn cancel(&mut self) {
        let request = if self.speaks_mysql {
            let id = rowlock_mysql_packets::ANONYMOUS_CONNECTION_ID;
            [mysql_login(), mysql_query(&format!("KILL QUERY {id}"))].concat()
        } else {
            // The key precedes the six bytes of `ReadyForQuery`.
            let key = &self.greeting[self.greeting.len() - 14..][..8];
            packet(&[&80_877_102_u32.to_be_bytes(), key].concat())
        };
        self.cancellations.push(self.open(request));
    }

    pub(crate) fn send(&mut self, name: &'static str, sql: &str) {
        self.awaited = Some(Event::Reply(name));
        let encode = if self.speaks_mysql {
            mysql_query
        } else {
            query
        };
        self.connection.as_ref().unwrap().send(encode(sql));
    }

    /// Closes the connection as a driver does, with PostgreSQL's `Terminate` or MySQL's `COM_QUIT`.
    pub(crate) fn close(&mut self) {
        let message = if self.speaks_mysql {
            mysql_packet(0, b"\x01")
        } else {
            b"X\0\0\0\x04".to_vec()
        };
        self.connection.take().unwrap().send(message);
    }

    pub(crate) fn reply_contains(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.reply).contains(text)
    }

    pub(crate) fn read_monotonic_clock(&mut self) -> Duration {
        self.process.monotonic_clock()
    }

    pub(crate) fn set_timeout(&mut self, name: &'static str, delay: Duration) {
        let timer = self.process.sleep(delay);
        let expired = Arc::clone(&self.expired);
        self.process.spawn(async move {
            timer.await;
            expired.lock().unwrap().push_back(name);
        });
    }

    pub(crate) fn set_interval(&mut self, name: &'static str, period: Duration) {
        let process = self.process.clone();
        let mut timer = process.sleep(period);
        let expired = Arc::clone(&self.expired);
        self.process.spawn(async move {
            loop {
                timer.await;
                timer = process.sleep(period);
                expired.lock().unwrap().push_back(name);
            }
        });
    }

    pub(crate) fn report(&mut self, line: &str) {
        self.process.report(line);
    }

    pub(crate) fn listen(&mut self) {
        self.process.listen(REQUEST);
    }

    pub(crate) fn respond(&mut self) {
        self.process.respond(Response {
            request: REQUEST.into(),
            status: Ok(200),
            location: None,
            body: String::new(),
            content: "".into(),
        });
    }

    pub(crate) fn exit(&mut self, exit: Exit) {
        self.process.exit(exit);
    }
}
