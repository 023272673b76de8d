//! The runs of a real server that a simulator leaves out, and that therefore restrict a verdict.
//!
//! A simulator reports an omission at the point where a statement meets it, so a check that never
//! gets there keeps its verdict and its scope.

use std::sync::Arc;

/// The [bound](Restriction::Bound) of a check in which a statement has read the size of a table.
pub const SMALLEST_SIZES: Restriction =
    Restriction::Bound("sizes of tables estimated without bloat");

/// How an omission restricts a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Restriction {
    /// The verdict applies within a bound, which this clause of the scope states.
    Bound(&'static str),
    /// A failure cannot be ruled out. The text is that of a [`rowlock_model::leftover::Leftover`].
    Unchecked(&'static str),
}

/// Some behavior of a real server that the simulator has not tried for a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Omission {
    /// What follows for the verdict.
    pub restriction: Restriction,
    /// The SQL text of the latest request of a process at that time.
    pub request: Option<Arc<str>>,
}
