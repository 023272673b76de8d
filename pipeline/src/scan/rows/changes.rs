//! Compares the rows before and after a request.

use std::collections::HashMap;
use std::sync::Arc;

use rowlock_model::{Row, Value};
use rowlock_oracle::{Table, compared_columns};
use rowlock_real::search::{Layout, Layouts};

/// The changes to the rows of one table. Without a primary key, an update is a deletion and an
/// insertion.
#[derive(Clone, Debug, Default)]
pub(crate) struct TableChange {
    /// The name of the table.
    pub(crate) table: Arc<str>,
    pub(crate) columns: Arc<[Arc<str>]>,
    pub(crate) layout: Layout,
    pub(crate) inserted: Vec<Row>,
    pub(crate) deleted: Vec<Row>,
    /// Each row before and after.
    pub(crate) updated: Vec<[Row; 2]>,
}

impl TableChange {
    fn between(before: &Table, after: &Table, layout: Layout) -> TableChange {
        let mut change = TableChange {
            table: Arc::clone(&after.name),
            columns: Arc::clone(&after.columns),
            layout,
            ..TableChange::default()
        };
        let mut unmatched = HashMap::<_, Vec<&Row>>::new();
        for row in &before.rows {
            unmatched.entry(change.key(row)).or_default().push(row);
        }
        for row in &after.rows {
            match unmatched.get_mut(&change.key(row)).and_then(Vec::pop) {
                None => change.inserted.push(row.clone()),
                Some(old) if old != row => change.updated.push([old.clone(), row.clone()]),
                Some(_) => {}
            }
        }
        for row in &before.rows {
            let deleted = unmatched.get_mut(&change.key(row)).and_then(Vec::pop);
            change.deleted.extend(deleted.cloned());
        }
        change
    }

    /// Returns the primary key of a row, or all its values if the table has none.
    pub(crate) fn key(&self, row: &[Value]) -> Vec<Value> {
        let key = &self.layout.key;
        let cells = self.columns.iter().zip(row);
        let cells = cells.filter(|(column, _)| key.is_empty() || key.contains(&***column));
        cells.map(|(_, value)| value.clone()).collect()
    }

    /// Returns the inserted rows, and the new versions of the updated ones.
    pub(crate) fn new_rows(&self) -> impl Iterator<Item = &Row> {
        let updated = self.updated.iter().map(|[_, new]| new);
        self.inserted.iter().chain(updated)
    }

    /// Returns the number of changed rows.
    pub(crate) fn rows(&self) -> usize {
        self.inserted.len() + self.deleted.len() + self.updated.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows() == 0
    }
}

/// Returns the changes between two versions of all tables, apart from those to ignored tables.
pub(crate) fn between(
    [before, after]: [&[Table]; 2],
    layouts: &Layouts,
    ignore: &[String],
) -> Vec<TableChange> {
    let tables = before.iter().zip(after).filter(|(old, new)| {
        old != new && old.columns == new.columns && !compared_columns(new, ignore).is_empty()
    });
    let changes = tables.map(|(old, new)| {
        let layout = layouts.get(&*new.name).cloned().unwrap_or_default();
        TableChange::between(old, new, layout)
    });
    changes.filter(|change| !change.is_empty()).collect()
}
