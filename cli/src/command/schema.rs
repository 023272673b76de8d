//! `rowlock schema`: prints the JSON Schema of scenario files.

use rowlock_pipeline::run::{Failure, json_schema};

use crate::exit::Exit;
use crate::output::Output;

/// Print the JSON Schema of scenario files, for completion in editors
///
/// Save it to a file, and name that file in the first line of a scenario:
/// `#:schema ./rowlock.schema.json`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

/// Prints the schema.
pub(crate) fn run(output: &Output) -> Result<Exit, Failure> {
    output.write(&json_schema())?;
    Ok(Exit::Passed)
}
