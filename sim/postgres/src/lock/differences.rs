//! The conditions of the [known differences](crate::difference) that concern table locks.

use rowlock_model::schedule::SessionId;

use super::{LockMode, Tag, conflicts};
use crate::difference::GENERIC_PLAN;
use crate::{RelId, Store};

type Lock = (RelId, LockMode);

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
        if mode <= LockMode::ShareUpdateExclusive {
            return;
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
}
