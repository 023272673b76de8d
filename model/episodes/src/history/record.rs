//! The entries of a [history](super). A worker is given by its index in the roster, and a connection
//! by a number that is unique among the open connections of all processes.

use std::sync::Arc;

use rowlock_model::{DbError, Property};
use rowlock_testbed::programs::ExitDoubt;

use super::horizon::{Horizon, LossEvidence};
use crate::plan::{Action, Fault, Place, Plan, Trigger};
pub(crate) use rowlock_testbed::RowChange;

/// One thing that has happened in a run. A step can cause several entries, whose order among each
/// other has no meaning for the program.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// The number of steps that the run had taken, including the one that has caused this entry.
    pub(crate) steps: usize,
    /// The server's time.
    pub(crate) micros: i64,
    pub(crate) record: Record,
}

/// What a runner has done or observed.
#[derive(Clone, Debug)]
pub(crate) enum Record {
    /// The database is in its state after the setup, and the run with this number begins.
    Restored(u32),
    /// An episode begins.
    Began(Box<Plan>),
    /// The episode is over.
    Ended(Ending),
    /// The runner performs an action other than adding a job or injecting a fault, which have records
    /// of their own.
    Acted(Action),
    /// A rule keeps some workers from starting.
    Postponed(Postponement),
    /// All workers wait, and the clock is about to advance. The earliest timer will then be `late` by
    /// this much, which may be a [skip](super::is_skip).
    Waited {
        late: i64,
    },

    /// The producer begins to add a job, which may be one that it has failed to add before.
    JobBegun,
    /// The producer has finished adding a job, or has to wait.
    JobSent,
    ProducerCommitted,
    /// The producer has failed, for this reason.
    ProducerFailed(String),

    /// A fault strikes `worker` in the next step.
    FaultBegan {
        trigger: Trigger,
        fault: Fault,
        worker: usize,
        /// The index of the step at which the fault was aimed, if that step has been taken.
        after: Option<usize>,
    },
    /// A delay, an outage or a shutdown is over. The number is its index among the faults of the run.
    FaultEnded(usize),
    /// The handler of `worker` [fails](Fault::fails_handler) in the next step, instead of reporting `line`.
    HandlerFailed {
        worker: usize,
        line: Arc<str>,
    },
    /// A fault has ended these connections of a worker, or keeps a starting worker from connecting.
    Disconnected {
        worker: usize,
        connections: Vec<usize>,
    },
    /// A worker that has got `SIGTERM` ends.
    Stopped {
        worker: usize,
        reaction: Reaction,
    },

    Started {
        worker: usize,
    },
    Exited {
        worker: usize,
        exit: Exit,
        will_restart: bool,
    },
    /// The worker is exiting with an error that only a possible timeout excuses.
    DoubtfulExit {
        worker: usize,
        doubt: ExitDoubt,
    },
    /// A worker is about to take the step at `place`. Finding the kind of a place is costly, so a runner
    /// need record only the places that the plan names, unless the plan has no fault.
    Reached {
        worker: usize,
        place: Place,
    },
    /// A request of a worker has not failed.
    Statement {
        worker: usize,
        connection: usize,
        sql: Arc<str>,
    },
    /// A request of a worker has failed.
    Error {
        worker: usize,
        connection: Option<usize>,
        error: Box<DbError>,
    },
    /// The statement with this [digest](Place::site) has returned or changed `count` rows.
    Rows {
        site: u64,
        count: usize,
    },
    /// A worker has committed changes.
    Committed {
        /// The [digest](Place::site) of the statement that has committed, and that of the [one before](Place::previous).
        statement: Option<(u64, Option<u64>)>,
        /// Whether another worker had a statement under way or a transaction open.
        has_rival: bool,
    },
    /// A transaction of the producer or of a worker has committed these changes.
    Changed {
        writer: Writer,
        changes: Vec<RowChange>,
    },
    /// A worker has reported an event, such as `job 7 handled`, or has called a service.
    Event {
        worker: usize,
        line: Arc<str>,
        /// The [digest](Place::site) of the event.
        site: u64,
        role: EventRole,
        /// If the event reports a job as [handled](EventRole::Handled), the number that it has in place of `{n}`.
        job: Option<u32>,
    },
    /// The property with this name has counted a step of a worker.
    Counted(String),
    /// A worker has reported the job with this number as handled, and not for the first time. Jobs are
    /// counted from 1.
    Repeated(u32),
    /// A timer of a worker has fired, and the worker has done nothing in response.
    SilentTimer {
        worker: usize,
    },
    /// A deadlock has got its usual victim, although a busier table could have another.
    SparedVictim,

    /// The first end condition that is violated has changed to this one, which comes with the
    /// description of its violation. That is no failure yet, because the workers may still finish the job.
    Unmet(Option<(Property, String)>),
    /// The last step of a worker has satisfied all end conditions.
    Finished {
        worker: usize,
    },
    /// The workers have run through this much of a horizon, which ends here.
    Horizon(Horizon),
    /// A job counts as lost, but the episode goes on because of a [rule](Trigger::JobLost).
    Overdue(LostJob),
}

/// For how long the start of some workers is put off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Postponement {
    Until(i64),
    /// The time is not known yet, and other workers run meanwhile.
    Partial,
    /// The time is not known yet, and no worker runs meanwhile.
    Total,
}

/// Why an episode has ended.
#[derive(Clone, Debug)]
pub(crate) enum Ending {
    /// The end conditions are met, and the workers have settled.
    Settled {
        /// The time from the last job, event or fault to the first timer that the episode did not wait
        /// for, or `None` if no timer was left.
        idle: Option<i64>,
        /// For how long the episode has waited for workers to repeat their `LISTEN`, if it has.
        listener_wait: Option<i64>,
    },
    /// A [rule](Action::End) has ended the episode.
    Planned,
    /// The judge needs no further entries.
    Decided,
    /// A step has violated this property. The judge, and not the runner, decides about a repeated job.
    Violated(Property),
    Lost(LostJob),
    /// The producer does not finish.
    Blocked,
    /// Rowlock has stopped running a worker's program, for example because it has reached a limit.
    CutOff,
    /// The episode has reached the maximum number of steps.
    TooLong,
    /// The check has no steps left.
    OutOfBudget,
}

/// An end condition that the workers have failed to satisfy, typically because a job was lost.
#[derive(Clone, Debug)]
pub(crate) struct LostJob {
    pub(crate) property: Property,
    /// The point after which nothing relevant has happened, typically the first at which all workers waited
    /// after the last job, fault or new event. The counterexample ends there, and omits the later polls.
    pub(crate) since: Position,
    /// Why no worker will satisfy the condition later. It is `None` if the episode has ended before that was known.
    pub(crate) evidence: Option<LossEvidence>,
}

/// A point in the course of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    /// The number of steps that the run had taken at this point.
    pub(crate) steps: usize,
    pub(crate) micros: i64,
    /// The longest time by which any timer had fired late until this point.
    pub(crate) lateness: i64,
}

/// The process that has committed a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    /// The producer, while it adds the job with this number.
    Producer(u32),
    /// The worker with this index.
    Worker(usize),
    /// The worker with this index, after it has got `SIGTERM`.
    Stopping(usize),
    /// A worker whose session holds a lock outside any transaction, such as an advisory lock. The lock
    /// counts as the claim, and ends with the session.
    Locking,
}

impl Writer {
    pub(crate) fn is_producer(self) -> bool {
        matches!(self, Writer::Producer(_))
    }
}

/// How the process of a worker has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The program has exited by itself, for example because it found no more work.
    Normal,
    /// The program has exited because of an error or a signal.
    Failure,
    /// The runner has made the program crash.
    Crash,
}

/// How a worker has reacted to `SIGTERM`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// It has handled the signal, and exited in time.
    Exited,
    /// The signal has ended it at once.
    Unhandled,
    /// It was still running at the end of the grace period.
    Killed,
}

/// What an event means to the properties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventRole {
    /// The contract of a job queue has counted it as the first report that a job is handled.
    Handled,
    /// Another property has counted it.
    Counted,
    /// No property has counted it.
    Plain,
}
