//! Compares the serial outcomes of two versions of the same processes.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_engine::limits;
use rowlock_model::Guarantee;
use rowlock_model::inconclusive::VacuousReason;
use rowlock_oracle::{Answer, Judgment, Oracle, Run, Table};

use crate::explorer::Explorer;

/// What the processes leave behind when they run one after another, in every order.
#[derive(Debug)]
pub struct SerialOutcomes {
    tables: Arc<[Table]>,
    /// The complete runs and their oracle, unless the processes cannot run in this way.
    runs: Option<(Vec<Run>, Oracle)>,
    /// Whether that is because a process never ends, like a worker.
    is_endless: bool,
}

impl Explorer {
    /// Runs the processes one after another, in place of a search. Returns `None` if they cannot be
    /// started.
    pub fn serial_outcomes(self) -> Option<SerialOutcomes> {
        let _limits = limits::enforce(&self.limits);
        let explorer = self.guarantee(Guarantee::NoRace).deferring_probe();
        let mut global = explorer.start().ok()?.ok()?.global;
        global.run_probe().ok()?;
        let race = *global.race.take()?;
        Some(SerialOutcomes {
            tables: race.initial,
            is_endless: matches!(race.shortfall, Some(VacuousReason::NoSerialEnd(_))),
            runs: race.oracle.map(|oracle| (race.complete_runs, oracle)),
        })
    }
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

    /// Returns whether both have the same rows, events and answers, or if a process never ends in both.
    pub fn equal(&self, other: &SerialOutcomes) -> bool {
        let (Some(own), Some(other)) = (&self.runs, &other.runs) else {
            return self.is_endless && other.is_endless;
        };
        let accepts = |oracle: &Oracle, runs: &[Run]| {
            (runs.iter()).all(|run| !matches!(oracle.judge(run), Judgment::Race(_)))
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
