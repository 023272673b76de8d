//! Caches the access path chosen for a table source. A source is usually read the same way as last
//! time, and choosing the path can take longer than the rest of the statement.

use std::sync::{Mutex, PoisonError};

use rowlock_engine::interrupt;
use rowlock_model::Value;

use super::query::SortKey;
use crate::catalog::TableId;
use crate::exec::storage::{AccessPlan, Purpose, SourcePlan};

/// The maximum number of cached access paths per source.
const MAX_ENTRIES: usize = 32;

/// The access paths previously chosen for a source. They are derived from the source and the
/// request, so the cache is ignored when sources are compared or cloned.
#[derive(Debug, Default)]
pub struct AccessPathCache(Mutex<Vec<CacheEntry>>);

/// A cached access path with all the inputs that determine it, other than the source itself.
#[derive(Debug)]
struct CacheEntry {
    contents: u128,
    purposes: Vec<Purpose>,
    constants: Vec<Vec<Option<Vec<Value>>>>,
    order: Vec<SortKey>,
    limit: Option<u64>,
    choice: AccessPlan,
    counted_tables: Vec<TableId>,
}

impl Clone for AccessPathCache {
    fn clone(&self) -> AccessPathCache {
        AccessPathCache::default()
    }
}

impl PartialEq for AccessPathCache {
    fn eq(&self, _: &AccessPathCache) -> bool {
        true
    }
}

impl AccessPathCache {
    /// Returns the cached access path for `plan` and `contents`, or calls `choose` and caches its
    /// result. `contents` is a hash of the database state that the optimizer sees. Also returns the
    /// tables whose row counts determined the choice; the caller counts as having read them.
    ///
    /// # Errors
    /// Returns the error of `choose`. Errors are not cached.
    pub fn get_or_choose<E>(
        &self,
        plan: &SourcePlan<'_>,
        contents: u128,
        choose: impl FnOnce() -> Result<(AccessPlan, Vec<TableId>), E>,
    ) -> Result<(AccessPlan, Vec<TableId>), E> {
        // A panic cannot leave the cache inconsistent, so poisoning is ignored.
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let same = |entries: &&CacheEntry| {
            entries.contents == contents
                && entries.limit == plan.limit
                && entries.purposes == plan.purposes
                && entries.constants == plan.constants
                && entries.order == plan.order
        };
        if let Some(entries) = entries.iter().find(same) {
            return Ok((entries.choice.clone(), entries.counted_tables.clone()));
        }
        let (choice, counted) = choose()?;
        if interrupt::reason().is_some() {
            // The choice rests on incomplete estimates.
            return Ok((choice, counted));
        }
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        entries.push(CacheEntry {
            contents,
            purposes: plan.purposes.to_vec(),
            constants: plan.constants.to_vec(),
            order: plan.order.to_vec(),
            limit: plan.limit,
            choice: choice.clone(),
            counted_tables: counted.clone(),
        });
        Ok((choice, counted))
    }
}
