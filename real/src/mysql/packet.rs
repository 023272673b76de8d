//! Parses the server's packets in the MySQL protocol (MySQL manual, "Client/Server Protocol"), as
//! far as is needed to decode results. MariaDB uses the same protocol.

use std::sync::Arc;

use mysql_common::constants::{ColumnFlags, StatusFlags};
use mysql_common::io::ParseBuf;
use rowlock_model::{
    BatchResult, Column, DbError, ErrorClass, QueryResult, Row, TransactionStatus, Value,
};
use rowlock_mysql_packets::Packet;

use super::decode::{self, Format};

/// A column definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ColumnDefinition {
    name: Arc<str>,
    pub(super) kind: u8,
    pub(super) flags: ColumnFlags,
    /// Whether the values are bytes rather than text.
    pub(super) is_binary: bool,
    length: u32,
}

impl ColumnDefinition {
    /// Parses a column definition packet. The parser of `mysql_common` is not used, because it
    /// cannot skip MariaDB's extended metadata.
    fn read(body: &[u8]) -> Option<ColumnDefinition> {
        let mut buffer = ParseBuf(body);
        for _ in 0..4 {
            buffer.checked_eat_lenenc_str()?; // catalog, schema, table, original table
        }
        let name = String::from_utf8_lossy(buffer.checked_eat_lenenc_str()?).into();
        // The extended metadata precedes the fixed fields, which come last.
        let mut fixed = ParseBuf(body.last_chunk::<12>()?);
        Some(ColumnDefinition {
            name,
            is_binary: fixed.eat_u16_le() == 63,
            length: fixed.eat_u32_le(),
            kind: fixed.eat_u8(),
            flags: ColumnFlags::from_bits_truncate(fixed.eat_u16_le()),
        })
    }

    /// Returns the type name as `SHOW COLUMNS` prints it, without the length.
    fn type_name(&self) -> String {
        let by_charset = |text: &str, binary: &str| {
            let name = if self.is_binary { binary } else { text };
            name.to_owned()
        };
        let name = match self.kind {
            0 | 246 => "decimal",
            1 => "tinyint",
            2 => "smallint",
            3 => "int",
            4 => "float",
            5 => "double",
            6 => "null",
            // MariaDB sets the unsigned flag on timestamps, where it has no meaning.
            7 => return "timestamp".to_owned(),
            8 => "bigint",
            9 => "mediumint",
            10 => "date",
            11 => "time",
            12 => "datetime",
            13 => return "year".to_owned(),
            16 => return "bit".to_owned(),
            245 => "json",
            255 => "geometry",
            _ if self.flags.contains(ColumnFlags::ENUM_FLAG) || self.kind == 247 => "enum",
            _ if self.flags.contains(ColumnFlags::SET_FLAG) || self.kind == 248 => "set",
            249..=252 => match self.length {
                0..=1023 => return by_charset("tinytext", "tinyblob"),
                0x00ff_ffff.. if self.length > 0x0fff_ffff => {
                    return by_charset("longtext", "longblob");
                }
                0x000f_ffff.. => return by_charset("mediumtext", "mediumblob"),
                _ => return by_charset("text", "blob"),
            },
            254 => return by_charset("char", "binary"),
            _ => return by_charset("varchar", "varbinary"),
        };
        if self.flags.contains(ColumnFlags::UNSIGNED_FLAG) {
            format!("{name} unsigned")
        } else {
            name.to_owned()
        }
    }
}

/// Converts an `ERR_Packet` into an error.
pub(crate) fn error(body: &[u8]) -> DbError {
    let mut buffer = ParseBuf(body.get(1..).unwrap_or_default());
    let number = buffer.checked_eat_u16_le().unwrap_or(0);
    // An error in place of the greeting has no SQLSTATE.
    let marked = buffer.0.starts_with(b"#").then(|| buffer.checked_eat(6));
    let sqlstate = String::from_utf8_lossy(marked.flatten().map_or(&[][..], |field| &field[1..]));
    DbError::new(
        ErrorClass::from_errno(number, &sqlstate),
        &number.to_string(),
        String::from_utf8_lossy(buffer.0).into_owned(),
    )
    .with_sqlstate(&sqlstate)
}

/// Decodes the complete response to a request. `tags` holds the command tags of its statements, in
/// order.
pub(crate) fn batch(
    packets: &[Packet],
    format: Format,
    tags: &[Arc<str>],
    before: TransactionStatus,
) -> BatchResult {
    let mut batch = BatchResult {
        status: before,
        ..BatchResult::default()
    };
    let mut packets = packets.iter().map(|p| p.body.as_slice());
    let mut tags = tags.iter().peekable();
    while let Some(first) = packets.next() {
        // A `CALL` ends with an OK packet. The result sets before it come from statements in the
        // procedure.
        let inside = tags.peek().is_some_and(|tag| ***tag == *"CALL")
            && !matches!(first.first(), Some(0x00 | 0xff) | None);
        let tag = if inside { None } else { tags.next() };
        let mut result = QueryResult {
            tag: tag.cloned().unwrap_or_default(),
            ..QueryResult::default()
        };
        let status = match first.first() {
            Some(0x00) => {
                let (affected, status) = ok(first);
                result.affected = affected;
                status
            }
            Some(0xff) | None => {
                batch.error = Some(error(first));
                break;
            }
            Some(_) => match rows(&mut packets, first, format, &mut result) {
                Ok(status) => status,
                Err(error) => {
                    batch.error = Some(error);
                    break;
                }
            },
        };
        batch.replies.push(result);
        batch.status = if status.contains(StatusFlags::SERVER_STATUS_IN_TRANS) {
            TransactionStatus::InTransaction
        } else {
            TransactionStatus::Idle
        };
        if !status.contains(StatusFlags::SERVER_MORE_RESULTS_EXISTS) {
            break;
        }
    }
    // An error packet has no status flags. These errors end the transaction, and all others leave
    // it open.
    let ends = [ErrorClass::Deadlock, ErrorClass::Serialization];
    if batch
        .error
        .as_ref()
        .is_some_and(|e| ends.contains(&e.class))
    {
        batch.status = TransactionStatus::Idle;
    }
    batch
}

/// Returns the affected row count and status flags of an `OK_Packet`.
pub(super) fn ok(body: &[u8]) -> (u64, StatusFlags) {
    let mut buffer = ParseBuf(body.get(1..).unwrap_or_default());
    let affected = buffer.checked_eat_lenenc_int().unwrap_or(0);
    buffer.checked_eat_lenenc_int(); // last insert id
    let status = buffer.checked_eat_u16_le().unwrap_or(0);
    (affected, StatusFlags::from_bits_truncate(status))
}

/// Returns the status flags of an `EOF_Packet`, or `None` for any other packet.
pub(super) fn eof(body: &[u8]) -> Option<StatusFlags> {
    let [0xfe, _, _, low, high] = *body else {
        return None;
    };
    Some(StatusFlags::from_bits_truncate(u16::from_le_bytes([
        low, high,
    ])))
}

/// Returns the number of columns that the first packet of a result set announces.
pub(super) fn column_count(body: &[u8]) -> usize {
    ParseBuf(body).checked_eat_lenenc_int().unwrap_or(0) as usize
}

/// Reads a result set into `result` and returns the status flags that terminate it.
fn rows<'a>(
    packets: &mut impl Iterator<Item = &'a [u8]>,
    first: &[u8],
    format: Format,
    result: &mut QueryResult,
) -> Result<StatusFlags, DbError> {
    let malformed = || DbError::connection_lost("the server sent a malformed packet");
    let columns = packets
        .take(column_count(first))
        .map(ColumnDefinition::read);
    let columns: Vec<ColumnDefinition> = columns.collect::<Option<_>>().ok_or_else(malformed)?;
    // An EOF packet follows the definitions.
    packets.next();
    result.columns = columns
        .iter()
        .map(|column| Column {
            name: Arc::clone(&column.name),
            type_name: column.type_name().into(),
        })
        .collect();
    let mut rows: Vec<Row> = Vec::new();
    for body in packets {
        if body.starts_with(&[0xff]) {
            return Err(error(body));
        }
        if let Some(status) = eof(body) {
            result.rows = rows.into();
            return Ok(status);
        }
        rows.push(row(body, &columns, format).ok_or_else(malformed)?);
    }
    Err(malformed())
}

/// Parses the column definitions of a result set.
pub(super) fn columns(packets: &[Packet]) -> Option<Vec<ColumnDefinition>> {
    let bodies = packets.iter().map(|packet| &packet.body[..]);
    bodies.map(ColumnDefinition::read).collect()
}

pub(super) fn row(body: &[u8], columns: &[ColumnDefinition], format: Format) -> Option<Row> {
    let mut buffer = ParseBuf(body);
    let nulls: &[u8] = match format {
        Format::Text => &[],
        // A header byte precedes the null bitmap, whose first two bits are reserved.
        Format::Binary => &buffer.checked_eat(1 + (columns.len() + 2).div_ceil(8))?[1..],
    };
    let value = |(column, bit): (&ColumnDefinition, usize)| match format {
        Format::Text if buffer.0.starts_with(&[0xfb]) => buffer.checked_eat(1).map(|_| Value::Null),
        Format::Text => Some(decode::from_text(column, buffer.checked_eat_lenenc_str()?)),
        Format::Binary if nulls[bit / 8] >> (bit % 8) & 1 == 1 => Some(Value::Null),
        Format::Binary => decode::from_binary(column, &mut buffer),
    };
    columns.iter().zip(2..).map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_number_class_and_text() {
        let error = error(b"\xff\xbd\x04#40001Deadlock found");
        assert_eq!(&*error.code, "1213");
        assert_eq!(error.class, ErrorClass::Deadlock);
        assert_eq!(&*error.message, "Deadlock found");
    }
}
