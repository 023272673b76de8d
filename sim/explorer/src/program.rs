//! Describes the code under test to the explorer: process specifications and their return types.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::future::Future;
use std::hash::Hash;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::Engine;
use rowlock_model::call_stack::CallStack;
use rowlock_model::client_action::ClientAction;
use rowlock_model::leftover::Leftover;
use rowlock_model::note::Note;
use rowlock_model::{ErrorClass, Host, Isolation};

use crate::runtime::{Completion, Program, RequestOrigin, SimHost, SimSession, Start};

/// The resources given to one process.
#[derive(Debug)]
pub struct Worker {
    /// The process's runtime environment.
    pub host: SimHost,
    /// The sessions that the harness opened for the process, as many as it declared.
    pub sessions: Vec<SimSession>,
}

impl Worker {
    /// Takes the first remaining session. Most processes have exactly one.
    ///
    /// # Panics
    /// Panics if the process takes more sessions than it declared.
    pub fn session(&mut self) -> SimSession {
        assert!(
            !self.sessions.is_empty(),
            "the process has no session left; declare more with `sessions(n)`"
        );
        self.sessions.remove(0)
    }

    /// Returns the name of the process.
    pub fn name(&self) -> Arc<str> {
        self.host.process_name()
    }
}

/// The result of one call of a step function.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Control<L> {
    /// Call the function again with this local state, which is the only state that the process
    /// keeps.
    Again(L),
    /// The process has finished.
    Done,
}

/// The return type of a process: `()`, or a `Result` whose error means that the process failed.
pub trait ProcessResult {
    /// Returns the error text if the process failed.
    fn failure(self) -> Option<String>;
}

impl ProcessResult for () {
    fn failure(self) -> Option<String> {
        None
    }
}

impl<T, E: Debug> ProcessResult for Result<T, E> {
    fn failure(self) -> Option<String> {
        self.err().map(|error| format!("{error:?}"))
    }
}

/// The return type of a step function: a [`Control`], or a `Result` that contains one.
pub trait StepResult<L> {
    /// Converts the value into a `Control` or a failure.
    fn control(self) -> Result<Control<L>, Failure>;
}

/// The reason why a step function failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The process failed with this error text, which counts as a violation.
    Failed(String),
    /// The source text that the process interprets has an error, so no conclusion is possible.
    Text {
        /// The error message.
        message: String,
        /// The location, as a byte range of the text.
        span: Range<usize>,
    },
}

impl<L> StepResult<L> for Control<L> {
    fn control(self) -> Result<Control<L>, Failure> {
        Ok(self)
    }
}

impl<L, E: Debug> StepResult<L> for Result<Control<L>, E> {
    fn control(self) -> Result<Control<L>, Failure> {
        self.map_err(|error| Failure::Failed(format!("{error:?}")))
    }
}

/// What is known about how an external program uses the time. The search pauses a program only
/// where a pause can change its behavior, so this determines where and for how long it is paused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeUse {
    /// Whether the program reads a clock or has a timer at all.
    pub reads_clock: bool,
    /// Whether the program sends timestamps to the database that may come from its own clock.
    pub sends_times: bool,
    /// Whether the program has such a timestamp in its very first request. That request is then not
    /// the same if it is slow as if the program starts late.
    pub starts_with_time: bool,
    /// Whether the program behaves differently after it has been paused: it takes other actions, or
    /// sends other values. A difference in timestamps alone does not count.
    pub measures_time: bool,
    /// The places at which the program waits for a reply with a timeout, and does something other
    /// than fail when that timeout fires. Each number identifies one kind of wait.
    pub timeouts: BTreeSet<u64>,
    /// The thresholds at which the length of a pause may change the program's behavior, in
    /// microseconds. For example, a program that abandons a job after 30 seconds has a threshold
    /// there.
    pub limits: BTreeSet<i64>,
}

/// The explorer's interface to an unmodified external program, such as a Python script, which the
/// search treats as a process.
///
/// The program is recorded, and started again only for a new *history*, that is, for a sequence of
/// inputs, such as the replies of the database, that it has not received before.
pub trait ExternalProgram {
    /// Returns the number of times that the program has been started.
    fn runs(&self) -> u64;

    /// Returns what the searches so far have left out of the program's behavior, such as the rest of
    /// a run that did not end. The likeliest cause of an incomplete search comes first.
    fn leftovers(&self) -> Vec<Leftover>;

    /// Returns the notes about the program, one sentence each. The assumptions among them are shown
    /// only with a verdict that has no violation, and the hints also with a violation.
    ///
    /// `has_reported_failure` says that the search has already reported an unhandled error as a
    /// finding, and has then continued. The notes must then not say that such errors were accepted.
    fn notes(&self, has_reported_failure: bool) -> Vec<Note>;

    /// Returns whether the program runs on a virtual clock, so that the search controls when its
    /// timers fire.
    fn has_virtual_time(&self) -> bool;

    /// Returns what is known so far about how the program uses the time.
    fn time_use(&self) -> TimeUse;

    /// Finds out more about how the program uses the time. The program is started again for each
    /// new kind of recorded run, with pauses of up to `max_delay_micros`, to see whether it behaves
    /// differently. Returns whether something new was learned, in which case the search must be
    /// repeated.
    ///
    /// `server` is in the initial state of the search, and must be left in it.
    fn examine_time_use(&self, max_delay_micros: i64, server: &mut dyn Engine) -> bool;

    /// Gives the program's recording access to the server in the initial state of the search. The
    /// recording keeps a copy if it will later need the replies to statements that no recorded run
    /// has sent. That is so for a worker that was told to stop when it became idle.
    fn note_server(&self, server: &dyn Engine);

    /// Tells the program's recording that, in some run, the server has ended one of its sessions
    /// while it was running, for example because of an idle timeout.
    fn note_lost_session(&self);

    /// Limits the total number of times that the program may be started, as counted by
    /// [`runs`](Self::runs), and returns the previous limit. A path of the search that would need
    /// another start is abandoned. That is not remembered, so a search with a higher limit can
    /// still follow the path.
    fn limit_runs(&self, limit: u64) -> u64;

    /// Returns how often a path of the search was abandoned because the program could not be
    /// started again within the limit of [`limit_runs`](Self::limit_runs).
    fn refusals(&self) -> u64;

    /// Returns notes that name the steps for which the program had to be started again most often,
    /// because they got different inputs in different runs. They show the user why a search that
    /// reached a limit was so large.
    fn branch_notes(&self) -> Vec<Note>;

    /// Returns the largest number of different random seeds with which an instance of the program
    /// was run, or `None` if the program's behavior does not depend on its seed.
    fn seeds(&self) -> Option<u32>;

    /// Returns the call stack from which the program sent each of these requests. A stack is empty
    /// if it is unknown. This may start the program again, which does not affect the results of the
    /// other methods.
    fn stacks(&self, origins: &[RequestOrigin]) -> Vec<CallStack>;

    /// Returns a request that the program has given up on because one of its timers fired before the
    /// reply, in the run that leads to the recorded step `last_step`. This may start the program again.
    fn timed_out_request(&self, last_step: usize) -> Option<RequestOrigin>;
}

/// The explorer's interface to an unmodified program in [episodes](crate::Explorer::episodes).
pub trait LiveProgram {
    /// Returns the number of times that the program has been started.
    fn runs(&self) -> u64;

    /// Returns the reason why the check of the program is inconclusive, if there is one: a run
    /// could not be continued, or it showed nothing about the program.
    fn leftover(&self) -> Option<Leftover>;

    /// Returns notes on what the program tried to do outside the database, such as changing files
    /// or connecting to other services. Unless the check `has_violation`, the notes also say which
    /// reactions of the program were not run.
    fn notes(&self, has_violation: bool) -> Vec<Note>;

    /// Records that the server has ended a session of the running program, for example because of
    /// an idle timeout.
    fn note_lost_session(&self);

    /// Sets whether the instances of the program stop before each event, until a step
    /// [releases](rowlock_model::client_action::ClientAction::Release) them. Steps that have been recorded
    /// are replayed unchanged.
    fn stop_at_events(&self, is_stopping: bool);

    /// Returns whether a child process of some instance has reported an event.
    fn has_child_event(&self) -> bool;

    /// Ends the running instances of the program and discards their recordings. The caller
    /// guarantees that it will not replay them.
    fn forget(&self);

    /// Returns the call stack from which the program sent each of these requests. A stack is empty
    /// if it is unknown.
    fn stacks(&self, origins: &[RequestOrigin]) -> Vec<CallStack>;

    /// See [`ExternalProgram::timed_out_request`].
    fn timed_out_request(&self, last_step: usize) -> Option<RequestOrigin>;
}

/// A step that a process is known to have, whether or not it ever runs.
#[derive(Clone, Debug, Default)]
pub struct DeclaredStep {
    /// The name that the process passes to `Host::name_step`.
    pub name: Arc<str>,
    /// The source text of the condition under which the step runs.
    pub condition: Option<Arc<str>>,
    /// The source text of its SQL.
    pub sql: Option<Arc<str>>,
    /// The location of the step's SQL as `path:line`, if the step comes from an SQL file and so has
    /// no name of its own.
    pub origin: Option<String>,
    /// Whether the step only closes a session, so that it makes no request.
    pub closes_session: bool,
    /// Whether the process continues after any error of the step.
    pub continues_on_error: bool,
    /// The classes of the errors that the process retries at least once, by repeating either this
    /// step or the whole iteration of its steps.
    pub retried_errors: Vec<ErrorClass>,
    /// Whether the process retries after a deadlock in the step.
    pub retries_deadlock: bool,
    /// The notification or signal that the step takes, waits for or sends.
    pub action: Option<ClientAction>,
    /// Whether the process counts as finished while it is blocked in `action`.
    pub may_wait_forever: bool,
}

/// The specification of one process, or of several identical ones.
#[derive(Clone)]
pub struct ProcessSpec {
    /// The process name. With a count above 1, the instances are named `name-1`, `name-2` and so
    /// on.
    pub name: String,
    /// The number of instances.
    pub count: usize,
    /// The number of sessions that are open when the process starts.
    pub sessions: usize,
    /// Host clock minus server clock, in microseconds.
    pub skew_micros: i64,
    /// The isolation level of its sessions, or `None` for the server's default.
    pub isolation: Option<Isolation>,
    /// Whether its main task may be canceled at an await point.
    pub cancellable: bool,
    /// A script that runs on each session right after it is opened.
    pub connect: Option<Arc<str>>,
    /// Whether a lost session is replaced by a new one before the step function is called again.
    pub reconnects: bool,
    /// Whether the process expects errors from invalid SQL. See
    /// [`allow_invalid_sql`](Self::allow_invalid_sql).
    pub allows_invalid_sql: bool,
    /// The instances that never crash, numbered from 1.
    pub(crate) crash_exempt: Vec<usize>,
    /// Whether the process is declared to use its name and the strings from the server only by
    /// storing them, sending them as parameters and testing them for equality. See
    /// [`with_opaque_identifiers`](Self::with_opaque_identifiers).
    pub(crate) is_opaque: bool,
    /// Whether the process is declared to depend on the time only through its sleeps and through
    /// values in timestamp columns. See [`with_stored_deadlines`](Self::with_stored_deadlines).
    pub(crate) stores_deadlines: bool,
    pub(crate) steps: Vec<DeclaredStep>,
    pub(crate) external: Option<Rc<dyn ExternalProgram>>,
    pub(crate) live: Option<Rc<dyn LiveProgram>>,
    pub(crate) program: Program,
}

impl Debug for ProcessSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProcessSpec")
            .field("name", &self.name)
            .field("count", &self.count)
            .field("sessions", &self.sessions)
            .finish_non_exhaustive()
    }
}

impl ProcessSpec {
    fn from_start(name: impl Into<String>, repeats: bool, start: Rc<Start>) -> ProcessSpec {
        ProcessSpec {
            name: name.into(),
            count: 1,
            sessions: 1,
            skew_micros: 0,
            isolation: None,
            cancellable: false,
            connect: None,
            reconnects: true,
            allows_invalid_sql: false,
            crash_exempt: Vec::new(),
            is_opaque: false,
            stores_deadlines: false,
            steps: Vec::new(),
            external: None,
            live: None,
            program: Program {
                start,
                repeats,
                hash_local: Rc::new(|_, _| {}),
            },
        }
    }

    /// Creates a process that runs `main` once.
    pub fn new<F, Fut>(name: impl Into<String>, main: F) -> ProcessSpec
    where
        F: Fn(Worker) -> Fut + 'static,
        Fut: Future + 'static,
        Fut::Output: ProcessResult,
    {
        ProcessSpec::from_start(
            name,
            false,
            Rc::new(move |host, sessions, _| {
                let main = main(Worker { host, sessions });
                Box::pin(async move {
                    match main.await.failure() {
                        Some(error) => Completion::Failed(error),
                        None => Completion::Done,
                    }
                })
            }),
        )
    }

    /// Creates a process that calls `step` repeatedly, starting with the state `local`. Between two
    /// calls, the explorer identifies the process only by its local state, and not by all the
    /// replies that it has received. A loop over jobs therefore has few states.
    pub fn steps<L, F, Fut>(name: impl Into<String>, local: L, step: F) -> ProcessSpec
    where
        L: Clone + Eq + Hash + Debug + 'static,
        F: Fn(Worker, L) -> Fut + 'static,
        Fut: Future + 'static,
        Fut::Output: StepResult<L>,
    {
        let locals = Rc::new(RefCell::new(LocalStates::new(local)));
        let hashed = Rc::clone(&locals);
        let mut spec = ProcessSpec::from_start(
            name,
            true,
            Rc::new(move |host, sessions, number| {
                let local = locals.borrow().list[number as usize].clone();
                let round = step(Worker { host, sessions }, local);
                let locals = Rc::clone(&locals);
                Box::pin(async move {
                    match round.await.control() {
                        Ok(Control::Again(local)) => {
                            Completion::Again(locals.borrow_mut().intern(local))
                        }
                        Ok(Control::Done) => Completion::Done,
                        Err(Failure::Failed(error)) => Completion::Failed(error),
                        Err(Failure::Text { message, span }) => Completion::Text(message, span),
                    }
                })
            }),
        );
        spec.program.hash_local = Rc::new(move |number, mut hasher| {
            hashed.borrow().list[number as usize].hash(&mut hasher);
        });
        spec
    }

    /// Declares that the process uses its name, and the strings that the server sends it, only by
    /// storing them whole, sending them as parameters, and testing them for equality with each
    /// other. It must not draw random numbers or read error messages either. Symmetry reduction
    /// then stays on although the process reads its name. A wrong declaration can hide a violation.
    #[doc(hidden)]
    #[must_use]
    pub fn with_opaque_identifiers(mut self) -> ProcessSpec {
        self.is_opaque = true;
        self
    }

    /// Declares that the process depends on the time only through its sleeps and through values in
    /// timestamp columns. The search can then skip the slow *clock experiment*, which runs
    /// statements at later times to find other moments at which their results change. A wrong
    /// declaration can hide a violation.
    #[doc(hidden)]
    #[must_use]
    pub fn with_stored_deadlines(mut self) -> ProcessSpec {
        self.stores_deadlines = true;
        self
    }

    /// Returns the name of the instance with this number, counted from 1.
    pub(crate) fn instance_name(&self, copy: usize) -> Arc<str> {
        match self.count {
            1 => self.name.as_str().into(),
            _ => format!("{}-{copy}", self.name).into(),
        }
    }

    /// Runs `count` identical instances.
    #[must_use]
    pub fn count(mut self, count: usize) -> ProcessSpec {
        self.count = count;
        self
    }

    /// Sets the number of sessions that are open from the start.
    #[must_use]
    pub fn sessions(mut self, sessions: usize) -> ProcessSpec {
        self.sessions = sessions;
        self
    }

    /// Sets the isolation level of the process's sessions.
    #[must_use]
    pub fn isolation(mut self, isolation: Isolation) -> ProcessSpec {
        self.isolation = Some(isolation);
        self
    }

    /// Sets how far the process's clock is ahead of the server's, in microseconds.
    #[must_use]
    pub fn skew_micros(mut self, skew_micros: i64) -> ProcessSpec {
        self.skew_micros = skew_micros;
        self
    }

    /// Runs a script on each session right after it is opened, as connection pools do.
    #[must_use]
    pub fn connect(mut self, sql: impl Into<Arc<str>>) -> ProcessSpec {
        self.connect = Some(sql.into());
        self
    }

    /// Allows the main task to be canceled at an await point, as a web framework does when a client
    /// disconnects. A step function is then called again with its previous local state. Any other
    /// process finishes.
    #[must_use]
    pub fn cancellable(mut self) -> ProcessSpec {
        self.cancellable = true;
        self
    }

    /// Declares that the process handles the errors of invalid SQL, for example to test for a
    /// feature. Such an error is then a note. Otherwise, a process that gets one and does not fail
    /// makes the verdict `vacuous`. See
    /// [`DbError::is_invalid_sql`](rowlock_model::DbError::is_invalid_sql).
    #[must_use]
    pub fn allow_invalid_sql(mut self) -> ProcessSpec {
        self.allows_invalid_sql = true;
        self
    }

    /// Lists steps that the process names with [`Host::name_step`]. The explorer cannot see the
    /// branches of Rust code, but it adds a note for each of these steps that never runs.
    #[must_use]
    pub fn expect_steps(self, names: &[&str]) -> ProcessSpec {
        self.declare_steps(names.iter().map(|name| DeclaredStep {
            name: (*name).into(),
            continues_on_error: true,
            ..DeclaredStep::default()
        }))
    }

    /// Declares that the process represents an unmodified external program. It may send only wire
    /// protocol requests, and its connections are closed when it finishes.
    #[doc(hidden)]
    #[must_use]
    pub fn external(mut self, program: Rc<dyn ExternalProgram>) -> ProcessSpec {
        self.external = Some(program);
        self
    }

    /// Declares that the process represents an unmodified worker that never exits, which
    /// [episodes](crate::Explorer::episodes) test with random schedules. For an exhaustive search, use
    /// [`external`](Self::external) instead.
    #[doc(hidden)]
    #[must_use]
    pub fn live(mut self, program: Rc<dyn LiveProgram>) -> ProcessSpec {
        self.live = Some(program);
        self
    }

    /// Returns whether the process represents an unmodified external program, either in a search or
    /// in episodes.
    pub(crate) fn is_program(&self) -> bool {
        self.external.is_some() || self.live.is_some()
    }

    /// Declares that these instances, numbered from 1, never crash.
    #[doc(hidden)]
    #[must_use]
    pub fn exempt_from_crashes(
        mut self,
        instances: impl IntoIterator<Item = usize>,
    ) -> ProcessSpec {
        self.crash_exempt.extend(instances);
        self
    }

    /// Lists the steps that a scenario file gives the process. As with
    /// [`expect_steps`](Self::expect_steps), the explorer can then point out those that never run.
    #[doc(hidden)]
    #[must_use]
    pub fn declare_steps(mut self, steps: impl IntoIterator<Item = DeclaredStep>) -> ProcessSpec {
        self.steps.extend(steps);
        self
    }
}

/// Assigns an id, in order of discovery, to each distinct local state that a step function passes
/// from one call to the next.
struct LocalStates<L> {
    list: Vec<L>,
    ids: HashMap<L, u32>,
}

impl<L: Clone + Eq + Hash> LocalStates<L> {
    fn new(first: L) -> LocalStates<L> {
        LocalStates {
            ids: HashMap::from([(first.clone(), 0)]),
            list: vec![first],
        }
    }

    fn intern(&mut self, local: L) -> u32 {
        let next = self.list.len() as u32;
        let number = *self.ids.entry(local.clone()).or_insert(next);
        if number == next {
            self.list.push(local);
        }
        number
    }
}
