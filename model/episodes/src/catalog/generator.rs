//! The *generator*, which chooses the [parameters](Parameters) of each run that is not part of a sweep.
//!
//! Many bugs need two circumstances at once, such as a full batch and a shutdown. As in swarm testing (Groce et al.,
//! ISSTA 2012), a run therefore keeps one value of each parameter for all its episodes. Starting the workers is
//! expensive, so a check has few runs. It begins with the combinations that most often reveal a bug, and each
//! later run has as many pairs of values as possible that no earlier run has had.
//!
//! The number of workers and the kind of fault are the same for a whole series, and the series take turns with them.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::Loss;
use rowlock_model::work::Budget;

use super::Catalog;
use super::job_path::{CorePoint, JobPath};
use crate::plan::{Injection, Moment, Order, OutageForm, Trigger, Victim};

/// The greatest number of episodes in a run. The workers then start from the setup again, which keeps
/// counterexamples short.
const EPISODES_MAX: u32 = 20;

/// The least and the greatest number of jobs in a [large burst](Burst::Many).
const MANY_JOBS: (usize, usize) = (4, 64);

/// The most steps of the budget that one of the [first runs](Generator::first_runs) without a fault gets, apart
/// from those of the first series.
const FIRST_RUN_STEPS: u64 = Budget::DEFAULT_STEPS / 40;

/// The number of jobs in an episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Burst {
    One,
    /// Up to one job more than there are workers, and at least up to three.
    Few,
    /// Exactly the [measured](Load) batch or capacity of the workers.
    Full,
    /// As many jobs as the steps of the run allow, up to 64. The first such burst outlasts several wake-ups in any case.
    Many,
}

/// How the workers of a run start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Start {
    /// All start at once, on an empty queue. Workers that are still running from such a start serve as well.
    Together,
    /// One [starts late](Catalog::late_workers), while another handles a job.
    OneLate,
    /// All start at once, on a [backlog](super::backlog) of old jobs.
    OnBacklog,
}

/// The circumstances that all episodes of a generated run share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Parameters {
    /// Whether there is one more worker than in the search.
    pub(crate) has_extra_worker: bool,
    pub(crate) fault: Option<FaultKind>,
    pub(crate) burst: Burst,
    pub(crate) start: Start,
    pub(crate) order: Order,
    /// Whether the first two jobs of each episode are added in overlapping transactions. That counts as a delay,
    /// and is then the only fault of the episode.
    pub(crate) has_overlap: bool,
}

/// The value of one parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    ExtraWorker(bool),
    Fault(Option<FaultKind>),
    Burst(Burst),
    Start(Start),
    Order(Order),
    Overlap(bool),
}

impl Parameters {
    /// Iterates over the pairs of values of two different parameters.
    fn pairs(self) -> impl Iterator<Item = (Value, Value)> {
        let values = [
            Value::ExtraWorker(self.has_extra_worker),
            Value::Fault(self.fault),
            Value::Burst(self.burst),
            Value::Start(self.start),
            Value::Order(self.order),
            Value::Overlap(self.has_overlap),
        ];
        (0..values.len()).flat_map(move |at| (0..at).map(move |other| (values[other], values[at])))
    }
}

/// A run that the generator has chosen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GeneratedRun {
    pub(crate) parameters: Parameters,
    /// The greatest number of episodes, not counting the one in which the workers [start](Start) in a special way.
    pub(crate) episodes: u32,
    /// The number of steps of the budget after which no further episode begins.
    pub(crate) steps: u64,
    /// Whether the fault strikes at the first job of the burst, and the episode ends soon after its last job.
    /// Otherwise both are drawn at random.
    pub(crate) is_aimed: bool,
}

impl GeneratedRun {
    /// Returns whether the run has tested its fault, if that has struck in `hits` episodes that could be judged.
    /// Each [strike at a batch](batch_strikes) finds other bugs, so a run that consists of them needs all.
    pub(crate) fn has_met_fault(&self, hits: u32) -> bool {
        let needs_all = self.is_aimed && self.parameters.burst == Burst::Full;
        hits >= if needs_all { self.episodes } else { 1 }
    }
}

/// Returns the ways in which a fault of `kind` strikes a worker at the first job of a batch, when the most jobs
/// are waiting in its memory. Each of them gets an episode. If `path` lacks a point, its claims stand in for that,
/// or else its handler.
pub(crate) fn batch_strikes(kind: FaultKind, path: &JobPath) -> Vec<(Injection, Trigger)> {
    use CorePoint::{Acknowledgment, Claim, Handler};
    use Moment::{After, Before, NextWait};
    let ways: &[(Injection, CorePoint, Moment)] = match kind {
        FaultKind::Delay => &[(Injection::Pause, Handler, After)],
        // The acknowledgment of one job may wrongly complete others, whose handlers have not yet started.
        FaultKind::Crash => &[
            (Injection::Crash, Handler, After),
            (Injection::Crash, Acknowledgment, After),
        ],
        FaultKind::Drop => &[(Injection::Drop(Loss::ReplyLost), Acknowledgment, Before)],
        FaultKind::Kill => &[(Injection::Kill(Victim::Sender), Acknowledgment, Before)],
        FaultKind::Outage => &[(Injection::Outage(OutageForm::RESTART), Claim, NextWait)],
        FaultKind::Shutdown => &[(Injection::Shutdown, Claim, NextWait)],
        FaultKind::Error => &[],
    };
    let strikes = ways.iter().flat_map(|&(injection, point, moment)| {
        let point = [point, Claim]
            .into_iter()
            .find(|it| path.place_of(*it).is_some());
        let places = path.places_of(point.unwrap_or(Handler));
        places.map(move |place| (injection, Trigger::at(place, moment)))
    });
    strikes.collect()
}

/// A number of jobs that keeps the workers fully busy: one batch, or one job for each of their handlers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) jobs: usize,
    /// The number of steps of the budget that a start of the workers and these jobs have taken.
    pub(crate) steps: u64,
}

/// The facts about the workers on which the possible parameters depend. They are empty if no process adds jobs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Workload {
    /// The path of a job, which is empty unless the contract of a job queue is checked.
    pub(crate) path: JobPath,
    /// The digests of the workers' [polls](super::polls).
    pub(crate) polls: Vec<u64>,
    /// The number of steps of the budget that one job has taken, including the wait for a poll.
    pub(crate) job_steps: u64,
    /// Whether the workers have handled a backlog. Some queues discard old jobs by design.
    pub(crate) accepts_old_jobs: bool,
    /// The batch or the capacity of the workers, if they have one that the backlogs have measured.
    pub(crate) load: Option<Load>,
}

impl Workload {
    /// Returns the size of a burst that this many `workers` cannot finish in a few wake-ups.
    pub(crate) fn lasting_jobs(&self, workers: usize) -> usize {
        let batch = self.load.map_or(1, |load| load.jobs);
        MANY_JOBS.1.min(MANY_JOBS.0 * workers * batch)
    }

    /// Returns the size of the largest burst that `steps` steps of the budget pay for.
    pub(crate) fn affordable_jobs(&self, steps: u64) -> usize {
        let jobs = steps.checked_div(self.job_steps).unwrap_or(0);
        jobs.min(MANY_JOBS.1 as u64) as usize
    }
}

/// The values that the parameters can have in one series.
#[derive(Clone, Debug)]
pub(crate) struct Choices {
    /// The parameters of the plainest run, which has the series' number of workers and its kind of fault.
    plain: Parameters,
    bursts: Vec<Burst>,
    starts: Vec<Start>,
    can_overlap: bool,
    has_contract: bool,
    /// The number of episodes in which overlapping commits meet each poll once.
    polls: u32,
    /// The number of [strikes at a batch](batch_strikes).
    strikes: u32,
    /// The number of steps of the budget that the series has.
    steps: u64,
}

impl Choices {
    /// Returns all combinations of the values.
    fn combinations(&self) -> Vec<Parameters> {
        let overlaps = &[false, true][..=usize::from(self.can_overlap)];
        let mut all = Vec::new();
        for &burst in &self.bursts {
            for &start in &self.starts {
                for order in [Order::Orderly, Order::Disorderly, Order::Racing] {
                    all.extend(overlaps.iter().map(|&has_overlap| Parameters {
                        burst,
                        start,
                        order,
                        has_overlap,
                        ..self.plain
                    }));
                }
            }
        }
        all
    }

    /// Returns a run of random episodes with this burst and order, which has `steps` steps.
    fn run(&self, burst: Burst, order: Order, steps: u64) -> GeneratedRun {
        GeneratedRun {
            parameters: Parameters {
                burst,
                order,
                ..self.plain
            },
            episodes: EPISODES_MAX,
            steps,
            is_aimed: false,
        }
    }

    /// Returns a run that has this many `episodes`, which leave little to chance.
    fn aimed_run(&self, parameters: Parameters, episodes: u32) -> GeneratedRun {
        GeneratedRun {
            parameters,
            episodes,
            steps: self.steps,
            is_aimed: true,
        }
    }

    /// Returns the runs of the first series, which has no fault: a few jobs in random orders, *races* in which the
    /// workers wake up together and compete for one job, and a backlog.
    ///
    /// The contract excuses a double claim in an episode with a fault, so the other series rarely report one.
    pub(crate) fn runs_of_first_series(&self) -> Vec<GeneratedRun> {
        let mut runs = vec![self.run(Burst::Few, Order::Disorderly, self.steps)];
        if self.has_contract {
            runs.push(GeneratedRun {
                episodes: 4 * EPISODES_MAX,
                ..self.run(Burst::One, Order::Racing, self.steps / 2)
            });
            let on_backlog = Parameters {
                burst: Burst::Few,
                start: Start::OnBacklog,
                ..self.plain
            };
            runs.push(self.aimed_run(on_backlog, 0));
        }
        runs
    }
}

/// The parameters of the runs that a check has finished.
#[derive(Clone, Debug, Default)]
pub(crate) struct Generator {
    /// Says for each run whether its fault has struck in an episode that could be judged. A run whose fault has
    /// not struck is not chosen again either, because it could miss forever.
    finished: BTreeMap<Parameters, bool>,
}

impl Generator {
    /// Records that a run with these `parameters` has finished. A run with a fault counts for
    /// [`has_run`](Self::has_run) only if that fault `has_struck` [often enough](GeneratedRun::has_met_fault).
    pub(crate) fn record(&mut self, parameters: Parameters, has_struck: bool) {
        *self.finished.entry(parameters).or_default() |= has_struck;
    }

    /// Adds the runs that `other` knows.
    pub(crate) fn merge(&mut self, other: Generator) {
        for (parameters, has_struck) in other.finished {
            self.record(parameters, has_struck);
        }
    }

    /// Returns whether some finished run has parameters that `is_wanted` accepts, and has met its fault if it has one.
    pub(crate) fn has_run(&self, is_wanted: impl Fn(&Parameters) -> bool) -> bool {
        let mut runs = self.finished.iter();
        runs.any(|(run, has_struck)| (*has_struck || run.fault.is_none()) && is_wanted(run))
    }

    /// Returns the runs with which a series after the sweep begins, unless an earlier series has finished them.
    ///
    /// Without a fault, an extra worker races with the others, a worker starts late, and many jobs arrive at once.
    /// With a fault, two commits overlap if that is possible, and the fault strikes a full batch.
    pub(crate) fn first_runs(&self, choices: &Choices) -> Vec<GeneratedRun> {
        let plain = choices.plain;
        let with_burst = |burst| Parameters { burst, ..plain };
        let mut runs = Vec::new();
        if plain.fault.is_some() {
            let overlap = Parameters {
                has_overlap: true,
                ..plain
            };
            runs.push(choices.aimed_run(overlap, choices.polls));
            runs.push(choices.aimed_run(with_burst(Burst::Full), choices.strikes));
        } else {
            let steps = FIRST_RUN_STEPS.min(choices.steps / 2);
            if plain.has_extra_worker {
                runs.push(choices.run(Burst::Few, Order::Racing, 2 * steps));
                runs.push(choices.run(Burst::One, Order::Racing, steps / 2));
            }
            let one_late = Parameters {
                start: Start::OneLate,
                ..plain
            };
            runs.push(choices.aimed_run(one_late, 0));
            runs.push(GeneratedRun {
                steps,
                ..choices.aimed_run(with_burst(Burst::Many), 1)
            });
        }
        let possible = choices.combinations();
        runs.retain(|run| {
            possible.contains(&run.parameters) && !self.finished.contains_key(&run.parameters)
        });
        runs
    }

    /// Returns the combinations of `choices` that have the most pairs of values which no finished run has had.
    fn most_novel(&self, choices: &Choices) -> Vec<Parameters> {
        let covered = BTreeSet::from_iter(self.finished.keys().flat_map(|run| run.pairs()));
        let novelty = |run: &Parameters| run.pairs().filter(|pair| !covered.contains(pair)).count();
        let mut all = choices.combinations();
        let most = all.iter().map(novelty).max();
        all.retain(|run| Some(novelty(run)) == most);
        all
    }
}

impl Catalog {
    /// Returns the values that the parameters can have in a series with this kind of `fault`, which has `steps`
    /// steps of the budget. `has_extra_worker` says whether the roster has one more worker than the search.
    pub(crate) fn choices(
        &self,
        fault: Option<FaultKind>,
        has_extra_worker: bool,
        steps: u64,
        workload: &Workload,
    ) -> Choices {
        let mut bursts = vec![Burst::One];
        bursts.extend(self.roster.has_producer().then_some(Burst::Few));
        let is_affordable = workload.load.is_some_and(|load| load.steps <= steps);
        bursts.extend(is_affordable.then_some(Burst::Full));
        bursts.extend((workload.affordable_jobs(steps / 2) >= MANY_JOBS.0).then_some(Burst::Many));
        let mut starts = vec![Start::Together];
        starts.extend(
            self.late_workers(&workload.path)
                .first()
                .map(|_| Start::OneLate),
        );
        starts.extend(workload.accepts_old_jobs.then_some(Start::OnBacklog));
        Choices {
            plain: Parameters {
                has_extra_worker,
                fault,
                burst: Burst::One,
                start: Start::Together,
                order: Order::Orderly,
                has_overlap: false,
            },
            bursts,
            starts,
            can_overlap: self.roster.can_commit_late && fault == Some(FaultKind::Delay),
            has_contract: self.roster.has_contract,
            polls: workload.polls.len().max(1) as u32,
            strikes: fault.map_or(0, |kind| batch_strikes(kind, &workload.path).len() as u32),
            steps,
        }
    }

    /// Draws one of the runs that cover the most new pairs of values. It gets all steps of its series.
    pub(crate) fn draw_run(&mut self, generator: &Generator, choices: &Choices) -> GeneratedRun {
        let drawn = self.sampler.pick(&generator.most_novel(choices));
        GeneratedRun {
            parameters: drawn.unwrap_or(choices.plain),
            episodes: EPISODES_MAX,
            steps: choices.steps,
            is_aimed: false,
        }
    }
}

#[cfg(test)]
impl GeneratedRun {
    /// Returns a run with a few jobs in each episode, and faults of `kind` at random places.
    pub(super) fn with_random_faults(kind: FaultKind) -> GeneratedRun {
        let choices = tests::catalog().choices(Some(kind), false, 1_000, &Workload::default());
        choices.run(Burst::Few, Order::Disorderly, 1_000)
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::verdict::Bounds;

    use super::*;
    use crate::plan::{Place, PlaceKind};
    use crate::roster::Roster;
    use rowlock_testbed::sampler::Sampler;

    pub(super) fn catalog() -> Catalog {
        Catalog::new(
            Roster::of_queue(&[0, 0]),
            Bounds::default(),
            Sampler::new(1, 1),
        )
    }

    /// Returns the choices of a series with `steps` steps, for workers whose batch takes 600 steps. A heartbeat
    /// follows their claim.
    fn choices(fault: FaultKind, steps: u64) -> Choices {
        use CorePoint::{Acknowledgment, Claim, Handler};
        let place = |site| Place {
            program: 0,
            site,
            previous: None,
            kind: PlaceKind::Write,
        };
        let core = [Claim, Claim, Handler, Acknowledgment].into_iter();
        let workload = Workload {
            path: JobPath {
                core: core.zip((0..).map(place)).collect(),
                ..JobPath::default()
            },
            job_steps: 20,
            accepts_old_jobs: true,
            load: Some(Load {
                jobs: 12,
                steps: 600,
            }),
            ..Workload::default()
        };
        catalog().choices(Some(fault), false, steps, &workload)
    }

    #[test]
    fn a_few_runs_cover_all_pairs_of_values() {
        let choices = choices(FaultKind::Delay, 1_000);
        let all = choices.combinations();
        let mut generator = Generator::default();
        let mut catalog = catalog();
        for _ in 0..all.len() / 3 {
            generator.record(catalog.draw_run(&generator, &choices).parameters, true);
        }
        let pairs =
            |runs: &[Parameters]| BTreeSet::from_iter(runs.iter().flat_map(|it| it.pairs()));
        let finished = Vec::from_iter(generator.finished.into_keys());
        assert_eq!(pairs(&finished), pairs(&all));
    }

    #[test]
    fn the_first_run_with_a_fault_has_a_full_batch_if_the_series_can_pay_for_it() {
        let mut generator = Generator::default();
        assert!(
            generator
                .first_runs(&choices(FaultKind::Crash, 500))
                .is_empty()
        );
        let choices = choices(FaultKind::Crash, 1_000);
        let [run] = generator.first_runs(&choices)[..] else {
            panic!("only a delay has overlapping commits");
        };
        assert_eq!(run.parameters.burst, Burst::Full);
        generator.record(run.parameters, true);
        assert!(generator.first_runs(&choices).is_empty());
    }

    #[test]
    fn a_crash_at_a_full_batch_counts_only_if_it_has_struck_at_both_of_its_points() {
        let run = Generator::default().first_runs(&choices(FaultKind::Crash, 1_000))[0];
        assert!(!run.has_met_fault(1) && run.has_met_fault(2));
        assert!(GeneratedRun::with_random_faults(FaultKind::Crash).has_met_fault(1));
    }

    #[test]
    fn a_shutdown_strikes_a_full_batch_after_each_possible_claim() {
        let run = Generator::default().first_runs(&choices(FaultKind::Shutdown, 1_000))[0];
        assert!(!run.has_met_fault(1) && run.has_met_fault(2));
    }

    #[test]
    fn a_run_whose_fault_has_missed_neither_counts_nor_is_repeated() {
        let choices = choices(FaultKind::Crash, 1_000);
        for has_struck in [false, true] {
            let mut copy = Generator::default();
            let run = copy.first_runs(&choices)[0];
            copy.record(run.parameters, has_struck);
            let mut generator = Generator::default();
            generator.merge(copy);
            assert_eq!(generator.has_run(|it| it.burst == Burst::Full), has_struck);
            assert!(generator.first_runs(&choices).is_empty());
        }
    }
}
