//! Recognizes the commits that concern a job. Rowlock does not know the schema of a queue, so it follows the
//! rows that the producer has inserted.

use rowlock_model::Row;

use super::record::{Entry, Record};

/// The current images of the rows that the producer has inserted, each with its table.
#[derive(Debug, Default)]
pub(crate) struct JobRows(Vec<(u32, Row)>);

impl JobRows {
    /// Follows the rows through one more entry, and returns whether a worker has changed one of them in it.
    pub(crate) fn observe(&mut self, entry: &Entry) -> bool {
        let Record::Changed { writer, changes } = &entry.record else {
            return false;
        };
        let mut has_changed = false;
        for change in changes {
            let is_old = |(table, row): &(u32, Row)| {
                *table == change.table && Some(row) == change.old.as_ref()
            };
            let known = self
                .0
                .iter()
                .position(is_old)
                .map(|at| self.0.swap_remove(at));
            has_changed |= known.is_some();
            if known.is_some() || (writer.is_producer() && change.old.is_none()) {
                self.0
                    .extend(change.new.clone().map(|row| (change.table, row)));
            }
        }
        has_changed && !writer.is_producer()
    }
}
