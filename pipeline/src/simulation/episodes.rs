//! Divides the budget of a check among its *series* of [episodes](super::live).
//!
//! The *sweep* injects each kind of fault at every write and event, in series of its own. The later
//! series take turns with the kinds, and inject their faults at random.
//!
//! The table of a job queue is filled breadth first, because a large worker has more points than any budget
//! reaches. Each kind of fault first strikes at the *core points*, which are the claim, the handler and the
//! acknowledgment of a job. The series without a fault comes next, and the other points share what is left.

use rowlock_engine::interrupt;
use rowlock_explorer::{Extent, OnProgress, Remainder, Series};
use rowlock_model::fault::{FaultKind, FaultRow, RowNote};
use rowlock_model::work::{Allowance, Budget, StageCost};
use rowlock_scenarios::Case;

use super::ExploreOptions;
use super::attempt::Attempt;
use super::listener::{Listener, Stage};
use super::live::{self, Runner};
use super::meter::Meter;
use crate::{Note, Setting};

/// The number of episodes that a series has besides those with its faults. They are the first job after the
/// start of the workers, and the long wait at the end.
const OVERHEAD_EPISODES: u64 = 2;

/// Returns the kind of fault and the extent of the series with this number, counted from 1. A series that
/// continues a sweep has the number of that sweep.
fn purpose(kinds: &[FaultKind], number: u32) -> (Option<FaultKind>, Extent) {
    let number = number as usize;
    let turn = number
        .checked_sub(2)
        .and_then(|turn| turn.checked_rem(kinds.len()));
    let extent = if number <= kinds.len() + 1 {
        Extent::AllPoints
    } else {
        Extent::Random
    };
    (turn.map(|turn| kinds[turn]), extent)
}

/// Returns whether a sweep of which `remainder` is left should get another series, with this `extent` and a
/// share of `steps`. Its first series always runs, and so does any for its core points.
fn is_worthwhile(remainder: Option<Remainder>, extent: Extent, steps: u64) -> bool {
    remainder.is_none_or(|left| match extent {
        Extent::CorePoints => left.core_episodes > 0 && steps > 0,
        _ => left.episodes > 0 && steps > OVERHEAD_EPISODES * left.steps_per_episode,
    })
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
    series: Series,
    /// The number of steps that it has used.
    used: u64,
}

impl Finished {
    /// Returns the row of the table in which the series has found a violation.
    fn violated_row(&self) -> Option<&FaultRow> {
        let rows = &self.attempt.found()?.faults.rows;
        rows.iter().find(|row| row.violated.is_some())
    }
}

/// The episodes of one check.
pub(super) struct Episodes<'a> {
    case: &'a Case,
    options: ExploreOptions,
    listener: &'a dyn Listener,
    runner: Result<Runner<'a>, Box<Attempt>>,
    /// The series in the order in which they have run.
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
        self.finished.iter().all(|series| {
            let needs_fault = series.violated_row().is_some_and(|row| row.fault.is_some());
            !live::is_decisive(&series.attempt) || (needs_fault && self.case.has_contract())
        })
    }

    /// Runs the series with this number and extent. It may begin episodes for the first of `steps`, and at core
    /// points for the second.
    fn run(
        &mut self,
        (number, extent): (u32, Extent),
        (steps, core_steps): (u64, u64),
        meter: &Meter,
        on_progress: &mut OnProgress<'_>,
    ) {
        let Ok(runner) = &self.runner else {
            return;
        };
        let kinds = self.case.bounds.faults();
        let (fault, _) = purpose(&kinds, number);
        if let Some(last) = self.finished.last() {
            self.listener.interim(&last.attempt);
        }
        let series = Series {
            seed: self.options.seed(self.case),
            number,
            fault,
            extent,
            steps: steps.max(1),
            core_steps,
            budget_left: meter.left_with_overdraft(),
            // Only the first violation is shown, unless a later one needs no fault.
            shrinking_steps: if (self.are_decisive() && fault.is_some())
                || self.options.trial.is_some()
            {
                0
            } else if extent != Extent::Random && fault.as_ref() == kinds.last() {
                // No other kind of fault is waiting for the steps.
                Budget::DEFAULT_STEPS
            } else {
                Budget::DEFAULT_STEPS / 4
            },
        };
        let has_core_points =
            extent != Extent::Random && (fault.is_none() || extent == Extent::CorePoints);
        let steps_max = if has_core_points {
            (meter.core_limit() + meter.overdraft()).saturating_sub(meter.used())
        } else {
            meter.left_with_overdraft()
        };
        let mut stage = Stage::series(series, steps_max, meter);
        if has_core_points {
            stage = stage.expecting(self.core_estimate(), meter);
        }
        self.listener.stage(stage.clone());
        let before = meter.used();
        let allowance = Allowance::part(steps_max);
        let on_shrinking = |steps| self.listener.stage(stage.shrinking(steps));
        let attempt = runner.run_series(series, false, on_progress, &on_shrinking);
        drop(allowance);
        let used = meter.used() - before;
        let counts = attempt.found().map(|found| &found.counts);
        meter.add_stage(StageCost {
            activity: stage.activity,
            steps: used,
            rounds: counts
                .and_then(|it| it.live.as_ref())
                .map_or(0, |live| live.rounds),
            starts: counts.map_or(0, |counts| counts.program_runs),
        });
        self.finished.push(Finished {
            attempt,
            series,
            used,
        });
    }

    /// Estimates the steps that the rows without their core points need, from the costs of the others.
    fn core_estimate(&self) -> u64 {
        let core = self.finished.iter();
        let core = Vec::from_iter(core.filter(|it| it.series.extent == Extent::CorePoints));
        let average = core.iter().map(|it| it.used).sum::<u64>() / core.len().max(1) as u64;
        let rows = self.case.bounds.faults().len() + 1;
        average * rows.saturating_sub(core.len()).max(1) as u64
    }

    /// Like [`run`](Self::run), for a series that runs without the rest of its check.
    pub(super) fn run_alone(&mut self, number: u32, steps: u64, on_progress: &mut OnProgress<'_>) {
        let meter = Meter::start(Budget::Unlimited);
        if number > 1 && self.case.live.enqueue.is_some() {
            self.run((1, Extent::Profile), (0, 0), &meter, on_progress);
            self.finished.clear();
        }
        let (_, extent) = purpose(&self.case.bounds.faults(), number);
        self.run((number, extent), (steps, 0), &meter, on_progress);
    }

    /// Runs the series without a fault, and the sweep of each kind of fault.
    pub(super) fn sweep(&mut self, meter: &Meter, on_progress: &mut OnProgress<'_>) {
        let faultless = (1, Extent::AllPoints);
        if !live::has_property(self.case, &self.options) {
            // Only an unhandled error can be found, and the verdict is `vacuous` otherwise.
            return self.run(faultless, (0, 0), meter, on_progress);
        }
        let faultless_steps = meter.left().min(Budget::DEFAULT_STEPS) / 10;
        if live::has_core_points(self.case) {
            self.run((1, Extent::Profile), (0, 0), meter, on_progress);
            if self.are_decisive() {
                return;
            }
            while self.share_out(Extent::CorePoints, meter, on_progress) {}
        }
        // A violation without a fault matters more than anything that the core points have shown.
        if !self.is_violated(None) && !interrupt::is_pending() {
            self.run(faultless, (faultless_steps, 0), meter, on_progress);
        }
        while self.share_out(Extent::AllPoints, meter, on_progress) {}
    }

    /// Divides the steps that are left among the sweeps that have not reached `extent`, and runs a series for
    /// each. Returns whether a sweep has made progress. One whose share was too small can then go on with the
    /// steps that the others have left.
    fn share_out(
        &mut self,
        extent: Extent,
        meter: &Meter,
        on_progress: &mut OnProgress<'_>,
    ) -> bool {
        let numbered = (2..).zip(self.case.bounds.faults());
        let is_unfinished = |(_, kind): &(u32, FaultKind)| {
            !self.is_violated(Some(*kind)) && is_worthwhile(self.remainder(*kind), extent, u64::MAX)
        };
        let (numbers, kinds): (Vec<u32>, Vec<FaultKind>) = numbered.filter(is_unfinished).unzip();
        let mut has_advanced = false;
        for (at, number) in numbers.into_iter().enumerate() {
            let shares = match extent {
                // The series without a fault has yet to run.
                Extent::CorePoints => (
                    meter.left() - meter.left() / 4,
                    meter.left_for_core_points(),
                ),
                _ => (meter.left(), 0),
            };
            let shares = (
                first_share(&kinds[at..], shares.0),
                first_share(&kinds[at..], shares.1),
            );
            let before = self.remainder(kinds[at]);
            if (shares.1 == 0 && meter.left_with_overdraft() == 0) || !self.may_continue() {
                return false;
            }
            if is_worthwhile(before, extent, shares.0.max(shares.1)) {
                self.run((number, extent), shares, meter, on_progress);
                has_advanced |= self.remainder(kinds[at]) != before;
            }
        }
        has_advanced
    }

    /// Returns whether a series has found a violation in the row of `fault`.
    fn is_violated(&self, fault: Option<FaultKind>) -> bool {
        let mut rows = self.finished.iter().filter_map(Finished::violated_row);
        rows.any(|row| row.fault == fault)
    }

    fn remainder(&self, kind: FaultKind) -> Option<Remainder> {
        self.runner.as_ref().ok()?.profile.remainder(kind)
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
        for (number, sharers) in (kinds as u32 + 2..).zip((1..=kinds.max(1)).rev().cycle()) {
            // The overdraft must cover the end of the series, or a job could be left unfinished.
            let spare = meter.left_with_overdraft().saturating_sub(costliest);
            let share = end.saturating_sub(meter.used()).min(spare) / sharers;
            if share == 0 || self.are_decisive() {
                return;
            }
            self.run((number, Extent::Random), (share, 0), meter, on_progress);
        }
    }

    /// Returns the result of all series, after the check has `used` steps of its `budget`. `has_evidence` says
    /// whether a search has already shown that the check reaches its subject.
    pub(super) fn result(mut self, budget: Budget, used: u64, has_evidence: bool) -> Attempt {
        let mut kinds = self.case.bounds.faults();
        kinds.retain(|kind| {
            !self.is_violated(Some(*kind)) && self.options.series.is_none() && self.may_continue()
        });
        let remainders = Vec::from_iter(kinds.into_iter().map(|kind| self.remainder(kind)));
        let sufficient = budget
            .steps()
            .and_then(|steps| sufficient_budget(steps.max(used), &remainders));
        let profile = match self.runner {
            Ok(runner) => runner.profile,
            Err(failed) => return *failed,
        };
        let deadlines = profile.deadline_note();
        // The first decisive series gives the verdict, and a violation without a fault matters most.
        self.finished.sort_by_key(|it| {
            it.violated_row()
                .is_none_or(|row| row.fault.is_some() && it.series.fault.is_some())
        });
        let attempts = self.finished.into_iter().map(|it| (it.series, it.attempt));
        let mut attempt = live::combine(self.case, &self.options, attempts, has_evidence, &profile);
        if let Some(found) = attempt
            .found_mut()
            .filter(|found| found.verdict.is_clean_sample())
        {
            found.notes.extend(deadlines);
            let mut rows = found.faults.rows.iter();
            if rows.any(|row| row.notes.contains_key(&RowNote::MissingCorePoints))
                && !self.options.has_default_budget(self.case)
            {
                found.notes.push(Note::hint(
                    "if you set no budget, the check continues until each fault has struck at the claim, \
                     the handler and the acknowledgment of a job",
                ));
            }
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

/// Estimates the budget with which the sweep reaches all points, if `budget` was too small for that.
/// `remainders` has what is left of the sweep of each kind, or `None` for one that has not begun.
fn sufficient_budget(budget: u64, remainders: &[Option<Remainder>]) -> Option<u64> {
    let has_unknown = remainders.contains(&None);
    let unknown = has_unknown.then(|| budget.saturating_mul(4).max(Budget::DEFAULT_STEPS));
    let unfinished = remainders.iter().flatten().filter(|left| left.episodes > 0);
    let missing =
        unfinished.map(|left| (left.episodes + OVERHEAD_EPISODES) * left.steps_per_episode);
    // The searches take up to half of any further steps.
    let known = missing
        .reduce(|all, steps| all + steps)
        .map(|steps| budget.saturating_add(2 * steps));
    let steps = known.max(unknown)?.max(budget.saturating_add(budget / 2));
    Some(steps.next_multiple_of(10_000))
}

#[cfg(test)]
mod tests {
    use FaultKind::{Crash, Delay};

    use super::*;

    #[test]
    fn the_sweep_has_one_series_for_each_row_and_then_the_kinds_take_turns() {
        let sweep = [None, Some(Delay), Some(Crash)].map(|fault| (fault, Extent::AllPoints));
        assert_eq!([1, 2, 3].map(|n| purpose(&[Delay, Crash], n)), sweep);
        let later = [Delay, Crash, Delay].map(|kind| (Some(kind), Extent::Random));
        assert_eq!([4, 5, 6].map(|n| purpose(&[Delay, Crash], n)), later);
        assert_eq!(purpose(&[], 2), (None, Extent::Random));
    }

    #[test]
    fn the_kinds_with_expensive_episodes_get_larger_shares() {
        assert_eq!(first_share(&FaultKind::ALL, 10_000), 2_000);
        assert_eq!(first_share(&[Crash, FaultKind::Shutdown], 9_000), 3_000);
    }

    fn left(core_episodes: u64, episodes: u64) -> Option<Remainder> {
        Some(Remainder {
            core_episodes,
            episodes,
            played: 1,
            steps_per_episode: 1_000,
        })
    }

    #[test]
    fn only_core_points_are_worth_a_series_that_cannot_pay_for_its_overhead() {
        use Extent::{AllPoints, CorePoints};
        assert!(is_worthwhile(None, AllPoints, 0));
        assert!(is_worthwhile(left(1, 5), CorePoints, 1));
        assert!(!is_worthwhile(left(0, 5), CorePoints, 9_000));
        assert!(!is_worthwhile(left(0, 5), AllPoints, 2_000));
        assert!(is_worthwhile(left(0, 5), AllPoints, 3_000));
        assert!(!is_worthwhile(left(0, 0), AllPoints, 9_000));
    }

    #[test]
    fn a_larger_budget_is_named_only_for_an_unfinished_sweep() {
        assert_eq!(sufficient_budget(20_000, &[left(0, 0)]), None);
        assert_eq!(sufficient_budget(100, &[None]), Some(20_000));
        assert_eq!(
            sufficient_budget(20_000, &[left(0, 3), left(1, 9)]),
            Some(60_000)
        );
    }
}
