//! Goes on after a finding.
//!
//! Every kind of search stops at its first violation. To go on, the finding joins those that count as
//! passing, and the whole search is repeated. The tries and the recordings of programs remain, so the
//! part that is repeated starts no program.

use rowlock_engine::interrupt;
use rowlock_model::finding::Finding;
use rowlock_model::verdict::{Exploration, Limits, Verdict};

use super::limited::note_interrupt;
use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};

impl Explorer {
    /// Lets the runs pass whose finding one of `findings` [covers](Finding::covers).
    #[must_use]
    pub fn tolerate(mut self, findings: impl IntoIterator<Item = Finding>) -> Explorer {
        self.tolerated.extend(findings);
        self
    }

    /// Makes the search go on after a violation that has a [`Finding`], as it always does after a
    /// review. The result has one counterexample for each finding.
    #[must_use]
    pub fn keep_going(mut self) -> Explorer {
        self.goes_on = true;
        self
    }
}

impl ActiveExploration {
    /// Calls `body` while the judge reports only the runs that have the kind and all the subjects of
    /// `finding`, so that a counterexample keeps them when it is changed.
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

    /// Repeats `search` until it finds nothing more for review, and with `goes_on` no further violation
    /// that has a finding. Returns the last result with the violations of all.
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
            // Tasks that are blocked on each other cannot go on, although that is tolerated.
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
