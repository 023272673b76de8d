//! Choices that were made before: a statement that runs again mostly finds its table as large as it
//! was.

use std::sync::OnceLock;

use super::{AccessPaths, BestPath, ScanRequirements};
use crate::plan::catalog::Table;

/// The first choices among the ways to a table. They follow from the ways, so they are no part of what
/// a plan is.
#[derive(Debug, Default)]
pub(super) struct PathCache([OnceLock<CacheEntry>; 4]);

/// A choice with what it follows from.
#[derive(Debug)]
struct CacheEntry {
    pages: usize,
    /// Each index through which a way leads, by its position, with its pages.
    index_pages: Vec<(usize, usize)>,
    requirements: ScanRequirements,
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

impl AccessPaths {
    /// The way that costs least for a table that has so many pages, whose indexes (by their position)
    /// have `index_pages`; in an order of so many keys if that is wanted.
    #[inline]
    pub fn choose(
        &self,
        table: &Table,
        pages: usize,
        index_pages: impl Fn(usize) -> usize,
        requirements: &ScanRequirements,
        order: usize,
    ) -> BestPath {
        for entry in self.cache.0.iter().map_while(OnceLock::get) {
            let is_same_size = |(index, pages): &(usize, usize)| index_pages(*index) == *pages;
            if entry.pages == pages
                && entry.order == order
                && entry.requirements == *requirements
                && entry.index_pages.iter().all(is_same_size)
            {
                return entry.path;
            }
        }
        self.choose_uncached(table, pages, &index_pages, requirements, order)
    }

    #[cold]
    fn choose_uncached(
        &self,
        table: &Table,
        pages: usize,
        index_pages: &dyn Fn(usize) -> usize,
        requirements: &ScanRequirements,
        order: usize,
    ) -> BestPath {
        let sizes = self.sizes(table, pages, index_pages);
        let chosen = self.estimate(&sizes, requirements, order).path;
        if let Some(free) = self.cache.0.iter().find(|slot| slot.get().is_none()) {
            let paths = self.index_paths.iter();
            let mut index_pages: Vec<_> = paths
                .map(|index_path| (index_path.index, index_pages(index_path.index)))
                .collect();
            index_pages.dedup();
            // If somebody else was quicker, nothing is lost.
            let _ = free.set(CacheEntry {
                pages,
                index_pages,
                requirements: *requirements,
                order,
                path: chosen,
            });
        }
        chosen
    }
}
