//! Known bugs that can be injected into the guard to test the model checker.

/// A bug seen in real code, injected into the guard on request. **Never use in production.**
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Mutation {
    /// Rounds the deadline down. Less than a millisecond becomes 0, which means no timeout.
    FloorDeadline,
    /// Checks ownership by trying to lock again. This succeeds whenever no other session holds the
    /// lock, so a lost lock is silently reacquired.
    ProveByLocking,
    /// Checks ownership without comparing the backend PID, so another session's lock is accepted.
    ProveWithoutPid,
    /// Checks ownership without comparing the kind of key, so a lock on a pair of integers with the
    /// same halves is accepted.
    ProveWithoutKind,
    /// Reads the key in the wrong byte order. Such writers exclude each other, but not correct
    /// writers.
    SwappedKey,
    /// Reads the schema before acquiring the guard, so another writer can change it in between.
    SchemaBeforeGuard,
}

impl Mutation {
    /// All mutations, with their names in scenario files.
    pub const NAMED: [(&'static str, Mutation); 6] = [
        ("floor-deadline", Mutation::FloorDeadline),
        ("prove-by-locking", Mutation::ProveByLocking),
        ("prove-without-pid", Mutation::ProveWithoutPid),
        ("prove-without-kind", Mutation::ProveWithoutKind),
        ("swapped-key", Mutation::SwappedKey),
        ("schema-before-guard", Mutation::SchemaBeforeGuard),
    ];
}
