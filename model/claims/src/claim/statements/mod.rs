//! SQL generation for the claim strategies. Statements are generated once per table.
//!
//! A row is *claimable* if it is in the queue's group, unfinished, due, and has no unexpired lease.
//! *Claim order* is by priority, then due time, then id. Each criterion applies only if the table
//! has the column.

mod advisory;
mod batch;
mod builder;
mod claim;
mod fifo;
mod order;
mod renew;
mod settle;

use std::sync::Arc;

use rowlock_model::Dialect;

use super::Mutation;
use super::settle::Settlement;
use super::sql::{IdListStatement, Statement};
use super::table::{ClaimStrategy, DeclarationError, Table};
use super::token::{Clock, TokenRule};

pub(super) use batch::{MAX_BATCH_ROWS, MAX_JOINED_ROWS, ack_batch};
pub(super) use builder::SqlBuilder;
pub(super) use claim::has_refused_rounding;
pub use fifo::FifoGuard;
pub(super) use fifo::GuardStatements;
pub(super) use order::OrderedQuery;
use renew::RenewalStatements;

/// The settings, other than the table, that determine the generated SQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SqlOptions {
    pub(super) strategy: ClaimStrategy,
    /// Lease strategy: how a statement checks that the worker still holds a row's lease.
    pub(super) token: TokenRule,
    pub(super) clock: Clock,
    pub(super) fifo: Option<FifoGuard>,
    pub(super) mutation: Option<Mutation>,
}

impl SqlOptions {
    pub(super) fn new(strategy: ClaimStrategy) -> SqlOptions {
        SqlOptions {
            strategy,
            token: TokenRule::default(),
            clock: Clock::default(),
            fifo: None,
            mutation: None,
        }
    }
}

/// The statements that store each kind of outcome of a job: done, retry, delayed retry and dead
/// letter. Each list runs in one transaction, and its last statement affects the row only if the
/// claim is still held. An empty list means there is nothing to write; `None` means the table does
/// not support that outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SettlementStatements {
    pub(super) done: Vec<Statement>,
    retry: Vec<Statement>,
    retry_after: Option<Vec<Statement>>,
    dead_letter: Option<Vec<Statement>>,
}

impl SettlementStatements {
    /// Returns the statements that store `settlement`, the outcome of a job, in the job's row.
    pub(super) fn statements(
        &self,
        settlement: Settlement,
    ) -> Result<&[Statement], DeclarationError> {
        let missing = |needs, role| DeclarationError::Missing { needs, role };
        match settlement {
            Settlement::Ack | Settlement::Drop => Ok(&self.done),
            Settlement::Retry => Ok(&self.retry),
            Settlement::RetryAfter(_) => match &self.retry_after {
                Some(statements) => Ok(statements),
                None => Err(missing("a delayed retry", "retry_after")),
            },
            Settlement::DeadLetter => match &self.dead_letter {
                Some(statements) => Ok(statements),
                None => Err(DeclarationError::Invalid(
                    "cannot dead-letter the job, because the table declares no destination for \
                     it; set `Table::dead_letter_group` or `Table::dead_letter_table`"
                        .into(),
                )),
            },
        }
    }
}

/// The statements of the row-lock strategy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RowLockStatements {
    pub(super) claim: OrderedQuery,
    /// The claim for the rows after a given id.
    pub(super) resumed_claim: OrderedQuery,
    /// The claim for the row with a given id.
    pub(super) claim_by_id: OrderedQuery,
    pub(super) settle: SettlementStatements,
    pub(super) guard: Option<GuardStatements>,
}

/// The statements of the lease strategy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaseStatements {
    pub(super) claim: LeaseClaim,
    /// The claim for the rows after a given id.
    pub(super) resumed_claim: LeaseClaim,
    /// Increments the counter of a claimed row once more.
    pub(super) recount: Option<Statement>,
    pub(super) renewal: RenewalStatements,
    pub(super) settle: SettlementStatements,
    pub(super) guard: Option<GuardStatements>,
}

/// The statements that claim rows under the lease strategy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LeaseClaim {
    /// A single statement that selects the rows, writes the lease, and returns the rows' previous
    /// values.
    Single(Statement),
    /// A transaction in which `lock` selects and locks the rows and `stamp` writes their leases.
    /// Used for databases without `UPDATE .. RETURNING`.
    Stamped {
        /// Selects and locks the rows.
        lock: OrderedQuery,
        /// Writes the leases.
        stamp: IdListStatement,
    },
}

/// The statements of the advisory strategy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AdvisoryStatements {
    /// Selects the id and lock key (`row_id`, `row_key`) of claimable rows, ordered by priority,
    /// due time and id.
    pub(super) candidates: OrderedQuery,
    /// Whether `candidates` excludes rows whose key is locked.
    pub(super) probes: bool,
    /// Tries to lock a key without blocking. `None` on SQLite, where keys are locked in the memory
    /// of the process instead.
    pub(super) lock: Option<Statement>,
    /// Unlocks a key, and returns true if it was held.
    pub(super) unlock: Option<Statement>,
    /// Claims a row whose key is locked, if it is still claimable.
    pub(super) take: TakeStatements,
    pub(super) settle: SettlementStatements,
}

/// The statements that claim one row under the advisory strategy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TakeStatements {
    /// Increments the row's attempt counter, if that needs a separate statement. Affects no row if
    /// the row is not claimable anymore.
    pub(super) increment: Option<Statement>,
    /// Reads the claimed row, with the value that its attempt counter had before the claim.
    pub(super) read: Statement,
}

impl RowLockStatements {
    pub(super) fn new(
        dialect: Dialect,
        table: &Table,
        options: SqlOptions,
    ) -> Result<RowLockStatements, DeclarationError> {
        if dialect == Dialect::Sqlite {
            return Err(DeclarationError::Invalid(
                "sqlite does not support the row lock strategy because it locks whole \
                 databases, not rows; use the lease or advisory strategy"
                    .into(),
            ));
        }
        // A key per row excludes no more than the row's own lock does.
        if table.advisory_lock.is_some() && !table.has_key_per_row()? {
            return Err(DeclarationError::Invalid(
                "the row lock strategy cannot keep rows with the same advisory key from running at \
                 once; open the table with `Advisory`, or do not call `Table::advisory_lock`"
                    .into(),
            ));
        }
        let builder = SqlBuilder::new(dialect, table, options)?;
        Ok(RowLockStatements {
            claim_by_id: builder.for_one_id().lock_rows(),
            claim: builder.lock_rows(),
            settle: builder.settlements(),
            guard: builder.guard()?,
            resumed_claim: builder.resuming(true).lock_rows(),
        })
    }
}

impl LeaseStatements {
    pub(super) fn new(
        dialect: Dialect,
        table: &Table,
        options: SqlOptions,
    ) -> Result<LeaseStatements, DeclarationError> {
        let builder = SqlBuilder::new(dialect, table, options)?;
        let locked_until = builder.lease_column()?;
        Ok(LeaseStatements {
            claim: builder.claim_lease(locked_until)?,
            recount: builder.recount(locked_until),
            renewal: builder.renewal(locked_until),
            settle: builder.settlements(),
            guard: builder.guard()?,
            resumed_claim: builder.resuming(true).claim_lease(locked_until)?,
        })
    }
}

impl AdvisoryStatements {
    pub(super) fn new(
        dialect: Dialect,
        table: &Table,
        options: SqlOptions,
        probe: bool,
    ) -> Result<AdvisoryStatements, DeclarationError> {
        let builder = SqlBuilder::new(dialect, table, options)?;
        let key = builder.key()?;
        Ok(AdvisoryStatements {
            candidates: builder.candidates(&key, probe),
            probes: probe && dialect != Dialect::Sqlite,
            lock: builder.lock_key(),
            unlock: builder.unlock_key(),
            take: builder.take(),
            settle: builder.settlements(),
        })
    }
}

/// Returns the column that holds the fencing token, if the token rule uses one.
pub(super) fn fence_column(
    table: &Table,
    rule: TokenRule,
) -> Result<Option<&Arc<str>>, DeclarationError> {
    match rule {
        TokenRule::Expiry => Ok(None),
        TokenRule::Fenced => match table.fence.as_ref().or(table.attempt.as_ref()) {
            Some(column) => Ok(Some(column)),
            None => Err(DeclarationError::Missing {
                needs: "a fencing token (`TokenRule::Fenced`, the default)",
                role: "attempt or fence",
            }),
        },
    }
}
