//! Known bugs that can be injected into the retry loop to test the model checker.

/// A common bug of hand-written retry loops, injected on request. **Never use in production.**
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Mutation {
    /// Lets the body continue and commit after an error that doomed the attempt.
    ContinueAfterError,
    /// Assumes that `COMMIT` succeeded without checking its command tag.
    IgnoreCommitTag,
}

impl Mutation {
    /// All mutations, with their names in scenario files.
    pub const NAMED: [(&'static str, Mutation); 2] = [
        ("go-on-after-error", Mutation::ContinueAfterError),
        ("ignore-commit-tag", Mutation::IgnoreCommitTag),
    ];
}
