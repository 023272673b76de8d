//! The order of the episodes in a series, and their shares of its steps.

use rowlock_model::fault::FaultKind;
use rowlock_model::work;

use super::state::{Halt, SeriesRun};
use crate::search::live::catalog::sweep::{self, BATCH_JOBS, Sweep};
use crate::search::live::judge::{Places, Unknown};
use crate::search::live::plan::Place;
use crate::search::live::runner::Runner;
use crate::search::live::time::{FINAL_SETTLING, SETTLING, max_length};

/// The number of episodes that a series draws at random. The workers then start from the setup again,
/// which keeps counterexamples short.
const RANDOM_EPISODES: u32 = 20;

/// The number of [steps](work) that the long wait at the end of a series may use even if that is more
/// than half of the steps of the series.
const FINAL_STEPS_MIN: u64 = 1_000;

impl<R: Runner> SeriesRun<'_, R> {
    /// Runs the episodes of the series.
    ///
    /// # Errors
    /// Returns the failure or the reason of the first episode that fails or cannot finish.
    pub(crate) fn run_episodes(&mut self) -> Result<(), Halt> {
        let result = self.play_all();
        if self.series.is_sweep && matches!(result, Err(Halt::Unknown(Unknown::OutOfBudget))) {
            self.note_missing_solos();
        }
        result?;
        Ok(self.keep_repetition()?)
    }

    /// Does the work of [`run_episodes`](Self::run_episodes).
    ///
    /// One episode lets the workers run for more than a simulated day. If a process adds the jobs, it
    /// follows all faults except [those that end a run](Self::sweep_new_runs), and reveals their late
    /// effects. Otherwise it is the first, which finds all the statements and events at which later faults
    /// can be injected.
    fn play_all(&mut self) -> Result<(), Halt> {
        let series = self.series;
        let end = work::spent().saturating_add(series.steps);
        let is_first = series.is_sweep && series.fault.is_none();
        let has_contract = self.judge.roster().has_contract;
        if self.has_producer() {
            self.find_places()?;
            if is_first {
                let plan = self.catalog.batch();
                self.play(plan)?;
            }
        } else {
            self.play_faultless(0, FINAL_SETTLING)?;
            self.catalog.runs_once = self.runner.have_all_exited();
        }
        let mut swept = None;
        match series.fault {
            Some(kind) if series.is_sweep => {
                let longest = max_length(kind, self.judge.bounds());
                let places = &self.judge.tally.places;
                let mut sweep = Sweep::new(kind, places, longest, self.has_producer());
                self.sweep(&mut sweep, kind, end)?;
                swept = Some((sweep, kind, end.saturating_sub(work::spent())));
            }
            kind => {
                for _ in (0..RANDOM_EPISODES).take_while(|_| work::spent() < end) {
                    let plan = self.catalog.random(kind, self.judge.tally.places.all());
                    self.play(plan)?;
                }
            }
        }
        if series.fault.is_none() && has_contract {
            self.race_for_jobs(series.steps / 2)?;
        }
        if self.has_producer() {
            let result = self.play_longest();
            if let Some((mut sweep, kind, steps)) = swept
                && matches!(result, Ok(()) | Err(Halt::Unknown(Unknown::OutOfBudget)))
            {
                // If no steps are left, this only records that the points are not covered.
                let end = result
                    .as_ref()
                    .map_or(0, |()| work::spent().saturating_add(steps));
                self.sweep_new_runs(&mut sweep, kind, end)?;
            }
            result?;
        }
        self.test_workers_alone()?;
        if is_first && has_contract {
            self.test_backlogs()?;
        }
        Ok(())
    }

    fn play_faultless(&mut self, jobs: usize, settling: i64) -> Result<(), Halt> {
        let plan = self.catalog.settling_for(jobs, settling);
        self.play(plan)
    }

    /// Lets the workers handle a first job, and finds their places unless an earlier series has.
    fn find_places(&mut self) -> Result<(), Halt> {
        let plan = self.catalog.orderly(1);
        self.play(plan)?;
        if self.profile.places.get().is_none() {
            // A later fault cannot hit a statement or event that occurs only at startup.
            self.judge.tally.places = Places::default();
            // A worker may send one statement for a single job, and another for a batch.
            self.play_faultless(1, 0)?;
            self.play_faultless(BATCH_JOBS, SETTLING)?;
        }
        let tally = &mut self.judge.tally;
        let places = self.profile.places.get_or_init(|| tally.places.clone());
        tally.places.clone_from(places);
        let handlers = self.profile.handlers.get_or_init(|| tally.handlers.clone());
        tally.handlers.extend(handlers);
        Ok(())
    }

    /// Plays the episode that adds one job, and then lets the workers run for more than a day.
    fn play_longest(&mut self) -> Result<(), Halt> {
        let series = self.series;
        let mut plan = self.catalog.settling_for(1, FINAL_SETTLING);
        plan.settling.ends_at_repetition = series.is_sweep;
        // A whole day of a busy worker would leave no steps for the later kinds of faults.
        let steps_max = FINAL_STEPS_MIN.clamp(series.steps / 2, series.steps);
        plan.settling.steps_max = series.fault.map(|_| steps_max);
        self.play(plan)
    }

    /// Spends `steps` on [races](crate::search::live::catalog::Catalog::race).
    fn race_for_jobs(&mut self, steps: u64) -> Result<(), Halt> {
        let end = work::spent().saturating_add(steps);
        for number in (0..4 * RANDOM_EPISODES).take_while(|_| work::spent() < end) {
            // Only a repeated job counts once timers were later than the bounds allow, so the first half
            // of the episodes stays within them.
            let is_strict = number < 2 * RANDOM_EPISODES && work::spent() < end - steps / 2;
            let plan = self.catalog.race(is_strict);
            self.play(plan)?;
        }
        Ok(())
    }

    /// Continues a [sweep](Self::sweep) with the faults that end the current run, and that must therefore
    /// follow its longest episode. They are the late starts and the failing queries.
    fn sweep_new_runs(&mut self, sweep: &mut Sweep, kind: FaultKind, end: u64) -> Result<(), Halt> {
        if let Some(place) = self.place_for_late_start(kind) {
            sweep.add_late_starts(kind, place, self.judge.bounds());
            self.sweep(sweep, kind, end)?;
        }
        sweep.add_failing_queries(kind, &self.judge.tally.places);
        if sweep.upcoming().is_some() && work::spent() < end {
            self.test_workers_alone()?;
            self.keep_repetition()?;
        }
        self.sweep(sweep, kind, end)
    }

    /// Returns the acknowledgment of a job, if the row of `kind` would so far say that a job is handled
    /// once, and the program has a second instance that can [start late](Sweep::add_late_starts).
    fn place_for_late_start(&mut self, kind: FaultKind) -> Option<Place> {
        let is_once = self.judge.roster().has_contract
            && self.judge.tally.faults.row(Some(kind)).repetition.is_none();
        let place = sweep::acknowledgment(self.profile.places.get()?.all())?;
        (is_once && self.judge.roster().instances(place.program).count() > 1).then_some(place)
    }

    /// Injects the remaining faults of `sweep`, which are of `kind`. Once one has struck, no episode
    /// begins after the count of steps has reached `end`.
    fn sweep(&mut self, sweep: &mut Sweep, kind: FaultKind, end: u64) -> Result<(), Halt> {
        let mut result = Ok(());
        while let Some(aimed) = sweep.upcoming()
            && result.is_ok()
            && (work::spent() < end || !self.judge.tally.faults.row(Some(kind)).is_checked())
        {
            let plan = self.catalog.faulty(sweep.jobs_for(aimed), aimed);
            let has_late_start = plan.has_late_start();
            let start = work::spent();
            result = self.play(plan);
            if result.is_ok() && self.judge.has_doubtful_recovery() {
                result = Err(Halt::Stopped(format!(
                    "a job may be stuck after {}: it went on only after Rowlock had delayed \
                     the workers' periodic writes, such as heartbeats; check that your queue also \
                     takes a job back from a worker that is alive, and then remove `{kind}` from the faults",
                    kind.with_article()
                )));
            }
            if matches!(result, Ok(()) | Err(Halt::Failed(_))) {
                sweep.record(self.strike);
            }
            // The next late start would discard the run that is to be the example of the repetition.
            if has_late_start && self.judge.first_repetition().is_some() {
                sweep.finish();
            }
            if sweep.needs_solos_after(aimed) {
                result = result.and_then(|()| self.test_workers_alone());
            }
            sweep.record_cost(work::spent() - start);
        }
        let tally = &mut self.judge.tally;
        let row = tally.faults.row(Some(kind));
        (row.points_hit, row.points) = sweep.coverage();
        tally.counts.missing_steps = sweep.missing_steps();
        result
    }
}
