//! Plays the episodes that count in the table, and keeps an example of their repetitions.

use rowlock_model::Property;
use rowlock_model::client_action::ClientAction;
use rowlock_model::fault::{FaultKind, ONLY_A_FAULT_REPEATS, Repetition, RowNote};
use rowlock_model::note::Note;
use rowlock_model::number::with_separators;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Violation;

use super::state::{Halt, SeriesRun};
use super::trials::{Start, Trial};
use crate::history::{Ending, InjectedFault, Record, Strike};
use crate::judge::{Judgment, Unknown};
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
    /// Runs the next episode of the series, and counts it in the row of its fault. Returns what became of that fault.
    pub(super) fn play(&mut self, mut plan: Plan) -> Result<Strike, Halt> {
        // A race looks only for a repeated job, which has a witness anyway.
        let is_race = plan.order == Order::Racing && plan.fault().is_none();
        let is_spoiled = self.trials.judge.exceeds_bounds()
            && !(is_race && self.trials.judge.roster().has_contract);
        if !self.trials.is_open() || !self.has_producer() || is_spoiled || plan.begins_run() {
            self.test_workers_alone()?;
            let judgment = self.trials.run(Trial::new(Vec::new(), Start::Next))?;
            self.resolve(judgment)?;
        }
        if self.profile.is_wary.get() {
            plan.timers.punctuality = plan.timers.punctuality.max(Punctuality::Punctual);
        }
        self.begun += 1;
        let mut judgment = self.trials.play(&plan)?;
        if matches!(judgment, Judgment::Passed) {
            judgment = self.try_other_victim()?;
        }
        if plan.settling.micros == FINAL_SETTLING && !self.trials.judge.has_repetition() {
            self.gaps.idle_micros = self.idle_micros(&judgment);
        }
        let faults = self.trials.judge.summary().own_faults();
        let row = faults.last().map(|injected| injected.fault.kind());
        if matches!(judgment, Judgment::Unknown(Unknown::TooLong)) && self.leave_endless_run() {
            return Ok(Strike::Endless);
        }
        if matches!(judgment, Judgment::Passed) {
            self.offer_example();
            // The other orders provoke conflicts, whose handling can share its writes with a recovery.
            if self.trials.judge.summary().faults.is_empty() && plan.order == Order::Orderly {
                let entries = self.trials.judge.history().last_episodes(1);
                let mut recoveries = self.profile.recoveries.borrow_mut();
                recoveries.add_routine(entries, self.trials.judge.roster());
            }
        }
        let result = self.resolve(judgment);
        if matches!(result, Ok(()) | Err(Halt::Failed(_))) {
            self.trials.judge.tally.count_episode(row);
        }
        let strike = match result {
            Ok(()) => self.trials.judge.summary().episode.strike,
            Err(Halt::Unknown(Unknown::Discarded(_))) => Strike::Discarded,
            Err(Halt::Unknown(Unknown::LimitedAttempts)) => {
                self.note_limited_attempts(row);
                Strike::Impossible
            }
            Err(Halt::Unknown(Unknown::JobInDoubt)) => {
                self.gaps.jobs_in_doubt += 1;
                // This is no sign of a bug, so a second attempt can still cover the point.
                Strike::Unreached
            }
            Err(halt) => return Err(halt),
        };
        let reason = (self.progress)(self.trials.judge.tally.steps, self.begun).break_value();
        reason.map_or(Ok(strike), |reason| Err(Halt::Stopped(reason)))
    }

    pub(super) fn note_limited_attempts(&mut self, row: Option<FaultKind>) {
        let text =
            "a job is lost after two interrupted attempts, which Rowlock assumes is intended";
        Note::coverage(text)
            .under_row(row)
            .merge_into(&mut self.gaps.notes);
    }

    /// Repeats the current run, whose latest episode has passed, with the other victims of that episode's
    /// deadlocks, and returns the judgment of the repetition. A series without faults does so for its first
    /// deadlock that has several possible victims, because that may be its only one.
    fn try_other_victim(&mut self) -> Result<Judgment, Error> {
        if self.has_tried_other_victim
            || self.series.fault.is_some()
            || !self.trials.judge.has_spared_victim()
        {
            return Ok(Judgment::Passed);
        }
        self.has_tried_other_victim = true;
        let mut plans = self.trials.judge.summary().plans.clone();
        if let Some(last) = plans.last_mut() {
            last.has_busier_table = true;
        }
        // The programs need the same start in order to reach the same deadlock.
        let start = Start::SameAs(self.trials.judge.summary().number);
        self.trials.run(Trial::new(plans, start))
    }

    /// Makes the row of the latest fault unknown, after an episode has reached the limit on its steps. The
    /// other points and rows of the table can then still be checked, in new runs. Returns false, and does
    /// nothing, if the run has had no fault or the check has no table to fill.
    pub(super) fn leave_endless_run(&mut self) -> bool {
        let (end, summary) = self.trials.judge.history().latest();
        let injected = summary.faults.last();
        let Some(injected) = injected.filter(|_| self.trials.judge.roster().has_contract) else {
            return false;
        };
        let kind = injected.fault.kind();
        let mut text = format!(
            "a run had not ended {} steps and {} after the fault",
            with_separators((end.steps - injected.step) as u64),
            duration(end.micros - injected.since)
        );
        if let Some(sql) = self.trials.judge.history().most_frequent_statement() {
            let words = Vec::from_iter(sql.split_whitespace());
            text += &format!("; its most frequent statement was `{}`", words.join(" "));
        }
        let tally = &mut self.trials.judge.tally;
        tally.count_episode(Some(kind));
        tally
            .faults
            .row(Some(kind))
            .add_note(RowNote::EndlessEpisode, text);
        true
    }

    /// Returns for how long the workers are [known to stay idle](super::state::Gaps::idle_micros) at the end of
    /// the episode with this judgment.
    fn idle_micros(&self, judgment: &Judgment) -> Option<i64> {
        let (end, _) = self.trials.judge.history().latest();
        match (judgment, &end.record) {
            (Judgment::Passed, Record::Ended(Ending::Settled { idle, .. })) => *idle,
            (Judgment::Passed, _) => None,
            // A discarded episode has shown nothing about any deadline.
            _ => Some(0),
        }
    }

    /// Ends the current run. If it has a tolerated repetition in a row that is known to have one, the run up to the first one is kept as the
    /// example for the row of the series.
    pub(super) fn keep_repetition(&mut self) -> Result<(), Error> {
        let judge = &self.trials.judge;
        let is_decided = judge.witnessed.repeats(self.series.fault);
        let first_repetition = judge.first_suggested_repetition().filter(|_| is_decided);
        let history = self.trials.judge.end_run();
        self.trials.close();
        let rows = self.trials.judge.tally.faults.rows.iter();
        let mut repetitions = rows.filter_map(|row| row.repetition.as_ref());
        let has_example = repetitions.any(|it| it.example.is_some());
        let Some(steps) = first_repetition.filter(|_| !has_example) else {
            return Ok(());
        };
        let path = self.trials.runner.testbed.steps()[..steps].to_vec();
        let mut example = self.trials.runner.testbed.violation(&FailedRun {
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
        let row = self.trials.judge.tally.faults.row(self.series.fault);
        row.add_repetition(Repetition {
            pause_ms: None,
            example: Some(Box::new(example)),
        });
        Ok(())
    }
}
