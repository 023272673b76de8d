//! The processes that take part in the episodes of a check.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::Dialect;

use rowlock_testbed::{Command, Role, Testbed};

/// One running instance of a program under test.
#[derive(Clone, Debug)]
pub(crate) struct Worker {
    /// The name in reports, such as `worker-1`.
    pub(crate) name: Arc<str>,
    /// The index of its program, which all instances of that program share.
    pub(crate) program: usize,
}

/// What is known about the processes of a check before any of them has run.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    /// The workers, by the indexes of their processes. Plans and histories name a worker by that index.
    pub(crate) workers: BTreeMap<usize, Worker>,
    /// The name of the *producer*, the process that adds the jobs. If there is none, the jobs are
    /// those of the setup.
    pub(crate) producer: Option<Arc<str>>,
    /// Whether the producer can keep the transaction of one job open while it adds the next. Only a script can.
    pub(crate) can_commit_late: bool,
    /// Whether the contract of a job queue is checked, as with `--handled`.
    pub(crate) has_contract: bool,
    /// Whether the database is a SQLite file. An outage then only keeps the write lock from the workers, and from all of them.
    pub(crate) is_on_sqlite: bool,
}

impl Roster {
    /// Returns the roster of a testbed in which no process has taken a step.
    pub(crate) fn of(testbed: &dyn Testbed) -> Roster {
        let mut roster = Roster {
            workers: BTreeMap::new(),
            producer: None,
            can_commit_late: false,
            has_contract: testbed.has_contract(),
            is_on_sqlite: testbed.dialect() == Dialect::Sqlite,
        };
        for (at, process) in testbed.processes().into_iter().enumerate() {
            let name = process.name;
            match process.role {
                Role::Worker { program, .. } => {
                    roster.workers.insert(at, Worker { name, program });
                }
                Role::Producer { .. } => {
                    roster.producer = Some(name);
                    roster.can_commit_late = testbed.command(at, Command::HoldCommit).is_some();
                }
                Role::Other => {}
            }
        }
        roster
    }

    pub(crate) fn has_producer(&self) -> bool {
        self.producer.is_some()
    }

    pub(crate) fn name(&self, worker: usize) -> &Arc<str> {
        &self.workers[&worker].name
    }

    pub(crate) fn program(&self, worker: usize) -> usize {
        self.workers[&worker].program
    }

    /// Iterates over the indexes of the workers, in ascending order.
    pub(crate) fn indexes(&self) -> impl DoubleEndedIterator<Item = usize> {
        self.workers.keys().copied()
    }

    /// Iterates over the indexes of the workers that run `program`.
    pub(crate) fn instances(&self, program: usize) -> impl Iterator<Item = usize> {
        self.indexes()
            .filter(move |worker| self.program(*worker) == program)
    }
}

#[cfg(test)]
impl Roster {
    /// Returns the roster of a job queue with a producer, and with one worker for each of `programs`.
    pub(crate) fn of_queue(programs: &[usize]) -> Roster {
        let worker = |(at, &program): (usize, &usize)| {
            let name = format!("worker-{}", at + 1).into();
            (at, Worker { name, program })
        };
        Roster {
            workers: programs.iter().enumerate().map(worker).collect(),
            producer: Some("enqueue".into()),
            can_commit_late: true,
            has_contract: true,
            is_on_sqlite: false,
        }
    }
}
