//! SIREAD (predicate) locks, which record a transaction's reads and never block.
//!
//! A lock is not taken if a coarser lock of the same transaction covers it. More than two tuple
//! locks on a page are promoted to a page lock. More than 31 tuple and page locks on a relation are
//! promoted to a relation lock.

use rowlock_sql_postgres::plan::catalog::Table;

use super::{SxactId, Target};
use crate::storage::object::name;
use crate::{RelId, Store};

/// The maximum number of tuple locks on a page before promotion (`max_pred_locks_per_page`).
const MAX_LOCKS_PER_PAGE: usize = 2;
/// The maximum number of tuple and page locks on a relation before promotion, with the defaults of
/// `max_pred_locks_per_relation` and `max_pred_locks_per_transaction`.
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
        // Count the new lock against its page and relation, and promote to the coarsest level that
        // exceeds its limit.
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

    /// Returns whether a transaction holds this lock or a coarser one that covers it.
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

    /// Handles a table rewrite by promoting every lock on the table or its indexes to a lock on the
    /// whole table.
    pub(crate) fn ssi_table_rewritten(&mut self, table: &Table) {
        let is_of = |rel| rel == table.id || table.indexes.iter().any(|index| index.id == rel);
        self.ssi_promote_to_table(table, is_of);
    }

    /// Replaces every lock on a relation that `is_of` selects by a lock on the whole table.
    pub(crate) fn ssi_promote_to_table(&mut self, table: &Table, is_of: impl Fn(RelId) -> bool) {
        self.ssi_record_conflicts(true);
        for at in 0..self.ssi().xacts.len() {
            let before = &self.ssi().xacts[at].locks;
            let whole = |lock: &Target| {
                if is_of(lock.relation()) {
                    Target::Relation(table.id)
                } else {
                    *lock
                }
            };
            let mut locks: Vec<Target> = before.iter().map(whole).collect();
            locks.sort_unstable();
            locks.dedup();
            self.ssi_mut().xacts[at].locks = locks;
        }
    }
}
