//! A lease queue with one crash and one clock advance, as a stateright model and as SQL.
//!
//! The model is the program of `benches/workloads/lease-postgres-3-3-1-1.toml` with atomic
//! statements. It keeps only the order in which the unexpired leases were granted, and does not
//! distinguish a crashed worker from a finished one.

use rowlock_benches::baseline;
use rowlock_embedded::{BoxedEngine, Verdict};
use rowlock_scenarios::{Scenario, Source};
use rowlock_sim::scenario::explorer;
use stateright::{Checker, Model, Property};

use crate::model::Size;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Job {
    owner: Option<u8>,
    attempt: u8,
    acknowledgments: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Worker {
    Idle,
    Holding { job: u8, attempt: u8 },
    Ended,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    jobs: Vec<Job>,
    workers: Vec<Worker>,
    /// The jobs with an unexpired lease, oldest first.
    leases: Vec<u8>,
    crashes: u8,
    advances: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    Step(usize),
    Crash(usize),
    /// Advances the clock until this many leases have expired.
    Expire(usize),
}

impl State {
    fn claim(&mut self, worker: usize) -> Worker {
        let is_free =
            |(at, job): &(u8, &mut Job)| job.acknowledgments == 0 && !self.leases.contains(at);
        let Some((at, job)) = (0..).zip(&mut self.jobs).find(is_free) else {
            return Worker::Ended;
        };
        job.owner = Some(worker as u8);
        job.attempt += 1;
        self.leases.push(at);
        Worker::Holding {
            job: at,
            attempt: job.attempt,
        }
    }

    fn acknowledge(&mut self, at: u8, attempt: u8) -> Worker {
        let job = &mut self.jobs[usize::from(at)];
        if job.acknowledgments == 0 && job.attempt == attempt {
            job.acknowledgments += 1;
            self.leases.retain(|other| *other != at);
        }
        Worker::Idle
    }

    /// Returns the canonical state for symmetry reduction.
    fn sorted(&self) -> State {
        let mut order: Vec<usize> = (0..self.workers.len()).collect();
        order.sort_by_key(|worker| {
            let owns = |job: &Job| job.owner == Some(*worker as u8);
            (self.workers[*worker], self.jobs.iter().position(owns))
        });
        let mut sorted = self.clone();
        sorted.workers = order.iter().map(|worker| self.workers[*worker]).collect();
        for job in &mut sorted.jobs {
            let position = |owner| order.iter().position(|old| *old == usize::from(owner));
            job.owner = job.owner.and_then(position).map(|new| new as u8);
        }
        sorted
    }
}

struct LeaseQueue(Size);

impl Model for LeaseQueue {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            jobs: vec![Job::default(); self.0.rows],
            workers: vec![Worker::Idle; self.0.workers],
            leases: Vec::new(),
            crashes: self.0.crashes,
            advances: 1,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for worker in (0..state.workers.len()).filter(|at| state.workers[*at] != Worker::Ended) {
            actions.push(Action::Step(worker));
            actions.extend((state.crashes > 0).then_some(Action::Crash(worker)));
        }
        if state.advances > 0 {
            actions.extend((1..=state.leases.len()).map(Action::Expire));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Step(worker) => {
                next.workers[worker] = match state.workers[worker] {
                    Worker::Holding { job, attempt } => next.acknowledge(job, attempt),
                    _ => next.claim(worker),
                };
            }
            Action::Crash(worker) => {
                next.workers[worker] = Worker::Ended;
                next.crashes -= 1;
            }
            Action::Expire(count) => {
                next.leases.drain(..count);
                next.advances -= 1;
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let once = |_: &Self, state: &State| state.jobs.iter().all(|job| job.acknowledgments <= 1);
        vec![Property::always("a job is finished once", once)]
    }
}

/// Explores the model with symmetry reduction, and returns the numbers of states and transitions.
pub(crate) fn exhaust_model(size: Size) -> (u64, u64) {
    let checker = LeaseQueue(size).checker().threads(1);
    let checker = checker.symmetry_fn(State::sorted).spawn_dfs().join();
    checker.assert_properties();
    let unique = checker.unique_state_count();
    let generated = checker.state_count();
    (unique as u64, generated as u64 - 1)
}

/// Like [`exhaust_model`], for the SQL on PostgreSQL.
pub(crate) fn exhaust_postgres(size: Size) -> (u64, u64) {
    let workload = include_str!("../../workloads/lease-postgres-3-3-1-1.toml");
    exhaust_sql(workload, Box::new(rowlock_embedded::postgres()), size)
}

/// Like [`exhaust_model`], for the SQL on MySQL, where a claim is a transaction of four statements.
pub(crate) fn exhaust_mysql(size: Size) -> (u64, u64) {
    let workload = include_str!("../../workloads/lease-mysql-3-3-1-1.toml");
    exhaust_sql(workload, Box::new(rowlock_embedded::mysql()), size)
}

fn exhaust_sql(workload: &str, server: BoxedEngine, size: Size) -> (u64, u64) {
    let jobs: Vec<String> = (1..=size.rows).map(|id| format!("({id})")).collect();
    let mut text = workload.to_owned();
    for (old, new) in [
        ("(1), (2), (3)", jobs.join(", ")),
        ("count = 3", format!("count = {}", size.workers)),
        ("crashes = 1", format!("crashes = {}", size.crashes)),
    ] {
        assert!(text.contains(old), "the workload should contain `{old}`");
        text = text.replace(old, &new);
    }
    let scenario = Scenario::parse(Source::new("lease.toml", text)).expect("a valid scenario");
    let explorer = explorer(&scenario.cases[0], server, &|_| None).expect("there is no actor");
    let found = baseline(explorer)
        .run()
        .expect("exploration should succeed");
    assert_eq!(found.verdict, Verdict::Holds);
    (found.counts.states, found.counts.transitions)
}
