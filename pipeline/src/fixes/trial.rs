//! Searches a case with a change, and decides whether that is a fix.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::rewrite::{Rewrite, Rewriter};
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_model::{DbError, Dialect, ErrorClass, Guarantee, Outcome, Value};
use rowlock_oracle::SerialOutcomes;
use rowlock_oracle::windows::telling_subjects;
use rowlock_real::proxy::Errors;
use rowlock_reports::fixes::{Change, Fix};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Body;
use rowlock_scenarios::source::Text;

use super::edit::Candidate;
use crate::backend::{ErrorRules, Trial, Trials, is_transient};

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

/// Why a change is no fix.
pub(super) enum Rejection {
    /// A limit has kept its trial from being as thorough as the search of the finding.
    CutShort,
    /// Its trial has found this violation.
    Violated(Box<Violation>),
    /// It cannot run, raises an error that no code should expect, or changes the serial outcomes.
    Harmful,
}

/// The result of the searches with one change.
struct Searched {
    /// The result without the tolerated findings.
    found: Exploration,
    /// The new errors.
    errors: Errors,
    /// The description of a violation that the change leaves, even if that is tolerated.
    remaining: Option<String>,
}

/// What all trials for one violation have in common.
pub(super) struct Trier<'a> {
    /// The search that has found it.
    exploration: &'a Exploration,
    /// The serial outcomes without any change.
    pub(super) serial: SerialOutcomes,
    /// The errors that occur without any change.
    known: Errors,
    /// Whether a deadlock counts as a new error even if the case has the check `no deadlock`.
    excuses_deadlocks: bool,
    /// The findings of the case's other races, which may remain.
    tolerated: Vec<Finding>,
}

impl<'t> Trier<'t> {
    /// Runs the serial orders of a case that has the `others` too. Returns `None` if no change could be
    /// compared with them.
    pub(super) fn new(
        trials: &mut dyn Trials,
        (exploration, violation): (&'t Exploration, &Violation),
        others: &[Violation],
    ) -> Option<Trier<'t>> {
        let mut trier = Trier {
            exploration,
            serial: SerialOutcomes {
                tables: Arc::from([]),
                runs: None,
                is_endless: false,
            },
            known: Errors::new(),
            excuses_deadlocks: false,
            tolerated: tolerated(violation, others),
        };
        let (serial, mut known) = trier.serial_outcomes(trials, None)?;
        for event in &violation.schedule.events {
            if let Some(Outcome::Failed(error)) = &event.outcome {
                known.insert(error.code.clone(), error.class);
            }
        }
        trier.excuses_deadlocks = violation.property != Guarantee::NoDeadlock
            && !known.values().any(|class| *class == ErrorClass::Deadlock);
        trier.serial = serial;
        trier.known = known;
        trier.serial.are_comparable().then_some(trier)
    }

    /// Returns a trial that tolerates no finding.
    fn trial<'a>(&self, case: &Case, candidate: Option<&'a Candidate>) -> Trial<'a> {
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
        let mut known = self.known.clone();
        // The migration may give up, but a request that is a program must not fail in the same way.
        let programs = case
            .processes
            .iter()
            .filter(|p| matches!(p.body, Body::External(_)));
        if let Some(code) = change.and_then(Change::lock_error)
            && programs.count() == 1
            && candidate.is_some_and(|candidate| {
                candidate.edits.iter().all(|edit| edit.site.step.is_none())
            })
        {
            known.remove(code);
        }
        Trial {
            rewriter: Arc::new(Rules {
                candidate: candidate.cloned(),
                dialect: case.database,
                known,
            }),
            case,
            setup: match change {
                Some(Change::UniqueIndex { sql, .. }) => Some(sql),
                _ => None,
            },
            tolerated: &[],
            errors: ErrorRules {
                known: self.known.clone(),
                has_change: candidate.is_some(),
            },
            wants_trace: matches!(change, Some(Change::TableLocks { .. })),
        }
    }

    /// Returns the serial outcomes with a change or without one, and the new errors in those runs.
    fn serial_outcomes(
        &self,
        trials: &mut dyn Trials,
        candidate: Option<&Candidate>,
    ) -> Option<(SerialOutcomes, Errors)> {
        let trial = self.trial(trials.case(), candidate);
        trials.serial_runs(&trial)
    }

    fn is_tolerated(&self, violation: &Violation) -> bool {
        let is_covered =
            |finding: &Finding| self.tolerated.iter().any(|other| other.covers(finding));
        violation.finding.as_ref().is_some_and(is_covered)
    }

    /// Searches the case with a change, unless it cannot run. A search does not tell which findings it has
    /// tolerated, so the first one tolerates none.
    fn search(&self, trials: &mut dyn Trials, candidate: &Candidate) -> Option<Searched> {
        let mut trial = self.trial(trials.case(), Some(candidate));
        let (mut found, mut errors) = trials.search(&trial)?;
        let remaining = found
            .verdict
            .violation()
            .map(|violation| violation.detail.clone());
        if remaining.is_some()
            && found
                .violations()
                .all(|violation| self.is_tolerated(violation))
        {
            trial.tolerated = &self.tolerated;
            (found, errors) = trials.search(&trial)?;
        }
        let mut violations = found.take_violations();
        violations.retain(|violation| !self.is_tolerated(violation));
        found.add_violations(violations);
        Some(Searched {
            found,
            errors,
            remaining,
        })
    }

    /// Returns whether a search has had as many delays as the finding needs. The levels beyond the first
    /// are searched only while that is cheap.
    fn has_enough_delays(&self, found: &Exploration) -> bool {
        let needed = self.exploration.scope.delays.map_or(0, |level| level.count);
        let level = found.scope.delays;
        level.is_none_or(|level| level.count >= needed || level.is_exhaustive)
    }

    /// Returns the fix, if a search with the change shows that it is one.
    pub(super) fn try_change(
        &self,
        trials: &mut dyn Trials,
        candidate: &Candidate,
    ) -> Result<Fix, Rejection> {
        let Searched {
            found,
            mut errors,
            remaining,
        } = self.search(trials, candidate).ok_or(Rejection::Harmful)?;
        if let Some(violation) = found.verdict.violation() {
            return Err(Rejection::Violated(Box::new(violation.clone())));
        }
        match found.verdict {
            // An event that only the race has caused disappears with it.
            Verdict::Holds | Verdict::Vacuous(VacuousReason::NoEvent(_)) => {
                if !self.has_enough_delays(&found) {
                    return Err(Rejection::CutShort);
                }
            }
            Verdict::Incomplete(_) => return Err(Rejection::CutShort),
            _ => return Err(Rejection::Harmful),
        }
        let serial = self.serial_outcomes(trials, Some(candidate));
        let keeps_outcomes = serial
            .is_some_and(|(outcomes, errors)| errors.is_empty() && self.serial.equal(&outcomes));
        let raises_errors = !errors.is_empty();
        // That error only follows another one.
        errors.retain(|_, class| *class != ErrorClass::TransactionAborted);
        let is_explained = !raises_errors || !errors.is_empty();
        if !is_explained || !keeps_outcomes {
            return Err(Rejection::Harmful);
        }
        // A trial does not count an error that follows a timeout, or that the counterexample has too.
        if let Some(code) = candidate.change.lock_error() {
            errors.insert(code.into(), ErrorClass::Contention);
        }
        let new_errors = errors
            .iter()
            .map(|(code, class)| (code.to_string(), *class));
        Ok(Fix {
            change: candidate.change.clone(),
            statements: candidate.statements(trials.case().database),
            new_errors: new_errors.collect(),
            states: found.counts.states,
            runs: found.counts.orders.map(|_| found.counts.executions),
            is_bounded: found.scope.switches.is_some(),
            remaining,
            left_out: found.notes.first().map(ToString::to_string),
        })
    }
}

/// Returns the findings that the fix of `own` may leave. A trial does not look for checks, so the other
/// races are known by their findings, and none of those may cover the one to be fixed.
///
/// Two checks of one table are one race if they go wrong in the same way. A change that left one of them
/// would remove only a part of what was reported, such as a second mail but not the second success.
fn tolerated(own: &Violation, others: &[Violation]) -> Vec<Finding> {
    let Some(finding) = &own.finding else {
        return Vec::new();
    };
    let of_other_race = |other: &Violation| {
        let has_checks = own.has_cause() && other.has_cause();
        let theirs = other.finding.clone();
        theirs.filter(|theirs| {
            let is_same_race = shares_checked_table(own, other) && has_part_of(theirs, finding);
            is_unrelated(finding, theirs) || (has_checks && !is_same_race)
        })
    };
    let mut all = Vec::from_iter(others.iter().filter_map(of_other_race));
    // A race is reported by its worst run, but has milder ones, and can coincide with a third.
    let subjects = all.iter().flat_map(|other| &other.subjects);
    let subjects = BTreeSet::from_iter(subjects.filter(|s| !finding.subjects.contains(s)).cloned());
    if !subjects.is_empty() {
        use FindingKind::{Answer, Differs, Lost, Overwrite, Twice};
        all.extend(
            [Twice, Lost, Overwrite, Differs, Answer].map(|kind| Finding {
                kind,
                subjects: subjects.clone(),
            }),
        );
    }
    all.retain(|other| !other.covers(finding));
    all
}

fn shares_checked_table(own: &Violation, other: &Violation) -> bool {
    own.blame.iter().any(|ours| {
        let mut theirs = other.blame.iter();
        theirs.any(|theirs| theirs.check.table == ours.check.table)
    })
}

/// Returns whether `other` has one of the things that are wrong in `finding`.
fn has_part_of(other: &Finding, finding: &Finding) -> bool {
    telling_subjects(finding).any(|subject| other.includes(subject))
}

/// Returns whether `other` belongs to another race than `finding`, if their checks are unknown. One that
/// shares a table or another subject with it is probably the same race, unless its data is right.
fn is_unrelated(finding: &Finding, other: &Finding) -> bool {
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
    fn a_second_success_is_a_part_of_a_finding_but_the_text_of_a_page_is_not() {
        let of = |kind, subjects: &[Subject]| Finding {
            kind,
            subjects: subjects.iter().cloned().collect(),
        };
        let column = |name: &str| Subject::Column("account".into(), name.into());
        let subjects = [column("balance"), Subject::Status, Subject::Body(None)];
        let own = of(FindingKind::Twice, &subjects);
        let is_part = |subject| has_part_of(&of(FindingKind::Differs, &[subject]), &own);
        assert!(is_part(Subject::Status) && is_part(Subject::Table("account".into())));
        assert!(!is_part(Subject::Body(None)) && !is_part(column("name")));
    }

    #[test]
    fn a_fix_may_leave_only_the_findings_of_other_races() {
        use FindingKind::{Differs, Error, Failed, Lost, Stuck, Twice};
        let of = |kind, table: &str, column: &str| Finding {
            kind,
            subjects: [Subject::Column(table.into(), column.into())].into(),
        };
        let lost = of(Lost, "account", "balance");
        assert!(!is_unrelated(&lost, &lost));
        assert!(!is_unrelated(&lost, &of(Differs, "account", "version")));
        assert!(is_unrelated(&lost, &of(Twice, "coupon", "uses")));
        let error = of(Error, "account", "balance");
        assert!(is_unrelated(&lost, &error));
        assert!(!is_unrelated(&of(Failed, "account", "balance"), &error));
        assert!(!is_unrelated(&Finding::of(Stuck), &Finding::of(Stuck)));
    }
}
