//! The timing of the purge, which is an alternative that the explorer searches.
//!
//! A real server removes delete-marked records in the background, and not at all while an older
//! read view is open. Until then, scans and duplicate checks lock them and the gaps around them
//! (MySQL manual, "Purge Configuration"). By default, the simulator purges as early as possible.
//! With a delayed purge, it keeps the records until a session waits for one. From then on, the purge
//! may run at any step, which wakes that session.

use rowlock_engine::discovery;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::SessionId;

use crate::storage::key::{Key, Pos};
use crate::storage::layout::{IndexLayout, TableLayout};
use crate::storage::records::Writer;
use crate::storage::store::Store;

/// When delete-marked records are removed. Not part of the state, and not affected by undo.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PurgeTiming {
    /// As early as possible. No alternative is listed, as during the setup.
    #[default]
    Immediate,
    /// As early as possible, during a search.
    Explored {
        /// Whether any execution has removed a record, so that a delay could change its outcome.
        has_removed: bool,
    },
    /// Only while a session waits for one of them, at a time that the explorer chooses.
    DuringWait,
    /// Never.
    Never,
}

impl PurgeTiming {
    /// Returns the timing for a search with these alternatives.
    pub(crate) fn from_plans(plans: &[PlanChoice]) -> PurgeTiming {
        if plans.contains(&PlanChoice::PurgeDuringWait) {
            PurgeTiming::DuringWait
        } else if plans.contains(&PlanChoice::DelayedPurge) {
            PurgeTiming::Never
        } else {
            PurgeTiming::Explored { has_removed: false }
        }
    }

    /// Returns the other timing, if it could have changed an execution so far.
    pub(crate) fn alternative(self) -> Option<PlanChoice> {
        (self == PurgeTiming::Explored { has_removed: true }).then_some(PlanChoice::PurgeDuringWait)
    }

    /// Returns whether a record that no read view needs is removed now, and records that it is.
    pub(crate) fn removes_record(&mut self) -> bool {
        if *self == (PurgeTiming::Explored { has_removed: false }) {
            *self = PurgeTiming::Explored { has_removed: true };
            discovery::record();
        }
        !matches!(self, PurgeTiming::DuringWait | PurgeTiming::Never)
    }
}

impl Store {
    /// Returns whether a record is delete-marked and no transaction can see its row.
    pub(super) fn is_obsolete(&self, layout: &TableLayout, index: &IndexLayout, key: &Key) -> bool {
        let record = self.records(index.id).get(key);
        let Some(record) = record.filter(|record| record.newest.deleted) else {
            return false;
        };
        let Writer::Committed(number) = record.newest.writer else {
            return false;
        };
        if layout.is_clustered(index) {
            let mut views = self.sessions().filter_map(|s| self.trx(s).view);
            return views.all(|view| number <= view);
        }
        let row_key = record.row_key.as_ref();
        let row = row_key.and_then(|row| self.records(layout.clustered().id).get(row));
        row.is_none_or(|row| {
            let mut versions = row.versions().filter(|v| !v.deleted);
            versions.all(|v| layout.key(index, &v.row) != *key)
        })
    }

    /// Returns whether a session waits for a record that the delayed purge may remove now.
    pub(crate) fn waits_for_purgeable(&self, session: SessionId) -> bool {
        if self.purge_timing != PurgeTiming::DuringWait {
            return false;
        }
        let Some(wait) = self.trx(session).wait.as_ref().filter(|w| !w.granted) else {
            return false;
        };
        let layout = self.layout(wait.table);
        let index = layout.indexes.iter().find(|index| index.id == wait.index);
        match (index, &wait.pos) {
            (Some(index), Pos::Record(key)) => self.is_obsolete(&layout, index, key),
            _ => false,
        }
    }

    /// Runs the delayed purge, which removes the obsolete records of all tables.
    pub(crate) fn run_delayed_purge(&mut self) {
        self.record_schema_read();
        let tables: Vec<_> = self.schema().layouts().map(|l| l.table.id).collect();
        for table in tables {
            let layout = self.layout(table);
            for index in &layout.indexes {
                let keys = self.records(index.id).iter().map(|(key, _)| key);
                let obsolete = keys.filter(|key| self.is_obsolete(&layout, index, key));
                for key in obsolete.cloned().collect::<Vec<_>>() {
                    self.remove_from_index(&layout, index, &key);
                }
            }
        }
    }
}
