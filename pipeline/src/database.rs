//! The simulated servers.

use rowlock_embedded::internals;
pub(crate) use rowlock_embedded::internals::harness;
use rowlock_scenarios::Case;

use crate::{BoxedEngine, ServerVersion};

/// Returns an empty simulated server without a pooler.
pub(crate) fn direct(version: ServerVersion) -> BoxedEngine {
    internals::simulator(version, None)
}

/// Returns an empty simulated server for a case, behind its pooler if it has one.
pub(crate) fn simulator(case: &Case) -> BoxedEngine {
    internals::simulator(case.version, (case.pooler > 0).then_some(case.pooler))
}
