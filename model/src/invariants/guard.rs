//! Names of the invariants that the *guard* maintains, which is the mutex that `rowlock-claims`
//! builds on an advisory lock. Checkers and scenario files use these names.

/// As long as no session is lost, at most one process at a time holds the guard (the advisory-lock
/// mutex).
pub const ONE_WRITER: &str = "one writer";

/// If work under the guard (the advisory-lock mutex) reports success, no other process held the
/// guard during that work.
pub const SUCCESS_WAS_ALONE: &str = "success was alone";

/// All invariant names.
pub const ALL: [&str; 2] = [ONE_WRITER, SUCCESS_WAS_ALONE];
