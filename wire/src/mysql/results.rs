//! Writes result sets in the text and binary protocols, and the reply to `COM_STMT_PREPARE`.

use bytes::BufMut;
use mysql_common::constants::{ColumnFlags, ColumnType, StatusFlags};
use mysql_common::io::BufMutExt;
use mysql_common::proto::MySerialize;
use mysql_common::value::Value as WireValue;
use rowlock_engine::mysql_protocol::{
    ColumnDefinition, MySqlReport, ResultMetadata, SessionStatus,
};
use rowlock_model::value::civil;
use rowlock_model::{BatchResult, DbError, QueryResult, Value};
use rowlock_mysql_packets::{OkPacket, Outbox, error};
use rowlock_sql_mysql_sqlite::functions::temporal::{datetime_text, time_text};
use rowlock_sql_mysql_sqlite::value::{as_datetime, as_float, mysql_float_text, mysql_text};

/// The IDs of the collations `utf8mb4_general_ci` and `binary`.
const TEXT_COLLATION: u16 = 45;
const BINARY_COLLATION: u16 = 63;

/// The encoding of rows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    Text,
    Binary,
}

pub(super) fn status_flags(status: SessionStatus) -> StatusFlags {
    let mut flags = StatusFlags::empty();
    flags.set(StatusFlags::SERVER_STATUS_AUTOCOMMIT, status.is_autocommit);
    flags.set(
        StatusFlags::SERVER_STATUS_IN_TRANS,
        status.is_in_transaction,
    );
    flags.set(
        StatusFlags::SERVER_STATUS_IN_TRANS_READONLY,
        status.is_read_only,
    );
    flags
}

/// Writes the reply to one command. After an error, the caller ends the reply with an ERR packet.
pub(super) struct ResultWriter<'a> {
    pub(super) outbox: &'a mut Outbox,
    pub(super) database: &'a str,
    pub(super) has_extended_metadata: bool,
}

impl ResultWriter<'_> {
    /// Writes the results of the statements of a query that succeeded.
    pub(super) fn batch(
        &mut self,
        batch: &BatchResult,
        report: &MySqlReport,
    ) -> Result<(), DbError> {
        if batch.replies.len() != report.results.len() {
            return Err(DbError::unsupported(
                "describing the result of this statement",
                None,
            ));
        }
        if batch.replies.is_empty() && batch.error.is_none() {
            self.outbox.ok(OkPacket::new(status_flags(report.status)));
        }
        for (at, (result, metadata)) in batch.replies.iter().zip(&report.results).enumerate() {
            let has_more = at + 1 < batch.replies.len() || batch.error.is_some();
            self.result(result, metadata, Format::Text, has_more)?;
        }
        Ok(())
    }

    /// Writes the result of one statement. For a `CALL`, the procedure's result set comes first.
    pub(super) fn statement(
        &mut self,
        result: &QueryResult,
        report: &MySqlReport,
        format: Format,
    ) -> Result<(), DbError> {
        match &report.results[..] {
            [own] => self.result(result, own, format, false),
            [rows, own] => {
                self.result(result, rows, format, true)?;
                self.result(result, own, format, false)
            }
            _ => {
                let feature = "a prepared CALL that returns several result sets";
                Err(DbError::unsupported(feature, None))
            }
        }
    }

    /// Writes `COM_STMT_PREPARE_OK` and the definitions that follow it.
    pub(super) fn prepared(&mut self, id: u32, report: &MySqlReport) -> Result<(), DbError> {
        let too_many = |_| {
            error(
                1390,
                "HY000",
                "Prepared statement contains too many placeholders",
            )
        };
        let columns = report
            .results
            .first()
            .map_or(&[][..], |result| &result.columns);
        let mut body = vec![0];
        body.put_u32_le(id);
        body.put_u16_le(columns.len() as u16);
        body.put_u16_le(report.parameters.try_into().map_err(too_many)?);
        body.put_bytes(0, 3);
        self.outbox.packet(&body);
        // The types of parameters are not inferred. Each is described as a binary `NULL`, which is
        // how MariaDB describes every parameter.
        let parameter = ColumnDefinition {
            name: "?".into(),
            type_code: ColumnType::MYSQL_TYPE_NULL as u8,
            flags: ColumnFlags::BINARY_FLAG.bits(),
            ..ColumnDefinition::default()
        };
        for definitions in [&vec![parameter; report.parameters][..], columns] {
            if !definitions.is_empty() {
                self.definitions(definitions, status_flags(report.status));
            }
        }
        Ok(())
    }

    fn result(
        &mut self,
        result: &QueryResult,
        metadata: &ResultMetadata,
        format: Format,
        has_more: bool,
    ) -> Result<(), DbError> {
        let mut status = status_flags(metadata.status);
        status.set(StatusFlags::SERVER_MORE_RESULTS_EXISTS, has_more);
        let warnings = result.notices.len().try_into().unwrap_or(u16::MAX);
        if metadata.columns.is_empty() {
            self.outbox.ok(OkPacket {
                affected: result.affected,
                insert_id: metadata.insert_id as u64,
                status,
                warnings,
                info: &metadata.info,
            });
            return Ok(());
        }
        let mut body = Vec::new();
        body.put_lenenc_int(metadata.columns.len() as u64);
        self.outbox.packet(&body);
        self.definitions(&metadata.columns, status);
        for row in result.rows.iter() {
            self.outbox.packet(&match format {
                Format::Text => text_row(row, &metadata.columns),
                Format::Binary => binary_row(row, &metadata.columns)?,
            });
        }
        self.outbox.eof(status, warnings);
        Ok(())
    }

    /// Writes `ColumnDefinition41` packets. This function encodes them itself, because the serializer of
    /// `mysql_common` 0.38 swaps two of their fields.
    fn definitions(&mut self, columns: &[ColumnDefinition], status: StatusFlags) {
        for column in columns {
            let [database, table, name] = match &column.origin {
                Some((table, name)) => {
                    let (database, table) = table.split_once('.').unwrap_or((self.database, table));
                    [database, table, name]
                }
                None => [""; 3],
            };
            let mut body = Vec::new();
            for text in ["def", database, &column.table, table, &column.name, name] {
                body.put_lenenc_str(text.as_bytes());
            }
            if self.has_extended_metadata {
                // The entry has the kind "format" and a length-encoded value.
                body.put_lenenc_str(if column.is_json { b"\x01\x04json" } else { b"" });
            }
            // The length of the remaining fields.
            body.put_u8(12);
            body.put_u16_le(if column.is_text {
                TEXT_COLLATION
            } else {
                BINARY_COLLATION
            });
            body.put_u32_le(column.length);
            body.put_u8(column.type_code);
            body.put_u16_le(column.flags);
            body.put_u8(column.decimals);
            body.put_bytes(0, 2);
            self.outbox.packet(&body);
        }
        self.outbox.eof(status, 0);
    }
}

fn type_of(column: &ColumnDefinition) -> ColumnType {
    ColumnType::try_from(column.type_code).expect("the simulator uses only known types")
}

fn text_row(row: &[Value], columns: &[ColumnDefinition]) -> Vec<u8> {
    let mut body = Vec::new();
    for (value, column) in row.iter().zip(columns) {
        match value {
            Value::Null => body.put_u8(0xfb),
            value => body.put_lenenc_str(&text_value(value, column)),
        }
    }
    body
}

fn text_value(value: &Value, column: &ColumnDefinition) -> Vec<u8> {
    use ColumnType as T;
    let digits = usize::from(column.decimals);
    let text = match (type_of(column), value) {
        (_, Value::Bytes(bytes)) => return bytes.to_vec(),
        (T::MYSQL_TYPE_BIT, _) if integer(value).is_some() => {
            let bytes = integer(value).unwrap_or(0).to_be_bytes();
            return bytes[bytes.len() - column.length.min(64).div_ceil(8) as usize..].to_vec();
        }
        (T::MYSQL_TYPE_YEAR, Value::Int(year)) => format!("{year:04}"),
        // A `FLOAT` is printed with six significant digits.
        (T::MYSQL_TYPE_FLOAT, Value::Float(number)) => {
            mysql_float_text(format!("{number:.5e}").parse().unwrap_or(*number))
        }
        (T::MYSQL_TYPE_NEWDECIMAL, Value::Int(_) | Value::Decimal(_)) => {
            let text = mysql_text(value);
            match text.split_once('.').unwrap_or((&text, "")) {
                (whole, fraction) if digits > 0 => format!("{whole}.{fraction:0<digits$}"),
                _ => text.to_string(),
            }
        }
        (T::MYSQL_TYPE_TIME, Value::Time(micros)) => time_text(*micros, column.decimals),
        (T::MYSQL_TYPE_DATETIME | T::MYSQL_TYPE_TIMESTAMP, _) => match as_datetime(value) {
            Some(micros) => datetime_text(micros, column.decimals),
            None => mysql_text(value).to_string(),
        },
        _ => mysql_text(value).to_string(),
    };
    text.into_bytes()
}

fn binary_row(row: &[Value], columns: &[ColumnDefinition]) -> Result<Vec<u8>, DbError> {
    // The header is followed by the bitmap of nulls, whose first two bits are reserved.
    let mut body = vec![0; 1 + (columns.len() + 2).div_ceil(8)];
    for (at, (value, column)) in row.iter().zip(columns).enumerate() {
        if *value == Value::Null {
            body[1 + (at + 2) / 8] |= 1 << ((at + 2) % 8);
        } else if put_binary(&mut body, value, column).is_none() {
            let feature = format!("the value of `{}` in the binary protocol", column.name);
            return Err(DbError::unsupported(feature, None));
        }
    }
    Ok(body)
}

/// Appends a value in the binary protocol. Returns `None` if its column's type cannot hold it.
fn put_binary(body: &mut Vec<u8>, value: &Value, column: &ColumnDefinition) -> Option<()> {
    use ColumnType as T;
    let mut put_integer = |bytes: usize| {
        let number = integer(value)?;
        let bits = 8 * bytes;
        let fits = match column.flags & ColumnFlags::UNSIGNED_FLAG.bits() {
            0 => matches!(number >> (bits - 1), 0 | -1),
            _ => number >> bits == 0,
        };
        fits.then(|| body.extend(&number.to_le_bytes()[..bytes]))
    };
    let converted = match (type_of(column), value) {
        (T::MYSQL_TYPE_TINY, _) => return put_integer(1),
        (T::MYSQL_TYPE_SHORT | T::MYSQL_TYPE_YEAR, _) => return put_integer(2),
        (T::MYSQL_TYPE_LONG | T::MYSQL_TYPE_INT24, _) => return put_integer(4),
        (T::MYSQL_TYPE_LONGLONG, _) => return put_integer(8),
        (T::MYSQL_TYPE_FLOAT, _) => WireValue::Float(as_float(value) as f32),
        (T::MYSQL_TYPE_DOUBLE, _) => WireValue::Double(as_float(value)),
        (T::MYSQL_TYPE_DATE | T::MYSQL_TYPE_DATETIME | T::MYSQL_TYPE_TIMESTAMP, _) => {
            let (days, hours, minutes, seconds, micros) = split_time(as_datetime(value)?, column);
            let (year, month, day) = civil::from_days(days);
            let year = year.try_into().ok()?;
            let month = month as u8;
            let day = day as u8;
            WireValue::Date(year, month, day, hours, minutes, seconds, micros)
        }
        (T::MYSQL_TYPE_TIME, Value::Time(time)) => {
            let (days, hours, minutes, seconds, micros) = split_time(time.abs(), column);
            WireValue::Time(*time < 0, days as u32, hours, minutes, seconds, micros)
        }
        (T::MYSQL_TYPE_TIME, _) => return None,
        _ => WireValue::Bytes(text_value(value, column)),
    };
    converted.serialize(body);
    Some(())
}

fn integer(value: &Value) -> Option<i128> {
    match value {
        Value::Bool(value) => Some((*value).into()),
        Value::Int(number) => Some((*number).into()),
        Value::Decimal(number) if number.is_integer() => Some(number.normalize().mantissa()),
        _ => None,
    }
}

/// Splits microseconds into days, hours, minutes, seconds and the fraction that the column has.
fn split_time(micros: i64, column: &ColumnDefinition) -> (i64, u8, u8, u8, u32) {
    let of_day = micros.rem_euclid(civil::DAY_MICROS);
    let seconds = of_day / 1_000_000;
    let fraction = (of_day % 1_000_000) as u32;
    let unit = 10_u32.pow(6 - u32::from(column.decimals.min(6)));
    (
        micros.div_euclid(civil::DAY_MICROS),
        (seconds / 3_600) as u8,
        (seconds / 60 % 60) as u8,
        (seconds % 60) as u8,
        fraction / unit * unit,
    )
}
