//! The simulated implementations of the `Session` and `Host` traits, [`SimSession`] and
//! [`SimHost`], and the small deterministic executor that runs the tasks of one process.
//!
//! A process is opaque. It is polled until it waits only for *requests* (`HostRequest`), and
//! resumes when its driver delivers the response to one of them. Its behavior is therefore a
//! function of the sequence of responses, of the host clock wherever it read it, and of its
//! identity (name and randomness) wherever it read that. Reads of the clock and identity are
//! recorded, so that the driver can distinguish the cases that would differ.
//!
//! Sessions and hosts are plain handles. Their state lives in a `Mailbox`, which is installed in a
//! thread-local variable while the process is polled. This keeps every future `Send`, as the traits
//! require, without a lock or an async runtime.

mod executor;
mod handles;
mod mailbox;
mod rewriting;

pub(crate) use executor::{
    Completion, PendingHostRequest, PollResult, ProcessInput, Program, RunningProcess, Start,
};
pub use handles::{SimHost, SimSession, SimTask};
pub(crate) use mailbox::{
    Caller, EmittedEvent, HostRequest, HostResponse, Label, Observed, Origins, Sleep,
    response_outcome,
};
pub use mailbox::{RequestOrigin, TimerKind, Wake};
pub use rowlock_model::rewrite::{Rewrite, Rewriter, TransactionState};
use rowlock_testbed::programs::ExitDoubt;

/// The name of the endless sleep of an external program whose run could not be continued. The first run
/// that reaches such a step is shown with the verdict `incomplete`.
pub const STOPPED_STEP: &str = "stopped";

/// The event by which a worker in an episode asks to be started again.
pub(crate) const RESTART_EVENT: &str = "restart";

/// The event by which a worker in an episode says that its program has ended unsuccessfully.
pub(crate) const EXIT_FAILURE_EVENT: &str = "exit failure";

/// Returns the event by which a worker in an episode says that only a possible timeout excuses that.
pub(crate) fn doubtful_exit_event(doubt: ExitDoubt) -> &'static str {
    match doubt {
        ExitDoubt::Timeout => "exit after a timeout",
        ExitDoubt::TimeoutOrError => "exit after a timeout and an error",
    }
}

/// The event by which the process that adds jobs in an episode says that it has failed. Its value
/// is the reason.
pub(crate) const PRODUCER_FAILURE_EVENT: &str = "producer failure";

/// The event by which a worker in an episode says that an outage has refused its connections. Its
/// value is their number.
pub(crate) const REFUSALS_EVENT: &str = "refusals";

/// The event by which a worker in an episode says that `SIGTERM` has ended its program at once.
pub(crate) const UNHANDLED_SIGNAL_EVENT: &str = "unhandled signal";
