//! Tests whether a worker that is [in doubt](super::doubts) still takes jobs. As long as another worker
//! does the work, no property shows that it has stopped.
//!
//! A *solo* is an episode that pauses the other workers and adds a job. If the job keeps waiting, the
//! others crash, which frees the lock of a leader. The worker is *stalled* if the job is then lost,
//! although the worker takes it after a restart, and also in the same run without the faults.
//!
//! The user may have allowed neither pauses nor crashes. A solo therefore reports no other violation,
//! and ends its run: the next ordinary episode starts from the setup. If the job of a solo is lost only in
//! the run with the faults, and a restart does not rescue it, the check is inconclusive.

use rowlock_model::fault::{FaultKind, RowNote};
use rowlock_model::schedule::{Choice, ProcessId};

use super::doubts::Doubt;
use super::episode::{Episode, Outcome};
use super::plan::{Fault, Plan, SETTLING, SHORT_SETTLING, Sampler, Solo};
use super::{Failure, Halt, SeriesRun};
use crate::state::global::{PathAbort, Phase};

const NO_BUDGET: &str = "the budget has run out";

/// How far a solo has come.
pub(super) enum SoloStage {
    /// The other workers are paused until this time, in microseconds.
    Paused(i64),
    /// The other workers have crashed.
    Alone,
    /// The job was lost, with this outcome, and the worker has been restarted.
    Restarted(Outcome),
}

impl SoloStage {
    /// Returns whether a job that is still waiting at this stage is no sign of a bug. `doubt` is the
    /// doubt about the tested worker.
    fn expects_waiting(&self, doubt: Option<&Doubt>) -> bool {
        match self {
            Self::Paused(_) => true,
            // A worker that no fault has struck is most likely a standby, which waits for the end of a
            // leader's lease.
            Self::Alone => doubt.is_some_and(|doubt| !doubt.has_lost_connection),
            Self::Restarted(_) => false,
        }
    }
}

/// A worker that has left the job of its solo waiting.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stall {
    pub(super) worker: usize,
    pub(super) doubt: Doubt,
    /// The index in the path of the worker's last statement that has not failed.
    pub(super) last_statement: usize,
}

impl Episode<'_> {
    /// Returns whether a solo keeps a process from running. A program that has never finished a job,
    /// such as a scheduler, keeps running, since the tested worker may depend on it.
    pub(super) fn is_sidelined(&self, process: usize) -> bool {
        self.plan.solo.is_some_and(|solo| solo.worker != process)
            && self
                .tally
                .handlers
                .contains(&self.global.config.actors[process].trie)
    }

    /// Returns the time at which the other workers crash, if the job of a solo is waiting for that.
    pub(super) fn solo_deadline(&self) -> Option<i64> {
        let is_waiting = self.waiting.unmet_condition().is_some()
            || !self.can_add_job()
            || !self.arrivals.is_empty();
        match self.solo_stage {
            Some(SoloStage::Paused(until)) if is_waiting => Some(until),
            _ => None,
        }
    }

    /// Returns whether this episode is a solo whose job [may be waiting](SoloStage::expects_waiting).
    pub(super) fn is_waiting_expected_in_solo(&self) -> bool {
        let doubt = self
            .plan
            .solo
            .and_then(|solo| self.deployment.doubts.workers.get(&solo.worker));
        self.solo_stage
            .as_ref()
            .is_some_and(|stage| stage.expects_waiting(doubt))
    }

    /// Lets the other workers of a solo crash if that is due, and returns whether it was.
    pub(super) fn crash_others(&mut self) -> Result<bool, PathAbort> {
        if self.solo_deadline().is_none_or(|due| due > self.now()) {
            return Ok(false);
        }
        self.solo_stage = Some(SoloStage::Alone);
        self.waiting.note_disturbance(self.now());
        for other in Vec::from_iter(self.workers()) {
            if self.is_sidelined(other)
                && self.global.state.processes[other].phase == Phase::Running
            {
                self.apply(Choice::Crash(ProcessId(other as u8)))?;
            }
        }
        Ok(true)
    }

    /// Returns the result of an episode that has reached `outcome`, or `None` if it is a solo that goes
    /// on with a restart of its worker.
    pub(super) fn conclude_solo(&mut self, outcome: Outcome) -> Result<Option<Outcome>, PathAbort> {
        let Some(Solo { worker, .. }) = self.plan.solo else {
            return Ok(Some(outcome));
        };
        let doubt = self.deployment.doubts.workers.get(&worker).copied();
        Ok(match (self.solo_stage.take(), outcome, doubt) {
            (Some(SoloStage::Restarted(lost)), Outcome::Done, _) => Some(lost),
            (Some(SoloStage::Alone), lost @ Outcome::Lost(..), Some(doubt)) => {
                let last = self.deployment.doubts.last_statements.get(&worker);
                self.deployment.stall = Some(Stall {
                    worker,
                    doubt,
                    last_statement: last.copied().unwrap_or_default(),
                });
                self.solo_stage = Some(SoloStage::Restarted(lost));
                self.waiting.note_disturbance(self.now());
                self.apply(Choice::Crash(ProcessId(worker as u8)))?;
                None
            }
            (_, outcome, _) => {
                self.deployment.stall = None;
                Some(outcome)
            }
        })
    }
}

impl SeriesRun<'_> {
    /// Gives each worker in doubt its solo. The next episode must then start from the setup.
    ///
    /// # Errors
    /// Returns the failure if a worker is stalled, and the reason if the check cannot go on.
    pub(super) fn test_workers_alone(&mut self) -> Result<(), Halt> {
        if self.plans.is_empty() || self.suspects().is_empty() {
            return Ok(());
        }
        let plans = std::mem::take(&mut self.plans);
        let counts = self.tally.counts.clone();
        let result = self.find_stall(&plans);
        self.tally.counts = counts;
        result
    }

    /// Returns the workers in doubt whose programs are known to finish enqueued jobs.
    fn suspects(&self) -> Vec<usize> {
        let actors = &self.run.global.config.actors;
        let mut suspects = self.deployment.doubts.suspects();
        suspects.retain(|worker| {
            self.deployment.producer.is_some()
                && self.tally.handlers.contains(&actors[*worker].trie)
        });
        suspects
    }

    /// Does the work of [`test_workers_alone`](Self::test_workers_alone) after these `episodes`.
    fn find_stall(&mut self, episodes: &[Plan]) -> Result<(), Halt> {
        let kind = self.deployment.last_kind();
        let mut plans = episodes.to_vec();
        let mut needs_rerun = false;
        for worker in self.suspects() {
            // The solo of an earlier worker may have made this one crash.
            needs_rerun |= self.run.global.state.processes[worker].phase != Phase::Running;
            let mut result = Ok(());
            if needs_rerun {
                plans = episodes.to_vec();
                result = self.rerun(&plans);
            }
            plans.push(solo_plan(worker, SETTLING));
            result = result.and_then(|()| self.run_solo(&plans));
            needs_rerun = result.is_err();
            let reason = match result {
                Ok(()) => continue,
                Err(Halt::Failed(failure)) if failure.stall().is_none() => {
                    if failure.needs_fault {
                        self.tally.suspected_fault = kind;
                    }
                    format!(
                        "`{}` fails when it runs alone, possibly for another reason",
                        failure.property
                    )
                }
                Err(Halt::OutOfBudget) => NO_BUDGET.to_owned(),
                Err(Halt::Discarded(_) | Halt::JobInDoubt) => {
                    "its test was inconclusive".to_owned()
                }
                Err(halt) => return Err(halt),
            };
            self.note_untested(kind, worker, &reason);
        }
        Ok(())
    }

    /// Notes that the budget has ended the series before the workers in doubt had their solos.
    pub(super) fn note_missing_solos(&mut self) {
        for worker in self.suspects() {
            self.note_untested(self.deployment.last_kind(), worker, NO_BUDGET);
        }
    }

    fn note_untested(&mut self, kind: Option<FaultKind>, worker: usize, reason: &str) {
        let name = &self.run.global.config.actors[worker].name;
        let text = format!("it is unknown whether {name} takes jobs again, because {reason}");
        self.tally
            .faults
            .row(kind)
            .add_note(RowNote::UntestedWorker, text);
    }

    /// Runs the last of `plans`, which is a solo. The others are the episodes of the current run. A
    /// failure has a [stall](Failure::stall) only if all of them pass without their faults. If they do,
    /// a lost job [needs the fault](Failure::needs_fault), whether or not the worker is stalled.
    pub(super) fn run_solo(&mut self, plans: &[Plan]) -> Result<(), Halt> {
        let mut failure = match self.episode(&plans[plans.len() - 1]) {
            Err(Halt::Failed(failure)) if failure.wait_micros.is_some() => failure,
            result => return result,
        };
        let mut faultless = plans.to_vec();
        for plan in &mut faultless {
            plan.fault = None;
        }
        match self.rerun(&faultless) {
            Err(Halt::OutOfBudget) => {
                let reason = "the budget has run out before it was known why a worker does not \
                              finish a job alone; raise the budget to find out";
                return Err(Halt::stopped(reason.to_owned()));
            }
            result => result?,
        }
        failure.needs_fault = true;
        Err(Halt::Failed(failure))
    }

    /// Returns a run in which one of the faults of `found` suffices to stall a worker, with an outage
    /// that is as short as possible. If `found` has only lost a job, so may the result. Returns `found`
    /// if there is no such run.
    pub(super) fn shrink_stall(&mut self, found: Failure) -> Failure {
        let faults = found
            .deployment
            .injected_faults
            .iter()
            .map(|injected| injected.fault);
        let is_outage = |fault: &Fault| fault.injection.kind() == FaultKind::Outage;
        for fault in faults.flat_map(|fault| fault.shortened().filter(is_outage).chain([fault])) {
            let jobs = fault.injection.is_at_place().into();
            let plan = Plan {
                settling: SHORT_SETTLING,
                ..Plan::orderly(
                    &mut Sampler::new(0, 0),
                    jobs,
                    Some(Fault { passes: 0, ..fault }),
                )
            };
            if self.rerun(std::slice::from_ref(&plan)).is_ok()
                && let Some(&worker) = self.suspects().first()
                && let Err(Halt::Failed(simpler)) = self.run_solo(&[plan, solo_plan(worker, 0)])
                && simpler.stall().is_some()
            {
                return *simpler;
            }
            // The notification of a solo's job can revive a worker, or make it exit. That of a job
            // which arrives during the outage reaches nobody.
            let with_job = |fault| [Plan::orderly(&mut Sampler::new(0, 0), 1, fault)];
            if found.stall().is_none()
                && let Err(Halt::Failed(mut simpler)) = self.rerun(&with_job(Some(fault)))
                && simpler.property == found.property
            {
                simpler.needs_fault = self.rerun(&with_job(None)).is_ok();
                return *simpler;
            }
        }
        found
    }
}

/// Returns why a check is inconclusive if it has a [suspected fault](super::episode::Tally::suspected_fault)
/// of this kind.
pub(super) fn suspicion(kind: FaultKind) -> String {
    format!(
        "a job was lost when one worker ran alone after {}, but not without that fault; check that a \
         worker and its handler recover, for example by opening each broken connection again, or \
         remove `{kind}` from the faults if a job needs several workers",
        kind.with_article()
    )
}

fn solo_plan(worker: usize, patience: i64) -> Plan {
    Plan {
        solo: Some(Solo { worker, patience }),
        ..Plan::orderly(&mut Sampler::new(0, 0), 1, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_may_leave_a_job_waiting_only_until_the_job_is_lost() {
        let standby = Doubt::default();
        let mut disconnected = standby;
        disconnected.has_lost_connection = true;
        for (stage, expected) in [
            (SoloStage::Paused(0), [true, true]),
            (SoloStage::Alone, [true, false]),
            (SoloStage::Restarted(Outcome::Done), [false, false]),
        ] {
            let found = [standby, disconnected].map(|doubt| stage.expects_waiting(Some(&doubt)));
            assert_eq!(found, expected);
        }
    }
}
