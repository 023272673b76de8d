//! A program that runs in memory, with which the driver and the search are tested without a process.
//!
//! Like a Node.js program, it has an event loop that shows only its first timer, and that handles a
//! reply before the timers that are overdue.

use std::fmt;
use std::time::Duration;

use rowlock_model::http::Response;
use rowlock_program::driver::{Clock, Driven, Input, Reaction};
use rowlock_program::{Activity, ConnectionId, Exit, Instance, ProgramError, ServerState};

use crate::support::{query, startup};

/// The title of the one request that a scripted HTTP server gets.
pub(crate) const REQUEST: &str = "POST /view";

/// The only connection of a scripted program.
const CONNECTION: ConnectionId = ConnectionId(0);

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
        self.activities.push(Activity::Connected(CONNECTION));
        self.activities
            .push(Activity::Data(CONNECTION, startup(0, &[])));
    }

    pub(crate) fn send(&mut self, name: &'static str, sql: &str) {
        self.awaited = Some(Event::Reply(name));
        self.activities.push(Activity::Data(CONNECTION, query(sql)));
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
            Input::Send(_, bytes) => {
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
            Input::Close(_) => {}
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
