//! Gives advice for a violation in which the code took an advisory lock, but the lock did not
//! protect its work.

use rowlock_model::Isolation;
use rowlock_reports::explain::is_due_to_pooled_lock;

use crate::Violation;

const BEHIND_POOLER: &str = "a session-level advisory lock does not work behind a transaction pooler; take it \
    on a direct connection, or use `pg_advisory_xact_lock` or its `try` form in a transaction that stays \
    open until the protected work is done";

const NEEDS_READ_COMMITTED: &str = "; that transaction must run at READ COMMITTED, because waiting for the \
    lock does not refresh its snapshot at a higher level";

const LOST_WITH_SESSION: &str = "an advisory lock is released when its session ends, and the code that took it \
    can keep running without noticing; write in one transaction on the connection that holds the lock, or \
    make the system that receives the writes reject those of an earlier holder";

/// Returns advice if the cause of a violation is an advisory lock that was behind a pooler or was lost.
pub(crate) fn advice_on_failed_lock(violation: &Violation) -> Option<String> {
    if is_due_to_pooled_lock(violation) {
        return Some(behind_pooler(violation.blamed_levels().last().copied()));
    }
    let trace = violation.trace.as_deref()?;
    let mut facts = trace.cause.facts.iter();
    facts
        .any(|fact| trace.advisory_lock_loss(fact).is_some())
        .then(|| LOST_WITH_SESSION.to_owned())
}

/// Returns the advice for a lock behind a pooler, given the highest isolation level in the race.
fn behind_pooler(level: Option<Isolation>) -> String {
    let mut advice = BEHIND_POOLER.to_owned();
    if level >= Some(Isolation::RepeatableRead) {
        advice += NEEDS_READ_COMMITTED;
    }
    advice
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_of_the_transaction_is_not_advised_alone_if_the_snapshot_is_kept() {
        let warns = |level| behind_pooler(Some(level)).ends_with(NEEDS_READ_COMMITTED);
        assert_eq!(Isolation::ALL.map(warns), [false, false, true, true]);
    }
}
