//! The parts of [`Audit::inspect`](crate::database::Audit::inspect) that all servers share.

use rowlock_model::inspection::{LockEntry, ServerState, WaitEdge};
use rowlock_model::schedule::SessionId;

use crate::database::Wait;

/// Returns the wait-for graph. An edge names the object as its waiter's entry in `locks` does, or as
/// the wait does if it is not for a lock.
pub fn wait_edges(waits: &[Wait], locks: &[LockEntry]) -> Vec<WaitEdge> {
    let mut edges = Vec::new();
    for wait in waits.iter().filter(|wait| !wait.granted) {
        let is_request = |lock: &&LockEntry| !lock.is_granted && lock.session == Some(wait.session);
        let request = locks.iter().find(is_request);
        let object = request.map_or(&wait.object, |lock| &lock.object);
        edges.extend(wait.blockers.iter().map(|blocker| WaitEdge {
            waiter: wait.session,
            blocker: *blocker,
            object: object.clone(),
        }));
    }
    edges.sort();
    edges.dedup();
    edges
}

/// Renumbers the sessions of the rows, transactions and locks. A session that `rename` maps to
/// `None` loses its transaction entry, and its locks have no owner.
pub(crate) fn rename_sessions(
    state: &mut ServerState,
    rename: impl Fn(SessionId) -> Option<SessionId>,
) {
    for version in state.tables.iter_mut().flat_map(|t| &mut t.versions) {
        let members = version.xmax.iter_mut().map(|m| &mut m.transaction);
        for transaction in members.chain(&mut version.xmin) {
            transaction.session = transaction.session.and_then(&rename);
        }
    }
    for lock in &mut state.locks {
        lock.session = lock.session.and_then(&rename);
    }
    state.transactions.retain_mut(|transaction| {
        let renamed = rename(transaction.session);
        transaction.session = renamed.unwrap_or(transaction.session);
        renamed.is_some()
    });
    state.transactions.sort_by_key(|t| t.session);
}
