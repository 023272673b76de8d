//! Known bugs that can be injected into the claim library to test the model checker.

/// A bug seen in real code, injected into the claim library so that a test can show that the
/// checker finds it. **Never use in production**: each mutation can lose rows or deliver one row to
/// two workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Mutation {
    /// Lease strategy: acknowledges or retries a job by its id alone, without checking the lease's
    /// token. A worker that has lost its lease then changes a row that another worker now holds.
    SettleWithoutToken,
    /// Lease strategy: renews a lease by the job's id alone, without checking the lease's token. A
    /// worker that has lost its lease then renews the lease that another worker now holds.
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
    /// Lease strategy: acknowledges a batch with `id IN (..) AND token IN (..)`, instead of
    /// comparing each row with its own lease token. A row that another worker has since claimed
    /// still matches if its new token equals the token of another row in the batch.
    BatchMixesTokens,
    /// Lease strategy: reports every job of a batch as acknowledged, whichever rows matched.
    BatchIgnoresResult,
    /// Row-lock strategy: selects rows without locking them.
    ClaimWithoutLock,
    /// Row-lock strategy: assumes that `COMMIT` succeeded without checking its command tag. In a
    /// failed transaction, PostgreSQL answers `COMMIT` without an error, but with the tag
    /// `ROLLBACK`.
    IgnoreCommitTag,
    /// FIFO queue: looks for the first row of the queue without locking the queue. If a row is
    /// inserted ahead of the one that a worker is processing, a second worker claims it, and two
    /// jobs of the queue run at once.
    FifoWithoutGuard,
    /// FIFO queue on PostgreSQL: accepts a table name without a schema, and derives the queue's
    /// lock key from it. Two services that call the table `job` and `public.job` then lock
    /// different keys and do not exclude each other.
    FifoKeyAsDescribed,
    /// Advisory strategy: does not recheck the row after acquiring the lock. A job that another
    /// worker finished between the selection and the lock is claimed again.
    TakeWithoutCheck,
    /// Advisory strategy: releases the lock before the job's outcome is committed, so another
    /// worker can claim the job in between.
    UnlockBeforeSettle,
    /// Advisory strategy: returns the connection to the pool even if the unlock failed, so an idle
    /// connection may keep holding the lock.
    IgnoreUnlock,
    /// Lease strategy on PostgreSQL: a worker's statement claims the next jobs first, and then
    /// waits for the rows of the finished jobs. Two workers whose leases have expired deadlock if
    /// each claims the other's job.
    ClaimBeforeAck,
    /// Advisory strategy on PostgreSQL: a worker's next claim does not exclude the finished jobs
    /// that it is about to acknowledge. Their keys are its own, so it claims them again.
    ClaimFinished,
    /// Row-lock strategy: a worker assumes that its next transaction has begun although the commit
    /// of the previous one failed. Its next claim then runs in autocommit mode and keeps no lock.
    NoBeginAfterFailedCommit,
    /// A worker always resumes after its last id, so it never sees a lower id again.
    NeverRestart,
    /// Row-lock and advisory strategies: assumes that the transaction is still open after one of the
    /// handler's statements has failed. After a deadlock on MySQL or MariaDB, the acknowledgment then
    /// commits without the handler's writes.
    CommitAfterRollback,
    /// Lease strategy: identifies a claim by the row's id and its counter alone. A late worker then
    /// settles a new job that has the id of an old one.
    TokenWithoutExpiry,
    /// Lease strategy: a renewal waits for a locked row, and so delays the renewal of other leases.
    RenewalWaits,
    /// Lease strategy on MariaDB: stores an outcome in the handler's transaction under snapshot
    /// isolation, which fails if the lease has been renewed since the snapshot.
    SettleInSnapshot,
}

impl Mutation {
    /// All deliberate bugs, each with the name by which a test's scenario file (TOML) selects it.
    pub const NAMED: [(&'static str, Mutation); 23] = [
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
        ("claim-before-ack", Mutation::ClaimBeforeAck),
        ("claim-finished", Mutation::ClaimFinished),
        (
            "no-begin-after-failed-commit",
            Mutation::NoBeginAfterFailedCommit,
        ),
        ("never-restart", Mutation::NeverRestart),
        ("commit-after-rollback", Mutation::CommitAfterRollback),
        ("token-without-expiry", Mutation::TokenWithoutExpiry),
        ("renewal-waits", Mutation::RenewalWaits),
        ("settle-in-snapshot", Mutation::SettleInSnapshot),
    ];

    /// Returns the name by which a test's scenario file (TOML) selects this deliberate bug.
    pub fn name(self) -> &'static str {
        Self::NAMED
            .iter()
            .find(|(_, mutation)| *mutation == self)
            .map_or("", |(name, _)| name)
    }
}
