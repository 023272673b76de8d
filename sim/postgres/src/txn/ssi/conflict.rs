//! Records rw-conflicts and detects dangerous structures (Cahill, Röhm and Fekete, "Serializable
//! Isolation for Snapshot Databases").
//!
//! `reader -> writer` means that the reader did not see the writer's change, so the reader must
//! come first in any serial order. If there is a path `Tin -> Tpivot -> Tout` and `Tout` commits
//! first of the three, no serial order may exist.

use rowlock_model::DbError;

use super::SxactId;
use crate::{Store, errors};

impl Store {
    /// Records a new conflict found by transaction `me`, which is one of the two. If the conflict
    /// completes a dangerous structure, either `me` fails immediately or the pivot is doomed to
    /// fail later.
    pub(super) fn flag_conflict(
        &mut self,
        reader: SxactId,
        writer: SxactId,
        me: SxactId,
    ) -> Result<(), DbError> {
        self.ssi_record_conflicts(true);
        if self.is_dangerous(reader, writer) {
            if me == writer {
                // Readers are checked in session order. The conflicts with the earlier ones remain
                // if the transaction continues from a savepoint.
                let session = self.ssi().find(me).session;
                self.exposes_session_order |= self.xact(session).levels.len() > 1;
                return Err(errors::serialization_pivot("write"));
            }
            let pivot = self.ssi().find(writer);
            if pivot.is_prepared() {
                // Transaction IDs are part of the state only if a program observes them. Otherwise
                // no result may depend on them.
                let xid = pivot
                    .xid
                    .filter(|_| self.world.is_exact())
                    .map_or(0, |xid| xid.0);
                return Err(errors::serialization_old_pivot(xid));
            }
            self.ssi_mut().find_mut(writer).doomed = true;
        }
        self.ssi_mut().conflicts.push((reader, writer));
        Ok(())
    }

    /// Returns whether the new conflict `reader -> writer` completes a dangerous structure.
    fn is_dangerous(&self, reader: SxactId, writer: SxactId) -> bool {
        let ssi = self.ssi();
        let r = ssi.find(reader);
        let w = ssi.find(writer);
        // The writer is a pivot whose Tout committed first and has since been removed.
        if w.is_committed() && w.conflict_out {
            return true;
        }
        // The writer is a pivot.
        let first = ssi.writers_of(writer).any(|out| {
            out.is_prepared()
                && (!r.is_committed() || out.prepared_at <= r.committed_at)
                && (!w.is_committed() || out.prepared_at <= w.committed_at)
                && (!r.read_only || out.prepared_at <= r.snapshot_at)
        });
        if first {
            return true;
        }
        // The reader is a pivot, and the writer is the Tout.
        w.is_prepared()
            && !r.read_only
            && ssi.readers_of(reader).any(|tin| {
                !tin.doomed
                    && (!tin.is_committed() || tin.committed_at >= w.prepared_at)
                    && (!tin.read_only || tin.snapshot_at >= w.prepared_at)
            })
    }
}
