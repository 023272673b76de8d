//! Records whether the statements of a run have done anything, so that a search of processes that
//! exercise nothing does not pass.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::inconclusive::{RejectedStep, is_rejection};
use rowlock_model::sql_text::Verb;
use rowlock_model::{DbError, Dialect, ErrorClass};
use rowlock_scenarios::scenario::{Process, Step};

use super::Errors;
use super::connection::Running;
use super::execution::Execution;

/// A summary of the writes and the errors of the completed requests of a run.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) has_sent_write: bool,
    /// Whether a write has matched a row.
    pub(crate) has_matched: bool,
    /// The last error of each process, apart from those that only follow from an earlier one.
    pub(crate) last_errors: BTreeMap<usize, DbError>,
    pub(crate) errors: Errors,
    /// Describes the first invalid SQL that a program has sent.
    pub(crate) invalid_sql: Option<String>,
    pub(crate) steps: StepResults,
}

/// The results of the steps of scripts, by the index of the process and the name of the step.
#[derive(Debug, Default)]
pub(crate) struct StepResults(BTreeMap<(usize, Arc<str>), StepResult>);

#[derive(Debug, Default)]
struct StepResult {
    has_succeeded: bool,
    /// The first error that [is a rejection](is_rejection).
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
    pub(crate) fn merge(&mut self, other: StepResults) {
        for (key, other) in other.0 {
            let result = self.0.entry(key).or_default();
            result.has_succeeded |= other.has_succeeded;
            result.rejection = result.rejection.take().or(other.rejection);
        }
    }

    /// Describes the first step that is a [dead end](RejectedStep::dead_end).
    pub(crate) fn dead_end(&self, processes: &[Process], dialect: Dialect) -> Option<String> {
        processes.iter().find_map(|process| {
            let results = |step: &Step| {
                let entries = self.0.iter().filter(|((at, name), _)| {
                    *name == step.name && processes[*at].group == process.group
                });
                Vec::from_iter(entries.map(|(_, result)| result))
            };
            let steps = process.steps();
            steps.iter().enumerate().find_map(|(at, step)| {
                let of_step = results(step);
                let error = of_step
                    .iter()
                    .find_map(|result| result.rejection.as_ref())?;
                if step.continue_on_error || of_step.iter().any(|result| result.has_succeeded) {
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

impl Execution<'_> {
    /// Records a request that has completed on a connection.
    pub(crate) fn note_activity(&mut self, at: usize, running: &Running) {
        let dialect = self.database.dbms.dialect();
        let activity = &mut self.activity;
        let request = &running.request;
        activity.has_matched |= running.has_matched;
        for reply in running
            .result
            .replies
            .iter()
            .filter(|reply| Verb::of_tag(&reply.tag).is_write_or_copy())
        {
            activity.has_sent_write = true;
            activity.has_matched |= reply.affected > 0;
        }
        let error = running.result.error.as_ref();
        // The search itself breaks connections.
        let sent = error.filter(|error| error.class != ErrorClass::ConnectionLost);
        activity
            .errors
            .extend(sent.map(|error| (error.code.clone(), error.class)));
        let Some(error) = error.filter(|error| error.class != ErrorClass::TransactionAborted)
        else {
            return;
        };
        // A statement that fails has no tag.
        let statement = request.statement.as_ref();
        activity.has_sent_write |=
            statement.is_some_and(|statement| Verb::of(&statement.sql, dialect).is_write_or_copy());
        let process = self.connections[at].process;
        activity.last_errors.insert(process, error.clone());
        let member = &self.members[process];
        if member.is_program() && error.is_invalid_sql() {
            let describe = || format!("a statement of {} is invalid SQL: {error}", member.label);
            activity.invalid_sql.get_or_insert_with(describe);
        }
    }
}
