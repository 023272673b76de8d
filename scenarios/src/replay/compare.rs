//! Compares expected and actual outcomes, and describes their differences.

use rowlock_model::{DbError, ErrorClass, Outcome, QueryResult, Value};

use super::server_ids::IdMap;
use crate::harness::UNKNOWN_BLOCKER;

/// Returns whether `actual` matches `expected`.
///
/// Query results are compared in full: columns and their types, rows, affected row count and
/// command tag. Errors are compared by code, because messages vary by locale and version, and lost
/// connections by error class. Waits are compared by their blockers, if known. Timestamps of the
/// same type always match, because the server's clock differs between runs. Session and transaction
/// IDs match up to a consistent renaming.
pub(super) fn outcomes_match(expected: &Outcome, actual: &Outcome, ids: &mut IdMap) -> bool {
    match (expected, actual) {
        (Outcome::Done(expected), Outcome::Done(actual)) => {
            let mut tentative = ids.clone();
            let same = results_match(expected, actual, &mut tentative);
            if same {
                *ids = tentative;
            }
            same
        }
        (Outcome::Failed(expected), Outcome::Failed(actual)) => errors_match(expected, actual),
        (Outcome::Waits(expected), Outcome::Waits(actual)) => {
            let is_unknown = actual.is_empty() || *actual == [UNKNOWN_BLOCKER];
            expected.is_empty() || is_unknown || expected == actual
        }
        (Outcome::Pauses(expected), Outcome::Pauses(actual)) => {
            expected.is_none() || actual.is_none() || expected == actual
        }
        _ => false,
    }
}

fn errors_match(expected: &DbError, actual: &DbError) -> bool {
    let lost = |error: &DbError| error.class == ErrorClass::ConnectionLost;
    expected.code == actual.code || (lost(expected) && lost(actual))
}

fn results_match(expected: &QueryResult, actual: &QueryResult, ids: &mut IdMap) -> bool {
    expected.columns == actual.columns
        && expected.affected == actual.affected
        && expected.tag == actual.tag
        && expected.rows.len() == actual.rows.len()
        && expected
            .rows
            .iter()
            .zip(actual.rows.iter())
            .all(|(e, g)| rows_match(e, g, ids))
}

fn rows_match(expected: &[Value], actual: &[Value], ids: &mut IdMap) -> bool {
    expected.len() == actual.len()
        && expected
            .iter()
            .zip(actual.iter())
            .all(|(e, g)| values_match(e, g, ids))
}

fn values_match(expected: &Value, actual: &Value, ids: &mut IdMap) -> bool {
    matches!(
        (expected, actual),
        (Value::Timestamp(_), Value::Timestamp(_)) | (Value::TimestampTz(_), Value::TimestampTz(_))
    ) || ids.unify(expected, actual)
}

/// Results with more rows than this are described by their differing rows only.
const MAX_ROWS_SHOWN: usize = 4;

/// Describes the rows of `result` that `other` lacks. Returns `None` if both have the same rows, in
/// any order.
fn describe_row_difference(result: &QueryResult, other: &QueryResult) -> Option<String> {
    let mut others: Vec<_> = other.rows.iter().collect();
    let mut ids = IdMap::default();
    let mut result_rows = Vec::new();
    for row in result.rows.iter() {
        match others.iter().position(|o| rows_match(row, o, &mut ids)) {
            Some(at) => {
                others.remove(at);
            }
            None => result_rows.push(row),
        }
    }
    if result_rows.is_empty() && others.is_empty() {
        return None;
    }
    let mut text = format!("{} rows", result.rows.len());
    for row in result_rows {
        let values: Vec<String> = row.iter().map(ToString::to_string).collect();
        text += &format!(", only here ({})", values.join(", "));
    }
    Some(text)
}

/// Describes an outcome in enough detail to distinguish it from `other`.
pub(super) fn describe(outcome: &Outcome, other: &Outcome) -> String {
    let short = match outcome {
        Outcome::Waits(blockers) if !blockers.is_empty() => {
            format!("waits ({})", blockers.join(", "))
        }
        Outcome::Pauses(Some(point)) => format!("pauses before {point}"),
        _ => outcome.to_string(),
    };
    if let (Outcome::Done(result), Outcome::Done(against)) = (outcome, other)
        && result.rows.len().max(against.rows.len()) > MAX_ROWS_SHOWN
        && let Some(text) = describe_row_difference(result, against)
    {
        return text;
    }
    match (outcome, other) {
        (Outcome::Failed(error), _) => format!("{short} {}", error.message),
        (Outcome::Done(result), Outcome::Done(_)) if short == other.to_string() => {
            let columns = result.columns.iter();
            let columns: Vec<String> = columns
                .map(|column| format!("{} {}", column.name, column.type_name))
                .collect();
            format!(
                "{short} [{}; {} affected; tag {}]",
                columns.join(", "),
                result.affected,
                result.tag
            )
        }
        _ => short,
    }
}
