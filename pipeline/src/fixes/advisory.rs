//! Gives advice for a violation in which the code took an advisory lock, but the lock did not
//! protect its work.

use rowlock_reports::explain::is_due_to_pooled_lock;

use crate::Violation;

const BEHIND_POOLER: &str = "a session-level advisory lock does not work behind a transaction pooler; take it \
    on a direct connection, or use `pg_advisory_xact_lock` or its `try` form in a transaction that stays \
    open until the protected work is done";

const LOST_WITH_SESSION: &str = "an advisory lock is released when its session ends, and the code that took it \
    can keep running without noticing; write in one transaction on the connection that holds the lock, or \
    make the system that receives the writes reject those of an earlier holder";

/// Returns advice if the cause of a violation is an advisory lock that was behind a pooler or was lost.
pub(crate) fn advice_on_failed_lock(violation: &Violation) -> Option<&'static str> {
    if is_due_to_pooled_lock(violation) {
        return Some(BEHIND_POOLER);
    }
    let trace = violation.trace.as_deref()?;
    let mut facts = trace.cause.facts.iter();
    facts
        .any(|fact| trace.advisory_lock_loss(fact).is_some())
        .then_some(LOST_WITH_SESSION)
}
