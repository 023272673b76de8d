//! Names of the invariants that the *write paths* maintain for their callers. These are the
//! read-modify-write transactions in `model/lnd`. Checkers and scenario files use these names.
//! Invariants on table contents are instead written in SQL, and described in each module of that
//! crate.

/// A caller that loses a race to create something does not get an error.
pub const A_LOST_RACE_IS_INVISIBLE: &str = "a lost race is invisible";

/// When several callers create the same thing, exactly one believes that it created it.
pub const ONE_CREATOR: &str = "one creator";

/// Everything acknowledged to a caller is stored.
pub const ACKNOWLEDGED_IS_STORED: &str = "acknowledged is stored";

/// Uncommitted data is never reported to a caller.
pub const REPORTED_IS_STORED: &str = "told is stored";

/// All invariant names.
pub const ALL: [&str; 4] = [
    A_LOST_RACE_IS_INVISIBLE,
    ONE_CREATOR,
    ACKNOWLEDGED_IS_STORED,
    REPORTED_IS_STORED,
];
