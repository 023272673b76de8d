//! Limits the comparison of a result to what the run of a program has recorded of it.

use rowlock_model::{Column, Outcome, QueryResult, Row, Value};

use super::relative_times::is_relative_time;

/// Returns whether the recording has only the OID of a column's type. A search on a real server
/// does not look up user-defined types, so it cannot decode their values either.
fn has_unknown_type(column: &Column) -> bool {
    let number = column.type_name.strip_prefix("oid ");
    number.is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Returns `actual` as it would have been recorded in place of `expected`. A column of an unknown
/// type gets the recorded name of that type, and its values get the recorded form, as does a timestamp
/// that was recorded as a relative time. If the program
/// has fetched only the first rows, the result has no command tag, and the other rows are left out.
pub(super) fn as_recorded(expected: &Outcome, actual: &Outcome) -> Outcome {
    let (Outcome::Done(expected), Outcome::Done(result)) = (expected, actual) else {
        return actual.clone();
    };
    let mut columns = result.columns.to_vec();
    let mut rows = Vec::from_iter(result.rows.iter().map(|row| row.to_vec()));
    for (at, (column, recorded)) in columns.iter_mut().zip(&*expected.columns).enumerate() {
        let is_unknown = has_unknown_type(recorded);
        if is_unknown {
            column.type_name.clone_from(&recorded.type_name);
        }
        for (row, recorded) in rows.iter_mut().zip(&*expected.rows) {
            if let Some((value, recorded)) = row.get_mut(at).zip(recorded.get(at)) {
                *value = in_form_of(value, recorded, is_unknown);
            }
        }
    }
    let mut recorded = QueryResult {
        columns: columns.into(),
        ..result.clone()
    };
    if expected.tag.is_empty() && !expected.rows.is_empty() {
        rows.truncate(expected.rows.len());
        recorded.tag.clone_from(&expected.tag);
        recorded.affected = expected.affected;
    }
    recorded.rows = rows.into_iter().map(Row::from).collect();
    Outcome::Done(recorded)
}

fn in_form_of(value: &Value, recorded: &Value, has_unknown_type: bool) -> Value {
    match (value, recorded) {
        // Any two timestamps match.
        (Value::Timestamp(_) | Value::TimestampTz(_), _) if is_relative_time(recorded) => {
            recorded.clone()
        }
        _ if !has_unknown_type => value.clone(),
        (Value::Text(text), Value::Bytes(_)) => Value::Bytes(text.as_bytes().into()),
        (Value::Array(_), Value::Text(_)) => Value::text(value.to_string()),
        _ => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(type_name: &str, values: &[Value], tag: &str) -> Outcome {
        let column = Column {
            name: "role".into(),
            type_name: type_name.into(),
        };
        Outcome::Done(QueryResult {
            columns: [column].into(),
            rows: values.chunks(1).map(Row::from).collect(),
            ..QueryResult::tag(tag)
        })
    }

    #[test]
    fn only_the_recorded_part_of_a_result_is_compared() {
        let matches =
            |expected: &Outcome, actual: Outcome| as_recorded(expected, &actual) == *expected;
        let roles = [Value::text("guest"), Value::text("owner")];
        let undecoded = result("oid 16426", &[Value::Bytes(b"guest"[..].into())], "SELECT");
        assert!(matches(&undecoded, result("role", &roles[..1], "SELECT")));
        assert!(!matches(&undecoded, result("role", &roles[1..], "SELECT")));
        assert!(!matches(&undecoded, result("role", &roles, "SELECT")));
        let first_row = result("text", &roles[..1], "");
        assert!(matches(&first_row, result("text", &roles, "SELECT")));
        assert!(!matches(&first_row, result("text", &[], "SELECT")));
        assert!(!matches(&first_row, result("name", &roles, "SELECT")));
    }
}
