//! Finds the rows from which two different requests can start.
//!
//! Tests log in as they go, and each login has a random key. So rows count as equal if they differ only
//! in their timestamps and in what no race compares, and a pair gets the sessions of both of its requests.
//! Equality only selects the pairs: a race checks that each request behaves as it did in its test.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use rowlock_model::sql_text::Statement;
use rowlock_oracle::tokens::{Token, rewrite_text};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::super::state::State;
use crate::Dialect;

/// A statement of [`State::rows`] that fills a table.
struct Insert<'a> {
    statement: Statement<'a>,
    /// The name of the table, in lowercase.
    table: String,
    /// The position of the keyword `VALUES`.
    values: usize,
}

impl<'a> Insert<'a> {
    fn all(state: &'a State) -> impl Iterator<Item = Insert<'a>> {
        Statement::batch(&state.rows, state.database).filter_map(|statement| {
            let values = statement.find(0, &["values"])?;
            let table = statement.table()?.name.to_lowercase();
            Some(Insert {
                statement,
                table,
                values,
            })
        })
    }

    /// Returns the names of the columns in lowercase. There are none if the statement does not list them.
    fn columns(&self) -> Vec<String> {
        let open = (0..self.values).find(|at| self.statement.is_symbol(*at, '('));
        let items = open.into_iter().flat_map(|at| self.statement.list(at + 1));
        let names = items.filter_map(|item| self.statement.tokens()[item.start].name());
        names.map(str::to_lowercase).collect()
    }

    /// Returns the tokens of each row, with its parentheses.
    fn rows(&self) -> Vec<Range<usize>> {
        self.statement.list(self.values + 1)
    }
}

/// Returns a hash of the schema, and of the values in the columns that races compare. Timestamps
/// are left out, since a fixture that runs for each test creates new ones.
pub(super) fn fingerprint(state: &State) -> u64 {
    let mut hasher = Xxh3::new();
    state.schema.hash(&mut hasher);
    for table in &state.large {
        table.fingerprint.hash(&mut hasher);
    }
    let known = &state.vocabulary;
    let without_time = |token| matches!(token, Token::Timestamp(_)).then(String::new);
    for insert in Insert::all(state).filter(|insert| !known.ignores_table(&insert.table)) {
        insert.table.hash(&mut hasher);
        let columns = insert.columns();
        let is_ignored = |at: usize| {
            let column = columns.get(at);
            column.is_some_and(|column| known.ignores_column(&insert.table, column))
        };
        for row in insert.rows() {
            for (at, value) in insert.statement.list(row.start + 1).into_iter().enumerate() {
                if !is_ignored(at) {
                    rewrite_text(insert.statement.text(value), &without_time).hash(&mut hasher);
                }
            }
        }
    }
    hasher.finish()
}

/// Returns `base` with the further rows that `other` has in the ignored tables that `is_wanted` selects,
/// such as that of the sessions. A row whose key is taken is left out.
pub(super) fn with_sessions(
    base: &Arc<State>,
    other: &State,
    is_wanted: impl Fn(&str) -> bool,
) -> Arc<State> {
    if base.fingerprint == other.fingerprint || base.schema != other.schema {
        return Arc::clone(base);
    }
    let is_wanted = |insert: &Insert<'_>| {
        base.vocabulary.ignores_table(&insert.table) && is_wanted(&insert.table)
    };
    let mut present = BTreeSet::new();
    for insert in Insert::all(base).filter(is_wanted) {
        let rows = insert.rows().into_iter();
        present.extend(rows.map(|row| (insert.table.clone(), insert.statement.text(row))));
    }
    let mut added = String::new();
    for insert in Insert::all(other).filter(is_wanted) {
        let target = insert.statement.text(1..insert.values + 1);
        for row in insert.rows() {
            let row = insert.statement.text(row);
            if !present.contains(&(insert.table.clone(), row)) {
                added += &match base.database {
                    Dialect::Postgres => format!("INSERT {target} {row} ON CONFLICT DO NOTHING;\n"),
                    _ => format!("INSERT IGNORE {target} {row};\n"),
                };
            }
        }
    }
    if added.is_empty() {
        return Arc::clone(base);
    }
    let mut state = State::clone(base);
    state.fingerprint = xxh3_64_with_seed(added.as_bytes(), base.fingerprint);
    state.rows += &added;
    Arc::new(state)
}

#[cfg(test)]
mod tests {
    use super::super::tests::state;
    use super::*;

    fn rows(owner: u32, last_login: u32, sessions: &str) -> Arc<State> {
        state(&format!(
            "INSERT INTO \"seat\" (\"owner\", \"last_login\") VALUES\n('{owner}', '{last_login}');\n\
             INSERT INTO \"session\" (\"key\") VALUES\n{sessions};\n\
             SELECT setval('seat_id_seq', {last_login});\n"
        ))
    }

    #[test]
    fn rows_are_equal_if_they_differ_only_in_what_is_ignored() {
        let first = fingerprint(&rows(1, 1, "('a')"));
        assert_eq!(first, fingerprint(&rows(1, 2, "('b'), ('c')")));
        assert_ne!(first, fingerprint(&rows(2, 1, "('a')")));
    }

    #[test]
    fn rows_are_equal_if_they_differ_only_in_a_timestamp() {
        let at = |value| {
            fingerprint(&state(&format!(
                "INSERT INTO note (owner) VALUES ('{value}');"
            )))
        };
        assert_eq!(at("2026-01-01 10:00:00.5"), at("2026-01-01 10:00:02"));
        assert_ne!(at("2026-01-01 10:00:00.5"), at("never"));
    }

    #[test]
    fn only_the_missing_rows_of_ignored_tables_are_added() {
        let base = rows(1, 1, "('a')");
        let other = rows(2, 2, "('a'),\n('b')");
        let added = "INSERT INTO \"session\" (\"key\") VALUES ('b') ON CONFLICT DO NOTHING;\n";
        let both = with_sessions(&base, &other, |_| true);
        assert_eq!(both.rows, base.rows.clone() + added);
        assert_eq!(with_sessions(&base, &other, |_| false).rows, base.rows);
    }
}
