//! Explains why a query on MySQL or MariaDB missed a change that was already committed.

use rowlock_model::cause::Fact;
use rowlock_model::inspection::{OpenTransaction, Trace};

use super::sentence::{Phrase, phrase};
use super::{Narrator, label, step};
use crate::frame::{EventKind, Frame};

/// The steps that show that a query missed a committed change because its transaction had taken its
/// snapshot before the commit. Each is an index into the events of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OldSnapshot {
    /// The step in which the query's transaction took its snapshot.
    pub(crate) taken: usize,
    /// The step in which another transaction committed the change.
    pub(crate) commit: usize,
    /// The step of the query.
    read: usize,
}

/// Returns the transaction that the session `actor` has open before the step `at`.
fn transaction<'a>(trace: &'a Trace, actor: &str, at: usize) -> Option<&'a OpenTransaction> {
    let mut open = trace.states.get(at)?.transactions.iter();
    open.find(|open| label(trace, open.session) == Some(actor))
}

impl OldSnapshot {
    /// Finds the first such query among the causes of a violation. Only the simulated MySQL and
    /// MariaDB record their snapshots, so the result is `None` for any other server.
    pub(crate) fn find(trace: &Trace, frames: &[&Frame]) -> Option<OldSnapshot> {
        let facts = &trace.cause.facts;
        // The sentence for this fact already names the commit and the older snapshot.
        if facts.iter().any(|f| matches!(f, Fact::Invisible { .. })) {
            return None;
        }
        facts.iter().find_map(|fact| match fact {
            Fact::Missed { read, change, .. } => Self::of_read(trace, frames, *read, change.step),
            _ => None,
        })
    }

    /// Returns the steps, if the snapshot explains why the step `read` missed the step `write`.
    fn of_read(trace: &Trace, frames: &[&Frame], read: usize, write: usize) -> Option<OldSnapshot> {
        // A statement that continues after a pause may have taken a snapshot for itself alone, as
        // it does at READ COMMITTED.
        let reader = frames.get(read).filter(|f| f.kind == EventKind::Step)?;
        let writer = frames.get(write)?;
        let snapshot_before = |at: usize| transaction(trace, &reader.actor, at)?.snapshot;
        let snapshot = snapshot_before(read)?;
        let taken = (0..read).rfind(|at| snapshot_before(*at) != Some(snapshot))?;
        let commit =
            (write..read).find(|at| transaction(trace, &writer.actor, at + 1).is_none())?;
        (taken < commit).then_some(OldSnapshot {
            taken,
            commit,
            read,
        })
    }
}

impl Narrator<'_> {
    /// Says that a query missed a committed change because of its [snapshot](OldSnapshot).
    pub(super) fn old_snapshot(&self) -> Option<Phrase> {
        let steps = OldSnapshot::find(self.trace, &self.frames)?;
        Some(phrase![
            self.actor(steps.commit),
            " committed ",
            step(steps.commit),
            ", but ",
            step(steps.read),
            " ",
            self.actor(steps.read),
            " still read from the snapshot that it took ",
            step(steps.taken),
            ". A transaction takes its snapshot no later than its first plain SELECT, and a later \
             lock does not refresh it."
        ])
    }
}
