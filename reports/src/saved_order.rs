//! What has become of the saved order that a check of programs has tried.

use serde::Serialize;

/// The result of running programs in a saved order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case", tag = "result", content = "cause")]
pub enum OrderResult {
    /// The run has a violation again.
    Reproduced,
    /// The run has had all faults of the order, and no violation. It may have taken other steps.
    Passed,
    /// The order no longer shows whether its bug exists.
    Inapplicable(Obstacle),
}

/// The reason why a saved order no longer applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Obstacle {
    /// The file is invalid, or cannot be read.
    Unreadable,
    /// The check has other processes or another database, or forbids a fault of the order.
    Conditions,
    /// A fault of the order has not struck.
    FaultMissed,
    /// The run could not be finished or judged.
    Inconclusive,
}

/// A saved order that a check has tried, with its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TriedOrder {
    /// The path of its file.
    pub file: String,
    /// Whether that is the regression file of a test. Otherwise `ROWLOCK_REPLAY` names it.
    pub is_regression: bool,
    /// The result.
    #[serde(flatten)]
    pub result: OrderResult,
    /// The result as a clause for the user.
    pub reason: String,
    /// Whether the search that has followed has replaced the file with the order of its own violation.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_renewed: bool,
}
