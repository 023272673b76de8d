//! Annotations for GitHub Actions, in the syntax of its [workflow commands].
//!
//! [workflow commands]: https://docs.github.com/actions/reference/workflow-commands-for-github-actions

use std::fmt;

use rowlock_model::note::Placement;
use rowlock_model::redact::Secrets;
use rowlock_model::verdict::Violation;
use rowlock_scenarios::Source;

use super::{CaseReport, FileReport, detail};
use crate::blame::BlameView;
use crate::diagnose::Diagnostic;
use crate::sanitize;
use crate::terminal::CaseResult;

/// A message that GitHub shows beside a line of a file. It is displayed as a workflow command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Annotation {
    /// `error`, `warning` or `notice`.
    pub level: &'static str,
    /// The file. GitHub expects a path relative to the root of the repository.
    pub file: Option<String>,
    /// The one-based line.
    pub line: Option<usize>,
    /// The heading.
    pub title: String,
    /// The text, which may have several lines.
    pub message: String,
}

impl Annotation {
    /// Returns the annotation without secrets and control characters.
    #[must_use]
    pub fn sanitized(&self, secrets: &Secrets) -> Annotation {
        let sanitize = |text: &str| sanitize::text(text, secrets, false);
        Annotation {
            file: self.file.as_deref().map(sanitize),
            title: sanitize(&self.title),
            message: sanitize(&self.message),
            ..*self
        }
    }

    /// Returns this annotation, followed by a notice for each other source line that is involved in
    /// `violation`. Those are the lines of its checks (reads whose results went stale) and of its
    /// acts (writes that relied on those results).
    fn with_other_lines(self, violation: Option<&Violation>) -> Vec<Annotation> {
        let title = self.title.clone();
        let mut all = vec![self];
        for blame in violation.map_or_else(Vec::new, BlameView::all) {
            for own in blame.statements() {
                let Some(place) = own.place_in_file() else {
                    continue;
                };
                let file = Some(place.path.clone());
                let line = Some(place.line as usize);
                if all.iter().all(|a| a.file != file || a.line != line) {
                    let others = blame.statements().filter(|other| other.role != own.role);
                    let mut message = own.line();
                    message.extend(others.map(|other| format!("\n{}", other.line())));
                    all.push(Annotation {
                        level: "notice",
                        file,
                        line,
                        title: format!("Related statement ({}) for: {title}", own.role),
                        message,
                    });
                }
            }
        }
        all
    }
}

impl fmt::Display for Annotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "::{} ", self.level)?;
        if let Some(file) = &self.file {
            write!(f, "file={},", escape_property(file))?;
            if let Some(line) = self.line {
                write!(f, "line={line},")?;
            }
        }
        let title = escape_property(&self.title);
        let message = escape(&self.message);
        write!(f, "title={title}::{message}")
    }
}

fn escape(text: &str) -> String {
    text.replace('%', "%25")
        .replace('\r', "%0D")
        .replace('\n', "%0A")
}

fn escape_property(text: &str) -> String {
    escape(text).replace(':', "%3A").replace(',', "%2C")
}

/// The prefixes that start a command anywhere in a log line if they are followed by `[`. The
/// runners of GitHub Actions and Azure Pipelines interpret `##[...]` and `##vso[...]` in this way.
pub(crate) const INLINE_PREFIXES: [&str; 2] = ["##", "##vso"];

/// Makes text safe for the log of a job. The runner would take a line that starts with `::`, or
/// that contains `##[`, for a command, and SQL or the output of a program can have such lines.
pub fn disarm(text: &str) -> String {
    let mut disarmed = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        // The runner skips spaces, and its comparison may ignore invisible characters.
        let start = line.trim_start_matches(|c: char| !c.is_ascii_graphic());
        if start.starts_with("::") {
            disarmed.push_str(&line.replacen("::", ": :", 1));
        } else {
            disarmed.push_str(line);
        }
    }
    for prefix in INLINE_PREFIXES {
        disarmed = disarmed.replace(&format!("{prefix}["), &format!("{prefix} ["));
    }
    disarmed
}

/// Returns the annotations for one file. A case that did not succeed gets an error, and a notice at
/// each other source line that is involved in its violation. A case that succeeded gets a warning
/// if its result depends on the query plan, and a notice for each of its notes.
pub fn annotations(file: &FileReport) -> Vec<Annotation> {
    let all = results(file).into_iter();
    all.flat_map(|(annotation, violation)| annotation.with_other_lines(violation))
        .collect()
}

/// Returns the annotations for the load errors of a file and for the failures, problems, warnings
/// and notes of its cases. The annotation of a failure is paired with its violation, if it has one.
/// Identical annotations from several cases are returned only once.
pub(super) fn results(file: &FileReport) -> Vec<(Annotation, Option<&Violation>)> {
    let mut all = Vec::from_iter(file.errors.iter().map(|e| (from_diagnostic(e), None)));
    for report in &file.cases {
        all.extend(remarks(report).into_iter().map(|remark| (remark, None)));
        all.extend(failure(report).map(|failure| (failure, report.violation())));
    }
    let mut distinct: Vec<(Annotation, _)> = Vec::new();
    for (annotation, violation) in all {
        if distinct.iter().all(|(other, _)| *other != annotation) {
            distinct.push((annotation, violation));
        }
    }
    distinct
}

/// Returns the annotations for the problems of a case and, if the case succeeded, for its
/// plan-dependent warnings and its notes. The annotation for its verdict comes from [`failure`].
fn remarks(report: &CaseReport) -> Vec<Annotation> {
    let annotation = |level, title: String, message: String| Annotation {
        level,
        file: Some(report.case.file.clone()),
        line: None,
        title,
        message,
    };
    let problems = report.problems.iter();
    let mut all: Vec<Annotation> = problems.map(|p| from_diagnostic(&p.diagnostic)).collect();
    if report.status().is_success() {
        let warnings = detail::plan_warnings(report);
        if !warnings.is_empty() {
            let title = format!("plan-dependent result on {}", report.case.label());
            all.push(annotation("warning", title, warnings.join("\n")));
        }
        let table = report
            .exploration()
            .and_then(|found| crate::faults::text(&found.faults));
        all.extend(table.map(|table| annotation("notice", detail::outcome(report), table)));
        let note = |text: &str| annotation("notice", "note".to_owned(), text.to_owned());
        let notes = report
            .result()
            .map(|result| result.texts_where(|note| note.placement != Placement::Verbose));
        all.extend(notes.into_iter().flatten().map(note));
    }
    all
}

/// Returns the annotation for the verdict of a case: an error if the case did not succeed, or a
/// warning if it has a finding that `--fail-on` tolerates.
///
/// Returns `None` for other successful cases, and if a problem prevented the search. Such a problem
/// has an annotation of its own.
fn failure(report: &CaseReport) -> Option<Annotation> {
    let has_more = report.problems.is_empty() || report.exploration().is_some();
    let (file, line) = report.location();
    let (level, title) = if !report.status().is_success() {
        ("error", detail::failure_reason(report))
    } else if report.result().is_some_and(CaseResult::is_tolerated) {
        ("warning", detail::outcome(report))
    } else {
        return None;
    };
    has_more.then(|| Annotation {
        level,
        file: Some(file.to_owned()),
        line,
        title,
        message: detail::plain(report),
    })
}

fn from_diagnostic(diagnostic: &Diagnostic) -> Annotation {
    let source = Source::new(&*diagnostic.path, &*diagnostic.source);
    let title = diagnostic.title.lines().next().unwrap_or_default();
    Annotation {
        level: "error",
        file: Some(diagnostic.path.clone()),
        line: diagnostic
            .span
            .as_ref()
            .map(|span| source.position(span.start).line),
        title: title.to_owned(),
        message: diagnostic.render(false, detail::EMBEDDED_WIDTH),
    }
}
