//! Recognizes a program whose only database is a SQLite file, whose statements Rowlock cannot see.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// How every SQLite database begins. See "Database File Format" in the SQLite manual.
const SQLITE_HEADER: [u8; 16] = *b"SQLite format 3\0";

/// The database that a program uses. The greatest value among its runs describes them all.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DatabaseUse {
    /// None, as far as is known.
    #[default]
    Unknown,
    /// It has not connected to Rowlock, and has opened or been given this file.
    OnlySqlite(SqliteFile),
    /// It has connected to Rowlock.
    Connected,
}

/// The SQLite file of a program that has not connected to Rowlock. It is displayed as the predicate
/// of a sentence about the program.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SqliteFile(pub(crate) PathBuf);

impl SqliteFile {
    /// What the user can do about it.
    pub const ADVICE: &str = "let it connect to the PostgreSQL or MySQL database in DATABASE_URL, \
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
            "uses the SQLite file {} instead of Rowlock's database, which is not supported",
            self.0.display()
        )
    }
}

/// Returns the first of `paths` that leads to a SQLite database, whatever its name.
pub(crate) fn find_sqlite(paths: &[PathBuf]) -> Option<&PathBuf> {
    paths.iter().find(|path| is_sqlite(path))
}

fn is_sqlite(path: &Path) -> bool {
    // Opening or reading a pipe, a device or a file of `/proc`, whose size is 0, can have effects.
    let is_ordinary = path
        .metadata()
        .is_ok_and(|found| found.is_file() && found.len() > 0);
    if !is_ordinary {
        return false;
    }
    let mut header = [0; SQLITE_HEADER.len()];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut header));
    read.is_ok() && header == SQLITE_HEADER
}

/// Returns the paths that arguments, shell commands or URLs may name, such as `--db=shop.db`,
/// SQLAlchemy's `sqlite:///shop.db` and Prisma's `file:./shop.db`.
pub(crate) fn named_paths<'a>(
    texts: impl IntoIterator<Item = &'a String>,
    directory: &Path,
) -> Vec<PathBuf> {
    let is_separator = |c: char| c.is_whitespace() || "=?;'\"".contains(c);
    let mut paths = Vec::new();
    for word in texts.into_iter().flat_map(|text| text.split(is_separator)) {
        let path = word.rsplit_once(':').map_or(word, |(_scheme, path)| path);
        let path = path.strip_prefix("//").unwrap_or(path);
        // Libraries disagree on whether a third slash begins an absolute path.
        if word.contains(":///") {
            paths.push(directory.join(path.strip_prefix('/').unwrap_or(path)));
        }
        paths.push(directory.join(path));
    }
    paths
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_database_is_recognized_by_its_header() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["missing.db", ".", "text.db", "store"].map(|name| directory.path().join(name));
        fs::write(&paths[2], "SQLite format 3 is described here").unwrap();
        fs::write(&paths[3], SQLITE_HEADER).unwrap();
        assert_eq!(find_sqlite(&paths), Some(&paths[3]));
        assert_eq!(find_sqlite(&paths[..3]), None);
    }

    #[test]
    fn options_and_urls_name_paths() {
        for (text, expected) in [
            ("python app.py --db=shop.db", "app/shop.db"),
            ("URL='sqlite+aiosqlite:///shop.db' start", "app/shop.db"),
            ("sqlite:////var/shop.db", "/var/shop.db"),
            ("file:///var/shop.db", "/var/shop.db"),
            ("file:./shop.db?mode=rwc", "app/shop.db"),
        ] {
            let paths = named_paths([&text.to_owned()], Path::new("app"));
            assert!(paths.contains(&expected.into()), "{text}: {paths:?}");
        }
    }
}
