//! Recognizes the results that differ between two servers although both have had the same statements.
//!
//! Drivers look up types by their OIDs, which each server assigns differently, and ask for the server's
//! version. Any other result can decide what a program does next, so a replay must compare it.

use rowlock_model::extended::FIRST_USER_OID;
use rowlock_model::schedule::Statement;
use rowlock_model::sql_text::{self, Token, tokenize};
use rowlock_model::{Column, Dialect, QueryResult, Row, Value};

/// The lowest OID that is not fixed in the source of PostgreSQL (manual, "OID Assignment").
const FIRST_ASSIGNED_OID: i64 = 10_000;

/// The catalogs that describe types.
const TYPE_CATALOGS: [&str; 2] = ["pg_catalog.pg_type", "pg_catalog.pg_enum"];

/// The expressions whose values describe the server, or the database that Rowlock has created on it.
const DESCRIPTIONS: [&str; 10] = [
    "version()",
    "pg_catalog.version()",
    "@@version",
    "@@version_comment",
    "sqlite_version()",
    "current_database()",
    "database()",
    "current_setting('server_version')",
    "current_setting('server_version_num')",
    "current_setting('jit')",
];

/// Returns `actual` with the values of `expected` wherever servers are known to differ. `query` must
/// use no table of the user.
pub(super) fn without_server_facts(
    query: &Statement,
    dialect: Dialect,
    expected: &QueryResult,
    actual: &QueryResult,
) -> QueryResult {
    let Some(parsed) = sql_text::Statement::parse(&query.sql, dialect) else {
        return actual.clone();
    };
    let tables = parsed.searched_tables();
    let reads_types = TYPE_CATALOGS
        .iter()
        .any(|catalog| tables.iter().any(|table| table.matches(catalog)));
    let lists_oids =
        |result: &QueryResult| result.rows.len() > 1 && result.columns.iter().all(is_oid);
    let lists_types = lists_oids(expected) && lists_oids(actual);
    if reads_types && (lists_types || has_user_oid(&parsed, &query.args)) {
        return expected.clone();
    }
    let described = described_columns(&parsed);
    let mut rows = Vec::from_iter(actual.rows.iter().map(|row| row.to_vec()));
    for (row, recorded) in rows.iter_mut().zip(&*expected.rows) {
        for (at, (value, recorded)) in row.iter_mut().zip(recorded.iter()).enumerate() {
            let is_assigned = |value: &Value| {
                actual.columns.get(at).is_some_and(is_oid)
                    && value.as_int().is_some_and(|oid| oid >= FIRST_ASSIGNED_OID)
            };
            if described.contains(&at) || (is_assigned(value) && is_assigned(recorded)) {
                value.clone_from(recorded);
            }
        }
    }
    QueryResult {
        rows: rows.into_iter().map(Row::from).collect(),
        ..actual.clone()
    }
}

fn is_oid(column: &Column) -> bool {
    &*column.type_name == "oid"
}

/// Returns whether a constant or an argument of `query` is in the range of the OIDs of a user's objects.
fn has_user_oid(query: &sql_text::Statement<'_>, args: &[Value]) -> bool {
    let words = query.tokens().iter().filter_map(Token::word);
    let constants = words.filter_map(|word| word.parse::<i64>().ok());
    let values = args.iter().flat_map(|arg| match arg {
        Value::Array(items) => &items[..],
        arg => std::slice::from_ref(arg),
    });
    let arguments = values.filter_map(|value| value.to_string().parse::<i64>().ok());
    let user_oids = i64::from(FIRST_USER_OID)..=i64::from(u32::MAX);
    constants
        .chain(arguments)
        .any(|oid| user_oids.contains(&oid))
}

/// Returns the positions of the columns of `query` that are one of the [`DESCRIPTIONS`].
fn described_columns(query: &sql_text::Statement<'_>) -> Vec<usize> {
    if query.is(0, &["show"]) && query.is(1, &["server_version", "server_version_num"]) {
        return vec![0];
    }
    if !query.is(0, &["select"]) || query.find(0, &["from"]).is_some() {
        return Vec::new();
    }
    let descriptions = DESCRIPTIONS.map(|sql| tokenize(sql, query.dialect()));
    let items = query.list(1).into_iter().enumerate();
    let described = items.filter(|(_, item)| {
        let end = query.find(item.start, &["as"]).unwrap_or(item.end);
        let expression = query.tokens().get(item.start..end.min(item.end));
        let mut known = descriptions.iter().flatten();
        known.any(|tokens| Some(&tokens[..]) == expression)
    });
    described.map(|(at, _)| at).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether two results of `sql`, each with one column of the given type, count as equal.
    fn is_same(sql: &str, type_name: &str, expected: &[Value], actual: &[Value]) -> bool {
        let result = |values: &[Value]| QueryResult {
            columns: [Column {
                name: "value".into(),
                type_name: type_name.into(),
            }]
            .into(),
            rows: values.chunks(1).map(Row::from).collect(),
            ..QueryResult::default()
        };
        let query = Statement::new(sql, Vec::new());
        let expected = result(expected);
        without_server_facts(&query, Dialect::Postgres, &expected, &result(actual)) == expected
    }

    #[test]
    fn only_oids_and_descriptions_of_the_server_may_differ() {
        let differs = |sql| !is_same(sql, "text", &[Value::text("a")], &[Value::text("b")]);
        assert!(!differs("SELECT pg_catalog.version() AS v"));
        assert!(!differs("SHOW server_version"));
        assert!(!differs("SELECT typname FROM pg_type WHERE oid = 16426"));
        assert!(differs("SELECT typname FROM pg_type WHERE oid = 23"));
        assert!(differs("SELECT version() LIKE '% 15.%'"));
        assert!(differs("SELECT to_regclass('marker') IS NULL"));
        assert!(differs("SHOW transaction_isolation"));
        let by_name = "SELECT oid FROM pg_type WHERE typname = 'role'";
        let oid = [Value::Int(16_426)];
        assert!(is_same(by_name, "oid", &oid, &[Value::Int(16_500)]));
        assert!(!is_same(by_name, "oid", &oid, &[]));
        assert!(!is_same(by_name, "oid", &oid, &[Value::Null]));
        assert!(!is_same(by_name, "int4", &oid, &[Value::Int(16_500)]));
    }
}
