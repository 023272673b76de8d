//! Plays the runs that the [generator](crate::catalog::generator) chooses, and the *liveness phase*
//! with which each run ends.

use rowlock_model::work;

use super::state::{Extent, Halt, Series, SeriesRun};
use crate::catalog::generator::{GeneratedRun, Start, Workload};
use crate::catalog::random::Progress;
use crate::history::Strike;
use crate::time::FINAL_SETTLING;

/// The number of [steps](work) that the long wait at the end of a series may use even if that is more
/// than half of the steps of the series.
const FINAL_STEPS_MIN: u64 = 1_000;

impl SeriesRun<'_> {
    /// Plays the generated runs of the series. A run that needs no special start continues with the workers of
    /// the run before it, which saves their start.
    ///
    /// # Errors
    /// Returns the failure or the reason of the first episode that fails or cannot finish.
    pub(super) fn play_generated_runs(&mut self) -> Result<(), Halt> {
        let series = self.series;
        let workload = self.profile.workload();
        let choices = self.catalog.choices(
            series.fault,
            series.has_extra_worker,
            series.steps,
            &workload,
        );
        let mut generator = self.profile.generator.borrow().clone();
        let mut runs = match series.extent {
            Extent::AllPoints => choices.runs_of_first_series(),
            _ => generator.first_runs(&choices),
        };
        if series.extent == Extent::Random {
            for run in &runs {
                generator.record(run.parameters, false);
            }
            runs.push(self.catalog.draw_run(&generator, &choices));
        }
        // The first runs are cheap because they leave the wait of a day to the other series.
        let mut needs_long_wait = series.extent != Extent::FirstRuns;
        for (at, run) in runs.iter().enumerate() {
            let has_struck = self.play_generated(run, &workload)?;
            self.profile
                .generator
                .borrow_mut()
                .record(run.parameters, has_struck);
            let next = runs.get(at + 1);
            if next.is_none_or(|next| next.parameters.start != Start::Together) {
                self.test_liveness(std::mem::take(&mut needs_long_wait))?;
            }
        }
        Ok(())
    }

    /// Starts the workers as `run` requires, and plays its episodes. Returns whether the run
    /// [has met its fault](GeneratedRun::has_met_fault).
    fn play_generated(&mut self, run: &GeneratedRun, workload: &Workload) -> Result<bool, Halt> {
        let end = work::spent().saturating_add(run.steps);
        match run.parameters.start {
            Start::Together => {}
            Start::OneLate => {
                for plan in self.catalog.late_workers(&workload.path) {
                    self.play(plan)?;
                }
            }
            Start::OnBacklog if run.is_aimed => self.test_backlogs()?,
            Start::OnBacklog => {
                let steps = run.steps / 2;
                let jobs = self
                    .catalog
                    .draw_jobs(run.parameters.burst, steps, workload);
                self.run_drawn_backlog(jobs, run.steps)?;
            }
        }
        let mut hits = 0;
        for episodes in 0..run.episodes {
            let steps_left = end.saturating_sub(work::spent());
            // The start of the workers must not use up a drawn run before its first episode.
            if steps_left == 0 && !run.is_aimed && (episodes > 0 || self.series.is_sweep()) {
                break;
            }
            let progress = Progress {
                episodes,
                steps_left,
            };
            let places = self.trials.judge.tally.places.all();
            let plan = self.catalog.generated(run, progress, workload, places);
            hits += u32::from(self.play(plan)? == Strike::Hit);
        }
        Ok(run.has_met_fault(hits))
    }

    /// Plays the liveness phase. All faults are over, so a fresh job must be handled exactly once. Each worker that
    /// is still in doubt must then handle a job alone. If the phase `is_long`, it includes a wait of more than a day.
    pub(super) fn test_liveness(&mut self, is_long: bool) -> Result<(), Halt> {
        if is_long && self.has_producer() {
            self.play_longest()?;
        } else if self.has_producer()
            && self.trials.is_open()
            && !self.trials.judge.exceeds_bounds()
        {
            let plan = self.catalog.orderly(1);
            self.play(plan)?;
        }
        self.test_workers_alone()
    }

    /// Plays the episode that adds one job, and then lets the workers run for more than a day.
    pub(super) fn play_longest(&mut self) -> Result<(), Halt> {
        let series = self.series;
        let mut plan = self.catalog.settling_for(1, FINAL_SETTLING);
        plan.settling.ends_at_repetition = series.is_sweep();
        // A whole day of a busy worker would leave no steps for the later series.
        let is_first = series.is_sweep() && series.fault.is_none();
        plan.settling.steps_max = (!is_first).then(|| self.longest_steps_max());
        self.play(plan).map(drop)
    }

    /// Returns the number of steps after which the wait of the [longest episode](Self::play_longest) is cut short.
    pub(super) fn longest_steps_max(&self) -> u64 {
        let Series {
            steps, core_steps, ..
        } = self.series;
        FINAL_STEPS_MIN.clamp(steps / 2, steps.max(core_steps))
    }
}
