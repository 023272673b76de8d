//! The lower limits of the row formats `COMPACT` and `REDUNDANT` (manual, "InnoDB Row Formats").

use rowlock_model::DbError;

use crate::catalog::{Column, Index, Table};
use crate::errors;
use crate::types::DeclaredType;

/// The maximum length of one column of a key.
const MAX_KEY_PART_BYTES: u64 = 767;

/// The part of a long value that stays in the record: a prefix and a pointer to the remainder.
const LOCAL_PREFIX_BYTES: u64 = 768 + 20;

/// The maximum length of a record, less its header and its hidden columns.
const MAX_COLUMNS_BYTES: u64 = 8_126 - 25;

/// Rejects a table or any of `indexes` if it may exceed a limit of the table's row format. Whether
/// the server then fails, warns or shortens the key depends on its version and strict modes.
pub(super) fn check_limits(table: &Table, indexes: &[Index], at: usize) -> Result<(), DbError> {
    let Some(format @ ("COMPACT" | "REDUNDANT")) = table.row_format.as_deref() else {
        return Ok(());
    };
    let mut keys = indexes.iter().flat_map(|index| &index.keys);
    let has_long_key = keys.any(|key| {
        let column = key.column().map(|at| &table.columns[at]);
        column.is_some_and(|column| max_bytes(column, key.prefix) > MAX_KEY_PART_BYTES)
    });
    if has_long_key {
        let feature = format!(
            "a key column of more than {MAX_KEY_PART_BYTES} bytes with ROW_FORMAT={format}"
        );
        return errors::unsupported(feature, at);
    }
    // The length and the NULL flag of a value take at most three bytes.
    let stored = |column: &Column| max_bytes(column, None).min(LOCAL_PREFIX_BYTES) + 3;
    if table.columns.iter().map(stored).sum::<u64>() > MAX_COLUMNS_BYTES {
        return errors::unsupported(format!("a row this wide with ROW_FORMAT={format}"), at);
    }
    Ok(())
}

/// Returns an upper bound on the size of a column's values, or of their first `prefix` characters.
fn max_bytes(column: &Column, prefix: Option<u32>) -> u64 {
    use DeclaredType::{Binary, Blob, Char, Decimal, Json, Text, Varbinary, Varchar};
    let character_bytes = match column.collation.charset() {
        "latin1" | "ascii" | "binary" => 1,
        "utf8mb3" => 3,
        _ => 4,
    };
    match (&column.ty, prefix) {
        (Char(_) | Varchar(_) | Text(_), Some(n)) | (&(Char(n) | Varchar(n)), None) => {
            u64::from(n) * character_bytes
        }
        (_, Some(n)) | (&(Binary(n) | Varbinary(n) | Blob(n) | Text(n)), None) => u64::from(n),
        (Json, None) => u64::from(u32::MAX),
        (Decimal { .. }, None) => 30,
        _ => 8,
    }
}
