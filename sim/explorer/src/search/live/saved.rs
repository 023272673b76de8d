//! Repeats the episodes of a counterexample in a later check.
//!
//! The steps of a counterexample do not suffice for that. Those of a lost job, for example, end when
//! its worker crashes, and a corrected worker takes the same steps before it recovers the job. The
//! *plans* of the episodes are therefore saved. They lead an unchanged program through the same steps,
//! and the run is then judged like any other episode.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use rowlock_model::schedule::Event;
use rowlock_model::verdict::Exploration;

use super::episode::Tally;
use super::plan::{FINAL_SETTLING, Plan, Sampler};
use super::plan_text::{Fields, list};
use super::{Failure, Halt, Series, SeriesRun, WorkerProfile};
use crate::error::ExploreError;
use crate::explorer::Explorer;
use crate::state::global::Phase;

/// The episodes that lead from the setup to a violation. Its text has one line for the series, and
/// one for each episode.
#[derive(Clone, Debug)]
pub struct SavedEpisodes {
    seed: u64,
    series: u32,
    /// The number of the episode in which the violation was first found.
    found_in: u64,
    /// See [`Deployment::number`](super::episode::Deployment::number).
    deployment: i64,
    /// See [`Failure::needs_fault`].
    needs_fault: bool,
    /// See [`Tally::handlers`].
    handlers: BTreeSet<usize>,
    plans: Vec<Plan>,
}

impl SavedEpisodes {
    pub(super) fn of(
        failure: &Failure,
        series: Series,
        found_in: u64,
        tally: &Tally,
    ) -> SavedEpisodes {
        let mut plans = failure.deployment.plans.clone();
        // The same steps can cost more in a replay, which must not end the episode before its violation.
        if let Some(last) = plans.last_mut() {
            last.settling_steps = None;
        }
        SavedEpisodes {
            seed: series.seed,
            series: series.number,
            found_in,
            deployment: failure.deployment.number,
            needs_fault: failure.needs_fault,
            handlers: tally.handlers.clone(),
            plans,
        }
    }

    /// Returns the series whose seed and number the programs need in order to repeat their behavior.
    pub fn series(&self) -> Series {
        let fault = self.plans.iter().find_map(|plan| plan.fault);
        Series {
            seed: self.seed,
            number: self.series,
            fault: fault.map(|fault| fault.injection.kind()),
            is_sweep: false,
            steps: 0,
            shrinking_steps: 0,
        }
    }
}

impl fmt::Display for SavedEpisodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SavedEpisodes {
            seed,
            series,
            found_in,
            deployment,
            needs_fault,
            handlers,
            plans,
        } = self;
        write!(
            f,
            "seed={seed} series={series} found-in={found_in} deployment={deployment} \
             needs-fault={needs_fault} handlers={}",
            list(handlers)
        )?;
        plans.iter().try_for_each(|plan| write!(f, "\n{plan}"))
    }
}

impl FromStr for SavedEpisodes {
    type Err = String;

    fn from_str(text: &str) -> Result<SavedEpisodes, String> {
        let mut lines = text.lines();
        let fields = Fields(lines.next().unwrap_or_default());
        Ok(SavedEpisodes {
            seed: fields.get("seed")?,
            series: fields.get("series")?,
            found_in: fields.get("found-in")?,
            deployment: fields.get::<u32>("deployment")?.into(),
            needs_fault: fields.get("needs-fault")?,
            handlers: BTreeSet::from_iter(fields.list("handlers")?),
            plans: lines.map(str::parse).collect::<Result<_, _>>()?,
        })
    }
}

impl Explorer {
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
        let (found, _) =
            self.run_series(saved.series(), &WorkerProfile::default(), &mut |series| {
                series.repeat(saved)?;
                let run = &mut *series.run;
                let path = run.global.state.path.clone();
                run.global.undo_to(series.initial.0);
                // The episodes have accepted every repetition of a job in this run.
                run.global.config.excused_jobs = u32::MAX;
                series.deployment.first_repetition = None;
                let replayed = run.global.replay(&mut run.checks, &path);
                events = replayed
                    .map_err(|error| Halt::Error(Box::new(error)))?
                    .schedule
                    .events;
                Ok(())
            })?;
        if let Some(violation) = found.verdict.violation() {
            events.clone_from(&violation.schedule.events);
        }
        Ok((found, events))
    }
}

impl SeriesRun<'_> {
    /// Runs the `saved` episodes, and subjects a failure to the same controls as in a series.
    fn repeat(&mut self, saved: &SavedEpisodes) -> Result<(), Halt> {
        if let Some(faulty) = saved.plans.iter().find(|plan| plan.fault.is_some()) {
            let have_exited = self.observe_exits()?;
            if faulty.runs_once && !have_exited {
                return Err(inconclusive(
                    "it is for programs that exit, and these do not",
                ));
            }
        }
        self.deployments = saved.deployment;
        self.tally.handlers.clone_from(&saved.handlers);
        self.tally.counts.episodes = saved.found_in;
        let plans = &saved.plans[..];
        let result = match plans {
            [earlier @ .., last] if last.solo.is_some() => {
                self.rerun(earlier).and_then(|()| self.run_solo(plans))
            }
            _ => self.rerun(plans),
        };
        let failure = match result {
            Err(Halt::Failed(failure)) => failure,
            Err(Halt::Discarded(_) | Halt::JobInDoubt) => {
                return Err(inconclusive("its episode is inconclusive"));
            }
            other => return other,
        };
        let played = &failure.deployment.plans;
        if played.iter().any(|plan| plan.solo.is_some()) && failure.stall().is_none() {
            return Err(inconclusive(
                "a property fails when one worker runs alone, possibly for another reason",
            ));
        }
        let Err(Halt::Failed(mut failure)) = self.repeat_on_time(failure) else {
            return Err(inconclusive(
                "a job is handled twice, but possibly only because timers fire late",
            ));
        };
        failure.needs_fault = saved.needs_fault;
        Err(Halt::Failed(failure))
    }

    /// Runs an episode without a fault, as every series does first, and returns whether all programs
    /// have exited in it. Unless a program is known to exit by itself, its exit after a fault is taken
    /// for a crash.
    fn observe_exits(&mut self) -> Result<bool, Halt> {
        let has_producer = self.deployment.producer.is_some();
        let mut plan = Plan::orderly(&mut Sampler::new(0, 0), has_producer.into(), None);
        if !has_producer {
            plan.runs_once = true;
            plan.settling = FINAL_SETTLING;
        }
        if let Err(halt @ (Halt::Error(_) | Halt::Inconclusive(_))) = self.rerun(&[plan]) {
            return Err(halt);
        }
        let mut processes = self.run.global.state.processes.iter();
        let have_exited = processes.all(|process| process.phase != Phase::Running);
        self.forget();
        Ok(have_exited)
    }
}

fn inconclusive(reason: &str) -> Halt {
    Halt::stopped(reason.to_owned())
}
