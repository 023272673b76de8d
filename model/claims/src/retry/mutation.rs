//! Known bugs that can be injected into the retry loop to test the model checker.

/// A common bug of retry loops, injected on request. **Never use in production.**
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Mutation {
    /// Lets the transaction continue and commit after its body has ignored a deadlock or lock
    /// timeout on a database other than PostgreSQL. Only a part of its work is then stored.
    ContinueAfterError,
    /// Assumes that `COMMIT` succeeded without checking its command tag. In a failed transaction,
    /// PostgreSQL answers `COMMIT` without an error, but with the tag `ROLLBACK`.
    IgnoreCommitTag,
    /// Leaves the transaction open if the loop's future is dropped. The next transaction on the
    /// session then commits the statements that had run.
    NoRollbackOnDrop,
}

impl Mutation {
    /// All deliberate bugs, each with the name by which a test's scenario file (TOML) selects it.
    pub const NAMED: [(&'static str, Mutation); 3] = [
        ("go-on-after-error", Mutation::ContinueAfterError),
        ("ignore-commit-tag", Mutation::IgnoreCommitTag),
        ("no-rollback-on-drop", Mutation::NoRollbackOnDrop),
    ];
}
