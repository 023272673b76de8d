//! The deadlocks that have occurred on a simulated server, which a passing check names in its notes.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::discovery;

/// The deadlocks of all runs on one server. They are not part of its state, and undo keeps them.
#[derive(Clone, Debug, Default)]
pub struct Deadlocks(BTreeSet<BTreeSet<Arc<str>>>);

impl Deadlocks {
    /// Records a deadlock, given the SQL text with which each of its members was waiting.
    pub fn record(&mut self, statements: impl IntoIterator<Item = Arc<str>>) {
        if self.0.insert(statements.into_iter().collect()) {
            discovery::record();
        }
    }

    /// Iterates over the distinct statements of each deadlock.
    pub fn iter(&self) -> impl Iterator<Item = &BTreeSet<Arc<str>>> {
        self.0.iter()
    }
}
