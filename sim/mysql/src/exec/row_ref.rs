//! The row reference that MariaDB's sort uses to break ties: the clustered key columns in the
//! server's record format, or the hidden row ID. References are compared bytewise, which differs
//! from index order: integers are little-endian and strings start with their length.

use rowlock_model::Value;
use rowlock_sql_mysql_sqlite::exec::storage::StoredRow;
use rowlock_sql_mysql_sqlite::types::DeclaredType;

use crate::storage::key::{Key, KeyField};
use crate::storage::layout::TableLayout;

/// Returns the row reference of a row.
pub(crate) fn encode_row_ref(layout: &TableLayout, row: &StoredRow<Key>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if layout.hidden_key {
        for part in row.id.0.iter() {
            if let KeyField::Int(number) = part {
                bytes.extend(number.to_be_bytes());
            }
        }
        return bytes;
    }
    for column in &layout.indexes[0].columns {
        let ty = layout.table.columns.get(*column).map(|column| &column.ty);
        let Some(value) = row.values.get(*column) else {
            continue;
        };
        match (value, ty) {
            (Value::Int(i), _) => bytes.extend(i.to_le_bytes()),
            (Value::Text(text), Some(DeclaredType::Char(size))) => {
                let size = usize::try_from(*size).unwrap_or(0);
                let filled = format!("{text:size$}");
                bytes.extend(filled.as_bytes());
            }
            (Value::Text(text), _) => encode_variable_length(text.as_bytes(), &mut bytes),
            (Value::Bytes(text), Some(DeclaredType::Binary(_))) => bytes.extend(text.iter()),
            (Value::Bytes(text), _) => encode_variable_length(text, &mut bytes),
            (Value::Date(days), _) => bytes.extend((i64::from(*days) ^ i64::MIN).to_be_bytes()),
            (Value::Time(at) | Value::Timestamp(at) | Value::TimestampTz(at), _) => {
                bytes.extend((at ^ i64::MIN).to_be_bytes());
            }
            // Other types compare equal, so these rows stay in scan order.
            _ => {}
        }
    }
    bytes
}

fn encode_variable_length(text: &[u8], bytes: &mut Vec<u8>) {
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
    bytes.extend(length.to_le_bytes());
    bytes.extend(text);
}
