//! Finds out what becomes of a job whose handler fails, and whether the failure harms other jobs.
//!
//! A queue need not retry a failed job. It may record the failure instead, or may have acknowledged the job in
//! advance. The job is therefore [exempt](Action::ExemptFailedJob) if it is not retried within a day, and a second
//! run, in which the handler succeeds, shows whether the queue has accounted for it. If the queue has not, a third
//! run repeats the failure without the exemption, and loses the job like any other counterexample.

use rowlock_model::fault::{FailureOutcome, FaultKind, NO_JOB_IS_LOST, RowNote};

use super::saved_episodes::SavedEpisodes;
use super::state::{Halt, SeriesRun};
use crate::catalog::AimedFault;
use crate::catalog::failure::Retry;
use crate::catalog::sweep::BATCH_JOBS;
use crate::history::Strike;
use crate::judge::{Account, Aftermath, Judgment, Unknown, is_retried, is_shared_failure};
use crate::plan::{Action, Plan};
use crate::time::SETTLING;

/// The findings about a job whose handler has failed.
struct Examination {
    account: Account,
    /// Whether the workers are known to continue with later jobs.
    takes_later_jobs: bool,
}

impl SeriesRun<'_> {
    /// Lets `aimed` make the handler of a single job fail, and then that of the first job in a batch.
    ///
    /// # Errors
    /// Returns the failure or the reason of the first episode that fails or cannot finish.
    pub(super) fn play_failures(&mut self, aimed: AimedFault) -> Result<(), Halt> {
        let kind = aimed.fault.kind();
        if !self.play_failure(1, aimed, Retry::Awaited)? {
            if self.strike == Strike::Impossible && kind == FaultKind::Error {
                self.note_infallible_handler();
            }
            return Ok(());
        }
        let examination = self.examine_failure(kind)?;
        if self.note_doubt(kind, examination.account.doubt) {
            return Ok(());
        }
        let mut outcome = examination.account.outcome;
        if outcome == Some(FailureOutcome::TreatedAsSuccess) && self.series.names_faults {
            self.note_outcome(kind, FailureOutcome::TreatedAsSuccess);
            outcome = None;
        }
        if outcome.is_none() {
            self.is_open = false;
            if !self.play_failure(1, aimed, Retry::Required)? {
                return Ok(());
            }
        }
        let outcome = outcome.unwrap_or(FailureOutcome::Retried);
        self.note_outcome(kind, outcome);
        self.strike = Strike::Hit;
        match outcome {
            _ if !examination.takes_later_jobs => {}
            FailureOutcome::TreatedAsSuccess => {}
            FailureOutcome::Retried => {
                // A second failure could end the loop of the other worker too, and obscure the cause.
                self.test_workers_alone()?;
                self.play_failure(BATCH_JOBS, aimed, Retry::Required)?;
            }
            FailureOutcome::Recorded | FailureOutcome::NotRetried => {
                self.play_batch_without_retry(aimed)?;
                let entries = self.judge.history().entries();
                self.note_doubt(kind, examination.account.doubt_after(entries));
                // A later job could have the same key as the failed one, and rightly wait behind it.
                self.is_open = false;
            }
        }
        Ok(())
    }

    /// Lets the first job of a batch fail, which need not be retried. The other must be handled, but the row is only
    /// unknown if the queue has recorded the failure for both.
    fn play_batch_without_retry(&mut self, aimed: AimedFault) -> Result<(), Halt> {
        match self.play_failure(BATCH_JOBS, aimed, Retry::Optional) {
            Err(Halt::Failed(failure))
                if failure.finding.property.is_stated_as(NO_JOB_IS_LOST)
                    && failure.finding.stall.is_none()
                    && is_shared_failure(failure.history.last_episodes(1)) =>
            {
                let text = "a second job was given up together with the failed one; that is correct only \
                            if one call of your handler gets several jobs";
                let row = self.judge.tally.faults.row(Some(aimed.fault.kind()));
                row.add_note(RowNote::SharedFailure, text.to_owned());
                self.strike = Strike::Hit;
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// Plays one episode with a failing handler. Returns whether the handler has failed, and the episode has passed.
    fn play_failure(&mut self, jobs: usize, aimed: AimedFault, retry: Retry) -> Result<bool, Halt> {
        let mut plan = self.catalog.failing_handler(jobs, aimed, retry);
        plan.cost_max = self.series.episode_steps;
        self.play(plan)?;
        Ok(self.strike == Strike::Hit)
    }

    /// Examines the failed job of the latest episode, whose fault is of this `kind`. Unless that job was retried,
    /// a run without the failure becomes the current one.
    fn examine_failure(&mut self, kind: FaultKind) -> Result<Examination, Halt> {
        let summary = self.judge.summary();
        let Some(&(worker, _)) = summary.exempt.last() else {
            return Ok(Examination {
                account: Account::of_handled(self.judge.history().entries()),
                takes_later_jobs: true,
            });
        };
        let number = summary.number;
        let mut plans = summary.plans.clone();
        let aftermath = Aftermath::of(self.judge.history().entries());
        let takes_later_jobs = self.takes_later_job(worker, kind)?;
        // A queue that handles the job as soon as another arrives had meant to retry it, but has set no timer.
        let summary = self.judge.summary();
        let is_overdue = takes_later_jobs
            && is_retried(self.judge.history().entries())
            && !summary.episode.has_planned_crash;

        if let Some(last) = plans.last_mut() {
            *last = last.without_faults();
            last.settling.micros = aftermath.comparison_micros();
        }
        // With the same start, the two runs have the same generated names and IDs.
        self.runner.testbed.forget();
        self.next_run = number;
        let judgment = self.rerun(&plans)?;
        self.resolve(judgment)?;
        self.is_open = true;
        let success = Aftermath::of(self.judge.history().entries());
        let account = (!is_overdue).then(|| aftermath.compare(&success));
        Ok(Examination {
            account: account.unwrap_or_default(),
            takes_later_jobs,
        })
    }

    /// Gives `worker`, whose handler has failed, a solo. Returns whether it has handled the job of that solo, and adds
    /// a note to the row of `kind` if it has not.
    fn takes_later_job(&mut self, worker: usize, kind: FaultKind) -> Result<bool, Halt> {
        self.is_open = false;
        match self.run_solo(worker, SETTLING) {
            Ok(()) => return Ok(true),
            Err(Halt::Unknown(Unknown::LostAlone(_))) => {
                let text = "later jobs wait behind the failed one, even after a restart; that is correct \
                            only if your queue must keep its jobs in order";
                let row = self.judge.tally.faults.row(Some(kind));
                row.add_note(RowNote::BlockedQueue, text.to_owned());
            }
            Err(Halt::Unknown(Unknown::FailsAlone(_))) => {
                self.note_untested(Some(kind), worker, "it cannot finish a job alone");
            }
            Err(halt) => return Err(halt),
        }
        Ok(false)
    }

    /// Makes the row of `kind` unknown and ends the run, if there is a `doubt`. Returns whether there is one.
    fn note_doubt(&mut self, kind: FaultKind, doubt: Option<&str>) -> bool {
        if let Some(text) = doubt {
            let row = self.judge.tally.faults.row(Some(kind));
            row.add_note(RowNote::IgnoredFailure, text.to_owned());
            self.strike = Strike::Hit;
            self.is_open = false;
        }
        doubt.is_some()
    }

    fn note_outcome(&mut self, kind: FaultKind, outcome: FailureOutcome) {
        let is_named = self.series.names_faults;
        let row = self.judge.tally.faults.row(Some(kind));
        let cause = if kind == FaultKind::Error {
            row.failure = Some(outcome);
            "had failed"
        } else {
            "had been killed"
        };
        match outcome {
            FailureOutcome::Retried => {}
            FailureOutcome::TreatedAsSuccess => {
                let mut text =
                    format!("a job was acknowledged as usual although its handler {cause}");
                if !is_named {
                    if kind == FaultKind::Error {
                        text += "; either your handler ignores that its event was not written, or your \
                                 queue loses such jobs";
                    }
                    text += &format!("; to count this as a lost job, list `{kind}` in the faults");
                }
                row.add_note(RowNote::IgnoredFailure, text);
            }
            _ if kind == FaultKind::Error => {}
            _ => {
                let text = format!("if only the process of its handler dies, a job is {outcome}");
                row.add_note(RowNote::KilledHandler, text);
            }
        }
    }

    /// Notes that no error can be injected. That leaves the table incomplete only if the user has asked for errors.
    fn note_infallible_handler(&mut self) {
        let subject = if self.series.names_faults {
            RowNote::MissingCorePoints
        } else {
            RowNote::InfallibleHandler
        };
        let text = "Rowlock cannot make this event fail; write it as one line, or with `try_report` in Rust";
        let row = self.judge.tally.faults.row(Some(FaultKind::Error));
        row.add_note(subject, text.to_owned());
    }

    /// Returns whether the `saved` episodes end with the loss of a single failed job, for which the workers now
    /// account. A corrected worker may record the failure, and need not retry the job.
    pub(super) fn accounts_for_failure(&mut self, saved: &SavedEpisodes) -> Result<bool, Halt> {
        let requires_retry = |plan: &&mut Plan| {
            let mut actions = plan.rules.iter().map(|rule| &rule.action);
            plan.jobs() == 1 && actions.all(|action| *action != Action::ExemptFailedJob)
        };
        let mut lenient = saved.clone();
        let Some(last) = lenient.plans.last_mut().filter(requires_retry) else {
            return Ok(false);
        };
        let Some(fault) = last.fault().filter(|fault| fault.fails_handler()) else {
            return Ok(false);
        };
        last.rules.extend(Retry::Awaited.rule());
        let is_accounted = matches!(self.rerun_saved(&lenient)?, Judgment::Passed)
            && matches!(
                self.examine_failure(fault.kind())?.account.outcome,
                Some(FailureOutcome::Recorded | FailureOutcome::NotRetried)
            );
        if !is_accounted {
            self.runner.testbed.forget();
        }
        Ok(is_accounted)
    }
}
