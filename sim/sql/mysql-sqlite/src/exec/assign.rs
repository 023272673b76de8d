//! Converts values to column types for `INSERT` and `UPDATE`. In strict mode, MySQL rejects values
//! that do not fit (MySQL manual, "Server SQL Modes"). SQLite applies the column's affinity and
//! never rejects a value.

use rowlock_engine::interrupt;
use rowlock_engine::stack;
use rowlock_model::value::civil;
use rowlock_model::{DbError, Dialect, Value};
use rust_decimal::Decimal;
use rust_decimal::prelude::ToPrimitive;

use super::storage::{EvalSettings, Stop};
use crate::catalog::Column;
use crate::errors;
use crate::functions::zone::{self, Suffixed};
use crate::functions::{json, temporal};
use crate::limits;
use crate::plan::expr::Expr;
use crate::types::DeclaredType;
use crate::value::{
    apply_affinity, as_datetime, as_decimal, as_float, mysql_text, parse_numeric_prefix,
    round_decimal,
};

/// A failed conversion: the error, and the fallback value that is stored outside strict mode.
#[derive(Debug)]
struct ConversionError {
    number: u16,
    sqlstate: &'static str,
    message: String,
    fallback: Value,
}

impl ConversionError {
    /// Returns the error in strict mode, and the fallback value otherwise.
    fn resolve(self, column: &Column, strict: bool, row: usize) -> Result<Value, DbError> {
        if !strict {
            return Ok(self.fallback);
        }
        let message = format!("{} for column '{}' at row {row}", self.message, column.name);
        Err(errors::mysql(self.number, self.sqlstate, message))
    }
}

/// Returns whether a type holds a date or a time.
pub(super) fn is_temporal(declared: &DeclaredType) -> bool {
    use DeclaredType::{Date, DateTime, Time, Timestamp};
    matches!(declared, Date | DateTime(_) | Time(_) | Timestamp(_))
}

/// Like [`coerce_for_storage`], for a temporal column of a row in the session's time zone.
pub(super) fn coerce_temporal(
    column: &Column,
    value: Value,
    strict: bool,
    row: usize,
    dialect: Dialect,
    settings: EvalSettings,
) -> Result<Value, DbError> {
    let fsp = match column.ty {
        DeclaredType::DateTime(fsp) | DeclaredType::Timestamp(fsp) => Some(fsp),
        _ => None,
    };
    let suffixed = match (&value, dialect) {
        (Value::Null, _) => return Ok(value),
        (Value::Text(text), Dialect::MySql) => zone::read_suffixed(text, fsp.unwrap_or(6)),
        _ => Suffixed::No,
    };
    let local = match (suffixed, fsp) {
        (Suffixed::Utc(utc), Some(_)) => Value::Timestamp(utc + settings.utc_offset_micros),
        // Any other suffix makes the string invalid.
        (Suffixed::No, _) if strict => value.clone(),
        _ => zone::reject_suffix(&value).map(|()| value.clone())?,
    };
    let range = zone::timestamp_range(dialect, settings.has_wide_timestamps);
    let stored =
        to_type(&column.ty, local, dialect).and_then(|stored| match (&column.ty, &stored) {
            (DeclaredType::Timestamp(_), Value::Timestamp(micros))
                if !range.contains(&(micros - settings.utc_offset_micros)) =>
            {
                Err(invalid_temporal("datetime", &value))
            }
            _ => Ok(stored),
        });
    stored.or_else(|error| error.resolve(column, strict, row))
}

/// Checks that the constant default of a `TIMESTAMP` column, read as UTC, is within the range of the
/// type. `is_wide` tells whether that range ends in 2106.
///
/// # Errors
/// Returns error 1067 if it is not, whatever the SQL mode.
pub fn check_timestamp_default(
    column: &Column,
    dialect: Dialect,
    is_wide: bool,
) -> Result<(), DbError> {
    let (DeclaredType::Timestamp(_), Some(Expr::Const(value))) = (&column.ty, &column.default)
    else {
        return Ok(());
    };
    // MySQL evaluates a default in parentheses only when a row needs it.
    let is_deferred = dialect == Dialect::MySql && column.has_default_expression;
    if is_deferred || value.is_null() || zone::reject_suffix(value).is_err() {
        return Ok(());
    }
    let range = zone::timestamp_range(dialect, is_wide);
    match to_type(&column.ty, value.clone(), dialect) {
        Ok(Value::Timestamp(micros)) if !range.contains(&micros) => {
            let message = format!("Invalid default value for '{}'", column.name);
            Err(errors::mysql(1067, "42000", message))
        }
        _ => Ok(()),
    }
}

/// Converts `value` to the type of `column`. `row` is the 1-based row number for error messages.
///
/// # Errors
/// In strict mode, returns errors such as 1264, 1265, 1292, 1366 and 1406. Otherwise, the nearest
/// valid value is stored.
pub fn coerce_for_storage(
    column: &Column,
    value: Value,
    strict: bool,
    row: usize,
    dialect: Dialect,
) -> Result<Value, DbError> {
    if value.is_null() {
        return Ok(Value::Null);
    }
    if let DeclaredType::Sqlite { affinity, .. } = &column.ty {
        return Ok(apply_affinity(value, *affinity));
    }
    let charset = column.collation.charset();
    if matches!(charset, "latin1" | "ascii") && value.as_str().is_some_and(|text| !text.is_ascii())
    {
        let feature = format!("non-ASCII text in a {charset} column");
        return Err(DbError::unsupported(feature, None));
    }
    if charset == "utf8mb3"
        && value
            .as_str()
            .is_some_and(|text| text.chars().any(|c| c as u32 > 0xFFFF))
    {
        let feature = "a character outside the Basic Multilingual Plane in utf8mb3";
        return Err(DbError::unsupported(feature, None));
    }
    check_size(&column.ty, &value)?;
    if is_temporal(&column.ty) {
        zone::reject_suffix(&value)?;
    }
    let stored = to_type(&column.ty, value, dialect);
    if let (DeclaredType::Timestamp(_), Ok(Value::Timestamp(micros))) = (&column.ty, &stored)
        && !zone::timestamp_range(dialect, false).contains(micros)
    {
        let feature = "a TIMESTAMP before 1970 or after 2037 in this context";
        return Err(DbError::unsupported(feature, None));
    }
    stored.or_else(|error| error.resolve(column, strict, row))
}

/// Implements `CAST(value AS type)`. A value that cannot be converted becomes NULL or the nearest
/// valid value.
pub(crate) fn convert(
    declared: &DeclaredType,
    value: Value,
    dialect: Dialect,
) -> Result<Value, Stop> {
    check_size(declared, &value)?;
    if is_temporal(declared) {
        zone::reject_suffix(&value)?;
    }
    Ok(match to_type(declared, value, dialect) {
        Ok(value) => value,
        Err(error) => match declared {
            DeclaredType::Date
            | DeclaredType::DateTime(_)
            | DeclaredType::Timestamp(_)
            | DeclaredType::Time(_) => Value::Null,
            _ => error.fallback,
        },
    })
}

/// Converts a value to `BIT(bits)`. The bytes of a string are read as a big-endian number.
fn to_bit(value: &Value, bits: u8) -> Result<Value, ConversionError> {
    let max_value = i64::MAX.unsigned_abs() >> 63_u8.saturating_sub(bits);
    let number = match value {
        Value::Text(_) | Value::Bytes(_) => {
            let bytes = to_bytes(value);
            let add = |sum: u64, byte: &u8| sum.saturating_mul(256).saturating_add((*byte).into());
            bytes.iter().fold(0, add)
        }
        _ => match to_integer(value, 8, true)? {
            Value::Int(number) => number.unsigned_abs(),
            _ => u64::MAX,
        },
    };
    if number <= max_value {
        Ok(Value::Int(number as i64))
    } else {
        Err(too_long(Value::Int(max_value as i64)))
    }
}

fn to_type(
    declared: &DeclaredType,
    value: Value,
    dialect: Dialect,
) -> Result<Value, ConversionError> {
    // MySQL rounds excess fractional seconds; MariaDB truncates them.
    let fit = |micros: i64, fsp: u8| match dialect {
        Dialect::MariaDb => temporal::truncate(micros, fsp),
        _ => temporal::round(micros, fsp),
    };
    match declared {
        DeclaredType::Int { bytes, unsigned } => to_integer(&value, *bytes, *unsigned),
        DeclaredType::Decimal {
            precision,
            scale,
            unsigned,
        } => to_decimal(&value, *precision, *scale, *unsigned).map_err(|error| {
            match (error.number, dialect, &value) {
                // MySQL rejects such a string as incorrect instead of truncating it to its numeric
                // prefix.
                (1265, Dialect::MySql, Value::Text(text)) => ConversionError {
                    number: 1366,
                    sqlstate: "HY000",
                    message: format!("Incorrect decimal value: '{text}'"),
                    ..error
                },
                _ => error,
            }
        }),
        DeclaredType::Float => {
            to_float(&value, "double").map(|x| Value::Float(f64::from(x as f32)))
        }
        DeclaredType::Double => to_float(&value, "double").map(Value::Float),
        DeclaredType::Char(length) => {
            let text = mysql_text(&value);
            fit_to_length(text.trim_end_matches(' '), *length)
        }
        DeclaredType::Varchar(length) => fit_to_length(&mysql_text(&value), *length),
        DeclaredType::Text(length) => {
            let text = mysql_text(&value);
            if text.len() as u64 > u64::from(*length) {
                Err(too_long(Value::text(limits::char_prefix(
                    &text,
                    *length as usize,
                ))))
            } else {
                Ok(Value::Text(text))
            }
        }
        DeclaredType::Binary(length) => {
            let mut bytes = to_bytes(&value);
            if bytes.len() > *length as usize {
                bytes.truncate(*length as usize);
                return Err(too_long(Value::Bytes(bytes.into())));
            }
            bytes.resize(*length as usize, 0);
            Ok(Value::Bytes(bytes.into()))
        }
        DeclaredType::Varbinary(length) | DeclaredType::Blob(length) => {
            let mut bytes = to_bytes(&value);
            if bytes.len() as u64 > u64::from(*length) {
                bytes.truncate(*length as usize);
                return Err(too_long(Value::Bytes(bytes.into())));
            }
            Ok(Value::Bytes(bytes.into()))
        }
        DeclaredType::Date => match as_datetime(&value) {
            Some(micros) => {
                let days = micros.div_euclid(civil::DAY_MICROS);
                Ok(i32::try_from(days).map_or(Value::Null, Value::Date))
            }
            None => Err(invalid_temporal("date", &value)),
        },
        DeclaredType::DateTime(fsp) | DeclaredType::Timestamp(fsp) => match as_datetime(&value) {
            Some(micros) => Ok(Value::Timestamp(fit(micros, *fsp))),
            None => Err(invalid_temporal("datetime", &value)),
        },
        DeclaredType::Time(fsp) => {
            let micros = match &value {
                Value::Time(micros) => Some(*micros),
                Value::Timestamp(micros) => Some(micros.rem_euclid(civil::DAY_MICROS)),
                Value::Date(_) => Some(0),
                Value::Text(text) => temporal::parse_time(text).or_else(|| {
                    let at = temporal::parse_datetime(text)?;
                    Some(at.rem_euclid(civil::DAY_MICROS))
                }),
                number => temporal::time_from_number(as_decimal(number)),
            };
            match micros {
                Some(micros) => Ok(Value::Time(fit(micros, *fsp))),
                None => Err(invalid_temporal("time", &value)),
            }
        }
        DeclaredType::Year => to_integer(&value, 2, true),
        DeclaredType::Bit(bits) => to_bit(&value, *bits),
        DeclaredType::Enum(labels) => to_enum_label(&value, labels),
        DeclaredType::Json => {
            stack::grow(|| json::normalize_text(&mysql_text(&value))).ok_or_else(|| {
                ConversionError {
                    number: 3140,
                    sqlstate: "22032",
                    message: "Invalid JSON text: \"Invalid value.\" at position 0 in value"
                        .to_owned(),
                    fallback: Value::Null,
                }
            })
        }
        DeclaredType::Sqlite { affinity, .. } => Ok(apply_affinity(value, *affinity)),
    }
}

fn out_of_range(fallback: Value) -> ConversionError {
    ConversionError {
        number: 1264,
        sqlstate: "22003",
        message: "Out of range value".to_owned(),
        fallback,
    }
}

fn too_long(fallback: Value) -> ConversionError {
    ConversionError {
        number: 1406,
        sqlstate: "22001",
        message: "Data too long".to_owned(),
        fallback,
    }
}

fn invalid_temporal(type_name: &str, value: &Value) -> ConversionError {
    ConversionError {
        number: 1292,
        sqlstate: "22007",
        message: format!("Incorrect {type_name} value: '{}'", mysql_text(value)),
        fallback: match type_name {
            "date" => Value::text("0000-00-00"),
            "datetime" => Value::text("0000-00-00 00:00:00"),
            _ => Value::Time(0),
        },
    }
}

/// Converts a value to a decimal. A string that is not entirely numeric gives error 1265 if it has
/// a numeric prefix, and 1366 otherwise.
fn parse_exact(value: &Value, type_name: &str) -> Result<Decimal, ConversionError> {
    let Value::Text(text) = value else {
        return Ok(as_decimal(value));
    };
    let number = as_decimal(value);
    let (_, all) = parse_numeric_prefix(text);
    if all {
        return Ok(number);
    }
    let fallback = match number.to_i64() {
        Some(i) => Value::Int(i),
        None => Value::Int(0),
    };
    let begins = text
        .trim_start()
        .trim_start_matches(['+', '-', '.'])
        .starts_with(|c: char| c.is_ascii_digit());
    Err(if begins {
        ConversionError {
            number: 1265,
            sqlstate: "01000",
            message: "Data truncated".to_owned(),
            fallback,
        }
    } else {
        ConversionError {
            number: 1366,
            sqlstate: "HY000",
            message: format!("Incorrect {type_name} value: '{text}'"),
            fallback,
        }
    })
}

fn to_integer(value: &Value, bytes: u8, unsigned: bool) -> Result<Value, ConversionError> {
    let bits = 8 * u32::from(bytes);
    let (low, high): (i128, i128) = if unsigned {
        (0, (1 << bits) - 1)
    } else {
        (-(1 << (bits - 1)), (1 << (bits - 1)) - 1)
    };
    // An approximate number is rounded half to even, and an exact one away from zero.
    let value = match value {
        Value::Float(number) => &Value::Float(number.round_ties_even()),
        other => other,
    };
    let number = match parse_exact(value, "integer") {
        Ok(number) => number,
        Err(mut error) => {
            if let Value::Int(i) = error.fallback {
                error.fallback = integer_value(i128::from(i).clamp(low, high));
            }
            return Err(error);
        }
    };
    let rounded = round_decimal(number, 0).to_i128().unwrap_or(i128::MAX);
    if (low..=high).contains(&rounded) {
        Ok(integer_value(rounded))
    } else {
        Err(out_of_range(integer_value(rounded.clamp(low, high))))
    }
}

fn integer_value(i: i128) -> Value {
    match i64::try_from(i) {
        Ok(i) => Value::Int(i),
        Err(_) => Value::Decimal(Decimal::from(i)),
    }
}

fn to_decimal(
    value: &Value,
    precision: u8,
    scale: u8,
    unsigned: bool,
) -> Result<Value, ConversionError> {
    let number = match parse_exact(value, "decimal") {
        Ok(number) => number,
        Err(mut error) => {
            let nearest = round_decimal(as_decimal(value), scale);
            error.fallback = Value::Decimal(nearest);
            return Err(error);
        }
    };
    let rounded = round_decimal(number, scale);
    let limit = Decimal::from(10_i128.pow(u32::from(precision.saturating_sub(scale)).min(28)));
    if rounded.abs() >= limit || (unsigned && rounded.is_sign_negative() && !rounded.is_zero()) {
        let largest = limit - Decimal::new(1, u32::from(scale).min(Decimal::MAX_SCALE));
        let nearest = if !rounded.is_sign_negative() {
            largest
        } else if unsigned {
            Decimal::new(0, u32::from(scale).min(Decimal::MAX_SCALE))
        } else {
            -largest
        };
        return Err(out_of_range(Value::Decimal(nearest)));
    }
    Ok(Value::Decimal(rounded))
}

fn to_float(value: &Value, description: &str) -> Result<f64, ConversionError> {
    if let Value::Text(text) = value
        && !parse_numeric_prefix(text).1
    {
        let mut error = parse_exact(value, description)
            .err()
            .unwrap_or_else(|| out_of_range(Value::Null));
        error.fallback = Value::Float(as_float(value));
        return Err(error);
    }
    Ok(as_float(value))
}

/// Converts text to at most `length` characters. Excess trailing spaces are dropped without an
/// error.
fn fit_to_length(text: &str, length: u32) -> Result<Value, ConversionError> {
    let end = text.char_indices().nth(length as usize);
    match end {
        None => Ok(Value::text(text)),
        Some((end, _)) if text[end..].trim_end_matches(' ').is_empty() => {
            Ok(Value::text(&text[..end]))
        }
        Some((end, _)) => Err(too_long(Value::text(&text[..end]))),
    }
}

fn to_bytes(value: &Value) -> Vec<u8> {
    match value {
        Value::Bytes(bytes) => bytes.to_vec(),
        other => mysql_text(other).as_bytes().to_vec(),
    }
}

fn to_enum_label(value: &Value, labels: &[std::sync::Arc<str>]) -> Result<Value, ConversionError> {
    let found = match value {
        Value::Int(i) => usize::try_from(i.saturating_sub(1))
            .ok()
            .and_then(|i| labels.get(i)),
        other => {
            let text = mysql_text(other);
            let text = text.trim_end_matches(' ');
            labels.iter().find(|label| label.eq_ignore_ascii_case(text))
        }
    };
    match found {
        Some(label) => Ok(Value::Text(label.clone())),
        None => Err(ConversionError {
            number: 1265,
            sqlstate: "01000",
            message: "Data truncated".to_owned(),
            fallback: Value::text(""),
        }),
    }
}

/// Applies the limits on converting `value` to `declared`, which hold in every SQL mode.
fn check_size(declared: &DeclaredType, value: &Value) -> Result<(), DbError> {
    match declared {
        DeclaredType::Json => json::reserve(&mysql_text(value), Dialect::MySql),
        DeclaredType::Binary(length) => interrupt::reserve(2 * *length as usize),
        _ => Ok(()),
    }
}
