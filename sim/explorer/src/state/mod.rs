//! The global state of the model, the transitions between states, and the graph of visited states.

pub(crate) mod apply;
pub(crate) mod choices;
mod client_actions;
mod clock_experiment;
mod config;
pub(crate) mod delays;
pub(crate) mod deliver;
pub(crate) mod global;
pub(crate) mod graph;
pub(crate) mod hash;
pub(crate) mod learned;
mod lookahead;
pub(crate) mod observe;
pub(crate) mod path_count;
mod preempt;
pub(crate) mod programs;
pub(crate) mod sleeps;
pub(crate) mod stops;
pub(crate) mod trie;
pub(crate) mod visited;
