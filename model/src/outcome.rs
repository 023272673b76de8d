//! The one-line outcome of a step, as written in scenario and schedule files.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::preemption::{PausePoint, PreemptionPoint};
use crate::sql_text::Verb;
use crate::{DbError, QueryResult};

/// The outcome of one step. Its `Display` form is the text that scenario and schedule files
/// compare.
///
/// | Text | Meaning |
/// | --- | --- |
/// | `ok` | completed without returning or counting rows |
/// | `3 affected` | the number of rows changed |
/// | `0 rows`, `1 row (1, x)`, `2 rows (1) (2)` | the rows returned, in order |
/// | `error 23505` | failed with this code |
/// | `waits` | blocked on a lock |
/// | `pauses` | preempted in the middle of the statement |
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Outcome {
    /// The statement completed.
    Done(QueryResult),
    /// The statement failed.
    Failed(DbError),
    /// The statement is blocked by these sessions (sorted labels; empty if unknown).
    Waits(Vec<String>),
    /// The statement paused before this point, if it is known.
    Pauses(Option<PausePoint>),
}

impl Outcome {
    /// Converts the result of a statement into an outcome.
    pub fn from_result(result: &Result<QueryResult, DbError>) -> Outcome {
        match result {
            Ok(query_result) => Outcome::Done(query_result.clone()),
            Err(error) => Outcome::Failed(error.clone()),
        }
    }

    /// Returns the point at which the statement was preempted, if it was and the point is known.
    pub fn preemption_point(&self) -> Option<&PreemptionPoint> {
        match self {
            Outcome::Pauses(Some(PausePoint::Preemption(point))) => Some(point),
            _ => None,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Done(result) if !result.columns.is_empty() => {
                let n = result.rows.len();
                write!(f, "{n} row{}", if n == 1 { "" } else { "s" })?;
                for row in result.rows.iter() {
                    f.write_str(" (")?;
                    for (i, value) in row.iter().enumerate() {
                        if i > 0 {
                            f.write_str(", ")?;
                        }
                        write!(f, "{value}")?;
                    }
                    f.write_str(")")?;
                }
                Ok(())
            }
            Outcome::Done(result) if Verb::of_tag(&result.tag).is_write() => {
                write!(f, "{} affected", result.affected)
            }
            Outcome::Done(_) => f.write_str("ok"),
            Outcome::Failed(error) => write!(f, "error {}", error.code),
            Outcome::Waits(_) => f.write_str("waits"),
            Outcome::Pauses(_) => f.write_str("pauses"),
        }
    }
}
