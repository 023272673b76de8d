//! Conversion of values between types.

use std::sync::Arc;

use rowlock_engine::{clock, interrupt};
use rowlock_model::{DbError, Value};
use rust_decimal::Decimal;

use super::extension::{carried_in, placeholder};
use super::json::{self, Json};
use super::{Modifier, Type, bits, coerce, datetime, input, network, number, output, zone};
use crate::plan::catalog::EnumType;

/// A resolved cast.
#[derive(Clone, Copy, Debug)]
pub struct Conversion<'a> {
    /// The type of the value.
    pub from: Type,
    /// The target type.
    pub to: Type,
    /// The target type's modifier.
    pub modifier: Option<Modifier>,
    /// Whether the cast is explicit. An explicit cast truncates overlong text; an implicit one
    /// rejects it.
    pub explicit: bool,
    /// The target type's definition, if it is an enum.
    pub labels: Option<&'a EnumType>,
}

/// Converts a value.
///
/// # Errors
/// Returns the server's error if the value is not valid for the target type.
pub fn convert(value: &Value, conversion: Conversion<'_>) -> Result<Value, DbError> {
    if value.is_null() {
        return Ok(Value::Null);
    }
    let padding = match (conversion.to, conversion.modifier) {
        (Type::Char | Type::Bit, Some(Modifier::Length(length))) => length as usize,
        _ => 0,
    };
    interrupt::reserve(2 * (interrupt::size_of_value(value) + padding))?;
    let converted = if conversion.from == conversion.to {
        value.clone()
    } else {
        change_type(value, conversion)?
    };
    match conversion.modifier {
        Some(modifier) => apply_modifier(converted, conversion.to, modifier, conversion.explicit),
        None => Ok(converted),
    }
}

fn is_text(ty: Type) -> bool {
    coerce::category(ty) == coerce::Category::String || ty == Type::Unknown
}

fn change_type(value: &Value, conversion: Conversion<'_>) -> Result<Value, DbError> {
    let from = conversion.from;
    if let Some(ty) = carried_in(from)
        && placeholder::is_in(value)
    {
        return Err(ty.unreadable());
    }
    let to = conversion.to;
    Ok(match (value, to) {
        (Value::Text(s), _) if is_text(from) && !is_text(to) => from_text(s, conversion)?,
        (Value::Array(items), Type::Carried(ty))
            if let Type::Array(element) = from
                && ty.accepts_array_of(*element) =>
        {
            Value::text(ty.convert_array(items)?)
        }
        (Value::Text(s), _)
            if matches!(from, Type::Inet | Type::Cidr)
                && !matches!(to, Type::Name | Type::Citext) =>
        {
            network::cast(s, to)
        }
        (Value::Text(_) | Value::Array(_), _) if is_text(to) && !is_text(from) => {
            Value::text(output::checked_text(value, from)?)
        }
        (Value::Text(s), Type::Name) if from != Type::Char => input::parse(s, to)?,
        (Value::Text(s), Type::Text | Type::Varchar | Type::Name | Type::Citext)
            if from == Type::Char =>
        {
            Value::text(s.trim_end_matches(' '))
        }
        (Value::Text(s), Type::Row(row)) => row.parse(s)?,
        (Value::Text(s), Type::Jsonb) => input::parse(s, Type::Jsonb)?,
        (Value::Bool(b), _) if is_text(to) => Value::text(if *b { "true" } else { "false" }),
        (Value::Text(s), Type::Int4 | Type::Int8) if from == Type::Bit => bits::to_integer(s, to)?,
        (Value::Text(s), _) if from == Type::Jsonb && !is_text(to) && to != Type::Json => {
            from_jsonb(s, conversion)?
        }
        (Value::Text(_), _) => value.clone(),
        (_, _) if is_text(to) => Value::text(output::text(value, from)),
        (
            Value::Int(i),
            Type::Int2 | Type::Int4 | Type::Int8 | Type::Oid | Type::Xid | Type::Xid8,
        ) => {
            if to == Type::Oid && from == Type::Int4 && *i < 0 {
                return Ok(Value::Int(i64::from(*i as i32 as u32)));
            }
            if from == Type::Xid8 && to == Type::Xid {
                return Ok(Value::Int(*i & 0xffff_ffff));
            }
            Value::Int(number::checked(Some(*i), to)?)
        }
        (Value::Int(i), Type::Float4) => Value::Float(f64::from(*i as f32)),
        (Value::Int(i), Type::Float8) => Value::Float(*i as f64),
        (Value::Int(i), Type::Numeric) => Value::Decimal(Decimal::from(*i)),
        (Value::Int(i), Type::Bit) => {
            let length = match conversion.modifier {
                Some(Modifier::Length(length)) => length,
                _ => 1,
            };
            Value::text(bits::from_integer(*i, length))
        }
        (Value::Int(i), Type::Bool) => Value::Bool(*i != 0),
        (Value::Bool(b), Type::Int4) => Value::Int(i64::from(*b)),
        (Value::Decimal(d), Type::Int2 | Type::Int4 | Type::Int8) => {
            Value::Int(number::decimal_to_int(d, to)?)
        }
        (Value::Decimal(d), Type::Float4 | Type::Float8) => input::parse(&d.to_string(), to)?,
        (Value::Float(x), Type::Int2 | Type::Int4 | Type::Int8) => {
            Value::Int(number::float_to_int(*x, to)?)
        }
        (Value::Float(x), Type::Float4) => {
            let narrow = f64::from(*x as f32);
            Value::Float(number::check_float(narrow, x.is_finite(), *x != 0.0)?)
        }
        (Value::Float(x), Type::Float8) => Value::Float(*x),
        (Value::Float(x), Type::Numeric) => Value::Decimal(number::float_to_decimal(*x, from)?),
        (Value::Date(d), Type::Timestamp) => Value::Timestamp(datetime::from_date(*d)?),
        (Value::Date(d), Type::TimestampTz) => {
            Value::TimestampTz(zone::current().to_utc(datetime::from_date(*d)?)?)
        }
        (Value::Timestamp(t), Type::TimestampTz) => Value::TimestampTz(zone::current().to_utc(*t)?),
        (Value::TimestampTz(t), Type::Timestamp) => Value::Timestamp(zone::current().to_local(*t)),
        (Value::Timestamp(t) | Value::TimestampTz(t), Type::Date) => Value::Date(match *t {
            datetime::INFINITY => i32::MAX,
            i64::MIN => i32::MIN,
            t => {
                clock::mark_observed();
                datetime::zone_of(value)
                    .to_local(t)
                    .div_euclid(datetime::DAY) as i32
            }
        }),
        (
            Value::Timestamp(datetime::INFINITY | i64::MIN)
            | Value::TimestampTz(datetime::INFINITY | i64::MIN),
            Type::Time,
        ) => Value::Null,
        (Value::Timestamp(t) | Value::TimestampTz(t), Type::Time) => {
            clock::mark_observed();
            Value::Time(
                datetime::zone_of(value)
                    .to_local(*t)
                    .rem_euclid(datetime::DAY),
            )
        }
        (Value::Time(t), Type::Interval) => Value::Interval {
            months: 0,
            days: 0,
            micros: *t,
        },
        (Value::Interval { micros, .. }, Type::Time) => {
            Value::Time(micros.rem_euclid(datetime::DAY))
        }
        (Value::Array(items), Type::Array(target)) => convert_elements(items, *target, conversion)?,
        _ => {
            return Err(DbError::unsupported(
                format!("conversion of {} to {}", from.name(), to.name()),
                None,
            ));
        }
    })
}

/// Converts the elements of an array to `to`. The caller applies the modifier.
fn convert_elements(
    items: &[Value],
    to: Type,
    conversion: Conversion<'_>,
) -> Result<Value, DbError> {
    let from = match conversion.from {
        Type::Array(element) => *element,
        other => other,
    };
    let each = Conversion {
        from,
        to,
        modifier: None,
        ..conversion
    };
    let converted: Result<Vec<Value>, DbError> =
        items.iter().map(|item| convert(item, each)).collect();
    Ok(Value::Array(converted?.into()))
}

/// Casts a `jsonb` number or boolean to an SQL value.
fn from_jsonb(text: &str, conversion: Conversion<'_>) -> Result<Value, DbError> {
    let to = conversion.to;
    let kind = match json::parse(text) {
        Some(Json::Bool(b)) if to == Type::Bool => return Ok(Value::Bool(b)),
        Some(Json::Number(number)) if to != Type::Bool => {
            let from = Type::Numeric;
            let number = Value::Decimal(input::decimal(&number)?);
            return convert(&number, Conversion { from, ..conversion });
        }
        Some(Json::Bool(_)) => "boolean",
        Some(Json::Number(_)) => "numeric",
        Some(Json::String(_)) => "string",
        Some(Json::Array(_)) => "array",
        Some(Json::Object(_)) => "object",
        // PostgreSQL 18 returns NULL, and earlier versions fail.
        Some(Json::Null) | None => {
            return Err(DbError::unsupported("a cast of a JSON null", None));
        }
    };
    let message = format!("cannot cast jsonb {kind} to type {}", to.name());
    Err(DbError::postgres("22023", message))
}

fn from_text(s: &Arc<str>, conversion: Conversion<'_>) -> Result<Value, DbError> {
    if let (Some(_), Type::Array(_)) = (conversion.labels, conversion.to) {
        let texts = Type::Array(&Type::Text);
        let items = input::parse(s, texts)?;
        return change_type(
            &items,
            Conversion {
                from: texts,
                ..conversion
            },
        );
    }
    if let Some(labels) = conversion.labels {
        if labels.uncommitted.iter().any(|l| **l == **s) {
            let feature = "using an enum label in the transaction that added it";
            return Err(DbError::unsupported(feature, None));
        }
        return if labels.labels.iter().any(|l| **l == **s) {
            Ok(Value::Text(s.clone()))
        } else {
            Err(DbError::postgres(
                "22P02",
                format!("invalid input value for enum {}: \"{s}\"", labels.name),
            ))
        };
    }
    input::parse(s, conversion.to)
}

/// Applies a declared length, precision or fraction.
fn apply_modifier(
    value: Value,
    ty: Type,
    modifier: Modifier,
    explicit: bool,
) -> Result<Value, DbError> {
    Ok(match (value, modifier) {
        (Value::Array(items), _) if matches!(ty, Type::Array(_)) => {
            let Type::Array(element) = ty else {
                return Ok(Value::Array(items));
            };
            let items: Result<Vec<Value>, DbError> = items
                .iter()
                .map(|v| apply_modifier(v.clone(), *element, modifier, explicit))
                .collect();
            Value::Array(items?.into())
        }
        (value, _) if matches!(ty, Type::Carried(_)) && placeholder::is_in(&value) => value,
        (Value::Text(s), _) if let Type::Carried(ty) = ty => Value::text(ty.fit(&s, modifier)?),
        (Value::Text(s), Modifier::Length(length)) if ty == Type::Bit => {
            Value::text(bits::fit(&s, length as usize, explicit)?)
        }
        (Value::Text(s), Modifier::Length(length)) => fit_text(s, ty, length as usize, explicit)?,
        (Value::Decimal(d), Modifier::Decimal { precision, scale }) => {
            Value::Decimal(fit_decimal(&d, precision, scale)?)
        }
        (Value::Timestamp(t), Modifier::Fraction(n)) => Value::Timestamp(fit_timestamp(t, n)),
        (Value::TimestampTz(t), Modifier::Fraction(n)) => Value::TimestampTz(fit_timestamp(t, n)),
        (Value::Time(t), Modifier::Fraction(n)) => Value::Time(fit_fraction(t, n)),
        (
            Value::Interval {
                months,
                days,
                micros,
            },
            Modifier::Fraction(n),
        ) => Value::Interval {
            months,
            days,
            micros: fit_fraction(micros, n),
        },
        (other, _) => other,
    })
}

fn fit_text(s: Arc<str>, ty: Type, length: usize, explicit: bool) -> Result<Value, DbError> {
    let count = s.chars().count();
    if count > length {
        let cut = s.char_indices().nth(length).map_or(s.len(), |(i, _)| i);
        if !explicit && !s[cut..].bytes().all(|b| b == b' ') {
            return Err(DbError::postgres(
                "22001",
                format!("value too long for type {}({length})", ty.name()),
            ));
        }
        return Ok(Value::text(&s[..cut]));
    }
    if ty == Type::Char && count < length {
        interrupt::reserve(length)?;
        return Ok(Value::text(format!("{s}{}", " ".repeat(length - count))));
    }
    Ok(Value::Text(s))
}

fn fit_decimal(d: &Decimal, precision: u32, scale: u32) -> Result<Decimal, DbError> {
    let rounded = number::round_decimal(d, scale);
    let limit = i64::from(precision) - i64::from(scale);
    // The number of digits before the point, or minus that of the zeros after it.
    let digits = rounded.mantissa().unsigned_abs().checked_ilog10();
    if digits.is_some_and(|digits| i64::from(digits) + 1 - i64::from(rounded.scale()) > limit) {
        return Err(DbError::postgres("22003", "numeric field overflow").with_detail(format!(
            "A field with precision {precision}, scale {scale} must round to an absolute value less than {}.",
            if limit == 0 { "1".to_owned() } else { format!("10^{limit}") }
        )));
    }
    Ok(rounded)
}

/// Rounds a timestamp with [`fit_fraction`]. The direction of rounding depends on absolute time.
fn fit_timestamp(micros: i64, digits: u32) -> i64 {
    // The server rounds ties away from its own epoch, 2000-01-01.
    const EPOCH: i64 = 10_957 * datetime::DAY;
    if digits < 6 {
        clock::mark_observed();
    }
    match micros {
        datetime::INFINITY | i64::MIN => micros,
        _ => fit_fraction(micros - EPOCH, digits) + EPOCH,
    }
}

fn fit_fraction(micros: i64, digits: u32) -> i64 {
    if micros == datetime::INFINITY || micros == i64::MIN || digits >= 6 {
        return micros;
    }
    let unit = 10i64.pow(6 - digits);
    let half = unit / 2;
    micros.abs().saturating_add(half) / unit * unit * micros.signum()
}
