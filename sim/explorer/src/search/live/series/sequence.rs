//! The order of the episodes in a series, and their shares of its steps.

use rowlock_model::fault::FaultKind;
use rowlock_model::work;

use super::profile::Habits;
use super::state::{Extent, Halt, SeriesRun};
use crate::search::live::catalog::job_path::JobPath;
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

/// The counts of [spent steps](work::spent) after which a sweep begins no further episode.
#[derive(Clone, Copy)]
struct Ends {
    /// The count for the episodes at core points.
    core: u64,
    others: u64,
}

impl<R: Runner> SeriesRun<'_, R> {
    /// Runs the episodes of the series.
    ///
    /// # Errors
    /// Returns the failure or the reason of the first episode that fails or cannot finish.
    pub(crate) fn run_episodes(&mut self) -> Result<(), Halt> {
        self.profile.begin_series();
        let result = self.play_all();
        if self.series.is_sweep() && matches!(result, Err(Halt::Unknown(Unknown::OutOfBudget))) {
            self.note_missing_solos();
            if self.series.fault.is_none() && self.judge.roster().has_contract {
                self.note_missing_backlogs();
            }
        }
        result?;
        self.keep_repetition()?;
        self.measure_delay()
    }

    /// Does the work of [`run_episodes`](Self::run_episodes).
    ///
    /// One episode lets the workers run for more than a simulated day. If a process adds the jobs, it
    /// follows all faults except [those that end a run](Self::play_sweep), and reveals their late
    /// effects. Otherwise it is the first, which finds all the statements and events at which later faults
    /// can be injected.
    fn play_all(&mut self) -> Result<(), Halt> {
        let series = self.series;
        let end = work::spent().saturating_add(series.steps);
        let is_first = series.is_sweep() && series.fault.is_none();
        let has_contract = self.judge.roster().has_contract;
        if self.has_producer() {
            // The holds need workers that have just started, so they take the place of the first job.
            self.warm_up(!is_first)?;
        } else {
            self.play_faultless(0, FINAL_SETTLING)?;
            self.catalog.runs_once = self.runner.have_all_exited();
        }
        if series.extent == Extent::Profile {
            return Ok(());
        }
        if let Some(kind) = series.fault.filter(|_| series.is_sweep()) {
            return self.continue_sweep(kind, end);
        }
        let mut end = end;
        if is_first && self.has_producer() {
            let before = work::spent();
            self.hold_workers()?;
            end = end.saturating_add(work::spent() - before);
            let plan = self.catalog.batch();
            self.play(plan)?;
        }
        for _ in (0..RANDOM_EPISODES).take_while(|_| work::spent() < end) {
            let plan = self
                .catalog
                .random(series.fault, self.judge.tally.places.all());
            self.play(plan)?;
        }
        if series.fault.is_none() && has_contract {
            self.race_for_jobs(series.steps / 2)?;
        }
        if self.has_producer() {
            self.play_longest()?;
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

    /// Finds the habits of the workers, unless an earlier series has. They handle a first job in any case if
    /// `needs_job` is true.
    fn warm_up(&mut self, needs_job: bool) -> Result<(), Halt> {
        if needs_job || self.profile.habits.get().is_none() {
            let plan = self.catalog.orderly(1);
            self.play(plan)?;
        }
        let habits = match self.profile.habits.get() {
            Some(habits) => habits,
            None => {
                let habits = self.find_habits()?;
                self.profile.habits.get_or_init(|| habits)
            }
        };
        let tally = &mut self.judge.tally;
        tally.places.clone_from(&habits.places);
        tally.handlers.extend(&habits.handlers);
        self.catalog.idle_round = habits.idle_round;
        Ok(())
    }

    fn find_habits(&mut self) -> Result<Habits, Halt> {
        // A later fault cannot hit a statement or event that occurs only at startup.
        self.judge.tally.places = Places::default();
        // A worker may send one statement for a single job, and another for a batch.
        self.play_faultless(1, 0)?;
        self.play_faultless(BATCH_JOBS, SETTLING)?;
        let history = self.judge.history();
        Ok(Habits {
            places: self.judge.tally.places.clone(),
            handlers: self.judge.tally.handlers.clone(),
            path: JobPath::of(history.last_episodes(2)),
            idle_round: history.last_round(),
        })
    }

    /// Plays a [hold](crate::search::live::catalog::Catalog::hold) for each place on the path of a job. These
    /// are the core points of the row without a fault, so the steps of the series do not limit them.
    fn hold_workers(&mut self) -> Result<(), Halt> {
        let habits = self.profile.habits.get();
        let places = habits.map_or(&[][..], |habits| &habits.path.places);
        if !places.is_empty() && self.judge.roster().workers.len() > 1 {
            // Workers that have started together poll together, until a single job delays one of them.
            self.is_open = false;
            for place in places {
                // An episode that cannot be judged is not counted, and gets a second attempt.
                if !(self.hold_at(*place)? || self.hold_at(*place)?) {
                    return Ok(());
                }
            }
        }
        self.profile.has_held_workers.set(true);
        Ok(())
    }

    /// Plays the hold at `place`, and returns whether its episode has passed.
    fn hold_at(&mut self, place: Place) -> Result<bool, Halt> {
        let plan = self.catalog.hold(place);
        self.play(plan)?;
        Ok(self.is_open)
    }

    /// Plays the episode that adds one job, and then lets the workers run for more than a day.
    fn play_longest(&mut self) -> Result<(), Halt> {
        let series = self.series;
        let mut plan = self.catalog.settling_for(1, FINAL_SETTLING);
        plan.settling.ends_at_repetition = series.is_sweep();
        // A whole day of a busy worker would leave no steps for the later kinds of faults.
        let steps_max =
            FINAL_STEPS_MIN.clamp(series.steps / 2, series.steps.max(series.core_steps));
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

    /// Begins or continues the sweep of `kind`, and keeps what remains of it for a later series.
    fn continue_sweep(&mut self, kind: FaultKind, end: u64) -> Result<(), Halt> {
        let earlier = self.profile.sweeps.borrow_mut().remove(&kind);
        let mut sweep = earlier.unwrap_or_else(|| {
            let longest = max_length(kind, self.judge.bounds());
            let places = &self.judge.tally.places;
            let mut sweep = Sweep::new(kind, places, longest, self.has_producer());
            if let Some(habits) = self.profile.habits.get() {
                sweep.follow(&habits.path);
            }
            sweep
        });
        let result = self.play_sweep(&mut sweep, kind, end);
        self.profile.sweeps.borrow_mut().insert(kind, sweep);
        result?;
        self.test_workers_alone()
    }

    /// Injects the faults of `sweep`, and plays the longest episode. The late starts and the failing queries
    /// follow that episode, because each of them ends the current run.
    fn play_sweep(&mut self, sweep: &mut Sweep, kind: FaultKind, end: u64) -> Result<(), Halt> {
        let extra_steps = self.series.core_steps.saturating_sub(self.series.steps);
        let mut ends = Ends {
            core: end.saturating_add(extra_steps),
            others: end,
        };
        self.sweep_by_priority(sweep, kind, ends)?;
        if !self.has_producer() {
            return Ok(());
        }
        let before = work::spent();
        let longest = self.play_longest();
        sweep.has_repetition |= self.judge.tally.faults.row(Some(kind)).repetition.is_some();
        if sweep.core_episodes() > 0 || sweep.has_new_runs {
            return longest;
        }
        // These are planned even if the check cannot go on, so that their points count as missing.
        sweep.has_new_runs = true;
        sweep.defer_other_points();
        if let Some(place) = self
            .place_for_late_start()
            .filter(|_| !sweep.has_repetition)
        {
            sweep.add_late_starts(kind, place, self.judge.bounds());
        }
        // The longest episode has a limit of its own.
        for end in [&mut ends.core, &mut ends.others] {
            *end = end.saturating_add(work::spent() - before);
        }
        let late_starts = longest.and_then(|()| self.sweep(sweep, kind, ends.core));
        sweep.add_failing_queries(kind, &self.judge.tally.places);
        late_starts?;
        if sweep.upcoming().is_some() && self.is_affordable(sweep, ends) {
            self.test_workers_alone()?;
            self.keep_repetition()?;
            self.sweep_by_priority(sweep, kind, ends)?;
        }
        Ok(())
    }

    /// Injects the faults of `sweep` at the core points, and then the others if that is affordable.
    fn sweep_by_priority(
        &mut self,
        sweep: &mut Sweep,
        kind: FaultKind,
        ends: Ends,
    ) -> Result<(), Halt> {
        sweep.defer_other_points();
        self.sweep(sweep, kind, ends.core)?;
        if sweep.core_episodes() == 0
            && (self.series.extent == Extent::AllPoints || self.is_affordable(sweep, ends))
        {
            sweep.resume();
            self.sweep(sweep, kind, ends.others)?;
        }
        Ok(())
    }

    /// Returns whether the series has the steps to go on with `sweep`. A series for the core points goes
    /// beyond them only if it can finish the sweep, since other kinds of faults may still lack theirs.
    fn is_affordable(&self, sweep: &Sweep, ends: Ends) -> bool {
        if sweep.core_episodes() > 0 {
            work::spent() < ends.core
        } else if self.series.extent == Extent::CorePoints {
            work::spent() + sweep.episodes() * sweep.steps_per_episode() <= ends.others
        } else {
            work::spent() < ends.others
        }
    }

    /// Returns the acknowledgment of a job, if the contract is checked, and the program has a second instance
    /// that can [start late](Sweep::add_late_starts).
    fn place_for_late_start(&self) -> Option<Place> {
        let roster = self.judge.roster();
        let place = sweep::acknowledgment(self.profile.habits.get()?.places.all())?;
        (roster.has_contract && roster.instances(place.program).count() > 1).then_some(place)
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
                sweep.skip_late_starts();
            }
            if sweep.needs_solos_after(aimed) {
                result = result.and_then(|()| self.test_workers_alone());
            }
            sweep.record_cost(work::spent() - start);
        }
        let row = self.judge.tally.faults.row(Some(kind));
        (row.points_hit, row.points) = sweep.coverage();
        result
    }
}
