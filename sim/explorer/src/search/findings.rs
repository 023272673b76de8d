//! Continues a search after it has found a problem, in order to report the other problems too.
//!
//! Every kind of search stops at its first violation. To continue, the *finding* of that violation
//! (its kind, and the tables or other subjects concerned) is added to those that are tolerated, and
//! the whole search is repeated. The recorded behavior of the processes is kept, so the repeated
//! part does not start any external program again.

use rowlock_engine::interrupt;
use rowlock_model::finding::Finding;
use rowlock_model::verdict::{Exploration, Limits, Verdict};

use super::limited::note_interrupt;
use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};

impl Explorer {
    /// Accepts known problems. A run passes if one of `findings` [covers](Finding::covers) its own
    /// finding, that is, has the same kind and includes all of its subjects, such as its tables.
    #[must_use]
    pub fn tolerate(mut self, findings: impl IntoIterator<Item = Finding>) -> Explorer {
        self.tolerated.extend(findings);
        self
    }

    /// Makes the search continue after a violation that has a [`Finding`], so that the result has
    /// one counterexample for each distinct finding. After a finding that only needs review, the
    /// search always continues.
    #[must_use]
    pub fn keep_going(mut self) -> Explorer {
        self.goes_on = true;
        self
    }
}

impl ActiveExploration {
    /// Calls `body` while the check `no race` reports only those runs whose finding has the kind
    /// and all the subjects of `finding`. This keeps a counterexample from turning into one for
    /// another problem while it is shrunk or explained. With `None`, there is no such restriction.
    pub(crate) fn seeking<R>(
        &mut self,
        finding: Option<Finding>,
        body: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let outer = std::mem::replace(&mut self.global.config.sought, finding);
        let result = body(self);
        self.global.config.sought = outer;
        result
    }

    /// Repeats `search` for as long as it ends with a new finding that needs review, and tolerates
    /// that finding from then on. If `goes_on` is set, it does the same for violations that have a
    /// finding. Returns the result of the last search, to which the violations of the earlier ones
    /// are added.
    pub(super) fn past_findings<T: AsMut<Exploration>>(
        &mut self,
        limits: &Limits,
        goes_on: bool,
        mut search: impl FnMut(&mut Self, &Limits) -> Result<T, ExploreError>,
    ) -> Result<T, ExploreError> {
        let mut limits = limits.clone();
        let mut passed = Vec::new();
        let mut result = search(self, &limits)?;
        loop {
            let last = result.as_mut();
            let Some(violation) = last.verdict.violation() else {
                break;
            };
            // A finding that is already tolerated can still be reported, as when tasks are blocked
            // on each other and the run cannot continue. Repeating the search would then not help.
            let is_passable = |finding: &&Finding| {
                (goes_on || violation.is_for_review()) && !self.global.tolerates(finding)
            };
            let Some(finding) = violation.finding.as_ref().filter(is_passable) else {
                break;
            };
            self.global.config.tolerated.push(finding.clone());
            passed.push((violation.clone(), std::mem::take(&mut last.notes)));
            limits.states = limits.states.saturating_sub(last.counts.states).max(1);
            if let Some(limit) = interrupt::description() {
                last.verdict = Verdict::stopped(limit);
                break;
            }
            self.switch_plans(&[]);
            self.global.set_preemptions(0);
            match search(self, &limits) {
                Ok(next) => result = next,
                Err(ExploreError::Interrupted(limit)) => {
                    last.verdict = Verdict::stopped(limit);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        let last = result.as_mut();
        note_interrupt(last);
        last.add_violations(passed.iter().map(|(violation, _)| violation.clone()));
        let worst = last.verdict.violation();
        if let Some((_, mut notes)) = passed
            .into_iter()
            .find(|(violation, _)| Some(violation) == worst)
        {
            notes.retain(|note| !last.notes.contains(note));
            last.notes.splice(0..0, notes);
        }
        Ok(result)
    }
}
