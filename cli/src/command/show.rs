//! `rowlock show`: prints scenarios and their schedules in human-readable form.

use std::path::PathBuf;

use rowlock_pipeline::input::{self, InputFile, default_versions};
use rowlock_pipeline::report::show;
use rowlock_pipeline::run::Failure;

use crate::args;
use crate::exit::Exit;
use crate::output::Output;

/// Print a scenario or draw a schedule, without running it
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Schedule or scenario files
    #[arg(required = true, value_name = "FILE")]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    filter: args::CaseFilter,
    /// Show only pinned schedules with this name (repeatable)
    #[arg(long, value_name = "NAME", help_heading = "Selection")]
    pinned: Vec<String>,
}

/// Prints every selected case.
pub(crate) fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let filter = args.filter.parse()?;
    let options = &output.render_options;
    for file in input::load_schedules(&args.paths, default_versions()?)? {
        match file {
            InputFile::Scenario(scenario) => {
                output.write(&show::header(&scenario, options))?;
                for case in &scenario.cases {
                    if filter.includes(&case.variant, case.version, case.isolation) {
                        output.write(&show::case(case, &args.pinned, options))?;
                    }
                }
            }
            InputFile::Schedule(path, file, _) => {
                output.write(&show::schedule(&path, &file, options))?
            }
        }
    }
    Ok(Exit::Passed)
}
