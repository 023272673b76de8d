//! The conditions of the [known differences](crate::difference) that concern table locks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_engine::difference::AppliedDifference;
use rowlock_engine::discovery;
use rowlock_model::schedule::SessionId;

use super::{LockMode, Tag, conflicts};
use crate::difference::{ADJACENT_TABLE_LOCKS, GENERIC_PLAN, ROW_TYPE_LOCK};
use crate::{RelId, Store};

type Lock = (RelId, LockMode);

/// The sequences of table locks that single statements have requested without waiting in between.
/// They are not part of the state, and undo keeps them.
#[derive(Clone, Debug, Default)]
pub(crate) struct LockSequences {
    /// The locks of the running statement so far.
    current: Vec<Lock>,
    /// The sessions and the texts of the requests that each sequence occurred in.
    seen: BTreeMap<Vec<Lock>, BTreeSet<(SessionId, Arc<str>)>>,
}

impl LockSequences {
    /// Ends the sequence of a statement of the request `sql`, which has completed or is suspended.
    /// That of a resumed statement is ignored, because it lacks the locks from before the wait.
    #[inline]
    pub(crate) fn finish(&mut self, session: SessionId, sql: &Arc<str>, is_resumed: bool) {
        if self.current.len() > 1 && !is_resumed {
            let sources = match self.seen.get_mut(&self.current) {
                Some(sources) => sources,
                None => self.seen.entry(self.current.clone()).or_default(),
            };
            if sources.insert((session, Arc::clone(sql))) {
                discovery::record();
            }
        }
        self.current.clear();
    }

    /// Returns the requests that could deadlock if they were preempted between two locks.
    fn applied(&self) -> Option<AppliedDifference> {
        let is_strong = |(table, mode): &Lock| !Tag::Relation(*table).is_weak(*mode);
        let strong = self
            .seen
            .iter()
            .filter(|(locks, _)| locks.iter().any(is_strong));
        let mut requests = BTreeSet::new();
        for (locks, sources) in strong {
            for (_, others) in self.seen.iter().filter(|(s, _)| can_deadlock(locks, s)) {
                for (a, b) in sources
                    .iter()
                    .flat_map(|a| others.iter().map(move |b| (a, b)))
                {
                    if a.0 != b.0 {
                        requests.extend([&a.1, &b.1].map(|sql| Some(Arc::clone(sql))));
                    }
                }
            }
        }
        (!requests.is_empty()).then(|| AppliedDifference {
            difference: &ADJACENT_TABLE_LOCKS,
            requests: requests.into_iter().collect(),
        })
    }
}

/// Returns whether two sessions can each hold the first locks of a sequence, and wait for the other.
fn can_deadlock(first: &[Lock], second: &[Lock]) -> bool {
    let conflict = |a: &Lock, b: &Lock| a.0 == b.0 && conflicts(a.1).contains(b.1);
    // How far the second session gets while the first holds the locks before `wanted`.
    let mut available = second.len();
    for wanted in first {
        let Some(holder) = second[..available].iter().position(|l| conflict(wanted, l)) else {
            continue;
        };
        if available < second.len() {
            return true;
        }
        available = holder;
    }
    false
}

/// Identifies a table and a lock mode in the records of [`GENERIC_PLAN`].
fn object((table, mode): Lock) -> u64 {
    u64::from(table.0) << 8 | mode as u64
}

impl Store {
    /// Records a request for a table lock that the session does not hold in that mode.
    pub(super) fn record_table_lock(&mut self, session: SessionId, (table, mode): Lock) {
        if !self.differences.is_recording() {
            return;
        }
        // Such a lock keeps out every session that the request could meet.
        if self
            .held_modes(session, Tag::Relation(table))
            .contains(LockMode::AccessExclusive)
        {
            return;
        }
        self.lock_sequences.current.push((table, mode));
        if mode <= LockMode::ShareUpdateExclusive {
            return;
        }
        if mode == LockMode::AccessExclusive {
            self.differences
                .record_cause(&ROW_TYPE_LOCK, u64::from(table.0));
        }
        let (schema, _) = self.catalog_unrecorded().view(None);
        let partition = schema.tables.get(&table).filter(|t| t.partition.is_some());
        let Some(&parent) = partition.and_then(|table| table.parents.first()) else {
            return;
        };
        // A statement on the parent waits for a lock there under any plan.
        let above = self.held_modes(session, Tag::Relation(parent));
        for weak in [
            LockMode::AccessShare,
            LockMode::RowShare,
            LockMode::RowExclusive,
        ] {
            if conflicts(weak).contains(mode) && !conflicts(weak).intersects(above) {
                self.differences
                    .record_cause(&GENERIC_PLAN, object((table, weak)));
            }
        }
    }

    /// Records that a generic plan of the running statement would take this lock as well.
    pub(crate) fn record_generic_lock(&mut self, lock: Lock) {
        self.differences
            .record_if_caused(&GENERIC_PLAN, object(lock));
    }

    /// Records that the running statement declares a variable of the row type of `table`.
    pub(crate) fn record_row_type_use(&mut self, session: SessionId, table: RelId) {
        // Any lock on the table keeps out `ACCESS EXCLUSIVE`.
        let held = self.held_modes(session, Tag::Relation(table));
        if !conflicts(LockMode::AccessExclusive).intersects(held) {
            self.differences
                .record_if_caused(&ROW_TYPE_LOCK, u64::from(table.0));
        }
    }

    /// Returns the known differences whose conditions have been met, ordered by name.
    pub(crate) fn applied_differences(&self) -> Vec<AppliedDifference> {
        let mut applied = self.differences.applied();
        applied.extend(self.lock_sequences.applied());
        applied.sort_by_key(|each| each.difference);
        applied
    }
}
