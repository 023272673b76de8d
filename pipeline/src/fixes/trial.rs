//! Verifies a candidate fix by searching the case again with the change applied. Such a search is
//! called a *trial*.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::rewrite::{Rewrite, Rewriter};
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_model::{DbError, Dialect, ErrorClass, Guarantee, Outcome, Value};
use rowlock_oracle::SerialOutcomes;
use rowlock_oracle::windows::telling_subjects;
use rowlock_real::proxy::Errors;
use rowlock_reports::faults::coverage_by_fault;
use rowlock_reports::fixes::{Change, Fix};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Body;
use rowlock_scenarios::source::Text;

use super::edit::Candidate;
use crate::backend::{ErrorRules, Trial, Trials, is_of_workers, is_transient};

/// The code of the error with which MySQL and MariaDB abort a transaction to end a deadlock.
const INNODB_DEADLOCK: &str = "1213";

/// The code of the error with which PostgreSQL aborts the second transaction that writes a row.
const SERIALIZATION_FAILURE: &str = "40001";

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

    /// Returns whether a program may exit unsuccessfully after `error` without that being a
    /// violation. It may if the candidate fix caused the error, and an application could retry or
    /// handle it, as with a deadlock.
    ///
    /// The process then counts as crashed. If the data is still correct, the fix is reported
    /// together with the error that the program must handle.
    fn excuses(&self, error: &DbError) -> bool {
        self.candidate.is_some()
            && is_transient(error.class)
            && !self.known.contains_key(&error.code)
    }
}

/// Why a candidate fix was rejected.
pub(super) enum Rejection {
    /// A limit kept the search with the candidate from being as thorough as the search that found
    /// the violation.
    CutShort,
    /// The search with the candidate found this violation.
    Violated(Box<Violation>),
    /// The case cannot run with the candidate, the candidate causes an error that an application
    /// cannot be expected to handle, or it changes the outcomes of running the processes one after
    /// another.
    Harmful,
}

/// The result of the searches with one change.
struct Searched {
    /// The result of the search, without the findings of other races that the fix may leave.
    found: Exploration,
    /// The database errors that do not occur without the change.
    errors: Errors,
    /// The description of a violation that the change leaves, even if that is tolerated.
    remaining: Option<String>,
}

/// Tries the candidate fixes for one violation, and holds the results without any change that they
/// are compared with.
pub(super) struct Trier<'a> {
    /// The result of the search that found the violation.
    exploration: &'a Exploration,
    /// The outcomes of running the processes one after another, without any change.
    pub(super) serial: SerialOutcomes,
    /// The errors that occur without any change.
    known: Errors,
    /// Whether a deadlock that a candidate causes is treated as an error to retry, instead of as a
    /// violation of the built-in check `no deadlock`. It is set unless the case deadlocks without
    /// any change.
    excuses_deadlocks: bool,
    /// The findings of the case's other races, which may remain.
    tolerated: Vec<Finding>,
}

impl<'t> Trier<'t> {
    /// Runs the processes of the unchanged case one after another, to learn the outcomes that a fix
    /// must preserve. `others` are the other violations that the search found.
    ///
    /// Returns `None` if those outcomes cannot be determined completely, for example because there
    /// are too many orders. No fix can then be verified.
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

    /// Returns the trial of `case` with `candidate` applied, or of the unchanged case if it is
    /// `None`. Its list of tolerated findings is empty.
    fn trial<'a>(&self, case: &Case, candidate: Option<&'a Candidate>) -> Trial<'a> {
        let mut case = case.clone();
        case.guarantees
            .retain(|g| *g != Guarantee::NoDeadlock || !self.excuses_deadlocks);
        let change = candidate.map(|candidate| &candidate.change);
        for process in &mut case.processes {
            match change {
                Some(Change::Isolation {
                    level,
                    changes_default: true,
                }) => process.isolation = *level,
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
        // With `NOWAIT` or a timeout, the migration is expected to fail with a lock error. Removing
        // that error from the known ones lets a program exit with it. This is done only if the
        // migration is the sole program, because a request must not be allowed to fail in the same
        // way.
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

    /// Searches the case with `candidate` applied. Returns `None` if the search cannot run.
    ///
    /// A search does not report the findings that it was told to tolerate, but the report must
    /// mention a race that remains. The first search therefore tolerates nothing. If it finds only
    /// other races, a second search tolerates those.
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

    /// Returns whether the search with a candidate fix, `found`, allowed as many delays (such as
    /// pauses of a program) per run as the search that found the violation. A search tries more
    /// than one delay only while that is cheap, so it may have stopped too early to verify the fix.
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
        let is_sample = found.scope.live.is_some() && found.verdict.is_clean_sample();
        match found.verdict {
            // An event that a property counts, or a write to the tables of its query, may never
            // occur. That is acceptable here, because it may have occurred only as a result of the
            // race.
            _ if found.verdict.holds_or_lacks_subject() => {
                if !self.has_enough_delays(&found) {
                    return Err(Rejection::CutShort);
                }
            }
            _ if is_sample => {}
            Verdict::Incomplete(_) => return Err(Rejection::CutShort),
            _ => return Err(Rejection::Harmful),
        }
        let serial = self.serial_outcomes(trials, Some(candidate));
        let keeps_outcomes = serial
            .is_some_and(|(outcomes, errors)| errors.is_empty() && self.serial.equal(&outcomes));
        let raises_errors = !errors.is_empty();
        // "Transaction is aborted" is only the consequence of an earlier error, so it is not
        // reported. If it is the only new error, its cause is unknown and the candidate is
        // rejected.
        errors.retain(|_, class| *class != ErrorClass::TransactionAborted);
        let is_explained = !raises_errors || !errors.is_empty();
        if !is_explained || !keeps_outcomes {
            return Err(Rejection::Harmful);
        }
        // A migration with `NOWAIT` or a timeout can always fail with its lock error, so the fix
        // must mention it. The search may not have counted it as new, because it ignores errors
        // that follow a timeout or that the counterexample has too.
        if let Some(code) = candidate.change.lock_error() {
            errors.insert(code.into(), ErrorClass::Contention);
        }
        // A range lock also covers neighboring values, so transactions on different values can
        // deadlock. The search cannot show that if all its processes work on the same value.
        if matches!(candidate.change, Change::RangeLock { .. }) {
            errors.insert(INNODB_DEADLOCK.into(), ErrorClass::Deadlock);
        }
        // This error is the purpose of a dummy write. It does not count as new if the case already
        // has it in another statement.
        if matches!(candidate.change, Change::DummyWrite { .. }) {
            errors.insert(SERIALIZATION_FAILURE.into(), ErrorClass::Serialization);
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
            coverage: is_of_workers(trials.case(), self.exploration)
                .then(|| coverage_by_fault(&found.faults)),
            is_bounded: found.scope.switches.is_some(),
            remaining,
            left_out: found.notes.first().map(ToString::to_string),
        })
    }
}

/// Returns the findings that may remain after the violation `own` is fixed, because they belong to
/// other races among `others`. The search with a candidate fix does not determine which statements
/// cause a violation, so the other races can be recognized only by their findings. None of the
/// returned findings includes the one to be fixed.
///
/// Two violations count as the same race if their stale reads are of the same table and the same
/// thing goes wrong in both. A fix must then remove both. Otherwise it could remove only part of
/// the reported problem, such as a duplicate email but not the duplicate success response.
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
    // Each race is reported by its worst run, but its other runs can have milder findings, or
    // combine it with yet another race. So also tolerate wrong data or a wrong response that
    // affects only the subjects of the other races.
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

/// Returns whether something that is wrong in `finding`, such as a column or the response status,
/// is also wrong in `other`. The text of a response does not count if `finding` also has wrong data
/// or an error.
fn has_part_of(other: &Finding, finding: &Finding) -> bool {
    telling_subjects(finding).any(|subject| other.includes(subject))
}

/// Guesses whether `other` belongs to a different race than `finding`, for use when the statements
/// that cause them are unknown.
///
/// Findings that share a table or another subject are assumed to be the same race. The exception is
/// an `other` that is only an unhandled error with correct data, unless `finding` is an unhandled
/// error with wrong data.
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
