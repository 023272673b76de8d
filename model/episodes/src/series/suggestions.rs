//! Has witnesses decide the [suggestions](Suggestion) of a series, and tests the excuses of its repetitions.

use std::cmp::Reverse;

use rowlock_model::fault::RowNote;
use rowlock_model::work;

use super::state::{Halt, SeriesRun};
use super::trials::{Start, Trial};
use crate::catalog::simpler::with_skips;
use crate::judge::{Judgment, Miss, Question, Suggestion, Unknown, without_faults};
use crate::time::simulated_time;

/// A witness on which a pass depends may use the reserve divided by the first number, and any other by the second. The rest
/// is for the witnesses of violations.
const RESERVE_DIVISORS: (u64, u64) = (2, 12);

impl SeriesRun<'_> {
    /// Ends the current run, and decides all suggestions for the row of the series. A row that lacks a witness says so.
    ///
    /// # Errors
    /// Returns the failure of a witness, and any error of the runner.
    pub(super) fn decide_suggestions(&mut self) -> Result<(), Halt> {
        self.test_workers_alone()?;
        self.keep_repetition()?;
        // The skipped day of a witness can add a suggestion. One that is open stays in the list, in case the series halts.
        while let Some((at, is_needed)) = self.next_suggestion() {
            let start = work::done();
            let miss = self.witness(&self.trials.judge.suggestions[at].clone(), is_needed)?;
            self.keep_repetition()?;
            let mut suggestion = self.trials.judge.suggestions.remove(at);
            let judge = &mut self.trials.judge;
            let witnessed = &mut judge.witnessed;
            match miss {
                None => witnessed.add(&suggestion, work::done() - start),
                Some(Miss::Unreached | Miss::Unjudged) => {
                    suggestion.miss = miss;
                    judge.suggestions.push(suggestion);
                }
                Some(Miss::Superseded) => witnessed.give_up(&suggestion),
                Some(Miss::Unfinished) => {
                    witnessed.give_up(&suggestion);
                    self.note_undecided(&suggestion);
                }
            }
        }
        self.note_open_suggestions();
        Ok(())
    }

    /// Returns whether the result of the series depends on `suggestion`. A replay has no table, so it asks only whether its jobs are lost.
    fn is_concerned_with(&self, suggestion: &Suggestion) -> bool {
        if self.is_replay {
            suggestion.question == Question::Recovery
        } else {
            suggestion.kind == self.series.fault
        }
    }

    /// Returns the position of the open suggestion to decide next, and whether a pass depends on it. Those come first, and
    /// include a repetition that saves the witness of a recovery.
    fn next_suggestion(&self) -> Option<(usize, bool)> {
        let judge = &self.trials.judge;
        let is_open = |it: &Suggestion| {
            self.is_concerned_with(it) && it.miss.is_none() && !judge.witnessed.covers(it)
        };
        let open = || {
            judge
                .suggestions
                .iter()
                .enumerate()
                .filter(|(_, it)| is_open(it))
        };
        let is_needed = |it: &Suggestion| {
            it.question == Question::Recovery
                || it.kind.is_none()
                || open().any(|(_, other)| it.implies(other))
        };
        let (at, next) = open().min_by_key(|(_, it)| {
            // The witness of the slowest recovery also covers the faster ones, so it comes first unless a worker's memory may tell them apart.
            let wait = (it.question == Question::Recovery && !it.is_remembered())
                .then(|| it.longest_wait());
            (
                !is_needed(it),
                it.has_two_faults(),
                it.question,
                Reverse(wait),
                it.excerpt.micros(),
            )
        })?;
        Some((at, is_needed(next)))
    }

    /// Weakens the row of the series for each suggestion that is left.
    pub(crate) fn note_open_suggestions(&mut self) {
        let series = self.series;
        for suggestion in std::mem::take(&mut self.trials.judge.suggestions) {
            if !self.is_concerned_with(&suggestion)
                || self.trials.judge.witnessed.covers(&suggestion)
            {
                continue;
            }
            let judge = &mut self.trials.judge;
            let place = suggestion.place_beside(&judge.path);
            match (suggestion.miss, series.fault.zip(place)) {
                // A pass needs no generated run, so one that cannot be repeated is as good as one that was never drawn.
                (Some(_), _) if !(series.is_sweep() || series.is_extra() || self.is_replay) => {}
                (Some(Miss::Unreached), Some((kind, place))) if series.is_sweep() => {
                    judge.witnessed.add_unreached(kind, place);
                }
                _ => self.note_undecided(&suggestion),
            }
        }
    }

    /// Runs the witnesses of `suggestion`, until one has had all its faults. `is_needed` says whether a pass depends on it.
    fn witness(&mut self, suggestion: &Suggestion, is_needed: bool) -> Result<Option<Miss>, Halt> {
        let horizon = self.trials.judge.horizon();
        let wait = suggestion.least_wait(horizon);
        let divisor = if is_needed {
            RESERVE_DIVISORS.0
        } else {
            RESERVE_DIVISORS.1
        };
        // A job that has outlasted one witness may be stuck, so the next must bring it into the same state.
        let is_recovery = suggestion.question == Question::Recovery;
        let stuck_run = suggestion.excerpt.exact_run.filter(|_| is_recovery);
        let start = stuck_run.map_or(Start::Next, Start::SameAs);
        let mut miss = Miss::Unreached;
        for plans in suggestion.witnesses(self.trials.judge.roster(), horizon) {
            let account = self.trials.runner.account.clone();
            self.trials.runner.account.reserve_end =
                work::reserve_spent() + account.reserve_left() / divisor;
            // Beyond the horizon, skips may have doubled the wait.
            self.trials.runner.account.least_wait = wait.min(horizon.max(wait / 2));
            let judgment = self.trials.run(Trial::new(plans, start));
            self.trials.runner.account = account;
            let judgment = judgment?;
            let summary = self.trials.judge.summary();
            let so_far = summary.episode.horizon.unwrap_or_default();
            let row = summary.last_kind();
            let has_skip = !summary.is_exact();
            match judgment {
                Judgment::Passed if !suggestion.excerpt.has_struck_in(summary) => continue,
                Judgment::Passed
                    if stuck_run.is_some() && !self.trials.judge.has_met_expected_state() =>
                {
                    miss = Miss::Unjudged;
                    continue;
                }
                Judgment::Passed => {}
                Judgment::Unknown(reason) if reason.is_cut_short() => {
                    if is_needed {
                        let steps = so_far.steps_for(wait).max(2 * so_far.steps);
                        self.profile.note_missing_steps(divisor * steps);
                    }
                    return Ok(Some(Miss::Unfinished));
                }
                judgment => match self.resolve(judgment) {
                    Err(Halt::Unknown(Unknown::LimitedAttempts)) => {
                        self.note_limited_attempts(row);
                        return Ok(None);
                    }
                    Err(Halt::Unknown(reason)) if !reason.is_unfinished() => {
                        miss = Miss::Unjudged;
                        continue;
                    }
                    result => result?,
                },
            }
            self.trials.judge.tally.count_episode(row);
            if self.trials.judge.first_repetition().is_some() {
                self.illustrate_repetition()?;
            } else if suggestion.question == Question::Rest {
                if self.trials.judge.has_repetition() {
                    return Ok(Some(Miss::Superseded));
                }
                self.gaps.horizon = Some(so_far);
            }
            if has_skip && is_recovery {
                return Ok(Some(Miss::Superseded));
            }
            return Ok(None);
        }
        Ok(Some(miss))
    }

    /// Keeps the current run, in which a witness has repeated a job, as the example of its row. A long one is replaced
    /// by the same episodes with skips.
    fn illustrate_repetition(&mut self) -> Result<(), Halt> {
        let summary = self.trials.judge.summary();
        if let Some(plans) = with_skips(summary, self.trials.judge.first_repetition().unwrap_or(0))
        {
            let trial = Trial::uncounted(plans, Start::Next);
            if !matches!(
                self.with_reserve(true, |run| run.trials.run(trial))?,
                Judgment::Passed
            ) {
                return Ok(());
            }
        }
        self.offer_example();
        Ok(self.keep_repetition()?)
    }

    fn note_undecided(&mut self, suggestion: &Suggestion) {
        let wait = simulated_time(suggestion.least_wait(self.trials.judge.horizon()));
        let text = match suggestion.question {
            Question::Recovery => {
                let job = if suggestion.has_two_faults() {
                    "a job that had met two faults"
                } else {
                    "a job"
                };
                let result = format!("{job} was handled after more than {wait} with late timers");
                return self.note_unwitnessed(suggestion.kind, &result);
            }
            Question::Repetition => format!(
                "a job may be handled again after {wait}, but the budget did not suffice to follow every poll for that long"
            ),
            Question::Rest => format!(
                "a handled job stays in the database unchanged, so a worker may take it again; the budget did not \
                 suffice to follow every poll for {wait}"
            ),
        };
        self.row(suggestion.kind)
            .add_note(RowNote::UnacknowledgedJob, text);
    }

    /// Repeats the run of the first [unexplained repetition](crate::judge::Tally::unexplained_repetition) of the series
    /// without its faults, if there is one. The repetition stays excused only if that run passes.
    ///
    /// # Errors
    /// Returns the failure of the control, which belongs to the row without a fault, and any error of the runner.
    pub(super) fn control_excuse(&mut self) -> Result<(), Halt> {
        let Some((run, plans)) = self.trials.judge.tally.unexplained_repetition.take() else {
            return Ok(());
        };
        // With the same clock and random numbers, the workers are more likely to repeat a race.
        let trial = Trial::uncounted(without_faults(&plans), Start::SameAs(run));
        let judgment = self.with_reserve(true, |run| run.trials.run(trial))?;
        let result = self.resolve(judgment);
        self.trials.close();
        match result {
            Err(Halt::Unknown(reason)) if reason.is_cut_short() => {
                let text = "a job that no fault had interrupted was handled twice, and it is unknown whether \
                            that also happens without a fault";
                self.row(None)
                    .add_note(RowNote::Unwitnessed, text.to_owned());
                Ok(())
            }
            Err(Halt::Unknown(_)) => Ok(()),
            Err(Halt::Failed(failure)) => {
                self.trials.judge.tally.count_episode(None);
                Err(Halt::Failed(failure))
            }
            result => result,
        }
    }
}
