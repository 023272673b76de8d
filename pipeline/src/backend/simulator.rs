//! The backend that searches on a simulated server. It backtracks by undoing steps instead of
//! starting each run again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rowlock_embedded::internals::with_default_mode;
use rowlock_engine::limits;
use rowlock_episodes::SavedEpisodes;
use rowlock_explorer::{
    CommittedState, Explorer, Monitor, MonitorResult, Observation, ObservationKind, ProcessSpec,
};
use rowlock_model::Row;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::rewrite::{Rewrite, Rewriter};
use rowlock_model::work::{self, Allowance};
use rowlock_oracle::{
    Departure, KnownTurn, Participant, SerialOutcomes, TurnResult, describe_unwritten,
};
use rowlock_real::proxy::Errors;
use rowlock_reports::real::ConfirmationReport;
use rowlock_reports::scan::Reason;
use rowlock_scenarios::scenario::{Expectation, Process};
use rowlock_wire::explore::Seeds;

use super::worker_trials::WorkerTrials;
use super::{
    Backend, ErrorRules, SearchContext, SearchOptions, Trial, TrialLimits, Trials, further_delays,
    is_of_workers,
};
use crate::database::simulator;
use crate::report::Diagnostic;
use crate::run::check::remember_secrets;
use crate::run::servers::{REAL_WAIT_MAX, Servers, TimeLimit, expected_wait, target_for};
use crate::run::suite::{self, OnViolation, SelectedCase};
use crate::run::{Attempt, Case, CaseOutcome, ExploreOptions, Failure, attempt};
use crate::saved_order::Finder;
use crate::simulation::listener::{Listener, Stage};
use crate::simulation::meter;
use crate::simulation::next::calls_for_clock_advance;
use crate::simulation::programs::{Loaded, load as load_programs};
use crate::{
    BoxedEngine, DbError, ErrorClass, Exploration, IncompleteReason, Limits, Progress,
    VacuousReason, Value, Verdict, Violation, supervise,
};

/// All searches for fixes together may start programs `RUNS.0 + RUNS.1 * n` times, where `n` is the
/// number of program starts in the search that found the violation.
const RUNS: (u64, u64) = (128, 3);

/// The simulator backend, with the case to search on it. Its search always covers all orders of
/// statements, even if the options ask for fewer.
pub(crate) struct Simulator<'a> {
    context: SearchContext<'a>,
    /// The results that the requests had in their test, such as their statuses, if the case comes
    /// from a scan. The requests must have the same results when they run one after another here.
    known_turns: &'a [KnownTurn],
    /// Whether the last search was abandoned because a request behaved differently than in the test
    /// that it was recorded from, for example by getting another status.
    has_departed: bool,
    /// What each process did in the serial runs that were compared with `known_turns`.
    serial_participants: Vec<Participant>,
    /// The number of program starts in the last search. `trial_runs` counts those in the searches
    /// for fixes since then.
    search_runs: u64,
    trial_runs: Rc<Cell<u64>>,
    /// The receiver of the first violation after which the check continues.
    on_violation: &'a OnViolation<'a>,
    has_reported: Cell<bool>,
    /// The case with its producer, if the searched case has only [the first job](Case::with_first_job).
    /// The trials of fixes need it for their episodes.
    pub(crate) with_producer: Option<&'a Case>,
    /// The stage that has found the violation of the case, if it has one.
    pub(crate) finder: Option<Finder>,
}

impl<'a> Simulator<'a> {
    pub(crate) fn new(context: SearchContext<'a>, known_turns: &'a [KnownTurn]) -> Simulator<'a> {
        Simulator {
            context,
            known_turns,
            has_departed: false,
            serial_participants: Vec::new(),
            search_runs: 0,
            trial_runs: Rc::default(),
            on_violation: &|_, _| {},
            has_reported: Cell::new(false),
            with_producer: None,
            finder: None,
        }
    }

    /// Passes an unexpected violation to `on_violation` at once if the search continues after it.
    pub(crate) fn reporting_to(self, on_violation: &'a OnViolation<'a>) -> Simulator<'a> {
        Simulator {
            on_violation,
            ..self
        }
    }

    /// Returns how often a program has been started for the last search and its fixes.
    pub(crate) fn program_runs(&self) -> u64 {
        self.search_runs + self.trial_runs.get()
    }

    /// Runs the requests one after another, and compares their results with those recorded in the
    /// test. Returns the most serious difference with a description, such as another status or a
    /// missing write.
    ///
    /// Returns `None` if there is no difference, and also if these runs fail. The search that
    /// follows then reports the reason.
    fn departure(&mut self, trials: &mut SimulatorTrials<'_>) -> Option<(Departure, String)> {
        if self.known_turns.is_empty() {
            return None;
        }
        let log = Arc::new(StatementLog::default());
        let trial = Trial {
            case: self.context.checked_case(),
            rewriter: log.clone(),
            setup: None,
            tolerated: &[],
            errors: ErrorRules::default(),
            wants_trace: false,
        };
        let (serial, _) = trials.serial_runs(&trial)?;
        let (runs, _) = serial.runs?;
        self.serial_participants = runs.into_iter().flat_map(|run| run.processes).collect();
        let statements = log.0.lock().unwrap_or_else(PoisonError::into_inner);
        let of_turn = |turn: &KnownTurn| {
            let process = &trial.case.processes[turn.process];
            let all = self.serial_participants.iter();
            let results = all
                .filter(|peer| peer.group == process.group)
                .map(|peer| TurnResult {
                    status: peer.answers.iter().find_map(|answer| answer.http_status),
                    has_written: peer.writes > 0,
                });
            let statements = statements.iter().map(String::as_str);
            let departure =
                turn.departure(&Vec::from_iter(results), statements, trial.case.database)?;
            let title = process
                .http_requests()
                .first()
                .map_or("", |request| &request.title);
            let status = turn.status;
            let description = match &departure {
                Departure::Status if rowlock_model::http::is_call(title) => {
                    format!("{title} ended differently on the simulator than in the test")
                }
                Departure::Status => {
                    format!("{title} got status {status} in the test, but not on the simulator")
                }
                Departure::NoWrite => {
                    format!("{title} sent a write in the test, but changed no row on the simulator")
                }
                Departure::Unwritten(verb, table) => describe_unwritten(title, *verb, table),
            };
            Some((departure, description))
        };
        self.known_turns.iter().filter_map(of_turn).min()
    }

    /// Abandons the search because a request behaved differently than in its test, so that its runs
    /// would say nothing about the application. Returns an `Invalid` outcome with `departure` as
    /// its message.
    fn give_up(&mut self, departure: String) -> Attempt {
        self.has_departed = true;
        let file = &*self.context.selected.named.file;
        CaseOutcome::Invalid(Diagnostic::file(file, departure)).into()
    }
}

impl Listener for Simulator<'_> {
    fn stage(&self, stage: Stage) {
        self.context.progress.stage(Some(stage));
    }

    fn interim(&self, result: &Attempt) {
        let SearchContext {
            selected, config, ..
        } = self.context;
        let Some(mut found) = result.found().cloned() else {
            return;
        };
        config.take_accepted(selected.case, &mut found);
        // A resumed search can still withdraw a violation of `no race`, with other random seeds. A control
        // can withdraw any violation that follows an early timer.
        if let Verdict::Violated(violation) = &found.verdict
            && rowlock_program::driver::patience::early_timers() == 0
            && violation.property != rowlock_model::Guarantee::NoRace
            && selected.case.expect == Expectation::Holds
            && !self.has_reported.replace(true)
        {
            remember_secrets(selected, &found);
            (self.on_violation)(&selected.named, violation);
        }
    }
}

impl Backend for Simulator<'_> {
    fn name(&self) -> String {
        format!("simulated {}", self.context.selected.case.version)
    }

    fn search(&mut self, options: &SearchOptions) -> Result<Attempt, Failure> {
        let SearchContext {
            selected,
            config,
            progress: observer,
        } = self.context;
        let mut explore = suite::mode(config, selected);
        explore.limits.time_ms = options.time_left_ms(Duration::ZERO);
        explore.keeps_going = options.keeps_going;
        self.has_departed = false;
        let mut serial = explore.clone();
        serial.programs.deadline = (explore.limits.time_ms > 0)
            .then(|| limits::now() + Duration::from_millis(explore.limits.time_ms));
        let mut trials = SimulatorTrials::new(self.context, serial, u64::MAX);
        let departure = self.departure(&mut trials);
        self.search_runs = trials.seeds.runs();
        if let Some((Departure::Status, reason)) = departure {
            return Ok(self.give_up(reason));
        }
        let start = Instant::now();
        let _ctrl_c = supervise::watch_ctrl_c();
        // Report once right away. A search that spends its time running programs can take minutes
        // to reach its first progress report.
        observer.update(&selected.named, &Progress::default(), Duration::ZERO);
        let on_progress = &mut |progress: &Progress| {
            rowlock_program::gauge::publish();
            observer.update(&selected.named, progress, start.elapsed());
            ControlFlow::Continue(())
        };
        let SelectedCase {
            scenario,
            case,
            is_imported,
            ..
        } = *selected;
        // Continue with the recorded program runs from the comparison above, so that they need not
        // be repeated.
        let prepared = trials.loaded.map(|loaded| (loaded, trials.seeds));
        let mut attempt = attempt(
            scenario,
            case,
            is_imported,
            &explore,
            prepared,
            self,
            on_progress,
        );
        observer.stage(None);
        let CaseOutcome::Done(found, _) = &mut attempt.outcome else {
            return Ok(attempt);
        };
        self.search_runs = found.counts.program_runs;
        let violations = found.take_violations();
        // A request that no longer reaches the database has no serial runs to compare with its test.
        let mut leftovers = found.leftovers.iter();
        let unexercised = leftovers.find(|leftover| leftover.kind == LeftoverKind::Unexercised);
        if let Some(reason) = unexercised.and_then(Leftover::reason)
            && self.known_turns.iter().any(|turn| turn.writes)
            && violations.is_empty()
        {
            return Ok(self.give_up(format!("unlike in the test, {reason}")));
        }
        // A request that sent a write in its test may have changed no row here. That write may have
        // matched no row in the test either, so any violations are still reported.
        match found.verdict {
            Verdict::Holds
            | Verdict::Vacuous(
                VacuousReason::NoContention
                | VacuousReason::NoRowWritten
                | VacuousReason::NoEvent(_)
                | VacuousReason::Unwritten(_),
            ) => match departure {
                Some((Departure::NoWrite, reason)) if violations.is_empty() => {
                    return Ok(self.give_up(reason));
                }
                Some((_, reason)) => {
                    found.verdict = Verdict::Incomplete(IncompleteReason::Program(reason));
                }
                None => {}
            },
            _ => {}
        }
        found.add_violations(violations);
        Ok(attempt)
    }

    fn reason(&self, problem: &Diagnostic) -> Reason {
        if self.has_departed {
            return Reason::Departed(problem.title.clone());
        }
        let line = problem.title.lines().next().unwrap_or_default();
        Reason::Simulator(format!("on the simulator, {line}"))
    }

    fn serial_participants(&self) -> Vec<Participant> {
        self.serial_participants.clone()
    }

    fn confirm(
        &mut self,
        violation: &Violation,
        spent: Duration,
        servers: &mut Servers,
    ) -> Result<Option<ConfirmationReport>, Failure> {
        let config = self.context.config;
        if !config.confirm {
            return Ok(None);
        }
        let case = self.context.checked_case();
        let case = case.with_workers_of(&violation.schedule);
        let mut activity = format!("confirming a violation on {}", case.database);
        let wait = expected_wait(&case, violation, &target_for(&case, None)?);
        if (Duration::from_secs(1)..=REAL_WAIT_MAX).contains(&wait) {
            activity += &format!(", which waits for up to {} s of real time", wait.as_secs());
        }
        self.context.progress.announce(&activity);
        let selected = SelectedCase {
            case: &case,
            ..self.context.selected.clone()
        };
        let seed = selected.named.seed.unwrap_or(config.explore.program_seed);
        let total = Duration::from_millis(config.explore.limits.time_ms);
        let time = TimeLimit { total, spent };
        // The confirmation enforces the time limit itself, so that the time to start the server
        // does not count.
        let untimed = Limits {
            time_ms: 0,
            ..config.explore.limits
        };
        let confirm = || servers.confirm(&selected, violation, seed, config.sandbox, time);
        let (report, outcomes) = supervise::run(&untimed, confirm).flatten()?;
        config.html.add_confirmation(&report, &outcomes);
        Ok(Some(report))
    }

    fn simulated_episodes(&self) -> Option<&SavedEpisodes> {
        let replayed = self.context.config.explore.saved_order.as_deref();
        match self.finder.as_ref().or(replayed.map(|order| &order.finder)) {
            Some(Finder::Episodes { episodes, .. }) => Some(episodes),
            _ => None,
        }
    }

    fn trials(&mut self, found: &Exploration, limits: &TrialLimits) -> Box<dyn Trials + '_> {
        let mut options = self.context.config.explore.clone();
        options.limits = limits.each.clone();
        options.programs.deadline = limits.deadline;
        let runs_max = RUNS.0 + RUNS.1 * found.counts.program_runs;
        let steps_max = meter::with_overdraft(options.budget(self.context.selected.case));
        let selected = self.context.selected;
        let has_workers = is_of_workers(selected.case, found);
        let trials = Box::new(SimulatorTrials {
            omits_programs: has_workers,
            delays: further_delays(found),
            _allowance: Some(Allowance::part(
                steps_max.saturating_sub(found.counts.steps),
            )),
            total_runs: Rc::clone(&self.trial_runs),
            ..SimulatorTrials::new(self.context, options.clone(), runs_max)
        });
        if has_workers {
            let case = self.with_producer.unwrap_or(selected.case);
            Box::new(WorkerTrials::new(
                SelectedCase {
                    case,
                    ..selected.clone()
                },
                found,
                options,
                trials,
            ))
        } else {
            trials
        }
    }
}

/// Collects the SQL of the processes, and changes nothing.
#[derive(Debug, Default)]
struct StatementLog(Mutex<BTreeSet<String>>);

impl Rewriter for StatementLog {
    fn rewrite(&self, _: Option<(&str, &str)>, sql: &str, _: &[Value]) -> Option<Rewrite> {
        let mut statements = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        statements.insert(sql.to_owned());
        None
    }

    fn excuses(&self, _: &DbError) -> bool {
        false
    }
}

/// A monitor for the trial of a candidate fix. It collects the database errors that do not occur
/// without the fix. It stops the search at an error that an application cannot be expected to retry
/// or handle, such as a syntax error.
struct NewErrors {
    rules: ErrorRules,
    found: Rc<RefCell<Errors>>,
}

impl NewErrors {
    fn error<'a>(&self, observation: &Observation<'a>) -> Option<&'a DbError> {
        let ObservationKind::Statement { response, .. } = observation.kind else {
            return None;
        };
        let error = response?.error()?;
        // The search itself injects lost connections, and can make any wait last until a timeout
        // expires. Such errors are not caused by the fix.
        let is_injected = error.class == ErrorClass::ConnectionLost || observation.follows_timeout;
        (!is_injected && !self.rules.known.contains_key(&error.code)).then_some(error)
    }
}

impl Monitor for NewErrors {
    type State = ();

    fn name(&self) -> &str {
        "no new error"
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let Some(error) = self.error(observation) else {
            return MonitorResult::Ok;
        };
        self.found
            .borrow_mut()
            .insert(Arc::clone(&error.code), error.class);
        if self.rules.accepts(error.class) {
            MonitorResult::Ok
        } else {
            MonitorResult::Violated(error.to_string())
        }
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        self.error(observation).is_none()
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}

fn spec_of(specs: &[ProcessSpec], process: &Process) -> Option<ProcessSpec> {
    specs
        .iter()
        .find(|spec| *spec.name == *process.group)
        .cloned()
}

/// The searches for the fixes of one violation. They share one run of the setup command and one
/// recording of the programs' behavior. The recording stays valid because a fix rewrites statements
/// outside the program, which sees only the replies. It is replaced if some run of a program could
/// not be followed to its end.
struct SimulatorTrials<'a> {
    selected: &'a SelectedCase<'a>,
    case: Case,
    options: ExploreOptions,
    /// The simulated server in its state after the setup, and the programs. It is `None` until they
    /// are first needed.
    loaded: Option<Loaded>,
    seeds: Seeds,
    /// The maximum number of program starts in all trials together.
    runs_max: u64,
    /// The backend's counter of program starts in trials. `counted_runs` is how many starts this
    /// value has already added to it.
    total_runs: Rc<Cell<u64>>,
    counted_runs: u64,
    /// The number of delays that the violation needs, if that is more than a search has by default.
    delays: Option<u32>,
    /// Whether each program is replaced by a process that does nothing.
    omits_programs: bool,
    /// The steps that the search for the violation has left for all trials together.
    _allowance: Option<Allowance>,
}

impl<'a> SimulatorTrials<'a> {
    fn new(
        context: SearchContext<'a>,
        options: ExploreOptions,
        runs_max: u64,
    ) -> SimulatorTrials<'a> {
        SimulatorTrials {
            selected: context.selected,
            case: context.checked_case(),
            seeds: Seeds::new(options.program_seed),
            options,
            loaded: None,
            runs_max,
            total_runs: Rc::default(),
            counted_runs: 0,
            delays: None,
            omits_programs: false,
            _allowance: None,
        }
    }

    fn count_runs(&mut self) {
        let runs = self.seeds.runs();
        let new = runs - std::mem::replace(&mut self.counted_runs, runs);
        self.total_runs.update(|total| total + new);
    }

    fn load(&mut self) -> Option<(BoxedEngine, Vec<ProcessSpec>)> {
        let SelectedCase { case, .. } = *self.selected;
        if case.has_programs() || self.selected.is_imported {
            // If a recorded run of a program was cut off before its end, reusing the recording
            // would make every later search incomplete.
            if self.loaded.is_none() || self.seeds.is_cut_off() {
                let path = &self.selected.scenario.source.path;
                let is_imported = self.selected.is_imported;
                let seeds = &mut self.seeds;
                let loaded = load_programs(path, case, is_imported, &self.options, seeds);
                self.loaded = Some(loaded.ok()?);
            }
            let left = self.runs_max.saturating_sub(self.seeds.runs());
            self.seeds.allow_runs(left);
            let (db, (_, specs)) = self.loaded.as_ref()?;
            let mut specs = specs.clone();
            for spec in specs.iter_mut().filter(|_| self.omits_programs) {
                *spec = ProcessSpec::new(spec.name.clone(), |_| async {});
            }
            return Some((db.clone(), specs));
        }
        Some((simulator(case), Vec::new()))
    }

    /// Returns an explorer for the case with the change of `trial`. During its search, it adds to
    /// `found` the errors that do not occur without the change.
    fn explorer(&mut self, trial: &Trial<'_>, found: &Rc<RefCell<Errors>>) -> Option<Explorer> {
        let (db, specs) = self.load()?;
        self.seeds.rewrite_with(&trial.rewriter);
        let actors = |process: &Process| spec_of(&specs, process).map(Ok);
        let rewriter = Some(&trial.rewriter);
        let mut explorer =
            rowlock_sim::scenario::rewriting_explorer(&trial.case, db, &actors, rewriter).ok()?;
        if let Some(granularity) = self.options.granularity {
            explorer = explorer.granularity(granularity);
        }
        if trial.wants_trace {
            explorer = explorer.record_traces();
        }
        if let Some(sql) = trial.setup {
            explorer = explorer.setup(sql);
        }
        let explorer = match self.options.plans {
            Some(mode) => explorer.plans(mode),
            None => with_default_mode(explorer).ok()?,
        };
        let explorer = explorer.monitor(NewErrors {
            rules: trial.errors.clone(),
            found: Rc::clone(found),
        });
        Some(
            explorer
                .tolerate(trial.tolerated.iter().cloned())
                .limits(self.options.limits.clone())
                .reductions(self.options.reductions),
        )
    }

    fn needs_other_seeds(&mut self) -> bool {
        !self.is_exhausted() && (self.seeds.separate() || self.seeds.widen(&self.options.programs))
    }
}

impl Trials for SimulatorTrials<'_> {
    fn case(&self) -> &Case {
        &self.case
    }

    fn can_add_transaction(&self) -> bool {
        true
    }

    fn is_exhausted(&self) -> bool {
        self.options.programs.must_stop()
            || work::is_exhausted()
            || self.seeds.runs() >= self.runs_max
    }

    fn query(&mut self, sql: &str) -> Option<Vec<Row>> {
        let (db, specs) = self.load()?;
        let actors = |process: &Process| spec_of(&specs, process).map(Ok);
        let explorer = rowlock_sim::scenario::explorer(&self.case, db, &actors).ok()?;
        explorer.query_setup(sql)
    }

    fn serial_runs(&mut self, trial: &Trial<'_>) -> Option<(SerialOutcomes, Errors)> {
        let errors = Rc::default();
        let outcomes = self.explorer(trial, &errors)?.serial_outcomes();
        self.count_runs();
        Some((outcomes?, errors.take()))
    }

    fn search(&mut self, trial: &Trial<'_>) -> Option<(Exploration, Errors)> {
        let mut trial = trial.clone();
        trial.case.bounds.delays = trial.case.bounds.delays.or(self.delays);
        loop {
            let errors = Rc::default();
            let explorer = self.explorer(&trial, &errors)?;
            let found = explorer.run_stage(&mut |_| ControlFlow::Continue(()));
            // The changed code needs a further clock advance. `rowlock check` would add one if the
            // user made this change, so the trial does too.
            if found.as_ref().is_ok_and(calls_for_clock_advance) {
                trial.case.bounds.clock += 1;
                continue;
            }
            let holds = found
                .as_ref()
                .is_ok_and(|found| found.verdict == Verdict::Holds);
            let is_repeated = holds && self.needs_other_seeds();
            self.count_runs();
            if !is_repeated {
                let mut found = found.ok()?;
                found.notes.clear();
                return Some((found, errors.take()));
            }
            self.loaded = None;
        }
    }
}
