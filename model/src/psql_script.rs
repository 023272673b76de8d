//! Translates a script written for `psql`, such as the output of `pg_dump`, into plain SQL.
//!
//! The simulator and the real servers run the same translation, so they start from the same
//! database. A script without the constructs below is left as it is.
//!
//! * Meta-commands that do not affect the database (`\restrict`, `\echo`) are removed.
//! * `COPY .. FROM stdin` and its data become an `INSERT`.
//! * `\connect` and the statements that create its database are removed, because a setup always
//!   runs in the database under test.
//! * The module `roles` creates the roles that row-level security depends on, and removes the ownership
//!   and the privileges of the roles that do not exist.
//! * The module `dump` adapts what `pg_dump` writes for options such as `--clean` and `--create`.
//! * The module `cluster` selects one database from the output of `pg_dumpall`.

mod cluster;
mod dump;
mod roles;

use std::borrow::Cow;
use std::ops::Range;

use self::dump::{Dump, Target};
use self::roles::Roles;
pub use self::roles::ServerRoles;
use crate::sql_text::{first_statement, skip_quoted_or_comment, statements, unquote};
use crate::{DbError, Dialect, setup_script};

/// A script for a database's client, such as the output of `pg_dump`, translated into plain SQL.
#[derive(Clone, Debug, Default)]
pub struct Translation {
    /// The SQL text.
    pub sql: String,
    /// An `unsupported` error for each construct that has no translation, and another error for
    /// malformed data of `COPY` or a dump of several databases. Each has its position in the script.
    /// The text must not be used as a setup unless this is empty.
    pub problems: Vec<DbError>,
    /// A clause of the scope for each part of the script that is left out although it can affect a
    /// session, such as the settings of a role.
    pub omissions: Vec<String>,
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

    /// Appends `sql` in place of the bytes `source` of the script.
    pub(crate) fn replace(&mut self, source: Range<usize>, sql: &str) {
        if sql.is_empty() {
            return self.blank(source.len());
        }
        let from = self.sql.len();
        self.sql.push_str(sql);
        self.replaced.push((from..self.sql.len(), source));
    }

    fn blank(&mut self, length: usize) {
        self.sql.extend(std::iter::repeat_n(' ', length));
    }
}

/// Translates the `psql` script `script` into plain SQL, for a new simulated server. `setup` has all the scripts
/// that set up the database, including this one.
pub fn translate(script: &str, setup: &[String]) -> Translation {
    translate_for_simulator(script, setup, ServerRoles::default())
}

/// Like [`translate`], for a simulated server that may already have roles.
pub fn translate_for_simulator(script: &str, setup: &[String], server: ServerRoles) -> Translation {
    translate_setup(script, setup, server, Target::Other)
}

/// Like [`translate`], for a real server that may already have roles.
pub fn translate_on(script: &str, setup: &[String], server: ServerRoles) -> Translation {
    let target = if server.is_shared {
        Target::Other
    } else {
        Target::TemporaryServer
    };
    translate_setup(script, setup, server, target)
}

fn translate_setup(
    script: &str,
    setup: &[String],
    server: ServerRoles,
    target: Target,
) -> Translation {
    let setup = setup
        .iter()
        .filter_map(|script| cluster::reduce(script).ok());
    let setup = Vec::from_iter(setup);
    translate_one_database(script, |script| {
        translate_for_roles(script, &Roles::new(script, &setup, server), target)
    })
}

/// Translates a script that runs concurrently with other sessions, such as a migration. Unlike in a
/// setup, statements about unknown roles, such as `GRANT`, are kept, because they can take locks.
pub fn translate_concurrent(script: &str) -> Translation {
    translate_one_database(script, |script| {
        translate_for_roles(script, &Roles::default(), Target::Other)
    })
}

/// Returns the [omissions](Translation::omissions) of a script.
pub fn omissions(script: &str) -> Vec<String> {
    // A translation can be costly, and only a dump with one of these lines has omissions.
    let starts = ["\\connect ", "-- Statistics for Name: "];
    let may_omit = |line: &str| starts.iter().any(|start| line.starts_with(start));
    if !script.lines().any(may_omit) {
        return Vec::new();
    }
    translate_concurrent(script).omissions
}

/// Returns whether a script has the output of `pg_dump`.
pub fn is_dump(script: &str) -> bool {
    script.contains(dump::HEADING)
}

/// Calls `translate` with the script, from which the other databases of a cluster have been removed.
fn translate_one_database(
    script: &str,
    translate: impl FnOnce(&str) -> Translation,
) -> Translation {
    match cluster::reduce(script) {
        Ok(Cow::Borrowed(script)) => translate(script),
        Ok(Cow::Owned(reduced)) => {
            let mut translation = translate(&reduced);
            translation.omissions.push(cluster::OMISSION.to_owned());
            translation
        }
        Err(problem) => Translation {
            problems: vec![problem],
            ..Translation::default()
        },
    }
}

fn translate_for_roles(script: &str, roles: &Roles, target: Target) -> Translation {
    let is_dump = is_dump(script);
    let connects = script.lines().any(|line| line.starts_with("\\connect "));
    let mut dump = Dump::default();
    let mut out = Translation::default();
    out.replace(0..0, &roles.definitions());
    let mut database = None;
    let mut at = 0;
    loop {
        let start = skip_trivia(script, at);
        out.sql.push_str(&script[at..start]);
        dump.read_comments(&script[at..start]);
        let rest = &script[start..];
        if rest.is_empty() {
            out.omissions = dump.omissions;
            return out;
        }
        if rest.starts_with('\\') {
            let line = rest.lines().next().unwrap_or(rest);
            if let Err(feature) = meta_command(line, &mut database, roles) {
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
        let adapted = is_dump.then(|| dump.adapt(statement, &words, roles, target));
        if let Some(sql) = adapted.flatten() {
            out.replace(start..at, &sql);
        } else if starts_with(&words, &["copy"]) && after(&words, &["from", "stdin"]).is_some() {
            // The data begins on the next line, and psql runs the rest of this one afterwards.
            let line = script[at..].lines().next().unwrap_or_default();
            if !statements(line, Dialect::Postgres).is_empty() {
                let feature = "a second statement on the line of COPY";
                out.problems.push(DbError::unsupported(feature, Some(at)));
            }
            let (rows, length) = copy_data(&script[at..]);
            at += length;
            let from = out.sql.len();
            match copy_as_insert(statement, &words, rows.as_deref(), is_dump) {
                Ok(insert) => out.sql.push_str(&insert),
                Err(problem) => out.problems.push(problem.at(start)),
            }
            out.replaced.push((from..out.sql.len(), start..at));
        } else if (connects && defines_database(&words)) || roles.omits(&words) {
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

/// Returns whether a statement creates, drops or describes a database, or gives privileges on one.
fn defines_database(words: &[Word]) -> bool {
    let is = |prefix: &[&str]| starts_with(words, prefix);
    is(&["create", "database"])
        || is(&["drop", "database"])
        || is(&["comment", "on", "database"])
        || ((is(&["grant"]) || is(&["revoke"])) && after(words, &["on", "database"]).is_some())
}

/// Checks that a line with a `psql` meta-command, such as `\echo`, can be removed without changing what
/// the script does to the database. `database` remembers the argument of the first `\connect`, because
/// connecting to a second database is an error.
fn meta_command<'s>(
    line: &'s str,
    database: &mut Option<&'s str>,
    roles: &Roles,
) -> Result<(), String> {
    let (command, argument) = line.split_once(' ').unwrap_or((line, ""));
    let arguments = words(argument);
    // The second argument of `\connect` is a user, who would own the objects that follow.
    let user = argument.split_whitespace().nth(1);
    let changes_user = !argument.starts_with("-reuse-previous")
        && user.is_some_and(|user| roles.is_ours(user.trim_matches(['"', ';'])));
    match command {
        "\\restrict" | "\\unrestrict" | "\\echo" | "\\encoding" | "\\timing" => Ok(()),
        "\\set" if argument.starts_with("ON_ERROR_STOP") => Ok(()),
        "\\connect" | "\\c" if changes_user => Err("a setup that connects as a user".to_owned()),
        "\\connect" | "\\c" if *database.get_or_insert(argument) == argument => Ok(()),
        "\\connect" | "\\c" => Err("a setup that connects to several databases".to_owned()),
        _ => Err(format!("the psql meta-command {command}")),
    }?;
    // A backslash begins another meta-command, or returns to SQL.
    if arguments
        .iter()
        .any(|word| !word.is_quoted && word.text == "\\")
    {
        return Err(format!("a second command on the line of {command}"));
    }
    Ok(())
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

    /// Returns the translation of a dump, with single spaces between its words.
    fn translate_dump(statements: &str, server: ServerRoles) -> String {
        let script = format!(
            "-- PostgreSQL database dump\n\
             SELECT pg_catalog.set_config('search_path', '', false);\n{statements}"
        );
        let translation = translate_on(&script, std::slice::from_ref(&script), server);
        assert_eq!(translation.problems, []);
        let sql = translation.sql.replace("-- PostgreSQL database dump", "");
        Vec::from_iter(sql.split_whitespace()).join(" ")
    }

    #[test]
    fn a_dump_drops_its_objects_only_if_they_exist() {
        let clean = "ALTER TABLE ONLY s.t DROP CONSTRAINT c; DROP MATERIALIZED VIEW \"S\".v; \
            DROP SCHEMA public; CREATE SCHEMA public; DROP TABLE later;";
        // The first two statements are those of `pg_dump --clean --if-exists`.
        let expected = "ALTER TABLE IF EXISTS ONLY s.t DROP CONSTRAINT IF EXISTS c; \
            DROP MATERIALIZED VIEW IF EXISTS \"S\".v; CREATE SCHEMA IF NOT EXISTS public; \
            DROP TABLE later;";
        assert_eq!(translate_dump(clean, ServerRoles::default()), expected);
    }

    #[test]
    fn a_temporary_server_suspends_foreign_keys_with_a_setting() {
        let data = "ALTER TABLE s.t DISABLE TRIGGER ALL; ALTER TABLE s.t ENABLE TRIGGER ALL;";
        let expected = "ALTER TABLE s.t DISABLE TRIGGER USER; SET session_replication_role = replica; \
            ALTER TABLE s.t ENABLE TRIGGER USER; RESET session_replication_role;";
        assert_eq!(translate_dump(data, ServerRoles::default()), expected);
    }

    #[test]
    fn the_roles_that_row_security_depends_on_are_created() {
        let kept = "ALTER TABLE t ENABLE ROW LEVEL SECURITY; ALTER VIEW v OWNER TO viewer; \
            CREATE POLICY p ON t TO web, \"A b\", postgres USING (true); GRANT ALL ON t TO old;";
        let dump = format!("ALTER TABLE t OWNER TO boss; {kept} GRANT ALL ON DATABASE d TO web;");
        let server = ServerRoles {
            existing: vec!["old".to_owned()],
            is_shared: false,
        };
        let created = r#"CREATE ROLE "A b"; CREATE ROLE "viewer"; CREATE ROLE "web";"#;
        assert_eq!(translate_dump(&dump, server), format!("{created} {kept}"));
    }

    #[test]
    fn a_shared_server_keeps_its_roles_as_they_are() {
        let kept = "CREATE POLICY p ON t TO web USING (true); GRANT ALL ON t TO web;";
        let dump = format!(
            "{kept} CREATE POLICY q ON t TO absent USING (true); GRANT pg_monitor TO web; \
             ALTER DATABASE other OWNER TO web;"
        );
        let server = ServerRoles {
            existing: vec!["web".to_owned()],
            is_shared: true,
        };
        assert_eq!(translate_dump(&dump, server), kept);
    }

    #[test]
    fn the_rest_of_a_line_is_never_dropped() {
        for (script, count) in [
            ("\\echo a \\\\ DROP INDEX i;", 1),
            ("\\timing on \\i other.sql", 1),
            ("\\echo 'a\\nb'", 0),
            ("COPY t FROM stdin; DROP INDEX i;\n1\n\\.\n", 1),
            ("COPY t FROM stdin; -- rows\n1\n\\.\n", 0),
            ("CREATE ROLE web;\n\\connect app web\n", 1),
        ] {
            let problems = translate(script, &[script.to_owned()]).problems;
            assert_eq!(problems.len(), count, "{script}");
        }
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
