//! Names of the invariants that the guard maintains, as used by checkers and scenario files.

/// As long as no session is lost, at most one process is between acquiring and releasing the guard.
pub const ONE_WRITER: &str = "one writer";

/// A run that reports success did not overlap with another holder of the guard.
pub const SUCCESS_WAS_ALONE: &str = "success was alone";

/// All invariant names.
pub const ALL: [&str; 2] = [ONE_WRITER, SUCCESS_WAS_ALONE];
