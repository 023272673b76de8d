//! The explorer, a model checker. It explores every interleaving of processes that share one
//! simulated database, including crashes, lost connections, clock advances and cancellation.
//!
//! Layers, bottom up:
//!
//! 1. [`crate::host`] runs the code under test, one process at a time, until it makes a request.
//! 2. A *trie* caches a program's behavior after each history, so the code is polled once per
//!    history.
//! 3. The *global state* is one server and its client processes. It provides choices, undo and a
//!    fingerprint.
//! 4. The *search* visits every state once, the *random* mode runs seeded executions, and *replay*
//!    runs one schedule.
//! 5. The state *graph* is analyzed after the search to find the smallest counterexample and to
//!    count the interleavings covered.
//! 6. [`Explorer`] is the public entry point.
//!
//! # Choices
//!
//! See [`rowlock_model::schedule::Choice`]. A statement that blocks takes two or more transitions:
//! it is sent, and it resumes after its lock is granted. Other sessions may run in between. A crash
//! also takes two transitions: the process dies, and later the server detects the disconnect,
//! though not while a statement of that session is still waiting. The clock advances only to times
//! at which something changes, and to 1 ms after each.
//!
//! # Requirements on the code under test
//!
//! The code must be deterministic, await only its sessions, its host and its own tasks, and share
//! no memory with other processes. The first two requirements are checked.

mod error;
mod explorer;
pub mod memo;
mod program;
mod property;
mod reduction;
pub mod runtime;
mod search;
mod selfcheck;
mod state;
pub mod toy;

pub use error::ExploreError;
pub use explorer::{DetailedExploration, Explorer, NO_CONTENTION, NO_END};
pub use program::{Control, Failure, ProcessResult, ProcessSpec, StepResult, Worker};
pub use property::monitor::{
    CommittedState, FnMonitor, Monitor, MonitorResult, NoDeadlock, Observation, ObservationKind,
};
pub use reduction::reduce::{InjectedBug, Reductions};
pub use search::checkpointed::Checkpoints;
pub use search::dfs::{OnProgress, Progress};
pub use search::random::Random;
pub use search::replay::ReplayResult;
pub use search::strategy::Strategy;
pub use selfcheck::fingerprint::FalseMerge;
pub use selfcheck::independence::Dependence;
pub use selfcheck::outcomes::OutcomeSet;
