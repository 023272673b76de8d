//! Parses the server's packets in the MySQL protocol (MySQL manual, "Client/Server Protocol"), as
//! far as is needed to decode results. MariaDB uses the same protocol.

use std::sync::Arc;

use rowlock_model::{
    BatchResult, Column, DbError, ErrorClass, QueryResult, Row, TransactionStatus, Value,
};
use rowlock_mysql_packets::Packet;

use super::decode::{self, Format};

const STATUS_IN_TRANSACTION: u16 = 0x0001;
const STATUS_MORE_RESULTS: u16 = 0x0008;

/// Reads the fields of a packet. Reading past the end yields zeros instead of panicking.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, n: usize) -> &'a [u8] {
        let (head, rest) = self.0.split_at(n.min(self.0.len()));
        self.0 = rest;
        head
    }

    /// Reads a little-endian integer of `n` bytes.
    pub(crate) fn uint(&mut self, n: usize) -> u64 {
        let bytes = self.take(n);
        bytes.iter().rev().fold(0, |n, b| n << 8 | u64::from(*b))
    }

    /// Reads a length-encoded integer, which takes one to nine bytes.
    pub(crate) fn length(&mut self) -> usize {
        let n = match self.uint(1) {
            0xfc => self.uint(2),
            0xfd => self.uint(3),
            0xfe => self.uint(8),
            n => n,
        };
        usize::try_from(n).unwrap_or(usize::MAX)
    }

    /// Reads a length-encoded string.
    pub(super) fn bytes(&mut self) -> &'a [u8] {
        let length = self.length();
        self.take(length)
    }
}

/// A column definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ColumnDefinition {
    name: Arc<str>,
    pub(super) kind: u8,
    pub(super) flags: u16,
    /// Whether the values are bytes rather than text.
    pub(super) is_binary: bool,
    length: u32,
}

const FLAG_UNSIGNED: u16 = 0x20;
const FLAG_ENUM: u16 = 0x100;
const FLAG_SET: u16 = 0x800;

impl ColumnDefinition {
    pub(super) fn is_unsigned(&self) -> bool {
        self.flags & FLAG_UNSIGNED != 0
    }

    fn read(body: &[u8]) -> ColumnDefinition {
        let mut reader = Reader(body);
        for _ in 0..4 {
            reader.bytes(); // catalog, schema, table, original table
        }
        let name = String::from_utf8_lossy(reader.bytes()).into();
        // MariaDB may put extended metadata before the fixed fields, which come last.
        let mut reader = Reader(&body[body.len().saturating_sub(12)..]);
        let charset = reader.uint(2);
        let length = reader.uint(4) as u32;
        ColumnDefinition {
            name,
            kind: reader.uint(1) as u8,
            flags: reader.uint(2) as u16,
            is_binary: charset == 63,
            length,
        }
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
            _ if self.flags & FLAG_ENUM != 0 || self.kind == 247 => "enum",
            _ if self.flags & FLAG_SET != 0 || self.kind == 248 => "set",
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
        match self.is_unsigned() {
            true => format!("{name} unsigned"),
            false => name.to_owned(),
        }
    }
}

/// Converts an `ERR_Packet` into an error.
pub(crate) fn error(body: &[u8]) -> DbError {
    let mut reader = Reader(body);
    reader.take(1);
    let number = reader.uint(2) as u16;
    let mut sqlstate = String::new();
    if reader.0.first() == Some(&b'#') {
        reader.take(1);
        sqlstate = String::from_utf8_lossy(reader.take(5)).into_owned();
    }
    DbError::new(
        ErrorClass::from_errno(number, &sqlstate),
        &number.to_string(),
        String::from_utf8_lossy(reader.0).into_owned(),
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
        batch.status = match status & STATUS_IN_TRANSACTION {
            0 => TransactionStatus::Idle,
            _ => TransactionStatus::InTransaction,
        };
        if status & STATUS_MORE_RESULTS == 0 {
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
pub(crate) fn ok(body: &[u8]) -> (u64, u16) {
    let mut reader = Reader(body);
    reader.take(1);
    let affected = reader.length() as u64;
    reader.length(); // last insert id
    (affected, reader.uint(2) as u16)
}

/// Reads a result set into `result` and returns the status flags that terminate it.
fn rows<'a>(
    packets: &mut impl Iterator<Item = &'a [u8]>,
    first: &[u8],
    format: Format,
    result: &mut QueryResult,
) -> Result<u16, DbError> {
    let count = Reader(first).length();
    let columns: Vec<ColumnDefinition> = packets.take(count).map(ColumnDefinition::read).collect();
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
    let mut status = 0;
    for body in packets {
        match body.first() {
            Some(0xff) => return Err(error(body)),
            Some(0xfe) if body.len() < 9 => {
                status = Reader(body.get(3..).unwrap_or(&[])).uint(2) as u16;
                break;
            }
            _ => rows.push(row(body, &columns, format)),
        }
    }
    result.rows = rows.into();
    Ok(status)
}

fn row(body: &[u8], columns: &[ColumnDefinition], format: Format) -> Row {
    let mut reader = Reader(body);
    match format {
        Format::Text => columns
            .iter()
            .map(|column| match reader.0.first() {
                Some(0xfb) => {
                    reader.take(1);
                    Value::Null
                }
                _ => decode::from_text(column, reader.bytes()),
            })
            .collect(),
        Format::Binary => {
            reader.take(1);
            // The first two bits of the null bitmap are reserved.
            let nulls = reader.take((columns.len() + 9) / 8);
            columns
                .iter()
                .enumerate()
                .map(|(i, column)| {
                    let bit = i + 2;
                    match nulls.get(bit / 8).is_some_and(|b| b >> (bit % 8) & 1 == 1) {
                        true => Value::Null,
                        false => decode::from_binary(column, &mut reader),
                    }
                })
                .collect()
        }
    }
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
