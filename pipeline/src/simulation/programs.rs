//! Connects the external programs of a case to the simulated server.

use std::collections::BTreeSet;
use std::time::Duration;

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::{interrupt, setup};
use rowlock_explorer::{OnProgress, ProcessSpec, output_tail};
use rowlock_model::note::Note;
use rowlock_model::scope::Scope;
use rowlock_model::sql_text::Statement;
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_model::{ErrorClass, Guarantee};
use rowlock_program::Program;
use rowlock_reports::Diagnostic;
use rowlock_reports::shorten::one_line;
use rowlock_scenarios::scenario::{Body, Launch, Process, SetupStep};
use rowlock_scenarios::setup::Setup;
use rowlock_scenarios::{Case, Scenario};
use rowlock_wire::explore::episodes::{add_first_job, start_micros};
use rowlock_wire::explore::{Client, ProgramLimits, Seeds, StartTime};
use rowlock_wire::{ServeError, serve_command};

use super::attempt::{Attempt, Rejected, cross_check_obstacle, internal_error};
use super::{CaseOutcome, ExploreOptions, check_on};
use crate::database::simulator;
use crate::episodes::setup_supervision;
use crate::fixes::advice_on_failed_lock;

/// The time at which the simulated clock starts, and the programs of a case. Each program keeps a
/// recording of its earlier runs, so that they need not be repeated.
pub(crate) type Programs = (StartTime, Vec<ProcessSpec>);

/// A simulated server on which the setup has run, and the programs for it.
pub(crate) type Loaded = (BoxedEngine, Programs);

/// Returns a clause for the scope if the programs have chosen other isolation levels than the default of
/// `case`, which is the only one that the headline of a pass names.
pub(super) fn chosen_levels(case: &Case, seeds: &Seeds) -> Option<String> {
    let sent = BTreeSet::from_iter(seeds.outlines().into_values().flatten().flatten());
    let statements = sent
        .iter()
        .flat_map(|sql| Statement::batch(sql, case.database));
    let choices = statements.filter_map(|statement| statement.level_choice());
    let mut levels = BTreeSet::from_iter(choices.map(|choice| choice.level));
    levels.remove(&case.isolation);
    let names = Vec::from_iter(levels.iter().map(|level| level.name()));
    (!names.is_empty()).then(|| format!("{} where the programs choose it", names.join(" or ")))
}

/// Completes the result of the last exhaustive search of a case with programs. Adds the number
/// of program runs and the data for a cross-check.
pub(super) fn conclude(
    case: &Case,
    options: &ExploreOptions,
    seeds: &Seeds,
    attempt: &mut Attempt,
) {
    let Some(exploration) = attempt.found_mut() else {
        return;
    };
    exploration.counts.program_runs = seeds.runs();
    if exploration.verdict.holds_or_lacks_subject() && seeds.is_comparison_unfinished() {
        exploration.verdict =
            Verdict::stopped("stopped before the programs had been tried with other random seeds");
    }
    if exploration.verdict.holds_or_lacks_subject()
        && options.may_cross_check
        && cross_check_obstacle(case, &exploration.scope).is_none()
    {
        attempt.outlines = seeds.outlines();
    }
}

/// Returns the error for the process `name`, whose command cannot be executed.
fn invalid_command(scenario: &Scenario, case: &Case, name: &str, error: String) -> Diagnostic {
    let help = "the first word of a command must be an executable file, or the name of one in PATH";
    let mut diagnostic = Diagnostic::file(&*scenario.source.path, error);
    diagnostic.help = Some(help.to_owned());
    if let Some(process) = case.processes.iter().find(|p| &*p.group == name)
        && let Body::External(external) = &process.body
        && let Launch::Command(line) = &external.launch
    {
        super::point_at(&mut diagnostic, &scenario.source, line.span.clone());
    }
    diagnostic
}

/// Runs one search of a case with programs.
pub(super) fn search(
    scenario: &Scenario,
    case: &Case,
    options: &ExploreOptions,
    (db, (start, specs)): &Loaded,
    seeds: &Seeds,
    on_progress: &mut OnProgress<'_>,
) -> Attempt {
    let path = &*scenario.source.path;
    // The check `serializable` assumes that the transactions of one process are ordered. That is
    // not true of a single server that handles concurrent requests.
    let mut guarantees = case.guarantees.iter().chain(&options.guarantees);
    if case.processes.iter().any(Process::is_single_server)
        && guarantees.any(|guarantee| *guarantee == Guarantee::Serializable)
    {
        let message = "the built-in check `serializable` does not support a single server process \
            that handles several requests; state a property with a query, or remove \
            `--single-server` or `single_server` so that each request gets its own process";
        return CaseOutcome::Unsupported(Diagnostic::file(path, message)).into();
    }
    let actors = |process: &Process| {
        let spec = specs.iter().find(|spec| *spec.name == *process.group);
        spec.cloned().map(Ok)
    };
    let mut attempt = check_on(scenario, case, options, db.clone(), &actors, on_progress);
    if let Some((name, error)) = seeds.command_error() {
        return CaseOutcome::Invalid(invalid_command(scenario, case, &name, error)).into();
    }
    if let CaseOutcome::Done(exploration, notes) = &mut attempt.outcome {
        exploration.scope.deployment = case.deployment();
        exploration.scope.trusted_services = case.trusted_services();
        let stops_when_idle = seeds.stops_when_idle();
        let complete = |violation: &mut Violation| {
            start.make_relative(violation);
            if let Some(trace) = &mut violation.trace {
                trace.stops_when_idle = stops_when_idle;
            }
        };
        if let Some(violation) = exploration.verdict.violation_mut() {
            complete(violation);
            if stops_when_idle {
                notes.extend(
                    case.note_on_stopped_workers(&violation.property)
                        .map(Note::hint),
                );
            }
            notes.extend(advice_on_failed_lock(violation).map(Note::hint));
            // The scope would say how the servers are deployed, but a violation is reported without
            // its scope.
            notes.extend(
                case.deployment()
                    .map(|text| Note::hint(format!("found with {text}"))),
            );
            exploration.notes.clone_from(notes);
        }
        for other in exploration
            .others
            .iter_mut()
            .chain(&mut exploration.plans.warnings)
        {
            complete(other);
        }
        if let Some(debugging) = &options.debugging {
            debugging.keep(case, exploration, |name, step| seeds.transcript(name, step));
        }
    }
    attempt
}

/// Creates the simulated server of a case, runs the steps of the setup on it, and starts its clock.
pub(crate) fn load(
    path: &str,
    case: &Case,
    is_imported: bool,
    options: &ExploreOptions,
    seeds: &mut Seeds,
) -> Result<Loaded, Box<Attempt>> {
    let _uncounted = super::meter::uncounted();
    let mut db = simulator(case);
    let mut start = StartTime::now();
    let mut readings = Vec::new();
    for step in &case.setup_steps {
        let result = match step {
            SetupStep::Program(command) => {
                let result = run_setup_command(path, command, case, &options.programs, &mut db);
                result.map(|of_command| readings.extend(of_command))
            }
            SetupStep::Script(script) => run_setup_script(path, script, &mut db),
            // This step is the last, and runs below because it needs the simulated clock.
            SetupStep::Producer { .. } => Ok(()),
        };
        result.map_err(|outcome| Box::new(Rejected::Setup.with(*outcome)))?;
    }
    if is_imported || !case.setup_steps.is_empty() {
        start = start.after_setup(readings);
    }
    if options.in_memory.is_some() {
        // Such programs never see the real clock, so a test need not depend on the time of day.
        start = start.after(start_micros());
    }
    let Some(server) = db.protocol() else {
        let message = "external programs need PostgreSQL or MySQL".to_owned();
        let outcome = CaseOutcome::Unsupported(Diagnostic::file(path, message));
        return Err(Box::new(outcome.into()));
    };
    server.start_clock(start.micros());
    if let Some(SetupStep::Producer { launch, has_stdin }) = case.setup_steps.last() {
        let mut program = Program::from(launch)
            .replaced_by(options.in_memory.clone())
            .using(&case.setup_services());
        if *has_stdin {
            program = program.with_stdin();
        }
        if add_first_job(&mut db, program, setup_supervision(case), &options.programs).is_none() {
            // The episodes that follow run the producer too, and explain its failure.
            let message = "the program that adds jobs has not added job 1";
            let outcome = CaseOutcome::Invalid(Diagnostic::file(path, message));
            return Err(Box::new(Rejected::Setup.with(outcome)));
        }
        start = start.after(db.now_micros());
        db.set_now_micros(start.micros());
    }
    let server = db.protocol().expect("its clock has been started");
    let specs = clients(case, options).map(|client| client.into_process(server, seeds));
    let specs = specs.collect();
    if let Some(trial) = &options.trial {
        seeds.rewrite_with(&trial.rewriter);
    }
    Ok((db, (start, specs)))
}

/// Returns one client for each group of identical programs.
pub(crate) fn clients(case: &Case, options: &ExploreOptions) -> impl Iterator<Item = Client> {
    let groups = case.processes.chunk_by(|a, b| a.group == b.group);
    groups
        .enumerate()
        .filter_map(move |(position, group)| match &group[0].body {
            Body::External(external) => Some(Client {
                name: group[0].group.to_string(),
                position,
                count: group.len(),
                program: Program::from(&external.launch)
                    .replaced_by(options.in_memory.clone())
                    .serving(&external.requests)
                    .noting_unclear_lines(group[0].unclear_lines())
                    .using(&external.services),
                may_fail: external.may_fail,
                may_lose_sessions: case.bounds.kills > 0 || case.bounds.drops > 0,
                limits: ProgramLimits {
                    max_delay: Duration::from_millis(case.bounds.max_delay_ms),
                    ..options.programs.clone()
                },
                supervision: external.supervision,
            }),
            Body::Steps(_) | Body::Actor { .. } => None,
        })
}

/// Runs a SQL script of the setup that has to run before one of the setup's programs.
fn run_setup_script(
    path: &str,
    script: &Setup,
    db: &mut BoxedEngine,
) -> Result<(), Box<CaseOutcome>> {
    let Err(error) = setup::run(db, &script.text, &[script.text.to_string()]) else {
        return Ok(());
    };
    if interrupt::is_pending() {
        let verdict = Verdict::stopped("the setup was stopped before it had finished");
        let exploration = Exploration::new(verdict, Scope::default());
        return Err(Box::new(CaseOutcome::Done(exploration, Vec::new())));
    }
    let mut diagnostic = Diagnostic::file(path, format!("the setup failed: {error}"));
    let (source, span) = script.locate(error.position);
    super::point_at(&mut diagnostic, source, span);
    Err(Box::new(match error.class {
        ErrorClass::Unsupported => CaseOutcome::Unsupported(diagnostic),
        _ => CaseOutcome::Invalid(diagnostic),
    }))
}

fn run_setup_command(
    path: &str,
    line: &Launch,
    case: &Case,
    limits: &ProgramLimits,
    db: &mut BoxedEngine,
) -> Result<Vec<i64>, Box<CaseOutcome>> {
    let name = line.name_in_setup();
    let invalid = |message: String| {
        let message = format!("{name} {message}");
        Box::new(CaseOutcome::Invalid(Diagnostic::file(path, message)))
    };
    db.set_loading(true);
    let program = Program::from(line).using(&case.setup_services());
    let served = serve_command(db, &program, case.setup_allows_network(), || {
        limits.must_stop() || interrupt::is_pending()
    });
    let stopped = || {
        let cause = interrupt::description().map_or(String::new(), |limit| format!(": {limit}"));
        let reason = format!("{name} was stopped before it had finished{cause}");
        let exploration = Exploration::new(Verdict::stopped(reason), Scope::default());
        Box::new(CaseOutcome::Done(exploration, Vec::new()))
    };
    let served = served.map_err(|error| match error {
        ServeError::Stopped => stopped(),
        ServeError::Panic(panic) => Box::new(internal_error(path, &panic)),
        error => invalid(format!("could not be run: {error}")),
    })?;
    if interrupt::is_pending() {
        return Err(stopped());
    }
    db.set_loading(false);
    // A command may catch the error and succeed, but it would have done more on a real server.
    if !served.unsupported.is_empty() {
        let statements = served.unsupported.iter();
        let list = statements
            .map(|(sql, error)| format!("\n  {}, in: {}", error.full_message(), one_line(sql)));
        let message = format!("{name} uses unsupported SQL:{}", list.collect::<String>());
        let diagnostic = Diagnostic {
            help: Some(format!("`--on {}` runs it on a real server", db.dialect())),
            ..Diagnostic::file(path, message)
        };
        return Err(Box::new(CaseOutcome::Unsupported(diagnostic)));
    }
    if served.status.success() {
        for denial in &served.denials {
            denial.warn("the setup command");
        }
        return Ok(served.readings);
    }
    let tail = output_tail(&served.output);
    Err(invalid(format!("failed ({}){tail}", served.status)))
}
