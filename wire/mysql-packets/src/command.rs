//! The command phase: commands, and the parameters of prepared statements.

use std::collections::BTreeMap;

use mysql_common::constants::{ColumnFlags, ColumnType};
use mysql_common::io::ParseBuf;
use mysql_common::value::{BinValue, Value as WireValue, ValueDeserializer};
use rowlock_model::value::civil;
use rowlock_model::{DbError, Value};
use rust_decimal::Decimal;

use crate::{error, malformed};

/// A command of a client. The numbers are the IDs of prepared statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// `COM_QUIT`.
    Quit,
    /// `COM_INIT_DB`, with the name of the database.
    InitDb(&'a [u8]),
    /// `COM_QUERY`, with its text.
    Query(&'a [u8]),
    /// `COM_PING`.
    Ping,
    /// `COM_CHANGE_USER`, with the ID of the collation if the client names one.
    ChangeUser(Option<u16>),
    /// `COM_STMT_PREPARE`, with its text.
    Prepare(&'a [u8]),
    /// `COM_STMT_EXECUTE`, with the bytes for [`Parameters::bind`].
    Execute(u32, &'a [u8]),
    /// `COM_STMT_SEND_LONG_DATA`, with the index of the parameter and the data. It has no reply.
    SendLongData(u32, u16, &'a [u8]),
    /// `COM_STMT_CLOSE`. It has no reply.
    CloseStatement(u32),
    /// `COM_STMT_RESET`.
    ResetStatement(u32),
    /// `COM_SET_OPTION`, with whether a query may contain several statements.
    SetMultiStatements(bool),
    /// `COM_RESET_CONNECTION`.
    ResetConnection,
    /// A command that servers have but Rowlock does not, with its description.
    Unsupported(&'static str),
}

impl<'a> Command<'a> {
    /// Parses the payload of a packet.
    ///
    /// # Errors
    /// Returns the server's error for an unknown or truncated command.
    pub fn parse(body: &'a [u8]) -> Result<Command<'a>, DbError> {
        let mut buffer = ParseBuf(body);
        let code = buffer.checked_eat_u8();
        let mut id = || buffer.checked_eat_u32_le().ok_or_else(malformed);
        Ok(match code {
            Some(0x01) => Command::Quit,
            Some(0x02) => Command::InitDb(buffer.0),
            Some(0x03) => Command::Query(buffer.0),
            Some(0x04) => Command::Unsupported("COM_FIELD_LIST"),
            Some(0x07..=0x0a | 0x0c | 0x0d) => Command::Unsupported("an administrative command"),
            Some(0x0e) => Command::Ping,
            Some(0x11) => Command::ChangeUser(collation_of_new_user(buffer.0)),
            Some(0x12 | 0x15 | 0x1e) => Command::Unsupported("replication"),
            Some(0x16) => Command::Prepare(buffer.0),
            Some(0x17) => {
                let id = id()?;
                // The flags are followed by the iteration count, which is always 1.
                match buffer.checked_eat(5).ok_or_else(malformed)?[0] & 0b111 {
                    0 => Command::Execute(id, buffer.0),
                    _ => Command::Unsupported("a server-side cursor"),
                }
            }
            Some(0x18) => {
                let id = id()?;
                let index = buffer.checked_eat_u16_le().ok_or_else(malformed)?;
                Command::SendLongData(id, index, buffer.0)
            }
            Some(0x19) => Command::CloseStatement(id()?),
            Some(0x1a) => Command::ResetStatement(id()?),
            Some(0x1b) => {
                Command::SetMultiStatements(buffer.checked_eat_u16_le().ok_or_else(malformed)? == 0)
            }
            Some(0x1c) => Command::Unsupported("a server-side cursor"),
            Some(0x1f) => Command::ResetConnection,
            _ => return Err(error(1047, "08S01", "Unknown command")),
        })
    }
}

/// Returns the field that follows the user, the password and the database in `COM_CHANGE_USER`.
fn collation_of_new_user(body: &[u8]) -> Option<u16> {
    let after_string = |bytes: &'_ [u8]| bytes.iter().position(|byte| *byte == 0).map(|at| at + 1);
    let mut buffer = ParseBuf(&body[after_string(body)?..]);
    let password_length = buffer.checked_eat_u8()?;
    buffer.checked_eat(password_length.into())?;
    buffer.checked_eat(after_string(buffer.0)?)?;
    buffer.checked_eat_u16_le()
}

/// The types and long data that a client has sent for the parameters of one prepared statement.
#[derive(Debug, Default)]
pub struct Parameters {
    count: usize,
    /// The type of each parameter, and whether it is unsigned. They are kept because a client may
    /// send them only with the first execution.
    types: Vec<(ColumnType, bool)>,
    long_data: BTreeMap<usize, Vec<u8>>,
}

impl Parameters {
    /// Creates the state of a statement with `count` parameters.
    pub fn new(count: usize) -> Parameters {
        Parameters {
            count,
            ..Parameters::default()
        }
    }

    /// Appends data to the value that a parameter has in the next execution.
    pub fn append_long_data(&mut self, index: u16, data: &[u8]) {
        self.long_data.entry(index.into()).or_default().extend(data);
    }

    /// Discards the data of [`append_long_data`](Self::append_long_data).
    pub fn reset(&mut self) {
        self.long_data.clear();
    }

    /// Decodes the arguments of [`Command::Execute`].
    ///
    /// # Errors
    /// Fails if they are malformed, or with `unsupported` if a [`Value`] cannot represent one.
    pub fn bind(&mut self, body: &[u8]) -> Result<Vec<Value>, DbError> {
        let mut long_data = std::mem::take(&mut self.long_data);
        if long_data.keys().any(|index| *index >= self.count) {
            return Err(malformed());
        }
        if self.count == 0 {
            return Ok(Vec::new());
        }
        let mut buffer = ParseBuf(body);
        let nulls = buffer.checked_eat(self.count.div_ceil(8));
        let nulls = nulls.ok_or_else(malformed)?;
        if buffer.checked_eat_u8().ok_or_else(malformed)? != 0 {
            let types = buffer.checked_eat(2 * self.count).ok_or_else(malformed)?;
            let parse = |ty: &[u8]| Some((ColumnType::try_from(ty[0]).ok()?, ty[1] & 0x80 != 0));
            let types: Option<_> = types.chunks(2).map(parse).collect();
            self.types = types.ok_or_else(malformed)?;
        }
        if self.types.is_empty() {
            return Err(malformed());
        }
        let value = |(index, &(ty, is_unsigned)): (usize, _)| {
            let value = match long_data.remove(&index) {
                Some(data) => WireValue::Bytes(data),
                None if nulls[index / 8] >> (index % 8) & 1 == 1 => WireValue::NULL,
                None => read_value(&mut buffer, ty, is_unsigned).ok_or_else(malformed)?,
            };
            convert(value, ty)
        };
        self.types.iter().enumerate().map(value).collect()
    }
}

fn read_value(buffer: &mut ParseBuf<'_>, ty: ColumnType, is_unsigned: bool) -> Option<WireValue> {
    // The decoder panics on the types that only replication uses.
    if matches!(ty as u8, 17..=241 | 243 | 244) {
        return None;
    }
    let mut flags = ColumnFlags::empty();
    flags.set(ColumnFlags::UNSIGNED_FLAG, is_unsigned);
    let parsed = buffer.parse::<ValueDeserializer<BinValue>>((ty, flags));
    parsed.ok().map(|parsed| parsed.0)
}

fn convert(value: WireValue, ty: ColumnType) -> Result<Value, DbError> {
    use ColumnType as T;
    let unsupported = |feature: &str| DbError::unsupported(feature, None);
    let time = |hours: u8, minutes: u8, seconds: u8, micros: u32| {
        let seconds = (i64::from(hours) * 60 + i64::from(minutes)) * 60 + i64::from(seconds);
        seconds * 1_000_000 + i64::from(micros)
    };
    Ok(match value {
        WireValue::NULL => Value::Null,
        WireValue::Int(number) => Value::Int(number),
        WireValue::UInt(number) => Value::Decimal(number.into()),
        WireValue::Float(number) if number.is_finite() => Value::Float(number.into()),
        WireValue::Double(number) if number.is_finite() => Value::Float(number),
        WireValue::Float(_) | WireValue::Double(_) => {
            return Err(unsupported("a parameter that is not a finite number"));
        }
        WireValue::Bytes(bytes) => match (ty, String::from_utf8(bytes)) {
            (_, Err(error)) => Value::Bytes(error.into_bytes().into()),
            (T::MYSQL_TYPE_DECIMAL | T::MYSQL_TYPE_NEWDECIMAL, Ok(text)) => {
                let number = Decimal::from_str_exact(&text);
                Value::Decimal(number.map_err(|_| unsupported("this DECIMAL parameter"))?)
            }
            (
                T::MYSQL_TYPE_TINY_BLOB
                | T::MYSQL_TYPE_BLOB
                | T::MYSQL_TYPE_MEDIUM_BLOB
                | T::MYSQL_TYPE_LONG_BLOB,
                Ok(text),
            ) => Value::Bytes(text.into_bytes().into()),
            (_, Ok(text)) => Value::text(text),
        },
        WireValue::Date(year, month, day, hours, minutes, seconds, micros) => {
            let date = (i64::from(year), u32::from(month), u32::from(day));
            let is_in_range = year <= 9999 && (1..=12).contains(&month) && (1..=31).contains(&day);
            let days = is_in_range.then(|| civil::days(date.0, date.1, date.2));
            let of_day = time(hours, minutes, seconds, micros);
            match days.filter(|days| civil::from_days(*days) == date && of_day < civil::DAY_MICROS)
            {
                None => return Err(unsupported("a parameter that is a zero or invalid date")),
                Some(days) if ty == T::MYSQL_TYPE_DATE => Value::Date(days as i32),
                Some(days) => Value::Timestamp(days * civil::DAY_MICROS + of_day),
            }
        }
        WireValue::Time(_, 35.., ..) => {
            return Err(unsupported("a TIME parameter that is out of range"));
        }
        WireValue::Time(is_negative, days, hours, minutes, seconds, micros) => {
            let micros =
                i64::from(days) * civil::DAY_MICROS + time(hours, minutes, seconds, micros);
            Value::Time(if is_negative { -micros } else { micros })
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_remembered_and_long_data_is_not() {
        let mut parameters = Parameters::new(3);
        parameters.append_long_data(1, b"ab");
        parameters.append_long_data(1, b"c");
        let first = parameters.bind(b"\x04\x01\x01\x80\xfd\0\x08\0\xff");
        let expected = vec![Value::Int(255), Value::text("abc"), Value::Null];
        assert_eq!(first, Ok(expected));
        let second = parameters.bind(b"\x04\x00\x07\x01d");
        assert_eq!(
            second,
            Ok(vec![Value::Int(7), Value::text("d"), Value::Null])
        );
    }

    #[test]
    fn no_type_or_truncation_causes_a_panic() {
        for (ty, filler) in (0..=u8::MAX).flat_map(|ty| [1, 4, 11, 12, 0xff].map(|f| (ty, f))) {
            let body = [&[0, 1, ty, 0][..], &[filler; 16]].concat();
            for length in 0..=body.len() {
                let bound = Parameters::new(1).bind(&body[..length]);
                assert!(length >= 4 || bound.is_err());
            }
        }
    }
}
