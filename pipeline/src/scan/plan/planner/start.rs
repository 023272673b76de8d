//! Finds the rows from which two different requests can both start.
//!
//! Two tests rarely have identical rows. For example, each logs in and gets a session with a random
//! key. So rows count as equal if they differ only in their timestamps, in [generated] values, and
//! in ignored tables and columns. The race then gets the login sessions of both requests. This
//! loose equality only selects which races to try: each race also verifies that both requests
//! behave as they did in their tests.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use rowlock_model::sql_text::Statement;
use rowlock_oracle::tokens::{Token, rewrite_text};
use rowlock_real::proxy::Swap;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use crate::Dialect;
use crate::scan::rows::generated;
use crate::scan::rows::state::State;

/// An `INSERT` statement from the script that loads a recorded database ([`State::rows`]).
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

    /// Returns the names of the columns in lowercase. There are none if the statement does not list
    /// them.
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

/// The contents of a database, in a form in which those of two tests can be compared. Ignored
/// tables and columns are omitted. So are timestamps, since a fixture that runs for each test
/// creates new ones.
#[derive(Debug)]
pub(super) struct Contents {
    state: Arc<State>,
    /// The tables that have rows, by their names in lowercase.
    tables: BTreeMap<String, TableContents>,
}

#[derive(Debug, Default)]
struct TableContents {
    /// A hash of the values in the rows, apart from the possibly generated parts in `words`.
    fingerprint: u64,
    /// The parts of the rows' strings that may have been generated at random, such as UUIDs and
    /// tokens.
    words: Vec<String>,
}

impl TableContents {
    fn add(&mut self, hash: u64, words: Vec<String>) {
        self.fingerprint = xxh3_64_with_seed(&hash.to_le_bytes(), self.fingerprint);
        self.words.extend(words);
    }
}

impl Contents {
    pub(super) fn of(state: &Arc<State>) -> Contents {
        let mut tables: BTreeMap<String, TableContents> = BTreeMap::new();
        for large in &state.large {
            tables
                .entry(large.name().to_lowercase())
                .or_default()
                .add(large.fingerprint, Vec::new());
        }
        let known = &state.vocabulary;
        for insert in Insert::all(state).filter(|insert| !known.ignores_table(&insert.table)) {
            let table = tables.entry(insert.table.clone()).or_default();
            let columns = insert.columns();
            let is_ignored = |at: usize| {
                let column = columns.get(at);
                column.is_some_and(|column| known.ignores_column(&insert.table, column))
            };
            let mut rows = Vec::from_iter(insert.rows().into_iter().map(|row| {
                let values = insert.statement.list(row.start + 1).into_iter().enumerate();
                let compared = values.filter(|(at, _)| !is_ignored(*at));
                split_row(compared.map(|(_, value)| insert.statement.text(value)))
            }));
            // MySQL returns rows in the order of their keys, which may be random.
            rows.sort_by_key(|(hash, _)| *hash);
            for (hash, row_words) in rows {
                table.add(hash, row_words);
            }
        }
        Contents {
            state: Arc::clone(state),
            tables,
        }
    }

    /// Returns the substitutions that turn the generated values in these contents, such as UUIDs,
    /// into those in `other`. The result is empty if the contents are equal, and `None` if they
    /// differ in more than generated values. Only the tables that `is_compared` accepts count.
    pub(super) fn swap_to(
        &self,
        other: &Contents,
        is_compared: impl Fn(&str) -> bool,
    ) -> Option<Swap> {
        let both =
            [self, other].map(|each| each.tables.iter().filter(|(name, _)| is_compared(name)));
        let [ours, theirs] = both
            .clone()
            .map(|tables| tables.map(|(name, table)| (name, table.fingerprint)));
        if !ours.eq(theirs) || self.state.schema != other.state.schema {
            return None;
        }
        let [ours, theirs] = both.map(|tables| tables.flat_map(|(_, table)| &table.words));
        let words = ours.zip(theirs);
        let words = words.map(|(ours, theirs)| [ours.as_str(), theirs.as_str()]);
        generated::swap(&words.collect(), |text| {
            self.state.contains(text) && other.state.contains(text)
        })
    }
}

/// Divides the literals of a row into the words that may have been generated, and a hash of the
/// rest.
fn split_row<'a>(literals: impl Iterator<Item = &'a str>) -> (u64, Vec<String>) {
    let without_time = |token| matches!(token, Token::Timestamp(_)).then(String::new);
    let mut hasher = Xxh3::new();
    let mut words = Vec::new();
    for literal in literals {
        let literal = rewrite_text(literal, &without_time);
        // The proxy can translate neither numbers nor binary strings, such as `x'00'` and
        // `E'\\x00'`, so those must be equal in both tests.
        let string = literal.trim_start_matches('E').strip_prefix('\'');
        if string.is_some_and(|string| !string.starts_with('\\')) {
            generated::take_words(&literal, &mut words).hash(&mut hasher);
        } else {
            literal.hash(&mut hasher);
        }
    }
    (hasher.finish(), words)
}

/// Returns the database `base`, plus the rows that `other` has in certain ignored tables, such as
/// the table of login sessions. `is_wanted` selects those tables. A row whose key already exists in
/// `base` is not added. `swap` translates the generated values of `other`, such as UUIDs, into
/// those of `base`.
pub(super) fn with_sessions(
    base: &Arc<State>,
    other: &State,
    swap: &Swap,
    is_wanted: impl Fn(&str) -> bool,
) -> Arc<State> {
    let is_wanted = |table: &str| base.vocabulary.ignores_table(table) && is_wanted(table);
    match missing_rows(base, other, swap, is_wanted) {
        Some(script) => Arc::new(base.with_changes(&script)),
        None => Arc::clone(base),
    }
}

/// Returns a script that adds to `base` the rows that only `other` has, or `None` if there are no
/// such rows. The arguments are as for [`with_sessions`], but the tables need not be ignored ones.
pub(super) fn missing_rows(
    base: &State,
    other: &State,
    swap: &Swap,
    is_wanted: impl Fn(&str) -> bool,
) -> Option<String> {
    if base.fingerprint == other.fingerprint || base.schema != other.schema {
        return None;
    }
    let is_wanted = |insert: &Insert<'_>| is_wanted(&insert.table);
    let mut present = BTreeSet::new();
    for insert in Insert::all(base).filter(is_wanted) {
        let rows = insert.rows().into_iter();
        present.extend(rows.map(|row| (insert.table.clone(), insert.statement.text(row))));
    }
    let mut added = String::new();
    for insert in Insert::all(other).filter(is_wanted) {
        let target = insert.statement.text(1..insert.values + 1);
        for row in insert.rows() {
            let row = swap.apply(insert.statement.text(row));
            if !present.contains(&(insert.table.clone(), &*row)) {
                added += &match base.database {
                    Dialect::Postgres => format!("INSERT {target} {row} ON CONFLICT DO NOTHING;\n"),
                    _ => format!("INSERT IGNORE {target} {row};\n"),
                };
            }
        }
    }
    (!added.is_empty()).then_some(added)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::rows::state::tests::state;

    fn rows(owner: u32, last_login: u32, sessions: &str) -> Arc<State> {
        state(&format!(
            "INSERT INTO \"seat\" (\"owner\", \"last_login\") VALUES\n('{owner}', '{last_login}');\n\
             INSERT INTO \"session\" (\"key\") VALUES\n{sessions};\n\
             SELECT setval('seat_id_seq', {last_login});\n"
        ))
    }

    const UUIDS: [&str; 4] = [
        "3f2b8c1e-9a4d-4e7f-b1c2-5d6e7f8a9b0c",
        "c81d4e2a-07b3-4a96-8f5e-e2a1903b6d74",
        "019b76da-a800-7000-8000-000000000001",
        "019b76da-a800-7000-8000-000000000002",
    ];

    fn fingerprint(state: &Arc<State>) -> Vec<u64> {
        Vec::from_iter(
            Contents::of(state)
                .tables
                .values()
                .map(|table| table.fingerprint),
        )
    }

    /// Returns the substitutions between two versions of a table, each of which has one row for
    /// each of the given strings.
    fn swap(ours: &[&str], theirs: &[&str]) -> Option<Swap> {
        let [ours, theirs] = [ours, theirs].map(|values| {
            let rows = values.join("'), ('");
            Contents::of(&state(&format!(
                "INSERT INTO note (owner) VALUES ('{rows}');"
            )))
        });
        ours.swap_to(&theirs, |_| true)
    }

    #[test]
    fn generated_values_are_swapped() {
        let [a, b, c, d] = UUIDS;
        for (ours, theirs) in [
            (a, b),
            (
                &*format!("files/{a}/{c}.png"),
                &*format!("files/{b}/{d}.png"),
            ),
            (
                "md5$Xk2pQ9rTb4$9e107d9d372bb6826bd81d3542a419d6",
                "md5$7hLm0ZwAc1$e4d909c290d0fb1ca068ffaddf22cbd0",
            ),
            ("key_live_q7Rz-2mKx9Pa", "key_live_B4nV8c_Lw1Ye"),
        ] {
            assert_eq!(
                swap(&[ours, "x"], &["x", theirs]).unwrap().apply(ours),
                theirs
            );
        }
        let plain = swap(&[a], &[b]).unwrap().apply(&a.replace('-', ""));
        assert_eq!(plain, b.replace('-', ""));
        assert!(swap(&[a], &[a]).unwrap().is_empty());
    }

    #[test]
    fn values_with_a_meaning_are_not_swapped() {
        for (ours, theirs) in [
            ("awaiting_payment", "partial_refunded"),
            ("AwaitingPayment", "PartialRefunded"),
            ("1234567890.12", "9876543219.87"),
            ("2026-01-01", "1999-12-30"),
            ("eyJhIjoxLCJiYWxhbmNlIjoxfQ", "eyJhIjoyLCJiYWxhbmNlIjoyfQ"),
            (r"\x9e107d9d372bb682", r"\xe4d909c290d0fb1c"),
        ] {
            assert_eq!(swap(&[ours], &[theirs]), None, "{ours}");
        }
    }

    #[test]
    fn rows_must_refer_to_each_other_in_the_same_way() {
        let [a, b, c, d] = UUIDS;
        assert!(swap(&[a, b, a], &[c, d, c]).is_some());
        assert_eq!(swap(&[a, b, a], &[c, d, d]), None);
        assert_eq!(swap(&[a, b], &[c, c]), None);
        assert_eq!(swap(&[a, b], &[b, a]), None);
    }

    #[test]
    fn an_added_session_refers_to_the_generated_values_of_the_base() {
        let [a, b, ..] = UUIDS;
        let other = rows(1, 1, &format!("('{a}')"));
        let swap = swap(&[a], &[b]).unwrap();
        assert!(with_sessions(&rows(1, 1, "('')"), &other, &swap, |_| true).contains(b));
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
        let both = with_sessions(&base, &other, &Swap::default(), |_| true);
        assert_eq!(both.rows, format!("{}\n{added}", base.rows));
        assert_eq!(
            with_sessions(&base, &other, &Swap::default(), |_| false).rows,
            base.rows
        );
    }
}
