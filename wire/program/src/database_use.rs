//! Recognizes a program whose only database is a SQLite file, although it is being checked on a server.

use std::fmt;
use std::io::Read;
use std::path::PathBuf;

/// How every SQLite database begins. See "Database File Format" in the SQLite manual.
const SQLITE_HEADER: [u8; 16] = *b"SQLite format 3\0";

/// The database that a program uses. The greatest value among its runs describes them all.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DatabaseUse {
    /// None, as far as is known.
    #[default]
    Unknown,
    /// It has not connected to Rowlock, and has opened this file.
    OnlySqlite(SqliteFile),
    /// It has connected to Rowlock, or Rowlock schedules its SQLite file.
    Connected,
}

/// The SQLite file of a program that has not connected to Rowlock. It is displayed as the predicate
/// of a sentence about the program.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SqliteFile(pub(crate) PathBuf);

impl SqliteFile {
    /// The advice for the user.
    pub const ADVICE: &str = "check it with `rowlock run --on sqlite`, or let it connect to the \
        PostgreSQL or MySQL database in DATABASE_URL, \
        which Rowlock provides; a pytest suite on SQLite can be scanned as it is, with \
        `pytest --rowlock-scan`";

    /// Returns the line that explains it in the output of a program that has failed.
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

/// Returns whether a file is a SQLite database, whatever its name.
pub(crate) fn is_sqlite(mut file: impl Read) -> bool {
    let mut header = [0; SQLITE_HEADER.len()];
    file.read_exact(&mut header).is_ok() && header == SQLITE_HEADER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_recognized_by_its_header() {
        assert!(is_sqlite(&b"SQLite format 3\0\x10\0"[..]));
        assert!(!is_sqlite(&b"SQLite format 3 is described here"[..]));
        assert!(!is_sqlite(&b""[..]));
    }
}
