//! Loads the script that creates the initial state, from SQL files and migrations directories.
//!
//! The supported layouts are described in `docs/schemas.md`.

mod migrations;
mod size;
mod undo;

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rowlock_model::psql_script::Translation;
use rowlock_model::sql_text::{Statement, TransactionControl};
use rowlock_model::{Dialect, mysql_script, psql_script, setup_script, sql_text};

use crate::files::{self, FileKind, Project};
use crate::source::{Source, Text};

/// The script that creates the initial state of a case, with the origin of each of its parts.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The whole script. If it includes files, it has the form of [`setup_script`].
    pub text: Arc<str>,
    /// Never empty, and ordered by `start`.
    parts: Arc<[Part]>,
}

#[derive(Clone, Debug)]
struct Part {
    /// The offset of `text` in the whole script.
    start: usize,
    source: Source,
    text: Text,
}

/// A file or a string that is to become a part of a [`Setup`].
pub(crate) struct Piece {
    /// The name in the heading that precedes the piece in the script.
    name: String,
    source: Source,
    text: Text,
}

impl Piece {
    /// Creates a piece from a whole file, which is named relative to `base`, so that the script does
    /// not depend on the working directory.
    pub(crate) fn file(file: &Source, base: &Path) -> Piece {
        let path = Path::new(&*file.path);
        let name = path.strip_prefix(base).unwrap_or(path).to_string_lossy();
        Piece {
            name: name.into_owned(),
            source: file.clone(),
            text: Text {
                text: file.text.clone(),
                span: 0..0,
                verbatim: Some(0),
            },
        }
    }

    /// Creates a piece from a string in `source`.
    pub(crate) fn inline(source: &Source, text: Text) -> Piece {
        Piece {
            name: "the setup".to_owned(),
            source: source.clone(),
            text,
        }
    }
}

/// The error for a setup file or a migrations directory that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {message}", path.display())]
pub struct LoadError {
    /// The file or directory.
    pub path: PathBuf,
    /// The reason.
    pub message: String,
}

impl LoadError {
    fn new(path: &Path, message: impl ToString) -> LoadError {
        LoadError {
            path: path.to_owned(),
            message: message.to_string(),
        }
    }
}

/// Returns whether a value of `setup` is a path, as opposed to the SQL itself. A path is one word
/// such as `migrations`, ends with `.sql`, or starts with `.` or `/`, as in `./old migrations`.
///
/// The answer does not depend on which files exist, so a mistyped path is reported as a missing file.
/// The crate `rowlock` and the Python package, which cannot call this function, have the same rule.
pub fn is_path(value: &str) -> bool {
    let starts_as_path = value.starts_with(['.', '/']) && !value.starts_with("/*");
    let is_name = !value.contains(char::is_whitespace) || files::has_extension(value, &["sql"]);
    let is_one_line = !value.is_empty() && !value.contains('\n');
    is_one_line && (starts_as_path || is_name && !value.contains(';'))
}

/// Reads a path that is the only part of its setup, as [`Loader::read`] does.
///
/// # Errors
/// Fails if that method does.
pub fn read(path: &Path, dialect: Dialect) -> Result<Vec<Source>, LoadError> {
    Loader::new(dialect).read(path)
}

/// Reads the parts of one setup in their order, since a migration can revert to what an earlier part has defined.
pub struct Loader(undo::Checker);

impl fmt::Debug for Loader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Loader").finish_non_exhaustive()
    }
}

impl Loader {
    /// Creates a loader for a setup that has no parts yet.
    pub fn new(dialect: Dialect) -> Loader {
        Loader(undo::Checker::new(dialect))
    }

    /// Reads an SQL file that the user has named, or the migrations in such a directory in the order in
    /// which they are applied. A migration's section that reverts it is omitted.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is not text, or if a directory has no migrations, has one
    /// that is not written in SQL, or does not determine their order. Also fails if a migration seems to revert itself.
    pub fn read(&mut self, path: &Path) -> Result<Vec<Source>, LoadError> {
        if path.is_dir() {
            return self.read_in(&Project::of(path), path);
        }
        self.single(script(path, files::read_named(path, FileKind::Sql))?)
    }

    /// Records a part that is given as SQL.
    pub fn note_sql(&mut self, sql: impl Into<Arc<str>>) {
        self.0.accept(Source::new("the setup", sql));
    }

    /// Like [`read`](Self::read), for a path that an input of `project` names.
    pub(crate) fn read_in(
        &mut self,
        project: &Project,
        path: &Path,
    ) -> Result<Vec<Source>, LoadError> {
        let read = |file: &Path| script(file, project.read(file, FileKind::Sql));
        if !path.is_dir() {
            return self.single(read(path)?);
        }
        let found = migrations::in_order(project, path)?;
        let files = found.files.iter().map(|file| read(file));
        let mut files = files.collect::<Result<Vec<Source>, LoadError>>()?;
        let is_same_version = |a: &Source, b: &Source| {
            migrations::is_same_version(Path::new(&*a.path), Path::new(&*b.path))
        };
        for version in files.chunk_by(is_same_version) {
            self.0.check(version)?;
        }
        if let Some(first) = files.first_mut() {
            first.skipped_files = found.skipped.map(Into::into);
        }
        Ok(files)
    }

    /// Accepts a file that the user has named. Unless it has a version, as a migration does, it may drop any
    /// of its objects, for example a trigger that the simulator lacks.
    fn single(&mut self, file: Source) -> Result<Vec<Source>, LoadError> {
        let files = vec![file];
        if migrations::version_of(Path::new(&*files[0].path)).is_some() {
            self.0.check(&files)?;
        } else {
            self.0.accept(files[0].clone());
        }
        Ok(files)
    }
}

fn script(file: &Path, text: std::io::Result<String>) -> Result<Source, LoadError> {
    let text = text.map_err(|error| LoadError::new(file, error))?;
    let text = migrations::up_section(&text);
    Ok(Source::new(file.display().to_string(), text))
}

/// Applies the commands of the database's command-line client in `script`, such as `DELIMITER`, and turns the data of
/// `COPY` into SQL. Also returns the position of each statement in the translation.
pub fn translate(script: &str, dialect: Dialect) -> (Translation, Vec<Range<usize>>) {
    let translation = match dialect {
        Dialect::Postgres => psql_script::translate_concurrent(script),
        Dialect::MySql | Dialect::MariaDb => {
            let script = mysql_script::translate(script);
            return (Translation::verbatim(&script.sql), script.statements);
        }
        Dialect::Sqlite => Translation::verbatim(script),
    };
    let ranges = sql_text::statements(&translation.sql, dialect);
    (translation, ranges)
}

impl Setup {
    /// Creates a setup from a string in `source`.
    pub fn inline(source: &Source, text: Text) -> Setup {
        Setup {
            text: text.text.clone(),
            parts: Arc::new([Part {
                start: 0,
                source: source.clone(),
                text,
            }]),
        }
    }

    /// Creates a setup that runs `files` in order. Returns `None` if there are none.
    pub fn from_files(files: &[Source], dialect: Dialect) -> Option<Setup> {
        let pieces = files.iter().map(|file| Piece::file(file, Path::new("")));
        Setup::join(pieces.collect(), dialect)
    }

    /// Creates a setup that runs `pieces` in order. Returns `None` if there are none.
    pub(crate) fn join(pieces: Vec<Piece>, dialect: Dialect) -> Option<Setup> {
        let mut script = String::new();
        let mut parts = Vec::new();
        for Piece { name, source, text } in pieces {
            script.push_str(&setup_script::heading(&name));
            let start = script.len();
            script.push_str(&text.text);
            if !script.ends_with('\n') {
                script.push('\n');
            }
            script.push_str(&terminator(&script[start..], dialect));
            parts.push(Part {
                start,
                source,
                text,
            });
        }
        (!parts.is_empty()).then(|| Setup {
            text: script.into(),
            parts: parts.into(),
        })
    }

    /// Returns the files that the script consists of.
    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        self.parts.iter().map(|part| &part.source)
    }

    /// Returns a sentence for each directory of migrations, which names the files in it that are not run.
    pub fn skipped_files(&self) -> impl Iterator<Item = &str> {
        self.sources()
            .filter_map(|source| source.skipped_files.as_deref())
    }

    /// Returns the clauses of the scope for the parts of a dump that describe its original database, and that
    /// do not apply to the database under test.
    pub fn omissions(&self, dialect: Dialect) -> Vec<String> {
        if dialect != Dialect::Postgres {
            return Vec::new();
        }
        psql_script::omissions(&self.text)
    }

    /// Maps a byte offset in the script to a file and a range in it. Without an offset, returns the
    /// last part.
    pub fn locate(&self, at: Option<usize>) -> (&Source, Range<usize>) {
        let mut parts = self.parts.iter();
        let part = parts.rfind(|part| at.is_none_or(|at| part.start <= at));
        let part = part.unwrap_or(&self.parts[0]);
        let Some(at) = at else {
            return (&part.source, part.text.span.clone());
        };
        // The offset can lie in the terminator, which is not part of the file.
        let text = &part.text.text;
        let at = text.floor_char_boundary(at.saturating_sub(part.start));
        let end = text.ceil_char_boundary(at + 1);
        (&part.source, part.text.locate(at..end))
    }
}

/// Returns the text that keeps the end of a file from affecting the next one.
fn terminator(file: &str, dialect: Dialect) -> String {
    let is_mysql = matches!(dialect, Dialect::MySql | Dialect::MariaDb);
    let mut terminator = String::new();
    if is_mysql && file.to_ascii_uppercase().contains("DELIMITER ") {
        terminator.push_str("DELIMITER ;\n");
    }
    // MySQL rejects an empty statement, so add a semicolon only if the file lacks one. A word after
    // the file is then not a statement of its own.
    let extended = format!("{file}{terminator}x");
    let extended = match dialect {
        Dialect::Postgres => psql_script::translate(&extended, &[]).sql,
        Dialect::MySql | Dialect::MariaDb => mysql_script::translate(&extended).sql,
        Dialect::Sqlite => extended,
    };
    let ranges = sql_text::statements(&extended, dialect).into_iter();
    let statements = Vec::from_iter(ranges.map(|range| &extended[range]));
    if statements.last() != Some(&"x") {
        terminator.push_str(";\n");
    }
    // A migration tool commits at the end of a file, so a file may end with `BEGIN`. Without a commit, the
    // rest of the setup would be rolled back when its session ends.
    if leaves_transaction_open(&statements, dialect) {
        terminator.push_str("COMMIT;\n");
    }
    terminator
}

fn leaves_transaction_open(statements: &[&str], dialect: Dialect) -> bool {
    /// A longer statement does not control a transaction, and may have many rows that are costly to read.
    const CONTROL_BYTES_MAX: usize = 1_000;
    let short = statements.iter().filter(|it| it.len() <= CONTROL_BYTES_MAX);
    let mut parsed = short.filter_map(|sql| Statement::parse(sql, dialect));
    let begins = |it: &Statement<'_>| it.transaction_control() == Some(TransactionControl::Begin);
    let last = parsed.rfind(|it| begins(it) || it.ends_transaction());
    last.is_some_and(|it| begins(&it))
}
