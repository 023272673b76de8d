//! Compares the serial outcomes of two versions of the same processes.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::{Answer, Judgment, Oracle, Run, Table};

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

    /// Returns whether both have the same rows, events and answers, or if a process never ends in both.
    pub fn equal(&self, other: &SerialOutcomes) -> bool {
        let (Some(own), Some(other)) = (&self.runs, &other.runs) else {
            return self.is_endless && other.is_endless;
        };
        let accepts = |oracle: &Oracle, runs: &[Run]| {
            runs.iter()
                .all(|run| !matches!(oracle.judge(run), Judgment::Race(_)))
        };
        accepts(&own.1, &other.0)
            && accepts(&other.1, &own.0)
            && answers(&own.0) == answers(&other.0)
    }
}

fn answers(runs: &[Run]) -> BTreeSet<Vec<(&str, &[Answer])>> {
    let mut all = BTreeSet::new();
    for run in runs {
        let mut answers = Vec::from_iter(run.processes.iter().map(|p| (&*p.group, &p.answers[..])));
        answers.sort_unstable();
        all.insert(answers);
    }
    all
}
