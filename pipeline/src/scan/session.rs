//! Recognizes the findings that only show the contents of a session.
//!
//! Sessions are not compared, since every framework lets concurrent requests overwrite them. A page that
//! shows a flash message would bring that race back, in any test that follows a redirect.
//!
//! The judge cannot decide this: only the blame shows that no read of another table has gone stale too.

use rowlock_model::blame::Blame;
use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_model::schedule::final_outcome;
use rowlock_oracle::reads_session;

use crate::Violation;

/// Returns whether the rows, the effects, the statuses, the redirects and the JSON fields are all right.
fn is_only_text(finding: &Finding) -> bool {
    finding.kind == FindingKind::Answer && finding.subjects.iter().eq([&Subject::Body(None)])
}

/// Returns whether only the text of a page differs, and only a session has gone stale.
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
