//! The queues of a soak test, and the jobs in them that fail.

use rowlock_claims::claim::{ClaimStrategy, Table};

/// A queue, which is named after its handler. Each has a table of its own, so that the audit knows
/// what every job must have left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Queue {
    /// A plain handler, whose jobs are acknowledged one by one.
    Plain,
    /// A plain handler, whose jobs are acknowledged together.
    Batch,
    /// A transactional handler that writes through the trait `Session`.
    Session,
    /// A transactional handler that writes through sqlx.
    Sqlx,
}

/// The way in which a handler fails at the first attempt of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Failure {
    /// A plain handler asks for a retry, and a transactional handler returns an error.
    Error,
    Panic,
    /// The server rejects a statement of the handler.
    Statement,
}

impl Failure {
    pub(super) const ALL: [Failure; 3] = [Failure::Error, Failure::Panic, Failure::Statement];
}

impl Queue {
    pub(super) const ALL: [Queue; 4] = [Queue::Plain, Queue::Batch, Queue::Session, Queue::Sqlx];

    /// Returns the queue that the task with this index serves in every worker.
    pub(super) fn of_task(task: usize) -> Queue {
        Queue::ALL[task % Queue::ALL.len()]
    }

    pub(super) fn table_name(self) -> &'static str {
        match self {
            Queue::Plain => "job_plain",
            Queue::Batch => "job_batch",
            Queue::Session => "job_session",
            Queue::Sqlx => "job_sqlx",
        }
    }

    pub(super) fn is_transactional(self) -> bool {
        matches!(self, Queue::Session | Queue::Sqlx)
    }

    /// Returns whether a finished job is deleted, instead of being marked as done.
    pub(super) fn deletes_jobs(self) -> bool {
        matches!(self, Queue::Batch | Queue::Sqlx)
    }

    /// Returns the declaration of the table for the claim library.
    pub(super) fn table(self, strategy: ClaimStrategy) -> Table {
        let name = self.table_name();
        let mut table = Table::new(name, "id").attempt("attempt");
        if !self.deletes_jobs() {
            table = table.processed_at("done_at");
        }
        if self.is_transactional() {
            table = table.retry_after("retry_after");
        }
        match strategy {
            ClaimStrategy::RowLock => table,
            ClaimStrategy::Lease => table.locked_until("locked_until"),
            ClaimStrategy::Advisory => table.advisory_lock(format!("{name}-{{id}}")),
        }
    }

    /// Returns the ways in which the queue's handler fails.
    pub(super) fn failures(self) -> &'static [Failure] {
        if self.is_transactional() {
            &Failure::ALL
        } else {
            &[Failure::Error]
        }
    }

    /// Returns how the first attempt of a job fails, if it does. Each failure hits one job in 25.
    pub(super) fn first_failure(self, id: i64) -> Option<Failure> {
        self.failures().get((id % 25) as usize).copied()
    }
}
