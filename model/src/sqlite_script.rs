//! Translates the output of the commands `.schema` and `.dump` of `sqlite3` into SQL that a library
//! connection accepts.
//!
//! The translation only replaces bytes with spaces, so a position in it is also a position in the script.

use crate::Dialect;
use crate::sql_text::Statement;

/// The tables in which `ANALYZE` stores its statistics.
const STATISTICS: [&str; 2] = ["sqlite_stat1", "sqlite_stat4"];

/// Removes the definitions of the tables that SQLite creates by itself, such as `sqlite_sequence`. It
/// also removes `PRAGMA writable_schema`, unless the script uses that to write to the schema table.
pub fn translate(script: &str) -> String {
    remove(script, |_| false)
}

/// Like [`translate`], for the simulator. That has a single plan for each statement, so the statistics
/// of the query planner are removed too.
pub fn translate_for_simulator(script: &str) -> String {
    remove(script, |statement| {
        let analyzes_nothing =
            statement.is(0, &["analyze"]) && statement.is(1, &["sqlite_schema", "sqlite_master"]);
        analyzes_nothing || writes(statement, &STATISTICS)
    })
}

fn remove(script: &str, is_unwanted: impl Fn(&Statement<'_>) -> bool) -> String {
    let mut unwanted = Vec::new();
    let mut pragmas = Vec::new();
    let mut edits_schema = false;
    for statement in Statement::batch(script, Dialect::Sqlite) {
        let bytes = statement.bytes(0..statement.tokens().len());
        edits_schema |= writes(&statement, &["sqlite_schema", "sqlite_master"]);
        if statement.is_phrase(0, &["pragma", "writable_schema"]) {
            pragmas.push(bytes);
        } else if defines_internal_table(&statement) || is_unwanted(&statement) {
            unwanted.push(bytes);
        }
    }
    if !edits_schema {
        unwanted.extend(pragmas);
    }
    let mut sql = script.to_owned();
    for mut bytes in unwanted {
        bytes.end += usize::from(script[bytes.end..].starts_with(';'));
        sql.replace_range(bytes.clone(), &" ".repeat(bytes.len()));
    }
    sql
}

fn defines_internal_table(statement: &Statement<'_>) -> bool {
    let is_conditional = statement.is_phrase(2, &["if", "not", "exists"]);
    let name = if is_conditional { 5 } else { 2 };
    statement.is_phrase(0, &["create", "table"])
        && (statement.is(name, &["sqlite_sequence"]) || statement.is(name, &STATISTICS))
}

fn writes(statement: &Statement<'_>, tables: &[&str]) -> bool {
    let table = statement.table();
    let verb = statement.verb();
    verb.is_write() && table.is_some_and(|table| tables.contains(&table.name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_simulator_loses_the_statistics() {
        let statistics = "ANALYZE sqlite_schema; INSERT INTO sqlite_stat1 VALUES('t','i','1 1');";
        assert_eq!(translate(statistics), statistics);
        assert_eq!(translate_for_simulator(statistics).trim(), "");
    }

    #[test]
    fn the_schema_stays_writable_for_a_virtual_table() {
        let pragma = "PRAGMA writable_schema=ON;";
        let counter = format!("{pragma} CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);");
        assert_eq!(translate(&counter), " ".repeat(counter.len()));
        let table = format!("{pragma} INSERT INTO sqlite_schema(type,name) VALUES('table','t');");
        assert_eq!(translate(&table), table);
    }
}
