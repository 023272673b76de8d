//! Determines the database for which a schema was written.

use std::path::Path;

use rowlock_model::sql_text::{follows_word, skip_quoted_or_comment};
use rowlock_scenarios::files::Project;

use crate::run::Source;
use crate::{DatabaseName, Dialect, ServerVersion};

/// Constructs that indicate a dialect, the most certain first. `DATETIME` comes last because it also
/// occurs as the name of a column.
const KEYWORDS: [(Dialect, &[&str]); 4] = [
    (
        Dialect::Sqlite,
        &["AUTOINCREMENT", "PRAGMA ", "WITHOUT ROWID"],
    ),
    (
        Dialect::MySql,
        &[
            "AUTO_INCREMENT",
            "ENGINE=",
            "UNSIGNED",
            "TINYINT",
            "LONGTEXT",
            "`",
        ],
    ),
    (
        Dialect::Postgres,
        &["SERIAL", "BIGSERIAL", "TIMESTAMPTZ", "JSONB", "CREATE TYPE"],
    ),
    (Dialect::MySql, &["DATETIME"]),
];

/// Returns the database that a dump or Prisma's lock file names, or else the one whose syntax the
/// files use. PostgreSQL is the default.
pub(super) fn database(path: &Path, files: &[Source]) -> DatabaseName {
    let dumped = files.iter().find_map(|file| dumped_from(&file.text));
    dumped.unwrap_or_else(|| {
        let dialect = prisma_provider(path).or_else(|| by_syntax(files));
        DatabaseName::Product(dialect.unwrap_or(Dialect::Postgres))
    })
}

/// Reads the version of the server from the header of a dump.
fn dumped_from(script: &str) -> Option<DatabaseName> {
    script.lines().take(20).find_map(|line| {
        let (dialect, release) = match line.strip_prefix("-- Dumped from database version") {
            Some(release) => (Dialect::Postgres, release),
            None => match line.strip_prefix("-- Server version")? {
                release if release.contains("MariaDB") => (Dialect::MariaDb, release),
                _ => return Some(DatabaseName::Product(Dialect::MySql)),
            },
        };
        let version = ServerVersion::from_release(dialect, release);
        Some(DatabaseName::new(dialect, version))
    })
}

fn prisma_provider(directory: &Path) -> Option<Dialect> {
    let file = directory.join("migration_lock.toml");
    let text = Project::of(directory).read_text(&file).ok()?;
    let lock: toml::Table = text.parse().ok()?;
    match lock.get("provider")?.as_str()? {
        "postgresql" => Some(Dialect::Postgres),
        other => other.parse().ok(),
    }
}

fn by_syntax(files: &[Source]) -> Option<Dialect> {
    let code: String = files.iter().map(|file| unquoted(&file.text)).collect();
    let occurs = |keyword: &&str| {
        code.match_indices(*keyword).any(|(at, _)| {
            let is_prefix = keyword.ends_with(char::is_alphabetic)
                && code[at + keyword.len()..]
                    .starts_with(|c: char| c.is_alphanumeric() || c == '_');
            !is_prefix && !follows_word(&code, at)
        })
    };
    let found = KEYWORDS.iter().find(|(_, words)| words.iter().any(occurs));
    found.map(|(dialect, _)| *dialect)
}

/// Returns a script in uppercase, without its comments, strings and double-quoted names.
fn unquoted(script: &str) -> String {
    let (mut code, mut at) = (String::new(), 0);
    while let Some(c) = script[at..].chars().next() {
        let end = skip_quoted_or_comment(script, at, Dialect::Postgres);
        code.push(end.map_or(c.to_ascii_uppercase(), |_| ' '));
        at = end.unwrap_or(at + c.len_utf8());
    }
    code + "\n"
}
