//! Writes a first scenario for an existing schema, as `rowlock init` does.

mod catalog;
mod detect;
mod draft;
pub(crate) mod dump;
mod rows;

use std::path::{Component, Path, PathBuf};

use rowlock_model::redact::{Secrets, mask};
use rowlock_scenarios::scenario::json_schema;
use rowlock_scenarios::setup::Setup;

use crate::database::direct;
use crate::input::default_versions;
use crate::output::file::{self, Access};
use crate::run::{Failure, Scenario, Source};
use crate::{DatabaseName, Isolation, Limits, input, supervise};
use draft::Draft;
use dump::Database;

/// The name of the JSON Schema, which is written next to the scenario.
pub const JSON_SCHEMA_FILE: &str = "rowlock.schema.json";

/// The schema, and what the scenario does with it.
#[derive(Clone)]
pub struct InitOptions {
    /// An SQL file, a migrations directory, an SQLite database or a database URL. A database is only
    /// read.
    pub schema: String,
    /// The scenario file to create.
    pub output: PathBuf,
    /// The database, or `None` to detect it from the schema.
    pub database: Option<DatabaseName>,
    /// The statements that each process sends, as `SQL` or `NAME: SQL`. Without any, the scenario
    /// demonstrates a lost update.
    pub step: Vec<String>,
    /// The statements that insert the initial rows. Without any, rows are generated.
    pub rows: Vec<String>,
    /// The queries that must never return a row.
    pub never: Vec<String>,
    /// The queries that must return no row once all processes have ended.
    pub at_end: Vec<String>,
    /// The number of concurrent processes.
    pub count: u8,
    /// The isolation level, or `None` for that of the database.
    pub isolation: Option<Isolation>,
    /// The table for the demonstration, or `None` for one with a counter.
    pub table: Option<String>,
    /// The limits for loading the schema.
    pub limits: Limits,
}

/// Omits the fields that can contain passwords.
impl std::fmt::Debug for InitOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut options = f.debug_struct("InitOptions");
        options
            .field("output", &self.output)
            .finish_non_exhaustive()
    }
}

/// Describes a scenario that has been written.
#[derive(Clone, Debug)]
pub struct Created {
    /// The database that it is for.
    pub database: DatabaseName,
    /// What the user should know about the choices that were made.
    pub notes: Vec<String>,
}

/// Writes the scenario, and [`JSON_SCHEMA_FILE`] next to it. If the schema is that of a database, it
/// is first saved to a file, whose path is passed to `on_dump`. No file is overwritten.
///
/// # Errors
/// Fails if a file exists or cannot be written, if the schema cannot be read or loaded, or if no
/// valid scenario results from the options.
pub fn create_scenario(
    options: &InitOptions,
    on_dump: &mut dyn FnMut(&Path) -> Result<(), Failure>,
) -> Result<Created, Failure> {
    let mut args = options.clone();
    for list in [
        &mut args.step,
        &mut args.rows,
        &mut args.never,
        &mut args.at_end,
    ] {
        list.iter_mut().for_each(|sql| *sql = mask_sql(sql));
    }
    let (args, limits) = (&args, &options.limits);
    refuse_existing(&args.output)?;
    let directory = args.output.parent().filter(|p| *p != Path::new(""));
    let directory = directory.unwrap_or(Path::new("."));
    let (path, product) = match Database::parse(&args.schema)? {
        Some(database) => {
            let path = args.output.with_extension("schema.sql");
            refuse_existing(&path)?;
            create(&path, &database.dump()?)?;
            on_dump(&path)?;
            (path, database.product())
        }
        None => (PathBuf::from(&args.schema), None),
    };
    let files = input::read_setup_files(&path)?;
    let database = (args.database.or(product)).unwrap_or_else(|| detect::database(&path, &files));
    let version = default_versions()?.resolve(database);
    let mut db = direct(version);
    if let Some(setup) = Setup::from_files(&files, database.dialect())
        && let Err(error) = supervise::run(limits, || {
            rowlock_engine::setup::run(&mut db, &setup.text, &[setup.text.to_string()])
        })?
    {
        let mut problem = input::setup_diagnostic(&setup, error.position, &error);
        problem.help = Some(format!(
            "the schema was loaded as {database}; choose another with `--database`, or change the \
             statement and run `rowlock init {}`",
            path.display()
        ));
        return Err(Failure::from_sql(problem, &error));
    }
    let draft = supervise::run(limits, || match args.step.is_empty() {
        true => Draft::lost_update(args, database, db),
        false => Ok(Draft::from_steps(args, database, db)),
    })??;
    let source = Source::new(args.output.display().to_string(), draft.render(args, None));
    Scenario::parse(source).map_err(|error| Failure::Files(input::diagnostics(&error)))?;

    file::create_directory(directory).map_err(|error| io_failure(directory, &error))?;
    let setup_file = relative_path(directory, &path).map_err(|error| io_failure(&path, &error))?;
    create(&args.output, &draft.render(args, Some(&setup_file)))?;
    let editor_schema = directory.join(JSON_SCHEMA_FILE);
    if editor_schema.symlink_metadata().is_err() {
        create(&editor_schema, &json_schema())?;
    }
    let notes = draft.notes;
    Ok(Created { database, notes })
}

fn refuse_existing(path: &Path) -> Result<(), Failure> {
    match path.symlink_metadata() {
        Ok(_) => Err(Failure::Usage(format!(
            "{} already exists; choose another name with --output",
            path.display()
        ))),
        Err(_) => Ok(()),
    }
}

/// Writes a file that must not exist yet. If its SQL contains a password, only the owner can read it.
fn create(path: &Path, text: &str) -> Result<(), Failure> {
    let access = match mask(text) == text {
        true => Access::Default,
        false => Access::Owner,
    };
    file::create(path, text.as_bytes(), access).map_err(|error| io_failure(path, &error))
}

/// Masks the passwords of the connection strings in a statement. A literal that is itself a
/// password remains, because the verdict can depend on its value.
fn mask_sql(text: &str) -> String {
    let mask = |text: &str| Secrets::none().mask(text);
    let first_word = text.split_whitespace().next().unwrap_or_default();
    if first_word.contains('=') || first_word.contains("://") {
        return mask(text);
    }
    // Every second piece is the content of a string literal.
    let pieces = text.split('\'').enumerate().map(|(at, piece)| {
        match at % 2 == 1 || piece.contains("://") {
            true => mask(piece),
            false => piece.to_owned(),
        }
    });
    pieces.collect::<Vec<_>>().join("'")
}

fn io_failure(path: &Path, error: &std::io::Error) -> Failure {
    Failure::Io(format!("{}: {error}", path.display()))
}

/// Returns the path that leads from `directory` to `target`.
fn relative_path(directory: &Path, target: &Path) -> std::io::Result<String> {
    let (from, to) = (directory.canonicalize()?, target.canonicalize()?);
    let pairs = from.components().zip(to.components());
    let common = pairs.take_while(|(a, b)| a == b).count();
    let up = from.components().skip(common).map(|_| Component::ParentDir);
    let path: PathBuf = up.chain(to.components().skip(common)).collect();
    Ok(match path.as_os_str().is_empty() {
        true => ".".to_owned(),
        false => path.display().to_string(),
    })
}
