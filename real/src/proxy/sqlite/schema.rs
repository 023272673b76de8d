//! Finds the tables that a connection may have used, from the pages that it has read.
//!
//! Each table and each index is a B-tree, and every use of a B-tree starts at its root page. A connection that
//! has never read that page has therefore neither read nor changed the tree.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::sql_text::{Statement, Token, fold};
use rowlock_model::{Dialect, Row};

use crate::halt::Halt;
use crate::proxy::execution::Execution;

/// The pragmas whose results can change with a write to any table, although they read no page of that table.
const FILE_PRAGMAS: [&str; 3] = ["data_version", "freelist_count", "page_count"];

/// Returns whether `sql` runs one of [`FILE_PRAGMAS`], as a statement or as a table-valued function.
pub(super) fn examines_file(sql: &str) -> bool {
    Statement::batch(sql, Dialect::Sqlite).any(|statement| {
        let prefix = if statement.is(0, &["pragma"]) {
            ""
        } else {
            "pragma_"
        };
        let mut names = statement.tokens().iter().filter_map(Token::name).map(fold);
        names.any(|name| {
            let pragma = name.strip_prefix(prefix);
            pragma.is_some_and(|pragma| FILE_PRAGMAS.contains(&pragma))
        })
    })
}

/// Returns whether `sql` sets `locking_mode = EXCLUSIVE`.
pub(super) fn sets_exclusive_mode(sql: &str) -> bool {
    Statement::batch(sql, Dialect::Sqlite).any(|statement| {
        let tokens = statement.tokens();
        let name = |at: usize| tokens[at].name().map(str::to_owned);
        let words = (0..tokens.len()).filter_map(|at| name(at).or_else(|| statement.string(at)));
        let words = Vec::from_iter(words.map(|word| fold(&word)));
        statement.is(0, &["pragma"])
            && words.ends_with(&["locking_mode".to_owned(), "exclusive".to_owned()])
    })
}

/// The parts of a SQLite database that a connection can read without accessing any table: the
/// schema table and the file header.
#[derive(Debug, PartialEq)]
pub(super) struct Schema {
    /// The root page of each B-tree, with the name of the table to which the tree belongs.
    roots: Vec<(u32, Arc<str>)>,
    /// The settings in the header of the file, and the counter of its schema changes.
    header: Vec<Row>,
}

impl Schema {
    pub(super) fn read(run: &mut Execution<'_>) -> Result<Schema, Halt> {
        let trees = run.query("SELECT rootpage, tbl_name FROM sqlite_schema")?;
        let root = |row: &Row| {
            Some((
                u32::try_from(row[0].as_int()?).ok()?,
                row[1].as_str()?.into(),
            ))
        };
        let header = run.query(
            "SELECT * FROM pragma_schema_version, pragma_user_version, pragma_application_id, pragma_journal_mode",
        )?;
        Ok(Schema {
            roots: trees.rows.iter().filter_map(root).collect(),
            header: header.rows.to_vec(),
        })
    }

    /// Returns the tables whose root page, or that of one of their indexes, is among `pages`.
    pub(super) fn tables(&self, pages: &BTreeSet<u32>) -> BTreeSet<Arc<str>> {
        let used = self.roots.iter().filter(|(page, _)| pages.contains(page));
        used.map(|(_, table)| Arc::clone(table)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exclusive_mode_is_recognized_in_any_spelling() {
        for (sql, expected) in [
            ("PRAGMA locking_mode = EXCLUSIVE", true),
            ("pragma main.locking_mode('Exclusive');", true),
            ("PRAGMA locking_mode = NORMAL", false),
            ("SELECT locking_mode, exclusive", false),
        ] {
            assert_eq!(sets_exclusive_mode(sql), expected, "{sql}");
        }
    }

    #[test]
    fn only_some_pragmas_examine_the_whole_file() {
        for (sql, expected) in [
            ("PRAGMA data_version", true),
            ("SELECT 1; pragma main.\"Page_Count\"", true),
            ("SELECT * FROM pragma_freelist_count()", true),
            ("PRAGMA foreign_keys = ON", false),
            ("SELECT page_count FROM book", false),
        ] {
            assert_eq!(examines_file(sql), expected, "{sql}");
        }
    }
}
