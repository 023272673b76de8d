//! Observes PostgreSQL's table locks.
//!
//! `pg_locks` is read before each request. The server breaks a deadlock too quickly for that to
//! show the lock request that completed the cycle. To find that request, the transaction of its
//! statement is run once more, alone.

use rowlock_model::inspection::{LockEntry, ServerState};
use rowlock_model::schedule::SessionId;
use rowlock_model::sql_text::{Statement, Verb};
use rowlock_model::table_lock::TableLockMode;
use rowlock_model::{Dialect, Value};

use super::{Sent, Tracer};
use crate::client::DbSession;

/// Lists the locks on tables, views and sequences, with the names that the simulator gives them. A
/// statement locks an index or a TOAST table only after its table.
const LOCKS: &str = "\
    SELECT pid, concat(nullif(nspname, 'public') || '.', relname), mode, granted, relkind IN ('r', 'p') \
    FROM pg_catalog.pg_locks JOIN pg_catalog.pg_class c ON c.oid = relation \
    JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace \
    WHERE locktype = 'relation' AND relkind IN ('r', 'p', 'v', 'm', 'S')";

/// Returns the table locks of the server processes with the IDs `pids`. The position of an ID in
/// `pids` becomes the session ID of its locks. The locks on one table are sorted by mode, the
/// weakest first.
pub(super) fn read(observer: &mut DbSession, pids: &[i32]) -> Option<ServerState> {
    let mut state = ServerState::default();
    for row in observer.query(LOCKS, &[]).ok()?.rows.iter() {
        let is_owner = |pid: &i32| row[0].as_int() == Some(i64::from(*pid));
        let Some(session) = pids.iter().position(is_owner) else {
            continue;
        };
        let lock = LockEntry {
            session: Some(SessionId(session as u8)),
            kind: "relation".to_owned(),
            object: row[1].to_string(),
            mode: row[2].to_string(),
            is_granted: row[3] == Value::Bool(true),
            range: None,
        };
        if row[4] == Value::Bool(false) && !state.non_tables.contains(&lock.object) {
            state.non_tables.push(lock.object.clone());
        }
        // This skips the predicate locks of serializable transactions (`SIReadLock`), which are not
        // table lock modes.
        state.locks.extend(TableLockMode::of(&lock).map(|_| lock));
    }
    state.non_tables.sort();
    state.locks.sort_by_cached_key(|lock| {
        let strength = TableLockMode::postgres().position(|mode| mode.name() == lock.mode);
        (lock.object.clone(), strength, lock.session)
    });
    Some(state)
}

/// Returns the sessions that have a snapshot, numbered as in [`read`].
pub(super) fn with_snapshot(observer: &mut DbSession, pids: &[i32]) -> Vec<SessionId> {
    let sql = "SELECT pid FROM pg_catalog.pg_stat_activity WHERE backend_xmin IS NOT NULL";
    let rows = observer.query(sql, &[]).unwrap_or_default().rows;
    let has_snapshot = |pid: i32| rows.iter().any(|row| row[0].as_int() == Some(pid.into()));
    let sessions = (0..=u8::MAX).map(SessionId).zip(pids);
    let holders = sessions.filter(|(_, pid)| has_snapshot(**pid));
    holders.map(|(session, _)| session).collect()
}

fn is_strong(lock: &LockEntry) -> bool {
    TableLockMode::of(lock).is_some_and(TableLockMode::is_strong)
}

/// Returns whether a statement can be repeated inside a transaction that is then rolled back.
fn is_repeatable(statement: &Statement<'_>) -> bool {
    !statement.ends_transaction()
        && !statement.is_phrase(0, &["prepare", "transaction"])
        && statement.verb() != Verb::Copy
}

/// Returns the table lock for which a statement of `session` has to wait. `needs` has the locks
/// that the statement takes, sorted by table and from weak to strong, and `locks` has those of all
/// sessions. If several modes on one table are blocked, it is the strongest, which a statement
/// takes first. Returns `None` if nothing is blocked, or if locks on several tables are, since
/// their order is unknown.
fn awaited(needs: &[LockEntry], session: SessionId, locks: &[LockEntry]) -> Option<LockEntry> {
    let others = locks.iter();
    let others = others.filter(|lock| lock.is_granted && lock.session != Some(session));
    let is_blocked = |need: &&LockEntry| others.clone().any(|lock| lock.blocks_table_lock(need));
    let mut blocked = needs.iter().filter(is_blocked);
    let strongest = blocked.next_back()?;
    let request = LockEntry {
        session: Some(session),
        is_granted: false,
        ..strongest.clone()
    };
    let is_certain = blocked.all(|other| other.is_on_object_of(strongest));
    is_certain.then_some(request)
}

impl Tracer {
    /// Finds the table lock for which the statement that completed a deadlock cycle has waited, if
    /// that is certain. `closer` is the index of its event. The statement's transaction is repeated
    /// in `session`, while `observer` reads the locks that it takes. The database must be in its
    /// initial state.
    pub(super) fn find_closing_request(
        &self,
        closer: usize,
        session: &mut DbSession,
        observer: &mut DbSession,
    ) -> Option<LockEntry> {
        let locks = &self.table_locks.get(&closer)?.locks;
        let last = self.sent.iter().find(|sent| sent.start == closer)?;
        if last.is_data_statement(self.dialect) && !locks.iter().any(is_strong) {
            return None;
        }
        let is_earlier = |sent: &&Sent| sent.connection == last.connection && sent.is_open(closer);
        let earlier = self.sent.iter().filter(is_earlier);
        let can_repeat = |sent: &Sent| {
            Statement::batch(&sent.statement.sql, Dialect::Postgres)
                .all(|part| is_repeatable(&part))
        };
        if !earlier.clone().chain([last]).all(can_repeat) {
            return None;
        }
        let pids = [session.pid];
        session.query("BEGIN", &[]).ok()?;
        // A statement may have failed in the run too, and been rolled back to a savepoint.
        for sent in earlier {
            sent.repeat(session, &sent.statement.sql);
        }
        let before = read(observer, &pids);
        let result = last.repeat(session, &last.statement.sql);
        let after = result.and_then(|_| read(observer, &pids));
        session.query("ROLLBACK", &[]).ok()?;
        let (before, mut after) = before.zip(after)?;
        after.locks.retain(|lock| !before.locks.contains(lock));
        awaited(&after.locks, SessionId(last.connection as u8), locks)
    }

    /// Returns all table locks and snapshots after a number of steps. They are not read before a step
    /// that sends no request, such as a statement that resumes after a wait, so the next reading is used.
    pub(super) fn reading(&self, steps: usize) -> ServerState {
        let next = self.table_locks.range(steps..).next();
        next.map(|(_, state)| state.clone()).unwrap_or_default()
    }

    /// Returns the table locks after a number of steps. It omits the tables on which no lock of the
    /// run is strong enough to block a query or a write.
    pub(super) fn table_state(&self, steps: usize) -> ServerState {
        let all = self.table_locks.values().flat_map(|state| &state.locks);
        let strong = Vec::from_iter(all.chain(&self.closing_request).filter(|l| is_strong(l)));
        let mut state = self.reading(steps);
        let matters = |lock: &LockEntry| strong.iter().any(|other| other.is_on_object_of(lock));
        state.locks.retain(matters);
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(session: u8, table: &str, mode: &str) -> LockEntry {
        LockEntry {
            session: Some(SessionId(session)),
            kind: "relation".to_owned(),
            object: table.to_owned(),
            mode: mode.to_owned(),
            is_granted: true,
            range: None,
        }
    }

    #[test]
    fn a_request_is_named_only_if_one_table_is_in_the_way() {
        let needs = [
            lock(0, "a", "ShareLock"),
            lock(0, "a", "AccessExclusiveLock"),
            lock(0, "b", "ShareLock"),
        ];
        let request = |held_on_b: LockEntry| {
            let held = [lock(2, "a", "RowExclusiveLock"), held_on_b];
            awaited(&needs, SessionId(1), &held)
                .map(|lock| format!("{} {}", lock.object, lock.mode))
        };
        let on_a = Some("a AccessExclusiveLock".to_owned());
        assert_eq!(request(lock(2, "b", "AccessShareLock")), on_a);
        assert_eq!(request(lock(1, "b", "RowExclusiveLock")), on_a);
        assert_eq!(request(lock(2, "b", "RowExclusiveLock")), None);
    }
}
