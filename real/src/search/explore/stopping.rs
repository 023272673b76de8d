//! Finds out whether a program that stops when it is idle has stopped too early.
//!
//! The sleep in which it is told that may precede its first poll, or be part of a handler. So it runs once
//! more, alone and without the signal, until it has woken up from its first sleep. If it then sends a
//! statement that no run of the search has had, it was not idle.

use std::collections::BTreeSet;

use rowlock_program::describe_early_stop;

use super::Explorer;
use crate::proxy::Halt;
use crate::proxy::database::Database;
use crate::proxy::execution::{Execution, Policy};
use crate::proxy::process::Phase;
use crate::proxy::runner::Histories;
use crate::search::confirm::initial_seeds;
use crate::search::differences::shape;

impl Explorer<'_> {
    /// Describes the work that a program has done in no run only because it stops when it is idle.
    /// `histories` are those of the search.
    pub(super) fn work_hidden_by_stop(
        &self,
        database: &mut Database,
        histories: &Histories,
    ) -> Result<Option<String>, Halt> {
        let known = BTreeSet::from_iter(self.progress.statements.iter().map(|sql| shape(sql)));
        let mut examined = BTreeSet::new();
        for (at, process) in self.case.processes.iter().enumerate() {
            if !histories.told_idle.contains(&process.label) || !examined.insert(&process.group) {
                continue;
            }
            let policy = Policy {
                is_serial: true,
                controls_timers: true,
                withholds_idle_signal: true,
                seeds: initial_seeds(self.case, 0),
                ..self.policy.clone()
            };
            let interrupt = self.options.interrupt;
            database.prepare_run(self.case, &policy, self.monitor, interrupt)?;
            let mut own = Histories::default();
            let mut run = Execution::of_case(database, self.case, policy, &mut own, interrupt)?;
            run.start_processes(self.case)?;
            let is_asleep = |run: &Execution<'_>| run.members[at].phase == Phase::Asleep;
            run.run_alone(at, is_asleep)?;
            let before_sleep = run.events.len();
            run.wake(at)?;
            run.run_alone(at, is_asleep)?;
            let later = run.events[before_sleep..].iter();
            let mut sent = later.filter_map(|event| event.statement.as_ref());
            if let Some(new) = sent.find(|sent| !known.contains(&shape(&sent.sql))) {
                return Ok(Some(describe_early_stop(&process.group, &new.sql)));
            }
        }
        Ok(None)
    }
}
