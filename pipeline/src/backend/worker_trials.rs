//! Tries fixes for a violation of workers that never exit, or for one that an episode has found.
//!
//! No search covers all runs of such programs, so a trial repeats their check, with only the kind of
//! fault that the violation needs. A sample can miss a bug. The *control* therefore comes first: the
//! same check without a change, which must find the violation.

use std::cell::OnceCell;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError};

use rowlock_model::fault::{FaultTable, Orders};
use rowlock_model::rewrite::{Rewrite, Rewriter};
use rowlock_model::work::{self, Budget};
use rowlock_model::{Property, Row};
use rowlock_oracle::SerialOutcomes;
use rowlock_real::proxy::Errors;

use super::{Trial, Trials, further_delays};
use crate::run::suite::SelectedCase;
use crate::run::{Case, CaseOutcome, ExploreOptions, attempt};
use crate::simulation::TrialOptions;
use crate::{Bounds, DbError, ErrorClass, Exploration, Scope, Value, Verdict};

/// Applies the change of a trial, if there is one, and collects the errors that the programs get.
#[derive(Debug)]
struct ErrorLog {
    change: Option<Arc<dyn Rewriter>>,
    errors: Mutex<Errors>,
}

impl Rewriter for ErrorLog {
    fn rewrite(&self, step: Option<(&str, &str)>, sql: &str, args: &[Value]) -> Option<Rewrite> {
        self.change.as_ref()?.rewrite(step, sql, args)
    }

    fn excuses(&self, error: &DbError) -> bool {
        // The faults of the check cause lost connections.
        if error.class != ErrorClass::ConnectionLost {
            let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
            errors.insert(Arc::clone(&error.code), error.class);
        }
        self.change
            .as_ref()
            .is_some_and(|change| change.excuses(error))
    }
}

/// The checks for the fixes of one violation.
pub(super) struct WorkerTrials<'a> {
    selected: SelectedCase<'a>,
    /// The trials of the case without its programs, which supply the tables and the catalog.
    schema: Box<dyn Trials + 'a>,
    options: ExploreOptions,
    bounds: Bounds,
    /// The budget of each check. It is the same for all, so that their stages get equal shares.
    steps: u64,
    /// The steps of the check that has found the violation.
    found_after: u64,
    /// The property that the control must violate.
    property: Option<Property>,
    /// The result and the errors of the control, once it has run. They are `None` if it has missed the violation.
    control: OnceCell<Option<(Exploration, Errors)>>,
}

impl<'a> WorkerTrials<'a> {
    /// Prepares the trials for the violation in `found`. They share the steps that the thread has left.
    pub(super) fn new(
        selected: SelectedCase<'a>,
        found: &Exploration,
        options: ExploreOptions,
        schema: Box<dyn Trials + 'a>,
    ) -> WorkerTrials<'a> {
        let violated = found.faults.rows.iter().find(|row| row.violated.is_some());
        let is_needed = |kind| violated.is_none_or(|row| row.fault == Some(kind));
        let mut bounds = selected.case.bounds.retaining(is_needed);
        bounds.delays = bounds.delays.or(further_delays(found));
        WorkerTrials {
            bounds,
            selected,
            schema,
            options,
            steps: (work::left() / 2).min(Budget::DEFAULT_STEPS),
            property: violated_property(found).cloned(),
            found_after: found.counts.steps,
            control: OnceCell::new(),
        }
    }

    /// Checks the case with `change`, and returns the result and the errors that the programs got.
    /// The check may end after twice the steps, `found_after`, in which an earlier one found the violation.
    fn check(
        &self,
        trial: &Trial<'_>,
        change: Option<Arc<dyn Rewriter>>,
        found_after: u64,
    ) -> Option<(Exploration, Errors)> {
        let log = Arc::new(ErrorLog {
            change,
            errors: Mutex::default(),
        });
        let options = ExploreOptions {
            budget: Some(Budget::Steps(self.steps)),
            trial: Some(TrialOptions {
                rewriter: log.clone(),
                sufficient_steps: 2 * found_after,
            }),
            guarantees: Vec::new(),
            record_traces: false,
            keeps_row_runs: false,
            debugging: None,
            ..self.options.clone()
        };
        let mut case = self.selected.case.clone();
        case.bounds = self.bounds.clone();
        case.guarantees.clone_from(&trial.case.guarantees);
        let SelectedCase {
            scenario,
            is_imported,
            ..
        } = self.selected;
        let on_progress = &mut |_: &_| ControlFlow::Continue(());
        let result = attempt(
            scenario,
            &case,
            is_imported,
            &options,
            None,
            &(),
            on_progress,
        );
        // The nested check has its own meter, so its steps are charged to the trials here.
        work::charge(result.steps);
        let CaseOutcome::Done(mut found, _) = result.outcome else {
            return None;
        };
        found.notes.clear();
        let errors = log.errors.lock().unwrap_or_else(PoisonError::into_inner);
        Some((found, errors.clone()))
    }
}

impl Trials for WorkerTrials<'_> {
    fn case(&self) -> &Case {
        self.schema.case()
    }

    fn can_add_transaction(&self) -> bool {
        true
    }

    fn is_exhausted(&self) -> bool {
        self.schema.is_exhausted()
    }

    fn query(&mut self, sql: &str) -> Option<Vec<Row>> {
        self.schema.query(sql)
    }

    fn serial_runs(&mut self, trial: &Trial<'_>) -> Option<(SerialOutcomes, Errors)> {
        let mut trial = trial.clone();
        trial.case.properties.clear();
        let (SerialOutcomes { tables, .. }, errors) = self.schema.serial_runs(&trial)?;
        Some((
            SerialOutcomes {
                tables,
                runs: None,
                is_endless: true,
            },
            errors,
        ))
    }

    fn search(&mut self, trial: &Trial<'_>) -> Option<(Exploration, Errors)> {
        let cut_short = || {
            let verdict = Verdict::stopped(
                "the budget does not suffice to find the violation again and to try the change",
            );
            Some((Exploration::new(verdict, Scope::default()), Errors::new()))
        };
        let control = self.control.get_or_init(|| {
            let control = self.check(trial, None, self.found_after);
            control.filter(|(found, _)| violated_property(found) == self.property.as_ref())
        });
        let Some((control, known)) = control.as_ref().filter(|_| work::left() >= self.steps) else {
            return cut_short();
        };
        let change = Some(Arc::clone(&trial.rewriter));
        let (found, mut errors) = self.check(trial, change, control.counts.steps)?;
        // Without serial runs, only this verdict shows that a change has kept the workers from their jobs.
        if matches!(found.verdict, Verdict::Vacuous(_)) {
            return None;
        }
        let is_from_episode = control.scope.live.is_some();
        if found.verdict.is_clean_sample()
            && !is_as_thorough(&found.faults, &control.faults, is_from_episode)
        {
            return cut_short();
        }
        errors.retain(|code, _| !known.contains_key(code));
        Some((found, trial.errors.new_errors(errors)?))
    }
}

fn violated_property(found: &Exploration) -> Option<&Property> {
    found.verdict.violation().map(|found| &found.property)
}

/// Returns whether the check with a change has come at least as far as the `control` had when it found
/// the violation, in an episode or else in a search. A search that has not finished does not count,
/// because the change gives its orders another sequence.
fn is_as_thorough(changed: &FaultTable, control: &FaultTable, is_from_episode: bool) -> bool {
    !changed.rows.is_empty()
        && changed.rows.iter().all(|row| {
            let earlier = control.rows.iter().find(|other| other.fault == row.fault);
            match earlier {
                Some(earlier) if earlier.violated.is_none() => true,
                Some(earlier) if is_from_episode => {
                    row.episodes >= earlier.episodes && row.points_hit >= earlier.points_hit
                }
                // A control that has no table does not say how far it has come.
                None if is_from_episode => row.episodes > 0 && row.points_hit == row.points,
                _ => row.orders > Orders::Partial,
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_must_be_checked_as_far_as_the_control_was() {
        let table = |orders, episodes| {
            let mut table = FaultTable::default();
            let row = table.row(None);
            (row.orders, row.episodes) = (orders, episodes);
            table
        };
        let mut control = table(Orders::Partial, 9);
        control.row(None).violated = Some(Property::Failed);
        assert!(is_as_thorough(&table(Orders::Partial, 9), &control, true));
        assert!(!is_as_thorough(
            &table(Orders::UpToWakeups(2), 8),
            &control,
            true
        ));
        assert!(is_as_thorough(
            &table(Orders::UpToWakeups(2), 0),
            &control,
            false
        ));
        assert!(!is_as_thorough(
            &table(Orders::Partial, 99),
            &control,
            false
        ));
    }
}
