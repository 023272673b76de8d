//! A write guard: an advisory-lock mutex that allows one writer per configuration at a time.
//!
//! A *configuration* is whatever the writers must not apply concurrently, such as the settings of
//! one data synchronization, and is identified by a string. The *destination* is the system that
//! they write to. A *run* is one call of [`apply`] or [`sync`].
//!
//! A writer holds a PostgreSQL advisory lock, keyed by the configuration, on a dedicated
//! connection. Before each operation it verifies that it still holds the lock, which is called an
//! *ownership check*. Writes to the destination use a different client, so a lock lost between the
//! check and the write is detected only by the next check. The outcome is then reported as
//! *ambiguous*, never as a success.
//!
//! | Topic | See |
//! | --- | --- |
//! | The lock key | [`Key`] |
//! | The lock timeout | [`Deadline`] |
//! | Acquiring, verifying and releasing the lock | [`Guard`] |
//! | Running operations under the lock, and their results | [`apply`], [`sync`], [`Report`] |
//! | Errors and redaction | [`GuardError`], [`Secrets`] |
//!
//! The guard needs a direct connection to the server. Through a transaction-mode pooler, it fails
//! either on acquisition or at an ownership check. It covers only one server: after a failover, the
//! new server does not know the old one's locks. It does not exclude other tools that write to the
//! destination.

mod deadline;
mod error;
mod key;
mod lock;
#[cfg(any(test, feature = "mutations"))]
mod mutation;
mod plan;
mod run;

pub use deadline::Deadline;
pub use error::{Cause, GuardError};
pub use key::Key;
pub use lock::{Guard, GuardOptions, GuardedError, GuardedWork, guarded};
#[cfg(any(test, feature = "mutations"))]
pub use mutation::Mutation;
pub use plan::{Operation, OperationKind, Plan};
pub use rowlock_model::redact::Secrets;
pub use run::{
    Confirmation, Destination, Execution, Journal, Outcome, Ownership, Report, RunError, RunPhase,
    Workspace, apply, sync,
};

#[cfg(not(any(test, feature = "mutations")))]
use std::convert::Infallible as Mutation;

#[cfg(test)]
mod tests;
