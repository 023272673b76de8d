//! Which tables keep their rows in an order that some program has seen.
//!
//! A statement of which [`rowlock_sql_postgres::plan::is_blind`] says that it does the same whatever that order may be
//! leaves it unseen. Everything else that reads a table from end to end, goes through an index that may
//! hold equal keys, or appends rows, has seen it.

use crate::{RelId, Store, Tag};
use rowlock_engine::database::Abstraction;

impl Store {
    /// Sets what the order of rows counts for.
    pub(crate) fn set_row_order(&mut self, order: Abstraction) {
        self.row_order = order;
        let hides = matches!(
            order,
            Abstraction::UntilObserved | Abstraction::AlwaysUnsound
        );
        self.world.set_hide_row_order(hides);
    }

    /// The step depends on the order of the rows of a table, or adds to it.
    #[inline]
    pub(crate) fn mark_order_observed(&mut self, rel: RelId) {
        let watches = matches!(
            self.row_order,
            Abstraction::ExactTracked | Abstraction::UntilObserved
        );
        if !self.is_blind && watches {
            self.world.mark_order_observed(rel.0);
        }
    }

    /// A message names what somebody waits for: rows by their places.
    pub(crate) fn mark_lock_order_observed(&mut self, tag: Tag) {
        if let Tag::Tuple(rel, _) = tag {
            self.mark_order_observed(rel);
        }
    }

    /// SERIALIZABLE notes reads by page.
    pub(crate) fn mark_all_orders_observed(&mut self) {
        // Pages of hash indexes follow from the values.
        self.mark_clock_observed();
        if self.row_order != Abstraction::Exact {
            let (schema, _) = self.catalog_unrecorded().view(None);
            let tables: Vec<RelId> = schema.tables.keys().copied().collect();
            for table in tables {
                self.world.mark_order_observed(table.0);
            }
        }
    }

    /// Runs something inside a statement that may see the order of rows, whatever the statement says.
    pub(crate) fn begin_order_sensitive(&mut self) -> bool {
        std::mem::replace(&mut self.is_blind, false)
    }
}
