//! Holds a statement on a throwaway PostgreSQL server between two table locks.
//!
//! No SQL runs between the locks, so the statement is caught at the first of them. Just before its
//! step, a further session (the *locker*) requests that table in a conflicting mode. Once the
//! statement waits, its backend is [suspended](super::suspend) and the locker withdraws. The server
//! grants the lock to the backend, which is then in the state of one that the operating system has
//! stopped running.
//!
//! The locker cannot cause a deadlock: it holds no lock while it waits, and has left before the next
//! step. Like other gates, this one can stop a statement too early, which the comparison of the
//! results reveals.
//!
//! The statement's own `lock_timeout` keeps running while it is held, so a short one can expire there.
//! A run [reports that](rowlock_scenarios::replay::deadlines::Pacer::expired_hold).

use std::time::Duration;

use rowlock_model::preemption::{LockStage, PausePoint, PreemptionPoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::table_lock::TableLockMode;
use rowlock_model::{BatchResult, QueryResult, Session, Value};
use rowlock_scenarios::harness::{HarnessError, Paused};

use super::poll::await_queued;
use super::suspend::SuspendedBackends;
use super::with_context;
use crate::session::{LiveSession, Pending};

/// The maximum time to wait until the lock request with which Rowlock stops a statement appears in
/// `pg_locks`.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Finds the relation `$1`. The columns are its OID, its quoted name, whether it is a table, its
/// quoted owner, and the modes in which the backend `$2` holds it.
const RELATION: &str = "
SELECT c.oid::bigint, c.oid::regclass::text, c.relkind IN ('r', 'p'), c.relowner::regrole::text,
    ARRAY(SELECT mode FROM pg_locks WHERE relation = c.oid AND pid::bigint = $2 AND granted)
FROM pg_class c WHERE c.relname = $1 AND c.relpersistence <> 't'
ORDER BY pg_table_is_visible(c.oid) DESC, c.oid DESC LIMIT 1";

/// Returns the lock mode that Rowlock must request on a table in order to block a session's next
/// lock on it. `stage` describes that next lock, and `held` lists the modes that the session
/// already holds.
///
/// A first lock is blocked with `ACCESS EXCLUSIVE`. For an upgrade, the result is the weakest mode
/// that conflicts with the upgrade, so that the session's earlier, weaker locks are still granted.
/// That mode must not conflict with a mode in `held`, or the server would let the session skip
/// ahead of Rowlock's request in the queue.
fn blocking_mode(stage: LockStage, held: &[&str]) -> &'static str {
    let stops = |mode: &TableLockMode| {
        let mut held = held
            .iter()
            .copied()
            .filter_map(TableLockMode::from_pg_locks);
        matches!(stage, LockStage::Upgrade(upgrade) if mode.conflicts(upgrade))
            && !held.any(|held| mode.conflicts(held))
    };
    TableLockMode::postgres()
        .find(stops)
        .and_then(TableLockMode::keywords)
        .unwrap_or("ACCESS EXCLUSIVE")
}

/// A session whose statement is to pause between two table locks, or has paused there.
#[derive(Debug)]
struct Pause {
    session: SessionId,
    backend: i64,
    point: PreemptionPoint,
}

/// Pauses PostgreSQL statements between two of their table locks, by blocking them with a
/// conflicting lock and then suspending their backends. Dropping it lets them continue.
#[derive(Debug)]
pub(crate) struct TableGate {
    suspended: SuspendedBackends,
    locker: LiveSession,
    /// The session that queries the state of the locks. `locker` cannot do that while it is waiting
    /// for a lock itself.
    observer: LiveSession,
    /// The statement that is to pause in the current step, if any. The second field is the `locker`
    /// session's conflicting lock request, while that is still pending.
    closed: Option<(Pause, Option<Pending<BatchResult>>)>,
    paused: Vec<Pause>,
}

impl TableGate {
    /// Creates the pausing mechanism from two new sessions. `locker` will take the locks that stop
    /// statements, and `observer` will query their state. No statement is paused until `close` is
    /// called.
    pub(crate) fn new(locker: LiveSession, observer: LiveSession) -> TableGate {
        TableGate {
            suspended: SuspendedBackends::default(),
            locker,
            observer,
            closed: None,
            paused: Vec::new(),
        }
    }

    /// Returns the process ID of the session that requests the conflicting locks with which
    /// statements are stopped.
    pub(crate) fn locker(&self) -> i64 {
        self.locker.backend()
    }

    async fn query(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, HarnessError> {
        let result = self.observer.execute(sql, args).await;
        result.map_err(with_context("cannot pause a statement between table locks"))
    }

    async fn is_true(&mut self, condition: &str) -> Result<bool, HarnessError> {
        let result = self.query(&format!("SELECT {condition}"), &[]).await?;
        Ok(result.scalar() == Some(&Value::Bool(true)))
    }

    /// Arranges for the statement of `session` to pause at `point`, if that lies between two table
    /// locks. This requests a conflicting lock on the first of the two tables.
    ///
    /// That lock would block any session, so the next step must be that of `session`, and
    /// [`end_step`](Self::end_step) must be called after it.
    pub(crate) async fn close(
        &mut self,
        session: SessionId,
        backend: i64,
        point: &PreemptionPoint,
    ) -> Result<(), HarnessError> {
        let Some(locks) = point.locks.as_ref().filter(|_| self.closed.is_none()) else {
            return Ok(());
        };
        let args = [Value::text(&*locks.previous.table), Value::Int(backend)];
        let found = self.query(RELATION, &args).await?;
        let Some([oid, name, is_table, owner, Value::Array(held)]) =
            found.rows.first().map(|row| &row[..])
        else {
            return Ok(());
        };
        let script = if *is_table == Value::Bool(true) {
            let held: Vec<&str> = held.iter().filter_map(Value::as_str).collect();
            let mode = blocking_mode(locks.previous.stage, &held);
            format!("BEGIN; LOCK ONLY {name} IN {mode} MODE")
        } else {
            // `LOCK` rejects a sequence, and would include the tables of a view.
            format!("BEGIN; ALTER TABLE {name} OWNER TO {owner}")
        };
        let request = self.locker.start_batch(&script);
        let is_requested = format!(
            "EXISTS (SELECT FROM pg_locks WHERE pid = {} AND relation = {oid})",
            self.locker()
        );
        let is_queued = async || self.is_true(&is_requested).await;
        let request = await_queued(request, CLOSE_TIMEOUT, is_queued).await?;
        let pause = Pause {
            session,
            backend,
            point: point.clone(),
        };
        self.closed = Some((pause, request));
        Ok(())
    }

    /// Releases the table lock that `close` has requested. Call this once all sessions are idle or
    /// blocked. If the statement to be paused is waiting for that lock, its backend is suspended
    /// first, so it stays paused.
    ///
    /// Returns whether there was such a lock. If so, other sessions that it has blocked may now be
    /// running.
    pub(crate) async fn end_step(&mut self) -> Result<bool, HarnessError> {
        let Some((pause, request)) = self.closed.take() else {
            return Ok(false);
        };
        let locker = self.locker();
        let is_reached = format!("{locker} = ANY (pg_blocking_pids({}))", pause.backend);
        if self.is_true(&is_reached).await? {
            self.paused.push(pause);
            let backends: Vec<i64> = self.paused.iter().map(|pause| pause.backend).collect();
            self.suspended.set(&backends)?;
        }
        if let Some(request) = request {
            let cancel = format!(
                "cardinality(pg_blocking_pids({locker})) > 0 AND pg_cancel_backend({locker})"
            );
            self.is_true(&cancel).await?;
            // The locker's request has been granted or canceled. Its transaction is rolled back in
            // either case.
            let _ = request.await;
        }
        let ended = self.locker.batch_execute("ROLLBACK").await;
        ended.map_err(with_context(
            "cannot release the table lock that paused a statement",
        ))?;
        Ok(true)
    }

    /// Returns the sessions that are paused.
    pub(crate) fn paused(&self) -> impl Iterator<Item = Paused> {
        self.paused.iter().map(|pause| Paused {
            session: pause.session,
            before: PausePoint::Preemption(pause.point.clone()),
        })
    }

    /// Returns whether a session is paused.
    pub(crate) fn holds(&self, session: SessionId) -> bool {
        self.paused.iter().any(|pause| pause.session == session)
    }

    /// Lets a session continue. Returns whether it was paused.
    pub(crate) fn resume(&mut self, session: SessionId) -> bool {
        let at = self.paused.iter().position(|p| p.session == session);
        let Some(pause) = at.map(|at| self.paused.remove(at)) else {
            return false;
        };
        self.suspended.resume(|backend| backend == pause.backend);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_locker_stops_only_the_named_lock() {
        let upgrade = |name| LockStage::Upgrade(TableLockMode::from_pg_locks(name).unwrap());
        assert_eq!(blocking_mode(LockStage::Initial, &[]), "ACCESS EXCLUSIVE");
        assert_eq!(
            blocking_mode(upgrade("AccessExclusiveLock"), &[]),
            "ACCESS SHARE"
        );
        let adds_key = upgrade("ShareRowExclusiveLock");
        assert_eq!(
            blocking_mode(adds_key, &["RowExclusiveLock"]),
            "ROW EXCLUSIVE"
        );
        assert_eq!(blocking_mode(adds_key, &["ShareLock"]), "SHARE");
    }
}
