//! Gives each worker that is in doubt at the end of a run its [solo](crate::catalog::Catalog::solo).
//!
//! The user may have allowed neither pauses nor crashes. A solo therefore reports no violation other than
//! a stalled worker, and ends its run: the next ordinary episode starts from the setup.

use rowlock_model::fault::{FaultKind, RowNote};

use super::state::{Halt, SeriesRun};
use super::trials::{Start, Trial};
use crate::judge::{Judgment, Unknown};
use crate::plan::Plan;
use crate::time::SETTLING;

const NO_BUDGET: &str = "the budget has run out";

impl SeriesRun<'_> {
    /// Gives each worker in doubt its solo. The next episode must then start from the setup.
    ///
    /// # Errors
    /// Returns the failure if a worker is stalled, and the reason if the check cannot go on.
    pub(super) fn test_workers_alone(&mut self) -> Result<(), Halt> {
        if !self.trials.is_open() || self.suspects().is_empty() {
            return Ok(());
        }
        let result = self.find_stall();
        self.trials.close();
        result
    }

    /// Returns the workers in doubt whose programs are known to finish enqueued jobs.
    pub(super) fn suspects(&self) -> Vec<usize> {
        let handlers = &self.trials.judge.tally.handlers;
        let mut suspects = self.trials.judge.summary().doubts.suspects();
        suspects.retain(|worker| {
            self.has_producer() && handlers.contains(&self.trials.judge.roster().program(*worker))
        });
        suspects
    }

    /// Does the work of [`test_workers_alone`](Self::test_workers_alone).
    fn find_stall(&mut self) -> Result<(), Halt> {
        let kind = self.trials.judge.summary().last_kind();
        let plans = self.trials.judge.summary().plans.clone();
        let mut needs_rerun = false;
        for worker in self.suspects() {
            // The solo of an earlier worker may have made this one crash.
            needs_rerun |= !self.trials.runner.testbed.is_alive(worker);
            let result = if needs_rerun {
                self.restore_run(&plans)
            } else {
                Ok(())
            };
            let number = self.trials.judge.summary().number;
            let result = result.and_then(|()| self.run_solo(worker));
            // A witness may have replaced the run.
            needs_rerun = result.is_err() || self.trials.judge.summary().number != number;
            let reason = match result {
                Ok(()) => continue,
                Err(Halt::Unknown(reason)) if !reason.is_unfinished() => reason,
                Err(Halt::Unknown(Unknown::TooLong)) if self.leave_endless_run() => continue,
                Err(halt) => return Err(halt),
            };
            if let Unknown::LostAlone(_) = reason {
                self.gaps.suspected_fault = kind;
            }
            let text = match reason {
                Unknown::FailsAlone(property) | Unknown::LostAlone(property) => {
                    &format!("`{property}` fails when it runs alone, possibly for another reason")
                }
                Unknown::OutOfBudget => NO_BUDGET,
                _ => "its test was inconclusive",
            };
            self.note_untested(kind, worker, text);
        }
        Ok(())
    }

    /// Repeats the episodes that have put the workers in doubt, in order to undo an earlier solo.
    fn restore_run(&mut self, plans: &[Plan]) -> Result<(), Halt> {
        match self
            .trials
            .run(Trial::uncounted(plans.to_vec(), Start::Next))?
        {
            Judgment::Violated(finding) | Judgment::NeedsControl(_, finding) => {
                Err(Halt::Unknown(Unknown::FailsAlone(finding.property)))
            }
            judgment => self.resolve(judgment),
        }
    }

    /// Runs the solo of `worker` as the next episode of the current run.
    pub(super) fn run_solo(&mut self, worker: usize) -> Result<(), Halt> {
        let plan = self
            .catalog
            .solo(worker, SETTLING, &self.trials.judge.tally.handlers);
        let judgment = self.trials.play(&plan)?;
        self.resolve(judgment)
    }

    /// Notes that the budget has ended the series before the workers in doubt had their solos.
    pub(super) fn note_missing_solos(&mut self) {
        for worker in self.suspects() {
            self.note_untested(self.trials.judge.summary().last_kind(), worker, NO_BUDGET);
        }
    }

    pub(super) fn note_untested(&mut self, kind: Option<FaultKind>, worker: usize, reason: &str) {
        let name = self.trials.judge.roster().name(worker);
        let text = format!("it is unknown whether {name} takes jobs again, because {reason}");
        let row = self.trials.judge.tally.faults.row(kind);
        row.add_note(RowNote::UntestedWorker, text);
    }
}
