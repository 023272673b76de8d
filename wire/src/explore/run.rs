//! One run of a program, advanced from one reply to the next.
//!
//! Bytes are sent only while the program is idle, and to one connection at a time. Its behavior
//! then does not depend on how fast Rowlock or the program runs.

mod backend;
mod deferred;
mod episodes;
mod local_names;
mod timers;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use rowlock_engine::limits::count_work;
use rowlock_engine::protocol::{ClientReply, ClientRequest};
use rowlock_model::Dialect;
use rowlock_model::call_stack::CallStack;
use rowlock_model::http::Response;
use rowlock_model::program::Supervision;
use rowlock_program::driver::{Driven, Input, Reaction};
use rowlock_program::{
    Activity, Admission, Call, ConnectionId, Ending, Environment, Exit, Files, GoWrite, Instance,
    Program, Templates,
};
use rowlock_testbed::programs::{MissedPolls, Reply};

use self::deferred::Deferred;
use self::local_names::LocalNames;
pub(super) use self::timers::{Waking, last_silent_timer};
use super::calls::{Exchange, RecordedCall};
use super::clock::real_time_micros;
use super::requests::{hash_of, listens, results, sql_of, timeless};
use super::stop::{ProgramLimits, Stop};
use super::supervision::Denials;
use super::symbols::Bindings;
use super::tokens::Tokens;
use super::virtual_clock::VirtualClock;
use crate::{ClientConnection, Demand, Greeting};

/// The nominal duration of starting a program. Rowlock's own tests measure time limits with a clock
/// that counts work instead of real time, and each start advances it by this much. See
/// [`count_work`].
pub const START_WORK: Duration = Duration::from_millis(20);

/// The actions of a program between two replies.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Behavior {
    /// The SQL dialect of the program's statements.
    pub(super) dialect: Dialect,
    /// The new requests, in ascending order of session. Sessions are numbered by their first
    /// request, so a connection that a pool opens but never uses is not part of the model.
    pub(super) requests: Vec<(usize, ClientRequest)>,
    /// The call stack of each of `requests` with its session, if the program logs call stacks.
    pub(super) stacks: Vec<(usize, CallStack)>,
    /// The write that has sent each of `requests` with its session, if the program is written in Go.
    pub(super) go_writes: Vec<(usize, GoWrite)>,
    /// The new calls to HTTP services.
    pub(super) calls: Vec<RecordedCall>,
    /// The sessions whose outstanding request the program has asked the server to cancel, in
    /// ascending order.
    pub(super) canceled: Vec<usize>,
    /// The sessions that were closed, unless the program exits in this step.
    pub(super) closed: Vec<usize>,
    /// How the sessions end when the program exits in this step. A session that is missing is left open. The
    /// endings matter only to the check for leaks. Runs are not compared by them, because a driver's background
    /// thread may close a connection in one run, and be too late for that in another.
    pub(super) endings: BTreeMap<usize, Ending>,
    /// How the program ended, once all its requests have been answered.
    pub(super) exit: Option<Exit>,
    /// The HTTP responses that were completed, in sorted order.
    pub(super) responses: Vec<Response>,
    /// The HTTP requests that can be sent to the program next, each by its title, such as
    /// `POST /orders`.
    pub(super) arrivals: Vec<Arc<str>>,
    /// Whether an HTTP request has arrived, in this step or an earlier one.
    pub(super) has_received_request: bool,
    /// Whether the program is an HTTP server that waits for a request and has none in progress.
    pub(super) is_between_requests: bool,
    /// Whether the program is an HTTP server that is stopped after its last response, although one
    /// of its timers would make it do more work.
    pub(super) drops_work: bool,
    /// Whether the program is an HTTP server that closes a connection in a timer, so soon after its
    /// last response that the close counts as a part of the request. It may be that of a pool instead.
    pub(super) closes_after_response: bool,
    /// Whether the program still had a timer when Rowlock stopped following its sleep, so that it
    /// may do more work later than the search has looked.
    pub(super) leaves_timer: bool,
    /// Whether a timer has expired late, because the clock has jumped over silent ticks.
    pub(super) has_late_timer: bool,
    /// Whether a timer of a few milliseconds has fired at once, in this step or an earlier one.
    pub(super) has_short_timer: bool,
    /// Whether the program has received the idle signal, which asks a worker to shut down. The
    /// other fields include its reaction to the signal.
    pub(super) is_told_idle: bool,
    /// Whether the program counts as idle without sleeping, because it only repeats its poll to
    /// [catch up](backlog) on timer ticks that it has missed.
    pub(super) is_catching_up: bool,
    /// What the program has printed to standard output and standard error in this step, for
    /// reports.
    pub(super) output: String,
    /// Everything that the program has printed to standard output since its start, if it has
    /// exited, and otherwise empty. Before the exit, the text would depend on buffering, and could
    /// contain generated values that have no placeholder yet.
    pub(super) stdout: Arc<str>,
    /// The events that the program has reported to Rowlock, such as `job 7 handled`.
    pub(super) events: Vec<Arc<str>>,
    pub(super) waking: Waking,
    /// The number of timers that expired without any visible effect during the sleep before this
    /// step.
    pub(super) silent_timers: u32,
    /// The time of the last of those timers, in microseconds since the start of the sleep. A slow
    /// reply can arrive then, so timers beyond the longest allowed pause do not count.
    pub(super) last_silent_timer: Option<i64>,
    /// Whether the program read its virtual wall clock in this step.
    pub(super) has_read_clock: bool,
    /// Whether the program read its virtual monotonic clock in this step.
    pub(super) has_read_monotonic_clock: bool,
    /// The time until the program's next timer is due, in microseconds. That timer may turn out to
    /// have no visible effect.
    pub(super) next_timer: Option<i64>,
    /// How long the program was idle without waiting for the database.
    pub(super) slept: Duration,
}

impl Behavior {
    /// Returns whether the program must run again with a stack logger to locate its requests.
    pub(super) fn needs_stack_logger(&self) -> bool {
        self.go_writes.is_empty()
    }

    /// Returns the call stack of the request of `session` as far as it is known without a stack logger:
    /// from the write of a Go program, or else from a comment in the statement.
    pub(super) fn unlogged_stack(&self, session: usize, program: &Program) -> CallStack {
        let Some((sql, write)) = self.sent_by(session) else {
            return CallStack::new();
        };
        write
            .map(|write| write.call_stack(sql, self.dialect))
            .filter(|stack| !stack.is_empty())
            .unwrap_or_else(|| program.stack_in_comment(sql))
    }

    /// Returns the text of the request of `session`, and the write that has sent it if the program is in Go.
    pub(super) fn sent_by(&self, session: usize) -> Option<(&str, Option<&GoWrite>)> {
        let (_, request) = self.requests.iter().find(|(at, _)| *at == session)?;
        let write = self.go_writes.iter().find(|(at, _)| *at == session);
        Some((sql_of(request), write.map(|(_, write)| write)))
    }

    /// Returns the behavior of a program that does nothing.
    pub(super) fn empty(dialect: Dialect) -> Behavior {
        Behavior {
            dialect,
            requests: Vec::new(),
            stacks: Vec::new(),
            go_writes: Vec::new(),
            calls: Vec::new(),
            canceled: Vec::new(),
            closed: Vec::new(),
            endings: BTreeMap::new(),
            exit: None,
            responses: Vec::new(),
            arrivals: Vec::new(),
            has_received_request: false,
            is_between_requests: false,
            drops_work: false,
            closes_after_response: false,
            leaves_timer: false,
            has_late_timer: false,
            has_short_timer: false,
            is_told_idle: false,
            is_catching_up: false,
            output: String::new(),
            stdout: Arc::default(),
            events: Vec::new(),
            waking: Waking::default(),
            silent_timers: 0,
            last_silent_timer: None,
            has_read_clock: false,
            has_read_monotonic_clock: false,
            next_timer: None,
            slept: Duration::ZERO,
        }
    }

    /// Returns whether the program has exited unsuccessfully or responded with a server error.
    pub(super) fn has_failed(&self) -> bool {
        has_failed(self.exit.as_ref(), &self.responses)
    }
}

fn has_failed(exit: Option<&Exit>, responses: &[Response]) -> bool {
    exit.is_some_and(|exit| *exit != Exit::Success)
        || responses.iter().any(|r| r.failure().is_some())
}

/// One connection of the program.
struct Link {
    connection: Box<dyn ClientConnection>,
    session: Option<usize>,
    /// A request that has not been reported in a [`Behavior`] yet.
    new_request: Option<ClientRequest>,
    awaits_reply: bool,
    /// Whether the program has canceled the outstanding request, and that has not been reported in a
    /// [`Behavior`] yet.
    is_canceled: bool,
    /// Whether the program had already sent further requests when it canceled one. A cancellation that
    /// comes too late for one request of such a pipeline can hit the next.
    cancels_pipeline: bool,
    /// Whether the connection ends once the messages received so far have been processed.
    is_ending: bool,
    /// Whether the connection gets no answer until an outage is over.
    is_postponed: bool,
}

/// What Rowlock does once a program has no request outstanding and would sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WhenIdle {
    /// Sends the idle signal, which asks a worker to shut down, if the program waits for it. That
    /// is part of the step that has left the program idle, so it takes no simulated time, and no
    /// pause can come before it. A program that only repeats its poll to [catch up](backlog) on
    /// missed timer ticks gets the signal too.
    Tell,
    /// Sends no idle signal, and lets the program sleep.
    Sleep,
    /// Sends no idle signal, and ends the step at once, even if the program has no timer and waits
    /// only for that signal.
    Return,
}

/// Where the process of a run comes from.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// The program is started with these files, which may be the real ones.
    New(&'a Files),
    /// The program has private files, and is copied from one of these templates if possible.
    Templates(&'a Templates),
}

/// A running program with its connections.
pub(super) struct Run {
    program: Box<dyn Driven>,
    greeting: Greeting,
    denials: Denials,
    /// The seed of the program's random numbers, or `None` if it gets real ones.
    seed: Option<u64>,
    /// The number of operations, such as network connections, that the supervisor had denied when
    /// the program was last idle.
    known_denials: usize,
    links: BTreeMap<ConnectionId, Link>,
    sessions: usize,
    /// The program's calls to HTTP services that have not been reported in a [`Behavior`] yet.
    new_calls: Vec<(ConnectionId, Call)>,
    /// The program's calls to HTTP services that have been reported in a `Behavior`, indexed by
    /// their numbers. An entry becomes `None` when the call gets its response.
    calls: Vec<Option<(ConnectionId, RecordedCall)>>,
    closed: Vec<usize>,
    /// The sessions of `closed`, each with its connection, and with whether the driver has sent a goodbye.
    ended: Vec<(usize, ConnectionId, bool)>,
    responses: Vec<Response>,
    /// Whether the program is an HTTP server that was stopped after its last response.
    is_stopped: bool,
    exit: Option<Exit>,
    names: LocalNames,
    events: Vec<Arc<str>>,
    /// Whether the program has sent `LISTEN`.
    listens: bool,
    /// Whether a fault may have left the program without anything that could wake it. The program
    /// then counts as asleep instead of hung, so that its jobs show the consequence.
    pub(super) may_be_stalled: bool,
    /// The program's virtual wall clock, or `None` if the program has the real clocks.
    pub(super) clock: Option<VirtualClock>,
    has_read_clock: bool,
    deferred: Deferred,
    missed_polls: MissedPolls,
    /// Whether every attempt to cancel a statement has no effect, as if it came too late.
    pub(super) ignores_cancels: bool,
    /// Whether the program has made such an attempt.
    pub(super) has_ignored_cancel: bool,
    pub(super) when_idle: WhenIdle,
    active_since: i64,
    /// The ranges of time in which the program may have read its wall clock, in microseconds since
    /// 1970. They are used to recognize the timestamps that it has computed from that clock.
    pub(super) active: Vec<RangeInclusive<i64>>,
    pub(super) bindings: Bindings,
}

impl Run {
    /// Starts a program, with a virtual clock and a seed if they are given.
    pub(super) fn start(
        source: Source<'_>,
        program: &Program,
        greeting: &Greeting,
        virtuality: Option<(VirtualClock, u64)>,
        supervision: Supervision,
        denials: Denials,
    ) -> Result<Run, Stop> {
        let environment = virtuality.as_ref().map(|(clock, seed)| Environment {
            seed: *seed,
            has_virtual_time: true,
            wall_micros: Some(clock.shown()),
        });
        let seed = virtuality.as_ref().map(|(_, seed)| *seed);
        count_work(START_WORK);
        let active_since = real_time_micros();
        let program = match source {
            Source::New(files) => {
                program.start_driven(environment, supervision.allow_network, files)
            }
            Source::Templates(templates) => {
                templates.start(program, environment, supervision.allow_network)
            }
        };
        Ok(Run {
            program: program?,
            greeting: greeting.clone(),
            denials,
            seed,
            known_denials: 0,
            links: BTreeMap::new(),
            sessions: 0,
            new_calls: Vec::new(),
            calls: Vec::new(),
            closed: Vec::new(),
            ended: Vec::new(),
            responses: Vec::new(),
            is_stopped: false,
            exit: None,
            names: LocalNames::default(),
            events: Vec::new(),
            listens: false,
            may_be_stalled: false,
            clock: virtuality.map(|(clock, _)| clock),
            has_read_clock: false,
            deferred: Deferred::default(),
            missed_polls: MissedPolls::default(),
            ignores_cancels: false,
            has_ignored_cancel: false,
            when_idle: WhenIdle::Tell,
            active_since,
            active: Vec::new(),
            bindings: Bindings::default(),
        })
    }

    /// Sets the idle run aside until [`resume`](Self::resume) is called.
    pub(super) fn suspend(&mut self) {
        if let Some(instance) = self.program.instance_mut() {
            instance.suspend();
        }
    }

    /// Returns whether a suspended run can continue from where it was. It cannot if the program has
    /// acted on its own, as it does when a real timeout expires, or if [`Instance::resume`] fails.
    pub(super) fn resume(&mut self) -> bool {
        self.program.instance_mut().is_none_or(Instance::resume)
            && self
                .program
                .react()
                .is_ok_and(|reaction| !self.receive(reaction))
    }

    /// Returns whether this run is a fork of a [template](Templates) instead of a real start.
    pub(super) fn is_copy(&self) -> bool {
        self.instance().is_some_and(Instance::is_copy)
    }

    /// Returns the program's process, unless the program runs in memory.
    fn instance(&self) -> Option<&Instance> {
        self.program.instance()
    }

    /// Queues the reply to the outstanding request of a session.
    pub(super) fn reply(&mut self, session: usize, reply: &ClientReply) {
        self.active_since = real_time_micros();
        let mut links = self.links.values_mut();
        let link = links.find(|link| link.session == Some(session));
        let link = link.expect("a session that awaits a reply is open");
        link.awaits_reply = false;
        link.cancels_pipeline &=
            link.connection.is_pipelining() && reply.response.error().is_none();
        link.connection.complete(reply);
        if let Some(clock) = &self.clock {
            let facts = Reply {
                hash: hash_of(timeless(reply)),
                has_rows: results(&reply.response)
                    .iter()
                    .any(rowlock_program::has_rows),
                status: reply.report.status,
            };
            self.missed_polls.note_reply(session, facts, clock.time);
        }
    }

    /// Sends the response to the call with this number.
    pub(super) fn respond(&mut self, number: usize, exchange: &Exchange) {
        self.active_since = real_time_micros();
        let (id, call) = self.calls[number].take().expect("a call gets one response");
        self.program
            .give(Input::Response(id, &exchange.response_to(&call)));
    }

    /// Sends the program the HTTP request with this title, such as `POST /orders`.
    pub(super) fn send_request(&mut self, title: &str) {
        self.active_since = real_time_micros();
        self.program.give(Input::Request(title));
    }

    /// Queues notifications for an idle session, or the error that ends it.
    pub(super) fn notify(&mut self, session: usize, reply: &ClientReply) {
        let mut links = self.links.values_mut();
        if let Some(link) = links.find(|link| link.session == Some(session)) {
            link.connection.wake_listener(reply);
        }
    }

    /// Lets the program run until it waits for the database or a virtual timer, or has exited.
    pub(super) fn settle(&mut self, limits: &ProgramLimits) -> Result<Behavior, Stop> {
        let slept = self.wait_until_idle(limits)?;
        let behavior = self.take_behavior(slept, limits);
        self.look_ahead(behavior, limits)
    }

    /// Returns whether the program only repeats its poll of the database to make up for missed
    /// timer ticks. It should then get the idle signal, which asks a worker to shut down, although
    /// it does not sleep. Always returns false unless `when_idle` is `Tell`.
    fn is_catching_up(&self, limits: &ProgramLimits) -> bool {
        let is_behind = |clock: &VirtualClock| {
            self.missed_polls
                .is_catching_up(clock.start, limits.repeats)
        };
        self.when_idle == WhenIdle::Tell && self.clock.as_ref().is_some_and(is_behind)
    }

    /// Returns whether the program's outstanding statements only repeat a poll that finds no rows,
    /// to make up for a missed timer tick.
    pub(super) fn is_between_missed_polls(&self) -> bool {
        self.missed_polls.is_between_polls()
    }

    fn awaits_reply(&self) -> bool {
        self.links.values().any(|link| link.awaits_reply) || self.outstanding_calls() > 0
    }

    fn outstanding_calls(&self) -> usize {
        self.new_calls.len() + self.calls.iter().flatten().count()
    }

    /// Numbers and returns the program's new calls to HTTP services. Threads make them in any
    /// order, so they are sorted by content first.
    fn take_calls(&mut self) -> Vec<RecordedCall> {
        let new = self.new_calls.drain(..);
        let mut new: Vec<_> = new.map(|(id, c)| (id, RecordedCall::new(0, c))).collect();
        new.sort_by_cached_key(|(_, call)| call.form());
        for (id, call) in &mut new {
            call.number = self.calls.len();
            self.calls.push(Some((*id, call.clone())));
        }
        new.into_iter().map(|(_, call)| call).collect()
    }

    /// Returns the HTTP requests that can be sent to the idle program next, each by its title, such
    /// as `POST /orders`.
    fn arrivals(&self) -> Vec<Arc<str>> {
        let server = self.program.server_state().filter(|_| self.exit.is_none());
        server.map_or(Vec::new(), |state| {
            let awaits_timer = state.sent > 0 && self.patience() == Some(Duration::ZERO);
            state.arrivals(self.awaits_reply() || awaits_timer).to_vec()
        })
    }

    /// Stops an idle HTTP server that has finished and has no timer. Returns whether it did.
    fn stop_finished_server(&mut self) -> bool {
        let stops = self.is_finished_server() && self.next_timer().is_none();
        if stops {
            self.program.give(Input::Stop);
            self.is_stopped = true;
        }
        stops
    }

    /// Buffers what the program has sent. Returns whether there was any traffic.
    fn receive(&mut self, reaction: Reaction) -> bool {
        let has_activity = !reaction.activities.is_empty() || !reaction.calls.is_empty();
        self.new_calls.extend(reaction.calls);
        self.events
            .extend(reaction.events.into_iter().map(Arc::from));
        for activity in reaction.activities {
            match activity {
                Activity::Connected(id) => {
                    // A `CancelRequest` repeats this key, and so identifies its connection.
                    self.greeting.secret = id.0.cast_signed();
                    let admission = self.program.admit();
                    let mut link = Link {
                        is_postponed: admission == Admission::Postpone,
                        connection: self.greeting.accept(),
                        session: None,
                        new_request: None,
                        awaits_reply: false,
                        is_canceled: false,
                        cancels_pipeline: false,
                        is_ending: false,
                    };
                    if let Admission::Reject(error) = admission {
                        link.connection.reject(error);
                    }
                    self.links.insert(id, link);
                }
                Activity::Data(id, bytes) => {
                    if let Some(link) = self.links.get_mut(&id) {
                        link.connection.receive(&bytes);
                    }
                }
                Activity::Closed(id) => {
                    if let Some(link) = self.links.get_mut(&id) {
                        link.is_ending = true;
                    }
                }
                Activity::Responded(response) => self.responses.push(response),
                Activity::Exited(exit) => self.exit = Some(exit),
            }
        }
        has_activity
    }

    /// Processes the buffered messages of each connection, and stops after the first connection
    /// that sends bytes to the program or closes. Returns whether one did. The caller lets the
    /// program react before it continues, so that the order of events is deterministic.
    fn answer_one(&mut self) -> Result<bool, Stop> {
        for (&id, link) in &mut self.links {
            if link.is_postponed && !link.is_ending {
                continue;
            }
            let mut ends = link.is_ending;
            let mut has_goodbye = false;
            let mut canceled = None;
            match link.connection.poll() {
                Some(Demand::Request(request)) => {
                    link.new_request = Some(request);
                    link.awaits_reply = true;
                    link.is_canceled = link.cancels_pipeline;
                }
                Some(Demand::Cancel { .. }) if self.ignores_cancels => {
                    self.has_ignored_cancel = true;
                    ends = true;
                }
                Some(Demand::Cancel { secret, .. })
                    if self.greeting.dialect == Dialect::Postgres =>
                {
                    canceled = Some(ConnectionId(secret.cast_unsigned()));
                    ends = true;
                }
                Some(Demand::Cancel { .. }) => return Err(Stop::Cancels),
                Some(Demand::Unsupported(sql, error)) => return Err(Stop::Unsupported(sql, error)),
                Some(Demand::Close) => {
                    has_goodbye = true;
                    ends = true;
                }
                None => {}
            }
            let output = link.connection.take_output();
            if !output.is_empty() {
                self.program.give(Input::Send(id, &output));
            }
            if ends && !link.awaits_reply {
                self.closed.extend(link.session);
                self.ended
                    .extend(link.session.map(|session| (session, id, has_goodbye)));
                self.program.give(Input::Close(id));
                self.links.remove(&id);
                let target = canceled.and_then(|id| self.links.get_mut(&id));
                if let Some(target) = target.filter(|target| target.awaits_reply) {
                    target.is_canceled = true;
                    target.cancels_pipeline = target.connection.is_pipelining();
                }
                return Ok(true);
            }
            if !output.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn take_behavior(&mut self, slept: Duration, limits: &ProgramLimits) -> Behavior {
        match &self.clock {
            Some(clock) => self.active = clock.periods(),
            None => self.active.push(self.active_since..=real_time_micros()),
        }
        let exit = self.exit.clone().filter(|_| !self.awaits_reply());
        let links = self.links.iter_mut();
        let mut new: Vec<_> = links
            .filter_map(|(id, link)| Some((link.new_request.take()?, link, *id)))
            .collect();
        // Threads open their connections in any order, so new sessions are ordered by content.
        new.sort_by_cached_key(|(request, link, _)| match link.session {
            Some(session) => (session, String::new()),
            None => (usize::MAX, format!("{:?}", request.masked())),
        });
        let mut requests = Vec::with_capacity(new.len());
        let mut stacks = Vec::new();
        let mut go_writes = Vec::new();
        for (request, link, id) in new {
            let session = *link.session.get_or_insert(self.sessions);
            self.sessions = self.sessions.max(session + 1);
            self.listens |= listens(&request);
            if !sql_of(&request).trim().is_empty() {
                self.missed_polls
                    .note_request(session, hash_of(timeless(&request)));
            }
            let is_last = !link.connection.is_pipelining();
            if let Some(instance) = self.program.instance_mut() {
                let stack = instance.stack(id, sql_of(&request), is_last);
                stacks.extend((!stack.is_empty()).then_some((session, stack)));
                let write = instance.go_write(id).filter(|_| is_last);
                go_writes.extend(write.map(|write| (session, write)));
            }
            requests.push((session, self.names.rename(request, self.greeting.dialect)));
        }
        let mut closed = std::mem::take(&mut self.closed);
        closed.retain(|_| exit.is_none() || self.is_stopped);
        closed.sort_unstable();
        let endings = self.take_endings();
        self.responses.sort();
        let server = self.program.server_state().unwrap_or_default();
        let output = self.take_output();
        let ended = self.program.instance_mut().filter(|_| exit.is_some());
        let stdout = ended.map(Instance::stdout);
        if !self.awaits_reply() {
            self.missed_polls.note_sleep();
        }
        let is_catching_up = self.is_catching_up(limits);
        let is_told_idle = self
            .program
            .instance_mut()
            .is_some_and(Instance::take_idle_signal);
        if is_told_idle {
            self.missed_polls.note_signal();
        }
        Behavior {
            requests,
            stacks,
            go_writes,
            has_short_timer: self.instance().is_some_and(Instance::has_short_timer),
            calls: self.take_calls(),
            canceled: self.take_canceled(),
            closed,
            endings,
            exit,
            responses: std::mem::take(&mut self.responses),
            arrivals: self.arrivals(),
            has_received_request: server.sent > 0,
            is_between_requests: server.is_unoccupied() && !server.has_responded(),
            is_told_idle,
            is_catching_up,
            output,
            stdout: stdout.unwrap_or_default(),
            events: std::mem::take(&mut self.events),
            has_read_clock: std::mem::take(&mut self.has_read_clock),
            has_read_monotonic_clock: self.program.take_monotonic_clock_read(),
            next_timer: self.next_timer().filter(|_| self.exit.is_none()),
            slept,
            ..Behavior::empty(self.greeting.dialect)
        }
    }

    /// Returns how the sessions have ended since the last call, if the program has exited.
    fn take_endings(&mut self) -> BTreeMap<usize, Ending> {
        let ended = std::mem::take(&mut self.ended);
        if self.exit.is_none() {
            return BTreeMap::new();
        }
        let closers = self.instance().map(Instance::closers).unwrap_or_default();
        let ending = |(session, id, has_goodbye)| {
            let closer = closers.get(&id).copied().unwrap_or_default();
            (session, Ending::new(closer, has_goodbye))
        };
        ended.into_iter().map(ending).collect()
    }

    /// Returns the sessions whose request the program has canceled since the last call.
    fn take_canceled(&mut self) -> Vec<usize> {
        let take = |link: &mut Link| std::mem::take(&mut link.is_canceled).then_some(link.session?);
        let mut sessions = Vec::from_iter(self.links.values_mut().filter_map(take));
        sessions.sort_unstable();
        sessions
    }

    /// Returns what the program has printed since the last call.
    fn take_output(&mut self) -> String {
        let Some(instance) = self.program.instance_mut() else {
            return String::new();
        };
        hide_port(&instance.take_new_output(), instance.endpoint().port)
    }
}

/// Removes the port from the error messages of drivers, because it differs between runs.
fn hide_port(text: &str, port: u16) -> String {
    if text.is_empty() {
        return String::new();
    }
    [":", "port ", "port="]
        .iter()
        .fold(text.to_owned(), |text, before| {
            text.replace(&format!("{before}{port}"), &format!("{before}PORT"))
        })
}
