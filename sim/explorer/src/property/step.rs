//! Implements `StepChecks`, through which the global state calls the built-in checks that must be
//! evaluated during a step instead of after it.

use crate::state::global::{GlobalState, PathAbort, StepChecks};
use crate::state::trie::NodeId;

/// The built-in checks that must run during a step instead of after it, such as the check that a
/// finishing process has released its locks.
pub(crate) struct BuiltInChecks;

impl StepChecks for BuiltInChecks {
    fn is_answer(&self, global: &GlobalState, process: usize) -> bool {
        global.is_answer(process)
    }

    fn check_leaks(
        &self,
        global: &mut GlobalState,
        process: usize,
        last: NodeId,
    ) -> Result<(), PathAbort> {
        global.check_leaks(process, last)
    }

    fn check_history(&self, global: &mut GlobalState) -> Result<(), PathAbort> {
        global.check_anomalies()
    }
}
