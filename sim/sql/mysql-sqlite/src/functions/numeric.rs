//! Rounding and sign functions.

use std::cmp::Ordering;

use rowlock_model::{Dialect, Value};
use rust_decimal::Decimal;
use rust_decimal::prelude::ToPrimitive;

use super::Function;
use crate::errors;
use crate::exec::storage::Stop;
use crate::value::{as_decimal, as_float, as_int_rounded, parse_numeric_prefix, round_decimal};

/// Evaluates `ABS`, `ROUND`, `TRUNCATE`, `FLOOR`, `CEIL` or `SIGN`.
///
/// # Errors
/// On SQLite, `ABS` of the smallest integer fails with an overflow error.
pub(crate) fn eval_numeric(
    function: Function,
    args: &[Value],
    dialect: Dialect,
) -> Result<Value, Stop> {
    let value = &args[0];
    let digits = args.get(1).map_or(0, |d| as_int_rounded(d).unwrap_or(0));
    if dialect == Dialect::Sqlite {
        return Ok(match (function, value) {
            (Function::Abs, Value::Int(i)) => match i.checked_abs() {
                Some(i) => Value::Int(i),
                None => return Err(errors::sqlite(1, "integer overflow").into()),
            },
            (Function::Abs, other) => Value::Float(as_float(other).abs()),
            (Function::Sign, Value::Bytes(_)) => Value::Null,
            (Function::Sign, Value::Text(text)) if !parse_numeric_prefix(text).1 => Value::Null,
            (Function::Sign, other) => {
                let x = as_float(other);
                Value::Int(i64::from(x > 0.0) - i64::from(x < 0.0))
            }
            (_, other) => {
                let scale = 10_f64.powi(i32::try_from(digits.clamp(0, 30)).unwrap_or(0));
                Value::Float((as_float(other) * scale).round() / scale)
            }
        });
    }
    if let Value::Float(x) = value {
        let scale = 10_f64.powi(i32::try_from(digits.clamp(-30, 30)).unwrap_or(0));
        return Ok(match function {
            Function::Abs => Value::Float(x.abs()),
            Function::Floor => Value::Float(x.floor()),
            Function::Ceil => Value::Float(x.ceil()),
            Function::Sign => Value::Int(i64::from(*x > 0.0) - i64::from(*x < 0.0)),
            Function::Truncate => Value::Float((x * scale).trunc() / scale),
            _ => Value::Float((x * scale).round_ties_even() / scale),
        });
    }
    if let Value::Text(_) = value {
        return eval_numeric(
            function,
            &[&[Value::Float(as_float(value))], &args[1..]].concat(),
            dialect,
        );
    }
    let exact = as_decimal(value);
    let is_int = matches!(value, Value::Int(_));
    let whole = |d: Decimal| d.to_i64().map_or(Value::Decimal(d), Value::Int);
    let round = |d: Decimal, scale: u8| match function {
        Function::Truncate => round_decimal(d.trunc_with_scale(scale.into()), scale),
        _ => round_decimal(d, scale),
    };
    Ok(match function {
        Function::Abs if is_int => whole(exact.abs()),
        Function::Abs => Value::Decimal(exact.abs()),
        Function::Floor => whole(exact.floor()),
        Function::Ceil => whole(exact.ceil()),
        Function::Sign => Value::Int(match exact.cmp(&Decimal::ZERO) {
            Ordering::Less => -1,
            Ordering::Equal => 0,
            Ordering::Greater => 1,
        }),
        _ if digits < 0 => {
            let unit = Decimal::from(
                10_i64.pow(u32::try_from(digits.unsigned_abs()).unwrap_or(18).min(18)),
            );
            whole(
                round(exact / unit, 0)
                    .checked_mul(unit)
                    .ok_or_else(errors::number_too_large)?,
            )
        }
        _ if is_int => value.clone(),
        _ => {
            let scale = u8::try_from(digits).unwrap_or(28).min(exact.scale() as u8);
            Value::Decimal(round(exact, scale))
        }
    })
}
