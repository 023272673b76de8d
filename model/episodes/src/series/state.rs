//! The parameters and the state of a series, and the reasons for which it ends early.

use std::ops::ControlFlow;

use rowlock_model::Property;
use rowlock_model::fault::{FaultKind, FaultRow};
use rowlock_model::note::Note;
use rowlock_model::schedule::Choice;

use super::profile::WorkerProfile;
use super::trials::Trials;
use crate::catalog::Catalog;
use crate::catalog::job_path::{CorePoint, JobPath};
use crate::history::{History, Horizon};
use crate::judge::{Finding, Judge, Unknown};
use crate::runner::Runner;
use rowlock_testbed::Error;
use rowlock_testbed::sampler::Sampler;

/// A function that is called after each episode, with the numbers of steps and of episodes in the series so far. It may end the
/// series, with a reason for the verdict `incomplete`.
pub type OnProgress<'a> = dyn FnMut(u64, u64) -> ControlFlow<String> + 'a;

/// How many times its budget a check may draw from the [reserve](rowlock_model::work).
pub const RESERVE_FACTOR: u64 = 40;

/// An independent part of a check of programs. It is a sequence of *episodes*, each of which consists of some
/// jobs and usually at most one fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Series {
    /// The seed of the check.
    pub seed: u64,
    /// The number that distinguishes this series from the others of the same check. Together with
    /// the seed, it determines the random choices.
    pub number: u32,
    /// The kind of all faults of the series, or `None` for a series without faults.
    pub fault: Option<FaultKind>,
    /// Whether the series has one more worker than the search. The caller adds that worker to the testbed.
    pub has_extra_worker: bool,
    /// Which episodes the series has.
    pub extent: Extent,
    /// The number of [steps](rowlock_model::work) after which the series comes to its end. The episode that
    /// is under way and the final one use further steps, which only the thread's
    /// [`Allowance`](rowlock_model::work::Allowance) limits.
    pub steps: u64,
    /// Like `steps`, for the episodes at the [core points](Extent::CorePoints), which may get more.
    pub core_steps: u64,
    /// The number of steps after which an episode of a sweep is given up, unless a job may be lost. Its point
    /// is then unknown.
    pub episode_steps: Option<u64>,
    /// The number of steps that remain of the budget of the check. The measurement of a delay takes its share from it.
    pub budget_left: u64,
    /// The number of steps for which an episode continues after the allowance has run out, if one of its jobs is
    /// unfinished. Without them, the check could only say that this job may have been lost.
    pub grace_steps: u64,
    /// The number of steps that remain of the [reserve](rowlock_model::work), which pays for long waits with exact timers.
    pub reserve_steps: u64,
    /// Whether the user has named the kinds of faults, instead of leaving them at their default. The user then
    /// vouches for a handler that passes its errors on to the queue.
    pub names_faults: bool,
    /// Whether the caller repeats the series unless it passes. It then stops without a result as soon as it has a
    /// violation or suspects that a job is lost, so that the long wait and the explanation are not paid for twice.
    pub is_tentative: bool,
}

/// The episodes of a [`Series`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Only those that make the [`WorkerProfile`]. Otherwise the first series begins with them.
    Profile,
    /// The faults at the claim, the handler and the acknowledgment of a job that earlier series have left.
    /// If the series has steps left after those, it continues with the other points.
    CorePoints,
    /// The faults at all writes and events that earlier series have left. Without a fault, the series has the
    /// holds, some random episodes, the races and the backlogs.
    AllPoints,
    /// The crashes at the *recovery points*, which are the writes that occur only after a fault. They must have
    /// been [planned](WorkerProfile::plan_recovery_points).
    RecoveryPoints,
    /// The runs with which the generator begins for this kind of fault, such as one with a full batch.
    FirstRuns,
    /// The first runs that earlier series have left, and one run with parameters that the generator draws.
    Random,
}

impl Series {
    /// Returns whether the series has episodes that a row of the table cannot do without.
    pub fn is_essential(self) -> bool {
        match self.extent {
            Extent::Profile | Extent::CorePoints | Extent::RecoveryPoints => true,
            Extent::AllPoints => self.fault.is_none(),
            Extent::FirstRuns | Extent::Random => false,
        }
    }

    /// Returns whether the reserve pays for the series, so that it runs even if the budget is spent. That is so for the
    /// shutdown of a worker with a full batch, which alone may outlast the time that a shutdown allows, and for the crashes
    /// at the recovery points, which no other series reaches.
    pub fn is_extra(self) -> bool {
        self.extent == Extent::RecoveryPoints
            || (self.extent == Extent::FirstRuns && self.fault == Some(FaultKind::Shutdown))
    }

    /// Returns whether the series aims at each point in turn.
    pub fn is_sweep(self) -> bool {
        matches!(
            self.extent,
            Extent::CorePoints | Extent::AllPoints | Extent::RecoveryPoints
        )
    }
}

/// A run that violates a property.
pub(crate) struct Failure {
    pub(crate) finding: Box<Finding>,
    /// The whole history, which for a lost job goes on after the last of `steps`.
    pub(crate) history: History,
    /// The steps of the counterexample.
    pub(crate) steps: Vec<Choice>,
    /// For a lost job, the steps from there up to the verdict, which are mostly polls.
    pub(crate) later_steps: Vec<Choice>,
}

/// Why a series does not go on.
pub(crate) enum Halt {
    Failed(Box<Failure>),
    Unknown(Unknown),
    /// The result is incomplete, for this reason.
    Stopped(String),
    Error(Box<Error>),
}

impl From<Error> for Halt {
    fn from(error: Error) -> Halt {
        Halt::Error(Box::new(error))
    }
}

/// What the episodes of a series have left unchecked.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    /// The property of the latest finding that its witnesses have [refuted](crate::judge::ControlResult::Refuted).
    pub(crate) refuted: Option<Property>,
    /// The number of episodes that were not counted because of a [job in doubt](Unknown::JobInDoubt).
    pub(crate) jobs_in_doubt: u64,
    /// A kind of fault after which a solo has [lost its job](Unknown::LostAlone).
    pub(crate) suspected_fault: Option<FaultKind>,
    /// The warnings about backlogs that were not covered, and about losses that were taken for intended.
    pub(crate) notes: Vec<Note>,
    /// For how long the workers are known to stay idle after their last job in the episode that waits the
    /// longest, in microseconds. It is `None` if no timer was left.
    pub(crate) idle_micros: Option<i64>,
    /// The horizon through which an unacknowledged job has waited without a repetition, if one has.
    pub(crate) horizon: Option<Horizon>,
}

/// The state of a running series.
pub(crate) struct SeriesRun<'a> {
    pub(crate) series: Series,
    pub(crate) trials: Trials<'a>,
    pub(crate) gaps: Gaps,
    /// The number of episodes that have been [played](Self::play).
    pub(crate) begun: u64,
    pub(super) catalog: Catalog,
    pub(super) profile: &'a WorkerProfile,
    pub(super) progress: &'a mut OnProgress<'a>,
    /// Whether a run has been [repeated with another victim](Self::try_other_victim) of a deadlock.
    pub(super) has_tried_other_victim: bool,
    /// Whether the series repeats saved episodes. It then reports their own run, and not the witness that confirms it.
    pub(super) is_replay: bool,
}

impl<'a> SeriesRun<'a> {
    pub(crate) fn new(
        series: Series,
        runner: Runner<'a>,
        mut judge: Judge,
        profile: &'a WorkerProfile,
        progress: &'a mut OnProgress<'a>,
    ) -> SeriesRun<'a> {
        judge.witnessed = profile.witnessed.borrow().clone();
        judge.transcript = profile.transcript.take();
        let sampler = Sampler::new(series.seed, series.number.into());
        SeriesRun {
            series,
            catalog: Catalog::new(judge.roster().clone(), judge.bounds().clone(), sampler),
            trials: Trials::new(runner, judge),
            gaps: Gaps::default(),
            begun: 0,
            profile,
            progress,
            has_tried_other_victim: false,
            is_replay: false,
        }
    }

    /// Returns whether the series is part of a sweep whose faults have struck at all its points.
    pub(crate) fn has_covered_all_points(&self) -> bool {
        let kind = self.series.fault;
        let coverage = kind.and_then(|kind| Some(self.profile.witnessed_sweep(kind)?.coverage()));
        self.series.is_sweep() && coverage.is_some_and(|(hit, all)| hit == all)
    }

    /// Returns the row of this kind of `fault` in the table of the series.
    pub(super) fn row(&mut self, fault: Option<FaultKind>) -> &mut FaultRow {
        self.trials.judge.tally.faults.row(fault)
    }

    /// Calls `play`, and lets the reserve pay for its episodes if `is_extra` is true. The circumstances that every row needs
    /// are tried in this way, so that they depend neither on the budget nor on the runs before them.
    pub(super) fn with_reserve<T>(
        &mut self,
        is_extra: bool,
        play: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let earlier = self.trials.runner.account.is_extra;
        self.trials.runner.account.is_extra |= is_extra;
        let result = play(self);
        self.trials.runner.account.is_extra = earlier;
        result
    }

    /// Tells the judge which places a job reaches.
    pub(super) fn follow(&mut self, path: &JobPath) {
        self.trials.judge.path.clone_from(&path.places);
        self.trials.judge.handler = path.place_of(CorePoint::Handler);
    }

    pub(super) fn has_producer(&self) -> bool {
        self.trials.judge.roster().has_producer()
    }
}
