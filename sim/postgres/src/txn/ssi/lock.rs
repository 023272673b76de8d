//! SIREAD locks: what a transaction has read. They block nobody.
//!
//! A lock on something that a coarser lock of the transaction covers is not taken. More than two row
//! locks on a page become a lock on the page; more than 31 row and page locks on a relation become a
//! lock on the relation.

use super::{SxactId, Target};
use crate::storage::object::name;
use crate::{RelId, Store};
use rowlock_sql_postgres::plan::catalog::Table;

/// How many row locks on one page are kept as such (`max_pred_locks_per_page`).
const MAX_LOCKS_PER_PAGE: usize = 2;
/// How many row and page locks on one relation are kept as such (`max_pred_locks_per_relation` at
/// its default, with the default `max_pred_locks_per_transaction`).
const MAX_LOCKS_PER_RELATION: usize = 31;

impl Store {
    /// Takes a SIREAD lock for a transaction.
    pub(super) fn acquire_predicate_lock(&mut self, id: SxactId, target: Target) {
        let rel = target.relation();
        let session = self.ssi().find(id).session;
        if self.world.footprint.is_on() {
            let table = self.table_of(rel);
            self.world.footprint.write(name::reads_of(session, table));
        }
        if self.is_covered(id, target) {
            return;
        }
        // Ancestors count the new lock already; the coarsest that has too many is locked instead.
        let page = self
            .page_of_target(target)
            .filter(|_| matches!(target, Target::Tuple(..)));
        let mut promoted = None;
        if let Some(page) = page
            && self.locks_on_page(id, rel, page) + 1 > MAX_LOCKS_PER_PAGE
        {
            promoted = Some(Target::Page(rel, page));
        }
        if !matches!(target, Target::Relation(_))
            && self.locks_on(id, rel) + 1 > MAX_LOCKS_PER_RELATION
        {
            promoted = Some(Target::Relation(rel));
        }
        if let Some(coarser) = promoted {
            self.acquire_predicate_lock(id, coarser);
            return;
        }
        let finer: Vec<Target> = match target {
            Target::Tuple(..) => Vec::new(),
            Target::Page(_, page) => {
                let locks = self.ssi().find(id).locks.iter().copied();
                locks
                    .filter(|t| matches!(t, Target::Tuple(r, _) if *r == rel))
                    .filter(|t| self.page_of_target(*t) == Some(page))
                    .collect()
            }
            Target::Relation(_) => {
                let locks = self.ssi().find(id).locks.iter().copied();
                locks.filter(|t| t.relation() == rel).collect()
            }
        };
        let locks = &mut self.ssi_mut().find_mut(id).locks;
        locks.retain(|t| !finer.contains(t));
        let at = locks.partition_point(|t| *t < target);
        locks.insert(at, target);
    }

    /// Whether a transaction has this lock, or a coarser one.
    fn is_covered(&self, id: SxactId, target: Target) -> bool {
        let locks = &self.ssi().find(id).locks;
        let has = |target: Target| locks.binary_search(&target).is_ok();
        let rel = target.relation();
        has(target)
            || has(Target::Relation(rel))
            || self
                .page_of_target(target)
                .is_some_and(|page| has(Target::Page(rel, page)))
    }

    fn locks_on(&self, id: SxactId, rel: RelId) -> usize {
        let locks = self.ssi().find(id).locks.iter();
        locks.filter(|t| t.relation() == rel).count()
    }

    fn locks_on_page(&self, id: SxactId, rel: RelId, page: u32) -> usize {
        let locks = self.ssi().find(id).locks.iter();
        locks
            .filter(|t| matches!(t, Target::Tuple(r, _) if *r == rel))
            .filter(|t| self.page_of_target(**t) == Some(page))
            .count()
    }

    pub(super) fn page_of_target(&self, target: Target) -> Option<u32> {
        match target {
            Target::Relation(_) => None,
            Target::Page(_, page) => Some(page),
            Target::Tuple(_, version) => Some(self.page_of(version)),
        }
    }

    /// A table is written anew: who has read a part of it or of its indexes has read all of it.
    pub(crate) fn ssi_table_rewritten(&mut self, table: &Table) {
        self.ssi_record_conflicts(true);
        for at in 0..self.ssi().xacts.len() {
            let before = &self.ssi().xacts[at].locks;
            let is_of = |rel| rel == table.id || table.indexes.iter().any(|index| index.id == rel);
            let whole = |lock: &Target| match is_of(lock.relation()) {
                true => Target::Relation(table.id),
                false => *lock,
            };
            let mut locks: Vec<Target> = before.iter().map(whole).collect();
            locks.sort_unstable();
            locks.dedup();
            self.ssi_mut().xacts[at].locks = locks;
        }
    }
}
