//! Decides whether a worker that stops when it is idle has stopped too early.
//!
//! Rowlock cannot tell the sleep between two polls from one before the first poll, or from one in a
//! handler that the worker abandons when it stops. In those cases, a search would pass without having
//! seen the work. So a backend runs the worker again without the signal, and lets it wake up
//! [`LATER_WAKEUPS`] times. A statement that it then sends, and that no run of the search has had, is *new*.
//!
//! A new statement is harmless only if it is maintenance: the worker has polled, and sends the statement
//! on a timer of its own, and so still in the second half of these wake-ups.
//! A *poll* is a statement that has both found rows and found none, and that the
//! worker sends again after a sleep. A heartbeat always finds its row, so it is not taken for a poll.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::QueryResult;
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::note::Note;
use rowlock_model::verdict::Verdict;

use crate::START_UP_ADVICE;

/// The number of times that a worker wakes up after the sleep in which it was told that it is idle.
pub const LATER_WAKEUPS: usize = 64;

/// A statement that a worker has sent after that sleep. Statements of one kind `K` differ only in
/// their values. A call to a service counts as a statement.
#[derive(Clone, Debug)]
pub struct LaterStatement<K> {
    /// Its kind.
    pub kind: K,
    /// Its text.
    pub sql: Arc<str>,
    /// The number of the wake-up after which it was sent, from 0.
    pub wakeup: usize,
}

/// The kinds of the statements that a search has had, and whether they have found rows.
#[derive(Debug)]
pub struct SearchedStatements<K> {
    sent: BTreeSet<K>,
    with_rows: BTreeSet<K>,
    without_rows: BTreeSet<K>,
}

/// The way in which stopping when idle limits a search, from the least to the most serious.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopFinding {
    /// The worker has polled, but has left out the statement that this text describes.
    OmitsMaintenance(String),
    /// The worker with this name could not be run again.
    Unknown(String),
    /// The worker has left out the work that this text describes.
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

    /// Judges the statements that the worker `name` has sent in its later wake-ups. Returns `None` if
    /// none is new.
    pub fn judge(&self, name: &str, later: &[LaterStatement<K>]) -> Option<StopFinding> {
        let has_polled = later.iter().any(|sent| self.is_poll(&sent.kind));
        // A timer that fires in the first half of the wake-ups fires again in the second. The end of a
        // handler is repeated too, but only until the jobs are done.
        let is_on_timer = |new: &LaterStatement<K>| {
            let mut repetitions = later.iter().filter(|sent| sent.kind == new.kind);
            repetitions.any(|sent| sent.wakeup >= LATER_WAKEUPS / 2)
        };
        let text = |new: &LaterStatement<K>| {
            let statement = Vec::from_iter(new.sql.split_whitespace()).join(" ");
            format!("`{name}` always stopped as idle before it had sent: {statement}")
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
    /// Weakens the verdict of a search that has found no violation, or adds to its notes.
    pub fn apply(self, verdict: &mut Verdict, notes: &mut Vec<Note>) {
        match self {
            StopFinding::OmitsMaintenance(text) => notes.push(Note::assumption(text)),
            StopFinding::Unknown(name) => {
                *verdict = Verdict::stopped(format!(
                    "stopped before it was known whether `{name}` stops as idle too early"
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
        format!("`w` always stopped as idle before it had sent: {sql}")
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
