//! Decides what follows if a backend has cut off a serial run.
//!
//! If a process waits for one that comes later in the order, that order has no outcome, and nothing is
//! missing. But a process that only needs more steps would have reached a correct outcome, which the
//! judge does not know. A run that matches another serial run still passes.

use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::leftover::{Leftover, LeftoverKind};

/// A serial order that was cut off without evidence that its process would never have finished.
#[derive(Clone, Debug)]
pub struct MissingOrder {
    /// The name of the process that had not finished.
    pub process: Arc<str>,
}

impl MissingOrder {
    /// Returns whether the outcome of this order could make the run with `finding` pass. It could not if
    /// that run already ends like a serial run, or if the serial runs themselves show the finding.
    pub fn may_explain(&self, finding: &Finding) -> bool {
        finding.kind != FindingKind::Overwrite && !finding.kind.is_due_to_new_schema()
    }

    /// Returns the leftover that takes the place of a finding which this order [may explain](Self::may_explain).
    pub fn leftover(&self) -> Leftover {
        let reason = format!(
            "a run differs from running the processes one after another, but `{}` takes too long \
             in one of those orders, whose outcome may be the same; shorten its loop or its wait, \
             or check a property of your own instead of `no race`",
            self.process
        );
        Leftover::new(LeftoverKind::Uncontrolled, &reason)
    }
}
