//! Tells the retry of a failed job from the late arrival of its event.
//!
//! A program that keeps a buffered file open for its events still has the line whose write has failed. It writes that
//! line with its next event, or when it exits. Such a report counts only if the job's rows show a further attempt.

use super::handler::Handler;
use super::rows::Course;
use super::trace::{FollowedRow, Role};
use super::values::Form;
use crate::history::{Entry, Record};

/// Returns whether the workers have handled the job of the last failed handler in `entries` after all.
pub(crate) fn is_retried(entries: &[Entry]) -> bool {
    let Some(failure) = Handler::of_failure(entries) else {
        return true;
    };
    let reports = (0..entries.len()).filter_map(|at| Handler::of_report(entries, at));
    let (own, others): (Vec<_>, Vec<_>) = reports.partition(|it| it.job == failure.job);
    let Some(&report) = own.iter().find(|it| it.at > failure.at) else {
        return false;
    };
    if own.len() > 1 || !may_be_buffered(entries, failure, report) {
        return true;
    }
    let claimed = Course::of(entries, failure);
    let finished = Course::of(entries, report);
    let usual = others.first().map(|other| Course::of(entries, *other));
    let mut rows = finished.rows.iter().enumerate();
    claimed
        .rows
        .iter()
        .any(|row| is_claimed_again(row, report.at))
        || rows.any(|(at, row)| {
            let usual = usual.as_ref().and_then(|it| it.counterpart(&finished, at));
            row.role == Role::Own && is_acknowledged(row, usual)
        })
}

/// Returns whether the process that has met the `failure` has made the `report` just before another event or its exit.
fn may_be_buffered(entries: &[Entry], failure: Handler, report: Handler) -> bool {
    let is_exit = |entry: &Entry| matches!(entry.record, Record::Exited { worker, .. } if worker == failure.worker);
    let mut later = entries[report.at + 1..].iter();
    let is_flushed = later.find_map(|entry| match entry.record {
        Record::Event { worker, .. } if worker == failure.worker => Some(true),
        Record::Statement { worker, .. } if worker == failure.worker => Some(false),
        Record::Waited { .. } => Some(false),
        _ => is_exit(entry).then_some(true),
    });
    report.worker == failure.worker
        && !entries[failure.at..report.at].iter().any(is_exit)
        && is_flushed == Some(true)
}

/// Returns whether `row` has lost the values of its claim and got them back, before the entry with the index `end`.
fn is_claimed_again(row: &FollowedRow, end: usize) -> bool {
    let has_claim = |values: &[Form]| {
        let mut columns = row.columns.iter().zip(values);
        columns.all(|(it, value)| !it.is_claimed || value.is_number() || *value == it.at_handler)
    };
    let updates = row.updates.iter().take_while(|(at, _)| *at < end);
    let mut released = updates.skip_while(|(_, values)| has_claim(values));
    released.any(|(_, values)| !values.is_empty() && has_claim(values))
}

/// Returns whether `row` has changed after its report in the same way as the row of a `usual` job, if there is one.
fn is_acknowledged(row: &FollowedRow, usual: Option<&FollowedRow>) -> bool {
    let is_alike = |usual: &FollowedRow| {
        let mut columns = row.columns.iter().zip(&usual.columns);
        // A result differs from job to job, so it only has to exist.
        columns.all(|(column, usual)| {
            !usual.is_new
                || column.last == usual.last
                || (column.is_new && usual.at_handler == Form::Blank)
        }) && (row.is_deleted || usual.columns.iter().any(|it| it.is_new))
    };
    row.last_change.is_some() && usual.is_none_or(is_alike)
}
