//! Restricts the search for a race to the jobs that a violation concerns. The [story](crate::recorder::story) of the
//! violation says which rows belong to other jobs.

use std::collections::BTreeSet;

use rowlock_model::Row;

use super::PropertyInput;
use super::accesses::Accesses;

/// Removes the writes to the rows of other jobs from `log`, so that they cannot be mistaken for the cause. Each of
/// `other_rows` has the step that inserted such a row, and its first version.
pub(in crate::recorder) fn focus(
    input: &PropertyInput,
    other_rows: &[(usize, Row)],
    log: &mut Accesses<'_>,
) {
    // An error or a dependency cycle can be caused by the work on any other job, so for those all
    // writes are kept.
    let is_own_cause = match input {
        PropertyInput::Query(_) => true,
        PropertyInput::Steps(steps) => steps.iter().all(|at| log.events[*at].action().is_some()),
        _ => false,
    };
    if !is_own_cause {
        return;
    }
    let inserts = log.writes.iter().filter(|write| write.old.is_none());
    let others = inserts.filter(|write| {
        let mut rows = other_rows.iter();
        rows.any(|(step, row)| *step == write.step && Some(row) == write.new)
    });
    let chains = BTreeSet::from_iter(others.map(|write| write.chain));
    log.writes.retain(|write| !chains.contains(&write.chain));
}
