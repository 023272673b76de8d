//! Names of the invariants that the claim strategies maintain, as used by checkers and scenario
//! files.

/// No row is claimed while a live process holds it. With the lease strategy, a row is held while
/// its lease is unexpired by the claimer's clock.
pub const ONE_LIVE_HOLDER: &str = "one live holder";

/// Completing, retrying or releasing a row takes effect only if it comes from the process that
/// claimed the row last.
pub const ONLY_THE_HOLDER_SETTLES: &str = "only the holder settles";

/// No row is completed twice.
pub const SETTLED_ONCE: &str = "settled once";

/// The first delivery has attempt 1. With the lease strategy every claim increments the attempt,
/// even if the process then crashes. With the row-lock strategy every retry increments it, and a
/// crash does not.
pub const ATTEMPTS_ARE_COUNTED: &str = "attempts are counted";

/// All invariant names.
pub const ALL: [&str; 4] = [
    ONE_LIVE_HOLDER,
    ONLY_THE_HOLDER_SETTLES,
    SETTLED_ONCE,
    ATTEMPTS_ARE_COUNTED,
];
