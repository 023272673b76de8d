//! Races two requests, on a temporary server or on the simulator.

mod probing;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::finding::{Finding, Subject};
use rowlock_model::http::Request;
use rowlock_model::inconclusive::{IncompleteReason, VacuousReason};
use rowlock_model::{DatabaseName, Dialect, Guarantee};
use rowlock_oracle::KnownTurn;
use rowlock_real::proxy::{Proxy, Swap};
use rowlock_real::search::{Layouts, RecordedTest, ServerCommand, ServerProfile, TimeSlice};
use rowlock_reports::check::CaseReport;
use rowlock_reports::policy::Policy;
use rowlock_reports::real::ConfirmationReport;
use rowlock_reports::scan::{Cost, Coverage, FindingKind, Race, RaceReport, Reason, Sighting};
use rowlock_scenarios::replay::Confirmation;
use rowlock_scenarios::replay::free::Evidence;
use rowlock_scenarios::scenario::{
    Body, CommandLine, External, Launch, Process, default_isolation,
};

use super::capture::{Captured, Handler, PausedFork};
use super::fitting::Fitting;
use super::session::is_session_text;
use super::shape::{head, names, statements};
use super::state::State;
use super::warm::WarmForks;
use super::{ScanOptions, aging};
use crate::backend::{Backend, Orders, SearchOptions, Server, ServerCase, Simulator};
use crate::fixes::{CACHE_TABLE, Surroundings};
use crate::run::check::Checker;
use crate::run::real::{target_for, temporary_target};
use crate::run::suite::SelectedCase;
use crate::run::{
    Case, CaseOutcome, CheckOptions, Failure, Origin, RealServer, Scenario, Setup, Source,
    Supervision,
};
use crate::{Exploration, Granularity, Note, Verdict, Violation, supervise};

/// The time limit of a race, as a last resort. A request that hangs is noticed much earlier, and the
/// number of runs or states has a limit too.
const RACE_TIME: Duration = Duration::from_secs(300);

/// The number of states after which a race is cut short. Unlike a time, it does not depend on the load.
const STATES_MAX: u64 = 100_000;

/// The time limit for the fixes of one sighting: a constant, and a multiple of the time of its race.
const FIX_TIME: (Duration, u32) = (Duration::from_secs(10), 3);

/// The event with which the pytest plugin reports a login. A rival stands for another person, who may log
/// in too.
const LOGIN_EVENT: &str = "user logged in";

/// A race that is ready to run.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) race: Race,
    /// One request, which is sent twice, or two in the order of their test. Each has a `replay`.
    pub(crate) requests: Vec<Arc<Captured>>,
    /// The initial database.
    pub(crate) state: Arc<State>,
    /// The start of a serial order from `state`, as the test has run it. If a request now behaves
    /// differently, the race is skipped.
    pub(crate) known_turns: Vec<KnownTurn>,
    /// Whether the requests may well be unable to race, so that a skip is worth only a remark.
    pub(crate) is_tentative: bool,
    /// The values that the database sees in place of those of the second request, if that is a
    /// [rival](super::rival).
    pub(crate) swap: Swap,
}

/// How much of a race to run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effort {
    /// Whether to stop after the few orders that expose most races.
    pub(crate) is_brief: bool,
    /// The end of the time budget of the scan.
    pub(crate) deadline: Option<Instant>,
    /// The end of its [`TimeSlice`], if other requests are waiting for their first race.
    pub(crate) slice_end: Option<Instant>,
}

/// Runs one race after another on one thread, and keeps its servers between them.
pub(crate) struct Racer<'a> {
    options: &'a ScanOptions,
    /// The server of each database that has been needed, or `None` if the simulator takes its place.
    servers: BTreeMap<&'static str, Option<Proxy>>,
    forks: WarmForks,
    /// The changes to each translated schema of which a server has refused a part.
    fittings: BTreeMap<Arc<str>, Fitting>,
    /// The layouts of the tables of each schema that has been probed.
    layouts: BTreeMap<Arc<str>, Arc<Layouts>>,
    profile: Rc<RefCell<ServerProfile>>,
    /// Why the simulator has taken the place of a server without being asked for, and why races have
    /// needed new processes for every run.
    pub(crate) notes: Vec<String>,
}

/// One race in progress.
struct Racing<'a> {
    job: &'a Job,
    effort: Effort,
    wants_fixes: &'a dyn Fn(&Sighting) -> bool,
    on_finding: &'a dyn Fn(&RaceReport),
    config: &'a CheckOptions,
    policy: &'a Policy,
    profile: Rc<RefCell<ServerProfile>>,
    time_slice: Option<Rc<TimeSlice>>,
    notes: &'a mut Vec<String>,
    report: RaceReport,
}

/// Turns the violations of one race into sightings.
struct Reporter<'a> {
    checker: &'a Checker<'a>,
    selected: &'a SelectedCase<'a>,
    policy: &'a Policy,
    /// The report of the race before any run.
    empty: RaceReport,
    /// Whether they come from a server, which has shown each of them twice.
    are_confirmed: bool,
    on_finding: &'a dyn Fn(&RaceReport),
    start: Instant,
}

impl Reporter<'_> {
    /// Returns the sighting of a violation that a search has `found`, and passes it on unless it is accepted.
    fn report(&self, violation: &Violation, found: &Exploration, notes: &[Note]) -> Sighting {
        let mut sighting = Sighting::new(violation);
        if self.policy.accepts(&sighting.entry(&self.empty.race)) {
            return sighting;
        }
        let alone = Exploration {
            counts: found.counts.clone(),
            ..Exploration::new(Verdict::from(violation.clone()), found.scope.clone())
        };
        let outcome = CaseOutcome::Done(alone, notes.to_vec());
        let case = &self.selected.named;
        let report = sighting.report.insert(CaseReport::new(case.clone()));
        report.is_explored = true;
        let elapsed = self.start.elapsed();
        self.checker
            .add_outcome(self.selected, outcome, None, elapsed, report);
        self.checker.add_advice(self.selected.case, report);
        let server = self.empty.server.clone().filter(|_| self.are_confirmed);
        report.confirmation = server.map(|server| ConfirmationReport {
            case: case.clone(),
            server,
            has_programs: true,
            compares_steps: false,
            is_for_review: violation.is_for_review(),
            confirmation: Confirmation::Confirmed(Evidence::Property),
            ignored: Vec::new(),
            unconfirmable: None,
        });
        (self.on_finding)(&RaceReport {
            sightings: vec![sighting.clone()],
            runs: found.counts.runs(),
            ..self.empty.clone()
        });
        sighting
    }
}

impl<'a> Racer<'a> {
    pub(crate) fn new(options: &'a ScanOptions) -> Racer<'a> {
        Racer {
            options,
            servers: BTreeMap::new(),
            forks: WarmForks::default(),
            fittings: BTreeMap::new(),
            layouts: BTreeMap::new(),
            profile: Rc::default(),
            notes: Vec::new(),
        }
    }

    /// Runs a race. `wants_fixes` is called once for each violation that is not accepted.
    /// `on_finding` gets the report so far whenever a sighting has been confirmed.
    ///
    /// # Errors
    /// Fails only if no race can run, as when the server that the user has named cannot start.
    pub(crate) fn run(
        &mut self,
        job: &Job,
        effort: Effort,
        wants_fixes: &dyn Fn(&Sighting) -> bool,
        on_finding: &dyn Fn(&RaceReport),
    ) -> Result<RaceReport, Failure> {
        let run = |racer: &mut Self, fitting: Option<&Fitting>| {
            let Some(fitting) = fitting else {
                return racer.run_aged(job, effort, wants_fixes, on_finding);
            };
            if let Some(reason) = fitting.obstacle(&job.requests, job.state.database) {
                return Ok(RaceReport::skipped(job.race.clone(), reason));
            }
            let fitted = Job {
                state: Arc::new(fitting.apply(&job.state)),
                ..job.clone()
            };
            racer.run_aged(&fitted, effort, wants_fixes, on_finding)
        };
        let known = self.fittings.get(&job.state.schema).cloned();
        let report = run(self, known.as_ref())?;
        let may_be_refused = job.state.is_translated()
            && report.cost.all_runs == 0
            && matches!(report.coverage, Coverage::Skipped(Reason::Other(_)));
        if may_be_refused && let Some(fitting) = self.fit(job, known.unwrap_or_default())? {
            return run(self, Some(&fitting));
        }
        Ok(report)
    }

    /// Returns `fitting` with further changes, if the server needs some for the initial database of a race.
    fn fit(&mut self, job: &Job, mut fitting: Fitting) -> Result<Option<Fitting>, Failure> {
        let case = self.prepare(job)?;
        let state = &job.state;
        let Some(Some(proxy)) = self.servers.get_mut(state.database.name()) else {
            return Ok(None);
        };
        let mut probe = |schema: &[&str], rows: &[&str]| proxy.refusals(&case, schema, rows);
        // The race has been skipped, and its reason stands if the server fails now.
        if !fitting.learn(state, &mut probe).unwrap_or(false) {
            return Ok(None);
        }
        self.notes.extend(fitting.notes(state.database));
        let mut lasting = fitting.clone();
        lasting.forget_rows();
        self.fittings.insert(Arc::clone(&state.schema), lasting);
        Ok(Some(fitting))
    }

    /// Runs a race from rows that have not [aged](aging).
    fn run_aged(
        &mut self,
        job: &Job,
        effort: Effort,
        wants_fixes: &dyn Fn(&Sighting) -> bool,
        on_finding: &dyn Fn(&RaceReport),
    ) -> Result<RaceReport, Failure> {
        // The rows must not age while the server starts.
        self.prepare(job)?;
        // A departure that one set of rows has caused must not count against a request, now or later.
        let known = self.profile.borrow().clone();
        let mut first_profile: Option<ServerProfile> = None;
        let report = aging::race(job, |job| {
            let report = self.run_once(job, effort, wants_fixes, on_finding);
            let learned = self.profile.replace(known.clone());
            match &mut first_profile {
                Some(first) => first.retain_confirmed(&learned),
                None => first_profile = Some(learned),
            }
            report
        });
        // Nor must one from rows that no test has had.
        let learned =
            first_profile.filter(|_| job.race.basis.is_repetition() || job.requests.len() > 1);
        self.profile.replace(learned.unwrap_or(known));
        report
    }

    /// Returns the case of a race, and starts its database server unless that is running.
    fn prepare(&mut self, job: &Job) -> Result<Case, Failure> {
        let case = self.case(job)?;
        let name = job.state.database.name();
        if !self.servers.contains_key(name) {
            let server = self.open(&case)?;
            self.servers.insert(name, server);
        }
        Ok(case)
    }

    fn run_once(
        &mut self,
        job: &Job,
        effort: Effort,
        wants_fixes: &dyn Fn(&Sighting) -> bool,
        on_finding: &dyn Fn(&RaceReport),
    ) -> Result<RaceReport, Failure> {
        let config = self.config();
        let case = self.prepare(job)?;
        let name = job.state.database.name();
        let mut racing = Racing {
            job,
            effort,
            wants_fixes,
            on_finding,
            config: &config,
            policy: &self.options.check.policy,
            profile: Rc::clone(&self.profile),
            time_slice: effort.slice_end.map(|end| Rc::new(TimeSlice::until(end))),
            notes: &mut self.notes,
            report: RaceReport {
                race: job.race.clone(),
                sightings: Vec::new(),
                coverage: Coverage::Complete,
                server: None,
                runs: 0,
                cost: Cost::default(),
            },
        };
        let server = self.servers.get_mut(name).and_then(Option::as_mut);
        let result = supervise::catch(|| racing.run(case, server));
        if let Err(failure) = result.flatten() {
            // The next race gets a server in a known state.
            self.servers.remove(name);
            racing.stop(Reason::Failed(failure.to_string()));
        }
        Ok(racing.report)
    }

    fn config(&self) -> CheckOptions {
        let mut explore = self.options.check.explore.clone();
        explore.allow_programs = true;
        explore.limits.states = STATES_MAX;
        explore.granularity = Some(Granularity::Statement);
        CheckOptions {
            explore,
            real_server: RealServer::Never,
            fixes: self.options.check.fixes,
            origin: Origin::CommandLine,
            ..CheckOptions::default()
        }
    }

    /// Starts the server for a case, unless the simulator is to be used.
    fn open(&mut self, case: &Case) -> Result<Option<Proxy>, Failure> {
        let check = &self.options.check;
        let target = match &check.real {
            _ if self.options.is_simulated => return Ok(None),
            Some(target) => target_for(case, Some(target))?,
            None if check.real_server == RealServer::Never => return Ok(None),
            None => temporary_target(case)?,
        };
        match Proxy::open(&target, check.sandbox) {
            Ok(proxy) => Ok(Some(proxy)),
            Err(error) if check.real.is_none() && check.real_server == RealServer::Auto => {
                self.notes.push(format!(
                    "The simulator ran in place of a server, and confirms no finding: {error}"
                ));
                Ok(None)
            }
            Err(error) => Err(Failure::Environment(error.to_string())),
        }
    }

    /// Returns the case of a race, without its setup.
    fn case(&mut self, job: &Job) -> Result<Case, Failure> {
        let database = job.state.database;
        let version = crate::input::default_versions()?.resolve(DatabaseName::Product(database));
        let mut case = Case::new(version, default_isolation(database));
        case.guarantees = Guarantee::DEFAULT.to_vec();
        case.needs_contention = false;
        case.bounds.delays = Some(0);
        case.ignore = self.options.all_ignored();
        let (Some(first), Some(last)) = (job.requests.first(), job.requests.last()) else {
            return Err(supervise::internal_error(&"a race has no request"));
        };
        let is_pair = job.requests.len() > 1;
        // A rival shares the group of its original, so the search omits the mirror image of each order.
        let may_differ = is_pair || job.race.basis.has_rival();
        for (captured, number) in [first, last].into_iter().zip(1..) {
            let (launch, mut request) = handler(captured, &mut self.forks)?;
            // Requests with the same title count as identical.
            if may_differ && (&first.method, &first.path) == (&last.method, &last.path) {
                request.title = format!("{} #{number}", request.title).into();
            }
            let label: Arc<str> = format!("request-{number}").into();
            case.processes.push(Process {
                group: if is_pair {
                    Arc::clone(&label)
                } else {
                    "request".into()
                },
                label,
                sessions: 1,
                isolation: case.isolation,
                connect: None,
                skew_micros: 0,
                body: Body::External(External {
                    launch,
                    may_fail: false,
                    supervision: Supervision::default(),
                    services: self.options.services.clone(),
                    requests: vec![request],
                }),
                events: Arc::from([]),
            });
        }
        Ok(case)
    }
}

/// Returns the server that handles a request, and the request to send to it.
fn handler(captured: &Captured, forks: &mut WarmForks) -> Result<(Launch, Request), Failure> {
    let replay = captured
        .replay
        .as_ref()
        .map_err(|reason| supervise::internal_error(&reason.as_str()))?;
    let mut request = Request {
        title: format!("{} {}", captured.method, captured.path).into(),
        method: "GET".to_owned(),
        path: "/".to_owned(),
        headers: Vec::new(),
        body: String::new(),
    };
    let launch = match &replay.handler {
        Handler::Fork(fork) => Launch::Fork {
            socket: forks.socket(fork),
            function: PausedFork::FUNCTION.to_owned(),
            span: 0..0,
        },
        Handler::Command(argv, recording) => {
            request = recording.own.request.clone();
            Launch::Command(CommandLine {
                argv: argv.to_vec(),
                directory: None,
                span: 0..0,
            })
        }
    };
    Ok((launch, request))
}

/// Returns a script that creates the tables and their rows. The simulated PostgreSQL cannot turn off
/// foreign keys, so those that are added to a table follow the rows, as do the triggers. The others
/// refer to tables that were created earlier, which are filled earlier too.
fn script_for_simulator(state: &State) -> String {
    let State {
        database, schema, ..
    } = state;
    let rows = &state.all_rows();
    if *database != Dialect::Postgres {
        let settings = "foreign_key_checks = 0, sql_mode = 'NO_AUTO_VALUE_ON_ZERO'";
        return format!("{schema}\nSET {settings};\n{rows}");
    }
    let head = |sql: &str| Vec::from_iter(names(head(sql, *database), *database));
    let is_late = |sql: &&str| {
        let head = head(sql);
        let has = |word: &str| head.iter().take(4).any(|other| other == word);
        (has("create") && has("trigger"))
            || head.ends_with(&["foreign".into(), "key".into()]) && has("alter")
    };
    let (late, early): (Vec<&str>, Vec<&str>) =
        statements(schema, *database).into_iter().partition(is_late);
    let created = Vec::from_iter(early.iter().map(|sql| head(sql).pop()));
    let mut inserts = statements(rows, *database);
    inserts.sort_by_cached_key(|sql| {
        let table = head(sql).pop();
        created
            .iter()
            .position(|name| *name == table)
            .unwrap_or(usize::MAX)
    });
    [early, vec!["BEGIN"], inserts, vec!["COMMIT"], late]
        .concat()
        .join(";\n")
}

impl Job {
    /// Returns the scenario of a case whose setup is `script`.
    fn scenario(&self, mut case: Case, script: &str) -> Scenario {
        case.setup = Setup::from_files(&[Source::new("the schema", script)], case.database);
        let race = &self.race;
        Scenario {
            source: Source::new(race.routes.join(" and ").as_str(), ""),
            title: race.test.as_str().into(),
            description: "".into(),
            sources: Vec::new(),
            cases: vec![case],
        }
    }

    /// Returns whether a violation is reported. A body that shows the row of a rival, as a list of members
    /// does, differs from every serial one without being wrong.
    fn counts(&self, violation: &Violation) -> bool {
        let is_only_body = |finding: &Finding| {
            let mut subjects = finding.subjects.iter();
            finding.kind == FindingKind::Answer
                && subjects.all(|own| matches!(own, Subject::Body(_)))
        };
        !(self.race.basis.has_rival() && violation.finding.iter().any(is_only_body))
    }

    /// Returns the values that its requests carry, as the database sees them.
    fn input(&self) -> String {
        let recorded = self.requests.iter().map(|request| &*request.input);
        let replacements = self.race.basis.replacements().iter();
        let substitutes = replacements.map(|replacement| &*replacement.substitute);
        Vec::from_iter(recorded.chain(substitutes)).join("\n")
    }

    /// Returns the server, if it is a command.
    fn command(
        &self,
        profile: &Rc<RefCell<ServerProfile>>,
        time_slice: Option<Rc<TimeSlice>>,
    ) -> Option<ServerCommand> {
        let recording =
            |captured: Option<&Arc<Captured>>| match &captured?.replay.as_ref().ok()?.handler {
                Handler::Command(_, recording) => Some(recording.clone()),
                Handler::Fork(_) => None,
            };
        let requests = &self.requests;
        Some(ServerCommand {
            recordings: vec![recording(requests.first())?, recording(requests.last())?],
            profile: Rc::clone(profile),
            time_slice,
        })
    }

    fn recorded_test(
        &self,
        profile: &Rc<RefCell<ServerProfile>>,
        time_slice: Option<Rc<TimeSlice>>,
    ) -> RecordedTest {
        RecordedTest {
            rows: self.state.rows.as_str().into(),
            lazy_tables: self.state.lazy_tables(),
            known_turns: self.known_turns.clone(),
            is_translated: self.state.is_translated(),
            cache: CACHE_TABLE,
            command: self.command(profile, time_slice),
            swaps: vec![Swap::default(), self.swap.clone()],
            ignored_event: self.race.basis.has_rival().then_some(LOGIN_EVENT),
        }
    }
}

impl<'a> Racing<'a> {
    /// Records why the search has not been completed.
    fn stop(&mut self, reason: Reason) {
        // Stopping a run makes it fail in some way, which is not the cause.
        let reason = if supervise::is_interrupted() {
            Reason::Interrupted
        } else if self.effort.deadline.is_some_and(|at| Instant::now() > at)
            || self.time_slice.iter().any(|slice| slice.has_yielded())
        {
            Reason::OutOfTime
        } else {
            reason
        };
        let has_raced = self.report.runs > 0 || !self.report.sightings.is_empty();
        self.report.coverage = if has_raced || reason.is_external() {
            Coverage::CutShort(reason)
        } else {
            Coverage::Skipped(reason)
        };
    }

    fn reporter<'b>(
        &self,
        checker: &'b Checker<'b>,
        selected: &'b SelectedCase<'b>,
        are_confirmed: bool,
    ) -> Reporter<'b>
    where
        'a: 'b,
    {
        Reporter {
            checker,
            selected,
            policy: self.policy,
            empty: self.report.clone(),
            are_confirmed,
            on_finding: self.on_finding,
            start: Instant::now(),
        }
    }

    /// Runs the race on `server`, or on the simulator if there is none.
    fn run(&mut self, case: Case, server: Option<&mut Proxy>) -> Result<(), Failure> {
        let job = self.job;
        let checker = Checker::new(self.config, &(), 1);
        let _core = self.config.explore.threads.occupy();
        let Some(proxy) = server else {
            let scenario = job.scenario(case, &script_for_simulator(&job.state));
            // The rows hold the times at which the test ran.
            let selected = SelectedCase {
                is_imported: true,
                ..SelectedCase::new(&scenario, &scenario.cases[0])
            };
            let mut backend = Simulator::new(checker.context(&selected), &job.known_turns);
            self.report.server = Some(backend.name());
            let reporter = self.reporter(&checker, &selected, false);
            let result = self.check(&mut backend, &reporter);
            // Each program runs on its own, against the replies that the simulator has computed.
            let runs = backend.program_runs();
            self.report.cost = Cost {
                all_runs: runs,
                server_starts: job.command(&self.profile, None).map_or(0, |_| runs),
                ..Cost::default()
            };
            return result;
        };
        let scenario = job.scenario(case, &job.state.schema);
        let selected = SelectedCase::new(&scenario, &scenario.cases[0]);
        let searched = ServerCase {
            test: Some(job.recorded_test(&self.profile, self.time_slice.clone())),
            ..ServerCase::new(selected.case.clone())
        };
        let has_command = searched.test.iter().any(|own| own.command.is_some());
        self.report.server = Some(proxy.version());
        let reporter = self.reporter(&checker, &selected, true);
        let on_finding = |found: &Exploration| {
            let is_finding = |own: &&Violation| job.counts(own) && !is_session_text(own);
            for violation in found.violations().filter(is_finding) {
                reporter.report(violation, found, &[]);
            }
        };
        let before = proxy.totals();
        let mut backend = Server::new(proxy, checker.context(&selected), searched);
        backend.on_finding = &on_finding;
        let result = self.check(&mut backend, &reporter);
        if let Some(reason) = backend.cold_reason() {
            let routes = job.race.routes.join("` with `");
            self.notes.push(format!(
                "Slow: the server was started again for every run of `{routes}`, because it seems \
                 to keep state in memory. When it kept running, it {reason}."
            ));
        }
        let after = proxy.totals();
        self.report.cost = Cost {
            all_runs: after.runs - before.runs,
            server_starts: u64::from(has_command) * (after.starts - before.starts),
            ..Cost::default()
        };
        result
    }

    /// Checks the case with a search that goes on after a violation, and reports on each of them.
    fn check(&mut self, backend: &mut dyn Backend, reporter: &Reporter<'_>) -> Result<(), Failure> {
        let mut options = SearchOptions {
            orders: if self.effort.is_brief {
                Orders::Promising
            } else {
                Orders::Preemptions(1)
            },
            goes_on: true,
            time_limit: RACE_TIME,
            deadline: self.effort.deadline,
        };
        let start = Instant::now();
        let (found, notes) = match backend.search(&options)?.outcome {
            CaseOutcome::Done(found, notes) => (found, notes),
            CaseOutcome::Unsupported(problem)
            | CaseOutcome::Invalid(problem)
            | CaseOutcome::Internal(problem) => {
                self.stop(backend.reason(&problem));
                return Ok(());
            }
        };
        let elapsed = start.elapsed();
        options.time_limit = FIX_TIME.0 + FIX_TIME.1 * elapsed;
        self.report.runs = found.counts.runs();
        let input = self.job.input();
        for violation in found.violations().filter(|own| self.job.counts(own)) {
            if is_session_text(violation) {
                let routes = self.job.race.routes.join("` with `");
                self.notes.push(format!(
                    "Not a finding: the page of `{routes}` can show an outdated session, as when a \
                     flash message appears twice."
                ));
                continue;
            }
            let mut sighting = reporter.report(violation, &found, &notes);
            if sighting.report.is_some()
                && !violation.is_for_review()
                && (self.wants_fixes)(&sighting)
                && let Some(report) = &mut sighting.report
            {
                let others = found.violations().filter(|other| *other != violation);
                let surroundings = Surroundings {
                    others: &Vec::from_iter(others.cloned()),
                    recorded_input: Some(&input),
                };
                let fixed = reporter.checker.add_fixes(
                    backend,
                    reporter.selected,
                    surroundings,
                    &options,
                    Duration::ZERO,
                    report,
                );
                // The sighting stands without them.
                if fixed.is_err() {
                    report.fixes = None;
                }
            }
            if let Some(fixes) = sighting.report.as_mut().and_then(|own| own.fixes.as_mut()) {
                fixes.is_postponed = self.effort.is_brief && !violation.is_for_review();
            }
            self.report.sightings.push(sighting);
        }
        let reason = match found.verdict_without_violations() {
            Verdict::Holds
            | Verdict::Vacuous(VacuousReason::NoContention | VacuousReason::NoRowWritten) => {
                return Ok(());
            }
            Verdict::Incomplete(reason) => match reason.cause() {
                IncompleteReason::Program(cause) => Reason::Other(cause.clone()),
                // No limit is so low that it stops a search before its first run.
                cause if self.report.runs == 0 => Reason::Other(cause.to_string()),
                limit => Reason::Unfinished(limit.to_string()),
            },
            Verdict::Vacuous(reason) => Reason::Other(reason.to_string()),
            other => Reason::Other(other.to_string()),
        };
        self.stop(reason);
        Ok(())
    }
}
