//! Search algorithms over the state space, and the replay and shrinking of counterexamples.

pub(crate) mod dfs;
pub(crate) mod episodes;
mod findings;
mod follow;
pub(crate) mod levels;
mod limited;
mod lockstep;
pub(crate) mod modes;
pub(crate) mod outcomes;
pub(crate) mod parallel;
mod passes;
pub(crate) mod pauses;
pub(crate) mod plan_share;
pub(crate) mod plans;
pub(crate) mod random;
pub(crate) mod replay;
mod sample_coverage;
pub(crate) mod shrink;
mod slack;
