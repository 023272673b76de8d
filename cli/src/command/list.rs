//! `rowlock list`: prints the cases of each scenario and their expected verdicts.

use std::path::PathBuf;

use rowlock_pipeline::input::{self, CaseFilter};
use rowlock_pipeline::report::text::paint;
use rowlock_pipeline::run::{Failure, Scenario};

use crate::exit::Exit;
use crate::output::Output;

/// List what scenario files check, and the results that they expect
///
/// Prints a line for each case, which is one combination of variant, database and isolation level.
/// Below a case are its pinned schedules: fixed orders of steps, with an expected result for each
/// step. Nothing is run.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Scenario files or directories
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
}

/// Lists every case of the scenarios.
pub(crate) fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let mut exit = Exit::Passed;
    for file in input::load_each_scenario(&args.paths, &CaseFilter::default())? {
        match file {
            Ok(scenario) => list(&scenario, output)?,
            Err(broken) => {
                output.report_failure(&Failure::Files(broken.errors));
                exit = Exit::Usage;
            }
        }
    }
    Ok(exit)
}

fn list(scenario: &Scenario, output: &Output) -> Result<(), Failure> {
    let palette = output.render_options.palette;
    output.line(&format!(
        "{}  {}",
        paint(palette.strong, &scenario.source.path),
        scenario.title
    ))?;
    for case in &scenario.cases {
        let variant = if case.variant.is_empty() {
            "-"
        } else {
            &*case.variant
        };
        let explored = if case.processes.is_empty() {
            "pinned schedules only".to_owned()
        } else {
            format!("expects `{}`", case.expect)
        };
        let key = case.key();
        output.line(&format!("  {variant:16}  {key:28}  {explored}"))?;
        for pinned in &case.pinned {
            let name = &pinned.name;
            output.line(&paint(palette.dim, &format!("  {:16}  pinned: {name}", "")))?;
        }
    }
    Ok(())
}
