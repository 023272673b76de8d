//! Parses the keys that create the initial state: `setup_command`, `setup_file`, `setup` and
//! `setup_step`.

use std::path::Path;

use rowlock_model::Dialect;

use super::Launch;
use super::external::{command_line, setup_command};
use super::reader::{Reader, Table};
use crate::files::Project;
use crate::setup::{self, Loader, Piece, Setup};
use crate::source::{Source, Text};

/// The maximum size of the setup files of all cases together, in bytes.
const SETUP_BYTES_MAX: usize = 256 << 20;

/// A part of the setup that runs before [`Case::setup`](super::Case::setup).
#[derive(Clone, Debug)]
pub enum SetupStep {
    /// A program, such as an application's migrations.
    Program(Launch),
    /// The program that adds job 1 to a queue. It need not exit: the step also ends once the program has
    /// read the job's number and committed the job.
    Producer {
        /// How to start the program.
        launch: Launch,
        /// Whether the program gets the number as a line on its standard input. Otherwise the number
        /// is in its arguments.
        has_stdin: bool,
    },
    /// A script that a later program depends on.
    Script(Setup),
}

impl SetupStep {
    /// Returns how to start the step, if it is a program.
    pub fn program(&self) -> Option<&Launch> {
        match self {
            SetupStep::Program(launch) | SetupStep::Producer { launch, .. } => Some(launch),
            SetupStep::Script(_) => None,
        }
    }

    /// Returns the SQL of the step, if it is a script.
    pub fn script(&self) -> Option<&Setup> {
        match self {
            SetupStep::Program(_) | SetupStep::Producer { .. } => None,
            SetupStep::Script(script) => Some(script),
        }
    }
}

/// Reads the whole setup. Returns its steps up to the last program, and the script that follows them.
pub(super) fn read(
    table: &mut Table<'_>,
    database: Dialect,
    reader: &mut Reader,
) -> (Vec<SetupStep>, Option<Setup>) {
    let has_steps = table.has("setup_step");
    for key in ["setup_command", "setup_file", "setup"] {
        if has_steps && table.has(key) {
            let message = format!(
                "`{key}` cannot be combined with `setup_step`; move it into a `[[setup_step]]`"
            );
            reader.problem(table.key_span(key), message);
        }
    }
    let mut keys = ["setup_step", "setup_file"].into_iter();
    let span = table.key_span(keys.find(|key| table.has(key)).unwrap_or("setup"));
    let script = script(table, database, reader);
    let program = setup_command(table, reader);
    let tables = table.tables(reader, "setup_step", "a step of the setup");
    let (steps, script) = if has_steps {
        steps(tables, database, reader)
    } else {
        (Vec::from_iter(program.map(SetupStep::Program)), script)
    };
    for script in steps.iter().filter_map(SetupStep::script).chain(&script) {
        if let Err(message) = script.check_size(database) {
            reader.problem(span.clone(), message);
        }
    }
    (steps, script)
}

/// Reads the `[[setup_step]]` tables. Consecutive scripts and files become one script.
fn steps(
    tables: Vec<Table<'_>>,
    database: Dialect,
    reader: &mut Reader,
) -> (Vec<SetupStep>, Option<Setup>) {
    let source = reader.source.clone();
    let mut steps = Vec::new();
    let mut pieces = Vec::new();
    let loader = &mut Loader::new(database);
    for mut table in tables {
        let keys = ["sql", "file", "command"].into_iter();
        if keys.filter(|key| table.has(key)).count() != 1 {
            let message = "a step of the setup needs exactly one of `sql`, `file` and `command`";
            reader.problem(table.span.clone(), message);
        }
        let sql = table.text_for_database(reader, "sql", database);
        if let Some(sql) = sql {
            loader.note_sql(sql.text.clone());
            pieces.push(Piece::inline(&source, sql));
        }
        let files = read_files(&mut table, "file", database, loader, reader).unwrap_or_default();
        pieces.extend(
            files
                .iter()
                .map(|file| Piece::file(file, directory(&source))),
        );
        if let Some(line) = command_line(&mut table, "command", reader) {
            let script = Setup::join(std::mem::take(&mut pieces), database);
            steps.extend(script.map(SetupStep::Script));
            steps.push(SetupStep::Program(Launch::Command(line)));
        }
        table.finish(reader);
    }
    (steps, Setup::join(pieces, database))
}

/// Reads the files that `setup_file` names, and appends the SQL and the files of `setup`.
fn script(table: &mut Table<'_>, database: Dialect, reader: &mut Reader) -> Option<Setup> {
    let loader = &mut Loader::new(database);
    let files = read_files(table, "setup_file", database, loader, reader)?;
    let source = reader.source.clone();
    let values = values(table, "setup", database, reader);
    if let ([], [sql]) = (&files[..], &values[..])
        && !setup::is_path(&sql.text)
    {
        return Some(Setup::inline(&source, sql.clone()));
    }
    let piece = |file: &Source| Piece::file(file, directory(&source));
    let mut pieces = Vec::from_iter(files.iter().map(piece));
    for value in values {
        if setup::is_path(&value.text) {
            pieces.extend(read_paths(vec![value], loader, reader)?.iter().map(piece));
        } else {
            loader.note_sql(value.text.clone());
            pieces.push(Piece::inline(&source, value));
        }
    }
    Setup::join(pieces, database)
}

fn directory(source: &Source) -> &Path {
    Path::new(&*source.path).parent().unwrap_or(Path::new(""))
}

/// Reads the SQL files and the migrations directories that a key names. Returns `None` if they are too
/// large.
pub(super) fn read_files(
    table: &mut Table<'_>,
    key: &'static str,
    database: Dialect,
    loader: &mut Loader,
    reader: &mut Reader,
) -> Option<Vec<Source>> {
    read_paths(values(table, key, database, reader), loader, reader)
}

/// Reads a key that holds a string, a list of strings, or a string for each database.
fn values(
    table: &mut Table<'_>,
    key: &'static str,
    database: Dialect,
    reader: &mut Reader,
) -> Vec<Text> {
    if table.holds_list(key) {
        table.texts(reader, key).unwrap_or_default()
    } else {
        Vec::from_iter(table.text_for_database(reader, key, database))
    }
}

/// Reads files and migrations directories of the scenario's project. Returns `None` if they are too large.
fn read_paths(paths: Vec<Text>, loader: &mut Loader, reader: &mut Reader) -> Option<Vec<Source>> {
    let source = reader.source.clone();
    let base = directory(&source);
    let mut sources = Vec::new();
    for path in paths {
        let full = base.join(&*path.text);
        if reader.setup_bytes > SETUP_BYTES_MAX {
            let limit = SETUP_BYTES_MAX >> 20;
            let message = format!("the setup files of all cases together exceed {limit} MiB");
            reader.problem(path.span, message);
            return None;
        }
        match loader.read_in(&Project::of(Path::new(&*source.path)), &full) {
            Ok(found) => {
                reader.setup_bytes += found.iter().map(|file| file.text.len()).sum::<usize>();
                sources.extend(found);
            }
            Err(error) => reader.problem(path.span, error.to_string()),
        }
    }
    Some(sources)
}
