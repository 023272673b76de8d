//! `rowlock locks`: lists the locks that statements take on a simulated server.

mod render;

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use rowlock_pipeline::input::{default_versions, read_setup_files, read_standard_input_sql};
use rowlock_pipeline::locks::{self, LockOptions};
use rowlock_pipeline::run::{Failure, Source};
use rowlock_pipeline::{DatabaseName, Dialect, Isolation, ServerVersion};

use crate::exit::Exit;
use crate::output::Output;

/// Show which locks a statement takes, and what they block
///
/// Runs the statements in one transaction on a simulated server, and lists the locks that it holds
/// before it commits. Row and gap locks depend on the data, so the setup should insert typical rows.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  rowlock locks --setup schema.sql 'ALTER TABLE job ADD COLUMN note text'
  rowlock locks --setup schema.sql --on sim:mysql 'DELETE FROM job WHERE id > 10'
  rowlock locks --setup migrations next.sql")]
pub(crate) struct Args {
    /// One or more statements, separated by semicolons; or a file with them, or - for standard input
    // A script may start with a comment.
    #[arg(value_name = "SQL", allow_hyphen_values = true)]
    sql: String,
    /// SQL that creates the initial state, as text or as the path of a file or a migrations directory
    /// (repeatable)
    #[arg(long, value_name = "PATH|SQL")]
    setup: Vec<PathBuf>,
    /// Statement that inserts initial rows, after --setup (repeatable)
    #[arg(long, value_name = "SQL")]
    rows: Vec<String>,
    /// Database to simulate: sim:postgres, sim:mysql, sim:mariadb or sim:sqlite, optionally with a
    /// version, such as sim:postgres:16
    #[arg(long, value_name = "DATABASE", default_value = "sim:postgres")]
    on: String,
    /// Isolation level, such as 'repeatable read' [default: that of the database]
    #[arg(long, value_name = "LEVEL")]
    isolation: Option<String>,
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "human")]
    format: Format,
    #[command(flatten, next_help_heading = "Limits")]
    resources: crate::args::Resources,
}

/// The values of `--format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Human-readable table
    Human,
    /// One JSON object
    Json,
}

/// Prints the locks.
pub(crate) fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let limits = crate::config::parse_resources(&args.resources)?;
    let version = parse_target(&args.on)?;
    // Ctrl-C must still end a wait for standard input.
    let sql = read_statements(&args.sql, version.dialect())?;
    crate::interrupt::install_handler();
    let options = LockOptions {
        version,
        setup: args.setup.clone(),
        rows: args.rows.clone(),
        isolation: parse_isolation(args.isolation.as_deref(), version.dialect())?,
        limits,
    };
    let found = locks::find(&sql, &options)?;
    let isolation = found.isolation;
    match args.format {
        Format::Human => output.write(&render::human(
            &found,
            version,
            isolation,
            &output.render_options,
        ))?,
        Format::Json => output.json(&render::json(&found, version, isolation))?,
    }
    Ok(Exit::Passed)
}

/// Returns the SQL that the argument is or names.
fn read_statements(argument: &str, dialect: Dialect) -> Result<Source, Failure> {
    if argument == "-" {
        return read_standard_input_sql();
    }
    let path = Path::new(argument);
    // A statement of one word, such as VACUUM, has neither character.
    let is_path = !argument.contains(char::is_whitespace) && argument.contains(['.', '/']);
    if !is_path && !path.exists() {
        return Ok(Source::new("statement", argument));
    }
    match <[Source; 1]>::try_from(read_setup_files(path, dialect)?) {
        Ok([file]) => Ok(file),
        Err(_) => Err(Failure::Usage(format!(
            "{argument} has several migrations; name one, and pass the earlier ones to --setup"
        ))),
    }
}

fn parse_target(on: &str) -> Result<ServerVersion, Failure> {
    let usage = |message: String| Failure::Usage(format!("--on: {message}"));
    // Anything else may be a URL with a password, which must not be printed.
    let Some(name) = on.strip_prefix("sim:").filter(|name| !name.contains('@')) else {
        let example = match on.parse::<DatabaseName>() {
            Ok(_) => on,
            Err(_) => "postgres",
        };
        return Err(usage(format!(
            "`locks` runs on a simulated database, such as sim:{example}"
        )));
    };
    let name = name.parse::<DatabaseName>();
    Ok(default_versions()?.resolve(name.map_err(|error| usage(error.to_string()))?))
}

fn parse_isolation(level: Option<&str>, dialect: Dialect) -> Result<Option<Isolation>, Failure> {
    let usage = |message: String| Failure::Usage(format!("--isolation: {message}"));
    let Some(level) = level else {
        return Ok(None);
    };
    match level.to_lowercase().parse::<Isolation>() {
        Ok(level) if dialect == Dialect::Sqlite && level != Isolation::Serializable => {
            Err(usage("SQLite's only level is serializable".to_owned()))
        }
        level => level.map(Some).map_err(|error| usage(error.to_string())),
    }
}
