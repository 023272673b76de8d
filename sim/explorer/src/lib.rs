//! The explorer, a model checker. It explores every interleaving of processes that share one
//! simulated database, including crashes, lost connections, clock advances and cancellation.
//!
//! [`Explorer`] is the entry point, and [`ProcessSpec`] describes the code under test. The modules,
//! from the bottom up, are:
//!
//! * [`runtime`] runs the code under test, one process at a time, until it makes a request.
//! * `state` holds the *global state*, which is one server and its client processes, and provides
//!   choices, undo and a fingerprint. The *history* of a process is the sequence of replies that it
//!   has received. A *trie* caches what the process does after each history, so its code is polled
//!   once per history. The state *graph* is analyzed after the search to find the smallest
//!   counterexample and to count the interleavings covered.
//! * `property` checks invariants, races, serializability and liveness on what the state records.
//! * `reduction` prunes the state space with sleep sets and symmetry.
//! * [`memo`] memoizes the steps of a simulated server.
//! * `search` contains the exhaustive and random searches and the episodes, and replays and
//!   shrinks counterexamples. The exhaustive search can run on several threads.
//! * `recorder` records the rows and locks at each step of a run, for reports.
//! * `coverage` finds the parts of a program that a search never exercised.
//! * `selfcheck` tests the assumptions behind the reductions, and has a stateless search (DPOR)
//!   to compare results with. It requires the `selfcheck` feature.
//! * `toy` is a minimal database for testing and benchmarking the explorer without an SQL engine.
//!   It requires the same feature.
//!
//! # Choices
//!
//! See [`rowlock_model::schedule::Choice`]. A statement that blocks takes two or more transitions:
//! it is sent, and it resumes after its lock is granted. Other sessions may run in between. A crash
//! also takes two transitions: the process dies, and later the server detects the disconnect,
//! though not while a statement of that session is still waiting. The clock advances only to times
//! at which something changes, and to 1 ms after each. An advance to the end of a sleep has its own
//! budget in each process; see `state::sleeps`.
//!
//! # Requirements on the code under test
//!
//! The code must be deterministic, await only its sessions, its host and its own tasks, and share
//! no memory with other processes. The first two requirements are checked.

mod coverage;
mod error;
mod explorer;
pub mod memo;
mod program;
mod progress;
mod property;
mod recorder;
mod reduction;
pub mod runtime;
mod search;
#[cfg(feature = "selfcheck")]
mod selfcheck;
mod state;
#[cfg(feature = "selfcheck")]
pub mod toy;

pub use coverage::{abbreviate, limit_to_tried_runs};
pub use error::ExploreError;
pub use explorer::{DetailedExploration, Explorer};
pub use program::{
    Control, DeclaredStep, ExternalProgram, Failure, LiveProgram, ProcessResult, ProcessSpec,
    StepResult, TimeUse, Worker,
};
pub use progress::{OnProgress, Progress};
pub use property::monitors::{FnMonitor, NoDeadlock};
pub use recorder::{Recorder, explain_observed, tell_recorded};
pub use reduction::reduce::Reductions;
pub use rowlock_oracle::{SerialOutcomes, output_tail};
pub use search::parallel::Spawner;
pub use search::pauses::LongestPause;
pub use search::plan_share::{PlanLog, PlanShare};
pub use search::random::Random;
pub use search::replay::ReplayResult;
pub use state::monitor::{CommittedState, Monitor, MonitorResult, Observation, ObservationKind};
#[cfg(feature = "selfcheck")]
pub use {
    reduction::reduce::InjectedBug, search::outcomes::OutcomeSet,
    selfcheck::fingerprint::FalseMerge, selfcheck::independence::Dependence,
};
