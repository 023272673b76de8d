//! The words for a finding, which all formats share.

use rowlock_model::blame::Blame;
use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_model::verdict::Violation;
use serde::Serialize;

/// Returns the words that introduce a finding, such as `Done twice`.
pub(crate) fn headline(finding: &Finding) -> &'static str {
    let has = |subject| finding.subjects.contains(&subject);
    // A process has no page and no answer.
    match finding.kind {
        FindingKind::Error if !has(Subject::Status) => "Unhandled error; the data is right",
        FindingKind::Answer if has(Subject::Output) => "Check this: the output differs",
        FindingKind::Answer if has(Subject::ExitStatus) => "Check this: the exit status differs",
        kind => kind.headline(),
    }
}

/// Returns the verdict that a finding of this kind has.
pub(crate) fn verdict(kind: FindingKind) -> &'static str {
    if kind.is_violation() {
        "violated"
    } else {
        "review"
    }
}

/// Returns whether a finding is for review. A property that the user has stated has none.
pub(crate) fn is_for_review(finding: Option<&Finding>) -> bool {
    finding.is_some_and(|finding| !finding.kind.is_violation())
}

/// Returns what a run with this finding is said to have.
pub(crate) fn noun(finding: Option<&Finding>) -> &'static str {
    if is_for_review(finding) {
        "difference"
    } else {
        "violation"
    }
}

/// Describes a violation in one sentence.
pub(crate) fn sentence(violation: &Violation) -> String {
    match &violation.finding {
        Some(finding) => format!("{} ({})", headline(finding), violation.detail),
        None => format!("{} ({})", violation.property, violation.detail),
    }
}

/// The keys of a finding in JSON.
#[derive(Serialize)]
pub(crate) struct FindingKeys {
    kind: &'static str,
    subjects: Vec<String>,
    /// The line of a baseline that accepts it.
    key: String,
}

impl FindingKeys {
    pub(crate) fn new(finding: &Finding, blame: &[Blame], routes: &[String]) -> FindingKeys {
        FindingKeys {
            kind: finding.kind.name(),
            subjects: finding.subjects.iter().map(ToString::to_string).collect(),
            key: crate::policy::Entry::new(finding, blame, routes).to_string(),
        }
    }
}
