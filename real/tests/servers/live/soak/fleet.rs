//! Starts the worker processes, supplies them with jobs, and records what they report.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};

use libtest_mimic::Failed;
use rowlock_claims::claim::ClaimStrategy;
use rustix::process::Signal;

use super::config::WorkerConfig;
use super::database::Database;
use super::event::Event;
use super::queue::{Failure, Queue};
use super::worker::WORKER;
use crate::live::{POLL_INTERVAL, TestResult};

/// The number of jobs that each queue keeps ahead of its workers.
const BACKLOG: i64 = 30;

/// The number of fruitless claims after which a queue gets more jobs regardless. If its backlog has
/// been lost, the test would otherwise never reach the audit that reports this.
const MAX_IDLE_CLAIMS: usize = 40;

/// The current activity of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Claiming,
    Handling,
    Settling,
    /// The task is starting up, or is between two jobs.
    #[default]
    Other,
}

/// What a task of a worker has reported.
#[derive(Clone, Default)]
pub(super) struct Task {
    pub(super) phase: Phase,
    /// The number of claims that the task has begun.
    pub(super) claims: usize,
    /// Whether the task has acknowledged a job since [`Fleet::forget_outcomes`].
    pub(super) has_acknowledged: bool,
    /// The messages of the task's errors since [`Fleet::forget_outcomes`].
    pub(super) errors: BTreeSet<String>,
}

/// The jobs of a queue, and what all workers have reported about them.
#[derive(Default)]
pub(super) struct History {
    /// The number of jobs that have been added. Their IDs count from 1.
    pub(super) jobs: i64,
    /// The highest ID for which a handler has begun.
    highest_begun: i64,
    /// The number of claims since a handler has last begun or jobs were last added.
    idle_claims: usize,
    /// The jobs for which a handler has run to its successful end.
    pub(super) handled: BTreeSet<i64>,
    /// The number of acknowledgments that the library has confirmed for each job.
    pub(super) acknowledgments: BTreeMap<i64, usize>,
    /// How often the handler has failed on purpose in each way.
    pub(super) failures: BTreeMap<Failure, usize>,
}

/// A line from the worker with this index, or `None` at the end of that worker's output.
type Output = (usize, Option<String>);

/// A worker process, which is killed on drop.
struct Worker {
    process: Child,
    tasks: Vec<Task>,
    /// Whether the end of the process's output has been read.
    has_ended: bool,
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The workers of a test and their database.
pub(super) struct Fleet {
    workers: Vec<Worker>,
    pub(super) database: Database,
    config: WorkerConfig,
    histories: [History; Queue::ALL.len()],
    sender: Sender<Output>,
    output: Receiver<Output>,
}

/// Returns the name of the worker with this index, which is also that of its user on the server.
pub(super) fn worker_name(index: usize) -> String {
    format!("worker{index}")
}

impl Fleet {
    pub(super) fn start(database: Database, config: WorkerConfig, processes: usize) -> Fleet {
        let (sender, output) = channel();
        let mut fleet = Fleet {
            workers: Vec::new(),
            database,
            config,
            histories: Default::default(),
            sender,
            output,
        };
        for index in 0..processes {
            fleet.database.create_user(&worker_name(index));
            fleet.workers.push(fleet.start_worker(index));
        }
        fleet
    }

    fn start_worker(&self, index: usize) -> Worker {
        let config = WorkerConfig {
            name: worker_name(index),
            ..self.config.clone()
        };
        let program = std::env::current_exe().expect("the test executable has a path");
        let mut process = Command::new(program)
            .env(WORKER, config.serialize())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a worker starts");
        let lines = BufReader::new(process.stdout.take().expect("piped")).lines();
        let sender = self.sender.clone();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok).map(Some).chain([None]) {
                // The receiver is gone only if the test has ended, which kills the process.
                let _ = sender.send((index, line));
            }
        });
        Worker {
            process,
            tasks: vec![Task::default(); config.tasks],
            has_ended: false,
        }
    }

    pub(super) fn strategy(&self) -> ClaimStrategy {
        self.config.strategy
    }

    pub(super) fn processes(&self) -> usize {
        self.workers.len()
    }

    /// Returns the tasks of all workers.
    pub(super) fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.workers.iter().flat_map(|worker| &worker.tasks)
    }

    /// Returns the queue and the phase of each task of a worker.
    pub(super) fn phases(&self, index: usize) -> Vec<(Queue, Phase)> {
        let tasks = self.workers[index].tasks.iter().enumerate();
        tasks
            .map(|(number, task)| (Queue::of_task(number), task.phase))
            .collect()
    }

    pub(super) fn history(&self, queue: Queue) -> &History {
        &self.histories[queue as usize]
    }

    /// Returns the number of jobs that have been added to all queues.
    pub(super) fn total_jobs(&self) -> usize {
        let histories = self.histories.iter();
        histories.map(|history| history.jobs as usize).sum()
    }

    /// Returns the number of jobs that the workers have reported as acknowledged.
    pub(super) fn acknowledged_jobs(&self) -> usize {
        let histories = self.histories.iter();
        histories.map(|history| history.acknowledgments.len()).sum()
    }

    pub(super) fn add_jobs(&mut self, queue: Queue, count: i64) {
        let history = &mut self.histories[queue as usize];
        let ids = history.jobs + 1..=history.jobs + count;
        let rows: Vec<String> = ids.map(|id| format!("({id})")).collect();
        let table = queue.table_name();
        let sql = format!("INSERT INTO {table} (id) VALUES {}", rows.join(", "));
        self.database.run(&sql);
        history.jobs += count;
        history.idle_claims = 0;
    }

    /// Keeps the workers supplied with jobs until `condition` holds.
    pub(super) fn run_until(&mut self, condition: impl Fn(&Fleet) -> bool) -> TestResult {
        loop {
            for queue in Queue::ALL {
                let history = self.history(queue);
                let is_low = history.jobs < history.highest_begun + BACKLOG;
                if is_low || history.idle_claims > MAX_IDLE_CLAIMS {
                    self.add_jobs(queue, BACKLOG);
                }
            }
            self.read_events()?;
            if condition(self) {
                return Ok(());
            }
        }
    }

    /// Runs until the workers have acknowledged `count` more jobs.
    pub(super) fn wait_for_jobs(&mut self, count: usize) -> TestResult {
        let enough = self.acknowledged_jobs() + count;
        self.run_until(|fleet| fleet.acknowledged_jobs() >= enough)
    }

    /// Reads the pending events, and then forgets the acknowledgments and the errors of each task.
    pub(super) fn forget_outcomes(&mut self) -> TestResult {
        self.read_events()?;
        for task in self.workers.iter_mut().flat_map(|worker| &mut worker.tasks) {
            task.has_acknowledged = false;
            task.errors.clear();
        }
        Ok(())
    }

    /// Records the pending events, after a short wait for the first. Fails if a worker has ended.
    pub(super) fn read_events(&mut self) -> TestResult {
        let mut next = self.output.recv_timeout(POLL_INTERVAL).ok();
        while let Some(output) = next {
            self.record(output);
            next = self.output.try_recv().ok();
        }
        match self.workers.iter_mut().find(|worker| worker.has_ended) {
            Some(worker) => {
                let status = worker.process.wait()?;
                Err(format!("a worker has ended by itself: {status}").into())
            }
            None => Ok(()),
        }
    }

    /// Records events until the output of a worker ends.
    fn read_to_end(&mut self, index: usize) {
        while !self.workers[index].has_ended {
            self.record(self.output.recv().expect("the fleet has a sender"));
        }
    }

    fn record(&mut self, (index, line): Output) {
        let worker = &mut self.workers[index];
        let Some(line) = line else {
            worker.has_ended = true;
            return;
        };
        let (number, event) = Event::parse(&line).expect("a worker prints only events");
        let task = &mut worker.tasks[number];
        let history = &mut self.histories[Queue::of_task(number) as usize];
        task.phase = match event {
            Event::Claiming => {
                task.claims += 1;
                history.idle_claims += 1;
                // A claim that also acknowledges belongs to both phases, so it counts for each in turn.
                if task.phase == Phase::Settling && task.claims.is_multiple_of(2) {
                    Phase::Settling
                } else {
                    Phase::Claiming
                }
            }
            Event::Handling(id) => {
                history.highest_begun = history.highest_begun.max(id);
                history.idle_claims = 0;
                Phase::Handling
            }
            Event::Handled(id) => {
                history.handled.insert(id);
                Phase::Settling
            }
            Event::Failing(failure) => {
                *history.failures.entry(failure).or_default() += 1;
                Phase::Settling
            }
            Event::Acknowledged(id) => {
                *history.acknowledgments.entry(id).or_default() += 1;
                task.has_acknowledged = true;
                Phase::Other
            }
            Event::Error(message) => {
                task.errors.insert(message);
                Phase::Other
            }
        };
    }

    /// Kills a worker with `SIGKILL` and starts another in its place. Returns the
    /// [phases](Self::phases) in which the old worker has died.
    pub(super) fn kill_worker(&mut self, index: usize) -> Result<Vec<(Queue, Phase)>, Failed> {
        self.workers[index].process.kill()?;
        self.read_to_end(index);
        let status = self.workers[index].process.wait()?;
        if status.signal() != Some(Signal::KILL.as_raw()) {
            return Err(format!("a worker has ended by itself: {status}").into());
        }
        let phases = self.phases(index);
        self.workers[index] = self.start_worker(index);
        Ok(phases)
    }

    /// Waits until every job is finished, and then lets the workers shut down.
    pub(super) fn finish(&mut self) -> TestResult {
        for queue in Queue::ALL {
            let table = queue.table_name();
            let sql = format!("SELECT id FROM {table} WHERE done_at IS NULL LIMIT 1");
            while !self.database.run(&sql).rows.is_empty() {
                std::thread::sleep(10 * POLL_INTERVAL);
                self.read_events()?;
            }
        }
        for index in 0..self.workers.len() {
            drop(self.workers[index].process.stdin.take());
            self.read_to_end(index);
            let status = self.workers[index].process.wait()?;
            if !status.success() {
                return Err(format!("a worker has failed: {status}").into());
            }
        }
        Ok(())
    }
}

impl fmt::Display for Fleet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let jobs = Queue::ALL.map(|queue| format!("{queue:?} {}", self.history(queue).jobs));
        write!(f, "{} jobs ({})", self.total_jobs(), jobs.join(", "))?;
        let failures = Failure::ALL.map(|failure| {
            let histories = self.histories.iter();
            let counts = histories.filter_map(|history| history.failures.get(&failure));
            format!("{failure:?} {}", counts.sum::<usize>())
        });
        write!(f, "; failed handlers: {}", failures.join(", "))
    }
}
