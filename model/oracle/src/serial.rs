//! Compares the serial outcomes of two versions of the same processes.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::{Oracle, Run, Table};

/// What the processes leave behind when they run one after another, in every order.
#[derive(Clone, Debug)]
pub struct SerialOutcomes {
    /// The tables after the setup.
    pub tables: Arc<[Table]>,
    /// The complete runs and their oracle, unless the processes cannot run in this way.
    pub runs: Option<(Vec<Run>, Oracle)>,
    /// Whether that is because a process never ends, like a worker.
    pub is_endless: bool,
}

impl SerialOutcomes {
    /// Returns the tables after the setup.
    pub fn tables(&self) -> &[Table] {
        &self.tables
    }

    /// Returns whether there are any outcomes. There are none if a process never ends, for example.
    pub fn are_known(&self) -> bool {
        self.runs.is_some()
    }

    /// Returns whether any outcomes can [`equal`](Self::equal) these. None can if there are too many
    /// orders to run, for example.
    pub fn are_comparable(&self) -> bool {
        self.are_known() || self.is_endless
    }

    /// Returns whether both have the same rows, effects and statuses, or if a process never ends in both.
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

/// The group of a process, the title of its request, and the summary of its answer.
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
