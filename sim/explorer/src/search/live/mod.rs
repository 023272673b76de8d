//! The live mode, which tests programs with random schedules where a search cannot cover them all.
//!
//! An *episode* consists of a few jobs and at most one fault, and lasts until the jobs are done. A
//! *series* is a sequence of episodes with one kind of fault, which the same running workers handle.
//!
//! This is simulation testing in the manner of FoundationDB (Zhou et al., SIGMOD 2021, section 4).
//! No state is remembered and nothing is undone, so the programs start once and handle many jobs.
//!
//! * `plan` draws the jobs and the fault of an episode. `places` lists the statements and events at
//!   which a fault can be injected, and `sweep` aims a fault at each of them in turn.
//! * `episode` schedules its steps, and `waiting` lets time pass and ends it.
//! * `disruption` carries out an outage or a shutdown. `claims` finds the jobs that a shutdown leaves
//!   claimed, `doubts` the workers that may not have recovered, and `solo` tests each of those alone.
//! * `backlog` lets jobs age before the workers start, and adds enough of them to keep the workers busy.
//! * `evidence` and `statements` decide which events and commits show that jobs are handled.
//! * `submission` decides what follows if the process that adds the jobs fails.
//! * `profile` passes the places from the first series to the later ones.
//! * `saved` repeats the episodes of a counterexample, and `plan_text` writes their plans as text.
//! * `story` describes what happened in a counterexample.

mod backlog;
mod claims;
mod disruption;
mod doubts;
mod episode;
mod evidence;
mod places;
mod plan;
mod plan_text;
mod profile;
mod saved;
mod solo;
mod statements;
mod story;
mod submission;
mod sweep;
mod waiting;

use rowlock_engine::interrupt;
use rowlock_engine::trace::TraceLevel;
use rowlock_model::fault::{FaultKind, ONLY_A_FAULT_REPEATS, Repetition};
use rowlock_model::inconclusive::{IncompleteReason, VacuousReason};
use rowlock_model::live::LiveScope;
use rowlock_model::note::{Note, Setting};
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::{Exploration, Limits, Verdict};
use rowlock_model::work::{self, Allowance};
use rowlock_model::{Dialect, Property};

use self::episode::{Deployment, Episode, Outcome, Tally};
use self::places::{Place, Places};
use self::plan::{
    Arrival, CONFIRMABLE_WAITS, FINAL_SETTLING, MILLISECOND, Moment, Plan, RACE_GATHERING,
    SETTLING, Sampler, max_delay, max_length,
};
pub use self::profile::WorkerProfile;
pub use self::saved::SavedEpisodes;
use self::solo::Stall;
use self::story::{KeySteps, NOTABLE_LATENESS};
use self::sweep::{Strike, Sweep};
use self::waiting::allowed_lateness;
use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};
use crate::program::LiveProgram;
use crate::progress::{OnProgress, Progress};
use crate::property::check::PropertyKind;
use crate::state::global::{GlobalMark, PathAbort, Phase};

/// The number of episodes that a series draws at random. The workers then start from the setup again,
/// which keeps counterexamples short.
const RANDOM_EPISODES: u32 = 20;

/// The number of [steps](work) that the long wait at the end of a series may use even if that is more
/// than half of the steps of the series.
const FINAL_STEPS_MIN: u64 = 1_000;

/// How many of the preceding episodes are kept when a counterexample is shrunk. If the failing
/// episode does not fail on its own, it is run again after the last 1, 2 and then 4 episodes before
/// it.
const EARLIER_EPISODES: [usize; 3] = [1, 2, 4];

/// How much later the simulated clock begins each time that the workers start again from the setup,
/// in microseconds. A different start time gives the programs different random seeds, and keeps
/// their new runs apart from the recordings of earlier ones.
const START_OFFSET: i64 = 100 * MILLISECOND;

/// An independent part of a check of programs. It is a sequence of random
/// *episodes*, each of which consists of a few jobs and at most one fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Series {
    /// The seed of the check.
    pub seed: u64,
    /// The number that distinguishes this series from the others of the same check. Together with
    /// the seed, it determines the random choices.
    pub number: u32,
    /// The kind of all faults of the series, or `None` for a series without faults.
    pub fault: Option<FaultKind>,
    /// Whether the faults are aimed at each write and event in turn, instead of at random.
    pub is_sweep: bool,
    /// The number of [steps](work) after which the series comes to its end. The episode that is
    /// under way and the final one use further steps, which only the thread's [`Allowance`] limits.
    pub steps: u64,
    /// The number of steps that may be used to shrink a counterexample.
    pub shrinking_steps: u64,
}

impl Explorer {
    /// Tests workers that never exit with a series of random *episodes*, each of which consists of
    /// a few jobs and at most one fault. Some processes must be [live](crate::ProcessSpec::live). A
    /// process that calls [`await_job`](crate::runtime::SimHost::await_job) adds the jobs. If there
    /// is no such process, the jobs are those of the setup, and each episode starts from the setup
    /// again. All series of one check must get the same `profile`.
    ///
    /// Without a violation, the verdict is [`IncompleteReason::NoViolation`], even if the workers have
    /// handled no job. The caller decides from the [counts](rowlock_model::verdict::Counts::live)
    /// of all series whether enough was exercised. A violation comes with the episodes that
    /// [repeat](Self::repeat_episodes) it.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    #[doc(hidden)]
    pub fn live(
        self,
        series: Series,
        profile: &WorkerProfile,
        progress: &mut OnProgress<'_>,
    ) -> Result<(Exploration, Option<SavedEpisodes>), ExploreError> {
        self.run_series(series, profile, &mut |run| {
            run.run_episodes(series, progress)
        })
    }

    /// Does the work of [`live`](Self::live) with the episodes that `play` runs.
    fn run_series(
        self,
        series: Series,
        profile: &WorkerProfile,
        play: &mut Play<'_>,
    ) -> Result<(Exploration, Option<SavedEpisodes>), ExploreError> {
        let mut key_steps = KeySteps::default();
        let mut episodes = None;
        let mut found = self.run_limited(|run, limits| {
            let (found, steps, saved) = SeriesRun::new(run, limits, profile).run(series, play)?;
            episodes = saved;
            key_steps = steps;
            Ok(found)
        })?;
        if let Some(violation) = found.verdict.violation_mut() {
            story::highlight(violation, &key_steps);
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

/// A function that runs the episodes of a series, up to the first one that does not pass.
type Play<'a> = dyn FnMut(&mut SeriesRun<'_>) -> Result<(), Halt> + 'a;

/// A run that violates a property.
struct Failure {
    property: Property,
    path: Vec<Choice>,
    deployment: Deployment,
    /// The server's time at the end of the run, in microseconds.
    end_micros: i64,
    /// If the violation is a job that was never finished: for how long the workers kept running
    /// after the end of `path` without finishing it, in microseconds.
    wait_micros: Option<i64>,
    /// Whether the fault is known to be necessary, because the last episode passed when it was
    /// repeated without it.
    needs_fault: bool,
    /// The highest number of a job whose repetition was tolerated in this run.
    excused_jobs: u32,
    /// The number of the repeated job, if the failure is a repetition that late timers may have caused.
    delayed_job: Option<u32>,
}

impl Failure {
    /// Returns whether a job is lost although the only fault was an outage of idle workers. They have
    /// then probably all stalled.
    fn is_lost_in_idle_outage(&self) -> bool {
        self.wait_micros.is_some()
            && matches!(&self.deployment.injected_faults[..], [only] if only.fault.injection.is_idle_outage())
    }

    /// Returns the stalled worker, if that is why a job is lost.
    fn stall(&self) -> Option<Stall> {
        self.deployment.stall.filter(|_| self.wait_micros.is_some())
    }

    /// Returns the kind of fault to which the failure is attributed. Late timers and a late start
    /// of the workers count as a delay, unless a job is lost or repeated.
    fn fault(&self) -> Option<FaultKind> {
        let is_late = self.deployment.lateness.max(self.deployment.backlog_age())
            >= NOTABLE_LATENESS
            && self.wait_micros.is_none()
            && !self.property.is_stated_as(ONLY_A_FAULT_REPEATS);
        let kind = self.deployment.last_kind();
        kind.or(is_late.then_some(FaultKind::Delay))
    }
}

/// Why an episode (a random test with a few jobs and at most one fault) does not pass.
enum Halt {
    Failed(Box<Failure>),
    /// The property is violated, but the episode is not counted. Its timers had fired later than
    /// the maximum delay allows, in order to skip a long wait, and that may have caused the
    /// violation. The same applies to a job of a [backlog] that is never handled.
    Discarded(Property),
    /// The episode is not counted, because it is unknown whether its last job has been added.
    JobInDoubt,
    /// The check has run out of steps while no job was unfinished.
    OutOfBudget,
    Inconclusive(Box<Verdict>),
    Error(Box<ExploreError>),
}

impl Halt {
    fn stopped(reason: String) -> Halt {
        Halt::Inconclusive(Box::new(Verdict::stopped(reason)))
    }
}

/// The state of a running *series*: a sequence of random tests (episodes) of workers that never
/// exit, each with a few jobs and at most one fault.
struct SeriesRun<'a> {
    run: &'a mut ActiveExploration,
    limits: &'a Limits,
    profile: &'a WorkerProfile,
    /// The undo mark of the state before any program has started, and the number of nodes that each
    /// trie of recorded behavior had then.
    initial: (GlobalMark, Vec<usize>),
    /// The server's time before any program has started, in microseconds.
    start_micros: i64,
    /// The number of times that the workers have been started from the setup.
    deployments: i64,
    deployment: Deployment,
    /// The plan of each episode since the workers last started from the setup, so that the run can
    /// be repeated. It is empty if the next episode must start from the setup.
    plans: Vec<Plan>,
    /// The number of episodes that have begun.
    begun: u64,
    /// See [`Plan::runs_once`].
    runs_once: bool,
    tally: Tally,
}

impl<'a> SeriesRun<'a> {
    fn new(
        run: &'a mut ActiveExploration,
        limits: &'a Limits,
        profile: &'a WorkerProfile,
    ) -> SeriesRun<'a> {
        let sizes = run.global.tries.iter().map(|trie| trie.len()).collect();
        let deployment = Deployment::new(&run.global);
        SeriesRun {
            initial: (run.global.mark(), sizes),
            start_micros: run.global.db.now_micros(),
            deployments: 0,
            // The first episode shows whether this is so.
            runs_once: deployment.producer.is_none(),
            deployment,
            plans: Vec::new(),
            begun: 0,
            tally: Tally::default(),
            run,
            limits,
            profile,
        }
    }

    fn programs(&self) -> impl Iterator<Item = &dyn LiveProgram> {
        let specs = self.run.specs.iter();
        specs.filter_map(|spec| spec.live.as_deref())
    }

    /// Runs the episodes of a series, and shrinks the counterexample if one fails. Returns the
    /// result, the steps of the counterexample that the report must show, and its episodes.
    fn run(
        mut self,
        series: Series,
        play: &mut Play<'_>,
    ) -> Result<(Exploration, KeySteps, Option<SavedEpisodes>), ExploreError> {
        if series.fault == Some(FaultKind::Shutdown) {
            // The written rows show which jobs a worker leaves claimed.
            self.run.global.config.trace_level = TraceLevel::Rows;
        }
        let halt = play(&mut self).err();
        if series.is_sweep && matches!(halt, Some(Halt::OutOfBudget)) {
            self.note_missing_solos();
        }
        if halt.is_none() {
            self.keep_repetition(series.fault)?;
        }
        let mut tally = std::mem::take(&mut self.tally);
        self.tally.handlers.clone_from(&tally.handlers);
        let has_violation = matches!(halt, Some(Halt::Failed(_)));
        let mut notes = Vec::from_iter(self.programs().flat_map(|p| p.notes(has_violation)));
        notes.extend(tally.discarded.as_ref().map(|property| {
            let text = format!(
                "some random runs (episodes) were not counted: they violated `{property}`, but \
                 possibly only because Rowlock had delayed the workers' timers by more than "
            );
            Note::assumption(text).setting(
                Setting::MaxDelay,
                " in order to skip a long wait; raise that limit to have them checked",
            )
        }));
        if tally.has_late_repetition {
            notes.push(Note::assumption(
                "a job was handled twice after Rowlock had let timers fire late, but not when that \
                 run was repeated with timers on time, so the repetition was attributed to the delay",
            ));
        }
        if tally.jobs_in_doubt > 0 {
            notes.push(Note::assumption(
                "some random runs (episodes) were not counted, because the SQL or command that \
                 adds a job failed during an injected fault, but had also committed changes, so \
                 the job may or may not have been added",
            ));
        }
        if has_violation {
            notes.extend(self.run.false_alarm_notes());
        } else {
            notes.append(&mut tally.backlog_gaps);
            if series.is_sweep && self.run.global.has_contract() {
                notes.extend(tally.unsignaled_handler_note());
            }
            if tally.relies_on_restart {
                notes.push(Note::assumption(
                    "a worker exited after an error, such as a lost connection, and Rowlock started \
                     it again; the result assumes that your deployment restarts it too",
                ));
            }
            notes.extend(self.run.pool_note());
            notes.extend(self.run.difference_notes());
            // The predicate locks depend on the plans; see the PostgreSQL manual, section 13.2.3.
            if tally.has_serialization_failure && self.run.global.db.dialect() == Dialect::Postgres
            {
                notes.push(Note::assumption(
                    "a worker got a serialization failure (40001); at SERIALIZABLE, the query plans \
                     for larger tables can make its other transactions fail too, which the episodes \
                     did not try, so make sure that it retries the one that finishes a job",
                ));
            }
        }
        let mut key_steps = KeySteps::default();
        let mut saved = None;
        let invalid_sql = tally.invalid_sql.as_ref().map(|(label, error)| {
            format!(
                "`{label}` continued after an error in its SQL, so some of its code may not have \
                 been checked: {}",
                error.message
            )
        });
        // An interrupt also ends the programs, which is not their fault.
        let leftover = self.programs().find_map(LiveProgram::leftover);
        let leftover = leftover.filter(|_| !interrupt::is_pending());
        // A job in doubt is no sign of late timers, so a higher maximum delay would not help.
        let punctual_episodes = tally.counts.episodes + tally.jobs_in_doubt;
        let mut counts = self.run.counts();
        let verdict = match halt {
            Some(Halt::Error(error)) => return Err(*error),
            Some(Halt::Failed(failure)) => {
                let allowance = Allowance::part(series.shrinking_steps);
                let plans = std::mem::take(&mut self.plans);
                let failure = match series.shrinking_steps {
                    0 => *failure,
                    _ => self.shrink(*failure, plans)?,
                };
                drop(allowance);
                let property = failure
                    .stall()
                    .map_or(failure.property.clone(), |_| Property::Stalled);
                tally.faults.row(failure.fault()).violated = Some(property);
                self.run.global.config.excused_jobs = failure.excused_jobs;
                self.run.global.undo_to(self.initial.0);
                let violation = self.run.counterexample(&failure.path)?;
                let episode = tally.counts.episodes;
                let story = story::tell(&self.run.global, &failure, &violation, series, episode);
                key_steps = story.steps;
                saved = Some(SavedEpisodes::of(&failure, series, episode, &self.tally));
                notes.splice(0..0, story.notes);
                notes.extend(invalid_sql.map(Note::coverage));
                violation.into()
            }
            Some(Halt::Inconclusive(verdict)) => *verdict,
            None | Some(Halt::Discarded(_) | Halt::JobInDoubt | Halt::OutOfBudget) => {
                match invalid_sql {
                    Some(text) => Verdict::Vacuous(VacuousReason::NotExercised(text)),
                    None if let Some(kind) = tally.suspected_fault => {
                        Verdict::stopped(solo::suspicion(kind))
                    }
                    None if tally.discarded.is_some() && 2 * punctual_episodes < self.begun => {
                        Verdict::stopped(
                            "most random runs (episodes) were not counted, because Rowlock had delayed \
                     the workers' timers by more than the maximum delay; raise `--max-delay` or \
                     `max_delay`, and allow at least one delay",
                        )
                    }
                    None => Verdict::Incomplete(IncompleteReason::NoViolation(
                        "no violation".to_owned(),
                    )),
                }
            }
        };
        // A later series adds nothing to what the sweep has shown about deadlines.
        if verdict.is_clean_sample()
            && series.is_sweep
            && let Some(micros) = tally.idle_micros
        {
            self.profile.note_idle_time(micros);
        }
        self.run.global.undo_to(self.initial.0);
        let mut live = tally.counts;
        live.occurred = self.occurred().collect();
        live.queries = self.run.property_facts(&tally.statements.sent).queries;
        let committed = self.run.query_coverage(&tally.statements.committed);
        for (at, property) in self.run.checks.properties.iter().enumerate() {
            // The jobs may arrive only later, so the initial state does not show whether an end
            // condition needs work.
            live.queries[at].needs_work |= tally.unmet.contains(&property.name);
            live.has_checked_commit |= property.kind == PropertyKind::Never
                && !committed[at].tables.is_empty()
                && committed[at].may_be_written;
        }
        counts.transitions = tally.steps;
        counts.program_runs = self.programs().map(LiveProgram::runs).sum();
        counts.live = Some(Box::new(live));
        let mut found = Exploration::new(verdict, self.run.scope.clone());
        found.counts = counts;
        found.notes = notes;
        found.faults = tally.faults;
        found.add_leftovers(leftover);
        Ok((found, key_steps, saved))
    }

    /// Returns the names of the `sometimes` properties that have occurred.
    fn occurred(&self) -> impl Iterator<Item = String> {
        let ActiveExploration { checks, global, .. } = &*self.run;
        let queries = checks.properties.iter().zip(&checks.occurred);
        let queries =
            queries.filter(|(p, occurred)| p.kind == PropertyKind::Sometimes && **occurred);
        let monitors = global.monitors.iter().zip(&global.findings.occurred);
        let monitors = monitors.filter(|(_, occurred)| **occurred);
        let names = queries.map(|(property, _)| property.name.clone());
        names.chain(monitors.map(|(monitor, _)| monitor.name().to_owned()))
    }

    /// Runs the episodes of a series, and returns an error for the first one that fails or cannot
    /// finish.
    ///
    /// One episode lets the workers run for more than a simulated day. If a process adds the jobs, it
    /// follows all faults except [those that end a run](Self::sweep_new_runs), and reveals their late effects. Otherwise it
    /// is the first, which finds all the statements and events at which later faults can be injected.
    fn run_episodes(&mut self, series: Series, progress: &mut OnProgress<'_>) -> Result<(), Halt> {
        let end = work::spent().saturating_add(series.steps);
        let sampler = &mut Sampler::new(series.seed, series.number.into());
        let has_producer = self.deployment.producer.is_some();
        let is_first = series.is_sweep && series.fault.is_none();
        let faultless = |sampler: &mut Sampler, jobs, settling| Plan {
            settling,
            ..Plan::orderly(sampler, jobs, None)
        };
        if has_producer {
            self.play(Plan::orderly(sampler, 1, None), progress)?;
            if self.profile.places.get().is_none() {
                // A later fault cannot hit a statement or event that occurs only at startup.
                self.tally.places = Places::default();
                // A worker may send one statement for a single job, and another for a batch.
                self.play(faultless(sampler, 1, 0), progress)?;
                self.play(faultless(sampler, sweep::BATCH_JOBS, SETTLING), progress)?;
            }
            let places = self
                .profile
                .places
                .get_or_init(|| self.tally.places.clone());
            self.tally.places.clone_from(places);
            let handlers = self
                .profile
                .handlers
                .get_or_init(|| self.tally.handlers.clone());
            self.tally.handlers.extend(handlers);
            if is_first {
                // A worker that listens for notifications has so far found only one job at a time.
                let mut batch = faultless(sampler, sweep::BATCH_JOBS, 0);
                batch.arrivals.fill(Arrival::Together);
                self.play(batch, progress)?;
            }
        } else {
            self.play(faultless(sampler, 0, FINAL_SETTLING), progress)?;
            let mut processes = self.run.global.state.processes.iter();
            self.runs_once = processes.all(|process| process.phase != Phase::Running);
        }
        let mut swept = None;
        match series.fault {
            Some(kind) if series.is_sweep => {
                let longest = max_length(kind, &self.run.bounds);
                let mut sweep = Sweep::new(kind, &self.tally.places, longest, has_producer);
                self.sweep(&mut sweep, kind, end, sampler, progress)?;
                swept = Some((sweep, kind, end.saturating_sub(work::spent())));
            }
            kind => {
                for _ in (0..RANDOM_EPISODES).take_while(|_| work::spent() < end) {
                    let places = self.tally.places.all();
                    let plan = Plan::draw(sampler, kind, &self.run.bounds, places, has_producer);
                    self.play(plan, progress)?;
                }
            }
        }
        if series.fault.is_none() && self.run.global.has_contract() {
            self.race_for_jobs(series.steps / 2, sampler, progress)?;
        }
        if has_producer {
            let last = Plan {
                awaits_repetition: series.is_sweep,
                // A whole day of a busy worker would leave no steps for the later kinds of faults.
                settling_steps: series
                    .fault
                    .map(|_| FINAL_STEPS_MIN.clamp(series.steps / 2, series.steps)),
                ..faultless(sampler, 1, FINAL_SETTLING)
            };
            let result = self.play(last, progress);
            if let Some((mut sweep, kind, steps)) = swept
                && matches!(result, Ok(()) | Err(Halt::OutOfBudget))
            {
                // If no steps are left, this only records that the points are not covered.
                let end = result
                    .as_ref()
                    .map_or(0, |()| work::spent().saturating_add(steps));
                self.sweep_new_runs(&mut sweep, kind, end, sampler, progress)?;
            }
            result?;
        }
        self.test_workers_alone()?;
        if is_first && self.run.global.has_contract() {
            self.test_backlog(series.steps, sampler)?;
        }
        Ok(())
    }

    /// Spends `steps` on short episodes without a fault, in each of which the workers wake up together
    /// and compete for one job. The contract excuses a double claim in an episode with a fault, so
    /// the other series rarely report one.
    fn race_for_jobs(
        &mut self,
        steps: u64,
        sampler: &mut Sampler,
        progress: &mut OnProgress<'_>,
    ) -> Result<(), Halt> {
        let end = work::spent().saturating_add(steps);
        for number in (0..4 * RANDOM_EPISODES).take_while(|_| work::spent() < end) {
            // Only a repeated job counts once timers were later than the bounds allow, so the first half
            // of the episodes stays within them.
            let is_strict = number < 2 * RANDOM_EPISODES && work::spent() < end - steps / 2;
            let limit = if is_strict {
                allowed_lateness(&self.run.bounds)
            } else {
                i64::MAX
            };
            let plan = Plan {
                is_disorderly: true,
                is_race: true,
                gathering: limit.min(RACE_GATHERING),
                settling: 0,
                ..Plan::orderly(sampler, 1, None)
            };
            self.play(plan, progress)?;
        }
        Ok(())
    }

    /// Continues a [sweep](Self::sweep) with the faults that end the current run, and that must therefore
    /// follow its longest episode. They are the late starts and the failing queries.
    fn sweep_new_runs(
        &mut self,
        sweep: &mut Sweep,
        kind: FaultKind,
        end: u64,
        sampler: &mut Sampler,
        progress: &mut OnProgress<'_>,
    ) -> Result<(), Halt> {
        if let Some(place) = self.place_for_late_start(kind) {
            sweep.add_late_starts(kind, place, &self.run.bounds);
            self.sweep(sweep, kind, end, sampler, progress)?;
        }
        sweep.add_failing_queries(kind, &self.tally.places);
        if sweep.upcoming().is_some() && work::spent() < end {
            self.test_workers_alone()?;
            self.keep_repetition(Some(kind))
                .map_err(|error| Halt::Error(Box::new(error)))?;
            self.plans.clear();
        }
        self.sweep(sweep, kind, end, sampler, progress)
    }

    /// Returns the acknowledgment of a job, if the row of `kind` would so far say that a job is handled
    /// once, and the program has a second instance that can [start late](Sweep::add_late_starts).
    fn place_for_late_start(&mut self, kind: FaultKind) -> Option<Place> {
        let global = &self.run.global;
        let is_once =
            global.has_contract() && self.tally.faults.row(Some(kind)).repetition.is_none();
        let place = sweep::acknowledgment(self.profile.places.get()?.all())?;
        let instances = global
            .config
            .actors
            .iter()
            .filter(|actor| actor.trie == place.program);
        (is_once && instances.count() > 1).then_some(place)
    }

    /// Injects the remaining faults of `sweep`, which are of `kind`. Once one has struck, no episode
    /// begins after the count of steps has reached `end`.
    fn sweep(
        &mut self,
        sweep: &mut Sweep,
        kind: FaultKind,
        end: u64,
        sampler: &mut Sampler,
        progress: &mut OnProgress<'_>,
    ) -> Result<(), Halt> {
        let has_producer = self.deployment.producer.is_some();
        let mut result = Ok(());
        while let Some(fault) = sweep.upcoming()
            && result.is_ok()
            && (work::spent() < end || !self.tally.faults.row(Some(kind)).is_checked())
        {
            let jobs = usize::from(has_producer) * sweep.jobs_for(fault);
            let mut plan = Plan::orderly(sampler, jobs, Some(fault));
            let has_late_start = plan.has_late_start();
            if has_late_start {
                plan.settling = SETTLING;
            }
            let start = work::spent();
            result = self.play(plan, progress);
            if result.is_ok() && self.deployment.has_doubtful_recovery {
                result = Err(Halt::stopped(format!(
                    "a job may be stuck after {}: it went on only after Rowlock had delayed \
                     the workers' periodic writes, such as heartbeats; check that your queue also \
                     takes a job back from a worker that is alive, and then remove `{kind}` from the faults",
                    kind.with_article()
                )));
            }
            if matches!(result, Ok(()) | Err(Halt::Failed(_))) {
                sweep.record(self.tally.strike);
            }
            // The next late start would discard the run that is to be the example of the repetition.
            if has_late_start && self.deployment.first_repetition.is_some() {
                sweep.finish();
            }
            if sweep.needs_solos_after(fault) {
                result = result.and_then(|()| self.test_workers_alone());
            }
            sweep.record_cost(work::spent() - start);
        }
        let row = self.tally.faults.row(Some(kind));
        (row.points_hit, row.points) = sweep.coverage();
        self.tally.counts.missing_steps = sweep.missing_steps();
        result
    }

    /// Runs the next episode of the series, and counts it in the row of its fault.
    fn play(&mut self, mut plan: Plan, progress: &mut OnProgress<'_>) -> Result<(), Halt> {
        let Deployment {
            producer,
            exceeds_bounds,
            ..
        } = self.deployment;
        let moment = plan.fault.and_then(|fault| fault.injection.moment());
        if self.plans.is_empty()
            || producer.is_none()
            || (exceeds_bounds && !plan.is_race)
            || moment == Some(Moment::Starting)
            || plan.has_late_start()
        {
            self.test_workers_alone()?;
            self.forget();
            self.deploy()?;
            self.plans.clear();
        }
        plan.runs_once = self.runs_once;
        plan.awaits_listeners = true;
        plan.is_punctual = self.plans.last().is_some_and(|last| last.is_punctual);
        self.begun += 1;
        let mut result = self.episode(&plan);
        if plan.settling == FINAL_SETTLING && self.deployment.first_repetition.is_none() {
            // A discarded episode has shown nothing about any deadline.
            self.tally.idle_micros = result
                .as_ref()
                .map_or(Some(0), |()| self.deployment.idle_micros);
        }
        let struck = plan.fault.filter(|_| self.tally.strike == Strike::Hit);
        self.plans.push(plan);
        if let Err(Halt::Failed(failure)) = result {
            result = self.repeat_on_time(failure);
        }
        if matches!(result, Ok(()) | Err(Halt::Failed(_))) {
            self.tally.counts.episodes += 1;
            self.tally
                .faults
                .row(struck.map(|fault| fault.injection.kind()))
                .episodes += 1;
        } else {
            self.tally.strike = Strike::Discarded;
            self.plans.clear();
        }
        match result {
            Err(Halt::Discarded(property)) => self.tally.discarded = Some(property),
            Err(Halt::JobInDoubt) => self.tally.jobs_in_doubt += 1,
            result => result?,
        }
        let report = Progress {
            transitions: self.tally.steps,
            executions: self.begun,
            ..Progress::default()
        };
        let reason = report.report(self.limits.memory_bytes, progress);
        reason.map_or(Ok(()), |reason| Err(Halt::stopped(reason)))
    }

    /// Returns `failure`, unless a job was handled again after late timers. Such a run is repeated with
    /// timers that fire on time. If it then passes, the repetition is attributed to a delay.
    ///
    /// The two runs take the same steps at least until a worker first writes or reports an event in
    /// the episode that has added the repeated job. A run that differed from its start would usually
    /// pass merely because it misses a rare race.
    fn repeat_on_time(&mut self, failure: Box<Failure>) -> Result<(), Halt> {
        let mut plans = failure.deployment.plans.clone();
        if !failure
            .delayed_job
            .is_some_and(|job| plan::make_punctual(&mut plans, job))
        {
            return Err(Halt::Failed(failure));
        }
        self.forget();
        self.deployments = failure.deployment.number;
        let result = self.rerun(&plans);
        self.plans = plans;
        if let Err(Halt::Failed(other)) = result {
            // This may be the repetition of an earlier job, whose timers are still late.
            return self.repeat_on_time(other);
        }
        if matches!(result, Err(Halt::OutOfBudget | Halt::Inconclusive(_))) && work::is_exhausted()
        {
            let reason = "a job was handled twice after Rowlock had let timers fire late, and the \
                          budget has run out before it was known whether that also happens with \
                          timers on time; raise the budget, or let the workers poll less often";
            return Err(Halt::stopped(reason.to_owned()));
        }
        self.tally.has_late_repetition |= result.is_ok();
        if result.is_ok() && max_delay(&self.run.bounds) > 0 {
            let row = self.tally.faults.row(Some(FaultKind::Delay));
            row.add_repetition(Repetition::default());
        }
        result
    }

    /// Keeps the current run up to its first tolerated repetition, if it has one, as the example for
    /// the row of `fault`. The run cannot be continued afterward.
    fn keep_repetition(&mut self, fault: Option<FaultKind>) -> Result<(), ExploreError> {
        let Some(steps) = self.deployment.first_repetition.take() else {
            return Ok(());
        };
        let path = self.run.global.state.path[..steps].to_vec();
        self.run.global.undo_to(self.initial.0);
        self.run.global.config.excused_jobs = 0;
        let mut example = self.run.counterexample(&path)?;
        let injected = self.deployment.injected_faults.iter();
        let last_fault = injected.map(|fault| fault.after.unwrap_or(fault.step));
        example
            .relevant_events
            .extend(last_fault.filter(|at| *at < steps).max());
        story::highlight(&mut example, &KeySteps::default());
        self.tally.faults.row(fault).add_repetition(Repetition {
            pause_ms: None,
            example: Some(Box::new(example)),
        });
        Ok(())
    }

    /// Restores the state after the setup, stops the programs, and discards their recorded
    /// behavior.
    fn forget(&mut self) {
        self.run.global.undo_to(self.initial.0);
        for (trie, size) in self.run.global.tries.iter_mut().zip(&self.initial.1) {
            trie.truncate(*size);
        }
        self.programs().for_each(LiveProgram::forget);
    }

    /// Restores the state after the setup, so that the workers start again. The clock begins a
    /// little later each time.
    fn deploy(&mut self) -> Result<(), Halt> {
        let global = &mut self.run.global;
        global.undo_to(self.initial.0);
        // The replay of an example switches this off.
        global.config.recording = true;
        self.deployment = Deployment::new(global);
        self.deployment.number = self.deployments;
        self.tally.statements.retain_open(|_| false);
        let mut started = self.run.checks.check_state(global);
        if self.deployments > 0 {
            started = started
                .and_then(|()| global.apply(Choice::Advance(self.deployments * START_OFFSET)));
        }
        self.deployments += 1;
        started.map_err(|abort| self.halt(abort))
    }

    fn episode(&mut self, plan: &Plan) -> Result<(), Halt> {
        let ActiveExploration {
            global,
            checks,
            bounds,
            ..
        } = &mut *self.run;
        self.deployment.plans.push(plan.clone());
        let known = (&mut self.deployment, &mut self.tally);
        let episode = Episode::new((global, checks), known, bounds, plan);
        let stopped = |reason: String| Err(Halt::stopped(reason));
        match episode.run(self.limits.depth as usize) {
            Ok(Outcome::Done) => Ok(()),
            Ok(Outcome::Lost(quiet, property))
                if (quiet.exceeds_bounds && plan.solo.is_none()) || plan.backlog_age.is_some() =>
            {
                Err(Halt::Discarded(property))
            }
            Ok(Outcome::Lost(quiet, property)) => {
                let mut failure = self.failure(property);
                failure.path.truncate(quiet.steps);
                failure.wait_micros = Some(failure.end_micros - quiet.micros);
                failure.end_micros = quiet.micros;
                failure.deployment.lateness = quiet.lateness;
                Err(Halt::Failed(failure))
            }
            // If no limit was reached, this reason is empty, and `run` reports the program's own
            // reason instead.
            Ok(Outcome::CutOff) => stopped(interrupt::description().unwrap_or_default()),
            Ok(Outcome::JobInDoubt) => Err(Halt::JobInDoubt),
            Ok(Outcome::OutOfBudget(None)) => Err(Halt::OutOfBudget),
            Ok(Outcome::OutOfBudget(Some(property))) => stopped(format!(
                "the budget has run out while `{property}` was not yet satisfied, so a job may \
                 have been lost; raise the budget to find out"
            )),
            Ok(Outcome::Blocked) => stopped(
                "the SQL or command that adds a job does not finish; check whether it waits for \
                 a lock, or never commits the job"
                    .to_owned(),
            ),
            Ok(Outcome::TooLong) => stopped(format!(
                "a random run of the workers did not end within the depth limit of {} steps; \
                 check whether a worker retries without end or polls without sleeping, or else \
                 raise `--max-depth`",
                self.limits.depth
            )),
            Err(PathAbort::Violation { property, .. })
                if self.deployment.exceeds_bounds
                    && !property.is_stated_as(ONLY_A_FAULT_REPEATS) =>
            {
                Err(Halt::Discarded(property))
            }
            Err(abort) => Err(self.halt(abort)),
        }
    }

    fn failure(&mut self, property: Property) -> Box<Failure> {
        let repeated = self.run.global.findings.repeated_job.take();
        let delayed_job = repeated.filter(|job| {
            property.is_stated_as(ONLY_A_FAULT_REPEATS) && *job <= self.deployment.delayed_jobs
        });
        Box::new(Failure {
            property,
            path: self.run.global.state.path.clone(),
            deployment: std::mem::take(&mut self.deployment),
            end_micros: self.run.global.db.now_micros(),
            wait_micros: None,
            needs_fault: false,
            excused_jobs: self.run.global.config.excused_jobs,
            delayed_job,
        })
    }

    fn halt(&mut self, abort: PathAbort) -> Halt {
        match abort {
            PathAbort::Violation { property, .. } => Halt::Failed(self.failure(property)),
            PathAbort::Unsupported(what) => {
                Halt::Inconclusive(Box::new(Verdict::Unsupported(Box::new(what))))
            }
            PathAbort::Error(ExploreError::Interrupted(limit)) => Halt::stopped(limit),
            PathAbort::Error(error) => Halt::Error(Box::new(error)),
        }
    }

    /// Simplifies the failing run `found`, whose episodes have these `plans`. It tries the last
    /// episode without its fault, then runs with fewer episodes and jobs, and finally a shorter
    /// pause, outage or wait of a backlog. A simpler run is accepted only if it violates the same
    /// property. Returns `found` if none does.
    fn shrink(
        &mut self,
        mut found: Failure,
        mut plans: Vec<Plan>,
    ) -> Result<Failure, ExploreError> {
        if found.stall().is_some() || found.is_lost_in_idle_outage() {
            return Ok(self.shrink_stall(found));
        }
        // The pauses and the earlier episodes may have mattered only because they let time pass, so
        // the simpler run waits twice as long as the original one took.
        let elapsed = (2 * (found.end_micros - self.start_micros)).min(FINAL_SETTLING);
        let mut needs_fault = false;
        if let Some(last) = plans
            .last()
            .filter(|_| !found.deployment.injected_faults.is_empty())
        {
            let faultless = vec![Plan {
                fault: None,
                settling: last.settling.max(elapsed),
                settling_steps: None,
                ..last.clone()
            }];
            match self.rerun(&faultless) {
                Ok(()) => needs_fault = true,
                Err(Halt::Failed(other)) if other.property == found.property => return Ok(*other),
                Err(Halt::Error(error)) if matches!(*error, ExploreError::Internal(_)) => {
                    return Err(*error);
                }
                Err(_) => {}
            }
        }
        let injected = found.deployment.injected_faults.last();
        // The effect of a fault can show in a later episode.
        let settling = injected.map_or(elapsed, |injected| {
            2 * (found.end_micros - injected.period.0)
        });
        let fault = injected.map(|injected| injected.fault);
        for tried in simpler_runs(&plans, fault, settling.min(FINAL_SETTLING)) {
            let other = self.failure_of(&tried, &found.property)?;
            if let Some(other) =
                other.filter(|o| plans.len() == 1 || o.path.len() < found.path.len())
            {
                (found, plans) = (other, tried);
                break;
            }
        }
        let injected = found.deployment.injected_faults.last();
        if let Some(length) =
            injected.and_then(|injected| injected.shorter_length(found.end_micros))
            && let Some(fault) = plans.iter_mut().rev().find_map(|plan| plan.fault.as_mut())
        {
            fault.length = length;
            found = self.failure_of(&plans, &found.property)?.unwrap_or(found);
        }
        if let Some(at) = plans.iter().rposition(|plan| plan.fault.is_some()) {
            let has_late_start = plans[at].has_late_start();
            let fault = plans[at]
                .fault
                .filter(|fault| has_late_start || fault.injection.kind() == FaultKind::Outage);
            for shorter in fault.into_iter().flat_map(plan::Fault::shortened) {
                plans[at].fault = Some(shorter);
                if let Some(other) = self.failure_of(&plans, &found.property)? {
                    found = other;
                    break;
                }
            }
        }
        if found.deployment.backlog_age() > 0 {
            for age in [0].into_iter().chain(CONFIRMABLE_WAITS) {
                plans[0].backlog_age = Some(age);
                let other = self.failure_of(&plans, &found.property)?;
                if let Some(other) = other.filter(|other| other.delayed_job.is_none()) {
                    found = other;
                    break;
                }
            }
        }
        found.needs_fault = needs_fault;
        Ok(found)
    }

    /// Restores the database to its state after the setup, restarts the workers, and runs one
    /// episode (a few jobs and at most one fault) for each of `plans`.
    fn rerun(&mut self, plans: &[Plan]) -> Result<(), Halt> {
        // The time may have run out while a program was running.
        if interrupt::poll_now().is_err() {
            let limit = interrupt::description().unwrap_or_default();
            return Err(Halt::stopped(limit));
        }
        self.deploy()?;
        plans.iter().try_for_each(|plan| self.episode(plan))
    }

    /// Restarts the workers from the state after the setup, and runs the jobs and faults that
    /// `plans` describe. Returns that run if it violates `property`.
    fn failure_of(
        &mut self,
        plans: &[Plan],
        property: &Property,
    ) -> Result<Option<Failure>, ExploreError> {
        match self.rerun(plans) {
            Err(Halt::Failed(found)) if found.property == *property => Ok(Some(*found)),
            Err(Halt::Error(error)) if matches!(*error, ExploreError::Internal(_)) => Err(*error),
            _ => Ok(None),
        }
    }
}

/// Returns simpler variants of a failing run, the simplest first. A run is given as the plans of
/// its episodes, and `plans` is the original one. `fault` is the last fault that was injected in
/// it.
///
/// The variants that consist of a single episode use that fault, and let the workers continue for
/// at least `settling` microseconds after the last job.
fn simpler_runs(plans: &[Plan], fault: Option<plan::Fault>, settling: i64) -> Vec<Vec<Plan>> {
    let Some((last, earlier)) = plans.split_last() else {
        return Vec::new();
    };
    let alone = Plan {
        fault,
        settling: last.settling.max(settling),
        settling_steps: None,
        ..last.clone()
    };
    let mut runs = Vec::new();
    let orderly = Plan {
        is_disorderly: false,
        is_race: false,
        arrivals: Vec::from_iter(last.arrivals.first().map(|_| Arrival::After(0))),
        fault: fault.map(|fault| plan::Fault { passes: 0, ..fault }),
        ..alone.clone()
    };
    let reseeded = |plan: &Plan, nth: u64| {
        let seed = plan.seed.wrapping_add(nth);
        vec![Plan {
            seed,
            ..plan.clone()
        }]
    };
    if last.is_disorderly || last.arrivals.len() > 1 || !earlier.is_empty() {
        runs.extend([0, 1].map(|nth| reseeded(&orderly, nth)));
    }
    if !earlier.is_empty() {
        runs.extend([0, 1].map(|nth| reseeded(&alone, nth)));
    }
    let counts = EARLIER_EPISODES.into_iter().filter(|n| *n < earlier.len());
    runs.extend(counts.map(|count| plans[earlier.len() - count..].to_vec()));
    runs
}
