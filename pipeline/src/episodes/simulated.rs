//! Runs series of episodes on a simulated server.

use std::sync::Arc;

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::setup;
use rowlock_explorer::Reductions;
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::plan::PlanMode;
use rowlock_model::program::Supervision;
use rowlock_model::scope::BackendKind;
use rowlock_program::Program;
use rowlock_reports::Diagnostic;
use rowlock_scenarios::scenario::{CommandLine, Enqueue, Process, SetupStep};
use rowlock_scenarios::{Case, Scenario};
use rowlock_wire::explore::episodes::{SeriesSeed, run_setup, script_producer, start_micros};
use rowlock_wire::explore::{Client, Seeds};

use super::source::Source;
use crate::database::simulator;
use crate::saved_order::Finder;
use crate::simulation::attempt::{Attempt, Rejected};
use crate::simulation::{
    CaseOutcome, ExploreOptions, diagnose_error, diagnose_unsupported, programs, routines,
    setup_objects,
};
use crate::{Exploration, Note, Verdict};

/// A simulated server in its state after the setup, from which each series starts.
pub(super) struct SimulatedDatabase {
    db: BoxedEngine,
    /// Whether the setup ran under virtual time, so that every check of this case starts from the
    /// same state.
    pub(super) is_repeatable: bool,
}

impl SimulatedDatabase {
    /// Runs the setup of `case`.
    ///
    /// # Errors
    /// Returns the final result of the check if the setup fails.
    pub(super) fn load(
        scenario: &Scenario,
        case: &Case,
        is_imported: bool,
        options: &ExploreOptions,
    ) -> Result<SimulatedDatabase, Box<Attempt>> {
        let repeatable = (!is_imported).then(|| load_repeatably(case, options));
        let repeatable = repeatable.flatten();
        let is_repeatable = repeatable.is_some();
        let db = match repeatable {
            Some(db) => db,
            None => {
                let path = &scenario.source.path;
                let seeds = &mut Seeds::default();
                let (db, _) = programs::load(path, case, is_imported, options, seeds)?;
                db
            }
        };
        Ok(SimulatedDatabase { db, is_repeatable })
    }

    /// Runs one series, and returns its result with the means to repeat its violation. If `sends_pings` is true,
    /// the programs' pings reach the server even in a case without faults.
    ///
    /// # Errors
    /// Returns the final result of the check if the series has no verdict, as for unsupported SQL.
    pub(super) fn run(
        &self,
        scenario: &Scenario,
        case: &Case,
        options: &ExploreOptions,
        source: &mut Source<'_, '_>,
        sends_pings: bool,
    ) -> Result<(Exploration, Option<Finder>), Box<Attempt>> {
        let series = source.series();
        let earlier_profile = source.profile().cloned();
        let mut db = self.db.clone();
        let seed = SeriesSeed {
            seed: series.seed,
            series: series.number,
            start_micros: db.now_micros(),
        };
        let server = db.protocol().expect("its clock has been started");
        let workers = programs::clients(case, options).map(|mut client| {
            client.may_lose_sessions |= sends_pings;
            client.program = client
                .program
                .with_watched_events(super::has_core_points(case));
            let rewriter = options
                .trial
                .as_ref()
                .map(|trial| Arc::clone(&trial.rewriter));
            client.into_worker(server, seed, rewriter)
        });
        let workers = Vec::from_iter(workers);
        let producer = case.live.enqueue.as_ref().map(|enqueue| match enqueue {
            Enqueue::Sql(sql) => (script_producer(Arc::clone(&sql.text)), None),
            Enqueue::Command(line) => {
                let (mut client, program_for) = command_producer(case, options, line);
                client.may_lose_sessions = sends_pings;
                let (spec, runs) = client.into_producer(server, seed, program_for);
                (spec, Some(runs))
            }
        });
        let (producer, producer_runs) = producer.unzip();
        let actors = |process: &Process| {
            let spec = workers
                .iter()
                .find(|(spec, _)| *spec.name == *process.group);
            spec.map(|(spec, _)| Ok(spec.clone()))
        };
        let mut explorer = rowlock_sim::scenario::explorer(case, db, &actors).map_err(|error| {
            let diagnostic = Diagnostic::file(&*scenario.source.path, error.to_string());
            Box::new(Attempt::from(CaseOutcome::Invalid(diagnostic)))
        })?;
        if let Some(producer) = producer {
            explorer = explorer.add(producer);
        }
        if let Some(granularity) = options.granularity {
            explorer = explorer.granularity(granularity);
        }
        if options.record_traces {
            explorer = explorer.record_traces();
            explorer = explorer.locate_routines(routines::locator(scenario, case));
        }
        let explorer = explorer
            .limits(options.limits.clone())
            .reductions(Reductions::NONE)
            .plans(PlanMode::Default);
        let result = source.run_with(|run| explorer.episodes(run));
        let has_wrong_ping = producer_runs
            .flatten()
            .is_some_and(|runs| runs.may_have_wrong_ping())
            || workers.iter().any(|(_, runs)| runs.may_have_wrong_ping());
        if has_wrong_ping {
            // End the processes of these workers before the next ones start.
            drop(workers);
            if let Some((profile, earlier)) = source.profile().zip(earlier_profile) {
                *profile = earlier;
            }
            return self.run(scenario, case, options, source, true);
        }
        let (mut found, episodes) = result.map_err(|error| {
            let attempt = diagnose_error(scenario, case, &error);
            Box::new(match attempt.rejected {
                Rejected::Setup => attempt,
                _ => Rejected::Nothing.with(attempt.outcome),
            })
        })?;
        if let Verdict::Unsupported(unsupported) = &found.verdict {
            let diagnostic = diagnose_unsupported(scenario, case, unsupported);
            let rejected = setup_objects::attribute(unsupported, case, &self.db);
            return Err(Box::new(
                rejected.with(CaseOutcome::Unsupported(diagnostic)),
            ));
        }
        let is_example = matches!(source, Source::Example(_));
        if let Some(debugging) = options.debugging.as_ref().filter(|_| !is_example) {
            debugging.keep(case, &found, |name, step| {
                let (_, runs) = workers.iter().find(|(spec, _)| spec.name == name)?;
                runs.transcript(step)
            });
        }
        if !self.is_repeatable {
            found.notes.push(Note::assumption(
                "the setup ran on the real clock, so repeating the check with the same seed may give a different result",
            ));
        }
        let finder = episodes.map(|episodes| Finder::Episodes {
            backend: BackendKind::Simulator,
            sends_pings,
            episodes,
        });
        Ok((found, finder))
    }
}

/// Returns a simulated server on which the setup steps have run under virtual time, so that its
/// state is the same in every check. Returns `None` if that is not possible.
fn load_repeatably(case: &Case, options: &ExploreOptions) -> Option<BoxedEngine> {
    let mut db = simulator(case);
    db.protocol()?.start_clock(start_micros());
    for step in &case.setup_steps {
        let command = match step {
            SetupStep::Program(command) => command,
            // Episodes add their jobs themselves, so their case has no such step.
            SetupStep::Producer { .. } => return None,
            SetupStep::Script(script) => {
                setup::run(&mut db, &script.text, &[script.text.to_string()]).ok()?;
                continue;
            }
        };
        let program = Program::from(command).using(&case.setup_services());
        db.set_loading(true);
        run_setup(&mut db, program, setup_supervision(case), &options.programs)?;
        db.set_loading(false);
    }
    Some(db)
}

/// Returns the restrictions for the programs that set up the database or add a job, which say
/// whether they may use the network.
pub(crate) fn setup_supervision(case: &Case) -> Supervision {
    Supervision {
        allow_network: case.setup_allows_network(),
    }
}

/// Returns the client that adds jobs with a command, and the program to start for a job. The command
/// gets the number of the job in place of `{n}`, or else on its standard input.
fn command_producer(
    case: &Case,
    options: &ExploreOptions,
    line: &CommandLine,
) -> (Client, impl Fn(u32) -> Program + use<>) {
    let services = case.setup_services();
    let line = line.clone();
    let in_memory = options.in_memory.clone();
    let program_for = move |job: u32| {
        Program::adding_job(&line, job)
            .replaced_by(in_memory.clone())
            .using(&services)
    };
    let client = Client {
        name: ENQUEUE.to_owned(),
        position: case.processes.len(),
        count: 1,
        program: program_for(1),
        may_fail: false,
        may_lose_sessions: false,
        limits: options.programs.clone(),
        supervision: setup_supervision(case),
    };
    (client, program_for)
}
