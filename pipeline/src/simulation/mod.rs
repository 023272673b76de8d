//! Searches the schedules of one case on a simulator.
//!
//! [`check_case`] runs only that search. The module [`run`](crate::run) builds the rest of
//! `rowlock check` on it.

pub(crate) mod attempt;
pub(crate) mod by_fault;
pub(crate) mod conclusion;
pub(crate) mod coverage;
pub(crate) mod debugging;
mod hints;
pub(crate) mod listener;
pub(crate) mod meter;
pub(crate) mod next;
pub(crate) mod permission;
pub(crate) mod programs;
pub(crate) mod routines;
pub(crate) mod setup_objects;
mod stages;

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_embedded::internals::with_default_mode;
use rowlock_engine::database::{BoxedEngine, Response};
use rowlock_explorer::{
    CommittedState, ExploreError, Explorer, Monitor, MonitorResult, Observation, ObservationKind,
    OnProgress, Random, Reductions,
};
use rowlock_model::fault::FaultKind;
use rowlock_model::note::Note;
use rowlock_model::plan::PlanMode;
use rowlock_model::rewrite::Rewriter;
use rowlock_model::schedule::Granularity;
use rowlock_model::scope::BoundKind;
use rowlock_model::sql_text::Statement;
use rowlock_model::verdict::{Exploration, Limits, SqlOwner, Unsupported, Verdict};
use rowlock_model::work::Budget;
use rowlock_model::{DbError, Dialect, Guarantee};
use rowlock_program::InMemory;
use rowlock_real::search::SearchLimits;
use rowlock_reports::Diagnostic;
use rowlock_scenarios::scenario::{Body, Process, Step, StepAction, Test};
use rowlock_scenarios::{Case, Scenario, Source};
use rowlock_sim::scenario::Actors;
use rowlock_wire::explore::ProgramLimits;

use self::attempt::{Attempt, Rejected, attempt, internal_error};
use self::coverage::{Coverage, CoverageMonitor};
use self::meter::Meter;
use crate::Threads;
use crate::database::simulator;
use crate::episodes::has_core_points;
use crate::saved_order::{Finder, SavedOrder};

/// The way in which a search chooses its schedules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SearchMode {
    /// Covers every schedule within the bounds.
    #[default]
    Exhaustive,
    /// Runs random schedules, which can find a violation but cannot show that there is none.
    Random(Random),
}

/// Options for exploring a case.
#[derive(Clone, Debug, Default)]
pub struct ExploreOptions {
    /// The way in which schedules are chosen.
    pub search: SearchMode,
    /// Resource limits. Reaching one makes the verdict `incomplete`.
    pub limits: Limits,
    /// The state-space reductions to apply.
    pub reductions: Reductions,
    /// Overrides the granularity of every case.
    pub granularity: Option<Granularity>,
    /// Guarantees to check in every case, in addition to those that its file requests.
    pub guarantees: Vec<Guarantee>,
    /// The threads that a large exhaustive search may use. The sweep of workers uses up to two.
    pub threads: Threads,
    /// The treatment of alternative query plans. If `None`, the case's `plans` key applies, then
    /// the environment variable `ROWLOCK_PLANS`, and finally [`PlanMode::default_for`].
    pub plans: Option<PlanMode>,
    /// Whether the other victims of a deadlock are the only alternative that is explored. See
    /// [`Explorer::only_other_victims`].
    pub has_only_victims: bool,
    /// The alternative plans to explore, if `rowlock check --shard` has divided them.
    pub plan_share: Option<rowlock_explorer::PlanShare>,
    /// Whether a case that holds may afterward be compared with a real server. If so, the search
    /// collects the statements that the programs sent, which that comparison needs.
    pub may_cross_check: bool,
    /// Whether to continue after a violation of a built-in check, in order to find others. See
    /// [`Explorer::keep_going`].
    pub keeps_going: bool,
    /// Whether to record the server's state at each step of a counterexample. See
    /// [`Explorer::record_traces`].
    pub record_traces: bool,
    /// Whether each row in the table of a check of workers gets a [run](rowlock_model::fault::FaultRow::run).
    /// The runs of the rows that have passed are repeated for that, outside the budget.
    pub keeps_row_runs: bool,
    /// Whether the report of a check without a violation is discarded, so that its rows need no runs.
    pub discards_report_of_pass: bool,
    /// Whether a race inside a stored function is reported at the call of that function. A scan needs
    /// that, because it groups and accepts findings by the lines of the application.
    pub blames_calls: bool,
    /// Whether a case may run the programs that its file names with `command`, `setup_command` or
    /// `fork`. They run with the privileges of this process. If not, such a case is invalid.
    pub allow_programs: bool,
    /// Selects the seeds of external programs.
    pub program_seed: u64,
    /// The seed for workers that never exit, in place of the one that their case names.
    pub live_seed: Option<u64>,
    /// The only series of episodes to run for workers that never exit, counted from 1, which then gets
    /// the whole budget. Tests of the episodes use this to skip the search.
    pub series: Option<u32>,
    /// The file to which the plans and histories of the episodes are appended, in order to compare two builds.
    pub write_histories: Option<std::path::PathBuf>,
    /// The only order in which the programs run, in place of a search. See
    /// [`CheckOptions::read_replay_variable`](crate::run::CheckOptions::read_replay_variable).
    pub saved_order: Option<Arc<SavedOrder>>,
    /// The budget of a check of programs, in place of the one that its case names.
    pub budget: Option<Budget>,
    /// The limits on each run of an external program, such as how long it may hang.
    pub programs: ProgramLimits,
    /// The function that runs the commands of the processes and of the producer in memory. Only
    /// Rowlock's own tests have one. The setup and a real server still need real commands.
    pub in_memory: Option<InMemory>,
    /// The process to debug with `ROWLOCK_DEBUG`, if any. The search saves that process's requests
    /// and replies in each counterexample.
    pub debugging: Option<debugging::Debugging>,
    /// The fix that this check tries, if it is such a trial.
    pub trial: Option<TrialOptions>,
}

/// The options of a check that only tries a fix for workers. It does not shrink its counterexample.
#[derive(Clone, Debug)]
pub struct TrialOptions {
    /// Applies the fix to the statements of the programs.
    pub(crate) rewriter: Arc<dyn Rewriter>,
    /// The number of steps after which the check omits the stages that follow the sweep.
    pub(crate) sufficient_steps: u64,
}

impl ExploreOptions {
    /// Returns the budget of a case with programs.
    pub fn budget(&self, case: &Case) -> Budget {
        let default = Budget::DEFAULT_STEPS + self.sweep_reserve(case);
        self.budget
            .or(case.live.budget)
            .unwrap_or(Budget::Steps(default))
    }

    /// Starts the account of a check of `case`.
    pub(crate) fn start_meter(&self, case: &Case) -> Meter {
        let mut meter = Meter::start(self.budget(case));
        meter.is_extended = has_core_points(case) && self.has_default_budget(case);
        meter
    }

    pub(crate) fn has_default_budget(&self, case: &Case) -> bool {
        self.budget.or(case.live.budget).is_none()
    }

    /// Returns the number of steps that the default budget has in addition for the sweep. Every row in the
    /// table of a job queue needs them. So does a check with all kinds of faults, because outages and
    /// shutdowns restart many workers.
    fn sweep_reserve(&self, case: &Case) -> u64 {
        let kinds = case.bounds.faults();
        // Only a check of the contract can make a handler fail.
        let has_all_faults = FaultKind::ALL
            .iter()
            .all(|kind| *kind == FaultKind::Error || kinds.contains(kind));
        let is_needed = self.has_default_budget(case) && (case.has_contract() || has_all_faults);
        u64::from(is_needed) * Budget::DEFAULT_STEPS / 2
    }

    /// Returns the steps that `meter` has left, apart from those that the default budget adds for the sweep.
    pub(crate) fn unreserved_steps(&self, case: &Case, meter: &Meter) -> u64 {
        meter.left().saturating_sub(self.sweep_reserve(case))
    }

    /// Returns the budget from which random episodes and further delays take their shares. They could
    /// use any number of steps, so they do not grow with a budget that is meant for the search.
    pub(crate) fn optional_steps(&self, case: &Case, meter: &Meter) -> u64 {
        if let Some(trial) = &self.trial {
            return trial.sufficient_steps.saturating_sub(meter.used());
        }
        match meter.budget {
            Budget::Steps(steps) if case.live.searches_first => steps.min(Budget::DEFAULT_STEPS),
            Budget::Steps(steps) => steps,
            Budget::Unlimited => Budget::DEFAULT_STEPS,
        }
    }

    /// Returns the limits of the runs on a real database.
    pub(crate) fn real_limits(&self) -> SearchLimits {
        SearchLimits {
            states: self.limits.states,
            depth: self.limits.depth,
            program_timeout: self.programs.timeout,
            busy_timeout: self.programs.busy_timeout,
            is_interrupted: crate::supervise::is_interrupted,
        }
    }

    /// Returns the seed for the episodes of a case. It is [`live_seed`](Self::live_seed), or else
    /// that of its file, or else [`program_seed`](Self::program_seed).
    pub fn seed(&self, case: &Case) -> u64 {
        self.live_seed
            .or(case.live.seed)
            .unwrap_or(self.program_seed)
    }
}

/// The outcome of exploring a case.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "there is one per case, and most are `Done`"
)]
pub enum CaseOutcome {
    /// The exploration reached a verdict. Also holds a copy of its notes.
    Done(Exploration, Vec<Note>),
    /// The case uses a feature that the simulator does not support.
    Unsupported(Diagnostic),
    /// The file has an error that can only be detected by running it.
    Invalid(Diagnostic),
    /// The simulator or the explorer failed, which is a bug in Rowlock.
    Internal(Diagnostic),
}

/// Model-checks one case of a scenario on the simulated server that the case names.
///
/// `on_progress` is called periodically. If it returns `Break(reason)`, the search stops and the
/// verdict is `incomplete` with that reason. The limits in `options` are enforced as well, also
/// inside a statement. A panic becomes [`CaseOutcome::Internal`].
pub fn check_case(
    scenario: &Scenario,
    case: &Case,
    options: &ExploreOptions,
    on_progress: &mut OnProgress<'_>,
) -> CaseOutcome {
    attempt(scenario, case, false, options, None, &(), on_progress).outcome
}

/// Applies the options that say what is checked, and adds the monitors that fill in `invalid` and
/// `record`.
fn configure(
    mut explorer: Explorer,
    case: &Case,
    options: &ExploreOptions,
    invalid: Rc<RefCell<Option<InvalidStep>>>,
    record: Rc<RefCell<Coverage>>,
) -> Explorer {
    if let Some(granularity) = options.granularity {
        explorer = explorer.granularity(granularity);
    }
    for guarantee in &options.guarantees {
        explorer = explorer.guarantee(*guarantee);
    }
    let explorer = explorer.monitor(InvalidSqlMonitor {
        processes: case.processes.clone(),
        found: invalid,
    });
    explorer.monitor(CoverageMonitor(record))
}

/// Returns a function that creates a copy of the case's explorer on another thread. The records of
/// the monitors of a copy are not read, because the original explorer replays whatever they record.
fn replicas(case: &Case, options: &ExploreOptions) -> impl Fn() -> Explorer + Sync + use<> {
    let case = case.clone();
    let granularity = options.granularity;
    let guarantees = options.guarantees.clone();
    move || {
        let options = ExploreOptions {
            granularity,
            guarantees: guarantees.clone(),
            ..ExploreOptions::default()
        };
        let explorer = rowlock_sim::scenario::explorer(&case, simulator(&case), &|_| None)
            .expect("the case has had an explorer before");
        let record = Rc::new(RefCell::new(Coverage::new(&case)));
        configure(explorer, &case, &options, Rc::default(), record)
    }
}

/// Checks a case on `db`, with `actors` providing the processes that are not scripts.
fn check_on(
    scenario: &Scenario,
    case: &Case,
    options: &ExploreOptions,
    db: BoxedEngine,
    actors: &Actors<'_>,
    on_progress: &mut OnProgress<'_>,
) -> Attempt {
    let initial = db.clone();
    let explorer = match rowlock_sim::scenario::explorer(case, db, actors) {
        Ok(explorer) => explorer,
        Err(error) => {
            return CaseOutcome::Invalid(Diagnostic::file(
                &*scenario.source.path,
                error.to_string(),
            ))
            .into();
        }
    };
    let explorer = if options.has_only_victims {
        explorer.only_other_victims()
    } else {
        explorer
    };
    let explorer = match options.plans {
        Some(mode) => explorer.plans(mode),
        None => match with_default_mode(explorer) {
            Ok(explorer) => explorer,
            Err(message) => {
                return CaseOutcome::Invalid(Diagnostic::file(&*scenario.source.path, message))
                    .into();
            }
        },
    };
    let invalid = Rc::default();
    let record = Rc::new(RefCell::new(Coverage::new(case)));
    let explorer = configure(
        explorer,
        case,
        options,
        Rc::clone(&invalid),
        Rc::clone(&record),
    );
    let explorer = options.threads.attach(explorer, replicas(case, options));
    let mut explorer = explorer.limits(options.limits.clone());
    if options.record_traces {
        explorer = explorer.record_traces();
    }
    if !options.blames_calls {
        explorer = explorer.locate_routines(routines::locator(scenario, case));
    }
    if options.programs.wakeups.is_some() {
        explorer = explorer.of_lasting_workers();
    }
    if options.keeps_going {
        explorer = explorer.keep_going();
    }
    let explorer = explorer
        .plan_share(options.plan_share.clone())
        .reductions(options.reductions);
    let result = run(explorer, case, options, on_progress);
    if let Some(invalid) = invalid.take() {
        let diagnostic = invalid.diagnostic(scenario, case.database, result.as_ref().ok());
        return Rejected::Statement.with(CaseOutcome::Invalid(diagnostic));
    }
    let mut exploration = match result {
        Ok(exploration) => exploration,
        Err(error) => return diagnose_error(scenario, case, &error),
    };
    complete_scope(&mut exploration, case);
    exploration.counts.reported = std::mem::take(&mut record.borrow_mut().reported);
    if exploration
        .verdict_without_violations()
        .holds_or_lacks_subject()
        && let Some(reason) = record.borrow().unexercised_property(case)
    {
        let violations = exploration.take_violations();
        exploration.verdict = Verdict::Vacuous(reason);
        exploration.add_violations(violations);
    }
    let notes = &mut exploration.notes;
    match &exploration.verdict {
        Verdict::Unsupported(description) => {
            let diagnostic = diagnose_unsupported(scenario, case, description);
            let rejected = setup_objects::attribute(description, case, &initial);
            return rejected.with(CaseOutcome::Unsupported(diagnostic));
        }
        Verdict::Holds | Verdict::Vacuous(_) => {
            notes.extend(coverage::notes(case, &options.guarantees));
            if let Verdict::Vacuous(reason) = &exploration.verdict
                && notes.is_empty()
            {
                notes.extend(coverage::vacuous_hint(case, reason));
            }
        }
        Verdict::Violated(violation) | Verdict::Review(violation) => {
            notes.extend(hints::notes(case, violation).into_iter().map(Note::hint));
        }
        Verdict::Incomplete(_) => {}
    }
    notes.extend(record.borrow().first_row_notes().map(Note::coverage));
    let notes = notes.clone();
    CaseOutcome::Done(exploration, notes).into()
}

/// Completes the scope of a result with the facts that only the scenario has: the bounds on the
/// rounds and cancellations of scripts, which processes may crash, and the names and sizes of the
/// process groups.
pub(crate) fn complete_scope(exploration: &mut Exploration, case: &Case) {
    exploration.bounds.rounds = case.bounds.rounds;
    exploration.scope.bounds.rounds = case.bounds.rounds;
    for process in &case.processes {
        let Body::Steps(script) = &process.body else {
            continue;
        };
        if script.can_start_over() {
            exploration.scope.set_used(BoundKind::Rounds, true);
        }
        if script.cancels > 0 {
            exploration.scope.set_used(BoundKind::Cancels, true);
        }
    }
    exploration.scope.crash_only = case.crash_only.iter().map(ToString::to_string).collect();
    let groups = case.processes.chunk_by(|a, b| a.group == b.group);
    exploration.scope.processes = groups
        .map(|group| (group[0].group.to_string(), group.len()))
        .collect();
}

fn run(
    explorer: Explorer,
    case: &Case,
    options: &ExploreOptions,
    on_progress: &mut OnProgress<'_>,
) -> Result<Exploration, ExploreError> {
    if let Some(saved) = &options.saved_order
        && let Finder::Search { delays, .. } = saved.finder
    {
        let delays = saved.delays_within(delays, &case.bounds);
        let (mut found, events) = explorer.follow(&saved.file.schedule, delays)?;
        saved.conclude(&mut found, &events, saved.missed_fault(&events));
        return Ok(found);
    }
    match options.search {
        // Without reductions, the exact number of interleavings can be reported.
        SearchMode::Exhaustive if options.reductions == Reductions::NONE => {
            Ok(explorer.run_detailed(on_progress)?.exploration)
        }
        SearchMode::Exhaustive => explorer.run_stage(on_progress),
        SearchMode::Random(random) => explorer.random(random, on_progress),
    }
}

/// Converts an exploration error into a diagnostic that points at its location in the file.
pub(crate) fn diagnose_error(scenario: &Scenario, case: &Case, error: &ExploreError) -> Attempt {
    let mut diagnostic = Diagnostic::file(&*scenario.source.path, error.to_string());
    match error {
        ExploreError::Sql { owner, error } => {
            let found = locate_non_step_sql(scenario, case, owner, error.position);
            if let Some((source, span)) = found {
                point_at(&mut diagnostic, source, span);
            }
            Rejected::from_owner(Some(owner)).with(CaseOutcome::Invalid(diagnostic))
        }
        ExploreError::Text { span, .. } => {
            point_at(&mut diagnostic, &scenario.source, span.clone());
            CaseOutcome::Invalid(diagnostic).into()
        }
        ExploreError::Internal(cause) => internal_error(&scenario.source.path, cause).into(),
        // A program that fails even when it runs alone may have received an error that only the
        // simulator gives, so a real server is worth trying.
        ExploreError::Setup(_) if case.has_programs() => {
            Rejected::Statement.with(CaseOutcome::Invalid(diagnostic))
        }
        _ => CaseOutcome::Invalid(diagnostic).into(),
    }
}

/// Builds a diagnostic that points at an unsupported feature in the file.
pub(crate) fn diagnose_unsupported(
    scenario: &Scenario,
    case: &Case,
    description: &Unsupported,
) -> Diagnostic {
    let mut diagnostic = Diagnostic::file(&*scenario.source.path, description.what.clone());
    let at = description.position.unwrap_or(0);
    let steps = || case.processes.iter().flat_map(|process| process.steps());
    let own = &scenario.source;
    let spans = steps().filter_map(|step| match (&step.action, &description.sql) {
        (StepAction::Sql(bound), Some(sql)) if bound.sql == *sql => Some((own, bound.locate(at))),
        (StepAction::Batch(text), Some(sql)) if text.text == *sql => Some(match &step.origin {
            Some((file, line)) => (file, locate_in_file(file, *line, sql, at)),
            None => (own, text.locate(at..at + 1)),
        }),
        _ => None,
    });
    // A binding with a list or a typed value is expanded in the SQL that is sent, which then no
    // longer equals the step's text.
    let rendered = steps().filter_map(|step| match (&step.action, &description.sql) {
        (StepAction::Sql(bound), Some(sql)) if bound.matches(sql) => Some(bound.locate_in(sql, at)),
        _ => None,
    });
    let found = match &description.sql {
        None => description
            .owner
            .as_ref()
            .and_then(|owner| locate_non_step_sql(scenario, case, owner, description.position)),
        Some(_) => spans.chain(rendered.map(|span| (own, span))).next(),
    };
    if let Some((source, span)) = found {
        point_at(&mut diagnostic, source, span);
        diagnostic.label = "not supported by the simulator".to_owned();
    } else if let Some(sql) = description.sql.as_ref().filter(|_| case.has_programs()) {
        diagnostic.path = "a statement of the program".to_owned();
        diagnostic.source = sql.to_string();
        diagnostic.span = Some(description.position.map_or(0..sql.len(), |at| at..at + 1));
        diagnostic.label = "not supported by the simulator".to_owned();
    }
    if case.has_programs() {
        diagnostic.help = Some(format!(
            "`--on {}` checks the programs on a real server",
            case.database.name()
        ));
    }
    diagnostic
}

pub(crate) fn point_at(diagnostic: &mut Diagnostic, source: &Source, span: Range<usize>) {
    let (source, span) = source.excerpt(span);
    diagnostic.path = source.path.to_string();
    diagnostic.source = source.text.to_string();
    diagnostic.span = Some(span);
}

/// Locates SQL that is not part of a step: the setup, a property's query or a connect script.
fn locate_non_step_sql<'a>(
    scenario: &'a Scenario,
    case: &'a Case,
    owner: &SqlOwner,
    at: Option<usize>,
) -> Option<(&'a Source, Range<usize>)> {
    let text = match owner {
        SqlOwner::Setup => return Some(case.setup.as_ref()?.locate(at)),
        SqlOwner::Property(name) => match &case.properties.iter().find(|p| *p.name == **name)?.test
        {
            Test::Sql(text) => text,
            // Bindings are rewritten to placeholders, so error positions do not match the source.
            Test::Event(event) => {
                return Some((&scenario.source, event.query.as_ref()?.span.clone()));
            }
        },
        SqlOwner::ConnectScript(label) => {
            let process = case.processes.iter().find(|p| *p.label == **label)?;
            process.connect.as_ref()?
        }
    };
    let span = at.map_or(text.span.clone(), |at| text.locate(at..at + 1));
    Some((&scenario.source, span))
}

/// A monitor that detects invalid SQL, such as syntax errors and unknown names. These errors
/// indicate a mistake in the scenario rather than a concurrency bug.
struct InvalidSqlMonitor {
    processes: Vec<Process>,
    found: Rc<RefCell<Option<InvalidStep>>>,
}

/// A step whose SQL is invalid, and its error.
#[derive(Debug)]
struct InvalidStep {
    step: Step,
    error: DbError,
}

impl InvalidSqlMonitor {
    fn detect(&self, progress: &Observation<'_>) -> Option<InvalidStep> {
        let ObservationKind::Statement {
            step: Some(step),
            response: Some(response),
            ..
        } = progress.kind
        else {
            return None;
        };
        let process = progress.process?;
        let error = match response {
            Response::Exec(result) => result.as_ref().err(),
            Response::Batch(Ok(batch)) => batch.error.as_ref(),
            Response::Batch(Err(error)) => Some(error),
        }?;
        let steps = self.processes.get(usize::from(process.0))?.steps();
        let step = steps.iter().find(|s| *s.name == *step)?;
        let expected = step.continue_on_error
            || step.retry.contains(&error.class)
            || step.retry_statement.contains(&error.class);
        let is_mistake = error.is_invalid_sql() && !expected && !progress.is_schema_race;
        (error.is_parser_failure() || is_mistake).then(|| InvalidStep {
            step: step.clone(),
            error: error.clone(),
        })
    }
}

impl Monitor for InvalidSqlMonitor {
    type State = ();

    fn name(&self) -> &str {
        "the SQL is valid"
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        progress: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        match self.detect(progress) {
            None => MonitorResult::Ok,
            Some(invalid) => {
                let detail = invalid.error.to_string();
                self.found.borrow_mut().get_or_insert(invalid);
                MonitorResult::Violated(detail)
            }
        }
    }

    fn ignores(&self, progress: &Observation<'_>) -> bool {
        self.detect(progress).is_none()
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}

impl InvalidStep {
    /// Returns the text that the step sent, which the counterexample of the monitor records.
    fn sent_sql<'a>(&self, exploration: &'a Exploration) -> Option<&'a str> {
        let Verdict::Violated(violation) = &exploration.verdict else {
            return None;
        };
        let events = violation.schedule.events.iter().rev();
        let mut own = events.filter(|event| event.step.as_ref() == Some(&self.step.name));
        own.find_map(|event| Some(&*event.statement.as_ref()?.sql))
    }

    fn diagnostic(
        &self,
        scenario: &Scenario,
        dialect: Dialect,
        exploration: Option<&Exploration>,
    ) -> Diagnostic {
        let sent = exploration.and_then(|exploration| self.sent_sql(exploration));
        let at = self.error.position.unwrap_or(0);
        let span = match &self.step.action {
            StepAction::Sql(bound) if self.error.position.is_some() => {
                bound.locate_in(sent.unwrap_or(&bound.sql), at)
            }
            StepAction::Sql(bound) => bound.text.span.clone(),
            StepAction::Batch(text) => text.locate(at..at + 1),
            _ => 0..0,
        };
        let code = &self.error.code;
        let (source, span, label) = match (&self.step.origin, &self.step.action) {
            (Some((file, line)), StepAction::Batch(sql)) => {
                let span = locate_in_file(file, *line, &sql.text, at);
                (file, span, code.to_string())
            }
            _ => {
                let label = format!("{code} in step `{}`", self.step.name);
                (&scenario.source, span, label)
            }
        };
        Diagnostic {
            path: source.path.to_string(),
            source: source.text.to_string(),
            title: self.error.full_message().into_owned(),
            span: Some(span),
            label,
            help: self
                .cast_hint()
                .or_else(|| self.migration_hint(exploration?, dialect)),
        }
    }

    /// Returns a hint if another process has changed the schema in the run that led to the error.
    fn migration_hint(&self, exploration: &Exploration, dialect: Dialect) -> Option<String> {
        let Verdict::Violated(violation) = &exploration.verdict else {
            return None;
        };
        let (failed, earlier) = violation.schedule.events.split_last()?;
        let change = earlier.iter().find(|event| {
            let sent = event.statement.iter();
            let mut statements = sent.flat_map(|sent| Statement::batch(&sent.sql, dialect));
            event.actor != failed.actor && statements.any(|statement| statement.has_schema_change())
        })?;
        (!self.error.is_parser_failure()).then(|| {
            format!(
                "this happened after {} had changed the schema. With `no race` in `guarantees`, such \
                 an error is reported as a finding, unless it also occurs on the old schema",
                change.actor
            )
        })
    }

    /// Returns a hint to add a cast if the error may come from a binding of type `text`.
    fn cast_hint(&self) -> Option<String> {
        let StepAction::Sql(bound) = &self.step.action else {
            return None;
        };
        let expected = mismatched_type(&self.error.message).filter(|_| bound.has_bindings())?;
        Some(format!(
            "a binding keeps the type of its column; if necessary, add a \
             cast: `:name::{expected}` or `:name::text`"
        ))
    }
}

/// Returns the byte range of the character in `file` that corresponds to the byte offset `at` of
/// `sql`, a statement that starts in the one-based `line`. If the file does not contain `sql`
/// verbatim, because the statement was translated before it was sent, returns the first character
/// of that line.
fn locate_in_file(file: &Source, line: usize, sql: &str, at: usize) -> std::ops::Range<usize> {
    let text = &*file.text;
    let earlier = text.split_inclusive('\n').take(line - 1);
    let line_start: usize = earlier.map(str::len).sum();
    let offset = text[line_start..].find(sql).map_or(0, |start| start + at);
    let start = text.floor_char_boundary(line_start + offset);
    start..text.ceil_char_boundary(start + 1)
}

/// Extracts the non-text type from a PostgreSQL type mismatch message that involves `text`.
fn mismatched_type(message: &str) -> Option<&str> {
    if let Some(types) = message.strip_prefix("operator does not exist: ") {
        let left = types.strip_suffix(" text").and_then(|t| t.rsplit_once(' '));
        let right = types.strip_prefix("text ").and_then(|t| t.split_once(' '));
        return left.map(|(left, _)| left).or(right.map(|(_, right)| right));
    }
    let (_, types) = message.split_once(" is of type ")?;
    types.strip_suffix(" but expression is of type text")
}
