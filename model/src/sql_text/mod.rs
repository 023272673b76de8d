//! Reads SQL text without parsing it. Everything outside the simulators reads SQL through this
//! module.
//!
//! The functions find quoted tokens, comments and statement boundaries. [`Statement`] finds the
//! command of a statement, the tables that it writes, and its clauses.

mod isolation;
mod name;
mod pending;
mod statement;
#[cfg(test)]
mod statement_tests;
mod token;
mod verb;
mod write;

use std::ops::Range;

pub use isolation::LevelChoice;
pub use name::{TableName, fold, is_named};
pub use pending::PendingWrites;
pub use statement::Statement;
pub use token::{Token, tokenize, top_level};
pub use verb::{TransactionControl, Verb};
pub use write::Write;

use crate::Dialect;

/// If a string literal, quoted identifier, dollar quote or comment starts at byte `at`, returns the
/// offset just past its end. An unterminated token extends to the end of the text.
pub fn skip_quoted_or_comment(sql: &str, at: usize, dialect: Dialect) -> Option<usize> {
    let rest = &sql[at..];
    let mysql = matches!(dialect, Dialect::MySql | Dialect::MariaDb);
    let end = |length: usize| Some(at + length);
    match rest.as_bytes().first()? {
        b'\'' => {
            let escapes = mysql || (dialect == Dialect::Postgres && is_escape_string(sql, at));
            end(quoted_length(rest, b'\'', escapes))
        }
        b'"' => end(quoted_length(rest, b'"', mysql)),
        b'`' if dialect != Dialect::Postgres => end(quoted_length(rest, b'`', false)),
        b'[' if dialect == Dialect::Sqlite => end(rest.find(']').map_or(rest.len(), |i| i + 1)),
        b'$' if dialect == Dialect::Postgres && !follows_word(sql, at) => {
            let tag = dollar_tag(rest)?;
            end(rest[tag.len()..]
                .find(tag)
                .map_or(rest.len(), |i| i + 2 * tag.len()))
        }
        b'-' if rest.starts_with("--") && (!mysql || dashes_are_comment(rest)) => {
            end(line_length(rest))
        }
        b'#' if mysql => end(line_length(rest)),
        b'/' if rest.starts_with("/*") => end(comment_length(rest, dialect)),
        _ => None,
    }
}

/// Splits a script into statements. Each byte range starts at the first character that is not
/// whitespace or a comment, and ends before the semicolon. Empty statements are omitted.
///
/// A semicolon inside quotes, dollar quotes, comments or parentheses does not end a statement (as
/// in PostgreSQL's `psqlscan.l`). Neither does one between the `BEGIN` and
/// `END` of a stored program.
pub fn statements(sql: &str, dialect: Dialect) -> Vec<Range<usize>> {
    let found = scan(sql, dialect, usize::MAX).into_iter();
    found.map(|statement| statement.tokens).collect()
}

/// Splits a script like [`statements`], but keeps the comments around each statement and its
/// semicolon. A server's syntax error can depend on the semicolon.
pub fn statements_verbatim(sql: &str, dialect: Dialect) -> Vec<&str> {
    let found = scan(sql, dialect, usize::MAX).into_iter();
    found.map(|statement| sql[statement.whole].trim()).collect()
}

/// Returns the length of a script's first statement, including its semicolon.
pub(crate) fn first_statement(sql: &str, dialect: Dialect) -> usize {
    let found = scan(sql, dialect, 1);
    found.first().map_or(sql.len(), |first| first.whole.end)
}

/// The position of a statement in a script.
struct Extent {
    /// The byte range from the statement's first token to its last one before the semicolon.
    tokens: Range<usize>,
    /// The byte range from the end of the previous statement through this statement's semicolon.
    whole: Range<usize>,
}

/// Finds the first `limit` statements.
fn scan(sql: &str, dialect: Dialect, limit: usize) -> Vec<Extent> {
    let mut found = Vec::new();
    let mut boundary = 0;
    let mut start = None;
    let mut end = 0;
    let mut parentheses = 0usize;
    let mut body = ProgramTracker::default();
    let mut at = 0;
    while at < sql.len() && found.len() < limit {
        if !follows_word(sql, at) {
            match dialect {
                Dialect::Postgres => body.feed_postgres(&sql[at..]),
                _ => body.feed(&sql[at..]),
            }
        }
        if let Some(after) = skip_quoted_or_comment(sql, at, dialect) {
            if !is_comment(&sql[at..], dialect) {
                start.get_or_insert(at);
                end = after;
            }
            at = after;
            continue;
        }
        let c = sql[at..].chars().next().unwrap_or(' ');
        match c {
            '(' => parentheses += 1,
            ')' => parentheses = parentheses.saturating_sub(1),
            _ => {}
        }
        if c == ';' && parentheses == 0 && !body.is_open() {
            found.extend(start.take().map(|start| Extent {
                tokens: start..end,
                whole: boundary..at + 1,
            }));
            boundary = at + 1;
            body = ProgramTracker::default();
        } else if !c.is_whitespace() {
            start.get_or_insert(at);
            end = at + c.len_utf8();
        }
        at += c.len_utf8();
    }
    found.extend(start.map(|start| Extent {
        tokens: start..end,
        whole: boundary..sql.len(),
    }));
    found
}

/// Returns the leading word of `rest`, which may be empty.
fn word(rest: &str) -> &str {
    let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_');
    &rest[..end.unwrap_or(rest.len())]
}

/// Tracks whether the current statement creates a stored program and, if so, the block nesting
/// depth.
#[derive(Debug, Default)]
enum ProgramTracker {
    #[default]
    Begin,
    Create,
    Program(i32),
    Other,
}

impl ProgramTracker {
    fn is_open(&self) -> bool {
        matches!(self, ProgramTracker::Program(depth) if *depth > 0)
    }

    /// Updates the block nesting depth with the first word of `rest`, which is the remaining text
    /// of a PostgreSQL script. Only `BEGIN ATOMIC .. END` starts a stored program here, because
    /// every other function body is a quoted string.
    fn feed_postgres(&mut self, rest: &str) {
        let first = word(rest);
        let is = |keyword: &str| first.eq_ignore_ascii_case(keyword);
        match self {
            ProgramTracker::Program(depth) if is("CASE") => *depth += 1,
            ProgramTracker::Program(depth) if is("END") => *depth -= 1,
            _ if is("BEGIN") && word(rest[5..].trim_start()).eq_ignore_ascii_case("ATOMIC") => {
                *self = ProgramTracker::Program(1);
            }
            _ => {}
        }
    }

    /// Examines the first word of `rest`, which is the remaining text of the script, to track
    /// whether the statement creates a stored program, and how many `BEGIN` and `CASE` blocks are
    /// open.
    fn feed(&mut self, rest: &str) {
        let is = |word: &str, words: &[&str]| words.iter().any(|w| w.eq_ignore_ascii_case(word));
        let first_word = word(rest);
        match self {
            _ if first_word.is_empty() => {}
            ProgramTracker::Begin if is(first_word, &["CREATE"]) => *self = ProgramTracker::Create,
            ProgramTracker::Begin => *self = ProgramTracker::Other,
            ProgramTracker::Create
                if is(first_word, &["PROCEDURE", "FUNCTION", "TRIGGER", "EVENT"]) =>
            {
                *self = ProgramTracker::Program(0);
            }
            ProgramTracker::Create if is(first_word, &["TABLE", "VIEW", "INDEX"]) => {
                *self = ProgramTracker::Other
            }
            ProgramTracker::Program(depth) if is(first_word, &["BEGIN", "CASE"]) => *depth += 1,
            ProgramTracker::Program(depth) if is(first_word, &["END"]) => {
                // `IF` and loops did not increase the depth, so their `END` must not decrease it.
                // They are inside a `BEGIN` block, which already keeps their semicolons from ending
                // the statement.
                match word(rest[first_word.len()..].trim_start()) {
                    next if is(next, &["IF", "LOOP", "WHILE", "REPEAT"]) => {}
                    // Subtract two, because the following `CASE` increments the depth again.
                    next if is(next, &["CASE"]) => *depth -= 2,
                    // Outside a block, `end` is a column name.
                    _ => *depth = (*depth - 1).max(0),
                }
            }
            ProgramTracker::Create | ProgramTracker::Program(_) | ProgramTracker::Other => {}
        }
    }
}

/// Returns whether `rest` starts with a comment whose content MySQL or MariaDB may execute.
pub(crate) fn is_executable_comment(rest: &str) -> bool {
    rest.starts_with("/*!") || rest.starts_with("/*M!")
}

fn is_comment(rest: &str, dialect: Dialect) -> bool {
    if matches!(dialect, Dialect::MySql | Dialect::MariaDb) && is_executable_comment(rest) {
        return false;
    }
    rest.starts_with("--")
        || rest.starts_with("/*")
        || (rest.starts_with('#') && dialect != Dialect::Postgres)
}

fn line_length(rest: &str) -> usize {
    rest.find('\n').unwrap_or(rest.len())
}

/// Returns whether `--` starts a MySQL comment, which requires whitespace, a control character or
/// the end of the text after it.
fn dashes_are_comment(rest: &str) -> bool {
    rest[2..]
        .chars()
        .next()
        .is_none_or(|c| c.is_whitespace() || c.is_control())
}

/// Returns the length of a block comment. Comments nest only in PostgreSQL.
fn comment_length(rest: &str, dialect: Dialect) -> usize {
    if dialect != Dialect::Postgres {
        return rest[2..].find("*/").map_or(rest.len(), |i| i + 4);
    }
    let bytes = rest.as_bytes();
    let mut at = 0;
    let mut depth = 0usize;
    while at + 1 < bytes.len() {
        match &bytes[at..at + 2] {
            b"/*" => depth += 1,
            b"*/" => depth -= 1,
            _ => {
                at += 1;
                continue;
            }
        }
        at += 2;
        if depth == 0 {
            return at;
        }
    }
    rest.len()
}

/// Returns the length of a quoted token. A doubled quote does not end it.
fn quoted_length(rest: &str, quote: u8, escapes: bool) -> usize {
    let bytes = rest.as_bytes();
    let mut at = 1;
    while at < bytes.len() {
        if (bytes[at] == b'\\' && escapes) || bytes[at..].starts_with(&[quote, quote]) {
            at += 1;
        } else if bytes[at] == quote {
            return at + 1;
        }
        at += 1;
    }
    rest.len()
}

/// Returns the contents of a token in `quote` characters, with each doubled quote reduced to one.
/// Backslash escapes are kept.
pub fn unquote(token: &str, quote: char) -> String {
    let inner = token.strip_prefix(quote).unwrap_or(token);
    let inner = inner.strip_suffix(quote).unwrap_or(inner);
    inner.replace(&format!("{quote}{quote}"), &quote.to_string())
}

/// Returns whether the quote at `at` starts an escape string, that is, follows a standalone `E`.
fn is_escape_string(sql: &str, at: usize) -> bool {
    let before = &sql[..at];
    before.ends_with(['e', 'E']) && !follows_word(sql, at - 1)
}

/// Returns the keywords, unquoted names and numbers of a statement, without those in comments and
/// quotes. A qualified name is one word.
pub fn words(sql: &str, dialect: Dialect) -> impl Iterator<Item = &str> {
    tokens(sql, dialect).filter(|token| token.starts_with(is_in_word))
}

/// Returns whether one of the [`words`] of a statement is the name of a function that reads the clock in
/// some dialect, or that of the binding `:now`.
pub fn names_clock(word: &str) -> bool {
    const NAMES: [&str; 13] = [
        "clock_timestamp",
        "curdate",
        "current_date",
        "current_timestamp",
        "datetime",
        "localtimestamp",
        "now",
        "statement_timestamp",
        "sysdate",
        "transaction_timestamp",
        "unix_timestamp",
        "unixepoch",
        "utc_timestamp",
    ];
    let name = word.rsplit_once('.').map_or(word, |(_, name)| name);
    NAMES.iter().any(|known| name.eq_ignore_ascii_case(known))
}

/// Returns the keywords and names of a statement, joined by spaces, so that statements which differ
/// only in their values give the same result. Constants are omitted. So are names that contain a
/// digit, because programs generate such names for savepoints, cursors and prepared statements.
pub fn shape(sql: &str, dialect: Dialect) -> String {
    let quote = if dialect == Dialect::Postgres {
        '"'
    } else {
        '`'
    };
    let mut words = Vec::new();
    for token in tokens(sql, dialect) {
        if token.starts_with(quote) {
            words.push(token);
        } else if token.starts_with(is_in_word) {
            // Split a qualified name such as `t1.balance`, so that dropping the generated alias
            // `t1` below keeps `balance`.
            words.extend(token.split('.'));
        }
    }
    words.retain(|word| !word.is_empty() && !word.contains(|c: char| c.is_ascii_digit()));
    words.join(" ")
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '.')
}

/// Splits a statement into its [`words`], its comments and quoted parts with their delimiters, and
/// the single characters between those.
pub fn tokens(sql: &str, dialect: Dialect) -> impl Iterator<Item = &str> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let start = at;
        let rest = &sql[at..];
        let first = rest.chars().next()?;
        at = if is_in_word(first) {
            at + rest.find(|c| !is_in_word(c)).unwrap_or(rest.len())
        } else {
            skip_quoted_or_comment(sql, at, dialect).unwrap_or(at + first.len_utf8())
        };
        Some(&sql[start..at])
    })
}

/// Returns whether the byte at `at` directly follows a word.
pub fn follows_word(sql: &str, at: usize) -> bool {
    sql[..at]
        .chars()
        .next_back()
        .is_some_and(|c| c.is_alphanumeric() || c == '_' || c == '$')
}

/// Returns the leading `$$` or `$tag$` delimiter, if there is one.
fn dollar_tag(rest: &str) -> Option<&str> {
    let name_end = rest[1..].find('$')? + 1;
    let name = &rest[1..name_end];
    let valid = name.chars().all(|c| c.is_alphanumeric() || c == '_')
        && !name.starts_with(|c: char| c.is_ascii_digit());
    valid.then(|| &rest[..=name_end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(sql: &str, dialect: Dialect) -> Vec<&str> {
        statements(sql, dialect)
            .into_iter()
            .map(|range| &sql[range])
            .collect()
    }

    #[test]
    fn words_exclude_comments_and_quotes() {
        let sql = "/* to */ SET app.é='a b' -- and chain\n\"x\" $$y$$ TO 1";
        let found: Vec<_> = words(sql, Dialect::Postgres).collect();
        assert_eq!(found, ["SET", "app.é", "TO", "1"]);
    }

    #[test]
    fn a_doubled_quote_does_not_end_a_token() {
        let pg = Dialect::Postgres;
        assert_eq!(skip_quoted_or_comment("'a''b' 'c'", 0, pg), Some(6));
        assert_eq!(skip_quoted_or_comment("'' ''", 0, pg), Some(2));
        assert_eq!(skip_quoted_or_comment("'''' a", 0, pg), Some(4));
        assert_eq!(
            skip_quoted_or_comment("`a``b` c", 0, Dialect::MySql),
            Some(6)
        );
        // The rest of an escape string has escapes too.
        assert_eq!(split(r"E'a''\';' ; b", pg), [r"E'a''\';'", "b"]);
        assert_eq!(unquote("'''a'''", '\''), "'a'");
    }

    #[test]
    fn ignores_quoted_and_nested_semicolons() {
        let pg = Dialect::Postgres;
        assert_eq!(split("a ; b;", pg), ["a", "b"]);
        assert_eq!(split("'a;''b;' ; c", pg), ["'a;''b;'", "c"]);
        assert_eq!(split("$$a;$$; $x$;$$;$x$", pg), ["$$a;$$", "$x$;$$;$x$"]);
        assert_eq!(split("/* a /* ; */ ; */ b -- ;\n; c", pg), ["b", "c"]);
        assert_eq!(split(r"E'\';' ; b", pg), [r"E'\';'", "b"]);
        assert_eq!(split(r"'\' ; b", pg), [r"'\'", "b"]);
        assert_eq!(split("f(a;b);c", pg), ["f(a;b)", "c"]);
        assert_eq!(split(";; ; -- nothing", pg), Vec::<&str>::new());
        assert_eq!(split("a$1;b", pg), ["a$1", "b"]);
    }

    #[test]
    fn each_database_has_its_own_quotes_and_comments() {
        assert_eq!(split(r"'\';' ; b", Dialect::MySql), [r"'\';'", "b"]);
        assert_eq!(split("a # ;\n; `;`", Dialect::MySql), ["a", "`;`"]);
        assert_eq!(split("1--;1", Dialect::MySql), ["1--", "1"]);
        assert_eq!(split("[;] ; b", Dialect::Sqlite), ["[;]", "b"]);
        assert_eq!(split("/* /* ; */ a; */", Dialect::Sqlite), ["a", "*/"]);
    }

    #[test]
    fn scripts_split_outside_quotes_and_triggers() {
        let script = "INSERT INTO t VALUES ('a;b'); -- c;\n\
            CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE t SET x = 1; END; ;SELECT 1";
        assert_eq!(
            statements_verbatim(script, Dialect::Sqlite),
            [
                "INSERT INTO t VALUES ('a;b');",
                "-- c;\nCREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE t SET x = 1; END;",
                "SELECT 1",
            ]
        );
    }

    #[test]
    fn verbatim_statements_keep_comments_and_semicolons() {
        let sql = " a /* b */ ; -- c;\n d; /* e */ ; f -- g";
        let expected = ["a /* b */ ;", "-- c;\n d;", "f -- g"];
        assert_eq!(statements_verbatim(sql, Dialect::Sqlite), expected);
        assert_eq!(split(sql, Dialect::Sqlite), ["a", "d", "f"]);
    }

    #[test]
    fn a_column_named_end_before_the_body_closes_no_block() {
        let trigger = "CREATE TRIGGER a AFTER UPDATE OF end ON t BEGIN SELECT 1; END";
        let sql = format!("{trigger}; SELECT 2");
        assert_eq!(split(&sql, Dialect::Sqlite), [trigger, "SELECT 2"]);
    }

    #[test]
    fn the_body_of_a_program_is_one_statement() {
        let trigger = "CREATE TRIGGER a AFTER INSERT ON t BEGIN DELETE FROM u; SELECT 1; END";
        let sql = format!("{trigger}; begin; end");
        assert_eq!(split(&sql, Dialect::Sqlite), [trigger, "begin", "end"]);
        let procedure = "create procedure p() begin declare a int; if a then begin end; end if; \
                         case a when 1 then select case a when 1 then 2 end; end case; \
                         l: loop leave l; end loop l; end";
        let sql = format!("{procedure} ; select 1");
        assert_eq!(split(&sql, Dialect::MySql), [procedure, "select 1"]);
        let trigger = "create trigger t after insert on t for each row case new.a when 1 then \
                       set @a = 1; end case";
        let sql = format!("{trigger}; select 1");
        assert_eq!(split(&sql, Dialect::MySql), [trigger, "select 1"]);
        let short = "create procedure p() select 1";
        let sql = format!("{short}; select 2");
        assert_eq!(split(&sql, Dialect::MariaDb), [short, "select 2"]);
    }
}
