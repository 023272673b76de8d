//! Divides the budget of a check among its *series* of [episodes](super::live).
//!
//! The *sweep* injects each kind of fault at every write and event, in series of its own. The later
//! series take turns with the kinds, and inject their faults at random.
//!
//! The table of a job queue is filled breadth first, because a large worker has more points than any budget
//! reaches. Each kind of fault first strikes at the *core points*, which are the claim, the handler and the
//! acknowledgment of a job. The series without a fault comes next, and the other points share what is left.
//!
//! The sweep runs in *passes*, each with one series for each unfinished kind. The shares of a pass are fixed when
//! it begins, so its series do not depend on each other, and a [second thread](super::second_thread) can run some.

use std::cell::OnceCell;

use rowlock_engine::interrupt;
use rowlock_explorer::{Extent, OnProgress, Remainder, Series, WorkerProfile};
use rowlock_model::fault::{FaultKind, RowNote};
use rowlock_model::work::{Budget, StageCost};
use rowlock_scenarios::{Case, Scenario};

use super::ExploreOptions;
use super::attempt::Attempt;
use super::listener::{Listener, Stage};
use super::live::{self, Finished, Runner, Task, TaskLimits};
use super::meter::Meter;
use super::second_thread::SecondThread;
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

/// Returns whether a series has episodes that a row of the table cannot do without.
fn is_essential(series: Series) -> bool {
    series.extent != Extent::Random
        && (series.fault.is_none() || series.extent == Extent::CorePoints)
}

/// Returns whether a sweep of which `remainder` is left should get another series, with this `extent` and a
/// share of `steps`. Its first series always runs, and so does any for its core points.
fn is_worthwhile(remainder: Option<Remainder>, extent: Extent, steps: u64) -> bool {
    remainder.is_none_or(|left| match extent {
        Extent::CorePoints => left.core_episodes > 0 && steps > 0,
        _ => left.episodes > 0 && steps > OVERHEAD_EPISODES * left.steps_per_episode,
    })
}

/// Returns the part of `steps` that the sweep of `kind` gets, if those of all `kinds` share them. A delay and an
/// outage get half as much again as the others, because nearly all of their episodes last for an hour. An
/// error gets half as much, because it has only one point.
fn share(kind: FaultKind, kinds: &[FaultKind], steps: u64) -> u64 {
    let weight = |kind: &FaultKind| match kind {
        FaultKind::Delay | FaultKind::Outage => 3,
        FaultKind::Crash | FaultKind::Drop | FaultKind::Kill | FaultKind::Shutdown => 2,
        FaultKind::Error => 1,
    };
    steps / kinds.iter().map(weight).sum::<u64>() * weight(&kind)
}

/// Returns the number of steps after which one episode of a table is given up, if the core points may use `steps`.
/// Even a small budget leaves an episode enough for a wait of a day.
fn episode_limit(steps: u64) -> u64 {
    (steps / 6).max(Budget::DEFAULT_STEPS / 4)
}

/// The episodes of one check.
pub(super) struct Episodes<'a> {
    case: &'a Case,
    options: ExploreOptions,
    listener: &'a dyn Listener,
    runner: Result<Runner<'a>, Box<Attempt>>,
    /// The thread that helps with the sweep, or `None` if it has turned out that there can be none.
    second_thread: OnceCell<Option<SecondThread>>,
    profile: WorkerProfile,
    /// The series in the order in which they count.
    finished: Vec<Finished>,
}

impl<'a> Episodes<'a> {
    /// Runs the setup of `case`. If that fails, no episode runs, and the [result](Self::result) says why.
    pub(super) fn new(
        scenario: &'a Scenario,
        case: &'a Case,
        is_imported: bool,
        options: &ExploreOptions,
        listener: &'a dyn Listener,
    ) -> Episodes<'a> {
        Episodes {
            case,
            options: options.clone(),
            listener,
            runner: Runner::load(scenario, case, is_imported, options),
            second_thread: OnceCell::new(),
            profile: WorkerProfile::default(),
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

    /// Returns the series with this number and extent, which may begin episodes for `steps` steps.
    fn series(&self, number: u32, extent: Extent, steps: u64, meter: &Meter) -> Series {
        let has_table = live::has_core_points(self.case);
        let mut series = Series {
            seed: self.options.seed(self.case),
            number,
            fault: purpose(&self.case.bounds.faults(), number).0,
            extent,
            steps: steps.max(1),
            core_steps: 0,
            episode_steps: has_table.then(|| episode_limit(meter.core_limit())),
            budget_left: meter.left_with_overdraft(),
            grace_steps: u64::from(has_table) * meter.overdraft(),
            names_faults: self.case.live.names_faults,
            horizon_steps: meter.horizon_limit() + meter.overdraft(),
        };
        // The horizon gets the part of the extension that the limits of the series do not include.
        series.horizon_steps -= if is_essential(series) {
            meter.core_limit()
        } else {
            meter.total()
        };
        series
    }

    /// Returns the limits that `series` has if it is the next to run.
    fn limits(&self, series: Series, meter: &Meter) -> TaskLimits {
        let Series { fault, extent, .. } = series;
        let is_last =
            extent != Extent::Random && fault.as_ref() == self.case.bounds.faults().last();
        TaskLimits {
            all: if is_essential(series) {
                (meter.core_limit() + meter.overdraft()).saturating_sub(meter.used())
            } else {
                meter.left_with_overdraft()
            },
            // Only the first violation is shown, unless a later one needs no fault.
            shrinking: if (self.are_decisive() && fault.is_some()) || self.options.trial.is_some() {
                0
            } else if is_last && extent != Extent::CorePoints {
                // No other series is waiting for the steps.
                Budget::DEFAULT_STEPS
            } else {
                Budget::DEFAULT_STEPS / 4
            },
        }
    }

    fn task(&self, series: Series, meter: &Meter) -> Task {
        Task {
            series,
            limits: self.limits(series, meter),
            profile: self.profile.clone(),
        }
    }

    /// Runs `series`, or takes its result from the second thread. If no steps are left, a series with a fault counts
    /// only if that thread has found a violation in it.
    fn run(&mut self, series: Series, meter: &Meter, on_progress: &mut OnProgress<'_>) {
        let Ok(runner) = &self.runner else {
            return;
        };
        let limits = self.limits(series, meter);
        let mut stage = Stage::series(series, limits.all + series.grace_steps, meter);
        if is_essential(series) {
            stage = stage.expecting(self.core_estimate(), meter);
        }
        self.listener.stage(stage.clone());
        let second_thread = self.second_thread.get_mut().and_then(Option::as_mut);
        let ahead = second_thread.and_then(|it| it.take(series.number, limits, self.listener));
        let mut finished = match ahead {
            Some(finished) => {
                meter.charge_second_thread(finished.used);
                finished
            }
            None if limits.all == 0 && series.fault.is_some() => return,
            None => runner.run(self.task(series, meter), on_progress, &|used| {
                let steps = limits.shrinking_after(used);
                self.listener.stage(Stage::shrinking(&meter.gauge, steps));
                steps
            }),
        };
        let counts = finished.attempt.found().map(|found| &found.counts);
        meter.add_stage(StageCost {
            activity: stage.activity,
            steps: finished.used,
            rounds: counts
                .and_then(|it| it.live.as_ref())
                .map_or(0, |live| live.rounds),
            starts: counts.map_or(0, |counts| counts.program_runs),
        });
        let profile = std::mem::take(&mut finished.profile);
        if self.profile.has_new_horizon(&profile) {
            // The series that run ahead would repeat that horizon, and so take other steps than on one thread.
            self.second_thread.take();
        }
        self.profile.adopt(series.fault, profile);
        self.finished.push(finished);
        // Otherwise the report with the verdict follows at once.
        if let Some(last) = self.finished.last().filter(|_| self.may_continue()) {
            self.listener.interim(&last.attempt);
        }
        if let Some(Some(thread)) = self.second_thread.get().filter(|_| self.are_decisive()) {
            thread.omit_shrinking();
        }
    }

    /// Lets the second thread work on these series, beginning with the last. It is started if necessary.
    fn offer(&self, all: &[Series], meter: &Meter) {
        let (Ok(runner), [_, ..]) = (&self.runner, all) else {
            return;
        };
        let start = || SecondThread::start(runner, self.case, &self.options, &meter.second_gauge);
        if let Some(thread) = self.second_thread.get_or_init(start) {
            if self.are_decisive() {
                thread.omit_shrinking();
            }
            thread.offer(all.iter().map(|series| self.task(*series, meter)));
        }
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
            let profile = self.series(1, Extent::Profile, 0, &meter);
            self.run(profile, &meter, on_progress);
            self.finished.clear();
        }
        let (_, extent) = purpose(&self.case.bounds.faults(), number);
        let series = self.series(number, extent, steps, &meter);
        self.run(series, &meter, on_progress);
    }

    /// Runs the series without a fault, and the sweep of each kind of fault.
    pub(super) fn sweep(&mut self, meter: &Meter, on_progress: &mut OnProgress<'_>) {
        if !live::has_property(self.case, &self.options) {
            // Only an unhandled error can be found, and the verdict is `vacuous` otherwise.
            let faultless = self.series(1, Extent::AllPoints, 0, meter);
            return self.run(faultless, meter, on_progress);
        }
        let steps = meter.left().min(Budget::DEFAULT_STEPS) / 10;
        let faultless = self.series(1, Extent::AllPoints, steps, meter);
        if live::has_core_points(self.case) {
            let profile = self.series(1, Extent::Profile, 0, meter);
            self.run(profile, meter, on_progress);
            if self.are_decisive() {
                return;
            }
            let mut later = Some(faultless);
            while self.run_pass(Extent::CorePoints, later.take(), meter, on_progress) {}
        }
        // A violation without a fault matters more than anything that the core points have shown.
        if !self.is_violated(None) && !interrupt::is_pending() {
            self.run(faultless, meter, on_progress);
        }
        while self.run_pass(Extent::AllPoints, None, meter, on_progress) {}
        self.second_thread.take();
    }

    /// Divides the steps that are left among the sweeps that have not reached `extent`, and returns a series for
    /// each that can do something with its share.
    fn share_out(&self, extent: Extent, meter: &Meter) -> Vec<Series> {
        let (steps, core_steps) = match extent {
            // The series without a fault has yet to run.
            Extent::CorePoints => (
                meter.left() - meter.left() / 4,
                meter.left_for_core_points(),
            ),
            _ => (meter.left(), 0),
        };
        let is_worth = |kind, steps| is_worthwhile(self.profile.remainder(kind), extent, steps);
        let all = self.case.bounds.faults();
        let mut kinds = all.clone();
        kinds.retain(|kind| !self.is_violated(Some(*kind)) && is_worth(*kind, u64::MAX));
        // The share of a sweep that cannot use it goes to the others.
        while let Some(at) = kinds
            .iter()
            .rposition(|kind| !is_worth(*kind, share(*kind, &kinds, steps.max(core_steps))))
        {
            kinds.remove(at);
        }
        let numbered = (2..).zip(all).filter(|(_, kind)| kinds.contains(kind));
        Vec::from_iter(numbered.map(|(number, kind)| Series {
            core_steps: share(kind, &kinds, core_steps),
            ..self.series(number, extent, share(kind, &kinds, steps), meter)
        }))
    }

    /// Runs one pass of the sweeps that have not reached `extent`. The second thread may also run the series
    /// `later`, whose turn comes after the pass. Returns whether a sweep has made progress. One whose share was
    /// too small can then continue with the steps that the others have left.
    fn run_pass(
        &mut self,
        extent: Extent,
        later: Option<Series>,
        meter: &Meter,
        on_progress: &mut OnProgress<'_>,
    ) -> bool {
        let mut has_advanced = false;
        let pass = self.share_out(extent, meter);
        for (at, series) in pass.iter().enumerate() {
            if !self.may_continue() {
                return false;
            }
            let needs_offer = at == 0 || self.second_thread.get().is_none();
            if needs_offer && self.limits(*series, meter).all > 0 {
                self.offer(
                    &Vec::from_iter(pass[at + 1..].iter().copied().chain(later)),
                    meter,
                );
            }
            let remainder = |it: &Self| series.fault.and_then(|kind| it.profile.remainder(kind));
            let before = remainder(self);
            self.run(*series, meter, on_progress);
            has_advanced |= remainder(self) != before;
        }
        has_advanced
    }

    /// Returns whether a series has found a violation in the row of `fault`.
    fn is_violated(&self, fault: Option<FaultKind>) -> bool {
        let mut rows = self.finished.iter().filter_map(Finished::violated_row);
        rows.any(|row| row.fault == fault)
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
            let series = self.series(number, Extent::Random, share, meter);
            self.run(series, meter, on_progress);
        }
    }

    /// Returns the result of all series, after the check has `used` steps of its `budget`. `has_evidence` says
    /// whether a search has already shown that the check reaches its subject, and `has_failed` whether one
    /// has found a violation.
    pub(super) fn result(
        mut self,
        budget: Budget,
        used: u64,
        has_evidence: bool,
        has_failed: bool,
    ) -> Attempt {
        let mut kinds = self.case.bounds.faults();
        kinds.retain(|kind| {
            !self.is_violated(Some(*kind)) && self.options.series.is_none() && self.may_continue()
        });
        let remainders = Vec::from_iter(kinds.into_iter().map(|kind| self.profile.remainder(kind)));
        let sufficient = budget
            .steps()
            .and_then(|steps| sufficient_budget(steps.max(used), &remainders));
        let runner = match self.runner {
            Ok(runner) => runner,
            Err(failed) => return *failed,
        };
        let profile = self.profile;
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
        if let Some((found, steps)) = attempt.found_mut().zip(profile.missing_horizon_steps()) {
            let steps = deciding_budget(used, steps).to_string();
            let note = Note::hint("to decide the unknown result, ");
            found
                .notes
                .push(note.setting_to(Setting::Budget, &steps, ""));
        } else if let Some((found, steps)) = attempt.found_mut().zip(sufficient)
            && (found.verdict.is_clean_sample()
                || (self.case.has_contract() && found.verdict.violation().is_some()))
        {
            // The headline and the table of a pass already count the points that are missing.
            let note = Note::coverage(
                "the budget was too small for a fault at every point; to reach all, ",
            )
            .in_background();
            found
                .notes
                .push(note.setting_to(Setting::Budget, &steps.to_string(), ""));
        }
        if let Some(found) = attempt.found_mut()
            && self.options.keeps_row_runs
            && (has_failed
                || found.verdict.violation().is_some()
                || !self.options.discards_report_of_pass)
        {
            let problems = runner.add_examples(&mut found.faults, &profile);
            found.notes.extend(problems);
        }
        attempt
    }
}

/// Estimates the budget that decides a row whose ten minutes with exact timers take `horizon_steps`, given that
/// the check has ended after `used` steps. The other stages grow with the budget, but leave at least half of it.
fn deciding_budget(used: u64, horizon_steps: u64) -> u64 {
    (2 * horizon_steps)
        .max(used + horizon_steps)
        .next_multiple_of(10_000)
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
        assert_eq!(share(Delay, &FaultKind::ALL, 15_000), 3_000);
        assert_eq!(share(Crash, &[Crash, FaultKind::Outage], 10_000), 4_000);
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
