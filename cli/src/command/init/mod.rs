//! `rowlock init`: writes a first scenario for an existing schema.

mod catalog;
mod detect;
mod draft;
mod dump;
mod rows;

use std::convert::Infallible;
use std::path::{Component, Path, PathBuf};

use rowlock::input::default_versions;
use rowlock::internals::engine;
use rowlock::internals::model::redact::mask;
use rowlock::internals::output::file::{self, Access};
use rowlock::internals::scenarios::scenario::json_schema;
use rowlock::internals::scenarios::setup::Setup;
use rowlock::run::{Failure, Scenario, Source};
use rowlock::{DatabaseName, ErrorClass, Isolation, input, supervise};

use crate::exit::Exit;
use crate::harnesses::simulator;
use crate::output::{Output, shell_word};
use draft::Draft;
use dump::Database;

/// The name of the JSON Schema, which is written next to the scenario.
const JSON_SCHEMA_FILE: &str = "rowlock.schema.json";

/// Write a scenario for an existing schema
///
/// With --step, the scenario runs your statements in several concurrent processes. Without, it
/// demonstrates a lost update on one of your tables. A database is only read, and no file is
/// overwritten.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  rowlock init migrations
  rowlock init postgres://localhost/shop --table product
  rowlock init schema.sql \\
      --step \"job: SELECT id FROM job WHERE state = 'ready' LIMIT 1\" \\
      --step \"UPDATE job SET state = 'running', runs = runs + 1 WHERE id = :job.id\" \\
      --never 'SELECT id FROM job WHERE runs > 1'")]
pub(crate) struct Args {
    /// SQL file, migrations directory, SQLite database, or database URL
    #[arg(value_name = "SCHEMA")]
    schema: String,
    /// Scenario file to create
    #[arg(short, long, value_name = "FILE", default_value = "scenario.toml")]
    output: PathBuf,
    /// Database, such as mysql or postgres:16 [default: detected from the schema]
    #[arg(long, value_name = "NAME")]
    database: Option<DatabaseName>,
    /// Statement that each process sends, as `SQL` or `NAME: SQL`; a later statement can use a
    /// result as `:NAME.column` (repeatable)
    #[arg(long, value_name = "SQL", value_parser = parse_sql)]
    step: Vec<String>,
    /// Statement that inserts initial rows (repeatable) [default: generated rows]
    #[arg(long, value_name = "SQL", value_parser = parse_sql, requires = "step")]
    rows: Vec<String>,
    /// Query that must never return a row (repeatable)
    #[arg(long, value_name = "SQL", value_parser = parse_sql, requires = "step")]
    never: Vec<String>,
    /// Query that must return no row once all processes have ended (repeatable)
    #[arg(long, value_name = "SQL", value_parser = parse_sql, requires = "step")]
    at_end: Vec<String>,
    /// Number of concurrent processes
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=16))]
    count: u8,
    /// Isolation level, such as 'repeatable read' [default: that of the database]
    #[arg(long, value_name = "LEVEL")]
    isolation: Option<Isolation>,
    /// Table for the demonstration without --step [default: one with a counter]
    #[arg(long, value_name = "NAME", conflicts_with = "step")]
    table: Option<String>,
    #[command(flatten, next_help_heading = "Limits for loading the schema")]
    resources: crate::args::Resources,
}

/// Writes the scenario and prints the command that checks it.
pub(crate) fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let limits = crate::config::parse_resources(&args.resources)?;
    refuse_existing(&args.output)?;
    let directory = args.output.parent().filter(|p| *p != Path::new(""));
    let directory = directory.unwrap_or(Path::new("."));
    let (path, product) = match Database::parse(&args.schema)? {
        Some(database) => {
            let path = args.output.with_extension("schema.sql");
            refuse_existing(&path)?;
            create(&path, &database.dump()?)?;
            output.line(&format!("Saved the schema to {}.", path.display()))?;
            (path, database.product())
        }
        None => (PathBuf::from(&args.schema), None),
    };
    let files = input::read_setup_files(&path)?;
    let database = (args.database.or(product)).unwrap_or_else(|| detect::database(&path, &files));
    let version = default_versions()?.resolve(database);
    let mut db = simulator(version);
    if let Some(setup) = Setup::from_files(&files, database.dialect())
        && let Err(error) = supervise::run(&limits, || {
            engine::setup::run(&mut db, &setup.text, &[setup.text.to_string()])
        })?
    {
        let mut problem = input::setup_diagnostic(&setup, error.position, &error);
        problem.help = Some(format!(
            "the schema was loaded as {database}; choose another with `--database`, or change the \
             statement and run `rowlock init {}`",
            path.display()
        ));
        output.report_failure(&Failure::Files(vec![problem]));
        return Ok(match error.class {
            ErrorClass::Unsupported => Exit::Inconclusive,
            _ => Exit::Usage,
        });
    }
    let draft = supervise::run(&limits, || match args.step.is_empty() {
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
    let file = args.output.display().to_string();
    output.line(&format!(
        "Created {file} for {database}, with {JSON_SCHEMA_FILE} for completion in editors."
    ))?;
    for note in &draft.notes {
        output.line(note)?;
    }
    output.line("\nFind a counterexample, confirm it on a real server, and write a report:\n")?;
    let file = shell_word(&file);
    output.line(&format!(
        "    rowlock check {file} --confirm --html report.html"
    ))?;
    Ok(Exit::Passed)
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
fn parse_sql(text: &str) -> Result<String, Infallible> {
    let first_word = text.split_whitespace().next().unwrap_or_default();
    if first_word.contains('=') || first_word.contains("://") {
        return Ok(mask(text));
    }
    // Every second piece is the content of a string literal.
    let pieces = text.split('\'').enumerate().map(|(at, piece)| {
        match at % 2 == 1 || piece.contains("://") {
            true => mask(piece),
            false => piece.to_owned(),
        }
    });
    Ok(pieces.collect::<Vec<_>>().join("'"))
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
