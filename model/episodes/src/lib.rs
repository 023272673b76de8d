//! Episodes, which test programs with random schedules where a search cannot cover them all.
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
//! | `time` | Lengths of time |
//! | `roster` | The processes of a check |
//! | `plan` | Says as data what an episode does: rules, each with a trigger and an action |
//! | `history` | Lists what has happened in a run |
//! | `judge` | Reads a history. It finds violations, asks for control runs, and fills the table |
//! | `catalog` | Makes the plans: sweeps, generated runs, solos, and simpler ones |
//! | `pace` | Decides how fast time passes while the workers wait, and when an episode is over |
//! | `runner` | Performs a plan on a testbed, and records its history |
//! | `story` | Describes a counterexample |
//! | `series` | Decides which plan runs next, makes the control runs, and shrinks a counterexample |
//! | `conclusion` | Turns the end of a series into a verdict with notes |
//!
//! This crate knows no database, only a [`Testbed`]. Its tests with workers are in `pipeline/tests/workers`, and
//! `CONTRIBUTING.md` explains how to write one.
//!
//! # Finding a new kind of bug
//!
//! 1. Write a worker in memory that has the bug, and one that is correct.
//! 2. Add a parameter or a value to the generator in `catalog/generator.rs`, or a point to the sweep, so that
//!    some plan reveals the bug. Do not add a scenario to the series.
//! 3. If the rules cannot express that plan, add a trigger, an action or a parameter. Never let the runner
//!    ask which scenario it is running.
//! 4. If the judge must draw a new conclusion, add the record that it needs, and test it on a literal
//!    history in `judge/tests/`.

mod catalog;
mod conclusion;
mod history;
mod judge;
mod pace;
mod plan;
mod roster;
mod runner;
mod series;
mod story;
mod time;

use std::ops::ControlFlow;

use rowlock_model::schedule::Event;
use rowlock_model::verdict::Exploration;
use rowlock_model::work;

pub use self::conclusion::Epilogue;
use self::judge::Judge;
use self::roster::Roster;
use self::runner::{Account, Runner};
pub use self::series::{
    Example, Extent, OnProgress, RESERVE_FACTOR, Remainder, Replayed, SavedEpisodes, Series,
    WorkerProfile,
};
use self::series::{Halt, SeriesRun};
use rowlock_testbed::{Error, ShownJob, Testbed};

/// The episodes that one series runs.
pub enum Episodes<'a> {
    /// The episodes of a series that looks for a violation.
    Search {
        /// The parameters of the series.
        series: Series,
        /// What the earlier series of the same check have found. The series adds its own findings.
        profile: &'a WorkerProfile,
        /// Follows the series, and may end it.
        progress: &'a mut OnProgress<'a>,
        /// Returns the number of steps with which a counterexample is shrunk, once one has been found.
        shrinking_steps: &'a dyn Fn() -> u64,
    },
    /// The saved episodes of a counterexample. If the events of that counterexample and the name of its property are given, the
    /// episodes are adapted to the changes of the programs. The last field receives the description of their run.
    Saved(
        &'a SavedEpisodes,
        Option<(&'a [Event], &'a str)>,
        &'a mut Replayed,
    ),
    /// The episodes of an example. In the table of the result, its row has that
    /// [run](rowlock_model::fault::FaultRow::run), unless the programs have behaved differently this time.
    Example(&'a Example),
}

impl std::fmt::Debug for Episodes<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Episodes").field(&self.series()).finish()
    }
}

impl Episodes<'_> {
    /// Returns the series whose seed, number and workers the testbed must have.
    pub fn series(&self) -> Series {
        match self {
            Episodes::Search { series, .. } => *series,
            Episodes::Saved(saved, ..) => saved.series(),
            Episodes::Example(example) => example.series(),
        }
    }

    /// Runs the episodes on `testbed`, in which no process has taken a step. One episode takes at most `steps_max`
    /// steps. If the testbed has no producer, the jobs are those of the setup, and each episode starts from the setup again.
    ///
    /// Without a violation, the verdict is
    /// [`NoViolation`](rowlock_model::inconclusive::IncompleteReason::NoViolation), even if the workers have
    /// handled no job. The caller decides from the [counts](rowlock_model::verdict::Counts::live)
    /// of all series whether enough was exercised.
    ///
    /// # Errors
    /// Fails if the producer is broken or the testbed fails. A limit and unsupported SQL are verdicts instead.
    pub fn run(
        &mut self,
        testbed: &mut dyn Testbed,
        steps_max: usize,
    ) -> Result<(Exploration, Epilogue), Error> {
        let series = self.series();
        let judge = Judge::new(Roster::of(testbed), testbed.bounds());
        let end = work::spent().saturating_add(work::left());
        let account = Account {
            grace: end..end.saturating_add(series.grace_steps),
            reserve_end: work::reserve_spent().saturating_add(series.reserve_steps),
            least_wait: 0,
            is_essential: series.is_essential(),
            is_extra: series.is_extra(),
            stops_at_suspect: series.is_tentative,
        };
        let runner = Runner::new(testbed, steps_max, account);
        let no_profile = &WorkerProfile::default();
        let no_progress = &mut |_, _| ControlFlow::Continue(());
        match self {
            Episodes::Search {
                profile,
                progress,
                shrinking_steps,
                ..
            } => {
                let progress = &mut |steps, episodes| progress(steps, episodes);
                let mut run = SeriesRun::new(series, runner, judge, profile, progress);
                let halt = run.run_episodes().err();
                conclusion::conclude(run, halt, profile, *shrinking_steps)
            }
            Episodes::Saved(saved, order, replayed) => {
                let mut run = SeriesRun::new(series, runner, judge, no_profile, no_progress);
                let halt = run.repeat(saved, *order, replayed).err();
                let (found, epilogue) = conclusion::conclude(run, halt, no_profile, &|| 0)?;
                if let Some(violation) = found.verdict.violation() {
                    replayed.events.clone_from(&violation.schedule.events);
                }
                Ok((found, epilogue))
            }
            Episodes::Example(example) => {
                let mut run = SeriesRun::new(series, runner, judge, no_profile, no_progress);
                let halt = show_example(&mut run, example).err();
                conclusion::conclude(run, halt, no_profile, &|| 0)
            }
        }
    }
}

/// Runs the episodes of `example`, and gives that run to its row of the table.
fn show_example(run: &mut SeriesRun<'_>, example: &Example) -> Result<(), Halt> {
    let Some(shown) = run.repeat_example(example)? else {
        return Ok(());
    };
    let described = run.trials.runner.testbed.example(&ShownJob {
        job: shown.job,
        repetition: shown.repetition,
        lasting_faults: &story::lasting_faults(
            run.trials.judge.roster(),
            run.trials.judge.history(),
        ),
    })?;
    run.trials.judge.tally.faults.row(shown.result.fault).run = described.map(Box::new);
    Ok(())
}
