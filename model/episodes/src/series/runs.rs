//! Begins runs, plays episodes, and acts on their judgments.

use rowlock_model::client_action::ClientAction;
use rowlock_model::fault::{ONLY_A_FAULT_REPEATS, Repetition, RowNote};
use rowlock_model::number::with_separators;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Violation;
use rowlock_model::{Property, work};

use super::state::{Failure, Halt, SeriesRun};
use crate::history::{Ending, InjectedFault, Record, Strike};
use crate::judge::{ControlResult, Finding, Judgment, Unknown};
use crate::plan::{Order, Plan, Punctuality};
use crate::time::{FINAL_SETTLING, duration};
use rowlock_testbed::{Error, FailedRun};

/// Returns the steps of those `faults` that can have caused the repetition of a job in `run`. They are
/// the faults of the first episode that has struck since the job was added, and the later faults of
/// the worker that has first handled the job, which may not have acknowledged it yet.
fn steps_of_excuses(run: &Violation, faults: &[InjectedFault]) -> Vec<usize> {
    let events = &run.schedule.events;
    let worker_at = |at: usize| events[at].actor.split('/').next();
    let action_at = |at: usize| events.get(at)?.action();
    let mut counted = run.relevant_events.iter().copied();
    let first_event = counted.find(|at| action_at(*at).is_some_and(ClientAction::is_effect));
    let added = run.relevant_events.first().copied().unwrap_or(0);
    let earlier = faults.iter().filter(|fault| fault.step < events.len());
    // A fault can precede the job that it affects, as an outage does.
    let mut later = earlier.clone().filter(|fault| fault.step >= added);
    let first = later.next().or(earlier.clone().next_back());
    let is_excuse = |fault: &&InjectedFault| {
        first.is_some_and(|first| first.episode == fault.episode)
            || first_event
                .is_some_and(|at| at < fault.step && worker_at(at) == worker_at(fault.step))
    };
    let steps = |fault: &InjectedFault| {
        let is_loss = matches!(
            events[fault.step].choice,
            Choice::Crash(_) | Choice::LoseConnection(..) | Choice::Kill(_)
        );
        [
            Some(fault.after.unwrap_or(fault.step)),
            is_loss.then_some(fault.step),
        ]
    };
    earlier
        .filter(is_excuse)
        .flat_map(steps)
        .flatten()
        .collect()
}

impl SeriesRun<'_> {
    /// Runs one more episode of the current run.
    pub(super) fn episode(&mut self, plan: &Plan) -> Result<Judgment, Error> {
        debug_assert_eq!(plan.validate(), Ok(()));
        self.runner.run_episode(plan, &mut self.judge)?;
        self.strike = self.judge.summary().episode.strike;
        Ok(self.judge.judgment())
    }

    /// Begins a new run from the setup, and runs an episode for each of `plans`. Returns the judgment of
    /// the first that does not pass.
    pub(super) fn rerun(&mut self, plans: &[Plan]) -> Result<Judgment, Error> {
        self.judge.end_run();
        self.runner.restart(self.next_run, &mut self.judge)?;
        self.next_run = self.next_run.saturating_add(1);
        let mut judgment = self.judge.judgment();
        for plan in plans {
            if let Judgment::Passed = judgment {
                judgment = self.episode(plan)?;
            }
        }
        Ok(judgment)
    }

    /// Acts on the judgment of the latest episode. This makes every control run that the judge asks for.
    ///
    /// # Errors
    /// Returns the failure or the reason if the episode has not passed.
    pub(super) fn resolve(&mut self, judgment: Judgment) -> Result<(), Halt> {
        let (control, finding) = match judgment {
            Judgment::Passed => return Ok(()),
            Judgment::Unknown(Unknown::BrokenProducer(reason)) => {
                let name = self.judge.roster().producer.as_deref().unwrap_or_default();
                let message = format!("a job could not be added: {name}: {reason}");
                return Err(Error::BrokenProducer(message).into());
            }
            Judgment::Unknown(reason) => return Err(Halt::Unknown(reason)),
            Judgment::Violated(finding) => return Err(Halt::Failed(self.failure(finding))),
            Judgment::NeedsControl(control, finding) => (control, finding),
        };
        let mut failure = self.failure(finding);
        let original = failure.history.summary();
        if control.repeats_start() {
            self.runner.testbed.forget();
            self.next_run = original.number;
        }
        let result = self.rerun(&control.apply(&original.plans))?;
        match control.conclude(failure.finding, result, work::is_exhausted()) {
            ControlResult::Confirmed(finding) => {
                failure.finding = finding;
                Err(Halt::Failed(failure))
            }
            ControlResult::Delayed => {
                self.judge.add_late_repetition();
                Ok(())
            }
            ControlResult::Replaced(judgment) => self.resolve(judgment),
        }
    }

    /// Ends the current run, and keeps it as the evidence for `finding`.
    pub(crate) fn failure(&mut self, finding: Box<Finding>) -> Box<Failure> {
        let steps = self.runner.testbed.steps();
        // A stalled worker is restarted once its job is overdue, which hides the state that matters.
        let mut entries = self.judge.history().last_episodes(1).iter();
        let overdue = entries.find(|entry| matches!(entry.record, Record::Overdue(_)));
        let verdict = match overdue {
            _ if finding.wait_micros.is_none() => finding.end.steps,
            Some(entry) if finding.stall.is_some() => entry.steps.max(finding.end.steps),
            _ => steps.len(),
        };
        Box::new(Failure {
            steps: steps[..finding.end.steps].to_vec(),
            later_steps: steps[finding.end.steps..verdict].to_vec(),
            history: self.judge.end_run(),
            finding,
        })
    }

    /// Runs the next episode of the series, and counts it in the row of its fault.
    pub(super) fn play(&mut self, mut plan: Plan) -> Result<(), Halt> {
        // A race looks only for a repeated job, which counts even after timers that were too late.
        let is_race = plan.order == Order::Racing && plan.fault().is_none();
        let is_spoiled =
            self.judge.exceeds_bounds() && !(is_race && self.judge.roster().has_contract);
        if !self.is_open || !self.has_producer() || is_spoiled || plan.begins_run() {
            self.test_workers_alone()?;
            self.runner.testbed.forget();
            let judgment = self.rerun(&[])?;
            self.resolve(judgment)?;
        }
        // Late timers have repeated a job in this run before, and would do so again.
        let last = self.judge.summary().plans.last();
        if last.is_some_and(Plan::is_punctual) {
            plan.timers.punctuality = Punctuality::Punctual;
        }
        let is_longest = self.shows_late_repetitions(&plan);
        if is_longest {
            plan.settling.horizon_steps_max = self.horizon_steps_max();
        }
        self.begun += 1;
        let mut judgment = self.episode(&plan)?;
        if matches!(judgment, Judgment::Passed) {
            judgment = self.try_other_victim()?;
        }
        if plan.settling.micros == FINAL_SETTLING && self.judge.first_repetition().is_none() {
            self.gaps.idle_micros = self.idle_micros(&judgment);
        }
        let faults = self.judge.summary().own_faults();
        let row = faults.last().map(|injected| injected.fault.kind());
        if matches!(judgment, Judgment::Unknown(Unknown::TooLong)) && self.leave_endless_run() {
            return Ok(());
        }
        if matches!(judgment, Judgment::Passed) {
            self.offer_example();
            // The other orders provoke conflicts, whose handling can share its writes with a recovery.
            if self.judge.summary().faults.is_empty() && plan.order == Order::Orderly {
                let entries = self.judge.history().last_episodes(1);
                let mut recoveries = self.profile.recoveries.borrow_mut();
                recoveries.add_routine(entries, self.judge.roster());
            }
        }
        let result = self.resolve(judgment);
        if is_longest && matches!(result, Ok(()) | Err(Halt::Unknown(Unknown::OutOfBudget))) {
            self.note_unacknowledged_jobs();
        }
        self.is_open = matches!(result, Ok(()) | Err(Halt::Failed(_)));
        if self.is_open {
            self.judge.tally.count_episode(row);
        } else {
            self.strike = Strike::Discarded;
        }
        match result {
            Err(Halt::Unknown(Unknown::Discarded(property))) => {
                self.gaps.discarded = Some(property);
            }
            Err(Halt::Unknown(Unknown::JobInDoubt)) => {
                self.gaps.jobs_in_doubt += 1;
                // This is no sign of a bug, so a second attempt can still cover the point.
                self.strike = Strike::Unreached;
            }
            result => result?,
        }
        let reason = (self.progress)(self.judge.tally.steps, self.begun).break_value();
        reason.map_or(Ok(()), |reason| Err(Halt::Stopped(reason)))
    }

    /// Repeats the current run, whose latest episode has passed, with the other victims of that episode's
    /// deadlocks, and returns the judgment of the repetition. A series without faults does so for its first
    /// deadlock that has several possible victims, because that may be its only one.
    fn try_other_victim(&mut self) -> Result<Judgment, Error> {
        if self.has_tried_other_victim
            || self.series.fault.is_some()
            || !self.judge.has_spared_victim()
        {
            return Ok(Judgment::Passed);
        }
        self.has_tried_other_victim = true;
        let mut plans = self.judge.summary().plans.clone();
        if let Some(last) = plans.last_mut() {
            last.has_busier_table = true;
        }
        // The programs need the same start in order to reach the same deadlock.
        self.next_run = self.judge.summary().number;
        self.runner.testbed.forget();
        self.rerun(&plans)
    }

    /// Makes the row of the latest fault unknown, after an episode has reached the limit on its steps. The
    /// other points and rows of the table can then still be checked, in new runs. Returns false, and does
    /// nothing, if the run has had no fault or the check has no table to fill.
    pub(super) fn leave_endless_run(&mut self) -> bool {
        let (end, summary) = self.judge.history().latest();
        let injected = summary.faults.last();
        let Some(injected) = injected.filter(|_| self.judge.roster().has_contract) else {
            return false;
        };
        let kind = injected.fault.kind();
        let mut text = format!(
            "a run had not ended {} steps and {} after the fault",
            with_separators((end.steps - injected.step) as u64),
            duration(end.micros - injected.since)
        );
        if let Some(sql) = self.judge.history().most_frequent_statement() {
            let words = Vec::from_iter(sql.split_whitespace());
            text += &format!("; its most frequent statement was `{}`", words.join(" "));
        }
        let tally = &mut self.judge.tally;
        tally.count_episode(Some(kind));
        tally
            .faults
            .row(Some(kind))
            .add_note(RowNote::EndlessEpisode, text);
        self.strike = Strike::Endless;
        self.is_open = false;
        true
    }

    /// Returns for how long the workers are [known to stay idle](super::state::Gaps::idle_micros) at the end of
    /// the episode with this judgment.
    fn idle_micros(&self, judgment: &Judgment) -> Option<i64> {
        let (end, summary) = self.judge.history().latest();
        match (judgment, &end.record) {
            (Judgment::Passed, Record::Ended(Ending::Settled { idle, .. })) => *idle,
            (Judgment::Passed, _) => None,
            // The horizon follows the wait.
            (Judgment::Unknown(Unknown::OutOfBudget), _) if summary.episode.horizon.is_some() => {
                Some(end.micros - summary.episode.last_arrival)
            }
            // A discarded episode has shown nothing about any deadline.
            _ => Some(0),
        }
    }

    /// Ends the current run. If it has a tolerated repetition, the run up to the first one is kept as the
    /// example for the row of the series.
    pub(super) fn keep_repetition(&mut self) -> Result<(), Error> {
        let first_repetition = self.judge.first_repetition();
        let history = self.judge.end_run();
        self.is_open = false;
        let Some(steps) = first_repetition else {
            return Ok(());
        };
        let path = self.runner.testbed.steps()[..steps].to_vec();
        let mut example = self.runner.testbed.violation(&FailedRun {
            property: &Property::Stated(ONLY_A_FAULT_REPEATS.into()),
            steps: &path,
            later_steps: &[],
            excused_jobs: 0,
            exempt: &history.summary().exempt,
            lasting_faults: None,
        })?;
        let faults = steps_of_excuses(&example, &history.summary().faults);
        example.relevant_events.extend(faults);
        example.relevant_events.sort_unstable();
        example.relevant_events.dedup();
        let row = self.judge.tally.faults.row(self.series.fault);
        row.add_repetition(Repetition {
            pause_ms: None,
            example: Some(Box::new(example)),
        });
        Ok(())
    }
}
