//! Tells from the statements of a request what it reads and writes, and whether it is like another.
//!
//! The statements are in the dialect of the tests and have the placeholders of a driver, so they are
//! not parsed. Their names are looked up in the catalog. The result only selects what is raced.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::sql_text;
use rowlock_real::proxy::{Catalog, CatalogTable};

use crate::Dialect;

/// The names in a database, in lowercase.
#[derive(Debug)]
pub(super) struct Vocabulary {
    dialect: Dialect,
    /// Each table, with those of its columns that are compared.
    tables: BTreeMap<String, BTreeSet<String>>,
    columns: BTreeSet<String>,
    routines: BTreeSet<String>,
}

impl Vocabulary {
    pub(super) fn new(catalog: &Catalog, ignore: &[String]) -> Vocabulary {
        let tables = || catalog.tables().iter();
        let entry = |table: &CatalogTable| {
            let compared = table.compared_columns(ignore);
            let compared = compared.iter().map(|column| column.to_lowercase());
            (table.name().to_lowercase(), compared.collect())
        };
        Vocabulary {
            dialect: catalog.dialect(),
            tables: tables().map(entry).collect(),
            columns: tables()
                .flat_map(|table| table.columns())
                .map(str::to_lowercase)
                .collect(),
            routines: catalog.routines().map(str::to_lowercase).collect(),
        }
    }

    /// Returns a vocabulary without routines, in which all tables have the same columns.
    pub(super) fn of_tables(tables: &[&str], columns: &[&str]) -> Vocabulary {
        let columns = BTreeSet::from_iter(columns.iter().map(|&column| column.to_owned()));
        Vocabulary {
            dialect: Dialect::Postgres,
            tables: BTreeMap::from_iter(tables.iter().map(|&t| (t.to_owned(), columns.clone()))),
            columns,
            routines: BTreeSet::new(),
        }
    }
}

/// Returns the keywords and names of some SQL in lowercase, each with whether it is quoted.
fn words(sql: &str, dialect: Dialect) -> impl Iterator<Item = (String, bool)> {
    sql_text::tokens(sql, dialect).flat_map(|token| match token.chars().next() {
        Some(quote @ ('"' | '`')) => vec![(sql_text::unquote(token, quote).to_lowercase(), true)],
        Some(first) if first.is_alphabetic() || matches!(first, '_' | '.') => {
            let parts = token.split('.').filter(|part| !part.is_empty());
            parts.map(|part| (part.to_lowercase(), false)).collect()
        }
        _ => Vec::new(),
    })
}

/// Returns the keywords and names of some SQL, in lowercase and without quotes.
pub(super) fn names(sql: &str, dialect: Dialect) -> impl Iterator<Item = String> {
    words(sql, dialect).map(|(word, _)| word)
}

/// The verbs, tables and columns of a statement. It has no constants and no lengths of lists.
pub(super) type Shape = BTreeSet<String>;

/// The reads and writes of a request in its test.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    /// The shapes of the statements that write.
    pub(super) writes: BTreeSet<Shape>,
    /// The tables that it has written, apart from ignored ones. A routine may write any.
    pub(super) written: BTreeSet<String>,
    /// Those of them that a statement has named as its target.
    pub(super) targets: BTreeSet<String>,
    /// Those of them that it has written with `UPDATE`.
    pub(super) updated: BTreeSet<String>,
    /// The tables that it has read or written.
    pub(super) touched: BTreeSet<String>,
}

/// Returns whether the word at `at` starts a clause that writes to the next table.
fn is_writing_verb(words: &[(String, bool)], at: usize) -> bool {
    let keyword = |at: usize| match words.get(at) {
        Some((word, false)) => word.as_str(),
        _ => "",
    };
    let previous = at.checked_sub(1).map_or("", keyword);
    match keyword(at) {
        // This is not so in `FOR UPDATE`, `FOR NO KEY UPDATE`, `DO UPDATE` and `THEN UPDATE`.
        "update" | "delete" | "insert" => !matches!(previous, "for" | "key" | "do" | "on" | "then"),
        "merge" | "replace" => at == 0 || keyword(at + 1) == "into",
        "truncate" => at == 0,
        _ => false,
    }
}

/// Returns whether some words begin with an `UPDATE` of `table` that sets none of its compared columns.
fn sets_only_ignored(words: &[(String, bool)], table: &str, known: &Vocabulary) -> bool {
    let is = |keyword: &str, (word, is_quoted): &(String, bool)| !is_quoted && word == keyword;
    let clause = words.iter().skip_while(|word| !is("set", word));
    let mut clause = clause.take_while(|word| !is("where", word));
    is("update", &words[0]) && !clause.any(|(word, _)| known.tables[table].contains(word))
}

impl Usage {
    /// `is_bookkeeping` selects the writes that do not count for [`written`](Self::written).
    pub(super) fn of(
        statements: &[String],
        known: &Vocabulary,
        is_bookkeeping: impl Fn(&Shape) -> bool,
    ) -> Usage {
        let mut usage = Usage::default();
        for sql in statements {
            let words = Vec::from_iter(words(sql, known.dialect));
            let names = || words.iter().map(|(word, _)| word);
            let is_table = |name: &&String| known.tables.contains_key(*name);
            let mut shape = Shape::new();
            let mut written = Vec::new();
            for at in 0..words.len() {
                let word = &words[at].0;
                let target = if known.routines.contains(word) {
                    None
                } else if is_writing_verb(&words, at) {
                    names().skip(at + 1).find(is_table)
                } else {
                    continue;
                };
                shape.insert(word.clone());
                match target {
                    Some(table) if sets_only_ignored(&words[at..], table, known) => {}
                    Some(table) => {
                        written.push(table);
                        usage.targets.insert(table.clone());
                    }
                    // A routine or a view can write anywhere.
                    None => written.extend(known.tables.keys()),
                }
            }
            usage.touched.extend(names().filter(is_table).cloned());
            if shape.is_empty() {
                continue;
            }
            let is_known = |name: &&String| is_table(name) || known.columns.contains(*name);
            shape.extend(names().filter(is_known).cloned());
            if !is_bookkeeping(&shape) {
                let updated = written.iter().filter(|_| shape.contains("update"));
                usage.updated.extend(updated.copied().cloned());
                usage.written.extend(written.into_iter().cloned());
            }
            usage.writes.insert(shape);
        }
        usage
            .written
            .retain(|table| !known.tables[table].is_empty());
        usage.targets.retain(|table| usage.written.contains(table));
        usage.touched.extend(usage.written.iter().cloned());
        usage
    }

    /// Returns the tables that one of two requests writes and the other uses.
    pub(super) fn conflicts(&self, other: &Usage) -> BTreeSet<String> {
        &(&self.written & &other.touched) | &(&other.written & &self.touched)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(sql: &str) -> Usage {
        let mut known = Vocabulary::of_tables(&["account", "entry"], &["id", "balance"]);
        known.tables.insert("session".to_owned(), BTreeSet::new());
        known.routines.insert("settle".to_owned());
        Usage::of(&[sql.to_owned()], &known, |_| false)
    }

    #[test]
    fn only_the_target_of_a_write_is_written() {
        let cases = [
            ("SELECT * FROM account FOR NO KEY UPDATE", ""),
            (
                "SELECT 'update account', \"delete\" FROM entry -- insert",
                "",
            ),
            ("SELECT replace(id, 'a', 'b') FROM entry", ""),
            (
                "UPDATE public.\"account\" SET id = (SELECT id FROM entry)",
                "account",
            ),
            (
                "INSERT INTO entry SELECT * FROM account ON CONFLICT DO UPDATE SET id = 1",
                "entry",
            ),
            (
                "WITH d AS (DELETE FROM entry RETURNING id) TABLE account",
                "entry",
            ),
            ("DELETE FROM session", ""),
            ("UPDATE account SET last_login = now() WHERE id = 1", ""),
            ("SELECT settle(1)", "account entry"),
        ];
        for (sql, written) in cases {
            assert_eq!(
                Vec::from_iter(usage(sql).written).join(" "),
                written,
                "{sql}"
            );
        }
    }

    #[test]
    fn constants_and_the_lengths_of_lists_are_no_part_of_a_shape() {
        let first = usage("UPDATE account SET balance = 5 WHERE id IN (%s, %s)");
        assert_eq!(
            first,
            usage("UPDATE account SET balance = 'x' WHERE id IN (%(id_1)s)")
        );
        assert_ne!(
            first,
            usage("UPDATE account SET id = 5 WHERE id IN (%s, %s)")
        );
    }
}
