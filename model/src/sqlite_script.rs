//! Translates the output of the commands `.schema` and `.dump` of `sqlite3` into SQL that a library
//! connection accepts.

use std::ops::Range;

use crate::Dialect;
use crate::psql_script::Translation;
use crate::sql_text::Statement;

/// The tables in which `ANALYZE` stores its statistics.
const STATISTICS: [&str; 2] = ["sqlite_stat1", "sqlite_stat4"];

/// A number that overflows to infinity. The `.dump` of SQLite 3.53 writes `Inf` instead, which SQL takes for a column.
const INFINITY: &str = "9e999";

/// Removes the definitions of the tables that SQLite creates by itself, such as `sqlite_sequence`. It
/// also removes `PRAGMA writable_schema`, unless the script uses that to write to the schema table.
pub fn translate(script: &str) -> Translation {
    translate_without(script, |_| false)
}

/// Like [`translate`], for the simulator. That has a single plan for each statement, so the statistics
/// of the query planner are removed too.
pub fn translate_for_simulator(script: &str) -> Translation {
    translate_without(script, |statement| {
        let analyzes_nothing =
            statement.is(0, &["analyze"]) && statement.is(1, &["sqlite_schema", "sqlite_master"]);
        analyzes_nothing || writes(statement, &STATISTICS)
    })
}

fn translate_without(script: &str, is_unwanted: impl Fn(&Statement<'_>) -> bool) -> Translation {
    let mut replacements = Vec::new();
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
        } else {
            replacements.extend(infinite_values(&statement).map(|bytes| (bytes, INFINITY)));
        }
    }
    if !edits_schema {
        unwanted.extend(pragmas);
    }
    for mut bytes in unwanted {
        bytes.end += usize::from(script[bytes.end..].starts_with(';'));
        replacements.push((bytes, ""));
    }
    replacements.sort_by_key(|(bytes, _)| bytes.start);
    let mut translation = Translation::default();
    let mut at = 0;
    for (bytes, sql) in replacements {
        translation.sql.push_str(&script[at..bytes.start]);
        at = bytes.end;
        translation.replace(bytes, sql);
    }
    translation.sql.push_str(&script[at..]);
    translation
}

/// Returns the bytes of each `Inf` in the row of an `INSERT INTO table VALUES (...)`, where no column is visible.
fn infinite_values(statement: &Statement<'_>) -> impl Iterator<Item = Range<usize>> {
    let values = statement.find(0, &["values"]);
    let values = values.filter(|_| statement.is_phrase(0, &["insert", "into"]));
    let row = values.map(|at| statement.list(at + 2)).unwrap_or_default();
    row.into_iter().filter_map(|item| {
        let at = item.start + usize::from(statement.is_symbol(item.start, '-'));
        (at + 1 == item.end && statement.is(at, &["inf"])).then(|| statement.bytes(at..item.end))
    })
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
        assert_eq!(translate(statistics).sql, statistics);
        assert_eq!(translate_for_simulator(statistics).sql.trim(), "");
    }

    #[test]
    fn the_schema_stays_writable_for_a_virtual_table() {
        let pragma = "PRAGMA writable_schema=ON;";
        let counter = format!("{pragma} CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);");
        assert_eq!(translate(&counter).sql, " ".repeat(counter.len()));
        let table = format!("{pragma} INSERT INTO sqlite_schema(type,name) VALUES('table','t');");
        assert_eq!(translate(&table).sql, table);
    }

    #[test]
    fn an_infinite_value_becomes_a_number() {
        let script = "INSERT INTO t(inf,b,c) VALUES(Inf,'Inf',-Inf); SELECT (inf) FROM t;";
        let translation = translate(script);
        let expected = "INSERT INTO t(inf,b,c) VALUES(9e999,'Inf',-9e999); SELECT (inf) FROM t;";
        assert_eq!(translation.sql, expected);
        let query = translation.source_offset(expected.find("SELECT").unwrap());
        assert_eq!(Some(query), script.find("SELECT"));
    }
}
