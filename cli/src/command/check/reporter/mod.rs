//! The output formats of `rowlock check` and `rowlock run`.

mod ci;
mod human;
mod json;
mod reminder;

use rowlock_pipeline::Violation;
use rowlock_pipeline::report::{Case, CaseReport, Diagnostic, FileReport, ProblemKind, RunReport};
use rowlock_pipeline::run::{Failure, SelectedFile};

use crate::args::CheckFormat;
use crate::config;
use crate::exit::Exit;
use crate::output::Output;

/// Prints results as they arrive. Every format prints diagnostics to standard error.
pub(super) trait Reporter {
    /// Is called before the first case.
    fn start(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    /// Is called with a violation after which the check of its case continues.
    fn violation(
        &mut self,
        _file: &SelectedFile<'_>,
        _earlier: &[CaseReport],
        _case: &Case,
        _violation: &Violation,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// Is called before a confirmation and before fixes, with the arguments of [`case`](Self::case).
    fn finding(
        &mut self,
        _file: &SelectedFile<'_>,
        _earlier: &[CaseReport],
        _report: &CaseReport,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// Is called after each case. `earlier` holds the reports of the file's previous cases.
    fn case(
        &mut self,
        file: &SelectedFile<'_>,
        earlier: &[CaseReport],
        report: &CaseReport,
    ) -> Result<(), Failure>;

    /// Is called after the last case of a file, and for a file that could not be loaded.
    fn file(&mut self, report: &FileReport) -> Result<(), Failure>;

    /// Is called after the last file.
    fn finish(&mut self, report: &RunReport, exit: Exit) -> Result<(), Failure>;
}

/// Returns the reporter for `--format`.
pub(super) fn for_format<'a>(
    files: &[SelectedFile<'_>],
    config: &'a config::Check,
    output: &'a Output,
) -> Box<dyn Reporter + 'a> {
    let human = || human::Human::new(files, config, output);
    match config.report.format {
        CheckFormat::Human => Box::new(human()),
        CheckFormat::Json => Box::new(json::Json { config, output }),
        CheckFormat::Junit => Box::new(ci::Document::Junit.reporter(output)),
        CheckFormat::Sarif => Box::new(ci::Document::Sarif.reporter(output)),
        CheckFormat::Github => Box::new(ci::Github::new(human(), output)),
    }
}

/// Prints the problems of a case, except for those that an earlier case of its file had too.
fn print_problems(earlier: &[CaseReport], report: &CaseReport, output: &Output) {
    let problems = report.problems.iter();
    let new = problems.filter(|p| !earlier.iter().any(|case| case.problems.contains(p)));
    // The name of the file is left out if the file is not at fault, as when a server has stopped.
    let (external, in_file): (Vec<_>, Vec<_>) =
        new.partition(|p| p.kind == ProblemKind::Environment);
    print_diagnostics(in_file.iter().map(|problem| &problem.diagnostic), output);
    for problem in external {
        output.report_failure(&Failure::Environment(problem.diagnostic.title.clone()));
    }
}

fn print_diagnostics<'a>(diagnostics: impl IntoIterator<Item = &'a Diagnostic>, output: &Output) {
    output.report_failure(&Failure::Files(diagnostics.into_iter().cloned().collect()));
}
