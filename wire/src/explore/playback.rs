//! Serves a program the replies that it got in a counterexample, while the user debugs it.
//!
//! The program has no supervisor then, so it differs from the recorded run in harmless ways. It
//! generates other timestamps and UUIDs, which replace the recorded ones in the replies. Its pool
//! may choose other connections, and test them or prepare statements at other times. So a request
//! is matched with a recorded one by its content, and only the replies to statements keep their
//! recorded order.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;
use std::time::Duration;

use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction};
use rowlock_program::{Activity, ConnectionId, Debugged, Program, ProgramError};

use super::requests::{are_interchangeable, describe_request};
use super::run::Behavior;
use super::tokens::{Token, Tokens};
use crate::{ClientConnection, Demand, Greeting};

/// How long the program must be silent before Rowlock looks at whether it sleeps.
const QUIET_PERIOD: Duration = Duration::from_millis(25);

/// What one process has sent and received in a counterexample.
#[derive(Clone, Debug)]
pub struct Transcript {
    program: Program,
    greeting: Greeting,
    /// Its requests, in the order in which it sent them.
    exchanges: Vec<Exchange>,
    /// The replies, notifications and idle signals that the process received, in order. Successful
    /// replies to [pings and statement preparations](is_routine) are omitted, because those can be
    /// given at any time.
    inputs: VecDeque<Input>,
}

#[derive(Clone, Debug)]
struct Exchange {
    session: usize,
    request: ClientRequest,
    /// The recorded reply, or `None` if the counterexample ends before the request is answered.
    reply: Option<ClientReply>,
    /// The connection on which the debugged program has sent the request, or `None` if it has not
    /// sent it yet.
    sender: Option<ConnectionId>,
}

#[derive(Clone, Debug)]
enum Input {
    /// The reply of the exchange with this index.
    Reply(usize),
    /// Notifications for the idle session with this number. They are in the `report` of the reply.
    Notification(usize, Box<ClientReply>),
    IdleSignal,
}

/// A progress message for a user who debugs a program while Rowlock replays the replies of a
/// counterexample to it. Except in `Listening`, the strings are SQL statements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Rowlock waits for the user to start the program with this shell command.
    Listening(String),
    /// The program has got the reply to this statement.
    Replied(String),
    /// Rowlock has sent the program the idle signal, which asks a worker to shut down.
    ToldIdle,
    /// The program has sent the first statement where the counterexample has the second. They
    /// differ only in their parameters.
    OtherValues(String, String),
    /// The program sleeps instead of sending this statement, which comes next in the
    /// counterexample.
    Awaited(String),
    /// The counterexample ends before the reply to this statement.
    Unanswered(String),
    /// The program has sent the first statement, which is not in the counterexample. The second
    /// statement was expected next.
    Departed(String, String),
    /// The program has closed its connections before it sent this statement of the counterexample.
    EndedEarly(String),
    /// The program has received all recorded replies, and has closed its connections or waits for
    /// more.
    Ended,
}

/// Formats the notice as the rest of a sentence that begins with the name of the process.
impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Notice::Listening(line) => write!(
                f,
                "can be debugged now. Start it in another terminal, with `lldb --` or nothing in \
                 place of `gdb --args` if you prefer:\n\n  {line}\n\nIt gets the replies that it got \
                 in the counterexample. It has real clocks, and can change real files and reach \
                 the network. Press Ctrl-C to stop waiting for it."
            ),
            Notice::Replied(sent) => write!(f, "got the reply to: {sent}"),
            Notice::ToldIdle => f.write_str("was told that it is idle"),
            Notice::OtherValues(sent, recorded) => write!(
                f,
                "sent other values than in the counterexample, and gets the recorded reply anyway\n  \
                 sent:     {sent}\n  recorded: {recorded}"
            ),
            Notice::Awaited(recorded) => write!(
                f,
                "is waiting, but in the counterexample it went on, perhaps after a timer, with: {recorded}"
            ),
            Notice::Unanswered(sent) => {
                write!(
                    f,
                    "gets no reply, because the counterexample ends before: {sent}"
                )
            }
            Notice::Departed(sent, recorded) => write!(
                f,
                "departed from the counterexample, so it is disconnected. The cause may be that its \
                 clocks and random numbers are real now, and that no pause has made time pass.\n  \
                 sent:     {sent}\n  recorded: {recorded}"
            ),
            Notice::EndedEarly(recorded) => write!(
                f,
                "departed from the counterexample: it disconnected before it had sent: {recorded}"
            ),
            Notice::Ended => f.write_str("has got all its replies, so Rowlock stops serving it"),
        }
    }
}

/// Returns whether a request only prepares a statement or tests a connection. A connection pool
/// sends such requests at times that depend on its clock, so they need not come in the recorded
/// order.
fn is_routine(request: &ClientRequest) -> bool {
    match request {
        ClientRequest::Query(sql) => sql.trim().is_empty(),
        ClientRequest::Extended(step, _) => {
            matches!(step.action, ExtendedAction::Describe | ExtendedAction::Sync)
        }
    }
}

impl Exchange {
    /// Returns the recorded reply if the request only prepares a statement or tests a connection,
    /// and has succeeded. Such a reply can be given at any time and any number of times.
    fn routine_reply(&self) -> Option<&ClientReply> {
        let reply = self.reply.as_ref()?;
        (is_routine(&self.request) && reply.response.error().is_none()).then_some(reply)
    }
}

impl Transcript {
    pub(super) fn new(program: Program, greeting: Greeting) -> Transcript {
        Transcript {
            program,
            greeting,
            exchanges: Vec::new(),
            inputs: VecDeque::new(),
        }
    }

    /// Adds the reply to the outstanding request of a session.
    pub(super) fn add_reply(&mut self, session: usize, reply: &ClientReply) {
        let at = self.exchanges.iter().rposition(|e| e.session == session);
        let at = at.expect("a reply follows a request");
        self.exchanges[at].reply = Some(reply.clone());
        if self.exchanges[at].routine_reply().is_none() {
            self.inputs.push_back(Input::Reply(at));
        }
    }

    pub(super) fn add_notification(&mut self, session: usize, reply: &ClientReply) {
        self.inputs
            .push_back(Input::Notification(session, Box::new(reply.clone())));
    }

    /// Adds what the process did after its last input: its new requests, and whether it received
    /// the idle signal.
    pub(super) fn add_behavior(&mut self, behavior: &Behavior) {
        self.inputs
            .extend(behavior.is_told_idle.then_some(Input::IdleSignal));
        for (session, request) in &behavior.requests {
            self.exchanges.push(Exchange {
                session: *session,
                request: request.clone(),
                reply: None,
                sender: None,
            });
        }
    }

    /// Returns the index of the recorded exchange that matches a `request` of the debugged program,
    /// among those that have not been matched yet. `previous` is the exchange that matched the last
    /// request on the same connection. The exchange that follows it in the recorded session is
    /// preferred.
    fn find(&self, request: &ClientRequest, previous: Option<usize>) -> Option<usize> {
        let fits = |at: &usize| {
            let exchange = &self.exchanges[*at];
            exchange.sender.is_none() && are_interchangeable(&exchange.request, request)
        };
        let next_in_session = previous.and_then(|previous| {
            let session = self.exchanges[previous].session;
            let mut later = previous + 1..self.exchanges.len();
            later.find(|at| self.exchanges[*at].session == session)
        });
        if let Some(at) = next_in_session.filter(fits) {
            return Some(at);
        }
        let candidates = (0..self.exchanges.len()).filter(fits);
        let candidates = candidates.filter(|at| self.exchanges[*at].routine_reply().is_none());
        // If a ping or a preparation has succeeded anywhere in the recording, return `None`, so
        // that the caller uses that reply and not one that has failed or is missing.
        let has_stand_in = self.routine_reply(request).is_some();
        let has_other_values =
            |at: &usize| self.exchanges[*at].request.masked() != request.masked();
        candidates
            .min_by_key(has_other_values)
            .filter(|_| !has_stand_in)
    }

    fn routine_reply(&self, request: &ClientRequest) -> Option<&ClientReply> {
        let exchanges = self.exchanges.iter();
        let mut alike = exchanges.filter(|e| are_interchangeable(&e.request, request));
        alike.find_map(Exchange::routine_reply)
    }

    /// Returns the next exchange that has a reply, and whose request the program has yet to send.
    fn awaited(&self) -> Option<&Exchange> {
        self.inputs.iter().find_map(|input| match input {
            Input::Reply(at) => Some(&self.exchanges[*at]).filter(|e| e.sender.is_none()),
            Input::Notification(..) | Input::IdleSignal => None,
        })
    }

    /// Waits for the user to start the program, and replays the recorded replies to it. Progress is
    /// reported to `tell`. Stops when the program has reached the end of the transcript or has sent
    /// a statement that is not in it, or when `must_stop` returns true.
    ///
    /// Returns false at once if the program is a forked function or an HTTP server, which the user
    /// cannot start.
    ///
    /// # Errors
    /// Fails if a socket or a pipe cannot be used.
    pub fn serve(
        self,
        tell: &mut dyn FnMut(Notice),
        must_stop: &dyn Fn() -> bool,
    ) -> Result<bool, ProgramError> {
        let Some(program) = Debugged::listen(&self.program)? else {
            return Ok(false);
        };
        tell(Notice::Listening(program.command_line().to_owned()));
        let mut playback = Playback {
            transcript: self,
            program,
            tell,
            links: BTreeMap::new(),
            sessions: BTreeMap::new(),
            tokens: HashMap::new(),
            has_said_what_is_awaited: false,
            has_ended: false,
        };
        let mut was_asleep = false;
        while !must_stop() && !playback.has_ended {
            let activities = playback.program.poll(QUIET_PERIOD)?;
            let is_quiet = activities.is_empty();
            let has_acted = playback.receive(activities);
            let is_asleep = is_quiet && !has_acted && playback.is_asleep();
            if is_asleep && was_asleep {
                playback.react_to_sleep()?;
            }
            was_asleep = is_asleep && !was_asleep;
            if let Some(notice) = playback.ending() {
                // A program may disconnect before it waits for the signal.
                playback.program.send_idle_signal()?;
                (playback.tell)(notice);
                break;
            }
        }
        Ok(true)
    }
}

/// One connection of the debugged program.
struct Link {
    connection: Box<dyn ClientConnection>,
    /// The index of the recorded exchange that a request on this connection has last matched.
    exchange: Option<usize>,
}

struct Playback<'a> {
    /// The recording that is being replayed. Inputs are removed from it as the program receives
    /// them.
    transcript: Transcript,
    program: Debugged,
    tell: &'a mut dyn FnMut(Notice),
    links: BTreeMap<ConnectionId, Link>,
    /// For each recorded session, the connection of the debugged program that has last sent one of
    /// its requests.
    sessions: BTreeMap<usize, ConnectionId>,
    /// The timestamp or UUID that the program has sent in place of each recorded one.
    tokens: HashMap<Token, Token>,
    has_said_what_is_awaited: bool,
    has_ended: bool,
}

impl Playback<'_> {
    /// Replaces the recorded timestamps and UUIDs by those of the debugged program.
    fn translate<T: Tokens>(&self, recorded: &T) -> T {
        recorded.map_tokens(&mut |token| *self.tokens.get(&token).unwrap_or(&token))
    }

    fn describe(&self, request: &ClientRequest) -> String {
        let text = describe_request(&self.translate(request));
        Vec::from_iter(text.split_whitespace()).join(" ")
    }

    /// Processes the program's new connections, bytes and disconnects, and sends it all replies and
    /// notifications that are due. Returns whether any request was read or anything was sent.
    fn receive(&mut self, activities: Vec<Activity>) -> bool {
        let mut closed = Vec::new();
        for activity in activities {
            match activity {
                Activity::Connected(id) => {
                    let link = Link {
                        connection: self.transcript.greeting.accept(),
                        exchange: None,
                    };
                    self.links.insert(id, link);
                }
                Activity::Data(id, bytes) => {
                    if let Some(link) = self.links.get_mut(&id) {
                        link.connection.receive(&bytes);
                    }
                }
                Activity::Closed(id) => closed.push(id),
                Activity::Responded(_) | Activity::Exited(_) => {}
            }
        }
        let mut has_acted = false;
        while !self.has_ended && (self.read_requests() | self.send_next_input()) {
            has_acted = true;
        }
        self.links.retain(|id, _| !closed.contains(id));
        has_acted
    }

    /// Reads at most one request from each connection, and sends the connection's pending output to
    /// the program. Returns whether there was any request or output.
    fn read_requests(&mut self) -> bool {
        let mut has_acted = false;
        for id in Vec::from_iter(self.links.keys().copied()) {
            let link = self.links.get_mut(&id).expect("it has just been listed");
            let demand = link.connection.poll();
            let output = link.connection.take_output();
            has_acted |= demand.is_some() || !output.is_empty();
            self.program.send(id, &output);
            match demand {
                Some(Demand::Request(request)) => self.match_request(id, &request),
                Some(Demand::Close | Demand::Cancel { .. }) => {
                    self.program.close(id);
                    self.links.remove(&id);
                }
                Some(Demand::Unsupported(..)) | None => {}
            }
        }
        has_acted
    }

    fn match_request(&mut self, id: ConnectionId, request: &ClientRequest) {
        let found = self.transcript.find(request, self.links[&id].exchange);
        let Some(at) = found else {
            let sent = self.describe(request);
            if let Some(reply) = self.transcript.routine_reply(request).cloned() {
                self.reply(id, &reply);
            } else if let Some(awaited) = self.transcript.awaited() {
                let recorded = self.describe(&awaited.request);
                (self.tell)(Notice::Departed(sent, recorded));
                self.has_ended = true;
            } else {
                (self.tell)(Notice::Unanswered(sent));
            }
            return;
        };
        self.transcript.exchanges[at].sender = Some(id);
        self.links
            .entry(id)
            .and_modify(|link| link.exchange = Some(at));
        let exchange = self.transcript.exchanges[at].clone();
        self.sessions.insert(exchange.session, id);
        if exchange.request.masked() == request.masked() {
            let pairs = exchange.request.tokens().into_iter().zip(request.tokens());
            self.tokens.extend(pairs);
        } else {
            let notice =
                Notice::OtherValues(self.describe(request), self.describe(&exchange.request));
            (self.tell)(notice);
        }
        if let Some(reply) = exchange.routine_reply() {
            self.reply(id, reply);
        } else if exchange.reply.is_none() {
            let sent = self.describe(request);
            (self.tell)(Notice::Unanswered(sent));
        }
    }

    fn reply(&mut self, id: ConnectionId, recorded: &ClientReply) {
        let reply = self.translate(recorded);
        if let Some(link) = self.links.get_mut(&id) {
            link.connection.complete(&reply);
        }
    }

    /// Gives the program its next recorded reply or notification. Returns `false` if the program
    /// has not yet sent the request that the reply answers, or if the next input is the idle signal
    /// or there is none.
    fn send_next_input(&mut self) -> bool {
        match self.transcript.inputs.front().cloned() {
            Some(Input::Reply(at)) => {
                let exchange = self.transcript.exchanges[at].clone();
                let Some((id, reply)) = exchange.sender.zip(exchange.reply) else {
                    return false;
                };
                self.reply(id, &reply);
                let sent = self.describe(&exchange.request);
                (self.tell)(Notice::Replied(sent));
            }
            Some(Input::Notification(session, recorded)) => {
                let reply = self.translate(&*recorded);
                let id = self.sessions.get(&session);
                if let Some(link) = id.and_then(|id| self.links.get_mut(id)) {
                    link.connection.wake_listener(&reply);
                }
            }
            Some(Input::IdleSignal) | None => return false,
        }
        self.transcript.inputs.pop_front();
        self.has_said_what_is_awaited = false;
        true
    }

    /// Returns whether the program sleeps at a point at which Rowlock must react, by sending the
    /// idle signal, telling the user which statement it expects, or ending the replay.
    fn is_asleep(&self) -> bool {
        let has_started = !self.links.is_empty() || !self.sessions.is_empty();
        match self.transcript.inputs.front() {
            Some(Input::IdleSignal) => self.program.is_asleep(),
            Some(_) => has_started && !self.has_said_what_is_awaited && self.program.is_asleep(),
            None => !self.sessions.is_empty() && self.program.is_asleep(),
        }
    }

    fn react_to_sleep(&mut self) -> Result<(), ProgramError> {
        if let Some(Input::IdleSignal) = self.transcript.inputs.front() {
            if self.program.send_idle_signal()? {
                self.transcript.inputs.pop_front();
                (self.tell)(Notice::ToldIdle);
            }
        } else if let Some(awaited) = self.transcript.awaited() {
            let recorded = self.describe(&awaited.request);
            (self.tell)(Notice::Awaited(recorded));
            self.has_said_what_is_awaited = true;
        } else {
            (self.tell)(Notice::Ended);
            self.has_ended = true;
        }
        Ok(())
    }

    /// Returns how the run has ended, if the program has disconnected and is not expected to come back.
    fn ending(&self) -> Option<Notice> {
        if self.has_ended || !self.links.is_empty() || self.sessions.is_empty() {
            return None;
        }
        match self.transcript.awaited() {
            Some(awaited) if self.sessions.contains_key(&awaited.session) => {
                Some(Notice::EndedEarly(self.describe(&awaited.request)))
            }
            Some(_) => None,
            None => Some(Notice::Ended),
        }
    }
}
