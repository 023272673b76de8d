//! The global state of the model, the transitions between states, and the graph of visited states.
//!
//! The state records facts and leaves the decisions to `property`, which it calls only through
//! [`global::StepChecks`] and [`monitor::Monitor`].

pub(crate) mod apply;
pub(crate) mod choices;
mod client_actions;
mod clock_experiment;
mod config;
pub(crate) mod connect_script;
pub(crate) mod delays;
pub(crate) mod deliver;
pub(crate) mod describe;
pub(crate) mod global;
pub(crate) mod graph;
pub(crate) mod hash;
pub(crate) mod history;
pub(crate) mod learned;
mod live;
mod lookahead;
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
