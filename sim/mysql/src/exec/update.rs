//! Row-level `UPDATE` and `DELETE` for the handler, including `IGNORE`.

use std::rc::Rc;

use rowlock_model::Row;
use rowlock_model::preemption::PointKind;
use rowlock_sql_mysql_sqlite::catalog::{ConflictAction, Table};
use rowlock_sql_mysql_sqlite::exec::storage::{NewRow, Stop, StoredRow};
use rowlock_sql_mysql_sqlite::exec::time_zone::shift_row;

use super::handler::Handler;
use crate::errors;
use crate::storage::journal::JournalEntry;
use crate::storage::key::Key;
use crate::storage::layout::TableLayout;
use crate::storage::write::WriteError;

impl Handler<'_> {
    /// Records the `AUTO_INCREMENT` value of the last written row. The client receives it as the
    /// insert ID if no value was generated.
    pub(crate) fn record_auto_increment(&mut self, table: &Table, row: Option<&Row>) {
        if let (Some(column), Some(row)) = (table.auto_increment(), row) {
            self.journal.last_written_id = row[column].as_int();
        }
    }

    pub(crate) fn update_live(
        &mut self,
        layout: &Rc<TableLayout>,
        row: &StoredRow<Key>,
        new: &NewRow,
        or: Option<ConflictAction>,
    ) -> Result<JournalEntry, Stop> {
        let mut progress = std::mem::take(&mut self.journal.progress);
        let clustered = layout.clustered().id;
        let old = self.store.records(clustered).get(&row.id).map(|record| {
            // If the update was partly applied before a wait, the old row is the previous version.
            let version = if progress.written {
                record.older.first().unwrap_or(&record.newest)
            } else {
                &record.newest
            };
            version.row.clone()
        });
        let Some(old) = old else {
            return Ok(JournalEntry::Row(None));
        };
        let mut values = new.values.clone();
        shift_row(&layout.table, &mut values, -self.utc_offset_micros());
        values.extend(old[values.len()..].iter().cloned());
        let values: Row = values.into();
        let mut columns = layout.indexes.iter().flat_map(|index| &index.columns);
        if columns.any(|column| old[*column] != values[*column]) {
            self.preemption_point(PointKind::Change, &layout.table.name)?;
        }
        let result = self
            .store
            .update_row(self.session, layout, &old, &values, &mut progress);
        match result {
            Ok(()) => {
                let column = layout.table.auto_increment();
                if let Some(column) = column.filter(|column| old[*column] != values[*column]) {
                    self.raise_counter(layout, &values[column]);
                }
                let key = layout.key(layout.clustered(), &values);
                Ok(JournalEntry::Row(Some((key, values, false))))
            }
            Err(error) if error.is_suspension() => {
                self.journal.progress = progress;
                Err(self.write_error_to_stop(error, layout, &values))
            }
            Err(WriteError::Duplicate(at, _)) if or == Some(ConflictAction::Ignore) => {
                if !self.store.flavor.is_mariadb() {
                    let error = self.duplicate_error(layout, at, &values);
                    self.journal
                        .warnings
                        .push((1062, error.message.to_string()));
                }
                Ok(JournalEntry::Row(None))
            }
            Err(other) => Err(self.write_error_to_stop(other, layout, &values)),
        }
    }

    pub(crate) fn delete_live(
        &mut self,
        layout: &Rc<TableLayout>,
        row: &StoredRow<Key>,
        ignore: bool,
    ) -> Result<JournalEntry, Stop> {
        let mut progress = std::mem::take(&mut self.journal.progress);
        let clustered = layout.clustered().id;
        let old = self.store.records(clustered).get(&row.id);
        let Some(old) = old.map(|record| record.newest.row.clone()) else {
            return Ok(JournalEntry::Flag(false));
        };
        let name = &layout.table.name;
        if layout.indexes.len() > 1 || !self.store.schema().child_tables(name).is_empty() {
            self.preemption_point(PointKind::Change, name)?;
        }
        let result = self
            .store
            .delete_row(self.session, layout, &old, None, &mut progress);
        match result {
            Ok(()) => Ok(JournalEntry::Flag(true)),
            Err(error) if error.is_suspension() => {
                self.journal.progress = progress;
                Err(self.write_error_to_stop(error, layout, &old))
            }
            Err(WriteError::ForeignKey(error)) if ignore => {
                let error = errors::foreign_key(error.is_child, &error.constraint);
                self.journal
                    .warnings
                    .push((1451, error.message.to_string()));
                Ok(JournalEntry::Flag(false))
            }
            Err(other) => Err(self.write_error_to_stop(other, layout, &old)),
        }
    }
}
