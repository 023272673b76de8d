//! The formats for CI services: `--format junit`, `--format sarif` and `--format github`.

use std::collections::BTreeMap;

use rowlock_pipeline::report::{
    CaseReport, FileReport, Palette, RenderOptions, RunReport, github, junit, overview, sarif,
};
use rowlock_pipeline::run::Failure;

use super::human::Human;
use super::{Reporter, SelectedFile, print_diagnostics, print_problems};
use crate::exit::Exit;
use crate::output::{Output, repository_path};

/// The formats that consist of one document.
#[derive(Clone, Copy)]
pub(super) enum Document {
    Junit,
    Sarif,
}

impl Document {
    pub(super) fn reporter(self, output: &Output) -> impl Reporter {
        AtEnd {
            document: self,
            inputs: BTreeMap::new(),
            output,
        }
    }
}

/// Prints a document at the end.
struct AtEnd<'a> {
    document: Document,
    /// The files that each check uses, by the path of its report.
    inputs: BTreeMap<String, Vec<String>>,
    output: &'a Output,
}

impl Reporter for AtEnd<'_> {
    fn case(
        &mut self,
        file: &SelectedFile<'_>,
        earlier: &[CaseReport],
        report: &CaseReport,
    ) -> Result<(), Failure> {
        if earlier.is_empty() {
            self.inputs.insert(file.path.to_owned(), file.inputs());
        }
        print_problems(earlier, report, self.output);
        Ok(())
    }

    fn file(&mut self, report: &FileReport) -> Result<(), Failure> {
        print_diagnostics(&report.errors, self.output);
        Ok(())
    }

    /// Also prints the summary to standard error, so that the log of a job explains its exit code.
    fn finish(&mut self, report: &RunReport, _: Exit) -> Result<(), Failure> {
        let version = env!("CARGO_PKG_VERSION");
        match self.document {
            Document::Junit => self.output.xml(&junit::render(report))?,
            Document::Sarif => {
                let log = sarif::render(report, version, &self.inputs, &repository_path);
                self.output.json(&log)?;
            }
        }
        let options = RenderOptions {
            palette: Palette::plain(),
            ..self.output.render_options
        };
        self.output
            .error_line(overview::summary(report, &options).trim_end());
        Ok(())
    }
}

/// Prints the human-readable report for the log of a job, and annotations after each file.
pub(super) struct Github<'a> {
    log: Human<'a>,
    output: &'a Output,
}

impl<'a> Github<'a> {
    pub(super) fn new(log: Human<'a>, output: &'a Output) -> Github<'a> {
        Github { log, output }
    }
}

impl Reporter for Github<'_> {
    fn start(&mut self) -> Result<(), Failure> {
        self.log.start()
    }

    fn case(
        &mut self,
        file: &SelectedFile<'_>,
        earlier: &[CaseReport],
        report: &CaseReport,
    ) -> Result<(), Failure> {
        self.log.case(file, earlier, report)
    }

    fn file(&mut self, report: &FileReport) -> Result<(), Failure> {
        self.log.file(report)?;
        for mut annotation in github::annotations(report) {
            annotation.file = annotation.file.as_deref().and_then(repository_path);
            self.output.annotation(&annotation)?;
        }
        Ok(())
    }

    fn finish(&mut self, report: &RunReport, exit: Exit) -> Result<(), Failure> {
        self.log.finish(report, exit)
    }
}
