//! The backend that searches on a real database server. A server cannot undo a step, so every run
//! starts again from the initial state.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::Row;
use rowlock_model::fault::FaultKind;
use rowlock_model::finding::Finding;
use rowlock_model::scope::duration_text;
use rowlock_oracle::SerialOutcomes;
use rowlock_real::proxy::{Errors, Interrupt, Proxy, ProxyError};
use rowlock_real::search::{self, Expiry, RecordedTest, SearchLimits, SearchResult};
use rowlock_reports::real::ConfirmationReport;
use rowlock_reports::scan::Reason;
use rowlock_scenarios::scenario::{Process, Step, StepAction};

use super::{Backend, Orders, SearchContext, SearchOptions, Trial, TrialLimits, Trials};
use crate::report::Diagnostic;
use crate::run::real::{self, Servers};
use crate::run::{Attempt, Case, CaseOutcome, Failure, Rejected};
use crate::simulation::coverage::vacuous_hint;
use crate::{
    Counts, Exploration, Granularity, Note, Progress, Setting, Verdict, Violation, supervise,
};

/// The number of runs allowed for trying one candidate fix is `RUNS.0 + RUNS.1 * n`, where `n` is
/// the number of runs of the search that found the violation. All candidates together may use
/// `SEARCHES` times as many.
const RUNS: (u64, u64) = (200, 4);
const SEARCHES: u64 = 2;

/// A case that has been prepared for a search on a real server.
pub(crate) struct ServerCase {
    /// The case, including the built-in checks that the options request.
    pub(crate) case: Case,
    /// The names of the features that the case needs but a real server cannot explore, such as
    /// `clock advances`. If there are any, a search that finds no violation is `incomplete` instead
    /// of `holds`.
    pub(crate) left_out: Vec<String>,
    /// The note that tells the user why the search moved to a real server. It is `None` if the user
    /// asked for the server.
    pub(crate) note: Option<String>,
    /// The initial rows and the responses that a scan recorded in a test, if the case comes from
    /// one.
    pub(crate) test: Option<RecordedTest>,
}

impl ServerCase {
    /// Describes a case that the user wants to be searched on a server.
    pub(crate) fn new(case: Case) -> ServerCase {
        ServerCase {
            case,
            left_out: Vec::new(),
            note: None,
            test: None,
        }
    }
}

/// A real server, and the case to search on it.
pub(crate) struct Server<'a> {
    proxy: &'a mut Proxy,
    context: SearchContext<'a>,
    searched: ServerCase,
    /// The options of the last search.
    last: SearchOptions,
    /// The result of the last search, with which the searches for fixes are compared.
    result: Option<SearchResult>,
    /// Whether the last search was abandoned because a request behaved differently than in the test
    /// that it was recorded from, for example by getting another status.
    has_departed: bool,
}

/// Returns the clause `a real server cannot explore ...` for the features in `parts`, or `None` if
/// there are none.
fn cannot_explore(parts: &[String]) -> Option<String> {
    (!parts.is_empty()).then(|| format!("a real server cannot explore {}", parts.join(", ")))
}

/// Returns a function that stops a run after Ctrl-C, after `limit` unless it is zero, or at `deadline`.
fn interruption(limit: Duration, deadline: Option<Instant>) -> impl Fn() -> ControlFlow<String> {
    let stop = real::interruption(limit);
    move || {
        if deadline.is_some_and(|at| Instant::now() > at) {
            ControlFlow::Break(Reason::OutOfTime.as_str().to_owned())
        } else {
            stop()
        }
    }
}

impl<'a> Server<'a> {
    pub(crate) fn new(
        proxy: &'a mut Proxy,
        context: SearchContext<'a>,
        mut searched: ServerCase,
    ) -> Server<'a> {
        let sleeps =
            |step: &Step| matches!(step.action, StepAction::Sleep(time) if !time.is_zero());
        if searched
            .case
            .processes
            .iter()
            .flat_map(Process::steps)
            .any(sleeps)
        {
            searched.left_out.push("the timing of sleeps".to_owned());
        }
        Server {
            proxy,
            context,
            searched,
            last: SearchOptions::of_check(context.config, context.selected.case),
            result: None,
            has_departed: false,
        }
    }

    /// Returns why the last search had to start the application's server process again for every
    /// run, if it had to. See [`SearchResult::cold_reason`].
    pub(crate) fn cold_reason(&self) -> Option<String> {
        self.result.as_ref()?.cold_reason.clone()
    }

    /// Returns whether the simulator would look for races inside statements.
    fn wants_preemptions(&self) -> bool {
        self.context.config.explore.granularity != Some(Granularity::Statement)
            && self.searched.case.bounds.preemptions > 0
    }

    /// Sends the recorded requests of the case one after another, without a search. `order` has the
    /// indexes of their processes. See [`Proxy::probe`].
    pub(crate) fn probe(
        &mut self,
        order: &[usize],
        options: &SearchOptions,
    ) -> Result<search::Probe, ProxyError> {
        let stop = interruption(options.time_limit, options.deadline);
        let options = proxy_options(self.context, &self.searched, options, &stop);
        self.proxy.probe(&options, order)
    }

    /// Searches the case. If the user has set no bound on delays, programs on SQLite are first searched
    /// without any. If that passes although something can expire, such as a lease, the case gets one delay
    /// and is searched again. The searches for fixes then have that delay too.
    fn explore(
        &mut self,
        options: &SearchOptions,
        interrupt: Interrupt<'_>,
        on_run: &dyn Fn(&Counts),
    ) -> Result<SearchResult, ProxyError> {
        let proxy_options = search::SearchOptions {
            on_run,
            ..proxy_options(self.context, &self.searched, options, interrupt)
        };
        let mut result = self.proxy.explore(&proxy_options)?;
        let bounds = &self.searched.case.bounds;
        let found = &mut result.exploration;
        if bounds.delays.is_some()
            || !result.has_read_clock
            || !found.verdict.holds_or_lacks_subject()
        {
            return Ok(result);
        }
        match self.proxy.find_expiry(&proxy_options) {
            Ok(Expiry::NotSeen) => Ok(result),
            Ok(Expiry::BeyondMaxDelay) => {
                found.verdict = Verdict::stopped(format!(
                    "no violation without a delay, but the programs compare the clock with a time that \
                     is more than {} away, such as the end of a lease",
                    duration_text(bounds.max_delay_ms)
                ));
                found.notes.extend([
                    Note::hint("to check what happens when that time passes, raise ")
                        .setting(Setting::MaxDelay, ""),
                    Note::hint("to assume that it never passes, ").setting_to(
                        Setting::Faults,
                        &bounds
                            .retaining(|kind| kind != FaultKind::Delay)
                            .fault_list(),
                        "",
                    ),
                ]);
                Ok(result)
            }
            // If a limit has stopped the experiment, the search finds out by itself or states that limit.
            Ok(Expiry::WithinMaxDelay) | Err(ProxyError::Unsupported(_)) => {
                self.searched.case.bounds.delays = Some(1);
                self.explore(options, interrupt, on_run)
            }
            Err(error) => Err(error),
        }
    }

    /// Adjusts a result for the features that a real server could not explore. A search that would
    /// hold becomes `incomplete` if the case needs any of them. `inner_race` describes a statement
    /// that may have a race inside it, which only the simulator can explore.
    fn qualify(&self, found: &mut Exploration, inner_race: Option<String>) {
        let mut left_out = self.searched.left_out.clone();
        let has_passed = found.verdict_without_violations().holds_or_lacks_subject();
        if let Some(race) = inner_race.filter(|_| has_passed && self.wants_preemptions()) {
            // If the search moved here from the simulator, which would have explored this race, the
            // result is incomplete. A user who asked for a real server has accepted that limit, and
            // only gets a note.
            match self.searched.note {
                Some(_) => left_out.push(race),
                None => found
                    .notes
                    .extend(cannot_explore(&[race]).map(Note::assumption)),
            }
        }
        if let Verdict::Vacuous(reason) = &found.verdict {
            found
                .notes
                .extend(vacuous_hint(&self.searched.case, reason));
        }
        let Some(left_out) = cannot_explore(&left_out) else {
            return;
        };
        let partial = |lead: &str| {
            Verdict::stopped(format!(
                "no {lead} in any order of statements, but {left_out}"
            ))
        };
        match found.verdict {
            _ if found.verdict.holds_or_lacks_subject() => found.verdict = partial("violation"),
            Verdict::Violated(_) | Verdict::Review(_) if has_passed => {
                found.remainder = partial("other violation").into()
            }
            Verdict::Violated(_) | Verdict::Review(_) => {}
            _ => found.notes.push(Note::hint(left_out)),
        }
    }

    /// Returns the note that says on which server the search ran. Returns `None` if the user chose
    /// the server and the verdict is `holds`, because the scope of that verdict already names the
    /// server.
    fn origin(&self, verdict: &Verdict) -> Option<String> {
        let server = self.name();
        match &self.searched.note {
            Some(note) => Some(note.clone()),
            None if *verdict == Verdict::Holds => None,
            None if self.searched.case.has_programs() => {
                Some(format!("the programs ran on {server}"))
            }
            None => Some(format!("the steps ran on {server}")),
        }
    }
}

/// Returns the options with which the proxy runs a search.
fn proxy_options<'a>(
    context: SearchContext<'_>,
    searched: &'a ServerCase,
    options: &SearchOptions,
    interrupt: Interrupt<'a>,
) -> search::SearchOptions<'a> {
    let explore = &context.config.explore;
    let limits = SearchLimits {
        states: explore.limits.states,
        depth: explore.limits.depth,
        program_timeout: explore.programs.timeout,
        is_interrupted: supervise::is_interrupted,
    };
    search::SearchOptions {
        orders: options.orders,
        keeps_going: options.keeps_going,
        test: searched.test.as_ref(),
        seed: context.selected.named.seed.unwrap_or(explore.program_seed),
        explain: rowlock_explorer::explain_observed,
        ..search::SearchOptions::new(&searched.case, limits, interrupt)
    }
}

impl Backend for Server<'_> {
    fn name(&self) -> String {
        self.proxy.version()
    }

    fn search(&mut self, options: &SearchOptions) -> Result<Attempt, Failure> {
        self.last = *options;
        self.has_departed = false;
        let SearchContext {
            selected,
            progress: observer,
            ..
        } = self.context;
        let start = Instant::now();
        let on_run = |counts: &Counts| {
            let progress = Progress {
                states: counts.states,
                transitions: counts.transitions,
                executions: counts.executions,
                ..Progress::default()
            };
            observer.update(&selected.named, &progress, start.elapsed());
        };
        let stop = interruption(options.time_limit, options.deadline);
        let diagnostic = |message| Diagnostic::file(&*selected.named.file, message);
        let result = self.explore(options, &stop, &on_run);
        // If the database server has stopped, the setup and the programs fail too. Report the
        // server's failure instead of theirs.
        if result.is_err() {
            self.check_alive()?;
        }
        let outcome = match result {
            Ok(result) => {
                let mut found = result.exploration.clone();
                self.qualify(&mut found, result.inner_race.clone());
                self.result = Some(result);
                let mut notes = found.notes.clone();
                notes.extend(self.origin(&found.verdict).map(Note::hint));
                CaseOutcome::Done(found, notes)
            }
            Err(ProxyError::Server(message)) => return Err(Failure::Environment(message)),
            Err(ProxyError::Invalid(message)) => CaseOutcome::Invalid(diagnostic(message)),
            Err(ProxyError::Departed(message)) => {
                self.has_departed = true;
                CaseOutcome::Invalid(diagnostic(message))
            }
            Err(ProxyError::Unsupported(message)) => CaseOutcome::Unsupported(diagnostic(message)),
        };
        Ok(Rejected::Nothing.with(outcome))
    }

    fn reason(&self, problem: &Diagnostic) -> Reason {
        if self.has_departed {
            Reason::Departed(problem.title.clone())
        } else {
            Reason::Other(problem.title.clone())
        }
    }

    fn confirm(
        &mut self,
        _: &Violation,
        _: Duration,
        _: &mut Servers,
    ) -> Result<Option<ConfirmationReport>, Failure> {
        // The violation was found on a real server, so it needs no confirmation.
        Ok(None)
    }

    fn check_alive(&self) -> Result<(), Failure> {
        real::check_alive(self.proxy)
    }

    fn trials(&mut self, found: &Exploration, limits: &TrialLimits) -> Box<dyn Trials + '_> {
        let runs_max = RUNS.0 + RUNS.1 * found.counts.executions;
        let orders = match self.last.orders {
            // `Promising` covers only a few likely orders, which is too little to verify a fix.
            Orders::Promising => Orders::Preemptions(1),
            orders => orders,
        };
        let original = self.result.as_ref().expect("a search has returned `found`");
        let mut serial = original.serial_outcomes();
        // A fix need not remove the errors that belong to other violations.
        if let Some((_, errors)) = serial.as_mut().filter(|_| self.last.keeps_going) {
            errors.extend(original.errors.clone());
        }
        Box::new(ServerTrials {
            wants_preemptions: self.wants_preemptions(),
            proxy: &mut *self.proxy,
            context: self.context,
            searched: &self.searched,
            options: SearchOptions {
                orders,
                deadline: limits.real_deadline(),
                ..self.last
            },
            runs_max,
            runs_left: runs_max * SEARCHES,
            serial,
            original,
            finding: found
                .verdict
                .violation()
                .and_then(|violation| violation.finding.clone()),
        })
    }
}

/// The searches for the fixes of one violation.
struct ServerTrials<'a> {
    proxy: &'a mut Proxy,
    context: SearchContext<'a>,
    searched: &'a ServerCase,
    wants_preemptions: bool,
    options: SearchOptions,
    runs_max: u64,
    runs_left: u64,
    /// The outcomes and errors of running the processes one after another, if the last search has
    /// already made those runs. They are reused once instead of being repeated.
    serial: Option<(SerialOutcomes, Errors)>,
    original: &'a SearchResult,
    /// The finding to remove.
    finding: Option<Finding>,
}

impl<'a> ServerTrials<'a> {
    /// Returns the arguments with which the proxy runs a trial.
    fn arguments<'b>(
        &self,
        trial: &'b Trial<'b>,
        interrupt: Interrupt<'b>,
    ) -> (search::SearchOptions<'b>, search::Trial<'b>)
    where
        'a: 'b,
    {
        let mut options = proxy_options(self.context, self.searched, &self.options, interrupt);
        options.case = &trial.case;
        let change = search::Trial {
            rewriter: Arc::clone(&trial.rewriter),
            setup: trial.setup,
            original: self.original,
            finding: self.finding.clone(),
            tolerated: trial.tolerated,
        };
        (options, change)
    }
}

impl Trials for ServerTrials<'_> {
    fn case(&self) -> &Case {
        &self.searched.case
    }

    fn can_add_transaction(&self) -> bool {
        // The proxy commits an added transaction only when the program has finished its work. By
        // then the program can no longer crash or lose its connection, so the search would miss
        // those faults just before the commit.
        let bounds = &self.searched.case.bounds;
        bounds.crashes == 0 && bounds.drops == 0
    }

    fn is_exhausted(&self) -> bool {
        self.runs_left == 0 || interruption(Duration::ZERO, self.options.deadline)().is_break()
    }

    fn query(&mut self, sql: &str) -> Option<Vec<Row>> {
        self.proxy.query(sql).ok()
    }

    fn serial_runs(&mut self, trial: &Trial<'_>) -> Option<(SerialOutcomes, Errors)> {
        let stop = interruption(Duration::ZERO, self.options.deadline);
        let (options, change) = self.arguments(trial, &stop);
        let known = self.serial.take();
        let serial = known.or_else(|| self.proxy.serial_outcomes(&options, &change));
        if serial.is_none() && !trial.errors.has_change {
            // The unchanged case could not be run one process after another, which means that a
            // limit was reached. No fix can be verified without those outcomes, so end all trials.
            self.runs_left = 0;
        }
        let (outcomes, errors) = serial?;
        Some((outcomes, trial.errors.new_errors(errors)?))
    }

    fn search(&mut self, trial: &Trial<'_>) -> Option<(Exploration, Errors)> {
        let runs = Cell::new(0);
        let runs_max = self.runs_max.min(self.runs_left);
        let stop = interruption(Duration::ZERO, self.options.deadline);
        let interrupt = || {
            if runs.get() > runs_max {
                ControlFlow::Break(format!("limit of {runs_max} runs"))
            } else {
                stop()
            }
        };
        let on_run = |_: &Counts| runs.set(runs.get() + 1);
        let (mut options, change) = self.arguments(trial, &interrupt);
        options.on_run = &on_run;
        let result = self.proxy.try_fix(&options, &change);
        self.runs_left = self.runs_left.saturating_sub(runs.get());
        let result = result.ok()?;
        self.serial = result.serial_outcomes();
        let mut found = result.exploration;
        let mut left_out = self.searched.left_out.clone();
        left_out.extend(result.inner_race.filter(|_| self.wants_preemptions));
        found.notes = Vec::from_iter(cannot_explore(&left_out).map(Note::assumption));
        Some((found, trial.errors.new_errors(result.errors)?))
    }
}
