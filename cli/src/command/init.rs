//! `rowlock init`: writes a first scenario for an existing schema.

use std::path::PathBuf;

use rowlock::init::{Created, InitOptions, JSON_SCHEMA_FILE, create_scenario};
use rowlock::report::text::shell_word;
use rowlock::run::Failure;
use rowlock::{DatabaseName, Isolation};

use crate::config::parse_resources;
use crate::exit::Exit;
use crate::output::Output;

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
    #[arg(long, value_name = "SQL")]
    step: Vec<String>,
    /// Statement that inserts initial rows (repeatable) [default: generated rows]
    #[arg(long, value_name = "SQL", requires = "step")]
    rows: Vec<String>,
    /// Query that must never return a row (repeatable)
    #[arg(long, value_name = "SQL", requires = "step")]
    never: Vec<String>,
    /// Query that must return no row once all processes have ended (repeatable)
    #[arg(long, value_name = "SQL", requires = "step")]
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
pub(crate) fn run(args: Args, output: &Output) -> Result<Exit, Failure> {
    let options = InitOptions {
        limits: parse_resources(&args.resources)?,
        schema: args.schema,
        output: args.output,
        database: args.database,
        step: args.step,
        rows: args.rows,
        never: args.never,
        at_end: args.at_end,
        count: args.count,
        isolation: args.isolation,
        table: args.table,
    };
    let Created { database, notes } = create_scenario(&options, &mut |path| {
        output.line(&format!("Saved the schema to {}.", path.display()))
    })?;
    let file = options.output.display().to_string();
    output.line(&format!(
        "Created {file} for {database}, with {JSON_SCHEMA_FILE} for completion in editors."
    ))?;
    for note in &notes {
        output.line(note)?;
    }
    output.line("\nFind a counterexample, confirm it on a real server, and write a report:\n")?;
    let file = shell_word(&file);
    output.line(&format!(
        "    rowlock check {file} --confirm --html report.html"
    ))?;
    Ok(Exit::Passed)
}
