//! Lets the query of a property see the virtual time of the programs.
//!
//! See "Date And Time Functions" in the SQLite manual for the ways in which SQL reads the clock.

use std::ops::Range;

use rowlock_model::Dialect;
use rowlock_model::sql_text::Statement;

/// A query that returns one script for each view. The script creates a temporary view with the same
/// name and definition, which takes precedence over the original. The script can be
/// [rewritten](at_time) first, so that the view uses the virtual time.
///
/// The query relies on the fact that SQLite normalizes the first words of a stored definition to
/// `CREATE VIEW`.
pub(super) const TEMPORARY_VIEWS: &str = r#"
    SELECT format('DROP VIEW IF EXISTS temp."%w"; CREATE TEMP %s%s;', name, substr(sql, length('CREATE ')), char(10))
    FROM sqlite_schema WHERE type = 'view'"#;

/// Rewrites a query so that every expression that reads the clock, such as `CURRENT_TIMESTAMP` or
/// `datetime('now')`, returns a fixed time. `micros` is that time, in microseconds since the Unix
/// epoch.
pub(super) fn at_time(sql: &str, micros: i64) -> String {
    let now = format!("julianday({} / 1e3, 'unixepoch')", micros / 1_000);
    let statements = Statement::batch(sql, Dialect::Sqlite);
    let mut edits = Vec::from_iter(statements.flat_map(|statement| replacements(&statement, &now)));
    edits.sort_by_key(|(bytes, _)| bytes.start);
    let mut text = sql.to_owned();
    for (bytes, replacement) in edits.into_iter().rev() {
        text.replace_range(bytes, &replacement);
    }
    text
}

/// Returns the edits that make a statement use the SQL expression `now` wherever it reads the
/// clock. Each edit is a range of bytes and its new text.
fn replacements(statement: &Statement<'_>, now: &str) -> Vec<(Range<usize>, String)> {
    let mut edits = Vec::new();
    let mut replace = |at: usize, text: String| edits.push((statement.bytes(at..at + 1), text));
    for at in 0..statement.tokens().len() {
        match statement.keyword(at) {
            Some("current_timestamp") => replace(at, format!("datetime({now})")),
            Some("current_date") => replace(at, format!("date({now})")),
            Some("current_time") => replace(at, format!("time({now})")),
            _ => {}
        }
    }
    for (function, first) in statement.functions() {
        let time_values = match function {
            "date" | "time" | "datetime" | "julianday" | "unixepoch" => 0..1,
            "strftime" => 1..2,
            "timediff" => 0..2,
            _ => continue,
        };
        let arguments = statement.list(first);
        let end = arguments.last().map_or(first, |last| last.end);
        if arguments.len() == time_values.start && statement.is_symbol(end, ')') {
            let separator = if arguments.is_empty() { "" } else { ", " };
            replace(end, format!("{separator}{now})"));
        }
        for argument in arguments.get(time_values).unwrap_or_default() {
            let constant = statement
                .string(argument.start)
                .filter(|_| argument.len() == 1);
            match constant.map(|text| text.to_lowercase()).as_deref() {
                Some("now") => replace(argument.start, now.to_owned()),
                Some("subsec" | "subsecond") => replace(argument.start, format!("{now}, 'subsec'")),
                _ => {}
            }
        }
    }
    edits
}

#[cfg(all(test, feature = "sqlite"))]
mod tests {
    use super::*;

    #[test]
    fn every_reading_of_the_clock_gives_the_virtual_time() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        for (written, expected) in [
            ("CURRENT_TIMESTAMP", "'1970-01-02 01:00:00'"),
            ("current_date || current_time", "'1970-01-0201:00:00'"),
            ("unixepoch()", "90000"),
            ("unixepoch('subsec')", "90000.25"),
            ("strftime('%s')", "'90000'"),
            ("strftime('%s', datetime('NOW', '-25 hours'))", "'0'"),
            (
                "timediff('now', '1970-01-02')",
                "'+0000-00-00 01:00:00.250'",
            ),
            ("date('2020-01-01') || upper('now')", "'2020-01-01NOW'"),
        ] {
            let rewritten = at_time(&format!("SELECT {written}"), 90_000_250_000);
            let sql = format!("SELECT ({rewritten}) = {expected}");
            assert_eq!(
                connection.query_row(&sql, [], |row| row.get(0)),
                Ok(true),
                "{sql}"
            );
        }
    }
}
