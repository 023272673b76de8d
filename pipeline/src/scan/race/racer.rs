//! Runs a race on a temporary database server or on the simulator. It also runs *probes*, which
//! send requests one after another in order to find further races.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rowlock_model::blame::Blame;
use rowlock_model::inconclusive::{IncompleteReason, VacuousReason};
use rowlock_oracle::{KnownTurn, Participant, Table};
use rowlock_program::Scanning;
use rowlock_program::driver::patience::early_timers;
use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_real::search::{Layouts, ProbedTurn, ServerProfile, TimeSlice};
use rowlock_reports::blame::has_check;
use rowlock_reports::check::CaseReport;
use rowlock_reports::real::ConfirmationReport;
use rowlock_reports::scan::{
    AbsentLock, Cost, Coverage, FindingKind, Occurrence, RaceReport, Reason, Uncommitted,
};
use rowlock_scenarios::replay::Confirmation;
use rowlock_scenarios::replay::free::Evidence;

use super::adaptation::Adaptation;
use super::case::script_for_simulator;
use super::fallback::{Mismatch, try_databases};
use super::results::{NOT_PROBED, Results};
use super::session::is_session_text;
use super::warm::WarmForks;
use crate::backend::{Backend, Orders, SearchOptions, Server, ServerCase, Simulator};
use crate::fixes::Surroundings;
use crate::run::check::{Checker, remember_secrets};
use crate::run::real::{check_alive, target_for, temporary_target};
use crate::run::suite::SelectedCase;
use crate::run::{Case, CaseOutcome, CheckOptions, Failure, Origin, RealServer};
use crate::scan::options::{ScanObserver, ScanOptions, lock, reason_for};
use crate::scan::plan::queue::Assignment;
use crate::scan::request::spec::RaceSpec;
use crate::scan::rows::generated::may_lack_lock;
use crate::scan::rows::state::time_shift::TimeShift;
use crate::{Exploration, Granularity, Note, Verdict, Violation, supervise};

/// The time limit of a race, as a last resort. A request that hangs is noticed much earlier, and
/// the number of runs or states has a limit too.
const RACE_TIME: Duration = Duration::from_secs(300);

/// The number of explored states after which the search of a race is cut short. Unlike a time
/// limit, this does not depend on the load of the machine.
const STATES_MAX: u64 = 100_000;

/// The time limit for trying the fixes of one violation. It is this constant, plus this multiple of
/// the time that the search of its race took.
const FIX_TIME: (Duration, u32) = (Duration::from_secs(10), 3);

/// The result of a *probe*, which sends requests one after another. It includes the facts that are
/// needed to turn their changes into an SQL script.
#[derive(Debug)]
pub(crate) struct Probed {
    /// The tables before the first request.
    pub(crate) initial: Arc<[Table]>,
    pub(crate) turns: Vec<ProbedTurn>,
    pub(crate) layouts: Arc<Layouts>,
    /// How far the timestamps in these rows have been moved forward from those that were recorded
    /// in the test.
    pub(crate) shift: TimeShift,
}

/// The reason why a run of requests one after another (a *probe*) has no result.
pub(crate) enum ProbeError {
    /// No real database server is available, or the server has rejected a table that the requests
    /// use. The report already mentions this elsewhere.
    Impossible,
    /// The rows do not load, a request has not ended, or the server has failed.
    Run(ProxyError),
    /// No race can run, so the scan must end.
    Fatal(Failure),
}

/// The settings and the outputs that are shared by all races that one worker thread runs.
pub(crate) struct RaceContext<'a> {
    pub(crate) options: &'a ScanOptions,
    pub(crate) results: &'a Mutex<Results>,
    observer: &'a dyn ScanObserver,
    config: CheckOptions,
    profile: Rc<RefCell<ServerProfile>>,
}

impl RaceContext<'_> {
    fn note(&self, note: impl Into<String>) {
        lock(self.results).notes.insert(note.into());
    }

    fn checker(&self) -> Checker<'_> {
        Checker::new(&self.config, &(), 1)
    }

    /// Calls `body` with a backend that runs `case` on the real database server behind `proxy`.
    /// Returns the result of `body`, and the numbers of runs and starts that it took.
    fn with_server<T>(
        &self,
        proxy: &mut Proxy,
        spec: &RaceSpec,
        case: &Case,
        time_slice: Option<Rc<TimeSlice>>,
        body: impl FnOnce(&mut Server<'_>, &SelectedCase<'_>) -> T,
    ) -> (T, Cost) {
        let _core = self.config.explore.threads.occupy();
        let scenario = spec.scenario(case.clone(), &spec.state.schema);
        let selected = SelectedCase::new(&scenario, &scenario.cases[0]);
        let searched = ServerCase {
            test: Some(spec.recorded_test(&self.profile, time_slice)),
            ..ServerCase::new(selected.case.clone())
        };
        let context = self.checker().context(&selected);
        let before = proxy.totals();
        let result = body(&mut Server::new(proxy, context, searched), &selected);
        let after = proxy.totals();
        let work = cost(spec, after.runs - before.runs, after.starts - before.starts);
        (result, work)
    }
}

/// Runs the races of one worker thread, and the preliminary runs (*probes*) that look for further
/// races. It keeps its database servers running between them.
pub(crate) struct Racer<'a> {
    pub(crate) context: RaceContext<'a>,
    /// The server of each database that has been needed, or `None` if the simulator takes its
    /// place.
    servers: BTreeMap<&'static str, Option<Proxy>>,
    forks: WarmForks,
    /// For each schema that was translated from SQLite and partly rejected by the server, the
    /// changes that make the server accept it. The key is the schema's script.
    adaptations: BTreeMap<Arc<str>, Adaptation>,
    /// A cache of the primary keys, foreign keys and generated columns of the tables in each
    /// schema. The key is the schema's script.
    layouts: BTreeMap<Arc<str>, Arc<Layouts>>,
}

impl<'a> Racer<'a> {
    pub(crate) fn new(
        options: &'a ScanOptions,
        results: &'a Mutex<Results>,
        observer: &'a dyn ScanObserver,
    ) -> Racer<'a> {
        let mut explore = options.check.explore.clone();
        explore.allow_programs = true;
        explore.blames_calls = true;
        explore.limits.states = STATES_MAX;
        explore.granularity = Some(Granularity::Statement);
        let context = RaceContext {
            options,
            results,
            observer,
            config: CheckOptions {
                explore,
                real_server: RealServer::Never,
                fixes: options.check.fixes,
                origin: Origin::CommandLine,
                ..CheckOptions::default()
            },
            profile: Rc::default(),
        };
        Racer {
            context,
            servers: BTreeMap::new(),
            forks: WarmForks::default(),
            adaptations: BTreeMap::new(),
            layouts: BTreeMap::new(),
        }
    }

    /// Starts the database server of a race unless it is running, and returns the time that this
    /// has taken.
    pub(crate) fn start_server(&mut self, spec: &RaceSpec) -> Result<Duration, Failure> {
        if self.servers.contains_key(spec.state.database.name()) {
            return Ok(Duration::ZERO);
        }
        let start = Instant::now();
        self.prepare(spec).map(|_| start.elapsed())
    }

    /// Runs a race.
    ///
    /// # Errors
    /// Fails only if no race can run, as when the server that the user has named cannot start.
    pub(crate) fn race(
        &mut self,
        spec: &RaceSpec,
        assignment: Assignment,
    ) -> Result<RaceReport, Failure> {
        // The server is started first. The timestamps in the rows are moved to the present below,
        // and would fall behind again during a slow start.
        self.prepare(spec)?;
        let adaptation = self.adaptations.get(&spec.state.schema).cloned();
        let known = self.context.profile.borrow().clone();
        let mut learned: Option<(Arc<str>, ServerProfile)> = None;
        let mut cost = Cost::default();
        let report = try_databases(self, spec, adaptation, Self::adapt, |racer, spec| {
            let mut report = racer.attempt(spec, assignment)?;
            cost += report.cost;
            report.cost = cost;
            // The profile records which requests no longer behave as in their tests. A request
            // belongs there only if that is so with every version of the initial rows. So each
            // attempt starts from the same profile, and only the attempts with the last schema
            // contribute to it.
            let latest = racer.context.profile.replace(known.clone());
            match &mut learned {
                Some((schema, first)) if *schema == spec.state.schema => {
                    first.retain_confirmed(&latest)
                }
                _ => learned = Some((Arc::clone(&spec.state.schema), latest)),
            }
            let mismatches = Mismatch::of_race(&report);
            Ok((report, mismatches))
        })?;
        // If the scan has computed the rows or replaced values, a request may misbehave for that
        // reason alone. The profile is then discarded, so that it does not affect the request's
        // later races.
        let has_recorded_rows = spec.race.basis.is_repetition() || spec.is_pair();
        if has_recorded_rows
            && spec.swap.is_empty()
            && let Some((_, profile)) = learned
        {
            self.context.profile.replace(profile);
        }
        Ok(report.unwrap_or_else(|reason| spec.skipped(reason)))
    }

    /// Sends requests of a race one after another, and adds the work to `cost`. `processes` lists
    /// which to send, with 0 for the race's first request and 1 for its second.
    pub(crate) fn probe(
        &mut self,
        spec: &RaceSpec,
        processes: &[usize],
        deadline: Option<Instant>,
        cost: &mut Cost,
    ) -> Result<Probed, ProbeError> {
        let case = self.prepare(spec).map_err(ProbeError::Fatal)?;
        let schema = &spec.state.schema;
        let adaptation = self.adaptations.get(schema).cloned();
        let is_new = adaptation.is_none() && !self.layouts.contains_key(schema);
        let options = SearchOptions {
            orders: Orders::default(),
            keeps_going: false,
            time_limit: RACE_TIME,
            deadline,
        };
        let probed = try_databases(self, spec, adaptation, Self::adapt, |racer, spec| {
            let context = &racer.context;
            let Some(Some(proxy)) = racer.servers.get_mut(spec.state.database.name()) else {
                context.note(format!("{NOT_PROBED}: that needs a real database server"));
                return Ok((Err(ProbeError::Impossible), &[]));
            };
            let (probe, work) = context.with_server(proxy, spec, &case, None, |server, _| {
                server.probe(processes, &options)
            });
            *cost += work;
            let probed = probe.and_then(|probe| {
                let layouts = match racer.layouts.get(schema) {
                    Some(known) => Arc::clone(known),
                    None => Arc::new(proxy.layouts()?),
                };
                racer.layouts.insert(schema.clone(), layouts.clone());
                Ok(Probed {
                    initial: probe.initial,
                    turns: probe.turns,
                    layouts,
                    shift: spec.state.shift.clone(),
                })
            });
            if matches!(probed, Err(ProxyError::Server(_))) || (probed.is_err() && proxy.is_lost())
            {
                racer.discard_server(spec);
            }
            let mismatches = Mismatch::of_probe(probed.as_ref().err(), spec, is_new);
            Ok((probed.map_err(ProbeError::Run), mismatches))
        });
        let probed = probed.map_err(ProbeError::Fatal)?;
        probed.unwrap_or(Err(ProbeError::Impossible))
    }

    /// Discards the database server of a race, so that the next race starts a new one in a known
    /// state. If the old server has stopped by itself, a note in the report says so.
    pub(crate) fn discard_server(&mut self, spec: &RaceSpec) {
        if let Some(Some(proxy)) = self.servers.remove(spec.state.database.name())
            && let Err(failure) = check_alive(&proxy)
        {
            let routes = spec.race.routes.join("` with `");
            self.context.note(format!(
                "Races or fixes of `{routes}` may be missing, because {failure}."
            ));
        }
    }

    /// Returns the input for the search of a race, and starts its database server unless that is
    /// running.
    fn prepare(&mut self, spec: &RaceSpec) -> Result<Case, Failure> {
        let case = spec.case(self.context.options, &mut self.forks)?;
        let name = spec.state.database.name();
        if !self.servers.contains_key(name) {
            let server = self.open(&case)?;
            self.servers.insert(name, server);
        }
        Ok(case)
    }

    /// Starts or connects to the real database server for `case`, and returns its proxy. Returns
    /// `None` if the simulator is to be used, either by the user's choice or as a fallback because
    /// no server could be started.
    fn open(&self, case: &Case) -> Result<Option<Proxy>, Failure> {
        let check = &self.context.options.check;
        let target = match &check.real {
            _ if self.context.options.is_simulated => return Ok(None),
            Some(target) => target_for(case, Some(target))?,
            None if check.real_server == RealServer::Never => return Ok(None),
            None => temporary_target(case)?,
        };
        match Proxy::open(&target, check.sandbox) {
            Ok(proxy) => Ok(Some(proxy)),
            Err(error) if check.real.is_none() && check.real_server == RealServer::Auto => {
                self.context.note(format!(
                    "The races ran on the simulator, so no finding is confirmed on a real database \
                     server. None could be started: {error}"
                ));
                Ok(None)
            }
            Err(error) => Err(Failure::Environment(error.to_string())),
        }
    }

    /// Loads the initial database of a race statement by statement, and extends `adaptation` with
    /// the changes that make the server accept these tables from SQLite. Returns `None` if no
    /// further change is needed or possible.
    fn adapt(
        &mut self,
        spec: &RaceSpec,
        mut adaptation: Adaptation,
    ) -> Result<Option<Adaptation>, Failure> {
        let case = self.prepare(spec)?;
        let state = &spec.state;
        let Some(Some(proxy)) = self.servers.get_mut(state.database.name()) else {
            return Ok(None);
        };
        let mut load = |schema: &[&str], rows: &[&str]| proxy.refusals(&case, schema, rows);
        // The race has already been skipped. If the server fails now, the original reason for that
        // is reported.
        if !adaptation.learn(state, &mut load).unwrap_or(false) {
            return Ok(None);
        }
        let notes = adaptation.notes(state.database);
        lock(self.context.results).notes.extend(notes);
        let mut lasting = adaptation.clone();
        lasting.forget_rows();
        self.adaptations.insert(Arc::clone(&state.schema), lasting);
        Ok(Some(adaptation))
    }

    /// Runs a race from one version of its initial database. Violations that were found stay in the
    /// report even if an error or a panic occurs later.
    fn attempt(&mut self, spec: &RaceSpec, assignment: Assignment) -> Result<RaceReport, Failure> {
        let case = self.prepare(spec)?;
        let time_slice = assignment.slice_end.map(TimeSlice::until).map(Rc::new);
        let mut report = spec.skipped(Reason::Interrupted);
        let server = self.servers.get_mut(spec.state.database.name());
        let server = server.and_then(Option::as_mut);
        let mut attempt = RaceAttempt {
            context: &self.context,
            spec,
            assignment,
            time_slice: time_slice.clone(),
            is_on_server: server.is_some(),
            report: &mut report,
        };
        let race = || match server {
            Some(proxy) => attempt.on_server(proxy, &case),
            None => attempt.on_simulator(case),
        };
        let (ending, denial) = Scanning::with_denial(|| supervise::catch(race));
        let ending = ending.flatten().unwrap_or_else(|failure| {
            self.discard_server(spec);
            Err(Reason::Failed(failure.to_string()))
        });
        let ending = match (ending, denial) {
            (failed @ Err(Reason::Failed(_)), _) => failed,
            (Ok(Verdict::Incomplete(_)) | Err(_), Some(denial)) => Err(reason_for(&denial)),
            (ending, _) => ending,
        };
        let has_yielded = time_slice.is_some_and(|slice| slice.has_yielded());
        let is_out_of_time = has_yielded || assignment.is_overdue(Instant::now());
        let timeout = is_out_of_time.then_some(Reason::OutOfTime);
        let interruption = supervise::is_interrupted().then_some(Reason::Interrupted);
        report.coverage = coverage(&report, ending, interruption.or(timeout));
        report.age = spec.age();
        Ok(report)
    }
}

/// A race from one initial database, with the report that it fills in.
struct RaceAttempt<'a> {
    context: &'a RaceContext<'a>,
    spec: &'a RaceSpec,
    assignment: Assignment,
    time_slice: Option<Rc<TimeSlice>>,
    is_on_server: bool,
    report: &'a mut RaceReport,
}

impl RaceAttempt<'_> {
    fn on_simulator(&mut self, case: Case) -> Result<Ending, Failure> {
        let RaceAttempt { context, spec, .. } = *self;
        if spec.swaps_generated_values() {
            let reason = "the two requests come from tests that generate different values, such as \
                          UUIDs, and racing such a pair needs a real database server";
            return Ok(Err(Reason::Other(reason.to_owned())));
        }
        let _core = context.config.explore.threads.occupy();
        let scenario = spec.scenario(case, &script_for_simulator(&spec.state));
        let mut selected = SelectedCase::new(&scenario, &scenario.cases[0]);
        // The rows have timestamps from when the test really ran. This flag makes the simulator's
        // clock start at the current time, to match them.
        selected.is_imported = true;
        let mut simulator = Simulator::new(context.checker().context(&selected), &spec.known_turns);
        let ending = self.check(&mut simulator, &selected);
        // On the simulator, each run starts one program and feeds it the replies that the simulator
        // has computed. So the numbers of runs and of starts are equal.
        self.report.cost = cost(spec, simulator.program_runs(), simulator.program_runs());
        ending
    }

    /// Runs the race on a real database server. Fails if that server has stopped or cannot be
    /// reached.
    fn on_server(&mut self, proxy: &mut Proxy, case: &Case) -> Result<Ending, Failure> {
        let RaceAttempt { context, spec, .. } = *self;
        let slice = self.time_slice.clone();
        let (ending, work) = context.with_server(proxy, spec, case, slice, |server, selected| {
            let ending = self.check(server, selected);
            if let Some(reason) = server.cold_reason() {
                let routes = spec.race.routes.join("` with `");
                context.note(format!(
                    "Slow: the application's server process was started again for every run of \
                     `{routes}`, because it seems to keep state in memory. When it kept running, \
                     it {reason}."
                ));
            }
            ending
        });
        self.report.cost = work;
        // Once there is a finding, neither the search nor the trials of fixes return an error if
        // the database server stops. So that is checked here.
        if matches!(ending, Ok(Ok(Verdict::Incomplete(_)))) || !self.report.occurrences.is_empty() {
            check_alive(proxy)?;
        }
        ending
    }

    /// Searches the orders of the race's statements, adds the violations to the report, announces
    /// them to the user, and then tries fixes for them.
    fn check(
        &mut self,
        backend: &mut dyn Backend,
        selected: &SelectedCase<'_>,
    ) -> Result<Ending, Failure> {
        let RaceAttempt { context, spec, .. } = *self;
        self.report.server = Some(backend.name());
        let mut options = SearchOptions {
            orders: if self.assignment.is_brief {
                Orders::Promising
            } else {
                Orders::Preemptions(1)
            },
            keeps_going: true,
            time_limit: RACE_TIME,
            deadline: self.assignment.deadline,
        };
        let start = Instant::now();
        let earlier_timers = early_timers();
        let (found, notes) = match backend.search(&options)?.outcome {
            CaseOutcome::Done(found, notes) => (found, notes),
            CaseOutcome::Unsupported(problem)
            | CaseOutcome::Invalid(problem)
            | CaseOutcome::Internal(problem) => return Ok(Err(backend.reason(&problem))),
        };
        let elapsed = start.elapsed();
        // The count includes the races on other threads, so it errs toward an inconclusive result.
        if early_timers() != earlier_timers && reported(spec, &found).next().is_some() {
            let reason = "Rowlock has fired a timer of the application while a service could still \
                          have responded in time, so a finding might be due to that service alone. \
                          Use a stub that responds at once, or turn off that service for the scan";
            return Ok(Err(Reason::Other(reason.to_owned())));
        }
        let is_doubtful =
            |violation: &Violation| may_lack_lock(&violation.schedule.events, &spec.state);
        if spec.swaps_generated_values() && found.violations().any(is_doubtful) {
            let reason = "the two requests come from tests that generate different values, such as \
                          UUIDs, so they may take different locks although in production they \
                          would take the same one. To race them, send both requests in one test";
            return Ok(Err(Reason::Other(reason.to_owned())));
        }
        self.report.runs = found.counts.runs();
        let serial = backend.serial_participants();
        for turn in &spec.known_turns {
            self.report.uncommitted = self.report.uncommitted.max(uncommitted(turn, &serial));
        }
        for request in &spec.requests {
            if let Some(note) = request.caller.transaction_note(&request.endpoint()) {
                context.note(note);
            }
        }
        if found.violations().any(is_session_text) {
            let routes = spec.race.routes.join("` with `");
            context.note(format!(
                "Not a finding: the page of `{routes}` can show outdated data from the user's \
                 session, as when a flash message appears twice."
            ));
        }
        self.add_occurrences(selected, &found, &notes, elapsed);
        for occurrence in &self.report.occurrences {
            // In a scan of a pull request, nothing is announced yet. Only the later run on the base
            // commit shows whether the finding is new.
            if context.options.since.is_none() && lock(context.results).announce(spec, occurrence) {
                context.observer.found(self.report, occurrence);
            }
        }
        if let Some(departure) = backend.late_departure() {
            return Ok(Err(Reason::Departed(departure)));
        }
        if self.assignment.tries_fixes {
            options.time_limit = FIX_TIME.0 + FIX_TIME.1 * elapsed;
            self.add_fixes(backend, selected, &found, &options);
        }
        Ok(Ok(found.verdict_without_violations()))
    }

    /// Adds the violations of a search to the race's report, apart from those that [`reported`]
    /// filters out. A violation that the user has accepted, in a source comment or the baseline
    /// file, is added without its counterexample.
    fn add_occurrences(
        &mut self,
        selected: &SelectedCase<'_>,
        found: &Exploration,
        notes: &[Note],
        elapsed: Duration,
    ) {
        let checker = self.context.checker();
        let policy = &self.context.options.check.policy;
        // Even an accepted violation has its message and its detail in the report, so the secrets
        // in those must be masked too.
        remember_secrets(selected, found);
        for violation in reported(self.spec, found) {
            let assumes_caller = self.spec.requests.iter().any(|request| {
                request
                    .caller
                    .is_assumed_by(&violation.blame, &violation.serial_answers)
            });
            let absent_lock = self
                .spec
                .redis_lock()
                .map(AbsentLock::InRedis)
                .or(assumes_caller.then_some(AbsentLock::OfUnknownCaller));
            let violation = &mut violation.clone();
            if let Some(finding) = &mut violation.finding {
                finding.kind = kind_without(absent_lock.as_ref(), finding.kind);
            }
            let mut occurrence = Occurrence {
                absent_lock,
                ..Occurrence::new(violation, self.spec.state.database)
            };
            if !occurrence.is_accepted(&self.spec.race, policy) {
                let mut alone = Exploration::new(violation.clone().into(), found.scope.clone());
                alone.counts = found.counts.clone();
                let outcome = CaseOutcome::Done(alone, notes.to_vec());
                let mut details = CaseReport::new(selected.named.clone());
                details.is_explored = true;
                checker.add_outcome(selected, outcome, None, elapsed, &mut details);
                checker.add_advice(selected.case, &mut details);
                // A search on a real server has already reproduced each of its violations, so they
                // count as confirmed.
                let server = self.report.server.clone().filter(|_| self.is_on_server);
                details.confirmation = server.map(|server| ConfirmationReport {
                    case: selected.named.clone(),
                    server,
                    has_programs: true,
                    compares_steps: false,
                    is_for_review: violation.is_for_review(),
                    confirmation: Confirmation::Confirmed(Evidence::Property),
                    ignored: Vec::new(),
                    unconfirmable: None,
                });
                occurrence.report = Some(details);
            }
            let is_postponed = self.assignment.is_brief && can_try_fixes(&occurrence);
            if let Some(fixes) = occurrence
                .report
                .as_mut()
                .and_then(|details| details.fixes.as_mut())
            {
                fixes.is_postponed = is_postponed;
            }
            self.report.occurrences.push(occurrence);
        }
    }

    /// Tries fixes for each violation of this race that the scan's report may show in detail.
    fn add_fixes(
        &mut self,
        backend: &mut dyn Backend,
        selected: &SelectedCase<'_>,
        found: &Exploration,
        options: &SearchOptions,
    ) {
        let checker = self.context.checker();
        let position = self.assignment.position;
        for (occurrence, violation) in self
            .report
            .occurrences
            .iter_mut()
            .zip(reported(self.spec, found))
        {
            let is_wanted = occurrence.is_new_error()
                && can_try_fixes(occurrence)
                && lock(self.context.results).wants_fixes(position, self.spec, occurrence);
            if is_wanted && let Some(details) = &mut occurrence.report {
                let others = found.violations().filter(|other| *other != violation);
                let input = self.spec.input();
                let surroundings = Surroundings {
                    others: &Vec::from_iter(others.cloned()),
                    recorded_input: Some(&input),
                };
                let spent = Duration::ZERO;
                let fixed =
                    checker.add_fixes(backend, selected, surroundings, options, spent, details);
                // If trying a fix fails with an error, the violation is still valid, and is
                // reported without fixes.
                if fixed.is_err() {
                    details.fixes = None;
                }
            }
        }
    }
}

/// Returns how many of the writes that a request has sent in its test are not committed by the
/// processes of the `serial` runs. A request with an error status is not expected to commit any.
fn uncommitted(turn: &KnownTurn, serial: &[Participant]) -> Uncommitted {
    let of_process = |process: &Participant| {
        let is_achieved = |(_, table): &(_, String)| process.summary.has_achieved_write(table);
        let is_futile = |(_, table): &(_, String)| process.summary.has_futile_write(table);
        if process.writes == 0 {
            Uncommitted::Everything
        } else if turn.targets.iter().all(is_achieved) && !turn.targets.iter().any(is_futile) {
            Uncommitted::Nothing
        } else if turn.targets.iter().any(is_achieved) {
            Uncommitted::Part
        } else {
            Uncommitted::Everything
        }
    };
    let least = serial.iter().map(of_process).min();
    least
        .filter(|_| turn.writes)
        .unwrap_or(Uncommitted::Nothing)
}

/// Returns whether a finding is of a kind for which the scan tries fixes. It tries none for a result
/// that is only for review. Nor does it if the race has lacked a lock that production may have. For
/// example, a lock may belong in the caller of a function, but a trial could only add it to the
/// query with which the scan itself loads the arguments.
pub(crate) fn can_try_fixes(occurrence: &Occurrence) -> bool {
    let violation = occurrence.report.as_ref().and_then(CaseReport::violation);
    violation.is_some_and(|violation| !violation.is_for_review())
        && occurrence.absent_lock.is_none()
}

/// Returns the kind under which a finding is reported if its race has lacked `lock`. Wrong rows are
/// no evidence of a bug if the scan has disabled the application's lock, so they are for review.
fn kind_without(lock: Option<&AbsentLock>, kind: FindingKind) -> FindingKind {
    match (lock, kind) {
        (
            Some(AbsentLock::InRedis(_)),
            FindingKind::Twice | FindingKind::Lost | FindingKind::Failed,
        ) => FindingKind::Differs,
        _ => kind,
    }
}

/// Returns the violations of a search that the scan reports. It drops those in which only a page
/// shows an outdated session, such as a repeated flash message. In a race against a copy with other
/// values, it also drops those whose only stale value came from the cache.
fn reported<'a>(
    spec: &RaceSpec,
    found: &'a Exploration,
) -> impl Iterator<Item = &'a Violation> + use<'a> {
    let has_rival = spec.race.basis.has_rival();
    found.violations().filter(move |violation| {
        !(is_session_text(violation) || has_rival && rests_on_cache(&violation.blame))
    })
}

/// Returns whether all stale values of a race have come from the application's cache. Such a
/// finding is unreliable if the second request is a copy with other values.
///
/// The values are replaced only on their way to the database, so the application computes the same
/// cache keys for both requests. For example, they share one limit on the emails to an address,
/// although in production each address would have its own.
fn rests_on_cache(blame: &[Blame]) -> bool {
    !blame.is_empty() && !blame.iter().any(has_check)
}

/// How the search of a race has ended: the verdict that it would have without its violations, which
/// shows whether it was complete, or the reason why it has no verdict.
type Ending = Result<Verdict, Reason>;

fn cost(spec: &RaceSpec, all_runs: u64, starts: u64) -> Cost {
    Cost {
        all_runs,
        server_starts: if spec.holds_process() { 0 } else { starts },
        ..Cost::default()
    }
}

/// Returns whether the search of a race was complete, cut short or skipped. `stop` is set if the
/// time limit or the user has stopped the scan.
fn coverage(report: &RaceReport, ending: Ending, stop: Option<Reason>) -> Coverage {
    use VacuousReason::{NoContention, NoRowWritten};
    let reason = match ending {
        Ok(Verdict::Holds | Verdict::Vacuous(NoContention | NoRowWritten)) => {
            return Coverage::Complete;
        }
        Ok(Verdict::Incomplete(reason)) => match reason.cause() {
            IncompleteReason::Program(cause) => Reason::Other(cause.clone()),
            // No limit is so low that it stops a search before its first run, so the cause must be
            // something else.
            cause if report.runs == 0 => Reason::Other(cause.to_string()),
            limit => Reason::Unfinished(limit.to_string()),
        },
        Ok(Verdict::Vacuous(reason)) => Reason::Other(reason.to_string()),
        Ok(other) => Reason::Other(other.to_string()),
        Err(reason) => reason,
    };
    match stop {
        // Stopping a run makes it fail with some error, but that error is only a consequence, so it
        // is not reported.
        Some(stop) => Coverage::CutShort(stop),
        None if report.runs > 0 || !report.occurrences.is_empty() => Coverage::CutShort(reason),
        None => Coverage::Skipped(reason),
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::blame::{BlameKind, BlamedStatement};
    use rowlock_model::sql_text::Verb;
    use rowlock_model::{Dialect, QueryResult};
    use rowlock_oracle::Exchange;

    use super::*;
    use crate::scan::plan::queue::tests::{occurrence, report, spec};

    #[test]
    fn a_race_is_skipped_only_if_it_has_failed_by_itself_before_any_result() {
        let mut report = report(Coverage::Complete);
        let stop = || Some(Reason::OutOfTime);
        let limit = || Ok(Verdict::stopped("a limit".to_owned()));
        assert_eq!(
            coverage(&report, Ok(Verdict::Holds), stop()),
            Coverage::Complete
        );
        assert_eq!(
            coverage(&report, limit(), stop()),
            Coverage::CutShort(Reason::OutOfTime)
        );
        assert!(matches!(
            coverage(&report, limit(), None),
            Coverage::Skipped(Reason::Other(_))
        ));
        report.runs = 1;
        assert!(matches!(
            coverage(&report, limit(), None),
            Coverage::CutShort(Reason::Unfinished(_))
        ));
        report.runs = 0;
        report.occurrences.push(occurrence(FindingKind::Lost));
        let failed = Reason::Failed(String::new());
        assert_eq!(
            coverage(&report, Err(failed.clone()), None),
            Coverage::CutShort(failed)
        );
    }

    #[test]
    fn a_write_is_uncommitted_if_it_is_rolled_back_or_changes_no_row() {
        use Uncommitted::{Everything, Nothing, Part};
        let mut turn = spec("a").known_turns.remove(0);
        turn.targets = vec![(Verb::Update, "seat".to_owned())];
        let mut logging = turn.clone();
        logging.targets.push((Verb::Insert, "log".to_owned()));
        for (script, affected, is_uncommitted) in [
            ("UPDATE seat SET owner = 1", 1, false),
            ("UPDATE seat SET owner = 1", 0, true),
            ("DELETE FROM seat", 0, false),
            ("BEGIN; UPDATE seat SET owner = 1; ROLLBACK", 1, true),
            (
                "BEGIN; SAVEPOINT a; DELETE FROM seat; ROLLBACK TO a; COMMIT",
                1,
                true,
            ),
        ] {
            let mut process = Participant {
                group: "request".into(),
                answers: Vec::new(),
                writes: 1,
                summary: Default::default(),
            };
            let reply = QueryResult {
                affected,
                ..QueryResult::default()
            };
            let exchange = Exchange {
                connection: 0,
                sql: script,
                replies: &vec![reply; script.split(';').count()],
                error: None,
                accepts_error: false,
                has_matched: false,
                is_in_transaction: false,
            };
            process.summary.record(&exchange, Dialect::Postgres);
            let alone = uncommitted(&turn, &[process.clone()]);
            // This request also commits a row of a log, whether or not it is refused.
            let log = Exchange {
                sql: "INSERT INTO log VALUES (1)",
                replies: &[QueryResult {
                    affected: 1,
                    ..QueryResult::default()
                }],
                ..exchange
            };
            // This one commits another write to the same table instead.
            let mut visiting = process.clone();
            let visit = Exchange {
                sql: "UPDATE seat SET last_seen = now()",
                ..log
            };
            visiting.summary.record(&visit, Dialect::Postgres);
            let expected = if is_uncommitted { Part } else { Nothing };
            assert_eq!(uncommitted(&turn, &[visiting]), expected, "{script}");
            process.summary.record(&log, Dialect::Postgres);
            let expected = if is_uncommitted {
                (Everything, Part)
            } else {
                (Nothing, Nothing)
            };
            assert_eq!(
                (alone, uncommitted(&logging, &[process])),
                expected,
                "{script}"
            );
        }
    }

    #[test]
    fn a_lost_update_is_only_for_review_without_its_lock_in_redis() {
        let is_violation = |lock| kind_without(Some(&lock), FindingKind::Lost).is_violation();
        assert!(!is_violation(AbsentLock::InRedis(String::new())));
        assert!(is_violation(AbsentLock::OfUnknownCaller));
    }

    #[test]
    fn a_race_rests_on_the_cache_if_it_has_an_act_but_no_check() {
        let pair = |check| Blame {
            kind: BlameKind::StaleRead,
            check: BlamedStatement::new(check, None),
            act: BlamedStatement::new(1, None),
            interference: None,
        };
        assert!(rests_on_cache(&[pair(1)]));
        assert!(!rests_on_cache(&[pair(0), pair(1)]));
        assert!(!rests_on_cache(&[]));
    }

    #[test]
    fn a_lock_in_redis_counts_only_if_both_requests_take_one() {
        let mut pair = spec("pair");
        for (at, expected) in [(0, None), (1, Some("a"))] {
            Arc::make_mut(&mut pair.requests[at]).redis_lock = Some("a".to_owned());
            assert_eq!(pair.redis_lock().as_deref(), expected);
        }
    }
}
