//! Decides whether a worker that stops when it is idle has stopped too early.
//!
//! A worker can ask for an *idle signal*, which Rowlock sends when the worker sleeps with no
//! request outstanding. The worker then shuts down. But Rowlock cannot distinguish the sleep
//! between two polls from a sleep before the first poll, or from a sleep in a handler that the
//! worker abandons when it stops. In those cases, a search would pass without having seen the work.
//! So Rowlock runs the worker again without the signal, and lets it wake up [`LATER_WAKEUPS`]
//! times. A statement is *new* if the worker sends it in that run, but in no run of the search.
//!
//! A new statement is harmless only if it is periodic maintenance, such as a cleanup. It counts as
//! such if the worker has polled, and still sends the statement in the second half of the wake-ups.
//! A *poll* is a statement that has sometimes found rows and sometimes none, and that the worker
//! sends again after a sleep. A heartbeat always finds its row, so it is not mistaken for a poll.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::QueryResult;
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::note::Note;
use rowlock_model::verdict::Verdict;

use crate::START_UP_ADVICE;

/// How many more times a worker is allowed to wake up when Rowlock checks whether it stops too
/// early. That check repeats a run without telling the worker that it is idle, to see what it would
/// have done next.
pub const LATER_WAKEUPS: usize = 64;

/// A statement that a worker sent when it was kept running past the point at which the search had
/// told it to stop as idle. An HTTP call to a service counts as a statement too.
///
/// `K` identifies the kind of a statement. Statements of one kind differ only in their values.
#[derive(Clone, Debug)]
pub struct LaterStatement<K> {
    /// The kind of the statement, which is equal for statements that differ only in their values.
    pub kind: K,
    /// The text of the statement.
    pub sql: Arc<str>,
    /// The number of the wake-up after which it was sent, from 0.
    pub wakeup: usize,
}

/// The kinds of statement that a worker has sent in any run of a search, and whether each kind has
/// found rows, found none, or both. Statements of one kind `K` differ only in their values.
#[derive(Debug)]
pub struct SearchedStatements<K> {
    sent: BTreeSet<K>,
    with_rows: BTreeSet<K>,
    without_rows: BTreeSet<K>,
}

/// What a search has missed because a worker shut down as soon as it was told that it is idle. The
/// variants are ordered from the least to the most serious.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopFinding {
    /// The worker polled for jobs, but always stopped before it sent a periodic statement, such as
    /// a cleanup. The value is a message that names the statement. The verdict is not affected.
    OmitsMaintenance(String),
    /// It is unknown whether the worker with this name stops too early, because the extra run that
    /// checks this could not be completed.
    Unknown(String),
    /// The worker always stopped before a part of its real work, such as its first poll or the end
    /// of a handler. The value is a message that describes the missing work.
    TooEarly(String),
}

impl<K: Ord> SearchedStatements<K> {
    /// Starts with the kinds of all statements that were sent.
    pub fn new(sent: impl IntoIterator<Item = K>) -> SearchedStatements<K> {
        SearchedStatements {
            sent: BTreeSet::from_iter(sent),
            with_rows: BTreeSet::new(),
            without_rows: BTreeSet::new(),
        }
    }

    /// Records the result of a statement.
    pub fn note_result(&mut self, kind: K, result: &QueryResult) {
        if has_rows(result) {
            self.with_rows.insert(kind);
        } else {
            self.without_rows.insert(kind);
        }
    }

    fn is_poll(&self, kind: &K) -> bool {
        self.sent.contains(kind)
            && self.with_rows.contains(kind)
            && self.without_rows.contains(kind)
    }

    /// Decides whether the worker `name` stopped too early in the search. `later` has the
    /// statements that it sent when it was kept running instead of being told to stop. Returns
    /// `None` if the search has already seen every kind of statement in `later`.
    pub fn judge(&self, name: &str, later: &[LaterStatement<K>]) -> Option<StopFinding> {
        let has_polled = later.iter().any(|sent| self.is_poll(&sent.kind));
        // Periodic maintenance that runs in the first half of the wake-ups runs again in the second
        // half. The last statement of a job handler is repeated too, but only until the jobs are
        // done.
        let is_on_timer = |new: &LaterStatement<K>| {
            let mut repetitions = later.iter().filter(|sent| sent.kind == new.kind);
            repetitions.any(|sent| sent.wakeup >= LATER_WAKEUPS / 2)
        };
        let text = |new: &LaterStatement<K>| {
            let statement = Vec::from_iter(new.sql.split_whitespace()).join(" ");
            format!(
                "a statement was not checked, because in every run `{name}` was told that it is \
                 idle, and stopped before it had sent: {statement}"
            )
        };
        let mut new = later.iter().filter(|sent| !self.sent.contains(&sent.kind));
        match new.clone().find(|new| !has_polled || !is_on_timer(new)) {
            Some(work) => Some(StopFinding::TooEarly(text(work))),
            None => new.next().map(text).map(StopFinding::OmitsMaintenance),
        }
    }
}

/// Returns whether a statement has returned or changed rows.
pub fn has_rows(result: &QueryResult) -> bool {
    result.affected > 0 || !result.rows.is_empty()
}

impl StopFinding {
    /// Applies this finding to a search that has found no violation. Missed maintenance only adds a
    /// note. Otherwise the verdict becomes `incomplete` if the worker could not be checked, or
    /// `vacuous` if it stopped too early.
    pub fn apply(self, verdict: &mut Verdict, notes: &mut Vec<Note>) {
        match self {
            StopFinding::OmitsMaintenance(text) => notes.push(Note::assumption(text)),
            StopFinding::Unknown(name) => {
                *verdict = Verdict::stopped(format!(
                    "`{name}` stops when it is told that it is idle, and Rowlock could not run it \
                     again to check that it has done its work by then; make sure that it behaves \
                     the same in every run, and that no time limit ends the check"
                ));
            }
            StopFinding::TooEarly(text) => {
                *verdict = Verdict::Vacuous(VacuousReason::NotExercised(text));
                *notes = vec![Note::hint(START_UP_ADVICE)];
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a worker that sends these statements, one in each wake-up. In the search, `beat` has always
    /// found a row, and `claim` has only sometimes, if it is among the `searched` statements.
    fn judge(searched: &[&'static str], later: &[&'static str]) -> Option<StopFinding> {
        let one_row = QueryResult {
            affected: 1,
            ..QueryResult::default()
        };
        let mut statements = SearchedStatements::new(searched.iter().copied());
        statements.note_result("beat", &one_row);
        statements.note_result("claim", &one_row);
        statements.note_result("claim", &QueryResult::default());
        let later = later
            .iter()
            .enumerate()
            .map(|(wakeup, sql)| LaterStatement {
                kind: *sql,
                sql: Arc::from(*sql),
                wakeup,
            });
        statements.judge("w", &Vec::from_iter(later))
    }

    /// Fills the wake-ups after the `first` ones with polls and maintenance.
    fn with_routine(first: &[&'static str]) -> Vec<&'static str> {
        let routine = ["claim", "sweep"].into_iter().cycle();
        let all = first.iter().copied().chain(routine);
        all.take(LATER_WAKEUPS).collect()
    }

    fn unsent(sql: &str) -> String {
        format!(
            "a statement was not checked, because in every run `w` was told that it is idle, and \
             stopped before it had sent: {sql}"
        )
    }

    #[test]
    fn a_worker_that_only_repeats_itself_was_idle() {
        assert_eq!(judge(&["beat", "claim"], &["beat", "claim", "beat"]), None);
    }

    #[test]
    fn a_heartbeat_does_not_hide_the_first_poll() {
        let found = judge(&["beat"], &["beat", "beat", "claim", "beat", "claim"]);
        assert_eq!(found, Some(StopFinding::TooEarly(unsent("claim"))));
    }

    #[test]
    fn maintenance_between_two_polls_is_only_noted() {
        let found = judge(&["claim"], &with_routine(&["sweep", "sweep"]));
        assert_eq!(found, Some(StopFinding::OmitsMaintenance(unsent("sweep"))));
    }

    #[test]
    fn polls_and_maintenance_do_not_hide_an_abandoned_handler() {
        for jobs in [1, 2] {
            let work = ["sweep", "claim", "finish"].repeat(jobs);
            let found = judge(&["claim"], &with_routine(&work));
            assert_eq!(found, Some(StopFinding::TooEarly(unsent("finish"))));
        }
    }
}
