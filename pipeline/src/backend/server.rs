//! The backend that searches on a real database server. A server cannot undo a step, so every run
//! starts again from the initial state.

mod workers;

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::fault::{self, FaultKind};
use rowlock_model::finding::Finding;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::scope::duration_text;
use rowlock_model::work::{self, Allowance, Budget};
use rowlock_model::{Guarantee, Row};
use rowlock_oracle::{Participant, SerialOutcomes};
use rowlock_real::Target;
use rowlock_real::proxy::{Errors, Interrupt, Proxy, ProxyError};
use rowlock_real::search::{self, Expiry, RecordedTest, SearchResult};
use rowlock_reports::real::ConfirmationReport;
use rowlock_reports::scan::Reason;
use rowlock_scenarios::scenario::{Body, Process, Step, StepAction, When};

pub(crate) use self::workers::for_episodes;
use super::server_claim::{Claim, with_injectable_faults};
use super::{Backend, Orders, SearchContext, SearchOptions, Trial, TrialLimits, Trials};
use crate::report::Diagnostic;
use crate::run::real::{self, Servers};
use crate::run::{Attempt, Case, CaseOutcome, Failure, Rejected};
use crate::saved_order::{Conditions, Finder};
use crate::simulation::coverage::vacuous_hint;
use crate::simulation::listener::Stage;
use crate::simulation::meter::{self, Meter};
use crate::simulation::next::{FIRST_WAKEUPS, LAST_WAKEUPS};
use crate::{
    Counts, Exploration, Granularity, Note, Progress, Setting, Verdict, Violation, events,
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
    /// The steps that the check has used on the simulator. They count against the budget of a search, but a check
    /// with episodes gets a whole budget.
    pub(crate) used_steps: u64,
    /// The kind of database, of which the episodes of workers start one of their own. A scan has none.
    pub(crate) target: Option<Target>,
}

impl ServerCase {
    /// Describes a case that the user wants to be searched on a server.
    pub(crate) fn new(case: Case) -> ServerCase {
        ServerCase {
            case,
            left_out: Vec::new(),
            note: None,
            test: None,
            used_steps: 0,
            target: None,
        }
    }
}

/// A real server, and the case to search on it.
pub(crate) struct Server<'a> {
    proxy: &'a mut Proxy,
    context: SearchContext<'a>,
    searched: ServerCase,
    /// The case with its producer, as the user has stated it.
    original: Case,
    /// The case with all the faults that were asked for, of which `searched` has those that can be injected.
    requested: Case,
    /// The number of wake-ups for which the search follows workers that keep polling.
    wakeups: Option<u32>,
    /// Whether episodes follow the search.
    precedes_episodes: bool,
    /// Whether the proxy has already run the setup during the current search.
    is_set_up: bool,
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

/// Returns whether a case can be checked without following its programs to their exit. The check
/// `no race` and the responses of HTTP servers need that end.
fn allows_bounded_wakeups(case: &Case) -> bool {
    let processes = || case.processes.iter();
    processes().any(|process| matches!(process.body, Body::External(_)))
        && processes().all(|process| process.http_requests().is_empty())
        && case
            .properties
            .iter()
            .any(|property| property.when != When::Sometimes)
        && !case.guarantees.contains(&Guarantee::NoRace)
        && rowlock_program::is_supervision_available()
}

/// Returns the bound on wake-ups for another search, if this one has not reached the workers' job.
fn further_wakeups(found: &Exploration) -> Option<u32> {
    let is_vacuous = matches!(found.verdict, Verdict::Vacuous(_));
    found
        .leftovers
        .iter()
        .find_map(|leftover| match leftover.kind {
            LeftoverKind::LaterWakeups(count) if is_vacuous && count < LAST_WAKEUPS => {
                Some(2 * count)
            }
            _ => None,
        })
}

/// Charges a new `meter` with the steps that the simulator has used, and returns the allowance of the
/// server. Those steps come out of the overdraft first, so that the server can still search if the
/// simulator has used the whole budget.
fn continue_budget(meter: &Meter, used_steps: u64) -> Allowance {
    let whole = meter.left();
    work::charge(used_steps);
    Allowance::part(whole.min(meter.left_with_overdraft()))
}

/// Returns a function that stops a run after Ctrl-C, after `limit` unless it is zero, at `deadline`, or
/// when the current [`Allowance`] is used up.
fn interruption(limit: Duration, deadline: Option<Instant>) -> impl Fn() -> ControlFlow<String> {
    let stop = real::interruption(limit);
    move || {
        if deadline.is_some_and(|at| Instant::now() > at) {
            ControlFlow::Break(Reason::OutOfTime.as_str().to_owned())
        } else if work::is_exhausted() {
            ControlFlow::Break("the budget has run out".to_owned())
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
        let original = searched.case.clone();
        let requested = searched
            .case
            .with_first_job(&context.selected.scenario.source);
        if searched.test.is_none() {
            searched.case = with_injectable_faults(&requested);
        }
        Server {
            original,
            requested,
            wakeups: None,
            precedes_episodes: false,
            is_set_up: false,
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

    /// Returns the budget of the search, or `None` for SQL steps and scans, which have other limits.
    fn budget(&self) -> Option<Budget> {
        let ServerCase { case, test, .. } = &self.searched;
        (case.has_programs() && test.is_none()).then(|| self.context.config.explore.budget(case))
    }

    /// Calls an `operation` of the proxy with the current case and bounds. Only the first call of a search
    /// runs the setup.
    fn on_proxy<T>(
        &mut self,
        interrupt: Interrupt<'_>,
        operation: impl FnOnce(&mut Proxy, search::SearchOptions<'_>) -> Result<T, ProxyError>,
    ) -> Result<T, ProxyError> {
        let options = search::SearchOptions {
            wakeups: self.wakeups,
            divides_faults: self.budget().is_some(),
            precedes_episodes: self.precedes_episodes,
            ..proxy_options(self.context, &self.searched, &self.last, interrupt)
        };
        if self.is_set_up {
            self.proxy.keep_setup();
        }
        let result = operation(self.proxy, options);
        self.is_set_up = result.is_ok();
        result
    }

    /// Returns whether the programs are workers, which have a producer or keep polling.
    fn has_workers(&mut self, interrupt: Interrupt<'_>) -> bool {
        let case = &self.searched.case;
        // If the setup fails, the search reports that.
        allows_bounded_wakeups(case)
            && (case.live.has_first_job
                || (!case.live.searches_first
                    && self.on_proxy(interrupt, |proxy, options| proxy.keeps_polling(&options))
                        == Ok(true)))
    }

    /// Searches the case. If it `has_workers`, they are followed for a few wake-ups, and for more as long
    /// as the search does not reach their job. If the options have a saved order, only that order runs.
    fn explore(
        &mut self,
        has_workers: bool,
        interrupt: Interrupt<'_>,
        on_run: &dyn Fn(&Counts),
    ) -> Result<SearchResult, ProxyError> {
        if let Some(saved) = &self.context.config.explore.saved_order
            && let Finder::Server {
                wakeups,
                delays,
                moves,
            } = &saved.finder
        {
            self.wakeups = *wakeups;
            self.searched.case.bounds = saved.narrow(&self.searched.case.bounds);
            let bounds = &mut self.searched.case.bounds;
            bounds.delays = delays.map(|delays| saved.delays_within(delays, bounds));
            // The search that has found this order may have made a longer delay because of a lease.
            if let Some(length) = moves
                .delay()
                .filter(|_| self.original.has_default_max_delay)
            {
                bounds.max_delay_ms = length.as_millis() as u64;
            }
            let saved_events = &saved.file.schedule.events;
            let (mut result, events) = self.on_proxy(interrupt, |proxy, options| {
                proxy.follow(&options, moves, saved_events)
            })?;
            saved.conclude(
                &mut result.exploration,
                &events,
                saved.missed_fault(&events),
            );
            return Ok(result);
        }
        self.wakeups = has_workers.then_some(FIRST_WAKEUPS);
        loop {
            let result = self.explore_with_delays(interrupt, on_run)?;
            match further_wakeups(&result.exploration) {
                Some(count) => self.wakeups = Some(count),
                None => return Ok(result),
            }
        }
    }

    /// Finds out whether something can expire, such as a lease, and gives the case one delay if so. By
    /// default, that delay outlasts a lease of up to a day. The searches for fixes then have it too.
    fn find_expiry(&mut self, interrupt: Interrupt<'_>) -> Result<Expiry, ProxyError> {
        match self.on_proxy(interrupt, |proxy, options| proxy.find_expiry(&options)) {
            // If a limit has stopped the experiment, the search finds out by itself or states that limit.
            Ok(Expiry::WithinMaxDelay) | Err(ProxyError::Unsupported(_)) => {
                self.searched.case.bounds.delays = Some(1);
                Ok(Expiry::WithinMaxDelay)
            }
            Ok(Expiry::LongLease { delay_ms }) => {
                self.searched.case.bounds.delays = Some(1);
                self.searched.case.bounds.max_delay_ms = delay_ms;
                Ok(Expiry::WithinMaxDelay)
            }
            other => other,
        }
    }

    /// Searches the case with the current bound on wake-ups. If the user has set no bound on delays,
    /// programs on SQLite get one only if something can expire, and if no episodes follow.
    fn explore_with_delays(
        &mut self,
        interrupt: Interrupt<'_>,
        on_run: &dyn Fn(&Counts),
    ) -> Result<SearchResult, ProxyError> {
        let search = |server: &mut Self, may_divide: bool| {
            server.on_proxy(interrupt, |proxy, options| {
                proxy.explore(&search::SearchOptions {
                    on_run,
                    divides_faults: options.divides_faults && may_divide,
                    ..options
                })
            })
        };
        let bounds = self.searched.case.bounds.clone();
        if bounds.delays.is_some()
            || self.precedes_episodes
            || !self.searched.case.has_programs_on_sqlite()
        {
            return search(self, true);
        }
        // The experiment is needed only after a pass, but a search with crashes may leave it no steps.
        let known = (bounds.crashes > 0)
            .then(|| self.find_expiry(interrupt))
            .transpose()?;
        let mut result = search(self, true)?;
        let orders = result.coverage.table.row(None).orders;
        let found = &mut result.exploration;
        let has_passed = found.verdict_without_violations().holds_or_lacks_subject();
        let expiry = match known {
            Some(expiry) => expiry,
            None if !result.has_read_clock => Expiry::NotSeen,
            None if has_passed => self.find_expiry(interrupt)?,
            None => return Ok(result),
        };
        if expiry == Expiry::NotSeen && result.has_read_clock {
            let longest = duration_text(Expiry::longest_trial_ms(bounds.max_delay_ms));
            let clause = format!("deadlines sought only with trial delays of up to {longest}");
            found.add_leftovers([Leftover::new(LeftoverKind::LaterDeadlines, &clause)]);
        }
        match expiry {
            Expiry::NotSeen if orders > fault::Orders::Partial => {
                // A delay cannot affect programs that never read the clock.
                let row = result.coverage.table.row(Some(FaultKind::Delay));
                row.orders = if result.has_read_clock {
                    fault::Orders::Partial
                } else {
                    orders
                };
            }
            Expiry::WithinMaxDelay if known.is_none() => {
                let mut earlier = std::mem::replace(&mut result, search(self, false)?);
                result.coverage.table.add(earlier.coverage.table);
                result.moves.append(&mut earlier.moves);
                result
                    .exploration
                    .add_violations(earlier.exploration.take_violations());
            }
            Expiry::BeyondMaxDelay if has_passed && found.verdict.violation().is_none() => {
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
            }
            _ => {}
        }
        Ok(result)
    }

    /// Returns the conditions under which the violation of the last search is repeated, if it has one.
    fn conditions(&self) -> Option<Conditions> {
        let result = self.result.as_ref()?;
        let violation = result.exploration.verdict.violation()?;
        let (_, moves) = result
            .moves
            .iter()
            .find(|(schedule, _)| *schedule == violation.schedule)?;
        let finder = Finder::Server {
            wakeups: self.wakeups,
            delays: self.searched.case.bounds.delays,
            moves: moves.clone(),
        };
        Some(finder.to_conditions())
    }

    /// Returns the circumstances of a search of programs. `exhausted` is the budget if that has ended it.
    fn claim(&self, result: &SearchResult, exhausted: Option<Budget>) -> Claim<'_> {
        let has_left_simulator = self.searched.note.is_some();
        let lacks_preemptions =
            has_left_simulator && result.inner_race.is_some() && self.wants_preemptions();
        Claim {
            case: &self.requested,
            has_left_simulator,
            has_workers: self.wakeups.is_some() || self.requested.has_contract(),
            lacks_feature: lacks_preemptions || !self.searched.left_out.is_empty(),
            exhausted,
        }
    }

    /// Adjusts a result for the features that a real server could not explore. A search that would
    /// hold becomes `incomplete` if the case needs any of them. `inner_race` describes a statement
    /// that may have a race inside it, which only the simulator can explore.
    fn qualify(&self, found: &mut Exploration, inner_race: Option<String>) {
        let mut left_out = self.searched.left_out.clone();
        let has_passed = found.verdict_without_violations().holds_or_lacks_subject();
        // An incomplete search mentions the race too, because a larger budget cannot reach it.
        let is_incomplete = matches!(found.verdict, Verdict::Incomplete(_));
        if let Some(race) =
            inner_race.filter(|_| (has_passed || is_incomplete) && self.wants_preemptions())
        {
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
            _ if found.verdict.is_clean_sample() => {
                found.verdict = Verdict::stopped(format!("no violation, but {left_out}"));
            }
            Verdict::Violated(_) | Verdict::Review(_) if has_passed => {
                found.remainder = partial("other violation").into()
            }
            Verdict::Violated(_) | Verdict::Review(_) => {}
            _ => found.notes.push(Note::hint(left_out)),
        }
    }

    /// Returns the outcome of a check that has reached the verdict in `found`.
    fn outcome(&self, found: Exploration) -> CaseOutcome {
        // The reason for a move to a server comes first, because fixing that cause makes the later
        // advice unnecessary.
        let mut notes = Vec::from_iter(self.origin(&found.verdict).map(Note::hint));
        notes.extend(found.notes.iter().cloned());
        CaseOutcome::Done(found, notes)
    }

    /// Returns the result of a check that has ended with `error`.
    fn result_of_error(&mut self, error: ProxyError) -> Result<Attempt, Failure> {
        // If the database server has stopped, the setup and the programs fail too. Report the
        // server's failure instead of theirs.
        self.check_alive()?;
        let file = &*self.context.selected.named.file;
        let diagnostic = |message| Diagnostic::file(file, message);
        let outcome = match error {
            ProxyError::Server(message) => return Err(Failure::Environment(message)),
            ProxyError::Invalid(message) => CaseOutcome::Invalid(diagnostic(message)),
            ProxyError::Departed(message) => {
                self.has_departed = true;
                CaseOutcome::Invalid(diagnostic(message))
            }
            ProxyError::Unsupported(message) => CaseOutcome::Unsupported(diagnostic(message)),
        };
        Ok(Rejected::Nothing.with(outcome))
    }

    /// Returns the note that says on which server the search ran. Returns `None` if the user chose
    /// the server and the check has passed, because the scope of a pass already names the
    /// server.
    fn origin(&self, verdict: &Verdict) -> Option<String> {
        let server = self.name();
        match &self.searched.note {
            Some(note) => Some(note.clone()),
            None if *verdict == Verdict::Holds || verdict.is_clean_sample() => None,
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
    search::SearchOptions {
        orders: options.orders,
        keeps_going: options.keeps_going,
        tests_assumptions: searched.test.is_none(),
        test: searched.test.as_ref(),
        seed: context.selected.named.seed.unwrap_or(explore.program_seed),
        explain: rowlock_explorer::explain_observed,
        ..search::SearchOptions::new(&searched.case, explore.real_limits(), interrupt)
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
        let saved_order = self.context.config.explore.saved_order.as_deref();
        if let Some(mismatch) = saved_order.and_then(|saved| saved.mismatch(selected.case)) {
            return Ok(mismatch);
        }
        if let Some(saved) = saved_order.filter(|saved| !saved.finder.backend().is_real()) {
            return Ok(saved.inapplicable(
                "it was found on the simulator; replay it there, and confirm it to see it on a real server",
            ));
        }
        let start = Instant::now();
        let on_run = |counts: &Counts| {
            let progress = Progress {
                states: counts.states,
                transitions: counts.transitions,
                executions: counts.executions,
                ..Progress::default()
            };
            rowlock_program::gauge::publish();
            observer.update(&selected.named, &progress, start.elapsed());
        };
        self.is_set_up = false;
        self.precedes_episodes = false;
        if let Some(saved) = saved_order
            && let Finder::Episodes { episodes, .. } = &saved.finder
        {
            return self.replay_episodes(saved, episodes);
        }
        let stop = interruption(options.time_limit, options.deadline);
        let explore = &self.context.config.explore;
        let meter = self.budget().map(|_| explore.start_meter(&self.original));
        if let Some(meter) = &meter {
            observer.stage(Some(Stage::on_server(&self.name(), meter)));
        }
        let has_workers = saved_order.is_none() && {
            let _all = meter.as_ref().map(|meter| Allowance::part(meter.left()));
            self.has_workers(&stop)
        };
        let mut lack_of_episodes = None;
        if let Some(meter) = meter.as_ref().filter(|_| has_workers) {
            match self.check_workers(meter, &on_run)? {
                Ok(mut attempt) => {
                    events::review(selected.scenario, &self.original, &mut attempt);
                    return Ok(attempt);
                }
                Err(reason) => lack_of_episodes = self.announce_missing_rows(&reason),
            }
        }
        let allowance = meter
            .as_ref()
            .map(|meter| continue_budget(meter, self.searched.used_steps));
        let result = self.explore(has_workers, &stop, &on_run);
        if meter.is_some() {
            observer.stage(None);
        }
        let is_exhausted = work::is_exhausted();
        drop(allowance);
        let result = match result {
            Ok(result) => result,
            Err(error) => return self.result_of_error(error),
        };
        let mut found = result.exploration.clone();
        self.qualify(&mut found, result.inner_race.clone());
        if let Some(meter) = &meter {
            found.counts.steps = meter.used();
        }
        if let Some(meter) = meter.as_ref().filter(|_| saved_order.is_none()) {
            let is_cut_short = is_exhausted && result.limit.is_some();
            self.claim(&result, is_cut_short.then_some(meter.budget))
                .conclude(&mut found, &result.coverage);
        }
        if found.verdict.violation().is_none() {
            found.notes.splice(0..0, lack_of_episodes);
        }
        self.result = Some(result);
        let mut attempt = Attempt {
            conditions: self.conditions().unwrap_or_default(),
            ..self.outcome(found).into()
        };
        if saved_order.is_none() {
            events::review(selected.scenario, &self.original, &mut attempt);
        }
        Ok(attempt)
    }

    fn reason(&self, problem: &Diagnostic) -> Reason {
        if self.has_departed {
            Reason::Departed(problem.title.clone())
        } else {
            Reason::Other(problem.title.clone())
        }
    }

    fn late_departure(&self) -> Option<String> {
        self.result.as_ref()?.departure.clone()
    }

    fn serial_participants(&self) -> Vec<Participant> {
        let serial = self.result.as_ref().and_then(SearchResult::serial_outcomes);
        let (runs, _) = serial.and_then(|(outcomes, _)| outcomes.runs).unzip();
        let runs = runs.into_iter().flatten();
        runs.flat_map(|run| run.processes).collect()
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
        let steps_left = |budget| meter::with_overdraft(budget).saturating_sub(found.counts.steps);
        Box::new(ServerTrials {
            _allowance: self.budget().map(steps_left).map(Allowance::part),
            obstacles: self
                .budget()
                .map_or(Vec::new(), |_| self.claim(original, None).obstacles()),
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
    /// The notes on the kinds of faults that a fix is not tried with.
    obstacles: Vec<Note>,
    /// The steps that the search for the violation has left for all trials together.
    _allowance: Option<Allowance>,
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
        found.notes.extend_from_slice(&self.obstacles);
        Some((found, trial.errors.new_errors(result.errors)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_simulator_and_the_server_share_one_budget() {
        for (used, left) in [(0, 1_000), (600, 650), (1_000, 250), (1_300, 0)] {
            let meter = Meter::start(Budget::Steps(1_000));
            let allowance = continue_budget(&meter, used);
            assert_eq!(work::left(), left);
            drop(allowance);
            assert_eq!(meter.used(), used);
        }
    }
}
