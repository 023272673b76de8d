//! `rowlock show`: prints the findings of an earlier scan, or scenarios and their schedules.

use std::path::PathBuf;

use rowlock_pipeline::input::{self, InputFile, default_versions};
use rowlock_pipeline::report::scan::Level;
use rowlock_pipeline::report::show;
use rowlock_pipeline::run::Failure;

use crate::args;
use crate::exit::Exit;
use crate::output::Output;
use crate::selection::Selection;

/// Print a finding of the last scan in full, or a scenario or schedule file
///
/// For a finding, this prints its SQL statements, its test, and a command that repeats only that
/// race. For a scenario file, it prints the scenario and its pinned schedules, which are fixed
/// orders of its steps. A schedule file is one run that `--write-schedules` has saved. Nothing is
/// run.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  rowlock show 2                      finding 2 of the last scan
  rowlock show note                   its notes, such as the races in libraries
  rowlock show report-from-ci.json 2  finding 2 of a report that --format json wrote
  rowlock show job.toml
  rowlock show out/job.schedule")]
pub(crate) struct Args {
    /// Numbers of findings, as listed at the end of the scan, or `note` for the races that lie
    /// entirely in libraries. To use another scan than the last, also name its JSON report. Or,
    /// instead of all these, scenario files or schedule files
    #[arg(required = true, value_name = "N|FILE")]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    filter: args::CaseFilter,
    /// Show only the pinned schedule with this name (repeatable)
    #[arg(long, value_name = "NAME", help_heading = "Selection")]
    pinned: Vec<String>,
}

/// Prints the long form of each selected finding.
fn show_findings(selection: &Selection, output: &Output) -> Result<Exit, Failure> {
    let (report, _) = selection.read()?;
    let numbers = selection.numbers.iter();
    let mut findings = Vec::from_iter(numbers.map(|&n| selection.numbered(&report, n)));
    if selection.has_note {
        findings.extend(report.of_level(Level::Note).map(Ok));
        if report.of_level(Level::Note).next().is_none() {
            findings.push(Err("the scan had no note".to_owned()));
        }
    }
    let texts: Result<Vec<_>, String> = findings
        .into_iter()
        .map(|found| Ok(found?.text.as_str()))
        .collect();
    output.write(&texts.map_err(Failure::Usage)?.join("\n"))?;
    Ok(Exit::Passed)
}

/// Prints the selected findings, or every selected case.
pub(crate) fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let selection = Selection::new(&args.paths);
    if selection.has_note || !selection.numbers.is_empty() {
        if !args.pinned.is_empty() || args.filter != args::CaseFilter::default() {
            let message = "--isolation, --variant and --pinned apply only to scenario files, not \
                to the findings of a scan";
            return Err(Failure::Usage(message.to_owned()));
        }
        return show_findings(&selection, output);
    }
    let filter = args.filter.parse()?;
    let options = &output.render_options;
    for file in input::load_schedules(&args.paths, default_versions()?, &filter.isolations)? {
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
