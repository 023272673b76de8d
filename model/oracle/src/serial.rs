//! Compares what two versions of the same processes do when they run one after another. For
//! example, a suggested fix must not change what the program does without concurrency.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::{Oracle, Run, Table};

/// The rows, effects and answers that the processes produce when they run one after another, in
/// every order.
#[derive(Clone, Debug)]
pub struct SerialOutcomes {
    /// The tables after the setup.
    pub tables: Arc<[Table]>,
    /// The serial runs in which every process has run, with the [`Oracle`] that was learned from
    /// them. It is `None` if the processes could not be run one after another.
    pub runs: Option<(Vec<Run>, Oracle)>,
    /// Whether `runs` is `None` because a process never exits, like a worker that polls forever.
    pub is_endless: bool,
}

impl SerialOutcomes {
    /// Returns the tables after the setup.
    pub fn tables(&self) -> &[Table] {
        &self.tables
    }

    /// Returns whether the processes could be run one after another, so that their outcomes are
    /// known. That is impossible if a process never ends, for example.
    pub fn are_known(&self) -> bool {
        self.runs.is_some()
    }

    /// Returns whether a comparison with [`equal`](Self::equal) can succeed at all. It cannot if
    /// the serial runs are missing for a reason other than a process that never exits, for example
    /// because there are too many orders to run.
    pub fn are_comparable(&self) -> bool {
        self.are_known() || self.is_endless
    }

    /// Returns whether `self` and `other` have the same rows, effects and statuses, apart from
    /// generated values. If either has no serial runs, they are equal only if both have a process
    /// that never exits.
    pub fn equal(&self, other: &SerialOutcomes) -> bool {
        let (Some(own), Some(other)) = (&self.runs, &other.runs) else {
            return self.is_endless && other.is_endless;
        };
        let accepts =
            |oracle: &Oracle, runs: &[Run]| runs.iter().all(|run| oracle.has_serial_data(run));
        accepts(&own.1, &other.0)
            && accepts(&other.1, &own.0)
            && answers(&own.0) == answers(&other.0)
    }
}

/// How one request or process has ended. It consists of the name of the process's group, such as
/// `worker`, the title of the HTTP request if there is one, and a text such as `exit status 3`.
type Summary<'a> = (&'a str, Option<&'a str>, &'a str);

fn answers(runs: &[Run]) -> BTreeSet<Vec<Summary<'_>>> {
    let mut all = BTreeSet::new();
    for run in runs {
        let mut summaries = Vec::new();
        for (process, answer) in run.answers() {
            let group = &*run.processes[process].group;
            summaries.push((group, answer.request.as_deref(), &*answer.text));
        }
        summaries.sort_unstable();
        all.insert(summaries);
    }
    all
}
