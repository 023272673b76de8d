//! Drives a running program from one input to the next, for every backend.
//!
//! The driver stands between two traits. [`Driven`] is the program: it takes an input, such as a
//! reply of the database, and returns its reaction. [`Backend`] is the caller, which understands the
//! program's bytes: a simulated server, or the proxy of a real one. The driver itself makes no system
//! call, so its decisions can be tested with a program that exists only in memory.
//!
//! * [`settle`] runs a program until it is idle, and the backend has nothing more to tell it.
//! * [`sleep`] expires the timers of an idle program until one of them makes it act.
//!
//! A limit may end either of them, but the result then says so. The driver never concludes from a
//! limit that a program has nothing left to do.
//!
//! For example, the result of a sleep distinguishes a program that has no timer from one that the
//! driver has stopped following. The latter becomes a `Leftover` of the search on the simulator.
//!
//! # Implementations and tests
//!
//! `Driven` is implemented by `Instance`, which is a real process, and by `Scripted` in
//! `wire/scripted`, which is an async function. `Backend` is implemented in
//! `wire/src/explore/run/backend.rs` for a simulator, and in `real/src/proxy/driver/backend.rs` for
//! the proxy.
//!
//! Test a decision about timers in `wire/tests/wire/driver.rs`, or in `timers.rs` beside it, which
//! searches scripted programs on the simulator. Neither starts a process.

pub mod patience;
mod timers;

use std::fmt::Debug;
use std::time::Duration;

use rowlock_model::client_action::{Disruption, Release};

pub use self::timers::{
    Pace, Sleep, SleepEnd, SleepLimit, coarse_duration, horizon, longest_duration, sleep,
};
use crate::{
    Activity, Admission, Call, CallResponse, ConnectionId, EventWrite, Instance, ProgramError,
    ServerState,
};

/// How long a program that has contacted an external service must be idle before Rowlock assumes
/// that it is not waiting for a response from that service, unless it is known to be waiting.
pub const RESPONSE_PATIENCE: Duration = Duration::from_secs(1);

/// How long a request to an external service may stay unanswered before Rowlock assumes that it gets no
/// response, like a line that is sent to a log server. It is below [`DEFAULT_TIMEOUT`], so that such a
/// request does not make the program count as hanging. The module [`patience`] deals with a slower response.
const LONGEST_RESPONSE: Duration = Duration::from_secs(8);

/// How long a program may compute without becoming idle, unless the user has set a timeout. The start
/// of a large application on a busy machine takes a good part of that time.
pub const BUSY_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of times that a program wakes up in one run before it is taken never to exit.
pub const WAKEUPS_MAX: u32 = 100;

/// The default of `--program-timeout`: how long a program may be idle without waiting for the database.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Something that is done to an idle program.
#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    /// Sends bytes on a connection to the database. This does nothing if either side has closed it.
    Send(ConnectionId, &'a [u8]),
    /// Closes a connection after the bytes that have been sent on it.
    Close(ConnectionId),
    /// Answers the HTTP call that the program has made on this connection, and closes the connection.
    Response(ConnectionId, &'a CallResponse),
    /// Sends an HTTP server its next request with this title, such as `POST /orders`.
    Request(&'a str),
    /// Resumes this thread, which has [stopped](crate::Program::stops) at the lock of a SQLite file.
    Proceed(usize),
    /// Releases the thread that has [stopped at an event](Driven::stopped_event).
    Release(Release),
    /// Moves the program's monotonic clock to its first timer, and expires that timer.
    Timer,
    /// Ends an HTTP server that has responded to its requests. It then reports a successful exit.
    Stop,
}

/// What a program has done since its previous reaction.
#[derive(Debug, Default)]
pub struct Reaction {
    /// Its traffic with the database, its HTTP responses and its exit, in order.
    pub activities: Vec<Activity>,
    /// Its calls to HTTP services. Each waits for an [`Input::Response`].
    pub calls: Vec<(ConnectionId, Call)>,
    /// The events that it has reported, such as `job 7 handled`.
    pub events: Vec<String>,
    /// Whether the program has exited, or can continue only on an input or a timer. Otherwise more
    /// of its reaction may follow.
    pub is_idle: bool,
}

/// The virtual monotonic clock of a program. Both times count from the start of the program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    /// What the clock shows.
    pub elapsed: Duration,
    /// When the program's first timer is due, if it has one. Later timers are not visible, because an
    /// event loop tells the operating system only about its first.
    pub next_timer: Option<Duration>,
}

/// A running program, as the driver sees it. [`Instance`] implements this trait for a process, and
/// the crate `rowlock-scripted` for a program that runs [in memory](crate::InMemory).
pub trait Driven: Debug + Send {
    /// Gives the idle program an input, and [charges](rowlock_model::work::charge) one step for it.
    /// Does not wait for its reaction.
    fn give(&mut self, input: Input<'_>);

    /// Returns what the program has done since the last call. Does not wait. If the program is idle,
    /// this [charges](crate::Availability::charge_refusals) for the connections that an outage has refused.
    ///
    /// # Errors
    ///
    /// Fails if the program cannot be observed. See [`Instance::poll`].
    fn react(&mut self) -> Result<Reaction, ProgramError>;

    /// Waits until it is worth calling [`react`](Self::react) again, which is a few milliseconds at
    /// most. Returns how long it has waited.
    ///
    /// # Errors
    ///
    /// Fails if the system cannot wait.
    fn await_change(&mut self) -> Result<Duration, ProgramError>;

    /// Returns the program's virtual clock. A program with real clocks has no timer on it.
    fn clock(&self) -> Clock;

    /// Moves the program's virtual monotonic clock forward to `elapsed`, without expiring a timer.
    fn set_elapsed(&mut self, elapsed: Duration);

    /// Returns whether the program has read its virtual monotonic clock since the last call.
    fn take_monotonic_clock_read(&mut self) -> bool;

    /// Sets the program's virtual wall clock, in microseconds since 1970.
    fn set_wall_clock(&mut self, micros: i64);

    /// Returns whether the program has read its virtual wall clock since the last call.
    fn take_wall_clock_read(&mut self) -> bool;

    /// Sends the idle program `SIGTERM`, or changes the answer to its new connections. The caller
    /// must close the existing connections if the disruption ends them.
    fn disrupt(&mut self, disruption: Disruption);

    /// Sets whether a thread stops just before it reports an event, until it gets [`Input::Release`]. A process
    /// does so only if its events are [watched](crate::Program::with_watched_events). Call this before each input.
    fn stop_at_events(&mut self, is_stopping: bool);

    /// Returns the event before which a thread of the idle program has stopped, if one has.
    fn stopped_event(&self) -> Option<EventWrite>;

    /// Returns whether a child process of the program is known to have reported an event.
    fn has_child_event(&self) -> bool;

    /// Decides how the caller must answer a connection that the program has just opened.
    fn admit(&mut self) -> Admission;

    /// Returns whether an outage keeps the program from using its database.
    fn is_in_outage(&self) -> bool;

    /// Returns how many attempts of the program to connect have failed because of outages.
    fn refusals(&self) -> u64;

    /// Returns whether the standard input of the program [is a pipe](crate::Program::with_stdin).
    fn has_stdin(&self) -> bool;

    /// Writes a short line to the standard input of the program, if that is a pipe.
    ///
    /// # Errors
    ///
    /// Fails if the system is out of resources.
    fn write_line(&mut self, line: &str) -> Result<(), ProgramError>;

    /// Returns whether the program has yet to read a line that was [written](Self::write_line) to it.
    fn has_unread_line(&self) -> bool;

    /// Returns the progress of an HTTP server through its requests, or `None` for any other program.
    fn server_state(&self) -> Option<ServerState>;

    /// Returns the process of the program, or `None` if it runs in memory. Only a process has output,
    /// call stacks, the idle signal, and access to files and services.
    fn instance(&self) -> Option<&Instance>;

    /// Like [`instance`](Self::instance), but the result is mutable.
    fn instance_mut(&mut self) -> Option<&mut Instance>;
}

/// What the driver does with a program that is idle. The default is to return to the caller at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Idling {
    /// Whether to send the [idle signal](crate::Program::with_idle_signal), if the program waits for it.
    pub sends_signal: bool,
    /// How long to wait in real time for the program to continue by itself, as it does after a real
    /// sleep or a response from the network.
    pub patience: Duration,
}

/// The caller of the driver, which is at the other end of a program's connections.
pub trait Backend {
    /// The reason why a run cannot continue.
    type Error: From<ProgramError>;

    /// Returns the program to drive.
    fn program(&mut self) -> &mut dyn Driven;

    /// Checks the caller's limits. `idle_for` is the real time for which [`settle`] has so far waited
    /// while the program was idle.
    ///
    /// # Errors
    ///
    /// Fails if a limit has been reached, or the user has asked to stop.
    fn check_limits(&mut self, idle_for: Duration) -> Result<(), Self::Error>;

    /// Takes note of what the program has done.
    fn receive(&mut self, reaction: Reaction);

    /// Gives the idle program an input that needs no decision of the search, such as the greeting
    /// on a new connection. Returns whether there was one.
    ///
    /// # Errors
    ///
    /// Fails if the program has asked for something that cannot be answered.
    fn answer(&mut self) -> Result<bool, Self::Error>;

    /// Decides what to do with the idle program once nothing is left to [answer](Self::answer).
    fn idling(&self) -> Idling;

    /// Prepares for a timer that expires once the program has slept for `slept`, for example by
    /// setting its wall clock.
    ///
    /// # Errors
    ///
    /// Fails if the sleep must not continue.
    fn before_timer(&mut self, slept: Duration) -> Result<(), Self::Error>;

    /// Is called repeatedly while a [control](patience::Control) waits before a timer. That time must not
    /// count as time for which the program hangs or computes.
    ///
    /// # Errors
    ///
    /// Fails if a limit of the whole check has been reached, or the user has asked to stop.
    fn keep_waiting(&mut self) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Returns whether the program's reaction to its latest timer ends its sleep, as a statement does.
    ///
    /// # Errors
    ///
    /// Fails if that reaction keeps the run from continuing.
    fn has_acted(&mut self) -> Result<bool, Self::Error>;
}

/// Lets a program run until it is idle, the backend has nothing to answer, and the
/// [patience](Idling::patience) of the backend has run out.
///
/// Returns the real time for which the program was idle before it continued by itself, as after a real
/// sleep. Returns zero if the patience has run out, since the program has then not continued.
///
/// # Errors
///
/// Fails if the program cannot be observed, or a method of the backend fails.
pub fn settle<B: Backend>(backend: &mut B) -> Result<Duration, B::Error> {
    let mut idle_for = Duration::ZERO;
    let mut idle_before_input = Duration::ZERO;
    loop {
        backend.check_limits(idle_for)?;
        let reaction = backend.program().react()?;
        let is_idle = reaction.is_idle;
        let has_traffic = !reaction.activities.is_empty() || !reaction.calls.is_empty();
        backend.receive(reaction);
        if is_idle {
            if backend.answer()? {
                idle_before_input = idle_for;
                continue;
            }
            let Idling {
                sends_signal,
                patience,
            } = backend.idling();
            if sends_signal && offer_idle_signal(backend.program())? {
                idle_before_input = idle_for;
                continue;
            }
            if patience.is_zero() {
                return Ok(idle_for);
            }
            if idle_for - idle_before_input >= patience && !awaits_service(backend.program()) {
                return Ok(Duration::ZERO);
            }
            idle_for += backend.program().await_change()?;
        } else if !has_traffic {
            backend.program().await_change()?;
        }
    }
}

/// Returns whether an idle program waits for the response of a service, and has not yet waited for as
/// long in real time as its next timer allows.
fn awaits_service(program: &dyn Driven) -> bool {
    let clock = program.clock();
    let timeout = clock
        .next_timer
        .map(|due| due.saturating_sub(clock.elapsed));
    let limit = timeout.unwrap_or(Duration::MAX).min(LONGEST_RESPONSE);
    let waited = program.instance().and_then(Instance::unanswered_for);
    waited.is_some_and(|waited| waited < limit)
}

/// Offers the idle signal to an idle program. Returns whether the program was waiting for the signal.
fn offer_idle_signal(program: &mut dyn Driven) -> Result<bool, ProgramError> {
    program
        .instance_mut()
        .map_or(Ok(false), Instance::offer_idle_signal)
}
