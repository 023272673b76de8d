//! Recognizes a program whose only database is a SQLite file, although it is being checked on a server.

use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How every SQLite database begins. See "Database File Format" in the SQLite manual.
const SQLITE_HEADER: [u8; 16] = *b"SQLite format 3\0";

/// The virtual time for which a program that has not connected may still be starting.
pub(crate) const START_UP_MAX: Duration = Duration::from_secs(60);

/// Which database a program has been seen to use. The variants are ordered so that the results of
/// several runs can be combined with `max`. For example, a program that connected in any run counts
/// as `Connected`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DatabaseUse {
    /// The program has not been seen to use any database.
    #[default]
    Unknown,
    /// The program has opened this SQLite file, but has only just started and may yet connect.
    SqliteAtStart(SqliteFile),
    /// The program has not connected to Rowlock's database server, and has opened this SQLite file.
    OnlySqlite(SqliteFile),
    /// The program has connected to Rowlock's database server, or Rowlock schedules its SQLite
    /// file.
    Connected,
}

impl DatabaseUse {
    /// Returns the SQLite file that the program uses instead of the server. A file that it has opened while it was
    /// starting shows nothing if the budget has run out, which may be all that has kept the program from connecting.
    pub fn sqlite_file(&self) -> Option<&SqliteFile> {
        match self {
            DatabaseUse::SqliteAtStart(_) if rowlock_model::work::is_exhausted() => None,
            DatabaseUse::SqliteAtStart(file) | DatabaseUse::OnlySqlite(file) => Some(file),
            DatabaseUse::Unknown | DatabaseUse::Connected => None,
        }
    }
}

/// The SQLite file that a program has opened instead of connecting to Rowlock's database server.
/// `Display` gives a phrase that follows the program's name, such as "uses the SQLite file
/// /app/db.sqlite3 instead of Rowlock's database server".
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SqliteFile(pub(crate) PathBuf);

impl SqliteFile {
    /// Tells the user how to check a program that uses its own SQLite file.
    pub const ADVICE: &str = "check it with `rowlock run --on sqlite`, or let it connect to the \
        PostgreSQL or MySQL database in DATABASE_URL, \
        which Rowlock provides; a pytest suite on SQLite can be scanned as it is, with \
        `pytest --rowlock-scan`";

    /// Returns the line that is added to the output of a failed program, to say that the program
    /// used this SQLite file and what to do about that.
    pub(crate) fn output_line(&self) -> String {
        format!("[The program {self}; {}]\n", SqliteFile::ADVICE)
    }
}

impl fmt::Display for SqliteFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "uses the SQLite file {} instead of Rowlock's database server",
            self.0.display()
        )
    }
}

/// Returns whether `path` is in a directory for caches, where a runtime such as Deno keeps databases of its own.
pub(crate) fn is_cache(path: &Path) -> bool {
    let named = ["XDG_CACHE_HOME", "DENO_DIR"].map(std::env::var_os);
    let usual = std::env::home_dir().map(|home| home.join(".cache"));
    let mut directories = named.into_iter().flatten().map(PathBuf::from).chain(usual);
    directories.any(|directory| directory.is_absolute() && path.starts_with(directory))
}

/// Returns whether a file is a SQLite database, whatever its name.
pub(crate) fn is_sqlite(mut file: impl Read) -> bool {
    let mut header = [0; SQLITE_HEADER.len()];
    file.read_exact(&mut header).is_ok() && header == SQLITE_HEADER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_that_the_budget_has_ended_does_not_show_the_database() {
        let file = SqliteFile("/app/.coverage".into());
        let starting = DatabaseUse::SqliteAtStart(file.clone());
        assert_eq!(starting.sqlite_file(), Some(&file));
        let _allowance = rowlock_model::work::Allowance::part(1);
        rowlock_model::work::charge(2);
        assert_eq!(starting.sqlite_file(), None);
        assert!(DatabaseUse::OnlySqlite(file).sqlite_file().is_some());
    }

    #[test]
    fn a_file_in_the_cache_of_the_user_is_not_the_database() {
        let home = std::env::home_dir().unwrap();
        assert!(is_cache(&home.join(".cache/deno/v8_code_cache_v2")));
        assert!(!is_cache(Path::new("/app/cache/db.sqlite3")));
    }

    #[test]
    fn a_database_is_recognized_by_its_header() {
        assert!(is_sqlite(&b"SQLite format 3\0\x10\0"[..]));
        assert!(!is_sqlite(&b"SQLite format 3 is described here"[..]));
        assert!(!is_sqlite(&b""[..]));
    }
}
