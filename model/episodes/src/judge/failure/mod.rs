//! Decides what a queue has done with a job whose handler has failed.
//!
//! Rowlock does not know the schema of a queue, so it cannot recognize a failed state or a dead letter. Instead, it
//! compares the rows of the job after the failure with those of the same run in which the handler succeeds.
//!
//! * `values` reads the values of a row, and disregards the times in them.
//! * `handler` finds the job, `rows` the rows that concern it, and `trace` follows each of those.
//! * `fate` compares one such row in the two runs.
//! * This file draws the conclusion from all rows.
//! * `retry` tells a retry from a buffered event, and `shared` recognizes a failure of several jobs.
//!
//! A failure is *recorded* if it leaves something that a success does not: a row that names the job, or a new value in
//! a row of the job. If the rows allow two readings, the result is a [doubt](Account::doubt) and not a guess.

mod fate;
mod handler;
mod retry;
mod rows;
mod shared;
#[cfg(test)]
mod tests;
mod trace;
mod values;

use rowlock_model::fault::FailureOutcome;

use self::fate::Fate;
use self::handler::Handler;
pub(crate) use self::retry::is_retried;
use self::rows::Course;
pub(crate) use self::shared::is_shared_failure;
use self::trace::{FollowedRow, Link, Role};
use crate::history::Entry;
use crate::time::{FINAL_SETTLING, SETTLING};

const UNCLEAR_ROWS: &str = "a failed job was not retried, and its rows do not show whether the failure is recorded; \
                            give such a job a state of its own, or store its ID in a table of failures";

const BUFFERED_EVENT: &str = "the event of a failed job appeared together with a later one, although the job was not \
                              finished; if your program buffers its events, open the file anew for each of them";

/// What a queue has done with a failed job. By default, the job is lost.
#[derive(Debug, Default)]
pub(crate) struct Account {
    /// The outcome, or `None` if the job must be retried, because nothing accounts for it.
    pub(crate) outcome: Option<FailureOutcome>,
    /// If the outcome is not certain, the note that says why.
    pub(crate) doubt: Option<&'static str>,
    /// If the failure is recorded only in other rows than the job's own, the columns in which those name the job.
    links: Vec<Link>,
    /// Those of the `links` that are in [new rows](Course::new_links), and that a success fills too.
    routine_links: Vec<Link>,
}

impl Account {
    /// Returns the account of a failed job that has been reported as handled in the `entries` of its run.
    pub(crate) fn of_handled(entries: &[Entry]) -> Account {
        Account {
            doubt: (!is_retried(entries)).then_some(BUFFERED_EVENT),
            ..FailureOutcome::Retried.into()
        }
    }

    fn unclear() -> Account {
        Account {
            doubt: Some(UNCLEAR_ROWS),
            ..FailureOutcome::Recorded.into()
        }
    }

    /// Returns a doubt if the failure of another job, with which `entries` end, shows that the record has named the
    /// first job only by chance. For example, the job may have had the same number as its worker.
    pub(crate) fn doubt_after(&self, entries: &[Entry]) -> Option<&'static str> {
        let second = Course::of(entries, Handler::of_last_episode(entries)?);
        let is_chance = !self.links.is_empty() && self.links.iter().all(|it| second.refutes(*it));
        is_chance.then_some(UNCLEAR_ROWS)
    }

    /// Disregards the links that may be a row's own ID, and adds a doubt if no other is left. A table that gets one row
    /// for each job keeps pace with the IDs of the jobs. `is_serial` takes a table and the position of a column.
    pub(crate) fn without_serials(mut self, is_serial: impl Fn(u32, usize) -> bool) -> Account {
        let is_own_id =
            |it: &Link| self.routine_links.contains(it) && is_serial(it.table, it.column);
        self.links.retain(|it| !is_own_id(it));
        if self.links.is_empty() && !self.routine_links.is_empty() {
            return Account::unclear();
        }
        self
    }
}

impl From<FailureOutcome> for Account {
    fn from(outcome: FailureOutcome) -> Account {
        Account {
            outcome: Some(outcome),
            ..Account::default()
        }
    }
}

/// The changes that follow the end of a job's handler.
#[derive(Debug)]
pub(crate) struct Aftermath(Course);

impl Aftermath {
    /// Reads the `entries` of a run whose last episode has one job, whose handler either fails or reports that job.
    /// The earlier episodes show which values tell this job from others.
    pub(crate) fn of(entries: &[Entry]) -> Aftermath {
        let handler = Handler::of_last_episode(entries);
        Aftermath(handler.map_or_else(Course::default, |it| Course::of(entries, it)))
    }

    /// Returns for how long the workers must run after the success with which this failure is to be compared, in
    /// microseconds. They get twice the time of the last change, or a day if the job may still await an acknowledgment.
    pub(crate) fn comparison_micros(&self) -> i64 {
        let Aftermath(course) = self;
        let changes = course.job_rows().filter_map(|row| row.last_change);
        let insertions = course.insertions.iter().map(|it| it.micros);
        match changes.chain(insertions).max() {
            _ if course.job_rows().any(FollowedRow::seems_claimed) => FINAL_SETTLING,
            None if course.job_rows().next().is_some() => FINAL_SETTLING,
            last => (2 * last.unwrap_or(0)).clamp(SETTLING, FINAL_SETTLING),
        }
    }

    /// Compares these changes, which follow a failure, with those after a `success` of the same job.
    pub(crate) fn compare(&self, success: &Aftermath) -> Account {
        let Aftermath(failure) = self;
        let Aftermath(success) = success;
        let mut fates = Vec::new();
        let mut links = Vec::new();
        for (at, row) in failure.rows.iter().enumerate() {
            let fate = Fate::of(row, success.counterpart(failure, at), success.micros);
            if fate == Fate::Recorded {
                links.extend(&row.links);
            }
            fates.push((row.role, fate));
        }
        for insertion in &failure.insertions {
            // Maintenance may archive every finished job, later than the success has been watched.
            let is_unmatched =
                insertion.micros > success.micros && success.job_rows().any(|row| !row.is_deleted);
            let fate = if success.has_insertion(insertion) {
                continue;
            } else if is_unmatched || insertion.links.is_empty() {
                Fate::Unclear
            } else {
                links.extend(&insertion.links);
                Fate::Recorded
            };
            fates.push((Role::Named, fate));
        }
        let has = |fate| fates.iter().any(|(_, other)| *other == fate);
        if fates.contains(&(Role::Own, Fate::Recorded)) {
            FailureOutcome::Recorded.into()
        } else if has(Fate::Recorded) {
            let is_routine = |it: &Link| failure.new_links.contains(it) && success.has_link(*it);
            Account {
                routine_links: links.iter().copied().filter(is_routine).collect(),
                links,
                ..FailureOutcome::Recorded.into()
            }
        } else if has(Fate::Unclear) {
            Account::unclear()
        } else if fates.contains(&(Role::Own, Fate::Acknowledged)) {
            FailureOutcome::TreatedAsSuccess.into()
        } else if has(Fate::Lost) {
            Account::default()
        } else if has(Fate::Acknowledged) {
            FailureOutcome::TreatedAsSuccess.into()
        } else {
            let outcome = outcome_of_untouched(failure, success);
            outcome.map_or_else(Account::default, Account::from)
        }
    }
}

/// Returns the outcome for a job whose rows neither the failure nor the success has changed, or `None` if it is lost.
/// The queue has either acknowledged the job in advance, or does so in another row.
fn outcome_of_untouched(failure: &Course, success: &Course) -> Option<FailureOutcome> {
    let has_row = |role| failure.rows.iter().any(|row| row.role == role);
    if failure.is_taken && !has_row(Role::Own) && !has_row(Role::Named) {
        return Some(FailureOutcome::NotRetried);
    }
    let mut insertions = success.insertions.iter().filter(|it| !it.links.is_empty());
    if insertions.clone().next().is_some() || success.job_rows().any(|it| it.last_change.is_some())
    {
        let is_alike = insertions.any(|it| failure.has_insertion(it));
        return is_alike.then_some(FailureOutcome::TreatedAsSuccess);
    }
    if failure.is_taken || success.reaction.is_empty() {
        return Some(FailureOutcome::NotRetried);
    }
    // The queue leaves the rows of its jobs alone, as an outbox with a cursor does.
    let is_alike = !failure.reaction.is_disjoint(&success.reaction);
    is_alike.then_some(FailureOutcome::TreatedAsSuccess)
}
