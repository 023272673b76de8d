//! Translates a script written for the `mysql` or `mariadb` client, such as the output of
//! `mysqldump`, into SQL that a server accepts.
//!
//! The translation only replaces single bytes, mostly with spaces, so a position in it is also a
//! position in the script.

use std::ops::Range;

use crate::Dialect;
use crate::sql_text::{self, Statement, follows_word, skip_quoted_or_comment};

/// The maximum length, in bytes, of a delimiter that the `mysql` and `mariadb` clients keep from a
/// `DELIMITER` command.
const MAX_DELIMITER_BYTES: usize = 15;

/// The beginnings of the statements with which a dump restores the state of replication.
const REPLICATION: [&str; 4] = [
    "SET @@GLOBAL.GTID_PURGED",
    "SET GLOBAL gtid_slave_pos",
    "CHANGE MASTER TO ",
    "CHANGE REPLICATION SOURCE TO ",
];

/// The statement of `mysqldump --no-autocommit`. The dump never reverts it, so the rows that a setup adds
/// afterwards would be rolled back.
const NO_AUTOCOMMIT: &str = "set autocommit=0";

/// The beginnings of the statements with which a dump creates and selects its database.
const DATABASE: [&str; 3] = ["CREATE DATABASE ", "/*!40000 DROP DATABASE ", "USE "];

/// The statement with which the dump of `--compatible=ansi` enters that mode, and the end of its list of modes.
const ENTER_ANSI: [&str; 2] = [
    "/*!40101 SET @OLD_SQL_MODE=@@SQL_MODE, SQL_MODE='NO_AUTO_VALUE_ON_ZERO",
    ",ANSI'",
];

/// The statement with which a dump restores the SQL mode.
const RESTORE_MODE: &str = "/*!40101 SET SQL_MODE=@OLD_SQL_MODE ";

/// A script for the `mysql` or `mariadb` client, translated into SQL that a server accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Translation {
    /// The SQL, in which every statement ends with a semicolon.
    pub sql: String,
    /// The position of each statement in `sql`, without the semicolon.
    pub statements: Vec<Range<usize>>,
    /// Whether the script is the output of `mysqldump` or `mariadb-dump`, and so is valid SQL.
    pub is_dump: bool,
}

/// Applies the `DELIMITER` commands of a script. From a dump, also removes what refers to the
/// server that it was taken from: the replication state, the owners of views and stored programs,
/// and the name of the database. A dump in the mode `ANSI` becomes an ordinary one.
pub fn translate(script: &str) -> Translation {
    let starts =
        |line: &str| line.starts_with("-- MySQL dump") || line.starts_with("-- MariaDB dump");
    let is_dump = script.lines().any(starts) || script.contains("/*!40101 SET ");
    let mut translation = Translation {
        sql: script.to_owned(),
        statements: Vec::new(),
        is_dump,
    };
    let mut start = 0;
    let mut delimiter = ";";
    loop {
        let command = next_delimiter_command(script, start);
        let end = command
            .as_ref()
            .map_or(script.len(), |(line, _)| line.start);
        translation.split(script, start..end, delimiter);
        let Some((line, new)) = command else {
            break;
        };
        start = line.end;
        delimiter = new;
        translation.blank(line);
    }
    if is_dump {
        translation.leave_ansi_mode(script);
        translation.detach_from_server(script);
    }
    translation
}

/// Returns the next `DELIMITER` line at or after `from`, and the delimiter that it sets.
fn next_delimiter_command(script: &str, from: usize) -> Option<(Range<usize>, &str)> {
    unquoted_offsets(script, from..script.len()).find_map(|at| {
        let word = script.get(at..at + "DELIMITER ".len())?;
        if !word.eq_ignore_ascii_case("DELIMITER ") {
            return None;
        }
        let before = script[..at].trim_end_matches(|c: char| c != '\n' && c.is_whitespace());
        if !(before.is_empty() || before.ends_with('\n')) {
            return None;
        }
        let line = script[at..].lines().next()?;
        // A column definition such as `delimiter text` is not a command.
        let delimiter = line[word.len()..].trim();
        let is_symbol = !delimiter.contains(|c: char| c.is_alphabetic() || c.is_whitespace());
        (is_symbol && (1..=MAX_DELIMITER_BYTES).contains(&delimiter.len()))
            .then_some((at..at + line.len(), delimiter))
    })
}

/// Returns the offsets of the characters that are outside quotes and comments. The content of an
/// executable comment counts as outside, as it does for the client.
fn unquoted_offsets(script: &str, range: Range<usize>) -> impl Iterator<Item = usize> {
    let mut at = range.start;
    std::iter::from_fn(move || {
        while at < range.end {
            let rest = &script[at..];
            match skip_quoted_or_comment(script, at, Dialect::MySql) {
                Some(end) if !sql_text::is_executable_comment(rest) => at = end,
                _ => {
                    let found = at;
                    at += rest.chars().next()?.len_utf8();
                    return Some(found);
                }
            }
        }
        None
    })
}

/// Returns the bytes of the names that `--compatible=ansi` has put in double quotes. The text of a stored program is
/// in a mode of its own, so its double quotes can enclose strings.
fn ansi_names(sql: &str) -> Vec<Range<usize>> {
    let Some(statement) = Statement::batch(sql, Dialect::MySql).next() else {
        return Vec::new();
    };
    let kinds = ["table", "view", "trigger", "function", "procedure", "event"];
    let kind = statement
        .find(1, &kinds)
        .and_then(|at| statement.keyword(at));
    let end = match kind.filter(|_| statement.is(0, &["create"])) {
        Some("trigger") => statement.find(1, &["row"]).unwrap_or(0),
        Some("function" | "procedure" | "event") => 0,
        _ => statement.tokens().len(),
    };
    let tokens = (0..end).map(|at| statement.bytes(at..at + 1));
    Vec::from_iter(tokens.filter(|bytes| {
        let name = sql[bytes.clone()].strip_prefix('"');
        let name = name.and_then(|rest| rest.strip_suffix('"'));
        name.is_some_and(|name| !name.contains(['"', '`']))
    }))
}

impl Translation {
    /// Replaces a range with spaces, keeping its line breaks.
    fn blank(&mut self, range: Range<usize>) {
        let bytes = self.sql[range.clone()].bytes();
        let spaces: String = bytes.map(|b| if b == b'\n' { '\n' } else { ' ' }).collect();
        self.sql.replace_range(range, &spaces);
    }

    /// Adds the statements of a part of the script in which `delimiter` is in effect.
    fn split(&mut self, script: &str, part: Range<usize>, delimiter: &str) {
        let within = |range: Range<usize>| {
            let found = sql_text::statements(&script[range.clone()], Dialect::MySql);
            found
                .into_iter()
                .map(move |r| range.start + r.start..range.start + r.end)
        };
        if delimiter == ";" {
            self.statements.extend(within(part));
            return;
        }
        let mut start = part.start;
        let ends = unquoted_offsets(script, part.clone())
            .filter(|at| script[*at..].starts_with(delimiter));
        for end in ends.chain([part.end]) {
            if end < start {
                continue;
            }
            // The body of a stored program may contain semicolons at which `sql_text` would split
            // it. Join everything up to the custom delimiter into one statement.
            let whole = within(start..end).reduce(|first, last| first.start..last.end);
            start = (end + delimiter.len()).min(part.end);
            self.blank(end..start);
            if let Some(whole) = whole {
                if end < start && !script[whole.end..end].contains(';') {
                    self.sql.replace_range(end..=end, ";");
                }
                self.statements.push(whole);
            }
        }
    }

    /// Gives backticks to the names in the dump of `--compatible=ansi`, and removes that mode. Nothing else in a dump
    /// depends on it. Even a real server needs this for a trigger, which is defined in the mode of its body.
    fn leave_ansi_mode(&mut self, script: &str) {
        let [before_mode, mode] = ENTER_ANSI;
        let mut is_ansi = false;
        for range in &self.statements {
            let sql = &script[range.clone()];
            if sql
                .strip_prefix(before_mode)
                .is_some_and(|rest| rest.starts_with(mode))
            {
                is_ansi = true;
                let at = range.start + before_mode.len();
                let end = format!("{:1$}", "'", mode.len());
                self.sql.replace_range(at..at + mode.len(), &end);
            } else if sql.starts_with(RESTORE_MODE) {
                is_ansi = false;
            } else if is_ansi {
                for name in ansi_names(sql) {
                    for quote in [name.start, name.end - 1].map(|at| range.start + at) {
                        self.sql.replace_range(quote..=quote, "`");
                    }
                }
            }
        }
    }

    fn detach_from_server(&mut self, script: &str) {
        let statements = self.statements.iter().map(|range| &script[range.clone()]);
        // A dump without comments has no headings, but this statement for each of its databases.
        let creates = |statement: &&str| statement.starts_with("CREATE DATABASE /*!32312 ");
        let mut headings = script
            .lines()
            .filter(|line| line.starts_with("-- Current Database: "));
        let has_one_database = match headings.next() {
            Some(first) => headings.all(|line| line == first),
            None => statements.filter(creates).count() == 1,
        };
        for range in std::mem::take(&mut self.statements) {
            let starts = |prefix: &&str| script[range.clone()].starts_with(*prefix);
            let is_removed = REPLICATION.iter().any(starts)
                || starts(&NO_AUTOCOMMIT)
                || (has_one_database && DATABASE.iter().any(starts));
            if is_removed {
                let semicolon = usize::from(script[range.end..].starts_with(';'));
                self.blank(range.start..range.end + semicolon);
                continue;
            }
            let precedes_name = |at: usize, prefix: &str| {
                let rest = script[at..].strip_prefix(prefix);
                rest.is_some_and(|rest| rest.starts_with(['`', '"']))
            };
            let is_definer =
                |at: &usize| precedes_name(*at, "DEFINER=") && !follows_word(script, *at);
            if let Some(at) = unquoted_offsets(script, range.clone()).find(is_definer) {
                let name = |at| skip_quoted_or_comment(script, at, Dialect::MySql).unwrap_or(at);
                let user = name(at + "DEFINER=".len());
                let end = if precedes_name(user, "@") {
                    name(user + 1)
                } else {
                    user
                };
                self.blank(at..end);
            }
            self.statements.push(range);
        }
    }
}
