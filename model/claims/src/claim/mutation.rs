//! Known bugs that can be injected into the claim library to test the model checker.

/// A bug seen in real code, injected into the claim library so that a test can show that the
/// checker finds it. **Never use in production**: each mutation can lose rows or deliver one row to
/// two workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Mutation {
    /// Lease strategy: settles by id alone. A stale holder settles a row that another worker now
    /// holds.
    SettleWithoutToken,
    /// Lease strategy: renews by id alone. A stale heartbeat renews a lease that another worker now
    /// holds.
    ExtendWithoutToken,
    /// Lease strategy: claims rows whose lease has not expired.
    ClaimWithoutLease,
    /// Lease strategy: selects rows with an `IN` subquery that contains the `LIMIT`. PostgreSQL may
    /// re-run the subquery for each row and claim more rows than the limit.
    LimitInSubquery,
    /// Lease strategy: selects the row in a non-locking subquery and does not repeat the predicate
    /// in the `UPDATE`. Two claims select the same row; the second waits and then claims it too.
    PredicateOnlyInSubquery,
    /// Lease strategy: reads the clock before acquiring a connection. If the wait for a connection
    /// is longer than the lease, the lease has already expired when it is written.
    ClockBeforeConnection,
    /// Lease strategy: acknowledges a batch with `id IN (..) AND token IN (..)`. A row that was
    /// claimed again matches if its new token equals that of another row in the batch.
    BatchMixesTokens,
    /// Lease strategy: reports every job of a batch as acknowledged, whichever rows matched.
    BatchIgnoresResult,
    /// Row-lock strategy: selects rows without locking them.
    ClaimWithoutLock,
    /// Row-lock strategy: assumes that `COMMIT` succeeded without checking its command tag.
    IgnoreCommitTag,
    /// FIFO queue: looks for the head without taking the guard. A row inserted ahead of an
    /// in-flight head becomes the next claimer's head.
    FifoWithoutGuard,
    /// FIFO queue on PostgreSQL: locks the table name as this service happens to spell it.
    FifoKeyAsDescribed,
    /// Advisory strategy: does not recheck the row after acquiring the lock. A row that was settled
    /// between the selection and the lock is claimed again.
    TakeWithoutCheck,
    /// Advisory strategy: releases the lock before the settlement is committed.
    UnlockBeforeSettle,
    /// Advisory strategy: returns the connection to the pool regardless of the result of the
    /// unlock, even if it failed.
    IgnoreUnlock,
}

impl Mutation {
    /// All mutations, with their names in scenario files.
    pub const NAMED: [(&'static str, Mutation); 15] = [
        ("settle-without-token", Mutation::SettleWithoutToken),
        ("extend-without-token", Mutation::ExtendWithoutToken),
        ("claim-without-lease", Mutation::ClaimWithoutLease),
        ("limit-in-subquery", Mutation::LimitInSubquery),
        (
            "predicate-only-in-subquery",
            Mutation::PredicateOnlyInSubquery,
        ),
        ("clock-before-connection", Mutation::ClockBeforeConnection),
        ("batch-mixes-tokens", Mutation::BatchMixesTokens),
        ("batch-ignores-result", Mutation::BatchIgnoresResult),
        ("claim-without-lock", Mutation::ClaimWithoutLock),
        ("ignore-commit-tag", Mutation::IgnoreCommitTag),
        ("fifo-without-guard", Mutation::FifoWithoutGuard),
        ("fifo-key-as-described", Mutation::FifoKeyAsDescribed),
        ("take-without-check", Mutation::TakeWithoutCheck),
        ("unlock-before-settle", Mutation::UnlockBeforeSettle),
        ("ignore-unlock", Mutation::IgnoreUnlock),
    ];

    /// Returns the mutation's name in scenario files.
    pub fn name(self) -> &'static str {
        Self::NAMED
            .iter()
            .find(|(_, mutation)| *mutation == self)
            .map_or("", |(name, _)| name)
    }
}
