//! SQL for FIFO queues, in which only the first unfinished row (the *head*) is claimed, and only
//! while no worker is processing another row of the queue.

use rowlock_model::Dialect;

use super::builder::SqlBuilder;
use crate::claim::Mutation;
use crate::claim::sql::{Arg, SqlWriter, Statement};
use crate::claim::table::{ClaimStrategy, DeclarationError, Table};

/// How the workers of a FIFO queue exclude each other when they claim its first row.
///
/// Without this guard, a row inserted ahead of the one that is being processed would be claimed by
/// a second worker, and two jobs of the queue would run at once. SQLite needs no guard, because a
/// claim is one statement and there is one writer at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FifoGuard {
    /// Locks the queue's name until the claim's transaction ends, with an advisory lock on
    /// PostgreSQL and a named lock on MySQL and MariaDB.
    #[default]
    Lock,
    /// MySQL and MariaDB only: counts the unfinished rows twice in one statement, the second time
    /// skipping locked rows. Equal counts are taken to mean that no worker is processing a row.
    /// This needs no extra lock but is unsafe: a row that is committed between the two counts makes
    /// up for a skipped one. It exists to demonstrate that race, and only with the `mutations`
    /// feature.
    #[cfg(any(test, feature = "mutations"))]
    Counts,
}

impl FifoGuard {
    /// Returns the guard of a queue on `table` whose options have `option`, if the queue is FIFO.
    pub(in crate::claim) fn select(option: Option<FifoGuard>, table: &Table) -> Option<FifoGuard> {
        option.or(table.is_fifo.then_some(FifoGuard::Lock))
    }
}

/// The statements for the guard of a FIFO queue, the lock that lets only one worker at a time claim
/// from it. They run on the claim's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::claim) struct GuardStatements {
    /// Tries to lock the FIFO queue, and returns true on success. Runs after the transaction has
    /// begun.
    pub(in crate::claim) acquire: Statement,
    /// Releases the lock of the FIFO queue after the transaction. `None` if ending the transaction
    /// releases it.
    pub(in crate::claim) release: Option<Statement>,
}

impl SqlBuilder<'_> {
    pub(super) fn is_fifo(&self) -> bool {
        self.options.fifo.is_some()
    }

    /// For a FIFO queue, writes the predicate that the row is the head, the first unfinished row of
    /// its queue. With the lease strategy, it also requires that no row of the queue has an
    /// unexpired lease. Returns the prefix for the next predicate.
    ///
    /// Neither subquery locks or skips rows. If another worker has locked the head, the claim
    /// therefore returns nothing instead of moving on to the second row.
    pub(super) fn head(&self, w: &mut SqlWriter, keyword: &'static str) -> &'static str {
        if !self.is_fifo() {
            return keyword;
        }
        let id = &self.table.id;
        w.raw(keyword).ident(id).raw(" = (SELECT ").ident(id);
        w.raw(" FROM ");
        self.table_name(w);
        self.unfinished(w, " WHERE ");
        self.fifo_order_by(w);
        w.raw(" LIMIT 1)");
        if let (ClaimStrategy::Lease, Some(lease)) =
            (self.options.strategy, &self.table.locked_until)
        {
            w.raw(" AND NOT EXISTS (SELECT 1 FROM ");
            self.table_name(w);
            let keyword = self.unfinished(w, " WHERE ");
            w.raw(keyword).ident(lease).raw(" > ");
            self.now(w);
            w.raw(")");
        }
        " AND "
    }

    /// Builds the statements that take and release the lock of a FIFO queue, which lets only one
    /// worker at a time claim from it. Returns `None` if the queue is not FIFO or needs no lock.
    pub(super) fn guard(&self) -> Result<Option<GuardStatements>, DeclarationError> {
        let Some(guard) = self.options.fifo else {
            return Ok(None);
        };
        let reject = |reason: &str| Err(DeclarationError::Invalid(reason.into()));
        if self.dialect == Dialect::Sqlite
            || mutated!(self.options.mutation, Mutation::FifoWithoutGuard)
        {
            return Ok(None);
        }
        match (self.dialect, guard) {
            // The lock key contains the table name. Without the schema, services that call the
            // table `job` and `public.job` would lock different keys.
            (Dialect::Postgres, FifoGuard::Lock)
                if self.table.schema.is_none()
                    && !mutated!(self.options.mutation, Mutation::FifoKeyAsDescribed) =>
            {
                reject(
                    "a FIFO queue on postgres requires the table's schema, so that every service \
                     locks the same key; set it with `Table::schema`",
                )
            }
            (Dialect::Postgres, FifoGuard::Lock) => Ok(Some(GuardStatements {
                acquire: self.build(|w| {
                    w.raw("SELECT pg_try_advisory_xact_lock(hashtextextended(");
                    w.arg(Arg::QueueKey).raw(", 0)) AS free");
                }),
                release: None,
            })),
            (_, FifoGuard::Lock) => Ok(Some(GuardStatements {
                acquire: self.build(|w| {
                    w.raw("SELECT GET_LOCK(");
                    self.queue_name(w);
                    w.raw(", 0) AS free");
                }),
                release: Some(self.build(|w| {
                    w.raw("SELECT RELEASE_LOCK(");
                    self.queue_name(w);
                    w.raw(") AS free");
                })),
            })),
            #[cfg(any(test, feature = "mutations"))]
            (_, FifoGuard::Counts) => self.counts_guard().map(Some),
        }
    }

    /// Writes the name of a queue's named lock. It is hashed because lock names are limited in length
    /// and case-insensitive.
    fn queue_name(&self, w: &mut SqlWriter) {
        self.database_name(w.raw("SHA2(CONCAT("));
        w.raw(", '.', ").arg(Arg::QueueKey).raw("), 256)");
    }

    #[cfg(any(test, feature = "mutations"))]
    fn counts_guard(&self) -> Result<GuardStatements, DeclarationError> {
        if self.dialect == Dialect::Postgres {
            return Err(DeclarationError::Invalid(
                "`FifoGuard::Counts` is only available on mysql and mariadb; use \
                 `FifoGuard::Lock` on postgres"
                    .into(),
            ));
        }
        let count_unfinished = |w: &mut SqlWriter| {
            w.raw("SELECT COUNT(*) FROM ");
            self.table_name(w);
            self.unfinished(w, " WHERE ");
        };
        Ok(GuardStatements {
            acquire: self.build(|w| {
                w.raw("SELECT (");
                count_unfinished(w);
                w.raw(") = (");
                count_unfinished(w);
                w.raw(" FOR UPDATE SKIP LOCKED) AS free");
            }),
            release: None,
        })
    }
}
