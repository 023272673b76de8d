//! Executes `INSERT ... ON CONFLICT`.
//!
//! The arbiter indexes are probed first, without storing anything. If the key is free, the row is
//! inserted speculatively, and the insertion is aborted if a concurrent one won. It enters every
//! index before that, so the concurrent row is an error in an index that is not an arbiter.
//!
//! If the key is taken, the action applies to the newest version of the conflicting row, so
//! `DO UPDATE` in READ COMMITTED can act on a row that its snapshot cannot see. There is no
//! EvalPlanQual recheck: if the row was deleted or updated by the time it is locked, the whole
//! process restarts.

use rowlock_model::Row;
use rowlock_sql_postgres::plan::catalog::{Index, Table};
use rowlock_sql_postgres::plan::expr;
use rowlock_sql_postgres::plan::write::{ConflictAction, OnConflict};

use super::bound::{BoundRow, OuterScope};
use super::foreign_key::RowEvent;
use super::index_entries::{Arbiters, Constraint, RowWrite, constraints};
use super::partition::Leaf;
use super::trigger::{TriggerOp, assigned_columns};
use super::write::{RowWriteResult, lock_mode_for_assignments};
use super::{Exec, Stop, walk};
use crate::{Creation, Entry, Follow, LockOutcome, UniqueCheck, VersionId, WaitPolicy, errors};

impl Exec<'_> {
    /// Inserts a row or performs the conflict action. If a version was written, returns the one
    /// that it replaces, if any, and the new one. `drawn` lists the columns with a newly drawn value.
    pub(super) fn insert_on_conflict(
        &mut self,
        root: &Table,
        leaf: &Leaf,
        conflict: &OnConflict,
        row: &Row,
        drawn: &[usize],
        outer: OuterScope<'_>,
    ) -> Result<Option<(Option<VersionId>, VersionId)>, Stop> {
        let table = &*leaf.table;
        let arbiters = if conflict.arbiters.is_empty() {
            if table.indexes.iter().any(|i| i.unique && i.deferrable) {
                return Err(errors::deferrable_arbiter().into());
            }
            Arbiters::All
        } else {
            Arbiters::Indexes(self.partition_arbiters(root, table, &conflict.arbiters))
        };
        loop {
            match self.find_conflicting_row(table, &arbiters, row, outer)? {
                None => {
                    let inserted =
                        self.insert_speculatively(table, &arbiters, row, drawn, outer)?;
                    if let Some(version) = inserted {
                        return Ok(Some((None, version)));
                    }
                }
                Some(existing) => match &conflict.action {
                    ConflictAction::Nothing => {
                        self.check_conflict_visible(existing)?;
                        return Ok(None);
                    }
                    ConflictAction::Update { set, filter } => {
                        let set = &*leaf.to_leaf_assignments(set);
                        if !self.lock_existing(table, set, existing)? {
                            continue;
                        }
                        self.check_conflict_visible(existing)?;
                        self.trace_conflict(existing);
                        let bound = [
                            self.bind_for_leaf(leaf, existing),
                            BoundRow::computed(leaf.to_ancestor_row(row)),
                        ];
                        if let Some(filter) = filter {
                            let passes = outer
                                .with_scope(&bound, |scope| expr::test(filter, scope, self))?;
                            if passes != Some(true) {
                                return Ok(None);
                            }
                        }
                        let old = self.store.row(existing).to_vec();
                        let new = self.apply_assignments(set, old, &bound, outer)?;
                        let old = Row::clone(self.store.row(existing));
                        let columns = assigned_columns(set);
                        let new =
                            self.before_row(table, TriggerOp::Update, &columns, Some(&old), new)?;
                        let Some(new) = new else {
                            return Ok(None);
                        };
                        if table.id != root.id {
                            let mut whole = new.clone();
                            self.compute_generated(table, &mut whole, outer)?;
                            if !self.satisfies_partition(table, &whole.into())? {
                                return Err(errors::upsert_changes_partition().into());
                            }
                        }
                        let new = self.finish_row(table, new, outer)?;
                        return match self.replace(table, set, existing, new, outer)? {
                            RowWriteResult::Done(version) => Ok(Some((Some(existing), version))),
                            RowWriteResult::Skip
                            | RowWriteResult::Deleted
                            | RowWriteResult::SelfModified => Ok(None),
                            RowWriteResult::Newer(_) => continue,
                        };
                    }
                },
            }
        }
    }

    /// Maps arbiter indexes of a partitioned table to the positions of the corresponding indexes of
    /// a partition.
    fn partition_arbiters(&self, root: &Table, table: &Table, arbiters: &[usize]) -> Vec<usize> {
        if root.id == table.id {
            return arbiters.to_vec();
        }
        let root_ids: Vec<_> = arbiters.iter().map(|a| root.indexes[*a].id).collect();
        let chain = self.ancestors(table.id);
        let belongs = |index: &&Index| {
            let mut at = index.parent;
            while let Some(id) = at {
                if root_ids.contains(&id) {
                    return true;
                }
                let mut indexes = chain.iter().flat_map(|t| &t.indexes);
                at = indexes.find(|i| i.id == id).and_then(|i| i.parent);
            }
            false
        };
        let table_indexes = table.indexes.iter().enumerate();
        table_indexes
            .filter(|(_, index)| belongs(index))
            .map(|(i, _)| i)
            .collect()
    }

    /// Returns the live row, if any, that conflicts with `row` in one of the arbiters. Waits for
    /// transactions whose outcome determines this.
    fn find_conflicting_row(
        &mut self,
        table: &Table,
        arbiters: &Arbiters,
        row: &Row,
        outer: OuterScope<'_>,
    ) -> Result<Option<VersionId>, Stop> {
        for arbiter in constraints(table).filter(|each| arbiters.contains(table, *each)) {
            let index = match arbiter {
                Constraint::Index(at) => &table.indexes[at],
                Constraint::Exclusion(at) => {
                    let candidates = self.exclusion_candidates(table, at, row, None, outer)?;
                    match self
                        .store
                        .await_exclusion_conflict(self.run, None, &candidates)?
                    {
                        None => continue,
                        found => return Ok(found),
                    }
                }
            };
            let Some(key) = self.index_key(index, row, outer)? else {
                continue;
            };
            if index.keys.iter().any(|k| walk::calls_routine(&k.expr)) {
                // The server also computes the key of the row that it finds, which is observable
                // through function calls.
                while let Some((found, depends)) = self.store.peek_unique(self.run, index.id, &key)
                {
                    // The version may have been removed by the time of a rerun.
                    let values = || Ok(Entry::Values(self.store.row(found).to_vec()));
                    if let Entry::Values(existing) = self.run.once(values)? {
                        self.index_key(index, &existing.into(), outer)?;
                    }
                    if !depends {
                        return Ok(Some(found));
                    }
                    // Wait, then check again.
                    self.store.await_key(self.run, index.id, &key)?;
                }
                continue;
            }
            let check = self.store.probe_unique(self.run, index.id, &key)?;
            if let UniqueCheck::Conflict(existing) = check {
                return Ok(Some(existing));
            }
        }
        Ok(None)
    }

    /// Inserts the row speculatively. Returns `None` if another row has taken an arbiter's key in
    /// the meantime.
    fn insert_speculatively(
        &mut self,
        table: &Table,
        arbiters: &Arbiters,
        row: &Row,
        drawn: &[usize],
        outer: OuterScope<'_>,
    ) -> Result<Option<VersionId>, Stop> {
        self.check_insert_conflict(table)?;
        let version = self
            .store
            .insert(self.run, &self.snapshot, table.id, Row::clone(row));
        self.store.set_speculative(self.run, version, true);
        let write = RowWrite::Speculative { drawn, arbiters };
        if self.insert_index_entries(table, row, version, write, outer)? {
            self.store.retract(self.run, version);
            self.rechecks.clear();
            return Ok(None);
        }
        self.store.set_speculative(self.run, version, false);
        self.wrote = true;
        self.queue(table, RowEvent::Insert(Row::clone(row)), version);
        self.after_row(table, TriggerOp::Insert, &[], None, Some(row))?;
        Ok(Some(version))
    }

    /// Locks the conflicting row. Returns `false` if it changed in the meantime.
    fn lock_existing(
        &mut self,
        table: &Table,
        set: &[rowlock_sql_postgres::plan::write::Assignment],
        existing: VersionId,
    ) -> Result<bool, Stop> {
        let outcome = self.store.lock_row(
            self.run,
            &self.snapshot,
            existing,
            lock_mode_for_assignments(table, set),
            WaitPolicy::Block,
            Follow::NONE,
        )?;
        match outcome {
            LockOutcome::Locked => Ok(true),
            LockOutcome::Invisible | LockOutcome::SelfModified(_) => {
                Err(errors::upsert_twice().into())
            }
            LockOutcome::Updated | LockOutcome::LockedNewer(_)
                if self.uses_transaction_snapshot() =>
            {
                Err(errors::concurrent_update().into())
            }
            LockOutcome::Deleted if self.uses_transaction_snapshot() => {
                Err(errors::concurrent_delete().into())
            }
            LockOutcome::Updated | LockOutcome::LockedNewer(_) | LockOutcome::Deleted => Ok(false),
            LockOutcome::WouldBlock => {
                unreachable!("a blocking lock request never returns WouldBlock")
            }
        }
    }

    /// In REPEATABLE READ and SERIALIZABLE, checks that the conflicting row is visible in the
    /// snapshot or was written by this transaction.
    fn check_conflict_visible(&mut self, existing: VersionId) -> Result<(), Stop> {
        if !self.uses_transaction_snapshot()
            || self.store.visible(self.session, &self.snapshot, existing)
        {
            return Ok(());
        }
        let is_own_version = match self.store.version(existing).creation {
            Creation::InProgress { owner, .. } => owner.session == self.session,
            _ => false,
        };
        if is_own_version {
            return Ok(());
        }
        Err(errors::concurrent_update().into())
    }
}
