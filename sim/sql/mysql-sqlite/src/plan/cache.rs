//! Choices that were made before. A source is mostly read again in the way in which it was read last,
//! and making the choice can take longer than all the rest of a statement.

use std::sync::{Mutex, PoisonError};

use rowlock_model::Value;

use super::query::SortKey;
use crate::catalog::TableId;
use crate::exec::storage::{AccessPlan, Purpose, SourcePlan};

/// More choices than this are not kept with one source.
const MAX_ENTRIES: usize = 32;

/// How a source was read before. It follows from the source and from what was asked, so it is no part
/// of what a source is.
#[derive(Debug, Default)]
pub struct AccessPathCache(Mutex<Vec<CacheEntry>>);

/// A choice with all that it follows from, the source itself aside.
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
    /// The choice that was made when `plan` was asked for like this and the choice saw the same of the
    /// database, which `contents` stands for; else the one that `choose` makes. With the tables whose
    /// numbers of rows have decided it: whoever is given the choice has read them.
    ///
    /// # Errors
    /// Those of `choose`; they are not remembered.
    pub fn get_or_choose<E>(
        &self,
        plan: &SourcePlan<'_>,
        contents: u128,
        choose: impl FnOnce() -> Result<(AccessPlan, Vec<TableId>), E>,
    ) -> Result<(AccessPlan, Vec<TableId>), E> {
        // Nothing is left half done in it by a panic.
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let same = |known: &&CacheEntry| {
            known.contents == contents
                && known.limit == plan.limit
                && known.purposes == plan.purposes
                && known.constants == plan.constants
                && known.order == plan.order
        };
        if let Some(known) = known.iter().find(same) {
            return Ok((known.choice.clone(), known.counted_tables.clone()));
        }
        let (choice, counted) = choose()?;
        if known.len() >= MAX_ENTRIES {
            known.clear();
        }
        known.push(CacheEntry {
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
