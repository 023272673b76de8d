//! Translates a script written for `psql`, such as the output of `pg_dump`, into plain SQL.
//!
//! The simulator and the real servers run the same translation, so they start from the same
//! database. A script without the constructs below is left as it is.
//!
//! * Meta-commands that do not affect the database (`\restrict`, `\echo`) are removed.
//! * `COPY .. FROM stdin` and its data become an `INSERT`.
//! * `\connect` and the statements that create its database are removed, because a setup always
//!   runs in the database under test.
//! * Statements that give ownership or privileges only to roles that the setup does not create are
//!   removed. No session can assume such a role, and a real server would reject the name. The
//!   policies of such roles are removed too, unless the setup forces row-level security on a table's
//!   owner. The sessions are then subject to policies, and would otherwise see other rows than they should.
//! * A dump's empty `search_path` is removed, so that statements appended to the dump can use
//!   unqualified names. The dump itself qualifies every name.

use std::ops::Range;

use crate::sql_text::{first_statement, skip_quoted_or_comment, statements, unquote};
use crate::{DbError, Dialect, setup_script};

/// A script for `psql`, such as the output of `pg_dump`, translated into plain SQL.
#[derive(Clone, Debug, Default)]
pub struct Translation {
    /// The SQL text.
    pub sql: String,
    /// An `unsupported` error for each construct that has no translation, and error 22P04 for each
    /// `COPY` whose data is malformed. Each has its position in the script. The text must not be
    /// used as a setup unless this is empty.
    pub problems: Vec<DbError>,
    /// The ranges of `sql` whose length differs from that of their source, with the source range.
    replaced: Vec<(Range<usize>, Range<usize>)>,
}

impl Translation {
    /// Wraps a script that is already plain SQL, leaving its text unchanged.
    pub fn verbatim(script: &str) -> Translation {
        Translation {
            sql: script.to_owned(),
            ..Translation::default()
        }
    }

    /// Maps a byte offset in [`sql`](Self::sql) to the corresponding one in the script.
    pub fn source_offset(&self, at: usize) -> usize {
        match self.replaced.iter().rfind(|(new, _)| new.start <= at) {
            Some((new, old)) if at < new.end => old.start,
            Some((new, old)) => old.end + (at - new.end),
            None => at,
        }
    }

    /// Returns the ranges of [`sql`](Self::sql) that are sent as one message, and so run as one
    /// transaction. As with a migration tool, each [file](setup_script) is a message of its own,
    /// and a file is sent statement by statement if one of them cannot run in a transaction.
    pub fn messages(&self) -> Vec<Range<usize>> {
        let files = setup_script::files(&self.sql);
        let first = files.first().map_or(self.sql.len(), |(_, r)| r.start);
        let mut messages = Vec::new();
        if files.is_empty() || !statements(&self.sql[..first], Dialect::Postgres).is_empty() {
            messages.push(0..first);
        }
        for (_, file) in files {
            let text = &self.sql[file.clone()];
            let found = statements(text, Dialect::Postgres);
            if found.iter().any(|r| is_nontransactional(&text[r.clone()])) {
                let start = file.start;
                messages.extend(found.iter().map(|r| start + r.start..start + r.end));
            } else if !found.is_empty() {
                messages.push(file);
            }
        }
        messages
    }

    fn blank(&mut self, length: usize) {
        self.sql.extend(std::iter::repeat_n(' ', length));
    }
}

/// Translates the `psql` script `script` into plain SQL. `setup` has all the scripts that set up
/// the database, including this one. Statements such as `GRANT` are removed if they concern only
/// roles that none of those scripts creates.
pub fn translate(script: &str, setup: &[String]) -> Translation {
    let keeps_policies = setup.iter().any(|script| forces_row_security(script));
    translate_for_roles(script, created_roles(setup), keeps_policies)
}

/// Translates a script that runs concurrently with other sessions, such as a migration. Unlike in a
/// setup, statements about unknown roles, such as `GRANT`, are kept, because they can take locks.
pub fn translate_concurrent(script: &str) -> Translation {
    translate_for_roles(script, None, true)
}

fn translate_for_roles(
    script: &str,
    roles: Option<Vec<String>>,
    keeps_policies: bool,
) -> Translation {
    let context = Context {
        roles,
        keeps_policies,
        is_dump: script.contains("-- PostgreSQL database dump"),
        connects: script.lines().any(|line| line.starts_with("\\connect ")),
    };
    let mut out = Translation::default();
    let mut database = None;
    let mut at = 0;
    loop {
        let start = skip_trivia(script, at);
        out.sql.push_str(&script[at..start]);
        let rest = &script[start..];
        if rest.is_empty() {
            return out;
        }
        if rest.starts_with('\\') {
            let line = rest.lines().next().unwrap_or(rest);
            if let Err(feature) = meta_command(line, &mut database) {
                out.problems
                    .push(DbError::unsupported(feature, Some(start)));
            }
            out.blank(line.len());
            at = start + line.len();
            continue;
        }
        // An empty statement would otherwise be taken together with the meta-command after it.
        let statement = if rest.starts_with(';') {
            ";"
        } else {
            &rest[..first_statement(rest, Dialect::Postgres)]
        };
        at = start + statement.len();
        let words = words(statement);
        if starts_with(&words, &["copy"]) && after(&words, &["from", "stdin"]).is_some() {
            let (rows, length) = copy_data(&script[at..]);
            at += length;
            let from = out.sql.len();
            match copy_as_insert(statement, &words, rows.as_deref(), context.is_dump) {
                Ok(insert) => out.sql.push_str(&insert),
                Err(problem) => out.problems.push(problem.at(start)),
            }
            out.replaced.push((from..out.sql.len(), start..at));
        } else if context.omits(statement, &words) {
            out.blank(statement.len());
        } else {
            out.sql.push_str(statement);
        }
    }
}

/// Returns whether a statement fails inside a transaction block.
fn is_nontransactional(statement: &str) -> bool {
    let words = words(statement);
    let is_ddl = ["create", "drop", "alter", "reindex"].map(|verb| starts_with(&words, &[verb]));
    starts_with(&words, &["vacuum"])
        || (is_ddl.contains(&true) && after(&words, &["concurrently"]).is_some())
}

/// Facts about all the scripts that set up the database, such as the roles that they create. These
/// determine which statements are removed when a `psql` script is translated into plain SQL.
struct Context {
    /// The roles that the setup creates, or `None` if any role may exist.
    roles: Option<Vec<String>>,
    keeps_policies: bool,
    is_dump: bool,
    connects: bool,
}

impl Context {
    fn omits(&self, statement: &str, words: &[Word]) -> bool {
        // Both statements are removed from a dump. An empty `search_path` would break unqualified
        // names in appended SQL. `transaction_timeout = 0` is the default, and an error before
        // PostgreSQL 17.
        const PREAMBLE: [&str; 2] = [
            "SELECT pg_catalog.set_config('search_path', '', false);",
            "SET transaction_timeout = 0;",
        ];
        let is = |prefix: &[&str]| starts_with(words, prefix);
        let defines_database = is(&["create", "database"])
            || is(&["drop", "database"])
            || is(&["comment", "on", "database"])
            || ((is(&["grant"]) || is(&["revoke"])) && after(words, &["on", "database"]).is_some());
        if (self.is_dump && PREAMBLE.contains(&statement)) || (self.connects && defines_database) {
            return true;
        }
        let are_absent = |list: Option<&[Word]>| list.is_some_and(|list| self.are_absent(list));
        if is(&["alter", "default", "privileges"]) && are_absent(after(words, &["for", "role"])) {
            return true;
        }
        // The sessions connect as `postgres`, and its memberships decide which policies apply to them.
        let revokes_role = is(&["revoke"]) && after(words, &["on"]).is_none();
        if revokes_role && after(words, &["from", "postgres"]).is_some() {
            return false;
        }
        if is(&["grant"]) || is(&["revoke"]) || is(&["alter", "default", "privileges"]) {
            return are_absent(after(words, &["to"]).or_else(|| after(words, &["from"])));
        }
        if is(&["create", "policy"]) {
            let mut clauses = words.split(|word| word.text == "(");
            let roles = clauses.next().and_then(|head| after(head, &["to"]));
            return !self.keeps_policies && are_absent(roles);
        }
        // `RENAME owner TO x` renames a column, and a comma separates further actions.
        let is_sole_action = after(words, &["rename"]).is_none()
            && (!is(&["alter", "table"]) || after(words, &[","]).is_none());
        let owner = after(words, &["owner", "to"]).filter(|_| is(&["alter"]) && is_sole_action);
        are_absent(owner)
    }

    /// Returns whether none of the roles in the comma-separated list at the start of `words` will
    /// exist, because the setup does not create them. Special names such as `PUBLIC` count as
    /// existing.
    fn are_absent(&self, words: &[Word]) -> bool {
        const IMPLICIT: [&str; 5] = [
            "public",
            "current_user",
            "current_role",
            "session_user",
            "group",
        ];
        let Some(created) = &self.roles else {
            return false;
        };
        for pair in words.chunks(2) {
            let name = &pair[0].text;
            if created.contains(name) || IMPLICIT.contains(&name.as_str()) {
                return false;
            }
            if pair.get(1).is_none_or(|next| next.text != ",") {
                return true;
            }
        }
        false
    }
}

/// Returns the roles that the scripts create, including inside `DO` blocks. Returns `None` if the
/// name of one is computed at run time, as with `format('CREATE ROLE %I', ...)`, so that any role
/// may exist.
fn created_roles(setup: &[String]) -> Option<Vec<String>> {
    let mut roles = Vec::new();
    for script in setup {
        let parts: Vec<&str> = script.split_whitespace().collect();
        for window in parts.windows(3) {
            let creates = window[0].to_ascii_lowercase().ends_with("create")
                && ["role", "user", "group"]
                    .iter()
                    .any(|kind| window[1].eq_ignore_ascii_case(kind));
            if !creates {
                continue;
            }
            let name = window[2].split([';', '\'', '$']).next().unwrap_or_default();
            roles.push(match name.strip_prefix('"') {
                _ if name.is_empty() || name.contains('%') => return None,
                Some(quoted) => quoted.strip_suffix('"')?.to_owned(),
                None => name.to_ascii_lowercase(),
            });
        }
    }
    Some(roles)
}

/// Returns whether a script has `FORCE ROW LEVEL SECURITY`, including inside `DO` blocks.
fn forces_row_security(script: &str) -> bool {
    let parts: Vec<&str> = script.split_whitespace().collect();
    parts.windows(3).any(|window| {
        let mut pairs = window.iter().zip(["force", "row", "level"]);
        pairs.all(|(part, word)| part.eq_ignore_ascii_case(word))
    })
}

/// Checks that a `psql` meta-command, such as `\echo`, can be removed without changing what the
/// script does to the database. `database` remembers the argument of the first `\connect`, because
/// connecting to a second database is an error.
fn meta_command<'s>(line: &'s str, database: &mut Option<&'s str>) -> Result<(), String> {
    let (command, argument) = line.split_once(' ').unwrap_or((line, ""));
    match command {
        "\\restrict" | "\\unrestrict" | "\\echo" | "\\encoding" | "\\timing" => Ok(()),
        "\\set" if argument.starts_with("ON_ERROR_STOP") => Ok(()),
        "\\connect" | "\\c" if *database.get_or_insert(argument) == argument => Ok(()),
        "\\connect" | "\\c" => Err("a setup that connects to several databases".to_owned()),
        _ => Err(format!("the psql meta-command {command}")),
    }
}

/// Returns the offset of the first token at or after `at`.
fn skip_trivia(sql: &str, mut at: usize) -> usize {
    loop {
        let rest = sql[at..].trim_start();
        at = sql.len() - rest.len();
        let is_comment = rest.starts_with("--") || rest.starts_with("/*");
        match skip_quoted_or_comment(sql, at, Dialect::Postgres) {
            Some(end) if is_comment && end < sql.len() => at = end,
            _ => return at,
        }
    }
}

/// A token of a statement.
struct Word {
    /// A word in lowercase, the content of a quoted identifier, or any other token as written.
    text: String,
    is_quoted: bool,
    at: usize,
}

fn words(statement: &str) -> Vec<Word> {
    let mut words = Vec::new();
    let mut at = skip_trivia(statement, 0);
    while let Some(first) = statement[at..].chars().next() {
        let rest = &statement[at..];
        let quoted = skip_quoted_or_comment(statement, at, Dialect::Postgres);
        let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_' && c != '$');
        let word = word.unwrap_or(rest.len()).max(first.len_utf8());
        let end = quoted.unwrap_or(at + word);
        words.push(Word {
            text: match quoted {
                Some(_) if first == '"' => unquote(&statement[at..end], '"'),
                Some(_) => statement[at..end].to_owned(),
                None => statement[at..end].to_ascii_lowercase(),
            },
            is_quoted: quoted.is_some(),
            at,
        });
        // No caller looks into an `INSERT`, which can have millions of tokens.
        if starts_with(&words, &["insert"]) {
            break;
        }
        at = skip_trivia(statement, end);
    }
    words
}

fn starts_with(words: &[Word], keywords: &[&str]) -> bool {
    let is_same = |(word, keyword): (&Word, &&str)| !word.is_quoted && word.text == *keyword;
    words.len() >= keywords.len() && words.iter().zip(keywords).all(is_same)
}

/// Returns the words after the first occurrence of a keyword sequence.
fn after<'w>(words: &'w [Word], keywords: &[&str]) -> Option<&'w [Word]> {
    let at = (0..words.len()).find(|at| starts_with(&words[*at..], keywords))?;
    Some(&words[at + keywords.len()..])
}

/// Returns the data lines that follow a `COPY` statement, and their length with the end marker.
/// The lines are `None` if that marker is missing.
fn copy_data(rest: &str) -> (Option<Vec<&str>>, usize) {
    let mut lines = rest.split_inclusive('\n');
    let mut length = lines.next().map_or(0, str::len);
    let mut rows = Vec::new();
    for line in lines {
        length += line.len();
        match line.trim_end_matches(['\r', '\n']) {
            "\\." => return (Some(rows), length),
            row => rows.push(row),
        }
    }
    (None, length)
}

/// Returns the `INSERT` that is equivalent to a `COPY` without options. `rows` are the lines that
/// [`copy_data`] has found, and `is_dump` says whether `pg_dump` has written the script.
fn copy_as_insert(
    statement: &str,
    words: &[Word],
    rows: Option<&[&str]>,
    is_dump: bool,
) -> Result<String, DbError> {
    let options = after(words, &["from", "stdin"]).unwrap_or_default();
    if options.iter().any(|word| word.text != ";") {
        return Err(DbError::unsupported("COPY with options in a setup", None));
    }
    // psql would take the rest of the script for data. In a setup, that is always a mistake.
    let Some(rows) = rows else {
        let message = "the data of COPY lacks its last line, `\\.`; if you filter a dump, keep the \
                       lines that begin with a backslash";
        return Err(DbError::postgres("22P04", message));
    };
    if rows.is_empty() {
        return Ok(String::new());
    }
    let target = &statement[words[1].at..words[words.len() - options.len() - 2].at];
    if let Some(list) = after(words, &["("]) {
        check_fields(list, rows)?;
    } else if is_dump && rows.iter().all(|row| row.is_empty()) {
        // A dump lists no columns only if the table has none, or if all of them are generated.
        return Ok(format!("INSERT INTO {target} DEFAULT VALUES;\n").repeat(rows.len()));
    }
    let literal = |field: &str| match field {
        "\\N" => "NULL".to_owned(),
        field => format!("'{}'", unescape(field).replace('\'', "''")),
    };
    let row = |row: &&str| {
        let fields: Vec<String> = row.split('\t').map(literal).collect();
        format!("({})", fields.join(", "))
    };
    let rows: Vec<String> = rows.iter().map(row).collect();
    let rows = rows.join(",\n");
    Ok(format!(
        "INSERT INTO {target} OVERRIDING SYSTEM VALUE VALUES\n{rows};\n"
    ))
}

/// Checks that each of the `rows` of a `COPY` has one field for each column. `list` are the words
/// after the parenthesis that opens the list of columns. The errors begin with the server's message.
fn check_fields(list: &[Word], rows: &[&str]) -> Result<(), DbError> {
    let is_symbol = |word: &Word, symbol: &str| !word.is_quoted && word.text == symbol;
    let list = list.iter().take_while(|word| !is_symbol(word, ")"));
    let columns = Vec::from_iter(list.filter(|word| !is_symbol(word, ",")));
    for (number, row) in (1..).zip(rows) {
        let fields = row.split('\t').count();
        let message = match columns.get(fields) {
            Some(missing) => format!(
                "missing data for column \"{}\" in row {number} of COPY; a tab separates the \
                 values, so check that no tool has replaced the tabs or trimmed the lines",
                missing.text
            ),
            None if fields > columns.len() => {
                format!("extra data after last expected column in row {number} of COPY")
            }
            None => continue,
        };
        return Err(DbError::postgres("22P04", message));
    }
    Ok(())
}

/// Decodes the backslash sequences of a field (PostgreSQL manual, `COPY`, "Text Format").
fn unescape(field: &str) -> String {
    let mut bytes = field.bytes().peekable();
    let mut out = Vec::with_capacity(field.len());
    while let Some(byte) = bytes.next() {
        let Some(escaped) = bytes.next_if(|_| byte == b'\\') else {
            out.push(byte);
            continue;
        };
        let is_hex = bytes.peek().is_some_and(u8::is_ascii_hexdigit);
        let mut number = |mut value: u32, radix: u32| {
            for _ in 0..2 {
                let Some(digit) = bytes.peek().and_then(|b| char::from(*b).to_digit(radix)) else {
                    break;
                };
                value = value * radix + digit;
                bytes.next();
            }
            value as u8
        };
        out.push(match escaped {
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 0x0b,
            b'0'..=b'7' => number(u32::from(escaped - b'0'), 8),
            b'x' if is_hex => number(0, 16),
            other => other,
        });
    }
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_with_the_wrong_number_of_fields_gets_the_error_of_the_server() {
        let problem = |row: &str| {
            let script = format!("COPY t (a, \",\") FROM stdin;\n1\tx\n{row}\n\\.\n");
            let problem = translate(&script, &[]).problems.pop()?;
            assert_eq!((&*problem.code, problem.position), ("22P04", Some(0)));
            Some(problem.message)
        };
        assert_eq!(problem("2\t"), None);
        let trimmed = problem("2").unwrap();
        assert!(trimmed.starts_with("missing data for column \",\" in row 2"));
        let extra = problem("2\tx\ty").unwrap();
        assert!(extra.starts_with("extra data after last expected column"));
    }

    #[test]
    fn a_dump_can_have_rows_without_values() {
        let copy = "COPY public.t  FROM stdin;\n\n\n\\.\n";
        let dump = translate(&format!("-- PostgreSQL database dump\n{copy}"), &[]);
        assert_eq!(dump.sql.matches(" DEFAULT VALUES;").count(), 2);
        // Elsewhere, the lines are the empty strings of a table with one column.
        assert_eq!(translate(copy, &[]).sql.matches("('')").count(), 2);
    }
}
