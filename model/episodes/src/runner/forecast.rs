//! Guesses whether a statement is going to change or to return rows, on a database that cannot undo it.
//!
//! Most executions of a claim find no job. A fault that must strike *before* the one that finds a job therefore needs
//! a guess. A wrong guess cannot cause a false alarm, because the fault is possible before any execution. It only
//! spends the episode on a less interesting point.

use std::collections::BTreeMap;

use rowlock_testbed::PlaceKind;

/// The digest of a statement, and that of the [one before](crate::plan::Place::previous).
type Statement = (u64, Option<u64>);

/// The results that the statements have had since the last commit.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    since_commit: BTreeMap<Statement, PlaceKind>,
}

impl Forecast {
    /// Records that an execution of `statement` has turned out to be of this `kind`.
    pub(super) fn note_result(&mut self, statement: Statement, kind: PlaceKind) {
        self.since_commit.insert(statement, kind);
    }

    /// Records that some process has committed changes, after which any statement may have another result.
    pub(super) fn note_commit(&mut self) {
        self.since_commit.clear();
    }

    /// Returns the kind that the next execution of `statement` is expected to have. Until something is committed, that is
    /// the kind of the last one. Afterward it is the kind at which the fault is `aimed`.
    pub(super) fn expect(&self, statement: Statement, aimed: PlaceKind) -> PlaceKind {
        self.since_commit.get(&statement).copied().unwrap_or(aimed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_poll_is_expected_to_claim_only_after_a_commit() {
        let claim = (1, None);
        let mut forecast = Forecast::default();
        forecast.note_result(claim, PlaceKind::Other);
        assert_eq!(forecast.expect(claim, PlaceKind::Write), PlaceKind::Other);
        forecast.note_commit();
        assert_eq!(forecast.expect(claim, PlaceKind::Write), PlaceKind::Write);
    }
}
