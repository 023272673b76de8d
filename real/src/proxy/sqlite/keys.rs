//! Makes a SQLite database generate other keys than usual. Comparing such a run with a normal one
//! shows which values are generated keys.
//!
//! A plain `INTEGER PRIMARY KEY` gets the largest existing key plus one, so there is no counter to
//! advance. With `AUTOINCREMENT`, a table has a counter, and its format on disk is the same. This
//! module therefore adds that keyword to the stored definition of each such table. See "SQLite
//! Autoincrement" in the manual.

use rowlock_model::sql_text::Statement;
use rowlock_model::{DbError, Dialect, Value};

use super::copy::DatabaseCopy;

/// Lists the name, the quoted name and the definition of each table whose primary key is its row
/// ID. These tables are recognized by having a primary key without an index, since SQLite creates
/// an index for any other primary key.
const TABLES: &str = r#"SELECT name, format('"%w"', name), sql FROM sqlite_schema t
    WHERE CASE WHEN name IN (SELECT name FROM pragma_table_list WHERE type = 'table') THEN
        EXISTS (SELECT 1 FROM pragma_table_info(t.name) WHERE pk)
        AND NOT EXISTS (SELECT 1 FROM pragma_index_list(t.name) WHERE origin = 'pk') END
    AND type = 'table' ORDER BY name"#;

/// Creates the table `sqlite_sequence`, which has the `AUTOINCREMENT` counters, and allows edits of
/// the schema table. SQLite creates `sqlite_sequence` only together with a table that needs it, so
/// the script creates and drops such a table.
const PREPARATION: &str = "CREATE TABLE rowlock_counter (id INTEGER PRIMARY KEY AUTOINCREMENT);
    DROP TABLE rowlock_counter; PRAGMA writable_schema = ON";

/// The amount by which the first table's `AUTOINCREMENT` counter is advanced, so that it generates
/// other keys than in a normal run. The second table's is advanced twice as far, and so on.
const GAP: usize = 100;

pub(super) fn skip_keys(copy: &mut DatabaseCopy) -> Result<(), DbError> {
    let tables = copy.query(TABLES, &[])?.rows;
    if tables.is_empty() {
        return Ok(());
    }
    copy.without_sandbox(|copy| {
        copy.query(PREPARATION, &[])?;
        for (at, table) in tables.iter().enumerate() {
            let Some(definition) = with_autoincrement(&table[2].to_string()) else {
                continue;
            };
            let sql = format!(
                "UPDATE sqlite_schema SET sql = ?2 WHERE type = 'table' AND name = ?1;
                 INSERT INTO sqlite_sequence SELECT ?1, (SELECT coalesce(max(_rowid_), 0) FROM {})
                     WHERE ?1 NOT IN (SELECT name FROM sqlite_sequence);
                 UPDATE sqlite_sequence SET seq = seq + {} WHERE name = ?1",
                table[1],
                GAP * (at + 1)
            );
            copy.query(&sql, &[table[0].clone(), Value::text(&*definition)])?;
        }
        Ok(())
    })
}

/// Adds `AUTOINCREMENT` to the primary key in a `CREATE TABLE` statement, unless it is there.
fn with_autoincrement(sql: &str) -> Option<String> {
    let statement = Statement::parse(sql, Dialect::Sqlite)?;
    if statement.has_phrase(&["autoincrement"]) {
        return Some(sql.to_owned());
    }
    let mut positions = 0..statement.tokens().len();
    let mut next = positions.find(|at| statement.is_phrase(*at, &["primary", "key"]))? + 2;
    if statement.is_symbol(next, '(') {
        next = positions.find(|at| statement.is_symbol(*at, ')'))?;
    } else {
        next += usize::from(statement.is(next, &["asc"]));
        next += 3 * usize::from(statement.is_phrase(next, &["on", "conflict"]));
    }
    let (before, after) = sql.split_at(statement.bytes(next - 1..next).end);
    Some(format!("{before} AUTOINCREMENT{after}"))
}

#[cfg(all(test, feature = "sqlite"))]
mod tests {
    use super::*;
    use crate::sandbox::Sandbox;

    #[test]
    fn each_way_to_declare_a_generated_key_skips_some() {
        let runtime = crate::harness::runtime().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let mut copy = DatabaseCopy::new(
            directory.path().join("db"),
            runtime.handle().clone(),
            Sandbox::On,
        );
        for (definition, expected) in [
            ("(id INTEGER PRIMARY KEY)", 108),
            ("(id integer NOT NULL PRIMARY KEY AUTOINCREMENT)", 108),
            (
                "(id INTEGER PRIMARY KEY ASC ON CONFLICT ABORT NOT NULL, note DEFAULT 'primary key')",
                108,
            ),
            (
                "(id INTEGER NOT NULL, CONSTRAINT pk PRIMARY KEY (\"id\"))",
                108,
            ),
            ("(id INT PRIMARY KEY DEFAULT 9)", 9),
            ("(id INTEGER PRIMARY KEY DEFAULT 9) WITHOUT ROWID", 9),
        ] {
            copy.clear().unwrap();
            let setup =
                format!("CREATE TABLE [a job] {definition}; INSERT INTO [a job] (id) VALUES (7)");
            copy.run_script(&setup).unwrap();
            skip_keys(&mut copy).unwrap();
            let key = copy
                .query("INSERT INTO [a job] DEFAULT VALUES RETURNING id", &[])
                .unwrap();
            assert_eq!(key.scalar(), Some(&Value::Int(expected)), "{definition}");
        }
    }
}
