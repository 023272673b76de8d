//! The interface between the episodes and a *testbed*, which consists of the processes of a check and their database.
//!
//! A testbed knows nothing of plans. It lists the steps that its processes can take, takes the one that the runner
//! chooses, and reports its [`Effects`]. There is one testbed for the simulated servers, in the crate
//! `rowlock-explorer`, and one for real servers and SQLite files, in `rowlock-real`. The episodes themselves are in
//! `rowlock-episodes`, which neither of those depends on.
//!
//! A process is given by its index in [`Testbed::processes`]. A connection is given by a number that is unique among
//! the open connections of all processes. Times are in microseconds since 1970, on the one virtual clock that the
//! database and all programs share.

pub mod programs;
pub mod sampler;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::call_stack::CallStack;
use rowlock_model::client_action::{Disruption, Release};
use rowlock_model::episodes::LiveCounts;
use rowlock_model::fault::RowRun;
use rowlock_model::leftover::Leftover;
use rowlock_model::note::Note;
use rowlock_model::schedule::{Choice, Event};
use rowlock_model::scope::Scope;
use rowlock_model::sql_text::Verb;
use rowlock_model::verdict::{Bounds, Counts, Exploration, Unsupported, Violation};
use rowlock_model::{DbError, Dialect, Property, QueryResult, Row, story};
use serde::{Deserialize, Serialize};

/// How much later the clock begins in each run of a series than in the one before, in microseconds. A different time
/// gives the programs different random seeds, and tells the steps of one run from those of another.
pub const START_OFFSET: i64 = 100_000;

/// Identifies a series of episodes, and so the random numbers that its programs get.
#[derive(Clone, Copy, Debug)]
pub struct SeriesId {
    /// The seed of the check.
    pub seed: u64,
    /// The number that distinguishes the series from the others of the same check.
    pub number: u32,
}

/// A function that runs episodes on a testbed in which no process has taken a step, and returns their result. One episode
/// takes at most as many steps as its second argument says.
pub type RunEpisodes<'a> = dyn FnMut(&mut dyn Testbed, usize) -> Result<Exploration, Error> + 'a;

/// A reason for which no further episode can run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A process has sent SQL that the simulator does not model.
    #[error("unsupported: {0}")]
    Unsupported(Unsupported),
    /// The check has reached this limit, so its verdict is `incomplete`.
    #[error("incomplete: {0}")]
    Interrupted(String),
    /// The producer has failed although no fault has disturbed it. The text is a message for the user.
    #[error("{0}")]
    BrokenProducer(String),
    /// The testbed has failed with an error of its own type, which its owner can downcast.
    #[error("{error}")]
    Testbed {
        /// The error of the testbed.
        error: Box<dyn std::error::Error>,
        /// Whether the error is a bug in Rowlock. Any other error only rejects a simpler counterexample.
        is_internal: bool,
    },
}

/// A reason for which a run cannot continue.
#[derive(Debug)]
pub enum Abort {
    /// A step has violated this property.
    Violation(Property),
    /// The testbed has stopped following a program. Its [leftover](Reporting::leftover) says why.
    CutOff,
    /// The whole series cannot continue.
    Error(Error),
}

/// A process of a check.
#[derive(Clone, Debug)]
pub struct Process {
    /// The name in reports, such as `worker-1`.
    pub name: Arc<str>,
    /// The part that the process has in the episodes.
    pub role: Role,
}

/// The part that a process has in the episodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// An instance of a program under test.
    Worker {
        /// A number that all instances of the program share.
        program: usize,
        /// Whether the case allows this instance to crash and to shut down.
        may_crash: bool,
    },
    /// The process that adds the jobs.
    Producer {
        /// Whether it is a command, whose statements are interleaved with those of the workers. Otherwise it is a SQL script.
        is_program: bool,
    },
    /// Any other process, such as a list of SQL steps.
    Other,
}

/// A step that a process takes only if the runner asks for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// A worker starts. It must not have started yet, or have ended and have no session left on the server.
    Start,
    /// Like `Start`, but an outage refuses the worker's connections.
    StartInOutage,
    /// The producer begins to add the next job.
    AddJob,
    /// The producer decides to leave the transaction of its next job open.
    HoldCommit,
    /// The producer commits the transaction that it has left open.
    ReleaseCommit,
    /// The next reply to a worker is held back, until a step of the kind [`StepKind::HeldReply`] delivers it.
    HoldReply,
    /// A worker that waits for an input meets a stage of an outage, or gets `SIGTERM`.
    Disrupt(Disruption),
    /// A worker that has [stopped before an event](Testbed::stop_at_events) continues in this way.
    Release(Release),
}

/// What a step does, as far as the runner must know before it takes that step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// A worker starts.
    Start {
        /// Whether an outage refuses its connections.
        is_in_outage: bool,
    },
    /// A connection that a program has opened reaches the server.
    Connect,
    /// The database executes the request that a process has sent on this connection.
    Request(usize),
    /// The event with this text, which a program has already written, takes effect.
    Report(Arc<str>),
    /// A call to a service, with this description, is made and answered.
    Call(Arc<str>),
    /// A worker that has stopped before the event with this text is released.
    Release(Arc<str>),
    /// A reply that was [held back](Command::HoldReply) arrives.
    HeldReply,
    /// Any other step, such as a timer, a notification or a fault.
    Other,
}

impl StepKind {
    /// Returns the text of the event or of the call that the step makes visible to the properties.
    pub fn effect_text(&self) -> Option<&Arc<str>> {
        match self {
            StepKind::Report(text) | StepKind::Call(text) => Some(text),
            _ => None,
        }
    }
}

/// The text of a [request](StepKind::Request).
#[derive(Clone, Debug)]
pub struct RequestText {
    /// The SQL, which identifies the request's place in the worker's code.
    pub sql: Arc<str>,
    /// Whether the request only prepares a statement.
    pub only_prepares: bool,
}

/// What a worker does at a place in its code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlaceKind {
    /// A worker reports an event or calls a service.
    Event,
    /// A statement changes rows, or commits such changes.
    Write,
    /// A statement returns rows.
    Read,
    /// Any other statement.
    Other,
}

impl PlaceKind {
    /// Returns the kind of a statement that has had this `result`, and has committed no changes.
    pub fn of_result(result: &QueryResult) -> PlaceKind {
        if Verb::of_tag(&result.tag).is_write() && result.affected > 0 {
            PlaceKind::Write
        } else if result.rows.is_empty() {
            PlaceKind::Other
        } else {
            PlaceKind::Read
        }
    }
}

/// A connection of a process.
#[derive(Clone, Copy, Debug)]
pub struct Session {
    /// The number of the connection.
    pub connection: usize,
    /// Whether both the process and the server take the connection to be open.
    pub is_open: bool,
    /// Whether the process has sent a request that the server has not finished.
    pub has_request: bool,
    /// Whether the process waits for a notification on the connection.
    pub listens: bool,
}

/// The insertion, update or deletion of one row.
#[derive(Clone, Debug)]
pub struct RowChange {
    /// The number by which the testbed identifies the table.
    pub table: u32,
    /// The row before the change, unless it was inserted.
    pub old: Option<Row>,
    /// The row after the change, unless it was deleted.
    pub new: Option<Row>,
}

/// A transaction that has committed changes.
#[derive(Clone, Debug)]
pub struct Commit {
    /// The process that has run the transaction.
    pub process: usize,
    /// Whether the transaction has run on another connection than the first of its process. A script producer uses
    /// a second one for a job that [commits late](Command::HoldCommit).
    pub is_on_later_connection: bool,
    /// Whether the session holds a lock that outlasts its transactions, such as an advisory lock.
    pub holds_lock: bool,
    /// The changed rows.
    pub changes: Vec<RowChange>,
}

/// What one step has done. Most fields concern the process that has taken it.
#[derive(Debug, Default)]
pub struct Effects {
    /// Why the run cannot continue. Only `repeated_job` is then valid besides.
    pub abort: Option<Abort>,
    /// The number of a job that has been reported as handled for the first time.
    pub handled_job: Option<u32>,
    /// The number of a job that has been reported as handled again. The judge, and not the testbed, decides whether
    /// that is a violation.
    pub repeated_job: Option<u32>,
    /// The transactions of any process that have committed changes.
    pub commits: Vec<Commit>,
    /// Whether the process has committed changes.
    pub has_written: bool,
    /// The connection on which the server has worked.
    pub connection: Option<usize>,
    /// The SQL of the request that the process has sent.
    pub sql: Option<Arc<str>>,
    /// Whether that request has only prepared its statement.
    pub only_prepares: bool,
    /// The kind of that request, if the testbed could not [foresee](Testbed::foresee) it in general.
    pub kind: Option<PlaceKind>,
    /// The error with which a request has ended.
    pub error: Option<DbError>,
    /// The greatest number of rows that a statement of the request has returned or changed.
    pub rows: usize,
    /// The names of the properties that have counted the step.
    pub counted: Vec<String>,
    /// Whether the step was a timer after which the program has started no new work.
    pub is_silent_timer: bool,
    /// The number of attempts to connect that an outage has refused.
    pub refusals: usize,
    /// Whether `SIGTERM` has ended the program at once.
    pub is_unhandled_signal: bool,
    /// Whether the process has ended by itself.
    pub has_exited: bool,
    /// Whether a process manager would [restart](crate::programs::Excuse::needs_restart) the worker that has exited.
    pub needs_restart: bool,
    /// The possible causes, if the worker has exited with an error that only a possible timeout excuses.
    pub exit_doubt: Option<programs::ExitDoubt>,
    /// The reason for which the producer has failed to add its job.
    pub producer_failure: Option<String>,
}

/// The processes of a check and their database, which take the steps that the runner chooses.
pub trait Testbed: Reporting {
    /// Returns the processes, which are the same in every run.
    fn processes(&self) -> Vec<Process>;

    /// Returns the kind of database.
    fn dialect(&self) -> Dialect;

    /// Returns whether the contract of a job queue is checked, as with `--handled`.
    fn has_contract(&self) -> bool;

    /// Begins a run. The database is in its state after the setup, and no worker has started.
    ///
    /// # Errors
    /// Fails if the check has reached a limit, or the database cannot be restored.
    fn restart(&mut self) -> Result<(), Error>;

    /// Ends the current run, and discards what has been recorded. No run so far can be
    /// [described](Reporting::violation) afterward.
    fn forget(&mut self);

    /// Returns the steps of the current run, one for each event of its schedule. A step that the runner takes may add
    /// several of them, or none.
    fn steps(&self) -> &[Choice];

    /// Returns the current time.
    fn now(&self) -> i64;

    /// Returns whether a process is running, or has yet to start for the first time.
    fn is_alive(&self, process: usize) -> bool;

    /// Returns whether a process has a request that has not been answered, or an event to report.
    fn is_active(&self, process: usize) -> bool;

    /// Returns whether a running process only repeats a poll for each tick of a timer that it has missed.
    fn is_catching_up(&self, process: usize) -> bool;

    /// Returns the connections of a process, in ascending order. It may include closed ones.
    fn sessions(&self, process: usize) -> Vec<Session>;

    /// Returns whether the session of a connection is in a transaction block.
    fn has_transaction(&self, connection: usize) -> bool;

    /// Returns whether the session of a connection holds a transaction or a lock.
    fn holds_resource(&self, connection: usize) -> bool;

    /// Returns whether the database can number the new rows of a [table](RowChange::table) in the column at this position,
    /// as it does for `serial` and `AUTO_INCREMENT`. On PostgreSQL, any default counts, since it may call a sequence.
    fn is_serial(&self, table: u32, column: usize) -> bool;

    /// Returns the timers of the processes, each as its process and the time at which it is due.
    fn timers(&self) -> Vec<(usize, i64)>;

    /// Returns the first time up to `limit` at which a timeout or a sleep ends on the server, with the connection of
    /// its session. The sessions that `is_ignored` accepts do not count.
    fn server_timer(
        &mut self,
        limit: i64,
        is_ignored: &dyn Fn(Option<usize>) -> bool,
    ) -> Option<(i64, Option<usize>)>;

    /// Returns the steps that can be taken without a [command](Self::command), a fault or the passing of time.
    fn work(&mut self) -> Vec<Choice>;

    /// Returns the step with which `process` follows `command`, if it can do so now.
    fn command(&self, process: usize, command: Command) -> Option<Choice>;

    /// Returns the process that takes a step, or whose session the step concerns.
    fn process_of(&self, step: Choice) -> Option<usize>;

    /// Classifies a step that can be taken now.
    fn kind_of(&self, step: Choice) -> StepKind;

    /// Returns the text of a [request](StepKind::Request), if it has one.
    fn text_of(&self, request: Choice) -> Option<RequestText>;

    /// Returns whether a [request](StepKind::Request) is going to change or to return rows, if that can be known.
    ///
    /// A real database cannot undo a request. It can answer only if `is_decided` promises that the request is taken next,
    /// at most with a held or lost reply. It then executes the request, and keeps its effects until that step.
    fn foresee(&mut self, request: Choice, is_decided: bool) -> Option<PlaceKind>;

    /// Returns the step that pauses the statement of `step` at its preemption point with this number, counted from 1, if
    /// it has so many. A real database has none.
    fn preemption(&mut self, _step: Choice, _point: u16) -> Option<Choice> {
        None
    }

    /// Returns the steps that can break a deadlock on MySQL or MariaDB, each with whether its victim needs a busier table.
    /// There are none if the server chooses the victim itself.
    fn victims(&mut self) -> Vec<(Choice, bool)> {
        Vec::new()
    }

    /// Sets which programs stop before each event, until a step [releases](Command::Release) them.
    fn stop_at_events(&mut self, is_stopping: &dyn Fn(usize) -> bool);

    /// Returns whether a worker has reported an event from a child process, which can then die alone.
    fn has_child_event(&self) -> bool;

    /// Takes a step of [work](Self::work) or of a [command](Self::command). The step may also advance the clock, crash
    /// a worker, terminate an open session, or lose the connection of a request.
    fn apply(&mut self, step: Choice) -> Effects;

    /// Checks the properties that must be true at all times, against the rows after the last step or the restart.
    ///
    /// # Errors
    /// Returns the violation, or the error of a property's query.
    fn check_invariants(&mut self) -> Result<(), Abort>;

    /// Checks that the testbed still follows all programs.
    ///
    /// # Errors
    /// Fails if a program has reached a limit.
    fn check_programs(&self) -> Result<(), Abort>;

    /// Returns the first *end condition* that is violated now, with the description of its violation. An end condition is
    /// a property that must be true once all jobs are done.
    ///
    /// # Errors
    /// Returns the error of a property's query.
    fn unmet_condition(&mut self) -> Result<Option<(Property, String)>, Abort>;

    /// Lets the property `no job is lost` count the event `line` as if `worker` had reported it. The other end conditions
    /// about events do not apply to the rest of the run.
    fn exempt_job(&mut self, worker: usize, line: &Arc<str>);
}

/// A run that violates a property. It may be any run since the testbed last [forgot](Testbed::forget) its recordings.
#[derive(Debug)]
pub struct FailedRun<'a> {
    /// The property that the last of `steps` leaves violated.
    pub property: &'a Property,
    /// The steps from the setup to the violation.
    pub steps: &'a [Choice],
    /// For a lost job, the steps from there up to the verdict, which are mostly polls.
    pub later_steps: &'a [Choice],
    /// The jobs up to this number may be handled again.
    pub excused_jobs: u32,
    /// The events of the jobs that are [exempt](Testbed::exempt_job), each with its worker.
    pub exempt: &'a [(usize, Arc<str>)],
    /// The faults that last for some time, which the steps do not show. If this is `None`, no story is wanted.
    pub lasting_faults: Option<&'a [story::Entry]>,
}

/// The job of the current run that illustrates a row of the table.
#[derive(Debug)]
pub struct ShownJob<'a> {
    /// The number of the job.
    pub job: u32,
    /// The index of the step that has repeated the job, if one has.
    pub repetition: Option<usize>,
    /// The faults that last for some time, which the steps do not show.
    pub lasting_faults: &'a [story::Entry],
}

/// A table of a [`RecordedRun`].
#[derive(Clone, Debug, Default)]
pub struct RecordedTable {
    /// The name that is shown to users.
    pub name: Arc<str>,
    /// The names of the columns, in the order of the values in a row.
    pub columns: Vec<Arc<str>>,
    /// The names of the columns of the primary key. There are none if the table has no such key.
    pub key: Vec<Arc<str>>,
    /// The names of the [serial](Testbed::is_serial) columns.
    pub serials: Vec<Arc<str>>,
}

impl RecordedTable {
    /// Returns the positions of the columns of the primary key.
    pub fn key_positions(&self) -> Vec<usize> {
        Vec::from_iter((0..self.columns.len()).filter(|at| self.key.contains(&self.columns[*at])))
    }
}

/// The facts that a real database and the programs have shown in one event of a [`RecordedRun`].
#[derive(Clone, Debug, Default)]
pub struct RecordedStep {
    /// The time after the event.
    pub micros: i64,
    /// If the event ends a request with several statements, the results that precede its outcome.
    pub earlier_results: Vec<QueryResult>,
    /// The changes that the event has committed. A row that the transaction has written twice has only one.
    pub changes: Vec<RowChange>,
    /// If the event ends a request on a server, whether its session is in a transaction afterward.
    pub has_transaction: Option<bool>,
    /// The labels of the sessions that have ended, such as `worker-1/2`.
    pub closed: Vec<Arc<str>>,
    /// If the process of the event has exited, whether it has failed.
    pub exit: Option<bool>,
    /// Whether an outage has refused an attempt of that process to connect.
    pub is_refused: bool,
    /// The time at which the next timer of each of the [workers](RecordedRun::workers) is due.
    pub timers: Vec<Option<i64>>,
}

/// The record of a run on a real database. The story of a job is derived from it, since the run cannot be replayed.
pub struct RecordedRun<'a> {
    /// The kind of database.
    pub dialect: Dialect,
    /// The names of the workers.
    pub workers: &'a [Arc<str>],
    /// The events of the run. For a lost job, they go on after those of the violation.
    pub events: &'a [Event],
    /// The record of each event.
    pub steps: &'a [RecordedStep],
    /// The tables, of which [`RowChange::table`] is an index.
    pub tables: &'a [RecordedTable],
    /// The rows after the setup, each with the index of its table.
    pub initial_rows: &'a [(usize, Vec<Row>)],
    /// The faults that last for some time, which the events do not show.
    pub lasting_faults: &'a [story::Entry],
    /// The end of what each process has printed, with its name.
    pub output: &'a [(String, String)],
    /// Returns the call stacks of this many events from the start, by their indexes. It may run the programs again.
    pub stacks: &'a dyn Fn(usize) -> BTreeMap<usize, CallStack>,
}

impl std::fmt::Debug for RecordedRun<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecordedRun").finish_non_exhaustive()
    }
}

/// The query of a property that is violated because the query has returned rows.
#[derive(Clone, Debug)]
pub struct ViolatedQuery {
    /// The text of the query.
    pub sql: Arc<str>,
    /// Whether the property is an end condition, as opposed to one that must be true at all times.
    pub is_end_condition: bool,
    /// The rows that the query has returned.
    pub result: QueryResult,
}

/// The violation or the job that the story of a [`RecordedRun`] is about.
#[derive(Debug)]
pub enum Topic<'a> {
    /// A violation, with the query of its property if that has one. Its relevant events must be those that the property
    /// has counted. The steps of the story are added to them, and the violation also gets its call stacks.
    Violation(&'a mut Violation, Option<&'a ViolatedQuery>),
    /// A job of a run that has passed.
    Job(&'a ShownJob<'a>),
}

/// The part of a [`Testbed`] that supplies the result of a series.
pub trait Reporting {
    /// Describes the violation of a run. This ends the current run.
    ///
    /// # Errors
    /// Fails if the run cannot be repeated.
    fn violation(&mut self, run: &FailedRun<'_>) -> Result<Violation, Error>;

    /// Returns the events of the current run, which has passed, and ends that run.
    ///
    /// # Errors
    /// Fails if the run cannot be repeated.
    fn events(&mut self) -> Result<Vec<Event>, Error>;

    /// Describes the current run, which has passed, with the story of one job. This ends the run.
    ///
    /// # Errors
    /// Fails if the run cannot be repeated.
    fn example(&mut self, shown: &ShownJob<'_>) -> Result<Option<RowRun>, Error>;

    /// Returns the notes on what the programs have done outside the database. Unless the series `has_violation`, they
    /// also say which reactions of the programs were not run.
    fn program_notes(&mut self, has_violation: bool) -> Vec<Note>;

    /// Returns the notes on the database, such as the deadlocks that it has broken.
    fn database_notes(&mut self, has_violation: bool) -> Vec<Note>;

    /// Returns the reason why the testbed could not follow a program, or could not control something that it did.
    fn leftover(&self) -> Option<Leftover>;

    /// Returns the numbers of statements, of waits and of program starts in all runs so far.
    fn counts(&mut self) -> Counts;

    /// Returns what the testbed covers.
    fn scope(&self) -> Scope;

    /// Returns the faults that the check allows.
    fn bounds(&self) -> Bounds;

    /// Sets the fields `queries`, `has_checked_commit` and `occurred` of `counts`, which show whether the workers have reached
    /// the subjects of the properties. They have `sent` these statements, and have `committed` changes with those. This ends
    /// the current run.
    fn add_coverage(
        &mut self,
        counts: &mut LiveCounts,
        sent: &BTreeSet<Arc<str>>,
        committed: &BTreeSet<Arc<str>>,
    );
}
