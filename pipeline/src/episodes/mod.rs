//! Divides the budget of a check among its *series* of [episodes](series), on either backend.
//!
//! The *sweep* injects each kind of fault at every write and event, in series of its own. The later
//! series take turns with the kinds and the number of workers, and a generator chooses their other parameters.
//!
//! The table of a job queue is filled breadth first, because a large worker has more points than any budget
//! reaches. Each kind of fault first strikes at the *core points*, which are the claim, the handler and the
//! acknowledgment of a job. The series without a fault comes next, then the first generated runs and the crashes
//! during a recovery. The other points share the remaining steps.
//!
//! The sweep runs in *passes*, each with one series for each unfinished kind. The shares of a pass are fixed when
//! it begins, so its series do not depend on each other, and a [second thread](second_thread) can run some.
//!
//! A series with a third worker runs on `Case::with_extra_worker`. Any code that follows the steps
//! of a counterexample must therefore get its processes from `Case::with_workers_of`.

mod failing_handler;
mod histories;
mod real;
mod second_thread;
pub(crate) mod series;
mod simulated;
mod source;
mod witness;

use std::cell::OnceCell;
use std::ops::Range;

use rowlock_engine::interrupt;
use rowlock_episodes::{Extent, RESERVE_FACTOR, Remainder, Series, WorkerProfile};
use rowlock_explorer::OnProgress;
use rowlock_model::fault::{FaultKind, RowNote};
use rowlock_model::work::{Budget, StageCost};
use rowlock_scenarios::Case;

pub(crate) use self::real::RealDatabase;
use self::second_thread::SecondThread;
use self::series::{Finished, Task, TaskLimits, combine, is_decisive};
pub(crate) use self::series::{Runner, has_core_points, has_property, is_checkable, obstacle};
pub(crate) use self::simulated::setup_supervision;
use crate::simulation::ExploreOptions;
use crate::simulation::attempt::Attempt;
use crate::simulation::listener::{Listener, Stage};
use crate::simulation::meter::Meter;
use crate::{Note, Setting};

/// The number of episodes that a series has besides those with its faults. They are the first job after the
/// start of the workers, and the long wait at the end.
const OVERHEAD_EPISODES: u64 = 2;

/// The role that a series has because of its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Purpose {
    fault: Option<FaultKind>,
    extent: Extent,
    /// Whether the series has an extra worker, if the user has not chosen the number of workers.
    wants_extra_worker: bool,
}

/// Returns those of `kinds` that generated runs inject. Only the sweep can judge a handler that has failed.
fn generated_kinds(kinds: &[FaultKind]) -> Vec<FaultKind> {
    let kinds = kinds.iter().copied();
    kinds.filter(|kind| *kind != FaultKind::Error).collect()
}

/// Returns the numbers of the series in the first round of generated runs.
fn first_round(kinds: &[FaultKind]) -> Range<u32> {
    let first = kinds.len() as u32 + 2;
    first..first + generated_kinds(kinds).len() as u32 + 1
}

/// Returns the purpose of the series with this number, counted from 1. A series that continues a sweep has the
/// number of that sweep.
///
/// After the sweeps come *rounds* of generated series, one for each kind of fault and then one without a fault. In
/// the first round only the last has an extra worker. From then on, each has one in every other round.
fn purpose(kinds: &[FaultKind], number: u32) -> Purpose {
    let Some(at) = number.checked_sub(first_round(kinds).start) else {
        return Purpose {
            fault: number.checked_sub(2).map(|turn| kinds[turn as usize]),
            extent: Extent::AllPoints,
            wants_extra_worker: false,
        };
    };
    let kinds = generated_kinds(kinds);
    let round = at as usize / (kinds.len() + 1);
    let turn = at as usize % (kinds.len() + 1);
    Purpose {
        fault: kinds.get(turn).copied(),
        extent: Extent::Random,
        wants_extra_worker: match round {
            0 => turn == kinds.len(),
            _ => (round + kinds.len() - turn).is_multiple_of(2),
        },
    }
}

/// Returns whether the first generated runs with this kind of `fault` find bugs that no sweep can. Those without a
/// fault have the extra worker, those with a delay have the overlapping commits, only a full batch outlasts the
/// time that a shutdown allows, and the sweep crashes a worker only while it has at most two jobs.
fn is_indispensable(fault: Option<FaultKind>) -> bool {
    use FaultKind::{Crash, Delay, Shutdown};
    matches!(fault, None | Some(Delay | Shutdown | Crash))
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

/// One episode may use the steps of the core points divided by this, so that an endless one leaves most to the others.
const EPISODE_LIMIT_DIVISOR: u64 = 6;

/// Returns the number of steps after which one episode of a table is given up, if the core points may use `steps`.
/// Even a small budget leaves an episode enough for a wait of a day.
fn episode_limit(steps: u64) -> u64 {
    (steps / EPISODE_LIMIT_DIVISOR).max(Budget::DEFAULT_STEPS / 4)
}

/// The episodes of one check.
pub(crate) struct Episodes<'a> {
    case: &'a Case,
    options: ExploreOptions,
    listener: &'a dyn Listener,
    runner: Result<Runner<'a>, Box<Attempt>>,
    /// The thread that helps with the sweep, or `None` if it has turned out that there can be none.
    second_thread: OnceCell<Option<SecondThread>>,
    profile: WorkerProfile,
    /// The series in the order in which they count.
    finished: Vec<Finished>,
    /// Whether the next series may fork its workers. It is `None` until the first series has [shown](witness) that.
    may_fork: Option<bool>,
}

impl<'a> Episodes<'a> {
    /// Prepares the episodes of `case`. If there is no `runner` because the setup has failed, no episode runs, and
    /// the [result](Self::result) says why.
    pub(crate) fn new(
        runner: Result<Runner<'a>, Box<Attempt>>,
        case: &'a Case,
        options: &ExploreOptions,
        listener: &'a dyn Listener,
    ) -> Episodes<'a> {
        let mut profile = WorkerProfile::default();
        if options.write_histories.is_some() {
            profile.request_transcripts();
        }
        Episodes {
            case,
            options: options.clone(),
            listener,
            runner,
            second_thread: OnceCell::new(),
            profile,
            finished: Vec::new(),
            may_fork: None,
        }
    }

    /// Returns whether a series has found a violation.
    pub(crate) fn have_violation(&self) -> bool {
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
                .any(|series| is_decisive(&series.attempt))
    }

    /// Returns whether the next series of the sweep can add to the result. The table of a job queue
    /// is completed after a violation that needs a fault.
    fn may_continue(&self) -> bool {
        self.finished.iter().all(|series| {
            let needs_fault = series.violated_row().is_some_and(|row| row.fault.is_some());
            !is_decisive(&series.attempt) || (needs_fault && self.case.has_contract())
        })
    }

    /// Returns the series with this number and extent, which may begin episodes for `steps` steps.
    fn series(&self, number: u32, extent: Extent, steps: u64, meter: &Meter) -> Series {
        let has_table = has_core_points(self.case);
        let purpose = purpose(&self.case.bounds.faults(), number);
        let live = &self.case.live;
        Series {
            seed: self.options.seed(self.case),
            number,
            fault: purpose.fault,
            has_extra_worker: purpose.wants_extra_worker
                && live.has_default_count
                && live.enqueue.is_some(),
            extent,
            steps: steps.max(1),
            core_steps: 0,
            episode_steps: has_table.then(|| episode_limit(meter.core_limit())),
            budget_left: meter.left_with_overdraft(),
            grace_steps: u64::from(has_table) * meter.overdraft(),
            names_faults: self.case.live.names_faults,
            is_tentative: false,
            reserve_steps: meter.reserve_left(),
        }
    }

    /// Returns the limits that `series` has if it is the next to run.
    fn limits(&self, series: Series, meter: &Meter) -> TaskLimits {
        let Series { fault, extent, .. } = series;
        let is_last =
            extent == Extent::AllPoints && fault.as_ref() == self.case.bounds.faults().last();
        TaskLimits {
            all: if series.is_essential() {
                (meter.core_limit() + meter.overdraft()).saturating_sub(meter.used())
            } else {
                meter.left_with_overdraft()
            },
            // Only the first violation is shown, unless a later one needs no fault.
            shrinking: if (self.are_decisive() && fault.is_some()) || self.options.trial.is_some() {
                0
            } else if is_last {
                // No other series is waiting for the steps.
                Budget::DEFAULT_STEPS
            } else {
                Budget::DEFAULT_STEPS / 4
            },
        }
    }

    fn task(&self, series: Series, meter: &Meter) -> Task {
        Task {
            series: Series {
                is_tentative: self.may_fork == Some(true),
                ..series
            },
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
        // A profile serves as the sample for the comparison with forks. Any other first series is too long for that.
        if self.may_fork.is_none() && series.extent != Extent::Profile {
            let shortest = self.series(1, Extent::AllPoints, 0, meter);
            self.may_fork = Some(witness::compare(runner, &self.task(shortest, meter), None));
        }
        let mut task = self.task(series, meter);
        let sample = self.may_fork.is_none().then(|| task.clone());
        if sample.is_some() {
            task.profile.request_transcripts();
        }
        let stage = Stage::series(series, limits.all + series.grace_steps, meter);
        self.listener.stage(stage.clone());
        let second_thread = self.second_thread.get_mut().and_then(Option::as_mut);
        let ahead = second_thread.and_then(|it| it.take(series.number, limits, self.listener));
        let mut finished = match ahead {
            Some(finished) => {
                meter.charge_second_thread(finished.used);
                finished
            }
            None if limits.all == 0 && series.fault.is_some() && !series.is_extra() => return,
            None => runner.run(task, on_progress, &|used| {
                let steps = limits.shrinking_after(used);
                self.listener.stage(Stage::shrinking(&meter.gauge, steps));
                steps
            }),
        };
        if let Some(sample) = sample {
            self.may_fork = Some(witness::compare(runner, &sample, Some(&finished)));
        }
        witness::withdraw_if_refuted(&mut finished);
        // The other rows are likely to fail too, and each would run twice.
        let stops_forking = self.may_fork == Some(true) && is_decisive(&finished.attempt);
        if stops_forking {
            self.may_fork = Some(false);
        }
        let counts = finished.attempt.found().map(|found| &found.counts);
        meter.add_stage(StageCost {
            activity: stage.activity,
            steps: finished.used,
            rounds: counts
                .and_then(|it| it.live.as_ref())
                .map_or(0, |live| live.rounds),
            starts: counts.map_or(0, |counts| counts.program_runs),
            reserve_steps: finished.reserve_used,
        });
        if let Some(path) = &self.options.write_histories {
            histories::append(path, &mut finished);
        }
        let profile = std::mem::take(&mut finished.profile);
        if stops_forking || self.profile.has_news_for_others(&profile) {
            // The series that run ahead would fork or lack that news, and so take other steps than on one thread.
            self.second_thread.take();
        }
        let is_cut_short = profile.has_late_violation()
            && !self.profile.has_late_violation()
            && series.fault != Some(FaultKind::Delay);
        self.profile.adopt(series.fault, profile);
        finished.merge_details_into(&mut self.finished);
        self.finished.push(finished);
        // Otherwise the report with the verdict follows at once.
        if let Some(last) = self.finished.last().filter(|_| self.may_continue()) {
            self.listener.interim(&last.attempt);
        }
        if let Some(Some(thread)) = self.second_thread.get().filter(|_| self.are_decisive()) {
            thread.omit_shrinking();
        }
        if is_cut_short
            && series.is_essential()
            && self.may_continue()
            && self.options.series.is_none()
        {
            self.run(series, meter, on_progress);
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

    /// Like [`run`](Self::run), for a series that runs without the rest of its check.
    pub(crate) fn run_alone(&mut self, number: u32, steps: u64, on_progress: &mut OnProgress<'_>) {
        let meter = Meter::start(Budget::Unlimited);
        if number > 1 && self.case.live.enqueue.is_some() {
            let profile = self.series(1, Extent::Profile, 0, &meter);
            self.run(profile, &meter, on_progress);
            self.finished.clear();
        }
        let extent = purpose(&self.case.bounds.faults(), number).extent;
        let series = self.series(number, extent, steps, &meter);
        self.run(series, &meter, on_progress);
    }

    /// Runs the series without a fault, the first generated runs, and the sweep of each kind of fault.
    pub(crate) fn sweep(&mut self, meter: &Meter, on_progress: &mut OnProgress<'_>) {
        if !has_property(self.case, &self.options) {
            // Only an unhandled error can be found, and the verdict is `vacuous` otherwise.
            let faultless = self.series(1, Extent::AllPoints, 0, meter);
            // A comparison with forks would cost more than this only series.
            self.may_fork = Some(false);
            return self.run(faultless, meter, on_progress);
        }
        let steps = meter.left().min(Budget::DEFAULT_STEPS) / 10;
        let faultless = self.series(1, Extent::AllPoints, steps, meter);
        if has_core_points(self.case) {
            let profile = self.series(1, Extent::Profile, 0, meter);
            self.run(profile, meter, on_progress);
            if !self.may_continue() {
                return;
            }
            let mut later = Some(faultless);
            while self.run_pass(Extent::CorePoints, later.take(), meter, on_progress) {}
        }
        // A violation without a fault matters more than anything that the core points have shown.
        if !self.is_violated(None) && !interrupt::is_pending() {
            self.run(faultless, meter, on_progress);
        }
        // Large workers leave few steps here, but the overdraft pays for a tenth of the budget.
        let least = meter.total() / 10;
        let steps = (meter.left() / 3 * 2).clamp(least, meter.total() / 4);
        self.run_first_round(steps, meter, on_progress);
        self.strike_recoveries(meter, on_progress);
        while self.run_pass(Extent::AllPoints, None, meter, on_progress) {}
        self.strike_recoveries(meter, on_progress);
        self.second_thread.take();
    }

    /// Spends about `steps` on the generator's first runs without a fault and with each kind, beginning with the
    /// cheapest. A series that those steps do not pay for is left out, unless it is [indispensable](is_indispensable).
    fn run_first_round(&mut self, steps: u64, meter: &Meter, on_progress: &mut OnProgress<'_>) {
        let end = meter.used() + steps;
        let kinds = self.case.bounds.faults();
        let mut round = Vec::from_iter(first_round(&kinds).filter_map(|number| {
            let fault = purpose(&kinds, number).fault;
            let cost = self.profile.steps_of_first_runs(fault)?;
            (!self.is_violated(fault)).then_some((!is_indispensable(fault), cost, number))
        }));
        round.sort_unstable();
        for (at, &(is_optional, cost, number)) in round.iter().enumerate() {
            let left = end.saturating_sub(meter.used());
            // The overdraft must cover the end of the series, or a job could be left unfinished.
            let is_affordable = cost <= if is_optional { left } else { steps }
                && cost <= meter.left_with_overdraft() / 2;
            let share = cost.max(left / (round.len() - at) as u64);
            let series = self.series(number, Extent::FirstRuns, share, meter);
            if (is_affordable || series.is_extra()) && self.may_continue() {
                self.run(series, meter, on_progress);
            }
        }
    }

    /// Lets a worker crash at each recovery point that the sweeps have revealed so far.
    fn strike_recoveries(&mut self, meter: &Meter, on_progress: &mut OnProgress<'_>) {
        let kinds = self.case.bounds.faults();
        let crashes = (2..).zip(kinds).find(|(_, kind)| *kind == FaultKind::Crash);
        let Some((number, kind)) = crashes.filter(|_| self.may_continue()) else {
            return;
        };
        self.profile.plan_recovery_points();
        let left = self.profile.remainder(kind);
        if !self.is_violated(Some(kind)) && left.is_some_and(|it| it.recovery_episodes > 0) {
            let series = self.series(number, Extent::RecoveryPoints, 0, meter);
            self.run(series, meter, on_progress);
        }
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

    fn reserve_used(&self) -> u64 {
        self.finished.iter().map(|it| it.reserve_used).sum()
    }

    /// Returns whether a series has found a violation in the row of `fault`.
    fn is_violated(&self, fault: Option<FaultKind>) -> bool {
        let mut rows = self.finished.iter().filter_map(Finished::violated_row);
        rows.any(|row| row.fault == fault)
    }

    /// Runs generated series with the steps that the other stages have left.
    pub(crate) fn sample(&mut self, meter: &Meter, on_progress: &mut OnProgress<'_>) {
        let steps = self.options.unreserved_steps(self.case, meter);
        let steps = steps.min(self.options.optional_steps(self.case, meter));
        // The runs that the reserve has paid for take the place of these, so that they do not prolong a small check.
        let end = meter.used() + steps.saturating_sub(self.reserve_used());
        let first = first_round(&self.case.bounds.faults());
        let length = first.len() as u64;
        let costliest = self
            .finished
            .iter()
            .map(|series| series.used)
            .max()
            .unwrap_or(0);
        // The remaining steps are divided equally among the series of the round that have not run yet.
        for (number, sharers) in (first.end..).zip((1..=length).rev().cycle()) {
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
    pub(crate) fn result(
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
        let reserve_used = self.reserve_used();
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
        let mut attempt = combine(self.case, &self.options, attempts, has_evidence, &profile);
        if let Some(found) = attempt
            .found_mut()
            .filter(|found| found.verdict.is_clean_sample())
        {
            let allowed = generated_kinds(&self.case.bounds.faults());
            let may_add_worker = self.case.live.has_default_count;
            found.notes.extend(profile.batch_note(&allowed));
            found
                .notes
                .extend(profile.workload_note(may_add_worker, allowed.contains(&FaultKind::Delay)));
            found.notes.extend(profile.lease_note(&found.faults));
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
        if let Some((found, steps)) = attempt.found_mut().zip(profile.missing_reserve()) {
            let steps = deciding_budget(budget, reserve_used, steps).to_string();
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
                "the budget was too small for a fault at every place; to reach all, ",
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
            self.listener.stage(Stage::examples());
            let problems = runner.add_examples(&mut found.faults, &profile);
            found.notes.extend(problems);
        }
        attempt
    }
}

/// Estimates the budget whose reserve has `missing` steps left after the steps that a check with `budget` has `used` of it.
fn deciding_budget(budget: Budget, used: u64, missing: u64) -> u64 {
    let least = budget.steps().unwrap_or(0).saturating_mul(2);
    ((used + missing) / RESERVE_FACTOR)
        .max(least)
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
        let round = |numbers: [u32; 3]| numbers.map(|number| purpose(&[Delay, Crash], number));
        let roles = |numbers| round(numbers).map(|it| (it.fault, it.extent));
        let sweep = [None, Some(Delay), Some(Crash)].map(|fault| (fault, Extent::AllPoints));
        assert_eq!(roles([1, 2, 3]), sweep);
        let later = [Some(Delay), Some(Crash), None].map(|fault| (fault, Extent::Random));
        assert_eq!([roles([4, 5, 6]), roles([7, 8, 9])], [later; 2]);
        let extra_workers = |numbers| round(numbers).map(|it| it.wants_extra_worker);
        assert_eq!(extra_workers([4, 5, 6]), [false, false, true]);
        assert_eq!(extra_workers([7, 8, 9]), [false, true, false]);
        assert_eq!(extra_workers([10, 11, 12]), [true, false, true]);
    }

    #[test]
    fn the_kinds_with_expensive_episodes_get_larger_shares() {
        assert_eq!(share(Delay, &FaultKind::ALL, 15_000), 3_000);
        assert_eq!(share(Crash, &[Crash, FaultKind::Outage], 10_000), 4_000);
    }

    fn left(core_episodes: u64, episodes: u64) -> Option<Remainder> {
        Some(Remainder {
            core_episodes,
            recovery_episodes: 0,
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
