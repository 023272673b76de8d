//! Reconstructs the waits of a run, and the locks that explain them.

use rowlock_model::inspection::{LockEntry, ServerState, WaitEdge};
use rowlock_model::observed::ObservedInput;
use rowlock_model::schedule::{Choice, Event, SessionId};
use rowlock_model::table_lock::TableLockMode;
use rowlock_model::{Dialect, ErrorClass, Outcome, Row};
use rowlock_oracle::without;

use super::{Sent, Tracer, Watched, query_rows};
use crate::client::DbSession;

/// If a statement locks more rows of a table than this, its locks on that table are treated as
/// unknown.
const MAX_LOCKS: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RowLock {
    /// The table and the key of the locked row, as text for a report.
    object: String,
    is_exclusive: bool,
}

/// Returns the last step in which a statement was aborted to break a deadlock.
pub(super) fn victim(events: &[Event]) -> Option<usize> {
    events.iter().rposition(
        |event| matches!(&event.outcome, Some(Outcome::Failed(e)) if e.class == ErrorClass::Deadlock),
    )
}

impl Watched {
    /// Returns the row locks that other sessions hold on this table. `rows` must be all its rows.
    /// The locked ones are those that a `SKIP LOCKED` query in `session` omits. Returns `None` if a
    /// query fails or there are too many locks.
    pub(super) fn locks(
        &self,
        rows: &[Row],
        session: &mut DbSession,
        dialect: Dialect,
    ) -> Option<Vec<RowLock>> {
        let shared = match dialect {
            Dialect::MariaDb => "LOCK IN SHARE MODE SKIP LOCKED",
            Dialect::Postgres | Dialect::MySql => "FOR SHARE SKIP LOCKED",
            Dialect::Sqlite => return None,
        };
        let free = query_rows(session, &self.item, "FOR UPDATE SKIP LOCKED")?;
        let readable = query_rows(session, &self.item, shared)?;
        let lock = |row: &Row| {
            let key = self.key(row).into_iter();
            let mut parts =
                Vec::from_iter(key.map(|(column, value)| format!("{column} = {value}")));
            if parts.is_empty() {
                parts.extend(row.iter().map(ToString::to_string));
            }
            RowLock {
                object: format!("{} ({})", self.description.name, parts.join(", ")),
                is_exclusive: !readable.contains(row),
            }
        };
        let locked = Vec::from_iter(without(rows, &free));
        (locked.len() <= MAX_LOCKS).then(|| locked.into_iter().map(lock).collect())
    }
}

fn entry(connection: usize, lock: &RowLock, is_granted: bool) -> LockEntry {
    LockEntry {
        session: Some(SessionId(connection as u8)),
        kind: "row".to_owned(),
        object: lock.object.clone(),
        mode: if lock.is_exclusive {
            "exclusive"
        } else {
            "shared"
        }
        .to_owned(),
        is_granted,
        range: None,
    }
}

/// Returns the row lock for which the statement `sent` waits because the session `blocker` has a
/// conflicting one. `held` lists the granted locks with their sessions. Returns `None` unless there
/// is exactly one best candidate.
fn contested<'a>(
    sent: &'a Sent,
    blocker: usize,
    held: &[(usize, &RowLock)],
) -> Option<&'a RowLock> {
    let conflicting = |exclusive: usize| {
        Vec::from_iter(sent.locks.iter().filter(|wanted| {
            held.iter().any(|(holder, lock)| {
                (*holder, &lock.object) == (blocker, &wanted.object)
                    && usize::from(lock.is_exclusive) + usize::from(wanted.is_exclusive)
                        == exclusive
            })
        }))
    };
    // Prefer a conflict between two exclusive locks. On PostgreSQL, the lock that a foreign key
    // check takes appears as shared, but blocks only some updates, so a conflict with a shared lock
    // may not be real.
    match (&conflicting(2)[..], &conflicting(1)[..]) {
        ([only], _) | ([], [only]) => Some(only),
        _ => None,
    }
}

impl Tracer {
    /// Takes a `state` that has the table locks after the first `steps` events, and adds the row
    /// locks and the waits at that point. `closer` is the index of the next event if that event
    /// completes a deadlock cycle. Its statement is then included as waiting, as it was just before
    /// the server broke the deadlock.
    fn lock_state(
        &self,
        events: &[Event],
        steps: usize,
        closer: Option<usize>,
        mut state: ServerState,
    ) -> ServerState {
        let is_open = |sent: &&Sent| sent.is_open(steps);
        let open = self.sent.iter().filter(is_open);
        let (done, mut waiting): (Vec<&Sent>, Vec<&Sent>) =
            open.partition(|sent| sent.end.is_some_and(|end| end < steps));
        let succeeded = done.iter().filter(|sent| sent.result.error.is_none());
        let all = succeeded.flat_map(|sent| sent.locks.iter().map(|lock| (sent.connection, lock)));
        let mut held: Vec<(usize, &RowLock)> = Vec::new();
        for (holder, lock) in all.clone() {
            let is_stronger = |(_, other): (usize, &RowLock)| {
                other.object == lock.object && other.is_exclusive && !lock.is_exclusive
            };
            if !all.clone().any(is_stronger) && !held.contains(&(holder, lock)) {
                held.push((holder, lock));
            }
        }
        state
            .locks
            .extend(held.iter().map(|(holder, lock)| entry(*holder, lock, true)));
        let earlier_waiters = Vec::from_iter(waiting.iter().map(|sent| sent.connection));
        waiting.extend(self.sent.iter().find(|sent| Some(sent.start) == closer));
        for sent in waiting {
            let named = match &events[sent.start].outcome {
                Some(Outcome::Waits(labels)) => &labels[..],
                _ => &[],
            };
            let waiter = SessionId(sent.connection as u8);
            // A statement locks a table before its rows.
            let table = state.request(waiter).cloned();
            for (blocker, label) in &self.sessions {
                let other = usize::from(blocker.0);
                let lock = contested(sent, other, &held).filter(|_| table.is_none());
                let holds_table = state.locks.iter().any(|lock| {
                    let conflicts = table.iter().any(|wanted| lock.blocks_table_lock(wanted));
                    lock.session == Some(*blocker) && lock.is_granted && conflicts
                });
                let blocks = match named {
                    // The server did not report a blocker for the statement that completed the
                    // deadlock. It must have waited for a session that was already waiting, and
                    // there is only one.
                    [] if Some(sent.start) == closer && earlier_waiters.len() == 1 => {
                        earlier_waiters[0] == other
                    }
                    [] => lock.is_some() || holds_table,
                    // The transaction that the server named may have ended since.
                    _ => {
                        let mut open = self.sent.iter().filter(is_open);
                        named.contains(label)
                            && open
                                .any(|prior| prior.connection == other && prior.start < sent.start)
                    }
                };
                if blocks && other != sent.connection {
                    let row = lock.map(|lock| entry(sent.connection, lock, false));
                    let wanted = row.as_ref().or(table.as_ref());
                    state.waits.push(WaitEdge {
                        waiter,
                        blocker: *blocker,
                        object: wanted.map(|lock| lock.object.clone()).unwrap_or_default(),
                    });
                    state.locks.extend(row);
                }
            }
        }
        state
            .locks
            .sort_by(|a, b| (&a.object, !a.is_granted).cmp(&(&b.object, !b.is_granted)));
        state.waits.sort();
        state
    }

    /// Returns the index of the event whose statement completed the last deadlock cycle. It is the
    /// last statement that was sent before the server aborted the victim or a timeout ended the
    /// cycle.
    pub(super) fn closer(&self, events: &[Event]) -> Option<usize> {
        let starts = |event: &Event| matches!(event.choice, Choice::Step(..));
        let victim = victim(events).or(self.timed_out)?;
        events[..=victim].iter().rposition(starts)
    }

    /// Returns the locks and waits after each number of events, starting with 0. If the violation
    /// is that statements wait forever, this covers the whole run. Otherwise it ends with the cycle
    /// of the last deadlock, and is empty if there was no deadlock.
    pub(super) fn lock_states(&self, events: &[Event]) -> Vec<ServerState> {
        let state = |steps| self.lock_state(events, steps, None, self.table_state(steps));
        if self.property_input == ObservedInput::Waits {
            return (0..=events.len()).map(state).collect();
        }
        let Some(closer) = self.closer(events) else {
            return Vec::new();
        };
        let mut tables = self.table_state(closer);
        tables.locks.extend(self.closing_request.clone());
        let cycle = self.lock_state(events, closer, Some(closer), tables);
        let mut states = Vec::from_iter((0..=closer).map(state));
        // If the lock behind one wait of the cycle is unknown, omit the pending table lock requests
        // from the state before it. With only those visible, the explanation could mistake the
        // deadlock for a failed lock upgrade.
        if cycle.waits.iter().any(|edge| edge.object.is_empty()) {
            let requests = &mut states[closer].locks;
            requests.retain(|lock| lock.is_granted || TableLockMode::of(lock).is_none());
        }
        states.push(cycle);
        states
    }
}
