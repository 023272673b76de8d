//! Turns each candidate into a trial, and runs it on a backend.

use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::rewrite::{Rewrite, Rewriter};
use rowlock_model::verdict::{Exploration, Violation};
use rowlock_model::{DbError, Dialect, Guarantee, Value};
use rowlock_oracle::SerialOutcomes;
use rowlock_real::proxy::Errors;
use rowlock_reports::fixes::Change;
use rowlock_scenarios::Case;
use rowlock_scenarios::source::Text;

use super::candidates::Candidate;
use crate::run::backend::{ErrorRules, Trial, Trials, is_transient};

#[derive(Debug)]
struct Rules {
    candidate: Option<Candidate>,
    dialect: Dialect,
    known: Errors,
}

impl Rewriter for Rules {
    fn rewrite(&self, step: Option<(&str, &str)>, sql: &str, args: &[Value]) -> Option<Rewrite> {
        self.candidate
            .as_ref()?
            .rewrite(step, sql, args, self.dialect)
    }

    /// A process that fails because of a new transient error counts as crashed. The change is then still
    /// a remedy if the data is right, and is reported with the error that the program must handle.
    fn excuses(&self, error: &DbError) -> bool {
        self.candidate.is_some()
            && is_transient(error.class)
            && !self.known.contains_key(&error.code)
    }
}

/// What all trials for one violation have in common.
pub(super) struct Goal {
    /// The errors that occur without any change.
    pub(super) known: Errors,
    /// Whether a deadlock counts as a new error even if the case has the check `no deadlock`.
    pub(super) excuses_deadlocks: bool,
    /// The findings of the case's other races, which may remain.
    pub(super) tolerated: Vec<Finding>,
}

impl Goal {
    /// Returns the goal of removing `finding` from a case that has the `others` too.
    pub(super) fn new(finding: Option<&Finding>, others: &[Finding]) -> Goal {
        let tolerated = others
            .iter()
            .filter(|other| finding.is_some_and(|own| tolerates(own, other)));
        Goal {
            known: Errors::new(),
            excuses_deadlocks: false,
            tolerated: tolerated.cloned().collect(),
        }
    }

    fn trial<'a>(&'a self, case: &Case, candidate: Option<&'a Candidate>) -> Trial<'a> {
        let mut case = case.clone();
        case.guarantees
            .retain(|g| *g != Guarantee::NoDeadlock || !self.excuses_deadlocks);
        let change = candidate.map(|candidate| &candidate.change);
        for process in &mut case.processes {
            match change {
                Some(Change::Isolation { level }) => process.isolation = *level,
                Some(Change::BeginImmediate { connect: Some(sql) }) => {
                    process.connect = Some(Text {
                        text: sql.as_str().into(),
                        span: 0..0,
                        verbatim: None,
                    });
                }
                _ => {}
            }
        }
        Trial {
            rewriter: Arc::new(Rules {
                candidate: candidate.cloned(),
                dialect: case.database,
                known: self.known.clone(),
            }),
            case,
            setup: match change {
                Some(Change::UniqueIndex { sql }) => Some(sql),
                _ => None,
            },
            tolerated: &self.tolerated,
            errors: ErrorRules {
                known: self.known.clone(),
                has_change: candidate.is_some(),
            },
        }
    }

    /// Returns the serial outcomes with a change or without one, and the new errors in those runs.
    pub(super) fn serial_outcomes(
        &self,
        trials: &mut dyn Trials,
        candidate: Option<&Candidate>,
    ) -> Option<(SerialOutcomes, Errors)> {
        let trial = self.trial(trials.case(), candidate);
        trials.serial_runs(&trial)
    }

    fn is_tolerated(&self, violation: &Violation) -> bool {
        let is_covered = |own: &Finding| self.tolerated.iter().any(|other| other.covers(own));
        violation.finding.as_ref().is_some_and(is_covered)
    }

    /// Searches the case with a change. Returns the result without the tolerated findings, and the new
    /// errors, unless it cannot run.
    pub(super) fn search(
        &self,
        trials: &mut dyn Trials,
        candidate: &Candidate,
    ) -> Option<(Exploration, Errors)> {
        let trial = self.trial(trials.case(), Some(candidate));
        let (mut found, errors) = trials.search(&trial)?;
        let mut violations = found.take_violations();
        violations.retain(|violation| !self.is_tolerated(violation));
        found.add_violations(violations);
        Some((found, errors))
    }
}

/// Returns whether the fix of the violation `finding` may leave `other`. One that shares a table or another
/// subject with it is probably the same race, unless its data is right.
fn tolerates(finding: &Finding, other: &Finding) -> bool {
    let tables = other.tables();
    let is_related = finding.covers(other)
        || !finding.subjects.is_disjoint(&other.subjects)
        || finding.tables().iter().any(|table| tables.contains(table));
    !is_related || (other.kind == FindingKind::Error && finding.kind != FindingKind::Failed)
}

#[cfg(test)]
mod tests {
    use rowlock_model::finding::Subject;

    use super::*;

    #[test]
    fn a_fix_may_leave_only_the_findings_of_other_races() {
        use FindingKind::{Differs, Error, Failed, Lost, Stuck, Twice};
        let of = |kind, table: &str, column: &str| Finding {
            kind,
            subjects: [Subject::Column(table.into(), column.into())].into(),
        };
        let lost = of(Lost, "account", "balance");
        assert!(!tolerates(&lost, &lost));
        assert!(!tolerates(&lost, &of(Differs, "account", "version")));
        assert!(tolerates(&lost, &of(Twice, "coupon", "uses")));
        let error = of(Error, "account", "balance");
        assert!(tolerates(&lost, &error));
        assert!(!tolerates(&of(Failed, "account", "balance"), &error));
        assert!(!tolerates(&Finding::of(Stuck), &Finding::of(Stuck)));
    }
}
