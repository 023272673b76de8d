//! Errors that prevent an exploration from running.

use rowlock_engine::interrupt;
use rowlock_model::verdict::{SqlOwner, Unsupported};

/// An error that prevented the exploration. It is not a verdict about the code under test.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExploreError {
    /// A process received the same replies in two runs but behaved differently, so no conclusion is
    /// possible. Typical causes are `HashMap` iteration, real time, thread-local randomness and
    /// static counters.
    #[error("process `{process}` is not deterministic: {detail}")]
    Nondeterministic {
        /// The process name.
        process: String,
        /// The replies that the process had received, and what it did next in each of the two runs.
        detail: String,
    },
    /// A process awaits something that the explorer does not control, or never yields.
    #[error("process `{process}` cannot be explored: {detail}")]
    Actor {
        /// The process name.
        process: String,
        /// A description of the behavior.
        detail: String,
    },
    /// The source text that a process interprets has an error that appears only at run time, such
    /// as an expression in a scenario step that has no value.
    #[error("{message}")]
    Text {
        /// The error message.
        message: String,
        /// The location, as a byte range of the text.
        span: std::ops::Range<usize>,
    },
    /// A setup script or a property's query failed.
    #[error("{owner}: {error}")]
    Sql {
        /// Where the SQL comes from.
        owner: SqlOwner,
        /// The server's error.
        error: rowlock_model::DbError,
    },
    /// The check is set up incorrectly, so no search is possible. The string describes the problem.
    /// For example, a program fails even when it runs alone.
    #[error("{0}")]
    Setup(String),
    /// An operation met a feature that the simulator does not support. A search reports that as the
    /// verdict `unsupported`. This error is for the operations that return no verdict, such as
    /// collecting outcomes.
    #[error("unsupported: {0}")]
    Unsupported(Unsupported),
    /// There is nothing to explore, because the check ended before its first step, for example with
    /// a violation. The string is the text of the verdict.
    #[error("before the first step: {0}")]
    Start(String),
    /// A schedule that is being replayed contains an event that cannot happen at that point. For
    /// example, it resumes a session that is not blocked.
    #[error(
        "event {number} of the schedule, {event}, cannot happen at that point; the possible \
         events are: {enabled}"
    )]
    Schedule {
        /// The event's position in the schedule, starting at 1.
        number: usize,
        /// The event.
        event: String,
        /// The events that are enabled at this point.
        enabled: String,
    },
    /// A resource limit or Ctrl-C stopped an operation that returns no verdict, such as a replay.
    /// The string names the limit and the statement that was running.
    #[error("incomplete: {0}")]
    Interrupted(String),
    /// There are too many processes or sessions.
    #[error("{0}")]
    TooMany(String),
    /// The simulated server reached a state that a real server cannot be in. This is a bug in
    /// Rowlock.
    #[error("internal error in the simulated server: {0}; please report this as a bug in Rowlock")]
    Internal(String),
}

impl ExploreError {
    /// Fails if a resource limit or Ctrl-C has interrupted the search. Anything that was computed
    /// after the interrupt may be incomplete, so the caller must discard it.
    #[inline]
    pub(crate) fn check_interrupt() -> Result<(), ExploreError> {
        if interrupt::is_pending() {
            Err(ExploreError::interrupted())
        } else {
            Ok(())
        }
    }

    /// Accounts for one step of a search, and fails if a limit has been reached.
    #[inline]
    pub(crate) fn count_step() -> Result<(), ExploreError> {
        interrupt::step().map_err(|_| ExploreError::interrupted())
    }

    #[cold]
    fn interrupted() -> ExploreError {
        ExploreError::Interrupted(interrupt::description().unwrap_or_default())
    }

    pub(crate) fn nondeterministic(process: &str, detail: String) -> ExploreError {
        ExploreError::Nondeterministic {
            process: process.to_owned(),
            detail,
        }
    }
}

/// Returns the reason for the verdict `incomplete` if a run has taken more than `steps` steps.
///
/// The usual cause is a loop that never repeats a state, such as the retry of a transaction that
/// inserts a generated key. A higher limit would then only cost time and memory.
pub(crate) fn describe_depth_limit(steps: u32) -> String {
    format!(
        "depth limit of {steps} steps (if a process retries or repeats without end, limit its \
         attempts, as with `bounds.rounds` in a scenario)"
    )
}
