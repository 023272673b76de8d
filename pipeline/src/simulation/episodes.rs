//! Divides the budget of a check among its *series* of [episodes](super::live).
//!
//! The first series has no fault. One series for each kind of fault follows, which injects that fault
//! at every write and event. Together they are the *sweep*. The later series take turns with the kinds,
//! and inject their faults at random.

use rowlock_explorer::{OnProgress, Series};
use rowlock_model::fault::FaultKind;
use rowlock_model::work::{Allowance, Budget};
use rowlock_scenarios::Case;

use super::ExploreOptions;
use super::attempt::Attempt;
use super::listener::{Listener, Stage};
use super::live::{self, Runner};
use super::meter::Meter;
use crate::{Note, Setting};

/// Returns the kind of fault of the series with this number, counted from 1, and whether that series
/// belongs to the sweep.
fn purpose(kinds: &[FaultKind], number: u32) -> (Option<FaultKind>, bool) {
    let number = number as usize;
    let turn = number
        .checked_sub(2)
        .and_then(|turn| turn.checked_rem(kinds.len()));
    (turn.map(|turn| kinds[turn]), number <= kinds.len() + 1)
}

/// Returns the part of `steps` that the sweep of the first of `kinds` gets. An outage counts three
/// times, because the workers retry throughout it, and many exit. A delay and a shutdown count
/// twice, because they have several episodes per point, each with a long pause or a new start of a worker.
fn first_share(kinds: &[FaultKind], steps: u64) -> u64 {
    let weight = |kind: &FaultKind| match kind {
        FaultKind::Outage => 3,
        FaultKind::Delay | FaultKind::Shutdown => 2,
        FaultKind::Crash | FaultKind::Drop | FaultKind::Kill => 1,
    };
    steps / kinds.iter().map(weight).sum::<u64>() * weight(&kinds[0])
}

/// A series that has run.
struct Finished {
    attempt: Attempt,
    /// The number of steps that it was given.
    share: u64,
    /// The number of steps that it has used.
    used: u64,
    /// An estimate of the steps that it needs to reach all points, if it was given too few.
    needed: Option<u64>,
}

/// The episodes of one check.
pub(super) struct Episodes<'a> {
    case: &'a Case,
    options: ExploreOptions,
    listener: &'a dyn Listener,
    runner: Result<Runner<'a>, Box<Attempt>>,
    /// The series in the order of their numbers.
    finished: Vec<Finished>,
}

impl<'a> Episodes<'a> {
    /// Prepares the episodes of `case`. `runner` is an error if none can run.
    pub(super) fn new(
        case: &'a Case,
        options: &ExploreOptions,
        listener: &'a dyn Listener,
        runner: Result<Runner<'a>, Box<Attempt>>,
    ) -> Episodes<'a> {
        Episodes {
            case,
            options: options.clone(),
            listener,
            runner,
            finished: Vec::new(),
        }
    }

    /// Returns whether a series has found a violation.
    pub(super) fn have_violation(&self) -> bool {
        let mut results = self
            .finished
            .iter()
            .filter_map(|series| series.attempt.found());
        results.any(|found| found.verdict.violation().is_some())
    }

    /// Returns whether a series has ended the episodes, for example with a violation.
    fn are_decisive(&self) -> bool {
        self.runner.is_err()
            || self
                .finished
                .iter()
                .any(|series| live::is_decisive(&series.attempt))
    }

    /// Returns whether the next series of the sweep can add to the result. The table of a job queue
    /// is completed after a violation that needs a fault.
    fn may_continue(&self) -> bool {
        let needs_fault = |series: &Finished| {
            let mut rows = series
                .attempt
                .found()
                .into_iter()
                .flat_map(|found| &found.faults.rows);
            self.case.has_contract()
                && rows.any(|row| row.fault.is_some() && row.violated.is_some())
        };
        let last = self.finished.last();
        last.is_none_or(|series| !live::is_decisive(&series.attempt) || needs_fault(series))
    }

    /// Runs the series with this number, and lets it begin episodes for `steps` steps.
    fn run(&mut self, number: u32, steps: u64, meter: &Meter, on_progress: &mut OnProgress<'_>) {
        let series = self.run_series(number, steps, meter, on_progress);
        self.finished.extend(series);
    }

    /// Like [`run`](Self::run), for a series that runs without the rest of its check.
    pub(super) fn run_alone(&mut self, number: u32, steps: u64, on_progress: &mut OnProgress<'_>) {
        let meter = Meter::start(Budget::Unlimited);
        if number > 1 && self.case.live.enqueue.is_some() {
            // The first series finds the statements at which the later ones aim their faults.
            self.run_series(1, 0, &meter, on_progress);
        }
        self.run(number, steps, &meter, on_progress);
    }

    /// Does the work of [`run`](Self::run), but returns the series instead of keeping it.
    fn run_series(
        &self,
        number: u32,
        steps: u64,
        meter: &Meter,
        on_progress: &mut OnProgress<'_>,
    ) -> Option<Finished> {
        let runner = self.runner.as_ref().ok()?;
        let kinds = self.case.bounds.faults();
        let (fault, is_sweep) = purpose(&kinds, number);
        if let Some(last) = self.finished.last() {
            self.listener.interim(&last.attempt);
        }
        self.listener.stage(Stage::series(fault, is_sweep, meter));
        let series = Series {
            seed: self.options.seed(self.case),
            number,
            fault,
            is_sweep,
            steps: steps.max(1),
            // Only the first violation is shown.
            shrinking_steps: if self.are_decisive() || self.options.trial.is_some() {
                0
            } else if is_sweep && fault.as_ref() == kinds.last() {
                // No later row needs the steps.
                Budget::DEFAULT_STEPS
            } else {
                Budget::DEFAULT_STEPS / 4
            },
        };
        let before = meter.used();
        let allowance = Allowance::part(meter.left_with_overdraft());
        let attempt = runner.series(series, on_progress);
        drop(allowance);
        let counts = attempt.found().and_then(|found| found.counts.live.as_ref());
        let missing = counts
            .map(|counts| counts.missing_steps)
            .filter(|steps| *steps > 0);
        let used = meter.used() - before;
        Some(Finished {
            attempt,
            share: series.steps,
            used,
            needed: missing.map(|missing| used + missing),
        })
    }

    /// Runs the sweep. Each kind of fault gets a share of the steps that are left, and one whose
    /// share was too small runs again if the others have left enough.
    pub(super) fn sweep(&mut self, meter: &Meter, on_progress: &mut OnProgress<'_>) {
        if !live::has_property(self.case, &self.options) {
            // Only an unhandled error can be found, and the verdict is `vacuous` otherwise.
            return self.run(1, 0, meter, on_progress);
        }
        let kinds = self.case.bounds.faults();
        self.run(
            1,
            meter.left().min(Budget::DEFAULT_STEPS) / 10,
            meter,
            on_progress,
        );
        for at in 0..kinds.len() {
            // Shrinking a violation must not take steps from the other rows.
            let left = if self.are_decisive() {
                meter.left_with_overdraft()
            } else {
                meter.left()
            };
            if meter.left_with_overdraft() == 0 || !self.may_continue() {
                return;
            }
            self.run(
                at as u32 + 2,
                first_share(&kinds[at..], left),
                meter,
                on_progress,
            );
        }
        for at in 0..self.finished.len() {
            let can_finish = self.finished[at]
                .needed
                .is_some_and(|steps| steps <= meter.left());
            if can_finish
                && !self.are_decisive()
                && let Some(repeated) =
                    self.run_series(at as u32 + 1, meter.left(), meter, on_progress)
            {
                self.finished[at] = repeated;
            }
        }
    }

    /// Runs series with random faults until they have used `steps` steps.
    pub(super) fn sample(&mut self, steps: u64, meter: &Meter, on_progress: &mut OnProgress<'_>) {
        let end = meter.used() + steps;
        let kinds = self.case.bounds.faults().len() as u64;
        let costliest = self
            .finished
            .iter()
            .map(|series| series.used)
            .max()
            .unwrap_or(0);
        // A round has one series for each kind of fault. The remaining steps are divided equally
        // among the series of the round that have not run yet.
        for sharers in (1..=kinds.max(1)).rev().cycle() {
            // The overdraft must cover the end of the series, or a job could be left unfinished.
            let spare = meter.left_with_overdraft().saturating_sub(costliest);
            let share = end.saturating_sub(meter.used()).min(spare) / sharers;
            if share == 0 || self.are_decisive() {
                return;
            }
            self.run(self.finished.len() as u32 + 1, share, meter, on_progress);
        }
    }

    /// Returns the result of all series. `has_evidence` says whether a search has already shown that
    /// the check reaches its subject.
    pub(super) fn result(self, budget: Budget, has_evidence: bool) -> Attempt {
        let deadlines = match self.runner {
            Ok(ref runner) => runner.profile.deadline_note(),
            Err(failed) => return *failed,
        };
        let is_cut_short = self.options.series.is_none()
            && self.may_continue()
            && self.finished.len() <= self.case.bounds.faults().len();
        let needs = self
            .finished
            .iter()
            .filter(|series| !live::is_decisive(&series.attempt))
            .filter_map(|series| Some((series.needed?, series.share)));
        let sufficient = budget
            .steps()
            .and_then(|steps| sufficient_budget(steps, needs, is_cut_short));
        let attempts = self.finished.into_iter().map(|series| series.attempt);
        let mut attempt = live::combine(self.case, &self.options, attempts, has_evidence);
        if let Some(found) = attempt
            .found_mut()
            .filter(|found| found.verdict.is_clean_sample())
        {
            found.notes.extend(deadlines);
        }
        if let Some((found, steps)) = attempt.found_mut().zip(sufficient)
            && (found.verdict.is_clean_sample()
                || (self.case.has_contract() && found.verdict.violation().is_some()))
        {
            let note = Note::coverage(
                "the budget was too small for a fault at every point; to reach all, ",
            );
            found
                .notes
                .push(note.setting_to(Setting::Budget, &steps.to_string(), ""));
        }
        attempt
    }
}

/// Estimates the budget with which a sweep reaches all points, if `budget` was too small for that.
/// `needs` has the steps that each unfinished series needs and those that it was given. `is_cut_short`
/// says that some series did not run at all.
fn sufficient_budget(
    budget: u64,
    needs: impl Iterator<Item = (u64, u64)>,
    is_cut_short: bool,
) -> Option<u64> {
    let unknown = is_cut_short.then(|| budget.saturating_mul(4).max(Budget::DEFAULT_STEPS));
    // The searches take at most half of a larger budget, and all kinds of faults share the rest.
    let series = FaultKind::ALL.len() as u64 + 1;
    let scaled = needs.map(|(needed, share)| needed * budget.div_ceil(share).min(2 * series));
    let steps = scaled
        .chain(unknown)
        .max()?
        .max(budget.saturating_add(budget / 2));
    Some(steps.next_multiple_of(10_000))
}

#[cfg(test)]
mod tests {
    use FaultKind::{Crash, Delay};

    use super::*;

    #[test]
    fn the_sweep_has_one_series_for_each_row_and_then_the_kinds_take_turns() {
        let sweep = [(None, true), (Some(Delay), true), (Some(Crash), true)];
        assert_eq!([1, 2, 3].map(|n| purpose(&[Delay, Crash], n)), sweep);
        let later = [Delay, Crash, Delay].map(|kind| (Some(kind), false));
        assert_eq!([4, 5, 6].map(|n| purpose(&[Delay, Crash], n)), later);
        assert_eq!(purpose(&[], 2), (None, false));
    }

    #[test]
    fn the_kinds_with_expensive_episodes_get_larger_shares() {
        assert_eq!(first_share(&FaultKind::ALL, 10_000), 2_000);
        assert_eq!(first_share(&[Crash, FaultKind::Shutdown], 9_000), 3_000);
    }

    #[test]
    fn a_larger_budget_is_named_only_for_an_unfinished_sweep() {
        assert_eq!(sufficient_budget(20_000, [].into_iter(), false), None);
        assert_eq!(sufficient_budget(100, [].into_iter(), true), Some(20_000));
        let needs = [(5_000, 4_000), (11_000, 4_000)].into_iter();
        assert_eq!(sufficient_budget(20_000, needs, false), Some(60_000));
    }
}
