//! A program that runs in memory, with which the driver and the search are tested without a process.
//!
//! Like a Node.js program, it has an event loop that shows only its first timer, and that handles a
//! reply before the timers that are overdue.

use std::fmt;
use std::time::Duration;

use rowlock_model::http::{Request, Response};
use rowlock_program::driver::{Clock, Driven, Input, Reaction};
use rowlock_program::{Activity, ConnectionId, Exit, Instance, Program, ProgramError, ServerState};

use crate::support::{packet, query, startup};

/// The title of the one request that a scripted HTTP server gets.
pub(crate) const REQUEST: &str = "POST /view";

/// The connection on which a scripted program sends its statements.
const CONNECTION: ConnectionId = ConnectionId(0);

/// Returns the HTTP server that `start` starts, which gets the one request [`REQUEST`].
pub(crate) fn server(start: fn() -> Box<dyn Driven>) -> Program {
    let request = Request {
        title: REQUEST.into(),
        method: "POST".to_owned(),
        path: "/view".to_owned(),
        headers: Vec::new(),
        body: String::new(),
    };
    Program::in_memory(start).serving(&[request])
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

struct Timer {
    name: &'static str,
    due: Duration,
    period: Option<Duration>,
}

/// What a script can do.
#[derive(Default)]
pub(crate) struct EventLoop {
    elapsed: Duration,
    has_read_clock: bool,
    speaks_mysql: bool,
    /// The server's answer to the login.
    greeting: Vec<u8>,
    cancellations: u32,
    timers: Vec<Timer>,
    /// The bytes of the latest message from the server.
    reply: Vec<u8>,
    /// The event that the next message from the server causes.
    awaited: Option<Event>,
    activities: Vec<Activity>,
    reports: Vec<String>,
    server: Option<ServerState>,
}

impl EventLoop {
    pub(crate) fn connect(&mut self) {
        self.awaited = Some(Event::Connected);
        self.open(CONNECTION, startup(0, &[]));
    }

    pub(crate) fn connect_to_mysql(&mut self) {
        self.speaks_mysql = true;
        self.awaited = Some(Event::Connected);
        self.open(CONNECTION, mysql_login());
    }

    fn open(&mut self, id: ConnectionId, bytes: Vec<u8>) {
        self.activities.push(Activity::Connected(id));
        self.activities.push(Activity::Data(id, bytes));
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
        self.cancellations += 1;
        self.open(ConnectionId(CONNECTION.0 + self.cancellations), request);
    }

    pub(crate) fn send(&mut self, name: &'static str, sql: &str) {
        self.awaited = Some(Event::Reply(name));
        let encode = if self.speaks_mysql {
            mysql_query
        } else {
            query
        };
        self.activities
            .push(Activity::Data(CONNECTION, encode(sql)));
    }

    /// Closes the connection as a driver does, with PostgreSQL's `Terminate` or MySQL's `COM_QUIT`.
    pub(crate) fn close(&mut self) {
        let message = if self.speaks_mysql {
            mysql_packet(0, b"\x01")
        } else {
            b"X\0\0\0\x04".to_vec()
        };
        self.activities.push(Activity::Data(CONNECTION, message));
        self.activities.push(Activity::Closed(CONNECTION));
    }

    pub(crate) fn reply_contains(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.reply).contains(text)
    }

    pub(crate) fn read_monotonic_clock(&mut self) -> Duration {
        self.has_read_clock = true;
        self.elapsed
    }

    pub(crate) fn set_timeout(&mut self, name: &'static str, delay: Duration) {
        self.timers.push(Timer {
            name,
            due: self.elapsed + delay,
            period: None,
        });
    }

    pub(crate) fn set_interval(&mut self, name: &'static str, period: Duration) {
        self.timers.push(Timer {
            name,
            due: self.elapsed + period,
            period: Some(period),
        });
    }

    pub(crate) fn report(&mut self, line: &str) {
        self.reports.push(line.to_owned());
    }

    pub(crate) fn listen(&mut self) {
        self.server = Some(ServerState {
            is_listening: true,
            unsent: vec![REQUEST.into()],
            ..ServerState::default()
        });
    }

    pub(crate) fn respond(&mut self) {
        self.server.as_mut().unwrap().in_progress.clear();
        self.activities.push(Activity::Responded(Response {
            request: REQUEST.into(),
            status: Ok(200),
            location: None,
            body: String::new(),
            content: "".into(),
        }));
    }

    pub(crate) fn exit(&mut self, exit: Exit) {
        self.timers.clear();
        self.awaited = None;
        self.activities.push(Activity::Closed(CONNECTION));
        self.activities.push(Activity::Exited(exit));
    }

    fn next_timer(&self) -> Option<Duration> {
        self.timers.iter().map(|timer| timer.due).min()
    }

    /// Removes the first timer if it is due, or sets it again if it is periodic. Returns its name.
    fn take_due_timer(&mut self) -> Option<&'static str> {
        let due = self.next_timer().filter(|due| *due <= self.elapsed)?;
        let at = self.timers.iter().position(|timer| timer.due == due)?;
        let Timer { name, period, .. } = self.timers.remove(at);
        if let Some(period) = period {
            self.set_interval(name, period);
        }
        Some(name)
    }
}

type Script = Box<dyn FnMut(&mut EventLoop, Event) + Send>;

pub(crate) struct Scripted {
    event_loop: EventLoop,
    script: Script,
}

impl fmt::Debug for Scripted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scripted").finish_non_exhaustive()
    }
}

impl Scripted {
    pub(crate) fn start(
        script: impl FnMut(&mut EventLoop, Event) + Send + 'static,
    ) -> Box<dyn Driven> {
        let mut program = Scripted {
            event_loop: EventLoop::default(),
            script: Box::new(script),
        };
        program.handle(Event::Start);
        Box::new(program)
    }

    fn handle(&mut self, event: Event) {
        (self.script)(&mut self.event_loop, event);
    }
}

impl Driven for Scripted {
    fn give(&mut self, input: Input<'_>) {
        let event_loop = &mut self.event_loop;
        match input {
            Input::Send(CONNECTION, bytes) => {
                if event_loop.greeting.is_empty() {
                    event_loop.greeting = bytes.to_vec();
                }
                event_loop.reply = bytes.to_vec();
                if let Some(event) = event_loop.awaited.take() {
                    self.handle(event);
                }
            }
            Input::Request(_) => {
                let server = event_loop.server.as_mut().unwrap();
                server.in_progress = std::mem::take(&mut server.unsent);
                server.sent += 1;
                self.handle(Event::Request);
            }
            Input::Timer => {
                event_loop.elapsed = event_loop.elapsed.max(event_loop.next_timer().unwrap());
            }
            Input::Stop => event_loop.exit(Exit::Success),
            Input::Send(..) | Input::Close(_) => {}
            Input::Response(..) | Input::Proceed(_) => unreachable!("no script asks for {input:?}"),
        }
        while let Some(name) = self.event_loop.take_due_timer() {
            self.handle(Event::Timer(name));
        }
    }

    fn react(&mut self) -> Result<Reaction, ProgramError> {
        Ok(Reaction {
            activities: std::mem::take(&mut self.event_loop.activities),
            events: std::mem::take(&mut self.event_loop.reports),
            is_idle: true,
            ..Reaction::default()
        })
    }

    fn await_change(&mut self) -> Result<Duration, ProgramError> {
        // Nothing can change, so no real time needs to pass.
        Ok(Duration::from_millis(5))
    }

    fn clock(&self) -> Clock {
        Clock {
            elapsed: self.event_loop.elapsed,
            next_timer: self.event_loop.next_timer(),
        }
    }

    fn set_elapsed(&mut self, elapsed: Duration) {
        self.event_loop.elapsed = self.event_loop.elapsed.max(elapsed);
    }

    fn take_monotonic_clock_read(&mut self) -> bool {
        std::mem::take(&mut self.event_loop.has_read_clock)
    }

    fn server_state(&self) -> Option<ServerState> {
        self.event_loop.server.clone()
    }

    fn instance(&self) -> Option<&Instance> {
        None
    }

    fn instance_mut(&mut self) -> Option<&mut Instance> {
        None
    }
}
