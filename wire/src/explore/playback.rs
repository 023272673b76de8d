//! Serves a program the replies that it has got in a counterexample, while the user debugs it.
//!
//! The program has no supervisor then, so it differs from the recorded run in harmless ways. It generates
//! other timestamps and UUIDs, which replace the recorded ones in the replies. Its pool may choose other
//! connections, and test them or prepare statements at other times. So a request is matched with a recorded
//! one by its content, and only the replies to statements keep their recorded order.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;
use std::time::Duration;

use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction};
use rowlock_program::{Activity, ConnectionId, Debugged, Program, ProgramError};

use super::recording::{are_interchangeable, describe_request};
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
    /// Its inputs in the order in which it got them, without the replies that [need no order](is_routine).
    inputs: VecDeque<Input>,
}

#[derive(Clone, Debug)]
struct Exchange {
    session: usize,
    request: ClientRequest,
    /// `None` if the counterexample ends first.
    reply: Option<ClientReply>,
    /// The connection on which the debugged program has sent the request.
    sender: Option<ConnectionId>,
}

#[derive(Clone, Debug)]
enum Input {
    /// The reply of the exchange with this index.
    Reply(usize),
    /// The notifications in the report of this reply, on an idle session.
    Notification(usize, Box<ClientReply>),
    IdleSignal,
}

/// Something that the user is told while a program is served. The texts are statements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Rowlock waits for the program, which this line for a shell starts.
    Listening(String),
    /// The program has got the reply to this statement.
    Replied(String),
    /// It has been told that it is idle.
    ToldIdle,
    /// It has sent the first statement in place of the second, which differs only in its parameters.
    OtherValues(String, String),
    /// It sleeps instead of sending this statement, which the recording has next.
    Awaited(String),
    /// The counterexample ends before the reply to this statement.
    Unanswered(String),
    /// It has sent the first statement, which the recording does not have. That has the second one next.
    Departed(String, String),
    /// It has closed its connections before it sent this statement.
    EndedEarly(String),
    /// It has got all its replies, and has closed its connections or waits for more.
    Ended,
}

/// The predicate of a sentence whose subject is the process.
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

/// Returns whether a request only prepares a statement or tests a connection. A pool sends those at times
/// that depend on its clock.
fn is_routine(request: &ClientRequest) -> bool {
    match request {
        ClientRequest::Query(sql) => sql.trim().is_empty(),
        ClientRequest::Extended(step, _) => {
            matches!(step.action, ExtendedAction::Describe | ExtendedAction::Sync)
        }
    }
}

impl Exchange {
    /// Returns the reply if it can be given at any time and any number of times.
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

    /// Adds the reaction to the last input.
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

    /// Returns the exchange that a request stands for, if it has not been sent yet. `previous` is that of
    /// the last request on its connection.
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
        // A request that has failed or was never answered may also have had an ordinary reply.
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

    /// Serves one run of the program, which the user starts, until it has reached the end of the transcript
    /// or departed from it, or until `must_stop` returns true. Returns false at once if the program is a forked
    /// function or an HTTP server, which the user cannot start.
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
    /// The exchange of its latest request that has one.
    exchange: Option<usize>,
}

struct Playback<'a> {
    /// Its inputs are those that the program has yet to get.
    transcript: Transcript,
    program: Debugged,
    tell: &'a mut dyn FnMut(Notice),
    links: BTreeMap<ConnectionId, Link>,
    /// The connection that has last stood for each recorded session.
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

    /// Processes what the program has done, and sends all that is due. Returns whether that was anything.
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

    /// Takes one request from each connection, and sends its output. Returns whether there was either.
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

    /// Gives the program its next reply or notification, if it is ready for that. Returns whether it was.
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

    /// Returns whether the program sleeps, at a point at which that calls for a reaction.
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
