//! Differential test of the explorer: random programs run freely on a real server, with crashes,
//! dropped connections and terminated sessions, and the explorer must reach every outcome.
//!
//! Only a false `holds` fails the test. Which outcomes a server shows depends on timing, so there
//! is no pin file. `ROWLOCK_SEED` is the seed of the first program, `ROWLOCK_INPUTS` the number of
//! programs, and `ROWLOCK_ROUNDS` the number of rounds per program. With
//! `ROWLOCK_GRANULARITY=statement` the explorer assumes atomic statements, and the test should fail.

mod generator;
mod migrations;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::{Isolation, Value, Verdict};
use rowlock_model::schedule::Loss;
use rowlock_pipeline::run::{CaseOutcome, ExploreOptions, Scenario, Source, check_case};
use rowlock_real::LiveHarness;
use rowlock_real::server::Installed;
use rowlock_scenarios::harness::Harness;
use rowlock_scenarios::replay::free::{Client, Cue, FreeHarness, Round, RoundEnd, Timing};
use rowlock_testing::needs::needs_version;
use rowlock_testing::{deep, long};

use super::rng::Rng;
use super::{DEFAULT_SEED, Server, env_number};
use generator::{Program, TABLES};

/// The number of programs and of rounds per program, in the short and in the deep run.
const SHORT: (u64, u64) = (8, 6);
const DEEP: (u64, u64) = (300, 30);

/// The number of states after which the search for one outcome gives up.
const MAX_STATES: u64 = 300_000;

/// The faults that occurred in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Faults {
    None,
    Crash,
    Loss,
    Kill,
    /// The client cannot tell whether its statement took effect, as when a connection is lost.
    KillInFlight,
}

impl Faults {
    /// Returns the fault to inject in the program with this seed, and the number of operations of
    /// each process. Lost connections multiply the number of states, so their programs are smaller.
    fn for_seed(seed: u64, is_deep: bool) -> (Faults, &'static [usize]) {
        match (seed % 4, is_deep && seed % 8 >= 4) {
            (0, false) => (Faults::None, &[2, 2]),
            (0, true) => (Faults::None, &[2, 2, 1]),
            (1, _) => (Faults::Crash, &[2, 2]),
            (2, false) => (Faults::Loss, &[1, 1]),
            (2, true) => (Faults::Loss, &[2, 1]),
            (_, false) => (Faults::Kill, &[1, 1]),
            (_, true) => (Faults::Kill, &[2, 1]),
        }
    }

    /// Returns the budgets to search, cheapest first. Each one includes those before it.
    fn escalation(self) -> Vec<Faults> {
        match self {
            Faults::None => vec![self],
            Faults::KillInFlight => vec![Faults::None, Faults::Kill, self],
            _ => vec![Faults::None, self],
        }
    }

    /// Returns the keys to append to the `bounds` of a scenario.
    fn budget(self) -> &'static str {
        match self {
            Faults::None => "",
            Faults::Crash => ", crashes = 1",
            Faults::Loss => ", drops = 1",
            Faults::Kill => ", kills = 1",
            Faults::KillInFlight => ", kills = 1, drops = 1",
        }
    }
}

/// The contents of the tables after a round.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Outcome {
    /// An SQL condition that is true for exactly these contents.
    condition: String,
    /// Whether a process finished on its second attempt.
    has_retry: bool,
}

#[derive(Debug, Default)]
struct Counts {
    /// The number of outcomes that the explorer reached, by the faults that they needed.
    reached: BTreeMap<Faults, u64>,
    /// The number of those with a retry after a deadlock or a serialization failure.
    retries: u64,
    /// The number of outcomes whose search reached the limit.
    undecided: u64,
    /// The number of rounds that did not finish.
    unfinished: u64,
    /// The scenarios with a false `holds`.
    misses: Vec<String>,
}

/// Returns the short and the deep test for each server, and the tests of migrations.
pub(super) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let mut trials = migrations::trials();
    for server in [Server::Postgres, Server::MySql, Server::MariaDb] {
        for (suffix, is_deep) in [("", false), ("_deep", true)] {
            let name = format!("differential::free_running::{}{suffix}", server.name());
            let trial = Trial::test(name, move || run(server, is_deep));
            let trial = needs_version(trial, server.version(), installed);
            trials.push(if is_deep { deep(trial) } else { long(trial) });
        }
    }
    trials
}

fn run(server: Server, is_deep: bool) -> Result<(), Failed> {
    let (programs, rounds) = if is_deep { DEEP } else { SHORT };
    let programs = env_number("ROWLOCK_INPUTS").unwrap_or(programs);
    let rounds = env_number("ROWLOCK_ROUNDS").unwrap_or(rounds);
    let first = env_number("ROWLOCK_SEED").unwrap_or(DEFAULT_SEED);
    let mut harness = server.real()?;
    harness.reset_free(&[generator::setup()], true)?;
    let mut counts = Counts::default();
    for seed in first..first + programs {
        let mut rng = Rng::new(seed);
        let (fault, operations) = Faults::for_seed(seed, is_deep);
        let program = Program::random(&mut rng, server.dialect(), operations, is_deep);
        let scenario = parse(&scenario_text(server, &program, Faults::None))?;
        let mut outcomes: BTreeMap<Outcome, Faults> = BTreeMap::new();
        for _ in 0..rounds {
            match run_round(&mut harness, &scenario, program.statements, fault, &mut rng)? {
                Some((outcome, faults)) => {
                    let fewest = outcomes.entry(outcome).or_insert(faults);
                    *fewest = faults.min(*fewest);
                }
                None => counts.unfinished += 1,
            }
        }
        for (outcome, faults) in &outcomes {
            let text = |faults| question(server, seed, &program, outcome, faults);
            counts.record(outcome, *faults, text)?;
        }
    }
    let misses = std::mem::take(&mut counts.misses);
    println!(
        "free_running::{}: {programs} programs; outcomes reached: {:?}, {} of them with a retry \
         and no fault; {} missed, {} undecided; {} rounds did not finish",
        server.name(),
        counts.reached,
        counts.retries,
        misses.len(),
        counts.undecided,
        counts.unfinished,
    );
    if !misses.is_empty() {
        let text = "the server showed outcomes for which `rowlock check` reports `holds`";
        return Err(format!("{text}:\n\n{}", misses.join("\n")).into());
    }
    // As a control, some outcome must have been unreachable without its fault budget.
    let needs_budget = counts.reached.keys().any(|faults| *faults != Faults::None);
    if counts.reached.is_empty() || (programs >= SHORT.0 && rounds >= SHORT.1 && !needs_budget) {
        return Err("the test distinguished no outcomes".into());
    }
    Ok(())
}

impl Counts {
    /// Asks the explorer for an outcome. `text` returns the scenario for a fault budget.
    fn record(
        &mut self,
        outcome: &Outcome,
        faults: Faults,
        text: impl Fn(Faults) -> String,
    ) -> Result<(), Failed> {
        for budget in faults.escalation() {
            match is_reachable(&text(budget))? {
                Some(true) => {
                    *self.reached.entry(budget).or_default() += 1;
                    self.retries += u64::from(outcome.has_retry && faults == Faults::None);
                    break;
                }
                Some(false) if budget == faults => self.misses.push(text(budget)),
                None if budget == faults => self.undecided += 1,
                _ => {}
            }
        }
        Ok(())
    }
}

/// Runs a program once, usually with the given fault. Returns `None` if it did not finish.
fn run_round(
    harness: &mut LiveHarness,
    scenario: &Scenario,
    statements: usize,
    fault: Faults,
    rng: &mut Rng,
) -> Result<Option<(Outcome, Faults)>, Failed> {
    let case = &scenario.cases[0];
    let processes = case.processes.iter();
    let clients = processes.filter_map(|process| Client::scripted(process, case.database));
    let clients: Vec<Client> = clients.collect();
    let victim = rng.below(clients.len());
    let mut faults = if rng.chance(70) { fault } else { Faults::None };
    let cue = match faults {
        Faults::None => None,
        Faults::Crash => Some(Cue::Crash(victim)),
        // The socket is closed while the server may be executing the statement.
        Faults::Loss => Some(Cue::Lose(victim, Loss::ReplyLost)),
        Faults::Kill | Faults::KillInFlight => Some(Cue::Kill(victim, 0)),
    };
    let trigger = Cue::AfterStatements(1 + rng.below(statements));
    let cues = cue.map_or(Vec::new(), |cue| vec![trigger, cue]);
    let timing = Timing {
        seed: rng.seed(),
        max_delay: Duration::from_micros([200, 1_000, 4_000][rng.below(3)]),
    };
    let mut round = Round::open(harness, &clients, &cues, timing)?;
    let end = round.run()?;
    if round.killed_in_flight() {
        faults = Faults::KillInFlight;
    }
    let outcome = read_outcome(harness)?;
    harness.close_all()?;
    harness.connect_free(
        "restore",
        Isolation::ReadCommitted,
        Some(&generator::restore()),
    )?;
    Ok((end == RoundEnd::Finished).then_some((outcome, faults)))
}

fn read_outcome(harness: &mut LiveHarness) -> Result<Outcome, Failed> {
    let mut conditions = Vec::new();
    let mut has_retry = false;
    for table in TABLES {
        let result = harness.query(&format!("SELECT * FROM {table} ORDER BY 1"))??;
        let count = result.rows.len();
        conditions.push(format!("(SELECT count(*) FROM {table}) = {count}"));
        for row in result.rows.iter() {
            let columns = result.columns.iter().zip(row.iter());
            let equal: Vec<String> = columns.map(|(c, v)| format!("{} = {v}", c.name)).collect();
            let equal = equal.join(" AND ");
            conditions.push(format!("EXISTS (SELECT 1 FROM {table} WHERE {equal})"));
            has_retry |= table == "report" && row.last() == Some(&Value::Int(2));
        }
    }
    Ok(Outcome {
        condition: conditions.join("\n  AND "),
        has_retry,
    })
}

fn scenario_text(server: Server, program: &Program, faults: Faults) -> String {
    let granularity = std::env::var("ROWLOCK_GRANULARITY").unwrap_or_else(|_| "row".to_owned());
    let keys = format!("granularity = \"{granularity}\"");
    let database = match server {
        Server::Postgres => "postgres:15",
        Server::MariaDb => "mariadb:10.11",
        _ => server.dialect().name(),
    };
    // The server preempts statements without bound, so the default would be missed now and then.
    let bounds = format!(", preemptions = 4{}", faults.budget());
    program.scenario(database, &keys, &bounds)
}

/// Returns a scenario whose property is violated exactly if the outcome is reachable.
fn question(
    server: Server,
    seed: u64,
    program: &Program,
    outcome: &Outcome,
    faults: Faults,
) -> String {
    format!(
        "# ROWLOCK_SEED={seed} ROWLOCK_INPUTS=1\n{}\n[[at_end]]\nname = \"observed\"\nsql = '''\n\
         SELECT id FROM item WHERE id = 1\n  AND {}'''\n\n[expect]\n{} = \"violated: observed\"\n",
        scenario_text(server, program, faults),
        outcome.condition,
        server.dialect().name(),
    )
}

fn parse(text: &str) -> Result<Scenario, Failed> {
    let scenario = Scenario::parse(Source::new("generated.toml", text));
    scenario.map_err(|error| format!("{:?}\n{text}", error.problems).into())
}

/// Checks a scenario from [`question`]. Returns `None` if the search reaches its limit.
fn is_reachable(text: &str) -> Result<Option<bool>, Failed> {
    let scenario = parse(text)?;
    let mut options = ExploreOptions::default();
    options.limits.states = MAX_STATES;
    let mut keep_going = |_: &_| ControlFlow::Continue(());
    match check_case(&scenario, &scenario.cases[0], &options, &mut keep_going) {
        CaseOutcome::Done(exploration, _) => match exploration.verdict {
            Verdict::Violated(violation) if violation.property == "observed" => Ok(Some(true)),
            Verdict::Holds => Ok(Some(false)),
            Verdict::Incomplete(_) => Ok(None),
            verdict => Err(format!("{verdict}\n{text}").into()),
        },
        CaseOutcome::Unsupported(problem)
        | CaseOutcome::Invalid(problem)
        | CaseOutcome::Internal(problem) => Err(format!("{}\n{text}", problem.title).into()),
    }
}
