//! Acts on the judgment of an episode, and makes every [control](Control) that the judge asks for. A sweep, a generated
//! run, a saved run and the shrinker all come here.

use rowlock_model::fault::{FaultKind, RowNote};
use rowlock_testbed::Error;

use super::state::{Failure, Halt, SeriesRun};
use super::trials::{Start, Trial};
use crate::history::Record;
use crate::judge::{
    Control, ControlResult, Finding, Judgment, Testimony, Unknown, Witnesses,
    conclude_second_attempt, conclude_without_faults, second_attempt, without_faults,
};

impl SeriesRun<'_> {
    /// Acts on the judgment of the latest episode. If a witness refutes its finding, the run of that witness becomes the
    /// current one.
    ///
    /// # Errors
    /// Returns the failure or the reason if the episode has not passed.
    pub(super) fn resolve(&mut self, judgment: Judgment) -> Result<(), Halt> {
        let (control, finding) = match judgment {
            Judgment::Passed => return Ok(()),
            Judgment::Unknown(Unknown::BrokenProducer(reason)) => {
                let name = self
                    .trials
                    .judge
                    .roster()
                    .producer
                    .as_deref()
                    .unwrap_or_default();
                let message = format!("a job could not be added: {name}: {reason}");
                return Err(Error::BrokenProducer(message).into());
            }
            Judgment::Unknown(reason) => return Err(Halt::Unknown(reason)),
            Judgment::Violated(finding) => return Err(Halt::Failed(self.failure(finding))),
            Judgment::NeedsControl(Control::WithoutSkips, _) if self.series.is_tentative => {
                return Err(Halt::Stopped(
                    "a property may have been violated".to_owned(),
                ));
            }
            Judgment::NeedsControl(control, finding) => (control, finding),
        };
        let mut failure = self.failure(finding);
        match self.run_control(control, &failure)? {
            ControlResult::Confirmed(finding) => failure.finding = finding,
            ControlResult::Moved(finding, is_open) => {
                self.profile.is_wary.set(true);
                if is_open && finding.fault.is_none() {
                    self.note_unwitnessed(None, "a run with late timers has a violation");
                }
                // The row has its counterexample already, so this series can go on to fill its own.
                if self.profile.has_late_violation.replace(true)
                    && self.series.fault != Some(FaultKind::Delay)
                {
                    return Ok(());
                }
                // The first series is now repeated, and decides its suggestions then.
                if self.series.fault.is_none() && self.series.is_essential() {
                    self.trials.judge.end_run();
                    self.trials.judge.suggestions.clear();
                }
                failure.finding.fault = Some(FaultKind::Delay);
            }
            ControlResult::Delayed => {
                self.profile.is_wary.set(true);
                self.trials.judge.add_late_repetition();
                return Ok(());
            }
            ControlResult::Refuted(finding) => {
                self.profile.is_wary.set(true);
                self.gaps.refuted = Some(finding.property);
                return Ok(());
            }
            ControlResult::Replaced(judgment) => match self.resolve(judgment) {
                Err(Halt::Failed(witness))
                    if self.is_replay && witness.finding.has_same_result(&failure.finding) =>
                {
                    failure.finding.needs_fault = witness.finding.needs_fault;
                }
                result => return result,
            },
        }
        Err(Halt::Failed(failure))
    }

    fn run_control(&mut self, control: Control, failure: &Failure) -> Result<ControlResult, Error> {
        let (end, original) = failure.history.latest();
        let finding = failure.finding.clone();
        Ok(match control {
            Control::WithoutSkips => {
                let judge = &self.trials.judge;
                let witnesses = Witnesses::of(
                    &finding,
                    original,
                    end.micros,
                    judge.roster(),
                    judge.horizon(),
                );
                // Only a replay and a finding that can move to the row `delay` need their own run again.
                let start = if finding.is_within_delay || self.is_replay {
                    Start::Beside
                } else {
                    Start::Next
                };
                let faults = original
                    .double_fault()
                    .map_or(original.faults.len().min(1), |it| it.len());
                match self.hear(witnesses, start, (finding.fault, faults))? {
                    Ok(testimony) => {
                        if matches!(&testimony, Testimony::Unfinished(it) if !matches!(it, Unknown::SuspectedLoss(_)))
                        {
                            self.note_unwitnessed(
                                finding.fault,
                                "a run with late timers has a violation",
                            );
                        }
                        testimony.conclude(finding)
                    }
                    Err(judgment) => ControlResult::Replaced(judgment),
                }
            }
            Control::WithoutFaults => {
                let plans = without_faults(&original.plans);
                let result = self.trials.run(Trial::uncounted(plans, Start::Beside))?;
                conclude_without_faults(finding, result)
            }
            Control::SecondAttempt(handler) => {
                let plans = vec![second_attempt(original.plan(), handler)];
                let result = self.trials.run(Trial::uncounted(plans, Start::Beside))?;
                let judge = &self.trials.judge;
                conclude_second_attempt(finding, result, (original, judge.summary()), &judge.path)
            }
        })
    }

    /// Runs `witnesses`, and returns their testimony, or else the judgment of the first exact one that has a finding.
    fn hear(
        &mut self,
        witnesses: Witnesses,
        start: Start,
        (row, faults): (Option<FaultKind>, usize),
    ) -> Result<Result<Testimony, Judgment>, Error> {
        let mut is_refuted = false;
        for plans in witnesses.exact {
            let judgment = self.trials.run(Trial::new(plans, start))?;
            is_refuted |= matches!(judgment, Judgment::Passed)
                && self.trials.judge.summary().faults.len() >= faults;
            if let Some(result) = Testimony::of(judgment).transpose() {
                return Ok(result);
            }
        }
        if !is_refuted {
            self.note_unwitnessed(row, "a run with late timers has a violation");
        }
        let has_gathered = witnesses.gathered.is_some();
        let gathered = witnesses
            .gathered
            .map(|plans| self.trials.run(Trial::new(plans, start)));
        Ok(Ok(match gathered.transpose()?.map(Testimony::of) {
            Some(Err(_)) => Testimony::NeedsGathering,
            Some(Ok(Some(testimony))) => testimony,
            Some(Ok(None)) | None => Testimony::Passed { has_gathered },
        }))
    }

    /// Makes the row of `fault` unknown, because no witness has decided what a run with skips has suggested.
    pub(crate) fn note_unwitnessed(&mut self, fault: Option<FaultKind>, suggestion: &str) {
        let text = format!(
            "{suggestion}, and it is unknown whether that also happens with timers on time"
        );
        self.row(fault).add_note(RowNote::Unwitnessed, text);
    }

    /// Ends the current run, and keeps it as the evidence for `finding`.
    pub(crate) fn failure(&mut self, finding: Box<Finding>) -> Box<Failure> {
        let steps = self.trials.runner.testbed.steps();
        // A stalled worker is restarted once its job is overdue, which hides the state that matters.
        let mut entries = self.trials.judge.history().last_episodes(1).iter();
        let overdue = entries.find(|entry| matches!(entry.record, Record::Overdue(_)));
        let verdict = match overdue {
            _ if finding.wait_micros.is_none() => finding.end.steps,
            Some(entry) if finding.stall.is_some() => entry.steps.max(finding.end.steps),
            _ => steps.len(),
        };
        Box::new(Failure {
            steps: steps[..finding.end.steps].to_vec(),
            later_steps: steps[finding.end.steps..verdict].to_vec(),
            history: self.trials.judge.end_run(),
            finding,
        })
    }
}
