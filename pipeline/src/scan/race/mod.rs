//! Runs single races and probes, and collects their results. This layer does not know how the
//! requests were recorded.

mod adaptation;
mod case;
mod fallback;
pub(super) mod late_fork;
pub(super) mod probe;
pub(super) mod racer;
pub(super) mod results;
mod session;
mod warm;
