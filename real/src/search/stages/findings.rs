//! Decides which counterexamples of a search are worth reproducing, and which of those are
//! reported.

use rowlock_model::finding::Finding;
use rowlock_model::verdict::Violation;
use rowlock_oracle::windows::is_explained_by;

use super::counterexample::Counterexample;
use crate::search::run::Order;

/// The violations that a search has found without stopping at them. Each is reported only if a
/// second run reproduces it.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The counterexamples that have been chosen to be run again. A counterexample is removed when
    /// a later one [makes it redundant](Counterexample::supersedes).
    selected: Vec<Counterexample>,
    /// The counterexamples to report, each with the violation of the run that has reproduced it.
    reproduced: Vec<(Counterexample, Violation)>,
    /// Whether the order of a counterexample has had a milder outcome when it was repeated.
    pub(super) has_unreproduced: bool,
}

/// Returns whether `finding` is fully accounted for by the races that have already been located, so
/// that it need not be reported separately. The located races are the counterexamples in `known`
/// that have a `window_start`. For example, lost updates of both `x` and `y` in one run are
/// accounted for by one located race on each.
pub(super) fn windows_explain<'a>(
    known: impl IntoIterator<Item = &'a Counterexample>,
    finding: Option<&Finding>,
) -> bool {
    let windows = known.into_iter().filter(|c| c.window_start.is_some());
    let symptoms = Vec::from_iter(windows.flat_map(|window| &window.symptoms));
    finding.is_some_and(|finding| is_explained_by(finding, &symptoms))
}

impl Findings {
    /// Returns the violations to report, the most severe first.
    pub(crate) fn violations(&self) -> impl Iterator<Item = &Violation> {
        let mut all = Vec::from_iter(&self.reproduced);
        all.sort_by_key(|(counterexample, _)| counterexample.finding());
        all.into_iter().map(|(_, violation)| violation)
    }

    /// Returns the order that leads to a reported finding.
    pub(crate) fn order_of(&self, finding: &Finding) -> Option<&Order> {
        self.order_where(|found| found.finding.as_ref() == Some(finding))
    }

    /// Returns the order of the first reported violation that `is_wanted` accepts.
    pub(super) fn order_where(&self, is_wanted: impl Fn(&Violation) -> bool) -> Option<&Order> {
        let mut all = self.reproduced.iter();
        let (counterexample, _) = all.find(|(_, found)| is_wanted(found))?;
        Some(&counterexample.order)
    }

    /// Returns whether `found` shows a problem that is not covered by the counterexamples that have
    /// already been chosen to be run again.
    pub(super) fn is_new(&self, found: &Counterexample) -> bool {
        !self.selected.iter().any(|known| known.supersedes(found))
            && (found.window_start.is_some() || !windows_explain(&self.selected, found.finding()))
    }

    /// Adds `found` to the counterexamples that have been chosen to be run again, and removes those
    /// that it makes redundant.
    pub(super) fn select(&mut self, found: &Counterexample) {
        self.selected.retain(|known| !found.supersedes(known));
        self.selected.push(found.clone());
    }

    /// Adds a counterexample to the report, with the violation of the run that has reproduced it.
    /// It is dropped if it only repeats a race that is reported already. Earlier entries that it
    /// makes redundant are removed.
    pub(super) fn add(&mut self, new: Counterexample, violation: Violation) {
        let all = &mut self.reproduced;
        if new.is_later_stage && !violation.has_cause() && !all.is_empty() {
            return;
        }
        // An entry without a known check and act is replaced by a counterexample that shows the
        // same finding more clearly.
        all.retain(|(known, found)| !found.blame.is_empty() || !new.supersedes(known));
        let is_preferred = |(known, found): &(Counterexample, Violation)| {
            let is_less_exact = known.window_start.is_none() && new.window_start.is_some();
            found.supersedes(&violation) && !(is_less_exact && violation.supersedes(found))
        };
        if all.iter().any(is_preferred) {
            return;
        }
        all.retain(|(_, found)| !violation.supersedes(found));
        all.push((new, violation));
        // Drop the order in which a finding first occurred once the located races with a known
        // cause account for all of that finding.
        let located = all.iter().filter(|(_, found)| found.has_cause());
        let located = Vec::from_iter(located.map(|(known, _)| known.clone()));
        all.retain(|(known, _)| {
            known.window_start.is_some() || !windows_explain(&located, known.finding())
        });
    }

    /// Returns a reported violation whose cause is known, to be shown instead of `violation`, whose
    /// cause is not. There is one only if the races that have been located account for the whole
    /// finding of `violation`.
    pub(super) fn replacement_for(&self, violation: &Violation) -> Option<&Violation> {
        let mut all = self.violations();
        let located = all.find(|found| !found.is_for_review() && !found.blame.is_empty());
        located.filter(|_| windows_explain(&self.selected, violation.finding.as_ref()))
    }
}
