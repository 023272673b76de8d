//! The results of `rowlock check` and `rowlock run`, grouped by file, and their renderers.
//!
//! * [`detail`]: one case as text, with its scope, notes and counterexample.
//! * [`overview`]: one line per file, and the summary of a run.
//! * [`junit`]: a run as JUnit XML.
//! * [`github`]: annotations for GitHub Actions.
//! * [`sarif`]: a run as a SARIF log.

pub mod detail;
pub mod github;
#[cfg(feature = "ci")]
pub mod junit;
pub mod overview;
#[cfg(feature = "ci")]
pub mod sarif;

use std::time::Duration;

use rowlock_model::verdict::{Exploration, Verdict, Violation};

use crate::blame;
use crate::diagnose::Diagnostic;
use crate::real::ConfirmationReport;
use crate::replay::ReplayReport;
use crate::status::Status;
use crate::terminal::{Case, CaseResult, Remark};

/// The results of one command.
#[derive(Clone, Debug, Default)]
pub struct RunReport {
    /// The files, in the order in which they were checked.
    pub files: Vec<FileReport>,
    /// The number of cases that were not checked because of an interrupt or the time limit.
    pub unchecked: usize,
    /// The wall-clock time, if it is to be reported.
    pub elapsed: Option<Duration>,
}

/// The results of one file.
#[derive(Clone, Debug, Default)]
pub struct FileReport {
    /// The path, as the user gave it.
    pub path: String,
    /// The errors that prevented loading the file.
    pub errors: Vec<Diagnostic>,
    /// The cases that were checked.
    pub cases: Vec<CaseReport>,
    /// The number of cases that were not checked because of an interrupt or the time limit.
    pub unchecked: usize,
}

impl FileReport {
    /// Returns the most severe status of the file's cases.
    pub fn status(&self) -> Status {
        let own = match (self.errors.is_empty(), self.unchecked) {
            (false, _) => Status::Error,
            (true, 1..) => Status::Inconclusive,
            (true, 0) => Status::Pass,
        };
        let cases = self.cases.iter().map(CaseReport::status);
        cases.fold(own, Status::max)
    }
}

/// Everything that was done for one case: its search, its confirmation and its pinned schedules.
#[derive(Clone, Debug)]
pub struct CaseReport {
    /// The case.
    pub case: Case,
    /// Whether the case has processes to explore, as opposed to only pinned schedules.
    pub is_explored: bool,
    /// The result of the search, or `None` if there is nothing to explore or the search failed.
    pub result: Option<Box<CaseResult>>,
    /// The result of rerunning the counterexample on a real server.
    pub confirmation: Option<ConfirmationReport>,
    /// The changes that remove the violation, if any were tried.
    pub fixes: Option<crate::fixes::Fixes>,
    /// The replays of the pinned schedules on the simulator.
    pub pinned: Vec<ReplayReport>,
    /// The number of pinned schedules, including those that could not be run.
    pub pinned_count: usize,
    /// The errors that prevented a part of the case from being checked.
    pub problems: Vec<Problem>,
    /// How to replay the counterexample, usually a command line.
    pub replay_hint: Option<String>,
    /// The one-based line of the violated property, if it is in the file.
    pub line: Option<usize>,
    /// The wall-clock time of the search, if it is to be reported.
    pub elapsed: Option<Duration>,
}

/// An obstacle to checking a case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The cause.
    pub kind: ProblemKind,
    /// The message and its location.
    pub diagnostic: Diagnostic,
}

/// The cause of a [`Problem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemKind {
    /// The simulator does not support a feature.
    Unsupported,
    /// The input has an error that only running it reveals.
    Invalid,
    /// A server could not be used, or a file could not be written.
    Environment,
    /// A limit or Ctrl-C stopped a replay.
    Incomplete,
    /// Rowlock itself failed.
    Internal,
}

impl CaseResult {
    fn status(&self) -> Status {
        let exploration = self.exploration.as_ref();
        let of_findings = exploration.map_or(Status::Pass, |e| self.fail_on.worst_status(e));
        let is_conclusive = exploration
            .is_some_and(|e| e.verdict == Verdict::Holds || e.verdict.violation().is_some());
        match (self.expected.as_str(), self.as_expected) {
            ("holds", true) => Status::Pass,
            ("holds", false) => of_findings.max(Status::Inconclusive),
            (_, true) => Status::Known,
            (_, false) if is_conclusive => Status::Fail,
            (_, false) => Status::Inconclusive,
        }
    }

    /// Returns whether there are findings, but none of them fails the command.
    fn is_tolerated(&self) -> bool {
        self.exploration.as_ref().is_some_and(|e| {
            self.expected == "holds"
                && e.verdict.violation().is_some()
                && self.fail_on.worst_status(e).is_success()
        })
    }
}

impl CaseReport {
    /// Creates the report of a case for which nothing has been done yet.
    pub fn new(case: Case) -> CaseReport {
        CaseReport {
            case,
            is_explored: false,
            result: None,
            confirmation: None,
            fixes: None,
            pinned: Vec::new(),
            pinned_count: 0,
            problems: Vec::new(),
            replay_hint: None,
            line: None,
            elapsed: None,
        }
    }

    /// Returns the most severe status of the case's parts.
    pub fn status(&self) -> Status {
        let problems = self.problems.iter().map(|problem| match problem.kind {
            ProblemKind::Unsupported | ProblemKind::Incomplete => Status::Inconclusive,
            ProblemKind::Invalid | ProblemKind::Environment | ProblemKind::Internal => {
                Status::Error
            }
        });
        self.result()
            .into_iter()
            .map(CaseResult::status)
            .chain(self.confirmation.iter().map(ConfirmationReport::status))
            .chain(self.pinned.iter().map(ReplayReport::simulator_status))
            .chain(problems)
            .fold(Status::Pass, Status::max)
    }

    /// Returns the result of the search, or `None` if there was nothing to explore or the search
    /// failed.
    pub fn result(&self) -> Option<&CaseResult> {
        self.result.as_deref()
    }

    /// Returns the exploration, if there was one.
    pub fn exploration(&self) -> Option<&Exploration> {
        self.result()?.exploration.as_ref()
    }

    /// Returns the counterexample of `violated` or `review`.
    pub fn violation(&self) -> Option<&Violation> {
        self.exploration()?.verdict.violation()
    }

    /// Returns the file and the one-based line at which to report the case. This is the source line
    /// that is blamed for its counterexample, if one is known. Otherwise it is the case's own file,
    /// with the [`line`](Self::line) of the violated property.
    pub fn location(&self) -> (&str, Option<usize>) {
        match self.violation().and_then(blame::location) {
            Some(frame) => (&frame.path, Some(frame.line as usize)),
            None => (&self.case.file, self.line),
        }
    }

    /// Returns a line that describes what the search covered, such as its server, processes and
    /// bounds. Returns `None` unless the search finished without finding a violation.
    fn scope(&self) -> Option<String> {
        let Exploration { verdict, scope, .. } = self.exploration()?;
        let found_nothing = match verdict {
            Verdict::Holds => true,
            // A random search and a check of workers that never exit cannot be exhaustive. If they
            // find nothing, their verdict is `incomplete`, but it meets the expectation `holds`.
            Verdict::Incomplete(_) => scope.random_runs.is_some() || verdict.is_clean_sample(),
            _ => false,
        };
        self.result()?.scope().filter(|_| found_nothing)
    }

    fn notes(&self) -> &[Remark] {
        self.result().map_or(&[], |result| &result.notes)
    }

    fn has_passed(&self) -> bool {
        self.result().is_some_and(CaseResult::has_passed)
    }
}
