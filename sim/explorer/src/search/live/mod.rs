//! The live mode, which tests programs with random schedules where a search cannot cover them all.
//!
//! An *episode* consists of some jobs and usually at most one fault, and lasts until the jobs are done. A *run* is
//! the sequence of episodes that the same running workers handle after one start from the setup. A *series*
//! is a sequence of runs with one kind of fault.
//!
//! This is simulation testing in the manner of FoundationDB (Zhou et al., SIGMOD 2021, section 4).
//! No state is remembered and nothing is undone, so the programs start once and handle many jobs.
//!
//! **A scenario is a value, the loop that runs it does not know its name, and a pure function judges what
//! happened.** Each of these modules imports only earlier ones:
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `time`, `sampler`, `roster` | Lengths of time, random numbers, and the processes of a check |
//! | [`plan`] | Says as data what an episode does: rules, each with a trigger and an action |
//! | [`history`] | Lists what has happened in a run |
//! | [`judge`] | Reads a history. It finds violations, asks for control runs, and fills the table |
//! | [`catalog`] | Makes the plans: sweeps, generated runs, solos, and simpler ones |
//! | [`pace`] | Decides how fast time passes while the workers wait, and when an episode is over |
//! | [`runner`] | The trait of whatever executes a plan and records its history |
//! | [`story`] | Describes a counterexample |
//! | [`series`] | Decides which plan runs next, makes the control runs, and shrinks a counterexample |
//! | [`simulator`] | The runner for a simulated database |
//! | [`conclusion`] | Turns the end of a series on the simulator into a verdict with notes |
//!
//! Only the last two know the simulator.
//!
//! # Finding a new kind of bug
//!
//! 1. Write a worker in memory that has the bug, and one that is correct.
//! 2. Add a parameter or a value to the generator in `catalog/generator.rs`, or a point to the sweep, so that
//!    some plan reveals the bug. Do not add a scenario to the series.
//! 3. If the rules cannot express that plan, add a trigger, an action or a parameter. Never let a runner
//!    ask which scenario it is running.
//! 4. If the judge must draw a new conclusion, add the record that it needs, and test it on a handwritten
//!    history in `judge/tests.rs`.

mod catalog;
mod conclusion;
mod history;
mod judge;
mod pace;
mod plan;
mod roster;
mod runner;
mod sampler;
mod series;
mod simulator;
mod story;
mod time;

use std::ops::ControlFlow;

use rowlock_model::fault::RowRun;
use rowlock_model::live::LiveScope;
use rowlock_model::schedule::Event;
use rowlock_model::story::Fate;
use rowlock_model::verdict::Exploration;

use self::judge::Judge;
use self::runner::Runner;
pub use self::series::{Example, Extent, Remainder, SavedEpisodes, Series, WorkerProfile};
use self::series::{Halt, SeriesRun};
use self::simulator::Simulator;
use crate::error::ExploreError;
use crate::explorer::Explorer;
use crate::progress::{OnProgress, Progress};
use crate::recorder::story::{Steps, Subject};

/// A function that runs the episodes of a series, up to the first one that does not pass.
type Play<'a> = dyn FnMut(&mut SeriesRun<'_, Simulator<'_>>) -> Result<(), Halt> + 'a;

impl Explorer {
    /// Tests workers that never exit with a series of random *episodes*, each of which consists of
    /// a few jobs and usually at most one fault. Some processes must be [live](crate::ProcessSpec::live). A
    /// process that calls [`await_job`](crate::runtime::SimHost::await_job) adds the jobs. If there
    /// is no such process, the jobs are those of the setup, and each episode starts from the setup
    /// again. Each series of one check must get the `profile` that the earlier ones have left.
    ///
    /// Without a violation, the verdict is
    /// [`NoViolation`](rowlock_model::inconclusive::IncompleteReason::NoViolation), even if the workers have
    /// handled no job. The caller decides from the [counts](rowlock_model::verdict::Counts::live)
    /// of all series whether enough was exercised. A violation comes with the episodes that
    /// [repeat](Self::repeat_episodes) it. It is shrunk first, with as many steps as a call of `shrinking_steps`
    /// then returns.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    #[doc(hidden)]
    pub fn live(
        self,
        series: Series,
        profile: &WorkerProfile,
        progress: &mut OnProgress<'_>,
        shrinking_steps: &dyn Fn() -> u64,
    ) -> Result<(Exploration, Option<SavedEpisodes>), ExploreError> {
        self.run_series(series, profile, progress, shrinking_steps, &mut |run| {
            run.run_episodes()
        })
    }

    /// Like [`live`](Self::live), but runs only the `saved` episodes. Also returns the events of that
    /// run.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    #[doc(hidden)]
    pub fn repeat_episodes(
        self,
        saved: &SavedEpisodes,
    ) -> Result<(Exploration, Vec<Event>), ExploreError> {
        let mut events = Vec::new();
        let profile = WorkerProfile::default();
        let progress = &mut |_: &Progress| ControlFlow::Continue(());
        let (found, _) =
            self.run_series(saved.series(), &profile, progress, &|| 0, &mut |run| {
                run.repeat(saved)?;
                events = run.runner.events()?;
                Ok(())
            })?;
        if let Some(violation) = found.verdict.violation() {
            events.clone_from(&violation.schedule.events);
        }
        Ok((found, events))
    }

    /// Runs the episodes of `example` again. In the table of the result, the row of the example has that
    /// [run](rowlock_model::fault::FaultRow::run), unless the programs have behaved differently this time.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    #[doc(hidden)]
    pub fn repeat_example(self, example: &Example) -> Result<Exploration, ExploreError> {
        let profile = WorkerProfile::default();
        let progress = &mut |_: &Progress| ControlFlow::Continue(());
        let (found, _) =
            self.run_series(example.series(), &profile, progress, &|| 0, &mut |run| {
                let Some(shown) = run.repeat_example(example)? else {
                    return Ok(());
                };
                let subject = Subject {
                    job: Some(shown.job),
                    fate: shown.repetition.map_or(Fate::Other, |_| Fate::Repeated),
                    counted: Vec::from_iter(shown.repetition),
                    query: None,
                    scheduled_steps: run.runner.steps().len(),
                };
                let faults = story::lasting_faults(run.judge.roster(), run.judge.history());
                let steps = run.runner.steps().to_vec();
                let mut tables = run.runner.exploration.global.db.inspect().tables;
                let events = run.runner.events()?;
                run.runner.restore();
                let exploration = &mut *run.runner.exploration;
                tables.extend(exploration.global.db.inspect().tables);
                let told = exploration.job_story(Steps::Choices(&steps), &faults, &subject);
                run.judge.tally.faults.row(shown.result.fault).run = told.map(|told| {
                    Box::new(RowRun {
                        story: told.story,
                        detail: String::new(),
                        events,
                        tables,
                    })
                });
                Ok(())
            })?;
        Ok(found)
    }

    /// Does the work of [`live`](Self::live) with the episodes that `play` runs.
    fn run_series(
        self,
        series: Series,
        profile: &WorkerProfile,
        progress: &mut OnProgress<'_>,
        shrinking_steps: &dyn Fn() -> u64,
        play: &mut Play<'_>,
    ) -> Result<(Exploration, Option<SavedEpisodes>), ExploreError> {
        let mut counterexample = None;
        let mut found = self.run_limited(|exploration, limits| {
            let bounds = exploration.bounds.clone();
            let simulator = Simulator::new(
                exploration,
                limits.depth as usize,
                series.grace_steps,
                series.horizon_steps,
            );
            let judge = Judge::new(simulator.roster(), bounds);
            let progress = &mut |report: &Progress| progress(report);
            let mut run = SeriesRun::new(series, simulator, judge, profile, progress);
            let halt = play(&mut run).err();
            let concluded = conclusion::conclude(run, halt, limits, profile, shrinking_steps)?;
            counterexample = concluded.counterexample;
            Ok(concluded.found)
        })?;
        let (stall, episodes) = counterexample.unzip();
        if let Some((violation, stall)) = found.verdict.violation_mut().zip(stall.flatten()) {
            story::restate(violation, &stall);
        }
        found.scope.has_programs = true;
        found.scope.has_virtual_time = true;
        found.scope.live = Some(LiveScope {
            seed: series.seed,
            series: Some(series.number),
        });
        Ok((found, episodes))
    }
}
