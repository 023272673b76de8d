//! `rowlock accept`: adds the errors of an earlier scan to the baseline.

use std::path::PathBuf;

use rowlock_pipeline::baseline::Baseline;
use rowlock_pipeline::report::scan::Level;
use rowlock_pipeline::run::Failure;
use rowlock_pipeline::settings::Settings;

use crate::exit::Exit;
use crate::output::Output;
use crate::selection::Selection;

/// Accept the errors of the last scan, so that they no longer fail
///
/// Adds the errors to the baseline, a file that lists the findings that do not fail a scan. Commit
/// that file, and later scans fail only for new races. This command runs nothing: it reads the
/// report that the last scan saved in .rowlock/.
///
/// If you have decided that a race is harmless, you can instead put the comment `rowlock:
/// ignore[RULE] REASON` on its line. The report of each error shows that comment.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "rowlock accept [OPTIONS] [REPORT] [N]...",
    after_help = "\
Examples:
  rowlock accept                      all errors that failed the last scan
  rowlock accept 2 5                  only errors 2 and 5 of the last scan
  rowlock accept report-from-ci.json  the errors in a report that --format json wrote"
)]
pub(crate) struct Args {
    /// Numbers of the errors to accept, as listed at the end of the scan [default: all that fail].
    /// To use another scan than the last, also name the report that it wrote with `--format json`
    #[arg(value_name = "REPORT|N")]
    selection: Vec<PathBuf>,
    /// The baseline file to add them to [default: the setting `baseline` in pyproject.toml or
    /// rowlock.toml, or rowlock-baseline.txt]
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
}

/// Adds the selected errors. The baseline is not changed if an argument is wrong.
pub(crate) fn run(args: Args, output: &Output) -> Result<Exit, Failure> {
    let selection = Selection::new(&args.selection);
    if selection.has_note {
        let message = "the argument `note` selects the notes, which never fail a \
            scan and need not be accepted";
        return Err(Failure::Usage(message.to_owned()));
    }
    let (report, project) = selection.read()?;
    let findings: Result<Vec<_>, String> = match &selection.numbers[..] {
        [] => Ok(report
            .of_level(Level::Error)
            .filter(|found| found.fails)
            .collect()),
        numbers => numbers
            .iter()
            .map(|&n| selection.numbered(&report, n))
            .collect(),
    };
    let findings = findings.map_err(Failure::Usage)?;
    let mut entries = Vec::new();
    for finding in &findings {
        let own = finding.entries().map_err(Failure::Usage)?;
        entries.extend(own.into_iter().map(|entry| (entry, finding.file())));
    }
    if entries.is_empty() {
        output.line("The scan had no failing errors to accept")?;
        return Ok(Exit::Passed);
    }
    let named = args.baseline.or(Settings::read(&project)?.baseline);
    let path = named.unwrap_or_else(|| project.join(Baseline::FILE));
    let listed = Vec::from_iter(entries.iter().map(|(entry, _)| entry.clone()));
    let added = Baseline::update(&path, entries)?;
    output.baseline_update(&path, added, true)?;
    for other in report.of_level(Level::Error) {
        if let Some(number) = other.number
            && findings.iter().all(|found| found.number != other.number)
            && other.is_accepted_by(&listed)
        {
            let place = other
                .file()
                .map_or(String::new(), |file| format!(" in {file}"));
            output.line(&format!(
                "This also accepts error {number}{place}, which matches the same entry of the \
                 baseline. To accept only one source line, use a `rowlock: ignore` comment \
                 instead."
            ))?;
        }
    }
    Ok(Exit::Passed)
}
