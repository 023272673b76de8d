//! The global state of the model, the transitions between states, and the graph of visited states.
//!
//! This module only records what happens in a run. The module `property` decides whether that is
//! correct, and is called from here only through [`global::StepChecks`] and [`monitor::Monitor`].
//!
//! These terms are used throughout:
//!
//! * A *choice* is a transition that is enabled in a state, such as sending a statement, crashing a
//!   process or advancing the clock. A *step* is a choice that is applied.
//! * A *request* is anything that a process asks of its environment and waits for, such as a
//!   statement, a new connection or a sleep.
//! * A *script* is a process that runs the steps of a scenario file. An *external program* is an
//!   unmodified executable, which a process represents by replaying its recorded behavior.
//! * The *history* of a process is the sequence of responses that it has received. It determines
//!   what the process does next, and is stored as a *node* of a trie (see `trie`).
//! * A *round* is one call of the function of a process that is called repeatedly, such as one
//!   iteration of a polling loop.
//! * A *budget* is the number of faults, clock advances, preemptions or delays that the current run
//!   may still use.
//! * The *fingerprint* of a state is the hash by which a search recognizes it. The *footprint* of a
//!   step is the set of objects that it reads and the set that it writes.

pub(crate) mod apply;
mod cancellation;
pub(crate) mod choices;
mod client_actions;
mod clock_experiment;
mod config;
pub(crate) mod connect_script;
pub(crate) mod delays;
pub(crate) mod deliver;
pub(crate) mod describe;
pub(crate) mod episodes;
pub(crate) mod global;
pub(crate) mod graph;
pub(crate) mod hash;
pub(crate) mod history;
pub(crate) mod learned;
pub(crate) mod leases;
pub(crate) mod lookahead;
pub(crate) mod monitor;
pub(crate) mod object;
pub(crate) mod observe;
pub(crate) mod outcome;
pub(crate) mod path_count;
mod preempt;
pub(crate) mod programs;
pub(crate) mod sleeps;
pub(crate) mod stops;
pub(crate) mod transaction_log;
pub(crate) mod trie;
pub(crate) mod visited;
