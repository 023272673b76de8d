//! Collects the results of checks and replays, and writes them as an HTML report.

mod runs;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rowlock_reports::check::CaseReport;
use rowlock_reports::html::{self, RealRun, Report};
use rowlock_reports::real::ConfirmationReport;
use rowlock_reports::replay::ReplayReport;
use rowlock_reports::scan::{Findings, formats};
use rowlock_reports::status::Status;
use rowlock_reports::unforced::UnforcedReport;
use rowlock_scenarios::files::has_extension;
use rowlock_scenarios::replay::{Confirmation, ObservedOutcome};

use crate::output::{file, write_html_report};
use crate::replay::scripts::ReplayItem;
use crate::report::{Case as ReportCase, Diagnostic};
use crate::run::{Case, Failure, Scenario};

/// The width of a diagnostic in the report, in characters.
const DIAGNOSTIC_WIDTH: usize = 100;

/// The minimum time between two writes of the file while the command runs.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// An HTML report, to which checks and replays add their results. Clones share one report. The
/// default has no file, and ignores everything.
#[derive(Clone, Debug, Default)]
pub struct HtmlReport(Option<Arc<Mutex<Draft>>>);

#[derive(Clone, Debug)]
struct Draft {
    path: PathBuf,
    report: Report,
    /// The case that the last entry of the report belongs to.
    last: Option<ReportCase>,
    next_save: Instant,
}

impl HtmlReport {
    /// Creates an empty report that will be written to `path`, if there is one.
    pub fn new(path: Option<PathBuf>) -> HtmlReport {
        HtmlReport(path.map(|path| {
            Arc::new(Mutex::new(Draft {
                path,
                report: Report::default(),
                last: None,
                next_save: Instant::now(),
            }))
        }))
    }

    /// Returns whether the report has a file.
    pub fn is_requested(&self) -> bool {
        self.0.is_some()
    }

    fn draft(&self) -> Option<MutexGuard<'_, Draft>> {
        let draft = self.0.as_ref()?;
        Some(draft.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Writes the results so far, marked as incomplete. Call this before a long search, to replace
    /// an earlier report and to detect a wrong path.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or if its name is that of an input file.
    pub fn save_unfinished(&self) -> Result<(), Failure> {
        let Some(draft) = self.draft() else {
            return Ok(());
        };
        draft.refuse_input_file()?;
        draft.save_unfinished()
    }

    /// Writes the complete report, and returns the path of its file if it has one.
    ///
    /// # Errors
    /// Fails as [`save_unfinished`](Self::save_unfinished) does.
    pub fn save(&self) -> Result<Option<PathBuf>, Failure> {
        let Some(draft) = self.draft() else {
            return Ok(None);
        };
        draft.refuse_input_file()?;
        draft.save().map(|()| Some(draft.path.clone()))
    }

    /// Writes the complete report to a further file. Does nothing if the report has no file of its own.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save_copy(&self, path: &Path) -> Result<(), Failure> {
        self.draft().map_or(Ok(()), |draft| draft.save_as(path))
    }

    /// Changes the report. The file is updated from time to time, so that a command that is killed
    /// leaves the results that it had.
    fn update(&self, change: impl FnOnce(&mut Draft)) {
        let Some(mut draft) = self.draft() else {
            return;
        };
        change(&mut draft);
        let start = Instant::now();
        if start >= draft.next_save {
            // The final write reports any error.
            let _ = draft.save_unfinished();
            draft.next_save = Instant::now() + SAVE_INTERVAL.max(start.elapsed() * 20);
        }
    }

    /// Adds an error that is not specific to a case, such as a file that cannot be loaded.
    pub fn add_failure(&self, failure: &Failure) {
        self.update(|draft| draft.add_failure(failure));
    }

    /// Replaces the contents with the findings of a scan.
    pub fn set_scan(&self, findings: &Findings<'_>) {
        if let Some(mut draft) = self.draft() {
            draft.report = formats::page(findings);
        }
    }

    /// Adds an error that prevented checking a case or running one of its schedules.
    pub(crate) fn add_error(&self, case: &ReportCase, problem: &Diagnostic) {
        self.update(|draft| add_diagnostic(draft.entry(case), problem));
    }

    /// Adds the result of a case's search, with its counterexamples.
    pub(crate) fn add_finding(&self, scenario: &Scenario, case: &Case, report: &CaseReport) {
        let Some(result) = report.result() else {
            return;
        };
        self.update(|draft| {
            let entry = draft.entry(&report.case);
            entry.status = report.status();
            entry.isolation = report.case.levels_of(report.violation());
            let exploration = result.exploration.as_ref();
            entry.verdict = result.verdict();
            entry.expected = Some(result.expected.clone());
            entry.scope = result.scope();
            entry.faults = exploration.map(|e| e.faults.clone()).unwrap_or_default();
            entry.counts = exploration.map(|e| e.counts.clone());
            entry.notes.extend(result.reason.clone());
            entry
                .notes
                .extend(result.note_texts().into_iter().map(str::to_owned));
            entry.notes.extend(result.further_findings());
            entry.runs = runs::counterexamples(scenario, case, result);
        });
    }

    /// Removes the entry of the case that was checked last.
    pub(crate) fn discard_case(&self) {
        if let Some(mut draft) = self.draft()
            && draft.last.take().is_some()
        {
            draft.report.cases.pop();
        }
    }

    /// Adds the problems of a case that has been checked, and sets its final status.
    pub(crate) fn finish_case(&self, report: &CaseReport) {
        self.update(|draft| {
            let entry = draft.entry(&report.case);
            for problem in &report.problems {
                add_diagnostic(entry, &problem.diagnostic);
            }
            entry.fixes.clone_from(&report.fixes);
            entry.status = report.status();
        });
    }

    /// Adds the real server's results to the counterexample of a case. `outcomes` has one element
    /// per event that the server ran.
    pub(crate) fn add_confirmation(
        &self,
        result: &ConfirmationReport,
        outcomes: &[Option<ObservedOutcome>],
    ) {
        self.update(|draft| {
            let entry = draft.entry(&result.case);
            let is_confirmed = result.status() == Status::Pass;
            entry.status = entry.status.max(result.status());
            if !matches!(result.confirmation, Confirmation::Confirmed(_))
                || !result.ignored.is_empty()
            {
                entry.notes.push(result.message());
            }
            let Some(run) = entry.runs.first_mut() else {
                return;
            };
            runs::set_real_outcomes(run, outcomes.chunks(1));
            run.real = Some(RealRun {
                server: result.server.clone(),
                is_confirmed,
                summary: result.verdict().to_owned(),
            });
        });
    }

    /// Adds a replay of a schedule on the simulator or, if `is_real`, on a real server.
    pub(crate) fn add_replay(&self, item: &ReplayItem<'_>, result: &ReplayReport, is_real: bool) {
        self.update(|draft| {
            let run = if is_real {
                runs::real_replay(item, result)
            } else {
                runs::simulated_replay(item, result)
            };
            let entry = draft.entry(&item.case);
            if let Some((expected, actual)) = result.difference() {
                let name = &item.name;
                let summary = runs::summary(result);
                entry.notes.push(format!(
                    "{name}: {summary}: expected {expected}, got {actual}"
                ));
            }
            let status = if is_real {
                result.status()
            } else {
                result.simulator_status()
            };
            add_schedule(entry, run, status, result.verdict());
        });
    }

    /// Adds a schedule whose order could not be forced on a real server.
    pub(crate) fn add_unforced(&self, item: &ReplayItem<'_>, result: &UnforcedReport) {
        self.update(|draft| {
            let count = result.reproduction.reproduced;
            let rounds = result.reproduction.rounds;
            let summary = format!("reproduced in {count} of {rounds} runs");
            let mut run = runs::simulate(item).map(|(run, _)| run).unwrap_or_default();
            run.real = Some(RealRun {
                server: result.server.clone(),
                is_confirmed: result.is_reproduced(),
                summary: summary.clone(),
            });
            let entry = draft.entry(&item.case);
            let name = &item.name;
            let reason = &result.reason;
            entry
                .notes
                .push(format!("{name}: the order cannot be forced: {reason}"));
            add_schedule(entry, run, result.status(), &summary);
        });
    }
}

impl Draft {
    /// Rejects a report path with the extension of an input file. With `--html *.toml`, where the
    /// report's name was forgotten, the first scenario would otherwise be overwritten.
    fn refuse_input_file(&self) -> Result<(), Failure> {
        if has_extension(&self.path, &["toml", "spec", "schedule", "sql"]) {
            return Err(Failure::Usage(format!(
                "--html {}: expected the name of the report, such as report.html",
                self.path.display()
            )));
        }
        Ok(())
    }

    fn save(&self) -> Result<(), Failure> {
        self.save_as(&self.path)
    }

    fn save_as(&self, path: &Path) -> Result<(), Failure> {
        write_html_report(path, &self.report)
            .map_err(|error| Failure::Io(format!("{}: {error}", path.display())))
    }

    /// Saves the results so far, with an added error that says that the report is incomplete. Does
    /// nothing if the path is a stream, such as a pipe.
    fn save_unfinished(&self) -> Result<(), Failure> {
        if file::is_stream(&self.path) {
            return Ok(());
        }
        let message = "the command has not finished, so this report is incomplete";
        let mut copy = self.clone();
        copy.add_failure(&Failure::Environment(message.to_owned()));
        copy.save()
    }

    /// Returns the entry of a case. The results of one case arrive together, so it is the last entry
    /// or a new one.
    fn entry(&mut self, case: &ReportCase) -> &mut html::Case {
        if self.last.as_ref() != Some(case) {
            self.last = Some(case.clone());
            let seed = case.seed.map(|seed| format!("seed {seed}"));
            let parts: Vec<String> = case.variant.clone().into_iter().chain(seed).collect();
            self.report.cases.push(html::Case {
                file: case.file.clone(),
                title: case.title.clone(),
                variant: (!parts.is_empty()).then(|| parts.join(", ")),
                database: case.database_name().to_string(),
                isolation: case.isolation.to_string(),
                ..html::Case::default()
            });
        }
        self.report.cases.last_mut().expect("the case has an entry")
    }

    fn add_failure(&mut self, failure: &Failure) {
        self.last = None;
        let general = [Diagnostic::file("rowlock", failure.to_string())];
        let problems = match failure {
            Failure::Files(problems) => &problems[..],
            _ => &general[..],
        };
        for problems in problems.chunk_by(|a, b| a.path == b.path) {
            let mut entry = html::Case {
                file: problems[0].path.clone(),
                ..html::Case::default()
            };
            for problem in problems {
                add_diagnostic(&mut entry, problem);
            }
            self.report.cases.push(entry);
        }
    }
}

fn add_diagnostic(entry: &mut html::Case, problem: &Diagnostic) {
    let text = problem.render(false, DIAGNOSTIC_WIDTH);
    entry.error = Some(match entry.error.take() {
        Some(earlier) => format!("{earlier}\n\n{text}"),
        None => text,
    });
    entry.status = Status::Error;
    if entry.verdict.is_empty() {
        "error".clone_into(&mut entry.verdict);
    }
}

/// Adds the run of a schedule to its case. A case that was not explored takes the verdict of its
/// first failing schedule, or else of its first schedule.
fn add_schedule(entry: &mut html::Case, run: html::Run, status: Status, verdict: &str) {
    let is_first_failure =
        !status.is_success() && entry.expected.is_none() && entry.status == Status::Pass;
    if entry.verdict.is_empty() || is_first_failure {
        verdict.clone_into(&mut entry.verdict);
    }
    entry.status = entry.status.max(status);
    entry.runs.push(run);
}
