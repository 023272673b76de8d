//! Finds out what becomes of a job whose handler fails, and whether the failure harms other jobs.
//!
//! A queue need not retry a failed job. It may record the failure instead, or may have acknowledged the job in
//! advance. The job is therefore [exempt](Action::ExemptFailedJob) if it is not retried within a day, and a second
//! run, in which the handler succeeds, shows whether the queue has accounted for it. If the queue has not, a third
//! run repeats the failure without the exemption, and loses the job like any other counterexample.

use rowlock_model::fault::{FailureOutcome, FaultKind, NO_JOB_IS_LOST, RowNote};

use super::saved_episodes::SavedEpisodes;
use super::state::{Halt, SeriesRun};
use super::trials::{Start, Trial};
use crate::catalog::AimedFault;
use crate::catalog::failure::Retry;
use crate::catalog::sweep::BATCH_JOBS;
use crate::history::Strike;
use crate::judge::{Account, Aftermath, Judgment, Unknown, is_retried, is_shared_failure};
use crate::plan::{Action, Plan, Trigger};

/// The findings about a job whose handler has failed.
struct Examination {
    account: Account,
    later_jobs: LaterJobs,
}

/// What becomes of the jobs that follow a failed one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LaterJobs {
    Taken,
    Blocked,
    /// The worker cannot be tested alone.
    Untested,
}

impl SeriesRun<'_> {
    /// Lets `aimed` make the handler of a single job fail, and then that of the first job in a batch.
    ///
    /// # Errors
    /// Returns the failure or the reason of the first episode that fails or cannot finish.
    pub(super) fn play_failures(&mut self, aimed: AimedFault) -> Result<Strike, Halt> {
        let kind = aimed.fault.kind();
        let strike = self.play_failure(1, aimed, Retry::Awaited)?;
        if strike != Strike::Hit {
            if strike == Strike::Impossible && kind == FaultKind::Error {
                self.note_infallible_handler();
            }
            return Ok(strike);
        }
        let examination = self.examine_failure(kind)?;
        if self.note_doubt(kind, examination.account.doubt) {
            return Ok(strike);
        }
        let mut outcome = examination.account.outcome;
        if outcome == Some(FailureOutcome::TreatedAsSuccess) && self.series.names_faults {
            self.note_outcome(kind, FailureOutcome::TreatedAsSuccess);
            outcome = None;
        }
        if outcome.is_none() {
            self.trials.close();
            let strike = self.play_failure(1, aimed, Retry::Required)?;
            if strike != Strike::Hit {
                return Ok(strike);
            }
        }
        let mut outcome = outcome.unwrap_or(FailureOutcome::Retried);
        let mut strike = Strike::Hit;
        match outcome {
            _ if examination.later_jobs == LaterJobs::Blocked => {}
            FailureOutcome::TreatedAsSuccess => {}
            FailureOutcome::Retried => {
                self.note_outcome(kind, outcome);
                // A second failure could end the loop of the other worker too, and obscure the cause.
                self.test_workers_alone()?;
                strike = self.play_failure(BATCH_JOBS, aimed, Retry::Required)?;
            }
            FailureOutcome::Recorded | FailureOutcome::NotRetried => {
                strike = self.play_batch_without_retry(aimed, examination.later_jobs)?;
                let entries = self.trials.judge.history().entries();
                self.note_doubt(kind, examination.account.doubt_after(entries));
                // A later job could have the same key as the failed one, and rightly wait behind it.
                self.trials.close();
                if self.is_retried_on_time(aimed)? {
                    outcome = FailureOutcome::Retried;
                }
            }
        }
        self.note_outcome(kind, outcome);
        Ok(strike)
    }

    /// Returns whether a witness retries the job that `aimed` makes fail, although a skipped day has not.
    fn is_retried_on_time(&mut self, aimed: AimedFault) -> Result<bool, Halt> {
        let horizon = self.trials.judge.horizon();
        let plan = self.catalog.failing_handler(1, aimed, Retry::Required);
        let mut plan = plan.exact(Some(2 * horizon), 0);
        plan.rules
            .push(Trigger::JobWaiting(horizon).then(Action::ExemptFailedJob));
        let judgment = self.trials.run(Trial::new(vec![plan], Start::Next))?;
        let judge = &self.trials.judge;
        let is_retried =
            !judge.summary().faults.is_empty() && is_retried(judge.history().entries());
        let result = self.resolve(judgment);
        self.trials.close();
        match result {
            Err(Halt::Unknown(_)) => {
                self.note_unwitnessed(
                    Some(aimed.fault.kind()),
                    "a failed job was not retried with late timers",
                );
                Ok(false)
            }
            result => result.map(|()| is_retried),
        }
    }

    /// Lets the first job of a batch fail, which need not be retried. The other must be handled, but the row is only
    /// unknown if the queue has recorded the failure for both, or if `later_jobs` may be meant to wait.
    fn play_batch_without_retry(
        &mut self,
        aimed: AimedFault,
        later_jobs: LaterJobs,
    ) -> Result<Strike, Halt> {
        let kind = aimed.fault.kind();
        let failure = match self.play_failure(BATCH_JOBS, aimed, Retry::Optional) {
            Err(Halt::Failed(failure))
                if failure.finding.property.is_stated_as(NO_JOB_IS_LOST)
                    && failure.finding.stall.is_none() =>
            {
                failure
            }
            result => return result,
        };
        if is_shared_failure(failure.history.last_episodes(1)) {
            let text = "a second job was given up together with the failed one; that is correct only \
                        if one call of your handler gets several jobs";
            self.row(Some(kind))
                .add_note(RowNote::SharedFailure, text.to_owned());
        } else if later_jobs == LaterJobs::Untested {
            self.note_blocked_queue(kind);
        } else {
            return Err(Halt::Failed(failure));
        }
        Ok(Strike::Hit)
    }

    /// Plays one episode with a failing handler.
    fn play_failure(
        &mut self,
        jobs: usize,
        aimed: AimedFault,
        retry: Retry,
    ) -> Result<Strike, Halt> {
        let mut plan = self.catalog.failing_handler(jobs, aimed, retry);
        plan.cost_max = self.series.episode_steps;
        self.play(plan)
    }

    /// Examines the failed job of the latest episode, whose fault is of this `kind`. Unless that job was retried,
    /// a run without the failure becomes the current one.
    fn examine_failure(&mut self, kind: FaultKind) -> Result<Examination, Halt> {
        let summary = self.trials.judge.summary();
        let Some(&(worker, _)) = summary.exempt.last() else {
            return Ok(Examination {
                account: Account::of_handled(self.trials.judge.history().entries()),
                later_jobs: LaterJobs::Taken,
            });
        };
        let number = summary.number;
        let mut plans = summary.plans.clone();
        let aftermath = Aftermath::of(self.trials.judge.history().entries());
        let later_jobs = self.offer_later_job(worker, kind)?;
        // A queue that handles the job as soon as another arrives had meant to retry it, but has set no timer.
        let summary = self.trials.judge.summary();
        let is_overdue = later_jobs == LaterJobs::Taken
            && is_retried(self.trials.judge.history().entries())
            && !summary.episode.has_planned_crash;

        if let Some(last) = plans.last_mut() {
            *last = last.without_faults();
            last.settling.micros = aftermath.comparison_micros();
        }
        // With the same start, the two runs have the same generated names and IDs.
        let judgment = self.trials.run(Trial::new(plans, Start::SameAs(number)))?;
        self.resolve(judgment)?;
        let success = Aftermath::of(self.trials.judge.history().entries());
        let testbed = &self.trials.runner.testbed;
        let is_serial = |table, column| testbed.is_serial(table, column);
        let account = (!is_overdue).then(|| aftermath.compare(&success).without_serials(is_serial));
        Ok(Examination {
            account: account.unwrap_or_default(),
            later_jobs,
        })
    }

    /// Gives `worker`, whose handler has failed, a solo. Adds a note to the row of `kind` unless it handles the job.
    fn offer_later_job(&mut self, worker: usize, kind: FaultKind) -> Result<LaterJobs, Halt> {
        match self.run_solo(worker) {
            Ok(()) => Ok(LaterJobs::Taken),
            Err(Halt::Unknown(Unknown::LostAlone(_))) => {
                self.note_blocked_queue(kind);
                Ok(LaterJobs::Blocked)
            }
            Err(Halt::Unknown(Unknown::FailsAlone(_))) => {
                self.note_untested(Some(kind), worker, "it cannot finish a job alone");
                Ok(LaterJobs::Untested)
            }
            Err(halt) => Err(halt),
        }
    }

    fn note_blocked_queue(&mut self, kind: FaultKind) {
        let text = "later jobs wait behind the failed one; that is correct only if your queue must keep its jobs in order";
        self.row(Some(kind))
            .add_note(RowNote::BlockedQueue, text.to_owned());
    }

    /// Makes the row of `kind` unknown and ends the run, if there is a `doubt`. Returns whether there is one.
    fn note_doubt(&mut self, kind: FaultKind, doubt: Option<&str>) -> bool {
        if let Some(text) = doubt {
            let row = self.trials.judge.tally.faults.row(Some(kind));
            row.add_note(RowNote::IgnoredFailure, text.to_owned());
            self.trials.close();
        }
        doubt.is_some()
    }

    fn note_outcome(&mut self, kind: FaultKind, outcome: FailureOutcome) {
        let is_named = self.series.names_faults;
        let row = self.trials.judge.tally.faults.row(Some(kind));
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
        let row = self.trials.judge.tally.faults.row(Some(FaultKind::Error));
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
        if !matches!(self.rerun_saved(&lenient)?, Judgment::Passed) {
            return Ok(false);
        }
        let account = self.examine_failure(fault.kind())?.account;
        if let Some(doubt) = account.doubt {
            return Err(Halt::Stopped(doubt.to_owned()));
        }
        Ok(matches!(
            account.outcome,
            Some(FailureOutcome::Recorded | FailureOutcome::NotRetried)
        ))
    }
}
