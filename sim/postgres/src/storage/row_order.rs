//! Tracks the tables whose physical row order a program has observed.
//!
//! A statement does not observe the order if [`rowlock_sql_postgres::plan::is_order_independent`]
//! shows that it behaves the same under any order. Every other statement observes it when it scans
//! a whole table, uses an index that may contain equal keys, or appends rows.

use rowlock_engine::database::Abstraction;

use crate::{RelId, Store, Tag};

impl Store {
    /// Sets how the fingerprint treats physical row order.
    pub(crate) fn set_row_order(&mut self, order: Abstraction) {
        self.row_order = order;
        let hides = matches!(
            order,
            Abstraction::UntilObserved | Abstraction::AlwaysUnsound
        );
        self.world.set_hide_row_order(hides);
    }

    /// Records that the step depends on or extends the row order of a table.
    #[inline]
    pub(crate) fn mark_order_observed(&mut self, rel: RelId) {
        let watches = matches!(
            self.row_order,
            Abstraction::ExactTracked | Abstraction::UntilObserved
        );
        if !self.is_order_independent && watches {
            self.world.mark_order_observed(rel.0);
        }
    }

    /// Records that a message names this lock. Tuple locks are named by row position, which reveals
    /// the order.
    pub(crate) fn mark_lock_order_observed(&mut self, tag: Tag) {
        if let Tag::Tuple(rel, _) = tag {
            self.mark_order_observed(rel);
        }
    }

    /// Marks the row order of all tables as observed, because SERIALIZABLE tracks reads by page.
    pub(crate) fn mark_all_orders_observed(&mut self) {
        // The pages of a hash index depend on the values, including timestamps.
        self.mark_clock_observed();
        if self.row_order != Abstraction::Exact {
            let (schema, _) = self.catalog_unrecorded().view(None);
            let tables: Vec<RelId> = schema.tables.keys().copied().collect();
            for table in tables {
                self.world.mark_order_observed(table.0);
            }
        }
    }

    /// Enters nested code that may observe row order even if the enclosing statement does not.
    /// Returns the previous flag, for the caller to restore.
    pub(crate) fn begin_order_sensitive(&mut self) -> bool {
        std::mem::replace(&mut self.is_order_independent, false)
    }
}
