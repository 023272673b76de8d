//! Records whether the statements of a run have done anything, so that a search of processes that
//! exercise nothing does not pass.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::inconclusive::{QueryCoverage, RejectedStep, is_rejection};
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::{DbError, Dialect, ErrorClass};
use rowlock_scenarios::scenario::{Process, Step};

/// The errors that the database server has sent to the processes. Maps each error code, such as a
/// SQLSTATE, to its class.
pub type Errors = BTreeMap<Arc<str>, ErrorClass>;

/// The work that the processes have done, in one run or in all runs of a search.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) has_sent_write: bool,
    /// Whether a write has matched a row, or the data may have changed in another way.
    pub(crate) may_have_written: bool,
    /// Whether two processes may have competed for a row or a lock.
    pub(crate) may_have_contention: bool,
    /// Whether a program on SQLite has read the time of day.
    pub(crate) has_read_clock: bool,
    /// The processes that have sent a statement.
    pub(crate) active: BTreeSet<usize>,
    /// The HTTP requests that the application has accepted, as opposed to answering with an error
    /// status. Each entry is the index of the process and the title of the request, such as
    /// `POST /orders`.
    pub(crate) accepted: BTreeSet<(usize, Arc<str>)>,
    /// The names of the `sometimes` properties that have been satisfied. Such a property is a
    /// condition that must be true in at least one run.
    pub(crate) occurred: BTreeSet<String>,
    /// The indexes of the properties whose event has occurred at least once. For example, a
    /// property that allows at most one email to be sent has been tested only if some run has sent
    /// one.
    pub(crate) exercised: BTreeSet<usize>,
    /// For each property that is a query, what the processes have done to the tables that it reads.
    pub(crate) queries: Vec<QueryCoverage>,
    /// Describes the first statement that could race with another process in the middle of its
    /// execution, such as an `INSERT ... SELECT` outside a transaction. A real server runs each
    /// statement as a whole, so the search cannot explore such a race.
    pub(crate) inner_race: Option<String>,
    /// The first reason why the search cannot cover every order, such as a timer that has fired. If
    /// there is one, a search that finds no violation is `incomplete`.
    pub(crate) gap: Option<Leftover>,
    /// The last database error of each process, by the index of the process. Errors that only
    /// follow from an earlier one, such as "current transaction is aborted", do not count.
    pub(crate) last_errors: BTreeMap<usize, DbError>,
    pub(crate) errors: Errors,
    /// Describes the first invalid SQL that a program has sent.
    pub(crate) invalid_sql: Option<String>,
    pub(crate) steps: StepResults,
}

impl Activity {
    /// Records a reason why the search cannot cover every order, unless there is one already.
    pub(crate) fn add_gap(&mut self, kind: LeftoverKind, reason: &str) {
        self.gap.get_or_insert_with(|| Leftover::new(kind, reason));
    }

    /// Adds the activity of a later run.
    pub(crate) fn merge(&mut self, later: Activity) {
        self.has_sent_write |= later.has_sent_write;
        self.may_have_written |= later.may_have_written;
        self.may_have_contention |= later.may_have_contention;
        self.has_read_clock |= later.has_read_clock;
        self.active.extend(later.active);
        self.accepted.extend(later.accepted);
        self.occurred.extend(later.occurred);
        self.exercised.extend(later.exercised);
        QueryCoverage::merge(&mut self.queries, &later.queries);
        self.inner_race = self.inner_race.take().or(later.inner_race);
        self.gap = self.gap.take().or(later.gap);
        self.last_errors.extend(later.last_errors);
        self.errors.extend(later.errors);
        self.invalid_sql = self.invalid_sql.take().or(later.invalid_sql);
        self.steps.merge(later.steps);
    }
}

/// The results of the steps of scripts, by the index of the process and the name of the step.
#[derive(Debug, Default)]
pub(crate) struct StepResults(BTreeMap<(usize, Arc<str>), StepResult>);

#[derive(Debug, Default)]
struct StepResult {
    has_succeeded: bool,
    /// The first error that the statement or its data has caused, such as a constraint violation,
    /// as opposed to one that is due to timing or to an injected fault. See [`is_rejection`].
    rejection: Option<DbError>,
}

impl StepResults {
    pub(crate) fn record(&mut self, process: usize, step: Arc<str>, error: Option<&DbError>) {
        let result = self.0.entry((process, step)).or_default();
        result.has_succeeded |= error.is_none();
        let rejection = error.filter(|error| is_rejection(error));
        result.rejection = result.rejection.take().or_else(|| rejection.cloned());
    }

    /// Adds the results of another run.
    fn merge(&mut self, other: StepResults) {
        for (key, other) in other.0 {
            let result = self.0.entry(key).or_default();
            result.has_succeeded |= other.has_succeeded;
            result.rejection = result.rejection.take().or(other.rejection);
        }
    }

    /// Describes the first step of a script that the server has rejected and that has succeeded in
    /// no run, if that leaves a part of the script untested. For example, a misspelled column can
    /// stop the script before its later steps. See [`RejectedStep::dead_end`] for the exact
    /// conditions.
    pub(crate) fn dead_end(&self, processes: &[Process], dialect: Dialect) -> Option<String> {
        processes.iter().find_map(|process| {
            let results = |step: &Step| {
                let all = self.0.iter().filter(|((at, name), _)| {
                    *name == step.name && processes[*at].group == process.group
                });
                Vec::from_iter(all.map(|(_, result)| result))
            };
            let steps = process.steps();
            steps.iter().enumerate().find_map(|(at, step)| {
                let all = results(step);
                let error = all.iter().find_map(|result| result.rejection.as_ref())?;
                if step.continue_on_error || all.iter().any(|result| result.has_succeeded) {
                    return None;
                }
                let rejected = RejectedStep {
                    title: match &step.origin {
                        Some((file, line)) => format!("the statement at {}:{line}", file.path),
                        None => format!("`{}`", step.name),
                    },
                    process: &process.group,
                    condition: step.when_text.as_deref(),
                    is_from_file: step.origin.is_some(),
                    sql: step.sql().map_or("", |sql| sql),
                    error,
                };
                let unreached = steps[at..]
                    .iter()
                    .filter(|later| later.sql().is_some() && results(later).is_empty());
                rejected.dead_end(unreached.map(|later| later.when_text.as_deref()), dialect)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an activity in which every field is set, with `name` for each text.
    fn busy(process: usize, name: &str) -> Activity {
        let error = DbError::postgres("23505", name);
        let mut steps = StepResults::default();
        steps.record(0, "insert".into(), Some(&error));
        steps.record(0, "insert".into(), None);
        Activity {
            has_read_clock: true,
            has_sent_write: true,
            may_have_written: true,
            may_have_contention: true,
            active: [process].into(),
            accepted: [(process, name.into())].into(),
            occurred: [name.into()].into(),
            exercised: [process].into(),
            queries: vec![QueryCoverage::default()],
            inner_race: Some(name.into()),
            gap: Some(Leftover::new(LeftoverKind::Uncontrolled, name)),
            errors: [(name.into(), error.class)].into(),
            last_errors: [(0, error)].into(),
            invalid_sql: Some(name.into()),
            steps,
        }
    }

    #[test]
    fn idle_runs_before_and_after_a_run_erase_nothing() {
        let mut all = Activity::default();
        all.merge(busy(0, "only"));
        all.merge(Activity::default());
        assert_eq!(format!("{all:?}"), format!("{:?}", busy(0, "only")));
    }

    #[test]
    fn merging_keeps_the_first_descriptions_and_the_last_errors() {
        let mut all = busy(0, "first");
        all.merge(busy(1, "second"));
        all.add_gap(LeftoverKind::Uncontrolled, "third");
        assert_eq!(all.gap, busy(0, "first").gap);
        for description in [all.inner_race, all.invalid_sql] {
            assert_eq!(description.unwrap(), "first");
        }
        assert_eq!(&*all.last_errors[&0].message, "second");
        assert_eq!(
            [
                all.active.len(),
                all.accepted.len(),
                all.occurred.len(),
                all.errors.len()
            ],
            [2; 4]
        );
    }
}
