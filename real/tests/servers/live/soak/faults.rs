//! Decides which fault happens when.
//!
//! After each fault that the workers must survive, the test waits until every task has acknowledged
//! another job. A worker is therefore never replaced before it has shown that it recovers by itself.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use libtest_mimic::Failed;

use super::fleet::{Fleet, Phase, worker_name};
use super::queue::Queue;
use crate::live::TestResult;

/// The least that a soak test must do.
#[derive(Clone, Copy)]
pub(super) struct Plan {
    /// The number of rounds, over which the kills and the jobs are spread. On a server, each round
    /// ends with a restart and a read-only interval.
    pub(super) rounds: usize,
    /// The number of kills for each [`Victim`], in each phase of each queue's tasks. One kill counts
    /// for all tasks of its worker.
    pub(super) kills: usize,
    pub(super) jobs: usize,
    pub(super) jobs_between_kills: usize,
}

impl Plan {
    pub(super) const SHORT: Plan = Plan {
        rounds: 1,
        kills: 1,
        jobs: 0,
        jobs_between_kills: 10,
    };
}

const PHASES: [Phase; 3] = [Phase::Claiming, Phase::Handling, Phase::Settling];

/// The target of a kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Victim {
    Process,
    /// All sessions of one process.
    Sessions,
}

/// A kill, as a task of the queue experiences it in the phase.
type Hit = (Victim, Queue, Phase);

/// The faults that have been injected.
#[derive(Default)]
pub(super) struct Faults {
    hits: BTreeMap<Hit, usize>,
    processes: usize,
    sessions: usize,
    pub(super) restarts: usize,
    read_only_intervals: usize,
}

impl Faults {
    /// Injects faults until the plan is fulfilled and each handler has failed in each of its ways.
    pub(super) fn inject(fleet: &mut Fleet, plan: Plan) -> Result<Faults, Failed> {
        let mut faults = Faults::default();
        for round in 1..=plan.rounds {
            let share = |total: usize| (total * round).div_ceil(plan.rounds);
            for index in (0..fleet.processes()).cycle() {
                let (hit, count) = faults.rarest_hit(fleet);
                if count >= share(plan.kills) && fleet.acknowledged_jobs() >= share(plan.jobs) {
                    break;
                }
                let enough = fleet.acknowledged_jobs() + plan.jobs_between_kills;
                faults.kill(fleet, index, hit)?;
                fleet.run_until(|fleet| fleet.acknowledged_jobs() >= enough)?;
            }
            if fleet.database.has_server() {
                faults.restart_server(fleet)?;
                faults.forbid_writes(fleet)?;
            }
        }
        fleet.run_until(|fleet| {
            let has_failed = |queue| fleet.history(queue).failures.len() == queue.failures().len();
            Queue::ALL.into_iter().all(has_failed)
        })?;
        Ok(faults)
    }

    /// Returns the possible hit that has occurred least often, and its count.
    fn rarest_hit(&self, fleet: &Fleet) -> (Hit, usize) {
        let mut victims = vec![Victim::Process];
        if fleet.database.has_server() {
            victims.push(Victim::Sessions);
        }
        let mut hits = Vec::new();
        for victim in victims {
            for queue in Queue::ALL {
                hits.extend(PHASES.map(|phase| (victim, queue, phase)));
            }
        }
        let count = |hit| (hit, self.hits.get(&hit).copied().unwrap_or(0));
        let rarest = hits.into_iter().map(count).min_by_key(|(_, count)| *count);
        rarest.expect("some hit is possible")
    }

    /// Aims for a hit on the worker with this index, and records the hits that have really occurred.
    fn kill(&mut self, fleet: &mut Fleet, index: usize, (victim, queue, phase): Hit) -> TestResult {
        fleet.run_until(|fleet| fleet.phases(index).contains(&(queue, phase)))?;
        // Pick a random moment in the phase. A statement takes about this long, and a handler
        // slightly longer.
        let within_micros = if phase == Phase::Handling { 2_000 } else { 500 };
        let random = RandomState::new().hash_one(0);
        std::thread::sleep(Duration::from_micros(random % within_micros));
        let phases = match victim {
            Victim::Process => {
                self.processes += 1;
                fleet.kill_worker(index)?
            }
            Victim::Sessions => {
                let phases = fleet.phases(index);
                let sessions = fleet.database.terminate_sessions(&worker_name(index));
                self.sessions += sessions;
                wait_for_progress(fleet)?;
                if sessions > 0 { phases } else { Vec::new() }
            }
        };
        for (queue, phase) in phases {
            *self.hits.entry((victim, queue, phase)).or_default() += 1;
        }
        Ok(())
    }

    fn restart_server(&mut self, fleet: &mut Fleet) -> TestResult {
        // The last worker that was killed may still be starting.
        wait_for_progress(fleet)?;
        fleet.run_until(|fleet| fleet.tasks().any(|task| task.phase == Phase::Settling))?;
        fleet.database.kill_and_restart()?;
        self.restarts += 1;
        wait_for_progress(fleet)
    }

    /// Makes the server read-only until it has rejected a statement of every task.
    fn forbid_writes(&mut self, fleet: &mut Fleet) -> TestResult {
        fleet.forget_outcomes()?;
        fleet.database.set_read_only(true);
        let code = fleet.database.read_only_code();
        fleet.run_until(|fleet| {
            let mut tasks = fleet.tasks();
            tasks.all(|task| task.errors.iter().any(|error| error.contains(code)))
        })?;
        fleet.database.set_read_only(false);
        self.read_only_intervals += 1;
        wait_for_progress(fleet)
    }
}

/// Runs until every task has acknowledged another job.
fn wait_for_progress(fleet: &mut Fleet) -> TestResult {
    fleet.forget_outcomes()?;
    fleet.run_until(|fleet| fleet.tasks().all(|task| task.has_acknowledged))
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} killed workers, {} terminated sessions, {} restarts, {} read-only intervals",
            self.processes, self.sessions, self.restarts, self.read_only_intervals
        )
    }
}
