//! `--format json`: one JSON object per line.

use rowlock_pipeline::Verdict;
use rowlock_pipeline::report::{
    CaseReport, FileReport, ProblemKind, RunReport, Tally, json, replay,
};
use rowlock_pipeline::run::Failure;

use super::{Reporter, SelectedFile, print_diagnostics, print_problems, reminder};
use crate::config;
use crate::exit::Exit;
use crate::output::Output;

pub(super) struct Json<'a> {
    pub(super) config: &'a config::Check,
    pub(super) output: &'a Output,
}

impl Json<'_> {
    /// Prints the steps of the counterexample and of the plan-dependent warnings.
    fn steps(&self, report: &CaseReport) -> Result<(), Failure> {
        let violation = report.violation().map(|v| ("violation".to_owned(), v));
        let warnings = report.exploration().into_iter();
        let warnings = warnings
            .flat_map(|e| &e.plans.warnings)
            .zip(1..)
            .map(|(warning, number)| (format!("plan-dependent warning {number}"), warning));
        for (name, violation) in violation.into_iter().chain(warnings) {
            let events = &violation.schedule.events;
            let relevant = &violation.relevant_events;
            let steps = json::steps(
                Some(&report.case),
                &name,
                events,
                relevant,
                &violation.stacks,
            );
            self.output.json(&steps)?;
        }
        Ok(())
    }
}

impl Reporter for Json<'_> {
    fn start(&mut self) -> Result<(), Failure> {
        let version = env!("CARGO_PKG_VERSION");
        self.output.json(&json::start(version, self.config.seed))
    }

    fn case(
        &mut self,
        _: &SelectedFile<'_>,
        earlier: &[CaseReport],
        report: &CaseReport,
    ) -> Result<(), Failure> {
        print_problems(earlier, report, self.output);
        for problem in &report.problems {
            let is_internal = problem.kind == ProblemKind::Internal;
            if is_internal || problem.kind == ProblemKind::Incomplete {
                let message = &problem.diagnostic.title;
                self.output
                    .json(&json::stopped(Some(&report.case), is_internal, message))?;
            }
        }
        if let Some(result) = report.result() {
            let is_verbose = self.output.render_options.verbose;
            self.output.json(&json::case(result, is_verbose))?;
            if let Some(command) = &self.config.renewing_command
                && let Some(order) = &result.replay
                && let Some(reminder) = reminder::of_order(order, command)
            {
                self.output.json(&reminder)?;
            }
        }
        // A test shows only this text, and not the objects of the steps.
        let mut options = self.output.render_options;
        options.verbose |= self.config.report.steps;
        if self.config.draw
            && let Some(object) = json::counterexample(report, &options)
        {
            self.output.json(&object)?;
        }
        if self.config.report.steps {
            self.steps(report)?;
        }
        if let Some(confirmation) = &report.confirmation {
            self.output.json(&confirmation.json())?;
        }
        if let Some(fixes) = &report.fixes {
            self.output
                .json(&fixes.json(&report.case, &self.output.render_options))?;
        }
        report
            .pinned
            .iter()
            .try_for_each(|pinned| self.output.json(&replay::json(pinned)))
    }

    fn file(&mut self, report: &FileReport) -> Result<(), Failure> {
        print_diagnostics(&report.errors, self.output);
        Ok(())
    }

    fn finish(&mut self, report: &RunReport, exit: Exit) -> Result<(), Failure> {
        if self.config.has_altered_search {
            self.output.json(&reminder::of_altered_search())?;
        }
        let test = &self.config.options.test;
        for reminder in test.iter().flat_map(reminder::of_orphans) {
            self.output.json(&reminder)?;
        }
        let mut tally = Tally::default();
        for case in report.files.iter().flat_map(|file| &file.cases) {
            count(case, &mut tally);
        }
        self.output.json(&json::summary(&tally, exit.number()))
    }
}

fn count(report: &CaseReport, tally: &mut Tally) {
    let same = report
        .pinned
        .iter()
        .filter(|pinned| pinned.simulator_status().is_success());
    tally.pinned += report.pinned_count as u64;
    tally.pinned_same += same.count() as u64;
    if !report.is_explored {
        return;
    }
    tally.cases += 1;
    tally.as_expected += u64::from(report.result().is_some_and(|result| result.as_expected));
    tally.accepted += report
        .result()
        .map_or(0, |result| result.accepted.len() as u64);
    let exploration = report.exploration();
    tally.plan_warnings += u64::from(exploration.is_some_and(|e| !e.plans.warnings.is_empty()));
    match exploration.map(|e| &e.verdict) {
        Some(Verdict::Holds) => tally.holds += 1,
        Some(Verdict::Violated(_)) => tally.violated += 1,
        Some(Verdict::Review(_)) => tally.review += 1,
        _ => tally.inconclusive += 1,
    }
}
