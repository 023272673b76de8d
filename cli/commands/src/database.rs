//! The simulated servers, all of which this crate enables.

pub(crate) use rowlock_embedded::internals::database::harness;
use rowlock_embedded::internals::database::simulator;
use rowlock_embedded::{BoxedEngine, ServerVersion};

/// Returns an empty simulated server without a pooler.
pub(crate) fn direct(version: ServerVersion) -> BoxedEngine {
    simulator(version, None).expect("this crate enables every simulator")
}
