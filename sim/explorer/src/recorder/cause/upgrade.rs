//! Explains a statement that SQLite failed because its connection could not turn a read lock into
//! the write lock ("File Locking And Concurrency In SQLite Version 3", and `sqlite3_busy_handler`).

use rowlock_model::Outcome;
use rowlock_model::cause::{Fact, Pattern, UpgradeObstacle};
use rowlock_model::inspection::LockEntry;
use rowlock_model::preemption::{PausePoint, PointKind};
use rowlock_model::schedule::{Choice, Event};

use super::results::{Found, Run};
use super::start_of;

/// The result codes `SQLITE_BUSY` and `SQLITE_BUSY_SNAPSHOT`.
const BUSY: &str = "5";
const BUSY_SNAPSHOT: &str = "517";

fn is_read_lock(lock: &LockEntry) -> bool {
    matches!(&*lock.mode, "SHARED" | "WAL_READ_LOCK")
}

/// Returns whether other connections can start reading while `lock` is held.
fn admits_readers(lock: &LockEntry) -> bool {
    !matches!(&*lock.mode, "PENDING" | "EXCLUSIVE")
}

impl Run<'_> {
    /// Explains the failure in step `write` if SQLite returned `SQLITE_BUSY` or
    /// `SQLITE_BUSY_SNAPSHOT` at once, without waiting for the busy timeout. That happens to a
    /// write in a transaction that has already read, and to a change of the journal mode.
    pub(super) fn refused_upgrade(&self, write: usize) -> Found {
        let event = &self.log.events[write];
        let Some(Outcome::Failed(error)) = &event.outcome else {
            return None;
        };
        if ![BUSY, BUSY_SNAPSHOT].contains(&&*error.code)
            || matches!(event.choice, Choice::Expire(_))
        {
            return None;
        }
        let own = Some(self.session(write)?);
        let held = self.file_locks(write).find(|lock| lock.session == own);
        let mut others = self.file_locks(write).filter(|lock| lock.session != own);
        let writer = others.find(|lock| !is_read_lock(lock));
        let journal_mode = self.requested_journal_mode(write);
        let read = match held {
            Some(lock) if is_read_lock(lock) => self.taken(write, lock)?,
            // A change of the journal mode takes its read lock in the same statement. If another
            // connection had blocked even that, the statement would have waited for the busy
            // timeout, which is another problem.
            None if journal_mode.is_some() && writer.is_none_or(admits_readers) => {
                start_of(self.log.events, write)
            }
            _ => return None,
        };
        let obstacle = match journal_mode.as_deref() {
            Some(mode) if mode != "wal" => UpgradeObstacle::OpenConnection,
            _ if &*error.code == BUSY_SNAPSHOT => {
                UpgradeObstacle::Commit(self.commit_between(read, write)?)
            }
            _ => UpgradeObstacle::Writer(self.taken(write, writer?)?),
        };
        let pattern = match journal_mode {
            Some(_) => Pattern::JournalSwitch,
            None => Pattern::LockUpgrade,
        };
        let fact = Fact::NotUpgraded {
            read,
            write,
            obstacle,
        };
        Some((pattern, vec![fact, Fact::Failed(write)]))
    }

    /// Returns the journal mode that the statement of `step` sets with `PRAGMA journal_mode`, if it
    /// does. If the step belongs to a script of several statements, it is known to be at that
    /// `PRAGMA` only if the script had just paused there.
    fn requested_journal_mode(&self, step: usize) -> Option<String> {
        let events = self.log.events;
        let is_own = |event: &&Event| event.actor == events[step].actor;
        let previous = events[..step].iter().rfind(is_own);
        let has_paused = matches!(previous.and_then(|event| event.outcome.as_ref()),
            Some(Outcome::Pauses(Some(PausePoint::Preemption(point))))
                if point.kind == PointKind::JournalSwitch);
        let sent = Vec::from_iter(self.log.parsed(start_of(events, step)));
        let mut modes = sent
            .iter()
            .filter_map(|statement| statement.requested_journal_mode());
        modes.next().filter(|_| has_paused || sent.len() == 1)
    }

    /// Returns the locks that are held on the database file before `step`.
    fn file_locks(&self, step: usize) -> impl Iterator<Item = &LockEntry> {
        let state = self.trace.states.get(step);
        let locks = state.into_iter().flat_map(|state| &state.locks);
        locks.filter(|lock| lock.is_granted && lock.kind == "database")
    }

    /// Returns a step between `read` and `write` in which another connection committed a change.
    fn commit_between(&self, read: usize, write: usize) -> Option<usize> {
        let events = self.log.events;
        let is_other = |step: &usize| {
            (read..write).contains(step) && events[*step].actor != events[write].actor
        };
        let changes = self.log.writes.iter().filter(|write| write.is_committed);
        let mut commits = changes.filter_map(|write| self.end_of_transaction(write.step));
        commits.find(is_other).or_else(|| {
            // A change of the schema writes no row. It is known if only one step can have committed
            // it.
            let may_commit = |step: &usize| {
                let result = self.result(*step);
                result.is_some_and(|result| result.columns.is_empty() && &*result.tag != "ROLLBACK")
                    && self.end_of_transaction(*step) == Some(*step)
            };
            let mut steps = (read..write).filter(is_other).filter(may_commit);
            steps.next().filter(|_| steps.next().is_none())
        })
    }
}
