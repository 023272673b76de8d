//! Compares expected and actual outcomes, and describes their differences.

use std::collections::VecDeque;

use rowlock_model::server_id::ServerIdKind;
use rowlock_model::{DbError, ErrorClass, Outcome, QueryResult, Row, Value};

use super::server_ids::IdMap;
use crate::harness::UNKNOWN_BLOCKER;

/// The relative difference up to which two computed floating-point numbers match. A sum depends on
/// the order of its terms, and MySQL prints a `FLOAT` with six digits.
const FLOAT_TOLERANCE: f64 = 1e-5;

/// Compares the run of external programs on a real server with their run on the simulator.
///
/// Programs generate UUIDs and timestamps themselves, and these carry no mark. Every UUID therefore
/// matches up to a consistent renaming, and timestamps also match within text.
#[derive(Clone, Debug)]
pub struct Comparison(IdMap);

impl Comparison {
    /// Starts a comparison. `server_ids` are the simulator's session and transaction IDs. The UUIDs
    /// in the script `setup` are constants, which match only themselves.
    pub fn for_programs(server_ids: &[(ServerIdKind, i64)], setup: &str) -> Comparison {
        let mut ids = IdMap::for_programs(server_ids);
        let setup = Value::text(setup);
        ids.unify(&setup, &setup);
        Comparison(ids)
    }

    /// Starts a comparison of two servers that have received the same requests. The caller leaves out
    /// the values that a server generates, so timestamps and UUIDs match only themselves.
    pub fn for_same_requests() -> Comparison {
        Comparison(IdMap::for_same_requests())
    }

    /// Matches two lists of rows in any order. Returns the position in `actual` of each expected
    /// row. Equal rows keep their order.
    pub fn pair_rows(&mut self, expected: &[Row], actual: &[Row]) -> Option<Vec<usize>> {
        // After sorting, the first candidate nearly always matches.
        let sorted = |rows: &[Row]| {
            let mut order = Vec::from_iter(0..rows.len());
            order.sort_by_cached_key(|at| Vec::from_iter(rows[*at].iter().map(Value::to_string)));
            order
        };
        let mut unpaired = VecDeque::from(sorted(actual));
        let mut pairs = vec![0; expected.len()];
        for at in sorted(expected) {
            let matches = |other: &usize| self.rows_match(&expected[at], &actual[*other]);
            pairs[at] = unpaired.remove(unpaired.iter().position(matches)?)?;
        }
        unpaired.is_empty().then_some(pairs)
    }

    /// Returns whether an outcome matches the expected one, by the rules of a replay.
    pub fn outcomes_match(&mut self, expected: &Outcome, actual: &Outcome) -> bool {
        outcomes_match(expected, actual, &mut self.0)
    }

    /// Returns whether two lists of values match, such as the arguments of two statements.
    pub fn rows_match(&mut self, expected: &[Value], actual: &[Value]) -> bool {
        self.0.try_unify(|ids| rows_match(expected, actual, ids))
    }
}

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
            ids.try_unify(|ids| results_match(expected, actual, ids))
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
    match (expected, actual) {
        (Value::Array(expected), Value::Array(actual)) => rows_match(expected, actual, ids),
        (Value::Float(expected), Value::Float(actual)) if ids.has_same_requests => {
            let scale = expected.abs().max(actual.abs()).clamp(1e-3, f64::MAX);
            (expected - actual).abs() <= scale * FLOAT_TOLERANCE
                || expected.to_string() == actual.to_string()
        }
        // The proxy knows fewer types than a simulator, and a client receives the same text.
        _ if ids.has_same_requests => {
            expected == actual
                || (expected.is_null() == actual.is_null()
                    && expected.to_string() == actual.to_string())
        }
        (Value::Timestamp(_), Value::Timestamp(_))
        | (Value::TimestampTz(_), Value::TimestampTz(_)) => {
            expected.has_finite_timestamp() && actual.has_finite_timestamp() || expected == actual
        }
        _ => ids.unify(expected, actual),
    }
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
pub fn describe(outcome: &Outcome, other: &Outcome) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: [&str; 3] = [
        "6ccd780c-baba-4026-9564-5b8c656024db",
        "7ccd780c-baba-4026-9564-5b8c656024db",
        "8ccd780c-baba-4026-9564-5b8c656024db",
    ];

    #[test]
    fn rows_are_paired_in_any_order() {
        let pair = |expected: &[Value], actual: &[Value]| {
            let rows = |values: &[Value]| Vec::from_iter(values.chunks(1).map(Row::from));
            Comparison::for_same_requests().pair_rows(&rows(expected), &rows(actual))
        };
        let ints = |numbers: [i64; 3]| numbers.map(Value::Int);
        assert_eq!(
            pair(&ints([2, 1, 2]), &ints([1, 2, 2])),
            Some(vec![1, 0, 2])
        );
        assert_eq!(pair(&ints([2, 1, 2]), &ints([1, 1, 2])), None);
        assert_eq!(pair(&[Value::Int(1)], &ints([1, 1, 1])), None);
        assert_eq!(pair(&[Value::Timestamp(1)], &[Value::Timestamp(2)]), None);
        assert_eq!(
            pair(&[Value::Null], &[Value::text(Value::Null.to_string())]),
            None
        );
        assert!(pair(&[Value::Float(0.1 + 0.2)], &[Value::Float(0.3)]).is_some());
        assert_eq!(
            pair(&[Value::Float(f64::INFINITY)], &[Value::Float(0.3)]),
            None
        );
    }

    #[test]
    fn values_that_programs_generate_match_consistently() {
        let setup = format!("INSERT INTO job VALUES ('{}')", IDS[0]);
        let mut comparison = Comparison::for_programs(&[], &setup);
        let mut matches = |expected: &str, actual: &str| {
            comparison.rows_match(&[Value::text(expected)], &[Value::text(actual)])
        };
        assert!(!matches(IDS[0], IDS[1]), "the setup has a constant");
        assert!(matches(&format!("é {}", IDS[1]), &format!("é {}", IDS[2])));
        assert!(matches(&IDS[1].replace('-', ""), &IDS[2].replace('-', "")));
        assert!(!matches(IDS[1], IDS[1]), "it is already paired");
        let early = "2024-01-01T00:00:00Z";
        let late = "2026-12-31T10:11:12.5Z";
        assert!(matches(&format!("at {early} a"), &format!("at {late} a")));
        assert!(!matches(&format!("at {early} a"), &format!("at {late} b")));
    }
}
