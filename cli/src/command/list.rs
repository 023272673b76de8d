//! `rowlock list`: prints the cases of each scenario and their expected verdicts.

use std::path::PathBuf;

use rowlock::input;
use rowlock::input::CaseFilter;
use rowlock::internals::reports::style::paint;
use rowlock::run::{Failure, Scenario};

use crate::exit::Exit;
use crate::output::Output;

/// Lists every case of the scenarios in `paths`.
pub(crate) fn run(paths: &[PathBuf], output: &Output) -> Result<Exit, Failure> {
    let mut exit = Exit::Passed;
    for file in input::load_each_scenario(paths, &CaseFilter::default())? {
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
