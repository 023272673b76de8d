//! Arithmetic, bitwise and date operators, and `CAST` conversions.

use rowlock_model::value::civil;
use rowlock_model::{DbError, Dialect, Value};
use rust_decimal::Decimal;
use rust_decimal::prelude::ToPrimitive;

use super::temporal;
use crate::errors;
use crate::exec::storage::Stop;
use crate::plan::expr::{Arithmetic, Binary, CastTarget, IntervalUnit, Unary};
use crate::types::Affinity;
use crate::value::{
    apply_affinity, as_datetime, as_decimal, as_float, as_int_rounded, as_int_truncated,
    parse_numeric_prefix, round_decimal, sqlite_text,
};

fn out_of_range(type_name: &str) -> Stop {
    errors::mysql(1690, "22003", format!("{type_name} value is out of range")).into()
}

pub(crate) fn unary(op: Unary, arithmetic: Arithmetic, value: &Value) -> Result<Value, Stop> {
    if value.is_null() {
        return Ok(Value::Null);
    }
    match (op, arithmetic) {
        (Unary::Negate, Arithmetic::Dynamic) => Ok(match to_numeric(value) {
            Value::Int(i) => i
                .checked_neg()
                .map_or(Value::Float(-(i as f64)), Value::Int),
            other => Value::Float(-as_float(&other)),
        }),
        (Unary::BitNot, Arithmetic::Dynamic) => Ok(Value::Int(!as_int_truncated(value))),
        (Unary::Plus, _) => Ok(value.clone()),
        (Unary::Negate, Arithmetic::Double) => Ok(Value::Float(-as_float(value))),
        (Unary::Negate, Arithmetic::Decimal { scale }) => {
            Ok(Value::Decimal(round_decimal(-as_decimal(value), scale)))
        }
        (Unary::Negate, _) => as_int_rounded(value)
            .and_then(i64::checked_neg)
            .map(Value::Int)
            .ok_or_else(|| out_of_range("BIGINT")),
        (Unary::BitNot, _) => Ok(unsigned_value(!to_bits(value))),
    }
}

/// Converts a value to the 64-bit operand of MySQL's bit operators.
fn to_bits(value: &Value) -> u64 {
    match value {
        Value::Int(i) => *i as u64,
        Value::Decimal(d) => {
            let whole = round_decimal(*d, 0);
            if whole.is_sign_negative() {
                whole.to_i64().unwrap_or(i64::MIN) as u64
            } else {
                whole.to_u64().unwrap_or(u64::MAX)
            }
        }
        other => as_int_rounded(other).unwrap_or(0) as u64,
    }
}

fn unsigned_value(bits: u64) -> Value {
    match i64::try_from(bits) {
        Ok(i) => Value::Int(i),
        Err(_) => Value::Decimal(Decimal::from(bits)),
    }
}

/// Converts a value to an operand of SQLite's arithmetic: an integer or a floating-point number.
fn to_numeric(value: &Value) -> Value {
    match value {
        Value::Int(_) | Value::Float(_) => value.clone(),
        Value::Bool(b) => Value::Int(i64::from(*b)),
        Value::Bytes(bytes) => parse_numeric_prefix(&String::from_utf8_lossy(bytes)).0,
        other => parse_numeric_prefix(&sqlite_text(other)).0,
    }
}

pub(crate) fn binary(
    op: Binary,
    arithmetic: Arithmetic,
    left: &Value,
    right: &Value,
) -> Result<Value, Stop> {
    match arithmetic {
        Arithmetic::Dynamic => Ok(sqlite_binary(op, left, right)),
        Arithmetic::Int => integer_binary(op, left, right, false),
        Arithmetic::Unsigned => match op {
            Binary::BitAnd => Ok(unsigned_value(to_bits(left) & to_bits(right))),
            Binary::BitOr => Ok(unsigned_value(to_bits(left) | to_bits(right))),
            Binary::BitXor => Ok(unsigned_value(to_bits(left) ^ to_bits(right))),
            Binary::ShiftLeft => Ok(unsigned_value(shift(to_bits(left), to_bits(right), true))),
            Binary::ShiftRight => Ok(unsigned_value(shift(to_bits(left), to_bits(right), false))),
            _ => integer_binary(op, left, right, true),
        },
        Arithmetic::Decimal { scale } => decimal_binary(op, left, right, scale),
        Arithmetic::Double => Ok(double_binary(op, as_float(left), as_float(right))),
    }
}

fn shift(bits: u64, by: u64, left: bool) -> u64 {
    match u32::try_from(by) {
        Ok(by) if by < 64 && left => bits << by,
        Ok(by) if by < 64 => bits >> by,
        _ => 0,
    }
}

/// Applies an operator by SQLite's rules: integer arithmetic unless it overflows, floating point
/// otherwise.
fn sqlite_binary(op: Binary, left: &Value, right: &Value) -> Value {
    match op {
        Binary::Concat => {
            let text = format!("{}{}", sqlite_text(left), sqlite_text(right));
            return Value::text(text);
        }
        Binary::BitAnd => return Value::Int(as_int_truncated(left) & as_int_truncated(right)),
        Binary::BitOr => return Value::Int(as_int_truncated(left) | as_int_truncated(right)),
        Binary::ShiftLeft => {
            return Value::Int(sqlite_shift(
                as_int_truncated(left),
                as_int_truncated(right),
            ));
        }
        Binary::ShiftRight => {
            let by = as_int_truncated(right);
            return Value::Int(sqlite_shift(as_int_truncated(left), by.saturating_neg()));
        }
        _ => {}
    }
    let l = to_numeric(left);
    let r = to_numeric(right);
    if let (Value::Int(a), Value::Int(b)) = (&l, &r) {
        let whole = match op {
            Binary::Add => a.checked_add(*b),
            Binary::Subtract => a.checked_sub(*b),
            Binary::Multiply => a.checked_mul(*b),
            Binary::Divide if *b == 0 => return Value::Null,
            Binary::Divide => a.checked_div(*b),
            Binary::Modulo if *b == 0 => return Value::Null,
            Binary::Modulo => Some(a.checked_rem(*b).unwrap_or(0)),
            _ => None,
        };
        if let Some(whole) = whole {
            return Value::Int(whole);
        }
    }
    let a = as_float(&l);
    let b = as_float(&r);
    let result = match op {
        Binary::Add => a + b,
        Binary::Subtract => a - b,
        Binary::Multiply => a * b,
        Binary::Divide if b == 0.0 => return Value::Null,
        Binary::Divide => a / b,
        Binary::Modulo => {
            let a = a as i64;
            let b = b as i64;
            if b == 0 {
                return Value::Null;
            }
            a.checked_rem(b).unwrap_or(0) as f64
        }
        _ => return Value::Null,
    };
    if result.is_nan() {
        Value::Null
    } else {
        Value::Float(result)
    }
}

fn sqlite_shift(value: i64, by: i64) -> i64 {
    match by {
        64.. => 0,
        0.. => value << by,
        -63..0 => value >> -by,
        _ if value < 0 => -1,
        _ => 0,
    }
}

/// Applies an operator in MySQL's `BIGINT` or `BIGINT UNSIGNED` arithmetic.
fn integer_binary(op: Binary, left: &Value, right: &Value, unsigned: bool) -> Result<Value, Stop> {
    let whole = |value: &Value| round_decimal(as_decimal(value), 0).to_i128().unwrap_or(0);
    let a = whole(left);
    let b = whole(right);
    let result = match op {
        Binary::Add => a + b,
        Binary::Subtract => a - b,
        Binary::Multiply => a.checked_mul(b).ok_or_else(|| out_of_range("BIGINT"))?,
        Binary::IntDivide | Binary::Modulo if b == 0 => return Ok(Value::Null),
        Binary::IntDivide => {
            let quotient = as_decimal(left)
                .checked_div(as_decimal(right))
                .ok_or_else(|| out_of_range("BIGINT"))?;
            quotient.trunc().to_i128().unwrap_or(0)
        }
        Binary::Modulo => a % b,
        _ => return Err(DbError::unsupported("this operator on integers", None).into()),
    };
    if unsigned {
        return match u64::try_from(result) {
            Ok(bits) => Ok(unsigned_value(bits)),
            Err(_) => Err(out_of_range("BIGINT UNSIGNED")),
        };
    }
    match i64::try_from(result) {
        Ok(i) => Ok(Value::Int(i)),
        Err(_) => Err(out_of_range("BIGINT")),
    }
}

fn decimal_binary(op: Binary, left: &Value, right: &Value, scale: u8) -> Result<Value, Stop> {
    let a = as_decimal(left);
    let b = as_decimal(right);
    let result = match op {
        Binary::Add => a.checked_add(b),
        Binary::Subtract => a.checked_sub(b),
        Binary::Multiply => a.checked_mul(b),
        Binary::Divide | Binary::Modulo if b.is_zero() => return Ok(Value::Null),
        Binary::Divide => a.checked_div(b),
        Binary::Modulo => a.checked_rem(b),
        _ => return Err(DbError::unsupported("this operator on decimals", None).into()),
    };
    match result {
        // The server computes no digits beyond the result's scale, so the quotient is truncated.
        Some(result) if op == Binary::Divide && scale == 0 => Ok(Value::Decimal(result.trunc())),
        Some(result) => Ok(Value::Decimal(round_decimal(result, scale))),
        None => Err(out_of_range("DECIMAL")),
    }
}

fn double_binary(op: Binary, a: f64, b: f64) -> Value {
    let result = match op {
        Binary::Add => a + b,
        Binary::Subtract => a - b,
        Binary::Multiply => a * b,
        Binary::Divide | Binary::Modulo if b == 0.0 => return Value::Null,
        Binary::Divide => a / b,
        Binary::Modulo => a % b,
        _ => return Value::Null,
    };
    Value::Float(result)
}

pub(crate) fn date_add(
    date: &Value,
    amount: &Value,
    unit: IntervalUnit,
    subtract: bool,
    dialect: Dialect,
) -> Value {
    if amount.is_null() {
        return Value::Null;
    }
    let time_of_day = match date {
        Value::Time(micros) => Some(*micros),
        _ => None,
    };
    let Some(begin) = time_of_day.or_else(|| as_datetime(date)) else {
        return Value::Null;
    };
    let sign = if subtract { -1 } else { 1 };
    let whole = match as_int_rounded(amount) {
        Some(whole) => whole.saturating_mul(sign),
        None => return Value::Null,
    };
    let months = |count: i64| {
        // An offset of 100,000 years or more cannot produce a valid date.
        let count = Some(count).filter(|count| count.unsigned_abs() < 1_200_000)?;
        Some(temporal::add_months(begin, count) - begin)
    };
    let micros = match unit {
        IntervalUnit::Microsecond => Some(whole),
        IntervalUnit::Second => as_decimal(amount)
            .checked_mul(Decimal::from(1_000_000))
            .and_then(|micros| micros.round().to_i64())
            .map(|micros| micros.saturating_mul(sign)),
        IntervalUnit::Minute => whole.checked_mul(60_000_000),
        IntervalUnit::Hour => whole.checked_mul(3_600_000_000),
        IntervalUnit::Day => whole.checked_mul(civil::DAY_MICROS),
        IntervalUnit::Week => whole.checked_mul(7 * civil::DAY_MICROS),
        IntervalUnit::Month if time_of_day.is_some() && dialect == Dialect::MariaDb => None,
        IntervalUnit::Month => months(whole),
        IntervalUnit::Quarter => months(whole.saturating_mul(3)),
        IntervalUnit::Year => months(whole.saturating_mul(12)),
    };
    let Some(end) = micros.and_then(|micros| begin.checked_add(micros)) else {
        return Value::Null;
    };
    if time_of_day.is_some() {
        // 838:59:59 is the maximum `TIME` value.
        return if end.unsigned_abs() <= 3_020_399_999_999 {
            Value::Time(end)
        } else {
            Value::Null
        };
    }
    let year = civil::from_days(end.div_euclid(civil::DAY_MICROS)).0;
    if !(0..=9999).contains(&year) {
        return Value::Null;
    }
    match date {
        Value::Date(_) if unit.is_whole_days() => {
            let days = end.div_euclid(civil::DAY_MICROS);
            i32::try_from(days).map_or(Value::Null, Value::Date)
        }
        // A string argument produces a string result.
        Value::Text(text) if unit.is_whole_days() && !text.contains(':') => {
            Value::text(civil::date(end.div_euclid(civil::DAY_MICROS)))
        }
        Value::Text(_) => {
            let fsp = if end % 1_000_000 == 0 { 0 } else { 6 };
            Value::text(temporal::datetime_text(end, fsp))
        }
        _ => Value::Timestamp(end),
    }
}

pub(crate) fn cast(value: Value, to: &CastTarget, dialect: Dialect) -> Result<Value, Stop> {
    if value.is_null() {
        return Ok(Value::Null);
    }
    match to {
        CastTarget::Affinity(affinity) => Ok(sqlite_cast(value, *affinity)),
        CastTarget::Signed => Ok(Value::Int(match &value {
            Value::Text(_) | Value::Bytes(_) => as_int_truncated(&value),
            other => as_int_rounded(other).unwrap_or(i64::MAX),
        })),
        CastTarget::Unsigned => Ok(match &value {
            Value::Text(_) | Value::Bytes(_) => unsigned_value(as_int_truncated(&value) as u64),
            other => unsigned_value(to_bits(other)),
        }),
        CastTarget::Declared(declared) => crate::exec::assign::convert(declared, value, dialect),
    }
}

/// Implements SQLite's `CAST` ("SQL Language Expressions", section 13).
fn sqlite_cast(value: Value, affinity: Affinity) -> Value {
    match affinity {
        Affinity::Text => Value::Text(sqlite_text(&value)),
        Affinity::Blob => match value {
            Value::Bytes(_) => value,
            other => Value::Bytes(sqlite_text(&other).as_bytes().into()),
        },
        Affinity::Integer => match value {
            Value::Float(x) => Value::Int(x as i64),
            other => Value::Int(as_int_truncated(&other)),
        },
        Affinity::Real => Value::Float(as_float(&value)),
        Affinity::Numeric => match &value {
            Value::Text(_) | Value::Bytes(_) => {
                let number = to_numeric(&value);
                apply_affinity(number, Affinity::Numeric)
            }
            _ => value,
        },
    }
}
