//! The statements of the claim forms, written once for a table.
//!
//! Claimable is: of the group, unfinished, due, and (lease form) free. Claim order is priority,
//! due instant, id; each part only if the table has the column.

mod advisory;
mod builder;
mod claim;
mod fifo;
mod settle;

use std::sync::Arc;

use super::mutation::Mutation;
use super::settle::Settlement;
use super::table::{ClaimStrategy, DeclarationError, Table};
use super::text::{IdListStatement, Statement};
use super::token::{Clock, TokenRule};
use builder::SqlBuilder;
use rowlock_model::Dialect;

pub use fifo::FifoGuard;
pub(super) use fifo::GuardStatements;

/// What the texts of one form depend on besides the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SqlOptions {
    pub(super) strategy: ClaimStrategy,
    /// Lease form: what a settlement must match. The locks of the other forms are proof.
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

/// The statements for each kind of settlement: run in one transaction, the last one hits the row
/// if it is still ours. No statement: nothing is to be written. `None`: the table cannot do it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SettlementStatements {
    done: Vec<Statement>,
    retry: Vec<Statement>,
    retry_after: Option<Vec<Statement>>,
    dead_letter: Option<Vec<Statement>>,
}

impl SettlementStatements {
    /// The statements that carry out `settlement`.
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
                None => Err(missing("a retry after some time", "retry_after")),
            },
            Settlement::DeadLetter => match &self.dead_letter {
                Some(statements) => Ok(statements),
                None => Err(DeclarationError::Invalid(
                    "the table names no place for dead letters".into(),
                )),
            },
        }
    }
}

/// The texts of the row-lock form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RowLockStatements {
    pub(super) claim: Statement,
    pub(super) settle: SettlementStatements,
    pub(super) guard: Option<GuardStatements>,
}

/// The texts of the lease form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaseStatements {
    pub(super) claim: LeaseClaim,
    pub(super) extend: Statement,
    /// Asks whether the lease is held, and locks the row if it is.
    pub(super) verify: Statement,
    pub(super) settle: SettlementStatements,
    pub(super) guard: Option<GuardStatements>,
}

/// How the lease form claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LeaseClaim {
    /// One statement: chooses the rows, writes the lease, answers with the rows as they were.
    Single(Statement),
    /// A transaction: `lock` chooses and locks rows, `stamp` writes their leases. For databases whose
    /// `UPDATE` returns nothing.
    Stamped {
        /// Chooses and locks.
        lock: Statement,
        /// Writes the leases.
        stamp: IdListStatement,
    },
}

/// The texts of the advisory form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AdvisoryStatements {
    /// Rows that may be claimed, as id and key (`row_id`, `row_key`), in claim order.
    pub(super) candidates: Statement,
    /// Whether the candidates leave out those whose key somebody holds.
    pub(super) probes: bool,
    /// Takes the lock of a key without waiting; `None`: locks are kept in the process.
    pub(super) lock: Option<Statement>,
    /// Gives it back; true if it was held.
    pub(super) unlock: Option<Statement>,
    /// Takes a row whose key is locked, if it is still claimable.
    pub(super) take: TakeStatements,
    pub(super) settle: SettlementStatements,
}

/// How the advisory form takes a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TakeStatements {
    /// Counts the attempt, if that is a statement of its own: it hits the row, or the row is gone.
    pub(super) increment: Option<Statement>,
    /// Answers with the row as it was before it was counted.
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
                "sqlite has no statements for the row lock form: it locks databases, not rows; \
                 use the lease form or the advisory form"
                    .into(),
            ));
        }
        let builder = SqlBuilder::new(dialect, table, options)?;
        Ok(RowLockStatements {
            claim: builder.lock_rows(),
            settle: builder.settlements(),
            guard: builder.guard()?,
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
            extend: builder.extend(locked_until),
            verify: builder.verify(locked_until),
            settle: builder.settlements(),
            guard: builder.guard()?,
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

/// The column that proves which claim of a row this is.
pub(super) fn fence_column(
    table: &Table,
    rule: TokenRule,
) -> Result<Option<&Arc<str>>, DeclarationError> {
    match rule {
        TokenRule::Expiry => Ok(None),
        TokenRule::Fenced => match table.fence.as_ref().or(table.attempt.as_ref()) {
            Some(column) => Ok(Some(column)),
            None => Err(DeclarationError::Missing {
                needs: "a fenced token (the safe rule, see `TokenRule`)",
                role: "attempt or fence",
            }),
        },
    }
}
