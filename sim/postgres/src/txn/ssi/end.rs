//! Commit and rollback of SERIALIZABLE transactions, and cleanup of the SSI state that they leave.

use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;

use super::{Phase, Ssi, SxactId, top_xid};
use crate::{Store, Xid, errors};

impl Store {
    /// Runs the pre-commit check (`PreCommit_CheckForSerializationFailure` on the server). Fails if
    /// the transaction is doomed. Otherwise dooms the pivots in progress for which it is the Tout
    /// that commits first.
    pub(crate) fn ssi_prepare(&mut self, session: SessionId) -> Result<(), DbError> {
        let Some(me) = self.sxact(session) else {
            return Ok(());
        };
        self.ssi_record_conflicts(true);
        let ssi = self.ssi();
        if ssi.find(me).doomed {
            return Err(errors::serialization_pivot("commit attempt"));
        }
        let mut victims: Vec<SxactId> = Vec::new();
        for pivot in ssi.readers_of(me) {
            if pivot.is_committed() || pivot.doomed || victims.contains(&pivot.id) {
                continue;
            }
            let is_pivot = ssi
                .readers_of(pivot.id)
                .any(|tin| tin.id == me || (!tin.is_committed() && !tin.read_only && !tin.doomed));
            if !is_pivot {
                continue;
            }
            if pivot.is_prepared() {
                return Err(errors::serialization_prepared_pivot());
            }
            victims.push(pivot.id);
        }
        for victim in victims {
            self.ssi_mut().find_mut(victim).doomed = true;
        }
        let counters = self.world.counters_mut();
        counters.logical_time += 1;
        let now = counters.logical_time;
        let own_xact = self.ssi_mut().find_mut(me);
        own_xact.prepared_at = now;
        own_xact.phase = Phase::Prepared;
        Ok(())
    }

    /// Transfers the SSI state of a prepared transaction to its dummy session.
    pub(crate) fn ssi_transfer(&mut self, from: SessionId, to: SessionId, xid: Xid) {
        let Some(me) = self.sxact(from) else {
            return;
        };
        self.ssi_record_conflicts(true);
        self.ssi_record_xids();
        let ssi = self.ssi_mut();
        let Some(at) = ssi.xacts.iter().position(|x| x.id == me) else {
            return;
        };
        let mut own_xact = ssi.xacts.remove(at);
        own_xact.session = to;
        own_xact.xid = Some(xid);
        let at = ssi
            .xacts
            .partition_point(|x| !x.is_committed() && x.session < to);
        ssi.xacts.insert(at, own_xact);
    }

    /// Marks a prepared transaction as a writer. Whether it wrote is not retained, so it is assumed
    /// to have.
    pub(crate) fn ssi_mark_wrote(&mut self, session: SessionId) {
        if let Some(id) = self.sxact(session) {
            self.ssi_mut().find_mut(id).wrote = true;
        }
    }

    /// Ends the session's transaction. `committed` is its commit sequence number (0 if it wrote
    /// nothing), or `None` for a rollback.
    pub(crate) fn ssi_end(&mut self, session: SessionId, committed: Option<u64>) {
        if !self.ssi_in_use() {
            return;
        }
        let Some(me) = self.sxact(session) else {
            return;
        };
        self.ssi_record_conflicts(true);
        self.ssi_record_xids();
        let commits = committed.is_some() && !self.ssi().find(me).is_safe;
        let next = Xid(self.world.counters().xid + 1);
        let xid = top_xid(&self.world, session);
        let counters = self.world.counters_mut();
        counters.logical_time += u64::from(commits);
        let now = counters.logical_time;
        let ssi = self.ssi_mut();
        let ending = ssi.find_mut(me);
        let xmin = ending.xmin;
        ending.finished_before = next;
        if commits {
            ending.phase = Phase::Committed;
            ending.committed_at = now;
            ending.commit_csn = committed.filter(|csn| *csn != 0);
            ending.xid = xid;
            ending.read_only |= !ending.wrote;
        } else {
            ending.doomed = true;
        }
        if commits {
            ssi.prune_conflicts(me, now);
        }
        ssi.update_reader_safety(me, commits);
        if commits {
            // Committed transactions follow those in progress, in commit order.
            let at = ssi.xacts.iter().position(|x| x.id == me);
            let own_xact = ssi
                .xacts
                .remove(at.unwrap_or_else(|| unreachable!("the transaction was found above")));
            ssi.xacts.push(own_xact);
        } else {
            ssi.remove(me);
        }
        // The server cleans up when the last transaction with the oldest snapshot ends.
        let mut active = ssi.xacts.iter().filter(|x| !x.is_committed());
        if active.all(|x| x.xmin > xmin) {
            ssi.remove_finished();
        }
    }
}

impl Ssi {
    /// Drops, at commit, the conflicts that cannot affect any future decision.
    fn prune_conflicts(&mut self, me: SxactId, now: u64) {
        let xact_entry = self.find(me);
        let counts = !xact_entry.read_only;
        let earliest = self
            .writers_of(me)
            .filter(|w| w.is_committed())
            .map(|w| w.prepared_at)
            .min();
        let dropped_out = |w: &super::Sxact| w.is_committed() || w.snapshot_at >= now;
        let dropped_in = |r: &super::Sxact| r.is_committed() || r.read_only;
        let retained: Vec<(SxactId, SxactId)> = self
            .conflicts
            .iter()
            .filter(|(r, w)| {
                !((*r == me && dropped_out(self.find(*w)))
                    || (*w == me && dropped_in(self.find(*r))))
            })
            .copied()
            .collect();
        self.conflicts = retained;
        if let Some(earliest) = earliest.filter(|_| counts) {
            let own_xact = self.find_mut(me);
            own_xact.conflict_out = true;
            own_xact.earliest_out = earliest;
        }
    }

    /// Updates the snapshot safety of the READ ONLY transactions that are concurrent with an ending
    /// writer.
    fn update_reader_safety(&mut self, me: SxactId, commits: bool) {
        let own_xact = self.find(me);
        if own_xact.declared_read_only {
            self.possibly_unsafe.retain(|(reader, _)| *reader != me);
            return;
        }
        let makes_unsafe = commits && own_xact.wrote && own_xact.conflict_out;
        let earliest = own_xact.earliest_out;
        let readers: Vec<SxactId> = self
            .possibly_unsafe
            .iter()
            .filter(|(_, writer)| *writer == me)
            .map(|(reader, _)| *reader)
            .collect();
        for reader in readers {
            if makes_unsafe && earliest <= self.find(reader).snapshot_at {
                self.find_mut(reader).is_unsafe = true;
                self.possibly_unsafe.retain(|(r, _)| *r != reader);
                continue;
            }
            self.possibly_unsafe.retain(|pair| *pair != (reader, me));
            if !self.possibly_unsafe.iter().any(|(r, _)| *r == reader) {
                self.find_mut(reader).is_safe = true;
            }
        }
    }

    /// Removes the committed transactions that overlap no transaction in progress. If only READ
    /// ONLY transactions are in progress, no write can conflict with past reads, so only
    /// information about writes is kept.
    fn remove_finished(&mut self) {
        let active = self.xacts.iter().filter(|x| !x.is_committed());
        let oldest = active.clone().map(|x| x.xmin).min();
        let has_writers = active.clone().any(|x| !x.declared_read_only);
        let is_finished = |x: &&super::Sxact| {
            x.is_committed()
                && (oldest.is_none_or(|xmin| x.finished_before <= xmin)
                    || (!has_writers && x.read_only))
        };
        let finished: Vec<SxactId> = self
            .xacts
            .iter()
            .filter(is_finished)
            .map(|x| x.id)
            .collect();
        for id in finished {
            self.remove(id);
        }
        if has_writers {
            return;
        }
        let committed: Vec<SxactId> = self
            .xacts
            .iter()
            .filter(|x| x.is_committed())
            .map(|x| x.id)
            .collect();
        for id in committed {
            self.find_mut(id).locks.clear();
            self.conflicts.retain(|(_, writer)| *writer != id);
        }
    }
}
