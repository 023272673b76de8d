//! Known bugs that can be injected into the guard to test the model checker.

/// A bug seen in real code, injected into the write guard so that a test can show that the checker
/// finds it. **Never use in production.**
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Mutation {
    /// Rounds the lock timeout down. Less than a millisecond becomes 0, which means no timeout.
    FloorDeadline,
    /// Checks ownership by trying to lock again. This succeeds whenever no other session holds the
    /// lock, so a lost lock is silently reacquired.
    ProveByLocking,
    /// Checks in `pg_locks` that the lock is held, but not by which backend PID. The check then
    /// passes even if another session holds the lock.
    ProveWithoutPid,
    /// Checks in `pg_locks` that the lock is held, but ignores `objsubid`, which distinguishes a
    /// `bigint` key from a pair of `int` keys. An unrelated lock on two integers that equal the
    /// halves of the guard's key then passes the check.
    ProveWithoutKind,
    /// Derives the lock key in the wrong byte order. Writers with this bug exclude each other, but
    /// do not exclude writers that use the correct key.
    SwappedKey,
    /// Reads the destination's schema before acquiring the lock, so another writer can change it in
    /// between.
    SchemaBeforeGuard,
}

impl Mutation {
    /// All deliberate bugs, each with the name by which a test's scenario file (TOML) selects it.
    pub const NAMED: [(&'static str, Mutation); 6] = [
        ("floor-deadline", Mutation::FloorDeadline),
        ("prove-by-locking", Mutation::ProveByLocking),
        ("prove-without-pid", Mutation::ProveWithoutPid),
        ("prove-without-kind", Mutation::ProveWithoutKind),
        ("swapped-key", Mutation::SwappedKey),
        ("schema-before-guard", Mutation::SchemaBeforeGuard),
    ];
}
