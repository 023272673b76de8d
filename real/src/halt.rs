//! The reasons for which a run stops before its end, and those for which runs are made again.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use rowlock_model::DbError;
use rowlock_program::sqlite::StopLevel;
use rowlock_scenarios::harness::HarnessError;

/// An error that prevented a run. It says nothing about the programs' correctness.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    /// The server cannot be started, reached or used.
    #[error("{0}")]
    Server(String),
    /// The scenario is wrong: its setup or a property's query fails, or a program cannot start.
    #[error("{0}")]
    Invalid(String),
    /// The scenario needs a feature that only the simulator has.
    #[error("{0}")]
    Unsupported(String),
    /// A request of a scan has behaved differently than in its test.
    #[error("{0}")]
    Departed(String),
}

impl From<HarnessError> for ProxyError {
    fn from(error: HarnessError) -> ProxyError {
        ProxyError::Server(error.message)
    }
}

/// The reason that a run stopped before its end.
#[derive(Debug)]
pub(crate) enum Halt {
    Error(ProxyError),
    /// A limit was reached, or the caller asked to stop. Holds the reason.
    Limit(String),
    /// The run has disproved an assumption, so it must be made again, possibly with earlier ones.
    Retry(Retry),
}

impl Halt {
    pub(crate) fn invalid(message: impl ToString) -> Halt {
        Halt::Error(ProxyError::Invalid(message.to_string()))
    }

    pub(crate) fn departed(message: String) -> Halt {
        Halt::Error(ProxyError::Departed(message))
    }

    /// Converts the reason that a run has stopped. A limit counts as unsupported. Panics on a [`Retry`].
    pub(crate) fn into_error(self) -> ProxyError {
        match self {
            Halt::Error(error) => error,
            Halt::Limit(reason) => ProxyError::Unsupported(reason),
            Halt::Retry(reason) => unreachable!("{reason:?} was not handled"),
        }
    }

    /// Returns a function that converts an error of the proxy's own statements, adding `context`.
    pub(crate) fn server(context: &str) -> impl Fn(DbError) -> Halt {
        move |error| Halt::Error(ProxyError::Server(format!("{context}: {error}")))
    }
}

impl From<HarnessError> for Halt {
    fn from(error: HarnessError) -> Halt {
        Halt::Error(error.into())
    }
}

/// A function that is called whenever a run waits. `Break` stops the run, for the given reason.
pub type Interrupt<'a> = &'a dyn Fn() -> ControlFlow<String>;

pub(crate) fn check_interrupt(interrupt: Interrupt<'_>) -> Result<(), Halt> {
    match interrupt() {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(reason) => Err(Halt::Limit(reason)),
    }
}

/// A reason to make runs again.
///
/// Whichever function notices one returns it as a [`Halt`], and [`retry`](crate::search::run::retry) handles
/// it. A new reason needs a variant here, an arm in [`discards`](Self::discards), and one in the
/// [`remedy`](crate::search::run::Runner::remedy) of the runner. It must not be able to recur forever.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The recorded reactions of the program with this label do not suffice for an order, and the program
    /// cannot take over in the middle of the run.
    ExhaustedReactions(Arc<str>),
    /// Warm servers have sent other statements than in an earlier run. They load some data, and open some
    /// connections, only when a path first needs them.
    WarmUp,
    /// A program has reacted differently from a recorded reaction that earlier runs have reused.
    VaryingReaction,
    /// The processes set timeouts that the shortened `deadlock_timeout` of the runs may have overtaken.
    ReorderedDeadlines,
    /// Further serial runs have changed how the judge decides, as by showing that a column is random.
    ChangedOracle,
    /// A SQLite connection has not waited for a lock, so the programs must stop at this level.
    RefusedLock(StopLevel),
    /// The programs need their SQLite file at another path, or in WAL mode.
    ChangedFile,
    /// A statement has locked a table or changed the schema, so it matters when the others are parsed.
    LockedTable,
    /// A statement can read a large table that was left empty.
    MissingTable,
    /// Warm servers seem to remember something from one run to the next.
    Memory(MemorySymptom),
}

/// The results that a [`Retry`] invalidates. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Discarded {
    /// The current run. If the stage that has made it does not repeat it, the findings are discarded too.
    Run,
    /// The concurrent runs, apart from the findings that they have led to.
    ConcurrentRuns,
    /// The findings.
    Findings,
    /// The serial runs.
    Everything,
}

impl Retry {
    pub(crate) fn discards(&self) -> Discarded {
        match self {
            Retry::ExhaustedReactions(_) => Discarded::Run,
            Retry::WarmUp => Discarded::ConcurrentRuns,
            Retry::VaryingReaction
            | Retry::ReorderedDeadlines
            | Retry::ChangedOracle
            | Retry::RefusedLock(_) => Discarded::Findings,
            Retry::ChangedFile | Retry::LockedTable | Retry::MissingTable | Retry::Memory(_) => {
                Discarded::Everything
            }
        }
    }
}

impl From<MemorySymptom> for Halt {
    fn from(symptom: MemorySymptom) -> Halt {
        Halt::Retry(Retry::Memory(symptom))
    }
}

/// A table and one of its columns.
pub(crate) type Column = (Arc<str>, Arc<str>);

/// A sign of state in the memory of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MemorySymptom {
    /// A request has not behaved as it did in its test.
    Departure {
        process: usize,
        /// Whether it started from the same rows as there.
        has_own_rows: bool,
        /// Whether its instance has had no occasion to remember anything.
        is_instance_new: bool,
    },
    /// A request no longer uses this table, although the database has told it nothing new.
    Skipped(Arc<str>),
    /// The first serial order now leaves other values in this column.
    Drift(Column),
    /// It now leaves another number of rows in this table.
    RowCount(Arc<str>),
    /// It has had each of these lists of answers.
    Answers(BTreeSet<Vec<Arc<str>>>),
    /// It now has another number of effects outside the database.
    Effects,
    /// Other instances have not shown a finding again.
    Unreproduced,
}

impl fmt::Display for MemorySymptom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Departure { .. } => write!(f, "did not repeat what it did in the test"),
            Self::Skipped(table) => write!(f, "no longer used the table `{table}`"),
            Self::Drift((table, column)) => {
                write!(f, "wrote other values to `{table}.{column}` each time")
            }
            Self::RowCount(table) => write!(f, "left another number of rows in `{table}`"),
            Self::Answers(_) | Self::Effects => {
                write!(f, "gave the same requests another result")
            }
            Self::Unreproduced => write!(f, "gave a result that other processes did not"),
        }
    }
}
