//! Keeps untrusted SQL from running programs and from reaching files outside a throwaway server.
//!
//! The server enforces this: PostgreSQL and MySQL through privileges, SQLite through an authorizer.
//! A few harmless statements need a privilege that would also allow an escape. Those are recognized
//! by their text and *delegated* to a routine that checks its arguments and runs with the privilege.
//! Text that is not recognized is sent as it is, so a mistake in the recognition grants nothing.
//!
//! | Server | What untrusted SQL cannot use |
//! | --- | --- |
//! | PostgreSQL | `COPY` with a file or a program, `pg_read_file`, `lo_import`, `lo_export`, `LOAD`, untrusted languages and extensions, subscriptions and `ALTER SYSTEM` |
//! | MySQL, MariaDB | `LOAD_FILE`, `LOAD DATA`, `INTO OUTFILE`, `DATA DIRECTORY`, plugins, the settings of log files, and another account as a `DEFINER` |
//! | SQLite | `ATTACH` of a file, `VACUUM INTO`, `load_extension`, `fts3_tokenizer`, and the pragmas that name a directory |
//!
//! The administrator of each server has a random password, and a temporary PgBouncer has no
//! administrator. An input cannot choose the user or the database of a connection, except that the
//! commands of a scan may create databases and use them while their requests are recorded. Where the
//! kernel has Landlock, it also keeps the server from writing outside its own directory, and from
//! using TCP on Linux 6.7 or later. The sandbox does not depend on that second line of defense.

pub(crate) mod mysql;
pub(crate) mod postgres;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};

use rowlock_model::{Dialect, sql_text};

/// Whether SQL on a throwaway server is restricted. It has no effect on a database given by a URL,
/// where SQL has the privileges of the URL's user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sandbox {
    /// SQL cannot run programs or access files outside the server's directory.
    #[default]
    On,
    /// SQL runs as the superuser. Use this only for files that you trust.
    Off,
}

/// A random credential of a server's administrator, which exists only in this process's memory.
pub(crate) struct Secret(String);

impl Secret {
    pub(crate) fn generate() -> io::Result<Secret> {
        let mut bytes = [0; 20];
        File::open("/dev/urandom")?.read_exact(&mut bytes)?;
        Ok(Secret(hex::encode_upper(bytes)))
    }

    /// Returns the secret as 40 hexadecimal digits.
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

static HAS_DENIED: AtomicBool = AtomicBool::new(false);

/// Returns whether any statement that this process has sent to a sandboxed server has failed for
/// lack of a privilege.
///
/// This lets the caller tell the user about the sandbox. The statement's own error cannot mention
/// the sandbox, because it is compared with expected results.
pub fn sandbox_has_denied() -> bool {
    HAS_DENIED.load(Ordering::Relaxed)
}

fn record_denial() {
    HAS_DENIED.store(true, Ordering::Relaxed);
}

/// Replaces each statement of `sql` for which `replacement` returns a text.
fn replace_statements(
    sql: &str,
    dialect: Dialect,
    replacement: impl Fn(&mut Cursor<'_>) -> Option<String>,
) -> Cow<'_, str> {
    let mut replaced = String::new();
    let mut copied = 0;
    for range in sql_text::statements(sql, dialect) {
        let mut cursor = Cursor {
            sql: &sql[range.clone()],
            at: 0,
            dialect,
        };
        if let Some(text) = replacement(&mut cursor) {
            replaced += &sql[copied..range.start];
            replaced += &text;
            copied = range.end;
        }
    }
    match copied {
        0 => Cow::Borrowed(sql),
        _ => Cow::Owned(replaced + &sql[copied..]),
    }
}

/// Iterates over the words, quoted texts and symbols of one statement.
#[derive(Clone)]
struct Cursor<'a> {
    sql: &'a str,
    /// The end of the last token.
    at: usize,
    dialect: Dialect,
}

impl Cursor<'_> {
    /// Consumes the tokens of `phrase`, which are separated by spaces, if they come next.
    fn eat(&mut self, phrase: &str) -> bool {
        let mut ahead = self.clone();
        let matches = phrase
            .split(' ')
            .all(|word| ahead.next().is_some_and(|t| t.eq_ignore_ascii_case(word)));
        if matches {
            *self = ahead;
        }
        matches
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let is_word = |c: char| c.is_alphanumeric() || c == '_';
        let mut start = self.at;
        loop {
            let rest = &self.sql[start..];
            let first = rest.chars().next()?;
            let (end, is_token) =
                match sql_text::skip_quoted_or_comment(self.sql, start, self.dialect) {
                    Some(end) => (end, !matches!(first, '-' | '/' | '#')),
                    None if is_word(first) => {
                        let length = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
                        (start + length, true)
                    }
                    None => (start + first.len_utf8(), !first.is_whitespace()),
                };
            if is_token {
                self.at = end;
                return Some(&self.sql[start..end]);
            }
            start = end;
        }
    }
}

/// Formats constant names as a list of SQL strings.
fn sql_list(names: &[&str]) -> String {
    format!("'{}'", names.join("', '"))
}
