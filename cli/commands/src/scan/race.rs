//! Races two requests, on a temporary server or on the simulator.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_explorer::SerialOutcomes;
use rowlock_model::cause::Fact;
use rowlock_model::finding::Finding;
use rowlock_model::http::Request;
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::{DatabaseName, Dialect, Guarantee, sql_text};
use rowlock_oracle::{KnownTurn, TurnPosition};
use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_real::search::{Goal, Harm, Seen, Survey, Surveyed};
use rowlock_reports::check::CaseReport;
use rowlock_reports::real::ConfirmationReport;
use rowlock_reports::scan::{Coverage, FindingKind, Race, RaceReport, Sighting};
use rowlock_scenarios::replay::Confirmation;
use rowlock_scenarios::replay::free::Evidence;
use rowlock_scenarios::scenario::{
    Body, CommandLine, External, Launch, Process, default_isolation,
};

use super::ScanOptions;
use super::capture::{Captured, Handler, PausedFork};
use super::shape::names;
use super::state::State;
use super::warm::WarmForks;
use crate::live::Target;
use crate::run::check::Checker;
use crate::run::fixes::{CACHE_TABLE, Server, serial_outcomes};
use crate::run::real::{self, ServerSearch, search_limits, target_for, temporary_target};
use crate::run::suite::{SelectedCase, search_alone};
use crate::run::{
    Case, CaseOutcome, CheckOptions, Failure, Origin, RealServer, Scenario, Setup, Source,
    Supervision,
};
use crate::{Exploration, Granularity, Verdict, supervise};

/// The time limit of a race on a server. A request that hangs is noticed much earlier, and the number
/// of runs has a limit too.
const RACE_TIME: Duration = Duration::from_secs(300);

/// The time limit of a race on the simulator.
const SIMULATION_TIME: Duration = Duration::from_secs(60);

/// The time that remains after that limit, or after the deadline, to confirm what has been found.
const CONFIRMATION_TIME: Duration = Duration::from_secs(15);

/// The time limit for the fixes of one sighting: a constant, and a multiple of the time of its race.
const FIX_TIME: (Duration, u32) = (Duration::from_secs(10), 3);

/// The reason for which a race stops at the deadline.
pub(super) const OUT_OF_TIME: &str = "the time limit of the scan was reached";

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
}

/// How much of a race to run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effort {
    /// Whether to stop after the few orders that expose most races.
    pub(crate) is_brief: bool,
    /// The end of the time budget of the scan.
    pub(crate) deadline: Option<Instant>,
}

/// Runs one race after another on one thread, and keeps its server between them.
pub(crate) struct Racer<'a> {
    options: &'a ScanOptions,
    /// The server of each database that has been needed, or `None` if the simulator takes its place.
    servers: BTreeMap<&'static str, Option<(Target, Proxy)>>,
    forks: WarmForks,
    /// Why the simulator has taken the place of a server without being asked for.
    pub(crate) notes: Vec<String>,
}

/// One race in progress.
struct Racing<'a> {
    job: &'a Job,
    effort: Effort,
    wants_fixes: &'a dyn Fn(&Sighting) -> bool,
    config: CheckOptions,
    report: RaceReport,
}

impl<'a> Racer<'a> {
    pub(crate) fn new(options: &'a ScanOptions) -> Racer<'a> {
        Racer {
            options,
            servers: BTreeMap::new(),
            forks: WarmForks::default(),
            notes: Vec::new(),
        }
    }

    /// Runs a race. `wants_fixes` is called once for each sighting.
    ///
    /// # Errors
    /// Fails only if no race can run, as when the server that the user has named cannot start.
    pub(crate) fn run(
        &mut self,
        job: &Job,
        effort: Effort,
        wants_fixes: &dyn Fn(&Sighting) -> bool,
    ) -> Result<RaceReport, Failure> {
        let mut racing = Racing {
            job,
            effort,
            wants_fixes,
            config: self.config(),
            report: RaceReport {
                race: job.race.clone(),
                sightings: Vec::new(),
                coverage: Coverage::Complete,
                server: None,
                runs: 0,
            },
        };
        let case = self.case(job)?;
        let name = job.state.database.name();
        if !self.servers.contains_key(name) {
            let server = self.open(&case)?;
            self.servers.insert(name, server);
        }
        let server = self.servers.get_mut(name).and_then(Option::as_mut);
        let result = supervise::catch(|| match server {
            Some((target, proxy)) => racing.on_server(case, target, proxy),
            None => racing.on_simulator(case),
        });
        if let Err(failure) = result.flatten() {
            // The next race gets a server in a known state.
            self.servers.remove(name);
            racing.stop(failure.to_string());
        }
        Ok(racing.report)
    }

    fn config(&self) -> CheckOptions {
        let mut explore = self.options.check.explore.clone();
        explore.allow_programs = true;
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
    fn open(&mut self, case: &Case) -> Result<Option<(Target, Proxy)>, Failure> {
        let check = &self.options.check;
        let target = match &check.real {
            _ if self.options.is_simulated => return Ok(None),
            Some(target) => target_for(case, Some(target))?,
            None if check.real_server == RealServer::Never => return Ok(None),
            None => temporary_target(case)?,
        };
        match Proxy::open(&target, check.sandbox) {
            Ok(proxy) => Ok(Some((target, proxy))),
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
        case.guarantees = vec![Guarantee::NoDeadlock, Guarantee::NoLeak, Guarantee::NoRace];
        case.needs_contention = false;
        case.bounds.delays = Some(0);
        case.ignore = self.options.all_ignored();
        let (Some(first), Some(last)) = (job.requests.first(), job.requests.last()) else {
            return Err(supervise::internal_error(&"a race has no request"));
        };
        let is_pair = job.requests.len() > 1;
        for (captured, number) in [first, last].into_iter().zip(1..) {
            let (launch, mut request) = handler(captured, &mut self.forks)?;
            // Requests with the same title count as identical.
            if is_pair && (&first.method, &first.path) == (&last.method, &last.path) {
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

/// Returns the server that handles a request, and what to send to it.
fn handler(captured: &Captured, forks: &mut WarmForks) -> Result<(Launch, Request), Failure> {
    let replay = captured
        .replay
        .as_ref()
        .map_err(|reason| supervise::internal_error(reason))?;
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
        Handler::Command(argv, sent) => {
            request.method = sent.method.clone();
            request.path = sent.path.clone();
            request.headers = sent.headers.clone();
            request.body = sent.body.clone();
            Launch::Command(CommandLine {
                argv: argv.to_vec(),
                directory: None,
                span: 0..0,
            })
        }
    };
    Ok((launch, request))
}

fn statements(script: &str, dialect: Dialect) -> Vec<&str> {
    let ranges = sql_text::statements(script, dialect).into_iter();
    ranges.map(|range| &script[range]).collect()
}

/// Returns a script that creates the tables and their rows. The simulated PostgreSQL cannot turn off
/// foreign keys, so those that are added to a table follow the rows, as do the triggers. The others
/// refer to tables that were created earlier, which are filled earlier too.
fn script_for_simulator(state: &State) -> String {
    let State {
        database,
        schema,
        rows,
        ..
    } = state;
    if *database != Dialect::Postgres {
        let settings = "foreign_key_checks = 0, sql_mode = 'NO_AUTO_VALUE_ON_ZERO'";
        return format!("{schema}\nSET {settings};\n{rows}");
    }
    let head = |sql: &str| Vec::from_iter(names(sql.split('(').next().unwrap_or(sql), *database));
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

/// Returns a function that stops a run after Ctrl-C, after `limit` from now, or at `deadline`.
fn interruption(limit: Duration, deadline: Option<Instant>) -> impl Fn() -> ControlFlow<String> {
    let stop = real::interruption(limit);
    move || {
        if deadline.is_some_and(|at| Instant::now() > at) {
            ControlFlow::Break(OUT_OF_TIME.to_owned())
        } else {
            stop()
        }
    }
}

impl Racing<'_> {
    /// Returns the scenario of a case whose setup is `script`.
    fn scenario(&self, mut case: Case, script: &str) -> Scenario {
        case.setup = Setup::from_files(&[Source::new("the schema", script)], case.database);
        let race = &self.job.race;
        Scenario {
            source: Source::new(race.routes.join(" and ").as_str(), ""),
            title: race.test.as_str().into(),
            description: "".into(),
            sources: Vec::new(),
            cases: vec![case],
        }
    }

    /// Records why the search has not been completed.
    fn stop(&mut self, reason: String) {
        let is_stopped = interruption(Duration::MAX, self.effort.deadline)().is_break();
        self.report.coverage = if self.report.runs > 0 || is_stopped {
            Coverage::CutShort(reason)
        } else {
            Coverage::Skipped(reason)
        };
    }

    /// Sets the time limit of the next search, which ends no later than the scan.
    fn allow(&mut self, time: Duration) {
        let left = self
            .effort
            .deadline
            .map(|at| at.saturating_duration_since(Instant::now()));
        let time = left.map_or(time, |left| left.min(time));
        self.config.explore.limits.time_ms = (time.as_millis() as u64).max(1);
    }

    fn on_server(&mut self, case: Case, target: &Target, proxy: &mut Proxy) -> Result<(), Failure> {
        let state = &self.job.state;
        let scenario = self.scenario(case, &state.schema);
        let selected = SelectedCase::new(&scenario, &scenario.cases[0]);
        let survey = Survey {
            rows: state.rows.as_str().into(),
            known_turns: self.job.known_turns.clone(),
            cache: CACHE_TABLE,
            is_brief: self.effort.is_brief,
        };
        let server = proxy.version();
        let deadline = self.effort.deadline;
        self.report.server = Some(server.clone());
        let start = Instant::now();
        let stop = interruption(RACE_TIME, deadline);
        let last_deadline = deadline.map(|at| at + CONFIRMATION_TIME);
        let last_stop = interruption(RACE_TIME + CONFIRMATION_TIME, last_deadline);
        let limits = search_limits(&self.config.explore);
        let mut found = match proxy.survey(selected.case, &survey, &limits, [&stop, &last_stop]) {
            Ok(found) => found,
            Err(ProxyError::Server(message)) => return Err(Failure::Environment(message)),
            Err(error) => {
                self.stop(error.to_string());
                return Ok(());
            }
        };
        self.report.runs = found.counts.executions;
        let fix_time = FIX_TIME.0 + FIX_TIME.1 * start.elapsed();
        let brevity = survey
            .is_brief
            .then(|| "only the most promising orders were tried".to_owned());
        if let Some(reason) = found.shortfall.take().or(brevity) {
            self.stop(reason);
        }
        let known = Vec::from_iter(found.seen.iter().map(|seen| seen.symptom.clone()));
        for (seen, symptom) in std::mem::take(&mut found.seen).into_iter().zip(&known) {
            let mut sighting = self.sighting(&selected, &server, &found, seen);
            if (self.wants_fixes)(&sighting)
                && let (Some(report), Some(serial)) = (&mut sighting.report, &found.serial)
            {
                self.allow(fix_time);
                let search = ServerSearch {
                    target: target.clone(),
                    case: selected.case.clone(),
                    time_limit: fix_time,
                    left_out: Vec::new(),
                    note: None,
                };
                let stop = interruption(fix_time, deadline);
                let known = &known;
                let server = Server::new(
                    proxy,
                    &search,
                    &self.config.explore,
                    &stop,
                    self.report.runs,
                )
                .surveying(&survey, Goal { symptom, known }, serial.clone());
                self.add_fixes(&selected, Some(server), report);
            }
            self.report.sightings.push(sighting);
        }
        Ok(())
    }

    fn add_fixes(
        &self,
        selected: &SelectedCase<'_>,
        server: Option<Server<'_>>,
        report: &mut CaseReport,
    ) {
        let checker = Checker::new(&self.config, &(), 1);
        // The sighting stands without them.
        if checker
            .add_fixes(selected, Duration::ZERO, server, report)
            .is_err()
        {
            report.fixes = None;
        }
    }

    /// Explains a violation that `server` has shown twice.
    fn sighting(
        &self,
        selected: &SelectedCase<'_>,
        server: &str,
        found: &Surveyed,
        seen: Seen,
    ) -> Sighting {
        let mut sighting = Sighting {
            finding: Finding::new(
                match seen.symptom.harm {
                    Harm::WrongRows => FindingKind::WrongRows,
                    Harm::EffectTwice => FindingKind::EffectTwice,
                    Harm::Error => FindingKind::Error,
                    Harm::AcceptedTwice => FindingKind::AcceptedTwice,
                },
                &seen.symptom.tables,
            ),
            place: None,
            detail: seen.detail,
            answers: seen.answers,
            report: None,
        };
        let Some((mut violation, observed)) = seen.repetition else {
            return sighting;
        };
        if let Some(observed) = observed {
            rowlock_explorer::explain_observed(&mut violation, &observed);
        }
        sighting.place = seen
            .step
            .and_then(|at| violation.stacks.get(&at)?.first().cloned());
        let scope = Proxy::scope(selected.case, server);
        let exploration = Exploration {
            counts: found.counts.clone(),
            ..Exploration::new(Verdict::Violated(Box::new(violation)), scope)
        };
        let report = sighting
            .report
            .insert(CaseReport::new(selected.named.clone()));
        let outcome = CaseOutcome::Done(exploration, Vec::new());
        Checker::new(&self.config, &(), 1).add_outcome(
            selected,
            outcome,
            None,
            Duration::ZERO,
            report,
        );
        report.is_explored = true;
        report.confirmation = Some(ConfirmationReport {
            case: selected.named.clone(),
            server: server.to_owned(),
            has_programs: true,
            compares_steps: false,
            confirmation: Confirmation::Confirmed(Evidence::Property),
            ignored: Vec::new(),
        });
        sighting
    }

    /// Says which request does not behave on the simulator as it did in its test, if any. After a
    /// redirect to the login page, for example, the absence of a race would mean nothing.
    fn departure_from_test(
        &self,
        case: &Case,
        serial: &SerialOutcomes,
        compares_writes: bool,
    ) -> Option<String> {
        let (runs, _) = serial.runs.as_ref()?;
        let turn = self.job.known_turns.iter().find(|turn| {
            let group = &case.processes[turn.process].group;
            let all = runs.iter().flat_map(|run| &run.processes);
            let mut agreements = all.filter(|own| own.group == *group).map(|own| {
                own.answers
                    .iter()
                    .any(|answer| answer.http_status == Some(turn.status))
                    && (own.writes > 0 || !turn.writes || !compares_writes)
            });
            match turn.position {
                TurnPosition::AsListedOrFirst => !agreements.all(|agrees| agrees),
                TurnPosition::AsListed | TurnPosition::First => !agreements.any(|agrees| agrees),
            }
        })?;
        let route = self.job.requests[turn.process].endpoint();
        let status = turn.status;
        Some(if compares_writes {
            format!("{route} sent a write in the test, but changed no row on the simulator")
        } else {
            format!("{route} got status {status} in the test, but not on the simulator")
        })
    }

    /// Runs the default check, which stops at its first violation.
    fn on_simulator(&mut self, case: Case) -> Result<(), Failure> {
        self.report.server = Some(format!("simulated {}", case.version));
        let scenario = self.scenario(case, &script_for_simulator(&self.job.state));
        // The rows hold the times at which the test ran.
        let selected = SelectedCase {
            is_imported: true,
            ..SelectedCase::new(&scenario, &scenario.cases[0])
        };
        self.allow(SIMULATION_TIME);
        // If there are no outcomes, the search reports the reason.
        let serial = serial_outcomes(&selected, self.config.explore.clone());
        let [other_status, no_write] = [false, true]
            .map(|writes| self.departure_from_test(selected.case, serial.as_ref()?, writes));
        if let Some(reason) = other_status {
            self.stop(reason);
            return Ok(());
        }
        let Some((attempt, elapsed)) = search_alone(&self.config, &selected, &()) else {
            return Ok(());
        };
        let exploration = match &attempt.outcome {
            CaseOutcome::Done(exploration, _) => exploration,
            CaseOutcome::Unsupported(problem)
            | CaseOutcome::Invalid(problem)
            | CaseOutcome::Internal(problem) => {
                let line = problem.title.lines().next().unwrap_or_default();
                self.stop(format!("on the simulator, {line}"));
                return Ok(());
            }
        };
        self.report.runs = exploration.counts.terminal_states;
        let violation = match &exploration.verdict {
            Verdict::Violated(violation) => violation,
            Verdict::Holds
            | Verdict::Vacuous(VacuousReason::NoContention | VacuousReason::NoRowWritten) => {
                // The write may have matched no row in the test either, so a finding would count.
                self.report.coverage = no_write.map_or(Coverage::Complete, Coverage::Skipped);
                return Ok(());
            }
            other => {
                self.stop(other.to_string());
                return Ok(());
            }
        };
        self.report.coverage =
            Coverage::CutShort("the simulator stops at the first race".to_owned());
        let mut facts = Vec::from_iter(violation.trace.iter().flat_map(|t| t.cause.facts.clone()));
        let changes = facts.iter_mut().flat_map(Fact::changes_mut);
        let mut tables = Vec::from_iter(changes.map(|change| change.table.clone()));
        tables.sort();
        tables.dedup();
        let mut sighting = Sighting {
            finding: Finding::new(
                if violation.property == Guarantee::NoRace {
                    FindingKind::WrongRows
                } else {
                    FindingKind::Error
                },
                tables,
            ),
            place: facts
                .iter()
                .flat_map(Fact::steps)
                .max()
                .and_then(|at| violation.stacks.get(&at)?.first().cloned()),
            detail: violation.detail.clone(),
            answers: Vec::new(),
            report: None,
        };
        let report = sighting
            .report
            .insert(CaseReport::new(selected.named.clone()));
        report.is_explored = true;
        Checker::new(&self.config, &(), 1).add_outcome(
            &selected,
            attempt.outcome,
            None,
            elapsed,
            report,
        );
        if (self.wants_fixes)(&sighting)
            && let Some(report) = &mut sighting.report
        {
            self.allow(FIX_TIME.0 + FIX_TIME.1 * elapsed);
            self.add_fixes(&selected, None, report);
        }
        self.report.sightings.push(sighting);
        Ok(())
    }
}
