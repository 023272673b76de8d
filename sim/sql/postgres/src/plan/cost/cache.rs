//! Choices that were made before: a statement that runs again mostly finds its table as large as it
//! was.

use std::sync::OnceLock;

use super::{Chosen, Wanted, Ways};
use crate::plan::catalog::Table;

/// The first choices among the ways to a table. They follow from the ways, so they are no part of what
/// a plan is.
#[derive(Debug, Default)]
pub(super) struct Known([OnceLock<Choice>; 4]);

/// A choice with what it follows from.
#[derive(Debug)]
struct Choice {
    pages: usize,
    /// Each index through which a way leads, by its position, with its pages.
    index_pages: Vec<(usize, usize)>,
    wanted: Wanted,
    order: usize,
    chosen: Chosen,
}

impl Clone for Known {
    fn clone(&self) -> Known {
        Known::default()
    }
}

impl PartialEq for Known {
    fn eq(&self, _: &Known) -> bool {
        true
    }
}

impl Ways {
    /// The way that costs least for a table that has so many pages, whose indexes (by their position)
    /// have `index_pages`; in an order of so many keys if that is wanted.
    #[inline]
    pub fn choose(
        &self,
        table: &Table,
        pages: usize,
        index_pages: impl Fn(usize) -> usize,
        wanted: &Wanted,
        order: usize,
    ) -> Chosen {
        for known in self.known.0.iter().map_while(OnceLock::get) {
            let is_as_large = |(index, pages): &(usize, usize)| index_pages(*index) == *pages;
            if known.pages == pages
                && known.order == order
                && known.wanted == *wanted
                && known.index_pages.iter().all(is_as_large)
            {
                return known.chosen;
            }
        }
        self.choose_anew(table, pages, &index_pages, wanted, order)
    }

    #[cold]
    fn choose_anew(
        &self,
        table: &Table,
        pages: usize,
        index_pages: &dyn Fn(usize) -> usize,
        wanted: &Wanted,
        order: usize,
    ) -> Chosen {
        let sizes = self.sizes(table, pages, index_pages);
        let chosen = self.reckon(&sizes, wanted, order).chosen;
        if let Some(free) = self.known.0.iter().find(|place| place.get().is_none()) {
            let ways = self.list.iter();
            let mut index_pages: Vec<_> = ways
                .map(|way| (way.index, index_pages(way.index)))
                .collect();
            index_pages.dedup();
            // If somebody else was quicker, nothing is lost.
            let _ = free.set(Choice {
                pages,
                index_pages,
                wanted: *wanted,
                order,
                chosen,
            });
        }
        chosen
    }
}
