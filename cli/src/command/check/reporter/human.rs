//! `--format human`: results in the style of a test runner.

use rowlock_pipeline::Violation;
use rowlock_pipeline::report::detail::{self, Draft, Drawing};
use rowlock_pipeline::report::text::width;
use rowlock_pipeline::report::{Case, CaseReport, FileReport, RunReport, overview};
use rowlock_pipeline::run::{Failure, Origin};

use super::{Reporter, SelectedFile, print_diagnostics, print_problems};
use crate::config;
use crate::exit::Exit;
use crate::output::Output;

pub(super) struct Human<'a> {
    config: &'a config::Check,
    output: &'a Output,
    is_single_file: bool,
    /// Whether every case is shown. Otherwise each file has a line, and only the cases that did not
    /// succeed are shown.
    shows_cases: bool,
    path_width: usize,
    ends_with_empty_line: bool,
    /// The part of the current case's report that is already printed.
    printed: Option<Draft>,
}

impl<'a> Human<'a> {
    pub(super) fn new(
        files: &[SelectedFile<'_>],
        config: &'a config::Check,
        output: &'a Output,
    ) -> Human<'a> {
        let options = &output.render_options;
        let longest_path = files.iter().map(|file| width(file.path)).max();
        Human {
            config,
            output,
            is_single_file: files.len() == 1,
            shows_cases: files.len() == 1 || options.verbose || config.report.steps,
            path_width: longest_path.unwrap_or(0).min(options.width / 2),
            ends_with_empty_line: false,
            printed: None,
        }
    }

    fn write(&mut self, text: &str) -> Result<(), Failure> {
        self.ends_with_empty_line = text == "\n" || text.ends_with("\n\n");
        self.output.write(text)
    }

    fn start_paragraph(&mut self) -> Result<(), Failure> {
        if self.ends_with_empty_line {
            Ok(())
        } else {
            self.write("\n")
        }
    }

    /// Returns whether the counterexample of a case is of interest without `--steps`.
    fn wants_drawing(&self, report: &CaseReport) -> bool {
        self.is_single_file || !report.status().is_success()
    }

    fn draws_everything(&self) -> bool {
        self.config.report.steps || (self.is_single_file && self.output.render_options.verbose)
    }

    /// Prints what `draft` adds to the current case.
    fn write_draft(&mut self, draft: Draft) -> Result<(), Failure> {
        self.write(&draft.text_after(self.printed.as_ref()))?;
        self.printed = Some(draft);
        Ok(())
    }

    /// Chooses what to draw. A counterexample that several databases share is drawn once.
    fn drawing<'r>(&self, earlier: &'r [CaseReport], report: &CaseReport) -> Drawing<'r> {
        if self.draws_everything() {
            return Drawing::Everything;
        }
        if !self.wants_drawing(report) {
            return Drawing::Nothing;
        }
        let mut drawn = earlier.iter().filter(|other| self.wants_drawing(other));
        match drawn.find(|other| detail::has_same_steps(other, report)) {
            Some(other) => Drawing::SameAs(&other.case),
            None => Drawing::Counterexample,
        }
    }

    /// Prints the heading of a file before its first case, and returns the width of its labels.
    fn start_case(
        &mut self,
        file: &SelectedFile<'_>,
        earlier: &[CaseReport],
    ) -> Result<usize, Failure> {
        if earlier.is_empty() && self.printed.is_none() {
            let heading = match self.config.options.origin {
                Origin::Files => format!("{}: {}", file.path, file.title),
                _ => file.title.to_owned(),
            };
            self.start_paragraph()?;
            self.write(&(detail::heading(&heading, &self.output.render_options) + "\n"))?;
        }
        let labels = file.cases().map(|case| width(&case.label()));
        Ok(labels.max().unwrap_or(0))
    }

    fn write_case(
        &mut self,
        earlier: &[CaseReport],
        report: &CaseReport,
        label_width: usize,
    ) -> Result<(), Failure> {
        let drawing = self.drawing(earlier, report);
        let options = &self.output.render_options;
        self.write_draft(detail::final_draft(report, label_width, drawing, options))?;
        self.printed = None;
        print_problems(earlier, report, self.output);
        Ok(())
    }
}

impl Reporter for Human<'_> {
    /// Prints the header. It always includes the seed, so that the run can be reproduced.
    fn start(&mut self) -> Result<(), Failure> {
        let version = env!("CARGO_PKG_VERSION");
        let seed = self.config.seed;
        self.write(&format!("rowlock {version}, seed {seed}\n\n"))
    }

    fn violation(
        &mut self,
        file: &SelectedFile<'_>,
        earlier: &[CaseReport],
        case: &Case,
        violation: &Violation,
    ) -> Result<(), Failure> {
        if !self.shows_cases {
            return Ok(());
        }
        self.start_case(file, earlier)?;
        let options = &self.output.render_options;
        let is_whole = self.draws_everything();
        self.write_draft(detail::before_verdict(case, violation, is_whole, options))
    }

    fn finding(
        &mut self,
        file: &SelectedFile<'_>,
        earlier: &[CaseReport],
        report: &CaseReport,
    ) -> Result<(), Failure> {
        if !self.shows_cases {
            return Ok(());
        }
        let label_width = self.start_case(file, earlier)?;
        let drawing = self.drawing(earlier, report);
        let options = &self.output.render_options;
        self.write_draft(detail::before_fixes(report, label_width, drawing, options))
    }

    fn case(
        &mut self,
        file: &SelectedFile<'_>,
        earlier: &[CaseReport],
        report: &CaseReport,
    ) -> Result<(), Failure> {
        if !self.shows_cases {
            return Ok(());
        }
        let label_width = self.start_case(file, earlier)?;
        self.write_case(earlier, report, label_width)
    }

    fn file(&mut self, report: &FileReport) -> Result<(), Failure> {
        if self.shows_cases {
            if report.errors.is_empty() {
                return Ok(());
            }
            self.start_paragraph()?;
        }
        let line = overview::file_line(report, self.path_width, &self.output.render_options);
        self.write(&(line + "\n"))?;
        print_diagnostics(&report.errors, self.output);
        let cases = report.cases.iter().enumerate();
        for (at, case) in cases.filter(|(_, case)| !case.status().is_success()) {
            self.start_paragraph()?;
            self.write_case(&report.cases[..at], case, 0)?;
        }
        if report.status().is_success() {
            Ok(())
        } else {
            self.start_paragraph()
        }
    }

    fn finish(&mut self, report: &RunReport, _: Exit) -> Result<(), Failure> {
        let options = &self.output.render_options;
        self.start_paragraph()?;
        if !self.shows_cases {
            // The details of a failure can be far above the summary, so its line is repeated.
            let mut text = overview::failures(report, self.path_width, options);
            text.push_str(&overview::footnotes(report, options));
            self.write(&text)?;
        }
        self.write(&overview::summary(report, options))
    }
}
