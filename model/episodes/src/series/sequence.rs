//! The order of the episodes in a series, and their shares of its steps.

use rowlock_model::fault::FaultKind;
use rowlock_model::note::Note;
use rowlock_model::work;

use super::profile::Habits;
use super::state::{Extent, Halt, SeriesRun};
use crate::catalog::AimedFault;
use crate::catalog::generator::Start;
use crate::catalog::job_path::{CorePoint, JobPath};
use crate::catalog::polls::polls;
use crate::catalog::sweep::{Part, Sweep};
use crate::history::Strike;
use crate::judge::{Places, Suggestion, Unknown};
use crate::plan::{Place, Plan};
use crate::time::{FINAL_SETTLING, SETTLING, max_delay, max_length};

/// The approximate number of times that the timers of idle workers fire in a simulated day.
const ROUNDS_PER_DAY: u64 = 40;

/// The counts of [spent steps](work::spent) after which a sweep begins no further episode.
#[derive(Clone, Copy)]
struct Ends {
    /// The count for the episodes at core points.
    core: u64,
    others: u64,
}

impl SeriesRun<'_> {
    /// Runs the episodes of the series.
    ///
    /// # Errors
    /// Returns the failure or the reason of the first episode that fails or cannot finish.
    pub(crate) fn run_episodes(&mut self) -> Result<(), Halt> {
        match self.play_all() {
            Err(Halt::Unknown(Unknown::OutOfBudget)) => self.finish_on_reserve()?,
            result => result?,
        }
        if self.series.extent == Extent::Profile {
            return Ok(());
        }
        self.decide_suggestions()?;
        self.control_excuse()?;
        self.measure_delay()?;
        // This needs the size of a batch. It comes last, since its violation would leave the row without a fault unfinished.
        if self.series.is_sweep() && self.series.fault.is_none() {
            self.test_rare_statements_after_pause()?;
        }
        Ok(())
    }

    /// Runs the backlogs of the first series, if the budget has ended it before them.
    fn finish_on_reserve(&mut self) -> Result<(), Halt> {
        self.trials.close();
        if !self.series.is_sweep() {
            return Ok(());
        }
        self.note_missing_solos();
        let has_backlogs = self
            .profile
            .generator
            .borrow()
            .has_run(|run| run.start == Start::OnBacklog);
        let has_followed_job = self.profile.habits.get().is_some();
        if self.series.fault.is_none()
            && self.trials.judge.roster().has_contract
            && has_followed_job
            && !has_backlogs
        {
            self.test_backlogs()?;
        }
        Ok(())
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
        if self.has_producer() {
            // Holds and generated runs begin with workers that have just started, and so still poll together.
            self.warm_up(series.is_sweep() && !is_first)?;
        } else {
            self.play_faultless(0, FINAL_SETTLING)?;
            self.catalog.runs_once = self.trials.runner.have_all_exited();
        }
        if series.extent == Extent::Profile {
            return Ok(());
        }
        if let Some(kind) = series.fault.filter(|_| series.is_sweep()) {
            return self.continue_sweep(kind, end);
        }
        if is_first && self.has_producer() {
            let has_holds = self.hold_workers()?;
            self.profile.has_holds.set(has_holds);
            let plan = self.catalog.batch();
            self.play(plan)?;
        }
        self.play_generated_runs()
    }

    fn play_faultless(&mut self, jobs: usize, settling: i64) -> Result<(), Halt> {
        let plan = self.catalog.settling_for(jobs, settling);
        self.play(plan).map(drop)
    }

    /// Finds the habits of the workers, unless an earlier series has. They handle a first job in any case if
    /// `needs_job` is true.
    fn warm_up(&mut self, needs_job: bool) -> Result<(), Halt> {
        let start = work::spent();
        if needs_job || self.profile.habits.get().is_none() {
            let plan = self.catalog.orderly(1);
            self.play(plan)?;
        }
        let habits = match self.profile.habits.get() {
            Some(habits) => habits,
            None => {
                let habits = self.find_habits(work::spent() - start)?;
                self.profile.habits.get_or_init(|| habits)
            }
        };
        let tally = &mut self.trials.judge.tally;
        tally.places.clone_from(&habits.places);
        tally.handlers.extend(&habits.handlers);
        self.follow(&habits.path);
        self.catalog.adapt_pace(&habits.places, habits.idle_round);
        Ok(())
    }

    /// Finds the habits of workers whose start and first job have taken `start_steps` steps.
    fn find_habits(&mut self, start_steps: u64) -> Result<Habits, Halt> {
        // A later fault cannot hit a statement or event that occurs only at startup.
        self.trials.judge.tally.places = Places::default();
        // A worker may send one statement for a single job, and another for a batch.
        let before = work::spent();
        self.play_faultless(1, 0)?;
        let job_steps = work::spent() - before;
        let mut plan = self.catalog.batch();
        plan.settling.micros = SETTLING;
        self.play(plan)?;
        let history = self.trials.judge.history();
        Ok(Habits {
            places: self.trials.judge.tally.places.clone(),
            handlers: self.trials.judge.tally.handlers.clone(),
            path: JobPath::of(history.last_episodes(2)),
            idle_round: history.last_round(),
            polls: polls(history.last_episodes(2)),
            can_commit_late: self.trials.judge.roster().can_commit_late,
            start_steps,
            job_steps,
        })
    }

    /// Plays a [hold](crate::catalog::Catalog::hold) for each place on the path of a job. These
    /// are the core points of the row without a fault, so the steps of the series do not limit them. Returns
    /// whether all of them could be judged.
    ///
    /// A hold tests nothing unless the workers look for its jobs at the same time. Otherwise it is repeated with timers
    /// that fire together, and the later holds get such timers too.
    fn hold_workers(&mut self) -> Result<bool, Halt> {
        let roster = self.trials.judge.roster();
        let habits = self.profile.habits.get();
        let path = habits.map(|habits| &habits.path);
        let Some(path) = path.filter(|path| !path.places.is_empty() && roster.workers.len() > 1)
        else {
            return Ok(true);
        };
        let is_shared = |claim: &Place| roster.instances(claim.program).count() > 1;
        let shared_claims = Vec::from_iter(path.claims().filter(is_shared));
        let contested = |run: &Self| {
            let has_rival = |claim: &&Place| run.trials.judge.history().has_rival_at(**claim);
            shared_claims.iter().filter(has_rival).count()
        };
        // Workers that have started together poll together, until a single job delays one of them.
        self.trials.close();
        let mut are_apart = false;
        let mut untested = 0;
        for &place in &path.places {
            let mut has_passed = self.hold_at(place, are_apart)?;
            if has_passed && !are_apart && contested(self) < shared_claims.len() {
                are_apart = true;
                has_passed = self.hold_at(place, are_apart)?;
            }
            // An episode that cannot be judged is not counted, and gets a second attempt.
            if !(has_passed || self.hold_at(place, are_apart)?) {
                return Ok(false);
            }
            // One contested claim suffices, since no rival sends a write that marks the job as started.
            untested += usize::from(!shared_claims.is_empty() && contested(self) == 0);
        }
        if untested > 0 {
            let note = Note::coverage(
                "the workers did not always look for jobs at the same time, so Rowlock could not let one \
                 job overtake another at each step",
            );
            self.gaps.notes.push(if untested == path.places.len() {
                note.under_row(None)
            } else {
                note.in_background()
            });
        }
        Ok(true)
    }

    /// Plays the hold at `place`, and returns whether its episode has passed.
    fn hold_at(&mut self, place: Place, are_apart: bool) -> Result<bool, Halt> {
        let plan = self.catalog.hold(place, are_apart);
        self.play(plan)?;
        Ok(self.trials.is_open())
    }

    /// Begins or continues the sweep of `kind`, and keeps what remains of it for a later series.
    fn continue_sweep(&mut self, kind: FaultKind, end: u64) -> Result<(), Halt> {
        let earlier = self.profile.sweeps.borrow_mut().remove(&kind);
        let mut sweep = earlier.unwrap_or_else(|| self.plan_sweep(kind));
        let result = self.play_sweep(&mut sweep, kind, end);
        self.profile.sweeps.borrow_mut().insert(kind, sweep);
        result
    }

    fn plan_sweep(&self, kind: FaultKind) -> Sweep {
        let bounds = self.trials.judge.bounds();
        let places = &self.trials.judge.tally.places;
        let longest = max_length(kind, bounds);
        // Only workers that get their jobs from a producer have habits.
        let habits = self.profile.habits.get();
        let path = habits.map(|it| it.path.clone()).unwrap_or_default();
        let mut sweep = Sweep::new(kind, places, path, longest, self.has_producer());
        if habits.is_some() {
            if let Some(place) = self.place_for_late_start() {
                sweep.add_late_starts(kind, place, bounds);
            }
            sweep.add_failing_queries(kind, places);
            sweep.add_faults_on_path(kind, longest);
            let is_in_child = self.trials.runner.testbed.has_child_event();
            sweep.add_handler_faults(kind, longest, is_in_child);
            sweep.add_brief_faults();
        }
        sweep
    }

    /// Goes through the [parts](Part) of `sweep`, and plays the longest episode after the first of them.
    fn play_sweep(&mut self, sweep: &mut Sweep, kind: FaultKind, end: u64) -> Result<(), Halt> {
        let extra_steps = self.series.core_steps.saturating_sub(self.series.steps);
        let mut ends = Ends {
            core: end.saturating_add(extra_steps),
            others: end,
        };
        if self.series.extent == Extent::RecoveryPoints {
            sweep.select(Part::Recoveries);
            self.sweep(sweep, kind, ends)?;
            return self.test_liveness(false);
        }
        sweep.select(Part::Main);
        // A series that continues a sweep begins with the core points, which may all be in later parts.
        if sweep.played() == 0
            || sweep.core_episodes() == 0
            || sweep.upcoming().is_some_and(|it| sweep.is_core(&it))
        {
            self.sweep(sweep, kind, ends)?;
            // The episode of a failing handler has its own wait of a day.
            if !self.has_producer() || kind == FaultKind::Error {
                return Ok(());
            }
            let before = work::spent();
            self.play_longest()?;
            // A rival that counts its polls before it looks for expired claims does not get that far in a skipped hour.
            if kind == FaultKind::Delay {
                let suggestion = self.longest_pause().map(Suggestion::of_pause);
                self.trials.judge.suggestions.extend(suggestion);
            }
            self.decide_suggestions()?;
            // A late start could only show a repetition once more.
            if self.trials.judge.witnessed.repeats(Some(kind)) {
                sweep.skip_late_starts();
            }
            // The core points keep no steps for the longest episode.
            ends.core = ends.core.saturating_add(work::spent() - before);
        }
        sweep.select(Part::LateStarts);
        self.sweep(sweep, kind, ends)?;
        sweep.select(Part::FailingQueries);
        if self.may_begin(sweep, kind, ends) {
            self.test_workers_alone()?;
            self.keep_repetition()?;
            self.sweep(sweep, kind, ends)?;
        }
        Ok(())
    }

    /// Returns the plan with the longest pause in the handler, if delays are allowed and a claim may expire.
    pub(super) fn longest_pause(&self) -> Option<Plan> {
        let path = &self.profile.habits.get()?.path;
        let may_expire = path.has_stored_claim && max_delay(self.trials.judge.bounds()) > 0;
        let handler = path.place_of(CorePoint::Handler).filter(|_| may_expire)?;
        Some(self.catalog.longest_pause(handler))
    }

    /// Returns whether `sweep`, whose faults are of `kind`, has an upcoming one for which the series has the steps.
    /// A series goes on in any case until one of its faults has struck.
    fn may_begin(&mut self, sweep: &Sweep, kind: FaultKind, ends: Ends) -> bool {
        let has_struck = self.trials.judge.tally.faults.row(Some(kind)).is_checked();
        let spent = work::spent();
        let cost = |episodes| episodes * sweep.steps_per_episode();
        match sweep.upcoming() {
            None => false,
            Some(aimed) if !has_struck || aimed.is_twin || sweep.part() == Part::Recoveries => true,
            Some(aimed) if sweep.is_core(&aimed) => spent < ends.core,
            // Other points must leave steps for the core points of later parts, and for the longest episode, since
            // any excess is missing from the last kinds of faults. However, a sweep that can finish with half its
            // share again may take that from the steps of its core points, because a later series would start the workers and wait for a day again.
            Some(_) => {
                let longest = if sweep.part() == Part::Main {
                    self.longest_estimate()
                } else {
                    0
                };
                let kept = cost(sweep.core_episodes()) + longest;
                let finish = ends
                    .core
                    .min(ends.others.saturating_add(self.series.steps / 2));
                spent + kept < ends.others || spent + cost(sweep.episodes()) < finish
            }
        }
    }

    /// Estimates the steps of the [longest episode](Self::play_longest) after the faults of a sweep.
    fn longest_estimate(&self) -> u64 {
        let idle_round = self.profile.habits.get().map_or(0, |it| it.idle_round);
        self.longest_steps_max()
            .min(ROUNDS_PER_DAY * idle_round as u64)
    }

    /// Returns the acknowledgment of a job, if the contract is checked, and the program has a second instance
    /// that can [start late](Sweep::add_late_starts).
    fn place_for_late_start(&self) -> Option<Place> {
        let roster = self.trials.judge.roster();
        let place = self.profile.habits.get()?.path.start_of_acknowledgment?;
        (roster.has_contract && roster.instances(place.program).count() > 1).then_some(place)
    }

    /// Plays the episode `plan` of a sweep. If it has one fault, `cause` is that fault, and the writes with which
    /// the workers recover may become recovery points. Only the contract tells which jobs were open at each write.
    fn play_point(&mut self, plan: Plan, cause: Option<AimedFault>) -> Result<Strike, Halt> {
        let start = work::spent();
        let strike = self.play(plan)?;
        let roster = self.trials.judge.roster();
        if let Some(cause) = cause
            && strike == Strike::Hit
            && roster.has_contract
            && roster.has_producer()
        {
            let history = self.trials.judge.history();
            let mut recoveries = self.profile.recoveries.borrow_mut();
            recoveries.add_episode(history, roster, cause, work::spent() - start);
        }
        Ok(strike)
    }

    /// Plays the [aftermath](crate::catalog::Catalog::aftermath) of the fault `aimed`, if that has struck a worker which is
    /// still running. A failing handler has its own further jobs.
    fn play_aftermath(&mut self, strike: Strike, aimed: AimedFault) -> Result<(), Halt> {
        let judge = &self.trials.judge;
        let has_survivor = judge
            .summary()
            .own_faults()
            .last()
            .is_some_and(|it| it.has_survivor);
        let is_wanted = strike == Strike::Hit && has_survivor && !aimed.fault.fails_handler();
        if let Some(habits) = self.profile.habits.get().filter(|_| is_wanted)
            && let Some(&place) = habits.path.places.first()
        {
            for plan in self.catalog.aftermath(habits.polls.first().copied(), place) {
                if self.trials.is_open() && !self.trials.judge.exceeds_bounds() {
                    self.with_reserve(true, |run| run.play(plan))?;
                }
            }
        }
        Ok(())
    }

    /// Injects the faults in the selected part of `sweep`, which are of `kind`, for as long as it has the steps.
    fn sweep(&mut self, sweep: &mut Sweep, kind: FaultKind, ends: Ends) -> Result<(), Halt> {
        while self.may_begin(sweep, kind, ends)
            && let Some(aimed) = sweep.upcoming()
        {
            let jobs = sweep.jobs_for(aimed);
            let cause = sweep.cause_of(&aimed);
            let mut plan = match cause {
                Some(cause) => self
                    .catalog
                    .after_fault(sweep.jobs_for(cause), cause, aimed),
                None => self.catalog.faulty(jobs, aimed),
            };
            plan.cost_max = self.series.episode_steps;
            let has_late_start = plan.has_late_start();
            let start = work::spent();
            let strike = if aimed.fault.fails_handler() {
                self.play_failures(aimed)
            } else {
                self.with_reserve(aimed.is_twin, |run| {
                    run.play_point(plan, sweep.as_cause(aimed))
                })
            };
            match &strike {
                Ok(strike) => sweep.record(*strike),
                Err(Halt::Failed(failure)) if failure.finding.fault == Some(kind) => {
                    sweep.record(Strike::Hit)
                }
                Err(_) => {}
            }
            // The next late start would discard the run that is to be the example of the repetition.
            if has_late_start && self.trials.judge.has_repetition() {
                sweep.skip_late_starts();
            }
            let mut result = strike.and_then(|strike| self.play_aftermath(strike, aimed));
            if sweep.needs_solos_after(aimed) {
                result = result
                    .and_then(|()| self.with_reserve(aimed.is_twin, Self::test_workers_alone));
            }
            // An episode that the reserve has paid for says nothing about the cost of the others.
            if !self.series.is_extra() {
                sweep.record_cost(work::spent() - start);
            }
            result?;
        }
        Ok(())
    }
}
