//! Describes findings in words, for all output formats.

use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_model::schedule::final_outcome;
use rowlock_model::verdict::Violation;
use rowlock_model::{DbError, ErrorClass, Outcome};
use serde::Serialize;

use crate::policy::Entry;

/// Returns the words that introduce a finding, such as `Done twice`.
pub(crate) fn headline(finding: &Finding) -> &'static str {
    let has = |subject| finding.subjects.contains(&subject);
    // The default headlines speak of an error page and of an HTTP response. A process that is not
    // an HTTP server has neither, so it needs other words.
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

/// Returns whether a finding has the verdict `review`, which means that it may be harmless.
/// `finding` is `None` for the violation of a property that the user has defined, which is never
/// for review.
pub(crate) fn is_for_review(finding: Option<&Finding>) -> bool {
    finding.is_some_and(|finding| !finding.kind.is_violation())
}

/// Returns the noun for what is wrong in a run: `difference` if the finding may be harmless and is
/// only for review, and otherwise `violation`.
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

/// Returns a short description of one thing that went wrong, such as
/// `shop_order has 1 row too many` or `duplicate key in shop_customer`. If there are several
/// symptoms, it prefers one in the table that the stale read queried.
pub(crate) fn message(violation: &Violation) -> String {
    let Some(finding) = &violation.finding else {
        return format!("violates `{}`", violation.property);
    };
    let symptoms = &violation.symptoms;
    let is_checked = |table: &Option<String>| {
        table.is_some()
            && violation
                .blame
                .iter()
                .any(|pair| pair.check.table == *table)
    };
    let symptom = symptoms.iter().find(|symptom| is_checked(&symptom.table));
    match (finding.kind, symptom.or(symptoms.first())) {
        (FindingKind::Error, _) => failure(violation),
        (FindingKind::Failed, symptom) => match symptom.filter(|symptom| symptom.table.is_some()) {
            Some(symptom) => format!("{}, and {}", failure(violation), symptom.text),
            None => failure(violation),
        },
        (FindingKind::Overwrite, _) => {
            let columns = Vec::from_iter(finding.subjects.iter().map(Subject::to_string));
            format!(
                "a newer value of {} may be overwritten",
                columns.join(" and ")
            )
        }
        (_, Some(symptom)) => symptom.text.clone(),
        (_, None) => violation
            .detail
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned(),
    }
}

/// Names the database error with which a blamed write failed, and its table, as in
/// `duplicate key in shop_customer`. If no such write failed, the application itself raised the
/// error, and the result is `unhandled error`.
fn failure(violation: &Violation) -> String {
    for act in violation.blame.iter().map(|pair| &pair.act) {
        if let Some(Outcome::Failed(error)) = final_outcome(&violation.schedule.events, act.event) {
            let table = act.table.iter().map(|table| format!(" in {table}"));
            return error_name(error) + &String::from_iter(table);
        }
    }
    "unhandled error".to_owned()
}

/// Returns a few words for a database error, such as `duplicate key`.
pub(crate) fn error_name(error: &DbError) -> String {
    let name = match error.class {
        ErrorClass::Unique => "duplicate key",
        ErrorClass::Constraint => "constraint violation",
        ErrorClass::Deadlock => "deadlock",
        ErrorClass::Serialization => "serialization failure",
        ErrorClass::Contention => "lock not available",
        _ => return format!("error {}", error.code),
    };
    name.to_owned()
}

/// The keys of a finding in JSON.
#[derive(Serialize)]
pub(crate) struct FindingKeys {
    kind: &'static str,
    subjects: Vec<String>,
    /// The line that would accept this finding in a baseline file.
    key: String,
}

impl FindingKeys {
    pub(crate) fn new(finding: &Finding, entry: &Entry) -> FindingKeys {
        FindingKeys {
            kind: finding.kind.name(),
            subjects: finding.subjects.iter().map(ToString::to_string).collect(),
            key: entry.to_string(),
        }
    }
}
