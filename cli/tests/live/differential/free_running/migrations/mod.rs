//! Differential test of table locks: a random migration and a random request run freely on a real
//! server, and the explorer must find every deadlock that occurs, with the same victim.
//!
//! A pair that the simulator does not support counts as missed. A deadlock that only the explorer
//! finds must be confirmed on the server. `ROWLOCK_SEED` is the seed of the first pair,
//! `ROWLOCK_INPUTS` the number of pairs, and `ROWLOCK_ROUNDS` the most rounds per pair.

mod generator;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::{Isolation, Verdict, Violation};
use rowlock_model::Dialect;
use rowlock_model::guarantee::Guarantee;
use rowlock_model::plan::PlanChoice;
use rowlock_pipeline::run::{CaseOutcome, ExploreOptions, check_case, schedule_file};
use rowlock_real::server::Flavor;
use rowlock_real::{LiveHarness, Sandbox, Target};
use rowlock_scenarios::replay::free::{
    Client, Cue, FreeHarness, Patience, Round, RoundEnd, Timing, reproduce,
};
use rowlock_scenarios::replay::{Conclusion, ReplayError, ReplaySource, replay};
use rowlock_testing::deep;

use super::parse;
use crate::differential::rng::Rng;
use crate::differential::{DEFAULT_SEED, env_number};
use generator::{PROCESSES, Pair};

const PAIRS: u64 = 100;

/// The most rounds per pair. A bystander takes part in the second half of them.
const ROUNDS: u64 = 16;

/// The least percentage of pairs that must deadlock on the server in a run of full size.
const MIN_DEADLOCK_PERCENT: u64 = 20;

/// The index of the bystander among the processes of a round.
const BYSTANDER: usize = PROCESSES.len();

const NO_DEADLOCK: &str = "guarantees = [\"no deadlock\"]\n";

/// A deadlock on the server.
#[derive(Clone, Copy)]
struct Deadlock {
    /// The index of the process whose statement failed, or `None` if the server let both wait.
    victim: Option<usize>,
    has_bystander: bool,
}

/// How the server and the simulator compare on one pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Comparison {
    /// Both deadlock, with the same victim.
    Found,
    /// Only the server deadlocks.
    Missed,
    /// Both deadlock, but the simulator never chooses the server's victim.
    OtherVictim,
    /// Only the simulator deadlocks, and the server confirms its counterexample.
    Confirmed,
    /// Only the simulator deadlocks, which may be a false alarm.
    Unconfirmed,
    /// Neither deadlocks.
    Safe,
    /// The server does not deadlock, and the simulator has no verdict.
    Undecided,
    /// The simulator or a replay failed.
    Error,
}

/// Returns the test for each server.
pub(super) fn trials() -> Vec<Trial> {
    let postgres = |version: &str| Target::PostgresVersion(version.to_owned());
    let servers = [
        ("postgres:15", Dialect::Postgres, postgres("15")),
        ("postgres:18", Dialect::Postgres, postgres("18")),
        ("mysql", Dialect::MySql, Target::MySql(Flavor::MySql, None)),
    ];
    let trials = servers.map(|(database, dialect, target)| {
        let name = database.replace(':', "_");
        let name = format!("differential::free_running::migrations::{name}");
        deep(Trial::test(name, move || run(database, dialect, &target)))
    });
    trials.into()
}

fn run(database: &'static str, dialect: Dialect, target: &Target) -> Result<(), Failed> {
    let pairs = env_number("ROWLOCK_INPUTS").unwrap_or(PAIRS);
    let rounds = env_number("ROWLOCK_ROUNDS").unwrap_or(ROUNDS);
    let first = env_number("ROWLOCK_SEED").unwrap_or(DEFAULT_SEED);
    let mut server = Server {
        harness: LiveHarness::open_with(target, Sandbox::Off)?,
        database,
        dialect,
    };
    let mut counts: BTreeMap<Comparison, u64> = BTreeMap::new();
    let mut deadlocks = Vec::new();
    let mut failures = 0;
    for seed in first..first + pairs {
        let mut rng = Rng::new(seed);
        let pair = Pair::random(&mut rng, dialect);
        let deadlock = server.provoke(&pair, rounds, &mut rng)?;
        deadlocks.extend(deadlock);
        let result = match deadlock {
            Some(deadlock) => find(&pair, database, deadlock),
            None => server.confirm(&pair),
        };
        let (comparison, problem) =
            result.unwrap_or_else(|error| (Comparison::Error, error.message().map(str::to_owned)));
        *counts.entry(comparison).or_default() += 1;
        if let Some(problem) = problem {
            failures += 1;
            println!("# ROWLOCK_SEED={seed} ROWLOCK_INPUTS=1: {comparison:?}\n{problem}");
        }
    }
    let unaided = deadlocks.iter().filter(|d| !d.has_bystander).count();
    println!(
        "free_running::migrations on {database}: {} of {pairs} pairs deadlocked, {unaided} of \
         them without a bystander; {counts:?}",
        deadlocks.len(),
    );
    if failures > 0 {
        return Err(format!("the simulator is wrong about {failures} pairs").into());
    }
    let is_full_size = pairs >= PAIRS && rounds >= ROUNDS;
    if is_full_size && (deadlocks.len() as u64) * 100 < pairs * MIN_DEADLOCK_PERCENT {
        return Err("too few pairs deadlocked on the server".into());
    }
    Ok(())
}

/// Asks the explorer for a deadlock of the server. Also returns the scenario of a disagreement.
fn find(
    pair: &Pair,
    database: &str,
    deadlock: Deadlock,
) -> Result<(Comparison, Option<String>), Failed> {
    let never = |event: &str| {
        let text = pair.scenario(database, "");
        format!("{text}\n[[never]]\nname = \"observed\"\nevent = \"{event}\"\n")
    };
    let questions = match deadlock.victim {
        Some(victim) => {
            let any = pair.scenario(database, NO_DEADLOCK);
            let victim = PROCESSES[victim];
            let same = never(&format!(
                "step.class == 'deadlock' and process == '{victim}'"
            ));
            vec![
                (Comparison::Missed, any, Guarantee::NoDeadlock.name()),
                (Comparison::OtherVictim, same, "observed"),
            ]
        }
        // MySQL does not detect a cycle of a row lock and a metadata lock. A timeout ends it.
        None => vec![(
            Comparison::Missed,
            never("step.class == 'contention'"),
            "observed",
        )],
    };
    for (comparison, text, property) in questions {
        let verdict = match explore(&text)? {
            // The server has the same rows, so its victim must be the usual one of the simulator.
            Ok(Some(violation)) if violation.schedule.plans == [PlanChoice::OtherVictim] => {
                "violated only with the victim of a busier table".to_owned()
            }
            Ok(Some(violation)) if violation.property == property => continue,
            Ok(Some(violation)) => format!("violated: {}", violation.property),
            Ok(None) => "holds".to_owned(),
            Err(reason) => reason,
        };
        let problem = format!("# The server violates `{property}`. Simulator: {verdict}\n{text}");
        return Ok((comparison, Some(problem)));
    }
    Ok((Comparison::Found, None))
}

/// Checks a scenario with the default options. Returns its violation, or else the reason if the
/// simulator cannot tell that there is none.
fn explore(text: &str) -> Result<Result<Option<Box<Violation>>, String>, Failed> {
    let scenario = parse(text)?;
    let options = ExploreOptions::default();
    let mut keep_going = |_: &_| ControlFlow::Continue(());
    let outcome = check_case(&scenario, &scenario.cases[0], &options, &mut keep_going);
    match outcome {
        CaseOutcome::Done(exploration, _) => Ok(match exploration.verdict {
            Verdict::Violated(violation) => Ok(Some(violation)),
            Verdict::Holds => Ok(None),
            verdict => Err(verdict.to_string()),
        }),
        CaseOutcome::Unsupported(problem) | CaseOutcome::Invalid(problem) => {
            Ok(Err(problem.title.to_string()))
        }
        CaseOutcome::Internal(problem) => Err(format!("{}\n{text}", problem.title).into()),
    }
}

/// A real server, with its name in scenarios.
struct Server {
    harness: LiveHarness,
    database: &'static str,
    dialect: Dialect,
}

impl Server {
    /// Runs a pair until it deadlocks, for at most `rounds` rounds.
    ///
    /// Only microseconds pass between the table locks of a statement. A bystander widens that window
    /// by holding one table for a while. It never waits, so it cannot be part of a deadlock.
    fn provoke(
        &mut self,
        pair: &Pair,
        rounds: u64,
        rng: &mut Rng,
    ) -> Result<Option<Deadlock>, Failed> {
        for number in 0..rounds {
            self.reset(pair, number == 0)?;
            let has_bystander = number >= rounds / 2;
            let mut text = pair.scenario(self.database, NO_DEADLOCK);
            let mut order = random_order(pair, rng);
            if has_bystander {
                text += &pair.bystander(rng);
                order.insert(2 + rng.below(order.len() - 1), BYSTANDER);
            } else if number % 4 == 3 {
                // Only the random delays decide.
                order.clear();
            }
            let scenario = parse(&text)?;
            let processes = scenario.cases[0].processes.iter();
            let clients = processes.filter_map(|process| Client::scripted(process, self.dialect));
            let clients: Vec<Client> = clients.collect();
            let turn = |process| [Cue::Turn(process), Cue::Await(process, Patience::Block)];
            let cues: Vec<Cue> = order.into_iter().flat_map(turn).collect();
            let timing = Timing {
                seed: rng.seed(),
                max_delay: Duration::from_millis([1, 10, 30][rng.below(3)]),
            };
            let mut round = Round::open(&mut self.harness, &clients, &cues, timing)?;
            let end = round.run()?;
            let victim = round.deadlock_victim();
            self.harness.close_all()?;
            if victim.is_some() || end == RoundEnd::Stalled {
                return Ok(Some(Deadlock {
                    victim,
                    has_bystander,
                }));
            }
        }
        Ok(None)
    }

    /// Creates the initial state of a pair.
    fn reset(&mut self, pair: &Pair, is_first_round: bool) -> Result<(), Failed> {
        let setup = pair.setup();
        if is_first_round || self.dialect != Dialect::Postgres {
            return Ok(self.harness.reset_free(&[setup.to_owned()], false)?);
        }
        // A new schema takes a fraction of the time of a new database.
        let script = format!("DROP SCHEMA public CASCADE; CREATE SCHEMA public; {setup}");
        self.harness
            .connect_free("setup", Isolation::ReadCommitted, Some(&script))?;
        Ok(self.harness.close_all()?)
    }

    /// Checks a pair that has not deadlocked in any round, and tries to confirm its counterexample.
    /// Also returns the scenario if that fails.
    fn confirm(&mut self, pair: &Pair) -> Result<(Comparison, Option<String>), Failed> {
        let text = pair.scenario(self.database, NO_DEADLOCK);
        let violation = match explore(&text)? {
            Ok(Some(violation)) => violation,
            Ok(None) => return Ok((Comparison::Safe, None)),
            Err(_) => return Ok((Comparison::Undecided, None)),
        };
        let scenario = parse(&text)?;
        let case = &scenario.cases[0];
        let file = schedule_file(&scenario, case, &violation);
        let schedule = ReplaySource::File(&file);
        let is_forced = match replay(&mut self.harness, schedule) {
            Ok(run) => run.conclusion == Conclusion::Confirmed,
            Err(
                ReplayError::CannotForce(_)
                | ReplayError::OtherOrder(_)
                | ReplayError::CannotDelay(_),
            ) => false,
            Err(error) => return Err(format!("{error}\n{text}").into()),
        };
        if is_forced || reproduce(&mut self.harness, schedule, Some(case), 100)?.reproduced > 0 {
            return Ok((Comparison::Confirmed, None));
        }
        let property = violation.property;
        let problem = format!("# Only the simulator violates `{property}`.\n{text}");
        Ok((Comparison::Unconfirmed, Some(problem)))
    }
}

/// Returns the index of a process for each statement of a pair, in a random order. An early commit
/// prevents most deadlocks, so the last statements of the processes usually come last.
fn random_order(pair: &Pair, rng: &mut Rng) -> Vec<usize> {
    let postponed = usize::from(rng.chance(75));
    let mut turns = Vec::new();
    for (process, statements) in pair.processes.iter().enumerate() {
        turns.extend(vec![process; statements.len() - postponed]);
    }
    let mut order = rng.sample(&turns, turns.len());
    order.extend(rng.sample(&[0, 1], 2 * postponed));
    order
}
