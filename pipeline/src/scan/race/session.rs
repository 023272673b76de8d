//! Recognizes the findings in which a page merely shows an outdated login session.
//!
//! The scan ignores session tables, since every framework lets concurrent requests overwrite a
//! session. But a page that shows a flash message from the session would expose that race through
//! its body, in any test that follows a redirect.
//!
//! The comparison of outcomes cannot exclude this case by itself. Only the later analysis of the
//! stale reads shows that no table other than the session's is involved.

use rowlock_model::blame::Blame;
use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_model::schedule::final_outcome;
use rowlock_oracle::reads_session;

use crate::Violation;

/// Returns whether the only difference in a finding is the text of a response body. The rows, the
/// effects, the statuses, the redirects and the JSON fields are then all correct.
fn is_only_text(finding: &Finding) -> bool {
    finding.kind == FindingKind::Answer && finding.subjects.iter().eq([&Subject::Body(None)])
}

/// Returns whether only the text of a page differs in a violation, and all of its stale reads are
/// reads of the login session. A flash message that appears twice is an example.
pub(super) fn is_session_text(violation: &Violation) -> bool {
    let is_session = |Blame { check, .. }: &Blame| {
        let outcome = final_outcome(&violation.schedule.events, check.event);
        let table = check.table.as_deref();
        table.is_some_and(|table| reads_session(table, outcome))
    };
    violation.finding.as_ref().is_some_and(is_only_text)
        && !violation.blame.is_empty()
        && violation.blame.iter().all(is_session)
}
