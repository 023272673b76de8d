//! The AUTO-INC table lock, which keeps the generated values of a statement consecutive (MariaDB
//! manual, "AUTO_INCREMENT Handling in InnoDB", consecutive lock mode).
//!
//! An insert with an unknown row count takes it when it first uses the counter. Other inserts take
//! it only if it is already held or requested. It is released at the end of the statement. Its
//! waits take part in deadlock detection like those for records, so its queue is stored with the
//! record locks of the clustered index, under a key that no record has.

use rowlock_model::schedule::SessionId;

use super::{LockError, LockKind, LockWaitPolicy, Mode};
use crate::storage::key::{Key, Pos};
use crate::storage::layout::TableLayout;
use crate::storage::store::Store;

/// Returns the position in the clustered index under which the lock's queue is stored.
pub(crate) fn queue_position() -> Pos {
    Pos::Record(Key([].into()))
}

impl Store {
    /// Takes the AUTO-INC lock of a table if the statement needs it. `is_bulk` means that its row
    /// count is unknown.
    pub(crate) fn lock_auto_inc(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        is_bulk: bool,
    ) -> Result<(), LockError> {
        if !self.flavor.uses_auto_inc_lock() || layout.table.temporary {
            return Ok(());
        }
        let index = layout.clustered();
        let pos = queue_position();
        let queue = self.locks(index.id, &pos);
        if queue.iter().any(|lock| lock.owner == session) || (queue.is_empty() && !is_bulk) {
            return Ok(());
        }
        let table = layout.table.id;
        let kind = LockKind::AutoInc;
        let wait = LockWaitPolicy::Wait;
        self.enqueue(session, table, index, &pos, Mode::X, kind, wait)?;
        Ok(())
    }

    /// Releases the AUTO-INC locks of a transaction, together with their lock structures.
    pub(super) fn release_auto_inc_locks(&mut self, session: SessionId) {
        let is_auto_inc = |(_, _, kind): &(_, Mode, LockKind)| *kind == LockKind::AutoInc;
        while let Some(at) = self.trx(session).lock_structs.iter().position(is_auto_inc) {
            let (index, mode, kind) = self.trx_mut(session).lock_structs.remove(at);
            self.release_one(session, index, &queue_position(), mode, kind);
        }
    }
}
