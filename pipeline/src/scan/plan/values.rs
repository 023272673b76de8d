//! Chooses which values of a request to replace, and by what, in order to simulate the same request
//! from a second user (a *rival*).

use std::collections::BTreeSet;
use std::sync::LazyLock;

use percent_encoding::percent_decode_str;
use regex::Regex;
use rowlock_model::{Dialect, Value, sql_text};
use rowlock_oracle::Table;
use rowlock_oracle::tokens::{Token, replace_in_text};
use rowlock_real::proxy::{Phrase, Substitution, Swap};
use rowlock_reports::scan::Replacement;

use crate::scan::rows::changes::TableChange;

/// The maximum number of values that are replaced in the copy of a request. Each requires a search
/// through every string that is sent to or from the database in every run.
const VALUES_MAX: usize = 16;

/// A string of JSON, and the colon that follows it if it is the name of a member.
static JSON_STRING: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?<string>"(?:[^"\\]|\\.)*")(?<colon>\s*:)?"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// Returns the values in a request's path parameters, query and body, without the names of its
/// fields. `input` is the field of that name in a [`Captured`](crate::scan::request::capture::Captured)
/// request, and `route` is that request's route.
pub(crate) fn carried(input: &str, route: &str) -> Vec<String> {
    let (path, rest) = input.split_once(['?', '\n']).unwrap_or((input, ""));
    let is_parameter = |segment: &&str| !route.split('/').any(|fixed| fixed == *segment);
    let decode = |segment| percent_decode_str(segment).decode_utf8_lossy().into_owned();
    let parameters = path.split('/').filter(is_parameter).map(decode);
    parameters.chain(rest.lines().flat_map(in_line)).collect()
}

/// Returns the values in a form, or in a line of any other body.
fn in_line(line: &str) -> Vec<String> {
    if !line.contains('=') || line.contains(['"', ' ']) {
        return in_text(line);
    }
    let fields = url::form_urlencoded::parse(line.as_bytes());
    fields.flat_map(|(_, value)| in_text(&value)).collect()
}

/// Returns the strings that a text quotes, as JSON and GraphQL do, or else the text itself.
fn in_text(text: &str) -> Vec<String> {
    if !JSON_STRING.is_match(text) {
        return vec![text.to_owned()];
    }
    let found = JSON_STRING.captures_iter(text);
    let values = found.filter(|found| found.name("colon").is_none());
    let values = values.filter_map(|found| serde_json::from_str::<String>(&found["string"]).ok());
    values.flat_map(|value| in_text(&value)).collect()
}

/// Returns whether a value is clearly text, and not a number, a Boolean or a time. Only text is
/// safe to replace. A program may compute with the other types, and the same characters could also
/// come from a counter or a clock.
fn is_text(value: &str) -> bool {
    let mut has_time = false;
    replace_in_text(&value.into(), &mut |token| {
        has_time |= matches!(token, Token::Timestamp(_));
        token
    });
    let is_scalar = serde_json::from_str::<serde_json::Value>(&value.to_lowercase()).is_ok();
    value.contains(|c: char| c.is_ascii_alphabetic()) && !is_scalar && !has_time
}

/// Returns whether a cell has a string that satisfies `is_wanted`.
pub(crate) fn has_string(cell: &Value, is_wanted: &dyn Fn(&str) -> bool) -> bool {
    match cell {
        Value::Text(text) => is_wanted(text),
        Value::Array(items) => items.iter().any(|item| has_string(item, is_wanted)),
        _ => false,
    }
}

/// Returns a column in which a request has stored a value, as `table.column`. A column that holds
/// exactly this value is preferred to one that only contains it, such as the message of a log
/// entry.
fn column_with(changes: &[TableChange], phrase: &Phrase) -> Option<String> {
    let find = |is_wanted: &dyn Fn(&str) -> bool| {
        changes.iter().find_map(|change| {
            let rows = change.new_rows();
            let mut cells = rows.flat_map(|row| change.columns.iter().zip(&**row));
            let (column, _) = cells.find(|(_, cell)| has_string(cell, is_wanted))?;
            Some(format!("{}.{column}", change.table))
        })
    };
    let quoting = find(&|text| phrase.is_in(text))?;
    find(&|text| Phrase::of(text) == *phrase).or(Some(quoting))
}

/// The contents of a database before a request.
pub(crate) struct Known<'a> {
    tables: &'a [Table],
    /// The string constants of the schema, such as the labels of an enumeration.
    constants: Vec<&'a str>,
}

impl<'a> Known<'a> {
    pub(crate) fn new(tables: &'a [Table], schema: &'a str, dialect: Dialect) -> Known<'a> {
        let tokens = sql_text::tokens(schema, dialect);
        let constants = tokens.filter(|token| token.contains(['\'', '$'])).collect();
        Known { tables, constants }
    }

    fn contains(&self, phrase: &Phrase) -> bool {
        let is_in = |text: &str| phrase.is_in(text);
        let rows = self.tables.iter().flat_map(|table| &table.rows);
        let mut cells = rows.flat_map(|row| row.iter());
        cells.any(|cell| has_string(cell, &is_in)) || self.constants.iter().any(|text| is_in(text))
    }
}

/// Chooses the values to replace in the copy of a request, and a substitute for each. Returns the
/// substitutions, and a description of each for the report.
///
/// A value from `carried` qualifies if the request has stored it (in `changes`), and if the
/// database did not contain it before (`known`). A value that already exists refers to something,
/// such as a team, and a substitute would refer to nothing. If too many values qualify, the last
/// ones are taken.
pub(crate) fn choose(
    carried: &[String],
    changes: &[TableChange],
    known: &Known<'_>,
) -> (Swap, Vec<Replacement>) {
    let mut taken = BTreeSet::from_iter(carried.iter().map(|value| Phrase::of(value)));
    let mut seen = BTreeSet::new();
    let texts = carried.iter().rev().filter(|value| is_text(value));
    let chosen = texts.filter_map(|value| {
        let phrase = Some(Phrase::of(value)).filter(|phrase| seen.insert(phrase.clone()))?;
        let column = column_with(changes, &phrase).filter(|_| !known.contains(&phrase))?;
        let is_unused = |candidate: &Substitution| {
            let substitute = candidate.substitute();
            column_with(changes, substitute).is_none()
                && !known.contains(substitute)
                && taken.insert(substitute.clone())
        };
        let mut candidates = Substitution::candidates(value).into_iter();
        Some((candidates.find(is_unused)?, value, column))
    });
    let mut chosen = Vec::from_iter(chosen.take(VALUES_MAX));
    chosen.reverse();
    let swap = Swap::from_iter(chosen.iter().map(|(choice, ..)| choice.clone()));
    let replacements = chosen.into_iter().map(|(_, value, column)| Replacement {
        column,
        value: value.clone(),
        substitute: swap.apply(value),
    });
    let replacements = replacements.collect();
    (swap, replacements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_values_of_a_request_exclude_its_route_and_the_names_of_its_fields() {
        let cases = [
            ("/teams/a%20b/join?via=mail\n", vec!["a b", "mail"]),
            ("/teams/x/join\n\nto=a%40b.c", vec!["x", "", "a@b.c"]),
            (
                "/teams/x/join\n{\"name\": \"Zo\\u00eb\",\n \"tags\": [\"a=b\"], \"n\": 1}",
                vec!["x", "Zoë", "a=b"],
            ),
            (
                "/teams/x/join\n{\"query\": \"mutation { add(name: \\\"ann\\\") }\"}",
                vec!["x", "ann"],
            ),
        ];
        for (input, expected) in cases {
            assert_eq!(carried(input, "/teams/{name}/join"), expected, "{input}");
        }
    }

    /// Returns what becomes of each carried value, if a request adds the `stored` rows to the `old`
    /// ones.
    fn swapped(carried: &[&str], old: &[&str], stored: &[&str]) -> Vec<String> {
        let rows = |names: &[&str]| Vec::from_iter(names.iter().map(|&n| [Value::text(n)].into()));
        let tables = [Table {
            name: "member".into(),
            columns: ["name".into()].into(),
            rows: rows(old),
        }];
        let change = TableChange {
            columns: tables[0].columns.clone(),
            inserted: rows(stored),
            ..TableChange::default()
        };
        let schema = "CREATE TABLE member (name text, role text CHECK (role IN ('guest')))";
        let carried = Vec::from_iter(carried.iter().map(|&value| value.to_owned()));
        let known = Known::new(&tables, schema, Dialect::Postgres);
        let (swap, _) = choose(&carried, &[change], &known);
        carried.iter().map(|value| swap.apply(value)).collect()
    }

    #[test]
    fn only_text_that_is_stored_and_new_is_swapped() {
        let time = "2030-01-01T10:00:00Z";
        let carried = ["Name", "unstored", "red", "guest", "42", "True", time];
        let stored = ["name", "red", "guest", "42", "true", time];
        let mut expected = carried;
        expected[0] = "Namf";
        assert_eq!(swapped(&carried, &["Red Team"], &stored), expected);
    }

    #[test]
    fn a_substitute_is_no_other_value() {
        let carried = ["key-1", "key-2"];
        assert_eq!(swapped(&carried, &["key-3"], &carried), ["key-5", "key-4"]);
    }
}
