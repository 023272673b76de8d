//! A cache of access path choices. A statement that runs again usually finds its table the same
//! size as before.

use std::sync::OnceLock;

use super::{AccessPaths, BestPath, PlannerInput, PlannerSettings, ScanRequirements};
use crate::plan::catalog::Table;

/// The first few choices made for a set of access paths. They are derived data, so cloning and
/// comparing a plan ignores them.
#[derive(Debug, Default)]
pub(super) struct PathCache([OnceLock<CacheEntry>; 4]);

/// A cached choice with the inputs that determined it.
#[derive(Debug)]
struct CacheEntry {
    pages: usize,
    /// The position and page count of each candidate index.
    index_pages: Vec<(usize, usize)>,
    requirements: ScanRequirements,
    settings: PlannerSettings,
    order: usize,
    path: BestPath,
}

impl Clone for PathCache {
    fn clone(&self) -> PathCache {
        PathCache::default()
    }
}

impl PartialEq for PathCache {
    fn eq(&self, _: &PathCache) -> bool {
        true
    }
}

/// Returns whether the fields of a cache entry determine the choice. With column statistics, it
/// also depends on the parameter values.
#[inline]
fn is_cacheable(table: &Table, input: &PlannerInput<'_>) -> bool {
    let has_own_stats =
        input.stats.map(std::ptr::from_ref) == table.stats.as_ref().map(std::ptr::from_ref);
    let ignores_params =
        input.params.is_empty() || input.stats.is_none_or(|stats| stats.columns.is_empty());
    has_own_stats && ignores_params && input.only_index.is_none()
}

impl AccessPaths {
    /// Returns the cheapest access path for a table with `pages` pages. `index_pages` maps an index
    /// position to its page count, and `order` is the number of requested sort keys.
    #[inline]
    pub fn choose(
        &self,
        table: &Table,
        input: PlannerInput<'_>,
        pages: usize,
        index_pages: impl Fn(usize) -> usize,
        requirements: &ScanRequirements,
        order: usize,
    ) -> BestPath {
        if !is_cacheable(table, &input) {
            let sizes = self.sizes(table, input, pages, index_pages);
            return self.estimate(&sizes, requirements, order).path;
        }
        for entry in self.cache.0.iter().map_while(OnceLock::get) {
            let is_same_size = |(index, pages): &(usize, usize)| index_pages(*index) == *pages;
            if entry.pages == pages
                && entry.order == order
                && entry.settings == input.settings
                && entry.requirements == *requirements
                && entry.index_pages.iter().all(is_same_size)
            {
                return entry.path;
            }
        }
        self.choose_uncached(table, input, pages, &index_pages, requirements, order)
    }

    #[cold]
    fn choose_uncached(
        &self,
        table: &Table,
        input: PlannerInput<'_>,
        pages: usize,
        index_pages: &dyn Fn(usize) -> usize,
        requirements: &ScanRequirements,
        order: usize,
    ) -> BestPath {
        let sizes = self.sizes(table, input, pages, index_pages);
        let chosen = self.estimate(&sizes, requirements, order).path;
        if let Some(free) = self.cache.0.iter().find(|slot| slot.get().is_none()) {
            let paths = self.index_paths.iter();
            let mut index_pages: Vec<_> = paths
                .map(|index_path| (index_path.index, index_pages(index_path.index)))
                .collect();
            index_pages.dedup();
            // Losing a race with another thread is harmless.
            let _ = free.set(CacheEntry {
                pages,
                index_pages,
                requirements: *requirements,
                settings: input.settings,
                order,
                path: chosen,
            });
        }
        chosen
    }
}
