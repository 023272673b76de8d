//! Formats record and table locks as the server lists them.

use std::fmt::Write as _;

use rowlock_model::Value;
use rowlock_model::schedule::SessionId;

use super::{LockKind, Mode, RecordLock};
use crate::storage::key::Pos;
use crate::storage::layout::{IndexLayout, TableLayout};
use crate::storage::store::Store;

/// A lock as listed in `performance_schema.data_locks`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedLock {
    /// The session that holds or requested the lock.
    pub owner: SessionId,
    /// The table name.
    pub table: String,
    /// The index name, or `None` for a table lock.
    pub index: Option<String>,
    /// The lock mode, such as `X,REC_NOT_GAP`.
    pub mode: String,
    /// The locked record, such as `20, 20` or `supremum pseudo-record`.
    pub data: Option<String>,
    /// Whether the request is still waiting.
    pub waiting: bool,
    /// Whether the record is delete-marked.
    pub deleted: bool,
}

impl ListedLock {
    /// Formats the lock in MySQL's notation, such as `l.PRIMARY X,REC_NOT_GAP {20}`.
    pub fn notation(&self, shows_delete_marks: bool) -> String {
        let mut text = self.table.clone();
        if let Some(index) = &self.index {
            let _ = write!(text, ".{index}");
        }
        let _ = write!(text, " {}", self.mode);
        if let Some(data) = &self.data {
            let _ = write!(text, " {{{data}}}");
        }
        if self.deleted && shows_delete_marks {
            text.push_str(" (delmark)");
        }
        if self.waiting {
            text.push_str(" WAITING");
        }
        text
    }
}

/// Formats the mode of a record lock in MySQL's notation. The supremum has only a gap.
pub fn mode_name(lock: &RecordLock, is_supremum: bool) -> String {
    let mode = match lock.mode {
        Mode::S => "S",
        Mode::X => "X",
    };
    let span = match lock.kind {
        LockKind::AutoInc => return "AUTO_INC".to_owned(),
        LockKind::NextKey => "",
        LockKind::Record => ",REC_NOT_GAP",
        LockKind::Gap => ",GAP",
        LockKind::InsertIntention if is_supremum => ",INSERT_INTENTION",
        LockKind::InsertIntention => ",GAP,INSERT_INTENTION",
    };
    format!("{mode}{span}")
}

impl Store {
    /// Returns all explicit locks of a session: table locks first, then record locks by index and
    /// position.
    pub fn listed_locks(&self, session: SessionId) -> Vec<ListedLock> {
        let trx = self.trx(session);
        let mut list = Vec::new();
        for (table, mode) in &trx.tables {
            list.push(ListedLock {
                owner: session,
                table: self.layout(*table).table.name.to_string(),
                index: None,
                mode: mode.name().to_owned(),
                data: None,
                waiting: false,
                deleted: false,
            });
        }
        let mut positions = trx.locks.clone();
        positions.sort();
        for (table, index, pos) in &positions {
            let layout = self.layout(*table);
            let Some(index) = layout.indexes.iter().find(|i| i.id == *index) else {
                continue;
            };
            let (data, deleted) = self.lock_data(&layout, index, pos);
            for lock in self.record_locks(index.id).queue(pos) {
                if lock.owner == session {
                    let is_on_record = lock.kind != LockKind::AutoInc;
                    list.push(ListedLock {
                        owner: session,
                        table: layout.table.name.to_string(),
                        index: is_on_record.then(|| index.name.to_string()),
                        mode: mode_name(lock, pos.is_supremum()),
                        data: is_on_record.then(|| data.clone()),
                        waiting: lock.waiting,
                        deleted,
                    });
                }
            }
        }
        list
    }

    pub(crate) fn lock_data(
        &self,
        layout: &TableLayout,
        index: &IndexLayout,
        pos: &Pos,
    ) -> (String, bool) {
        let Pos::Record(key) = pos else {
            return ("supremum pseudo-record".to_owned(), false);
        };
        let Some(record) = self.records(index.id).get(key) else {
            return (String::new(), false);
        };
        let row = &record.newest.row;
        let displayed = if layout.is_clustered(index) {
            layout.index_values(index, row)
        } else {
            row.to_vec()
        };
        // In a table without a key, the last column is the hidden row ID.
        let hidden = layout.hidden_key.then_some(layout.table.columns.len());
        let columns = index
            .columns
            .iter()
            .map(Some)
            .chain(std::iter::repeat(None));
        let fields: Vec<String> = displayed
            .iter()
            .zip(columns)
            .map(|(value, column)| {
                self.lock_field(value, hidden.is_some() && column == hidden.as_ref())
            })
            .collect();
        (fields.join(", "), record.newest.deleted)
    }

    fn lock_field(&self, value: &Value, is_row_id: bool) -> String {
        match value {
            Value::Null => "NULL".to_owned(),
            Value::Int(i) if is_row_id => {
                if self.flavor.is_mariadb() {
                    format!("{i:012x}")
                } else {
                    format!("0x{i:012X}")
                }
            }
            Value::Int(i) => i.to_string(),
            Value::Text(s) => {
                let escaped = s.replace('\\', r"\\").replace('\'', "''");
                format!("'{}'", escaped.replace('\0', r"\0"))
            }
            Value::Decimal(d) => d.to_string(),
            Value::Bytes(b) => format!("0x{}", hex::encode_upper(b)),
            Value::Timestamp(_) | Value::TimestampTz(_) | Value::Date(_) | Value::Time(_) => {
                // The server prints the stored bytes of a temporal value.
                crate::storage::time::stored_time(value)
            }
            other => format!("{other:?}"),
        }
    }
}
