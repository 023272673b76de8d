//! Runs a program that stops when it is idle once more, alone and without the signal. Its statements then
//! show whether it has [stopped too early](SearchedStatements::judge).

use std::collections::BTreeSet;

use rowlock_model::Outcome;
use rowlock_model::schedule::{StatementKind, final_outcome};
use rowlock_program::{LATER_WAKEUPS, LaterStatement, SearchedStatements, StopFinding};

use super::Explorer;
use crate::proxy::Halt;
use crate::proxy::database::Database;
use crate::proxy::driver::Histories;
use crate::proxy::execution::{Execution, Policy};
use crate::proxy::process::Phase;
use crate::search::confirm::initial_seeds;
use crate::search::differences::shape;

impl Explorer<'_> {
    /// Finds out whether the programs have stopped too early in all runs. `histories` are those of the
    /// search.
    pub(super) fn examine_stops(
        &self,
        database: &mut Database,
        histories: &Histories,
    ) -> Result<Vec<StopFinding>, Halt> {
        let mut findings = Vec::new();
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
            // The number of events before each wake-up.
            let mut starts = Vec::new();
            while starts.len() < LATER_WAKEUPS && is_asleep(&run) {
                starts.push(run.events.len());
                if !run.wake(at)? || !run.run_alone(at, is_asleep)? {
                    break;
                }
            }
            let mut searched =
                SearchedStatements::new(self.progress.statements.iter().map(|sql| shape(sql)));
            let mut later = Vec::new();
            for (index, event) in run.events.iter().enumerate() {
                let Some(sent) = &event.statement else {
                    continue;
                };
                let kind = shape(&sent.sql);
                if let Some(Outcome::Done(result)) = final_outcome(&run.events, index)
                    && sent.kind == StatementKind::Sql
                {
                    searched.note_result(kind.clone(), result);
                }
                if let Some(wakeup) = starts.iter().rposition(|start| *start <= index) {
                    let sql = sent.sql.clone();
                    later.push(LaterStatement { kind, sql, wakeup });
                }
            }
            findings.extend(searched.judge(&process.group, &later));
        }
        Ok(findings)
    }
}
